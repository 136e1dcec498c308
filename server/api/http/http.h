/* SPDX-License-Identifier: Apache-2.0 */
/* http.h - HTTP/1.1: the routes for monitoring, and requests that are calls. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_HTTP_HTTP_H
#define LOCKSTEP_SERVER_API_HTTP_HTTP_H

#include "server/api/grpc/handlers.h"
#include "server/api/http/json_thread.h"

/* routes.c */
/* Prevent other web sites from loading a response (F17). */
#define HTTP_PRIVATE_HEADERS                                                                                           \
    "Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n"
#define HTTP_REBOUND_TEXT                                                                                              \
    "this node does not know the name in the Host header; use an IP address or a member's name, or add the name to "   \
    "allow_hosts in the nodes' configuration"

/* Detect DNS rebinding: a web site points its own name at our address, and the browser then lets that site read
 * our responses (F17). With TLS, the browser would reject our certificate. */
bool http_is_rebound(const struct connection *connection, const struct http1_request *request);

/* Continue the current HTTP call, or parse more of the next request. A complete request is answered or becomes a
 * call, unless it has to wait for the state machine to start. Returns the number of bytes consumed. */
size_t http_advance(struct connection *connection, const uint8_t *bytes, size_t n, bool has_request);

/* Take the next bytes of the waiting answer. Returns their count; 0: no answer waits. */
size_t http_send(struct connection *connection, uint8_t *to, size_t capacity);

/* http_calls.c */
/* The meaning of a path that has no route in routes.c. */
struct http_call_target {
    enum {
        HTTP_CALL_METHOD,
        HTTP_CALL_PROPOSE,
        HTTP_CALL_QUERY,
        HTTP_CALL_ENTITIES,
        HTTP_CALL_UNSERVED, /* not served, but the state machine has advice for this path */
        HTTP_CALL_UNKNOWN,
        HTTP_CALL_TOO_EARLY /* unknown until the state machine is ready */
    } kind;
    const struct service_method *method;
};

struct http_call_target http_call_target_of(const struct api *api, const struct http1_request *request);

/* Begin the call, or prepare an error response. Returns false if out of memory. */
bool http_call_open(struct connection *connection, const struct http1_request *request,
                    const struct http_call_target *target);

/* Produce more of the response. Call this whenever the connection has no output. */
void http_call_advance(struct connection *connection);

/* Whether the HTTP call has work left that does not depend on the node. */
bool http_call_has_output(const struct connection *connection);

/* End the call of a closing connection. The HTTP call stays while the JSON thread has its job. */
void http_call_close(struct connection *connection);

#endif
