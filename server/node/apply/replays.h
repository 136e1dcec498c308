/* SPDX-License-Identifier: Apache-2.0 */
/* replays.h - D5: compares a machine that applies the log again with the hashes that this node had before. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPLAYS_H
#define LOCKSTEP_SERVER_NODE_REPLAYS_H

#include "server/node/apply/layer.h"

/* The entry at which the machine has yet to be compared; 0 = the machine repeats nothing that this node has hashes of. */
raft_index node_replay_goal(const struct apply *apply);
/* The entry at which a replay has differed; 0 = none has, or no member has another state any more. */
raft_index node_replay_differs(const struct apply *apply);
/* The same entry, until all members agree: a state that was copied from a member is no second opinion. */
raft_index node_replay_abstains(const struct apply *apply);
/* This replica has the state of another member, or of all members. The alarm stays. */
void node_replay_settle(struct apply *apply, bool all_agree);

#endif
