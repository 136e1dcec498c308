/* SPDX-License-Identifier: Apache-2.0 */
/* steps.c - one bounded step of an unfinished index: clearing, building, verifying or sweeping it.
 *
 * Commands run between two steps, and maintain the index in every phase (TB1). So each phase needs only one pass.
 *
 * Thread: the state machine thread. */
#include <sys/param.h>

#include "statemachine/runtime/managed/tables/internal.h"

struct index_run {
    struct managed *managed;
    const struct index *index;
    struct index_record record;
    uint64_t cost;
    char *why;
};

/* Remove the entries that existed when the phase began. Those before the cursor were written by this version. */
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

    run->record.cursor = entries.key;
    if (run->cost == managed->tables.step_cost)
        catalog_store(managed, run->index, &run->record);
    else if (run->index->spec != NULL)
        catalog_begin_phase(managed, run->index, INDEX_BUILDING);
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

    bool is_faulty = code != 0;
    for (size_t i = 0; i < list->count; i++) {
        is_faulty |= entry_has_duplicate(managed, run->index, list->entries[i], row, run->why);
        entry_put(managed, list->entries[i], row);
    }

    run->record.state.faulty_rows += is_faulty ? 1 : 0;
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
    if (result == ENTRIES_MISSING) catalog_begin_phase(managed, run->index, INDEX_CLEARING);
    return result == ENTRIES_CORRECT;
}

enum index_walk { WALK_CONTINUES, WALK_IS_COMPLETE, WALK_HAS_FAILED };

/* Visit the rows after the cursor, and store the new cursor if rows remain. */
static enum index_walk index_walk(struct index_run *run,
                                  bool (*visit)(struct index_run *run, const struct decoded_row *row))
{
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

        run->cost += 1 + managed->tables.after.count + rows.value.count / 1024;
        managed_call_progresses(&managed->call);
    }

    run->record.cursor = rows.key;
    catalog_store(managed, run->index, &run->record);
    return WALK_CONTINUES;
}

static void index_build(struct index_run *run)
{
    const uint64_t before_bytes = managed_usage_bytes(run->managed);
    if (index_walk(run, index_build_row) == WALK_IS_COMPLETE)
        catalog_begin_phase(run->managed, run->index,
                            run->record.state.faulty_rows > 0 ? INDEX_REVIEWING : INDEX_READY);

    managed_check_quota(run->managed, before_bytes, GROWTH_OF_PROMISED_WORK);
}

/* If each row has its entries, and their number is that of the index, then the index has no others. */
static void index_verify(struct index_run *run)
{
    if (index_walk(run, index_verify_row) != WALK_IS_COMPLETE) return;

    const bool is_exact = entries_verify_count(run->managed, run->index, run->record.state.expected_entries, run->why);
    catalog_begin_phase(run->managed, run->index, is_exact ? INDEX_READY : INDEX_SWEEPING);
}

/* Remove the entries that match no row. A verification may have been interrupted for this, so one follows. */
static void index_sweep(struct index_run *run)
{
    struct managed *managed = run->managed;
    struct lockstep_range entries = index_entries(run->index);
    entries.key = run->record.cursor;

    while (run->cost < managed->tables.step_cost) {
        if (!managed_call_next(&managed->call, MANAGED_ROWS, &entries)) {
            catalog_begin_phase(managed, run->index, INDEX_VERIFYING);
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
