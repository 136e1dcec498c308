/* SPDX-License-Identifier: Apache-2.0 */
/* rig.h - an API server on a real loop and real sockets, between a fake node and test clients.
 * Everything runs in one thread; rig_settle() runs all pending work. The API server runs on the test's clock, which
 * moves in rig_wait(), and by 1 us at each reading. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_API_RIG_H
#define LOCKSTEP_TESTS_UNIT_SERVER_API_RIG_H

#include "proto/api/methods.h"
#include "proto/grpc/client.h"
#include "proto/tls/socket.h"
#include "server/api/api.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/fake_node.h"

enum { CLIENT_CALLS_MAX = 64, CLIENT_LAST_BYTES = 8192, CLIENT_TAIL_BYTES = 192 };

struct client_call {
    struct grpc_client_call *call; /* NULL when over */
    unsigned messages, ends;
    unsigned long_messages;          /* that do not fit into `first` */
    uint8_t last[CLIENT_LAST_BYTES]; /* the beginning of the last message, and its end: */
    uint8_t tail[CLIENT_TAIL_BYTES];
    uint8_t first[256]; /* the beginning of the first message */
    size_t first_bytes, last_bytes, bytes;
    int status;
    bool from_server;
    char message[400];
    char leader[80], retry_after[16], outcome[32], cause[16], code[16], error[360], repeated[8]; /* trailers */
    char time[24], key_window[24];
    char cluster_id[24], position[24], durability[8];
};

struct client {
    int fd;               /* -1: none */
    bool closed;          /* by the server */
    bool deaf;            /* does not read */
    const char *preamble; /* is still to be sent; NULL = none */
    struct tls_socket socket;
    struct grpc_client *grpc;
    unsigned drains;
    struct client_call calls[CLIENT_CALLS_MAX];
};

struct rig {
    uv_loop_t loop;
    uv_prepare_t prepare;
    char address[32];
    int port;
    unsigned host;              /* new connections come from 127.0.0.1 + host */
    bool by_own_socket;         /* new connections use the node's Unix socket */
    const char *preamble;       /* the first bytes of new clients; NULL = none */
    struct tls_context *tls;    /* for new clients; NULL = plain text */
    struct api_options options; /* change between rig_init and rig_open */
    struct api *api;
    struct node node;
    struct pool pool;
    struct client clients[4];
};

void rig_init(struct rig *rig);
void rig_open(struct rig *rig);
void rig_close(struct rig *rig);
void rig_step(struct rig *rig);
bool client_pump(struct client *client); /* Send and receive pending bytes without an iteration of the server. */
void rig_settle(struct rig *rig);
/* Let `ms` pass on the test's clock, with iterations in between. */
void rig_wait(struct rig *rig, unsigned ms);
/* Settle, after a moment of real time. */
void rig_idle(struct rig *rig);

/* Wait for one of the API server's timers: up to 20 s pass on the test's clock. */
#define RIG_RUN_UNTIL(rig, condition)                                                                                  \
    for (int waits = 0; !(condition); rig_wait(rig, 10)) ck_assert_msg(waits++ < 2000, "never true: %s", #condition)
/* Wait for the kernel or for another thread: no timer expires meanwhile. */
#define RIG_IDLE_UNTIL(rig, condition) UNIT_WAIT_UNTIL(condition, rig_idle(rig))

/* A connected socket, non-blocking. */
int rig_connect(struct rig *rig);
struct client *client_open(struct rig *rig, unsigned index);
void client_close(struct client *client);
/* A call with one message; `more` leaves the request open. */
struct grpc_client_call *rig_call(struct client *client, unsigned index, const char *path, const void *bytes, size_t n,
                                  bool more);
/* Start a call with a timeout or with the metadata lockstep-forward: no. */
struct grpc_client_call *client_call_with(struct client *client, unsigned index, const char *path, const void *bytes,
                                          size_t n, uint64_t timeout_ns, bool no_forward);

/* Start a call with one whole request. metadata  names and values in turn, and then NULL; may be NULL */
struct client_call *rig_request(struct client *client, unsigned index, const char *path, struct slice request,
                                uint64_t timeout_ns, const char *const *metadata);
#define METADATA(...) ((const char *const[]){__VA_ARGS__, NULL})

/* A message of proto/api/pb.h as bytes, which stay valid for the next 15 uses. */
#define ENCODED(...) rig_encode(PB_TYPE_OF((&(__VA_ARGS__))), &(__VA_ARGS__))
struct slice rig_encode(const struct pb_type *type, const void *message);
/* The request of Propose, ProposeStream or Query for these bytes; valid as long as the result of ENCODED(). */
struct slice rig_wrap(enum rpc rpc, uint32_t kind, struct slice request);
/* The machine's answer with this code and these bytes. */
struct reply rig_reply(int32_t code, struct slice body);
/* Check the trailers of a call that the machine has ended with this Error, whose message is not compared. */
void rig_expect_error(const struct client_call *call, enum grpc_status status, const char *outcome,
                      struct pb_error error);
/* Add a command with a single event to the node's history. */
void rig_add_event(struct rig *rig, const char *name, struct slice data);

/* Send the request, settle, and return the response. *ret_closed says whether the server closed the connection. */
const char *rig_http(struct rig *rig, const char *request, bool *ret_closed);
/* The value of a metric of /metrics. */
long rig_metric(struct rig *rig, const char *name);

#endif
