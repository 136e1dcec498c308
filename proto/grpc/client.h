/* SPDX-License-Identifier: Apache-2.0 */
/* client.h - the client side of a gRPC connection over HTTP/2. This is a codec without sockets, clocks or threads:
 * the owner does the I/O and enforces deadlines. Thread: the owner's. Owns: the calls and their pool memory.
 *
 * Callbacks run only inside grpc_client_receive(), grpc_client_send() and grpc_client_close(), and may use every
 * other grpc_client_* function. Each call ends exactly once, either with call_end or through grpc_client_cancel().
 * After that, the pointer is invalid and no callback follows.
 *
 * The owner returns flow-control credit with grpc_client_consumed(), so a slow owner slows the server down instead
 * of filling memory. Queued requests are limited per call; at the limit, sending returns LOCKSTEP_EFULL. */
#ifndef LOCKSTEP_PROTO_GRPC_CLIENT_H
#define LOCKSTEP_PROTO_GRPC_CLIENT_H

#include "proto/grpc/grpc.h"
#include "base/pool.h"

struct grpc_client;
struct grpc_client_call;

struct grpc_client_limits {
    size_t message_bytes_max; /* a longer response ends the call with RESOURCE_EXHAUSTED */
    /* For each call: response bytes that the server may send before the owner consumes them. */
    size_t call_window_bytes;
    size_t call_send_bytes_max; /* for each call: queued request bytes; a single message of any size fits */
    size_t messages_bytes_max;  /* from the pool, for all messages of this connection */
};

/* The result of a call. The texts are valid during the callback. */
struct grpc_client_result {
    int status;           /* enum grpc_status, or another number that the server sent */
    struct slice message; /* already percent-decoded */
    /* True: the server sent this status. False: this side made it after a lost connection or a reset. */
    bool from_server;
    bool untouched;                /* the server has certainly not processed the call (refused, or after a GOAWAY) */
    const struct grpc_pair *pairs; /* metadata and trailers with the prefix "lockstep-" */
    size_t pair_count;
};

struct grpc_client_ops {
    /* A complete message has arrived. The bytes are valid during the callback. Call grpc_client_consumed(call, n)
     * later. */
    void (*call_message)(void *owner, struct grpc_client_call *call, const uint8_t *bytes, size_t n);
    /* The call has ended. The pointer is invalid after this callback. */
    void (*call_end)(void *owner, struct grpc_client_call *call, const struct grpc_client_result *result);
    /* The server accepts no new calls on this connection (GOAWAY). Running calls continue. May be NULL. */
    void (*draining)(void *owner);
};

/* Open the codec for a connection. The HTTP/2 preface and settings are ready to send; the socket need not be
 * connected yet. Allocates from the pool.
 * authority  host:port, sent with every call; copied
 * Errors  LOCKSTEP_ENOMEM; LOCKSTEP_EINVAL: authority is too long */
int grpc_client_open(struct pool *pool, const struct grpc_client_limits *limits, const struct grpc_client_ops *ops,
                     void *owner, const char *authority, struct grpc_client **ret);

/* End all calls with UNAVAILABLE (from_server is false) through call_end, and free all memory. Accepts NULL. */
void grpc_client_close(struct grpc_client *client);

/* Process bytes from the socket. After an error close the connection: LOCKSTEP_EPROTO: the server broke the
 * protocol; LOCKSTEP_ENOMEM: the memory budget is spent. */
int grpc_client_receive(struct grpc_client *client, const uint8_t *bytes, size_t n);

/* Get bytes for the socket. Returns the number of bytes written to `to`, at most `capacity`; 0 = nothing to send
 * now. */
size_t grpc_client_send(struct grpc_client *client, uint8_t *to, size_t capacity);
bool grpc_client_wants_write(const struct grpc_client *client);

/* Whether the server has sent its settings, so that it speaks HTTP/2 and its limits are known. Calls that start
 * earlier may reach any program that listens there. */
bool grpc_client_greeted(const struct grpc_client *client);

/* Whether the connection can be closed: it has failed, or the last call after a GOAWAY has ended. */
bool grpc_client_finished(const struct grpc_client *client);

/* Number of calls that have started and not ended. */
uint32_t grpc_client_call_count(const struct grpc_client *client);

/* Start a call. Nothing is sent before grpc_client_send().
 * path        for example "/lockstep.v1.Lockstep/Propose"; static text
 * timeout_ns  for the grpc-timeout header; 0 = none. The owner must cancel the call when the time is over.
 * pairs       metadata to send, copied; at most GRPC_PAIRS_MAX
 * user        returned by grpc_client_user()
 * Errors  LOCKSTEP_EFULL: the server's limit of calls or the memory budget is reached; wait for a call_end.
 *         LOCKSTEP_ECLOSED: the connection accepts no new calls; open another connection. */
int grpc_client_start(struct grpc_client *client, const char *path, uint64_t timeout_ns, const struct grpc_pair *pairs,
                      size_t pair_count, void *user, struct grpc_client_call **ret);
void *grpc_client_user(const struct grpc_client_call *call);

/* Queue a message. Errors  LOCKSTEP_EFULL: try again after grpc_client_send(); LOCKSTEP_ENOMEM: the budget is
 * spent; cancel the call. */
int grpc_client_message(struct grpc_client_call *call, const uint8_t *bytes, size_t n);

/* Queue a message without a copy: claim space for bytes_max, fill it, and commit the number of bytes used. Do not use
 * the call between claim and commit. A claim without a commit has no effect. Errors as grpc_client_message(). */
int grpc_client_claim(struct grpc_client_call *call, size_t bytes_max, uint8_t **ret);
void grpc_client_commit(struct grpc_client_call *call, size_t bytes);

/* Declare that no more messages follow from this side. */
void grpc_client_half_close(struct grpc_client_call *call);

/* Give the flow-control credit for n bytes of received messages back. */
void grpc_client_consumed(struct grpc_client_call *call, size_t n);

/* Cancel a call with RST_STREAM(CANCEL). The pointer is invalid afterwards, and no callback follows. */
void grpc_client_cancel(struct grpc_client_call *call);

#endif
