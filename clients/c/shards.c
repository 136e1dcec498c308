/* SPDX-License-Identifier: Apache-2.0 */
/* shards.c - finds the shard for a request. Thread: the owner's. Owns: the map, and a client for each shard that was
 * needed.
 *
 * An entity's address hashes to a *bucket*, and the *shard map* assigns each bucket to a shard. The bucket's *epoch*
 * grows when the bucket moves. The client's map is only a cache: a shard redirects requests for buckets that it lacks.
 *
 * The application's client is the *root*. Before its first request for an entity, it asks any of its nodes for the map;
 * that needs no leader. The client of a shard is an ordinary client with its own endpoints and session, but shares the
 * root's epoll set, and is polled and closed with the root. reroute.c moves an operation from one client to another,
 * but only if that cannot apply a command twice (C9). */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "clients/c/internal.h"

enum { MAP_PAUSE_MS = 100, MAP_FRESH_MS = 400, MAP_DEADLINE_MS = 2000 };

struct shard_routes *shards_routes(struct lockstep_client *root)
{
    if (root->routes == NULL && !root->closing) root->routes = calloc(1, sizeof *root->routes);
    return root->routes;
}

void client_expect_shard(struct lockstep_client *client, uint64_t cluster_id)
{
    snprintf(client->cluster_id, sizeof client->cluster_id, "%016" PRIx64, cluster_id);
}

void client_work_for(struct lockstep_client *client, const char *name)
{
    client->works_for = name;
}

struct lockstep_client *shards_client(struct lockstep_client *root, uint32_t number)
{
    struct shard_routes *routes = root->routes;
    if (routes == NULL || root->closing || number > routes->map.last) return NULL;

    struct lockstep_client **client = &routes->clients[number];
    const struct shard *shard = &routes->map.shards[number];
    if (*client == NULL && shard->endpoints[0] != 0 && client_open_for_shard(root, shard->endpoints, client) == 0) {
        client_expect_shard(*client, shard->cluster_id);
        (*client)->shard = number;
        (*client)->next_shard = root->next_shard;
        root->next_shard = *client;
    }
    return *client;
}

struct lockstep_client *shards_choose(struct lockstep_client *root, uint32_t kind, struct slice request)
{
    const struct shard_routes *routes = root->routes;
    if (routes != NULL && routes->has_asked && routes->map.last == 0)
        return root; /* the cluster is not known to be sharded */

    /* A request without a bucket can start anywhere: any shard redirects a list, or a request for a dead letter. */
    const uint32_t bucket = target_of_request(kind, request).bucket;
    if (bucket == BUCKET_NONE && kind != KIND_LIST) return root;
    if (routes == NULL || routes->map.last == 0) return NULL;

    uint32_t number = bucket != BUCKET_NONE ? (uint32_t)routes->map.owners[bucket].shard : routes->map.self;
    struct lockstep_client *client = shards_client(root, number);
    return client != NULL ? client : root;
}

bool shards_have_cluster(const struct lockstep_client *root, uint64_t cluster_id)
{
    for (uint32_t number = 1; root->routes != NULL && number <= root->routes->map.last; number++)
        if (root->routes->map.shards[number].cluster_id == cluster_id) return true;
    return false;
}

/* --- the map --- */

bool shards_take_map(struct lockstep_client *root, const struct lockstep_result *result)
{
    struct shard_routes *routes = shards_routes(root);
    struct pb_shard_map message;
    if (routes == NULL || result->error != 0 || result->code != 0) return false;
    if (!pb_read(result_reply(result), &message) || message.self == 0) return false;

    /* The map of a fenced shard names the shards that it was copied from, which must not get our requests (SH14). */
    if (message.mode == SHARD_MODE_FENCED) return false;
    if (routes->map.group != 0 && routes->map.group != message.application) return false;

    /* Merge instead of replacing: the node's map may be older than the redirects that this client has seen. */
    struct shard_map *received = calloc(1, sizeof *received);
    const bool is_map = received != NULL && shard_map_read(received, &message);
    if (is_map) {
        routes->map.group = received->group;
        (void)shard_map_merge(&routes->map, received);
        if (shard_map_has(&routes->map, received->self) || routes->map.self == 0) routes->map.self = received->self;

        for (struct lockstep_client *client = root->next_shard; client != NULL; client = client->next_shard) {
            client_learn_endpoints(client, routes->map.shards[client->shard].endpoints);
            client_expect_shard(client, routes->map.shards[client->shard].cluster_id);
        }
    }

    free(received);
    return is_map;
}

bool shards_take_redirect(struct lockstep_client *root, uint32_t kind, const struct lockstep_result *result,
                          struct pb_moved *ret)
{
    if (result->error != 0 || result->code != LOCKSTEP_MOVED || kind == KIND_PLAIN) return false;

    *ret = pb_error_of(result->code, result_reply(result)).moved;
    const bool is_known = shards_client(root, ret->shard) != NULL;
    struct bucket_owner *owner = is_known && ret->bucket < BUCKETS ? &root->routes->map.owners[ret->bucket] : NULL;
    if (!is_known || (owner != NULL && ret->epoch > owner->epoch))
        shards_want_map(root); /* other buckets may have moved as well */
    if (owner != NULL) *owner = (struct bucket_owner){ret->epoch, ret->shard};
    return true;
}

/* Handle the result of GetMap. The operations that wait for the map are woken even after a failure, because the
 * cluster may not be sharded at all. */
static void shards_map_received(void *context, const struct lockstep_result *result)
{
    struct lockstep_client *root = context;
    struct shard_routes *routes = root->routes;
    routes->is_asking = false;
    routes->has_asked = root->fresh = true; /* a stream may wait for the map */
    routes->ask_ns = client_now_ns() + MAP_PAUSE_MS * CLIENT_MS_NS;

    if (shards_take_map(root, result))
        routes->error = 0;
    else
        routes->error = result->error != 0 ? result->error : LOCKSTEP_EPROTO;
    if (routes->error == LOCKSTEP_EPROTO && result->code == 0)
        (void)client_endpoint_leave(root); /* another node may know more */
    if (!root->closing) operations_reroute(root);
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

/* The root and the active shards take turns, because any of them may be down or out of date. */
static struct lockstep_client *shards_next_to_ask(struct lockstep_client *root)
{
    struct shard_routes *routes = root->routes;
    for (;;) {
        const uint32_t number = routes->turn++ % (routes->map.last + 1);
        if (number == 0) return root;
        if (routes->map.shards[number].status == SHARD_STATUS_ACTIVE && shards_client(root, number) != NULL)
            return routes->clients[number];
    }
}

void shards_step(struct lockstep_client *root, uint64_t now_ns)
{
    struct shard_routes *routes = root->routes;
    if (now_ns < shards_deadline_ns(root)) return;

    /* A local read works without a leader. A stale map only costs a redirect. */
    const struct pb_query_request query = {.kind = KIND_GET_MAP, .consistency = CONSISTENCY_LOCAL};
    int rc = operation_query(shards_next_to_ask(root), query, MAP_DEADLINE_MS, true, shards_map_received, root,
                             &(struct operation *){0});
    routes->is_asking = rc == 0;
    routes->wants_map = !routes->is_asking;
    routes->ask_ns = now_ns + MAP_PAUSE_MS * CLIENT_MS_NS;
}

const struct shard_map *client_refresh_map(struct lockstep_client *client)
{
    const struct shard_routes *routes = client->routes;
    if (routes == NULL || routes->map.last == 0 || client_now_ns() > routes->ask_ns + MAP_FRESH_MS * CLIENT_MS_NS)
        shards_want_map(client);
    return client->routes != NULL && client->routes->map.last > 0 ? &client->routes->map : NULL;
}

bool client_map_is_refused(const struct lockstep_client *client)
{
    const struct shard_routes *routes = client->routes;
    return routes != NULL && routes->map.last == 0 && routes->error == LOCKSTEP_EPROTO &&
           client_now_ns() < routes->ask_ns;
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
    for (uint32_t number = 1; number <= map->last; number++) {
        if (!shard_map_has(map, number)) continue;
        if (nth == 0) {
            *ret_number = number;
            return shards_client(root, number);
        }
        nth--;
    }
    return NULL;
}
