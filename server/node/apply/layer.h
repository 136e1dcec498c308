/* SPDX-License-Identifier: Apache-2.0 */
/* layer.h - apply: runs the machine on the committed log, takes and installs snapshots, and compares the replicas. This
 * layer appends nothing to the log. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_LAYER_H
#define LOCKSTEP_SERVER_NODE_APPLY_LAYER_H

#include "server/node/replication/layer.h"

/* A member does not apply the log from `at` on. The leader's own promise asks all members for the same promise. */
struct skip_promise {
    raft_term term;
    uint64_t round;      /* rises whenever the leader asks or takes its request back */
    struct log_point at; /* index 0 = nothing is promised */
};

struct apply {
    NODE_LAYER_BELOW(replication);
    uint64_t lag_ns;        /* lag.c; O7, as of the last iteration */
    raft_index diverged_at; /* divergence.c: the entry at which this replica differs; 0 = it does not differ */

    /* The layers above set these fields. */
    struct skip_promise skip_promise; /* skip_promises.c: this node's own promise */
    bool holds_commands; /* upgrade.c: new commands wait until both versions have answered the whole log (U6) */

    /* Events for the layers above. node.c sets these functions. */
    void (*on_command_applied)(void *listener, log_position position, const struct reply *reply);
    void (*on_query_answered)(void *listener, uint32_t tag, const struct reply *reply);
    /* The machine goes on at the command `next`, from another member's snapshot. with_log: so does the log. */
    void (*on_state_replaced)(void *listener, log_position next, bool with_log);

    /* Each of these structs is defined in the file of its name. */
    struct node_answers *answers;
    struct node_children *children;
    struct node_divergence *divergence;
    struct node_dry_run *dry_run;
    struct node_install *install;
    struct node_lag *lag;
    struct node_machine *machine;
    struct node_machine_changes *machine_changes;
    struct node_replays *replays;
    struct node_reports *reports;
    struct node_snapshots *snapshots;
    struct node_verification *verification;
    struct node_versions *versions;
    struct node_watchdog *watchdog;
};

NODE_MODULE_TYPE(apply);
extern const struct apply_module node_answers_module, node_children_module, node_divergence_module, node_dry_run_module,
    node_install_module, node_lag_module, node_machine_module, node_machine_changes_module, node_replays_module,
    node_reports_module, node_snapshots_module, node_verification_module, node_versions_module, node_watchdog_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void apply_step(struct apply *apply);
apply_step node_install_step, node_snapshots_step, node_children_step, node_answers_step, node_replays_step,
    node_machine_step, node_divergence_step, node_verification_step, node_dry_run_step, node_versions_step,
    node_lag_step;
void node_watchdog_step(struct apply *apply, bool commands_wait);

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

#endif
