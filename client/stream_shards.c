/* SPDX-License-Identifier: Apache-2.0 */
/* stream_shards.c - a stream to a cluster that is one of several shards. Thread: the owner's. Owns: copies of the commands and
 * of their results.
 *
 * The commands of one bucket are sent one after the other, so no move changes their order; those of different buckets run side
 * by side. A command usually goes by a *lane*, which is a plain stream to one shard. If there is no such lane, or the shard refuses
 * the command, it becomes a proposal, which finds its shard by itself. Messages are answered in order.
 * Rule, worded in README.md: C10 stream-order-by-bucket. */
#include <stdlib.h>
#include <string.h>

#include "client/internal.h"
#include "proto/messages.h"

enum { LANE_OPENING_MS = 2000, LANE_MESSAGES_MAX = 2 /* so that commands gather into large messages */ };
enum { LANE_COMMANDS_MAX = 512, LANE_BYTES = 256 << 10 /* a message of this size takes no further command */ };

struct routed_command {
    struct routed_message *message;
    struct routed_command *next; /* of the same bucket */
    struct routed_command *next_in_lane;
    struct lockstep_proposal proposal;
    uint32_t bucket;
    struct lockstep_result result;
    char *kept; /* from malloc: what the result points to */
};

struct routed_message {
    struct routed_stream *routed;
    struct routed_message *next;
    uint64_t tag;
    uint32_t count, open_count;
    struct routed_command commands[]; /* and then their bytes */
};

struct routed_lane {
    struct routed_stream *routed;
    struct routed_lane *next;
    struct lockstep_stream *stream;
    uint64_t awaited_ns; /* until this time, commands wait for the stream to open */
    struct routed_command *first, *unsent,
        *last; /* the unanswered commands, of which the later ones are not sent yet */
};

/* Outlives its stream until the last proposal has ended. */
struct routed_stream {
    struct lockstep_stream *stream; /* NULL = closed */
    struct routed_message *first, *last;
    uint32_t message_count, command_count, running;
    bool is_started, has_unsent;
    struct routed_lane *lanes;
    struct {
        struct routed_command *first, *last;
    } buckets[BUCKET_NONE + 1];
};

struct routed_stream *routed_open(struct lockstep_stream *stream)
{
    struct routed_stream *routed = calloc(1, sizeof *routed);
    if (routed != NULL) routed->stream = stream;
    return routed;
}

static void routed_message_free(struct routed_message *message)
{
    for (uint32_t i = 0; i < message->count; i++) free(message->commands[i].kept);
    free(message);
}

static void routed_free_if_unused(struct routed_stream *routed)
{
    if (routed->stream != NULL || routed->running > 0) return;
    for (struct routed_message *message = routed->first, *next; message != NULL; message = next) {
        next = message->next;
        routed_message_free(message);
    }
    free(routed);
}

/* --- commands --- */

static void routed_keep_result(struct routed_command *command, const struct lockstep_result *result)
{
    size_t text_bytes = strlen(result->text) + 1, endpoint_bytes = strlen(result->endpoint) + 1;
    free(command->kept);
    command->result = *result;
    command->kept = malloc(text_bytes + endpoint_bytes + result->reply_bytes);
    if (command->kept == NULL) {
        command->result = (struct lockstep_result){
            .error = LOCKSTEP_ENOMEM, .fate = result->fate, .endpoint = "", .text = "no memory for the result"};
        return;
    }
    command->result.text = memcpy(command->kept, result->text, text_bytes);
    command->result.endpoint = memcpy(command->kept + text_bytes, result->endpoint, endpoint_bytes);
    command->result.reply = (const uint8_t *)command->kept + text_bytes + endpoint_bytes;
    if (result->reply_bytes > 0)
        memcpy(command->kept + text_bytes + endpoint_bytes, result->reply, result->reply_bytes);
}

/* The first command of the bucket has its result. */
static void routed_end_first(struct routed_stream *routed, uint32_t bucket)
{
    struct routed_command *command = routed->buckets[bucket].first;
    routed->buckets[bucket].first = command->next;
    command->message->open_count--;
}

static void routed_send_first(struct routed_stream *routed, uint32_t bucket, bool follows_failure);

/* After an outage, a later command must not be applied in place of an earlier one. Other errors concern only their command. */
static bool routed_stops_bucket(int error)
{
    return error != 0 && error != LOCKSTEP_ESKIPPED && error != LOCKSTEP_EQUARANTINED && error != LOCKSTEP_ETOOBIG &&
           error != LOCKSTEP_EDENIED && error != LOCKSTEP_EREPLIED;
}

static void routed_end_command(struct routed_command *command, const struct lockstep_result *result)
{
    struct routed_stream *routed = command->message->routed;
    routed_keep_result(command, result);
    routed_end_first(routed, command->bucket);
    routed_send_first(routed, command->bucket, routed_stops_bucket(result->error));
}

static struct lockstep_result routed_not_sent(int error)
{
    return (struct lockstep_result){
        .error = error, .fate = LOCKSTEP_NOT_APPENDED, .endpoint = "", .text = lockstep_error_text(error)};
}

/* --- a command as a proposal --- */

static void routed_proposal_ended(void *context, const struct lockstep_result *result)
{
    struct routed_command *command = context;
    struct routed_stream *routed = command->message->routed;
    routed->running--;
    if (routed->stream != NULL)
        routed_end_command(command, result);
    else
        routed_free_if_unused(routed);
}

static int routed_try_proposal(struct routed_stream *routed, struct routed_command *command)
{
    int rc = client_propose(routed->stream->client, &command->proposal, true, routed_proposal_ended, command);
    routed->running += rc == 0;
    return rc;
}

static void routed_propose(struct routed_stream *routed, struct routed_command *command)
{
    const struct lockstep_result result = routed_not_sent(routed_try_proposal(routed, command));
    if (result.error != 0) routed_end_command(command, &result);
}

/* --- a command in the lane of its shard --- */

static struct routed_command *routed_lane_take(struct routed_lane *lane)
{
    struct routed_command *command = lane->first;
    lane->first = command->next_in_lane;
    if (lane->unsent == command) lane->unsent = lane->first;
    return command;
}

static void routed_lane_answered(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    struct routed_lane *lane = context;
    (void)tag;
    for (uint32_t i = 0; i < count && lane->routed->is_started; i++) {
        const struct lockstep_result result = results[i];
        if (result.error != 0 ? result.fate == LOCKSTEP_NOT_APPENDED
                              : result.code == LOCKSTEP_MOVED || result.code == LOCKSTEP_FENCED)
            routed_propose(lane->routed, routed_lane_take(lane));
        else
            routed_end_command(routed_lane_take(lane), &result);
    }
}

/* The lane to the command's shard. NULL = the shard is not known, or its lane takes no command now. */
static struct routed_lane *routed_find_lane(struct routed_stream *routed, const struct routed_command *command)
{
    struct lockstep_client *root = routed->stream->client;
    if (root->routes == NULL || command->bucket == BUCKET_NONE || command->proposal.session != 0) return NULL;
    const uint32_t shard = (uint32_t)root->routes->map.owners[command->bucket].shard;
    struct routed_lane *lane = routed->lanes;
    while (lane != NULL && lane->stream->client->shard != shard) lane = lane->next;
    if (lane != NULL) return lane->stream->state == STREAM_OPEN || client_now_ns() < lane->awaited_ns ? lane : NULL;
    struct lockstep_client *client = shard != 0 ? shards_client(root, shard, NULL) : NULL;
    if (client == NULL || (lane = calloc(1, sizeof *lane)) == NULL) return NULL;
    const struct lockstep_stream_options options = {.size = sizeof options,
                                                    .messages_max = LANE_MESSAGES_MAX,
                                                    .commands_max = LANE_COMMANDS_MAX,
                                                    .deadline_ms = routed->stream->options.deadline_ms,
                                                    .context = lane,
                                                    .answered = routed_lane_answered};
    *lane = (struct routed_lane){
        .routed = routed, .next = routed->lanes, .awaited_ns = client_now_ns() + LANE_OPENING_MS * CLIENT_MS_NS};
    if (lockstep_stream_open(client, &options, &lane->stream) == 0) return routed->lanes = lane;
    free(lane);
    return NULL;
}

/* Commands wait only for a new lane, or for the answers to sent messages, which end by their deadline. */
static void routed_lane_flush(struct routed_lane *lane)
{
    struct lockstep_proposal proposals[LANE_COMMANDS_MAX];
    while (lane->unsent != NULL) {
        struct routed_command *after = lane->unsent;
        uint32_t count = 0;
        for (size_t bytes = 0; after != NULL && count < LANE_COMMANDS_MAX && bytes < LANE_BYTES;
             after = after->next_in_lane)
            bytes += (proposals[count++] = after->proposal).command_bytes;
        for (uint32_t i = 0; i < count; i++)
            proposals[i].entity = client_entity(lane->stream->client, proposals[i].entity);
        if (lockstep_stream_send(lane->stream, proposals, count, 0) == 0)
            lane->unsent = after;
        else if (lane->stream->message_count == 0 && client_now_ns() >= lane->awaited_ns)
            routed_propose(lane->routed, routed_lane_take(lane));
        else
            return;
    }
}

/* follows_failure: the bucket's commands are not sent, and end. */
static void routed_send_first(struct routed_stream *routed, uint32_t bucket, bool follows_failure)
{
    for (struct routed_command *command; (command = routed->buckets[bucket].first) != NULL;) {
        struct routed_lane *lane = follows_failure ? NULL : routed_find_lane(routed, command);
        if (lane != NULL) {
            *(lane->first != NULL ? &lane->last->next_in_lane : &lane->first) = command;
            lane->last = command;
            if (lane->unsent == NULL) lane->unsent = command;
            routed->has_unsent = true;
            return;
        }
        const struct lockstep_result result =
            routed_not_sent(follows_failure ? LOCKSTEP_EUNAVAILABLE : routed_try_proposal(routed, command));
        if (result.error == 0) return;
        routed_keep_result(command, &result);
        routed_end_first(routed, bucket);
        follows_failure = routed_stops_bucket(result.error);
    }
}

static void routed_enqueue(struct routed_stream *routed, struct routed_command *command)
{
    const uint32_t bucket = command->bucket;
    bool is_first = routed->buckets[bucket].first == NULL;
    *(is_first ? &routed->buckets[bucket].first : &routed->buckets[bucket].last->next) = command;
    routed->buckets[bucket].last = command;
    command->message->open_count++;
    if (is_first && routed->is_started) routed_send_first(routed, bucket, false);
}

/* --- messages --- */

static struct routed_message *routed_add_message(struct routed_stream *routed, uint32_t count, size_t bytes,
                                                 uint64_t tag)
{
    struct routed_message *message = calloc(1, sizeof *message + count * sizeof *message->commands + bytes);
    if (message == NULL) return NULL;
    *message = (struct routed_message){.routed = routed, .tag = tag, .count = count};
    *(routed->first != NULL ? &routed->last->next : &routed->first) = message;
    routed->last = message;
    routed->message_count++;
    routed->command_count += count;
    return message;
}

/* Copy a proposal into the message, with its bytes at *end. */
static struct routed_command *routed_set_command(struct routed_message *message, uint32_t nth,
                                                 struct lockstep_proposal proposal, uint8_t **end)
{
    struct routed_command *command = &message->commands[nth];
    if (proposal.command_bytes > 0) proposal.command = memcpy(*end, proposal.command, proposal.command_bytes);
    *end += proposal.command_bytes;
    proposal.deadline_ms = message->routed->stream->options.deadline_ms;
    command->message = message;
    command->proposal = proposal;
    command->bucket = bucket_of_request(proposal.command, proposal.command_bytes);
    return command;
}

uint32_t routed_capacity(const struct routed_stream *routed, uint32_t count)
{
    const struct lockstep_stream_options *options = &routed->stream->options;
    uint32_t commands_max = options->commands_max > CLIENT_WINDOW_MAX ? options->commands_max : CLIENT_WINDOW_MAX;
    if (!routed->is_started || routed->message_count >= options->messages_max || routed->command_count > commands_max)
        return 0;
    uint32_t by_commands = (commands_max - routed->command_count) / count;
    return by_commands < options->messages_max - routed->message_count ? by_commands
                                                                       : options->messages_max - routed->message_count;
}

int routed_send(struct routed_stream *routed, const struct lockstep_proposal *proposals, uint32_t count, uint64_t tag)
{
    size_t bytes = message_proposals_bytes(proposals, count, 0, 0);
    if (bytes > LOCKSTEP_MESSAGE_BYTES_MAX) return LOCKSTEP_ETOOBIG;
    struct routed_message *message = routed_capacity(routed, count) > 0 && client_has_memory(routed->stream->client)
                                         ? routed_add_message(routed, count, bytes, tag)
                                         : NULL;
    if (message == NULL) return LOCKSTEP_EFULL;
    uint8_t *end = (uint8_t *)(message->commands + count);
    for (uint32_t i = 0; i < count; i++) routed_enqueue(routed, routed_set_command(message, i, proposals[i], &end));
    return 0;
}

/* A refused command is not sent again if a later command of its bucket may have been applied: it stays refused. */
bool routed_adopt(struct routed_stream *routed, const struct stream_message *answered,
                  const struct lockstep_result *results)
{
    struct redirect redirect;
    struct routed_message *message = routed_add_message(routed, answered->count, answered->bytes_count, answered->tag);
    if (message == NULL) return false;
    struct lockstep_wire wire = lockstep_wire_of(answered->bytes, answered->bytes != NULL ? answered->bytes_count : 0);
    uint8_t *end = (uint8_t *)(message->commands + message->count);
    for (uint32_t i = 0; i < message->count; i++) {
        struct propose_request request = {0};
        bool is_kept = answered->bytes != NULL && propose_stream_request_next(&wire, &request) == 1;
        struct routed_command *command = routed_set_command(
            message, i,
            (struct lockstep_proposal){
                .command = request.command, .command_bytes = request.command_bytes, .entity = request.entity},
            &end);
        routed_keep_result(command, &results[i]);
        if (is_kept && results[i].error == 0 &&
            redirect_read(results[i].code, results[i].reply, results[i].reply_bytes, &redirect))
            routed_enqueue(routed, command);
        else
            while (command->bucket != BUCKET_NONE && routed->buckets[command->bucket].first != NULL)
                routed_end_first(routed, command->bucket);
    }
    return true;
}

void routed_start(struct routed_stream *routed)
{
    routed->is_started = true;
    for (uint32_t bucket = 0; bucket <= BUCKET_NONE; bucket++) routed_send_first(routed, bucket, false);
}

static bool routed_has_answer(const struct routed_stream *routed)
{
    return routed->first != NULL && routed->first->open_count == 0;
}

uint64_t routed_deadline_ns(const struct routed_stream *routed)
{
    uint64_t due_ns = routed->has_unsent || routed_has_answer(routed) ? 0 : UINT64_MAX;
    for (const struct routed_lane *lane = routed->lanes; lane != NULL; lane = lane->next)
        if (lane->unsent != NULL && lane->stream->message_count == 0 && lane->awaited_ns < due_ns)
            due_ns = lane->awaited_ns;
    return due_ns;
}

static void routed_answer(struct lockstep_stream *stream, const struct routed_message *message)
{
    for (uint32_t i = 0; i < message->count; i++) stream->results[i] = message->commands[i].result;
    stream->client->told = true;
    stream->options.answered(stream->options.context, message->tag, stream->results, message->count);
}

void routed_step(struct routed_stream *routed)
{
    while (routed_has_answer(routed)) {
        struct routed_message *message = routed->first;
        routed->first = message->next;
        routed->message_count--;
        routed->command_count -= message->count;
        routed_answer(routed->stream, message);
        routed_message_free(message);
    }
    routed->has_unsent = false;
    for (struct routed_lane *lane = routed->lanes; lane != NULL; lane = lane->next) routed_lane_flush(lane);
}

void routed_close(struct routed_stream *routed)
{
    if (routed == NULL) return;
    struct lockstep_stream *stream = routed->stream;
    routed->is_started = false;
    for (struct routed_lane *lane; (lane = routed->lanes) != NULL; free(lane)) {
        routed->lanes = lane->next;
        lockstep_stream_close(lane->stream);
    }
    for (uint32_t bucket = 0; bucket <= BUCKET_NONE; bucket++)
        for (struct routed_command *command = routed->buckets[bucket].first; command != NULL; command = command->next)
            command->result = (struct lockstep_result){
                .error = LOCKSTEP_ECLOSED, .fate = LOCKSTEP_UNKNOWN, .endpoint = "", .text = "the stream was closed"};
    for (const struct routed_message *message = routed->first; message != NULL; message = message->next)
        routed_answer(stream, message);
    routed->stream = NULL;
    routed_free_if_unused(routed);
}
