/* SPDX-License-Identifier: Apache-2.0 */
/* apply.h - the layer that runs the state machine on the committed log, takes and installs snapshots, and compares
 * the replicas. This layer never appends to the log.
 * Thread: loop.
 *
 * This header has the layer's struct. The functions are in a header for each part: children.h, machine.h, versions.h,
 * snapshots.h, reports.h and progress.h.
 *
 * A "child" is a process that runs one instance of the state machine. A "report" is the status message that members
 * exchange. A replica is "halted" after failing twice at the same place, and "outvoted" if a majority has other hashes.
 *
 * Two kinds of number locate a command: the index of a log entry, and the position of a command in the sequence of
 * all commands. A struct log_point has both. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_APPLY_H
#define LOCKSTEP_SERVER_NODE_APPLY_APPLY_H

#include "server/node/replication/replication.h"

/* A member's promise not to apply the log from `at` on (X5). The leader's own promise also asks all members for the
 * same promise. */
struct skip_promise {
    raft_term term;
    uint64_t round;      /* rises whenever the leader asks or takes its request back */
    struct log_point at; /* index 0 = nothing is promised */
};

/* What the node has given to its state machine in place of commands. */
enum machine_pause {
    PAUSE_NONE,
    PAUSE_SNAPSHOT,    /* a snapshot that commands wait for, also that of a dry run (N5) */
    PAUSE_SUCCESSOR,   /* a new process restores the state, and migrates it after an upgrade */
    PAUSE_WRITE_STALL, /* the memtable is at its limit until a flush ends */
    PAUSE_QUERIES,
};

/* The limits of a new version's calls. A larger budget comes with a proportionally larger CPU limit. */
struct call_limits {
    uint32_t cpu_ms;
    bool has_budget;
};

struct apply {
    NODE_LAYER_BELOW(replication);
    uint64_t lag_ns;          /* lag.c: the apply lag as of the last iteration */
    enum machine_pause pause; /* lag.c: the pause that explains most of that lag */
    raft_index diverged_at;   /* divergence.c: the entry at which this replica has diverged; 0 = none */
    bool stays_stopped;       /* divergence.c: it has diverged twice, so no state transfer repairs it */
    uint64_t disputed_ns;     /* reports.c, D7: since when states differ without a majority; 0 = they do not */
    bool has_member_news;     /* a report or a configuration has come since handover.c last compared the members */
    bool delays_flushes;      /* flushes.c: no snapshot may begin until compaction has caught up */
    bool awaits_tables;       /* flushes.c: an SSTable is corrupt, and a member can replace the state (DK30) */

    /* dispute.c sets these fields. */
    bool rejects_calls;         /* D9: no majority can agree on a managed state */
    bool has_disputed_snapshot; /* this replica has taken or copied a snapshot in a dispute that has not ended */
    raft_index backup_base_min; /* a replay from an earlier snapshot may not lead to this replica's state */

    uint64_t stall_remembered_until_ns; /* flushes.c: until then, the reports tell of a write stall */

    /* The layers above set these fields. */
    struct skip_promise skip_promise; /* skip_promises.c: this node's own promise */
    bool was_watched;                 /* events.c, reports.c: some member has had a watcher */
    bool holds_commands;              /* handover.c: this leader takes no commands, because it is about to hand over */

    /* Events for the layers above. node.c sets these functions. */
    void (*on_command_applied)(void *listener, log_position position, const struct reply *reply);
    void (*on_query_answered)(void *listener, uint32_t tag, const struct reply *reply);
    /* The state was replaced by another member's snapshot, and continues at command `next`. If with_log, the log was
     * replaced too. */
    void (*on_state_replaced)(void *listener, log_position next, bool with_log);
    /* The child that answers clients is about to be closed. is_blamed: as child_is_blamed(). */
    void (*on_machine_ending)(void *listener, bool is_blamed);
    /* Append the names of the active version's methods that may not fit these limits, with their longest times. */
    void (*list_long_calls)(void *listener, struct call_limits limits, char *text, size_t capacity);

    /* Each of these structs is defined in the file of its name. */
    struct node_answers *answers;
    struct node_children *children;
    struct node_delay *delay;
    struct node_divergence *divergence;
    struct node_dry_run *dry_run;
    struct node_flushes *flushes;
    struct node_install *install;
    struct node_lag *lag;
    struct node_machine *machine;
    struct node_machine_changes *machine_changes;
    struct node_manual_snapshot *manual_snapshot;
    struct node_progress *progress;
    struct node_query_waits *query_waits;
    struct node_replays *replays;
    struct node_reports *reports;
    struct node_snapshots *snapshots;
    struct node_verification *verification;
    struct node_versions *versions;
    struct node_watchdog *watchdog;
};

NODE_MODULE_TYPE(apply);
extern const struct apply_module node_answers_module, node_children_module, node_delay_module, node_divergence_module,
    node_dry_run_module, node_flushes_module, node_install_module, node_lag_module, node_machine_module,
    node_machine_changes_module, node_manual_snapshot_module, node_progress_module, node_replays_module,
    node_reports_module, node_snapshots_module, node_verification_module, node_versions_module, node_watchdog_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void apply_step(struct apply *apply);
apply_step node_install_step, node_snapshots_step, node_children_step, node_answers_step, node_replays_step,
    node_machine_step, node_divergence_step, node_verification_step, node_dry_run_step, node_lag_step,
    node_commit_history_step, node_flushes_step, node_watchdog_step;
void node_versions_step(struct apply *apply, bool upgrade_runs);

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
bool apply_machine_refuses(const struct apply *apply);
const struct session_limits *apply_sessions(const struct apply *apply);

static inline bool node_state_differs(const struct apply *apply)
{
    return apply->diverged_at != 0;
}

static inline bool node_machine_is_late(const struct apply *apply)
{
    return apply->lag_ns > apply->options.election_timeout_ns;
}

/* The size at which a memtable is flushed; 0 = never. Commands wait at MEMTABLES_PER_STALL times that size, or sooner
 * while compaction has a backlog. */
enum { MEMTABLES_PER_STALL = 2 };
static inline uint64_t node_memtable_bytes(const struct apply *apply)
{
    return apply->options.snapshot_after_bytes != 0 ? apply->options.memtable_bytes : 0;
}

#endif
