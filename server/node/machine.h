/* SPDX-License-Identifier: Apache-2.0 */
/* machine.h - the node's side of the user's machine. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MACHINE_H
#define LOCKSTEP_SERVER_NODE_MACHINE_H

#include "server/node/core.h"

/* Open a runner for the configured machine. The caller owns *ret.
 * start_index  the first block to apply
 * restore      the snapshot to begin with; NULL = an empty state
 * Returns 0 or an error of runner_open(). */
int node_runner_open(struct node *node, struct storage *storage, raft_index start_index,
                     struct lockstep_reader *restore, struct runner **ret);
/* M5: whether the machine waits at a block of a type that this version does not know. */
bool node_machine_is_parked(const struct node *node);

#endif
