/* SPDX-License-Identifier: Apache-2.0 */
/* flow.c - sizes the window of a bulk transfer, which is the number of bytes that may be in flight.
 *
 * A window that is too small leaves the link idle. One that is too large builds a queue, in which heartbeats wait as
 * well. So one message per window is timed, and its round trip is compared with that of the idle link. The
 * difference is the time spent in the queue, and the window is scaled to keep that time near a target. flow.h has
 * the contracts. */
#include "raft/flow.h"

#include <stdbool.h>

enum { GROWTH_PERCENT_IDLE = 250, GROWTH_PERCENT_MAX = 400, MESSAGES_PER_WINDOW = 16 };

static uint64_t flow_window_bytes(const struct flow *flow)
{
    return flow->window_bytes > FLOW_WINDOW_BYTES_MIN ? flow->window_bytes : FLOW_WINDOW_BYTES_MIN;
}

uint64_t raft_flow_budget(const struct flow *flow, uint64_t inflight_bytes)
{
    uint64_t window_bytes = flow_window_bytes(flow);
    if (inflight_bytes >= window_bytes) return 0;

    uint64_t bytes = window_bytes / MESSAGES_PER_WINDOW;
    return bytes > FLOW_MESSAGE_BYTES_MIN ? bytes : FLOW_MESSAGE_BYTES_MIN;
}

void raft_flow_sent(struct flow *flow, uint64_t end, uint64_t bytes, uint64_t inflight_bytes, uint64_t now_ns)
{
    if (flow->timed_end != 0) return;

    /* Only the last message of a window meets the queue that this window causes. */
    flow->sent_bytes += bytes;
    if (inflight_bytes < flow_window_bytes(flow) && flow->sent_bytes < flow_window_bytes(flow)) return;

    flow->timed_end = end;
    flow->timed_ns = now_ns;
}

void raft_flow_arrived(struct flow *flow, uint64_t end, struct flow_limits limits, uint64_t now_ns)
{
    if (flow->timed_end == 0 || end < flow->timed_end) return;
    flow->timed_end = 0;
    flow->sent_bytes = 0;

    /* A delay that remains with the smallest window is not our queue: the route or the peer's disk has become
     * slower. */
    uint64_t round_trip_ns = now_ns > flow->timed_ns ? now_ns - flow->timed_ns : 1;
    bool is_smallest = flow->window_bytes <= FLOW_WINDOW_BYTES_MIN;
    if (is_smallest || round_trip_ns < flow->idle_round_trip_ns) flow->idle_round_trip_ns = round_trip_ns;

    /* With a standing queue, the round trip grows in proportion to the window. So scale the window by the ratio of
     * the target round trip to the measured one. */
    uint64_t idle_ns = flow->idle_round_trip_ns;
    uint64_t queue_ns = (idle_ns + limits.heartbeat_ns) * limits.queue_percent / 100;
    uint64_t percent = 100 * (idle_ns + queue_ns) / round_trip_ns;

    /* Without any queue, the link's limit may be far away. */
    bool is_idle = round_trip_ns - idle_ns < queue_ns / 4;
    if (is_idle && percent < GROWTH_PERCENT_IDLE) percent = GROWTH_PERCENT_IDLE;
    if (percent > GROWTH_PERCENT_MAX) percent = GROWTH_PERCENT_MAX;

    uint64_t scaled_bytes = flow_window_bytes(flow) * percent / 100;
    flow->window_bytes = scaled_bytes < limits.window_bytes_max ? scaled_bytes : limits.window_bytes_max;
}
