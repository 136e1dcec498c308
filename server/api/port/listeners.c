/* SPDX-License-Identifier: Apache-2.0 */
/* listeners.c - binds the ports, and accepts their connections. Thread: loop.
 *
 * There are up to three listeners. The client port serves the whole API over TCP. A Unix socket serves the same API
 * to the node's own user and root. The optional monitor port serves only the dashboard, the metrics and the probes.
 * They differ in how a new connection is authenticated and counted; connection.c handles everything after that. */
#include <errno.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/dial.h"
#include "base/fds.h"
#include "base/text.h"
#include "base/users/own_socket.h"
#include "server/api/port/port.h"
#include "transport/tcp/tcp.h"

enum { BACKLOG = 4096, KEEPALIVE_SECONDS = 60, MONITOR_DEFER_SECONDS = 3 };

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

/* Accept a connection on the client port. The client is not known yet, so the connection starts as unidentified
 * (F11). */
static bool connection_accept_client(struct connection *connection, uv_stream_t *listener)
{
    char network[INET6_ADDRSTRLEN];
    uv_os_fd_t fd;
    if (!connection_accept(connection, listener) || uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0) return false;

    /* If the kernel cannot be asked now, make the client connect again, instead of denying all of its calls. */
    connection->pass.user = local_users_check(connection->api->options.users, fd);
    if (connection->pass.user.kind == LOCAL_USER_UNKNOWN) return false;

    /* Group IPv6 connections by /64, because a single host can use any address in that range. */
    if (IN6_IS_ADDR_V4MAPPED(&connection->network))
        strcpy(network, connection->host);
    else
        (void)uv_inet_ntop(AF_INET6, &connection->network, network, sizeof network);

    if (!quota_join(connection, network, QUOTA_OF_UNIDENTIFIED)) return false;
    unidentified_add(connection);
    connection->api->counters.accepted++;
    return true;
}

/* Accept a connection on the monitor port. If the port is full, close the oldest connection, busy or not, so that
 * nobody can block probes by holding connections open. A host or IPv6 /64 with more than a quarter of the
 * connections loses one of its own instead, so that a flood does not interrupt other hosts' scrapes. */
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
    for (struct connection *c = TAILQ_FIRST(&api->monitors); c != connection; c = TAILQ_NEXT(c, monitor_link)) {
        if (!IN6_ARE_ADDR_EQUAL(&c->network, &connection->network)) continue;
        if (oldest_own == NULL) oldest_own = c;
        own++;
    }

    api_connection_close(own > API_MONITOR_CONNECTIONS_MAX / 4 ? oldest_own : TAILQ_FIRST(&api->monitors));
    return true;
}

/* Accept only the node's own user, as reported by the kernel, and root, which could become that user anyway (U8). */
static bool connection_accept_own(struct connection *connection, uv_stream_t *listener)
{
    struct ucred client;
    uv_os_fd_t fd;
    connection->kind = CONNECTION_SNIFFING;

    if (uv_accept(listener, (uv_stream_t *)&connection->tcp) != 0) return false;
    if (uv_fileno((uv_handle_t *)&connection->tcp, &fd) != 0 || !fds_peer_read(fd, &client)) return false;
    if (client.uid != geteuid() && client.uid != 0) return false;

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
    bool may_take = api->node != NULL && !api_iteration_is_over(api);
    struct connection *connection = may_take ? calloc(1, sizeof *connection) : NULL;
    api->ports[port].offered = connection == NULL;
    if (connection == NULL) return;

    connection->port = port;
    connection->api = api;
    uv_tcp_init(api->options.loop, &connection->tcp);
    api->handles++;
    connection->tcp.data = connection;

    connection->budget = (struct pool_budget){.pool = &api->pool, .bytes_max = API_POOL_BYTES_MAX};
    connection->http_reader.budget = &connection->budget;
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
    if (!connection_begin_reading(connection)) api_connection_close(connection);
}

bool ports_catch_up(struct api *api)
{
    bool offered = false;
    for (struct port *port = api->ports; port < api->ports + PORTS && !api->stopping; port++) {
        /* Reset the time budget, so that even an overloaded node accepts one connection per port and iteration. */
        api->begun_ns = 0;
        if (port->offered) on_connection((uv_stream_t *)&port->listener, 0);
        offered |= port->offered;
    }
    return offered;
}

/* Accept connections only once their first bytes have arrived, so that a probe is not evicted before sending the
 * request. */
static void listener_await_requests(uv_tcp_t *listener)
{
    uv_os_fd_t fd;
    if (uv_fileno((uv_handle_t *)listener, &fd) == 0)
        (void)setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &(int){MONITOR_DEFER_SECONDS}, sizeof(int));
}

/* Resolve the address, which may block, and start listening. Errors are those of api_open(). */
static int listener_bind(struct api *api, enum port_kind kind, const char *address, char *why, size_t why_capacity)
{
    const char *name = port_kinds[kind].name;
    uv_tcp_t *listener = &api->ports[kind].listener;
    char host[256], port[8];
    struct addrinfo *found = NULL;
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE | AI_NUMERICSERV};

    if (!dial_address_split(address, host, port))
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
        text_append(why, why_capacity, "stop the process that uses it, or give this node another port");
    else
        text_append(why, why_capacity, "write listen_%s with an address of this host", name);
    return rc == UV_EADDRINUSE ? LOCKSTEP_EEXIST : LOCKSTEP_EIO;
}

/* Listen on the Unix socket. The socket's name derives from the client port's address, so that port must be bound
 * first. */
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

int ports_bind(struct api *api, char *why, size_t why_capacity)
{
    int rc = listener_bind(api, PORT_CLIENT, api->options.listen, why, why_capacity);
    if (rc == 0) rc = bind_own_socket(api, why, why_capacity);
    if (rc == 0 && api->options.listen_monitor != NULL)
        rc = listener_bind(api, PORT_MONITOR, api->options.listen_monitor, why, why_capacity);
    return rc;
}
