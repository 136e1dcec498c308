/* SPDX-License-Identifier: Apache-2.0 */
/* machine_process.h - the child process that runs a state machine (X1), and the memory shared with the node.
 * The node executes its own binary as `lockstep --machine-process DATA_DIRECTORY NODE_PID`. */
#ifndef LOCKSTEP_SERVER_PROCESSES_MACHINE_PROCESS_H
#define LOCKSTEP_SERVER_PROCESSES_MACHINE_PROCESS_H

#include <stdbool.h>

#include "base/park.h"
#include "statemachine/runner/runner.h"

#define MACHINE_PROCESS_FLAG "--machine-process"

enum {
    MACHINE_FD_MEMORY = 3,   /* a struct machine_page, followed by the channel at MACHINE_PAGE_BYTES */
    MACHINE_FD_DOORBELL = 4, /* an eventfd that wakes the node's loop */
    MACHINE_FDS = 5,
    MACHINE_PAGE_BYTES = 64 << 10,
};

/* Shared wake-up state. The doorbell is rung only while the loop sleeps; loop.c describes the protocol. */
struct machine_page {
    struct park parks[RUNNER_THREADS];
    uint8_t gap[56];
    _Atomic uint32_t loop_asleep, loop_woken;
    _Atomic uint64_t poll_until_ns; /* the state machine polls until this time of CLOCK_BOOTTIME; 0 = it sleeps */
    _Atomic uint64_t runner_bytes;  /* data segment size before the state machine was opened; 0 = not known yet */
    bool dumps_no_core; /* for example, this version has crashed before, and a crash loop must not fill the disk */
};

/* If the arguments select a state machine process, run that process and never return. Every program that calls
 * server_run() must call this first in main(). */
void machine_process_main(int argc, char **argv);

#endif
