/* SPDX-License-Identifier: Apache-2.0 */
/* cxx_exceptions.c - makes a plugin's static libstdc++ use the exception state of the shared one.
 *
 * A plugin that links libprotobuf has both copies in its process. Each would count only its own throws and catches, and
 * could not free an exception from the other's emergency pool. That state is reached only through the functions below.
 * The linker redirects their calls to this file (--wrap), which passes them to the shared libstdc++ if the plugin's
 * libraries include it, and otherwise to the static one.
 *
 * In a plugin without C++, the linker drops all of these functions (--gc-sections).
 *
 * Thread: any. Source: Itanium C++ ABI, Exception Handling, 2.2.2 and 2.4.2. */
#include <dlfcn.h>
#include <errno.h>
#include <stddef.h>

/* Only libstdc++.a calls some of the wrappers, and the linker reads it after this archive. So the link asks for this
 * symbol (--undefined). */
extern const char lockstep_cxx_exceptions;
const char lockstep_cxx_exceptions = 0;

static void *cxx_function_choose(void *_Atomic *chosen, const char *name, const char *version, void *own)
{
    if (*chosen != nullptr) return *chosen;

    /* The runner reads errno to tell whether an exception follows a failed allocation. */
    const int saved_errno = errno;
    void *shared = dlvsym(RTLD_NEXT, name, version);
    errno = saved_errno;

    *chosen = shared != nullptr ? shared : own;
    return *chosen;
}

/* Define the wrapper of __cxa_NAME, and expand to the head of its body. */
#define CXX_WRAPPER(result, name, ...)                                                                                 \
    result cxx_own_##name(__VA_ARGS__) __asm__("__real___cxa_" #name);                                                 \
    result cxx_wrap_##name(__VA_ARGS__) __asm__("__wrap___cxa_" #name);                                                \
    static void *_Atomic cxx_chosen_##name;                                                                            \
    result cxx_wrap_##name(__VA_ARGS__)

/* The function to which the wrapper of __cxa_NAME passes its calls. */
#define CXX_CHOSEN(name, version)                                                                                      \
    (__extension__(typeof(&cxx_own_##name))                                                                            \
         cxx_function_choose(&cxx_chosen_##name, "__cxa_" #name, version, (void *)cxx_own_##name))

CXX_WRAPPER(void *, get_globals, void)
{
    return CXX_CHOSEN(get_globals, "CXXABI_1.3")();
}

CXX_WRAPPER(void *, get_globals_fast, void)
{
    return CXX_CHOSEN(get_globals_fast, "CXXABI_1.3")();
}

CXX_WRAPPER(void *, allocate_exception, size_t bytes)
{
    return CXX_CHOSEN(allocate_exception, "CXXABI_1.3")(bytes);
}

CXX_WRAPPER(void, free_exception, void *exception)
{
    CXX_CHOSEN(free_exception, "CXXABI_1.3")(exception);
}
