/* SPDX-License-Identifier: Apache-2.0 */
/* accept.c - accepted connections, on which this node receives. Thread: loop.
 *
 * A new connection is unidentified until its peer handshake has arrived; unidentified.c decides when it is served. The
 * owner of the transport, the node, then either rejects the handshake or names the peer. From there on, this file only
 * copies bytes into that peer's receive buffer.
 *
 * After certificates are replaced, the peer opens a second connection, the successor, which continues the same byte
 * stream. That is called a renewal, and internal.h shows the exchange. The P rules are in transport/README.md.
 *
 *   UNIDENTIFIED -> IN                [unidentified_greet: the owner accepts the handshake; replaces the peer's IN]
 *   UNIDENTIFIED -> SUCCESSOR -> IN   [unidentified_renew, then in_hand_over: continues the stream of the peer's IN]
 *   any -> CLOSING                    [rejected, slow, displaced; end, error, bad message, invalid certificate] */
#include <arpa/inet.h>
#include <errno.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/little.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "transport/tcp/internal.h"

enum { READ_BYTES_MAX = 1 << 20 }; /* per peer and iteration, so that all peers get a turn */

/* --- receiving --- */

void tcp_in_lost(struct peer *peer)
{
    if (peer->in == NULL) return;

    tcp_connection_close(&peer->in);
    tcp_connection_close(&peer->successor);
    peer->status.connected_in = false;
    tcp_wake(peer->tcp);
}

/* Close an accepted connection, and have next() report MESSAGE_HANGUP. That tells the node that the peer may be
 * gone, without waiting for a timeout. */
static void in_hung_up(struct peer *peer)
{
    peer->hung_up = true;
    tcp_in_lost(peer);
}

/* Complete a renewal if the old connection has delivered as many bytes as the successor announced. The count and the
 * last old bytes can arrive in either order, so this is called after reads on both connections. */
static void in_hand_over(struct peer *peer)
{
    struct connection *successor = peer->successor;
    if (successor == NULL || successor->filled < RENEWAL_COUNT_BYTES) return;
    if (peer->in->stream_bytes != little_get64(successor->greeting)) return;

    tcp_connection_close(&peer->in);
    peer->in = successor;
    peer->successor = NULL;
    successor->state = CONNECTION_IN;
    tcp_connection_poll(successor, UV_READABLE);
}

/* Read the successor's first eight bytes, which give the length of the stream on the old connection. */
void tcp_successor_event(struct peer *peer, bool failed)
{
    struct connection *c = peer->successor;
    ssize_t got = tcp_connection_read(c, c->greeting + c->filled, RENEWAL_COUNT_BYTES - c->filled);
    if (got < 0 || failed) {
        tcp_connection_close(&peer->successor);
        return;
    }

    c->filled += (size_t)got;

    /* The following bytes must wait in the socket until the old connection is drained. */
    tcp_connection_poll(c, c->filled < RENEWAL_COUNT_BYTES ? UV_READABLE : 0);
    in_hand_over(peer);
}

/* Read once from a peer's connection into its receive buffer. The node parses the bytes in its next iteration. */
void tcp_in_event(struct peer *peer, bool failed)
{
    struct connection *c = peer->in;
    size_t capacity;
    uint8_t *at = receive_space(&peer->receive, &capacity);
    ssize_t got = capacity > 0 ? tcp_connection_read(c, at, MIN(capacity, (size_t)READ_BYTES_MAX)) : 0;
    if (got > 0) {
        receive_filled(&peer->receive, (size_t)got);
        c->stream_bytes += (uint64_t)got;
        peer->status.received_bytes += (uint64_t)got;
        tcp_wake(peer->tcp);
    }

    if (got == LOCKSTEP_EHANDSHAKE)
        tcp_complain(peer->tcp, &peer->tcp->about_peers, "connection from %s lost: %s", peer->name,
                     tls_socket_error(&c->socket, EPROTO));
    if (got < 0 || failed) {
        in_hung_up(peer);
        return;
    }

    /* Stop polling while the buffer is full, so that TCP's flow control slows the sender. tcp_consume() resumes. */
    tcp_connection_poll(c, capacity > 0 ? UV_READABLE : 0);
    in_hand_over(peer);
}

/* Disconnect a peer with an invalid certificate (P4). After a reload here, ask the peer to renew the connection,
 * which only the dialler can do. */
void tcp_in_check_certificates(struct peer *peer)
{
    struct connection *c = peer->in;
    char why[TLS_WHY_BYTES_MAX];
    if (c == NULL || c->socket.tls == NULL) return;

    if (tcp_connection_is_distrusted(c, why))
        in_hung_up(peer);
    else if (!c->renewal_requested && tls_is_old(c->socket.tls, peer->tcp->tls->context))
        c->renewal_requested = tcp_connection_send(c, &(uint8_t){RENEWAL_REQUEST}, 1);
}

/* --- the peer handshake --- */

/* Log and audit why an unidentified connection failed to prove its name, or is not a member. */
static void unidentified_report(struct connection *c, const char *why)
{
    struct tcp *tcp = c->tcp;
    char host[INET6_ADDRSTRLEN];
    tcp_host_text(&c->host, host);
    tcp_complain(tcp, &tcp->about_unidentified, "peer connection from %s failed: %s", host, why);
    if (tcp->reporter.audit != NULL) tcp->reporter.audit(tcp->reporter.context, host, why);
}

/* Send the handshake reply. Returns false, having closed the connection, if the reply is a rejection or cannot be
 * sent. */
static bool unidentified_answer(struct connection *c, struct peer_handshake_reply *reply)
{
    uint8_t message[REPLY_MESSAGE_BYTES];
    reply->accepted = reply->code == 0;

    /* Even a rejection carries the format levels, which the dialler needs to decode the reply. */
    reply->handshake.format_level = c->tcp->handshake.format_level;
    reply->handshake.format_levels = c->tcp->handshake.format_levels;

    peer_handshake_reply_write(reply, message + PEER_HEADER_BYTES);
    peer_header_seal(message, MESSAGE_HANDSHAKE_REPLY, 0, PEER_HANDSHAKE_REPLY_BYTES, 0, 0);

    if (tcp_connection_send(c, message, sizeof message) && reply->accepted) return true;
    tcp_unidentified_refuse(c);
    return false;
}

/* Return the IP address at which to dial this peer if its host name stops working, or all zeros for none.
 *
 * This lets an incoming connection redirect our outgoing one, so the sender must have shown a certificate or known
 * the cluster id. It must also claim the same address that we already dial. */
static struct in6_addr in_host_of(const struct peer *peer, const struct connection *c,
                                  const struct transport_handshake *handshake)
{
    struct in6_addr host;
    const bool is_member = handshake->cluster_id != 0 && handshake->cluster_id == peer->tcp->handshake.cluster_id;
    if ((c->socket.tls == NULL && !is_member) || strcmp(handshake->address, peer->address) != 0) return in6addr_any;

    /* A peer that listens on all addresses is reachable at the one that it connected from. */
    memcpy(&host, handshake->listen_host, sizeof host);
    return IN6_IS_ADDR_UNSPECIFIED(&host) ? c->host : host;
}

/* Make an accepted connection the one on which this peer's messages arrive. */
static void in_begin(struct peer *peer, struct connection *c, const struct transport_handshake *handshake)
{
    struct tcp *tcp = peer->tcp;
    lk_assert(peer->number != tcp->self);
    lk_assert(peer->name[0] != 0); /* the owner accepts only peers with a number */

    /* This is not a renewal, so the peer has given up any previous connection, even if we have not noticed yet. */
    tcp_in_lost(peer);
    peer->status.received_bytes += c->filled; /* the handshake */
    tcp_unidentified_admit(c, peer, CONNECTION_IN);
    peer->in = c;
    peer->in_host = in_host_of(peer, c, handshake);
    peer->hung_up = false;
    receive_reset(&peer->receive); /* the old connection may have ended in the middle of a message */

    peer->status.connected_in = true;
    if (tcp->owner.connected != NULL) tcp->owner.connected(tcp->owner.context, peer->number);
    peer->status.member_id = peer->in_member = handshake->member_id;
    peer->status.boot = peer->in_boot = handshake->boot;

    /* The peer is evidently running, so dial it now instead of waiting for the back-off to end. */
    if (peer->out == NULL && peer->attempt == NULL) tcp_dial_soon(peer);
    tcp_wake(tcp);
}

/* Let the owner check a first handshake, send the reply, and start receiving if the peer is accepted. */
static void unidentified_greet(struct connection *c, const struct transport_handshake *handshake)
{
    struct tcp *tcp = c->tcp;
    struct peer_handshake_reply reply = {0}; /* I1: a rejection gives the reason, but not this node's handshake */
    unsigned number = RAFT_MEMBERS_MAX;      /* not known yet; the owner sets it */
    reply.code = tcp->owner.handshake_check(tcp->owner.context, &number, handshake, reply.reason);
    if (reply.code == 0) reply.handshake = tcp->handshake;

    /* A valid certificate does not make a node a member, and such an attempt is audited (P7). */
    bool is_no_member = reply.code == LOCKSTEP_EDENIED || reply.code == LOCKSTEP_EGONE;
    if (is_no_member && c->socket.tls != NULL) unidentified_report(c, reply.reason);

    /* Never reveal the cluster id to a dialler that does not know the id already (I1). */
    if (handshake->cluster_id == 0) reply.handshake.cluster_id = 0;
    if (tcp->owner.peer_known != NULL) tcp->owner.peer_known(tcp->owner.context, handshake, &reply.known);
    if (!unidentified_answer(c, &reply)) return;

    lk_assert(number < RAFT_MEMBERS_MAX);
    in_begin(&tcp->peers[number], c, handshake);
}

/* Accept a renewal, but only from the process that sends on the existing connection. The owner has already
 * validated that process. */
static void unidentified_renew(struct connection *c, const struct transport_handshake *handshake)
{
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        struct peer *peer = &c->tcp->peers[i];
        if (peer->in == NULL || strcmp(peer->name, handshake->name) != 0) continue;
        if (peer->in_member != handshake->member_id || peer->in_boot != handshake->boot) continue;

        if (!unidentified_answer(c, &(struct peer_handshake_reply){0})) return;
        tcp_connection_close(&peer->successor);
        tcp_unidentified_admit(c, peer, CONNECTION_SUCCESSOR);
        peer->successor = c;
        return;
    }

    struct peer_handshake_reply reply = {.code = LOCKSTEP_EUNAVAILABLE, .reason = "the old connection has ended"};
    (void)unidentified_answer(c, &reply);
}

/* Reject a handshake that names another node than its certificate. Otherwise any node could impersonate another
 * (P1). */
static void unidentified_refuse_name(struct connection *c, const struct transport_handshake *handshake)
{
    struct peer_handshake_reply reply = {.code = LOCKSTEP_EHANDSHAKE};
    text_append(reply.reason, sizeof reply.reason,
                "the handshake names %s, but the certificate belongs to node %s; each node needs its own certificate",
                handshake->name, tls_peer_holder(c->socket.tls)->name);
    unidentified_report(c, reply.reason);
    (void)unidentified_answer(c, &reply);
}

void tcp_unidentified_read(struct connection *c)
{
    struct transport_handshake handshake;
    struct peer_header header;
    /* TLS delivers no data until the certificate has been verified as a node of this cluster (P1). */
    int rc = tcp_greeting_read(c, &header);
    struct tls *tls = c->socket.tls;
    if (rc == 0) return;
    if (rc == LOCKSTEP_EHANDSHAKE) unidentified_report(c, tls_socket_error(&c->socket, EPROTO));

    const bool is_handshake =
        rc == 1 && (header.type == MESSAGE_HANDSHAKE || (header.type == RENEWAL_HANDSHAKE && tls != NULL));
    rc = is_handshake ? peer_handshake_read(c->greeting + PEER_HEADER_BYTES, header.fields_bytes, &handshake)
                      : LOCKSTEP_EPROTO;

    if (rc == LOCKSTEP_EVERSION)
        unidentified_greet(c, &handshake); /* the owner rejects by the levels alone */
    else if (rc != 0)
        tcp_unidentified_refuse(c);
    else if (tls != NULL && strcmp(handshake.name, tls_peer_holder(tls)->name) != 0)
        unidentified_refuse_name(c, &handshake);
    else if (header.type == RENEWAL_HANDSHAKE)
        unidentified_renew(c, &handshake);
    else
        unidentified_greet(c, &handshake);
}
