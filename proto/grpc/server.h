/* SPDX-License-Identifier: Apache-2.0 */
/* server.h - the server side of an HTTP/2 connection that carries gRPC. A codec: it turns bytes into calls and
 * back, and uses no socket, clock or thread. The owner reads and writes the socket and watches deadlines.
 * Thread: the owner's. Owns: the calls and their memory from the pool.
 * 1  Callbacks run only inside grpc_conn_receive(), grpc_conn_send(), grpc_conn_tick() and grpc_conn_close(). A
 *    callback may use all grpc_call_* functions, but not these four.
 * 2  Every opened call ends exactly once for the owner: when the owner calls grpc_call_finish(), or with
 *    call_cancel. After that the pointer is invalid and no callback follows.
 * 3  The owner gives the flow-control credit for a request back with grpc_call_consumed(), so that a slow owner
 *    slows the client down. The credit of the whole connection is given back as bytes arrive. Otherwise incomplete
 *    messages of many calls could use it up and wait for each other for ever. The memory budget limits incomplete
 *    messages instead.
 * 4  The memory of a connection has two limits. Messages may use limits.messages_bytes_max; a call that would exceed
 *    this limit ends with RESOURCE_EXHAUSTED. The protocol, including nghttp2, may use GRPC_CONN_BYTES + calls_max *
 *    GRPC_CALL_BYTES; exceeding this limit ends the connection, which no correct client reaches.
 * 5  An error of the client ends its call with a status if possible, and the connection otherwise. A connection that
 *    has failed has no open call after grpc_conn_receive() or grpc_conn_send().
 * 6  The calls of a connection send round-robin, so a large reply holds up no other call. */
#ifndef LOCKSTEP_PROTO_GRPC_SERVER_H
#define LOCKSTEP_PROTO_GRPC_SERVER_H

#include "proto/grpc/grpc.h"
#include "proto/grpc/message.h"

struct grpc_conn;
struct grpc_call;

enum { GRPC_CONN_BYTES = 512 << 10, GRPC_CALL_BYTES = 8192, GRPC_MESSAGE_SECONDS_MAX = 60, GRPC_KEY_BYTES_MAX = 128 };

enum { GRPC_TRACEPARENT_BYTES = 55 };

struct grpc_conn_limits {
    uint32_t calls_max;       /* open calls at a time; further calls are refused with RST_STREAM(REFUSED_STREAM) */
    size_t message_bytes_max; /* a longer request ends its call with RESOURCE_EXHAUSTED */
    /* For each call: request bytes that the client may send before the owner consumes them. */
    size_t call_window_bytes;
    size_t call_send_bytes_max; /* for each call: waiting replies; a single reply of any size fits */
    size_t conn_send_bytes_max; /* for all calls together; a single reply of any size fits */
    size_t messages_bytes_max;  /* from the pool: incomplete requests and waiting replies */
    /* Trailer for calls that this codec ends before the owner has received a message. Static text. */
    struct grpc_pair untouched;
};

/* The request's headers. The texts are valid until the call ends. */
struct grpc_request {
    struct slice path;             /* "/lockstep.v1.Lockstep/Propose" */
    uint64_t timeout_ns;           /* 0 = no timeout */
    const struct grpc_pair *pairs; /* metadata with the prefix "lockstep-" */
    size_t pair_count;
    /* The metadata "idempotency-key". `at` is NULL if there is none. Empty if the key is too long or came twice. */
    struct slice idempotency_key;
    struct slice traceparent; /* the beginning of that metadata, unchecked; empty if there is none */
};

struct grpc_conn_ops {
    /* A call with valid headers. The owner may finish the call immediately, for example with UNIMPLEMENTED. */
    void (*call_open)(void *owner, struct grpc_call *call, const struct grpc_request *request);
    /* A complete message has arrived. The bytes are valid during the callback. Call grpc_call_consumed(call, n)
     * later. */
    void (*call_message)(void *owner, struct grpc_call *call, const uint8_t *bytes, size_t n);
    /* The client sends no more messages. */
    void (*call_half_close)(void *owner, struct grpc_call *call);
    /* The client, the connection or this codec has ended the call. The pointer is invalid after this callback. */
    void (*call_cancel)(void *owner, struct grpc_call *call);
    /* There is space again after LOCKSTEP_EFULL. */
    void (*call_writable)(void *owner, struct grpc_call *call);
};

/* Open the codec for a connection whose first bytes are the HTTP/2 preface. The settings are ready to send. ops and
 * limits are copied.
 * Errors  LOCKSTEP_ENOMEM. Allocates the struct from the heap, and everything else from the pool. */
int grpc_conn_open(struct pool *pool, const struct grpc_conn_limits *limits, const struct grpc_conn_ops *ops,
                   void *owner, struct grpc_conn **ret);

/* Cancel all open calls through call_cancel, and free all memory. Accepts NULL. */
void grpc_conn_close(struct grpc_conn *conn);

/* Process bytes from the socket. Errors  LOCKSTEP_EPROTO or LOCKSTEP_ENOMEM: send the remaining bytes, then close. */
int grpc_conn_receive(struct grpc_conn *conn, const uint8_t *bytes, size_t n);

/* Get bytes for the socket. Returns the number of bytes written to `to`, at most `capacity`; 0 = nothing to send
 * now. */
size_t grpc_conn_send(struct grpc_conn *conn, uint8_t *to, size_t capacity);

/* Call once a second. Ends calls whose message is still incomplete after GRPC_MESSAGE_SECONDS_MAX with
 * DEADLINE_EXCEEDED, through call_cancel. O(1) if no message is incomplete. */
void grpc_conn_tick(struct grpc_conn *conn);

/* Call `visit` for each open call. `visit` may finish the call. */
void grpc_conn_visit(struct grpc_conn *conn, void (*visit)(void *context, struct grpc_call *call), void *context);

/* Let the client open at least this many calls at a time. The limit never falls. */
void grpc_conn_allow_calls(struct grpc_conn *conn, uint32_t calls);

/* Ask the client to use another connection, by a GOAWAY that rejects no calls (RFC 9113, 6.8). */
void grpc_conn_announce_end(struct grpc_conn *conn);

/* Accept no new calls (GOAWAY) and let the open calls finish. */
void grpc_conn_drain(struct grpc_conn *conn);

/* Whether the socket can be closed, because no more bytes will be sent or received. */
bool grpc_conn_finished(const struct grpc_conn *conn);

/* Number of calls that are open for the owner. */
uint32_t grpc_conn_call_count(const struct grpc_conn *conn);

/* Bytes that wait because the client does not read, and bytes that the connection has taken from the pool. */
size_t grpc_conn_queued_bytes(const struct grpc_conn *conn);
size_t grpc_conn_held_bytes(const struct grpc_conn *conn);

/* Whether the codec holds a reply that is not sent yet, or a request that is not complete yet. */
bool grpc_conn_awaits_client(const struct grpc_conn *conn);

/* A pointer for the owner, initially NULL. */
void grpc_call_user_set(struct grpc_call *call, void *user);
void *grpc_call_user(const struct grpc_call *call);

/* Send this metadata entry with the call's response headers, and again with its trailers, whoever ends the call. The
 * entry is read each time, and is left out while its value is empty. It must outlive the connection. */
void grpc_call_label_set(struct grpc_call *call, const struct grpc_pair *label);

/* Queue a reply. Errors  LOCKSTEP_EFULL: wait for call_writable, or finish; LOCKSTEP_ENOMEM: finish. */
int grpc_call_reply(struct grpc_call *call, const uint8_t *bytes, size_t n);

/* Queue a reply without a copy: claim space for bytes_max, fill it, and commit the number of bytes used. Do not use
 * the call between claim and commit. A claim without a commit has no effect. Errors as grpc_call_reply(). */
int grpc_call_claim(struct grpc_call *call, size_t bytes_max, uint8_t **ret);
void grpc_call_commit(struct grpc_call *call, size_t bytes);

/* Take over replies that lie in the owner's memory, whatever their size. Without replies, only the headers are sent. */
void grpc_call_send(struct grpc_call *call, struct grpc_outbox *replies);

/* Whether the owner should stop producing replies. If so, call_writable follows later. */
bool grpc_call_is_full(struct grpc_call *call);

/* End the call after the waiting replies were sent. The pointer is invalid for the owner afterwards.
 * message  UTF-8, may be empty
 * pairs    at most GRPC_TRAILERS_MAX trailers. Both are copied. What exceeds the limits of grpc.h is left out. */
void grpc_call_finish(struct grpc_call *call, enum grpc_status status, struct slice message,
                      const struct grpc_pair *pairs, size_t pair_count);

/* Give the flow-control credit for one received message of n bytes back, with that of its prefix. */
void grpc_call_consumed(struct grpc_call *call, size_t n);

#endif
