/* SPDX-License-Identifier: Apache-2.0 */
/* exchange.h - an HTTP/1.1 request that is a call, as http_calls.c and http_entities.c share it. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_EXCHANGE_H
#define LOCKSTEP_SERVER_API_EXCHANGE_H

#include "server/api/internal.h"
#include "server/api/resource.h"

#define EXCHANGE_JSON "application/json"

/* The part of an exchange that is for entities. */
struct entity_exchange {
    struct resource resource;
    uint8_t *request; /* of Propose or Query, while the node may be asked again; memory of the pool */
    size_t request_bytes;
    struct retry retry;
    int32_t code;   /* of the machine's refusal; 0 = there is none */
    char *location; /* at a shard: the request's target, and then the URL of its redirect; memory of the pool */

    /* Events. */
    uint32_t tenure;               /* of the entity's bucket, when the watcher began */
    struct resource_bookmark next; /* where the watcher begins; later the last bookmark that was sent */
    bool is_blocked;               /* the watcher waits until the output is sent */
};

struct exchange {
    struct connection *connection;
    struct json_job job; /* `input` is NULL unless the job is submitted */
    enum json_form form; /* of the responses */
    struct grpc_outbox responses;
    bool keep_alive, omits_body;
    bool has_begun; /* the stream has had a step, so its head is due */
    bool has_head;  /* the head is written */
    bool is_for_entities;
    struct entity_exchange entities;

    /* The outcome, once the call has ended. */
    enum grpc_status status;
    int http_status;
    char message[API_ERROR_TEXT_BYTES_MAX];
    char outcome[16];                                /* the trailer lockstep-outcome; "" = there is none */
    char headers[HTTP1_RESPONSE_HEAD_BYTES_MAX / 2]; /* gRPC's trailers */
};

/* http_calls.c */
/* Open the call. Returns NULL if the call was refused. */
struct call *exchange_call_open(struct exchange *exchange, const struct http1_request *http, const char *path);
/* Encode the request of RPC_PROPOSE or RPC_QUERY in the connection's memory, which the caller gives back.
 * query  of a command, only the text and the entity count
 * Returns NULL without memory; the call has then ended. */
uint8_t *exchange_encode(struct call *call, enum rpc rpc, const struct query_request *query, size_t *ret_bytes);
/* Make these bytes the connection's output, after the head if that is still due. Returns false without memory. */
bool exchange_write(struct exchange *exchange, int status, const char *content_type, const void *bytes, size_t n);
/* Refuse a request with an HTTP status that gRPC's status does not imply. */
void exchange_refuse(struct exchange *exchange, int http_status, enum grpc_status status, const char *message);
/* End a call that has run, but whose response cannot be sent. */
void exchange_fail_response(struct exchange *exchange, int error, const char *why);

/* http_entities.c */
/* resource_read() for an exchange. The text is in api.exchange_text. */
int entity_exchange_read(struct exchange *exchange, const struct http1_request *request, char *why);
/* These do for entities what the functions of the same names in http_calls.c do. */
void entity_exchange_begin(struct exchange *exchange, const struct http1_request *request);
void entity_exchange_reply(struct exchange *exchange, const struct reply *reply);
void entity_exchange_finish(struct exchange *exchange);
void entity_exchange_advance(struct exchange *exchange);
void entity_exchange_error_print(const struct exchange *exchange, struct buffer *to);

#endif
