/* SPDX-License-Identifier: Apache-2.0 */
/* run.c - runs one seed through all phases.
 *   bootstrap  the nodes become a cluster; without faults, in most seeds
 *   safety     the planned faults happen; every rule must hold, but no progress is required
 *   liveness   the faults stop for a majority, which must take and apply new commands within a bound
 *   end        the faults stop for all nodes, which must catch up and see no problem
 *   move       in the seeds that change addresses, one more member moves
 *   lag        in a quarter of the seeds, a follower's machine is slow
 *   release    in some of the seeds that trouble the state machine, the operator rolls back a bad release under load
 *   promise    in a fifth of the seeds, voters are taken away to test may_fail; then the histories are judged
 *   slow       in a third of the seeds with kv, disks, CPUs or links stay slow, and progress is still required
 *   sustained  on request, clients write as fast as a slow disk allows
 *   overload   on request, a client offers more than the state machine can apply, also while the leader fails
 *   (hooks)    the hooks, if there are any, run their own phases
 *   anew       if the cluster has outgrown the first file, that file's nodes are emptied and restart with it
 *   outage     with durability "os", in half of the seeds instead: all hosts go down, and nothing may be deleted */
#include <string.h>
#include <sys/param.h>

#include "server/node/layers.h"
#include "kit/sim/workload.h"
#include "kit/sim/world.h"

static struct world world_now; /* static, because a world is large and only one exists at a time */

const struct world *run_world(void)
{
    return &world_now;
}

/* How long a cluster without faults may take to make progress. */
static uint64_t run_progress_bound_ns(const struct world *world)
{
    /* A halted machine tries again after a minute at most. A command that hangs costs two call timeouts. */
    uint64_t machine_ns = world->plan.troubles_machine ? 60 * SIM_S + 4 * world->plan.call_timeout_ns : 0;
    return machine_ns + 20 * SIM_S + 20 * world->plan.election_timeout_ns + 4 * world->plan.client_timeout_ns;
}

static bool is_bootstrapped(const struct world *world)
{
    for (unsigned i = 0; i < world->plan.listed; i++)
        if (world->members[i].seen.commit == 0) return false;
    return true;
}

/* Whether log time has caught up to within a second of the majority's clocks. The leader learns those clocks from
 * periodic reports, so another half second is allowed. Members that are given up are ignored, because a paused
 * member may still believe that it leads (L6, M8). */
static bool log_is_on_time(const struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        const struct member *m = &world->members[i];
        if (m->host.node != NULL && !m->given_up && world_leader(m) == i && m->log_late_ns > (int64_t)(1500 * SIM_MS))
            return false;
    }
    return true;
}

/* Whether a state machine is still waiting for a tick that must come before the phase ends (L8). */
static bool timers_wait(const struct world *world)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (world_serves(m) && node_machine_status(&m->host.node->apply)->tick_due_ns <= world->timers_end_ns)
            return true;
    return false;
}

/* Whether the replicas' hashes are as equal as they can become. After an injected divergence, states may stay
 * different if no majority of the voters agrees on one (D2). A replica whose replay has differed does not count
 * towards such a majority (D5). */
static bool hashes_have_converged(const struct world *world, const struct runner_status *machines)
{
    for (const struct runner_status *a = machines; a < machines + world->plan.nodes; a++) {
        unsigned agreeing = 0, differing = 0;
        for (unsigned i = 0; i < world->plan.nodes && a->started; i++) {
            const struct runner_status *b = &machines[i];
            if (b->started && memcmp(&a->reply_hash, &b->reply_hash, sizeof a->reply_hash) != 0) return false;
            if (!a->has_state_hash || !b->has_state_hash) continue;

            bool agrees = memcmp(&a->state_hash, &b->state_hash, sizeof a->state_hash) == 0;
            const bool counts = checks_role(world, i) != RAFT_LEARNER;
            if (agrees && counts && node_replay_abstains(&world->members[i].host.node->apply) == 0) agreeing++;
            if (!agrees) differing++;
        }

        if (differing > 0 && (world->diverged == 0 || agreeing > checks_voters(world) / 2)) return false;
    }
    return true;
}

/* Whether every member that is not given up has applied all committed entries. */
static bool members_are_caught_up(struct world *world)
{
    struct runner_status machines[SIM_NODES_MAX] = {0};
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        struct member *m = &world->members[i];
        if (m->given_up || checks_role(world, i) == 0) continue;
        if (m->host.node == NULL || m->seen.commit != checks_committed(world)) return false;
        if (!m->seen.operational || node_machine_refuses(m->host.node)) return false;

        node_machine_status_read(&m->host.node->apply, &machines[i]);
        if (machines[i].applied_index != checks_committed(world) || machines[i].hash_index != checks_committed(world))
            return false;
    }
    return hashes_have_converged(world, machines);
}

void run_enter_phase(struct world *world, const char *name, uint64_t number)
{
    world->phase = name;
    trace_event(&world->trace, world->now_ns, TRACE_WORLD, TRACE_PHASE, number);
}

static void run_bootstrap(struct world *world)
{
    run_enter_phase(world, "bootstrap", 0);
    uint64_t end_ns = world->now_ns + run_progress_bound_ns(world);
    const struct sim_plan *plan = &world->plan;
    sim_net_faults_set(
        world->net, &(struct sim_net_faults){.delay_ns_min = plan->delay_ns_min, .delay_ns_max = plan->delay_ns_max});
    sim_links_faults_set(world->links, &(struct sim_link_faults){.delay_ns_min = plan->doorbell_ns_min,
                                                                 .delay_ns_max = plan->doorbell_ns_max});

    if (plan->faults_from_bootstrap) return;
    while (!is_bootstrapped(world) && world_step(world, end_ns)) continue;
    if (!is_bootstrapped(world))
        world_violated(world, "no cluster is bootstrapped in %llu s",
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
}

static void run_safety(struct world *world)
{
    run_enter_phase(world, "safety", 1);
    faults_begin(world);
    uint64_t end_ns = world->now_ns + world->plan.safety_ns;
    world_run_until(world, end_ns);
}

static void run_wake_clients(struct world *world)
{
    world->clients_rest = false;
    for (unsigned c = 0; c < world->plan.clients; c++)
        if (world->clients[c].due_ns == SIM_NEVER) world->clients[c].due_ns = world->now_ns;
}

/* Whether the cluster is at rest: no request is open, and every replica and reader has reached the end of the log. */
static bool run_is_settled(struct world *world)
{
    if (!clients_idle(world) || !members_are_caught_up(world) || !log_is_on_time(world)) return false;
    return observers_are_caught_up(world) && !timers_wait(world) && watchers_are_caught_up(world);
}

static bool run_has_stable_members(struct world *world)
{
    return !members_change_runs(world) && !checks_joint(world);
}

void run_until_progress(struct world *world, const char *whose)
{
    uint64_t begin_ns = world->now_ns, end_ns = begin_ns + run_progress_bound_ns(world);
    log_position applied_before = checks_applied_last(world);

    run_wake_clients(world);
    while (world->newest_known_call_ns < begin_ns && world_step(world, end_ns)) continue;
    if (world->newest_known_call_ns < begin_ns)
        world_violated(world, "%s take no command for %llu s although all faults have ended", whose,
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));

    /* Stop the load, so that the log has an end that every node can reach. */
    world->clients_rest = true;
    /* Without a new command, a state machine does not show the timers that the previous phase has hidden. */
    if (checks_applied_last(world) > applied_before) world->timers_end_ns = checks_applied_time_ns(world) + SIM_S;
    end_ns = world->now_ns + run_progress_bound_ns(world);
    while (!run_is_settled(world) && world_step(world, end_ns)) continue;

    /* If the bound has expired, report which condition of run_is_settled() is not met. */
    if (!log_is_on_time(world))
        world_violated(world, "L6: log time is still behind the majority's clocks after %llu s",
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
    if (!observers_are_caught_up(world))
        world_violated(world, "A11: an observer of %s has not caught up after %llu s although all faults have ended",
                       whose, (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
    if (!clients_idle(world) || !members_are_caught_up(world))
        world_violated(world, "%s have not caught up after %llu s although all faults have ended", whose,
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
    if (!watchers_are_caught_up(world))
        world_violated(world, "A21: a watcher of %s has not caught up after %llu s", whose,
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
    if (timers_wait(world))
        world_violated(world, "L8: a timer of %s is still due after %llu s", whose,
                       (unsigned long long)(run_progress_bound_ns(world) / SIM_S));
}

/* Move a member of a cluster without faults, where no restart of another node can hide that it is never dialled. */
static void run_move(struct world *world)
{
    run_enter_phase(world, "move", 22);
    moves_update_files(world);
    world_run_until(world, world->now_ns + 2 * MOVES_LOOK_NS);

    moves_begin(world, &world->members[random_below(&world->random, world->plan.nodes)]);
    world_run_until(world, world->now_ns + MOVES_MISTAKE_NS + 2 * MOVES_LOOK_NS);
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

/* Slow down one follower's state machine, and check that the cluster notices. The phase is skipped if the call
 * timeout is so short that the slowness could count as a hang. */
static void run_lag(struct world *world)
{
    if (world->plan.call_timeout_ns != 0 && world->plan.call_timeout_ns < 2 * SIM_SLOW_NS) return;
    if (world->plan.drift_ppm_max > 50000) return; /* the canary of leases: such clocks cannot measure a lag */

    run_enter_phase(world, "lag", 7);
    const uint64_t think_ns_max = world->plan.think_ns_max;
    if (world->hooks != NULL) world->plan.think_ns_max = MAX(think_ns_max, world->hooks->lag_think_ns(world));

    run_wake_clients(world);
    health_slow_follower(world);
    world->plan.think_ns_max = think_ns_max;
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

static void run_divergence(struct world *world)
{
    if (world->diverged != 0 || !run_has_stable_members(world)) return;
    run_enter_phase(world, "divergence", 11);
    run_wake_clients(world);
    divergence_expect_outvoted(world);
    run_until_progress(world, "A35: the replicas that differed");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

/* Deploy a version that keeps failing under load, and check that the operator can roll back. */
static void run_release(struct world *world)
{
    run_enter_phase(world, "release", 8);

    /* A call that has hung since the faults fails a dry run, until the node or the operator has ended it. */
    const uint64_t end_ns = world->now_ns + run_progress_bound_ns(world);
    for (unsigned i = 0; i < world->plan.nodes; i++)
        while (sim_processes_hang(&world->members[i].host) && world_step(world, end_ns)) continue;

    run_wake_clients(world);
    admin_roll_back(world, run_progress_bound_ns(world));
    run_until_progress(world, "L9: the nodes that went back");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

/* Commands continue without may_fail voters, and not without one more (A22). The voters go in several steps, so that
 * the promises of a cluster that has lost voters are tested, too. */
static void run_promise(struct world *world)
{
    run_enter_phase(world, "promise", 6);
    for (;;) {
        const unsigned may_fail = health_settle(world, true, run_progress_bound_ns(world));
        if (may_fail == 0) break;

        health_take_voters(world, (unsigned)random_between(&world->random, 1, may_fail));
        run_until_progress(world, "A22: the nodes that may_fail leaves");
    }

    health_take_voters(world, 1);
    run_wake_clients(world);
    health_expect_refusal(world, run_progress_bound_ns(world));
    faults_end(world);
    run_until_progress(world, "the nodes");
}

static void run_slow(struct world *world)
{
    if (!workload_is_kv(world->workload)) return; /* the phase must control the size of the commands */
    if (world->plan.seeks_stale_read || world->diverged != 0) return;

    run_enter_phase(world, "slow", 10);
    run_wake_clients(world);
    slow_run(world);
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

static void run_sustained(struct world *world)
{
    run_enter_phase(world, "sustained", 21);
    run_wake_clients(world);
    sustained_run(world);
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

static void run_overload(struct world *world)
{
    run_enter_phase(world, "overload", 30);
    overload_run(world);
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));
}

/* Wipe all nodes of the original configuration file, and restart them while later members still run. The wiped nodes
 * must not bootstrap a second cluster, provided that one of them hears from the existing one (I2, A12). That node
 * must be a member, because only members are dialled. */
static void run_set_up_anew(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    unsigned hears = 0, others = 0;
    while (hears < plan->listed && checks_role(world, hears) == 0) hears++;
    for (unsigned i = plan->listed; i < plan->nodes; i++)
        others += world->members[i].host.node != NULL && checks_role(world, i) != 0;
    if (hears == plan->listed || others == 0) return;

    run_enter_phase(world, "anew", 4);
    plan->hears = SIM_NODES_MAX; /* handshakes now arrive only through the network */
    plan->keeps_flag = random_chance(&world->random, 1, 2);

    for (unsigned i = 0; i < plan->listed; i++) {
        if (world->members[i].host.node != NULL) world_crash(world, i, false, SIM_NEVER);
        world->members[i].restart_ns = SIM_NEVER;
    }

    uint64_t end_ns = world->now_ns + SIM_S; /* let the nodes' last messages arrive */
    world_run_until(world, end_ns);

    for (unsigned i = 0; i < plan->listed; i++) {
        world_wipe(world, i);
        world->members[i].restart_ns = world->now_ns + random_between(&world->random, SIM_MS, 3 * SIM_S);
        bool is_partitioned = i != hears && random_chance(&world->random, 1, 2);
        for (unsigned k = plan->listed; k < plan->nodes; k++) sim_net_partition(world->net, k, i, is_partitioned);
    }

    end_ns = world->now_ns + 10 * SIM_S;
    world_run_until(world, end_ns);
}

/* With durability "os", take all hosts down at once, so that no node knows the last acknowledged command. Then no
 * cluster may continue or be bootstrapped, and no start may change a member's files. Does nothing and returns false
 * if no listed node is a member, because only such a member keeps the listed nodes from bootstrapping a cluster. */
static bool run_outage(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    uint64_t writes[SIM_NODES_MAX];
    bool was_member[SIM_NODES_MAX], any = false;
    for (unsigned i = 0; i < plan->nodes; i++) {
        was_member[i] = checks_role(world, i) != 0;
        any = any || (was_member[i] && i < plan->listed);
    }
    if (!any) return false;

    run_enter_phase(world, "outage", 5);
    world->all_hosts_went_down = true;
    plan->hears = SIM_NODES_MAX; /* no running cluster is left to send a handshake */
    for (unsigned i = 0; i < plan->nodes; i++) {
        world_host_down(world, i, world->now_ns + random_between(&world->random, SIM_MS, SIM_S));
        writes[i] = sim_disk_writes(world->members[i].host.disk);
    }

    uint64_t end_ns = world->now_ns + 5 * SIM_S;
    world_run_until(world, end_ns);

    for (unsigned i = 0; i < plan->nodes; i++) {
        const struct member *m = &world->members[i];
        if (m->host.node != NULL && m->seen.operational)
            world_violated(world, "n%u continues, though all hosts went down", i + 1);
        if (was_member[i] && sim_disk_writes(m->host.disk) != writes[i])
            world_violated(world, "n%u changes its directory, which may be the only one left", i + 1);
    }
    return true;
}

void run_seed(const struct sim_plan *plan, struct copies *copies, struct workload *workload, bool print,
              struct run_result *ret)
{
    struct world *world = &world_now;
    world_open(world, plan, copies, workload, print);
    run_bootstrap(world);
    run_safety(world);

    run_enter_phase(world, "liveness", 2);
    faults_end(world);
    uint64_t repaired_at_ns = world->now_ns;
    run_until_progress(world, "a majority of the nodes");
    uint64_t recovery_ns = world->now_ns - repaired_at_ns;

    run_enter_phase(world, "end", 3);
    faults_end(world);
    run_until_progress(world, "the nodes");
    (void)health_settle(world, true, run_progress_bound_ns(world));

    /* The optional phases. Each starts and ends with a healthy cluster. */
    if (plan->fault_ns[FAULT_MOVE] != 0) run_move(world);
    if (random_chance(&world->random, 1, 4) && run_has_stable_members(world)) run_lag(world);

    /* No upgrade can succeed if every copy of a file is lost, or if the replicas differ. */
    bool may_upgrade = plan->fault_ns[FAULT_VERSION_FILE] == 0 && world->diverged == 0;
    if (plan->troubles_machine && may_upgrade && random_chance(&world->random, 1, 2)) run_release(world);
    if (plan->troubles_machine && plan->seed % 3 == 0) run_divergence(world);
    if (random_chance(&world->random, 1, 5) && run_has_stable_members(world)) run_promise(world);
    if (plan->slow.happens && run_has_stable_members(world)) run_slow(world);
    if (plan->sustained.keys != 0) run_sustained(world);
    if (plan->overload.command_ns != 0) run_overload(world);
    if (world->hooks != NULL) world->hooks->run_phases(world);

    world->admin.due_ns = SIM_NEVER;
    clients_judge(world);
    checks_observed_all(world);

    /* The last phase destroys the cluster, so the histories were checked before. */
    bool goes_down = plan->level == DURABILITY_LEVEL_OS && random_chance(&world->random, 1, 2);
    if (!goes_down || !run_outage(world)) run_set_up_anew(world);

    memset(ret, 0, sizeof *ret);
    ret->hash = world->trace.hash;
    memcpy(ret->counts, world->counts, sizeof ret->counts);
    ret->coverage = world->coverage;
    ret->steps = world->steps;
    ret->events = world->trace.count;
    ret->simulated_ns = world->now_ns;
    ret->operations = world->applied_operations;
    ret->undecided = world->undecided;
    ret->recovery_ns = recovery_ns;
    ret->repaired = world->repaired;
    ret->incarnations = world->incarnations;
    ret->healed = world->healed;
    ret->put_back = world->put_back;
    ret->committed = checks_committed(world);
    for (unsigned i = 0; i < plan->nodes; i++) ret->starts += world->members[i].starts;

    world_close(world);
    ret->memory = world->memory;
}
