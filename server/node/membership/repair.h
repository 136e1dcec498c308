/* SPDX-License-Identifier: Apache-2.0 */
/* repair.h - a node gets corrupt data back from other members before it is operational (J7). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPAIR_H
#define LOCKSTEP_SERVER_NODE_REPAIR_H

#include "server/node/membership/layer.h"
#include "server/node/replication/fetch.h"

/* Begin a repair after storage_open() returned ECORRUPT and the sentence `why`: ask other members for the missing
 * data.
 * Always returns an error:
 * EUNAVAILABLE  the repair has begun
 * ECORRUPT      there is no other member to ask
 * others        the repair cannot begin, for the reason in `why` */
int node_repair_begin(struct membership *membership, const struct storage_recovered *recovered, char *why,
                      size_t why_capacity);
bool node_repair_runs(const struct membership *membership);
void node_repair_step(struct membership *membership); /* during a repair */
/* See fetch_take. */
int node_repair_entry(struct membership *membership, const struct fetch_chunk *chunk);
int node_repair_chunk(struct membership *membership, const struct fetch_chunk *chunk);
/* The entries that other members have given, for storage_open(). The repair owns them until the node is operational. */
const struct storage_patch *node_repair_patches(const struct membership *membership, uint32_t *ret_count);
/* The number of entries and snapshots that were repaired since the start. */
uint64_t node_repair_count(const struct membership *membership);

#endif
