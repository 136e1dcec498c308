/* SPDX-License-Identifier: Apache-2.0 */
/* http.h - HTTP/1.1: the routes for monitoring, and requests that are calls. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_HTTP_HTTP_H
#define LOCKSTEP_SERVER_API_HTTP_HTTP_H

#include "server/api/grpc/handlers.h"
#include "server/api/http/json_thread.h"

/* routes.c */
/* O5: no other site may load an answer. */
#define HTTP_PRIVATE_HEADERS                                                                                           \
    "Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n"
#define HTTP_REBOUND_TEXT                                                                                              \
    "this port is for this computer alone; ask for localhost or an address, not for a public name (a proxy must send " \
    "Host: localhost)"
/* O5: a web site can point its own name at 127.0.0.1 (DNS rebinding); a browser then lets that site read our answers. With
 * TLS the browser would refuse our certificate. */
bool http_is_rebound(const struct connection *connection, const struct http1_request *request);
/* Go on with the HTTP call, or read on in the present request. Once that is complete, make its answer or its HTTP call, unless the
 * request waits for the machine. Returns the number of bytes used. */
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
        HTTP_CALL_UNSERVED, /* the machine has an advice for the path */
        HTTP_CALL_UNKNOWN,
        HTTP_CALL_TOO_EARLY
    } kind;
    const struct service_method *method;
};
struct http_call_target http_call_target_of(const struct api *api, const struct http1_request *request);
/* Begin the call, or its refusal. Returns false without memory. */
bool http_call_open(struct connection *connection, const struct http1_request *request,
                    const struct http_call_target *target);
/* Go on with the answer. Call this whenever the connection has no output. */
void http_call_advance(struct connection *connection);
/* Whether the HTTP call has work left that does not depend on the node. */
bool http_call_has_output(const struct connection *connection);
/* End the call of a closing connection. The HTTP call stays while the JSON thread has its job. */
void http_call_close(struct connection *connection);

#endif
