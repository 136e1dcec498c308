/* SPDX-License-Identifier: Apache-2.0 */
/* generator.h - the load generator of `lockstep bench`, the demo and the system tests. It keeps commands in flight
 * through the client library; its owner writes the commands and gets the results. Thread: the owner's. */
#ifndef LOCKSTEP_CLI_LOCAL_GENERATOR_H
#define LOCKSTEP_CLI_LOCAL_GENERATOR_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lockstep/client.h"

struct generator_options {
    struct lockstep_client_options client; /* for each connection; the generator sets `size` and `operations_max` */
    uint32_t connections;
    uint32_t inflight; /* unary calls: commands in flight, over all connections; streams: messages in flight on each */
    uint32_t batch;    /* commands per message; 1 for unary calls */
    uint32_t bytes;    /* the size of the largest command */
    uint32_t kind;     /* of all commands */
    bool stream;
    /* Commands per second over all connections. A latency begins when its command was due, so a stall counts for every
     * command that it delays. 0 = a closed loop: each answer starts the next command. */
    uint64_t rate;
    void *context;
    /* Write a command, and return its size. The commands of a connection are numbered from 0. `to` is zeroed at first,
     * and later still holds an earlier command of this connection. A command that was not sent is asked for again. */
    size_t (*write)(void *context, uint32_t connection, uint64_t number, char *to);
    /* Called once for each command that was sent, at the latest in generator_close(). */
    void (*answered)(void *context, uint32_t connection, uint64_t number, const struct lockstep_result *result,
                     uint64_t took_ns);
};

struct generator_state {
    uint64_t in_flight; /* commands */
    int error;          /* of the newest command or stream that failed; 0 = none has failed */
    char trouble[1024]; /* that error, for display */
};

struct generator;

/* Connect, and allocate all that the load needs. The options are copied.
 * Returns 0, ENOMEM, EIO, or an error of lockstep_client_open(); `why` then has the reason. */
int generator_open(const struct generator_options *options, struct generator **ret, char *why, size_t why_capacity);
void generator_close(struct generator *generator); /* takes NULL */

/* Send and receive once, and wait up to wait_ms for an answer. is_sending  false = only wait for the answers.
 * Returns 0, or EIO: close the generator. */
int generator_step(struct generator *generator, bool is_sending, int wait_ms);

/* Owned by the generator, and always up to date. */
const struct generator_state *generator_state(const struct generator *generator);

#endif
