/* SPDX-License-Identifier: Apache-2.0 */
/* clones.c - see clones.h. */
#include "kit/sim/clones.h"

#include "lockstep/errors.h"

void clones_open(struct clones *clones, struct world *world)
{
    *clones = (struct clones){.world = world, .now_ns = world->now_ns, .site = world->site};
    random_seed(&clones->random, world->plan.seed);

    clones->site.now_ns = &clones->now_ns;
    clones->site.random = &clones->random;
    clones->site.net = sim_net_open(&clones->random, &clones->now_ns);
    sim_net_faults_set(clones->site.net, &(struct sim_net_faults){.delay_ns_min = SIM_US, .delay_ns_max = SIM_MS});
}

void clones_close(struct clones *clones)
{
    for (unsigned i = 0; i < clones->world->plan.nodes; i++) sim_host_close(&clones->hosts[i]);
    sim_net_close(clones->site.net);
}

void clones_add(struct clones *clones, unsigned i, unsigned end)
{
    const struct sim_host *original = &clones->world->members[i].host;
    struct sim_host *host = &clones->hosts[i];

    *host = (struct sim_host){.site = &clones->site, .end = end};
    host->disk = sim_disk_copy(original->disk);
    host->kv = sim_kv_copy(original->kv, host->disk);
}

struct node_options clones_options(const struct clones *clones, unsigned i)
{
    struct node_options options;
    world_node_options(&clones->world->members[i], &options);

    options.disk = sim_disk(clones->hosts[i].disk);
    options.kv = sim_kv(clones->hosts[i].kv);
    options.init = NODE_INIT_NONE;
    return options;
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

int clones_start(struct clones *clones, unsigned i, const struct node_options *options)
{
    struct sim_host *host = &clones->hosts[i];
    struct node_env env = sim_host_env(host);
    env.process_start = clone_process_start;

    char why[NODE_WHY_BYTES_MAX];
    const struct node_owner owner = {.changed = clone_changed};
    const int rc = sim_host_start(host, options, &env, &owner, why);
    if (rc == 0) node_attach(host->node, host->transport);
    return rc;
}

struct sim_host *clones_step(struct clones *clones, uint64_t end_ns)
{
    struct sim_host *next = nullptr;
    enum node_thread next_thread = NODE_LOOP;
    uint64_t next_ns = end_ns;
    for (struct sim_host *host = clones->hosts; host < clones->hosts + SIM_NODES_MAX; host++) {
        for (enum node_thread thread = NODE_LOOP; host->node != nullptr && thread < NODE_THREADS; thread++) {
            if (sim_host_due_ns(host, thread) >= next_ns) continue;
            next = host;
            next_thread = thread;
            next_ns = sim_host_due_ns(host, thread);
        }
    }

    if (next_ns > clones->now_ns) clones->now_ns = next_ns;
    if (next != nullptr) sim_host_work(next, next_thread);
    return next;
}
