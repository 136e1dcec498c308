/* SPDX-License-Identifier: Apache-2.0 */
/* shutdown.c - the stages of a shutdown, and how long each lasts. Thread: loop. */
#include "server/shutdown.h"

#include <signal.h>

#include "base/units.h"

/* Long enough for a load balancer that checks every 2 s, as HAProxy and the Helm chart do. */
#define SHUTDOWN_UNREADY_NS (2500 * NS_PER_MS)
/* A round trip to a distant client. HTTP/1.1 has no way to ask whether a request is on its way. */
#define SHUTDOWN_ANNOUNCED_NS (250 * NS_PER_MS)
#define SHUTDOWN_DRAINING_NS  (8 * NS_PER_SECOND)

static void shutdown_enter(struct shutdown *shutdown, enum shutdown_stage stage, uint64_t end_ns)
{
    shutdown->stage = stage;
    shutdown->stage_end_ns = end_ns;
}

static void shutdown_report_unready(struct shutdown *shutdown, uint64_t now_ns)
{
    const bool is_probed = api_is_probed(shutdown->api);
    if (is_probed)
        diagnostics_line(shutdown->log, NODE_LOG_INFO, "server",
                         "stopping as soon as load balancers have seen that this node is not ready");

    api_leaving_set(shutdown->api, true);
    shutdown_enter(shutdown, SHUTDOWN_UNREADY, now_ns + (is_probed ? SHUTDOWN_UNREADY_NS : 0));
}

static void shutdown_drain(struct shutdown *shutdown, uint64_t now_ns)
{
    diagnostics_line(shutdown->log, NODE_LOG_INFO, "server",
                     "stopping: draining commands, and handing over leadership if this node leads");
    node_stop(shutdown->node);
    api_stop(shutdown->api);
    shutdown_enter(shutdown, SHUTDOWN_DRAINING, now_ns + SHUTDOWN_DRAINING_NS);
}

void shutdown_signal(struct shutdown *shutdown, int number, uint64_t now_ns)
{
    if (shutdown->stage >= SHUTDOWN_DRAINING) {
        diagnostics_line(shutdown->log, NODE_LOG_WARN, "server", "second signal: stopping immediately");
        shutdown->stage_end_ns = now_ns;
    } else if (number == SIGTERM && shutdown->stage == SHUTDOWN_NONE) {
        if (shutdown->keeps_quorum)
            diagnostics_line(shutdown->log, NODE_LOG_INFO, "server",
                             "stopping as soon as the cluster can spare this node");
        shutdown->stage = SHUTDOWN_REQUESTED;
    } else if (number != SIGTERM || !shutdown->keeps_quorum) {
        shutdown_drain(shutdown, now_ns);
    }
}

/* Go through the stages before draining, as far as their waits are over. */
static void shutdown_leave_clients(struct shutdown *shutdown, uint64_t now_ns)
{
    /* Ask at every stage, because another member may fail or stop meanwhile. A node that has to stay is ready again,
     * unless its port is already closed. */
    if (shutdown->keeps_quorum && !node_may_stop(shutdown->node)) {
        if (shutdown->stage != SHUTDOWN_UNREADY) return;
        api_leaving_set(shutdown->api, false);
        shutdown->stage = SHUTDOWN_REQUESTED;
        return;
    }

    if (shutdown->stage == SHUTDOWN_REQUESTED) shutdown_report_unready(shutdown, now_ns);

    if (shutdown->stage == SHUTDOWN_UNREADY && now_ns >= shutdown->stage_end_ns) {
        api_announce_stop(shutdown->api);
        shutdown_enter(shutdown, SHUTDOWN_ANNOUNCED, now_ns + SHUTDOWN_ANNOUNCED_NS);
    }

    const bool clients_have_left = now_ns >= shutdown->stage_end_ns || !api_has_connections(shutdown->api);
    if (shutdown->stage == SHUTDOWN_ANNOUNCED && clients_have_left) shutdown_drain(shutdown, now_ns);
}

uint64_t shutdown_poll(struct shutdown *shutdown, uint64_t now_ns)
{
    const enum shutdown_stage stage = shutdown->stage;

    if (stage == SHUTDOWN_DRAINING) {
        const bool is_late = now_ns >= shutdown->stage_end_ns;
        if (is_late) diagnostics_line(shutdown->log, NODE_LOG_WARN, "server", "draining timed out: stopping anyway");
        if (is_late || (node_drained(shutdown->node) && api_drained(shutdown->api))) shutdown->stage = SHUTDOWN_DONE;
    } else if (stage != SHUTDOWN_DONE && node_removed(shutdown->node)) {
        diagnostics_line(shutdown->log, NODE_LOG_WARN, "server",
                         "this node was removed from its cluster: its data directory may be deleted");
        shutdown_drain(shutdown, now_ns);
    } else if (stage != SHUTDOWN_NONE && stage != SHUTDOWN_DONE) {
        shutdown_leave_clients(shutdown, now_ns);
    }

    /* A new stage has output for the clients, which the next iteration writes. */
    if (shutdown->stage != stage) return now_ns;
    return now_ns < shutdown->stage_end_ns ? shutdown->stage_end_ns : UINT64_MAX;
}
