/* SPDX-License-Identifier: Apache-2.0 */
/* lag.h - measures how long entries wait for the machine (O7), and compares that with other members (X10). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_LAG_H
#define LOCKSTEP_SERVER_NODE_APPLY_LAG_H

#include "server/node/apply/layer.h"

/* The apply lag for comparisons with other members: UINT64_MAX if this node could serve no command as the leader. */
uint64_t node_lag_as_leader_ns(const struct apply *apply);
/* Whether the first lag is more than twice the other lag plus an election timeout. */
bool node_lag_is_worse(const struct apply *apply, uint64_t lag_ns, uint64_t other_ns);
/* Whether the lag of this member, which may be this node, is worse than the lag of a voter. */
bool node_member_lags(const struct apply *apply, raft_member id);

#endif
