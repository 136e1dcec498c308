/* SPDX-License-Identifier: Apache-2.0 */
/* lockstep.c - Propose and Query: unary calls. Thread: loop.
 * A command is copied from the received bytes directly into the open entry; a reply from the machine's reply queue
 * directly into the bytes to send. */
#include <stdio.h>

#include "server/api/grpc/handlers.h"

static void propose_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct propose_request request;
    if (propose_request_read(bytes, n, &request) != 0) {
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
    uint32_t work = work_admit(call, WORK_COMMAND, request.command_bytes);
    if (work == WORK_NONE) return;
    struct node_command command = {.session =
                                       call->key.seq != 0 ? call_key(call, request.kind).session : request.session,
                                   .seq = call->key.seq != 0 ? call->key.seq : request.seq,
                                   .kind = (uint16_t)request.kind,
                                   .client = quota_name(call->connection->quota),
                                   .payload = request.command,
                                   .payload_bytes = (uint32_t)request.command_bytes};
    rc = node_propose(api->node, &command, call->may_forward, work);
    if (!work_await(call, work, rc)) call_fail(call, rc, "the command");
}

/* The connection has no space for the answer. Without the trailer, clients would take the request for too large. */
static void fail_unread(struct call *call, const char *message)
{
    static const struct grpc_pair retry = {{"lockstep-retry-after-ms", 23}, {"100", 3}};
    call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, message, &retry, 1);
}

static void propose_answered(struct call *call, const struct reply *outcome)
{
    struct api *api = call->connection->api;
    uint8_t *to;
    if (outcome->error != 0) {
        call_fail_reply(call, outcome, "the command");
        return;
    }
    if (call->grpc == NULL) {
        call->carrier->reply(call, outcome);
        return;
    }
    struct propose_response response = {
        .reply = *outcome, .durability = api_durability(api), .cluster_id = node_cluster_id(api->node)};
    if (grpc_call_claim(call->grpc, propose_response_bytes(&response), &to) != 0) {
        fail_unread(call, "applied, but too many answers wait on this connection; read them");
        return;
    }
    grpc_call_commit(call->grpc, (size_t)(propose_response_put(to, &response) - to));
    call_finish(call, GRPC_OK, "");
}

static void fail_other_cluster(struct call *call, uint64_t cluster_id)
{
    char text[API_ERROR_TEXT_BYTES_MAX];
    snprintf(text, sizeof text,
             "min_index is of cluster %016llx, and this is cluster %016llx: it was restored or recovered, and may lack "
             "what was written "
             "before; read without min_index, and use the indexes of new answers",
             (unsigned long long)cluster_id, (unsigned long long)node_cluster_id(call->connection->api->node));
    call_finish(call, GRPC_NOT_FOUND, text);
}

/* SH8: an index of another shard means nothing here. A linearizable read reflects at least as much, and is redirected if need be.
 * For a bucket of this shard, another cluster id still tells of a restore. */
static void query_forget_other_shard(const struct node *node, struct query_request *request)
{
    if (request->min_index == 0 || node_shards(node) == 0 || request->cluster_id == node_cluster_id(node)) return;
    uint32_t bucket = target_of_request(request->kind, word_of_bytes(request->query, request->query_bytes)).bucket;
    if (bucket != BUCKET_NONE && node_bucket_served_epoch(node, bucket) != 0) return;
    request->min_index = request->cluster_id = 0;
    if (request->consistency != NODE_LINEARIZABLE) request->consistency = NODE_FOLLOWER;
}

static void query_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct query_request request;
    if (query_request_read(bytes, n, &request) != 0 || request.consistency > NODE_BOUNDED_STALE) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }
    call->may_wait &= request.kind == KIND_AWAIT_REPLY;
    int rc = admission_check_request(call, request.kind, word_of_bytes(request.query, request.query_bytes), true);
    if (rc != 0) {
        call_fail(call, rc, "the query");
        return;
    }
    uint32_t work = work_admit(call, WORK_QUERY, request.query_bytes);
    if (work == WORK_NONE) return;
    query_forget_other_shard(api->node, &request);
    struct node_query query = {.kind = (uint16_t)request.kind,
                               .client = quota_name(call->connection->quota),
                               .consistency = (enum node_consistency)request.consistency,
                               .min_index = request.min_index,
                               .cluster_id = request.cluster_id,
                               .max_staleness_ns = (uint64_t)request.max_staleness_ms * API_MS,
                               .timeout_ns = call_left_ns(call, API_TICK_MS),
                               .query = request.query,
                               .query_bytes = (uint32_t)request.query_bytes,
                               .ret_place = &api->works[work].place};
    rc = node_query(api->node, &query, call->may_forward, work);
    if (work_await(call, work, rc)) return;
    if (rc == LOCKSTEP_ENOTFOUND)
        fail_other_cluster(call, request.cluster_id);
    else
        call_fail(call, rc, "the query");
}

static void query_answered(struct call *call, const struct reply *answer)
{
    if (call->method_call != NULL) {
        method_call_answered(call, answer);
        return;
    }
    if (answer->error == LOCKSTEP_EINVAL) {
        call_finish(call, GRPC_UNIMPLEMENTED, "the machine does not answer this query; check the query's text");
        return;
    }
    if (answer->error == LOCKSTEP_ETIMEDOUT) {
        call_finish(call, GRPC_DEADLINE_EXCEEDED,
                    "this node did not reach the index that was asked for in time; wait longer, or ask another node");
        return;
    }
    if (answer->error == LOCKSTEP_ECLOSED) {
        call_finish(call, GRPC_ABORTED,
                    "the leader was lost while it had this query, which may be the reason: look at its log before you "
                    "ask again");
        return;
    }
    if (answer->error != 0)
        call_fail_reply(call, answer, "the query");
    else if (answer->code == LOCKSTEP_PENDING && call->may_wait)
        method_call_await(call, answer);
    else
        query_respond(call, answer);
}

void query_respond(struct call *call, const struct reply *answer)
{
    struct api *api = call->connection->api;
    if (call->grpc == NULL) {
        call->carrier->reply(call, answer);
        return;
    }
    struct query_response response = {.reply = *answer, .cluster_id = node_cluster_id(api->node)};
    uint8_t *to;
    if (grpc_call_claim(call->grpc, query_response_bytes(&response), &to) != 0) {
        fail_unread(call, "too many answers wait on this connection; read them");
        return;
    }
    grpc_call_commit(call->grpc, (size_t)(query_response_put(to, &response) - to));
    call_finish(call, GRPC_OK, "");
}

const struct method method_propose = {.message = propose_message, .applied = propose_answered};
const struct method method_query = {.message = query_message,
                                    .queried = query_answered,
                                    .resume = method_call_resume,
                                    .expire = method_call_expire,
                                    .review = method_call_review,
                                    .stop = method_call_stop,
                                    .end = method_call_end};
