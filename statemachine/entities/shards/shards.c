/* SPDX-License-Identifier: Apache-2.0 */
/* shards.c - the map of the shards; joining, pausing and fencing. Nothing here runs in a dry run.
 * A cluster that is no shard has none of these rows, and serves all buckets.
 * Rules, worded in README.md: SH2 one-owner; SH9 restore-is-fenced; SH10 consistent-backup. */
#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/text.h"
#include "statemachine/entities/shards/shards.h"

static const char *const bucket_state_names[BUCKET_STATES] = {"away",    "served",    "packing",
                                                              "offered", "receiving", "unpacking"};
static const char *const decline_names[DECLINES] = {"-", "version", "corrupt", "quota", "skipped", "clock"};

/* Write the rows that differ from e->shards->map. */
static void shards_store_map(struct entities *e)
{
    struct shards *shards = e->shards;
    shards->is_published = false;
    for (uint32_t number = 1; number <= shards->map.last; number++) {
        const struct shard *shard = &shards->map.shards[number];
        if (shard->status != SHARD_UNKNOWN)
            system_row_write(e, SYSTEM_ROW_SHARD, NUMBER_KEY(number), shard,
                             offsetof(struct shard, endpoints) + strlen(shard->endpoints));
    }
    for (uint32_t number = 0; number < BUCKETS; number++) shards_hint(e, number, shards->map.owners[number]);
}

static bool shards_open(struct entities *e)
{
    lk_assert(e->shards == NULL);
    e->shards = calloc(1, sizeof *e->shards);
    e->outbox = calloc(1, sizeof *e->outbox);
    e->has_failed |= e->shards == NULL || e->outbox == NULL;
    if (e->has_failed) return false;
    e->shards->map.self = (uint32_t)e->metadata.shard.number;
    e->shards->map.group = e->metadata.shard.group;
    return true;
}

void shards_share_order(struct entities *e)
{
    if (e->metadata.shard.number > 1) rows_change_secret(e->rows, e->metadata.shard.secret);
}

bool shards_restore(struct entities *e)
{
    if (e->metadata.shard.number == 0) return !e->metadata.shard.is_paused;
    if (e->metadata.shard.number > SHARDS_MAX || !shards_open(e)) return false;
    struct shard_map *map = &e->shards->map;
    e->cluster_id = e->metadata.shard.cluster_id;
    for (uint32_t number = 1; number <= SHARDS_MAX; number++) {
        struct shard shard;
        if (!system_row_read(e, SYSTEM_ROW_SHARD, NUMBER_KEY(number), &shard, sizeof shard)) continue;
        if (shard.status >= SHARD_STATUSES || shard.endpoints[sizeof shard.endpoints - 1] != 0) return false;
        map->shards[map->last = number] = shard;
    }
    for (uint32_t number = 0; number < BUCKETS; number++) {
        struct bucket bucket;
        (void)system_row_read(e, SYSTEM_ROW_BUCKET, NUMBER_KEY(number), &bucket, sizeof bucket);
        if (bucket.state >= BUCKET_STATES || bucket.decline >= DECLINES || bucket.chunk_first > bucket.chunk_end ||
            shards_find(e, bucket.hint.shard) == NULL)
            return false;
        bucket_remember(e->shards, number, &bucket);
    }
    outbox_restore(e);
    return shards_find(e, map->self) != NULL;
}

static enum shard_mode shards_mode(const struct entities *e)
{
    bool is_fenced = shards_are_fenced(e);
    for (uint32_t number = 0; e->metadata.shard.is_paused && number < BUCKETS; number++)
        is_fenced |= e->shards->buckets[number].is_held;
    return is_fenced ? SHARD_FENCED : e->metadata.shard.is_paused ? SHARD_PAUSED : SHARD_SERVING;
}

/* --- maps --- */

static int32_t shards_reply_map(struct entities *e, const char *verb)
{
    buffer_open(&e->long_reply, LOCKSTEP_REPLY_BYTES_MAX);
    buffer_print(&e->long_reply, "%s", verb);
    e->shards->map.mode = shards_mode(e);
    shard_map_print(&e->shards->map, &e->long_reply);
    e->has_failed |= e->long_reply.incomplete;
    return 0;
}

int32_t shards_describe_map(struct entities *e, struct scan *scan)
{
    (void)scan;
    if (e->shards != NULL) return shards_reply_map(e, "");
    e->reply_end = format_word(e->reply_end, "self 0 0000000000000000 serving");
    return 0;
}

/* Read the rest of the text as a map, and let `use` look at the map. */
static int32_t shards_with_map(struct entities *e, struct scan *scan,
                               int32_t (*use)(struct entities *e, struct shard_map *map, struct word first))
{
    struct word first = scan_rest(scan).bytes > 0 && *scan->at != 's' ? scan_word(scan) : word_of("");
    struct word text = scan_rest(scan);
    struct shard_map *map = calloc(1, sizeof *map);
    e->has_failed |= map == NULL;
    int32_t code = map != NULL && shard_map_read(map, text.text, text.bytes)
                       ? use(e, map, first)
                       : REFUSE(e, LOCKSTEP_MALFORMED, "the text is no shard map");
    free(map);
    return code;
}

static int32_t shards_check_map(struct entities *e, const struct shard_map *map)
{
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;
    if (map->group != e->metadata.shard.group)
        return REFUSE(e, LOCKSTEP_NO_RULE, "this cluster is a shard of another application");
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct shard *own = shards_find(e, number), *other = &map->shards[number];
        if (own != NULL && own->version == other->version && own->cluster_id != other->cluster_id)
            return REFUSE(e, LOCKSTEP_NO_RULE, "another cluster has become shard %" PRIu32 " meanwhile; try again",
                          number);
    }
    return 0;
}

/* SH9: a map from before a rejoin may name moves that the restore has undone. */
static bool shards_map_is_outdated(const struct entities *e, const struct shard_map *map)
{
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct shard *own = shards_find(e, number), *other = &map->shards[number];
        if (own != NULL && other->version != 0 && own->version > other->version && own->cluster_id != other->cluster_id)
            return true;
    }
    return false;
}

static int32_t shards_learn_map(struct entities *e, struct shard_map *map, struct word first)
{
    (void)first;
    int32_t code = shards_check_map(e, map);
    if (code == 0 && !e->is_for_operator) code = shards_check_running(e);
    if (code == 0 && shards_map_is_outdated(e, map)) memset(map->owners, 0, sizeof map->owners);
    if (code != 0 || !shard_map_merge(&e->shards->map, map)) return code;
    shards_store_map(e);
    /* SH9: if a restored copy has taken this shard's place, this shard is fenced. */
    uint64_t cluster_id = shards_find(e, e->metadata.shard.number)->cluster_id;
    if (cluster_id != e->cluster_id) e->metadata.shard.cluster_id = cluster_id;
    return 0;
}

int32_t shards_learn(struct entities *e, struct scan *scan)
{
    return shards_with_map(e, scan, shards_learn_map);
}

int32_t shards_gossip(struct entities *e, struct scan *scan)
{
    (void)scan;
    int32_t code = shards_check_running(e);
    return code != 0 ? code : shards_reply_map(e, ".news\n");
}

static int32_t shards_compare_map(struct entities *e, struct shard_map *map, struct word first)
{
    (void)first;
    int32_t code = shards_check_map(e, map);
    if (code == 0) code = shards_check_running(e);
    return code == 0 && shard_map_merge(map, &e->shards->map) ? shards_reply_map(e, ".learn\n") : code;
}

int32_t shards_news(struct entities *e, struct scan *scan)
{
    return shards_with_map(e, scan, shards_compare_map);
}

/* --- joining --- */

/* Y18: all shards hash addresses with the secret of shard 1, so a scan can go on at another shard. */
int32_t shards_tell_secret(struct entities *e, struct scan *scan)
{
    (void)scan;
    const uint8_t *secret = e->metadata.shard.number > 1 ? e->metadata.shard.secret : e->order_secret;
    e->reply_end = text_write_hex(e->reply_end, secret, LOCKSTEP_SECRET_BYTES);
    return 0;
}

static int32_t shards_check_join(struct entities *e, const struct shard_map *map)
{
    const struct metadata *metadata = &e->metadata;
    if (map->self == 0 || map->shards[map->self].cluster_id != e->cluster_id)
        return REFUSE(e, LOCKSTEP_NO_RULE, "the map does not name this cluster as shard %" PRIu32, map->self);
    for (uint32_t number = 0; number < BUCKETS; number++)
        if (map->owners[number].shard == 0) return REFUSE(e, LOCKSTEP_MALFORMED, "the map lacks some buckets");
    if (e->shards != NULL && (metadata->shard.group != map->group || metadata->shard.number != map->self))
        return REFUSE(e, LOCKSTEP_NO_RULE, "this cluster is shard %" PRIu64 " already", metadata->shard.number);
    if (e->shards == NULL && map->self != 1 && (rows_total(e->rows) != 0 || metadata->caused != metadata->settled))
        return REFUSE(
            e, LOCKSTEP_NO_RULE,
            "this cluster has entities, jobs or dead letters; only an empty cluster can become a further shard");
    return 0;
}

static int32_t shards_join_map(struct entities *e, struct shard_map *map, struct word secret)
{
    struct membership joined = {.number = map->self, .group = map->group, .cluster_id = e->cluster_id};
    if (map->self != 1 &&
        (secret.bytes != 2 * sizeof joined.secret || !text_parse_hex(secret.text, secret.bytes, joined.secret)))
        return REFUSE(e, LOCKSTEP_MALFORMED, "the secret of shard 1 must come before the map");
    int32_t code = shards_check_join(e, map);
    if (code != 0 || e->shards != NULL) return code;
    e->metadata.shard = joined;
    if (!shards_open(e)) return 0;
    shards_share_order(e);
    e->metadata.last_numbers[SYSTEM_ROW_DEAD_LETTER - SYSTEM_ROW_FIRST] += (map->self - 1) * DEAD_LETTERS_OF_A_SHARD;
    for (uint32_t number = 0; number < BUCKETS; number++)
        bucket_store(
            e, number,
            &(struct bucket){.state = map->self == 1 ? BUCKET_SERVED : BUCKET_AWAY, .hint = map->owners[number]});
    (void)shard_map_merge(&e->shards->map, map);
    shards_store_map(e);
    return 0;
}

int32_t shards_join(struct entities *e, struct scan *scan)
{
    return shards_with_map(e, scan, shards_join_map);
}

/* --- pausing --- */

int32_t shards_pause(struct entities *e, struct scan *scan)
{
    (void)scan;
    int32_t code = shards_check_member(e);
    if (code == 0) e->metadata.shard.is_paused = true;
    return code;
}

/* SH9: only a command that names the new cluster id lifts a fence. */
int32_t shards_resume(struct entities *e, struct scan *scan)
{
    bool is_rejoined = word_to_number(scan_word(scan)) == e->cluster_id;
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;
    bool holds = shards_mode(e) == SHARD_FENCED;
    if (holds && !is_rejoined) return shards_refuse_fenced(e);
    e->metadata.shard.cluster_id = e->cluster_id;
    e->metadata.shard.is_paused = false;
    for (uint32_t number = 0; holds && number < BUCKETS; number++) {
        struct bucket bucket = e->shards->buckets[number];
        bucket.is_held = false;
        bucket.time_ns = bucket.state == BUCKET_SERVED ? e->time_ns : bucket.time_ns;
        bucket_store(e, number, &bucket);
    }
    shards_wake_relay(e);
    return 0;
}

/* --- for the relay --- */

static void shards_print_task(struct entities *e, uint64_t number)
{
    buffer_print(&e->long_reply, "%" PRIu64 " %s ", number, shards_find(e, number)->endpoints);
}

/* The active shard after so many others, without this shard. 0 = there is none. */
static uint32_t shards_partner(const struct entities *e, uint64_t turn)
{
    const struct shard_map *map = &e->shards->map;
    for (uint32_t i = 0; i < map->last; i++) {
        uint32_t number = (uint32_t)((turn + i) % map->last) + 1;
        if (number != map->self && map->shards[number].status == SHARD_ACTIVE) return number;
    }
    return 0;
}

/* SH5: a line for each task: the other shard, its endpoints, and the query with which the task begins. */
int32_t shards_list_tasks(struct entities *e, struct scan *scan)
{
    uint64_t turn = word_to_number(scan_word(scan));
    bool has_messages[SHARDS_MAX + 1] = {false};
    int32_t code = shards_check_running(e);
    if (code != 0) return code;
    buffer_open(&e->long_reply, LOCKSTEP_REPLY_BYTES_MAX);
    for (uint32_t number = 0; number < BUCKETS && buffer_count(&e->long_reply) < REPLY_BYTES_FULL; number++) {
        const struct bucket *bucket = &e->shards->buckets[number];
        if (e->outbox->pair_counts[number] != 0 && !has_messages[bucket->hint.shard]) {
            has_messages[bucket->hint.shard] = true;
            shards_print_task(e, bucket->hint.shard);
            buffer_print(&e->long_reply, ".outbox %" PRIu64 "\n", bucket->hint.shard);
        }
        if (bucket->state == BUCKET_OFFERED && shards_find(e, bucket->peer) != NULL) {
            shards_print_task(e, bucket->peer);
            buffer_print(&e->long_reply, ".chunk %" PRIu32 " %" PRIu64 " 0\n", number, bucket->epoch);
        }
    }
    if (turn != 0 && shards_partner(e, turn) != 0) {
        shards_print_task(e, shards_partner(e, turn));
        buffer_print(&e->long_reply, ".gossip\n");
    }
    return 0;
}

/* --- for the node, and for people --- */

void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs)
{
    struct shards *shards = ((struct entities *)machine)->shards;
    if (shards == NULL || shards->is_published) return;
    shards->is_published = true;
    for (uint32_t number = 0; number < BUCKETS; number++) {
        const struct bucket *bucket = &shards->buckets[number];
        atomic_store_explicit(&served_epochs[number], bucket->state == BUCKET_SERVED ? (uint32_t)bucket->epoch + 1 : 0,
                              memory_order_relaxed);
    }
    *last = shards->map.last;
}

int32_t shards_list_buckets(struct entities *e, struct scan *scan)
{
    bool is_all = scan_is_at_end(scan);
    uint32_t first = is_all ? 0 : word_to_number(scan_word(scan)) % BUCKETS;
    for (uint32_t number = first; number < (is_all ? BUCKETS : first + 1); number++) {
        const struct bucket *bucket =
            e->shards != NULL ? &e->shards->buckets[number] : &(struct bucket){.state = BUCKET_SERVED};
        e->reply_end += sprintf(
            e->reply_end, "%" PRIu32 " %s %" PRIu64 " %" PRIu32 " %" PRIu32 " %s\n", number,
            bucket->state == BUCKET_PACKING && bucket->peer == 0 ? "deleting" : bucket_state_names[bucket->state],
            bucket->epoch, bucket->peer, rows_count_in_bucket(e->rows, number), decline_names[bucket->decline]);
    }
    return 0;
}

struct application_shard shards_report(const struct entities *e)
{
    struct application_shard report = {.number = e->metadata.shard.number,
                                       .mode = shards_mode(e),
                                       .outbox_messages = rows_count(e->system_rows, SYSTEM_ROW_OUTBOX),
                                       .outbox_bytes = e->metadata.shard.outbox_bytes};
    for (uint32_t number = 0; e->shards != NULL && number < BUCKETS; number++) {
        const struct bucket *bucket = &e->shards->buckets[number];
        bool is_moving = bucket->state != BUCKET_AWAY && bucket->state != BUCKET_SERVED;
        uint64_t since_ns = e->outbox->pair_counts[number] != 0 ? e->outbox->since_ns[number] : 0;
        report.buckets += bucket->state == BUCKET_SERVED;
        report.moves += is_moving;
        if (is_moving && (report.move_ns == 0 || bucket->time_ns < report.move_ns)) report.move_ns = bucket->time_ns;
        if (since_ns != 0 && (report.outbox_ns == 0 || since_ns < report.outbox_ns)) report.outbox_ns = since_ns;
    }
    for (uint32_t number = 1; e->shards != NULL && number <= e->shards->map.last; number++)
        report.shards += e->shards->map.shards[number].status % SHARD_REMOVED != SHARD_UNKNOWN;
    return report;
}

LOCKSTEP_LAYOUT(application_shard, number, shards, mode, buckets, moves, move_ns, outbox_messages, outbox_bytes,
                outbox_ns);

int32_t shards_describe(struct entities *e, struct scan *scan)
{
    (void)scan;
    struct application_shard report = shards_report(e);
    e->reply_end = format_record(e->reply_end, &application_shard_layout, &report);
    return 0;
}
