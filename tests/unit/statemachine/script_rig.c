/* SPDX-License-Identifier: Apache-2.0 */
/* script_rig.c - see script_rig.h. */
#include "tests/unit/statemachine/script_rig.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>

/* --- the machine --- */

/* A word of a script. *N stands for N times the letter x. */
static struct lockstep_bytes script_word(struct lockstep_state *state, const char *word)
{
    if (word[0] != '*') return lockstep_text(word);
    size_t count = strtoul(word + 1, NULL, 10);
    return (struct lockstep_bytes){memset(lockstep_scratch(state, count), 'x', count), count};
}

static void script_list(struct lockstep_state *state, struct lockstep_range range)
{
    while (lockstep_next(state, &range))
        (void)lockstep_printf(state, "%s=%s ", lockstep_string(state, range.key), lockstep_string(state, range.value));
}

/* Each capital letter is a key, and any other character stands for an empty key. */
static void script_prefetch_letters(struct lockstep_state *state, const char *letters)
{
    struct lockstep_bytes keys[32];
    size_t count = 0;
    for (; letters[count] != 0; count++)
        keys[count] = (struct lockstep_bytes){&letters[count], !!isupper(letters[count])};
    lockstep_prefetch_keys(state, keys, count);
}

unsigned script_turns;

static int script_run(struct lockstep_state *state, const char *script)
{
    struct lockstep_bytes held = {0};
    for (const char *at = script; *at != 0; at += strcspn(at, ","), at += *at == ',') {
        char verb[16] = "", first[32] = "", second[32] = "";
        (void)sscanf(at, " %15[a-z]%*[ ]%31[^ ,]%*[ ]%31[^,]", verb, first, second);
        struct lockstep_bytes a = script_word(state, first), b = script_word(state, second);
        int number = (int)strtol(first, NULL, 10);
#define STEP(name) if (strcmp(verb, name) == 0)
        STEP("put") lockstep_put(state, a, b);
        STEP("delete")(void) lockstep_delete(state, a);
        STEP("get")(void) lockstep_get(state, a, &held);
        STEP("prefetch") script_prefetch_letters(state, first);
        STEP("show")(void) lockstep_reply(state, held);
        STEP("spoil") if (held.at != NULL) * (char *)(uintptr_t)held.at ^= 1;
        STEP("list") script_list(state, (struct lockstep_range){.prefix = a});
        STEP("count")
        (void)lockstep_printf(state, "%d", (int)lockstep_count(state, &(struct lockstep_range){.prefix = a}));
        const struct lockstep_usage usage = lockstep_usage(state);
        STEP("usage")(void) lockstep_printf(state, "%d of %d", (int)usage.bytes, (int)usage.quota_bytes);
        STEP("drain")
        for (struct lockstep_range all; all = (struct lockstep_range){0}, lockstep_next(state, &all);)
            (void)lockstep_delete(state, all.key);
        STEP("fill") for (int i = 0; i < number; i++) lockstep_put(state, lockstep_format(state, "key%d", i), b);
        STEP("reply")(void) lockstep_reply(state, a);
        STEP("pad")(void) lockstep_printf(state, "%*d", number, 7);
        STEP("wide")(void) lockstep_printf(state, "%ls", L"\xd800");
        STEP("emit") lockstep_emit(state, a, b);
        STEP("timer") lockstep_timer_set(state, a, strtoull(second, NULL, 10), held);
        STEP("cancel")(void) lockstep_printf(state, "%d ", lockstep_timer_cancel(state, a));
        uint64_t due_ns = 0;
        STEP("when") if (lockstep_timer_get(state, a, &due_ns))(void) lockstep_printf(state, "%d ", (int)due_ns);
        STEP("timers")
        for (int i = 0; i < number; i++) lockstep_timer_set(state, lockstep_format(state, "%d", i), 500, b);
        STEP("job")(void) lockstep_printf(state, "%s ", lockstep_job(state, first, b));
        STEP("id")(void) lockstep_printf(state, "%llu ", (unsigned long long)lockstep_new_id(state));
        STEP("allow") lockstep_allow(state, (uint64_t)number);
        STEP("read") for (int i = 0; i < number; i++)(void) lockstep_get(state, b, &held);
        STEP("walk") while (lockstep_get(state, a, &held)) script_turns++;
        STEP("counts") while (lockstep_count(state, &(struct lockstep_range){0}) > 0) script_turns++;
        STEP("flood") for (; !state->must_return; script_turns++) lockstep_put(state, a, b);
        STEP("told")(void) lockstep_printf(state, state->must_return ? "yes" : "no");
        STEP("fault") return lockstep_fault(state, a);
        STEP("starve") heap_countdown = (unsigned)number;
        STEP("client")(void) lockstep_printf(state, "%s at %d", state->command->client, (int)state->command->time_ns);
        STEP("reject") return lockstep_reject(state, number, second);
        STEP("return") return number;
#undef STEP
    }
    return 0;
}

const char *tick_script, *init_script, *convert_script;

int script_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    return script_run(state, lockstep_string(state, command));
}

/* A timer with a capital letter or a dot runs tick_script. */
static int script_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    const char letter = *(const char *)name.at;
    lockstep_emit(state, name, bytes);
    return isupper(letter) || letter == '.' ? script_run(state, tick_script) : 0;
}

/* The answer is a script. */
static int script_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    lockstep_emit(state, lockstep_format(state, "%s/%s by %s", job->queue, job->id, state->command->client),
                  job->request);
    return script_apply(state, answer);
}

static int script_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    lockstep_emit(state, job->request, why);
    return script_run(state, tick_script);
}

static int script_init(struct lockstep_state *state)
{
    return script_run(state, init_script);
}

static int script_convert(struct lockstep_state *state, const char *from_version)
{
    lockstep_put(state, lockstep_text("from"), lockstep_text(from_version));
    return script_run(state, convert_script);
}

const struct lockstep_managed scripted = {.size = sizeof(struct lockstep_managed),
                                          .name = "scripted",
                                          .version = "2",
                                          .apply = script_apply,
                                          .query = script_apply,
                                          .on_timer = script_on_timer,
                                          .on_answer = script_on_answer,
                                          .on_failure = script_on_failure,
                                          .init = script_init,
                                          .convert = script_convert};
const struct lockstep_managed least = {
    .size = sizeof(struct lockstep_managed), .name = "scripted", .version = "2", .apply = script_apply};

/* --- the rig --- */

struct lockstep_machine table;
struct direct machine;
char events[256], logged[1024];
unsigned event_count;

static void note_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    (void)replies;
    size_t used = strlen(events);
    event_count++;
    if (slice_is(slice_of_bytes(name, name_bytes), EVENT_DEAD_LETTER)) count = 0;
    snprintf(events + used, sizeof events - used, "%.*s=%.*s ", (int)name_bytes, (const char *)name, (int)count,
             (const char *)bytes);
}

static void note_line(void *context, const char *line)
{
    (void)context;
    size_t used = strlen(logged);
    snprintf(logged + used, sizeof logged - used, "%s\n", line);
}

void open_as(const struct lockstep_managed *definition)
{
    table = managed_machine(definition);
    direct_open(&machine, &table);
    machine.replies.event = note_event;
    machine.host.log = note_line;
    events[0] = logged[0] = 0;
}

void script_rig_setup(void)
{
    tick_script = init_script = convert_script = "";
    open_as(&scripted);
}

void script_rig_teardown(void)
{
    heap_countdown = 0;
    direct_close(&machine);
}

bool has_hash(struct lockstep_hash expected)
{
    struct lockstep_hash hash = direct_hash(&machine);
    return hash.low == expected.low && hash.high == expected.high;
}

struct application_totals figures(void)
{
    static struct application report;
    managed_runtime.report(machine.machine, &report);
    return report.totals;
}

void set_quota(int bytes)
{
    ck_assert_int_eq(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = (uint64_t)bytes}), 0);
}

int restart(const struct lockstep_managed *definition, const char *written_by)
{
    size_t count;
    uint8_t *bytes = direct_snapshot(&machine, &count);
    direct_close(&machine);
    open_as(definition);
    machine.written_by = written_by;
    int rc = direct_restore(&machine, bytes, count, 7);
    free(bytes);
    return rc;
}

void tick_at(uint64_t time_ns, const char *script)
{
    machine.time_ns = time_ns;
    tick_script = script;
    events[0] = 0;
    direct_tick(&machine, LOCKSTEP_TICK);
}

uint64_t due_ns(void)
{
    return table.due_ns(machine.machine);
}

const char *shown(enum notation_use use, const char *line)
{
    events[0] = 0;
    (void)direct_line(&machine, use, slice_of(line));
    return (const char *)machine.reply;
}

const char *finish(const char *id, struct slice answer)
{
    static char why[WHY_BYTES];
    struct pb_finish_response response;
    events[0] = 0;
    if (direct_method(&machine, KIND_FINISH, &(struct pb_finish_request){.id = slice_of(id), .data = answer}) != 0)
        return "refused";
    ck_assert(pb_read(direct_reply(&machine), &response));
    reason_format(why, "%.*s", SLICE_WHOLE(response.dead_letter));
    return why;
}
