/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - what the files of this directory share. Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_INTERNAL_H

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

/* The range of all rows of a table. Its keys lie in `buffer`. */
struct lockstep_range table_rows(const struct lockstep_table_spec *table, char buffer[TABLE_PREFIX_BYTES_MAX + 1]);

/* The name of the rows' message; empty if the table has none. */
struct lockstep_bytes table_type(const struct lockstep_table_spec *table);

/* --- catalog.c --- */

/* These numbers are part of the state. */
enum index_phase { INDEX_CLEARING, INDEX_BUILDING, INDEX_VERIFYING, INDEX_READY };

struct index_state {
    uint64_t phase;
    uint64_t entry_count;    /* clearing: removed so far. Verifying: what the rows up to the cursor should have */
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
void catalog_store(struct managed *managed, const struct index *index, const struct index_record *record);
void catalog_begin_phase(struct managed *managed, const struct index *index, enum index_phase phase);
void catalog_remove(struct managed *managed, const struct index *index);

/* Advance to the next index of the catalog, or return false. Begin with {0}. */
bool catalog_next(const struct managed *managed, struct index *index);

static inline bool index_is_readable(const struct index_state *state)
{
    return state->phase == INDEX_VERIFYING || state->phase == INDEX_READY;
}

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

/* In a unique index, look for another row with the key of this entry. If there is one, name both in `why`. */
bool entry_has_duplicate(const struct managed *managed, const struct index *index, struct lockstep_bytes entry,
                         const struct decoded_row *row, char why[WHY_BYTES]);

/* Check that the index has the entries of a row, and add their number to *count. false = see `why`. */
bool entries_verify(struct managed *managed, const struct index *index, const struct decoded_row *row, uint64_t *count,
                    char why[WHY_BYTES]);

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

bool table_index_is_ready(struct lockstep_state *state, const struct lockstep_table_spec *table,
                          const struct lockstep_index_spec *spec);
bool table_scan_open(struct lockstep_state *state, struct lockstep_scan *scan);
bool table_scan_next(struct lockstep_state *state, struct lockstep_scan *scan);
uint64_t table_scan_count(struct lockstep_state *state, struct lockstep_scan *scan);
struct lockstep_bytes table_scan_token(struct lockstep_state *state, struct lockstep_scan *scan);

/* --- tokens.c. The results lie in the scratch memory of the open call. --- */

/* The token that continues after position->key, followed by a zero byte. Empty if memory has run out. */
struct lockstep_bytes token_write(struct lockstep_state *state, const struct lockstep_range *position);

/* Set position->key from a token. Returns false if the token is invalid, or has another prefix or direction. */
bool token_read(struct lockstep_state *state, struct lockstep_bytes token, struct lockstep_range *position);

/* --- steps.c --- */

/* Advance an unfinished index by about tables.step_cost, in a call of its own. Returns 0, a negative fault, or a
 * code with the reason in `why`, and then nothing has changed. A verification that finds a difference succeeds, and
 * sets `why`. *cost grows by the work that was done. */
int index_step(struct managed *managed, const struct index *index, uint64_t *cost, char why[WHY_BYTES]);

/* --- background.c: members of struct background_hooks --- */

bool indexes_find_work(struct background *b, uint64_t *ret_mark);
void indexes_do_work(struct background *b, bool is_blamed);
struct pb_dead_letter indexes_describe_dead_letter(struct background *b, struct slice text);

/* --- build_id.c --- */

/* A number that differs between two builds of the plugin, and is the same wherever one file is loaded. */
uint64_t plugin_build_id(void);

#endif
