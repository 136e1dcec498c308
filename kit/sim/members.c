/* SPDX-License-Identifier: Apache-2.0 */
/* members.c - an operator that adds, promotes, removes and replaces members at any time, sometimes because a
 * directory is gone permanently.
 * The operator stays within Raft's limits. In any configuration in use, at most one voter has lost its directory. No
 * other member is taken away until that voter is replaced. A leader rejects a change that loses the quorum, but cannot
 * know that a member that answered a moment ago will never return. */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/layers.h"
#include "kit/sim/world.h"

void members_request_change(struct world *world, enum node_change_kind kind, const struct node_member_options *member)
{
    struct member *m = &world->members[random_below(&world->random, world->plan.nodes)];
    if (m->host.node == NULL) return;
    unsigned leader = world_leader(m);
    if (leader < world->plan.nodes) m = &world->members[leader];
    if (m->host.node == NULL || world_paused(m)) return;

    struct node_change_request request = {.kind = kind};
    memcpy(request.name, member->name, sizeof request.name);
    if (kind == NODE_CHANGE_REPLACE) memcpy(request.old_name, member->name, sizeof request.old_name);
    if (kind == NODE_CHANGE_ADD || kind == NODE_CHANGE_REPLACE || kind == NODE_CHANGE_MOVE) {
        memcpy(request.client, member->client, sizeof request.client);
        memcpy(request.peer, member->peer, sizeof request.peer);
    }
    request.learner = kind == NODE_CHANGE_ADD && random_chance(&world->random, 1, 4);
    request.force = kind == NODE_CHANGE_REMOVE && random_chance(&world->random, 1, 3);
    request.priority = (uint8_t)random_below(&world->random, 3);
    request.sets_priority = kind == NODE_CHANGE_ADD || (kind == NODE_CHANGE_REPLACE && request.priority != 0);

    uint64_t length_ns = random_between(&world->random, 100 * SIM_MS, 10 * SIM_S);
    uint64_t until_ns = world->now_ns + length_ns + SIM_S; /* clocks differ */
    request.timeout_ns = length_ns;
    int rc = node_change_members(m->host.node, &request, 0);
    if (rc == 0) {
        world->changes++;
        if (until_ns > world->changes_until_ns) world->changes_until_ns = until_ns;
    }

    sim_host_wake(&m->host, NODE_LOOP);
    const unsigned i = (unsigned)(member->name[1] - '1');
    trace_event(&world->trace, world->now_ns, m->i, TRACE_MEMBERS, kind, i, (uint64_t)(int64_t)rc, request.force);
}

/* Make node i lose its data. */
static void members_wipe_node(struct world *world, unsigned i)
{
    uint64_t restart_ns = world->now_ns + random_between(&world->random, SIM_MS, 2 * SIM_S);
    if (world->members[i].host.node != NULL) world_crash(world, i, false, SIM_NEVER);
    world_wipe(world, i);
    world->members[i].restart_ns = restart_ns;
}

bool members_change_runs(struct world *world)
{
    if (world->now_ns >= world->changes_until_ns) world->changes = 0; /* the asked node or the leader has died */
    return world->changes > 0;
}

void members_operate(struct world *world)
{
    unsigned i = (unsigned)random_below(&world->random, world->plan.nodes);
    struct member *m = &world->members[i];
    if (world->lost != 0 && !checks_in_use(world, world->lost)) world->lost = 0;
    uint8_t role = checks_role(world, i);
    if (m->id == 0 || world->survivor.m != NULL) return; /* the directory is still empty, or no node leads */

    struct node_member_options listed;
    world_describe(i, m->ports, &listed);

    /* Choose an action that fits the node's role. A wiped voter stays in the configuration under its old id, so that
     * node is replaced and not added. */
    if (role == 0 && m->was_member) {
        members_wipe_node(world, i); /* a removed member's directory is of no more use */
    } else if (role == 0 && world->lost != 0 && i == world->lost_i) {
        members_request_change(world, NODE_CHANGE_REPLACE, &listed);
    } else if (role == 0) {
        members_request_change(world, NODE_CHANGE_ADD, &listed);
    } else if (role == RAFT_LEARNER && !random_chance(&world->random, 1, 4)) {
        members_request_change(world, NODE_CHANGE_PROMOTE, &listed);
    } else if (role == RAFT_VOTER && world->lost == 0 && random_chance(&world->random, 1, 2)) {
        m->given_up = true; /* only for the check below */
        bool may = checks_majority_left(world);
        m->given_up = false;
        if (!may || members_change_runs(world)) return;

        world->lost = m->id;
        world->lost_i = i;
        members_wipe_node(world, i);
    } else if (!random_chance(&world->random, 1, 3) && world->lost == 0) {
        members_request_change(world, NODE_CHANGE_REMOVE, &listed);
    }
}

/* The settings are changed in the running node. A restart would add nothing that other faults do not cover. */
void members_trust(struct member *m)
{
    static struct node_status status;
    if (m->world->now_ns < m->trust_look_ns) return;
    m->trust_look_ns = m->world->now_ns + 100 * SIM_MS;

    node_status_read(m->host.node, &status);
    char *trusted = m->host.node->options.trusted_peers;
    for (uint32_t k = 0; k < status.warning_count; k++) {
        for (unsigned i = 0; status.warned[k].code == PROBLEM_PEER_UNKNOWN && i < m->world->plan.nodes; i++) {
            char name[16];
            snprintf(name, sizeof name, "n%u,", i + 1);
            if (strstr(status.warnings[k], name) != NULL && strstr(trusted, name) == NULL)
                text_append(trusted, sizeof m->host.node->options.trusted_peers, "%s", name);
        }
    }
}

void members_changed(struct member *m, const struct node_change_result *result)
{
    if (m->world->changes > 0) m->world->changes--;
    trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_MEMBERS_DONE, (uint64_t)(int64_t)result->error,
                result->index);
}
