/* SPDX-License-Identifier: Apache-2.0 */
/* archive.h - the files of a continuous backup. Each incarnation of the cluster has an archive, in a folder of its own:
 *
 *   DIR/lock
 *   DIR/NUMBER-CLUSTERID/base-INDEX                     a backup (backup.h) that ends with the snapshot of that log entry
 *                        log-FIRST-LAST-SECONDS         these log entries; SECONDS is their earliest log time
 *                        log-FIRST-LAST-SECONDS-change  the same, with a skip or an upgrade among the entries
 *                        plugins/SHA256.so              the versions that those upgrades name
 *
 *   a log file   0 magic u32  4 version u32  8 bytes of the entries u64  16 the entries, as one zstd stream
 *
 * A file gets its name when it is durable, and never changes (BK2). The names say enough to plan a restore, so only the
 * heads of the bases and the few files with changes have to be read for that. A log file whose entries are all in another file
 * has been merged into that file, and does not count.
 * Thread: the caller's. Waits for the disk; allocates. All files are untrusted input. `why` is a sentence for the user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_ARCHIVE_H
#define LOCKSTEP_STORAGE_BACKUP_ARCHIVE_H

#include "base/buffer.h"
#include "storage/backup/backup.h"

/* A log file ends with the entry that reaches the first size, or with a few more. */
enum { ARCHIVE_LOG_BYTES = 32 << 20, ARCHIVE_LOG_BYTES_MAX = 48 << 20 };

struct archive_path {
    char text[STORAGE_PATH_BYTES_MAX];
};

struct archive_folder {
    uint64_t number, cluster_id; /* a later incarnation has a higher number */
    struct archive_path path;
};

struct archive_base {
    struct entry_base snapshot;
    uint64_t made_ns, snapshot_bytes;
    uint64_t first_cluster_id; /* of the bootstrap record, and so the same in all incarnations */
};

struct archive_log {
    raft_index first, last;
    uint64_t time_s;
    bool has_change;
};

/* A machine-change entry, with the parts of its record that it has set. */
struct archive_change {
    struct machine_change is;
    struct machine_version previous, active;
    log_position active_from;
    struct skipped_command skipped;
    uint32_t group;
};

struct archive {
    const struct disk *disk;
    struct archive_path folder;
    /* Of struct archive_base, archive_log and archive_change, each in the order of the log. */
    struct buffer bases, logs, changes;
    struct buffer merged; /* of struct archive_log: the files that do not count */
    struct buffer strays; /* names of unfinished files, and of bases without a readable head; each ends with a zero */
    /* Indexes after the newest base without a readable head, and at the end of the newest corrupt log file with a change;
     * 0 = there is no such file. */
    raft_index corrupt_base, corrupt_change;
    struct buffer entries; /* of the log file that was read last, or is written next */
};

#define ARCHIVE_ITEMS(type, list) ((type *)(uintptr_t)buffer_bytes(&(list)))
#define ARCHIVE_COUNT(type, list) (buffer_count(&(list)) / sizeof(type))

/* List the folders in DIR, the oldest first. The caller closes *ret, which holds struct archive_folder.
 * ENOTFOUND; EINVAL: no directory, or its path is too long; EIO, ENOMEM. */
int archive_folders(const struct disk *disk, const char *directory, struct buffer *ret, char *why, size_t why_capacity);
struct archive_folder archive_folder_of(const char *directory, uint64_t number, uint64_t cluster_id);

/* Prepare an empty archive. archive_close() must follow. */
void archive_open(struct archive *archive, const struct disk *disk, const char *folder);
/* The same, and read the folder. A corrupt file is no error here: it is found when a restore needs it. EIO, ENOMEM, EVERSION. */
int archive_load(struct archive *archive, const struct disk *disk, const char *folder, char *why, size_t why_capacity);
void archive_close(struct archive *archive); /* also takes a zeroed archive */

struct archive_path archive_base_path(const struct archive *archive, raft_index index);
struct archive_path archive_log_path(const struct archive *archive, const struct archive_log *log);

/* Note a base or a log entry in the archive's lists. ENOMEM; ECORRUPT: a configuration cannot be read. */
int archive_base_add(struct archive *archive, const struct backup_head *head);
int archive_change_add(struct archive *archive, const uint8_t *entry, const struct entry_header *header);
/* X6: whether the snapshot has the effect of a command that a later entry takes back. */
bool archive_base_is_outdated(const struct archive *archive, const struct archive_base *base);

/* The log file with this entry; NULL = none. */
const struct archive_log *archive_log_find(const struct archive *archive, raft_index index);
/* The last entry that the log files reach without a gap, from the entry after `index` on; `index` if they lack that entry. */
raft_index archive_reach(const struct archive *archive, raft_index index);
/* Read and check a log file, into archive->entries. ret_last: may be NULL. ECORRUPT, EVERSION, ENOTFOUND, EIO, ENOMEM. */
int archive_log_read(struct archive *archive, const struct archive_log *log, struct entry_base *ret_last, char *why,
                     size_t why_capacity);
/* A reader has found this file gone. List the log files again, which moves them, and return whether the list has changed in that
 * place: `backup follow` has then merged the file, or has let it expire. */
bool archive_log_has_left(struct archive *archive, struct archive_log log);
/* The entry at *offset of archive->entries, which moves on. NULL: there are no more. */
const uint8_t *archive_entry_next(const struct archive *archive, size_t *offset, struct entry_header *ret);
/* Write archive->entries, which are checked and not empty, as a new log file. EIO, ENOSPC, ENOMEM. */
int archive_log_write(struct archive *archive, char *why, size_t why_capacity);
/* How many of the log files from number `first` on fit into a single file, at most `count`. */
size_t archive_logs_fitting(const struct archive *archive, size_t first, size_t count);
/* Write these log files, which follow each other, as a single file, and list them as merged. Errors of reading and writing. */
int archive_logs_merge(struct archive *archive, size_t first, size_t count, char *why, size_t why_capacity);

/* A stretch of the history to any point of which the archive can be restored. */
struct archive_range {
    struct entry_base from, to;
    size_t bases, logs; /* numbers of files */
};
/* Find the ranges, the oldest first. The caller closes *ret. Errors as archive_log_read(). */
int archive_ranges(struct archive *archive, struct buffer *ret, char *why, size_t why_capacity);
/* Check every byte of every file, and that the files continue each other. Errors as archive_log_read(). */
int archive_verify(struct archive *archive, char *why, size_t why_capacity);

#endif
