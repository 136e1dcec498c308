/* SPDX-License-Identifier: Apache-2.0 */
/* quorum.c - computes the highest value that a majority of the voters has reached. With the match indexes 9, 7 and
 * 4, for example, the result is 7. The same computation serves for votes, read rounds and times of last contact. */
#include "raft/quorum.h"

/* Returns the highest value that a majority of the old, or of the new, voters has reached. */
static uint64_t half_reached(const struct raft_configuration *configuration, const uint64_t *values,
                             enum raft_half half)
{
    uint64_t sorted[RAFT_MEMBERS_MAX]; /* descending */
    uint32_t voters = 0;
    for (uint32_t i = 0; i < configuration->count; i++) {
        if (!raft_role_votes(configuration->members[i].role, half)) continue;

        /* Insertion sort: there are only a few voters. */
        uint32_t at = voters++;
        for (; at > 0 && sorted[at - 1] < values[i]; at--) sorted[at] = sorted[at - 1];
        sorted[at] = values[i];
    }

    return voters > 0 ? sorted[voters / 2] : 0; /* a majority, voters / 2 + 1, has at least this value */
}

uint64_t raft_quorum_reached(const struct raft_configuration *configuration, const uint64_t *values)
{
    uint64_t of_old = half_reached(configuration, values, RAFT_OLD);
    if (!raft_configuration_is_joint(configuration)) return of_old;

    /* During a change of voters, a decision needs a majority of the old voters and a majority of the new ones.
     * Otherwise the two groups could decide independently (paper, section 6). */
    uint64_t of_new = half_reached(configuration, values, RAFT_NEW);
    return of_old < of_new ? of_old : of_new;
}
