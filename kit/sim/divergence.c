/* SPDX-License-Identifier: Apache-2.0 */
/* divergence.c - corrupts the state of one follower in a healthy cluster, under the conditions that make detection
 * hardest: the follower hears only the leader, and the replicas may already disagree about a reply (A35). */
#include "server/node/layers.h"
#include "kit/sim/world.h"

/* A checkpoint, the reports that make a majority, and the report that passes it on take a second each. The bound is
 * shorter than the wait for a reset of the reply hash, which must not be needed. */
#define OUTVOTED_NS (7 * SIM_S)

/* Choose the follower whose state will be corrupted. Returns NULL if a member is down or has no state hash, or if
 * the remaining voters would not be a majority. */
static struct member *divergence_choose(struct world *world)
{
    struct member *chosen = NULL;
    unsigned voters = 0;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (checks_role(world, m->i) == 0) continue;
        if (m->given_up || m->host.node == NULL || !node_machine_status(&m->host.node->apply)->has_state_hash)
            return NULL;

        if (checks_role(world, m->i) != RAFT_LEARNER) voters++;
        if (!raft_is_leader(m->host.node->raft) && (chosen == NULL || random_chance(&world->random, 1, 2))) chosen = m;
    }

    return voters > checks_voters(world) / 2 + 1 ? chosen : NULL;
}

/* Cut the follower off from all nodes except the leader, or heal all its links again. */
static void divergence_partition(struct world *world, const struct member *wrong, bool is_partitioned)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (m == wrong || (is_partitioned && m->id == wrong->host.node->leader)) continue;
        sim_net_partition(world->net, m->i, wrong->i, is_partitioned);
        sim_net_partition(world->net, wrong->i, m->i, is_partitioned);
    }
}

bool divergence_changes_reply(struct member *m, const struct lockstep_command *command)
{
    struct world *world = m->world;

    /* No client may see the changed reply: only the leader answers, and only sessions keep replies. */
    if (world->changes_next_reply && command->session == 0 && command->position > checks_applied_last(world)) {
        world->changes_next_reply = false;
        world->changed_reply = command->position;
    }
    if (command->position != world->changed_reply) return false;

    /* A replay must repeat the first run, whatever the member's role is by then. Otherwise it is stopped (D5). */
    if (m->first_reply.position != command->position) {
        m->first_reply.position = command->position;
        m->first_reply.is_changed = !raft_is_leader(m->host.node->raft);
    }
    return m->first_reply.is_changed;
}

/* Like world_step(). A slow leader may hand over. The partition would then isolate the chosen follower, or, if that one
 * leads, keep the log from the voters that have to outvote it (D7). Those are other faults, so the partition ends. */
static bool divergence_step(struct world *world, const struct member *wrong, raft_member leader, uint64_t end_ns)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (m->id != leader && world_serves(m) && raft_is_leader(m->host.node->raft))
            divergence_partition(world, wrong, false);

    return world_step(world, end_ns);
}

void divergence_expect_outvoted(struct world *world)
{
    struct member *wrong = divergence_choose(world);
    if (wrong == NULL) return;

    const raft_member leader = wrong->host.node->leader;
    divergence_partition(world, wrong, true);
    const bool is_unwatched = world->watcher_count == 0; /* a watcher would see a follower's changed reply */
    world->changes_next_reply = random_chance(&world->random, 1, 2) && is_unwatched;
    for (uint64_t end_ns = world->now_ns + SIM_S;
         world->changes_next_reply && divergence_step(world, wrong, leader, end_ns);)
        continue;
    world->changes_next_reply = false;

    world->to_diverge = wrong;
    for (uint64_t end_ns = world->now_ns + SIM_S;
         world->diverged == 0 && divergence_step(world, wrong, leader, end_ns);)
        continue;
    world->to_diverge = NULL;

    /* A new process, such as one from the leader's snapshot, no longer has the wrong state. */
    const struct node *node = wrong->host.node;
    const uint64_t machine_starts = node != NULL ? node->counters.machine_starts : 0;
    const uint64_t end_ns = world->now_ns + OUTVOTED_NS;
    while (world->diverged != 0 && wrong->host.node != NULL && node->counters.machine_starts == machine_starts &&
           !node_machine_refuses(node))
        if (!divergence_step(world, wrong, leader, end_ns))
            world_violated(world, "A35: n%u has a wrong state, and still answers", wrong->i + 1);

    divergence_partition(world, wrong, false);
}
