/* SPDX-License-Identifier: Apache-2.0 */
/* stream_shards.c - a stream to a sharded cluster. Thread: the owner's. Owns: copies of the commands and of their
 * results.
 *
 * The application sends *messages*, which are batches of commands for any entities. This file queues each command in
 * its entity's *bucket*, the unit that moves between shards, and reassembles the results. A bucket's *epoch* grows with
 * each move. Suppose that commands A and B are in flight to the shard that their bucket is moving to. If the bucket
 * arrived between them, A would be rejected and B applied, and a retry of A would reverse their order.
 *
 * The commands of a bucket must keep their order, even while the bucket moves (C10). A command usually travels on a
 * *substream*, which is a plain stream to one shard, and names its bucket's epoch. Once a shard has served an epoch
 * and then rejects it, the shard never serves that epoch again. So after one command has run, the bucket's next
 * commands can be pipelined: if one is redirected, so are all later ones.
 *
 * The first redirected command becomes an ordinary proposal, which follows redirects, and the others wait for its
 * result. A command without a substream also becomes a proposal. Messages are answered in order. */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "clients/c/internal.h"

enum { SUBSTREAM_OPENING_MS = 2000, SUBSTREAM_MESSAGES_MAX = 2 /* so that commands gather into large messages */ };
enum {
    FIELD_BELOW_EPOCH = 4, /* of AskRequest */
    EPOCH_BYTES = 1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX,
    SUBSTREAM_COMMANDS_MAX = 512,
    SUBSTREAM_BYTES = 256 << 10 /* a message of this size takes no further command */
};

struct routed_command {
    struct routed_message *message;
    struct routed_command *next; /* of the same bucket */
    struct routed_command *next_in_substream;
    struct lockstep_proposal proposal;
    uint8_t *end; /* of the copy of the command, with EPOCH_BYTES of space after it */
    uint32_t bucket;
    struct lockstep_result result;
    char *kept; /* holds the result's text, endpoint and reply; from malloc */
};

struct routed_message {
    struct routed_stream *routed;
    struct routed_message *next;
    uint64_t tag;
    uint32_t count, open_count;       /* all commands, and those without a final result */
    struct routed_command commands[]; /* and then their bytes */
};

struct routed_queue {
    struct routed_command *first, *last;
};

struct routed_substream {
    struct routed_stream *routed;
    struct routed_substream *next;
    struct lockstep_stream *stream;
    uint64_t awaited_ns;              /* until this time, commands wait for the stream to open */
    struct routed_queue sent, unsent; /* linked by next_in_substream */
};

/* How a bucket's commands are sent. While commands are in flight, their results can only raise this value. */
enum flow {
    FLOW_PROBING, /* one command at a time */
    FLOW_STEADY,  /* a command has run on this substream in this epoch, so later ones are pipelined */
    FLOW_REFUSED, /* once nothing is in flight, the first command is resent as a proposal */
    FLOW_FAILED,  /* once nothing is in flight, the queued commands fail, so none overtakes the failed one */
};

struct routed_bucket {
    struct routed_command *first, *unsent, *last; /* the commands without a final result */
    uint32_t in_flight;                           /* given to `substream`; or one proposal, if `substream` is NULL */
    enum flow flow;
    struct routed_substream *substream;
    uint64_t epoch;
};

/* The routing state of one stream. It outlives the stream until the last proposal has ended, because the proposals'
 * callbacks point into its messages. */
struct routed_stream {
    struct lockstep_stream *stream; /* NULL = closed */
    struct pool_budget *copies;     /* of the messages */
    struct routed_message *first, *last;
    uint32_t message_count, command_count, substream_count;
    uint32_t running; /* commands that are in flight as individual proposals */
    bool is_started;  /* commands may be sent: true from routed_start() until routed_close() */
    bool has_unsent;  /* a substream has received commands since the last routed_step() */
    struct routed_substream *substreams;
    struct routed_bucket buckets[BUCKET_NONE + 1];
};

struct routed_stream *routed_open(struct lockstep_stream *stream)
{
    struct routed_stream *routed = calloc(1, sizeof *routed);
    if (routed == NULL) return NULL;
    routed->stream = stream;
    routed->copies = &stream->client->requests;
    return routed;
}

static void routed_message_free(struct routed_message *message)
{
    for (uint32_t i = 0; i < message->count; i++) free(message->commands[i].kept);
    pool_give(message->routed->copies, message);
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

/* Store a deep copy of the result. The original expires with the current callback, but the application gets the
 * results only when the whole message is complete. */
static void routed_keep_result(struct routed_command *command, const struct lockstep_result *result)
{
    /* The text, the endpoint and the reply share one allocation. */
    size_t text_bytes = strlen(result->text) + 1;
    size_t endpoint_bytes = strlen(result->endpoint) + 1;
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

/* Remove the bucket's oldest command, which makes its stored result final. */
static void routed_end_first(struct routed_bucket *bucket)
{
    struct routed_command *command = bucket->first;
    bucket->first = command->next;
    command->message->open_count--;
}

static bool result_may_have_run(const struct lockstep_result *result)
{
    if (result->error != 0) return result->fate != LOCKSTEP_NOT_APPENDED;

    /* Success, a handler's own code and the codes of deferred replies all mean that the handler has run. */
    return result->code < LOCKSTEP_NO_RULE || (result->code >= LOCKSTEP_PENDING && result->code <= LOCKSTEP_ENDED);
}

/* Whether the error also affects the bucket's later commands. Other errors concern only one command. */
static bool error_is_outage(int error)
{
    return error != 0 && error != LOCKSTEP_ESKIPPED && error != LOCKSTEP_EQUARANTINED && error != LOCKSTEP_ETOOBIG &&
           error != LOCKSTEP_EDENIED && error != LOCKSTEP_EREPLIED;
}

/* Record the result of a command in flight, and decide how the bucket continues. */
static void routed_take_result(struct routed_bucket *bucket, struct routed_command *command,
                               const struct lockstep_result *result)
{
    const bool has_run = result_may_have_run(result);
    enum flow flow = error_is_outage(result->error) ? FLOW_FAILED : FLOW_PROBING;
    routed_keep_result(command, result);
    bucket->in_flight--;

    const bool is_elsewhere = result->code == LOCKSTEP_MOVED || result->code == LOCKSTEP_FENCED;
    const bool needs_resend = !has_run && (result->error != 0 || is_elsewhere || command != bucket->first);
    if (bucket->substream != NULL && needs_resend) {
        flow = FLOW_REFUSED;
    } else {
        /* Earlier commands keep their rejections, because resending them now would change the order. */
        while (bucket->first != command) routed_end_first(bucket);
        routed_end_first(bucket);
    }

    if (bucket->substream != NULL && has_run && result->error == 0) flow = FLOW_STEADY;
    if (flow > bucket->flow) bucket->flow = flow;
}

static struct lockstep_result routed_not_sent(int error)
{
    return (struct lockstep_result){
        .error = error, .fate = LOCKSTEP_NOT_APPENDED, .endpoint = "", .text = lockstep_error_text(error)};
}

static void routed_send_bucket(struct routed_stream *routed, struct routed_bucket *bucket);

/* Record a command's result, and send the commands of its bucket that were waiting for that result. */
static void routed_continue(struct routed_command *command, const struct lockstep_result *result)
{
    struct routed_stream *routed = command->message->routed;
    routed_take_result(&routed->buckets[command->bucket], command, result);
    routed_send_bucket(routed, &routed->buckets[command->bucket]);
}

static void routed_proposal_ended(void *context, const struct lockstep_result *result)
{
    struct routed_command *command = context;
    struct routed_stream *routed = command->message->routed;
    routed->running--;
    if (routed->stream != NULL)
        routed_continue(command, result);
    else
        routed_free_if_unused(routed);
}

/* --- substreams --- */

static void routed_queue_add(struct routed_queue *queue, struct routed_command *command)
{
    command->next_in_substream = NULL;
    if (queue->first != NULL)
        queue->last->next_in_substream = command;
    else
        queue->first = command;
    queue->last = command;
}

static struct routed_command *routed_queue_take(struct routed_queue *queue)
{
    struct routed_command *command = queue->first;
    queue->first = command->next_in_substream;
    return command;
}

/* Match a substream's results to its sent commands, in order. A redirect updates the map first, so that the retry
 * goes to the new owner. */
static void routed_substream_answered(void *context, uint64_t tag, const struct lockstep_result *results,
                                      uint32_t count)
{
    struct routed_substream *substream = context;
    (void)tag;
    for (const struct lockstep_result *at = results; at < results + count && substream->routed->is_started; at++) {
        (void)shards_take_redirect(substream->routed->stream->client, KIND_ASK, at, &(struct pb_moved){0});
        routed_continue(routed_queue_take(&substream->sent), at);
    }
}

/* Return the substream to the command's shard, and open it on first use. Returns NULL if the command must be sent as
 * an individual proposal: it is not an Ask, its shard is unknown, or the substream is down. */
static struct routed_substream *routed_find_substream(struct routed_stream *routed,
                                                      const struct routed_command *command)
{
    struct lockstep_client *root = routed->stream->client;
    if (root->routes == NULL || command->bucket == BUCKET_NONE) return NULL;
    if (command->proposal.session != 0 || command->proposal.kind != KIND_ASK) return NULL;

    const uint32_t shard = (uint32_t)root->routes->map.owners[command->bucket].shard;
    struct routed_substream *substream = routed->substreams;
    while (substream != NULL && substream->stream->client->shard != shard) substream = substream->next;
    if (substream != NULL)
        return substream->stream->state == STREAM_OPEN || client_now_ns() < substream->awaited_ns ? substream : NULL;

    struct lockstep_client *client = shards_client(root, shard);
    if (client == NULL) return NULL;
    substream = calloc(1, sizeof *substream);
    if (substream == NULL) return NULL;

    const struct lockstep_stream_options options = {.size = sizeof options,
                                                    .messages_max = SUBSTREAM_MESSAGES_MAX,
                                                    .commands_max = SUBSTREAM_COMMANDS_MAX,
                                                    .deadline_ms = routed->stream->options.deadline_ms,
                                                    .context = substream,
                                                    .answered = routed_substream_answered};

    *substream = (struct routed_substream){.routed = routed,
                                           .next = routed->substreams,
                                           .awaited_ns = client_now_ns() + SUBSTREAM_OPENING_MS * CLIENT_MS_NS};
    if (lockstep_stream_open(client, &options, &substream->stream) != 0) {
        free(substream);
        return NULL;
    }

    substream->stream->renews_deadlines = routed->stream->renews_deadlines;
    routed->substream_count++;
    routed->substreams = substream;
    return substream;
}

/* Fill `ret` with the substream's next message, which ends before a command that must not be sent. Returns the
 * count. */
static uint32_t routed_substream_gather(const struct routed_substream *substream, struct lockstep_proposal *ret)
{
    const struct routed_command *command = substream->unsent.first;
    uint32_t count = 0;
    for (size_t bytes = 0; command != NULL && count < SUBSTREAM_COMMANDS_MAX && bytes < SUBSTREAM_BYTES; count++) {
        const struct routed_bucket *bucket = &substream->routed->buckets[command->bucket];
        if (bucket->flow > FLOW_STEADY) break;

        /* Protobuf fields may come in any order, so the epoch is appended to the encoded request. */
        const uint8_t *end = lockstep_wire_put_uint(command->end, FIELD_BELOW_EPOCH, bucket->epoch + 1);
        ret[count] = command->proposal;
        ret[count].command_bytes += (size_t)(end - command->end);
        bytes += command->proposal.command_bytes;
        command = command->next_in_substream;
    }
    return count;
}

/* Send the substream's queued commands in batches. A command stays queued only while the substream is new or has
 * unanswered messages. Both waits are bounded, so an unreachable shard cannot hold a command forever. */
static void routed_substream_flush(struct routed_substream *substream)
{
    struct lockstep_proposal proposals[SUBSTREAM_COMMANDS_MAX];
    while (substream->unsent.first != NULL && substream->stream->message_count < SUBSTREAM_MESSAGES_MAX) {
        uint32_t count = routed_substream_gather(substream, proposals);
        if (count > 0 && lockstep_stream_send(substream->stream, proposals, count, 0) == 0) {
            while (count-- > 0) routed_queue_add(&substream->sent, routed_queue_take(&substream->unsent));
            continue;
        }
        if (count > 0 && (substream->stream->message_count > 0 || client_now_ns() < substream->awaited_ns)) return;

        /* The first command cannot use this substream, so hand it back to its bucket. */
        const struct lockstep_result result = routed_not_sent(LOCKSTEP_EUNAVAILABLE);
        routed_continue(routed_queue_take(&substream->unsent), &result);
    }
}

/* --- buckets --- */

/* Send the bucket's next command, or fail it. Returns false if the command must wait for those in flight. */
static bool routed_send_next(struct routed_stream *routed, struct routed_bucket *bucket)
{
    struct lockstep_client *root = routed->stream->client;
    struct routed_command *command = bucket->unsent;
    struct routed_substream *substream = bucket->flow <= FLOW_STEADY ? routed_find_substream(routed, command) : NULL;
    const uint64_t epoch = substream != NULL ? root->routes->map.owners[command->bucket].epoch : 0;

    /* Pipelining is safe only on the substream and in the epoch where a command has already run. */
    const bool is_steady = bucket->flow == FLOW_STEADY && substream == bucket->substream && epoch == bucket->epoch;
    if (!is_steady && bucket->in_flight > 0) return false;

    int rc = 0;
    if (substream != NULL) {
        routed_queue_add(&substream->unsent, command);
        routed->has_unsent = true;
    } else if (bucket->flow == FLOW_FAILED) {
        rc = LOCKSTEP_EUNAVAILABLE;
    } else {
        rc = client_propose(root, &command->proposal, true, routed_proposal_ended, command, &(struct operation *){0});
        if (rc == 0) routed->running++;
    }

    bucket->unsent = command->next;
    bucket->in_flight++;
    bucket->flow = is_steady ? FLOW_STEADY : FLOW_PROBING;
    bucket->substream = substream;
    bucket->epoch = epoch;
    if (rc == 0) return true;

    const struct lockstep_result result = routed_not_sent(rc);
    routed_take_result(bucket, command, &result);
    return true;
}

/* Send as many of the bucket's commands as its flow allows. Once the bucket is empty, a past failure no longer
 * affects new commands. */
static void routed_send_bucket(struct routed_stream *routed, struct routed_bucket *bucket)
{
    /* With nothing in flight, rewind to the commands that must be resent. */
    if (bucket->in_flight == 0) bucket->unsent = bucket->first;
    while (bucket->unsent != NULL && routed_send_next(routed, bucket)) {
    }
    if (bucket->first == NULL && bucket->flow > FLOW_STEADY) bucket->flow = FLOW_PROBING;
}

static void routed_enqueue(struct routed_stream *routed, struct routed_command *command)
{
    struct routed_bucket *bucket = &routed->buckets[command->bucket];
    if (bucket->first != NULL)
        bucket->last->next = command;
    else
        bucket->first = command;
    bucket->last = command;
    if (bucket->unsent == NULL) bucket->unsent = command;

    command->message->open_count++;
    if (routed->is_started) routed_send_bucket(routed, bucket);
}

/* --- messages --- */

/* Append a message with uninitialised commands, and `bytes` of space for their contents. Returns NULL if memory is
 * short. */
static struct routed_message *routed_add_message(struct routed_stream *routed, uint32_t count, size_t bytes,
                                                 uint64_t tag)
{
    struct routed_message *message =
        pool_take(routed->copies, sizeof *message + count * (sizeof *message->commands + EPOCH_BYTES) + bytes);
    if (message == NULL) return NULL;
    *message = (struct routed_message){.routed = routed, .tag = tag, .count = count};

    if (routed->first != NULL)
        routed->last->next = message;
    else
        routed->first = message;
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
    const struct slice bytes = slice_of_bytes(proposal.command, proposal.command_bytes);
    proposal.command = memcpy(*end, bytes.data, bytes.size);
    uint8_t *copy_end = *end + bytes.size;
    *end += bytes.size + EPOCH_BYTES;
    proposal.deadline_ms = message->routed->stream->options.deadline_ms;

    *command = (struct routed_command){.message = message,
                                       .proposal = proposal,
                                       .end = copy_end,
                                       .bucket = target_of_request(proposal.kind, bytes).bucket};
    return command;
}

/* Messages are answered in order, so the slowest shard holds up all answers. Accept twice as many commands as the
 * substreams' windows hold, so that the other shards stay busy in the meantime. */
uint32_t routed_capacity(const struct routed_stream *routed, uint32_t count)
{
    const struct lockstep_stream_options *options = &routed->stream->options;
    uint32_t commands_max = MAX(options->commands_max, 2 * CLIENT_WINDOW_MAX * MAX(routed->substream_count, 1));
    if (!routed->is_started || routed->message_count >= options->messages_max || routed->command_count > commands_max)
        return 0;
    return MIN((commands_max - routed->command_count) / count, options->messages_max - routed->message_count);
}

int routed_send(struct routed_stream *routed, const struct lockstep_proposal *proposals, uint32_t count, uint64_t tag)
{
    size_t bytes = message_proposals_write(NULL, proposals, count, 0, 0);
    if (bytes > LOCKSTEP_MESSAGE_BYTES_MAX) return LOCKSTEP_ETOOBIG;
    if (routed_capacity(routed, count) == 0 || !client_has_memory(routed->stream->client)) return LOCKSTEP_EFULL;

    struct routed_message *message = routed_add_message(routed, count, bytes, tag);
    if (message == NULL) return LOCKSTEP_EFULL;

    uint8_t *end = (uint8_t *)(message->commands + count);
    for (uint32_t i = 0; i < count; i++) routed_enqueue(routed, routed_set_command(message, i, proposals[i], &end));
    return 0;
}

bool routed_adopt(struct routed_stream *routed, const struct stream_message *answered,
                  const struct lockstep_result *results)
{
    struct routed_message *message = routed_add_message(routed, answered->count, answered->bytes_count, answered->tag);
    if (message == NULL) return false;

    struct pb_list kept = PB_ITEMS_IN(answered->bytes, answered->bytes != NULL ? answered->bytes_count : 0);
    uint8_t *end = (uint8_t *)(message->commands + message->count);
    for (uint32_t i = 0; i < message->count; i++) {
        struct pb_propose_request request = {0};
        bool is_kept = pb_next(&kept, &request);
        struct routed_command *command = routed_set_command(
            message, i,
            (struct lockstep_proposal){
                .command = request.command.data, .command_bytes = request.command.size, .kind = request.kind},
            &end);

        routed_keep_result(command, &results[i]);

        /* Queue a redirected command for resending. Any other command may have been applied, so the earlier commands
         * of its bucket keep their rejections. */
        if (is_kept && results[i].error == 0 && results[i].code == LOCKSTEP_MOVED && request.kind != KIND_PLAIN)
            routed_enqueue(routed, command);
        else
            while (command->bucket != BUCKET_NONE && routed->buckets[command->bucket].first != NULL)
                routed_end_first(&routed->buckets[command->bucket]);
    }
    return true;
}

void routed_start(struct routed_stream *routed)
{
    routed->is_started = true;
    for (uint32_t bucket = 0; bucket <= BUCKET_NONE; bucket++) routed_send_bucket(routed, &routed->buckets[bucket]);
}

static bool routed_has_answer(const struct routed_stream *routed)
{
    return routed->first != NULL && routed->first->open_count == 0;
}

uint64_t routed_deadline_ns(const struct routed_stream *routed)
{
    uint64_t due_ns = routed->has_unsent || routed_has_answer(routed) ? 0 : UINT64_MAX;
    for (const struct routed_substream *substream = routed->substreams; substream != NULL; substream = substream->next)
        if (substream->unsent.first != NULL && substream->stream->message_count == 0 && substream->awaited_ns < due_ns)
            due_ns = substream->awaited_ns;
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
    for (struct routed_substream *substream = routed->substreams; substream != NULL; substream = substream->next)
        routed_substream_flush(substream);
}

void routed_close(struct routed_stream *routed)
{
    if (routed == NULL) return;
    struct lockstep_stream *stream = routed->stream;

    /* With is_started cleared, the callbacks of the closing substreams do nothing. */
    routed->is_started = false;
    while (routed->substreams != NULL) {
        struct routed_substream *substream = routed->substreams;
        routed->substreams = substream->next;
        lockstep_stream_close(substream->stream);
        free(substream);
    }

    for (uint32_t bucket = 0; bucket <= BUCKET_NONE; bucket++)
        for (struct routed_command *command = routed->buckets[bucket].first; command != NULL; command = command->next)
            command->result = (struct lockstep_result){
                .error = LOCKSTEP_ECLOSED, .fate = LOCKSTEP_UNKNOWN, .endpoint = "", .text = "the stream was closed"};

    for (const struct routed_message *message = routed->first; message != NULL; message = message->next)
        routed_answer(stream, message);

    /* Running proposals still point to their commands, so the last proposal frees the memory. */
    routed->stream = NULL;
    routed_free_if_unused(routed);
}
