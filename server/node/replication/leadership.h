/* SPDX-License-Identifier: Apache-2.0 */
/* leadership.h - which member leads, and since when. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_LEADERSHIP_H
#define LOCKSTEP_SERVER_NODE_LEADERSHIP_H

#include "server/node/replication/layer.h"

/* The core's effects report another role, term or leader. */
void node_leader_changed(struct replication *replication, const struct raft_effects *effects);
/* The connection of replication->leader has ended. */
void node_leader_hangup(struct replication *replication);
/* Answer the caller of node_transfer() if these effects end the transfer. */
void node_transfer_follow(struct replication *replication, const struct raft_effects *effects);

/* For how long this node has known the present leader, and how many leaders the node has seen after its first. */
uint64_t node_leader_age_ns(const struct replication *replication);
uint64_t node_leader_changes(const struct replication *replication);
/* X5: a number that rises whenever this node may have missed a request for a skip promise. */
uint64_t node_era(const struct replication *replication);
void node_era_end(struct replication *replication);
/* A connection with this peer was opened. */
void node_era_connected(struct replication *replication, unsigned peer);

#endif
