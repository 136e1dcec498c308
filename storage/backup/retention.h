/* SPDX-License-Identifier: Apache-2.0 */
/* retention.h - remembers the retention period of a continuous backup, so that a forgotten flag does not shorten it.
 *
 *   DIR/keep-SECONDS  an empty file
 *
 * The name is all the content, so the file never changes (BK2), and needs no space on a full disk. A crash or a copy
 * can leave several such files, and the longest period then counts.
 * Thread: the caller's. Waits for the disk; allocates. `why` is a message for the user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_RETENTION_H
#define LOCKSTEP_STORAGE_BACKUP_RETENTION_H

#include "base/units.h"
#include "storage/backup/archive.h"

#define RETENTION_DEFAULT_NS (7 * NS_PER_DAY)
#define RETENTION_UNKNOWN    UINT64_MAX /* as a period, it lets nothing expire */

/* Return the period for a start that names none: the recorded one, but at least the default. Without a record, it is
 * unknown if the directory has more history at the time wall_ns than the default explains, or cannot be read. */
uint64_t retention_read(const struct disk *disk, const char *directory, uint64_t wall_ns);

/* Replace the recorded period durably. It is rounded up to seconds. The caller holds the directory's lock.
 * EIO, ENOSPC, EINVAL. */
int retention_store(const struct disk *disk, const char *directory, uint64_t keep_ns, char *why, size_t why_capacity);

#endif
