/* SPDX-License-Identifier: Apache-2.0 */
/* marks.c - see group.h: the rounds in which a backup finds restore points.
 * Every request between shards carries the sender's mark, and raises the receiver's mark first. The states of all
 * shards just before they reached the same mark are therefore consistent, and no shard has to pause (SH10).
 *
 * Backups of individual shards are not enough: if a receiver is restored to after a message and the sender to
 * before, the message has an effect but no cause. A *restore point* is one log position per shard without such a
 * pair. A *mark* is a counter in each shard's state, which works like a Lamport clock. */
#include <inttypes.h>
#include <stdio.h>

#include "server/shards/group.h"
#include "lockstep/errors.h"

/* Send GetMark or RaiseMark, and read the reply's map into group->scratch. */
static int marks_send(struct group *group, const char *endpoints, enum pb_kind kind, const void *request)
{
    group_clear_map(&group->scratch);
    int rc = group_send(group, endpoints, kind, request);
    if (rc != 0) return rc == LOCKSTEP_NO_METHOD ? LOCKSTEP_ENOTFOUND : rc;

    if (!shard_map_read(&group->scratch, &group->response.mark_state.map))
        return group_fail(group, LOCKSTEP_EPROTO, "the cluster at %s has no valid map", endpoints);
    if (group->scratch.mode == SHARD_MODE_SERVING) return 0;
    return group_fail(group, LOCKSTEP_EUNAVAILABLE, "shard %" PRIu32 " is %s; run 'lockstep shard rejoin'",
                      group->scratch.self, pb_shard_mode.names[group->scratch.mode]);
}

/* Send a request to one shard, check the shard's identity, and store the mark state in group->members. */
static int marks_ask_member(struct group *group, uint32_t number, enum pb_kind kind, const void *request)
{
    const struct pb_mark_state *state = &group->response.mark_state;
    const struct shard *shard = &group->map.shards[number];
    struct group_member *member = &group->members[number];

    int rc = marks_send(group, shard->endpoints, kind, request);

    /* Without a map in the reply, the error does not name the shard yet. A cluster that lacks the method cannot be
     * the expected shard at all. */
    if (rc != 0 && group->scratch.self == 0)
        return group_fail(group, rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_EFOREIGN : rc, "shard %" PRIu32 ": %s", number,
                          group->answer.why);
    if (rc != 0) return rc;

    if (group->scratch.self != number || state->cluster_id != shard->cluster_id)
        return group_fail(group, LOCKSTEP_EFOREIGN,
                          "the cluster at %s is not shard %" PRIu32
                          "; repeat an interrupted 'lockstep shard add', or restore the shard",
                          shard->endpoints, number);

    *member = (struct group_member){.cluster_id = state->cluster_id,
                                    .mark = state->map.mark,
                                    .mark_position = state->position,
                                    .last_position = state->last_position,
                                    .time_ns = state->time_ns};
    snprintf(member->version, sizeof member->version, "%.*s", SLICE_SHOWN(state->version));
    return 0;
}

int group_read_marks(struct group *group, const char *endpoints)
{
    group_clear_map(&group->map);
    int rc = marks_send(group, endpoints, KIND_GET_MARK, &(struct pb_empty){0});
    group->first = group->scratch.self;
    group->map.group = group->scratch.group;
    if (rc == 0) (void)shard_map_merge(&group->map, &group->scratch);

    /* Merging can raise map.last, so the loop also visits shards that the first cluster did not know. */
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        rc = marks_ask_member(group, number, KIND_GET_MARK, &(struct pb_empty){0});
        if (rc == 0) (void)shard_map_merge(&group->map, &group->scratch);
    }
    return rc;
}

/* A shard that is removed during the round stays in the round, because the restore point may be before its last
 * move. */
int group_raise_marks(struct group *group)
{
    const struct pb_mark mark = {group->map.mark + 1};

    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        int rc = marks_ask_member(group, number, KIND_RAISE_MARK, &mark);
        if (rc != 0) return rc;

        /* With a higher mark, the reported position belongs to another round. With an unknown shard, the restore
         * point would be incomplete. */
        const struct group_member *member = &group->members[number];
        if (member->mark != mark.mark || group->scratch.last > group->map.last)
            return group_fail(group, LOCKSTEP_EGONE,
                              "other backups or new shards interfered with every attempt; try again");
    }
    return 0;
}
