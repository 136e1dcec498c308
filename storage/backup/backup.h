/* SPDX-License-Identifier: Apache-2.0 */
/* backup.h - a cluster's committed state in one file: the bootstrap record, the newest snapshot, the entries after the
 * snapshot, and the plugins that apply those entries (U2).
 *
 *   head    0 magic u32  4 crc u32 (bytes 8..)  8 version u32  12 bytes u32  16 made_ns u64  24 member_id u64
 *          32 node[64]  96 snapshot: base (40 bytes), bytes u64, checksum u32  148 has_pairs u32  152 last u64
 *         160 configuration_index u64
 *         168 bootstrap_bytes u32  172 configuration_bytes u32   176 the bootstrap record, the configuration,
 *             and with has_pairs a struct lsm_totals
 *   part    0 magic u32  4 crc u32 (bytes 8.., with the content)  8 kind u32  12 bytes u32  16 number u64, from 1
 *          24 the content: a batch of pairs (storage/lsm/batch.h) | a chunk of the snapshot | an entry |
 *             a chunk of a file | that file's SHA-256 | the end
 *   end     0 entries u64  8 the base after the last entry (40 bytes)
 *   base    0 index u64  8 term u64  16 next_position u64  24 time_ns u64  32 crc u32  36 zero u32
 * The order is: the head, the batches, the snapshot's chunks, the entries, the files, the end. Nothing follows the end.
 * Only a snapshot whose pairs are in SSTables has batches. A backup without batches has version 200.
 * Magic, crc and version of the head keep their places in every later version.
 * A backup holds committed entries only. An uncommitted entry may never become part of the log.
 * Thread: the caller's. Allocates. The reader treats the file as untrusted input. */
#ifndef LOCKSTEP_STORAGE_BACKUP_BACKUP_H
#define LOCKSTEP_STORAGE_BACKUP_BACKUP_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "base/formats.h"
#include "storage/disk.h"
#include "storage/directory/identity.h"
#include "storage/directory/inspect.h"
#include "storage/directory/record_file.h"
#include "storage/lsm/batch.h"
#include "storage/snapshot/snapshot.h"

/* A marker file in the data directory, dated with the newest backup made from this node. The file is empty unless
 * that backup is continuous. It is not flushed; time_file.h has the durable record of a continuous backup. */
#define BACKUP_MARK "backed-up"

struct backup_head {
    uint32_t version;                   /* after EVERSION, only this is set: to the level that a reader needs */
    uint64_t made_ns;                   /* wall clock */
    raft_member member_id;              /* of the directory that the backup was made from */
    char node[IDENTITY_NAME_BYTES_MAX]; /* name of that directory's node */
    struct bootstrap_record bootstrap;
    struct storage_snapshot snapshot;           /* index 0 = none */
    raft_index last;                            /* newest entry in the backup, or in its snapshot's state */
    struct storage_configuration configuration; /* in force at the snapshot; index 0 = the bootstrap record's */
    bool has_pairs;                             /* the snapshot's pairs are not in its chunks, but in batches */
    struct lsm_totals pairs;                    /* zero without has_pairs */
};

struct backup_summary {
    struct backup_head head;
    uint64_t entries, bytes;                    /* number of entries; size of the file */
    struct entry_base base;                     /* after the last entry */
    struct storage_configuration configuration; /* in force after the last entry; index 0 = the bootstrap record's */
    struct version_needs versions;
};

/* The base that the backup's first log entry follows: the snapshot's, or the bootstrap record's. */
struct entry_base backup_head_base(const struct backup_head *head);

/* The versions that the backup's log does not need, but to which a restored cluster may roll back (U2). A backup
 * has their plugins if its source has them, and is complete without them. */
struct version_list backup_summary_rollback_versions(const struct backup_summary *summary);

/* The size of the keys and values in the batches, before compression. */
static inline uint64_t backup_head_pairs_bytes(const struct backup_head *head)
{
    return lsm_totals_sum(&head->pairs).bytes;
}

/* Reports the progress of a stage, such as "snapshot". A NULL stage means that no work is under way. */
typedef void backup_progress_fn(const char *stage, uint64_t done, uint64_t total);

/* Begin a summary with a head, and continue it with each checked log entry.
 * ECORRUPT: the entry does not follow the summary's last entry, or its configuration cannot be read. */
void backup_summary_begin(struct backup_summary *summary, const struct backup_head *head);
int backup_summary_add(struct backup_summary *summary, const uint8_t *entry, const struct entry_header *header);

/* Why this release cannot restore a backup with this summary, as for version_needs_too_old(); NULL = it can. */
const char *backup_summary_too_old(const struct backup_summary *summary);
/* Whether the snapshot's runtime is too old for this release. No later entry can change that, unlike a format level. */
bool backup_head_has_old_runtime(const struct backup_head *head);

/* Read and check the log entry at the beginning of these bytes. EINVAL: the entry is incomplete; ECORRUPT;
 * EVERSION: the entry, or the configuration in it, needs the level ret->version. */
int backup_entry_read(const uint8_t *bytes, size_t count, struct entry_header *ret);

enum {
    BACKUP_HEAD_BYTES_MAX =
        176 + (int)BOOTSTRAP_RECORD_BYTES_MAX + (int)CONFIGURATION_BYTES_MAX + sizeof(struct lsm_totals)
};
/* Returns the number of bytes. */
uint32_t backup_head_write(const struct backup_head *head, uint8_t to[BACKUP_HEAD_BYTES_MAX]);
/* Read the head at the beginning of these bytes. ECORRUPT; EVERSION: see ret->version. */
int backup_head_read(const uint8_t *bytes, size_t count, struct backup_head *ret);

/* The place of a new backup: a file, which is written as PATH.new, flushed and renamed; or a stream. */
struct backup_target {
    const struct disk *disk;
    const char *path;
    FILE *stream; /* not NULL: `path` is only a name for messages */
};

/* Writes the parts of a backup; the caller supplies them in order. After an error, every write returns that error. */
struct backup_writer {
    struct backup_target target;
    struct disk_file *file;
    char unfinished[STORAGE_PATH_BYTES_MAX]; /* the path of `file` until the backup is complete */
    uint64_t offset, flushed, number;
    int error;
};

/* After success, backup_writer_close() must follow. The target's pointers must stay valid until then; a stream stays
 * open.
 * EEXIST; ELOCKED: another process is writing this file; EINVAL, EIO, ENOSPC. why: a message for the user. */
int backup_writer_open(struct backup_writer *writer, const struct backup_target *target, char *why,
                       size_t why_capacity);

int backup_write_head(struct backup_writer *writer, const struct backup_head *head);
int backup_write_chunk(void *writer, const uint8_t *bytes, size_t count);
int backup_write_entry(struct backup_writer *writer, const uint8_t *entry, size_t bytes);
int backup_write_file(struct backup_writer *writer, const struct version_file *file);
int backup_write_end(struct backup_writer *writer, struct backup_summary *summary); /* sets summary->bytes */

/* Write the batches of the head's pairs, if it has any, and check them on the way.
 * source  gives the batch after progress->cursor, valid until its next call. Its errors are returned
 * ECORRUPT: a batch is malformed, or the pairs do not have the head's totals. ENOMEM. */
int backup_write_pairs(struct backup_writer *writer, const struct backup_head *head,
                       int (*source)(void *context, const struct lsm_import_progress *progress,
                                     struct lockstep_bytes *ret),
                       void *context);

/* Write bytes without a frame, for files of another format. */
int backup_write_bytes(struct backup_writer *writer, const void *first, size_t first_bytes, const void *second,
                       size_t second_bytes);

/* With error 0, make the file durable under its name; otherwise remove the file. Returns `error`, or the writer's own
 * error. `why` is only changed in the second case. */
int backup_writer_close(struct backup_writer *writer, int error, char *why, size_t why_capacity);

/* Write the committed state of a stopped node's directory. The caller must tell the user about any entries after the
 * inspection's commit index: they are left out, but may have been acknowledged. The same goes for a lost tail.
 * Rejects a directory that is not salvageable (inspect.h), or lacks a needed file. ret: a summary of the backup.
 * progress may be NULL.
 * EEXIST, ECORRUPT, EINVAL (the node was never part of a cluster), EIO, ENOSPC, ENOMEM. why: a sentence for the
 * user. */
int backup_create(struct inspection *inspection, const struct backup_target *target, uint64_t now_ns,
                  backup_progress_fn *progress, struct backup_summary *ret, char *why, size_t why_capacity);

/* Receives the content of a backup. An error from a function ends the reading and is returned. Each function may be
 * NULL. */
struct backup_sink {
    void *context;
    int (*head)(void *context, const struct backup_head *head);
    int (*chunk)(void *context, const uint8_t *bytes, size_t count);
    int (*snapshot_end)(void *context);
    int (*entry)(void *context, const uint8_t *entry, const struct entry_header *header);
    int (*file)(void *context, const struct version_file *file);

    /* The reader checks the pairs itself. With `table`, it also writes them to the SSTable that this function names,
     * and passes the finished file to `table_end`. */
    int (*table)(void *context, struct sstable_target *ret);
    void (*table_end)(void *context, const struct manifest *manifest);
    bool skips_pairs; /* do not even read them */

    int (*progress)(void *context, uint64_t offset, uint64_t file_bytes); /* after each part */
};

/* Read and check the whole backup. Each part is checked before the sink gets it, so the parts before an error are good.
 * ECORRUPT (why and ret->bytes say where), EVERSION (why names the release), ENOTFOUND, EIO, ENOMEM, and ENOSPC for
 * the SSTable; `why` begins with the path. The sink's errors leave `why` unchanged. */
int backup_read_file(const struct disk *disk, const char *path, const struct backup_sink *sink,
                     struct backup_summary *ret, char *why, size_t why_capacity);

#endif
