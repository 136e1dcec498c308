/* SPDX-License-Identifier: Apache-2.0 */
/* clocks.h - M11: the time of day by the wall clocks of a majority of the voters. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_CLOCKS_H
#define LOCKSTEP_SERVER_NODE_CLOCKS_H

#include "server/node/replication/layer.h"

#define CLOCKS_APART_NS (10000 * NODE_MS) /* a clock or a log time that is further from the majority is wrong */

/* The part of a report that tells the sender's clocks. */
struct clock_report {
    uint64_t wall_ns;
    uint64_t sent_ns; /* by the sender's monotonic clock */
    uint64_t echo_ns; /* sent_ns of the receiver's newest report that the sender has; 0 = none */
};

/* The two times are equal unless a clock that is missing would decide between them. */
struct majority_time {
    bool is_known;       /* a majority has reported lately; otherwise the times say nothing */
    uint64_t reached_ns; /* the latest time that a majority's clocks have reached; 0 if not known */
    uint64_t limit_ns;   /* the earliest time that a majority's clocks have not passed; UINT64_MAX if not known */
};

struct clock_report node_clock_report(const struct replication *replication, unsigned peer);
/* Returns whether the peer had been silent. That peer then needs a report soon, to have a recent echo. */
bool node_clock_take(struct replication *replication, const struct transport_message *message,
                     const struct clock_report *report);
/* The time now. In a joint configuration, it holds for the old voters and for the new voters. The node must be operational. */
struct majority_time node_majority_time(const struct replication *replication);

#endif
