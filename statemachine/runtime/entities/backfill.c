/* SPDX-License-Identifier: Apache-2.0 */
/* backfill.c - finishes an upgrade in the background (DK18).
 *
 * Each tick takes one step. It first deletes the entries of dropped indexes, which frees space. Then a cursor passes
 * over the entities of each changed type, rewrites those with an old layout, and adds them to new indexes.
 *
 * Every other write, including the arrival of a bucket, uses the current layout and all indexes. So nothing before the
 * cursor needs a second visit. The cursor is replicated state, and a row names its layout, so neither a failover nor a
 * restarted pass converts an entity twice. */
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/runtime/entities/internal.h"

enum { BACKFILL_STEP_ROWS = 1000, BACKFILL_STEP_BYTES = 1 << 20 };

/* The first type with a backfill; type_count = there is none. */
static uint8_t backfill_first_type(const struct entities *e)
{
    uint8_t number = 0;
    while (number < e->type_count && !e->types[number].state.backfill.is_running) number++;
    return number;
}

/* Like a timer, a backfill is accepted work, and continues up to twice the quota (Y40). A fenced shard must not tell
 * watchers about entities that may have changed elsewhere (SH9). */
bool backfill_is_due(const struct entities *e)
{
    if (e->catalog.dropped_entries > 0) return true;
    if (backfill_first_type(e) == e->type_count) return false;

    return !usage_is_above_twice(e) && !shards_are_fenced(e) && !e->metadata.shard.is_rejoining;
}

static void backfill_advance(struct entities *e, uint8_t number, uint64_t rows_max)
{
    struct type *type = &e->types[number];
    struct backfill *backfill = &type->state.backfill;

    for (uint64_t rows = 0, bytes = 0; rows < rows_max && bytes < BACKFILL_STEP_BYTES; rows++) {
        struct slot slot;
        if (!entity_next(e, number, &backfill->cursor, BUCKETS, &slot)) {
            *backfill = (struct backfill){0};
            layouts_clear(&type->old_layouts);
            indexes_complete(type);
            return;
        }

        indexes_fill(e, &slot);
        entity_rewrite(e, &slot);
        bytes += MAX(slot.row->record_bytes, slot.stored.record_bytes);
        backfill->done++;
    }
}

void backfill_step(struct entities *e)
{
    const uint64_t rows_max = MIN(e->metadata.limits.turns, BACKFILL_STEP_ROWS);

    if (e->catalog.dropped_entries > 0)
        indexes_delete_dropped(e, rows_max);
    else
        backfill_advance(e, backfill_first_type(e), rows_max);
}

void backfill_report(const struct entities *e, struct application *ret)
{
    ret->backfill_count = 0;
    if (e->catalog.dropped_entries > 0)
        ret->backfills[ret->backfill_count++] = (struct application_backfill){
            .name = "dropped_indexes",
            .done = e->catalog.dropped_total - e->catalog.dropped_entries,
            .total = e->catalog.dropped_total,
        };

    for (uint8_t i = 0; i < e->type_count && ret->backfill_count < APPLICATION_BACKFILLS_MAX; i++) {
        const struct backfill *backfill = &e->types[i].state.backfill;
        if (!backfill->is_running) continue;

        /* Entities come and go meanwhile, so the total is an estimate. */
        struct application_backfill *shown = &ret->backfills[ret->backfill_count++];
        *shown = (struct application_backfill){.done = backfill->done,
                                               .total = MAX(entity_count(e, i), backfill->done),
                                               .is_stopped = usage_is_above_twice(e) ? BACKFILL_NEEDS_SPACE : 0};
        strcpy(shown->name, e->types[i].behaviour->type);
    }
}

/* The restore has already proved that every entity can be converted, so only the warning remains (DK19). */
int backfill_check_rows(void *machine, struct runtime_check *check)
{
    const struct entities *e = machine;
    check->is_complete = true;

    for (const struct type *type = e->types; type < e->types + e->type_count; type++) {
        for (uint32_t i = 0; i < type->index_count; i++) {
            if (type->state.indexes[i].is_complete) continue;

            const char *start = check->text[0] == 0 ? "these indexes cannot be read until the backfill ends:" : ",";
            text_append(check->text, sizeof check->text, "%s %s by %s%s", start, type->behaviour->type,
                        type->indexes[i].has_phase ? "phase+" : "", type->indexes[i].by);
        }
    }
    return 0;
}
