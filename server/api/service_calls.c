/* SPDX-License-Identifier: Apache-2.0 */
/* service_calls.c - calls of the machine's own service. Thread: loop. Owns: their waiting messages, and the cursors of streams.
 * No message is decoded here. A call has one command or step in the node at a time, unless it is pipelined:
 *
 *   a message, an event, space to send ──> invocation_advance() ──> in the node ──> answered ──> READY, or the call ends
 *                                             │  ^                     │
 *                       surely nothing done   v  │ next tick           │ surely nothing done
 *                                            DELAYED <─────────────────┘
 *
 * The node's callbacks may not ask the node, so they only queue the call, and invocations_serve() goes on.
 * Rules, worded in README.md: SV3 any-node; SV4 wait-for-a-leader; SV5 statuses-for-strangers; SV7 events-wake;
 * SV10 streams-of-commands; SV11 once-by-key. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/api/internal.h"
#include "statemachine/step.h"

enum {
    INVOCATION_STALENESS_MS = 2000,
    INVOCATION_AHEAD_MAX = 255,
    /* Work is counted in bytes of requests. */
    INVOCATIONS_ITERATION_BYTES = 1 << 20,
    INVOCATION_BYTES_MIN = 512,
};
static_assert((int)STEP_PREFIX_BYTES == GRPC_PREFIX_BYTES, "the responses of a step are sent as they are");

/* A message that is not answered yet. The bytes are a command's payload: the path, a zero, and the request. */
struct invocation_message {
    STAILQ_ENTRY(invocation_message) link;
    size_t request_bytes;
    uint32_t work; /* of a command that is ahead; else WORK_NONE */
    uint8_t bytes[];
};

struct invocation {
    struct call *call;
    enum lockstep_method_kind kind; /* 0: the machine has not started, so the method is not known yet */
    bool streams_requests, streams_responses, needs_operate, is_pipelined;
    struct retry retry; /* of the present command or step */
    STAILQ_HEAD(, invocation_message) messages;
    size_t message_count;   /* of all that have come */
    bool has_asked_message; /* the command or step in the node has the first of `messages` */
    uint64_t began_ns;      /* when the node got the first step */

    /* SV10: call.work is the first message's command. The next messages may be in the node as well, and are then "ahead". */
    unsigned ahead_count;
    struct invocation_message *last_ahead;

    /* A query. */
    struct grpc_outbox responses; /* the chunks of the present step so far */
    int chunk_error;              /* ENOMEM, EPROTO: the chunks are dropped */
    bool is_step_due;
    uint64_t origin;
    raft_index index; /* of the previous step */
    uint8_t *cursor;
    size_t cursor_bytes;

    size_t path_bytes;
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
};

static struct api *invocation_api(const struct invocation *invocation)
{
    return invocation->call->connection->api;
}

static void invocation_make_ready(struct invocation *invocation)
{
    if (invocation->call->queue == NULL) call_enqueue(invocation->call, &invocation_api(invocation)->invocations.ready);
}

/* --- the end of a call --- */

/* SV5: end the call with the machine's refusal. */
static void invocation_refuse(struct call *call, int32_t code, struct lockstep_bytes why)
{
    static const struct grpc_pair refused = {{"lockstep-outcome", 16}, {"refused", 7}};
    char text[API_ERROR_TEXT_BYTES_MAX], number[24] = "";
    enum grpc_status status = code > 0 && code <= GRPC_UNAUTHENTICATED ? (enum grpc_status)code : GRPC_UNKNOWN;
    if (code == LOCKSTEP_OVER_QUOTA || code == LOCKSTEP_BAD_SIZE)
        status = GRPC_RESOURCE_EXHAUSTED;
    else if (code == LOCKSTEP_FAULTED || code == LOCKSTEP_READ_ONLY)
        status = GRPC_INTERNAL;
    else if ((int32_t)status != code)
        snprintf(number, sizeof number, "code %" PRId32 ": ", code);
    snprintf(text, sizeof text, "%s%.*s", number, (int)MIN(why.count, sizeof text / 4 * 3),
             why.count > 0 ? (const char *)why.at : "");
    call_finish_with(call, status, text, &refused, 1);
}

/* SV5: end the call with an error of the node. */
static void invocation_fail(struct invocation *invocation, const struct reply *reply)
{
    struct call *call = invocation->call;
    struct reply told = *reply;
    if (told.error == LOCKSTEP_EUNKNOWN || (invocation->retry.may_be_applied && error_is_not_appended(told.error))) {
        call_finish(call, GRPC_UNAVAILABLE,
                    "the leader was lost, and the call may have been applied; repeat it only if it has an "
                    "idempotency-key, or does no harm twice");
        return;
    }
    bool is_streams_end =
        invocation->streams_responses && (told.error == LOCKSTEP_EFULL || told.error == LOCKSTEP_ETIMEDOUT);
    if (is_streams_end || told.error == LOCKSTEP_ENOTLEADER || told.error == LOCKSTEP_ECLOSED)
        told.error = LOCKSTEP_EUNAVAILABLE;
    call_fail_reply(call, &told, "the request");
}

/* SV10: a repetition would come after the commands that are ahead. */
static void invocation_fail_pipeline(struct call *call)
{
    call_finish(call, GRPC_UNAVAILABLE,
                "the leader could not answer a command; call again. Any unanswered message may have been applied");
}

/* End a call whose newest message exceeds the client's memory. SV10: an earlier command may be in the node. */
static void invocation_fail_memory(struct invocation *invocation)
{
    struct call *call = invocation->call;
    if (invocation->kind == LOCKSTEP_METHOD_COMMAND && (call->work != WORK_NONE || invocation->retry.may_be_applied))
        call_finish(call, GRPC_UNAVAILABLE,
                    "this client has used up its memory in the node; send less at a time. Any unanswered message may "
                    "have been applied");
    else
        call_fail_quota(call, QUOTA_MEMORY);
}

/* SV4: try again later if that can help, and can do no harm. */
static void invocation_delay(struct invocation *invocation, const struct reply *reply)
{
    if (retry_may_wait(&invocation->retry, invocation->call, reply))
        call_enqueue(invocation->call, &invocation_api(invocation)->invocations.delayed);
    else
        invocation_fail(invocation, reply);
}

/* --- asking the node --- */

static int invocation_propose(struct invocation *invocation, const struct invocation_message *message)
{
    struct call *call = invocation->call;
    if (!retry_may_propose(&invocation->retry, call)) return LOCKSTEP_EUNKNOWN;
    const struct node_command command = {.session = call->key.session,
                                         .seq = call->key.seq,
                                         .entity = ENTITY_CALL,
                                         .client = quota_name(call->connection->quota),
                                         .payload = message->bytes,
                                         .payload_bytes =
                                             (uint32_t)(invocation->path_bytes + 1 + message->request_bytes)};
    const struct service_method *method;
    if (invocation->streams_requests && /* F7: the stream may be older than the active version */
        invocation_find(invocation_api(invocation), (struct grpc_text){invocation->path, invocation->path_bytes},
                        &method) &&
        method != NULL)
        invocation->needs_operate = method->needs_operate;
    if (invocation->needs_operate && admission_check_operator(call) != 0) return LOCKSTEP_EDENIED;
    uint32_t work = work_try(call, WORK_CALL, command.payload_bytes);
    if (work == WORK_NONE) return LOCKSTEP_EFULL;
    int rc = node_propose(invocation_api(invocation)->node, &command, true, work);
    if (rc == 0 && invocation->needs_operate)
        audit_command(call, message->bytes, 0); /* without the request, which may be secret */
    (void)work_await(call, work, rc);
    return rc;
}

/* SV10: propose the waiting messages after the first. Each answer brings another attempt. Returns the copied bytes. */
static size_t invocation_propose_ahead(struct invocation *invocation)
{
    struct call *call = invocation->call;
    const uint32_t first_work = call->work;
    size_t bytes = 0;
    if (!invocation->is_pipelined || first_work == WORK_NONE || invocation_api(invocation)->stopping) return 0;
    if (invocation->ahead_count == 0) invocation->last_ahead = STAILQ_FIRST(&invocation->messages);
    for (struct invocation_message *message; (message = STAILQ_NEXT(invocation->last_ahead, link)) != NULL;) {
        if (invocation->ahead_count == INVOCATION_AHEAD_MAX || call_is_full(call)) break;
        if (invocation_propose(invocation, message) != 0) break;
        quota_note_request(call->connection);
        message->work = call->work;
        call->work = first_work;
        invocation->last_ahead = message;
        invocation->ahead_count++;
        bytes += INVOCATION_BYTES_MIN + message->request_bytes;
    }
    return bytes;
}

/* message  NULL: the stream is resumed */
static int invocation_ask_step(struct invocation *invocation, const struct invocation_message *message)
{
    struct call *call = invocation->call;
    struct api *api = invocation_api(invocation);
    struct buffer *bytes = &api->invocations.query, *status = &api->invocations.status;
    if (invocation->origin == 0) invocation->began_ns = api_now_ns(api);
    struct step step = {.path = {invocation->path, invocation->path_bytes},
                        .cursor = {invocation->cursor, invocation->cursor_bytes},
                        .has_request = message != NULL,
                        .age_ns = api_now_ns(api) - invocation->began_ns,
                        .origin = invocation->origin};
    if (message != NULL)
        step.request = (struct lockstep_bytes){message->bytes + invocation->path_bytes + 1, message->request_bytes};
    if (invocation->kind == LOCKSTEP_METHOD_NODE_QUERY) {
        if (!api_status_write(api, status)) return LOCKSTEP_EFULL;
        step.node = (struct lockstep_bytes){buffer_bytes(status), buffer_count(status)};
    }
    buffer_clear(bytes);
    uint32_t work = step_write(&step, bytes) ? work_try(call, WORK_STEP, buffer_count(bytes)) : WORK_NONE;
    if (work == WORK_NONE) return LOCKSTEP_EFULL;
    /* SV3, SV8. The runner compares the cluster's id, as a part of `origin`. */
    const struct node_query query = {.entity = ENTITY_CALL,
                                     .client = quota_name(call->connection->quota),
                                     .consistency = invocation->kind == LOCKSTEP_METHOD_NODE_QUERY ? NODE_LOCAL
                                                    : message != NULL                              ? NODE_FOLLOWER
                                                                                                   : NODE_BOUNDED_STALE,
                                     .min_index = invocation->index,
                                     .max_staleness_ns = (uint64_t)INVOCATION_STALENESS_MS * API_MS,
                                     .timeout_ns = call->unary ? call_left_ns(call, API_TICK_MS) : 0,
                                     .query = buffer_bytes(bytes),
                                     .query_bytes = (uint32_t)buffer_count(bytes),
                                     .ret_place = &api->works[work].place};
    int rc = node_query(api->node, &query, false, work);
    (void)work_await(call, work, rc);
    return rc;
}

static void invocation_set_method(struct invocation *invocation, const struct service_method *method)
{
    invocation->kind = method->kind;
    invocation->needs_operate = method->needs_operate;
    invocation->is_pipelined = method->is_pipelined && method->streams_requests;
    invocation->streams_requests = method->streams_requests;
    invocation->streams_responses = method->streams_responses;
    invocation->call->permission = invocation_permission(method);
}

/* Find the method of a call that came before the machine had started. false = the call waits, or has ended. */
static bool invocation_resolve(struct invocation *invocation)
{
    struct call *call = invocation->call;
    const struct service_method *method;
    if (!invocation_find(invocation_api(invocation), (struct grpc_text){invocation->path, invocation->path_bytes},
                         &method)) {
        call_fail_unknown(call);
        return false;
    }
    if (method != NULL) invocation_set_method(invocation, method);
    int rc = method != NULL ? admission_check_method(call) : LOCKSTEP_EUNAVAILABLE;
    if (rc != 0) invocation_delay(invocation, &(struct reply){.error = rc});
    return rc == 0;
}

/* Give the node the call's next command or step, if one is due. Returns about how many bytes were copied. */
static size_t invocation_advance(struct invocation *invocation)
{
    struct call *call = invocation->call;
    if (call->queue != NULL) return 0;
    if (call->work != WORK_NONE) return invocation_propose_ahead(invocation);
    if (invocation->kind == 0 && !invocation_resolve(invocation)) return 0;
    if (call->key.seq != 0 && invocation->kind == LOCKSTEP_METHOD_COMMAND && invocation->streams_requests) {
        call_fail_key(call);
        return 0;
    }
    const struct invocation_message *message = STAILQ_FIRST(&invocation->messages);
    if (!invocation->streams_requests &&
        (invocation->message_count > 1 || (invocation->message_count == 0 && call->half_closed))) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message");
        return 0;
    }
    if (message == NULL && !invocation->is_step_due) {
        bool has_all_requests = call->half_closed || (!invocation->streams_requests && invocation->message_count > 0);
        if (has_all_requests && call->watcher == NULL) call_finish(call, GRPC_OK, "");
        return 0;
    }
    if (invocation->streams_responses && call_is_full(call)) return 0;
    size_t bytes = invocation->cursor_bytes + (message != NULL ? message->request_bytes : 0);
    watcher_end(call);
    invocation->has_asked_message = message != NULL;
    if (message != NULL) quota_note_request(call->connection);
    int rc = invocation_api(invocation)->stopping          ? LOCKSTEP_EUNAVAILABLE
             : invocation->kind == LOCKSTEP_METHOD_COMMAND ? invocation_propose(invocation, message)
                                                           : invocation_ask_step(invocation, message);
    if (rc == 0) return bytes + invocation_propose_ahead(invocation);
    invocation_delay(invocation, &(struct reply){.error = rc});
    return bytes;
}

void invocations_serve(struct api *api)
{
    struct call *call;
    for (size_t bytes = 0;
         bytes < INVOCATIONS_ITERATION_BYTES && (call = TAILQ_FIRST(&api->invocations.ready)) != NULL;) {
        call_enqueue(call, NULL);
        bytes += INVOCATION_BYTES_MIN +
                 (call->invocation != NULL ? invocation_advance(call->invocation) : entity_exchange_ask(call));
    }
}

void invocation_wake(struct call *call)
{
    watcher_end(call);
    call->invocation->is_step_due = true;
    invocation_make_ready(call->invocation);
}

/* --- the node's answers --- */

static void invocation_drop_message(struct invocation *invocation)
{
    struct invocation_message *message = STAILQ_FIRST(&invocation->messages);
    STAILQ_REMOVE_HEAD(&invocation->messages, link);
    if (message->work != WORK_NONE) work_abandon(invocation_api(invocation), message->work);
    pool_give(&invocation->call->connection->budget, message);
}

/* The command or step is done, and its responses are queued. */
static void invocation_go_on(struct invocation *invocation)
{
    if (!invocation->streams_responses) {
        call_finish(invocation->call, GRPC_OK, "");
        return;
    }
    if (invocation->has_asked_message) {
        call_consumed(invocation->call, STAILQ_FIRST(&invocation->messages)->request_bytes);
        invocation_drop_message(invocation);
    }
    if (invocation->ahead_count > 0) {
        struct invocation_message *first = STAILQ_FIRST(&invocation->messages);
        invocation->call->work = first->work;
        first->work = WORK_NONE;
        invocation->ahead_count--;
    }
    invocation->retry.until_ns = 0;
    invocation_make_ready(invocation);
}

void invocation_expect(struct call *call, uint32_t work)
{
    if (work != call->work) invocation_fail_pipeline(call);
}

void invocation_applied(struct call *call, const struct reply *outcome)
{
    struct invocation *invocation = call->invocation;
    uint8_t *to;
    if (outcome->error == LOCKSTEP_EREPLIED && outcome->code != 0) {
        invocation_refuse(call, outcome->code, lockstep_text("the first copy was refused; its text is no longer kept"));
    } else if (outcome->error != 0 && invocation->ahead_count > 0) {
        invocation_fail_pipeline(call);
    } else if (outcome->error != 0) {
        invocation_delay(invocation, outcome);
    } else if (outcome->code != 0) {
        invocation_refuse(call, outcome->code, (struct lockstep_bytes){outcome->body, outcome->body_bytes});
    } else if (grpc_outbox_claim(&invocation->responses, &call->connection->budget, outcome->body_bytes, &to) != 0) {
        call_finish(call, GRPC_RESOURCE_EXHAUSTED, "applied, but too many responses wait for this client; read them");
    } else {
        if (outcome->body_bytes > 0) memcpy(to, outcome->body, outcome->body_bytes);
        grpc_outbox_commit(&invocation->responses, outcome->body_bytes);
        call_send(call, &invocation->responses);
        invocation_go_on(invocation);
    }
}

/* SV9: collect a chunk. Nothing is sent before the last chunk, because the machine may start again. */
static void invocation_take_chunk(struct invocation *invocation, const struct reply *answer, struct step_chunk *ret)
{
    struct connection *connection = invocation->call->connection;
    bool is_valid = step_chunk_read(answer->body, answer->body_bytes, ret);
    if (is_valid && ret->offset == 0) {
        grpc_outbox_close(&invocation->responses);
        invocation->chunk_error = connection_has_memory(connection, ret->total_bytes) ? 0 : LOCKSTEP_ENOMEM;
    }
    if (invocation->chunk_error != 0) return;
    if (!is_valid || ret->offset != invocation->responses.bytes ||
        answer->is_partial == (ret->offset + ret->responses.count == ret->total_bytes))
        invocation->chunk_error = LOCKSTEP_EPROTO;
    else
        invocation->chunk_error =
            grpc_outbox_append(&invocation->responses, &connection->budget, ret->responses.at, ret->responses.count);
}

void invocation_chunk_came(struct call *call, const struct reply *answer)
{
    invocation_take_chunk(call->invocation, answer, &(struct step_chunk){0});
}

/* Keep what the next step needs. false = there is no memory. */
static bool invocation_await_step(struct invocation *invocation, const struct step_chunk *last)
{
    struct pool_budget *budget = &invocation->call->connection->budget;
    pool_give(budget, invocation->cursor);
    invocation->cursor = last->cursor.count > 0 ? pool_take(budget, last->cursor.count) : NULL;
    if (invocation->cursor == NULL && last->cursor.count > 0) return false;
    if (invocation->cursor != NULL) memcpy(invocation->cursor, last->cursor.at, last->cursor.count);
    invocation->cursor_bytes = last->cursor.count;
    invocation->origin = last->origin;
    invocation->is_step_due = last->next == STEP_NEXT_AT_ONCE;
    const struct history_cursor events = {.prefix = {last->text.at, last->text.count}, .position = last->position + 1};
    return last->next != STEP_NEXT_AFTER_EVENT || watcher_sleep(invocation->call, events, 0); /* SV7 */
}

void invocation_stepped(struct call *call, const struct reply *answer)
{
    struct invocation *invocation = call->invocation;
    struct step_chunk last;
    if (answer->error != 0) {
        grpc_outbox_close(&invocation->responses);
        invocation_delay(invocation, answer);
        return;
    }
    invocation_take_chunk(invocation, answer, &last);
    if (invocation->chunk_error == LOCKSTEP_ENOMEM) {
        call_finish(call, invocation->streams_responses ? GRPC_UNAVAILABLE : GRPC_RESOURCE_EXHAUSTED,
                    "the response exceeds the memory that is left for this client; read earlier responses, or ask for "
                    "less at a time");
        return;
    }
    if (invocation->chunk_error != 0) {
        call_finish(call, GRPC_INTERNAL, "the machine's process gave a corrupt answer");
        return;
    }
    call_send(call, &invocation->responses);
    invocation->index = answer->index;
    if (last.status != 0 && last.is_refusal) {
        invocation_refuse(call, last.status, last.text);
    } else if (last.status != 0) {
        char text[API_ERROR_TEXT_BYTES_MAX];
        text_printable(text, sizeof text, last.text.at, last.text.count);
        call_finish(call, (unsigned)last.status <= GRPC_UNAUTHENTICATED ? (enum grpc_status)last.status : GRPC_INTERNAL,
                    text);
    } else if (invocation->streams_responses && !invocation_await_step(invocation, &last)) {
        call_finish(call, GRPC_UNAVAILABLE, "this node has no space for the stream; ask another node");
    } else {
        invocation_go_on(invocation);
    }
}

/* --- the call --- */

bool invocation_find(const struct api *api, struct grpc_text path, const struct service_method **ret)
{
    const struct lockstep_bytes bytes = {path.at, path.bytes};
    *ret = service_table_find(node_service(api->node), bytes, false);
    if (*ret != NULL) return true;
    if (path.bytes > LOCKSTEP_METHOD_PATH_BYTES_MAX || service_path_is_reserved(bytes)) return false;
    return node_machine_kind_of(api->node) == NODE_MACHINE_NOT_STARTED || !node_machine_has_caught_up(api->node);
}

enum permission invocation_permission(const struct service_method *method)
{
    if (method == NULL) return PERMISSION_READ | PERMISSION_WRITE;
    return method->kind == LOCKSTEP_METHOD_COMMAND ? PERMISSION_WRITE : PERMISSION_READ;
}

void invocation_open(struct call *call, struct grpc_text path, const struct service_method *method)
{
    struct invocation *invocation = pool_take(&call->connection->budget, sizeof *invocation);
    if (invocation == NULL) {
        call_fail_quota(call, QUOTA_MEMORY);
        return;
    }
    *invocation = (struct invocation){.call = call};
    STAILQ_INIT(&invocation->messages);
    text_printable(invocation->path, sizeof invocation->path, path.at, path.bytes);
    invocation->path_bytes = strlen(invocation->path);
    call->invocation = invocation;
    call->path = invocation->path;
    if (method != NULL) invocation_set_method(invocation, method);
    int rc = admission_check_method(call);
    if (rc != 0)
        call_fail(call, rc, "the request");
    else if (method == NULL)
        invocation_make_ready(invocation);
}

static void invocation_message_came(struct call *call, const uint8_t *bytes, size_t n)
{
    struct invocation *invocation = call->invocation;
    size_t message_bytes = sizeof(struct invocation_message) + invocation->path_bytes + 1 + n;
    struct invocation_message *message = connection_has_memory(call->connection, message_bytes)
                                             ? pool_take(&call->connection->budget, message_bytes)
                                             : NULL;
    if (message == NULL) {
        invocation_fail_memory(invocation);
        return;
    }
    message->request_bytes = n;
    message->work = WORK_NONE;
    memcpy(message->bytes, invocation->path, invocation->path_bytes + 1);
    if (n > 0) memcpy(message->bytes + invocation->path_bytes + 1, bytes, n);
    STAILQ_INSERT_TAIL(&invocation->messages, message, link);
    invocation->message_count++;
    (void)invocation_advance(invocation);
}

static void invocation_may_go_on(struct call *call)
{
    if (call->work == WORK_NONE) invocation_make_ready(call->invocation);
}

static void invocation_review(struct call *call)
{
    if (admission_check_method(call) != 0)
        call_finish(call, GRPC_PERMISSION_DENIED, call->denial != NULL ? call->denial->text : "");
}

static void invocation_end(struct call *call)
{
    struct invocation *invocation = call->invocation;
    if (invocation == NULL) return;
    watcher_end(call);
    while (!STAILQ_EMPTY(&invocation->messages)) invocation_drop_message(invocation);
    grpc_outbox_close(&invocation->responses);
    pool_give(&call->connection->budget, invocation->cursor);
    pool_give(&call->connection->budget, invocation);
}

const struct method method_invocation = {.message = invocation_message_came,
                                         .half_close = invocation_may_go_on,
                                         .writable = invocation_may_go_on,
                                         .end = invocation_end,
                                         .review = invocation_review};
