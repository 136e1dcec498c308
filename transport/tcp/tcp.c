/* SPDX-License-Identifier: Apache-2.0 */
/* tcp.c - the transport that carries messages between nodes over TCP. Thread: loop.
 *
 * Two nodes have two connections, and each node sends only on the one that it dialled. dial.c manages the outgoing
 * connections, and accept.c the incoming ones. This file has what they share: the table of connections, one timer
 * for all deadlines, and the functions of transport.h.
 *
 * send() only queues a message, and flush() writes each peer's queue at the end of the loop iteration, so many
 * messages share a system call. Incoming bytes collect in a buffer for each peer until the node calls next().
 *
 * The sockets use uv_poll rather than uv_tcp, which would hide partial writes. Entries are written straight from the
 * ring, each partial write releases its part of the ring, and nothing is allocated for a message.
 *
 * Every wait is limited: an outgoing attempt by CONNECT_MS, an incoming handshake by HANDSHAKE_MS, unacknowledged
 * bytes by PROGRESS_MS, and an idle connection to a dead host by TCP keepalive.
 *
 * The P rules are in transport/README.md. Source: tcp(7); Raft thesis 10.2 (pipelining). */
#include "transport/tcp/tcp.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/dial.h"
#include "base/little.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "transport/tcp/internal.h"

enum {
    PROGRESS_MS = 3000, /* close a connection if sent bytes stay unacknowledged this long */
    KEEPALIVE_IDLE_S = 2,
    KEEPALIVE_INTERVAL_S = 1,
    KEEPALIVE_PROBES = 3,
    BACKLOG = 1024,
    SILENCE_S = 1,         /* how long the kernel holds back a connection that sends nothing */
    LOOK_MS = 250,         /* between checks of the certificates */
    GRACE_MS = 5000,       /* P4: nodes read new files at slightly different times, and a renewal needs a moment */
    COMPLAINTS_MS = 60000, /* the period in which a log line is not repeated */
};

static void tcp_connection_event(uv_poll_t *poll, int status, int events);

/* --- addresses --- */

bool tcp_address_is_any(const char *address)
{
    char host[256], port[8];
    struct in_addr four;
    struct in6_addr six;
    if (!dial_address_split(address, host, port)) return false;

    if (inet_aton(host, &four) != 0) return four.s_addr == htonl(INADDR_ANY);
    return inet_pton(AF_INET6, host, &six) == 1 && IN6_IS_ADDR_UNSPECIFIED(&six);
}

bool tcp_address_is_loopback(const char *address)
{
    char host[256], port[8];
    struct in_addr four;
    struct in6_addr six;
    if (!dial_address_split(address, host, port)) return false;

    if (inet_aton(host, &four) != 0) return ntohl(four.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
    return strcmp(host, "localhost") == 0 || (inet_pton(AF_INET6, host, &six) == 1 && IN6_IS_ADDR_LOOPBACK(&six));
}

struct in6_addr tcp_host_of(const struct sockaddr *address)
{
    const void *any = address;
    if (address->sa_family == AF_INET6) return ((const struct sockaddr_in6 *)any)->sin6_addr;
    return (struct in6_addr){.s6_addr32 = {0, 0, htonl(0xffff), ((const struct sockaddr_in *)any)->sin_addr.s_addr}};
}

struct in6_addr tcp_network_of(struct in6_addr host)
{
    if (!IN6_IS_ADDR_V4MAPPED(&host)) host.s6_addr32[2] = host.s6_addr32[3] = 0;
    return host;
}

void tcp_host_text(const struct in6_addr *host, char ret[INET6_ADDRSTRLEN])
{
    if (IN6_IS_ADDR_V4MAPPED(host))
        (void)inet_ntop(AF_INET, &host->s6_addr32[3], ret, INET6_ADDRSTRLEN);
    else
        (void)inet_ntop(AF_INET6, host, ret, INET6_ADDRSTRLEN);
}

/* Return the address that the listener is bound to. The wildcards of both IPv4 and IPv6 give all zeros. */
static struct in6_addr tcp_listen_host(int fd)
{
    struct sockaddr_storage address = {0};
    if (getsockname(fd, (struct sockaddr *)&address, &(socklen_t){sizeof address}) != 0) return in6addr_any;

    const struct in6_addr host = tcp_host_of((const struct sockaddr *)&address);
    return IN6_IS_ADDR_V4MAPPED(&host) && host.s6_addr32[3] == 0 ? in6addr_any : host;
}

void tcp_socket_tune(int fd)
{
    /* Not checked: a failure costs latency or delays the detection of a dead host, but never correctness. */
    const int on = 1, progress = PROGRESS_MS;
    const int idle = KEEPALIVE_IDLE_S, interval = KEEPALIVE_INTERVAL_S, probes = KEEPALIVE_PROBES;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    (void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle, sizeof idle);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval, sizeof interval);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &progress, sizeof progress);
}

/* --- telling the owner --- */

void tcp_wake(struct tcp *tcp)
{
    tcp->owner.wake(tcp->owner.context);
}

struct tls_context *tcp_context(struct tcp *tcp)
{
    size_t bytes = 0;
    const void *secret = tcp->owner.secret != NULL ? tcp->owner.secret(tcp->owner.context, &bytes) : NULL;
    if (secret != NULL) tls_context_use_secret(tcp->tls->context, secret, bytes);
    return tcp->tls->context;
}

void tcp_complain(struct tcp *tcp, struct complaints *said, const char *format, ...)
{
    char text[COMPLAINT_BYTES_MAX];
    uint64_t now_ms = uv_now(tcp->loop);
    if (now_ms >= said->forget_ms) *said = (struct complaints){.forget_ms = now_ms + COMPLAINTS_MS};
    if (said->count == COMPLAINTS_MAX) return;

    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    uint32_t checksum = crc32c(text, strlen(text));
    for (unsigned i = 0; i < said->count; i++)
        if (said->checksums[i] == checksum) return;

    said->checksums[said->count++] = checksum;
    tcp->reporter.log(tcp->reporter.context, text);
}

/* --- connections: a table of fixed size --- */

/* Release one libuv handle. The handles are part of struct tcp, so the last one frees the struct. */
void tcp_handle_gone(struct tcp *tcp)
{
    lk_assert(tcp->handles > 0);
    tcp->handles--;
    if (tcp->handles > 0 || !tcp->closing) return;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        sendq_close(tcp->peers[i].queue);
        receive_close(&tcp->peers[i].receive);
    }
    free(tcp);
}

static void tcp_connection_closed(uv_handle_t *handle)
{
    struct connection *c = handle->data;
    lk_assert(c->state == CONNECTION_CLOSING);
    c->state = CONNECTION_FREE;
    tcp_handle_gone(c->tcp);
}

struct connection *tcp_connection_open(struct tcp *tcp, int fd, enum connection_state state, int events)
{
    for (unsigned i = 0; i < CONNECTIONS_MAX; i++) {
        struct connection *c = &tcp->connections[i];
        if (c->state != CONNECTION_FREE) continue;

        *c = (struct connection){.tcp = tcp, .socket.fd = fd};
        if (uv_poll_init(tcp->loop, &c->poll, fd) != 0) break;
        c->poll.data = c;
        c->state = state;
        tcp->handles++;
        tcp_connection_poll(c, events);
        return c;
    }

    close(fd);
    return NULL;
}

void tcp_connection_close(struct connection **connection)
{
    struct connection *c = *connection;
    if (c == NULL) return;
    lk_assert(c->state != CONNECTION_FREE);
    lk_assert(c->state != CONNECTION_CLOSING);

    c->state = CONNECTION_CLOSING;
    uv_close((uv_handle_t *)&c->poll, tcp_connection_closed); /* stops polling immediately */
    tls_socket_close(&c->socket);
    close(c->socket.fd);
    *connection = NULL;
}

void tcp_connection_poll(struct connection *c, int events)
{
    /* Input that is buffered inside TLS does not make the socket readable. A socket on which we only receive is
     * always writable, so polling for that brings us back immediately. */
    if (events != 0 && (tls_socket_has_output(&c->socket) || tls_socket_has_input(&c->socket))) events |= UV_WRITABLE;
    if (c->events == events) return;

    c->events = events;
    if (events == 0)
        (void)uv_poll_stop(&c->poll);
    else
        (void)uv_poll_start(&c->poll, events, tcp_connection_event);
}

bool tcp_connection_send(struct connection *c, const void *bytes, size_t count)
{
    const struct iovec part = {(void *)(uintptr_t)bytes, count};
    return tls_socket_send(&c->socket, &part, 1) == (ssize_t)count;
}

ssize_t tcp_connection_read(struct connection *c, void *to, size_t capacity)
{
    ssize_t got = tls_socket_receive(&c->socket, to, capacity);
    if (got > 0) return got;
    if (got == 0) return LOCKSTEP_ECLOSED;
    if (errno == EAGAIN || errno == EINTR) return 0;
    return errno == EPROTO ? LOCKSTEP_EHANDSHAKE : LOCKSTEP_EIO;
}

int tcp_greeting_read(struct connection *c, struct peer_header *ret)
{
    for (;;) {
        int rc = peer_header_read(c->greeting, c->filled, ret);
        if (rc == 0) return peer_body_bytes(ret) == 0 ? 1 : LOCKSTEP_EPROTO;
        if (rc != LOCKSTEP_EINVAL) return rc;

        /* The message is incomplete. Read the header, and then exactly the fields, because any further bytes belong
         * in the peer's receive buffer. peer_header_read() has already checked that the fields fit. */
        const size_t fields_bytes =
            c->filled >= PEER_HEADER_BYTES ? little_get32(c->greeting + offsetof(struct peer_header, fields_bytes)) : 0;
        ssize_t got = tcp_connection_read(c, c->greeting + c->filled, PEER_HEADER_BYTES + fields_bytes - c->filled);
        if (got <= 0) return (int)got;
        c->filled += (size_t)got;
    }
}

bool tcp_connection_is_distrusted(struct connection *c, char why[TLS_WHY_BYTES_MAX])
{
    struct tcp *tcp = c->tcp;
    if (tls_is_valid(c->socket.tls, tcp->tls->context, time(NULL), why)) {
        c->invalid_since_ms = 0;
        return false;
    }

    /* Allow a grace period. When a CA is replaced, the nodes reload at slightly different times, and disconnecting
     * immediately could cost the quorum before the connections are renewed (P4). */
    if (c->invalid_since_ms == 0) c->invalid_since_ms = uv_now(tcp->loop);
    if (uv_now(tcp->loop) - c->invalid_since_ms < GRACE_MS) return false;

    tcp_complain(tcp, &tcp->about_peers, "%s is disconnected: %s", c->peer->name, why);
    return true;
}

/* --- events --- */

static void tcp_connection_event(uv_poll_t *poll, int status, int events)
{
    struct connection *c = poll->data;
    /* A failed connection is read once more, because a last message or the reason for a rejection may wait there. */
    bool failed = status != 0 || tls_socket_flush(&c->socket) != 0;
    switch (c->state) {
    case CONNECTION_UNIDENTIFIED: tcp_unidentified_event(c); break;
    case CONNECTION_SUCCESSOR: tcp_successor_event(c->peer, failed); break;
    case CONNECTION_IN: tcp_in_event(c->peer, failed); break;
    default: {
        bool readable = failed || (events & UV_READABLE) != 0 || tls_socket_has_input(&c->socket);
        tcp_dialled_event(c, readable, failed);
    }
    }
}

/* TLS checks a certificate only during the handshake, but peer connections last indefinitely. So check them
 * periodically for expired certificates and for reloaded files. */
static void tcp_certificates_check(struct tcp *tcp)
{
    tcp->look_ms = uv_now(tcp->loop) + LOOK_MS;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        tcp_in_check_certificates(&tcp->peers[i]);
        tcp_out_check_certificates(&tcp->peers[i]);
    }
}

static void tcp_tick(uv_timer_t *timer)
{
    struct tcp *tcp = timer->data;
    uint64_t now = uv_now(tcp->loop);

    if (now >= tcp->look_ms) tcp_certificates_check(tcp);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (now >= tcp_dial_due_ms(&tcp->peers[i])) tcp_dial_tick(&tcp->peers[i]);
    tcp_unidentified_tick(tcp);
    tcp_timer_arm(tcp);
}

void tcp_timer_arm(struct tcp *tcp)
{
    uint64_t now = uv_now(tcp->loop);
    uint64_t due = MIN(tcp->look_ms, tcp_unidentified_due_ms(tcp));
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) due = MIN(due, tcp_dial_due_ms(&tcp->peers[i]));

    if (due == UINT64_MAX)
        (void)uv_timer_stop(&tcp->timer);
    else
        (void)uv_timer_start(&tcp->timer, tcp_tick, due > now ? due - now : 0, 0);
}

/* --- transport_ops --- */

static struct tcp *tcp_of(struct transport *t)
{
    return (struct tcp *)t; /* base is the first member */
}

static struct peer *tcp_peer(struct transport *t, unsigned peer)
{
    struct tcp *tcp = tcp_of(t);
    lk_assert(peer < RAFT_MEMBERS_MAX);
    lk_assert(peer != tcp->self);
    return &tcp->peers[peer];
}

static int tcp_send(struct transport *t, const struct transport_send *send)
{
    struct peer *peer = tcp_peer(t, send->peer);
    lk_assert(send->type >= MESSAGE_RAFT && send->type < MESSAGE_TYPES);
    if (!peer->status.connected_out) return LOCKSTEP_EUNREACHABLE;

    const struct transport_owner *owner = &peer->tcp->owner;
    int rc = sendq_put(peer->queue, send->ring_bytes > 0 ? owner->ring(owner->context) : NULL, send);
    if (rc != 0) peer->status.messages_dropped++;
    return rc;
}

static uint64_t tcp_queued_bytes(struct transport *t, unsigned number)
{
    struct peer *peer = tcp_peer(t, number);
    return peer->queue != NULL ? sendq_entries_queued_bytes(peer->queue) : 0;
}

static bool tcp_entries_idle(struct transport *t, unsigned number)
{
    struct peer *peer = tcp_peer(t, number);
    return peer->queue == NULL || sendq_memory_idle(peer->queue);
}

/* Return the next buffered message, taking the peers in turn. The cursor stays on that peer for tcp_consume(). */
static bool tcp_next(struct transport *t, struct transport_message *ret)
{
    struct tcp *tcp = tcp_of(t);
    for (unsigned i = 0; i < tcp->peers_used; i++) {
        unsigned number = (tcp->cursor + i) % tcp->peers_used;
        struct peer *peer = &tcp->peers[number];
        if (peer->name[0] == 0 || number == tcp->self) continue;

        int rc = receive_next(&peer->receive, ret);
        if (rc < 0) {
            /* After a malformed message, the start of the next one cannot be found. Drop the connection and the
             * buffered bytes; the peer will dial again. */
            tcp->refused++;
            receive_reset(&peer->receive);
            tcp_in_lost(peer);
        }

        /* Report a hang-up only after the last complete message. */
        if (rc != 1) {
            if (!peer->hung_up) continue;
            peer->hung_up = false;
            *ret = (struct transport_message){.type = MESSAGE_HANGUP};
        }

        ret->peer = number;
        ret->member_id = peer->in_member;
        tcp->cursor = number;
        tcp->cursor_whole = ret->type != MESSAGE_HANGUP && !ret->partial;
        return true;
    }
    return false;
}

static void tcp_consume(struct transport *t)
{
    struct tcp *tcp = tcp_of(t);
    struct peer *peer = &tcp->peers[tcp->cursor];
    if (tcp->cursor_whole) receive_consume(&peer->receive);

    /* Move on after every message, so that a busy peer cannot starve the others. */
    tcp->cursor = (tcp->cursor + 1) % tcp->peers_used;

    /* Resume reading if a full buffer had stopped the polling. */
    if (peer->in != NULL && receive_has_space(&peer->receive)) tcp_connection_poll(peer->in, UV_READABLE);
}

static void tcp_flush(struct transport *t)
{
    struct tcp *tcp = tcp_of(t);
    for (unsigned i = 0; i < tcp->peers_used; i++) {
        struct peer *peer = &tcp->peers[i];
        if (!peer->status.connected_out || sendq_empty(peer->queue)) continue;
        if (peer->out->events & UV_WRITABLE) continue; /* the socket is full; tcp_connection_event() continues */
        tcp_out_write(peer);
    }
}

/* Allocate the buffers when a number is used for the first time. Later peers with this number use the same buffers. */
static int peer_buffers_open(struct peer *peer)
{
    if (peer->queue != NULL) return 0;

    peer->tcp->peers_used = MAX(peer->tcp->peers_used, peer->number + 1);
    int rc = receive_open(&peer->receive);
    if (rc == 0) rc = sendq_open(RING_PIN_PEER + peer->number, peer->tcp->queued_bytes_max, &peer->queue);
    if (rc != 0) receive_close(&peer->receive);
    return rc;
}

static int tcp_peer_set(struct transport *t, unsigned number, const char *name, const char *address)
{
    struct peer *peer = tcp_peer(t, number);
    char host[256], port[8];
    if (strcmp(peer->name, name) == 0 && strcmp(peer->address, address) == 0) return 0;
    if (strlen(name) >= sizeof peer->name || strlen(address) >= sizeof peer->address) return LOCKSTEP_EINVAL;
    if (address[0] != 0 && !dial_address_split(address, host, port)) return LOCKSTEP_EINVAL;

    int rc = name[0] != 0 ? peer_buffers_open(peer) : 0;
    if (rc != 0) return rc;

    /* Nothing of the previous peer may survive: its messages would be attributed to the new one. */
    tcp_in_lost(peer);
    tcp_out_lost(peer, "the address has changed");
    if (peer->queue != NULL) receive_reset(&peer->receive);

    peer->lookup = NULL;
    peer->hung_up = peer->plain_next = false;
    peer->host = in6addr_any;
    peer->status = (struct transport_peer_status){0};

    (void)snprintf(peer->name, sizeof peer->name, "%s", name);
    (void)snprintf(peer->address, sizeof peer->address, "%s", address);
    if (address[0] != 0) text_append(peer->status.reason, sizeof peer->status.reason, "not yet dialled");
    tcp_dial_soon(peer);
    return 0;
}

static void tcp_handshake_set(struct transport *t, const struct transport_handshake *handshake)
{
    struct tcp *tcp = tcp_of(t);
    bool started = tcp->handshake.boot != handshake->boot;
    bool identity_changed = tcp->handshake.cluster_id != handshake->cluster_id ||
                            tcp->handshake.member_id != handshake->member_id || started;
    tcp->handshake = *handshake;

    if (!identity_changed) return;

    /* The peers accepted the existing connections under the old identity. */
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        struct peer *peer = &tcp->peers[i];
        if (started) tcp_in_lost(peer); /* the peer knows our previous start and must dial again */
        tcp_out_lost(peer, "connecting again, because this node's identity has changed");
        tcp_dial_soon(peer);
    }
}

static void tcp_peer_status(struct transport *t, unsigned peer, struct transport_peer_status *ret)
{
    const struct sendq *queue = tcp_peer(t, peer)->queue;
    *ret = tcp_peer(t, peer)->status;
    ret->unsent_bytes = queue != NULL ? sendq_copied_bytes(queue) : 0;
}

static uint64_t tcp_frames_refused(struct transport *t)
{
    return tcp_of(t)->refused;
}

static void tcp_handle_closed(uv_handle_t *handle)
{
    tcp_handle_gone(handle->data);
}

static void tcp_close(struct transport *t)
{
    struct tcp *tcp = tcp_of(t);
    lk_assert(!tcp->closing);
    tcp->closing = true;

    for (unsigned i = 0; i < CONNECTIONS_MAX; i++) {
        struct connection *c = &tcp->connections[i];
        if (c->state != CONNECTION_FREE && c->state != CONNECTION_CLOSING) tcp_connection_close(&c);
    }

    /* Nothing waits for a lookup that still runs. Its thread frees it, or ends with the process. */
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        for (unsigned k = 0; k < PEER_LOOKUPS_MAX; k++) lookup_drop(tcp->peers[i].lookups[k]);

    uv_close((uv_handle_t *)&tcp->listener, tcp_handle_closed);
    close(tcp->listen_fd);
    uv_close((uv_handle_t *)&tcp->timer, tcp_handle_closed);
}

static const struct transport_ops tcp_ops = {
    .send = tcp_send,
    .queued_bytes = tcp_queued_bytes,
    .entries_idle = tcp_entries_idle,
    .next = tcp_next,
    .consume = tcp_consume,
    .flush = tcp_flush,
    .peer_set = tcp_peer_set,
    .handshake_set = tcp_handshake_set,
    .peer_status = tcp_peer_status,
    .frames_refused = tcp_frames_refused,
    .close = tcp_close,
};

/* --- open --- */

/* Bind and listen. On error, `why` is a message for the user. */
static int listen_on(const char *address, int *ret, char *why, size_t why_capacity)
{
    char host[256], port[8];
    struct addrinfo *found = NULL;
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE | AI_NUMERICSERV};
    const int on = 1;

    if (!dial_address_split(address, host, port))
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "peer address %s: not HOST:PORT; use a form such as 127.0.0.1:7501", address);

    int error = getaddrinfo(host, port, &hints, &found);
    if (error != 0) /* EIO: the name service may be late, so a service manager should try again */
        return text_fail(LOCKSTEP_EIO, why, why_capacity,
                         "peer address %s: cannot resolve it: %s; set listen_peer to an address of this host", address,
                         gai_strerror(error));

    int fd = socket(found->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) goto fail;

    /* Old connections may still be in TIME_WAIT when a node starts again on the same port. */
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    /* Let the kernel hold a connection until the first bytes arrive, so that a member's pass is visible on accept
     * (P3). */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &(int){SILENCE_S}, sizeof(int));
    if (bind(fd, found->ai_addr, found->ai_addrlen) != 0) goto fail;
    if (listen(fd, BACKLOG) != 0) goto fail;

    freeaddrinfo(found);
    *ret = fd;
    return 0;

fail:
    error = errno == EADDRINUSE ? LOCKSTEP_EEXIST : LOCKSTEP_EIO;
    (void)snprintf(why, why_capacity, "peer address %s: cannot listen: %s; %s", address, strerror(errno),
                   errno == EADDRINUSE ? "stop the process that is using it, or give this node another port"
                                       : "set listen_peer to an address of this host");
    if (fd >= 0) close(fd);
    freeaddrinfo(found);
    return error;
}

int tcp_open(const struct tcp_options *options, struct transport **ret, char *why, size_t why_capacity)
{
    lk_assert(options->peer_count <= RAFT_MEMBERS_MAX);
    lk_assert(options->self < options->peer_count);

    char host[256], port[8];
    for (unsigned i = 0; i < options->peer_count; i++) {
        if (options->peers[i].address[0] == 0 || dial_address_split(options->peers[i].address, host, port)) continue;
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "peer address %s of node %s: not HOST:PORT; use a form such as 127.0.0.1:7501",
                         options->peers[i].address, options->peers[i].name);
    }

    struct tcp *tcp = calloc(1, sizeof *tcp);
    if (tcp == NULL) goto no_memory;

    tcp->base.ops = &tcp_ops;
    tcp->loop = options->loop;
    tcp->owner = options->owner;
    tcp->handshake = options->handshake;
    tcp->self = options->self;
    tcp->tls = options->tls;
    tcp->users = options->users;
    tcp->look_ms = options->tls != NULL ? 0 : UINT64_MAX;
    tcp->reporter = options->reporter;
    tcp->queued_bytes_max = options->queued_bytes_max;
    random_seed(&tcp->jitter, uv_hrtime());

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        struct peer *peer = &tcp->peers[i];
        peer->tcp = tcp;
        peer->number = i;
        peer->backoff_ms = BACKOFF_MS_MIN;
        peer->retry_ms = uv_now(tcp->loop);
        if (i >= options->peer_count || options->peers[i].name[0] == 0) continue;

        (void)snprintf(peer->name, sizeof peer->name, "%s", options->peers[i].name);
        (void)snprintf(peer->address, sizeof peer->address, "%s", options->peers[i].address);
        text_append(peer->status.reason, sizeof peer->status.reason, "not yet dialled");
        if (i != tcp->self && peer_buffers_open(peer) != 0) goto no_memory;
    }

    int rc = listen_on(options->listen, &tcp->listen_fd, why, why_capacity);
    if (rc != 0) goto fail;

    /* Nothing may fail from here on, because open handles can only be closed by the running loop. */
    rc = uv_poll_init(tcp->loop, &tcp->listener, tcp->listen_fd);
    lk_assert(rc == 0);
    tcp->listener.data = tcp;
    tcp->listen_host = tcp_listen_host(tcp->listen_fd);
    (void)uv_poll_start(&tcp->listener, UV_READABLE, tcp_listener_event);

    rc = uv_timer_init(tcp->loop, &tcp->timer);
    lk_assert(rc == 0);
    tcp->timer.data = tcp;
    tcp->handles = 2; /* the listener and the timer */
    tcp_timer_arm(tcp);

    *ret = &tcp->base;
    return 0;

no_memory:
    rc = text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "peers: out of memory");
fail:
    for (unsigned i = 0; tcp != NULL && i < RAFT_MEMBERS_MAX; i++) {
        sendq_close(tcp->peers[i].queue);
        receive_close(&tcp->peers[i].receive);
    }
    free(tcp);
    return rc;
}
