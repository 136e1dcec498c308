/* SPDX-License-Identifier: Apache-2.0 */
/* unidentified.h - admission control for connections of the client port that are not yet known to belong to a client.
 * Thread: loop. The rules F2 and F11 are worded in docs/security.md.
 *
 *   strangers_add() -> silent -> strangers_enqueue() -> waits -> strangers_seat() -> has a slot -> strangers_remove()
 *
 * Only a stranger with a slot holds memory: a TLS codec, a request, a gRPC session. An address proves nothing, because
 * a proxy gives its address to all callers. So an address only decides the order, and is never a reason to refuse.
 * All IPv6 addresses of a /64 count as one address. */
#ifndef LOCKSTEP_SERVER_API_UNIDENTIFIED_H
#define LOCKSTEP_SERVER_API_UNIDENTIFIED_H

#include <sys/queue.h>

#include "proto/pool.h"

struct connection;
struct api;

enum {
    STRANGER_SLOTS = 1024,
    STRANGER_GRACE_MS = 500, /* a slot is not taken away sooner, so that a distant client can answer */
    STRANGER_BYTES_MAX = 256 << 10,
};

TAILQ_HEAD(connection_list, connection);

struct strangers {
    struct connection_list all, in_slots; /* the stalest first */
    TAILQ_HEAD(, quota) waiting;          /* addresses with a stranger that waits for a slot; they take turns */
    uint32_t count, slots_used, slots;
};

/* This module's part of a connection. */
struct stranger {
    TAILQ_ENTRY(connection) link, address_link;
    TAILQ_ENTRY(connection) slot_link; /* in quota.waiting, then in strangers.in_slots */
    bool is_listed, waits, has_slot;
    bool speaks_tls;
    bool was_read;     /* the handshake has had input */
    int bytes_awaited; /* of the first TLS record */
    uint64_t since_ns; /* when the grace began */
    struct pool memory;
};

void strangers_open(struct strangers *strangers);
/* Count a new connection, which has the quota of its address for strangers. May close another stranger. */
void strangers_add(struct connection *connection);
/* The stranger has sent its first request or TLS record: give the stranger a slot, now or in strangers_seat(). */
void strangers_enqueue(struct connection *connection);
/* Hand out slots, and close stale strangers for that. Call once a turn. */
void strangers_seat(struct api *api);
/* The handshake has input. The first input starts the grace again, because it has waited for this node. Later input does
 * not, even if it completes the ClientHello: the stranger chooses when that input comes. */
void strangers_note_read(struct connection *connection);
/* Give up the slot or the place in the queue. Takes any connection. */
void strangers_release(struct connection *connection);
/* The connection is closed, or belongs to a client now. Takes any connection. */
void strangers_remove(struct connection *connection);

#endif
