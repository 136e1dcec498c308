/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/direct.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "statemachine/map/map.h"
#include "statemachine/records/json.h"
#include "statemachine/runtime.h"

static const struct lockstep_command *take(struct lockstep_batch *batch)
{
    struct direct *direct = (struct direct *)(void *)((uint8_t *)batch - offsetof(struct direct, batch));
    if (direct->taken++ > 0) return NULL;
    return &direct->command;
}

static void answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code, const void *bytes,
                   size_t count)
{
    struct direct *direct = (struct direct *)(void *)((uint8_t *)replies - offsetof(struct direct, replies));
    lk_assert(direct->answered++ == 0);
    lk_assert(count <= LOCKSTEP_REPLY_BYTES_MAX);
    lk_assert(outcome != LOCKSTEP_OK || code == 0);
    lk_assert(outcome != LOCKSTEP_REJECT || code > 0);
    direct->outcome = outcome;
    direct->code = code;
    direct->reply_bytes = count;
    if (count > 0) memcpy(direct->reply, bytes, count);
    direct->reply[count] = 0;
}

static void direct_metric(void *context, const char *name, const char *type, uint64_t value)
{
    (void)context, (void)name, (void)type, (void)value;
}

static void log_line(void *context, const char *line)
{
    static _Atomic uint64_t count; /* a fuzzer causes lines without end */
    (void)context;
    if (count++ < 100) fprintf(stderr, "machine: %s\n", line);
}

static void direct_progress(void *context)
{
    ((struct direct *)context)->progress++;
}

static uint64_t direct_cluster_id(void *context)
{
    return ((struct direct *)context)->cluster_id;
}

static uint64_t direct_key_retention_ns(void *context)
{
    return ((struct direct *)context)->key_retention_ns;
}

static int direct_is_substitute(void *context)
{
    return ((struct direct *)context)->is_substitute;
}

static void direct_limit_cpu(void *context, uint32_t ms)
{
    struct direct *direct = context;
    direct->cpu_restarts++;
    direct->cpu_limit_ms = ms;
}

static void direct_report_budget(void *context, uint64_t used, uint64_t budget)
{
    lk_assert(used > budget / 2);
    ((struct direct *)context)->budget_used = used;
}

void direct_open(struct direct *direct, const struct lockstep_machine *table)
{
    memset(direct, 0, offsetof(struct direct, reply) + 1);
    direct->table = table;
    direct->term = 1;
    static const uint8_t secret[LOCKSTEP_SECRET_BYTES] = "the same in every test";
    direct->host = (struct lockstep_host){.size = sizeof direct->host,
                                          .abi = LOCKSTEP_MACHINE_ABI,
                                          .context = direct,
                                          .log = log_line,
                                          .metric = direct_metric,
                                          .progress = direct_progress,
                                          .cluster_id = direct_cluster_id,
                                          .definition = table->definition,
                                          .first_quota_bytes = LOCKSTEP_QUOTA_BYTES_DEFAULT,
                                          .secret = secret,
                                          .key_retention_ns = direct_key_retention_ns,
                                          .is_substitute = direct_is_substitute,
                                          .limit_cpu = direct_limit_cpu,
                                          .report_budget = direct_report_budget};
    direct->batch = (struct lockstep_batch){.size = sizeof direct->batch, .next = take};
    direct->replies = (struct lockstep_replies){.size = sizeof direct->replies, .answer = answer};
    if (runtime_of(table)->uses_map) {
        lk_assert(map_open(&(struct map_env){.host = &direct->host}, &direct->map) == 0);
        direct->host.map = map_interface(direct->map);
    }
    int rc = table->open(&direct->host, &direct->machine);
    lk_assert(rc == 0);
}

void direct_close(struct direct *direct)
{
    direct->table->close(direct->machine);
    map_close(direct->map);
}

/* Copy the bytes to an odd address at the very end of a new buffer. The caller frees *ret_buffer. */
static uint8_t *odd_copy(const void *bytes, size_t count, void **ret_buffer)
{
    uint8_t *buffer = malloc(count + 1);
    lk_assert(buffer != NULL);
    if (count > 0) memcpy(buffer + 1, bytes, count);
    *ret_buffer = buffer;
    return buffer + 1;
}

static void begin(struct direct *direct)
{
    direct->taken = direct->answered = 0;
    direct->outcome = LOCKSTEP_OK;
    direct->code = 0;
    direct->reply_bytes = 0;
    direct->reply[0] = 0;
}

static uint64_t direct_session(const struct direct *direct)
{
    if (direct->key == 0) return 0;

    /* As in a node, the id depends on the name. A first letter is enough here. */
    const uint64_t name = direct->client != NULL ? (uint8_t)direct->client[0] : 0;
    return UINT64_C(1) << 63 | (direct->is_key_brief ? LOCKSTEP_KEY_IS_BRIEF : 0) | name;
}

static const uint8_t *direct_shared_key(struct direct *direct)
{
    if (direct->key == 0 || !direct->is_key_shared || direct->client == NULL) return NULL;

    direct->shared_key[0] = UINT64_C(1) << 63;
    direct->shared_key[1] = direct->key;
    return (const uint8_t *)direct->shared_key;
}

static void apply_kind(struct direct *direct, uint32_t kind, const void *payload, size_t bytes)
{
    void *buffer;
    begin(direct);
    direct->position++;
    direct->command = (struct lockstep_command){
        .size = sizeof direct->command,
        .kind = kind,
        .index = direct->position,
        .position = direct->position,
        .term = direct->term,
        .cluster_id = direct->cluster_id,
        .method = direct->method,
        .session = direct_session(direct),
        .seq = direct->key,
        .shared_key = direct_shared_key(direct),
        .client = direct->client != NULL ? direct->client : "",
        .time_ns = direct->time_ns != 0 ? direct->time_ns : direct->position * 1000,
        .resumed_ns = direct->resumed_ns,
        .payload = odd_copy(payload, bytes, &buffer),
        .payload_bytes = bytes,
    };
    int rc = direct->table->apply(direct->machine, &direct->batch, &direct->replies);
    free(buffer);
    lk_assert(rc == 0);
    lk_assert(direct->taken == 2); /* the machine called next() until NULL */
}

void direct_tick(struct direct *direct, enum lockstep_kind kind)
{
    apply_kind(direct, kind, "", 0);
}

void direct_apply(struct direct *direct, const void *payload, size_t bytes)
{
    apply_kind(direct, LOCKSTEP_FROM_CLIENT, payload, bytes);
    lk_assert(direct->answered == 1);
}

void direct_call(struct direct *direct, const void *request, size_t bytes)
{
    apply_kind(direct, LOCKSTEP_CALL, request, bytes);
    lk_assert(direct->answered == 1);
}

static void direct_query_kind(struct direct *direct, enum pb_kind kind, const void *query, size_t bytes)
{
    void *buffer;
    begin(direct);
    uint8_t *copy = odd_copy(query, bytes, &buffer);
    direct->replies.client = direct->client != NULL ? direct->client : "";
    int rc = kind == KIND_PLAIN
                 ? direct->table->query(direct->machine, copy, bytes, &direct->replies)
                 : runtime_of(direct->table)->answer(direct->machine, kind, copy, bytes, &direct->replies);
    direct->replies.client = NULL;
    free(buffer);
    lk_assert(rc == 0);
    lk_assert(direct->answered == 1);
}

void direct_query(struct direct *direct, const void *query, size_t bytes)
{
    direct_query_kind(direct, KIND_PLAIN, query, bytes);
}

struct lockstep_hash direct_hash(struct direct *direct)
{
    return direct->table->hash(direct->machine);
}

static void direct_set_reply(struct direct *direct, int32_t code, struct slice reply)
{
    lk_assert(reply.size < sizeof direct->reply);
    direct->outcome = code == 0 ? LOCKSTEP_OK : LOCKSTEP_REJECT;
    direct->code = code;
    direct->reply_bytes = reply.size;
    *(char *)mempcpy(direct->reply, reply.data, reply.size) = 0;
}

int32_t direct_request(struct direct *direct, enum pb_kind kind, struct slice request)
{
    char dated[1024];
    if (kind == KIND_ASK && direct->key_date_ms != 0) {
        lk_assert(request.size < sizeof dated / 2);
        char *end = mempcpy(dated, request.data, request.size);
        request = slice_between(dated, pb_write(end, &(struct pb_ask_request){.key_date_ms = direct->key_date_ms}));
    }

    const struct lockstep_runtime *runtime = runtime_of(direct->table);
    const struct lockstep_command command = {.size = sizeof command,
                                             .kind = kind,
                                             .shared_key = direct_shared_key(direct),
                                             .session = direct_session(direct),
                                             .seq = direct->key,
                                             .client = direct->client != NULL ? direct->client : "",
                                             .time_ns = direct->time_ns,
                                             .payload = (const uint8_t *)request.data,
                                             .payload_bytes = request.size};
    const bool is_query = pb_method_of(kind) != NULL && pb_method_of(kind)->is_query;
    const bool recalls = !is_query && direct->key != 0 && runtime->recall_key != NULL;
    struct runtime_answer first = {0};
    direct->recalled = recalls ? runtime->recall_key(direct->machine, &command, &first) : RUNTIME_KEY_NOT_KEPT;

    if (is_query) {
        direct_query_kind(direct, kind, request.data, request.size);
    } else if (direct->recalled == RUNTIME_KEY_REPEATED) {
        direct_set_reply(direct, first.code, slice_of_bytes(first.reply.bytes, first.reply.count));
    } else if (direct->recalled == RUNTIME_KEY_OF_OTHER_CLIENT) {
        direct_set_reply(direct, first.code, slice_of(""));
    } else if (direct->recalled == RUNTIME_KEY_SHARE_USED || direct->recalled == RUNTIME_KEY_TOO_OLD) {
        direct_set_reply(direct, 0, slice_of(""));
    } else {
        apply_kind(direct, kind, request.data, request.size);
        lk_assert(direct->answered == 1);
    }
    return direct->code;
}

int32_t direct_method(struct direct *direct, enum pb_kind kind, const void *request)
{
    struct buffer bytes;
    buffer_open(&bytes, INT32_MAX);
    lk_assert(pb_append_as(pb_method_of(kind)->request, &bytes, request));
    (void)direct_request(direct, kind, slice_of_buffer(&bytes));
    buffer_close(&bytes);
    return direct->code;
}

struct slice direct_reply(const struct direct *direct)
{
    return slice_of_bytes(direct->reply, direct->reply_bytes);
}

int32_t direct_line(struct direct *direct, enum notation_use use, struct slice line)
{
    char why[WHY_BYTES] = "";
    struct buffer bytes;
    buffer_open(&bytes, INT32_MAX);
    const enum pb_kind kind = notation_read(line, use, &bytes, why);
    if (kind == KIND_PLAIN) {
        direct_set_reply(direct, LOCKSTEP_MALFORMED, slice_of(why));
    } else if (direct_request(direct, kind, slice_of_buffer(&bytes)) == 0 || direct->outcome == LOCKSTEP_REJECT) {
        buffer_clear(&bytes);
        notation_write_reply(&bytes, kind, direct->code, direct_reply(direct));
        direct_set_reply(direct, direct->code, slice_of_buffer(&bytes));
    }
    buffer_close(&bytes);
    return direct->code;
}

int32_t direct_say(struct direct *direct, const char *command)
{
    if (runtime_of(direct->table)->kind == RUNTIME_ENTITIES)
        return direct_line(direct, NOTATION_COMMAND, slice_of(command));
    direct_apply(direct, command, strlen(command));
    return direct->code;
}

int32_t direct_ask(struct direct *direct, const char *query)
{
    if (runtime_of(direct->table)->kind == RUNTIME_ENTITIES)
        return direct_line(direct, NOTATION_QUERY, slice_of(query));
    direct_query(direct, query, strlen(query));
    return direct->code;
}

int32_t direct_operate(struct direct *direct, const char *command)
{
    return direct_line(direct, NOTATION_OPERATORS_COMMAND, slice_of(command));
}

struct sink {
    struct lockstep_writer interface; /* first */
    uint8_t *bytes;
    size_t count, capacity;
};

static int sink_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct sink *sink = (struct sink *)(void *)writer;
    if (sink->count + count > sink->capacity) {
        sink->capacity = 2 * (sink->count + count);
        sink->bytes = realloc(sink->bytes, sink->capacity);
        lk_assert(sink->bytes != NULL);
    }
    memcpy(sink->bytes + sink->count, bytes, count);
    sink->count += count;
    return 0;
}

static int direct_write_map(struct direct *direct, struct lockstep_writer *writer)
{
    struct sink records = {.interface = {.size = sizeof records.interface, .write = sink_write}};
    int rc = map_write(direct->map, &records.interface);

    const struct direct_map_head head = {DIRECT_MAP_MAGIC, records.count, map_frozen_sums(direct->map)->totals};
    if (rc == 0) rc = writer->write(writer, &head, sizeof head);
    if (rc == 0 && records.count > 0) rc = writer->write(writer, records.bytes, records.count);
    free(records.bytes);
    return rc;
}

void *direct_freeze(struct direct *direct)
{
    void *frozen = NULL;
    int rc = direct->table->snapshot_begin != NULL ? direct->table->snapshot_begin(direct->machine, &frozen) : 0;
    if (rc == 0 && direct->map != NULL) rc = map_freeze(direct->map, false);
    lk_assert(rc == 0);
    return frozen;
}

int direct_write(struct direct *direct, void *frozen, struct lockstep_writer *writer)
{
    const int rc = direct->map != NULL ? direct_write_map(direct, writer) : 0;
    return rc != 0 ? rc : direct->table->snapshot_write(direct->machine, frozen, writer);
}

void direct_thaw(struct direct *direct, void *frozen)
{
    if (direct->table->snapshot_end != NULL) direct->table->snapshot_end(direct->machine, frozen);
    if (direct->map != NULL) map_thaw(direct->map);
}

uint8_t *direct_frozen_bytes(struct direct *direct, void *frozen, size_t *ret_bytes)
{
    struct sink sink = {.interface = {.size = sizeof sink.interface, .write = sink_write}};
    int rc = direct_write(direct, frozen, &sink.interface);
    lk_assert(rc == 0);
    direct_thaw(direct, frozen);
    *ret_bytes = sink.count;
    return sink.bytes;
}

uint8_t *direct_snapshot(struct direct *direct, size_t *ret_bytes)
{
    return direct_frozen_bytes(direct, direct_freeze(direct), ret_bytes);
}

uint8_t *direct_machine_bytes(uint8_t *snapshot)
{
    struct direct_map_head head;
    memcpy(&head, snapshot, sizeof head);
    return snapshot + sizeof head + head.records_bytes;
}

struct source {
    struct lockstep_reader interface; /* first */
    const uint8_t *at;
    size_t left, chunk;
    struct direct *direct;
};

static int source_read(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count)
{
    struct source *source = (struct source *)(void *)reader;
    size_t count = capacity < source->left ? capacity : source->left;
    if (count > source->chunk) count = source->chunk;
    memcpy(to, source->at, count);
    source->at += count;
    source->left -= count;
    *ret_count = count;
    return 0;
}

static void source_explain(struct lockstep_reader *reader, const char *why)
{
    strcpy((char *)((struct source *)(void *)reader)->direct->reply, why);
}

static void source_warn(struct lockstep_reader *reader, const char *text, int needs_confirmation)
{
    (void)needs_confirmation;
    strcpy(((struct source *)(void *)reader)->direct->warning, text);
}

static int direct_read_map(struct direct *direct, struct source *source)
{
    struct direct_map_head head;
    const int rc = map_clear(direct->map);
    if (rc != 0 || source->left < sizeof head || memcmp(source->at, DIRECT_MAP_MAGIC, sizeof head.magic) != 0)
        return rc;

    memcpy(&head, source->at, sizeof head);
    if (head.records_bytes > source->left - sizeof head) return LOCKSTEP_ECORRUPT;

    struct source records = *source;
    records.at += sizeof head;
    records.left = head.records_bytes;
    source->at += sizeof head + head.records_bytes;
    source->left -= sizeof head + head.records_bytes;
    return map_read(direct->map, &records.interface, &head.totals);
}

int direct_restore(struct direct *direct, const uint8_t *bytes, size_t count, size_t chunk)
{
    struct source source = {
        .interface = {.size = sizeof source.interface,
                      .read = source_read,
                      .version = direct->written_by != NULL ? direct->written_by : direct->table->version,
                      .explain = source_explain,
                      .checks_pending_work = direct->checks_work,
                      .warn = direct->checks_work ? source_warn : NULL,
                      .is_restart = direct->is_restart},
        .direct = direct,
        .at = bytes,
        .left = count,
        .chunk = chunk};
    const int rc = direct->map != NULL ? direct_read_map(direct, &source) : 0;
    return rc != 0 ? rc : direct->table->restore(direct->machine, &source.interface);
}
