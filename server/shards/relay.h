/* SPDX-License-Identifier: Apache-2.0 */
/* relay.h - the decisions of a relay, which carries messages and buckets from its *home* shard to other shards. No I/O and no
 * clock: the caller sends the requests, and hands in the results. One thread.
 *
 * A relay keeps nothing that matters, and every request may be lost, late or repeated. So any number of relays may run for a
 * shard. Queries must be linearizable. Rule, worded in statemachine/runtime/entities/README.md: SH5 relay-has-no-state. */
#ifndef LOCKSTEP_SERVER_SHARDS_RELAY_H
#define LOCKSTEP_SERVER_SHARDS_RELAY_H

#include "clients/c/call.h"

enum {
    RELAY_SLOTS = (2 + MOVES_AT_ONCE) * (SHARDS_MAX + 1),
    RELAY_DEADLINE_MS = 5000, /* of each request */
    RELAY_GOSSIP_MS = 2000,
    /* SH17: a relay reaches a restored shard within this time, because the relay first tries the cluster that it expects. */
    RELAY_CALLS_WITHIN_MS = 2 * RELAY_GOSSIP_MS + RELAY_DEADLINE_MS,
};

/* The pointers are valid until the next call on the relay. */
struct relay_request {
    uint32_t slot;         /* below RELAY_SLOTS; a slot has one request at a time */
    uint32_t shard;        /* 0 = the home shard */
    const char *endpoints; /* of that shard; NULL for the home shard */
    uint64_t cluster_id;   /* of that shard; 0 = whichever cluster is at the endpoints (SH17) */
    enum pb_kind kind;
    struct word bytes;
};

struct relay;

struct relay *relay_open(void);        /* NULL = out of memory */
void relay_close(struct relay *relay); /* takes NULL */

/* Take a request that is to be sent now. false = there is none. Each request needs exactly one relay_answered(). */
bool relay_next(struct relay *relay, uint64_t now_ns, struct relay_request *ret);
/* Only the error, the code and the reply of the result count. Out of memory counts as a failed request. */
void relay_answered(struct relay *relay, uint32_t slot, const struct lockstep_result *result, uint64_t now_ns);
/* Call this for the home shard's EVENT_RELAY. */
void relay_wake(struct relay *relay);
/* When relay_next() has a request although no result and no event has come; UINT64_MAX = never. */
uint64_t relay_due_ns(const struct relay *relay);

#endif
