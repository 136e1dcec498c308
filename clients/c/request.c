/* SPDX-License-Identifier: Apache-2.0 */
/* request.c - starts the operation for a proposal, a query, a status request or a raw call. A proposal or a query
 * goes to the client of the responsible shard. Thread: the owner's. */
#include <string.h>

#include "base/assert.h"
#include "clients/c/operation.h"

/* Start an operation with a request that the caller has encoded. The response is also delivered undecoded. */
static int operation_start_raw(struct lockstep_client *client, enum rpc rpc, const char *path, const uint8_t *request,
                               size_t request_bytes, lockstep_result_callback *callback, void *context)
{
    struct operation *operation;
    lk_assert(!rpc_is(rpc, RPC_STREAMING));
    int rc = operation_start(client, rpc, request_bytes, 0, false, &operation);
    if (rc != 0) return rc;

    memcpy(operation->request, request, request_bytes);
    operation->path = path;
    operation->raw = true;
    operation->callback.result = callback;
    operation->context = context;
    return 0;
}

int client_call(struct lockstep_client *client, enum rpc rpc, const uint8_t *request, size_t request_bytes,
                lockstep_result_callback *callback, void *context)
{
    return operation_start_raw(client, rpc, NULL, request, request_bytes, callback, context);
}

int client_call_path(struct lockstep_client *client, const char *path, const uint8_t *request, size_t request_bytes,
                     lockstep_result_callback *callback, void *context)
{
    /* The call is treated like a health check, which any node answers and which may be repeated. */
    return operation_start_raw(client, RPC_HEALTH_CHECK, path, request, request_bytes, callback, context);
}

int operation_locate(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                     void *context, struct operation **ret)
{
    int rc = operation_start(client, RPC_LOCATE, 0, deadline_ms, true, ret);
    if (rc != 0) return rc;

    (*ret)->callback.status = callback;
    (*ret)->context = context;
    return 0;
}

/* --- the functions of client.h --- */

int lockstep_propose(struct lockstep_client *client, const struct lockstep_proposal *proposal,
                     lockstep_result_callback *callback, void *context)
{
    const char *key = proposal->idempotency_key;
    if (key != NULL && (!client_key_is_valid(key) || proposal->session != 0)) return LOCKSTEP_EINVAL;

    struct operation *operation;
    const int rc = client_propose(client, proposal, false, callback, context, &operation);
    if (rc == 0) operation->key_is_given = key != NULL;
    return rc;
}

/* Whether a shard may redirect such a request. */
static bool kind_is_routed(uint32_t kind)
{
    const struct pb_method *method = pb_method_of(kind);
    if (method == NULL) return false;
    if (method->target == TARGET_ADDRESS || method->target == TARGET_JOB) return true;
    return kind == KIND_LIST || kind == KIND_RESEND_DEAD_LETTER || kind == KIND_DROP_DEAD_LETTER;
}

int client_propose(struct lockstep_client *client, const struct lockstep_proposal *proposal, bool is_of_stream,
                   lockstep_result_callback *callback, void *context, struct operation **ret)
{
    struct operation *operation;

    /* A session that the application manages belongs to one cluster, so its proposals cannot be routed. */
    bool is_routed = client->root == NULL && proposal->session == 0 && kind_is_routed(proposal->kind);
    struct lockstep_client *to = client;
    if (is_routed)
        to = shards_choose(client, proposal->kind, slice_of_bytes(proposal->command, proposal->command_bytes));
    if (to != NULL) client = to;

    const char *key = proposal->idempotency_key;
    bool numbers_itself = !client->options.no_session && proposal->session == 0 && key == NULL;
    int rc = operation_propose(client, message_of_proposal(proposal), proposal->deadline_ms, is_of_stream, &operation);
    if (rc != 0) return rc;

    *ret = operation;
    operation->callback.result = callback;
    operation->context = context;
    operation->is_routed = is_routed;
    operation->leaves_reply = is_of_stream;
    operation->session = proposal->session;
    operation->seq = proposal->session != 0 ? proposal->seq : 0;
    operation->key_bytes = key != NULL ? (uint32_t)strlen(key) : 0;
    if (key != NULL) memcpy(operation->key, key, operation->key_bytes);
    operation->numbers_itself = numbers_itself;

    /* The operation is queued for a connection, but may first need the shard map or a seq. */
    if (to == NULL) {
        operation_await_map(operation);
    } else if (numbers_itself) {
        TAILQ_REMOVE(&client->waiting, operation, link);
        wait_for_session(client, operation);
        operation_number(client);
    }
    return 0;
}

/* Validate a query, and start it on the client of the responsible shard. Without a shard map, the query waits on the
 * root. */
static int client_query(struct lockstep_client *client, const struct lockstep_query *query,
                        lockstep_result_callback *callback, void *context, struct operation **ret)
{
    if ((unsigned)query->consistency > LOCKSTEP_BOUNDED_STALE) return LOCKSTEP_EINVAL;

    /* A restored cluster reuses indexes, so an index alone is ambiguous (C6). */
    if (query->min_index != 0 && query->cluster_id == 0) return LOCKSTEP_EINVAL;

    const bool is_routed = client->root == NULL && kind_is_routed(query->kind);
    struct pb_query_request request = {.query = slice_of_bytes(query->query, query->query_bytes),
                                       .kind = query->kind,
                                       .consistency = (enum pb_consistency)query->consistency,
                                       .min_index = query->min_index,
                                       .max_staleness_ms = query->max_staleness_ms,
                                       .cluster_id = query->cluster_id};

    struct lockstep_client *to = is_routed ? shards_choose(client, query->kind, request.query) : client;
    if (to != NULL && to != client) request = query_for_shard(to, request);
    int rc = operation_query(to != NULL ? to : client, request, query->deadline_ms, false, callback, context, ret);
    if (rc != 0) return rc;

    (*ret)->is_routed = is_routed;
    if (to == NULL) operation_await_map(*ret);
    return 0;
}

int lockstep_query(struct lockstep_client *client, const struct lockstep_query *query,
                   lockstep_result_callback *callback, void *context)
{
    return client_query(client, query, callback, context, &(struct operation *){0});
}

int client_request(struct lockstep_client *client, const struct method_request *request,
                   lockstep_result_callback *callback, void *context)
{
    const struct slice bytes = request->bytes;
    const struct lockstep_query query = {.query = bytes.data,
                                         .query_bytes = bytes.size,
                                         .kind = request->kind,
                                         .consistency = request->is_local ? LOCKSTEP_LOCAL : LOCKSTEP_LINEARIZABLE,
                                         .deadline_ms = request->deadline_ms};
    const struct lockstep_proposal proposal = {.command = bytes.data,
                                               .command_bytes = bytes.size,
                                               .kind = request->kind,
                                               .deadline_ms = request->deadline_ms,
                                               .idempotency_key = request->idempotency_key};

    struct operation *operation;
    int rc = pb_method_of(request->kind)->is_query
                 ? client_query(client, &query, callback, context, &operation)
                 : client_propose(client, &proposal, false, callback, context, &operation);
    if (rc != 0) return rc;

    operation->key_is_brief = request->key_is_brief;
    operation->ret_key_window_ms = request->ret_key_window_ms;
    operation->leaves_reply = request->leaves_reply;
    operation->deadline_ns_max = operation->started_ns + request->deadline_ms_max * CLIENT_MS_NS;
    return 0;
}

int lockstep_status(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                    void *context)
{
    struct operation *operation;
    int rc = operation_start(client, RPC_LOCATE, 0, deadline_ms, false, &operation);
    if (rc != 0) return rc;

    operation->callback.status = callback;
    operation->context = context;
    return 0;
}
