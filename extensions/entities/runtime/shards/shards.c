/* SPDX-License-Identifier: Apache-2.0 */
/* shards.c - maintains the map of the shards, and handles joining, backup marks and rejoining after a restore.
 *
 * There is no coordinator. Each shard has its own "map" of all shards, their endpoints and the likely owner of each
 * bucket. Maps converge by gossip: the relay takes one shard's map to another (Gossip, Compare), and a side that
 * lacks something merges the other's map (Learn).
 *
 * A restored shard may have lost moves and messages, so it is fenced until an operator runs a "rejoin". The rejoin
 * stops traffic between the shards (Hold), compares what they have seen of each other (GetHistory), gives each
 * bucket one owner (Assign), and resumes (Release). It starts a new "generation" of the map, so that gossip cannot
 * bring the old ownership back (SH9, SH17).
 *
 * A cluster that is not a shard has none of this state, and serves all buckets. Nothing here runs in a dry run.
 * store/buckets.c defines further terms, and ../README.md the SH rules. */
#include <inttypes.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "extensions/entities/runtime/shards/shards.h"

/* Persist e->shards->map: the row of every known shard, and the hints that are newer than the stored ones. */
static void shards_store_map(struct entities *e)
{
    struct shards *shards = e->shards;
    shards->is_published = false;

    for (uint32_t number = 1; number <= shards->map.last; number++) {
        const struct shard *shard = &shards->map.shards[number];
        if (shard->status != SHARD_STATUS_UNKNOWN)
            system_row_write(&e->background, SYSTEM_ROW_SHARD, NUMBER_KEY(number), shard,
                             offsetof(struct shard, endpoints) + strlen(shard->endpoints));
    }

    for (uint32_t number = 0; number < BUCKETS; number++) shards_hint(e, number, shards->map.owners[number]);
}

/* Allocate the caches that only a shard needs. If memory runs out, this marks the runtime as failed and returns
 * false. */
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

/* All shards have the secret of shard 1, by which they recognize that cluster even after it was restored (SH17). */
static const uint8_t *shards_secret(const struct entities *e)
{
    return e->metadata.shard.number > 1 ? e->metadata.shard.secret : e->group_secret;
}

bool shards_restore(struct entities *e)
{
    if (e->metadata.shard.number == 0) return !e->metadata.shard.is_rejoining;
    if (e->metadata.shard.number > SHARDS_MAX || !shards_open(e)) return false;

    struct shard_map *map = &e->shards->map;
    e->cluster_id = e->metadata.shard.cluster_id;

    /* Rebuild the cached records from the rows, and validate them: the snapshot may be corrupt. */
    for (uint32_t number = 1; number <= SHARDS_MAX; number++) {
        struct shard shard;
        if (!system_row_read(&e->background, SYSTEM_ROW_SHARD, NUMBER_KEY(number), &shard, sizeof shard)) continue;
        if (shard.status >= pb_shard_status.count || shard.endpoints[sizeof shard.endpoints - 1] != 0) return false;

        map->shards[number] = shard;
        map->last = number;
    }

    for (uint32_t number = 0; number < BUCKETS; number++) {
        struct bucket bucket;
        (void)system_row_read(&e->background, SYSTEM_ROW_BUCKET, NUMBER_KEY(number), &bucket, sizeof bucket);
        if (bucket.state >= BUCKET_STATE_DELETING || bucket.decline >= pb_decline.count ||
            bucket.chunk_first > bucket.chunk_end || shards_find(e, bucket.hint.shard) == NULL)
            return false;
        bucket_remember(e->shards, number, &bucket);
    }

    outbox_restore(e);
    return shards_find(e, map->self) != NULL;
}

static enum pb_shard_mode shards_mode(const struct entities *e)
{
    bool is_fenced = shards_are_fenced(e);
    for (uint32_t number = 0; e->metadata.shard.is_rejoining && number < BUCKETS; number++)
        is_fenced |= e->shards->buckets[number].is_held;

    if (is_fenced) return SHARD_MODE_FENCED;
    return e->metadata.shard.is_rejoining ? SHARD_MODE_REJOINING : SHARD_MODE_SERVING;
}

/* --- maps --- */

int32_t shards_describe_map(struct entities *e)
{
    static_assert(SHARD_MAP_BYTES_MAX + 256 < sizeof e->reply, "the map fits, also into a RelayStep or a MarkState");
    if (e->shards == NULL) return 0;

    e->shards->map.mode = shards_mode(e);
    e->shards->map.mark = e->metadata.shard.mark;
    e->reply_end = shard_map_write(e->reply_end, &e->shards->map);
    return 0;
}

/* Read a map into *ret, which the caller frees even after a rejection. */
static int32_t shards_read_map(struct entities *e, const struct pb_shard_map *message, struct shard_map **ret)
{
    *ret = calloc(1, sizeof **ret);
    e->has_failed |= *ret == NULL;
    return *ret != NULL && shard_map_read(*ret, message) ? 0 : REFUSE(e, LOCKSTEP_MALFORMED, "the map is not valid");
}

static int32_t shards_check_application(struct entities *e, const struct shard_map *map)
{
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;
    if (map->group == e->metadata.shard.group) return 0;
    return REFUSE(e, LOCKSTEP_NO_RULE, "this cluster is a shard of another application");
}

/* Check that a map agrees with this shard about which cluster has which shard number. */
static int32_t shards_check_ids(struct entities *e, const struct shard_map *map)
{
    if (map->shards[e->metadata.shard.number].cluster_id != e->cluster_id)
        return REFUSE(e, LOCKSTEP_FENCED,
                      "the map does not name this cluster; after a restore, run `lockstep shard rejoin`");

    /* Two concurrent `shard add` commands can give the same number to different clusters. */
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct shard *own = shards_find(e, number), *other = &map->shards[number];
        if (own != NULL && own->version == other->version && own->cluster_id != other->cluster_id)
            return REFUSE(e, LOCKSTEP_NO_RULE, "another cluster has become shard %" PRIu32 " meanwhile; try again",
                          number);
    }
    return 0;
}

/* Whether the map predates this shard's latest rejoin. Such a map must not be merged, because it may name moves and
 * shards that a restore has undone (SH17). */
static bool shards_map_is_outdated(const struct entities *e, const struct shard_map *map)
{
    return shard_map_generation(map) < shard_map_generation(&e->shards->map);
}

/* Whether the map comes from a "stranger": a shard that this fenced shard does not know. That happens when this
 * shard was restored from a backup that is older than the other shard (SH17). */
static bool shards_map_is_from_stranger(const struct entities *e, const struct shard_map *map)
{
    return shards_are_fenced(e) && shard_map_has(map, map->self) && shards_find(e, map->self) == NULL;
}

/* Reject an operator's map that conflicts with a removal, or with the cancellation of a removal, that this shard
 * already knows. If one operator removes a shard while another reactivates it, only the first to arrive may succeed;
 * otherwise buckets could move to a removed shard (SH16). */
static int32_t shards_check_removals(struct entities *e, const struct shard_map *map)
{
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct shard *own = shards_find(e, number), *other = &map->shards[number];
        if (own == NULL || (own->status == SHARD_STATUS_REMOVED) == (other->status == SHARD_STATUS_REMOVED)) continue;

        /* The maps disagree. That is a conflict if the side without the removal has seen more cancellations. */
        const struct shard *removed = own->status == SHARD_STATUS_REMOVED ? own : other;
        const struct shard *remaining = own->status == SHARD_STATUS_REMOVED ? other : own;
        if (remaining->returns > removed->returns)
            return REFUSE(e, LOCKSTEP_NO_RULE, "the removal of shard %" PRIu32 " has %s meanwhile", number,
                          own->status == SHARD_STATUS_REMOVED ? "ended" : "been taken back");
    }
    return 0;
}

/* Merge a map from an operator or from another shard into the local one, unless it is outdated or conflicts. */
static int32_t shards_learn_map(struct entities *e, const struct shard_map *map, bool is_from_operator)
{
    /* Record the unknown shard's endpoints, which GetHistory reports to a rejoin. */
    if (!is_from_operator && shards_map_is_from_stranger(e, map)) {
        const char *endpoints = map->shards[map->self].endpoints;
        system_row_write(&e->background, SYSTEM_ROW_STRANGER, slice_of(""), endpoints, strlen(endpoints));
        return 0;
    }

    if (shards_map_is_outdated(e, map))
        return REFUSE(e, LOCKSTEP_NO_RULE, "the shards have rejoined meanwhile; try again");
    int32_t code = is_from_operator ? shards_check_removals(e, map) : shards_check_running(e);
    if (code == 0) code = shards_check_ids(e, map);
    if (code != 0) return code;

    shards_raise_mark(e, map->mark);
    if (shard_map_merge(&e->shards->map, map)) shards_store_map(e);
    return 0;
}

int32_t shards_learn(struct entities *e, const struct pb_shard_map *message, bool is_from_operator)
{
    struct shard_map *map;
    int32_t code = shards_read_map(e, message, &map);
    if (code == 0) code = shards_check_application(e, map);
    if (code == 0) code = shards_learn_map(e, map, is_from_operator);
    free(map);
    return code;
}

int32_t shards_gossip(struct entities *e)
{
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    (void)shards_describe_map(e);
    (void)REPLY(e, &(struct pb_shard_map){.secret_hash = XXH3_64bits(shards_secret(e), LOCKSTEP_SECRET_BYTES)});
    return shards_reply_step(e, KIND_COMPARE);
}

/* Ask the relay for a Learn request. With `stays`, this shard learns `message`; otherwise the sender learns this
 * shard's map. */
static int32_t shards_reply_learn(struct entities *e, const struct pb_shard_map *message, bool stays)
{
    if (stays)
        (void)REPLY(e, message);
    else
        (void)shards_describe_map(e);

    (void)shards_reply_step(e, KIND_LEARN);
    return REPLY(e, &(struct pb_relay_step){.stays = stays});
}

static int32_t shards_reply_fence(struct entities *e, const struct shard_map *map, uint64_t generation)
{
    (void)REPLY(e, &(struct pb_fence_request){map->shards[map->self].cluster_id, generation});
    return shards_reply_step(e, KIND_FENCE);
}

/* Compare another shard's map with the local one, and tell the relay the next step: fence the sender, let one side
 * learn, or nothing. */
static int32_t shards_compare_map(struct entities *e, const struct pb_shard_map *message, struct shard_map *map)
{
    /* The same secret without the same group means that shard 1 was restored to before the first `shard add`. That
     * cluster serves all buckets again, or has started a new group, so the sender must be fenced (SH17). */
    const bool has_same_origin = message->secret_hash == XXH3_64bits(shards_secret(e), LOCKSTEP_SECRET_BYTES);
    if (has_same_origin && e->shards == NULL) return shards_reply_fence(e, map, UINT64_MAX);
    if (has_same_origin && map->group != e->metadata.shard.group && !shards_are_fenced(e) &&
        shards_map_is_outdated(e, map))
        return shards_reply_fence(e, map, shard_map_generation(&e->shards->map));

    if (shards_check_application(e, map) != 0) return LOCKSTEP_NO_RULE;
    if (shards_map_is_from_stranger(e, map)) return shards_reply_learn(e, message, true);
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    /* A sender that a later rejoin left out or replaced must stop serving (SH17). */
    const struct shard *writer = shards_find(e, map->self), *claimed = &map->shards[map->self];
    const bool is_outdated = shards_map_is_outdated(e, map);
    if (is_outdated && (writer == NULL || writer->cluster_id != claimed->cluster_id))
        return shards_reply_fence(e, map, shard_map_generation(&e->shards->map));
    if (!is_outdated) code = shards_check_ids(e, map);
    if (code != 0) return code;

    /* The sender may be unreachable at its old endpoints, so learn its newer record immediately. */
    const bool stays = !is_outdated && writer != NULL && writer->version < claimed->version;
    return stays || shard_map_merge(map, &e->shards->map) ? shards_reply_learn(e, message, stays) : 0;
}

int32_t shards_compare(struct entities *e, const struct pb_shard_map *message)
{
    struct shard_map *map;
    int32_t code = shards_read_map(e, message, &map);
    if (code == 0) code = shards_compare_map(e, message, map);
    free(map);
    return code;
}

int32_t shards_fence(struct entities *e, struct pb_fence_request request)
{
    int32_t code = shards_check_running(e);

    /* Any stored id other than the actual one makes shards_are_fenced() true. */
    if (code == 0 && request.cluster_id == e->cluster_id && request.generation > shard_map_generation(&e->shards->map))
        e->metadata.shard.cluster_id = shard_fenced_cluster_id(e->cluster_id);
    return code;
}

int32_t shards_publish(struct entities *e, struct slice endpoints)
{
    int32_t code = shards_check_running(e);
    if (code != 0) return code;
    if (!shard_endpoints_are_valid(endpoints.data, endpoints.size))
        return REFUSE(e, LOCKSTEP_MALFORMED, "the endpoints of a shard have 1 to 1,023 bytes, without blanks");

    struct shard *own = &e->shards->map.shards[e->metadata.shard.number];
    if (slice_is(endpoints, own->endpoints)) return 0;

    own->version++;
    memset(own->endpoints, 0, sizeof own->endpoints);
    memcpy(own->endpoints, endpoints.data, endpoints.size);
    shards_store_map(e);
    return 0;
}

/* --- joining --- */

int32_t shards_tell_secret(struct entities *e)
{
    return REPLY(e, &(struct pb_secret){slice_of_bytes(shards_secret(e), LOCKSTEP_SECRET_BYTES)});
}

/* Check that this cluster can become the shard that the map describes. Any shard but the first starts without
 * buckets, so it must be empty: its existing entities would become unreachable. */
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

static int32_t shards_join_map(struct entities *e, struct shard_map *map, struct slice secret)
{
    struct membership joined = {.number = map->self, .group = map->group, .cluster_id = e->cluster_id};
    if (secret.size != (map->self != 1 ? sizeof joined.secret : 0))
        return REFUSE(e, LOCKSTEP_MALFORMED, "each shard but the first needs the secret of shard 1");
    memcpy(joined.secret, secret.data, secret.size);

    int32_t code = shards_check_join(e, map);
    if (code != 0 || e->shards != NULL) return code; /* a repeated Join changes nothing */

    e->metadata.shard = joined;
    if (!shards_open(e)) return 0;

    /* Give this shard its own range of dead letter ids, so that an id tells which shard has the dead letter. */
    e->metadata.background.last_dead_letter += (map->self - 1) * DEAD_LETTERS_OF_A_SHARD;

    /* Shard 1 starts with all buckets. The others get theirs through moves. */
    for (uint32_t number = 0; number < BUCKETS; number++)
        bucket_store(e, number,
                     &(struct bucket){.state = map->self == 1 ? BUCKET_STATE_SERVED : BUCKET_STATE_AWAY,
                                      .hint = map->owners[number]});

    (void)shard_map_merge(&e->shards->map, map);
    shards_store_map(e);
    return 0;
}

int32_t shards_join(struct entities *e, const struct pb_join_request *request)
{
    struct shard_map *map;
    int32_t code = shards_read_map(e, &request->map, &map);
    if (code == 0) code = shards_join_map(e, map, request->secret);
    free(map);
    return code;
}

/* --- SH10: marks --- */

int32_t shards_describe_mark(struct entities *e)
{
    const struct lockstep_entities *definition = e->host->definition;
    struct pb_mark_state state = {.cluster_id = e->cluster_id,
                                  .position = e->metadata.shard.mark_position,
                                  .last_position = e->position,
                                  .time_ns = e->time_ns,
                                  .version = slice_of(definition->version)};

    (void)shards_describe_map(e);
    (void)pb_read(entities_take_reply(e), &state.map);
    return REPLY(e, &state);
}

int32_t shards_mark_for_backup(struct entities *e, uint64_t mark)
{
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;

    /* Limit the mark to the log time. Marks never decrease, so a single request with the largest possible mark would
     * block all later backups. Log time keeps growing, which always leaves space for a higher mark. */
    if (mark > e->time_ns) return REFUSE(e, LOCKSTEP_MALFORMED, "the mark is higher than the log time in nanoseconds");

    shards_raise_mark(e, mark);
    return shards_describe_mark(e);
}

/* --- SH9: rejoining --- */

void shards_note_fence(struct entities *e)
{
    if (e->metadata.shard.fenced_position != 0) return;

    e->metadata.shard.fenced_position = e->position;
    e->metadata.shard.fenced_ns = e->time_ns;
}

int32_t shards_describe_history(struct entities *e)
{
    const struct membership *own = &e->metadata.shard;
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;

    const struct row *stranger = system_row_find(e, SYSTEM_ROW_STRANGER, slice_of("")).row;
    for (uint32_t number = 1; number <= e->shards->map.last; number++) {
        struct seen seen;
        const bool is_there = system_row_read(&e->background, SYSTEM_ROW_SEEN, NUMBER_KEY(number), &seen, sizeof seen);
        const struct pb_origin origin = {number, seen.cluster_id, seen.position, seen.time_ns, 0};
        (void)REPLY(e, &(struct pb_shard_history){.seen = PB_ITEMS(&origin, is_there)});
    }

    return REPLY(e, &(struct pb_shard_history){
                        .own = {.shard = (uint32_t)own->number,
                                .cluster_id = own->cluster_id,
                                .position = own->fenced_position != 0 ? own->fenced_position : e->position,
                                .time_ns = own->fenced_position != 0 ? own->fenced_ns : e->time_ns},
                        .stranger = stranger != NULL
                                        ? slice_of_bytes(row_record(stranger),
                                                         MIN(stranger->record_bytes, (size_t)SHARD_ENDPOINTS_BYTES - 1))
                                        : slice_of("")});
}

int32_t shards_hold(struct entities *e)
{
    int32_t code = shards_check_member(e);
    if (code == 0) e->metadata.shard.is_rejoining = true;
    return code;
}

/* Only a command that names the new cluster id lifts a fence (SH9). */
int32_t shards_release(struct entities *e, uint64_t cluster_id)
{
    bool is_rejoined = cluster_id == e->cluster_id;
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;

    bool holds = shards_mode(e) == SHARD_MODE_FENCED;
    if (holds && !is_rejoined) return shards_refuse_fenced(e);

    e->metadata.shard.cluster_id = e->cluster_id;
    e->metadata.shard.is_rejoining = false;
    e->metadata.shard.fenced_position = e->metadata.shard.fenced_ns = 0;
    system_row_remove(&e->background, SYSTEM_ROW_STRANGER, slice_of(""));

    /* Restart the clock of each served bucket, so that the time spent fenced does not count against job leases. */
    for (uint32_t number = 0; holds && number < BUCKETS; number++) {
        struct bucket bucket = e->shards->buckets[number];
        bucket.is_held = false;
        if (bucket.state == BUCKET_STATE_SERVED) bucket.time_ns = e->time_ns;
        bucket_store(e, number, &bucket);
    }

    shards_wake_relay(e);
    return 0;
}

/* --- for the relay --- */

static void shards_reply_task(struct entities *e, uint64_t number, enum pb_kind kind, struct pb_chunk_id chunk)
{
    const struct pb_relay_task task = {shard_map_record(&e->shards->map, (uint32_t)number), kind, chunk};
    (void)REPLY(e, &(struct pb_list_tasks_response){PB_ITEMS(&task, 1)});
}

/* Choose a gossip partner among the other active shards, round-robin by `turn`. Returns 0 if there is none. */
static uint32_t shards_partner(const struct entities *e, uint64_t turn)
{
    const struct shard_map *map = &e->shards->map;
    for (uint32_t i = 0; i < map->last; i++) {
        uint32_t number = (uint32_t)((turn + i) % map->last) + 1;
        if (number != map->self && map->shards[number].status == SHARD_STATUS_ACTIVE) return number;
    }
    return 0;
}

/* Tell the relay its work: outboxes to deliver, buckets to offer, and a gossip partner. The relay has no state, so
 * the list is derived from this shard's. */
int32_t shards_list_tasks(struct entities *e, uint64_t turn)
{
    bool has_messages[SHARDS_MAX + 1] = {false};
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    for (uint32_t number = 0; number < BUCKETS && !background_reply_is_full(&e->background); number++) {
        const struct bucket *bucket = &e->shards->buckets[number];
        if (e->outbox->pair_counts[number] != 0 && !has_messages[bucket->hint.shard]) {
            has_messages[bucket->hint.shard] = true;
            shards_reply_task(e, bucket->hint.shard, KIND_READ_OUTBOX, (struct pb_chunk_id){0});
        }
        if (bucket->state == BUCKET_STATE_OFFERED && shards_find(e, bucket->peer) != NULL)
            shards_reply_task(e, bucket->peer, KIND_READ_CHUNK, (struct pb_chunk_id){number, bucket->epoch, 0});
    }

    if (turn != 0 && shards_partner(e, turn) != 0)
        shards_reply_task(e, shards_partner(e, turn), KIND_GOSSIP, (struct pb_chunk_id){0});
    return 0;
}

/* --- for the node, and for people --- */

/* Tell the node which buckets this shard serves, if that has changed. Each word is the bucket's epoch plus 1, so
 * that 0 can mean "not served". */
void entities_publish_shards(void *machine, _Atomic uint64_t *last, _Atomic uint32_t *served_epochs)
{
    struct shards *shards = ((struct entities *)machine)->shards;
    if (shards == NULL || shards->is_published) return;
    shards->is_published = true;

    for (uint32_t number = 0; number < BUCKETS; number++) {
        const struct bucket *bucket = &shards->buckets[number];
        atomic_store_explicit(&served_epochs[number],
                              bucket->state == BUCKET_STATE_SERVED ? (uint32_t)bucket->epoch + 1 : 0,
                              memory_order_relaxed);
    }
    *last = shards->map.last;
}

int32_t shards_list_buckets(struct entities *e, struct pb_bucket_range range)
{
    for (uint32_t number = range.first; number < BUCKETS && (range.count == 0 || number - range.first < range.count);
         number++) {
        const struct bucket *bucket =
            e->shards != NULL ? &e->shards->buckets[number] : &(struct bucket){.state = BUCKET_STATE_SERVED};
        const bool is_deleted = bucket->state == BUCKET_STATE_PACKING && bucket->peer == 0;
        const struct pb_bucket_record record = {number,
                                                is_deleted ? BUCKET_STATE_DELETING : bucket->state,
                                                bucket->epoch,
                                                bucket->peer,
                                                rows_count_in_bucket(e->rows, number),
                                                bucket->decline,
                                                bucket->is_pinned != 0};
        (void)REPLY(e, &(struct pb_list_buckets_response){PB_ITEMS(&record, 1)});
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
        bool is_moving = bucket->state != BUCKET_STATE_AWAY && bucket->state != BUCKET_STATE_SERVED;
        uint64_t since_ns = e->outbox->pair_counts[number] != 0 ? e->outbox->since_ns[number] : 0;

        if (bucket->state == BUCKET_STATE_SERVED) report.buckets++;
        if (is_moving) report.moves++;
        if (is_moving && (report.move_ns == 0 || bucket->time_ns < report.move_ns)) report.move_ns = bucket->time_ns;
        if (since_ns != 0 && (report.outbox_ns == 0 || since_ns < report.outbox_ns)) report.outbox_ns = since_ns;
    }

    for (uint32_t number = 1; e->shards != NULL && number <= e->shards->map.last; number++)
        if (shard_map_has(&e->shards->map, number)) report.shards++;
    return report;
}

int32_t shards_describe(struct entities *e)
{
    const struct application_shard own = shards_report(e);
    if (e->shards != NULL) load_describe(e);
    return REPLY(e, &(struct pb_shard_state){(uint32_t)own.number,
                                             (uint32_t)own.shards,
                                             (enum pb_shard_mode)own.mode,
                                             (uint32_t)own.buckets,
                                             (uint32_t)own.moves,
                                             own.move_ns,
                                             own.outbox_messages,
                                             own.outbox_bytes,
                                             own.outbox_ns,
                                             {0}});
}
