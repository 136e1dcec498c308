/* SPDX-License-Identifier: Apache-2.0 */
/* modules.c - the list of all modules, and the calls of their hooks (NODE_MODULE_TYPE). The list is a macro rather
 * than an array, because the hooks of each layer take a different struct.
 * Thread: loop, except node_modules_control_work(). */
#include <string.h>
#include <sys/param.h>

#include "server/node/layers.h"

/* The layer and the name of each module. The warnings in the status have this order, so moving a module changes
 * behaviour. */
/* clang-format off */
#define MODULES(X) \
    X(replication, configurations) X(replication, handshake) X(membership, bootstrap) X(membership, repair) \
    X(replication, leadership) X(apply, machine_changes) X(replication, clocks) X(common, telemetry) \
    X(health, alerts) X(replication, disk) X(replication, messages) X(replication, loads) X(replication, fetch) \
    X(replication, retention) X(replication, donor) \
    X(requests, observers) X(apply, install) X(apply, snapshots) X(apply, watchdog) X(membership, stop) \
    X(requests, upgrade) X(membership, limits) X(membership, change) X(requests, proposals) X(apply, children) \
    X(apply, answers) X(requests, events) X(apply, replays) X(apply, machine) X(requests, skip_promises) \
    X(apply, divergence) X(apply, verification) X(apply, dry_run) X(apply, versions) X(requests, reads) \
    X(requests, backups) X(requests, forwards) X(replication, promise) X(replication, holds) X(requests, ticks) \
    X(apply, lag) X(health, member_health) X(health, overview) X(health, quota) X(health, cluster_health) \
    X(apply, reports) X(replication, peers) X(replication, peer_status) X(requests, unknown_outcomes) \
    X(apply, progress) X(membership, handover) X(apply, flushes) X(health, profile) X(apply, delay) \
    X(apply, query_waits) X(requests, keys) X(apply, manual_snapshot) X(replication, incarnations) \
    X(requests, backup_ages)
/* clang-format on */

int node_modules_open(struct node *node)
{
#define OPEN(layer, name)                                                                                              \
    if (node_##name##_module.state_bytes != 0) {                                                                       \
        node->name = node_alloc(&node->common, node_##name##_module.state_bytes);                                      \
        if (node->name == NULL) return LOCKSTEP_ENOMEM;                                                                \
    }                                                                                                                  \
    if (node_##name##_module.open != NULL && node_##name##_module.open(&node->layer) != 0) return LOCKSTEP_ENOMEM;     \
    node->modules_open++;
    MODULES(OPEN)
    return 0;
}

void node_modules_close(struct node *node)
{
    /* After a failed open, close only the modules that were opened. */
    unsigned count = 0;
#define CLOSE(layer, name)                                                                                             \
    if (count++ < node->modules_open && node_##name##_module.close != NULL) node_##name##_module.close(&node->layer);
    MODULES(CLOSE)
}

void node_modules_control_work(struct node *node)
{
#define WORK(layer, name)                                                                                              \
    if (node_##name##_module.control_work != NULL) node_##name##_module.control_work(&node->layer);
    MODULES(WORK);
}

/* The earliest deadline of the Raft core, the postponed slow steps and all modules. */
uint64_t node_deadline_ns(struct node *node)
{
    uint64_t first_ns = node_is_operational(node) ? node->effects.deadline_ns : UINT64_MAX;
    if (node->skips_slow_steps) first_ns = MIN(first_ns, node->slow_steps_ns + NODE_SLOW_STEPS_NS);

    uint64_t due_ns;
#define DEADLINE(layer, name)                                                                                          \
    due_ns = node_##name##_module.deadline_ns != NULL ? node_##name##_module.deadline_ns(&node->layer) : UINT64_MAX;   \
    first_ns = MIN(first_ns, due_ns);
    MODULES(DEADLINE)

    node->iteration_due_ns = first_ns;
    return first_ns;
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
        node_machine_status_read(&node->apply, &ret->runner);
        ret->leader_peer = replication_leader(&node->replication);
        ret->counters.append_entries_inflight_max = ret->raft.append_entries_inflight_max;
    }

#define STATUS(layer, name)                                                                                            \
    if (node_##name##_module.status != NULL) node_##name##_module.status(&node->layer, ret);
    MODULES(STATUS)

    /* Readiness depends on the modules' warnings, so it comes last. */
    ret->not_ready = node_health_not_ready(&node->health, ret);
    ret->ready = ret->not_ready == NULL;
    ret->only_queries = !ret->ready && node_health_serves_only_queries(&node->health, ret);
}
