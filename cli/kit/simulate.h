/* SPDX-License-Identifier: Apache-2.0 */
/* simulate.h - hands a state machine to lockstep-sim, which runs whole clusters with faults (kit/sim/README.md).
 * Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_SIMULATE_H
#define LOCKSTEP_CLI_KIT_SIMULATE_H

#include "kit/testing/script_runner.h"

/* Simulate clusters whose clients send the commands and queries of the script runner's history. The simulator prints to
 * standard error. Returns NULL, or the reason for a failure. */
const char *simulator_run(const struct script_runner *runner, uint64_t first_seed, uint64_t seeds);

#endif
