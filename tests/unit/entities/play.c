/* SPDX-License-Identifier: Apache-2.0 */
/* play.c - runs the steps of a transcript; see zoo.h. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "statemachine/entities/records/json.h"
#include "statemachine/entities/records/scope.h"
#include "tests/unit/entities/zoo.h"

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
    if (shows_events)
        fprintf(output, "  event %.*s:%s%.*s\n", (int)name_bytes, (const char *)name, count > 0 ? " " : "", (int)count,
                (const char *)bytes);
}

static void print_reply(void)
{
    char *rest = (char *)machine->reply;
    if (machine->code != 0) fprintf(output, "  %d:", machine->code);
    for (const char *line; (line = strtok_r(NULL, "\n", &rest)) != NULL;)
        fprintf(output, "%s%s\n", machine->code != 0 ? " " : "  ", line);
}

/* Y37: indexes that were built from the rows equal those that the turns have kept. */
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

static uint64_t reply_number(const char *field)
{
    return strtoull(strchr(strstr((const char *)machine->reply, field), ':') + 1, NULL, 10);
}

/* The lines on all pages of a list. A dead letter counts as often as its second word says. */
static uint64_t count_listed(const char *query, const char *arguments)
{
    uint64_t count = 0, from = 0;
    do {
        char text[80];
        snprintf(text, sizeof text, "%s {%s\"from\":%" PRIu64 "}", query, arguments, from);
        lk_assert(direct_ask(machine, text) == 0);
        const char *line = (const char *)machine->reply;
        for (; line[0] != '{'; line = strchr(line, '\n') + 1)
            count += strcmp(query, ".dead-letters") == 0 ? strtoull(strchr(line, ' '), NULL, 10) : 1;
        from = strtoull(strchr(line, ':') + 1, NULL, 10);
    } while (from != 0);
    return count;
}

/* Y27: the lists show all work that is not settled. The zoo has the queue `keepers`, and the seats have `printer`. */
static void check_conservation(void)
{
    lk_assert(direct_ask(machine, ".usage") == 0);
    uint64_t open = reply_number("caused") - reply_number("settled"), jobs = reply_number("jobs"),
             failed = reply_number("failed_jobs"), dead_letters = reply_number("dead_letters"),
             waiting = reply_number("waiting_messages");
    lk_assert(open == jobs + failed + dead_letters + waiting);
    lk_assert(count_listed(".jobs keepers", "") + count_listed(".jobs printer", "") == jobs);
    lk_assert(count_listed(".jobs keepers", "\"failed\":1,") == failed);
    lk_assert(count_listed(".dead-letters", "") == dead_letters);
    lk_assert(count_listed(".waiting", "") == waiting);
}

/* A worker answers this job with more bytes than any dead letter holds. */
static void step_ramble(const char *id, size_t bytes)
{
    static char text[100000];
    memset(text, 'x', sizeof text);
    text[sprintf(text, ".done %.*s", (int)(bytes < 40 ? bytes : 40), id)] = ' ';
    direct_apply(machine, text, sizeof text);
    print_reply();
}

/* Y29: a query that is limited to a type shows no line about another type. The replies of handlers begin with a phase, and
 * name no type. */
static void check_scope(const char *query, size_t bytes)
{
    const struct entities_scope scope = entities_query_scope((const uint8_t *)query, bytes);
    struct scan scan = scan_of(query, bytes, NULL);
    struct word first = scan_word(&scan);
    if (word_is(first, ".reply") || (first.bytes > 0 && first.text[0] != '.' && !scan_is_at_end(&scan))) return;
    size_t length = strlen(scope.name);
    const char *line = scope.reach == REACH_TYPE && machine->code == 0 ? (const char *)machine->reply : "";
    for (; *line != 0 && *line != '{'; line += strcspn(line, "\n"), line += *line != 0)
        lk_assert(strncmp(line, scope.name, length) == 0 && (line[length] == '/' || line[length] == ' '));
}

/* A refusal changes nothing, unless supervision follows, the refusal is a deferred reply, or it is kept for a key. */
static bool is_without_effect(void)
{
    return machine->code != 0 && machine->code != LOCKSTEP_FAULTED && machine->code != ZOO_DEFERRED_CODE &&
           machine->code != LOCKSTEP_PENDING && machine->code != LOCKSTEP_ENDED && machine->key == 0;
}

/* Y34: answer a repetition as the runner does. */
static void apply_once(struct direct *direct, const void *payload, size_t bytes)
{
    const struct lockstep_command command = {
        .session = UINT64_C(1) << 63, .seq = direct->key, .payload = payload, .payload_bytes = bytes};
    struct runtime_answer first;
    if (direct->key == 0 || entities_runtime.recall_key(direct->machine, &command, &first) != RUNTIME_KEY_REPEATED) {
        direct_apply(direct, payload, bytes);
        return;
    }
    direct->code = first.code;
    direct->reply_bytes = first.reply.count;
    *(char *)mempcpy(direct->reply, first.reply.bytes, first.reply.count) = 0;
}

static void step_as(const char *text)
{
    static char client[24];
    machine->client = sscanf(text, "as %23s", client) == 1 ? client : NULL;
}

static void step(const char *line, size_t bytes)
{
    char text[24] = "", verb[sizeof text] = "";
    uint64_t number = 0, second = 0, before = direct_hash(machine).low;
    memcpy(text, line, bytes < sizeof text ? bytes : sizeof text - 1);
    (void)sscanf(text, "%s %5" SCNu64 " %5" SCNu64, verb, &number, &second);
    number %= 100000;
    machine->replies.event = print_event;
    machine->entity = line[0] == '!' ? LOCKSTEP_ENTITY_OPERATOR : 0;
    if (bytes >= 2 && (line[0] == '>' || line[0] == '!' || line[0] == '?')) {
        (line[0] != '?' ? apply_once : direct_query)(machine, line + 2, bytes - 2);
        if (line[0] == '?' || is_without_effect()) lk_assert(direct_hash(machine).low == before);
        if (line[0] == '?') check_scope(line + 2, bytes - 2);
        print_reply();
    }
    if (strcmp(verb, "as") == 0) step_as(text);
    if (strcmp(verb, "key") == 0) machine->key = number;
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
