/* SPDX-License-Identifier: Apache-2.0 */
/* crash_loop.h - crash-loop back-off for a state machine that gets the whole node killed while starting, for example
 * in a container with too little memory. Without a delay, the node would never stay up long enough to vote for the
 * skip or upgrade that fixes the problem.
 *
 * A killed process cannot record anything, so a start is counted in advance, as soon as the state machine is large.
 * The count is cleared when the state machine has caught up or the node stops cleanly. The count is the size of the
 * file `crashes`, which is never flushed because only a delay depends on it.
 *
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_PROCESSES_CRASH_LOOP_H
#define LOCKSTEP_SERVER_PROCESSES_CRASH_LOOP_H

#include "server/node/node.h"

struct crash_loop {
    char path[4096 + 16];
    bool counted;     /* this start is in the count */
    bool over;        /* this start has succeeded */
    uint64_t look_ns; /* time of the next check */
};

/* Returns how long the node should wait before starting the state machine. */
uint64_t crash_loop_open(struct crash_loop *crash_loop, const char *directory);

/* Call in every loop iteration. Returns the time of the next check, or UINT64_MAX once startup is complete. */
uint64_t crash_loop_poll(struct crash_loop *crash_loop, struct node *node, uint64_t now_ns);

/* Reset the count after a successful start. */
void crash_loop_clear(struct crash_loop *crash_loop);

#endif
