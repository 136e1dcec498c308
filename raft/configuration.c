/* SPDX-License-Identifier: Apache-2.0 */
/* configuration.c - the roles in a configuration, and which configuration may follow another. Pure functions.
 * Thread: any.
 *
 * Members learn of a new configuration at different times. If a majority of the old one and a majority of the new one
 * could be disjoint, each could elect a leader. Voters therefore change through a joint configuration, in which every
 * decision needs a majority of both "halves": the old voters and the new voters. These transitions are allowed:
 *
 *   before               next                   why any two majorities overlap
 *   none                 any                    a joining node has no configuration yet
 *   not joint, voters V  the same voters V      the majorities are the same
 *   not joint, voters V  joint, old voters V    a joint decision needs a majority of V
 *   joint, new voters C  not joint, voters C    a joint decision needs a majority of C
 * Source: Raft paper, section 6; thesis 4.3. */
#include "raft/quorum.h"

uint32_t raft_configuration_find(const struct raft_configuration *configuration, raft_member id)
{
    uint32_t i = 0;
    while (i < configuration->count && configuration->members[i].id != id) i++;
    return i;
}

bool raft_role_votes(uint8_t role, enum raft_half half)
{
    if (role == RAFT_VOTER) return true;
    if (half == RAFT_NEW) return role == RAFT_INCOMING;
    return role == RAFT_OUTGOING || role == RAFT_LEAVING;
}

bool raft_configuration_votes_in(const struct raft_configuration *configuration, raft_member id, enum raft_half half)
{
    uint32_t i = raft_configuration_find(configuration, id);
    return i < configuration->count && raft_role_votes(configuration->members[i].role, half);
}

bool raft_configuration_is_voter(const struct raft_configuration *configuration, raft_member id)
{
    return raft_configuration_votes_in(configuration, id, RAFT_OLD) ||
           raft_configuration_votes_in(configuration, id, RAFT_NEW);
}

/* The roles from RAFT_INCOMING on vote in only one half, so they occur only in a joint configuration. */
bool raft_configuration_is_joint(const struct raft_configuration *configuration)
{
    for (uint32_t i = 0; i < configuration->count; i++)
        if (configuration->members[i].role >= RAFT_INCOMING) return true;
    return false;
}

bool raft_configuration_is_valid(const struct raft_configuration *configuration)
{
    if (configuration->count > RAFT_MEMBERS_MAX) return false;

    uint32_t old_voters = 0, new_voters = 0;
    for (uint32_t i = 0; i < configuration->count; i++) {
        uint8_t role = configuration->members[i].role;
        if (configuration->members[i].id == 0 || role < RAFT_VOTER || role > RAFT_LEAVING) return false;

        bool is_duplicate = raft_configuration_find(configuration, configuration->members[i].id) != i;
        if (is_duplicate) return false;

        if (raft_role_votes(role, RAFT_OLD)) old_voters++;
        if (raft_role_votes(role, RAFT_NEW)) new_voters++;
    }

    return old_voters > 0 && new_voters > 0;
}

bool raft_configuration_is_same(const struct raft_configuration *one, const struct raft_configuration *other)
{
    if (one->count != other->count) return false;

    for (uint32_t i = 0; i < one->count; i++) {
        uint32_t k = raft_configuration_find(other, one->members[i].id);
        if (k == other->count) return false;
        if (other->members[k].role != one->members[i].role) return false;
        if (other->members[k].priority != one->members[i].priority) return false;
    }

    return true;
}

/* Compute the successor of a joint configuration: incoming members become voters, outgoing members become learners,
 * and leaving members are removed. */
void raft_configuration_leave(const struct raft_configuration *joint, struct raft_configuration *ret)
{
    struct raft_configuration left = {0};
    for (uint32_t i = 0; i < joint->count; i++) {
        uint8_t role = joint->members[i].role;
        if (role == RAFT_LEAVING) continue;

        left.members[left.count] = joint->members[i];
        left.members[left.count].role = raft_role_votes(role, RAFT_NEW) ? RAFT_VOTER : RAFT_LEARNER;
        left.count++;
    }

    *ret = left;
}

/* Whether all voters in `half` of `one` are voters in `other_half` of `other`. */
static bool voters_within(const struct raft_configuration *one, enum raft_half half,
                          const struct raft_configuration *other, enum raft_half other_half)
{
    for (uint32_t i = 0; i < one->count; i++)
        if (raft_role_votes(one->members[i].role, half) &&
            !raft_configuration_votes_in(other, one->members[i].id, other_half))
            return false;
    return true;
}

bool raft_configuration_may_follow(const struct raft_configuration *before, const struct raft_configuration *next)
{
    if (before->count == 0) return true; /* a joining node has none yet */

    /* A joint configuration has exactly one legal successor. */
    if (raft_configuration_is_joint(before)) {
        struct raft_configuration left;
        raft_configuration_leave(before, &left);
        return raft_configuration_is_same(&left, next);
    }

    /* Without joint consensus every voter is an old voter, so this comparison covers both remaining cases. */
    return voters_within(before, RAFT_OLD, next, RAFT_OLD) && voters_within(next, RAFT_OLD, before, RAFT_OLD);
}
