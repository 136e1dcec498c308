/* SPDX-License-Identifier: Apache-2.0 */
/* disk.h - the operations that journal and small files need from a file system.
 * Two implementations: the real disk (disk_posix.c) and the simulator's. Any thread, but no file is shared between
 * threads. Every call returns 0 or a negative LOCKSTEP_E*: EIO, ENOSPC, ENOTFOUND, EEXIST, ELOCKED, EINVAL.
 * R8: after a failed write or flush, nobody relies on the file any more. ENOSPC is different: the caller writes
 * everything since the last flush again when there is space. */
#ifndef LOCKSTEP_STORAGE_DISK_H
#define LOCKSTEP_STORAGE_DISK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

enum disk_open_flags {
    DISK_CREATE = 1,    /* create the file if it is missing */
    DISK_EXCLUSIVE = 2, /* with CREATE: EEXIST if the file exists */
    DISK_READ_ONLY = 4,
    DISK_LOCK = 8,         /* exclusive, held until close: ELOCKED if another process holds the lock */
    DISK_OVERWRITTEN = 16, /* with CREATE: the content will be overwritten often, which should need no new space */
    DISK_UNCACHED = 32,    /* with READ_ONLY: reads neither use nor fill the page cache, if the file system allows */
};

struct disk_file;

struct disk {
    void *context;

    int (*open)(void *context, const char *path, int flags, struct disk_file **ret);
    void (*close)(struct disk_file *file); /* takes NULL; releases the lock */
    int (*size)(struct disk_file *file, uint64_t *ret);
    /* A read past the end of the file is short and sets *ret_bytes. A media error: EIO. */
    int (*pread)(struct disk_file *file, void *to, size_t bytes, uint64_t offset, size_t *ret_bytes);
    /* Writes all bytes, or returns an error. */
    int (*pwritev)(struct disk_file *file, const struct iovec *parts, int count, uint64_t offset);
    int (*flush)(struct disk_file *file, bool metadata); /* fdatasync, or fsync with metadata */
    int (*drop_cache)(struct disk_file *file);           /* of clean pages: the next read uses the disk */
    /* Declare that the caller will only write and flush from now on, in whole 4 KiB pages. Writes may then bypass
     * the page cache, which makes a flush cheaper. They still need the flush. */
    void (*bypass_cache)(struct disk_file *file);
    /* Allocate space for the file's first `bytes`, so that writes there never run out of space. Size and content do not
     * change. ENOSPC. Returns 0 also if the file system cannot allocate ahead. */
    int (*reserve)(struct disk_file *file, uint64_t bytes);

    /* Map the first `bytes` of a file that no longer changes, read-only and for random access. The mapping outlives
     * closing and removing the file. A media error raises SIGBUS. ENOMEM. */
    int (*map)(struct disk_file *file, uint64_t bytes, const void **ret);
    void (*unmap)(const void *mapping, uint64_t bytes);
    void (*read_ahead)(const void *mapped, uint64_t bytes); /* begin to read any part of a mapping */

    int (*rename)(void *context, const char *from, const char *to);
    int (*unlink)(void *context, const char *path);         /* a file, or an empty directory */
    int (*make_directory)(void *context, const char *path); /* 0 also if the directory exists */
    int (*flush_directory)(void *context, const char *path);
    int (*exists)(void *context, const char *path, bool *ret);
    /* Call `each` with every name in a directory, in any order. Nobody may change the directory meanwhile. */
    int (*list)(void *context, const char *path, void (*each)(void *each_context, const char *name),
                void *each_context);

    /* The space that this process may still use on the file system of `path`, and that file system's size.
     * EINVAL: it has no limit, or does not report one. */
    int (*space)(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes);
    /* A number that changes when the host restarts. Then written but unflushed data may be lost. */
    int (*host_boot)(void *context, uint64_t *ret);
    /* The type of the file system, such as "ext4" or "tmpfs". For messages, and to reject tmpfs. */
    int (*file_system)(void *context, const char *path, char *ret, size_t capacity);
};

/* The real disk. Static. */
const struct disk *disk_posix(void);

/* Switch off copy-on-write (btrfs) for this empty file. Then overwriting needs no new space, unless a snapshot or a
 * copy shares the old bytes. Other file systems overwrite in place anyway, or have no such attribute. */
void disk_posix_overwrite(int descriptor);

#endif
