/* SPDX-License-Identifier: Apache-2.0 */
/* unidentified.h - limits for connections of the client port that are not yet known to belong to a client.
 * Thread: loop. The rules F2 and F11 are stated in ../README.md.
 *
 *   unidentified_add() -> silent -> unidentified_enqueue() -> waits -> unidentified_assign_slots() -> has a slot ->
 *   unidentified_remove()
 *
 * Only an unidentified connection with a slot holds memory: a TLS codec, a request, a gRPC session. An address proves
 * nothing, because a proxy gives its address to all callers. So an address only decides the order, and is never a
 * reason to reject a connection. All IPv6 addresses of a /64 count as one address. */
#ifndef LOCKSTEP_SERVER_API_PORT_UNIDENTIFIED_H
#define LOCKSTEP_SERVER_API_PORT_UNIDENTIFIED_H

#include <sys/queue.h>

#include "base/pool.h"

struct connection;
struct api;

enum {
    UNIDENTIFIED_SLOTS = 1024,
    UNIDENTIFIED_GRACE_MS = 500,        /* a slot is not taken away sooner, so that a distant client can answer */
    UNIDENTIFIED_BYTES_MAX = 256 << 10, /* memory limit per connection */
};

TAILQ_HEAD(connection_list, connection);

struct unidentified_set {
    struct connection_list all, in_slots; /* the stalest first */
    TAILQ_HEAD(, quota) waiting; /* addresses with an unidentified connection that waits for a slot; they take turns */
    uint32_t count, slots_used, slots;
};

/* This module's part of a connection. */
struct unidentified {
    TAILQ_ENTRY(connection) link, address_link;
    TAILQ_ENTRY(connection) slot_link; /* in quota.waiting, then in set.in_slots */
    bool is_listed;                    /* the connection is still unidentified */
    bool waits;                        /* queued for a slot */
    bool has_slot;
    bool speaks_tls;
    bool was_read;     /* the TLS handshake has had input */
    int bytes_awaited; /* of the first TLS record */
    uint64_t since_ns; /* start of the grace period */
    struct pool memory;
};

void unidentified_open(struct unidentified_set *set);

/* Count a new connection, which is in the separate quota of its address. May close another unidentified connection. */
void unidentified_add(struct connection *connection);

/* The connection has sent its first request or TLS record: give it a slot, now or in unidentified_assign_slots(). */
void unidentified_enqueue(struct connection *connection);

/* Hand out slots, and close stale unidentified connections for that. Call once per iteration. */
void unidentified_assign_slots(struct api *api);

/* Report input during the TLS handshake. The first input restarts the grace period, because the delay until then was
 * this node's. Later input does not, even if it completes the ClientHello, because the client controls its timing. */
void unidentified_note_read(struct connection *connection);

/* Give up the slot or the place in the queue. Takes any connection. */
void unidentified_release(struct connection *connection);

/* The connection is closed, or belongs to a client now. Takes any connection. */
void unidentified_remove(struct connection *connection);

#endif
