/* SPDX-License-Identifier: Apache-2.0 */
/* relay.h - the logic of a relay, which carries messages and buckets from its *home* shard to other shards. This
 * module has no I/O and no clock: the caller sends the requests and reports the results. Thread: one.
 *
 * A relay has no durable state, and every request may be lost, delayed or repeated. Any number of relays may
 * therefore run for one shard. The caller must send queries as linearizable reads. */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_SHARDS_RELAY_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_SHARDS_RELAY_H

#include "clients/c/call.h"

enum {
    RELAY_SLOTS = (2 + MOVES_AT_ONCE) * (SHARDS_MAX + 1),
    RELAY_DEADLINE_MS = 5000, /* of each request */
    RELAY_GOSSIP_MS = 2000,
    /* The time within which a relay reaches a restored shard. The request to the old cluster id has to fail
     * first (SH17). */
    RELAY_CALLS_WITHIN_MS = 2 * RELAY_GOSSIP_MS + RELAY_DEADLINE_MS,
};

/* The pointers are valid until the next call on the relay. */
struct relay_request {
    uint32_t slot;         /* below RELAY_SLOTS; a slot has one request at a time */
    uint32_t shard;        /* 0 = the home shard */
    const char *endpoints; /* of that shard; NULL for the home shard */
    uint64_t cluster_id;   /* of that shard; 0 = whichever cluster is at the endpoints (SH17) */
    enum pb_kind kind;
    struct slice bytes;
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

/* When to call relay_next() if no result or event arrives earlier; UINT64_MAX = never. */
uint64_t relay_due_ns(const struct relay *relay);

#endif
