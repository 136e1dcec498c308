/* SPDX-License-Identifier: Apache-2.0 */
/* scans.c - scans of a table or an index.
 *
 * Thread: the state machine thread. Rule: TB2 complete-or-rejected. */
#include "base/copy.h"
#include "statemachine/runtime/managed/tables/internal.h"

static enum managed_keyspace scan_keyspace(const struct lockstep_scan *scan)
{
    return scan->index != NULL ? MANAGED_ROWS : MANAGED_PAIRS;
}

/* Concatenate in scratch memory. The result is empty if memory has run out. */
static struct lockstep_bytes scan_join(struct lockstep_state *state, struct lockstep_bytes head,
                                       struct lockstep_bytes tail)
{
    uint8_t *joined = lockstep_scratch(state, head.count + tail.count);
    if (joined == NULL) return lockstep_text("");

    (void)copy_bytes(copy_bytes(joined, head.at, head.count), tail.at, tail.count);
    return (struct lockstep_bytes){joined, head.count + tail.count};
}

struct lockstep_bytes table_scan_token(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct lockstep_map *map = managed_of_state(state)->call.map;
    if (!table_scan_open(state, scan) || scan->position.key.count == 0) return lockstep_text("");

    struct lockstep_range following = scan->position;
    if (!map->next(map, scan_keyspace(scan), &following)) return lockstep_text("");

    return token_write(state, &scan->position);
}

/* --- opening --- */

/* Find the schema's own index. If there is none, fail the call and return false. */
static bool scan_resolve_index(struct lockstep_state *state, const struct lockstep_table_spec *table,
                               const struct lockstep_index_spec *spec, struct index *ret)
{
    const struct lockstep_index_spec *found = table_find_index(table, spec);
    if (found == NULL) {
        (void)lockstep_fault(state, lockstep_format(state, "the table %s has no index %s", table->name, spec->name));
        return false;
    }

    *ret = index_of(table, found);
    return true;
}

bool table_index_is_ready(struct lockstep_state *state, const struct lockstep_table_spec *table,
                          const struct lockstep_index_spec *spec)
{
    struct index index;
    table = table_resolve(state, table);
    if (table == NULL || !scan_resolve_index(state, table, spec, &index)) return false;

    const struct index_record record = catalog_load(managed_of_state(state), &index);
    return index_is_readable(&record.state);
}

/* No client would retry a timer or an answer, so those wait for the index (BG6). */
static void scan_refuse_unfinished(struct managed_call *call, const struct index *index)
{
    const struct lockstep_command *command = call->interface.command;
    const bool is_delivery = call->may_change && command != &call->no_command && command->kind != LOCKSTEP_CALL &&
                             command->kind != LOCKSTEP_FROM_CLIENT;

    managed_call_refuse(call, is_delivery ? (int)LOCKSTEP_PENDING : (int)LOCKSTEP_GRPC_FAILED_PRECONDITION,
                        "the index %s is still being built; try again later", index_name(index));
}

static bool scan_allows_key(struct lockstep_state *state, const struct index *index, struct lockstep_bytes key)
{
    if (key.count > LOCKSTEP_ENTRY_BYTES_MAX)
        managed_call_refuse(&managed_of_state(state)->call, LOCKSTEP_BAD_SIZE,
                            "a key of the index %s may have at most %d bytes", index_name(index),
                            LOCKSTEP_ENTRY_BYTES_MAX);
    else if (!key_is_tuple(key))
        (void)lockstep_fault(state,
                             lockstep_format(state, "a scan of the index %s has a key that is no struct lockstep_key",
                                             index_name(index)));
    return managed_of_state(state)->call.failure == 0;
}

static bool scan_allows_index(struct lockstep_state *state, const struct lockstep_scan *scan, const struct index *index)
{
    struct managed *managed = managed_of_state(state);
    const struct index_record record = catalog_load(managed, index);
    if (!index_is_readable(&record.state)) scan_refuse_unfinished(&managed->call, index);

    return scan_allows_key(state, index, scan->prefix) && scan_allows_key(state, index, scan->from) &&
           scan_allows_key(state, index, scan->to);
}

bool table_scan_open(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct managed_call *call = &managed_of_state(state)->call;
    if (call->failure != 0 || scan->position.prefix.count > 0) return call->failure == 0;

    const struct lockstep_table_spec *table = table_resolve(state, scan->table);
    if (table == NULL) return false;

    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct index index;
    struct lockstep_range all = table_rows(table, buffer);
    if (scan->index != NULL) {
        if (!scan_resolve_index(state, table, scan->index, &index) || !scan_allows_index(state, scan, &index))
            return false;
        all = index_entries(&index);
    }

    const struct lockstep_bytes lowest = scan->index != NULL ? lockstep_text("") : (struct lockstep_bytes){"", 1};
    struct lockstep_range position = {.prefix = scan_join(state, all.prefix, scan->prefix),
                                      .from = scan_join(state, all.prefix, scan->from.count > 0 ? scan->from : lowest),
                                      .reverse = scan->reverse};
    if (scan->to.count > 0) position.to = scan_join(state, all.prefix, scan->to);

    if (scan->page_token.count > 0 && !token_read(state, scan->page_token, &position))
        managed_call_refuse(call, LOCKSTEP_GRPC_INVALID_ARGUMENT,
                            "the page token is invalid, or belongs to another request");
    if (call->failure != 0) return false;

    scan->position = position;
    return true;
}

/* --- reading --- */

bool table_scan_next(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct managed_call *call = &managed_of_state(state)->call;
    struct lockstep_range *position = &scan->position;
    if (!table_scan_open(state, scan)) return false;

    if (scan->index == NULL) {
        if (!lockstep_next(state, position)) return false;

        scan->id = bytes_after(position->key, strlen(scan->table->name) + 1);
        scan->row = position->value;
        return true;
    }

    /* Only an index that a verification is about to reject has an entry without a row. */
    while (managed_call_next(call, MANAGED_ROWS, position)) {
        scan->id = entry_id(position);
        if (table_get(state, scan->table, scan->id, &scan->row)) return true;
    }
    return false;
}

uint64_t table_scan_count(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct lockstep_map *map = managed_of_state(state)->call.map;
    return table_scan_open(state, scan) ? map->count(map, scan_keyspace(scan), &scan->position) : 0;
}
