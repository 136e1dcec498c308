/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade_check.h - compares the findings of `machine check` for a new plugin with those for the active version.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_UPGRADE_CHECK_H
#define LOCKSTEP_CLI_CLUSTER_UPGRADE_CHECK_H

#include "cli/common/admin.h"
#include "statemachine/runner/loader/plugin.h"

/* Whether the plugin has an error that the active version lacks, which is then named on standard error. The previous
 * version always passes, so that a rollback is never delayed.
 * node  the answer of the node to which `client` is connected */
bool upgrade_check_finds_new_errors(const struct cli *cli, struct lockstep_client *client,
                                    const Lockstep__V1__DescribeMachineResponse *node,
                                    const struct plugin_file *plugin);

#endif
