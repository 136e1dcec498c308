/* SPDX-License-Identifier: Apache-2.0 */
/* writes.c - reads and writes single rows, and updates their index entries in the same call.
 *
 * A write computes the entries of the old and of the new row, and changes those that differ. It reads the catalog only
 * while some index is unfinished.
 *
 * Thread: the state machine thread. Rules: TB1 every-write-maintains; TB4 unique-or-wait. */
#include "statemachine/runtime/managed/tables/internal.h"
#include "statemachine/runtime/managed/tables/message_check.h"

const struct lockstep_table_spec *table_resolve(struct lockstep_state *state, const struct lockstep_table_spec *table)
{
    const struct lockstep_table_spec *found = schema_find_table(managed_of_state(state)->tables.schema, table);
    if (found == NULL)
        (void)lockstep_fault(state,
                             lockstep_format(state, "the table %s is not in .schema of LOCKSTEP_MANAGED", table->name));
    return found;
}

/* --- maintaining the indexes --- */

static void index_insert(struct managed *managed, const struct index *index, struct lockstep_bytes entry,
                         const struct decoded_row *row)
{
    /* TB4: an incomplete index cannot tell whether the key is taken. convert() cannot wait, so the build finds its
     * duplicates. */
    const bool has_client = managed->call.interface.command != &managed->call.no_command;
    if (index->spec->is_unique && has_client && !index_is_complete(managed, index)) {
        index_refuse_incomplete(&managed->call, index);
        return;
    }

    /* The build visits this row anyway, and new entries could keep the clearing from ending. */
    if (managed->tables.has_unfinished && catalog_load(managed, index).state.phase == INDEX_CLEARING) return;

    char why[WHY_BYTES];
    const bool is_duplicate = entry_has_duplicate(managed, index, entry, row, why);

    /* A client must not learn the id of the other row. */
    if (is_duplicate && has_client)
        reason_format(why, "another row has the same key in the unique index %s", index_name(index));

    if (is_duplicate)
        managed_call_refuse(&managed->call, LOCKSTEP_GRPC_ALREADY_EXISTS, "%s", why);
    else
        entry_put(managed, entry, row);
}

/* Merge the two sorted lists. Returns whether they differ. */
static bool index_apply_difference(struct managed *managed, const struct index *index, const struct decoded_row *row)
{
    const struct entry_list *before = &managed->tables.before;
    const struct entry_list *after = &managed->tables.after;
    size_t in_before = 0;
    size_t in_after = 0;
    bool differs = false;

    while ((in_before < before->count || in_after < after->count) && managed->call.failure == 0) {
        int order = in_before < before->count ? -1 : 1;
        if (in_before < before->count && in_after < after->count)
            order = entries_compare(&before->entries[in_before], &after->entries[in_after]);

        if (order < 0) (void)managed_call_remove(&managed->call, MANAGED_ROWS, before->entries[in_before]);
        if (order > 0) index_insert(managed, index, after->entries[in_after], row);
        if (order <= 0) in_before++;
        if (order >= 0) in_after++;
        differs |= order != 0;
    }
    return differs;
}

/* Keep the count of a running verification true for the rows that it has passed. */
static void index_adjust_verification(struct managed *managed, const struct index *index, struct lockstep_bytes key)
{
    const struct table_engine *engine = &managed->tables;
    if (!engine->has_unfinished || engine->before.count == engine->after.count) return;

    struct index_record record = catalog_load(managed, index);
    if (record.state.phase != INDEX_VERIFYING || entries_compare(&key, &record.cursor) > 0) return;

    record.state.expected_entries += engine->after.count - engine->before.count;
    catalog_store(managed, index, &record);
}

/* An incomplete index is swept after its build. One that a dead letter has stopped stays stopped. */
static void index_plan_sweep(struct managed *managed, const struct index *index)
{
    struct index_record record = catalog_load(managed, index);
    record.state.flaws |= INDEX_HAS_STALE_ENTRIES;

    if (index_is_readable(&record.state)) {
        const struct index_state old = record.state;
        catalog_begin_phase(managed, index, INDEX_SWEEPING, old.flaws);
        record = (struct index_record){
            .state = {.phase = INDEX_SWEEPING, .flaws = old.flaws, .dead_letter = old.dead_letter}};
    }
    catalog_store(managed, index, &record);
}

/* old, row  NULL = the row did not exist, or is being deleted */
static void index_update(struct managed *managed, const struct index *index, struct lockstep_bytes key,
                         const struct decoded_row *old, const struct decoded_row *row)
{
    lk_assert(old != NULL || row != NULL);

    struct table_engine *engine = &managed->tables;
    char why[WHY_BYTES];
    engine->before.count = 0;
    engine->after.count = 0;

    /* A bad row must remain replaceable. Its entries are unknown, so a sweep looks for them. */
    const bool is_bad = old != NULL && entries_compute(managed, index, old, &engine->before, why) != 0;
    if (is_bad) index_plan_sweep(managed, index);

    const int code = row != NULL ? entries_compute(managed, index, row, &engine->after, why) : 0;
    if (code == LOCKSTEP_FAULTED) (void)lockstep_fault(&managed->call.interface, lockstep_text(why));
    if (code != 0) {
        managed_call_refuse(&managed->call, code, "%s", why);
        return;
    }

    const bool has_moved = index_apply_difference(managed, index, row);
    index_adjust_verification(managed, index, key);

    /* A scan may have passed the unknown keys of a bad row, so its replacement counts as a new row. */
    const bool is_created = old == NULL || is_bad;
    if ((has_moved || is_created) && own_writes_matter(managed, index->table))
        own_writes_record(managed, index->table, index->spec, row != NULL ? row->id : old->id, is_created,
                          engine->before.entries, engine->before.count);
}

/* Update the indexes for a row that is about to change. row: NULL = the row is deleted. */
static void table_update_indexes(struct managed *managed, const struct lockstep_table_spec *table,
                                 struct lockstep_bytes key, const struct decoded_row *row)
{
    lk_assert(row == NULL || row->table == table);

    struct managed_call *call = &managed->call;
    const bool is_scanned = own_writes_matter(managed, table);
    if (table->indexes[0] == NULL && !is_scanned) return;

    const struct lockstep_range stored = {.key = key, .value = call->map->get(call->map, MANAGED_PAIRS, key)};
    const bool exists = stored.value.at != NULL;
    if (!exists && row == NULL) return;

    if (is_scanned && (!exists || row == NULL))
        own_writes_record(managed, table, NULL, bytes_after(key, strlen(table->name) + 1), !exists, &key,
                          exists ? 1 : 0);

    struct decoded_row old = {0};
    const size_t index_count = table_index_count(table);
    if (exists && index_count > 0) row_decode(managed, table, stored, NULL, &old);

    for (size_t i = 0; i < index_count && call->failure == 0; i++) {
        const struct index index = index_of(table, table->indexes[i]);
        index_update(managed, &index, key, exists ? &old : NULL, row);
    }
    row_release(&old);
}

/* Fail the call unless other protobuf libraries can read the row. The languages that use find_type check that
 * themselves. This is no part of row_is_valid(), because a stored row that decode() accepts must keep its entries. */
static bool table_admit_message(struct managed *managed, const struct lockstep_table_spec *table,
                                struct lockstep_bytes row)
{
    struct table_engine *engine = &managed->tables;
    if (table->type == NULL || table->find_type != NULL) return true;

    struct message_check **check = &engine->message_checks[__builtin_ctzll(schema_table_bit(engine->schema, table))];
    if (*check == NULL) *check = message_check_open(engine->descriptors, slice_of(table->type));
    if (*check == NULL) {
        managed_call_fail_no_memory(&managed->call);
        return false;
    }

    char why[WHY_BYTES];
    if (message_check_accepts(*check, slice_of_pair_bytes(row), why)) return true;

    (void)lockstep_fault(&managed->call.interface, lockstep_text(why));
    return false;
}

/* Prepare the put of a row. Even without an index, a row that cannot be read again must not be stored. */
static void table_admit_row(struct managed *managed, const struct lockstep_table_spec *table,
                            struct lockstep_range pair, const void *decoded)
{
    if (!table_admit_message(managed, table, pair.value)) return;

    /* The author's own copy shows that the row is valid. */
    if (decoded != NULL && table->indexes[0] == NULL && !own_writes_matter(managed, table)) return;

    char why[WHY_BYTES];
    struct decoded_row row;
    row_decode(managed, table, pair, decoded, &row);

    /* convert() may pass through the formats of several versions. The dry run checks its result. */
    if (managed->is_converting || row_is_valid(&row, why))
        table_update_indexes(managed, table, pair.key, &row);
    else
        (void)lockstep_fault(&managed->call.interface, lockstep_text(why));
    row_release(&row);
}

/* --- the functions of table.h --- */

bool table_get(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
               struct lockstep_bytes *ret_row)
{
    char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX];
    table = table_resolve(state, table);
    if (table == NULL) return false;

    const struct lockstep_bytes key = table_key(table, id, buffer);
    return key.count > 0 && lockstep_get(state, key, ret_row);
}

bool table_put(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
               struct lockstep_bytes row, const void *decoded)
{
    struct managed *managed = managed_of_state(state);
    struct managed_call *call = &managed->call;
    char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX];
    table = table_resolve(state, table);
    if (table == NULL) return false;

    const struct lockstep_bytes key = table_key(table, id, buffer);
    if (id.count == 0)
        managed_call_refuse(call, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the id of a row in %s is empty", table->name);
    else if (key.count == 0)
        managed_call_refuse(call, LOCKSTEP_BAD_SIZE, "the id of a row in %s is too long", table->name);
    if (call->failure != 0) return false;

    /* The write goes through state->calls, so that the kit sees it. */
    managed->tables.passed = (struct passed_row){table, decoded};
    lockstep_put(state, key, row);
    managed->tables.passed = (struct passed_row){0};
    return call->failure == 0;
}

bool table_remove(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id)
{
    char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX];
    table = table_resolve(state, table);
    if (table == NULL) return false;

    const struct lockstep_bytes key = table_key(table, id, buffer);
    return key.count > 0 && lockstep_delete(state, key);
}

/* --- the functions of state.h, for a schema with tables --- */

static bool table_call_may_write(const struct managed *managed)
{
    return managed->call.may_change && managed->call.failure == 0;
}

/* The table in which this key is a row; NULL = there is none. */
static const struct lockstep_table_spec *table_of_key(const struct table_engine *engine, struct lockstep_bytes key)
{
    if (key.count == 0 || key.count > LOCKSTEP_STATE_KEY_BYTES_MAX) return NULL;

    const char *slash = memchr(key.at, '/', key.count - 1);
    if (slash == NULL) return NULL;

    const struct slice name = slice_between(key.at, slash);
    for (size_t i = 0; i < engine->table_count; i++)
        if (slice_is(name, engine->schema->tables[i]->name)) return engine->schema->tables[i];
    return NULL;
}

void table_put_pair(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    struct managed *managed = managed_of_state(state);

    /* An exception may leave the index function, so the pointers are cleared first. */
    const struct passed_row passed = managed->tables.passed;
    managed->tables.passed = (struct passed_row){0};

    const struct lockstep_table_spec *table = passed.table != NULL ? passed.table : table_of_key(&managed->tables, key);
    if (table != NULL && value.count <= LOCKSTEP_STATE_VALUE_BYTES_MAX && table_call_may_write(managed))
        table_admit_row(managed, table, (struct lockstep_range){.key = key, .value = value}, passed.decoded);

    managed->tables.map_calls->put(state, key, value);
    if (table != NULL) feed_emit_change(managed, table, key, &value);
}

bool table_remove_pair(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct managed *managed = managed_of_state(state);
    const struct lockstep_table_spec *table = table_of_key(&managed->tables, key);
    if (table != NULL && table_call_may_write(managed)) table_update_indexes(managed, table, key, NULL);

    const bool has_existed = managed->tables.map_calls->remove(state, key);
    if (table != NULL && has_existed) feed_emit_change(managed, table, key, NULL);
    return has_existed;
}
