/* SPDX-License-Identifier: Apache-2.0 */
/* group.c - see group.h: reading the shards, adding and removing shards, moving buckets.
 *
 * Entities are hashed into *buckets*, and each bucket is served by one shard. A move takes a bucket from a *giver*
 * to a *receiver*, and raises the bucket's *epoch*, so the copy with the highest epoch is the newest. Each shard has
 * its own *map*, which lists the shards and a probable owner for each bucket. In this file a *member* is a whole
 * shard, not a Raft node.
 *
 * There is no central coordinator. An operation merges the maps of all shards into group->map, changes that local
 * copy, and sends the result back to every shard. The owners in a map may be out of date, so an operation that moves
 * buckets first makes a *survey*, which asks each shard for its actual buckets. A *plan* is an array with the
 * receiver of each bucket, or 0 for a bucket that stays.
 *
 * Labels such as SH17 refer to README.md. */
#include "server/shards/group.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"

enum {
    MOVE_ENTITIES_MAX = 4096, /* in buckets that move together */
    SURVEY_RETRIES_MAX = 100, /* while a bucket is neither served nor moving */
};
#define CLOCKS_APART_NS_MAX UINT64_C(5000000000)
#define QUOTA_USED_MAX      0.9 /* the fraction of a quota that a plan may fill */

/* --- calls --- */

int group_fail(struct group *group, int error, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    text_vformat(group->why, sizeof group->why, format, arguments);
    va_end(arguments);
    return error;
}

int group_wait(struct group *group)
{
    if (group->env.pause(group->env.context)) return 0;
    return group_fail(group, LOCKSTEP_ETIMEDOUT,
                      "a move has not finished; it continues automatically when both shards are available, see "
                      "'lockstep shard list'");
}

void group_clear_map(struct shard_map *map)
{
    /* The map is large, so clear only the rows that are in use. */
    memset(map, 0, offsetof(struct shard_map, shards) + (map->last + 1) * sizeof *map->shards);
}

/* Return the address of a shard. Endpoints that the operator supplied for a restored shard override the map. */
static const char *group_endpoints(const struct group *group, uint32_t number)
{
    return group->members[number].located != NULL ? group->members[number].located
                                                  : group->map.shards[number].endpoints;
}

int group_send(struct group *group, const char *endpoints, enum pb_kind kind, const void *request)
{
    const struct pb_method *method = pb_method_of(kind);
    lk_assert(pb_bytes_as(method->request, request) <= sizeof group->request);
    const struct slice bytes = slice_between(group->request, pb_write_as(method->request, group->request, request));

    int rc = group->env.call(group->env.context, endpoints, kind, bytes, &group->answer);
    if (rc == 0 && !pb_read_as(method->response, group->answer.reply, &group->response)) {
        group->answer.why = "the reply is not a valid message";
        rc = LOCKSTEP_EPROTO;
    }
    return rc == 0 ? 0 : group_fail(group, rc, "%s", group->answer.why);
}

int group_call(struct group *group, uint32_t number, enum pb_kind kind, const struct pb_type *type, const void *request)
{
    lk_assert(type == pb_method_of(kind)->request);
    int rc = group_send(group, group_endpoints(group, number), kind, request);
    return rc == 0 ? 0 : group_fail(group, rc, "shard %" PRIu32 ": %s", number, group->answer.why);
}

/* Send a shard the map, as KIND_TEACH or KIND_JOIN. */
static int group_send_map(struct group *group, uint32_t number, enum pb_kind kind, struct slice secret)
{
    struct pb_join_request join = {.secret = secret};
    (void)pb_read(slice_between(group->encoded_map, shard_map_write(group->encoded_map, &group->map)), &join.map);
    join.map.self = number;
    return kind == KIND_JOIN ? GROUP_CALL(group, number, kind, &join) : GROUP_CALL(group, number, kind, &join.map);
}

/* --- reading --- */

/* Whether a shard takes part in an operation. An active shard always does, so its failure fails the operation. A
 * leaving shard that does not answer is left out; otherwise a lost shard could never be removed, even if empty. */
static bool group_includes(const struct group *group, uint32_t number)
{
    return shard_map_has(&group->map, number) &&
           (group->map.shards[number].status == SHARD_STATUS_ACTIVE || group->members[number].error == 0);
}

int group_read_one(struct group *group, const char *endpoints)
{
    struct shard_map *map = &group->scratch;
    group_clear_map(map);

    int rc = group_send(group, endpoints, KIND_GET_MAP, &(struct pb_empty){0});
    if (rc < 0 || (rc == 0 && shard_map_read(map, &group->response.shard_map))) return rc;
    return group_fail(group, LOCKSTEP_EINVAL, "the state machine at %s has no entities; only entities can be sharded",
                      endpoints);
}

/* Read a shard's map into group->scratch, without merging, and check that the expected shard has answered. */
static int group_identify_member(struct group *group, uint32_t number)
{
    const char *endpoints = group_endpoints(group, number);
    int rc = group_read_one(group, endpoints);
    if (rc < 0 && rc != LOCKSTEP_EINVAL)
        return group_fail(group, rc, "shard %" PRIu32 ": %s", number, group->answer.why);

    if (rc != 0 || group->scratch.self != number || group->scratch.group != group->map.group)
        return group_fail(group, LOCKSTEP_EFOREIGN,
                          "the cluster at %s is not shard %" PRIu32
                          "; repeat an interrupted 'lockstep shard add', give 'lockstep shard rejoin' the shard's new "
                          "endpoints, restore the shard, or "
                          "remove it with 'lockstep shard remove %" PRIu32 "'",
                          endpoints, number, number);

    group->members[number].mode = group->scratch.mode;
    group->members[number].cluster_id = group->answer.cluster_id;
    return 0;
}

/* Read one shard's map, and merge that map into group->map. */
static int group_read_member(struct group *group, uint32_t number)
{
    int rc = group_identify_member(group, number);
    if (rc != 0) return rc;

    /* A newer generation of the map replaces ours, and an older one is ignored. Merging across generations would
     * bring back shards that a restore has dropped (SH17). */
    const uint64_t our_generation = shard_map_generation(&group->map);
    const uint64_t their_generation = shard_map_generation(&group->scratch);
    if (their_generation > our_generation) {
        group_clear_map(&group->map);
        group->map.group = group->scratch.group;
    }
    if (their_generation >= our_generation) (void)shard_map_merge(&group->map, &group->scratch);

    group->map.mark = MAX(group->map.mark, group->scratch.mark);
    return 0;
}

void group_read_members(struct group *group)
{
    for (uint32_t number = 1; number <= group->map.last; number++)
        group->members[number].error = shard_map_has(&group->map, number) ? group_read_member(group, number) : 0;

    /* A cluster that a rejoin has replaced may not have noticed yet. Treat that cluster as already fenced (SH17). */
    for (uint32_t number = 1; number <= group->map.last; number++) {
        struct group_member *member = &group->members[number];
        if (member->error == 0 && shard_map_has(&group->map, number) &&
            member->cluster_id != group->map.shards[number].cluster_id)
            member->mode = SHARD_MODE_FENCED;
    }
}

int group_read(struct group *group, const char *endpoints)
{
    int rc = group_read_one(group, endpoints);
    if (rc != 0) return rc;

    group->first = group->scratch.self;
    group->first_id = group->answer.cluster_id;

    /* An unsharded cluster has no group id yet. Its cluster id becomes the group id when a shard is added. */
    group->map.group = group->scratch.self != 0 ? group->scratch.group : group->answer.cluster_id;
    (void)shard_map_merge(&group->map, &group->scratch);

    if (group->scratch.mode != SHARD_MODE_FENCED) {
        group_read_members(group);
        return 0;
    }

    /* A fenced shard may be a copy, and its map then leads to the original shards. Their later changes do not apply
     * to the copy, so do not merge their maps (SH14). */
    for (uint32_t number = 1; number <= group->map.last; number++)
        group->members[number].error = shard_map_has(&group->map, number) ? group_identify_member(group, number) : 0;
    return 0;
}

int group_check_first(struct group *group)
{
    const struct group_member *first = &group->members[group->first];
    if (group->map.last == 0)
        return group_fail(group, LOCKSTEP_EINVAL,
                          "this cluster has no shards; 'lockstep shard add' gives it a second one");
    if (group->first > group->map.last)
        return group_fail(
            group, LOCKSTEP_EINVAL,
            "the application was restored from a backup that lacks this shard; stop its nodes permanently, "
            "and ask another shard");

    const bool answered_at_map_endpoints =
        shard_map_has(&group->map, group->first) && first->error == 0 && first->located == NULL;
    if (!answered_at_map_endpoints || first->cluster_id == group->first_id) return 0;
    return group_fail(group, LOCKSTEP_EINVAL,
                      "this cluster is a copy of shard %" PRIu32 ", which runs at %s; give 'lockstep shard rejoin' the "
                      "endpoints of all copies",
                      group->first, group->map.shards[group->first].endpoints);
}

int group_check_members(struct group *group)
{
    for (uint32_t number = 1; number <= group->map.last; number++) {
        struct group_member *member = &group->members[number];
        if (member->error == 0 || !group_includes(group, number)) continue;

        /* Retry. If the shard fails again, group->why describes this shard. */
        member->error = group_read_member(group, number);
        if (member->error != 0) return member->error;
    }
    return group_check_first(group);
}

/* Merge one shard's record of a bucket into the survey. */
static void group_note_bucket(struct group_bucket *bucket, uint32_t shard, const struct pb_bucket_record *record)
{
    const enum pb_bucket_state state = record->state;
    bool is_served = state == BUCKET_STATE_SERVED, is_away = state == BUCKET_STATE_AWAY;

    /* A bucket that is being received or deleted is incomplete, so that shard cannot count as the holder. */
    bool has_copy = !is_away && state != BUCKET_STATE_RECEIVING && state != BUCKET_STATE_DELETING;

    bucket->last_epoch = MAX(bucket->last_epoch, record->epoch);
    bucket->is_busy |=
        state == BUCKET_STATE_PACKING || state == BUCKET_STATE_UNPACKING || state == BUCKET_STATE_DELETING;
    bucket->is_moving |= !is_served && !is_away;
    if (is_served) {
        bucket->first_epoch = bucket->copies == 0 ? record->epoch : MIN(bucket->first_epoch, record->epoch);
        bucket->copies++;
    }

    /* The holder is the shard with the highest epoch. At equal epochs, a served copy wins. */
    bool is_newer =
        bucket->holder == 0 || record->epoch > bucket->epoch || (record->epoch == bucket->epoch && is_served);
    if (!has_copy || !is_newer) return;

    bucket->holder = shard;
    bucket->is_served = is_served;
    bucket->is_pinned = record->pinned;
    bucket->epoch = record->epoch;
    bucket->entities = record->entities;
}

int group_survey(struct group *group)
{
    int rc = group_check_members(group);
    memset(group->buckets, 0, sizeof group->buckets);
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++) {
        if (!group_includes(group, number)) continue;
        rc = GROUP_CALL(group, number, KIND_LIST_BUCKETS, &(struct pb_bucket_range){0});
        if (rc != 0) break;

        for (struct pb_bucket_record record; pb_next(&group->response.list_buckets_response.buckets, &record);)
            group_note_bucket(&group->buckets[record.bucket % BUCKETS], number, &record);
    }
    return rc;
}

/* Send the map to all shards except `last`. The caller tells that shard afterwards, because a shard must be the last
 * to learn of a change of its own status (SH16). */
static int group_spread_map_before(struct group *group, uint32_t last)
{
    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (number == last || !shard_map_has(&group->map, number) || group->members[number].error != 0) continue;
        int rc = group_send_map(group, number, KIND_TEACH, slice_of(""));
        if (rc != 0 && group_includes(group, number)) return rc;
    }
    return 0;
}

int group_spread_map(struct group *group)
{
    return group_spread_map_before(group, 0);
}

/* Fails unless all shards answer, and none waits for a rejoin. */
static int group_check_serving(struct group *group)
{
    int rc = group_check_members(group);
    for (uint32_t number = 1; rc == 0 && number <= group->map.last; number++)
        if (group_includes(group, number) && group->members[number].mode != SHARD_MODE_SERVING)
            rc = group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " is %s; run 'lockstep shard rejoin' first",
                            number, pb_shard_mode.names[group->members[number].mode]);
    return rc;
}

static int group_read_clock(struct group *group, const char *endpoints, uint64_t *ret_ns)
{
    int rc = group_send(group, endpoints, KIND_READ_CLOCK, &(struct pb_empty){0});
    if (rc == 0) *ret_ns = group->response.clock.time_ns;
    return rc;
}

/* Fails unless both clusters run the same plugin and have about the same log time. */
static int group_check_compatible(struct group *group, const char *first, const char *other)
{
    struct group_version versions[2];
    int rc = group->env.version(group->env.context, first, &versions[0]);
    if (rc == 0) rc = group->env.version(group->env.context, other, &versions[1]);

    if (rc == 0 && strcmp(versions[0].sha256, versions[1].sha256) != 0)
        return group_fail(
            group, LOCKSTEP_EINVAL,
            "the cluster at %s runs %s (%.12s), but the cluster at %s runs %s (%.12s); give both the same "
            "version, with 'lockstep machine upgrade' and one file",
            other, versions[1].text, versions[1].sha256, first, versions[0].text, versions[0].sha256);

    /* Read the other clock between two readings of the first, so that a slow request does not look like skew. */
    uint64_t before_ns = 0, other_ns = 0, after_ns = 0;
    if (rc == 0) rc = group_read_clock(group, first, &before_ns);
    if (rc == 0) rc = group_read_clock(group, other, &other_ns);
    if (rc == 0) rc = group_read_clock(group, first, &after_ns);
    if (rc != 0) return rc;

    const bool is_ahead = other_ns > after_ns;
    const uint64_t apart_ns = is_ahead ? other_ns - after_ns : before_ns - MIN(before_ns, other_ns);
    if (apart_ns <= CLOCKS_APART_NS_MAX) return 0;
    return group_fail(group, LOCKSTEP_EINVAL,
                      "the log time at %s is %s %s that at %s, so timers would fire at the wrong time; correct the "
                      "clocks, and run 'lockstep time rewind' at a cluster whose clocks were ahead",
                      other, text_about_duration(apart_ns / 1000000).text, is_ahead ? "ahead of" : "behind", first);
}

/* --- adding --- */

/* Enter a shard into the local map, or update its endpoints. */
static int group_record_shard(struct group *group, uint32_t number, uint64_t cluster_id, const char *endpoints)
{
    lk_assert(number >= 1 && number <= SHARDS_MAX);
    struct shard *shard = &group->map.shards[number];
    if (!shard_endpoints_are_valid(endpoints, strlen(endpoints)))
        return group_fail(group, LOCKSTEP_EINVAL,
                          "the endpoints of a shard must have at most 1,023 bytes and no spaces");

    /* Leave the version alone if nothing has changed, so that repeating an add has no effect. */
    if (strcmp(shard->endpoints, endpoints) == 0) return 0;

    *shard = (struct shard){
        .status = MAX(shard->status, (uint64_t)SHARD_STATUS_ACTIVE),
        .returns = shard->returns,
        .version = shard->version + 1,
        .cluster_id = cluster_id,
    };
    strcpy(shard->endpoints, endpoints);
    group->map.last = MAX(group->map.last, number);
    return 0;
}

/* Turn an unsharded cluster into shard 1, which owns all buckets. */
static int group_create_first_shard(struct group *group, const char *endpoints)
{
    int rc = group_send(group, endpoints, KIND_READ_CLOCK, &(struct pb_empty){0});
    if (rc != 0) return rc;

    /* Another group may have started from a copy of the same cluster. Deriving the generation from the clock makes
     * the later group win (SH17). */
    group->map.shards[1].version = group->response.clock.time_ns / 1000000 * SHARD_VERSION_STEP;
    rc = group_record_shard(group, 1, group->map.group, endpoints);
    for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) group->map.owners[bucket].shard = 1;
    return rc == 0 ? group_send_map(group, 1, KIND_JOIN, slice_of("")) : rc;
}

/* Copy the settings of one page of queues from shard `from` to shard `to`. *page selects the page, and is set to the
 * next one, or to 0 after the last. */
static int group_copy_queues(struct group *group, uint32_t from, uint32_t to, uint64_t *page)
{
    struct pb_list_queues_response response;
    int rc = GROUP_CALL(group, from, KIND_LIST_QUEUES, &(struct pb_page_request){*page});
    if (rc != 0) return rc;

    /* The decoded queues point into the reply, which the next call overwrites. */
    const struct slice reply = group->answer.reply;
    char *copy = malloc(reply.size + 1);
    if (copy == NULL) return group_fail(group, LOCKSTEP_ENOMEM, "out of memory");
    memcpy(copy, reply.data, reply.size);
    (void)pb_read(slice_of_bytes(copy, reply.size), &response);

    for (struct pb_queue queue; rc == 0 && pb_next(&response.queues, &queue);)
        rc = GROUP_CALL(group, to, KIND_CONFIGURE, &queue.settings);

    *page = response.next;
    free(copy);
    return rc;
}

/* Copy the limits and the queue settings. The quota is not copied, because it depends on the shard's memory. */
static int group_copy_settings(struct group *group, uint32_t from, uint32_t to)
{
    const struct pb_usage *usage = &group->response.usage;
    uint64_t page = 0;
    int rc = GROUP_CALL(group, from, KIND_GET_USAGE, &(struct pb_empty){0});

    if (rc == 0)
        rc = GROUP_CALL(group, to, KIND_SET_LIMITS,
                        &(struct pb_limits){.turns = usage->turns, .messages = usage->messages});

    while (rc == 0) {
        rc = group_copy_queues(group, from, to, &page);
        if (page == 0) break;
    }
    return rc;
}

/* Check that the cluster at these endpoints may be added, and choose its shard number. The caller must have read
 * that cluster's map into group->scratch. */
static int group_choose_number(struct group *group, const char *endpoints, uint64_t cluster_id, uint32_t *ret)
{
    const struct shard_map *own = &group->scratch;

    /* A cluster that the map already knows keeps its number, so an interrupted add can be repeated. Number 1 is
     * reserved for the original cluster. */
    uint32_t number = 1;
    while (number <= group->map.last && group->map.shards[number].cluster_id != cluster_id) number++;
    *ret = MAX(number, group->map.last == 0 ? 2u : 1u);

    if (own->self != 0 && own->group != group->map.group)
        return group_fail(group, LOCKSTEP_EINVAL, "the cluster at %s is a shard of another application", endpoints);
    if (own->self > group->map.last || (own->self != 0 && own->self != number))
        return group_fail(group, LOCKSTEP_EINVAL,
                          "the cluster at %s has been a shard; if it is restored, run 'lockstep shard rejoin'. If a "
                          "restore has left it out, stop it, and start it with empty directories",
                          endpoints);

    if (group->map.last == 0 && cluster_id == group->map.group)
        return group_fail(group, LOCKSTEP_EINVAL, "%s is the same cluster; name an empty second one", endpoints);

    if (number > SHARDS_MAX || group->map.shards[number].status == SHARD_STATUS_REMOVED)
        return group_fail(group, LOCKSTEP_EINVAL, "%s",
                          number > SHARDS_MAX ? "all 1,000 shard numbers have been used"
                                              : "this cluster was removed; start it with an empty directory");
    if (own->self != 0) return 0;

    /* A cluster that has not joined yet must be empty. */
    int rc = group_send(group, endpoints, KIND_GET_USAGE, &(struct pb_empty){0});
    const struct pb_usage *usage = &group->response.usage;
    if (rc != 0 || (usage->entities == 0 && usage->caused == usage->settled)) return rc;

    return group_fail(group, LOCKSTEP_EINVAL,
                      "the cluster at %s has entities, jobs or dead letters; only an empty cluster can be added",
                      endpoints);
}

/* The existing shards learn of the new shard before that shard joins, so no map can name an unknown shard as a
 * bucket's owner. If two operators concurrently pick the same number for different clusters, both send their maps in
 * the order of shard numbers, and the first shard rejects whichever map arrives second. */
int group_add(struct group *group, const char *first, const char *endpoints, uint32_t *ret_number)
{
    int rc = group->map.last != 0 ? group_check_first(group) : 0;
    if (rc == 0) rc = group_read_one(group, endpoints);
    const uint64_t cluster_id = group->answer.cluster_id;
    const bool has_joined = group->scratch.self != 0;
    if (rc == 0) rc = group_choose_number(group, endpoints, cluster_id, ret_number);
    if (rc == 0 && !has_joined) rc = group_check_compatible(group, first, endpoints);
    if (rc != 0) return rc;

    const uint32_t number = *ret_number;
    uint32_t source = 1;
    if (group->map.last == 0) rc = group_create_first_shard(group, first);

    /* Every active shard has to receive the new map, so retry those that did not answer group_read(). */
    for (uint32_t other = 1; rc == 0 && other <= group->map.last; other++)
        if (other != number && group->members[other].error != 0 && group_includes(group, other))
            rc = group_read_member(group, other);
    if (rc == 0) rc = group_record_shard(group, number, cluster_id, endpoints);

    /* The error makes group_spread_map() skip a cluster that has not joined yet. */
    group->members[number].error = has_joined ? 0 : LOCKSTEP_EFOREIGN;
    if (rc == 0) rc = group_spread_map(group);
    if (rc != 0 || has_joined) return rc;

    /* Joining comes last: a repeated add returns above once the shard has joined, so the settings must be complete
     * by then. */
    while (source == number || !group_includes(group, source)) source = source % group->map.last + 1;
    rc = group_copy_settings(group, source, number);
    if (rc == 0) rc = GROUP_CALL(group, source, KIND_GET_SECRET, &(struct pb_empty){0});
    if (rc != 0) return rc;

    group->members[number] = (struct group_member){.cluster_id = cluster_id};
    return group_send_map(group, number, KIND_JOIN, group->response.secret.secret);
}

/* --- moving --- */

/* Compute how many buckets each active shard should own. Both arrays are indexed by shard number. */
static void group_plan_targets(const struct shard_map *map, const uint32_t *counts, uint32_t *targets)
{
    uint32_t active = 0;
    for (uint32_t number = 1; number <= map->last; number++)
        if (map->shards[number].status == SHARD_STATUS_ACTIVE) active++;
    if (active == 0) return;

    const uint32_t even_count = BUCKETS / active;
    uint32_t remainder = BUCKETS % active;

    /* Leave the remainder with shards that already have a surplus, which saves moves. */
    for (uint32_t number = 1; number <= map->last; number++) {
        if (map->shards[number].status != SHARD_STATUS_ACTIVE) continue;
        targets[number] = even_count;
        if (remainder > 0 && counts[number] > even_count) {
            targets[number]++;
            remainder--;
        }
    }

    for (uint32_t number = 1; number <= map->last && remainder > 0; number++) {
        if (map->shards[number].status != SHARD_STATUS_ACTIVE || counts[number] > even_count) continue;
        targets[number]++;
        remainder--;
    }
}

/* Choose the next owner of each bucket; 0 = the bucket stays. Returns the number of moves. A shard gives its highest
 * buckets, so that it keeps few ranges. */
static uint32_t group_plan(const struct group *group, uint32_t ret[BUCKETS])
{
    uint32_t counts[SHARDS_MAX + 1] = {0}, targets[SHARDS_MAX + 1] = {0}, moves = 0;
    for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) counts[group->buckets[bucket].holder]++;
    group_plan_targets(&group->map, counts, targets);

    /* Move buckets from shards above their target to shards below. `receiver` drops to 0 once no shard needs more. */
    for (uint32_t bucket = BUCKETS, receiver = group->map.last; bucket-- > 0;) {
        const uint32_t holder = group->buckets[bucket].holder;
        while (receiver > 0 && counts[receiver] >= targets[receiver]) receiver--;

        /* A pin does not keep a bucket on a shard that is leaving. */
        const bool stays = group->buckets[bucket].is_pinned && group->map.shards[holder].status == SHARD_STATUS_ACTIVE;
        ret[bucket] = counts[holder] > targets[holder] && !stays ? receiver : 0;
        if (ret[bucket] == 0) continue;

        lk_assert(receiver != holder && group->map.shards[receiver].status == SHARD_STATUS_ACTIVE);
        counts[holder]--;
        counts[receiver]++;
        moves++;
    }
    return moves;
}

/* The effect of a plan on one shard. */
struct group_change {
    int32_t buckets;                 /* received minus given */
    uint64_t entities, bytes, quota; /* before the moves */
    double gained_bytes;             /* negative if the shard gives more than it receives */
};

/* Estimate each shard's usage after the plan, and check that the shards are compatible. */
static int group_estimate_plan(struct group *group, const uint32_t plan[BUCKETS], struct group_change *changes)
{
    const char *first = NULL;
    for (uint32_t number = 1; number <= group->map.last; number++) {
        const char *endpoints = group->map.shards[number].endpoints;
        if (!group_includes(group, number)) continue;
        int rc = first != NULL ? group_check_compatible(group, first, endpoints) : 0;
        if (rc == 0) rc = GROUP_CALL(group, number, KIND_GET_USAGE, &(struct pb_empty){0});
        if (rc != 0) return rc;

        const struct pb_usage *usage = &group->response.usage;
        changes[number] =
            (struct group_change){.entities = usage->entities, .bytes = usage->bytes, .quota = usage->quota};
        if (first == NULL) first = endpoints;
    }

    /* The survey has no size in bytes for a bucket, so assume that all entities of a shard are equally large. */
    for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) {
        struct group_change *giver = &changes[group->buckets[bucket].holder], *receiver = &changes[plan[bucket]];
        if (plan[bucket] == 0) continue;

        const double bytes =
            (double)giver->bytes * (double)group->buckets[bucket].entities / (double)MAX(giver->entities, 1);

        giver->buckets--;
        giver->gained_bytes -= bytes;
        receiver->buckets++;
        receiver->gained_bytes += bytes;
    }
    return 0;
}

static double group_change_bytes_after(const struct group_change *change)
{
    return MAX((double)change->bytes + change->gained_bytes, 0);
}

static void group_change_describe(const struct group_change *change, uint32_t number, char *line, size_t capacity)
{
    const int buckets = abs(change->buckets);
    snprintf(line, capacity, "shard %" PRIu32 " %s %d bucket%s, and then uses about %s of its quota of %s", number,
             change->buckets > 0 ? "takes" : "gives", buckets, buckets > 1 ? "s" : "",
             text_about_bytes((uint64_t)group_change_bytes_after(change)).text, text_about_bytes(change->quota).text);
}

/* Reject a plan that would nearly fill a shard. The plan is announced only after every shard has passed. */
static int group_check_plan(struct group *group, const uint32_t plan[BUCKETS], bool announces)
{
    struct group_change changes[SHARDS_MAX + 1] = {{0}};
    char line[256];
    int rc = group_estimate_plan(group, plan, changes);
    if (rc != 0) return rc;

    for (uint32_t number = 1; number <= group->map.last; number++) {
        const struct group_change *change = &changes[number];
        const bool grows = change->buckets != 0 && change->gained_bytes > 0;
        if (!grows || group_change_bytes_after(change) <= QUOTA_USED_MAX * (double)change->quota) continue;

        group_change_describe(change, number, line, sizeof line);
        return group_fail(
            group, LOCKSTEP_EINVAL,
            "%s, but a tenth must stay free; raise that quota with 'lockstep state quota', or add a shard", line);
    }
    if (!announces) return 0;

    for (uint32_t number = 1; number <= group->map.last; number++) {
        if (changes[number].buckets == 0) continue;
        group_change_describe(&changes[number], number, line, sizeof line);
        group->env.announce(group->env.context, line);
    }
    return 0;
}

static const char *group_explain_decline(enum pb_decline decline)
{
    switch (decline) {
    case DECLINE_VERSION: return "it runs another version of the state machine; upgrade all shards to the same version";
    case DECLINE_QUOTA: return "its quota is too low; see 'lockstep state quota' for that shard";
    case DECLINE_CLOCK: return "its log time is over 5 s behind; check the clocks of both shards";
    case DECLINE_SKIPPED:
        return "it could not apply a chunk; check its limits.command, and 'lockstep machine skip --list'";
    default: return "the chunks were corrupt; try again";
    }
}

/* Poll a shard until its record of the bucket has reached this epoch and the move is over, which means that the
 * bucket is either served or away. *ret is that record. */
static int group_await_bucket(struct group *group, uint32_t shard, uint32_t bucket, uint64_t epoch,
                              struct group_progress progress, struct pb_bucket_record *ret)
{
    progress.is_waiting = true;
    for (;;) {
        int rc = GROUP_CALL(group, shard, KIND_LIST_BUCKETS, &(struct pb_bucket_range){bucket, 1});
        if (rc != 0) return rc;

        bool is_read = pb_next(&group->response.list_buckets_response.buckets, ret);
        if (is_read && ret->epoch >= epoch && (ret->state == BUCKET_STATE_SERVED || ret->state == BUCKET_STATE_AWAY))
            return 0;

        rc = group_wait(group);
        if (rc != 0) return rc;
        group->env.progress(group->env.context, &progress);
    }
}

/* Move bucket *next, batched with the following buckets that have the same giver and receiver. A moving bucket
 * serves no commands, so the batch is limited in size. Advances *next past the batch.
 * Returns LOCKSTEP_ABSENT if a concurrent operation has already moved one of the buckets. */
static int group_move(struct group *group, const uint32_t plan[BUCKETS], uint32_t *next,
                      struct group_progress *progress)
{
    const uint32_t first = *next, giver = group->buckets[first].holder, receiver = plan[first];
    struct pb_bucket_owner moves[MOVES_AT_ONCE];
    uint64_t entities = 0;

    struct pb_bucket_record record;
    for (; *next < MIN(first + MOVES_AT_ONCE, (uint32_t)BUCKETS) && plan[*next] == receiver; ++*next) {
        const struct group_bucket *bucket = &group->buckets[*next];
        entities += bucket->entities;

        /* The first bucket is exempt from the size limit; otherwise a large bucket could never move. */
        if (*next > first && (bucket->holder != giver || entities > MOVE_ENTITIES_MAX)) break;
        moves[*next - first] = (struct pb_bucket_owner){*next, bucket->epoch, receiver};
    }

    /* The relay carries the data. The receiver's decision, to take or to decline, shows in the next epoch (SH7). */
    int rc = GROUP_CALL(group, giver, KIND_GIVE, &(struct pb_give_request){PB_ITEMS(moves, *next - first)});
    for (uint32_t number = first; rc == 0 && number < *next; number++) {
        rc = group_await_bucket(group, receiver, number, group->buckets[number].epoch + 1, *progress, &record);
        if (rc != 0) return rc;
        if (record.decline != DECLINE_NONE)
            return group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " has declined bucket %" PRIu32 ", because %s",
                              receiver, number, group_explain_decline(record.decline));

        progress->moved++;
        progress->entities += record.entities;
    }

    if (rc == 0) group->env.progress(group->env.context, progress);
    return rc;
}

/* Repeat the survey until every bucket is served and none is moving, and record the owners in group->map. A plan
 * that was based on a moving bucket would name the wrong giver. */
static int group_survey_at_rest(struct group *group)
{
    for (unsigned rounds_without_move = 0;;) {
        uint32_t missing = BUCKET_NONE;
        bool is_moving = false;

        int rc = group_survey(group);
        if (rc != 0) return rc;

        for (uint32_t number = 0; number < BUCKETS; number++) {
            const struct group_bucket *bucket = &group->buckets[number];
            is_moving |= bucket->is_moving;
            if (!bucket->is_served)
                missing = number;
            else if (bucket->epoch > group->map.owners[number].epoch)
                group->map.owners[number] = (struct bucket_owner){bucket->epoch, bucket->holder};
        }

        if (!is_moving && missing == BUCKET_NONE) return 0;

        /* The survey is not atomic: a bucket looks missing if a whole move happens between the answers of two
         * shards. Only a bucket that stays missing is an error. */
        rounds_without_move = is_moving ? 0 : rounds_without_move + 1;
        if (rounds_without_move == SURVEY_RETRIES_MAX)
            return group_fail(group, LOCKSTEP_EUNAVAILABLE,
                              "no shard that answers has bucket %" PRIu32 "; start or restore shard %" PRIu64
                              ", or give up its entities with 'lockstep shard rejoin --give-up'",
                              missing, group->map.owners[missing].shard);

        rc = group_wait(group);
        if (rc != 0) return rc;
    }
}

int group_rebalance(struct group *group)
{
    struct group_progress progress = {0};
    uint32_t plan[BUCKETS];
    int rc = group_check_serving(group);

    /* Plan again after each pass, because another operator may be moving buckets, too. */
    while (rc == 0) {
        rc = group_survey_at_rest(group);
        if (rc != 0) break;

        progress.planned = progress.moved + group_plan(group, plan);

        /* Nothing is left to move. Publish the final owners, because most shards took no part in the moves. */
        if (progress.planned == progress.moved) return group_spread_map(group);

        rc = group_check_plan(group, plan, progress.moved == 0);
        for (uint32_t number = 0; rc == 0 && number < BUCKETS;)
            if (plan[number] != 0)
                rc = group_move(group, plan, &number, &progress);
            else
                number++;

        /* Another operation moved a bucket first. The plan is out of date, and the next pass makes a new one. */
        if (rc == LOCKSTEP_ABSENT) rc = 0;
        if (rc == 0) group_read_members(group); /* another run may have added or removed a shard */
    }
    return rc;
}

static int group_check_number(struct group *group, uint32_t number)
{
    if (number != 0 && number <= group->map.last) return 0;
    return group_fail(group, LOCKSTEP_EINVAL, "there is no shard %" PRIu32 "; see 'lockstep shard list'", number);
}

int group_place(struct group *group, uint32_t bucket, uint32_t number, bool pins)
{
    struct group_progress progress = {.planned = 1};
    uint32_t plan[BUCKETS] = {0};

    int rc = group_check_serving(group);
    if (rc == 0 && (number > group->map.last || group->map.shards[number].status != SHARD_STATUS_ACTIVE))
        return group_fail(group, LOCKSTEP_EINVAL, "there is no active shard %" PRIu32 "; see 'lockstep shard list'",
                          number);
    if (rc == 0) rc = group_survey_at_rest(group);

    plan[bucket] = number;
    if (rc == 0 && group->buckets[bucket].holder != number) {
        uint32_t next = bucket;
        rc = group_check_plan(group, plan, true);
        if (rc == 0) rc = group_move(group, plan, &next, &progress);
    }

    return rc == 0 ? GROUP_CALL(group, number, KIND_PIN, &(struct pb_pin_request){bucket, pins}) : rc;
}

int group_cancel_removal(struct group *group, uint32_t number)
{
    int rc = group_check_number(group, number);
    if (rc != 0) return rc;

    struct shard *shard = &group->map.shards[number];
    if (shard->status == SHARD_STATUS_REMOVED)
        return group_fail(group, LOCKSTEP_EINVAL,
                          "shard %" PRIu32 " is removed already; add an empty cluster as a new shard", number);

    /* A shard's status normally only advances when maps are merged. The higher count of returns lets this step back
     * take precedence over the maps that still say "leaving". */
    if (shard->status == SHARD_STATUS_LEAVING) shard->returns++;
    shard->status = SHARD_STATUS_ACTIVE;

    /* The returning shard learns last. If another operator has completed the removal, an earlier shard rejects this
     * change first (SH16). */
    rc = group_check_members(group);
    if (rc == 0) rc = group_spread_map_before(group, number);
    return rc == 0 ? group_send_map(group, number, KIND_TEACH, slice_of("")) : rc;
}

/* Remove a shard in three steps: announce that the shard is leaving, move its buckets away, and announce that the
 * shard is removed. The first step stops other shards from giving buckets to the leaving shard, so a concurrent
 * rebalance cannot fill that shard again. */
int group_remove(struct group *group, uint32_t number)
{
    uint32_t others = 0, plan[BUCKETS];
    for (uint32_t other = 1; other <= group->map.last; other++)
        if (other != number && group->map.shards[other].status == SHARD_STATUS_ACTIVE) others++;

    if (group_check_number(group, number) != 0) return LOCKSTEP_EINVAL;
    if (others == 0)
        return group_fail(group, LOCKSTEP_EINVAL, "shard %" PRIu32 " is the last one; add another shard first", number);

    /* Change only the local map until the plan has been checked. */
    struct shard *shard = &group->map.shards[number];
    shard->status = MAX(shard->status, (uint64_t)SHARD_STATUS_LEAVING);
    int rc = group_check_serving(group);

    /* A shard that does not answer has no plan to check. The rebalance fails if that shard has buckets. */
    if (rc == 0 && group_includes(group, number)) {
        rc = group_survey_at_rest(group);
        if (rc == 0 && group_plan(group, plan) > 0) rc = group_check_plan(group, plan, false);
    }

    if (rc == 0) rc = group_spread_map(group);
    if (rc == 0) rc = group_rebalance(group);

    /* Read the marks again. The map that announces the removal must carry the marks of the shards that took the
     * buckets, or a restore point could include the removal without the moves (SH10). */
    if (rc == 0) group_read_members(group);
    if (rc == 0) rc = group_check_members(group);
    if (rc == 0 && shard->status == SHARD_STATUS_ACTIVE)
        rc = group_fail(group, LOCKSTEP_EINVAL, "the removal was cancelled in the meantime");
    for (uint32_t bucket = 0; rc == 0 && bucket < BUCKETS; bucket++)
        if (group->buckets[bucket].holder == number)
            rc = group_fail(group, LOCKSTEP_EINVAL, "all other shards are leaving, too; add a shard first");

    if (rc != 0) return rc;

    bool answers = group_includes(group, number);
    if (shard->status != SHARD_STATUS_REMOVED) {
        /* Watchers need a position after the shard's last event (SH15). The shard is empty, so any command gives
         * one. A query would not, because queries have no position. */
        const bool has_position = answers && group_send_map(group, number, KIND_TEACH, slice_of("")) == 0;
        shard->last_position = has_position ? group->answer.position : UINT64_MAX;
    }

    /* group_spread_map() skips removed shards, so the shard itself is told separately. A failure there is harmless,
     * because the shard owns nothing. */
    shard->status = SHARD_STATUS_REMOVED;
    rc = group_spread_map(group);
    if (rc == 0 && answers) (void)group_send_map(group, number, KIND_TEACH, slice_of(""));
    return rc;
}
