/* SPDX-License-Identifier: Apache-2.0 */
/* check.h - the remarks that can be made about a machine's file without giving the machine a command. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_CHECK_H
#define LOCKSTEP_CLI_KIT_CHECK_H

#include "cli/kit/guest.h"

/* Print a line for each remark; or, if json is not NULL, add the array "remarks". Returns the number of errors. */
unsigned remarks_print(const struct subject *subject, struct json *json);

#endif
