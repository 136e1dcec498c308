/* SPDX-License-Identifier: Apache-2.0 */
/* crash_loop.h - X3, crash-loop back-off: notices a machine whose start gets the whole node killed, as in a container
 * that is too small. Such a node would never be up long enough to vote for the skip or the upgrade that cures it.
 * A start counts as a crash from the moment when the machine is large, until the machine has caught up or the node
 * stops. The size of the file `crashes` is the count. The file is never flushed, because it only decides about a delay.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_CRASH_LOOP_H
#define LOCKSTEP_SERVER_CRASH_LOOP_H

#include "server/node/node.h"

struct crash_loop {
    char path[4096 + 16];
    bool counted, over;
    uint64_t look_ns;
};

/* Returns how long the node should wait before it starts its machine. */
uint64_t crash_loop_open(struct crash_loop *crash_loop, const char *directory);
/* Call this in every iteration. Returns the time of the next look; UINT64_MAX = the start is over. */
uint64_t crash_loop_look(struct crash_loop *crash_loop, struct node *node, uint64_t now_ns);
/* The start has ended well. */
void crash_loop_clear(struct crash_loop *crash_loop);

#endif
