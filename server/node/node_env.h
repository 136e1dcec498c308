/* SPDX-License-Identifier: Apache-2.0 */
/* node_env.h - the node's interface to time, randomness, wake-ups and child processes. loop.c implements it for the
 * server, and the simulator has a deterministic implementation. */
#ifndef LOCKSTEP_SERVER_NODE_ENV_H
#define LOCKSTEP_SERVER_NODE_ENV_H

#include <stdbool.h>
#include <stdint.h>

#include "statemachine/runner/faults/backtrace.h"
#include "statemachine/runner/runner.h"

/* The threads of a node. All but NODE_LOOP run node_work(); the simulator runs them one after the other. NODE_MACHINE
 * reads snapshots and old entries for the state machine's processes. */
enum node_thread { NODE_LOOP, NODE_JOURNAL, NODE_LOG, NODE_MACHINE, NODE_CONTROL, NODE_SNAPSHOTS, NODE_THREADS };

enum node_log_level { NODE_LOG_ERROR, NODE_LOG_WARN, NODE_LOG_INFO, NODE_LOG_DEBUG };

/* Text written by a state machine may quote commands or state. So problems and events omit such text, and a support
 * bundle must recognize it in the log: whole lines of these two modules, and everything after NODE_MACHINE_SAYS. */
#define NODE_MODULE_MACHINE "machine"
#define NODE_MODULE_DRY_RUN "dry-run"
#define NODE_MACHINE_SAYS   ", saying: "

/* `lockstep local --watch` also shows these modules. It tells the copies of a state machine's line by the last field. */
#define NODE_MODULE_FAULT     "fault"
#define NODE_MODULE_BACKTRACE "backtrace"
#define NODE_LINE_OF_COMMAND  " position="
#define NODE_LINE_OF_QUERY    " call=query"

/* A child process with a runner in it (X1). Thread: loop. The env wakes the loop for the runner, and when the process
 * has exited. */
struct node_process {
    void *memory;           /* the prepared channel; valid until `close` */
    enum fault_cause ended; /* CAUSE_SIGNAL or CAUSE_EXIT; CAUSE_NONE = the process runs */
    int detail;
    void (*wake)(struct node_process *process, enum runner_thread thread);
    uint64_t (*resident_bytes)(struct node_process *process);  /* 0 = not known */
    uint64_t (*allocated_bytes)(struct node_process *process); /* the same for the bytes that runner.memory limits */
    bool (*waits_for_disk)(struct node_process *process);      /* the state machine's thread does, at this moment */
    uint64_t (*major_faults)(struct node_process *process);    /* since the process started; 0 = not known */
    uint64_t (*cpu_ns)(struct node_process *process);          /* of the state machine's thread, in user mode */
    void (*ask_backtrace)(struct node_process *process);       /* send CRASH_SIGNAL_HANG; may be NULL */
    void (*close)(struct node_process *process);               /* kill the process and free the struct; never waits */
};

struct node_env {
    void *context;
    uint64_t (*now_ns)(void *context);  /* CLOCK_BOOTTIME: elections, leases, timeouts (R9) */
    uint64_t (*wall_ns)(void *context); /* CLOCK_REALTIME: for the majority's time (M11), and the age of a backup */
    uint64_t (*random)(void *context);  /* 64 bits, good enough for a secret */

    /* There is something to do for `thread`. Any thread; cheap when it is awake already. */
    void (*wake)(void *context, enum node_thread thread);

    /* Sleep, to leave CPU and disk to other threads. Never called on the loop. Returns false if the process is
     * exiting, so that the caller abandons its work. */
    bool (*pause)(void *context, uint64_t ns);

    /* One line `key=value ...` for people. Any thread; never blocks. */
    void (*log)(void *context, enum node_log_level level, const char *module, const char *text);

    /* Start a process that loads setup->file from the data directory and runs a runner. Loop. Returns 0 or ENOMEM. */
    int (*process_start)(void *context, const char *directory, const struct runner_setup *setup,
                         struct node_process **ret);

    /* Both symbolize a backtrace with the plugin in the data directory, without blocking (X1). The first logs the
     * frames later. The second returns frames that are valid in this iteration, or NULL if they are not ready.
     * Thread: loop. Both may be NULL. */
    void (*backtrace_log)(void *context, const char *directory, const struct backtrace *backtrace);
    const struct frames *(*backtrace_find)(void *context, const char *directory, const struct backtrace *backtrace);
};

#endif
