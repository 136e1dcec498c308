/* SPDX-License-Identifier: Apache-2.0 */
/* forget.h - remove the files of an old member after a new member has replaced it in the same data directory.
 * This happens only at durability "memory": the node's host went down, the newest writes may be lost, and the cluster
 * has admitted the node again as a new member (server/node/membership/restarts.c). First, the identity of the new
 * member is stored, with has_old_files. This single write ends the old member; no file is touched before.
 * Thread: the opener's. Waits for the disk. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_FORGET_H
#define LOCKSTEP_STORAGE_DIRECTORY_FORGET_H

#include <stddef.h>

#include "storage/directory/identity.h"
#include "storage/log/kv.h"

/* Remove snapshots, log, journal and `boot`, then store the identity without has_old_files. After a crash before the
 * end, the next start calls this function again.
 * EIO, ENOSPC, EINVAL: has_old_files stays set, and why names the next step. */
int storage_forget(const struct disk *disk, const struct kv *kv, const char *path, struct identity_directory *directory,
                   struct identity *identity, char *why, size_t why_capacity);

#endif
