/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation.c - computes the configurations that turn an old cluster into a new one with a single member.
 *
 * Simply writing the final configuration would not do. Members that join later replay this log, and accept only the
 * membership changes that Raft allows. So the old voters leave through a joint configuration, as if they had agreed. */
#include "storage/directory/incarnation.h"

#include <sys/param.h>

uint32_t incarnation_steps(const struct incarnation *incarnation, const struct configuration *newest,
                           struct configuration ret[INCARNATION_STEPS_MAX])
{
    struct configuration now = *newest;
    now.cluster_id = incarnation->cluster_id;
    now.incarnation = MAX(newest->incarnation, incarnation->number_before) + 1;
    if (now.format_level < FORMAT_LEVEL_MIN) now.format_level = FORMAT_LEVEL_MIN; /* a backup may be older (U9) */

    /* A clock that is behind must not make this incarnation seem older than the one that it continues (I7). */
    if (configuration_can_record_incarnation_time(&now))
        now.incarnation_ns = MAX(incarnation->time_ns, newest->incarnation_ns + 1);

    /* A membership change that was in progress must finish before another one begins (R6). */
    uint32_t count = 0;
    if (configuration_is_joint(&now)) {
        configuration_end_joint(&now);
        ret[count++] = now;
    }

    struct configuration alone = now;
    alone.member_count = 1;
    alone.members[0] = incarnation->member;
    alone.members[0].role = CONFIGURATION_VOTER;

    /* Any step may remove learners. Voters leave through a joint configuration. */
    struct configuration *joint = &ret[count];
    *joint = alone;
    joint->members[0].role = CONFIGURATION_INCOMING;
    for (uint32_t i = 0; i < now.member_count; i++) {
        if (now.members[i].role != CONFIGURATION_VOTER) continue;
        if (now.members[i].id == incarnation->member.id) {
            joint->members[0].role = CONFIGURATION_VOTER;
            continue;
        }

        if (joint->member_count == RAFT_MEMBERS_MAX) return 0;
        joint->members[joint->member_count] = now.members[i];
        joint->members[joint->member_count++].role = CONFIGURATION_LEAVING;
    }

    /* If the member already was the only voter, the joint step is unnecessary and is overwritten. */
    if (configuration_is_joint(joint)) count++;
    ret[count++] = alone;

    for (uint32_t i = 0; i < count; i++) configuration_removed_update(&ret[i], i == 0 ? newest : &ret[i - 1]);
    return count;
}
