/* SPDX-License-Identifier: Apache-2.0 */
/* backfills.h - the progress of background migrations, for `status` and `machine upgrade`. Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_BACKFILLS_H
#define LOCKSTEP_CLI_CLUSTER_BACKFILLS_H

#include "cli/common/admin.h"

/* Print a paragraph for each unfinished backfill. */
void backfills_print(const Lockstep__V1__Application *application);

/* Show the progress of the backfills until they are complete, stop or stall, or --timeout passes.
 * index  of the upgrade's log entry; statistics from before it are ignored
 * Returns an exit code, and has printed the error. */
int backfills_await(const struct cli *cli, struct lockstep_client *client, uint64_t index);

#endif
