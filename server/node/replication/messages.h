/* SPDX-License-Identifier: Apache-2.0 */
/* messages.h - the Raft core's messages from and to peers. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MESSAGES_H
#define LOCKSTEP_SERVER_NODE_MESSAGES_H

#include "server/node/replication/layer.h"

/* Give a peer's message to the core, and store the entries that it accepts. Returns true for an InstallSnapshot whose
 * snapshot this node must fetch. */
bool node_raft_message(struct replication *replication, const struct transport_message *message);
/* Queue the messages of these effects in the transport. */
void node_messages_send(struct replication *replication, const struct raft_effects *effects);

#endif
