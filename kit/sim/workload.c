/* SPDX-License-Identifier: Apache-2.0 */
/* workload.c - see workload.h.
 *
 * Some commands need a value that only the state machine knows, such as the id of a job. The workload therefore
 * remembers the last few such words from replies, and substitutes them into later lines. A remembered id may be
 * stale by then, which also exercises the rejections. */
#include "kit/sim/workload.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "base/text_reader.h"
#include "lockstep/errors.h"
#include "statemachine/records/json.h"
#include "statemachine/records/notation.h"

enum {
    WORKLOAD_LINE_BYTES = 65536,
    KEYS_AT_A_TIME = 4,
    TOLD_WORDS = 2,
    BYTES_MAX = 64, /* of a random payload */
};

struct lines {
    char **list;
    size_t count, capacity;
};

/* The kinds of words that clients take from the beginning of replies. The first kind that fits a reply counts. */
static const struct {
    const char *mark, *start;
    bool has_dash;
} told_kinds[] = {{"{job}", "", true}, {"{told}", "", false}, {"{bytes}", "{\"bytes\":", false}};
enum { TOLD_KINDS = sizeof told_kinds / sizeof told_kinds[0] };

struct workload {
    const struct sim_hooks *hooks; /* NULL = none */
    bool kv, is_managed, has_entities, has_transfers;
    struct lines commands, queries, transfers;
    struct call_line *calls; /* among the commands and the queries */
    char text[WORKLOAD_LINE_BYTES];
    char told[TOLD_KINDS][TOLD_WORDS][WORKLOAD_REPLY_BYTES_MAX + 1];
    unsigned told_counts[TOLD_KINDS];
    const char *only_line; /* NULL = none */
};

/* Beside the operations with histories, which kv_make() makes. */
static const char *const kv_commands[] = {"create n{1..99} {id}",
                                          "create n{1..99} {id}",
                                          "create n{1..99} {id}",
                                          "append n{1..99} {id}",
                                          "del n{1..99}",
                                          "count n{1..9}",
                                          "! .limits {\"quota\":{bytes}}",
                                          "! .limits {\"quota\":9999999}",
                                          "! .limits {\"quota\":9999999}",
                                          NULL};
static const char *const kv_queries[] = {"list \"\" after k{1..9} limit {1..9}", "list n values", "count n{1..9}",
                                         NULL};

static void lines_add(struct lines *lines, const char *text)
{
    if (lines->count == lines->capacity) {
        lines->capacity = lines->capacity == 0 ? 16 : 2 * lines->capacity;
        lines->list = realloc(lines->list, lines->capacity * sizeof *lines->list);
        lk_assert(lines->list != NULL);
    }

    lines->list[lines->count] = strdup(text);
    lk_assert(lines->list[lines->count] != NULL);
    lines->count++;
}

static void lines_add_all(struct lines *lines, const char *const *texts)
{
    while (*texts != NULL) lines_add(lines, *texts++);
}

static bool lines_read(struct lines *lines, const char *path, char *why, size_t why_capacity)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        snprintf(why, why_capacity, "%s: %s", path, strerror(errno));
        return false;
    }

    struct text_reader reader;
    text_reader_open(&reader, fd, false);
    for (const char *line; (line = text_reader_next(&reader)) != NULL;)
        if (!text_reader_is_blank(slice_of(line))) lines_add(lines, line);
    text_reader_close(&reader);
    close(fd);

    if (reader.why[0] == 0 && lines->count > 0) return true;
    snprintf(why, why_capacity, "%s: %s", path, reader.why[0] != 0 ? reader.why : "has no lines");
    return false;
}

static bool workload_read_calls(struct workload *workload, const struct lockstep_service *service, bool is_query,
                                char *why, size_t why_capacity)
{
    const struct lines *lines = is_query ? &workload->queries : &workload->commands;

    for (size_t i = 0; i < lines->count; i++)
        if (!call_lines_add(&workload->calls, service, lines->list[i], is_query, why, why_capacity)) return false;
    return true;
}

struct workload *workload_open(const struct lockstep_machine *table, const struct sim_hooks *hooks,
                               const char *commands_path, const char *queries_path, char *why, size_t why_capacity)
{
    struct workload *workload = calloc(1, sizeof *workload);
    const char *machine = table->name;
    lk_assert(workload != NULL);
    workload->hooks = hooks;
    workload->is_managed = runtime_of(table)->kind == RUNTIME_MANAGED;
    workload->has_entities = runtime_of(table)->kind == RUNTIME_ENTITIES;

    if (commands_path != NULL && !lines_read(&workload->commands, commands_path, why, why_capacity)) goto fail;
    if (queries_path != NULL && !lines_read(&workload->queries, queries_path, why, why_capacity)) goto fail;
    if (!workload_read_calls(workload, table->service, false, why, why_capacity)) goto fail;
    if (!workload_read_calls(workload, table->service, true, why, why_capacity)) goto fail;
    if (commands_path != NULL || queries_path != NULL) return workload;

    if (strcmp(machine, "kv") == 0) {
        workload->kv = true;
        lines_add_all(&workload->commands, kv_commands);
        lines_add_all(&workload->queries, kv_queries);
    } else if (strcmp(machine, "counter") == 0) {
        lines_add(&workload->commands, "add {1..1000}");
        lines_add(&workload->commands, "add -{1..1000}");
        lines_add(&workload->commands, "get");
        lines_add(&workload->queries, "get");
    } else if (hooks != NULL) {
        lines_add_all(&workload->commands, hooks->commands);
        lines_add_all(&workload->queries, hooks->queries);
        if (hooks->transfers != NULL) lines_add_all(&workload->transfers, hooks->transfers);
    }
    return workload;

fail:
    workload_close(workload);
    return NULL;
}

static void lines_close(struct lines *lines)
{
    for (size_t i = 0; i < lines->count; i++) free(lines->list[i]);
    free(lines->list);
}

void workload_close(struct workload *workload)
{
    if (workload == NULL) return;
    call_lines_close(workload->calls);
    lines_close(&workload->commands);
    lines_close(&workload->queries);
    lines_close(&workload->transfers);
    free(workload);
}

const struct sim_hooks *workload_hooks(const struct workload *workload)
{
    return workload->hooks;
}

bool workload_has_transfers(const struct workload *workload)
{
    return workload->has_transfers;
}

const struct call_line *workload_calls(const struct workload *workload)
{
    return workload->calls;
}

bool workload_is_kv(const struct workload *workload)
{
    return workload->kv;
}

bool workload_has_entities(const struct workload *workload)
{
    return workload->has_entities;
}

void workload_reset(struct workload *workload, bool has_transfers)
{
    workload->has_transfers = has_transfers && workload->transfers.count > 0;
    memset(workload->told, 0, sizeof workload->told);
    memset(workload->told_counts, 0, sizeof workload->told_counts);
    workload->only_line = NULL;
}

void workload_repeat(struct workload *workload, const char *line)
{
    workload->only_line = line;
}

static void payload_set(struct workload_operation *op, const void *bytes, size_t count)
{
    op->payload = malloc(count + 1);
    lk_assert(op->payload != NULL);
    if (count > 0) memcpy(op->payload, bytes, count);
    op->payload_bytes = (uint32_t)count;
}

void workload_translate(struct workload_operation *op, struct slice line)
{
    enum notation_use use = op->is_of_operator ? NOTATION_OPERATORS_COMMAND : NOTATION_COMMAND;
    if (op->query) use = NOTATION_QUERY;

    char why[WHY_BYTES];
    struct buffer request;
    buffer_open(&request, 2 * WORKLOAD_LINE_BYTES);
    op->kind = notation_read(line, use, &request, why);
    const struct slice payload = op->kind != KIND_PLAIN ? slice_of_buffer(&request) : line;
    payload_set(op, payload.data, payload.size);
    buffer_close(&request);
}

size_t workload_copy_reply(uint32_t kind, int32_t code, struct slice reply, char *ret, size_t capacity)
{
    struct buffer lines;
    buffer_open(&lines, INT32_MAX);
    if (command_is_method(kind)) {
        notation_write_reply(&lines, (enum pb_kind)kind, code, reply);
        reply = slice_of_buffer(&lines);
    }

    const size_t bytes = MIN(reply.size, capacity - 1);
    memcpy(ret, reply.data, bytes);
    ret[bytes] = 0;
    buffer_close(&lines);
    return bytes;
}

/* --- kv ------------------------------------------------------------------------------------------------------- */

/* A value that a recent put may have stored. Values are the numbers of operations. */
static int64_t kv_recent_value(struct random *r, uint32_t number)
{
    uint64_t back = random_below(r, 12);
    return back < number ? (int64_t)(number - back) : 0;
}

/* Make a put with a large value. These keys have no history; their purpose is to fill the ring and the snapshots. */
static void kv_large(struct workload *workload, struct random *r, const struct sim_plan *plan, uint32_t number,
                     struct workload_operation *op)
{
    enum { STATE_BYTES_MAX = 768 << 10 }; /* a simulated snapshot holds at most 1 MiB */
    size_t capacity = plan->command_bytes_max < sizeof workload->text ? plan->command_bytes_max : sizeof workload->text;
    uint64_t key = random_below(r, plan->has_large_state ? 32 : 4) % (STATE_BYTES_MAX / capacity);
    int used = snprintf(workload->text, sizeof workload->text, "put large%" PRIu64 " %" PRIu32, key, number);

    size_t bytes = (size_t)random_between(r, (uint64_t)used, capacity - 1);
    memset(workload->text + used, '.', bytes - (size_t)used);
    for (size_t i = (size_t)used; plan->has_large_state && i < bytes; i++)
        workload->text[i] = (char)('a' + random_u64(r) % 26);
    payload_set(op, workload->text, bytes);
}

/* Consecutive operations put all keys of the sustained phase, in a scattered order. */
static void kv_bulk(struct workload *workload, const struct sim_plan *plan, uint32_t number,
                    struct workload_operation *op)
{
    const uint64_t prime = 2654435761;
    const uint64_t key = number * prime % plan->sustained.keys;
    const size_t used =
        (size_t)snprintf(workload->text, sizeof workload->text, "put bulk%" PRIu64 " %" PRIu32, key, number);

    memset(workload->text + used, '.', plan->sustained.value_bytes);
    payload_set(op, workload->text, used + plan->sustained.value_bytes);
}

/* Make an operation for kv, and describe the operation for the linearizability check. Few keys are in use at a time,
 * so that clients conflict, and the keys change regularly, so that each history stays short enough to search. */
static void kv_make(struct workload *workload, struct random *r, const struct sim_plan *plan, uint32_t number,
                    struct workload_operation *op)
{
    if (!op->query && random_chance(r, plan->large_per_1000, 1000)) {
        kv_large(workload, r, plan, number, op);
        return;
    }

    struct linearizable_operation *seen = &op->seen;
    op->key = number / WORKLOAD_WINDOW * KEYS_AT_A_TIME + random_below(r, KEYS_AT_A_TIME);
    op->has_history = !op->query || op->consistency != NODE_LOCAL; /* a LOCAL read may be arbitrarily stale */
    uint64_t pick = op->query ? 0 : random_below(r, 100);
    seen->a = (int64_t)number + 1;

    int used = 0;
    char *text = workload->text;
    size_t capacity = sizeof workload->text;
    if (pick < 10) {
        seen->kind = LINEARIZABLE_GET;
        used = snprintf(text, capacity, "get k%" PRIu64, op->key);
    } else if (pick < 40) {
        seen->kind = LINEARIZABLE_PUT;
        used = snprintf(text, capacity, "put k%" PRIu64 " %" PRId64, op->key, seen->a);
    } else if (pick < 65) {
        seen->kind = LINEARIZABLE_CAS;
        seen->a = kv_recent_value(r, number);
        seen->b = (int64_t)number + 1;
        used = snprintf(text, capacity, "cas k%" PRIu64 " %" PRId64 " %" PRId64, op->key, seen->a, seen->b);
    } else if (pick < 92) {
        seen->kind = LINEARIZABLE_ADD;
        seen->a = (int64_t)random_between(r, 1, 9);
        used = snprintf(text, capacity, "incr k%" PRIu64 " %" PRId64, op->key, seen->a);
    } else {
        seen->kind = LINEARIZABLE_DEL;
        used = snprintf(text, capacity, "del k%" PRIu64, op->key);
    }

    payload_set(op, text, (size_t)used);
}

static void told_remember(struct workload *workload, const char *reply)
{
    for (unsigned i = 0; i < TOLD_KINDS; i++) {
        if (strncmp(reply, told_kinds[i].start, strlen(told_kinds[i].start)) != 0) continue;

        const char *word = reply + strlen(told_kinds[i].start);
        size_t digits = strspn(word, "0123456789");
        if (digits == 0 || (word[digits] == '-') != told_kinds[i].has_dash) continue;
        sscanf(word, "%[^, \t\n]", workload->told[i][workload->told_counts[i]++ % TOLD_WORDS]);
        return;
    }
}

void workload_understand(struct workload *workload, struct workload_operation *op, int32_t code, const uint8_t *reply,
                         uint32_t reply_bytes)
{
    char text[WORKLOAD_REPLY_BYTES_MAX + 1];
    memcpy(text, reply, reply_bytes);
    text[reply_bytes] = 0;

    told_remember(workload, text);
    if (code == LOCKSTEP_OVER_QUOTA) op->has_history = false; /* the command had no effect */
    if (!workload->kv || !op->has_history) return;
    op->seen.done = code == 0;
    op->seen.result = code == 0 ? strtoll(text, NULL, 10) : 0;
}

/* --- lines and bytes ------------------------------------------------------------------------------------------ */

/* Expand the placeholders of a line into workload->text. Returns the length. */
static size_t line_fill(struct workload *workload, struct random *r, const char *line, uint32_t number)
{
    /* Reserve space for the longest expansion, so that the loop needs only one bounds check. */
    size_t used = 0, capacity = sizeof workload->text - sizeof workload->told[0][0];
    uint64_t told = random_below(r, TOLD_WORDS);
    while (*line != 0 && used < capacity) {
        long long first, last;
        int consumed = 0;
        unsigned kind = 0;
        while (kind < TOLD_KINDS && strncmp(line, told_kinds[kind].mark, strlen(told_kinds[kind].mark)) != 0) kind++;

        if (strncmp(line, "{id}", 4) == 0) {
            used += (size_t)snprintf(workload->text + used, 32, "%" PRIu32, number);
            line += 4;
        } else if (kind < TOLD_KINDS) {
            used = (size_t)(stpcpy(workload->text + used, workload->told[kind][told]) - workload->text);
            line += strlen(told_kinds[kind].mark);
        } else if (*line == '{' && sscanf(line, "{%lld..%lld}%n", &first, &last, &consumed) == 2 && consumed > 0 &&
                   first <= last) {
            uint64_t step = random_between(r, 0, (uint64_t)last - (uint64_t)first);
            used += (size_t)snprintf(workload->text + used, 32, "%lld", first + (long long)step);
            line += consumed;
        } else {
            workload->text[used++] = *line++;
        }
    }
    return used;
}

/* Decode a line such as "% 01 ff" into workload->text. Returns false if the line has another form. */
static bool line_decode_hex(struct workload *workload, const char *line, size_t *ret_bytes)
{
    if (*line++ != '%') return false;

    for (*ret_bytes = 0; *ret_bytes < sizeof workload->text; line += 2) {
        line += strspn(line, " \t");
        if (*line == 0) return true;
        if (!text_parse_hex(line, 2, (uint8_t *)&workload->text[(*ret_bytes)++])) return false;
    }
    return false;
}

static void workload_make_call(const struct call_line *call, struct workload_operation *op)
{
    struct buffer payload;
    buffer_open(&payload, INT32_MAX);
    call_line_write(call, op->query, &payload);

    op->kind = KIND_CALL;
    op->call = call;
    op->client = call->client[0] != 0 ? call->client : NULL;
    payload_set(op, buffer_bytes(&payload), buffer_count(&payload));
    buffer_close(&payload);
}

/* Make an operation from a random line, or from random bytes if there are no lines. */
static void workload_make_from_lines(struct workload *workload, struct random *r, const struct lines *lines,
                                     uint32_t number, struct workload_operation *op)
{
    const char *line = workload->only_line;
    size_t bytes;
    if (line == NULL && lines->count > 0) line = lines->list[random_below(r, lines->count)];

    const struct call_line *call = call_lines_find(workload->calls, line);
    if (call != NULL) {
        workload_make_call(call, op);
        return;
    }

    if (line != NULL && line_decode_hex(workload, line, &bytes)) {
        payload_set(op, workload->text, bytes);
        return;
    }

    if (line != NULL) {
        op->is_of_operator = line[0] == '!' && (line[1] == ' ' || line[1] == '\t');
        bytes = line_fill(workload, r, op->is_of_operator ? line + 2 : line, number);
    } else {
        bytes = (size_t)random_below(r, BYTES_MAX + 1);
        random_fill(r, workload->text, bytes);
    }

    if (line != NULL && (workload->has_entities || op->is_of_operator || (workload->is_managed && line[0] == '.')))
        workload_translate(op, slice_of_bytes(workload->text, bytes));
    else
        payload_set(op, workload->text, bytes);
}

static void workload_choose_consistency(struct random *r, struct workload_operation *op)
{
    uint64_t pick = random_below(r, 5);
    static const enum node_consistency levels[] = {NODE_LINEARIZABLE, NODE_LINEARIZABLE, NODE_FOLLOWER,
                                                   NODE_BOUNDED_STALE, NODE_LOCAL};
    op->consistency = levels[pick];
    if (op->consistency == NODE_BOUNDED_STALE) op->max_staleness_ns = SIM_MS << random_below(r, 14);

    op->has_min_index = random_chance(r, 1, 2);
    if (op->has_min_index && random_chance(r, 1, 8)) op->entries_ahead = (uint32_t)random_below(r, 4);
}

void workload_make(struct workload *workload, struct random *r, const struct sim_plan *plan, uint32_t number,
                   struct workload_operation *op)
{
    op->query = random_chance(r, plan->query_per_1000, 1000) && workload->only_line == NULL;
    if (!workload->kv && op->query && workload->queries.count == 0 && workload->commands.count > 0) op->query = false;
    if (op->query) workload_choose_consistency(r, op);

    bool is_for_transfers =
        workload->has_transfers && !op->query && workload->only_line == NULL && random_chance(r, 1, 3);
    if (plan->loads_in_bulk)
        kv_bulk(workload, plan, number, op);
    else if (workload->kv && !random_chance(r, 1, 8))
        kv_make(workload, r, plan, number, op);
    else if (is_for_transfers)
        workload_make_from_lines(workload, r, &workload->transfers, number, op);
    else
        workload_make_from_lines(workload, r, op->query ? &workload->queries : &workload->commands, number, op);
    op->is_transfer = is_for_transfers && op->kind == KIND_ASK;
}
