/* SPDX-License-Identifier: Apache-2.0 */
/* flow.h - flow control for bulk data: how many bytes may be in flight to one peer, and in messages of which size.
 * Thread: the owner's. A computation, without a clock.
 *
 * Bulk data shares a connection with heartbeats. A small window leaves a long link idle, and a large one queues seconds
 * of data before each heartbeat on a thin link. So one message in each window is timed, and the window is scaled until
 * a round trip takes just a little longer than on the idle link.
 * Source: Wei et al., "FAST TCP" (2006). */
#ifndef LOCKSTEP_RAFT_FLOW_H
#define LOCKSTEP_RAFT_FLOW_H

#include <stdint.h>

enum { FLOW_WINDOW_BYTES_MIN = 32 << 10, FLOW_MESSAGE_BYTES_MIN = 4 << 10 };

/* All zero = nothing is known about the link. */
struct flow {
    uint64_t window_bytes;
    uint64_t idle_round_trip_ns;
    uint64_t sent_bytes;          /* since the window was last scaled */
    uint64_t timed_end, timed_ns; /* the message that is being timed, and its send time; timed_end 0 = none */
};

struct flow_limits {
    uint64_t window_bytes_max;
    uint64_t heartbeat_ns;
    /* The queueing delay to aim for, as a share of the idle round trip plus a heartbeat interval. It must exceed the
     * round trip's jitter. But a long queue overflows routers, and TCP then stalls the whole connection. */
    uint32_t queue_percent;
};

/* The size limit of the next message; 0 = the window is full. */
uint64_t raft_flow_budget(const struct flow *flow, uint64_t inflight_bytes);
/* A message was sent.
 * end             where the message ends in the stream, as an index or an offset; not 0
 * inflight_bytes  including this message */
void raft_flow_sent(struct flow *flow, uint64_t end, uint64_t bytes, uint64_t inflight_bytes, uint64_t now_ns);
/* The stream has arrived up to `end`. */
void raft_flow_arrived(struct flow *flow, uint64_t end, struct flow_limits limits, uint64_t now_ns);

#endif
