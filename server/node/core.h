/* SPDX-License-Identifier: Apache-2.0 */
/* core.h - the state that all parts of a node share, and the way to the Raft core. Outside this folder only tests
 * include it.
 * A part is a file with a private struct and a row in the list of node.c. Other parts know a part by its header alone.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_CORE_H
#define LOCKSTEP_SERVER_NODE_CORE_H

#include <assert.h>
#include <stdatomic.h>

#include "base/assert.h"
#include "server/node/common/telemetry.h"

enum {
    /* Peers' messages are handled only while the core has space for this many persists. Otherwise the messages wait in
     * the transport. */
    NODE_PERSIST_CAPACITY_TO_READ = 8,
    /* A leader needs more space to seal an entry than to read messages. So it still reads them when its disk hangs. */
    NODE_PERSIST_CAPACITY_TO_SEAL = 2 * NODE_PERSIST_CAPACITY_TO_READ,
    NODE_ORIGIN_HERE = 0xff,    /* the request came from a client of this node, not from a peer */
    NODE_ORIGIN_TICKS = 0xfe,   /* the command is this leader's own tick */
    NODE_ORIGIN_EVENTS = 0xfd,  /* the read index is for this node's watchers */
    NODE_ORIGIN_BACKUPS = 0xfc, /* the read index is for a backup */
    NODE_ALLOCATIONS_MAX = 64,  /* calls of node_alloc() */
};

#define NODE_MS UINT64_C(1000000)

/* How far a read is that the loop hands to the control thread. */
enum node_load_state { NODE_LOAD_IDLE, NODE_LOAD_WANTED, NODE_LOAD_READING, NODE_LOAD_DONE };

/* A member does not apply the log from `at` on. The leader's own promise asks all members for the same promise. */
struct skip_promise {
    raft_term term;
    uint64_t round;      /* rises whenever the leader asks or takes its request back */
    struct log_point at; /* index 0 = nothing is promised */
};

/* Every part may read these fields. The comment above each group says which file changes them. */
struct node {
    /* node.c. peers.c keeps options.members up to date, by peer number; a free number has an empty name. */
    struct node_options options;
    uint32_t listed_count; /* number of members in the configuration file */
    struct node_env env;
    struct node_owner owner;
    struct transport *transport;
    uint64_t now_ns; /* read at the beginning of a turn, and by messages.c after each message */
    /* When this turn began, and the time since the turn before. peers.c asks for a turn every 250 ms. passed_ns is at
     * most twice that, so that a host that was paused does not blame its machine. */
    uint64_t turn_ns, passed_ns;
    bool in_turn; /* node_drain() runs: its callbacks may not propose or query */
    unsigned parts_open;

    /* start.c; before the node is operational also bootstrap.c and repair.c */
    struct identity_directory *directory;
    struct identity identity;
    uint64_t boot; /* number of this start, with a random part */
    struct storage *storage;
    struct storage_reader *control_reader;  /* used by the control thread alone */
    struct storage_reader *snapshot_reader; /* used by the thread "snapshots" alone */
    struct storage_reader *machine_reader;  /* used by the thread NODE_MACHINE alone */
    struct ring *ring;
    struct raft *raft;
    void *raft_memory;
    _Atomic bool operational; /* storage and core are open */

    /* core.c */
    struct raft_effects effects; /* the effects that were performed last */
    raft_term ring_term;         /* the term and the role in the ring's header */
    bool ring_leads;
    int failed; /* the error that ends the process; 0 = none */
    char failed_why[NODE_WHY_BYTES_MAX];
    void *allocations[NODE_ALLOCATIONS_MAX];
    unsigned allocation_count;

    raft_member leader;               /* leadership.c; 0 = no leader is known */
    bool stopping;                    /* stop.c */
    uint64_t apply_lag_ns;            /* lag.c; O7, as of the last turn */
    raft_index diverged_at;           /* divergence.c; 0 = this replica does not differ */
    bool declines_leadership;         /* watchdog.c */
    bool holds_commands;              /* upgrade.c */
    struct skip_promise skip_promise; /* skip_promises.c */
    raft_term silent_terms[RAFT_MEMBERS_MAX];
    struct node_host host;
    struct node_durations durations;

    /* The events. node.c sets these functions. */
    void *listener;
    void (*on_role_changed)(void *listener, bool leads);
    void (*on_leader_changed)(void *listener);
    void (*on_configuration_committed)(void *listener, const struct storage_configuration *configuration);
    void (*on_reads_confirmed)(void *listener, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);
    void (*on_snapshot_wanted)(void *listener, raft_index needed);
    bool (*member_lags)(void *listener, raft_member id);
    void (*on_command_applied)(void *listener, log_position position, const struct reply *reply);
    void (*on_query_answered)(void *listener, uint32_t tag, const struct reply *reply);
    void (*on_machine_ended)(void *listener);
    void (*on_state_replaced)(void *listener, log_position next, bool with_log);

    /* Any part */
    bool changed; /* call the owner's `changed` at the end of this turn */
    struct node_counters counters;

    /* Each of these structs is defined in the file of its name, and only there. */
    struct node_alerts *alerts;
    struct node_answers *answers;
    struct node_backups *backups;
    struct node_bootstrap *bootstrap;
    struct node_change *change;
    struct node_children *children;
    struct node_clocks *clocks;
    struct node_cluster_health *cluster_health;
    struct node_configurations *configurations;
    struct node_machine_changes *machine_changes;
    struct node_disk *disk;
    struct node_divergence *divergence;
    struct node_events *events;
    struct node_fetch *fetch;
    struct node_forwards *forwards;
    struct node_handshake *handshake;
    struct node_holds *holds;
    struct node_install *install;
    struct node_lag *lag;
    struct node_leadership *leadership;
    struct node_limits *limits;
    struct node_loads *loads;
    struct node_machine *machine;
    struct node_member_health *member_health;
    struct node_messages *messages;
    struct node_observers *observers;
    struct node_overview *overview;
    struct node_peers *peers;
    struct node_skip_promises *skip_promises;
    struct node_promise *promise;
    struct node_proposals *proposals;
    struct node_reads *reads;
    struct node_repair *repair;
    struct node_replays *replays;
    struct node_reports *reports;
    struct node_snapshots *snapshots;
    struct node_stop *stop;
    struct node_telemetry *telemetry;
    struct node_ticks *ticks;
    struct node_dry_run *dry_run;
    struct node_upgrade *upgrade;
    struct node_verification *verification;
    struct node_versions *versions;
    struct node_watchdog *watchdog;
};

/* The part's own struct: node.c allocates it, zeroed, and stores the pointer in the field of struct node with this name. */
/* clang-format off */
#define NODE_STATE(name) {offsetof(struct node, name), sizeof(struct node_##name)}
/* clang-format on */

/* What node.c does for every part. Each member may be left out. */
struct node_part {
    struct node_state {
        size_t offset, bytes;
    } state;
    /* Prepare the part's struct. The data directory is not open yet. Returns 0 or ENOMEM. */
    int (*open)(struct node *node);
    /* Free all that node_alloc() did not give. Called only if open succeeded, and before the storage closes. */
    void (*close)(struct node *node);
    /* When the part needs a turn even if nothing happens; UINT64_MAX = never. */
    uint64_t (*deadline_ns)(const struct node *node);
    /* Do the work that may wait for the disk. Thread: control, after node_wake(node, NODE_CONTROL). */
    void (*control_work)(struct node *node);
    /* Add the part's fields and warnings. If the node is operational, ret->raft, ret->storage and ret->runner are filled. */
    void (*status)(const struct node *node, struct node_status *ret);
};

extern const struct node_part node_lag_part, node_alerts_part, node_answers_part, node_backups_part,
    node_bootstrap_part, node_change_part, node_children_part, node_clocks_part, node_cluster_health_part,
    node_configurations_part, node_machine_changes_part, node_disk_part, node_divergence_part, node_events_part,
    node_fetch_part, node_forwards_part, node_handshake_part, node_holds_part, node_install_part, node_leadership_part,
    node_limits_part, node_loads_part, node_machine_part, node_member_health_part, node_messages_part,
    node_observers_part, node_overview_part, node_peers_part, node_skip_promises_part, node_promise_part,
    node_proposals_part, node_reads_part, node_repair_part, node_replays_part, node_reports_part, node_snapshots_part,
    node_stop_part, node_telemetry_part, node_ticks_part, node_dry_run_part, node_upgrade_part, node_verification_part,
    node_versions_part, node_watchdog_part;

static inline bool node_is_operational(const struct node *node)
{
    return atomic_load_explicit(&node->operational, memory_order_relaxed); /* only the loop stores the flag */
}

static inline bool node_state_differs(const struct node *node)
{
    return node->diverged_at != 0;
}

static inline bool node_machine_is_late(const struct node *node)
{
    return node->apply_lag_ns > node->options.election_timeout_ns;
}

/* The monotonic clock, for callers to which node->now_ns is too old. Thread: any. */
static inline uint64_t node_clock_ns(const struct node *node)
{
    return node->env.now_ns(node->env.context);
}

/* Tell a thread that it has work. Thread: any. */
static inline void node_wake(const struct node *node, enum node_thread thread)
{
    node->env.wake(node->env.context, thread);
}

/* Zeroed memory for a part's `open`; node_close() frees it. NULL: not enough memory. */
void *node_alloc(struct node *node, size_t bytes);
/* Write a log line. Thread: any. */
void node_log(struct node *node, enum node_log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Let the process end after this turn, with this error and sentence. Only the first failure is kept. */
void node_fail(struct node *node, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* Truncate a text before the machine's own words, because people without the permission to read see problems and events.
 * Returns whether the text had such words. */
bool node_drop_machine_words(char *text, size_t capacity);
/* O3: this node has a problem. The line is "FACT", "FACT; ADVICE" or "FACT: COMMAND". Other nodes show the
 * line with this node's name in place of the words "this node". Warnings without space are dropped. */
void node_warn(struct node_status *ret, enum problem_code code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* The same for a problem of the member with this peer number. */
void node_warn_about(struct node_status *ret, unsigned peer, enum problem_code code, const char *line);

/* Give an event to the core, and tell the parts if leadership began or ended or the log was truncated. An event without a
 * time happens at node->now_ns. */
struct raft_result node_step(struct node *node, struct raft_event event);
/* Queue a message of two parts for a peer. Returns 0, or an error of the transport's `send`: the message is lost. */
int node_send(struct node *node, unsigned peer, enum transport_message_type type, const void *body, size_t body_bytes,
              const uint8_t *more, size_t more_bytes);
/* Take the core's effects and perform them: send, persist, apply, answer. None of this can fail. */
void node_take_and_perform(struct node *node);
/* S2: publish a new term or role in the ring's header, and remove the entries from `truncate_from` on (0 = none). */
void node_ring_follow_raft(struct node *node, raft_index truncate_from);
/* Handle the messages that have arrived. If there are more than a turn's budget, another turn is requested. */
void node_messages_receive(struct node *node);

typedef void module_step(struct node *node);
module_step node_change_begin_step, node_loads_step, node_observers_step, node_install_step, node_snapshots_step,
    node_clock_step, node_stop_step, node_upgrade_step, node_read_round_step, node_joint_step, node_limits_step,
    node_change_step, node_proposals_step, node_children_step, node_answers_step, node_progress_step, node_events_step,
    node_replays_step, node_machine_step, node_skip_promises_step, node_divergence_step, node_verification_step,
    node_dry_run_step, node_versions_step, node_reads_step, node_backups_step, node_forwards_step, node_promise_step,
    node_holds_step, node_ticks_step, node_lag_step, node_health_step, node_application_step;
void node_watchdog_step(struct node *node, bool commands_wait);
void requests_machine_request(struct node *node, const struct node_machine_request *request, bool members_change,
                              struct node_machine_result *ret);

#endif
