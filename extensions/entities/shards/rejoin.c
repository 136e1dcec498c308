/* SPDX-License-Identifier: Apache-2.0 */
/* rejoin.c - see rejoin.h: lets restored shards serve again.
 *
 *   compare ─> the operator accepts ─> hold all shards ─> compare again ─> all reject the old cluster ids
 *       ─> one owner for each bucket ─> counts of messages that fit ─> release
 *
 * Comparing changes nothing. A bucket that gets an owner here is held until the end, so it sends no message with a
 * wrong number.
 * Rules, worded in server/shards/README.md: SH9 restore-is-fenced; SH17 later-rejoin-wins.
 *
 * A restored shard has gone back in time, while the other shards have not. The restored shard may claim buckets that
 * have since moved, and may have forgotten messages that were sent or received. The shard therefore starts *fenced*,
 * and serves nothing until a rejoin. The other shards are *held* during the repair: they pause the work between
 * shards, so that the counts and owners do not change while they are being corrected. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "extensions/entities/shards/rejoin.h"
#include "lockstep/errors.h"

int group_locate(struct group *group, const char *endpoints)
{
    int rc = group_read_one(group, endpoints);
    const uint32_t number = group->scratch.self;
    if (rc != 0) return rc;
    if (number == 0 || group->scratch.group != group->map.group)
        return group_fail(group, LOCKSTEP_EINVAL, "the cluster at %s is not a shard of this application", endpoints);

    (void)shard_map_merge(&group->map, &group->scratch);
    if (!shard_map_has(&group->map, number) || !shard_endpoints_are_valid(endpoints, strlen(endpoints)))
        return group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " was removed, or its endpoints are too long",
                          number);

    group->members[number].located = endpoints;
    return 0;
}

/* --- buckets --- */

/* Whether exactly one shard serves the newest copy of the bucket, and the map does not contradict that. */
static bool rejoin_bucket_is_consistent(const struct group *group, uint32_t number)
{
    const struct group_bucket *bucket = &group->buckets[number];
    const struct bucket_owner *hint = &group->map.owners[number];

    const bool has_one_owner = bucket->is_served && !bucket->is_moving && bucket->copies == 1;
    const bool hint_agrees =
        hint->epoch < bucket->epoch || (hint->epoch == bucket->epoch && hint->shard == bucket->holder);
    return has_one_owner && bucket->epoch == bucket->last_epoch && hint_agrees;
}

/* The shard with the newest copy gets the bucket. A lost bucket goes to the owner in the map, or to the next shard
 * that still exists. */
static uint32_t rejoin_owner(const struct group *group, uint32_t number)
{
    uint32_t owner = group->buckets[number].holder;
    if (owner == 0) owner = (uint32_t)group->map.owners[number].shard;
    while (!shard_map_has(&group->map, owner)) owner = owner % group->map.last + 1;
    return owner;
}

/* Print a line with the chosen buckets as ranges, unless there are none. */
static void rejoin_list_buckets(struct buffer *to, const char *words, const bool is_chosen[BUCKETS])
{
    const char *before = words;
    for (uint32_t first = 0, end; first < BUCKETS; first = end + 1) {
        for (end = first; end < BUCKETS && is_chosen[end];) end++;
        if (end == first) continue;

        buffer_print(to, "%s %" PRIu32, before, first);
        if (end > first + 1) buffer_print(to, "-%" PRIu32, end - 1);
        before = ",";
    }
    if (before != words) buffer_print(to, "\n");
}

/* Describe the buckets that lose data. An interrupted move loses nothing, and is not listed. */
static void rejoin_describe_buckets(const struct group *group, struct buffer *to)
{
    bool is_lost[BUCKETS], goes_back[BUCKETS], has_left[BUCKETS];
    for (uint32_t number = 0; number < BUCKETS; number++) {
        const struct group_bucket *bucket = &group->buckets[number];

        /* A bucket is lost if no shard has a copy, and goes back if some shard knows of a later epoch than the best
         * copy has. A bucket has left if a shard still serves an old copy, while a newer copy exists elsewhere. */
        is_lost[number] = bucket->holder == 0;
        goes_back[number] = bucket->holder != 0 && bucket->epoch < bucket->last_epoch;
        has_left[number] = bucket->copies > 0 && bucket->first_epoch < bucket->epoch;
    }

    rejoin_list_buckets(to, "buckets that are lost, and begin empty:", is_lost);
    rejoin_list_buckets(to, "buckets that go back to an older copy:", goes_back);
    rejoin_list_buckets(
        to,
        "buckets that have moved on, and keep the effects of messages that their old shard has forgotten:", has_left);
}

/* Survey the buckets once no shard is packing, unpacking or deleting one. */
static int rejoin_survey(struct group *group)
{
    for (;;) {
        bool is_busy = false;
        int rc = group_survey(group);
        for (uint32_t number = 0; number < BUCKETS; number++) is_busy |= group->buckets[number].is_busy;
        if (rc != 0 || !is_busy) return rc;

        rc = group_wait(group);
        if (rc != 0) return rc;
    }
}

/* Tell one shard the owner that group->map has for bucket `number`. Retry while the shard reports that it is busy. */
static int rejoin_assign_at(struct group *group, uint32_t shard, uint32_t number)
{
    const struct bucket_owner *owner = &group->map.owners[number];
    for (;;) {
        int rc = GROUP_CALL(group, shard, KIND_ASSIGN,
                            &(struct pb_bucket_owner){number, owner->epoch, (uint32_t)owner->shard});
        if (rc != 0 || !group->response.assign_response.busy) return rc;

        rc = group_wait(group);
        if (rc != 0) return rc;
    }
}

/* Give a bucket one owner, with an epoch higher than any that a shard has seen. */
static int rejoin_assign(struct group *group, uint32_t number)
{
    struct bucket_owner *owner = &group->map.owners[number];
    *owner =
        (struct bucket_owner){MAX(owner->epoch, group->buckets[number].last_epoch) + 1, rejoin_owner(group, number)};

    /* Tell the owner first, so that the newest copy has the highest epoch even if this run is interrupted. */
    int rc = rejoin_assign_at(group, (uint32_t)owner->shard, number);
    for (uint32_t shard = 1; rc == 0 && shard <= group->map.last; shard++)
        if (shard != owner->shard && shard_map_has(&group->map, shard)) rc = rejoin_assign_at(group, shard, number);
    return rc;
}

/* Assign an owner to each bucket on which the shards disagree. Then survey again, because the message counts must be
 * read from the new owners. */
static int rejoin_buckets(struct group *group)
{
    int rc = 0;
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++)
        if (!rejoin_bucket_is_consistent(group, number)) rc = rejoin_assign(group, number);
    return rc == 0 ? rejoin_survey(group) : rc;
}

/* --- the counts of messages --- */

/* Messages between each pair of buckets are numbered. The sender counts those sent, and those confirmed and deleted
 * from its outbox. The receiver counts those handled. Unless one side has been restored, confirmed <= handled <=
 * sent (SH3). */
struct counts {
    struct pair_counts {
        uint64_t sent, confirmed, handled;
    } pairs[BUCKETS][BUCKETS]; /* by the sending bucket, then by the receiving bucket */
    /* Totals by shard, for the report. */
    uint64_t lost[SHARDS_MAX + 1], forgotten[SHARDS_MAX + 1];
};

/* Add the message counts of bucket `own` to the table. The sender and the receiver each report only their own side
 * of a pair, so the sum of both reports is the complete row. */
static int rejoin_read_bucket(struct group *group, uint32_t own, struct counts *counts)
{
    int rc = GROUP_CALL(group, group->buckets[own].holder, KIND_LIST_COUNTS, &(struct pb_bucket_range){own, 1});
    for (struct pb_pair_count count; rc == 0 && pb_next(&group->response.pair_counts.pairs, &count);) {
        struct pair_counts *pair = &counts->pairs[count.from % BUCKETS][count.to % BUCKETS];
        *pair = (struct pair_counts){pair->sent + count.sent, pair->confirmed + count.confirmed,
                                     pair->handled + count.handled};
    }
    return rc;
}

static int rejoin_read_counts(struct group *group, struct counts *counts)
{
    int rc = 0;
    memset(counts, 0, sizeof *counts);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++)
        if (group->buckets[number].is_served) rc = rejoin_read_bucket(group, number, counts);
    return rc;
}

/* Whether a mismatch in the counts of two buckets is real. Two serving shards exchange messages between our reads,
 * and would appear to disagree, so at least one must be fenced. Both buckets must be served, because the counts of a
 * bucket that is packed for a move cannot be read. */
static bool rejoin_can_compare(const struct group *group, uint32_t from, uint32_t to)
{
    const struct group_bucket *a = &group->buckets[from], *b = &group->buckets[to];
    return a->is_served && b->is_served &&
           (group->members[a->holder].mode == SHARD_MODE_FENCED || group->members[b->holder].mode == SHARD_MODE_FENCED);
}

/* Report how many messages each shard has lost or forgotten, and which buckets are involved. */
static void rejoin_describe_counts(const struct group *group, struct counts *counts, struct buffer *to)
{
    bool differs[BUCKETS] = {false};
    for (uint32_t from = 0; from < BUCKETS; from++)
        for (uint32_t to_bucket = 0; to_bucket < BUCKETS; to_bucket++) {
            const struct pair_counts *pair = &counts->pairs[from][to_bucket];
            const bool is_consistent = pair->confirmed <= pair->handled && pair->handled <= pair->sent;
            if (is_consistent || !rejoin_can_compare(group, from, to_bucket)) continue;

            /* A restored receiver has lost messages that were confirmed. A restored sender has forgotten messages
             * that were handled. */
            counts->lost[group->buckets[to_bucket].holder] += pair->confirmed - MIN(pair->confirmed, pair->handled);
            counts->forgotten[group->buckets[from].holder] += pair->handled - MIN(pair->handled, pair->sent);
            differs[from] = differs[to_bucket] = true;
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

    rejoin_list_buckets(to, "buckets that have sent or received those messages:", differs);
}

/* Raise the counts of one bucket until they are consistent. Otherwise a receiver would wait forever for a lost
 * message, or take new messages for duplicates. */
static int rejoin_raise_counts(struct group *group, uint32_t own, const struct counts *counts)
{
    struct pb_pair_count raised[2 * BUCKETS], *end = raised;
    for (uint32_t other = 0; other < BUCKETS; other++) {
        const struct pair_counts *out = &counts->pairs[own][other], *in = &counts->pairs[other][own];
        if (out->sent < out->handled) *end++ = (struct pb_pair_count){.from = own, .to = other, .sent = out->handled};
        if (in->handled < in->confirmed)
            *end++ = (struct pb_pair_count){.from = other, .to = own, .handled = in->confirmed};
    }

    /* A shard may process only a prefix of the list in one command. */
    for (const struct pb_pair_count *at = raised; at < end;) {
        int rc = GROUP_CALL(group, group->buckets[own].holder, KIND_RAISE_COUNTS,
                            &(struct pb_pair_counts){PB_ITEMS(at, (size_t)(end - at))});
        if (rc != 0) return rc;
        at += MIN(group->response.raise_counts_response.done, end - at);
    }
    return 0;
}

/* --- comparing --- */

/* Positions are comparable only within one incarnation of a cluster. Across incarnations, use log time. */
static bool rejoin_is_later(const struct pb_origin *seen, const struct pb_origin *end)
{
    return seen->cluster_id == end->cluster_id ? seen->position > end->position : seen->time_ns > end->time_ns;
}

/* Read a shard's history into group->response. For a fenced shard, record where the restored state ends. */
static int rejoin_read_history(struct group *group, uint32_t number, struct pb_origin *ends)
{
    int rc = GROUP_CALL(group, number, KIND_GET_HISTORY, &(struct pb_empty){0});
    if (rc == 0 && group->members[number].mode == SHARD_MODE_FENCED) ends[number] = group->response.shard_history.own;
    return rc;
}

/* Report each fenced shard that was restored to a point before a request that another shard has seen. */
static int rejoin_describe_histories(struct group *group, struct buffer *to)
{
    struct pb_origin ends[SHARDS_MAX + 1] = {{0}};
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        int rc = rejoin_read_history(group, number, ends);
        if (rc != 0) return rc;
    }

    /* The comparison needs the ends of all shards, so the histories are read a second time. */
    uint64_t seen_ns[SHARDS_MAX + 1] = {0};
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        int rc = rejoin_read_history(group, number, ends);
        if (rc != 0) return rc;

        for (struct pb_origin seen; pb_next(&group->response.shard_history.seen, &seen);) {
            const bool is_from_fenced = seen.shard <= SHARDS_MAX && ends[seen.shard].shard != 0;
            if (is_from_fenced && rejoin_is_later(&seen, &ends[seen.shard]))
                seen_ns[seen.shard] = MAX(seen_ns[seen.shard], seen.time_ns);
        }
    }

    for (uint32_t number = 1; number <= group->map.last; number++)
        if (seen_ns[number] != 0)
            buffer_print(
                to, "shard %" PRIu32 " has lost its work from %s to at least %s, which other shards have seen\n",
                number, text_write_time(ends[number].time_ns, 3).text, text_write_time(seen_ns[number], 3).text);
    return 0;
}

/* Describe the differences between the shards as a NUL-terminated string. */
static int rejoin_compare(struct group *group, struct counts *counts, struct buffer *to)
{
    buffer_clear(to);
    for (uint32_t number = 1; number <= group->map.last; number++)
        if (group->members[number].is_given_up)
            buffer_print(to, "shard %" PRIu32 " does not answer, and is given up with all its entities\n", number);

    int rc = rejoin_survey(group);
    if (rc == 0) rc = rejoin_describe_histories(group, to);
    if (rc == 0) rc = rejoin_read_counts(group, counts);
    if (rc != 0) return rc;

    rejoin_describe_counts(group, counts, to);
    rejoin_describe_buckets(group, to);
    return buffer_append(to, "", 1) && !to->incomplete ? 0 : group_fail(group, LOCKSTEP_ENOMEM, "out of memory");
}

/* --- the steps of a rejoin --- */

/* Whether a shard was given new endpoints, although another cluster still serves as that shard at the old ones. */
static bool rejoin_original_runs(struct group *group, uint32_t number)
{
    const struct group_member *member = &group->members[number];
    if (member->located == NULL || member->error != 0) return false;
    if (group_read_one(group, group->map.shards[number].endpoints) != 0) return false;

    return group->scratch.self == number && group->scratch.mode != SHARD_MODE_FENCED &&
           group->answer.cluster_id != member->cluster_id;
}

/* Reject a rejoin that would mix copies with a running application. Suppose that an operator restores shard 1 on a
 * test host, and names no copy of shard 2. The restored map still leads to the production shard 2, which the rejoin
 * would then attach to the test copy. */
static int rejoin_check_copies(struct group *group)
{
    uint32_t replaced = 0, shared = 0;
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (rejoin_original_runs(group, number)) replaced = number;
        if (shard_map_has(&group->map, number) && group->members[number].located == NULL) shared = number;
    }

    if (replaced == 0 || shared == 0) return 0;
    return group_fail(group, LOCKSTEP_EINVAL,
                      "the original of shard %" PRIu32 " still runs; stop it, or name a copy of shard %" PRIu32 " too",
                      replaced, shared);
}

/* Fails while a shard that was added after the backup still serves. The restored shards own the same buckets, which
 * would then have two owners (SH17). */
static int rejoin_check_later_shards(struct group *group)
{
    for (uint32_t number = 1; number <= group->map.last; number++) {
        char endpoints[SHARD_ENDPOINTS_BYTES];
        if (!shard_map_has(&group->map, number) || group->members[number].error != 0) continue;
        int rc = GROUP_CALL(group, number, KIND_GET_HISTORY, &(struct pb_empty){0});
        if (rc != 0) return rc;

        snprintf(endpoints, sizeof endpoints, "%.*s", SLICE_WHOLE(group->response.shard_history.stranger));
        const struct shard_map *map = &group->scratch;
        if (endpoints[0] == 0 || group_read_one(group, endpoints) != 0) continue;

        if (map->group == group->map.group && map->mode != SHARD_MODE_FENCED && map->self > group->map.last)
            return group_fail(group, LOCKSTEP_EINVAL,
                              "the backup lacks shard %" PRIu32
                              ", which still serves at %s; stop its nodes permanently, and run this command again",
                              map->self, endpoints);
    }
    return 0;
}

/* Mark a lost shard as removed, in the local map only. A shard that still answers cannot be given up, and neither
 * can the last shard. */
static int rejoin_give_up(struct group *group, uint32_t number)
{
    struct shard *shard = &group->map.shards[number];
    uint32_t others = 0;
    for (uint32_t other = 1; other <= group->map.last; other++)
        if (other != number && shard_map_has(&group->map, other)) others++;
    if (!shard_map_has(&group->map, number) || group->members[number].error == 0 || others == 0)
        return group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " is not a lost shard; see 'lockstep shard list'",
                          number);

    group->members[number].is_given_up = true;
    shard->status = SHARD_STATUS_REMOVED;
    shard->last_position = UINT64_MAX; /* unknown, so earlier watches end with a gap (SH15) */
    return 0;
}

/* Put all shards on hold. A held shard creates no ownership hint, decides no move, and neither handles nor confirms
 * a message, so the comparison stays valid. */
static int rejoin_hold(struct group *group)
{
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (!shard_map_has(&group->map, number)) continue;
        group->members[number].is_held |= group->members[number].mode == SHARD_MODE_SERVING;
        int rc = GROUP_CALL(group, number, KIND_HOLD, &(struct pb_empty){0});
        if (rc != 0) return rc;
    }
    group_read_members(group);

    for (uint32_t number = 1; number <= group->map.last; number++)
        if (group->members[number].error != 0)
            return group_fail(group, group->members[number].error, "shard %" PRIu32 " has stopped answering; try again",
                              number);
    return 0;
}

/* Release the shards that were serving before this run. An interrupted run may have changed the other shards. */
static void rejoin_undo_hold(struct group *group)
{
    /* A failed release must not overwrite the error that is being reported. */
    char why[GROUP_WHY_BYTES];
    strcpy(why, group->why);
    for (uint32_t number = 1; number <= group->map.last; number++)
        if (group->members[number].is_held &&
            GROUP_CALL(group, number, KIND_RELEASE, &(struct pb_release_request){0}) == 0)
            group->members[number].mode = SHARD_MODE_SERVING;
    strcpy(group->why, why);
}

/* On success, all shards are held and the operator has accepted exactly the current differences. */
static int rejoin_agree(struct group *group, struct counts *counts, bool *ret_differ)
{
    struct buffer accepted, now;
    buffer_open(&accepted, INT32_MAX);
    buffer_open(&now, INT32_MAX);

    /* Serving shards can change while the operator reads the report. Compare again under the hold, and ask again if
     * the report has changed. */
    int rc = rejoin_compare(group, counts, &now);
    while (rc == 0 && !slice_equals(slice_of_buffer(&now), slice_of_buffer(&accepted))) {
        const struct buffer spare = accepted;
        accepted = now;
        now = spare;

        /* Do not keep the application on hold while waiting for a person. */
        rejoin_undo_hold(group);

        /* An empty report still has its terminating NUL. That byte also makes the loop run at least once. */
        *ret_differ = buffer_count(&accepted) > 1;
        if (*ret_differ && !group->env.accepts(group->env.context, (const char *)buffer_bytes(&accepted)))
            rc = group_fail(
                group, LOCKSTEP_ECLOSED,
                "the shards are unchanged; restore all of them to one restore point, or accept the differences");

        if (rc == 0) rc = rejoin_hold(group);
        if (rc == 0) rc = rejoin_compare(group, counts, &now);
    }

    if (rc != 0) rejoin_undo_hold(group);
    buffer_close(&accepted);
    buffer_close(&now);
    return rc;
}

/* Start a new generation of the map, with the current cluster ids and endpoints. */
static int rejoin_record_clusters(struct group *group)
{
    uint32_t asked = 1;
    while (!shard_map_has(&group->map, asked) && asked < group->map.last) asked++;
    int rc = GROUP_CALL(group, asked, KIND_READ_CLOCK, &(struct pb_empty){0});
    if (rc != 0) return rc;

    /* Two restores of the same backup start from the same generation. The clock lets the later one win (SH17). */
    const uint64_t generation = MAX(shard_map_generation(&group->map) + 1, group->response.clock.time_ns / 1000000);

    for (uint32_t number = 1; number <= group->map.last; number++) {
        const struct group_member *member = &group->members[number];
        struct shard *shard = &group->map.shards[number];

        /* An abandoned shard gets a false id, so that the other shards reject its requests if it comes back. */
        uint64_t cluster_id = shard->cluster_id;
        if (member->is_given_up)
            cluster_id = shard_fenced_cluster_id(shard->cluster_id);
        else if (shard_map_has(&group->map, number))
            cluster_id = member->cluster_id;

        if (cluster_id != shard->cluster_id || member->located != NULL)
            shard->version = generation * SHARD_VERSION_STEP;
        if (member->located != NULL) strcpy(shard->endpoints, member->located);
        shard->cluster_id = cluster_id;
    }

    return group_spread_map(group);
}

int group_rejoin(struct group *group, uint32_t lost, bool *ret_differ)
{
    struct counts *counts = malloc(sizeof *counts);
    if (counts == NULL) return group_fail(group, LOCKSTEP_ENOMEM, "out of memory");

    group_read_members(group); /* at the endpoints of group_locate() */
    int rc = rejoin_check_copies(group);
    if (rc == 0 && lost != 0) rc = rejoin_give_up(group, lost);
    if (rc == 0) rc = group_check_members(group);

    /* group_check_members() tolerates a silent shard that is leaving. A rejoin cannot, because that shard may have
     * the only copy of a bucket. */
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++)
        if (group->members[number].error != 0 && shard_map_has(&group->map, number))
            rc =
                group_fail(group, group->members[number].error,
                           "shard %" PRIu32 " does not answer; start or restore it, or name it with --give-up", number);
    if (rc == 0) rc = rejoin_check_later_shards(group);
    if (rc == 0) rc = rejoin_agree(group, counts, ret_differ);

    /* The shards are held and the operator has agreed. From here on, a failure leaves the shards held until the
     * rejoin is repeated. */
    if (rc == 0) rc = rejoin_record_clusters(group);
    if (rc == 0) rc = rejoin_buckets(group);
    if (rc == 0) rc = rejoin_read_counts(group, counts);
    for (uint32_t number = 0; rc == 0 && number < BUCKETS; number++) rc = rejoin_raise_counts(group, number, counts);

    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++)
        if (shard_map_has(&group->map, number))
            rc = GROUP_CALL(group, number, KIND_RELEASE,
                            &(struct pb_release_request){group->members[number].cluster_id});

    free(counts);
    return rc;
}
