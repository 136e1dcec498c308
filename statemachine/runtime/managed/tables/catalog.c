/* SPDX-License-Identifier: Apache-2.0 */
/* catalog.c - stores the phase of each index, and which build has adopted the indexes last.
 *
 *   an index    a system row of the type MANAGED_ROW_INDEX, named TABLE.INDEX: struct index_state, and the cursor
 *   its repair  if it has a flaw, a row of the type MANAGED_ROW_INDEX_REPAIR with the same name: struct index_repair
 *   the writer  the pair "writer" in the keyspace MANAGED_NOTES: a number that stands for a build of the plugin
 *
 * The repair is a row of its own for the sake of a rollback. A runtime of 0.6 would rebuild an index whose state it
 * does not know, and accept duplicates meanwhile. It sees a verification instead, and its dry run finds the flaw.
 *
 * The writer is outside the state's hash, so that two builds that behave alike have equal hashes.
 *
 * Thread: the state machine thread. Rule: TB3 verified-or-rebuilt. */
#include "statemachine/runtime/managed/tables/internal.h"

#define WRITER_KEY lockstep_text("writer")

struct index_repair {
    enum index_phase phase; /* the index's own row has INDEX_VERIFYING in place of INDEX_SWEEPING */
    enum index_flaws flaws;
};

struct index_record catalog_load(const struct managed *managed, const struct index *index)
{
    struct index_record record = {0};
    struct system_row row;
    if (!managed_rows_find(&managed->background, MANAGED_ROW_INDEX, slice_of(index_name(index)), &row) ||
        row.record.size < sizeof record.state)
        return record;

    memcpy(&record.state, row.record.data, sizeof record.state);
    record.cursor = bytes_after(bytes_of_slice(row.record), sizeof record.state);
    if (record.state.phase != INDEX_BUILDING && record.state.phase != INDEX_VERIFYING) return record;

    /* A runtime of 0.6 may have changed the phase, and left the repair as it was. */
    struct index_repair repair;
    (void)system_row_read(&managed->background, MANAGED_ROW_INDEX_REPAIR, slice_of(index_name(index)), &repair,
                          sizeof repair);
    record.state.flaws = repair.flaws;
    if (record.state.phase == INDEX_VERIFYING && repair.phase == INDEX_SWEEPING) record.state.phase = INDEX_SWEEPING;
    return record;
}

bool catalog_has(const struct managed *managed, const struct index *index)
{
    struct system_row row;
    return managed_rows_find(&managed->background, MANAGED_ROW_INDEX, slice_of(index_name(index)), &row);
}

void catalog_store(struct managed *managed, const struct index *index, const struct index_record *record)
{
    const struct slice name = slice_of(index_name(index));
    const struct index_repair repair = {record->state.phase, record->state.flaws};

    struct index_state state = record->state;
    state.flaws = 0;
    if (state.phase == INDEX_SWEEPING) state.phase = INDEX_VERIFYING;
    managed_rows_write(&managed->background, MANAGED_ROW_INDEX, name, slice_of_bytes(&state, sizeof state),
                       slice_of_pair_bytes(record->cursor), NEVER);

    if (repair.flaws != 0)
        system_row_write(&managed->background, MANAGED_ROW_INDEX_REPAIR, name, &repair, sizeof repair);
    else
        system_row_remove(&managed->background, MANAGED_ROW_INDEX_REPAIR, name);
}

void catalog_begin_phase(struct managed *managed, const struct index *index, enum index_phase phase,
                         enum index_flaws flaws)
{
    lk_assert(index->spec != NULL || phase == INDEX_CLEARING);
    lk_assert(flaws == 0 || (phase != INDEX_CLEARING && phase != INDEX_READY));

    /* Without a flaw there is no repair, and the sweep would be loaded as a verification. */
    lk_assert(phase != INDEX_SWEEPING || (flaws & INDEX_HAS_STALE_ENTRIES) != 0);

    catalog_store(managed, index, &(struct index_record){.state = {.phase = phase, .flaws = flaws}});
    if (phase == INDEX_READY) return;

    managed->tables.due_ns = 0;
    managed->tables.has_unfinished = true;
    managed->tables.has_sweep |= phase == INDEX_SWEEPING;
}

void catalog_remove(struct managed *managed, const struct index *index)
{
    managed_rows_remove(&managed->background, MANAGED_ROW_INDEX, slice_of(index_name(index)));
    if (managed_rows_count(managed, MANAGED_ROW_INDEX) > 0) return;

    (void)managed_call_remove(&managed->call, MANAGED_NOTES, WRITER_KEY);
}

bool catalog_next(const struct managed *managed, struct index *index)
{
    char buffer[MANAGED_ROW_KEY_BYTES_MAX];
    struct slice name = slice_of(index_name(index));

    /* A name from a corrupt snapshot might be truncated, and the search would then not advance. */
    do {
        if (!managed_rows_next(managed, MANAGED_ROW_INDEX, buffer, &name)) return false;
        *index = index_named(managed->tables.schema, name);
    } while (!slice_is(name, index_name(index)));
    return true;
}

bool index_is_complete(const struct managed *managed, const struct index *index)
{
    lk_assert(index->spec != NULL);
    if (!managed->tables.has_unfinished) return true;

    const struct index_record record = catalog_load(managed, index);
    return index_is_readable(&record.state);
}

bool index_is_swept(const struct managed *managed, const struct index *index)
{
    return managed->tables.has_sweep && catalog_load(managed, index).state.phase == INDEX_SWEEPING;
}

bool index_is_stopped(const struct managed *managed, const struct index_state *state)
{
    struct system_row row;
    return state->dead_letter != 0 &&
           managed_rows_find(&managed->background, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(state->dead_letter), &row);
}

uint64_t catalog_load_writer(const struct managed *managed)
{
    const struct lockstep_bytes value = managed->call.map->get(managed->call.map, MANAGED_NOTES, WRITER_KEY);
    uint64_t writer = 0;
    if (value.count == sizeof writer) memcpy(&writer, value.at, sizeof writer);
    return writer;
}

void catalog_store_writer(struct managed *managed, uint64_t writer)
{
    managed_call_put(&managed->call, MANAGED_NOTES, WRITER_KEY, (struct lockstep_bytes){&writer, sizeof writer});
}
