/* SPDX-License-Identifier: Apache-2.0 */
/* leadership.h - which member leads, and since when. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_LEADERSHIP_H
#define LOCKSTEP_SERVER_NODE_LEADERSHIP_H

#include "server/node/core.h"

/* The core's effects report another role, term or leader. */
void node_leader_changed(struct node *node, const struct raft_effects *effects);
/* The connection of node->leader has ended. */
void node_leader_hangup(struct node *node);
/* Answer the caller of node_transfer() if these effects end the transfer. */
void node_transfer_follow(struct node *node, const struct raft_effects *effects);

/* For how long this node has known the present leader, and how many leaders the node has seen after its first. */
uint64_t node_leader_age_ns(const struct node *node);
uint64_t node_leader_changes(const struct node *node);
/* X5: a number that rises whenever this node may have missed a request for a skip promise. */
uint64_t node_era(const struct node *node);
void node_era_end(struct node *node);
/* A connection with this peer was opened. */
void node_era_connected(struct node *node, unsigned peer);

#endif
