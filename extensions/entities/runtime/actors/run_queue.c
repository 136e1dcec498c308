/* SPDX-License-Identifier: Apache-2.0 */
/* run_queue.c - the messages that a command or a tick has still to handle, and its budget. Owns: e->run_queue, which
 * is empty between commands. The queue's memory grows to the largest command so far, and stays.
 *
 * A handler's messages are appended as it sends them, but are provisional until it returns. The turn then either
 * commits them or withdraws them by truncating the queue, so a failed turn sends nothing.
 *
 * The "budget" limits how long one command can delay all others. It counts turns, sandbox steps and bytes instead of
 * time, because every replica must stop at the same message.
 *
 * queue->count includes the messages already taken, so it is not the queue's length. A turn saves that count at its
 * start, and passes it as `count` to withdraw, sift or commit the messages posted since then.
 *
 * Rules, defined in README.md: Y3 all-or-nothing; Y7 order-of-a-pair; Y25 address-is-no-identity;
 * Y27 work-is-conserved. */
#include <xxhash.h>

#include "extensions/entities/runtime/actors/message.h"

enum {
    MIX_WINDOW = 64,
    /* These limits and metadata.limits.turns form the budget of a command or a tick. They are checked between turns,
     * so the last turn may exceed them. */
    BUDGET_MESSAGES = 2 * LOCKSTEP_MESSAGES_MAX,
    BUDGET_BYTES = 2 * LOCKSTEP_MESSAGES_BYTES_MAX, /* limits queued payloads and state growth separately */
    BUDGET_STEPS = 50000000,
    /* Overwriting a row of an SSTable adds no usage, but takes memory until a flush after the command. */
    BUDGET_WRITTEN_BYTES = 32 << 20,
};

/* Return the envelopes that have not been taken yet, oldest first. The pointer is valid until the next post. */
static struct envelope *run_queue_queued(const struct run_queue *queue, size_t *ret_count)
{
    *ret_count = buffer_count(&queue->envelopes) / sizeof(struct envelope);
    return (void *)(queue->envelopes.memory + queue->envelopes.first);
}

static uint64_t run_queue_written_bytes(const struct entities *e)
{
    return rows_written_bytes(e->rows) + rows_written_bytes(e->system_rows);
}

void run_queue_begin(struct entities *e)
{
    lk_assert(e->has_failed || buffer_count(&e->run_queue->envelopes) == 0);

    if (buffer_count(&e->run_queue->records) != 0) buffer_clear(&e->run_queue->records);
    e->run_queue->count = e->run_queue->turns = e->run_queue->steps = 0;
    cause_end(e->cause); /* forget the previous command's chain of messages */
    e->run_queue->begun_bytes = usage_bytes(e);
    e->run_queue->begun_written_bytes = run_queue_written_bytes(e);
}

/* Whether the command may start another turn. In a dry run the undo log counts as growth, because it takes memory
 * even if the turns only overwrite existing rows. */
bool run_queue_has_budget(const struct entities *e)
{
    const struct run_queue *queue = e->run_queue;
    uint64_t bytes = usage_bytes(e);
    if (e->is_dry_run) bytes += rows_undo_bytes(e->rows) + rows_undo_bytes(e->system_rows);

    if (queue->turns >= e->metadata.limits.turns || queue->steps >= BUDGET_STEPS) return false;
    if (queue->count > BUDGET_MESSAGES || buffer_count(&queue->records) > BUDGET_BYTES) return false;
    if (run_queue_written_bytes(e) - queue->begun_written_bytes >= BUDGET_WRITTEN_BYTES) return false;
    return bytes < queue->begun_bytes + BUDGET_BYTES;
}

void *run_queue_post(struct entities *e, struct envelope *envelope, const void *record)
{
    struct run_queue *queue = e->run_queue;
    uint32_t bytes = envelope->layout->bytes;
    envelope->record_at = (uint32_t)buffer_count(&queue->records);

    uint8_t *copy = buffer_claim(&queue->records, bytes + 1); /* an empty record has an address, too */
    void *place = buffer_claim(&queue->envelopes, sizeof *envelope);
    e->has_failed |= copy == NULL || place == NULL;
    if (e->has_failed) return NULL;

    envelope_copy(place, envelope);
    buffer_commit(&queue->envelopes, sizeof *envelope);
    if (bytes != 0) memcpy(copy, record, bytes);
    buffer_commit(&queue->records, bytes);
    queue->count++;
    return copy;
}

void run_queue_withdraw(struct entities *e, size_t count)
{
    struct run_queue *queue = e->run_queue;
    size_t queued;
    if (queue->count == count) return;

    const struct envelope *envelopes = run_queue_queued(queue, &queued);
    lk_assert(queue->count - count <= queued);
    size_t kept = queued - (queue->count - count);

    buffer_truncate(&queue->records, envelopes[kept].record_at);
    buffer_truncate(&queue->envelopes, kept * sizeof *envelopes);
    queue->count = count;
}

void run_queue_sift(struct entities *e, size_t count,
                    bool (*removes)(struct entities *e, const struct envelope *envelope, const void *record,
                                    void *context),
                    void *context)
{
    struct run_queue *queue = e->run_queue;
    size_t queued;
    if (queue->count == count) return;

    struct envelope *envelopes = run_queue_queued(queue, &queued);
    lk_assert(queue->count - count <= queued);
    size_t kept = queued - (queue->count - count);
    for (size_t i = kept; i < queued; i++)
        if (!removes(e, &envelopes[i], buffer_bytes(&queue->records) + envelopes[i].record_at, context))
            envelopes[kept++] = envelopes[i];

    buffer_truncate(&queue->envelopes, kept * sizeof *envelopes);
    queue->count -= queued - kept;
}

/* Whether anything can come back to the sender: a job's answer, or the message itself if the sender's type has a
 * LOCKSTEP_ON_RETURN handler for it. A handler in any phase counts, because other messages may change the sender's
 * phase before the returned message arrives. */
static bool envelope_can_return(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind != LOCKSTEP_MESSAGE) return envelope->kind == ENVELOPE_JOB;
    for (const struct lockstep_rule *rule = e->types[envelope->from.type].behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == LOCKSTEP_RETURN && strcmp(rule->message->name, envelope->layout->name) == 0) return true;
    return false;
}

void run_queue_commit(struct entities *e, size_t count, bool sender_ends)
{
    size_t queued, sent = e->run_queue->count - count, references = 0;
    if (sent == 0) return;

    struct envelope *end = run_queue_queued(e->run_queue, &queued);
    lk_assert(sent <= queued);
    end += queued;

    e->metadata.caused += sent;
    e->cause->messages += sent;

    /* Bind the messages to incarnations, so that nothing reaches a later entity at the same address (Y25). A control
     * message is bound to its receiver. A message that can return is bound to its sender in two passes: this pass
     * marks it INCARNATION_ENDED, and the second replaces the mark if the sender survives the turn. */
    for (struct envelope *envelope = end - sent; envelope < end; envelope++) {
        if (envelope_can_return(e, envelope)) {
            envelope->incarnation = INCARNATION_ENDED;
            references++;
        } else if (envelope->kind == ENVELOPE_CONTROL) {
            bool exists = entity_exists(e, &envelope->to);
            envelope->incarnation = exists ? sender_hold(e, &envelope->to, 1) : INCARNATION_ENDED;
        }
    }
    if (references == 0 || sender_ends) return;

    /* The sender lives on. Take all references in a single update of its row. */
    uint64_t incarnation = sender_hold(e, &end[-1].from, references);
    for (struct envelope *envelope = end - sent; envelope < end; envelope++)
        if (envelope->kind != ENVELOPE_CONTROL && envelope->incarnation != 0) envelope->incarnation = incarnation;
}

void run_queue_settle(struct entities *e, const struct envelope *envelope, uint64_t copies)
{
    e->metadata.settled += copies;
    if (envelope->incarnation != 0)
        sender_release(e, envelope->kind == LOCKSTEP_MESSAGE ? &envelope->from : &envelope->to, envelope->incarnation,
                       copies);
}

/* For tests: choose a sender and receiver at random, and move their first message to the front. This explores the
 * orders that Y7 allows. */
static void run_queue_mix(const struct entities *e, struct envelope *queued, size_t count)
{
    const uint64_t place[] = {e->position, e->run_queue->turns};
    const uint64_t random = XXH3_64bits_withSeed(place, sizeof place, e->run_queue->mix_seed);
    const size_t window = count < MIX_WINDOW ? count : MIX_WINDOW;
    const struct envelope *pair = &queued[random % window];

    size_t i = 0;
    while (strcmp(queued[i].from.text, pair->from.text) != 0 || strcmp(queued[i].to.text, pair->to.text) != 0) i++;

    struct envelope chosen = queued[i];
    memmove(queued + 1, queued, i * sizeof *queued);
    queued[0] = chosen;
}

/* Prefetch the receivers of the next messages. */
static void run_queue_look_ahead(const struct entities *e, const struct envelope *queued, size_t count)
{
    struct row_name names[MAP_PREFETCH_KEYS_MAX];
    size_t name_count = 0;

    for (size_t i = 0; i < count && i < MAP_PREFETCH_KEYS_MAX; i++) {
        const struct address *to = &queued[i].to;
        if (queued[i].kind == LOCKSTEP_MESSAGE && to->type != TYPE_UNKNOWN)
            names[name_count++] = (struct row_name){e->types[to->type].state.id, address_key(to)};
    }
    if (name_count > 1) rows_prefetch(e->rows, names, name_count);
}

bool run_queue_take(struct entities *e, struct envelope *ret, struct record_capacity *ret_record)
{
    struct run_queue *queue = e->run_queue;
    size_t count;
    if (buffer_count(&queue->envelopes) == 0 || e->has_failed) return false;

    struct envelope *queued = run_queue_queued(queue, &count);
    if (queue->mix_seed != 0) run_queue_mix(e, queued, count);

    const size_t taken_count = queue->count - count;
    if (taken_count % MAP_PREFETCH_KEYS_MAX == 0 && rows_need_prefetch(e->rows)) run_queue_look_ahead(e, queued, count);

    envelope_copy(ret, queued);
    buffer_consume(&queue->envelopes, sizeof *ret);

    /* Copy the record, because the turn may post messages and thereby move the buffer. */
    lk_assert(ret->record_at + ret->layout->bytes <= buffer_count(&queue->records));
    memcpy(ret_record, buffer_bytes(&queue->records) + ret->record_at, ret->layout->bytes);
    return true;
}

/* What a handler does to the state cannot be predicted, and a full state must still accept the commands that shrink
 * it. So the work is really executed, measured, and rolled back. */
bool run_queue_would_grow(struct entities *e, void (*work)(struct entities *e, const void *context),
                          const void *context)
{
    /* The undo covers only the rows, so save the metadata and the budget here. e->cause needs no saving:
     * the work ends with dispatcher_drain(), which clears it. */
    struct metadata metadata = e->metadata;
    struct lockstep_replies *events = e->events;
    uint64_t bytes = usage_bytes(e);
    uint64_t entities = rows_total(e->rows);
    uint64_t kept_bytes = rows_used_bytes(e->kept_rows);
    bool may_keep = !usage_is_crowded_by_replies(e);
    bool may_convert = !usage_is_above_three_times(e);
    uint32_t turns = e->run_queue->turns;
    uint32_t steps = e->run_queue->steps;
    size_t queued_count = e->run_queue->count;
    size_t queued_bytes = buffer_count(&e->run_queue->records);

    lk_assert(!e->is_dry_run);
    lk_assert(e->has_failed || buffer_count(&e->run_queue->envelopes) == 0);
    e->events = NULL;
    entities_begin_undo(e);

    work(e, context);

    /* Kept replies are exempt while they stay within their share of the quota. Otherwise every message with an
     * idempotency key would count as growth. */
    uint64_t allowed_bytes = bytes + (may_keep ? rows_used_bytes(e->kept_rows) - kept_bytes : 0);

    /* An upgrade's larger record or new index entry is not the fault of the command that happens to store it. That
     * needs a limit too, or commands could fill the disk while the backfill waits for space. */
    if (may_convert) allowed_bytes += e->migrated_bytes;

    /* Work that reduces the number of entities is always accepted, so that a full state can be emptied. */
    bool grows = usage_bytes(e) > allowed_bytes && rows_total(e->rows) >= entities;

    entities_undo(e);
    e->events = events;
    e->metadata = metadata;
    e->run_queue->turns = turns;
    e->run_queue->steps = steps;
    e->run_queue->count = queued_count;
    buffer_truncate(&e->run_queue->records, queued_bytes);

    lk_assert(entities_have_failed(e) || usage_bytes(e) == bytes);
    return grows;
}
