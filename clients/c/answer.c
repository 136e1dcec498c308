/* SPDX-License-Identifier: Apache-2.0 */
/* answer.c - handles the end of an attempt: delivers the result, retries, or begins to wait for a deferred reply.
 *
 * attempt_plan_retry() decides whether a failed attempt may have appended the command, and whether the request is sent
 * again (C1 and C2 in README.md). Thread: the owner's. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/text.h"
#include "clients/c/operation.h"

/* A query is not retried after this many lost connections, because it may crash every node that runs it (C2). */
enum { QUERY_LOSSES_MAX = 2 };

/* --- failed attempts --- */

uint64_t attempt_trailer_number(struct slice text, uint64_t enough)
{
    uint64_t value = 0;
    for (size_t i = 0; i < text.size && text.data[i] >= '0' && text.data[i] <= '9' && value < enough; i++)
        value = value * 10 + (uint64_t)(text.data[i] - '0');
    return value;
}

void attempt_read(const struct grpc_client_result *result, struct attempt *ret)
{
    *ret = (struct attempt){0};
    bool retry_after = false, skipped = false, by_machine = false;

    for (size_t i = 0; i < result->pair_count; i++) {
        const struct grpc_pair *pair = &result->pairs[i];
        if (slice_equals(pair->name, slice_of("lockstep-outcome"))) {
            ret->not_appended = slice_equals(pair->value, slice_of("not-appended"));
            ret->is_pending = slice_equals(pair->value, slice_of("pending"));
            skipped = slice_equals(pair->value, slice_of("skipped"));
        } else if (slice_equals(pair->name, slice_of("lockstep-position"))) {
            ret->position = attempt_trailer_number(pair->value, UINT64_MAX / 10);
        } else if (slice_equals(pair->name, slice_of("lockstep-cause"))) {
            by_machine = slice_equals(pair->value, slice_of("machine"));
            ret->is_foreign = slice_equals(pair->value, slice_of("cluster"));
        } else if (slice_equals(pair->name, slice_of("lockstep-key-window-ms"))) {
            ret->key_window_ms = attempt_trailer_number(pair->value, UINT32_MAX);
        } else if (slice_equals(pair->name, slice_of("lockstep-leader"))) {
            ret->leader = pair->value;
        } else if (slice_equals(pair->name, slice_of("lockstep-retry-after-ms"))) {
            ret->retry_after_ms = (uint32_t)attempt_trailer_number(pair->value, 100000);
            retry_after = true;
        }
    }

    /* Several errors share a gRPC status, and the trailers distinguish them. */
    ret->error = attempt_error((enum grpc_status)result->status);
    bool not_leader = ret->leader.size > 0 || ret->not_appended;
    if (result->status == GRPC_FAILED_PRECONDITION && !not_leader) ret->error = LOCKSTEP_EINVAL;
    if (result->status == GRPC_RESOURCE_EXHAUSTED && !retry_after) ret->error = LOCKSTEP_ETOOBIG;
    if (result->status == GRPC_ABORTED && skipped) ret->error = LOCKSTEP_ESKIPPED;
    if (result->status == GRPC_INVALID_ARGUMENT && by_machine) ret->error = LOCKSTEP_EQUARANTINED;
    if (result->status == GRPC_INTERNAL && by_machine) ret->error = LOCKSTEP_EMACHINE;

    if (ret->error == 0) return;
    if (result->message.size > 0)
        text_format(ret->text, sizeof ret->text, "%.*s", (int)result->message.size, result->message.data);
    else
        snprintf(ret->text, sizeof ret->text, "%s (%s)", lockstep_error_text(ret->error),
                 grpc_status_name(result->status));
}

/* The session has ended, and this attempt was not applied. If no earlier attempt may have been applied, the command
 * moves to a new session. Otherwise the application gets ENOTFOUND. */
static void operation_renumber(struct operation *operation, const struct attempt *failed)
{
    struct lockstep_client *client = operation->client;
    session_ended(&client->session, operation->session);

    /* The new session would not recognise a copy that the old session has applied, so the command could run twice. A
     * session that the application manages is not ours to replace. */
    if (operation->may_be_applied || !operation->numbers_itself) {
        operation_fail(operation, LOCKSTEP_ENOTFOUND, false, failed->text);
        return;
    }

    drop_answer(operation);
    attempt_close(operation);

    /* Strip the old session and seq, which operation_number() has appended. */
    operation->request_bytes -= MESSAGE_NUMBER_BYTES;
    operation->session = operation->seq = 0;
    operation_schedule(operation, UINT64_MAX);
    wait_for_session(client, operation);
}

/* End a command whose fate is certain, whatever earlier attempts did, but which has no reply. */
static void end_settled(struct operation *operation, const struct attempt *failed, int error, enum lockstep_fate fate)
{
    struct lockstep_result result = {.error = error,
                                     .fate = fate,
                                     .position = failed->position,
                                     .session = operation->session,
                                     .seq = operation->seq,
                                     .endpoint = operation->at->address,
                                     .text = failed->text};
    operation_end(operation, &result, NULL);
}

/* Whether the server's error concerns the session or the seq of a proposal. */
static bool is_of_session(const struct operation *operation, bool from_server)
{
    return from_server && operation_appends(operation) && operation->session != 0;
}

/* What to do after a call that ended without an answer. */
struct retry_plan {
    int error;           /* the error for the application */
    bool may_be_applied; /* this attempt may have appended the command */
    bool again;
};

/* Decide whether a failed attempt may have appended the command (C1), and whether a retry is safe (C2). */
static struct retry_plan attempt_plan_retry(const struct operation *operation, const struct attempt *failed,
                                            bool from_server)
{
    bool rejected =
        failed->not_appended || (is_of_session(operation, from_server) && failed->error == LOCKSTEP_EWINDOW);
    bool transient = error_is_transient(failed->error);
    struct retry_plan plan = {.error = failed->error, .may_be_applied = operation_appends(operation) && !rejected};

    /* The node cannot serve now, but does not say that nothing was appended: it may have appended the command. */
    if (transient && plan.may_be_applied) plan.error = LOCKSTEP_EUNKNOWN;

    if (operation_is_repeatable(operation)) {
        plan.again = transient || failed->error == LOCKSTEP_EUNKNOWN ||
                     (operation->is_pending && failed->error == LOCKSTEP_ETIMEDOUT);
    } else {
        /* An at-most-once RPC may have run if the connection broke. Only the server's own rejection rules that out. */
        bool is_safe = from_server || !rpc_is(operation->rpc, RPC_AT_MOST_ONCE);
        plan.again = transient && !plan.may_be_applied && is_safe;
    }
    return plan;
}

/* SENT -> WAITING or SLEEPING. Choose the endpoint and the time of the next attempt. */
static void operation_retry(struct operation *operation, const struct attempt *failed, bool from_server)
{
    drop_answer(operation); /* the call may have failed after an answer had arrived */
    attempt_close(operation);
    uint64_t now_ns = client_now_ns();

    /* Back-pressure: stay with this node, and wait at least as long as it asks. */
    if (failed->error == LOCKSTEP_EFULL || failed->retry_after_ms != 0) {
        sleep_until(operation, client_retry_due_ns(&operation->backoff_ms, failed->retry_after_ms, now_ns));
        return;
    }

    /* After a connection failure or a silence, the next endpoint has been selected already. */
    if (from_server) endpoint_redirect(operation->at, failed->leader);

    /* Follow the first redirects without a pause. During an election, nodes may name each other as leader, so
     * further redirects back off. The failure of a batch says nothing about a call that comes alone. */
    const bool is_redirected = failed->leader.size > 0 && operation->redirects++ < CLIENT_REDIRECTS_AT_ONCE;
    if (is_redirected || operation->is_unbatched) {
        operation->is_unbatched = false;
        operation_schedule(operation, UINT64_MAX);
        wait_for_connection(operation->client, operation);
        return;
    }

    operation->pause_ms = client_next_pause_ms(operation->pause_ms);
    sleep_until(operation, now_ns + operation->pause_ms * CLIENT_MS_NS);
}

void attempt_failed(struct operation *operation, const struct attempt *failed, bool from_server)
{
    bool of_session = is_of_session(operation, from_server);

    /* The cluster recognises the command as a duplicate, but no longer has the reply. */
    if ((of_session || operation->key_bytes > 0) && failed->error == LOCKSTEP_EEXIST) {
        end_settled(operation, failed, LOCKSTEP_EREPLIED, LOCKSTEP_APPLIED);
        return;
    }
    if (operation_appends(operation) && failed->error == LOCKSTEP_ESKIPPED) {
        end_settled(operation, failed, LOCKSTEP_ESKIPPED, LOCKSTEP_SKIPPED);
        return;
    }
    if (of_session && failed->error == LOCKSTEP_ENOTFOUND) {
        operation_renumber(operation, failed);
        return;
    }

    struct retry_plan plan = attempt_plan_retry(operation, failed, from_server);
    operation->retry_after_ms = failed->retry_after_ms;
    if (operation->ret_key_window_ms != NULL) *operation->ret_key_window_ms = failed->key_window_ms;
    if (from_server && (plan.again || error_is_transient(failed->error))) {
        const uint64_t owner = failed->is_foreign ? CAUSE_OF_NODE : operation_cause_owner(operation);
        endpoint_note_cause(operation->at, owner, failed->text);
        text_format(operation->failure, sizeof operation->failure, "%s", failed->text);
    }

    if (!plan.again) {
        operation_fail(operation, plan.error, plan.may_be_applied, failed->text);
        return;
    }

    /* The flag is never cleared here: a rejection of this attempt says nothing about an earlier one. */
    operation->may_be_applied = operation->may_be_applied || plan.may_be_applied;
    operation->last_error = plan.error;

    /* A shard may have been restored, and then has a new id in the map. The root's own id comes from no map. */
    if (failed->is_foreign && operation->client->root != nullptr) shards_want_map(operation->client->root);
    operation_retry(operation, failed, from_server);
}

/* --- answers --- */

void operation_answer(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n)
{
    struct operation *operation = owner;
    (void)from;
    operation->broken = operation->answered; /* a second answer is an error */
    if (operation->answered) return;

    operation->answered = true;
    operation->answer = n <= sizeof operation->small ? operation->small : pool_take(&operation->client->requests, n);
    if (operation->answer == NULL) {
        operation->broken = true;
        return;
    }

    if (n > 0) memcpy(operation->answer, bytes, n);
    operation->answer_bytes = (uint32_t)n;
}

/* Decode the stored response into `status` for Locate, and otherwise into `result`. A raw operation gets the
 * undecoded response as its reply. Returns false if the response is malformed. */
static bool read_answer(const struct operation *operation, struct lockstep_result *result,
                        struct lockstep_status *status)
{
    const struct slice bytes = slice_of_bytes(operation->answer, operation->answer_bytes);
    struct pb_propose_response response = {.reply = bytes};

    if (!operation->raw && operation->rpc == RPC_LOCATE) return status_read(bytes, status);
    if (!operation->raw && operation->rpc == RPC_PROPOSE && !pb_read(bytes, &response)) return false;
    if (!operation->raw && operation->rpc == RPC_QUERY) {
        struct pb_query_response query;
        if (!pb_read(bytes, &query)) return false;
        response = (struct pb_propose_response){
            .reply = query.reply, .code = query.code, .index = query.index, .cluster_id = query.cluster_id};
    }

    *result = result_of_response(&response, result->endpoint);
    return true;
}

/* Repeat the query for a deferred reply after a pause (SENT -> SLEEPING). The node is healthy, so the client does
 * not move to another endpoint (C7). */
static void operation_ask_again(struct operation *operation, uint32_t pause_ms)
{
    drop_answer(operation);
    attempt_close(operation);
    operation->pause_ms = MIN(pause_ms, CLIENT_POLL_MS_MAX);
    sleep_until(operation, client_now_ns() + operation->pause_ms * CLIENT_MS_NS);
}

/* The entity has deferred its reply. Turn the operation into an AwaitReply query, which any node can serve. The
 * command itself is never sent again (C7). */
static void operation_await_reply(struct operation *operation, struct lockstep_result *pending)
{
    struct pool_budget *requests = &operation->client->requests;
    const struct pb_pending_reply reply = pb_error_of(pending->code, result_reply(pending)).pending;

    /* With min_index, a lagging node waits until it has applied the command before it looks for the reply. */
    char bytes[PENDING_ERROR_BYTES_MAX];
    const char *end = pb_bytes(&reply) <= sizeof bytes ? pb_write(bytes, &reply) : bytes;
    const struct pb_query_request query = {.query = slice_between(bytes, end),
                                           .kind = KIND_AWAIT_REPLY,
                                           .consistency = CONSISTENCY_FOLLOWER,
                                           .min_index = pending->index,
                                           .cluster_id = pending->cluster_id};

    uint8_t *request = pool_take(requests, pb_bytes(&query));
    if (request == NULL) {
        pending->error = LOCKSTEP_ENOMEM;
        pending->text = "the command was applied, but there is no memory to wait for its reply";
        operation_end(operation, pending, NULL);
        return;
    }

    pool_give(requests, operation->request);
    operation->request = request;
    operation->request_bytes = (uint32_t)(pb_write(request, &query) - (char *)request);
    operation->rpc = RPC_QUERY;
    operation->kind = query.kind;
    operation->is_for_leader = false;
    operation->is_pending = operation->may_be_applied = true;

    operation->first.index = pending->index;
    operation->first.position = pending->position;
    operation->first.cluster_id = pending->cluster_id;
    operation->first.durability = pending->durability;

    operation->deadline_ms = MAX(operation->deadline_ms, operation->client->options.reply_deadline_ms);
    operation->deadline_ns = operation->started_ns + operation->deadline_ms * CLIENT_MS_NS;
    operation_ask_again(operation, 0);

    /* A reply can take arbitrarily long, and must not hold up the session's later commands. */
    operation_leave_window(operation);
}

void operation_call_end(void *owner, struct endpoint *from, const struct grpc_client_result *call_result)
{
    struct operation *operation = owner;
    (void)from;
    lk_assert(operation->state == OPERATION_SENT);
    operation->call = NULL; /* the codec frees the call when this function returns */

    struct attempt attempt;
    attempt_read(call_result, &attempt);

    /* UNIMPLEMENTED means that the node does not know the method, except that a state machine may also reject a
     * query with this status. */
    if (call_result->status == GRPC_UNIMPLEMENTED && operation->path != NULL)
        attempt.error = LOCKSTEP_ENOTFOUND;
    else if (call_result->status == GRPC_UNIMPLEMENTED && operation->rpc != RPC_QUERY)
        snprintf(attempt.text, sizeof attempt.text,
                 "%.100s may run an older build of lockstep: it does not know this call", operation->at->address);

    /* ABORTED comes from a node that forwarded the request and then lost its connection to the leader. */
    bool connection_lost = !call_result->from_server && !call_result->untouched;
    bool lost = connection_lost || call_result->status == GRPC_ABORTED;

    /* The query for the shard map crashes no node, and must outlast an outage in which a proxy fails every call. */
    bool may_crash_nodes = operation->rpc == RPC_QUERY && !operation->is_pending && operation->kind != KIND_GET_MAP;
    if (lost && may_crash_nodes && ++operation->losses == QUERY_LOSSES_MAX) {
        attempt.error = LOCKSTEP_ECLOSED; /* not sent again */
        snprintf(
            attempt.text, sizeof attempt.text,
            "two nodes were lost while they ran this query, and it may have crashed them. It is not sent to another "
            "node; look at the nodes' logs before you repeat it");
    }

    /* The long poll for a deferred reply has expired, which is not a failure. */
    if (operation->is_pending && attempt.is_pending && attempt.error == LOCKSTEP_ETIMEDOUT) {
        operation_ask_again(operation, 0);
        return;
    }
    if (attempt.error != 0) {
        attempt_failed(operation, &attempt, call_result->from_server);
        return;
    }

    struct lockstep_result result = {.fate = LOCKSTEP_APPLIED, .endpoint = operation->at->address, .text = ""};
    struct lockstep_status status;
    if (!operation->answered || operation->broken || !read_answer(operation, &result, &status)) {
        operation_fail(operation, LOCKSTEP_EPROTO, true, "the answer is not a valid lockstep.v1 message");
        return;
    }

    if (!operation->at->draining) operation->at->cause[0] = 0;
    result.session = operation->session;
    result.seq = operation->seq;
    if (operation->numbers_itself) session_touched(&operation->client->session, operation->session);

    /* Only built-in methods have codes that the library understands. A plain command's code belongs to the
     * application. */
    const int32_t code = operation->kind != KIND_PLAIN ? result.code : 0;
    char why[LOCKSTEP_TEXT_BYTES_MAX];
    if (code != 0) {
        text_format(why, sizeof why, "%.*s", SLICE_WHOLE(pb_error_of(code, result_reply(&result)).message));
        result.text = why;
    }

    if ((code == LOCKSTEP_MOVED || code == LOCKSTEP_FENCED) && operation->is_routed) {
        operation_leave_shard(operation, &result);
        return;
    }

    if (operation->first.position != 0) result_take_first(&result, operation);
    if (operation->leaves_reply || code != LOCKSTEP_PENDING)
        operation_end(operation, &result, &status);
    else if (operation->is_pending)
        operation_ask_again(operation, CLIENT_RETRY_MS_MIN + 2 * operation->pause_ms);
    else
        operation_await_reply(operation, &result);
}
