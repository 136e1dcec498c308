/* SPDX-License-Identifier: Apache-2.0 */
/* dispatcher.c - queues and delivers the messages between entities, within a command or a tick. The queue is empty
 * between commands: a message beyond the budget goes to waiting.c. The queue's memory grows to the largest command so
 * far, and stays.
 * Rules, worded in README.md: Y5 the-rest-waits; Y7 order-of-a-pair; Y8 comes-back; Y27 work-is-conserved. */
#include <inttypes.h>
#include <xxhash.h>

#include "statemachine/entities/entities_internal.h"

enum {
    MIX_WINDOW = 64,
    /* With metadata.limits.turns, the budget of a command or a tick. The last turn may pass each of these. */
    BUDGET_MESSAGES = 2 * LOCKSTEP_MESSAGES_MAX,
    BUDGET_BYTES = 2 * LOCKSTEP_MESSAGES_BYTES_MAX,
    BUDGET_STEPS = 50000000,
};

static struct envelope *dispatcher_queued(const struct dispatcher *dispatcher, size_t *ret_count)
{
    *ret_count = buffer_count(&dispatcher->envelopes) / sizeof(struct envelope);
    return (void *)(dispatcher->envelopes.memory + dispatcher->envelopes.first);
}

void dispatcher_begin(struct entities *e)
{
    if (buffer_count(&e->dispatcher.records) != 0) buffer_clear(&e->dispatcher.records);
    e->dispatcher.count = e->turns = e->steps = 0;
    cause_end(&e->dispatcher.cause);
    e->begun_bytes = usage_bytes(e);
}

bool dispatcher_has_budget(const struct entities *e)
{
    return e->turns < e->metadata.limits.turns && e->steps < BUDGET_STEPS && e->dispatcher.count <= BUDGET_MESSAGES &&
           buffer_count(&e->dispatcher.records) <= BUDGET_BYTES && usage_has_budget(e);
}

void *dispatcher_post(struct entities *e, struct envelope *envelope, const void *record)
{
    struct dispatcher *dispatcher = &e->dispatcher;
    uint32_t bytes = envelope->layout->bytes;
    envelope->record_at = buffer_count(&dispatcher->records);
    uint8_t *copy = buffer_claim(&dispatcher->records, bytes + 1); /* an empty record has an address, too */
    void *place = buffer_claim(&dispatcher->envelopes, sizeof *envelope);
    dispatcher->failed |= copy == NULL || place == NULL;
    if (dispatcher->failed) return NULL;
    envelope_copy(place, envelope);
    buffer_commit(&dispatcher->envelopes, sizeof *envelope);
    if (bytes != 0) memcpy(copy, record, bytes);
    buffer_commit(&dispatcher->records, bytes);
    dispatcher->count++;
    return copy;
}

void dispatcher_withdraw(struct entities *e, size_t count)
{
    struct dispatcher *dispatcher = &e->dispatcher;
    size_t queued;
    if (dispatcher->count == count) return;
    const struct envelope *envelopes = dispatcher_queued(dispatcher, &queued);
    size_t kept = queued - (dispatcher->count - count);
    buffer_truncate(&dispatcher->records, envelopes[kept].record_at);
    buffer_truncate(&dispatcher->envelopes, kept * sizeof *envelopes);
    dispatcher->count = count;
}

void dispatcher_sift(struct entities *e, size_t count,
                     bool (*takes)(struct entities *e, const struct envelope *envelope, const void *record))
{
    struct dispatcher *dispatcher = &e->dispatcher;
    size_t queued;
    if (dispatcher->count == count) return;
    struct envelope *envelopes = dispatcher_queued(dispatcher, &queued);
    size_t kept = queued - (dispatcher->count - count);
    for (size_t i = kept; i < queued; i++)
        if (!takes(e, &envelopes[i], buffer_bytes(&dispatcher->records) + envelopes[i].record_at))
            envelopes[kept++] = envelopes[i];
    buffer_truncate(&dispatcher->envelopes, kept * sizeof *envelopes);
    dispatcher->count -= queued - kept;
}

/* Whether the message is a job, or the sender has a rule for its return in any phase. The return's own turn looks at
 * the phase, because other messages may reach the sender first. */
static bool envelope_can_return(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind != LOCKSTEP_MESSAGE) return envelope->kind == ENVELOPE_JOB;
    for (const struct lockstep_rule *rule = e->types[envelope->from.type].behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == LOCKSTEP_RETURN && strcmp(rule->message->name, envelope->layout->name) == 0) return true;
    return false;
}

void dispatcher_commit(struct entities *e, size_t count, bool sender_ends)
{
    size_t queued, sent = e->dispatcher.count - count, references = 0;
    if (sent == 0) return;
    struct envelope *end = dispatcher_queued(&e->dispatcher, &queued);
    end += queued;
    e->metadata.caused += sent;
    e->dispatcher.cause.messages += sent;
    for (struct envelope *envelope = end - sent; envelope < end; envelope++) {
        if (envelope_can_return(e, envelope)) {
            envelope->incarnation = INCARNATION_ENDED;
            references++;
        } else if (envelope->kind == ENVELOPE_CONTROL) {
            bool exists = entity_find(e, &envelope->to).row != NULL;
            envelope->incarnation = exists ? sender_hold(e, &envelope->to, 1) : INCARNATION_ENDED;
        }
    }
    if (references == 0 || sender_ends) return;
    uint64_t incarnation = sender_hold(e, &end[-1].from, references);
    for (struct envelope *envelope = end - sent; envelope < end; envelope++)
        if (envelope->kind != ENVELOPE_CONTROL && envelope->incarnation != 0) envelope->incarnation = incarnation;
}

void dispatcher_settle(struct entities *e, const struct envelope *envelope, uint64_t copies)
{
    e->metadata.settled += copies;
    if (envelope->incarnation != 0)
        sender_release(e, envelope->kind == LOCKSTEP_MESSAGE ? &envelope->from : &envelope->to, envelope->incarnation,
                       copies);
}

/* Y8: the envelope in which a failed message returns. false = the message cannot return. Only the sender's own shard knows
 * whether the sender has ended since. */
static bool envelope_make_return(const struct entities *e, const struct envelope *envelope, int32_t code,
                                 struct envelope *ret)
{
    if (envelope->kind != LOCKSTEP_MESSAGE || envelope->incarnation == 0 || envelope->incarnation == INCARNATION_ENDED)
        return false;
    if (bucket_is_served(e, address_bucket(&envelope->from)) &&
        !sender_is_present(e, &envelope->from, envelope->incarnation))
        return false;
    *ret = (struct envelope){.kind = LOCKSTEP_RETURN,
                             .code = code,
                             .layout = envelope->layout,
                             .incarnation = envelope->incarnation,
                             .from = envelope->to,
                             .to = envelope->from};
    return true;
}

/* Refuses if the present cause has led to too many messages. */
static int32_t dispatcher_check_total(struct entities *e)
{
    if (e->dispatcher.cause.messages >= CAUSE_FILLED_STATE)
        return REFUSE(e, LOCKSTEP_TOO_MANY,
                      "the messages of one command or timer took over half the quota; look for a cycle");
    if (e->dispatcher.cause.messages <= e->metadata.limits.messages) return 0;
    return REFUSE(e, LOCKSTEP_TOO_MANY,
                  "one command or timer has caused more than %" PRIu64
                  " messages and jobs; look for a cycle, or see `lockstep state limits`",
                  e->metadata.limits.messages);
}

/* Y8: take a turn with e->message. If that fails, the message goes back, or becomes a dead letter. */
static void dispatcher_deliver(struct entities *e, const struct envelope *envelope)
{
    struct envelope back;
    int32_t code = turn_take(e, envelope);
    if (code == 0)
        dispatcher_settle(e, envelope, 1);
    else if (envelope_make_return(e, envelope, code, &back))
        (void)dispatcher_post(e, &back, &e->message);
    else
        dead_letters_add(e, envelope, code, message_format(e, envelope->layout));
}

/* Y7: keep a message that is not handled now. It leaves for another shard only after its sender's waiting messages. */
static void dispatcher_keep(struct entities *e, const struct envelope *envelope, struct word message)
{
    if (e->shards != NULL && !sender_has_waiting(e, &envelope->from) && outbox_must_take(e, envelope))
        outbox_add(e, envelope, message);
    else
        waiting_add(e, envelope, message);
}

/* A message goes back as text, because the sender's layout may hold more than the receiver's. */
void dispatcher_deliver_kept(struct entities *e, struct envelope *envelope, struct word message, bool is_blamed)
{
    struct envelope back;
    int32_t code =
        is_blamed ? REFUSE(e, LOCKSTEP_FAULTED, "this message broke the machine; see `lockstep machine skip --list`")
                  : dispatcher_check_total(e);
    bool may_return = code == 0;
    if (code == 0) code = message_read_kept(e, message, envelope);
    if (code == 0) code = turn_take(e, envelope);
    if (code == 0)
        dispatcher_settle(e, envelope, 1);
    else if (may_return && envelope_make_return(e, envelope, code, &back))
        dispatcher_keep(e, &back, message);
    else
        dead_letters_add(e, envelope, code, message);
}

/* Y32 */
static void dispatcher_keep_late_reply(struct entities *e, const struct envelope *reply)
{
    why_say(e->why,
            "no client waits for the reply %" PRIu64 ": it is late or repeated, or its number is not this entity's",
            reply->reply_number);
    dead_letters_add(e, reply, LOCKSTEP_NO_REPLY, message_format(e, reply->layout));
}

/* Y7: choose a pair of entities at random, and move the pair's first message to the front. */
static void dispatcher_mix(const struct entities *e, struct envelope *queued, size_t count)
{
    const uint64_t place[] = {e->position, e->turns};
    const struct envelope *pair = &queued[XXH3_64bits_withSeed(place, sizeof place, e->dispatcher.mix_seed) %
                                          (count < MIX_WINDOW ? count : MIX_WINDOW)];
    size_t i = 0;
    while (strcmp(queued[i].from.text, pair->from.text) != 0 || strcmp(queued[i].to.text, pair->to.text) != 0) i++;
    struct envelope chosen = queued[i];
    memmove(queued + 1, queued, i * sizeof *queued);
    queued[0] = chosen;
}

void dispatcher_drain(struct entities *e, bool may_deliver)
{
    struct dispatcher *dispatcher = &e->dispatcher;
    if (dispatcher->count == 0 && dispatcher->cause.number == 0) return;
    while (buffer_count(&dispatcher->envelopes) > 0 && !dispatcher->failed) {
        size_t count;
        struct envelope *queued = dispatcher_queued(dispatcher, &count);
        if (dispatcher->mix_seed != 0) dispatcher_mix(e, queued, count);
        struct envelope envelope;
        envelope_copy(&envelope, queued);
        buffer_consume(&dispatcher->envelopes, sizeof envelope);
        memcpy(&e->message, buffer_bytes(&dispatcher->records) + envelope.record_at, envelope.layout->bytes);
        if (envelope.kind == ENVELOPE_JOB)
            jobs_add(e, &envelope);
        else if (envelope.kind == ENVELOPE_REPLY)
            dispatcher_keep_late_reply(e, &envelope);
        else if (e->shards != NULL && outbox_must_take(e, &envelope))
            dispatcher_keep(e, &envelope, message_format(e, envelope.layout));
        else if (dispatcher_check_total(e) != 0)
            dead_letters_add(e, &envelope, LOCKSTEP_TOO_MANY, message_format(e, envelope.layout));
        else if (!may_deliver || !dispatcher_has_budget(e) || sender_has_waiting(e, &envelope.from))
            waiting_add(e, &envelope, message_format(e, envelope.layout));
        else
            dispatcher_deliver(e, &envelope);
    }
    waiting_leave_cause(e);
}
