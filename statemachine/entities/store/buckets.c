/* SPDX-License-Identifier: Apache-2.0 */
/* buckets.c - see buckets.h. Owns: e->shards.
 * Rules, worded in README.md: SH2 one-owner; SH9 restore-is-fenced. */
#include "statemachine/entities/store/buckets.h"

#include <inttypes.h>
#include <stdio.h>

static bool bucket_is_busy(const struct bucket *bucket)
{
    if (bucket->state == BUCKET_PACKING || bucket->state == BUCKET_UNPACKING) return true;
    return bucket->state == BUCKET_AWAY && bucket->chunk_first != bucket->chunk_end;
}

void bucket_remember(struct shards *shards, uint32_t number, const struct bucket *bucket)
{
    lk_assert(bucket->state < BUCKET_STATES);
    lk_assert(bucket->chunk_first <= bucket->chunk_end);
    shards->busy_count += (uint32_t)(bucket_is_busy(bucket) - bucket_is_busy(&shards->buckets[number]));
    shards->buckets[number] = *bucket;
    shards->is_published = false;
    shards->map.owners[number] = bucket->hint;
}

void bucket_store(struct entities *e, uint32_t number, const struct bucket *bucket)
{
    lk_assert(number < BUCKETS);
    lk_assert(!e->is_dry_run);                                    /* the copy could not be undone */
    lk_assert(bucket->epoch >= e->shards->buckets[number].epoch); /* SH2 */
    system_row_write(e, SYSTEM_ROW_BUCKET, NUMBER_KEY(number), bucket, sizeof *bucket);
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
    return number <= map->last && map->shards[number].status != SHARD_UNKNOWN ? &map->shards[number] : NULL;
}

void shards_wake_relay(struct entities *e)
{
    if (e->events != NULL) e->events->event(e->events, ".relay", strlen(".relay"), "", 0);
}

/* --- refusals --- */

int32_t shards_refuse_fenced(struct entities *e)
{
    return REFUSE(e, LOCKSTEP_FENCED,
                  "shard %" PRIu64 " was restored or recovered, and waits for `lockstep shard rejoin` to end",
                  e->metadata.shard.number);
}

static int32_t shards_redirect(struct entities *e, uint64_t shard, const char *thing)
{
    e->reply_end =
        e->reply + sprintf(e->reply, "shard %" PRIu64 " at %s has %s", shard, shards_find(e, shard)->endpoints, thing);
    e->has_refusal_text = true;
    return LOCKSTEP_MOVED;
}

int32_t shards_refuse_bucket(struct entities *e, uint32_t number)
{
    const struct bucket *bucket = &e->shards->buckets[number];
    char thing[96];
    if (shards_are_fenced(e) || bucket->is_held) return shards_refuse_fenced(e);
    sprintf(thing, "bucket %" PRIu32 " in epoch %" PRIu64 "%s", number, bucket->hint.epoch,
            bucket->state != BUCKET_AWAY && bucket->state != BUCKET_SERVED ? REDIRECT_IS_MOVING : "");
    return shards_redirect(e, bucket->hint.shard, thing);
}

int32_t bucket_check_served(struct entities *e, uint32_t number)
{
    if (e->shards == NULL) return 0;
    bool is_in_epoch = e->named_epoch > UINT32_MAX || e->named_epoch == e->shards->buckets[number].epoch;
    return is_in_epoch && bucket_is_served(e, number) ? 0 : shards_refuse_bucket(e, number);
}

int32_t shards_check_fence(struct entities *e)
{
    return shards_are_fenced(e) ? shards_refuse_fenced(e) : 0;
}

int32_t shards_check_dead_letter(struct entities *e, uint64_t number)
{
    uint64_t shard = number / DEAD_LETTERS_OF_A_SHARD + 1;
    if (e->shards == NULL || shard == e->metadata.shard.number || shards_find(e, shard) == NULL) return 0;
    return shards_redirect(e, shard, "this dead letter");
}

int32_t shards_check_member(struct entities *e)
{
    return e->shards != NULL ? 0 : REFUSE(e, LOCKSTEP_NO_RULE, "this cluster is no shard; see `lockstep shard add`");
}

int32_t shards_check_running(struct entities *e)
{
    int32_t code = shards_check_member(e);
    if (code == 0) code = shards_check_fence(e);
    if (code != 0 || !e->metadata.shard.is_paused) return code;
    return REFUSE(e, LOCKSTEP_FENCED, "the shards are paused; `lockstep shard resume` ends the pause");
}

/* --- the relay's commands begin with their origin: the shard whose machine wrote them, and its cluster id --- */

char *shards_format_origin(const struct entities *e, char *to, const char *verb)
{
    return to + sprintf(to, "%s %" PRIu64 " %" PRIu64, verb, e->metadata.shard.number, e->cluster_id);
}

int32_t shards_read_origin(struct entities *e, struct scan *scan, uint32_t *ret_shard)
{
    uint64_t number = word_to_number(scan_word(scan)), cluster_id = word_to_number(scan_word(scan));
    int32_t code = shards_check_running(e);
    if (code != 0) return code;
    const struct shard *shard = shards_find(e, number);
    if (shard == NULL || shard->cluster_id != cluster_id)
        return REFUSE(e, LOCKSTEP_FENCED, "this shard knows no shard %" PRIu64 " with the cluster id %016" PRIx64,
                      number, cluster_id);
    *ret_shard = (uint32_t)number;
    return 0;
}
