/* SPDX-License-Identifier: Apache-2.0 */
/* own_writes.c - keeps a scan from meeting the writes of its own call, which is known as the Halloween problem.
 *
 * Once a call has begun to scan a table, it records each creation of a row there, and each change of a row's keys,
 * together with the old keys. A scan reads the new records before it advances. The first record of a row shows where
 * that row was when the scan began, and so how many visits it still has: one for each old key that lies ahead. The
 * scan passes over any further key of that row.
 *
 * So a scan that writes nothing pays nothing, and memory grows only with the writes.
 *
 * Thread: the state machine thread. Rule: TB5 not-its-own-writes. */
#include <xxhash.h>

#include "base/copy.h"
#include "statemachine/runtime/managed/tables/internal.h"

enum { SLOTS_MIN = 16 };

struct row_change {
    const struct row_change *next;
    const struct lockstep_table_spec *table;
    const struct lockstep_index_spec *index;
    struct lockstep_bytes id;
    bool is_created;
    size_t old_count;
    struct lockstep_bytes old_keys[]; /* followed by their bytes, and those of the id */
};

struct row_visits {
    const struct row_change *first; /* NULL = the slot is free */
    size_t left;
    struct lockstep_bytes last_key; /* of the last visit; empty = there was none since the change */
};

/* --- the list of changes --- */

struct own_writes own_writes_begin(struct managed *managed, const struct lockstep_table_spec *table,
                                   const struct lockstep_index_spec *index)
{
    struct table_engine *engine = &managed->tables;
    if (!managed->call.may_change) return (struct own_writes){.table = table, .index = index};

    if (managed->call.scanned_tables == 0) {
        engine->page_ends = NULL;
        engine->first_change = NULL;
        engine->next_change = &engine->first_change;
    }

    managed->call.scanned_tables |= schema_table_bit(engine->schema, table);
    return (struct own_writes){.table = table, .index = index, .unread = engine->next_change};
}

void own_writes_record(struct managed *managed, const struct lockstep_table_spec *table,
                       const struct lockstep_index_spec *index, struct lockstep_bytes id, bool is_created,
                       const struct lockstep_bytes *old_keys, size_t old_count)
{
    lk_assert(own_writes_matter(managed, table));

    size_t bytes = sizeof(struct row_change) + id.count;
    for (size_t i = 0; i < old_count; i++) bytes += sizeof *old_keys + old_keys[i].count;

    struct row_change *change = tables_scratch(managed, bytes);
    if (change == NULL) return;

    *change = (struct row_change){.table = table, .index = index, .is_created = is_created, .old_count = old_count};
    uint8_t *to = (uint8_t *)(change->old_keys + old_count);
    for (size_t i = 0; i < old_count; i++) {
        change->old_keys[i] = (struct lockstep_bytes){to, old_keys[i].count};
        to = copy_bytes(to, old_keys[i].at, old_keys[i].count);
    }
    change->id = (struct lockstep_bytes){memcpy(to, id.at, id.count), id.count};
    lk_assert(to + id.count == (uint8_t *)change + bytes);

    lk_assert(*managed->tables.next_change == NULL);
    *managed->tables.next_change = change;
    managed->tables.next_change = &change->next;
}

/* --- the visits of a scan's changed rows --- */

/* The row's slot, or the free one where it belongs. Clients choose the ids, so the hash is keyed. */
static struct row_visits *visits_find(const struct managed *managed, const struct own_writes *writes,
                                      struct lockstep_bytes id)
{
    lk_assert(writes->count < writes->capacity); /* or the search might never end */

    uint64_t seed;
    memcpy(&seed, managed->call.interface.host->secret, sizeof seed);

    for (size_t i = XXH3_64bits_withSeed(id.at, id.count, seed);; i++) {
        struct row_visits *slot = &writes->slots[i & (writes->capacity - 1)];
        if (slot->first == NULL || entries_compare(&slot->first->id, &id) == 0) return slot;
    }
}

/* Move the slots to new memory. Returns false, and changes nothing, if memory has run out. */
static bool visits_resize(struct managed *managed, struct own_writes *writes, size_t capacity)
{
    lk_assert(capacity > writes->capacity);
    lk_assert((capacity & (capacity - 1)) == 0);

    const struct own_writes old = *writes;
    struct row_visits *slots = tables_scratch(managed, capacity * sizeof *slots);
    if (slots == NULL) return false;

    writes->slots = memset(slots, 0, capacity * sizeof *slots);
    writes->capacity = capacity;
    for (size_t i = 0; i < old.capacity; i++)
        if (old.slots[i].first != NULL) *visits_find(managed, writes, old.slots[i].first->id) = old.slots[i];
    return true;
}

/* How often the scan may still find a row, given its first change. */
static size_t visits_left(const struct lockstep_range *position, const struct row_change *change)
{
    if (change->is_created) return 0;

    bool was_in_range = false;
    size_t ahead = 0;
    for (size_t i = 0; i < change->old_count; i++) {
        if (!scan_range_contains(position, change->old_keys[i])) continue;

        was_in_range = true;
        if (scan_key_follows(position->reverse, change->old_keys[i], position->key)) ahead++;
    }

    /* A row that is moved into the range comes once. */
    return was_in_range ? ahead : 1;
}

void own_writes_read(struct managed *managed, struct own_writes *writes, const struct lockstep_range *position)
{
    for (const struct row_change *change; (change = *writes->unread) != NULL; writes->unread = &change->next) {
        if (change->table != writes->table || change->index != writes->index) continue;

        writes->read_at = position->key;
        const bool is_full = 2 * writes->count >= writes->capacity;
        if (is_full && !visits_resize(managed, writes, writes->capacity > 0 ? 2 * writes->capacity : SLOTS_MIN)) return;

        struct row_visits *slot = visits_find(managed, writes, change->id);
        if (slot->first != NULL) continue;

        *slot = (struct row_visits){.first = change, .left = visits_left(position, change)};
        writes->count++;
    }
}

/* A loop that copies rows is right, and one that uses the scan as its work list is not. Only the author can tell. */
static void own_writes_report(struct managed *managed, const struct row_change *change)
{
    if (managed->tables.has_reported_hidden_row) return;

    char line[WHY_BYTES];
    reason_format(
        line,
        "a scan of the table %s skips a row that the same call has created. If the loop is a work list, begin "
        "a new scan for each item",
        change->table->name);
    managed->call.interface.calls->advise(&managed->call.interface, line);
    managed->tables.has_reported_hidden_row = true;
}

bool own_writes_hide(struct managed *managed, struct own_writes *writes, const struct lockstep_range *position,
                     struct lockstep_bytes id)
{
    struct row_visits *slot = visits_find(managed, writes, id);
    if (slot->first == NULL) return false;

    /* A call may read a page again, or look ahead. That is no further visit. */
    if (slot->last_key.count > 0 && !scan_key_follows(position->reverse, position->key, slot->last_key)) return false;

    if (slot->first->is_created) own_writes_report(managed, slot->first);
    if (slot->left == 0) return true;

    slot->left--;
    slot->last_key = position->key;
    return false;
}
