/* SPDX-License-Identifier: Apache-2.0 */
/* watch.c - watches: a long call that goes on from its bookmark at another member.
 * Thread: the owner's. Owns: the watches.
 *
 *   pause -> ask any member for its status -> call Watch there -> pause, and pass to the next endpoint
 *
 * The status request finds a member that answers, and tells the addresses of the other members. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "client/internal.h"
#include "proto/lockstep.pb-c.h"
#include "proto/unpack.h"

enum {
    WATCH_PREFIX_BYTES_MAX = 1024,
    /* A member is given up after so many times client->quiet_ms without a response. Each of these periods begins in a
     * poll, so an application that does not poll for a while uses up only one of them. */
    WATCH_QUIET_PERIODS = 3,
};

struct lockstep_watch {
    enum call_owner owner; /* CALL_WATCH */
    struct lockstep_client *client;
    struct lockstep_watch *next;
    struct lockstep_watch_options options; /* `start` moves with every response */
    struct operation *asking;              /* the running status request; NULL = none */
    struct grpc_client_call *call;         /* NULL = none */
    struct endpoint *at;                   /* valid with `call` */
    uint64_t due_ns;                       /* the end of the pause, or of the timeout of `call`; UINT64_MAX = neither */
    uint64_t give_up_ns;                   /* UINT64_MAX after the first response */
    /* Since the last response: */
    uint32_t failures, quiet_periods;
    uint64_t gone_endpoints; /* a bit for each endpoint that has answered OUT_OF_RANGE */
    uint64_t gone_ns;        /* the time of the first such answer */
    struct attempt gone;     /* the answer with the oldest position */
    uint8_t prefix[WATCH_PREFIX_BYTES_MAX];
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
    struct lockstep_watch *watch = malloc(sizeof *watch);
    if (watch == NULL) return LOCKSTEP_ENOMEM;
    *watch = (struct lockstep_watch){.owner = CALL_WATCH,
                                     .client = client,
                                     .next = client->watches,
                                     .options = o,
                                     .give_up_ns = client_now_ns() + o.deadline_ms * CLIENT_MS_NS};
    if (o.prefix_bytes > 0) memcpy(watch->prefix, o.prefix, o.prefix_bytes);
    client->watch_count++;
    *ret = client->watches = watch;
    return 0;
}

void lockstep_watch_close(struct lockstep_watch *watch)
{
    if (watch == NULL) return;
    struct lockstep_watch **link = &watch->client->watches;
    while (*link != watch) link = &(*link)->next;
    *link = watch->next;
    if (watch->asking != NULL) operation_drop(watch->asking);
    if (watch->call != NULL) grpc_client_cancel(watch->call);
    watch->client->watch_count--;
    free(watch);
}

/* --- failures --- */

static void watch_finish(struct lockstep_watch *watch, int error, const char *text)
{
    watch->due_ns = UINT64_MAX;
    watch->client->told = true;
    watch->options.ended(watch->options.context, &(struct lockstep_result){.error = error,
                                                                           .fate = LOCKSTEP_NOT_APPENDED,
                                                                           .position = watch->gone.position,
                                                                           .endpoint = "",
                                                                           .text = text});
}

static void watch_pause(struct lockstep_watch *watch, int error, const char *text)
{
    uint64_t now_ns = client_now_ns();
    bool has_tried_all = ++watch->failures > watch->client->endpoint_count;
    watch->due_ns = now_ns + (has_tried_all ? CLIENT_RETRY_MS_MAX : CLIENT_RETRY_MS_MIN) * CLIENT_MS_NS;
    bool is_final = error == LOCKSTEP_EHANDSHAKE || error == LOCKSTEP_EDENIED; /* K1, K2 */
    if (is_final || now_ns >= watch->give_up_ns) watch_finish(watch, error, text);
}

/* The member does not serve this watch: go to the next member. */
static void watch_move(struct lockstep_watch *watch, int error, const char *text)
{
    if (watch->call != NULL) grpc_client_cancel(watch->call);
    watch->call = NULL;
    if (watch->at->state == ENDPOINT_READY) snprintf(watch->at->cause, sizeof watch->at->cause, "%s", text);
    endpoint_pass(watch->at, (struct grpc_text){NULL, 0});
    watch_pause(watch, error, text);
}

/* Note an answer OUT_OF_RANGE, and return whether it is final. Another member may keep more, so each member is asked. A
 * member that does not answer is awaited as long as a silent member. */
static bool watch_is_gone(struct lockstep_watch *watch, const struct attempt *attempt)
{
    const struct lockstep_client *client = watch->client;
    uint64_t bit = UINT64_C(1) << (watch->at - client->endpoints), before = watch->gone_endpoints;
    if (before == 0) watch->gone_ns = client_now_ns();
    if (before == 0 || attempt->position < watch->gone.position) watch->gone = *attempt;
    watch->gone_endpoints |= bit;
    if (watch->gone_endpoints == (UINT64_C(1) << client->endpoint_count) - 1) return true;
    return (before & bit) != 0 &&
           client_now_ns() - watch->gone_ns >= WATCH_QUIET_PERIODS * CLIENT_MS_NS * client->quiet_ms;
}

void watch_call_end(struct lockstep_watch *watch, const struct grpc_client_result *result)
{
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

/* --- responses --- */

static void watch_await_response(struct lockstep_watch *watch, uint32_t quiet_periods)
{
    watch->quiet_periods = quiet_periods;
    watch->due_ns = client_now_ns() + CLIENT_MS_NS * watch->client->quiet_ms;
    if (watch->due_ns > watch->give_up_ns) watch->due_ns = watch->give_up_ns;
}

/* protobuf-c has NULL for an empty field, which memcpy() and its relatives do not allow. */
static const uint8_t *watch_field(ProtobufCBinaryData field)
{
    return field.data != NULL ? field.data : (const uint8_t *)"";
}

static struct lockstep_watched_command watch_command_of(const Lockstep__V1__Event *event)
{
    static const Lockstep__V1__Command absent = LOCKSTEP__V1__COMMAND__INIT;
    const Lockstep__V1__Command *command = event->command != NULL ? event->command : &absent;
    return (struct lockstep_watched_command){
        .record = {.index = command->index,
                   .position = event->position,
                   .term = command->term,
                   .time_ns = command->time_ns,
                   .session = command->session,
                   .seq = command->seq,
                   .entity = command->entity,
                   .kind = command->kind,
                   .client = command->client,
                   .payload = watch_field(event->data),
                   .payload_bytes = (uint32_t)event->data.len},
        .effect = (enum lockstep_effect)command->effect,
        .code = command->code,
        .reply = command->reply_left_out ? NULL : watch_field(command->reply),
        .reply_bytes = command->reply_left_out ? 0 : command->reply.len,
    };
}

static void watch_deliver(const struct lockstep_watch_options *o, const Lockstep__V1__Event *event)
{
    const struct lockstep_watched_command command = watch_command_of(event);
    o->event(o->context, &(struct lockstep_event){.at = {o->start.cluster_id, event->position, event->number},
                                                  .name = watch_field(event->name),
                                                  .name_bytes = event->name.len,
                                                  .data = watch_field(event->data),
                                                  .data_bytes = event->data.len,
                                                  .command = o->commands ? &command : NULL});
}

void watch_answer(struct lockstep_watch *watch, const uint8_t *bytes, size_t n)
{
    struct lockstep_watch_options *o = &watch->options;
    arena_reset(&watch->client->unpacked);
    const Lockstep__V1__WatchResponse *response =
        (const void *)unpack(&watch->client->unpacked, &lockstep__v1__watch_response__descriptor, bytes, n);
    if (response == NULL || response->next == NULL) {
        watch_move(watch, LOCKSTEP_EPROTO, "protocol: the response to Watch is malformed");
        return;
    }
    o->start = (struct lockstep_bookmark){response->next->cluster_id, response->next->position, response->next->number};
    watch->give_up_ns = UINT64_MAX;
    watch->failures = 0;
    watch->gone_endpoints = 0;
    watch->at->cause[0] = 0;
    watch->client->told = true;
    for (size_t i = 0; i < response->n_events; i++) watch_deliver(o, response->events[i]);
    if (o->progress != NULL) o->progress(o->context, &o->start);
    watch_await_response(watch, 0);
}

/* --- finding a member --- */

static int watch_call_start(struct lockstep_watch *watch)
{
    const struct lockstep_watch_options *o = &watch->options;
    Lockstep__V1__Bookmark start = LOCKSTEP__V1__BOOKMARK__INIT;
    Lockstep__V1__WatchRequest request = LOCKSTEP__V1__WATCH_REQUEST__INIT;
    uint8_t bytes[WATCH_PREFIX_BYTES_MAX + 64];
    start.cluster_id = o->start.cluster_id;
    start.position = o->start.position;
    start.number = o->start.number;
    request.start = &start;
    request.prefix = (ProtobufCBinaryData){o->prefix_bytes, watch->prefix};
    request.commands = o->commands;
    request.exact = o->exact;
    if (watch->at->state != ENDPOINT_READY) return LOCKSTEP_ECLOSED;
    int rc = grpc_client_start(watch->at->codec, rpc_path(RPC_WATCH), 0, NULL, 0, watch, &watch->call);
    if (rc == 0) rc = grpc_client_message(watch->call, bytes, protobuf_c_message_pack(&request.base, bytes));
    if (rc == 0) grpc_client_half_close(watch->call);
    return rc;
}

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
    for (uint32_t i = 0; i < status->member_count; i++) {
        struct endpoint *learnt;
        char why[CLIENT_WHY_BYTES_MAX];
        (void)endpoint_add(watch->client, status->members[i].client, false, &learnt, why, sizeof why);
    }
    watch_await_response(watch, 0);
    int rc = watch_call_start(watch);
    if (rc != 0) watch_move(watch, rc, lockstep_error_text(rc));
}

static void watch_seek(struct lockstep_watch *watch)
{
    watch->due_ns = UINT64_MAX;
    int rc = operation_locate(watch->client, watch->options.deadline_ms, watch_found, watch, &watch->asking);
    if (rc != 0) watch_pause(watch, rc, lockstep_error_text(rc));
}

void watches_step(struct lockstep_client *client, uint64_t now_ns)
{
    for (struct lockstep_watch *watch = client->watches; watch != NULL; watch = watch->next) {
        if (watch->call != NULL && watch->at->draining) /* K3: let the connection end */
            watch_move(watch, LOCKSTEP_EUNAVAILABLE, "the node ends this connection");
        if (now_ns < watch->due_ns) continue;
        if (watch->call != NULL && watch->quiet_periods + 1 < WATCH_QUIET_PERIODS && now_ns < watch->give_up_ns)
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
