/* SPDX-License-Identifier: Apache-2.0 */
/* fetch.h - makes a backup of a running cluster, by asking its members for one part after the other.
 * A member keeps no state for a backup, and all members have the same committed log. So a backup continues at another
 * member when its member fails. Only a snapshot has to come from a single member.
 * Thread: the caller's. Waits for the cluster and the disk; allocates. Every answer is checked. */
#ifndef LOCKSTEP_STORAGE_BACKUP_FETCH_H
#define LOCKSTEP_STORAGE_BACKUP_FETCH_H

#include "base/buffer.h"
#include "storage/backup/backup.h"

/* An answer ends with the first chunk that reaches this size. */
enum { BACKUP_ANSWER_BYTES = 1 << 20 };

/* BackupPart, BackupRequest and BackupResponse in admin.proto describe these three types. */
enum backup_part {
    BACKUP_NEWEST = 1,
    BACKUP_HEAD,
    BACKUP_SNAPSHOT,
    BACKUP_ENTRIES,
    BACKUP_FILE,
    BACKUP_DONE,
    BACKUP_PAIRS
};

struct backup_request {
    enum backup_part part;
    bool is_continuous, is_stale, wants_snapshot;
    uint32_t checksum;
    uint64_t cluster_id;
    raft_index index, last;
    uint64_t offset, age_ms;
    struct version_id sha256;
    size_t cursor_bytes;
    uint8_t cursor[LSM_CURSOR_BYTES_MAX];
};

/* Whether the request asks where the log ends. Its answer establishes the cluster id for all further requests. */
static inline bool backup_is_first_request(const struct backup_request *request)
{
    return request->part == BACKUP_NEWEST && request->index == 0;
}

struct backup_answer {
    uint64_t cluster_id;
    raft_index index;
    uint64_t total_bytes;
    uint32_t chunk_bytes;
    const uint8_t *bytes; /* valid until the next request */
    size_t count;
    uint64_t time_ns;    /* M11: the majority's time; 0 = not known */
    raft_index base_min; /* NEWEST: a replay from an earlier snapshot may not lead to the cluster's state (D9) */
};

/* The connection to a cluster. */
struct backup_client {
    void *context;
    /* Ask the members until one gives the part. EGONE: no member has the part. Any other error comes with `why`. */
    int (*ask)(void *context, const struct backup_request *request, struct backup_answer *ret, char *why,
               size_t why_capacity);
    uint64_t (*now_ns)(void);  /* monotonic */
    uint64_t (*wall_ns)(void); /* since 1970 */
    /* Reports how much of the snapshot, with its pairs, and of the log has arrived. May be NULL. */
    void (*progress)(void *context, const struct backup_summary *summary, uint64_t snapshot_bytes);
};

/* A backup of one cluster, between its requests. The caller sets the first four fields. */
struct backup_fetch {
    const struct backup_client *client;
    bool is_continuous;
    char *why; /* gets a message for the user after each error */
    size_t why_capacity;
    uint64_t cluster_id; /* this field and the next five: of the last backup_fetch_newest() */
    raft_index newest, base_min;
    uint64_t asked_ns, time_ns;
    uint64_t state_bytes; /* the size of the member's stored state; 0 = not known */
    bool wants_snapshot;  /* a member that has no head that is new enough shall take a snapshot */
    bool is_base;         /* the caller stores the log after this backup, and checks where that ends */
};

/* Errors of all functions: those of `ask`; EFOREIGN: the cluster has a different id now; EPROTO, EVERSION: an answer
 * cannot be used; ENOMEM. */

/* BK1: learn an index that includes every command which was acknowledged before the call.
 * is_stale  take the asked member's commit index instead, which needs no leader */
int backup_fetch_newest(struct backup_fetch *fetch, bool is_stale);

/* BK9: wait until a member has applied the log up to fetch->newest, and raise that index to include the skips of those
 * commands. */
int backup_fetch_await_applied(struct backup_fetch *fetch);

/* Get the head of a backup that ends with a member's newest snapshot, which must reach `index_min`.
 * EVERSION: this release could not restore that snapshot. */
int backup_fetch_head(struct backup_fetch *fetch, raft_index index_min, struct backup_head *ret);

/* Append whole, checked log entries to `to`, from the entry after *base on, and move *base. Ends at entry `last`, or
 * when `to` has bytes_max. ECORRUPT: the cluster's log does not follow *base. */
int backup_fetch_entries(struct backup_fetch *fetch, struct entry_base *base, raft_index last, size_t bytes_max,
                         struct buffer *to);

/* Get a version's file. The caller frees ret->bytes. */
int backup_fetch_file(struct backup_fetch *fetch, const struct version_id *id, struct version_file *ret);

/* Write the backup that has this head. Also returns the errors of a backup_writer.
 * EGONE: the snapshot was replaced or taken back meanwhile; start over with a new head.
 * EVERSION: this release could not restore the backup. */
int backup_fetch_whole(struct backup_fetch *fetch, const struct backup_head *head, const struct backup_target *target,
                       struct backup_summary *ret);

/* Tell the cluster that the backup is durable up to fetch->newest. A failure only leaves `status` outdated. */
void backup_fetch_done(struct backup_fetch *fetch);

/* Run all steps of a single backup. If the snapshot is replaced, a backup to a file is retried a few times. */
int backup_fetch_create(struct backup_fetch *fetch, bool is_stale, const struct backup_target *target,
                        struct backup_summary *ret);

#endif
