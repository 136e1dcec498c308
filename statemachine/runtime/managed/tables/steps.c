/* SPDX-License-Identifier: Apache-2.0 */
/* steps.c - one bounded step of an unfinished index: clearing, building, verifying or sweeping it.
 *
 * Commands run between two steps, and maintain the index in every phase (TB1). So each phase needs only one pass.
 *
 * Thread: the state machine thread. */
#include <sys/param.h>

#include "statemachine/runtime/managed/tables/internal.h"

enum { EXTRA_ROWS_PER_COST = 16 }; /* bounds the pause of a step that catches up */

struct index_run {
    struct managed *managed;
    const struct index *index;
    struct index_record record;
    uint64_t cost;
    uint64_t extra_rows; /* to visit without cost */
    char *why;
};

/* Writes add no entries in this phase. */
static void index_clear(struct index_run *run)
{
    struct managed *managed = run->managed;
    struct lockstep_range entries = index_entries(run->index);
    entries.key = run->record.cursor;

    for (; run->cost < managed->tables.step_cost; run->cost++) {
        if (!managed_call_next(&managed->call, MANAGED_ROWS, &entries)) break;

        (void)managed_call_remove(&managed->call, MANAGED_ROWS, entries.key);
        run->record.state.removed_entries++;
    }

    lk_assert(run->cost <= managed->tables.step_cost); /* any lower cost means that no entry is left */
    run->record.cursor = entries.key;
    if (run->cost == managed->tables.step_cost)
        catalog_store(managed, run->index, &run->record);
    else if (run->index->spec != NULL)
        catalog_begin_phase(managed, run->index, INDEX_BUILDING, 0);
    else
        catalog_remove(managed, run->index);
}

/* Writes wait for a unique index, so a build that stopped at a row would prevent that row's repair. It passes the row
 * instead, and a verification then reports it. Any other index stops, and so never lacks a row. */
static bool index_build_row(struct index_run *run, const struct decoded_row *row)
{
    struct managed *managed = run->managed;
    struct entry_list *list = &managed->tables.after;
    char why[WHY_BYTES];

    const int code = entries_compute(managed, run->index, row, list, why);
    if (code != 0 && !run->index->spec->is_unique) {
        managed_call_refuse(&managed->call, code, "%s", why);
        return false;
    }

    if (code != 0) run->record.state.flaws |= INDEX_HAS_GAPS;
    for (size_t i = 0; i < list->count; i++) {
        if (entry_has_duplicate(managed, run->index, list->entries[i], row, why))
            run->record.state.flaws |= INDEX_HAS_DUPLICATES;
        entry_put(managed, list->entries[i], row);
    }
    return true;
}

/* A duplicate or an invalid row rejects the step. That stops the verification, and the index stays in service. */
static bool index_verify_row(struct index_run *run, const struct decoded_row *row)
{
    struct managed *managed = run->managed;
    const enum entries_result result =
        entries_verify(managed, run->index, row, &run->record.state.expected_entries, run->why);

    if (result == ENTRIES_DUPLICATE) managed_call_refuse(&managed->call, LOCKSTEP_GRPC_ALREADY_EXISTS, "%s", run->why);
    if (result == ENTRIES_UNKNOWN) managed_call_refuse(&managed->call, LOCKSTEP_FAULTED, "%s", run->why);

    /* Nobody knows how many more entries are missing, so the index cannot be read or repaired in place. */
    if (result == ENTRIES_MISSING) catalog_begin_phase(managed, run->index, INDEX_CLEARING, 0);
    return result == ENTRIES_CORRECT;
}

enum index_walk { WALK_CONTINUES, WALK_IS_COMPLETE, WALK_HAS_FAILED };

/* Visit the next rows after the cursor, and advance it. */
static enum index_walk index_walk(struct index_run *run,
                                  bool (*visit)(struct index_run *run, const struct decoded_row *row))
{
    lk_assert(run->index->table != NULL);
    lk_assert(run->managed->call.is_open);

    struct managed *managed = run->managed;
    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct lockstep_range rows = table_rows(run->index->table, buffer);
    rows.key = run->record.cursor;

    while (run->cost < managed->tables.step_cost) {
        if (!managed_call_next(&managed->call, MANAGED_PAIRS, &rows)) return WALK_IS_COMPLETE;

        struct decoded_row row;
        row_decode(managed, run->index->table, rows, NULL, &row);
        const bool has_succeeded = visit(run, &row);
        row_release(&row);
        if (!has_succeeded) return WALK_HAS_FAILED;

        if (run->extra_rows > 0)
            run->extra_rows--;
        else
            run->cost += 1 + managed->tables.after.count + rows.value.count / 1024;
        managed_call_progresses(&managed->call);
    }

    run->record.cursor = rows.key;
    return WALK_CONTINUES;
}

static uint64_t index_count_rows_left(const struct index_run *run)
{
    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct lockstep_range rows = table_rows(run->index->table, buffer);
    rows.key = run->record.cursor;
    return run->managed->call.map->count(run->managed->call.map, MANAGED_PAIRS, &rows);
}

static enum index_phase index_phase_after_build(enum index_flaws flaws)
{
    if ((flaws & INDEX_HAS_STALE_ENTRIES) != 0) return INDEX_SWEEPING;
    return flaws != 0 ? INDEX_VERIFYING : INDEX_READY;
}

static void index_build(struct index_run *run)
{
    struct managed *managed = run->managed;
    struct index_state *state = &run->record.state;
    const uint64_t before_bytes = managed_usage_bytes(managed);

    /* Commands may add rows after the cursor faster than the steps advance, so a step also visits as many as are
     * new. */
    const uint64_t rows_left = run->record.cursor.count > 0 ? index_count_rows_left(run) : 0;
    if (rows_left > state->rows_left)
        run->extra_rows = MIN(rows_left - state->rows_left, EXTRA_ROWS_PER_COST * managed->tables.step_cost);

    const enum index_walk walk = index_walk(run, index_build_row);
    if (walk == WALK_IS_COMPLETE) {
        catalog_begin_phase(managed, run->index, index_phase_after_build(state->flaws), state->flaws);
    } else if (walk == WALK_CONTINUES) {
        state->rows_left = index_count_rows_left(run);
        catalog_store(managed, run->index, &run->record);
    }

    managed_check_quota(managed, before_bytes, GROWTH_OF_PROMISED_WORK);
}

/* If each row has its entries, and their number is that of the index, then the index has no others. */
static void index_verify(struct index_run *run)
{
    const enum index_walk walk = index_walk(run, index_verify_row);
    if (walk == WALK_CONTINUES) catalog_store(run->managed, run->index, &run->record);
    if (walk != WALK_IS_COMPLETE) return;

    const bool is_exact = entries_verify_count(run->managed, run->index, run->record.state.expected_entries, run->why);
    if (is_exact)
        catalog_begin_phase(run->managed, run->index, INDEX_READY, 0);
    else
        catalog_begin_phase(run->managed, run->index, INDEX_SWEEPING, INDEX_HAS_STALE_ENTRIES);
}

/* Remove the entries that match no row. A verification may have been interrupted for this, so one follows. */
static void index_sweep(struct index_run *run)
{
    struct managed *managed = run->managed;
    struct lockstep_range entries = index_entries(run->index);
    entries.key = run->record.cursor;

    while (run->cost < managed->tables.step_cost) {
        if (!managed_call_next(&managed->call, MANAGED_ROWS, &entries)) {
            catalog_begin_phase(managed, run->index, INDEX_VERIFYING, run->record.state.flaws);
            return;
        }

        if (entry_is_stale(managed, run->index, &entries))
            (void)managed_call_remove(&managed->call, MANAGED_ROWS, entries.key);

        run->cost += 2 + managed->tables.probe.count;
        managed_call_progresses(&managed->call);
    }

    run->record.cursor = entries.key;
    catalog_store(managed, run->index, &run->record);
}

static int index_enter_step(void *argument)
{
    struct index_run *run = argument;
    run->record = catalog_load(run->managed, run->index);
    run->record.state.waits_since_ns = 0;
    run->record.state.dead_letter = 0;

    if (run->index->spec == NULL || run->record.state.phase == INDEX_CLEARING)
        index_clear(run);
    else if (run->record.state.phase == INDEX_BUILDING)
        index_build(run);
    else if (run->record.state.phase == INDEX_SWEEPING)
        index_sweep(run);
    else
        index_verify(run);
    return 0;
}

int index_step(struct managed *managed, const struct index *index, uint64_t *cost, char why[WHY_BYTES])
{
    lk_assert(!managed->call.is_open);

    struct managed_call *call = &managed->call;
    struct index_run run = {.managed = managed, .index = index, .why = why};
    why[0] = 0;
    if (call->failure < 0) return call->failure;

    (void)managed_call_begin(call, NULL, true);
    const int returned = managed_run_author(managed, index_enter_step, &run);
    const int result = managed_call_end(call, returned, NULL);
    *cost += run.cost;

    /* A rejection concerns only this step. A fault stays, and ends the whole command. */
    call->failure = MIN(result, 0);
    if (result > 0) reason_format(why, "%.*s", (int)MIN(call->reply_bytes, WHY_BYTES), call->reply);
    return result;
}
