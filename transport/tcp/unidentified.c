/* SPDX-License-Identifier: Apache-2.0 */
/* unidentified.c - protects the node from a flood of connections to its peer port. Thread: loop.
 *
 * An accepted connection is unidentified until it has sent a valid peer handshake. Anybody can open one, and its TLS
 * handshake costs CPU time on the thread that also runs Raft. So both the number of such connections and the time
 * spent on them are limited (P3 in transport/README.md).
 *
 * Limits alone would let a flood lock out the real members. Each connection therefore has a suspicion score: the
 * most suspicious is evicted first, and the least suspicious is served first. The main factor is the pass, a digest
 * of the cluster secret that members put in their first packet. The pass gives only priority, not authentication. */
#include <errno.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "transport/tcp/internal.h"

enum {
    HANDSHAKE_MS = 2000,   /* for the TLS handshake and the peer handshake */
    LISTEN_PAUSE_MS = 100, /* after accept() failed for lack of descriptors */

    /* Well below UNIDENTIFIED_MAX, so that a connection is read before it can be evicted. */
    ACCEPTS_PER_ITERATION_MAX = 8,

    /* WORK_NS of handshakes are followed by a pause of REST_MS, which limits them to a fifth of the loop's time. */
    WORK_NS = 2000000,
    REST_MS = 8,

    SUSPICION_NO_PASS = 2 * UNIDENTIFIED_MAX, /* outweighs all other terms together */
    SUSPICION_UNKNOWN_HOST = UNIDENTIFIED_MAX / 2,
};

/* Take a connection off the list, keeping the others in order of age. */
static void tcp_unidentified_remove(struct connection *c)
{
    struct tcp *tcp = c->tcp;
    unsigned kept = 0;
    for (unsigned i = 0; i < tcp->unidentified_count; i++)
        if (tcp->unidentified[i] != c) tcp->unidentified[kept++] = tcp->unidentified[i];

    lk_assert(kept + 1 == tcp->unidentified_count);
    tcp->unidentified_count = kept;
}

void tcp_unidentified_admit(struct connection *c, struct peer *peer, enum connection_state state)
{
    tcp_unidentified_remove(c);
    c->state = state;
    c->peer = peer;
    c->filled = 0;
}

void tcp_unidentified_refuse(struct connection *c)
{
    tcp_unidentified_remove(c);
    c->tcp->refused++;
    tcp_connection_close(&c);
}

/* Score how much a connection looks like part of a flood. A member has the pass, unless just joining, opens a single
 * connection, and usually comes from a host that we dial. A flood has many connections from one network at the same
 * stage. */
static unsigned unidentified_suspicion(const struct connection *c)
{
    unsigned suspicion = 0;
    if (!c->has_pass) suspicion += SUSPICION_NO_PASS;
    if (!c->from_peer_host) suspicion += SUSPICION_UNKNOWN_HOST;

    const struct in6_addr network = tcp_network_of(c->host);
    for (unsigned i = 0; i < c->tcp->unidentified_count; i++) {
        const struct connection *other = c->tcp->unidentified[i];
        const struct in6_addr other_network = tcp_network_of(other->host);
        bool is_similar = other->stage == c->stage && other->has_pass == c->has_pass;
        if (is_similar && IN6_ARE_ADDR_EQUAL(&other_network, &network)) suspicion++;
    }
    return suspicion;
}

/* Look for the pass in the bytes received so far, without consuming them. */
static void unidentified_peek(struct connection *c)
{
    uint8_t first[1024];
    if (c->tcp->tls == NULL || c->has_pass) return;

    ssize_t got = recv(c->socket.fd, first, sizeof first, MSG_PEEK);
    c->has_pass = got > 0 && tls_context_finds_pass(tcp_context(c->tcp), first, (size_t)got);
}

/* --- slots --- */

/* Close the oldest of the most suspicious connections. */
static void unidentified_displace(struct tcp *tcp)
{
    struct connection *worst = tcp->unidentified[0];
    for (unsigned i = 1; i < tcp->unidentified_count; i++)
        if (unidentified_suspicion(tcp->unidentified[i]) > unidentified_suspicion(worst)) worst = tcp->unidentified[i];
    tcp_unidentified_refuse(worst);
}

/* Without TLS, only the processes of admitted users may be peers (TL5). */
static bool unidentified_user_is_admitted(struct tcp *tcp, int fd)
{
    const struct local_user user = local_users_check(tcp->users, fd);
    if (user.kind == LOCAL_USER_ADMITTED) return true;

    /* A closed connection is not worth a line: it is a port check, or a peer that gave up while this node was busy. */
    if (user.kind != LOCAL_USER_GONE)
        tcp_complain(tcp, &tcp->about_unidentified, "peer connection rejected: %s", local_user_explain(user).text);
    return false;
}

static void tcp_unidentified_add(struct tcp *tcp, int fd, const struct sockaddr *from)
{
    if (!unidentified_user_is_admitted(tcp, fd)) {
        (void)close(fd);
        tcp->refused++;
        return;
    }

    tcp_socket_tune(fd);

    /* When the list is full, evict an existing connection rather than reject the new one. Otherwise a few idle
     * connections could keep all members out. */
    if (tcp->unidentified_count == UNIDENTIFIED_MAX) unidentified_displace(tcp);

    struct connection *c = tcp_connection_open(tcp, fd, CONNECTION_UNIDENTIFIED, UV_READABLE);
    if (c == NULL) {
        tcp->refused++;
        return;
    }

    tcp->unidentified[tcp->unidentified_count++] = c;
    c->deadline_ms = uv_now(tcp->loop) + HANDSHAKE_MS;
    c->host = tcp_host_of(from);
    unidentified_peek(c);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (IN6_ARE_ADDR_EQUAL(&tcp->peers[i].host, &c->host)) c->from_peer_host = true;
}

void tcp_listener_event(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    struct tcp *tcp = poll->data;

    for (unsigned i = 0; i < ACCEPTS_PER_ITERATION_MAX; i++) {
        struct sockaddr_storage from;
        socklen_t bytes = sizeof from;
        int fd = accept4(tcp->listen_fd, (struct sockaddr *)&from, &bytes, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd >= 0) tcp_unidentified_add(tcp, fd, (struct sockaddr *)&from);
        if (fd >= 0 || errno == ECONNABORTED || errno == EINTR) continue;

        if (errno != EAGAIN) { /* no descriptors or memory: polling would report the same again immediately */
            (void)uv_poll_stop(&tcp->listener);
            tcp->listen_paused_until_ms = uv_now(tcp->loop) + LISTEN_PAUSE_MS;
        }
        break;
    }

    tcp_timer_arm(tcp);
}

/* --- time --- */

/* Choose the connection to serve next: the oldest of the least suspicious ones that have input, or NULL. Polling
 * stops when input arrives, so events == 0 marks the connections that are waiting for their turn. */
static struct connection *unidentified_next(const struct tcp *tcp)
{
    struct connection *best = NULL;
    for (unsigned i = 0; i < tcp->unidentified_count; i++) {
        struct connection *c = tcp->unidentified[i];
        if (c->events != 0) continue;
        if (best == NULL || unidentified_suspicion(c) < unidentified_suspicion(best)) best = c;
    }
    return best;
}

static void unidentified_serve_one(struct connection *c)
{
    /* TLS is set up only at the first turn, so that waiting connections are cheap. */
    if (c->stage == UNIDENTIFIED_HEARD && tls_socket_accept(&c->socket, c->socket.fd, c->tcp->tls) != 0) {
        tcp_unidentified_refuse(c);
        return;
    }

    c->stage = UNIDENTIFIED_SERVED;
    tcp_unidentified_read(c);
    if (c->state != CONNECTION_CLOSING) tcp_connection_poll(c, UV_READABLE);
}

/* Serve waiting connections until none is left or the time budget is spent. */
static void unidentified_serve(struct tcp *tcp)
{
    while (tcp->unidentified_rest_until_ms == 0) {
        struct connection *c = unidentified_next(tcp);
        if (c == NULL) break;

        uint64_t began_ns = uv_hrtime();
        unidentified_serve_one(c);
        tcp->unidentified_spent_ns += uv_hrtime() - began_ns;
        if (tcp->unidentified_spent_ns < WORK_NS) continue;

        /* The loop's cached time is from before the work, and would shorten the pause. */
        uv_update_time(tcp->loop);
        tcp->unidentified_spent_ns = 0;
        tcp->unidentified_rest_until_ms = uv_now(tcp->loop) + REST_MS;
        tcp_timer_arm(tcp);
    }
}

void tcp_unidentified_event(struct connection *c)
{
    if (c->stage == UNIDENTIFIED_SILENT) {
        c->stage = UNIDENTIFIED_HEARD;
        unidentified_peek(c);
    }

    /* Stop polling until the connection's turn; otherwise the unread input would spin the loop during a pause. */
    tcp_connection_poll(c, 0);
    unidentified_serve(c->tcp);
}

uint64_t tcp_unidentified_due_ms(const struct tcp *tcp)
{
    /* All connections have the same timeout, so the oldest expires first. */
    uint64_t due_ms = tcp->unidentified_count > 0 ? tcp->unidentified[0]->deadline_ms : UINT64_MAX;
    if (tcp->unidentified_rest_until_ms != 0) due_ms = MIN(due_ms, tcp->unidentified_rest_until_ms);
    if (tcp->listen_paused_until_ms != 0) due_ms = MIN(due_ms, tcp->listen_paused_until_ms);
    return due_ms;
}

void tcp_unidentified_tick(struct tcp *tcp)
{
    uint64_t now_ms = uv_now(tcp->loop);
    while (tcp->unidentified_count > 0 && now_ms >= tcp->unidentified[0]->deadline_ms)
        tcp_unidentified_refuse(tcp->unidentified[0]);

    if (tcp->listen_paused_until_ms != 0 && now_ms >= tcp->listen_paused_until_ms) {
        tcp->listen_paused_until_ms = 0;
        (void)uv_poll_start(&tcp->listener, UV_READABLE, tcp_listener_event);
    }

    if (now_ms >= tcp->unidentified_rest_until_ms) tcp->unidentified_rest_until_ms = 0;
    unidentified_serve(tcp);
}
