/* SPDX-License-Identifier: Apache-2.0 */
/* check.h - static checks of a machine's file, which give the machine no command. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_CHECK_H
#define LOCKSTEP_CLI_KIT_CHECK_H

#include "cli/kit/child_process.h"
#include "statemachine/runner/plugin.h"

/* Print a line for each diagnostic; or, if `output` is not NULL, add them there. Returns the number of
 * errors. */
unsigned lint_print(const struct machine_under_test *machine, Output__Checked *output);
/* Print each diagnostic as a warning on standard error. Libraries are left out, because an upgrade refuses them. */
void lint_warn(const struct plugin_file *plugin);

#endif
