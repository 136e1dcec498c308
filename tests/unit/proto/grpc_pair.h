/* SPDX-License-Identifier: Apache-2.0 */
/* grpc_pair.h - connects a client codec to a server codec in memory and records the events of both. The server acts as
 * a small service. Thread: the test's. */
#ifndef LOCKSTEP_TESTS_UNIT_PROTO_GRPC_PAIR_H
#define LOCKSTEP_TESTS_UNIT_PROTO_GRPC_PAIR_H

#include "proto/grpc/client.h"
#include "proto/grpc/server.h"

enum { PAIR_CALLS_MAX = 512 };

/* The events of one call on one side. */
struct pair_call {
    struct grpc_call *served;         /* server side; NULL when over */
    struct grpc_client_call *started; /* client side; NULL when over */
    unsigned messages;
    size_t bytes;      /* of all messages */
    uint8_t last[256]; /* the beginning of the last message */
    size_t last_bytes;
    unsigned half_closes, cancels, ends, writables;
    char path[160];
    uint64_t timeout_ns;
    char forward[64]; /* metadata lockstep-forward */
    int status;
    char message[256];
    bool from_server, untouched;
    char leader[64]; /* trailer lockstep-leader */
};

struct pair {
    struct pool pool;
    struct grpc_conn *server;
    struct grpc_client *client;
    struct grpc_conn_limits server_limits;
    struct grpc_client_limits client_limits;
    bool echo;        /* the server echoes every message and answers the half-close with OK */
    bool hold;        /* the server does not give credit back */
    bool client_hold; /* the client does not give credit back */
    size_t fragment;  /* bytes handed over at a time; 0 = all */
    bool client_deaf; /* the server's output is not delivered */
    unsigned opened, drains;
    struct pair_call at_server[PAIR_CALLS_MAX]; /* in the order opened */
    struct pair_call at_client[PAIR_CALLS_MAX]; /* by the index given to pair_start */
    uint64_t to_server_bytes, to_client_bytes;
};

/* Sets the default limits. A test may change pair->..._limits before pair_open(). */
void pair_init(struct pair *pair);
void pair_open(struct pair *pair);
void pair_close(struct pair *pair);

/* Passes bytes in both directions until none are left. Returns false if a codec refused input. */
bool pair_run(struct pair *pair);

/* Start call number `index`. */
struct grpc_client_call *pair_start(struct pair *pair, unsigned index, const char *path);

/* Feeds hand-made client bytes to the server. Returns the result of grpc_conn_receive(). */
int pair_feed(struct pair *pair, const void *bytes, size_t n);

/* Opens only the server, feeds the preface and the settings, and drops the server's output. */
void pair_open_raw(struct pair *pair);
/* Drops the server's pending output. Returns the number of bytes. */
size_t pair_drop(struct pair *pair);

#endif
