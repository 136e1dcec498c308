/* SPDX-License-Identifier: Apache-2.0 */
/* slow.c - gray failures: the disks, CPUs or links of one node or of all nodes become slow, and do not heal.
 * The clients continue throughout, so a cluster cannot pass by waiting for a quiet moment. README.md defines the
 * checks:
 *   L12  a connected majority elects a leader and commits
 *   L13  a follower whose link and disk can carry the load catches up
 *   L14  leadership does not flap
 *   L15  a leader hands over if it is frozen most of the time, or if its disk reads hang
 *   A34  the reported fault tolerance counts no voter that is far behind
 *
 * All time limits are multiples of a *round*, the estimated time to replicate one window of entries on the slow
 * hardware. The load is likewise a fraction of the estimated capacity. The checks thus demand only progress that the
 * hardware permits. */
#include <string.h>
#include <sys/param.h>

#include "server/node/health/overview.h"
#include "server/node/layers.h"
#include "kit/sim/world.h"

#define SLOW_CHECK_INTERVAL_NS (100 * SIM_MS)
#define SLOW_ABSENCE_NS        (15 * SIM_S) /* of the follower that must catch up */
#define SLOW_STABLE_NS         (60 * SIM_S) /* how long leadership is watched (L14) */
#define SLOW_HANDOVER_NS       (30 * SIM_S) /* the bound for a handover (L15) */
#define SLOW_BACKLOG_NS        (10 * SIM_S) /* a voter is far behind if it lacks an entry of this age (A34) */

enum {
    SLOW_REQUESTS_PER_SECOND = 10,
    SLOW_LOAD_DIVISOR = 4,      /* the load that must be carried is this fraction of the capacity */
    SLOW_ELECTION_ROUNDS = 40,  /* the bound, in rounds of replication (L12) */
    SLOW_CATCH_UP_ROUNDS = 200, /* the same (L13) */
};

static void slow_run_for(struct world *world, uint64_t ns)
{
    world_run_until(world, world->now_ns + ns);
}

static bool slow_is_voter(const struct member *m)
{
    uint8_t role = checks_role(m->world, m->i);
    return role != 0 && role != RAFT_LEARNER;
}

static bool slow_is_running(const struct member *m)
{
    return m->host.node != NULL && m->seen.operational;
}

/* The leader with the highest term; NULL = none. */
static struct member *slow_leader(struct world *world)
{
    struct member *leader = NULL;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (!slow_is_running(m) || !raft_is_leader(m->host.node->raft)) continue;
        if (leader == NULL || m->seen.term > leader->seen.term) leader = m;
    }
    return leader;
}

static struct member *slow_random_voter(struct world *world)
{
    for (;;) {
        struct member *m = &world->members[random_below(&world->random, world->plan.nodes)];
        if (slow_is_voter(m)) return m;
    }
}

/* Give the planned hardware to this member, or to all members if the plan says so. */
static void slow_hardware_set(struct world *world, const struct plan_slowness *slow, const struct member *victim)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        if (!slow->is_everywhere && i != victim->i) continue;

        world->members[i].host.slow = slow->host;
        for (unsigned other = 0; other < world->plan.nodes; other++) {
            sim_net_shape(world->net, i, other, slow->link);
            sim_net_shape(world->net, other, i, slow->link);
        }
    }
}

/* The estimated capacity allows for two flushes of the disk per window, but a tiny memtable needs a whole snapshot
 * per entry, which also takes several loop iterations. So with a slow disk or CPU, give the memtables their default
 * proportion: the size of the ring. */
static void slow_memtables_grow(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    const bool has_slow_disk = plan->slow.host.flush_ns != 0 || plan->slow.host.disk_bytes_per_second != 0;
    if (!has_slow_disk && plan->slow.host.cpu_ns == 0 && plan->slow.host.freeze_ns == 0) return;

    for (unsigned i = 0; i < plan->nodes; i++) {
        struct node *node = world->members[i].host.node;
        plan->memtable_bytes[i] = MAX(plan->memtable_bytes[i], plan->ring_bytes);
        if (node != NULL) node->options.memtable_bytes = plan->memtable_bytes[i];
    }
}

/* The time that one window of entries needs on the slow hardware, from sending to the acknowledgement. */
static uint64_t slow_round_ns(const struct sim_plan *plan)
{
    const struct plan_slowness *slow = &plan->slow;
    const uint64_t window_bytes = plan->ring_bytes / 4;

    /* A write may wait behind another one, and each byte goes to the journal and then to the log. */
    uint64_t disk_ns = 2 * slow->host.flush_ns + slow->host.read_ns + plan->work_ns_max[NODE_JOURNAL];
    if (slow->host.disk_bytes_per_second != 0) disk_ns += 2 * window_bytes * SIM_S / slow->host.disk_bytes_per_second;

    uint64_t link_ns = 2 * MAX(slow->link.delay_ns, plan->delay_ns_max);
    if (slow->link.bytes_per_second != 0) link_ns += window_bytes * SIM_S / slow->link.bytes_per_second;

    uint64_t cpu_ns = NODE_THREADS * (slow->host.cpu_ns + slow->host.freeze_ns) + plan->work_ns_max[NODE_MACHINE];
    return disk_ns + link_ns + cpu_ns;
}

/* At most two windows per second: a higher load would find nothing more, and take long to simulate. */
static uint64_t slow_capacity_bytes_per_second(const struct sim_plan *plan)
{
    return plan->ring_bytes / 4 * SIM_S / MAX(slow_round_ns(plan), SIM_S / 2);
}

static uint64_t slow_bound_ns(const struct sim_plan *plan, unsigned rounds)
{
    return rounds * (plan->election_timeout_ns + slow_round_ns(plan));
}

/* Let the clients write at most about so many bytes per second. */
static void slow_load_set(struct sim_plan *plan, uint64_t bytes_per_second)
{
    enum { SMALL_BYTES = 128 }; /* a small command with its entry header */
    const uint64_t large_bytes = plan->command_bytes_max / 2;

    uint64_t per_second = MIN(MAX(bytes_per_second / SMALL_BYTES / 2, 1), SLOW_REQUESTS_PER_SECOND);
    per_second = MAX(per_second, bytes_per_second / large_bytes);
    uint64_t request_bytes = MAX(bytes_per_second / per_second, SMALL_BYTES);
    plan->large_per_1000 = (uint32_t)MIN(1000 * (request_bytes - SMALL_BYTES) / large_bytes, 1000);
    plan->think_ns_max = 2 * plan->clients * SIM_S / per_second;
}

/* Run until a leader of at least this term has applied a command and a new request has succeeded, and return that
 * leader. Fails if this takes too long (L12). */
static struct member *slow_await_service(struct world *world, raft_term term)
{
    const uint64_t begin_ns = world->now_ns;
    const uint64_t bound_ns = slow_bound_ns(&world->plan, SLOW_ELECTION_ROUNDS);
    log_position applied = checks_applied_last(world);

    while (world->now_ns - begin_ns < bound_ns) {
        slow_run_for(world, SLOW_CHECK_INTERVAL_NS);

        struct member *leader = slow_leader(world);
        if (leader == NULL || leader->seen.term < term) applied = checks_applied_last(world);
        if (checks_applied_last(world) > applied && world->newest_known_call_ns >= begin_ns) return leader;
    }
    world_violated(world, "L12: a connected majority on slow hardware %s for %llu s",
                   slow_leader(world) == NULL ? "has no leader" : "commits no command",
                   (unsigned long long)(bound_ns / SIM_S));
}

/* The leader crashes or stops (L12). Where the others are a majority, they may have to continue without it. */
static void slow_check_election(struct world *world)
{
    struct member *leader = slow_await_service(world, 0);
    const raft_term term = leader->seen.term;

    if (random_chance(&world->random, 1, 3)) {
        leader->stopping = true;
        node_stop(leader->host.node);
    } else {
        bool stays_down = checks_voters(world) >= 3 && random_chance(&world->random, 1, 2);
        world_crash(world, leader->i, false, stays_down ? SIM_NEVER : world->now_ns + SIM_MS);
    }

    (void)slow_await_service(world, term + 1);
    if (leader->host.node == NULL) leader->restart_ns = world->now_ns;
    world->counts[COUNT_SLOW_ELECTIONS]++;
}

/* The member must apply an entry within a few rounds of its commit, while the load continues (L13). */
static void slow_await_catch_up(struct world *world, const struct member *m)
{
    const uint64_t bound_ns = slow_bound_ns(&world->plan, SLOW_CATCH_UP_ROUNDS);

    for (uint64_t end_ns = world->now_ns + bound_ns; world->now_ns < end_ns;) {
        raft_index committed = checks_committed(world);
        slow_run_for(world, slow_bound_ns(&world->plan, 2));
        if (slow_is_running(m) && node_machine_status(&m->host.node->apply)->applied_index >= committed) return;
    }
    world_violated(world, "L13: n%u can carry the load, and has not caught up after %llu s", m->i + 1,
                   (unsigned long long)(bound_ns / SIM_S));
}

/* Stop a voter for a while, and check that the voter catches up after its restart. */
static void slow_check_return(struct world *world, struct member *victim)
{
    if (victim->host.node != NULL) world_crash(world, victim->i, false, world->now_ns + SLOW_ABSENCE_NS);
    slow_run_for(world, SLOW_ABSENCE_NS);

    slow_await_catch_up(world, victim);
    world->counts[COUNT_SLOW_RETURNS]++;
}

/* No node may count a voter that has not stored the entry `old` (A34). */
static void slow_check_tolerance(struct world *world, raft_index old)
{
    const unsigned voters = checks_voters(world), majority = voters / 2 + 1;
    unsigned current = voters;
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        current -= slow_is_voter(m) && slow_is_running(m) && raft_durable_index(m->host.node->raft) < old;
    if (current == voters) return;

    const unsigned may_fail = current - MIN(current, majority);
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (!slow_is_voter(m) || !slow_is_running(m)) continue;

        unsigned reported = node_overview(m->host.node)->may_fail;
        if (reported > may_fail)
            world_violated(world,
                           "A34: n%u says that %u of %u voters may fail, but %u lack an entry that is %llu s old",
                           m->i + 1, reported, voters, voters - current, (unsigned long long)(SLOW_BACKLOG_NS / SIM_S));
    }
    world->counts[COUNT_SLOW_BACKLOGS]++;
}

/* A burst that the slow member cannot carry leaves it behind (A34, L13). It catches up once the load is normal
 * again. */
static void slow_check_burst(struct world *world, const struct member *victim)
{
    enum { OVERLOAD_FACTOR = 12, CHECKS = 2 };
    const uint64_t capacity = slow_capacity_bytes_per_second(&world->plan);

    slow_load_set(&world->plan, OVERLOAD_FACTOR * capacity);
    slow_run_for(world, SLOW_BACKLOG_NS / 2);
    slow_load_set(&world->plan, capacity / SLOW_LOAD_DIVISOR);

    for (unsigned i = 0; i < CHECKS; i++) {
        raft_index committed = checks_committed(world);
        slow_run_for(world, SLOW_BACKLOG_NS);
        slow_check_tolerance(world, committed);
    }
    slow_await_catch_up(world, victim);
}

/* One change of leader may leave a slow node, and another may follow a priority (L14). More than that is flapping. */
static void slow_check_stability(struct world *world)
{
    enum { CHANGES_MAX = 2 };
    const struct member *leader = slow_await_service(world, 0);
    raft_term term = leader->seen.term;
    unsigned changes = 0;

    for (uint64_t end_ns = world->now_ns + SLOW_STABLE_NS; world->now_ns < end_ns;) {
        slow_run_for(world, SLOW_CHECK_INTERVAL_NS);
        leader = slow_leader(world);
        if (leader == NULL || leader->seen.term == term) continue;

        term = leader->seen.term;
        if (++changes > CHANGES_MAX)
            world_violated(world, "L14: the leader has changed %u times, although nothing has failed", changes);
    }
}

/* Make all hosts and links fast, and let the nodes forget their earlier slowness. Any delay is then due to the
 * fault that follows. */
static void slow_hardware_make_fast(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    const struct plan_slowness fast = {.is_everywhere = true, .link.delay_ns = SIM_MS};
    slow_hardware_set(world, &fast, world->members);

    for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++) {
        plan->work_ns_min[thread] = MIN(plan->work_ns_min[thread], 10 * SIM_US);
        plan->work_ns_max[thread] = MIN(plan->work_ns_max[thread], 100 * SIM_US);
    }
    slow_load_set(plan, plan->ring_bytes / 8);

    for (struct member *m = world->members; m < world->members + plan->nodes; m++)
        if (slow_is_voter(m)) slow_await_catch_up(world, m);
    for (struct member *m = world->members; m < world->members + plan->nodes; m++)
        if (slow_is_running(m)) node_delay_remember(&m->host.node->apply, 0);
}

/* Whether the operator prefers some voters. A moderate delay does not overrule that. */
static bool slow_has_priorities(const struct member *leader)
{
    const struct configuration *c = &node_configuration_latest(&leader->host.node->replication)->configuration;
    for (uint32_t i = 1; i < c->member_count; i++)
        if (c->members[i].priority != c->members[0].priority) return true;
    return false;
}

/* The leader must give up its role, and must know the reason (L15). */
static void slow_await_handover(struct world *world, const struct member *leader, const char *cause)
{
    bool knows_cause = false;

    for (uint64_t end_ns = world->now_ns + SLOW_HANDOVER_NS; world->now_ns < end_ns;) {
        slow_run_for(world, SLOW_CHECK_INTERVAL_NS);
        if (!slow_is_running(leader)) return;

        knows_cause = strcmp(node_delay_cause(&leader->host.node->apply), cause) == 0;
        if (slow_leader(world) != NULL && slow_leader(world) != leader && knows_cause) {
            world->counts[COUNT_SLOW_HANDOVERS]++;
            return;
        }
    }
    world_violated(world, "L15: n%u is slow because of its %s, and %s", leader->i + 1, cause,
                   knows_cause ? "still leads" : "does not know that");
}

/* The leader's whole process is frozen most of the time, but never for long enough to lose its followers. */
static void slow_check_frozen_leader(struct world *world)
{
    struct member *leader = slow_await_service(world, 0);
    if (slow_has_priorities(leader)) return;

    const uint64_t timeout_ns = world->plan.election_timeout_ns;
    leader->host.slow = (struct sim_slowness){.freeze_ns = timeout_ns * 2 / 3, .thaw_ns = timeout_ns / 10};
    world->slow_way_ns = MAX(world->slow_way_ns, timeout_ns);
    slow_await_handover(world, leader, "CPU time");
}

/* The leader's thread for disk reads hangs, while its writes work. No command needs that thread, but a follower that
 * returns does. */
static void slow_check_hung_reads(struct world *world)
{
    struct member *leader = slow_await_service(world, 0), *follower = leader;
    while (follower == leader) follower = slow_random_voter(world);

    if (follower->host.node != NULL) world_crash(world, follower->i, false, world->now_ns + SLOW_ABSENCE_NS);
    slow_run_for(world, SLOW_ABSENCE_NS - SIM_S);
    if (slow_leader(world) != leader) return;

    const struct node *node = leader->host.node;
    sim_host_block(&leader->host, NODE_CONTROL, 3600 * SIM_S);
    slow_run_for(world, 3 * SIM_S);

    /* The ring may still hold all that the follower lacks. */
    const bool needs_reads = leader->host.node == node && node->wakes_served[NODE_CONTROL] < node->wakes[NODE_CONTROL];
    if (needs_reads) slow_await_handover(world, leader, "disk reads");
    slow_await_catch_up(world, follower);
    leader->host.blocked_ns[NODE_CONTROL] = world->now_ns;
}

static void slow_check_handover(struct world *world)
{
    slow_hardware_make_fast(world);
    if (random_chance(&world->random, 1, 2))
        slow_check_frozen_leader(world);
    else
        slow_check_hung_reads(world);
}

/* A voter whose directory was lost stays in the configuration until an operator replaces it. */
static bool slow_has_all_voters(const struct world *world)
{
    unsigned count = 0;
    for (unsigned i = 0; i < world->plan.nodes; i++) count += slow_is_voter(&world->members[i]);
    return count == checks_voters(world);
}

void slow_run(struct world *world)
{
    if (!slow_has_all_voters(world)) return;

    struct sim_plan *plan = &world->plan;
    const struct sim_plan original = *plan;
    struct member *victim = slow_random_voter(world);

    /* Build a state whose snapshot takes several rounds to send. */
    plan->has_large_state = true;
    plan->query_per_1000 = MIN(plan->query_per_1000, 200);
    slow_load_set(plan, 16 * (uint64_t)plan->command_bytes_max);
    slow_run_for(world, 2 * SIM_S);

    slow_hardware_set(world, &plan->slow, victim);
    slow_memtables_grow(world);
    slow_load_set(plan, slow_capacity_bytes_per_second(plan) / SLOW_LOAD_DIVISOR);
    plan->client_timeout_ns = slow_bound_ns(plan, 4);
    plan->fault_length_ns_max = SIM_S; /* until a stopped node starts again */
    world->slow_way_ns = slow_round_ns(plan);

    if (random_chance(&world->random, 1, 3)) slow_check_stability(world);
    slow_check_election(world);

    if (checks_voters(world) >= 3) {
        slow_check_return(world, victim);
        if (!plan->slow.is_everywhere && slow_round_ns(plan) >= SIM_S / 2) slow_check_burst(world, victim);
        if (random_chance(&world->random, 1, 2)) slow_check_handover(world);
    }

    slow_hardware_set(world, &(struct plan_slowness){.is_everywhere = true}, victim);
    slow_run_for(world, plan->client_timeout_ns + plan->think_ns_max);
    *plan = original;
}
