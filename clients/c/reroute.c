/* SPDX-License-Identifier: Apache-2.0 */
/* reroute.c - moves an operation to the client of another shard, after a redirect or when a new shard map has arrived.
 *
 * The old operation is dropped, and a new one takes over its deadline, key and callback. operation_may_move() decides
 * whether that is safe (C9 in README.md). Thread: the owner's. */
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "clients/c/operation.h"

enum { MOVE_PAUSE_MS_MAX = 32 };

/* As a pause_ms: sleep until the next request for the shard map has completed. */
#define PAUSE_FOR_MAP UINT32_MAX

struct pb_query_request query_for_shard(struct lockstep_client *to, struct pb_query_request query)
{
    const struct lockstep_client *root = client_root(to);
    if (query.min_index == 0 || to == root) return query;
    if (!shards_have_cluster(root, query.cluster_id)) return query;
    if (root->routes->map.shards[to->shard].cluster_id == query.cluster_id) return query;

    if (query.consistency != CONSISTENCY_LINEARIZABLE) query.consistency = CONSISTENCY_FOLLOWER;
    query.min_index = query.cluster_id = 0;
    return query;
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

/* The first redirect is followed immediately. Further redirects mean that the bucket is in transit, so back off. */
static uint32_t redirect_pause_ms(uint32_t hops)
{
    if (hops == 0) return 0;
    return MIN(1u << MIN(hops, 8u), MOVE_PAUSE_MS_MAX);
}

void operation_leave_shard(struct operation *operation, const struct lockstep_result *result)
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
