/* SPDX-License-Identifier: Apache-2.0 */
/* application.h - O8: the newest figures of this node's machine: entities, queues, dead letters and quota. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLICATION_H
#define LOCKSTEP_SERVER_NODE_APPLICATION_H

#include "server/node/core.h"
#include "server/node/health/overview.h"

/* The figures, with their ages as of this turn. They stay while the machine starts again. */
void node_application_look(const struct node *node, struct overview_application *ret);

#endif
