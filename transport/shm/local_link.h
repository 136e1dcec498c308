/* SPDX-License-Identifier: Apache-2.0 */
/* local_link.h - connects processes of the same host, hands over shared memory and rings doorbells. Thread: loop.
 * The shared memory itself is read and written by local.c. Behind this interface are Unix sockets (local_unix.h) or
 * the simulator.
 *
 * A connection is a number below LOCAL_CONNECTIONS_MAX. The dialler is granted two descriptors: the ring of the node
 * that it dialled, to read, and a page for its own answers, to write. Both sides use the connection to ring each
 * other's doorbell. Members dial each other, so there are two connections between two nodes. Observers only dial.
 *
 *   dial --> granted | ended            listen --> judge --> (0) ... packets of observers ... --> ended
 *
 * The loop runs the callbacks between the node's iterations, never inside a call of the link. A callback must not call
 * the link, except for the time. A connection that its owner has ended has no more callbacks, and its number is free
 * immediately.
 * Descriptors that are sent still belong to the sender. Received descriptors belong to the callback. */
#ifndef LOCKSTEP_TRANSPORT_SHM_LOCAL_LINK_H
#define LOCKSTEP_TRANSPORT_SHM_LOCAL_LINK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "proto/peer/local_packet.h"

enum {
    LOCAL_OBSERVERS_MAX = 16,
    LOCAL_UNIDENTIFIED_MAX = 8, /* accepted connections without a handshake yet */
    LOCAL_CONNECTIONS_MAX = 2 * RAFT_MEMBERS_MAX + LOCAL_OBSERVERS_MAX + LOCAL_UNIDENTIFIED_MAX,
};

struct local_grant {
    int ring_fd, page_fd;
};

struct local_link_owner {
    void *context;

    /* A doorbell was rung or a connection has changed: the node must run an iteration. */
    void (*wake)(void *context);

    /* Check the handshake of a process of the same user. The function always fills *ret_reply, except `error`, which is
     * the return value. 0: accepted, and the dialler gets *ret_grant. Otherwise the dialler gets the reason in
     * ret_reply->why and the connection ends. */
    int (*judge)(void *context, unsigned connection, const struct local_handshake *handshake,
                 struct local_reply *ret_reply, struct local_grant *ret_grant);

    /* A node that we dialled has granted its memory. Nonzero: we cannot use the memory; the link ends the connection
     * without calling `ended`. */
    int (*granted)(void *context, unsigned connection, const struct local_reply *reply,
                   const struct local_grant *grant);

    /* A packet other than a doorbell has arrived. Nonzero: the packet is invalid; the link ends the connection and
     * calls `ended`. */
    int (*packet)(void *context, unsigned connection, const uint8_t *bytes, size_t count);

    /* The connection has ended: the other side closed the socket, rejected us, timed out or violated the protocol.
     * `why` is for the log. */
    void (*ended)(void *context, unsigned connection, const char *why);
};

struct local_link;

struct local_link_ops {
    /* Set the owner, which is copied. Called once, before all other functions. */
    void (*attach)(struct local_link *link, const struct local_link_owner *owner);

    /* Listen under this name instead of the previous name; with cluster_id 0 stop listening. EEXIST: another process
     * has the name; EIO. */
    int (*listen)(struct local_link *link, uint64_t cluster_id, raft_member member_id);

    /* Connect to the member that the handshake names. 0: `granted` or `ended` follows within a few seconds.
     * EUNREACHABLE: no process of this host and user has that name. EFULL: no connection is free. */
    int (*dial)(struct local_link *link, const struct local_handshake *handshake, unsigned *ret_connection);

    /* Ring the other side's doorbell. Never blocks. One unread doorbell is enough, so no second one is sent.
     * False: the system has no memory for the packet; ring again later. */
    bool (*doorbell)(struct local_link *link, unsigned connection);

    /* Send a packet of at most LOCAL_ANSWER_BYTES_MAX to an observer. EFULL: the observer has not read the previous
     * packets; ECLOSED, EIO. */
    int (*send)(struct local_link *link, unsigned connection, const void *bytes, size_t count);

    void (*end)(struct local_link *link, unsigned connection);
    uint64_t (*now_ns)(struct local_link *link); /* monotonic clock */
    /* Number of rejected connections and of connections that broke the protocol, since the start. */
    uint64_t (*refused)(const struct local_link *link);
    void (*close)(struct local_link *link); /* no callbacks follow */
};

struct local_link {
    const struct local_link_ops *ops;
};

#endif
