/* SPDX-License-Identifier: Apache-2.0 */
/* restarts.h - durability "memory": a node that lost its data becomes a new member. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_RESTARTS_H
#define LOCKSTEP_SERVER_NODE_RESTARTS_H

#include "server/node/membership/layer.h"

/* The data is lost: take a new member id and wait to be admitted.
 * stored  the newest configuration in data.mdb; zeros = none */
void node_restarts_begin(struct membership *membership, const struct storage_configuration *stored);
void node_restarts_look(struct membership *membership); /* the leader replaces members that lost their data */

#endif
