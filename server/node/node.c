/* SPDX-License-Identifier: Apache-2.0 */
/* node.c - a node is a list of parts. This file opens them, gives each its turn, asks them for the status, and closes
 * them.
 * Thread: loop, except node_work().
 * The order of parts[] is the order of a turn and of the warnings in the status, so moving a row changes behaviour. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/membership/bootstrap.h"
#include "server/node/apply/children.h"
#include "server/node/core.h"
#include "server/node/health/health.h"
#include "server/node/replication/handshake.h"
#include "server/node/apply/machine.h"
#include "server/node/replication/messages.h"
#include "server/node/replication/peers.h"
#include "server/node/requests/reads.h"
#include "server/node/membership/repair.h"
#include "server/node/apply/snapshots.h"
#include "server/node/membership/start.h"

enum { NODE_QUEUE_BYTES = 16 << 20 }; /* the default size of the machine's queues */

static const struct node_part *const parts[] = {
    /* These parts have no turn in a node that is operational. */
    &node_configurations_part,  /* the members, by the log */
    &node_handshake_part,       /* checks that a peer belongs to this cluster */
    &node_bootstrap_part,       /* bootstraps or joins a cluster */
    &node_repair_part,          /* gets corrupt data back at a start */
    &node_leadership_part,      /* follows the leader; transfers */
    &node_machine_changes_part, /* the versions and the skipped commands, by the log */
    &node_clocks_part,          /* the time by the members' wall clocks */
    &node_telemetry_part,       /* the event log, durations, and the facts of the host */
    &node_alerts_part,          /* the problems of all members */

    /* 1. Tell the core what has happened since the last turn. */
    &node_change_begin_part, /* change.c: a change of members was requested */
    &node_disk_part,         /* writes have become durable, or the disk is in trouble */
    &node_messages_part,     /* peers have sent messages */
    &node_loads_part,        /* old entries were read for a peer that lags */
    &node_fetch_part,        /* a member fetches bytes from this node */
    &node_observers_part,    /* an observer asks for old entries */
    &node_install_part,      /* this node needs the snapshot of another member */
    &node_snapshots_part,    /* a snapshot is due, or has shortened the log */
    &node_clock_part,        /* core.c: time has passed */

    /* 2. Make requests to the core. */
    &node_watchdog_part,   /* keep leadership away from a machine that lags */
    &node_stop_part,       /* hand leadership over before the node ends */
    &node_upgrade_part,    /* take the next step of an upgrade */
    &node_read_round_part, /* reads.c: confirm leadership for new queries */
    &node_joint_part,      /* change.c: end a joint configuration */
    &node_limits_part,     /* allow larger entries */
    &node_change_part,     /* take the next step of a change of members */
    &node_proposals_part,  /* seal the open entry */

    /* 3. Perform the core's effects. */
    &node_effects_part, /* core.c: send, persist, commit */

    /* 4. Run the machine. */
    &node_children_part,      /* give committed entries to the machine's processes, and notice their end */
    &node_answers_part,       /* report the machine's replies */
    &node_progress_part,      /* member_health.c: note how far the sealed entries have come */
    &node_events_part,        /* keep the machine's events for watchers */
    &node_replays_part,       /* compare a machine that has started again with the machine before */
    &node_machine_part,       /* start the machine, again after a fault, and at a new version */
    &node_skip_promises_part, /* decide about a command that no replica can apply */
    &node_divergence_part,    /* stop a replica that differs */
    &node_verification_part,  /* put a written snapshot into force */
    &node_dry_run_part,       /* try another version */
    &node_versions_part,      /* fetch and store the files of versions */

    /* 5. Answer the callers, and tidy up. */
    &node_reads_part,          /* run the queries whose index is committed */
    &node_backups_part,        /* give the parts of backups */
    &node_forwards_part,       /* give up requests that the leader did not answer */
    &node_promise_part,        /* end the previous process's lease promise */
    &node_holds_part,          /* free space in the ring */
    &node_ticks_part,          /* propose a tick that is due, before clients can take that space */
    &node_member_health_part,  /* follow this node's figures */
    &node_overview_part,       /* judge the cluster */
    &node_cluster_health_part, /* send this node's report */
    &node_reports_part,        /* no turn; warns of hashes that differ */
    &node_peers_part,          /* update the transport's connections */
};
enum { PART_COUNT = sizeof parts / sizeof parts[0] };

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
                                    .handshake_check = node_handshake_check,
                                    .connected = node_reads_connected,
                                    .secret = owner_secret,
                                    .peer_known = node_peer_known,
                                    .self_known = node_self_known};
}

void node_attach(struct node *node, struct transport *transport)
{
    lk_assert(node->transport == NULL);
    node->transport = transport;
}

/* --- the turn ------------------------------------------------------------------------------------------------ */

/* The turn of a node that waits for its cluster or for a repair. Each step may bring the node to life. */
static void node_waiting_turn(struct node *node)
{
    node_messages_receive(node);
    if (node_repair_runs(node))
        node_repair_turn(node);
    else if (!node_is_operational(node))
        node_bootstrap_turn(node);
    if (node_is_operational(node)) node->effects.deadline_ns = node->now_ns; /* the core's first turn is due */
    node_peers_turn(node);
    node_member_health_part.turn(node);
    node_overview_refresh(node);
}

void node_drain(struct node *node)
{
    node->now_ns = node_clock_ns(node);
    node->passed_ns = MIN(node->now_ns - node->turn_ns, 500 * NODE_MS);
    node->turn_ns = node->now_ns;
    lk_assert(!node->in_turn);
    node->in_turn = true;
    if (node_is_operational(node)) {
        for (unsigned i = 0; i < PART_COUNT; i++)
            if (parts[i]->turn != NULL) parts[i]->turn(node);
    } else {
        node_waiting_turn(node);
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
    uint64_t first_ns = UINT64_MAX;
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

uint32_t node_retry_after_ms(const struct node *node)
{
    (void)node;
    return 20; /* the time of a few flushes, after which there is usually space again */
}

int node_failed(const struct node *node, const char **why)
{
    if (node->failed != 0 && why != NULL) *why = node->failed_why;
    return node->failed;
}

const struct node_options *node_options_of(const struct node *node)
{
    return &node->options;
}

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
