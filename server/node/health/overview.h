/* SPDX-License-Identifier: Apache-2.0 */
/* overview.h - the whole cluster as one node sees it: health, problems, members, history and events.
 * Readers only display these values, and draw no conclusions of their own. All texts but those of faults are printable ASCII. The clocks of
 * hosts differ, so every time is an age in milliseconds. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_OVERVIEW_H
#define LOCKSTEP_SERVER_NODE_OVERVIEW_H

#include "server/node/common/telemetry.h"
#include "server/node/health/profile.h"

enum {
    OVERVIEW_PROBLEMS_MAX = 64, /* the worst are kept */
    OVERVIEW_ROWS_MAX = 600,
    OVERVIEW_TEXT_BYTES = 512,
    OVERVIEW_NOBODY = RAFT_MEMBERS_MAX,
};

/* The figures that a member reports about itself; 0 = not known. This is a part of the report's wire format. */
struct overview_figures {
    char version[24], build_commit[24]; /* of the build */
    char machine_version[32];           /* of the machine that runs */
    char monitor[64];                   /* the address to which the monitor port is bound */
    uint64_t running_ms;
    uint64_t leading_ms; /* 0 = the member does not lead */
    raft_term term;
    raft_index commit, durable;
    uint64_t apply_lag_us; /* how long the oldest unapplied entry has waited */
    uint64_t disk_free_bytes, disk_total_bytes, memory_bytes;
    /* Of the last second. */
    uint32_t commands_per_second, commit_p50_us, commit_p99_us, flush_p99_us;
    struct backup_ages backups; /* node_backups_to_report() */
};

struct overview_node {
    struct node_member_options listed; /* name and addresses */
    raft_member id;                    /* 0 = not known yet */
    uint8_t member, priority;          /* member: enum configuration_role; 0 = not a member yet */
    bool is_heard;                     /* otherwise the fields from `role` on are old, or empty */
    bool is_present;                   /* the member is a voter that counts for may_fail */
    uint64_t heard_ms;                 /* the age of the last report; UINT64_MAX = none has come */
    /* To show in place of the role: the worst problem, or "catching up", "stopping"; "" = show the role. */
    const char *state;
    enum problem_level level;              /* of `state` */
    char note[TRANSPORT_REASON_BYTES_MAX]; /* about the connection, or a snapshot on its way; "" = none */
    const char *role;                      /* "leader", "candidate", "follower", "starting"; "" = not known */
    const char *path;                      /* from the leader: "memory", "tcp"; "" = none, or not known */
    raft_index applied;
    struct runner_hashes hashes;
    bool is_same;                 /* false: the member's state differs from that of others */
    enum confinement confinement; /* the sandbox of the state machine's process (X12) */
    bool allows_shards;
    struct overview_figures figures;
};

struct overview_problem {
    enum problem_code code;
    char name[PROBLEM_NAME_BYTES_MAX]; /* the code's text, also of a problem that only a newer build knows */
    enum problem_level level;
    unsigned node; /* an index into `nodes`; OVERVIEW_NOBODY = the whole cluster */
    uint64_t age_ms;
    char text[OVERVIEW_TEXT_BYTES], advice[OVERVIEW_TEXT_BYTES]; /* whole sentences; `text` names the node */
    char command[OVERVIEW_TEXT_BYTES];                           /* "" = none */
};

/* One second of the whole cluster. In the three times, 0 means that nothing was measured. */
struct overview_row {
    uint32_t commands, commit_p50_us, commit_p99_us; /* at the leader */
    uint32_t flush_p99_us;                           /* this field and the next: the highest of all members */
    uint64_t apply_lag_us;
    raft_term leader; /* the leader's term; 0 = no leader */

    /* Of this node alone. */
    uint64_t queries, rejections, expirations, faults;
    uint64_t flushed_bytes, compacted_bytes, stalled_us, sstables;
};

struct overview_wait {
    uint64_t age_ms;
    bool is_stuck; /* the wait is long enough to be a problem */
};

/* The application, as this node's state machine has it. */
struct overview_application {
    const struct application *figures;                   /* NULL = the machine has none, or has not started yet */
    struct overview_wait timers;                         /* by how much the next timer is overdue */
    struct overview_wait messages;                       /* of the oldest waiting message */
    struct overview_wait outbox, move;                   /* of a shard */
    struct overview_wait queues[APPLICATION_QUEUES_MAX]; /* of the oldest open job in each of figures->queues */

    /* Since each of figures->backfills has last advanced. Outages do not count. */
    struct overview_wait backfills[APPLICATION_BACKFILLS_MAX];
};

struct overview {
    /* BAD: commands are rejected. WARN: there is a problem above INFO. */
    enum problem_level level;
    char headline[OVERVIEW_TEXT_BYTES]; /* "Working, with a problem" */
    char sentence[OVERVIEW_TEXT_BYTES]; /* "n1 has led for 2 h. If one more node fails, commands are rejected." */
    uint32_t voters, may_fail;
    unsigned self, leader;           /* indexes into `nodes`; OVERVIEW_NOBODY = no leader */
    uint64_t leader_ms;              /* for how long the leader has led */
    uint64_t leader_changes;         /* that this process has seen; its first leader is no change */
    bool own_problems[PROBLEM_ROWS]; /* this node or the whole cluster has the problem */
    uint32_t node_count, problem_count, event_count;
    struct overview_node nodes[RAFT_MEMBERS_MAX];
    struct overview_problem problems[OVERVIEW_PROBLEMS_MAX]; /* the worst first */
    struct logged_event events[EVENT_LOG_MAX];               /* the newest first */
    struct overview_application application;
    const struct call_profile *calls;
    struct backup_ages backups;
    /* Row n, for rows_first <= n < rows_next, is rows[n % OVERVIEW_ROWS_MAX]. Each process counts from 0. */
    const struct overview_row *rows;
    uint64_t rows_first, rows_next;
};

/* Judge the cluster now. The node owns the result, which is valid until the next call or iteration. Never allocates. */
const struct overview *node_overview(struct node *node);

/* Count calls of this node's clients that have got no answer from the state machine. O(methods). */
void node_count_unserved(struct node *node, const struct profile_key *method, enum unserved_cause cause,
                         uint64_t calls);

/* The bounded resources of a node. */
enum node_queue {
    NODE_QUEUE_RING,
    NODE_QUEUE_JOURNAL,
    NODE_QUEUE_PROPOSALS,
    NODE_QUEUE_QUERIES,
    NODE_QUEUE_REPLIES,
    NODE_QUEUE_SESSIONS,
    NODE_QUEUE_CONNECTIONS,
    NODE_QUEUE_DESCRIPTORS,
    NODE_QUEUES
};
extern const char *const node_queue_names[NODE_QUEUES];

struct node_gauges {
    struct queue_use {
        uint64_t used, limit; /* used <= limit; limit 0 = not known */
        double ratio;
    } queues[NODE_QUEUES];
    uint64_t machine_call_ns; /* for how long the present call into the machine has made no progress */
};
/* The values of this moment. The node need not be operational. */
struct node_gauges node_gauges_read(const struct node *node);

#endif
