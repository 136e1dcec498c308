/* SPDX-License-Identifier: Apache-2.0 */
/* service_calls.c - calls to the state machine's own gRPC services.
 * Thread: loop. Owns: the calls' unanswered messages, and the cursors of streams.
 *
 * Messages are validated here, but not decoded. A query runs as one or more steps, each of which returns responses and
 * a cursor for the next step. Unless pipelined, a call has one command or step in the node at a time:
 *
 *   message, event, or send space ──> service_call_advance() ──> in the node ──> answered ──> READY, or the end
 *                                             │  ^                     │
 *                             safe to retry   v  │ next tick           │ safe to retry
 *                                            DELAYED <─────────────────┘
 *
 * The node's callbacks must not submit new requests, so they only queue the call for service_calls_serve().
 * Rules in ../README.md: SV4 wait-for-a-leader; SV10 streams-of-commands; SV25 well-formed-requests;
 * SV27 replies-name-their-cluster.
 *
 * A step is one run of a query's handler. The cursor is opaque data in which the handler records where to continue,
 * and is stored here between steps. The output of a step arrives from the state machine process in chunks, which are
 * collected until the step is complete. A unary response can also span several steps; each of those steps yields one
 * part of the response.
 *
 * A pipelined command stream proposes later messages while the first is still unanswered. Those later messages are
 * said to be "ahead". */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/api/grpc/handlers.h"
#include "server/api/grpc/status_details.h"
#include "statemachine/rejection.h"
#include "statemachine/runner/queries/step.h"

enum {
    SERVICE_CALL_STALENESS_MS = 2000,
    SERVICE_CALL_AHEAD_MAX = 255,
    /* Work is counted in bytes of requests. */
    SERVICE_CALLS_ITERATION_BYTES = 1 << 20,
    SERVICE_CALL_BYTES_MIN = 512,
};
static_assert((int)STEP_PREFIX_BYTES == GRPC_PREFIX_BYTES, "the responses of a step are sent as they are");

/* A message that is not answered yet. The bytes are a command's payload: the path, a zero, and the request. */
struct service_call_message {
    STAILQ_ENTRY(service_call_message) link;
    size_t request_bytes;
    uint64_t received_at_ns; /* by uv_hrtime(), because the loop's clock has only milliseconds */
    uint32_t work;           /* of a command that is ahead; else WORK_NONE */
    bool is_well_formed;     /* false also before the check */
    uint8_t bytes[];
};

struct service_call {
    struct call *call;
    enum lockstep_method_kind kind; /* 0: unknown until the state machine has started */
    bool streams_requests, streams_responses, needs_operate, is_pipelined;
    bool is_repeated;      /* the answer is replayed for the call's idempotency key (E11) */
    log_position position; /* of the command that was answered last; 0: none */
    STAILQ_HEAD(, service_call_message) messages;
    size_t message_count;   /* received so far, including answered ones */
    bool has_asked_message; /* the command or step in the node has the first of `messages` */
    uint64_t began_ns;      /* when the node got the first step */

    /* call.work belongs to the first message. Later messages that are also in the node are "ahead" (SV10). */
    unsigned ahead_count;
    struct service_call_message *last_ahead;

    /* The chunks of the current step. A method with a single response keeps the latest one here until the call ends. */
    struct grpc_outbox responses;

    /* A query. */
    int chunk_error; /* ENOMEM, EPROTO: the chunks are dropped */
    bool is_step_due;
    bool is_large;    /* the next step was postponed because of its size */
    uint64_t origin;  /* identifies the state that the cursor belongs to; 0 before the first step */
    raft_index index; /* of the previous step */
    uint8_t *cursor;  /* followed by the event filter */
    size_t cursor_bytes;
    uint32_t rest_bytes;      /* still to come of a response that arrives in parts */
    struct grpc_outbox parts; /* of that response, if it becomes JSON */

    size_t path_bytes;
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
};

static struct api *service_call_api(const struct service_call *service_call)
{
    return service_call->call->connection->api;
}

static bool service_call_is_unary(const struct service_call *service_call)
{
    return !service_call->streams_requests && !service_call->streams_responses;
}

static size_t service_call_message_bytes(const struct service_call *service_call, size_t request_bytes)
{
    return sizeof(struct service_call_message) + service_call->path_bytes + 1 + request_bytes;
}

/* Queue the call for service_calls_serve(). A call that is delayed for a retry stays delayed. */
static void service_call_make_ready(struct service_call *service_call)
{
    if (service_call->call->queue == NULL)
        call_enqueue(service_call->call, &service_call_api(service_call)->service_calls.ready);
}

/* An event or a timeout has made the stream's next step due. */
static void service_call_wake(struct call *call)
{
    watcher_end(call);
    call->service_call->is_step_due = true;
    service_call_make_ready(call->service_call);
}

/* --- the end of a call --- */

/* End the call with the outcome of the request that was answered last. For a command, the trailers say where it is in
 * the log (SV27). `own` are further trailers. */
static void service_call_conclude(struct call *call, enum grpc_status status, const char *message,
                                  const struct grpc_pair *own, size_t own_count)
{
    const struct service_call *service_call = call->service_call;
    struct grpc_pair pairs[GRPC_TRAILERS_MAX];
    char position[24];
    size_t count = 0;

    for (size_t i = 0; i < own_count; i++) pairs[count++] = own[i];
    if (service_call->is_repeated) pairs[count++] = call_repeated;

    if (service_call->position != 0) {
        const char *end = format_number(position, service_call->position);
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-position"), slice_between(position, end)};
        pairs[count++] =
            (struct grpc_pair){slice_of("lockstep-durability"), slice_of(api_durability_name(call_api(call)))};
    }
    call_finish_with(call, status, message, pairs, count);
}

/* End a call whose requests are all answered. */
static void service_call_succeed(struct service_call *service_call)
{
    struct call *call = service_call->call;

    /* Without response streaming, gRPC requires exactly one response, even if the client sent no message. */
    if (!service_call->streams_responses && service_call->message_count > 0) {
        grpc_outbox_move(&service_call->parts, &service_call->responses);
        call_send(call, &service_call->parts);
    } else if (!service_call->streams_responses && !call_reply(call, slice_of(""))) {
        call_fail_quota(call, QUOTA_MEMORY);
        return;
    }
    service_call_conclude(call, GRPC_OK, "", NULL, 0);
}

/* End the call with the state machine's own error code and message. */
static void service_call_refuse(struct call *call, int32_t returned, struct lockstep_bytes bytes)
{
    const struct rejection_body body = rejection_body_of(bytes);
    const struct lockstep_bytes why = body.text;
    const struct rejection rejection = rejection_of(returned);
    const int32_t code = rejection.status;
    const bool is_repeated = call->service_call->is_repeated;
    char text[API_ERROR_TEXT_BYTES_MAX], number[24] = "";

    /* Codes that are gRPC statuses pass through. Others without a mapping appear in the message. */
    enum grpc_status status = code > 0 && code <= GRPC_UNAUTHENTICATED ? (enum grpc_status)code : GRPC_UNKNOWN;
    if (code == LOCKSTEP_OVER_QUOTA || code == LOCKSTEP_BAD_SIZE)
        status = GRPC_RESOURCE_EXHAUSTED;
    else if (code == LOCKSTEP_FAULTED || code == LOCKSTEP_READ_ONLY)
        status = GRPC_INTERNAL;
    else if (code == LOCKSTEP_NOT_YET)
        status = GRPC_FAILED_PRECONDITION;
    else if ((int32_t)status != code)
        snprintf(number, sizeof number, "code %" PRId32 ": ", code);

    text_format(text, sizeof text, "%s%s%.*s", is_repeated ? CALL_REPEATED_REFUSAL : "", number,
                (int)text_utf8_truncate(why.at, why.count, GRPC_STATUS_MESSAGE_BYTES_MAX), (const char *)why.at);

    char own_code[8];
    snprintf(own_code, sizeof own_code, "%" PRIu16, rejection.code);

    struct grpc_pair pairs[3] = {{slice_of("lockstep-outcome"), slice_of("refused")}};
    size_t count = 1;
    if (rejection.has_code) pairs[count++] = (struct grpc_pair){slice_of("lockstep-code"), slice_of(own_code)};

    char details[STATUS_DETAILS_BYTES_MAX];
    if (body.details.count > 0 && !call_is_http(call))
        pairs[count++] = status_details_write(status, text, body.details, details);
    service_call_conclude(call, status, text, pairs, count);
}

/* End the call with an error from the node. */
static void service_call_fail(struct service_call *service_call, const struct reply *reply)
{
    struct call *call = service_call->call;
    struct reply reported = *reply;

    /* A "not appended" error describes only the last attempt. If an earlier attempt may have been applied, the
     * outcome is still unknown. */
    if (reported.error == LOCKSTEP_EUNKNOWN || (call->retry.may_be_applied && error_is_not_appended(reported.error))) {
        call_finish(call, GRPC_UNAVAILABLE,
                    "the leader was lost, and the call may have been applied; repeat it only if it has an "
                    "idempotency-key, or is safe to apply twice");
        return;
    }

    call->has_met_limit = reported.error == LOCKSTEP_EFULL;

    /* Tell a caller if the limit was its own. */
    const bool is_unary_query = service_call->kind != LOCKSTEP_METHOD_COMMAND && call->unary;
    if (call->has_met_limit && call->caller != nullptr && is_unary_query) {
        const enum quota_kind reached = quota_reached(call_api(call), call->caller, true, 1);
        if (reached != QUOTA_NONE) {
            call_fail_quota_of(call, call->caller, reached);
            return;
        }
    }

    /* Generated clients reconnect and resume only after UNAVAILABLE. An overload needs its time to back off. */
    bool is_streams_end = service_call->streams_responses && !call->is_overloaded &&
                          (reported.error == LOCKSTEP_EFULL || reported.error == LOCKSTEP_ETIMEDOUT);
    if (is_streams_end || reported.error == LOCKSTEP_ENOTLEADER || reported.error == LOCKSTEP_ECLOSED)
        reported.error = LOCKSTEP_EUNAVAILABLE;
    call_fail_reply(call, &reported, "the request");
}

/* End a pipelined call. The failed command cannot be retried, because the retry would follow later commands (SV10). */
static void service_call_fail_pipeline(struct call *call)
{
    call_finish(call, GRPC_UNAVAILABLE,
                "the leader could not answer a command; call again. Any unanswered message may have been applied");
}

/* End a call because a new message exceeds the memory of this quota. If an earlier command may be in the log, the
 * error must not claim that nothing was appended (SV10). */
static void service_call_fail_memory(struct service_call *service_call, const struct quota *quota)
{
    struct call *call = service_call->call;
    call->has_met_limit = true;
    if (service_call->kind == LOCKSTEP_METHOD_COMMAND && (call->work != WORK_NONE || call->retry.may_be_applied))
        call_finish(call, GRPC_UNAVAILABLE,
                    "this client has used up its memory in the node; send less at a time. Any unanswered message may "
                    "have been applied");
    else
        call_fail_quota_of(call, quota, QUOTA_MEMORY);
}

/* End the call, and name the malformed field (SV25). */
static void service_call_fail_malformed(struct call *call, struct validator_mistake mistake)
{
    char field[128], text[API_ERROR_TEXT_BYTES_MAX];
    text_printable(field, sizeof field, mistake.field.data, mistake.field.size);
    snprintf(text, sizeof text, "the request%s%s %s; encode it according to the service's .proto file",
             field[0] != 0 ? "'s field " : "", field, mistake.text);
    call_finish_with(call, GRPC_INVALID_ARGUMENT, text, &call_not_appended, 1);
}

/* Retry later if that is safe and may help (SV4). Otherwise end the call. */
static void service_call_retry_or_fail(struct service_call *service_call, const struct reply *reply)
{
    if (!retry_later(service_call->call, reply, &service_call_api(service_call)->service_calls.delayed))
        service_call_fail(service_call, reply);
}

/* --- asking the node --- */

/* The call's method in the active version, which may be newer than the call; NULL = there is none. */
static const struct service_method *service_call_method(const struct service_call *service_call)
{
    return service_table_find(node_service(service_call_api(service_call)->node),
                              (struct lockstep_bytes){service_call->path, service_call->path_bytes}, false);
}

/* Validate a message before the state machine sees it (SV25). If the message is malformed, returns false and fills
 * *ret. */
static bool service_call_validate(const struct service_call *service_call, struct service_call_message *message,
                                  struct validator_mistake *ret)
{
    if (message->is_well_formed) return true;

    const struct service_method *method = service_call_method(service_call);
    const struct slice request = slice_of_bytes(message->bytes + service_call->path_bytes + 1, message->request_bytes);
    message->is_well_formed =
        validator_accepts(method != NULL ? method->request_validator : (struct validator){0}, request, ret);
    return message->is_well_formed;
}

/* Propose one message as a command. Returns 0 and sets call->work; or returns TURN_LATER or an error, without ending the call. */
static int service_call_propose(struct service_call *service_call, const struct service_call_message *message)
{
    struct call *call = service_call->call;
    if (!retry_may_propose(call)) return LOCKSTEP_EUNKNOWN;

    const struct node_command command = {.session = call->key.session,
                                         .seq = call->key.seq,
                                         .key_date_ms = call->key_date_ms,
                                         .shared_key = call->shared_key,
                                         .kind = COMMAND_CALL,
                                         .is_traced = call->key.seq == 0 && !service_call->is_pipelined,
                                         .client = quota_name(call_quota(call)),
                                         .timeout_ns = call->unary ? call_left_ns(call, 0) : 0,
                                         .payload = message->bytes,
                                         .payload_bytes =
                                             (uint32_t)(service_call->path_bytes + 1 + message->request_bytes)};

    /* A stream can outlive an upgrade that makes the method an operator's method, so look the method up again (F7). */
    const struct service_method *method = service_call->streams_requests ? service_call_method(service_call) : NULL;
    if (method != NULL) service_call->needs_operate = method->needs_operate;

    /* An operator's command needs no turn. Its audit line names only the method, because the request may contain secrets. */
    int rc = service_call->needs_operate ? admission_grant_audited(call, PERMISSION_OPERATE, "command", slice_of(""))
                                         : turn_ask(call, false);
    if (rc != 0) return rc;
    call->asks_again = service_call->needs_operate; /* do not audit a retry of this command again */

    rc = rehearsal_ask(call, &command, call->work != WORK_NONE);
    if (rc != 0) return rc;

    uint32_t work = work_try(call, WORK_COMMAND, command.payload_bytes);
    if (work == WORK_NONE) return LOCKSTEP_EFULL;
    rc = node_propose(service_call_api(service_call)->node, &command, true, work);
    if (work_await(call, work, rc) || rc == LOCKSTEP_EQUARANTINED) call->asks_again = false;
    return rc;
}

/* Propose the messages after the first, without waiting for answers (SV10). On any error, just stop: the next answer
 * triggers another attempt. Returns the bytes copied. */
static size_t service_call_propose_ahead(struct service_call *service_call)
{
    struct call *call = service_call->call;
    const uint32_t first_work = call->work;
    size_t bytes = 0;
    if (!service_call->is_pipelined || first_work == WORK_NONE || service_call_api(service_call)->stopping) return 0;

    if (service_call->ahead_count == 0) service_call->last_ahead = STAILQ_FIRST(&service_call->messages);
    for (;;) {
        struct service_call_message *message = STAILQ_NEXT(service_call->last_ahead, link);
        if (message == NULL) break;
        if (service_call->ahead_count == SERVICE_CALL_AHEAD_MAX || call_is_full(call)) break;

        /* A malformed message waits until it is the first, and then ends the call. */
        service_call->is_pipelined = service_call_validate(service_call, message, &(struct validator_mistake){0});
        if (!service_call->is_pipelined || service_call_propose(service_call, message) != 0) break;

        /* service_call_propose() has overwritten call->work, which must keep referring to the first message. */
        message->work = call->work;
        call->work = first_work;
        service_call->last_ahead = message;
        service_call->ahead_count++;
        bytes += SERVICE_CALL_BYTES_MIN + message->request_bytes;
    }
    return bytes;
}

/* Submit a query step. `message` is NULL for a step that continues from the cursor. */
static int service_call_ask_step(struct service_call *service_call, const struct service_call_message *message)
{
    struct call *call = service_call->call;
    struct api *api = service_call_api(service_call);
    struct buffer *bytes = &api->service_calls.query, *status = &api->service_calls.status;

    if (service_call->origin == 0) service_call->began_ns = api_now_ns(api);
    struct step step = {.path = {service_call->path, service_call->path_bytes},
                        .cursor = {service_call->cursor, service_call->cursor_bytes},
                        .has_request = message != NULL,
                        .is_large = service_call->is_large,
                        .rest_bytes = service_call->rest_bytes,
                        .age_ns = api_now_ns(api) - service_call->began_ns,
                        .origin = service_call->origin};
    if (message != NULL)
        step.request = (struct lockstep_bytes){message->bytes + service_call->path_bytes + 1, message->request_bytes};
    if (service_call->kind == LOCKSTEP_METHOD_NODE_QUERY) {
        if (!api_locate_write(api, true, status)) return LOCKSTEP_EFULL;
        step.node = (struct lockstep_bytes){buffer_bytes(status), buffer_count(status)};
    }

    buffer_clear(bytes);
    uint32_t work = step_write(&step, bytes) ? work_try(call, WORK_QUERY, buffer_count(bytes)) : WORK_NONE;
    if (work == WORK_NONE) return LOCKSTEP_EFULL;

    /* A new request needs a linearizable read. A later step of a stream only must not see older state than the
     * previous step, which min_index ensures without a round trip to the leader (H14). No cluster id is passed,
     * because the runner checks the id as part of `origin`. */
    enum node_consistency consistency = message != NULL ? NODE_FOLLOWER : NODE_BOUNDED_STALE;
    if (service_call->kind == LOCKSTEP_METHOD_NODE_QUERY || call->reads_locally || service_call->rest_bytes > 0)
        consistency = NODE_LOCAL;

    const struct node_query query = {.kind = COMMAND_CALL,
                                     .client = quota_name(call_quota(call)),
                                     .caller = call_quota(call)->caller,
                                     .consistency = consistency,
                                     .min_index = service_call->index,
                                     .max_staleness_ns = (uint64_t)SERVICE_CALL_STALENESS_MS * API_MS,
                                     .timeout_ns = call->unary ? call_left_ns(call, API_TICK_MS) : 0,
                                     .query = buffer_bytes(bytes),
                                     .query_bytes = (uint32_t)buffer_count(bytes),
                                     .ret_place = &api->works[work].place};
    int rc = node_query(api->node, &query, false, work);
    (void)work_await(call, work, rc);
    return rc;
}

/* Copy the method's properties into the call, because an upgrade may replace the service table while the call is
 * open. */
static void service_call_set_method(struct service_call *service_call, const struct service_method *method)
{
    service_call->kind = method->kind;
    service_call->needs_operate = method->needs_operate;
    service_call->is_pipelined = method->is_pipelined && method->streams_requests;
    service_call->streams_requests = method->streams_requests;
    service_call->streams_responses = method->streams_responses;
    service_call->call->permission = service_call_permission(method);
}

/* Resolve the method of a call that arrived before the state machine had started. Returns false if the call waits or
 * has ended. */
static bool service_call_resolve(struct service_call *service_call)
{
    struct call *call = service_call->call;
    const struct service_method *method;
    const struct slice path = {service_call->path, service_call->path_bytes};
    if (!service_call_find(call_api(call), path, &method)) {
        call_finish_with(call, GRPC_UNIMPLEMENTED, call_unserved_text(call_api(call), path), &call_not_appended, 1);
        return false;
    }

    if (method != NULL) service_call_set_method(service_call, method);
    call->counts = method_counts_begin_call(call_api(call), method);
    int rc = method != NULL ? admission_check_method(call) : LOCKSTEP_EUNAVAILABLE;
    if (rc != 0) service_call_retry_or_fail(service_call, &(struct reply){.error = rc});
    return rc == 0;
}

/* Submit the call's next command or step, if one is due. May end the call. Returns the approximate bytes copied. */
static size_t service_call_advance(struct service_call *service_call)
{
    struct call *call = service_call->call;
    if (call->queue != NULL) return 0;
    if (call->work != WORK_NONE) return service_call_propose_ahead(service_call);
    if (service_call->kind == 0 && !service_call_resolve(service_call)) return 0;

    /* One idempotency key cannot cover several commands. */
    if (call->key.seq != 0 && service_call->kind == LOCKSTEP_METHOD_COMMAND && service_call->streams_requests) {
        call_fail_key(call);
        return 0;
    }

    /* The remaining parts of a response continue from the cursor, so the request is not submitted again. */
    const bool is_in_parts = service_call->rest_bytes > 0;
    struct service_call_message *message = is_in_parts ? NULL : STAILQ_FIRST(&service_call->messages);
    if (!service_call->streams_requests &&
        (service_call->message_count > 1 || (service_call->message_count == 0 && call->half_closed))) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message; a first one may have been applied");
        return 0;
    }

    /* Nothing is due. The call is complete unless more requests or events can arrive. */
    if (message == NULL && !service_call->is_step_due) {
        bool has_all_requests =
            call->half_closed || (!service_call->streams_requests && service_call->message_count > 0);
        if (has_all_requests && call->watcher == NULL) service_call_succeed(service_call);
        return 0;
    }

    /* Back-pressure: produce no more output until the client has read. */
    const bool sends_output = service_call->streams_responses || (is_in_parts && call->grpc != NULL);
    if (sends_output && call_is_full(call)) return 0;

    size_t bytes = service_call->cursor_bytes + (message != NULL ? message->request_bytes : 0);
    struct validator_mistake mistake;
    if (message != NULL && !service_call_validate(service_call, message, &mistake)) {
        service_call_fail_malformed(call, mistake);
        return bytes;
    }

    watcher_end(call);
    service_call->has_asked_message = message != NULL;

    /* A stopping node accepts no new work, but completes a response that is partly sent. */
    int rc;
    if (service_call_api(service_call)->stopping && !is_in_parts)
        rc = LOCKSTEP_EUNAVAILABLE;
    else if (service_call->kind == LOCKSTEP_METHOD_COMMAND)
        rc = service_call_propose(service_call, message);
    else
        rc = service_call_ask_step(service_call, message);

    if (rc == 0) return bytes + service_call_propose_ahead(service_call);
    if (rc != TURN_LATER) service_call_retry_or_fail(service_call, &(struct reply){.error = rc});
    return bytes;
}

static void service_call_resume(struct call *call)
{
    call_enqueue(call, NULL);
    (void)service_call_advance(call->service_call);
}

void service_calls_serve(struct api *api)
{
    size_t bytes = 0;

    while (bytes < SERVICE_CALLS_ITERATION_BYTES && !TAILQ_EMPTY(&api->service_calls.ready)) {
        struct call *call = TAILQ_FIRST(&api->service_calls.ready);
        call_enqueue(call, NULL);
        bytes += SERVICE_CALL_BYTES_MIN + service_call_advance(call->service_call);
    }
}

/* --- the node's answers --- */

/* Free the oldest message, and record its latency in the method's metrics. */
static void service_call_drop_message(struct service_call *service_call)
{
    struct service_call_message *message = STAILQ_FIRST(&service_call->messages);
    struct method_counts *counts = service_call->call->counts;
    if (counts != NULL) histogram_add(&counts->durations, uv_hrtime() - message->received_at_ns, 1);

    STAILQ_REMOVE_HEAD(&service_call->messages, link);
    if (message->work != WORK_NONE) work_abandon(service_call_api(service_call), message->work);
    caller_drop(service_call->call, service_call_message_bytes(service_call, message->request_bytes));
    pool_give(&service_call->call->connection->budget, message);
}

/* Finish the current command or step, and queue the call for the next. */
static void service_call_continue(struct service_call *service_call)
{
    if (service_call_is_unary(service_call)) {
        service_call_succeed(service_call);
        return;
    }

    /* Return the flow-control credit only now that the message is answered. A client that sends faster than the
     * state machine answers is thereby slowed down, instead of filling this node's memory. */
    if (service_call->has_asked_message) {
        call_consumed(service_call->call, STAILQ_FIRST(&service_call->messages)->request_bytes);
        connection_touch(service_call->call->connection); /* the credit must go out, also without a response */
        service_call_drop_message(service_call);
    }

    /* The next pipelined command becomes the current one. */
    if (service_call->ahead_count > 0) {
        struct service_call_message *first = STAILQ_FIRST(&service_call->messages);
        service_call->call->work = first->work;
        first->work = WORK_NONE;
        service_call->ahead_count--;
    }

    service_call->call->retry.until_ns = 0; /* the next request gets a full retry period */
    service_call_make_ready(service_call);
}

void service_call_expect(struct call *call, uint32_t work)
{
    if (work != call->work) service_call_fail_pipeline(call);
}

/* Handle the outcome of the call's oldest command: send or keep the response, retry, or end the call. */
static void service_call_applied(struct call *call, const struct reply *outcome)
{
    struct service_call *service_call = call->service_call;
    uint8_t *to;

    /* A client-streaming method returns only the last command's response, so discard the previous one. */
    grpc_outbox_close(&service_call->responses);
    service_call->is_repeated = outcome->is_repeated || outcome->error == LOCKSTEP_EREPLIED;
    if (outcome->error == 0 || outcome->error == LOCKSTEP_EREPLIED) service_call->position = outcome->position;

    if (outcome->error == LOCKSTEP_EREPLIED && outcome->code != 0) {
        service_call_refuse(call, outcome->code, lockstep_text(CALL_REJECTION_EVICTED));
    } else if (outcome->error == LOCKSTEP_EREPLIED) {
        service_call_conclude(call, GRPC_ALREADY_EXISTS, CALL_REPLY_EVICTED, NULL, 0);
    } else if (outcome->error != 0 && service_call->ahead_count > 0) {
        service_call_fail_pipeline(call);
    } else if (outcome->error != 0) {
        service_call_retry_or_fail(service_call, outcome);
    } else if (outcome->is_provisional && !service_call->streams_requests) {
        /* In a stream, the retry would come after later commands, so there the rejection is final. */
        call_fail_provisionally(call, outcome);
    } else if (outcome->code == GRPC_UNIMPLEMENTED && outcome->body_bytes == 0) { /* the runner sends no text (U12) */
        service_call_refuse(call, outcome->code,
                            lockstep_text("this version of the state machine has no such command"));
    } else if (outcome->code != 0) {
        service_call_refuse(call, outcome->code, (struct lockstep_bytes){outcome->body, outcome->body_bytes});
    } else if (grpc_outbox_claim(&service_call->responses, &call->connection->budget, outcome->body_bytes, &to) != 0) {
        /* With an idempotency key, a retry gets the response, or at least learns that the command was applied. */
        service_call_conclude(call, GRPC_RESOURCE_EXHAUSTED,
                              "applied, but too many responses wait for this client; read them", &call_retry_unread,
                              call->key.seq != 0 ? 1 : 0);
    } else {
        if (outcome->body_bytes > 0) memcpy(to, outcome->body, outcome->body_bytes);
        grpc_outbox_commit(&service_call->responses, outcome->body_bytes);
        if (service_call->streams_responses)
            call_send(call, &service_call->responses);
        else
            call->may_be_applied = true; /* no response tells the client of this command yet */
        service_call_continue(service_call);
    }
}

/* Collect a chunk of a step's output, and decode the chunk into *ret. Failures are recorded in chunk_error.
 *
 * Nothing is sent before the last chunk. The state machine process may restart in the middle of a step, and bytes
 * that the client has already received could not be taken back (H15). */
static void service_call_take_chunk(struct service_call *service_call, const struct reply *answer,
                                    struct step_chunk *ret)
{
    struct connection *connection = service_call->call->connection;
    bool is_valid = step_chunk_read(answer->body, answer->body_bytes, ret) &&
                    (ret->rest_bytes == 0 || (ret->next == STEP_NEXT_AT_ONCE && service_call_is_unary(service_call)));

    /* Offset 0 starts the step, possibly again. Check the memory up front; HTTP must buffer the remaining parts too. */
    if (is_valid && ret->offset == 0) {
        grpc_outbox_close(&service_call->responses);
        const size_t bytes = (size_t)ret->total_bytes + (service_call->call->grpc == NULL ? ret->rest_bytes : 0);
        service_call->chunk_error =
            bytes <= LOCKSTEP_STEP_BYTES_MAX && connection_has_memory(connection, bytes) ? 0 : LOCKSTEP_ENOMEM;
    }
    if (service_call->chunk_error != 0) return;

    /* The state machine process is not trusted: chunks must be contiguous, and exactly the last one must be final. */
    const bool reaches_end = ret->offset + ret->responses.count == ret->total_bytes;
    if (!is_valid || ret->offset != service_call->responses.bytes || answer->is_partial == reaches_end)
        service_call->chunk_error = LOCKSTEP_EPROTO;
    else
        service_call->chunk_error =
            grpc_outbox_append(&service_call->responses, &connection->budget, ret->responses.at, ret->responses.count);
}

void service_call_chunk_came(struct call *call, const struct reply *answer)
{
    service_call_take_chunk(call->service_call, answer, &(struct step_chunk){0});
}

/* Save the cursor and the event filter for the next step. Returns false if out of memory. */
static bool service_call_await_step(struct service_call *service_call, const struct step_chunk *last)
{
    struct pool_budget *budget = &service_call->call->connection->budget;
    pool_give(budget, service_call->cursor);
    service_call->cursor = pool_take(budget, last->cursor.count + last->filter.count + 1);
    if (service_call->cursor == NULL) return false;

    memcpy(service_call->cursor, last->cursor.at, last->cursor.count);
    uint8_t *filter_copy = service_call->cursor + last->cursor.count;
    memcpy(filter_copy, last->filter.at, last->filter.count);
    service_call->cursor_bytes = last->cursor.count;
    service_call->origin = last->origin;
    service_call->is_step_due = last->next == STEP_NEXT_AT_ONCE;
    if (last->next != STEP_NEXT_AFTER_EVENT) return true;

    /* Watch from the position after the step, so that no wake-up is lost. */
    const struct history_cursor events = {.prefix = {last->text.at, last->text.count}, .position = last->position + 1};
    const struct lockstep_bytes filter = {filter_copy, last->filter.count};
    return watcher_sleep(service_call->call, events, filter, 0, service_call_wake);
}

/* Handle a non-final part of a response. gRPC sends each part immediately, but JSON needs the whole message. */
static void service_call_pass_part(struct service_call *service_call)
{
    struct call *call = service_call->call;
    grpc_outbox_move(&service_call->parts, &service_call->responses);
    if (call->grpc != NULL) call_send(call, &service_call->parts);
    call_lift_default_deadline(call);
    call->retry.until_ns = 0;
    service_call_make_ready(service_call);
}

/* Handle the last chunk of a step, which says whether the query has failed, is complete, or needs another step. */
static void service_call_stepped(struct call *call, const struct reply *answer)
{
    struct service_call *service_call = call->service_call;
    struct step_chunk last = {0};
    if (answer->error != 0) {
        grpc_outbox_close(&service_call->responses);
        service_call_retry_or_fail(service_call, answer);
        return;
    }

    service_call_take_chunk(service_call, answer, &last);

    /* A large step has finished, so postponed steps may now run. */
    if (last.total_bytes > STEP_LARGE_BYTES) calls_retry(call_api(call));

    if (service_call->chunk_error == LOCKSTEP_ENOMEM) {
        call->has_met_limit = true;
        call_finish(call, service_call->streams_responses ? GRPC_UNAVAILABLE : GRPC_RESOURCE_EXHAUSTED,
                    "the response exceeds the memory that is left for this client; read earlier responses, or ask for "
                    "less at a time");
        return;
    }
    if (service_call->chunk_error != 0) {
        call_finish(call, GRPC_INTERNAL, "the state machine process gave a corrupt answer");
        return;
    }

    /* The runner has postponed this step because of its size. Submit the same step again later. */
    service_call->is_large = last.next == STEP_NEXT_POSTPONED;
    if (service_call->is_large) {
        call_enqueue(call, &call_api(call)->service_calls.delayed);
        return;
    }

    if (service_call->streams_responses) call_send(call, &service_call->responses);
    service_call->index = answer->index;
    service_call->rest_bytes = last.rest_bytes;

    if (last.status != 0 && last.is_refusal) {
        service_call_refuse(call, last.status, last.text);
    } else if (last.status != 0) {
        char text[API_ERROR_TEXT_BYTES_MAX];
        text_printable(text, sizeof text, last.text.at, last.text.count);
        call_finish(call, (unsigned)last.status <= GRPC_UNAUTHENTICATED ? (enum grpc_status)last.status : GRPC_INTERNAL,
                    text);
    } else if ((!service_call_is_unary(service_call) || last.rest_bytes > 0) &&
               !service_call_await_step(service_call, &last)) {
        call_finish(call, GRPC_UNAVAILABLE, "this node has no space for the stream; ask another node");
    } else if (last.rest_bytes > 0) {
        service_call_pass_part(service_call);
    } else {
        service_call_continue(service_call);
    }
}

/* --- the call --- */

bool service_call_find(const struct api *api, struct slice path, const struct service_method **ret)
{
    const struct lockstep_bytes bytes = {path.data, path.size};
    *ret = service_table_find(node_service(api->node), bytes, false);
    if (*ret != NULL) return true;
    if (path.size > LOCKSTEP_METHOD_PATH_BYTES_MAX || service_path_is_reserved(bytes)) return false;

    /* The method may belong to a version that this node has not reached yet, so UNIMPLEMENTED would be premature. */
    return node_machine_kind_of(api->node) == NODE_MACHINE_NOT_STARTED || !node_machine_has_caught_up(api->node);
}

enum permission service_call_permission(const struct service_method *method)
{
    if (method == NULL) return PERMISSION_READ | PERMISSION_WRITE;
    return method->kind == LOCKSTEP_METHOD_COMMAND ? PERMISSION_WRITE : PERMISSION_READ;
}

void service_call_open(struct call *call, struct slice path, const struct service_method *method)
{
    struct service_call *service_call = pool_take(&call->connection->budget, sizeof *service_call);
    if (service_call == NULL) {
        call_fail_quota(call, QUOTA_MEMORY);
        return;
    }

    *service_call = (struct service_call){.call = call};
    STAILQ_INIT(&service_call->messages);

    /* The path of a declared method is printable already. */
    if (method != NULL)
        memcpy(service_call->path, path.data, path.size);
    else
        text_printable(service_call->path, sizeof service_call->path, path.data, path.size);
    service_call->path_bytes = MIN(path.size, sizeof service_call->path - 1);

    call->service_call = service_call;
    call->path = service_call->path;
    if (method != NULL) service_call_set_method(service_call, method);

    int rc = admission_check_method(call);
    if (rc != 0)
        call_fail(call, rc, "the request");
    else if (method == NULL)
        service_call_make_ready(service_call);
}

static void service_call_receive_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct service_call *service_call = call->service_call;
    const size_t message_bytes = service_call_message_bytes(service_call, n);
    if (!caller_hold(call, message_bytes)) {
        service_call_fail_memory(service_call, call->caller);
        return;
    }

    struct service_call_message *message = NULL;
    if (connection_has_memory(call->connection, message_bytes))
        message = pool_take(&call->connection->budget, message_bytes);
    if (message == NULL) {
        caller_drop(call, message_bytes);
        service_call_fail_memory(service_call, call->connection->quota);
        return;
    }

    /* Store the message in the format of a command payload, ready to propose. */
    message->request_bytes = n;
    message->received_at_ns = uv_hrtime();
    message->work = WORK_NONE;
    message->is_well_formed = false;
    memcpy(message->bytes, service_call->path, service_call->path_bytes + 1);
    if (n > 0) memcpy(message->bytes + service_call->path_bytes + 1, bytes, n);

    STAILQ_INSERT_TAIL(&service_call->messages, message, link);
    service_call->message_count++;
    (void)service_call_advance(service_call);
}

/* Let the call continue after the client has read output or closed its side. If a request is in the node, the answer
 * will do that. */
static void service_call_unblock(struct call *call)
{
    if (call->work == WORK_NONE) service_call_make_ready(call->service_call);
}

static void service_call_review(struct call *call)
{
    if (admission_check_method(call) != 0)
        call_finish(call, GRPC_PERMISSION_DENIED, call->denial != NULL ? call->denial->text : "");
}

static void service_call_end(struct call *call)
{
    struct service_call *service_call = call->service_call;
    if (service_call == NULL) return;

    watcher_end(call);
    while (!STAILQ_EMPTY(&service_call->messages)) service_call_drop_message(service_call);
    grpc_outbox_close(&service_call->responses);
    grpc_outbox_close(&service_call->parts);
    pool_give(&call->connection->budget, service_call->cursor);
    pool_give(&call->connection->budget, service_call);
}

const struct method method_service_call = {.message = service_call_receive_message,
                                           .half_close = service_call_unblock,
                                           .applied = service_call_applied,
                                           .queried = service_call_stepped,
                                           .resume = service_call_resume,
                                           .writable = service_call_unblock,
                                           .end = service_call_end,
                                           .review = service_call_review};
