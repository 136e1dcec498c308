/* SPDX-License-Identifier: Apache-2.0 */
/* scheduler.c - creates a world, and runs it as a discrete-event simulation: find the earliest step, jump to its time,
 * and run that step.
 *
 * A *step* is one piece of work of one actor: a thread of a node, a client, or the fault injector. Steps never
 * overlap and take no simulated time; concurrency comes from the random delays that decide their order. There is no
 * event queue. Each actor keeps the time of its next step, and the few actors are scanned before each step. */
#include "kit/sim/workload.h"
#include "kit/sim/world.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/layers.h"

enum { STEPS_WITHOUT_TIME_MAX = 100000 };

static void net_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    checks_sent(context, from, to, send);
}

void world_open(struct world *world, const struct sim_plan *plan, struct copies *copies, struct workload *workload,
                bool print)
{
    memset(world, 0, sizeof *world);
    world->plan = *plan;
    world->copies = copies;
    world->workload = workload;
    world->hooks = workload_hooks(workload);
    if (world->hooks != NULL) world->audit = world->hooks->run_open();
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
        m->host.interrupts_per_1000 = plan->interrupts_per_1000;
        m->host.reader_ns_max = plan->reader_ns_max;
        world_open_disk(m);

        m->restart_ns = world->now_ns + random_below(&world->random, 100 * SIM_MS);
        m->host.clock_at_ns = world->now_ns;
        m->host.clock_ns = random_between(&world->random, 1 * SIM_S, 100000 * SIM_S);

        /* A minority of the initial members starts with a wrong wall clock. */
        if (i < plan->listed && (i + plan->seed) % plan->listed < (plan->listed - 1) / 2)
            clocks_move(m, plan->clock_error_ns);
        if (plan->drift_ppm_max != 0)
            m->host.drift_ppm =
                (int64_t)random_below(&world->random, 2 * plan->drift_ppm_max + 1) - (int64_t)plan->drift_ppm_max;
    }

    for (unsigned kind = 0; kind < FAULTS; kind++) world->fault_due_ns[kind] = SIM_NEVER;
    world->faults_next_ns = SIM_NEVER;
    world->clones_due_ns = plan->clone_ns != 0 ? plan->clone_ns : SIM_NEVER;
    world->moves.due_ns = SIM_NEVER;
    world->admin.due_ns = plan->troubles_machine ? world->now_ns : SIM_NEVER;

    witness_open(world);
    clients_open(world);
    keeper_open(world);
    stubs_open(world);
    observers_open(world);
    watchers_open(world);
    streams_open(world);
}

void world_close(struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) sim_host_close(&world->members[i].host);

    stale_copy_forget(world);
    sim_disk_close(world->corruption.whole);
    observers_close(world);
    streams_close(world);
    sim_links_close(world->links);
    sim_net_close(world->net);
    clients_close(world);
    if (world->hooks != NULL) world->hooks->run_close(world);
    free(world->machine_changes);
    truth_close(world->truth);
}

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
    bool is_corrupt = corruption_explains_error(m, error);
    if (m->flush_failed_ns == 0 && !m->stopping && !starting && !world_was_removed(m) && !is_corrupt)
        world_violated(world, "n%u exits unexpectedly: error %d: %s", m->i + 1, error, why);

    world_crash(world, m->i, false, restart_soon(world));
    if (is_corrupt) corruption_undo(world);
}

/* Run one iteration of a node's event loop, run the checks, and end the process if the node wants to exit. */
static void loop_iterate(struct member *m)
{
    struct world *world = m->world;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ITERATION, 0);
    sim_host_work(&m->host, NODE_LOOP);

    /* After a power cut within the iteration, the node's memory reflects work that never happened, so skip the
     * checks. */
    if (!sim_disk_powered(m->host.disk)) {
        m->place = (struct sim_place){0};
        world_crash(world, m->i, true, restart_soon(world));
        return;
    }

    checks_after_iteration(m);
    moves_check(m);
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

    /* After a failed flush nobody knows which data is durable, so the process must exit (R8). */
    if (m->flush_failed_ns != 0 && world->now_ns > m->flush_failed_ns + SIM_S)
        world_violated(world, "n%u continues after a failed flush", m->i + 1);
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

/* When a thread runs next. A doorbell from a process of the same host also wakes the loop. */
static uint64_t thread_due(const struct member *m, enum node_thread thread)
{
    uint64_t due_ns = sim_host_due_ns(&m->host, thread);
    uint64_t local_ns = thread == NODE_LOOP ? sim_link_first_ns(m->world->links, m->i) : SIM_NEVER;
    if (local_ns < m->host.blocked_ns[thread]) local_ns = m->host.blocked_ns[thread];
    if (local_ns < m->host.busy_ns[thread]) local_ns = m->host.busy_ns[thread];
    return local_ns < due_ns ? sim_host_thawed_ns(&m->host, local_ns) : due_ns;
}

enum {
    DUE_NOTHING,
    DUE_THREAD,
    DUE_START,
    DUE_CALL,
    DUE_CLIENTS,
    DUE_KEEPER,
    DUE_STUBS,
    DUE_OBSERVERS,
    DUE_WATCHERS,
    DUE_STREAMS,
    DUE_FAULTS,
    DUE_CLONES,
    DUE_MOVES
};

struct due {
    uint64_t at_ns;
    uint8_t what, thread;
    struct member *m;
};

/* Keep the earlier of two steps. The first one wins a tie, so the order of the calls is part of a seed's run. */
static void due_consider(struct due *due, uint64_t at_ns, uint8_t what, struct member *m, uint8_t thread)
{
    if (at_ns < due->at_ns) *due = (struct due){.at_ns = at_ns, .what = what, .thread = thread, .m = m};
}

static struct due next_due(struct world *world)
{
    struct due due = {.at_ns = SIM_NEVER};

    for (unsigned i = 0; i < world->plan.nodes; i++) {
        struct member *m = &world->members[i];
        if (m->host.node == NULL) {
            due_consider(&due, m->restart_ns, DUE_START, m, 0);
            continue;
        }

        for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++)
            due_consider(&due, thread_due(m, thread), DUE_THREAD, m, (uint8_t)thread);
        if (m->calls_head != m->calls_tail) {
            uint64_t at_ns = m->calls[m->calls_head % SIM_CALLS_WAITING_MAX].due_ns;
            if (at_ns < m->host.blocked_ns[NODE_LOOP]) at_ns = m->host.blocked_ns[NODE_LOOP];
            due_consider(&due, at_ns, DUE_CALL, m, 0);
        }
    }

    due_consider(&due, clients_next_ns(world), DUE_CLIENTS, NULL, 0);
    due_consider(&due, keeper_next_ns(world), DUE_KEEPER, NULL, 0);
    due_consider(&due, world->stubs.due_ns, DUE_STUBS, NULL, 0);
    due_consider(&due, observers_next_ns(world), DUE_OBSERVERS, NULL, 0);
    due_consider(&due, world->watchers_due_ns, DUE_WATCHERS, NULL, 0);
    due_consider(&due, world->streams_due_ns, DUE_STREAMS, NULL, 0);
    due_consider(&due, world->faults_next_ns, DUE_FAULTS, NULL, 0);
    due_consider(&due, world->clones_due_ns, DUE_CLONES, NULL, 0);
    due_consider(&due, world->moves.due_ns, DUE_MOVES, NULL, 0);
    return due;
}

bool world_step(struct world *world, uint64_t end_ns)
{
    struct due due = next_due(world);
    if (due.at_ns > end_ns) {
        world->now_ns = end_ns;
        return false;
    }

    /* Time jumps to the next step. A livelock shows as endless steps at the same instant. */
    static uint64_t without_time;
    if (due.at_ns > world->now_ns) {
        world->now_ns = due.at_ns;
        without_time = 0;
    } else if (++without_time > STEPS_WITHOUT_TIME_MAX) {
        world_violated(world, "livelock: steps continue while no time passes");
    }

    world->steps++;
    switch (due.what) {
    case DUE_THREAD: thread_work(due.m, due.thread); break;
    case DUE_START: world_start(world, due.m->i); break;
    case DUE_CALL: clients_arrive(world, due.m); break;
    case DUE_CLIENTS: clients_work(world); break;
    case DUE_KEEPER: keeper_work(world); break;
    case DUE_STUBS: stubs_work(world); break;
    case DUE_OBSERVERS: observers_work(world); break;
    case DUE_WATCHERS: watchers_work(world); break;
    case DUE_STREAMS: streams_work(world); break;
    case DUE_FAULTS: faults_work(world); break;
    case DUE_CLONES:
        world->clones_due_ns = SIM_NEVER;
        staging_happen(world);
        failover_happen(world);
        break;
    case DUE_MOVES: moves_work(world); break;
    default: lk_unreachable();
    }
    return true;
}

void world_run_until(struct world *world, uint64_t end_ns)
{
    while (world_step(world, end_ns)) continue;
}
