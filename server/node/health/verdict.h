/* SPDX-License-Identifier: Apache-2.0 */
/* verdict.h - O2: does the cluster work, and how many voters may still fail? Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_VERDICT_H
#define LOCKSTEP_SERVER_NODE_VERDICT_H

#include "server/node/core.h"
#include "server/node/health/overview.h"

struct presence {
    uint32_t present; /* a bit for each peer number */
    /* In a joint configuration, these two counts are of the side with fewer voters to spare. */
    unsigned voters, here;
    unsigned may_fail;
};
struct presence node_verdict_presence(const struct node *node, const struct node_status *status);
/* The leader's peer number; RAFT_MEMBERS_MAX = none. A node in repair knows the leader from the reports. */
unsigned node_verdict_leader(const struct node *node);
/* Whether this leader cannot serve commands, because of its own trouble or because too few voters can store them. */
bool node_verdict_leader_refuses(const struct node *node, const struct node_status *status);
/* Set level, headline and sentence of an overview that is otherwise complete. */
void node_verdict_say(const struct node *node, const struct presence *presence, struct overview *overview);

#endif
