/* SPDX-License-Identifier: Apache-2.0 */
/* divergence.h - D2, D4: stops a replica whose hashes differ from those of a majority, and keeps the evidence.
 * Thread: loop, except node_evidence_open(). */
#ifndef LOCKSTEP_SERVER_NODE_DIVERGENCE_H
#define LOCKSTEP_SERVER_NODE_DIVERGENCE_H

#include "server/node/apply/layer.h"

/* Compare the members' hashes, and stop this replica if it is in the minority. */
void node_divergence_check(struct apply *apply);
/* Another state has replaced this node's state. */
void node_divergence_end(struct apply *apply);
/* Whether the evidence is kept, and a member's state may replace the differing state. */
bool node_divergence_wants_state(const struct apply *apply);

/* Create the folder of the evidence, and the file for the state at entry `index`. The caller closes *ret, and calls
 * node_evidence_done() in any case. Returns an error of the disk. Thread: snapshots. */
int node_evidence_open(struct apply *apply, raft_index index, struct disk_file **ret);
void node_evidence_done(struct apply *apply);

#endif
