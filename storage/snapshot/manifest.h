/* SPDX-License-Identifier: Apache-2.0 */
/* manifest.h - the list of SSTables that hold the pairs of a snapshot.
 * A manifest is local to its node: each member flushes and compacts at its own times. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_MANIFEST_H
#define LOCKSTEP_STORAGE_SNAPSHOT_MANIFEST_H

#include "storage/lsm/sstable.h"

#define MANIFEST_DIRECTORY "state" /* of the SSTables, within the data directory */

enum { MANIFEST_TABLES_MAX = 32 };

/* Has no padding. All zero = no SSTable: the snapshot's file holds the whole state. */
struct manifest {
    uint64_t count;
    uint64_t generation;     /* manifests of one generation hold the same pairs, so only compaction keeps it */
    uint64_t garbage_ns;     /* overwritten or deleted data, if there is any, was flushed no earlier than this */
    struct lsm_totals state; /* of the live pairs */
    struct sstable_info tables[MANIFEST_TABLES_MAX]; /* the oldest first; no id is 0 */
};

#endif
