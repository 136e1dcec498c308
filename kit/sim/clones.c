/* SPDX-License-Identifier: Apache-2.0 */
/* clones.c - clones the disks of some members, and starts the clones at other addresses (I6, A41).
 * This models a staging system that is made from snapshots of volumes, at any moment: during an election, a change of
 * members or a repair. The clones' files list only the clones' addresses. In half of the runs, the operator then
 * confirms a move, and the clones may elect a leader.
 *
 * The clones have their own clock, network and random numbers, and the world waits while they run. So they change
 * nothing else in a seed's run. A message for an original is reported when it is sent, although nobody receives it.
 * The clones start no state machine, which the checks would take for the member's. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "server/node/layers.h"
#include "kit/sim/world.h"

/* The clone of member i is end CLONES_FIRST_END + i of the network. */
enum { CLONES_FIRST_END = SIM_NODES_MAX, CLONES_ELECTION_TIMEOUTS = 6 };
static_assert(CLONES_FIRST_END + SIM_NODES_MAX <= (int)RAFT_MEMBERS_MAX, "each clone needs an end");

struct clones {
    struct world *world;
    uint64_t now_ns;
    struct random random;
    struct sim_site site;
    struct sim_host hosts[SIM_NODES_MAX]; /* by member; without a disk if the member was not cloned */
    struct move_token token;              /* "" = the operator has confirmed nothing */
    bool had_leader;
};

static void clones_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    struct clones *clones = context;
    if (to < CLONES_FIRST_END)
        world_violated(clones->world, "A41: the clone of n%u sends a message of type %u to the original n%u",
                       from - CLONES_FIRST_END + 1, send->type, to + 1);
}

static void clone_changed(void *context)
{
    (void)context;
}

static int clone_process_start(void *context, const char *directory, const struct runner_setup *setup,
                               struct node_process **ret)
{
    (void)context, (void)directory, (void)setup, (void)ret;
    return LOCKSTEP_ENOMEM;
}

static void clone_start(struct clones *clones, unsigned i)
{
    const struct sim_plan *plan = &clones->world->plan;
    struct sim_host *host = &clones->hosts[i];
    struct node_options options;
    world_node_options(&clones->world->members[i], &options);
    options.disk = sim_disk(host->disk);
    options.kv = sim_kv(host->kv);
    options.init = NODE_INIT_NONE;
    memcpy(options.confirm_move, clones->token.text, sizeof clones->token.text);

    options.self = i;
    options.member_count = plan->nodes;
    for (unsigned k = 0; k < plan->nodes; k++) {
        sim_host_describe(CLONES_FIRST_END + k, SIM_PEER_PORT, &options.members[k]);
        snprintf(options.members[k].name, sizeof options.members[k].name, "n%u", k + 1);
    }

    /* The start may fail, for example because the original's files are corrupt just now. */
    char why[NODE_WHY_BYTES_MAX];
    struct node_env env = sim_host_env(host);
    env.process_start = clone_process_start;
    const struct node_owner owner = {.changed = clone_changed};
    if (sim_host_start(host, &options, &env, &owner, why) != 0) return;
    node_attach(host->node, host->transport);
}

/* Check what the clone tells its clients, and that it leads only after a confirmation. */
static void clone_check(struct clones *clones, unsigned i)
{
    struct node *node = clones->hosts[i].node;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const char *client = node_options_of(node)->members[peer].client; /* "n<end + 1>:PORT" */
        if (client[0] != 0 && atoi(client + 1) <= CLONES_FIRST_END)
            world_violated(clones->world, "A41: the clone of n%u sends clients to the original at %s", i + 1, client);
    }

    if (!node_is_leading(node)) return;
    if (clones->token.text[0] == 0) world_violated(clones->world, "A41: the clone of n%u leads", i + 1);
    clones->had_leader = true;
}

/* Run the earliest piece of work of any clone. Returns false if there is none before end_ns. */
static bool clones_step(struct clones *clones, uint64_t end_ns)
{
    struct sim_host *next = NULL;
    enum node_thread next_thread = NODE_LOOP;
    uint64_t next_ns = end_ns;
    for (struct sim_host *host = clones->hosts; host < clones->hosts + SIM_NODES_MAX; host++) {
        for (enum node_thread thread = NODE_LOOP; host->node != NULL && thread < NODE_THREADS; thread++) {
            if (sim_host_due_ns(host, thread) >= next_ns) continue;
            next = host;
            next_thread = thread;
            next_ns = sim_host_due_ns(host, thread);
        }
    }
    if (next == NULL) return false;

    if (next_ns > clones->now_ns) clones->now_ns = next_ns;
    sim_host_work(next, next_thread);
    clone_check(clones, (unsigned)(next - clones->hosts));

    const char *why;
    if (node_failed(next->node, &why) != 0) sim_host_crash(next, false);
    return true;
}

/* Start all clones, run them for long enough to elect a leader, and kill them. Returns the token that they show. */
static struct move_token clones_run(struct clones *clones)
{
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        if (clones->hosts[i].disk != NULL) clone_start(clones, i);

    const uint64_t end_ns = clones->now_ns + CLONES_ELECTION_TIMEOUTS * clones->world->plan.election_timeout_ns;
    while (clones_step(clones, end_ns)) continue;

    struct move_token token = {""};
    for (struct sim_host *host = clones->hosts; host < clones->hosts + SIM_NODES_MAX; host++) {
        if (host->node == NULL) continue;
        if (node_may_be_copy(host->node)) token = node_peers_move_token(&host->node->replication);
        sim_host_crash(host, false);
    }
    return token;
}

void clones_happen(struct world *world)
{
    struct clones clones = {.world = world, .now_ns = world->now_ns, .site = world->site};
    world->clones_due_ns = SIM_NEVER;

    random_seed(&clones.random, world->plan.seed);
    clones.site.now_ns = &clones.now_ns;
    clones.site.random = &clones.random;
    clones.site.net = sim_net_open(&clones.random, &clones.now_ns);
    sim_net_faults_set(clones.site.net, &(struct sim_net_faults){.delay_ns_min = SIM_US, .delay_ns_max = SIM_MS});
    sim_net_watch_set(clones.site.net, &(struct sim_net_watch){.context = &clones, .sent = clones_sent});

    for (unsigned i = 0; i < world->plan.nodes; i++) {
        const struct sim_host *original = &world->members[i].host;
        if (random_chance(&clones.random, 1, 4)) continue;

        struct sim_host *host = &clones.hosts[i];
        *host = (struct sim_host){.site = &clones.site, .end = CLONES_FIRST_END + i};
        host->disk = sim_disk_copy(original->disk);
        host->kv = sim_kv_copy(original->kv, host->disk);
        world->counts[COUNT_CLONES]++;
    }

    const struct move_token token = clones_run(&clones);
    if (random_chance(&clones.random, 1, 2)) {
        clones.token = token;
        (void)clones_run(&clones);
    }
    if (clones.had_leader) world->counts[COUNT_CLONE_LEADERS]++;

    for (unsigned i = 0; i < world->plan.nodes; i++) sim_host_close(&clones.hosts[i]);
    sim_net_close(clones.site.net);
}
