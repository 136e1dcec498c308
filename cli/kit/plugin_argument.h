/* SPDX-License-Identifier: Apache-2.0 */
/* plugin_argument.h - opens the plugin that a command line names. Thread: main. */
#ifndef LOCKSTEP_CLI_KIT_PLUGIN_ARGUMENT_H
#define LOCKSTEP_CLI_KIT_PLUGIN_ARGUMENT_H

#include "cli/common/cli.h"
#include "cli/common/entity_text.h"
#include "kit/harness/child_process.h"

#define CALL_TIMEOUT_HELP   "a call that takes longer counts as hanging; default: 5s"
#define CALL_TIMEOUT_NS_MIN LOCKSTEP_MILLISECONDS(1)
#define CALL_TIMEOUT_NS_MAX LOCKSTEP_HOURS(24)

/* name  a file, or a shipped machine such as "kv"
 * ret   EXIT_OK, or EXIT_USAGE after writing the error. Close the state machine in both cases. */
int machine_under_test_open(struct machine_under_test *machine, const struct cli *cli, const char *name);

#endif
