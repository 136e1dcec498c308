/* SPDX-License-Identifier: Apache-2.0 */
/* loads.h - old entries for peers that lag. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_LOADS_H
#define LOCKSTEP_SERVER_NODE_LOADS_H

#include "server/node/replication/layer.h"

/* Begin the reads that these effects ask for. The core gets an event when each read is done. */
void node_loads_want(struct replication *replication, const struct raft_effects *effects);
/* Let `send` refer to the bytes that were read for `s`. They stay unchanged until the transport has written them. */
void node_load_lend(struct replication *replication, const struct raft_send *s, struct transport_send *send);

#endif
