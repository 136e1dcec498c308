/* SPDX-License-Identifier: Apache-2.0 */
/* forward.c - sends requests to other shards on behalf of this node's clients. Thread: loop. Owns: the forwarders.
 *
 * A forwarder wraps one instance of the C client library, and acts for one client name. Forwarders are opened on
 * demand, and closed after a minute without use. A poll handle and a timer drive the library from the node's event
 * loop. A forward is a single request in flight through a forwarder.
 *
 * A forwarder also keeps queue watches, which count the events of a job queue across all shards. They let a waiting
 * Take notice a new job before the next poll. */
#include "server/api/calls/forward.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "server/api/calls/calls.h"

enum {
    FORWARDERS_MAX = 256,
    FORWARDER_MEMORY_BYTES = 96 << 20, /* per forwarder */
    FORWARDER_IDLE_MS = 60000,         /* idle timeout of a forwarder, and of a queue watch */
    FORWARDER_QUEUES_MAX = 64,         /* watched queues; calls for any further queues only poll */
    FORWARDER_NODE_DEADLINE_MS = 4000,
};

#define FORWARDER_OF_NODE "\n" /* no client has this name */

struct forwarder {
    struct api *api;
    LIST_ENTRY(forwarder) link;
    char name[COMMAND_CLIENT_BYTES_MAX];
    struct lockstep_client *client;
    struct pool_budget budget; /* accounts for the C client's copies of requests */
    uv_poll_t poll;
    uv_timer_t timer;
    unsigned handles; /* libuv handles that have not finished closing */
    unsigned holders; /* calls that use this forwarder, and keep it open */
    unsigned watches; /* how many of those calls are watches */
    uint64_t used_ns; /* time of the last use */
    struct queue_watch {
        struct forwarder *forwarder;
        struct lockstep_watch *watch; /* NULL = the slot is free */
        char name[sizeof EVENT_QUEUE + LOCKSTEP_WORD_BYTES];
        uint64_t events;
        uint64_t used_ns; /* 0 = the watch has ended, and must be closed */
    } queues[FORWARDER_QUEUES_MAX];
};

struct forward {
    struct call *call; /* NULL = the call has ended */
    struct forwarder *forwarder;
    forward_callback *callback;
    uint64_t *outage_ns;     /* receives the time if the shard does not answer; may be NULL */
    struct forward **holder; /* the call's pointer to this struct, cleared on completion */
    uint64_t key_window_ms;  /* the C client sets this */
};

/* --- forwarders --- */

static void forwarder_handle_closed(uv_handle_t *handle)
{
    struct forwarder *forwarder = handle->data;
    struct api *api = forwarder->api;
    if (--forwarder->handles > 0) return;

    lockstep_client_close(forwarder->client);
    free(forwarder);
    api_handle_closed(api);
}

/* Begin closing an unused forwarder. The memory is freed once libuv has closed both handles. */
static void forwarder_close(struct forwarder *forwarder)
{
    lk_assert(forwarder->holders == 0);
    LIST_REMOVE(forwarder, link);
    uv_close((uv_handle_t *)&forwarder->poll, forwarder_handle_closed);
    uv_close((uv_handle_t *)&forwarder->timer, forwarder_handle_closed);
}

void forwarders_close(struct api *api)
{
    while (!LIST_EMPTY(&api->forwarders)) forwarder_close(LIST_FIRST(&api->forwarders));
}

static void forwarder_timer_fired(uv_timer_t *timer);

/* Drive the C client, close idle watches, and schedule the next poll. */
static void forwarder_poll(struct forwarder *forwarder)
{
    const uint64_t now_ns = api_now_ns(forwarder->api), idle_ns = (uint64_t)FORWARDER_IDLE_MS * API_MS;
    (void)lockstep_client_poll(forwarder->client, 0);

    for (struct queue_watch *queue = forwarder->queues; queue < forwarder->queues + FORWARDER_QUEUES_MAX; queue++) {
        if (queue->watch == NULL || (queue->used_ns != 0 && now_ns < queue->used_ns + idle_ns)) continue;
        lockstep_watch_close(queue->watch);
        queue->watch = NULL;
    }

    const int timeout_ms = lockstep_client_timeout_ms(forwarder->client);
    if (forwarder->holders == 0 && now_ns > forwarder->used_ns + idle_ns) {
        forwarder_close(forwarder);
        return;
    }

    /* Wait at least 1 ms: a timer that keeps restarting with no delay would starve the rest of the loop. */
    const uint64_t delay_ms = timeout_ms < 0 ? FORWARDER_IDLE_MS : (uint64_t)MAX(timeout_ms, 1);
    uv_timer_start(&forwarder->timer, forwarder_timer_fired, delay_ms, 0);
}

static void forwarder_timer_fired(uv_timer_t *timer)
{
    forwarder_poll(timer->data);
}

static void forwarder_readable(uv_poll_t *poll, int status, int events)
{
    (void)status, (void)events;
    forwarder_poll(poll->data);
}

struct lockstep_client *forwarder_client(struct forwarder *forwarder)
{
    uv_timer_start(&forwarder->timer, forwarder_timer_fired, 0, 0);
    return forwarder->client;
}

struct lockstep_client *forwarder_root(const struct forwarder *forwarder)
{
    return forwarder->client;
}

/* Open a forwarder. The C client fetches the initial shard map from this node. */
static struct forwarder *forwarder_open(struct api *api, const char *name, char *why)
{
    const struct node_options *node = node_options_of(api->node);
    const bool is_of_node = strcmp(name, FORWARDER_OF_NODE) == 0;
    struct lockstep_client_options options = {.size = sizeof options,
                                              .deadline_ms = is_of_node ? FORWARDER_NODE_DEADLINE_MS : 0,
                                              .endpoints = node->members[node->self].client,
                                              .cluster_id = "", /* ignore the node's environment */
                                              .memory_bytes_max =
                                                  MIN(FORWARDER_MEMORY_BYTES, api->options.clients_bytes_max / 2)};
    api->options.relay_files(api->options.file_context, &options);

    /* Without a relay certificate, the request would arrive anonymously, and share idempotency keys and leases with
     * other clients (F12). */
    if (name[0] != 0 && !is_of_node && options.certificate[0] == 0) {
        strcpy(why,
               "this node cannot name its client to another shard, because its relay has no certificate; create one "
               "with 'lockstep cert client'");
        return NULL;
    }

    struct forwarder *forwarder = calloc(1, sizeof *forwarder);
    strcpy(why, "out of memory");
    if (forwarder == NULL || lockstep_client_open(&options, &forwarder->client, why, API_ERROR_TEXT_BYTES_MAX) != 0 ||
        uv_poll_init(api->options.loop, &forwarder->poll, lockstep_client_fd(forwarder->client)) != 0) {
        if (forwarder != NULL) lockstep_client_close(forwarder->client);
        free(forwarder);
        return NULL;
    }

    uv_timer_init(api->options.loop, &forwarder->timer);
    uv_poll_start(&forwarder->poll, UV_READABLE, forwarder_readable);
    forwarder->poll.data = forwarder->timer.data = forwarder;
    forwarder->handles = 2;
    forwarder->api = api;
    forwarder->budget = (struct pool_budget){.pool = &api->pool, .bytes_max = FORWARDER_MEMORY_BYTES};
    strcpy(forwarder->name, name);
    if (!is_of_node) client_work_for(forwarder->client, forwarder->name);

    api->handles++;
    LIST_INSERT_HEAD(&api->forwarders, forwarder, link);
    return forwarder;
}

/* Find or open a forwarder for this client name. At the limit, the least recently used idle forwarder is replaced. */
static struct forwarder *forwarder_find(struct api *api, const char *name, bool for_watch, char *why)
{
    /* A C client supports a limited number of watches, so a client with many watches gets several forwarders. */
    struct forwarder *forwarder, *idlest = NULL;
    unsigned count = 0;
    for (forwarder = LIST_FIRST(&api->forwarders); forwarder != NULL; forwarder = LIST_NEXT(forwarder, link), count++) {
        if (strcmp(forwarder->name, name) == 0 && (!for_watch || forwarder->watches < LOCKSTEP_WATCHES_MAX / 2)) break;
        if (forwarder->holders == 0 && (idlest == NULL || forwarder->used_ns < idlest->used_ns)) idlest = forwarder;
    }

    /* Budget file descriptors for the worst case, in which every forwarder connects to each member of each shard. */
    const uint64_t files_each = 2 + RAFT_MEMBERS_MAX * (uint64_t)node_shards(api->node);
    const bool is_full = forwarder == NULL && count >= MIN(api->options.forward_files / files_each, FORWARDERS_MAX);
    if (is_full && idlest == NULL) {
        strcpy(why, count == FORWARDERS_MAX ? "too many clients use other shards through this node; ask another node"
                                            : "this node has no descriptors left for calls to other shards; ask "
                                              "another node, or raise this node's limit of open files (ulimit -Hn)");
        return NULL;
    }

    if (is_full) forwarder_close(idlest);
    return forwarder != NULL ? forwarder : forwarder_open(api, name, why);
}

struct lockstep_client *forwarder_of_node(struct api *api, char *why)
{
    struct forwarder *forwarder = forwarder_find(api, FORWARDER_OF_NODE, false, why);
    if (forwarder == NULL) return NULL;
    forwarder->used_ns = api_now_ns(api);
    return forwarder_client(forwarder);
}

struct forwarder *forwarder_hold(struct call *call, bool for_watch, char *why)
{
    const char *name = quota_name(call->connection->quota);
    struct forwarder *forwarder = forwarder_find(call->connection->api, name != NULL ? name : "", for_watch, why);
    if (forwarder == NULL) return NULL;

    forwarder->holders++;
    if (for_watch) forwarder->watches++;
    return forwarder;
}

void forwarder_release(struct forwarder *forwarder, bool for_watch)
{
    if (forwarder == NULL) return;
    forwarder->holders--;
    if (for_watch) forwarder->watches--;
    forwarder->used_ns = api_now_ns(forwarder->api);
}

/* --- requests --- */

/* Handle the result of a forwarded request. This also runs if the call has ended in the meantime. */
static void forward_ended(void *context, const struct lockstep_result *result)
{
    const struct forward forward = *(struct forward *)context;
    pool_give(&forward.forwarder->budget, context);

    /* Do not mark the shard as down for all clients merely because one client hit a quota or this forwarder is
     * closing. */
    if (forward.outage_ns != NULL && result->error != LOCKSTEP_EFULL && forward.forwarder->handles > 0 &&
        forward_met_outage(result))
        *forward.outage_ns = api_now_ns(forward.forwarder->api);

    if (forward.call == NULL) return;
    *forward.holder = NULL;
    forward.call->key_window_ms = forward.key_window_ms;
    forward.callback(forward.call, result);
}

int forward_begin(struct call *call, struct forwarder *forwarder, struct lockstep_client *client,
                  const struct method_request *request, forward_callback *callback, uint64_t *ret_outage_ns,
                  struct forward **ret)
{
    /* Over-allocate, to charge the C client's copies of the request to the node's pool. */
    struct forward *forward = pool_take(&forwarder->budget, sizeof *forward + 2 * request->bytes.size);
    if (forward == NULL) return LOCKSTEP_EFULL;

    struct method_request sent = *request;
    sent.ret_key_window_ms = &forward->key_window_ms;
    int rc = client_request(client, &sent, forward_ended, forward);
    if (rc != 0) {
        pool_give(&forwarder->budget, forward);
        return rc;
    }

    call->connection->api->counters.forwarded++;
    *forward = (struct forward){call, forwarder, callback, ret_outage_ns, ret, 0};
    *ret = forward;
    return 0;
}

void forward_abandon(struct forward *forward)
{
    if (forward != NULL) forward->call = NULL;
}

/* --- queues --- */

static void queue_watch_woken(void *context, const struct lockstep_event *event)
{
    struct queue_watch *queue = context;
    (void)event;
    queue->events++;
    calls_retry(queue->forwarder->api);
}

/* Mark the watch for forwarder_poll() to close. A watch cannot be closed from its own callback. */
static void queue_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)result;
    ((struct queue_watch *)context)->used_ns = 0;
}

uint64_t forwarder_queue_events(struct forwarder *forwarder, struct slice name)
{
    struct queue_watch wanted = {.forwarder = forwarder}, *queue, *free_slot = NULL;
    snprintf(wanted.name, sizeof wanted.name, EVENT_QUEUE "%.*s", SLICE_SHOWN(name));

    for (queue = forwarder->queues; queue < forwarder->queues + FORWARDER_QUEUES_MAX; queue++) {
        if (queue->watch == NULL) free_slot = queue;
        if (queue->watch == NULL || strcmp(queue->name, wanted.name) != 0) continue;
        if (queue->used_ns != 0) queue->used_ns = api_now_ns(forwarder->api);
        return queue->events;
    }

    /* Start a watch. Failure is harmless, because the waiting calls also poll. */
    if (free_slot == NULL) return 0;
    queue = free_slot;
    *queue = wanted;
    queue->used_ns = api_now_ns(forwarder->api);

    const struct lockstep_watch_options options = {.size = sizeof options,
                                                   .prefix = queue->name,
                                                   .prefix_bytes = strlen(queue->name),
                                                   .exact = true,
                                                   .context = queue,
                                                   .event = queue_watch_woken,
                                                   .ended = queue_watch_ended};
    (void)lockstep_watch_open(forwarder_client(forwarder), &options, &queue->watch);
    return 0;
}
