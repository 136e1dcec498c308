/* SPDX-License-Identifier: Apache-2.0 */
/* client.c - the client side of gRPC calls, on an nghttp2 session. Thread: the owner's. Owns: the session and
 * the calls.
 *
 * For its owner, a call ends with call_end or a cancel. The memory of the call stays until nghttp2 closes the
 * stream, because frames of an ended call may still be queued or on their way.
 * call_end is called when the server has ended its side, not when the stream closes. A server may answer before it
 * has the complete request.
 * Source: RFC 9113; the gRPC project's PROTOCOL-HTTP2 document. */
#include "proto/grpc/client.h"

#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include <nghttp2/nghttp2.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "proto/grpc/message.h"
#include "proto/grpc/session.h"

struct grpc_client_call {
    struct grpc_stream stream; /* must be first */
    struct grpc_client *client;
    LIST_ENTRY(grpc_client_call) link;
    void *user;
    bool ended;       /* the call has ended for the owner; no callbacks follow */
    bool sent;        /* the request's headers were sent */
    bool half_closed; /* this side sends no more messages */
    int http_status;  /* 0 = not received */
    int status;       /* grpc-status; -1 = not received */
    char *message;    /* decoded grpc-message; NULL = none */
    size_t message_bytes;
};

struct grpc_client {
    struct grpc_client_limits limits;
    struct grpc_client_ops ops;
    void *owner;
    struct grpc_session session;         /* the server's limit of calls bounds the budget `protocol` */
    LIST_HEAD(, grpc_client_call) calls; /* includes ended calls */
    uint32_t call_count;                 /* calls that have not ended */
    uint32_t stream_count;               /* length of the list `calls` */
    bool has_settings;                   /* the server's SETTINGS have arrived */
    bool draining;                       /* no new calls may start */
    char authority[272];
};

enum {
    STATUS_NONE = -1,
    MESSAGE_BYTES_MAX = 1008 /* longer texts of other servers are truncated; fills a block of the pool */
};

/* ---- the end of a call ---- */

/* Mark the call as ended for the owner. */
static void client_call_mark_ended(struct grpc_client_call *call)
{
    lk_assert(!call->ended);
    lk_assert(call->client->call_count > 0);
    call->ended = true;
    call->client->call_count--;
}

static void end_call(struct grpc_client_call *call, const struct grpc_client_result *result)
{
    client_call_mark_ended(call);
    call->client->ops.call_end(call->client->owner, call, result);
}

/* End a call with a status that this side has chosen. `untouched` means that the server certainly did not process
 * the request, so a retry is safe. */
static void end_locally(struct grpc_client_call *call, int status, const char *message, bool untouched)
{
    struct grpc_client_result result = {.status = status, .message = slice_of(message), .untouched = untouched};
    end_call(call, &result);
}

/* End a call after the server has closed its side of the stream normally. The response may still turn out not to be
 * valid gRPC. */
static void end_by_server(struct grpc_client_call *call)
{
    if (call->status == STATUS_NONE && call->http_status != 200) {
        const enum grpc_status status = grpc_status_of_http(call->http_status);
        const char *why = status == GRPC_UNAVAILABLE ? "a proxy has answered that no node is available"
                                                     : "the answer is not gRPC; is this a lockstep port?";
        end_locally(call, (int)status, why, false);
    } else if (call->status == STATUS_NONE) {
        end_locally(call, GRPC_INTERNAL, "the answer ended without a status", false);
    } else if (call->status == GRPC_OK && !grpc_inbox_idle(&call->stream.inbox)) {
        end_locally(call, GRPC_INTERNAL, "the answer ends inside a message", false);
    } else {
        struct grpc_client_result result = {
            .status = call->status, .message = {call->message, call->message_bytes}, .from_server = true};
        if (call->stream.metadata != NULL) {
            result.pairs = call->stream.metadata->pair;
            result.pair_count = call->stream.metadata->count;
        }
        end_call(call, &result);
    }
}

/* End a call after the stream was reset. Only REFUSED_STREAM guarantees that the request was not processed (RFC
 * 9113, 8.7). */
static void end_by_reset(struct grpc_client_call *call, uint32_t error)
{
    switch (error) {
    case NGHTTP2_REFUSED_STREAM:
        end_locally(call, GRPC_UNAVAILABLE, "the server refused the call without processing it", true);
        return;
    case NGHTTP2_CANCEL: end_locally(call, GRPC_CANCELLED, "the server cancelled the call", false); return;
    case NGHTTP2_ENHANCE_YOUR_CALM:
        end_locally(call, GRPC_RESOURCE_EXHAUSTED, "the server asks for fewer calls", false);
        return;
    default: end_locally(call, GRPC_INTERNAL, nghttp2_http2_strerror(error), false); return;
    }
}

static void client_call_reset(struct grpc_client_call *call)
{
    struct grpc_client *client = call->client;
    grpc_session_submitted(&client->session, nghttp2_submit_rst_stream(client->session.http2, NGHTTP2_FLAG_NONE,
                                                                       call->stream.id, NGHTTP2_CANCEL));
}

/* ---- receiving ---- */

static int keep_message(struct grpc_client_call *call, struct slice value)
{
    if (call->message == NULL) {
        call->message = pool_take(&call->client->session.protocol, MESSAGE_BYTES_MAX);
        if (call->message == NULL) return NGHTTP2_ERR_CALLBACK_FAILURE;
    }
    call->message_bytes = grpc_percent_decode(value, call->message, MESSAGE_BYTES_MAX);
    return 0;
}

/* Parse up to three decimal digits. Returns `fallback` for any other text. */
static int small_number(struct slice text, int fallback)
{
    int value = 0;
    if (text.size < 1 || text.size > 3) return fallback;
    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9') return fallback;
        value = value * 10 + (text.data[i] - '0');
    }
    return value;
}

static int client_on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    (void)session;
    struct grpc_client *client = user;
    struct grpc_client_call *call = grpc_session_find(&client->session, frame->hd.stream_id);
    if (call != NULL) call->stream.header_bytes = 0;
    return 0;
}

static int client_on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name_bytes,
                            size_t name_count, const uint8_t *value_bytes, size_t value_count, uint8_t flags,
                            void *user)
{
    (void)session;
    (void)flags;
    struct slice name = {(const char *)name_bytes, name_count};
    struct slice value = {(const char *)value_bytes, value_count};

    struct grpc_client *client = user;
    struct grpc_client_call *call = grpc_session_find(&client->session, frame->hd.stream_id);
    if (call == NULL || call->ended) return 0;

    /* HTTP/2 counts 32 bytes of overhead per header. Headers beyond the limit are ignored. */
    call->stream.header_bytes += name_count + value_count + 32;
    if (call->stream.header_bytes > GRPC_HEADER_LIST_BYTES_MAX) return 0;

    if (slice_equals(name, slice_of("grpc-status")))
        call->status = small_number(value, GRPC_UNKNOWN);
    else if (slice_equals(name, slice_of(":status")))
        call->http_status = small_number(value, 0);
    else if (slice_equals(name, slice_of("grpc-message")))
        return keep_message(call, value);
    else
        return grpc_stream_keep_header(&client->session, &call->stream, name, value);
    return 0;
}

/* Handle a complete frame. Messages are delivered by client_on_data(); this notices the end of a response or of the
 * connection. */
static int client_on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    (void)session;
    struct grpc_client *client = user;
    if (frame->hd.type == NGHTTP2_GOAWAY) {
        if (!client->draining && client->ops.draining != NULL) client->ops.draining(client->owner);
        client->draining = true;
        return 0;
    }
    if (frame->hd.type == NGHTTP2_SETTINGS) client->has_settings = true;

    if (frame->hd.type != NGHTTP2_HEADERS && frame->hd.type != NGHTTP2_DATA) return 0;
    if ((frame->hd.flags & NGHTTP2_FLAG_END_STREAM) == 0) return 0;

    struct grpc_client_call *call = grpc_session_find(&client->session, frame->hd.stream_id);
    if (call == NULL || call->ended) return 0;
    end_by_server(call);
    if (!call->half_closed)
        client_call_reset(call); /* the call is answered, so the rest of the request is not needed */
    return 0;
}

static void answer_refused(struct grpc_client_call *call, int error)
{
    if (error == LOCKSTEP_ETOOBIG)
        end_locally(call, GRPC_RESOURCE_EXHAUSTED, "the answer is over this client's message limit", false);
    else if (error == LOCKSTEP_ENOMEM)
        end_locally(call, GRPC_RESOURCE_EXHAUSTED, "the answer is over this connection's memory budget", false);
    else
        end_locally(call, GRPC_INTERNAL, "the answer is compressed, which was not asked for", false);
    client_call_reset(call);
}

/* Split received data into messages, and deliver them. The owner may cancel the call from the callback. */
static int client_on_data(nghttp2_session *session, uint8_t flags, int32_t stream, const uint8_t *bytes, size_t n,
                          void *user)
{
    (void)flags;
    struct grpc_client *client = user;

    /* Return the connection's credit immediately, so that one unread call cannot block the others. Only the stream's
     * credit waits for the owner. */
    int rc = nghttp2_session_consume_connection(session, n);
    if (rc != 0) return NGHTTP2_ERR_CALLBACK_FAILURE;

    struct grpc_client_call *call = grpc_session_find(&client->session, stream);
    if (call == NULL) return 0;

    /* The error page of a proxy has no messages. Its HTTP status decides when the response ends. */
    if (call->http_status != 200)
        return nghttp2_session_consume_stream(session, stream, n) == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;

    size_t prefixes_bytes = 0;
    while (!call->ended) {
        const uint8_t *message;
        size_t message_bytes;
        rc = grpc_inbox_next(&call->stream.inbox, &client->session.messages, client->limits.message_bytes_max, &bytes,
                             &n, &message, &message_bytes);
        if (rc < 0) answer_refused(call, rc);
        if (rc <= 0) break;
        prefixes_bytes += GRPC_PREFIX_BYTES;
        client->ops.call_message(client->owner, call, message, message_bytes);
    }
    if (call->ended) return 0;

    /* The owner consumes only message bodies, so return the credit for the prefixes here. */
    if (prefixes_bytes > 0) rc = nghttp2_session_consume_stream(session, stream, prefixes_bytes);
    if (rc == 0) rc = grpc_stream_fit_window(&client->session, &call->stream);
    return rc == 0 ? 0 : NGHTTP2_ERR_CALLBACK_FAILURE;
}

/* Record that a request's headers have left. From then on, a lost connection means an unknown outcome. */
static int client_on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    (void)session;
    if (frame->hd.type != NGHTTP2_HEADERS) return 0;
    struct grpc_client *client = user;
    struct grpc_client_call *call = grpc_session_find(&client->session, frame->hd.stream_id);
    if (call != NULL) call->sent = true;
    return 0;
}

static void client_call_free(struct grpc_client_call *call)
{
    struct grpc_client *client = call->client;
    LIST_REMOVE(call, link);
    client->stream_count--;
    pool_give(&client->session.protocol, call->message);
    grpc_stream_free(&client->session, &call->stream);
}

static int client_on_close(nghttp2_session *session, int32_t stream, uint32_t error, void *user)
{
    (void)session;
    struct grpc_client *client = user;
    struct grpc_client_call *call = grpc_session_find(&client->session, stream);
    if (call == NULL) return 0;
    if (!call->ended) end_by_reset(call, error);
    client_call_free(call);
    return 0;
}

/* ---- sending ---- */

/* Called by nghttp2 to fill a DATA frame from the call's queued messages. */
static ssize_t read_messages(nghttp2_session *session, int32_t stream, uint8_t *to, size_t capacity, uint32_t *flags,
                             nghttp2_data_source *source, void *user)
{
    (void)session;
    (void)stream;
    (void)user;
    struct grpc_client_call *call = source->ptr;
    size_t used = grpc_outbox_read(&call->stream.outbox, to, capacity);
    if (call->stream.outbox.bytes == 0 && call->half_closed) {
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    } else if (used == 0) {
        /* Nothing to send for now. grpc_stream_resume() restarts the stream. */
        call->stream.deferred = true;
        return NGHTTP2_ERR_DEFERRED;
    }
    return (ssize_t)used;
}

int grpc_client_start(struct grpc_client *client, const char *path, uint64_t timeout_ns, const struct grpc_pair *pairs,
                      size_t pair_count, void *user, struct grpc_client_call **ret)
{
    lk_assert(pair_count <= GRPC_PAIRS_MAX);
    if (client->session.failed || client->draining) return LOCKSTEP_ECLOSED;

    /* Count streams, not calls: a cancelled call occupies a stream until the reset is sent. */
    if (client->stream_count >=
        nghttp2_session_get_remote_settings(client->session.http2, NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS))
        return LOCKSTEP_EFULL;

    struct grpc_client_call *call = pool_take(&client->session.protocol, sizeof *call);
    if (call == NULL) return LOCKSTEP_EFULL;
    *call = (struct grpc_client_call){
        .client = client, .user = user, .status = STATUS_NONE, .stream.window = client->limits.call_window_bytes};

    nghttp2_nv nv[GRPC_PAIRS_MAX + 8];
    size_t count = 0;
    char timeout[GRPC_TIMEOUT_TEXT_BYTES_MAX];
    nv[count++] = grpc_nv_static(":method", "POST");
    nv[count++] = grpc_nv_static(":scheme", "http");
    nv[count++] = grpc_nv_static(":path", path);
    nv[count++] = grpc_nv_static(":authority", client->authority);
    nv[count++] = grpc_nv_static("te", "trailers");
    nv[count++] = grpc_nv_static("content-type", "application/grpc");
    nv[count++] = grpc_nv_static("user-agent", "lockstep-c");
    if (timeout_ns != 0) {
        struct slice value = {timeout, grpc_timeout_format(timeout_ns, timeout)};
        nv[count++] = grpc_nv_copied(slice_of("grpc-timeout"), value);
    }
    for (size_t i = 0; i < pair_count; i++) nv[count++] = grpc_nv_copied(pairs[i].name, pairs[i].value);

    nghttp2_data_provider provider = {.source.ptr = call, .read_callback = read_messages};
    call->stream.id = nghttp2_submit_request(client->session.http2, NULL, nv, count, &provider, call);
    if (call->stream.id < 0) {
        int rc = call->stream.id == NGHTTP2_ERR_STREAM_ID_NOT_AVAILABLE ? LOCKSTEP_ECLOSED : LOCKSTEP_EFULL;
        client->draining |= rc == LOCKSTEP_ECLOSED; /* all 2^30 stream numbers of this connection are used */
        pool_give(&client->session.protocol, call);
        return rc;
    }

    LIST_INSERT_HEAD(&client->calls, call, link);
    client->stream_count++;
    client->call_count++;
    *ret = call;
    return 0;
}

void *grpc_client_user(const struct grpc_client_call *call)
{
    return call->user;
}

int grpc_client_claim(struct grpc_client_call *call, size_t bytes_max, uint8_t **ret)
{
    lk_assert(!call->ended);
    lk_assert(!call->half_closed);

    /* An empty queue accepts a message of any size. */
    size_t waiting = call->stream.outbox.bytes;
    if (waiting == 0 || waiting + bytes_max + GRPC_PREFIX_BYTES <= call->client->limits.call_send_bytes_max)
        return grpc_outbox_claim(&call->stream.outbox, &call->client->session.messages, bytes_max, ret);
    return LOCKSTEP_EFULL;
}

void grpc_client_commit(struct grpc_client_call *call, size_t bytes)
{
    grpc_outbox_commit(&call->stream.outbox, bytes);
    grpc_stream_resume(&call->client->session, &call->stream);
}

int grpc_client_message(struct grpc_client_call *call, const uint8_t *bytes, size_t n)
{
    uint8_t *to;
    int rc = grpc_client_claim(call, n, &to);
    if (rc != 0) return rc;
    if (n > 0) memcpy(to, bytes, n);
    grpc_client_commit(call, n);
    return 0;
}

void grpc_client_half_close(struct grpc_client_call *call)
{
    lk_assert(!call->ended);
    call->half_closed = true;
    grpc_stream_resume(&call->client->session, &call->stream);
}

void grpc_client_consumed(struct grpc_client_call *call, size_t n)
{
    lk_assert(!call->ended);
    grpc_session_submitted(&call->client->session,
                           nghttp2_session_consume_stream(call->client->session.http2, call->stream.id, n));
}

void grpc_client_cancel(struct grpc_client_call *call)
{
    client_call_mark_ended(call);
    client_call_reset(call);
}

/* ---- the connection ---- */

static void client_configure(void *client, nghttp2_session_callbacks *callbacks, nghttp2_option *option)
{
    (void)client, (void)option;
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, client_on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, client_on_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, client_on_frame);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, client_on_data);
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, client_on_frame_sent);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, client_on_close);
}

int grpc_client_open(struct pool *pool, const struct grpc_client_limits *limits, const struct grpc_client_ops *ops,
                     void *owner, const char *authority, struct grpc_client **ret)
{
    lk_assert(limits->message_bytes_max < INT32_MAX / 4);
    lk_assert(limits->call_window_bytes <= INT32_MAX);
    if (strlen(authority) >= sizeof((struct grpc_client *)0)->authority) return LOCKSTEP_EINVAL;

    struct grpc_client *client = malloc(sizeof *client);
    if (client == NULL) return LOCKSTEP_ENOMEM;
    *client = (struct grpc_client){.limits = *limits,
                                   .ops = *ops,
                                   .owner = owner,
                                   .session.protocol = {.pool = pool, .bytes_max = pool->bytes_max},
                                   .session.messages = {.pool = pool, .bytes_max = limits->messages_bytes_max}};
    memcpy(client->authority, authority, strlen(authority) + 1);

    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0},
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, (uint32_t)limits->call_window_bytes},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, GRPC_HEADER_LIST_BYTES_MAX},
    };
    int rc = grpc_session_open(&client->session, false, client, client_configure, settings,
                               sizeof settings / sizeof *settings);
    if (rc != 0) {
        grpc_client_close(client);
        return LOCKSTEP_ENOMEM;
    }

    *ret = client;
    return 0;
}

void grpc_client_close(struct grpc_client *client)
{
    if (client == NULL) return;
    client->draining = true; /* a callback that starts a call gets an error */

    /* A call is safe to retry if its headers were never sent. */
    for (struct grpc_client_call *call = LIST_FIRST(&client->calls); call != NULL; call = LIST_NEXT(call, link))
        if (!call->ended) end_locally(call, GRPC_UNAVAILABLE, "the connection was lost", !call->sent);

    nghttp2_session_del(client->session.http2);
    while (!LIST_EMPTY(&client->calls)) client_call_free(LIST_FIRST(&client->calls));

    lk_assert(client->call_count == 0);
    lk_assert(client->session.protocol.bytes == 0);
    lk_assert(client->session.messages.bytes == 0);
    free(client);
}

int grpc_client_receive(struct grpc_client *client, const uint8_t *bytes, size_t n)
{
    if (client->session.failed) return LOCKSTEP_EPROTO;
    ssize_t rc = nghttp2_session_mem_recv(client->session.http2, bytes, n);
    if (rc >= 0 && !client->session.failed) return 0;

    client->session.failed = true;
    return rc == NGHTTP2_ERR_NOMEM || rc == NGHTTP2_ERR_CALLBACK_FAILURE ? LOCKSTEP_ENOMEM : LOCKSTEP_EPROTO;
}

size_t grpc_client_send(struct grpc_client *client, uint8_t *to, size_t capacity)
{
    return grpc_session_send(&client->session, to, capacity);
}

bool grpc_client_wants_write(const struct grpc_client *client)
{
    return client->session.rest_bytes > 0 ||
           (!client->session.failed && nghttp2_session_want_write(client->session.http2));
}

bool grpc_client_greeted(const struct grpc_client *client)
{
    return client->has_settings;
}

bool grpc_client_finished(const struct grpc_client *client)
{
    if (client->session.rest_bytes > 0) return false;
    return client->session.failed || (client->draining && client->stream_count == 0) ||
           (!nghttp2_session_want_read(client->session.http2) && !nghttp2_session_want_write(client->session.http2));
}

uint32_t grpc_client_call_count(const struct grpc_client *client)
{
    return client->call_count;
}
