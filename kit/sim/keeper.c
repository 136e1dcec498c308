/* SPDX-License-Identifier: Apache-2.0 */
/* keeper.c - a client that only keeps its session alive. Eight times in a session's lifetime, the keeper asks every
 * node that acts as leader. A request to a paused process waits in the socket.
 * L5: the session survives every outage, because the time of an outage does not count (M8). */
#include <string.h>

#include "kit/sim/world.h"

void keeper_open(struct world *world)
{
    world->keeper = (struct keeper){.due_ns = world->plan.has_keeper ? world->now_ns : SIM_NEVER};
}

uint64_t keeper_next_ns(const struct world *world)
{
    return world->keeper.due_ns;
}

void keeper_forget(struct world *world)
{
    if (world->keeper.session == 0) return;
    world->keeper.session = 0;
    world->keeper.number++;
}

void keeper_work(struct world *world)
{
    struct keeper *keeper = &world->keeper;
    keeper->due_ns = world->now_ns + world->plan.sessions.expiry_ns / 8;
    if (world->clients_rest) {
        keeper_forget(world);
        return;
    }

    /* Accept only a prompt answer to an open. A slow machine's answer may arrive after the session has expired. */
    if (keeper->session == 0) keeper->number++;
    struct node_command command = {.kind = keeper->session == 0 ? COMMAND_SESSION_OPEN : COMMAND_SESSION_KEEP,
                                   .session = keeper->session};

    for (unsigned i = 0; i < world->plan.nodes; i++) {
        struct member *m = &world->members[i];
        if (m->host.node == NULL || world_leader(m) != i) continue;
        if (world_paused(m)) {
            /* Retry the moment that the process resumes, like a request that has waited in the socket. */
            if (m->host.blocked_ns[NODE_LOOP] < keeper->due_ns) keeper->due_ns = m->host.blocked_ns[NODE_LOOP];
            continue;
        }

        (void)node_propose(m->host.node, &command, false, SIM_KEEPER | keeper->number);
        sim_host_wake(&m->host, NODE_LOOP);
    }
}

void keeper_answered(struct world *world, uint64_t tag, const struct reply *outcome)
{
    struct keeper *keeper = &world->keeper;
    if ((tag & ~SIM_KEEPER) != keeper->number) return;

    if (keeper->session == 0 && outcome->error == 0) {
        memcpy(&keeper->session, outcome->body, sizeof keeper->session);
        keeper->number++;
    } else if (keeper->session != 0 && outcome->error == LOCKSTEP_ENOTFOUND) {
        world_violated(world, "L5: a session has ended though its client asked for it every %llu ms",
                       (unsigned long long)(world->plan.sessions.expiry_ns / 8 / SIM_MS));
    }
}
