/* SPDX-License-Identifier: Apache-2.0 */
/* message.h - gRPC's length-prefixed message framing, for both codecs.
 * Thread: the codec's. Owns: pool memory for incomplete and unsent messages.
 *
 * Message boundaries are independent of DATA frames. A length is checked before memory is allocated, and memory
 * grows only with the bytes received. A message that is complete within the input is not copied. */
#ifndef LOCKSTEP_PROTO_GRPC_MESSAGE_H
#define LOCKSTEP_PROTO_GRPC_MESSAGE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "proto/grpc/grpc.h"
#include "base/pool.h"

/* The length of the message that follows this prefix. */
uint32_t grpc_prefix_length(const uint8_t prefix[GRPC_PREFIX_BYTES]);

/* The message that is being received. All zero = empty. */
struct grpc_inbox {
    uint8_t prefix[GRPC_PREFIX_BYTES];
    uint8_t prefix_bytes; /* bytes of the prefix that have arrived */
    bool delivered;       /* `bytes` holds a message that was returned; freed by the next call */
    uint32_t length;      /* from the prefix */
    uint8_t *bytes;       /* received part of the message; NULL = none */
    size_t held, capacity;
};

/* Read bytes from *at until a message is complete or all bytes are used. Advances *at and reduces *n.
 * ret       1: *message and *message_bytes are valid until the next call, and at most as long as the memory at *at;
 *           call again. 0: all bytes are used.
 * Errors    LOCKSTEP_ETOOBIG: the message is longer than message_bytes_max; LOCKSTEP_EINVAL: unsupported flags in
 *           inbox->prefix[0] (1 = compressed); LOCKSTEP_ENOMEM: the budget is spent. Do not call again after an
 *           error. */
int grpc_inbox_next(struct grpc_inbox *inbox, struct pool_budget *budget, size_t message_bytes_max, const uint8_t **at,
                    size_t *n, const uint8_t **message, size_t *message_bytes);

/* Length of the incomplete message with its prefix; 0 = there is none, or its length is not known yet. */
size_t grpc_inbox_expected(const struct grpc_inbox *inbox);

/* Whether no message is incomplete. Only then may a stream end. */
bool grpc_inbox_idle(const struct grpc_inbox *inbox);
void grpc_inbox_close(struct grpc_inbox *inbox, struct pool_budget *budget);

struct grpc_chunk;

/* Messages that wait to be sent, as a sequence of bytes. All zero = empty. */
struct grpc_outbox {
    struct grpc_chunk *first, *last;
    size_t bytes; /* waiting bytes, prefixes included */
};

/* Get space for a message of at most bytes_max. Nothing is queued before the commit. Errors  LOCKSTEP_ENOMEM. */
int grpc_outbox_claim(struct grpc_outbox *outbox, struct pool_budget *budget, size_t bytes_max, uint8_t **ret);
void grpc_outbox_commit(struct grpc_outbox *outbox, size_t bytes);

/* Queue bytes of messages that have their prefixes already. Errors  LOCKSTEP_ENOMEM. */
int grpc_outbox_append(struct grpc_outbox *outbox, struct pool_budget *budget, const void *bytes, size_t count);

/* Queue all of `from`, which is empty afterwards. O(1). The memory still counts in the budget that it came from. */
void grpc_outbox_move(struct grpc_outbox *to, struct grpc_outbox *from);

/* The first waiting bytes, as far as they are contiguous. They are valid until the outbox changes. */
struct slice grpc_outbox_peek(const struct grpc_outbox *outbox);

/* Move at most `capacity` bytes to `to`. Returns the number of bytes. */
size_t grpc_outbox_read(struct grpc_outbox *outbox, uint8_t *to, size_t capacity);
void grpc_outbox_close(struct grpc_outbox *outbox);

#endif
