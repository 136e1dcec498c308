/* SPDX-License-Identifier: Apache-2.0 */
/* entity.c - reads and writes the row of an entity, and tells watchers of changes.
 *
 * An entity is one row. The row's head holds the phase, the timer and whether the entity is stopped; the "record" is
 * the struct that the plugin's author has defined. A turn loads the record into a buffer, and stores it back through
 * this file, which keeps the indexes up to date and emits the change event.
 *
 * The map has ids and old layouts (state.h). This file translates, so the layers above know a single version. */
#include <inttypes.h>

#include "extensions/entities/runtime/store/buckets.h"

enum { ENTITIES_MAX_DEFAULT = 100000000 };

/* --- reading --- */

static inline void entity_translate(const struct entities *e, uint8_t number, struct slot *slot)
{
    const struct type *type = &e->types[number];
    slot->type = number;
    if (slot->row == NULL) return;

    lk_assert(slot->stored.phase < LOCKSTEP_PHASES_MAX);
    slot->row->type = number;
    slot->row->phase = type->phase_numbers[slot->stored.phase];
    if (slot->layout != type->state.layout) layouts_convert(type, slot);
}

struct slot entity_find_key(const struct entities *e, uint8_t type, struct slice key)
{
    lk_assert(type < e->type_count);
    struct slot slot = rows_find(e->rows, e->types[type].state.id, key.data, key.size);

    entity_translate(e, type, &slot);
    return slot;
}

bool entity_next(const struct entities *e, uint8_t type, struct row_cursor *cursor, uint32_t end, struct slot *ret)
{
    if (!rows_next(e->rows, e->types[type].state.id, cursor, end, ret)) return false;

    entity_translate(e, type, ret);
    return true;
}

bool entity_exists(const struct entities *e, const struct address *address)
{
    lk_assert(address->type < e->type_count);
    return rows_peek(e->rows, e->types[address->type].state.id, address_key(address), &(struct system_row){0});
}

void entity_load(const struct entities *e, uint8_t type, const struct row *row, struct record_capacity *ret)
{
    lk_assert(type < e->type_count);
    const uint32_t bytes = e->types[type].behaviour->record->bytes;
    lk_assert(row == NULL || row->record_bytes <= bytes);

    /* A stored record omits the unused end of its last list or text. Fill that part with zeros. */
    memset(ret, 0, bytes);
    if (row != NULL) memcpy(ret, row_record(row), row->record_bytes);
}

struct pb_entity entity_describe(struct entities *e, const struct row *head, const void *record)
{
    const struct lockstep_behaviour *behaviour = e->types[head->type].behaviour;
    char *text = e->scratch.entity.record;
    return (struct pb_entity){.phase = slice_of(behaviour->phases[head->phase]),
                              .stopped = head->condition != CONDITION_RUNNING,
                              .timer_ns = head->due_ns != NEVER ? head->due_ns : 0,
                              .record = slice_between(text, format_record(text, behaviour->record, record))};
}

/* --- writing --- */

/* Emit the event for a change. The bucket's epoch lets a watcher order events that come from different shards
 * (SH12). */
static void entity_emit_event(struct entities *e, const struct address *address, const struct slot *slot,
                              const struct row *head, bool has_ended, const void *record)
{
    if (e->events == NULL) return;

    struct pb_entity entity = entity_describe(e, head, record);
    entity.ended = has_ended;

    /* A bucket that is being packed already has its receiver's epoch, whose events must count as the later ones. */
    const struct bucket *bucket = e->shards != NULL ? &e->shards->buckets[slot->bucket] : NULL;
    if (bucket != NULL) entity.epoch = bucket->state == BUCKET_STATE_PACKING ? bucket->epoch - 1 : bucket->epoch;

    char *event = e->scratch.entity.event;
    e->events->event(e->events, address->text, address->bytes, event, (size_t)(pb_write(event, &entity) - event));
}

void entity_write(struct entities *e, const struct slot *slot, const struct row *head, const void *record)
{
    struct type_state *state = &e->types[slot->type].state;
    if (state->index_count > 0) indexes_update(e, slot, head, record);

    if (slot->row != NULL) {
        entity_account(&state->counts, slot->stored.phase, slot->stored.condition, -1);
        if (e->is_dry_run) e->migrated_bytes += (uint64_t)row_bytes(slot->row) - row_bytes(&slot->stored);
    }
    if (head == NULL) {
        rows_remove(e->rows, slot);
        return;
    }

    struct row stored = *head;
    stored.phase = state->phase_ids[head->phase];
    entity_account(&state->counts, stored.phase, stored.condition, 1);
    rows_put(e->rows, slot, stored, state->layout, record);
}

void entity_store(struct entities *e, const struct address *address, const struct slot *slot, struct row head,
                  const void *record)
{
    lk_assert(head.phase < e->types[slot->type].phase_count);
    lk_assert(head.condition <= CONDITION_OVERDUE);

    head.type = slot->type;
    head.key_bytes = slot->key_bytes;
    head.record_bytes = record_stored_bytes(e->types[slot->type].behaviour->record, record);

    /* A turn that changes nothing must not emit an event. */
    if (slot->row != NULL && slot->row->record_bytes == head.record_bytes &&
        memcmp(row_record(slot->row), record, head.record_bytes) == 0 && memcmp(slot->row, &head, sizeof head) == 0)
        return;

    entity_write(e, slot, &head, record);
    entity_emit_event(e, address, slot, &head, false, record);
}

void entity_remove(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                   const void *record)
{
    struct row head = {.due_ns = NEVER, .type = slot->type, .phase = phase};
    entity_write(e, slot, NULL, NULL);
    entity_emit_event(e, address, slot, &head, true, record);
}

void entity_announce_conversion(struct entities *e, const struct slot *slot)
{
    const struct type *type = &e->types[slot->type];
    if (!layouts_have_changed(type, slot)) return;

    /* A copy that a rejoin deletes may be out of date (SH9). */
    const struct bucket *bucket = e->shards != NULL ? &e->shards->buckets[slot->bucket] : NULL;
    if (bucket != NULL && bucket->state == BUCKET_STATE_PACKING && bucket->peer == 0) return;

    struct address address;
    struct record_capacity record;
    address_join(slot->type, slice_of(type->behaviour->type), (struct slice){slot->key, slot->key_bytes}, &address);
    entity_load(e, slot->type, slot->row, &record);
    entity_emit_event(e, &address, slot, slot->row, false, &record);
}

void entity_rewrite(struct entities *e, const struct slot *slot)
{
    if (slot->layout == e->types[slot->type].state.layout) return;

    entity_write(e, slot, slot->row, row_record(slot->row));
    entity_announce_conversion(e, slot);
}

int32_t entity_check_space(struct entities *e, const struct slot *slot)
{
    const struct lockstep_behaviour *behaviour = e->types[slot->type].behaviour;
    uint64_t limit = behaviour->count_max != 0 ? behaviour->count_max : ENTITIES_MAX_DEFAULT;
    if (slot->row != NULL || entity_count(e, slot->type) < limit) return 0;

    return REFUSE(e, LOCKSTEP_TOO_MANY,
                  "type %s has reached its limit of %" PRIu64 " entities; end some, or upgrade to a higher count_max",
                  behaviour->type, limit);
}

/* --- dry runs --- */

void entities_begin_undo(struct entities *e)
{
    e->is_dry_run = true;
    e->migrated_bytes = 0;
    for (uint8_t i = 0; i < e->type_count; i++) e->types[i].counts_before_undo = e->types[i].state.counts;

    rows_begin_undo(e->rows);
    rows_begin_undo(e->system_rows);
    rows_begin_undo(e->kept_rows);
}

void entities_undo(struct entities *e)
{
    rows_undo(e->rows);
    rows_undo(e->system_rows);
    rows_undo(e->kept_rows);

    for (uint8_t i = 0; i < e->type_count; i++) e->types[i].state.counts = e->types[i].counts_before_undo;
    e->is_dry_run = false;
}

/* --- timers --- */

uint64_t entity_timer_ns(const struct entities *e, uint8_t type, uint32_t phase)
{
    const struct lockstep_rule *rule = e->types[type].timers[phase];
    return rule != NULL && rule->after_ns != 0 ? e->time_ns + rule->after_ns : NEVER;
}

uint64_t entity_repeat_ns(const struct entities *e, const struct row *row)
{
    uint64_t next_ns = entity_timer_ns(e, row->type, row->phase);

    /* The timer is not due, so this turn comes from a resent dead letter. Leave a running timer alone. */
    if (row->due_ns > e->time_ns) return row->due_ns != NEVER ? row->due_ns : next_ns;
    if (next_ns == NEVER) return NEVER;

    /* Keep the original schedule. After an outage the timer fires once, and the missed periods are skipped. */
    uint64_t period_ns = next_ns - e->time_ns;
    uint64_t late_ns = e->time_ns - row->due_ns;

    return next_ns - late_ns % period_ns;
}
