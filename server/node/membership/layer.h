/* SPDX-License-Identifier: Apache-2.0 */
/* layer.h - membership: how a node starts, joins, is repaired and stops, and how the leader changes the members.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MEMBERSHIP_LAYER_H
#define LOCKSTEP_SERVER_NODE_MEMBERSHIP_LAYER_H

#include "server/node/requests/layer.h"

struct membership {
    NODE_LAYER_BELOW(requests);

    /* Each of these structs is defined in the file of its name. */
    struct node_bootstrap *bootstrap;
    struct node_change *change;
    struct node_limits *limits;
    struct node_repair *repair;
    struct node_stop *stop;
};

NODE_MODULE_TYPE(membership);
extern const struct membership_module node_bootstrap_module, node_change_module, node_limits_module, node_repair_module,
    node_stop_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void membership_step(struct membership *membership);
membership_step node_change_begin_step, node_stop_step, node_joint_step, node_limits_step, node_change_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
int membership_change_members(struct membership *membership, const struct node_change_request *request, uint64_t tag);
int membership_recover_check(const struct membership *membership, char *why, size_t why_capacity);
bool membership_limits_why(const struct membership *membership, char ret[TRANSPORT_REASON_BYTES_MAX]);
void membership_stop(struct membership *membership);
bool membership_drained(const struct membership *membership);

#endif
