/* SPDX-License-Identifier: Apache-2.0 */
/* backfill.c - finishes an upgrade in the background.
 *
 * Each tick takes one step. It first deletes the entries of dropped indexes, which frees space. Then a cursor passes
 * over the entities of each changed type, rewrites those with an old layout, and adds them to new indexes.
 *
 * Every other write, including the arrival of a bucket, uses the current layout and all indexes. So nothing before the
 * cursor needs a second visit. The cursor is replicated state, and a row names its layout, so neither a failover nor a
 * restarted pass converts an entity twice. */
#include <sys/param.h>

#include "base/text.h"
#include "extensions/entities/runtime/internal.h"

enum { BACKFILL_STEP_ROWS = 1000, BACKFILL_STEP_BYTES = 1 << 20 };

/* By how many bytes usage changes when the backfill reaches this entity. */
static int64_t backfill_growth(const struct entities *e, const struct slot *slot)
{
    return (int64_t)row_bytes(slot->row) - row_bytes(&slot->stored) + indexes_missing_bytes(e, slot);
}

/* Like a timer, a backfill is accepted work, and may grow the state to twice the quota. Beyond that it continues
 * as long as it adds nothing, so that a rollback or a dropped field can free a full state. */
static bool backfill_needs_space(const struct entities *e, uint8_t number)
{
    if (!usage_is_above_twice(e)) return false;

    struct row_cursor cursor = e->types[number].state.backfill.cursor;
    struct slot next;
    return entity_next(e, number, &cursor, BUCKETS, &next) && backfill_growth(e, &next) > 0;
}

/* The first type whose backfill can continue; type_count = there is none. */
static uint8_t backfill_first_type(const struct entities *e)
{
    for (uint8_t number = 0; number < e->type_count; number++)
        if (e->types[number].state.backfill.is_running && !backfill_needs_space(e, number)) return number;
    return e->type_count;
}

/* A fenced shard must not tell watchers about entities that may have changed elsewhere (SH9). */
bool backfill_is_due(const struct entities *e)
{
    if (e->catalog.dropped_entries > 0) return true;
    if (backfill_first_type(e) == e->type_count) return false;

    return !shards_are_fenced(e) && !e->metadata.shard.is_rejoining;
}

static void backfill_advance(struct entities *e, uint8_t number, uint64_t rows_max)
{
    struct type *type = &e->types[number];
    struct backfill *backfill = &type->state.backfill;

    for (uint64_t rows = 0, bytes = 0; rows < rows_max && bytes < BACKFILL_STEP_BYTES; rows++) {
        if (backfill_needs_space(e, number)) return;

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
                                               .is_stopped = backfill_needs_space(e, i) ? BACKFILL_NEEDS_SPACE : 0};
        strcpy(shown->name, e->types[i].behaviour->type);
    }
}

/* --- warnings of an upgrade's dry run --- */

/* Extrapolate from one entity of each bucket. The first entities in order would be a poor sample, because an earlier
 * backfill may have reached only those. */
static int64_t backfill_estimate_growth(const struct entities *e, uint8_t number)
{
    struct row_cursor cursor = {0};
    int64_t bytes = 0, samples = 0;

    for (struct slot slot; entity_next(e, number, &cursor, BUCKETS, &slot); samples++) {
        bytes += backfill_growth(e, &slot);
        cursor = (struct row_cursor){.bucket = slot.bucket + 1};
    }
    return samples > 0 ? bytes * (int64_t)entity_count(e, number) / samples : 0;
}

static void backfill_warn_of_quota(const struct entities *e, struct runtime_check *check)
{
    int64_t growth = -(int64_t)(e->catalog.dropped_entries * INDEX_ENTRY_OVERHEAD_BYTES);
    for (uint8_t i = 0; i < e->type_count; i++)
        if (e->types[i].state.backfill.is_running) growth += backfill_estimate_growth(e, i);
    if (growth <= 0 || usage_can_take(e, (uint64_t)growth)) return;

    const struct pb_usage usage = usage_read(e);
    text_append(check->text, sizeof check->text,
                "the backfill grows the state to about %s, and commands that add data are rejected above %s; raise "
                "that with `lockstep state quota`",
                text_about_bytes(usage.bytes + (uint64_t)growth).text, text_about_bytes(usage.quota).text);
}

static void backfill_warn_of_indexes(const struct entities *e, struct runtime_check *check)
{
    const char *separator = check->text[0] != 0 ? "; " : "";
    const char *heading = "these indexes cannot be read until the backfill ends:";

    for (const struct type *type = e->types; type < e->types + e->type_count; type++) {
        for (uint32_t i = 0; i < type->index_count; i++) {
            if (type->state.indexes[i].is_complete) continue;

            text_append(check->text, sizeof check->text, "%s%s %s by %s%s", separator, heading, type->behaviour->type,
                        type->indexes[i].has_phase ? "phase+" : "", type->indexes[i].by);
            separator = ",";
            heading = "";
        }
    }
}

/* The restore has already proved that every entity can be converted, so only warnings remain (BG5). */
int backfill_check_rows(void *machine, struct runtime_check *check)
{
    backfill_warn_of_quota(machine, check);
    backfill_warn_of_indexes(machine, check);
    check->is_complete = true;
    return 0;
}
