/* SPDX-License-Identifier: Apache-2.0 */
/* change.h - the change of members that this leader carries out. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_CHANGE_H
#define LOCKSTEP_SERVER_NODE_CHANGE_H

#include "server/node/membership/layer.h"

/* Whether a change runs, or begins in the next turn. */
bool node_change_runs(const struct membership *membership);
/* The member that the newest change adds or changes; 0 = none. */
raft_member node_change_member(const struct membership *membership);
/* Begin a change for the node itself, with no caller to answer. Returns false if another change runs.
 * node_change_own_end() ends it while it waits for the new member to catch up. */
bool node_change_own(struct membership *membership, const struct node_change_request *request);
void node_change_own_end(struct membership *membership, const char *why);

#endif
