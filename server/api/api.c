/* SPDX-License-Identifier: Apache-2.0 */
/* api.c - the client port: the listener, its connections, reading, writing, and closing connections that exceed a
 * limit.
 * Thread: loop. Owns: the sockets, and the pool for all memory that clients use.
 *
 *   accept -> NEW -> WAITING -+---------------> SNIFFING -> GRPC (grpc_conn)    -> flushed every iteration -> closed
 *           (unidentified.h)  +-> HANDSHAKE -+->         -> HTTP1 (http_answer) ->
 *                              (admission.h) +-> REFUSED
 *
 *   - F11: a connection is unidentified until connection_admit() counts the connection for a client.
 *   - O6: a connection of the monitor port is HTTP1 from the start, so it reaches neither TLS nor gRPC.
 *   - Input goes through the codec at once. The codec's callbacks copy commands into the node's open entry;
 *     consensus starts later, in the node's iteration. All output is written by api_flush(), once per iteration.
 *   - Consensus runs on the same thread. So reading and writing for clients end after iteration_ns_max each, and
 *     continue in the next iteration. Input that was read and not handled waits in `in`; unread input waits in the
 *     socket, new connections in the listener. Clients take turns, and so do the connections of a client (quotas.h); a
 *     connection gets a slice of input and a buffer of output.
 *   - An HTTP/1.1 request is answered after its client has taken the previous answer.
 *   - Every connection has limits for memory (grpc/server.h, and the pool) and for time. A connection is closed and
 *     counted if its client sends no request, does not read its answers, or has had no call for long.
 *   - If the socket takes only a part of a write, the rest is copied and libuv finishes it. Until then no more
 *     output is taken from the codec, so a client that does not read costs at most this copy beyond the codec's
 *     limits. */
#include "server/api/api.h"

#include <errno.h>
#include <malloc.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/fds.h"
#include "base/text.h"
#include "proto/own_socket.h"
#include "server/api/internal.h"
#include "transport/tcp/tcp.h"

enum { BACKLOG = 4096, SCAN_MS = 1000, KEEPALIVE_SECONDS = 60, REFUSALS_QUIET_MS = 10000, MONITOR_DEFER_SECONDS = 3 };
enum {
    RELEASE_BYTES_PER_TICK = 4 << 20, /* limits the pause of the loop */
    TRIM_BYTES_MIN = 2 << 20,
    CONNECTION_HEAP_BYTES = 32 << 10, /* about what a connection with TLS takes besides the pool */
};

uint64_t api_now_ns(const struct api *api)
{
    return uv_now(api->options.loop) * API_MS;
}

static void api_connection_free(struct connection *connection)
{
    lk_assert(connection->budget.bytes == 0);
    LIST_REMOVE(connection, link);
    quota_leave(connection);
    free(connection);
}

void api_handle_closed(struct api *api)
{
    lk_assert(api->handles > 0);
    if (--api->handles > 0) return;
    lk_assert(api->closing);
    stream_forget(api);
    while (!LIST_EMPTY(&api->closed)) api_connection_free(LIST_FIRST(&api->closed));
    audit_close(&api->audit);
    pool_close(&api->pool);
    pool_close(&api->quotas.monitor.memory);
    arena_close(&api->unpack);
    buffer_close(&api->service_calls.query);
    buffer_close(&api->service_calls.status);
    buffer_close(&api->http_call_text);
    free(api->works);
    free(api);
}

/* ---- closing ---- */

void connection_answered(struct connection *connection)
{
    if (connection->closed && connection->asked + connection->asked_queries == 0 && connection->http_call == NULL)
        api_connection_free(connection);
}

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

/* Must not be called from a callback of the connection's codec. */
static void api_connection_close(struct connection *connection)
{
    struct api *api = connection->api;
    if (connection->closing) return;
    connection->closing = true;
    grpc_conn_close(connection->grpc); /* cancels the connection's calls */
    connection->grpc = NULL;
    http_call_close(connection);
    admission_leave(connection);
    unidentified_remove(connection);
    pool_give(&connection->budget, connection->in);
    pool_give(&connection->budget, connection->http.bytes);
    lk_assert(connection->held.bytes == 0 && connection->answers.bytes == 0);
    quota_enqueue(connection, QUEUE_NONE);
    if (connection->quota != NULL) connection->quota->used[QUOTA_CONNECTIONS]--;
    LIST_REMOVE(connection, link);
    if (connection->port == PORT_MONITOR)
        TAILQ_REMOVE(&api->monitors, connection, monitor_link);
    else if (connection->quota != NULL && !connection->quota->is_unidentified)
        api->connection_count--;
    uv_close((uv_handle_t *)&connection->tcp, on_connection_closed);
}

void connection_touch(struct connection *connection)
{
    if (!connection->closing) quota_enqueue(connection, QUEUE_DIRTY);
}

/* Whether this iteration's time for reading, or for writing, is used up. The first call of an iteration starts the
 * time. */
static bool iteration_is_over(struct api *api)
{
    uint64_t now_ns = uv_hrtime();
    if (api->begun_ns == 0) api->begun_ns = now_ns;
    return now_ns - api->begun_ns >= api->options.iteration_ns_max;
}

/* ---- reading ---- */

static void broke_protocol(struct connection *connection)
{
    connection->api->counters.protocol_errors++;
    connection->last_answer = true; /* send the codec's last output (GOAWAY), then close the socket */
    connection_touch(connection);
}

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
                                            .untouched = {grpc_text("lockstep-outcome"), grpc_text("not-appended")}};
    connection->kind = CONNECTION_GRPC;
    connection->active_ns = api_now_ns(api);
    if (grpc_conn_open(connection->budget.pool, &limits, &service_ops, connection, &connection->grpc) != 0)
        return false;
    if (api->stopping) grpc_conn_drain(connection->grpc);
    connection_touch(connection);
    return true;
}

static size_t in_count(const struct connection *connection)
{
    return connection->in_end - connection->in_first;
}

/* Keep input for later. ret  false: no memory, or the client has too much input waiting */
static bool in_keep(struct connection *connection, const uint8_t *bytes, size_t n)
{
    size_t count = in_count(connection);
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

static void in_drop(struct connection *connection, size_t n)
{
    connection->in_first += n;
    if (in_count(connection) > 0) return;
    pool_give(&connection->budget, connection->in);
    connection->in = NULL;
    connection->in_first = connection->in_end = connection->in_capacity = 0;
}

static void on_read_buffer(uv_handle_t *handle, size_t suggested, uv_buf_t *ret);
static void on_read(uv_stream_t *stream, ssize_t n, const uv_buf_t *buffer);

static bool in_is_full(const struct connection *connection)
{
    if (connection->kind == CONNECTION_WAITING) return true;
    return in_count(connection) >= (connection->kind == CONNECTION_GRPC ? 1 : API_HTTP_IN_BYTES_MAX);
}

/* Pause or resume reading, depending on how much input waits in `in`. ret  false: close the connection */
static bool reading_adjust(struct connection *connection)
{
    bool pause = connection->unread || in_is_full(connection);
    if (pause == connection->paused || connection->half_closed) return true;
    connection->paused = pause;
    if (!pause) return uv_read_start((uv_stream_t *)&connection->tcp, on_read_buffer, on_read) == 0;
    uv_read_stop((uv_stream_t *)&connection->tcp);
    return true;
}

/* Give the input to the codec until the iteration's time is used up. ret  false: close the connection */
static bool grpc_take(struct connection *connection, const uint8_t *bytes, size_t n)
{
    size_t at = 0;
    connection_touch(connection);
    do {
        size_t slice = n - at < API_SLICE_BYTES ? n - at : API_SLICE_BYTES;
        if (grpc_conn_receive(connection->grpc, bytes + at, slice) != 0) {
            broke_protocol(connection);
            return true;
        }
        at += slice;
    } while (at < n && !iteration_is_over(connection->api));
    return at == n || (in_keep(connection, bytes + at, n - at) && reading_adjust(connection));
}

/* Give the codec a slice of the input that an earlier iteration left. ret  false: close the connection */
static bool grpc_take_kept(struct connection *connection)
{
    size_t slice = in_count(connection) < API_SLICE_BYTES ? in_count(connection) : API_SLICE_BYTES;
    if (slice == 0 || connection->last_answer) return true;
    if (grpc_conn_receive(connection->grpc, connection->in + connection->in_first, slice) != 0)
        broke_protocol(connection);
    in_drop(connection, slice);
    return reading_adjust(connection);
}

/* Decide by the first bytes whether the client speaks gRPC or HTTP/1.1. ret  false: close the connection */
static bool sniff(struct connection *connection, const uint8_t *bytes, size_t n)
{
    if (!in_keep(connection, bytes, n)) return false;
    switch (proto_sniff(connection->in, in_count(connection))) {
    case SNIFF_MORE: return true;
    case SNIFF_HTTP1:
        connection->kind = CONNECTION_HTTP1;
        connection_touch(connection);
        return true;
    case SNIFF_HTTP2: break;
    }
    /* F4: where plain text has permissions, the preface of HTTP/2 is all that a client can show. */
    if (connection->unidentified.is_listed && admission_permissions(connection) != 0 &&
        !connection_admit(connection, NULL)) {
        api_connection_close(connection);
        return true;
    }
    return grpc_begin(connection) && reading_adjust(connection);
}

/* ret  false: close the connection */
static bool plain_take(struct connection *connection, const uint8_t *bytes, size_t n)
{
    if (connection->kind == CONNECTION_GRPC) return grpc_take(connection, bytes, n);
    if (connection->kind == CONNECTION_SNIFFING) return sniff(connection, bytes, n);
    if (connection->has_called && in_count(connection) == 0) connection->active_ns = api_now_ns(connection->api);
    connection_touch(connection);
    return in_keep(connection, bytes, n) && reading_adjust(connection);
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

/* Continue the handshake, and hand the decrypted input on. ret  false: close the connection */
static bool records_take(struct connection *connection, const uint8_t *bytes, size_t n)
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
    if (why != NULL || (n > 0 && !plain_take(connection, api->decrypted, n))) return false;
    if (rc == LOCKSTEP_ECLOSED) reading_end(connection);
    return true;
}

/* F2: whether the first TLS record is complete. If not, the kernel stays silent about the socket until the record is
 * complete. A second report without the record means that the socket has ended, which the handshake will find. */
static bool first_record_has_come(struct connection *connection, int fd, const uint8_t *bytes, ssize_t n)
{
    enum { HEADER_BYTES = 5 };
    int awaited = HEADER_BYTES + (n < HEADER_BYTES ? 0 : MIN(bytes[3] << 8 | bytes[4], TLS_RECORD_BYTES));
    bool has_come = n >= awaited || awaited == connection->unidentified.bytes_awaited;
    if (has_come && connection->unidentified.bytes_awaited == 0) return true;
    connection->unidentified.bytes_awaited = has_come ? 1 : awaited;
    return setsockopt(fd, SOL_SOCKET, SO_RCVLOWAT, &connection->unidentified.bytes_awaited, sizeof(int)) != 0 ||
           has_come;
}

/* F1: tell TLS from plain text. The bytes stay in the socket, so a waiting unidentified connection needs no memory. */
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
    } else if (!connection->unidentified.speaks_tls || first_record_has_come(connection, fd, bytes, n)) {
        unidentified_enqueue(connection);
    }
}

static void on_read_buffer(uv_handle_t *handle, size_t suggested, uv_buf_t *ret)
{
    (void)suggested;
    struct connection *connection = handle->data;
    struct api *api = connection->api;
    if (connection->kind == CONNECTION_NEW) first_bytes_peek(connection);
    /* F2: a handshake is slow, so it runs in its address's turn. */
    bool later = connection->kind <= CONNECTION_HANDSHAKE || iteration_is_over(api);
    /* The buffer is free again before the next read. An empty buffer makes libuv read nothing and report UV_ENOBUFS. */
    *ret = uv_buf_init((char *)api->in, later ? 0 : API_IN_BYTES);
}

static void on_read(uv_stream_t *stream, ssize_t n, const uv_buf_t *buffer)
{
    struct connection *connection = stream->data;
    struct api *api = connection->api;
    if (n == UV_ENOBUFS && connection->kind == CONNECTION_NEW) return; /* too few bytes have come */
    if (n == UV_ENOBUFS) {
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
    if (n == 0 || connection->last_answer || connection->kind == CONNECTION_REFUSED) return;
    const uint8_t *bytes = (const uint8_t *)buffer->base;
    bool good =
        connection->tls != NULL ? records_take(connection, bytes, (size_t)n) : plain_take(connection, bytes, (size_t)n);
    if (!good) {
        api->counters.protocol_errors++;
        api_connection_close(connection);
    }
}

/* Read the input for which on_read_buffer() had no time. The loop does not poll such a socket, so thousands of waiting
 * connections cost nothing. ret  false: close the connection */
static bool reading_catch_up(struct connection *connection)
{
    uv_os_fd_t fd;
    if (!connection->unread || in_is_full(connection)) return true;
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
static size_t produce(struct connection *connection, uint8_t *to, size_t capacity)
{
    if (connection->kind == CONNECTION_GRPC) return grpc_conn_send(connection->grpc, to, capacity);
    if (connection->kind != CONNECTION_HTTP1) return 0;
    if (connection->http.bytes == NULL && connection->http_call != NULL) http_call_advance(connection);
    if (connection->http.bytes == NULL && connection->http_call == NULL && !connection->last_answer &&
        in_count(connection) > 0)
        in_drop(connection, http_answer(connection, connection->in + connection->in_first, in_count(connection)));
    size_t n = http_send(connection, to, capacity);
    /* An incomplete request does not count as activity: a slow client gets silence_ns_max for the whole request. Nor
     * do HTTP/2 frames, since a client could send PINGs for ever without a request. Calls count. */
    if (n > 0 && in_count(connection) == 0) connection->active_ns = api_now_ns(connection->api);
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
    size_t taken, n = connection->said_goodbye ? 0 : produce(connection, api->out, sizeof api->out);
    if (connection->tls == NULL) return uv_buf_init((char *)api->out, (unsigned)n);
    if (n == 0 && !connection->said_goodbye && connection_is_over(connection)) {
        connection->said_goodbye = true;
        tls_shutdown(connection->tls);
    }
    size_t bytes =
        tls_encrypt(connection->tls, &(struct iovec){api->out, n}, 1, api->encrypted, sizeof api->encrypted, &taken);
    if (taken < n) connection->last_answer = true; /* the codec has failed */
    return uv_buf_init((char *)api->encrypted, (unsigned)bytes);
}

/* The reason of a refusal is sent. Let the client close first: closing a socket with unread input resets the connection,
 * and the client would report the reset instead of the reason. */
static void connection_linger(struct connection *connection)
{
    uv_os_fd_t fd;
    if (connection->kind == CONNECTION_REFUSED) {
        admission_leave(connection);
        unidentified_release(connection);
    }
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) == 0) (void)shutdown(fd, SHUT_WR);
}

static bool has_output(const struct connection *connection)
{
    if (connection->writing || connection->http.bytes != NULL || http_call_has_output(connection)) return true;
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

/* Let libuv write the bytes that the socket did not take. ret  false: no memory, or the socket is broken */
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

/* A connection's share of an iteration: handle a slice of kept input and write up to a buffer of output. ret  false:
 * close the connection */
static bool connection_flush(struct connection *connection)
{
    struct api *api = connection->api;
    size_t sent = 0, n = 0;
    if (connection->kind == CONNECTION_GRPC && !grpc_take_kept(connection)) return false;
    while (!connection->writing && sent < sizeof api->out) {
        uv_buf_t buffer = connection_output(connection);
        n = buffer.len;
        if (n == 0) break;
        sent += n;
        connection->moved_ns = api_now_ns(api);
        int taken = uv_try_write((uv_stream_t *)&connection->tcp, &buffer, 1);
        if (taken == UV_EAGAIN) taken = 0;
        if (taken < 0) return false;
        if ((size_t)taken < n && !write_later(connection, (uint8_t *)buffer.base + taken, n - (size_t)taken))
            return false;
        if (connection->kind == CONNECTION_HTTP1) break;
    }
    bool kept = connection->kind == CONNECTION_GRPC && in_count(connection) > 0 && !connection->last_answer;
    /* There may be more output: continue in the connection's next iteration. */
    if (kept || (n > 0 && !connection->writing)) connection_touch(connection);
    if (connection->kind == CONNECTION_HTTP1 && !reading_adjust(connection)) return false;
    if (connection->writing || n > 0) return true;
    if (connection->kind == CONNECTION_REFUSED || connection->lingers) connection_linger(connection);
    return !connection_is_over(connection) || (connection->lingers && !connection->half_closed);
}

static bool connection_is_idle(const struct connection *connection)
{
    if (connection->queue == QUEUE_DIRTY || has_output(connection) || connection->http_call != NULL) return false;
    return connection->grpc == NULL || grpc_conn_call_count(connection->grpc) == 0;
}

/* Flush dirty connections until the iteration's time is used up. Each client pays for the time of its connections. */
static void connections_serve(struct api *api)
{
    if (!quotas_are_due(&api->quotas)) return;
    struct connection *connection;
    uint64_t now_ns = api->begun_ns = uv_hrtime();
    while (now_ns - api->begun_ns < api->options.iteration_ns_max && (connection = quotas_next(&api->quotas)) != NULL) {
        bool good = reading_catch_up(connection);
        quota_enqueue(connection, QUEUE_NONE); /* connection_flush() may queue the connection again */
        if (!good || !connection_flush(connection))
            api_connection_close(connection);
        else if (connection->unread && !in_is_full(connection))
            connection_touch(connection);
        else if (connection_is_idle(connection))
            quota_enqueue(connection, QUEUE_IDLE);
        uint64_t before_ns = now_ns;
        now_ns = uv_hrtime();
        quota_charge(&api->quotas, connection->quota, (int64_t)(now_ns - before_ns));
    }
}

/* ---- accepting ---- */

/* GOAWAY tells the client that a call which is on its way was not begun. */
void connection_evict(struct connection *connection)
{
    connection->api->counters.replaced++;
    if (connection->grpc != NULL) {
        grpc_conn_drain(connection->grpc);
        (void)connection_flush(connection);
    }
    api_connection_close(connection);
}

/* A connection that is closed at once cannot be told why, so the log tells the operator. */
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
    struct connection *idle = is_over_quota ? TAILQ_FIRST(&connection->quota->idle) : TAILQ_FIRST(&api->quotas.idle);
    if (idle != NULL)
        connection_evict(idle);
    else if (is_over_quota)
        connection_log_refusal(api, quota_refusal(connection, QUOTA_CONNECTIONS).text);
    else
        connection_log_refusal(api, "a connection is refused, because all are in use; raise limits.connections");
    return idle != NULL;
}

/* Accept the connection, and fill its `address`, `host` and `network`. */
static bool connection_accept(struct connection *connection, uv_stream_t *listener)
{
    struct sockaddr_storage address;
    int bytes = sizeof address;
    if (uv_accept(listener, (uv_stream_t *)&connection->tcp) != 0) return false;
    if (uv_tcp_getpeername(&connection->tcp, (struct sockaddr *)&address, &bytes) != 0) return false;
    if (uv_ip_name((struct sockaddr *)&address, connection->host, sizeof connection->host) != 0) return false;
    connection->network = tcp_network_of(tcp_host_of((struct sockaddr *)&address));
    bool is_v6 = address.ss_family == AF_INET6;
    uint16_t port = is_v6 ? ((struct sockaddr_in6 *)&address)->sin6_port : ((struct sockaddr_in *)&address)->sin_port;
    snprintf(connection->address, sizeof connection->address, is_v6 ? "[%s]:%d" : "%s:%d", connection->host,
             ntohs(port));
    return true;
}

static bool connection_accept_client(struct connection *connection, uv_stream_t *listener)
{
    char network[INET6_ADDRSTRLEN];
    if (!connection_accept(connection, listener)) return false;
    if (IN6_IS_ADDR_V4MAPPED(&connection->network))
        strcpy(network, connection->host);
    else
        (void)uv_inet_ntop(AF_INET6, &connection->network, network, sizeof network);
    if (!quota_join(connection, network, QUOTA_OF_UNIDENTIFIED)) return false;
    unidentified_add(connection);
    connection->api->counters.accepted++;
    return true;
}

/* O6: the oldest connection is closed to make space, busy or not, so that nobody keeps a probe out by holding
 * connections. A host, or an IPv6 /64, with more than a quarter of the connections replaces its own. */
static bool connection_accept_monitor(struct connection *connection, uv_stream_t *listener)
{
    struct api *api = connection->api;
    connection->kind = CONNECTION_HTTP1;
    quota_join_monitor(connection);
    TAILQ_INSERT_TAIL(&api->monitors, connection, monitor_link);
    if (!connection_accept(connection, listener)) return false;
    if (connection->quota->used[QUOTA_CONNECTIONS] <= API_MONITOR_CONNECTIONS_MAX) return true;
    struct connection *oldest_own = NULL;
    unsigned own = 0;
    for (struct connection *c = TAILQ_FIRST(&api->monitors); c != connection; c = TAILQ_NEXT(c, monitor_link))
        if (IN6_ARE_ADDR_EQUAL(&c->network, &connection->network) && own++ == 0) oldest_own = c;
    api_connection_close(own > API_MONITOR_CONNECTIONS_MAX / 4 ? oldest_own : TAILQ_FIRST(&api->monitors));
    return true;
}

/* U8: the kernel names the client's user. Root could become the node's user anyway. Other users get no place. */
static bool connection_accept_own(struct connection *connection, uv_stream_t *listener)
{
    struct ucred client;
    uv_os_fd_t fd;
    connection->kind = CONNECTION_SNIFFING;
    if (uv_accept(listener, (uv_stream_t *)&connection->tcp) != 0 ||
        uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0 || !fds_peer_read(fd, &client) ||
        (client.uid != geteuid() && client.uid != 0))
        return false;
    snprintf(connection->address, sizeof connection->address, "user %u, process %d", client.uid, client.pid);
    strcpy(connection->host, "unix");
    return quota_join(connection, connection->host, QUOTA_OF_UNIDENTIFIED) && connection_admit(connection, NULL);
}

static const struct {
    const char *name;
    bool (*accept)(struct connection *connection, uv_stream_t *listener); /* false: close the connection */
} port_kinds[PORTS] = {
    [PORT_CLIENT] = {"client", connection_accept_client},
    [PORT_MONITOR] = {"monitor", connection_accept_monitor},
    [PORT_OWN] = {"client", connection_accept_own},
};

static void on_connection(uv_stream_t *listener, int status)
{
    struct api *api = listener->data;
    enum port_kind port = PORT_CLIENT;
    while (listener != (uv_stream_t *)&api->ports[port].listener) port++;
    if (status != 0 || api->stopping) return;
    /* libuv offers a connection once and waits for uv_accept(). Without time or memory for the connection now,
     * api_flush() accepts it later. */
    bool may_take = api->node != NULL && !iteration_is_over(api);
    struct connection *connection = may_take ? calloc(1, sizeof *connection) : NULL;
    api->ports[port].offered = connection == NULL;
    if (connection == NULL) return;
    connection->port = port;
    connection->api = api;
    uv_tcp_init(api->options.loop, &connection->tcp);
    api->handles++;
    connection->tcp.data = connection;
    connection->budget = (struct pool_budget){.pool = &api->pool, .bytes_max = API_POOL_BYTES_MAX};
    connection->held =
        (struct pool_budget){.pool = &api->pool, .bytes_max = 2 * (size_t)api->options.grpc_message_bytes_max};
    connection->answers = (struct pool_budget){.pool = &api->pool, .bytes_max = API_CONN_ANSWER_BYTES_MAX};
    connection->active_ns = connection->moved_ns = api_now_ns(api);
    LIST_INSERT_HEAD(&api->connections, connection, link);
    if (!port_kinds[port].accept(connection, listener)) {
        api_connection_close(connection);
        return;
    }
    uv_tcp_nodelay(&connection->tcp, 1);
    uv_tcp_keepalive(&connection->tcp, 1, KEEPALIVE_SECONDS);
    if (uv_read_start((uv_stream_t *)&connection->tcp, on_read_buffer, on_read) != 0) api_connection_close(connection);
}

/* Accept the connections for which on_connection() had no time. Returns whether a connection still waits. */
static bool ports_catch_up(struct api *api)
{
    bool offered = false;
    for (struct port *port = api->ports; port < api->ports + PORTS && !api->stopping; port++) {
        api->begun_ns = 0;
        if (port->offered) on_connection((uv_stream_t *)&port->listener, 0);
        offered |= port->offered;
    }
    return offered;
}

/* ---- time ---- */

static bool is_deaf(struct connection *connection, uint64_t now_ns)
{
    if (!has_output(connection)) {
        connection->moved_ns = now_ns;
        return false;
    }
    if (connection->writing) {
        size_t left = uv_stream_get_write_queue_size((uv_stream_t *)&connection->tcp);
        if (left != connection->write_left) connection->moved_ns = now_ns;
        connection->write_left = left;
    }
    return now_ns - connection->moved_ns > connection->api->options.stall_ns_max;
}

static void look_at(struct connection *connection, uint64_t now_ns)
{
    struct api *api = connection->api;
    uint64_t quiet_ns = now_ns - connection->active_ns;
    bool may_call = admission_permissions(connection) != 0 && !connection->last_answer;
    uint64_t idle_ns_max = may_call ? api->options.idle_ns_max : api->options.silence_ns_max;
    if (is_deaf(connection, now_ns)) {
        api->counters.closed_deaf++;
        api_connection_close(connection);
    } else if (connection->http_call != NULL && !in_is_full(connection)) {
        connection->active_ns = now_ns; /* with full input, the client's end would go unnoticed */
    } else if (connection->awaited_ns != 0) {
        connection_touch(connection);
    } else if (connection->kind != CONNECTION_GRPC) {
        bool is_between_calls = connection->has_called && in_count(connection) == 0;
        if (quiet_ns <= (is_between_calls ? idle_ns_max : api->options.silence_ns_max)) return;
        api->counters.closed_silent++;
        api_connection_close(connection);
    } else if (grpc_conn_call_count(connection->grpc) > 0) {
        connection->active_ns = now_ns;
        grpc_conn_second(connection->grpc);
    } else if (quiet_ns > idle_ns_max && !connection->drained) {
        api->counters.closed_idle++;
        connection->drained = true;
        grpc_conn_drain(connection->grpc); /* no call is open, so the connection closes when GOAWAY is sent */
        connection_touch(connection);
    } else if (quiet_ns > idle_ns_max + api->options.silence_ns_max) {
        api_connection_close(connection); /* headers that never end would keep the codec waiting */
    }
}

/* Z7: age the free lists, and give free memory back to the system after a peak. free() alone returns only the end of
 * the heap. Call once a second. */
static void api_memory_return(struct api *api)
{
    struct pool *pool = &api->pool, *monitor = &api->quotas.monitor.memory;
    size_t others = (size_t)(api->connection_count + api->unidentified.slots_used) * CONNECTION_HEAP_BYTES;
    size_t bytes = others + pool->bytes + monitor->bytes;
    api->heap_peak_bytes = MAX(api->heap_peak_bytes, others + pool->peak_bytes + monitor->peak_bytes);
    pool_age(pool);
    pool_age(monitor);
    if (api->heap_peak_bytes - bytes < TRIM_BYTES_MIN) return;
    api->heap_peak_bytes = bytes;
    (void)malloc_trim(0);
}

static void on_tick(uv_timer_t *timer)
{
    struct api *api = timer->data;
    uint64_t now_ns = api_now_ns(api);
    service_tick(api, now_ns);
    calls_retry(api);
    api->watchers.tick_ns = now_ns;
    api->changed |= !LIST_EMPTY(&api->watches); /* a leader may become writable without a change of role */
    pool_release(&api->pool, RELEASE_BYTES_PER_TICK);
    pool_release(&api->quotas.monitor.memory, RELEASE_BYTES_PER_TICK);
    if (now_ns - api->scanned_ns < (uint64_t)SCAN_MS * API_MS) return;
    api->scanned_ns = now_ns;
    api_memory_return(api);
    admission_warn(api);
    audit_second(&api->audit);
    for (struct connection *next, *c = LIST_FIRST(&api->connections); c != NULL; c = next) {
        next = LIST_NEXT(c, link);
        if (admission_review(c))
            look_at(c, now_ns);
        else
            api_connection_close(c);
    }
}

/* ---- callbacks of the node: record outcomes and queue the answers ---- */

static struct work *work_of(struct api *api, uint64_t tag)
{
    lk_assert(tag < api->work_count);
    lk_assert(api->works[tag].kind != WORK_FREE);
    return &api->works[tag];
}

/* Free the work of a unary call. Returns the call that waits for the answer; NULL: the call has ended. */
static struct call *work_conclude(struct api *api, uint64_t tag)
{
    struct call *call = work_of(api, tag)->call;
    if (call != NULL) call->work = WORK_NONE;
    work_free(api, (uint32_t)tag);
    return call;
}

static void on_proposed(void *api, uint64_t tag, const struct reply *outcome)
{
    enum work_kind kind = work_of(api, tag)->kind;
    if (kind == WORK_BATCH) {
        stream_answered(api, (uint32_t)tag, outcome);
        return;
    }
    struct call *call = work_of(api, tag)->call;
    if (call != NULL && kind == WORK_CALL) service_call_expect(call, (uint32_t)tag);
    call = work_conclude(api, tag);
    if (call != NULL && kind == WORK_SESSION) session_answered(call, outcome);
    if (call != NULL && kind == WORK_REWIND) rewind_answered(call, outcome);
    if (call != NULL && kind == WORK_PROPOSE) propose_answered(call, outcome);
    if (call != NULL && kind == WORK_CALL) service_call_applied(call, outcome);
}

static void on_queried(void *api, uint64_t tag, const struct reply *answer)
{
    enum work_kind kind = work_of(api, tag)->kind;
    struct call *call = work_conclude(api, tag);
    if (call != NULL && kind == WORK_QUERY) query_answered(call, answer);
    if (call != NULL && kind == WORK_STEP) service_call_stepped(call, answer);
    if (call != NULL && kind == WORK_REPLY) waiter_answered(call, answer);
}

static void on_query_chunk(void *api, uint64_t tag, const struct reply *answer)
{
    const struct work *work = work_of(api, tag);
    if (work->call != NULL && work->kind == WORK_STEP) service_call_chunk_came(work->call, answer);
}

static void on_transferred(void *api, uint64_t tag, int error)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) transfer_answered(call, error);
}

static void on_member_changed(void *api, uint64_t tag, const struct node_change_result *result)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) change_answered(call, result);
}

static void on_backup_answered(void *api, uint64_t tag, int error, const struct backup_answer *answer)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) backup_call_answered(call, error, answer);
}

static void on_changed(void *context)
{
    struct api *api = context;
    api->changed = true;
}

struct node_owner api_node_owner(struct api *api)
{
    return (struct node_owner){.context = api,
                               .proposed = on_proposed,
                               .queried = on_queried,
                               .query_chunk = on_query_chunk,
                               .transferred = on_transferred,
                               .member_changed = on_member_changed,
                               .backup_answered = on_backup_answered,
                               .changed = on_changed,
                               .warnings = admission_warnings};
}

/* ---- open, iteration, stop, close ---- */

static void on_api_handle_closed(uv_handle_t *handle)
{
    api_handle_closed(handle->data);
}

/* O6: the kernel keeps a connection until its first bytes have come, so a probe gets its place together with its request. */
static void listener_await_requests(uv_tcp_t *listener)
{
    uv_os_fd_t fd;
    if (uv_fileno((uv_handle_t *)listener, &fd) == 0)
        (void)setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &(int){MONITOR_DEFER_SECONDS}, sizeof(int));
}

static int bind_to(struct api *api, enum port_kind kind, const char *address, char *why, size_t why_capacity)
{
    const char *name = port_kinds[kind].name;
    uv_tcp_t *listener = &api->ports[kind].listener;
    char host[256], port[8];
    struct addrinfo *found = NULL;
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE | AI_NUMERICSERV};
    if (!tcp_address_split(address, host, port))
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "%s address %s: not HOST:PORT; write it like 127.0.0.1:7401", name, address);
    int error = getaddrinfo(host, port, &hints, &found);
    if (error != 0) /* EIO: the name service may be late, so a service manager should try again */
        return text_fail(LOCKSTEP_EIO, why, why_capacity,
                         "%s address %s: cannot resolve it: %s; write listen_%s with an address of this host", name,
                         address, gai_strerror(error), name);
    api->ports[kind].is_loopback = tcp_address_is_loopback(address);
    int rc = uv_tcp_bind(listener, found->ai_addr, 0);
    freeaddrinfo(found);
    if (rc == 0) rc = uv_listen((uv_stream_t *)listener, BACKLOG, on_connection);
    if (rc == 0 && kind == PORT_MONITOR) listener_await_requests(listener);
    if (rc == 0) return 0;
    (void)snprintf(why, why_capacity, "%s address %s: cannot listen: %s; ", name, address, uv_strerror(rc));
    if (rc == UV_EADDRINUSE)
        text_append(why, why_capacity, "end the process that has it, or give this node another port");
    else
        text_append(why, why_capacity, "write listen_%s with an address of this host", name);
    return rc == UV_EADDRINUSE ? LOCKSTEP_EEXIST : LOCKSTEP_EIO;
}

static int bind_own_socket(struct api *api, char *why, size_t why_capacity)
{
    uv_tcp_t *listener = &api->ports[PORT_OWN].listener;
    uv_os_fd_t tcp_fd = -1;
    (void)uv_fileno((uv_handle_t *)&api->ports[PORT_CLIENT].listener, &tcp_fd);
    int fd = own_socket_bind(tcp_fd);
    int rc = fd >= 0 ? uv_tcp_open(listener, fd) : uv_translate_sys_error(errno);
    if (rc == 0) rc = uv_listen((uv_stream_t *)listener, BACKLOG, on_connection);
    if (rc == 0) return 0;
    return text_fail(rc == UV_EADDRINUSE ? LOCKSTEP_EEXIST : LOCKSTEP_EIO, why, why_capacity,
                     "client address %s: cannot listen on its Unix socket: %s; 'ss -xlp | grep lockstep/client' shows "
                     "which process has the socket",
                     api->options.listen, uv_strerror(rc));
}

static void defaults(struct api_options *options)
{
    const uint64_t second_ns = 1000 * (uint64_t)API_MS;
    if (options->silence_ns_max == 0) options->silence_ns_max = 10 * second_ns;
    if (options->handshake_ns_max == 0) options->handshake_ns_max = 3 * second_ns;
    if (options->idle_ns_max == 0) options->idle_ns_max = 900 * second_ns;
    if (options->stall_ns_max == 0) options->stall_ns_max = 30 * second_ns;
    if (options->http_body_bytes_max == 0) options->http_body_bytes_max = 4 << 20;
    if (options->quota_percent == 0) options->quota_percent = 100;
    if (options->iteration_ns_max == 0) options->iteration_ns_max = 2 * API_MS;
}

int api_open(const struct api_options *options, struct api **ret, char *why, size_t why_capacity)
{
    struct api *api = calloc(1, sizeof *api);
    if (api == NULL) return LOCKSTEP_ENOMEM;
    api->options = *options;
    defaults(&api->options);
    TAILQ_INIT(&api->watchers.queues[false]);
    TAILQ_INIT(&api->watchers.queues[true]);
    unidentified_open(&api->unidentified);
    TAILQ_INIT(&api->monitors);
    TAILQ_INIT(&api->waiting);
    TAILQ_INIT(&api->service_calls.ready);
    TAILQ_INIT(&api->service_calls.delayed);
    TAILQ_INIT(&api->waiters.ready);
    TAILQ_INIT(&api->waiters.delayed);
    buffer_open(&api->service_calls.query, API_POOL_BYTES_MAX);
    buffer_open(&api->service_calls.status, API_POOL_BYTES_MAX);
    buffer_open(&api->http_call_text, api->options.http_body_bytes_max);
    audit_open(api);
    pool_open(&api->pool, API_POOL_BYTES_MAX);
    api->work_count = options->proposals_max + options->queries_max +
                      3; /* and a transfer, a change of members, and a repetition of either */
    api->works = calloc(api->work_count, sizeof *api->works);
    if (api->works == NULL || !arena_open(&api->unpack, API_UNPACK_BYTES_MAX)) {
        free(api->works);
        free(api);
        return LOCKSTEP_ENOMEM;
    }
    for (uint32_t i = 0; i < api->work_count; i++)
        api->works[i].next_free = i + 1 < api->work_count ? i + 1 : WORK_NONE;
    for (struct port *port = api->ports; port < api->ports + PORTS; port++) {
        uv_tcp_init(options->loop, &port->listener); /* cannot fail: no socket is created yet */
        port->listener.data = api;
    }
    uv_timer_init(options->loop, &api->tick);
    uv_idle_init(options->loop, &api->busy);
    api->tick.data = api->busy.data = api;
    api->handles = PORTS + 2;
    int rc = bind_to(api, PORT_CLIENT, options->listen, why, why_capacity);
    if (rc == 0) rc = bind_own_socket(api, why, why_capacity);
    if (rc == 0 && options->listen_monitor != NULL)
        rc = bind_to(api, PORT_MONITOR, options->listen_monitor, why, why_capacity);
    if (rc != 0) {
        api_close(api);
        return rc;
    }
    *ret = api;
    return 0;
}

void api_attach(struct api *api, struct node *node)
{
    lk_assert(api->node == NULL);
    api->node = node;
    quotas_open(api);
    uv_timer_start(&api->tick, on_tick, API_TICK_MS, API_TICK_MS);
}

/* An active idle handle keeps the loop from sleeping; nothing else is to do. */
static void on_busy(uv_idle_t *busy)
{
    (void)busy;
}

void api_flush(struct api *api)
{
    if (api->node == NULL) return;
    stream_propose_waiting(api);
    watchers_serve(api);
    if (api->changed) {
        api->changed = false;
        health_tell(api);
        calls_retry(api);
    }
    service_calls_serve(api);
    bool waiters_wait = waiters_serve(api);
    connections_serve(api);
    bool offered = ports_catch_up(api);
    api->begun_ns = 0; /* the next read starts the time for reading */
    unidentified_assign_slots(api);
    if (quotas_are_due(&api->quotas) || watchers_are_due(api) || waiters_wait || offered ||
        !TAILQ_EMPTY(&api->service_calls.ready))
        uv_idle_start(&api->busy, on_busy);
    else
        uv_idle_stop(&api->busy);
}

void api_stop(struct api *api)
{
    if (api->stopping) return;
    api->stopping = true;
    api->watchers.epoch++;
    api->changed = true; /* tell watchers that this node stops serving */
    for (struct port *port = api->ports; port < api->ports + PORTS; port++)
        uv_close((uv_handle_t *)&port->listener, on_api_handle_closed);
    /* Nobody on the monitor port may delay the stop. */
    while (!TAILQ_EMPTY(&api->monitors)) api_connection_close(TAILQ_FIRST(&api->monitors));
    for (struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link)) {
        if (c->grpc != NULL) grpc_conn_drain(c->grpc);
        c->drained = true;
        connection_touch(c);
    }
}

uint32_t api_connection_count(const struct api *api)
{
    return api->connection_count;
}

bool api_drained(const struct api *api)
{
    if (api->works_waiting > 0 || api->waiters.count > 0 || quotas_are_due(&api->quotas)) return false;
    if (uv_is_active((const uv_handle_t *)&api->busy)) return false; /* api_flush() has left work */
    for (const struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link))
        if (has_output(c)) return false;
    return true;
}

void api_close(struct api *api)
{
    if (api == NULL || api->closing) return;
    api_stop(api);
    api->closing = true;
    while (!LIST_EMPTY(&api->connections)) api_connection_close(LIST_FIRST(&api->connections));
    json_thread_close(api->json);
    audit_second(&api->audit); /* writes the last count of omitted refusals */
    uv_close((uv_handle_t *)&api->tick, on_api_handle_closed);
    uv_close((uv_handle_t *)&api->busy, on_api_handle_closed);
}
