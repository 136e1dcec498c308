/* SPDX-License-Identifier: Apache-2.0 */
/* archive.h - the files of a continuous backup. Each incarnation of the cluster has an archive in its own directory:
 *
 *   DIR/lock
 *   DIR/keep-SECONDS                                    the retention period (retention.h)
 *   DIR/CLUSTERID/base-INDEX-WRITER                     a backup (backup.h) with the snapshot of that entry
 *                 log-FIRST-LAST-SECONDS-WRITER         these log entries; SECONDS is their earliest log time
 *                 log-FIRST-LAST-SECONDS-WRITER-change  the same, with a skip or an upgrade among the entries
 *                 plugins/SHA256.so                     the versions that those upgrades name
 *
 *   a log file   0 magic u32  4 version u32  8 bytes of the entries u64  16 the entries, as one zstd stream
 *
 * A file gets its name when it is durable, and never changes. WRITER is a random number, so the files of several hosts
 * can be copied into one directory (BK2). Their log files may then overlap. If all entries of a log file are also in
 * another file, as after a merge, the first is ignored. The names say enough to plan a restore, so planning reads only
 * the headers of the bases and the few files with changes.
 *
 * Release 0.4 wrote no WRITER, and named its directories NUMBER-CLUSTERID, with a local counter. All directories with
 * one cluster id form one archive, whichever of them the user names.
 * Thread: the caller's. Waits for the disk; allocates. All files are untrusted input. `why` is a message for the
 * user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_ARCHIVE_H
#define LOCKSTEP_STORAGE_BACKUP_ARCHIVE_H

#include "base/buffer.h"
#include "storage/backup/backup.h"

/* A log file is closed soon after reaching ARCHIVE_LOG_BYTES. ARCHIVE_LOG_BYTES_MAX is the hard limit. */
enum { ARCHIVE_LOG_BYTES = 32 << 20, ARCHIVE_LOG_BYTES_MAX = 48 << 20 };

#define ARCHIVE_NS_PER_S UINT64_C(1000000000) /* file names have times in seconds */

struct archive_path {
    char text[STORAGE_PATH_BYTES_MAX];
};

struct archive_folder {
    uint64_t cluster_id;
    struct archive_path path;
};

/* Tells apart the files that have the same entries. */
struct archive_origin {
    uint64_t folder; /* the NUMBER of the directory; 0 = it has none */
    uint64_t writer; /* 0 = the name has none */
};

static inline bool archive_origin_same(struct archive_origin one, struct archive_origin other)
{
    return one.folder == other.folder && one.writer == other.writer;
}

struct archive_base {
    struct entry_base snapshot;
    struct archive_origin origin;
    uint64_t made_ns, snapshot_bytes;
    uint64_t first_cluster_id; /* of the bootstrap record, and so the same in all incarnations */
    bool has_old_runtime;      /* this release cannot restore the snapshot, whichever log follows it (U9) */

    /* Of the configuration at the snapshot. A new incarnation inherits its first snapshot from an earlier one. */
    raft_index configuration_index;
    uint64_t cluster_id;
    uint32_t incarnation;
};

struct archive_log {
    raft_index first, last;
    uint64_t time_s;
    struct archive_origin origin;
    bool has_change;
};

/* An unfinished file, or a base without a readable head. */
struct archive_stray {
    uint64_t folder;
    char name[128];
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
    struct archive_path folder; /* as the caller has named it */
    uint64_t cluster_id;        /* in that name; 0 = the directory was renamed, and so is read alone */
    size_t parent_bytes;        /* of folder.text, up to the name */
    struct buffer folders;      /* of uint64_t: the numbers of the archive's directories */

    /* Of struct archive_base, archive_log and archive_change, each in the order of the log. */
    struct buffer bases, logs, changes;
    struct buffer merged; /* of struct archive_log: files that a merge has superseded */
    struct buffer strays; /* of struct archive_stray */

    raft_index corrupt_base; /* 1 + the index of the newest base with an unreadable header; 0 = none */
    struct archive_origin corrupt_base_origin;
    raft_index corrupt_change; /* the last entry of the newest corrupt log file that has a change; 0 = none */
    struct buffer entries;     /* of the log file that was read last, or is written next */
};

/* Access a struct buffer as an array. The pointer is invalid after any change to the buffer. */
#define ARCHIVE_ITEMS(type, list) ((type *)(uintptr_t)buffer_bytes(&(list)))
#define ARCHIVE_COUNT(type, list) (buffer_count(&(list)) / sizeof(type))

static inline struct archive_base *archive_bases(const struct archive *archive)
{
    return ARCHIVE_ITEMS(struct archive_base, archive->bases);
}

static inline size_t archive_base_count(const struct archive *archive)
{
    return ARCHIVE_COUNT(struct archive_base, archive->bases);
}

static inline struct archive_log *archive_logs(const struct archive *archive)
{
    return ARCHIVE_ITEMS(struct archive_log, archive->logs);
}

static inline size_t archive_log_count(const struct archive *archive)
{
    return ARCHIVE_COUNT(struct archive_log, archive->logs);
}

/* List one directory for each archive in DIR. The order means nothing; see incarnation_order.h. The caller closes *ret, which holds
 * struct archive_folder. ENOTFOUND; EINVAL: no directory, or its path is too long; EIO, ENOMEM. */
int archive_folders(const struct disk *disk, const char *directory, struct buffer *ret, char *why, size_t why_capacity);
/* The directory in DIR to which an incarnation's new files are written. */
struct archive_folder archive_folder_of(const char *directory, uint64_t cluster_id);

/* Prepare an empty archive. archive_close() must follow. */
void archive_open(struct archive *archive, const struct disk *disk, const char *folder);
/* Like archive_open(), and read the directory. A corrupt file is not an error here, but only when a restore needs
 * the file. EIO, ENOMEM, EVERSION. */
int archive_load(struct archive *archive, const struct disk *disk, const char *folder, char *why, size_t why_capacity);
void archive_close(struct archive *archive); /* also takes a zeroed archive */

struct archive_path archive_folder_path(const struct archive *archive, uint64_t number);
struct archive_path archive_stray_path(const struct archive *archive, const struct archive_stray *stray);
struct archive_path archive_base_path(const struct archive *archive, raft_index index, struct archive_origin origin);
struct archive_path archive_log_path(const struct archive *archive, const struct archive_log *log);

/* Note a base or a log entry in the archive's lists. ENOMEM; ECORRUPT: a configuration cannot be read. */
int archive_base_add(struct archive *archive, const struct backup_head *head, uint64_t writer);
int archive_change_add(struct archive *archive, const uint8_t *entry, const struct entry_header *header);

/* Whether a later skip or upgrade retroactively affects a command in the snapshot (X6). */
bool archive_base_is_outdated(const struct archive *archive, const struct archive_base *base);

/* Read a plugin from any of the archive's directories. Results as for version_file_read(). */
int archive_version_read(const struct archive *archive, const struct version_id *id, struct version_file *ret);

/* Release 0.4 ignores names with a WRITER, and would take its own last file for the end of the backup. So give each of
 * its directories in this archive a file that it rejects as too new. Errors as for archive_log_write(). */
int archive_mark_continued(const struct disk *disk, const struct archive_folder *folder, char *why,
                           size_t why_capacity);
#define ARCHIVE_CONTINUED_NAME "log-999999999999-999999999999-0-change"

/* A log file with this entry; NULL = none. */
const struct archive_log *archive_log_find(const struct archive *archive, raft_index index);

/* The last entry of the gapless log that follows entry `index`; `index` itself if the next entry is missing. */
raft_index archive_reach(const struct archive *archive, raft_index index);

/* Read and check a log file, into archive->entries. ret_last: may be NULL. ECORRUPT, EVERSION, ENOTFOUND, EIO,
 * ENOMEM. */
int archive_log_read(struct archive *archive, const struct archive_log *log, struct entry_base *ret_last, char *why,
                     size_t why_capacity);

/* Call when a log file is missing. Lists the directory again, and returns whether `backup follow` has merged or
 * expired the file in the meantime. If so, archive->logs is replaced, and pointers into the old list are invalid. */
bool archive_relist_if_gone(struct archive *archive, struct archive_log log);

/* Return the entry at *offset of archive->entries, and advance *offset. NULL at the end. */
const uint8_t *archive_entry_next(const struct archive *archive, size_t *offset, struct entry_header *ret);

/* Write archive->entries, which are checked and not empty, as a new log file. EIO, ENOSPC, ENOMEM. */
int archive_log_write(struct archive *archive, uint64_t writer, char *why, size_t why_capacity);

/* How many of the log files from number `first` on fit into a single file, at most `count`. */
size_t archive_logs_fitting(const struct archive *archive, size_t first, size_t count);

/* Rewrite these consecutive log files as a single file, and move them to archive->merged. Errors as for
 * archive_log_read() and archive_log_write(). */
int archive_logs_merge(struct archive *archive, size_t first, size_t count, uint64_t writer, char *why,
                       size_t why_capacity);

/* The search for the end of an archive, and for the last entry that is "timely": not later than a given time. Set the
 * first two members, and zero the others. */
struct archive_scan {
    struct archive *archive;
    uint64_t time_ns;
    raft_index last;    /* the newest entry or snapshot */
    raft_index timely;  /* the newest of those that are not later than time_ns */
    uint64_t timely_ns; /* the log time of `timely` */
};

/* Account for one entry or snapshot. */
void archive_scan_point(struct archive_scan *scan, raft_index index, uint64_t time_ns);
/* Account for the whole archive. Without needs_time, only scan->last is reliable. Errors as archive_log_read(). */
int archive_scan(struct archive_scan *scan, bool needs_time, char *why, size_t why_capacity);

/* Check that the archive's writers have copied the same log. A cluster and its clone have one id, but different logs.
 * EEXIST: they have not; ENOMEM. */
int archive_check_writers(struct archive *archive, char *why, size_t why_capacity);

/* A gapless range of the history. The archive can be restored to any point in the range. */
struct archive_range {
    struct entry_base from, to;
    size_t bases, logs; /* numbers of files */
};

/* Find the ranges that this release can restore, the oldest first. The caller closes *ret. Errors as for
 * archive_log_read(). */
int archive_ranges(struct archive *archive, struct buffer *ret, char *why, size_t why_capacity);

/* Check every byte of every file, and that the files continue each other. Errors as archive_log_read(). */
int archive_verify(struct archive *archive, char *why, size_t why_capacity);

#endif
