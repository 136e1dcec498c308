/* SPDX-License-Identifier: Apache-2.0 */
/* moves.c - an operator that changes the members' addresses, and the checks of what a node may do afterwards (I6, A42).
 *
 * All nodes start from one configuration file, whose ports are in `struct member`. The operator changes a member's
 * ports there and restarts it, and may or may not run `member move`. Sometimes the operator logs addresses at which the
 * member does not run. Running nodes keep their outdated file for as long as the cluster can do without the new one. */
#include <stdio.h>
#include <string.h>

#include "base/units.h"
#include "kit/sim/world.h"
#include "server/node/layers.h"

/* How long the cluster may be without a leader before the operator updates the files, and before a move is confirmed. */
#define MOVES_RELOAD_AFTER_NS  (2 * NS_PER_SECOND)
#define MOVES_CONFIRM_AFTER_NS (6 * NS_PER_SECOND)
/* A node that has served for this long has had the time to store its addresses, also after a full disk. */
#define MOVES_STORED_AFTER_NS (500 * NS_PER_MS)

enum { MOVES_PORTS = 4 };

void moves_update_files(struct world *world)
{
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) m->file_has_changed = true;
}

/* As in the server, a node reads the changed file only once it has a cluster. */
static void moves_reload_file(struct member *m)
{
    const struct world *world = m->world;
    if (!m->file_has_changed || m->host.node == NULL || node_cluster_id(m->host.node) == 0) return;

    struct node_member_options file[SIM_NODES_MAX];
    for (unsigned i = 0; i < world->plan.nodes; i++) world_describe(i, world->members[i].ports, &file[i]);
    node_listed_set(m->host.node, file, world->plan.nodes);
    m->file_has_changed = false;
    sim_host_wake(&m->host, NODE_LOOP);
}

/* The operator asks for wrong addresses for a while. The leader accepts a wrong peer address only for a member that is
 * away. The others then find the member through their files, and send it the entry of its own move. */
static void moves_make_mistake(struct world *world, struct member *m, struct sim_ports ports)
{
    m->wrong_ports = ports;
    m->wrong_until_ns = world->now_ns + MOVES_MISTAKE_NS;
    moves_update_files(world);

    if (m->host.node != NULL && ports.peer != m->ports.peer)
        world_crash(world, m->i, false,
                    world->now_ns + random_between(&world->random, NS_PER_SECOND, MOVES_MISTAKE_NS / 2));
}

static void moves_change_ports(struct world *world, struct member *m, struct sim_ports ports)
{
    if (m->host.node != NULL)
        world_crash(world, m->i, false, world->now_ns + random_between(&world->random, NS_PER_MS, 3 * NS_PER_SECOND));
    m->ports = ports;
    world->counts[COUNT_MOVES]++;

    /* A node without a cluster reads the file only when it starts. */
    for (struct member *other = world->members; other < world->members + world->plan.nodes; other++)
        if (other->host.node != NULL && node_cluster_id(other->host.node) == 0)
            world_crash(world, other->i, false, world->now_ns + NS_PER_MS);

    /* Without `member move`, the others find the member only through their files, so those must list it. */
    m->stays_unlogged = m->i < world->plan.listed && random_chance(&world->random, 1, 2);
    if (m->stays_unlogged) moves_update_files(world);
}

void moves_begin(struct world *world, struct member *m)
{
    if (checks_role(world, m->i) == 0 || world->survivor.m != NULL) return;

    /* A replacement shares its name with the old member, so `member move` cannot name it. */
    if (world->lost != 0 && world->lost_i == m->i) return;

    struct sim_ports ports = m->ports;
    if (random_chance(&world->random, 1, 2)) ports.client = (unsigned)random_below(&world->random, MOVES_PORTS);
    if (random_chance(&world->random, 3, 4)) ports.peer = (unsigned)random_below(&world->random, MOVES_PORTS);

    if (world->moves.due_ns == SIM_NEVER) world->moves.due_ns = world->moves.led_ns = world->now_ns;
    m->stays_unlogged = false;
    m->wrong_until_ns = 0;

    if (random_chance(&world->random, 1, 3))
        moves_make_mistake(world, m, ports);
    else
        moves_change_ports(world, m, ports);
}

/* The confirmation is given to the running process, so the node's next start does not have it. */
static void moves_confirm(struct member *m)
{
    struct replication *replication = &m->host.node->replication;
    const struct move_token token = node_peers_move_token(replication);
    memcpy(replication->options.confirm_move, token.text, sizeof token.text);
    node_peers_update(replication);
    sim_host_wake(&m->host, NODE_LOOP);
}

/* Run `member move` for the first member whose addresses in the leader's log are not those that the operator
 * wants. */
static void moves_correct_log(struct world *world, const struct member *leader)
{
    const struct configuration *logged = &node_configuration_latest(&leader->host.node->replication)->configuration;
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        const struct configuration_member *member = configuration_find(logged, m->id);
        struct node_member_options wanted;
        world_describe(m->i, world->now_ns < m->wrong_until_ns ? m->wrong_ports : m->ports, &wanted);
        if (member == NULL || m->stays_unlogged) continue;
        if (strcmp(member->client, wanted.client) == 0 && strcmp(member->peer, wanted.peer) == 0) continue;

        members_request_change(world, NODE_CHANGE_MOVE, &wanted);
        return;
    }
}

void moves_work(struct world *world)
{
    struct member *const end = world->members + world->plan.nodes;
    world->moves.due_ns = world->now_ns + MOVES_LOOK_NS;

    for (const struct member *m = world->members; m < end; m++) {
        if (!world_serves(m) || !node_is_leading(m->host.node)) continue;
        world->moves.led_ns = world->now_ns;
        moves_correct_log(world, m);
    }

    const uint64_t leaderless_ns = world->now_ns - world->moves.led_ns;
    if (leaderless_ns >= MOVES_RELOAD_AFTER_NS) moves_update_files(world);
    for (struct member *m = world->members; m < end; m++) {
        moves_reload_file(m);
        const bool waits = m->host.node != NULL && node_may_be_copy(m->host.node);
        if (waits && leaderless_ns >= MOVES_CONFIRM_AFTER_NS) moves_confirm(m);
    }
}

/* --- checks --- */

static bool moves_place_equals(const struct sim_place *a, const struct sim_place *b)
{
    return a->id == b->id && a->cluster_id == b->cluster_id && a->ports.client == b->ports.client &&
           a->ports.peer == b->ports.peer && strcmp(a->logged_peer, b->logged_peer) == 0;
}

/* A node that the log has just moved away from its running process must wait until it is dialled anew. */
static void moves_check_leftover(const struct member *m, const struct sim_place *before, const struct sim_place *now)
{
    const struct replication *replication = &m->host.node->replication;
    const char *own = node_peer_at(replication, replication->options.self)->said_peer;
    const bool has_moved_away = before->start == now->start && before->configuration_index < now->configuration_index &&
                                strcmp(before->logged_peer, own) == 0 && strcmp(now->logged_peer, own) != 0;

    if (has_moved_away && replication->options.confirm_move[0] == 0 && !node_may_be_copy(m->host.node))
        world_violated(m->world, "A42: n%u serves at %s, although its log has moved it to %s", m->i + 1, own,
                       now->logged_peer);
}

void moves_check(struct member *m)
{
    const struct world *world = m->world;
    const struct replication *replication = &m->host.node->replication;
    if (!m->seen.operational || replication->failed != 0) return;

    const struct configuration_member *logged = node_configurations_find(replication, m->id);
    if (logged == NULL) {
        m->place = (struct sim_place){0};
        return;
    }

    const struct sim_place before = m->place;
    struct sim_place *now = &m->place;
    now->id = m->id;
    now->cluster_id = node_cluster_id(m->host.node);
    now->ports = m->ports;
    memcpy(now->logged_peer, logged->peer, sizeof now->logged_peer);
    now->start = m->starts;
    now->configuration_index = node_configuration_latest_or_joined(replication)->index;
    moves_check_leftover(m, &before, now);

    const bool waits = node_may_be_copy(m->host.node);
    const bool is_same = moves_place_equals(&before, now);
    if (waits && is_same && before.has_served)
        world_violated(m->world, "A42: n%u has served with these addresses, and now waits to be dialled", m->i + 1);

    const bool may_lose_record =
        m->full_until_ns != 0 || world->plan.lying_disk || (world->corruption.on && world->corruption.i == m->i);
    if (waits || !is_same || may_lose_record) now->serves_since_ns = world->now_ns;
    now->has_served = world->now_ns >= now->serves_since_ns + MOVES_STORED_AFTER_NS;
}
