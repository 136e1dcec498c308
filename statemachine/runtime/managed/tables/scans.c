/* SPDX-License-Identifier: Apache-2.0 */
/* scans.c - scans of a table or an index.
 *
 * Thread: the state machine thread. Rules: TB2 complete-or-rejected; TB5 not-its-own-writes. */
#include "base/copy.h"
#include "statemachine/runtime/managed/tables/internal.h"

constexpr size_t GRPC_RESPONSE_BYTES_DEFAULT = 4 << 20; /* what a client accepts unless it is configured */
constexpr size_t PAGE_MARGIN_BYTES = 64 << 10;          /* for the token, and the reply's other fields */
constexpr size_t PAGE_ROW_FRAMING_BYTES = 16;           /* protobuf's tags and lengths around a row and its id */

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

/* The engine's own part of a scan. A wrapper keeps only scan->position between two rows, so this lies in scratch
 * memory, and position.prefix points to its last member. */
struct scan_state {
    struct own_writes *writes; /* `own`, or those of an earlier page */
    struct own_writes own;
    bool has_started;
    uint8_t prefix[];
};

static struct scan_state *scan_state_of(const struct lockstep_scan *scan)
{
    return (struct scan_state *)((uintptr_t)scan->position.prefix.at - offsetof(struct scan_state, prefix));
}

/* Return the prefix in a new struct scan_state. The result is empty if memory has run out. */
static struct lockstep_bytes scan_state_make(struct managed *managed, struct own_writes writes,
                                             struct lockstep_bytes head, struct lockstep_bytes tail)
{
    struct scan_state *made = tables_scratch(managed, sizeof *made + head.count + tail.count);
    if (made == NULL) return lockstep_text("");

    *made = (struct scan_state){.writes = &made->own, .own = writes};
    (void)copy_bytes(copy_bytes(made->prefix, head.at, head.count), tail.at, tail.count);
    return (struct lockstep_bytes){made->prefix, head.count + tail.count};
}

/* Where a scan was when its call took a token. */
struct page_end {
    const struct page_end *older;
    uint32_t number; /* is in the token */
    struct lockstep_bytes key;
    struct own_writes *writes;
};

/* The pages that one call reads count as one scan, or a loop over them would meet the rows that it has moved. A call
 * that goes back to a page from before its later writes begins a new scan there. */
static void scan_continue_page(const struct managed *managed, const struct lockstep_scan *scan, uint32_t number)
{
    const struct page_end *end = managed->tables.page_ends;
    while (end != NULL && end->number != number) end = end->older;

    /* The token may be one of another call. */
    if (end == NULL || entries_compare(&end->key, &scan->position.key) != 0) return;

    const struct lockstep_bytes read_at = end->writes->read_at;
    const bool goes_back = read_at.count > 0 && scan_key_follows(scan->position.reverse, read_at, end->key);
    if (!goes_back) scan_state_of(scan)->writes = end->writes;
}

/* Returns the number of the page; 0 = memory has run out. */
static uint32_t scan_end_page(struct managed *managed, const struct lockstep_scan *scan)
{
    const struct page_end *older = managed->tables.page_ends;
    struct page_end *end = tables_scratch(managed, sizeof *end);
    if (end == NULL) return 0;

    *end = (struct page_end){older, older != NULL ? older->number + 1 : 1, scan->position.key,
                             scan_state_of(scan)->writes};
    managed->tables.page_ends = end;
    return end->number;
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

    return index_is_complete(managed_of_state(state), &index);
}

void index_refuse_incomplete(struct managed_call *call, const struct index *index)
{
    const struct lockstep_command *command = call->interface.command;
    const bool is_from_client = command->kind == LOCKSTEP_CALL || command->kind == LOCKSTEP_FROM_CLIENT;

    /* No client would retry a timer or an answer, so those wait for the index (BG6). */
    int code = LOCKSTEP_GRPC_FAILED_PRECONDITION;
    if (call->may_change && command != &call->no_command) code = is_from_client ? LOCKSTEP_NOT_YET : LOCKSTEP_PENDING;

    managed_call_refuse(call, code, "the index %s is still being built; try again later", index_name(index));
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
    if (!index_is_complete(managed, index)) index_refuse_incomplete(&managed->call, index);

    return scan_allows_key(state, index, scan->prefix) && scan_allows_key(state, index, scan->from) &&
           scan_allows_key(state, index, scan->to);
}

bool table_scan_open(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct managed *managed = managed_of_state(state);
    struct managed_call *call = &managed->call;
    if (call->failure != 0 || scan->position.prefix.count > 0) return call->failure == 0;

    const struct lockstep_table_spec *table = table_resolve(state, scan->table);
    if (table == NULL) return false;

    char buffer[TABLE_PREFIX_BYTES_MAX + 1];
    struct index index = {0};
    struct lockstep_range all = table_rows(table, buffer);
    if (scan->index != NULL) {
        if (!scan_resolve_index(state, table, scan->index, &index) || !scan_allows_index(state, scan, &index))
            return false;
        all = index_entries(&index);
    }

    const struct own_writes writes = own_writes_begin(managed, table, index.spec);
    const struct lockstep_bytes lowest = scan->index != NULL ? lockstep_text("") : (struct lockstep_bytes){"", 1};
    struct lockstep_range position = {.prefix = scan_state_make(managed, writes, all.prefix, scan->prefix),
                                      .from = scan_join(state, all.prefix, scan->from.count > 0 ? scan->from : lowest),
                                      .reverse = scan->reverse};
    if (scan->to.count > 0) position.to = scan_join(state, all.prefix, scan->to);

    uint32_t page_number = 0;
    if (scan->page_token.count > 0 &&
        !token_read(state, scan->page_token, scan_keyspace(scan), &position, &page_number))
        managed_call_refuse(call, LOCKSTEP_GRPC_INVALID_ARGUMENT,
                            "the page token is invalid, or belongs to another request");
    if (call->failure != 0) return false;

    scan->position = position;
    if (writes.unread != NULL && page_number != 0) scan_continue_page(managed, scan, page_number);
    return true;
}

/* --- reading --- */

struct found_row {
    struct lockstep_bytes id, row;
};

/* Prepare to advance, and return false if the call has failed. A wrapper may copy an open scan for each loop over it.
 * Each further copy is a new scan from its first row on. */
static bool scan_resume(struct managed *managed, struct lockstep_scan *scan)
{
    if (!table_scan_open(&managed->call.interface, scan)) return false;

    const struct scan_state *shared = scan_state_of(scan);
    if (shared->own.unread == NULL) return true;

    if (scan->position.value.at == NULL && shared->has_started) {
        const struct own_writes writes = own_writes_begin(managed, shared->own.table, shared->own.index);
        const struct lockstep_bytes prefix = scan_state_make(managed, writes, scan->position.prefix, lockstep_text(""));
        if (managed->call.failure != 0) return false;
        scan->position.prefix = prefix;
    }

    scan_state_of(scan)->has_started = true;
    own_writes_read(managed, scan_state_of(scan)->writes, &scan->position);
    return managed->call.failure == 0;
}

static bool scan_may_be_stale(const struct managed *managed, const struct own_writes *writes, struct index *ret_index)
{
    if (writes->index == NULL || !managed->tables.has_sweep) return false;

    *ret_index = index_of(writes->table, writes->index);
    return index_is_swept(managed, ret_index);
}

/* What the rows of a page may take in the reply of the open call. Only a query has a limit: a command may compute with
 * its page instead of returning it, and would store a wrong result if rows were missing. */
static size_t page_bytes_max(const struct managed_call *call)
{
    const struct lockstep_command *command = call->interface.command;
    const bool is_from_client = command->kind == LOCKSTEP_CALL || command->kind == LOCKSTEP_FROM_CLIENT;
    if (command == &call->no_command || !is_from_client || call->may_change) return SIZE_MAX;

    return (call->interface.call != nullptr ? GRPC_RESPONSE_BYTES_DEFAULT : sizeof call->reply) - PAGE_MARGIN_BYTES;
}

/* Advance to the next key that has a row. */
static bool scan_advance(struct managed *managed, const struct own_writes *writes, struct lockstep_range *position,
                         struct found_row *found)
{
    struct lockstep_state *state = &managed->call.interface;
    if (writes->index == nullptr) {
        if (!lockstep_next(state, position)) return false;

        *found = (struct found_row){bytes_after(position->key, strlen(writes->table->name) + 1), position->value};
        return true;
    }

    struct index index;
    const bool may_be_stale = scan_may_be_stale(managed, writes, &index);
    while (managed_call_next(&managed->call, MANAGED_ROWS, position)) {
        if (may_be_stale && entry_is_stale(managed, &index, position)) continue;

        /* Only a changed function that was forced on the cluster leaves an entry without a row outside a sweep. */
        found->id = entry_id(position);
        if (table_get(state, writes->table, found->id, &found->row)) return true;
    }
    return false;
}

bool table_scan_next_in_page(struct lockstep_state *state, struct lockstep_scan *scan, size_t *page_bytes)
{
    struct managed *managed = managed_of_state(state);
    if (!scan_resume(managed, scan)) return false;

    struct own_writes *writes = scan_state_of(scan)->writes;
    struct lockstep_range position = scan->position;
    for (struct found_row found; scan_advance(managed, writes, &position, &found);) {
        const size_t total_bytes = *page_bytes + found.id.count + found.row.count + PAGE_ROW_FRAMING_BYTES;
        if (*page_bytes > 0 && total_bytes > page_bytes_max(&managed->call)) return false;

        scan->position = position;
        if (writes->count > 0 && own_writes_hide(managed, writes, &position, found.id)) continue;

        scan->id = found.id;
        scan->row = found.row;
        *page_bytes = total_bytes;
        return true;
    }

    scan->position = position;
    return false;
}

bool table_scan_next(struct lockstep_state *state, struct lockstep_scan *scan)
{
    size_t page_bytes = 0;
    return table_scan_next_in_page(state, scan, &page_bytes);
}

/* During a sweep, a count visits each entry. The author cannot foresee that, so a call gets one pass for free. */
static uint64_t scan_count_valid_entries(struct managed *managed, const struct index *index, struct lockstep_range rest)
{
    struct managed_call *call = &managed->call;
    uint64_t count = 0;

    while (managed_call_next(call, MANAGED_ROWS, &rest)) {
        count += entry_is_stale(managed, index, &rest) ? 0 : 1;
        if (call->free_steps >= call->totals[MANAGED_ROWS]->count) continue;

        call->free_steps++;
        call->budget_left++;
        managed_call_progresses(call);
    }
    return count;
}

static uint64_t scan_count(struct managed *managed, struct lockstep_scan *scan)
{
    if (!table_scan_open(&managed->call.interface, scan)) return 0;

    struct index index;
    if (scan_may_be_stale(managed, scan_state_of(scan)->writes, &index))
        return scan_count_valid_entries(managed, &index, scan->position);
    return managed->call.map->count(managed->call.map, scan_keyspace(scan), &scan->position);
}

uint64_t table_scan_count(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct managed *managed = managed_of_state(state);
    struct managed_call *call = &managed->call;
    if (!managed_budget_spend(call, 0)) return 0;
    if (call->failure != LOCKSTEP_BAD_SIZE || !managed_budget_is_exceeded(call)) return scan_count(managed, scan);

    /* Just beyond the budget, the author may still divide by the count. But no scan opens in a failed call. */
    call->failure = 0;
    const uint64_t count = scan_count(managed, scan);
    if (call->failure == 0) call->failure = LOCKSTEP_BAD_SIZE;
    return count;
}

/* The next page may be read by another call, which finds the rows that this one hides. */
struct lockstep_bytes table_scan_token(struct lockstep_state *state, struct lockstep_scan *scan)
{
    struct managed *managed = managed_of_state(state);
    struct lockstep_map *map = managed->call.map;
    if (!table_scan_open(state, scan) || scan->position.key.count == 0) return lockstep_text("");

    const struct own_writes *writes = scan_state_of(scan)->writes;
    const uint32_t page_number = writes->unread != NULL ? scan_end_page(managed, scan) : 0;

    struct index index;
    const bool may_be_stale = scan_may_be_stale(managed, writes, &index);
    for (struct lockstep_range following = scan->position; map->next(map, scan_keyspace(scan), &following);)
        if (!may_be_stale || !entry_is_stale(managed, &index, &following))
            return token_write(state, &scan->position, page_number);
    return lockstep_text("");
}
