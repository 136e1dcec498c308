/* SPDX-License-Identifier: Apache-2.0 */
/* http_entities.c - HTTP calls for /v1/entities, /v1/events and /v1/openapi.json. resource.c translates their texts.
 * Thread: loop. Owns: the part `entities` of an HTTP call.
 *
 *   request ─> Propose or Query ─┬─> JSON
 *                 ^     │        └─> for events: the entity's state, then a second call, Watch ─> events
 *                 └─────┘ next tick (SV4)
 *
 *   - These are ordinary calls, so permissions, quotas, idempotency keys and deferred replies need no code here.
 *   - A watcher sends only while the connection has no output. So a client that does not read holds a single batch.
 * Rules, worded in README.md: HE2 outcome-is-told; HE3 state-then-changes. */
#include <stdio.h>
#include <sys/param.h>

#include "base/json.h"
#include "base/shard_map.h"
#include "base/text.h"
#include "server/api/http_calls.h"
#include "statemachine/entities/records/scope.h"

enum { ORIGIN_BYTES = 288 }; /* https://HOST:PORT */

#define EVENT_STREAM "text/event-stream"
#define NO_MEMORY    "this client has used up its memory"

/* Of a fixed width, so that the size can be filled in later. */
#define CHUNK_HEAD "%08x\r\n"
enum { CHUNK_HEAD_BYTES = 10 };

static struct word word_of_bytes(const uint8_t *bytes, size_t count)
{
    return count > 0 ? (struct word){(const char *)bytes, count} : word_of("");
}

/* Scratch memory for a text, valid until the handler returns. */
static struct buffer *entity_call_text(const struct http_call *http_call)
{
    buffer_clear(&http_call->connection->api->http_call_text);
    return &http_call->connection->api->http_call_text;
}

/* --- asking the node --- */

size_t entity_call_ask(struct call *call)
{
    struct entity_call *entities = &call->connection->http_call->entities;
    if (retry_may_propose(&entities->retry, call))
        call_take_request(call, entities->request, entities->request_bytes);
    else
        call_fail(call, LOCKSTEP_EUNKNOWN, "the command");
    return entities->request_bytes;
}

bool entity_call_delay(struct call *call, const struct reply *reply)
{
    struct entity_call *entities = &call->connection->http_call->entities;
    /* SV17: the command of a waiter is applied. */
    if (entities->request == NULL || call->waiter != NULL || call->method == &method_watch) return false;
    if (!retry_may_wait(&entities->retry, call, reply)) return false;
    call_enqueue(call, &call->connection->api->service_calls.delayed);
    return true;
}

int entity_call_read(struct http_call *http_call, const struct http1_request *request, char *why)
{
    struct resource *resource = &http_call->entities.resource;
    int status = resource_read(request, resource, entity_call_text(http_call), why);
    if (resource->kind == RESOURCE_EVENTS) http_call->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;
    return status;
}

void entity_call_begin(struct http_call *http_call, const struct http1_request *request)
{
    struct entity_call *entities = &http_call->entities;
    struct api *api = http_call->connection->api;
    struct buffer *text = &api->http_call_text;
    char why[WHY_BYTES] = "this machine has no entities; use its service, or /v1/propose and /v1/query";
    bool has_entities = node_machine_kind_of(api->node) == NODE_MACHINE_ENTITIES;
    int status = has_entities ? entity_call_read(http_call, request, why) : 404;
    if (status != 0) {
        http_call_refuse(http_call, status, GRPC_INVALID_ARGUMENT, why);
        if (status == 405)
            text_append(http_call->headers, sizeof http_call->headers, "Allow: %s\r\n", entities->resource.methods);
        return;
    }
    if (node_shards(api->node) != 0)
        entities->location = (char *)pool_take(&http_call->connection->budget,
                                               ORIGIN_BYTES + request->path_bytes + request->query_bytes + 2);
    if (entities->location != NULL) {
        char *end = mempcpy(entities->location, request->path, request->path_bytes);
        if (request->query_bytes > 0) end = mempcpy(stpcpy(end, "?"), request->query, request->query_bytes);
        *end = 0;
    }
    if (entities->resource.kind == RESOURCE_LIST && node_shards(api->node) != 0)
        buffer_print(text, "%c" GATHER_NOTHING, GATHER_MARK);
    enum rpc rpc = entities->resource.kind == RESOURCE_MESSAGE ? RPC_PROPOSE : RPC_QUERY;
    struct call *call = http_call_call_open(http_call, request, rpc_path(rpc));
    if (call == NULL) return;
    call->may_wait = true; /* no path gives a pending reply later */
    const struct query_request query = {
        .query = buffer_bytes(text), .query_bytes = buffer_count(text), .consistency = NODE_FOLLOWER /* as in SV3 */};
    if (text->incomplete)
        call_fail(call, LOCKSTEP_EFULL, "the request");
    else if ((entities->request = http_call_encode(call, rpc, &query, &entities->request_bytes)) != NULL)
        (void)entity_call_ask(call);
}

/* --- events --- */

static struct buffer *entity_call_begin_chunk(const struct http_call *http_call)
{
    struct buffer *text = entity_call_text(http_call);
    if (http_call->form == JSON_CHUNKS) buffer_print(text, CHUNK_HEAD, 0u);
    return text;
}

/* Fill in the chunk's size, and send the chunk. Returns false without memory. */
static bool entity_call_send_chunk(struct http_call *http_call, struct buffer *text)
{
    char head[CHUNK_HEAD_BYTES + 1];
    if (http_call->form == JSON_CHUNKS && !text->incomplete) {
        snprintf(head, sizeof head, CHUNK_HEAD, (unsigned)(buffer_count(text) - CHUNK_HEAD_BYTES));
        memcpy(text->memory, head, CHUNK_HEAD_BYTES);
        buffer_print(text, "\r\n");
    }
    return !text->incomplete && http_call_write(http_call, 200, EVENT_STREAM, buffer_bytes(text), buffer_count(text));
}

/* HE4: this is added to the cluster id in the bookmarks of one entity, which may have been elsewhere in between. */
static uint64_t entity_call_epoch(const struct entity_call *entities)
{
    return entities->resource.has_key ? MAX(entities->served_epoch, 1) - 1 : 0;
}

/* HE3: the watcher begins right after the state that the query has seen. Its call opens at once, because F5 and F6 end only
 * open calls.
 * position  of the last command before the query */
static void entity_call_watch(struct http_call *http_call, struct word reply, log_position position)
{
    struct entity_call *entities = &http_call->entities;
    const struct resource *resource = &entities->resource;
    const struct node *node = http_call->connection->api->node;
    entities->served_epoch = node_bucket_served_epoch(node, address_bucket(&resource->address));
    const struct resource_bookmark now = {node_cluster_id(node) + entity_call_epoch(entities), position + 1, 0};
    /* HE4: a bookmark of another shard or epoch comes from a client that has followed its entity here. */
    bool has_followed = resource->has_key && node_shards(node) != 0 && resource->start.cluster_id != now.cluster_id;
    bool goes_on = resource->start.position != 0 && !has_followed;
    entities->next = goes_on ? resource->start : now;
    if (!goes_on && resource->has_key) {
        struct buffer *text = entity_call_begin_chunk(http_call);
        resource_write_state(resource, reply, now, text);
        if (!entity_call_send_chunk(http_call, text)) {
            http_call_fail_response(http_call, LOCKSTEP_ENOMEM, NO_MEMORY);
            return;
        }
    }
    call_finish(http_call->connection->running_call, GRPC_OK, "");
    const struct history_cursor cursor = {.exact = resource->has_key,
                                          .prefix = {(const uint8_t *)resource->address.text, resource->address.bytes},
                                          .position = entities->next.position,
                                          .number = entities->next.number};
    struct call *call = http_call_call_open(http_call, &(struct http1_request){0}, rpc_path(RPC_WATCH));
    if (call != NULL) watcher_begin(call, cursor, entities->next.cluster_id - entity_call_epoch(entities));
}

/* The value 1 is that of every bucket when its cluster becomes a shard. */
static bool entity_call_keeps_entity(const struct http_call *http_call)
{
    const struct entity_call *entities = &http_call->entities;
    return node_bucket_served_epoch(http_call->connection->api->node, address_bucket(&entities->resource.address)) ==
           MAX(entities->served_epoch, 1);
}

int entity_call_send_events(struct call *call, const Lockstep__V1__WatchResponse *response)
{
    struct http_call *http_call = call->connection->http_call;
    struct entity_call *entities = &http_call->entities;
    const struct resource_bookmark next = {response->next->cluster_id + entity_call_epoch(entities),
                                           response->next->position, response->next->number};
    entities->is_blocked = call->connection->http.bytes != NULL;
    if (entities->is_blocked) return LOCKSTEP_EFULL;
    /* HE4: the stream ends after the last event of an entity that has moved. The client comes again, and is redirected. */
    if (response->n_events == 0 && response->shards != 0 && entities->resource.has_key && http_call->has_head &&
        !entity_call_keeps_entity(http_call))
        return LOCKSTEP_EUNAVAILABLE;
    struct buffer *text = entity_call_begin_chunk(http_call);
    for (size_t i = 0; i < response->n_events; i++) {
        const Lockstep__V1__Event *event = response->events[i];
        entities->next = (struct resource_bookmark){next.cluster_id, event->position, event->number + 1};
        resource_write_event(word_of_bytes(event->name.data, event->name.len),
                             word_of_bytes(event->data.data, event->data.len), entities->next, text);
    }
    if (response->n_events == 0) {
        bool is_known = http_call->has_head && next.position == entities->next.position;
        resource_write_progress(is_known ? NULL : &next, text);
        entities->next = next;
    }
    return entity_call_send_chunk(http_call, text) ? 0 : LOCKSTEP_ENOMEM;
}

void entity_call_advance(struct http_call *http_call)
{
    struct entity_call *entities = &http_call->entities;
    struct call *call = http_call->connection->running_call;
    if (entities->is_blocked && call != NULL) call->method->writable(call);
    entities->is_blocked = false;
    /* After any other status an EventSource would never try again, and would forget its bookmark. */
    bool is_passing = http_call->http_status == 503 || http_call->http_status == 429;
    if (is_passing && entities->resource.start.position != 0 && !http_call->has_head)
        (void)http_call_write(http_call, 200, EVENT_STREAM, NULL, 0);
}

/* --- the end of the call --- */

static void entity_call_refuse(struct http_call *http_call, int32_t code, struct word reply)
{
    const char *outcome;
    char why[WHY_BYTES];
    int status = resource_read_refusal(&http_call->entities.resource, code, reply, &outcome, why);
    const struct grpc_pair pair = {grpc_text("lockstep-outcome"), grpc_text(outcome != NULL ? outcome : "")};
    call_finish_with(http_call->connection->running_call, GRPC_ABORTED, why, &pair, outcome != NULL);
    http_call->http_status = status;
    http_call->entities.code = code;
}

/* HE4: wait while the bucket moves, and then send the client to a member of its shard. Returns false if that is not possible. */
static bool entity_call_redirect(struct http_call *http_call, const struct reply *reply)
{
    struct connection *connection = http_call->connection;
    struct redirect redirect;
    if (!redirect_read(reply->code, reply->body, reply->body_bytes, &redirect)) return false;
    if (redirect.is_moving && connection->running_call->waiter == NULL)
        return entity_call_delay(connection->running_call, &(struct reply){.error = LOCKSTEP_EUNAVAILABLE});
    char origin[ORIGIN_BYTES], *location = http_call->entities.location;
    if (location == NULL) return false;
    /* Each request gets another member, so a client that tries again passes a member that is down. */
    struct word rest = word_of(redirect.endpoints), endpoint = rest;
    for (uint64_t turn = connection->api->redirects++ % 60 + 1; turn > 0; turn--) {
        if (rest.bytes == 0) rest = word_of(redirect.endpoints);
        endpoint = word_split(&rest, ',');
    }
    entity_call_refuse(http_call, reply->code, word_before(word_of_bytes(reply->body, reply->body_bytes), '\n'));
    http_call->http_status = 307;
    snprintf(origin, sizeof origin, "%s://%.*s", connection->tls != NULL ? "https" : "http", (int)endpoint.bytes,
             endpoint.text);
    memmove(location + strlen(origin), location, strlen(location) + 1);
    memcpy(location, origin, strlen(origin));
    return true;
}

void entity_call_reply(struct http_call *http_call, const struct reply *reply)
{
    const struct resource *resource = &http_call->entities.resource;
    const struct word body = word_of_bytes(reply->body, reply->body_bytes);
    struct buffer *text = entity_call_text(http_call);
    if (reply->code == LOCKSTEP_MOVED && entity_call_redirect(http_call, reply)) return;
    if (reply->code != 0)
        entity_call_refuse(http_call, reply->code, body);
    else if (resource->kind == RESOURCE_EVENTS)
        entity_call_watch(http_call, body, reply->position);
    else if (!resource_write_reply(resource, body, text) && !text->incomplete)
        http_call_fail_response(http_call, LOCKSTEP_EPROTO, "the machine's reply has an unknown form");
    else if (text->incomplete ||
             !http_call_write(http_call, 200, HTTP_CALL_JSON, buffer_bytes(text), buffer_count(text)))
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, NO_MEMORY);
    else
        call_finish(http_call->connection->running_call, GRPC_OK, "");
}

static bool entity_call_is_uncertain(const struct http_call *http_call)
{
    return http_call->entities.resource.kind == RESOURCE_MESSAGE &&
           (http_call->outcome[0] == 0 || strcmp(http_call->outcome, "pending") == 0);
}

/* HE2: choose the status for an error of the node. */
void entity_call_finish(struct http_call *http_call)
{
    if (http_call->status == GRPC_OK) return;
    if (entity_call_is_uncertain(http_call))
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
    const char *outcome = http_call->outcome[0] != 0            ? http_call->outcome
                          : entity_call_is_uncertain(http_call) ? "unknown"
                                                                : "not-appended";
    bool is_about_repetition = http_call->outcome[0] == 0 && entities->retry.may_be_applied && entities->code == 0;
    if (http_call->has_head) buffer_print(to, "event: error\ndata: ");
    json_object(&json, NULL);
    json_text(&json, "message",
              is_about_repetition ? "the leader was lost, and the message may have been handled; repeat the request "
                                    "only if it has an Idempotency-Key, or does no harm twice"
                                  : http_call->message);
    json_text(&json, "outcome", outcome);
    if (entities->code != 0) json_signed(&json, "code", entities->code);
    if (http_call->has_head) json_number(&json, "status", (uint64_t)http_call->http_status);
    json_end(&json);
    if (http_call->has_head) buffer_print(to, "\n");
}
