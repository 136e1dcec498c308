/* SPDX-License-Identifier: Apache-2.0 */
/* log.h - read committed entries without copying them: from the ring by position, from LMDB by index.
 * State machines and senders use only this part of storage. LMDB holds only committed entries, so they never change.
 * Thread: one for each reader. */
#ifndef LOCKSTEP_STORAGE_LOG_LOG_H
#define LOCKSTEP_STORAGE_LOG_LOG_H

#include <sys/uio.h>

#include <stdint.h>

#include "base/ids.h"
#include "proto/log/entry.h"
#include "storage/log/ring.h"

struct storage;
struct storage_reader;

/* The newest entries, in memory. Valid until storage_close. */
struct ring *storage_ring(struct storage *storage);
/* The newest entry in LMDB. Any thread. */
raft_index storage_stored(const struct storage *storage);

/* ENOMEM, EFULL (too many readers). Allocates. */
int storage_reader_open(struct storage *storage, struct storage_reader **ret);
void storage_reader_close(struct storage_reader *reader); /* takes NULL; before storage_close */

/* Read and check an entry in LMDB's map. *ret_entry is not aligned, and is valid until the next call on this reader,
 * unless that call reads an entry that was stored before the first storage_read() since storage_read_end().
 * ENOTFOUND: not stored yet; EGONE: compacted; ECORRUPT: corrupt or missing; EIO. After the last two errors, the
 * storage's status names the entry (J7). */
int storage_read(struct storage_reader *reader, raft_index index, const uint8_t **ret_entry,
                 struct entry_header *ret_header);

enum { STORAGE_RANGE_ENTRIES_MAX = 4096 };
/* How long a state machine or a peer may read a range in place. LMDB cannot reuse pages freed in that time. */
#define STORAGE_RANGE_NS UINT64_C(1000000000)

/* Consecutive entries, each at its own place in LMDB's map. */
struct storage_range {
    uint32_t count;
    uint64_t bytes;
    struct iovec entries[STORAGE_RANGE_ENTRIES_MAX];
};

/* Like storage_read() for the entry `first`, but adds the following entries up to `last` as long as they are
 * readable and fit in bytes_max. After an error the range is empty. */
int storage_read_range(struct storage_reader *reader, raft_index first, raft_index last, uint64_t bytes_max,
                       struct storage_range *ret);

/* The offset in data.mdb of an entry that this reader holds; UINT64_MAX = not known. */
uint64_t storage_entry_offset(const struct storage_reader *reader, const void *entry);

/* Release LMDB's pages. Call when no entry from this reader is in use. */
void storage_read_end(struct storage_reader *reader);

#endif
