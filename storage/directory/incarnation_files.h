/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation_files.h - the two files that say whether an incarnation may serve from a data directory (I7, I8).
 *
 * Only their existence matters. A name ends with the incarnation's cluster id, so a file has no effect on any other
 * incarnation. That lets a recovery create its file before the atomic step that changes the id.
 * Thread: any. The functions wait for the disk. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_INCARNATION_FILES_H
#define LOCKSTEP_STORAGE_DIRECTORY_INCARNATION_FILES_H

#include <stdint.h>

#include "storage/disk.h"

enum incarnation_file : uint8_t {
    INCARNATION_PROBATION, /* the incarnation was restored or recovered here, and has never accepted a command */
    INCARNATION_YIELDED,   /* the node has met another incarnation, and must not start; the text is for the operator */
};

struct incarnation_file_name {
    char text[32]; /* such as "yielded-8ad31085d77dff74" */
};

struct incarnation_file_name incarnation_file_name(enum incarnation_file file, uint64_t cluster_id);

/* Set *ret to whether the file exists. EIO, EINVAL. */
int incarnation_file_exists(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id, bool *ret);

/* Create the file durably. On a full disk it may lack its text, which is no error. EIO, ENOSPC, EINVAL. */
int incarnation_file_create(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id, const char *text);

/* Remove the file durably, if it exists. EIO, ENOSPC, EINVAL. */
int incarnation_file_remove(const struct disk *disk, const char *directory, enum incarnation_file file,
                            uint64_t cluster_id);

#endif
