/* SPDX-License-Identifier: Apache-2.0 */
/* record_file.h - small files with a single record that is always replaced as a whole: identity, boot, an empty
 * journal. After a crash at any instruction, the file holds the old record or the new record.
 * A file can store its record twice, on separate pages, so that a corrupt page does not lose the record. Both copies
 * are flushed before the file gets its name, so both are always equally new. Thread: any. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_RECORD_FILE_H
#define LOCKSTEP_STORAGE_DIRECTORY_RECORD_FILE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "storage/disk.h"

enum {
    RECORD_FILE_BYTES_MAX = 48 << 10, /* of a record */
    RECORD_FILE_PAGE_BYTES = 4096,    /* each copy fills whole pages, with zeros after the record */
    STORAGE_PATH_BYTES_MAX = 1024,    /* with the final 0 */
};

/* Write directory/name. EINVAL: longer than STORAGE_PATH_BYTES_MAX; `to` is "" then. */
int storage_path(char to[STORAGE_PATH_BYTES_MAX], const char *directory, const char *name);
/* Check that there is no file directory/name. EEXIST: the file is there. EIO, EINVAL. */
int storage_file_absent(const struct disk *disk, const char *directory, const char *name);
/* Durably remove directory/name, if it exists. EIO, ENOSPC, EINVAL. */
int storage_file_remove(const struct disk *disk, const char *directory, const char *name);

/* The checksum of a stored record: it covers all bytes after the first two words, the magic and the checksum itself. */
uint32_t storage_record_crc(const void *record, size_t bytes);

/* Read a file with two copies of its record, and use the first good copy. The file and its name are flushed, and its
 * cached pages dropped, before the read; so the result is certainly on the disk (J3).
 * parse      reads the record at `at`, where `capacity` bytes are readable. ECORRUPT: try the other copy. Any other
 *            result is returned to the caller.
 * ret_alike  whether both copies are equal. If not, replace the file, before the good copy is corrupted, too
 * ENOTFOUND: no such file. ECORRUPT: both copies are corrupt. EIO, EINVAL. */
int record_file_read(const struct disk *disk, const char *directory, const char *name,
                     int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context, bool *ret_alike);

/* Flush the parent directory, which holds this directory's name. 0 also if the parent is not readable (EINVAL), because
 * then somebody else created this directory. EIO, ENOSPC */
int storage_name_flush(const struct disk *disk, const char *directory);

/* Replace directory/name durably: write name.new, flush, rename, flush the directory.
 * copies  of the record in the file: 2, or 1 for the first page of a file whose other pages are overwritten often
 * EIO, ENOSPC, EINVAL */
int record_file_replace(const struct disk *disk, const char *directory, const char *name, const void *bytes,
                        size_t count, int copies);

/* Replace a record with one of the same size, in place, which needs no free space. It is as safe against a crash as
 * record_file_replace(), but a crash can leave one copy old or torn. So use it only for a file that every start
 * rewrites. parse, context: as for record_file_read(). ENOSPC, also if there is no file of that size; EIO, EINVAL. */
int record_file_overwrite(const struct disk *disk, const char *directory, const char *name, const void *bytes,
                          size_t count, int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context);

#endif
