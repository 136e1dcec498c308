/* SPDX-License-Identifier: Apache-2.0 */
/* moves.c - the steps by which a bucket moves from one shard to another. chunks.c packs and unpacks the rows.
 *
 *   giver:      SERVED ─ .give ─> PACKING ─> OFFERED ─ .settle ─┬─ taken ────> AWAY
 *                                               │ .chunk   ^    └─ declined ─> UNPACKING ─> SERVED, with the next epoch
 *                                               v          │
 *   receiver:   AWAY ─────── .import ──────> RECEIVING ────┴──┬─ taken ────> UNPACKING ─> SERVED
 *                                                             └─ declined ─> AWAY
 *
 * Each reply is the text of the next request, so a relay only carries texts. Ticks go on with a step that is too large for
 * its command.
 * Rules, worded in README.md: SH2 one-owner; SH7 move; SH9 restore-is-fenced. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/entities/shards/shards.h"

#define CLOCK_GAP_NS_MAX LOCKSTEP_SECONDS(5)

/* The line before a chunk. */
struct offer {
    uint64_t shard, bucket, epoch; /* shard: the receiver */
    uint64_t chunk, chunks;        /* chunk == chunks: no chunk follows */
    uint64_t bytes, sum, layouts;  /* as in struct bucket */
    uint64_t version;              /* a hash of the machine's name and version, and of its runtime's format */
    uint64_t time_ns;
    uint64_t jobs, incarnations, replies; /* the giver's last numbers, so that none is used twice in the bucket */
};
LOCKSTEP_LAYOUT(offer, shard, bucket, epoch, chunk, chunks, bytes, sum, layouts, version, time_ns, jobs, incarnations,
                replies);

static uint64_t moves_version(const struct entities *e)
{
    const struct lockstep_entities *definition = e->host->definition;
    return XXH3_64bits_withSeed(definition->version, strlen(definition->version),
                                XXH3_64bits(definition->name, strlen(definition->name))) +
           entities_runtime.version.format;
}

/* Read "BUCKET EPOCH NUMBER". */
static int32_t moves_read(struct entities *e, struct scan *scan, uint32_t *ret_bucket, uint64_t *ret_epoch,
                          uint64_t *ret_number)
{
    uint64_t bucket = word_to_number(scan_word(scan));
    *ret_epoch = word_to_number(scan_word(scan));
    *ret_number = word_to_number(scan_word(scan));
    *ret_bucket = bucket % BUCKETS;
    return bucket < BUCKETS && *ret_epoch < UINT32_MAX ? 0 : REFUSE(e, LOCKSTEP_MALFORMED, "there is no such bucket");
}

static void bucket_set_hint(struct bucket *bucket, uint64_t shard, uint64_t epoch)
{
    if (epoch >= bucket->hint.epoch) bucket->hint = (struct bucket_owner){.shard = shard, .epoch = epoch};
}

/* --- steps --- */

/* Do one bounded step of the bucket's state, and store the bucket. */
static void moves_advance(struct entities *e, uint32_t number, struct bucket *bucket)
{
    if (bucket->state == BUCKET_PACKING && chunks_pack(e, number, bucket)) {
        bucket->state = bucket->peer != 0 ? BUCKET_OFFERED : BUCKET_AWAY;
        bucket->time_ns = e->time_ns;
        shards_wake_relay(e);
    } else if (bucket->state == BUCKET_UNPACKING && chunks_unpack(e, number, bucket)) {
        bucket->state = BUCKET_SERVED;
        bucket->time_ns = e->time_ns;
        if (e->metadata.shard.outbox_bytes != 0) shards_wake_relay(e);
    } else if (bucket->state == BUCKET_AWAY) {
        (void)chunks_drop(e, number, bucket);
    }
    bucket_store(e, number, bucket);
}

void moves_step(struct entities *e)
{
    uint32_t number = shards_first_busy(e);
    struct bucket bucket = e->shards->buckets[number];
    moves_advance(e, number, &bucket);
}

/* The bucket goes into a state that adds chunks. It has none now. */
static void bucket_begin(const struct entities *e, struct bucket *bucket, enum bucket_state state, uint64_t epoch,
                         uint32_t peer)
{
    lk_assert(state == BUCKET_PACKING || state == BUCKET_RECEIVING);
    lk_assert(epoch > bucket->epoch);
    *bucket = (struct bucket){.state = (uint8_t)state,
                              .epoch = epoch,
                              .peer = peer,
                              .hint = bucket->hint,
                              .time_ns = e->time_ns,
                              .layouts = types_hash(e)};
}

/* --- the giver --- */

static int32_t moves_give_one(struct entities *e, struct scan *scan)
{
    uint32_t number;
    uint64_t epoch, receiver;
    int32_t code = shards_check_running(e);
    if (code == 0) code = moves_read(e, scan, &number, &epoch, &receiver);
    if (code != 0) return code;
    struct bucket bucket = e->shards->buckets[number];
    const struct shard *shard = shards_find(e, receiver);
    if (shard == NULL || shard->status != SHARD_ACTIVE || receiver == e->metadata.shard.number)
        return REFUSE(e, LOCKSTEP_NO_RULE, "shard %" PRIu64 " is no other active shard", receiver);
    if (!bucket_is_served(e, number) || bucket.epoch != epoch)
        return REFUSE(e, LOCKSTEP_ABSENT, "this shard does not have bucket %" PRIu32 " in epoch %" PRIu64, number,
                      epoch);
    bucket_begin(e, &bucket, BUCKET_PACKING, epoch + 1, (uint32_t)receiver);
    bucket_set_hint(&bucket, receiver, bucket.epoch);
    bucket_store(e, number, &bucket);
    moves_advance(e, number, &bucket);
    return 0;
}

/* The buckets before a refused one stay given. */
int32_t moves_give(struct entities *e, struct scan *scan)
{
    int32_t code = moves_give_one(e, scan);
    for (unsigned count = 1; code == 0 && !scan_is_at_end(scan); count++)
        code = count < MOVES_AT_ONCE ? moves_give_one(e, scan)
                                     : REFUSE(e, LOCKSTEP_TOO_MANY, "give fewer buckets at once");
    return code;
}

int32_t moves_read_chunk(struct entities *e, struct scan *scan)
{
    uint32_t number;
    uint64_t epoch, index;
    int32_t code = shards_check_running(e);
    if (code == 0) code = moves_read(e, scan, &number, &epoch, &index);
    if (code != 0) return code;
    const struct bucket *bucket = &e->shards->buckets[number];
    if (bucket->state != BUCKET_OFFERED || bucket->epoch != epoch) return 0;
    const uint64_t *last = e->metadata.last_numbers;
    const struct offer offer = {.shard = bucket->peer,
                                .bucket = number,
                                .epoch = epoch,
                                .chunk = MIN(index, bucket->chunk_end),
                                .chunks = bucket->chunk_end,
                                .bytes = bucket->bytes,
                                .sum = bucket->sum,
                                .layouts = bucket->layouts,
                                .version = moves_version(e),
                                .time_ns = bucket->time_ns,
                                .jobs = last[SYSTEM_ROW_JOB - SYSTEM_ROW_FIRST],
                                .incarnations = last[SYSTEM_ROW_SENDER - SYSTEM_ROW_FIRST],
                                .replies = e->metadata.last_reply};
    char *to = format_record(format_word(shards_format_origin(e, e->reply, ".import"), " "), &offer_layout, &offer);
    const struct word chunk = chunks_find(e, number, (uint32_t)offer.chunk);
    e->reply_end = mempcpy(format_word(to, "\n"), chunk.text, chunk.bytes);
    return 0;
}

int32_t moves_settle(struct entities *e, struct scan *scan)
{
    uint32_t origin, number;
    uint64_t epoch, decline;
    int32_t code = shards_read_origin(e, scan, &origin);
    if (code == 0) code = moves_read(e, scan, &number, &epoch, &decline);
    if (code != 0) return code;
    struct bucket bucket = e->shards->buckets[number];
    if (bucket.state != BUCKET_OFFERED || bucket.epoch != epoch || bucket.peer != origin || decline >= DECLINES)
        return 0;
    bucket.decline = (uint8_t)decline;
    bucket.state = decline == DECLINE_NONE ? BUCKET_AWAY : BUCKET_UNPACKING;
    if (decline != DECLINE_NONE) bucket_set_hint(&bucket, e->metadata.shard.number, ++bucket.epoch);
    moves_advance(e, number, &bucket);
    e->reply_end = format_word(e->reply_end, "done");
    return 0;
}

/* --- the receiver --- */

static int32_t import_reply_decision(struct entities *e, const struct offer *offer, enum decline decline)
{
    e->reply_end = shards_format_origin(e, e->reply, ".settle");
    e->reply_end += sprintf(e->reply_end, " %" PRIu64 " %" PRIu64 " %d", offer->bucket, offer->epoch, (int)decline);
    return 0;
}

static int32_t import_ask_for_chunk(struct entities *e, const struct offer *offer, uint32_t index)
{
    e->reply_end += sprintf(e->reply, ".chunk %" PRIu64 " %" PRIu64 " %" PRIu32, offer->bucket, offer->epoch, index);
    return 0;
}

/* Why the offer cannot be taken, as far as that is known before its chunk is stored. */
static enum decline import_judge(struct entities *e, const struct offer *offer, const struct bucket *bucket)
{
    if (offer->version != moves_version(e) || offer->layouts != types_hash(e)) return DECLINE_VERSION;
    if (offer->time_ns > e->time_ns + CLOCK_GAP_NS_MAX) return DECLINE_CLOCK;
    /* The rows take about twice the bytes of their chunks. */
    uint64_t bytes = 2 * MIN(offer->bytes, UINT64_MAX / 4) - MIN(bucket->bytes, offer->bytes);
    return offer->bytes != 0 && !usage_can_take(e, bytes) ? DECLINE_QUOTA : DECLINE_NONE;
}

static void import_raise_numbers(struct entities *e, const struct offer *offer)
{
    uint64_t *jobs = &e->metadata.last_numbers[SYSTEM_ROW_JOB - SYSTEM_ROW_FIRST];
    uint64_t *incarnations = &e->metadata.last_numbers[SYSTEM_ROW_SENDER - SYSTEM_ROW_FIRST];
    const uint64_t highest = UINT64_C(1) << 53; /* no count overflows, whatever the offer says */
    *jobs = MAX(*jobs, MIN(offer->jobs, highest));
    *incarnations = MAX(*incarnations, MIN(offer->incarnations, highest));
    e->metadata.last_reply = MAX(e->metadata.last_reply, MIN(offer->replies, highest));
}

/* SH7: the decision is made once, because the bucket leaves the state RECEIVING, and its epoch stays. */
static int32_t import_decide(struct entities *e, const struct offer *offer, struct bucket *bucket, enum decline decline)
{
    lk_assert(bucket->state == BUCKET_RECEIVING);
    lk_assert(bucket->epoch == offer->epoch);
    bucket->decline = (uint8_t)decline;
    bucket->state = decline == DECLINE_NONE ? BUCKET_UNPACKING : BUCKET_AWAY;
    if (decline == DECLINE_NONE) {
        bucket_set_hint(bucket, e->metadata.shard.number, offer->epoch);
        import_raise_numbers(e, offer);
    } else {
        bucket_set_hint(bucket, bucket->peer, offer->epoch + 1);
    }
    moves_advance(e, (uint32_t)offer->bucket, bucket);
    return import_reply_decision(e, offer, decline);
}

static int32_t import_chunk(struct entities *e, const struct offer *offer, struct bucket *bucket, struct word chunk,
                            bool is_skipped)
{
    const uint32_t number = (uint32_t)offer->bucket;
    enum decline decline = is_skipped ? DECLINE_SKIPPED : import_judge(e, offer, bucket);
    if (decline != DECLINE_NONE) return import_decide(e, offer, bucket, decline);
    if (offer->chunk == bucket->chunk_end && offer->chunk < offer->chunks) {
        if (!chunks_are_sound(e, number, chunk)) return import_decide(e, offer, bucket, DECLINE_CORRUPT);
        chunks_append(e, number, bucket, chunk);
    }
    /* The decision waits until log time has reached the giver's, so that time never falls for an entity. */
    if (bucket->chunk_end >= offer->chunks && offer->time_ns <= e->time_ns)
        return import_decide(e, offer, bucket, bucket->sum == offer->sum ? DECLINE_NONE : DECLINE_CORRUPT);
    bucket_store(e, number, bucket);
    return bucket->chunk_end < offer->chunks ? import_ask_for_chunk(e, offer, bucket->chunk_end) : 0;
}

static int32_t import_read(struct entities *e, struct scan *scan, uint32_t *ret_origin, struct offer *ret,
                           struct word *ret_chunk)
{
    int32_t code = shards_read_origin(e, scan, ret_origin);
    if (code != 0) return code;
    *ret_chunk = scan_rest(scan);
    struct word line = word_split(ret_chunk, '\n');
    struct scan fields = scan_of(line.text, line.bytes, e->why);
    if (!scan_record(&fields, &offer_layout, ret)) return LOCKSTEP_MALFORMED;
    if (ret->bucket >= BUCKETS || ret->epoch >= UINT32_MAX || ret->shard != e->metadata.shard.number)
        return REFUSE(e, LOCKSTEP_MALFORMED, "the offer is for shard %" PRIu64, ret->shard);
    return 0;
}

static int32_t import_take(struct entities *e, struct scan *scan, bool is_skipped)
{
    uint32_t origin;
    struct offer offer;
    struct word chunk;
    int32_t code = import_read(e, scan, &origin, &offer, &chunk);
    if (code != 0) return code;
    const uint32_t number = (uint32_t)offer.bucket;
    struct bucket bucket = e->shards->buckets[number];
    /* A higher epoch exists only if the offer was taken, or if its giver knows the decision. */
    if (offer.epoch < bucket.epoch) return import_reply_decision(e, &offer, DECLINE_NONE);
    if (offer.epoch == bucket.epoch && bucket.peer != origin)
        return REFUSE(e, LOCKSTEP_FENCED, "this shard has another record of the epoch; run `lockstep shard rejoin`");
    if (offer.epoch == bucket.epoch && bucket.state != BUCKET_RECEIVING)
        return import_reply_decision(e, &offer, bucket.decline);
    if (offer.epoch > bucket.epoch) {
        if (bucket.state != BUCKET_AWAY && bucket.state != BUCKET_OFFERED)
            return REFUSE(e, LOCKSTEP_FENCED, "this shard has the bucket already; run `lockstep shard rejoin`");
        bucket.state = BUCKET_AWAY; /* this shard's own offer was taken */
        if (!chunks_drop(e, number, &bucket)) {
            bucket_store(e, number, &bucket);
            return import_ask_for_chunk(e, &offer, 0);
        }
        bucket_begin(e, &bucket, BUCKET_RECEIVING, offer.epoch, origin);
        bucket_set_hint(&bucket, e->metadata.shard.number, offer.epoch);
    }
    return import_chunk(e, &offer, &bucket, chunk, is_skipped);
}

int32_t moves_import(struct entities *e, struct scan *scan)
{
    return import_take(e, scan, false);
}

int32_t moves_import_broken(struct entities *e, struct scan *scan)
{
    return import_take(e, scan, true);
}

/* --- SH9: an operator names the owner --- */

/* The named shard keeps its copy of the bucket, or begins an empty bucket, and serves nothing of it before .resume. Every
 * other shard deletes its copy. */
int32_t moves_assign(struct entities *e, struct scan *scan)
{
    uint32_t number;
    uint64_t epoch, owner;
    int32_t code = shards_check_member(e);
    if (code == 0) code = moves_read(e, scan, &number, &epoch, &owner);
    if (code != 0) return code;
    struct bucket bucket = e->shards->buckets[number];
    bool is_own = owner == e->metadata.shard.number;
    if (!e->metadata.shard.is_paused || shards_find(e, owner) == NULL || epoch <= bucket.epoch)
        return REFUSE(e, LOCKSTEP_NO_RULE, "a bucket is assigned during a pause, to a shard, with a higher epoch");
    if (is_own && bucket.state == BUCKET_RECEIVING) bucket.state = BUCKET_AWAY;
    if (bucket.state == BUCKET_PACKING || bucket.state == BUCKET_UNPACKING ||
        (bucket.state == BUCKET_AWAY && !chunks_drop(e, number, &bucket))) {
        bucket_store(e, number, &bucket);
        e->reply_end = format_word(e->reply_end, "busy");
        return 0;
    }
    if (bucket.state == BUCKET_SERVED && !is_own)
        bucket_begin(e, &bucket, BUCKET_PACKING, epoch, 0);
    else
        bucket.state = is_own ? BUCKET_UNPACKING : BUCKET_AWAY;
    bucket.epoch = epoch;
    bucket.peer = bucket.decline = 0;
    bucket.is_held = is_own;
    bucket.hint = (struct bucket_owner){.shard = owner, .epoch = epoch};
    bucket_store(e, number, &bucket);
    moves_advance(e, number, &bucket);
    return 0;
}
