/* SPDX-License-Identifier: Apache-2.0 */
/* batch.h - exports the live pairs of SSTables as compressed batches, and imports such batches. State transfers and
 * backups carry batches, so the format of SSTables stays private to a node.
 *
 *   a batch   0 crc u32 (bytes 4..)  4 crc of the cursor that was asked for u32  8 size of the records u32
 *             12 size of the next cursor u32 (0 = this is the last batch)  16 the next cursor
 *             then one zstd frame of records (record.h), all of weight +1
 *   a cursor  the keyspace (u8) and the key after which a batch begins; empty for the first batch
 *
 * A cursor does not depend on the files, so an export can continue from any SSTables that hold the same pairs.
 * Thread: one at a time for each object. */
#ifndef LOCKSTEP_STORAGE_LSM_BATCH_H
#define LOCKSTEP_STORAGE_LSM_BATCH_H

#include "storage/lsm/merge.h"

enum {
    LSM_CURSOR_BYTES_MAX = 1 + LOCKSTEP_STATE_KEY_BYTES_MAX,
    LSM_BATCH_BUDGET_BYTES_MAX = 1 << 20,
    /* The largest record, and what header, cursor and zstd can add. */
    LSM_BATCH_BYTES_MAX = LSM_RECORD_BYTES_MAX + (32 << 10),
};

struct lsm_export;

/* tables  all SSTables of a manifest. They are opened now, and may be removed afterwards. Errors as in merge.h. */
int lsm_export_open(const struct lsm_tables *tables, struct lsm_export **ret);
void lsm_export_close(struct lsm_export *export); /* takes NULL */

/* Make the batch after any cursor, from about budget_bytes of input. Among deleted keys, a batch may have no pairs.
 * ret  valid until the next call
 * EINVAL: not a cursor. Other errors as in merge.h. */
int lsm_export_batch(struct lsm_export *export, struct lockstep_bytes cursor, size_t budget_bytes,
                     struct lockstep_bytes *ret);

/* The totals of consecutive batches, from the first one on. It may outlive an export. Zero it at first. */
struct lsm_export_tally {
    struct lsm_totals expected, found;
    struct lsm_bound next; /* the key of the cursor that continues the tally */
};

/* Add the batch that was just made. The first batch restarts the tally. One that does not continue it is ignored.
 * EMACHINE: the pairs do not have the expected totals, so a receiver would reject this batch. */
int lsm_export_verify(const struct lsm_export *export, const struct lsm_totals *expected,
                      struct lsm_export_tally *tally);

/* The cursor of the batch that follows one from lsm_export_batch(); empty = none follows. Points into the batch. */
struct lockstep_bytes lsm_batch_next_cursor(struct lockstep_bytes batch);

struct lsm_import;

struct lsm_import_options {
    struct lsm_totals expected;          /* of the snapshot */
    const struct sstable_target *target; /* NULL = write no SSTable */
    /* Optional: is shown each pair, before the totals are known to be right. Any result but 0 ends the import. */
    int (*visit)(void *context, unsigned space, const struct pair *pair);
    void *context;
};

struct lsm_import_progress {
    struct lockstep_bytes cursor; /* of the batch to ask for next */
    uint64_t bytes, total_bytes;  /* of keys and values */
    bool is_done;                 /* the last batch has arrived, and the totals are right */
    struct sstable_info output;   /* when done, with a target: the durable file */
};

/* Errors as for an SSTable's writer. */
int lsm_import_open(const struct lsm_import_options *options, struct lsm_import **ret);

/* Removes the SSTable unless the import is done. Takes NULL. */
void lsm_import_close(struct lsm_import *import);

/* Check and add a batch, which is untrusted input.
 * EGONE: it answers another cursor, as a duplicate does, and is ignored. All other errors are final.
 * ECORRUPT: it is malformed, or the pairs do not have the expected totals. */
int lsm_import_batch(struct lsm_import *import, struct lockstep_bytes batch);

const struct lsm_import_progress *lsm_import_progress(const struct lsm_import *import);

#endif
