/* SPDX-License-Identifier: Apache-2.0 */
/* watch.c - delivers events to the application in order, and resumes at another member after a failure.
 *
 * Every response carries a *bookmark*, which is the place after its last event and is valid on every member. A watch
 * first calls Locate, to find a member that answers and to learn the other members' addresses. It then calls Watch
 * there with its bookmark. If the call fails or falls silent, the watch pauses, and repeats both steps at the next
 * endpoint.
 *
 * In a sharded cluster the watch *spreads*. The application's watch becomes the *trunk*, which makes no call itself.
 * It has one *branch* per shard: an ordinary watch on that shard's client, which passes its events to the trunk.
 * Each branch has its own bookmark.
 *
 * Thread: the owner's. Owns: the watches. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "clients/c/internal.h"

static call_answer_handler watch_answer;
static call_end_handler watch_call_end;

enum {
    WATCH_PREFIX_BYTES_MAX = 1024,
    /* A member is given up after this many times client->quiet_ms without a response. Each of these periods begins in a
     * poll, so an application that does not poll for a while uses up only one of them. */
    WATCH_QUIET_PERIODS = 3,
};

/* In the bookmark of a removed shard: the watch needs none of its events. */
#define WATCH_POSITION_COMPLETE UINT64_MAX

struct lockstep_watch {
    struct call_owner owner;
    struct lockstep_client *client;
    struct lockstep_watch *next;
    struct lockstep_watch_options options; /* `start` moves with every response */
    struct operation *asking;              /* the running status request; NULL = none */
    struct grpc_client_call *call;         /* NULL = none */
    struct endpoint *at;                   /* valid with `call` */
    uint64_t due_ns;                       /* the end of the pause, or of the timeout of `call`; UINT64_MAX = neither */
    uint64_t give_up_ns;                   /* the deadline for the first response; UINT64_MAX afterwards */
    bool ends_in_silence;                  /* the deadline restarts with each response instead */
    /* Since the last response: */
    uint32_t failures, quiet_periods;
    uint64_t gone_endpoints; /* a bit for each endpoint that has answered OUT_OF_RANGE */
    uint64_t gone_ns;        /* the time of the first such answer */
    struct attempt gone;     /* the answer with the oldest position */
    /* Of a watch that spreads: */
    bool spreads, has_ended;
    bool has_begun;                  /* also of a branch: the application has been told of progress */
    uint32_t shards;                 /* the highest shard number that a member has reported */
    struct lockstep_watch *branches; /* a list, by `sibling` */
    struct lockstep_watch *trunk;    /* of a branch; NULL for every other watch */
    struct lockstep_watch *sibling;
    uint8_t prefix[WATCH_PREFIX_BYTES_MAX];
    struct lockstep_bookmark starts[]; /* options.start_count of them */
};

int lockstep_watch_open(struct lockstep_client *client, const struct lockstep_watch_options *options,
                        struct lockstep_watch **ret)
{
    struct lockstep_watch_options o = {0};
    memcpy(&o, options, options->size < sizeof o ? options->size : sizeof o);

    if (client->closing) return LOCKSTEP_ECLOSED;
    if (o.event == NULL || o.ended == NULL || o.prefix_bytes > WATCH_PREFIX_BYTES_MAX) return LOCKSTEP_EINVAL;
    if (o.deadline_ms == 0) o.deadline_ms = client->options.deadline_ms;
    if (client->watch_count == LOCKSTEP_WATCHES_MAX) return LOCKSTEP_EFULL;
    if (o.start_count > SHARDS_MAX) return LOCKSTEP_EINVAL;

    struct lockstep_watch *watch = malloc(sizeof *watch + o.start_count * sizeof *o.starts);
    if (watch == NULL) return LOCKSTEP_ENOMEM;
    *watch = (struct lockstep_watch){.owner = {watch_answer, watch_call_end},
                                     .client = client,
                                     .next = client->watches,
                                     .options = o,
                                     .give_up_ns = client_now_ns() + o.deadline_ms * CLIENT_MS_NS};

    if (o.prefix_bytes > 0) memcpy(watch->prefix, o.prefix, o.prefix_bytes);
    if (o.start_count > 0) memcpy(watch->starts, o.starts, o.start_count * sizeof *o.starts);
    if (o.start_count > 0) watch->options.start = o.starts[0];

    client->watch_count++;
    client->watches = watch;
    *ret = watch;
    return 0;
}

void watch_end_in_silence(struct lockstep_watch *watch)
{
    watch->ends_in_silence = true;
}

void watch_wait_through_outages(struct lockstep_watch *watch)
{
    watch->give_up_ns = UINT64_MAX;
}

void lockstep_watch_close(struct lockstep_watch *watch)
{
    if (watch == NULL) return;
    while (watch->branches != NULL) {
        struct lockstep_watch *branch = watch->branches;
        watch->branches = branch->sibling;
        lockstep_watch_close(branch);
    }

    struct lockstep_watch **link = &watch->client->watches;
    while (*link != watch) link = &(*link)->next;
    *link = watch->next;

    if (watch->asking != NULL) operation_drop(watch->asking);
    if (watch->call != NULL) grpc_client_cancel(watch->call);
    watch->client->watch_count--;
    free(watch);
}

/* --- failures --- */

/* Tell the application that the watch has ended. The watch stays allocated until lockstep_watch_close(). */
static void watch_finish(struct lockstep_watch *watch, int error, const char *text)
{
    watch->due_ns = UINT64_MAX;
    watch->has_ended = watch->client->told = true;
    watch->options.ended(watch->options.context, &(struct lockstep_result){.error = error,
                                                                           .fate = LOCKSTEP_NOT_APPENDED,
                                                                           .position = watch->gone.position,
                                                                           .endpoint = "",
                                                                           .text = text});
}

static bool watch_is_at_removed_shard(const struct lockstep_watch *branch)
{
    return branch->client->root->routes->map.shards[branch->client->shard].status == SHARD_STATUS_REMOVED;
}

/* Return whether this branch belongs to a removed shard, and needs no more of that shard's events. If so, mark the
 * bookmark as complete. Otherwise a resumed watch could not distinguish it from a bookmark taken before the removal
 * (SH15). */
static bool branch_try_complete(struct lockstep_watch *branch)
{
    if (branch->trunk == NULL || !watch_is_at_removed_shard(branch)) return false;

    const struct shard *shard = &branch->client->root->routes->map.shards[branch->client->shard];
    const uint64_t position = branch->options.start.position;
    const bool is_from_now = position == 0;
    const bool is_past_end = shard->last_position != 0 && position > shard->last_position;
    if (!is_from_now && !is_past_end && position != WATCH_POSITION_COMPLETE) return false;

    branch->options.start = (struct lockstep_bookmark){shard->cluster_id, WATCH_POSITION_COMPLETE, 0};
    branch->has_begun = true;
    return true;
}

/* Stop retrying at a removed shard that does not answer. If the branch may still lack events of that shard, end the
 * whole watch with EGONE rather than leave a silent gap. */
static void watch_leave_removed_shard(struct lockstep_watch *branch)
{
    branch->due_ns = UINT64_MAX;
    if (branch_try_complete(branch)) return;

    watch_finish(
        branch, LOCKSTEP_EGONE,
        "a shard was removed and stopped before this watch had its last events; start over without a bookmark");
}

/* Schedule the next attempt after a failure, or end the watch. */
static void watch_pause(struct lockstep_watch *watch, int error, const char *text)
{
    uint64_t now_ns = client_now_ns();
    watch->failures++;
    bool has_tried_all = watch->failures > watch->client->endpoint_count;
    watch->due_ns = now_ns + (has_tried_all ? CLIENT_RETRY_MS_MAX : CLIENT_RETRY_MS_MIN) * CLIENT_MS_NS;

    /* Retrying cannot fix a certificate or a missing permission. */
    bool is_final = error == LOCKSTEP_EHANDSHAKE || error == LOCKSTEP_EDENIED;

    /* A shard with no reachable member may have been removed, which only a new map can tell. */
    if (watch->trunk != NULL && has_tried_all) shards_want_map(watch->trunk->client);
    if (watch->trunk != NULL && has_tried_all && watch_is_at_removed_shard(watch))
        watch_leave_removed_shard(watch);
    else if (is_final || now_ns >= watch->give_up_ns)
        watch_finish(watch, error, text);
}

/* The member does not serve this watch: go to the next member. */
static void watch_move(struct lockstep_watch *watch, int error, const char *text)
{
    if (watch->call != NULL) grpc_client_cancel(watch->call);
    watch->call = NULL;
    if (watch->at->state == ENDPOINT_READY) endpoint_note_cause(watch->at, CAUSE_OF_STREAM, text);
    endpoint_redirect(watch->at, (struct slice){NULL, 0});
    watch_pause(watch, error, text);
}

/* Record that a member no longer has the events at the bookmark, and return whether the watch should give up.
 * Another member may retain older events, so every member is asked first. A member that is down delays the decision
 * by WATCH_QUIET_PERIODS. */
static bool watch_is_gone(struct lockstep_watch *watch, const struct attempt *attempt)
{
    const struct lockstep_client *client = watch->client;
    uint64_t bit = UINT64_C(1) << (watch->at - client->endpoints);
    uint64_t before = watch->gone_endpoints;
    if (before == 0) watch->gone_ns = client_now_ns();
    if (before == 0 || attempt->position < watch->gone.position) watch->gone = *attempt;
    watch->gone_endpoints |= bit;

    uint64_t all_endpoints = (UINT64_C(1) << client->endpoint_count) - 1;
    if (watch->gone_endpoints == all_endpoints) return true;

    bool has_come_round = (before & bit) != 0;
    return has_come_round && client_now_ns() - watch->gone_ns >= WATCH_QUIET_PERIODS * CLIENT_MS_NS * client->quiet_ms;
}

/* Handle the end of the Watch call. An error that every member would repeat ends the watch, and any other error
 * moves it to the next member. */
static void watch_call_end(void *owner, struct endpoint *from, const struct grpc_client_result *result)
{
    struct lockstep_watch *watch = owner;
    (void)from;
    struct attempt attempt;
    attempt_read(result, &attempt);
    watch->call = NULL;

    if (result->status == GRPC_OUT_OF_RANGE && watch_is_gone(watch, &attempt))
        watch_finish(watch, LOCKSTEP_EGONE, watch->gone.text);
    else if (attempt.error == LOCKSTEP_ENOTFOUND || attempt.error == LOCKSTEP_EINVAL ||
             attempt.error == LOCKSTEP_EDENIED)
        watch_finish(watch, attempt.error, attempt.text);
    else
        watch_move(watch, LOCKSTEP_EUNAVAILABLE, attempt.text);
}

/* --- shards --- */

static void branch_event(void *context, const struct lockstep_event *event)
{
    const struct lockstep_watch *trunk = context;
    if (!trunk->has_ended) trunk->options.event(trunk->options.context, event);
}

/* Pass a branch's bookmark to the application. The first progress callback promises that no later command will be
 * missed, so it is held back until the branches of all live shards have begun. */
static void branch_progress(void *context, const struct lockstep_bookmark *next)
{
    struct lockstep_watch *trunk = context;
    const bool had_begun = trunk->has_begun;
    for (const struct lockstep_watch *branch = trunk->branches; !had_begun && branch != NULL; branch = branch->sibling)
        if (!branch->has_begun && !watch_is_at_removed_shard(branch)) return;

    trunk->has_begun = true;
    if (trunk->has_ended || trunk->options.progress == NULL) return;
    if (had_begun) {
        trunk->options.progress(trunk->options.context, next);
        return;
    }

    /* Report the bookmarks that were held back, so that the application has one for every shard. */
    for (struct lockstep_watch *branch = trunk->branches; branch != NULL; branch = branch->sibling)
        if (branch->has_begun || branch_try_complete(branch))
            trunk->options.progress(trunk->options.context, &branch->options.start);
}

static void branch_ended(void *context, const struct lockstep_result *result)
{
    struct lockstep_watch *trunk = context;
    trunk->gone.position = result->position;
    if (!trunk->has_ended) watch_finish(trunk, result->error, result->text);
}

/* Find the bookmark for a new branch. If the application has given none for this shard, a new watch starts at the
 * present (position 0). A running or resumed watch starts at position 1, because it must not miss the first events
 * of a shard that was added later. */
static void watch_find_start(const struct lockstep_watch *trunk, uint64_t cluster_id, struct lockstep_bookmark *ret)
{
    const struct lockstep_bookmark *start = &trunk->options.start;
    const bool is_from_now = start->position == 0 && !trunk->has_begun;
    *ret = (struct lockstep_bookmark){.position = is_from_now ? 0 : 1};

    for (uint32_t i = 0; i < trunk->options.start_count; i++)
        if (trunk->starts[i].cluster_id == cluster_id) *ret = trunk->starts[i];
    if (start->cluster_id == cluster_id) *ret = *start;
}

/* Open the branch for this shard, unless it exists already. */
static int watch_add_branch(struct lockstep_watch *trunk, uint32_t number)
{
    const struct shard *shard = &trunk->client->routes->map.shards[number];
    struct lockstep_watch_options options = {.size = sizeof options,
                                             .deadline_ms = trunk->options.deadline_ms,
                                             .prefix = trunk->prefix,
                                             .prefix_bytes = trunk->options.prefix_bytes,
                                             .exact = trunk->options.exact,
                                             .context = trunk,
                                             .event = branch_event,
                                             .progress = branch_progress,
                                             .ended = branch_ended};
    struct lockstep_watch *branch = trunk->branches;
    while (branch != NULL && branch->client->shard != number) branch = branch->sibling;
    if (branch != NULL || shard->status == SHARD_STATUS_UNKNOWN) return 0;

    watch_find_start(trunk, shard->cluster_id, &options.start);
    struct lockstep_client *client = shards_client(trunk->client, number);
    int rc = client != NULL ? lockstep_watch_open(client, &options, &branch) : LOCKSTEP_ENOMEM;
    if (rc != 0) return rc;

    /* The deadline only applies to starting a watch. A running watch waits through outages, and watch_pause()
     * decides when to give up on a removed shard. */
    const bool is_running = trunk->has_begun || trunk->give_up_ns == UINT64_MAX;
    if (is_running || shard->status == SHARD_STATUS_REMOVED) branch->give_up_ns = UINT64_MAX;
    branch->trunk = trunk;
    branch->sibling = trunk->branches;
    trunk->branches = branch;
    return 0;
}

/* Return whether each of the application's bookmarks belongs to a shard of the map. */
static bool watch_knows_its_clusters(const struct lockstep_watch *trunk)
{
    for (uint32_t i = 0; i < trunk->options.start_count; i++)
        if (!shards_have_cluster(trunk->client, trunk->starts[i].cluster_id)) return false;
    return trunk->options.start.cluster_id == 0 || shards_have_cluster(trunk->client, trunk->options.start.cluster_id);
}

/* Give each shard of the map a branch, and ask for the map until it has all shards. */
static void watch_spread(struct lockstep_watch *trunk, uint64_t now_ns)
{
    const struct shard_routes *routes = shards_routes(trunk->client);
    int rc = routes != NULL ? 0 : LOCKSTEP_ENOMEM;
    bool is_complete = rc == 0 && routes->map.last >= trunk->shards;
    trunk->due_ns = is_complete ? UINT64_MAX : now_ns + CLIENT_RETRY_MS_MIN * CLIENT_MS_NS;

    if (is_complete && trunk->branches == NULL && !watch_knows_its_clusters(trunk)) {
        watch_finish(trunk, LOCKSTEP_ENOTFOUND, "a bookmark belongs to no shard; that shard was restored or recovered");
        return;
    }

    for (uint32_t number = 1; is_complete && rc == 0 && number <= routes->map.last; number++)
        rc = watch_add_branch(trunk, number);
    if (rc == 0 && !is_complete) {
        shards_want_map(trunk->client);
        if (routes->error == LOCKSTEP_EDENIED) rc = routes->error;
        if (trunk->branches == NULL && now_ns >= trunk->give_up_ns) rc = LOCKSTEP_EUNAVAILABLE;
    }
    if (rc != 0) watch_finish(trunk, rc, lockstep_error_text(rc));
}

/* A member has reported the number of shards. Returns true if the watch has cancelled its own call in favour of
 * branches. */
static bool watch_notice_shards(struct lockstep_watch *watch, uint32_t shards)
{
    struct lockstep_watch *trunk = watch->trunk != NULL ? watch->trunk : watch;
    if (shards <= trunk->shards || shards > SHARDS_MAX || trunk->has_ended) return false;

    bool is_for_one_shard = trunk->client->root != NULL || trunk->options.commands || trunk->options.one_shard;
    if (is_for_one_shard) return false;

    trunk->shards = shards;
    trunk->spreads = true;
    trunk->due_ns = 0;
    if (trunk->call != NULL) grpc_client_cancel(trunk->call);
    trunk->call = NULL;
    return watch == trunk;
}

/* --- responses --- */

/* Start the next period of waiting for a response. `quiet_periods` counts the silent periods so far. */
static void watch_await_response(struct lockstep_watch *watch, uint32_t quiet_periods)
{
    watch->quiet_periods = quiet_periods;
    watch->due_ns = client_now_ns() + CLIENT_MS_NS * watch->client->quiet_ms;
    if (watch->due_ns > watch->give_up_ns) watch->due_ns = watch->give_up_ns;
}

static void watch_deliver(const struct lockstep_watch_options *o, const struct pb_event *event)
{
    const struct pb_command *logged = &event->command;
    const uint8_t *data = (const uint8_t *)event->data.data;
    char client[LOCKSTEP_NAME_BYTES_MAX] = "";
    if (o->commands) snprintf(client, sizeof client, "%.*s", SLICE_WHOLE(logged->client));

    const struct lockstep_watched_command command = {
        .record = {.index = logged->index,
                   .position = event->position,
                   .term = logged->term,
                   .time_ns = logged->time_ns,
                   .session = logged->session,
                   .seq = logged->seq,
                   .kind = logged->kind,
                   .client = client,
                   .payload = data,
                   .payload_bytes = (uint32_t)event->data.size},
        .effect = (enum lockstep_effect)logged->effect,
        .code = logged->code,
        .reply = logged->reply_left_out ? NULL : (const uint8_t *)logged->reply.data,
        .reply_bytes = logged->reply_left_out ? 0 : logged->reply.size,
    };

    o->event(o->context, &(struct lockstep_event){.at = {o->start.cluster_id, event->position, event->number},
                                                  .name = (const uint8_t *)event->name.data,
                                                  .name_bytes = event->name.size,
                                                  .data = data,
                                                  .data_bytes = event->data.size,
                                                  .command = o->commands ? &command : NULL});
}

/* Deliver the events of a response, and advance the bookmark. A response without events still proves that the member
 * is alive. */
static void watch_answer(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n)
{
    struct lockstep_watch *watch = owner;
    (void)from;
    struct lockstep_watch_options *o = &watch->options;

    struct pb_watch_response response;
    if (!pb_read(slice_of_bytes(bytes, n), &response) || pb_bytes(&response.next) == 0) {
        watch_move(watch, LOCKSTEP_EPROTO, "protocol: the response to Watch is malformed");
        return;
    }

    if (response.shards != 0 && watch_notice_shards(watch, response.shards)) return; /* a branch gets these events */
    watch->has_begun = true;
    o->start = (struct lockstep_bookmark){response.next.cluster_id, response.next.position, response.next.number};
    watch->give_up_ns = watch->ends_in_silence ? client_now_ns() + o->deadline_ms * CLIENT_MS_NS : UINT64_MAX;
    watch->failures = 0;
    watch->gone_endpoints = 0;
    watch->at->cause[0] = 0;
    watch->client->told = true;

    for (struct pb_event event; pb_next(&response.events, &event);) watch_deliver(o, &event);
    if (o->progress != NULL) o->progress(o->context, &o->start);

    /* Start the timeout after the callbacks, so that their time is not blamed on the node. */
    watch_await_response(watch, 0);
}

/* --- finding a member --- */

static int watch_call_start(struct lockstep_watch *watch)
{
    const struct lockstep_watch_options *o = &watch->options;
    const struct pb_watch_request request = {.prefix = slice_of_bytes(watch->prefix, o->prefix_bytes),
                                             .start = {o->start.cluster_id, o->start.position, o->start.number},
                                             .commands = o->commands,
                                             .exact = o->exact};
    char bytes[WATCH_PREFIX_BYTES_MAX + 64];
    if (watch->at->state != ENDPOINT_READY) return LOCKSTEP_ECLOSED;
    return endpoint_start_unary(watch->at, rpc_path(RPC_WATCH), 0, NULL, 0,
                                slice_between(bytes, pb_write(bytes, &request)), watch, &watch->call);
}

/* Handle the result of Locate, and start the Watch call at the member that has answered. */
static void watch_found(void *context, const struct lockstep_result *result, const struct lockstep_status *status)
{
    struct lockstep_watch *watch = context;
    watch->at = watch->asking->at;
    watch->asking = NULL;
    if (result->error != 0) {
        if (watch->give_up_ns != UINT64_MAX) watch->give_up_ns = 0; /* the request has made its own retries */
        watch_pause(watch, result->error, result->text);
        return;
    }
    if (watch_notice_shards(watch, status->shards)) return;

    /* Learn the other members now, while this one still answers. */
    client_members_learn(watch->client, status);
    client_follow_members(watch->client);

    watch_await_response(watch, 0);
    int rc = watch_call_start(watch);
    if (rc != 0) watch_move(watch, rc, lockstep_error_text(rc));
}

static void watch_seek(struct lockstep_watch *watch)
{
    watch->due_ns = UINT64_MAX;
    if (branch_try_complete(watch)) return;

    int rc = operation_locate(watch->client, watch->options.deadline_ms, watch_found, watch, &watch->asking);
    if (rc != 0) watch_pause(watch, rc, lockstep_error_text(rc));
}

void watches_step(struct lockstep_client *client, uint64_t now_ns)
{
    for (struct lockstep_watch *watch = client->watches; watch != NULL; watch = watch->next) {
        /* After GOAWAY, a watch would keep the old connection open forever. */
        if (watch->call != NULL && watch->at->draining)
            watch_move(watch, LOCKSTEP_EUNAVAILABLE, "the node ends this connection");

        if (now_ns < watch->due_ns) continue;
        if (watch->spreads)
            watch_spread(watch, now_ns);
        else if (watch->call != NULL && watch->quiet_periods + 1 < WATCH_QUIET_PERIODS && now_ns < watch->give_up_ns)
            watch_await_response(watch, watch->quiet_periods + 1);
        else if (watch->call != NULL)
            watch_move(watch, LOCKSTEP_ETIMEDOUT, "no response to the watch in time: the node hangs, or has no leader");
        else
            watch_seek(watch);
    }
}

uint64_t watches_deadline_ns(const struct lockstep_client *client)
{
    uint64_t first_ns = UINT64_MAX;
    for (const struct lockstep_watch *watch = client->watches; watch != NULL; watch = watch->next)
        if (watch->due_ns < first_ns) first_ns = watch->due_ns;
    return first_ns;
}
