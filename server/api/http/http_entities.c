/* SPDX-License-Identifier: Apache-2.0 */
/* http_entities.c - HTTP calls for /v1/entities, /v1/events, /v1/jobs, /v1/state and /v1/openapi.json. resource.c
 * translates the messages. Thread: loop. Owns: http_call.entities.
 *
 * These become the same calls as over gRPC, so permissions, quotas, idempotency keys, deferred replies and shards
 * need no code here. Rule in ../README.md: SV28 outcome-is-told. */
#include <stdio.h>

#include "base/json.h"
#include "base/text.h"
#include "server/api/http/http_calls.h"

#define EVENT_STREAM "text/event-stream"
#define NO_MEMORY    "this client has used up its memory"

/* The size line of an HTTP chunk. The width is fixed, so that the size can be filled in later. */
#define CHUNK_HEAD "%08x\r\n"
enum { CHUNK_HEAD_BYTES = 10 };

/* Scratch memory for a text, valid until the handler returns. */
static struct buffer *entity_call_text(const struct http_call *http_call)
{
    buffer_clear(&http_call->connection->api->http_call_text);
    return &http_call->connection->api->http_call_text;
}

int entity_call_read(struct http_call *http_call, const struct http1_request *request, char *why)
{
    struct resource *resource = &http_call->entities.resource;
    int status = resource_read(request, resource, entity_call_text(http_call), why);

    /* KIND_PLAIN stands for a watch, the only streamed resource. */
    if (status == 0 && resource->kind == KIND_PLAIN) http_call->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;
    return status;
}

bool entity_call_is_served(const struct api *api, const struct http1_request *request)
{
    const enum node_machine_kind kind = node_machine_kind_of(api->node);
    if (kind == NODE_MACHINE_MANAGED) return resource_is_for_managed(request);
    return kind == NODE_MACHINE_ENTITIES && resource_has_path(request);
}

void entity_call_begin(struct http_call *http_call, const struct http1_request *request)
{
    const struct resource *resource = &http_call->entities.resource;
    const struct buffer *bytes = &http_call->connection->api->http_call_text;
    char why[WHY_BYTES] = "this state machine has no entities; use its service, or /v1/propose and /v1/query";
    int status =
        entity_call_is_served(http_call->connection->api, request) ? entity_call_read(http_call, request, why) : 404;
    if (status != 0) {
        http_call_refuse(http_call, status, GRPC_INVALID_ARGUMENT, why);
        if (status == 405)
            text_append(http_call->headers, sizeof http_call->headers, "Allow: %s\r\n", resource->methods);
        return;
    }

    http_call->entities.refuses_to_wait = request->refuses_to_wait;

    /* Call the same gRPC method that a gRPC client would call. */
    const char *path = resource->kind != KIND_PLAIN ? pb_method_of(resource->kind)->path : rpc_path(RPC_ENTITY_WATCH);
    struct call *call = http_call_call_open(http_call, request, path);
    if (call == NULL) return;

    if (bytes->incomplete)
        call_fail(call, LOCKSTEP_EFULL, "the request");
    else
        call_take_request(call, buffer_bytes(bytes), buffer_count(bytes));
}

/* Remove the next response from the outbox, and append its JSON form to `text`. Returns false if the response is
 * malformed, or if out of memory. */
static bool entity_call_translate(struct http_call *http_call, struct buffer *text)
{
    struct buffer *response = &http_call->connection->api->methods.scratch;
    uint8_t prefix[GRPC_PREFIX_BYTES];
    (void)grpc_outbox_read(&http_call->responses, prefix, sizeof prefix);

    /* The outbox is not contiguous, so copy the message before decoding. */
    buffer_clear(response);
    uint8_t *to = buffer_claim(response, grpc_prefix_length(prefix) + 1);
    if (to == NULL) return false;

    const size_t bytes = grpc_outbox_read(&http_call->responses, to, grpc_prefix_length(prefix));
    return resource_write(&http_call->entities.resource, slice_of_bytes(to, bytes), text);
}

void entity_call_write_responses(struct http_call *http_call)
{
    struct buffer *text = entity_call_text(http_call);
    const bool is_chunk = http_call->form == JSON_CHUNKS;
    char head[CHUNK_HEAD_BYTES + 1];
    bool is_translated = true;

    /* Write a placeholder for the chunk size, and fill it in after translating. */
    if (is_chunk) buffer_print(text, CHUNK_HEAD, 0u);
    while (is_translated && http_call->responses.bytes > 0 && buffer_count(text) < ENTITY_CALL_RESPONSES_BYTES)
        is_translated = entity_call_translate(http_call, text);
    if (is_chunk && !text->incomplete) {
        snprintf(head, sizeof head, CHUNK_HEAD, (unsigned)(buffer_count(text) - CHUNK_HEAD_BYTES));
        memcpy(text->memory, head, CHUNK_HEAD_BYTES);
        buffer_print(text, "\r\n");
    }

    if (!is_translated)
        http_call_fail_response(http_call, LOCKSTEP_EPROTO, "the state machine's reply is not a valid message");
    else if (text->incomplete ||
             !http_call_write(http_call, 200,
                              http_call->entities.resource.kind == KIND_PLAIN ? EVENT_STREAM : HTTP_CALL_JSON,
                              buffer_bytes(text), buffer_count(text)))
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, NO_MEMORY);
}

/* Give a resumed stream status 200 even on a transient error, which then follows as an event. After any other
 * status, an EventSource would stop reconnecting and lose its bookmark. */
void entity_call_advance(struct http_call *http_call)
{
    bool is_transient = http_call->http_status == 503 || http_call->http_status == 429;
    if (is_transient && http_call->entities.resource.is_resumed && !http_call->has_head)
        (void)http_call_write(http_call, 200, EVENT_STREAM, NULL, 0);
}

/* --- the end of the call --- */

/* Whether the failed call is a command that may have taken effect. */
static bool entity_call_is_uncertain(const struct http_call *http_call)
{
    const struct pb_method *method = pb_method_of(http_call->entities.resource.kind);
    return method != NULL && !method->is_query &&
           (http_call->outcome[0] == 0 || strcmp(http_call->outcome, "pending") == 0);
}

/* Choose the HTTP status for an error. A command that may have been applied gets 504 and never 503, because a client
 * takes 503 to mean that a retry is safe (SV28). */
void entity_call_finish(struct http_call *http_call)
{
    if (http_call->status == GRPC_OK) return;

    if (http_call->entities.code == LOCKSTEP_PENDING && http_call->entities.refuses_to_wait)
        http_call->http_status = 202;
    else if (http_call->entities.code != 0)
        http_call->http_status = resource_status_of(http_call->entities.code);
    else if (entity_call_is_uncertain(http_call))
        http_call->http_status = 504;
    else if (http_call->status == GRPC_FAILED_PRECONDITION || http_call->status == GRPC_DEADLINE_EXCEEDED)
        http_call->http_status = 503;
    else if (http_call->status == GRPC_OUT_OF_RANGE || http_call->status == GRPC_NOT_FOUND) /* a gap in the events */
        http_call->http_status = 410;
    else if (http_call->status == GRPC_ABORTED) /* the command was skipped */
        http_call->http_status = 500;
}

void entity_call_error_print(const struct http_call *http_call, struct buffer *to)
{
    const struct entity_call *entities = &http_call->entities;
    struct json json = json_to_buffer(to);
    const char *outcome = http_call->outcome;
    if (outcome[0] == 0) outcome = entity_call_is_uncertain(http_call) ? "unknown" : "not-appended";

    /* Once the head is sent, the status can only be reported in an event. */
    if (http_call->has_head) buffer_print(to, "event: error\ndata: ");
    json_object(&json, NULL);
    json_text(&json, "message", http_call->message);
    json_text(&json, "outcome", outcome);
    if (entities->code != 0) json_signed(&json, "code", entities->code);
    if (http_call->has_head) json_number(&json, "status", (uint64_t)http_call->http_status);
    json_end(&json);
    if (http_call->has_head) buffer_print(to, "\n");
}
