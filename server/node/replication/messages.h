/* SPDX-License-Identifier: Apache-2.0 */
/* messages.h - messages from and to peers. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MESSAGES_H
#define LOCKSTEP_SERVER_NODE_MESSAGES_H

#include "server/node/core.h"

/* Handle the messages that have arrived. If there are more than a turn's budget, another turn is requested. */
void node_messages_receive(struct node *node);
/* Queue the messages of these effects in the transport. */
void node_messages_send(struct node *node, const struct raft_effects *effects);

#endif
