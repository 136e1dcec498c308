/* SPDX-License-Identifier: Apache-2.0 */
/* lockstep.c - the unary RPCs Propose and Query. Thread: loop.
 * A command is copied from the receive buffer straight into the open log entry, and a reply from the state machine's
 * queue straight into the send buffer. Each `message` function makes one attempt; retry.c repeats it (SV4). */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/api/grpc/handlers.h"

/* Pass a checked request to the node. message: the request as it has arrived, for a later attempt. */
static void propose_submit(struct call *call, struct pb_propose_request request, struct slice message)
{
    struct api *api = call->connection->api;

    /* The cluster cannot deduplicate a command without a session or key. Before a retry, the node must therefore
     * trace whether the first attempt was applied (M13). */
    const bool is_anonymous = call->key.seq == 0 && request.session == 0 && request.seq == 0;

    /* An idempotency key is stored in the session and seq fields. */
    struct node_command command = {.session =
                                       call->key.seq != 0 ? call_key(call, request.kind).session : request.session,
                                   .seq = call->key.seq != 0 ? call->key.seq : request.seq,
                                   .key_date_ms = call_key_date_ms(call, request.kind),
                                   .shared_key = call->shared_key,
                                   .kind = (uint16_t)request.kind,
                                   .client = quota_name(call->connection->quota),
                                   .is_traced = call->may_retry && is_anonymous,
                                   .timeout_ns = call->may_forward ? call_left_ns(call, 0) : 0,
                                   .payload = (const uint8_t *)request.command.data,
                                   .payload_bytes = (uint32_t)request.command.size};

    int rc = turn_is_needed(request.kind) ? turn_ask(call, false) : 0;
    if (rc == 0) rc = rehearsal_ask(call, &command, false);
    if (rc == TURN_LATER && retry_keep_request(call, (const uint8_t *)message.data, message.size)) return;
    if (rc != 0) {
        call->method->applied(call, &(struct reply){.error = rc == TURN_LATER ? LOCKSTEP_EFULL : rc});
        return;
    }

    uint32_t work = work_admit(call, WORK_COMMAND, request.command.size);
    if (work == WORK_NONE) return;

    rc = node_propose(api->node, &command, call->may_forward, work);
    if (!work_await(call, work, rc)) call->method->applied(call, &(struct reply){.error = rc});
}

/* Make one attempt to propose the command. Both the outcome and an immediate error go to propose_answered(). */
static void propose_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct pb_propose_request request;
    if (!pb_read(slice_of_bytes(bytes, n), &request)) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }
    if (call->key.seq != 0 && request.session != 0) {
        call_fail_key(call);
        return;
    }

    int rc = admission_check_command(call, &request);
    if (rc != 0) {
        call_fail(call, rc, "the command");
        return;
    }

    call->retry.is_of_session = request.session != 0;
    if (!retry_begin(call, bytes, n)) return;

    if (!call_request_needs_key_date(call, request.kind)) {
        propose_submit(call, request, slice_of_bytes(bytes, n));
        return;
    }

    /* The C client, and so every shard that forwards, sends an Ask in this way. Without its date, a late copy would
     * count as new (E12). */
    struct pool_budget *budget = &call->connection->budget;
    char *dated = pool_take(budget, request.command.size + ASK_DATE_BYTES_MAX);
    if (dated == NULL) {
        call->method->applied(call, &(struct reply){.error = LOCKSTEP_EFULL});
        return;
    }

    if (request.command.size > 0) memcpy(dated, request.command.data, request.command.size);
    request.command = call_append_key_date(call, dated, request.command.size);
    propose_submit(call, request, slice_of_bytes(bytes, n));
    pool_give(budget, dated);
}

/* End the call according to `rc`, the result of call_put(). Without the retry trailer, clients would read
 * RESOURCE_EXHAUSTED as "request too large". */
static void call_finish_put(struct call *call, int rc, const char *if_unread)
{
    if (rc == 0)
        call_finish(call, GRPC_OK, "");
    else
        call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, if_unread, &call_retry_unread, 1);
}

/* Over HTTP, the body of a rejection is the state machine's reply. Without that reply, the body says what happened. */
static void propose_refuse_without_reply(struct call *call, const struct reply *rejection)
{
    char code[16], position[24];
    text_format(code, sizeof code, "%" PRId32, rejection->code);
    text_format(position, sizeof position, "%" PRIu64, rejection->position);

    const struct grpc_pair pairs[] = {
        {slice_of("lockstep-outcome"), slice_of("refused")},
        {slice_of("lockstep-code"), slice_of(code)},
        {slice_of("lockstep-position"), slice_of(position)},
        {slice_of("lockstep-repeated"), slice_of("yes")},
    };
    call_finish_with(call, GRPC_ABORTED, CALL_REJECTION_EVICTED, pairs, sizeof pairs / sizeof pairs[0]);
}

static void propose_answered(struct call *call, const struct reply *outcome)
{
    struct reply rejection;
    if (call_recall_rejection(call, outcome, &rejection)) outcome = &rejection;

    if (outcome->error != 0) {
        if (!retry_handles(call, outcome)) call_fail_reply(call, outcome, "the command");
    } else if (outcome->is_provisional && call->key.seq != 0) {
        call_fail_provisionally(call, outcome);
    } else if (call_is_http(call) && outcome == &rejection) {
        propose_refuse_without_reply(call, outcome);
    } else if (call_is_http(call)) {
        call->carrier->reply(call, outcome);
    } else {
        const struct pb_propose_result result = outcome_result(call->connection->api, outcome, NULL);
        call_finish_put(call, call_put(call, &result.response),
                        "applied, but too many answers wait on this connection; read them");
    }
}

static void fail_other_cluster(struct call *call, uint64_t cluster_id)
{
    char text[API_ERROR_TEXT_BYTES_MAX];
    snprintf(text, sizeof text,
             "min_index belongs to cluster %016llx, but this is cluster %016llx: it was restored or recovered, and may "
             "lack earlier writes; read without min_index, and use the indexes of new responses",
             (unsigned long long)cluster_id, (unsigned long long)node_cluster_id(call->connection->api->node));
    call_finish(call, GRPC_NOT_FOUND, text);
}

/* Replace a min_index from another shard, which is meaningless here, by a linearizable read (SH8). That read is at
 * least as fresh, and is redirected if necessary. */
static void query_forget_other_shard(const struct node *node, struct pb_query_request *request)
{
    if (request->min_index == 0 || node_shards(node) == 0 || request->cluster_id == node_cluster_id(node)) return;

    /* If this shard owns the bucket, a different cluster id indicates a restore, which the client must be told
     * about. */
    uint32_t bucket = target_of_request(request->kind, request->query).bucket;
    if (bucket != BUCKET_NONE && node_bucket_served_epoch(node, bucket) != 0) return;

    request->min_index = request->cluster_id = 0;
    if (request->consistency != CONSISTENCY_LINEARIZABLE) request->consistency = CONSISTENCY_FOLLOWER;
}

/* Make one attempt at the query, with the consistency level that the client has chosen. */
static void query_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct pb_query_request request;
    if (!pb_read(slice_of_bytes(bytes, n), &request) || request.consistency > CONSISTENCY_BOUNDED_STALE) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }

    /* Only a query for a deferred reply can be kept open until there is something to return. */
    call->may_wait &= request.kind == KIND_AWAIT_REPLY;
    int rc = admission_check_request(call, request.kind, request.query, true);
    if (rc != 0) {
        call_fail(call, rc, "the query");
        return;
    }
    if (!retry_begin(call, bytes, n)) return;

    uint32_t work = work_admit(call, WORK_QUERY, request.query.size);
    if (work == WORK_NONE) return;

    query_forget_other_shard(api->node, &request);
    struct node_query query = {.kind = (uint16_t)request.kind,
                               .client = quota_name(call->connection->quota),
                               .caller = call->connection->quota->caller,
                               .consistency = (enum node_consistency)request.consistency,
                               .min_index = request.min_index,
                               .cluster_id = request.cluster_id,
                               .max_staleness_ns = (uint64_t)request.max_staleness_ms * API_MS,
                               .timeout_ns = call_left_ns(call, API_TICK_MS),
                               .query = (const uint8_t *)request.query.data,
                               .query_bytes = (uint32_t)request.query.size,
                               .ret_place = &api->works[work].place};
    rc = node_query(api->node, &query, call->may_forward, work);
    if (work_await(call, work, rc) || retry_handles(call, &(struct reply){.error = rc})) return;

    if (rc == LOCKSTEP_ENOTFOUND)
        fail_other_cluster(call, request.cluster_id);
    else
        call_fail(call, rc, "the query");
}

/* Continue a queued query, which was either waiting for a deferred reply or delayed for a retry. */
static void query_resume(struct call *call)
{
    if (call->method_call != NULL)
        method_call_resume(call);
    else
        retry_resume(call);
}

static void query_answered(struct call *call, const struct reply *answer)
{
    /* The query is waiting for a deferred reply, which methods.c handles. */
    if (call->method_call != NULL) {
        method_call_answered(call, answer);
        return;
    }
    if (answer->error != 0 && retry_handles(call, answer)) return;

    if (answer->error == LOCKSTEP_EINVAL)
        call_finish(call, GRPC_UNIMPLEMENTED, "the state machine does not answer this query; check the query's text");
    else if (answer->error == LOCKSTEP_ETIMEDOUT)
        call_finish(call, GRPC_DEADLINE_EXCEEDED,
                    "this node did not reach the requested index in time; wait longer, or ask another node");
    else if (answer->error == LOCKSTEP_ECLOSED)
        call_finish(
            call, GRPC_ABORTED,
            "the leader was lost while it had this query, which may be the reason: check its log before you retry");
    else if (answer->error != 0)
        call_fail_reply(call, answer, "the query");
    else if (answer->code == LOCKSTEP_PENDING && call->may_wait)
        method_call_await(call, answer);
    else
        query_respond(call, answer);
}

void query_respond(struct call *call, const struct reply *answer)
{
    const struct pb_query_response response = {reply_body(answer), answer->code, answer->index,
                                               node_cluster_id(call->connection->api->node)};
    if (call_is_http(call))
        call->carrier->reply(call, answer);
    else
        call_finish_put(call, call_put(call, &response), "too many answers wait on this connection; read them");
}

const struct method method_propose = {
    .message = propose_message, .applied = propose_answered, .resume = retry_resume, .is_plain_command = true};
const struct method method_query = {.message = query_message,
                                    .queried = query_answered,
                                    .resume = query_resume,
                                    .expire = method_call_expire,
                                    .review = method_call_review,
                                    .stop = method_call_stop,
                                    .end = method_call_end,
                                    .is_plain_query = true};
