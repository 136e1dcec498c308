/* SPDX-License-Identifier: Apache-2.0 */
/* events.h - keeps the machine's newest events, and decides how far watchers may read them. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_EVENTS_H
#define LOCKSTEP_SERVER_NODE_EVENTS_H

#include "server/node/requests/layer.h"

/* The next machine replaces the whole history, because the state that produced the history is given up. */
void node_events_distrust(struct requests *requests);
/* The answer to node_index_from() with NODE_ORIGIN_EVENTS. */
void node_events_index(struct requests *requests, const struct reply *answer);

#endif
