/* SPDX-License-Identifier: Apache-2.0 */
/* tick.c - runs the timers that are due, and searches for a timer that breaks the machine.
 *
 * A tick that crashes is skipped as a whole, so its timers stay due. In the search, each tick therefore runs only the timer
 * that the tick before has named. If that tick is skipped, too, then the named timer is to blame.
 * Rules, worded in README.md: Y11 timer-of-the-phase; Y12 bounded-ticks. */
#include "statemachine/entities/entities_internal.h"

enum { TICK_TIMERS_MAX = 4096, TICK_STEPS_MAX = 50000000 };

/* The note "search". */
struct search {
    uint64_t timers_left;
    uint64_t suspect; /* tick_earliest_mark() of the timer that the next tick runs */
};

static bool tick_has_work(const struct entities *e)
{
    return cells_due_ns(e->cells) <= e->time_ns && !cells_have_failed(e->cells);
}

static bool tick_has_budget(const struct entities *e)
{
    return e->turns + e->ids < LOCKSTEP_MESSAGES_MAX && e->steps < TICK_STEPS_MAX;
}

/* Set the timer of an entity that has had no successful turn. */
static void tick_set_timer(struct entities *e, const struct address *address, uint64_t due_ns, uint8_t condition)
{
    struct spot spot = entity_find(e, address);
    entity_load(e, spot.type, spot.cell);
    entity_store(e, address, &spot, (struct cell){.due_ns = due_ns, .phase = spot.cell->phase, .condition = condition});
}

static void tick_entity(struct entities *e, const struct cell *cell, bool is_blamed)
{
    struct envelope envelope = {.kind = LOCKSTEP_TIMER, .layout = &layout_of_timer};
    address_of_cell(e, cell, &envelope.to);
    strcpy((char *)&e->message, e->types[cell->type].behaviour->phases[cell->phase]);
    if (cell->condition != CONDITION_RUNNING) {
        tick_set_timer(e, &envelope.to, NEVER, CONDITION_OVERDUE);
    } else if (is_blamed) {
        e->types[cell->type].faults++;
        tick_set_timer(e, &envelope.to, NEVER, CONDITION_RUNNING);
        letters_add(
            e, &envelope,
            REFUSE(e, LOCKSTEP_FAULTED, "this timer broke the machine, and is off; see `lockstep machine skipped`"));
    } else {
        int32_t code = turn_take(e, &envelope);
        if (code == 0) return;
        letters_add(e, &envelope, code);
        cell = entity_find(e, &envelope.to).cell;
        if (cell != NULL && cell->due_ns <= e->time_ns)
            tick_set_timer(e, &envelope.to, entity_repeat_ns(e, cell), cell->condition);
    }
}

static void tick_earliest(struct entities *e, bool is_blamed)
{
    const struct cell *cell = cells_earliest(e->cells);
    if (cell->type == TYPE_JOB)
        jobs_timer(e, cell, is_blamed);
    else
        tick_entity(e, cell, is_blamed);
    mail_drain(e);
}

static uint64_t tick_earliest_mark(const struct entities *e)
{
    const struct cell *cell = cells_earliest(e->cells);
    return cells_address_hash(e->cells, cell->type, cell_key(cell), cell->key_bytes) ^ cell->due_ns;
}

static void tick_search(struct entities *e, struct search search, bool follows_skip)
{
    if (search.timers_left == 0) {
        search.timers_left = TICK_TIMERS_MAX;
    } else if (tick_has_work(e) && search.suspect == tick_earliest_mark(e)) {
        tick_earliest(e, follows_skip);
        search.timers_left--;
    }
    if (search.timers_left == 0 || !tick_has_work(e)) {
        note_remove(e, TYPE_COUNTERS, "search");
        return;
    }
    search.suspect = tick_earliest_mark(e);
    note_write(e, TYPE_COUNTERS, "search", &search, sizeof search);
}

void tick_run(struct entities *e, bool follows_skip)
{
    struct search search;
    e->tick_ns = e->time_ns;
    if (note_read(e, TYPE_COUNTERS, "search", &search, sizeof search) || follows_skip) {
        tick_search(e, search, follows_skip);
        return;
    }
    for (unsigned i = 0; i < TICK_TIMERS_MAX && tick_has_budget(e) && tick_has_work(e); i++) tick_earliest(e, false);
}
