/* SPDX-License-Identifier: Apache-2.0 */
/* measures.h - what a node measures about itself, and what the node is told about its host. Reports and metrics show
 * these numbers. Consensus never depends on them, and measuring asks for no turn and no random number.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MEASURES_H
#define LOCKSTEP_SERVER_NODE_MEASURES_H

#include "base/durations.h"
#include "server/node/health/settings.h"

struct disk_space {
    uint64_t free_bytes, size_bytes;
};

enum { NODE_RELOADS = 2 }; /* the configuration file, and the files of [tls] */

/* The facts that only the process around a node can find out. 0 or "" = not known, or there is none. */
struct node_host {
    char version[24], commit[16];                /* of this build */
    char monitor[64];                            /* listen_monitor; "" = none, or too long */
    uint64_t started_ns;                         /* of the process, by the wall clock */
    struct disk_space data, journal;             /* journal: only with a journal_dir */
    uint64_t memory_bytes, machine_memory_bytes; /* resident */
    uint64_t machine_allocated_bytes;            /* that runner.memory limits */
    uint64_t memory_bytes_max;                   /* of the computer, or of the node's control group */
    uint64_t cpu_ns, machine_cpu_ns;             /* since the start; of all processes that ran a machine */
    uint32_t cpu_permille;                       /* both together in the last second; 1000 = one processor */
    uint32_t connections, connections_max;       /* of clients */
    uint32_t descriptors, descriptors_max;
    int64_t backup_s; /* when the newest backup was made at this node, before this process began */
    bool backup_is_continuous;
    uint64_t log_lines_dropped;
    struct setting_digests settings;
    char refused[NODE_RELOADS][NODE_WARNING_BYTES]; /* a line for node_warn() while a reload is refused */
};
/* The server calls this once a second. The simulator makes the facts up. */
void node_host_set(struct node *node, const struct node_host *host);
const struct node_host *node_host_of(const struct node *node);

/* All that can become full. */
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
    enum node_queue fullest;
    uint64_t machine_call_ns; /* X9: for how long the present call into the machine has made no progress */
};
/* The values of this moment. The node need not be alive. */
struct node_gauges node_gauges_read(const struct node *node);

struct node_interval {
    uint64_t commands_per_s;         /* applied here for the first time */
    struct durations_summary commit; /* until NODE_STAGE_ANSWERED; only a leader has any */
    struct durations_summary flush;
};
/* What has happened since the previous call. There must be only one caller. The node need not be alive. */
struct node_interval node_interval_take(struct node *node);

/* The way of a command through the leader. DURABLE means on this node's disk, and may come last. */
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
    struct durations commit[NODE_STAGES]; /* each command counts with the time of its block's first command */
    struct durations flush;               /* added by the journal's thread */
    struct durations snapshot;            /* added by the thread "snapshots" */
    struct durations query;
};
/* Thread: any. */
struct node_durations *node_durations_of(const struct node *node);

/* --- for proposals.c --- */

/* This leader has sealed the ring's last block, with `count` commands. The first of them came at came_ns. */
void node_measures_sealed(struct node *node, uint32_t count, uint64_t came_ns);
/* Leadership has ended, so the sealed blocks are followed no further. */
void node_measures_lose(struct node *node);

#endif
