/* SPDX-License-Identifier: Apache-2.0 */
/* entities.c - the entry points of the entity runtime, which make it an ordinary state machine for the runner.
 *
 * entities_apply() takes each command through the same steps. It advances log time, decodes the request, checks the
 * quota, and dispatches to the module that implements the method. It then delivers the messages that handlers have
 * sent, and answers. Queries take the same path from the decoding on. README.md describes the layers and the terms.
 *
 * Running out of memory is not passed up through every function. The stores set a flag and ignore further changes,
 * and entities_apply() turns that flag into a fault after the command.
 *
 * Thread: the state machine thread. Owns: struct entities. */
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "extensions/entities/runtime/internal.h"

/* Handle a client's message. A rejection goes straight to the client, so there is no return and no dead letter. */
static int32_t request_run(struct entities *e, const struct envelope *envelope, const void *record)
{
    /* Control messages need the `operate` permission, which only AskAsOperator checks (Y31). */
    if (envelope->kind == ENVELOPE_CONTROL && !e->is_for_operator)
        return REFUSE(e, LOCKSTEP_NO_RULE, "only an operator sends `%s`; use `lockstep ask`, or State.AskAsOperator",
                      envelope->layout->name);

    int32_t code = turn_take(e, envelope, record);
    if (code != 0) return code;

    /* The messages that follow from this turn may produce the deferred reply, so deliver them before answering. */
    if (replies_are_deferred(e)) {
        dispatcher_drain(e, true);
        return replies_conclude(e);
    }

    turn_reply(e);
    return 0;
}

/* Serve Ask: deliver a client's message to an entity, and store the reply under the command's idempotency key, if it
 * has one. Retries never get here, because the runner answers them through entities_recall_key(). */
static int32_t entities_ask(struct entities *e, const struct pb_ask_request *request)
{
    struct envelope envelope;
    struct record_capacity record;
    const bool is_control = request->message.size > 0 && request->message.data[0] == '.';
    envelope_begin(&envelope, is_control ? ENVELOPE_CONTROL : LOCKSTEP_MESSAGE, NULL);
    envelope.is_request = true;
    e->key_date_ms = request->key_date_ms;

    /* The errors in this paragraph store no idempotency key. In particular, a redirected message must still be
     * accepted if its bucket moves here later (SH8). */
    bool has_key = kept_id_of(e->command).high != 0;
    int32_t code = address_read(e, request->address, &envelope.to);
    if (code == 0 && e->shards != NULL) {
        const uint32_t bucket = address_bucket(&envelope.to);
        bool is_in_epoch = request->below_epoch == 0 || e->shards->buckets[bucket].epoch < request->below_epoch;
        if (!is_in_epoch || !bucket_is_served(e, bucket)) code = shards_refuse_bucket(e, bucket);
    }
    if (code == 0 && has_key) code = kept_check_key(e, &envelope.to);
    if (code != 0) return code;

    /* From here on, the reply is stored under the key even if the message is rejected (Y34). */
    code = message_read(e, request->message, request->fields, false, &envelope, &record);
    const uint64_t meaning = code == 0 && has_key ? kept_meaning_of(&envelope, &record) : 0;
    if (code == 0) code = request_run(e, &envelope, &record);
    if (has_key) kept_add_key(e, &envelope.to, meaning, code);
    return code;
}

struct request {
    enum pb_kind kind;
    union pb_any message;
};

/* Only the shard that serves a job's bucket may change the job (SH2, SH9). An empty `id` means that the request is
 * about a queue. */
static int32_t entities_serve_job(struct entities *e, const struct request *request, struct slice id)
{
    const int32_t code = id.size > 0 ? bucket_check_served(e, job_number_of(id) % BUCKETS) : shards_check_fence(e);
    if (code != 0) return code;

    return request->kind == KIND_FINISH ? jobs_answer(e, &request->message.finish_request)
                                        : background_serve(&e->background, request->kind, &request->message);
}

static int32_t entities_dispatch(struct entities *e, const struct request *request)
{
    const union pb_any *m = &request->message;
    switch (request->kind) {
    case KIND_ASK:
    case KIND_ASK_AS_OPERATOR: return entities_ask(e, &m->ask_request);
    case KIND_AWAIT_REPLY: return replies_query(e, &m->pending_reply);
    case KIND_READ: return queries_read(e, &m->ask_request);
    case KIND_SHOW: return queries_show(e, &m->show_request);
    case KIND_LIST: return listing_reply(e, &m->list_request);
    case KIND_LIST_TYPES: return queries_types(e, m->type_request.type);
    case KIND_GET_SCHEMA: return schema_describe(e, m->type_request.type);
    case KIND_TAKE: return entities_serve_job(e, request, slice_of(""));
    case KIND_RENEW: return entities_serve_job(e, request, m->renew_request.id);
    case KIND_FINISH: return entities_serve_job(e, request, m->finish_request.id);
    case KIND_FAIL: return entities_serve_job(e, request, m->fail_request.id);
    case KIND_RETRY:
    case KIND_DISCARD: return entities_serve_job(e, request, m->job_choice.id);
    case KIND_GET_USAGE: return usage_describe(e);
    case KIND_SET_LIMITS: return usage_set_limits(e, &m->limits);
    case KIND_LIST_WAITING: return waiting_list(e, m->page_request.page);
    case KIND_RESEND_DEAD_LETTER: return dead_letters_resend(e, m->dead_letter_id.id);
    case KIND_DROP_DEAD_LETTER: return dead_letters_drop(e, &m->drop_dead_letter_request);
    case KIND_GET_MAP: return shards_describe_map(e);
    case KIND_GET_SHARD_STATE: return shards_describe(e);
    case KIND_LIST_BUCKETS: return shards_list_buckets(e, m->bucket_range);
    case KIND_LIST_COUNTS: return outbox_list_counts(e, m->bucket_range);
    case KIND_GET_SECRET: return shards_tell_secret(e);
    case KIND_JOIN: return shards_join(e, &m->join_request);
    case KIND_TEACH: return shards_learn(e, &m->shard_map, true);
    case KIND_GIVE: return moves_give(e, m->give_request.moves);
    case KIND_PIN: return moves_pin(e, m->pin_request);
    case KIND_READ_CLOCK: return REPLY(e, &(struct pb_clock){e->time_ns});
    case KIND_GET_HISTORY: return shards_describe_history(e);
    case KIND_GET_MARK: return shards_describe_mark(e);
    case KIND_RAISE_MARK: return shards_mark_for_backup(e, m->mark.mark);
    case KIND_HOLD: return shards_hold(e);
    case KIND_RELEASE: return shards_release(e, m->release_request.cluster_id);
    case KIND_ASSIGN: return moves_assign(e, m->bucket_owner);
    case KIND_RAISE_COUNTS: return outbox_raise_counts(e, m->pair_counts.pairs);
    case KIND_LIST_TASKS: return shards_list_tasks(e, m->list_tasks_request.turn);
    case KIND_READ_OUTBOX: return outbox_read(e, &m->read_outbox_request);
    case KIND_DELIVER: return outbox_deliver(e, &m->batch);
    case KIND_CONFIRM: return outbox_confirm(e, &m->confirmation);
    case KIND_READ_CHUNK: return moves_read_chunk(e, m->chunk_id);
    case KIND_IMPORT: return moves_import(e, &m->offer);
    case KIND_SETTLE: return moves_settle(e, &m->settlement);
    case KIND_GOSSIP: return shards_gossip(e);
    case KIND_COMPARE: return shards_compare(e, &m->shard_map);
    case KIND_LEARN: return shards_learn(e, &m->shard_map, false);
    case KIND_FENCE: return shards_fence(e, m->fence_request);
    case KIND_PUBLISH: return shards_publish(e, m->endpoints.endpoints);
    case KIND_IMPORT_SQL: return REFUSE(e, LOCKSTEP_NO_METHOD, "this state machine has no SQL database");
    case KIND_LIST_TABLES:
    case KIND_LIST_ROWS:
    case KIND_LIST_KEYS:
        return REFUSE(e, LOCKSTEP_NO_METHOD, "this machine has entities, and no keys; use `lockstep list`");
    default: return background_serve(&e->background, request->kind, m);
    }
}

/* The work for run_queue_would_grow(): run the request with all messages that follow from it, and discard the reply. */
static void request_dry_run(struct entities *e, const void *request)
{
    (void)entities_dispatch(e, request);
    dispatcher_drain(e, true);
    e->reply_end = e->reply;
    e->has_error = false;
}

/* Enforce the quota with a dry run. Above the quota, a client's command is rejected if it would grow the state.
 * Above twice the quota, a worker's answer that would do so becomes a waiting message. */
static int32_t request_admit(struct entities *e, const struct request *request)
{
    const enum pb_kind kind = request->kind;
    bool may_refuse =
        kind == KIND_ASK || kind == KIND_ASK_AS_OPERATOR || kind == KIND_CONFIGURE || kind == KIND_RESEND_DEAD_LETTER;
    bool is_limited = may_refuse ? usage_is_above_quota(e) : kind == KIND_FINISH && usage_is_above_twice(e);

    e->defers_answer = false;
    if (is_limited && run_queue_would_grow(e, request_dry_run, request)) {
        if (may_refuse) return usage_refuse(e);
        e->defers_answer = true;
    }

    return entities_dispatch(e, request);
}

static int32_t request_serve(struct entities *e, uint32_t kind, bool is_query, struct slice bytes)
{
    struct request request;
    request.kind = (enum pb_kind)kind;
    const int32_t code = background_read_request(&e->background, kind, is_query, bytes, &request.message);
    return code != 0 ? code : request_admit(e, &request);
}

/* Run a command or a query to its end, and answer. */
static void entities_serve(struct entities *e, uint32_t kind, bool is_query, struct slice bytes,
                           struct lockstep_replies *replies)
{
    static const char only_methods[] =
        "this machine has entities, and takes only the methods of entities.proto and jobs.proto; use `lockstep ask`";
    if (kind == KIND_PLAIN) {
        replies->answer(replies, LOCKSTEP_REJECT, LOCKSTEP_NO_METHOD, only_methods, strlen(only_methods));
        return;
    }

    e->reply_end = e->reply;
    e->has_error = false;
    e->is_for_operator = kind == KIND_ASK_AS_OPERATOR;
    int32_t code = request_serve(e, kind, is_query, bytes);
    if (code != 0 && !e->has_error) (void)entities_reply_error(e, (struct pb_error){.code = (uint32_t)code});

    /* Deliver the messages that the request has caused. This must follow the encoding of the error, because each
     * turn overwrites e->why. */
    dispatcher_drain(e, true);

    const struct slice reply = slice_between(e->reply, e->reply_end);
    lk_assert(reply.size <= sizeof e->reply);
    lk_assert(code >= 0);
    lk_assert(!replies_are_deferred(e));
    if (!entities_have_failed(e))
        replies->answer(replies, code == 0 ? LOCKSTEP_OK : LOCKSTEP_REJECT, code, reply.data, reply.size);
}

/* Prefetch the entities of the next commands, and return the number of those commands. Encoders write the address
 * first. The payloads are not validated yet, and may be other requests, but a wrong guess only costs time. */
static size_t entities_look_ahead(const struct entities *e, struct lockstep_batch *batch)
{
    struct lockstep_payload payloads[MAP_PREFETCH_KEYS_MAX];
    struct row_name names[MAP_PREFETCH_KEYS_MAX];
    size_t name_count = 0;
    const size_t count = batch->peek != NULL ? batch->peek(batch, payloads, MAP_PREFETCH_KEYS_MAX) : 0;

    for (size_t i = 0; i < count; i++) {
        struct lockstep_wire wire = lockstep_wire_of(payloads[i].bytes, payloads[i].count);
        struct lockstep_wire_field first = {0};
        if (lockstep_wire_next(&wire, &first) != 1 || first.count == 0) continue;

        struct slice key = slice_of_bytes(first.bytes, first.count);
        const uint8_t type = types_find(e, slice_split(&key, '/'));
        if (type != TYPE_UNKNOWN && key.size <= LOCKSTEP_KEY_BYTES_MAX)
            names[name_count++] = (struct row_name){e->types[type].state.id, key};
    }

    if (name_count > 1) rows_prefetch(e->rows, names, name_count);
    return count;
}

static void entities_tick(struct entities *e, bool follows_skip)
{
    if (entities_are_rewinding(e)) rewind_step(e);
    if (e->shards != NULL && e->shards->busy_count > 0) moves_step(e);
    if (backfill_is_due(e)) backfill_step(e);
    kept_forget(e);
    background_tick(&e->background, follows_skip);
}

static int entities_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    static const char no_memory[] = "out of memory";
    struct entities *e = machine;
    size_t prefetched_count = 0; /* of the commands after the current one */
    e->events = replies->event != NULL ? replies : NULL;

    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        if (e->shards != NULL && command->cluster_id != e->metadata.shard.cluster_id) shards_note_fence(e);

        e->command = command;
        e->position = command->position;

        /* Account for an outage or a rewind before the command runs. */
        uint64_t old_ns = e->time_ns;
        e->time_ns = command->time_ns;
        e->resumed_ns = command->resumed_ns;
        if (e->time_ns < old_ns || e->resumed_ns > old_ns) kept_pause(e, old_ns);
        if (e->time_ns < old_ns) rewind_begin(e, old_ns);

        e->client = command->client;
        e->cluster_id = command->cluster_id;
        run_queue_begin(e);
        if (command->kind == LOCKSTEP_TICK || command->kind == LOCKSTEP_TICK_AFTER_SKIP)
            entities_tick(e, command->kind == LOCKSTEP_TICK_AFTER_SKIP);
        else
            entities_serve(e, command->kind, false, slice_of_bytes(command->payload, command->payload_bytes), replies);

        /* Report a lack of memory as a fault and never as a rejection. A replica with more memory has applied the
         * command, so this one cannot continue. */
        if (entities_have_failed(e))
            replies->answer(replies, LOCKSTEP_FATAL, LOCKSTEP_ENOMEM, no_memory, strlen(no_memory));

        if (prefetched_count > 0) prefetched_count--;
        if (prefetched_count == 0 && rows_need_prefetch(e->rows)) prefetched_count = entities_look_ahead(e, batch);
    }
    return 0;
}

static int entities_answer(void *machine, uint32_t kind, const uint8_t *query, size_t bytes,
                           struct lockstep_replies *replies)
{
    struct entities *e = machine;
    e->client = replies->client;
    e->cluster_id = e->host->cluster_id(e->host->context);
    entities_serve(e, kind, true, slice_of_bytes(query, bytes), replies);
    return 0;
}

static int entities_query(void *machine, const uint8_t *query, size_t bytes, struct lockstep_replies *replies)
{
    return entities_answer(machine, KIND_PLAIN, query, bytes, replies);
}

static struct lockstep_hash entities_hash(void *machine)
{
    const struct entities *e = machine;
    uint64_t sum = usage_bytes(e);

    for (uint32_t keyspace = 0; keyspace < KEYSPACES; keyspace++) sum += e->map->totals(e->map, keyspace)->hash;
    for (uint8_t i = 0; i < e->type_count; i++) sum += XXH3_64bits(&e->types[i].state, sizeof e->types[i].state);
    sum += XXH3_64bits(&e->catalog, sizeof e->catalog);

    const XXH128_hash_t metadata = XXH3_128bits(&e->metadata, sizeof e->metadata);
    return (struct lockstep_hash){sum + metadata.low64, sum + metadata.high64};
}

static uint64_t entities_due_ns(void *machine)
{
    const struct entities *e = machine;
    return background_due_ns(&e->background, backfill_is_due(e) ? e->time_ns : tick_due_ns(e));
}

static void entities_close(void *machine)
{
    struct entities *e = machine;
    if (e->run_queue != NULL) {
        buffer_close(&e->run_queue->envelopes);
        buffer_close(&e->run_queue->records);
    }

    for (uint8_t i = 0; i < e->type_count; i++) layouts_clear(&e->types[i].old_layouts);
    free(e->rows);
    free(e->system_rows);
    free(e->kept_rows);
    free(e->turn);
    free(e->replies);
    free(e->run_queue);
    free(e->cause);
    free(e->shards);
    free(e->outbox);
    free(e);
}

static const struct background_hooks entities_hooks = {
    .find = system_rows_on_find,
    .write = system_rows_on_write,
    .remove = system_rows_on_remove,
    .describe_job = jobs_on_describe,
    .describe_dead_letter = dead_letters_on_describe,
    .return_job = jobs_on_return,
    .discard_job = jobs_on_discard,
    .has_budget = tick_on_has_budget,
    .find_work = tick_on_find_work,
    .do_work = tick_on_do_work,
};

static int entities_open(const struct lockstep_host *host, void **ret_machine)
{
    struct entities *e = malloc(sizeof *e);
    if (e == NULL) return LOCKSTEP_ENOMEM;

    /* The buffers from `reply` on take several megabytes. Leave them untouched, so that their pages need no memory
     * until they are used. */
    memset(e, 0, offsetof(struct entities, reply));
    e->host = host;
    e->map = host->map;
    e->index_totals = e->map->totals(e->map, KEYSPACE_INDEXES);
    e->hooks = &entities_hooks;
    e->state = &e->metadata.background;

    e->turn = turn_open(e);
    e->replies = replies_open();
    e->run_queue = calloc(1, sizeof *e->run_queue);
    e->cause = calloc(1, sizeof *e->cause);

    /* Other shards get this secret, so derive one instead of using the cluster's own. */
    for (size_t at = 0; at < sizeof e->group_secret; at += sizeof(uint64_t)) {
        const uint64_t word = XXH3_64bits_withSeed(host->secret, LOCKSTEP_SECRET_BYTES, ~at);
        memcpy(e->group_secret + at, &word, sizeof word);
    }

    e->rows = rows_open(e->map, KEYSPACE_ENTITIES, NULL);
    e->system_rows = rows_open(e->map, KEYSPACE_SYSTEM, system_row_bucket);
    e->kept_rows = rows_open(e->map, KEYSPACE_KEPT, system_row_bucket);
    e->metadata.limits = (struct limits){.turns = TURNS_MAX, .messages = CAUSE_MESSAGES_DEFAULT};
    if (e->turn == NULL || e->replies == NULL || e->run_queue == NULL || e->cause == NULL || e->rows == NULL ||
        e->system_rows == NULL || e->kept_rows == NULL) {
        entities_close(e);
        return LOCKSTEP_ENOMEM;
    }

    types_prepare(e, host->definition);
    buffer_open(&e->run_queue->envelopes, INT32_MAX); /* a command's budget sets the limits */
    buffer_open(&e->run_queue->records, INT32_MAX);
    *ret_machine = e;
    return 0;
}

static const char *field_example_value(const struct lockstep_field *field)
{
    switch (field->kind) {
    case LOCKSTEP_STRUCT: return "{}";
    case LOCKSTEP_TEXT: return "a";
    case LOCKSTEP_BOOL: return "true";
    default: return "1";
    }
}

/* Whether a client can create an entity through this rule. */
static bool rule_creates_entity(const struct lockstep_rule *rule)
{
    if (rule->kind != LOCKSTEP_MESSAGE || rule->access != LOCKSTEP_PUBLIC) return false;
    return rule->phase == 0 || rule->phase == LOCKSTEP_ANY;
}

/* Words for `lockstep ask` that begin an entity of the first type, such as "order/1 place cents=1". */
static void entities_example(const void *entities, char *ret, size_t capacity)
{
    enum { FIELDS_SHOWN = 5 };
    const struct lockstep_entities *definition = entities;
    const struct lockstep_rule *rule = definition->behaviours[0]->rules;
    while (rule->kind != 0 && !rule_creates_entity(rule)) rule++;

    ret[0] = 0;
    if (rule->kind == 0) return;

    text_append(ret, capacity, "%s/1 %s", definition->behaviours[0]->type, rule->message->name);
    for (uint32_t i = 0; i < rule->message->field_count; i++) {
        const struct lockstep_field *field = &rule->message->fields[i];
        if (field->is_required || (i < FIELDS_SHOWN && field->kind != LOCKSTEP_STRUCT))
            text_append(ret, capacity, " %s=%s", field->name, field_example_value(field));
    }
}

/* For tests: vary the delivery order of messages by `seed`. With `delays`, messages between buckets go through the
 * outbox even within one shard. */
static void entities_shuffle(void *machine, uint64_t seed, bool delays)
{
    struct entities *e = machine;
    e->run_queue->mix_seed = seed;
    if (e->shards != NULL) e->shards->delays_all |= delays;
}

const struct lockstep_runtime entities_runtime = {
    .size = sizeof entities_runtime,
    .kind = RUNTIME_ENTITIES,
    .version = {"entities " LOCKSTEP_VERSION, .format = 9, .format_min = 9},
    .answer = entities_answer,
    .report = entities_report,
    .recall_key = entities_recall_key,
    .publish_shards = entities_publish_shards,
    .example = entities_example,
    .shuffle = entities_shuffle,
    .uses_map = true,
    .check_rows = backfill_check_rows,
};

struct lockstep_machine entities_machine(const struct lockstep_entities *definition)
{
    bool has_invariant = false;
    for (size_t i = 0; definition->behaviours[i] != NULL; i++)
        has_invariant |= definition->behaviours[i]->invariant != NULL;

    return (struct lockstep_machine){
        .size = sizeof(struct lockstep_machine),
        .abi = LOCKSTEP_RUNTIME_ABI,
        .name = definition->name,
        .version = definition->version,
        .open = entities_open,
        .close = entities_close,
        .apply = entities_apply,
        .query = entities_query,
        .hash = entities_hash,
        .snapshot_begin = entities_snapshot_begin,
        .snapshot_write = entities_snapshot_write,
        .snapshot_end = entities_snapshot_end,
        .restore = entities_restore,
        .due_ns = entities_due_ns,
        .invariant = has_invariant ? entities_invariant : NULL,
        .definition = definition,
        .runtime = &entities_runtime,
    };
}

int lockstep_entities_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    char mistake[WHY_BYTES];
    if (!entities_check(definition, mistake)) return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "%s", mistake);

    /* An older server may have a shorter table. */
    const struct lockstep_machine table = entities_machine(definition);
    memcpy(ret, &table, MIN(ret->size, sizeof table));
    return 0;
}
