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
/* Whether this node declines to lead because its machine is parked (M5) or slow (X9). */
bool node_machine_stands_back(const struct node *node);

#endif
