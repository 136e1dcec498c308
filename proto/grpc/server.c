/* SPDX-License-Identifier: Apache-2.0 */
/* server.c - the server side of gRPC calls, on an nghttp2 session. Thread: the owner's. Owns: the session and
 * the calls.
 *
 * A call is answered in one of three ways:
 *     replies:       HEADERS [submit_headers] -> DATA [read_replies] -> trailers [submit_trailers]
 *     no replies:    trailers only [submit_only_trailers]
 *     not gRPC:      an HTTP status [server_call_refuse]
 * The last DATA sets EOF without END_STREAM, and the trailers are submitted at that moment, so that they cannot
 * overtake the HEADERS. If the client still sends then, it gets RST_STREAM(NO_ERROR).
 *
 * A call exists from its first header until its stream closes. The owner knows the call from call_open until finish
 * or cancel (invariant 2 of the header). nghttp2 allocates from the connection's budget. When the budget is spent
 * the session fails (invariant 4).
 * Source: RFC 9113; the gRPC project's PROTOCOL-HTTP2 document. */
#include "proto/grpc/server.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include <nghttp2/nghttp2.h>

#include "base/assert.h"
#include "base/slice.h"
#include "lockstep/errors.h"
#include "proto/grpc/message.h"
#include "proto/grpc/session.h"

enum {
    PATH_BYTES_MAX = 128,    /* longer paths get UNIMPLEMENTED */
    ENCODING_BYTES_MAX = 32, /* of grpc-encoding, for the error text */
    /* HPACK can encode a header of 4 KiB in a single byte. The headers of a connection may decompress to
     * HEADERS_TIMES_MAX times the received bytes, plus HEADERS_AHEAD_BYTES_MAX at any moment. Requests of 35 bytes
     * with a repeated token of 4 KiB stay below this limit. */
    HEADERS_TIMES_MAX = 128,
    HEADERS_AHEAD_BYTES_MAX = 256 << 10,
    FRAME_HEADER_BYTES = 9, /* 3 bytes length, type, flags, 4 bytes stream */
    RESET_PAYLOAD_BYTES = 4,
    DATA_FRAME_BYTES_MAX = 16384,
};

/* Progress of a call's answer. */
enum call_answer {
    ANSWER_NONE,     /* nothing submitted */
    ANSWER_READY,    /* the call has replies, and waits in grpc_conn.ready */
    ANSWER_MESSAGES, /* HEADERS submitted, DATA provider attached */
    ANSWER_ENDED,    /* trailers (or a refusal) submitted */
};

struct grpc_call {
    struct grpc_stream stream; /* must be first */
    struct grpc_conn *conn;
    LIST_ENTRY(grpc_call) link;
    TAILQ_ENTRY(grpc_call) ready_link;
    void *user;
    const struct grpc_pair *label; /* from grpc_call_label_set(); NULL = none */
    enum call_answer answer;
    bool opened;         /* between call_open and finish or cancel */
    bool finished;       /* no callbacks follow; received data is dropped */
    bool half_closed;    /* the client sends no more messages */
    bool was_full;       /* the owner waits for call_writable */
    bool is_paced;       /* the owner asks grpc_call_is_full(), so a few replies need no space in the connection */
    bool is_interleaved; /* frames are interleaved with those of other calls */

    /* Findings from the request's headers, evaluated by request_complete(). */
    bool is_post, is_grpc, timeout_bad, path_long, has_key, has_bad_header;
    bool delivered; /* the owner has received a message */
    uint8_t path_bytes, encoding_bytes, key_bytes;
    uint8_t seconds; /* how long the current message has been incomplete */
    uint64_t timeout_ns;
    enum grpc_status status; /* from grpc_call_finish() */
    /* From grpc_call_finish(), while replies wait. NULL = none. */
    struct trailers *trailers;
    char *traceparent; /* GRPC_TRACEPARENT_BYTES from the pool; NULL = none. Inline, it would double a call's block */
    char path[PATH_BYTES_MAX];
    char encoding[ENCODING_BYTES_MAX];
    char key[GRPC_KEY_BYTES_MAX];
};

/* The frame that is being received. The client's preface counts as a payload, and so does a run of frames that
 * need no inspection. */
struct incoming_frame {
    uint8_t header[FRAME_HEADER_BYTES];
    size_t header_bytes; /* received so far */
    size_t payload_bytes_left;
    bool ignored; /* nghttp2 does not get this frame */
};

struct grpc_conn {
    struct grpc_conn_limits limits;
    struct grpc_conn_ops ops;
    void *owner;
    struct grpc_session session;
    LIST_HEAD(, grpc_call) calls;  /* includes finished calls that still send */
    TAILQ_HEAD(, grpc_call) ready; /* calls whose HEADERS the next grpc_conn_send() submits */
    uint32_t call_count;           /* calls that are open for the owner */
    size_t queued_bytes;
    size_t headers_bytes_left; /* decompressed headers that may still arrive */
    struct incoming_frame incoming;
    bool call_full;           /* a call waits for call_writable */
    bool has_partial_message; /* a message may be incomplete */
};

/* ---- the end of an answer ---- */

enum { NV_MAX = GRPC_TRAILERS_MAX + 5 }; /* :status, content-type, grpc-status, grpc-message and the label */

/* What follows grpc-status. A copy that waits for the replies has its names and values in `text`. */
struct trailers {
    size_t count, text_bytes;
    struct grpc_pair pair[GRPC_TRAILERS_MAX + 1]; /* grpc-message, and the owner's */
    char text[];
};

static const char CONTENT_TYPE[] = "application/grpc";

static size_t nv_add_label(nghttp2_nv *nv, size_t count, const struct grpc_pair *label)
{
    if (label != NULL && label->value.size > 0) nv[count++] = grpc_nv_copied(label->name, label->value);
    return count;
}

static size_t nv_add_trailers(nghttp2_nv *nv, size_t count, enum grpc_status status, const struct trailers *pairs)
{
    static const char *const digits[] = {"0", "1",  "2",  "3",  "4",  "5",  "6",  "7", "8",
                                         "9", "10", "11", "12", "13", "14", "15", "16"};
    lk_assert((size_t)status < sizeof digits / sizeof digits[0]);

    nv[count++] = grpc_nv_static("grpc-status", digits[status]);
    for (size_t i = 0; pairs != NULL && i < pairs->count; i++, count++) {
        nv[count] = grpc_nv_copied(pairs->pair[i].name, pairs->pair[i].value);

        /* Every command has another position. In HPACK's table, positions would evict the headers that repeat, and
         * each would be compared with all earlier ones. */
        if (slice_equals(pairs->pair[i].name, slice_of("lockstep-position")))
            nv[count].flags |= NGHTTP2_NV_FLAG_NO_INDEX;
    }
    return count;
}

/* Answer a call that has no replies, with one HEADERS frame. gRPC calls this a Trailers-Only response. */
static void submit_only_trailers(struct grpc_call *call, enum grpc_status status, const struct trailers *pairs)
{
    nghttp2_nv nv[NV_MAX];
    nv[0] = grpc_nv_static(":status", "200");
    nv[1] = grpc_nv_static("content-type", CONTENT_TYPE);
    size_t count = nv_add_trailers(nv, 2, status, pairs);
    count = nv_add_label(nv, count, call->label);

    call->answer = ANSWER_ENDED;
    grpc_session_submitted(&call->conn->session,
                           nghttp2_submit_response(call->conn->session.http2, call->stream.id, nv, count, NULL));
}

static int submit_trailers(struct grpc_call *call)
{
    nghttp2_nv nv[NV_MAX];
    size_t count = nv_add_trailers(nv, 0, call->status, call->trailers);
    count = nv_add_label(nv, count, call->label);

    call->answer = ANSWER_ENDED;
    return nghttp2_submit_trailer(call->conn->session.http2, call->stream.id, nv, count);
}

/* Answer with an HTTP status only, because the request is not gRPC. */
static void server_call_refuse(struct grpc_call *call, const char *http_status)
{
    nghttp2_nv nv = grpc_nv_static(":status", http_status);
    call->finished = true;
    call->answer = ANSWER_ENDED;
    grpc_session_submitted(&call->conn->session,
                           nghttp2_submit_response(call->conn->session.http2, call->stream.id, &nv, 1, NULL));
}

static void trailers_add(struct trailers *trailers, struct grpc_pair pair)
{
    const size_t text_bytes = trailers->text_bytes + pair.name.size + pair.value.size;
    if (text_bytes > GRPC_STATUS_MESSAGE_BYTES_MAX + GRPC_TRAILERS_BYTES_MAX) return;

    trailers->pair[trailers->count++] = pair;
    trailers->text_bytes = text_bytes;
}

/* Returns NULL if out of memory. */
static struct trailers *trailers_copy(const struct trailers *trailers, struct pool_budget *budget)
{
    struct trailers *copy = pool_take(budget, sizeof *copy + trailers->text_bytes);
    if (copy == nullptr) return nullptr;

    char *to = copy->text;
    copy->count = trailers->count;
    copy->text_bytes = trailers->text_bytes;
    for (size_t i = 0; i < trailers->count; i++) {
        const struct grpc_pair pair = trailers->pair[i];
        copy->pair[i] = (struct grpc_pair){{to, pair.name.size}, {to + pair.name.size, pair.value.size}};
        to = mempcpy(to, pair.name.data, pair.name.size);
        to = mempcpy(to, pair.value.data, pair.value.size);
    }
    return copy;
}

/* Send the status and the trailers, after any replies that are still queued. */
static void end_answer(struct grpc_call *call, enum grpc_status status, struct slice message,
                       const struct grpc_pair *pairs, size_t pair_count)
{
    struct grpc_conn *conn = call->conn;
    lk_assert(!call->finished);
    call->finished = true;

    char encoded[GRPC_STATUS_MESSAGE_BYTES_MAX];
    const size_t encoded_bytes = message.size > 0 ? grpc_percent_encode(message, encoded, sizeof encoded) : 0;

    struct trailers trailers;
    trailers.count = trailers.text_bytes = 0;
    if (encoded_bytes > 0)
        trailers_add(&trailers, (struct grpc_pair){slice_of("grpc-message"), {encoded, encoded_bytes}});
    for (size_t i = 0; i < pair_count; i++) trailers_add(&trailers, pairs[i]);

    if (call->answer == ANSWER_NONE) {
        submit_only_trailers(call, status, &trailers);
        return;
    }

    /* Replies are still queued. Keep the trailers until read_replies() has sent the last one. */
    lk_assert(call->answer != ANSWER_ENDED);
    call->status = status;
    if (trailers.count > 0) {
        call->trailers = trailers_copy(&trailers, &conn->session.protocol);
        if (call->trailers == NULL) { /* without its trailers the status would be misleading */
            conn->session.failed = true;
            return;
        }
    }

    grpc_stream_resume(&call->conn->session, &call->stream);
}

/* End the call for the owner. */
static void server_call_detach_owner(struct grpc_call *call)
{
    lk_assert(call->opened);
    lk_assert(call->conn->call_count > 0);
    call->opened = false;
    call->conn->call_count--;
}

/* Tell the owner that a call has ended without grpc_call_finish(). Does nothing if the owner does not hold the call. */
static void server_call_cancel(struct grpc_call *call)
{
    if (!call->opened) return;
    server_call_detach_owner(call);
    call->conn->ops.call_cancel(call->conn->owner, call);
}

static void server_calls_cancel(struct grpc_conn *conn)
{
    for (struct grpc_call *call = LIST_FIRST(&conn->calls); call != NULL; call = LIST_NEXT(call, link))
        server_call_cancel(call);
}

/* End a call because of an error of the client. */
static void end_by_codec(struct grpc_call *call, enum grpc_status status, const char *message)
{
    struct grpc_pair pairs[2];
    size_t count = 0;
    server_call_cancel(call);
    grpc_inbox_close(&call->stream.inbox, &call->conn->session.messages);

    if (status == GRPC_UNIMPLEMENTED)
        pairs[count++] = (struct grpc_pair){slice_of("grpc-accept-encoding"), slice_of("identity")};

    /* If no message has reached the owner, add the trailer that tells the client that a retry is safe. */
    struct grpc_pair untouched = call->conn->limits.untouched;
    if (!call->delivered && untouched.name.size > 0) pairs[count++] = untouched;
    end_answer(call, status, slice_of(message), pairs, count);
}

/* ---- receiving ---- */

static int server_on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct grpc_conn *conn = user;
    if (frame->headers.cat != NGHTTP2_HCAT_REQUEST) return 0; /* trailers of a request have no meaning in gRPC */

    struct grpc_call *call = pool_take(&conn->session.protocol, sizeof *call);
    if (call == NULL) return NGHTTP2_ERR_CALLBACK_FAILURE;

    /* The text buffers at the end have explicit lengths, and need not be cleared. */
    memset(call, 0, offsetof(struct grpc_call, path));
    call->conn = conn;
    call->stream.id = frame->hd.stream_id;
    call->stream.window = conn->limits.call_window_bytes;

    LIST_INSERT_HEAD(&conn->calls, call, link);
    conn->session.recent = &call->stream;
    return nghttp2_session_set_stream_user_data(session, call->stream.id, call);
}

/* "application/grpc" or "application/grpc+proto", with or without parameters. */
static bool content_type_is_grpc(struct slice value)
{
    struct slice rest = {value.data, value.size};
    if (!slice_take(&rest, CONTENT_TYPE)) return false;
    (void)slice_take(&rest, "+proto");
    return rest.size == 0 || rest.data[0] == ';' || rest.data[0] == ' ';
}

/* Record one request header. Problems are only noted here, and reported once all headers have arrived. */
static int server_on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name_bytes,
                            size_t name_count, const uint8_t *value_bytes, size_t value_count, uint8_t flags,
                            void *user)
{
    (void)flags;
    struct grpc_conn *conn = user;
    struct slice name = {(const char *)name_bytes, name_count};
    struct slice value = {(const char *)value_bytes, value_count};

    /* Stop HPACK bombs; see HEADERS_TIMES_MAX. HTTP/2 counts 32 bytes of overhead per header. */
    size_t bytes = name_count + value_count + 32;
    if (bytes > conn->headers_bytes_left) {
        conn->session.failed = true;
        nghttp2_session_terminate_session(session, NGHTTP2_ENHANCE_YOUR_CALM);
        return NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    conn->headers_bytes_left -= bytes;

    if (frame->headers.cat != NGHTTP2_HCAT_REQUEST) return 0;
    struct grpc_call *call = grpc_session_find(&conn->session, frame->hd.stream_id);
    if (call == NULL) return 0;
    call->stream.header_bytes += bytes;
    if (call->stream.header_bytes > GRPC_HEADER_LIST_BYTES_MAX) return 0; /* rejected when all headers have arrived */
    if (!nghttp2_check_header_name(name_bytes, name_count) || !nghttp2_check_header_value(value_bytes, value_count))
        call->has_bad_header = true;

    switch (name_count) { /* by length first, so that each name costs a single comparison */
    case 5:
        if (!slice_equals(name, slice_of(":path"))) return 0;
        call->has_bad_header |= call->path_bytes > 0 || call->path_long; /* a proxy may have checked the other path */
        call->path_long = value_count > PATH_BYTES_MAX;
        if (call->path_long) return 0;
        memcpy(call->path, value.data, value_count);
        call->path_bytes = (uint8_t)value_count;
        return 0;
    case 7:
        if (slice_equals(name, slice_of(":method"))) call->is_post = slice_equals(value, slice_of("POST"));
        return 0;
    case 11:
        if (!slice_equals(name, slice_of("traceparent"))) break;
        if (value_count < GRPC_TRACEPARENT_BYTES || call->traceparent != NULL) return 0;

        /* The header only labels log lines, so a call can do without it. */
        call->traceparent = pool_take(&conn->session.protocol, GRPC_TRACEPARENT_BYTES);
        if (call->traceparent != NULL) memcpy(call->traceparent, value.data, GRPC_TRACEPARENT_BYTES);
        return 0;
    case 12:
        if (slice_equals(name, slice_of("content-type")))
            call->is_grpc = content_type_is_grpc(value);
        else if (slice_equals(name, slice_of("grpc-timeout")))
            call->timeout_bad = grpc_timeout_parse(value, &call->timeout_ns) != 0;
        return 0;
    case 13:
        if (!slice_equals(name, slice_of("grpc-encoding"))) break;
        if (value_count > ENCODING_BYTES_MAX) value_count = ENCODING_BYTES_MAX;
        memcpy(call->encoding, value.data, value_count);
        call->encoding_bytes = (uint8_t)value_count;
        return 0;
    case 15:
        if (!slice_equals(name, slice_of("idempotency-key"))) break;

        /* A repeated or overlong key is passed on as empty, which the owner rejects. */
        call->key_bytes = call->has_key || value_count > sizeof call->key ? 0 : (uint8_t)value_count;
        call->has_key = true;
        memcpy(call->key, value.data, call->key_bytes);
        return 0;
    default: break;
    }
    return grpc_stream_keep_header(&conn->session, &call->stream, name, value);
}

/* All headers have arrived: open the call for the owner, or reject it. */
static void request_complete(struct grpc_call *call)
{
    struct grpc_conn *conn = call->conn;
    if (call->stream.header_bytes > GRPC_HEADER_LIST_BYTES_MAX) {
        end_by_codec(call, GRPC_RESOURCE_EXHAUSTED, "the header list is over 8192 bytes; send less metadata");
    } else if (call->stream.metadata != NULL && call->stream.metadata->is_incomplete) {
        /* The entry that did not fit may be a precondition, which must not be ignored. */
        end_by_codec(call, GRPC_RESOURCE_EXHAUSTED,
                     "the metadata named lockstep-* are too many or too long; send less");
    } else if (call->has_bad_header) {
        end_by_codec(call, GRPC_INTERNAL,
                     "the request has two paths, or a header with a character that HTTP/2 forbids");
    } else if (!call->is_post) {
        server_call_refuse(call, "405");
    } else if (!call->is_grpc) {
        server_call_refuse(call, "415");
    } else if (call->path_long) {
        end_by_codec(call, GRPC_UNIMPLEMENTED, "there is no such method");
    } else if (call->timeout_bad) {
        end_by_codec(call, GRPC_INVALID_ARGUMENT, "grpc-timeout is not 1 to 8 digits and a unit");
    } else {
        struct grpc_request request = {.path = {call->path, call->path_bytes}, .timeout_ns = call->timeout_ns};
        if (call->has_key) request.idempotency_key = (struct slice){call->key, call->key_bytes};
        if (call->traceparent != NULL) request.traceparent = (struct slice){call->traceparent, GRPC_TRACEPARENT_BYTES};
        if (call->stream.metadata != NULL) {
            request.pairs = call->stream.metadata->pair;
            request.pair_count = call->stream.metadata->count;
        }

        call->opened = true;
        conn->call_count++;
        conn->ops.call_open(conn->owner, call, &request);
    }
}

static void server_call_half_close(struct grpc_call *call)
{
    call->half_closed = true;
    if (call->finished) return;
    if (!grpc_inbox_idle(&call->stream.inbox))
        end_by_codec(call, GRPC_INTERNAL, "the request ends inside a message");
    else
        call->conn->ops.call_half_close(call->conn->owner, call);
}

static int server_on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    (void)session;
    struct grpc_conn *conn = user;
    if (frame->hd.type != NGHTTP2_HEADERS && frame->hd.type != NGHTTP2_DATA) return 0;
    struct grpc_call *call = grpc_session_find(&conn->session, frame->hd.stream_id);
    if (call == NULL) return 0;

    if (frame->hd.type == NGHTTP2_HEADERS && frame->headers.cat == NGHTTP2_HCAT_REQUEST) {
        /* Set before the owner can answer. An answer to a complete request needs no RST_STREAM. */
        call->half_closed = (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0;
        request_complete(call);
    }
    if (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) server_call_half_close(call);
    return 0;
}

/* End a call because grpc_inbox_next() has rejected a message with this error. */
static void request_refused(struct grpc_call *call, int error)
{
    struct slice encoding = {call->encoding, call->encoding_bytes};
    if (error == LOCKSTEP_ETOOBIG)
        end_by_codec(call, GRPC_RESOURCE_EXHAUSTED, "the message is over this server's limit; send a smaller one");
    else if (error == LOCKSTEP_ENOMEM)
        end_by_codec(call, GRPC_RESOURCE_EXHAUSTED,
                     "this connection has too many unfinished messages under way; send fewer at a time");
    else if (call->stream.inbox.prefix[0] != 1)
        end_by_codec(call, GRPC_INTERNAL, "the message has unknown flags");
    else if (encoding.size == 0 || slice_equals(encoding, slice_of("identity")))
        end_by_codec(call, GRPC_INTERNAL, "the message is compressed, and grpc-encoding names no compression");
    else
        end_by_codec(call, GRPC_UNIMPLEMENTED, "compressed messages are not supported; send identity");
}

/* Split received data into messages, and deliver them. The owner may finish the call from the callback. */
static int server_on_data(nghttp2_session *session, uint8_t flags, int32_t stream, const uint8_t *bytes, size_t n,
                          void *user)
{
    (void)flags;
    struct grpc_conn *conn = user;

    /* Return the connection's credit immediately. Otherwise several incomplete messages could fill the connection's
     * window, and none of them could ever be completed. */
    int rc = nghttp2_session_consume_connection(session, n);
    if (rc != 0) return NGHTTP2_ERR_CALLBACK_FAILURE;

    struct grpc_call *call = grpc_session_find(&conn->session, stream);
    if (call == NULL) return 0;

    while (!call->finished) {
        const uint8_t *message;
        size_t message_bytes;
        rc = grpc_inbox_next(&call->stream.inbox, &conn->session.messages, conn->limits.message_bytes_max, &bytes, &n,
                             &message, &message_bytes);
        if (rc < 0) request_refused(call, rc);
        if (rc <= 0) break;

        call->seconds = 0;
        call->delivered = true;
        conn->ops.call_message(conn->owner, call, message, message_bytes);
    }
    if (call->finished) return 0;

    if (!grpc_inbox_idle(&call->stream.inbox)) conn->has_partial_message = true;
    rc = grpc_stream_fit_window(&conn->session, &call->stream);
    return rc == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
}

static int server_on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct grpc_conn *conn = user;
    if (frame->hd.type != NGHTTP2_HEADERS || (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) == 0) return 0;
    struct grpc_call *call = grpc_session_find(&conn->session, frame->hd.stream_id);
    if (call == NULL || call->half_closed) return 0;

    /* The answer is complete, but the client still sends: tell it to stop (RFC 9113, 8.1). */
    return nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, frame->hd.stream_id, NGHTTP2_NO_ERROR);
}

static void server_call_free(struct grpc_call *call)
{
    struct grpc_conn *conn = call->conn;
    lk_assert(conn->queued_bytes >= call->stream.outbox.bytes);
    conn->queued_bytes -= call->stream.outbox.bytes;

    if (call->answer == ANSWER_READY) TAILQ_REMOVE(&conn->ready, call, ready_link);
    LIST_REMOVE(call, link);
    pool_give(&conn->session.protocol, call->trailers);
    pool_give(&conn->session.protocol, call->traceparent);
    grpc_stream_free(&conn->session, &call->stream);
}

static int server_on_close(nghttp2_session *session, int32_t stream, uint32_t error, void *user)
{
    (void)session;
    (void)error;
    struct grpc_conn *conn = user;
    struct grpc_call *call = grpc_session_find(&conn->session, stream);
    if (call == NULL) return 0;
    server_call_cancel(call);
    server_call_free(call);
    return 0;
}

/* ---- sending ---- */

/* Called by nghttp2 to fill a DATA frame from the call's queued replies. */
static ssize_t read_replies(nghttp2_session *session, int32_t stream, uint8_t *to, size_t capacity, uint32_t *flags,
                            nghttp2_data_source *source, void *user)
{
    (void)session;
    (void)stream;
    struct grpc_conn *conn = user;
    struct grpc_call *call = source->ptr;
    size_t used = grpc_outbox_read(&call->stream.outbox, to, capacity);
    conn->queued_bytes -= used;
    if (call->stream.outbox.bytes > 0) return (ssize_t)used;

    /* The queue is empty. If the call is finished, the trailers end the stream. */
    if (call->finished) {
        *flags |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM;
        int rc = submit_trailers(call);
        return nghttp2_is_fatal(rc) ? NGHTTP2_ERR_CALLBACK_FAILURE : (ssize_t)used;
    }

    /* With nothing to send, suspend the stream until the next reply or the status is queued. */
    if (used > 0) return (ssize_t)used;
    call->stream.deferred = true;
    return NGHTTP2_ERR_DEFERRED;
}

static void submit_headers(struct grpc_call *call)
{
    struct grpc_conn *conn = call->conn;
    nghttp2_data_provider provider = {.source.ptr = call, .read_callback = read_replies};

    nghttp2_nv nv[3];
    nv[0] = grpc_nv_static(":status", "200");
    nv[1] = grpc_nv_static("content-type", CONTENT_TYPE);
    const size_t count = nv_add_label(nv, 2, call->label);

    TAILQ_REMOVE(&conn->ready, call, ready_link);
    call->answer = ANSWER_MESSAGES;
    grpc_session_submitted(&conn->session,
                           nghttp2_submit_response(conn->session.http2, call->stream.id, nv, count, &provider));
}

/* The queued bytes that count against this call's next reply. Replies passed to grpc_call_send() may far exceed the
 * connection's limit, so they hold back only the calls that produce such replies. */
static size_t server_waiting_bytes(const struct grpc_call *call)
{
    const struct grpc_conn *conn = call->conn;
    return call->is_paced ? conn->queued_bytes : MIN(conn->queued_bytes, conn->session.messages.bytes);
}

static bool server_reply_fits(const struct grpc_call *call, size_t bytes)
{
    const struct grpc_conn *conn = call->conn;
    size_t all = bytes + GRPC_PREFIX_BYTES;

    /* An empty queue accepts a reply of any size, both per call and per connection. */
    if (call->stream.outbox.bytes > 0 && call->stream.outbox.bytes + all > conn->limits.call_send_bytes_max)
        return false;
    if (conn->queued_bytes + all <= conn->limits.conn_send_bytes_max) return true;
    return server_waiting_bytes(call) == 0 || server_waiting_bytes(call) + all <= conn->limits.conn_send_bytes_max;
}

/* Return whether a reply of this size may be queued now. If not, arrange for the owner to get call_writable later. */
static bool server_request_reply_space(struct grpc_call *call, size_t bytes)
{
    lk_assert(call->opened);
    if (server_reply_fits(call, bytes)) return true;

    call->was_full = true;
    call->conn->call_full = true;
    return false;
}

/* Whether the call's own queue is nearly empty. Such a stream may continue even if the connection is full. Otherwise
 * one large reply would stall all other streams, including those that renew leases. */
static bool server_has_few_replies(const struct grpc_call *call)
{
    return call->stream.outbox.bytes < call->conn->limits.call_send_bytes_max / 8;
}

bool grpc_call_is_full(struct grpc_call *call)
{
    call->is_paced = true;
    return !server_has_few_replies(call) && !server_request_reply_space(call, 0);
}

int grpc_call_claim(struct grpc_call *call, size_t bytes_max, uint8_t **ret)
{
    if (!server_request_reply_space(call, bytes_max)) return LOCKSTEP_EFULL;
    return grpc_outbox_claim(&call->stream.outbox, &call->conn->session.messages, bytes_max, ret);
}

/* Interleave this call's frames with those of other calls. By default, nghttp2 sends all of a stream's data before
 * moving on, so a large reply would delay the small ones (RFC 9218, 4.2). */
static void server_call_enable_interleaving(struct grpc_call *call)
{
    static const nghttp2_extpri incremental = {.urgency = NGHTTP2_EXTPRI_DEFAULT_URGENCY, .inc = 1};
    struct grpc_session *session = &call->conn->session;
    call->is_interleaved = true;
    grpc_session_submitted(
        session, nghttp2_session_change_extpri_stream_priority(session->http2, call->stream.id, &incremental, 1));
}

/* Account for bytes that were added to the call's outbox, and schedule the call for sending. */
static void server_call_queued(struct grpc_call *call, size_t bytes)
{
    struct grpc_conn *conn = call->conn;
    lk_assert(call->opened);
    conn->queued_bytes += bytes;
    if (call->stream.outbox.bytes > DATA_FRAME_BYTES_MAX && !call->is_interleaved)
        server_call_enable_interleaving(call);

    if (call->answer == ANSWER_NONE) {
        call->answer = ANSWER_READY;
        TAILQ_INSERT_TAIL(&conn->ready, call, ready_link);
    } else {
        grpc_stream_resume(&call->conn->session, &call->stream);
    }
}

void grpc_call_commit(struct grpc_call *call, size_t bytes)
{
    grpc_outbox_commit(&call->stream.outbox, bytes);
    server_call_queued(call, bytes + GRPC_PREFIX_BYTES);
}

void grpc_call_send(struct grpc_call *call, struct grpc_outbox *replies)
{
    size_t bytes = replies->bytes;
    grpc_outbox_move(&call->stream.outbox, replies);
    server_call_queued(call, bytes);
}

int grpc_call_reply(struct grpc_call *call, const uint8_t *bytes, size_t n)
{
    uint8_t *to;
    int rc = grpc_call_claim(call, n, &to);
    if (rc != 0) return rc;
    if (n > 0) memcpy(to, bytes, n);
    grpc_call_commit(call, n);
    return 0;
}

void grpc_call_finish(struct grpc_call *call, enum grpc_status status, struct slice message,
                      const struct grpc_pair *pairs, size_t pair_count)
{
    lk_assert(pair_count <= GRPC_TRAILERS_MAX);
    server_call_detach_owner(call);
    end_answer(call, status, message, pairs, pair_count);
}

void grpc_call_consumed(struct grpc_call *call, size_t n)
{
    lk_assert(call->opened);
    if (call->half_closed) return; /* no more data follows, so no credit is needed */
    int rc = nghttp2_session_consume_stream(call->conn->session.http2, call->stream.id, GRPC_PREFIX_BYTES + n);
    grpc_session_submitted(&call->conn->session, rc);
}

void grpc_call_user_set(struct grpc_call *call, void *user)
{
    call->user = user;
}

void grpc_call_label_set(struct grpc_call *call, const struct grpc_pair *label)
{
    call->label = label;
}

void *grpc_call_user(const struct grpc_call *call)
{
    return call->user;
}

/* ---- the connection ---- */

static void server_configure(void *codec, nghttp2_session_callbacks *callbacks, nghttp2_option *option)
{
    const struct grpc_conn *conn = codec;
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, server_on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, server_on_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, server_on_frame);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, server_on_data);
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, server_on_frame_sent);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, server_on_close);

    /* HTTP's rules are stricter than other gRPC servers, and clients break them: Go's client for etcd 3.5.0 sends its
     * list of endpoints as :authority. So server_on_header() checks what a call depends on, and nothing reads the
     * authority. */
    nghttp2_option_set_no_http_messaging(option, 1);
    nghttp2_option_set_max_continuations(option, 8);

    /* A client resets all its calls at once if their deadlines pass together, so this rate is allowed. A hostile
     * client resets without end. */
    nghttp2_option_set_stream_reset_rate_limit(option, 4 * (uint64_t)conn->limits.calls_max, conn->limits.calls_max);
}

static size_t server_protocol_bytes_max(const struct grpc_conn_limits *limits)
{
    return GRPC_CONN_BYTES + (size_t)limits->calls_max * GRPC_CALL_BYTES;
}

int grpc_conn_open(struct pool *pool, const struct grpc_conn_limits *limits, const struct grpc_conn_ops *ops,
                   void *owner, struct grpc_conn **ret)
{
    lk_assert(limits->message_bytes_max < INT32_MAX / 4);
    lk_assert(limits->call_window_bytes <= INT32_MAX);

    struct grpc_conn *conn = malloc(sizeof *conn);
    if (conn == NULL) return LOCKSTEP_ENOMEM;
    *conn = (struct grpc_conn){.limits = *limits,
                               .ops = *ops,
                               .owner = owner,
                               .headers_bytes_left = HEADERS_AHEAD_BYTES_MAX,
                               .incoming = {.payload_bytes_left = NGHTTP2_CLIENT_MAGIC_LEN},
                               .session.protocol = {.pool = pool, .bytes_max = server_protocol_bytes_max(limits)},
                               .session.messages = {.pool = pool, .bytes_max = limits->messages_bytes_max}};
    TAILQ_INIT(&conn->ready);

    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, limits->calls_max},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, (uint32_t)limits->call_window_bytes},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, GRPC_HEADER_LIST_BYTES_MAX},
        {NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1},
    };
    int rc =
        grpc_session_open(&conn->session, true, conn, server_configure, settings, sizeof settings / sizeof *settings);
    if (rc != 0) {
        grpc_conn_close(conn);
        return LOCKSTEP_ENOMEM;
    }

    *ret = conn;
    return 0;
}

void grpc_conn_close(struct grpc_conn *conn)
{
    if (conn == NULL) return;
    server_calls_cancel(conn);
    nghttp2_session_del(conn->session.http2);
    while (!LIST_EMPTY(&conn->calls)) server_call_free(LIST_FIRST(&conn->calls));

    lk_assert(conn->call_count == 0);
    lk_assert(conn->queued_bytes == 0);
    lk_assert(conn->session.protocol.bytes == 0);
    lk_assert(conn->session.messages.bytes == 0);
    free(conn);
}

static size_t frame_payload_bytes(const uint8_t *header)
{
    return (size_t)(header[0] << 16 | header[1] << 8 | header[2]);
}

/* Decide from a complete frame header whether to hide the frame from nghttp2.
 *
 * gRPC's C core, used by Python, C++ and Ruby, may reset a stream without ever having sent the headers, if the call
 * is cancelled or expires immediately (grpc/grpc#19655). RFC 9113, 6.4 makes that a connection error, so nghttp2
 * would end all other calls of the client, with unknown outcomes. nghttp2 has no option to tolerate such a reset, so
 * we drop the frame. */
static void incoming_frame_begin(struct grpc_conn *conn)
{
    struct incoming_frame *frame = &conn->incoming;
    const uint8_t *h = frame->header;
    int32_t stream = (h[5] & 0x7f) << 24 | h[6] << 16 | h[7] << 8 | h[8];

    frame->header_bytes = 0;
    frame->payload_bytes_left = frame_payload_bytes(h);
    frame->ignored = h[3] == NGHTTP2_RST_STREAM && frame->payload_bytes_left == RESET_PAYLOAD_BYTES &&
                     stream > nghttp2_session_get_last_proc_stream_id(conn->session.http2);
}

/* The size of the frames that begin in these bytes, up to the first reset or incomplete header. May exceed n. */
static size_t incoming_frames_span(const uint8_t *bytes, size_t n)
{
    size_t at = 0;
    while (at + FRAME_HEADER_BYTES <= n && bytes[at + 3] != NGHTTP2_RST_STREAM)
        at += FRAME_HEADER_BYTES + frame_payload_bytes(bytes + at);
    return at;
}

/* Pass the bytes to nghttp2, except for ignored frames. Returns nghttp2's error, or a number that is not negative. */
static ssize_t incoming_frames_pass(struct grpc_conn *conn, const uint8_t *bytes, size_t n)
{
    struct incoming_frame *frame = &conn->incoming;
    ssize_t rc = 0;
    for (size_t count; n > 0 && rc >= 0; bytes += count, n -= count) {
        /* Pass runs of ordinary frames to nghttp2 in one call, as if they were a single payload. */
        if (frame->payload_bytes_left == 0 && frame->header_bytes == 0)
            *frame = (struct incoming_frame){.payload_bytes_left = incoming_frames_span(bytes, n)};
        if (frame->payload_bytes_left > 0) {
            count = MIN(n, frame->payload_bytes_left);
            frame->payload_bytes_left -= count;
            if (!frame->ignored) rc = nghttp2_session_mem_recv(conn->session.http2, bytes, count);
            continue;
        }

        /* A reset, or a header that is split across reads: collect the header before deciding. */
        count = MIN(n, FRAME_HEADER_BYTES - frame->header_bytes);
        memcpy(frame->header + frame->header_bytes, bytes, count);
        frame->header_bytes += count;
        if (frame->header_bytes < FRAME_HEADER_BYTES) continue;
        incoming_frame_begin(conn);
        if (!frame->ignored) rc = nghttp2_session_mem_recv(conn->session.http2, frame->header, FRAME_HEADER_BYTES);
    }
    return rc;
}

int grpc_conn_receive(struct grpc_conn *conn, const uint8_t *bytes, size_t n)
{
    if (conn->session.failed) return LOCKSTEP_EPROTO;

    /* Received bytes earn credit for decompressed headers, of which only a limited amount carries over. */
    if (conn->headers_bytes_left > HEADERS_AHEAD_BYTES_MAX) conn->headers_bytes_left = HEADERS_AHEAD_BYTES_MAX;
    conn->headers_bytes_left += HEADERS_TIMES_MAX * n;

    ssize_t rc = incoming_frames_pass(conn, bytes, n);
    if (rc >= 0 && !conn->session.failed) return 0;

    conn->session.failed = true;
    server_calls_cancel(conn);
    return rc == NGHTTP2_ERR_NOMEM || rc == NGHTTP2_ERR_CALLBACK_FAILURE ? LOCKSTEP_ENOMEM : LOCKSTEP_EPROTO;
}

/* Call call_writable for the blocked calls that have space again. The callback may finish calls; the list stays
 * valid, because calls are freed only inside nghttp2. */
static void server_notify_writable(struct grpc_conn *conn)
{
    if (!conn->call_full) return;

    bool left = false;
    for (struct grpc_call *call = LIST_FIRST(&conn->calls); call != NULL; call = LIST_NEXT(call, link)) {
        if (!call->was_full || !call->opened) continue;

        /* Wait until the queues are half empty, so that the owner is not woken for every frame. */
        const bool conn_has_space = server_waiting_bytes(call) <= conn->limits.conn_send_bytes_max / 2;
        const bool call_has_space = call->stream.outbox.bytes <= conn->limits.call_send_bytes_max / 2;
        const bool is_writable = conn_has_space ? call_has_space : call->is_paced && server_has_few_replies(call);
        if (!is_writable) {
            left = true;
            continue;
        }

        call->was_full = false;
        conn->ops.call_writable(conn->owner, call);
        left |= call->was_full;
    }
    conn->call_full = left;
}

/* nghttp2 gets one answer at a time. So it uses the same few allocations for each answer, and has no queue of
 * streams to sort. When `to` is full, nghttp2 gets all other answers and decides their order. */
size_t grpc_conn_send(struct grpc_conn *conn, uint8_t *to, size_t capacity)
{
    size_t used = 0;
    do {
        if (!TAILQ_EMPTY(&conn->ready)) submit_headers(TAILQ_FIRST(&conn->ready));
        used += grpc_session_send(&conn->session, to + used, capacity - used);
    } while (!TAILQ_EMPTY(&conn->ready));

    if (conn->session.failed) server_calls_cancel(conn);
    if (used > 0) server_notify_writable(conn);
    return used;
}

void grpc_conn_tick(struct grpc_conn *conn)
{
    if (!conn->has_partial_message) return;
    conn->has_partial_message = false;

    /* No call is freed in this loop. */
    for (struct grpc_call *call = LIST_FIRST(&conn->calls); call != NULL; call = LIST_NEXT(call, link)) {
        if (call->finished || grpc_inbox_idle(&call->stream.inbox)) continue;
        conn->has_partial_message = true;

        /* While the window is full, the client cannot send more. The time then counts against the owner, not the
         * client. */
        if (nghttp2_session_get_stream_effective_recv_data_length(conn->session.http2, call->stream.id) >=
            nghttp2_session_get_stream_effective_local_window_size(conn->session.http2, call->stream.id))
            continue;

        call->seconds++;
        if (call->seconds > GRPC_MESSAGE_SECONDS_MAX)
            end_by_codec(call, GRPC_DEADLINE_EXCEEDED,
                         "the message was incomplete for too long; send it without pauses");
    }
}

void grpc_conn_visit(struct grpc_conn *conn, void (*visit)(void *context, struct grpc_call *call), void *context)
{
    /* No call is freed in this loop. */
    for (struct grpc_call *call = LIST_FIRST(&conn->calls); call != NULL; call = LIST_NEXT(call, link))
        if (call->opened) visit(context, call);
}

void grpc_conn_allow_calls(struct grpc_conn *conn, uint32_t calls)
{
    if (calls <= conn->limits.calls_max) return;

    /* Double the limit, so that few SETTINGS frames are needed. */
    conn->limits.calls_max = MAX(calls, 2 * conn->limits.calls_max);
    conn->session.protocol.bytes_max = server_protocol_bytes_max(&conn->limits);

    const nghttp2_settings_entry setting = {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, conn->limits.calls_max};
    grpc_session_submitted(&conn->session,
                           nghttp2_submit_settings(conn->session.http2, NGHTTP2_FLAG_NONE, &setting, 1));
}

void grpc_conn_announce_end(struct grpc_conn *conn)
{
    grpc_session_submitted(&conn->session, nghttp2_submit_shutdown_notice(conn->session.http2));
}

void grpc_conn_drain(struct grpc_conn *conn)
{
    grpc_session_submitted(&conn->session,
                           nghttp2_submit_goaway(conn->session.http2, NGHTTP2_FLAG_NONE,
                                                 nghttp2_session_get_last_proc_stream_id(conn->session.http2),
                                                 NGHTTP2_NO_ERROR, NULL, 0));
}

bool grpc_conn_finished(const struct grpc_conn *conn)
{
    if (conn->session.rest_bytes > 0) return false;
    return conn->session.failed ||
           (!nghttp2_session_want_read(conn->session.http2) && !nghttp2_session_want_write(conn->session.http2));
}

uint32_t grpc_conn_call_count(const struct grpc_conn *conn)
{
    return conn->call_count;
}

size_t grpc_conn_queued_bytes(const struct grpc_conn *conn)
{
    return conn->queued_bytes + conn->session.rest_bytes;
}

bool grpc_conn_awaits_client(const struct grpc_conn *conn)
{
    return conn->session.messages.bytes > 0 || grpc_conn_queued_bytes(conn) > 0;
}

size_t grpc_conn_held_bytes(const struct grpc_conn *conn)
{
    return conn->session.protocol.bytes + conn->session.messages.bytes;
}
