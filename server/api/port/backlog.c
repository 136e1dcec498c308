/* SPDX-License-Identifier: Apache-2.0 */
/* backlog.c - finds stalled connections, and closes them when memory is short. Thread: loop.
 *
 * A backlog is memory that only the client can free, by reading a reply or by completing a request. Much of that
 * memory is in the kernel's socket buffers, which count against the node's memory limit but are invisible to the
 * pool. Measuring a socket means asking the kernel how many bytes are buffered. This costs a system call, so it is
 * done only after enough traffic.
 *
 * A connection makes progress when another BACKLOG_STEP_BYTES have reached their receiver. Progress moves the
 * connection to the tail of the queue of backlogs, so the head has been stalled longest. Memory is "short" above
 * three quarters of the limit, and "exhausted" above the limit. */
#include "server/api/port/backlog.h"

#include <linux/sockios.h>
#include <sys/ioctl.h>

#include "server/api/port/port.h"

enum {
    /* The smallest amount of traffic that counts as progress, or is worth a measurement. With a lower threshold, a
     * client could hold on to a large backlog just by sending pings. */
    BACKLOG_STEP_BYTES = 16 << 10,
    /* A measurement costs a system call. So the sockets may hold this fraction of the memory without being measured. */
    BACKLOG_UNMEASURED_DIVISOR = 64,
    /* The time that a client gets for its next step while memory is short, but not exhausted. */
    BACKLOG_GRACE_NS = 100 * API_MS,
    /* The time that a client gets while the node has enough memory. This is long enough that a lost packet or a
     * garbage collection in the client is not mistaken for a stall. */
    BACKLOG_LONG_GRACE_NS = 1000 * API_MS,
};

/* Large messages leave the last eighth of the memory to small ones, so ordinary calls work during a flood. */
static void backlogs_reserve(struct api *api)
{
    api->pool.reserved_bytes = api->pool.bytes_max / 8 + api->backlogs.socket_bytes;
}

void backlogs_open(struct api *api)
{
    TAILQ_INIT(&api->backlogs.queue);
    backlogs_reserve(api);
}

/* Replace the connection's share of the total size of the socket buffers. */
static void backlog_charge(struct connection *connection, size_t send_bytes, size_t receive_bytes)
{
    struct backlogs *all = &connection->api->backlogs;
    struct backlog *backlog = &connection->backlog;

    all->socket_bytes -= backlog->send_bytes + backlog->receive_bytes;
    backlog->send_bytes = send_bytes >= BACKLOG_STEP_BYTES ? send_bytes : 0;
    backlog->receive_bytes = receive_bytes >= BACKLOG_STEP_BYTES ? receive_bytes : 0;
    all->socket_bytes += backlog->send_bytes + backlog->receive_bytes;
    backlogs_reserve(connection->api);
}

static void backlog_dequeue(struct connection *connection)
{
    if (connection->backlog.is_queued) TAILQ_REMOVE(&connection->api->backlogs.queue, connection, backlog.link);
    connection->backlog.is_queued = false;
}

static bool backlog_is_unmeasured(const struct backlog *backlog)
{
    return backlog->traffic_bytes - backlog->measured_bytes >= BACKLOG_STEP_BYTES;
}

static void backlog_mark_measured(struct connection *connection)
{
    struct backlog *backlog = &connection->backlog;

    connection->api->backlogs.unmeasured_bytes -= backlog->counted_bytes - backlog->measured_bytes;
    backlog->measured_bytes = backlog->counted_bytes = backlog->traffic_bytes;
}

/* Ask the kernel what the socket holds. A connection that has made progress leaves the queue. */
static void backlog_measure(struct connection *connection)
{
    struct backlog *backlog = &connection->backlog;
    int send_bytes = 0, receive_bytes = 0;
    uv_os_fd_t fd;
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0) return;

    (void)ioctl(fd, SIOCOUTQ, &send_bytes);

    /* Input piles up in the socket only while reading is paused. */
    if (connection->paused) (void)ioctl(fd, SIOCINQ, &receive_bytes);
    backlog_charge(connection, (size_t)send_bytes, (size_t)receive_bytes);
    backlog_mark_measured(connection);

    /* Filling the socket is no progress: only what the client has acknowledged counts. */
    const int64_t unwritten_bytes = (int64_t)uv_stream_get_write_queue_size((uv_stream_t *)&connection->tcp);
    const int64_t delivered_bytes = backlog->traffic_bytes - unwritten_bytes - send_bytes;
    if (delivered_bytes - backlog->delivered_bytes < BACKLOG_STEP_BYTES) return;

    backlog->delivered_bytes = delivered_bytes;
    backlog_dequeue(connection);
}

static bool backlog_exists(const struct connection *connection)
{
    if (connection->writing || connection->backlog.send_bytes > 0) return true;
    if (connection->grpc != NULL) return grpc_conn_awaits_client(connection->grpc);

    /* HTTP/1.1: a reply, a partial request, or requests that are pipelined after a running call. */
    return connection->http.bytes != NULL || connection->http_reader.message != NULL || connection->in != NULL;
}

void backlog_update(struct connection *connection)
{
    struct backlog *backlog = &connection->backlog;
    struct backlogs *all = &connection->api->backlogs;
    all->unmeasured_bytes += backlog->traffic_bytes - backlog->counted_bytes;
    backlog->counted_bytes = backlog->traffic_bytes;

    const size_t unmeasured_bytes_max = connection->api->pool.bytes_max / BACKLOG_UNMEASURED_DIVISOR;
    if (backlog_is_unmeasured(backlog) && (connection->writing || (size_t)all->unmeasured_bytes > unmeasured_bytes_max))
        backlog_measure(connection);

    if (!backlog_exists(connection)) {
        backlog_dequeue(connection);
    } else if (!backlog->is_queued) {
        backlog->is_queued = true;
        backlog->progress_ns = api_now_ns(connection->api);
        TAILQ_INSERT_TAIL(&connection->api->backlogs.queue, connection, backlog.link);
    }
}

void backlog_refresh(struct connection *connection)
{
    const struct backlog *backlog = &connection->backlog;
    const bool was_sending = backlog->send_bytes > 0;
    if (!backlog->is_queued && backlog->receive_bytes == 0 && !backlog_is_unmeasured(backlog)) return;

    backlog_measure(connection);
    backlog_update(connection);

    /* No event tells that a socket has drained. The connection may now be idle, or ready to close. */
    if (was_sending && backlog->send_bytes == 0) connection_touch(connection);
}

static bool backlog_is_recent(const struct connection *connection, uint64_t grace_ns)
{
    return api_now_ns(connection->api) - connection->backlog.progress_ns < grace_ns;
}

/* Whether the client is to blame for a lack of progress. A connection that is waiting to be served by this node is
 * not stalled. */
static bool backlog_is_stalled(const struct connection *connection, uint64_t grace_ns)
{
    const bool awaits_node = connection->queue == QUEUE_DIRTY && !connection->writing;

    return connection->backlog.is_queued && !awaits_node && !backlog_is_recent(connection, grace_ns);
}

bool backlog_starves_client(const struct connection *connection)
{
    return backlog_is_stalled(connection, BACKLOG_LONG_GRACE_NS) && !connection_has_memory(connection, 0);
}

void backlog_close(struct connection *connection)
{
    uv_os_fd_t fd;
    if (connection->backlog.send_bytes > 0 || backlog_is_unmeasured(&connection->backlog)) backlog_measure(connection);

    /* Reset the connection if output is still unsent. After an orderly close, the kernel would keep that data for
     * minutes, charged to our cgroup, so closing would free nothing. */
    const bool resets = connection->backlog.send_bytes > 0 && !connection->api->stopping;
    if (resets && uv_fileno((uv_handle_t *)&connection->tcp, &fd) == 0)
        (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));

    backlog_mark_measured(connection);
    backlog_charge(connection, 0, 0);
    backlog_dequeue(connection);
}

/* Close the connection, unless a last measurement shows progress. Returns true if closed. */
static bool backlog_evict(struct connection *connection)
{
    const int64_t delivered_bytes = connection->backlog.delivered_bytes;
    backlog_refresh(connection);
    if (!connection->backlog.is_queued || connection->backlog.delivered_bytes != delivered_bytes) return false;

    connection->api->counters.closed_deaf++;
    api_connection_close(connection);
    return true;
}

/* Whether the pool and the socket buffers together exceed `bytes`. Cached free blocks are released first, so that no
 * connection is closed because of unused memory. */
static bool backlogs_exceed(struct api *api, size_t bytes)
{
    const size_t socket_bytes = api->backlogs.socket_bytes;
    if (api->pool.bytes + socket_bytes <= bytes) return false;

    pool_make_space(&api->pool, bytes > socket_bytes ? bytes - socket_bytes : 0);
    return api->pool.bytes + socket_bytes > bytes;
}

void backlogs_shed(struct api *api)
{
    const size_t exhausted_bytes = api->pool.bytes_max;
    const size_t short_bytes = exhausted_bytes / 4 * 3;
    struct connection *next;

    for (struct connection *c = TAILQ_FIRST(&api->backlogs.queue); c != NULL && backlogs_exceed(api, short_bytes);
         c = next) {
        next = TAILQ_NEXT(c, backlog.link);

        /* While memory is only short, clients get a grace period. Once memory is exhausted, any backlog may be
         * evicted. */
        if (!backlogs_exceed(api, exhausted_bytes)) {
            if (backlog_is_recent(c, BACKLOG_GRACE_NS)) return; /* and so are all later ones */
            if (!backlog_is_stalled(c, BACKLOG_GRACE_NS)) continue;
        }

        (void)backlog_evict(c);
    }
}

bool backlogs_evict_stalled(struct api *api, const struct connection *newcomer)
{
    struct connection *next;

    for (struct connection *c = TAILQ_FIRST(&api->backlogs.queue);
         c != NULL && !backlog_is_recent(c, BACKLOG_LONG_GRACE_NS); c = next) {
        next = TAILQ_NEXT(c, backlog.link);

        /* Monitor connections and unidentified connections do not count towards the limit, so closing them would not
         * help. */
        const bool frees_place = c != newcomer && c->port != PORT_MONITOR && !c->quota->is_unidentified;
        if (frees_place && backlog_is_stalled(c, BACKLOG_LONG_GRACE_NS) && backlog_evict(c)) return true;
    }
    return false;
}
