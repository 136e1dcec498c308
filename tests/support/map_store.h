/* SPDX-License-Identifier: Apache-2.0 */
/* map_store.h - does the node's work for a map: writes and compacts its SSTables, and offers them to it.
 * An error is a failed assertion. */
#ifndef LOCKSTEP_TESTS_SUPPORT_MAP_STORE_H
#define LOCKSTEP_TESTS_SUPPORT_MAP_STORE_H

#include "statemachine/map/map.h"

/* Set the first three members, and zero the others. */
struct map_store {
    const struct disk *disk;
    const char *directory;
    bool is_tiny; /* as in struct sstable_target */

    struct sstable_info infos[LSM_TABLES_MAX];
    size_t count;
    uint64_t last_id;
};

/* Write a map that is frozen for a flush to a new SSTable, and thaw it. */
void map_store_write(struct map_store *store, struct map *map);

/* Merge the tables from `first` on. */
void map_store_compact(struct map_store *store, size_t first);

/* As map_set_tables(), and free what that replaces. */
void map_store_offer(const struct map_store *store, struct map *map, const struct lsm_totals *totals,
                     enum flush_result result);

/* Remove the files of the tables from `first` on. */
void map_store_remove(struct map_store *store, size_t first);

#endif
