/* SPDX-License-Identifier: Apache-2.0 */
/* work.c - tracks the requests that wait for the node. Thread: loop. Owns: api.works.
 *
 * Each such request occupies a slot in a fixed table, called a work. The slot's index is passed to the node as a
 * tag, and comes back with the answer. The indirection lets a call end at any time: the work stays, and the late
 * answer is dropped.
 *
 * A work is charged to the connection and to the client's quota until the node has answered. A client therefore
 * cannot evade the limits by cancelling calls or by reconnecting. */
#include <sys/param.h>

#include "server/api/calls/calls.h"

/* No window limits the number of urgent commands, so each counts as at least this size in the client's quota. */
enum { WORK_URGENT_BYTES_MIN = 256 };

uint32_t work_take(struct api *api, enum work_kind kind, struct call *call)
{
    uint32_t work = api->work_free;
    struct connection *connection = call->connection;
    if (work == api->work_count) return WORK_NONE;

    /* No single connection may use up the node's capacity. A batch counts its commands one by one, in stream.c. */
    if (kind == WORK_QUERY) {
        if (connection->asked_queries >= api->options.queries_max / API_CONN_SHARE) return WORK_NONE;
        connection->asked_queries++;
        connection->quota->used[QUOTA_QUERIES]++;
    } else if (kind != WORK_BATCH) {
        connection->asked++;
    }

    /* The free list ends in the unused part of the array, so that pages become resident only when needed. */
    if (work == api->works_used) {
        api->works_used++;
        api->work_free = api->works_used;
    } else {
        api->work_free = api->works[work].next_free;
    }

    api->works[work] =
        (struct work){.kind = kind, .call = call, .connection = connection, .method = call->rehearsal.method};
    api->works_waiting++;
    return work;
}

/* The quota counter to which this work's bytes are charged. */
static uint64_t *work_bytes_used(const struct work *work)
{
    return &work->connection->quota->used[work->kind == WORK_QUERY ? QUOTA_QUERY_BYTES : QUOTA_COMMAND_BYTES];
}

uint32_t work_try(struct call *call, enum work_kind kind, size_t bytes)
{
    struct api *api = call->connection->api;

    /* A command that has had its turn is within the client's quota, and the pacer counts its bytes. */
    struct pacer_group *flow = kind == WORK_COMMAND ? call->flow : NULL;
    if (flow == NULL && quota_reached(api, call->connection->quota, kind == WORK_QUERY, bytes) != QUOTA_NONE)
        return WORK_NONE;

    const bool is_callers_query = call->caller != nullptr && kind == WORK_QUERY;
    if (is_callers_query && quota_reached(api, call->caller, true, bytes) != QUOTA_NONE) return WORK_NONE;

    uint32_t work = work_take(api, kind, call);
    if (work == WORK_NONE) return WORK_NONE;

    struct work *w = &api->works[work];
    w->flow = flow;
    w->bytes = kind == WORK_COMMAND && flow == NULL ? MAX(bytes, WORK_URGENT_BYTES_MIN) : bytes;
    if (flow == NULL) *work_bytes_used(w) += w->bytes;

    w->caller = quota_retain(call->caller);
    if (is_callers_query) {
        w->caller->used[QUOTA_QUERIES]++;
        w->caller->used[QUOTA_QUERY_BYTES] += w->bytes;
    }
    return work;
}

uint32_t work_admit(struct call *call, enum work_kind kind, size_t bytes)
{
    uint32_t work = work_try(call, kind, bytes);
    if (work != WORK_NONE) return work;

    /* Tell the client whether the limit was the client's own quota or the capacity of the node. */
    enum quota_kind reached = quota_reached(call_api(call), call->connection->quota, kind == WORK_QUERY, bytes);
    if (reached != QUOTA_NONE)
        call_fail_quota(call, reached);
    else
        call_fail(call, LOCKSTEP_EFULL, "the request");
    return WORK_NONE;
}

bool work_await(struct call *call, uint32_t work, int rc)
{
    struct api *api = call_api(call);
    if (rc != 0) {
        if (work != WORK_NONE) work_free(api, work);
        return false;
    }

    const struct work *w = &api->works[work];
    if (w->flow != NULL) pacer_begin(&api->pacer, w->flow, w->bytes, api_now_ns(api));
    call->work = work;
    return true;
}

static void work_release_caller(struct api *api, const struct work *work)
{
    if (work->kind == WORK_QUERY) {
        work->caller->used[QUOTA_QUERIES]--;
        work->caller->used[QUOTA_QUERY_BYTES] -= work->bytes;
    }
    quota_release(api, work->caller);
}

void work_free(struct api *api, uint32_t work)
{
    struct work *w = &api->works[work];
    lk_assert(w->kind != WORK_FREE);

    if (w->call != NULL) api->works_waiting--;
    if (w->flow == NULL) *work_bytes_used(w) -= w->bytes;
    if (w->kind == WORK_QUERY) {
        w->connection->asked_queries--;
        w->connection->quota->used[QUOTA_QUERIES]--;
    } else if (w->kind != WORK_BATCH) {
        w->connection->asked--;
    }

    if (w->caller != nullptr) work_release_caller(api, w);

    /* This may free a closed connection, so the counters are updated first. */
    if (w->kind != WORK_BATCH) connection_answered(w->connection);
    *w = (struct work){.kind = WORK_FREE, .next_free = api->work_free};
    api->work_free = work;
}

void work_abandon(struct api *api, uint32_t work)
{
    struct work *w = &api->works[work];
    if (w->kind == WORK_QUERY && !api->closing && node_query_cancel(api->node, w->place, work)) {
        work_free(api, work);
        return;
    }

    /* The slot stays allocated, because the node will still answer with this tag. */
    w->call = NULL;
    api->works_waiting--;
}

struct call *work_conclude(struct api *api, uint64_t work)
{
    lk_assert(work < api->work_count);
    struct call *call = api->works[work].call;
    if (call != NULL) call->work = WORK_NONE;
    work_free(api, (uint32_t)work);
    return call;
}
