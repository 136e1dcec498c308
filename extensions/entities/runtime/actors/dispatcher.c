/* SPDX-License-Identifier: Apache-2.0 */
/* dispatcher.c - decides what happens to each message that a handler has sent.
 *
 * A handler never calls another entity directly. Its messages go into the run queue, and dispatcher_drain() empties
 * that queue before the command ends. Most messages are delivered immediately, as another turn. The others become:
 *   - a job, if they are for an external worker;
 *   - an outbox message, if another shard has the receiver;
 *   - a waiting message, which a later tick delivers, if the command has used up its budget;
 *   - a returned message or a dead letter, if the receiver cannot handle them;
 *   - a dead letter, if their command or timer has caused so many messages that a cycle is likely.
 *
 * A "kept" message is one that was stored as text, and must be parsed again. The rules are defined in ../README.md. */
#include <inttypes.h>

#include "extensions/entities/runtime/actors/actors.h"

/* Build the envelope that returns a failed message to its sender. Returns false if the sender has no rule for the
 * return, or has ended or restarted. A return is never returned itself, or it could bounce forever. */
static bool envelope_make_return(const struct entities *e, const struct envelope *envelope, int32_t code,
                                 struct envelope *ret)
{
    if (envelope->kind != LOCKSTEP_MESSAGE || envelope->incarnation == 0 || envelope->incarnation == INCARNATION_ENDED)
        return false;

    /* Only the sender's own shard knows whether the sender still exists. A return to another shard is sent
     * regardless, and checked there. */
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

/* Fails if the current cause has led to too many messages. */
static int32_t dispatcher_check_total(struct entities *e)
{
    if (e->cause->messages >= CAUSE_FILLED_STATE)
        return REFUSE(e, LOCKSTEP_CYCLE,
                      "the messages of one command or timer took over half the quota; look for a cycle");
    if (e->cause->messages <= e->metadata.limits.messages) return 0;
    return REFUSE(e, LOCKSTEP_CYCLE,
                  "one command or timer has caused more than %" PRIu64
                  " messages and jobs; look for a cycle, or see `lockstep state limits`",
                  e->metadata.limits.messages);
}

static struct slice dispatcher_format(struct entities *e, const struct envelope *envelope, const void *record)
{
    return message_format(e->scratch.dispatcher, envelope->layout, record);
}

/* Let the receiver handle a message. If the turn fails, return the message to its sender, or else store it as a dead
 * letter, so that no message is silently lost. */
static void dispatcher_deliver(struct entities *e, const struct envelope *envelope, const void *record)
{
    struct envelope back;
    int32_t code = turn_take(e, envelope, record);
    if (code == 0)
        run_queue_settle(e, envelope, 1);
    else if (envelope_make_return(e, envelope, code, &back))
        (void)run_queue_post(e, &back, record);
    else
        dead_letters_add(e, envelope, code, dispatcher_format(e, envelope, record));
}

/* Store a message for later, in the outbox or among the waiting messages. If the sender already has waiting
 * messages, this one waits too, even if it is for another shard. In the outbox it could overtake an earlier message
 * to the same receiver (Y7). */
static void dispatcher_keep(struct entities *e, const struct envelope *envelope, struct slice message)
{
    if (e->shards != NULL && !sender_has_waiting(e, &envelope->from) && outbox_must_take(e, envelope))
        outbox_add(e, envelope, message);
    else
        waiting_add(e, envelope, message);
}

/* If the delivery fails, the original text is returned and not the parsed record. The sender's struct may have
 * fields that the receiver's lacks, and those would otherwise be lost. */
void dispatcher_deliver_kept(struct entities *e, struct envelope *envelope, struct slice message, bool is_blamed)
{
    struct envelope back;
    struct record_capacity record;

    /* A message that crashed the state machine or belongs to a cycle is not returned, because the return could do
     * the same. */
    int32_t code =
        is_blamed ? REFUSE(e, LOCKSTEP_FAULTED, "this message broke the machine; see `lockstep machine skip --list`")
                  : dispatcher_check_total(e);
    bool may_return = code == 0;
    if (code == 0) code = message_read_kept(e, message, envelope, &record);
    if (code == 0) code = turn_take(e, envelope, &record);

    if (code == 0)
        run_queue_settle(e, envelope, 1);
    else if (may_return && envelope_make_return(e, envelope, code, &back))
        dispatcher_keep(e, &back, message);
    else
        dead_letters_add(e, envelope, code, message);
}

void dispatcher_deliver_waiting(struct entities *e, bool is_blamed)
{
    struct envelope envelope;
    struct slice message = waiting_take(e, e->metadata.waiting.first, &envelope);
    if (e->shards != NULL && outbox_must_take(e, &envelope))
        outbox_add(e, &envelope, message);
    else
        dispatcher_deliver_kept(e, &envelope, message, is_blamed);
}

/* A reply that is still in the queue has no waiting client, and becomes a dead letter (Y32). */
static void dispatcher_keep_late_reply(struct entities *e, const struct envelope *reply, const void *record)
{
    reason_format(
        e->why, "no client waits for the reply %" PRIu64 ": it is late or repeated, or its number is not this entity's",
        reply->reply_number);
    dead_letters_add(e, reply, LOCKSTEP_NO_REPLY, dispatcher_format(e, reply, record));
}

void dispatcher_drain(struct entities *e, bool may_deliver)
{
    struct envelope envelope;
    struct record_capacity record;
    if (e->run_queue->count == 0 && e->cause->number == 0) return;

    /* Each delivery may append further messages. Once a sender has a waiting message, its later ones wait too, which
     * preserves their order (Y7). */
    while (run_queue_take(e, &envelope, &record)) {
        if (envelope.kind == ENVELOPE_JOB)
            jobs_post(e, &envelope, &record);
        else if (envelope.kind == ENVELOPE_REPLY)
            dispatcher_keep_late_reply(e, &envelope, &record);
        else if (e->shards != NULL && outbox_must_take(e, &envelope))
            dispatcher_keep(e, &envelope, dispatcher_format(e, &envelope, &record));
        else if (dispatcher_check_total(e) != 0)
            dead_letters_add(e, &envelope, LOCKSTEP_CYCLE, dispatcher_format(e, &envelope, &record));
        else if (!may_deliver || !run_queue_has_budget(e) || sender_has_waiting(e, &envelope.from))
            waiting_add(e, &envelope, dispatcher_format(e, &envelope, &record));
        else
            dispatcher_deliver(e, &envelope, &record);
    }

    cause_leave(e);
}
