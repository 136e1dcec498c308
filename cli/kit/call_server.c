/* SPDX-License-Identifier: Apache-2.0 */
/* call_server.c - implements the part of lockstep/state.h that the TypeScript engine uses, by asking the parent
 * process.
 * It enforces the same size limits as the managed runtime. Thread: main. */
#include "cli/kit/call_server.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/units.h"
#include "lockstep/state.h"
#include "statemachine/runner/loader/plugin.h"

enum { FIELDS_MAX = 8, NUMBER_BYTES = 24 };

/* Each field that was received ends with a zero byte. Absent fields are empty. */
struct fields {
    uint32_t count;
    struct lockstep_bytes at[FIELDS_MAX];
};

struct allocation {
    struct allocation *next;
    char bytes[];
};

static struct {
    struct allocation *allocations;
    struct lockstep_bytes reply;
    char bad_size[128]; /* the first limit that the call has exceeded; "" = none */
} current;

static _Noreturn void call_server_fail(const char *why)
{
    fprintf(stderr, "lockstep: %s\n", why);
    exit(EXIT_FAILURE);
}

/* Returns zeroed memory with space for a terminator, which lives until the call ends. */
static char *call_server_allocate(size_t bytes)
{
    struct allocation *allocation = calloc(1, sizeof *allocation + bytes + 1);
    if (allocation == NULL) call_server_fail("out of memory");

    allocation->next = current.allocations;
    current.allocations = allocation;
    return allocation->bytes;
}

/* --- messages --- */

static void call_server_read(void *to, size_t bytes)
{
    if (fread(to, 1, bytes, stdin) != bytes) exit(EXIT_SUCCESS); /* the tests have ended */
}

static struct fields call_server_receive(void)
{
    struct fields fields;
    if (fflush(stdout) != 0) exit(EXIT_FAILURE);

    call_server_read(&fields.count, sizeof fields.count);
    if (fields.count > FIELDS_MAX) call_server_fail("a message has too many fields");

    for (uint32_t i = 0; i < FIELDS_MAX; i++) fields.at[i] = lockstep_text("");
    for (uint32_t i = 0; i < fields.count; i++) {
        uint32_t bytes;
        call_server_read(&bytes, sizeof bytes);

        char *text = call_server_allocate(bytes);
        call_server_read(text, bytes);
        fields.at[i] = (struct lockstep_bytes){text, bytes};
    }
    return fields;
}

static void call_server_write(struct lockstep_bytes field)
{
    const uint32_t bytes = (uint32_t)field.count;
    (void)fwrite(&bytes, sizeof bytes, 1, stdout);
    if (bytes > 0) (void)fwrite(field.at, 1, bytes, stdout);
}

/* The message leaves at the next call_server_receive(). */
static void call_server_send(const char *name, struct fields arguments)
{
    const uint32_t count = 1 + arguments.count;
    (void)fwrite(&count, sizeof count, 1, stdout);

    call_server_write(lockstep_text(name));
    for (uint32_t i = 0; i < arguments.count; i++) call_server_write(arguments.at[i]);
}

static struct fields call_server_ask(const char *operation, struct fields arguments)
{
    call_server_send(operation, arguments);
    return call_server_receive();
}

static struct lockstep_bytes call_server_text_of(uint64_t number)
{
    char *text = call_server_allocate(NUMBER_BYTES);
    snprintf(text, NUMBER_BYTES, "%" PRIu64, number);
    return lockstep_text(text);
}

static uint64_t call_server_number_of(struct lockstep_bytes field)
{
    return strtoull(field.at, NULL, 10);
}

/* --- the functions that the plugin calls --- */

/* An operation beyond a limit still takes place, because the parent undoes the whole call. */
static void call_server_check(const char *what, struct lockstep_bytes bytes, size_t min, size_t max)
{
    if ((bytes.count >= min && bytes.count <= max) || current.bad_size[0] != 0) return;

    snprintf(current.bad_size, sizeof current.bad_size, "%s must have %zu to %zu bytes, but has %zu", what, min, max,
             bytes.count);
}

static struct fields call_server_ask_map(const char *operation, struct fields arguments)
{
    call_server_check("a key", arguments.at[0], 1, LOCKSTEP_STATE_KEY_BYTES_MAX);
    call_server_check("a value", arguments.at[1], 0, LOCKSTEP_STATE_VALUE_BYTES_MAX);
    return call_server_ask(operation, arguments);
}

static struct fields call_server_ask_range(const char *operation, const struct lockstep_range *range)
{
    const struct lockstep_bytes direction = lockstep_text(range->reverse ? "reverse" : "");
    return call_server_ask(operation, (struct fields){4, {range->from, range->to, range->key, direction}});
}

static struct fields call_server_ask_timers(const char *operation, struct fields arguments)
{
    call_server_check("the name of a timer", arguments.at[0], 1, LOCKSTEP_TIMER_NAME_BYTES_MAX);
    call_server_check("a timer", arguments.at[1], 0, LOCKSTEP_WORK_BYTES_MAX);
    return call_server_ask(operation, arguments);
}

static bool call_server_get(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes *ret_value)
{
    const struct fields found = call_server_ask_map("get", (struct fields){1, {key}});
    (void)state;

    if (found.count > 0 && ret_value != NULL) *ret_value = found.at[0];
    return found.count > 0;
}

static void call_server_put(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    (void)state;
    (void)call_server_ask_map("put", (struct fields){2, {key, value}});
}

static bool call_server_remove(struct lockstep_state *state, struct lockstep_bytes key)
{
    (void)state;
    return call_server_ask_map("delete", (struct fields){1, {key}}).count > 0;
}

static bool call_server_next(struct lockstep_state *state, struct lockstep_range *range)
{
    const struct fields pair = call_server_ask_range("next", range);
    (void)state;
    if (pair.count == 0) return false;

    range->key = pair.at[0];
    range->value = pair.at[1];
    return true;
}

static uint64_t call_server_count(struct lockstep_state *state, const struct lockstep_range *range)
{
    (void)state;
    return call_server_number_of(call_server_ask_range("count", range).at[0]);
}

/* The engine replies in one piece, so this also serves for a rejection. */
static void call_server_reply(struct lockstep_state *state, struct lockstep_bytes reply)
{
    char *copy = call_server_allocate(reply.count);
    (void)state;

    call_server_check("a reply", reply, 0, LOCKSTEP_REPLY_BYTES_MAX);
    if (reply.count > 0) memcpy(copy, reply.at, reply.count);
    current.reply = (struct lockstep_bytes){copy, reply.count};
}

/* A test has no watchers, so only the limits matter. The engine's events have one part. */
static void call_server_emit(struct lockstep_state *state, struct lockstep_bytes name,
                             const struct lockstep_bytes *parts, size_t count)
{
    (void)state, (void)count;
    call_server_check("the name of an event", name, 1, LOCKSTEP_EVENT_NAME_BYTES_MAX);
    call_server_check("an event", parts[0], 0, LOCKSTEP_EVENT_BYTES_MAX);
}

static void call_server_timer_set(struct lockstep_state *state, struct lockstep_bytes name, uint64_t time_ns,
                                  struct lockstep_bytes bytes)
{
    const struct lockstep_bytes time_ms = call_server_text_of(time_ns / NS_PER_MS);
    (void)state;
    (void)call_server_ask_timers("setTimer", (struct fields){3, {name, bytes, time_ms}});
}

static bool call_server_timer_get(struct lockstep_state *state, struct lockstep_bytes name, uint64_t *ret_time_ns)
{
    const struct fields found = call_server_ask_timers("getTimer", (struct fields){1, {name}});
    (void)state;

    if (found.count > 0 && ret_time_ns != NULL) *ret_time_ns = call_server_number_of(found.at[0]) * NS_PER_MS;
    return found.count > 0;
}

static bool call_server_timer_cancel(struct lockstep_state *state, struct lockstep_bytes name)
{
    (void)state;
    return call_server_ask_timers("cancelTimer", (struct fields){1, {name}}).count > 0;
}

static const char *call_server_job(struct lockstep_state *state, const char *queue, struct lockstep_bytes request)
{
    (void)state;
    call_server_check("the request of a job", request, 0, LOCKSTEP_WORK_BYTES_MAX);
    return call_server_ask("addJob", (struct fields){2, {lockstep_text(queue), request}}).at[0].at;
}

static void *call_server_scratch(struct lockstep_state *state, size_t bytes)
{
    (void)state;
    return call_server_allocate(bytes);
}

__attribute__((format(printf, 2, 0))) static struct lockstep_bytes
call_server_format(struct lockstep_state *state, const char *format, va_list arguments)
{
    char *text;
    if (vasprintf(&text, format, arguments) < 0) call_server_fail("out of memory");

    const char *copy = lockstep_string(state, lockstep_text(text));
    free(text);
    return lockstep_text(copy);
}

/* A test has no quota. */
static struct lockstep_usage call_server_usage(struct lockstep_state *state)
{
    (void)state;
    return (struct lockstep_usage){0, UINT64_MAX};
}

static void call_server_log(void *context, const char *line)
{
    (void)context;
    call_server_send("log", (struct fields){1, {lockstep_text(line)}});
}

static void call_server_progress(void *context)
{
    (void)context;
}

static int call_server_shows_faults(void *context)
{
    (void)context;
    return true;
}

static const struct lockstep_state_calls state_calls = {
    .size = sizeof state_calls,
    .get = call_server_get,
    .put = call_server_put,
    .remove = call_server_remove,
    .next = call_server_next,
    .count = call_server_count,
    .reply = call_server_reply,
    .reject = call_server_reply,
    .emit = call_server_emit,
    .scratch = call_server_scratch,
    .format = call_server_format,
    .usage = call_server_usage,
    .timer_set = call_server_timer_set,
    .timer_get = call_server_timer_get,
    .timer_cancel = call_server_timer_cancel,
    .job = call_server_job,
};

/* The secret is fixed, so that tests are repeatable. */
static const uint8_t secret[LOCKSTEP_SECRET_BYTES];
static const struct lockstep_host host = {.size = sizeof host,
                                          .log = call_server_log,
                                          .secret = secret,
                                          .progress = call_server_progress,
                                          .shows_faults = call_server_shows_faults};

/* --- calls --- */

static int call_server_check_rows(const struct lockstep_managed *machine, struct lockstep_state *state)
{
    struct lockstep_check check = {.size = sizeof check};
    int code = machine->check(state, &check);
    while (code == 0 && check.cursor.count > 0) code = machine->check(state, &check);
    return code;
}

static int call_server_dispatch(const struct lockstep_managed *machine, struct lockstep_state *state, const char *kind,
                                const struct lockstep_bytes *texts)
{
    if (strcmp(kind, "command") == 0) return machine->apply(state, texts[0]);
    if (strcmp(kind, "query") == 0) return machine->query(state, texts[0]);
    if (strcmp(kind, "timer") == 0) return machine->on_timer(state, texts[0], texts[1]);
    if (strcmp(kind, "init") == 0) return machine->init(state);
    if (strcmp(kind, "convert") == 0) return machine->convert(state, texts[0].at);
    if (strcmp(kind, "check") == 0) return call_server_check_rows(machine, state);
    if (strcmp(kind, "invariant") == 0) return machine->invariant != NULL ? machine->invariant(state) : 0;

    const struct lockstep_job job = {.size = sizeof job, .id = texts[0].at, .queue = texts[1].at, .request = texts[2]};
    if (strcmp(kind, "failure") == 0) return machine->on_failure(state, &job, texts[3]);
    if (strcmp(kind, "answer") != 0) call_server_fail("this lockstep is older than the project's lockstep-machine");

    call_server_check("an answer", texts[3], 0, LOCKSTEP_WORK_BYTES_MAX);
    return machine->on_answer(state, &job, texts[3]);
}

static void call_server_serve(const struct lockstep_managed *machine)
{
    enum { KIND, CLIENT, TIME_MS, POSITION, TEXTS };
    const struct fields call = call_server_receive();
    const struct lockstep_command command = {.size = sizeof command,
                                             .client = call.at[CLIENT].at,
                                             .time_ns = call_server_number_of(call.at[TIME_MS]) * NS_PER_MS,
                                             .position = call_server_number_of(call.at[POSITION])};
    struct lockstep_state state = {.size = sizeof state, .calls = &state_calls, .command = &command, .host = &host};

    int code = call_server_dispatch(machine, &state, call.at[KIND].at, &call.at[TEXTS]);
    if (current.bad_size[0] != 0) code = lockstep_reject(&state, LOCKSTEP_BAD_SIZE, current.bad_size);
    call_server_send("result", (struct fields){2, {call_server_text_of((uint64_t)code), current.reply}});

    while (current.allocations != NULL) {
        struct allocation *next = current.allocations->next;
        free(current.allocations);
        current.allocations = next;
    }
    memset(&current, 0, sizeof current);
}

void call_server_main(int argc, char **argv)
{
    if (argc != 3 || strcmp(argv[1], "--call-server") != 0) return;

    static struct version_file file; /* in use until the process exits */
    struct plugin plugin;
    char why[2048];
    if (plugin_read(argv[2], &file, why, sizeof why) != 0) call_server_fail(why);
    if (plugin_load(&file, argv[2], NULL, &plugin, why, sizeof why) != 0) call_server_fail(why);
    if (plugin.machine.definition == NULL) call_server_fail("the plugin was not built from TypeScript");

    call_server_send("ready", (struct fields){0});
    for (;;) call_server_serve(plugin.machine.definition);
}
