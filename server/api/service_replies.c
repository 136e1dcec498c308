/* SPDX-License-Identifier: Apache-2.0 */
/* service_replies.c - Propose and Query calls that wait for an entity's deferred reply. Thread: loop. Owns: the waiters.
 *
 *   LOCKSTEP_PENDING ──> asleep, as a watcher ── the event ──> READY ──> the query `.reply` ──> the result ends the call
 *                           ^                                    ^          │       │
 *                           │                         next tick  └─ DELAYED <┘ error │
 *                           └───────────────────────────────────────────────────────┘ still pending
 *
 * The command of a waiter is applied, so call_fail() and its relatives, which may say "not appended", must not end the call.
 * Rules, worded in README.md: SV7 events-wake; SV16 calls-wait-for-replies; SV17 applied-stays-applied. */
#include <stdio.h>
#include <string.h>

#include "server/api/http_calls.h"

enum {
    WAITERS_ASKING_MAX = 256, /* queries in the node, so that a flood of wake-ups leaves the capacity to clients */
    WAITER_CHECK_MS = 10000,  /* between two queries without an event */
    WAITER_FAILING_MS = 5000, /* longer than an election */
    WAITER_STALENESS_MS = 2000,
    WAITER_NUMBER_DIGITS_MAX = 20,
};

struct waiter {
    struct reply first; /* the pending answer; its body is `query` */
    uint64_t cluster_id;
    uint64_t woken_ns;
    uint8_t query[];
};

/* --- the end of the call --- */

void waiter_give_up(struct call *call, enum grpc_status status, const char *why)
{
    static const struct grpc_pair pending = {{"lockstep-outcome", 16}, {"pending", 7}};
    const struct waiter *waiter = call->waiter;
    char text[GRPC_STATUS_MESSAGE_BYTES_MAX];
    int bytes = snprintf(text, sizeof text, "the command was applied, but has no reply yet, and %s", why);
    const int query_bytes = (int)waiter->first.body_bytes;
    if (bytes + query_bytes < (int)sizeof text / 4 * 3) /* never half a query */
        snprintf(text + bytes, sizeof text - (size_t)bytes, "; any node gives the reply to the query `%.*s`",
                 query_bytes, (const char *)waiter->query);
    call_finish_with(call, status, text, &pending, 1);
}

static void waiter_fail(struct call *call, int error)
{
    struct api *api = call->connection->api;
    if (error == LOCKSTEP_ENOTFOUND) /* NOT_FOUND would make a client send the command again in a new session */
        call_finish(call, GRPC_UNAVAILABLE,
                    "the cluster was restored or recovered while the reply was pending; the outcome is unknown");
    else if (api->stopping)
        waiter_give_up(call, GRPC_UNAVAILABLE, "this node is stopping");
    else if (api_now_ns(api) - call->waiter->woken_ns < (uint64_t)WAITER_FAILING_MS * API_MS)
        call_enqueue(call, &api->waiters.delayed);
    else
        waiter_give_up(call, GRPC_UNAVAILABLE,
                       error == LOCKSTEP_EFULL ? "this node is full" : "this node has no leader or no working machine");
}

void waiter_review(struct call *call)
{
    const struct waiter *waiter = call->waiter;
    if (waiter != NULL && admission_check_reply(call, waiter->query, waiter->first.body_bytes) == LOCKSTEP_EDENIED)
        call_finish(call, GRPC_PERMISSION_DENIED, call->denial != NULL ? call->denial->text : "");
}

void waiter_end(struct call *call)
{
    if (call->waiter == NULL) return;
    struct waiters *all = &call->connection->api->waiters;
    watcher_end(call);
    all->asking -= call->work != WORK_NONE;
    all->count--;
    call->connection->quota->used[QUOTA_STREAMS]--;
    pool_give(&call->connection->budget, call->waiter);
}

/* --- sleeping --- */

/* SV7: the reply was pending after the command at this position, so its event comes later. */
static void waiter_sleep(struct call *call, log_position position)
{
    const struct waiter *waiter = call->waiter;
    const uint8_t *end = waiter->query + waiter->first.body_bytes, *number = end;
    while (number[-1] != ' ' && end - number < WAITER_NUMBER_DIGITS_MAX) number--;
    char name[sizeof ".reply/" + WAITER_NUMBER_DIGITS_MAX];
    int bytes = snprintf(name, sizeof name, ".reply/%.*s", (int)(end - number), (const char *)number);
    const struct history_cursor event = {
        .exact = true, .prefix = {(const uint8_t *)name, (size_t)bytes}, .position = position + 1};
    if (call->connection->api->stopping)
        waiter_fail(call, LOCKSTEP_EUNAVAILABLE);
    else if (!watcher_sleep(call, event, WAITER_CHECK_MS))
        waiter_give_up(call, GRPC_UNAVAILABLE, "this node has no space for another waiting call");
}

void waiter_wake(struct call *call)
{
    struct api *api = call->connection->api;
    watcher_end(call);
    call->waiter->woken_ns = api_now_ns(api);
    call_enqueue(call, &api->waiters.ready);
}

bool waiter_begin(struct call *call, const struct reply *answer)
{
    struct connection *connection = call->connection;
    struct api *api = connection->api;
    if (!reply_is_pending(answer->code, answer->body, answer->body_bytes) || !call->may_wait ||
        node_machine_kind_of(api->node) == NODE_MACHINE_PLAIN)
        return false;
    struct waiter *waiter = pool_take(&connection->budget, sizeof *waiter + answer->body_bytes);
    if (waiter == NULL) {
        call_finish(call, GRPC_UNAVAILABLE, "the command was applied, but this client has used up its memory");
        return true;
    }
    *waiter = (struct waiter){.first = *answer, .cluster_id = node_cluster_id(api->node)};
    waiter->first.body = memcpy(waiter->query, answer->body, answer->body_bytes);
    call->waiter = waiter;
    api->waiters.count++;
    call_lift_default_deadline(call);
    connection_touch(connection); /* a client of HTTP/1.1 may have closed its side already */
    if (++connection->quota->used[QUOTA_STREAMS] > quota_limit(api, QUOTA_STREAMS))
        waiter_give_up(call, GRPC_UNAVAILABLE, quota_refusal(connection, QUOTA_STREAMS).text);
    else
        waiter_sleep(call, answer->position);
    return true;
}

/* --- asking --- */

static int waiter_ask(struct call *call)
{
    struct api *api = call->connection->api;
    const struct waiter *waiter = call->waiter;
    if (api->stopping) return LOCKSTEP_EUNAVAILABLE;
    uint32_t work = work_try(call, WORK_REPLY, waiter->first.body_bytes);
    if (work == WORK_NONE) return LOCKSTEP_EFULL;
    const struct node_query query = {
        .client = quota_name(call->connection->quota),
        .consistency = NODE_BOUNDED_STALE,
        .min_index = waiter->first.index, /* SV16: an older state does not know the reply's number */
        .cluster_id = waiter->cluster_id,
        .max_staleness_ns = (uint64_t)WAITER_STALENESS_MS * API_MS,
        .timeout_ns = (uint64_t)WAITER_FAILING_MS * API_MS,
        .query = waiter->query,
        .query_bytes = (uint32_t)waiter->first.body_bytes,
        .ret_place = &api->works[work].place};
    int rc = node_query(api->node, &query, false, work);
    api->waiters.asking += work_await(call, work, rc);
    return rc;
}

bool waiters_serve(struct api *api)
{
    struct waiters *all = &api->waiters;
    for (unsigned served = 0; !TAILQ_EMPTY(&all->ready) && all->asking < WAITERS_ASKING_MAX; served++) {
        if (served == WAITERS_ASKING_MAX) return true;
        struct call *call = TAILQ_FIRST(&all->ready);
        call_enqueue(call, NULL);
        int rc = waiter_ask(call);
        if (rc != 0) waiter_fail(call, rc);
    }
    return false;
}

/* HE4: an idempotency key moves with its entity, so a repetition at the other shard goes on waiting there. */
static bool waiter_may_be_redirected(const struct call *call, const struct reply *answer)
{
    return answer->code == LOCKSTEP_MOVED && call->key.session != 0 && call->grpc == NULL &&
           call->connection->http_call->is_for_entities;
}

void waiter_answered(struct call *call, const struct reply *answer)
{
    const struct waiter *waiter = call->waiter;
    call->connection->api->waiters.asking--;
    if (answer->error != 0) {
        waiter_fail(call, answer->error);
    } else if (reply_is_pending(answer->code, answer->body, answer->body_bytes)) {
        waiter_sleep(call, answer->position);
    } else if (answer->code >= LOCKSTEP_MOVED && call->method != &method_query &&
               !waiter_may_be_redirected(call, answer)) {
        /* SV17: as the answer to a command, this refusal would say that nothing was applied. */
        waiter_give_up(call, GRPC_UNAVAILABLE, "its entity is no longer served by this shard");
    } else if (call->method == &method_query) {
        query_answered(call, answer);
    } else {
        struct reply result = *answer;
        result.index = waiter->first.index;
        result.position = waiter->first.position;
        propose_answered(call, &result);
    }
}
