/* SPDX-License-Identifier: Apache-2.0 */
/* simulate.h - hands a state machine to lockstep-sim, which runs whole clusters with faults (kit/sim/README.md).
 * Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_SIMULATE_H
#define LOCKSTEP_CLI_KIT_SIMULATE_H

#include <limits.h>

#include "kit/testing/script_runner.h"

/* The parts of a script that the simulator cannot run, each with the reason. */
struct omissions {
    size_t count;
    char texts[LOCKSTEP_METHODS_MAX + 8][LOCKSTEP_METHOD_PATH_BYTES_MAX + 64];
};

/* Add a text unless the list has it. */
void omissions_add(struct omissions *omissions, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Write the path of lockstep-sim. Returns false if it is not installed with this binary. */
bool simulator_find(char ret_path[PATH_MAX]);

/* Simulate clusters whose clients send the commands and queries of the script runner's history, and add the others to
 * `omissions`. The simulator prints to standard error. Returns NULL, or the reason for a failure.
 * is_brief  it prints a short summary instead of its statistics, unless a cluster fails */
const char *simulator_run(const struct script_runner *runner, uint64_t first_seed, uint64_t seeds, bool is_brief,
                          struct omissions *omissions);

#endif
