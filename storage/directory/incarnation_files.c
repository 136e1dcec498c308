/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation_files.c - see incarnation_files.h. */
#include "storage/directory/incarnation_files.h"

#include <inttypes.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

struct incarnation_file_name incarnation_file_name(enum incarnation_file file, uint64_t cluster_id)
{
    struct incarnation_file_name ret = {""};
    text_append(ret.text, sizeof ret.text, "%s-%016" PRIx64, file == INCARNATION_PROBATION ? "probation" : "yielded",
                cluster_id);
    return ret;
}

int incarnation_file_exists(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id, bool *ret)
{
    const int rc = storage_file_absent(disk, directory, incarnation_file_name(file, cluster_id).text);
    if (rc != 0 && rc != LOCKSTEP_EEXIST) return rc;

    *ret = rc == LOCKSTEP_EEXIST;
    return 0;
}

int incarnation_file_create(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id, const char *text)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct disk_file *opened = nullptr;
    int rc = storage_path(path, directory, incarnation_file_name(file, cluster_id).text);
    if (rc == 0) rc = disk->open(disk->context, path, DISK_CREATE, &opened);
    if (rc != 0) return rc;

    const struct iovec part = {.iov_base = (void *)(uintptr_t)text, .iov_len = strlen(text)};
    if (part.iov_len != 0) rc = disk->pwritev(opened, &part, 1, 0);
    if (rc == 0) rc = disk->flush(opened, true);
    disk->close(opened);

    if (rc != 0 && rc != LOCKSTEP_ENOSPC) return rc;
    return disk->flush_directory(disk->context, directory);
}

int incarnation_file_remove(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id)
{
    return storage_file_remove(disk, directory, incarnation_file_name(file, cluster_id).text);
}
