/* SPDX-License-Identifier: Apache-2.0 */
/* service.c - calls: their way to a handler (proto/rpc.h), deadlines, and the answers for errors.
 * Thread: loop. Owns: the calls, and the table of requests that wait for the node.
 *   - If a call ends early, its query is cancelled while it still waits in the node. Other requests cannot be
 *     cancelled: the node answers them, and the answer is dropped.
 *   - Only the trailer `lockstep-outcome: not-appended` proves that a command is in no log. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/api/internal.h"

#define METHOD(name, handler, path, permission, flags) &handler,
static const struct method *const methods[] = {RPCS(METHOD)};
#undef METHOD

/* ---- work ---- */

static bool connection_has_its_commands(const struct connection *connection)
{
    return connection->asked >= connection->api->options.proposals_max / API_CONN_SHARE;
}

bool has_reached_limit(const struct connection *connection)
{
    return connection_has_its_commands(connection) || quota_holds_streams(connection);
}

static bool is_query(enum work_kind kind)
{
    return kind == WORK_QUERY || kind == WORK_STEP || kind == WORK_REPLY;
}

uint32_t work_take(struct api *api, enum work_kind kind, struct call *call)
{
    uint32_t work = api->work_free;
    struct connection *connection = call->connection;
    if (work == WORK_NONE) return WORK_NONE;
    if (is_query(kind)) {
        if (connection->asked_queries >= api->options.queries_max / API_CONN_SHARE) return WORK_NONE;
        connection->asked_queries++;
        connection->quota->used[QUOTA_QUERIES]++;
    } else if (kind != WORK_BATCH) {
        if (connection_has_its_commands(connection)) return WORK_NONE;
        connection->asked++;
        connection->quota->used[QUOTA_COMMANDS]++;
    }
    api->work_free = api->works[work].next_free;
    api->works[work] = (struct work){.kind = kind, .call = call, .connection = connection};
    api->works_waiting++;
    return work;
}

static uint64_t *work_bytes_used(const struct work *work)
{
    return &work->connection->quota->used[is_query(work->kind) ? QUOTA_QUERY_BYTES : QUOTA_COMMAND_BYTES];
}

uint32_t work_try(struct call *call, enum work_kind kind, size_t bytes)
{
    struct api *api = call->connection->api;
    if (quota_reached(call->connection, is_query(kind), bytes) != QUOTA_NONE) return WORK_NONE;
    uint32_t work = work_take(api, kind, call);
    if (work == WORK_NONE) return WORK_NONE;
    api->works[work].bytes = bytes;
    *work_bytes_used(&api->works[work]) += bytes;
    return work;
}

uint32_t work_admit(struct call *call, enum work_kind kind, size_t bytes)
{
    uint32_t work = work_try(call, kind, bytes);
    if (work != WORK_NONE) {
        quota_note_request(call->connection);
        return work;
    }
    enum quota_kind reached = quota_reached(call->connection, is_query(kind), bytes);
    if (reached != QUOTA_NONE)
        call_fail_quota(call, reached);
    else
        call_fail(call, LOCKSTEP_EFULL, "the request");
    return WORK_NONE;
}

bool work_await(struct call *call, uint32_t work, int rc)
{
    if (rc == 0)
        call->work = work;
    else
        work_free(call->connection->api, work);
    return rc == 0;
}

void work_free(struct api *api, uint32_t work)
{
    struct work *w = &api->works[work];
    lk_assert(w->kind != WORK_FREE);
    if (w->call != NULL) api->works_waiting--;
    *work_bytes_used(w) -= w->bytes;
    if (is_query(w->kind)) {
        w->connection->asked_queries--;
        w->connection->quota->used[QUOTA_QUERIES]--;
    } else if (w->kind != WORK_BATCH) {
        w->connection->asked--;
        w->connection->quota->used[QUOTA_COMMANDS]--;
    }
    if (w->kind != WORK_BATCH) connection_answered(w->connection);
    *w = (struct work){.kind = WORK_FREE, .next_free = api->work_free};
    api->work_free = work;
}

void work_abandon(struct api *api, uint32_t work)
{
    struct work *w = &api->works[work];
    if (is_query(w->kind) && !api->closing && node_query_cancel(api->node, w->place, work)) {
        work_free(api, work);
        return;
    }
    w->call = NULL;
    api->works_waiting--;
}

/* ---- the lifecycle of a call ---- */

/* The list of calls with a deadline in this tick, or a multiple of API_TICKS_AHEAD_MAX ticks later. */
static struct call_list *tick_of(struct api *api, uint64_t deadline_ns)
{
    return &api->calls[deadline_ns / API_TICK_NS % API_TICKS_AHEAD_MAX];
}

void call_lift_default_deadline(struct call *call)
{
    if (!call->has_default_deadline) return;
    call->has_default_deadline = false;
    LIST_REMOVE(call, tick_link);
    call->deadline_ns += (uint64_t)(API_DEADLINE_MAX_MS - API_DEADLINE_DEFAULT_MS) * API_MS;
    LIST_INSERT_HEAD(tick_of(call->connection->api, call->deadline_ns), call, tick_link);
}

void call_enqueue(struct call *call, struct call_queue *queue)
{
    if (call->queue != NULL) TAILQ_REMOVE(call->queue, call, queue_link);
    if (queue != NULL) TAILQ_INSERT_TAIL(queue, call, queue_link);
    call->queue = queue;
}

void calls_retry(struct api *api)
{
    struct call *call;
    while ((call = TAILQ_FIRST(&api->service_calls.delayed)) != NULL) call_enqueue(call, &api->service_calls.ready);
    while ((call = TAILQ_FIRST(&api->waiters.delayed)) != NULL) call_enqueue(call, &api->waiters.ready);
}

static void service_call_free(struct call *call)
{
    struct api *api = call->connection->api;
    if (call->method->end != NULL) call->method->end(call);
    if (call->work != WORK_NONE) work_abandon(api, call->work);
    call_enqueue(call, NULL);
    if (call->deadline_ns != UINT64_MAX) LIST_REMOVE(call, tick_link);
    api->call_count--;
    if (!call->unary) call->connection->quota->used[QUOTA_STREAMS]--;
    call->connection->active_ns = api_now_ns(api);
    connection_touch(call->connection);
    pool_give(&call->connection->budget, call->denial);
    pool_give(&call->connection->budget, call);
}

void call_finish_with(struct call *call, enum grpc_status status, const char *message, const struct grpc_pair *pairs,
                      size_t pair_count)
{
    audit_outcome(call, status, message, NULL);
    if (call->grpc != NULL)
        grpc_call_finish(call->grpc, status, grpc_text(message), pairs, pair_count);
    else
        http_call_finish(call->connection, status, message, pairs, pair_count);
    service_call_free(call);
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
    if (request != NULL && audit_request(call, request)) return request;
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
    audit_outcome(call, GRPC_OK, "", response);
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

void call_send(struct call *call, struct grpc_outbox *responses)
{
    if (responses->bytes == 0 && call->unary) return;
    if (call->grpc != NULL)
        grpc_call_send(call->grpc, responses);
    else
        http_call_send(call->connection, responses);
    connection_touch(call->connection);
}

bool call_is_full(struct call *call)
{
    return call->grpc != NULL ? grpc_call_is_full(call->grpc) : http_call_is_full(call->connection);
}

void call_consumed(struct call *call, size_t bytes)
{
    if (call->grpc != NULL) grpc_call_consumed(call->grpc, bytes);
}

/* ---- errors ---- */

bool error_is_not_appended(int error)
{
    switch (error) {
    case LOCKSTEP_ENOTLEADER:
    case LOCKSTEP_EFULL:
    case LOCKSTEP_EUNAVAILABLE:
    case LOCKSTEP_ETOOBIG:
    case LOCKSTEP_EQUARANTINED:
    case LOCKSTEP_EDENIED:
    case LOCKSTEP_EINVAL: return true;
    default: return false;
    }
}

static uint32_t error_outcome(int error)
{
    switch (error) {
    case 0: return PROPOSE_APPLIED;
    case LOCKSTEP_EREPLIED: return PROPOSE_REPLY_DROPPED;
    case LOCKSTEP_ESKIPPED: return PROPOSE_SKIPPED;
    default: return error_is_not_appended(error) ? PROPOSE_NOT_APPENDED : PROPOSE_UNKNOWN;
    }
}

/* The leader's member options; NULL while no leader is known. */
static const struct node_member_options *leader_of(const struct api *api)
{
    unsigned peer = node_leader(api->node);
    const struct node_options *options = node_options_of(api->node);
    return peer < options->member_count ? &options->members[peer] : NULL;
}

static const char *error_text(struct api *api, int error, const char *what, char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    const struct node_member_options *leader;
    char why[TRANSPORT_REASON_BYTES_MAX];
    switch (error) {
    case LOCKSTEP_ENOTLEADER:
        leader = leader_of(api);
        if (leader == NULL) return "this node is not the leader and knows none; ask another node";
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "this node is not the leader; ask %s at %s", leader->name,
                 leader->client);
        return scratch;
    case LOCKSTEP_EFULL: return "the node is full; back off and try again";
    case LOCKSTEP_EUNAVAILABLE:
        if (api->stopping) return "this node is stopping; ask another node";
        if (node_options_of(api->node)->is_read_only && node_is_leading(api->node))
            return "this node is read-only; start it without read_only";
        if (node_machine_refuses(api->node))
            return "this node's machine has failed and cannot go on yet; try again, and look at `lockstep status` if "
                   "that lasts";
        return node_leader(api->node) < RAFT_MEMBERS_MAX ? "not ready to serve this yet; try again"
                                                         : "no leader is known; try again";
    case LOCKSTEP_ETOOBIG:
        leader = leader_of(api);
        if (node_limits_why(api->node, why))
            snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s is over the limit of %u bytes: %s; send a smaller one",
                     what, node_command_bytes_max(api->node), why);
        else if (leader != NULL && leader != &node_options_of(api->node)->members[node_options_of(api->node)->self])
            snprintf(scratch, API_ERROR_TEXT_BYTES_MAX,
                     "%s is over the limit of %u bytes here, or over that of %s, which leads; send a smaller one", what,
                     node_command_bytes_max(api->node), leader->name);
        else
            snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s is over the limit of %u bytes; send a smaller one", what,
                     node_command_bytes_max(api->node));
        return scratch;
    case LOCKSTEP_EINVAL:
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s was refused as malformed", what);
        return scratch;
    case LOCKSTEP_EUNKNOWN:
        return "the command was appended and its outcome is unknown; retry only with the same session and seq, or "
               "the same idempotency-key";
    case LOCKSTEP_ENOTFOUND:
        return "this client has no such session, or it has ended; the outcome of its unanswered commands is not known";
    case LOCKSTEP_EWINDOW:
        return "the seq is below the session's window: the client had already confirmed this command's reply";
    case LOCKSTEP_EDENIED: return "the client lacks a permission for this request; the node's refusals.log names it";
    case LOCKSTEP_EREPLIED: return "the command was applied, once; its reply is no longer kept";
    case LOCKSTEP_EQUARANTINED:
        return "a command of this client with the same bytes broke the machine less than a minute ago";
    case LOCKSTEP_EMACHINE: return "the machine failed at this query, now or less than a minute ago";
    default:
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s failed: %s", what, lockstep_error_text(error));
        return scratch;
    }
}

/* SH8: at a shard, a reply that is gone may have been a redirect. The client must hear neither "applied" nor "try again". */
static const struct reply *reply_as_told(const struct api *api, const struct reply *reply)
{
    static const struct reply unknown = {.error = LOCKSTEP_EWINDOW, .code = LOCKSTEP_MOVED};
    if (reply->error != LOCKSTEP_EREPLIED || node_shards(api->node) == 0) return reply;
    return reply->position == 0 || reply->code >= LOCKSTEP_MOVED ? &unknown : reply;
}

/* Like error_text(), with the reason from the reply's body. A forwarded reply's body came over the network. */
static const char *reply_error_text(struct api *api, const struct reply *reply, const char *what,
                                    char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    struct fault_text why;
    if (reply->error == LOCKSTEP_EINVAL && reply->code == SESSIONS_CODE_KEY)
        return "this idempotency-key was used for another request; repeat that request exactly, or take a new key";
    if (reply->error == LOCKSTEP_EFULL && reply->code == SESSIONS_CODE_KEY)
        return "the cluster remembers as many idempotency keys as it can, and all are recent; try again "
               "later";
    if (reply->error == LOCKSTEP_EWINDOW && reply->code == LOCKSTEP_MOVED)
        return "the outcome is unknown: the reply is no longer kept, and may have been a redirect to another shard";
    if (reply->error == LOCKSTEP_EREPLIED && reply->code != 0) {
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX,
                 "the machine refused the command with code %" PRId32 "; its reply is no longer kept", reply->code);
        return scratch;
    }
    if (reply->body_bytes == 0 || (reply->error != LOCKSTEP_ESKIPPED && reply->error != LOCKSTEP_EMACHINE))
        return error_text(api, reply->error, what, scratch);
    text_printable(why.text, sizeof why.text, reply->body, reply->body_bytes);
    if (reply->error == LOCKSTEP_ESKIPPED)
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "command %" PRIu64 " was skipped: %s", reply->position, why.text);
    else
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "the machine failed at this query: %s", why.text);
    return scratch;
}

static enum grpc_status error_status(const struct api *api, int error)
{
    if (error == LOCKSTEP_ENOTLEADER && leader_of(api) == NULL) error = LOCKSTEP_EUNAVAILABLE;
    switch (error) {
#define STATUS(name, value, grpc_status, exit_code, text)                                                              \
    case name: return GRPC_##grpc_status;
        LOCKSTEP_ERRORS(STATUS)
#undef STATUS
    default: return GRPC_INTERNAL;
    }
}

struct propose_result outcome_result(struct api *api, const struct reply *outcome,
                                     char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    outcome = reply_as_told(api, outcome);
    struct propose_result result = {
        .outcome = error_outcome(outcome->error),
        .response = {.reply = *outcome, .durability = api_durability(api), .cluster_id = node_cluster_id(api->node)}};
    if (outcome->error == 0) return result;
    result.response.reply.body_bytes = 0;
    result.error = reply_error_text(api, outcome, "the command", scratch);
    result.error_bytes = strlen(result.error);
    result.status = error_status(api, outcome->error);
    result.quarantined = outcome->error == LOCKSTEP_EQUARANTINED;
    return result;
}

void call_fail(struct call *call, int error, const char *what)
{
    call_fail_reply(call, &(struct reply){.error = error}, what);
}

void call_fail_reply(struct call *call, const struct reply *reply, const char *what)
{
    if (call->grpc == NULL && entity_call_delay(call, reply)) return;
    struct api *api = call->connection->api;
    reply = reply_as_told(api, reply);
    int error = reply->error;
    char text[API_ERROR_TEXT_BYTES_MAX], retry[16], position[24];
    struct grpc_pair pairs[3];
    size_t count = 0;
    const struct node_member_options *leader = leader_of(api);
    if (error == LOCKSTEP_ENOTLEADER && leader != NULL)
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-leader"), grpc_text(leader->client)};
    if (error == LOCKSTEP_EFULL) {
        snprintf(retry, sizeof retry, "%u", node_retry_after_ms(api->node));
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-retry-after-ms"), grpc_text(retry)};
    }
    if (error_is_not_appended(error))
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-outcome"), grpc_text("not-appended")};
    if (error == LOCKSTEP_EQUARANTINED || error == LOCKSTEP_EMACHINE)
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-cause"), grpc_text("machine")};
    if (error == LOCKSTEP_ESKIPPED) {
        snprintf(position, sizeof position, "%" PRIu64, reply->position);
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-outcome"), grpc_text("skipped")};
        pairs[count++] = (struct grpc_pair){grpc_text("lockstep-position"), grpc_text(position)};
    }
    const char *message = error == LOCKSTEP_EDENIED && call->denial != NULL ? call->denial->text
                                                                            : reply_error_text(api, reply, what, text);
    /* These errors pass by themselves, but in HTTP they would be 409 and 400, which no client repeats. */
    bool is_passing = call->grpc == NULL && (error == LOCKSTEP_EUNKNOWN || error == LOCKSTEP_ENOTLEADER);
    call_finish_with(call, is_passing ? GRPC_UNAVAILABLE : error_status(api, error), message, pairs, count);
}

void call_fail_full(struct call *call, const char *message)
{
    static const struct grpc_pair pairs[] = {{{"lockstep-retry-after-ms", 23}, {"1000", 4}},
                                             {{"lockstep-outcome", 16}, {"not-appended", 12}}};
    call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, message, pairs, 2);
}

void call_fail_quota(struct call *call, enum quota_kind kind)
{
    char retry[16];
    bool empties_slowly = kind == QUOTA_STREAMS || kind == QUOTA_SESSIONS;
    snprintf(retry, sizeof retry, "%u", empties_slowly ? 1000 : node_retry_after_ms(call->connection->api->node));
    const struct grpc_pair pairs[] = {{grpc_text("lockstep-retry-after-ms"), grpc_text(retry)},
                                      {grpc_text("lockstep-outcome"), grpc_text("not-appended")}};
    call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, quota_refusal(call->connection, kind).text, pairs, 2);
}

uint32_t api_durability(const struct api *api)
{
    static_assert(DURABILITY_LEVEL_FSYNC == 1 && DURABILITY_LEVEL_OS == 2, "as in the API");
    return node_options_of(api->node)->level;
}

const struct grpc_pair call_not_appended = {{"lockstep-outcome", 16}, {"not-appended", 12}};
static const char no_such_method[] = "there is no such method";

void call_fail_unknown(struct call *call)
{
    call_finish_with(call, GRPC_UNIMPLEMENTED, no_such_method, &call_not_appended, 1);
}

void call_fail_key(struct call *call)
{
    call_finish_with(call, GRPC_INVALID_ARGUMENT,
                     "send one idempotency-key of 1 to 128 bytes, and none with a stream of commands or with a session",
                     &call_not_appended, 1);
}

/* End a call whose deadline has passed. The node may still apply the command of a complete request: its outcome is
 * unknown. */
static void call_deadline_passed(struct call *call)
{
    if (call->waiter != NULL)
        waiter_give_up(call, GRPC_DEADLINE_EXCEEDED, "the deadline has passed");
    else if (call->asked)
        call_finish_with(call, GRPC_DEADLINE_EXCEEDED, "the deadline passed before the outcome was known", NULL, 0);
    else
        call_finish_with(call, GRPC_DEADLINE_EXCEEDED, "the deadline passed before the request was complete",
                         &call_not_appended, call->unary ? 1 : 0);
}

void service_tick(struct api *api, uint64_t now_ns)
{
    struct call *next;
    uint64_t now = now_ns / API_TICK_NS;
    if (now - api->ticked > API_TICKS_AHEAD_MAX) api->ticked = now - API_TICKS_AHEAD_MAX;
    /* Including the tick checked last: a part of that tick was still to come. */
    for (uint64_t tick = api->ticked; tick <= now; tick++)
        for (struct call *call = LIST_FIRST(tick_of(api, tick * API_TICK_NS)); call != NULL; call = next) {
            next = LIST_NEXT(call, tick_link);
            if (call->deadline_ns <= now_ns) call_deadline_passed(call);
        }
    api->ticked = now;
}

/* ---- from the codec ---- */

/* Returns false if no RPC has this path. */
static bool rpc_find(struct grpc_text path, enum rpc *ret)
{
    for (*ret = 0; *ret < sizeof methods / sizeof methods[0]; (*ret)++)
        if (grpc_text_equals(path, rpc_path(*ret))) return true;
    return false;
}

/* Whether the call's metadata contain `name: value`. */
static bool request_says(const struct grpc_request *request, const char *name, const char *value)
{
    for (size_t i = 0; i < request->pair_count; i++)
        if (grpc_text_equals(request->pairs[i].name, name) && grpc_text_equals(request->pairs[i].value, value))
            return true;
    return false;
}

static uint64_t deadline_of(const struct api *api, bool unary, uint64_t timeout_ns)
{
    static const uint64_t default_ns = (uint64_t)API_DEADLINE_DEFAULT_MS * API_MS;
    static const uint64_t max_ns = (uint64_t)API_DEADLINE_MAX_MS * API_MS;
    uint64_t now_ns = api_now_ns(api), deadline_ns;
    if (timeout_ns == 0 && !unary) return UINT64_MAX;
    if (timeout_ns == 0) timeout_ns = default_ns;
    if (unary && timeout_ns > max_ns) timeout_ns = max_ns;
    return __builtin_add_overflow(now_ns, timeout_ns, &deadline_ns) ? UINT64_MAX : deadline_ns;
}

bool connection_has_memory(const struct connection *connection, size_t bytes)
{
    const struct pool *memory = &connection->quota->memory;
    return memory->bytes + bytes <= MIN(memory->bytes_max, API_POOL_BYTES_MAX) / 8 * 7;
}

/* Count a new call. false = its client has too much, and the call has ended. */
static bool call_admit(struct call *call)
{
    struct quota *quota = call->connection->quota;
    if (!call->unary && ++quota->used[QUOTA_STREAMS] > quota_limit(call->connection->api, QUOTA_STREAMS))
        call_fail_quota(call, QUOTA_STREAMS);
    else if (!connection_has_memory(call->connection, 0))
        call_fail_quota(call, QUOTA_MEMORY);
    else
        return true;
    return false;
}

/* SV11. false = the call has ended. */
static bool call_take_key(struct call *call, struct grpc_text text)
{
    static_assert((int)GRPC_KEY_BYTES_MAX == KEY_TEXT_BYTES_MAX, "the codec passes every valid key on");
    if (text.at == NULL) return true;
    if (text.bytes == 0 || text.bytes > KEY_TEXT_BYTES_MAX || call->method == &method_propose_stream) {
        call_fail_key(call);
        return false;
    }
    call->key = key_id_of(quota_name(call->connection->quota), text.at, text.bytes);
    return true;
}

/* End a call that has no struct call yet. */
static void call_refuse(struct connection *connection, struct grpc_call *grpc, enum grpc_status status, const char *why)
{
    if (grpc != NULL)
        grpc_call_finish(grpc, status, grpc_text(why), &call_not_appended, 1);
    else
        http_call_finish(connection, status, why, &call_not_appended, 1);
}

void call_open(struct connection *connection, struct grpc_call *grpc, const struct grpc_request *request)
{
    struct api *api = connection->api;
    const struct service_method *service_method = NULL;
    enum rpc rpc;
    api->counters.calls++;
    bool is_rpc = rpc_find(request->path, &rpc);
    if (!is_rpc && !service_call_find(api, request->path, &service_method)) {
        call_refuse(connection, grpc, GRPC_UNIMPLEMENTED, no_such_method);
        return;
    }
    const char *path = is_rpc ? rpc_path(rpc) : service_method != NULL ? service_method->path : "an unknown method";
    const enum permission permission = is_rpc ? rpc_permission(rpc) : service_call_permission(service_method);
    const unsigned unlimited_permissions = admission_unlimited_permissions(connection);
    /* F3: before any message is read */
    if ((unlimited_permissions & permission) == 0 && (admission_permissions(connection) & permission) == 0) {
        const struct admission_denial denial = admission_deny(connection, path, permission);
        call_refuse(connection, grpc, denial.status, denial.text);
        return;
    }
    struct call *call = pool_take(&connection->budget, sizeof *call);
    if (call == NULL) {
        call_refuse(connection, grpc, GRPC_RESOURCE_EXHAUSTED, "out of memory for calls; try again");
        return;
    }
    bool unary = is_rpc ? !rpc_is(rpc, RPC_STREAMING) : service_method != NULL && !service_method->streams_responses;
    *call = (struct call){.grpc = grpc,
                          .connection = connection,
                          .path = path,
                          .permission = permission,
                          .method = is_rpc ? methods[rpc] : &method_service_call,
                          .unary = unary,
                          .unlimited_permissions = unlimited_permissions,
                          .deadline_ns = deadline_of(api, unary, request->timeout_ns),
                          .work = WORK_NONE,
                          .may_forward = unary ? !request_says(request, "lockstep-forward", "no")
                                               : request_says(request, "lockstep-forward", "yes"),
                          .may_wait = !request_says(request, "lockstep-wait", "no"),
                          .has_default_deadline = unary && request->timeout_ns == 0,
                          .watch_status = -1};
    if (call->deadline_ns != UINT64_MAX) LIST_INSERT_HEAD(tick_of(api, call->deadline_ns), call, tick_link);
    api->call_count++;
    if (grpc != NULL)
        grpc_call_user_set(grpc, call);
    else
        connection->running_call = call;
    if (call_admit(call) && call_take_key(call, request->idempotency_key) && !is_rpc)
        service_call_open(call, request->path, service_method);
}

void call_take_request(struct call *call, const uint8_t *bytes, size_t n)
{
    call->asked = call->half_closed = true;
    call->method->message(call, bytes, n);
}

static void on_open(void *owner, struct grpc_call *grpc, const struct grpc_request *request)
{
    call_open(owner, grpc, request);
}

static void on_message(void *owner, struct grpc_call *grpc, const uint8_t *bytes, size_t n)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    if (call->unary && call->asked) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message");
        return;
    }
    call->asked = true;
    call->method->message(call, bytes, n);
}

static void on_half_close(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    call->half_closed = true;
    if (call->method->half_close != NULL)
        call->method->half_close(call);
    else if (!call->asked)
        call_finish_with(call, GRPC_INVALID_ARGUMENT, "this method takes one message", &call_not_appended,
                         call->unary ? 1 : 0);
}

static void on_cancel(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    audit_outcome(call, GRPC_CANCELLED, "the call ended before its outcome was known", NULL);
    service_call_free(call);
}

static void on_writable(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    if (call->method->writable != NULL) call->method->writable(call);
}

const struct grpc_conn_ops service_ops = {.call_open = on_open,
                                          .call_message = on_message,
                                          .call_half_close = on_half_close,
                                          .call_cancel = on_cancel,
                                          .call_writable = on_writable};
