/* SPDX-License-Identifier: Apache-2.0 */
/* mail.c - the queue of messages between entities. Its memory grows to the largest command so far, and stays.
 * Only handlers are held to the limits of Y5. A returned message and a supervisor's notice are always posted; each message
 * causes a bounded number of those.
 * Rules, worded in README.md: Y5 empty-between-commands; Y7 order-of-a-pair; Y8 comes-back. */
#include <xxhash.h>

#include "statemachine/entities/entities_internal.h"

enum { MIX_WINDOW = 64 };

static struct envelope *mail_waiting(const struct mail *mail, size_t *ret_count)
{
    *ret_count = buffer_count(&mail->envelopes) / sizeof(struct envelope);
    return (void *)(mail->envelopes.memory + mail->envelopes.first);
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
    size_t waiting;
    if (mail->count == count) return;
    const struct envelope *envelopes = mail_waiting(mail, &waiting);
    size_t kept = waiting - (mail->count - count);
    buffer_truncate(&mail->records, envelopes[kept].record_at);
    buffer_truncate(&mail->envelopes, kept * sizeof *envelopes);
    mail->count = count;
}

/* Whether the sender has a rule for this message's return, in any phase. The return's own turn looks at the phase, because
 * other messages may reach the sender first. */
static bool mail_can_return(const struct entities *e, const struct envelope *envelope)
{
    if (envelope->kind != LOCKSTEP_MESSAGE) return false;
    for (const struct lockstep_rule *rule = e->types[envelope->from.type].behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == LOCKSTEP_RETURN && strcmp(rule->message->name, envelope->layout->name) == 0) return true;
    return false;
}

/* Y8: take a turn with e->message. If that fails, the message goes back, or becomes a dead letter. */
static void mail_deliver(struct entities *e, const struct envelope *envelope)
{
    int32_t code = turn_take(e, envelope);
    if (code == 0) return;
    struct envelope back = {
        .kind = LOCKSTEP_RETURN, .code = code, .layout = envelope->layout, .from = envelope->to, .to = envelope->from};
    if (mail_can_return(e, envelope))
        (void)mail_post(e, &back, &e->message);
    else
        letters_add(e, envelope, code);
}

/* Y7: choose a pair of entities at random, and move the pair's first message to the front. */
static void mail_mix(const struct entities *e, struct envelope *waiting, size_t count)
{
    const uint64_t place[] = {e->position, e->turns};
    const struct envelope *pair = &waiting[XXH3_64bits_withSeed(place, sizeof place, e->mail.mix_seed) %
                                           (count < MIX_WINDOW ? count : MIX_WINDOW)];
    size_t i = 0;
    while (strcmp(waiting[i].from.text, pair->from.text) != 0 || strcmp(waiting[i].to.text, pair->to.text) != 0) i++;
    struct envelope chosen = waiting[i];
    memmove(waiting + 1, waiting, i * sizeof *waiting);
    waiting[0] = chosen;
}

void mail_drain(struct entities *e)
{
    struct mail *mail = &e->mail;
    if (mail->count == 0) return;
    while (buffer_count(&mail->envelopes) > 0 && !mail->failed) {
        size_t count;
        struct envelope *waiting = mail_waiting(mail, &count);
        if (mail->mix_seed != 0) mail_mix(e, waiting, count);
        struct envelope envelope = waiting[0];
        buffer_consume(&mail->envelopes, sizeof envelope);
        memcpy(&e->message, buffer_bytes(&mail->records) + envelope.record_at, envelope.layout->bytes);
        if (envelope.kind == MAIL_JOB)
            jobs_add(e, &envelope);
        else
            mail_deliver(e, &envelope);
    }
    buffer_clear(&mail->records);
    mail->count = 0;
}
