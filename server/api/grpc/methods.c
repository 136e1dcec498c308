/* SPDX-License-Identifier: Apache-2.0 */
/* methods.c - calls for entities, jobs and shards (proto/api/methods.h). Thread: loop. Owns: a copy of each call's
 * request.
 *
 *                  ┌─> this shard's node ─┐      a redirect; no leader yet (SV4) ──> ask again
 *   request ─> ask ┤                      ├─ answer ─ a pending reply; no job ─────> ask again after an event
 *                  └─> forward.h ─────────┘      anything else ────────────────────> the response, or an Error
 *
 * The state machine's reply is already the encoded response. The node's callbacks must not submit new requests, so they
 * only queue the call for method_calls_serve(). A Query for KIND_AWAIT_REPLY also waits here.
 * Rules in ../README.md: SV17 applied-stays-applied; SV18 any-shard.
 *
 * Most calls end after one request. Two kinds may have to wait, and hold no slot in the node while they sleep:
 *
 * An entity can defer its reply to a command. The call then replaces the stored request by an AwaitReply query,
 * sleeps until the reply's event, and runs the query. From then on the command is known to be applied, and no error
 * may suggest otherwise.
 *
 * Take leases jobs from a queue, and waits if there are none. Each attempt has two steps: a query checks whether any
 * jobs are waiting, and only then is the Take command proposed. With sharding, a round makes this attempt on one
 * shard after another. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/api/grpc/handlers.h"

enum {
    /* Limits the calls resumed per iteration, and the woken calls with a request in the node, so that a flood of
     * wake-ups leaves capacity for new requests. */
    METHODS_ASKING_MAX = 256,
    WAIT_CHECK_MS = 10000,  /* polling interval if no event arrives */
    WAIT_FAILING_MS = 5000, /* how long a waiting call tolerates errors; longer than an election */
    WAIT_STALENESS_MS = 2000,
    FORWARD_DEADLINE_MS = 10000,
    TAKE_CHECK_MS = 1000,  /* interval between rounds over the shards, and timeout for checking one shard */
    TAKE_ANSWER_MS = 1000, /* an unsuccessful Take returns at most this long before the deadline */
};

struct method_call {
    enum pb_kind kind; /* KIND_AWAIT_REPLY once the reply is pending */
    struct slice request;
    char *memory;                     /* of the request */
    char key[KEY_TEXT_BYTES_MAX + 1]; /* the idempotency key as text, for forwarding */
    struct forwarder *forwarder;      /* NULL until the call is first forwarded */
    struct forward *forward;          /* the request in flight to another shard, or NULL */
    bool is_redirected;               /* this shard has answered MOVED, although the node expected to own the bucket */
    bool is_waiting;                  /* the call has begun to wait for a reply or a job, and counts as a stream */
    bool is_repeated;                 /* the answer was replayed for the idempotency key */
    uint64_t woken_at_ns;             /* errors are tolerated for WAIT_FAILING_MS from this time */
    raft_index index;                 /* min_index for queries: older states do not know the awaited reply */
    uint64_t cluster_id;              /* the cluster to which `index` belongs */

    /* Take first checks the queue with a query, so that idle workers add nothing to the log. */
    struct {
        bool sees_jobs;            /* the next request is the Take command, not the check */
        bool has_seen_queue;       /* at least one shard has answered */
        bool is_late;              /* too close to the deadline to keep waiting */
        uint32_t nth, shards_left; /* position in the current round over the shards */
        uint64_t next_round_at_ns; /* the next round begins at this time at the latest */
        uint64_t events;           /* count of queue events; a change starts the next round early */
        uint64_t deadline_ns;      /* the client's */
    } take;
};

/* Replace the stored request, which later attempts repeat. Returns false if out of memory. */
static bool method_call_keep_request(struct call *call, enum pb_kind kind, struct slice request)
{
    struct method_call *m = call->method_call;
    char *memory = pool_take(&call->connection->budget, request.size + ASK_DATE_BYTES_MAX);
    if (memory == NULL) return false;

    m->request = (struct slice){memcpy(memory, request.data, request.size), request.size};
    pool_give(&call->connection->budget, m->memory);
    m->memory = memory;
    m->kind = kind;
    return true;
}

/* The idempotency key to propose the command with, or zero for none. Job methods ignore the client's key: they are
 * safe to repeat, and a retried Take must look for new jobs instead of replaying an empty result. */
static struct key_id method_call_key(const struct call *call)
{
    const enum pb_kind kind = call->method_call->kind;
    return kind != KIND_ASK && pb_method_of(kind)->is_routed ? (struct key_id){0, 0} : call_key(call, kind);
}

/* Whether this node may forward the call to another shard. Callers of the raw Query RPC follow redirects themselves,
 * and a request that another node has forwarded must not make a second hop (SV18). */
static bool method_call_may_forward(const struct call *call)
{
    return pb_method_of(call->method_call->kind)->is_routed && call->method != &method_query &&
           !call->connection->pass.works_for;
}

/* --- the end of the call --- */

/* Map a rejection code of the runtime to a gRPC status. The application's own codes become FAILED_PRECONDITION. */
static enum grpc_status method_status_of(int32_t code)
{
    switch (code) {
    case LOCKSTEP_MALFORMED:
    case LOCKSTEP_KEY_REUSED: return GRPC_INVALID_ARGUMENT;
    case LOCKSTEP_ABSENT:
    case LOCKSTEP_NO_SUCH_NAME: return GRPC_NOT_FOUND;
    case LOCKSTEP_TOO_MANY:
    case LOCKSTEP_OVER_QUOTA: return GRPC_RESOURCE_EXHAUSTED;
    case LOCKSTEP_FAULTED:
    case LOCKSTEP_BAD_SIZE:
    case LOCKSTEP_READ_ONLY: return GRPC_INTERNAL;
    case LOCKSTEP_INTERNAL: return GRPC_PERMISSION_DENIED;
    case LOCKSTEP_NO_REPLY: return GRPC_UNKNOWN;
    case LOCKSTEP_ENDED: return GRPC_ABORTED;
    case LOCKSTEP_FENCED: return GRPC_UNAVAILABLE;
    case LOCKSTEP_NO_METHOD: return GRPC_UNIMPLEMENTED;
    default: return GRPC_FAILED_PRECONDITION;
    }
}

/* End the call with an Error. The text becomes the status message, and the other fields go into trailers. */
static void call_finish_with_error(struct call *call, enum grpc_status status, struct pb_error error, bool is_repeated)
{
    enum { FIELDS_BYTES_MAX = 264 }; /* more than any address needs */
    char text[API_ERROR_TEXT_BYTES_MAX], code[16], fields[FIELDS_BYTES_MAX], encoded[FIELDS_BYTES_MAX / 3 * 4];
    const bool is_pending = error.code == LOCKSTEP_PENDING;
    const bool is_refusal = error.code < LOCKSTEP_PENDING || error.code > LOCKSTEP_ENDED;

    const bool needs_new_key = is_repeated && is_refusal && !call->key_is_brief;
    text_format(text, sizeof text, "%s%.*s", needs_new_key ? CALL_REPEATED_REFUSAL : "", SLICE_WHOLE(error.message));

    /* Trailers must be small, so omit the fields of unbounded size. */
    error.message = error.moved.request = slice_of("");
    const size_t bytes = pb_bytes(&error) <= sizeof fields ? (size_t)(pb_write(fields, &error) - fields) : 0;
    struct grpc_pair pairs[4] = {
        {slice_of("lockstep-code"), {code, (size_t)sprintf(code, "%" PRIu32, error.code)}},
        {slice_of("lockstep-error-bin"), {encoded, (size_t)(text_write_base64(encoded, fields, bytes) - encoded)}}};
    size_t count = 2;
    if (is_pending || is_refusal)
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-outcome"), slice_of(is_pending ? "pending" : "refused")};
    if (is_repeated) pairs[count++] = call_repeated;

    call_finish_with(call, status, text, pairs, count);
}

void call_refuse_as_machine(struct call *call, const struct reply *reply)
{
    call_finish_with_error(call, method_status_of(reply->code), pb_error_of(reply->code, reply_body(reply)),
                           reply->is_repeated);
}

/* End the call with the state machine's reply, which is either the response or a rejection. */
static void method_call_respond(struct call *call, struct reply reply)
{
    reply.is_repeated |= call->method_call->is_repeated;
    if (call->method == &method_query)
        query_respond(call, &reply);
    else if (reply.code != 0)
        call_refuse_as_machine(call, &reply);
    else if (call_reply(call, reply_body(&reply)))
        call_finish_with(call, GRPC_OK, "", &call_repeated, reply.is_repeated ? 1 : 0);
    else
        call_finish(call, GRPC_UNAVAILABLE, "the call has run, but this client has used up its memory");
}

void method_call_give_up(struct call *call, enum grpc_status status, const char *why)
{
    const struct method_call *m = call->method_call;
    struct pb_error error = {.code = LOCKSTEP_PENDING};
    char text[GRPC_STATUS_MESSAGE_BYTES_MAX];

    if (m->kind != KIND_AWAIT_REPLY) {
        /* A request that is still in flight may yet be appended. */
        const bool is_in_flight = m->forward != NULL || call->work != WORK_NONE;
        call_finish_with(call, status, why, &call_not_appended, is_in_flight ? 0 : 1);
        return;
    }

    /* Tell the client how to fetch the reply later (SV17). */
    (void)pb_read(m->request, &error.pending);
    snprintf(text, sizeof text, "the command was applied, but has no reply yet, and %s", why);
    error.message = slice_of(text);
    call_finish_with_error(call, status, error, false);
}

/* A client of a waiting call resumes it only after UNAVAILABLE. */
static void method_call_give_up_at_limit(struct call *call, const char *why)
{
    call->has_met_limit = true;
    method_call_give_up(call, GRPC_UNAVAILABLE, why);
}

/* Handle an error from the node: retry soon, or end the call. */
static void method_call_failed(struct call *call, const struct reply *reply)
{
    struct method_call *m = call->method_call;
    struct api *api = call_api(call);
    const bool is_query = pb_method_of(m->kind)->is_query || (m->kind == KIND_TAKE && !m->take.sees_jobs);

    if (!m->is_waiting || call->is_overloaded) {
        if (!retry_later(call, reply, &api->methods.delayed))
            call_fail_reply(call, reply, is_query ? "the query" : "the command");
        return;
    }

    /* A waiting call may be minutes old, so errors are tolerated for a period that starts at the last wake-up. This
     * lets the call survive an election. */
    call->may_be_applied |= reply->error == LOCKSTEP_EUNKNOWN;
    if (reply->error == LOCKSTEP_ENOTFOUND) /* NOT_FOUND would make a client send the command again in a new session */
        call_finish(call, GRPC_UNAVAILABLE,
                    "the cluster was restored or recovered while the reply was pending; the outcome is unknown");
    else if (!api->stopping && api_now_ns(api) - m->woken_at_ns < (uint64_t)WAIT_FAILING_MS * API_MS)
        call_enqueue(call, &api->methods.delayed);
    else if (api->stopping)
        method_call_give_up(call, GRPC_UNAVAILABLE, "this node is stopping");
    else if (reply->error == LOCKSTEP_EFULL)
        method_call_give_up_at_limit(call, "this node is full");
    else
        method_call_give_up(call, GRPC_UNAVAILABLE, "this node has no leader or no working state machine");
}

/* --- waiting --- */

/* Mark the call as waiting. Returns false if the call has ended. */
static bool method_call_begin_to_wait(struct call *call)
{
    struct connection *connection = call->connection;
    if (call->method_call->is_waiting) return true;

    call->method_call->is_waiting = true;
    connection->api->methods.waiting++;
    connection_touch(connection); /* a client of HTTP/1.1 may have closed its side already */

    /* A waiting call is long-lived, and so counts as a stream. method_call_end() undoes this, even on failure. */
    if (connection_count_stream(connection)) return true;
    method_call_give_up_at_limit(call, quota_refusal(connection->api, connection->quota, QUOTA_STREAMS).text);
    return false;
}

/* Stop sleeping, and queue the call so that method_call_resume() submits the next request. */
static void method_call_wake(struct call *call)
{
    watcher_end(call);
    call->method_call->woken_at_ns = api_now_ns(call_api(call));
    call_enqueue(call, &call_api(call)->methods.ready);
}

/* Sleep until the event occurs. The watch starts right after the position of the last answer, so an event that has
 * occurred since then is not lost. */
static void method_call_sleep(struct call *call, const char *event, log_position position)
{
    const struct history_cursor cursor = {
        .exact = true, .prefix = {(const uint8_t *)event, strlen(event)}, .position = position + 1};
    if (!method_call_begin_to_wait(call)) return;

    if (call_api(call)->stopping)
        method_call_give_up(call, GRPC_UNAVAILABLE, "this node is stopping");
    else if (!watcher_sleep(call, cursor, (struct lockstep_bytes){0}, WAIT_CHECK_MS, method_call_wake))
        method_call_give_up(call, GRPC_UNAVAILABLE, "this node has no space for another waiting call");
}

/* The entity has deferred the reply, so turn the call into an AwaitReply. `is_local`: this shard has
 * answered. */
static void method_call_await_reply(struct call *call, const struct reply *answer, bool is_local)
{
    struct method_call *m = call->method_call;
    const struct pb_pending_reply pending = pb_error_of(answer->code, reply_body(answer)).pending;
    char request[512], event[sizeof EVENT_REPLY + 20];

    call->may_be_applied = true;
    m->is_repeated |= answer->is_repeated;

    /* An index from another shard is meaningless here. */
    m->index = is_local ? MAX(m->index, answer->index) : 0;
    m->cluster_id = node_cluster_id(call_api(call)->node);
    sprintf(event, EVENT_REPLY "%" PRIu64, pending.number);
    call_lift_default_deadline(call);

    /* A local call sleeps until the reply's event. A forwarded call asks again, and then waits on the owning shard.
     * A replayed answer also needs the query first: the entity may have replied before its bucket moved here, and
     * then the event has occurred on another shard. */
    const bool expects_event = is_local && !answer->is_repeated;

    if (pb_bytes(&pending) > sizeof request ||
        !method_call_keep_request(call, KIND_AWAIT_REPLY, slice_between(request, pb_write(request, &pending))))
        call_finish(call, GRPC_UNAVAILABLE, "the command was applied, but this client has used up its memory");
    else if (!call->may_wait)
        method_call_give_up(call, GRPC_DEADLINE_EXCEEDED, "the call has asked not to wait");
    else if (expects_event)
        method_call_sleep(call, event, answer->position);
    else if (method_call_begin_to_wait(call))
        method_call_wake(call);
}

/* --- taking jobs --- */

static struct slice take_queue(const struct method_call *m)
{
    return target_of_request(KIND_TAKE, m->request).name;
}

/* The current shard has no job, or has failed. Try the next shard, wait, or respond. `position` is used only for a
 * local Take. */
static void take_found_nothing(struct call *call, log_position position)
{
    struct method_call *m = call->method_call;
    char event[sizeof EVENT_QUEUE + LOCKSTEP_WORD_BYTES];
    snprintf(event, sizeof event, EVENT_QUEUE "%.*s", SLICE_SHOWN(take_queue(m)));

    m->take.sees_jobs = false;
    m->take.nth++;
    if (m->take.shards_left > 0) m->take.shards_left--;

    /* Finish the round before waiting. A local Take can then sleep on the queue's event. A sharded Take goes to the
     * delayed queue, and take_choose_shard() decides when the next round starts. */
    if (m->take.shards_left > 0)
        method_call_wake(call);
    else if (!m->take.has_seen_queue)
        method_call_give_up(call, GRPC_UNAVAILABLE, "no shard answers; see `lockstep shard list`");
    else if (!call->may_wait || m->take.is_late)
        method_call_respond(call, (struct reply){0});
    else if (m->forwarder == NULL)
        method_call_sleep(call, event, position);
    else if (method_call_begin_to_wait(call))
        call_enqueue(call, &call_api(call)->methods.delayed);
}

/* Handle the answer to either step of a Take: the check of the queue, or the command. */
static void take_answered(struct call *call, const struct reply *answer)
{
    struct method_call *m = call->method_call;
    struct pb_queue queue;
    const bool was_check = !m->take.sees_jobs;
    m->take.has_seen_queue = true;
    m->take.sees_jobs = was_check && pb_read(reply_body(answer), &queue) && queue.waiting > 0;
    if (!was_check && m->forwarder == NULL) m->index = answer->index;

    /* The command returns no jobs if another worker leased them after our check. Check the queue again in that case,
     * because the query's answer provides the position from which to watch for new jobs. */
    const bool checks_again = !was_check && m->forwarder == NULL && call->may_wait && !m->take.is_late;
    if (!was_check && answer->body_bytes > 0)
        method_call_respond(call, *answer);
    else if (m->take.sees_jobs || checks_again)
        method_call_wake(call);
    else
        take_found_nothing(call, answer->position);
}

/* The client for the next shard to ask. Returns NULL if the call has been queued or has ended. */
static struct lockstep_client *take_choose_shard(struct call *call, struct lockstep_client *root)
{
    struct method_call *m = call->method_call;
    struct api *api = call_api(call);
    const struct shard_map *map = client_refresh_map(root);
    uint32_t count = 0, number;

    /* After a restore, this shard's map cannot be used until the shard has rejoined (SH14). */
    if (client_map_is_refused(root)) {
        method_call_give_up(call, GRPC_UNAVAILABLE,
                            "this shard was restored or recovered, and waits for `lockstep shard rejoin` to end");
        return NULL;
    }

    /* The C client has not fetched the current map yet. */
    if (map == NULL || map->last < node_shards(api->node)) {
        method_call_failed(call, &(struct reply){.error = LOCKSTEP_EUNAVAILABLE});
        return NULL;
    }

    for (number = 1; number <= map->last; number++)
        if (shard_map_has(map, number)) count++;

    /* Start a new round when a job has arrived, or when the polling interval has passed. */
    if (m->take.shards_left == 0) {
        const uint64_t events = m->is_waiting ? forwarder_queue_events(m->forwarder, take_queue(m)) : UINT64_MAX;
        if (events == m->take.events && api_now_ns(api) < m->take.next_round_at_ns) {
            call_enqueue(call, &api->methods.delayed);
            return NULL;
        }

        m->take.events = events;
        m->take.next_round_at_ns = api_now_ns(api) + (uint64_t)TAKE_CHECK_MS * API_MS;
        m->take.shards_left = count;
        m->take.nth = api->methods.take_turn++; /* rotate the first shard, so that no shard starves */
    }

    m->take.nth %= MAX(count, 1);
    struct lockstep_client *client = lockstep_client_shard(root, m->take.nth, &number);

    /* Skip a shard that failed recently, or every round would wait for a timeout there. */
    const uint64_t outage_ns = api->methods.outage_ns[m->take.nth];
    const bool is_avoided = outage_ns != 0 && api_now_ns(api) < outage_ns + (uint64_t)WAIT_FAILING_MS * API_MS;
    if (client != NULL && (m->take.sees_jobs || !is_avoided)) return client;
    take_found_nothing(call, 0);
    return NULL;
}

/* --- answers --- */

/* Decide how the call continues after the state machine has answered. `is_local` is false if the answer came from
 * another shard. */
static void method_call_handle_answer(struct call *call, const struct reply *answer, bool is_local)
{
    struct method_call *m = call->method_call;
    if (answer->code == LOCKSTEP_PENDING) {
        method_call_await_reply(call, answer, is_local);
    } else if (answer->code == LOCKSTEP_MOVED && is_local && method_call_may_forward(call)) {
        /* The bucket has left this shard since the request was routed. Ask again through a forwarder. */
        m->is_redirected = true;
        method_call_wake(call);
    } else if (answer->code >= LOCKSTEP_MOVED && call->may_be_applied && m->kind == KIND_AWAIT_REPLY &&
               call->method != &method_query) {
        /* Passing this rejection on would wrongly tell the client that the command was not applied (SV17). */
        method_call_give_up(call, GRPC_UNAVAILABLE, "its shard is fenced");
    } else if (answer->code == 0 && m->kind == KIND_TAKE) {
        take_answered(call, answer);
    } else {
        method_call_respond(call, *answer);
    }
}

void method_call_answered(struct call *call, const struct reply *answer)
{
    struct reply rejection;
    if (call_recall_rejection(call, answer, &rejection)) answer = &rejection;

    if (call->method_call->is_waiting) call_api(call)->methods.asking--;

    if (answer->error != 0)
        method_call_failed(call, answer);
    else if (answer->is_provisional)
        call_fail_provisionally(call, answer);
    else
        method_call_handle_answer(call, answer, true);
}

/* Handle the result of a request that was forwarded to another shard. */
static void method_call_forwarded(struct call *call, const struct lockstep_result *result)
{
    struct method_call *m = call->method_call;
    const bool is_outage = forward_met_outage(result);

    if (m->kind == KIND_TAKE && is_outage) { /* a shard that does not answer must not hold up the jobs of others */
        call->may_be_applied |= result->fate == LOCKSTEP_UNKNOWN;
        take_found_nothing(call, 0);
    } else if (result->error == 0 || result->code == LOCKSTEP_PENDING) {
        method_call_handle_answer(call,
                                  &(struct reply){.code = result->code,
                                                  .body = result->reply,
                                                  .body_bytes = result->reply_bytes,
                                                  .is_repeated = result->repeated && method_call_key(call).seq != 0},
                                  false);
    } else if (m->kind == KIND_AWAIT_REPLY && is_outage) {
        method_call_give_up(call, GRPC_UNAVAILABLE, "its shard does not answer");
    } else {
        call_fail_forwarded(call, result);
    }
}

/* --- asking --- */

/* Send the request to another shard. Returns an error for the caller to handle, or 0, in which case the call may
 * have ended. */
static int method_call_forward(struct call *call, struct method_request request)
{
    struct method_call *m = call->method_call;
    char why[API_ERROR_TEXT_BYTES_MAX];

    if (m->forwarder == NULL) m->forwarder = forwarder_hold(call, false, why);
    if (m->forwarder == NULL) {
        method_call_give_up(call, GRPC_UNAVAILABLE, why);
        return 0;
    }

    struct lockstep_client *client = forwarder_client(m->forwarder);
    if (m->kind == KIND_TAKE) client = take_choose_shard(call, client);
    if (client == NULL) return 0;

    /* Choose which deadline expires first. A waiting call must expire before the forwarded request, so that the
     * timeout is not mistaken for an outage of the shard. For any other call, the request must expire first, because
     * only the request's result tells whether the command was appended. */
    const uint64_t left_ms = m->is_waiting ? call_left_ns(call, 0) / API_MS + 4 * API_TICK_MS
                                           : call_left_ns(call, 2 * API_TICK_MS) / API_MS + 1;
    if (request.kind == KIND_GET_QUEUE)
        request.deadline_ms = TAKE_CHECK_MS;
    else if (m->kind == KIND_TAKE)
        request.deadline_ms = FORWARD_DEADLINE_MS;
    else
        request.deadline_ms = (uint32_t)MIN(left_ms, FORWARD_DEADLINE_MS);

    /* FORWARD_DEADLINE_MS limits only the search for a serving node. A request that is merely slow gets the call's
     * whole remaining time. Otherwise the client would see a timeout, and submit the slow request again. */
    if (request.kind != KIND_GET_QUEUE && request.kind != KIND_AWAIT_REPLY) request.deadline_ms_max = (uint32_t)left_ms;

    request.idempotency_key = call->key.seq != 0 && m->kind == KIND_ASK ? m->key : NULL;
    request.key_is_brief = call->key_is_brief;
    request.leaves_reply = !m->is_waiting;
    uint64_t *outage_ns = m->kind == KIND_TAKE ? &call_api(call)->methods.outage_ns[m->take.nth] : NULL;
    return forward_begin(call, m->forwarder, client, &request, method_call_forwarded, outage_ns, &m->forward);
}

/* The request as it goes into the log. An Ask with a dated key gets the date as a last field. */
static struct slice method_call_payload(const struct call *call, struct method_request request)
{
    const struct method_call *m = call->method_call;
    if (!call_request_needs_key_date(call, request.kind)) return request.bytes;

    lk_assert(request.bytes.data == m->memory);
    return call_append_key_date(call, m->memory, request.bytes.size);
}

/* Submit the request to this node. Returns like method_call_forward(). */
static int method_call_ask_node(struct call *call, struct method_request request)
{
    struct method_call *m = call->method_call;
    struct api *api = call_api(call);
    const bool is_query = pb_method_of(request.kind)->is_query;
    const enum work_kind kind = is_query ? WORK_QUERY : WORK_COMMAND;

    const struct key_id key = method_call_key(call);
    request.bytes = method_call_payload(call, request);
    const struct node_command command = {.kind = (uint16_t)request.kind,
                                         .session = key.session,
                                         .seq = key.seq,
                                         .key_date_ms = key.seq != 0 ? call_key_date_ms(call, request.kind) : 0,
                                         .shared_key = key.seq != 0 ? call->shared_key : key,
                                         .is_traced = call->may_retry && key.seq == 0,
                                         .timeout_ns = call_left_ns(call, 0),
                                         .client = quota_name(call->connection->quota),
                                         .payload = (const uint8_t *)request.bytes.data,
                                         .payload_bytes = (uint32_t)request.bytes.size};

    int rc = !is_query && turn_is_needed(request.kind) ? turn_ask(call, false) : 0;
    if (rc == 0 && !is_query) rc = rehearsal_ask(call, &command, false);
    if (rc != 0) return rc == TURN_LATER ? 0 : rc;

    /* On failure, work_admit() ends the call and frees `m`. A waiting call is retried instead. */
    const bool is_waiting = m->is_waiting;
    uint32_t work = is_waiting ? work_try(call, kind, request.bytes.size) : work_admit(call, kind, request.bytes.size);
    if (work == WORK_NONE) return is_waiting ? LOCKSTEP_EFULL : 0;

    /* Polls may read stale state, because a later change wakes the call again. Other queries are follower reads, so
     * that their responses need not travel between nodes. */
    const bool may_be_stale = is_waiting || request.kind != m->kind;
    const struct node_query query = {.kind = command.kind,
                                     .client = command.client,
                                     .caller = call->connection->quota->caller,
                                     .consistency = may_be_stale ? NODE_BOUNDED_STALE : NODE_FOLLOWER,
                                     .min_index = m->index,
                                     .cluster_id = m->cluster_id,
                                     .max_staleness_ns = (uint64_t)WAIT_STALENESS_MS * API_MS,
                                     .timeout_ns = may_be_stale ? (uint64_t)WAIT_FAILING_MS * API_MS
                                                                : call_left_ns(call, API_TICK_MS),
                                     .query = command.payload,
                                     .query_bytes = command.payload_bytes,
                                     .ret_place = &api->works[work].place};

    rc = is_query ? node_query(api->node, &query, true, work) : node_propose(api->node, &command, true, work);
    if (work_await(call, work, rc) && m->is_waiting) api->methods.asking++;
    return rc;
}

/* Whether to forward the request. Routing first keeps other shards' commands out of this shard's log (SV18). */
static bool method_call_needs_forwarding(const struct call *call)
{
    const struct method_call *m = call->method_call;
    const struct node *node = call_api(call)->node;
    if (!method_call_may_forward(call)) return false;
    if (m->is_redirected || m->forwarder != NULL) return true;
    if (node_shards(node) == 0) return false;

    /* List and Take have no bucket, and involve all shards. */
    const uint32_t bucket = target_of_request(m->kind, m->request).bucket;
    return bucket != BUCKET_NONE ? node_bucket_served_epoch(node, bucket) == 0
                                 : m->kind == KIND_LIST || m->kind == KIND_TAKE;
}

/* Submit the stored request to this node or to another shard. Every attempt starts here. May end the call. */
void method_call_resume(struct call *call)
{
    struct method_call *m = call->method_call;
    struct method_request request = {.kind = m->kind, .bytes = m->request};
    const bool needs_forwarding = method_call_needs_forwarding(call);
    char look[LOCKSTEP_WORD_BYTES + 8];

    /* Take skips the check if it is local and does not wait, or if the queue name would not fit into `look`. */
    if (m->kind == KIND_TAKE && (take_queue(m).size >= LOCKSTEP_WORD_BYTES || (!call->may_wait && !needs_forwarding)))
        m->take.sees_jobs = true;
    if (m->kind == KIND_TAKE && !m->take.sees_jobs)
        request = (struct method_request){
            .kind = KIND_GET_QUEUE,
            .bytes = slice_between(look, pb_write(look, &(struct pb_queue_name){take_queue(m)}))};

    int rc;
    if (m->is_waiting && call_api(call)->stopping)
        rc = LOCKSTEP_EUNAVAILABLE;
    else if (!m->is_waiting && !retry_may_propose(call))
        rc = LOCKSTEP_EUNKNOWN;
    else if (needs_forwarding)
        rc = method_call_forward(call, request);
    else
        rc = method_call_ask_node(call, request);
    if (rc != 0) method_call_failed(call, &(struct reply){.error = rc});
}

bool method_calls_are_due(const struct api *api)
{
    return !TAILQ_EMPTY(&api->methods.ready) && api->methods.asking < METHODS_ASKING_MAX;
}

void method_calls_serve(struct api *api)
{
    for (unsigned served = 0; served < METHODS_ASKING_MAX && method_calls_are_due(api); served++) {
        struct call *call = TAILQ_FIRST(&api->methods.ready);
        call_enqueue(call, NULL);
        call->method->resume(call);
    }
}

/* End a call that waits on another shard when this node shuts down. Local waits need no handling here, because the
 * shutdown wakes their watchers. A Take command in flight may finish, so that the leased jobs reach the worker. */
void method_call_stop(struct call *call)
{
    const struct method_call *m = call->method_call;
    if (method_call_waits(call) && m->forward != NULL && !m->take.sees_jobs)
        method_call_give_up(call, GRPC_UNAVAILABLE, "this node is stopping");
}

/* --- the call --- */

bool method_call_open(struct call *call, enum pb_kind kind, struct slice key)
{
    struct method_call *m = pool_take(&call->connection->budget, sizeof *m);
    call->method_call = m;
    if (m == NULL) return false;

    *m = (struct method_call){.kind = kind};
    if (key.data != NULL) memcpy(m->key, key.data, key.size);
    call_api(call)->methods.count++;
    return true;
}

/* Check the permissions. Take also queries the queue, and so needs that permission too. */
static int method_call_check_permissions(struct call *call, struct slice request)
{
    const enum pb_kind kind = call->method_call->kind;
    int rc = kind == KIND_TAKE ? admission_check_request(call, KIND_GET_QUEUE, request, true) : 0;
    return rc != 0 ? rc : admission_check_request(call, kind, request, pb_method_of(kind)->is_query);
}

static void method_call_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct method_call *m = call->method_call;
    const struct slice request = slice_of_bytes(bytes, n);
    struct pb_ask_request ask;
    int rc = method_call_check_permissions(call, request);

    /* Only a streaming client can handle the redirect that below_epoch causes. A forwarding node would follow it in
     * a loop. The date of a key is for this node to add. */
    if (rc == 0 && pb_method_of(m->kind)->request == &pb_ask_request && pb_read(request, &ask) &&
        (ask.below_epoch != 0 || ask.key_date_ms != 0))
        rc = LOCKSTEP_EINVAL;
    if (rc == 0 && !method_call_keep_request(call, m->kind, request)) rc = LOCKSTEP_EFULL;
    if (rc != 0) {
        call_fail(call, rc, "the request");
        return;
    }

    /* Expire a Take early, so that an idle worker gets an empty response instead of DEADLINE_EXCEEDED. */
    if (m->kind == KIND_TAKE) {
        const uint64_t left_ns = call_left_ns(call, 0);
        const uint64_t answer_ns = MIN(left_ns / 4, (uint64_t)TAKE_ANSWER_MS * API_MS);
        m->take.deadline_ns = call->deadline_ns;
        m->take.is_late = answer_ns < 2 * API_TICK_NS;
        if (!m->take.is_late) call_move_deadline(call, call->deadline_ns - answer_ns);
    }

    method_call_resume(call);
}

void method_call_await(struct call *call, const struct reply *pending)
{
    if (method_call_open(call, KIND_AWAIT_REPLY, (struct slice){0}))
        method_call_await_reply(call, pending, true);
    else
        query_respond(call, pending);
}

bool method_call_waits(const struct call *call)
{
    return call->method->end == method_call_end && call->method_call != NULL && call->method_call->is_waiting;
}

bool method_call_misses_shard(const struct call *call)
{
    const struct method_call *m = call->method == &method_of_runtime ? call->method_call : NULL;
    if (m == NULL || m->forward == NULL || m->is_waiting) return false;
    return lockstep_client_trouble(forwarder_root(m->forwarder))[0] != 0;
}

/* Handle a passed deadline. Returns false to ask for the default DEADLINE_EXCEEDED response. */
bool method_call_expire(struct call *call)
{
    struct method_call *m = call->method_call;

    /* This is a Take's early deadline. A command in flight may lease jobs, and gets the remaining time to deliver
     * them. */
    if (m != NULL && m->kind == KIND_TAKE && call->asked && !m->take.is_late) {
        m->take.is_late = true;
        call_move_deadline(call, m->take.deadline_ns);
        if (m->take.has_seen_queue && !m->take.sees_jobs) method_call_respond(call, (struct reply){0});
        return true;
    }

    if (m == NULL || m->kind != KIND_AWAIT_REPLY || !m->is_waiting) return false;
    method_call_give_up(call, GRPC_DEADLINE_EXCEEDED, "the deadline has passed");
    return true;
}

/* End a waiting call if a reload of [access] has removed the client's permission (F5). */
void method_call_review(struct call *call)
{
    const struct method_call *m = call->method_call;
    if (method_call_waits(call) && method_call_check_permissions(call, m->request) == LOCKSTEP_EDENIED)
        call_finish(call, GRPC_PERMISSION_DENIED, call->denial != NULL ? call->denial->text : "");
}

void method_call_end(struct call *call)
{
    struct method_call *m = call->method_call;
    if (m == NULL) return;

    struct method_calls *all = &call_api(call)->methods;
    watcher_end(call);
    forward_abandon(m->forward);
    forwarder_release(m->forwarder, false);

    all->count--;
    if (m->is_waiting) {
        if (call->work != WORK_NONE) all->asking--;
        all->waiting--;
        call->connection->quota->used[QUOTA_STREAMS]--;
    }

    pool_give(&call->connection->budget, m->memory);
    pool_give(&call->connection->budget, m);
}

const struct method method_of_runtime = {.message = method_call_message,
                                         .applied = method_call_answered,
                                         .queried = method_call_answered,
                                         .resume = method_call_resume,
                                         .expire = method_call_expire,
                                         .review = method_call_review,
                                         .stop = method_call_stop,
                                         .end = method_call_end,
                                         .is_for_stubs = true};
