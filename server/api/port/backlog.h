/* SPDX-License-Identifier: Apache-2.0 */
/* backlog.h - reclaims memory from stalled clients. Thread: loop.
 *
 * A connection has a backlog while holding memory that only the client can free: unread replies, or an incomplete
 * request. Kernel socket buffers count too, because they are charged to the cgroup. Connections with a backlog are
 * queued by the time of their last progress. When memory is short, the oldest are closed. */
#ifndef LOCKSTEP_SERVER_API_PORT_BACKLOG_H
#define LOCKSTEP_SERVER_API_PORT_BACKLOG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

struct api;
struct connection;

struct backlog {
    int64_t traffic_bytes;            /* read and written; connection.c adds to this */
    int64_t counted_bytes;            /* traffic_bytes when backlogs.unmeasured_bytes was last updated */
    int64_t measured_bytes;           /* traffic_bytes when the socket was last measured */
    int64_t delivered_bytes;          /* the traffic that had reached its receiver at the last progress */
    uint64_t progress_ns;             /* the last progress, or the start of the backlog */
    size_t send_bytes, receive_bytes; /* in the socket at the last measurement; a few KiB count as 0 */
    bool is_queued;
    TAILQ_ENTRY(connection) link;
};

struct backlogs {
    TAILQ_HEAD(, connection) queue; /* the longest stalled first */
    size_t socket_bytes;            /* of all connections */
    int64_t unmeasured_bytes;       /* the traffic of all connections since their last measurements */
};

/* Call this when the pool is open. */
void backlogs_open(struct api *api);

/* Close stalled connections while memory is short. Call once per iteration, outside of the codecs' callbacks. */
void backlogs_shed(struct api *api);

/* Close the longest stalled client connection to admit another. Returns false if there is none. */
bool backlogs_evict_stalled(struct api *api, const struct connection *newcomer);

/* Call this after serving a connection. Makes a system call at most once in 16 KiB of traffic. */
void backlog_update(struct connection *connection);

/* As backlog_update(), but also measures a socket that may have drained or filled without an event. */
void backlog_refresh(struct connection *connection);

/* Whether the connection is stalled while its client's other calls are rejected for lack of memory. Refresh first. */
bool backlog_starves_client(const struct connection *connection);

/* Call this just before the socket is closed. Discards the socket's backlog, unless the node is stopping. */
void backlog_close(struct connection *connection);

#endif
