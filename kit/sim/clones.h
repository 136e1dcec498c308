/* SPDX-License-Identifier: Apache-2.0 */
/* clones.h - nodes that run on clones of the members' disks, beside the world.
 * The clones have their own clock, network and random numbers, and the world waits while they run. So they change
 * nothing else in a seed's run. They start no state machine, which the checks would take for the member's. */
#ifndef LOCKSTEP_KIT_SIM_CLONES_H
#define LOCKSTEP_KIT_SIM_CLONES_H

#include "kit/sim/world.h"

struct clones {
    struct world *world;
    uint64_t now_ns;
    struct random random;
    struct sim_site site;
    struct sim_host hosts[SIM_NODES_MAX]; /* by member; without a disk if the member was not cloned */
};

/* Begin at the world's time, with an empty network. The struct must not move until clones_close(). */
void clones_open(struct clones *clones, struct world *world);
void clones_close(struct clones *clones);

/* Clone the disk of member i, for a host at this end of the clones' network. */
void clones_add(struct clones *clones, unsigned i, unsigned end);

/* The options of member i, with the clone's disk. */
struct node_options clones_options(const struct clones *clones, unsigned i);
/* Start the clone of member i. Returns the error of the start, which fails if the disk was corrupt when it was cloned. */
int clones_start(struct clones *clones, unsigned i, const struct node_options *options);

/* Run the earliest piece of work of any clone, and return that host, whose node may have failed. If there is none
 * before end_ns, advance the clock to that time and return NULL. */
struct sim_host *clones_step(struct clones *clones, uint64_t end_ns);

#endif
