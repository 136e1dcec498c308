/* SPDX-License-Identifier: Apache-2.0 */
/* program.h - the command line of the simulator, shared by lockstep-sim and the tests' program. */
#ifndef LOCKSTEP_KIT_SIM_PROGRAM_H
#define LOCKSTEP_KIT_SIM_PROGRAM_H

#include "kit/sim/hooks.h"

/* Run the seeds that the arguments ask for, and return the exit status. Call it once, from main().
 * find_hooks  returns the hooks for the state machine with this name, or NULL. May itself be NULL */
int sim_program_run(int argc, char **argv, const struct sim_hooks *(*find_hooks)(const char *machine));

#endif
