/* SPDX-License-Identifier: Apache-2.0 */
/* layers.h - the struct of the whole node, private to this directory and to tests.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_LAYERS_H
#define LOCKSTEP_SERVER_NODE_LAYERS_H

#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/health/health.h"

/* Under load, the steps that no command waits for (the "slow steps") run only this often. */
#define NODE_SLOW_STEPS_NS (5 * NODE_MS)

struct node {
    NODE_LAYER_BELOW(health);
    unsigned modules_open;

    uint64_t slow_steps_ns;      /* when the slow steps last ran */
    raft_index slow_steps_index; /* the last log index at that time */
    bool skips_slow_steps;       /* in the current iteration */
};

/* receive.c: handle the messages that have arrived. If there are more than an iteration's budget, another iteration is
 * requested. */
void node_messages_receive(struct node *node);

/* modules.c: call the function of that name in every module. node_modules_open() returns 0 or ENOMEM. */
int node_modules_open(struct node *node);
void node_modules_close(struct node *node);
void node_modules_control_work(struct node *node);

#endif
