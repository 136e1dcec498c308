/* SPDX-License-Identifier: Apache-2.0 */
/* dial.c - dialled connections, on which this node sends. Thread: loop.
 *
 *   RESOLVING (a host name) -> CONNECTING -> TLS_HANDSHAKE (with TLS) -> GREETING -> OUT -> RETIRED (after a renewal)
 *
 * Until it reaches OUT, a connection is called an attempt. In GREETING it has sent the peer handshake and waits for the
 * reply. Both nodes must accept each other's handshake before a message is sent. After a failed attempt or a lost
 * connection, the peer is dialled again with exponential back-off, and messages for it are rejected meanwhile.
 *
 * Two similar fields record a rejected handshake: status.refuses if we rejected the peer or TLS failed, and
 * status.refused if the peer rejected us.
 *
 * An attempt that runs while the peer is still connected is a renewal: it replaces a connection that has outdated
 * certificates, without losing a byte (internal.h). The P rules are in transport/README.md. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/dial.h"
#include "base/little.h"
#include "lockstep/errors.h"
#include "transport/tcp/internal.h"

enum {
    CONNECT_MS = 1000, /* for a lookup; from connect() to the handshake reply; restarts after the TLS handshake */
    BACKOFF_MS_MAX = 1000,
    IOVECS_PER_WRITE_MAX = 1024,
};

/* --- failures --- */

/* Choose the time of the next attempt. The back-off counts from the start of the previous attempt, so a slow failure
 * is retried immediately, and a quick one within BACKOFF_MS_MAX. Jitter of up to half the back-off keeps nodes from
 * dialling each other at the same moment. */
static void peer_retry_later(struct peer *peer)
{
    struct tcp *tcp = peer->tcp;
    peer->retry_ms = peer->dialled_ms + random_between(&tcp->jitter, peer->backoff_ms / 2, peer->backoff_ms);
    if (peer->retry_ms <= uv_now(tcp->loop)) peer->retry_ms = uv_now(tcp->loop) + 1;

    peer->backoff_ms = MIN(peer->backoff_ms * 2, (uint32_t)BACKOFF_MS_MAX);
    tcp_timer_arm(tcp);
}

void tcp_dial_soon(struct peer *peer)
{
    peer->backoff_ms = BACKOFF_MS_MIN;
    peer->retry_ms = uv_now(peer->tcp->loop);
    tcp_timer_arm(peer->tcp);
}

/* Tell the owner how the attempt has ended. A renewal is of no interest, because the peer stays connected. */
static void attempt_report(const struct peer *peer)
{
    const struct transport_owner *owner = &peer->tcp->owner;
    if (owner->dialled != NULL && peer->out == NULL)
        owner->dialled(owner->context, peer->number, peer->address, peer->answer);
}

/* Abandon the current attempt, record the reason for `lockstep status`, and schedule the next attempt. */
__attribute__((format(printf, 2, 3))) static void attempt_fail(struct peer *peer, const char *format, ...)
{
    /* If `out` exists, the attempt was a renewal, and the old connection keeps working. */
    const char *prefix = peer->out != NULL ? "old certificates stay in use: " : "";
    char *reason = peer->status.reason;
    size_t at = strlen(prefix);
    memcpy(reason, prefix, at);

    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(reason + at, sizeof peer->status.reason - at, format, arguments);
    va_end(arguments);

    attempt_report(peer);
    tcp_connection_close(&peer->attempt);
    peer_retry_later(peer);
}

/* Fail an attempt after a TLS error, and decide whether the next attempt should use plain text. */
static void attempt_fail_tls(struct peer *peer)
{
    struct tcp *tcp = peer->tcp;
    const struct tls_socket *socket = &peer->attempt->socket;
    const char *why = tls_socket_error(socket, EPROTO);

    /* While TLS is being rolled out, the peer may not have it yet. Fall back to plain text only if the peer answered
     * in plain text and the policy allows that. A bad certificate must never cause a downgrade (P2). */
    peer->plain_next =
        peer->out == NULL && socket->tls != NULL && tls_peer_is_plaintext(socket->tls) && tcp->tls->peers == TLS_PREFER;
    if (peer->plain_next) {
        tcp_complain(tcp, &tcp->about_peers, "%s has no [tls], and is dialled in plain text", peer->name);
    } else {
        tcp_complain(tcp, &tcp->about_peers, "connection to %s at %s failed: %s", peer->name, peer->address, why);
        peer->status.refuses = LOCKSTEP_EHANDSHAKE;
        tcp_wake(tcp);
    }

    attempt_fail(peer, "%s", why);
}

/* Fail the attempt with an error of tcp_greeting_read(). */
static void attempt_fail_with(struct peer *peer, int error)
{
    if (error == LOCKSTEP_EHANDSHAKE) {
        attempt_fail_tls(peer);
    } else if (error == LOCKSTEP_ECLOSED || error == LOCKSTEP_EIO) {
        attempt_fail(peer, "%s closed the connection without an answer", peer->address);
    } else {
        peer->tcp->refused++;
        attempt_fail(peer, "%s does not speak lockstep's peer protocol", peer->address);
    }
}

void tcp_out_lost(struct peer *peer, const char *format, ...)
{
    struct tcp *tcp = peer->tcp;
    if (peer->out == NULL && peer->attempt == NULL) return;

    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(peer->status.reason, sizeof peer->status.reason, format, arguments);
    va_end(arguments);

    tcp_connection_close(&peer->attempt);
    tcp_connection_close(&peer->out);
    tcp_connection_close(&peer->retired);

    /* Drop the queued messages. The first may be partly written, so the queue cannot continue on a new connection.
     * It would also keep log entries pinned in memory while the peer is down. Raft resends what matters. */
    if (!sendq_empty(peer->queue)) sendq_clear(peer->queue, tcp->owner.ring(tcp->owner.context));

    if (peer->status.connected_out) tcp_wake(tcp);
    peer->status.connected_out = peer->renewal_due = false;
    peer_retry_later(peer);
}

/* Give up the established connection after a socket call has failed. errno must still hold the cause. */
static void out_broke(struct peer *peer)
{
    tcp_out_lost(peer, "connection to %s lost: %s", peer->address, tls_socket_error(&peer->out->socket, errno));
}

/* --- dialling --- */

/* Let the attempt wait for these events of a descriptor, which it takes over. */
static void attempt_begin(struct peer *peer, int fd, enum connection_state state, int events)
{
    peer->attempt = tcp_connection_open(peer->tcp, fd, state, events);
    if (peer->attempt == NULL) {
        attempt_fail(peer, "too many connections; trying again");
        return;
    }

    peer->attempt->peer = peer;
    peer->attempt->deadline_ms = uv_now(peer->tcp->loop) + CONNECT_MS;
    tcp_timer_arm(peer->tcp);
}

/* Start a non-blocking connect() to a resolved address. attempt_connected() continues when the socket is writable. */
static void peer_connect(struct peer *peer, const struct sockaddr *address, socklen_t bytes)
{
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        attempt_fail(peer, "cannot create a socket: %s", strerror(errno));
        return;
    }

    tcp_socket_tune(fd);
    peer->host = tcp_host_of(address);
    if (dial_begin(fd, address, bytes) != 0) {
        attempt_fail(peer, "cannot connect to %s: %s", peer->address, strerror(errno));
        close(fd);
        return;
    }

    attempt_begin(peer, fd, CONNECTION_CONNECTING, UV_WRITABLE);
}

/* Free the finished lookups whose answers are not wanted. Returns a free place for a lookup; NULL = there is none. */
static struct lookup **peer_lookups_sweep(struct peer *peer)
{
    struct lookup **free_place = NULL;
    for (struct lookup **place = peer->lookups; place < peer->lookups + PEER_LOOKUPS_MAX; place++) {
        if (*place != NULL && *place != peer->lookup && lookup_done(*place)) {
            lookup_drop(*place);
            *place = NULL;
        }
        if (*place == NULL) free_place = place;
    }
    return free_place;
}

/* Wait for the addresses of the peer's host name. Each lookup has its own thread, so a name that gets no answer delays
 * no other peer. A slow lookup outlasts its attempt, and the next attempt waits for the same lookup. */
static void peer_resolve(struct peer *peer, const char *host, const char *port)
{
    if (peer->lookup == NULL) {
        struct lookup **place = peer_lookups_sweep(peer);
        if (place == NULL) {
            attempt_fail(peer, "cannot resolve %s: earlier lookups still wait for the name server", peer->address);
            return;
        }

        int error = lookup_start(host, port, place);
        if (error != 0) {
            attempt_fail(peer, "cannot resolve %s: %s", peer->address, strerror(error));
            return;
        }
        peer->lookup = *place;
    }

    /* A connection closes its descriptor, and the lookup needs its own until the thread has finished. */
    int fd = fcntl(lookup_fd(peer->lookup), F_DUPFD_CLOEXEC, 0);
    if (fd < 0)
        attempt_fail(peer, "cannot resolve %s: %s", peer->address, strerror(errno));
    else
        attempt_begin(peer, fd, CONNECTION_RESOLVING, UV_READABLE);
}

/* The peer's lookup is done: connect to one of the addresses. */
static void attempt_resolved(struct peer *peer)
{
    const struct addrinfo *found;
    if (!lookup_done(peer->lookup)) return;

    int error = lookup_result(peer->lookup, &found);
    tcp_connection_close(&peer->attempt);
    if (error != 0) {
        attempt_fail(peer, "cannot resolve %s: %s", peer->address, gai_strerror(error));
    } else {
        /* Rotate through the addresses, so that one dead address does not block the others. */
        uint32_t count = 0;
        for (const struct addrinfo *a = found; a != NULL; a = a->ai_next) count++;
        const struct addrinfo *a = found;
        for (uint32_t skip = peer->attempts % count; skip > 0; skip--) a = a->ai_next;
        peer->attempts++;

        peer_connect(peer, a->ai_addr, a->ai_addrlen);
    }

    peer->lookup = NULL;
    (void)peer_lookups_sweep(peer);
}

/* Begin an attempt. A host name is resolved anew each time, off the loop's thread, because the peer may have moved. */
static void peer_dial(struct peer *peer)
{
    struct tcp *tcp = peer->tcp;
    char host[256], port[8];
    lk_assert(peer->attempt == NULL);

    peer->dialled_ms = uv_now(tcp->loop);
    peer->answer = LOCKSTEP_EUNREACHABLE;
    bool split = dial_address_split(peer->address, host, port);
    lk_assert(split); /* tcp_open() and peer_set() have checked the address */

    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons((uint16_t)atoi(port))};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = htons((uint16_t)atoi(port))};

    /* DNS may still return the old address of a peer that has moved, for example a restarted pod. If the host name
     * has just failed but the peer is connected to us, dial the address learnt from that connection. Attempts
     * alternate between the two until one succeeds. */
    const bool avoids_name = peer->has_dialled_name && peer->in != NULL && !IN6_IS_ADDR_UNSPECIFIED(&peer->in_host);
    if (avoids_name) tcp_host_text(&peer->in_host, host);
    peer->has_dialled_name = false;

    if (inet_pton(AF_INET, host, &v4.sin_addr) == 1) {
        peer_connect(peer, (const struct sockaddr *)&v4, sizeof v4);
    } else if (inet_pton(AF_INET6, host, &v6.sin6_addr) == 1) {
        peer_connect(peer, (const struct sockaddr *)&v6, sizeof v6);
    } else {
        peer->has_dialled_name = true;
        peer_resolve(peer, host, port);
    }
}

uint64_t tcp_dial_due_ms(const struct peer *peer)
{
    if (peer->number == peer->tcp->self || peer->name[0] == 0 || peer->address[0] == 0) return UINT64_MAX;
    if (peer->attempt != NULL) return peer->attempt->deadline_ms;
    return peer->out == NULL || peer->renewal_due ? peer->retry_ms : UINT64_MAX;
}

void tcp_dial_tick(struct peer *peer)
{
    if (peer->attempt == NULL)
        peer_dial(peer);
    else if (peer->attempt->state == CONNECTION_RESOLVING)
        attempt_fail(peer, "cannot resolve %s: the name server does not answer", peer->address);
    else
        attempt_fail(peer, "%s does not answer", peer->address);
}

/* --- TLS handshake and peer handshake --- */

/* Send our peer handshake. A renewal has its own message type, so that the peer keeps its receive buffer. */
static void attempt_send_handshake(struct peer *peer)
{
    uint8_t message[PEER_HEADER_BYTES + PEER_HANDSHAKE_BYTES_MAX];
    memcpy(peer->tcp->handshake.listen_host, &peer->tcp->listen_host, sizeof peer->tcp->listen_host);
    peer->tcp->handshake.lineage.dialled_crc = transport_address_crc(peer->address);
    const uint32_t fields_bytes = peer_handshake_write(&peer->tcp->handshake, message + PEER_HEADER_BYTES);
    peer_header_seal(message, peer->out != NULL ? RENEWAL_HANDSHAKE : MESSAGE_HANDSHAKE, 0, fields_bytes, 0, 0);

    if (!tcp_connection_send(peer->attempt, message, PEER_HEADER_BYTES + fields_bytes)) {
        attempt_fail_with(peer, errno == EPROTO ? LOCKSTEP_EHANDSHAKE : LOCKSTEP_EIO);
        return;
    }

    peer->status.sent_bytes += PEER_HEADER_BYTES + fields_bytes;
    peer->attempt->state = CONNECTION_GREETING;
}

static int socket_error(int fd)
{
    int error = 0;
    socklen_t size = sizeof error;
    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) != 0) return errno;
    return error;
}

/* The TCP connection has been established, or has failed. With TLS, the certificate must name the peer that was
 * dialled (P1). */
static void attempt_connected(struct peer *peer)
{
    const struct tls_policy *policy = peer->tcp->tls;
    struct tls_socket *socket = &peer->attempt->socket;

    /* With TLS_ACCEPT, a node accepts TLS from others, but still dials in plain text. */
    bool plain = policy == NULL || policy->peers == TLS_ACCEPT || peer->plain_next;
    int error = socket_error(socket->fd);
    peer->plain_next = false; /* the next attempt tries TLS again */

    if (error != 0)
        attempt_fail(peer, "cannot connect to %s: %s", peer->address, strerror(error));
    else if (plain)
        attempt_send_handshake(peer);
    else if (tls_socket_dial(socket, socket->fd, tcp_context(peer->tcp), TLS_PEER_DIALS, peer->name) != 0)
        attempt_fail(peer, "no memory for TLS");
    else
        peer->attempt->state = CONNECTION_TLS_HANDSHAKE;
}

static void attempt_tls_handshake(struct peer *peer)
{
    struct connection *c = peer->attempt;

    /* Reading drives the TLS handshake. The peer must not send any data before our peer handshake. */
    ssize_t got = tcp_connection_read(c, c->greeting, sizeof c->greeting);
    if (got != 0) {
        attempt_fail_with(peer, got < 0 ? (int)got : LOCKSTEP_EPROTO);
    } else if (tls_socket_is_ready(&c->socket) && !tls_socket_has_output(&c->socket)) {
        c->deadline_ms = uv_now(peer->tcp->loop) + CONNECT_MS;
        attempt_send_handshake(peer);
    }
}

/* Make the attempt the connection on which messages are sent, and reset the back-off. */
static void attempt_succeed(struct peer *peer)
{
    attempt_report(peer);
    peer->out = peer->attempt;
    peer->attempt = NULL;
    peer->out->state = CONNECTION_OUT;

    peer->lookup = NULL; /* if it still runs, its answer would be outdated at the next attempt */
    peer->renewal_due = peer->has_dialled_name = false;
    peer->backoff_ms = BACKOFF_MS_MIN;
    peer->status.connected_out = true;
    peer->status.refused = peer->status.refuses = 0;
    peer->status.reason[0] = 0;
}

/* The peer has accepted this node. The connection opens if the owner accepts the peer too. */
static void attempt_check_handshake(struct peer *peer, const struct transport_handshake *handshake)
{
    const struct transport_owner *owner = &peer->tcp->owner;
    char reason[TRANSPORT_REASON_BYTES_MAX] = "";
    unsigned number = peer->number;

    peer->status.refuses = owner->handshake_check(owner->context, &number, handshake, reason);
    if (peer->status.refuses != 0) {
        attempt_fail(peer, "%s", reason);
        return;
    }

    attempt_succeed(peer);
    if (owner->connected != NULL) owner->connected(owner->context, number);
    peer->status.member_id = handshake->member_id;
    peer->status.boot = handshake->boot;
}

/* Handle the reply to a first handshake, as opposed to a renewal: either open the connection or fail the attempt. */
static void attempt_handle_reply(struct peer *peer, const struct peer_handshake_reply *reply)
{
    const struct transport_owner *owner = &peer->tcp->owner;
    char reason[TRANSPORT_REASON_BYTES_MAX] = "";
    unsigned number = peer->number;
    peer->answer = reply->code;

    /* The reply says what the peer remembers about this node. If that is newer than our own state, our data
     * directory is an old copy and has lost promises. Check this first, because it may be why the peer rejects us
     * (I1). */
    int rc = owner->self_known != NULL ? owner->self_known(owner->context, number, &reply->known, reason) : 0;
    if (rc != 0) {
        peer->status.refuses = rc;
        attempt_fail(peer, "%s", reason);
    } else if (!reply->accepted) {
        peer->status.refused = reply->code;
        attempt_fail(peer, "%s", reply->reason);
    } else if (strcmp(reply->handshake.name, peer->name) != 0) {
        attempt_fail(peer, "%s answers as node %s, not %s", peer->address, reply->handshake.name, peer->name);
    } else {
        attempt_check_handshake(peer, &reply->handshake);
    }

    tcp_wake(peer->tcp);
}

/* Tell the peer where the old connection ends, and continue the stream on the new one, even in mid-message. */
static void attempt_take_over(struct peer *peer)
{
    uint8_t count[RENEWAL_COUNT_BYTES];
    lk_assert(peer->retired == NULL);
    little_put64(count, peer->out->stream_bytes);

    peer->retired = peer->out;
    peer->retired->state = CONNECTION_RETIRED;
    attempt_succeed(peer);
    if (!tcp_connection_send(peer->out, count, sizeof count)) out_broke(peer);
}

/* Any user can listen on the loopback port of a stopped member, and must not receive the log there (TL5). A socket has
 * an owner only while it is accepted and open, so call this when the peer has accepted our handshake. Returns false if
 * the attempt has failed. */
static bool attempt_check_user(struct peer *peer)
{
    struct tcp *tcp = peer->tcp;
    const bool is_loopback_v4 = IN6_IS_ADDR_V4MAPPED(&peer->host) && peer->host.s6_addr[12] == IN_LOOPBACKNET;
    if (!is_loopback_v4 && !IN6_IS_ADDR_LOOPBACK(&peer->host)) return true;

    const struct local_user user = local_users_check(tcp->users, peer->attempt->socket.fd);
    if (user.kind == LOCAL_USER_ADMITTED) return true;

    const struct local_user_text why = local_user_explain(user);
    tcp_complain(tcp, &tcp->about_peers, "%s at %s is rejected: %s", peer->name, peer->address, why.text);
    attempt_fail(peer, "%s", why.text);
    return false;
}

/* Read the peer's handshake reply, and act on it once it is complete. */
static void attempt_read_reply(struct peer *peer)
{
    struct connection *c = peer->attempt;
    struct peer_handshake_reply reply;
    struct peer_header header;
    int rc = tcp_greeting_read(c, &header);
    if (rc == 0) return; /* incomplete; 1 means a whole message, and a negative value an error */

    if (rc == 1 && header.type != MESSAGE_HANDSHAKE_REPLY) rc = LOCKSTEP_EPROTO;
    const bool is_reply = rc == 1;
    if (is_reply) rc = peer_handshake_reply_read(c->greeting + PEER_HEADER_BYTES, header.fields_bytes, &reply);

    /* In an unknown layout only the format levels are readable, and reply.accepted is false. The owner derives the
     * reason for the rejection from those levels. */
    if (is_reply && rc == LOCKSTEP_EVERSION) {
        const struct transport_owner *owner = &peer->tcp->owner;
        reply.code = owner->handshake_check(owner->context, &(unsigned){peer->number}, &reply.handshake, reply.reason);
        rc = 0;
    }

    if (rc == 0 && reply.accepted && !attempt_check_user(peer)) return;

    if (rc != 0)
        attempt_fail_with(peer, rc);
    else if (peer->out == NULL)
        attempt_handle_reply(peer, &reply);
    else if (reply.accepted)
        attempt_take_over(peer);
    else
        attempt_fail(peer, "%s", reply.reason);
}

/* --- sending --- */

void tcp_out_write(struct peer *peer)
{
    struct ring *ring = peer->tcp->owner.ring(peer->tcp->owner.context);
    while (!sendq_empty(peer->queue)) {
        struct iovec iov[IOVECS_PER_WRITE_MAX];
        size_t count = sendq_peek(peer->queue, ring, iov, IOVECS_PER_WRITE_MAX);
        size_t offered = 0;
        for (size_t i = 0; i < count; i++) offered += iov[i].iov_len;

        ssize_t written = tls_socket_send(&peer->out->socket, iov, count);
        if (written < 0 && errno == EINTR) continue;
        if (written < 0 && errno != EAGAIN && errno != ENOBUFS) {
            out_broke(peer);
            return;
        }

        if (written > 0) {
            sendq_written(peer->queue, ring, (size_t)written);
            peer->out->stream_bytes += (uint64_t)written;
            peer->status.sent_bytes += (uint64_t)written;
        }

        /* A short write means that the socket is full, so another call would only return EAGAIN. */
        if (written < 0 || (size_t)written < offered) break;
    }

    /* Always poll for input, which brings a close or a renewal request. */
    tcp_connection_poll(peer->out, sendq_empty(peer->queue) ? UV_READABLE : UV_READABLE | UV_WRITABLE);
}

/* After the handshake reply, a peer may only request a renewal. All other input ends the connection. */
static void out_read(struct peer *peer)
{
    struct connection *c = peer->out;
    uint8_t byte;
    ssize_t got = tcp_connection_read(c, &byte, 1);

    if (got > 0 && byte == RENEWAL_REQUEST && c->socket.tls != NULL && !c->renewal_requested)
        c->renewal_requested = true;
    else if (got > 0)
        tcp_out_lost(peer, "%s sent data on a connection that only this node may send on", peer->address);
    else if (got == LOCKSTEP_ECLOSED)
        tcp_out_lost(peer, "%s closed the connection", peer->address);
    else if (got < 0)
        out_broke(peer);
}

/* Wait for the peer to close the connection that a renewal has replaced. If we closed it first, a late renewal
 * request from the peer would make the kernel reset the connection, and discard messages that are still unsent. */
static void retired_read(struct peer *peer, bool failed)
{
    uint8_t byte;
    if (failed || tcp_connection_read(peer->retired, &byte, 1) < 0) tcp_connection_close(&peer->retired);
}

void tcp_dialled_event(struct connection *c, bool readable, bool failed)
{
    struct peer *peer = c->peer;
    switch (c->state) {
    case CONNECTION_RESOLVING: attempt_resolved(peer); break;
    case CONNECTION_CONNECTING: attempt_connected(peer); break;
    case CONNECTION_TLS_HANDSHAKE: attempt_tls_handshake(peer); break;
    case CONNECTION_GREETING: attempt_read_reply(peer); break;
    case CONNECTION_OUT:
        if (readable) out_read(peer);
        break;
    case CONNECTION_RETIRED: retired_read(peer, failed); break;
    default: lk_unreachable();
    }

    /* The handlers may have closed or promoted the connection, so check its role again. A closed connection remains
     * valid until libuv's close callback. */
    if (c == peer->attempt && failed)
        attempt_fail(peer, "connection to %s failed", peer->address);
    else if (c == peer->out && failed)
        tcp_out_lost(peer, "connection to %s failed", peer->address);
    else if (c == peer->out)
        tcp_out_write(peer);
    else if (c->state != CONNECTION_CLOSING)
        tcp_connection_poll(c, UV_READABLE);
}

/* Disconnect a peer with an invalid certificate (P4), or schedule a renewal once the previous one has finished. */
void tcp_out_check_certificates(struct peer *peer)
{
    struct connection *c = peer->out;
    char why[TLS_WHY_BYTES_MAX];
    if (c == NULL || c->socket.tls == NULL) return;

    if (tcp_connection_is_distrusted(c, why))
        tcp_out_lost(peer, "%s", why);
    else if (peer->retired == NULL)
        peer->renewal_due = c->renewal_requested || tls_is_old(c->socket.tls, peer->tcp->tls->context);
}
