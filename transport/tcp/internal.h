/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - the state that tcp.c, dial.c, accept.c and unidentified.c share. Thread: loop.
 *
 * A renewal moves the stream of messages to a connection with the current certificates. The node notices nothing.
 *
 *   dialler                                                    acceptor
 *      <-- old connection: RENEWAL_REQUEST ------------------- only if the acceptor's files have changed
 *      --- new connection: TLS handshake, RENEWAL_HANDSHAKE ->
 *      <-- new connection: MESSAGE_HANDSHAKE_REPLY ----------- until here a failure leaves the old connection in use
 *      --- new connection: u64 N, the rest of the stream ----> reads the old connection up to byte N, and closes it */
#ifndef LOCKSTEP_TRANSPORT_TCP_INTERNAL_H
#define LOCKSTEP_TRANSPORT_TCP_INTERNAL_H

#include <netinet/in.h>

#include "base/random.h"
#include "base/resolve.h"
#include "proto/tls/socket.h"
#include "transport/peer_message.h"
#include "transport/tcp/receive.h"
#include "transport/tcp/sendq.h"
#include "transport/tcp/tcp.h"

enum {
    BACKOFF_MS_MIN = 50,
    UNIDENTIFIED_MAX = 32,
    PEER_LOOKUPS_MAX = 4, /* threads that look up host names for one peer */
    /* Four for each peer during renewals, plus the unidentified connections; doubled, because a closed connection
     * keeps its slot until libuv has released the handle. */
    CONNECTIONS_MAX = 2 * (4 * RAFT_MEMBERS_MAX + UNIDENTIFIED_MAX),
    REPLY_MESSAGE_BYTES = PEER_HEADER_BYTES + PEER_HANDSHAKE_REPLY_BYTES,
    RENEWAL_REQUEST = 'R',                  /* a single byte */
    RENEWAL_HANDSHAKE = MESSAGE_HANGUP - 1, /* a type of message, with the fields of a peer handshake */
    RENEWAL_COUNT_BYTES = 8,
    COMPLAINTS_MAX = 16,
    COMPLAINT_BYTES_MAX = TRANSPORT_ADDRESS_BYTES_MAX + TLS_WHY_BYTES_MAX,
};

enum connection_state {
    CONNECTION_FREE,
    CONNECTION_RESOLVING,  /* dialled (dial.c): has no socket yet, and polls the descriptor of the peer's lookup */
    CONNECTION_CONNECTING, /* connect() is in progress */
    CONNECTION_TLS_HANDSHAKE,
    CONNECTION_GREETING,     /* waits for the reply to our peer handshake */
    CONNECTION_OUT,          /* carries our messages */
    CONNECTION_RETIRED,      /* replaced by a renewal; waits for the peer to close it */
    CONNECTION_UNIDENTIFIED, /* accepted (accept.c): no peer handshake yet */
    CONNECTION_SUCCESSOR,    /* will replace IN when a renewal completes */
    CONNECTION_IN,           /* carries the peer's messages */
    CONNECTION_CLOSING,      /* the slot is in use until libuv releases the handle */
};

enum unidentified_stage {
    UNIDENTIFIED_SILENT, /* no input yet */
    UNIDENTIFIED_HEARD,  /* has input, and waits for its first turn */
    UNIDENTIFIED_SERVED, /* the handshakes are in progress */
};

struct connection {
    uv_poll_t poll;
    struct tcp *tcp;
    struct peer *peer; /* NULL for an UNIDENTIFIED connection */
    enum connection_state state;
    struct tls_socket socket;
    int events;                                                  /* events that uv_poll waits for */
    uint64_t deadline_ms;                                        /* for an attempt or an UNIDENTIFIED connection */
    size_t filled;                                               /* bytes of `greeting` that have arrived */
    uint8_t greeting[PEER_HEADER_BYTES + PEER_FIELDS_BYTES_MAX]; /* the incoming handshake or its reply */

    uint64_t stream_bytes; /* of the node's messages, sent or received here */
    bool renewal_requested;
    uint64_t invalid_since_ms; /* when the other end's certificate was first found invalid (P4); 0 = valid */

    struct in6_addr host; /* of an UNIDENTIFIED connection */
    bool from_peer_host;  /* we dial some peer at that same host */
    bool has_pass;        /* its first packet had the digest of the cluster secret */
    enum unidentified_stage stage;
};

struct peer {
    struct tcp *tcp;
    unsigned number;
    char name[TRANSPORT_NAME_BYTES_MAX]; /* "" = the number is free */
    char address[TRANSPORT_ADDRESS_BYTES_MAX];
    struct in6_addr host; /* that was dialled last */

    struct connection *out;     /* NULL = not connected */
    struct connection *attempt; /* the next `out`, until the peer handshake is accepted; a renewal if `out` exists */
    struct connection *retired; /* the `out` before a renewal, until the peer has read all bytes */
    bool renewal_due;
    bool plain_next; /* P2: the next attempt does not use TLS */
    /* A lookup cannot be cancelled, so it keeps its place until it is done, even if its answer is no longer wanted. */
    struct lookup *lookups[PEER_LOOKUPS_MAX];
    struct lookup *lookup;         /* the one of them whose answer is wanted; NULL = none */
    int answer;                    /* of the current attempt, as for the owner's `dialled` */
    bool has_dialled_name;         /* the last attempt used the host name rather than an IP address */
    uint32_t attempts;             /* selects among the addresses of a host name */
    uint64_t dialled_ms, retry_ms; /* when the last attempt began, and when the next is due */
    uint32_t backoff_ms;
    struct sendq *queue; /* NULL = the number was never used, so nothing is allocated */

    struct connection *in;        /* NULL = not connected; `receive` may still hold messages */
    struct connection *successor; /* the next `in`, during a renewal */
    struct in6_addr in_host;      /* where the sender of `in` listens; zeros = not known */
    uint64_t in_boot;
    raft_member in_member; /* sender of the messages in `receive` */
    bool hung_up;          /* next() returns MESSAGE_HANGUP when `receive` is empty */
    struct receive receive;
    struct transport_peer_status status;
};

/* The lines logged in the current minute, to suppress repeats. */
struct complaints {
    uint32_t checksums[COMPLAINTS_MAX];
    unsigned count;
    uint64_t forget_ms;
};

struct tcp {
    struct transport base;
    uv_loop_t *loop;
    struct transport_owner owner;
    struct transport_handshake handshake;
    unsigned self;
    uint64_t queued_bytes_max;
    struct peer peers[RAFT_MEMBERS_MAX];
    unsigned peers_used; /* no later peer has ever had a name */
    unsigned cursor;     /* peer that next() looks at first */
    bool cursor_whole;   /* next() returned a complete message, which consume() removes */

    const struct tls_policy *tls; /* NULL without [tls] */
    uint64_t look_ms;             /* when to look at the certificates of all connections; UINT64_MAX = never */
    const struct local_users *users;
    struct tcp_reporter reporter;
    struct complaints about_peers, about_unidentified;

    struct connection *unidentified[UNIDENTIFIED_MAX]; /* the oldest first */
    unsigned unidentified_count;
    uint64_t unidentified_spent_ns;      /* time spent on handshakes since the last pause (P3) */
    uint64_t unidentified_rest_until_ms; /* 0 = unidentified connections are served */

    uv_poll_t listener;
    int listen_fd;
    struct in6_addr listen_host;     /* zeros = all addresses */
    uint64_t listen_paused_until_ms; /* 0 = listening */
    uv_timer_t timer;
    struct connection connections[CONNECTIONS_MAX];
    uint64_t refused;
    struct random jitter;
    bool closing;
    unsigned handles; /* open handles; closing the last frees this struct */
};

/* --- tcp.c --- */

void tcp_socket_tune(int fd);
void tcp_host_text(const struct in6_addr *host, char ret[INET6_ADDRSTRLEN]);
/* The current context, which knows the pass if the owner knows the secret. Only with [tls]. */
struct tls_context *tcp_context(struct tcp *tcp);
void tcp_wake(struct tcp *tcp);
void tcp_handle_gone(struct tcp *tcp);
/* Start the timer for the earliest deadline. */
void tcp_timer_arm(struct tcp *tcp);
/* Log a line, unless it is a repeat or this minute's limit has been reached. */
void tcp_complain(struct tcp *tcp, struct complaints *said, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Takes over the descriptor. NULL: no connection is free, and the descriptor is closed. */
struct connection *tcp_connection_open(struct tcp *tcp, int fd, enum connection_state state, int events);
/* Close the connection, if there is any, and set the pointer to NULL. */
void tcp_connection_close(struct connection **connection);
/* Wait for these events, and for the events that TLS needs. 0 = for nothing. */
void tcp_connection_poll(struct connection *c, int events);
/* Send a few bytes on an idle socket, which always has space. False: the connection is broken, see errno. */
bool tcp_connection_send(struct connection *c, const void *bytes, size_t count);

/* Returns the bytes that were read, which may be 0, or an error after which the connection must be closed.
 * EHANDSHAKE: TLS failed, see tls_socket_error(). ECLOSED: the other end has closed. EIO: see errno. */
ssize_t tcp_connection_read(struct connection *c, void *to, size_t capacity);

/* Read more of a peer handshake or reply, and never past its end. Returns 1 when complete, with the header in *ret;
 * 0 when incomplete; otherwise an error as above, or for a malformed message. */
int tcp_greeting_read(struct connection *c, struct peer_header *ret);

/* P4: whether the other end's certificate has been invalid for too long. If so, logs the reason and fills `why`. */
bool tcp_connection_is_distrusted(struct connection *c, char why[TLS_WHY_BYTES_MAX]);

/* --- dial.c --- */

void tcp_dialled_event(struct connection *c, bool readable, bool failed);
/* When to call tcp_dial_tick(); UINT64_MAX = never. */
uint64_t tcp_dial_due_ms(const struct peer *peer);
void tcp_dial_tick(struct peer *peer);
/* Skip the back-off. */
void tcp_dial_soon(struct peer *peer);
/* Close all dialled connections and drop the queued messages. The text is the reason in the status. */
void tcp_out_lost(struct peer *peer, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Write until the queue is empty or the socket is full. In the second case tcp_dialled_event() continues. */
void tcp_out_write(struct peer *peer);
void tcp_out_check_certificates(struct peer *peer);

/* --- accept.c --- */

/* Continue the TLS handshake or peer handshake of an unidentified connection. */
void tcp_unidentified_read(struct connection *c);
void tcp_successor_event(struct peer *peer, bool failed);
void tcp_in_event(struct peer *peer, bool failed);
/* Close the accepted connections. Complete messages that have arrived are still handed out. */
void tcp_in_lost(struct peer *peer);
void tcp_in_check_certificates(struct peer *peer);

/* --- unidentified.c --- */

void tcp_listener_event(uv_poll_t *poll, int status, int events);
void tcp_unidentified_event(struct connection *c);
/* The connection belongs to this peer from now on. */
void tcp_unidentified_admit(struct connection *c, struct peer *peer, enum connection_state state);
void tcp_unidentified_refuse(struct connection *c);
/* When to call tcp_unidentified_tick(); UINT64_MAX = never. */
uint64_t tcp_unidentified_due_ms(const struct tcp *tcp);
void tcp_unidentified_tick(struct tcp *tcp);

#endif
