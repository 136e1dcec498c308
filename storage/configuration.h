/* SPDX-License-Identifier: Apache-2.0 */
/* configuration.h - the members of the group, their roles, and the settings that all members agreed on at the cluster's
 * bootstrap. The same bytes are the body of a configuration entry, a part of the bootstrap record, and a row in
 * data.mdb.
 *   - A configuration is in force from the moment when its entry is appended until the next configuration (R6). The
 *     bootstrap record holds the configuration of index 0.
 *   - While a configuration is joint, decisions need two majorities: of the voters before the change, and of those
 *     after it.
 * Pure functions; any thread. configuration_read() treats its input as untrusted: a configuration that it returns
 * fulfils configuration_valid(). */
#ifndef LOCKSTEP_STORAGE_CONFIGURATION_H
#define LOCKSTEP_STORAGE_CONFIGURATION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"
#include "storage/machine_change.h"

enum {
    CONFIGURATION_NAME_BYTES_MAX = 64, /* with the final 0 */
    CONFIGURATION_ADDRESS_BYTES_MAX = 272,
    CONFIGURATION_SECRET_BYTES = 32,
    CONFIGURATION_REMOVED_MAX = 32,
};

/* An upgrade sets KEY_RETENTION_S_INHERITED. Like any retention below the expiry of sessions, it stands for that expiry,
 * which is what version 0.5 guaranteed. */
enum { KEY_RETENTION_S_INHERITED = 1, KEY_RETENTION_S_DEFAULT = 600, KEY_RETENTION_S_MAX = 3600 };

enum durability_level { DURABILITY_LEVEL_FSYNC = 1, DURABILITY_LEVEL_OS = 2 };

/* The same numbers as in the core (raft/raft.h). A configuration with any of the last three roles is joint. */
enum configuration_role {
    CONFIGURATION_VOTER = 1,
    CONFIGURATION_LEARNER = 2,  /* receives the log, never votes */
    CONFIGURATION_INCOMING = 3, /* a voter only after the change */
    CONFIGURATION_OUTGOING = 4, /* a voter only before the change, then a learner */
    CONFIGURATION_LEAVING = 5,  /* a voter only before the change, then removed */
};

struct configuration_member {
    raft_member id;
    uint8_t role;                                 /* enum configuration_role */
    uint8_t priority;                             /* members with a higher priority are preferred as leader */
    char name[CONFIGURATION_NAME_BYTES_MAX];      /* for display; members are told apart by id */
    char client[CONFIGURATION_ADDRESS_BYTES_MAX]; /* HOST:PORT, as told to clients */
    char peer[CONFIGURATION_ADDRESS_BYTES_MAX];   /* HOST:PORT */
};

/* The values that a state machine gets from the cluster (struct lockstep_host). They never change (H12). */
struct machine_constants {
    uint64_t first_quota_bytes;
    uint8_t secret[CONFIGURATION_SECRET_BYTES]; /* never shown; independent of the cluster's id */
    /* The time of the bootstrap in seconds since 1970, at most UINT32_MAX; 0 = bootstrapped below level 600. */
    uint64_t bootstrap_s;
};

/* The quota that the leader has lowered for lack of disk space (J11). A command in a later entry changes the state's
 * quota, so the record holds both before and after that command. Any other quota was set by an operator, and makes the
 * record void. All zero = there is no record. */
struct quota_record {
    uint64_t wanted_bytes; /* the quota that returns when the disks have space */
    uint64_t before_bytes, after_bytes;
};

struct configuration {
    /* R10: a leader appends no larger entry, and no more uncommitted bytes in total. The ring of each member is at
     * least four times as large. This limit never decreases. */
    uint64_t uncommitted_bytes_max;
    uint32_t level; /* enum durability_level */
    /* E10: limits of sessions and idempotency keys. They never change in a group, so all replicas decide alike. */
    uint32_t session_window, sessions_max, session_replies_bytes, session_expiry_ms, keys_max;
    /* E11: how long an ordinary idempotency key is guaranteed. 0 = keys work as in version 0.5, without dates and
     * shares. No later configuration goes back to 0. */
    uint32_t key_retention_s;
    struct machine_constants constants;
    /* The cluster of these members. Each `recover` or `backup restore` begins a new incarnation of the cluster, with a
     * new cluster id and the next incarnation number. Incarnation 1 began at the cluster's bootstrap. */
    uint64_t cluster_id;
    uint32_t incarnation;
    /* When this incarnation began, by the clock of its first node, and later than the one that it continues (I7). 0 for
     * the first incarnation. One that began without configuration_can_record_incarnation_time() has 0 until its upgrade
     * is finalized, and then that time. */
    uint64_t incarnation_ns;
    uint32_t format_level; /* selects the formats that members write (U9) */
    uint32_t member_count;
    struct configuration_member members[RAFT_MEMBERS_MAX];
    /* Names of former members that no current member uses, newest first (I4). */
    uint32_t removed_count;
    char removed[CONFIGURATION_REMOVED_MAX][CONFIGURATION_NAME_BYTES_MAX];
    struct machine_record machine;
    struct quota_record quota; /* only if configuration_can_record_quota() */
};

/* The configuration of the entry at this index. */
struct storage_configuration {
    raft_index index;
    struct configuration configuration;
};

/* Whether `a` is newer than `b`: `a` has a higher incarnation, or the same incarnation and a higher index. The
 * incarnation has to count first: a member that began a new incarnation may know a configuration of the old incarnation
 * whose index is higher than any index in its log. */
bool configuration_is_newer(const struct storage_configuration *a, const struct storage_configuration *b);

/* Whether the configuration fulfils these rules: 1 to RAFT_MEMBERS_MAX members with known roles and different ids, none
 * of them 0; a voter before the change, and a voter after; printable, non-empty names and addresses; a
 * known level; cluster id and incarnation both set or both 0; no quota record, or one with quotas from 1 to the wanted
 * one. Names may repeat: a replaced node and its replacement have the same name. */
bool configuration_valid(const struct configuration *configuration);
/* Whether the configuration's format level has the time of the bootstrap. Only the bootstrap may set that time. */
bool configuration_can_record_bootstrap_time(const struct configuration *configuration);
/* Whether the configuration's format level has the quota record. */
bool configuration_can_record_quota(const struct configuration *configuration);
/* Whether the configuration's format level has the key retention. */
bool configuration_can_record_key_retention(const struct configuration *configuration);
bool configuration_can_record_direction(const struct configuration *c); /* machine_change.has_gone_back */
bool configuration_can_record_incarnation_time(const struct configuration *configuration);
bool configuration_is_joint(const struct configuration *configuration);
/* Turn a joint configuration into the configuration that follows it. Any other configuration stays as it is. */
void configuration_end_joint(struct configuration *joint);

/* Whether a name or an address is printable, not empty, and ends with a 0 within its capacity. */
bool configuration_text_valid(const char *text, size_t capacity);
/* Copy a stored text. All bytes after its end must be 0, so that equal records have equal bytes. */
bool configuration_text_read(const void *at, size_t capacity, char *to);

/* The member with this id; NULL = none. */
const struct configuration_member *configuration_find(const struct configuration *configuration, raft_member id);
bool configuration_has_name(const struct configuration *configuration, const char *name);
bool configuration_has_removed(const struct configuration *configuration, const char *name);
/* Set the removed names of `next`, which follows `before`. If there are too many, the oldest are forgotten. */
void configuration_removed_update(struct configuration *next, const struct configuration *before);

enum {
    CONFIGURATION_BYTES_MIN = 112 + 16 + 64 + 272 + 272 + offsetof(struct machine_record, skipped),
    CONFIGURATION_BYTES_MAX = 112 + RAFT_MEMBERS_MAX * (16 + 64 + 272 + 272) + CONFIGURATION_REMOVED_MAX * 64 +
                              sizeof(struct machine_record) + sizeof(struct quota_record) + sizeof(uint64_t),
};
/* Write as bytes: little-endian, versioned, checksummed, a multiple of 8 long. Asserts that the configuration is
 * valid. */
uint32_t configuration_write(const struct configuration *configuration, uint8_t to[CONFIGURATION_BYTES_MAX]);
/* ECORRUPT: corrupt, or not a valid configuration; EVERSION: another layout, or a newer level (U9). */
int configuration_read(const uint8_t *at, uint64_t bytes, struct configuration *ret);
/* After a read that did not return ECORRUPT: the version or level that this build cannot read; 0 = there is none. */
uint32_t configuration_unread_version(const uint8_t *at);

#endif
