/* SPDX-License-Identifier: Apache-2.0 */
/* delivery.c - handles a batch from another shard's outbox, and replies with the Confirmation.
 *
 * This is the receiving side of actors/outbox.c. The relay may deliver a batch late or several times, so each "pair"
 * of a sending and a receiving bucket has a count of handled messages. The count changes in the same command as the
 * message's turn, so each message takes effect exactly once. A batch may be handled only in part; the sender keeps
 * whatever is not confirmed, and sends it again.
 *
 * Rule, defined in server/shards/README.md: SH3 exactly-once-in-order. */
#include "extensions/entities/runtime/shards/shards.h"

struct shard_delivery {
    struct slice text; /* of message_format_carried() */
    struct bucket_pair pair;
    uint64_t seq;
    bool is_blamed;
    bool has_filled_state; /* the message's cascade has filled the state, so the message becomes a dead letter */
};

/* Deliver one message, and count it as handled even if it is returned or becomes a dead letter. This may run twice,
 * first as a dry run, so it parses the text itself to set up the cause and the client afresh. */
static void delivery_run(struct entities *e, const void *context)
{
    const struct shard_delivery *delivery = context;
    struct envelope envelope;
    struct slice message;
    (void)message_read_carried(e, delivery->text, &envelope, &message);
    if (delivery->has_filled_state) e->cause->messages = CAUSE_FILLED_STATE;
    cause_match_cascade(e, e->cause);

    lk_assert(bucket_is_served(e, delivery->pair.to));
    handled_write(e, delivery->pair, delivery->seq);
    e->metadata.caused++;
    dispatcher_deliver_kept(e, &envelope, message, delivery->is_blamed);
    dispatcher_drain(e, true);
}

/* Parse a message of the batch into *ret. Returns false if it is malformed, or of a kind that never crosses shards. */
static bool delivery_read(struct entities *e, const struct pb_carried_message *carried, struct shard_delivery *ret)
{
    struct envelope envelope;
    struct slice message;
    ret->seq = carried->number;
    ret->text = carried->content;
    if (!message_read_carried(e, ret->text, &envelope, &message) || envelope.from.bytes == 0) return false;
    ret->pair = envelope_pair(&envelope);

    const struct cause *cause = e->cause;
    ret->has_filled_state =
        usage_is_above_twice(e) && usage_can_take_dead_letters(e) &&
        (cause->messages >= CAUSE_FILLED_STATE || usage_is_too_much_for_one(e, ret->text.size, cause->fan_out));
    return envelope.kind == LOCKSTEP_MESSAGE || envelope.kind == LOCKSTEP_RETURN;
}

/* Confirm the pair's progress to the sender, or tell the sender where the receiving bucket has moved. */
static void delivery_report(struct entities *e, struct bucket_pair pair)
{
    const struct bucket_owner *hint = &e->shards->buckets[pair.to].hint;
    const struct pb_bucket_owner owner = {pair.to, hint->epoch, (uint32_t)hint->shard};
    const struct pb_pair_count count = {.from = pair.from, .to = pair.to, .handled = handled_read(e, pair)};

    if (bucket_is_served(e, pair.to))
        (void)REPLY(e, &(struct pb_confirmation){.pairs = PB_ITEMS(&count, 1)});
    else
        (void)REPLY(e, &(struct pb_confirmation){.moved = PB_ITEMS(&owner, 1)});
}

/* A message that cannot be read ends the batch. No state machine writes such a message. */
int32_t outbox_deliver(struct entities *e, const struct pb_batch *batch)
{
    struct shard_delivery delivery = {.is_blamed = batch->broken};
    struct bucket_pair previous = {BUCKET_NONE, BUCKET_NONE};
    struct pb_list messages = batch->messages;
    struct pb_carried_message carried;

    int32_t code = shards_check_origin(e, batch->origin);
    if (code != 0) return code;

    (void)REPLY(e, &(struct pb_confirmation){.origin = shards_origin(e)});
    for (uint32_t i = 0; i < OUTBOX_BATCH_MESSAGES_MAX && (i == 0 || run_queue_has_budget(e)); i++) {
        if (!pb_next(&messages, &carried) || !delivery_read(e, &carried, &delivery)) break;

        /* A batch groups its messages by pair. Report each pair once, after its last message. */
        if (previous.from != BUCKET_NONE && (previous.from != delivery.pair.from || previous.to != delivery.pair.to))
            delivery_report(e, previous);
        previous = delivery.pair;

        /* Accepting only the next number drops duplicates and keeps the order (SH3). */
        if (!bucket_is_served(e, delivery.pair.to) || delivery.seq != handled_read(e, delivery.pair) + 1) continue;

        /* A full shard leaves the message in the sender's outbox. */
        if (!delivery.has_filled_state && usage_is_above_three_times(e) &&
            run_queue_would_grow(e, delivery_run, &delivery))
            break; /* a dry run may have cost a whole budget; the next batch begins with another pair */
        delivery_run(e, &delivery);
    }

    if (previous.from != BUCKET_NONE) delivery_report(e, previous);
    cause_end(e->cause);
    return shards_reply_step(e, KIND_CONFIRM);
}
