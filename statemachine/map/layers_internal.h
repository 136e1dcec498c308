/* SPDX-License-Identifier: Apache-2.0 */
/* layers_internal.h - the state that layers.c, layers_range.c and layers_cursor.c share. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_LAYERS_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_MAP_LAYERS_INTERNAL_H

#include "statemachine/host_map.h"
#include "statemachine/map/gaps.h"
#include "statemachine/map/hashed.h"
#include "statemachine/map/layers.h"
#include "statemachine/map/pair_arena.h"
#include "statemachine/map/scanned.h"

enum {
    LAYERS_WEIGHTS = 3,
    LAYERS_RUNS_MAX = LSM_TABLES_MAX + 2 * (LAYERS_WEIGHTS + HASHED_RUNS_MAX),
    LAYERS_MEMORIES = 2, /* adjacent keyspaces are used in turns, so each remembers its own last scan and absent key */
};

/* A tree for each weight, so that the trees' counts give the sum of the weights in any range. No key is in two. */
struct memtable {
    struct tree *trees[LSM_SPACES][LAYERS_WEIGHTS];
    uint64_t stray_hashes[LSM_SPACES]; /* not 0 = a memtable that was merged into this one had been overwritten */

    /* Owns the pairs. NULL in a map's first memtable, whose trees own pairs from malloc(): a small state is never
     * flushed, so it has to return its memory pair by pair. */
    struct pair_arena *arena;

    /* With an arena, a new key enters the hash table instead of a tree, unless its family was scanned recently. No
     * key is in both. */
    struct hashed hashed[LSM_SPACES];
    struct scanned scanned;
};

static inline struct tree *memtable_tree(const struct memtable *memtable, unsigned space, int weight)
{
    return memtable->trees[space][weight - LSM_DELETED];
}

/* A record in any layer. */
struct layers_record {
    const struct pair *pair; /* NULL = none. In an SSTable, only the key may be read */
    int8_t weight;
    bool is_vacant; /* only in a scan: a vacant entry, which counts as a tombstone unless a lower layer has the key */
    struct sstable *table; /* NULL = in a memtable */
    struct sstable_entry entry;
};

/* One sorted sequence of records. Exactly one of `tree`, `hashed` and `table` is set. */
struct layers_run {
    const struct tree *tree;
    struct sstable *table;
    struct hashed *hashed;
    unsigned hashed_run;
    int8_t weight; /* of all records of the tree */
};

/* The keys of a keyspace from `low` up to, but not including, `high`. A scan's "front" is the bound at which it
 * continues, and its "end" is the other one. */
struct layers_span {
    unsigned space;
    bool reverse;
    struct lsm_bound low, high;
};

/* What remains to be searched, and the runs that can have records there. */
struct layers_scan {
    struct layers *layers;
    size_t run_count;
    size_t lower_run_count;                  /* so many are below the active memtable */
    struct layers_run runs[LAYERS_RUNS_MAX]; /* the oldest first */
    struct layers_span span;
};

/* The first record of a run in a scan's span. */
struct layers_head {
    struct layers_record record;
    struct lsm_key key;
    uint64_t count_before; /* the records of the run before the scan's front; unused for a tree */
};

/* The last scan, kept for its next step. See layers_cursor.c. */
struct layers_cursor {
    bool is_open;
    bool has_positions;  /* the `count_before` of each table is right, even if the cursor is closed */
    unsigned dead_count; /* of the tombstones that were passed since `start`, and are not in a gap */

    /* The runs that have a head, in the order of the heads. The first `passed_count` must still load their next one. */
    size_t order_count, passed_count;
    uint8_t order[LAYERS_RUNS_MAX];

    struct layers_head heads[LAYERS_RUNS_MAX]; /* of each run */
    struct layers_scan scan;
    struct lsm_bound start; /* no key is live between here and the front */
};

/* A key from layers_prefetch(). SSTables never change, so a hint is true until they are exchanged. */
struct layers_hint {
    size_t candidate_count; /* only so many of the oldest tables can have the key */
    struct lsm_bound key;
};

struct layers {
    struct tree *only_trees[LSM_SPACES]; /* must be first, for layers_only_tree() */
    struct memtable *active;
    struct memtable *sealed;                /* or NULL. Its trees are frozen */
    struct sstable *tables[LSM_TABLES_MAX]; /* the oldest first */
    size_t table_count;
    struct lsm_totals below; /* of the live pairs in lower layers that the active memtable does not hide */
    uint64_t failed_table;
    struct hashed_options hashed_options; /* for new memtables; run_keys 0 = not chosen yet */

    /* The key of the last get, if no memtable has it and nothing has changed since. A change of the same key usually
     * follows, and resumes that search at the table that has the key. */
    bool can_resume;
    struct lsm_bound resume_key;
    size_t candidate_count; /* of the current search: only so many of the oldest tables can have the key */
    size_t unbegun_count;   /* and so many of the oldest have not had its sstable_find_begin() */

    size_t next_hint, hint_count;
    struct layers_hint hints[MAP_PREFETCH_KEYS_MAX];

    /* The last key that a get has found in no table. A call often checks that a key is new long before it adds it. */
    struct lsm_bound absent_keys[LAYERS_MEMORIES];

    uint64_t blocks_bytes_max; /* for the block caches of all tables */
    struct gaps gaps;
    const struct layers_cursor *leaf_reader; /* whose heads are in the leaves that the tables have loaded; or NULL */
    struct layers_cursor cursors[LAYERS_MEMORIES];
};

/* Pass on the result of a call on a table, and remember the table if it is an error. */
static inline int layers_table_result(struct layers *layers, const struct sstable *table, int rc)
{
    if (rc != 0) layers->failed_table = sstable_about(table)->id;
    return rc;
}

static inline struct layers_record layers_table_record(struct sstable *table, struct sstable_entry entry)
{
    if (entry.record == NULL) return (struct layers_record){0};
    return (struct layers_record){
        .pair = lsm_record_pair(entry.record), .weight = entry.record->weight, .table = table, .entry = entry};
}

static inline bool layers_record_is_live(const struct layers_record *record)
{
    return record->pair != NULL && record->weight != LSM_DELETED;
}

/* The record's whole pair, or NULL if it is not live. */
int layers_record_read(struct layers *layers, const struct layers_record *record, const struct pair **ret);

/* Prepare a family (scanned.h) of the active memtable for one count, or one step of a scan. Takes bounded time.
 * Returns whether the runs of the hash table can have keys of the family. */
bool memtable_order(struct memtable *memtable, unsigned space, struct lockstep_bytes prefix);

/* --- layers_range.c --- */

static inline bool layers_is_before(struct lsm_key key, const struct lsm_bound *bound)
{
    return lsm_key_compare(key, lsm_bound_key(bound)) < 0;
}

static inline void layers_bound_beside(struct lsm_bound *bound, struct lsm_key key, bool is_after)
{
    if (is_after)
        lsm_bound_set_after(bound, key);
    else
        lsm_bound_set(bound, key);
}

static inline struct lsm_bound *layers_span_front(struct layers_span *span)
{
    return span->reverse ? &span->high : &span->low;
}

static inline struct lsm_bound *layers_span_end(struct layers_span *span)
{
    return span->reverse ? &span->low : &span->high;
}

static inline bool layers_span_is_empty(const struct layers_span *span)
{
    return !layers_is_before(lsm_bound_key(&span->low), &span->high);
}

static inline bool layers_span_contains(const struct layers_span *span, struct lsm_key key)
{
    return layers_is_before(key, &span->high) && !layers_is_before(key, &span->low);
}

static inline struct lsm_key layers_record_key(const struct layers_scan *scan, const struct layers_record *record)
{
    return lsm_pair_key(record->table != NULL ? record->entry.record->space : scan->span.space, record->pair);
}

/* The part of a range that its iteration has yet to visit. */
void layers_span_set(struct layers_span *span, unsigned space, const struct lockstep_range *range);

/* List the runs for a scan whose span is set, and lies in the family with this prefix.
 * is_hashed  the result of memtable_order() */
void layers_scan_list_runs(struct layers_scan *scan, struct layers *layers, struct lockstep_bytes prefix,
                           bool is_hashed);

/* How many records of a table, or of a run of a hash table, come before the scan's front. */
int layers_run_seek(struct layers_scan *scan, const struct layers_run *run, uint64_t *ret);

/* The record at a distance from a place in a run, in the scan's direction; none if the run ends earlier. */
int layers_run_at(const struct layers_scan *scan, const struct layers_run *run, uint64_t count_before,
                  uint64_t distance, struct layers_record *ret);

/* Move the scan's front past all records before its first live key. Logarithmic time. */
int layers_scan_skip_tombstones(struct layers_scan *scan);

/* --- layers_cursor.c --- */

/* Tell the cursor that a key is about to change.
 * ret_newest  the key's newest record, if the cursor is at it and it is in a table; otherwise none */
int layers_cursor_exclude(struct layers_cursor *cursor, struct lsm_key key, bool is_put,
                          struct layers_record *ret_newest);

#endif
