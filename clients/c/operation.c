/* SPDX-License-Identifier: Apache-2.0 */
/* operation.c - carries a request through redirects, timeouts and leader changes to exactly one result.
 *
 * An *operation* is a proposal, a query or another request with a single answer. Each time that the request is sent is
 * an *attempt*. When an attempt fails, the main question is whether the command may have reached the log. The client
 * assumes so unless the failure proves the opposite, and remembers that in `may_be_applied`. Such a command is retried
 * only if the cluster can recognise the copy: by its session and sequence number (seq), or by its idempotency key.
 *
 * Two kinds of answer do not end an operation. If an entity defers its reply, the operation becomes *pending*, and
 * turns into a query for that reply. If the entity lives on another shard, the operation moves to that shard's client,
 * which is a *hop*. A *detour* is a wait for a new shard map after a shard was unreachable or fenced.
 *
 * Every running operation is in the client's heap, ordered by its next timer: the end of a pause, a check for silence,
 * or the deadline. Thread: the owner's. Owns: the operations, and the lists of waiting operations.
 *
 *   UNNUMBERED -> WAITING [operation_number] -> SENT [operation_place] -> free [operation_end]
 *                                                -> SLEEPING [attempt_failed] -> WAITING [operation_step]
 *                                                -> UNNUMBERED [operation_renumber]
 *                                                -> SLEEPING, as the query for a deferred reply [operation_await_reply]
 *   any state -> free at its deadline [operation_step] · a new operation of another shard's client [operation_move]
 *
 * This file starts and ends operations. attempt.c sends them, answer.c handles the end of an attempt, deadline.c their
 * timers, and reroute.c their moves between shards. */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "clients/c/operation.h"

/* --- the lists of operations that wait for a connection or a session --- */

void wait_for_connection(struct lockstep_client *client, struct operation *operation)
{
    operation->state = OPERATION_WAITING;
    TAILQ_INSERT_TAIL(&client->waiting, operation, link);
    client->fresh = true;
}

void wait_for_session(struct lockstep_client *client, struct operation *operation)
{
    operation->state = OPERATION_UNNUMBERED;
    TAILQ_INSERT_TAIL(&client->unnumbered, operation, link);
    client->fresh = true;
}

void operation_number(struct lockstep_client *client)
{
    struct client_session *session = &client->session;
    uint64_t seq;

    while (!TAILQ_EMPTY(&client->unnumbered) && session_next_seq(session, &seq)) {
        struct operation *operation = TAILQ_FIRST(&client->unnumbered);
        TAILQ_REMOVE(&client->unnumbered, operation, link);
        operation->session = session->id;
        operation->seq = seq;

        /* Protobuf merges concatenated messages, so the command need not be encoded again. operation_propose() has
         * reserved the space. */
        (void)pb_write(operation->request + operation->request_bytes,
                       &(struct pb_propose_request){.session = session->id, .seq = seq});
        operation->request_bytes += MESSAGE_NUMBER_BYTES;
        wait_for_connection(client, operation);
    }
}

void operation_schedule(struct operation *operation, uint64_t due_ns)
{
    operation->due_ns = MIN(due_ns, operation->deadline_ns);
    due_heap_move(operation->client, operation->heap_at, operation);
}

void sleep_until(struct operation *operation, uint64_t due_ns)
{
    bool too_late = due_ns + CLIENT_LAST_ATTEMPT_MS * CLIENT_MS_NS > operation->deadline_ns;
    operation->state = OPERATION_SLEEPING;
    operation_schedule(operation, too_late ? UINT64_MAX : due_ns);
}

/* --- starting and ending operations --- */

int operation_start(struct lockstep_client *client, enum rpc rpc, size_t request_bytes, uint32_t deadline_ms,
                    bool internal, struct operation **ret)
{
    if (client->closing) return LOCKSTEP_ECLOSED;
    if (request_bytes > LOCKSTEP_MESSAGE_BYTES_MAX) return LOCKSTEP_ETOOBIG;

    /* Internal operations are exempt from the limits. Otherwise a client full of proposals could not open the
     * session that those proposals wait for. */
    bool is_full = client->running - client->internal >= client->options.operations_max || !client_has_memory(client);
    if (is_full && !internal) return LOCKSTEP_EFULL;
    if (client->heap_count == client->heap_capacity && due_heap_grow(client) != 0) return LOCKSTEP_EFULL;

    /* + 1, because pool_take() needs a size and a message may be empty */
    uint8_t *request = pool_take(&client->requests, request_bytes + 1);
    if (request == NULL) return LOCKSTEP_EFULL;

    struct operation *operation = TAILQ_FIRST(&client->free_operations);
    if (operation != NULL) {
        TAILQ_REMOVE(&client->free_operations, operation, link);
    } else {
        operation = malloc(sizeof *operation);
        if (operation == NULL) {
            pool_give(&client->requests, request);
            return LOCKSTEP_EFULL;
        }
    }

    if (rpc == RPC_PROPOSE || rpc == RPC_QUERY) client_follow_members(client);
    if (deadline_ms == 0) deadline_ms = client->options.deadline_ms;
    uint64_t now_ns = client_now_ns();

    /* The buffers at the end of the struct are always written before they are read. */
    memset(operation, 0, offsetof(struct operation, small));
    operation->owner = (struct call_owner){operation_answer, operation_call_end};
    operation->client = client;
    operation->id = ++client_root(client)->last_operation_id;
    operation->rpc = rpc;
    operation->internal = internal;
    operation->is_for_leader = rpc_is(rpc, RPC_FORWARDED);
    operation->request = request;
    operation->request_bytes = (uint32_t)request_bytes;
    operation->started_ns = now_ns;
    operation->deadline_ms = deadline_ms;
    operation->deadline_ns = now_ns + deadline_ms * CLIENT_MS_NS;
    operation->due_ns = operation->deadline_ns;

    client->running++;
    if (internal) client->internal++;
    client->heap_count++;
    due_heap_move(client, client->heap_count - 1, operation);
    wait_for_connection(client, operation);

    *ret = operation;
    return 0;
}

void attempt_close(struct operation *operation)
{
    if (operation->awaits)
        operation->at->awaiting--;
    else
        endpoint_count_answers(operation->at, 1);
    if (operation->service.is_unary) operation->at->service_calls--;
    operation->call = NULL;
}

void attempt_cancel(struct operation *operation)
{
    if (operation->batch != NULL) client_batch_leave(operation);
    if (operation->call != NULL) grpc_client_cancel(operation->call);
    operation->call = NULL;
}

void operation_leave_window(struct operation *operation)
{
    if (!operation->numbers_itself || operation->seq == 0) return;

    operation->numbers_itself = false;
    session_seq_ended(&operation->client->session, operation->session, operation->seq);
    operation_number(operation->client);
}

/* Remove the operation from all lists and from the heap. operation_release() frees its memory later. */
static void operation_retire(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    lk_assert(operation->state != OPERATION_FREE);

    if (operation->state == OPERATION_UNNUMBERED) TAILQ_REMOVE(&client->unnumbered, operation, link);
    if (operation->state == OPERATION_WAITING) TAILQ_REMOVE(&client->waiting, operation, link);
    if (operation->state == OPERATION_SENT) {
        attempt_cancel(operation);
        attempt_close(operation);
    }

    operation->state = OPERATION_FREE;
    due_heap_remove(client, operation);
    client->running--;
    if (operation->internal) client->internal--;
    operation_leave_window(operation);
}

void drop_answer(struct operation *operation)
{
    if (operation->answer != operation->small) pool_give(&operation->client->requests, operation->answer);
    operation->answer = NULL;
    operation->answered = operation->broken = false;
}

static void operation_release(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    pool_give(&client->requests, operation->request);
    drop_answer(operation);
    TAILQ_INSERT_HEAD(&client->free_operations, operation, link);
}

void operation_end(struct operation *operation, const struct lockstep_result *result,
                   const struct lockstep_status *status)
{
    operation_retire(operation);
    operation->client->told = true;

    if (operation->rpc == RPC_LOCATE && !operation->raw)
        operation->callback.status(operation->context, result, status);
    else
        operation->callback.result(operation->context, result);

    /* The result points into the operation's answer, so the memory is released last. */
    operation_release(operation);
}

void operation_drop(struct operation *operation)
{
    operation_retire(operation);
    operation_release(operation);
}

void result_take_first(struct lockstep_result *result, const struct operation *operation)
{
    result->index = operation->first.index;
    result->position = operation->first.position;
    result->cluster_id = operation->first.cluster_id;
    result->durability = operation->first.durability;
}

struct slice operation_payload(const struct operation *operation)
{
    union pb_any request;
    const struct pb_type *type = operation_appends(operation) ? &pb_propose_request : &pb_query_request;
    lk_assert(pb_read_as(type, slice_of_bytes(operation->request, operation->request_bytes), &request));
    return operation_appends(operation) ? request.propose_request.command : request.query_request.query;
}

/* Fill in the result of a proposal that failed while its deferred reply was pending. The command stays applied
 * unless the cluster was restored. The reply carries the AwaitReply request, so the application can continue to wait
 * (C7). */
static void result_fail_pending(struct lockstep_result *result, const struct operation *operation,
                                char error[PENDING_ERROR_BYTES_MAX])
{
    struct pb_error pending = {.code = LOCKSTEP_PENDING, .message = slice_of("the reply has not come yet")};
    result->fate = result->error == LOCKSTEP_ENOTFOUND ? LOCKSTEP_UNKNOWN : LOCKSTEP_APPLIED;
    if (result->fate == LOCKSTEP_UNKNOWN) {
        result->text = "the cluster was restored or recovered while the reply was pending";
        return;
    }

    result_take_first(result, operation);
    result->code = LOCKSTEP_PENDING;

    /* A request that does not fit is left out. */
    (void)pb_read(operation_payload(operation), &pending.pending);
    result->reply = (const uint8_t *)error;
    result->reply_bytes = 0;
    if (pb_bytes(&pending) <= PENDING_ERROR_BYTES_MAX)
        result->reply_bytes = (size_t)(pb_write(error, &pending) - error);
}

int operation_propose(struct lockstep_client *client, struct pb_propose_request proposal, uint32_t deadline_ms,
                      bool internal, struct operation **ret)
{
    const size_t bytes = pb_bytes(&proposal);
    int rc = operation_start(client, RPC_PROPOSE, bytes + MESSAGE_NUMBER_BYTES, deadline_ms, internal, ret);
    if (rc != 0) return rc;

    (void)pb_write((*ret)->request, &proposal);
    (*ret)->request_bytes = (uint32_t)bytes;
    (*ret)->kind = proposal.kind;
    return 0;
}

int operation_query(struct lockstep_client *client, struct pb_query_request query, uint32_t deadline_ms, bool internal,
                    lockstep_result_callback *callback, void *context, struct operation **ret)
{
    int rc = operation_start(client, RPC_QUERY, pb_bytes(&query), deadline_ms, internal, ret);
    if (rc != 0) return rc;

    (void)pb_write((*ret)->request, &query);
    (*ret)->kind = query.kind;
    (*ret)->is_for_leader = query.consistency == CONSISTENCY_LINEARIZABLE;
    (*ret)->callback.result = callback;
    (*ret)->context = context;
    return 0;
}

/* --- failures --- */

void operation_await_map(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    if (operation->state == OPERATION_UNNUMBERED) TAILQ_REMOVE(&client->unnumbered, operation, link);
    if (operation->state == OPERATION_WAITING) TAILQ_REMOVE(&client->waiting, operation, link);
    lk_assert(operation->state != OPERATION_SENT);

    operation->awaits_map = true;
    sleep_until(operation, operation->deadline_ns);
    shards_want_map(client_root(client));
}

bool operation_may_move(const struct operation *operation)
{
    return operation->is_routed && (!operation->may_be_applied || operation->key_bytes > 0 || operation->is_pending);
}

/* Wait for a new shard map instead of failing: an unreachable shard may have been removed, or restored at other
 * addresses. Returns false if the operation must fail after all. */
static bool operation_take_detour(struct operation *operation)
{
    if (!operation_may_move(operation) || operation->state == OPERATION_SENT) return false;
    if (operation->detours >= DETOURS_MAX || client_now_ns() >= operation->deadline_ns) return false;

    operation->detours++;
    operation_await_map(operation);
    return true;
}

void operation_fail(struct operation *operation, int error, bool may_be_appended, const char *text)
{
    char pending[PENDING_ERROR_BYTES_MAX];
    bool shard_is_unreachable = error == LOCKSTEP_EUNREACHABLE && operation->client->root != NULL;
    if (shard_is_unreachable && !may_be_appended && operation_take_detour(operation)) return;

    bool unknown = operation_appends(operation) && (may_be_appended || operation->may_be_applied);
    struct lockstep_result result = {
        .error = error,
        .fate = unknown ? LOCKSTEP_UNKNOWN : LOCKSTEP_NOT_APPENDED,
        .session = operation->session,
        .seq = operation->seq,
        .endpoint = operation->at != NULL ? operation->at->address : "",
        .text = text,
        .retry_after_ms = operation->retry_after_ms,
    };
    if (operation->is_pending) result_fail_pending(&result, operation, pending);

    char qualified[LOCKSTEP_TEXT_BYTES_MAX];
    if (operation->key_is_given && result.fate == LOCKSTEP_NOT_APPENDED)
        client_key_qualify_rejection(slice_of_bytes(operation->key, operation->key_bytes), &result, qualified);
    operation_end(operation, &result, NULL);
}

void operation_fail_unnumbered(struct lockstep_client *client, uint64_t started_ns, int error, const char *text)
{
    /* OpenSession will be repeated; the proposals wait until their own deadlines. */
    if (error_is_transient(error) || error == LOCKSTEP_ETIMEDOUT || error == LOCKSTEP_EUNKNOWN) return;

    while (!TAILQ_EMPTY(&client->unnumbered)) {
        struct operation *operation = TAILQ_FIRST(&client->unnumbered);
        if (operation->started_ns > started_ns) break;
        operation_fail(operation, error, false, text);
    }
}

void operation_close_all(struct lockstep_client *client)
{
    while (client->heap_count > 0) {
        struct operation *operation = client->heap[0];
        operation_fail(operation, LOCKSTEP_ECLOSED, operation->state == OPERATION_SENT, "the client was closed");
    }
}

void operation_free_all(struct lockstep_client *client)
{
    while (!TAILQ_EMPTY(&client->free_operations)) {
        struct operation *operation = TAILQ_FIRST(&client->free_operations);
        TAILQ_REMOVE(&client->free_operations, operation, link);
        free(operation);
    }
    free(client->heap);
}
