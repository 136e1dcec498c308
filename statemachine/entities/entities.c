/* SPDX-License-Identifier: Apache-2.0 */
/* entities.c - the machine's table: reads commands and queries, and hands them to the modules.
 * Thread: the machine's. Owns: struct entities. */
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/entities/internal.h"

enum { LOOK_AHEAD = 16 };

struct verb {
    const char *name; /* empty in the first row, which is for a text that begins with an address */
    verb_function *run;
    /* Y31. People do not type the verbs for shards, so a refusal does not suggest those. */
    enum { FOR_ALL, FOR_OPERATORS, FOR_SHARD_READERS, FOR_SHARD_OPERATORS, FOR_RELAYS } senders;
    /* Y26: what happens to a command that would add to the state. */
    enum { VERB_PASSES, VERB_REFUSED_ABOVE_QUOTA, VERB_DEFERRED_ABOVE_TWICE } growing;
};

/* Y31 */
static int32_t entities_refuse_to_client(struct entities *e, struct word name)
{
    return REFUSE(
        e, LOCKSTEP_NO_RULE,
        "only an operator sends `%.*s`; use `lockstep ask`, `jobs`, `dead-letters` or `state`, or the entity 2^64 - 1",
        WORD_SHOWN(name));
}

/* Y9: a client's message. A refusal goes to the client, so it needs no return and no dead letter. */
static int32_t request_run(struct entities *e, struct scan *scan, struct envelope *envelope)
{
    envelope->kind = !scan_is_at_end(scan) && *scan->at == '.' ? ENVELOPE_CONTROL : LOCKSTEP_MESSAGE;
    struct record_capacity record;
    int32_t code = message_read(e, scan, envelope, &record);
    if (code == 0 && envelope->kind == ENVELOPE_CONTROL && !e->is_for_operator)
        code = entities_refuse_to_client(e, word_of(envelope->layout->name));
    if (code == 0) code = turn_take(e, envelope, &record);
    if (code != 0) return code;
    if (replies_are_deferred(e)) {
        dispatcher_drain(e, true);
        return replies_conclude(e);
    }
    e->reply_end = turn_format_reply(e, e->reply_end);
    return 0;
}

static int32_t entities_ask(struct entities *e, struct scan *scan)
{
    struct envelope envelope;
    envelope_begin(&envelope, LOCKSTEP_MESSAGE, NULL);
    bool has_key = kept_id_of(e->command).high != 0;
    int32_t code = address_read(e, scan_word(scan), &envelope.to);
    if (code == 0) code = address_check_served(e, &envelope.to);
    if (code == 0 && has_key) code = kept_check_key(e, &envelope.to);
    if (code != 0) return code;
    envelope.is_request = true;
    code = request_run(e, scan, &envelope);
    if (has_key) kept_add_key(e, &envelope.to, code);
    return code;
}

/* A client asks this to learn whether the machine consists of entities. */
static int32_t entities_identify(struct entities *e, struct scan *scan)
{
    (void)scan;
    e->reply_end = format_word(e->reply_end, "entities");
    return 0;
}

/* clang-format off */
static const struct verb command_verbs[] = {
    {"",                 entities_ask,            FOR_ALL,             VERB_REFUSED_ABOVE_QUOTA},
    {".take",            jobs_take,               FOR_ALL,             VERB_PASSES},
    {".keep",            jobs_keep,               FOR_ALL,             VERB_PASSES},
    {".done",            jobs_done,               FOR_ALL,             VERB_DEFERRED_ABOVE_TWICE},
    {".fail",            jobs_fail,               FOR_ALL,             VERB_PASSES},
    {".retry",           jobs_retry,              FOR_OPERATORS,       VERB_PASSES},
    {".discard",         jobs_discard,            FOR_OPERATORS,       VERB_PASSES},
    {".configure",       queues_configure,        FOR_OPERATORS,       VERB_REFUSED_ABOVE_QUOTA},
    {".again",           dead_letters_again,      FOR_OPERATORS,       VERB_REFUSED_ABOVE_QUOTA},
    {".drop",            dead_letters_drop,       FOR_OPERATORS,       VERB_PASSES},
    {".limits",          usage_set_limits,        FOR_OPERATORS,       VERB_PASSES},
    {".deliver",         outbox_deliver,          FOR_RELAYS,          VERB_PASSES},
    {".deliver-broken",  outbox_deliver_broken,   FOR_RELAYS,          VERB_PASSES},
    {".confirm",         outbox_confirm,          FOR_RELAYS,          VERB_PASSES},
    {".import",          moves_import,            FOR_RELAYS,          VERB_PASSES},
    {".import-broken",   moves_import_broken,     FOR_RELAYS,          VERB_PASSES},
    {".settle",          moves_settle,            FOR_RELAYS,          VERB_PASSES},
    {".learn",           shards_learn,            FOR_RELAYS,          VERB_PASSES},
    {".join",            shards_join,             FOR_SHARD_OPERATORS, VERB_PASSES},
    {".give",            moves_give,              FOR_SHARD_OPERATORS, VERB_PASSES},
    {".pause",           shards_pause,            FOR_SHARD_OPERATORS, VERB_PASSES},
    {".unpause",         shards_resume,           FOR_SHARD_OPERATORS, VERB_PASSES},
    {".assign",          moves_assign,            FOR_SHARD_OPERATORS, VERB_PASSES},
    {".raise",           outbox_raise_counts,     FOR_SHARD_OPERATORS, VERB_PASSES},
    {0},
};
static const struct verb query_verbs[] = {
    {"",                 queries_entity,          FOR_ALL,             VERB_PASSES},
    {".show",            queries_show,            FOR_ALL,             VERB_PASSES},
    {".list",            listing_reply,           FOR_ALL,             VERB_PASSES},
    {".types",           queries_types,           FOR_ALL,             VERB_PASSES},
    {".schema",          schema_describe,         FOR_ALL,             VERB_PASSES},
    {".queue",           queues_describe,         FOR_ALL,             VERB_PASSES},
    {".queues",          queues_list,             FOR_ALL,             VERB_PASSES},
    {".jobs",            jobs_list,               FOR_ALL,             VERB_PASSES},
    {".dead-letters",    dead_letters_list,       FOR_ALL,             VERB_PASSES},
    {".waiting",         waiting_list,            FOR_ALL,             VERB_PASSES},
    {".usage",           usage_describe,          FOR_ALL,             VERB_PASSES},
    {".reply",           replies_query,           FOR_ALL,             VERB_PASSES},
    {".engine",          entities_identify,       FOR_ALL,             VERB_PASSES},
    {".shards",          shards_describe_map,     FOR_SHARD_READERS,   VERB_PASSES},
    {".shard",           shards_describe,         FOR_SHARD_READERS,   VERB_PASSES},
    {".buckets",         shards_list_buckets,     FOR_SHARD_READERS,   VERB_PASSES},
    {".counts",          outbox_list_counts,      FOR_SHARD_READERS,   VERB_PASSES},
    {".secret",          shards_tell_secret,      FOR_SHARD_OPERATORS, VERB_PASSES},
    {".tasks",           shards_list_tasks,       FOR_RELAYS,          VERB_PASSES},
    {".outbox",          outbox_read,             FOR_RELAYS,          VERB_PASSES},
    {".chunk",           moves_read_chunk,        FOR_RELAYS,          VERB_PASSES},
    {".gossip",          shards_gossip,           FOR_RELAYS,          VERB_PASSES},
    {".news",            shards_news,             FOR_RELAYS,          VERB_PASSES},
    {0},
};
/* clang-format on */

struct verb_call {
    const struct verb *verb;
    struct scan scan;
};

static void verb_dry_run(struct entities *e, const void *context)
{
    struct verb_call call = *(const struct verb_call *)context;
    (void)call.verb->run(e, &call.scan);
    dispatcher_drain(e, true);
    e->reply_end = e->reply;
    e->has_refusal_text = false;
}

static int32_t verb_admit(struct entities *e, const struct verb *verb, struct scan *scan)
{
    bool is_limited = verb->growing == VERB_REFUSED_ABOVE_QUOTA
                          ? usage_is_above_quota(e)
                          : verb->growing == VERB_DEFERRED_ABOVE_TWICE && usage_is_above_twice(e);
    e->defers_answer = false;
    if (is_limited && run_queue_would_grow(e, verb_dry_run, &(struct verb_call){verb, *scan})) {
        if (verb->growing == VERB_REFUSED_ABOVE_QUOTA) return usage_refuse(e);
        e->defers_answer = true;
    }
    return verb->run(e, scan);
}

/* Read the verb, unless the text begins with an address. NULL = there is no verb with the name *ret_name. */
static const struct verb *verbs_find(const struct verb *verbs, struct scan *scan, struct word *ret_name)
{
    bool has_verb = !scan_is_at_end(scan) && *scan->at == '.';
    *ret_name = has_verb ? scan_word(scan) : word_of("");
    const struct verb *verb = verbs;
    while (has_verb && verb->name != NULL && !word_is(*ret_name, verb->name)) verb++;
    return verb->name != NULL ? verb : NULL;
}

static bool verb_is_allowed(const struct entities *e, const struct verb *verb)
{
    if (verb->senders == FOR_ALL || verb->senders == FOR_SHARD_READERS) return true;
    return verb->senders == FOR_RELAYS ? e->is_for_relay : e->is_for_operator;
}

static int32_t verbs_run(struct entities *e, const struct verb *verbs, struct scan *scan)
{
    struct word name;
    if (e->is_routed && e->shards == NULL) /* SH2 */
        return REFUSE(e, LOCKSTEP_FENCED,
                      "shard maps name this address, but this cluster is no shard; see `lockstep shard list`");
    const struct verb *verb = verbs_find(verbs, scan, &name);
    if (verb != NULL && !verb_is_allowed(e, verb)) return entities_refuse_to_client(e, name);
    if (verb != NULL) return verb_admit(e, verb, scan);
    why_say(e->why, "there is no `%.*s` here; begin with an address", WORD_SHOWN(name));
    for (verb = verbs + 1; verb->name != NULL && verb->senders <= FOR_OPERATORS; verb++)
        text_append(e->why, WHY_BYTES, ", %s", verb->name);
    return LOCKSTEP_MALFORMED;
}

/* Run a command or a query to its end, and answer. */
static void entities_serve(struct entities *e, const struct verb *verbs, const uint8_t *text, size_t bytes,
                           struct lockstep_replies *replies)
{
    e->reply_end = e->reply;
    e->has_refusal_text = false;
    struct scan scan = scan_of(text, bytes, e->why);
    int32_t code = verbs_run(e, verbs, &scan);
    if (code != 0 && !e->has_refusal_text) e->reply_end = format_word(e->reply, e->why);
    dispatcher_drain(e, true);
    struct word reply = word_between(e->reply, e->reply_end);
    lk_assert(reply.bytes <= sizeof e->reply);
    lk_assert(code >= 0);
    lk_assert(!replies_are_deferred(e));
    if (e->long_reply.memory != NULL)
        reply = (struct word){(const char *)buffer_bytes(&e->long_reply), buffer_count(&e->long_reply)};
    if (!entities_have_failed(e))
        replies->answer(replies, code == 0 ? LOCKSTEP_OK : LOCKSTEP_REJECT, code, reply.text, reply.bytes);
    if (e->long_reply.memory != NULL) buffer_close(&e->long_reply);
}

/* Fetch the entities of the next commands from memory together. Returns the number of those commands.
 * An address is decoded only if it has an escape, because that copy would slow all other commands. */
static size_t entities_look_ahead(const struct entities *e, struct lockstep_batch *batch)
{
    struct lockstep_payload payloads[LOOK_AHEAD];
    uint64_t hashes[LOOK_AHEAD];
    size_t count = batch->peek != NULL ? batch->peek(batch, payloads, LOOK_AHEAD) : 0;
    for (size_t i = 0; i < count; i++) {
        struct scan scan = scan_of(payloads[i].bytes, payloads[i].count, NULL);
        struct word text = scan_word(&scan), type, key;
        struct address decoded;
        if (word_before(text, '%').bytes < text.bytes && address_decode(&decoded, text)) text = address_text(&decoded);
        address_split(text, &type, &key);
        hashes[i] = rows_address_hash(e->rows, types_find(e, type), key.text, key.bytes);
    }
    if (count > 0) rows_prefetch(e->rows, hashes, count);
    return count;
}

static void entities_set_sender(struct entities *e, uint64_t entity)
{
    e->is_for_operator = entity == LOCKSTEP_ENTITY_OPERATOR;
    e->is_for_relay = e->is_for_operator || entity == LOCKSTEP_ENTITY_RELAY;
    e->named_epoch = entity - LOCKSTEP_ENTITY_IN_EPOCH;
    e->is_routed = entity == LOCKSTEP_ENTITY_ROUTED || e->named_epoch <= UINT32_MAX;
}

static void entities_tick(struct entities *e, bool follows_skip)
{
    if (e->shards != NULL && e->shards->busy_count > 0) moves_step(e);
    tick_run(e, follows_skip);
}

static int entities_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    static const char no_memory[] = "out of memory";
    struct entities *e = machine;
    size_t fetched = 0; /* commands after the current command */
    e->events = replies->event != NULL ? replies : NULL;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        fetched = fetched > 1 ? fetched - 1 : entities_look_ahead(e, batch);
        e->command = command;
        e->position = command->position;
        uint64_t old_ns = e->time_ns;
        e->time_ns = command->time_ns;
        e->resumed_ns = command->resumed_ns;
        if (e->time_ns < old_ns || e->resumed_ns > old_ns) kept_pause(e, old_ns);
        if (e->time_ns < old_ns) tick_rewind(e, old_ns);
        e->client = command->client;
        e->cluster_id = command->cluster_id;
        entities_set_sender(e, command->entity);
        run_queue_begin(e);
        if (command->kind == LOCKSTEP_FROM_CLIENT)
            entities_serve(e, command_verbs, command->payload, command->payload_bytes, replies);
        else
            entities_tick(e, command->kind == LOCKSTEP_TICK_AFTER_SKIP);
        if (entities_have_failed(e))
            replies->answer(replies, LOCKSTEP_FATAL, LOCKSTEP_ENOMEM, no_memory, strlen(no_memory));
    }
    return 0;
}

static int entities_query(void *machine, uint64_t entity, const uint8_t *query, size_t bytes,
                          struct lockstep_replies *replies)
{
    struct entities *e = machine;
    entities_set_sender(e, entity);
    e->client = replies->client;
    e->cluster_id = e->host->cluster_id(e->host->context);
    entities_serve(e, query_verbs, query, bytes, replies);
    return 0;
}

static struct lockstep_hash entities_hash(void *machine)
{
    const struct entities *e = machine;
    struct lockstep_hash rows = rows_hash(e->rows), system_rows = rows_hash(e->system_rows),
                         kept = rows_hash(e->kept_rows);
    XXH128_hash_t metadata = XXH3_128bits(&e->metadata, sizeof e->metadata);
    return (struct lockstep_hash){rows.low + system_rows.low + kept.low + metadata.low64,
                                  rows.high + system_rows.high + kept.high + metadata.high64};
}

static uint64_t entities_due_ns(void *machine)
{
    const struct entities *e = machine;
    uint64_t due_ns = tick_due_ns(e);
    return due_ns > e->tick_ns ? due_ns : e->tick_ns + 1;
}

static void entities_close(void *machine)
{
    struct entities *e = machine;
    if (e->run_queue != NULL) {
        buffer_close(&e->run_queue->envelopes);
        buffer_close(&e->run_queue->records);
    }
    indexes_close(e);
    rows_close(e->rows);
    rows_close(e->system_rows);
    rows_close(e->kept_rows);
    free(e->turn);
    free(e->replies);
    free(e->run_queue);
    free(e->cause);
    free(e->shards);
    free(e->outbox);
    free(e);
}

static int entities_open(const struct lockstep_host *host, void **ret_machine)
{
    struct entities *e = malloc(sizeof *e);
    if (e == NULL) return LOCKSTEP_ENOMEM;
    memset(e, 0, offsetof(struct entities, reply));
    e->host = host;
    e->turn = turn_open(e);
    e->replies = replies_open();
    e->run_queue = calloc(1, sizeof *e->run_queue);
    e->cause = calloc(1, sizeof *e->cause);
    for (size_t at = 0; at < sizeof e->order_secret; at += sizeof(uint64_t))
        memcpy(e->order_secret + at, &(uint64_t){XXH3_64bits_withSeed(host->secret, LOCKSTEP_SECRET_BYTES, ~at)},
               sizeof(uint64_t));
    e->rows = rows_open(e->order_secret, NULL);
    e->system_rows = rows_open(host->secret, system_row_bucket);
    e->kept_rows = rows_open(host->secret, system_row_bucket);
    e->metadata.limits = (struct limits){.turns = TURNS_MAX, .messages = CAUSE_MESSAGES_DEFAULT};
    if (e->turn == NULL || e->replies == NULL || e->run_queue == NULL || e->cause == NULL || e->rows == NULL ||
        e->system_rows == NULL || e->kept_rows == NULL || !types_prepare(e, host->definition)) {
        entities_close(e);
        return LOCKSTEP_ENOMEM;
    }
    buffer_open(&e->run_queue->envelopes, INT32_MAX); /* Y5 sets the limits */
    buffer_open(&e->run_queue->records, INT32_MAX);
    *ret_machine = e;
    return 0;
}

/* Words for `lockstep ask` that begin an entity of the first type, such as "order/1 place cents=1". */
static void entities_example(const void *entities, char *ret, size_t capacity)
{
    enum { FIELDS_SHOWN = 5 };
    const struct lockstep_entities *definition = entities;
    const struct lockstep_rule *rule = definition->behaviours[0]->rules;
    while (rule->kind != 0 && (rule->kind != LOCKSTEP_MESSAGE || rule->access != LOCKSTEP_PUBLIC ||
                               (rule->phase != 0 && rule->phase != LOCKSTEP_ANY)))
        rule++;
    ret[0] = 0;
    if (rule->kind == 0) return;
    text_append(ret, capacity, "%s/1 %s", definition->behaviours[0]->type, rule->message->name);
    for (uint32_t i = 0; i < rule->message->field_count; i++) {
        const struct lockstep_field *field = &rule->message->fields[i];
        const char *value = field->kind == LOCKSTEP_STRUCT ? "{}"
                            : field->kind == LOCKSTEP_TEXT ? "a"
                            : field->kind == LOCKSTEP_BOOL ? "true"
                                                           : "1";
        if (field->is_required || (i < FIELDS_SHOWN && field->kind != LOCKSTEP_STRUCT))
            text_append(ret, capacity, " %s=%s", field->name, value);
    }
}

static void entities_shuffle(void *machine, uint64_t seed, bool delays)
{
    struct entities *e = machine;
    e->run_queue->mix_seed = seed;
    if (e->shards != NULL) e->shards->delays_all |= delays;
}

const struct lockstep_runtime entities_runtime = {
    .size = sizeof entities_runtime,
    .kind = RUNTIME_ENTITIES,
    .version = {"entities " LOCKSTEP_VERSION, .format = 5, .format_min = 5},
    .report = entities_report,
    .recall_key = entities_recall_key,
    .publish_shards = entities_publish_shards,
    .example = entities_example,
    .shuffle = entities_shuffle,
};

struct lockstep_machine entities_machine(const struct lockstep_entities *definition)
{
    return (struct lockstep_machine){
        .size = sizeof(struct lockstep_machine),
        .abi = LOCKSTEP_MACHINE_ABI,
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
        .definition = definition,
        .runtime = &entities_runtime,
    };
}

int lockstep_entities_load(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity)
{
    char mistake[WHY_BYTES];
    if (!entities_check(definition, mistake)) return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "%s", mistake);
    const struct lockstep_machine table = entities_machine(definition);
    memcpy(ret, &table, MIN(ret->size, sizeof table));
    return 0;
}
