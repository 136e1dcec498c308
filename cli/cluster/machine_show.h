/* SPDX-License-Identifier: Apache-2.0 */
/* machine_show.h - shows what a node knows about its machine. Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_MACHINE_SHOW_H
#define LOCKSTEP_CLI_CLUSTER_MACHINE_SHOW_H

#include "cli/common/cli.h"

/* List the commands that were skipped. Returns the exit code. */
int machine_show_skipped(const struct cli *cli);

#endif
