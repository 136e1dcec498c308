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
 * attempt_plan_retry() and operation_outlives_key() decide whether a request is sent again (C1 and C2 in README.md). */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/clock.h"
#include "base/text.h"
#include "clients/c/internal.h"

static call_answer_handler operation_answer;
static call_end_handler operation_call_end;

enum {
    /* A query is not retried after this many lost connections, because it may crash every node that runs it (C2). */
    QUERY_LOSSES_MAX = 2,
    DETOURS_MAX = 3, /* how often an operation may wait for a new shard map after its shard has failed */
    MOVE_PAUSE_MS_MAX = 32,
    PENDING_ERROR_BYTES_MAX = 512,
};

/* As a pause_ms: sleep until the next request for the shard map has completed. */
#define PAUSE_FOR_MAP UINT32_MAX

/* --- the lists of operations that wait for a connection or a session --- */

/* Queue the operation, so that the next operation_place() sends it. */
static void wait_for_connection(struct lockstep_client *client, struct operation *operation)
{
    operation->state = OPERATION_WAITING;
    TAILQ_INSERT_TAIL(&client->waiting, operation, link);
    client->fresh = true;
}

/* Queue a proposal until the session is open and its window has a free seq. */
static void wait_for_session(struct lockstep_client *client, struct operation *operation)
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

/* Let operation_step() look at the operation at this time, or at its deadline if that comes first. */
static void operation_schedule(struct operation *operation, uint64_t due_ns)
{
    operation->due_ns = MIN(due_ns, operation->deadline_ns);
    due_heap_move(operation->client, operation->heap_at, operation);
}

/* Pause until due_ns. No attempt begins shortly before the deadline: if it were still running at the deadline, the
 * outcome would be unknown, while now the command is certainly not appended. */
static void sleep_until(struct operation *operation, uint64_t due_ns)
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

/* Remove a finished or cancelled attempt from its endpoint's counts. The caller sets the operation's next state. */
static void attempt_close(struct operation *operation)
{
    if (operation->awaits)
        operation->at->awaiting--;
    else
        endpoint_count_answers(operation->at, 1);
    if (operation->service.is_unary) operation->at->service_calls--;
    operation->call = NULL;
}

/* Stop waiting for the attempt's answer, unless the attempt has ended. */
static void attempt_cancel(struct operation *operation)
{
    if (operation->batch != NULL) client_batch_leave(operation);
    if (operation->call != NULL) grpc_client_cancel(operation->call);
    operation->call = NULL;
}

/* Release the proposal's seq, which may advance the session's window and let waiting proposals start. A second call
 * does nothing. */
static void operation_leave_window(struct operation *operation)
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

static void drop_answer(struct operation *operation)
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

static bool operation_appends(const struct operation *operation)
{
    return operation->rpc == RPC_PROPOSE;
}

/* Whether the request may be sent again although an earlier copy may have been handled: yes if the request appends
 * nothing, or if the cluster recognises a copy by its seq or its key. */
static bool operation_is_repeatable(const struct operation *operation)
{
    if (operation_appends(operation))
        return operation->key_bytes > 0 || (operation->session != 0 && operation->seq != 0);
    return rpc_is(operation->rpc, RPC_IDEMPOTENT);
}

/* Whether an attempt ends when its node falls silent. A request that cannot be retried gains nothing by that, and waits
 * until its deadline, but a stream of responses has no deadline. */
static bool operation_minds_silence(const struct operation *operation)
{
    return operation_is_repeatable(operation) || operation->service.respond != NULL;
}

/* A deferred reply arrives as the answer to a query. Report the log position of the original command instead (C7). */
static void result_take_first(struct lockstep_result *result, const struct operation *operation)
{
    result->index = operation->first.index;
    result->position = operation->first.position;
    result->cluster_id = operation->first.cluster_id;
    result->durability = operation->first.durability;
}

/* Return the command or query inside the encoded request. Decoding cannot fail, because this file has encoded the
 * request. */
static struct slice operation_payload(const struct operation *operation)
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

/* --- shards --- */

/* Adapt a query to the shard that will receive it. A min_index from another shard is meaningless there, so the query
 * becomes a linearizable read, which is at least as fresh. */
static struct pb_query_request query_for_shard(struct lockstep_client *to, struct pb_query_request query)
{
    const struct lockstep_client *root = client_root(to);
    if (query.min_index == 0 || to == root) return query;
    if (!shards_have_cluster(root, query.cluster_id)) return query;
    if (root->routes->map.shards[to->shard].cluster_id == query.cluster_id) return query;

    if (query.consistency != CONSISTENCY_LINEARIZABLE) query.consistency = CONSISTENCY_FOLLOWER;
    query.min_index = query.cluster_id = 0;
    return query;
}

/* Start a proposal on this client without routing it, and reserve space for a session and a seq. */
static int operation_propose(struct lockstep_client *client, struct pb_propose_request proposal, uint32_t deadline_ms,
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

/* Start an operation of the same kind as `old` on another client. A proposal loses its session and seq, which are
 * valid only in the old shard. */
static int operation_copy_request(const struct operation *old, struct lockstep_client *to, struct slice payload,
                                  struct operation **ret)
{
    struct pb_query_request query;
    if (operation_appends(old))
        return operation_propose(to, (struct pb_propose_request){payload, .kind = old->kind}, 0, true, ret);

    lk_assert(pb_read(slice_of_bytes(old->request, old->request_bytes), &query));
    query.query = payload;
    return operation_query(to, query_for_shard(to, query), 0, true, NULL, NULL, ret);
}

/* Suspend an operation that is not in flight, and request the shard map. operations_reroute() wakes the operation
 * when that request has completed. */
static void operation_await_map(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    if (operation->state == OPERATION_UNNUMBERED) TAILQ_REMOVE(&client->unnumbered, operation, link);
    if (operation->state == OPERATION_WAITING) TAILQ_REMOVE(&client->waiting, operation, link);
    lk_assert(operation->state != OPERATION_SENT);

    operation->awaits_map = true;
    sleep_until(operation, operation->deadline_ns);
    shards_want_map(client_root(client));
}

/* Replace the operation with a new one on another shard's client, which starts after a pause. This is safe only if
 * the old shard has certainly not applied the command, or if the command has an idempotency key, which moves with
 * its bucket (C9). Returns false if the old operation stays in place. */
static bool operation_move(struct operation *old, struct lockstep_client *to, struct slice payload, uint32_t pause_ms)
{
    struct operation *new;
    if (to == NULL || operation_copy_request(old, to, payload, &new) != 0) return false;

    /* The copy was started as internal to bypass the limits, which the old operation has already passed. */
    new->internal = old->internal;
    if (!old->internal) to->internal--;

    new->is_routed = true;
    new->key_is_brief = old->key_is_brief;
    new->ret_key_window_ms = old->ret_key_window_ms;
    new->numbers_itself = old->numbers_itself;
    new->leaves_reply = old->leaves_reply;
    new->may_be_applied = old->may_be_applied && (old->key_bytes > 0 || old->is_pending);
    new->sent_ns = old->sent_ns;
    new->sent_wall_ns = old->sent_wall_ns;
    new->deadline_ms = old->deadline_ms;
    new->deadline_ns = old->deadline_ns;
    new->deadline_ns_max = old->deadline_ns_max;
    new->is_pending = old->is_pending;
    new->first = old->first;
    new->hops = old->hops;
    new->detours = old->detours;
    new->callback = old->callback;
    new->context = old->context;
    new->key_is_given = old->key_is_given;
    new->key_bytes = old->key_bytes;
    memcpy(new->key, old->key, old->key_bytes);

    /* Without a pause, the original start time serves as the due time, so moved operations keep their order. */
    TAILQ_REMOVE(&to->waiting, new, link);
    new->started_ns = old->started_ns;
    sleep_until(new, pause_ms > 0 ? client_now_ns() + pause_ms * CLIENT_MS_NS : old->started_ns);
    if (pause_ms == PAUSE_FOR_MAP) operation_await_map(new);

    operation_drop(old);
    return true;
}

/* Whether the operation may go to another shard: the old shard has not applied the command, or a copy does no harm. */
static bool operation_may_move(const struct operation *operation)
{
    return operation->is_routed && (!operation->may_be_applied || operation->key_bytes > 0 || operation->is_pending);
}

/* Move the operation to the shard that the current map names. If the operation stays and was waiting for the map,
 * wake it. */
static void operation_reroute(struct operation *operation)
{
    struct lockstep_client *client = operation->client, *root = client_root(client);
    const struct slice payload = operation_payload(operation);

    /* A list walks through the shards by following redirects. The map would send it back to its starting shard, so a
     * list stays where it is. */
    const bool stays = client != root && operation->kind == KIND_LIST && !operation->awaits_map;
    struct lockstep_client *to = stays ? client : shards_choose(root, operation->kind, payload);
    const bool has_other_shard = to != client && to != root;
    if (has_other_shard && operation_move(operation, to, payload, 0)) return;
    if (!operation->awaits_map) return;

    operation->awaits_map = false;
    sleep_until(operation, operation->started_ns); /* operations resume in the order in which they started */
}

void operations_reroute(struct lockstep_client *root)
{
    /* Collect the operations first, because rerouting reorders the heaps. */
    struct operation *first = NULL;
    for (const struct lockstep_client *client = root; client != NULL; client = client->next_shard)
        for (uint32_t i = client->heap_count; i-- > 0;) {
            struct operation *operation = client->heap[i];
            if (operation->state == OPERATION_SENT || !operation_may_move(operation)) continue;
            operation->next_to_reroute = first;
            first = operation;
        }

    while (first != NULL) {
        struct operation *next = first->next_to_reroute;
        operation_reroute(first);
        first = next;
    }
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

/* End the operation with an error. may_be_appended describes the last attempt only; earlier attempts can also make
 * the outcome unknown. */
static void operation_fail(struct operation *operation, int error, bool may_be_appended, const char *text)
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

/* --- attempts --- */

/* A follower forwards only while this client cannot reach the leader that the cluster named. Otherwise the client
 * contacts the leader directly: that is one hop less, and a forwarded command can be lost on two connections. */
bool client_may_be_forwarded(const struct lockstep_client *client)
{
    const struct endpoint *leader = client->leader_hint;
    if (leader == NULL) return false;
    if (leader->is_foreign) return true;

    return leader->failures >= CLIENT_FORWARD_FAILURES || leader->late_greetings >= CLIENT_FORWARD_LATE_GREETINGS;
}

/* Look at the operation again when the connection may have been silent for quiet_ms. */
static void check_silence_later(struct operation *operation, uint64_t since_ns)
{
    operation_schedule(operation, since_ns + (operation->quiet_ms + 1) * CLIENT_MS_NS);
}

/* Write the metadata of the next attempt, and return their count. */
static size_t attempt_metadata(const struct operation *operation, struct grpc_pair ret[GRPC_PAIRS_MAX])
{
    size_t count = 0;

    /* This library follows redirects and retries on its own, so the node need do neither. A service's methods are
     * always forwarded. */
    if (rpc_is(operation->rpc, RPC_FORWARDED) && operation->path == NULL && !client_may_be_forwarded(operation->client))
        ret[count++] = (struct grpc_pair){{"lockstep-forward", 16}, {"no", 2}};
    else if (rpc_is(operation->rpc, RPC_FORWARDED))
        ret[count++] = (struct grpc_pair){{"lockstep-retry", 14}, {"no", 2}};

    /* Beyond CLIENT_AWAITING_MAX, a deferred reply is polled, so that the call does not occupy an HTTP/2 stream. */
    if (operation->kind == KIND_AWAIT_REPLY && !operation->awaits)
        ret[count++] = (struct grpc_pair){{"lockstep-wait", 13}, {"no", 2}};

    if (operation_appends(operation) && operation->key_is_brief)
        ret[count++] = (struct grpc_pair){{"lockstep-key-minutes", 20}, {"1", 1}};
    if (operation_appends(operation) && operation->key_bytes > 0)
        ret[count++] = (struct grpc_pair){{"idempotency-key", 15}, {operation->key, operation->key_bytes}};
    return count;
}

/* The request was given to this endpoint's codec (WAITING -> SENT). */
static void attempt_mark_sent(struct operation *operation, struct endpoint *endpoint, uint64_t now_ns)
{
    struct lockstep_client *client = operation->client;

    TAILQ_REMOVE(&client->waiting, operation, link);
    operation->at = endpoint;
    operation->state = OPERATION_SENT;
    operation->attempts++;
    if (operation->service.is_unary) endpoint->service_calls++;
    if (operation->is_for_leader) endpoint_presume_leader(endpoint);

    /* The cluster may have stored the idempotency key as early as the first attempt with an unknown outcome, so
     * later attempts must not reset the key's age. */
    if (!operation->may_be_applied) operation->sent_ns = now_ns;
    if (!operation->may_be_applied && operation->key_bytes > 0) operation->sent_wall_ns = clock_read_ns(CLOCK_REALTIME);
    if (operation->awaits)
        endpoint->awaiting++;
    else
        endpoint_expect_answer(endpoint, now_ns);

    if (!operation_minds_silence(operation)) return;
    if (operation->is_pending)
        operation->quiet_ms = CLIENT_AWAIT_MS + client->quiet_ms;
    else /* Each attempt accepts twice as much silence as the attempt before: the cluster may only be slow. */
        operation->quiet_ms = operation->quiet_ms == 0 ? client->quiet_ms : 2 * operation->quiet_ms;
    check_silence_later(operation, now_ns);
}

/* Send the request to this endpoint, in a call of its own. After an error nothing was sent, and the operation is still
 * waiting. */
static int attempt_start(struct operation *operation, struct endpoint *endpoint, uint64_t now_ns)
{
    struct lockstep_client *client = operation->client;
    struct grpc_pair pairs[GRPC_PAIRS_MAX];
    const char *path = operation->path != NULL ? operation->path : rpc_path(operation->rpc);
    uint64_t timeout_ns = MAX(operation->deadline_ns, operation->deadline_ns_max) - now_ns;

    /* A node is silent while a call waits for a deferred reply. A short timeout distinguishes that from a hung node. */
    operation->awaits = operation->is_pending && endpoint->awaiting + client->watch_count < CLIENT_AWAITING_MAX;
    if (operation->awaits && timeout_ns > CLIENT_AWAIT_MS * CLIENT_MS_NS) timeout_ns = CLIENT_AWAIT_MS * CLIENT_MS_NS;

    size_t pair_count = attempt_metadata(operation, pairs);
    int rc =
        endpoint_start_unary(endpoint, path, timeout_ns, pairs, pair_count,
                             slice_of_bytes(operation->request, operation->request_bytes), operation, &operation->call);
    if (rc != 0) return rc;

    attempt_mark_sent(operation, endpoint, now_ns);
    return 0;
}

/* Like attempt_start() for the first waiting operation. Calls of a service that wait directly after it go along, in a
 * batch. */
static int attempts_start(struct endpoint *endpoint, uint64_t now_ns)
{
    struct operation_list *waiting = &endpoint->client->waiting;
    struct operation *first = TAILQ_FIRST(waiting);
    if (!first->service.is_unary) return attempt_start(first, endpoint, now_ns);
    if (endpoint->service_calls == CLIENT_SERVICE_CALLS_MAX) return LOCKSTEP_EFULL;

    const uint32_t count = client_batch_count_waiting(endpoint, now_ns);
    if (count < 2) return attempt_start(first, endpoint, now_ns);

    const int rc = client_batch_start(endpoint, count, now_ns);
    if (rc != 0) return rc;

    for (uint32_t i = 0; i < count; i++) attempt_mark_sent(TAILQ_FIRST(waiting), endpoint, now_ns);
    return 0;
}

/* The first waiting operation that started no later than before_ns and certainly was not applied. */
static struct operation *first_unsent(const struct lockstep_client *client, uint64_t before_ns)
{
    struct operation *o = TAILQ_FIRST(&client->waiting);
    while (o != NULL && (o->may_be_applied || o->started_ns > before_ns)) o = TAILQ_NEXT(o, link);
    return o;
}

/* When no endpoint can be reached, an operation ends as soon as every listed endpoint has failed since the operation
 * started; it does not wait for the deadline. Operations that may have been applied stay, because their outcome may
 * still become known. */
static void end_unreachable(struct lockstep_client *client)
{
    if (TAILQ_EMPTY(&client->waiting) || endpoint_any_connected_or_dialling(client)) return;

    /* A client that has reached a node before has the right addresses, so it retries until the deadline, unless
     * another shard can be asked. */
    const int error = endpoint_all_failed_error(client);
    const bool has_shards = client->root != NULL || (client->routes != NULL && client->routes->map.last > 1);
    if (client->has_met && !has_shards && error == LOCKSTEP_EUNREACHABLE) return;

    uint64_t all_failed_ns = endpoint_all_failed_ns(client);
    /* Search from the front each time: a callback may remove any operation, for example by closing a stream. */
    for (;;) {
        struct operation *operation = first_unsent(client, all_failed_ns);
        if (operation == NULL) break;
        operation_fail(operation, error, false, lockstep_client_trouble(client));
    }
}

/* Whether the cluster may have forgotten the idempotency key, so that a retry could apply the command twice (C2). */
static bool operation_outlives_key(const struct operation *operation, uint64_t now_ns)
{
    if (!operation_appends(operation) || operation->key_bytes == 0 || !operation->may_be_applied) return false;

    /* The monotonic clock stops while the host is suspended, and the wall clock can be set back. */
    const uint64_t key_ns = CLIENT_KEY_MS * CLIENT_MS_NS;
    return now_ns >= operation->sent_ns + key_ns || clock_read_ns(CLOCK_REALTIME) >= operation->sent_wall_ns + key_ns;
}

void operation_place(struct lockstep_client *client, uint64_t now_ns)
{
    client->fresh = false;

    while (!TAILQ_EMPTY(&client->waiting)) {
        /* endpoint_choose() may run callbacks that change the list, so read the list afterwards. */
        struct endpoint *endpoint = endpoint_choose(client, now_ns);
        struct operation *operation = TAILQ_FIRST(&client->waiting);
        if (endpoint == NULL || operation == NULL) break;
        if (operation_outlives_key(operation, now_ns)) {
            operation_fail(
                operation, LOCKSTEP_EUNKNOWN, true,
                "no answer within 30 s; the command is not sent again, because the cluster may forget its key");
            continue;
        }

        int rc = attempts_start(endpoint, now_ns);
        if (rc == LOCKSTEP_ECLOSED) {
            endpoint_drain(endpoint); /* endpoint_step() closes the connection when its calls have ended */
            continue;
        }
        if (rc != 0) {
            /* The server allows no more calls, and the end of a call brings us back here; or memory is short, and
             * we try again later. */
            client->choose_again_ns = now_ns + CLIENT_RETRY_MS_MIN * CLIENT_MS_NS;
            break;
        }
    }

    end_unreachable(client);
}

/* Cancel the attempt, so that the request can go to a new leader (SENT -> SLEEPING). The old leader may already have
 * appended the command, so the outcome is unknown until a retry is answered (C1). */
static void attempt_abandon(struct operation *operation)
{
    attempt_cancel(operation);
    drop_answer(operation);
    attempt_close(operation);
    operation->may_be_applied = operation->may_be_applied || operation_appends(operation);
    operation->last_error = LOCKSTEP_EUNKNOWN;
    operation->state = OPERATION_SLEEPING;
}

void operation_leader_found(const struct endpoint *leader, uint64_t now_ns)
{
    struct lockstep_client *client = leader->client;
    for (uint32_t i = 0; i < client->heap_count; i++) {
        struct operation *o = client->heap[i];
        if (!o->is_for_leader || now_ns + CLIENT_LAST_ATTEMPT_MS * CLIENT_MS_NS > o->deadline_ns) continue;
        if (o->state == OPERATION_SENT && o->at != leader && operation_is_repeatable(o)) attempt_abandon(o);
        if (o->state != OPERATION_SLEEPING || o->awaits_map) continue;

        /* This only moves the operation towards the root of the heap, so the loop misses no operation. */
        operation_schedule(o, 0);
    }
}

/* The attempt has had no answer for quiet_ms. Abandon it, unless the node has shown signs of life in the meantime. */
static void attempt_check_silence(struct operation *operation, uint64_t now_ns)
{
    if (!operation->awaits && !endpoint_is_quiet(operation->at, now_ns, operation->quiet_ms)) {
        check_silence_later(operation, endpoint_alive_ns(operation->at));
        return;
    }

    struct attempt failed = {.error = LOCKSTEP_EUNKNOWN};
    snprintf(failed.text, sizeof failed.text, "nothing was heard for %" PRIu32 " ms", operation->quiet_ms);
    snprintf(operation->at->cause, sizeof operation->at->cause, "%s", failed.text);
    attempt_cancel(operation);
    endpoint_redirect(operation->at, (struct slice){NULL, 0});
    attempt_failed(operation, &failed, false);
}

/* Postpone an expired deadline if the caller allows that and a node is still working on the request. */
static void operation_extend_deadline(struct operation *operation, uint64_t now_ns)
{
    if (now_ns < operation->deadline_ns || now_ns >= operation->deadline_ns_max) return;
    if (operation->state != OPERATION_SENT || operation->is_pending || !operation_minds_silence(operation)) return;

    /* Use the client's fixed silence limit. The operation's own limit doubles with each attempt, so attempts at a
     * frozen node would keep extending the deadline. */
    const uint32_t quiet_ms = operation->client->quiet_ms;
    if (endpoint_is_quiet(operation->at, now_ns, quiet_ms)) return;

    operation->deadline_ns = MIN(now_ns + quiet_ms * CLIENT_MS_NS, operation->deadline_ns_max);
    operation->deadline_ms = (uint32_t)((operation->deadline_ns - operation->started_ns) / CLIENT_MS_NS);
}

/* The error for a proposal that reached its deadline without getting a seq. 0 = the session does not explain why. */
static int unnumbered_error(const struct client_session *session)
{
    if (session->state == SESSION_OPEN) return LOCKSTEP_EFULL; /* the session's window is full */

    const struct operation *asking = session->asking;
    int error = asking != NULL && asking->last_error != 0 ? asking->last_error : session->error;
    if (error == 0 && asking != NULL && asking->state == OPERATION_SENT) return LOCKSTEP_ETIMEDOUT;

    /* Only the outcome of OpenSession is unknown. The command itself was never sent. */
    return error == LOCKSTEP_EUNKNOWN ? LOCKSTEP_EUNAVAILABLE : error;
}

/* End the operation with an error that names the thing it was waiting for. */
static void operation_deadline_passed(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    char text[LOCKSTEP_TEXT_BYTES_MAX];

    if (operation->is_pending) {
        snprintf(text, sizeof text, "the command was applied, but its reply has not come within %" PRIu32 " ms",
                 operation->deadline_ms);
        operation_fail(operation, LOCKSTEP_ETIMEDOUT, true, text);
        return;
    }

    if (operation->state == OPERATION_SENT) {
        snprintf(text, sizeof text, "no answer within %" PRIu32 " ms", operation->deadline_ms);
        snprintf(operation->at->cause, sizeof operation->at->cause, "%s", text);
        operation_fail(operation, LOCKSTEP_ETIMEDOUT, true, text);
        return;
    }

    /* The operation was waiting for the shard map, so the cause is whatever kept the map from arriving. */
    if (operation->awaits_map && operation->hops == 0 && !operation->may_be_applied) {
        const char *trouble = lockstep_client_trouble(client);
        operation_fail(operation, client->has_met ? LOCKSTEP_EUNAVAILABLE : endpoint_all_failed_error(client), false,
                       trouble[0] != 0 ? trouble : "no node has answered in time");
        return;
    }

    /* The operation was redirected, and has not been sent to the new shard yet. */
    if (operation->state == OPERATION_SLEEPING && operation->hops > 0 && operation->attempts == 0) {
        snprintf(text, sizeof text, "the entity is moving between shards, and has not arrived within %" PRIu32 " ms",
                 operation->deadline_ms);
        operation_fail(operation, LOCKSTEP_EUNAVAILABLE, false, text);
        return;
    }

    /* Report why the last attempt failed, unless any attempt may have been applied. In that case an error such as
     * ENOTLEADER would wrongly suggest that nothing has happened. */
    int error = operation->last_error;
    if (operation->state == OPERATION_UNNUMBERED) error = unnumbered_error(&client->session);
    if (operation->may_be_applied) error = LOCKSTEP_ETIMEDOUT;
    if (error == 0) error = endpoint_all_failed_error(client);

    const char *trouble = lockstep_client_trouble(client);
    if (trouble[0] == 0) {
        snprintf(text, sizeof text, "no %s within %" PRIu32 " ms",
                 operation->may_be_applied ? "answer" : "connection was ready", operation->deadline_ms);
        trouble = text;
    }
    operation_fail(operation, error, false, trouble);
}

void client_give_up_when(struct lockstep_client *client, bool (*is_interrupted)(void))
{
    client->is_interrupted = is_interrupted;
}

/* If the process was told to stop, move the deadlines of the operations that no node is working on to the present. */
static void operations_give_up(struct lockstep_client *client, uint64_t now_ns)
{
    bool (*is_interrupted)(void) = client_root(client)->is_interrupted;
    if (is_interrupted == NULL || now_ns < client->give_up_check_ns) return;

    client->give_up_check_ns = now_ns + CLIENT_GIVE_UP_CHECK_MS * CLIENT_MS_NS;
    if (!is_interrupted()) return;

    /* An operation only moves towards the top of the heap, so the loop visits each one. */
    for (uint32_t i = 0; i < client->heap_count; i++) {
        struct operation *operation = client->heap[i];
        const bool is_new = now_ns < operation->started_ns + CLIENT_GIVE_UP_MS * CLIENT_MS_NS;
        const bool is_served =
            operation->state == OPERATION_SENT && !endpoint_is_quiet(operation->at, now_ns, client->quiet_ms);
        if (is_new || is_served) continue;

        operation->deadline_ns = operation->deadline_ns_max = now_ns;
        operation->deadline_ms = (uint32_t)((now_ns - operation->started_ns) / CLIENT_MS_NS);
        operation_schedule(operation, operation->due_ns);
    }
}

void operation_step(struct lockstep_client *client, uint64_t now_ns)
{
    operations_give_up(client, now_ns);
    session_step(&client->session, !TAILQ_EMPTY(&client->unnumbered), now_ns);

    while (client->heap_count > 0 && client->heap[0]->due_ns <= now_ns) {
        struct operation *operation = client->heap[0];
        operation_extend_deadline(operation, now_ns);
        if (now_ns >= operation->deadline_ns) {
            operation_deadline_passed(operation);
        } else if (operation->state == OPERATION_SLEEPING) {
            operation_schedule(operation, UINT64_MAX);
            bool needs_number = operation->numbers_itself && operation->seq == 0; /* it comes from another shard */
            if (needs_number) {
                wait_for_session(client, operation);
                operation_number(client);
            } else {
                wait_for_connection(client, operation);
            }
        } else {
            lk_assert(operation->state == OPERATION_SENT);
            attempt_check_silence(operation, now_ns);
        }
    }
}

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
    if (from_server && (plan.again || error_is_transient(failed->error)))
        text_format(operation->at->cause, sizeof operation->at->cause, "%s", failed->text);

    if (!plan.again) {
        operation_fail(operation, plan.error, plan.may_be_applied, failed->text);
        return;
    }

    /* The flag is never cleared here: a rejection of this attempt says nothing about an earlier one. */
    operation->may_be_applied = operation->may_be_applied || plan.may_be_applied;
    operation->last_error = plan.error;
    if (failed->is_foreign) shards_want_map(client_root(operation->client));
    operation_retry(operation, failed, from_server);
}

/* Keep a copy of the response until the trailers arrive, because only they say whether the call succeeded. */
static void operation_answer(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n)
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

/* The first redirect is followed immediately. Further redirects mean that the bucket is in transit, so back off. */
static uint32_t redirect_pause_ms(uint32_t hops)
{
    if (hops == 0) return 0;
    return MIN(1u << MIN(hops, 8u), MOVE_PAUSE_MS_MAX);
}

/* A shard has redirected the request, or is fenced. The old session would answer a retry with the same rejection, so
 * the request always continues as a new operation, even at the same shard. */
static void operation_leave_shard(struct operation *operation, const struct lockstep_result *result)
{
    struct lockstep_client *root = client_root(operation->client);
    struct pb_moved moved = {0};
    const bool is_moved = shards_take_redirect(root, operation->kind, result, &moved);
    struct lockstep_client *to = is_moved ? shards_client(root, moved.shard) : NULL;

    /* A redirect that carries a new request is progress, as when a list continues at the next shard. */
    const uint32_t hops = moved.request.size > 0 ? 0 : operation->hops;
    const struct slice payload = moved.request.size > 0 ? moved.request : operation_payload(operation);

    /* A session returns the stored result for a repeated seq. This rejection therefore proves that no earlier
     * attempt was applied either, so the command can safely get a new seq at another shard. */
    if (operation->key_bytes == 0 && !operation->is_pending) operation->may_be_applied = false;
    operation->hops = hops;
    if (is_moved)
        operation->hops++;
    else
        operation->detours++;

    uint32_t pause_ms = redirect_pause_ms(hops);
    if (to == NULL) {
        to = operation->client;
        pause_ms = PAUSE_FOR_MAP;
    }
    if (operation->detours > DETOURS_MAX || !operation_move(operation, to, payload, pause_ms))
        operation_fail(operation, LOCKSTEP_EUNAVAILABLE, false, result->text);
}

/* The call has ended: retry, follow a redirect, wait for a deferred reply, or deliver the result. */
static void operation_call_end(void *owner, struct endpoint *from, const struct grpc_client_result *call_result)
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
