/* SPDX-License-Identifier: Apache-2.0 */
/* tail.h - a function of tail.c that only tests need. Thread: the owner's. */
#ifndef LOCKSTEP_CLIENTS_C_TAIL_H
#define LOCKSTEP_CLIENTS_C_TAIL_H

#include "base/ids.h"
#include "lockstep/client.h"

/* Like lockstep_tail_open(), but the ids of the node are given, so the node's client port is not needed. */
int tail_open_member(const struct lockstep_tail_options *options, uint64_t cluster_id, raft_member member_id,
                     struct lockstep_tail **ret, char *why, size_t why_capacity);

#endif
