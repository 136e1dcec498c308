/* SPDX-License-Identifier: Apache-2.0 */
/* linkage.c - detects symbols of a plugin that resolve to the server's libraries. linkage.h explains why that
 * matters.
 *
 * plugin.c passes in each relocation of the loaded plugin. This file compares the address that the dynamic linker
 * chose with the plugin's own definition and with the server's, and collects the affected names for a warning. */
#include "statemachine/runner/loader/linkage.h"

#include <dlfcn.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

#define LIST_OVERFLOW "..."

static bool linkage_has_prefix(const char *name, const char *prefix)
{
    return strncmp(name, prefix, strlen(prefix)) == 0;
}

bool linkage_is_runtime_library(const char *name)
{
    static const char *const libraries[] = {"libc.so",       "libm.so",  "libstdc++.so", "libgcc_s.so",
                                            "libpthread.so", "libdl.so", "ld-linux"};

    for (size_t i = 0; i < sizeof libraries / sizeof libraries[0]; i++)
        if (linkage_has_prefix(name, libraries[i])) return true;
    return false;
}

static bool linkage_is_in_runtime_library(const void *address)
{
    Dl_info object;
    return dladdr(address, &object) != 0 && linkage_is_runtime_library(basename(object.dli_fname));
}

/* Decide how a symbol reference depends on the server's libraries. Returns LINKAGE_KINDS if the reference is
 * harmless. */
static enum linkage_kind linkage_classify(void *handle, const struct linkage_reference *reference)
{
    /* These names are reserved: for compilers and sanitizers, and for the SDK. */
    const char *name = reference->name;
    if (linkage_has_prefix(name, "__") || linkage_has_prefix(name, "lockstep_")) return LINKAGE_KINDS;

    /* The server's libraries are written in C, and C++ shares templates and inline functions between files by
     * design. */
    if (linkage_has_prefix(name, "_Z")) return LINKAGE_KINDS;

    /* A lookup by handle searches only the plugin and the libraries that it needs. */
    const void *own = dlsym(handle, name);
    const void *servers = dlsym(RTLD_DEFAULT, name);
    bool uses_servers = servers != NULL && servers != own && reference->target == servers;
    if (!uses_servers) return reference->is_preemptible ? LINKAGE_UNBOUND : LINKAGE_KINDS;

    /* A process has one C library. The server has its own copy of `stdout`, and may run with another malloc(). */
    if (linkage_is_in_runtime_library(own != NULL ? own : servers)) return LINKAGE_KINDS;

    return own != NULL ? LINKAGE_REPLACED : LINKAGE_BORROWED;
}

static bool linkage_list_has(const char *list, const char *name)
{
    while (*list != 0) {
        size_t bytes = strcspn(list, ",");
        if (bytes == strlen(name) && memcmp(list, name, bytes) == 0) return true;

        list += bytes;
        list += strspn(list, ", ");
    }
    return false;
}

void linkage_add(struct linkage *linkage, void *handle, const struct linkage_reference *reference)
{
    enum linkage_kind kind = linkage_classify(handle, reference);
    if (kind == LINKAGE_KINDS) return;

    char *list = linkage->symbols[kind];
    char name[96];
    text_printable(name, sizeof name, reference->name, strlen(reference->name));
    if (linkage_list_has(list, name) || linkage_list_has(list, LIST_OVERFLOW)) return;

    /* Always leave space for the overflow marker, so that a full list does not look complete. */
    const size_t capacity = sizeof linkage->symbols[kind];
    bool fits = strlen(list) + strlen(", ") + strlen(name) + strlen(", " LIST_OVERFLOW) < capacity;
    text_append(list, capacity, "%s%s", list[0] != 0 ? ", " : "", fits ? name : LIST_OVERFLOW);
}

void linkage_terminate(struct linkage *linkage)
{
    for (enum linkage_kind kind = 0; kind < LINKAGE_KINDS; kind++)
        linkage->symbols[kind][sizeof linkage->symbols[kind] - 1] = 0;
}

bool linkage_describe(const struct linkage *linkage, char *text, size_t capacity)
{
    static const struct {
        const char *text, *advice;
    } kinds[LINKAGE_KINDS] = {
        [LINKAGE_REPLACED] = {LINKAGE_REPLACED_TEXT, LINKAGE_BIND_ADVICE},
        [LINKAGE_BORROWED] = {LINKAGE_BORROWED_TEXT, LINKAGE_BORROWED_ADVICE},
        [LINKAGE_UNBOUND] = {LINKAGE_UNBOUND_TEXT, LINKAGE_BIND_ADVICE},
    };

    for (enum linkage_kind kind = 0; kind < LINKAGE_KINDS; kind++) {
        const char *list = linkage->symbols[kind];
        if (list[0] == 0) continue;

        int first_bytes = (int)strcspn(list, ",");
        const char *more = list[first_bytes] != 0 ? ", " LIST_OVERFLOW : "";
        snprintf(text, capacity, "the state machine %s (%.*s%s); %s", kinds[kind].text, first_bytes, list, more,
                 kinds[kind].advice);
        return true;
    }
    return false;
}
