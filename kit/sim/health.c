/* SPDX-License-Identifier: Apache-2.0 */
/* health.c - compares the cluster health that the nodes report with the real condition of the cluster, and
 * removes voters to test the reported fault tolerance (A22, A23).
 *
 * Each node reports `may_fail`, the number of voters that the cluster can still lose. Operators rely on that number
 * before taking a node down, so it is tested in both directions: the cluster must work without that many voters, and
 * must stop without one more. Reports take time to spread, so a wrong report is a violation only if it persists. */
#include "server/node/layers.h"
#include "server/node/health/overview.h"
#include "kit/sim/world.h"

/* The problems that outlast their fault, or that come from the plan's small limits. */
static bool problem_may_last(const struct world *world, const struct overview_problem *problem)
{
    switch (problem->code) {
    case PROBLEM_ADDRESS_DIFFERS: /* moves.c leaves some addresses out of the log */
    case PROBLEM_CALLS_FAULTING:  /* for a minute after the last fault */
    case PROBLEM_KEY_SHARE_NEAR:
    case PROBLEM_KEYS_REJECTED:
    case PROBLEM_DISK_CORRUPT:
    case PROBLEM_EVENTS_TOO_LARGE:
    case PROBLEM_MACHINE_DEGRADED:
    case PROBLEM_CLOCK_SKEW:
    case PROBLEM_LOG_TIME_AHEAD:
    case PROBLEM_CLIENT_LIMIT_NEAR: return true;
    case PROBLEM_BUILD_DIFFERS:
    case PROBLEM_REPLAY_DIFFERS:
    case PROBLEM_STATES_DISAGREE: return world->diverged != 0;
    default: return problem->level == LEVEL_INFO;
    }
}

/* Whether the member runs and has not been taken away. Unlike world_serves(), this is also true during the few
 * microseconds that an iteration lasts. */
static bool member_is_left(const struct member *m)
{
    return m->host.node != NULL && m->seen.operational && !m->given_up && checks_role(m->world, m->i) != 0;
}

static bool is_serving_voter(const struct member *m)
{
    return member_is_left(m) && checks_role(m->world, m->i) != RAFT_LEARNER;
}

static bool member_serves(const struct world *world, raft_member id)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (m->id == id && member_is_left(m)) return true;
    return false;
}

/* Describes how this node's reported health is wrong, or returns NULL. Nothing may be broken except the members that
 * are gone. `works` says whether the remaining members should be able to commit. */
static const char *health_find_mismatch(const struct member *m, bool works)
{
    static struct node_status status;
    const struct overview *o = node_overview(m->host.node);
    node_status_read(m->host.node, &status);

    /* A node cannot tell a difference that the world has planted from one that its new build has caused (U14). */
    const bool is_held_back = m->world->diverged != 0 && status.counters.state_differs != 0 &&
                              node_reports_await_agreement(&m->host.node->apply);
    if (status.ready != (works && !is_held_back)) return works ? status.not_ready : "ready";
    if ((o->level != LEVEL_BAD) != works) return o->headline;

    for (const struct overview_node *n = o->nodes; n < o->nodes + o->node_count; n++) {
        bool serves = member_serves(m->world, n->id);
        if (n->is_present != (serves && n->member != CONFIGURATION_LEARNER)) return "the wrong voters are present";
        if (!serves && n->level < LEVEL_WARN) return "a member that is gone has no problem";
    }

    for (const struct overview_problem *p = o->problems; works && p < o->problems + o->problem_count; p++)
        if (!problem_may_last(m->world, p) &&
            (p->node == OVERVIEW_NOBODY || member_serves(m->world, o->nodes[p->node].id)))
            return p->text;
    return NULL;
}

static void health_run_for(struct world *world, uint64_t ns)
{
    world_run_until(world, world->now_ns + ns);
}

unsigned health_settle(struct world *world, bool works, uint64_t bound_ns)
{
    uint64_t end_ns = world->now_ns + bound_ns;
    unsigned may_fail = 0;

    /* A node that the operator is restarting would count as gone, and then come back. */
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        while (!m->given_up && checks_role(world, m->i) != 0 && !world_serves(m) && world->now_ns < end_ns)
            health_run_for(world, 100 * SIM_MS);

    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        while (member_is_left(m)) {
            const char *flaw = health_find_mismatch(m, works);
            if (flaw == NULL) break;
            if (world->now_ns >= end_ns) world_violated(world, "A22: n%u still says: %s", m->i + 1, flaw);
            health_run_for(world, 100 * SIM_MS);
        }

        if (member_is_left(m) && node_overview(m->host.node)->may_fail > may_fail)
            may_fail = node_overview(m->host.node)->may_fail;
    }
    return may_fail;
}

void health_take_voters(struct world *world, unsigned count)
{
    for (; count > 0; count--) {
        unsigned voters[SIM_NODES_MAX], left = 0;
        for (unsigned i = 0; i < world->plan.nodes; i++)
            if (is_serving_voter(&world->members[i])) voters[left++] = i;
        if (left == 0) world_violated(world, "A22: may_fail has promised that all voters may fail");

        unsigned i = voters[random_below(&world->random, left)];
        world->members[i].given_up = true;
        if (random_chance(&world->random, 1, 2))
            world_crash(world, i, false, SIM_NEVER);
        else
            world_pause(world, i, 3600 * SIM_S);
    }
}

void health_expect_refusal(struct world *world, uint64_t bound_ns)
{
    /* Entries that are already in some log may still commit. Only a later entry proves progress. */
    raft_index last = checks_committed(world);
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (member_is_left(m) && raft_last_index(m->host.node->raft) > last) last = raft_last_index(m->host.node->raft);

    health_run_for(world, SIM_S);
    if (health_settle(world, false, bound_ns) != 0 || checks_committed(world) > last)
        world_violated(world, "A22: the cluster continues, although one voter more than may_fail is gone");
    world->counts[COUNT_PROMISES]++;
}

static bool member_has_applied(const struct member *m, raft_index index)
{
    return node_machine_status(&m->host.node->apply)->applied_index >= index;
}

/* Whether an overview reports a lagging follower. Needing a snapshot is only informational and leaves the overall
 * level at OK, so that problem is looked for separately. */
static bool health_shows_lag(const struct overview *o)
{
    for (const struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++)
        if (p->code == PROBLEM_NEEDS_SNAPSHOT) return true;
    return o->level != LEVEL_OK;
}

void health_slow_follower(struct world *world)
{
    struct member *slow = NULL;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (is_serving_voter(m) && !raft_is_leader(m->host.node->raft) &&
            (slow == NULL || random_chance(&world->random, 1, 2)))
            slow = m;
    if (slow == NULL) return;

    slow->slow_until_ns = SIM_NEVER;
    health_run_for(world, 4 * SIM_S);
    raft_index committed = checks_committed(world);
    health_run_for(world, 4 * SIM_S); /* a second for the news of the commit, two of lag, and one for the report */

    struct member *leader = NULL;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (!member_is_left(m) || !member_is_left(slow) || member_has_applied(slow, committed)) continue;
        if (!health_shows_lag(node_overview(m->host.node)))
            world_violated(world, "A23: n%u sees no problem, and n%u is 4 s behind", m->i + 1, slow->i + 1);
        if (m != slow && raft_is_leader(m->host.node->raft) && member_has_applied(m, committed)) leader = m;
    }

    /* A leadership transfer must pass over the lagging follower, whether that follower is named or not. */
    if (leader != NULL) {
        uint64_t elections = slow->host.node->counters.elections;
        const char name[] = {'n', (char)('1' + slow->i), 0};
        (void)node_transfer(leader->host.node, random_chance(&world->random, 1, 2) ? name : "", 0);
        health_run_for(world, world->plan.election_timeout_ns);
        if (member_is_left(slow) && slow->host.node->counters.elections != elections)
            world_violated(world, "A23: n%u is 4 s behind, and is made the leader", slow->i + 1);
        world->counts[COUNT_LAGS]++;
    }

    slow->slow_until_ns = 0;
}
