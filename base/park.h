/* SPDX-License-Identifier: Apache-2.0 */
/* park.h - a thread sleeps until another thread wakes it or a time has passed.
 * A wake-up is never lost: if the thread is awake, its next park_sleep() returns immediately. Waking an awake thread
 * costs an atomic exchange and no system call.
 *   park_sleep()  AWAKE -> ASLEEP, then WOKEN -> AWAKE when it returns
 *   park_wake()   ASLEEP -> WOKEN, or AWAKE -> WOKEN
 * Thread: the owner sleeps, any thread or process wakes. Source: futex(2). */
#ifndef LOCKSTEP_BASE_PARK_H
#define LOCKSTEP_BASE_PARK_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

struct park {
    _Atomic uint32_t state; /* begins as 0, which is AWAKE */
};

/* Sleep until woken, or for at most ns. UINT64_MAX: no limit. */
void park_sleep(struct park *park, uint64_t ns);
void park_wake(struct park *park);

/* Whether park_sleep() would return immediately. Only that call consumes the wake-up, and acquires the waker's writes. */
bool park_is_woken(const struct park *park);

/* Start a thread with this name. All signals are blocked in the thread, so that the loop's thread gets them. ret 0,
 * or an errno value. */
int park_thread_start(pthread_t *ret, const char *name, void *(*body)(void *context), void *context);

#endif
