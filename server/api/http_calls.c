/* SPDX-License-Identifier: Apache-2.0 */
/* http_calls.c - HTTP/1.1 requests that are calls: the methods of the machine's service as JSON, /v1/propose and /v1/query.
 * http_entities.c adds the paths of entities. Thread: loop. Owns: a connection's exchange, from the request to the end of its answer.
 *
 *   request ─> struct call ─> JSON thread ─> the method ─> responses ─> JSON thread ─> connection.http ─> socket
 *
 *   - The exchange stands in for gRPC's codec, so permissions, quotas, deadlines and errors are those of service.c.
 *   - Responses are transcoded only when the earlier output is written, and a stream gets a step only when no response
 *     waits. So a client that does not read holds the responses of a single step, and a single job's output.
 * Rule, worded in README.md: SV13 json. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json.h"
#include "base/text.h"
#include "server/api/exchange.h"

enum { EXCHANGE_ERROR_BYTES_MAX = 8192 };

static bool exchange_streams(const struct exchange *exchange)
{
    return exchange->form == JSON_LINES || exchange->form == JSON_CHUNKS;
}

static void exchange_free(struct exchange *exchange)
{
    struct pool_budget *budget = &exchange->connection->budget;
    exchange->connection->exchange = NULL;
    grpc_outbox_close(&exchange->responses);
    json_method_release(&exchange->job.method);
    pool_give(budget, exchange->job.input);
    pool_give(budget, exchange->entities.request);
    pool_give(budget, exchange->entities.location);
    pool_give(budget, exchange);
}

/* --- the end of the call --- */

void exchange_finish(struct connection *connection, enum grpc_status status, const char *message,
                     const struct grpc_pair *pairs, size_t pair_count)
{
    struct exchange *exchange = connection->exchange;
    connection->http_call = NULL;
    exchange->status = status;
    exchange->http_status = grpc_status_to_http(status);
    snprintf(exchange->message, sizeof exchange->message, "%s", message);
    for (const struct grpc_pair *pair = pairs; pair_count-- > 0; pair++) {
        char value[96];
        text_printable(value, sizeof value, pair->value.at, pair->value.bytes);
        if (grpc_text_equals(pair->name, "lockstep-outcome")) {
            /* HE2: this would be true only of the last copy. */
            if (exchange->entities.retry.may_be_applied && strcmp(value, "not-appended") == 0) continue;
            text_printable(exchange->outcome, sizeof exchange->outcome, pair->value.at, pair->value.bytes);
        }
        text_append(exchange->headers, sizeof exchange->headers, "%.*s: %s\r\n", (int)pair->name.bytes, pair->name.at,
                    value);
    }
    if (exchange->is_for_entities) entity_exchange_finish(exchange);
    if (status != GRPC_OK && !exchange_streams(exchange)) grpc_outbox_close(&exchange->responses);
    connection_touch(connection);
}

/* End the call if it is still open, and answer with this error instead of further responses.
 * is_untouched  the request has not reached the node */
static void exchange_fail(struct exchange *exchange, enum grpc_status status, const char *message, bool is_untouched)
{
    struct connection *connection = exchange->connection;
    grpc_outbox_close(&exchange->responses);
    if (connection->http_call != NULL) call_finish(connection->http_call, status, message);
    exchange_finish(connection, status, message, &call_not_appended, is_untouched);
}

void exchange_refuse(struct exchange *exchange, int http_status, enum grpc_status status, const char *message)
{
    exchange_fail(exchange, status, message, true);
    exchange->http_status = http_status;
}

void exchange_fail_response(struct exchange *exchange, int error, const char *why)
{
    char text[API_ERROR_TEXT_BYTES_MAX];
    if (error == LOCKSTEP_ETOOBIG)
        snprintf(text, sizeof text, "the call has run, but its response exceeds %s as JSON; ask for less, or use gRPC",
                 text_about_bytes(exchange->job.json_bytes_max).text);
    else
        snprintf(text, sizeof text, "the call has run, but its response cannot be sent: %s", why);
    exchange_fail(exchange, GRPC_INTERNAL, text, false);
}

/* --- output --- */

bool exchange_write(struct exchange *exchange, int status, const char *content_type, const void *bytes, size_t n)
{
    struct connection *connection = exchange->connection;
    char headers[sizeof exchange->headers + sizeof HTTP_PRIVATE_HEADERS];
    const char *location = status == 307 ? exchange->entities.location : "";
    uint8_t *to = pool_take(&connection->budget, HTTP1_RESPONSE_HEAD_BYTES_MAX + strlen(location) + n);
    if (to == NULL) return false;
    size_t end = 0;
    if (!exchange->has_head) {
        size_t body_bytes = !exchange_streams(exchange) || status != 200 ? n
                            : exchange->form == JSON_CHUNKS              ? HTTP1_CHUNKED
                                                                         : HTTP1_UNTIL_CLOSE;
        exchange->keep_alive &= body_bytes != HTTP1_UNTIL_CLOSE && !connection->api->stopping;
        snprintf(headers, sizeof headers, HTTP_PRIVATE_HEADERS "%s", exchange->headers);
        end =
            http1_response_head((char *)to, status, content_type, headers, location, body_bytes, exchange->keep_alive);
        exchange->has_head = true;
    }
    if (n > 0 && !exchange->omits_body) {
        memcpy(to + end, bytes, n);
        end += n;
    }
    lk_assert(connection->http.bytes == NULL);
    connection->http = (struct http_output){.bytes = to, .end = end};
    return true;
}

/* An error has another form within a stream, as in grpc-gateway. */
static void exchange_error_print(const struct exchange *exchange, struct buffer *to)
{
    struct json json = json_to_buffer(to);
    json_object(&json, NULL);
    if (exchange->has_head) {
        json_object(&json, "error");
        json_number(&json, "grpc_code", exchange->status);
        json_number(&json, "http_code", (uint64_t)exchange->http_status);
        json_text(&json, "message", exchange->message);
        json_text(&json, "http_status", http1_reason(exchange->http_status));
        json_end(&json);
    } else {
        json_text(&json, "error", exchange->message);
        json_number(&json, "code", exchange->status);
        json_text(&json, "message", exchange->message);
    }
    json_end(&json);
}

/* The call has ended and all responses are written: write the error, or the end of the stream. */
static void exchange_conclude(struct exchange *exchange)
{
    struct buffer error, rest;
    if (!exchange->has_head && !exchange_streams(exchange) && exchange->status == GRPC_OK)
        exchange_fail_response(exchange, LOCKSTEP_EINVAL, "the machine gave none");
    bool is_chunked = exchange->form == JSON_CHUNKS && (exchange->has_head || exchange->status == GRPC_OK);
    buffer_open(&error, EXCHANGE_ERROR_BYTES_MAX);
    buffer_open(&rest, EXCHANGE_ERROR_BYTES_MAX);
    if (exchange->status != GRPC_OK)
        (exchange->is_for_entities ? entity_exchange_error_print : exchange_error_print)(exchange, &error);
    const int n = (int)buffer_count(&error);
    if (n > 0 && is_chunked) buffer_print(&rest, "%x\r\n", (unsigned)n);
    if (n > 0) buffer_print(&rest, "%.*s%s", n, (const char *)buffer_bytes(&error), is_chunked ? "\r\n" : "");
    if (is_chunked) buffer_print(&rest, "0\r\n\r\n");
    bool is_complete = !error.incomplete && !rest.incomplete;
    if (is_complete && (buffer_count(&rest) > 0 || !exchange->has_head))
        is_complete =
            exchange_write(exchange, exchange->http_status, EXCHANGE_JSON, buffer_bytes(&rest), buffer_count(&rest));
    buffer_close(&error);
    buffer_close(&rest);
    exchange->connection->last_answer |= !is_complete || !exchange->keep_alive;
    exchange_free(exchange);
}

/* --- jobs --- */

static void exchange_request_transcoded(struct exchange *exchange)
{
    const struct json_job *job = &exchange->job;
    struct call *call = exchange->connection->http_call;
    char text[API_ERROR_TEXT_BYTES_MAX];
    if (call == NULL) return;
    if (job->error == 0) {
        call_take_request(call, buffer_bytes(&job->output), buffer_count(&job->output));
    } else if (job->error == LOCKSTEP_EINVAL) {
        snprintf(text, sizeof text, "the body is no valid %.*s: %s", (int)job->method.request_type.count,
                 (const char *)job->method.request_type.at, job->why);
        exchange_fail(exchange, GRPC_INVALID_ARGUMENT, text, true);
    } else {
        snprintf(text, sizeof text, "this node cannot serve JSON: %s", job->why);
        exchange_fail(exchange, GRPC_INTERNAL, text, true);
    }
}

static void exchange_responses_transcoded(struct exchange *exchange)
{
    const struct json_job *job = &exchange->job;
    size_t n = job->error == 0 || exchange_streams(exchange) ? buffer_count(&job->output) : 0;
    if (n > 0 && !exchange_write(exchange, 200, EXCHANGE_JSON, buffer_bytes(&job->output), n))
        exchange_fail_response(exchange, LOCKSTEP_ENOMEM, "this client has used up its memory");
    else if (job->error != 0)
        exchange_fail_response(exchange, job->error, job->why);
}

static void exchange_job_done(struct json_job *job)
{
    struct exchange *exchange = (struct exchange *)((char *)job - offsetof(struct exchange, job));
    struct connection *connection = exchange->connection;
    if (connection->closing) {
        exchange_free(exchange);
        connection_answered(connection);
        return;
    }
    pool_give(&connection->budget, job->input);
    job->input = NULL;
    if (job->form == JSON_REQUEST)
        exchange_request_transcoded(exchange);
    else
        exchange_responses_transcoded(exchange);
    connection_touch(connection);
}

/* Move the next response to the end of the job's input. The machine's process has written the prefix.
 * Errors  ETOOBIG; EINVAL and ENOMEM, with `why` */
static int exchange_take_response(struct exchange *exchange, const char **why)
{
    struct json_job *job = &exchange->job;
    uint8_t prefix[GRPC_PREFIX_BYTES] = {0};
    size_t prefix_bytes = grpc_outbox_read(&exchange->responses, prefix, sizeof prefix), n = grpc_prefix_length(prefix);
    *why = "the machine's process gave a corrupt answer";
    if (prefix_bytes < sizeof prefix || n > exchange->responses.bytes) return LOCKSTEP_EINVAL;
    if (n > job->json_bytes_max) return LOCKSTEP_ETOOBIG;
    uint8_t *input = pool_resize(&exchange->connection->budget, job->input, job->input_bytes + sizeof prefix + n);
    *why = "this client has used up its memory";
    if (input == NULL) return LOCKSTEP_ENOMEM;
    job->input = input;
    memcpy(input + job->input_bytes, prefix, sizeof prefix);
    job->input_bytes += sizeof prefix;
    job->input_bytes += grpc_outbox_read(&exchange->responses, input + job->input_bytes, n);
    return 0;
}

static void exchange_submit_responses(struct exchange *exchange)
{
    struct json_job *job = &exchange->job;
    const char *why;
    int rc;
    job->form = exchange->form;
    job->input_bytes = 0;
    do rc = exchange_take_response(exchange, &why);
    while (rc == 0 && exchange_streams(exchange) && exchange->responses.bytes > 0 &&
           job->input_bytes < JSON_SMALL_JOB_BYTES / 2);
    if (!exchange_streams(exchange)) grpc_outbox_close(&exchange->responses);
    if (rc != 0) exchange_fail_response(exchange, rc, why);
    if (job->input != NULL) json_job_submit(exchange->connection->api->json, job);
}

/* --- for service.c and api.c --- */

void exchange_send(struct connection *connection, struct grpc_outbox *responses)
{
    connection->exchange->has_begun = exchange_streams(connection->exchange);
    grpc_outbox_move(&connection->exchange->responses, responses);
}

bool exchange_is_full(const struct connection *connection)
{
    return connection->exchange->responses.bytes > 0;
}

static int exchange_status_of_code(const struct api *api, int32_t code)
{
    if (code == 0) return 200;
    if (node_machine_kind_of(api->node) == NODE_MACHINE_PLAIN) return 409;
    return code == LOCKSTEP_PENDING ? 202 : code == LOCKSTEP_NO_REPLY ? 504 : code == LOCKSTEP_ENDED ? 410 : 409;
}

void exchange_reply(struct call *call, const struct reply *reply)
{
    struct exchange *exchange = call->connection->exchange;
    if (exchange->is_for_entities) {
        entity_exchange_reply(exchange, reply);
        return;
    }
    snprintf(exchange->headers, sizeof exchange->headers,
             "lockstep-code: %" PRId32 "\r\nlockstep-index: %" PRIu64 "\r\n", reply->code, reply->index);
    if (exchange_write(exchange, exchange_status_of_code(call->connection->api, reply->code),
                       "application/octet-stream", reply->body, reply->body_bytes))
        call_finish(call, GRPC_OK, "");
    else
        exchange_fail_response(exchange, LOCKSTEP_ENOMEM, "this client has used up its memory");
}

void exchange_advance(struct connection *connection)
{
    struct exchange *exchange = connection->exchange;
    if (exchange->is_for_entities) entity_exchange_advance(exchange);
    if (exchange->job.input != NULL || connection->http.bytes != NULL) return;
    if (exchange->responses.bytes > 0) {
        exchange_submit_responses(exchange);
        struct call *call = connection->http_call;
        if (call != NULL && exchange->responses.bytes == 0) call->method->writable(call);
    } else if (connection->http_call == NULL) {
        exchange_conclude(exchange);
    } else if (connection->http_call->waiter != NULL && connection->half_closed) {
        waiter_give_up(connection->http_call, GRPC_CANCELLED, "the client has closed the connection");
    } else if (exchange_streams(exchange) && connection->half_closed) {
        exchange_fail(exchange, GRPC_CANCELLED, "the client has closed the connection", false);
    } else if (exchange->has_begun && !exchange->has_head && !exchange_write(exchange, 200, EXCHANGE_JSON, NULL, 0)) {
        exchange_fail_response(exchange, LOCKSTEP_ENOMEM, "this client has used up its memory");
    }
}

bool exchange_has_output(const struct connection *connection)
{
    const struct exchange *exchange = connection->exchange;
    return exchange != NULL &&
           (connection->http_call == NULL || exchange->job.input != NULL || exchange->responses.bytes > 0);
}

void exchange_close(struct connection *connection)
{
    struct exchange *exchange = connection->exchange;
    if (exchange == NULL) return;
    exchange_fail(exchange, GRPC_CANCELLED, "", false);
    if (exchange->job.input == NULL || json_job_cancel(&exchange->job)) exchange_free(exchange);
}

/* --- requests --- */

struct call *exchange_call_open(struct exchange *exchange, const struct http1_request *http, const char *path)
{
    struct connection *connection = exchange->connection;
    struct grpc_request request = {.path = grpc_text(path), .idempotency_key = http->idempotency_key};
    if (http->grpc_timeout.at != NULL && grpc_timeout_parse(http->grpc_timeout, &request.timeout_ns) != 0) {
        exchange_fail(exchange, GRPC_INVALID_ARGUMENT, "Grpc-Timeout is malformed; write it like 30S or 500m", true);
    } else if (connection->unidentified.is_listed && admission_permissions(connection) != 0 &&
               !connection_admit(connection, NULL)) {
        exchange_fail(exchange, GRPC_UNAVAILABLE, "all connections are in use; try again", true);
        exchange->keep_alive = false;
    } else {
        call_open(connection, NULL, &request);
    }
    if (connection->http_call != NULL) connection->http_call->may_wait = !http->refuses_to_wait;
    connection->has_called |= connection->http_call != NULL;
    return connection->http_call;
}

uint8_t *exchange_encode(struct call *call, enum rpc rpc, const struct query_request *query, size_t *ret_bytes)
{
    const struct propose_request command = {
        .command = query->query, .command_bytes = query->query_bytes, .entity = query->entity};
    *ret_bytes = rpc == RPC_PROPOSE ? propose_request_bytes(&command) : query_request_bytes(query);
    uint8_t *message = pool_take(&call->connection->budget, *ret_bytes);
    if (message == NULL)
        call_fail_quota(call, QUOTA_MEMORY);
    else
        (void)(rpc == RPC_PROPOSE ? propose_request_put(message, &command) : query_request_put(message, query));
    return message;
}

static void exchange_begin_plain(struct exchange *exchange, const struct http1_request *request, enum rpc rpc)
{
    struct query_request query = {.query = request->body, .query_bytes = request->body_bytes};
    size_t bytes;
    if (!http1_query_number(request, "entity", &query.entity)) {
        exchange_fail(exchange, GRPC_INVALID_ARGUMENT, "entity must be a decimal number", true);
        return;
    }
    struct call *call = exchange_call_open(exchange, request, rpc_path(rpc));
    uint8_t *message = call != NULL ? exchange_encode(call, rpc, &query, &bytes) : NULL;
    if (message == NULL) return;
    call_take_request(call, message, bytes);
    pool_give(&exchange->connection->budget, message);
}

static void exchange_thread_closed(void *api)
{
    api_handle_closed(api);
}

static void exchange_begin_json(struct exchange *exchange, const struct http1_request *request,
                                const struct service_method *method)
{
    struct api *api = exchange->connection->api;
    struct json_job *job = &exchange->job;
    if (method->streams_responses) exchange->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;
    struct call *call = exchange_call_open(exchange, request, method->path);
    if (call == NULL) return;
    if (api->json == NULL && (api->json = json_thread_open(api->options.loop, exchange_thread_closed, api)) != NULL)
        api->handles++;
    if (api->json == NULL || !json_method_take(api->json, node_service(api->node), method, &job->method) ||
        (job->input = pool_take(&exchange->connection->budget, request->body_bytes)) == NULL) {
        call_fail(call, LOCKSTEP_EFULL, "the request");
        return;
    }
    memcpy(job->input, request->body, request->body_bytes);
    job->input_bytes = request->body_bytes;
    json_job_submit(api->json, job);
}

static void exchange_begin(struct exchange *exchange, const struct http1_request *request,
                           const struct exchange_target *target)
{
    const struct service_method *method = target->method;
    bool takes_get = method != NULL && method->kind != LOCKSTEP_METHOD_COMMAND;
    bool takes_head = takes_get && !method->streams_responses;
    if (request->has_origin) {
        exchange_fail(exchange, GRPC_PERMISSION_DENIED, "a web page may not call this node; send no Origin header",
                      true);
    } else if (http_is_rebound(exchange->connection, request)) {
        exchange_fail(exchange, GRPC_PERMISSION_DENIED, HTTP_REBOUND_TEXT, true);
    } else if (target->kind == EXCHANGE_TOO_EARLY) {
        /* HE3: a resumed stream gets this error as an event. */
        if (exchange->is_for_entities) (void)entity_exchange_read(exchange, request, (char[WHY_BYTES]){0});
        exchange_fail(exchange, GRPC_UNAVAILABLE,
                      "this node's machine is not ready, so its paths are not known yet; try again", true);
    } else if (target->kind == EXCHANGE_ENTITIES) {
        entity_exchange_begin(exchange, request);
    } else if (target->kind == EXCHANGE_UNKNOWN) {
        exchange_refuse(exchange, 404, GRPC_UNIMPLEMENTED, "no method has this path; write /PACKAGE.SERVICE/METHOD");
    } else if (request->method != HTTP1_POST && !(request->method == HTTP1_GET ? takes_get : takes_head)) {
        exchange_refuse(exchange, 405, GRPC_UNIMPLEMENTED, "use POST");
        text_append(exchange->headers, sizeof exchange->headers, "Allow: %sPOST\r\n", takes_get ? "GET, " : "");
    } else if (method != NULL) {
        exchange_begin_json(exchange, request, method);
    } else {
        exchange_begin_plain(exchange, request, target->kind == EXCHANGE_PROPOSE ? RPC_PROPOSE : RPC_QUERY);
    }
}

struct exchange_target exchange_target_of(const struct api *api, const struct http1_request *request)
{
    const struct grpc_text path = {request->path, request->path_bytes};
    if (grpc_text_equals(path, "/v1/propose")) return (struct exchange_target){EXCHANGE_PROPOSE, NULL};
    if (grpc_text_equals(path, "/v1/query")) return (struct exchange_target){EXCHANGE_QUERY, NULL};
    const struct service_method *method =
        service_table_find(node_service(api->node), (struct lockstep_bytes){path.at, path.bytes}, true);
    if (method != NULL) return (struct exchange_target){EXCHANGE_METHOD, method};
    bool is_for_entities = resource_has_path(request);
    if (is_for_entities && node_machine_kind_of(api->node) == NODE_MACHINE_ENTITIES)
        return (struct exchange_target){EXCHANGE_ENTITIES, NULL};
    /* SV5: a node that lags may run an older version. A mistyped GET still gets the list of paths. */
    bool is_early = request->method == HTTP1_POST ? invocation_find(api, path, &method)
                                                  : node_machine_kind_of(api->node) == NODE_MACHINE_NOT_STARTED;
    if (is_early) return (struct exchange_target){EXCHANGE_TOO_EARLY, NULL};
    return (struct exchange_target){is_for_entities ? EXCHANGE_ENTITIES : EXCHANGE_UNKNOWN, NULL};
}

bool exchange_open(struct connection *connection, const struct http1_request *request,
                   const struct exchange_target *target)
{
    struct exchange *exchange = pool_take(&connection->budget, sizeof *exchange);
    if (exchange == NULL) return false;
    *exchange = (struct exchange){.connection = connection,
                                  .job = {.form = JSON_REQUEST,
                                          .json_bytes_max = connection->api->options.http_body_bytes_max,
                                          .done = exchange_job_done},
                                  .form = JSON_RESPONSE,
                                  .is_for_entities = target->kind != EXCHANGE_METHOD && resource_has_path(request),
                                  .keep_alive = request->keep_alive,
                                  .omits_body = request->method == HTTP1_HEAD};
    connection->exchange = exchange;
    exchange_begin(exchange, request, target);
    return true;
}
