/* SPDX-License-Identifier: Apache-2.0 */
/* backfills.h - the progress of background migrations, for `status` and `machine upgrade`. Thread: main. */
#ifndef LOCKSTEP_CLI_CLUSTER_BACKFILLS_H
#define LOCKSTEP_CLI_CLUSTER_BACKFILLS_H

#include "cli/common/admin.h"

/* Print a paragraph for each unfinished backfill. */
void backfills_print(const Lockstep__V1__Application *application);

/* Show the progress of an upgrade's backfills until they are complete, stop or stall, or --timeout passes.
 * sha256  of the upgrade's plugin, in hexadecimal
 * index   of the upgrade's log entry; what a node knows from before it is ignored
 * Returns an exit code, and has printed the error. EXIT_OK means that a node has shown this version as the active one,
 * without an unfinished backfill. */
int backfills_await(const struct cli *cli, struct lockstep_client *client, const char *sha256, uint64_t index);

#endif
