/* SPDX-License-Identifier: Apache-2.0 */
/* check.h - the remarks that can be made about a machine's file without giving the machine a command. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_CHECK_H
#define LOCKSTEP_CLI_KIT_CHECK_H

#include "cli/kit/child_process.h"
#include "statemachine/plugin.h"

/* Print a line for each remark; or, if json is not NULL, add the array "remarks". Returns the number of errors. */
unsigned remarks_print(const struct subject *subject, struct json *json);
/* Print each remark as a warning on standard error. Libraries are left out, because an upgrade refuses them. */
void remarks_warn(const struct plugin_file *plugin);

#endif
