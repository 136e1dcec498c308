/* SPDX-License-Identifier: Apache-2.0 */
/* failover.c - recovers one member and brings the old nodes back, at their own addresses (I7, I8, A47).
 * All of this happens to clones, because the world's checks know only one history.
 *
 * The old nodes start before the recovered node, during its probation, or after it. Some are cut off from it for a
 * while, and so may elect a leader of their own. */
#include <string.h>

#include "kit/sim/clones.h"
#include "server/node/layers.h"
#include "storage/directory/incarnation_files.h"

/* Enough for a probation and an election, or for dialling both addresses of a member. */
constexpr uint64_t FAILOVER_PHASE_NS = 4 * SIM_S;
constexpr uint64_t FAILOVER_PHASE_ELECTION_TIMEOUTS = 4;

struct failover {
    struct clones clones;
    unsigned successor; /* the recovered member */
    struct node_member_options address;
    bool has_served; /* its probation is over */
    /* Every old node has started while the successor was running and reachable, and dials it. */
    bool is_fenced;
};

static struct node *failover_successor(const struct failover *failover)
{
    return failover->clones.hosts[failover->successor].node;
}

/* Whether this old node tells the successor which incarnation it belongs to. */
static bool failover_is_dialled_by(const struct failover *failover, const struct node *node)
{
    if (node == nullptr || node_incarnations_lineage(&node->replication).first_cluster_id == 0) return false;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct node_peer *row = node_peer_at(&node->replication, peer);
        const bool is_member = row->kind == NODE_PEER_MEMBER && !row->has_moved;
        if (is_member && strcmp(node_options_of(node)->members[peer].peer, failover->address.peer) == 0) return true;
    }
    return false;
}

static int failover_start(struct failover *failover, unsigned i)
{
    const struct node_options options = clones_options(&failover->clones, i);
    return clones_start(&failover->clones, i, &options);
}

/* The node has failed. If it has yielded, it must stay down after a power cut. */
static void failover_exit(struct failover *failover, struct sim_host *host)
{
    struct world *world = failover->clones.world;
    const unsigned i = host->end;
    const struct node_options options = *node_options_of(host->node);
    const uint64_t cluster_id = node_cluster_id(host->node);

    bool has_yielded = false;
    (void)incarnation_file_exists(options.disk, options.data_directory, INCARNATION_YIELDED, cluster_id, &has_yielded);
    sim_host_crash(host, true);
    if (!has_yielded) return;

    world->counts[i == failover->successor ? COUNT_COPIES_YIELDED : COUNT_OLD_NODES_YIELDED]++;
    if (i == failover->successor && failover->has_served)
        world_violated(world, "A47: the recovered n%u yields after it has served", i + 1);
    if (i != failover->successor && !failover->has_served)
        world_violated(world, "A47: the old n%u yields to a node that has never served", i + 1);

    if (failover_start(failover, i) == 0 && node_is_operational(host->node))
        world_violated(world, "A47: n%u starts again after it has yielded", i + 1);
}

static void failover_run(struct failover *failover, uint64_t ns)
{
    struct clones *clones = &failover->clones;
    const uint64_t end_ns = clones->now_ns + ns;

    for (struct sim_host *host; (host = clones_step(clones, end_ns)) != nullptr;) {
        const char *why;
        const struct node *node = host->node;
        if (node_failed(node, &why) != 0) {
            if (host->end == failover->successor) failover->is_fenced = false;
            failover_exit(failover, host);
        } else if (host->end == failover->successor) {
            failover->has_served |= node_is_operational(node) && !node_incarnations_wait(&node->replication);
        } else if (failover->is_fenced && node_is_leading(node)) {
            world_violated(clones->world, "A47: the old n%u leads, although it has started beside its successor",
                           host->end + 1);
        }
    }
}

static void failover_start_old_nodes(struct failover *failover)
{
    for (unsigned i = 0; i < failover->clones.world->plan.nodes; i++) {
        if (i == failover->successor) continue;
        (void)failover_start(failover, i);

        const struct node *node = failover->clones.hosts[i].node;
        if (node != nullptr && !failover_is_dialled_by(failover, node)) failover->is_fenced = false;
    }
}

static void failover_partition(struct failover *failover, bool is_partitioned)
{
    for (unsigned i = 0; i < failover->clones.world->plan.nodes; i++)
        if (i != failover->successor)
            sim_net_partition(failover->clones.site.net, i, failover->successor, is_partitioned);
}

static bool failover_has_old_leader(const struct failover *failover)
{
    for (unsigned i = 0; i < failover->clones.world->plan.nodes; i++) {
        const struct node *node = failover->clones.hosts[i].node;
        if (i != failover->successor && failover_is_dialled_by(failover, node) && node_is_leading(node)) return true;
    }
    return false;
}

/* The old cluster runs first, as in a rehearsal or after a recovery of the wrong node. */
static void failover_by_mistake(struct failover *failover, uint64_t phase_ns)
{
    failover_start_old_nodes(failover);
    failover_run(failover, phase_ns);

    const bool had_leader = failover_has_old_leader(failover);
    if (failover_start(failover, failover->successor) != 0) return;
    failover_run(failover, SIM_S);

    const struct node *successor = failover_successor(failover);
    if (had_leader && failover_has_old_leader(failover) && successor != nullptr && node_is_operational(successor))
        world_violated(failover->clones.world, "A47: the recovered n%u does not yield to a cluster that works",
                       failover->successor + 1);
}

static void failover_after_disaster(struct failover *failover, uint64_t phase_ns)
{
    struct random *random = &failover->clones.random;
    if (failover_start(failover, failover->successor) != 0) return;
    failover_run(failover, random_below(random, 2 * phase_ns));

    const bool is_partitioned = random_chance(random, 1, 2);
    const struct node *successor = failover_successor(failover);
    failover->is_fenced = !is_partitioned && successor != nullptr && node_is_operational(successor);
    failover_partition(failover, is_partitioned);
    failover_start_old_nodes(failover);

    failover_run(failover, random_below(random, phase_ns));
    failover_partition(failover, false);
}

/* In the end, no old node runs beside a successor that it dials. */
static void failover_check_end(const struct failover *failover)
{
    const struct node *successor = failover_successor(failover);
    if (successor == nullptr || !node_is_operational(successor)) return;

    for (unsigned i = 0; i < failover->clones.world->plan.nodes; i++)
        if (i != failover->successor && failover_is_dialled_by(failover, failover->clones.hosts[i].node))
            world_violated(failover->clones.world, "A47: the old n%u still runs beside the recovered n%u", i + 1,
                           failover->successor + 1);
}

void failover_happen(struct world *world)
{
    struct failover failover = {};
    struct clones *clones = &failover.clones;
    clones_open(clones, world);
    for (unsigned i = 0; i < world->plan.nodes; i++) clones_add(clones, i, i);

    failover.successor = (unsigned)random_below(&clones->random, world->plan.nodes);
    const struct member *recovered = &world->members[failover.successor];
    world_describe(recovered->i, recovered->ports, &failover.address);

    /* The recovery fails if the member has an empty or a corrupt directory just now. */
    char why[NODE_WHY_BYTES_MAX];
    if (incarnation_recover_host(recovered, &clones->hosts[failover.successor], &clones->random, why) == 0) {
        const uint64_t phase_ns =
            FAILOVER_PHASE_NS + (FAILOVER_PHASE_ELECTION_TIMEOUTS * world->plan.election_timeout_ns);
        if (random_chance(&clones->random, 1, 3))
            failover_by_mistake(&failover, phase_ns);
        else
            failover_after_disaster(&failover, phase_ns);

        failover_run(&failover, phase_ns);
        failover_check_end(&failover);
    }

    clones_close(clones);
}
