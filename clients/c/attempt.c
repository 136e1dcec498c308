/* SPDX-License-Identifier: Apache-2.0 */
/* attempt.c - sends the waiting operations to an endpoint, alone or in a batch, and recalls them for a new leader.
 *
 * operation_outlives_key() stops a retry that could apply a command twice (C2 in README.md). Thread: the owner's. */
#include <sys/param.h>

#include "base/clock.h"
#include "clients/c/operation.h"

/* A follower forwards only while this client cannot reach the leader that the cluster named. Otherwise the client
 * contacts the leader directly: that is one hop less, and a forwarded command can be lost on two connections. */
bool client_may_be_forwarded(const struct lockstep_client *client)
{
    const struct endpoint *leader = client->leader_hint;
    if (leader == NULL) return false;
    if (leader->is_foreign) return true;

    return leader->failures >= CLIENT_FORWARD_FAILURES || leader->late_greetings >= CLIENT_FORWARD_LATE_GREETINGS;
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
    operation->failure[0] = 0;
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
    else if (operation->quiet_ms == 0)
        operation->quiet_ms = client->quiet_ms;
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
        operation_fail(operation, error, false, endpoint_causes_of(operation));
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
