/* SPDX-License-Identifier: Apache-2.0 */
/* call.c - the lifecycle of a call: deadline, responses and completion. Thread: loop. Owns: the calls.
 *
 * A call is one invocation of an RPC. The router creates the call, and the method's handler ends the call with one
 * of the call_finish(), call_fail() or call_respond() functions. All of them free the struct, so the handler must
 * return without touching the call again. Responses go to the gRPC codec, or else to the call's carrier.
 *
 * Deadlines are kept in a timing wheel: a circular array with one list of calls per tick. Adding and removing a
 * deadline therefore takes constant time.
 *
 * When a call ends early, a query that is still queued in the node is cancelled. Other requests cannot be cancelled,
 * and their answers are dropped. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/api/calls/calls.h"

/* ---- the lifecycle of a call ---- */

/* The timing wheel's slot for a deadline. Deadlines that are API_TICKS_AHEAD_MAX ticks apart share a slot. */
static struct call_list *deadline_wheel_slot(struct api *api, uint64_t deadline_ns)
{
    return &api->calls[deadline_ns / API_TICK_NS % API_TICKS_AHEAD_MAX];
}

/* Convert the client's timeout, which is 0 if the client set none, to a deadline. UINT64_MAX means no deadline. */
static uint64_t deadline_of(const struct api *api, bool unary, uint64_t timeout_ns)
{
    static const uint64_t default_ns = (uint64_t)API_DEADLINE_DEFAULT_MS * API_MS;
    static const uint64_t max_ns = (uint64_t)API_DEADLINE_MAX_MS * API_MS;
    uint64_t now_ns = api_now_ns(api), deadline_ns;

    /* Streams may run forever, but every unary call gets a bounded deadline. */
    if (timeout_ns == 0 && !unary) return UINT64_MAX;
    if (timeout_ns == 0) timeout_ns = default_ns;
    if (unary && timeout_ns > max_ns) timeout_ns = max_ns;
    return __builtin_add_overflow(now_ns, timeout_ns, &deadline_ns) ? UINT64_MAX : deadline_ns;
}

void call_set_timer(struct call *call, uint64_t timer_ns)
{
    if (call->timer_ns != UINT64_MAX) LIST_REMOVE(call, tick_link);
    if (timer_ns != UINT64_MAX) LIST_INSERT_HEAD(deadline_wheel_slot(call_api(call), timer_ns), call, tick_link);
    call->timer_ns = timer_ns;
}

struct call *call_begin(const struct call *first, uint64_t timeout_ns)
{
    struct connection *connection = first->connection;
    const size_t state_bytes = first->method->state_bytes;
    struct call *call = pool_take(&connection->budget, sizeof *call + state_bytes);
    if (call == NULL) return NULL;

    /* The handler's state follows the call in the same allocation. */
    *call = *first;
    call->state = state_bytes > 0 ? memset(call + 1, 0, state_bytes) : NULL;
    call->audit = (struct audit_entry){.connection = connection, .path = call->path, .permission = call->permission};
    call->work = WORK_NONE;

    call->has_default_deadline = call->unary && timeout_ns == 0;
    call->deadline_ns = deadline_of(connection->api, call->unary, timeout_ns);
    call->timer_ns = UINT64_MAX;
    call_set_timer(call, call->deadline_ns);

    connection->api->call_count++;
    if (call->grpc != NULL)
        grpc_call_user_set(call->grpc, call);
    else if (call->batched != NULL)
        call->batched->call = call;
    else
        connection->running_call = call;
    return call;
}

void call_take_request(struct call *call, const uint8_t *bytes, size_t n)
{
    call->asked = call->half_closed = true;
    call->method->message(call, bytes, n);
}

void call_move_deadline(struct call *call, uint64_t deadline_ns)
{
    call->has_default_deadline = false;
    call->deadline_ns = deadline_ns;
    call_set_timer(call, deadline_ns);
}

void call_lift_default_deadline(struct call *call)
{
    if (call->has_default_deadline)
        call_move_deadline(call,
                           call->deadline_ns + (uint64_t)(API_DEADLINE_MAX_MS - API_DEADLINE_DEFAULT_MS) * API_MS);
}

struct key_id call_key(const struct call *call, uint32_t kind)
{
    struct key_id key = call->key;
    if (key.seq != 0 && call->key_is_brief && kind == KIND_ASK) key.session |= LOCKSTEP_KEY_IS_BRIEF;
    return key;
}

uint64_t call_key_date_ms(const struct call *call, uint32_t kind)
{
    return kind != KIND_ASK && kind != KIND_ASK_AS_OPERATOR ? call->key_date_ms : 0;
}

bool call_request_needs_key_date(const struct call *call, uint32_t kind)
{
    return call->key_date_ms != 0 && (kind == KIND_ASK || kind == KIND_ASK_AS_OPERATOR);
}

struct slice call_append_key_date(const struct call *call, char *request, size_t bytes)
{
    const struct pb_ask_request date = {.key_date_ms = call->key_date_ms};
    return slice_between(request, pb_write(request + bytes, &date));
}

void call_enqueue(struct call *call, struct call_queue *queue)
{
    if (call->queue != NULL) TAILQ_REMOVE(call->queue, call, queue_link);
    if (queue != NULL) TAILQ_INSERT_TAIL(queue, call, queue_link);
    call->queue = queue;
}

void calls_retry(struct api *api)
{
    while (!TAILQ_EMPTY(&api->service_calls.delayed))
        call_enqueue(TAILQ_FIRST(&api->service_calls.delayed), &api->service_calls.ready);
    while (!TAILQ_EMPTY(&api->methods.delayed)) call_enqueue(TAILQ_FIRST(&api->methods.delayed), &api->methods.ready);
}

/* Detach an ended call from all queues and counters, and free the call. `status` is only used for the metrics. */
static void call_release(struct call *call, enum grpc_status status)
{
    struct api *api = call->connection->api;
    if (call->counts != NULL) call->counts->ends[status]++;
    if (call->trace != NULL) call_trace_end(call, status);
    if (call->method->end != NULL) call->method->end(call);
    if (call->work != WORK_NONE) work_abandon(api, call->work);
    if (call->rehearsal.state == REHEARSAL_RUNNING) work_abandon(api, call->rehearsal.work);
    call_enqueue(call, NULL);
    if (call->flow != NULL) pacer_leave(&api->pacer, &call->waiter);

    call_set_timer(call, UINT64_MAX);
    api->call_count--;
    if (!call->unary) call->connection->quota->used[QUOTA_STREAMS]--;
    if (call->caller != nullptr) caller_end_call(call);
    call->connection->active_ns = api_now_ns(api);
    connection_touch(call->connection);

    pool_give(&call->connection->budget, call->retry.request);
    pool_give(&call->connection->budget, call->denial);
    pool_give(&call->connection->budget, call);
}

void call_cancel(struct call *call)
{
    audit_outcome(&call->audit, GRPC_CANCELLED, "the call ended before its outcome was known", NULL);
    failures_judge_cancelled(call);
    call_release(call, GRPC_CANCELLED);
}

void call_stop(struct call *call, void *unused)
{
    (void)unused;
    if (turn_is_awaited(call))
        turn_resume(call); /* a stopping node rejects what it cannot admit immediately */
    else if (call->method->stop != NULL)
        call->method->stop(call);
}

/* A call can begin before the node has joined its cluster, so update the id before the codec sends it. */
static void call_update_label(const struct call *call)
{
    if (call->names_cluster) (void)api_cluster_label(call_api(call));
}

void call_finish_with(struct call *call, enum grpc_status status, const char *message, const struct grpc_pair *pairs,
                      size_t pair_count)
{
    struct grpc_pair trailers[GRPC_TRAILERS_MAX];
    size_t count = 0;

    /* The trailer "not-appended" describes only the last attempt, so drop that trailer if an earlier attempt may
     * have been applied. Otherwise the client would consider a retry safe, and could apply the command twice (SV28). */
    for (size_t i = 0; i < pair_count; i++)
        if (!call->may_be_applied || !slice_equals(pairs[i].value, slice_of("not-appended")))
            trailers[count++] = pairs[i];

    /* The client of a dated key corrects its clock by this trailer. */
    char time[24];
    const uint64_t time_ms =
        call->key_date_ms != 0 ? node_key_time_ms(call_api(call)->node, call->key_date_ms, status == GRPC_OUT_OF_RANGE)
                               : 0;
    if (time_ms != 0 && count < GRPC_TRAILERS_MAX) {
        snprintf(time, sizeof time, "%" PRIu64, time_ms);
        trailers[count++] = (struct grpc_pair){slice_of("lockstep-time"), slice_of(time)};
    }

    audit_outcome(&call->audit, status, message, NULL);
    failures_judge(call, status, message, pairs, pair_count);
    call_update_label(call);
    if (call->grpc != NULL)
        grpc_call_finish(call->grpc, status, slice_of(message), trailers, count);
    else
        call->carrier->finish(call, status, message, trailers, count);
    call_release(call, status);
}

uint64_t call_left_ns(const struct call *call, unsigned answer_ms)
{
    uint64_t now_ns = api_now_ns(call->connection->api), answer_ns = (uint64_t)answer_ms * API_MS;
    if (call->deadline_ns <= now_ns + 1) return 1; /* the call ends with the next tick */
    uint64_t left_ns = call->deadline_ns - now_ns;
    return left_ns > 2 * answer_ns ? left_ns - answer_ns : left_ns / 2;
}

void call_finish(struct call *call, enum grpc_status status, const char *message)
{
    call_finish_with(call, status, message, NULL, 0);
}

const void *call_request(struct call *call, const ProtobufCMessageDescriptor *type, const uint8_t *bytes, size_t n)
{
    struct arena *arena = &call->connection->api->unpack;
    arena_reset(arena);
    const ProtobufCMessage *request = unpack(arena, type, bytes, n);
    if (request != NULL && audit_request(&call->audit, request)) return request;

    /* A valid request is also rejected if the audit line cannot be queued, because no operator call may run
     * unrecorded (F7). */
    if (request == NULL)
        call_fail(call, LOCKSTEP_EINVAL, "the request");
    else
        call_fail_full(call, "the audit log has no space for this call; try again, and check the node's disk");
    return NULL;
}

uint8_t *call_claim(struct call *call, size_t bytes)
{
    uint8_t *to;
    if (grpc_call_claim(call->grpc, bytes, &to) == 0) return to;
    call_finish(call, GRPC_RESOURCE_EXHAUSTED, "too many answers wait on this connection; read them");
    return NULL;
}

void call_respond(struct call *call, const ProtobufCMessage *response)
{
    audit_outcome(&call->audit, GRPC_OK, "", response);
    uint8_t *to = call_claim(call, protobuf_c_message_get_packed_size(response));
    if (to == NULL) return;
    grpc_call_commit(call->grpc, protobuf_c_message_pack(response, to));
    call_finish(call, GRPC_OK, "");
}

void call_answer(struct call *call, const uint8_t *bytes, size_t n)
{
    if (grpc_call_reply(call->grpc, bytes, n) == 0)
        call_finish(call, GRPC_OK, "");
    else
        call_finish(call, GRPC_RESOURCE_EXHAUSTED, "too many answers wait on this connection; read them");
}

static int call_put_to_carrier(struct call *call, const struct pb_type *type, const void *response)
{
    struct grpc_outbox outbox = {0};
    uint8_t *to;
    if (call_is_full(call)) return LOCKSTEP_EFULL;

    int rc = grpc_outbox_claim(&outbox, &call->connection->answers, pb_bytes_as(type, response), &to);
    if (rc != 0) return rc;

    grpc_outbox_commit(&outbox, (size_t)(pb_write_as(type, to, response) - (char *)to));
    call_send(call, &outbox);
    return 0;
}

int call_put_as(struct call *call, const struct pb_type *type, const void *response)
{
    if (call->grpc == NULL) return call_put_to_carrier(call, type, response);

    uint8_t *to;
    int rc = grpc_call_claim(call->grpc, pb_bytes_as(type, response), &to);
    if (rc == 0) grpc_call_commit(call->grpc, (size_t)(pb_write_as(type, to, response) - (char *)to));
    return rc;
}

void call_send(struct call *call, struct grpc_outbox *responses)
{
    if (responses->bytes == 0 && call->unary) return;

    call_update_label(call);
    if (call->grpc != NULL)
        grpc_call_send(call->grpc, responses);
    else
        call->carrier->send(call, responses);
    connection_touch(call->connection);
}

bool call_reply(struct call *call, struct slice response)
{
    struct grpc_outbox outbox = {0};
    uint8_t *to;

    if (call->grpc != NULL && grpc_call_reply(call->grpc, (const uint8_t *)response.data, response.size) == 0) {
        connection_touch(call->connection);
        return true;
    }

    /* For a carrier, or if the codec has no space, buffer the response in the connection's budget for answers. */
    if (grpc_outbox_claim(&outbox, &call->connection->answers, response.size, &to) != 0) return false;
    memcpy(to, response.data, response.size);
    grpc_outbox_commit(&outbox, response.size);
    call_send(call, &outbox);
    return true;
}

bool call_is_full(struct call *call)
{
    return call->grpc != NULL ? grpc_call_is_full(call->grpc) : call->carrier->is_full(call);
}

void call_consumed(struct call *call, size_t bytes)
{
    if (call->grpc != NULL) grpc_call_consumed(call->grpc, bytes);
}

enum pb_durability api_durability(const struct api *api)
{
    static_assert(DURABILITY_LEVEL_FSYNC == 1 && DURABILITY_LEVEL_OS == 2, "as in the API");
    return (enum pb_durability)node_options_of(api->node)->level;
}

const char *api_durability_name(const struct api *api)
{
    return node_options_of(api->node)->level == DURABILITY_LEVEL_OS ? "os" : "fsync";
}

const struct grpc_pair *api_cluster_label(struct api *api)
{
    const uint64_t id = node_cluster_id(api->node);
    if (id == api->cluster.id) return &api->cluster.label;

    const uint64_t big_endian_id = __builtin_bswap64(id);
    (void)text_write_hex(api->cluster.text, &big_endian_id, sizeof big_endian_id);

    const struct slice value = {api->cluster.text, id != 0 ? sizeof api->cluster.text : 0};
    api->cluster.label = (struct grpc_pair){slice_of("lockstep-cluster-id"), value};
    api->cluster.id = id;
    return &api->cluster.label;
}

enum id_match api_cluster_match(const struct api *api, struct slice text)
{
    uint64_t big_endian_id;
    if (text.size != 2 * sizeof big_endian_id || !text_parse_hex(text.data, text.size, (uint8_t *)&big_endian_id))
        return ID_MALFORMED;

    /* A node that has not joined a cluster has the id 0, which must match nothing. */
    const uint64_t id = __builtin_bswap64(big_endian_id);
    return id != 0 && id == node_cluster_id(api->node) ? ID_SAME : ID_OTHER;
}

char *response_text(const char *text)
{
    return (char *)(uintptr_t)text;
}

/* ---- deadlines ---- */

/* End a call whose deadline has passed. The node may still apply the command of a complete request: its outcome is
 * unknown. */
static void call_deadline_passed(struct call *call)
{
    if (call->method->expire != NULL && call->method->expire(call)) return;
    if (call->asked)
        call_finish_with(call, GRPC_DEADLINE_EXCEEDED, "the deadline passed before the outcome was known", NULL, 0);
    else
        call_finish_with(call, GRPC_DEADLINE_EXCEEDED, "the deadline passed before the request was complete",
                         &call_not_appended, call->unary ? 1 : 0);
}

/* A call that has waited too long for its turn is rejected while its client still listens. */
static void call_timer_fired(struct call *call)
{
    if (turn_is_awaited(call))
        turn_time_out(call);
    else
        call_deadline_passed(call);
}

void calls_expire(struct api *api, uint64_t now_ns)
{
    struct call *next;
    uint64_t now = now_ns / API_TICK_NS;

    /* After a long pause, one full turn of the wheel visits every call. */
    if (now - api->ticked > API_TICKS_AHEAD_MAX) api->ticked = now - API_TICKS_AHEAD_MAX;

    /* Start with the tick checked last, because part of that tick was still in the future. */
    for (uint64_t tick = api->ticked; tick <= now; tick++)
        for (struct call *call = LIST_FIRST(deadline_wheel_slot(api, tick * API_TICK_NS)); call != NULL; call = next) {
            next = LIST_NEXT(call, tick_link);

            /* The slot also holds calls that expire in a later turn of the wheel. */
            if (call->timer_ns <= now_ns) call_timer_fired(call);
        }
    api->ticked = now;
}
