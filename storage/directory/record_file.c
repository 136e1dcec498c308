/* SPDX-License-Identifier: Apache-2.0 */
/* record_file.c - reads and atomically replaces small files that hold one record, such as `identity` and `boot`.
 *
 * A member cannot start without these records, so they are protected in two ways. Replacing the file by rename
 * protects against a crash during the write. A second copy in the second half of the file protects
 * against a page that goes bad later, or the loss of the file's end. */
#include "storage/directory/record_file.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"

int storage_path(char to[STORAGE_PATH_BYTES_MAX], const char *directory, const char *name)
{
    int bytes = snprintf(to, STORAGE_PATH_BYTES_MAX, "%s/%s", directory, name);
    if (bytes > 0 && bytes < STORAGE_PATH_BYTES_MAX) return 0;
    to[0] = '\0';
    return LOCKSTEP_EINVAL;
}

int storage_file_absent(const struct disk *disk, const char *directory, const char *name)
{
    char path[STORAGE_PATH_BYTES_MAX];
    bool there = false;
    int rc = storage_path(path, directory, name);
    if (rc == 0) rc = disk->exists(disk->context, path, &there);
    return rc == 0 && there ? LOCKSTEP_EEXIST : rc;
}

int storage_file_remove(const struct disk *disk, const char *directory, const char *name)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory, name);
    if (rc == 0) rc = disk->unlink(disk->context, path);
    if (rc == 0 || rc == LOCKSTEP_ENOTFOUND) rc = disk->flush_directory(disk->context, directory);
    return rc;
}

uint32_t storage_record_crc(const void *record, size_t bytes)
{
    return crc32c((const uint8_t *)record + 8, bytes - 8);
}

/* Read one copy of the record, and compute a checksum to compare the copies by. parse: NULL = do not parse. */
static int copy_read(const struct disk *disk, struct disk_file *file, uint64_t from, uint64_t bytes,
                     int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context, uint32_t *ret_sum)
{
    uint8_t copy[RECORD_FILE_BYTES_MAX];
    size_t count = 0;
    if (bytes > sizeof copy) return LOCKSTEP_ECORRUPT;

    int rc = disk->pread(file, copy, (size_t)bytes, from, &count);
    if (rc != 0) return rc;

    *ret_sum = crc32c(copy, count);
    return parse != NULL ? parse(context, copy, count) : 0;
}

static bool is_unreadable(int rc)
{
    return rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO;
}

/* Parse the first readable copy of the record. *ret_alike is set to whether both copies are readable and equal. */
static int copies_read(const struct disk *disk, struct disk_file *file, uint64_t size,
                       int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context, bool *ret_alike)
{
    uint32_t sum = 0, other_sum = 0;

    /* Read the second copy even if the first is good, to detect corruption while it can still be repaired. */
    int rc = copy_read(disk, file, 0, size / 2, parse, context, &sum);
    int other = copy_read(disk, file, size / 2, size / 2, is_unreadable(rc) ? parse : NULL, context, &other_sum);
    *ret_alike = !is_unreadable(rc) && !is_unreadable(other) && sum == other_sum;
    if (!is_unreadable(rc)) return rc;
    if (other != LOCKSTEP_ECORRUPT) return other;

    /* In a truncated file, the first copy extends past the middle. */
    return copy_read(disk, file, 0, MIN(size, RECORD_FILE_BYTES_MAX), parse, context, &sum);
}

int record_file_read(const struct disk *disk, const char *directory, const char *name,
                     int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context, bool *ret_alike)
{
    char path[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(path, directory, name);
    if (rc != 0) return rc;

    struct disk_file *file = NULL;
    rc = disk->open(disk->context, path, DISK_READ_ONLY, &file);
    if (rc != 0) return rc;

    uint64_t size = 0;
    rc = disk->flush(file, true);
    /* Flush the name, too: the process that renamed the file may have died before it flushed the directory. */
    if (rc == 0) rc = disk->flush_directory(disk->context, directory);
    if (rc == 0) rc = disk->drop_cache(file);
    if (rc == 0) rc = disk->size(file, &size);
    if (rc == 0) rc = copies_read(disk, file, size, parse, context, ret_alike);

    disk->close(file);
    return rc;
}

int storage_name_flush(const struct disk *disk, const char *directory)
{
    char above[STORAGE_PATH_BYTES_MAX];
    int rc = storage_path(above, directory, "..");
    if (rc == 0) rc = disk->flush_directory(disk->context, above);
    return rc == LOCKSTEP_EINVAL ? 0 : rc;
}

int record_file_replace(const struct disk *disk, const char *directory, const char *name, const void *bytes,
                        size_t count, int copies)
{
    static uint8_t zeros[RECORD_FILE_PAGE_BYTES]; /* never written */
    lk_assert(count <= RECORD_FILE_BYTES_MAX);
    lk_assert(copies == 1 || copies == 2);

    char path[STORAGE_PATH_BYTES_MAX], path_new[STORAGE_PATH_BYTES_MAX], name_new[64];
    int rc = storage_path(path, directory, name);
    if (rc != 0) return rc;
    int name_bytes = snprintf(name_new, sizeof name_new, "%s.new", name);
    lk_assert(name_bytes > 0 && name_bytes < (int)sizeof name_new);
    rc = storage_path(path_new, directory, name_new);
    if (rc != 0) return rc;

    struct disk_file *file = NULL;

    /* A crash may have left this file. After a crash during a rename, it may even be a second name of the record
     * itself. So remove it, and never write to it. */
    rc = disk->unlink(disk->context, path_new);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) return rc;

    rc = disk->open(disk->context, path_new, DISK_CREATE | DISK_EXCLUSIVE | DISK_OVERWRITTEN, &file);
    if (rc != 0) return rc;

    const struct iovec record = {.iov_base = (void *)(uintptr_t)bytes, .iov_len = count};
    size_t padding_bytes = (RECORD_FILE_PAGE_BYTES - count % RECORD_FILE_PAGE_BYTES) % RECORD_FILE_PAGE_BYTES;
    const struct iovec padding = {.iov_base = zeros, .iov_len = padding_bytes};
    const struct iovec parts[] = {record, padding, record, padding};

    /* Flush before the rename, or a crash could leave the name pointing to an incomplete file. */
    rc = disk->pwritev(file, parts, 2 * copies, 0);
    if (rc == 0) rc = disk->flush(file, true);
    if (rc == 0) rc = disk->rename(disk->context, path_new, path);
    if (rc == 0) rc = disk->flush_directory(disk->context, directory);
    disk->close(file);
    return rc;
}

/* Overwrite both copies, beginning with the one that a reader would not use. One is then intact at every moment. */
static int copies_overwrite(const struct disk *disk, struct disk_file *file, const struct iovec *record,
                            bool is_first_intact)
{
    const uint64_t used_offset = is_first_intact ? 0 : record->iov_len;
    const uint64_t spare_offset = record->iov_len - used_offset;

    int rc = disk->pwritev(file, record, 1, spare_offset);
    if (rc == 0) rc = disk->flush(file, false);
    if (rc == 0) rc = disk->pwritev(file, record, 1, used_offset);
    if (rc == 0) rc = disk->flush(file, false);
    return rc;
}

int record_file_overwrite(const struct disk *disk, const char *directory, const char *name, const void *bytes,
                          size_t count, int (*parse)(void *context, const uint8_t *at, size_t capacity), void *context)
{
    lk_assert(count % RECORD_FILE_PAGE_BYTES == 0);

    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = NULL;
    uint64_t size = 0;

    int rc = storage_path(path, directory, name);
    if (rc == 0) rc = disk->open(disk->context, path, 0, &file);
    if (rc == 0) rc = disk->size(file, &size);
    if (rc == LOCKSTEP_ENOTFOUND || (rc == 0 && size != 2 * count)) rc = LOCKSTEP_ENOSPC;

    /* An earlier attempt may have left a name or a copy that is only in the cache. */
    if (rc == 0) rc = disk->flush_directory(disk->context, directory);
    if (rc == 0) rc = disk->drop_cache(file);

    if (rc == 0) {
        const struct iovec record = {.iov_base = (void *)(uintptr_t)bytes, .iov_len = count};
        uint32_t sum;
        rc = copies_overwrite(disk, file, &record, copy_read(disk, file, 0, count, parse, context, &sum) == 0);
    }

    disk->close(file);
    return rc;
}
