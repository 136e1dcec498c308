/* SPDX-License-Identifier: Apache-2.0 */
/* disk.h - the node's writes, and the trouble of its disk (J8). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_DISK_H
#define LOCKSTEP_SERVER_NODE_DISK_H

#include "server/node/replication/layer.h"

/* The snapshot that comes from a leader, and needs space. */
struct install_progress {
    uint64_t chunk_ns; /* when the newest chunk came; 0 = none has come */
    uint64_t bytes;    /* of the whole snapshot */
};

/* Tell the core which writes have become durable, and react to a disk in trouble. */
void node_disk_step(struct replication *replication, struct install_progress install);
/* Ask the journal to make the hard state and the entries of these effects durable. The core is told when they are. */
void node_disk_persist(struct replication *replication, const struct raft_effects *effects);
/* Whether commands must be refused because the journal has no space. */
bool node_disk_refuses(const struct replication *replication);
/* Whether this node neither leads nor votes because its journal is stalled. */
bool node_disk_abstains(const struct replication *replication);
/* The present trouble as a sentence, valid until the next turn; NULL = the disk works. */
const char *node_disk_trouble(const struct replication *replication);

#endif
