/* SPDX-License-Identifier: Apache-2.0 */
/* tick.c - runs the timers that are due, and delivers the messages that earlier commands left waiting.
 *
 * A state machine has no clock of its own. It tells the node when it next has work, and the leader then appends a
 * "tick" command to the log, so all replicas do the work at the same position. The loop of a tick is in
 * statemachine/runtime/background/background.c, which calls the tick_on_ functions here for one item at a time,
 * oldest first.
 *
 * After a tick has crashed, that loop searches for the cause by running one item per tick. During the search, the
 * messages that an item sends wait for ticks of their own, so that a crash points to a single handler. The item that
 * crashes again is "blamed": its handler is not run a third time (BG1). */
#include <xxhash.h>

#include "extensions/entities/runtime/actors/actors.h"

/* The oldest work. */
struct work {
    struct rows *timers; /* the store with this timer; NULL = the work is the first waiting message */
    uint64_t due_ns;
};

/* Above twice the quota, the timers of entities are held back. Leases and reply deadlines still expire. */
static struct work tick_next_timer(const struct entities *e)
{
    bool is_entity = rows_due_ns(e->rows) < rows_due_ns(e->system_rows) && !usage_is_above_twice(e);
    struct rows *timers = is_entity ? e->rows : e->system_rows;
    return (struct work){timers, rows_due_ns(timers)};
}

uint64_t tick_timer_ns(const struct entities *e)
{
    return tick_next_timer(e).due_ns;
}

static uint32_t work_bucket(const struct entities *e, struct work work)
{
    if (work.timers == NULL) return e->metadata.waiting.first % BUCKETS;

    const struct row *row = rows_earliest(work.timers);
    return work.timers == e->rows ? bucket_of_key(row_key(row), row->key_bytes)
                                  : system_row_bucket(row->type, row_key(row), row->key_bytes) % BUCKETS;
}

/* Return the oldest timer or waiting message, whether or not it is due yet. due_ns is NEVER if there is none that
 * may run. */
static struct work tick_next(const struct entities *e)
{
    struct work next = tick_next_timer(e);

    uint64_t message_ns = waiting_since_ns(e);
    if (message_ns < e->metadata.waiting_due_ns && usage_is_above_twice(e)) message_ns = e->metadata.waiting_due_ns;
    if (message_ns < next.due_ns) next = (struct work){NULL, message_ns};

    /* A bucket that is being packed or unpacked is incomplete, so its entities must not take turns. Only the
     * earliest item can be found cheaply, so later work waits too, until the item has left or its bucket is served
     * (SH7). */
    if (e->shards != NULL && next.due_ns != NEVER && !bucket_is_served(e, work_bucket(e, next))) next.due_ns = NEVER;
    return next;
}

uint64_t tick_due_ns(const struct entities *e)
{
    if (entities_are_rewinding(e)) return e->time_ns;
    if (e->shards != NULL && e->shards->busy_count > 0) return e->time_ns;

    uint64_t work_ns = tick_next(e).due_ns, kept_ns = kept_due_ns(e);
    return work_ns < kept_ns ? work_ns : kept_ns;
}

/* Set the timer of an entity that has had no successful turn. */
static void tick_set_timer(struct entities *e, const struct address *address, uint64_t due_ns, uint8_t condition)
{
    struct slot slot = entity_find(e, address);
    struct record_capacity record;
    lk_assert(slot.row != NULL);

    entity_load(e, slot.type, slot.row, &record);
    entity_store(e, address, &slot, (struct row){.due_ns = due_ns, .phase = slot.row->phase, .condition = condition},
                 &record);
}

/* Store a failed timer as a dead letter, with the reason in e->why. The dead letter is bound to the entity's
 * incarnation, so resending it cannot fire the timer of a later entity at this address (Y25). */
static void tick_keep_timer(struct entities *e, struct envelope *envelope, const char *phase, int32_t code)
{
    char text[16 * LOCKSTEP_WORD_BYTES];
    e->metadata.caused++;
    if (envelope->incarnation == 0) envelope->incarnation = sender_hold(e, &envelope->to, 1);
    dead_letters_add(e, envelope, code, message_format(text, envelope->layout, phase));
}

/* Fire an entity's timer. Every path moves or clears the timer; otherwise the tick would find the same timer again. */
static void tick_entity(struct entities *e, const struct row *timer, bool is_blamed)
{
    const struct slice key = {row_key(timer), timer->key_bytes};
    const struct slot slot = entity_find_key(e, e->type_numbers[timer->type], key);
    const struct row *row = slot.row;
    lk_assert(row != NULL);

    /* An upgrade has cancelled this timer, and the backfill has not reached the entity yet. */
    if (row->due_ns != slot.stored.due_ns) {
        entity_rewrite(e, &slot);
        return;
    }

    struct envelope envelope;
    envelope_begin(&envelope, LOCKSTEP_TIMER, &layout_of_timer);
    address_of_row(e, row, &envelope.to);
    char phase[LOCKSTEP_WORD_BYTES] = ""; /* the timer's message */
    strcpy(phase, e->types[row->type].behaviour->phases[row->phase]);

    if (row->condition != CONDITION_RUNNING) {
        /* A stopped entity takes no turn. Remember the timer, to fire it when the entity resumes. */
        tick_set_timer(e, &envelope.to, NEVER, CONDITION_OVERDUE);
    } else if (is_blamed) {
        e->types[row->type].faults++;
        tick_set_timer(e, &envelope.to, NEVER, CONDITION_RUNNING);
        tick_keep_timer(e, &envelope, phase,
                        REFUSE(e, LOCKSTEP_FAULTED,
                               "this timer broke the machine, and is off; see `lockstep machine skip --list`"));
    } else {
        int32_t code = turn_take(e, &envelope, phase);
        if (code == 0) return;

        /* If the fault restarted the entity, the dead letter must not reach the new incarnation (Y25). */
        if (code == LOCKSTEP_FAULTED && e->types[envelope.to.type].behaviour->on_fault == LOCKSTEP_RESTART)
            envelope.incarnation = INCARNATION_ENDED;
        tick_keep_timer(e, &envelope, phase, code);

        /* A failed turn does not advance the timer, which would fire again immediately. Look the row up again,
         * because supervision may have changed it. */
        row = entity_find(e, &envelope.to).row;
        if (row != NULL && row->due_ns <= e->time_ns)
            tick_set_timer(e, &envelope.to, entity_repeat_ns(e, row), row->condition);
    }
}

/* Deliver the oldest waiting message and the messages that follow from it. `is_blamed` points to a bool, so that
 * this function can also be passed to run_queue_would_grow(). */
static void tick_deliver(struct entities *e, const void *is_blamed)
{
    dispatcher_deliver_waiting(e, *(const bool *)is_blamed);
    dispatcher_drain(e, e->metadata.background.search.ticks_left == 0);
}

/* Whether the oldest message must keep waiting for space. An answer waits because it would add more than its
 * job freed. A second dry run would count the answer's own stored text as a saving, so answers are not tested again. */
static bool tick_holds_message(struct entities *e)
{
    const bool is_blamed = false;
    if (e->metadata.background.search.ticks_left != 0 || !usage_is_above_twice(e)) return false;
    if (usage_can_take_dead_letters(e) && waiting_ends_first_cause(e)) return false;
    return waiting_first_is_answer(e) || run_queue_would_grow(e, tick_deliver, &is_blamed);
}

/* Deliver the oldest waiting message, or postpone it. If this tick has already used part of its budget, that may be
 * why the message failed the test, so the next tick retries. Otherwise the retry comes after a second. */
static void tick_message(struct entities *e, bool is_blamed)
{
    const char *client = e->client;
    if (tick_holds_message(e))
        e->metadata.waiting_due_ns = e->time_ns + (e->run_queue->turns == 0 ? LOCKSTEP_SECONDS(1) : 1);
    else
        tick_deliver(e, &is_blamed);
    e->client = client;
}

static void tick_job(struct entities *e, const struct row *row, bool is_blamed)
{
    uint64_t number;
    memcpy(&number, row_key(row), sizeof number);
    jobs_timer(&e->background, number, bucket_resumed_ns(e, number % BUCKETS), is_blamed);
}

void tick_on_do_work(struct background *b, bool is_blamed)
{
    struct entities *e = entities_of(b);
    const struct work work = tick_next(e);
    lk_assert(work.due_ns <= e->time_ns); /* never early */

    const struct row *row = work.timers != NULL ? rows_earliest(work.timers) : NULL;
    if (row == NULL)
        tick_message(e, is_blamed);
    else if (work.timers == e->rows)
        tick_entity(e, row, is_blamed);
    else if (row->type == SYSTEM_ROW_JOB)
        tick_job(e, row, is_blamed);
    else
        replies_timer(e, row);

    dispatcher_drain(e, e->metadata.background.search.ticks_left == 0);
}

/* Return a fingerprint by which the next tick of a search recognizes this item. It uses the type's name and not its
 * number, because an upgrade between the two ticks may renumber the types. */
static uint64_t tick_fingerprint(const struct entities *e, struct work work)
{
    if (work.timers == NULL) return e->metadata.waiting.first;

    const struct row *row = rows_earliest(work.timers);
    const char *type = work.timers == e->rows ? e->types[e->type_numbers[row->type]].behaviour->type : "";
    return XXH3_64bits_withSeed(row_key(row), row->key_bytes, XXH3_64bits(type, strlen(type))) ^ row->due_ns;
}

bool tick_on_find_work(struct background *b, uint64_t *ret_mark)
{
    const struct entities *e = entities_of(b);
    const struct work work = tick_next(e);
    if (work.due_ns > e->time_ns || entities_have_failed(e)) return false;

    if (ret_mark != NULL) *ret_mark = tick_fingerprint(e, work);
    return true;
}

bool tick_on_has_budget(struct background *b)
{
    return run_queue_has_budget(entities_of(b));
}
