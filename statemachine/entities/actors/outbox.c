/* SPDX-License-Identifier: Apache-2.0 */
/* outbox.c - messages from one bucket to another, when the receiver's bucket is elsewhere.
 *
 *   sender's shard:   outbox_add ─> query .outbox ─┐                  ┌─> command .confirm ─> the message is deleted
 *   receiver's shard:                              └─> command .deliver
 *
 * Each reply is the text of the next request, so a relay only carries texts. A *pair* is a sending and a receiving bucket. A
 * system row of the sending bucket counts the pair's sent and confirmed messages, and one of the receiving bucket counts the
 * handled messages. Each unconfirmed message is a system row under its pair and its number.
 * Owns: e->outbox, which follows from the rows.
 * Rules, worded in README.md: SH3 exactly-once-in-order; SH4 local-is-immediate; SH6 full-shard. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/entities/actors/actors.h"

enum {
    HOPS_MAX = 10000,
    BATCH_BYTES = 128 << 10,                       /* a batch of this size takes no further message */
    CONFIRMED_MAX = 4 * OUTBOX_BATCH_MESSAGES_MAX, /* by one command */
};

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

static struct sent sent_read(const struct entities *e, struct bucket_pair pair)
{
    struct sent sent;
    (void)system_row_read(e, SYSTEM_ROW_SENT, NUMBER_KEY(sent_number(pair)), &sent, sizeof sent);
    return sent;
}

uint64_t handled_read(const struct entities *e, struct bucket_pair pair)
{
    uint64_t handled;
    (void)system_row_read(e, SYSTEM_ROW_HANDLED, NUMBER_KEY(handled_number(pair)), &handled, sizeof handled);
    return handled;
}

void handled_write(struct entities *e, struct bucket_pair pair, uint64_t handled)
{
    system_row_write(e, SYSTEM_ROW_HANDLED, NUMBER_KEY(handled_number(pair)), &handled, sizeof handled);
}

static void outbox_mark(struct entities *e, struct bucket_pair pair, bool has_messages)
{
    struct outbox *outbox = e->outbox;
    lk_assert(pair.from < BUCKETS && pair.to < BUCKETS);
    uint64_t *word = &outbox->pairs[pair.to][pair.from / 64], bit = UINT64_C(1) << pair.from % 64;
    if (e->is_dry_run || has_messages == ((*word & bit) != 0)) return;
    lk_assert(has_messages || outbox->pair_counts[pair.to] > 0);
    *word ^= bit;
    if (outbox->pair_counts[pair.to] == 0) outbox->since_ns[pair.to] = e->time_ns;
    outbox->pair_counts[pair.to] += has_messages ? 1u : -1u;
}

static void sent_write(struct entities *e, struct bucket_pair pair, struct sent sent)
{
    system_row_write(e, SYSTEM_ROW_SENT, NUMBER_KEY(sent_number(pair)), &sent, sizeof sent);
    outbox_mark(e, pair, sent.sent != sent.confirmed);
}

void outbox_account(struct entities *e, const struct row *head, const char *key, const void *record, int sign)
{
    struct sent sent = {0};
    uint64_t number = 0;
    if (head->type == SYSTEM_ROW_OUTBOX) {
        if (sign > 0 && e->metadata.shard.outbox_bytes == 0) shards_wake_relay(e);
        e->metadata.shard.outbox_bytes += (uint64_t)sign * row_bytes(head);
        *(sign > 0 ? &e->metadata.caused : &e->metadata.settled) += 1;
    } else if (head->type == SYSTEM_ROW_SENT) {
        memcpy(&number, key, MIN(sizeof number, head->key_bytes));
        memcpy(&sent, record, MIN(sizeof sent, head->record_bytes));
        outbox_mark(e, (struct bucket_pair){number % BUCKETS, number / BUCKETS % BUCKETS},
                    sign > 0 && sent.sent != sent.confirmed);
    }
}

static void outbox_restore_pair(void *e, const struct row *row)
{
    outbox_account(e, row, row_key(row), row_record(row), 1);
}

void outbox_restore(struct entities *e)
{
    rows_each(e->system_rows, SYSTEM_ROW_SENT, outbox_restore_pair, e);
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
    struct sent sent = e->metadata.shard.outbox_bytes != 0 ? sent_read(e, pair) : (struct sent){0};
    return sent.sent != sent.confirmed;
}

void outbox_add(struct entities *e, const struct envelope *envelope, struct word message)
{
    struct bucket_pair pair = envelope_pair(envelope);
    lk_assert(pair.from != pair.to); /* SH4 */
    struct sent sent = sent_read(e, pair);
    sent.sent++;
    sent_write(e, pair, sent);
    /* Y39: a hop counts as so many messages that a cycle ends after HOPS_MAX hops. */
    uint64_t caused = e->cause->messages + e->metadata.limits.messages / HOPS_MAX;
    struct word text =
        word_between(e->scratch.outbox, message_format_carried(e, e->scratch.outbox, envelope, caused, message));
    struct row head = {.type = SYSTEM_ROW_OUTBOX, .key_bytes = sizeof(uint64_t), .record_bytes = (uint32_t)text.bytes};
    system_row_write(e, SYSTEM_ROW_OUTBOX, NUMBER_KEY(outbox_number(pair, sent.sent)), text.text, text.bytes);
    outbox_account(e, &head, NULL, NULL, 1);
    e->metadata.caused--; /* the sender's turn has counted the message */
}

/* --- .outbox: a batch for one shard --- */

/* Add a line "NUMBER MESSAGE" for each unconfirmed message of a pair. Returns false if the batch is full. */
static bool outbox_read_pair(struct entities *e, struct bucket_pair pair, uint32_t *count)
{
    const struct sent sent = sent_read(e, pair);
    for (uint64_t seq = sent.confirmed + 1; seq <= sent.sent; seq++) {
        const struct word key = NUMBER_KEY(outbox_number(pair, seq));
        const struct row *row = rows_find(e->system_rows, SYSTEM_ROW_OUTBOX, key.text, key.bytes).row;
        if (row == NULL) return true;
        char *to = format_word(format_number(format_word(e->reply_end, "\n"), seq), " ");
        e->reply_end = mempcpy(to, row_record(row), row->record_bytes);
        if (++*count == OUTBOX_BATCH_MESSAGES_MAX || e->reply_end - e->reply >= BATCH_BYTES) return false;
    }
    return true;
}

static bool outbox_read_receiver(struct entities *e, uint32_t to, uint32_t first, uint32_t *count)
{
    const uint64_t *words = e->outbox->pairs[to];
    for (uint32_t i = 0; i < BUCKETS / 64; i++) {
        uint32_t at = (first / 64 + i) % (BUCKETS / 64), shift = first % 64;
        for (uint64_t bits = words[at] >> shift | words[at] << (-shift % 64); bits != 0; bits &= bits - 1) {
            uint32_t from = at * 64 + ((uint32_t)__builtin_ctzll(bits) + shift) % 64;
            if (bucket_is_served(e, from) && !outbox_read_pair(e, (struct bucket_pair){from, to}, count)) return false;
        }
    }
    return true;
}

/* The relay chooses the first pair, so that no pair waits for ever for others. */
int32_t outbox_read(struct entities *e, struct scan *scan)
{
    uint64_t shard = word_to_number(scan_word(scan)), start = word_to_number(scan_word(scan));
    uint32_t count = 0;
    int32_t code = shards_check_running(e);
    if (code != 0) return code;
    e->reply_end = shards_format_origin(e, e->reply, ".deliver");
    for (uint32_t i = 0; i < BUCKETS; i++) {
        uint32_t to = (uint32_t)((start + i) % BUCKETS);
        if (e->outbox->pair_counts[to] == 0 || e->shards->buckets[to].hint.shard != shard) continue;
        if (!outbox_read_receiver(e, to, start / BUCKETS % BUCKETS, &count)) break;
    }
    if (count == 0) e->reply_end = e->reply;
    return 0;
}

/* --- .confirm --- */

/* Delete the messages up to this number, but at most *budget. */
static void outbox_confirm_pair(struct entities *e, struct bucket_pair pair, uint64_t handled, uint32_t *budget)
{
    struct sent sent = sent_read(e, pair);
    if (handled <= sent.confirmed || sent.confirmed >= sent.sent) return;
    for (; sent.confirmed < MIN(handled, sent.sent) && *budget > 0; --*budget) {
        const struct word key = NUMBER_KEY(outbox_number(pair, ++sent.confirmed));
        struct slot slot = rows_find(e->system_rows, SYSTEM_ROW_OUTBOX, key.text, key.bytes);
        if (slot.row != NULL) outbox_account(e, slot.row, NULL, NULL, -1);
        rows_remove(e->system_rows, &slot);
    }
    sent_write(e, pair, sent);
    e->outbox->since_ns[pair.to] = e->time_ns;
}

/* Read a line of three numbers, the first of which is a bucket. Returns the word before them, if there is one. */
static struct word outbox_read_numbers(struct word line, uint64_t ret[3])
{
    struct word name = line.bytes > 0 && line.text[0] > '9' ? word_split(&line, ' ') : word_of("");
    for (size_t i = 0; i < 3; i++) ret[i] = word_to_number(word_split(&line, ' '));
    ret[0] %= BUCKETS;
    return name;
}

/* The reply is empty if the command has changed nothing, and the relay then pauses. */
int32_t outbox_confirm(struct entities *e, struct scan *scan)
{
    uint32_t origin, budget = CONFIRMED_MAX;
    bool has_news = false;
    int32_t code = shards_read_origin(e, scan, &origin);
    if (code != 0) return code;
    struct word lines = scan_rest(scan);
    for (uint32_t i = 0; i < OUTBOX_BATCH_MESSAGES_MAX && lines.bytes > 0; i++) {
        uint64_t n[3];
        if (outbox_read_numbers(word_split(&lines, '\n'), n).bytes > 0) {
            has_news |= n[2] > e->shards->buckets[n[0]].hint.epoch;
            shards_hint(e, (uint32_t)n[0], (struct bucket_owner){.shard = n[1], .epoch = n[2]});
        } else if (bucket_is_served(e, (uint32_t)n[0])) {
            outbox_confirm_pair(e, (struct bucket_pair){(uint32_t)n[0], n[1] % BUCKETS}, n[2], &budget);
        }
    }
    if (has_news || budget < CONFIRMED_MAX) e->reply_end = format_word(e->reply_end, "done");
    return 0;
}

/* --- SH9: the counts after a restore --- */

int32_t outbox_list_counts(struct entities *e, struct scan *scan)
{
    uint32_t own = word_to_number(scan_word(scan)) % BUCKETS;
    for (uint32_t other = 0; other < BUCKETS; other++) {
        const struct sent sent = sent_read(e, (struct bucket_pair){own, other});
        uint64_t handled = handled_read(e, (struct bucket_pair){other, own});
        if (sent.sent != 0 || handled != 0)
            e->reply_end += sprintf(e->reply_end, "%" PRIu32 " %" PRIu64 " %" PRIu64 " %" PRIu64 "\n", other, sent.sent,
                                    sent.confirmed, handled);
    }
    return 0;
}

/* Each line is "handled FROM TO COUNT" or "sent FROM TO COUNT", and raises that count. The reply is the number of lines that
 * were done. */
int32_t outbox_raise_counts(struct entities *e, struct scan *scan)
{
    uint32_t budget = CONFIRMED_MAX, done = 0;
    if (shards_check_member(e) != 0) return LOCKSTEP_NO_RULE;
    if (!e->metadata.shard.is_paused) return REFUSE(e, LOCKSTEP_NO_RULE, "counts are raised only during a pause");
    for (struct word lines = scan_rest(scan); lines.bytes > 0 && done < OUTBOX_BATCH_MESSAGES_MAX; done++) {
        uint64_t n[3];
        bool is_sent = word_is(outbox_read_numbers(word_split(&lines, '\n'), n), "sent");
        const struct bucket_pair pair = {(uint32_t)n[0], n[1] % BUCKETS};
        if (e->shards->buckets[is_sent ? pair.from : pair.to].state != BUCKET_SERVED) continue;
        if (!is_sent && n[2] > handled_read(e, pair)) handled_write(e, pair, n[2]);
        if (!is_sent || n[2] <= sent_read(e, pair).sent) continue;
        outbox_confirm_pair(e, pair, n[2], &budget);
        if (budget == 0) break;
        sent_write(e, pair, (struct sent){n[2], n[2]});
    }
    e->reply_end = format_number(e->reply_end, done);
    return 0;
}
