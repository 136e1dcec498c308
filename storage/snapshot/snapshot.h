/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.h - the state machine's state after an entry, stored beside the log. The log's older entries can then be
 * removed. A snapshot is a file (file.h). The file is written under a temporary name, flushed and renamed;
 * then a transaction names the snapshot in the state record. Only from then on is the snapshot in force, and compaction
 * follows. Besides that snapshot, two more may be in progress: the next snapshot of this node, and a snapshot from
 * the leader.
 * Threads: a single thread takes snapshots; the loop installs; any thread reads with a reader of its own.
 * Source: thesis 5; etcd writes snapshots as files, and names them in its log. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_SNAPSHOT_H
#define LOCKSTEP_STORAGE_SNAPSHOT_SNAPSHOT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "proto/log/entry.h"
#include "storage/configuration.h"
#include "storage/snapshot/manifest.h"

struct storage;
struct storage_reader;

/* All chunks but the last have the same size. Each chunk is flushed separately, so the default size limits how long
 * a journal flush can be delayed. */
enum { SNAPSHOT_CHUNK_BYTES = 128 << 10, SNAPSHOT_CHUNK_BYTES_MAX = 1 << 20 };
/* The most bytes for one storage_install_chunk(). They share a flush, so that a slow disk keeps up with the network. */
enum { SNAPSHOT_INSTALL_BYTES_MAX = 4 << 20 };
/* The size of a storage_snapshot_write() call for callers that must return quickly. */
enum { SNAPSHOT_STEP_BYTES = 16 << 10 };

/* Two equal records describe equal bytes. */
struct storage_snapshot {
    struct entry_base base; /* the last entry whose effects the snapshot contains; index 0 = no snapshot */
    uint64_t bytes;         /* of all chunks, compressed */
    uint32_t checksum;      /* crc32c of all chunks */
};

/* --- taking a snapshot: a single thread, which may wait for the disk --- */

/* Begin. EFULL: the previous snapshot is not in force yet. ENOMEM, ENOSPC; EIO is final. Allocates. */
int storage_snapshot_begin(struct storage *storage, const struct entry_base *base);

/* Write the next bytes; they are compressed with zstd. After ENOSPC or ENOMEM, call storage_snapshot_end(); EIO is
 * final. */
int storage_snapshot_write(struct storage *storage, const void *bytes, size_t count);

/* Complete and flush the file, which can then be read as STORAGE_SNAPSHOT_WRITTEN until storage_snapshot_end(). Returns
 * the first error since the beginning. */
int storage_snapshot_finish(struct storage *storage, struct storage_snapshot *ret);

/* Keep the snapshot, or with keep = false drop it. The file is finished when this returns; the snapshot is in force
 * once its entry is in data.mdb, too. Returns the first error since the beginning; then the snapshot is dropped. */
int storage_snapshot_end(struct storage *storage, bool keep);

/* Whether a snapshot is being taken, or is finished and not in force yet. Any thread. */
bool storage_snapshot_busy(const struct storage *storage);

/* From the next snapshot on, keep this many bytes of log in addition to keep_bytes. This function and the next
 * apply only within the disk budget (J11). Any thread. */
void storage_keep_more(struct storage *storage, uint64_t bytes);

/* Compaction stops at entry `index`, unless the log is larger than budget_bytes plus the bytes of storage_keep_more(),
 * or a later entry is corrupt. It continues when the index rises. UINT64_MAX = no limit. Loop. */
void storage_retain(struct storage *storage, raft_index index, uint64_t budget_bytes);

/* Erase the entries from before this log time, as far as the newest snapshot covers them and storage_retain() allows.
 * Without new entries, no later snapshot would make them count as old. Loop. */
void storage_expire(struct storage *storage, uint64_t before_ns);

/* Erase all entries up to `index`, which the newest snapshot must cover, whatever is to be kept or retained. Loop. */
void storage_compact_through(struct storage *storage, raft_index index);
/* Whether that has not been committed yet. Loop. */
bool storage_compaction_is_owed(const struct storage *storage);

/* --- reading --- */

enum storage_which { STORAGE_SNAPSHOT_NEWEST, STORAGE_SNAPSHOT_INCOMING, STORAGE_SNAPSHOT_WRITTEN };

/* Read and check the chunk at `offset`.
 * to            space for SNAPSHOT_CHUNK_BYTES_MAX
 * ret_snapshot  the present snapshot: a newer snapshot may have replaced the one that the caller is reading
 * ENOTFOUND: no snapshot, or no chunk begins at `offset`; ECORRUPT: corrupt or missing, or INCOMING is not complete;
 * EVERSION; EIO. Any thread. Opens the file at each call, so a replaced file is never kept open.
 * J7: if the newest snapshot cannot be read, none of its chunks is returned any more, and the storage's status names
 * it. */
int storage_chunk_read(struct storage_reader *reader, enum storage_which which, uint64_t offset,
                       struct storage_snapshot *ret_snapshot, void *to, size_t *ret_count);

/* A snapshot that stays readable after a newer one has replaced it. The pin is an open file, so the space is freed
 * when the pin is closed or the process exits. One thread. */
struct storage_pin {
    struct snapshot_file *file; /* NULL = closed */
    struct storage_snapshot is;
    uint32_t chunk_bytes;
    struct manifest manifest; /* pinned too */
    struct storage *storage;
};

/* Pin the newest snapshot, and read its chunks. Arguments and errors as for storage_chunk_read(). */
int storage_pin_open(struct storage_reader *reader, struct storage_pin *ret);
int storage_pin_read(struct storage *storage, const struct storage_pin *pin, uint64_t offset, void *to,
                     size_t *ret_count);
void storage_pin_close(struct storage_pin *pin); /* takes a closed pin */

/* The configuration in force at the entry of a snapshot. If that is the bootstrap record's, *ret is unchanged.
 * ECORRUPT, which is final for the storage; EIO. */
int storage_configuration_at(struct storage_reader *reader, raft_index at, struct storage_configuration *ret);

/* Drop the newest snapshot from the page cache, so that the next reads come from the disk. Any thread. */
void storage_snapshot_uncache(struct storage_reader *reader);

/* Read the data that the state machine wrote, from its beginning. Allocates about 2 MiB. ENOMEM */
struct storage_content;
int storage_content_open(struct storage_reader *reader, enum storage_which which, struct storage_content **ret);
void storage_content_close(struct storage_content *content); /* takes NULL */

/* Fills `to`, except at the end.
 * Errors as for storage_chunk_read(); ECORRUPT also if intact chunks do not expand; EGONE:
 * another snapshot has replaced this one. */
int storage_content_read(struct storage_content *content, void *to, size_t capacity, size_t *ret_count);

/* The snapshot that the bytes so far belong to. */
const struct storage_snapshot *storage_content_snapshot(const struct storage_content *content);

/* --- installing: the loop --- */

/* Take over a copy of a chunk from the leader. STORAGE_LOOP is woken, and storage_incoming() returns true, when it is
 * written. The chunk at offset 0 sets the size of all chunks; later calls may bring several whole chunks.
 * EEXIST: not the next chunk; storage_incoming() tells which snapshot is held, and up to where.
 * EFULL: the previous chunk is still being written, and this chunk is dropped. EINVAL: an impossible length. ENOMEM. */
int storage_install_chunk(struct storage *storage, const struct storage_snapshot *snapshot, uint64_t offset,
                          const uint8_t *bytes, size_t count);

/* Likewise take over the next bytes of the stream of the complete snapshot's pairs (transfer.h). Only while no command
 * is in progress, and the pairs are neither complete nor failed. */
void storage_install_pairs(struct storage *storage, const uint8_t *bytes, size_t count);

/* The pairs are dropped with their snapshot, and at a restart. */
struct storage_incoming_pairs {
    uint64_t offset;             /* in the stream */
    uint64_t bytes, total_bytes; /* of keys and values */
    bool complete;               /* they have the right totals, and are in a durable SSTable */
    int error;                   /* ECORRUPT, ENOSPC, ENOMEM, EIO: the snapshot must be dropped */
};

struct storage_incoming {
    struct storage_snapshot snapshot; /* base.index 0 = none */
    uint64_t offset;                  /* written up to here; after a crash, a start finds out how much is left */
    bool complete;                    /* fully received, flushed, and with the right checksum */
    uint32_t discarded;               /* number of snapshots that arrived completely but were corrupt, since start */
    struct storage_incoming_pairs pairs;
};

/* The state of the snapshot from the leader. False: a command is in progress, and *ret is unchanged. */
bool storage_incoming(const struct storage *storage, struct storage_incoming *ret);

/* Drop the snapshot from the leader. Not while a command is in progress. */
void storage_install_drop(struct storage *storage);

/* The configuration in force at the snapshot's entry (R6), as in its entry; index 0 = the bootstrap record's. */
struct storage_install_configuration {
    raft_index index;
    uint32_t count;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
};

/* Replace the log by the snapshot. The log is then empty after the snapshot's entry, which is above the commit index.
 * The loop must not publish an entry until storage_install_done() returns true. */
void storage_install(struct storage *storage, const struct storage_install_configuration *configuration);

/* J7: the log holds the snapshot's entry, so the log stays and only the newest snapshot is replaced. storage_incoming()
 * returns true when this is done. If there was no space to rename the file, the newest snapshot is unchanged. */
void storage_install_beside(struct storage *storage);

/* Returns true once, when the install is durable. Ring and journal then restart after *ret. Call between
 * ring_epoch_begin and ring_epoch_end. */
bool storage_install_done(struct storage *storage, struct entry_base *ret);
bool storage_installing(const struct storage *storage);

#endif
