/* SPDX-License-Identifier: Apache-2.0 */
/* takeover.h - D3: a replica that stands or differs takes the state of another member. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_TAKEOVER_H
#define LOCKSTEP_SERVER_NODE_TAKEOVER_H

#include "server/node/blocks.h"

/* A member has sent this piece of its snapshot. The bytes are copied. */
void node_takeover_piece(struct node *node, const struct transport_message *message);
/* Give up, because the leader sends a snapshot, and there is room for only one incoming snapshot. */
void node_takeover_cancel(struct node *node);
/* Whether the whole snapshot is here, and a machine is starting from it. */
bool node_takeover_reads(const struct node *node);

#endif
