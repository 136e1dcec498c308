/* SPDX-License-Identifier: Apache-2.0 */
/* processes.h - starts, wakes and kills state machine processes; machine_process.h is the other side.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_PROCESSES_PROCESSES_H
#define LOCKSTEP_SERVER_PROCESSES_PROCESSES_H

#include <uv.h>

#include "server/log/diagnostics.h"

struct processes;

/* ENOMEM, EIO (no eventfd). */
int processes_open(uv_loop_t *loop, struct diagnostics *log, struct processes **ret);

/* Kill all processes. The loop must run until they have exited. Each one stays mapped until the node closes it. */
void processes_close(struct processes *all);

/* `process_start` of struct node_env. */
int processes_start(struct processes *all, const char *directory, const struct runner_setup *setup,
                    struct node_process **ret);

/* Call this before each iteration. */
void processes_awake(struct processes *all);

/* Call before the loop sleeps. Returns false if a process has requested a wake-up since processes_awake(). */
bool processes_let_sleep(struct processes *all);

/* Let the state machines poll for work until this time of the loop's clock; 0 = not at all. Wakes none of them. */
void processes_poll_until(struct processes *all, uint64_t until_ns);

/* Whether a process has requested a wake-up since processes_awake(). Announces no sleep. */
bool processes_have_news(const struct processes *all);

/* The CPU time that the running processes have used since the previous call. */
uint64_t processes_spent_ns(struct processes *all);

struct process_memory {
    uint64_t resident_bytes; /* without shared memory and files */
    uint64_t data_bytes;     /* as RLIMIT_DATA counts them, with the stack */
};

/* Zero if /proc cannot be read. Thread: any. */
struct process_memory process_memory_read(pid_t pid);

#endif
