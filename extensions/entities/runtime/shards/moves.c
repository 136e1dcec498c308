/* SPDX-License-Identifier: Apache-2.0 */
/* moves.c - the steps by which a bucket moves from one shard to another. chunks.c packs and unpacks the rows.
 *
 * The two shards have separate logs, and a bucket must never be served by both. So the giver stops serving it before
 * making the offer, and only the receiver decides whether the move succeeds. The giver keeps its copy until it
 * learns that decision, however long this takes. With a timeout, it could resume serving a bucket that the receiver
 * has already accepted. Each attempt has a new "epoch", by which late and repeated requests are recognized.
 *
 *   giver:      SERVED ─ Give ─> PACKING ─> OFFERED ── Settle ──┬─ taken ────> AWAY
 *                                    ReadChunk │           ^    └─ declined ─> UNPACKING ─> SERVED, with the next epoch
 *                                              v           │
 *   receiver:   AWAY ─────── Import ──────> RECEIVING ─────┴──┬─ taken ────> UNPACKING ─> SERVED
 *                                                             └─ declined ─> AWAY
 *
 * Each reply has the next request, so a relay only carries bytes. Ticks continue with a step that is too large for
 * its command.
 * Rules, defined in server/shards/README.md: SH2 one-owner; SH7 move; SH9 restore-is-fenced. */
#include <inttypes.h>
#include <sys/param.h>
#include <xxhash.h>

#include "extensions/entities/runtime/shards/shards.h"

#define CLOCK_GAP_NS_MAX LOCKSTEP_SECONDS(5)

/* A fingerprint of the plugin's name, version and format. Both ends of a move must have the same one. */
static uint64_t moves_version(const struct entities *e)
{
    const struct lockstep_entities *definition = e->host->definition;
    return XXH3_64bits_withSeed(definition->version, strlen(definition->version),
                                XXH3_64bits(definition->name, strlen(definition->name))) +
           entities_runtime.version.format;
}

static int32_t moves_check_bucket(struct entities *e, uint32_t bucket, uint64_t epoch)
{
    return bucket < BUCKETS && epoch < UINT32_MAX ? 0 : REFUSE(e, LOCKSTEP_MALFORMED, "there is no such bucket");
}

static void bucket_set_hint(struct bucket *bucket, uint64_t shard, uint64_t epoch)
{
    if (epoch >= bucket->hint.epoch) bucket->hint = (struct bucket_owner){.shard = shard, .epoch = epoch};
}

/* --- steps --- */

/* Pack, unpack or delete a bounded amount of the bucket, enter the next state if that work is complete, and store
 * the bucket's record. */
static void moves_advance(struct entities *e, uint32_t number, struct bucket *bucket)
{
    /* A timer would leave before the rewind has reached it, or be adjusted twice. A later tick continues. */
    if (entities_are_rewinding(e)) {
        bucket_store(e, number, bucket);
        return;
    }

    if (bucket->state == BUCKET_STATE_PACKING && chunks_pack(e, number, bucket)) {
        bucket->state = bucket->peer != 0 ? BUCKET_STATE_OFFERED : BUCKET_STATE_AWAY;
        bucket->time_ns = e->time_ns;
        shards_wake_relay(e);
    } else if (bucket->state == BUCKET_STATE_UNPACKING && chunks_unpack(e, number, bucket)) {
        bucket->state = BUCKET_STATE_SERVED;
        bucket->time_ns = e->time_ns;
        if (e->metadata.shard.outbox_bytes != 0) shards_wake_relay(e);
    } else if (bucket->state == BUCKET_STATE_AWAY) {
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

/* Reset a bucket's record for packing or receiving in a new epoch. Chunks of an earlier move must be gone, because
 * the record forgets them. `peer` is the other shard, or 0 if the bucket is packed only to be deleted. */
static void bucket_begin(const struct entities *e, struct bucket *bucket, enum pb_bucket_state state, uint64_t epoch,
                         uint32_t peer)
{
    lk_assert(state == BUCKET_STATE_PACKING || state == BUCKET_STATE_RECEIVING);
    lk_assert(epoch > bucket->epoch);

    *bucket = (struct bucket){.state = (uint8_t)state,
                              .epoch = epoch,
                              .peer = (uint16_t)peer,
                              .hint = bucket->hint,
                              .time_ns = e->time_ns,
                              .layouts = types_hash(e)};
}

/* --- the giver --- */

/* Start moving a bucket to another shard. The request names the epoch that its sender saw, so a delayed copy cannot
 * give the bucket away again after it has come back. */
static int32_t moves_give_one(struct entities *e, struct pb_bucket_owner move)
{
    const uint32_t number = move.bucket;
    const uint64_t epoch = move.epoch, receiver = move.shard;
    int32_t code = moves_check_bucket(e, number, epoch);
    if (code != 0) return code;

    struct bucket bucket = e->shards->buckets[number];
    const struct shard *shard = shards_find(e, receiver);
    if (shard == NULL || shard->status != SHARD_STATUS_ACTIVE || receiver == e->metadata.shard.number)
        return REFUSE(e, LOCKSTEP_NO_RULE, "shard %" PRIu64 " is no other active shard", receiver);
    if (!bucket_is_served(e, number) || bucket.epoch != epoch)
        return REFUSE(e, LOCKSTEP_ABSENT, "this shard does not have bucket %" PRIu32 " in epoch %" PRIu64, number,
                      epoch);

    /* Store the new state before packing, so that the bucket is no longer served (SH7). */
    bucket_begin(e, &bucket, BUCKET_STATE_PACKING, epoch + 1, (uint32_t)receiver);
    bucket_set_hint(&bucket, receiver, bucket.epoch);
    bucket_store(e, number, &bucket);
    moves_advance(e, number, &bucket);
    return 0;
}

/* Start several moves. This is not atomic: if one is rejected, the moves before it continue. */
int32_t moves_give(struct entities *e, struct pb_list moves)
{
    if (moves.count > MOVES_AT_ONCE) return REFUSE(e, LOCKSTEP_TOO_MANY, "give fewer buckets at once");

    int32_t code = shards_check_running(e);

    for (struct pb_bucket_owner move; code == 0 && pb_next(&moves, &move);) code = moves_give_one(e, move);
    return code;
}

int32_t moves_pin(struct entities *e, struct pb_pin_request request)
{
    int32_t code = shards_check_running(e);
    if (code == 0) code = moves_check_bucket(e, request.bucket, 0);
    if (code != 0) return code;

    struct bucket bucket = e->shards->buckets[request.bucket];
    if (!bucket_is_served(e, request.bucket))
        return REFUSE(e, LOCKSTEP_ABSENT, "bucket %" PRIu32 " has moved on; try again", request.bucket);

    bucket.is_pinned = request.pinned;
    bucket_store(e, request.bucket, &bucket);
    return 0;
}

/* Reply with the Import request that carries one chunk to the receiver. The reply is empty if the offer is no longer
 * open. */
int32_t moves_read_chunk(struct entities *e, struct pb_chunk_id id)
{
    int32_t code = shards_check_running(e);
    if (code == 0) code = moves_check_bucket(e, id.bucket, id.epoch);
    if (code != 0) return code;

    const struct bucket *bucket = &e->shards->buckets[id.bucket];
    if (bucket->state != BUCKET_STATE_OFFERED || bucket->epoch != id.epoch) return 0;

    const uint64_t *last = e->metadata.last_numbers;
    id.number = MIN(id.number, bucket->chunk_end);
    (void)REPLY(e, &(struct pb_offer){.origin = shards_origin(e),
                                      .shard = bucket->peer,
                                      .id = id,
                                      .chunks = bucket->chunk_end,
                                      .chunk = chunks_find(e, id.bucket, id.number),
                                      .bytes = bucket->bytes,
                                      .sum = bucket->sum,
                                      .layouts = bucket->layouts,
                                      .version = moves_version(e),
                                      .time_ns = bucket->time_ns,
                                      .jobs = e->metadata.background.last_job,
                                      .incarnations = last[SYSTEM_ROW_SENDER - SYSTEM_ROW_OWN],
                                      .replies = e->metadata.last_reply});
    return shards_reply_step(e, KIND_IMPORT);
}

/* Apply the receiver's decision on the giver: delete the chunks if the bucket was taken, and otherwise unpack them
 * and serve the bucket again. */
int32_t moves_settle(struct entities *e, const struct pb_settlement *settlement)
{
    const enum pb_decline decline = settlement->decline;
    int32_t code = shards_check_origin(e, settlement->origin);
    if (code == 0) code = moves_check_bucket(e, settlement->bucket, settlement->epoch);
    if (code != 0) return code;

    /* A relay may deliver a settlement late or twice. Ignore all but the one for the open offer. */
    struct bucket bucket = e->shards->buckets[settlement->bucket];
    if (bucket.state != BUCKET_STATE_OFFERED || bucket.epoch != settlement->epoch ||
        bucket.peer != settlement->origin.shard || decline >= pb_decline.count)
        return 0;

    bucket.decline = (uint8_t)decline;
    bucket.state = decline == DECLINE_NONE ? BUCKET_STATE_AWAY : BUCKET_STATE_UNPACKING;
    if (decline != DECLINE_NONE) {
        /* The bucket comes back in a new epoch, which overrides every hint that names the receiver. */
        bucket.epoch++;
        bucket_set_hint(&bucket, e->metadata.shard.number, bucket.epoch);
    }

    moves_advance(e, settlement->bucket, &bucket);
    return REPLY(e, &(struct pb_relay_step){.progressed = true});
}

/* --- the receiver --- */

static int32_t import_reply_decision(struct entities *e, const struct pb_offer *offer, enum pb_decline decline)
{
    (void)REPLY(e, &(struct pb_settlement){shards_origin(e), offer->id.bucket, offer->id.epoch, decline});
    return shards_reply_step(e, KIND_SETTLE);
}

static int32_t import_ask_for_chunk(struct entities *e, const struct pb_offer *offer, uint32_t index)
{
    (void)REPLY(e, &(struct pb_chunk_id){offer->id.bucket, offer->id.epoch, index});
    return shards_reply_step(e, KIND_READ_CHUNK);
}

/* Return the reason to decline an offer, or DECLINE_NONE. This is checked again for every chunk, because the shard
 * may be upgraded or fill up during the transfer. */
static enum pb_decline import_decline_reason(struct entities *e, const struct pb_offer *offer,
                                             const struct bucket *bucket)
{
    if (offer->version != moves_version(e) || offer->layouts != types_hash(e)) return DECLINE_VERSION;
    if (offer->time_ns > e->time_ns + CLOCK_GAP_NS_MAX) return DECLINE_CLOCK;

    /* The rows take about twice the bytes of their chunks. */
    uint64_t bytes = 2 * MIN(offer->bytes, UINT64_MAX / 4) - MIN(bucket->bytes, offer->bytes);
    return offer->bytes != 0 && !usage_can_take(e, bytes) ? DECLINE_QUOTA : DECLINE_NONE;
}

/* Continue numbering above the giver's counters, so that new jobs, incarnations and replies cannot collide with
 * imported ones. */
static void import_raise_numbers(struct entities *e, const struct pb_offer *offer)
{
    uint64_t *jobs = &e->metadata.background.last_job;
    uint64_t *incarnations = &e->metadata.last_numbers[SYSTEM_ROW_SENDER - SYSTEM_ROW_OWN];
    const uint64_t highest = UINT64_C(1) << 53; /* no count overflows, whatever the offer says */
    *jobs = MAX(*jobs, MIN(offer->jobs, highest));
    *incarnations = MAX(*incarnations, MIN(offer->incarnations, highest));
    e->metadata.last_reply = MAX(e->metadata.last_reply, MIN(offer->replies, highest));
}

/* Accept or decline the bucket, and reply with the Settle request for the giver. The decision is stored with the
 * epoch, so a repeated offer gets the same answer even if, say, space has been freed since (SH7). */
static int32_t import_decide(struct entities *e, const struct pb_offer *offer, struct bucket *bucket,
                             enum pb_decline decline)
{
    lk_assert(bucket->state == BUCKET_STATE_RECEIVING);
    lk_assert(bucket->epoch == offer->id.epoch);

    bucket->decline = (uint8_t)decline;
    bucket->state = decline == DECLINE_NONE ? BUCKET_STATE_UNPACKING : BUCKET_STATE_AWAY;
    if (decline == DECLINE_NONE) {
        bucket_set_hint(bucket, e->metadata.shard.number, offer->id.epoch);
        import_raise_numbers(e, offer);
    } else {
        bucket_set_hint(bucket, bucket->peer, offer->id.epoch + 1);
    }

    moves_advance(e, offer->id.bucket, bucket);
    return import_reply_decision(e, offer, decline);
}

/* Store a chunk of the current offer, and reply with the request for the next chunk or with the decision. The reply
 * is empty while the decision has to wait. */
static int32_t import_chunk(struct entities *e, const struct pb_offer *offer, struct bucket *bucket)
{
    const uint32_t number = offer->id.bucket;
    enum pb_decline decline = offer->broken ? DECLINE_SKIPPED : import_decline_reason(e, offer, bucket);
    if (decline != DECLINE_NONE) return import_decide(e, offer, bucket, decline);

    /* Accept only the next chunk. Others are duplicates or out of order, and the reply asks for the right one. */
    if (offer->id.number == bucket->chunk_end && offer->id.number < offer->chunks) {
        if (!chunks_are_sound(e, number, offer->chunk)) return import_decide(e, offer, bucket, DECLINE_CORRUPT);
        chunks_append(e, number, bucket, offer->chunk);
    }

    /* The decision waits until log time has reached the giver's, so that time never falls for an entity. */
    if (bucket->chunk_end >= offer->chunks && offer->time_ns <= e->time_ns)
        return import_decide(e, offer, bucket, bucket->sum == offer->sum ? DECLINE_NONE : DECLINE_CORRUPT);

    bucket_store(e, number, bucket);
    return bucket->chunk_end < offer->chunks ? import_ask_for_chunk(e, offer, bucket->chunk_end) : 0;
}

int32_t moves_import(struct entities *e, const struct pb_offer *offer)
{
    const uint32_t number = offer->id.bucket, origin = offer->origin.shard;
    int32_t code = shards_check_origin(e, offer->origin);
    if (code == 0) code = moves_check_bucket(e, number, offer->id.epoch);
    if (code != 0) return code;
    if (offer->shard != e->metadata.shard.number)
        return REFUSE(e, LOCKSTEP_MALFORMED, "the offer is for shard %" PRIu32, offer->shard);

    struct bucket bucket = e->shards->buckets[number];
    /* This offer is from an earlier epoch, so answer "taken". The epoch can only have advanced if the offer was
     * taken, or if the giver has already processed a decline. In the second case the giver ignores this answer. */
    if (offer->id.epoch < bucket.epoch) return import_reply_decision(e, offer, DECLINE_NONE);

    /* The same epoch means a repeated offer, which must get the same decision (SH7). */
    if (offer->id.epoch == bucket.epoch && bucket.peer != origin)
        return REFUSE(e, LOCKSTEP_FENCED, "this shard has another record of the epoch; run `lockstep shard rejoin`");
    if (offer->id.epoch == bucket.epoch && bucket.state != BUCKET_STATE_RECEIVING)
        return import_reply_decision(e, offer, bucket.decline);

    /* A new offer. Chunks from an earlier move must go first, which may take several commands. */
    if (offer->id.epoch > bucket.epoch) {
        if (bucket.state != BUCKET_STATE_AWAY && bucket.state != BUCKET_STATE_OFFERED)
            return REFUSE(e, LOCKSTEP_FENCED, "this shard has the bucket already; run `lockstep shard rejoin`");
        bucket.state = BUCKET_STATE_AWAY; /* this shard's own offer was taken */
        if (!chunks_drop(e, number, &bucket)) {
            bucket_store(e, number, &bucket);
            return import_ask_for_chunk(e, offer, 0);
        }

        bucket_begin(e, &bucket, BUCKET_STATE_RECEIVING, offer->id.epoch, origin);
        bucket_set_hint(&bucket, e->metadata.shard.number, offer->id.epoch);
    }

    return import_chunk(e, offer, &bucket);
}

/* --- SH9: an operator names the owner --- */

/* The named shard keeps its copy of the bucket, or begins an empty bucket, and serves nothing of it before Release.
 * Every other shard deletes its copy. */
int32_t moves_assign(struct entities *e, struct pb_bucket_owner wanted)
{
    const uint32_t number = wanted.bucket;
    const uint64_t epoch = wanted.epoch, owner = wanted.shard;
    int32_t code = shards_check_member(e);
    if (code == 0) code = moves_check_bucket(e, number, epoch);
    if (code != 0) return code;

    struct bucket bucket = e->shards->buckets[number];
    bool is_own = owner == e->metadata.shard.number;
    if (!e->metadata.shard.is_rejoining || shards_find(e, owner) == NULL || epoch <= bucket.epoch)
        return REFUSE(e, LOCKSTEP_NO_RULE, "a bucket is assigned during a rejoin, to a shard, with a higher epoch");

    /* Unfinished work on the bucket's chunks must complete first. The caller retries while the reply says busy. */
    if (is_own && bucket.state == BUCKET_STATE_RECEIVING) bucket.state = BUCKET_STATE_AWAY;
    if (bucket.state == BUCKET_STATE_PACKING || bucket.state == BUCKET_STATE_UNPACKING ||
        (bucket.state == BUCKET_STATE_AWAY && !chunks_drop(e, number, &bucket))) {
        bucket_store(e, number, &bucket);
        return REPLY(e, &(struct pb_assign_response){.busy = true});
    }

    /* A deletion packs the bucket without a peer, after which ticks drop the chunks. */
    if (bucket.state == BUCKET_STATE_SERVED && !is_own)
        bucket_begin(e, &bucket, BUCKET_STATE_PACKING, epoch, 0);
    else
        bucket.state = is_own ? BUCKET_STATE_UNPACKING : BUCKET_STATE_AWAY;

    bucket.epoch = epoch;
    bucket.peer = bucket.decline = 0;
    bucket.is_held = is_own;
    bucket.hint = (struct bucket_owner){.shard = owner, .epoch = epoch};
    bucket_store(e, number, &bucket);
    moves_advance(e, number, &bucket);
    return 0;
}
