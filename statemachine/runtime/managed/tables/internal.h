/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - what the files of this directory share. Thread: the state machine thread.
 *
 * Every replica would fail an assertion at the same command. So assertions cover only what the engine itself has
 * computed: never a stored row, entry or phase, nor anything that the author can change, such as a scan's position. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_INTERNAL_H

#include "base/assert.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum {
    TABLE_WORD_BYTES_MAX = 31,                         /* of the name of a table or an index */
    INDEX_NAME_BYTES = 2 * TABLE_WORD_BYTES_MAX + 2,   /* of TABLE.INDEX and a zero */
    TABLE_PREFIX_BYTES_MAX = TABLE_WORD_BYTES_MAX + 1, /* of TABLE/ */
};
static_assert(1 + INDEX_NAME_BYTES + LOCKSTEP_ENTRY_BYTES_MAX + 1 <= LOCKSTEP_STATE_KEY_BYTES_MAX, "an entry is a key");

static inline struct slice slice_of_pair_bytes(struct lockstep_bytes bytes)
{
    return slice_of_bytes(bytes.count > 0 ? bytes.at : "", bytes.count);
}

static inline struct lockstep_bytes bytes_after(struct lockstep_bytes bytes, size_t skipped)
{
    return (struct lockstep_bytes){(const char *)bytes.at + skipped, bytes.count - skipped};
}

/* Memory of the open call that the author never sees, so the kit need not guard it. NULL = the call has failed. */
static inline void *tables_scratch(struct managed *managed, size_t bytes)
{
    return managed->tables.map_calls->scratch(&managed->call.interface, bytes);
}

/* --- schema.c --- */

/* An index by name. `table` and `spec` are NULL if this version does not declare it. */
struct index {
    const struct lockstep_table_spec *table;
    const struct lockstep_index_spec *spec;
    size_t prefix_bytes;
    char prefix[1 + INDEX_NAME_BYTES]; /* of its entries: MANAGED_ROW_ENTRY, TABLE.INDEX and a zero */
};

static inline const char *index_name(const struct index *index)
{
    return index->prefix + 1;
}

static inline struct lockstep_range index_entries(const struct index *index)
{
    return (struct lockstep_range){.prefix = {index->prefix, index->prefix_bytes}};
}

size_t schema_table_count(const struct lockstep_schema *schema);
size_t table_index_count(const struct lockstep_table_spec *table);
struct index index_of(const struct lockstep_table_spec *table, const struct lockstep_index_spec *spec);
struct index index_named(const struct lockstep_schema *schema, struct slice name);

/* The schema's table or index with the same name as the argument, which may be a copy; NULL = there is none. */
const struct lockstep_table_spec *schema_find_table(const struct lockstep_schema *schema,
                                                    const struct lockstep_table_spec *table);
const struct lockstep_index_spec *table_find_index(const struct lockstep_table_spec *table,
                                                   const struct lockstep_index_spec *spec);

/* The bit of one of the schema's own tables, for call.scanned_tables. */
uint64_t schema_table_bit(const struct lockstep_schema *schema, const struct lockstep_table_spec *table);

/* Write TABLE/ID to the buffer. The result is empty if no row can have this id. */
struct lockstep_bytes table_key(const struct lockstep_table_spec *table, struct lockstep_bytes id,
                                char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX]);

/* The range of all rows of a table. Its keys lie in `buffer`. */
struct lockstep_range table_rows(const struct lockstep_table_spec *table, char buffer[TABLE_PREFIX_BYTES_MAX + 1]);

/* The name of the rows' message; empty if the table has none. */
struct lockstep_bytes table_type(const struct lockstep_table_spec *table);

/* --- catalog.c --- */

/* These numbers are part of the state. */
enum index_phase : uint32_t { INDEX_CLEARING, INDEX_BUILDING, INDEX_VERIFYING, INDEX_READY, INDEX_SWEEPING };

/* What is wrong with an index that is not ready. Only a complete verification, or clearing the index, ends a flaw. */
enum index_flaws : uint32_t {
    INDEX_HAS_DUPLICATES = 1,    /* two rows have had one key since before the index was unique */
    INDEX_HAS_GAPS = 2,          /* the build has passed an invalid row, which therefore has no entries */
    INDEX_HAS_STALE_ENTRIES = 4, /* such as those of an invalid row that was replaced or deleted */
};

struct index_state {
    enum index_phase phase;
    enum index_flaws flaws;
    union {
        uint64_t removed_entries;  /* clearing: so far */
        uint64_t rows_left;        /* building: after the cursor, at the end of the last step */
        uint64_t expected_entries; /* verifying: what the rows up to the cursor should have */
    };
    uint64_t waits_since_ns; /* when the quota rejected the last step; 0 = it did not */
    uint64_t dead_letter;    /* the index is stopped while this dead letter exists */
};

/* A row of the catalog. The cursor is the last key that the phase has visited. It is valid until a call ends, or the
 * state changes outside a call. */
struct index_record {
    struct index_state state;
    struct lockstep_bytes cursor;
};

/* An index without a row counts as clearing. */
struct index_record catalog_load(const struct managed *managed, const struct index *index);
bool catalog_has(const struct managed *managed, const struct index *index);
void catalog_store(struct managed *managed, const struct index *index, const struct index_record *record);
void catalog_begin_phase(struct managed *managed, const struct index *index, enum index_phase phase,
                         enum index_flaws flaws);
void catalog_remove(struct managed *managed, const struct index *index);

/* Advance to the next index of the catalog, or return false. Begin with {0}. */
bool catalog_next(const struct managed *managed, struct index *index);

static inline bool index_is_readable(const struct index_state *state)
{
    return state->phase == INDEX_VERIFYING || state->phase == INDEX_READY || state->phase == INDEX_SWEEPING;
}

/* Whether the index has an entry for each key of each valid row. */
bool index_is_complete(const struct managed *managed, const struct index *index);

/* Whether the index may have entries that match no row. */
bool index_is_swept(const struct managed *managed, const struct index *index);

bool index_is_stopped(const struct managed *managed, const struct index_state *state);

/* The build that has last adopted the indexes (TB3); 0 = there is no index. */
uint64_t catalog_load_writer(const struct managed *managed);
void catalog_store_writer(struct managed *managed, uint64_t writer);

/* --- entries.c. These functions need an open call. --- */

/* A row, as the index functions take it. */
struct decoded_row {
    const struct lockstep_table_spec *table;
    struct lockstep_bytes key, id, bytes;
    const void *decoded; /* NULL = the row is invalid */
    void *owned;
};

/* decoded  the author's own copy of the row, or NULL. *ret must stay at its address until row_release(). */
void row_decode(struct managed *managed, const struct lockstep_table_spec *table, struct lockstep_range pair,
                const void *decoded, struct decoded_row *ret);
void row_release(struct decoded_row *row);

/* Returns false with the reason in `why` if the row is invalid. */
bool row_is_valid(const struct decoded_row *row, char why[WHY_BYTES]);

/* Compute the entries of a row. Returns 0; or a code with the reason in `why`, and then the list is empty. */
int entries_compute(struct managed *managed, const struct index *index, const struct decoded_row *row,
                    struct entry_list *list, char why[WHY_BYTES]);

int entries_compare(const void *first, const void *second); /* two struct lockstep_bytes */

/* The row's id in a pair of an index. */
struct lockstep_bytes entry_id(const struct lockstep_range *pair);

void entry_put(struct managed *managed, struct lockstep_bytes entry, const struct decoded_row *row);

/* Whether the row of this pair of an index is gone, or lacks that key. An invalid row keeps its entries. Uses
 * tables.probe. */
bool entry_is_stale(struct managed *managed, const struct index *index, const struct lockstep_range *pair);

void entries_describe_duplicate(const struct index *index, struct lockstep_bytes id, struct lockstep_bytes other_id,
                                char why[WHY_BYTES]);

/* In a unique index, look for another row with the key of this entry. If there is one, name both in `why`. */
bool entry_has_duplicate(struct managed *managed, const struct index *index, struct lockstep_bytes entry,
                         const struct decoded_row *row, char why[WHY_BYTES]);

enum entries_result { ENTRIES_CORRECT, ENTRIES_MISSING, ENTRIES_DUPLICATE, ENTRIES_UNKNOWN };

/* Check that the index has the entries of a row, and add their number to *count. Any other result has its reason in
 * `why`. The entries are unknown if the row is invalid, or the index function fails. */
enum entries_result entries_verify(struct managed *managed, const struct index *index, const struct decoded_row *row,
                                   uint64_t *count, char why[WHY_BYTES]);

/* Check that the index has no further entries. */
bool entries_verify_count(const struct managed *managed, const struct index *index, uint64_t count,
                          char why[WHY_BYTES]);

/* Whether the bytes are a sequence of whole parts, as in struct lockstep_key. */
bool key_is_tuple(struct lockstep_bytes key);

/* --- writes.c and scans.c: members of struct lockstep_table_calls, and of struct lockstep_state_calls --- */

/* The schema's own table. If there is none, fail the open call and return NULL. */
const struct lockstep_table_spec *table_resolve(struct lockstep_state *state, const struct lockstep_table_spec *table);

bool table_get(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
               struct lockstep_bytes *ret_row);
bool table_put(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id,
               struct lockstep_bytes row, const void *decoded);
bool table_remove(struct lockstep_state *state, const struct lockstep_table_spec *table, struct lockstep_bytes id);
void table_put_pair(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value);
bool table_remove_pair(struct lockstep_state *state, struct lockstep_bytes key);

/* Reject the open call, because it needs an index that is incomplete. */
void index_refuse_incomplete(struct managed_call *call, const struct index *index);

bool table_index_is_ready(struct lockstep_state *state, const struct lockstep_table_spec *table,
                          const struct lockstep_index_spec *spec);
bool table_scan_open(struct lockstep_state *state, struct lockstep_scan *scan);
bool table_scan_next(struct lockstep_state *state, struct lockstep_scan *scan);
bool table_scan_next_in_page(struct lockstep_state *state, struct lockstep_scan *scan, size_t *page_bytes);
uint64_t table_scan_count(struct lockstep_state *state, struct lockstep_scan *scan);
struct lockstep_bytes table_scan_token(struct lockstep_state *state, struct lockstep_scan *scan);

static inline bool scan_range_contains(const struct lockstep_range *range, struct lockstep_bytes key)
{
    if (key.count < range->prefix.count || memcmp(key.at, range->prefix.at, range->prefix.count) != 0) return false;
    return entries_compare(&key, &range->from) >= 0 && (range->to.count == 0 || entries_compare(&key, &range->to) < 0);
}

/* Whether a scan in this direction reaches `key` only after `other`. Every key comes after an empty one. */
static inline bool scan_key_follows(bool is_reverse, struct lockstep_bytes key, struct lockstep_bytes other)
{
    if (other.count == 0) return true;

    const int order = entries_compare(&key, &other);
    return is_reverse ? order < 0 : order > 0;
}

/* --- selection.c. These functions reject the open call if a listing has keys of the wrong type. --- */

/* scan  an open scan of an index */
void selection_check_index(struct managed *managed, const struct lockstep_scan *scan);
/* Only for a prefix that matches no id. tables_check_match() covers the others. */
void selection_check_ids(struct managed *managed, const struct lockstep_table_spec *table,
                         struct lockstep_bytes prefix);

/* --- feed.c. These functions need an open call. --- */

/* Emit the event for the key of a row, if its table emits changes. row: NULL = the row was deleted. */
void feed_emit_change(struct managed *managed, const struct lockstep_table_spec *table, struct lockstep_bytes key,
                      const struct lockstep_bytes *row);

/* lockstep_emit_parts(), for a schema in which some table emits changes. */
void feed_emit_authors_event(struct lockstep_state *state, struct lockstep_bytes name,
                             const struct lockstep_bytes *parts, size_t part_count);

/* --- own_writes.c. These functions need an open call, and use its scratch memory. --- */

/* What a scan knows about the rows that its call has changed since the scan began. */
struct own_writes {
    const struct lockstep_table_spec *table; /* the schema's own */
    const struct lockstep_index_spec *index; /* likewise; NULL = the scan goes by id */
    const struct row_change *const *unread;  /* in the call's list of changes; NULL = the call cannot write */
    struct lockstep_bytes read_at;           /* the position when the scan last took in a change */
    struct row_visits *slots;                /* a hash table, by id */
    size_t capacity, count;
};

struct own_writes own_writes_begin(struct managed *managed, const struct lockstep_table_spec *table,
                                   const struct lockstep_index_spec *index);

/* Whether the call has begun a scan of this table, so that its changes must be recorded. */
static inline bool own_writes_matter(const struct managed *managed, const struct lockstep_table_spec *table)
{
    const uint64_t scanned = managed->call.scanned_tables;
    return scanned != 0 && (scanned & schema_table_bit(managed->tables.schema, table)) != 0;
}

/* Record that a row is created, or that its keys change.
 * index     NULL = the row is created or deleted, and its only key is TABLE/ID
 * old_keys  the row's keys in the map before the change */
void own_writes_record(struct managed *managed, const struct lockstep_table_spec *table,
                       const struct lockstep_index_spec *index, struct lockstep_bytes id, bool is_created,
                       const struct lockstep_bytes *old_keys, size_t old_count);

/* Take in the changes since the scan's last row. Call this before the position moves. */
void own_writes_read(struct managed *managed, struct own_writes *writes, const struct lockstep_range *position);

/* The scan has reached a key of this row. Returns whether it must pass over that key. */
bool own_writes_hide(struct managed *managed, struct own_writes *writes, const struct lockstep_range *position,
                     struct lockstep_bytes id);

/* --- tokens.c. The results lie in the scratch memory of the open call. --- */

/* The token that continues after position->key, followed by a zero byte. Empty if memory has run out.
 * page_number  tells apart the tokens of a call that may write; otherwise 0 */
struct lockstep_bytes token_write(struct lockstep_state *state, const struct lockstep_range *position,
                                  uint32_t page_number);

/* Set position->key from a token. Returns false if the token is invalid, or has another prefix or direction. */
bool token_read(struct lockstep_state *state, struct lockstep_bytes token, enum managed_keyspace keyspace,
                struct lockstep_range *position, uint32_t *ret_page_number);

/* --- steps.c --- */

/* Advance an unfinished index by about tables.step_cost, in a call of its own. Returns 0, a negative fault, or a
 * code with the reason in `why`, and then nothing has changed. A step also sets `why` if it succeeds but has found a
 * difference. *cost grows by the work that was done. */
int index_step(struct managed *managed, const struct index *index, uint64_t *cost, char why[WHY_BYTES]);

/* --- duplicates.c. `list` has the entries of `row` in a unique index. --- */

/* Note a row's keys. The rows of a table must come in the order of their ids. */
void duplicates_add(struct duplicate_search *search, size_t index_number, const struct decoded_row *row,
                    const struct entry_list *list);

/* Offer the rows again, for the index search->index_number. Returns true, normally with search->why set, when no further
 * row is needed. */
bool duplicates_name_pair(struct duplicate_search *search, const struct index *index, const struct decoded_row *row,
                          const struct entry_list *list);

/* Free the hashes. Also takes a search that has not begun. */
void duplicates_end_table(struct duplicate_search *search);

/* --- forecast.c --- */

void forecast_add_entries(struct index_size *size, const struct entry_list *list);

/* --- background.c: members of struct background_hooks --- */

bool indexes_find_work(struct background *b, uint64_t *ret_mark);
void indexes_do_work(struct background *b, bool is_blamed);
struct pb_dead_letter indexes_describe_dead_letter(struct background *b, struct slice text);

/* --- build_id.c --- */

/* A number that differs between two builds of the plugin, and is the same wherever one file is loaded. */
uint64_t plugin_build_id(void);

#endif
