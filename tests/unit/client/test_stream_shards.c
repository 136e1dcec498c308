/* SPDX-License-Identifier: Apache-2.0 */
/* test_stream_shards.c - a stream on simulated shards (C10). Its substreams and proposals are wrapped, so the seed decides when a
 * command reaches its shard, when its answer comes back, and what has moved in between. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/random.h"
#include "clients/c/internal.h"
#include "tests/support/unit.h"

enum { SHARDS = 3, KEYS = 3, COMMANDS = 2000, MESSAGE_COMMANDS_MAX = 8 };

/* Command N is the message "N" to the entity t/KEY. Each key has a bucket of its own. */
static struct key {
    uint32_t bucket;
    struct bucket_owner owner;
    bool is_on_its_way;
    int last_applied;
    int first_allowed; /* the commands that were waiting in an outage must not be sent */
} keys[KEYS];

static struct command {
    int key;
    bool is_applied;
    uint64_t below_epoch;
    struct lockstep_result result;
    char reply[64];
} commands[COMMANDS];

static struct substream {
    struct lockstep_stream stream;
    int sent[COMMANDS], sent_count, served_count; /* the unanswered commands */
    int sizes[COMMANDS];                          /* of their messages */
} substreams[SHARDS + 1];

static struct proposal {
    lockstep_result_callback *callback; /* NULL = none */
    void *context;
    int command;
} proposals[KEYS];

static struct random chance;
static struct lockstep_stream stream;
static int accepted, answered, failed, most_in_a_substream;

/* Note that the command is sent, and return its number. */
static int command_number(const struct lockstep_proposal *proposal)
{
    struct pb_ask_request request;
    ck_assert(proposal->kind == KIND_ASK &&
              pb_read(slice_of_bytes(proposal->command, proposal->command_bytes), &request));
    const int number = (int)slice_to_number(request.message);
    commands[number].below_epoch = request.below_epoch;
    ck_assert_int_ge(number, keys[commands[number].key].first_allowed);
    return number;
}

int __wrap_lockstep_stream_open(struct lockstep_client *, const struct lockstep_stream_options *,
                                struct lockstep_stream **);
int __wrap_lockstep_stream_send(struct lockstep_stream *, const struct lockstep_proposal *, uint32_t, uint64_t);
void __wrap_lockstep_stream_close(struct lockstep_stream *);
__typeof__(client_propose) __wrap_client_propose;

int __wrap_lockstep_stream_open(struct lockstep_client *client, const struct lockstep_stream_options *options,
                                struct lockstep_stream **ret)
{
    *ret = &substreams[client->shard].stream;
    **ret = (struct lockstep_stream){.client = client, .options = *options, .state = STREAM_OPEN};
    return 0;
}

int __wrap_lockstep_stream_send(struct lockstep_stream *to, const struct lockstep_proposal *sent, uint32_t count,
                                uint64_t tag)
{
    struct substream *substream = &substreams[to->client->shard];
    (void)tag;
    if (to->state != STREAM_OPEN) return LOCKSTEP_EFULL;
    for (uint32_t i = 0; i < count; i++) substream->sent[substream->sent_count++] = command_number(&sent[i]);
    substream->sizes[to->message_count++] = (int)count;
    if (substream->sent_count > most_in_a_substream) most_in_a_substream = substream->sent_count;
    return 0;
}

void __wrap_lockstep_stream_close(struct lockstep_stream *substream)
{
    (void)substream;
}

int __wrap_client_propose(struct lockstep_client *client, const struct lockstep_proposal *proposal, bool is_of_stream,
                          lockstep_result_callback *callback, void *context, struct operation **ret)
{
    const int number = command_number(proposal);
    (void)client, (void)ret;
    ck_assert_uint_eq(commands[number].below_epoch, 0);
    ck_assert(is_of_stream && proposals[commands[number].key].callback == NULL);
    proposals[commands[number].key] = (struct proposal){callback, context, number};
    return 0;
}

/* Every seventh command is malformed, which a shard says without a look at the bucket. */
static int32_t command_code(int number)
{
    return number % 7 == 0 ? LOCKSTEP_MALFORMED : 0;
}

static void command_serve(int number, bool is_at_owner)
{
    struct command *command = &commands[number];
    struct key *key = &keys[command->key];
    command->result =
        (struct lockstep_result){.fate = LOCKSTEP_APPLIED, .code = command_code(number), .endpoint = "", .text = ""};
    if (command->result.code != 0) return;
    if (is_at_owner) {
        ck_assert_int_gt(number, key->last_applied);
        key->last_applied = number;
        command->is_applied = true;
        return;
    }
    command->result.code = LOCKSTEP_MOVED;
    command->result.reply = (const uint8_t *)command->reply;
    const struct pb_error error = {
        .code = LOCKSTEP_MOVED,
        .message = slice_of("moved"),
        .moved = {.shard = (uint32_t)key->owner.shard, .bucket = key->bucket, .epoch = key->owner.epoch}};
    command->result.reply_bytes = (size_t)(pb_write(command->reply, &error) - command->reply);
}

static void substream_serve_next(struct substream *substream)
{
    if (substream->served_count == substream->sent_count) return;
    const int number = substream->sent[substream->served_count++];
    const struct key *key = &keys[commands[number].key];
    const uint64_t below_epoch = commands[number].below_epoch;
    command_serve(number, !key->is_on_its_way && substream == &substreams[key->owner.shard] &&
                              (below_epoch == 0 || key->owner.epoch < below_epoch));
}

/* is_late: the oldest message ends by its deadline, whatever has become of its commands. */
static void substream_answer_next(struct substream *substream, bool is_late)
{
    static struct lockstep_result results[COMMANDS];
    const struct lockstep_result late = {
        .error = LOCKSTEP_ETIMEDOUT, .fate = LOCKSTEP_UNKNOWN, .endpoint = "", .text = ""};
    const int count = substream->sizes[0];
    if (substream->stream.message_count == 0 || (substream->served_count < count && !is_late)) return;
    for (int i = 0; i < count; i++) results[i] = is_late ? late : commands[substream->sent[i]].result;
    for (int i = 0; i < count && is_late; i++) keys[commands[substream->sent[i]].key].first_allowed = accepted;
    memmove(substream->sizes, substream->sizes + 1, --substream->stream.message_count * sizeof(int));
    memmove(substream->sent, substream->sent + count, (size_t)(substream->sent_count -= count) * sizeof(int));
    substream->served_count = substream->served_count > count ? substream->served_count - count : 0;
    substream->stream.options.answered(substream->stream.options.context, 0, results, (uint32_t)count);
}

static void proposal_end(int key)
{
    const struct proposal proposal = proposals[key];
    if (proposal.callback == NULL || keys[key].is_on_its_way) return;
    proposals[key].callback = NULL;
    command_serve(proposal.command, true);
    proposal.callback(proposal.context, &commands[proposal.command].result);
}

static void results_check(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    (void)context;
    ck_assert_int_eq((int)tag, answered);
    for (const struct lockstep_result *result = results; result < results + count; result++, answered++) {
        failed += result->error != 0 || result->code != command_code(answered);
        if (result->fate != LOCKSTEP_UNKNOWN)
            ck_assert(commands[answered].is_applied == (result->error == 0 && result->code == 0));
    }
}

/* Returns how many commands the stream has taken. */
static int send_some(int first)
{
    struct lockstep_proposal sent[MESSAGE_COMMANDS_MAX];
    char texts[MESSAGE_COMMANDS_MAX][16];
    const int count = (int)random_between(&chance, 1, MESSAGE_COMMANDS_MAX);
    for (int i = 0; i < count && first + i < COMMANDS; i++) {
        commands[first + i] = (struct command){.key = (int)random_below(&chance, KEYS)};
        char address[16], message[16];
        sprintf(address, "t/%d", commands[first + i].key);
        sprintf(message, "%d", first + i);
        sent[i] = (struct lockstep_proposal){.command = texts[i],
                                             .command_bytes =
                                                 lockstep_ask_write(texts[i], sizeof texts[i], address, message, ""),
                                             .kind = KIND_ASK};
    }
    const int taken = first + count <= COMMANDS ? count : COMMANDS - first;
    return taken > 0 && routed_send(stream.routed, sent, (uint32_t)taken, (uint64_t)first) == 0 ? taken : 0;
}

static void take_a_step(bool has_outages)
{
    struct substream *substream = &substreams[random_between(&chance, 1, SHARDS)];
    struct key *key = &keys[random_below(&chance, KEYS)];
    const uint64_t roll = random_below(&chance, 100);
    if (roll < 50) {
        substream_serve_next(substream);
    } else if (roll < 70) {
        substream_answer_next(substream, has_outages && random_chance(&chance, 1, 30));
    } else if (roll < 80) {
        proposal_end((int)(key - keys));
    } else if (roll < 86) {
        stream.client->routes->map.owners[key->bucket] = key->owner;
    } else if (roll < 92) {
        key->is_on_its_way = false;
    } else if (roll < 93 && !key->is_on_its_way) {
        key->owner = (struct bucket_owner){key->owner.epoch + 1, random_between(&chance, 1, SHARDS)};
        key->is_on_its_way = true;
    } else if (roll > 96) {
        substream->stream.state = has_outages && random_chance(&chance, 1, 10) ? STREAM_SEEKING : STREAM_OPEN;
    }
    if (routed_deadline_ns(stream.routed) == 0 || random_chance(&chance, 1, 4)) routed_step(stream.routed);
}

static void run_stream(bool has_outages)
{
    static struct lockstep_result results[MESSAGE_COMMANDS_MAX];
    const struct lockstep_client_options options = {.size = sizeof options, .endpoints = "h:1"};
    stream = (struct lockstep_stream){
        .options = {.messages_max = 8, .commands_max = MESSAGE_COMMANDS_MAX, .answered = results_check},
        .results = results};
    ck_assert_int_eq(lockstep_client_open(&options, &stream.client, NULL, 0), 0);
    struct shard_map *map = &shards_routes(stream.client)->map;
    for (map->last = 0; map->last < SHARDS;)
        map->shards[++map->last] = (struct shard){SHARD_STATUS_ACTIVE, 0, 0, 1, 1, "h:1"};
    for (int key = 0; key < KEYS; key++)
        keys[key] = (struct key){bucket_of_key(&"012"[key], 1), {.shard = 1}, .last_applied = -1};
    routed_start(stream.routed = routed_open(&stream));
    accepted = answered = failed = most_in_a_substream = 0;
    for (int steps = 0; answered < COMMANDS; steps++) {
        ck_assert_int_lt(steps, 1000 * COMMANDS);
        if (random_chance(&chance, 1, 10)) accepted += send_some(accepted);
        take_a_step(has_outages);
    }
    routed_close(stream.routed);
    lockstep_client_close(stream.client);
}

TEST(no_move_fails_a_command_or_changes_the_order_of_a_key)
{
    random_seed(&chance, unit_seed(1));
    for (uint64_t round = unit_rounds(50); round > 0; round--) {
        run_stream(false);
        ck_assert_int_eq(failed, 0);
        ck_assert_int_gt(most_in_a_substream, KEYS);
    }
}

TEST(in_outages_each_result_is_true_and_no_command_overtakes_another)
{
    random_seed(&chance, unit_seed(1));
    for (uint64_t round = unit_rounds(50); round > 0; round--) {
        run_stream(true);
        ck_assert_int_gt(failed, 0);
    }
}

TEST(
    a_seq_without_a_session_is_not_encoded) /* the library appends its own, and a node refuses a field that comes twice */
{
    ck_assert_uint_eq(message_of_proposal(&(struct lockstep_proposal){.seq = 77}).seq, 0);
    ck_assert_uint_eq(message_of_proposal(&(struct lockstep_proposal){.session = 5, .seq = 77}).seq, 77);
}
