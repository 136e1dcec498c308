/* SPDX-License-Identifier: Apache-2.0 */
/* outbox.c - messages from one bucket to another, when the receiver's bucket is elsewhere.
 *
 * A shard cannot change another shard's state atomically. So the sender stores the message as part of its turn, and
 * the server's relay delivers it until the receiver confirms. Messages are numbered, which lets the receiver drop
 * duplicates. The numbers belong to buckets and not to shards, so they stay valid when a bucket moves.
 *
 *   sender's shard:   outbox_add ─> ReadOutbox ─┐          ┌─> Confirm ─> the message is deleted
 *   receiver's shard:                           └─> Deliver ┘
 *
 * Each reply has the next request, so a relay only carries bytes. A *pair* is a sending and a receiving bucket. A
 * system row of the sending bucket counts the pair's sent and confirmed messages, and one of the receiving bucket
 * counts the handled messages. Each unconfirmed message is a system row under its pair and its number.
 * Owns: e->outbox, which follows from the rows.
 * Rule, defined in server/shards/README.md: SH3 exactly-once-in-order. */
#include <sys/param.h>

#include "extensions/entities/runtime/actors/actors.h"

enum {
    BATCH_BYTES = 128 << 10,                       /* a batch of this size takes no further message */
    CONFIRMED_MAX = 4 * OUTBOX_BATCH_MESSAGES_MAX, /* by one command */
};

/* The sender's counters for a pair. The messages numbered confirmed + 1 to sent are in the outbox. */
struct sent {
    uint64_t sent, confirmed;
};

/* --- the counts of a pair. The remainder of a row's number by BUCKETS is the row's bucket. --- */

static uint64_t sent_number(struct bucket_pair pair)
{
    return (uint64_t)pair.to * BUCKETS + pair.from;
}

static uint64_t handled_number(struct bucket_pair pair)
{
    return (uint64_t)pair.from * BUCKETS + pair.to;
}

static uint64_t outbox_number(struct bucket_pair pair, uint64_t seq)
{
    return seq * BUCKETS * BUCKETS + sent_number(pair);
}

/* Read the sender's counters. A pair that has never sent anything has no row, and reads as zeros. */
static struct sent sent_read(const struct entities *e, struct bucket_pair pair)
{
    struct sent sent;
    (void)system_row_read(&e->background, SYSTEM_ROW_SENT, NUMBER_KEY(sent_number(pair)), &sent, sizeof sent);
    return sent;
}

uint64_t handled_read(const struct entities *e, struct bucket_pair pair)
{
    uint64_t handled;
    (void)system_row_read(&e->background, SYSTEM_ROW_HANDLED, NUMBER_KEY(handled_number(pair)), &handled,
                          sizeof handled);
    return handled;
}

void handled_write(struct entities *e, struct bucket_pair pair, uint64_t handled)
{
    system_row_write(&e->background, SYSTEM_ROW_HANDLED, NUMBER_KEY(handled_number(pair)), &handled, sizeof handled);
}

/* Update the bitmap of pairs with unconfirmed messages. The bitmap is not covered by the undo log, so a dry run must
 * leave it alone. */
static void outbox_mark(struct entities *e, struct bucket_pair pair, bool has_messages)
{
    struct outbox *outbox = e->outbox;
    lk_assert(pair.from < BUCKETS && pair.to < BUCKETS);

    uint64_t *word = &outbox->pairs[pair.to][pair.from / 64];
    uint64_t bit = UINT64_C(1) << pair.from % 64;
    if (e->is_dry_run || has_messages == ((*word & bit) != 0)) return;

    lk_assert(has_messages || outbox->pair_counts[pair.to] > 0);
    *word ^= bit;
    if (outbox->pair_counts[pair.to] == 0) outbox->since_ns[pair.to] = e->time_ns;
    outbox->pair_counts[pair.to] += has_messages ? 1u : -1u;
}

static void sent_write(struct entities *e, struct bucket_pair pair, struct sent sent)
{
    system_row_write(&e->background, SYSTEM_ROW_SENT, NUMBER_KEY(sent_number(pair)), &sent, sizeof sent);
    outbox_mark(e, pair, sent.sent != sent.confirmed);
}

void outbox_account(struct entities *e, const struct row *head, const char *key, const void *record, int sign)
{
    struct sent sent = {0};
    uint64_t number = 0;

    if (head->type == SYSTEM_ROW_OUTBOX) {
        if (sign > 0 && e->metadata.shard.outbox_bytes == 0) shards_wake_relay(e);
        e->metadata.shard.outbox_bytes += (uint64_t)sign * row_bytes(head);
        if (sign > 0)
            e->metadata.caused++;
        else
            e->metadata.settled++;
    } else if (head->type == SYSTEM_ROW_SENT) {
        memcpy(&number, key, MIN(sizeof number, head->key_bytes));
        memcpy(&sent, record, MIN(sizeof sent, head->record_bytes));
        outbox_mark(e, (struct bucket_pair){number % BUCKETS, number / BUCKETS % BUCKETS},
                    sign > 0 && sent.sent != sent.confirmed);
    }
}

void outbox_restore(struct entities *e)
{
    /* There can be a million pairs, but usually few messages, which name their pairs too. A bucket that is being
     * unpacked may have a pair's counts and still lack its messages. */
    const bool has_fewer_messages =
        rows_count(e->system_rows, SYSTEM_ROW_OUTBOX) < rows_count(e->system_rows, SYSTEM_ROW_SENT);

    for (uint32_t from = 0; from < BUCKETS; from++) {
        const bool is_whole = e->shards->buckets[from].state == BUCKET_STATE_SERVED;
        const uint8_t type = has_fewer_messages && is_whole ? SYSTEM_ROW_OUTBOX : SYSTEM_ROW_SENT;

        struct row_cursor cursor = {.bucket = from};
        for (struct slot slot; rows_next(e->system_rows, type, &cursor, from + 1, &slot);) {
            uint64_t number;
            memcpy(&number, slot.key, sizeof number);

            const struct bucket_pair pair = {from, number / BUCKETS % BUCKETS};
            const struct sent sent = sent_read(e, pair);
            outbox_mark(e, pair, sent.sent != sent.confirmed);
            e->host->progress(e->host->context);
        }
    }
}

/* --- sending --- */

struct bucket_pair envelope_pair(const struct envelope *envelope)
{
    return (struct bucket_pair){address_bucket(&envelope->from), address_bucket(&envelope->to)};
}

bool outbox_must_take(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->from.bytes == 0) return false;

    struct bucket_pair pair = envelope_pair(envelope);
    if (pair.from == pair.to) return false;
    if (!bucket_is_served(e, pair.to) || e->shards->delays_all) return true;

    /* The receiver is local, but may have moved here recently. A direct delivery must not overtake messages that are
     * still in the outbox (Y7). */
    struct sent sent = e->metadata.shard.outbox_bytes != 0 ? sent_read(e, pair) : (struct sent){0};
    return sent.sent != sent.confirmed;
}

void outbox_add(struct entities *e, const struct envelope *envelope, struct slice message)
{
    struct bucket_pair pair = envelope_pair(envelope);
    lk_assert(pair.from != pair.to); /* messages within a bucket are always local */

    struct sent sent = sent_read(e, pair);
    sent.sent++;
    sent_write(e, pair, sent);

    struct slice text = slice_between(
        e->scratch.outbox, message_format_carried(e, e->scratch.outbox, envelope, e->cause->messages, message));
    struct row head = {.type = SYSTEM_ROW_OUTBOX, .key_bytes = sizeof(uint64_t), .record_bytes = (uint32_t)text.size};
    system_row_write(&e->background, SYSTEM_ROW_OUTBOX, NUMBER_KEY(outbox_number(pair, sent.sent)), text.data,
                     text.size);

    outbox_account(e, &head, NULL, NULL, 1);
    e->metadata.caused--; /* the sender's turn has counted the message */
}

/* --- a batch for one shard --- */

/* Add the unconfirmed messages of a pair to the reply. Returns false if the batch is full. */
static bool outbox_read_pair(struct entities *e, struct bucket_pair pair, bool describes, uint32_t *count)
{
    const struct sent sent = sent_read(e, pair);
    for (uint64_t seq = sent.confirmed + 1; seq <= sent.sent; seq++) {
        const struct row *row = system_row_find(e, SYSTEM_ROW_OUTBOX, NUMBER_KEY(outbox_number(pair, seq))).row;
        if (row == NULL) return true;

        struct address addresses[2];
        struct pb_carried_message message = {.number = seq, .content = {row_record(row), row->record_bytes}};
        if (describes) message.description = message_describe_carried(message.content, addresses);
        (void)REPLY(e, &(struct pb_batch){.messages = PB_ITEMS(&message, 1)});

        (*count)++;
        if (*count == OUTBOX_BATCH_MESSAGES_MAX || e->reply_end - e->reply >= BATCH_BYTES) return false;
    }
    return true;
}

/* Add the messages for one receiving bucket to the reply. Returns false if the batch is full. */
static bool outbox_read_receiver(struct entities *e, uint32_t to, const struct pb_read_outbox_request *request,
                                 uint32_t *count)
{
    const uint32_t first = request->start / BUCKETS % BUCKETS;
    const uint64_t *words = e->outbox->pairs[to];

    /* Rotate both the words and their bits, so that the scan starts at the sender `first`. */
    for (uint32_t i = 0; i < BUCKETS / 64; i++) {
        const uint32_t at = (first / 64 + i) % (BUCKETS / 64);
        const uint32_t shift = first % 64;
        const uint64_t rotated = words[at] >> shift | words[at] << (-shift % 64);

        for (uint64_t bits = rotated; bits != 0; bits &= bits - 1) {
            uint32_t from = at * 64 + ((uint32_t)__builtin_ctzll(bits) + shift) % 64;
            if (bucket_is_served(e, from) &&
                !outbox_read_pair(e, (struct bucket_pair){from, to}, request->describes, count))
                return false;
        }
    }
    return true;
}

/* The relay chooses where the scan starts, so that busy pairs cannot starve the others. */
int32_t outbox_read(struct entities *e, const struct pb_read_outbox_request *request)
{
    const uint64_t shard = request->shard, start = request->start;
    uint32_t count = 0;
    int32_t code = shards_check_running(e);
    if (code != 0) return code;

    for (uint32_t i = 0; i < BUCKETS; i++) {
        uint32_t to = (uint32_t)((start + i) % BUCKETS);
        if (e->outbox->pair_counts[to] == 0 || e->shards->buckets[to].hint.shard != shard) continue;
        if (!outbox_read_receiver(e, to, request, &count)) break;
    }
    if (count == 0) return 0;

    (void)REPLY(e, &(struct pb_batch){.origin = shards_origin(e)});
    return shards_reply_step(e, KIND_DELIVER);
}

/* --- confirmations --- */

/* Delete the pair's messages up to the number `handled`, and subtract them from *budget. If the budget runs out, the
 * rest stay in the outbox. That is safe: they are sent again, dropped as duplicates, and confirmed again. */
static void outbox_confirm_pair(struct entities *e, struct bucket_pair pair, uint64_t handled, uint32_t *budget)
{
    struct sent sent = sent_read(e, pair);
    if (handled <= sent.confirmed || sent.confirmed >= sent.sent) return;

    for (; sent.confirmed < MIN(handled, sent.sent) && *budget > 0; --*budget) {
        sent.confirmed++;
        struct slot slot = system_row_find(e, SYSTEM_ROW_OUTBOX, NUMBER_KEY(outbox_number(pair, sent.confirmed)));
        if (slot.row != NULL) outbox_account(e, slot.row, NULL, NULL, -1);
        rows_remove(e->system_rows, &slot);
    }

    sent_write(e, pair, sent);
    e->outbox->since_ns[pair.to] = e->time_ns;
}

static struct bucket_pair outbox_pair_of(const struct pb_pair_count *count)
{
    return (struct bucket_pair){count->from % BUCKETS, count->to % BUCKETS};
}

/* Apply the receiver's reply to a batch: delete the handled messages, and learn the new owners of buckets that have
 * moved. The response says whether anything changed, so that the relay pauses instead of spinning on a receiver that
 * accepts nothing. */
int32_t outbox_confirm(struct entities *e, const struct pb_confirmation *confirmation)
{
    uint32_t budget = CONFIRMED_MAX;
    struct pb_list pairs = confirmation->pairs, moved = confirmation->moved;
    bool has_news = false;

    int32_t code = shards_check_origin(e, confirmation->origin);
    if (code != 0) return code;
    if (pairs.count + moved.count > OUTBOX_BATCH_MESSAGES_MAX)
        return REFUSE(e, LOCKSTEP_TOO_MANY, "no batch has so many pairs");

    for (struct pb_bucket_owner owner; pb_next(&moved, &owner);) {
        has_news |= owner.epoch > e->shards->buckets[owner.bucket % BUCKETS].hint.epoch;
        shards_hint(e, owner.bucket % BUCKETS, (struct bucket_owner){.shard = owner.shard, .epoch = owner.epoch});
    }

    /* A sending bucket that has moved on took its outbox along. Its new shard will resend the messages, and get its
     * own confirmation. */
    for (struct pb_pair_count count; pb_next(&pairs, &count);)
        if (bucket_is_served(e, count.from % BUCKETS))
            outbox_confirm_pair(e, outbox_pair_of(&count), count.handled, &budget);

    return REPLY(e, &(struct pb_relay_step){.progressed = has_news || budget < CONFIRMED_MAX});
}

/* --- SH9: the counts after a restore --- */

int32_t outbox_list_counts(struct entities *e, struct pb_bucket_range range)
{
    const uint32_t own = range.first;
    if (own >= BUCKETS || range.count > 1) return REFUSE(e, LOCKSTEP_MALFORMED, "name a single bucket, from 0 to 1023");
    if (rows_count_in_bucket(e->system_rows, own) == 0) return 0;

    for (uint32_t other = 0; other < BUCKETS; other++) {
        const struct sent sent = sent_read(e, (struct bucket_pair){own, other});
        const struct pb_pair_count out = {own, other, sent.sent, sent.confirmed, 0};
        const struct pb_pair_count in = {other, own, 0, 0, handled_read(e, (struct bucket_pair){other, own})};

        if (out.sent != 0) (void)REPLY(e, &(struct pb_pair_counts){PB_ITEMS(&out, 1)});
        if (in.handled != 0) (void)REPLY(e, &(struct pb_pair_counts){PB_ITEMS(&in, 1)});
    }
    return 0;
}

/* After a restore, the two ends of a pair may disagree. Raise the local counts to the given ones, and reply with the
 * number of pairs that are done. */
int32_t outbox_raise_counts(struct entities *e, struct pb_list pairs)
{
    uint32_t budget = CONFIRMED_MAX, done = 0;
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;
    if (!e->metadata.shard.is_rejoining) return REFUSE(e, LOCKSTEP_NO_RULE, "counts are raised only during a rejoin");

    for (struct pb_pair_count count; done < OUTBOX_BATCH_MESSAGES_MAX && pb_next(&pairs, &count); done++) {
        const struct bucket_pair pair = outbox_pair_of(&count);
        if (e->shards->buckets[pair.to].state == BUCKET_STATE_SERVED && count.handled > handled_read(e, pair))
            handled_write(e, pair, count.handled);

        if (e->shards->buckets[pair.from].state != BUCKET_STATE_SERVED || count.sent <= sent_read(e, pair).sent)
            continue;
        outbox_confirm_pair(e, pair, count.sent, &budget);
        if (budget == 0) break;
        sent_write(e, pair, (struct sent){count.sent, count.sent});
    }

    return REPLY(e, &(struct pb_raise_counts_response){done});
}
