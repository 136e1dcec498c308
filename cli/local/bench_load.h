/* SPDX-License-Identifier: Apache-2.0 */
/* bench_load.h - the load of `lockstep bench`: keeps a number of commands in flight for a given time, and measures.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_LOCAL_BENCH_LOAD_H
#define LOCKSTEP_CLI_LOCAL_BENCH_LOAD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/histogram.h"

enum {
    BENCH_BYTES_MIN = 20, /* `put b1023-09999 x`, and some space */
    BENCH_BATCH_MAX = 4096,
    BENCH_WINDOW = 1024, /* commands that a session may have in flight */
    BENCH_KEYS = 10000,  /* keys that each connection overwrites in turn */
};

struct bench_options {
    const char *endpoints;
    const char *machine; /* kv or counter; for any other machine, command is needed */
    const char *command; /* NULL = commands that suit the machine */
    uint32_t connections;
    uint32_t inflight; /* unary calls: commands in flight, over all connections; streams: messages in flight on each */
    uint32_t bytes;    /* size of a command */
    uint32_t batch;    /* commands per message */
    bool stream;
    bool no_session;
    uint64_t warmup_ns, duration_ns;
    void *progress_context;
    void (*progress)(void *context, bool warming, uint64_t since_ns, uint64_t rate); /* about twice a second */
    void *window_context;
    void (*window)(void *context, bool begins); /* called at the beginning and at the end of the measurement */
};

/* The answers that came while the measurement ran. */
struct bench_result {
    uint64_t window_ns;
    uint64_t applied;                        /* including the refused commands: they also went through the log */
    uint64_t refused, not_appended, unknown; /* not_appended and unknown count the whole run */
    struct histogram latency;
};

/* Run the load. Ends early when cluster_interrupted().
 * ret  0, even if no command was applied: `why` then has the client library's last error. Else EUNREACHABLE, ENOMEM,
 * EHANDSHAKE, EDENIED, EIO. Allocates at the start. */
int bench_load(const struct bench_options *options, struct bench_result *ret, char *why, size_t why_capacity);

#endif
