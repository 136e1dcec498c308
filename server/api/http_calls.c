/* SPDX-License-Identifier: Apache-2.0 */
/* http_calls.c - HTTP/1.1 requests that are calls: the methods of the machine's service as JSON, /v1/propose and /v1/query.
 * http_entities.c adds the paths of entities. Thread: loop. Owns: a connection's HTTP call, from the request to the end of its answer.
 *
 *   request ─> struct call ─> JSON thread ─> the method ─> responses ─> JSON thread ─> connection.http ─> socket
 *
 *   - The HTTP call stands in for gRPC's codec, so permissions, quotas, deadlines and errors are those of service.c.
 *   - Responses are transcoded only when the earlier output is written, and a stream gets a step only when no response
 *     waits. So a client that does not read holds the responses of a single step, and a single job's output.
 * Rule, worded in README.md: SV13 json. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json.h"
#include "base/text.h"
#include "server/api/http_calls.h"

enum { HTTP_CALL_ERROR_BYTES_MAX = 8192 };

static bool http_call_streams(const struct http_call *http_call)
{
    return http_call->form == JSON_LINES || http_call->form == JSON_CHUNKS;
}

static void http_call_free(struct http_call *http_call)
{
    struct pool_budget *budget = &http_call->connection->budget;
    http_call->connection->http_call = NULL;
    grpc_outbox_close(&http_call->responses);
    json_method_release(&http_call->job.method);
    pool_give(budget, http_call->job.input);
    pool_give(budget, http_call->entities.request);
    pool_give(budget, http_call->entities.location);
    pool_give(budget, http_call);
}

/* --- the end of the call --- */

void http_call_finish(struct connection *connection, enum grpc_status status, const char *message,
                      const struct grpc_pair *pairs, size_t pair_count)
{
    struct http_call *http_call = connection->http_call;
    connection->running_call = NULL;
    http_call->status = status;
    http_call->http_status = grpc_status_to_http(status);
    snprintf(http_call->message, sizeof http_call->message, "%s", message);
    for (const struct grpc_pair *pair = pairs; pair_count-- > 0; pair++) {
        char value[96];
        text_printable(value, sizeof value, pair->value.at, pair->value.bytes);
        if (grpc_text_equals(pair->name, "lockstep-outcome")) {
            /* HE2: this would be true only of the last copy. */
            if (http_call->entities.retry.may_be_applied && strcmp(value, "not-appended") == 0) continue;
            text_printable(http_call->outcome, sizeof http_call->outcome, pair->value.at, pair->value.bytes);
        }
        text_append(http_call->headers, sizeof http_call->headers, "%.*s: %s\r\n", (int)pair->name.bytes, pair->name.at,
                    value);
    }
    if (http_call->is_for_entities) entity_call_finish(http_call);
    if (status != GRPC_OK && !http_call_streams(http_call)) grpc_outbox_close(&http_call->responses);
    connection_touch(connection);
}

/* End the call if it is still open, and answer with this error instead of further responses.
 * is_untouched  the request has not reached the node */
static void http_call_fail(struct http_call *http_call, enum grpc_status status, const char *message, bool is_untouched)
{
    struct connection *connection = http_call->connection;
    grpc_outbox_close(&http_call->responses);
    if (connection->running_call != NULL) call_finish(connection->running_call, status, message);
    http_call_finish(connection, status, message, &call_not_appended, is_untouched);
}

void http_call_refuse(struct http_call *http_call, int http_status, enum grpc_status status, const char *message)
{
    http_call_fail(http_call, status, message, true);
    http_call->http_status = http_status;
}

void http_call_fail_response(struct http_call *http_call, int error, const char *why)
{
    char text[API_ERROR_TEXT_BYTES_MAX];
    if (error == LOCKSTEP_ETOOBIG)
        snprintf(text, sizeof text, "the call has run, but its response exceeds %s as JSON; ask for less, or use gRPC",
                 text_about_bytes(http_call->job.json_bytes_max).text);
    else
        snprintf(text, sizeof text, "the call has run, but its response cannot be sent: %s", why);
    http_call_fail(http_call, GRPC_INTERNAL, text, false);
}

/* --- output --- */

bool http_call_write(struct http_call *http_call, int status, const char *content_type, const void *bytes, size_t n)
{
    struct connection *connection = http_call->connection;
    char headers[sizeof http_call->headers + sizeof HTTP_PRIVATE_HEADERS];
    const char *location = status == 307 ? http_call->entities.location : "";
    uint8_t *to = pool_take(&connection->budget, HTTP1_RESPONSE_HEAD_BYTES_MAX + strlen(location) + n);
    if (to == NULL) return false;
    size_t end = 0;
    if (!http_call->has_head) {
        size_t body_bytes = !http_call_streams(http_call) || status != 200 ? n
                            : http_call->form == JSON_CHUNKS               ? HTTP1_CHUNKED
                                                                           : HTTP1_UNTIL_CLOSE;
        http_call->keep_alive &= body_bytes != HTTP1_UNTIL_CLOSE && !connection->api->stopping;
        snprintf(headers, sizeof headers, HTTP_PRIVATE_HEADERS "%s", http_call->headers);
        end =
            http1_response_head((char *)to, status, content_type, headers, location, body_bytes, http_call->keep_alive);
        http_call->has_head = true;
    }
    if (n > 0 && !http_call->omits_body) {
        memcpy(to + end, bytes, n);
        end += n;
    }
    lk_assert(connection->http.bytes == NULL);
    connection->http = (struct http_output){.bytes = to, .end = end};
    return true;
}

/* An error has another form within a stream, as in grpc-gateway. */
static void http_call_error_print(const struct http_call *http_call, struct buffer *to)
{
    struct json json = json_to_buffer(to);
    json_object(&json, NULL);
    if (http_call->has_head) {
        json_object(&json, "error");
        json_number(&json, "grpc_code", http_call->status);
        json_number(&json, "http_code", (uint64_t)http_call->http_status);
        json_text(&json, "message", http_call->message);
        json_text(&json, "http_status", http1_reason(http_call->http_status));
        json_end(&json);
    } else {
        json_text(&json, "error", http_call->message);
        json_number(&json, "code", http_call->status);
        json_text(&json, "message", http_call->message);
    }
    json_end(&json);
}

/* The call has ended and all responses are written: write the error, or the end of the stream. */
static void http_call_conclude(struct http_call *http_call)
{
    struct buffer error, rest;
    if (!http_call->has_head && !http_call_streams(http_call) && http_call->status == GRPC_OK)
        http_call_fail_response(http_call, LOCKSTEP_EINVAL, "the machine gave none");
    bool is_chunked = http_call->form == JSON_CHUNKS && (http_call->has_head || http_call->status == GRPC_OK);
    buffer_open(&error, HTTP_CALL_ERROR_BYTES_MAX);
    buffer_open(&rest, HTTP_CALL_ERROR_BYTES_MAX);
    if (http_call->status != GRPC_OK)
        (http_call->is_for_entities ? entity_call_error_print : http_call_error_print)(http_call, &error);
    const int n = (int)buffer_count(&error);
    if (n > 0 && is_chunked) buffer_print(&rest, "%x\r\n", (unsigned)n);
    if (n > 0) buffer_print(&rest, "%.*s%s", n, (const char *)buffer_bytes(&error), is_chunked ? "\r\n" : "");
    if (is_chunked) buffer_print(&rest, "0\r\n\r\n");
    bool is_complete = !error.incomplete && !rest.incomplete;
    if (is_complete && (buffer_count(&rest) > 0 || !http_call->has_head))
        is_complete = http_call_write(http_call, http_call->http_status, HTTP_CALL_JSON, buffer_bytes(&rest),
                                      buffer_count(&rest));
    buffer_close(&error);
    buffer_close(&rest);
    http_call->connection->last_answer |= !is_complete || !http_call->keep_alive;
    http_call_free(http_call);
}

/* --- jobs --- */

static void http_call_request_transcoded(struct http_call *http_call)
{
    const struct json_job *job = &http_call->job;
    struct call *call = http_call->connection->running_call;
    char text[API_ERROR_TEXT_BYTES_MAX];
    if (call == NULL) return;
    if (job->error == 0) {
        call_take_request(call, buffer_bytes(&job->output), buffer_count(&job->output));
    } else if (job->error == LOCKSTEP_EINVAL) {
        snprintf(text, sizeof text, "the body is no valid %.*s: %s", (int)job->method.request_type.count,
                 (const char *)job->method.request_type.at, job->why);
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, text, true);
    } else {
        snprintf(text, sizeof text, "this node cannot serve JSON: %s", job->why);
        http_call_fail(http_call, job->error == LOCKSTEP_ENOMEM ? GRPC_UNAVAILABLE : GRPC_INTERNAL, text, true);
    }
}

static void http_call_responses_transcoded(struct http_call *http_call)
{
    const struct json_job *job = &http_call->job;
    size_t n = job->error == 0 || http_call_streams(http_call) ? buffer_count(&job->output) : 0;
    if (n > 0 && !http_call_write(http_call, 200, HTTP_CALL_JSON, buffer_bytes(&job->output), n))
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "this client has used up its memory");
    else if (job->error != 0)
        http_call_fail_response(http_call, job->error, job->why);
}

static void http_call_job_done(struct json_job *job)
{
    struct http_call *http_call = (struct http_call *)((char *)job - offsetof(struct http_call, job));
    struct connection *connection = http_call->connection;
    if (connection->closing) {
        http_call_free(http_call);
        connection_answered(connection);
        return;
    }
    pool_give(&connection->budget, job->input);
    job->input = NULL;
    if (job->form == JSON_REQUEST)
        http_call_request_transcoded(http_call);
    else
        http_call_responses_transcoded(http_call);
    connection_touch(connection);
}

/* Move the next response to the end of the job's input. The machine's process has written the prefix.
 * Errors  ETOOBIG; EINVAL and ENOMEM, with `why` */
static int http_call_take_response(struct http_call *http_call, const char **why)
{
    struct json_job *job = &http_call->job;
    uint8_t prefix[GRPC_PREFIX_BYTES] = {0};
    size_t prefix_bytes = grpc_outbox_read(&http_call->responses, prefix, sizeof prefix),
           n = grpc_prefix_length(prefix);
    *why = "the machine's process gave a corrupt answer";
    if (prefix_bytes < sizeof prefix || n > http_call->responses.bytes) return LOCKSTEP_EINVAL;
    if (n > job->json_bytes_max) return LOCKSTEP_ETOOBIG;
    uint8_t *input = pool_resize(&http_call->connection->budget, job->input, job->input_bytes + sizeof prefix + n);
    *why = "this client has used up its memory";
    if (input == NULL) return LOCKSTEP_ENOMEM;
    job->input = input;
    memcpy(input + job->input_bytes, prefix, sizeof prefix);
    job->input_bytes += sizeof prefix;
    job->input_bytes += grpc_outbox_read(&http_call->responses, input + job->input_bytes, n);
    return 0;
}

static void http_call_submit_responses(struct http_call *http_call)
{
    struct json_job *job = &http_call->job;
    const char *why;
    int rc;
    job->form = http_call->form;
    job->input_bytes = 0;
    do rc = http_call_take_response(http_call, &why);
    while (rc == 0 && http_call_streams(http_call) && http_call->responses.bytes > 0 &&
           job->input_bytes < JSON_SMALL_JOB_BYTES / 2);
    if (!http_call_streams(http_call)) grpc_outbox_close(&http_call->responses);
    if (rc != 0) http_call_fail_response(http_call, rc, why);
    if (job->input != NULL) json_job_submit(http_call->connection->api->json, job);
}

/* --- for service.c and api.c --- */

void http_call_send(struct connection *connection, struct grpc_outbox *responses)
{
    connection->http_call->has_begun = http_call_streams(connection->http_call);
    grpc_outbox_move(&connection->http_call->responses, responses);
}

bool http_call_is_full(const struct connection *connection)
{
    return connection->http_call->responses.bytes > 0;
}

static int http_call_status_of_code(const struct api *api, int32_t code)
{
    if (code == 0) return 200;
    if (node_machine_kind_of(api->node) == NODE_MACHINE_PLAIN) return 409;
    return code == LOCKSTEP_PENDING ? 202 : code == LOCKSTEP_NO_REPLY ? 504 : code == LOCKSTEP_ENDED ? 410 : 409;
}

void http_call_reply(struct call *call, const struct reply *reply)
{
    struct http_call *http_call = call->connection->http_call;
    if (http_call->is_for_entities) {
        entity_call_reply(http_call, reply);
        return;
    }
    snprintf(http_call->headers, sizeof http_call->headers,
             "lockstep-code: %" PRId32 "\r\nlockstep-index: %" PRIu64 "\r\n", reply->code, reply->index);
    if (http_call_write(http_call, http_call_status_of_code(call->connection->api, reply->code),
                        "application/octet-stream", reply->body, reply->body_bytes))
        call_finish(call, GRPC_OK, "");
    else
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "this client has used up its memory");
}

void http_call_advance(struct connection *connection)
{
    struct http_call *http_call = connection->http_call;
    if (http_call->is_for_entities) entity_call_advance(http_call);
    if (http_call->job.input != NULL || connection->http.bytes != NULL) return;
    if (http_call->responses.bytes > 0) {
        http_call_submit_responses(http_call);
        struct call *call = connection->running_call;
        if (call != NULL && http_call->responses.bytes == 0) call->method->writable(call);
    } else if (connection->running_call == NULL) {
        http_call_conclude(http_call);
    } else if (connection->running_call->waiter != NULL && connection->half_closed) {
        waiter_give_up(connection->running_call, GRPC_CANCELLED, "the client has closed the connection");
    } else if (http_call_streams(http_call) && connection->half_closed) {
        http_call_fail(http_call, GRPC_CANCELLED, "the client has closed the connection", false);
    } else if (http_call->has_begun && !http_call->has_head &&
               !http_call_write(http_call, 200, HTTP_CALL_JSON, NULL, 0)) {
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "this client has used up its memory");
    }
}

bool http_call_has_output(const struct connection *connection)
{
    const struct http_call *http_call = connection->http_call;
    return http_call != NULL &&
           (connection->running_call == NULL || http_call->job.input != NULL || http_call->responses.bytes > 0);
}

void http_call_close(struct connection *connection)
{
    struct http_call *http_call = connection->http_call;
    if (http_call == NULL) return;
    http_call_fail(http_call, GRPC_CANCELLED, "", false);
    if (http_call->job.input == NULL || json_job_cancel(&http_call->job)) http_call_free(http_call);
}

/* --- requests --- */

struct call *http_call_call_open(struct http_call *http_call, const struct http1_request *http, const char *path)
{
    struct connection *connection = http_call->connection;
    struct grpc_request request = {.path = grpc_text(path), .idempotency_key = http->idempotency_key};
    if (http->grpc_timeout.at != NULL && grpc_timeout_parse(http->grpc_timeout, &request.timeout_ns) != 0) {
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, "Grpc-Timeout is malformed; write it like 30S or 500m", true);
    } else if (connection->unidentified.is_listed && admission_permissions(connection) != 0 &&
               !connection_admit(connection, NULL)) {
        http_call_fail(http_call, GRPC_UNAVAILABLE, "all connections are in use; try again", true);
        http_call->keep_alive = false;
    } else {
        call_open(connection, NULL, &request);
    }
    if (connection->running_call != NULL) connection->running_call->may_wait = !http->refuses_to_wait;
    connection->has_called |= connection->running_call != NULL;
    return connection->running_call;
}

uint8_t *http_call_encode(struct call *call, enum rpc rpc, const struct query_request *query, size_t *ret_bytes)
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

static void http_call_begin_plain(struct http_call *http_call, const struct http1_request *request, enum rpc rpc)
{
    struct query_request query = {.query = request->body, .query_bytes = request->body_bytes};
    size_t bytes;
    if (!http1_query_number(request, "entity", &query.entity)) {
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, "entity must be a decimal number", true);
        return;
    }
    struct call *call = http_call_call_open(http_call, request, rpc_path(rpc));
    uint8_t *message = call != NULL ? http_call_encode(call, rpc, &query, &bytes) : NULL;
    if (message == NULL) return;
    call_take_request(call, message, bytes);
    pool_give(&http_call->connection->budget, message);
}

static void http_call_thread_closed(void *api)
{
    api_handle_closed(api);
}

static void http_call_begin_json(struct http_call *http_call, const struct http1_request *request,
                                 const struct service_method *method)
{
    struct api *api = http_call->connection->api;
    struct json_job *job = &http_call->job;
    if (method->streams_responses) http_call->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;
    struct call *call = http_call_call_open(http_call, request, method->path);
    if (call == NULL) return;
    if (api->json == NULL && (api->json = json_thread_open(api->options.loop, http_call_thread_closed, api)) != NULL)
        api->handles++;
    if (api->json == NULL || !json_method_take(api->json, node_service(api->node), method, &job->method) ||
        (job->input = pool_take(&http_call->connection->budget, request->body_bytes)) == NULL) {
        call_fail(call, LOCKSTEP_EFULL, "the request");
        return;
    }
    memcpy(job->input, request->body, request->body_bytes);
    job->input_bytes = request->body_bytes;
    job->client = &http_call->connection->quota->json;
    json_job_submit(api->json, job);
}

static void http_call_begin(struct http_call *http_call, const struct http1_request *request,
                            const struct http_call_target *target)
{
    const struct service_method *method = target->method;
    bool takes_get = method != NULL && method->kind != LOCKSTEP_METHOD_COMMAND;
    bool takes_head = takes_get && !method->streams_responses;
    if (request->has_origin) {
        http_call_fail(http_call, GRPC_PERMISSION_DENIED, "a web page may not call this node; send no Origin header",
                       true);
    } else if (http_is_rebound(http_call->connection, request)) {
        http_call_fail(http_call, GRPC_PERMISSION_DENIED, HTTP_REBOUND_TEXT, true);
    } else if (target->kind == HTTP_CALL_TOO_EARLY) {
        /* HE3: a resumed stream gets this error as an event. */
        if (http_call->is_for_entities) (void)entity_call_read(http_call, request, (char[WHY_BYTES]){0});
        http_call_fail(http_call, GRPC_UNAVAILABLE,
                       "this node's machine is not ready, so its paths are not known yet; try again", true);
    } else if (target->kind == HTTP_CALL_ENTITIES) {
        entity_call_begin(http_call, request);
    } else if (target->kind == HTTP_CALL_UNKNOWN) {
        http_call_refuse(http_call, 404, GRPC_UNIMPLEMENTED, "no method has this path; write /PACKAGE.SERVICE/METHOD");
    } else if (request->method != HTTP1_POST && !(request->method == HTTP1_GET ? takes_get : takes_head)) {
        http_call_refuse(http_call, 405, GRPC_UNIMPLEMENTED, "use POST");
        text_append(http_call->headers, sizeof http_call->headers, "Allow: %sPOST\r\n", takes_get ? "GET, " : "");
    } else if (method != NULL) {
        http_call_begin_json(http_call, request, method);
    } else {
        http_call_begin_plain(http_call, request, target->kind == HTTP_CALL_PROPOSE ? RPC_PROPOSE : RPC_QUERY);
    }
}

struct http_call_target http_call_target_of(const struct api *api, const struct http1_request *request)
{
    const struct grpc_text path = {request->path, request->path_bytes};
    if (grpc_text_equals(path, "/v1/propose")) return (struct http_call_target){HTTP_CALL_PROPOSE, NULL};
    if (grpc_text_equals(path, "/v1/query")) return (struct http_call_target){HTTP_CALL_QUERY, NULL};
    const struct service_method *method =
        service_table_find(node_service(api->node), (struct lockstep_bytes){path.at, path.bytes}, true);
    if (method != NULL) return (struct http_call_target){HTTP_CALL_METHOD, method};
    bool is_for_entities = resource_has_path(request);
    if (is_for_entities && node_machine_kind_of(api->node) == NODE_MACHINE_ENTITIES)
        return (struct http_call_target){HTTP_CALL_ENTITIES, NULL};
    /* SV5: a node that lags may run an older version. A mistyped GET still gets the list of paths. */
    bool is_early = request->method == HTTP1_POST ? service_call_find(api, path, &method)
                                                  : node_machine_kind_of(api->node) == NODE_MACHINE_NOT_STARTED;
    if (is_early) return (struct http_call_target){HTTP_CALL_TOO_EARLY, NULL};
    return (struct http_call_target){is_for_entities ? HTTP_CALL_ENTITIES : HTTP_CALL_UNKNOWN, NULL};
}

bool http_call_open(struct connection *connection, const struct http1_request *request,
                    const struct http_call_target *target)
{
    struct http_call *http_call = pool_take(&connection->budget, sizeof *http_call);
    if (http_call == NULL) return false;
    *http_call = (struct http_call){.connection = connection,
                                    .job = {.form = JSON_REQUEST,
                                            .json_bytes_max = connection->api->options.http_body_bytes_max,
                                            .done = http_call_job_done},
                                    .form = JSON_RESPONSE,
                                    .is_for_entities = target->kind != HTTP_CALL_METHOD && resource_has_path(request),
                                    .keep_alive = request->keep_alive,
                                    .omits_body = request->method == HTTP1_HEAD};
    connection->http_call = http_call;
    http_call_begin(http_call, request, target);
    return true;
}
