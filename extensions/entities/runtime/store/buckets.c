/* SPDX-License-Identifier: Apache-2.0 */
/* buckets.c - tracks which buckets this shard serves, and redirects or rejects requests for the others.
 *
 * Entities are divided into 1,024 buckets by their keys, and each shard is a whole cluster that serves some of the
 * buckets. A shard has a record of every bucket, stored as a system row and cached in e->shards. shards/moves.c has
 * the diagram of a bucket's states. This file also samples turns to find the hottest keys.
 *
 * Terms:
 *   - A bucket's "epoch" increases whenever the bucket changes hands, so the higher of two claims is the newer.
 *   - A "hint" is the best known owner of a bucket. It may be stale, and is only used for routing (SH2).
 *   - A shard is "fenced" after it was restored, recovered or left out of a rejoin. It serves nothing, because other
 *     shards may have newer copies of its buckets (SH9).
 *   - A bucket is "held" after a rejoin has assigned it to this shard, until that rejoin ends.
 *   - The "relay" is the part of the server that carries requests between shards, since a state machine does no I/O.
 *   - A "mark" numbers a round of backups across all shards. Each shard's "restore point" for that round is its last
 *     position before it learned of the mark (SH10).
 *
 * Owns: e->shards. The SH rules are defined in ../README.md. */
#include "extensions/entities/runtime/store/buckets.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

/* Whether ticks have work to do for this bucket: packing it, unpacking it, or deleting the chunks left by a move. */
static bool bucket_has_move_work(const struct bucket *bucket)
{
    if (bucket->state == BUCKET_STATE_PACKING || bucket->state == BUCKET_STATE_UNPACKING) return true;
    return bucket->state == BUCKET_STATE_AWAY && bucket->chunk_first != bucket->chunk_end;
}

void bucket_remember(struct shards *shards, uint32_t number, const struct bucket *bucket)
{
    /* DELETING appears only in replies. A bucket that is being deleted is stored as PACKING without a peer. */
    lk_assert(bucket->state < BUCKET_STATE_DELETING);
    lk_assert(bucket->chunk_first <= bucket->chunk_end);

    if (bucket_has_move_work(&shards->buckets[number])) shards->busy_count--;
    if (bucket_has_move_work(bucket)) shards->busy_count++;
    shards->buckets[number] = *bucket;
    shards->is_published = false; /* the node needs the served epochs again */
    shards->map.owners[number] = bucket->hint;
}

void bucket_store(struct entities *e, uint32_t number, const struct bucket *bucket)
{
    lk_assert(number < BUCKETS);
    lk_assert(!e->is_dry_run); /* a dry run undoes only rows, and not the cache in e->shards */
    lk_assert(bucket->epoch >= e->shards->buckets[number].epoch); /* epochs never decrease (SH2) */

    system_row_write(&e->background, SYSTEM_ROW_BUCKET, NUMBER_KEY(number), bucket, sizeof *bucket);
    bucket_remember(e->shards, number, bucket);
}

/* Return the lowest bucket for which ticks have work. The caller has checked that busy_count is above 0. */
uint32_t shards_first_busy(const struct entities *e)
{
    uint32_t number = 0;
    while (number < BUCKETS && !bucket_has_move_work(&e->shards->buckets[number])) number++;
    lk_assert(number < BUCKETS);
    return number;
}

void shards_hint(struct entities *e, uint32_t number, struct bucket_owner owner)
{
    struct bucket bucket = e->shards->buckets[number];
    if (owner.epoch <= bucket.hint.epoch || shards_find(e, owner.shard) == NULL) return;

    bucket.hint = owner;
    bucket_store(e, number, &bucket);
}

const struct shard *shards_find(const struct entities *e, uint64_t number)
{
    const struct shard_map *map = &e->shards->map;
    return number <= map->last && map->shards[number].status != SHARD_STATUS_UNKNOWN ? &map->shards[number] : NULL;
}

/* Emit the event that tells the relay that it has messages or a bucket to carry. */
void shards_wake_relay(struct entities *e)
{
    if (e->events != NULL) e->events->event(e->events, EVENT_RELAY, strlen(EVENT_RELAY), "", 0);
}

/* --- sampling of hot keys --- */

enum { LOAD_SAMPLE_BITS = 4, LOAD_KEYS_SHOWN = 3, LOAD_SAMPLES_MIN = 4 };
#define LOAD_HALF_LIFE_NS LOCKSTEP_SECONDS(10)

/* The partition key of an address: its key up to the first slash. Entities that share it always share a bucket. */
static struct slice load_partition_key(const struct address *address)
{
    return slice_before(address_key(address), '/');
}

void load_sample(struct entities *e, const struct address *address)
{
    struct load *load = &e->shards->load;
    struct busy_key *key, *end = load->keys + LOAD_KEYS, *free_slot = NULL;

    /* Pick one turn in 16 with a linear congruential generator. Taking every 16th turn instead could always miss a
     * key in a periodic workload. */
    load->random = load->random * UINT64_C(6364136223846793005) + 1;
    if (load->random >> (64 - LOAD_SAMPLE_BITS) != 0 || e->is_dry_run) return;

    /* Let old samples decay. */
    const uint64_t halvings = MIN((e->time_ns - load->halved_ns) / LOAD_HALF_LIFE_NS, 63);
    if (halvings > 0) load->halved_ns = e->time_ns;
    for (key = load->keys; halvings > 0 && key < end; key++) key->samples >>= halvings;
    load->samples = (load->samples >> halvings) + 1;

    /* Misra-Gries: count the key if it has a slot or one is free, and otherwise decrement every counter. */
    const struct slice wanted = load_partition_key(address);
    for (key = load->keys; key < end && !slice_equals(load_partition_key(&key->address), wanted); key++)
        if (key->samples == 0) free_slot = key;
    if (key < end)
        key->samples++;
    else if (free_slot != NULL)
        *free_slot = (struct busy_key){1, *address};
    else
        for (key = load->keys; key < end; key++) key->samples--;
}

static int load_compare_keys(const void *one, const void *other)
{
    const struct busy_key *a = one, *b = other;
    return (a->samples < b->samples) - (a->samples > b->samples);
}

void load_describe(struct entities *e)
{
    struct load *load = &e->shards->load;
    qsort(load->keys, LOAD_KEYS, sizeof *load->keys, load_compare_keys);
    for (const struct busy_key *key = load->keys; key < load->keys + LOAD_KEYS_SHOWN; key++) {
        /* Leave out keys with very few samples, or with less than 1/LOAD_KEYS of all samples, which is about the
         * error of the counters. The keys are sorted, so the rest are no hotter. */
        if (key->samples < MAX(LOAD_SAMPLES_MIN, load->samples / LOAD_KEYS)) return;
        if (!bucket_is_served(e, address_bucket(&key->address))) continue;

        char text[3 * ADDRESS_BYTES]; /* an escaped byte takes three characters */
        struct address partition;
        address_set(&partition, load_partition_key(&key->address));
        const struct pb_busy_key busy = {slice_between(text, format_address(text, &partition)),
                                         address_bucket(&key->address), (uint32_t)(100 * key->samples / load->samples)};
        (void)REPLY(e, &(struct pb_shard_state){.busiest = PB_ITEMS(&busy, 1)});
    }
}

/* --- refusals --- */

int32_t shards_refuse_fenced(struct entities *e)
{
    return REFUSE(e, LOCKSTEP_FENCED,
                  "shard %" PRIu64 " was restored, recovered or left out, and waits for `lockstep shard rejoin` to end",
                  e->metadata.shard.number);
}

/* Reject the request with LOCKSTEP_MOVED, and name the shard to ask instead. `thing` describes the missing object in
 * the error message. */
static int32_t shards_redirect(struct entities *e, struct pb_moved moved, const char *thing)
{
    reason_format(e->why, "shard %" PRIu32 " has %s; it is at %s", moved.shard, thing,
                  shards_find(e, moved.shard)->endpoints);
    return entities_reply_error(e, (struct pb_error){.code = LOCKSTEP_MOVED, .moved = moved});
}

int32_t shards_refuse_bucket(struct entities *e, uint32_t number)
{
    const struct bucket *bucket = &e->shards->buckets[number];
    char thing[96];
    if (shards_are_fenced(e) || bucket->is_held) return shards_refuse_fenced(e);

    const bool is_moving = bucket->state != BUCKET_STATE_AWAY && bucket->state != BUCKET_STATE_SERVED;
    sprintf(thing, "bucket %" PRIu32 "%s", number, is_moving ? ", once its move has ended" : "");
    return shards_redirect(
        e, (struct pb_moved){.shard = (uint32_t)bucket->hint.shard, .bucket = number, .epoch = bucket->hint.epoch},
        thing);
}

int32_t bucket_check_served(struct entities *e, uint32_t number)
{
    return bucket_is_served(e, number) ? 0 : shards_refuse_bucket(e, number);
}

int32_t shards_check_fence(struct entities *e)
{
    return shards_are_fenced(e) ? shards_refuse_fenced(e) : 0;
}

int32_t shards_check_dead_letter(struct entities *e, uint64_t number)
{
    /* Each shard numbers its dead letters in a separate range. */
    uint64_t shard = number / DEAD_LETTERS_OF_A_SHARD + 1;
    if (e->shards == NULL || shard == e->metadata.shard.number || shards_find(e, shard) == NULL) return 0;

    return shards_redirect(e, (struct pb_moved){.shard = (uint32_t)shard, .bucket = BUCKET_NONE}, "this dead letter");
}

int32_t shards_check_member(struct entities *e)
{
    return e->shards != NULL ? 0 : REFUSE(e, LOCKSTEP_NO_RULE, "this cluster is no shard; see `lockstep shard add`");
}

int32_t shards_check_running(struct entities *e)
{
    int32_t code = shards_check_member(e);
    if (code == 0) code = shards_check_fence(e);

    if (code != 0 || !e->metadata.shard.is_rejoining) return code;
    return REFUSE(e, LOCKSTEP_FENCED, "this shard waits for `lockstep shard rejoin` to end");
}

/* --- for the relay --- */

int32_t shards_reply_step(struct entities *e, enum pb_kind kind)
{
    const struct slice request = entities_take_reply(e);
    return REPLY(e, &(struct pb_relay_step){.kind = kind, .request = request});
}

void shards_raise_mark(struct entities *e, uint64_t mark)
{
    if (mark <= e->metadata.shard.mark) return;

    e->metadata.shard.mark = mark;
    e->metadata.shard.mark_position = e->position - 1;
}

struct pb_origin shards_origin(const struct entities *e)
{
    return (struct pb_origin){(uint32_t)e->metadata.shard.number, e->cluster_id, e->position, e->time_ns,
                              e->metadata.shard.mark};
}

/* Admit a request from another shard, and record that it was seen. This changes the state, so call it only in a
 * command, and before the request has any other effect. */
int32_t shards_check_origin(struct entities *e, struct pb_origin origin)
{
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    /* A restored shard keeps its number but gets a new cluster id. Comparing ids keeps a restored shard and its
     * original from being taken for each other. */
    const struct shard *shard = shards_find(e, origin.shard);
    if (shard == NULL || shard->cluster_id != origin.cluster_id)
        return REFUSE(e, LOCKSTEP_FENCED, "this shard knows no shard %" PRIu32 " with the cluster id %016" PRIx64,
                      origin.shard, origin.cluster_id);

    /* Adopt the sender's mark first. Suppose that the sender passed its restore point and then sent a message. If
     * this shard's restore point came after the delivery, restoring both shards would give a state in which a
     * message was received but never sent (SH10). */
    shards_raise_mark(e, origin.mark);

    /* Remember the sender's newest position. If the sender is later restored to an earlier one, a rejoin can detect
     * the loss (SH9). */
    struct seen seen;
    (void)system_row_read(&e->background, SYSTEM_ROW_SEEN, NUMBER_KEY(origin.shard), &seen, sizeof seen);
    if (seen.cluster_id != origin.cluster_id || seen.position < origin.position)
        system_row_write(&e->background, SYSTEM_ROW_SEEN, NUMBER_KEY(origin.shard),
                         &(struct seen){origin.cluster_id, origin.position, origin.time_ns}, sizeof seen);
    return 0;
}
