/* SPDX-License-Identifier: Apache-2.0 */
/* follow.h - maintains a continuous backup (archive.h) of a running cluster.
 * The log is copied continuously, independently of the bases. All state is in the file names, so the process may be
 * killed at any instruction, and the next one resumes (BK2).
 * Thread: the caller's. Waits for the cluster and the disk; allocates. `why` is a message for the user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_FOLLOW_H
#define LOCKSTEP_STORAGE_BACKUP_FOLLOW_H

#include "storage/backup/archive.h"
#include "storage/backup/fetch.h"

enum follow_event {
    FOLLOW_BEGINS,  /* to copy the log, at a start or for a new incarnation */
    FOLLOW_BASE,    /* a base is complete */
    FOLLOW_GAP,     /* the members no longer have the next entries */
    FOLLOW_CORRUPT, /* a file is corrupt, or a restore would fail; what is needed is fetched again */
    FOLLOW_EXPIRED, /* old files are being removed */
};

/* The newest restore point of a sharded application, as it concerns one shard (BK8). All zero = not a shard. */
struct follow_point {
    uint64_t cluster_id; /* with the position: the newest restore point, which expiry must keep; 0 = there is none */
    log_position position;
    bool is_outdated; /* the log has commands that no restore point has, so the cluster is not told of a backup */
};

struct follow_options {
    const struct disk *disk;
    const char *directory;
    /* Separate clients, so that each can stay with its own member. `for_bases` may call backup_follow_log() during a
     * request. */
    const struct backup_client *for_log, *for_bases;
    uint64_t base_every_ns, keep_ns;
    /* A base is also due after this many bytes of log, or four times the size of a snapshot if that is more. */
    uint64_t base_after_bytes;
    bool is_single;         /* the cluster shall not expect further rounds */
    bool takes_any_cluster; /* the caller checks the owner of the directory */
    void *context;
    void (*tell)(void *context, enum follow_event event, const char *text);
    /* Called while a base is being verified, and may call backup_follow_log(). Returning false cancels the read. May
     * be NULL. */
    bool (*should_continue)(void *context);
    uint64_t (*new_writer)(void); /* a random number for the names of files, which no other host has; never 0 */
};

struct backup_follow;

/* Create and lock the directory. The options' pointers must stay valid.
 * EEXIST: the path names the subdirectory of one incarnation; ELOCKED, EINVAL, EIO, ENOSPC, ENOMEM. */
int backup_follow_open(const struct follow_options *options, struct backup_follow **ret, char *why,
                       size_t why_capacity);
void backup_follow_close(struct backup_follow *follow); /* takes NULL */

/* Back up everything that was acknowledged before the call. Retry after an error, except these, which need an operator:
 * EEXIST    the directory has the backup of another cluster
 * ECORRUPT  the cluster has lost entries that the backup has
 * EVERSION  the cluster or the directory has a format that this build does not read */
int backup_follow_log(struct backup_follow *follow, char *why, size_t why_capacity);

/* Remove a few expired files, merge some small files, and fetch a base if one is due. After an error, retry later. */
int backup_follow_maintain(struct backup_follow *follow, char *why, size_t why_capacity);

/* Whether the end of the copied log can be restored, which needs a base. */
bool backup_follow_is_whole(const struct backup_follow *follow);

/* Whether this incarnation is the current one, and can be restored to this position. */
bool backup_follow_has(const struct backup_follow *follow, uint64_t cluster_id, log_position position);
void backup_follow_set_point(struct backup_follow *follow, struct follow_point point);

#endif
