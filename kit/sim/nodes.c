/* SPDX-License-Identifier: Apache-2.0 */
/* nodes.c - starts, crashes and wipes the nodes of a world, and reports each of these events to the checks.
 *
 * A simulated process cannot die in the middle of a function. After a power cut, the node's code therefore runs to
 * the end of its step, while all its disk operations fail and all its messages are dropped. The scheduler then calls
 * world_crash(). To the other nodes, the process died at the instant of the cut. */
#include "kit/sim/world.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/layers.h"

static void disk_operation(void *context, enum sim_disk_operation_kind kind, uint64_t offset, uint64_t bytes)
{
    struct member *m = context;
    struct world *world = m->world;
    switch (kind) {
    case SIM_DISK_WRITE: trace_event(&world->trace, world->now_ns, m->i, TRACE_WRITE, offset, bytes); break;
    case SIM_DISK_FLUSH: trace_event(&world->trace, world->now_ns, m->i, TRACE_FLUSH, 0); break;
    case SIM_DISK_FLUSH_FAILED:
        trace_event(&world->trace, world->now_ns, m->i, TRACE_FLUSH_FAILED, 0);
        if (m->flush_failed_ns == 0) m->flush_failed_ns = world->now_ns;
        break;
    }
}

/* The power fails in the middle of the node's work. Drop everything that the node sends from now on. */
static void disk_power_cut(void *context)
{
    struct member *m = context;
    sim_net_mute(m->world->net, m->i);
    sim_link_mute(m->world->links, m->i);
    trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_POWER_CUT, sim_disk_operations(m->host.disk), 1);
}

void world_open_disk(struct member *m)
{
    sim_host_wipe(&m->host);
    sim_disk_watch_set(
        m->host.disk, &(struct sim_disk_watch){.context = m, .operation = disk_operation, .power_cut = disk_power_cut});
    sim_disk_lie(m->host.disk, m->world->plan.lying_disk);
}

void world_node_options(const struct member *m, struct node_options *options)
{
    const struct sim_plan *plan = &m->world->plan;
    const unsigned growth = world_growth(m->world);
    *options = (struct node_options){
        .cluster = "sim",
        .election_timeout_ns = plan->election_timeout_ns,
        .heartbeat_ns = plan->heartbeat_ns,
        .init = plan->keeps_flag || checks_committed(m->world) == 0 ? NODE_INIT_ORDERED : NODE_INIT_NONE,
        .allows_shards = true,
        .command_bytes_max = plan->command_bytes_max,
        .entry_bytes_max = growth * plan->entry_bytes_max,
        .ring_bytes = growth * plan->ring_bytes,
        .journal_bytes = growth * plan->journal_bytes,
        .map_bytes = 1 << 30,
        .append_inflight_bytes_max = growth * plan->ring_bytes / 4,
        .proposals_max = 4096,
        .queries_max = 256,
        .events_bytes = 1 << 20,
        .snapshot_after_bytes = plan->snapshot_after_bytes,
        .snapshot_work_ns = plan->snapshot_work_ns,
        .snapshot_age_ns = plan->snapshot_age_ns,
        .snapshot_look_ns = plan->snapshot_look_ns,
        .memtable_bytes = plan->memtable_bytes[m->i],
        .chunk_bytes = plan->chunk_bytes,
        .sessions = plan->sessions,
        .lease_reads = plan->lease_reads,
        .replies_bytes = RUNNER_REPLIES_BYTES_MIN,
        .queries_bytes = 256 << 10,
        .level = plan->level,
        .plugin = &m->world->files[m->configured],
        .build = {.version = {m->world->admin.has_new_build ? '2' : '1'},
                  .levels = {plan->format_level,
                             m->world->admin.has_new_build ? plan->next_format_level : plan->format_level}},
        .call_timeout_ns = plan->call_timeout_ns != 0 ? plan->call_timeout_ns : 30 * SIM_S,
        .stuck_after_ns = 300 * SIM_S,
        /* A majority can agree on a state in such a run, unless a vote is lost by D9 (A36): all injected divergences
         * lead to the same wrong state, and an odd number of voters cannot split evenly. */
        .trusts_hash = plan->fault_ns[FAULT_MEMBERS] == 0 && plan->listed % 2 == 1,
        .stops_on_fault = plan->stops_on_fault,
    };
    sim_host_configure(&m->host, plan->listed, options);
    for (unsigned k = 0; k < options->member_count; k++) {
        const struct member *listed = k == options->self ? m : &m->world->members[k];
        world_describe(listed->i, listed->ports, &options->members[k]);
    }
}

bool world_was_removed(const struct member *m)
{
    return m->was_member && checks_role(m->world, m->i) == 0;
}

/* The process could not start, or died while starting. */
static void start_failed(struct member *m, int error, const char *why)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_START_FAILED, (uint64_t)(int64_t)error);

    /* A failed start is a bug unless an injected fault explains the failure. */
    bool power_cut = !sim_disk_powered(m->host.disk);
    bool full = error == LOCKSTEP_ENOSPC && m->full_until_ns != 0;
    bool wiped = error == LOCKSTEP_ECORRUPT && world->all_hosts_went_down;
    bool is_corrupt = !power_cut && corruption_explains_error(m, error);
    if (!power_cut && m->flush_failed_ns == 0 && !full && !world_was_removed(m) && !is_corrupt && !wiped)
        world_violated(world, "n%u does not start on its own data: error %d: %s", m->i + 1, error, why);

    if (!power_cut) sim_disk_kill(m->host.disk);
    sim_disk_power_on(m->host.disk);
    if (is_corrupt) corruption_undo(world);

    m->flush_fails = false;
    m->flush_failed_ns = 0;
    m->restart_ns = world->now_ns + random_between(&world->random, SIM_MS, 500 * SIM_MS);
}

/* A node that belongs to the existing cluster, and can dial others now. */
static struct member *world_find_dialler(struct world *world)
{
    for (unsigned k = 0; k < world->plan.nodes; k++) {
        struct member *m = &world->members[k];
        if (m->host.node != NULL && m->host.node->identity.state == IDENTITY_COMPLETE && !world_paused(m)) return m;
    }
    return NULL;
}

/* Deliver a member's handshake directly to the node plan.hears. I2 needs one listed node to hear of the existing
 * cluster before bootstrapping another. Handshakes to the other nodes are subject to faults. */
static void member_deliver_handshake(const struct member *from, const struct transport_owner *to)
{
    char reason[TRANSPORT_REASON_BYTES_MAX];
    struct transport_handshake handshake;
    unsigned peer = RAFT_MEMBERS_MAX;
    node_transport_handshake(from->host.node, &handshake);
    (void)to->handshake_check(to->context, &peer, &handshake, reason);
}

/* Open the node on its directory as it is, and connect it. Returns node_open()'s error; then there is no node. */
static int member_open(struct member *m, char why[NODE_WHY_BYTES_MAX])
{
    struct world *world = m->world;

    m->restart_ns = SIM_NEVER;
    m->stopping = false;
    m->starts++;
    memset(&m->seen, 0, sizeof m->seen);

    struct node_options options;
    world_node_options(m, &options);
    struct node_env env = sim_host_env(&m->host);
    struct node_owner owner = clients_owner(m);
    int rc = sim_host_start(&m->host, &options, &env, &owner, why);
    if (rc != 0) return rc;

    struct transport_owner transport_owner = node_transport_owner(m->host.node);
    struct transport_handshake handshake;
    node_transport_handshake(m->host.node, &handshake);
    if (world->plan.shares_memory)
        m->host.transport = sim_memory_open(m, m->host.transport, &transport_owner, &handshake);
    node_attach(m->host.node, m->host.transport);
    return 0;
}

void world_start(struct world *world, unsigned i)
{
    struct member *m = &world->members[i];
    lk_assert(m->host.node == NULL);

    bool hears = i == world->plan.hears && !m->was_member && checks_committed(world) > 0;
    const struct member *from = world_find_dialler(world);
    if (hears && from == NULL) { /* the operator waits for a running member before starting this node */
        m->restart_ns = world->now_ns + random_between(&world->random, SIM_MS, SIM_S);
        return;
    }

    char why[NODE_WHY_BYTES_MAX] = "";
    int rc = member_open(m, why);
    if (rc != 0) {
        start_failed(m, rc, why);
        return;
    }

    struct transport_owner transport_owner = node_transport_owner(m->host.node);
    if (hears && m->host.node->identity.state != IDENTITY_COMPLETE) member_deliver_handshake(from, &transport_owner);
    checks_started(m);
    m->host.due_ns[NODE_LOOP] = world->now_ns;
}

int world_try(struct world *world, unsigned i, char why[NODE_WHY_BYTES_MAX])
{
    struct member *m = &world->members[i];
    lk_assert(m->host.node == NULL);
    int rc = member_open(m, why);

    if (rc == 0) {
        const char *text = "";
        struct transport_peer_status peer;

        /* On the simulated network, asking for a peer's status completes the handshake. */
        for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++)
            m->host.transport->ops->peer_status(m->host.transport, number, &peer);
        if (m->host.node->storage != NULL) rc = storage_failed(m->host.node->storage, &text);
        snprintf(why, NODE_WHY_BYTES_MAX, "%s", text);

        m->host.transport->ops->close(m->host.transport);
        node_close(m->host.node);
        m->host.node = NULL;
    }

    sim_disk_kill(m->host.disk);
    sim_disk_power_on(m->host.disk);
    return rc;
}

void world_crash(struct world *world, unsigned i, bool power, uint64_t restart_ns)
{
    struct member *m = &world->members[i];
    lk_assert(m->host.node != NULL);

    checks_dies(m);
    if (!power && sim_disk_powered(m->host.disk)) trace_event(&world->trace, world->now_ns, i, TRACE_KILL, 0);
    sim_host_crash(&m->host, power);
    clients_node_died(world, m);

    m->flush_fails = false;
    m->flush_failed_ns = 0;
    m->restart_ns = restart_ns;

    if (power && random_chance(&world->random, 1, 2)) { /* the reboot restarts the host's clock */
        m->host.clock_at_ns = world->now_ns;
        m->host.clock_ns = random_between(&world->random, 1 * SIM_S, 100 * SIM_S);
    }
}

void world_host_down(struct world *world, unsigned i, uint64_t restart_ns)
{
    struct member *m = &world->members[i];
    if (m->host.node != NULL) {
        world_crash(world, i, true, restart_ns);
        return;
    }

    sim_disk_power_cut(m->host.disk);
    sim_disk_power_on(m->host.disk);
    m->restart_ns = restart_ns;
}

void world_wipe(struct world *world, unsigned i)
{
    struct member *m = &world->members[i];
    lk_assert(m->host.node == NULL);
    trace_event(&world->trace, world->now_ns, i, TRACE_WIPE, 0);
    world_open_disk(m);
    m->full_until_ns = 0;
    if (world->corruption.i == i) world->corruption.on = false;
    checks_wiped(m);
}
