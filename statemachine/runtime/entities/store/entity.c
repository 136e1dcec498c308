/* SPDX-License-Identifier: Apache-2.0 */
/* entity.c - reads and writes the row of an entity, and tells watchers of changes.
 *
 * An entity is one row. The row's head holds the phase, the timer and whether the entity is stopped; the "record" is
 * the struct that the plugin's author has defined. A turn loads the record into a buffer, and stores it back through
 * this file, which keeps the indexes up to date and emits the change event. */
#include <inttypes.h>

#include "statemachine/runtime/entities/store/buckets.h"

enum { ENTITIES_MAX_DEFAULT = 100000000 };

struct slot entity_find(const struct entities *e, const struct address *address)
{
    lk_assert(address->type < e->type_count);
    struct word key = address_key(address);
    return rows_find(e->rows, address->type, key.text, key.bytes);
}

void entity_load(const struct entities *e, uint8_t type, const struct row *row, struct record_capacity *ret)
{
    lk_assert(type < e->type_count);
    const uint32_t bytes = e->types[type].behaviour->record->bytes;
    lk_assert(row == NULL || row->record_bytes <= bytes);

    /* A stored record omits the unused end of its last list or text. Fill that part with zeros (Y21). */
    memset(ret, 0, bytes);
    if (row != NULL) memcpy(ret, row_record(row), row->record_bytes);
}

struct pb_entity entity_describe(struct entities *e, const struct row *head, const void *record)
{
    const struct lockstep_behaviour *behaviour = e->types[head->type].behaviour;
    char *text = e->scratch.entity.record;
    return (struct pb_entity){.phase = word_of(behaviour->phases[head->phase]),
                              .stopped = head->condition != CONDITION_RUNNING,
                              .timer_ns = head->due_ns != NEVER ? head->due_ns : 0,
                              .record = word_between(text, format_record(text, behaviour->record, record))};
}

/* Emit the event for a change (Y19). The bucket's epoch lets a watcher order events that come from different shards
 * (SH12). */
static void entity_emit_event(struct entities *e, const struct address *address, const struct slot *slot,
                              const struct row *head, bool has_ended, const void *record)
{
    if (e->events == NULL) return;

    struct pb_entity entity = entity_describe(e, head, record);
    entity.ended = has_ended;
    entity.epoch = e->shards != NULL ? e->shards->buckets[slot_bucket(slot)].epoch : 0;

    char *event = e->scratch.entity.event;
    e->events->event(e->events, address->text, address->bytes, event, (size_t)(pb_write(event, &entity) - event));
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

    /* Update the indexes first. They need the old row to find their old entries, and rows_put() overwrites it. */
    if (e->types[slot->type].index_count > 0) indexes_update(e, slot, &head, record);
    rows_put(e->rows, slot, head, record);
    entity_emit_event(e, address, slot, &head, false, record);
}

void entity_remove(struct entities *e, const struct address *address, const struct slot *slot, uint8_t phase,
                   const void *record)
{
    struct row head = {.due_ns = NEVER, .type = slot->type, .phase = phase};
    indexes_update(e, slot, NULL, NULL);
    rows_remove(e->rows, slot);
    entity_emit_event(e, address, slot, &head, true, record);
}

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

int32_t entity_check_space(struct entities *e, const struct slot *slot)
{
    const struct lockstep_behaviour *behaviour = e->types[slot->type].behaviour;
    uint64_t limit = behaviour->count_max != 0 ? behaviour->count_max : ENTITIES_MAX_DEFAULT;
    if (slot->row != NULL || rows_count(e->rows, slot->type) < limit) return 0;

    return REFUSE(e, LOCKSTEP_TOO_MANY,
                  "type %s has reached its limit of %" PRIu64 " entities; end some, or upgrade to a higher count_max",
                  behaviour->type, limit);
}
