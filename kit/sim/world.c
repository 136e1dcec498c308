/* SPDX-License-Identifier: Apache-2.0 */
/* world.c - the helpers that every other file may call. This file calls no other file of the world. */
#include "kit/sim/world.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/assert.h"
#include "server/node/layers.h"

_Noreturn void world_violated(struct world *world, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);

    fprintf(stderr, "VIOLATED in the %s phase, at %llu.%06llu s: %s\n", world->phase,
            (unsigned long long)(world->now_ns / SIM_S), (unsigned long long)(world->now_ns / SIM_US % 1000000), text);
    abort();
}

void world_disarm(struct member *m)
{
    sim_disk_power_cut_after(m->host.disk, UINT64_MAX - sim_disk_operations(m->host.disk));
    sim_disk_fail_flush_after(m->host.disk, UINT64_MAX);
}

unsigned world_leader(const struct member *m)
{
    unsigned peer = node_leader(m->host.node);
    if (peer >= RAFT_MEMBERS_MAX) return SIM_NODES_MAX;
    const char *name = node_options_of(m->host.node)->members[peer].name;
    return name[0] == 'n' ? (unsigned)(name[1] - '1') : SIM_NODES_MAX;
}

void world_pause(struct world *world, unsigned i, uint64_t ns)
{
    for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++)
        sim_host_block(&world->members[i].host, thread, ns);
}

const char *world_client_name(const struct world *world)
{
    return world->plan.clients % 2 == 0 ? "billing" : "";
}

unsigned world_version_number(const struct world *world, const struct version_id *id)
{
    for (unsigned version = 0; version < SIM_VERSIONS; version++)
        if (version_same(&world->files[version].file.id, id)) return version;
    lk_unreachable();
}

void world_describe(unsigned i, struct sim_ports ports, struct node_member_options *ret)
{
    sim_host_describe(i, SIM_PEER_PORT + ports.peer, ret);
    snprintf(ret->client, sizeof ret->client, "n%u:%u", i + 1, 1 + ports.client);
}
