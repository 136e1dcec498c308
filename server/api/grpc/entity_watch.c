/* SPDX-License-Identifier: Apache-2.0 */
/* entity_watch.c - Entities.Watch, which streams the changes of one entity or of all entities of a type. Thread:
 * loop. Owns: the state of these calls.
 *
 * A watch begins with a Show query, which returns the entity's current state and the log position of that state.
 * Events follow from the next position. They come from a local watcher if this node has them all, and otherwise from
 * an upstream watch, which the C client runs against other shards. If the entity moves to another shard, the watch
 * starts over with Show (SV19 in server/api/README.md).
 *
 * Each response has a bookmark from which the client can resume. A bookmark is a comma-separated list with one place
 * per shard, written as CLUSTER_ID-POSITION-NUMBER, where NUMBER counts the events of one command.
 *
 * A watch on a single entity needs only the place on the entity's shard. The epoch of the entity's bucket, which
 * grows with each move, is added to the cluster id. If the entity moves away and back, the old bookmark no longer
 * matches, so the client gets the current state instead of silently missing the changes made elsewhere. A leading x
 * means that the client already knows that the entity does not exist, so a move need not report that again. */
#include <inttypes.h>
#include <stdio.h>

#include "base/text.h"
#include "server/api/grpc/handlers.h"
#include "statemachine/records/address.h"

enum { PLACE_TEXT_BYTES = 16 + 1 + 20 + 1 + 10 + 1, SHOW_DEADLINE_MS = 3000, BOOKMARK_MS = 900 };

struct entity_watch {
    struct address address; /* the key is empty when watching a whole type */
    bool has_key;
    bool is_absent; /* the client was last told that the entity does not exist */
    enum entity_watch_state {
        WATCH_SHOWING,   /* querying the current state */
        WATCH_FOLLOWING, /* streaming events */
        WATCH_BLOCKED,   /* the client is not reading, so the upstream watch is closed */
        WATCH_ENDING,    /* the upstream watch has failed */
    } state;
    uint64_t epoch;           /* of the entity's bucket */
    uint64_t responded_at_ns; /* time of the last response */

    struct forwarder *forwarder;
    struct forward *forward; /* the Show in flight to another shard, or NULL */
    struct lockstep_watch *upstream;
    bool has_all_places;            /* false until every shard has reported a starting position */
    struct lockstep_result failure; /* of the upstream watch */
    char failure_text[LOCKSTEP_TEXT_BYTES_MAX];
    uint32_t place_count;
    struct lockstep_bookmark *places; /* the current bookmark; allocated from the pool */
};

/* Change the state, and leave the rest to entity_watch_advance(): a C client watch cannot be closed from its own
 * callback. */
static void entity_watch_set_state(struct call *call, enum entity_watch_state state)
{
    call->entity_watch->state = state;
    call_enqueue(call, &call_api(call)->methods.ready);
}

/* --- bookmarks --- */

/* Update one shard's place in the bookmark. Returns false if out of memory. */
static bool entity_watch_store_place(struct call *call, struct lockstep_bookmark place)
{
    struct entity_watch *watch = call->entity_watch;

    /* A single entity has only one place, which is overwritten even if the shard has changed. */
    uint32_t i = 0;
    while (i < watch->place_count && !watch->has_key && watch->places[i].cluster_id != place.cluster_id) i++;

    if (i == watch->place_count) {
        struct lockstep_bookmark *places =
            i < SHARDS_MAX ? pool_resize(&call->connection->budget, watch->places, (i + 1) * sizeof place) : NULL;
        if (places == NULL) return false;
        watch->places = places;
        watch->place_count++;
    }

    watch->places[i] = place;
    return true;
}

/* Parse CLUSTER_ID-POSITION-NUMBER. */
static bool entity_watch_parse_place(struct slice text, struct lockstep_bookmark *place)
{
    const struct slice id = slice_split(&text, '-');
    const struct slice position = slice_split(&text, '-');
    const struct slice number = text;
    *place =
        (struct lockstep_bookmark){.position = slice_to_number(position), .number = (uint32_t)slice_to_number(number)};

    if (id.size != 16 || !text_parse_hex(id.data, id.size, (uint8_t *)&place->cluster_id)) return false;
    place->cluster_id = __builtin_bswap64(place->cluster_id);
    if (place->cluster_id == 0 || place->position == 0) return false;

    /* slice_to_number() also returns 0 for malformed text, and the number must fit 32 bits. */
    return slice_is(number, "0") || (place->number != 0 && place->number == slice_to_number(number));
}

/* Parse the bookmark of a resuming client; an empty text is valid. Returns false if the text is malformed, or if out
 * of memory. */
static bool entity_watch_read_bookmark(struct call *call, struct slice text)
{
    if (text.size > SHARDS_MAX * PLACE_TEXT_BYTES) return false;
    call->entity_watch->is_absent = call->entity_watch->has_key && text.size > 1 && slice_take(&text, "x");

    while (text.size > 0) {
        struct lockstep_bookmark place;
        if (!entity_watch_parse_place(slice_split(&text, ','), &place)) return false;
        if (!entity_watch_store_place(call, place)) return false;
    }
    return true;
}

/* Send a response with the current bookmark. Returns false if out of memory. */
static bool entity_watch_send(struct call *call, struct pb_watch_entities_response response)
{
    struct entity_watch *watch = call->entity_watch;
    char bookmark[SHARDS_MAX * PLACE_TEXT_BYTES], *end = bookmark;

    if (watch->has_key && (response.absent || response.entity.address.size > 0))
        watch->is_absent = response.absent || response.entity.ended;

    if (watch->is_absent) *end++ = 'x';
    for (uint32_t i = 0; i < watch->place_count; i++) {
        const struct lockstep_bookmark *place = &watch->places[i];
        end += sprintf(end, "%s%016" PRIx64 "-%" PRIu64 "-%" PRIu32, i > 0 ? "," : "", place->cluster_id + watch->epoch,
                       place->position, place->number);
    }
    response.bookmark = slice_between(bookmark, end);

    struct buffer *bytes = &call_api(call)->methods.scratch;
    buffer_clear(bytes);
    watch->responded_at_ns = api_now_ns(call_api(call));
    return pb_append(bytes, &response) && call_reply(call, slice_of_buffer(bytes));
}

static bool entity_watch_send_event(struct call *call, struct lockstep_bookmark at, struct slice name,
                                    struct slice data)
{
    struct pb_watch_entities_response response = {0};
    (void)pb_read(data, &response.entity);
    response.entity.address = name;

    /* The bookmark points to the next event, so that resuming does not repeat this one. */
    at.number++;
    return entity_watch_store_place(call, at) && entity_watch_send(call, response);
}

/* --- events of this node --- */

/* Whether this node's events are no longer sufficient, so that the watch must restart. */
static bool entity_watch_needs_other_shards(const struct call *call, const struct pb_watch_response *response)
{
    const struct entity_watch *watch = call->entity_watch;
    if (response->shards == 0) return false;
    if (!watch->has_key) return true; /* a type is spread over all shards */

    /* Follow a moved entity only after all local events have been sent. */
    if (response->events.count > 0) return false;

    /* The served epoch is offset by one, because 0 means that this shard does not serve the bucket. */
    return node_bucket_served_epoch(call_api(call)->node, address_bucket(&watch->address)) != watch->epoch + 1;
}

/* Translate a batch of events from the local watcher into responses. After EFULL, the watcher keeps the events for a
 * later visit. */
static int entity_watch_take_response(struct call *call, const struct pb_watch_response *response)
{
    struct entity_watch *watch = call->entity_watch;
    const struct pb_bookmark *next = &response->next;
    const struct pb_event *events = response->events.items;
    bool is_sent = true;
    if (watch->state != WATCH_FOLLOWING || call_is_full(call)) return LOCKSTEP_EFULL;

    for (const struct pb_event *event = events; is_sent && event < events + response->events.count; event++)
        is_sent =
            entity_watch_send_event(call, (struct lockstep_bookmark){next->cluster_id, event->position, event->number},
                                    event->name, event->data);

    if (entity_watch_needs_other_shards(call, response)) entity_watch_set_state(call, WATCH_SHOWING);

    /* Without events, still pass on the bookmark, which shows the client that the watch is alive. */
    if (response->events.count == 0)
        is_sent = entity_watch_store_place(
                      call, (struct lockstep_bookmark){next->cluster_id, next->position, next->number}) &&
                  entity_watch_send(call, (struct pb_watch_entities_response){0});
    return is_sent ? 0 : LOCKSTEP_ENOMEM;
}

/* --- events of other shards --- */

static void entity_watch_upstream_ended(void *context, const struct lockstep_result *result)
{
    struct call *call = context;
    struct entity_watch *watch = call->entity_watch;
    watch->failure =
        (struct lockstep_result){.error = result->error, .fate = LOCKSTEP_NOT_APPENDED, .text = watch->failure_text};
    text_format(watch->failure_text, sizeof watch->failure_text, "%s", result->text);

    /* The entity may have moved off the unresponsive shard, so look again. Otherwise Show fails, and ends the call. */
    const bool is_silent = result->error != LOCKSTEP_EFULL && !forward_error_is_final(result->error, true);
    entity_watch_set_state(call, watch->has_key && is_silent ? WATCH_SHOWING : WATCH_ENDING);
}

/* Apply back-pressure after sending an upstream event. If the client is not reading, the upstream watch is closed
 * and later reopened from the bookmark, so that events do not pile up in this node. */
static void entity_watch_check_output(struct call *call, bool is_sent)
{
    if (!is_sent)
        entity_watch_upstream_ended(
            call, &(struct lockstep_result){.error = LOCKSTEP_EFULL, .text = "this client has used up its memory"});
    else if (call_is_full(call))
        entity_watch_set_state(call, WATCH_BLOCKED);
}

/* A watch begins only when every shard has a place. Earlier events are dropped, because their bookmarks would be
 * incomplete. */
static void entity_watch_upstream_event(void *context, const struct lockstep_event *event)
{
    struct call *call = context;
    if (call->entity_watch->state == WATCH_FOLLOWING && call->entity_watch->has_all_places)
        entity_watch_check_output(call, entity_watch_send_event(call, event->at,
                                                                slice_of_bytes(event->name, event->name_bytes),
                                                                slice_of_bytes(event->data, event->data_bytes)));
}

/* Record that a shard has delivered all events before `next`. */
static void entity_watch_upstream_progress(void *context, const struct lockstep_bookmark *next)
{
    struct call *call = context;
    struct entity_watch *watch = call->entity_watch;
    const struct shard_map *map = client_refresh_map(forwarder_root(watch->forwarder));
    uint32_t shards = 0;
    if (watch->state != WATCH_FOLLOWING) return;

    /* Removed shards count too, because they also have a place in the bookmark (SH15). */
    bool is_noted = entity_watch_store_place(call, *next);
    for (uint32_t number = 1; map != NULL && number <= map->last; number++)
        if (map->shards[number].status != SHARD_STATUS_UNKNOWN) shards++;
    watch->has_all_places |= watch->place_count >= shards;

    /* Every shard reports progress, so limit how often bookmarks go to the client. */
    const bool is_due = api_now_ns(call_api(call)) >= watch->responded_at_ns + (uint64_t)BOOKMARK_MS * API_MS / 2;
    if (!is_noted)
        entity_watch_check_output(call, false);
    else if (watch->has_all_places && is_due)
        entity_watch_check_output(call, entity_watch_send(call, (struct pb_watch_entities_response){0}));

    /* A newer epoch means that the entity's bucket has moved. */
    if (watch->state == WATCH_FOLLOWING && watch->has_key && map != NULL &&
        map->owners[address_bucket(&watch->address)].epoch > watch->epoch)
        entity_watch_set_state(call, WATCH_SHOWING);
}

/* --- steps --- */

/* Returns false if the call has ended. */
static bool entity_watch_hold_forwarder(struct call *call)
{
    struct entity_watch *watch = call->entity_watch;
    char why[API_ERROR_TEXT_BYTES_MAX];

    if (watch->forwarder == NULL) watch->forwarder = forwarder_hold(call, true, why);
    if (watch->forwarder == NULL) {
        call_finish(call, GRPC_UNAVAILABLE, why);
        return false;
    }
    return true;
}

static struct history_cursor entity_watch_cursor(const struct entity_watch *watch)
{
    return (struct history_cursor){.exact = watch->has_key,
                                   .prefix = {(const uint8_t *)watch->address.text, watch->address.bytes}};
}

/* The C client for the shard with this cluster id, or NULL. */
static struct lockstep_client *entity_watch_find_shard(struct lockstep_client *root, const struct shard_map *map,
                                                       uint64_t cluster_id)
{
    for (uint32_t nth = 0;; nth++) {
        uint32_t number;
        struct lockstep_client *client = lockstep_client_shard(root, nth, &number);
        if (client == NULL) return NULL;
        if (map != NULL && map->shards[number].cluster_id == cluster_id) return client;
    }
}

/* Start streaming events from the bookmark. */
static void entity_watch_follow(struct call *call)
{
    struct entity_watch *watch = call->entity_watch;
    const struct node *node = call_api(call)->node;
    struct history_cursor cursor = entity_watch_cursor(watch);
    watch->has_all_places = watch->place_count > 0;

    /* Without sharding, or for an entity on this shard, the local history has all the events. */
    if (watch->place_count > 0 &&
        (node_shards(node) == 0 || (watch->has_key && watch->places->cluster_id == node_cluster_id(node)))) {
        cursor.position = watch->places->position;
        cursor.number = watch->places->number;
        watcher_begin(call, cursor, watch->places->cluster_id, entity_watch_take_response);
        return;
    }

    /* For a type, the C client merges the events of all shards. A single entity needs only one shard. */
    if (!entity_watch_hold_forwarder(call)) return;
    struct lockstep_client *client = forwarder_client(watch->forwarder);
    const struct shard_map *map = client_refresh_map(client);
    if (watch->has_key) client = entity_watch_find_shard(client, map, watch->places->cluster_id);

    const struct lockstep_watch_options options = {.size = sizeof options,
                                                   .deadline_ms = watch->has_key ? SHOW_DEADLINE_MS : 0,
                                                   .prefix = cursor.prefix.bytes,
                                                   .prefix_bytes = cursor.prefix.count,
                                                   .exact = cursor.exact,
                                                   .context = call,
                                                   .event = entity_watch_upstream_event,
                                                   .progress = entity_watch_upstream_progress,
                                                   .ended = entity_watch_upstream_ended,
                                                   .start =
                                                       watch->has_key ? *watch->places : (struct lockstep_bookmark){0},
                                                   .starts = watch->places,
                                                   .start_count = watch->has_key ? 0 : watch->place_count};

    if (client == NULL || lockstep_watch_open(client, &options, &watch->upstream) != 0)
        call_finish(call, GRPC_UNAVAILABLE, "this node cannot watch the other shards now; try again");
    else if (watch->has_key)
        watch_end_in_silence(watch->upstream);
}

/* Handle the answer to Show, which came from the shard with `cluster_id`. */
static void entity_watch_shown(struct call *call, const struct reply *answer, uint64_t cluster_id)
{
    struct entity_watch *watch = call->entity_watch;
    const bool is_shard = node_shards(call_api(call)->node) != 0;
    struct pb_show_response shown;
    if (answer->code != 0 || !pb_read(reply_body(answer), &shown)) {
        call_refuse_as_machine(call, answer);
        return;
    }

    /* Resume from the bookmark only if the entity is still on the same shard, in the same epoch. */
    const uint64_t bookmark_id = watch->place_count > 0 ? watch->places->cluster_id + watch->epoch : 0;
    const bool has_moved = watch->has_key && is_shard && bookmark_id != cluster_id + shown.epoch;
    const bool begins = watch->place_count == 0 || has_moved;
    bool is_sent = true;
    call->retry = (struct retry){0};

    /* A client's bookmark has the epoch folded into the id. Separate the two again. */
    if (watch->has_key && is_shard) watch->epoch = shown.epoch;
    if (!begins && watch->has_key && is_shard) watch->places->cluster_id = cluster_id;

    /* Send the current state, and watch from the next position, so that no change is missed or repeated (SV19). */
    if (begins && (watch->has_key || !is_shard))
        is_sent = entity_watch_store_place(call, (struct lockstep_bookmark){cluster_id, shown.position + 1, 0});
    if (is_sent && begins && watch->has_key)
        is_sent = entity_watch_send(
            call, (struct pb_watch_entities_response){.entity = shown.entity,
                                                      .absent = shown.entity.address.size == 0 && !watch->is_absent});

    if (is_sent)
        entity_watch_set_state(call, WATCH_FOLLOWING);
    else
        call_fail_quota(call, QUOTA_MEMORY);
}

static void entity_watch_forwarded(struct call *call, const struct lockstep_result *result)
{
    if (result->error != 0)
        call_fail_forwarded(call, result);
    else
        entity_watch_shown(
            call, &(struct reply){.code = result->code, .body = result->reply, .body_bytes = result->reply_bytes},
            result->cluster_id);
}

/* Handle this node's answer to Show. */
static void entity_watch_answered(struct call *call, const struct reply *answer)
{
    struct api *api = call_api(call);

    /* After a redirect, retry: the next attempt is routed again. */
    const struct reply moved = {.error = LOCKSTEP_EUNAVAILABLE};
    const struct reply *failure = answer->code == LOCKSTEP_MOVED ? &moved : answer;
    if (failure->error == 0)
        entity_watch_shown(call, answer, node_cluster_id(api->node));
    else if (!retry_later(call, failure, &api->methods.delayed))
        call_fail_reply(call, failure, "the watch");
}

/* Query the entity's state. For a type, query a dummy key, which checks that the type exists. */
static void entity_watch_show(struct call *call)
{
    struct entity_watch *watch = call->entity_watch;
    struct api *api = call_api(call);
    char address[ADDRESS_BYTES + 1], bytes[ADDRESS_BYTES + 8];
    snprintf(address, sizeof address, "%s%s", watch->address.text, watch->has_key ? "" : "-");
    const struct slice request =
        slice_between(bytes, pb_write(bytes, &(struct pb_show_request){slice_of(address), true}));

    /* If another shard serves the entity's bucket, forward the query there. */
    if (node_shards(api->node) != 0 &&
        node_bucket_served_epoch(api->node, target_of_request(KIND_SHOW, request).bucket) == 0) {
        if (!entity_watch_hold_forwarder(call)) return;
        int rc = forward_begin(call, watch->forwarder, forwarder_client(watch->forwarder),
                               &(struct method_request){KIND_SHOW, request, .deadline_ms = SHOW_DEADLINE_MS},
                               entity_watch_forwarded, NULL, &watch->forward);
        if (rc != 0) call_fail(call, rc, "the watch");
        return;
    }

    uint32_t work = work_admit(call, WORK_QUERY, request.size);
    if (work == WORK_NONE) return;

    const struct node_query query = {.kind = KIND_SHOW,
                                     .client = quota_name(call->connection->quota),
                                     .caller = call->connection->quota->caller,
                                     .consistency = NODE_FOLLOWER,
                                     .query = (const uint8_t *)request.data,
                                     .query_bytes = (uint32_t)request.size,
                                     .ret_place = &api->works[work].place};
    int rc = node_query(api->node, &query, true, work);
    if (!work_await(call, work, rc)) entity_watch_answered(call, &(struct reply){.error = rc});
}

/* Carry out the state change that entity_watch_set_state() has queued. May end the call. */
static void entity_watch_advance(struct call *call)
{
    struct entity_watch *watch = call->entity_watch;

    /* Every state change starts by closing the previous source of events. */
    watcher_end(call);
    lockstep_watch_close(watch->upstream);
    watch->upstream = NULL;

    if (watch->state == WATCH_BLOCKED && !call_is_full(call)) watch->state = WATCH_FOLLOWING;
    if (watch->state == WATCH_ENDING)
        call_fail_forwarded(call, &watch->failure);
    else if (watch->state == WATCH_SHOWING)
        entity_watch_show(call);
    else if (watch->state == WATCH_FOLLOWING)
        entity_watch_follow(call);
}

/* --- the call --- */

static void entity_watch_review(struct call *call)
{
    if (call->entity_watch == NULL) return;
    const struct history_cursor cursor = entity_watch_cursor(call->entity_watch);
    int rc = admission_check_watch(call, &cursor);
    if (rc != 0) call_fail(call, rc, "the watch");
}

static void entity_watch_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct pb_watch_entities_request request;
    char address[ADDRESS_BYTES];
    if (call->entity_watch != NULL || !pb_read(slice_of_bytes(bytes, n), &request) ||
        request.address.size + 1 >= sizeof address || slice_before(request.address, 0).size < request.address.size) {
        call_finish_with(call, GRPC_INVALID_ARGUMENT, "send one request, whose address is TYPE or TYPE/KEY",
                         &call_not_appended, 1);
        return;
    }

    struct entity_watch *watch = pool_take(&call->connection->budget, sizeof *watch);
    call->entity_watch = watch;
    if (watch == NULL) {
        call_fail_quota(call, QUOTA_MEMORY);
        return;
    }

    /* A type is watched by the prefix "TYPE/". */
    *watch = (struct entity_watch){.has_key = slice_before(request.address, '/').size < request.address.size};
    snprintf(address, sizeof address, "%.*s%s", SLICE_WHOLE(request.address), watch->has_key ? "" : "/");
    address_set(&watch->address, slice_of(address));

    const struct history_cursor cursor = entity_watch_cursor(watch);
    int rc = call_api(call)->stopping ? LOCKSTEP_EUNAVAILABLE : admission_check_watch(call, &cursor);
    if (rc != 0)
        call_fail(call, rc, "the watch");
    else if (call->connection->pass.works_for) /* a forwarded call must not be forwarded again (SV18) */
        call_finish_with(call, GRPC_PERMISSION_DENIED, "a node that works for a client must call Lockstep.Watch",
                         &call_not_appended, 1);
    else if (!entity_watch_read_bookmark(call, request.bookmark))
        call_finish_with(call, GRPC_INVALID_ARGUMENT, "the bookmark is invalid; omit it to start over",
                         &call_not_appended, 1);
    else
        entity_watch_show(call);
}

static void entity_watch_writable(struct call *call)
{
    if (call->watcher != NULL) watcher_writable(call);

    /* Setting the same state queues the call, and entity_watch_advance() then reopens the upstream watch. */
    if (call->entity_watch != NULL && call->entity_watch->state == WATCH_BLOCKED)
        entity_watch_set_state(call, WATCH_BLOCKED);
}

static void entity_watch_end(struct call *call)
{
    struct entity_watch *watch = call->entity_watch;
    if (watch == NULL) return;

    watcher_end(call);
    lockstep_watch_close(watch->upstream);
    forward_abandon(watch->forward);
    forwarder_release(watch->forwarder, true);
    pool_give(&call->connection->budget, watch->places);
    pool_give(&call->connection->budget, watch);
}

static void entity_watch_stop(struct call *call)
{
    if (call->entity_watch != NULL) call_fail(call, LOCKSTEP_EUNAVAILABLE, "the watch");
}

const struct method method_entity_watch = {.message = entity_watch_message,
                                           .queried = entity_watch_answered,
                                           .resume = entity_watch_advance,
                                           .stop = entity_watch_stop,
                                           .is_for_stubs = true,
                                           .writable = entity_watch_writable,
                                           .end = entity_watch_end,
                                           .review = entity_watch_review};
