/* SPDX-License-Identifier: Apache-2.0 */
/* tsan.c - see tsan.h. */
#include "base/tsan.h"

#include <stddef.h>
#include <stdint.h>

#ifndef __has_feature
#define __has_feature(name) 0
#endif
#if defined(__SANITIZE_THREAD__) || __has_feature(thread_sanitizer)
enum { IS_INSTRUMENTED = 1 };
#else
enum { IS_INSTRUMENTED = 0 };
#endif

/* The sanitizer's runtime defines these functions. Without that runtime, their addresses are NULL. */
__attribute__((weak)) void __tsan_init(void);
__attribute__((weak)) void __tsan_release(void *address);
__attribute__((weak)) void __tsan_acquire(void *address);
__attribute__((weak)) void AnnotateBenignRaceSized(const char *file, int line, void *address, size_t bytes,
                                                   const char *reason);

void tsan_release(void *atomic)
{
    if (!IS_INSTRUMENTED && __tsan_release != NULL) __tsan_release(atomic);
}

void tsan_acquire(void *atomic)
{
    if (!IS_INSTRUMENTED && __tsan_acquire != NULL) __tsan_acquire(atomic);
}

void tsan_ignore_process(void)
{
    if (IS_INSTRUMENTED || __tsan_init == NULL) return;

    /* No instrumented code has run, so nothing may have initialised the runtime yet. */
    __tsan_init();
    AnnotateBenignRaceSized(__FILE__, __LINE__, NULL, SIZE_MAX, "the server is not instrumented");
}
