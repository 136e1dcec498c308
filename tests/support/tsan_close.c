/* SPDX-License-Identifier: Apache-2.0 */
/* tsan_close.c - linked beside libuv under ThreadSanitizer. libuv closes descriptors with syscall(), which the sanitizer
 * does not see. It would then report a race when another thread gets the same number from open(). So this file replaces
 * libc's syscall() and reports each close, as libuv does when it is itself built with the sanitizer.
 * Source: https://github.com/libuv/libuv/pull/3112. Test: tests/unit/server/test_threads.c. */
#include <dlfcn.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

void __sanitizer_syscall_pre_impl_close(long fd);

static long (*libc_syscall)(long number, ...);

__attribute__((constructor(101))) static void libc_syscall_find(void)
{
    *(void **)&libc_syscall = dlsym(RTLD_NEXT, "syscall");
}

long syscall(long number, ...)
{
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (unsigned i = 0; i < 6; i++) a[i] = va_arg(arguments, long);
    va_end(arguments);
    if (number == SYS_close) __sanitizer_syscall_pre_impl_close((int)a[0]);
    return libc_syscall(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
