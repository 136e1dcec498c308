/* SPDX-License-Identifier: Apache-2.0 */
/* machine_process.h - the child process in which a machine runs (X1), and the things that it shares with its node.
 * The node starts its own program again, as `lockstep --machine-process DATA_DIRECTORY NODE_PID`. */
#ifndef LOCKSTEP_SERVER_MACHINE_PROCESS_H
#define LOCKSTEP_SERVER_MACHINE_PROCESS_H

#include <stdbool.h>

#include "base/park.h"
#include "statemachine/runner/runner.h"

#define MACHINE_PROCESS_FLAG "--machine-process"

enum {
    MACHINE_FD_MEMORY = 3,   /* a struct machine_page, and from MACHINE_PAGE_BYTES on the channel */
    MACHINE_FD_DOORBELL = 4, /* an eventfd that wakes the node's loop */
    MACHINE_FDS = 5,
    MACHINE_PAGE_BYTES = 64 << 10,
};

/* The words for wake-ups. The doorbell is rung only while the loop sleeps, in the way that loop.c describes. */
struct machine_page {
    struct park parks[RUNNER_THREADS];
    uint8_t gap[56];
    _Atomic uint32_t loop_asleep, loop_woken;
    _Atomic uint64_t runner_bytes; /* the process's data before the machine was opened; 0 = not known yet */
    bool dumps_no_core; /* for example, this version has crashed before, and a crash loop must not fill the disk */
};

/* If the arguments are those of a machine's process, be that process and never return. Every program that calls
 * server_run() must call this first in main(). */
void machine_process_main(int argc, char **argv);

#endif
