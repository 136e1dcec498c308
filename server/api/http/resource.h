/* SPDX-License-Identifier: Apache-2.0 */
/* resource.h - translates HTTP requests for entities and jobs into protobuf requests, and the responses into JSON
 * (F16).
 * No knowledge of record layouts is needed, so upgrades have no effect here. Both requests and responses are
 * untrusted input. Pure functions; any thread. */
#ifndef LOCKSTEP_SERVER_API_HTTP_RESOURCE_H
#define LOCKSTEP_SERVER_API_HTTP_RESOURCE_H

#include "proto/api/methods.h"
#include "proto/http/http1.h"
#include "statemachine/records/address.h"

/* What a request names. */
struct resource {
    enum pb_kind kind;      /* KIND_PLAIN = Entities.Watch, as server-sent events */
    struct address address; /* of an entity, or only a type */
    bool is_resumed;        /* the event stream resumes from a bookmark */
    const char *methods;    /* with the status 405: the value of the header Allow */
};

/* Whether the path is below /v1/entities, /v1/events, /v1/jobs or /v1/state, or is /v1/openapi.json. */
bool resource_has_path(const struct http1_request *request);

/* Whether a managed state machine serves the path, too. */
bool resource_is_for_managed(const struct http1_request *request);

/* Read a request with such a path, and add the method's request to `to`.
 * Returns 0, or an HTTP error status, with the reason in `why`, of WHY_BYTES. */
int resource_read(const struct http1_request *request, struct resource *ret, struct buffer *to, char *why);

/* Add a response as JSON, or as a server-sent event (the HTML Standard, section 9.2). false = the bytes are no such
 * response. */
bool resource_write(const struct resource *resource, struct slice response, struct buffer *to);

/* The HTTP status for the code of an Error. */
int resource_status_of(int32_t code);

#endif
