/* SPDX-License-Identifier: Apache-2.0 */
/* http_entities.c - exchanges for /v1/entities, /v1/events and /v1/openapi.json. resource.c translates their texts.
 * Thread: loop. Owns: the part `entities` of an exchange.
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
#include "server/api/exchange.h"
#include "statemachine/entities/entities.h"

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
static struct buffer *entity_exchange_text(const struct exchange *exchange)
{
    buffer_clear(&exchange->connection->api->exchange_text);
    return &exchange->connection->api->exchange_text;
}

/* --- asking the node --- */

size_t entity_exchange_ask(struct call *call)
{
    struct entity_exchange *entities = &call->connection->exchange->entities;
    if (retry_may_propose(&entities->retry, call))
        call_take_request(call, entities->request, entities->request_bytes);
    else
        call_fail(call, LOCKSTEP_EUNKNOWN, "the command");
    return entities->request_bytes;
}

bool entity_exchange_delay(struct call *call, const struct reply *reply)
{
    struct entity_exchange *entities = &call->connection->exchange->entities;
    /* SV17: the command of a waiter is applied. */
    if (entities->request == NULL || call->waiter != NULL || call->method == &method_watch) return false;
    if (!retry_may_wait(&entities->retry, call, reply)) return false;
    call_enqueue(call, &call->connection->api->invocations.delayed);
    return true;
}

int entity_exchange_read(struct exchange *exchange, const struct http1_request *request, char *why)
{
    struct resource *resource = &exchange->entities.resource;
    int status = resource_read(request, resource, entity_exchange_text(exchange), why);
    if (resource->kind == RESOURCE_EVENTS) exchange->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;
    return status;
}

void entity_exchange_begin(struct exchange *exchange, const struct http1_request *request)
{
    struct entity_exchange *entities = &exchange->entities;
    struct api *api = exchange->connection->api;
    struct buffer *text = &api->exchange_text;
    char why[WHY_BYTES] = "this machine has no entities; use its service, or /v1/propose and /v1/query";
    bool has_entities = node_machine_kind_of(api->node) == NODE_MACHINE_ENTITIES;
    int status = has_entities ? entity_exchange_read(exchange, request, why) : 404;
    if (status != 0) {
        exchange_refuse(exchange, status, GRPC_INVALID_ARGUMENT, why);
        if (status == 405)
            text_append(exchange->headers, sizeof exchange->headers, "Allow: %s\r\n", entities->resource.methods);
        return;
    }
    if (node_shards(api->node) != 0)
        entities->location = (char *)pool_take(&exchange->connection->budget,
                                               ORIGIN_BYTES + request->path_bytes + request->query_bytes + 2);
    if (entities->location != NULL) {
        char *end = mempcpy(entities->location, request->path, request->path_bytes);
        if (request->query_bytes > 0) end = mempcpy(stpcpy(end, "?"), request->query, request->query_bytes);
        *end = 0;
    }
    if (entities->resource.kind == RESOURCE_LIST && node_shards(api->node) != 0)
        buffer_print(text, "%c" GATHER_NOTHING, GATHER_MARK);
    enum rpc rpc = entities->resource.kind == RESOURCE_MESSAGE ? RPC_PROPOSE : RPC_QUERY;
    struct call *call = exchange_call_open(exchange, request, rpc_path(rpc));
    if (call == NULL) return;
    call->may_wait = true; /* no path gives a pending reply later */
    const struct query_request query = {
        .query = buffer_bytes(text), .query_bytes = buffer_count(text), .consistency = NODE_FOLLOWER /* as in SV3 */};
    if (text->incomplete)
        call_fail(call, LOCKSTEP_EFULL, "the request");
    else if ((entities->request = exchange_encode(call, rpc, &query, &entities->request_bytes)) != NULL)
        (void)entity_exchange_ask(call);
}

/* --- events --- */

static struct buffer *entity_exchange_begin_chunk(const struct exchange *exchange)
{
    struct buffer *text = entity_exchange_text(exchange);
    if (exchange->form == JSON_CHUNKS) buffer_print(text, CHUNK_HEAD, 0u);
    return text;
}

/* Fill in the chunk's size, and send the chunk. Returns false without memory. */
static bool entity_exchange_send_chunk(struct exchange *exchange, struct buffer *text)
{
    char head[CHUNK_HEAD_BYTES + 1];
    if (exchange->form == JSON_CHUNKS && !text->incomplete) {
        snprintf(head, sizeof head, CHUNK_HEAD, (unsigned)(buffer_count(text) - CHUNK_HEAD_BYTES));
        memcpy(text->memory, head, CHUNK_HEAD_BYTES);
        buffer_print(text, "\r\n");
    }
    return !text->incomplete && exchange_write(exchange, 200, EVENT_STREAM, buffer_bytes(text), buffer_count(text));
}

/* HE4: this is added to the cluster id in the bookmarks of one entity, which may have been elsewhere in between. */
static uint64_t entity_exchange_epoch(const struct entity_exchange *entities)
{
    return entities->resource.has_key ? MAX(entities->tenure, 1) - 1 : 0;
}

/* HE3: the watcher begins right after the state that the query has seen. Its call opens at once, because F5 and F6 end only
 * open calls.
 * position  of the last command before the query */
static void entity_exchange_watch(struct exchange *exchange, struct word reply, log_position position)
{
    struct entity_exchange *entities = &exchange->entities;
    const struct resource *resource = &entities->resource;
    const struct node *node = exchange->connection->api->node;
    entities->tenure = node_bucket_tenure(node, address_bucket(&resource->address));
    const struct resource_bookmark now = {node_cluster_id(node) + entity_exchange_epoch(entities), position + 1, 0};
    /* HE4: a bookmark of another shard or epoch comes from a client that has followed its entity here. */
    bool has_followed = resource->has_key && node_shards(node) != 0 && resource->start.cluster_id != now.cluster_id;
    bool goes_on = resource->start.position != 0 && !has_followed;
    entities->next = goes_on ? resource->start : now;
    if (!goes_on && resource->has_key) {
        struct buffer *text = entity_exchange_begin_chunk(exchange);
        resource_write_state(resource, reply, now, text);
        if (!entity_exchange_send_chunk(exchange, text)) {
            exchange_fail_response(exchange, LOCKSTEP_ENOMEM, NO_MEMORY);
            return;
        }
    }
    call_finish(exchange->connection->http_call, GRPC_OK, "");
    const struct history_cursor cursor = {.exact = resource->has_key,
                                          .prefix = {(const uint8_t *)resource->address.text, resource->address.bytes},
                                          .position = entities->next.position,
                                          .number = entities->next.number};
    struct call *call = exchange_call_open(exchange, &(struct http1_request){0}, rpc_path(RPC_WATCH));
    if (call != NULL) watcher_begin(call, cursor, entities->next.cluster_id - entity_exchange_epoch(entities));
}

/* The tenure 1 is that of every bucket when its cluster becomes a shard. */
static bool entity_exchange_keeps_entity(const struct exchange *exchange)
{
    const struct entity_exchange *entities = &exchange->entities;
    return node_bucket_tenure(exchange->connection->api->node, address_bucket(&entities->resource.address)) ==
           MAX(entities->tenure, 1);
}

int entity_exchange_send_events(struct call *call, const Lockstep__V1__WatchResponse *response)
{
    struct exchange *exchange = call->connection->exchange;
    struct entity_exchange *entities = &exchange->entities;
    const struct resource_bookmark next = {response->next->cluster_id + entity_exchange_epoch(entities),
                                           response->next->position, response->next->number};
    entities->is_blocked = call->connection->http.bytes != NULL;
    if (entities->is_blocked) return LOCKSTEP_EFULL;
    /* HE4: the stream ends after the last event of an entity that has moved. The client comes again, and is redirected. */
    if (response->n_events == 0 && response->shards != 0 && entities->resource.has_key && exchange->has_head &&
        !entity_exchange_keeps_entity(exchange))
        return LOCKSTEP_EUNAVAILABLE;
    struct buffer *text = entity_exchange_begin_chunk(exchange);
    for (size_t i = 0; i < response->n_events; i++) {
        const Lockstep__V1__Event *event = response->events[i];
        entities->next = (struct resource_bookmark){next.cluster_id, event->position, event->number + 1};
        resource_write_event(word_of_bytes(event->name.data, event->name.len),
                             word_of_bytes(event->data.data, event->data.len), entities->next, text);
    }
    if (response->n_events == 0) {
        bool is_known = exchange->has_head && next.position == entities->next.position;
        resource_write_progress(is_known ? NULL : &next, text);
        entities->next = next;
    }
    return entity_exchange_send_chunk(exchange, text) ? 0 : LOCKSTEP_ENOMEM;
}

void entity_exchange_advance(struct exchange *exchange)
{
    struct entity_exchange *entities = &exchange->entities;
    struct call *call = exchange->connection->http_call;
    if (entities->is_blocked && call != NULL) call->method->writable(call);
    entities->is_blocked = false;
    /* After any other status an EventSource would never try again, and would forget its bookmark. */
    bool is_passing = exchange->http_status == 503 || exchange->http_status == 429;
    if (is_passing && entities->resource.start.position != 0 && !exchange->has_head)
        (void)exchange_write(exchange, 200, EVENT_STREAM, NULL, 0);
}

/* --- the end of the call --- */

static void entity_exchange_refuse(struct exchange *exchange, int32_t code, struct word reply)
{
    const char *outcome;
    char why[WHY_BYTES];
    int status = resource_read_refusal(&exchange->entities.resource, code, reply, &outcome, why);
    const struct grpc_pair pair = {grpc_text("lockstep-outcome"), grpc_text(outcome != NULL ? outcome : "")};
    call_finish_with(exchange->connection->http_call, GRPC_ABORTED, why, &pair, outcome != NULL);
    exchange->http_status = status;
    exchange->entities.code = code;
}

/* HE4: wait while the bucket moves, and then send the client to a member of its shard. Returns false if that is not possible. */
static bool entity_exchange_redirect(struct exchange *exchange, const struct reply *reply)
{
    struct connection *connection = exchange->connection;
    struct redirect redirect;
    if (!redirect_read(reply->code, reply->body, reply->body_bytes, &redirect)) return false;
    if (redirect.is_moving && connection->http_call->waiter == NULL)
        return entity_exchange_delay(connection->http_call, &(struct reply){.error = LOCKSTEP_EUNAVAILABLE});
    char origin[ORIGIN_BYTES], *location = exchange->entities.location;
    if (location == NULL) return false;
    /* Each request gets another member, so a client that tries again passes a member that is down. */
    struct word rest = word_of(redirect.endpoints), endpoint = rest;
    for (uint64_t turn = connection->api->redirects++ % 60 + 1; turn > 0; turn--) {
        if (rest.bytes == 0) rest = word_of(redirect.endpoints);
        endpoint = word_split(&rest, ',');
    }
    entity_exchange_refuse(exchange, reply->code, word_before(word_of_bytes(reply->body, reply->body_bytes), '\n'));
    exchange->http_status = 307;
    snprintf(origin, sizeof origin, "%s://%.*s", connection->tls != NULL ? "https" : "http", (int)endpoint.bytes,
             endpoint.text);
    memmove(location + strlen(origin), location, strlen(location) + 1);
    memcpy(location, origin, strlen(origin));
    return true;
}

void entity_exchange_reply(struct exchange *exchange, const struct reply *reply)
{
    const struct resource *resource = &exchange->entities.resource;
    const struct word body = word_of_bytes(reply->body, reply->body_bytes);
    struct buffer *text = entity_exchange_text(exchange);
    if (reply->code == LOCKSTEP_MOVED && entity_exchange_redirect(exchange, reply)) return;
    if (reply->code != 0)
        entity_exchange_refuse(exchange, reply->code, body);
    else if (resource->kind == RESOURCE_EVENTS)
        entity_exchange_watch(exchange, body, reply->position);
    else if (!resource_write_reply(resource, body, text) && !text->incomplete)
        exchange_fail_response(exchange, LOCKSTEP_EPROTO, "the machine's reply has an unknown form");
    else if (text->incomplete || !exchange_write(exchange, 200, EXCHANGE_JSON, buffer_bytes(text), buffer_count(text)))
        exchange_fail_response(exchange, LOCKSTEP_ENOMEM, NO_MEMORY);
    else
        call_finish(exchange->connection->http_call, GRPC_OK, "");
}

static bool entity_exchange_is_uncertain(const struct exchange *exchange)
{
    return exchange->entities.resource.kind == RESOURCE_MESSAGE &&
           (exchange->outcome[0] == 0 || strcmp(exchange->outcome, "pending") == 0);
}

/* HE2: choose the status for an error of the node. */
void entity_exchange_finish(struct exchange *exchange)
{
    if (exchange->status == GRPC_OK) return;
    if (entity_exchange_is_uncertain(exchange))
        exchange->http_status = 504;
    else if (exchange->status == GRPC_FAILED_PRECONDITION || exchange->status == GRPC_DEADLINE_EXCEEDED)
        exchange->http_status = 503;
    else if (exchange->status == GRPC_OUT_OF_RANGE || exchange->status == GRPC_NOT_FOUND) /* a gap in the events */
        exchange->http_status = 410;
    else if (exchange->status == GRPC_ABORTED) /* the command was skipped */
        exchange->http_status = 500;
}

void entity_exchange_error_print(const struct exchange *exchange, struct buffer *to)
{
    const struct entity_exchange *entities = &exchange->entities;
    struct json json = json_to_buffer(to);
    const char *outcome = exchange->outcome[0] != 0                ? exchange->outcome
                          : entity_exchange_is_uncertain(exchange) ? "unknown"
                                                                   : "not-appended";
    bool is_about_repetition = exchange->outcome[0] == 0 && entities->retry.may_be_applied && entities->code == 0;
    if (exchange->has_head) buffer_print(to, "event: error\ndata: ");
    json_object(&json, NULL);
    json_text(&json, "message",
              is_about_repetition ? "the leader was lost, and the message may have been handled; repeat the request "
                                    "only if it has an Idempotency-Key, or does no harm twice"
                                  : exchange->message);
    json_text(&json, "outcome", outcome);
    if (entities->code != 0) json_signed(&json, "code", entities->code);
    if (exchange->has_head) json_number(&json, "status", (uint64_t)exchange->http_status);
    json_end(&json);
    if (exchange->has_head) buffer_print(to, "\n");
}
