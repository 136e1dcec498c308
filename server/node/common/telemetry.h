/* SPDX-License-Identifier: Apache-2.0 */
/* telemetry.h - data that modules record for operators: the event log, latency histograms, and facts about the host.
 * health/ reads all of it. Recording calls no other module, requests no loop iteration and draws no random number,
 * so it cannot change the course of a simulation.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_COMMON_TELEMETRY_H
#define LOCKSTEP_SERVER_NODE_COMMON_TELEMETRY_H

#include "base/histogram.h"
#include "server/node/node.h"

struct common;

/* --- the event log: the newest events of the cluster, in memory only --- */

enum { EVENT_LOG_MAX = 32 };

struct logged_event {
    uint64_t seq, age_ms; /* seq counts from 1 in each process */
    enum problem_level level;
    char node[IDENTITY_NAME_BYTES_MAX]; /* "" = the whole cluster */
    char text[NODE_WARNING_BYTES];      /* a whole sentence that names the node */
};

/* Note an event as a whole sentence. name: of the member that the event is about; "" = the whole cluster. */
void node_event_log_add(struct common *common, enum problem_level level, const char *name, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Copy the events, the newest first. Returns their number. */
uint32_t node_event_log_read(const struct common *common, struct logged_event ret[EVENT_LOG_MAX]);

/* --- the host --- */

/* The settings that must be equal on all nodes. Reports carry a digest of each, so a new setting goes to the end.
 * Not here: the settings that the peer handshake compares (cluster, machine, durability, leases), those that the log
 * decides (sessions, members, the smallest ring), and those that describe a host (paths, memory, disk, timeouts of its
 * state machine). */
enum equal_setting {
    EQUAL_ACCESS,
    EQUAL_NODE_NAMES,
    EQUAL_CAS,
    EQUAL_REVOCATIONS,
    EQUAL_TLS_PEERS,
    EQUAL_TLS_CLIENTS,
    EQUAL_ELECTION_TIMEOUT,
    EQUAL_COMMAND,
    EQUAL_CLIENT_QUOTA,
    EQUAL_ON_FAULT,
    EQUAL_STUCK_AFTER,
    EQUAL_ALLOW_SHARDS,
    EQUAL_READ_ONLY,
    EQUAL_SETTINGS
};

struct equal_setting_kind {
    /* An fnmatch() pattern for the keys of `lockstep config check --show`; NULL = the content of a file. */
    const char *keys;
    const char *title; /* NULL = the key */
    bool is_reloaded;  /* with the credentials; any other setting needs a restart */
};
extern const struct equal_setting_kind equal_setting_kinds[EQUAL_SETTINGS];

/* By enum equal_setting; 0 = not known, and equal to everything. */
struct setting_digests {
    uint64_t of[16];
};
static_assert(EQUAL_SETTINGS <= 16, "each setting has a digest");

/* How long ago the newest backup began, and the newest one that is continuous; 0 = none is known. */
struct backup_ages {
    uint64_t newest_ms, continuous_ms;
};

struct disk_space {
    uint64_t free_bytes, size_bytes;
};

enum { NODE_RELOADS = 2 }; /* the configuration file, and the files of [tls] */

/* The facts that only the process around a node can find out. 0 or "" = not known, or there is none. */
struct node_host {
    char monitor[64];                            /* listen_monitor; "" = none, or too long */
    uint64_t started_ns;                         /* of the process, by the wall clock */
    struct disk_space data, journal;             /* journal: only with a journal_dir */
    uint64_t memory_bytes, machine_memory_bytes; /* resident */
    uint64_t machine_allocated_bytes;            /* that runner.memory limits */
    uint64_t memory_bytes_max;                   /* of the host, or of the node's control group */
    uint64_t cpu_ns, machine_cpu_ns;             /* since the start; of all processes that ran a machine */
    uint32_t connections, connections_max;       /* of clients */
    uint32_t descriptors, descriptors_max;
    int64_t backup_s; /* when the newest backup was made at this node, before this process began */
    bool backup_is_continuous;
    uint64_t log_lines_dropped;
    struct setting_digests settings;
    char refused[NODE_RELOADS][NODE_WARNING_BYTES]; /* a line for node_warn() while a reload is refused */
};

/* The server calls this once per second. The simulator supplies synthetic values. */
void node_host_set(struct node *node, const struct node_host *host);
const struct node_host *node_host_of(const struct node *node);

/* --- durations --- */

/* The stages of a command on the leader. DURABLE refers to the leader's own disk, and may be reached last. */
enum node_stage {
    NODE_STAGE_SEALED,
    NODE_STAGE_DURABLE,
    NODE_STAGE_COMMITTED,
    NODE_STAGE_APPLIED,
    NODE_STAGE_ANSWERED,
    NODE_STAGES
};

/* Since the node was opened. */
struct node_durations {
    struct histogram commit[NODE_STAGES]; /* each command counts with the time of its entry's first command */
    struct histogram flush;               /* added by the journal's thread */
    struct histogram snapshot;            /* added by the thread "snapshots" */
    struct histogram query;
};
/* Thread: any. */
struct node_durations *node_durations_of(struct node *node);

/* This leader has sealed the entry `base`, with `count` commands. The first of them came at came_ns. */
void node_stages_begin(struct common *common, struct entry_base base, uint32_t count, uint64_t came_ns);
/* Leadership has ended, so the sealed entries are followed no further. */
void node_stages_forget(struct common *common);

struct stage_progress {
    raft_index durable, committed;
    log_position applied, unanswered; /* unanswered: the first command that has no answer yet */
};

/* Note the stages that the sealed entries have reached. */
void node_stages_advance(struct common *common, struct stage_progress progress);

#endif
