/* SPDX-License-Identifier: Apache-2.0 */
/* session.h - what both gRPC codecs share: an nghttp2 session with a budget for memory, its streams, and metadata.
 * Used only by server.c and client.c. Thread: the codec's. */
#ifndef LOCKSTEP_PROTO_GRPC_SESSION_H
#define LOCKSTEP_PROTO_GRPC_SESSION_H

#include <nghttp2/nghttp2.h>

#include "proto/grpc/grpc.h"
#include "proto/grpc/message.h"
#include "base/pool.h"

/* The first member of a call of either codec. The call is memory of session.protocol, and the stream's user data. */
struct grpc_stream {
    int32_t id;
    bool deferred;       /* nghttp2 waits for grpc_stream_resume() */
    size_t window;       /* widened for large messages */
    size_t header_bytes; /* as HTTP/2 counts them */
    struct grpc_inbox inbox;
    struct grpc_outbox outbox;
    struct grpc_pairs *metadata; /* received; NULL = none */
};

/* A connection of either codec. The codec sets the budgets, and zeroes the rest. */
struct grpc_session {
    struct pool_budget protocol; /* nghttp2, calls and metadata */
    struct pool_budget messages; /* received and waiting messages */
    nghttp2_session *http2;
    struct grpc_stream *recent; /* of the previous frame, because frames of a call come in groups */
    /* Bytes from nghttp2 that did not fit into the last send. Valid until the next call of nghttp2. */
    const uint8_t *rest;
    size_t rest_bytes;
    bool failed;
};

/* Start nghttp2, and queue the settings. Nonzero: there is no memory.
 * configure  sets the callbacks, whose user data is `codec`, and the options that only this codec needs */
int grpc_session_open(struct grpc_session *session, bool is_server, void *codec,
                      void (*configure)(void *codec, nghttp2_session_callbacks *callbacks, nghttp2_option *option),
                      const nghttp2_settings_entry *settings, size_t setting_count);

/* Write at most `capacity` bytes to `to` and return their number. */
size_t grpc_session_send(struct grpc_session *session, uint8_t *to, size_t capacity);

/* The call with this stream id, or NULL. */
static inline void *grpc_session_find(struct grpc_session *session, int32_t id)
{
    if (session->recent != NULL && session->recent->id == id) return session->recent;
    struct grpc_stream *stream = nghttp2_session_get_stream_user_data(session->http2, id);
    if (stream != NULL) session->recent = stream;
    return stream;
}

/* Check the result of a submit to nghttp2. The only fatal error is missing memory. After any other error the stream is
 * closing already, and its close frees the call. */
static inline void grpc_session_submitted(struct grpc_session *session, int rc)
{
    if (nghttp2_is_fatal(rc)) session->failed = true;
}

static inline void grpc_stream_resume(struct grpc_session *session, struct grpc_stream *stream)
{
    if (!stream->deferred) return;
    stream->deferred = false;
    grpc_session_submitted(session, nghttp2_session_resume_data(session->http2, stream->id));
}

/* Keep a header for the owner if its name has the prefix "lockstep-". Nonzero: an error for nghttp2. */
int grpc_stream_keep_header(struct grpc_session *session, struct grpc_stream *stream, struct slice name,
                            struct slice value);

/* Widen the stream's window if the incoming message needs it. nghttp2 gives credit back only when
 * half of a window is used, so a message must fit into half a window. Nonzero: nghttp2 has no memory. */
int grpc_stream_fit_window(struct grpc_session *session, struct grpc_stream *stream);

/* Free the stream's messages and metadata, and the call. */
void grpc_stream_free(struct grpc_session *session, struct grpc_stream *stream);

/* The received metadata: names and values, copied, with bounded memory. */
struct grpc_pairs {
    uint32_t count, bytes;
    bool is_incomplete;                                                   /* a pair did not fit */
    struct grpc_pair pair[GRPC_PAIRS_MAX + 1];                            /* with the label, or a proxy's caller */
    char text[GRPC_STATUS_MESSAGE_BYTES_MAX + GRPC_PAIRS_BYTES_MAX + 16]; /* the struct fits into 1 KiB of the pool */
};

void grpc_pairs_init(struct grpc_pairs *pairs);
/* Add a pair. A pair that does not fit is left out. */
void grpc_pairs_add(struct grpc_pairs *pairs, struct slice name, struct slice value);

/* A header with static text. nghttp2 keeps the pointers. */
nghttp2_nv grpc_nv_static(const char *name, const char *value);

/* A header with text that may change later. nghttp2 copies the text. */
nghttp2_nv grpc_nv_copied(struct slice name, struct slice value);

#endif
