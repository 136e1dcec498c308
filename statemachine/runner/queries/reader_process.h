/* SPDX-License-Identifier: Apache-2.0 */
/* reader_process.h - readers as forked processes, and the time slice after which a query gets one.
 * Thread: the state machine thread, except where noted. It must be the main thread, because a reader dies with the
 * thread that has forked it. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_READER_PROCESS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_READER_PROCESS_H

#include <pthread.h>

#include "statemachine/runner/runner.h"

enum { READER_SLICE_NS_MIN = 5000000 };

struct thread_usage {
    uint64_t cpu_ns;
    uint64_t sleeps; /* how often the thread has blocked, for example for the disk */
};

struct reader_processes {
    struct reader_ops ops; /* for runner_env.readers, with now_ns() as CLOCK_BOOTTIME, and snapshot_forks */

    /* The other members are private. */
    uint64_t timeout_ns, slice_ns;
    uint64_t queried_ns;         /* when a reader last got a query */
    int oom_score_fd, oom_score; /* of this process; -1 = the file cannot be opened */
    pthread_mutex_t fork_lock;

    /* The current query. */
    uint64_t check_ns; /* its slice cannot be over before this time */
    bool has_baseline;
    struct thread_usage baseline;
};

/* Call this before the process is confined, and after it has set its OOM score. Keeps one descriptor open.
 * timeout_ns  a reader ends after this time; 0 = never */
void reader_processes_open(struct reader_processes *readers, uint64_t timeout_ns);

/* How long the thread may sleep while runner_has_readers(). SIGCHLD could wake it instead, but would interrupt the
 * plugin's system calls, and the plugin may replace the handler. */
uint64_t reader_processes_poll_ns(const struct reader_processes *readers);

/* The writer thread holds forks while it is awake, and allows them before it sleeps. This has an effect only under a
 * sanitizer. glibc's fork() takes care of malloc()'s locks, but a sanitizer's allocator may leave one locked in the
 * child. */
void reader_processes_hold_forks(struct reader_processes *readers);
void reader_processes_allow_forks(struct reader_processes *readers);

#endif
