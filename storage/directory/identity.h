/* SPDX-License-Identifier: Apache-2.0 */
/* identity.h - the identity of a data directory: its lock, its member id, its bootstrap record.
 * I1: the member id, 64 random bits, is durable before use.
 * I2: the bootstrap record is missing (IDENTITY_FRESH), then pending, then complete and final.
 * J14: opening rejects a locked, foreign or newer directory.
 * Files: `lock`, `identity` (a checksummed record, stored twice, replaced by rename + directory flush). Thread: loop,
 * at start. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_IDENTITY_H
#define LOCKSTEP_STORAGE_DIRECTORY_IDENTITY_H

#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"
#include "proto/log/entry.h"
#include "storage/configuration.h"
#include "storage/disk.h"

enum {
    IDENTITY_NAME_BYTES_MAX = CONFIGURATION_NAME_BYTES_MAX, /* cluster, node and machine names, with their final 0 */
};

enum identity_state { IDENTITY_FRESH = 0, IDENTITY_PENDING = 1, IDENTITY_COMPLETE = 2 };

/* The base record at index 0. Identical on all members, also on those that joined later, and in every incarnation of
 * the cluster. */
struct bootstrap_record {
    uint64_t cluster_id; /* of the first incarnation; `configuration` has the same id */
    uint64_t time_ns;    /* log time before the first entry; 0, so that no single clock sets it (M11) */
    char cluster[IDENTITY_NAME_BYTES_MAX];
    char machine[IDENTITY_NAME_BYTES_MAX];
    struct configuration configuration; /* at bootstrap */
};

struct identity {
    raft_member member_id;              /* of this directory */
    char name[IDENTITY_NAME_BYTES_MAX]; /* the node's name at its first start */
    enum identity_state state;
    struct bootstrap_record bootstrap; /* with PENDING and COMPLETE */
    /* With COMPLETE, for a member that joined later: the committed configuration that admitted this member. The node
     * finds the other members there until it has the log. Index 0 = the bootstrap record names this member. */
    struct storage_configuration joined;
    /* Without COMPLETE: this node has heard from a member of an existing cluster. */
    bool has_heard;
};

struct identity_directory;

/* Lock the directory (created if missing) and read its identity. A new directory durably gets the member id
 * `random_id`.
 * why   on error, a message for the user: the problem, the cause, and the next step
 * ELOCKED, EVERSION, ECORRUPT, EFOREIGN (another node's directory), EIO, ENOSPC, EINVAL (path, name), ENOMEM. On error,
 * nothing was changed. */
int identity_open(const struct disk *disk, const char *path, const char *name, uint64_t random_id,
                  struct identity_directory **ret, struct identity *ret_identity, char *why, size_t why_capacity);

/* Read the identity of any node's directory without changing anything. The directory stays locked until
 * identity_close().
 * ret  also set on ECORRUPT, EVERSION and EIO, so that the caller can inspect the other files; else NULL on error
 * ELOCKED, ENOTFOUND (no data directory), ECORRUPT, EVERSION, EIO, EINVAL, ENOMEM. */
int identity_look(const struct disk *disk, const char *path, struct identity_directory **ret,
                  struct identity *ret_identity, char *why, size_t why_capacity);

/* Read and check the identity as identity_open() does, but take no lock and write nothing: a node may run or start
 * meanwhile. A new or missing directory gives IDENTITY_FRESH. */
int identity_peek(const struct disk *disk, const char *path, const char *name, struct identity *ret, char *why,
                  size_t why_capacity);
void identity_close(struct identity_directory *directory); /* releases the lock; takes NULL */

/* Lock a directory that has never belonged to a node; created if missing. Only identity_store() gives the directory to
 * a node. Until then, a start rejects the directory if any file is in it.
 * EEXIST: the directory holds a node's files; ELOCKED, EIO, ENOSPC, EINVAL, ENOMEM. */
int identity_claim(const struct disk *disk, const char *path, struct identity_directory **ret, char *why,
                   size_t why_capacity);

/* Store the identity durably. EIO, ENOSPC. Asserts that no complete bootstrap record is replaced. */
int identity_store(struct identity_directory *directory, const struct identity *identity);

/* The format level at which this member joined the cluster; 0 = no cluster yet (U9). */
uint32_t identity_format_level(const struct identity *identity);

/* The base that the log's first entry follows. */
struct entry_base bootstrap_record_base(const struct bootstrap_record *record);

/* The bootstrap record as bytes, for frames and files: little-endian, versioned, checksummed. */
enum { BOOTSTRAP_RECORD_BYTES_MAX = 32 + 2 * IDENTITY_NAME_BYTES_MAX + CONFIGURATION_BYTES_MAX };
uint32_t bootstrap_record_write(const struct bootstrap_record *record, uint8_t to[BOOTSTRAP_RECORD_BYTES_MAX]);
int bootstrap_record_read(const uint8_t *at, uint32_t bytes, struct bootstrap_record *ret); /* ECORRUPT, EVERSION */
/* After a read that did not return ECORRUPT: the version of the part that this build cannot read; 0 = none. */
uint32_t bootstrap_record_unread_version(const uint8_t *at);

#endif
