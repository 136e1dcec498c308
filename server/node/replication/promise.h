/* SPDX-License-Identifier: Apache-2.0 */
/* promise.h - a voter's promise, on which the leader's lease relies (R5). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_PROMISE_H
#define LOCKSTEP_SERVER_NODE_PROMISE_H

#include "server/node/replication/layer.h"

/* How long after hearing from a leader this node votes for nobody else; 0 = leases are off. */
uint64_t node_promise_ns(const struct replication *replication);
/* Take over the promise of the previous process, which had node_promise_ns() = previous_ns. Returns for how many ns
 * from now the core must grant no vote; 0 = the present setting covers that promise. */
uint64_t node_promise_inherit(struct replication *replication, uint64_t previous_ns);

#endif
