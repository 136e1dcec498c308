/* SPDX-License-Identifier: Apache-2.0 */
/* faults.c - chooses the faults and their times. Each kind recurs after a random time around the plan's mean.
 *
 * The scheduler calls faults_work() at world->faults_next_ns. Simple faults are injected here; those that need their
 * own checks are in corruption.c, stale_copy.c, incarnation.c, members.c, defects.c and admin.c.
 * When the safety phase ends,
 * faults_end() repairs the cluster but *gives up* a random minority, which stays broken. That tests whether a
 * majority alone really suffices. */
#include "base/assert.h"
#include "kit/sim/world.h"

enum { LOG_SPACE_TO_START = 1 << 20 };

/* An outage lasts longer than an unused session lives. */
static uint64_t length_of_outage(struct world *world)
{
    uint64_t expiry_ns = world->plan.sessions.expiry_ns;
    return random_between(&world->random, expiry_ns, 2 * expiry_ns);
}

static uint64_t fault_duration_ns(struct world *world)
{
    return random_between(&world->random, SIM_MS, world->plan.fault_length_ns_max);
}

static void fault_schedule(struct world *world, unsigned kind)
{
    uint64_t mean = world->plan.fault_ns[kind];
    world->fault_due_ns[kind] = mean == 0 ? SIM_NEVER : world->now_ns + random_between(&world->random, 1, 2 * mean);
}

/* Cache the earliest time at which a fault begins or ends, because every step needs that time. */
static void faults_update_next(struct world *world)
{
    uint64_t next = world->admin.due_ns;
    for (unsigned kind = 0; kind < FAULTS; kind++)
        if (world->fault_due_ns[kind] < next) next = world->fault_due_ns[kind];
    if (world->corruption.on && world->corruption.undo_ns < next) next = world->corruption.undo_ns;
    if (world->survivor.m != NULL && world->survivor.due_ns < next) next = world->survivor.due_ns;

    for (unsigned from = 0; from < world->plan.nodes; from++) {
        const struct member *m = &world->members[from];
        if (m->full_until_ns != 0 && m->full_until_ns < next) next = m->full_until_ns;
        if (m->away_until_ns != 0 && m->away_until_ns < next) next = m->away_until_ns;
        for (unsigned to = 0; to < world->plan.nodes; to++) {
            uint64_t until_ns = world->partitions[from][to].until_ns;
            if (until_ns != 0 && until_ns < next) next = until_ns;
        }
    }

    world->faults_next_ns = next;
}

void faults_begin(struct world *world)
{
    const struct sim_plan *plan = &world->plan;
    world->faults_on = true;

    sim_net_faults_set(world->net, &(struct sim_net_faults){.delay_ns_min = plan->delay_ns_min,
                                                            .delay_ns_max = plan->delay_ns_max,
                                                            .loss_per_1000 = plan->loss_per_1000,
                                                            .duplicate_per_1000 = plan->duplicate_per_1000});
    sim_links_faults_set(world->links, &(struct sim_link_faults){.delay_ns_min = plan->doorbell_ns_min,
                                                                 .delay_ns_max = plan->doorbell_ns_max,
                                                                 .refused_per_1000 = plan->refused_per_1000,
                                                                 .late_per_1000 = plan->late_per_1000,
                                                                 .hang_up_per_1000 = plan->broken_per_1000});

    for (unsigned kind = 0; kind < FAULTS; kind++) fault_schedule(world, kind);
    faults_update_next(world);
}

/* --- links ---------------------------------------------------------------------------------------------------- */

/* Block one direction of a link. If partitions overlap, the later end wins. */
static void partition_link(struct world *world, unsigned from, unsigned to, uint64_t until_ns)
{
    if (from == to || until_ns <= world->partitions[from][to].until_ns) return;
    if (world->partitions[from][to].until_ns == 0) {
        trace_event(&world->trace, world->now_ns, from, TRACE_PARTITION, to);
        sim_net_partition(world->net, from, to, true);
    }
    world->partitions[from][to].until_ns = until_ns;
}

static void partition_heal(struct world *world, unsigned from, unsigned to)
{
    trace_event(&world->trace, world->now_ns, from, TRACE_LINK_HEALED, to);
    world->partitions[from][to].until_ns = 0;
    sim_net_partition(world->net, from, to, false);
}

enum { ISOLATE_SENDING = 1, ISOLATE_RECEIVING = 2 };

/* Cut node i off from all other nodes. `ways` has one or both of the bits above. */
static void partition_isolate(struct world *world, unsigned i, unsigned ways, uint64_t until_ns)
{
    for (unsigned k = 0; k < world->plan.nodes; k++) {
        if (ways & ISOLATE_SENDING) partition_link(world, i, k, until_ns);
        if (ways & ISOLATE_RECEIVING) partition_link(world, k, i, until_ns);
    }
}

static void partition_split(struct world *world, uint64_t until_ns)
{
    uint64_t side = random_u64(&world->random); /* bit i: the side of node i */
    for (unsigned from = 0; from < world->plan.nodes; from++)
        for (unsigned to = 0; to < world->plan.nodes; to++)
            if ((side >> from & 1) != (side >> to & 1)) partition_link(world, from, to, until_ns);
}

/* --- one fault ------------------------------------------------------------------------------------------------ */

static void pause_node(struct world *world, unsigned i, uint64_t ns)
{
    trace_event(&world->trace, world->now_ns, i, TRACE_PAUSE, ns / SIM_MS);
    world_pause(world, i, ns);
}

/* A busy host stops one process, or all but one: a leader may continue while its voters are stopped. */
static void stop_iterations(struct world *world, unsigned i, uint64_t ns)
{
    bool all_others = random_chance(&world->random, 1, 2);
    for (unsigned k = 0; k < world->plan.nodes; k++)
        if ((k == i) != all_others) world->members[k].iteration_stops_ns = ns;
}

static bool anybody_is_paused(const struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++)
        if (world->members[i].host.node != NULL && world_paused(&world->members[i])) return true;
    return false;
}

static void fault_slow_thread(struct world *world, unsigned i, enum node_thread thread)
{
    uint64_t ns = fault_duration_ns(world);
    trace_event(&world->trace, world->now_ns, i, TRACE_SLOW, thread, ns / SIM_MS);
    if (thread == NODE_MACHINE && world->plan.troubles_machine && random_chance(&world->random, 1, 2))
        world->members[i].slow_until_ns = world->now_ns + 4 * ns;
    else
        sim_host_block(&world->members[i].host, thread, ns);
}

/* Arm a power cut for one of the next disk operations. Unlike a crash between two steps, this can fall between a
 * write and its flush. */
static void power_cut_soon(struct world *world, struct member *m)
{
    uint64_t operations = random_below(&world->random, 12);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ARMED, operations, SIM_NEVER);
    sim_disk_power_cut_after(m->host.disk, operations);
}

static void flush_fails_soon(struct world *world, struct member *m)
{
    uint64_t flushes = random_below(&world->random, 12);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ARMED, SIM_NEVER, flushes);
    sim_disk_fail_flush_after(m->host.disk, flushes);
}

/* Fill the disk. The log keeps space for a start and for book-keeping. Half of the time, other files get no space. */
static void disk_full(struct world *world, struct member *m, uint64_t until_ns)
{
    bool log_alone = random_chance(&world->random, 1, 2);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_FULL, 1, log_alone);
    if (!log_alone) {
        sim_disk_capacity(m->host.disk, 0);
        sim_disk_full_at(m->host.disk, SIM_DISK_FULL_AT_FLUSH);
    }
    sim_kv_capacity(m->host.kv, sim_kv_bytes(m->host.kv) + LOG_SPACE_TO_START);
    m->full_until_ns = until_ns;
}

static void disk_freed(struct world *world, struct member *m)
{
    trace_event(&world->trace, world->now_ns, m->i, TRACE_FULL, 0);
    sim_disk_capacity(m->host.disk, UINT64_MAX);
    sim_disk_full_at(m->host.disk, SIM_DISK_FULL_NOWHERE);
    sim_kv_capacity(m->host.kv, UINT64_MAX);
    m->full_until_ns = 0;
}

static void fault_cut_shared_memory(struct world *world, struct member *m, uint64_t until_ns)
{
    if (until_ns <= m->away_until_ns) return;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_AWAY, 1);
    sim_link_away(world->links, m->i, true);
    m->away_until_ns = until_ns;
}

static void fault_restore_shared_memory(struct world *world, struct member *m)
{
    trace_event(&world->trace, world->now_ns, m->i, TRACE_AWAY, 0);
    sim_link_away(world->links, m->i, false);
    m->away_until_ns = 0;
}

static void fault_cut_all_power(struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++)
        if (world->members[i].host.node != NULL) world_crash(world, i, true, world->now_ns + fault_duration_ns(world));
}

static void fault_pause_all(struct world *world, uint64_t ns)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) pause_node(world, i, ns);
}

static void fault_fill_all_disks(struct world *world, uint64_t ns)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) disk_full(world, &world->members[i], world->now_ns + ns);
}

static void kill_children(struct world *world, unsigned i)
{
    bool everywhere = random_chance(&world->random, 1, 4);
    for (unsigned k = 0; k < world->plan.nodes; k++) {
        if (k != i && !everywhere) continue;
        trace_event(&world->trace, world->now_ns, k, TRACE_CHILDREN, 0);
        sim_processes_kill(&world->members[k].host);
    }
}

/* Make this member's state diverge, or the replays of most members. A run has only one of the two kinds. */
static void inject_divergence(struct world *world, struct member *m)
{
    if (world->to_diverge == NULL && !world->diverges_replays)
        world->diverges_replays = random_chance(&world->random, 1, 2);
    if (!world->diverges_replays) {
        world->to_diverge = m;
        return;
    }

    /* Killing the processes forces the replays. */
    for (struct member *other = world->members; other < world->members + world->plan.nodes; other++) {
        if (other == m && random_chance(&world->random, 3, 4)) continue;
        trace_event(&world->trace, world->now_ns, other->i, TRACE_CHILDREN, 0);
        sim_processes_kill(&other->host);
    }
}

static void fault_transfer_leadership(struct world *world, struct member *m)
{
    unsigned target = (unsigned)random_below(&world->random, world->plan.nodes + 1);
    char name[8] = "";
    if (target < world->plan.nodes) {
        name[0] = 'n';
        name[1] = (char)('1' + target);
    }

    int rc = node_transfer(m->host.node, name, 0);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_TRANSFER, target, (uint64_t)(int64_t)rc);
}

/* Inject one fault at a random node. A fault that does not apply, such as killing a node that is down, is dropped. */
static void fault_inject(struct world *world, enum plan_fault kind)
{
    unsigned i = (unsigned)random_below(&world->random, world->plan.nodes);
    struct member *m = &world->members[i];

    /* Half of the faults aim at the leader, because a fault matters most there. */
    if (random_chance(&world->random, 1, 2) && m->host.node != NULL) {
        unsigned leader = world_leader(m);
        if (leader < world->plan.nodes) {
            i = leader;
            m = &world->members[i];
        }
    }
    if (m == world->survivor.m) return; /* incarnation.c controls the survivor */

    unsigned other = (unsigned)random_below(&world->random, world->plan.nodes);
    uint64_t until_ns = world->now_ns + fault_duration_ns(world);
    bool runs = m->host.node != NULL;
    world->coverage.has_fault[kind] |= runs;

    switch (kind) {
    case FAULT_POWER_CUT: power_cut_soon(world, m); break; /* also during a start */
    case FAULT_KILL:
        if (runs) world_crash(world, i, false, until_ns);
        break;
    case FAULT_ALL_DOWN: fault_cut_all_power(world); break;
    case FAULT_STOP:
        if (runs && !m->stopping) {
            trace_event(&world->trace, world->now_ns, i, TRACE_STOP, 0);
            m->stopping = true;
            node_stop(m->host.node);
        }
        break;
    case FAULT_FLUSH: flush_fails_soon(world, m); break;
    case FAULT_FULL: disk_full(world, m, until_ns); break;
    case FAULT_ISOLATE: partition_isolate(world, i, 1 + (unsigned)random_below(&world->random, 3), until_ns); break;
    case FAULT_SPLIT: partition_split(world, until_ns); break;
    case FAULT_LINK: partition_link(world, i, other, until_ns); break;
    case FAULT_HANG_UP:
        if (i != other && runs) {
            trace_event(&world->trace, world->now_ns, i, TRACE_HANG_UP, other);
            sim_net_hang_up(world->net, i, other);
        }
        break;
    case FAULT_PAUSE:
        if (!world->plan.laps)
            pause_node(world, i, fault_duration_ns(world));
        else if (!anybody_is_paused(world)) /* a second pause could stop progress, and so prevent a lap */
            pause_node(world, other, fault_duration_ns(world));
        break;
    case FAULT_ITERATION: stop_iterations(world, i, fault_duration_ns(world)); break;
    case FAULT_SLOW_DISK: fault_slow_thread(world, i, NODE_JOURNAL); break;
    case FAULT_SLOW_THREAD:
        fault_slow_thread(world, i, NODE_LOG + (enum node_thread)random_below(&world->random, 3));
        break;
    case FAULT_WALL_CLOCK: {
        int64_t jump = (int64_t)random_below(&world->random, 20 * SIM_S) - (int64_t)(10 * SIM_S);
        if (random_chance(&world->random, 1, 16)) jump = INT64_C(10000) * 3600 * (int64_t)SIM_S; /* more than a year */
        trace_event(&world->trace, world->now_ns, i, TRACE_WALL_JUMP, (uint64_t)(jump < 0 ? -jump : jump) / SIM_MS,
                    jump < 0);
        clocks_move(m, jump);
        break;
    }
    case FAULT_TRANSFER:
        if (runs && !world_paused(m)) fault_transfer_leadership(world, m);
        break;
    case FAULT_MEMBERS: members_operate(world); break;
    case FAULT_MOVE: moves_begin(world, m); break;
    case FAULT_CORRUPTION: corruption_inject(world, m, until_ns); break;
    case FAULT_LOCAL:
        if (i == other) break;
        trace_event(&world->trace, world->now_ns, i, TRACE_LOCAL_HANG_UP, other);
        sim_link_hang_up(world->links, i, other);
        break;
    case FAULT_STALE_COPY: stale_copy_inject(world, m); break;
    case FAULT_AWAY: fault_cut_shared_memory(world, m, until_ns); break;
    case FAULT_MAJORITY: majority_lost(world, m); break;
    case FAULT_ASLEEP: fault_pause_all(world, length_of_outage(world)); break;
    case FAULT_ALL_FULL: fault_fill_all_disks(world, length_of_outage(world)); break;
    case FAULT_CALL: defects_break_call(m, until_ns); break;
    case FAULT_COMMAND: defects_break_command(m, until_ns); break;
    case FAULT_CHILDREN: kill_children(world, i); break;
    case FAULT_VERSION_FILE: defects_break_file(m); break;
    case FAULT_DIVERGENCE: inject_divergence(world, m); break;
    case FAULT_UPGRADE: admin_happen(world); break;
    case FAULTS: lk_unreachable();
    }
}

void faults_work(struct world *world)
{
    /* End the faults that have expired, before starting new ones. */
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        struct member *m = &world->members[i];
        if (m->full_until_ns != 0 && m->full_until_ns <= world->now_ns) disk_freed(world, m);
        if (m->away_until_ns != 0 && m->away_until_ns <= world->now_ns) fault_restore_shared_memory(world, m);
    }

    for (unsigned from = 0; from < world->plan.nodes; from++)
        for (unsigned to = 0; to < world->plan.nodes; to++)
            if (world->partitions[from][to].until_ns != 0 && world->partitions[from][to].until_ns <= world->now_ns)
                partition_heal(world, from, to);

    corruption_work(world);
    incarnation_work(world);
    admin_work(world);

    for (unsigned kind = 0; kind < FAULTS; kind++) {
        if (world->fault_due_ns[kind] > world->now_ns) continue;
        fault_schedule(world, kind);
        fault_inject(world, (enum plan_fault)kind);
    }

    faults_update_next(world);
}

/* Choose a lasting fault for a node that is given up. */
static void fault_give_up_member(struct world *world, struct member *m)
{
    m->given_up = true;
    unsigned how = (unsigned)random_below(&world->random, 4);
    switch (how) {
    case 0:
        if (m->host.node != NULL) world_crash(world, m->i, world->plan.level == DURABILITY_LEVEL_FSYNC, SIM_NEVER);
        m->restart_ns = SIM_NEVER;
        break;
    case 1:
        pause_node(world, m->i, 1000 * SIM_S);
        m->restart_ns = SIM_NEVER; /* a start would end the pause */
        break;
    default:
        /* Cut shared memory, too. Otherwise the node could keep leading the nodes of its host, and starve the rest. */
        partition_isolate(world, m->i, 1 + (unsigned)random_below(&world->random, 3), SIM_NEVER - 1);
        if (world->plan.shares_memory) fault_cut_shared_memory(world, m, SIM_NEVER - 1);
    }
}

/* End all faults of one host, and make sure that a node that is down starts within a second. */
static void fault_repair_member(struct world *world, struct member *m)
{
    m->given_up = false;
    if (m->full_until_ns != 0) disk_freed(world, m);
    if (m->away_until_ns != 0) fault_restore_shared_memory(world, m);

    sim_disk_power_cut_after(m->host.disk, UINT64_MAX - sim_disk_operations(m->host.disk));

    /* A flush that has already failed stays failed, because the node must still exit for that failure. */
    if (m->flush_failed_ns == 0) sim_disk_fail_flush_after(m->host.disk, UINT64_MAX);

    m->iteration_stops_ns = 0;
    for (unsigned thread = 0; thread < NODE_THREADS; thread++) m->host.blocked_ns[thread] = world->now_ns;
    if (m->host.node == NULL && m->restart_ns > world->now_ns + SIM_S)
        m->restart_ns = world->now_ns + random_below(&world->random, SIM_S);
}

void faults_end(struct world *world)
{
    const struct sim_plan *plan = &world->plan;

    /* The first call leaves a minority broken for the liveness phase. Later calls repair everything. */
    bool first = world->faults_on;
    world->faults_on = false;
    for (unsigned kind = 0; kind < FAULTS; kind++) world->fault_due_ns[kind] = SIM_NEVER;

    sim_net_faults_set(
        world->net, &(struct sim_net_faults){.delay_ns_min = plan->delay_ns_min, .delay_ns_max = plan->delay_ns_max});
    sim_links_faults_set(world->links, &(struct sim_link_faults){.delay_ns_min = plan->doorbell_ns_min,
                                                                 .delay_ns_max = plan->doorbell_ns_max});

    bool all_bootstrapped = true;
    corruption_end(world);
    if (world->survivor.m != NULL) fault_repair_member(world, world->survivor.m); /* `recover` needs space */
    incarnation_end(world);
    defects_end(world);
    world->to_diverge = NULL;
    world->diverges_replays = false;

    for (unsigned from = 0; from < plan->nodes; from++) {
        fault_repair_member(world, &world->members[from]);
        world->members[from].slow_until_ns = 0;
        if (from < plan->listed && world->members[from].starts > 0 && !world->members[from].was_member)
            all_bootstrapped = false;
        for (unsigned to = 0; to < plan->nodes; to++)
            if (world->partitions[from][to].until_ns != 0) partition_heal(world, from, to);
    }

    /* Give up no node during a change of members: the leader relies on the members that answered a heartbeat ago. */
    bool may_lose = first && all_bootstrapped && !members_change_runs(world);
    unsigned lost = may_lose ? (unsigned)random_below(&world->random, (plan->listed + 1) / 2) : 0;
    for (unsigned k = 0; k < lost; k++) {
        struct member *m = &world->members[random_below(&world->random, plan->nodes)];

        /* Set the flag tentatively, to ask whether a majority would remain. */
        m->given_up = true;
        if (checks_majority_left(world))
            fault_give_up_member(world, m);
        else
            m->given_up = false;
    }

    faults_update_next(world);
}
