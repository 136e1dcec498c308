/* SPDX-License-Identifier: Apache-2.0 */
/* time_file.h - the file in a data directory that records when a continuous backup last reported to the cluster.
 * Every member has one, so that it keeps the log for that backup after a restart. Thread: any. */
#ifndef LOCKSTEP_STORAGE_BACKUP_TIME_FILE_H
#define LOCKSTEP_STORAGE_BACKUP_TIME_FILE_H

#include <stdint.h>

#include "storage/disk.h"

#define BACKUP_TIME_FILE_NAME "continuous-backup"

/* Read the time, in milliseconds since 1970. ENOTFOUND: this node knows of no continuous backup. After any other error
 * there may be one. */
int backup_time_file_read(const struct disk *disk, const char *directory, uint64_t *ret_time_ms);

/* Replace the file durably. After an error or a crash, it has either the old or the new time. EIO, ENOSPC, EINVAL. */
int backup_time_file_write(const struct disk *disk, const char *directory, uint64_t time_ms);

#endif
