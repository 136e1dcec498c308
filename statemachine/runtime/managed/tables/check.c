/* SPDX-License-Identifier: Apache-2.0 */
/* check.c - decodes every row and compares it with its indexes, for the dry run and for the kit's invariant.
 * An unfinished index has nothing to compare, so only its function is tried. The dry run also adds up the sizes of the
 * indexes, and searches for duplicates. No command runs during a pass.
 * Thread: the state machine thread. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>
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
    lk_assert(step->pass->table < step->managed->tables.table_count);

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
    struct table_engine *engine = &managed->tables;
    const struct index *index = &checked->indexes[number];
    const bool is_readable = index_is_readable(&checked->states[number]);

    enum entries_result result = ENTRIES_CORRECT;
    if (is_readable)
        result = entries_verify(managed, index, row, &step->pass->entry_counts[number], step->why);
    else if (entries_compute(managed, index, row, &engine->after, step->why) != 0)
        result = ENTRIES_UNKNOWN;

    if (!step->is_dry_run || result == ENTRIES_MISSING || result == ENTRIES_UNKNOWN) return result == ENTRIES_CORRECT;
    forecast_add_entries(&engine->forecast.indexes[step->pass->table][number], &engine->after);

    /* Duplicates that were reported before this upgrade must not prevent it, because it may be their repair. */
    const bool may_be_duplicate = is_readable ? result == ENTRIES_DUPLICATE : index->spec->is_unique;
    if (may_be_duplicate && (engine->known_duplicates[step->pass->table] >> number & 1) == 0)
        duplicates_add(&engine->duplicates, number, row, &engine->after);
    return true;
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

/* Returns whether the search needs no further row. */
static bool check_row_names_duplicate(const struct check_step *step, const struct checked_table *checked,
                                      struct lockstep_range pair)
{
    struct table_engine *engine = &step->managed->tables;
    const struct index *index = &checked->indexes[engine->duplicates.index_number];
    char why[WHY_BYTES];

    struct decoded_row row;
    row_decode(step->managed, checked->table, pair, NULL, &row);
    (void)entries_compute(step->managed, index, &row, &engine->after, why);
    const bool is_finished = duplicates_name_pair(&engine->duplicates, index, &row, &engine->after);

    row_release(&row);
    managed_call_progresses(&step->managed->call);
    return is_finished;
}

static bool check_entry_counts(struct check_step *step, const struct checked_table *checked)
{
    for (size_t i = 0; i < checked->index_count; i++) {
        const struct index *index = &checked->indexes[i];
        const bool may_have_more = step->pass->has_unreadable_row || checked->states[i].phase == INDEX_SWEEPING;
        if (!index_is_readable(&checked->states[i]) || may_have_more) continue;
        if (!entries_verify_count(step->managed, index, step->pass->entry_counts[i], step->why)) return false;
    }
    return true;
}

/* Move to the next table, or read this one again to name its first duplicate. false = see `why`. */
static bool check_end_table(struct check_step *step, const struct checked_table *checked)
{
    struct table_engine *engine = &step->managed->tables;
    struct duplicate_search *duplicates = &engine->duplicates;
    struct table_pass *pass = step->pass;
    if (!pass->names_duplicate && !check_entry_counts(step, checked)) return false;

    const bool names_duplicate = !pass->names_duplicate && duplicates->count > 0 && duplicates->why[0] == 0;
    *pass = (struct table_pass){.table = pass->table + (names_duplicate ? 0 : 1), .names_duplicate = names_duplicate};
    if (names_duplicate || !step->is_dry_run) return true;

    /* A rollback may be urgent, and loses nothing by the duplicates. */
    duplicates_end_table(duplicates);
    return duplicates->why[0] == 0 || engine->is_rollback ||
           reason_format(step->why, "%s; repair them first, or add --force", duplicates->why);
}

/* Check the next rows of the current table. false = see `why`. */
static bool check_table(struct check_step *step)
{
    lk_assert(step->rows_left > 0);

    struct lockstep_map *map = step->managed->call.map;
    struct table_pass *pass = step->pass;
    struct checked_table checked;
    check_load_table(step, &checked);

    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct lockstep_range rows = table_rows(checked.table, buffer);
    rows.key = (struct lockstep_bytes){pass->cursor, pass->cursor_bytes};

    while (map->next(map, MANAGED_PAIRS, &rows)) {
        if (pass->names_duplicate && check_row_names_duplicate(step, &checked, rows)) break;
        if (!pass->names_duplicate && !check_row(step, &checked, rows)) return false;
        if (--step->rows_left > 0) continue;

        memcpy(pass->cursor, rows.key.at, rows.key.count);
        pass->cursor_bytes = rows.key.count;
        return true;
    }

    return check_end_table(step, &checked);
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
    lk_assert(managed->call.is_open);

    struct table_pass pass = {0};
    (void)check_enter_step(&(struct check_step){.managed = managed, .pass = &pass, .rows_left = UINT64_MAX});
}

/* --- the dry run --- */

void tables_prepare_check(struct managed *managed, bool is_rollback)
{
    struct table_engine *engine = &managed->tables;
    engine->is_rollback = is_rollback;

    for (size_t i = 0; i < engine->table_count; i++) {
        const struct lockstep_table_spec *table = engine->schema->tables[i];
        engine->known_duplicates[i] = 0;

        for (size_t k = 0; k < table_index_count(table); k++) {
            const struct index index = index_of(table, table->indexes[k]);
            if ((catalog_load(managed, &index).state.flaws & INDEX_HAS_DUPLICATES) != 0)
                engine->known_duplicates[i] |= (uint16_t)(1U << k);
        }
    }
}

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
    lk_assert(!managed->call.is_open);
    lk_assert(tables_need_check(managed));

    struct managed_call *call = &managed->call;
    struct check_step step = {
        .managed = managed, .pass = &managed->tables.pass, .rows_left = CHECK_ROWS_PER_STEP, .is_dry_run = true};
    if (ret->done == 0) ret->total = check_count_rows(managed);

    /* The upgrade itself may have found a difference, and has then begun to repair that index. */
    (void)managed_call_begin(call, NULL, false);
    if (managed->tables.finding[0] != 0) managed_call_refuse(call, LOCKSTEP_FAULTED, "%s", managed->tables.finding);

    const int returned = managed_run_author(managed, check_enter_step, &step);
    const int result = managed_call_end(call, returned, NULL);
    ret->done = MIN(ret->done + CHECK_ROWS_PER_STEP - step.rows_left, ret->total);

    /* The author's check() comes next, and counts from 0. */
    if (!tables_need_check(managed) && managed->definition->check != NULL) ret->done = ret->total = 0;
    if (result == 0) return 0;

    snprintf(ret->text, sizeof ret->text, "%.*s", (int)call->reply_bytes, call->reply);
    return result < 0 ? result : LOCKSTEP_EINVAL;
}

int tables_finish_check(const struct managed *managed, struct runtime_check *ret)
{
    const struct table_engine *engine = &managed->tables;
    const char *warning = engine->duplicates.why;
    if (warning[0] == 0 && engine->duplicates.is_incomplete)
        warning = "some rows were not searched for duplicates in a unique index, because memory has run out";

    if (warning[0] != 0) text_append(ret->text, sizeof ret->text, "%s%s", ret->text[0] != 0 ? "; " : "", warning);
    if (engine->unreadable.count == 0) return 0;

    snprintf(ret->text, sizeof ret->text, "%s", engine->first_unreadable);
    if (engine->unreadable.count > 1)
        text_append(ret->text, sizeof ret->text, " (%" PRIu64 " rows cannot be read)", engine->unreadable.count);
    return LOCKSTEP_EINVAL;
}
