/* SPDX-License-Identifier: Apache-2.0 */
/* tables.h - the SSTables of a replay, in a temporary directory. The kit flushes and compacts as a node does, so a
 * replay needs no more memory than a node. Functions return the errors of storage/lsm/merge.h.
 * Thread: main. */
#ifndef LOCKSTEP_KIT_REPLAY_TABLES_H
#define LOCKSTEP_KIT_REPLAY_TABLES_H

#include "kit/harness/child_process.h"
#include "storage/lsm/merge.h"

/* All zero = closed: the whole state stays in memory. */
struct replay_tables {
    char directory[PATH_MAX];
    pid_t cleaner; /* removes the directory when this process ends, however it ends */
    int cleaner_pipe;
    uint64_t last_id;
    struct manifest base;    /* the pairs of the backup's snapshot, kept for going back */
    struct manifest current; /* below the child's memtable */
};

/* The size at which a memtable is flushed: LOCKSTEP_STORAGE_MEMTABLE, or a node's default. */
uint64_t replay_memtable_bytes(void);

/* Create the directory, unless it exists already. false = see errno. */
bool replay_tables_open(struct replay_tables *tables);
void replay_tables_close(struct replay_tables *tables);

/* Name a new file. */
struct sstable_target replay_tables_target(struct replay_tables *tables);

/* Change the current manifest, and remove the files that are no longer needed. */
void replay_tables_use(struct replay_tables *tables, const struct manifest *manifest);

/* Remove all files. */
void replay_tables_clear(struct replay_tables *tables);

/* Give the current manifest to a child that has not begun to restore. */
void replay_tables_offer(const struct replay_tables *tables, struct child_process *child);

/* Flush the child's memtable, if it is full and the child is between two entries. Returns 0 also if the child has
 * failed. Invalidates the child's answer. */
int replay_tables_flush(struct replay_tables *tables, struct child_process *child);

#endif
