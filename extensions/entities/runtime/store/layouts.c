/* SPDX-License-Identifier: Apache-2.0 */
/* layouts.c - converts an entity that an earlier version has stored, when it is read (BG5).
 *
 * Each upgrade that changes a type's record or timers adds an old layout to the type, until a backfill has rewritten
 * all entities. An entity passes through every later layout in turn. So the result is the same as if each upgrade had
 * converted it: a field that was dropped and added again is zero.
 *
 * A conversion cannot fail, because the upgrade has checked that it loses no data (Y24).
 *
 * Owns: the old layouts of each type. */
#include <stdlib.h>

#include "extensions/entities/runtime/store/store.h"

bool layouts_plan(struct old_layouts *layouts, const struct lockstep_layout *current, char *why)
{
    for (uint32_t i = 0; i < layouts->count; i++) {
        struct old_layout *old = layouts->items[i];
        const struct lockstep_layout *next = i + 1 < layouts->count ? &layouts->items[i + 1]->record : current;
        if (!conversion_plan(&old->record, next, old->renamed, NULL, &old->conversion, why)) return false;

        conversion_drop_forgotten(&old->conversion);
        old->keeps_fields = layout_equal(&old->record, next);
    }
    return true;
}

void layouts_clear(struct old_layouts *layouts)
{
    while (layouts->count > 0) free(layouts->items[--layouts->count]);
}

/* A running timer keeps its time, unless the next version has no timer in that phase. */
static void layout_convert_timer(const struct timer_changes *changes, uint8_t phase_id, struct row *row)
{
    if (changes->cancelled >> phase_id & 1)
        entity_cancel_timer(row);
    else if (row->due_ns == NEVER)
        row->due_ns = changes->started_ns[phase_id];
}

static void layout_convert_record(const struct old_layout *old, const struct slot *slot)
{
    struct record_capacity before, after;
    struct path_text lost;
    lk_assert(slot->row->record_bytes <= old->record.bytes);

    memset(&before, 0, old->record.bytes);
    memcpy(&before, slot_record(slot), slot->row->record_bytes);
    (void)conversion_run(&old->conversion, &before, &after, &lost);

    slot->row->record_bytes = record_stored_bytes(old->conversion.structs[0].to, &after);
    memcpy(slot_record(slot), &after, slot->row->record_bytes);
}

/* The index of a row's layout among the old ones. Layouts are numbered modulo 256. */
static uint32_t layouts_find(const struct type *type, const struct slot *slot)
{
    const uint8_t age = (uint8_t)(type->state.layout - slot->layout);
    lk_assert(age <= type->old_layouts.count);
    return type->old_layouts.count - age;
}

void layouts_convert(const struct type *type, const struct slot *slot)
{
    for (uint32_t i = layouts_find(type, slot); i < type->old_layouts.count; i++) {
        const struct old_layout *old = type->old_layouts.items[i];
        layout_convert_timer(&old->timers, slot->stored.phase, slot->row);
        if (!old->keeps_fields) layout_convert_record(old, slot);
    }
}

bool layouts_have_changed(const struct type *type, const struct slot *slot)
{
    for (uint32_t i = layouts_find(type, slot); i < type->old_layouts.count; i++)
        if (!type->old_layouts.items[i]->keeps_fields) return true;

    return slot->row->due_ns != slot->stored.due_ns;
}
