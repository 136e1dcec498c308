/* SPDX-License-Identifier: Apache-2.0 */
/* restore.h - begin a new incarnation (incarnation.h) of a cluster with a single member, from a backup or from the
 * directory of a surviving node.
 *   - The new log continues the old log. All entries that are taken over count as committed.
 *   - The bootstrap record stays, because the log's first entry follows it. New members join later, with empty
 *     directories.
 *   - The node starts on probation (I8).
 * Thread: the caller's. Waits for the disk; allocates. */
#ifndef LOCKSTEP_STORAGE_BACKUP_RESTORE_H
#define LOCKSTEP_STORAGE_BACKUP_RESTORE_H

#include <stddef.h>
#include <stdint.h>

#include "storage/backup/plan.h"
#include "storage/storage.h"

struct restore_options {
    struct storage_options storage; /* the functions below set member_id, random_id, level and bootstrap */
    const char *cluster, *node;     /* names */
    const char *client, *peer;      /* addresses of the node */
    uint64_t cluster_id, random_id; /* new random numbers */
    uint64_t time_ns;               /* the wall clock */
};

struct restore_result {
    struct bootstrap_record bootstrap;
    raft_member member_id;
    struct storage_configuration configuration; /* the only member, and the new cluster id */
    struct entry_base last;                     /* the configuration's entry */
    uint64_t missing_bytes; /* the disk space that the node may lack when it replays the backup's log; else 0 */
};

/* Make a data directory from a backup. The directory must be new, or hold no files of a node. Its identity is written
 * in the last step, so every start rejects a half-built directory. After an error, the call can be repeated.
 * EEXIST, EIO, ENOSPC, EINVAL, ENOMEM; ECORRUPT: the backup has changed since the plan was made. */
int restore_from_backup(const struct restore_options *options, struct backup_plan *backup, struct restore_result *ret,
                        char *why, size_t why_capacity);

/* Make the directory's node the only member. After an error or a crash, either nothing has changed or the new
 * incarnation has fully begun. Also accepts a directory that counts as wiped with durability "os".
 * Errors of storage_open and identity_open; EFULL: the old configuration has too many voters to add a step of the
 * change. */
int restore_from_survivor(const struct restore_options *options, struct restore_result *ret, char *why,
                          size_t why_capacity);

#endif
