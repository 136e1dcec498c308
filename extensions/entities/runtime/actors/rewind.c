/* SPDX-License-Identifier: Apache-2.0 */
/* rewind.c - adjusts timers and timestamps after a "rewind", in which log time moves backwards.
 *
 * A pass visits the waiting messages, the pending replies and the jobs, and then the timers of entities in the order
 * of their times. It takes one step per tick, so the memtable can be flushed in between, and commands continue.
 *
 * Rule, defined in statemachine/runtime/background/README.md: BG3 rewind. */
#include "extensions/entities/runtime/actors/actors.h"

#define REWIND_PASS_KEY lockstep_text("pass")

static const uint8_t rewind_stages[] = {SYSTEM_ROW_WAITING, SYSTEM_ROW_PENDING, SYSTEM_ROW_JOB};

static uint64_t rewind_entity_ns(const struct rewind *rewind, const struct type *type, uint32_t phase, uint64_t due_ns)
{
    const struct lockstep_rule *rule = type->timers[phase];
    return rewind_due_ns(rewind, due_ns, rule != NULL ? rule->after_ns : 0);
}

uint64_t rewind_row(const struct entities *e, const struct rewind *rewind, const struct row *row, char *record)
{
    if (row->type < SYSTEM_ROW_FIRST) return rewind_entity_ns(rewind, &e->types[row->type], row->phase, row->due_ns);
    if (row->type == SYSTEM_ROW_PENDING) return replies_rewind(rewind, record, row->record_bytes);

    if (row->type == SYSTEM_ROW_JOB) jobs_rewind(&e->background, record, row->record_bytes);
    if (row->type == SYSTEM_ROW_WAITING) waiting_rewind(e, record, row->record_bytes);
    return rewind_due_ns(rewind, row->due_ns, 0);
}

/* Adjust the next system row, and add its size to *bytes. false = there is none. */
static bool rewind_next_system_row(struct entities *e, const struct rewind *rewind, size_t *bytes)
{
    struct rewind_cursor *cursor = &e->rewind_pass.cursor;
    struct slot slot;

    for (;; cursor->stage++) {
        if (cursor->stage >= sizeof rewind_stages) return false;
        if (rows_next(e->system_rows, rewind_stages[cursor->stage], &cursor->row, BUCKET_NONE + 1, &slot)) break;
        memset(&cursor->row, 0, sizeof cursor->row);
    }

    /* A row of pending replies can have both old and new ones, which differ by their numbers instead of a mark. */
    const uint64_t due_ns = rewind_row(e, rewind, slot.row, slot_record(&slot));
    if (slot.type == SYSTEM_ROW_PENDING || rewind_affects(rewind, rows_timer_mark(e->system_rows, &slot)))
        slot.row->due_ns = due_ns;

    rows_put(e->system_rows, &slot, *slot.row, 0, slot_record(&slot));
    *bytes += slot.stored.record_bytes;
    return true;
}

/* The same for the next timer of an entity. A timer only moves to an earlier time, so the pass meets it once. */
static bool rewind_next_entity(struct entities *e, const struct rewind *rewind, size_t *bytes)
{
    struct row_timer *timer = &e->rewind_pass.cursor.timer;
    if (!rows_next_timer(e->rows, timer)) return false;

    /* If this timer stays whatever its period, so do all later ones. */
    const uint64_t due_ns = timer->head.due_ns;
    if (due_ns > rewind->from_ns && rewind_due_ns(rewind, due_ns, 0) == due_ns) return false;

    const struct type *type = &e->types[e->type_numbers[timer->head.type]];
    const struct slot slot = rows_find(e->rows, timer->head.type, timer->key, timer->head.key_bytes);
    lk_assert(slot.row != NULL);

    struct row head = slot.stored;
    head.due_ns = rewind_entity_ns(rewind, type, type->phase_numbers[head.phase], due_ns);
    if (head.due_ns != due_ns && rewind_affects(rewind, rows_timer_mark(e->rows, &slot)))
        rows_put(e->rows, &slot, head, slot.layout, row_record(slot.row));

    *bytes += head.record_bytes;
    return true;
}

static void rewind_set_mark(struct entities *e, struct slice mark)
{
    e->rows->timer_mark = mark;
    e->system_rows->timer_mark = mark;
}

static void rewind_store(struct entities *e)
{
    const struct lockstep_bytes value = {&e->rewind_pass, sizeof e->rewind_pass};
    if (entities_have_failed(e)) return;

    const int rc = entities_are_rewinding(e) ? e->map->put(e->map, KEYSPACE_REWINDS, REWIND_PASS_KEY, value)
                                             : e->map->remove(e->map, KEYSPACE_REWINDS, REWIND_PASS_KEY);
    e->has_failed = rc == LOCKSTEP_ENOMEM || e->map->commit(e->map) != 0;
}

void rewind_step(struct entities *e)
{
    struct rewind_pass *pass = &e->rewind_pass;
    const struct rewind *rewind = &pass->rewinds.items[0];

    /* A timer that this rewind moves is still older than the next rewind, so it gets no mark. */
    rewind_set_mark(e, slice_of(""));

    for (size_t bytes = 0; bytes < REWIND_STEP_BYTES && !entities_have_failed(e); bytes += REWIND_ROW_BYTES) {
        if (!rewind_next_system_row(e, rewind, &bytes) && !rewind_next_entity(e, rewind, &bytes)) {
            rewinds_remove_first(&pass->rewinds);
            memset(&pass->cursor, 0, sizeof pass->cursor);
            break;
        }
        e->host->progress(e->host->context);
    }

    rewind_set_mark(e, rewinds_mark(&pass->rewinds));
    rewind_store(e);
}

/* The timers that an upgrade has started are not in the map until the backfill stores them. */
static void rewind_started_timers(const struct rewind *rewind, struct type *type)
{
    for (uint32_t i = 0; i < type->old_layouts.count; i++) {
        uint64_t *started_ns = type->old_layouts.items[i]->timers.started_ns;
        for (uint32_t phase = 0; phase < type->phase_count; phase++) {
            const uint8_t id = type->state.phase_ids[phase];
            started_ns[id] = rewind_entity_ns(rewind, type, phase, started_ns[id]);
        }
    }
}

void rewind_begin(struct entities *e, uint64_t old_ns)
{
    const struct rewind rewind = {
        .from_ns = old_ns, .to_ns = e->time_ns, .position = e->position, .last_reply = e->metadata.last_reply};
    lk_assert(rewind.to_ns < rewind.from_ns);

    e->metadata.waiting_due_ns = 0;
    e->tick_ns = 0;
    for (struct type *type = e->types; type < e->types + e->type_count; type++) {
        type->quiet_until_ns = 0;
        rewind_started_timers(&rewind, type);
    }

    rewinds_add(&e->rewind_pass.rewinds, rewind);
    rewind_step(e);
}

bool rewind_restore(struct entities *e)
{
    const struct lockstep_bytes value = e->map->get(e->map, KEYSPACE_REWINDS, REWIND_PASS_KEY);
    if (value.at == NULL) return true;
    if (value.count != sizeof e->rewind_pass) return false;

    memcpy(&e->rewind_pass, value.at, value.count);
    if (e->rewind_pass.rewinds.count > REWINDS_MAX) return false;

    rewind_set_mark(e, rewinds_mark(&e->rewind_pass.rewinds));
    return true;
}
