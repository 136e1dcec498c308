/* SPDX-License-Identifier: Apache-2.0 */
/* port.h - the lowest layer of the API server: listeners, connections, TLS, quotas and the audit log. It knows calls
 * only through struct port_owner. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_PORT_PORT_H
#define LOCKSTEP_SERVER_API_PORT_PORT_H

#include "server/api/port/state.h"

/* connection.c */
uint64_t api_now_ns(const struct api *api);
void api_handle_closed(struct api *api);              /* may free a closing API server */
void connection_touch(struct connection *connection); /* flush the connection in the next iteration */

/* Assign an unidentified connection to the named client, or to its IP address if `name` is NULL. Call before any
 * call opens. May evict an idle connection. Returns false if this connection must be closed. */
bool connection_admit(struct connection *connection, const char *name);

/* Close an idle or unidentified connection to make way for another. */
void connection_evict(struct connection *connection);

/* Count a long-lived call against the client's quota. Returns false if that exceeds the quota. In both cases, the
 * caller decrements the count when the call ends. */
bool connection_count_stream(struct connection *connection);

/* The node has finished a request of this connection. Frees a closed connection after its last request. */
void connection_answered(struct connection *connection);

/* How much more memory the client may use. The last eighth is reserved for open calls and error responses. */
size_t connection_memory_left(const struct connection *connection);

/* Whether the client may take this many more bytes. */
bool connection_has_memory(const struct connection *connection, size_t bytes);

/* Whether this iteration's time budget for reading, or for writing, is used up. The first call starts the clock. */
bool api_iteration_is_over(struct api *api);

/* Begin to read from an accepted connection. false = the connection must be closed. */
bool connection_begin_reading(struct connection *connection);

/* Must not be called from a callback of the connection's codec. */
void api_connection_close(struct connection *connection);
void api_connection_free(struct connection *connection); /* of api.closed */
bool connection_has_output(const struct connection *connection);

/* `visit` may end its call. */
void connection_visit_calls(struct connection *connection, void (*visit)(struct call *call, void *context),
                            void *context);

/* Flush dirty connections until the iteration's time is used up. Each client pays for the time of its connections. */
void connections_serve(struct api *api);

/* Close the connections that have timed out. Call once per second. */
void connections_review(struct api *api, uint64_t now_ns);

/* listeners.c */
/* Bind all ports, whose handles exist. Errors as api_open(). */
int ports_bind(struct api *api, char *why, size_t why_capacity);

/* Accept the connections for which there was no time. Returns whether a connection still waits. */
bool ports_catch_up(struct api *api);

#endif
