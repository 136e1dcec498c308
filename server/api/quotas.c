/* SPDX-License-Identifier: Apache-2.0 */
/* quotas.c - see quotas.h. The table is a balanced tree, so that no choice of addresses makes a search slow. */
#include "server/api/quotas.h"

#include <inttypes.h>
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "server/api/internal.h"

enum {
    SHARE_MONITOR_BYTES_MAX = 64 << 20,
    SHARE_QUANTUM_NS = 250000,
    SHARE_ASKING_NS = 1000 * FRONT_MS,
    /* A longer visit means that the thread was not running, which is not the client's fault. */
    SHARE_DEBT_NS_MAX = 10 * FRONT_MS,
};

static const char *const share_units[] = {
    [SHARE_CONNECTIONS] = "connections",
    [SHARE_STREAMS] = "streams and watchers",
    [SHARE_COMMANDS] = "waiting commands",
    [SHARE_COMMAND_BYTES] = "bytes of waiting commands",
    [SHARE_QUERIES] = "waiting queries",
    [SHARE_QUERY_BYTES] = "bytes of waiting queries",
    [SHARE_FORWARDS] = "waiting requests at a follower",
    [SHARE_MEMORY] = "bytes of memory",
    [SHARE_SESSIONS] = "sessions",
};
static_assert(sizeof share_units / sizeof *share_units == SHARE_NONE, "a row for each kind");

/* --- limits --- */

static uint64_t share_of(const struct front *front, uint64_t whole)
{
    uint32_t percent = front->options.share_percent;
    return percent < 100 ? (whole * percent + 99) / 100 : UINT64_MAX;
}

void shares_open(struct front *front)
{
    const uint64_t wholes[SHARE_SESSIONS] = {
        [SHARE_CONNECTIONS] = front->options.connections_max,
        [SHARE_STREAMS] = FRONT_WATCHERS_MAX,
        [SHARE_COMMANDS] = front->options.proposals_max,
        [SHARE_COMMAND_BYTES] = node_ring_share(node_options_of(front->node)->ring_bytes),
        [SHARE_QUERIES] = front->options.queries_max,
        [SHARE_QUERY_BYTES] = 4 << 20, /* the default capacity for parked queries */
        [SHARE_FORWARDS] = NODE_FORWARDS_MAX,
        [SHARE_MEMORY] = FRONT_POOL_BYTES_MAX,
    };
    for (unsigned kind = 0; kind < SHARE_SESSIONS; kind++) front->shares.limits[kind] = share_of(front, wholes[kind]);
    memcpy(front->shares.wholes, wholes, sizeof wholes);
    TAILQ_INIT(&front->shares.due[false]);
    TAILQ_INIT(&front->shares.due[true]);
    TAILQ_INIT(&front->shares.idle);
    TAILQ_INIT(&front->shares.monitor.dirty);
    pool_open(&front->shares.monitor.memory, SHARE_MONITOR_BYTES_MAX);
}

uint64_t share_limit(const struct front *front, enum share_kind kind)
{
    if (kind != SHARE_SESSIONS) return front->shares.limits[kind];
    return share_of(front, share_of(front, node_sessions(front->node)->sessions_max));
}

static bool share_forwards_reach(const struct connection *connection, uint64_t limit)
{
    const struct node *node = connection->front->node;
    const uint64_t *used = connection->share->used;
    return used[SHARE_COMMANDS] + used[SHARE_QUERIES] >= limit && node_leader(node) != node_options_of(node)->self;
}

enum share_kind share_reached(const struct connection *connection, bool is_query, size_t request_bytes)
{
    const uint64_t *used = connection->share->used, *limits = connection->front->shares.limits;
    enum share_kind count = is_query ? SHARE_QUERIES : SHARE_COMMANDS;
    enum share_kind bytes = is_query ? SHARE_QUERY_BYTES : SHARE_COMMAND_BYTES;
    if (used[count] >= limits[count]) return count;
    if (used[bytes] >= limits[bytes] && request_bytes > 0) return bytes;
    return share_forwards_reach(connection, limits[SHARE_FORWARDS]) ? SHARE_FORWARDS : SHARE_NONE;
}

void share_note_request(const struct connection *connection)
{
    struct shares *all = &connection->front->shares;
    if (all->asker != connection->share) all->others_until_ns = all->asker_until_ns;
    all->asker = connection->share;
    all->asker_until_ns = front_now_ns(connection->front) + SHARE_ASKING_NS;
}

static bool share_others_ask(const struct connection *connection)
{
    const struct shares *all = &connection->front->shares;
    return front_now_ns(connection->front) <
           (all->asker == connection->share ? all->others_until_ns : all->asker_until_ns);
}

static uint64_t share_for_streams(uint64_t limit)
{
    return limit - limit / 8;
}

bool share_holds_streams(const struct connection *connection)
{
    const uint64_t *used = connection->share->used, *limits = connection->front->shares.limits;
    if (used[SHARE_COMMANDS] > limits[SHARE_COMMANDS] / 4 && share_others_ask(connection)) return true;
    return used[SHARE_COMMANDS] >= share_for_streams(limits[SHARE_COMMANDS]) ||
           used[SHARE_COMMAND_BYTES] >= share_for_streams(limits[SHARE_COMMAND_BYTES]) ||
           share_forwards_reach(connection, share_for_streams(limits[SHARE_FORWARDS]));
}

struct share_text share_refusal(const struct connection *connection, enum share_kind kind)
{
    struct share_text why;
    connection->front->counters.over_share++;
    snprintf(why.text, sizeof why.text,
             "client %s has its share of %" PRIu64 " %s; use fewer, or raise limits.client_share",
             connection->share->client, share_limit(connection->front, kind), share_units[kind]);
    return why;
}

/* --- the table --- */

const char *share_name(const struct share *share)
{
    return share->is_named ? share->client : NULL;
}

static int share_compare(const void *left, const void *right)
{
    const struct share *a = left, *b = right;
    if (a->is_of_strangers != b->is_of_strangers) return a->is_of_strangers - b->is_of_strangers;
    return a->is_named != b->is_named ? a->is_named - b->is_named : strcmp(a->client, b->client);
}

/* Find a client's share, or add it. Returns NULL without memory. */
static struct share *share_find(struct front *front, const char *client, enum share_holder holder)
{
    struct share *fresh = calloc(1, sizeof *fresh);
    if (fresh == NULL) return NULL;
    snprintf(fresh->client, sizeof fresh->client, "%s", client);
    fresh->is_named = holder == SHARE_OF_NAME;
    fresh->is_of_strangers = holder == SHARE_OF_STRANGERS;
    pool_open_part(&fresh->memory, &front->pool, share_limit(front, SHARE_MEMORY));
    TAILQ_INIT(&fresh->dirty);
    TAILQ_INIT(&fresh->idle);
    TAILQ_INIT(&fresh->strangers);
    TAILQ_INIT(&fresh->waiting);
    struct share **found = tsearch(fresh, &front->shares.tree, share_compare);
    struct share *share = found != NULL ? *found : NULL;
    if (share != fresh) free(fresh);
    return share;
}

bool share_join(struct connection *connection, const char *client, enum share_holder holder)
{
    lk_assert(connection->grpc == NULL);
    struct share *share = share_find(connection->front, client, holder);
    if (share == NULL) return false;
    strangers_remove(connection);
    share->references++;
    share->used[SHARE_CONNECTIONS]++;
    pool_budget_move(&connection->budget, &share->memory);
    pool_budget_move(&connection->held, &share->memory);
    pool_budget_move(&connection->answers, &share->memory);
    share_enqueue(connection, QUEUE_NONE);
    if (connection->share != NULL) connection->share->used[SHARE_CONNECTIONS]--;
    share_leave(connection);
    connection->share = share;
    return true;
}

void share_join_monitor(struct connection *connection)
{
    connection->share = &connection->front->shares.monitor;
    connection->share->used[SHARE_CONNECTIONS]++;
    connection->budget.pool = &connection->share->memory;
}

void share_leave(struct connection *connection)
{
    struct share *share = connection->share;
    if (share == NULL || connection->port == PORT_MONITOR || --share->references > 0) return;
    if (connection->front->shares.asker == share) connection->front->shares.asker = NULL;
    tdelete(share, &connection->front->shares.tree, share_compare);
    pool_close(&share->memory);
    free(share);
}

/* --- the largest clients --- */

static struct share_use share_use_of(const struct shares *shares, const struct share *share)
{
    static const char *const names[] = {[SHARE_CONNECTIONS] = "connections",
                                        [SHARE_STREAMS] = "streams",
                                        [SHARE_COMMANDS] = "commands",
                                        [SHARE_COMMAND_BYTES] = "command bytes",
                                        [SHARE_QUERIES] = "queries",
                                        [SHARE_QUERY_BYTES] = "query bytes",
                                        [SHARE_MEMORY] = "memory"};
    struct share_use use = {.share = share, .limit = ""};
    for (unsigned kind = 0; kind <= SHARE_MEMORY; kind++) {
        if (kind == SHARE_FORWARDS) continue;
        uint64_t used = kind == SHARE_MEMORY ? share->memory.bytes : share->used[kind];
        uint32_t percent = used > 0 ? (uint32_t)(100 * used / MIN(shares->limits[kind], shares->wholes[kind])) : 0;
        if (percent > use.percent) use = (struct share_use){share, names[kind], percent};
    }
    return use;
}

static bool share_use_exceeds(struct share_use a, struct share_use b)
{
    if (a.percent != b.percent) return a.percent > b.percent;
    return a.share->used[SHARE_CONNECTIONS] > b.share->used[SHARE_CONNECTIONS];
}

struct share_ranking {
    const struct shares *shares;
    struct share_use *uses; /* the largest first */
    size_t count, capacity;
};

static void share_rank(const void *tree_node, VISIT visit, void *context)
{
    if (visit != postorder && visit != leaf) return; /* an inner node is visited three times */
    struct share_ranking *ranking = context;
    struct share_use use = share_use_of(ranking->shares, *(struct share *const *)tree_node);
    if (use.share->is_of_strangers) return;
    size_t at = ranking->count;
    while (at > 0 && share_use_exceeds(use, ranking->uses[at - 1])) at--;
    if (at == ranking->capacity) return;
    if (ranking->count < ranking->capacity) ranking->count++;
    memmove(&ranking->uses[at + 1], &ranking->uses[at], (ranking->count - 1 - at) * sizeof use);
    ranking->uses[at] = use;
}

size_t shares_largest(const struct shares *shares, struct share_use *ret, size_t capacity)
{
    struct share_ranking ranking = {.shares = shares, .uses = ret, .capacity = capacity};
    twalk_r(shares->tree, share_rank, &ranking);
    return ranking.count;
}

/* --- queues --- */

void share_enqueue(struct connection *connection, enum connection_queue queue)
{
    struct shares *all = &connection->front->shares;
    struct share *share = connection->share;
    /* Idle connections make space for clients, and strangers and the monitor port have none of their capacity. */
    if (queue == QUEUE_IDLE && (connection->port == PORT_MONITOR || share->is_of_strangers)) queue = QUEUE_NONE;
    if (connection->queue == queue) return;
    struct share_list *due = &all->due[share->is_of_strangers];
    if (connection->queue == QUEUE_DIRTY) {
        TAILQ_REMOVE(&share->dirty, connection, share_link);
        if (TAILQ_EMPTY(&share->dirty)) TAILQ_REMOVE(due, share, link);
    } else if (connection->queue == QUEUE_IDLE) {
        TAILQ_REMOVE(&share->idle, connection, share_link);
        TAILQ_REMOVE(&all->idle, connection, idle_link);
    }
    connection->queue = queue;
    if (queue == QUEUE_DIRTY) {
        /* At the head of the list, so that a client uses its credit up even if its queue is often empty. */
        if (TAILQ_EMPTY(&share->dirty) && share->credit_ns > 0)
            TAILQ_INSERT_HEAD(due, share, link);
        else if (TAILQ_EMPTY(&share->dirty))
            TAILQ_INSERT_TAIL(due, share, link);
        TAILQ_INSERT_TAIL(&share->dirty, connection, share_link);
    } else if (queue == QUEUE_IDLE) {
        TAILQ_INSERT_TAIL(&share->idle, connection, share_link);
        TAILQ_INSERT_TAIL(&all->idle, connection, idle_link);
    }
}

struct connection *shares_next(struct shares *shares)
{
    /* Z2: while clients wait, all strangers together get half of the time, however many addresses they have. */
    bool strangers_go =
        TAILQ_EMPTY(&shares->due[false]) || (!TAILQ_EMPTY(&shares->due[true]) && shares->strangers_lead_ns < 0);
    struct share_list *due = &shares->due[strangers_go];
    struct share *share;
    while ((share = TAILQ_FIRST(due)) != NULL && share->credit_ns <= 0) {
        if (share->credit_ns < -SHARE_DEBT_NS_MAX) share->credit_ns = -SHARE_DEBT_NS_MAX;
        share->credit_ns += SHARE_QUANTUM_NS;
        TAILQ_REMOVE(due, share, link);
        TAILQ_INSERT_TAIL(due, share, link);
    }
    return share != NULL ? TAILQ_FIRST(&share->dirty) : NULL;
}

void share_charge(struct shares *shares, struct share *share, int64_t spent_ns)
{
    int64_t lead_ns = shares->strangers_lead_ns + (share->is_of_strangers ? spent_ns : -spent_ns);
    shares->strangers_lead_ns = MAX(-SHARE_QUANTUM_NS, MIN(lead_ns, SHARE_DEBT_NS_MAX));
    share->credit_ns -= spent_ns;
}

bool shares_are_due(const struct shares *shares)
{
    return !TAILQ_EMPTY(&shares->due[false]) || !TAILQ_EMPTY(&shares->due[true]);
}
