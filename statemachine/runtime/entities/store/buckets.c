/* SPDX-License-Identifier: Apache-2.0 */
/* buckets.c - see buckets.h. Owns: e->shards.
 * Rules, defined in README.md: SH2 one-owner; SH9 restore-is-fenced. */
#include "statemachine/runtime/entities/store/buckets.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

static bool bucket_is_busy(const struct bucket *bucket)
{
    if (bucket->state == BUCKET_STATE_PACKING || bucket->state == BUCKET_STATE_UNPACKING) return true;
    return bucket->state == BUCKET_STATE_AWAY && bucket->chunk_first != bucket->chunk_end;
}

void bucket_remember(struct shards *shards, uint32_t number, const struct bucket *bucket)
{
    lk_assert(bucket->state < BUCKET_STATE_DELETING);
    lk_assert(bucket->chunk_first <= bucket->chunk_end);

    if (bucket_is_busy(&shards->buckets[number])) shards->busy_count--;
    if (bucket_is_busy(bucket)) shards->busy_count++;
    shards->buckets[number] = *bucket;
    shards->is_published = false;
    shards->map.owners[number] = bucket->hint;
}

void bucket_store(struct entities *e, uint32_t number, const struct bucket *bucket)
{
    lk_assert(number < BUCKETS);
    lk_assert(!e->is_dry_run);                                    /* the copy could not be undone */
    lk_assert(bucket->epoch >= e->shards->buckets[number].epoch); /* epochs never decrease (SH2) */

    system_row_write(&e->background, SYSTEM_ROW_BUCKET, NUMBER_KEY(number), bucket, sizeof *bucket);
    bucket_remember(e->shards, number, bucket);
}

uint32_t shards_first_busy(const struct entities *e)
{
    uint32_t number = 0;
    while (number < BUCKETS && !bucket_is_busy(&e->shards->buckets[number])) number++;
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

void shards_wake_relay(struct entities *e)
{
    if (e->events != NULL) e->events->event(e->events, EVENT_RELAY, strlen(EVENT_RELAY), "", 0);
}

/* --- the load --- */

enum { LOAD_SAMPLE_BITS = 4, LOAD_KEYS_SHOWN = 3, LOAD_SAMPLES_MIN = 4 };
#define LOAD_HALF_LIFE_NS LOCKSTEP_SECONDS(10)

static struct word load_key_of(const struct address *address)
{
    return word_before(address_key(address), '/');
}

void load_sample(struct entities *e, const struct address *address)
{
    struct load *load = &e->shards->load;
    struct busy_key *key, *end = load->keys + LOAD_KEYS, *free_slot = NULL;

    /* Sample at random, so that a periodic workload cannot hide a key. */
    load->random = load->random * UINT64_C(6364136223846793005) + 1;
    if (load->random >> (64 - LOAD_SAMPLE_BITS) != 0 || e->is_dry_run) return;

    /* Let old samples decay. */
    const uint64_t halvings = MIN((e->time_ns - load->halved_ns) / LOAD_HALF_LIFE_NS, 63);
    if (halvings > 0) load->halved_ns = e->time_ns;
    for (key = load->keys; halvings > 0 && key < end; key++) key->samples >>= halvings;
    load->samples = (load->samples >> halvings) + 1;

    /* Misra-Gries: count the key if it has a slot or one is free, and otherwise decrement every counter. */
    const struct word wanted = load_key_of(address);
    for (key = load->keys; key < end && !word_equals(load_key_of(&key->address), wanted); key++)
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
        if (key->samples < MAX(LOAD_SAMPLES_MIN, load->samples / LOAD_KEYS)) return;
        if (!bucket_is_served(e, address_bucket(&key->address))) continue;

        char text[3 * ADDRESS_BYTES];
        struct address alone;
        address_set(&alone, load_key_of(&key->address));
        const struct pb_busy_key busy = {word_between(text, format_address(text, &alone)),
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

static int32_t shards_redirect(struct entities *e, struct pb_moved moved, const char *thing)
{
    why_say(e->why, "shard %" PRIu32 " has %s; it is at %s", moved.shard, thing,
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
    const struct word request = entities_take_reply(e);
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

int32_t shards_check_origin(struct entities *e, struct pb_origin origin)
{
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    const struct shard *shard = shards_find(e, origin.shard);
    if (shard == NULL || shard->cluster_id != origin.cluster_id)
        return REFUSE(e, LOCKSTEP_FENCED, "this shard knows no shard %" PRIu32 " with the cluster id %016" PRIx64,
                      origin.shard, origin.cluster_id);

    /* The restore point must precede every effect of a request that was sent after the mark (SH10). */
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
