/* SPDX-License-Identifier: Apache-2.0 */
/* layers.h - the whole node, for the files beside this header. Outside this folder only tests include it. Thread:
 * loop. */
#ifndef LOCKSTEP_SERVER_NODE_LAYERS_H
#define LOCKSTEP_SERVER_NODE_LAYERS_H

#include "server/node/health/health.h"

#define NODE_SLOW_STEPS_NS (5 * NODE_MS)

struct node {
    NODE_LAYER_BELOW(health);
    unsigned modules_open;
    /* When the slow steps ran last, the log's end then, and whether this iteration leaves them out. */
    uint64_t slow_steps_ns;
    raft_index slow_steps_index;
    bool skips_slow_steps;
};

/* receive.c: handle the messages that have arrived. If there are more than an iteration's budget, another iteration is
 * requested. */
void node_messages_receive(struct node *node);

/* modules.c: call the function of that name in every module. node_modules_open() returns 0 or ENOMEM. */
int node_modules_open(struct node *node);
void node_modules_close(struct node *node);
void node_modules_control_work(struct node *node);

#endif
