/* SPDX-License-Identifier: Apache-2.0 */
/* problems.h - the table of everything that can be wrong with a member. Constant data. Thread: any. */
#ifndef LOCKSTEP_SERVER_NODE_PROBLEMS_H
#define LOCKSTEP_SERVER_NODE_PROBLEMS_H

#include <stdint.h>

enum problem_level { LEVEL_OK, LEVEL_INFO, LEVEL_WARN, LEVEL_BAD };
extern const char *const problem_level_names[LEVEL_BAD + 1]; /* "ok", "info", "warn", "bad" */

enum { PROBLEM_NAME_BYTES_MAX = 32 }; /* of a code, with the final 0 */

/* An incident that the node has repaired automatically is shown for an hour, so that an operator notices it. */
#define PROBLEM_INCIDENT_NS UINT64_C(3600000000000)

/* One row for each level of a code. These numbers may change: reports carry the code's text and the level. */
enum problem_code {
    PROBLEM_MAY_BE_COPY,
    PROBLEM_NO_LEADER,
    PROBLEM_MEMBER_UNREACHABLE,
    PROBLEM_NETWORK_PARTITION,
    PROBLEM_NOT_BOOTSTRAPPED,
    PROBLEM_NOT_ADMITTED,
    PROBLEM_REPAIRING,
    PROBLEM_DISK_FULL,
    PROBLEM_DISK_STALLED,
    PROBLEM_DISK_LOW,
    PROBLEM_DISK_SLOW,
    PROBLEM_DISK_CORRUPT,
    PROBLEM_APPLY_LAG_HIGH,
    PROBLEM_SNAPSHOT_INSTALL_FAILED,
    PROBLEM_MACHINE_STALLED,
    PROBLEM_MACHINE_HALTED,
    PROBLEM_MACHINE_DEGRADED,
    PROBLEM_IMPORT_OPEN,
    PROBLEM_BAD_RELEASE,
    PROBLEM_SKIP_IN_DOUBT,
    PROBLEM_STATE_DIVERGED,
    PROBLEM_STATES_DISAGREE,
    PROBLEM_REPLIES_DISAGREE,
    PROBLEM_ADDRESS_DIFFERS,
    PROBLEM_CLOCK_SKEW,
    PROBLEM_LOG_TIME_AHEAD,
    PROBLEM_CERTIFICATE_EXPIRING,
    PROBLEM_TLS_OPTIONAL,
    PROBLEM_CRL_OUTDATED,
    PROBLEM_PEER_UNKNOWN,
    PROBLEM_SPLIT_BRAIN,
    PROBLEM_CLIENT_LIMIT_NEAR,
    PROBLEM_KEY_RETENTION_INHERITED,
    PROBLEM_KEY_SHARE_NEAR,
    PROBLEM_KEYS_REJECTED,
    PROBLEM_UPGRADE_OPEN,
    PROBLEM_BUILD_DIFFERS,
    PROBLEM_BUILD_TOO_OLD,
    PROBLEM_NEEDS_SNAPSHOT,
    PROBLEM_MEMORY_LOW,
    PROBLEM_REPLAY_DIFFERS,
    PROBLEM_OUT_OF_MEMORY,
    PROBLEM_QUOTA_NEAR,
    PROBLEM_QUOTA_REACHED,
    PROBLEM_CALLS_FAULTING,
    PROBLEM_BUDGET_NEAR,
    PROBLEM_CALLS_REJECTED,
    PROBLEM_QUERIES_DELAY_COMMANDS,
    PROBLEM_EVENTS_TOO_LARGE,
    PROBLEM_JOBS_FAILED,
    PROBLEM_JOBS_STUCK,
    PROBLEM_MESSAGES_STUCK,
    PROBLEM_SHARD_FENCED,
    PROBLEM_SHARD_REJOINING,
    PROBLEM_SHARD_STUCK,
    PROBLEM_TIMERS_LATE,
    PROBLEM_BACKFILL_STUCK,
    PROBLEM_DEAD_LETTERS,
    PROBLEM_ENTITIES_STOPPED,
    PROBLEM_SETTINGS_CHANGING,
    PROBLEM_SETTINGS_DIFFER,
    PROBLEM_RELOAD_FAILED,
    PROBLEM_BACKUP_STALLED,
    PROBLEM_STOP_WAITS,
    PROBLEM_READ_ONLY,
    PROBLEM_CODES,
    PROBLEM_OF_NEWER_BUILD = PROBLEM_CODES, /* any reported problem that has no row here */
    PROBLEM_ROWS
};

/* What a member with a problem cannot do. A member with any of these effects is not ready. */
enum problem_effect {
    PROBLEM_STOPS_LOG = 1,     /* store entries and vote: the member is not present */
    PROBLEM_STOPS_MACHINE = 2, /* apply commands: as the leader, the member could answer no client */
};

/* In `sentence`, `advice` and `command`, the word NODE stands for the member's name. No text has line breaks. */
struct problem_kind {
    const char *code; /* "disk_space" */
    enum problem_level level;
    unsigned effects; /* enum problem_effect */
    const char *cell; /* at most 16 bytes, for a table of nodes: "disk full" */
    const char *advice;
    char command[40]; /* "" = none */
    /* For `lockstep explain`. Only the lowest level of a code has these texts, and they cover all its levels. */
    const char *sentence, *meaning, *by_itself, *to_do;
};
extern const struct problem_kind problem_kinds[PROBLEM_ROWS];

/* The row of a code at a level, or PROBLEM_OF_NEWER_BUILD. */
enum problem_code problem_find(const char *name, enum problem_level level);

#endif
