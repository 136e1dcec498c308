/* SPDX-License-Identifier: Apache-2.0 */
/* tcp.h - messages between nodes over TCP. Thread: loop. */
#ifndef LOCKSTEP_TRANSPORT_TCP_TCP_H
#define LOCKSTEP_TRANSPORT_TCP_TCP_H

#include <uv.h>

#include "base/users/local_users.h"
#include "proto/tls/tls.h"
#include "transport/transport.h"

/* Receives the reasons why TLS failed, or why a user was rejected. */
struct tcp_reporter {
    void *context;
    void (*log)(void *context, const char *text);
    /* Called for every failed TLS handshake of an accepted connection. May be NULL. */
    void (*audit)(void *context, const char *host, const char *why);
};

struct tcp_options {
    uv_loop_t *loop;
    struct transport_owner owner;
    struct transport_handshake handshake; /* sent to every peer; handshake_set() changes it later */
    unsigned self;                        /* this node's own number, which is never dialled */
    unsigned peer_count;                  /* elements of `peers`; peer_set() changes them and adds more */
    struct {
        const char *name; /* must match the name in the peer's handshake; "" = the number is free */
        /* HOST:PORT or [IPV6]:PORT, resolved at each attempt to connect; "" = not dialled */
        const char *address;
    } peers[RAFT_MEMBERS_MAX]; /* the strings are copied */
    const char *listen;        /* HOST:PORT to listen on */
    uint64_t queued_bytes_max; /* limit on the bytes of entries queued for one peer */
    /* NULL without [tls]. Outlives the transport, and a reload changes the content. */
    const struct tls_policy *tls;
    /* The users whose processes may be peers (TL5); NULL = all. Outlives the transport. */
    const struct local_users *users;
    struct tcp_reporter reporter;
};

/* Listen for peers and begin to dial them. Call before the loop runs, because resolving the listen address blocks.
 * Allocates.
 * why     on error: a message for the user
 * Errors  EINVAL: an address cannot be parsed; EEXIST: the address is in use; EIO: the name is not resolved, or
 *         another error of the system; ENOMEM
 * ret     closed by its `close`; the loop must then run until the handles are closed. Closing calls no owner
 *         function and does not touch the ring, so the node may be freed before. */
int tcp_open(const struct tcp_options *options, struct transport **ret, char *why, size_t why_capacity);

/* Whether HOST is 0.0.0.0 or ::, in any spelling. A node can listen on such an address, but peers cannot use it to
 * connect. */
bool tcp_address_is_any(const char *address);
/* Whether only this host can reach the address: localhost, 127.x.x.x or [::1]. */
bool tcp_address_is_loopback(const char *address);
/* The IP address; IPv4 is mapped into IPv6. */
struct in6_addr tcp_host_of(const struct sockaddr *address);
/* The key by which unidentified connections are counted: an IPv4 address, or the /64 of an IPv6 address, because a
 * single host can use every address of its /64. */
struct in6_addr tcp_network_of(struct in6_addr host);

#endif
