/* SPDX-License-Identifier: Apache-2.0 */
/* rejoin.c - see group.h: lets restored shards serve again.
 *
 *   pause all shards ─> all refuse the old cluster ids ─> one owner for each bucket ─> counts of messages that fit ─> resume
 *
 * Nothing is compared before no shard can change it any more. A bucket that gets an owner here is held until the end, so it sends
 * no message with a wrong number. Rule, worded in statemachine/entities/README.md: SH9 restore-is-fenced. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lockstep/errors.h"
#include "cli/shards/group.h"

/* SH13: a replaced cluster that still runs raises its record's version with each change of members, and must never catch up. */
#define VERSION_STEP_OF_NEW_ID (UINT64_C(1) << 32)

int group_locate(struct group *group, const char *endpoints)
{
    int rc = group_read_one(group, endpoints);
    const uint32_t number = group->scratch.self;
    if (rc != 0) return rc;
    if (number == 0 || group->scratch.group != group->map.group)
        return group_fail(group, LOCKSTEP_EINVAL, "the cluster at %s is no shard of this application", endpoints);
    (void)shard_map_merge(&group->map, &group->scratch);
    if (!shard_map_has(&group->map, number) || !shard_endpoints_are_valid(endpoints, strlen(endpoints)))
        return group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " was removed, or its endpoints are too long",
                          number);
    struct shard *shard = &group->map.shards[number];
    struct group_member *member = &group->members[number];
    member->is_located = true;
    member->has_rival =
        member->error == 0 && member->mode != SHARD_MODE_FENCED && member->cluster_id != group->answer.cluster_id;
    if (strcmp(shard->endpoints, endpoints) != 0) shard->version++;
    strcpy(shard->endpoints, endpoints);
    return 0;
}

static int rejoin_ask_operator(struct group *group, struct buffer *differences, bool is_paused)
{
    if (buffer_count(differences) == 0) return 0;
    if (!buffer_append(differences, "", 1) || differences->incomplete)
        return group_fail(group, LOCKSTEP_ENOMEM, "out of memory");
    if (group->env.accepts(group->env.context, (const char *)buffer_bytes(differences))) return 0;
    return group_fail(group, LOCKSTEP_ECLOSED, "%srestore a later backup, or accept the differences",
                      is_paused ? "the shards stay paused; " : "");
}

/* --- buckets --- */

static bool rejoin_is_in_order(const struct group *group, uint32_t number)
{
    const struct group_bucket *bucket = &group->buckets[number];
    const struct bucket_owner *hint = &group->map.owners[number];
    return bucket->is_served && !bucket->is_moving && bucket->copies == 1 && bucket->epoch == bucket->last_epoch &&
           (hint->epoch < bucket->epoch || (hint->epoch == bucket->epoch && hint->shard == bucket->holder));
}

static uint32_t rejoin_owner(const struct group *group, uint32_t number)
{
    uint32_t owner = group->buckets[number].holder;
    if (owner == 0) owner = (uint32_t)group->map.owners[number].shard;
    while (!shard_map_has(&group->map, owner)) owner = owner % group->map.last + 1;
    return owner;
}

/* A move that the pause has interrupted loses nothing. Neither does an older copy that is deleted. */
static void rejoin_describe_bucket(const struct group *group, uint32_t number, struct buffer *to)
{
    const struct group_bucket *bucket = &group->buckets[number];
    if (bucket->holder == 0)
        buffer_print(to, "bucket %" PRIu32 " is lost, and begins empty at shard %" PRIu32 "\n", number,
                     rejoin_owner(group, number));
    else if (bucket->epoch < bucket->last_epoch)
        buffer_print(to,
                     "bucket %" PRIu32 " goes back from epoch %" PRIu64 " to the copy of epoch %" PRIu64
                     " at shard %" PRIu32 "\n",
                     number, bucket->last_epoch, bucket->epoch, bucket->holder);
}

static int rejoin_survey(struct group *group)
{
    for (;;) {
        bool is_busy = false;
        int rc = group_survey(group);
        for (uint32_t number = 0; number < BUCKETS; number++) is_busy |= group->buckets[number].is_busy;
        if (rc != 0 || !is_busy || (rc = group_wait(group)) != 0) return rc;
    }
}

static int rejoin_assign_at(struct group *group, uint32_t shard, uint32_t number)
{
    const struct bucket_owner *owner = &group->map.owners[number];
    for (;;) {
        int rc = GROUP_CALL(group, shard, KIND_ASSIGN,
                            &(struct pb_bucket_owner){number, owner->epoch, (uint32_t)owner->shard});
        if (rc != 0 || !group->response.assign_response.busy || (rc = group_wait(group)) != 0) return rc;
    }
}

/* The owner comes first. So the newest copy also has the highest epoch if this run is interrupted. */
static int rejoin_assign(struct group *group, uint32_t number)
{
    struct bucket_owner *owner = &group->map.owners[number];
    *owner =
        (struct bucket_owner){MAX(owner->epoch, group->buckets[number].last_epoch) + 1, rejoin_owner(group, number)};
    int rc = rejoin_assign_at(group, (uint32_t)owner->shard, number);
    for (uint32_t shard = 1; rc == 0 && shard <= group->map.last; shard++)
        if (shard != owner->shard && shard_map_has(&group->map, shard)) rc = rejoin_assign_at(group, shard, number);
    return rc;
}

static int rejoin_buckets(struct group *group)
{
    struct buffer differences;
    buffer_open(&differences, INT32_MAX);
    int rc = rejoin_survey(group);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++)
        rejoin_describe_bucket(group, number, &differences);
    if (rc == 0) rc = rejoin_ask_operator(group, &differences, true);
    buffer_close(&differences);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++)
        if (!rejoin_is_in_order(group, number)) rc = rejoin_assign(group, number);
    return rc == 0 ? rejoin_survey(group) : rc;
}

/* --- the counts of messages --- */

struct counts {
    struct pair_counts {
        uint64_t sent, confirmed, handled;
    } pairs[BUCKETS][BUCKETS]; /* by the sending bucket, then by the receiving bucket */
    /* By the shard of the sending bucket, for people. */
    uint64_t lost[SHARDS_MAX + 1], forgotten[SHARDS_MAX + 1];
};

static int rejoin_read_counts(struct group *group, uint32_t own, struct counts *counts)
{
    int rc = GROUP_CALL(group, group->buckets[own].holder, KIND_LIST_COUNTS, &(struct pb_bucket_range){own, 1});
    for (struct pb_pair_count count; rc == 0 && pb_next(&group->response.pair_counts.pairs, &count);) {
        struct pair_counts *pair = &counts->pairs[count.from % BUCKETS][count.to % BUCKETS];
        *pair = (struct pair_counts){pair->sent + count.sent, pair->confirmed + count.confirmed,
                                     pair->handled + count.handled};
    }
    return rc;
}

static void rejoin_describe_counts(const struct group *group, struct counts *counts, struct buffer *to)
{
    for (uint32_t from = 0; from < BUCKETS; from++)
        for (uint32_t to_bucket = 0; to_bucket < BUCKETS; to_bucket++) {
            const struct pair_counts *pair = &counts->pairs[from][to_bucket];
            counts->lost[group->buckets[to_bucket].holder] += pair->confirmed - MIN(pair->confirmed, pair->handled);
            counts->forgotten[group->buckets[from].holder] += pair->handled - MIN(pair->handled, pair->sent);
        }
    for (uint32_t shard = 1; shard <= group->map.last; shard++) {
        if (counts->lost[shard] != 0)
            buffer_print(to, "shard %" PRIu32 " has lost %" PRIu64 " message%s that it had handled\n", shard,
                         counts->lost[shard], counts->lost[shard] > 1 ? "s" : "");
        if (counts->forgotten[shard] != 0)
            buffer_print(to,
                         "shard %" PRIu32 " has forgotten %" PRIu64 " message%s that other shards have handled, "
                         "and may repeat that work\n",
                         shard, counts->forgotten[shard], counts->forgotten[shard] > 1 ? "s" : "");
    }
}

/* Raise the counts that one bucket keeps. */
static int rejoin_raise(struct group *group, uint32_t own, const struct counts *counts)
{
    struct pb_pair_count raised[2 * BUCKETS], *end = raised;
    for (uint32_t other = 0; other < BUCKETS; other++) {
        const struct pair_counts *out = &counts->pairs[own][other], *in = &counts->pairs[other][own];
        if (out->sent < out->handled) *end++ = (struct pb_pair_count){.from = own, .to = other, .sent = out->handled};
        if (in->handled < in->confirmed)
            *end++ = (struct pb_pair_count){.from = other, .to = own, .handled = in->confirmed};
    }
    for (const struct pb_pair_count *at = raised; at < end;
         at += MIN(group->response.raise_counts_response.done, end - at)) {
        int rc = GROUP_CALL(group, group->buckets[own].holder, KIND_RAISE_COUNTS,
                            &(struct pb_pair_counts){PB_ITEMS(at, (size_t)(end - at))});
        if (rc != 0) return rc;
    }
    return 0;
}

static int rejoin_counts(struct group *group)
{
    struct buffer differences;
    struct counts *counts = calloc(1, sizeof *counts);
    if (counts == NULL) return group_fail(group, LOCKSTEP_ENOMEM, "out of memory");
    int rc = 0;
    buffer_open(&differences, INT32_MAX);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++) rc = rejoin_read_counts(group, number, counts);
    if (rc == 0) rejoin_describe_counts(group, counts, &differences);
    if (rc == 0) rc = rejoin_ask_operator(group, &differences, true);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++) rc = rejoin_raise(group, number, counts);
    buffer_close(&differences);
    free(counts);
    return rc;
}

/* --- the whole --- */

/* Copies of running shards, such as those for a test, may only join each other. */
static int rejoin_check_rivals(struct group *group)
{
    uint32_t replaced = 0, shared = 0;
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (group->members[number].has_rival) replaced = number;
        if (shard_map_has(&group->map, number) && !group->members[number].is_located) shared = number;
    }
    if (replaced == 0 || shared == 0) return 0;
    return group_fail(group, LOCKSTEP_EINVAL,
                      "the original of shard %" PRIu32 " still runs; stop it, or name a copy of shard %" PRIu32 " too",
                      replaced, shared);
}

/* An operator who has no backup of a lost shard removes the shard, and then rejoins. With another cluster id in the map, the shard
 * is refused and fences itself if it ever comes back. */
static int rejoin_give_up_lost(struct group *group)
{
    struct buffer differences;
    buffer_open(&differences, INT32_MAX);
    for (uint32_t number = 1; number <= group->map.last; number++) {
        struct shard *shard = &group->map.shards[number];
        if (shard->status != SHARD_STATUS_LEAVING || group->members[number].error == 0) continue;
        buffer_print(&differences, "shard %" PRIu32 " does not answer, and is given up with all its entities\n",
                     number);
        shard->status = SHARD_STATUS_REMOVED;
        shard->last_position = UINT64_MAX; /* SH15 */
        shard->cluster_id = ~shard->cluster_id;
        shard->version += VERSION_STEP_OF_NEW_ID;
    }
    int rc = rejoin_ask_operator(group, &differences, false);
    buffer_close(&differences);
    return rc;
}

int group_rejoin(struct group *group)
{
    group_read_members(group); /* at the endpoints of group_locate() */
    int rc = rejoin_check_rivals(group);
    if (rc == 0) rc = group_check_members(group);
    if (rc == 0) rc = rejoin_give_up_lost(group);
    if (rc == 0) rc = group_pause(group);
    if (rc == 0) group_read_members(group); /* from now on no hint is made */
    if (rc == 0) rc = group_check_members(group);
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++) {
        struct shard *shard = &group->map.shards[number];
        if (shard_map_has(&group->map, number) && group->members[number].error != 0)
            return group_fail(group, group->members[number].error, "shard %" PRIu32 " has stopped answering; try again",
                              number);
        if (!shard_map_has(&group->map, number) || shard->cluster_id == group->members[number].cluster_id) continue;
        shard->cluster_id = group->members[number].cluster_id;
        shard->version += VERSION_STEP_OF_NEW_ID;
    }
    if (rc == 0) rc = group_spread_map(group);
    if (rc == 0) rc = rejoin_buckets(group);
    if (rc == 0) rc = rejoin_counts(group);
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++)
        if (shard_map_has(&group->map, number))
            rc = GROUP_CALL(group, number, KIND_RESUME, &(struct pb_resume_request){group->members[number].cluster_id});
    return rc;
}
