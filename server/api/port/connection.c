/* SPDX-License-Identifier: Apache-2.0 */
/* connection.c - reads, writes and times out the connections of all ports. Thread: loop. Owns: the sockets.
 *
 *   accept -> NEW -> WAITING -+---------------> SNIFFING -> GRPC (grpc_conn)    -> flushed every iteration -> closed
 *           (unidentified.h)  +-> HANDSHAKE -+->         -> HTTP1 (http_advance) ->
 *                              (admission.h) +-> REFUSED
 *
 * A connection is unidentified until connection_admit() assigns it to a client (F11). Monitor connections start as
 * HTTP1, and so never reach the TLS or gRPC code.
 *
 * Input goes straight to the codec, and the codec's callbacks copy commands into the node's open log entry. All output
 * is written by api_flush(), once per iteration. An HTTP/1.1 request is handled only after the previous response is
 * sent.
 *
 * Consensus runs on the same thread, so reading and writing each stop after iteration_ns_max, and resume in the next
 * iteration. Meanwhile, input that was already read waits in `in`, unread input in the socket, and new connections in
 * the listener. Clients are served round-robin, and so are the connections of one client (quotas.h).
 *
 * After a partial write, the remainder is copied for libuv, and no more output is taken from the codec until that write
 * completes. A client that does not read therefore costs at most one such copy beyond the codec's limits. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/api/port/port.h"

enum { REFUSALS_QUIET_MS = 10000 };

uint64_t api_now_ns(const struct api *api)
{
    return uv_now(api->options.loop) * API_MS;
}

void api_connection_free(struct connection *connection)
{
    lk_assert(connection->budget.bytes == 0);
    LIST_REMOVE(connection, link);
    quota_leave(connection);
    free(connection);
}

void api_handle_closed(struct api *api)
{
    lk_assert(api->handles > 0);
    if (--api->handles == 0) api->owner->closed(api);
}

struct call_visit {
    void (*visit)(struct call *call, void *context);
    void *context;
};

static void connection_visit_grpc(void *context, struct grpc_call *grpc)
{
    const struct call_visit *visit = context;
    visit->visit(grpc_call_user(grpc), visit->context);
}

void connection_visit_calls(struct connection *connection, void (*visit)(struct call *call, void *context),
                            void *context)
{
    if (connection->grpc != NULL)
        grpc_conn_visit(connection->grpc, connection_visit_grpc, &(struct call_visit){visit, context});
    if (connection->running_call != NULL) visit(connection->running_call, context);
}

static size_t connection_memory_max(const struct connection *connection)
{
    return MIN(connection->quota->memory.bytes_max, connection->api->pool.bytes_max) / 8 * 7;
}

size_t connection_memory_left(const struct connection *connection)
{
    return connection_memory_max(connection) - MIN(connection->quota->memory.bytes, connection_memory_max(connection));
}

bool connection_has_memory(const struct connection *connection, size_t bytes)
{
    return connection->quota->memory.bytes + bytes <= connection_memory_max(connection);
}

/* ---- closing ---- */

void connection_answered(struct connection *connection)
{
    /* Pending requests point to the connection, and count against the quota until the node answers them. */
    if (connection->closed && connection->asked + connection->asked_queries == 0 && connection->http_call == NULL)
        api_connection_free(connection);
}

/* libuv has closed the socket. The struct moves to api.closed, and stays there until the node has answered the
 * connection's last request. */
static void on_connection_closed(uv_handle_t *handle)
{
    struct connection *connection = handle->data;
    struct api *api = connection->api;

    pool_give(&connection->budget, connection->write_bytes);
    LIST_INSERT_HEAD(&api->closed, connection, link);
    connection->closed = true;
    connection_answered(connection);
    api_handle_closed(api);
}

void api_connection_close(struct connection *connection)
{
    struct api *api = connection->api;
    if (connection->closing) return;
    connection->closing = true;

    /* End the calls first, because they return memory to the connection's budgets. */
    grpc_conn_close(connection->grpc);
    connection->grpc = NULL;
    api->owner->http_close(connection);
    admission_leave(connection);
    unidentified_remove(connection);

    pool_give(&connection->budget, connection->in);
    http1_reader_reset(&connection->http_reader);
    pool_give(&connection->budget, connection->http.bytes);
    buffer_close(&connection->http.rest);
    lk_assert(connection->held.bytes == 0 && connection->answers.bytes == 0);

    quota_enqueue(connection, QUEUE_NONE);
    if (connection->quota != NULL) connection->quota->used[QUOTA_CONNECTIONS]--;
    LIST_REMOVE(connection, link);
    if (connection->port == PORT_MONITOR)
        TAILQ_REMOVE(&api->monitors, connection, monitor_link);
    else if (connection->quota != NULL && !connection->quota->is_unidentified)
        api->connection_count--;

    backlog_close(connection);
    uv_close((uv_handle_t *)&connection->tcp, on_connection_closed);
}

void connection_touch(struct connection *connection)
{
    if (!connection->closing) quota_enqueue(connection, QUEUE_DIRTY);
}

bool api_iteration_is_over(struct api *api)
{
    uint64_t now_ns = uv_hrtime();
    if (api->begun_ns == 0) api->begun_ns = now_ns;
    return now_ns - api->begun_ns >= api->options.iteration_ns_max;
}

/* ---- reading ---- */

/* Handle a violation of HTTP/2. Further input is ignored. */
static void connection_fail_protocol(struct connection *connection)
{
    connection->api->counters.protocol_errors++;
    connection->last_answer = true; /* send the codec's last output (GOAWAY), then close the socket */
    connection_touch(connection);
}

/* Start the gRPC codec after the HTTP/2 preface was detected. Returns false to close the connection. */
static bool grpc_begin(struct connection *connection)
{
    struct api *api = connection->api;
    const struct grpc_conn_limits limits = {.calls_max = API_CALLS_MAX,
                                            .message_bytes_max = api->options.grpc_message_bytes_max,
                                            .call_window_bytes = API_CALL_WINDOW_BYTES,
                                            .call_send_bytes_max = API_CALL_SEND_BYTES_MAX,
                                            .conn_send_bytes_max = API_CONN_SEND_BYTES_MAX,
                                            .messages_bytes_max = API_CONN_SEND_BYTES_MAX +
                                                                  4 * (size_t)api->options.grpc_message_bytes_max,
                                            .untouched = {slice_of("lockstep-outcome"), slice_of("not-appended")}};

    connection->kind = CONNECTION_GRPC;
    connection->active_ns = api_now_ns(api);
    if (grpc_conn_open(connection->budget.pool, &limits, api->owner->grpc, connection, &connection->grpc) != 0)
        return false;

    /* A connection that gets this far during shutdown has missed the GOAWAY that the others got. */
    if (api->stopping)
        grpc_conn_drain(connection->grpc);
    else if (uv_is_closing((const uv_handle_t *)&api->ports[PORT_CLIENT].listener))
        grpc_conn_announce_end(connection->grpc);
    connection_touch(connection);
    return true;
}

static size_t input_buffered_bytes(const struct connection *connection)
{
    return connection->in_end - connection->in_first;
}

/* HTTP/1.1: whether a partial or unprocessed request is buffered. */
static bool input_has_request(const struct connection *connection)
{
    return input_buffered_bytes(connection) > 0 || connection->http_reader.message != NULL;
}

/* Buffer input for later. Returns false if out of memory, or if too much input is already buffered. */
static bool input_append(struct connection *connection, const uint8_t *bytes, size_t n)
{
    size_t count = input_buffered_bytes(connection);
    if (connection->in_first > 0) memmove(connection->in, connection->in + connection->in_first, count);
    connection->in_first = 0;
    connection->in_end = count;

    if (count + n > connection->in_capacity) {
        size_t capacity = count + n;
        if (capacity > API_HTTP_IN_BYTES_MAX + sizeof connection->api->decrypted) return false;
        uint8_t *in = pool_resize(&connection->budget, connection->in, capacity);
        if (in == NULL) return false;
        connection->in = in;
        connection->in_capacity = capacity;
    }

    memcpy(connection->in + count, bytes, n);
    connection->in_end += n;
    return true;
}

static void input_consume(struct connection *connection, size_t n)
{
    connection->in_first += n;
    if (input_buffered_bytes(connection) > 0) return;

    /* Idle connections hold no input buffer. */
    pool_give(&connection->budget, connection->in);
    connection->in = NULL;
    connection->in_first = connection->in_end = connection->in_capacity = 0;
}

static void on_read_buffer(uv_handle_t *handle, size_t suggested, uv_buf_t *ret);
static void on_read(uv_stream_t *stream, ssize_t n, const uv_buf_t *buffer);

/* Whether reading must pause until buffered input is processed. A connection that waits for a slot may buffer
 * nothing. */
static bool input_is_full(const struct connection *connection)
{
    if (connection->kind == CONNECTION_WAITING) return true;

    /* New gRPC input bypasses the buffer, and would overtake any bytes still waiting there. */
    return input_buffered_bytes(connection) >= (connection->kind == CONNECTION_GRPC ? 1 : API_HTTP_IN_BYTES_MAX);
}

/* Pause or resume reading, depending on how much input waits in `in`. Returns false to close the connection. */
static bool reading_adjust(struct connection *connection)
{
    bool pause = connection->unread || input_is_full(connection);
    if (pause == connection->paused || connection->half_closed) return true;

    connection->paused = pause;
    if (!pause) return uv_read_start((uv_stream_t *)&connection->tcp, on_read_buffer, on_read) == 0;
    uv_read_stop((uv_stream_t *)&connection->tcp);
    return true;
}

/* Feed input to the codec in slices until the iteration's time is used up, and buffer the rest. At least one slice
 * is always handled. Returns false to close the connection. */
static bool connection_feed_grpc(struct connection *connection, const uint8_t *bytes, size_t n)
{
    size_t at = 0;
    connection_touch(connection);
    do {
        size_t slice = n - at < API_SLICE_BYTES ? n - at : API_SLICE_BYTES;
        if (grpc_conn_receive(connection->grpc, bytes + at, slice) != 0) {
            connection_fail_protocol(connection);
            return true;
        }
        at += slice;
    } while (at < n && !api_iteration_is_over(connection->api));

    if (at == n) return true;
    return input_append(connection, bytes + at, n - at) && reading_adjust(connection);
}

/* Feed the codec one slice of buffered input. Returns false to close the connection. */
static bool connection_feed_grpc_buffered(struct connection *connection)
{
    size_t slice =
        input_buffered_bytes(connection) < API_SLICE_BYTES ? input_buffered_bytes(connection) : API_SLICE_BYTES;
    if (slice == 0 || connection->last_answer) return true;

    if (grpc_conn_receive(connection->grpc, connection->in + connection->in_first, slice) != 0)
        connection_fail_protocol(connection);
    input_consume(connection, slice);
    return reading_adjust(connection);
}

/* Detect gRPC or HTTP/1.1 from the first bytes. Returns false to close the connection. */
static bool connection_sniff(struct connection *connection, const uint8_t *bytes, size_t n)
{
    if (!input_append(connection, bytes, n)) return false;

    /* A relay's first line precedes the protocol. Rejections close the connection here, because returning false
     * would count them as protocol errors. */
    const int used =
        admission_read_client(connection, slice_of_bytes(connection->in, input_buffered_bytes(connection)));
    if (used < 0 && used != LOCKSTEP_EUNAVAILABLE) api_connection_close(connection);
    if (used < 0) return true;
    if (used > 0) {
        connection->in_end -= (size_t)used;
        memmove(connection->in, connection->in + used, connection->in_end);
    }

    switch (proto_sniff(connection->in, input_buffered_bytes(connection))) {
    case SNIFF_MORE: return true;
    case SNIFF_HTTP1:
        connection->kind = CONNECTION_HTTP1;
        connection_touch(connection);
        return true;
    case SNIFF_HTTP2: break;
    }

    /* Where plaintext has permissions, the HTTP/2 preface is enough to count as a client (F4). */
    if (connection->unidentified.is_listed && admission_permissions(connection) != 0 &&
        !connection_admit(connection, NULL)) {
        api_connection_close(connection);
        return true;
    }
    return grpc_begin(connection) && reading_adjust(connection);
}

/* Handle plaintext or decrypted input. Returns false to close the connection. */
static bool connection_receive_plain(struct connection *connection, const uint8_t *bytes, size_t n)
{
    if (connection->kind == CONNECTION_GRPC) return connection_feed_grpc(connection, bytes, n);
    if (connection->kind == CONNECTION_SNIFFING) return connection_sniff(connection, bytes, n);

    /* HTTP/1.1 is parsed during the flush. The first byte after an idle period starts the request timeout. */
    if (connection->has_called && !input_has_request(connection)) connection->active_ns = api_now_ns(connection->api);
    connection_touch(connection);
    return input_append(connection, bytes, n) && reading_adjust(connection);
}

/* The client sends no more. A client of HTTP/1.1 may still read its answers. */
static void reading_end(struct connection *connection)
{
    connection->half_closed = true;
    if (connection->kind == CONNECTION_HTTP1)
        connection_touch(connection);
    else
        api_connection_close(connection);
}

/* Handle TLS input: continue the handshake, or decrypt. Returns false to close the connection. */
static bool connection_receive_tls(struct connection *connection, const uint8_t *bytes, size_t n)
{
    struct api *api = connection->api;
    int rc = tls_decrypt(connection->tls, &(struct tls_input){bytes, n}, api->decrypted, sizeof api->decrypted, &n);
    const char *why = tls_why(connection->tls);
    unidentified_note_read(connection);
    if (tls_has_output(connection->tls)) connection_touch(connection);

    if (connection->kind == CONNECTION_HANDSHAKE) {
        if (why != NULL) admission_refuse(connection, why);
        if (!tls_is_ready(connection->tls)) return true;
        if (!admission_welcome(connection)) return false;
    }

    if (why != NULL || (n > 0 && !connection_receive_plain(connection, api->decrypted, n))) return false;
    if (rc == LOCKSTEP_ECLOSED) reading_end(connection);
    return true;
}

/* Whether the first TLS record is complete. An incomplete record stays in the socket, and needs no slot (F2). */
static bool first_record_is_complete(struct connection *connection, int fd, const uint8_t *bytes, ssize_t n)
{
    /* The last two bytes of a TLS record header are the length of the body, in big-endian order. */
    enum { HEADER_BYTES = 5 };
    const int body_bytes = n < HEADER_BYTES ? 0 : MIN(bytes[3] << 8 | bytes[4], TLS_RECORD_BYTES);
    const int awaited = HEADER_BYTES + body_bytes;

    /* Being woken again for the same missing bytes means that the socket has ended. Let the handshake report that. */
    bool is_complete = n >= awaited || awaited == connection->unidentified.bytes_awaited;
    if (is_complete && connection->unidentified.bytes_awaited == 0) return true;

    /* Raise the low-water mark so that the unread bytes do not keep waking the loop, or restore the default. */
    connection->unidentified.bytes_awaited = is_complete ? 1 : awaited;
    if (setsockopt(fd, SOL_SOCKET, SO_RCVLOWAT, &connection->unidentified.bytes_awaited, sizeof(int)) != 0) return true;
    return is_complete;
}

/* Distinguish TLS from plaintext. The bytes stay in the socket, so a waiting connection needs no buffer. */
static void first_bytes_peek(struct connection *connection)
{
    uv_os_fd_t fd;
    uint8_t *bytes = connection->api->in;
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0) return;
    ssize_t n = recv(fd, bytes, API_IN_BYTES, MSG_PEEK | MSG_DONTWAIT);
    if (n < 0 && errno == EAGAIN) return;

    connection->unidentified.speaks_tls = n > 0 && bytes[0] == TLS_FIRST_BYTE;
    if (n <= 0) {
        connection->kind = CONNECTION_SNIFFING; /* the next read ends the connection */
    } else if (connection->unidentified.speaks_tls && connection->api->options.tls == NULL) {
        (void)send(fd, PLAIN_ANSWER_TO_TLS, sizeof PLAIN_ANSWER_TO_TLS - 1, MSG_NOSIGNAL | MSG_DONTWAIT);
        admission_refuse(connection, TLS_WHY_TLS_CAME);
    } else if (!connection->unidentified.speaks_tls || first_record_is_complete(connection, fd, bytes, n)) {
        unidentified_enqueue(connection);
    }
}

/* libuv calls this before each read. Besides providing the buffer, this is the place to postpone a read. */
static void on_read_buffer(uv_handle_t *handle, size_t suggested, uv_buf_t *ret)
{
    (void)suggested;
    struct connection *connection = handle->data;
    struct api *api = connection->api;
    if (connection->kind == CONNECTION_NEW) first_bytes_peek(connection);

    /* Handshakes are expensive, so they always go through the fair scheduler in connections_serve() (F2). */
    bool later = connection->kind <= CONNECTION_HANDSHAKE || api_iteration_is_over(api);

    /* All connections share one buffer. An empty buffer makes libuv skip the read and report UV_ENOBUFS. */
    *ret = uv_buf_init((char *)api->in, later ? 0 : API_IN_BYTES);
}

static void on_read(uv_stream_t *stream, ssize_t n, const uv_buf_t *buffer)
{
    struct connection *connection = stream->data;
    struct api *api = connection->api;

    if (n == UV_ENOBUFS && connection->kind == CONNECTION_NEW) return; /* too few bytes have come */
    if (n == UV_ENOBUFS) {
        /* on_read_buffer() has deferred this read. Stop polling until reading_catch_up() gets to the connection. */
        connection->unread = connection->paused = true;
        uv_read_stop(stream);
        connection_touch(connection);
        return;
    }

    if (n == UV_EOF) {
        reading_end(connection);
        return;
    }
    if (n < 0) {
        api_connection_close(connection);
        return;
    }

    /* Discard the input of a connection that is about to close. Reading continues in order to notice when the client
     * closes. */
    if (n == 0 || connection->last_answer || connection->kind == CONNECTION_REFUSED) return;

    connection->backlog.traffic_bytes += n;
    const uint8_t *bytes = (const uint8_t *)buffer->base;
    bool keep_open = connection->tls != NULL ? connection_receive_tls(connection, bytes, (size_t)n)
                                             : connection_receive_plain(connection, bytes, (size_t)n);
    if (!keep_open) {
        api->counters.protocol_errors++;
        api_connection_close(connection);
    }
}

bool connection_begin_reading(struct connection *connection)
{
    return uv_read_start((uv_stream_t *)&connection->tcp, on_read_buffer, on_read) == 0;
}

/* Read the input for which on_read_buffer() had no time. The loop does not poll such a socket, so thousands of waiting
 * connections cost nothing. Returns false to close the connection. */
static bool reading_catch_up(struct connection *connection)
{
    uv_os_fd_t fd;
    if (!connection->unread || input_is_full(connection)) return true;
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0) return false;

    uv_buf_t buffer = uv_buf_init((char *)connection->api->in, API_IN_BYTES);
    ssize_t n = recv(fd, buffer.base, buffer.len, MSG_DONTWAIT);
    if (n < 0 && errno != EAGAIN) return false;

    connection->unread = false;
    if (n >= 0) on_read((uv_stream_t *)&connection->tcp, n > 0 ? n : UV_EOF, &buffer);
    return !connection->closing && reading_adjust(connection);
}

/* ---- writing ---- */

/* The next bytes for the client. For HTTP/1.1, they belong to a single answer. */
static size_t connection_produce(struct connection *connection, uint8_t *to, size_t capacity)
{
    if (connection->kind == CONNECTION_GRPC) return grpc_conn_send(connection->grpc, to, capacity);
    if (connection->kind != CONNECTION_HTTP1) return 0;

    const struct port_owner *owner = connection->api->owner;
    const uint8_t *input = connection->in != NULL ? connection->in + connection->in_first : (const uint8_t *)"";
    input_consume(connection, owner->http_advance(connection, input, input_buffered_bytes(connection),
                                                  input_has_request(connection)));
    size_t n = owner->http_send(connection, to, capacity);

    /* Restart the timeout only when a response goes out and no request is pending. If every received byte counted as
     * activity, a client could hold the connection forever by trickling a request. For the same reason, gRPC counts
     * only calls as activity, and not frames such as PING. */
    if (n > 0 && !input_has_request(connection)) connection->active_ns = api_now_ns(connection->api);
    return n;
}

/* Whether the connection ends when all output is written. */
static bool connection_is_over(const struct connection *connection)
{
    if (connection->http_call != NULL) return false;
    if (connection->last_answer || connection->half_closed) return true;
    return connection->kind == CONNECTION_GRPC && grpc_conn_finished(connection->grpc);
}

/* The next bytes for the socket, in a buffer of the API server. */
static uv_buf_t connection_output(struct connection *connection)
{
    struct api *api = connection->api;
    size_t n = connection->said_goodbye ? 0 : connection_produce(connection, api->out, sizeof api->out);
    if (connection->tls == NULL) return uv_buf_init((char *)api->out, (unsigned)n);

    /* After the last response, send TLS close_notify, so that the client can tell a complete response from a
     * truncated one. */
    if (n == 0 && !connection->said_goodbye && connection_is_over(connection)) {
        connection->said_goodbye = true;
        tls_shutdown(connection->tls);
    }

    size_t taken;
    size_t bytes =
        tls_encrypt(connection->tls, &(struct iovec){api->out, n}, 1, api->encrypted, sizeof api->encrypted, &taken);
    if (taken < n) connection->last_answer = true; /* the codec has failed */
    return uv_buf_init((char *)api->encrypted, (unsigned)bytes);
}

/* Shut down the sending side, and let the client close first. Closing a socket with unread input resets the
 * connection, and the client would see the reset instead of the last response. */
static void connection_linger(struct connection *connection)
{
    uv_os_fd_t fd;
    if (connection->kind == CONNECTION_REFUSED) {
        admission_leave(connection);
        unidentified_release(connection);
    }
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) == 0) (void)shutdown(fd, SHUT_WR);
}

bool connection_has_output(const struct connection *connection)
{
    if (connection->writing || connection->http.bytes != NULL || connection->api->owner->http_has_output(connection))
        return true;
    return connection->kind == CONNECTION_GRPC && grpc_conn_queued_bytes(connection->grpc) > 0;
}

static void on_written(uv_write_t *write, int status)
{
    struct connection *connection = write->data;
    struct api *api = connection->api;
    connection->writing = false;
    if (connection->closing) return; /* write_bytes is freed when the handle is closed */

    pool_give(&connection->budget, connection->write_bytes);
    connection->write_bytes = NULL;
    connection->moved_ns = api_now_ns(api);
    if (status != 0)
        api_connection_close(connection);
    else
        connection_touch(connection); /* the iteration's flush continues the output */
}

/* Queue a copy of the bytes that the socket did not accept. Returns false if out of memory, or on a socket error. */
static bool write_later(struct connection *connection, const uint8_t *bytes, size_t n)
{
    struct api *api = connection->api;
    connection->write_bytes = pool_take(&connection->budget, n);
    if (connection->write_bytes == NULL) return false;
    memcpy(connection->write_bytes, bytes, n);

    uv_buf_t buffer = uv_buf_init((char *)connection->write_bytes, (unsigned)n);
    connection->write.data = connection;
    if (uv_write(&connection->write, (uv_stream_t *)&connection->tcp, &buffer, 1, on_written) != 0) return false;

    connection->writing = true;
    connection->moved_ns = api_now_ns(api);
    connection->write_left = n;
    return true;
}

/* Serve a connection once: handle a slice of buffered input, and write up to one buffer of output. Returns false to
 * close the connection. */
static bool connection_flush(struct connection *connection)
{
    struct api *api = connection->api;
    size_t sent = 0, n = 0;
    if (connection->kind == CONNECTION_GRPC && !connection_feed_grpc_buffered(connection)) return false;

    while (!connection->writing && sent < sizeof api->out) {
        uv_buf_t buffer = connection_output(connection);
        n = buffer.len;
        if (n == 0) break;
        sent += n;
        connection->backlog.traffic_bytes += (int64_t)n;
        connection->moved_ns = api_now_ns(api);

        /* Write directly from the shared buffer. Only bytes that the socket does not accept have to be copied. */
        int taken = uv_try_write((uv_stream_t *)&connection->tcp, &buffer, 1);
        if (taken == UV_EAGAIN) taken = 0;
        if (taken < 0) return false;
        if ((size_t)taken < n && !write_later(connection, (uint8_t *)buffer.base + taken, n - (size_t)taken))
            return false;
        if (connection->kind == CONNECTION_HTTP1) break;
    }

    /* If input or output may be left, go to the back of the client's queue. */
    bool kept = connection->kind == CONNECTION_GRPC && input_buffered_bytes(connection) > 0 && !connection->last_answer;
    if (kept || (n > 0 && !connection->writing)) connection_touch(connection);
    if (connection->kind == CONNECTION_HTTP1 && !reading_adjust(connection)) return false;
    backlog_update(connection);
    if (connection->writing || n > 0) return true;

    /* Keep the socket open until the client has received the last reply, so that its buffer stays accounted for. */
    if (connection_is_over(connection)) backlog_refresh(connection);
    if (connection->backlog.send_bytes > 0 && connection_is_over(connection)) {
        connection_linger(connection);
        return true;
    }

    /* All output is written. A finished connection closes now, unless we are waiting for the client to close first. */
    if (connection->kind == CONNECTION_REFUSED || connection->lingers) connection_linger(connection);
    return !connection_is_over(connection) || (connection->lingers && !connection->half_closed);
}

/* Whether the connection can be closed to admit another without losing a call or a response. */
static bool connection_is_idle(const struct connection *connection)
{
    if (connection->queue == QUEUE_DIRTY || connection_has_output(connection) || connection->http_call != NULL)
        return false;
    if (connection->backlog.send_bytes > 0) return false;
    return connection->grpc == NULL || grpc_conn_call_count(connection->grpc) == 0;
}

void connections_serve(struct api *api)
{
    if (!quotas_are_due(&api->quotas)) return;

    uint64_t now_ns = uv_hrtime();
    api->begun_ns = now_ns;
    while (now_ns - api->begun_ns < api->options.iteration_ns_max) {
        struct connection *connection = quotas_next(&api->quotas);
        if (connection == NULL) break;

        bool keep_open = reading_catch_up(connection);
        quota_enqueue(connection, QUEUE_NONE); /* connection_flush() may queue the connection again */
        if (!keep_open || !connection_flush(connection))
            api_connection_close(connection);
        else if (connection->unread && !input_is_full(connection))
            connection_touch(connection);
        else if (connection_is_idle(connection))
            quota_enqueue(connection, QUEUE_IDLE);

        /* A connection closed above is still valid: libuv frees the handle only in a later callback. */
        uint64_t before_ns = now_ns;
        now_ns = uv_hrtime();
        quota_charge(&api->quotas, connection->quota, (int64_t)(now_ns - before_ns));
    }
}

/* ---- admitting ---- */

/* Close a connection to admit another. GOAWAY is sent first, so that the client knows that calls still in transit
 * were not started, and can safely retry them. */
void connection_evict(struct connection *connection)
{
    connection->api->counters.replaced++;
    if (connection->grpc != NULL) {
        grpc_conn_drain(connection->grpc);
        (void)connection_flush(connection);
    }
    api_connection_close(connection);
}

/* A connection that is closed immediately cannot be told the reason, so log the reason for the operator. */
static void connection_log_refusal(struct api *api, const char *why)
{
    api->counters.refused++;
    if (api_now_ns(api) < api->quotas.quiet_until_ns) return;
    api->quotas.quiet_until_ns = api_now_ns(api) + (uint64_t)REFUSALS_QUIET_MS * API_MS;
    api->options.log(api->options.log_context, NODE_LOG_WARN, "api", why);
}

bool connection_admit(struct connection *connection, const char *name)
{
    struct api *api = connection->api;
    if (!quota_join(connection, name != NULL ? name : connection->host,
                    name != NULL ? QUOTA_OF_NAME : QUOTA_OF_ADDRESS))
        return false;
    api->connection_count++;
    connection_touch(connection);

    bool is_over_quota = connection->quota->used[QUOTA_CONNECTIONS] > quota_limit(api, QUOTA_CONNECTIONS);
    if (!is_over_quota && api->connection_count <= api->options.connections_max) return true;

    /* A client over its quota may replace only its own connections. At the node's limit, any idle or stalled
     * connection can go. */
    struct connection *idle = is_over_quota ? TAILQ_FIRST(&connection->quota->idle) : TAILQ_FIRST(&api->quotas.idle);
    if (idle == NULL && !is_over_quota && backlogs_evict_stalled(api, connection)) return true;
    if (idle != NULL)
        connection_evict(idle);
    else if (is_over_quota)
        connection_log_refusal(api, quota_refusal(api, connection->quota, QUOTA_CONNECTIONS).text);
    else
        connection_log_refusal(
            api, "connection rejected, because all are in use; raise limits.connections, or the memory limit");
    return idle != NULL;
}

bool connection_count_stream(struct connection *connection)
{
    const uint64_t streams = ++connection->quota->used[QUOTA_STREAMS];
    if (streams > quota_limit(connection->api, QUOTA_STREAMS)) return false;
    if (connection->grpc == NULL) return true;

    /* gRPC silently queues the calls for which a connection has no space, and streams may never end. So the connection
     * grows with its streams, and the limit that a client meets is its quota, which rejects with a reason. */
    const uint32_t own_streams_max = (uint32_t)MIN(streams, grpc_conn_call_count(connection->grpc));
    grpc_conn_allow_calls(connection->grpc, own_streams_max + API_CALLS_MAX / 2);
    return true;
}

/* ---- time ---- */

/* Whether the client has left output unread for longer than stall_ns_max. */
static bool connection_is_not_reading(struct connection *connection, uint64_t now_ns)
{
    /* Even with nothing left to write, earlier output may sit unread in the socket buffer. */
    if (!connection_has_output(connection)) {
        const struct backlog *backlog = &connection->backlog;
        connection->moved_ns = now_ns;
        return backlog->send_bytes > 0 && now_ns - backlog->progress_ns > connection->api->options.stall_ns_max;
    }

    /* A shrinking write queue shows that the client is reading, however slowly. */
    if (connection->writing) {
        size_t left = uv_stream_get_write_queue_size((uv_stream_t *)&connection->tcp);
        if (left != connection->write_left) connection->moved_ns = now_ns;
        connection->write_left = left;
    }
    return now_ns - connection->moved_ns > connection->api->options.stall_ns_max;
}

/* Apply the timeout for the connection's current state. */
static void connection_check_timeouts(struct connection *connection, uint64_t now_ns)
{
    struct api *api = connection->api;
    uint64_t quiet_ns = now_ns - connection->active_ns;

    /* A connection that cannot make calls gets only the short timeout. */
    bool may_call = admission_permissions(connection) != 0 && !connection->last_answer;
    uint64_t idle_ns_max = may_call ? api->options.idle_ns_max : api->options.silence_ns_max;

    backlog_refresh(connection);
    if (connection_is_not_reading(connection, now_ns) || backlog_starves_client(connection)) {
        api->counters.closed_deaf++;
        api_connection_close(connection);
    } else if (connection->http_call != NULL && !input_is_full(connection)) {
        /* A running call is activity. With a full input buffer, though, reading is paused and a disconnect would go
         * unnoticed, so the timeout below applies. */
        connection->active_ns = now_ns;
    } else if (connection->awaited_ns != 0) {
        /* An HTTP request is waiting for the state machine to start. No event announces that, so try the request
         * again. */
        connection_touch(connection);
    } else if (connection->kind != CONNECTION_GRPC) {
        bool is_between_calls = connection->has_called && !input_has_request(connection);
        if (connection->backlog.send_bytes > 0 && !connection_has_output(connection))
            return; /* the stall timeout applies */
        if (quiet_ns <= (is_between_calls ? idle_ns_max : api->options.silence_ns_max)) return;
        api->counters.closed_silent++;
        api_connection_close(connection);
    } else if (grpc_conn_call_count(connection->grpc) > 0) {
        connection->active_ns = now_ns;
        grpc_conn_tick(connection->grpc);
    } else if (quiet_ns > idle_ns_max && !connection->drained) {
        api->counters.closed_idle++;
        connection->drained = true;
        grpc_conn_drain(connection->grpc); /* no call is open, so the connection closes when GOAWAY is sent */
        connection_touch(connection);
    } else if (quiet_ns > idle_ns_max + api->options.silence_ns_max) {
        api_connection_close(connection); /* headers that never end would keep the codec waiting */
    }
}

void connections_review(struct api *api, uint64_t now_ns)
{
    for (struct connection *next, *c = LIST_FIRST(&api->connections); c != NULL; c = next) {
        next = LIST_NEXT(c, link);
        if (admission_review(c))
            connection_check_timeouts(c, now_ns);
        else
            api_connection_close(c);
    }
}
