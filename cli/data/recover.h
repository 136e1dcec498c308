/* SPDX-License-Identifier: Apache-2.0 */
/* recover.h - shared by the two ways to recover: from a stopped node's directory, and on a running node. */
#ifndef LOCKSTEP_CLI_DATA_RECOVER_H
#define LOCKSTEP_CLI_DATA_RECOVER_H

#include "cli/common/cli.h"
#include "cli/common/output.h"

/* Show the plan, and get the cluster's name from --confirm, or ask the user to type the name. ret  EXIT_OK: the name was right; else the
 * exit code after writing the error */
int recover_confirm(const struct cli *cli, const Output__RecoveryPlan *plan);
int recover_online(const struct cli *cli);

#endif
