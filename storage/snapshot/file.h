/* SPDX-License-Identifier: Apache-2.0 */
/* file.h - the file format of a snapshot, and functions to write, find and read such files.
 *
 *   header  a page of 4 KiB: 0 magic u32  4 crc u32 (bytes 8..)  8 version u32  12 group u32
 *           16 the snapshot (48 bytes)  64 chunk_bytes u32, then zeros
 *   chunks  of one zstd stream: 0 crc u32 (bytes 4..)  4 number u32  8 count u32  12 zero u32
 *           16 chunk_bytes bytes, fewer in the last chunk
 *   the snapshot  0 base: index, term, next_position, time_ns, crc (u32)  36 bytes u64  44 checksum u32
 *
 * Every chunk has a fixed place and its own checksum, so a chunk can be read alone. The header describes the whole
 * snapshot. Magic, crc and version keep their places in every later version.
 *   snapshot.taken     this node is writing or verifying it  removed at the next start
 *   snapshot.incoming  partly received from the leader       continued at the next start
 *   snapshot-INDEX     complete and flushed                  removed unless the log's state record names it
 * Needs a directory, not an open storage, so offline tools use this too. Thread: one for each file. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_FILE_H
#define LOCKSTEP_STORAGE_SNAPSHOT_FILE_H

#include <assert.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "storage/disk.h"
#include "storage/snapshot/snapshot.h"

enum {
    SNAPSHOT_FILE_HEADER_BYTES = 4096,
    SNAPSHOT_CHUNK_HEADER_BYTES = 16,
    SNAPSHOT_NAME_BYTES = 32, /* with the final 0 */
};

#define SNAPSHOT_NAME_TAKEN    "snapshot.taken"
#define SNAPSHOT_NAME_INCOMING "snapshot.incoming"

/* A base and a snapshot as bytes, in snapshot files and in the log's state record. */
struct base_bytes {
    uint64_t index, term, next_position, time_ns;
    uint32_t crc;
} __attribute__((packed));

struct snapshot_bytes {
    struct base_bytes base;
    uint64_t bytes;
    uint32_t checksum;
} __attribute__((packed));
static_assert(sizeof(struct snapshot_bytes) == 48, "as documented");

struct base_bytes base_to_bytes(const struct entry_base *base);
struct entry_base base_from_bytes(const struct base_bytes *bytes);
struct snapshot_bytes snapshot_to_bytes(const struct storage_snapshot *snapshot);
struct storage_snapshot snapshot_from_bytes(const struct snapshot_bytes *bytes);
bool snapshot_same(const struct storage_snapshot *a, const struct storage_snapshot *b);

struct snapshot_file_header {
    uint32_t version, group, chunk_bytes;
    struct storage_snapshot is;
};

/* Where chunk `number` begins in its file. */
uint64_t snapshot_chunk_place(uint32_t chunk_bytes, uint64_t number);

/* Write the name snapshot-INDEX. */
void snapshot_file_name(char to[SNAPSHOT_NAME_BYTES], raft_index index);
/* Read the index from such a name. False: the name has another form. */
bool snapshot_file_index(const char *name, raft_index *ret);

struct snapshot_file;

/* Create a file; an existing file of that name is replaced. Allocates. EIO, ENOSPC, EINVAL, ENOMEM. */
int snapshot_file_create(const struct disk *disk, const char *directory, const char *name, struct snapshot_file **ret);

/* Open a file, and read and check its header. writable: the caller may add chunks. Allocates.
 * ENOTFOUND; ECORRUPT; EVERSION (ret_header->version is the file's); EIO, EINVAL, ENOMEM. */
int snapshot_file_open(const struct disk *disk, const char *directory, const char *name, bool writable,
                       struct snapshot_file **ret, struct snapshot_file_header *ret_header);
void snapshot_file_close(struct snapshot_file *file); /* takes NULL */

/* Write the header, or chunk `number` of a file with chunks of chunk_bytes. After ENOSPC the caller may try again.
 * Flush after each chunk: a commit's flush has to wait for all unflushed data on the same disk. EIO, ENOSPC. */
int snapshot_file_write_header(struct snapshot_file *file, const struct snapshot_file_header *header);
int snapshot_file_write(struct snapshot_file *file, uint32_t chunk_bytes, uint32_t number, const void *bytes,
                        uint32_t count);

/* Flush the content and the file's size. EIO, ENOSPC: written data may be lost, and another flush would not report that
 * (R8): remove the file. */
int snapshot_file_flush(struct snapshot_file *file);

/* Rename a flushed file to snapshot-INDEX, durably. ENOSPC: the file keeps its old name. EIO. */
int snapshot_file_publish(const struct disk *disk, const char *directory, const char *name, raft_index index);

/* Returns 0 if there is no such file. EIO. */
int snapshot_file_remove(const struct disk *disk, const char *directory, const char *name);

/* Read and check the chunk at `offset`. to: space for chunk_bytes. ENOTFOUND: no chunk begins there; ECORRUPT; EIO. */
int snapshot_file_read(struct snapshot_file *file, const struct snapshot_file_header *header, uint64_t offset, void *to,
                       size_t *ret_count);

/* Find the end of the intact chunks, counted from the first, and the checksum up to there. buffer: space for
 * chunk_bytes. EIO. */
int snapshot_file_scan(struct snapshot_file *file, const struct snapshot_file_header *header, void *buffer,
                       uint64_t *ret_offset, uint32_t *ret_checksum);

/* Drop all cached data of a flushed file. EIO: some data is still cached. */
int snapshot_file_uncache(struct snapshot_file *file);

#endif
