/* SPDX-License-Identifier: Apache-2.0 */
/* mail.c - the queue of messages between entities, within a command or a tick. The queue is empty between commands: a message
 * beyond the budget goes to waiting.c. The queue's memory grows to the largest command so far, and stays.
 * Rules, worded in README.md: Y5 the-rest-waits; Y7 order-of-a-pair; Y8 comes-back; Y27 work-is-conserved. */
#include <inttypes.h>
#include <xxhash.h>

#include "statemachine/entities/entities_internal.h"

enum {
    MIX_WINDOW = 64,
    /* With ledger.limits.turns, the budget of a command or a tick. The last turn may pass each of these. */
    BUDGET_MESSAGES = 2 * LOCKSTEP_MESSAGES_MAX,
    BUDGET_BYTES = 2 * LOCKSTEP_MESSAGES_BYTES_MAX,
    BUDGET_STEPS = 50000000,
};

static struct envelope *mail_queued(const struct mail *mail, size_t *ret_count)
{
    *ret_count = buffer_count(&mail->envelopes) / sizeof(struct envelope);
    return (void *)(mail->envelopes.memory + mail->envelopes.first);
}

void mail_begin(struct entities *e)
{
    if (e->mail.count != 0) buffer_clear(&e->mail.records);
    e->mail.count = e->turns = e->steps = 0;
    e->mail.cause.messages = 0;
    e->begun_bytes = usage_bytes(e);
}

bool mail_has_budget(const struct entities *e)
{
    return e->turns < e->ledger.limits.turns && e->steps < BUDGET_STEPS && e->mail.count <= BUDGET_MESSAGES &&
           buffer_count(&e->mail.records) <= BUDGET_BYTES && usage_has_budget(e);
}

void *mail_post(struct entities *e, struct envelope *envelope, const void *record)
{
    struct mail *mail = &e->mail;
    uint32_t bytes = envelope->layout->bytes;
    envelope->record_at = buffer_count(&mail->records);
    uint8_t *copy = buffer_claim(&mail->records, bytes + 1); /* an empty record has an address, too */
    mail->failed |= copy == NULL || !buffer_append(&mail->envelopes, envelope, sizeof *envelope);
    if (mail->failed) return NULL;
    if (bytes != 0) memcpy(copy, record, bytes);
    buffer_commit(&mail->records, bytes);
    mail->count++;
    return copy;
}

void mail_withdraw(struct entities *e, size_t count)
{
    struct mail *mail = &e->mail;
    size_t queued;
    if (mail->count == count) return;
    const struct envelope *envelopes = mail_queued(mail, &queued);
    size_t kept = queued - (mail->count - count);
    buffer_truncate(&mail->records, envelopes[kept].record_at);
    buffer_truncate(&mail->envelopes, kept * sizeof *envelopes);
    mail->count = count;
}

/* Whether the mail is a job, or the sender has a rule for its return in any phase. The return's own turn looks at the phase,
 * because other messages may reach the sender first. */
static bool mail_can_come_back(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind != LOCKSTEP_MESSAGE) return envelope->kind == MAIL_JOB;
    for (const struct lockstep_rule *rule = e->types[envelope->from.type].behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == LOCKSTEP_RETURN && strcmp(rule->message->name, envelope->layout->name) == 0) return true;
    return false;
}

void mail_commit(struct entities *e, size_t count, bool sender_ends)
{
    size_t queued, sent = e->mail.count - count, references = 0;
    if (sent == 0) return;
    struct envelope *end = mail_queued(&e->mail, &queued);
    end += queued;
    e->ledger.caused += sent;
    e->mail.cause.messages += sent;
    for (struct envelope *envelope = end - sent; envelope < end; envelope++) {
        if (mail_can_come_back(e, envelope)) {
            envelope->incarnation = INCARNATION_ENDED;
            references++;
        } else if (envelope->kind == MAIL_CONTROL) {
            bool exists = entity_find(e, &envelope->to).cell != NULL;
            envelope->incarnation = exists ? sender_hold(e, &envelope->to, 1) : INCARNATION_ENDED;
        }
    }
    if (references == 0 || sender_ends) return;
    uint64_t incarnation = sender_hold(e, &end[-1].from, references);
    for (struct envelope *envelope = end - sent; envelope < end; envelope++)
        if (envelope->kind != MAIL_CONTROL && envelope->incarnation != 0) envelope->incarnation = incarnation;
}

void mail_settle(struct entities *e, const struct envelope *envelope, uint64_t copies)
{
    e->ledger.settled += copies;
    if (envelope->incarnation != 0)
        sender_release(e, envelope->kind == LOCKSTEP_MESSAGE ? &envelope->from : &envelope->to, envelope->incarnation,
                       copies);
}

bool mail_turn_back(const struct entities *e, const struct envelope *envelope, int32_t code, struct envelope *ret)
{
    if (envelope->kind != LOCKSTEP_MESSAGE || envelope->incarnation == 0 ||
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

int32_t mail_check_total(struct entities *e)
{
    if (e->mail.cause.messages >= CAUSE_FILLED_STATE)
        return REFUSE(e, LOCKSTEP_TOO_MANY,
                      "the messages of one command or timer took over half the quota; look for a circle");
    if (e->mail.cause.messages <= e->ledger.limits.messages) return 0;
    return REFUSE(e, LOCKSTEP_TOO_MANY,
                  "one command or timer has caused more than %" PRIu64
                  " messages and jobs; look for a circle, or see `lockstep state limits`",
                  e->ledger.limits.messages);
}

/* Y8: take a turn with e->message. If that fails, the message goes back, or becomes a dead letter. */
static void mail_deliver(struct entities *e, const struct envelope *envelope)
{
    struct envelope back;
    int32_t code = turn_take(e, envelope);
    if (code == 0)
        mail_settle(e, envelope, 1);
    else if (mail_turn_back(e, envelope, code, &back))
        (void)mail_post(e, &back, &e->message);
    else
        dead_letters_add(e, envelope, code, message_spell(e, envelope->layout));
}

/* Y7: choose a pair of entities at random, and move the pair's first message to the front. */
static void mail_mix(const struct entities *e, struct envelope *queued, size_t count)
{
    const uint64_t place[] = {e->position, e->turns};
    const struct envelope *pair = &queued[XXH3_64bits_withSeed(place, sizeof place, e->mail.mix_seed) %
                                          (count < MIX_WINDOW ? count : MIX_WINDOW)];
    size_t i = 0;
    while (strcmp(queued[i].from.text, pair->from.text) != 0 || strcmp(queued[i].to.text, pair->to.text) != 0) i++;
    struct envelope chosen = queued[i];
    memmove(queued + 1, queued, i * sizeof *queued);
    queued[0] = chosen;
}

void mail_drain(struct entities *e, bool may_deliver)
{
    struct mail *mail = &e->mail;
    if (mail->count == 0 && mail->cause.number == 0) return;
    while (buffer_count(&mail->envelopes) > 0 && !mail->failed) {
        size_t count;
        struct envelope *queued = mail_queued(mail, &count);
        if (mail->mix_seed != 0) mail_mix(e, queued, count);
        struct envelope envelope = queued[0];
        buffer_consume(&mail->envelopes, sizeof envelope);
        memcpy(&e->message, buffer_bytes(&mail->records) + envelope.record_at, envelope.layout->bytes);
        if (envelope.kind == MAIL_JOB)
            jobs_add(e, &envelope);
        else if (mail_check_total(e) != 0)
            dead_letters_add(e, &envelope, LOCKSTEP_TOO_MANY, message_spell(e, envelope.layout));
        else if (!may_deliver || !mail_has_budget(e) || sender_has_waiting(e, &envelope.from))
            waiting_add(e, &envelope, message_spell(e, envelope.layout));
        else
            mail_deliver(e, &envelope);
    }
    waiting_leave_cause(e);
}
