/* SPDX-License-Identifier: Apache-2.0 */
/* tables.h - the SSTables of a data directory: which are in force, who still reads them, and how new ones are made.
 *
 *   flush       the manifest under a memtable + one new table ──> in force together with the flush's snapshot
 *   compaction  adjacent tables ──> one table with the same pairs ──> in force immediately
 *   transfer    one table with all pairs of the incoming snapshot ──> in force together with that snapshot
 *
 * Files are reference counted. A "pinned" manifest holds a reference to each of its files.
 * Thread: any, unless a section names one. Rule, defined in ../lsm/README.md: DK4 node-writes. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_TABLES_H
#define LOCKSTEP_STORAGE_SNAPSHOT_TABLES_H

#include "storage/lsm/merge.h"
#include "storage/snapshot/snapshot.h"

enum { TABLES_BACKLOG_STEPS = 256 };

struct storage_tables_status {
    uint64_t count, bytes; /* of the files in force */
    uint64_t disk_bytes;   /* also of pinned files, and of the output of running compactions */
    uint64_t state_bytes;  /* of the live keys and values in the files in force */
    uint64_t changes;      /* rises whenever another manifest comes into force */
    uint64_t flushes, flushed_bytes, compactions, compacted_bytes; /* since the start; the bytes were written */
    uint64_t corrupt_id;                                           /* the newest corrupt file in force; 0 = none */
    bool is_inaccessible;                                          /* that file cannot even be opened */
    bool compaction_full;                                          /* a compaction is due, but lacks disk space */
    bool delays_flushes;                                           /* compaction must catch up first */
    bool is_compacting;                                            /* so the next flush may cause a backlog */
    uint32_t backlog_steps; /* what is left of the last flush's backlog, from TABLES_BACKLOG_STEPS down to 0 */
};

/* --- pins --- */

/* Pin the manifest of the newest snapshot. */
void storage_manifest_newest(struct storage *storage, struct manifest *ret);

/* Pin the manifest of this snapshot. EGONE: it is no longer the newest one. */
int storage_manifest_of(struct storage *storage, enum storage_which which, const struct storage_snapshot *snapshot,
                        struct manifest *ret);

/* Replace the pinned or empty manifest *pin by a pinned copy of `by`, which must be pinned too. NULL only releases. */
void storage_manifest_replace(struct storage *storage, struct manifest *pin, const struct manifest *by);

/* The threads have exited, so releasing a pin must not wake them. The next start deletes such files. */
void storage_tables_stop(struct storage *storage);

/* The files of a pinned manifest, for reading. The result points into both arguments. */
struct lsm_tables storage_tables_of(const struct storage *storage, const struct manifest *manifest);

/* A reader has failed in this file. The storage reads the file itself, and names it in its status if it is corrupt.
 * An id that the storage does not know, such as 0, stands for all files. */
void storage_tables_suspect(struct storage *storage, uint64_t id);

/* --- new files --- */

/* Create the directory of the SSTables if it is missing. Waits for the disk. ENOSPC, EIO. */
int storage_tables_make_directory(struct storage *storage);

/* Name a new file, to which the caller gets the only reference. Waits for the disk. ENOMEM, ENOSPC, EIO. */
int storage_table_new(struct storage *storage, struct sstable_target *ret);
void storage_table_release(struct storage *storage, uint64_t id); /* takes 0 */

/* Attach a finished table with all its pairs to the complete incoming snapshot, which takes over the caller's
 * reference. The table is dropped with that snapshot, and at the next start. */
void storage_incoming_manifest_set(struct storage *storage, const struct manifest *manifest);

/* Copy that manifest without pinning it. false = there is none. */
bool storage_incoming_manifest(struct storage *storage, struct manifest *ret);

/* A generation that no manifest of this storage has had. */
uint64_t storage_generation_new(struct storage *storage);

/* --- flushing and compacting: the thread that takes snapshots --- */

/* After storage_snapshot_begin(): the snapshot's pairs are those of `base`, changed by the records that follow.
 * base  pinned during this call, and not full */
void storage_flush_begin(struct storage *storage, const struct manifest *base, uint64_t generation);

/* Write the next bytes of the memtable's records. Errors as for storage_snapshot_write(); EPROTO: invalid records. */
int storage_flush_write(struct storage *storage, const void *bytes, size_t count);

/* Before storage_snapshot_finish(): make the table durable. EPROTO also if the records do not have these sums, or do
 * not lead to the number of keys in `state`. */
int storage_flush_finish(struct storage *storage, const struct lsm_sums *sums, const struct lsm_totals *state);

/* Sleeps this long. Returns false if the caller must abandon its work. */
typedef bool storage_pause(void *context, uint64_t ns);

/* After storage_flush_finish() of a spill: merge the newest tables of its pinned manifest, if that is due. The
 * pairs and the generation stay. Takes long. After a failure, the manifest is unchanged. */
void storage_spills_merge(struct storage *storage, struct manifest *pin, storage_pause *pause, void *context);

/* Do a short step of deleting, checking, compacting or reading ahead. Returns the ns until the next step is due;
 * UINT64_MAX = when STORAGE_SNAPSHOTS is woken.
 * cache_bytes  how much to read ahead after the start; may rise from call to call */
uint64_t storage_tables_work(struct storage *storage, uint64_t cache_bytes, uint64_t now_ns);

/* Report that reads of the SSTables miss the page cache. If all of them fit in `cache_bytes`, they are read ahead
 * again. Thread: any. */
void storage_tables_cache_is_cold(struct storage *storage);

#endif
