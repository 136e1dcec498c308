/* SPDX-License-Identifier: Apache-2.0 */
#include "kit/sim/world.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/layers.h"

enum { STEPS_WITHOUT_TIME_MAX = 100000 };

_Noreturn void world_violated(struct world *world, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    fprintf(stderr, "VIOLATED in the %s phase, at %llu.%06llu s: %s\n", world->phase,
            (unsigned long long)(world->now_ns / SIM_S), (unsigned long long)(world->now_ns / SIM_US % 1000000), text);
    abort();
}

/* --- callbacks of the disk and the network -------------------------------------------------------------------- */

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

static void net_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    checks_sent(context, from, to, send);
}

/* --- start and stop ------------------------------------------------------------------------------------------- */

static void doors_open(struct member *m)
{
    sim_host_wipe(&m->host);
    sim_disk_watch_set(
        m->host.disk, &(struct sim_disk_watch){.context = m, .operation = disk_operation, .power_cut = disk_power_cut});
    sim_disk_lie(m->host.disk, m->world->plan.lying_disk);
}

void world_open(struct world *world, const struct sim_plan *plan, struct copies *copies, struct workload *workload,
                bool print)
{
    memset(world, 0, sizeof *world);
    world->plan = *plan;
    world->copies = copies;
    world->workload = workload;
    world->trace.print = print;
    world->phase = "bootstrap";
    random_seed(&world->random, plan->seed ^ UINT64_C(0x6c6f636b73746570));
    world->now_ns = 1 * SIM_S;
    world->net = sim_net_open(&world->random, &world->now_ns);
    world->links = sim_links_open(&world->random, &world->now_ns);
    sim_net_watch_set(world->net, &(struct sim_net_watch){.context = world, .sent = net_sent});
    world->site = (struct sim_site){.now_ns = &world->now_ns,
                                    .random = &world->random,
                                    .net = world->net,
                                    .wake_ns_min = world->plan.work_ns_min,
                                    .wake_ns_max = world->plan.work_ns_max,
                                    .print = print};
    world->truth = truth_open();
    for (unsigned i = 0; i < plan->nodes; i++) {
        struct member *m = &world->members[i];
        m->world = world;
        m->i = i;
        m->host = (struct sim_host){.site = &world->site, .end = i, .cannot_map_log = i == 2};
        doors_open(m);
        m->restart_ns = world->now_ns + random_below(&world->random, 100 * SIM_MS);
        m->host.clock_at_ns = world->now_ns;
        m->host.clock_ns = random_between(&world->random, 1 * SIM_S, 100000 * SIM_S);
        if (i < plan->listed && (i + plan->seed) % plan->listed < (plan->listed - 1) / 2)
            clocks_move(m, plan->clock_error_ns);
        if (plan->drift_ppm_max != 0)
            m->host.drift_ppm =
                (int64_t)random_below(&world->random, 2 * plan->drift_ppm_max + 1) - (int64_t)plan->drift_ppm_max;
    }
    for (unsigned kind = 0; kind < FAULTS; kind++) world->fault_due_ns[kind] = SIM_NEVER;
    world->faults_next_ns = SIM_NEVER;
    world->admin.due_ns = plan->troubles_machine ? world->now_ns : SIM_NEVER;
    witness_open(world);
    clients_open(world);
    keeper_open(world);
    observers_open(world);
    watchers_open(world);
    streams_open(world);
}

void world_close(struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) sim_host_close(&world->members[i].host);
    earlier_forget(world);
    observers_close(world);
    streams_close(world);
    sim_links_close(world->links);
    sim_net_close(world->net);
    clients_close(world);
    transfers_close(world);
    free(world->machine_changes);
    truth_close(world->truth);
}

static void options_of(const struct member *m, struct node_options *options)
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
        .stops_on_fault = plan->stops_on_fault,
    };
    sim_host_configure(&m->host, plan->listed, options);
}

/* Members that were removed are told so, and end. */
static bool was_removed(const struct member *m)
{
    return m->was_member && checks_role(m->world, m->i) == 0;
}

/* The process could not start, or died while starting. */
static void start_failed(struct member *m, int error, const char *why)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_START_FAILED, (uint64_t)(int64_t)error);
    bool power_cut = !sim_disk_powered(m->host.disk);
    bool full = error == LOCKSTEP_ENOSPC && m->full_until_ns != 0;
    bool wiped = error == LOCKSTEP_ECORRUPT && world->all_hosts_went_down;
    bool rotten = !power_cut && rot_excuses(m, error);
    if (!power_cut && m->flush_failed_ns == 0 && !full && !was_removed(m) && !rotten && !wiped)
        world_violated(world, "n%u does not start on its own data: error %d: %s", m->i + 1, error, why);
    if (!power_cut) sim_disk_kill(m->host.disk);
    sim_disk_power_on(m->host.disk);
    if (rotten) rot_undo(world);
    m->flush_fails = false;
    m->flush_failed_ns = 0;
    m->restart_ns = world->now_ns + random_between(&world->random, SIM_MS, 500 * SIM_MS);
}

/* A node that belongs to the existing cluster, and can dial others now. */
static struct member *speaker(struct world *world)
{
    for (unsigned k = 0; k < world->plan.nodes; k++) {
        struct member *m = &world->members[k];
        if (m->host.node != NULL && m->host.node->identity.state == IDENTITY_COMPLETE && !world_paused(m)) return m;
    }
    return NULL;
}

/* Deliver a member's handshake directly to the node plan.hears. I2 needs one listed node to hear of the existing
 * cluster before bootstrapping another. Handshakes to the other nodes are subject to faults. */
static void member_dials(const struct member *from, const struct transport_owner *to)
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
    options_of(m, &options);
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
    const struct member *from = speaker(world);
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
    if (hears && m->host.node->identity.state != IDENTITY_COMPLETE) member_dials(from, &transport_owner);
    checks_started(m);
    m->host.due_ns[NODE_LOOP] = world->now_ns;
}

void world_disarm(struct member *m)
{
    sim_disk_power_cut_after(m->host.disk, UINT64_MAX - sim_disk_operations(m->host.disk));
    sim_disk_fail_flush_after(m->host.disk, UINT64_MAX);
}

int world_try(struct world *world, unsigned i, char why[NODE_WHY_BYTES_MAX])
{
    struct member *m = &world->members[i];
    lk_assert(m->host.node == NULL);
    int rc = member_open(m, why);
    if (rc == 0) {
        const char *text = "";
        struct transport_peer_status peer;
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
    doors_open(m);
    m->full_until_ns = 0;
    if (world->rot.i == i) world->rot.on = false;
    checks_wiped(m);
}

unsigned world_leader(const struct member *m)
{
    unsigned peer = node_leader(m->host.node);
    if (peer >= RAFT_MEMBERS_MAX) return SIM_NODES_MAX;
    const char *name = node_options_of(m->host.node)->members[peer].name;
    return name[0] == 'n' ? (unsigned)(name[1] - '1') : SIM_NODES_MAX;
}

bool world_serves(const struct member *m)
{
    return m->host.node != NULL && m->seen.operational && !m->given_up && !world_paused(m) &&
           checks_role(m->world, m->i) != 0;
}

void world_pause(struct world *world, unsigned i, uint64_t ns)
{
    for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++)
        sim_host_block(&world->members[i].host, thread, ns);
}

/* --- steps ---------------------------------------------------------------------------------------------------- */

static uint64_t restart_soon(struct world *world)
{
    return world->now_ns + random_between(&world->random, SIM_MS, world->plan.fault_length_ns_max);
}

/* The process exited without being killed. A fault, a stop or a removal must explain the exit. */
static void world_node_ended(struct member *m, int error, const char *why)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_EXIT, (uint64_t)(int64_t)error);
    bool starting = error == LOCKSTEP_ENOSPC && m->full_until_ns != 0 && m->seen.term == 0;
    bool rotten = rot_excuses(m, error);
    if (m->flush_failed_ns == 0 && !m->stopping && !starting && !was_removed(m) && !rotten)
        world_violated(world, "n%u ends by itself: error %d: %s", m->i + 1, error, why);
    world_crash(world, m->i, false, restart_soon(world));
    if (rotten) rot_undo(world);
}

static void loop_iterate(struct member *m)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ITERATION, 0);
    sim_host_work(&m->host, NODE_LOOP);
    if (!sim_disk_powered(m->host.disk)) {
        world_crash(world, m->i, true, restart_soon(world));
        return;
    }
    checks_turned(m);
    members_trust(m);
    const char *why = "told to stop";
    int error = node_failed(m->host.node, &why);
    if (node_removed(m->host.node) && !m->stopping) { /* as the server does */
        m->stopping = true;
        node_stop(m->host.node);
    }
    if (error != 0 || (m->stopping && node_drained(m->host.node))) {
        world_node_ended(m, error, why);
        return;
    }
    /* R8: the process must exit soon after a failed flush. */
    if (m->flush_failed_ns != 0 && world->now_ns > m->flush_failed_ns + SIM_S)
        world_violated(world, "n%u goes on after a failed flush", m->i + 1);
}

/* Pause the process after its first look at the clock. Events that arrive during the pause belong to the same
 * iteration. */
static void iteration_stop(struct member *m)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ITERATION_STOPPED, m->iteration_stops_ns / SIM_MS);
    m->host.iteration_began_ns = m->host.due_ns[NODE_LOOP] = world->now_ns;
    world_pause(world, m->i, m->iteration_stops_ns);
    m->iteration_stops_ns = 0;
}

static void thread_work(struct member *m, enum node_thread thread)
{
    struct world *world = m->world;
    if (thread == NODE_LOOP && m->iteration_stops_ns != 0) {
        iteration_stop(m);
        return;
    }
    if (thread == NODE_LOOP && world->plan.shares_memory) sim_link_work(world->links, m->i);
    if (thread == NODE_LOOP) {
        loop_iterate(m);
        return;
    }
    trace_event(&world->trace, world->now_ns, m->i, TRACE_WORK, thread);
    sim_host_work(&m->host, thread);
    if (!sim_disk_powered(m->host.disk)) world_crash(world, m->i, true, restart_soon(world));
}

/* The loop also works when a process of the same host rings. */
static uint64_t thread_due(const struct member *m, enum node_thread thread)
{
    uint64_t due_ns = sim_host_due_ns(&m->host, thread);
    uint64_t local_ns = thread == NODE_LOOP ? sim_link_first_ns(m->world->links, m->i) : SIM_NEVER;
    if (local_ns < m->host.blocked_ns[thread]) local_ns = m->host.blocked_ns[thread];
    if (local_ns < m->host.busy_ns[thread]) local_ns = m->host.busy_ns[thread];
    return local_ns < due_ns ? local_ns : due_ns;
}

enum {
    DUE_NOTHING,
    DUE_THREAD,
    DUE_START,
    DUE_CALL,
    DUE_CLIENTS,
    DUE_KEEPER,
    DUE_OBSERVERS,
    DUE_WATCHERS,
    DUE_STREAMS,
    DUE_FAULTS
};

struct due {
    uint64_t at_ns;
    uint8_t what, thread;
    struct member *m;
};

static void earlier(struct due *due, uint64_t at_ns, uint8_t what, struct member *m, uint8_t thread)
{
    if (at_ns < due->at_ns) *due = (struct due){.at_ns = at_ns, .what = what, .thread = thread, .m = m};
}

static struct due next_due(struct world *world)
{
    struct due due = {.at_ns = SIM_NEVER};
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        struct member *m = &world->members[i];
        if (m->host.node == NULL) {
            earlier(&due, m->restart_ns, DUE_START, m, 0);
            continue;
        }
        for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++)
            earlier(&due, thread_due(m, thread), DUE_THREAD, m, (uint8_t)thread);
        if (m->calls_head != m->calls_tail) {
            uint64_t at_ns = m->calls[m->calls_head % SIM_CALLS_WAITING_MAX].due_ns;
            if (at_ns < m->host.blocked_ns[NODE_LOOP]) at_ns = m->host.blocked_ns[NODE_LOOP];
            earlier(&due, at_ns, DUE_CALL, m, 0);
        }
    }
    earlier(&due, clients_next_ns(world), DUE_CLIENTS, NULL, 0);
    earlier(&due, keeper_next_ns(world), DUE_KEEPER, NULL, 0);
    earlier(&due, observers_next_ns(world), DUE_OBSERVERS, NULL, 0);
    earlier(&due, world->watchers_due_ns, DUE_WATCHERS, NULL, 0);
    earlier(&due, world->streams_due_ns, DUE_STREAMS, NULL, 0);
    earlier(&due, world->faults_next_ns, DUE_FAULTS, NULL, 0);
    return due;
}

bool world_step(struct world *world, uint64_t end_ns)
{
    struct due due = next_due(world);
    if (due.at_ns > end_ns) {
        world->now_ns = end_ns;
        return false;
    }
    static uint64_t without_time;
    if (due.at_ns > world->now_ns) {
        world->now_ns = due.at_ns;
        without_time = 0;
    } else if (++without_time > STEPS_WITHOUT_TIME_MAX) {
        world_violated(world, "steps without end while no time passes");
    }
    world->steps++;
    switch (due.what) {
    case DUE_THREAD: thread_work(due.m, due.thread); break;
    case DUE_START: world_start(world, due.m->i); break;
    case DUE_CALL: clients_arrive(world, due.m); break;
    case DUE_CLIENTS: clients_work(world); break;
    case DUE_KEEPER: keeper_work(world); break;
    case DUE_OBSERVERS: observers_work(world); break;
    case DUE_WATCHERS: watchers_work(world); break;
    case DUE_STREAMS: streams_work(world); break;
    case DUE_FAULTS: faults_work(world); break;
    default: lk_unreachable();
    }
    return true;
}
