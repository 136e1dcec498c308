/* SPDX-License-Identifier: Apache-2.0 */
/* start.h - from the data directory to a node that is operational. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_START_H
#define LOCKSTEP_SERVER_NODE_START_H

#include "server/node/membership/layer.h"

/* Lock the directory, read the identity, and become operational if that needs no other node. Errors as node_open(). */
int node_start(struct membership *membership, char *why, size_t why_capacity);
/* Open storage and core. The bootstrap record must be complete.
 * Returns EUNAVAILABLE if this node needs help from other members first: repair.c, restarts.c. */
int node_become_operational(struct membership *membership, char *why, size_t why_capacity);
/* The options with which the storage is opened, also for a repair. */
void node_storage_options(struct membership *membership, struct storage_options *ret);

#endif
