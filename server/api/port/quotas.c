/* SPDX-License-Identifier: Apache-2.0 */
/* quotas.c - keeps one client from using up the node's resources or the loop's time. Thread: loop.
 *
 * A struct quota sums the usage of all connections of one client. Each resource is limited to a configured
 * percentage of the node's capacity. Quotas are kept in a balanced tree rather than a hash table, so that no choice
 * of addresses can make a lookup slow.
 *
 * Time is shared by deficit round robin. A connection with input or output to process is dirty, and a client with a
 * dirty connection is due. The first due client is served, and charged for the time, until the client's credit runs
 * out. The client then gets one more quantum of credit, and moves to the back. Opening more connections therefore
 * gains no time. */
#include "server/api/port/quotas.h"

#include <inttypes.h>
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/api/port/port.h"
#include "statemachine/runner/channel/channel.h"

enum {
    QUOTA_QUANTUM_NS = 250000, /* the credit that a client receives in each round */
    /* Debt beyond this is forgiven. Serving one connection takes that long only if the thread was descheduled, which
     * is not the client's fault. */
    QUOTA_DEBT_NS_MAX = 10 * API_MS,
    /* An operator may give the whole node to a proxy, but its callers still need protection from each other. */
    QUOTA_CALLER_PERCENT_MAX = 50,
};

static const struct {
    const char *name; /* for struct quota_use; NULL = this kind does not rank clients */
    const char *unit; /* for error messages */
} quota_kinds[] = {
    [QUOTA_CONNECTIONS] = {"connections", "connections"},
    [QUOTA_STREAMS] = {"streams", "streams and watchers"},
    [QUOTA_COMMAND_BYTES] = {"command bytes", "bytes of waiting commands"},
    [QUOTA_QUERIES] = {"queries", "waiting queries"},
    [QUOTA_QUERY_BYTES] = {"query bytes", "bytes of waiting queries"},
    [QUOTA_FORWARDS] = {NULL, "waiting queries at a follower"},
    [QUOTA_MEMORY] = {"memory", "bytes of memory"},
    [QUOTA_SESSIONS] = {NULL, "sessions"},
};
static_assert(sizeof quota_kinds / sizeof *quota_kinds == QUOTA_NONE, "a row for each kind");

/* --- limits --- */

/* One client's share of a node-wide limit, rounded up. With a quota of 100 %, returns UINT64_MAX, so that only the
 * node's own limit applies. */
static uint64_t quota_share_of(const struct api *api, uint64_t whole)
{
    uint32_t percent = api->options.quota_percent;
    return percent < 100 ? (whole * percent + 99) / 100 : UINT64_MAX;
}

/* A caller gets the same share of its proxy's limits that a client gets of the node's. */
static void quotas_limit_callers(struct api *api)
{
    struct quotas *quotas = &api->quotas;
    const uint32_t percent = MIN(api->options.quota_percent, QUOTA_CALLER_PERCENT_MAX);

    for (unsigned kind = 0; kind < QUOTA_SESSIONS; kind++) {
        uint64_t of_proxy = MIN(quotas->limits[kind], quotas->wholes[kind]);

        /* Callers may share a connection, which has a limit of its own. */
        if (kind == QUOTA_QUERIES) of_proxy = MIN(of_proxy, api->options.queries_max / API_CONN_SHARE);
        quotas->caller_limits[kind] = (of_proxy * percent + 99) / 100;
    }
}

void quotas_open(struct api *api)
{
    const uint64_t wholes[QUOTA_SESSIONS] = {
        [QUOTA_CONNECTIONS] = api->options.connections_max,
        [QUOTA_STREAMS] = API_WATCHERS_MAX,
        [QUOTA_COMMAND_BYTES] = node_ring_share(node_options_of(api->node)->ring_bytes),
        [QUOTA_QUERIES] = api->options.queries_max,
        [QUOTA_QUERY_BYTES] = 4 << 20, /* the default capacity for parked queries */
        [QUOTA_FORWARDS] = NODE_FORWARDS_MAX,
        [QUOTA_MEMORY] = api->options.clients_bytes_max,
    };
    for (unsigned kind = 0; kind < QUOTA_SESSIONS; kind++) api->quotas.limits[kind] = quota_share_of(api, wholes[kind]);
    memcpy(api->quotas.wholes, wholes, sizeof wholes);
    quotas_limit_callers(api);

    TAILQ_INIT(&api->quotas.due[false]);
    TAILQ_INIT(&api->quotas.due[true]);
    TAILQ_INIT(&api->quotas.idle);
    TAILQ_INIT(&api->quotas.monitor.dirty);
    pool_open(&api->quotas.monitor.memory, api->options.monitor_bytes_max);
}

uint64_t quota_limit(const struct api *api, enum quota_kind kind)
{
    if (kind != QUOTA_SESSIONS) return api->quotas.limits[kind];

    /* The session table is shared by the whole cluster, and the percentage is applied twice. */
    return quota_share_of(api, quota_share_of(api, node_sessions(api->node)->sessions_max));
}

static const uint64_t *quota_limits_of(const struct quotas *quotas, const struct quota *quota)
{
    return quota->is_caller ? quotas->caller_limits : quotas->limits;
}

enum quota_kind quota_reached(const struct api *api, const struct quota *quota, bool is_query, size_t request_bytes)
{
    const struct node *node = api->node;
    const uint64_t *used = quota->used, *limits = quota_limits_of(&api->quotas, quota);

    /* The request that crosses a byte limit is still admitted, so that a small quota cannot block a large request
     * forever. */
    if (!is_query) return used[QUOTA_COMMAND_BYTES] >= limits[QUOTA_COMMAND_BYTES] ? QUOTA_COMMAND_BYTES : QUOTA_NONE;
    if (used[QUOTA_QUERIES] >= limits[QUOTA_QUERIES]) return QUOTA_QUERIES;
    if (used[QUOTA_QUERY_BYTES] >= limits[QUOTA_QUERY_BYTES] && request_bytes > 0) return QUOTA_QUERY_BYTES;

    const bool fills_forwards = used[QUOTA_QUERIES] >= limits[QUOTA_FORWARDS];
    return fills_forwards && node_leader(node) != node_options_of(node)->self ? QUOTA_FORWARDS : QUOTA_NONE;
}

struct quota_text quota_refusal(struct api *api, const struct quota *quota, enum quota_kind kind)
{
    struct quota_text why;
    const uint64_t limit = quota->is_caller ? api->quotas.caller_limits[kind] : quota_limit(api, kind);

    api->counters.over_quota++;
    snprintf(why.text, sizeof why.text,
             "client %s has reached its quota of %" PRIu64 " %s; use fewer, or raise limits.client_quota",
             quota->client, limit, quota_kinds[kind].unit);
    return why;
}

/* --- the table --- */

const char *quota_name(const struct quota *quota)
{
    return quota->is_named ? quota->client : NULL;
}

static int quota_compare(const void *left, const void *right)
{
    const struct quota *a = left, *b = right;
    if (a->is_unidentified != b->is_unidentified) return a->is_unidentified - b->is_unidentified;
    if (a->is_caller != b->is_caller) return a->is_caller - b->is_caller;
    return a->is_named != b->is_named ? a->is_named - b->is_named : strcmp(a->client, b->client);
}

/* Find a client's quota, or add it. Returns NULL without memory. */
static struct quota *quota_find(struct api *api, const char *client, enum quota_holder holder)
{
    struct quota *fresh = calloc(1, sizeof *fresh);
    if (fresh == NULL) return NULL;

    memcpy(fresh->client, client, strnlen(client, sizeof fresh->client - 1));
    fresh->caller = channel_request_hash(0, client, NULL, 0);
    fresh->is_caller = holder == QUOTA_OF_CALLER;
    fresh->is_named = holder == QUOTA_OF_NAME || fresh->is_caller;
    fresh->is_unidentified = holder == QUOTA_OF_UNIDENTIFIED;
    pool_open_part(&fresh->memory, &api->pool, quota_limit(api, QUOTA_MEMORY));
    pacer_group_open(&api->pacer, &fresh->commands, &api->pacer.node, quota_limit(api, QUOTA_COMMAND_BYTES));
    TAILQ_INIT(&fresh->dirty);
    TAILQ_INIT(&fresh->idle);
    TAILQ_INIT(&fresh->unidentified);
    TAILQ_INIT(&fresh->waiting);

    /* tsearch() inserts the new quota, or returns the existing one. */
    struct quota **found = tsearch(fresh, &api->quotas.tree, quota_compare);
    struct quota *quota = found != NULL ? *found : NULL;
    if (quota != fresh) free(fresh);
    return quota;
}

bool quota_join(struct connection *connection, const char *client, enum quota_holder holder)
{
    lk_assert(connection->grpc == NULL);
    struct quota *quota = quota_find(connection->api, client, holder);
    if (quota == NULL) return false;

    /* Take the new reference before dropping the old one, which may free the old quota. */
    unidentified_remove(connection);
    quota->references++;
    quota->used[QUOTA_CONNECTIONS]++;
    pool_budget_move(&connection->budget, &quota->memory);
    pool_budget_move(&connection->held, &quota->memory);
    pool_budget_move(&connection->answers, &quota->memory);

    quota_enqueue(connection, QUEUE_NONE);
    if (connection->quota != NULL) connection->quota->used[QUOTA_CONNECTIONS]--;
    quota_leave(connection);
    connection->quota = quota;
    return true;
}

void quota_join_monitor(struct connection *connection)
{
    connection->quota = &connection->api->quotas.monitor;
    connection->quota->used[QUOTA_CONNECTIONS]++;
    connection->budget.pool = &connection->quota->memory;
}

struct quota *quota_of_caller(const struct connection *connection, const char *name)
{
    struct api *api = connection->api;
    struct quota *quota = quota_find(api, name, QUOTA_OF_CALLER);

    /* As flows of the proxy, any number of callers together have one turn against another client. */
    if (quota != nullptr && quota->references == 0)
        pacer_group_open(&api->pacer, &quota->commands, &connection->quota->commands,
                         api->quotas.caller_limits[QUOTA_COMMAND_BYTES]);
    return quota_retain(quota);
}

void quota_release(struct api *api, struct quota *quota)
{
    if (quota == nullptr) return;

    quota->references--;
    if (quota->references > 0) return;

    tdelete(quota, &api->quotas.tree, quota_compare);
    if (!quota->is_caller) pool_close(&quota->memory);
    free(quota);
}

void quota_leave(struct connection *connection)
{
    if (connection->port != PORT_MONITOR) quota_release(connection->api, connection->quota);
}

/* --- the largest clients --- */

/* Find the limit that the client is closest to. */
static struct quota_use quota_use_of(const struct quotas *quotas, const struct quota *quota)
{
    const uint64_t *limits = quota_limits_of(quotas, quota);
    struct quota_use use = {.quota = quota, .limit = ""};
    for (unsigned kind = 0; kind <= QUOTA_MEMORY; kind++) {
        if (quota_kinds[kind].name == NULL) continue;
        uint64_t used = kind == QUOTA_MEMORY ? quota->memory.bytes + quota->held_bytes : quota->used[kind];
        if (kind == QUOTA_COMMAND_BYTES) used = MAX(used, quota->commands.pending_bytes);
        uint32_t percent = used > 0 ? (uint32_t)(100 * used / MIN(limits[kind], quotas->wholes[kind])) : 0;
        if (percent > use.percent) use = (struct quota_use){quota, quota_kinds[kind].name, percent};
    }
    return use;
}

static bool quota_use_exceeds(struct quota_use a, struct quota_use b)
{
    if (a.percent != b.percent) return a.percent > b.percent;
    if (a.quota->commands.pending != b.quota->commands.pending)
        return a.quota->commands.pending > b.quota->commands.pending;
    return a.quota->used[QUOTA_CONNECTIONS] > b.quota->used[QUOTA_CONNECTIONS];
}

struct quota_ranking {
    const struct quotas *quotas;
    struct quota_use *uses; /* the largest first */
    size_t count, capacity;
};

static void quota_rank(const void *tree_node, VISIT visit, void *context)
{
    if (visit != postorder && visit != leaf) return; /* an inner node is visited three times */
    struct quota_ranking *ranking = context;
    struct quota_use use = quota_use_of(ranking->quotas, *(struct quota *const *)tree_node);
    if (use.quota->is_unidentified) return;

    /* Insertion sort. If the ranking is full, the last client drops out. */
    size_t at = ranking->count;
    while (at > 0 && quota_use_exceeds(use, ranking->uses[at - 1])) at--;
    if (at == ranking->capacity) return;
    if (ranking->count < ranking->capacity) ranking->count++;
    memmove(&ranking->uses[at + 1], &ranking->uses[at], (ranking->count - 1 - at) * sizeof use);
    ranking->uses[at] = use;
}

size_t quotas_largest(const struct quotas *quotas, struct quota_use *ret, size_t capacity)
{
    struct quota_ranking ranking = {.quotas = quotas, .uses = ret, .capacity = capacity};
    twalk_r(quotas->tree, quota_rank, &ranking);
    return ranking.count;
}

static uint64_t quota_requests(const struct quota *quota)
{
    return quota != NULL ? quota->commands.pending + quota->used[QUOTA_QUERIES] : 0;
}

/* The busiest client is in context[false], and the busiest caller in context[true]. */
static void quota_keep_busier(const void *tree_node, VISIT visit, void *context)
{
    (void)visit;
    const struct quota *quota = *(struct quota *const *)tree_node;
    const struct quota **busiest = (const struct quota **)context + quota->is_caller;
    if (quota_requests(quota) > quota_requests(*busiest)) *busiest = quota;
}

const struct quota *quotas_busiest(const struct quotas *quotas)
{
    const struct quota *busiest[2] = {};
    twalk_r(quotas->tree, quota_keep_busier, (void *)busiest);

    const struct quota *client = busiest[false], *caller = busiest[true];
    const bool is_of_client = caller != nullptr && client != nullptr && caller->commands.parent == &client->commands;
    return is_of_client && 2 * quota_requests(caller) > quota_requests(client) ? caller : client;
}

/* --- queues --- */

void quota_enqueue(struct connection *connection, enum connection_queue queue)
{
    struct quotas *all = &connection->api->quotas;
    struct quota *quota = connection->quota;

    /* Idle connections are closed to make space for clients. Unidentified connections and those of the monitor port
     * take none of that space. */
    if (queue == QUEUE_IDLE && (connection->port == PORT_MONITOR || quota->is_unidentified)) queue = QUEUE_NONE;
    if (connection->queue == queue) return;

    struct quota_list *due = &all->due[quota->is_unidentified];
    if (connection->queue == QUEUE_DIRTY) {
        TAILQ_REMOVE(&quota->dirty, connection, quota_link);
        if (TAILQ_EMPTY(&quota->dirty)) TAILQ_REMOVE(due, quota, link);
    } else if (connection->queue == QUEUE_IDLE) {
        TAILQ_REMOVE(&quota->idle, connection, quota_link);
        TAILQ_REMOVE(&all->idle, connection, idle_link);
    }

    connection->queue = queue;
    if (queue == QUEUE_DIRTY) {
        /* A client with credit left rejoins at the head of the list. Otherwise a client with a single connection,
         * which leaves the list each time it is served, would lose the rest of its quantum to busier clients. */
        if (TAILQ_EMPTY(&quota->dirty) && quota->credit_ns > 0)
            TAILQ_INSERT_HEAD(due, quota, link);
        else if (TAILQ_EMPTY(&quota->dirty))
            TAILQ_INSERT_TAIL(due, quota, link);
        TAILQ_INSERT_TAIL(&quota->dirty, connection, quota_link);
    } else if (queue == QUEUE_IDLE) {
        TAILQ_INSERT_TAIL(&quota->idle, connection, quota_link);
        TAILQ_INSERT_TAIL(&all->idle, connection, idle_link);
    }
}

struct connection *quotas_next(struct quotas *quotas)
{
    /* While clients are waiting, all unidentified connections together get half of the time, regardless of how many
     * addresses they use. */
    bool serves_unidentified =
        TAILQ_EMPTY(&quotas->due[false]) || (!TAILQ_EMPTY(&quotas->due[true]) && quotas->unidentified_lead_ns < 0);
    struct quota_list *due = &quotas->due[serves_unidentified];

    /* Rotate the list, adding one quantum to each client, until the first client has credit. */
    for (struct quota *quota = TAILQ_FIRST(due); quota != NULL; quota = TAILQ_FIRST(due)) {
        if (quota->credit_ns > 0) return TAILQ_FIRST(&quota->dirty);

        if (quota->credit_ns < -QUOTA_DEBT_NS_MAX) quota->credit_ns = -QUOTA_DEBT_NS_MAX;
        quota->credit_ns += QUOTA_QUANTUM_NS;
        TAILQ_REMOVE(due, quota, link);
        TAILQ_INSERT_TAIL(due, quota, link);
    }
    return NULL;
}

void quota_charge(struct quotas *quotas, struct quota *quota, int64_t spent_ns)
{
    /* Clamp the lead, so that neither side can save up time while the other is idle. */
    int64_t lead_ns = quotas->unidentified_lead_ns + (quota->is_unidentified ? spent_ns : -spent_ns);
    quotas->unidentified_lead_ns = MAX(-QUOTA_QUANTUM_NS, MIN(lead_ns, QUOTA_DEBT_NS_MAX));
    quota->credit_ns -= spent_ns;
}

bool quotas_are_due(const struct quotas *quotas)
{
    return !TAILQ_EMPTY(&quotas->due[false]) || !TAILQ_EMPTY(&quotas->due[true]);
}
