/* SPDX-License-Identifier: Apache-2.0 */
/* play.c - runs the steps of a transcript; see zoo.h. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "statemachine/records/json.h"
#include "extensions/entities/tests/unit/runtime/zoo.h"

static struct direct machines[2], *machine, *twin;
static struct lockstep_machine tables[ZOO_VERSIONS];
static FILE *output;
static uint64_t events;
static bool shows_events;

static void print_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                        size_t count)
{
    (void)replies;
    events++;
    if (!shows_events) return;
    struct buffer text;
    buffer_open(&text, INT32_MAX);
    notation_write_event(&text, slice_of_bytes(name, name_bytes), slice_of_bytes(bytes, count));
    fprintf(output, "  event %.*s:%s%.*s\n", (int)name_bytes, (const char *)name, count > 0 ? " " : "",
            SLICE_WHOLE(slice_of_buffer(&text)));
    buffer_close(&text);
}

static void print_reply(void)
{
    char *rest = (char *)machine->reply;
    if (machine->code != 0) fprintf(output, "  %d:", machine->code);
    for (const char *line; (line = strtok_r(NULL, "\n", &rest)) != NULL;)
        fprintf(output, "%s%s\n", machine->code != 0 ? " " : "  ", line);
}

/* Y37: restored indexes equal those that the turns have kept. */
static void check_twin_indexes(void)
{
    static const char *const queries[] = {".usage", ".list box", ".list box {\"phase\":\"open\"}",
                                          ".list box {\"by\":\"tiny\"}", ".list box {\"by\":\"text\"}"};
    for (size_t i = 0; i < sizeof queries / sizeof queries[0]; i++) {
        lk_assert(direct_ask(machine, queries[i]) == direct_ask(twin, queries[i]));
        lk_assert(strcmp((const char *)machine->reply, (const char *)twin->reply) == 0);
    }
}

/* Restore the machine's state into the twin, as this version. */
static bool twin_restore(const struct lockstep_machine *table)
{
    size_t count, twin_count;
    uint8_t *bytes = direct_snapshot(machine, &count);
    direct_open(twin, table);
    bool is_restored = direct_restore(twin, bytes, count, 1000) == 0;
    if (table == machine->table) {
        lk_assert(is_restored);
        uint8_t *twin_bytes = direct_snapshot(twin, &twin_count);
        lk_assert(twin_count == count && memcmp(twin_bytes, bytes, count) == 0);
        lk_assert(direct_hash(twin).low == direct_hash(machine).low);
        check_twin_indexes();
        free(twin_bytes);
    }
    free(bytes);
    return is_restored;
}

static void step_upgrade(uint64_t version)
{
    if (twin_restore(&tables[version % ZOO_VERSIONS])) {
        struct direct *old = machine;
        machine = twin;
        twin = old;
        machine->position = old->position;
        machine->time_ns = old->time_ns;
        machine->resumed_ns = old->resumed_ns;
    } else {
        fprintf(output, "  refused: %s\n", twin->reply);
    }
    direct_close(twin);
}

static void step_tick(enum lockstep_kind kind, uint64_t seconds)
{
    machine->time_ns += LOCKSTEP_SECONDS(seconds);
    events = 0;
    direct_tick(machine, kind);
    uint64_t due_ns = machine->table->due_ns(machine->machine);
    lk_assert(due_ns > machine->time_ns);
    fprintf(output, "  at %" PRIu64 " s: events=%" PRIu64 " next=", machine->time_ns / LOCKSTEP_SECONDS(1), events);
    if (due_ns == UINT64_MAX || due_ns == machine->time_ns + 1)
        fputs(due_ns == UINT64_MAX ? "never\n" : "now\n", output);
    else
        fprintf(output, "%" PRIu64 "\n", due_ns / LOCKSTEP_SECONDS(1));
}

static void step_resume(uint64_t time_ns)
{
    machine->time_ns = machine->resumed_ns = time_ns;
    step_tick(LOCKSTEP_TICK, 0);
}

/* Take jobs, and let their leases end. */
static void step_neglect(uint64_t times, uint64_t jobs)
{
    char take[80];
    snprintf(take, sizeof take, ".take keepers {\"count\":%" PRIu64 ",\"lease_ms\":1000}", jobs % 100000);
    for (uint64_t i = 0; i < times && i < 20; i++) {
        lk_assert(direct_say(machine, take) == 0);
        machine->time_ns += LOCKSTEP_SECONDS(1);
        direct_tick(machine, LOCKSTEP_TICK);
    }
}

/* The items on all pages of a list, each copy of a dead letter as one. page  the member of the request */
static uint64_t count_listed(enum pb_kind kind, const void *request, uint64_t *page)
{
    const struct pb_type *type = pb_method_of(kind)->response;
    union pb_any response, item;
    uint64_t count = 0;
    do {
        lk_assert(direct_method(machine, kind, request) == 0);
        lk_assert(pb_read_as(type, direct_reply(machine), &response));
        for (struct pb_list *list = (void *)&response; pb_next_as(type->fields[0].message, list, &item);)
            count += kind == KIND_LIST_DEAD_LETTERS ? item.dead_letter.copies : 1;
        *page = pb_number(&type->fields[1], &response);
    } while (*page != 0);
    return count;
}

static uint64_t count_jobs(const char *queue, bool failed)
{
    struct pb_list_jobs_request request = {.queue = slice_of(queue), .failed = failed};
    return count_listed(KIND_LIST_JOBS, &request, &request.page);
}

/* Y27: the lists show all work that is not settled. The zoo has the queue `keepers`, and the seats have `printer`. */
static void check_conservation(void)
{
    struct pb_usage usage;
    struct pb_page_request request = {0};
    lk_assert(direct_request(machine, KIND_GET_USAGE, slice_of("")) == 0);
    lk_assert(pb_read(direct_reply(machine), &usage));
    lk_assert(usage.caused - usage.settled ==
              usage.jobs + usage.failed_jobs + usage.dead_letters + usage.waiting_messages);
    lk_assert(count_jobs("keepers", false) + count_jobs("printer", false) == usage.jobs);
    lk_assert(count_jobs("keepers", true) == usage.failed_jobs);
    lk_assert(count_listed(KIND_LIST_DEAD_LETTERS, &request, &request.page) == usage.dead_letters);
    lk_assert(count_listed(KIND_LIST_WAITING, &request, &request.page) == usage.waiting_messages);
}

/* A worker answers this job with more bytes than any dead letter holds. */
static void step_ramble(const char *id, size_t bytes)
{
    static char text[100000];
    memset(text, 'x', sizeof text);
    text[sprintf(text, ".done %.*s", (int)(bytes < 40 ? bytes : 40), id)] = ' ';
    (void)direct_line(machine, NOTATION_COMMAND, (struct slice){text, sizeof text});
    print_reply();
}

/* F18: a query that is limited to a type shows no line about another type. The replies of handlers begin with a phase, and
 * name no type. */
static void check_target(struct slice query)
{
    struct buffer request;
    buffer_open(&request, INT32_MAX);
    const enum pb_kind kind = notation_read(query, NOTATION_QUERY, &request, (char[WHY_BYTES]){0});
    const struct target target = target_of_request(kind, slice_of_buffer(&request));
    const bool is_limited = (target.kind == TARGET_TYPE || kind == KIND_SHOW) && machine->code == 0;
    const size_t length = target.name.size;
    for (const char *line = is_limited ? (const char *)machine->reply : ""; *line != 0 && *line != '{';
         line += strcspn(line, "\n"), line += *line != 0)
        lk_assert(strncmp(line, target.name.data, length) == 0 && (line[length] == '/' || line[length] == ' '));
    buffer_close(&request);
}

/* A refusal changes nothing, unless supervision follows, the refusal is a deferred reply, or it is kept for a key. */
static bool is_without_effect(void)
{
    return machine->code != 0 && machine->code != LOCKSTEP_FAULTED && machine->code != ZOO_DEFERRED_CODE &&
           machine->code != LOCKSTEP_PENDING && machine->code != LOCKSTEP_ENDED && machine->key == 0;
}

static void step_as(const char *text)
{
    static char client[24];
    machine->client = sscanf(text, "as %23s", client) == 1 ? client : NULL;
}

static void print_reply_or_key(void)
{
    const char *verdict = NULL;
    if (machine->recalled == RUNTIME_KEY_SHARE_NEAR) verdict = "half of the share is used";
    if (machine->recalled == RUNTIME_KEY_SHARE_USED) verdict = "the share is used";
    if (machine->recalled == RUNTIME_KEY_TOO_OLD) verdict = "the key is too old";
    if (machine->recalled == RUNTIME_KEY_OF_OTHER_CLIENT && machine->code == 0) verdict = "applied for another client";

    if (verdict == NULL)
        print_reply();
    else if (output != NULL)
        fprintf(output, "  %s\n", verdict);
}

static void step(const char *line, size_t bytes)
{
    char text[24] = "", verb[sizeof text] = "";
    uint64_t number = 0, second = 0, before = direct_hash(machine).low;
    memcpy(text, line, bytes < sizeof text ? bytes : sizeof text - 1);
    (void)sscanf(text, "%s %5" SCNu64 " %5" SCNu64, verb, &number, &second);
    number %= 100000;
    machine->replies.event = print_event;
    if (bytes >= 2 && (line[0] == '>' || line[0] == '!' || line[0] == '?')) {
        const struct slice request = {line + 2, bytes - 2};
        (void)direct_line(machine,
                          line[0] == '?'   ? NOTATION_QUERY
                          : line[0] == '!' ? NOTATION_OPERATORS_COMMAND
                                           : NOTATION_COMMAND,
                          request);
        if (line[0] == '?' || is_without_effect()) lk_assert(direct_hash(machine).low == before);
        if (line[0] == '?') check_target(request);
        print_reply_or_key();
    }
    if (strcmp(verb, "as") == 0) step_as(text);
    if (strcmp(verb, "key") == 0) machine->key = number;
    if (strcmp(verb, "brief") == 0) machine->is_key_brief = number != 0;
    if (strcmp(verb, "shared") == 0) machine->is_key_shared = number != 0;
    if (strcmp(verb, "date") == 0) machine->key_date_ms = number * 1000;
    if (strcmp(verb, "retention") == 0) machine->key_retention_ns = twin->key_retention_ns = LOCKSTEP_SECONDS(number);
    if (strcmp(verb, "tick") == 0) step_tick(LOCKSTEP_TICK, number);
    if (strcmp(verb, "skipped") == 0) step_tick(LOCKSTEP_TICK_AFTER_SKIP, number);
    if (strcmp(verb, "outage") == 0) step_resume(machine->time_ns + LOCKSTEP_SECONDS(number));
    if (strcmp(verb, "rewind") == 0 && LOCKSTEP_SECONDS(number) < machine->time_ns)
        step_resume(machine->time_ns - LOCKSTEP_SECONDS(number));
    if (strcmp(verb, "neglect") == 0) step_neglect(number, second);
    if (strcmp(verb, "upgrade") == 0) step_upgrade(number);
    if (strcmp(verb, "events") == 0) shows_events = number != 0;
    if (strcmp(verb, "mix") == 0) entities_runtime.shuffle(machine->machine, number, false);
    if (strcmp(verb, "ramble") == 0) step_ramble(line + strlen(verb), bytes - strlen(verb));
    if (verb[0] != '?' && verb[0] != '#' && verb[0] != 0) check_conservation();
}

void zoo_play_on(const struct lockstep_machine *table, const char *text, size_t bytes, FILE *out)
{
    for (int i = 0; i < ZOO_VERSIONS; i++) tables[i] = entities_machine(&zoo_versions[i]);
    if (table != NULL) tables[0] = *table;
    machine = &machines[0];
    twin = &machines[1];
    output = out;
    shows_events = false;
    direct_open(machine, &tables[0]);
    machine->time_ns = LOCKSTEP_SECONDS(100);
    for (size_t at = 0, length; at < bytes; at += length + 1) {
        const char *line = text + at, *end = memchr(line, '\n', bytes - at);
        length = end != NULL ? (size_t)(end - line) : bytes - at;
        if (line[0] == ' ') continue;
        fprintf(out, "%.*s\n", (int)length, line);
        step(line, length);
    }
    (void)twin_restore(machine->table);
    direct_close(twin);
    direct_close(machine);
}

void zoo_play(const char *text, size_t bytes, FILE *out)
{
    zoo_play_on(NULL, text, bytes, out);
}
