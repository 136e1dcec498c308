/* SPDX-License-Identifier: Apache-2.0 */
/* loop.c - runs the node on a libuv loop. One iteration of the node runs just before libuv would sleep, as in
 * Redis's beforeSleep.
 *
 * Wake-ups. Another thread wakes the loop by ringing the doorbell, a libuv async handle. That costs a system call,
 * so it is done only while the loop sleeps. The loop sets `asleep`, then reads `woken`, and then sleeps. A waking
 * thread sets `woken`, then reads `asleep`, and then rings. All four accesses are seq_cst, so at least one side sees
 * the other's store, and no wake-up is lost. Shared-memory peers use the same protocol (S7).
 *
 * Journal writes. The journal is the write-ahead log. On a fast disk, the loop thread writes the journal between two
 * iterations, which saves two context switches. If the disk then hung, the node would stop answering peers and
 * clients. The journal thread therefore acts as a watchdog: after STAND_IN_NS it runs the loop as a "stand-in",
 * until the write returns. The mutex `running` ensures that only one thread at a time is inside the loop.
 *
 * Busy polling. With transport.busy_poll, the loop may poll between an iteration and its sleep. It has not announced a
 * sleep by then, so nobody rings a doorbell. Whatever would end the sleep must therefore also end the polling. */
#include "server/loop/loop.h"

#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/random.h>

#include "base/assert.h"
#include "base/clock.h"
#include "lockstep/errors.h"
#include "server/loop/busy_poll.h"
#include "server/processes/crashes.h"

enum { SLEEP_MS_MAX = 3600 * 1000 };

/* While the loop thread writes the journal, the journal thread polls at this interval, and takes over the loop if a
 * write has been running for longer. */
static const uint64_t STAND_IN_NS = 5000000;

struct loop {
    uv_loop_t uv;
    uv_prepare_t prepare;
    uv_check_t check;
    uv_timer_t timer;
    uv_async_t doorbell;
    uv_signal_t terminate, interrupt;
    struct loop_owner owner;
    struct node_env env;
    struct threads *threads;
    threads_work *work;
    void *work_context;
    struct processes *processes;
    struct crashes *crashes;
    struct diagnostics *log;
    _Atomic bool asleep, woken;
    struct busy_poll busy_poll;

    /* Held by the thread that currently runs the loop. Protects the three flags below. */
    pthread_mutex_t running;
    bool ending;
    bool journal_due; /* the iteration has produced journal work */
    bool is_stand_in; /* the journal thread is running the loop */

    /* Held by the thread that does the journal work. Protects is_watched. */
    pthread_mutex_t journal;
    bool is_watched; /* the journal thread will wake up within STAND_IN_NS */

    _Atomic uint64_t writing_since_ns; /* when the caller of loop_run() began a journal write; 0 = not writing */
};

static _Thread_local const struct loop *this_thread_loop; /* the loop that runs on this thread */

/* --- node_env --- */

static uint64_t env_now_ns(void *context)
{
    (void)context;
    /* This clock also counts while the host is suspended, so that no lease outlives a suspend. */
    return clock_read_ns(CLOCK_BOOTTIME);
}

static uint64_t env_wall_ns(void *context)
{
    (void)context;
    return clock_read_ns(CLOCK_REALTIME);
}

static uint64_t env_random(void *context)
{
    (void)context;
    uint64_t value;
    ssize_t got = getrandom(&value, sizeof value, 0);
    lk_assert(got == (ssize_t)sizeof value); /* the kernel never returns less for up to 256 bytes */
    return value;
}

/* Make one of the node's threads look for work. May be called from any thread. */
static void env_wake(void *context, enum node_thread thread)
{
    struct loop *loop = context;

    /* Defer the journal write to the end of the iteration, so that the entries are sent to the peers first. */
    if (thread == NODE_JOURNAL && loop == this_thread_loop) {
        loop->journal_due = true;
        return;
    }

    if (thread != NODE_LOOP) {
        if (loop->threads != NULL) threads_wake(loop->threads, thread);
        return;
    }

    /* Every command wakes the loop, so avoid the locked instruction where possible. */
    if (loop == this_thread_loop && loop->woken) return;
    bool was_woken = atomic_exchange(&loop->woken, true);

    /* Only the first waker has to ring. The loop's own thread never rings, because before_sleep() checks `woken`
     * before sleeping. */
    if (!was_woken && loop != this_thread_loop && atomic_load(&loop->asleep)) (void)uv_async_send(&loop->doorbell);
}

/* Sleep on a worker thread. Returns false if the threads are shutting down, and the caller should abandon the work. */
static bool env_pause(void *context, uint64_t ns)
{
    const struct loop *loop = context;
    if (ns > 0)
        (void)nanosleep(&(struct timespec){.tv_sec = (time_t)(ns / 1000000000), .tv_nsec = (long)(ns % 1000000000)},
                        NULL);
    return !threads_end(loop->threads);
}

static void env_log(void *context, enum node_log_level level, const char *module, const char *text)
{
    struct loop *loop = context;
    diagnostics_line(loop->log, level, module, text);
}

static int env_process_start(void *context, const char *directory, const struct runner_setup *setup,
                             struct node_process **ret)
{
    struct loop *loop = context;
    return processes_start(loop->processes, directory, setup, ret);
}

static void env_backtrace_log(void *context, const char *directory, const struct backtrace *backtrace)
{
    crashes_log_backtrace(((struct loop *)context)->crashes, directory, backtrace);
}

static const struct frames *env_backtrace_find(void *context, const char *directory, const struct backtrace *backtrace)
{
    return crashes_find_backtrace(((struct loop *)context)->crashes, directory, backtrace);
}

/* --- the journal's work, on either thread --- */

/* Write the journal on the thread of loop_run(). This happens outside uv_run(), so a stand-in can enter libuv
 * meanwhile. */
static void journal_write_here(struct loop *loop)
{
    loop->journal_due = false;
    if (pthread_mutex_trylock(&loop->journal) != 0) {
        /* The journal thread is already working, so leave this write to that thread too. */
        threads_wake(loop->threads, NODE_JOURNAL);
        return;
    }

    /* The journal thread must be polling, to notice a write that hangs. */
    if (!loop->is_watched) threads_wake(loop->threads, NODE_JOURNAL);
    loop->is_watched = true;

    /* Give up the loop for the duration of the write. */
    this_thread_loop = NULL;
    loop->writing_since_ns = env_now_ns(loop);
    pthread_mutex_unlock(&loop->running);
    (void)loop->work(loop->work_context, NODE_JOURNAL); /* the journal thread handles work that is due later */
    pthread_mutex_unlock(&loop->journal);
    loop->writing_since_ns = 0;

    /* Take the loop back. A stand-in may be asleep in libuv; once woken, the stand-in sees that the write is done. */
    if (pthread_mutex_trylock(&loop->running) != 0) {
        (void)uv_async_send(&loop->doorbell);
        pthread_mutex_lock(&loop->running);
    }
    this_thread_loop = loop;
}

/* Run the loop on the journal thread if the loop thread is stuck in a write. Returns whether the loop ran. */
static bool loop_stand_in(struct loop *loop)
{
    uint64_t since_ns = loop->writing_since_ns;
    if (since_ns == 0 || env_now_ns(loop) - since_ns < STAND_IN_NS) return false;
    if (pthread_mutex_trylock(&loop->running) != 0) return false;

    const bool runs = !loop->ending;
    loop->is_stand_in = runs;
    this_thread_loop = loop;
    if (runs) (void)uv_run(&loop->uv, UV_RUN_DEFAULT);
    this_thread_loop = NULL;
    loop->is_stand_in = false;

    pthread_mutex_unlock(&loop->running);
    return runs;
}

/* The kernel assigns signals to the main thread, even while that thread waits for a disk. Briefly unblocking them
 * delivers the pending signals to the calling thread instead. */
static void signals_deliver_pending(void)
{
    sigset_t none, blocked;
    (void)sigemptyset(&none);
    (void)pthread_sigmask(SIG_SETMASK, &none, &blocked);
    (void)pthread_sigmask(SIG_SETMASK, &blocked, NULL);
}

/* Do one round of a worker thread's work. Returns how long the thread may sleep. */
static uint64_t loop_thread_work(void *context, enum node_thread which)
{
    struct loop *loop = context;
    if (which != NODE_JOURNAL) return loop->work(loop->work_context, which);

    /* If the lock is taken, the loop thread is writing, and this thread acts as the watchdog. */
    if (pthread_mutex_trylock(&loop->journal) != 0) return loop_stand_in(loop) ? 0 : STAND_IN_NS;

    uint64_t ns = loop->work(loop->work_context, which);
    loop->is_watched = ns <= STAND_IN_NS;
    pthread_mutex_unlock(&loop->journal);
    return ns;
}

/* After an iteration, decide which thread writes the journal. The loop thread must leave uv_run() to write, and a
 * stand-in must leave uv_run() to hand the loop back. */
static void journal_dispatch(struct loop *loop)
{
    if (loop->is_stand_in) {
        signals_deliver_pending();
        if (loop->writing_since_ns == 0) uv_stop(&loop->uv);
    }

    if (!loop->journal_due || loop->threads == NULL) return;

    /* journal_due stays set only if loop_run() is to do the write. A stand-in never writes, because the disk is
     * already stalled. */
    loop->journal_due =
        !loop->is_stand_in && loop->owner.journal_is_quick != NULL && loop->owner.journal_is_quick(loop->owner.context);
    if (loop->journal_due)
        uv_stop(&loop->uv);
    else
        threads_wake(loop->threads, NODE_JOURNAL);
}

/* --- the round --- */

static void loop_timer_fired(uv_timer_t *timer)
{
    (void)timer; /* the timer only wakes the loop */
}

/* Run one iteration of the node. Returns the deadline for the next one. */
static inline uint64_t loop_run_iteration(struct loop *loop)
{
    /* Clear the flag first, so that a wake-up during the iteration causes another iteration. */
    (void)atomic_exchange(&loop->woken, false);
    processes_awake(loop->processes);
    uint64_t deadline = loop->owner.iterate(loop->owner.context);
    journal_dispatch(loop);
    return deadline;
}

/* Announce the sleep to other threads and to the state machine, and set the timer that limits it. */
static inline void loop_prepare_sleep(struct loop *loop, uint64_t deadline)
{
    /* Round up, or the loop would spin during the last millisecond. */
    uint64_t now = env_now_ns(loop), ms = 0;
    if (deadline > now) ms = (deadline - now + 999999) / 1000000;
    if (ms > SLEEP_MS_MAX) ms = SLEEP_MS_MAX;

    /* Set `asleep` before reading `woken`; see the top of this file. */
    atomic_store(&loop->asleep, true);
    if (atomic_load(&loop->woken) || !processes_let_sleep(loop->processes)) ms = 0;
    uv_update_time(&loop->uv); /* without this, libuv would subtract the iteration's duration from the sleep */
    (void)uv_timer_start(&loop->timer, loop_timer_fired, ms, 0);
}

static void before_sleep(uv_prepare_t *prepare)
{
    struct loop *loop = prepare->data;

    const uint64_t deadline = loop_run_iteration(loop);
    if (loop->journal_due) return; /* uv_stop() was called, so libuv will not sleep */
    loop_prepare_sleep(loop, deadline);
}

/* Whether anything has happened that would have ended a sleep. */
static bool loop_has_work(struct loop *loop)
{
    if (loop->woken || processes_have_news(loop->processes)) return true;
    if (loop->owner.polling.has_news(loop->owner.context)) return true;

    /* This covers uv_stop(), timers, deferred callbacks, and sockets that libuv has yet to add to its epoll set. */
    uv_update_time(&loop->uv);
    if (uv_backend_timeout(&loop->uv) == 0) return true;

    /* The epoll set has the sockets, and the pipe through which signals arrive. */
    struct pollfd events = {.fd = uv_backend_fd(&loop->uv), .events = POLLIN};
    return poll(&events, 1, 0) != 0;
}

/* Poll until `until_ns`. Returns true as soon as there is work, or the deadline for the next iteration has come. */
static bool loop_poll(struct loop *loop, uint64_t until_ns, uint64_t deadline)
{
    (void)uv_timer_stop(&loop->timer); /* it still has the previous deadline */

    for (uint64_t now = env_now_ns(loop); now < until_ns; now = env_now_ns(loop)) {
        if (now >= deadline || loop_has_work(loop)) return true;

        /* The thread for which the loop waits may need this CPU. */
        (void)sched_yield();
    }
    return false;
}

/* Replaces before_sleep() if busy polling is enabled. */
static void before_sleep_polling(uv_prepare_t *prepare)
{
    struct loop *loop = prepare->data;
    const struct loop_owner *owner = &loop->owner;
    const uint64_t deadline = loop_run_iteration(loop);

    const uint64_t request_count = owner->polling.request_count(owner->context);
    const uint64_t until_ns = busy_poll_until_ns(&loop->busy_poll, request_count, env_now_ns(loop));
    processes_poll_until(loop->processes, until_ns);
    if (loop->journal_due) return;

    /* Even for work in shared memory, pass through libuv, so that sockets, timers and signals get their turn. */
    if (until_ns != 0 && loop_poll(loop, until_ns, deadline)) {
        (void)uv_timer_start(&loop->timer, loop_timer_fired, 0, 0);
        return;
    }

    owner->polling.announce_sleep(owner->context);
    loop_prepare_sleep(loop, deadline);
}

static void after_sleep(uv_check_t *check)
{
    struct loop *loop = check->data;
    atomic_store(&loop->asleep, false);
}

static void loop_signal_received(uv_signal_t *signal, int number)
{
    struct loop *loop = signal->data;
    loop->owner.stop(loop->owner.context, number);
}

/* --- open, run, close --- */

int loop_open(struct diagnostics *log, struct loop **ret)
{
    struct loop *loop = calloc(1, sizeof *loop);
    if (loop == NULL) return LOCKSTEP_ENOMEM;
    if (uv_loop_init(&loop->uv) != 0) {
        free(loop);
        return LOCKSTEP_EIO;
    }
    if (uv_async_init(&loop->uv, &loop->doorbell, NULL) != 0) {
        (void)uv_loop_close(&loop->uv);
        free(loop);
        return LOCKSTEP_EIO;
    }

    /* These calls never fail. */
    (void)uv_prepare_init(&loop->uv, &loop->prepare);
    (void)uv_check_init(&loop->uv, &loop->check);
    (void)uv_timer_init(&loop->uv, &loop->timer);
    (void)uv_signal_init(&loop->uv, &loop->terminate);
    (void)uv_signal_init(&loop->uv, &loop->interrupt);
    loop->prepare.data = loop->check.data = loop->terminate.data = loop->interrupt.data = loop;

    loop->log = log;
    loop->running = loop->journal = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    loop->env = (struct node_env){
        .context = loop,
        .now_ns = env_now_ns,
        .wall_ns = env_wall_ns,
        .random = env_random,
        .wake = env_wake,
        .pause = env_pause,
        .log = env_log,
        .process_start = env_process_start,
        .backtrace_log = env_backtrace_log,
        .backtrace_find = env_backtrace_find,
    };

    int rc = processes_open(&loop->uv, log, &loop->processes);
    if (rc == 0) rc = crashes_open(&loop->uv, log, &loop->crashes);
    if (rc == 0)
        *ret = loop;
    else
        loop_close(loop);
    return rc;
}

struct processes *loop_processes(struct loop *loop)
{
    return loop->processes;
}

uv_loop_t *loop_uv(struct loop *loop)
{
    return &loop->uv;
}

const struct node_env *loop_env(struct loop *loop)
{
    return &loop->env;
}

int loop_threads_open(struct loop *loop, threads_work *work, void *context)
{
    loop->work = work;
    loop->work_context = context;
    return threads_open(loop_thread_work, loop, &loop->threads);
}

void loop_threads_close(struct loop *loop)
{
    threads_close(loop->threads);
    loop->threads = NULL;
}

void loop_run(struct loop *loop, const struct loop_owner *owner)
{
    loop->owner = *owner;
    loop->busy_poll = (struct busy_poll){.limit_ns = owner->polling.limit_ns};
    (void)uv_prepare_start(&loop->prepare, owner->polling.limit_ns != 0 ? before_sleep_polling : before_sleep);
    (void)uv_check_start(&loop->check, after_sleep);
    (void)uv_signal_start(&loop->terminate, loop_signal_received, SIGTERM);
    (void)uv_signal_start(&loop->interrupt, loop_signal_received, SIGINT);

    pthread_mutex_lock(&loop->running);
    this_thread_loop = loop;
    loop->ending = false;

    /* uv_run() returns either after loop_end(), or because journal_dispatch() wants this thread to write the
     * journal. */
    while (!loop->ending) {
        (void)uv_run(&loop->uv, UV_RUN_DEFAULT);
        if (loop->journal_due && loop->threads != NULL) journal_write_here(loop);
    }
    this_thread_loop = NULL;
    pthread_mutex_unlock(&loop->running);

    (void)uv_prepare_stop(&loop->prepare);
    (void)uv_check_stop(&loop->check);
    atomic_store(&loop->asleep, false);
}

void loop_end(struct loop *loop)
{
    loop->ending = true;
    uv_stop(&loop->uv);
}

void loop_close(struct loop *loop)
{
    if (loop == NULL) return;

    crashes_close(loop->crashes);
    processes_close(loop->processes);
    uv_close((uv_handle_t *)&loop->prepare, NULL);
    uv_close((uv_handle_t *)&loop->check, NULL);
    uv_close((uv_handle_t *)&loop->timer, NULL);
    uv_close((uv_handle_t *)&loop->doorbell, NULL);
    uv_close((uv_handle_t *)&loop->terminate, NULL);
    uv_close((uv_handle_t *)&loop->interrupt, NULL);

    /* Run the close callbacks, and wait for the killed child processes. */
    (void)uv_run(&loop->uv, UV_RUN_DEFAULT);
    int rc = uv_loop_close(&loop->uv);
    lk_assert(rc == 0); /* fails if a handle was not closed */
    free(loop);
}
