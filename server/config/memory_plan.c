/* SPDX-License-Identifier: Apache-2.0 */
/* memory_plan.c - divides the memory limit, so that the node rejects requests before the kernel kills it:
 *
 *   limit = fixed     what the settings reserve: the ring, the watch history, and the queues to the state machine
 *                     and the peers
 *         + buffers   what clients can make the node hold: half of the remainder, and at most a third of the limit
 *         + machine   the rest: the state, its snapshots, and the sessions
 *
 * Any new buffer that can grow to megabytes belongs in this sum. The page cache is reclaimable, and does not. */
#include "server/config/memory_plan.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "server/api/api.h"
#include "server/watch/topics.h"

enum {
    MIB = 1 << 20,
    PROCESSES_BYTES = 32 * MIB,      /* code, stacks, tables, a storage transaction, and snapshot compression */
    MACHINE_QUEUES_BYTES = 65 * MIB, /* statemachine/runner/channel/channel.c */
    READ_QUEUES = 3,                 /* node/requests/reads.c */
    PEER_BYTES = 24 * MIB,       /* 8 MiB each: the send queue, the receive buffer, and the kernel's socket buffers */
    CONNECTION_BYTES = 32 << 10, /* outside the client pool; mostly the TLS state */
    /* The smallest buffers, in messages of the largest size. A client's default quota then holds one and a half. */
    BUFFERS_MESSAGES_MIN = 12,
};

/* The memory that any steady load makes resident. The ring's index takes an eighth of its size. */
static uint64_t memory_resident_bytes(const struct node_options *node)
{
    return PROCESSES_BYTES + node->ring_bytes + node->ring_bytes / 8;
}

/* The memory that the settings reserve regardless of the number of clients. */
static uint64_t memory_fixed_bytes(const struct node_options *node)
{
    const uint64_t history_bytes = node->events_bytes + node->events_bytes / 4;
    const uint64_t reads_bytes = READ_QUEUES * node_read_queue_bytes(node->command_bytes_max);
    const uint64_t peers_bytes = (uint64_t)(node->member_count - 1) * PEER_BYTES;

    return memory_resident_bytes(node) + history_bytes + MACHINE_QUEUES_BYTES + reads_bytes + peers_bytes;
}

/* Divide the buffers among their users. The first five shares add up to the whole; the JSON process is not part of
 * that sum. */
static void memory_share_buffers(const struct server_options *options, struct memory_plan *plan)
{
    const uint64_t bytes = plan->buffers_bytes;
    const uint64_t peers = MAX(options->node.member_count - 1, 1);

    plan->clients_bytes = MIN(bytes / 2, API_POOL_BYTES_MAX);
    plan->connections_max = (uint32_t)MIN(bytes / 4 / CONNECTION_BYTES, options->connections_max);
    plan->forward_backlog_bytes = MIN(bytes / 8 / peers, NODE_FORWARD_BACKLOG_BYTES_MAX);
    plan->topics_bytes = MIN(bytes / 16, TOPICS_BYTES_MAX);
    plan->monitor_bytes = MIN(bytes / 16, API_MONITOR_BYTES_MAX);
    plan->json_bytes = bytes / 2;
}

struct memory_plan memory_plan_make(const struct server_options *options)
{
    const uint64_t limit_bytes = options->memory_limit_bytes;
    const uint64_t buffers_bytes_min = (uint64_t)BUFFERS_MESSAGES_MIN * options->grpc_message_bytes_max;
    struct memory_plan plan = {.fixed_bytes = memory_fixed_bytes(&options->node)};

    const uint64_t remainder_bytes = limit_bytes - MIN(plan.fixed_bytes, limit_bytes);
    plan.buffers_bytes = MAX(MIN(remainder_bytes / 2, limit_bytes / 3), buffers_bytes_min);
    plan.machine_bytes = remainder_bytes - MIN(plan.buffers_bytes, remainder_bytes);
    memory_share_buffers(options, &plan);

    /* A node that cannot sustain ordinary load must not start. One that would run short only with every queue full
     * starts with a warning. */
    const uint64_t start_bytes = memory_resident_bytes(&options->node) + buffers_bytes_min;
    const uint64_t full_load_bytes = plan.fixed_bytes + 2 * buffers_bytes_min;
    if (limit_bytes < full_load_bytes) {
        plan.fit = limit_bytes < start_bytes ? MEMORY_TOO_SMALL : MEMORY_TIGHT;
        (void)snprintf(plan.text, sizeof plan.text,
                       "the memory limit is %" PRIu64 " MiB, but with limits.ring = %" PRIu64
                       "MiB this node needs %" PRIu64 " MiB to start, and %" PRIu64
                       " MiB under full load; give it more memory, or lower limits.ring before you create the cluster",
                       limit_bytes / MIB, options->node.ring_bytes / MIB, howmany(start_bytes, MIB),
                       howmany(full_load_bytes, MIB));
    } else {
        (void)snprintf(plan.text, sizeof plan.text,
                       "limit=%" PRIu64 "MiB fixed=%" PRIu64 "MiB buffers=%" PRIu64 "MiB machine=%" PRIu64
                       "MiB connections=%" PRIu32,
                       limit_bytes / MIB, plan.fixed_bytes / MIB, plan.buffers_bytes / MIB, plan.machine_bytes / MIB,
                       plan.connections_max);
    }
    return plan;
}
