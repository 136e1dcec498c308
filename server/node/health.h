/* SPDX-License-Identifier: Apache-2.0 */
/* health.h - this node's figures, the problems that the figures show, and whether the node is ready. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_HEALTH_H
#define LOCKSTEP_SERVER_NODE_HEALTH_H

#include "server/node/core.h"
#include "server/node/overview.h"

struct overview_figures node_health_figures(const struct node *node, const struct node_status *status);
/* How many seconds this node is behind the leader. Beyond ten, the time for which that has been so is added. */
uint64_t node_health_behind_s(const struct node *node);
/* Whether the node lacks blocks that were committed before its start, or has fallen far behind since. */
bool node_health_catches_up(const struct node *node, const struct node_status *status);
/* Why /readyz fails, by a status that all parts have filled; NULL = the node is ready. The node owns the text. */
const char *node_health_not_ready(struct node *node, const struct node_status *status);

#endif
