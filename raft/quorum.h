/* SPDX-License-Identifier: Apache-2.0 */
/* quorum.h - majorities of voters. No other file counts votes.
 * Every count works the same way: each voter has a number, and the question is which number a majority has reached. The
 * number is the last durable entry (commit), the last answered round (reads), the time of the last message
 * (CheckQuorum), or 1 for a granted vote (elections). */
#ifndef LOCKSTEP_RAFT_QUORUM_H
#define LOCKSTEP_RAFT_QUORUM_H

#include "raft/raft.h"

/* Returns the largest x such that a majority of the voters has a value >= x. Under joint consensus, a majority of
 * the old voters and a majority of the new voters must have such values. Returns 0 without voters.
 * values  values[i] belongs to members[i]; learners are skipped
 * O(members^2), with at most 16 members. */
uint64_t raft_quorum_reached(const struct raft_configuration *configuration, const uint64_t *values);

/* The two sets of voters of a joint configuration. Otherwise both sets are the same. */
enum raft_half { RAFT_OLD, RAFT_NEW };

bool raft_role_votes(uint8_t role, enum raft_half half);
bool raft_configuration_votes_in(const struct raft_configuration *configuration, raft_member id, enum raft_half half);
/* Returns the member's position in members[], or configuration->count for other nodes. */
uint32_t raft_configuration_find(const struct raft_configuration *configuration, raft_member id);
/* Whether the member is an old or a new voter. */
bool raft_configuration_is_voter(const struct raft_configuration *configuration, raft_member id);

#endif
