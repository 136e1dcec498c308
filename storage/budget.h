/* SPDX-License-Identifier: Apache-2.0 */
/* budget.h - divides the disk between the log and the state (J11). Pure functions; any thread.
 *
 * A node's "space" is the free space of its disk plus what its log and its state occupy. The journal has a fixed size,
 * and does not count. The space is divided into five equal shares:
 *
 *   | state | overwritten data | next snapshot or compaction | either | log |
 *
 * So the quota is one share. The fourth share takes the writes that arrive during a snapshot or a compaction. */
#ifndef LOCKSTEP_STORAGE_BUDGET_H
#define LOCKSTEP_STORAGE_BUDGET_H

#include <stdint.h>

enum { BUDGET_SHARES = 5 };

/* What is on a node's disk. */
struct budget_usage {
    uint64_t free_bytes;       /* including the ballast */
    uint64_t log_file_bytes;   /* data.mdb, with its free pages */
    uint64_t state_bytes;      /* the newest snapshot and all SSTables */
    uint64_t unfinished_bytes; /* the snapshot that is being written */
};

/* The space of a node. data.mdb shrinks only at a restart, so what it has beyond the log's shares does not count. */
uint64_t budget_space_bytes(const struct budget_usage *usage);

/* The largest state that this space sustains under any load, in whole MiB. At least 1 MiB. */
uint64_t budget_quota_bytes(uint64_t space_bytes);

/* The least space in which SSTables of this size can shrink again. Deleted data leaves the disk only through a full
 * compaction, which needs a second copy, and the deletions need a log. */
uint64_t budget_minimum_bytes(uint64_t sstable_bytes);

/* The size of the log's entries at which a snapshot is due, and above which none is retained for readers. */
uint64_t budget_log_bytes(uint64_t space_bytes);

/* The free space that data.mdb must leave when it grows.
 * copy_bytes  what the next snapshot or full compaction writes if the state does not grow */
uint64_t budget_reserve_bytes(const struct budget_usage *usage, uint64_t copy_bytes);

/* The free space to keep from other programs. log_bytes: of the entries that may add to the state. */
uint64_t budget_ballast_bytes(uint64_t log_bytes, uint64_t copy_bytes);

#endif
