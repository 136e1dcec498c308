/* SPDX-License-Identifier: Apache-2.0 */
/* health.h - this node's apply lag and other figures, the problems that they show, and readiness. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_HEALTH_H
#define LOCKSTEP_SERVER_NODE_HEALTH_H

#include "server/node/core.h"
#include "server/node/health/overview.h"

struct overview_figures node_health_figures(const struct node *node, const struct node_status *status);
/* O7: the apply lag, as of the last turn. */
uint64_t node_apply_lag_ns(const struct node *node);
static inline bool node_machine_is_late(const struct node *node)
{
    return node_apply_lag_ns(node) > node->options.election_timeout_ns;
}
/* Whether the node lacks blocks that were committed before its start, or has fallen far behind since. */
bool node_health_catches_up(const struct node *node, const struct node_status *status);
/* Why /readyz fails, by a status that all parts have filled; NULL = the node is ready. The node owns the text. */
const char *node_health_not_ready(struct node *node, const struct node_status *status);

#endif
