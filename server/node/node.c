/* SPDX-License-Identifier: Apache-2.0 */
/* node.c - a node is a list of parts. This file opens them, gives each its turn, asks them for the status, and closes
 * them.
 * Thread: loop, except node_work().
 * The order of parts[] is the order of a turn and of the warnings in the status, so moving a row changes behaviour. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/answers.h"
#include "server/node/apply/divergence.h"
#include "server/node/apply/install.h"
#include "server/node/apply/lag.h"
#include "server/node/apply/machine_changes.h"
#include "server/node/apply/replica.h"
#include "server/node/apply/snapshots.h"
#include "server/node/health/health.h"
#include "server/node/membership/bootstrap.h"
#include "server/node/membership/limits.h"
#include "server/node/membership/repair.h"
#include "server/node/membership/restarts.h"
#include "server/node/membership/start.h"
#include "server/node/node.h"
#include "server/node/replication/handshake.h"
#include "server/node/replication/leadership.h"
#include "server/node/replication/peers.h"
#include "server/node/requests/backups.h"
#include "server/node/requests/events.h"
#include "server/node/requests/forwards.h"
#include "server/node/requests/proposals.h"
#include "server/node/requests/reads.h"
#include "server/node/requests/ticks.h"

enum { NODE_QUEUE_BYTES = 16 << 20 }; /* the default size of the machine's queues */

static const struct node_part *const parts[] = {
    &node_configurations_part,  /* the members, by the log */
    &node_handshake_part,       /* checks that a peer belongs to this cluster */
    &node_bootstrap_part,       /* bootstraps or joins a cluster */
    &node_repair_part,          /* gets corrupt data back at a start */
    &node_leadership_part,      /* follows the leader; transfers */
    &node_machine_changes_part, /* the versions and the skipped commands, by the log */
    &node_clocks_part,          /* the time by the members' wall clocks */
    &node_telemetry_part,       /* the event log, durations, and the facts of the host */
    &node_alerts_part,          /* the problems of all members */
    &node_disk_part,            /* writes have become durable, or the disk is in trouble */
    &node_messages_part,        /* peers have sent messages */
    &node_loads_part,           /* old entries were read for a peer that lags */
    &node_fetch_part,           /* a member fetches bytes from this node */
    &node_observers_part,       /* an observer asks for old entries */
    &node_install_part,         /* this node needs the snapshot of another member */
    &node_snapshots_part,       /* a snapshot is due, or has shortened the log */
    &node_watchdog_part,        /* keep leadership away from a machine that lags */
    &node_stop_part,            /* hand leadership over before the node ends */
    &node_upgrade_part,         /* take the next step of an upgrade */
    &node_limits_part,          /* allow larger entries */
    &node_change_part,          /* take the next step of a change of members */
    &node_proposals_part,       /* seal the open entry */
    &node_children_part,        /* give committed entries to the machine's processes, and notice their end */
    &node_answers_part,         /* report the machine's replies */
    &node_events_part,          /* keep the machine's events for watchers */
    &node_replays_part,         /* compare a machine that has started again with the machine before */
    &node_machine_part,         /* start the machine, again after a fault, and at a new version */
    &node_skip_promises_part,   /* decide about a command that no replica can apply */
    &node_divergence_part,      /* stop a replica that differs */
    &node_verification_part,    /* put a written snapshot into force */
    &node_dry_run_part,         /* try another version */
    &node_versions_part,        /* fetch and store the files of versions */
    &node_reads_part,           /* run the queries whose index is committed */
    &node_backups_part,         /* give the parts of backups */
    &node_forwards_part,        /* give up requests that the leader did not answer */
    &node_promise_part,         /* end the previous process's lease promise */
    &node_holds_part,           /* free space in the ring */
    &node_ticks_part,           /* propose a tick that is due, before clients can take that space */
    &node_lag_part,
    &node_member_health_part,  /* follow this node's figures */
    &node_overview_part,       /* judge the cluster */
    &node_cluster_health_part, /* send this node's report */
    &node_reports_part,        /* no turn; warns of hashes that differ */
    &node_peers_part,          /* update the transport's connections */
};
enum { PART_COUNT = sizeof parts / sizeof parts[0] };

/* --- the events of the layers. The struct of each layer says what they mean. ---------------------------------- */

static void on_role_changed(void *listener, bool leads)
{
    struct node *node = listener;
    if (leads)
        node_proposals_lead(node);
    else
        node_proposals_lose(node);
}

static void on_leader_changed(void *listener)
{
    struct node *node = listener;
    node_forwards_leader_changed(node);
    node_reports_soon(node); /* X5: the leader must know this process before a command fails */
}

static void on_configuration_committed(void *listener, const struct storage_configuration *configuration)
{
    struct node *node = listener;
    const struct machine_record *record = &configuration->configuration.machine;
    if (!node_machine_changes_commit(node, configuration)) return;
    if (record->newest.kind == MACHINE_CHANGE_SKIP) {
        node_quarantine_command(node, &record->skipped[0].mark);
    } else {
        node_quarantine_lift(node);
        node_ticks_forget_skips(node);
    }
}

static void on_reads_confirmed(void *listener, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index)
{
    struct node *node = listener;
    node_reads_release(node, ready_ticket, failed_ticket, index);
}

static void on_snapshot_wanted(void *listener, raft_index needed)
{
    struct node *node = listener;
    if (node_machine_status(node)->applied_index >= needed) (void)node_snapshot_want(node);
}

static bool member_lags(void *listener, raft_member id)
{
    struct node *node = listener;
    return node_member_lags(node, id);
}

static void on_command_applied(void *listener, log_position position, const struct reply *reply)
{
    struct node *node = listener;
    node_proposals_answer(node, position, reply);
}

static void on_query_answered(void *listener, uint32_t tag, const struct reply *reply)
{
    struct node *node = listener;
    node_reads_answer(node, tag, reply);
}

static void on_machine_ended(void *listener)
{
    struct node *node = listener;
    node_events_rewind(node);
}

static void on_state_replaced(void *listener, log_position next, bool with_log)
{
    struct node *node = listener;
    if (with_log) node_proposals_begin_at(node, next);
    node_proposals_give_up(node, next);
    node_events_distrust(node);
}

static void node_wire_events(struct node *node)
{
    node->listener = node;
    node->on_role_changed = on_role_changed;
    node->on_leader_changed = on_leader_changed;
    node->on_configuration_committed = on_configuration_committed;
    node->on_reads_confirmed = on_reads_confirmed;
    node->on_snapshot_wanted = on_snapshot_wanted;
    node->member_lags = member_lags;
    node->on_command_applied = on_command_applied;
    node->on_query_answered = on_query_answered;
    node->on_machine_ended = on_machine_ended;
    node->on_state_replaced = on_state_replaced;
}

/* --- open and close ------------------------------------------------------------------------------------------ */

int node_open(const struct node_options *options, const struct node_env *env, const struct node_owner *owner,
              struct node **ret, char *why, size_t why_capacity)
{
    struct node *node = calloc(1, sizeof *node);
    if (node == NULL) goto no_memory;
    node->options = *options;
    if (options->format_level_max == 0) node->options.format_level_max = FORMAT_LEVEL;
    if (options->first_quota_bytes == 0) node->options.first_quota_bytes = LOCKSTEP_QUOTA_BYTES_DEFAULT;
    if (options->replies_bytes == 0) node->options.replies_bytes = NODE_QUEUE_BYTES;
    if (options->queries_bytes == 0) node->options.queries_bytes = NODE_QUEUE_BYTES;
    node->env = *env;
    node->owner = *owner;
    node_wire_events(node);
    for (; node->parts_open < PART_COUNT; node->parts_open++) {
        const struct node_part *part = parts[node->parts_open];
        if (part->state.bytes != 0) {
            void *state = node_alloc(node, part->state.bytes);
            if (state == NULL) goto no_memory;
            memcpy((char *)node + part->state.offset, &state, sizeof state);
        }
        if (part->open != NULL && part->open(node) != 0) goto no_memory;
    }
    int rc = node_start(node, why, why_capacity);
    if (rc != 0) goto fail;
    *ret = node;
    return 0;
no_memory:
    snprintf(why, why_capacity, "not enough memory to open the node");
    rc = LOCKSTEP_ENOMEM;
fail:
    node_close(node);
    return rc;
}

void node_close(struct node *node)
{
    if (node == NULL) return;
    for (unsigned i = node->parts_open; i-- > 0;)
        if (parts[i]->close != NULL) parts[i]->close(node);
    free(node->raft_memory);
    storage_reader_close(node->machine_reader);
    storage_reader_close(node->snapshot_reader);
    storage_reader_close(node->control_reader);
    storage_close(node->storage);
    identity_close(node->directory);
    for (unsigned i = 0; i < node->allocation_count; i++) free(node->allocations[i]);
    free(node);
}

static void owner_wake(void *context)
{
    struct node *node = context;
    node_wake(node, NODE_LOOP);
}

static struct ring *owner_ring(void *context)
{
    struct node *node = context;
    return node->ring;
}

static int owner_handshake_check(void *context, unsigned *peer, const struct transport_handshake *handshake,
                                 char reason[TRANSPORT_REASON_BYTES_MAX])
{
    struct node *node = context;
    node_bootstrap_handshake(node, handshake, node_name_is_listed(node, handshake->name));
    return node_handshake_check(node, peer, handshake, reason);
}

static void owner_connected(void *context, unsigned peer)
{
    struct node *node = context;
    node_era_connected(node, peer);
}

static const void *owner_secret(void *context, size_t *ret_bytes)
{
    *ret_bytes = CONFIGURATION_SECRET_BYTES;
    return node_bootstrap_secret(context);
}

struct transport_owner node_transport_owner(struct node *node)
{
    return (struct transport_owner){.context = node,
                                    .wake = owner_wake,
                                    .ring = owner_ring,
                                    .handshake_check = owner_handshake_check,
                                    .connected = owner_connected,
                                    .secret = owner_secret,
                                    .peer_known = node_peer_known,
                                    .self_known = node_self_known};
}

void node_attach(struct node *node, struct transport *transport)
{
    lk_assert(node->transport == NULL);
    node->transport = transport;
}

/* --- one loop iteration. The order of the calls is behaviour. ------------------------------------------------- */

/* 1. Tell the Raft core what has happened since the last iteration. */
static void step_tell_core(struct node *node)
{
    node_change_begin_step(node);
    node_disk_step(node, node_install_progress(node));
    node_messages_receive(node);
    node_loads_step(node);
    node_fetch_step(node, node_state_differs(node));
    node_observers_step(node);
    node_install_step(node);
    node_snapshots_step(node);
    if (node_snapshots_plan(node, node_backups_keep_bytes(node), node_backups_hold_snapshot(node)))
        node_propose_snapshot(node);
    node_clock_step(node);
}

/* 2. Make requests to the Raft core: a transfer of leadership, a read round, new entries. */
static void step_ask_core(struct node *node)
{
    node_watchdog_step(node, node_proposals_waiting(node) != 0);
    node_stop_step(node);
    node_upgrade_step(node);
    node_read_round_step(node);
    node_joint_step(node);
    node_limits_step(node);
    node_change_step(node);
    node_proposals_step(node);
}

/* 4. Give committed entries to the machine, take its replies and events, and keep it running. */
static void step_run_machine(struct node *node)
{
    node_children_step(node);
    node_answers_step(node);
    node_progress_step(node);
    node_events_step(node);
    node_replays_step(node);
    node_machine_step(node);
    node_skip_promises_step(node);
    node_divergence_step(node);
    node_verification_step(node);
    node_dry_run_step(node);
    node_versions_step(node);
}

static void node_update_overview(struct node *node)
{
    struct node_status status;
    if (!node_overview_is_due(node)) return;
    node_status_read(node, &status);
    node_overview_refresh(node, &status);
}

static void node_update_peers(struct node *node)
{
    if (!node_peers_step(node)) return;
    node_limits_look(node);
    node_restarts_look(node);
    node_peers_look(node);
    node_bootstrap_look(node);
}

/* 5. Answer the callers, free space, and report to the other members. */
static void step_finish(struct node *node)
{
    node_reads_step(node);
    node_backups_step(node);
    node_forwards_step(node);
    node_promise_step(node);
    node_holds_step(node);
    node_ticks_step(node); /* before clients can take the space that was just freed */
    node_lag_step(node);
    node_health_step(node);
    node_application_step(node);
    node_update_overview(node);
    if (node_report_make(node, node_verification_report(node), node_dry_run_report(node))) {
        node_reports_send(node);
        node_divergence_check(node);
    }
    node_update_peers(node);
}

/* The iteration of a node that waits for its cluster or for a repair. Each call may make the node operational. */
static void node_wait_for_start(struct node *node)
{
    node_messages_receive(node);
    if (node_repair_runs(node))
        node_repair_step(node);
    else if (!node_is_operational(node))
        node_bootstrap_step(node);
    if (node_is_operational(node)) node->effects.deadline_ns = node->now_ns; /* the core's first iteration is due */
    node_update_peers(node);
    if (node_is_operational(node)) node_lag_step(node);
    node_health_step(node);
    node_update_overview(node);
}

void node_drain(struct node *node)
{
    node->now_ns = node_clock_ns(node);
    node->passed_ns = MIN(node->now_ns - node->turn_ns, 500 * NODE_MS);
    node->turn_ns = node->now_ns;
    lk_assert(!node->in_turn);
    node->in_turn = true;
    if (node_is_operational(node)) {
        step_tell_core(node);
        step_ask_core(node);
        node_take_and_perform(node); /* 3. Perform the core's effects: send, persist, commit. */
        step_run_machine(node);
        step_finish(node);
    } else {
        node_wait_for_start(node);
    }
    if (node->changed) {
        node->changed = false;
        node->owner.changed(node->owner.context);
    }
    node->transport->ops->flush(node->transport);
    node->in_turn = false;
}

uint64_t node_deadline_ns(const struct node *node)
{
    uint64_t first_ns = node_is_operational(node) ? node->effects.deadline_ns : UINT64_MAX; /* of the core */
    for (unsigned i = 0; i < PART_COUNT; i++) {
        uint64_t due_ns = parts[i]->deadline_ns != NULL ? parts[i]->deadline_ns(node) : UINT64_MAX;
        if (due_ns < first_ns) first_ns = due_ns;
    }
    return first_ns;
}

uint64_t node_work(struct node *node, enum node_thread thread)
{
    /* acquire: pairs with the release store in node_become_operational() */
    if (!atomic_load_explicit(&node->operational, memory_order_acquire)) return UINT64_MAX;
    switch (thread) {
    case NODE_JOURNAL: return storage_journal_work(node->storage, node_clock_ns(node));
    case NODE_LOG: return storage_log_work(node->storage, node_clock_ns(node));
    case NODE_MACHINE: node_children_work(node); return UINT64_MAX;
    case NODE_CONTROL:
        for (unsigned i = 0; i < PART_COUNT; i++)
            if (parts[i]->control_work != NULL) parts[i]->control_work(node);
        return UINT64_MAX;
    case NODE_SNAPSHOTS: return node_snapshots_work(node);
    case NODE_LOOP:
    case NODE_THREADS: break;
    }
    lk_assert(thread != NODE_LOOP && thread != NODE_THREADS);
    return UINT64_MAX;
}

/* --- status -------------------------------------------------------------------------------------------------- */

void node_status_read(struct node *node, struct node_status *ret)
{
    memset(ret, 0, sizeof *ret);
    ret->operational = node_is_operational(node);
    ret->identity = node->identity;
    ret->counters = node->counters;
    ret->counters.frames_refused += node->transport->ops->frames_refused(node->transport);
    ret->leader_peer = RAFT_MEMBERS_MAX;
    if (ret->operational) {
        raft_status_read(node->raft, &ret->raft);
        storage_status_read(node->storage, &ret->storage);
        node_machine_status_read(node, &ret->runner);
        ret->leader_peer = node_leader(node);
        ret->last_term = ring_last(node->ring).term;
        ret->counters.append_entries_inflight_max = ret->raft.append_entries_inflight_max;
    }
    for (unsigned i = 0; i < PART_COUNT; i++)
        if (parts[i]->status != NULL) parts[i]->status(node, ret);
    ret->not_ready = node_health_not_ready(node, ret);
    ret->ready = ret->not_ready == NULL;
}
