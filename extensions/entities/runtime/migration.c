/* SPDX-License-Identifier: Apache-2.0 */
/* migration.c - matches the types of a restored snapshot with those of this version.
 *
 * Every upgrade passes through a restore. Types, phases and indexes that both versions have keep their ids, so
 * their pairs stay as they are. A changed record or timer adds an old layout (store/layouts.c), and that or a new index
 * starts a backfill (backfill.c). If the version is the same, nothing changes.
 *
 * If an entity would lose data, the restore fails with advice for the author, which is how the dry run of an upgrade
 * rejects an incompatible plugin. The functions return false with the reason in e->why.
 *
 * Rule, defined in README.md: Y24 by-field-names. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "extensions/entities/runtime/internal.h"

/* Take the lowest id that is not in the set. */
static uint8_t migration_take_id(uint64_t *used)
{
    lk_assert(*used != UINT64_MAX);
    const uint8_t id = (uint8_t)__builtin_ctzll(~*used);

    *used |= UINT64_C(1) << id;
    return id;
}

/* Read the next entity of a type in the snapshot's layout. A long pass must not look like a hang. */
static bool migration_next(struct entities *e, const struct type *type, struct row_cursor *cursor, struct slot *ret)
{
    e->host->progress(e->host->context);
    if (!rows_next(e->rows, type->state.id, cursor, BUCKETS, ret)) return false;

    layouts_convert(type, ret);
    return true;
}

/* --- phases and timers --- */

static bool migration_refuse_phase(struct entities *e, const struct type *type, const char *name, uint8_t id)
{
    struct row_cursor cursor = {0};
    for (struct slot slot; migration_next(e, type, &cursor, &slot);)
        if (slot.stored.phase == id) break;

    const struct slice key = {cursor.key, cursor.key_bytes};
    return reason_format(
        e->why, "the phase %.32s is missing, but %s/%.*s is in it; keep the phase until all entities have left it",
        name, type->behaviour->type, SLICE_SHOWN(key));
}

static bool migration_match_phases(struct entities *e, struct type *type, const struct restored_type *old)
{
    uint64_t used_ids = 0, matched = 0;
    memset(type->state.phase_ids, 0, sizeof type->state.phase_ids);

    for (uint32_t i = 0; i < old->phase_count; i++) {
        const uint8_t id = old->state.phase_ids[i];
        const uint32_t phase = type_phase(type, old->stored.phases[i]);
        if (phase < type->phase_count) {
            type->state.phase_ids[phase] = id;
            used_ids |= UINT64_C(1) << id;
            matched |= UINT64_C(1) << phase;
        } else if (old->state.counts.in_phase[id] > 0) {
            return migration_refuse_phase(e, type, old->stored.phases[i], id);
        }
    }

    /* No row or index entry has the id of a removed phase, so a new phase may take it. */
    for (uint32_t phase = 0; phase < type->phase_count; phase++)
        if ((matched >> phase & 1) == 0) type->state.phase_ids[phase] = migration_take_id(&used_ids);
    return true;
}

/* Returns whether the timer of any entity may change. A timer that this version has added starts at the last command
 * before the upgrade, which is recent (U17). */
static bool migration_compare_timers(const struct entities *e, uint8_t number, const struct restored_type *old,
                                     struct timer_changes *ret)
{
    const struct type *type = &e->types[number];
    bool starts_timers = false;

    ret->cancelled = 0;
    for (unsigned id = 0; id < LOCKSTEP_PHASES_MAX; id++) ret->started_ns[id] = NEVER;

    for (uint32_t i = 0; i < old->phase_count; i++) {
        const uint8_t id = old->state.phase_ids[i];
        if (old->state.counts.in_phase[id] == 0) continue;

        const uint32_t phase = type_phase(type, old->stored.phases[i]);
        if (type->timers[phase] == NULL) ret->cancelled |= old->state.phases_with_timer & UINT64_C(1) << id;
        if ((old->stored.timed_phases >> i & 1) == 0) ret->started_ns[id] = entity_timer_ns(e, number, phase);
        starts_timers |= ret->started_ns[id] != NEVER;
    }
    return starts_timers || ret->cancelled != 0;
}

/* --- records --- */

/* A field may vanish without being listed as dropped only if it is zero in all entities. The old version can still
 * write the field after the dry run, so the upgrade itself has to read them all, too. */
static bool migration_check_forgotten(struct entities *e, const struct type *type, const struct conversion *conversion)
{
    struct row_cursor cursor = {0};
    struct record_capacity before, after;
    struct path_text lost;
    if (!conversion_forgets(conversion)) return true;

    for (struct slot slot; migration_next(e, type, &cursor, &slot);) {
        memset(&before, 0, conversion->structs[0].from->bytes);
        memcpy(&before, row_record(slot.row), MIN(slot.row->record_bytes, sizeof before));
        if (conversion_run(conversion, &before, &after, &lost)) continue;

        const char *dot = strrchr(lost.text, '.');
        const int parent_bytes = dot != NULL ? (int)(dot + 1 - lost.text) : 0;
        return reason_format(e->why,
                             "the field %s.%s is missing, but holds data; add .renamed = \"%s->%.*sNEW\" or .dropped = "
                             "\"%s\" to the behaviour",
                             type->behaviour->type, lost.text, lost.text, parent_bytes, lost.text, lost.text);
    }
    return true;
}

/* That check grows with the state, unlike the rest of an upgrade. So the operator learns of it beforehand. */
static void migration_warn_of_check(const struct entities *e, const struct type *type, uint64_t count,
                                    struct lockstep_reader *reader)
{
    if (count <= e->metadata.limits.turns || !LOCKSTEP_HAS(reader, warn)) return;

    char text[256];
    snprintf(text, sizeof text,
             "this version lacks a field of %s, so commands wait while the upgrade reads all %s entities; to avoid "
             "that, name the field in .dropped",
             type->behaviour->type, text_write_count(count).text);
    reader->warn(reader, text, false);
}

/* Make the snapshot's layout the newest of the old ones. */
static bool migration_add_layout(struct entities *e, struct type *type, const struct restored_type *old,
                                 const struct timer_changes *timers)
{
    if (type->old_layouts.count == OLD_LAYOUTS_MAX)
        return reason_format(e->why, "%d upgrades have changed %s during its backfill; wait until that has ended",
                             OLD_LAYOUTS_MAX, type->behaviour->type);

    const char *renamed = type->behaviour->renamed != NULL ? type->behaviour->renamed : "";
    struct old_layout *layout = malloc(sizeof *layout + strlen(renamed) + 1);
    if (layout == NULL) return reason_format(e->why, "out of memory");

    layout->timers = *timers;
    layout->record = old->stored.record;
    (void)layout_attach(&layout->record, layout->nested, layout_detach(&layout->record, layout->nested));
    strcpy(layout->renamed, renamed);

    type->old_layouts.items[type->old_layouts.count++] = layout;
    type->state.layout++;
    type->state.backfill = (struct backfill){.is_running = true};
    return true;
}

/* --- indexes --- */

/* Whether an old index has the entries that this index needs. That is also so after the field was moved, renamed or
 * widened. */
static bool migration_keeps_index(const struct stored_index *old, const struct index *index,
                                  const struct conversion *conversion)
{
    if (old->has_phase != index->has_phase) return false;
    if (old->kind == 0 || index->field.kind == 0) return old->kind == index->field.kind;
    if ((old->kind == LOCKSTEP_DOUBLE) != (index->field.kind == LOCKSTEP_DOUBLE)) return false;

    return conversion_source_offset(conversion, index->field.offset) == old->offset;
}

/* Returns whether an index is new. */
static bool migration_match_indexes(struct entities *e, struct type *type, const struct type_state *old,
                                    const struct conversion *conversion)
{
    bool is_kept[INDEXES_MAX] = {false};
    bool has_new = false;
    memset(type->state.indexes, 0, sizeof type->state.indexes);

    for (uint32_t i = 0; i < type->index_count; i++) {
        const struct index *index = &type->indexes[i];
        uint32_t k = 0;
        while (k < old->index_count && (is_kept[k] || !migration_keeps_index(&old->indexes[k], index, conversion))) k++;

        if (k < old->index_count) {
            is_kept[k] = true;
            type->state.indexes[i] = index_describe(index, old->indexes[k].id, old->indexes[k].is_complete);
        } else {
            has_new = true;
            type->state.indexes[i] = index_describe(index, ++e->catalog.last_index, false);
        }
    }

    for (uint32_t k = 0; k < old->index_count; k++)
        if (!is_kept[k]) indexes_drop(e, old->indexes[k].id);
    return has_new;
}

static void migration_build_indexes(struct entities *e, uint8_t number)
{
    struct row_cursor cursor = {0};
    for (struct slot slot; !entities_have_failed(e) && entity_next(e, number, &cursor, BUCKETS, &slot);)
        indexes_fill(e, &slot);

    indexes_complete(&e->types[number]);
}

/* --- types --- */

static bool migration_adopt_type(struct entities *e, uint8_t number, struct restored_type *old,
                                 struct lockstep_reader *reader)
{
    struct type *type = &e->types[number];
    const struct lockstep_behaviour *behaviour = type->behaviour;
    const bool keeps_fields = layout_equal(&old->stored.record, behaviour->record);
    const uint64_t count = rows_count(e->rows, old->state.id);

    /* A type without entities may change freely. */
    if (count == 0 && !keeps_fields) {
        type_begin(e, number, old->state.id);
        return true;
    }

    type->state = old->state;
    type->old_layouts = old->layouts;
    old->layouts.count = 0;

    struct conversion conversion;
    if (!conversion_plan(&old->stored.record, behaviour->record, behaviour->renamed, behaviour->dropped, &conversion,
                         e->why))
        return false;
    if (!migration_match_phases(e, type, old) || !migration_check_forgotten(e, type, &conversion)) return false;
    if (conversion_forgets(&conversion)) migration_warn_of_check(e, type, count, reader);

    struct timer_changes timers;
    const bool changes_timers = migration_compare_timers(e, number, old, &timers);
    if ((changes_timers || !keeps_fields) && !migration_add_layout(e, type, old, &timers)) return false;
    if (!layouts_plan(&type->old_layouts, behaviour->record, e->why)) return false;

    const bool has_new_index = migration_match_indexes(e, type, &old->state, &conversion);
    type_link(e, number);

    /* Entities are never rewritten here, because only a tick can tell watchers. */
    if (has_new_index && count <= e->metadata.limits.turns)
        migration_build_indexes(e, number);
    else if (has_new_index)
        type->state.backfill = (struct backfill){.is_running = true};
    return true;
}

bool migration_run(struct entities *e, struct restored_type *types, uint32_t count, struct lockstep_reader *reader)
{
    const uint64_t dropped_before = e->catalog.dropped_entries;
    uint64_t used_ids = 0, matched = 0;

    for (struct restored_type *old = types; old < types + count; old++) {
        const uint8_t number = types_find(e, slice_of(old->stored.type));
        if (number == TYPE_UNKNOWN && rows_count(e->rows, old->state.id) > 0)
            return reason_format(e->why,
                                 "the type %s is missing, but has entities; keep the type until they have ended",
                                 old->stored.type);
        if (number == TYPE_UNKNOWN) continue;

        if (!migration_adopt_type(e, number, old, reader)) return false;
        used_ids |= UINT64_C(1) << old->state.id;
        matched |= UINT64_C(1) << number;
    }

    for (uint8_t number = 0; number < e->type_count; number++)
        if ((matched >> number & 1) == 0) type_begin(e, number, migration_take_id(&used_ids));

    if (e->catalog.dropped_entries != dropped_before) indexes_delete_dropped(e, e->metadata.limits.turns);
    return !entities_have_failed(e) || reason_format(e->why, "out of memory");
}
