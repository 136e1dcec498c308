/* SPDX-License-Identifier: Apache-2.0 */
/* hashes_file.c - see hashes_file.h. */
#include "server/node/common/hashes_file.h"

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

int node_hashes_file_check(const struct disk *disk, const char *directory, char *why, size_t why_capacity)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *file = nullptr;
    uint8_t first_byte = 0;
    size_t count = 0;

    int rc = storage_path(path, directory, "hashes");
    if (rc == 0) rc = disk->open(disk->context, path, DISK_READ_ONLY, &file);
    if (rc == 0) rc = disk->pread(file, &first_byte, sizeof first_byte, 0, &count);
    disk->close(file);
    if (rc == 0 || rc == LOCKSTEP_ENOTFOUND) return 0;

    return text_fail(rc, why, why_capacity,
                     "%s/hashes: cannot be read, so this replica may have diverged: %s; check the disk and its "
                     "permissions, or delete that file to accept this state",
                     directory, lockstep_error_text(rc));
}
