/* SPDX-License-Identifier: Apache-2.0 */
/* layer.h - health: judges this node and the cluster, for people. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_HEALTH_LAYER_H
#define LOCKSTEP_SERVER_NODE_HEALTH_LAYER_H

#include "server/node/health/overview.h"
#include "server/node/membership/layer.h"

struct health {
    NODE_LAYER_BELOW(membership);

    /* Each of these structs is defined in the file of its name. */
    struct node_alerts *alerts;
    struct node_cluster_health *cluster_health;
    struct node_member_health *member_health;
    struct node_overview *overview;
};

NODE_MODULE_TYPE(health);
extern const struct health_module node_alerts_module, node_cluster_health_module, node_member_health_module,
    node_overview_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void health_step(struct health *health);
health_step node_progress_step, node_health_step, node_application_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
bool health_machine_has_caught_up(const struct health *health);
struct node_gauges health_gauges_read(const struct health *health);

#endif
