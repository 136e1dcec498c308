/* SPDX-License-Identifier: Apache-2.0 */
/* merge.h - reads several SSTables as one sorted sequence, and compacts them into one file.
 * Every call does a bounded amount of work. Nothing here starts a thread, maps a file or removes an input.
 * Errors are final. Besides those of sstable.h, where ECORRUPT and ENOTFOUND concern an input, there is EMACHINE: the
 * inputs are intact, but their weights or totals do not add up.
 * Thread: one at a time for each object. Rules, defined in README.md: DK8 compaction. */
#ifndef LOCKSTEP_STORAGE_LSM_MERGE_H
#define LOCKSTEP_STORAGE_LSM_MERGE_H

#include "storage/lsm/sstable.h"

/* Adjacent SSTables of a manifest, the oldest first. Only read during the call that gets them. */
struct lsm_tables {
    const struct disk *disk;
    const char *directory;
    const struct sstable_info *infos;
    size_t count; /* at most LSM_TABLES_MAX */
};

/* --- merging --- */

struct lsm_merge;

/* All records of one key, combined. Valid until the next call. */
struct lsm_merged {
    struct lsm_key key; /* empty = the end */
    int8_t weight;
    const struct pair *pair; /* the newest; NULL = the key was added and deleted again */
};

/* Opens all files, so they may be removed afterwards. Needs about 200 KiB for each, and its largest value. */
int lsm_merge_open(const struct lsm_tables *tables, struct lsm_merge **ret);
void lsm_merge_close(struct lsm_merge *merge); /* takes NULL */

/* Continue with the first key at or after the bound. A new merge begins at the first key. */
int lsm_merge_seek(struct lsm_merge *merge, struct lsm_key bound);
int lsm_merge_next(struct lsm_merge *merge, struct lsm_merged *ret);

/* The size of the input records that were passed, as in a stream. */
uint64_t lsm_merge_read_bytes(const struct lsm_merge *merge);

/* --- compaction --- */

/* Whether a full compaction of these tables is due, because it would halve their size.
 * state  the totals of their live pairs */
bool lsm_is_half_garbage(const struct sstable_info *infos, size_t count, struct tree_totals state);

/* Choose the oldest table that its successors outweigh. The tables from the returned index to before `end` are then
 * due for a compaction. Returns `end` if none are.
 * infos       all tables, the oldest first
 * first, end  the range to choose from; the other tables may belong to running compactions
 * slots       the number of tables to stay below. The closer a table is to that limit, the sooner it is due
 * free_bytes  the space that the output may take */
size_t lsm_compaction_choose(const struct sstable_info *infos, size_t first, size_t end, size_t slots,
                             uint64_t free_bytes);

struct lsm_compaction;

struct lsm_compaction_progress {
    uint64_t read_bytes, written_bytes;
    bool is_done;
    struct sstable_info output; /* when done: the durable file that replaces the inputs. It may have no records */
};

/* state  for a full compaction, the totals that the output must have; otherwise NULL. Copied. */
int lsm_compaction_open(const struct lsm_tables *inputs, const struct sstable_target *output,
                        const struct lsm_totals *state, struct lsm_compaction **ret);

/* Read about budget_bytes of the inputs, and at least one key. */
int lsm_compaction_step(struct lsm_compaction *compaction, size_t budget_bytes, struct lsm_compaction_progress *ret);

/* Removes the output unless the compaction is done. Takes NULL. */
void lsm_compaction_close(struct lsm_compaction *compaction);

#endif
