/* SPDX-License-Identifier: Apache-2.0 */
/* receive.h - splits the received bytes of a peer into messages. Does not use sockets.
 * Thread: loop. Owns: a mapping of RECEIVE_BYTES, which takes memory only where it was used. The mapping is larger
 * than the largest message, so that reading continues while a large message waits for the node. Messages are handed
 * out in place, without a copy.
 *
 *   bytes:  | consumed | complete messages, part of the next | free |
 *                       head                                  tail
 *
 * Bytes are moved to the front only when the free space gets short. Usually all bytes were consumed before the next
 * read; then head and tail return to 0, so that the same cache lines are used again. */
#ifndef LOCKSTEP_TRANSPORT_TCP_RECEIVE_H
#define LOCKSTEP_TRANSPORT_TCP_RECEIVE_H

#include "proto/peer/header.h"
#include "transport/transport.h"

enum {
    RECEIVE_READ_BYTES_MIN = 256 << 10, /* free space for a read, unless unconsumed messages take it */
    RECEIVE_BYTES = 2 * PEER_MESSAGE_BYTES_MAX,
};

struct receive {
    uint8_t *bytes;
    size_t head, tail;
    bool checked;       /* header and fields at `head` were checked and are below */
    bool partial_given; /* the message at `head` was handed out as partial, and no byte has arrived since */
    struct peer_header header;
    struct raft_message message;
};

/* Allocates. ENOMEM. */
int receive_open(struct receive *receive);
void receive_close(struct receive *receive); /* accepts a buffer that was never opened or is closed */
void receive_reset(struct receive *receive); /* forgets all bytes, for a new connection */

/* Where to put the next bytes, and how many fit. 0: messages must be consumed first. Pointers of earlier messages
 * become invalid. */
uint8_t *receive_space(struct receive *receive, size_t *ret_capacity);
void receive_filled(struct receive *receive, size_t bytes);
/* Whether more than half is free, so that a full buffer is worth reading again. */
bool receive_has_space(const struct receive *receive);

/* Get the message at the head, without removing it.
 * ret 1: *ret is filled, except peer and member_id. A partial message is returned once after each read.
 * ret 0: there is nothing new. Negative: the bytes are not valid messages (ECORRUPT, EVERSION, EPROTO); close the
 * connection. */
int receive_next(struct receive *receive, struct transport_message *ret);
/* Remove the message at the head, which must be complete. */
void receive_consume(struct receive *receive);

#endif
