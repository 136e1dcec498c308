/* SPDX-License-Identifier: Apache-2.0 */
/* layers_internal.h - the state that layers.c and layers_range.c share. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_LAYERS_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_MAP_LAYERS_INTERNAL_H

#include "statemachine/host_map.h"
#include "statemachine/map/hashed.h"
#include "statemachine/map/layers.h"
#include "statemachine/map/pair_arena.h"

enum { LAYERS_WEIGHTS = 3, LAYERS_GAPS = 8 };

/* A tree for each weight, so that the trees' counts give the sum of the weights in any range. No key is in two. */
struct memtable {
    struct tree *trees[LSM_SPACES][LAYERS_WEIGHTS];
    uint64_t stray_hashes[LSM_SPACES]; /* not 0 = a memtable that was merged into this one had been overwritten */

    /* Owns the pairs. NULL in a map's first memtable, whose trees own pairs from malloc(): a small state is never
     * flushed, so it has to return its memory pair by pair. */
    struct pair_arena *arena;

    /* With an arena, a new key enters the hash table instead of a tree, unless its keyspace was scanned recently. No
     * key is in both. */
    struct hashed hashed[LSM_SPACES];
    uint32_t ordered_changes_left[LSM_SPACES]; /* so many more changes go to the trees */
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

/* A range without live keys: from `low` up to, but not including, `high`. */
struct layers_gap {
    bool reverse; /* the direction of the search that has found it */
    struct lsm_bound low, high;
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

    /* The last bound of a scan, and how many records of each table come before it. */
    bool has_position;
    struct lsm_bound position;
    uint64_t counts_before[LSM_TABLES_MAX];

    uint64_t gap_count; /* ever remembered; a new gap replaces the oldest */
    struct layers_gap gaps[LAYERS_GAPS];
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

/* Prepare a keyspace of the active memtable for one count, or one step of a scan. Takes bounded time. */
void memtable_order(struct memtable *memtable, unsigned space);

/* Shrink the gaps that contain this key, which has come into existence. */
void layers_gaps_exclude(struct layers *layers, struct lsm_key key);

#endif
