/* SPDX-License-Identifier: Apache-2.0 */
/* park.c - sleeping and waking on a futex.
 *
 * A wake-up can arrive after a thread has found no work but before it sleeps. The state WOKEN remembers such a
 * wake-up, and makes the next park_sleep() return immediately. The futex is not private, so it also works in memory
 * that processes share. */
#include "base/park.h"

#include <linux/futex.h>
#include <signal.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { AWAKE, ASLEEP, WOKEN };

void park_sleep(struct park *park, uint64_t ns)
{
    uint32_t awake = AWAKE;
    /* acquire, here and below: pairs with the release in park_wake(), so that all that was queued before the wake-up
     * is visible. */
    if (atomic_compare_exchange_strong_explicit(&park->state, &awake, ASLEEP, memory_order_acq_rel,
                                                memory_order_acquire)) {
        struct timespec time = {.tv_sec = (time_t)(ns / 1000000000), .tv_nsec = (long)(ns % 1000000000)};
        /* Returns immediately if the state is not ASLEEP any more. An early return is harmless: the caller looks for
         * work and sleeps again. */
        (void)syscall(SYS_futex, &park->state, FUTEX_WAIT, ASLEEP, ns == UINT64_MAX ? NULL : &time, NULL, 0);
    }

    /* Consume the wake-up. A plain store could overwrite a concurrent WOKEN without acquiring the waker's writes. */
    (void)atomic_exchange_explicit(&park->state, AWAKE, memory_order_acq_rel);
}

void park_wake(struct park *park)
{
    if (atomic_exchange_explicit(&park->state, WOKEN, memory_order_acq_rel) == ASLEEP)
        (void)syscall(SYS_futex, &park->state, FUTEX_WAKE, 1, NULL, NULL, 0);
}

bool park_is_woken(const struct park *park)
{
    return atomic_load_explicit(&park->state, memory_order_relaxed) == WOKEN;
}

int park_thread_start(pthread_t *ret, const char *name, void *(*body)(void *context), void *context)
{
    sigset_t all, before;
    (void)sigfillset(&all);

    /* The kernel sends a fault's signal to the thread that caused the fault. If it were blocked, the process would
     * die without a message. */
    (void)sigdelset(&all, SIGSEGV);
    (void)sigdelset(&all, SIGBUS);
    (void)sigdelset(&all, SIGILL);
    (void)sigdelset(&all, SIGFPE);
    (void)sigdelset(&all, SIGABRT);

    /* The new thread inherits the mask. Setting the mask inside the thread would leave a window for a signal. */
    (void)pthread_sigmask(SIG_SETMASK, &all, &before);
    int rc = pthread_create(ret, NULL, body, context);
    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);

    if (rc == 0) (void)pthread_setname_np(*ret, name);
    return rc;
}
