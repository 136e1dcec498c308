/* SPDX-License-Identifier: Apache-2.0 */
/* api.c - wires the layers of the API server together, and drives them: startup, the node's callbacks, the
 * per-iteration flush, the periodic tick, and shutdown.
 * Thread: loop. Owns: struct api, including the pool for all client memory.
 *
 * Three things drive the server besides socket events. The node's callbacks deliver outcomes, each with a tag that
 * identifies the waiting call. They run inside the node and must not submit new requests, so follow-up work is
 * queued. api_flush() does that work once per loop iteration, and then writes the connections. A periodic timer, the
 * tick, handles deadlines, retries and housekeeping. */
#include "server/api/api.h"

#include <malloc.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/api/http/http.h"
#include "server/api/http/json_thread.h"

enum {
    SCAN_MS = 1000,
    PROBE_INTERVAL_MS_MAX = 3000,     /* a stop cannot wait for a load balancer that checks more rarely */
    JSON_WAIT_MS_MAX = 2000,          /* a longer wait for the transcoder is a problem */
    JSON_LARGE_WAIT_MS_MAX = 20000,   /* the same for large messages, which may take seconds each */
    RELEASE_BYTES_PER_TICK = 4 << 20, /* limits the pause of the loop */
    TRIM_BYTES_MIN = 2 << 20,
    CONNECTION_HEAP_BYTES = 32 << 10, /* approximate heap usage of a TLS connection, outside the pool */
    ADMIN_WORKS = 3,                  /* a leadership transfer, a membership change, and a retry of either */
};

/* ---- time ---- */

/* Age the free lists, and return memory to the system after a peak. free() alone releases only the top of the
 * heap. Call once per second. */
static void api_memory_return(struct api *api)
{
    struct pool *pool = &api->pool, *monitor = &api->quotas.monitor.memory;
    size_t others = (size_t)(api->connection_count + api->unidentified.slots_used) * CONNECTION_HEAP_BYTES;
    size_t bytes = others + pool->bytes + monitor->bytes;
    api->heap_peak_bytes = MAX(api->heap_peak_bytes, others + pool->peak_bytes + monitor->peak_bytes);

    pool_age(pool);
    pool_age(monitor);

    /* malloc_trim() walks the whole heap, so call it only when enough has been freed. */
    if (api->heap_peak_bytes - bytes < TRIM_BYTES_MIN) return;
    api->heap_peak_bytes = bytes;
    (void)malloc_trim(0);
}

static void on_tick(uv_timer_t *timer)
{
    struct api *api = timer->data;
    uint64_t now_ns = api_now_ns(api);

    turns_observe(api);
    failures_note_obstacle(api);
    calls_expire(api, now_ns);
    calls_retry(api);
    api->watchers.tick_ns = now_ns;
    api->changed |= !TAILQ_EMPTY(&api->watches); /* a leader may become writable without a change of role */

    pool_release(&api->pool, RELEASE_BYTES_PER_TICK);
    pool_release(&api->quotas.monitor.memory, RELEASE_BYTES_PER_TICK);

    /* The remaining tasks run once per second. */
    if (now_ns - api->scanned_ns < (uint64_t)SCAN_MS * API_MS) return;
    api->scanned_ns = now_ns;
    api_memory_return(api);
    failures_review(api);
    admission_warn(api);
    audit_tick(&api->audit);
    connections_review(api, now_ns);
}

/* ---- callbacks of the node: record outcomes and queue the answers ---- */

/* Look up the pending request that the node is answering. The tag is an index into api->works. */
static struct work *work_of(struct api *api, uint64_t tag)
{
    lk_assert(tag < api->work_count);
    lk_assert(api->works[tag].kind != WORK_FREE);
    return &api->works[tag];
}

static void on_proposed(void *api, uint64_t tag, const struct reply *outcome)
{
    const struct work *work = work_of(api, tag);
    if (outcome->error == LOCKSTEP_ESKIPPED && !outcome->is_repeated) rehearsal_note_crash(api, work, outcome);

    if (work->kind == WORK_BATCH) {
        stream_answered(api, (uint32_t)tag, outcome);
        return;
    }

    if (work->flow != NULL) turn_finish(api, work->flow, work->bytes, outcome);

    /* A pipelined call has several commands in flight, and must know which one is being answered. */
    if (work->call != NULL && work->call->method == &method_service_call)
        service_call_expect(work->call, (uint32_t)tag);
    struct call *call = work_conclude(api, tag);
    if (call == NULL) return;

    if (call->trace != NULL) call_trace_answer(call, outcome);
    call->method->applied(call, outcome);
}

static void on_queried(void *api, uint64_t tag, const struct reply *answer)
{
    if (work_of(api, tag)->is_rehearsal) {
        rehearsal_answered(api, (uint32_t)tag, answer);
        return;
    }

    struct call *call = work_conclude(api, tag);
    if (call == NULL) return;

    if (call->trace != NULL) call_trace_answer(call, answer);
    call->method->queried(call, answer);
}

static void on_query_chunk(void *api, uint64_t tag, const struct reply *answer)
{
    const struct work *work = work_of(api, tag);
    if (work->call == NULL || work->is_rehearsal) return;

    if (work->call->method == &method_service_call) service_call_chunk_came(work->call, answer);
}

static void on_transferred(void *api, uint64_t tag, int error)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) transfer_answered(call, error);
}

static void on_member_changed(void *api, uint64_t tag, const struct node_change_result *result)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) change_answered(call, result);
}

static void on_backup_answered(void *api, uint64_t tag, int error, const struct backup_answer *answer)
{
    struct call *call = work_conclude(api, tag);
    if (call != NULL) backup_call_answered(call, error, answer);
}

static void on_changed(void *context)
{
    struct api *api = context;
    api->changed = true;
}

/* JSON is converted on the node that the client has called, so another leader would not help. A wait for the
 * transcoder is therefore only reported, and is no part of the node's delay. */
static size_t on_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX])
{
    const struct api *api = context;
    size_t count = admission_warnings(context, ret);

    const bool json_waits = json_thread_wait_ns(api->json[0]) >= (uint64_t)JSON_WAIT_MS_MAX * API_MS ||
                            json_thread_wait_ns(api->json[1]) >= (uint64_t)JSON_LARGE_WAIT_MS_MAX * API_MS;
    if (json_waits)
        ret[count++] = (struct node_owner_warning){PROBLEM_APPLY_LAG_HIGH, "JSON calls wait for this node's transcoder",
                                                   "check this node's CPU, memory and disk, or use another node"};

    if (api->failures.fact[0] != 0) {
        ret[count] = (struct node_owner_warning){.code = PROBLEM_CALLS_REJECTED, .advice = api->failures.advice};
        memcpy(ret[count++].fact, api->failures.fact, sizeof api->failures.fact);
    }
    return count;
}

struct node_owner api_node_owner(struct api *api)
{
    return (struct node_owner){.context = api,
                               .proposed = on_proposed,
                               .queried = on_queried,
                               .query_chunk = on_query_chunk,
                               .transferred = on_transferred,
                               .member_changed = on_member_changed,
                               .backup_answered = on_backup_answered,
                               .changed = on_changed,
                               .warnings = on_warnings};
}

/* ---- open, iteration, stop, close ---- */

/* Free the server. This runs once the last libuv handle has closed, which is some time after api_close(). */
static void api_free(struct api *api)
{
    lk_assert(api->closing);

    /* The node no longer answers the requests that are still open. */
    for (uint32_t i = 0; i < api->works_used; i++) quota_release(api, api->works[i].caller);

    stream_forget(api);
    while (!LIST_EMPTY(&api->closed)) api_connection_free(LIST_FIRST(&api->closed));
    audit_close(&api->audit);
    pool_close(&api->pool);
    pool_close(&api->quotas.monitor.memory);
    arena_close(&api->unpack);

    buffer_close(&api->service_calls.query);
    buffer_close(&api->service_calls.status);
    buffer_close(&api->http_call_text);
    buffer_close(&api->methods.scratch);

    shard_answers_free(api->shard_answers);
    for (size_t i = 0; i < API_COUNTED_METHODS_MAX; i++) free(api->method_counts[i]);
    free(api->works);
    free(api);
}

static const struct port_owner port_owner = {.grpc = &router_ops,
                                             .http_advance = http_advance,
                                             .http_send = http_send,
                                             .http_has_output = http_call_has_output,
                                             .http_close = http_call_close,
                                             .call_review = admission_call_review,
                                             .call_dismiss = admission_call_dismiss,
                                             .closed = api_free};

static void on_api_handle_closed(uv_handle_t *handle)
{
    api_handle_closed(handle->data);
}

static void api_defaults_apply(struct api_options *options)
{
    const uint64_t second_ns = 1000 * (uint64_t)API_MS;
    if (options->silence_ns_max == 0) options->silence_ns_max = 10 * second_ns;
    if (options->handshake_ns_max == 0) options->handshake_ns_max = 3 * second_ns;
    if (options->idle_ns_max == 0) options->idle_ns_max = 900 * second_ns;
    if (options->stall_ns_max == 0) options->stall_ns_max = 30 * second_ns;
    if (options->http_body_bytes_max == 0) options->http_body_bytes_max = 4 << 20;
    if (options->clients_bytes_max == 0) options->clients_bytes_max = API_POOL_BYTES_MAX;
    if (options->monitor_bytes_max == 0) options->monitor_bytes_max = API_MONITOR_BYTES_MAX;
    if (options->quota_percent == 0) options->quota_percent = 100;
    if (options->window_min == 0) options->window_min = 1;
    if (options->iteration_ns_max == 0) options->iteration_ns_max = 2 * API_MS;
}

int api_open(const struct api_options *options, struct api **ret, char *why, size_t why_capacity)
{
    struct api *api = calloc(1, sizeof *api);
    if (api == NULL) return LOCKSTEP_ENOMEM;

    api->options = *options;
    api->owner = &port_owner;
    api_defaults_apply(&api->options);

    TAILQ_INIT(&api->watchers.queues[false]);
    TAILQ_INIT(&api->watchers.queues[true]);
    unidentified_open(&api->unidentified);
    TAILQ_INIT(&api->monitors);
    TAILQ_INIT(&api->waiting);
    TAILQ_INIT(&api->call_batches);
    TAILQ_INIT(&api->watches);
    TAILQ_INIT(&api->service_calls.ready);
    TAILQ_INIT(&api->service_calls.delayed);
    TAILQ_INIT(&api->methods.ready);
    TAILQ_INIT(&api->methods.delayed);

    buffer_open(&api->service_calls.query, API_POOL_BYTES_MAX);
    buffer_open(&api->service_calls.status, API_POOL_BYTES_MAX);
    buffer_open(&api->methods.scratch, API_POOL_BYTES_MAX);
    buffer_open(&api->http_call_text, api->options.http_body_bytes_max);

    audit_open(api);
    pool_open(&api->pool, api->options.clients_bytes_max);
    backlogs_open(api);

    /* Reserve a slot for every request that the node can hold, so that the table never has to grow. */
    api->work_count = options->proposals_max + options->queries_max + ADMIN_WORKS;
    api->works = calloc(api->work_count, sizeof *api->works);
    if (api->works == NULL || !arena_open(&api->unpack, API_UNPACK_BYTES_MAX)) {
        free(api->works);
        free(api);
        return LOCKSTEP_ENOMEM;
    }

    /* From here on, libuv holds handles, and only api_close() can free the struct. */
    for (struct port *port = api->ports; port < api->ports + PORTS; port++) {
        uv_tcp_init(options->loop, &port->listener); /* cannot fail: no socket is created yet */
        port->listener.data = api;
    }
    uv_timer_init(options->loop, &api->tick);
    uv_idle_init(options->loop, &api->busy);
    api->tick.data = api->busy.data = api;
    api->handles = PORTS + 2; /* the listeners, `tick` and `busy` */

    int rc = ports_bind(api, why, why_capacity);
    if (rc != 0) {
        api_close(api);
        return rc;
    }
    *ret = api;
    return 0;
}

void api_attach(struct api *api, struct node *node)
{
    lk_assert(api->node == NULL);
    api->node = node;
    pacer_open(&api->pacer, turns_options(api));
    quotas_open(api);
    uv_timer_start(&api->tick, on_tick, API_TICK_MS, API_TICK_MS);
}

/* Nothing to do: an active idle handle merely keeps the loop from sleeping. */
static void on_busy(uv_idle_t *busy)
{
    (void)busy;
}

void api_flush(struct api *api)
{
    if (api->node == NULL) return;

    /* Run everything that produces output before the connections are written. */
    stream_propose_waiting(api);
    watchers_serve(api);
    if (api->changed) {
        api->changed = false;
        health_notify_watchers(api);
        calls_retry(api);
    }

    turns_serve(api);
    service_calls_serve(api);
    method_calls_serve(api);
    call_batches_serve(api);

    connections_serve(api);
    backlogs_shed(api);
    bool offered = ports_catch_up(api);
    api->begun_ns = 0; /* the next read starts the time for reading */
    unidentified_assign_slots(api);

    /* No event announces work that was left over for lack of time, so keep the loop awake. */
    const bool has_work_left = quotas_are_due(&api->quotas) || watchers_are_due(api) || method_calls_are_due(api) ||
                               offered || !TAILQ_EMPTY(&api->service_calls.ready) || !TAILQ_EMPTY(&api->call_batches);
    if (has_work_left)
        uv_idle_start(&api->busy, on_busy);
    else
        uv_idle_stop(&api->busy);
}

bool api_is_probed(const struct api *api)
{
    return api->probed_ns != 0 && api_now_ns(api) - api->probed_ns < (uint64_t)PROBE_INTERVAL_MS_MAX * API_MS;
}

void api_leaving_set(struct api *api, bool is_leaving)
{
    api->is_leaving = is_leaving;
    api->changed = true; /* tell the health watchers */
}

static void api_port_close(struct port *port)
{
    uv_handle_t *listener = (uv_handle_t *)&port->listener;
    port->offered = false;
    if (!uv_is_closing(listener)) uv_close(listener, on_api_handle_closed);
}

void api_announce_stop(struct api *api)
{
    /* Close the port first. A proxy that connects again is then refused before it has sent a request, and can safely
     * try another node. */
    api_port_close(&api->ports[PORT_CLIENT]);

    for (struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link)) {
        if (c->grpc == NULL) continue;
        grpc_conn_announce_end(c->grpc);
        connection_touch(c);
    }
}

bool api_has_connections(const struct api *api)
{
    return !LIST_EMPTY(&api->connections);
}

void api_stop(struct api *api)
{
    if (api->stopping) return;
    api->stopping = true;
    api->watchers.epoch++; /* makes every watcher due for a visit, which ends the watch */
    api_leaving_set(api, true);
    for (struct port *port = api->ports; port < api->ports + PORTS; port++) api_port_close(port);

    /* Monitor connections are unauthenticated, and must not be able to delay the shutdown. */
    while (!TAILQ_EMPTY(&api->monitors)) api_connection_close(TAILQ_FIRST(&api->monitors));

    /* Let clients finish their calls. Streams that would never finish end in their `stop` handler. */
    for (struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link)) {
        connection_visit_calls(c, call_stop, NULL);
        if (c->grpc != NULL) grpc_conn_drain(c->grpc);
        c->drained = true;
        connection_touch(c);
    }
}

uint32_t api_connection_count(const struct api *api)
{
    return api->connection_count;
}

bool api_drained(const struct api *api)
{
    if (api->works_waiting > 0 || api->methods.count > 0 || quotas_are_due(&api->quotas)) return false;
    if (uv_is_active((const uv_handle_t *)&api->busy)) return false; /* api_flush() has left work */
    for (const struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link))
        if (connection_has_output(c)) return false;
    return true;
}

void api_close(struct api *api)
{
    if (api == NULL || api->closing) return;
    api_stop(api);
    api->closing = true;

    while (!LIST_EMPTY(&api->connections)) api_connection_close(LIST_FIRST(&api->connections));
    forwarders_close(api);
    json_thread_close(api->json[false]);
    json_thread_close(api->json[true]);

    audit_stop(&api->audit);
    uv_close((uv_handle_t *)&api->tick, on_api_handle_closed);
    uv_close((uv_handle_t *)&api->busy, on_api_handle_closed);
}
