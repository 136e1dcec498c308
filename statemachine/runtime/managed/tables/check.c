/* SPDX-License-Identifier: Apache-2.0 */
/* check.c - decodes every row and compares it with its indexes, for the dry run and for the kit's invariant.
 * An unfinished index has nothing to compare, so only its function is tried. No command runs during a pass.
 * Thread: the state machine thread. */
#include <inttypes.h>
#include <stdio.h>
#include <xxhash.h>

#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

enum { CHECK_ROWS_PER_STEP = 1000 };

/* The indexes of the table that a pass is in. */
struct checked_table {
    const struct lockstep_table_spec *table;
    size_t index_count;
    struct index indexes[LOCKSTEP_INDEXES_MAX];
    struct index_state states[LOCKSTEP_INDEXES_MAX];
};

struct check_step {
    struct managed *managed;
    struct table_pass *pass;
    uint64_t rows_left;
    bool is_dry_run;
    char why[WHY_BYTES];
};

static void check_load_table(const struct check_step *step, struct checked_table *ret)
{
    ret->table = step->managed->tables.schema->tables[step->pass->table];
    ret->index_count = table_index_count(ret->table);

    for (size_t i = 0; i < ret->index_count; i++) {
        ret->indexes[i] = index_of(ret->table, ret->table->indexes[i]);
        ret->states[i] = catalog_load(step->managed, &ret->indexes[i]).state;
    }
}

/* The running version may be unable to read the row, too. Only the node can tell, so the dry run's pass continues. */
static void check_count_unreadable(const struct check_step *step, struct lockstep_bytes key)
{
    struct table_engine *engine = &step->managed->tables;
    engine->unreadable.hash += XXH3_64bits(key.at, key.count);
    step->pass->has_unreadable_row = true;
    if (engine->unreadable.count++ == 0) memcpy(engine->first_unreadable, step->why, sizeof step->why);
}

static bool check_entries(struct check_step *step, const struct checked_table *checked, size_t number,
                          const struct decoded_row *row)
{
    struct managed *managed = step->managed;
    const struct index *index = &checked->indexes[number];
    const struct index_state *state = &checked->states[number];
    if (!index_is_readable(state)) return entries_compute(managed, index, row, &managed->tables.after, step->why) == 0;

    const enum entries_result result =
        entries_verify(managed, index, row, &step->pass->entry_counts[number], step->why);
    if (result != ENTRIES_DUPLICATE) return result == ENTRIES_CORRECT;

    /* Duplicates that were reported before this upgrade must not prevent it, because it may be an urgent rollback. */
    return step->is_dry_run && (state->flaws & INDEX_HAS_DUPLICATES) != 0;
}

static bool check_row(struct check_step *step, const struct checked_table *checked, struct lockstep_range pair)
{
    struct managed *managed = step->managed;
    struct decoded_row row;
    row_decode(managed, checked->table, pair, NULL, &row);

    bool is_correct = row_is_valid(&row, step->why);
    if (!is_correct && step->is_dry_run) {
        /* The new index would lack this row, and a unique one would give its key to another. */
        if ((managed->tables.newly_indexed & schema_table_bit(managed->tables.schema, checked->table)) != 0) {
            text_append(step->why, sizeof step->why, "; an upgrade that adds an index needs every row of its table");
            return false;
        }

        check_count_unreadable(step, row.key);
        return true;
    }

    for (size_t i = 0; i < checked->index_count && is_correct; i++) is_correct = check_entries(step, checked, i, &row);

    row_release(&row);
    managed_call_progresses(&managed->call);
    return is_correct;
}

/* Check the next rows of the current table, and move to the next table after the last row. false = see `why`. */
static bool check_table(struct check_step *step)
{
    struct lockstep_map *map = step->managed->call.map;
    struct table_pass *pass = step->pass;
    struct checked_table checked;
    check_load_table(step, &checked);

    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct lockstep_range rows = table_rows(checked.table, buffer);
    rows.key = (struct lockstep_bytes){pass->cursor, pass->cursor_bytes};

    while (map->next(map, MANAGED_PAIRS, &rows)) {
        if (!check_row(step, &checked, rows)) return false;
        if (--step->rows_left > 0) continue;

        memcpy(pass->cursor, rows.key.at, rows.key.count);
        pass->cursor_bytes = rows.key.count;
        return true;
    }

    for (size_t i = 0; i < checked.index_count; i++) {
        const struct index *index = &checked.indexes[i];
        const bool may_have_more = pass->has_unreadable_row || checked.states[i].phase == INDEX_SWEEPING;
        if (!index_is_readable(&checked.states[i]) || may_have_more) continue;
        if (!entries_verify_count(step->managed, index, pass->entry_counts[i], step->why)) return false;
    }

    *pass = (struct table_pass){.table = pass->table + 1};
    return true;
}

static int check_enter_step(void *argument)
{
    struct check_step *step = argument;
    struct managed_call *call = &step->managed->call;

    while (step->pass->table < step->managed->tables.table_count && step->rows_left > 0 && call->failure == 0)
        if (!check_table(step)) managed_call_refuse(call, LOCKSTEP_FAULTED, "%s", step->why);
    return 0;
}

void tables_check_all(struct managed *managed)
{
    struct table_pass pass = {0};
    (void)check_enter_step(&(struct check_step){.managed = managed, .pass = &pass, .rows_left = UINT64_MAX});
}

/* --- the dry run --- */

bool tables_need_check(const struct managed *managed)
{
    return managed->tables.pass.table < managed->tables.table_count;
}

static uint64_t check_count_rows(const struct managed *managed)
{
    uint64_t count = 0;
    for (size_t i = 0; i < managed->tables.table_count; i++) {
        char buffer[TABLE_PREFIX_BYTES_MAX + 1];
        const struct lockstep_range rows = table_rows(managed->tables.schema->tables[i], buffer);
        count += managed->call.map->count(managed->call.map, MANAGED_PAIRS, &rows);
    }
    return count;
}

int tables_check_rows(struct managed *managed, struct runtime_check *ret)
{
    struct managed_call *call = &managed->call;
    struct check_step step = {
        .managed = managed, .pass = &managed->tables.pass, .rows_left = CHECK_ROWS_PER_STEP, .is_dry_run = true};
    if (ret->done == 0) ret->total = check_count_rows(managed);

    /* The upgrade itself may have found a difference, and has then begun to repair that index. */
    (void)managed_call_begin(call, NULL, false);
    if (managed->tables.finding[0] != 0) managed_call_refuse(call, LOCKSTEP_FAULTED, "%s", managed->tables.finding);

    const int returned = managed_run_author(managed, check_enter_step, &step);
    const int result = managed_call_end(call, returned, NULL);
    ret->done += CHECK_ROWS_PER_STEP - step.rows_left;

    /* The author's check() comes next, and counts from 0. */
    if (!tables_need_check(managed) && managed->definition->check != NULL) ret->done = ret->total = 0;
    if (result == 0) return 0;

    snprintf(ret->text, sizeof ret->text, "%.*s", (int)call->reply_bytes, call->reply);
    return result < 0 ? result : LOCKSTEP_EINVAL;
}

int tables_finish_check(const struct managed *managed, struct runtime_check *ret)
{
    const struct table_engine *engine = &managed->tables;
    if (engine->unreadable.count == 0) return 0;

    snprintf(ret->text, sizeof ret->text, "%s", engine->first_unreadable);
    if (engine->unreadable.count > 1)
        text_append(ret->text, sizeof ret->text, " (%" PRIu64 " rows cannot be read)", engine->unreadable.count);
    return LOCKSTEP_EINVAL;
}
