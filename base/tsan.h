/* SPDX-License-Identifier: Apache-2.0 */
/* tsan.h - annotations for a ThreadSanitizer that is preloaded into an ordinary build, in order to check a plugin.
 * That sanitizer sees the server's calls of memcpy() and free(), but not its atomics, and would report false races.
 * The functions do nothing without the sanitizer. They also do nothing if the server itself is instrumented, so they
 * cannot hide a race from the project's own tests. Thread: any. */
#ifndef LOCKSTEP_BASE_TSAN_H
#define LOCKSTEP_BASE_TSAN_H

/* Call tsan_release() before a release store, and tsan_acquire() after the acquire load that has seen the store. */
void tsan_release(void *atomic);
void tsan_acquire(void *atomic);

/* Report no races in this process, because no plugin runs here. */
void tsan_ignore_process(void);

#endif
