/* SPDX-License-Identifier: Apache-2.0 */
/* shutdown.h - stops a node in stages, so that a planned restart fails no call. Thread: loop.
 *
 *   REQUESTED  With --keep-quorum, wait until the cluster can spare the node.
 *   UNREADY    Report that the node is not ready, but serve as usual until load balancers have noticed.
 *   ANNOUNCED  Close the client port, tell the clients to leave, and serve the calls that are already on their way.
 *   DRAINING   Reject new calls, hand leadership over, and answer the commands that were appended.
 *
 * SIGTERM takes the node through all stages. A stage in which there is nobody to wait for takes no time. */
#ifndef LOCKSTEP_SERVER_SHUTDOWN_H
#define LOCKSTEP_SERVER_SHUTDOWN_H

#include "server/api/api.h"
#include "server/log/diagnostics.h"
#include "server/node/node.h"

enum shutdown_stage {
    SHUTDOWN_NONE,
    SHUTDOWN_REQUESTED,
    SHUTDOWN_UNREADY,
    SHUTDOWN_ANNOUNCED,
    SHUTDOWN_DRAINING,
    SHUTDOWN_DONE, /* the loop should end */
};

/* The owner sets the first four fields, and zeroes the rest. The pointers are borrowed. */
struct shutdown {
    struct node *node;
    struct api *api;
    struct diagnostics *log;
    bool keeps_quorum;

    enum shutdown_stage stage;
    uint64_t stage_end_ns; /* at the latest */
};

/* Handle SIGTERM or SIGINT. SIGINT starts draining immediately, and a second signal ends the draining. With
 * keeps_quorum, a repeated SIGTERM does not shorten the earlier stages. */
void shutdown_signal(struct shutdown *shutdown, int number, uint64_t now_ns);

/* Advance the shutdown, and start one if the node was removed from its cluster. Call this in every iteration, after
 * api_flush(). Returns the time of the next call at the latest; UINT64_MAX = no limit. */
uint64_t shutdown_poll(struct shutdown *shutdown, uint64_t now_ns);

#endif
