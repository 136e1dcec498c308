/* SPDX-License-Identifier: Apache-2.0 */
/* http_calls.h - an HTTP/1.1 request that is a call, as http_calls.c and http_entities.c share it. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_HTTP_HTTP_CALLS_H
#define LOCKSTEP_SERVER_API_HTTP_HTTP_CALLS_H

#include "server/api/http/http.h"
#include "server/api/http/resource.h"

#define HTTP_CALL_JSON "application/json"

enum { ENTITY_CALL_RESPONSES_BYTES = 64 << 10 }; /* limit on responses that are buffered, or translated in one step */

/* The part of an HTTP call that is for entities. */
struct entity_call {
    struct resource resource;
    int32_t code; /* the state machine's error code; 0 = none */
    bool refuses_to_wait;
};

struct http_call {
    struct connection *connection;
    struct quota *caller; /* a reference to the call's caller, whose jobs outlast the call; NULL = there is none */
    struct json_job job;  /* `input` is NULL unless the job is submitted, or is being filled */
    size_t missing_bytes; /* still to copy from `responses` before the job can be submitted */
    enum json_form form;  /* of the responses */
    struct grpc_outbox responses;
    bool keep_alive, omits_body;
    bool has_begun;     /* the stream has had a step, so its head is due */
    bool has_head;      /* the head is written */
    bool names_cluster; /* the head has the header lockstep-cluster-id (SV27) */
    bool is_for_entities;
    struct entity_call entities;

    /* The outcome, once the call has ended. */
    enum grpc_status status;
    int http_status;
    char message[API_ERROR_TEXT_BYTES_MAX];
    char outcome[16];                                /* the trailer lockstep-outcome; "" = there is none */
    char headers[HTTP1_RESPONSE_HEAD_BYTES_MAX / 2]; /* gRPC's trailers */
};

/* http_calls.c */
/* Open the call. Returns NULL if the call was rejected. */
struct call *http_call_call_open(struct http_call *http_call, const struct http1_request *http, const char *path);

/* Make these bytes the connection's output, after the head if that is still due. Returns false without memory.
 * bytes  NULL: the caller moves a buffer with n bytes to connection.http.rest */
bool http_call_write(struct http_call *http_call, int status, const char *content_type, const void *bytes, size_t n);

/* Reject a request with an HTTP status that gRPC's status does not imply. */
void http_call_refuse(struct http_call *http_call, int http_status, enum grpc_status status, const char *message);

/* End a call that has run, but whose response cannot be sent. */
void http_call_fail_response(struct http_call *http_call, int error, const char *why);

/* http_entities.c */
/* resource_read() for an HTTP call. The request is in api.http_call_text. */
int entity_call_read(struct http_call *http_call, const struct http1_request *request, char *why);

/* Whether the state machine's runtime serves the request's path. */
bool entity_call_is_served(const struct api *api, const struct http1_request *request);

/* The counterparts of the http_call_ functions in http_calls.c. */
void entity_call_begin(struct http_call *http_call, const struct http1_request *request);
void entity_call_write_responses(struct http_call *http_call);
void entity_call_finish(struct http_call *http_call);
void entity_call_advance(struct http_call *http_call);
void entity_call_error_print(const struct http_call *http_call, struct buffer *to);

#endif
