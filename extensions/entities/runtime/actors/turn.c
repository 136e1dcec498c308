/* SPDX-License-Identifier: Apache-2.0 */
/* turn.c - one entity handles one message.
 *
 * This is called a turn, and it is atomic. The handler works on a copy of the entity's record, and its calls to send
 * a message, change the phase or set the timer are only recorded. turn_take() commits all of these if the handler
 * succeeds, and none otherwise.
 *
 *   find the entity and the rule ─> copy the record ─> call the handler ─┬─ done: store the copy, phase and timer
 *                                                                        └─ refused, or a fault: withdraw its messages
 *
 * The handler's arguments are untrusted. The first wrong call sets turn.code, and later calls do nothing.
 * Rules, defined in README.md: Y3 all-or-nothing; Y35 internal-rules; Y36 query-rules. */
#include <stdio.h>
#include <stdlib.h>

#include "statemachine/records/conversion.h"
#include "extensions/entities/runtime/actors/actors.h"

enum { LAYOUTS_REMEMBERED = 61 };

/* The current or the last turn, with the effects that its handler has asked for besides messages. */
struct turn {
    struct lockstep_turn handle; /* must be first: the handler gets a pointer to this member */
    struct entities *e;
    /* A cache of the layouts that passed layout_check(). */
    const struct lockstep_layout *checked_layouts[LAYOUTS_REMEMBERED];
    struct record_capacity record, converted, answer_record;
    const struct envelope *envelope;
    size_t queued_count, queued_bytes; /* before the turn */
    uint32_t next_phase;
    bool ends, sets_timer;   /* turn_call() zeroes all members from here on */
    bool has_replies;        /* the handler has deferred a reply, or has given a deferred reply */
    struct pending deferred; /* all zero = none */
    uint64_t timer_ns;
    int32_t code;                         /* not 0: a call of the handler has failed, and so does the turn */
    const struct lockstep_layout *answer; /* of answer_record; NULL = the handler gave none */
};

struct turn *turn_open(struct entities *e)
{
    struct turn *turn = calloc(1, sizeof *turn);
    if (turn != NULL) turn->e = e;
    return turn;
}

/* --- the functions that a handler calls --- */

static struct entities *turn_machine(struct lockstep_turn *handle)
{
    return ((struct turn *)(void *)handle)->e;
}

/* Mark the turn as a fault. The handler keeps running, so only its first mistake is recorded. */
static void turn_fail(struct entities *e, const char *why)
{
    if (e->turn->code == 0) e->turn->code = REFUSE(e, LOCKSTEP_FAULTED, "%s", why);
}

/* Validate a message and its layout from the handler. Returns false if they are invalid, or if the turn has already
 * failed. Layouts that passed are cached by address, to avoid checking every field on every send. */
static bool turn_validate_message(struct entities *e, const struct lockstep_layout *layout, const void *message)
{
    const struct lockstep_layout **sound = &e->turn->checked_layouts[(uintptr_t)layout % LAYOUTS_REMEMBERED];
    if (e->turn->code != 0) return false;

    if ((layout == NULL || *sound != layout) && !layout_check(layout, e->why))
        turn_fail(e, e->why);
    else if (message == NULL && layout->bytes != 0)
        turn_fail(e, "a message is NULL");
    else
        *sound = layout;
    return e->turn->code == 0;
}

/* Queue a message from the current entity. A turn is atomic and cannot be split across ticks, so a turn that sends
 * too much is rejected. */
static void turn_post(struct entities *e, struct envelope *envelope, const void *message)
{
    const size_t sent_count = e->run_queue->count - e->turn->queued_count;
    const size_t sent_bytes = buffer_count(&e->run_queue->records) - e->turn->queued_bytes;
    if (sent_count >= LOCKSTEP_MESSAGES_MAX || sent_bytes + envelope->layout->bytes > LOCKSTEP_MESSAGES_BYTES_MAX) {
        e->turn->code =
            REFUSE(e, LOCKSTEP_TOO_MANY,
                   "a turn may send 10,000 messages and jobs with 4 MiB in all; go on with a message to itself");
        return;
    }

    address_copy(&envelope->from, &e->turn->envelope->to);
    void *copy = run_queue_post(e, envelope, message);
    if (copy != NULL && !record_clean(envelope->layout, copy, e->why)) turn_fail(e, e->why);
}

static void turn_post_to(struct entities *e, uint32_t kind, const struct lockstep_address *to,
                         const struct lockstep_layout *layout, const void *message)
{
    struct envelope envelope;
    envelope_begin(&envelope, kind, layout);

    char digits[20];
    struct slice key = to->text != NULL ? (struct slice){to->text, strnlen(to->text, LOCKSTEP_KEY_BYTES_MAX + 1)}
                                        : (struct slice){digits, (size_t)(format_number(digits, to->number) - digits)};

    if (!name_is_valid(to->type))
        turn_fail(e, "the type in an address must have " NAME_FORM "; a client is no entity");
    else if (address_make(e, slice_of(to->type), key, &envelope.to) != 0)
        turn_fail(e, e->why);
    else
        turn_post(e, &envelope, message);
}

static void turn_tell(struct lockstep_turn *handle, const struct lockstep_address *to,
                      const struct lockstep_layout *layout, const void *message)
{
    struct entities *e = turn_machine(handle);
    if (turn_validate_message(e, layout, message)) turn_post_to(e, LOCKSTEP_MESSAGE, to, layout, message);
}

static void turn_job(struct lockstep_turn *handle, const char *queue, const struct lockstep_layout *layout,
                     const void *message)
{
    struct entities *e = turn_machine(handle);
    struct envelope envelope;
    envelope_begin(&envelope, ENVELOPE_JOB, layout);

    if (!name_is_valid(queue)) turn_fail(e, "the name of a queue must have " NAME_FORM);
    if (!turn_validate_message(e, layout, message)) return;

    address_set(&envelope.to, slice_of(queue));
    turn_post(e, &envelope, message);
}

static void turn_answer(struct lockstep_turn *handle, const struct lockstep_layout *layout, const void *message)
{
    struct entities *e = turn_machine(handle);
    if (!turn_validate_message(e, layout, message)) return;

    const struct lockstep_layout *declared = e->turn->handle.rule->answer;
    if (declared != NULL && !layout_equal(layout, declared)) e->turn->code = message_refuse_answer(e, layout, declared);

    e->turn->answer = layout;
    if (layout->bytes != 0) memcpy(&e->turn->answer_record, message, layout->bytes);
    if (!record_clean(layout, &e->turn->answer_record, e->why)) turn_fail(e, e->why);
}

static void turn_explain(struct lockstep_turn *handle, const char *why)
{
    struct entities *e = turn_machine(handle);
    if (e->turn->code == 0 && why != NULL) reason_format(e->why, "%.*s", WHY_BYTES - 1, why);
}

static void turn_become(struct lockstep_turn *handle, uint32_t phase)
{
    turn_machine(handle)->turn->next_phase = phase;
}

/* A time in the past means the next tick. Otherwise a timer could keep rescheduling itself within one tick. */
static void turn_timer_at(struct lockstep_turn *handle, uint64_t time_ns)
{
    struct entities *e = turn_machine(handle);
    e->turn->sets_timer = true;

    if (time_ns == 0)
        e->turn->timer_ns = NEVER;
    else
        e->turn->timer_ns = time_ns > e->time_ns ? time_ns : e->time_ns + 1;
}

static void turn_end(struct lockstep_turn *handle)
{
    turn_machine(handle)->turn->ends = true;
}

/* Implements lockstep_decide(): a supervisor resumes or restarts the stopped entity of `type` that has the same key. */
static void turn_decide(struct lockstep_turn *handle, const char *type, uint32_t strategy)
{
    struct entities *e = turn_machine(handle);
    const struct address *self = &e->turn->envelope->to;
    uint8_t number = type != NULL ? types_find(e, slice_of(type)) : TYPE_UNKNOWN;
    const char *supervisor = number != TYPE_UNKNOWN ? e->types[number].behaviour->supervisor : NULL;

    if (supervisor == NULL || strcmp(supervisor, e->types[self->type].behaviour->type) != 0)
        turn_fail(e, "lockstep_decide() names a type that this entity does not supervise");
    if (strategy > LOCKSTEP_STOP) turn_fail(e, "lockstep_decide() takes RESUME, RESTART or STOP");

    /* Escalation has already stopped the supervised entity, so STOP needs no message. */
    if (e->turn->code != 0 || strategy == LOCKSTEP_STOP) return;
    turn_post_to(e, ENVELOPE_CONTROL, &(struct lockstep_address){type, address_key(self).data, 0},
                 strategy == LOCKSTEP_RESUME ? &layout_of_resume : &layout_of_restart, NULL);
}

/* Implements lockstep_defer(), and returns the reply's number. The result is 0 if the message did not come directly
 * from a client. An answer to number 0 is ignored, so one handler can serve both clients and entities. */
static uint64_t turn_defer(struct lockstep_turn *handle, uint64_t timeout_ns)
{
    struct entities *e = turn_machine(handle);
    if (timeout_ns < LOCKSTEP_MILLISECONDS(1) || timeout_ns > LOCKSTEP_HOURS(24))
        turn_fail(e, "lockstep_defer() takes 1 ms to 24 hours; write a duration such as LOCKSTEP_SECONDS(30)");
    if (e->turn->envelope->kind == LOCKSTEP_QUERY) turn_fail(e, "a query cannot defer its reply");
    if (e->turn->code != 0 || !e->turn->envelope->is_request) return 0;

    e->turn->has_replies = true;
    e->turn->code =
        replies_defer(e, &e->turn->envelope->to, e->turn->handle.rule->answer, timeout_ns, &e->turn->deferred);
    return e->turn->deferred.number;
}

static void turn_post_reply(struct entities *e, uint64_t number, int32_t code, const struct lockstep_layout *layout,
                            const void *record)
{
    if (!turn_validate_message(e, layout, record) || number == 0) return;

    struct envelope reply = {
        .kind = ENVELOPE_REPLY, .code = code, .reply_number = number, .layout = layout, .to = e->turn->envelope->to};
    e->turn->has_replies = true;
    turn_post(e, &reply, record);
}

static void turn_answer_deferred(struct lockstep_turn *handle, uint64_t number, const struct lockstep_layout *layout,
                                 const void *message)
{
    turn_post_reply(turn_machine(handle), number, 0, layout, message);
}

LOCKSTEP_LAYOUT(refusal, code, why);

static void turn_refuse_deferred(struct lockstep_turn *handle, uint64_t number, int32_t code, const char *why)
{
    struct entities *e = turn_machine(handle);
    struct refusal refusal = {.code = code};
    if (code <= 0 || code >= LOCKSTEP_NO_RULE) turn_fail(e, "lockstep_refuse_deferred() takes a code of 1 to 999");

    reason_format(refusal.why, "%.*s", WHY_BYTES - 1, why != NULL ? why : "");
    turn_post_reply(e, number, code, &refusal_layout, &refusal);
}

static void turn_log(struct lockstep_turn *handle, const char *text)
{
    struct entities *e = turn_machine(handle);
    char line[2 * WHY_BYTES], address[WHY_BYTES], printable[WHY_BYTES];
    if (e->is_dry_run) return;

    reason_format(address, "%.*s", SLICE_SHOWN(address_text(&e->turn->envelope->to)));
    reason_format(printable, "%.*s", WHY_BYTES - 1, text != NULL ? text : "");
    snprintf(line, sizeof line, "%.200s: %s", address, printable);
    e->host->log(e->host->context, line);
}

static const struct lockstep_turn_calls turn_calls = {
    .size = sizeof turn_calls,
    .tell = turn_tell,
    .job = turn_job,
    .answer = turn_answer,
    .explain = turn_explain,
    .become = turn_become,
    .timer_at = turn_timer_at,
    .end = turn_end,
    .decide = turn_decide,
    .defer = turn_defer,
    .answer_deferred = turn_answer_deferred,
    .refuse_deferred = turn_refuse_deferred,
    .log_line = turn_log,
};

/* --- the turn --- */

/* An address for a handler. The name of an unknown type is copied to `scratch`. */
static struct lockstep_address address_for_handler(const struct entities *e, const struct address *address,
                                                   char *scratch)
{
    if (address->bytes == 0) return (struct lockstep_address){NULL, NULL, 0};

    const char *type = scratch;
    if (address->type == TYPE_UNKNOWN) {
        const size_t type_bytes = address->key_at - 1u;
        memcpy(scratch, address->text, type_bytes);
        scratch[type_bytes] = 0;
    } else {
        type = e->types[address->type].behaviour->type;
    }

    struct slice key = address_key(address);
    return (struct lockstep_address){type, key.data, slice_to_number(key)};
}

/* Find the rule that handles the message. An entity that does not exist yet is in its first phase. */
static int32_t turn_find_rule(struct entities *e, const struct envelope *envelope, const void *message,
                              const struct slot *slot, const struct lockstep_rule **ret)
{
    const struct type *type = &e->types[slot->type];
    uint32_t phase = slot->row != NULL ? slot->row->phase : 0;
    const char *phase_name = type->behaviour->phases[phase];

    if (slot->row != NULL && slot->row->condition != CONDITION_RUNNING)
        return REFUSE(e, LOCKSTEP_STOPPED, "it was stopped after a fault, and takes .resume, .restart, .end");

    /* A timer's message names the phase that set it. A failed timer can be resent from the dead letters much later,
     * and must not trigger the timer rule of another phase. */
    if (envelope->kind == LOCKSTEP_TIMER && strcmp(message, phase_name) != 0)
        return REFUSE(e, LOCKSTEP_NO_RULE, "it is %s, and the timer belongs to another phase", phase_name);

    *ret = type_rule(type, phase, envelope_rule_kind(envelope), envelope->layout);
    if (*ret != NULL && (*ret)->access > envelope_access(e, envelope))
        return REFUSE(e, LOCKSTEP_INTERNAL, "only entities%s and operators send this message",
                      (*ret)->access == LOCKSTEP_WORKERS ? ", workers" : "");
    if (*ret != NULL) return entity_check_space(e, slot);

    /* There is no rule. Where the sender has a choice, list the messages that would work. */
    if (envelope_rule_kind(envelope) != LOCKSTEP_MESSAGE && envelope->kind != LOCKSTEP_QUERY)
        return REFUSE(e, LOCKSTEP_NO_RULE, "it is %s, and has no rule for that in this phase", phase_name);
    if (slot->row != NULL)
        reason_format(e->why, "it is %s, and takes", phase_name);
    else
        reason_format(e->why, "it does not exist, and begins with");
    message_name_choices(e, envelope, phase);
    return LOCKSTEP_NO_RULE;
}

/* Write the message to turn->converted. Not inlined, because its large stack frame would slow every turn. */
__attribute__((noinline)) static int32_t turn_convert(struct entities *e, const struct lockstep_layout *given,
                                                      const struct lockstep_layout *wanted, const void *message)
{
    struct conversion conversion;
    struct path_text lost;
    if (!conversion_plan(given, wanted, NULL, NULL, &conversion, e->why)) return LOCKSTEP_MALFORMED;
    if (conversion_run(&conversion, message, &e->turn->converted, &lost)) return 0;

    return REFUSE(e, LOCKSTEP_MALFORMED, "its `%s` has no field `%s`", wanted->name, lost.text);
}

/* Set *ret to the message in the layout that the handler expects, or to NULL if it has no fields. Sender and
 * receiver may define different structs with the same name, and the fields are then matched by name. */
static int32_t turn_message(struct entities *e, const struct envelope *envelope, const struct lockstep_rule *rule,
                            const void *message, const void **ret)
{
    const struct lockstep_layout *wanted = rule->kind == LOCKSTEP_FAULT ? &layout_of_fault : rule->message;
    *ret = rule->kind != LOCKSTEP_TIMER && wanted->bytes != 0 ? message : NULL;
    if (*ret == NULL || envelope->layout == wanted || layout_equal(envelope->layout, wanted)) return 0;

    *ret = &e->turn->converted;
    return turn_convert(e, envelope->layout, wanted, message);
}

/* Decide the outcome of a turn after its handler has returned `result`: 0, a rejection code, or LOCKSTEP_FAULTED. */
static int32_t turn_outcome(struct entities *e, const struct type *type, int result)
{
    const struct turn *turn = e->turn;
    if (turn->code != 0) return turn->code;
    if (result != 0 && e->why[0] == 0) reason_format(e->why, "the handler returned %d", result);
    if (result != 0) return result > 0 && result < LOCKSTEP_NO_RULE ? result : LOCKSTEP_FAULTED;

    if (turn->next_phase >= type->phase_count)
        return REFUSE(e, LOCKSTEP_FAULTED, "there is no phase %u", turn->next_phase);
    if (turn->sets_timer && turn->timer_ns != NEVER && type->timers[turn->next_phase] == NULL)
        return REFUSE(e, LOCKSTEP_FAULTED, "lockstep_timer_at() needs a rule LOCKSTEP_AFTER for the phase %s",
                      type->behaviour->phases[turn->next_phase]);
    if (turn->deferred.number != 0 && turn->answer != NULL)
        return REFUSE(e, LOCKSTEP_FAULTED, "after lockstep_defer(), answer with LOCKSTEP_ANSWER_DEFERRED");

    /* Zero the record's unused bytes, and check its values. The handler may have left uninitialized memory in
     * padding or after a text, which would make the replicas' hashes differ (Y20). */
    if (!record_clean(type->behaviour->record, &e->turn->record, e->why)) return LOCKSTEP_FAULTED;
    return turn->has_replies ? replies_check(e, &turn->envelope->to, turn->queued_count, &turn->deferred) : 0;
}

/* Discard any effects of a query's handler, and reject the query if there were some (Y36). */
static int32_t turn_end_query(struct entities *e, int32_t code)
{
    const struct turn *turn = e->turn;
    bool has_effects = e->run_queue->count != turn->queued_count || turn->ends || turn->sets_timer ||
                       turn->next_phase != turn->handle.phase;
    run_queue_withdraw(e, turn->queued_count);

    if (code != 0 || !has_effects) return code;
    return REFUSE(e, LOCKSTEP_READ_ONLY, "the handler of a query may only answer or refuse");
}

const char *turn_phase(const struct entities *e)
{
    const struct type *type = &e->types[e->turn->envelope->to.type];
    lk_assert(e->turn->next_phase < type->phase_count);
    return type->behaviour->phases[e->turn->next_phase];
}

void turn_reply(struct entities *e)
{
    e->reply_end = message_write_reply(e, e->reply_end, turn_phase(e), e->turn->answer, &e->turn->answer_record);
}

/* Run the handler on a copy of the record. Nothing is stored yet, so a failed turn needs no undo (Y3). */
static int32_t turn_call(struct entities *e, const struct envelope *envelope, const struct slot *slot,
                         const struct lockstep_rule *rule, const void *message)
{
    char sender_type[LOCKSTEP_WORD_BYTES];
    uint32_t phase = slot->row != NULL ? slot->row->phase : 0;
    e->turn->handle = (struct lockstep_turn){.size = sizeof e->turn->handle,
                                             .phase = phase,
                                             .calls = &turn_calls,
                                             .rule = rule,
                                             .self = address_for_handler(e, &envelope->to, sender_type),
                                             .sender = address_for_handler(e, &envelope->from, sender_type),
                                             .time_ns = e->time_ns,
                                             .position = e->position,
                                             .code = envelope->code,
                                             .steps = e->run_queue->steps,
                                             .client = e->client,
                                             .resumed_ns = bucket_resumed_ns(e, slot->bucket)};

    e->turn->envelope = envelope;
    e->turn->queued_count = e->run_queue->count;
    e->turn->queued_bytes = buffer_count(&e->run_queue->records);
    e->turn->next_phase = rule->next;

    /* One assignment of the whole turn would clear it with `rep stos`, which is slow to start. */
    memset(&e->turn->ends, 0, sizeof *e->turn - offsetof(struct turn, ends));
    e->why[0] = 0;
    entity_load(e, slot->type, slot->row, &e->turn->record);

    int result = rule->handler != NULL ? rule->handler(&e->turn->handle, &e->turn->record, message) : 0;
    e->run_queue->steps = e->turn->handle.steps;
    if (e->turn->next_phase == LOCKSTEP_SAME) e->turn->next_phase = phase;

    int32_t code = turn_outcome(e, &e->types[slot->type], result);

    /* A declared answer is always present in the reply. If the handler gave none, all fields are zero. */
    if (e->turn->answer == NULL && rule->answer != NULL) {
        e->turn->answer = rule->answer;
        memset(&e->turn->answer_record, 0, rule->answer->bytes);
    }
    return code;
}

/* Return the entity's timer after a successful turn. A time that the handler has set wins, and entering a phase
 * starts that phase's timer. A message that stays in the phase leaves the timer alone, so traffic cannot postpone a
 * timeout. */
static uint64_t turn_due_ns(const struct entities *e, const struct envelope *envelope, const struct slot *slot)
{
    if (e->turn->sets_timer) return e->turn->timer_ns;
    if (slot->row == NULL || slot->row->phase != e->turn->next_phase)
        return entity_timer_ns(e, slot->type, e->turn->next_phase);
    return envelope->kind == LOCKSTEP_TIMER ? entity_repeat_ns(e, slot->row) : slot->row->due_ns;
}

static int32_t turn_control(struct entities *e, const struct envelope *envelope, const struct slot *slot)
{
    e->turn->envelope = envelope;
    e->turn->answer = NULL;
    return supervision_control(e, envelope, slot, &e->turn->next_phase);
}

static int32_t turn_deliver(struct entities *e, const struct envelope *envelope, const void *message)
{
    const struct lockstep_rule *rule = NULL;
    lk_assert(envelope->kind != ENVELOPE_JOB && envelope->kind != ENVELOPE_REPLY);
    lk_assert(envelope->layout != NULL);

    e->run_queue->turns++;
    if (e->shards != NULL) load_sample(e, &envelope->to);
    if (address_check_type(e, &envelope->to) != 0) return LOCKSTEP_NO_SUCH_NAME;

    /* Answers, returns and decisions belong to one incarnation, and must not reach a later entity at the same
     * address (Y25). */
    if (envelope->kind != LOCKSTEP_MESSAGE && envelope->incarnation != 0 &&
        !sender_is_present(e, &envelope->to, envelope->incarnation))
        return REFUSE(e, LOCKSTEP_ABSENT, "it has ended or restarted since");

    struct slot slot = entity_find(e, &envelope->to);
    if (envelope->kind == ENVELOPE_CONTROL) return turn_control(e, envelope, &slot);
    if (envelope->kind == LOCKSTEP_QUERY && slot.row == NULL) return REFUSE(e, LOCKSTEP_ABSENT, "it does not exist");

    int32_t code = turn_find_rule(e, envelope, message, &slot, &rule);
    if (code == 0) code = turn_message(e, envelope, rule, message, &message);
    if (code != 0) return code;

    code = turn_call(e, envelope, &slot, rule, message);
    if (envelope->kind == LOCKSTEP_QUERY) return turn_end_query(e, code);

    /* Withdraw before supervision, which may post a message of its own. */
    if (code != 0) run_queue_withdraw(e, e->turn->queued_count);
    if (code == LOCKSTEP_FAULTED) supervision_fault(e, envelope, &slot);
    if (code != 0) return code;

    /* Commit the turn. Replies go first, because ending the entity fails every reply that is still pending. */
    uint8_t phase = (uint8_t)e->turn->next_phase;
    if (e->turn->has_replies)
        replies_commit(e, &envelope->to, e->turn->queued_count, &e->turn->deferred, turn_phase(e));
    run_queue_commit(e, e->turn->queued_count, e->turn->ends);
    if (e->turn->ends)
        supervision_end(e, &envelope->to, &slot, phase, &e->turn->record);
    else
        entity_store(e, &envelope->to, &slot, (struct row){.due_ns = turn_due_ns(e, envelope, &slot), .phase = phase},
                     &e->turn->record);
    return 0;
}

/* Not inlined, because its large stack frame would slow every turn. */
__attribute__((noinline)) static void turn_count_fault(struct entities *e, const struct address *address, int32_t code)
{
    char text[2 * WHY_BYTES];
    snprintf(text, sizeof text, "%.*s: %s", SLICE_SHOWN(address_text(address)), e->why);
    e->host->end_call(e->host->context, code, text, strlen(text));
}

int32_t turn_take(struct entities *e, const struct envelope *envelope, const void *message)
{
    const struct lockstep_host *host = e->host;
    const bool is_counted = !e->is_dry_run && envelope->to.type != TYPE_UNKNOWN && LOCKSTEP_HAS(host, end_call);
    if (!is_counted) return turn_deliver(e, envelope, message);

    /* Each turn counts as a call of the method TYPE.MESSAGE. Built-in messages have a dot of their own. */
    const char *name = envelope->layout->name;
    host->name_call(host->context, e->types[envelope->to.type].behaviour->type, name[0] == '.' ? name + 1 : name);

    const int32_t code = turn_deliver(e, envelope, message);
    if (code == LOCKSTEP_FAULTED || code == LOCKSTEP_READ_ONLY)
        turn_count_fault(e, &envelope->to, code);
    else
        host->end_call(host->context, code, NULL, 0);
    return code;
}
