/* SPDX-License-Identifier: Apache-2.0 */
/* http_calls.c - calls over HTTP/1.1: the state machine's methods as JSON, /v1/propose and /v1/query.
 * http_entities.c adds the paths for entities. Thread: loop. Owns: a connection's HTTP call, until the response ends.
 *
 *   request ─> struct call ─> JSON thread ─> the method ─> responses ─> JSON thread ─> connection.http ─> socket
 *
 *   - The HTTP call replaces only the gRPC codec, so permissions, quotas, deadlines and errors work the same.
 *   - Responses are transcoded only when the earlier output is written, and a stream gets a step only when no response
 *     waits. So a client that does not read holds the responses of a single step, and a single job's output.
 *   - A response may have over 100 MiB, and consensus shares the thread. So the loop copies a response only in slices.
 *
 * A struct http_call lives longer than the struct call inside: when the handler ends the call, responses may still
 * be waiting to be transcoded and written. The outcome is stored until then, and http_call_advance() does the
 * remaining work one step at a time. A job is one piece of work for the JSON thread, and the head is the HTTP status
 * line with the headers. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json.h"
#include "base/text.h"
#include "server/api/http/http_calls.h"
#include "server/transcoder/json_process.h"

enum { HTTP_CALL_ERROR_BYTES_MAX = 8192, HTTP_CALL_COPY_BYTES_MAX = 1 << 20 };
enum { HTTP_CALL_HALF_CLOSED_MS = 1000 };

static bool http_call_streams(const struct http_call *http_call)
{
    return http_call->form == JSON_LINES || http_call->form == JSON_CHUNKS;
}

static void http_call_free(struct http_call *http_call)
{
    struct pool_budget *budget = &http_call->connection->budget;
    http_call->connection->http_call = NULL;
    grpc_outbox_close(&http_call->responses);
    json_descriptors_release(http_call->job.method.descriptors);
    quota_release(http_call->connection->api, http_call->caller);
    pool_give(budget, http_call->job.input);
    pool_give(budget, http_call);
}

/* --- the end of the call --- */

/* Store the outcome of the call. Nothing is written here, because earlier responses must go out first. */
static void http_call_finish(struct connection *connection, enum grpc_status status, const char *message,
                             const struct grpc_pair *pairs, size_t pair_count)
{
    struct http_call *http_call = connection->http_call;
    connection->running_call = NULL;
    http_call->status = status;
    http_call->http_status = grpc_status_to_http(status);
    text_format(http_call->message, sizeof http_call->message, "%s", message);

    /* gRPC's trailers become HTTP headers. Sanitizing the values prevents header injection. */
    for (size_t i = 0; i < pair_count; i++) {
        const struct grpc_pair *pair = &pairs[i];
        char value[96];
        text_printable(value, sizeof value, pair->value.data, pair->value.size);
        if (slice_is(pair->name, "lockstep-error-bin")) continue;
        if (slice_is(pair->name, "lockstep-code")) http_call->entities.code = (int32_t)slice_to_number(slice_of(value));
        if (slice_is(pair->name, "lockstep-outcome"))
            text_printable(http_call->outcome, sizeof http_call->outcome, pair->value.data, pair->value.size);
        text_append(http_call->headers, sizeof http_call->headers, "%.*s: %s\r\n", (int)pair->name.size,
                    pair->name.data, value);
    }

    if (http_call->is_for_entities) entity_call_finish(http_call);

    /* A stream delivers the responses that preceded the error. A unary call sends only the error. */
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
    http_call_finish(connection, status, message, &call_not_appended, is_untouched ? 1 : 0);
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
        snprintf(text, sizeof text,
                 "the call has run, but its response exceeds the %s that are left for this client as JSON; ask for "
                 "less, or use gRPC",
                 text_about_bytes(http_call->job.json_bytes_max).text);
    else
        snprintf(text, sizeof text, "the call has run, but its response cannot be sent: %s", why);
    http_call_fail(http_call, GRPC_INTERNAL, text, false);
}

/* --- output --- */

bool http_call_write(struct http_call *http_call, int status, const char *content_type, const void *bytes, size_t n)
{
    struct connection *connection = http_call->connection;
    char headers[sizeof http_call->headers + sizeof HTTP_PRIVATE_HEADERS +
                 sizeof "lockstep-cluster-id: 0123456789abcdef\r\n"];
    uint8_t *to = pool_take(&connection->budget, HTTP1_RESPONSE_HEAD_BYTES_MAX + n);
    if (to == NULL) return false;

    size_t end = 0;

    /* The length of a stream is unknown. For a client that does not support chunks, closing the connection marks the
     * end. */
    if (!http_call->has_head) {
        size_t body_bytes = n;
        if (http_call_streams(http_call) && status == 200)
            body_bytes = http_call->form == JSON_CHUNKS ? HTTP1_CHUNKED : HTTP1_UNTIL_CLOSE;

        http_call->keep_alive &= body_bytes != HTTP1_UNTIL_CLOSE && !connection->api->is_leaving;
        snprintf(headers, sizeof headers, HTTP_PRIVATE_HEADERS "%s", http_call->headers);

        const struct slice cluster_id = api_cluster_label(connection->api)->value;
        if (http_call->names_cluster && cluster_id.size > 0)
            text_append(headers, sizeof headers, "lockstep-cluster-id: %.*s\r\n", (int)cluster_id.size,
                        cluster_id.data);

        end = http1_response_head((char *)to, status, content_type, headers, body_bytes, http_call->keep_alive,
                                  time(NULL));
        http_call->has_head = true;
    }

    if (bytes != NULL && n > 0 && !http_call->omits_body) {
        memcpy(to + end, bytes, n);
        end += n;
    }

    lk_assert(connection->http.bytes == NULL);
    connection->http = (struct http_output){.bytes = to, .end = end};
    return true;
}

/* Format an error like grpc-gateway, which uses a different form once a stream has started. */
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

        /* A rejection and a command that was applied earlier share this status. */
        const bool is_applied = http_call->status == GRPC_ALREADY_EXISTS && http_call->outcome[0] == 0;
        const char *outcome = is_applied ? "applied" : http_call->outcome;
        if (http_call->http_status == 409 && outcome[0] != 0) json_text(&json, "outcome", outcome);
    }
    json_end(&json);
}

/* The call has ended and all responses are written: write the error, or the end of the stream. */
static void http_call_conclude(struct http_call *http_call)
{
    struct buffer error, rest;
    if (!http_call->has_head && !http_call_streams(http_call) && http_call->status == GRPC_OK)
        http_call_fail_response(http_call, LOCKSTEP_EINVAL, "the state machine returned none");

    /* A stream that fails before its head is sent gets an ordinary error response, without chunks. */
    bool is_chunked = http_call->form == JSON_CHUNKS && (http_call->has_head || http_call->status == GRPC_OK);
    buffer_open(&error, HTTP_CALL_ERROR_BYTES_MAX);
    buffer_open(&rest, HTTP_CALL_ERROR_BYTES_MAX);

    if (http_call->status != GRPC_OK) {
        if (http_call->is_for_entities)
            entity_call_error_print(http_call, &error);
        else
            http_call_error_print(http_call, &error);
    }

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

    /* If the end of the response could not be written, only closing the connection can tell the client. */
    http_call->connection->last_answer |= !is_complete || !http_call->keep_alive;
    http_call_free(http_call);
}

/* --- jobs --- */

/* Pass the request, now in protobuf form, to the method, or report why the JSON could not be converted. */
static void http_call_request_transcoded(struct http_call *http_call, const struct buffer *output)
{
    const struct json_job *job = &http_call->job;
    struct call *call = http_call->connection->running_call;
    char text[API_ERROR_TEXT_BYTES_MAX];
    if (call == NULL) return; /* the call ended during transcoding */
    if (job->error == 0) {
        call_take_request(call, buffer_bytes(output), buffer_count(output));
    } else if (job->error == LOCKSTEP_EINVAL) {
        text_format(text, sizeof text, "the body is not a valid %.*s: %s", (int)job->method.request_type.size,
                    (const char *)job->method.request_type.data, job->why);
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, text, true);
    } else {
        snprintf(text, sizeof text, "this node cannot serve JSON: %s", job->why);
        http_call_fail(http_call, job->error == LOCKSTEP_ENOMEM ? GRPC_UNAVAILABLE : GRPC_INTERNAL, text, true);
    }
}

/* Make the converted responses the connection's output. */
static void http_call_responses_transcoded(struct http_call *http_call, struct buffer *output)
{
    const struct json_job *job = &http_call->job;

    /* After an error, a stream still delivers the responses that were converted before the error. */
    size_t n = job->error == 0 || http_call_streams(http_call) ? buffer_count(output) : 0;
    const bool is_written = n > 0 && http_call_write(http_call, 200, HTTP_CALL_JSON, NULL, n);

    /* Take over the job's buffer, to avoid a large copy on the loop thread. */
    if (is_written && !http_call->omits_body) {
        http_call->connection->http.rest = *output;
        *output = (struct buffer){0};
    }

    if (n > 0 && !is_written)
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "this client has used up its memory");
    else if (job->error != 0)
        http_call_fail_response(http_call, job->error, job->why);
}

/* Called on the loop thread when the JSON thread has finished this call's job. */
static void http_call_job_done(struct json_job *job, struct buffer *output)
{
    struct http_call *http_call = (struct http_call *)((char *)job - offsetof(struct http_call, job));
    struct connection *connection = http_call->connection;

    /* http_call_close() could not cancel this job, and left the cleanup to this callback. */
    if (connection->closing) {
        http_call_free(http_call);
        connection_answered(connection);
        return;
    }

    pool_give(&connection->budget, job->input);
    job->input = NULL;
    if (job->form == JSON_REQUEST)
        http_call_request_transcoded(http_call, output);
    else
        http_call_responses_transcoded(http_call, output);
    connection_touch(connection);
}

/* Large jobs have their own thread, because one of them may take seconds (SV14). Returns NULL if out of memory. */
static struct json_thread *http_call_thread(struct api *api, size_t input_bytes)
{
    struct json_thread **thread = &api->json[input_bytes > JSON_SMALL_JOB_BYTES];
    if (*thread == NULL) *thread = json_thread_open(api);
    return *thread;
}

/* Submit the job if the input is complete. Otherwise, or on failure, free the input and return false. */
static bool http_call_submit(struct http_call *http_call, bool is_complete)
{
    struct connection *connection = http_call->connection;
    struct json_job *job = &http_call->job;
    struct json_thread *thread = is_complete ? http_call_thread(connection->api, job->input_bytes) : NULL;
    http_call->missing_bytes = 0;
    if (thread != NULL) {
        /* The input is freed before the output is charged to the client, so that memory is available too. */
        job->json_bytes_max =
            MIN(connection_memory_left(connection) + job->input_bytes + JSON_SMALL_JOB_BYTES, JSON_BYTES_MAX);
        json_job_submit(thread, job);
        return true;
    }

    pool_give(&connection->budget, job->input);
    job->input = NULL;
    connection_touch(connection);
    return false;
}

/* Copy the next part of a response into the job's input. The size is limited so that a huge response does not block
 * consensus. */
static void http_call_copy_slice(struct http_call *http_call)
{
    struct json_job *job = &http_call->job;
    const size_t n = grpc_outbox_read(&http_call->responses, job->input + job->input_bytes,
                                      MIN(http_call->missing_bytes, HTTP_CALL_COPY_BYTES_MAX));
    job->input_bytes += n;
    http_call->missing_bytes -= n;
}

/* Start moving the next response into the job's input. Returns 0, or EINVAL or ENOMEM with `why`. */
static int http_call_take_response(struct http_call *http_call, const char **why)
{
    struct json_job *job = &http_call->job;
    uint8_t prefix[GRPC_PREFIX_BYTES] = {0};

    /* The prefix comes from the state machine process, so check the length. */
    size_t prefix_bytes = grpc_outbox_read(&http_call->responses, prefix, sizeof prefix);
    size_t n = grpc_prefix_length(prefix);
    *why = "the state machine process gave a corrupt answer";
    if (prefix_bytes < sizeof prefix || n > http_call->responses.bytes) return LOCKSTEP_EINVAL;

    uint8_t *input = pool_resize(&http_call->connection->budget, job->input, job->input_bytes + sizeof prefix + n);
    *why = "this client has used up its memory";
    if (input == NULL) return LOCKSTEP_ENOMEM;

    job->input = input;
    memcpy(input + job->input_bytes, prefix, sizeof prefix);
    job->input_bytes += sizeof prefix;
    http_call->missing_bytes = n;
    http_call_copy_slice(http_call);
    return 0;
}

/* Submit the job once the last response is copied completely. */
static void http_call_complete_job(struct http_call *http_call)
{
    if (http_call->missing_bytes > http_call->responses.bytes) {
        /* The call has failed meanwhile, and the rest of the response was dropped. */
        (void)http_call_submit(http_call, false);
    } else if (http_call->missing_bytes > 0) {
        connection_touch(http_call->connection); /* copy the next slice on the next flush */
    } else {
        if (!http_call_streams(http_call)) grpc_outbox_close(&http_call->responses);
        if (!http_call_submit(http_call, true)) http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "out of memory");
    }
}

/* Fill the next job with waiting responses, or continue copying a large response that an earlier flush began. */
static void http_call_submit_responses(struct http_call *http_call)
{
    struct json_job *job = &http_call->job;
    const char *why;
    int rc = 0;

    if (http_call->missing_bytes > 0) {
        http_call_copy_slice(http_call);
    } else {
        job->form = http_call->form;
        job->input_bytes = 0;

        /* Batch a stream's small responses into one job. */
        do {
            rc = http_call_take_response(http_call, &why);
        } while (rc == 0 && http_call_streams(http_call) && http_call->responses.bytes > 0 &&
                 job->input_bytes < JSON_SMALL_JOB_BYTES / 2);
    }

    if (rc != 0) http_call_fail_response(http_call, rc, why);
    if (job->input != NULL) http_call_complete_job(http_call);
}

/* --- for the lower layers --- */

static void http_call_send(const struct call *call, struct grpc_outbox *responses)
{
    const struct connection *connection = call->connection;
    connection->http_call->has_begun = http_call_streams(connection->http_call);
    grpc_outbox_move(&connection->http_call->responses, responses);
}

static bool http_call_is_full(const struct call *call)
{
    const struct connection *connection = call->connection;
    return connection->http_call->responses.bytes >
           (connection->http_call->is_for_entities ? ENTITY_CALL_RESPONSES_BYTES : 0);
}

/* End /v1/propose or /v1/query with the state machine's raw reply as the body. A rejection gets status 409. */
static void http_call_reply(struct call *call, const struct reply *reply)
{
    struct http_call *http_call = call->connection->http_call;
    snprintf(http_call->headers, sizeof http_call->headers,
             "lockstep-code: %" PRId32 "\r\nlockstep-index: %" PRIu64 "\r\n%s", reply->code, reply->index,
             reply->is_repeated ? "lockstep-repeated: yes\r\n" : "");
    if (call->method == &method_propose)
        text_append(http_call->headers, sizeof http_call->headers,
                    "lockstep-position: %" PRIu64 "\r\nlockstep-durability: %s\r\n", reply->position,
                    api_durability_name(call_api(call)));

    if (http_call_write(http_call, reply->code == 0 ? 200 : 409, "application/octet-stream", reply->body,
                        reply->body_bytes))
        call_finish(call, GRPC_OK, "");
    else
        http_call_fail_response(http_call, LOCKSTEP_ENOMEM, "this client has used up its memory");
}

/* A client that has closed its side has probably left, and a long query would keep its reader for nobody. But some
 * clients still read after that, so a short query must get its answer. */
static void http_call_hurry_query(struct call *call)
{
    const struct api *api = call_api(call);
    const uint64_t deadline_ns = api_now_ns(api) + (uint64_t)HTTP_CALL_HALF_CLOSED_MS * API_MS;
    const bool has_query = call->work != WORK_NONE && api->works[call->work].kind == WORK_QUERY;
    if (call->unary && has_query && deadline_ns < call->deadline_ns) call_move_deadline(call, deadline_ns);
}

void http_call_advance(struct connection *connection)
{
    struct http_call *http_call = connection->http_call;
    if (http_call->is_for_entities) entity_call_advance(http_call);

    /* Do one thing at a time: wait until the current job has finished and the previous output is sent. */
    const bool is_transcoding = http_call->job.input != NULL && http_call->missing_bytes == 0;
    if (is_transcoding || connection->http.bytes != NULL) return;

    if (http_call->responses.bytes > 0 || http_call->missing_bytes > 0) {
        if (http_call->is_for_entities)
            entity_call_write_responses(http_call);
        else
            http_call_submit_responses(http_call);

        /* Once all responses are taken, a stream may produce more. */
        struct call *call = connection->running_call;
        if (call != NULL && http_call->responses.bytes == 0) call->method->writable(call);
    } else if (connection->running_call == NULL) {
        http_call_conclude(http_call);
    } else if (method_call_waits(connection->running_call) && connection->half_closed) {
        /* A half-close cannot be told from a disconnect, so do not keep long-lived calls open for such a client. */
        method_call_give_up(connection->running_call, GRPC_CANCELLED, "the client has closed the connection");
    } else if (http_call_streams(http_call) && connection->half_closed) {
        http_call_fail(http_call, GRPC_CANCELLED, "the client has closed the connection", false);
    } else if (connection->half_closed) {
        http_call_hurry_query(connection->running_call);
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

    /* A job that the JSON thread already has cannot be cancelled. http_call_job_done() frees the call then. */
    if (http_call->job.input == NULL || http_call->missing_bytes > 0 || json_job_cancel(&http_call->job))
        http_call_free(http_call);
}

/* --- requests --- */

static void http_call_ended(const struct call *call, enum grpc_status status, const char *message,
                            const struct grpc_pair *pairs, size_t pair_count)
{
    http_call_finish(call->connection, status, message, pairs, pair_count);
}

static const struct call_carrier http_carrier = {http_call_send, http_call_is_full, http_call_ended, http_call_reply};

struct call *http_call_call_open(struct http_call *http_call, const struct http1_request *http, const char *path)
{
    struct connection *connection = http_call->connection;
    struct grpc_pair pairs[2];
    size_t count = 0;
    if (http->cluster_id.data != NULL)
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-cluster-id"), http->cluster_id};
    if (http->caller.data != NULL) pairs[count++] = (struct grpc_pair){slice_of(RPC_CALLER), http->caller};

    struct grpc_request request = {.path = slice_of(path),
                                   .idempotency_key = http->idempotency_key,
                                   .traceparent = http->traceparent,
                                   .pairs = pairs,
                                   .pair_count = count};

    /* A plaintext connection counts as a client's only from the first call on, and may hit the connection limit
     * here. */
    if (http->grpc_timeout.data != NULL && grpc_timeout_parse(http->grpc_timeout, &request.timeout_ns) != 0) {
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, "Grpc-Timeout is malformed; write it like 30S or 500m", true);
    } else if (connection->unidentified.is_listed && admission_permissions(connection) != 0 &&
               !connection_admit(connection, NULL)) {
        http_call_fail(http_call, GRPC_UNAVAILABLE, "all connections are in use; try again", true);
        http_call->keep_alive = false;
    } else {
        call_open(connection, NULL, &http_carrier, &request);
    }

    /* call_open() has set running_call, unless the call was rejected. */
    if (connection->running_call != NULL) {
        connection->running_call->may_wait = !http->refuses_to_wait;
        connection->running_call->key_is_brief = http->key_is_brief;
    }
    connection->has_called |= connection->running_call != NULL;
    return connection->running_call;
}

/* /v1/propose and /v1/query: wrap the raw body in a request message. */
static void http_call_begin_plain(struct http_call *http_call, const struct http1_request *request, enum rpc rpc)
{
    const struct pb_query_request query = {.query = slice_of_bytes(request->body, request->body_bytes)};
    const size_t bytes = pb_bytes(&query); /* a ProposeRequest has its command in the same field */
    struct call *call = http_call_call_open(http_call, request, rpc_path(rpc));
    if (call == NULL) return;

    uint8_t *message = pool_take(&http_call->connection->budget, bytes);
    if (message == NULL) {
        call_fail_quota(call, QUOTA_MEMORY);
        return;
    }

    (void)pb_write(message, &query);
    call_take_request(call, message, bytes);
    pool_give(&http_call->connection->budget, message);
}

/* etcd's health probe is the only method with parameters. `exclude` names alarms, of which lockstep raises none, and
 * etcd accepts any others. The node serves them, because a method gets only its request's body. */
static bool http_method_is_etcd_probe(const struct service_method *method)
{
    return method != NULL && strcmp(method->path, "/etcdserverpb.Http/Health") == 0;
}

/* A liveness probe asks only about this node, so that the loss of the quorum does not get every node restarted. */
static bool http_probe_is_local(const struct http1_request *request)
{
    for (struct slice rest = {request->query, request->query_bytes}; rest.size > 0;)
        if (slice_is(slice_split(&rest, '&'), "serializable=true")) return true;
    return false;
}

/* Begin a call of a service method, and send the body to the JSON thread. The method runs once the body is
 * converted. */
static void http_call_begin_json(struct http_call *http_call, const struct http1_request *request,
                                 const struct service_method *method)
{
    struct api *api = http_call->connection->api;
    struct json_job *job = &http_call->job;
    if (method->streams_responses) http_call->form = request->takes_chunks ? JSON_CHUNKS : JSON_LINES;

    /* Open the call first, so that only permitted requests reach the transcoder. */
    struct call *call = http_call_call_open(http_call, request, method->path);
    if (call == NULL) return;
    call->reads_locally = http_probe_is_local(request);

    struct json_thread *thread = http_call_thread(api, 0);
    if (thread != NULL && json_method_take(thread, node_service(api->node), method, &job->method))
        job->input = pool_take(&http_call->connection->budget, request->body_bytes);
    if (job->input != NULL) memcpy(job->input, request->body, request->body_bytes);
    job->input_bytes = request->body_bytes;
    job->client = &call_quota(call)->json;
    http_call->caller = quota_retain(call->caller);

    if (!http_call_submit(http_call, job->input != NULL)) call_fail(call, LOCKSTEP_EFULL, "the request");
}

/* Validate the request, and either start the matching kind of call or prepare an error response. */
static void http_call_begin(struct http_call *http_call, const struct http1_request *request,
                            const struct http_call_target *target)
{
    const struct service_method *method = target->method;
    const enum service_verb verb =
        service_rule_verb(method, (struct lockstep_bytes){request->path, request->path_bytes});

    /* Commands never accept GET, which any web page can trigger without an Origin header (F17). */
    const bool takes_get =
        method != NULL && method->kind != LOCKSTEP_METHOD_COMMAND && (verb == VERB_ANY || verb == VERB_GET);
    const bool takes[] = {[HTTP1_GET] = takes_get,
                          [HTTP1_HEAD] = takes_get && !method->streams_responses,
                          [HTTP1_POST] = verb == VERB_ANY || verb == VERB_POST,
                          [HTTP1_OTHER] = false};

    /* Neither a web page nor a client without permissions learns the cluster id. */
    const bool is_rebound = http_is_rebound(http_call->connection, request);
    http_call->names_cluster = !request->has_origin && !is_rebound && admission_permissions(http_call->connection) != 0;

    if (request->has_origin) {
        http_call_fail(http_call, GRPC_PERMISSION_DENIED, "a web page may not call this node; send no Origin header",
                       true);
    } else if (is_rebound) {
        http_call_fail(http_call, GRPC_PERMISSION_DENIED, HTTP_REBOUND_TEXT, true);
    } else if (target->kind == HTTP_CALL_TOO_EARLY) {
        /* Parse the request anyway, because a resumed stream must get this error as an event. */
        if (http_call->is_for_entities) (void)entity_call_read(http_call, request, (char[WHY_BYTES]){0});
        http_call_fail(http_call, GRPC_UNAVAILABLE,
                       "this node's state machine is not ready, so its paths are not known yet; try again", true);
    } else if (target->kind == HTTP_CALL_ENTITIES) {
        entity_call_begin(http_call, request);
    } else if (target->kind == HTTP_CALL_UNSERVED) {
        http_call_refuse(
            http_call, 404, GRPC_UNIMPLEMENTED,
            call_unserved_text(http_call->connection->api, (struct slice){request->path, request->path_bytes}));
    } else if (target->kind == HTTP_CALL_UNKNOWN) {
        http_call_refuse(http_call, 404, GRPC_UNIMPLEMENTED, "no method has this path; write /PACKAGE.SERVICE/METHOD");
    } else if (!takes[request->method]) {
        http_call_refuse(
            http_call, 405, GRPC_UNIMPLEMENTED,
            takes[HTTP1_POST]
                ? "use POST"
                : "the google.api.http rule of this path is not served; send POST to /PACKAGE.SERVICE/METHOD");
        text_append(http_call->headers, sizeof http_call->headers, "Allow: %s%s%s%s\r\n", takes_get ? "GET" : "",
                    takes[HTTP1_HEAD] ? ", HEAD" : "", takes_get && takes[HTTP1_POST] ? ", " : "",
                    takes[HTTP1_POST] ? "POST" : "");
    } else if (request->query_bytes > 0 && !http_method_is_etcd_probe(method)) {
        http_call_fail(http_call, GRPC_INVALID_ARGUMENT, "this path has no parameters; send the request as the body",
                       true);
    } else if (method != NULL) {
        http_call_begin_json(http_call, request, method);
    } else {
        http_call_begin_plain(http_call, request, target->kind == HTTP_CALL_PROPOSE ? RPC_PROPOSE : RPC_QUERY);
    }
}

struct http_call_target http_call_target_of(const struct api *api, const struct http1_request *request)
{
    const struct slice path = {request->path, request->path_bytes};
    if (slice_is(path, "/v1/propose")) return (struct http_call_target){HTTP_CALL_PROPOSE, NULL};
    if (slice_is(path, "/v1/query")) return (struct http_call_target){HTTP_CALL_QUERY, NULL};

    const struct service_method *method =
        service_table_find(node_service(api->node), (struct lockstep_bytes){path.data, path.size}, true);
    if (method != NULL) return (struct http_call_target){HTTP_CALL_METHOD, method};
    if (entity_call_is_served(api, request)) return (struct http_call_target){HTTP_CALL_ENTITIES, NULL};

    /* A lagging node may still run an older version that lacks the path, so a POST waits instead of getting 404.
     * A GET waits only while no state machine has started, so that a mistyped URL still gets the list of
     * valid paths. */
    bool is_early = request->method == HTTP1_POST ? service_call_find(api, path, &method)
                                                  : node_machine_kind_of(api->node) == NODE_MACHINE_NOT_STARTED;
    if (is_early) return (struct http_call_target){HTTP_CALL_TOO_EARLY, NULL};

    if (service_table_find_advice(node_service(api->node), (struct lockstep_bytes){path.data, path.size}) != NULL)
        return (struct http_call_target){HTTP_CALL_UNSERVED, NULL};
    return (struct http_call_target){resource_has_path(request) ? HTTP_CALL_ENTITIES : HTTP_CALL_UNKNOWN, NULL};
}

bool http_call_open(struct connection *connection, const struct http1_request *request,
                    const struct http_call_target *target)
{
    struct http_call *http_call = pool_take(&connection->budget, sizeof *http_call);
    if (http_call == NULL) return false;

    *http_call = (struct http_call){.connection = connection,
                                    .job = {.form = JSON_REQUEST, .done = http_call_job_done},
                                    .form = JSON_RESPONSE,
                                    .is_for_entities = target->kind != HTTP_CALL_METHOD && resource_has_path(request),
                                    .keep_alive = request->keep_alive,
                                    .omits_body = request->method == HTTP1_HEAD};
    connection->http_call = http_call;
    http_call_begin(http_call, request, target);
    return true;
}
