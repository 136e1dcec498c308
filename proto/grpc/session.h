/* SPDX-License-Identifier: Apache-2.0 */
/* session.h - connects both gRPC codecs to nghttp2: memory with a budget, sending, metadata.
 * Used only by server.c and client.c. Thread: the codec's. */
#ifndef LOCKSTEP_PROTO_GRPC_SESSION_H
#define LOCKSTEP_PROTO_GRPC_SESSION_H

#include <nghttp2/nghttp2.h>

#include "proto/grpc/grpc.h"
#include "proto/grpc/message.h"
#include "proto/pool.h"

/* Flow-control credit of the whole connection. The credit is given back as bytes arrive, so it only needs to cover
 * the bytes on their way. */
enum { GRPC_CONNECTION_WINDOW_BYTES = 4 << 20 };

/* An allocator for nghttp2 that takes its memory from the budget. The budget must outlive the session. */
nghttp2_mem grpc_session_memory(struct pool_budget *budget);

/* Bytes from nghttp2 that did not fit into the last send. Valid until the next call of nghttp2. */
struct grpc_rest {
    const uint8_t *at;
    size_t bytes;
};

/* Write at most `capacity` bytes to `to` and return their number. *ret_failed is set when the session has failed. */
size_t grpc_session_send(nghttp2_session *session, struct grpc_rest *rest, uint8_t *to, size_t capacity,
                         bool *ret_failed);

/* Widen the stream's window (*window bytes) if the incoming message needs it. nghttp2 gives credit back only when
 * half of a window is used, so a message must fit into half a window. Nonzero: nghttp2 has no memory. */
int grpc_session_window_fits(nghttp2_session *session, int32_t stream, const struct grpc_inbox *inbox, size_t *window);

/* Names and values, copied, with bounded memory. */
struct grpc_pairs {
    size_t count, bytes;
    struct grpc_pair pair[GRPC_PAIRS_MAX + 1];                            /* the owner's, and grpc-message */
    char text[GRPC_STATUS_MESSAGE_BYTES_MAX + GRPC_PAIRS_BYTES_MAX + 16]; /* the struct fits into 1 KiB of the pool */
};

void grpc_pairs_init(struct grpc_pairs *pairs);
void grpc_pairs_copy(struct grpc_pairs *to, const struct grpc_pairs *from);
/* Add a pair. A pair that does not fit is left out. */
void grpc_pairs_add(struct grpc_pairs *pairs, struct grpc_text name, struct grpc_text value);
/* Add grpc-message, percent-encoded. */
void grpc_pairs_add_message(struct grpc_pairs *pairs, struct grpc_text message);
/* Whether a header is passed to the owner. Only names with the prefix "lockstep-" are. */
bool grpc_pairs_wanted(struct grpc_text name);

/* A header with static text. nghttp2 keeps the pointers. */
nghttp2_nv grpc_nv_static(const char *name, const char *value);
/* A header with text that may change later. nghttp2 copies the text. */
nghttp2_nv grpc_nv_copied(struct grpc_text name, struct grpc_text value);

/* The status as a decimal number; static text. */
const char *grpc_status_text(enum grpc_status status);

#endif
