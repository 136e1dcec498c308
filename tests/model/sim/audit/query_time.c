/* SPDX-License-Identifier: Apache-2.0 */
/* query_time.c - checks that a query in an idle cluster sees a recent time (A40, M14).
 *
 * The clients' own queries cannot show that, because their commands keep the time fresh. So a single query, the
 * *probe*, is sent while the clients rest. */
#include "server/node/layers.h"
#include "tests/model/sim/audit/audit.h"

/* The leader's log time; 0 = no member leads. */
static uint64_t query_time_log_ns(const struct world *world)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (world_serves(m) && raft_is_leader(m->host.node->raft))
            return node_proposals_log_ns(&m->host.node->requests);
    return 0;
}

void query_time_probe(struct world *world)
{
    const struct node_query query = {.consistency = NODE_FOLLOWER, .query = (const uint8_t *)"?", .query_bytes = 1};
    struct member *m = &world->members[random_between(&world->random, 0, world->plan.nodes - 1)];
    if (!world_serves(m)) return;

    world->audit->probe.asked_ns = world->now_ns;
    world->audit->probe.log_ns = query_time_log_ns(world);
    (void)node_query(m->host.node, &query, false, SIM_PROBE);
    sim_host_wake(&m->host, NODE_LOOP);
}

void query_time_check(struct member *m, uint64_t seen_ns)
{
    struct world *world = m->world;

    /* The leader pauses its ticks after a skip, and waits only about a second for a tick. */
    const bool may_pause = world->ticks.has_failure || world->ticks.crashed != 0;
    const bool may_have_given_up = world->now_ns - world->audit->probe.asked_ns > 900 * SIM_MS;
    if (may_pause || may_have_given_up) return;

    if (seen_ns + SIM_S < world->audit->probe.log_ns)
        world_violated(world, "A40: a query on n%u sees a time that is %llu ms old", m->i + 1,
                       (unsigned long long)((world->audit->probe.log_ns - seen_ns) / SIM_MS));
}
