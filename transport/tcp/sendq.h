/* SPDX-License-Identifier: Apache-2.0 */
/* sendq.h - the messages that wait to be written to a peer. Takes messages and returns iovecs; does not use sockets.
 * Thread: loop. Owns: a buffer for copied bytes (headers, fields, bodies), a table of segments, and the peer's pin
 * in the ring. The buffer takes memory only where it was used.
 *
 *   segments:  | copied 112 | ring 4096..9216 | copied 112 | ring 9216.. |     in the order of sending
 *
 * The pin protects the lowest ring position that is not written yet. Messages keep their order and are not merged.
 * Bounded: copied bytes by the buffer, bytes of entries by bytes_max. An empty queue takes a message of any size. */
#ifndef LOCKSTEP_TRANSPORT_TCP_SENDQ_H
#define LOCKSTEP_TRANSPORT_TCP_SENDQ_H

#include <sys/uio.h>

#include "transport/transport.h"

struct sendq;

/* pin  number of this peer's pin in the ring. Allocates. ENOMEM. */
int sendq_open(unsigned pin, uint64_t bytes_max, struct sendq **ret);
void sendq_close(struct sendq *queue); /* does not touch the ring, which may be closed; accepts NULL */

/* Add a message. ring: the ring that holds ring_from, or NULL if the message has no ring part.
 * EFULL: no space; ELAPPED: the ring has overwritten the bytes. The queue is unchanged after an error. */
int sendq_put(struct sendq *queue, struct ring *ring, const struct transport_send *send);
/* Get the next bytes to write, in at most iov_max iovecs. 0: the queue is empty. The bytes stay valid until
 * sendq_written() or sendq_clear(). */
size_t sendq_peek(struct sendq *queue, const struct ring *ring, struct iovec *iov, size_t iov_max);
void sendq_written(struct sendq *queue, struct ring *ring, size_t bytes);
/* Remove all messages and the pin, because the connection is lost. */
void sendq_clear(struct sendq *queue, struct ring *ring);

bool sendq_empty(const struct sendq *queue);
uint64_t sendq_copied_bytes(const struct sendq *queue);
uint64_t sendq_entries_queued_bytes(const struct sendq *queue); /* entries from the ring and from memory */
bool sendq_memory_idle(const struct sendq *queue);              /* no message refers to `entries` memory */

#endif
