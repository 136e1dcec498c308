/* SPDX-License-Identifier: Apache-2.0 */
/* api.h - the API server on the client port: connections, gRPC and HTTP/1.1, and the calls that wait for the node.
 * Thread: loop.
 * Lifecycle: api_open (listens, accepts no connection yet) -> node_open with api_node_owner ->
 * api_attach (accepts) -> iterations -> api_stop -> api_close -> the loop runs until the API server's handles are
 * closed.
 *
 * In an iteration the loop calls node_drain(), then api_flush(). The node's callbacks record outcomes; api_flush()
 * turns them into answers and writes them. api_flush() also proposes commands that had to wait for space; the node
 * handles these in its next iteration. */
#ifndef LOCKSTEP_SERVER_API_H
#define LOCKSTEP_SERVER_API_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <uv.h>

#include "base/buffer.h"
#include "lockstep/client.h"
#include "base/users/local_users.h"
#include "proto/tls/tls.h"
#include "server/api/port/access.h"
#include "server/node/node.h"

struct api;

enum { API_MONITOR_CONNECTIONS_MAX = 64, API_MONITOR_BYTES_MAX = 64 << 20, API_POOL_BYTES_MAX = 1 << 30 };
/* The number of unidentified connections allowed beyond connections_max (F11). */
#define API_SPARE(connections_max) ((connections_max) / 16 + 8)

/* The files of a support bundle that only the process around the API server can write. */
enum api_file { API_FILE_LOG, API_FILE_SETTINGS, API_FILE_SYSTEM, API_FILES };

struct api_options {
    uv_loop_t *loop;
    const char *listen;         /* HOST:PORT to bind */
    const char *listen_monitor; /* the same for the monitor port; NULL: disabled */

    uint32_t connections_max;        /* further client connections replace idle ones, or are closed */
    size_t clients_bytes_max;        /* client pool plus socket buffers; 0: API_POOL_BYTES_MAX */
    size_t monitor_bytes_max;        /* of the monitor port's pool; 0: API_MONITOR_BYTES_MAX */
    uint64_t forward_files;          /* file descriptors for forwarding calls to other shards */
    uint32_t quota_percent;          /* how much of the node's capacity a single client may use; 0: 100 */
    uint32_t grpc_message_bytes_max; /* larger messages get RESOURCE_EXHAUSTED, before memory is allocated */
    uint32_t http_body_bytes_max;    /* larger monitoring or entity responses get status 500; 0: 4 MiB */
    uint32_t proposals_max; /* commands waiting for their outcome, over all connections: node_options.proposals_max */
    uint32_t queries_max;   /* queries waiting for their answer, over all connections */
    uint32_t window_min;    /* commands that admission control always lets a connection have pending; 0: 1 */

    /* Timeout for the first request, and between HTTP/1.1 requests that are not calls. 0: 10 s. */
    uint64_t silence_ns_max;
    uint64_t idle_ns_max;      /* idle timeout of a connection that has made calls; 0: 15 min */
    uint64_t stall_ns_max;     /* timeout for a client that does not read; 0: 30 s */
    uint64_t iteration_ns_max; /* time per iteration for reading, and again for writing; 0: 2 ms */
    uint64_t handshake_ns_max; /* 0: 3 s */

    /* Both NULL without [tls]. They outlive the API server, and a reload changes their content. */
    const struct tls_policy *tls;
    const struct access *access;
    const char *audit_folder; /* NULL: no audit log */

    /* Both outlive the API server. */
    const struct local_users *users; /* other users of the host may only monitor (TL5); NULL: all are admitted */
    const char *allowed_hosts;       /* the setting allow_hosts, separated by commas; may be NULL */

    /* Write a support bundle file without blocking. Returns false if the client should retry. NULL: the files stay
     * empty. */
    void *file_context;
    bool (*file_write)(void *context, enum api_file file, struct buffer *to);
    /* Set the TLS files for connections to other shards. Receives file_context. */
    void (*relay_files)(void *context, struct lockstep_client_options *ret);

    /* Write a log line; contract as node_env.log. */
    void *log_context;
    void (*log)(void *context, enum node_log_level level, const char *module, const char *text);
};

/* Bind and listen. Blocks while the address is resolved. Allocates.
 * why  receives the error message
 * Returns EINVAL for a malformed address, EEXIST if the address is in use, EIO for other failures, or ENOMEM. */
int api_open(const struct api_options *options, struct api **ret, char *why, size_t why_capacity);

/* The callbacks for node_open(), with this API server as their context. */
struct node_owner api_node_owner(struct api *api);

/* Begin to accept connections and to propose to this node. */
void api_attach(struct api *api, struct node *node);

/* Write the answers. Call once per iteration, after node_drain(). */
void api_flush(struct api *api);

/* How many connections count towards connections_max. */
uint32_t api_connection_count(const struct api *api);

/* Record a failed handshake on the peer port in refusals.log. */
void api_audit_peer(struct api *api, const char *host, const char *why);

/* Whether /readyz or a gRPC health check has found this node ready in the last few seconds, so that a load balancer
 * may be sending it calls. */
bool api_is_probed(const struct api *api);

/* While the node is leaving, it reports that it is not ready and keeps no HTTP/1.1 connection alive, but serves as
 * usual. */
void api_leaving_set(struct api *api, bool is_leaving);

/* Close the client port, and ask gRPC clients to leave, by a GOAWAY that rejects no calls. */
void api_announce_stop(struct api *api);

/* Whether any connection is open, on any port. */
bool api_has_connections(const struct api *api);

/* Start draining: reject new connections and commands (UNAVAILABLE), send GOAWAY, let running calls finish. */
void api_stop(struct api *api);

/* Whether no call waits for an outcome and all answers are written. */
bool api_drained(const struct api *api);

/* Close all connections. The API server frees itself when its handles are closed, and does not call the node any more.
 * Takes NULL. */
void api_close(struct api *api);

#endif
