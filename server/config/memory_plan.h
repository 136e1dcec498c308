/* SPDX-License-Identifier: Apache-2.0 */
/* memory_plan.h - divides a node's memory limit among its buffers. docs/memory.md explains the sum to operators.
 * Pure functions; any thread. */
#ifndef LOCKSTEP_SERVER_CONFIG_MEMORY_PLAN_H
#define LOCKSTEP_SERVER_CONFIG_MEMORY_PLAN_H

#include "server/server.h"

enum memory_fit {
    MEMORY_FITS,
    MEMORY_TIGHT,     /* enough for ordinary load, but not for all queues at their fullest */
    MEMORY_TOO_SMALL, /* the node must not start */
};

struct memory_plan {
    enum memory_fit fit;
    char text[384]; /* the sum, or what is wrong and what to do */

    /* These three add up to the limit if the plan fits. */
    uint64_t fixed_bytes, buffers_bytes, machine_bytes;

    /* The shares of buffers_bytes. */
    uint64_t clients_bytes;         /* the client pool, and the kernel's socket buffers */
    uint32_t connections_max;       /* at most limits.connections */
    uint64_t forward_backlog_bytes; /* for each peer */
    uint64_t topics_bytes, monitor_bytes;

    uint64_t json_bytes; /* a JSON process borrows this from machine_bytes during a conversion */
};

/* Plan for options->memory_limit_bytes. */
struct memory_plan memory_plan_make(const struct server_options *options);

#endif
