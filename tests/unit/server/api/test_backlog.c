/* SPDX-License-Identifier: Apache-2.0 */
/* test_backlog.c - stalled clients lose their connections when memory is short, and other clients are served. */
#include <errno.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/port/port.h"
#include "tests/unit/server/api/rig.h"

#define QUERY_HEAD "POST /v1/query HTTP/1.1\r\nHost: localhost\r\n"
#define LAST_QUERY QUERY_HEAD "Connection: close\r\nContent-Length: 1\r\n\r\nq"

enum { MEMORY_BYTES = 8 << 20, REPLY_BYTES = 500000, STALLED = 40 };

static struct rig rig;
static uint8_t zeros[REPLY_BYTES];

static void open_with_quota(uint32_t percent)
{
    rig_init(&rig);
    rig.options.clients_bytes_max = MEMORY_BYTES;
    rig.options.quota_percent = percent;
    rig.node.options.ring_bytes = 64 << 20;
    rig_open(&rig);
    rig.node.auto_answer = true;
    rig.node.reply = zeros;
    rig.node.reply_bytes = REPLY_BYTES;
}

/* Send a request with a part of its body, and read nothing. Returns the socket. */
static int send_and_stall(const char *request, size_t body_bytes)
{
    const int fd = rig_connect(&rig);
    ck_assert_int_eq(send(fd, request, strlen(request), 0), (ssize_t)strlen(request));

    for (; body_bytes > 0; rig_settle(&rig)) {
        const ssize_t n = send(fd, zeros, body_bytes, MSG_NOSIGNAL);
        ck_assert(n > 0 || errno == EAGAIN);
        if (n > 0) body_bytes -= (size_t)n;
    }
    rig_settle(&rig);
    return fd;
}

/* Add what has arrived to *bytes. Returns whether the connection has ended. */
static bool receive_available(int fd, size_t *bytes)
{
    ssize_t n;
    while ((n = recv(fd, zeros, sizeof zeros, MSG_TRUNC)) > 0) *bytes += (size_t)n;
    return n == 0 || errno != EAGAIN;
}

static const struct client_call *query_start(struct client *client, unsigned index)
{
    return rig_request(client, index, rpc_path(RPC_QUERY), rig_wrap(RPC_QUERY, 0, slice_of("q")), 0, NULL);
}

static int query_status(struct client *client)
{
    const struct client_call *call = query_start(client, 0);

    RIG_IDLE_UNTIL(&rig, call->ends == 1);
    return call->status;
}

static const struct {
    const char *request;
    size_t body_bytes;
} stalls[] = {
    {QUERY_HEAD "Content-Length: 1\r\n\r\nq", 0},
    {LAST_QUERY, 0}, /* an orderly close would leave the reply in the kernel */
    {QUERY_HEAD "Content-Length: 400001\r\n\r\n", 400000},
};

TEST_LOOP(longest_stalled_connections_make_way_for_a_client_that_reads, 0, 3)
{
    int fds[STALLED];
    size_t received_bytes = 0;
    open_with_quota(100);
    struct client *reader = client_open(&rig, 0);

    for (int i = 0; i < STALLED; i++) {
        fds[i] = send_and_stall(stalls[_i].request, stalls[_i].body_bytes);
        rig_wait(&rig, 50);
        ck_assert_int_eq(query_status(reader), GRPC_OK);
    }

    ck_assert_uint_gt(rig.api->counters.closed_deaf, 0);
    RIG_IDLE_UNTIL(&rig, receive_available(fds[0], &received_bytes));
    ck_assert_uint_lt(received_bytes, REPLY_BYTES);
    for (int i = 0; i < STALLED; i++) close(fds[i]);
    rig_close(&rig);
}

TEST(slow_client_gets_its_last_reply_while_there_is_memory)
{
    size_t received_bytes = 0;
    open_with_quota(100);
    const int fd = send_and_stall(LAST_QUERY, 0);
    rig_wait(&rig, 5000);

    RIG_IDLE_UNTIL(&rig, receive_available(fd, &received_bytes));
    ck_assert_uint_gt(received_bytes, REPLY_BYTES);
    RIG_RUN_UNTIL(&rig, api_connection_count(rig.api) == 0);
    ck_assert_uint_eq(rig.api->backlogs.socket_bytes, 0);
    close(fd);
    rig_close(&rig);
}

TEST(large_messages_leave_memory_for_small_calls)
{
    open_with_quota(100);
    struct pool_budget budget = {.pool = &rig.api->pool, .bytes_max = MEMORY_BYTES};

    ck_assert_ptr_null(pool_take(&budget, MEMORY_BYTES / 8 * 7));
    rig_close(&rig);
}

TEST(stalled_connection_makes_way_for_other_connections_of_its_client)
{
    open_with_quota(25);
    struct client *reader = client_open(&rig, 0), *stalled = client_open(&rig, 1);
    stalled->deaf = true;
    rig.node.reply_bytes = 200000;
    for (unsigned i = 0; i < STALLED; i++) {
        (void)query_start(stalled, i);
        rig_settle(&rig);
    }
    ck_assert_int_eq(query_status(reader), GRPC_RESOURCE_EXHAUSTED);

    rig_wait(&rig, 3000);
    ck_assert_int_eq(query_status(reader), GRPC_OK);
    rig_close(&rig);
}

/* The kernel delays its ACKs in real time. A late one would count as progress at any time on the test's clock. */
static bool is_acknowledged(struct connection *connection)
{
    struct tcp_info info;
    uv_os_fd_t fd;

    ck_assert_int_eq(uv_fileno((uv_handle_t *)&connection->tcp, &fd), 0);
    ck_assert_int_eq(getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}), 0);
    return info.tcpi_unacked == 0;
}

TEST(stalled_connection_makes_way_at_the_connection_limit)
{
    open_with_quota(100);
    rig.api->options.connections_max = 1;
    const int fd = send_and_stall(stalls[0].request, 0);
    RIG_IDLE_UNTIL(&rig, is_acknowledged(LIST_FIRST(&rig.api->connections)));
    rig_wait(&rig, 3000);

    ck_assert_int_eq(query_status(client_open(&rig, 0)), GRPC_OK);
    ck_assert_uint_eq(rig.api->counters.closed_deaf, 1);
    close(fd);
    rig_close(&rig);
}

TEST(short_pause_does_not_cost_a_client_its_place)
{
    open_with_quota(100);
    const int fd = send_and_stall(stalls[2].request, stalls[2].body_bytes);
    rig_wait(&rig, 300); /* one lost packet */

    ck_assert(!backlogs_evict_stalled(rig.api, NULL));
    close(fd);
    rig_close(&rig);
}
