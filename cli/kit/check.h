/* SPDX-License-Identifier: Apache-2.0 */
/* check.h - static checks of a plugin, which give the state machine no command. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_CHECK_H
#define LOCKSTEP_CLI_KIT_CHECK_H

#include "cli/kit/plugin_argument.h"
#include "statemachine/runner/loader/plugin.h"

#define LINT_ALLOW_HELP "do not report these symbols; * matches any text, as in 'getenv,sqlite3*'"

/* Print a line for each method; or, if `output` is not NULL, add them there. Does nothing without a service. */
void methods_print(const struct machine_under_test *machine, FILE *to, Output__Checked *output);
/* Print a line for each diagnostic; or, if `output` is not NULL, add them there. Returns the number of errors.
 * allowed  the value of --allow, or NULL */
unsigned lint_print(const struct machine_under_test *machine, const char *allowed, Output__Checked *output);
/* Print each diagnostic as a warning on standard error. */
void lint_warn(const struct plugin_file *plugin);

#endif
