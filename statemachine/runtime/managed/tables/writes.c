/* SPDX-License-Identifier: Apache-2.0 */
/* writes.c - reads and writes single rows, and updates their index entries in the same call.
 *
 * A write computes the entries of the old and of the new row, and changes those that differ. It reads the catalog only
 * for a duplicate, or while some index is unfinished.
 *
 * Thread: the state machine thread. Rule: TB1 every-write-maintains. */
#include "statemachine/runtime/managed/tables/internal.h"

const struct lockstep_table_spec *table_resolve(struct lockstep_state *state, const struct lockstep_table_spec *table)
{
    const struct lockstep_table_spec *found = schema_find_table(managed_of_state(state)->tables.schema, table);
    if (found == NULL)
        (void)lockstep_fault(state,
                             lockstep_format(state, "the table %s is not in .schema of LOCKSTEP_MANAGED", table->name));
    return found;
}

/* Write TABLE/ID to the buffer. The result is empty if no row can have this id. */
static struct lockstep_bytes table_key(const struct lockstep_table_spec *table, struct lockstep_bytes id,
                                       char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX])
{
    char *end = stpcpy(buffer, table->name);
    *end++ = '/';

    const size_t prefix_bytes = (size_t)(end - buffer);
    if (id.count == 0 || id.count > LOCKSTEP_STATE_KEY_BYTES_MAX - prefix_bytes) return lockstep_text("");

    memcpy(end, id.at, id.count);
    return (struct lockstep_bytes){buffer, prefix_bytes + id.count};
}

/* --- maintaining the indexes --- */

/* An index that is being cleared may still have entries of an earlier function. Its build finds any duplicate. */
static void index_insert(struct managed *managed, const struct index *index, struct lockstep_bytes entry,
                         const struct decoded_row *row)
{
    char why[WHY_BYTES];
    const bool is_duplicate = entry_has_duplicate(managed, index, entry, row, why) &&
                              catalog_load(managed, index).state.phase != INDEX_CLEARING;

    /* A client must not learn the id of the other row. */
    if (is_duplicate && managed->call.interface.command != &managed->call.no_command)
        reason_format(why, "another row has the same key in the unique index %s", index_name(index));

    if (is_duplicate)
        managed_call_refuse(&managed->call, LOCKSTEP_GRPC_ALREADY_EXISTS, "%s", why);
    else
        entry_put(managed, entry, row);
}

/* Merge the two sorted lists. */
static void index_apply_difference(struct managed *managed, const struct index *index, const struct decoded_row *row)
{
    const struct entry_list *before = &managed->tables.before;
    const struct entry_list *after = &managed->tables.after;
    size_t in_before = 0;
    size_t in_after = 0;

    while ((in_before < before->count || in_after < after->count) && managed->call.failure == 0) {
        int order = in_before < before->count ? -1 : 1;
        if (in_before < before->count && in_after < after->count)
            order = entries_compare(&before->entries[in_before], &after->entries[in_after]);

        if (order < 0) (void)managed_call_remove(&managed->call, MANAGED_ROWS, before->entries[in_before]);
        if (order > 0) index_insert(managed, index, after->entries[in_after], row);
        if (order <= 0) in_before++;
        if (order >= 0) in_after++;
    }
}

/* Keep the count of a running verification true for the rows that it has passed. */
static void index_adjust_verification(struct managed *managed, const struct index *index, struct lockstep_bytes key)
{
    const struct table_engine *engine = &managed->tables;
    if (engine->due_ns == NEVER || engine->before.count == engine->after.count) return;

    struct index_record record = catalog_load(managed, index);
    if (record.state.phase != INDEX_VERIFYING || entries_compare(&key, &record.cursor) > 0) return;

    record.state.entry_count += engine->after.count - engine->before.count;
    catalog_store(managed, index, &record);
}

/* old, row  NULL = the row did not exist, or is being deleted */
static void index_update(struct managed *managed, const struct index *index, struct lockstep_bytes key,
                         const struct decoded_row *old, const struct decoded_row *row)
{
    struct table_engine *engine = &managed->tables;
    char why[WHY_BYTES];
    engine->before.count = 0;
    engine->after.count = 0;

    /* A bad row must remain replaceable. Its entries are unknown, so a verification looks for any that are left. */
    if (old != NULL && entries_compute(managed, index, old, &engine->before, why) != 0) {
        const struct index_state state = catalog_load(managed, index).state;
        if (index_is_readable(&state)) catalog_begin_phase(managed, index, INDEX_VERIFYING);
    }

    const int code = row != NULL ? entries_compute(managed, index, row, &engine->after, why) : 0;
    if (code == LOCKSTEP_FAULTED) (void)lockstep_fault(&managed->call.interface, lockstep_text(why));
    if (code != 0) {
        managed_call_refuse(&managed->call, code, "%s", why);
        return;
    }

    index_apply_difference(managed, index, row);
    index_adjust_verification(managed, index, key);
}

/* Update the indexes for a row that is about to change. value: NULL = the row is deleted. */
static void table_update_indexes(struct managed *managed, const struct lockstep_table_spec *table,
                                 struct lockstep_bytes key, const struct lockstep_bytes *value, const void *decoded)
{
    struct managed_call *call = &managed->call;
    if (table->indexes[0] == NULL || !call->may_change || call->failure != 0) return;

    struct decoded_row old = {0};
    struct decoded_row row = {0};
    const struct lockstep_range stored = {.key = key, .value = call->map->get(call->map, MANAGED_PAIRS, key)};
    const bool exists = stored.value.at != NULL;
    if (exists) row_decode(managed, table, stored, NULL, &old);
    if (value != NULL) row_decode(managed, table, (struct lockstep_range){.key = key, .value = *value}, decoded, &row);

    const size_t index_count = table_index_count(table);
    for (size_t i = 0; i < index_count && call->failure == 0; i++) {
        const struct index index = index_of(table, table->indexes[i]);
        index_update(managed, &index, key, exists ? &old : NULL, value != NULL ? &row : NULL);
    }

    row_release(&row);
    row_release(&old);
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
    managed->tables.decoded = decoded;
    lockstep_put(state, key, row);
    managed->tables.decoded = NULL;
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

/* --- the functions of state.h, for a schema with indexes --- */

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
    const struct lockstep_table_spec *table = table_of_key(&managed->tables, key);

    /* An exception may leave the index function, so the pointer is cleared first. */
    const void *decoded = managed->tables.decoded;
    managed->tables.decoded = NULL;
    if (table != NULL && value.count <= LOCKSTEP_STATE_VALUE_BYTES_MAX)
        table_update_indexes(managed, table, key, &value, decoded);

    managed->tables.map_calls->put(state, key, value);
}

bool table_remove_pair(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct managed *managed = managed_of_state(state);
    const struct lockstep_table_spec *table = table_of_key(&managed->tables, key);
    if (table != NULL) table_update_indexes(managed, table, key, NULL, NULL);

    return managed->tables.map_calls->remove(state, key);
}
