/* SPDX-License-Identifier: Apache-2.0 */
/* map_internal.h - the state that map.c and map_snapshot.c share. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_MAP_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_MAP_MAP_INTERNAL_H

#include <assert.h>

#include "base/assert.h"
#include "statemachine/map/layers.h"
#include "statemachine/map/map.h"

static_assert((int)MAP_KEYSPACES == (int)LSM_SPACES, "a keyspace of the map is a space of the LSM tree");

enum { MAP_TRIM_BYTES_MIN = 16 << 20 }; /* less free memory is not worth returning to the system */

struct map {
    struct lockstep_map interface; /* must be first: the runtime gets a pointer to this member */
    struct map_env env;
    struct layers *layers;
    struct map_totals totals[MAP_KEYSPACES];

    /* The undo log: the changes since the last commit, the oldest first. */
    struct layers_change *changes;
    size_t change_count, change_capacity;

    struct map_observer observer;

    bool has_failed; /* `layers` may no longer be searched */
    bool has_tables;
    unsigned read_count; /* of operations that may have read an SSTable */
    uint64_t peak_bytes; /* the largest size of the plain trees since memory was last returned */

    bool is_frozen;
    bool is_flushing;      /* the sealed memtable awaits the result of its flush */
    uint64_t sealed_bytes; /* 0 = no memtable is sealed */
    struct lsm_sums frozen_sums;
    struct tree *frozen_trees[MAP_KEYSPACES]; /* all NULL = the frozen records are the sealed memtable */

    /* For map_collect(). */
    struct layers_garbage *_Atomic garbage;
    _Atomic uint64_t flushed_bytes; /* the size of the memtable in the garbage; 0 = it has none */
};

/* Whether each keyspace is one tree, with nothing below. */
static inline bool map_is_plain(const struct map *map)
{
    return layers_only_tree(map->layers, 0) != NULL;
}

static inline void map_totals_set(struct map *map, uint32_t keyspace, struct tree_totals totals)
{
    map->totals[keyspace] = (struct map_totals){totals.count, totals.bytes, totals.hash};
}

/* Fail the map after an error of its layers, and tell the host. */
void map_fail(struct map *map, int error);

#endif
