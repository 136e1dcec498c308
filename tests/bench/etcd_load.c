/* SPDX-License-Identifier: Apache-2.0 */
/* etcd_load.c - the client of tests/bench/etcd. It speaks etcd's API in a closed loop, to etcd and to etcd-api alike.
 *
 *   bench_etcd put|range|list|watch PORT,... PREFIX KEYS VALUE_BYTES WIDTH CALLS MILLISECONDS
 *
 * WIDTH calls are in flight, and take turns among the keys and, in another order, the ports of 127.0.0.1.
 * With `watch`, WIDTH streams watch the
 * keys instead; one Put is in flight, and lasts until its last event has come. The program prints a line when it begins, and
 * its figures as JSON after CALLS calls, after MILLISECONDS, or after SIGTERM. A failed call ends the program. */
#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <time.h>

#include "base/histogram.h"
#include "lockstep/wire.h"
#include "proto/grpc_client.h"

enum { PORTS_MAX = 8, WIDTH_MAX = 4096, STREAMS_PER_CONNECTION = 100, CONNECTIONS_MAX = 64 };
enum { KEY_BYTES_MAX = 64, VALUE_BYTES_MAX = 1 << 20, IO_BYTES = 256 << 10, SILENCE_MS_MAX = 60000 };
enum { WATCH_CREATED = 3, WATCH_CANCELED = 4, WATCH_EVENTS = 11, RANGE_KVS = 2 };
enum mode { MODE_PUT, MODE_RANGE, MODE_LIST, MODE_WATCH, MODES };

static struct connection {
    int fd;
    bool is_blocked;
    struct grpc_client *codec;
    size_t out_at, out_end;
    uint8_t out[IO_BYTES];
} connections[CONNECTIONS_MAX];

static struct flight {
    uint64_t began_ns;
    uint64_t awaited; /* the end of the call, and its events */
} flights[WIDTH_MAX];

static enum mode mode;
static const char *prefix;
static uint64_t key_count, value_bytes, width, calls_max, end_ns;
static uint64_t port_count, connection_count, started, finished, watches_created;
static uint8_t *values; /* random bytes, twice as many as a value has */
static struct histogram latency;
static int epoll_fd;
static volatile sig_atomic_t is_stopped;

static uint64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

static void need(bool holds, const char *what)
{
    if (holds) return;
    fprintf(stderr, "bench_etcd: %s\n", what);
    exit(1);
}

static uint8_t *key_put(uint8_t *to, uint64_t number)
{
    char key[KEY_BYTES_MAX];
    return lockstep_wire_put_bytes(to, 1, key, (size_t)sprintf(key, "%.32s/%08" PRIu64, prefix, number % key_count));
}

static void flight_start(struct flight *flight)
{
    static uint8_t request[VALUE_BYTES_MAX + 4 * KEY_BYTES_MAX];
    uint64_t number = started, key = number % key_count;
    flight->began_ns = now_ns();
    if (number == calls_max || (number > 0 && (flight->began_ns >= end_ns || is_stopped))) return;
    started++;
    flight->awaited = 1 + (mode == MODE_WATCH ? width / key_count + (key < width % key_count) : 0);
    bool writes = mode == MODE_PUT || mode == MODE_WATCH;
    uint8_t *end = key_put(request, mode == MODE_LIST ? 0 : key);
    if (writes) end = lockstep_wire_put_bytes(end, 2, values + number * 7919 % VALUE_BYTES_MAX, value_bytes);
    if (mode == MODE_LIST) {
        char range_end[KEY_BYTES_MAX];
        end = lockstep_wire_put_bytes(end, 2, range_end, (size_t)sprintf(range_end, "%.32s0", prefix));
    }
    struct grpc_client_call *call;
    int rc = grpc_client_start(connections[(number + number / port_count) % port_count].codec,
                               writes ? "/etcdserverpb.KV/Put" : "/etcdserverpb.KV/Range", 0, NULL, 0, flight, &call);
    if (rc == 0) rc = grpc_client_message(call, request, (size_t)(end - request));
    need(rc == 0, lockstep_error_text(rc));
    grpc_client_half_close(call);
}

static void flight_advance(struct flight *flight)
{
    need(flight->awaited > 0, "an event has come that no Put has caused");
    if (--flight->awaited > 0) return;
    histogram_add(&latency, now_ns() - flight->began_ns, 1);
    finished++;
    flight_start(flight);
}

static void message_came(void *owner, struct grpc_client_call *call, const uint8_t *bytes, size_t count)
{
    (void)owner;
    bool is_watch = grpc_client_user(call) == NULL;
    uint64_t kvs = 0;
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        kvs += field.number == RANGE_KVS;
        if (!is_watch) continue;
        need(field.number != WATCH_CANCELED, "a watch was cancelled");
        watches_created += field.number == WATCH_CREATED;
        if (field.number == WATCH_EVENTS) flight_advance(&flights[0]);
    }
    if (mode == MODE_RANGE || mode == MODE_LIST) need(kvs == (mode == MODE_LIST ? key_count : 1), "keys are missing");
    grpc_client_consumed(call, count);
}

static void call_ended(void *owner, struct grpc_client_call *call, const struct grpc_client_result *result)
{
    (void)owner;
    if (result->status != GRPC_OK)
        fprintf(stderr, "%s: %.*s\n", grpc_status_name(result->status), (int)result->message.bytes, result->message.at);
    need(result->status == GRPC_OK && grpc_client_user(call) != NULL, "a call has failed");
    flight_advance(grpc_client_user(call));
}

static void connection_poll_for(struct connection *connection, int operation, bool is_blocked)
{
    struct epoll_event event = {.events = EPOLLIN | (is_blocked ? EPOLLOUT : 0u), .data.ptr = connection};
    need(epoll_ctl(epoll_fd, operation, connection->fd, &event) == 0, "epoll_ctl has failed");
    connection->is_blocked = is_blocked;
}

static void connection_open(struct pool *pool, uint16_t port)
{
    static const struct grpc_client_ops ops = {.call_message = message_came, .call_end = call_ended};
    static const struct grpc_client_limits limits = {.message_bytes_max = 500 << 20,
                                                     .call_window_bytes = 16 << 20,
                                                     .call_send_bytes_max = 8 << 20,
                                                     .messages_bytes_max = 1 << 30};
    const struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
    const int on = 1;
    struct connection *connection = &connections[connection_count++];
    connection->fd = socket(AF_INET, SOCK_STREAM, 0);
    need(connect(connection->fd, (const struct sockaddr *)&address, sizeof address) == 0, "a port cannot be reached");
    (void)setsockopt(connection->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    need(grpc_client_open(pool, &limits, &ops, NULL, "127.0.0.1", &connection->codec) == 0, "out of memory");
    connection_poll_for(connection, EPOLL_CTL_ADD, false);
}

static void connection_write(struct connection *connection)
{
    while (connection->out_at < connection->out_end || grpc_client_wants_write(connection->codec)) {
        if (connection->out_at == connection->out_end) {
            connection->out_at = 0;
            connection->out_end = grpc_client_send(connection->codec, connection->out, IO_BYTES);
            if (connection->out_end == 0) break;
        }
        ssize_t sent = send(connection->fd, connection->out + connection->out_at,
                            connection->out_end - connection->out_at, MSG_DONTWAIT | MSG_NOSIGNAL);
        need(sent > 0 || errno == EAGAIN, "a connection is broken");
        if (sent < 0) break;
        connection->out_at += (size_t)sent;
    }
    bool is_blocked = connection->out_at < connection->out_end;
    if (is_blocked != connection->is_blocked) connection_poll_for(connection, EPOLL_CTL_MOD, is_blocked);
}

static void connections_step(void)
{
    static uint8_t in[IO_BYTES];
    struct epoll_event events[CONNECTIONS_MAX];
    for (uint64_t i = 0; i < connection_count; i++) connection_write(&connections[i]);
    int count = epoll_wait(epoll_fd, events, CONNECTIONS_MAX, SILENCE_MS_MAX);
    need(count != 0, "the servers are silent");
    for (int i = 0; i < count; i++) {
        struct connection *connection = events[i].data.ptr;
        ssize_t received = recv(connection->fd, in, sizeof in, MSG_DONTWAIT);
        if (received < 0 && errno == EAGAIN) continue;
        need(received > 0 && grpc_client_receive(connection->codec, in, (size_t)received) == 0,
             "a connection is broken");
    }
}

/* The streams have connections of their own, after the connections for the calls. */
static void watch_open(uint64_t number)
{
    uint8_t create[2 * KEY_BYTES_MAX], request[3 * KEY_BYTES_MAX];
    uint8_t *end = lockstep_wire_put_bytes(request, 1, create, (size_t)(key_put(create, number) - create));
    struct grpc_client_call *call;
    int rc = grpc_client_start(connections[port_count + number % (connection_count - port_count)].codec,
                               "/etcdserverpb.Watch/Watch", 0, NULL, 0, NULL, &call);
    if (rc == 0) rc = grpc_client_message(call, request, (size_t)(end - request));
    need(rc == 0, lockstep_error_text(rc));
}

static void stop(int signal_number)
{
    (void)signal_number;
    is_stopped = true;
}

int main(int argc, char **argv)
{
    static const char *const modes[MODES] = {"put", "range", "list", "watch"};
    static struct pool pool;
    uint16_t ports[PORTS_MAX];
    need(argc == 9, "usage: put|range|list|watch PORT,... PREFIX KEYS VALUE_BYTES WIDTH CALLS MILLISECONDS");
    while (mode < MODES && strcmp(argv[1], modes[mode]) != 0) mode++;
    for (char *port; port_count < PORTS_MAX && (port = strsep(&argv[2], ",")) != NULL;)
        ports[port_count++] = (uint16_t)atoi(port);
    prefix = argv[3];
    key_count = strtoull(argv[4], NULL, 10);
    value_bytes = strtoull(argv[5], NULL, 10);
    width = strtoull(argv[6], NULL, 10);
    calls_max = strtoull(argv[7], NULL, 10);
    need(mode < MODES && key_count > 0 && value_bytes <= VALUE_BYTES_MAX && width <= WIDTH_MAX, "an argument is wrong");
    values = malloc(2 * VALUE_BYTES_MAX);
    need(values != NULL, "out of memory");
    for (size_t i = 0; i < 2 * VALUE_BYTES_MAX; i++) values[i] = (uint8_t)random();
    signal(SIGTERM, stop);
    setlinebuf(stdout);

    pool_open(&pool, (size_t)1 << 30);
    epoll_fd = epoll_create1(0);
    uint64_t watch_count = mode == MODE_WATCH ? width : 0;
    do
        for (uint64_t i = 0; i < port_count; i++) connection_open(&pool, ports[i]);
    while ((connection_count - port_count) * STREAMS_PER_CONNECTION < watch_count);
    for (uint64_t i = 0; i < connection_count; i++)
        while (!grpc_client_greeted(connections[i].codec)) connections_step();
    for (uint64_t i = 0; i < watch_count; i++) watch_open(i);
    while (watches_created < watch_count) connections_step();

    puts("begun");
    uint64_t began_ns = now_ns();
    end_ns = began_ns + strtoull(argv[8], NULL, 10) * 1000000;
    for (uint64_t i = 0; i < (mode == MODE_WATCH ? 1 : width); i++) flight_start(&flights[i]);
    while (finished < started) connections_step();
    printf("{\"calls\": %" PRIu64 ", \"ns\": %" PRIu64 ", \"p50_ns\": %" PRIu64 ", \"p99_ns\": %" PRIu64
           ", \"max_ns\": %" PRIu64 "}\n",
           finished, now_ns() - began_ns, histogram_quantile(&latency, 1, 2), histogram_quantile(&latency, 99, 100),
           (uint64_t)latency.max_ns);
    return 0;
}
