/* SPDX-License-Identifier: Apache-2.0 */
/* sim_link.h - simulated links between the processes of a host, behind transport/shm/local_link.h. The seed decides
 * delays, rejections and hang-ups. One thread.
 * The shared memory is real: all simulated processes live in one process and see each other's writes at once. The
 * caller decides which process works when. Every other event waits in its receiver's queue until the event is due
 * and the receiver works. A doorbell (a wake-up) is delayed, but never lost while its connection lives. No address
 * or descriptor number decides anything. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_LINK_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_LINK_H

#include <stdbool.h>
#include <stdint.h>

#include "base/random.h"
#include "transport/shm/local_link.h"

enum { SIM_LINK_HANDSHAKE_MS = 2000 /* how long a dialler waits for an answer */ };

struct sim_links;

struct sim_link_faults {
    uint64_t delay_ns_min, delay_ns_max; /* of a doorbell, a packet, a step of a handshake, the news of a hang-up */
    uint32_t refused_per_1000;           /* a dial finds no listener, or the name seems to be taken */
    uint32_t late_per_1000;              /* a step of a handshake takes up to three seconds */
    uint32_t hang_up_per_1000;           /* a connection ends between two steps of its handshake */
};

struct sim_links *sim_links_open(struct random *random, const uint64_t *now_ns);
void sim_links_close(struct sim_links *links); /* every end is closed */
void sim_links_faults_set(struct sim_links *links, const struct sim_link_faults *faults);

/* Open the link of process number `end` on `host`. `clock` gives the process's own time. ops->close ends the process
 * like a kill: the other processes learn of it after a delay. */
struct local_link *sim_link_open(struct sim_links *links, unsigned end, unsigned host,
                                 uint64_t (*clock)(const void *context), const void *context);

/* Run the callbacks of the events that are due. Call in the process's iteration, before its work. */
void sim_link_work(struct sim_links *links, unsigned end);
/* When the process's next event is due; UINT64_MAX = none is on its way. */
uint64_t sim_link_first_ns(const struct sim_links *links, unsigned end);

/* End all connections between processes a and b, even during a handshake. Both processes are told. */
void sim_link_hang_up(struct sim_links *links, unsigned a, unsigned b);
/* Set whether the process is isolated from the others of its host. If so, its connections end and dials fail in both
 * directions. The process need not be running. */
void sim_link_away(struct sim_links *links, unsigned end, bool away);
/* Drop all that the process sends until its link is opened again, as if it had died in the middle of an iteration. */
void sim_link_mute(struct sim_links *links, unsigned end);

#endif
