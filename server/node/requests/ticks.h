/* SPDX-License-Identifier: Apache-2.0 */
/* ticks.h - the leader appends a tick when the machine's timers are due. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_TICKS_H
#define LOCKSTEP_SERVER_NODE_TICKS_H

#include "server/node/requests/layer.h"

/* The outcome of the tick that this node has proposed. */
void node_ticks_answer(struct requests *requests, const struct reply *outcome);
/* Another version is active. That version may be repaired, so its timers get a fresh try, without a pause. */
void node_ticks_forget_skips(struct requests *requests);

#endif
