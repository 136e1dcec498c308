/* SPDX-License-Identifier: Apache-2.0 */
/* watch.c - the Watch RPC, and calls that sleep until an event. Thread: loop. Owns: the watchers.
 *
 * A watcher is a cursor into the node's history of events, subscribed to a topic, which is a name or a name prefix.
 * Events are not queued per watcher. If a client stops reading, only the cursor stays behind, so a slow client
 * delays nobody else.
 *
 * Serving a watcher once is called a visit, and sends at most one response. A watcher is visited when the topic has
 * new events. A quiet watcher gets periodic timed visits, which send a bookmark: the position from which the client
 * can resume on any member. The work per loop iteration is limited by a budget, counted in bytes.
 *
 * A sleeping call uses a watcher that sends nothing, and only wakes the call at the first matching event. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/api/grpc/handlers.h"
#include "statemachine/runner/queries/prefix_filter.h"

enum {
    WATCH_EVENTS_MAX = 256,                         /* in a response */
    WATCH_DATA_BYTES_MAX = (4 << 20) - (256 << 10), /* of a command with its reply; a response must stay below 4 MiB */
    /* Work is counted in bytes, as by history_next(). */
    WATCH_ITERATION_BYTES = 1 << 20,
    WATCH_VISIT_BYTES = 64 << 10,
    WATCH_VISIT_BYTES_MIN = 256, /* the fixed cost of a visit */
    WATCH_RESPONSE_BYTES = 2048, /* the fixed cost of sending a response */
    WATCH_PROGRESS_MS = 900,
    WATCH_PROGRESS_MS_COMMANDS = 100, /* these bookmarks expire sooner: topics.c cannot search for old commands */
    WATCH_CATCH_UP_MS = 2000,         /* longer than an election, and shorter than the timeout of clients */
};

struct watcher {
    struct subscriber subscriber; /* must be first. Position 0 = from now on */
    struct topics *topics;
    struct call *call;
    watcher_sender *send; /* NULL = the call sleeps */
    void (*wake)(struct call *call);
    struct lockstep_bytes filter; /* of watcher_sleep(); not copied, so the caller keeps the bytes alive */
    TAILQ_ENTRY(watcher) link;
    uint64_t cluster_id;    /* the cluster to which the cursor belongs; 0 = not known yet */
    uint64_t behind_ms;     /* how long the node has been lagging, summed over timed visits */
    uint64_t due_ns, epoch; /* the next timed visit is at due_ns, or once catching up raises watchers.epoch */
    uint64_t wake_ns;       /* of watcher_sleep(): earlier timed visits do not wake the call */
    bool has_responded;     /* the first response was queued */
    bool blocked;           /* the connection has no space */
    uint8_t prefix[];
};

/* The parts of a response. */
struct watch_batch {
    size_t count;
    struct pb_event events[WATCH_EVENTS_MAX];
    char clients[WATCH_EVENTS_MAX][COMMAND_CLIENT_BYTES_MAX];
    struct fault_text why; /* of a skipped command, which is the last of its batch */
};

/* --- a response --- */

static enum pb_effect watch_effect(int error)
{
    switch (error) {
    case 0: return EFFECT_APPLIED;
    case LOCKSTEP_EREPLIED: return EFFECT_REPEATED;
    case LOCKSTEP_ESKIPPED: return EFFECT_SKIPPED;
    default: return EFFECT_DROPPED;
    }
}

/* Describe a command for a client that tails the log. For a command, item->name is the payload and item->content the
 * reply. The result points into `batch` and into the history. */
static struct pb_command watch_batch_command(struct watch_batch *batch, const struct history_item *item)
{
    const struct command_record *record = &item->record;
    char *client = batch->clients[batch->count];
    text_printable(client, COMMAND_CLIENT_BYTES_MAX, item->client.bytes, item->client.count);
    struct pb_command command = {.index = record->index,
                                 .term = record->term,
                                 .time_ns = record->time_ns,
                                 .session = record->session,
                                 .seq = record->seq,
                                 .kind = record->kind,
                                 .effect = watch_effect(record->error),
                                 .code = record->code,
                                 .client = slice_of(client)};

    command.reply_left_out = item->content.count > 0 && item->name.count + item->content.count > WATCH_DATA_BYTES_MAX;
    if (command.reply_left_out) return command;
    command.reply = slice_of_bytes(item->content.bytes, item->content.count);

    /* A skipped command has a fault instead of a reply. Send the fault as text. */
    if (record->error == LOCKSTEP_ESKIPPED && item->content.count == sizeof(struct machine_fault)) {
        struct machine_fault fault;
        memcpy(&fault, item->content.bytes, sizeof fault);
        batch->why = fault_text(fault);
        command.reply = slice_of(batch->why.text);
    }
    return command;
}

/* Collect the watcher's next events. Returns 0 or EGONE. */
static int watch_batch_fill(struct watch_batch *batch, const struct node_watch_view *view, struct watcher *watcher,
                            int64_t *budget)
{
    struct subscriber *subscriber = &watcher->subscriber;
    const struct history_cursor *cursor = &subscriber->cursor;
    batch->count = 0;
    batch->why.text[0] = 0;

    /* The batch has storage for only one fault text, so a skipped command ends the batch. */
    while (batch->count < WATCH_EVENTS_MAX && batch->why.text[0] == 0) {
        struct history_item item;
        int rc = topics_next(view->topics, subscriber, view->last, budget, &item);
        if (rc != 1) return rc;

        const struct slice name = slice_of_bytes(item.name.bytes, item.name.count);
        if (!cursor->commands && admission_hides_event(watcher->call, name)) continue;

        struct pb_event *event = &batch->events[batch->count];
        *event = (struct pb_event){.position = item.record.head.position, .number = item.record.head.number};
        event->data = cursor->commands ? name : slice_of_bytes(item.content.bytes, item.content.count);
        if (cursor->commands)
            event->command = watch_batch_command(batch, &item);
        else
            event->name = name;
        batch->count++;
    }
    return 0;
}

static uint64_t watcher_interval_ms(const struct watcher *watcher)
{
    return watcher->subscriber.cursor.commands ? WATCH_PROGRESS_MS_COMMANDS : WATCH_PROGRESS_MS;
}

/* Schedule the next timed visit. queues[0] holds the watchers of events, and queues[1] those of commands. All
 * watchers of a queue have the same interval, so appending keeps the queue sorted. */
static void watcher_schedule(struct api *api, struct watcher *watcher)
{
    bool commands = watcher->subscriber.cursor.commands;
    watcher->due_ns = api_now_ns(api) + watcher_interval_ms(watcher) * API_MS;
    watcher->epoch = api->watchers.epoch;
    TAILQ_REMOVE(&api->watchers.queues[commands], watcher, link);
    TAILQ_INSERT_TAIL(&api->watchers.queues[commands], watcher, link);
}

static int watch_send_message(struct call *call, const struct pb_watch_response *response)
{
    return call_put_as(call, &pb_watch_response, response);
}

/* Queue a response. Errors as grpc_call_claim(). */
static int watcher_send(struct api *api, struct watcher *watcher, struct watch_batch *batch)
{
    const struct history_cursor *cursor = &watcher->subscriber.cursor;
    watcher->cluster_id = node_cluster_id(api->node);
    const struct pb_watch_response response = {.events = PB_ITEMS(batch->events, batch->count),
                                               .next = {watcher->cluster_id, cursor->position, cursor->number},
                                               .shards = node_shards(api->node)};
    int rc = watcher->send(watcher->call, &response);
    if (rc != 0) return rc;

    connection_touch(watcher->call->connection);
    watcher->behind_ms = 0;
    watcher_schedule(api, watcher);
    watcher->has_responded = true;
    return 0;
}

/* --- visits --- */

/* Send the watcher's next events; or else only its bookmark, if `is_timed`. Returns 0, or the error that ends the
 * call. */
static int watcher_visit(struct api *api, struct watcher *watcher, const struct node_watch_view *view, bool is_timed,
                         int64_t *budget)
{
    struct subscriber *subscriber = &watcher->subscriber;
    struct history_cursor *cursor = &subscriber->cursor;
    uint64_t cluster_id = node_cluster_id(api->node);
    if (api->stopping || cluster_id == 0) return LOCKSTEP_EUNAVAILABLE;
    if (watcher->cluster_id != 0 && watcher->cluster_id != cluster_id) return LOCKSTEP_EFOREIGN;
    if (watcher->blocked) return 0;

    /* A lagging node still serves a cursor up to its last position. Beyond that, it sends no bookmarks, and cannot
     * tell where "now" is. If the lag persists, end the watch so that the client tries another node. */
    if (!view->is_current && (cursor->position == 0 || cursor->position > view->last)) {
        if (cursor->position != 0) topics_wait(view->topics, subscriber, view->last);

        /* Count visits instead of time, so that a stall of this process does not end the watch. */
        if (is_timed) watcher->behind_ms += watcher_interval_ms(watcher);
        return watcher->behind_ms < WATCH_CATCH_UP_MS ? 0 : LOCKSTEP_EUNAVAILABLE;
    }
    if (cursor->position == 0) cursor->position = view->last + 1;

    struct watch_batch batch;
    const struct history_cursor before = *cursor;
    int64_t left = WATCH_VISIT_BYTES;
    int rc = watch_batch_fill(&batch, view, watcher, &left);
    if (rc != 0 && batch.count == 0) return rc; /* with events in the batch, the next visit reports the gap */
    *budget -= WATCH_VISIT_BYTES - left;

    /* The first response tells the client that this member can serve the bookmark, so send it as soon as that is
     * certain. Afterwards, only timed visits send a bookmark without events. */
    bool sends_bookmark = watcher->has_responded ? is_timed : !topics_may_have_lost(view->topics, subscriber);
    if (batch.count > 0 || sends_bookmark) {
        *budget -= WATCH_RESPONSE_BYTES;
        rc = watcher_send(api, watcher, &batch);
        if (rc != 0) {
            /* Rewind, so that the next visit delivers the same events (W1). */
            *cursor = before;
            watcher->blocked = rc == LOCKSTEP_EFULL;
            return watcher->blocked ? 0 : rc;
        }
    }

    topics_wait(view->topics, subscriber, view->last);
    return 0;
}

#define WATCH_GONE_ADVICE                                                                                              \
    ". Catch up with 'lockstep watch --backup DIR', or read the state again. Without a backup, see "                   \
    "docs/change-feed.md"

/* End the watch with an error. For EGONE, `oldest` tells the client the first position that is still available. */
static void watcher_fail(struct api *api, struct watcher *watcher, int error, log_position oldest)
{
    char text[API_ERROR_TEXT_BYTES_MAX], number[24];
    if (error == LOCKSTEP_EGONE) {
        snprintf(number, sizeof number, "%" PRIu64, oldest);
        snprintf(text, sizeof text, "position %" PRIu64 " is no longer kept for watchers; the oldest position is %s%s",
                 watcher->subscriber.cursor.position, number,
                 watcher->subscriber.cursor.commands ? "" : WATCH_GONE_ADVICE);
        call_finish_with(watcher->call, GRPC_OUT_OF_RANGE, text,
                         &(struct grpc_pair){slice_of("lockstep-position"), slice_of(number)}, 1);
    } else if (error == LOCKSTEP_EFOREIGN) {
        snprintf(text, sizeof text,
                 "the position belongs to cluster %016" PRIx64 ", and this is cluster %016" PRIx64
                 ", which has other commands",
                 watcher->cluster_id, node_cluster_id(api->node));
        call_finish(watcher->call, GRPC_NOT_FOUND, text);
    } else {
        call_fail(watcher->call, error == LOCKSTEP_ENOMEM ? LOCKSTEP_EFULL : error, "the watch");
    }
}

/* A watcher whose timed visit is due, or NULL. */
static struct watcher *watchers_first_due(const struct watchers *all)
{
    for (const struct watcher_queue *queue = all->queues; queue < all->queues + 2; queue++) {
        struct watcher *watcher = TAILQ_FIRST(queue);
        if (watcher != NULL && (watcher->due_ns <= all->tick_ns || watcher->epoch != all->epoch)) return watcher;
    }
    return NULL;
}

/* Whether a sleeping call has an event, or may have lost one. */
static bool watcher_should_wake(struct watcher *watcher, const struct node_watch_view *view, int64_t *budget)
{
    struct history_item item;

    for (;;) {
        int rc = topics_next(view->topics, &watcher->subscriber, view->last, budget, &item);
        if (rc != 1) return rc != 0;
        if (prefix_filter_passes(watcher->filter, (struct lockstep_bytes){item.name.bytes, item.name.count}))
            return true;
    }
}

/* Wake a sleeping call on an event, a gap in the history, or shutdown. A timed visit wakes the call after the
 * requested pause, or if the node may have missed events. */
static void watcher_visit_sleeper(struct api *api, struct watcher *watcher, const struct node_watch_view *view,
                                  bool is_timed, int64_t *budget)
{
    bool is_due;
    if (is_timed)
        is_due = api_now_ns(api) >= watcher->wake_ns || !view->is_current || watcher->epoch != api->watchers.epoch;
    else
        is_due = watcher_should_wake(watcher, view, budget);

    if (is_due || api->stopping)
        watcher->wake(watcher->call);
    else if (is_timed)
        watcher_schedule(api, watcher);
    else
        topics_wait(view->topics, &watcher->subscriber, view->last);
}

static void watcher_serve(struct api *api, struct watcher *watcher, const struct node_watch_view *view, bool is_timed,
                          int64_t *budget)
{
    *budget -= WATCH_VISIT_BYTES_MIN;
    if (watcher->send == NULL) {
        watcher_visit_sleeper(api, watcher, view, is_timed, budget);
        return;
    }

    if (is_timed) watcher_schedule(api, watcher);
    int error = watcher_visit(api, watcher, view, is_timed, budget);
    if (error == 0) return;
    watcher_fail(api, watcher, error,
                 history_oldest(topics_history(view->topics), watcher->subscriber.cursor.commands));
}

/* Serve the watchers in three phases: advance the topics' searches, deliver new events, and make the timed visits.
 * Each phase has its own budget, so that a flood of events cannot starve the bookmarks of quiet watchers. */
void watchers_serve(struct api *api)
{
    struct watchers *all = &api->watchers;
    if (all->count == 0) return;

    /* When the node has caught up, visit all watchers, because they were held back. */
    const struct node_watch_view view = node_watch_view(api->node);
    if (view.is_current && !all->is_current) all->epoch++;
    all->is_current = view.is_current;

    topics_work(view.topics, view.last, &(int64_t){WATCH_ITERATION_BYTES});

    for (int64_t budget = WATCH_ITERATION_BYTES; budget > 0;) {
        struct subscriber *ready = topics_take_ready(view.topics);
        if (ready == NULL) break;
        watcher_serve(api, (struct watcher *)(void *)ready, &view, false, &budget);
    }

    for (int64_t budget = WATCH_ITERATION_BYTES / 2; budget > 0;) {
        struct watcher *due = watchers_first_due(all);
        if (due == NULL) break;
        watcher_serve(api, due, &view, true, &budget);
    }
}

bool watchers_are_due(struct api *api)
{
    return api->watchers.count > 0 &&
           (topics_are_busy(node_watch_view(api->node).topics) || watchers_first_due(&api->watchers) != NULL);
}

/* --- the call --- */

/* Authorise a running watch again, and end it if the client has lost the permission. */
static void watcher_review(struct call *call)
{
    int rc = call->watcher != NULL ? admission_check_watch(call, &call->watcher->subscriber.cursor) : 0;
    if (rc != 0) call_fail(call, rc, "the watch");
}

/* Attach a new watcher to the call, with a copy of the cursor's prefix. Returns false at the limit of watchers, or
 * if out of memory. */
static bool watcher_open(struct call *call, struct history_cursor cursor)
{
    struct api *api = call->connection->api;
    if (api->watchers.count >= API_WATCHERS_MAX) return false;
    struct watcher *watcher = pool_take(&call->connection->budget, sizeof *watcher + cursor.prefix.count);
    if (watcher == NULL) return false;

    *watcher = (struct watcher){.subscriber.cursor = cursor, .topics = node_watch_view(api->node).topics, .call = call};
    if (cursor.prefix.count > 0) memcpy(watcher->prefix, cursor.prefix.bytes, cursor.prefix.count);
    watcher->subscriber.cursor.prefix.bytes = watcher->prefix;
    if (!topics_subscribe(watcher->topics, &watcher->subscriber)) {
        pool_give(&call->connection->budget, watcher);
        return false;
    }

    call->watcher = watcher;
    TAILQ_INSERT_TAIL(&api->watchers.queues[cursor.commands], watcher, link);
    watcher_schedule(api, watcher);
    api->watchers.count++;
    return true;
}

bool watcher_sleep(struct call *call, struct history_cursor cursor, struct lockstep_bytes filter, unsigned pause_ms,
                   void (*wake)(struct call *call))
{
    call->has_met_limit = !watcher_open(call, cursor);
    if (call->has_met_limit) return false;

    call->watcher->wake = wake;
    call->watcher->filter = filter;
    call->watcher->wake_ns = api_now_ns(call->connection->api) + (uint64_t)pause_ms * API_MS;
    return true;
}

void watcher_begin(struct call *call, struct history_cursor cursor, uint64_t cluster_id, watcher_sender *send)
{
    int rc = admission_check_watch(call, &cursor);
    if (rc != 0) {
        call_fail(call, rc, "the watch");
    } else if (watcher_open(call, cursor)) {
        call->watcher->cluster_id = cluster_id;
        call->watcher->send = send;
    } else {
        call_fail_full(call, "this node has no space for another watcher; ask another node");
    }
}

static void watcher_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct pb_watch_request request;
    if (!pb_read(slice_of_bytes(bytes, n), &request)) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }

    const struct history_cursor cursor = {.commands = request.commands,
                                          .exact = request.exact,
                                          .prefix = {(const uint8_t *)request.prefix.data, request.prefix.size},
                                          .position = request.start.position,
                                          .number = request.start.number};

    /* A position is meaningful only within one cluster, except for 0 ("from now") and 1 ("from the beginning"). */
    if (call->watcher != NULL)
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message");
    else if (request.prefix.size > LOCKSTEP_EVENT_NAME_BYTES_MAX)
        call_finish(call, GRPC_INVALID_ARGUMENT, "a prefix has at most 1024 bytes");
    else if (request.start.position > 1 && request.start.cluster_id == 0)
        call_finish(call, GRPC_INVALID_ARGUMENT, "a position above 1 needs the cluster_id that came with it");
    else if (request.start.position == 0 && request.start.number != 0)
        call_finish(call, GRPC_INVALID_ARGUMENT, "a number needs a position");
    else
        watcher_begin(call, cursor, request.start.cluster_id, watch_send_message);
}

void watcher_writable(struct call *call)
{
    call->watcher->blocked = false;
    topics_wake(call->watcher->topics, &call->watcher->subscriber);
}

void watcher_end(struct call *call)
{
    struct api *api = call->connection->api;
    if (call->watcher == NULL) return;

    topics_unsubscribe(call->watcher->topics, &call->watcher->subscriber);
    TAILQ_REMOVE(&api->watchers.queues[call->watcher->subscriber.cursor.commands], call->watcher, link);
    pool_give(&call->connection->budget, call->watcher);
    call->watcher = NULL;
    api->watchers.count--;
}

const struct method method_watch = {
    .message = watcher_message, .writable = watcher_writable, .end = watcher_end, .review = watcher_review};
