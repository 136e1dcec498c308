/* SPDX-License-Identifier: Apache-2.0 */
/* shards.c - finds the shard for a request. Thread: the owner's. Owns: the map, and a client for each shard that was needed.
 *
 * The application's client is the *root*. It knows nothing of shards until a redirect or a status says that there are some. The
 * client of a shard is an ordinary client with its own endpoints and session, but shares the root's epoll set, and is polled and
 * closed with the root. operation.c moves an operation from one client to another.
 * Rule, worded in README.md: C9 repeat-where-it-was-sent. */
#include <stdlib.h>

#include "clients/c/internal.h"

enum { MAP_PAUSE_MS = 100, MAP_DEADLINE_MS = 2000 };

struct shard_routes *shards_routes(struct lockstep_client *root)
{
    if (root->routes == NULL && !root->closing) root->routes = calloc(1, sizeof *root->routes);
    return root->routes;
}

struct lockstep_client *shards_client(struct lockstep_client *root, uint32_t number, const char *endpoints)
{
    struct shard_routes *routes = shards_routes(root);
    if (routes == NULL || root->closing) return NULL;
    struct lockstep_client **client = &routes->clients[number];
    if (endpoints == NULL) endpoints = routes->map.shards[number].endpoints;
    if (*client != NULL) {
        client_learn_endpoints(*client, endpoints);
    } else if (endpoints[0] != 0 && client_open_for_shard(root, endpoints, client) == 0) {
        (*client)->shard = number;
        (*client)->next_shard = root->next_shard;
        root->next_shard = *client;
    }
    return *client;
}

struct lockstep_client *shards_choose(struct lockstep_client *root, const void *text, size_t bytes)
{
    const struct shard_routes *routes = root->routes;
    uint32_t bucket = bucket_of_request(text, bytes);
    uint32_t number = bucket != BUCKET_NONE ? (uint32_t)routes->map.owners[bucket].shard : 0;
    if (number == 0) return root;
    struct lockstep_client *client = routes->clients[number];
    if (client == NULL) client = shards_client(root, number, NULL);
    return client != NULL ? client : root;
}

bool shards_have_cluster(const struct lockstep_client *root, uint64_t cluster_id)
{
    for (uint32_t number = 1; root->routes != NULL && number <= root->routes->map.last; number++)
        if (root->routes->map.shards[number].cluster_id == cluster_id) return true;
    return false;
}

struct lockstep_client *shards_other(struct lockstep_client *root, const struct lockstep_client *failed)
{
    struct shard_routes *routes = root->routes;
    uint32_t avoided = failed == NULL ? 0 : failed == root ? routes->map.self : failed->shard;
    for (uint32_t i = 0; i < routes->map.last; i++) {
        uint32_t number = routes->turn++ % routes->map.last + 1;
        if (number != avoided && routes->map.shards[number].status == SHARD_ACTIVE)
            return shards_client(root, number, NULL);
    }
    return NULL;
}

/* --- the map --- */

/* Returns false if the reply is no map of this application. */
bool shards_take_map(struct lockstep_client *root, const struct lockstep_result *result, bool is_roots)
{
    struct shard_routes *routes = shards_routes(root);
    struct shard_map *news = routes != NULL ? calloc(1, sizeof *news) : NULL;
    bool is_map = news != NULL && result->error == 0 && result->code == 0 &&
                  shard_map_read(news, result->reply, result->reply_bytes) && news->self != 0 &&
                  (routes->map.group == 0 || routes->map.group == news->group);
    if (is_map) {
        routes->map.group = news->group;
        if (is_roots) routes->map.self = news->self;
        (void)shard_map_merge(&routes->map, news);
        for (struct lockstep_client *client = root->next_shard; client != NULL; client = client->next_shard)
            client_learn_endpoints(client, routes->map.shards[client->shard].endpoints);
    }
    free(news);
    return is_map;
}

void shards_take_redirect(struct lockstep_client *root, const struct redirect *redirect, bool is_first)
{
    if (shards_client(root, redirect->shard, redirect->endpoints) == NULL || redirect->bucket == BUCKET_NONE) return;
    struct bucket_owner *owner = &root->routes->map.owners[redirect->bucket];
    if (owner->shard == 0 || (redirect->epoch > owner->epoch && is_first)) shards_want_map(root);
    *owner = (struct bucket_owner){redirect->epoch, redirect->shard};
}

static void shards_map_came(void *context, const struct lockstep_result *result)
{
    struct lockstep_client *asked = context, *root = client_root(asked);
    struct shard_routes *routes = root->routes;
    routes->is_asking = false;
    root->fresh = true; /* a stream may wait for the map */
    routes->ask_ns = client_now_ns() + MAP_PAUSE_MS * CLIENT_MS_NS;
    routes->failed = shards_take_map(root, result, asked == root) ? NULL : asked;
    /* A client without the permission to read goes by redirects alone. */
    if (result->error == LOCKSTEP_EDENIED) routes->ask_ns += 600 * MAP_PAUSE_MS * CLIENT_MS_NS;
    routes->error = routes->failed == NULL ? 0 : result->error != 0 ? result->error : LOCKSTEP_EPROTO;
}

bool shards_await_map(const struct lockstep_client *root)
{
    const struct shard_routes *routes = root->routes;
    return routes != NULL && routes->map.last == 0 && routes->error == 0 && (routes->wants_map || routes->is_asking);
}

void shards_want_map(struct lockstep_client *root)
{
    struct shard_routes *routes = shards_routes(root);
    if (routes != NULL) routes->wants_map = true;
}

uint64_t shards_deadline_ns(const struct lockstep_client *root)
{
    const struct shard_routes *routes = root->routes;
    return routes != NULL && routes->wants_map && !routes->is_asking ? routes->ask_ns : UINT64_MAX;
}

void shards_step(struct lockstep_client *root, uint64_t now_ns)
{
    struct shard_routes *routes = root->routes;
    if (now_ns < shards_deadline_ns(root)) return;
    struct lockstep_client *asked = routes->map.self != 0 ? shards_other(root, routes->failed) : NULL;
    if (asked == NULL) asked = root;
    const struct lockstep_query query = {
        .query = ".shards", .query_bytes = 7, .consistency = LOCKSTEP_FOLLOWER, .deadline_ms = MAP_DEADLINE_MS};
    routes->is_asking = operation_query(asked, &query, true, shards_map_came, asked, &(struct operation *){0}) == 0;
    routes->wants_map = !routes->is_asking;
    routes->ask_ns = now_ns + MAP_PAUSE_MS * CLIENT_MS_NS;
}

/* --- the functions of client.h --- */

struct lockstep_client *lockstep_client_shard(struct lockstep_client *client, uint32_t nth, uint32_t *ret_number)
{
    struct lockstep_client *root = client_root(client);
    const struct shard_map *map = root->routes != NULL ? &root->routes->map : NULL;
    uint32_t unused;
    if (ret_number == NULL) ret_number = &unused;
    *ret_number = 0;
    if (map == NULL || map->last == 0) return nth == 0 ? root : NULL;
    for (uint32_t number = 1; number <= map->last; number++)
        if (map->shards[number].status % SHARD_REMOVED != SHARD_UNKNOWN && nth-- == 0)
            return shards_client(root, *ret_number = number, NULL);
    return NULL;
}
