/* SPDX-License-Identifier: Apache-2.0 */
/* staging.c - starts clones of some members at other addresses (I6, A41).
 * This models a staging system that is made from snapshots of volumes, at any moment: during an election, a change of
 * members or a repair. The clones' files list only the clones' addresses. In half of the runs, the operator then
 * confirms a move, and the clones may elect a leader.
 *
 * A message for an original is reported when it is sent, although nobody receives it. */
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "kit/sim/clones.h"
#include "server/node/layers.h"

/* The clone of member i is end STAGING_FIRST_END + i of the network. */
enum { STAGING_FIRST_END = SIM_NODES_MAX, STAGING_ELECTION_TIMEOUTS = 6 };
static_assert(STAGING_FIRST_END + SIM_NODES_MAX <= (int)RAFT_MEMBERS_MAX, "each clone needs an end");

struct staging {
    struct clones clones;
    struct move_token token; /* "" = the operator has confirmed nothing */
    bool had_leader;
};

static void staging_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    if (to < STAGING_FIRST_END)
        world_violated(context, "A41: the clone of n%u sends a message of type %u to the original n%u",
                       from - STAGING_FIRST_END + 1, send->type, to + 1);
}

static void staging_start(struct staging *staging, unsigned i)
{
    struct node_options options = clones_options(&staging->clones, i);
    text_append(options.confirm_move, sizeof options.confirm_move, "%s", staging->token.text);

    options.self = i;
    options.member_count = staging->clones.world->plan.nodes;
    for (unsigned k = 0; k < options.member_count; k++) {
        struct node_member_options *member = &options.members[k];
        sim_host_describe(STAGING_FIRST_END + k, SIM_PEER_PORT, member);
        member->name[0] = 0;
        text_append(member->name, sizeof member->name, "n%u", k + 1);
    }

    (void)clones_start(&staging->clones, i, &options);
}

/* Check what the clone tells its clients, and that it leads only after a confirmation. */
static void staging_check(struct staging *staging, const struct sim_host *host)
{
    struct world *world = staging->clones.world;
    const unsigned number = host->end - STAGING_FIRST_END + 1;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const char *client = node_options_of(host->node)->members[peer].client; /* "n<end + 1>:PORT" */
        if (client[0] != 0 && strtol(client + 1, nullptr, 10) <= STAGING_FIRST_END)
            world_violated(world, "A41: the clone of n%u sends clients to the original at %s", number, client);
    }

    if (!node_is_leading(host->node)) return;
    if (staging->token.text[0] == 0) world_violated(world, "A41: the clone of n%u leads", number);
    staging->had_leader = true;
}

/* Start all clones, run them for long enough to elect a leader, and kill them. Returns the token that they show. */
static struct move_token staging_run(struct staging *staging)
{
    struct clones *clones = &staging->clones;
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        if (clones->hosts[i].disk != nullptr) staging_start(staging, i);

    const uint64_t end_ns = clones->now_ns + (STAGING_ELECTION_TIMEOUTS * clones->world->plan.election_timeout_ns);
    for (struct sim_host *host; (host = clones_step(clones, end_ns)) != nullptr;) {
        const char *why;
        staging_check(staging, host);
        if (node_failed(host->node, &why) != 0) sim_host_crash(host, false);
    }

    struct move_token token = {""};
    for (struct sim_host *host = clones->hosts; host < clones->hosts + SIM_NODES_MAX; host++) {
        if (host->node == nullptr) continue;
        if (node_may_be_copy(host->node)) token = node_peers_move_token(&host->node->replication);
        sim_host_crash(host, false);
    }
    return token;
}

void staging_happen(struct world *world)
{
    struct staging staging = {};
    struct clones *clones = &staging.clones;
    clones_open(clones, world);
    sim_net_watch_set(clones->site.net, &(struct sim_net_watch){.context = world, .sent = staging_sent});

    for (unsigned i = 0; i < world->plan.nodes; i++) {
        if (random_chance(&clones->random, 1, 4)) continue;
        clones_add(clones, i, STAGING_FIRST_END + i);
        world->counts[COUNT_CLONES]++;
    }

    const struct move_token token = staging_run(&staging);
    if (random_chance(&clones->random, 1, 2)) {
        staging.token = token;
        (void)staging_run(&staging);
    }
    if (staging.had_leader) world->counts[COUNT_CLONE_LEADERS]++;

    clones_close(clones);
}
