/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed.c - the rules of statemachine/runtime/managed/README.md, on a machine with scripts as commands.
 * tests/fuzz/fuzz_managed.c tests the map at size. The texts and numbers that are compared here are replicated (MS9). */
#include "statemachine/runtime/managed/managed_internal.h"

#include <ctype.h>
#include <malloc.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
#include "statemachine/map/map.h"
#include "statemachine/runtime/background/reason.h"
#include "tests/support/direct.h"
#include "tests/support/heap.h"
#include "tests/support/unit.h"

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

/* Steps are separated by commas, and have a verb and up to two words. */
/* Each capital letter is a key, and any other character stands for an empty key. */
static void script_prefetch_letters(struct lockstep_state *state, const char *letters)
{
    struct lockstep_bytes keys[32];
    size_t count = 0;
    for (; letters[count] != 0; count++)
        keys[count] = (struct lockstep_bytes){&letters[count], !!isupper(letters[count])};
    lockstep_prefetch_keys(state, keys, count);
}

static int script_run(struct lockstep_state *state, const char *script)
{
    struct lockstep_bytes held = {0};
    for (const char *at = script; *at != 0; at += strcspn(at, ","), at += *at == ',') {
        char verb[16] = "", first[32] = "", second[32] = "";
        (void)sscanf(at, " %15[a-z]%*[ ]%31[^ ,]%*[ ]%31[^,]", verb, first, second);
        struct lockstep_bytes a = script_word(state, first), b = script_word(state, second);
        int number = atoi(first);
#define STEP(name) if (strcmp(verb, name) == 0)
        STEP("put") lockstep_put(state, a, b);
        STEP("delete")(void) lockstep_delete(state, a);
        STEP("get")(void) lockstep_get(state, a, &held);
        STEP("prefetch") script_prefetch_letters(state, first);
        STEP("show")(void) lockstep_reply(state, held);
        STEP("spoil") * (char *)(uintptr_t)held.at ^= 1;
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
        STEP("starve") heap_countdown = (unsigned)number;
        STEP("client")(void) lockstep_printf(state, "%s at %d", state->command->client, (int)state->command->time_ns);
        STEP("reject") return lockstep_reject(state, number, second);
        STEP("return") return number;
#undef STEP
    }
    return 0;
}

static const char *tick_script, *init_script, *convert_script;

static int script_apply(struct lockstep_state *state, struct lockstep_bytes command)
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

static const struct lockstep_managed scripted = {.size = sizeof(struct lockstep_managed),
                                                 .name = "scripted",
                                                 .version = "2",
                                                 .apply = script_apply,
                                                 .query = script_apply,
                                                 .on_timer = script_on_timer,
                                                 .on_answer = script_on_answer,
                                                 .on_failure = script_on_failure,
                                                 .init = script_init,
                                                 .convert = script_convert};
static const struct lockstep_managed least = {
    .size = sizeof(struct lockstep_managed), .name = "scripted", .version = "2", .apply = script_apply};

/* --- the rig --- */

static struct lockstep_machine table;
static struct direct machine;
static char events[256], logged[1024];
static unsigned event_count;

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

static void open_as(const struct lockstep_managed *definition)
{
    table = managed_machine(definition);
    direct_open(&machine, &table);
    machine.replies.event = note_event;
    machine.host.log = note_line;
    events[0] = logged[0] = 0;
}

static void setup(void)
{
    tick_script = init_script = convert_script = "";
    open_as(&scripted);
}

static void teardown(void)
{
    heap_countdown = 0;
    direct_close(&machine);
}

TEST_FIXTURE(setup, teardown);

#define says(command, expected_code, expected_reply)                                                                   \
    do {                                                                                                               \
        events[0] = 0;                                                                                                 \
        ck_assert_int_eq(direct_say(&machine, command), expected_code);                                                \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

#define asked(query, expected_code, expected_reply)                                                                    \
    do {                                                                                                               \
        ck_assert_int_eq(direct_ask(&machine, query), expected_code);                                                  \
        ck_assert_str_eq((const char *)machine.reply, expected_reply);                                                 \
    } while (0)

static bool has_hash(struct lockstep_hash expected)
{
    struct lockstep_hash hash = direct_hash(&machine);
    return hash.low == expected.low && hash.high == expected.high;
}

static struct application_totals figures(void)
{
    static struct application report;
    managed_runtime.report(machine.machine, &report);
    return report.totals;
}

static void set_quota(int bytes)
{
    ck_assert_int_eq(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = (uint64_t)bytes}), 0);
}

/* Hand the state to a new machine, as if version `written_by` had written it. Returns the result of restore(). */
static int restart(const struct lockstep_managed *definition, const char *written_by)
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

static void tick_at(uint64_t time_ns, const char *script)
{
    machine.time_ns = time_ns;
    tick_script = script;
    events[0] = 0;
    direct_tick(&machine, LOCKSTEP_TICK);
}

static uint64_t due_ns(void)
{
    return table.due_ns(machine.machine);
}

/* --- MS1, MS2: calls --- */

TEST(keys_are_ordered_as_by_memcmp_and_the_shorter_key_comes_first)
{
    says("put b 1, put \xff 2, put ab 3, put a 4, put B 5, put a\x01 6", 0, "");
    asked("list", 0, "B=5 a=4 a\x01=6 ab=3 b=1 \xff=2 ");
    asked("list a, count a", 0, "a=4 a\x01=6 ab=3 3");
}

TEST(a_prefix_that_is_longer_than_any_key_finds_nothing)
{
    says("put *4096 1, put y 2", 0, "");
    asked("count *4096, count *4097, count *9000, list *9000", 0, "100");
}

TEST(a_call_reads_its_own_writes_and_its_events_come_in_order)
{
    says("put a 1, emit one 1, get a, show, put a 2, put b 3, delete b, emit two, list", 0, "1a=2 ");
    ck_assert_str_eq(events, "one=1 two= ");
    says("list", 0, "a=2 ");
    ck_assert_str_eq(events, "");
}

TEST(a_call_may_refuse_a_wrong_request_or_report_an_exception_with_the_codes_of_lockstep)
{
    says("put a 1, reject 1001 wrong", LOCKSTEP_MALFORMED, "wrong");
    says("put a 1, reject 1019 later", LOCKSTEP_NOT_YET, "later");
    says("put a 1, reject 1002 thrown", LOCKSTEP_FAULTED, "thrown");
    ck_assert_int_eq(machine.outcome, LOCKSTEP_REJECT);
    says("list", 0, "");
}

TEST(a_refusal_undoes_changes_and_events_and_replaces_the_reply)
{
    says("put a 1, put b 2, put c 3", 0, "");
    struct lockstep_hash before = direct_hash(&machine);
    says("put a 4, put a 5, delete b, put b 6, delete c, put d 7, delete d, put e 8, emit x, reply y, reject 999 no",
         999, "no");
    ck_assert_int_eq(machine.outcome, LOCKSTEP_REJECT);
    ck_assert_str_eq(events, "");
    ck_assert(has_hash(before));
    says("list", 0, "a=1 b=2 c=3 ");
    ck_assert_str_eq(events, "");
}

TEST(bytes_stay_valid_after_their_key_is_overwritten_or_deleted)
{
    says("put a first, put b second", 0, "");
    says("get a, put a other, put c third, show", 0, "first"); /* c would get the memory of a pair that was freed */
    says("get b, delete b, put d fourth, show", 0, "second");
}

TEST(a_call_knows_its_client_and_its_time)
{
    machine.client = "alice";
    machine.time_ns = 42;
    says("client", 0, "alice at 42");
    asked("client", 0, "alice at 42");
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    asked("client", 0, " at 42");
}

static const struct {
    const char *at_edge, *beyond, *reply;
} limits[] = {
    {"put x", "put *0", "a key must have 1 to 4096 bytes, but has 0"},
    {"put *4096", "put *4097", "a key must have 1 to 4096 bytes, but has 4097"},
    {"get *4096", "get *4097", "a key must have 1 to 4096 bytes, but has 4097"},
    {"delete *4096", "delete *4097", "a key must have 1 to 4096 bytes, but has 4097"},
    {"put x *2097152", "put x *2097153", "a value must have 0 to 2097152 bytes, but has 2097153"},
    {"reply *2097151, reply y", "reply *2097152, reply y", "a reply must have 0 to 2097152 bytes, but has 2097153"},
    {"pad 2097152", "pad 2097153", "a reply must have 0 to 2097152 bytes, but has 2097153"},
    {"emit x", "emit *0", "the name of an event must have 1 to 1024 bytes, but has 0"},
    {"emit *1024", "emit *1025", "the name of an event must have 1 to 1024 bytes, but has 1025"},
    {"emit x *2098176", "emit x *2098177", "an event must have 0 to 2098176 bytes, but has 2098177"},
    {"timer *1024 5", "timer *1025 5", "the name of a timer must have 1 to 1024 bytes, but has 1025"},
    {"cancel x", "cancel *0", "the name of a timer must have 1 to 1024 bytes, but has 0"},
    {"timers 1 *65536", "timers 1 *65537", "a timer must have 0 to 65536 bytes, but has 65537"},
    {"job q *65536", "job q *65537", "the request of a job must have 0 to 65536 bytes, but has 65537"},
    {"job q_1", "job q-1", "the name of a queue must have 1 to 31 of a-z A-Z 0-9 _"},
    {"pad 1", "wide", "printf cannot format this text"},
};

TEST_LOOP(a_call_beyond_a_limit_is_undone_and_refused_whatever_it_does_next, 0, sizeof limits / sizeof *limits)
{
    char script[128];
    snprintf(script, sizeof script, "put a 1, emit e, %s, put b 2, put *5000, reply more, reject 4 mine",
             limits[_i].beyond);
    says(script, 1006, limits[_i].reply);
    says(limits[_i].beyond, 1006, limits[_i].reply);
    says("list", 0, "");
    ck_assert_str_eq(events, "");
    ck_assert_int_eq(direct_say(&machine, limits[_i].at_edge), 0);
}

TEST(formatted_text_is_whole_at_every_length)
{
    char script[32];
    for (size_t count = 250; count < 260; count++) {
        snprintf(script, sizeof script, "pad %zu", count);
        ck_assert_int_eq(direct_say(&machine, script), 0);
        ck_assert_uint_eq(machine.reply_bytes, count);
        ck_assert_str_eq((const char *)machine.reply + count - 2, " 7");
    }
}

static int return_always(void *context)
{
    (void)context;
    return true;
}

TEST(each_loop_of_an_interrupted_query_ends_after_its_first_pair_but_no_loop_of_a_command) /* H9 */
{
    says("put a1 x, put a2 x, put b1 x, put b2 x", 0, "");
    machine.host.should_return = return_always;
    asked("list a, list b", 0, "a1=x b1=x ");
    says("list a", 0, "a1=x a2=x ");

    /* The struct of a node before 0.5 ends before that member. */
    machine.host.size = offsetof(struct lockstep_host, should_return);
    asked("list a", 0, "a1=x a2=x ");
}

TEST(a_query_changes_nothing)
{
    says("put a 1", 0, "");
    asked("put a 2", 1008, "only a command may call lockstep_put(); use `lockstep propose`");
    asked("emit e", 1008, "only a command may call lockstep_emit(); use `lockstep propose`");
    asked("timer t 5", 1008, "only a command may call lockstep_timer_set(); use `lockstep propose`");
    asked("cancel t", 1008, "only a command may call lockstep_timer_cancel(); use `lockstep propose`");
    asked("job q", 1008, "only a command may call lockstep_job(); use `lockstep propose`");
    asked("drain, count", 1008,
          "only a command may call lockstep_delete(); use `lockstep propose`"); /* the loop ends */
    asked("return -1", 1002, "it returned -1; return 0, or a code of 1 to 999 to refuse");
    asked("list", 0, "a=1 ");
    ck_assert_str_eq(events, "");
}

TEST(a_machine_with_only_apply_has_no_queries_and_no_timer_and_takes_any_map)
{
    says("put a 1", 0, "");
    ck_assert_int_eq(restart(&least, "1"), 0);
    asked("list", 1001, "this machine has no queries; use `lockstep propose`");
    says("timer a 5", 1000, "a timer needs .on_timer in LOCKSTEP_MANAGED");
    ck_assert_uint_eq(due_ns(), LOCKSTEP_NEVER);
    says("list", 0, "a=1 ");
}

static const struct {
    const char *script, *reply;
    int code;
} faults[] = {
    {"emit e, return 1000", "it returned 1000; return 0, or a code of 1 to 999 to refuse", LOCKSTEP_EINVAL},
    {"emit e, return -1", "it returned -1; return 0, or a code of 1 to 999 to refuse", -1},
    {"reject -7 the books do not balance", "the books do not balance", -7},
    {"emit e, starve 1, put a 1, reject 4 mine", "out of memory", LOCKSTEP_ENOMEM},
    {"starve 1, emit e", "out of memory", LOCKSTEP_ENOMEM},
    {"starve 1, delete a", "out of memory", LOCKSTEP_ENOMEM},
    {"starve 1, pad 100000", "out of memory", LOCKSTEP_ENOMEM},
    {"put *0, starve 1, put a 1", "out of memory", LOCKSTEP_ENOMEM},
};

TEST_LOOP(a_strange_result_or_a_lack_of_memory_is_a_fault, 0, sizeof faults / sizeof *faults)
{
    says(faults[_i].script, faults[_i].code, faults[_i].reply);
    ck_assert_int_eq(machine.outcome, LOCKSTEP_FATAL);
    ck_assert_str_eq(events, "");
}

TEST(open_and_freeze_report_a_lack_of_memory_and_keep_none)
{
    const int64_t before_bytes = heap_bytes;
    void *result;
    unsigned failing = 1;
    for (; heap_countdown = failing, table.open(&machine.host, &result) == LOCKSTEP_ENOMEM; failing++)
        ck_assert_int_eq(heap_bytes, before_bytes);
    ck_assert_uint_gt(failing, 1);
    ck_assert_uint_gt(heap_countdown, 0);
    table.close(result);
    heap_countdown = 1;
    ck_assert_int_eq(table.snapshot_begin(machine.machine, &result), LOCKSTEP_ENOMEM);
    ck_assert_int_eq(restart(&scripted, "2"), 0);
}

TEST(a_large_call_leaves_no_memory_behind)
{
    const int64_t before_bytes = heap_bytes;
    says(
        "put a *2000000, emit e *1000000, emit e *1000000, emit e *1000000, emit e *1000000, emit e *1000000, return 1",
        1, "");
    ck_assert_int_lt(heap_bytes - before_bytes, 10000);
}

TEST(ids_rise_within_a_command_across_a_restart_and_when_the_time_goes_back)
{
    says("id, id", 0, "1000000000000000 1000000000000001 ");
    says("id, reject 5 no", 5, "no");
    says("id", 0, "1000000000000002 ");
    ck_assert_int_eq(direct_ask(&machine, "id"), LOCKSTEP_READ_ONLY);

    machine.time_ns = LOCKSTEP_SECONDS(1800000000);
    says("id", 0, "1800000000000000 ");
    ck_assert_int_eq(restart(&scripted, NULL), 0);
    machine.time_ns = LOCKSTEP_SECONDS(1700000000);
    says("id", 0, "1800000000000001 ");

    machine.time_ns = UINT64_MAX / 2;
    says("id, id", 0, "8000000000000000 8000000000000001 ");
}

/* --- MS13: timers --- */

/* The reply to a line of the notation. */
static const char *shown(enum notation_use use, const char *line)
{
    events[0] = 0;
    (void)direct_line(&machine, use, slice_of(line));
    return (const char *)machine.reply;
}
#define shows(query, expected)      ck_assert_str_eq(shown(NOTATION_QUERY, query), expected)
#define operates(command, expected) ck_assert_str_eq(shown(NOTATION_OPERATORS_COMMAND, command), expected)

TEST(a_debuggers_lookup_leaves_no_call_open_that_would_undo_the_removal_of_a_timer)
{
    machine.time_ns = 100;
    says("timer A 500", 0, "");
    ck_assert(!managed_runtime.find(machine.machine, lockstep_text("k"), &(struct lockstep_bytes){0}));
    tick_at(500, "return 1");
    ck_assert_uint_eq(figures().dead_letters, 1);
}

TEST(timers_fire_once_by_time_and_name_and_never_early)
{
    ck_assert_uint_eq(due_ns(), LOCKSTEP_NEVER);
    machine.time_ns = 100;
    says("timer c 500, timer gone 400, timer a 900, put k v, get k, timer b 500, timer a 600, timer past 7", 0, "");
    says("cancel gone, cancel gone, when a, when gone, when past", 0, "1 0 600 101 ");
    ck_assert_uint_eq(due_ns(), 101);
    ck_assert_uint_eq(figures().timer_ns, 101);
    tick_at(599, "");
    ck_assert_str_eq(events, "past=v b=v c= ");
    ck_assert_uint_eq(due_ns(), 600);
    tick_at(5000, "");
    ck_assert_str_eq(events, "a=v ");
    ck_assert_uint_eq(due_ns(), LOCKSTEP_NEVER);
    says("delete k, usage", 0, "0 of -2147483648");
}

TEST(timers_and_jobs_are_undone_with_their_call)
{
    says("timer a 5000, timer b 6000, job q first", 0, "1-0-0 ");
    const struct lockstep_hash before = direct_hash(&machine);
    says("timer a 7000, cancel b, timer c 1, job q second, job other third, reject 3 no", 3, "no");
    ck_assert(has_hash(before));
    ck_assert_str_eq(events, "");
    says("when a, when b, when c, job other fourth", 0, "5000 6000 2-0-0 ");
    ck_assert_str_eq(events, ".queue/other= ");
    ck_assert(!has_hash(before));
}

TEST(a_timer_that_sets_itself_again_lets_the_others_fire)
{
    says("timer A 0, timer b 2000", 0, "");
    tick_at(3000, "timer A 0");
    ck_assert_str_eq(events, "A= b= ");
    ck_assert_uint_eq(due_ns(), 3001);
}

TEST(a_tick_is_bounded_and_the_next_comes_at_once)
{
    machine.time_ns = 100;
    says("timers 5000", 0, "");
    event_count = 0;
    tick_at(600, "");
    ck_assert_uint_eq(event_count, 2048);
    ck_assert_uint_eq(due_ns(), 601);
    tick_at(601, "");
    tick_at(602, "");
    ck_assert_uint_eq(event_count, 5000);
}

TEST(the_timer_of_a_backfill_gets_a_share_beside_a_backlog_but_never_fires_early)
{
    machine.time_ns = 100;
    says("timers 130, timer .backfill/a 700, timer .backfill/b 550", 0, "");
    event_count = 0;

    tick_at(600, "timer .backfill/b 0");
    ck_assert_ptr_eq(strstr(events, ".backfill/b= 0= "), events);
    ck_assert_uint_eq(event_count, 130 + 3);
}

TEST(a_timer_that_returns_pending_is_undone_and_fires_again_later) /* BG6 */
{
    says("put k v, get k, timer A 2000", 0, "");
    tick_at(4000, "delete k, reject 1009 no index yet");
    asked("list", 0, "k=v ");
    ck_assert_uint_eq(figures().dead_letters, 0);
    ck_assert_uint_eq(due_ns(), 4000 + LOCKSTEP_SECONDS(10));

    tick_at(due_ns(), "");
    ck_assert_str_eq(events, "A=v ");
}

TEST(a_refused_timer_is_a_dead_letter_that_can_be_sent_again_or_dropped)
{
    says("put k v, get k, timer A 2000, timer b 3000", 0, "");
    tick_at(4000, "delete k, reject 3 not now");
    ck_assert_str_eq(events, ".dead-letter= b=v ");
    says("get k, timer A 0", 0, "");
    tick_at(5000, "reject 3 not now");
    shows(".dead-letters", "1 1 timer - 3 A v not now\n2 1 timer - 3 A v not now\n{\"next\":0}");
    ck_assert_uint_eq(figures().dead_letters, 2);
    operates(".again 1", "not now");
    tick_script = "delete k";
    operates(".again 1", "");
    ck_assert_str_eq(events, "A=v ");
    operates(".again 1", "there is no dead letter 1");
    says("timer A 0", 0, "");
    tick_at(6000, "reject 3 not now");
    operates(".drop 3", "");
    set_quota(1);
    tick_script = "put k";
    ck_assert_int_eq(direct_operate(&machine, ".again 2"), LOCKSTEP_OVER_QUOTA);
    tick_script = "";
    operates(".again 2", "");
    says("usage", 0, "0 of 1");
}

TEST(a_timer_that_breaks_the_machine_costs_two_skipped_ticks_and_no_other_timer) /* BG1 */
{
    says("timer a 2000, timer B 3000, timer c 4000", 0, "");
    machine.time_ns = 5000;
    tick_script = "return -1";
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_str_eq(events, "a= .dead-letter= c= ");
    shows(".dead-letters",
          "1 1 timer - 1002 B this timer broke the machine; see `lockstep machine skip --list`\n{\"next\":0}");
    says("timer B 0, timer c 0", 0, "");
    tick_at(6000, "return -1");
    ck_assert_int_eq(machine.outcome, LOCKSTEP_FATAL);
    ck_assert_str_eq(events, "");
}

TEST(a_rewind_brings_timers_and_leases_back_from_the_wrong_future) /* BG3 */
{
    machine.time_ns = LOCKSTEP_HOURS(1000);
    says("timer a 3600000000000100, job q x", 0, "1-3600000000-0 ");
    operates(".take q", "1-3600000000-0 1 x");
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    tick_at(1000, "");
    says("when a, cancel a", 0, "1200 1 ");
    ck_assert_uint_eq(due_ns(), 1000 + LOCKSTEP_SECONDS(60));
    shows(".jobs q", "1-3600000000-0 1 x taken 1000\n{\"next\":0}");
}

/* The second run has another rewind during the pass of the first. */
TEST_LOOP(a_large_rewind_takes_steps_and_spares_the_timers_that_are_set_meanwhile, 0, 2)
{
    enum { MANY = 10000 };
    machine.time_ns = 100000;
    says("timer a 100100, timer x 100100", 0, "");
    for (unsigned i = 0; i < MANY; i++) {
        char script[32];
        snprintf(script, sizeof script, "timer b%u 100100", i);
        says(script, 0, "");
    }

    tick_at(50000, "");
    const uint64_t position = machine.position;
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    machine.position = position;
    machine.time_ns = 50000;
    says("when a, when x, timer y 50300", 0, "50200 100100 ");

    const uint64_t now_ns = _i == 0 ? 50000 : 1000;
    do tick_at(now_ns, "");
    while (due_ns() == now_ns + 1);
    says("when a, when x, when y", 0, _i == 0 ? "50200 50200 50300 " : "1400 1400 1600 ");
}

TEST(timers_are_listed_by_the_prefix_of_their_names)
{
    struct pb_list_keys_response page;
    struct pb_stored_pair timer;
    says("put bk v, get bk, timer a 5000, timer b1 7000, timer b2 6000, timer b3 8000, job b x", 0, "1-0-0 ");
    ck_assert_int_eq(
        direct_method(&machine, KIND_LIST_KEYS, &(struct pb_list_keys_request){slice_of("b"), slice_of("b1"), 1, true}),
        0);
    ck_assert(pb_read(direct_reply(&machine), &page) && pb_next(&page.pairs, &timer) && page.left == 1);
    ck_assert(slice_is(timer.key, "b2") && slice_is(timer.value, "v") && timer.due_ns == 6000);
}

TEST(init_makes_the_state_of_a_new_cluster_only)
{
    direct_close(&machine);
    init_script = "put a 1, timer first 0, job q x";
    open_as(&scripted);
    asked("list, when first", 0, "a=1 1 ");
    says("delete a, cancel first, put b 2", 0, "1 ");
    const struct lockstep_hash before = direct_hash(&machine);
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    ck_assert(has_hash(before));
    init_script = "reject 4 no start";
    ck_assert_int_eq(table.open(&machine.host, &(void *){NULL}), LOCKSTEP_EINVAL);
    ck_assert_str_eq(logged, "init() has failed with code 4: no start\n");
}

static uint64_t bootstrap_at_500(void *context)
{
    (void)context;
    return 500;
}

TEST(calls_before_the_first_command_see_the_time_of_the_bootstrap)
{
    void *opened;
    machine.host.bootstrap_ns = bootstrap_at_500;
    asked("client", 0, " at 500");

    init_script = "client, return 4";
    ck_assert_int_eq(table.open(&machine.host, &opened), LOCKSTEP_EINVAL);
    ck_assert_str_eq(logged, "init() has failed with code 4:  at 500\n");

    /* A host of 0.5 has a shorter struct. */
    machine.host.size = offsetof(struct lockstep_host, bootstrap_ns);
    asked("client", 0, " at 0");
}

/* --- MS14: jobs --- */

static const char *finish(const char *id, struct slice answer)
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

TEST(the_first_answer_ends_a_job_and_may_ask_for_the_next)
{
    says("job q one", 0, "1-0-0 ");
    machine.client = "ada";
    operates(".take q", "1-0-0 1 one");
    ck_assert_str_eq(finish("1-0-0", slice_of("job q two")), "");
    ck_assert_str_eq(events, "q/1-0-0 by ada=one .queue/q= ");
    ck_assert_str_eq(finish("1-0-0", slice_of("")), "refused");
    operates(".take q", "2-0-0 1 two");
    ck_assert_str_eq(finish("2-0-0", slice_of("")), "");
    says("usage", 0, "0 of -2147483648");
}

TEST(a_refused_answer_is_a_dead_letter_and_is_sent_again_under_its_workers_name)
{
    says("job q one, job q two", 0, "1-0-0 2-0-0 ");
    machine.client = "ada";
    operates(".take q {\"count\":2}", "1-0-0 1 one\n2-0-0 1 two");
    ck_assert_str_eq(finish("1-0-0", slice_of("return 4")), "refused with code 4");
    operates(".done 2-0-0 {\"data\":\"put a 1\",\"dead_letter\":\"skipped\"}", "skipped");
    shows(".dead-letters", "1 1 answer - 4 q 1-0-0 one return 4 refused with code 4\n2 1 answer - 1002 q 2-0-0 two put "
                           "a 1 skipped\n{\"next\":0}");
    machine.client = "root";
    operates(".again 2", "");
    ck_assert_str_eq(events, "q/2-0-0 by ada=two ");
    ck_assert_uint_eq(figures().jobs, 0);
}

TEST(only_the_dead_letter_has_the_text_of_a_fault_in_an_answer)
{
    says("job q one", 0, "1-0-0 ");
    operates(".take q", "1-0-0 1 one");
    ck_assert_str_eq(finish("1-0-0", slice_of("reject 1002 private")), lockstep_fault_text(&machine.host, ""));
    shows(".dead-letters", "1 1 answer - 1002 q 1-0-0 one reject 1002 private private\n{\"next\":0}");
}

TEST(an_answer_that_is_too_long_or_is_a_message_never_reaches_the_machine)
{
    static char zeros[LOCKSTEP_WORK_BYTES_MAX + 1];
    says("job q *65536, job q *65536, job q x", 0, "1-0-0 2-0-0 3-0-0 ");
    (void)shown(NOTATION_COMMAND, ".take q {\"count\":3}");
    ck_assert_str_eq(finish("1-0-0", (struct slice){zeros, sizeof zeros - 1}), "");
    ck_assert_str_eq(finish("2-0-0", (struct slice){zeros, sizeof zeros}),
                     "an answer may have 65536 bytes, but this one has 65537");
    operates(".done 3-0-0 paid {}", "a managed machine takes bytes as an answer, and no message");
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    operates(".again 1", "the machine cannot take this answer; drop the dead letter");
    operates(".again 2", "the machine cannot take this answer; drop the dead letter");
}

TEST(the_machine_handles_the_last_failure_of_a_job_or_the_job_stays)
{
    (void)shown(NOTATION_OPERATORS_COMMAND, ".configure q {\"attempts\":1}");
    says("job q one", 0, "1-0-0 ");
    operates(".take q", "1-0-0 1 one");
    tick_script = "job q two";
    operates(".fail 1-0-0 {\"attempt\":1,\"why\":\"no paper\"}", "{\"again_ms\":0}");
    ck_assert_str_eq(events, "one=no paper .queue/q= ");
    operates(".take q", "2-0-0 1 two");
    tick_at(LOCKSTEP_SECONDS(31), "job q three, reject 1");
    shows(".queue q", "{\"settings\":{\"queue\":\"q\",\"attempts\":1,\"backoff_ms\":1000,\"backoff_max_ms\":300000},"
                      "\"jobs\":0,\"waiting\":0,\"failed\":1,\"oldest_ns\":0}");
    ck_assert_uint_eq(figures().failed_jobs, 1);
}

/* Send a worker's command in the notation, under a client's name. Returns the code. */
static int32_t as_worker(const char *client, const char *line)
{
    machine.client = client;
    return direct_line(&machine, NOTATION_COMMAND, slice_of(line));
}

/* The job 1-0-0 is in its second attempt, because the lease of the first has expired. */
static void take_twice(const char *first_client, const char *second_client)
{
    says("job q one", 0, "1-0-0 ");
    ck_assert_int_eq(as_worker(first_client, ".take q"), 0);
    tick_at(LOCKSTEP_SECONDS(31), "");

    ck_assert_int_eq(as_worker(second_client, ".take q"), 0);
    ck_assert_str_eq((const char *)machine.reply, "1-0-0 2 one");
}

TEST(a_job_takes_the_answer_of_an_earlier_worker_but_not_that_of_another_client) /* BG4 */
{
    take_twice("ada", "bob");

    machine.client = "eve";
    ck_assert_str_eq(finish("1-0-0", slice_of("")), "refused");

    machine.client = "ada";
    ck_assert_str_eq(finish("1-0-0", slice_of("")), "");
    ck_assert_str_eq(events, "q/1-0-0 by ada=one ");
}

TEST(only_the_worker_with_the_lease_renews_or_fails_a_job) /* BG4 */
{
    take_twice("ada", "bob");

    ck_assert_int_eq(as_worker("ada", ".keep 1-0-0 {\"attempt\":2}"), LOCKSTEP_ABSENT);
    ck_assert_int_eq(as_worker("ada", ".fail 1-0-0 {\"attempt\":2}"), LOCKSTEP_ABSENT);

    /* Workers may share a name, so the attempt must match, too. */
    ck_assert_int_eq(as_worker("bob", ".keep 1-0-0 {\"attempt\":1}"), LOCKSTEP_ABSENT);
    ck_assert_int_eq(as_worker("bob", ".fail 1-0-0 {\"attempt\":1}"), LOCKSTEP_ABSENT);

    ck_assert_int_eq(as_worker("bob", ".keep 1-0-0 {\"attempt\":2,\"lease_ms\":9000}"), 0);
    ck_assert_uint_eq(due_ns(), LOCKSTEP_SECONDS(40));
}

TEST(a_job_is_not_found_under_the_name_of_another_queue) /* BG4 */
{
    struct pb_finish_request request = {.id = slice_of("1-0-0"), .queue = slice_of("other")};
    says("job q one, job other two", 0, "1-0-0 2-0-0 ");
    operates(".take q", "1-0-0 1 one");

    ck_assert_int_eq(direct_method(&machine, KIND_FINISH, &request), LOCKSTEP_ABSENT);

    request.queue = slice_of("q");
    ck_assert_int_eq(direct_method(&machine, KIND_FINISH, &request), 0);
}

TEST(the_back_off_of_a_job_doubles_up_to_its_limit)
{
    (void)shown(NOTATION_OPERATORS_COMMAND, ".configure q {\"backoff_max_ms\":3000}");
    says("job q one", 0, "1-0-0 ");

    operates(".take q", "1-0-0 1 one");
    operates(".fail 1-0-0 {\"attempt\":1}", "{\"again_ms\":1000}");
    operates(".take q", "");

    tick_at(due_ns(), "");
    operates(".take q", "1-0-0 2 one");
    operates(".fail 1-0-0 {\"attempt\":2}", "{\"again_ms\":2000}");

    tick_at(due_ns(), "");
    operates(".take q", "1-0-0 3 one");
    operates(".fail 1-0-0 {\"attempt\":3}", "{\"again_ms\":3000}");
}

TEST(queues_with_failed_jobs_do_not_hide_the_oldest_open_job_from_the_report)
{
    static struct application report;
    char line[64];
    says("job unserved one", 0, "1-0-0 ");

    for (int i = 0; i < APPLICATION_QUEUES_MAX; i++) {
        snprintf(line, sizeof line, ".configure q%d {\"attempts\":1}", i);
        ck_assert_int_eq(direct_operate(&machine, line), 0);
        snprintf(line, sizeof line, "job q%d two", i);
        ck_assert_int_eq(direct_say(&machine, line), 0);
        snprintf(line, sizeof line, ".take q%d", i);
        ck_assert_int_eq(as_worker(NULL, line), 0);
    }
    while (due_ns() != LOCKSTEP_NEVER) tick_at(LOCKSTEP_SECONDS(31), "reject 1");

    managed_runtime.report(machine.machine, &report);
    ck_assert_uint_eq(report.totals.failed_jobs, APPLICATION_QUEUES_MAX);
    ck_assert_uint_eq(report.totals.queues_left_out, 1);
    ck_assert_str_eq(report.queues[APPLICATION_QUEUES_MAX - 1].name, "unserved");
}

TEST(an_outage_ends_no_lease)
{
    says("job q one", 0, "1-0-0 ");
    operates(".take q", "1-0-0 1 one");
    machine.resumed_ns = LOCKSTEP_SECONDS(100);
    tick_at(LOCKSTEP_SECONDS(101), "");
    ck_assert_uint_eq(due_ns(), LOCKSTEP_SECONDS(130));
}

#define NO_HANDLER_FOR_ANSWER "this version of the machine has no handler for this answer"

TEST(timers_and_jobs_outlive_an_upgrade_and_a_version_without_handlers_loses_none)
{
    says("timer a 5000, job q one, job q two", 0, "1-0-0 2-0-0 ");
    ck_assert_int_eq(restart(&least, "1"), 0);
    (void)shown(NOTATION_COMMAND, ".take q {\"count\":2}");
    ck_assert_str_eq(finish("1-0-0", slice_of("")), NO_HANDLER_FOR_ANSWER);
    ck_assert_str_eq(finish("2-0-0", slice_of("put b 1")), NO_HANDLER_FOR_ANSWER);
    operates(".again 1", NO_HANDLER_FOR_ANSWER);
    tick_at(5000, "");
    convert_script = "timer converted 0";
    ck_assert_int_eq(restart(&scripted, "1"), 0);
    asked("when converted", 0, "5001 ");
    machine.time_ns = 5000;
    operates(".again 1", "");
    operates(".again 2", "");
    operates(".again 3", "");
    ck_assert_str_eq(events, "a= ");
    asked("list b", 0, "b=1 ");
}

/* Knows the names that begin with "k", and the queue "mail" without its answers. */
static bool script_handles(enum lockstep_work work, struct lockstep_bytes name)
{
    const char first = *(const char *)name.at;
    return first == 'k' || (first == 'm' && work == LOCKSTEP_WORK_JOB);
}

static const struct lockstep_managed *selective(void)
{
    static struct lockstep_managed definition;
    definition = scripted;
    definition.handles = script_handles;
    return &definition;
}

static bool passes_dry_run(const struct lockstep_managed *definition)
{
    static struct direct candidate;
    const struct lockstep_machine candidate_table = managed_machine(definition);
    size_t count;
    uint8_t *bytes = direct_snapshot(&machine, &count);

    direct_open(&candidate, &candidate_table);
    candidate.written_by = "1";
    candidate.checks_work = true;
    int rc = direct_restore(&candidate, bytes, count, count);

    direct_close(&candidate);
    free(bytes);
    return rc == 0;
}

TEST(a_dry_run_rejects_an_unknown_timer_unless_convert_cancels_it)
{
    says("timer known 5000", 0, "");
    ck_assert(passes_dry_run(selective()));
    ck_assert(!passes_dry_run(&least));

    says("timer other 5000", 0, "");
    ck_assert(!passes_dry_run(selective()));
    convert_script = "cancel other";
    ck_assert(passes_dry_run(selective()));
}

TEST(a_dry_run_rejects_a_version_that_would_lose_an_answer)
{
    says("job known one", 0, "1-0-0 ");
    ck_assert(passes_dry_run(selective()));
    ck_assert(!passes_dry_run(&least));

    says("job mail two", 0, "2-0-0 ");
    ck_assert(!passes_dry_run(selective()));
}

TEST(a_job_whose_answer_nobody_awaits_needs_only_its_queue)
{
    ck_assert_int_eq(restart(&least, "2"), 0);
    says("job mail one, job mail two", 0, "1-0-0 2-0-0 ");
    ck_assert(passes_dry_run(selective()));

    says("job other three", 0, "3-0-0 ");
    ck_assert(passes_dry_run(&least));
    ck_assert(!passes_dry_run(selective()));

    (void)shown(NOTATION_COMMAND, ".take mail {\"count\":2}");
    ck_assert_str_eq(finish("1-0-0", slice_of("")), "");
    ck_assert_str_eq(finish("2-0-0", slice_of("data")), NO_HANDLER_FOR_ANSWER);
}

TEST(an_answer_that_does_not_matter_leaves_no_dead_letter_after_a_forced_rollback)
{
    ck_assert_int_eq(restart(selective(), "1"), 0);
    says("job mail one, job known two", 0, "1-0-0 2-0-0 ");

    ck_assert_int_eq(restart(&least, "1"), 0);
    operates(".take mail", "1-0-0 1 one");
    operates(".take known", "2-0-0 1 two");
    ck_assert_str_eq(finish("1-0-0", slice_of("sent")), "");
    ck_assert_str_eq(finish("2-0-0", slice_of("sent")), NO_HANDLER_FOR_ANSWER);
}

TEST(work_that_a_handler_calls_malformed_can_be_retried)
{
    says("timer A 5000, job q one", 0, "1-0-0 ");
    operates(".take q", "1-0-0 1 one");
    ck_assert_str_eq(finish("1-0-0", slice_of("reject 1001 called")), "called");
    tick_at(5000, "return 1001");

    tick_script = "";
    operates(".again 1", "called");
    operates(".again 2", "");
}

TEST(a_lack_of_memory_at_any_step_of_a_tick_is_a_fault_and_leaks_nothing)
{
    char script[64];
    for (unsigned failing = 1, has_failed = true; has_failed; failing++) {
        direct_close(&machine);
        const int64_t before_bytes = heap_bytes;
        open_as(&scripted);
        says("timer A 0, timer b 0, job q one", 0, "1-0-0 ");
        operates(".take q", "1-0-0 1 one");
        snprintf(script, sizeof script, "starve %u, job q two, timer c 0, reject 1", failing);
        tick_at(LOCKSTEP_SECONDS(31), script);
        has_failed = heap_countdown == 0;
        heap_countdown = 0;
        ck_assert_int_eq(machine.outcome, has_failed ? LOCKSTEP_FATAL : LOCKSTEP_OK);
        direct_close(&machine);
        ck_assert_int_eq(heap_bytes, before_bytes);
        open_as(&scripted);
    }
}

/* --- the quota --- */

TEST(the_quota_refuses_a_command_that_ends_above_it)
{
    machine.host.first_quota_bytes = 132;
    says("put a 1, put big *1000, delete big, put b 2", 0, "");
    ck_assert_uint_eq(figures().bytes, 132);
    says("put b 22, emit e, reply fine", 1007,
         "the state has 132 bytes, its quota is 132, and this command would add 1; see `lockstep state quota`, and "
         "delete data or run `lockstep state quota SIZE`");
    ck_assert_str_eq(events, "");
    says("put b 22, reject 4 mine", 4, "mine");
    asked("list", 0, "a=1 b=2 ");
    set_quota(133);
    says("put b 22, usage", 0, "133 of 133");
}

/* Replaces the C library's function, whose effect a sanitizer's heap would hide. */
static unsigned trims;

int malloc_trim(size_t pad)
{
    (void)pad;
    trims++;
    return 1;
}

/* A batch of one command, as the runner applies it. */
static void says_and_tidies(const char *script)
{
    says(script, 0, "");
    map_release_memory(machine.map);
}

TEST(memory_goes_back_when_the_map_has_shrunk)
{
    trims = 0;
    says_and_tidies("fill 20 *1000000");
    says_and_tidies("delete key1");
    ck_assert_uint_eq(trims, 0);
    says_and_tidies("drain");
    says_and_tidies("put a 1");
    ck_assert_uint_eq(trims, 1);
}

static unsigned unsorted_free_chunks(void)
{
    static char text[65536];
    unsigned count = 0;
    FILE *file = fmemopen(text, sizeof text, "w");
    setbuf(file, NULL);
    (void)malloc_info(0, file);
    fclose(file);
    const char *line = strstr(text, "<unsorted");
    if (line != NULL) ck_assert_int_eq(sscanf(strstr(line, "count="), "count=\"%u", &count), 1);
    return count;
}

TEST(deletes_pile_up_no_work_for_the_return_of_memory)
{
    says_and_tidies("fill 60000 *200");
    for (unsigned i = 0; i < 60000; i += 2) {
        char command[32];
        snprintf(command, sizeof command, "delete key%u", i);
        lk_assert(direct_say(&machine, command) == 0); /* check's own assertions allocate memory */
        map_release_memory(machine.map);
    }
    ck_assert_uint_lt(unsorted_free_chunks(), 100);
}

TEST(above_the_quota_only_growth_is_refused)
{
    says("put a 11, put b 22, put c 33", 0, "");
    set_quota(1);
    says("put a 44", 0, "");
    says("put a 5", 0, "");
    says("delete b, put d 66", 0, "");
    says("delete c", 0, "");
    ck_assert_int_eq(direct_say(&machine, "put a 55"), 1007);
    ck_assert_int_eq(restart(&scripted, "1"), 0);
    asked("list", 0, "a=5 d=66 from=1 ");
}

TEST(timers_and_jobs_count_towards_the_quota_but_a_timer_can_always_be_moved)
{
    says("timer a 18446744073709551615, usage", 0, "149 of -2147483648");
    set_quota(1);
    ck_assert_int_eq(direct_say(&machine, "timer b 5"), LOCKSTEP_OVER_QUOTA);
    ck_assert_int_eq(direct_say(&machine, "job q x"), LOCKSTEP_OVER_QUOTA);
    says("timer a 5", 0, "");
}

TEST(a_timer_may_add_data_up_to_twice_the_quota_and_then_waits_while_the_others_fire)
{
    says("timer A 2000, timer B 3000, timer c 3000", 0, "");
    set_quota(300);
    tick_at(2000, "put a *237");
    says("usage", 0, "600 of 300");
    tick_at(3000, "put b *90");
    ck_assert_str_eq(events, "c= ");
    ck_assert_uint_eq(due_ns(), 3000 + LOCKSTEP_SECONDS(10));
    set_quota(1);
    tick_at(LOCKSTEP_SECONDS(11), "timer B 0");
    ck_assert_str_eq(events, "B= ");
}

TEST(above_twice_the_quota_an_answer_and_a_failure_wait_and_do_not_pay_for_themselves)
{
    char answer[2000] = "put a *1000, return 0,";
    memset(answer + strlen(answer), ' ', 1500);
    (void)shown(NOTATION_OPERATORS_COMMAND, ".configure q {\"attempts\":1}");
    says("job q one, job q two", 0, "1-0-0 2-0-0 ");
    operates(".take q {\"count\":2}", "1-0-0 1 one\n2-0-0 1 two");
    set_quota(1);
    ck_assert_str_eq(finish("1-0-0", slice_of(answer)), "");
    tick_at(LOCKSTEP_SECONDS(31), "put b 1");
    ck_assert_uint_eq(figures().waiting_messages, 1);
    ck_assert_str_eq(events, "");
    set_quota(10000);
    tick_at(LOCKSTEP_SECONDS(41), "put b 1");
    ck_assert_str_eq(events, "two=the worker did not answer q/1-0-0 by =one ");
    ck_assert(figures().jobs == 0 && figures().dead_letters == 0 && due_ns() == LOCKSTEP_NEVER);
}

TEST(the_quota_is_in_the_hash_and_in_the_snapshot)
{
    struct lockstep_hash without = direct_hash(&machine);
    ck_assert_uint_eq(figures().quota_bytes, LOCKSTEP_QUOTA_BYTES_DEFAULT);
    set_quota(65);
    ck_assert(!has_hash(without));
    struct lockstep_hash with = direct_hash(&machine);
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    ck_assert(has_hash(with));
    ck_assert_uint_eq(figures().quota_bytes, 65);
    ck_assert_int_eq(direct_say(&machine, "put a 1"), 1007);
}

/* --- MS5: hash, snapshots and upgrades --- */

#define ZEROS "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"
static const uint8_t pinned[] =
    "LSMS\3\0\0\0"
    "\xe8\3\0\0\0\0\0\0"
    "\xd0\7\0\0\0\0\0\0"
    "\2\0\0\0\0\0\0\0"
    "\6\0\0\0\0\0\0\0"
    "\x7e\x31\x97\x1b\xfb\xd0\x26\xd3" ZEROS ZEROS ZEROS ZEROS "\xbc\x11\xae\x5f\x44\xfc\x93\xc7";
enum { PINNED_BYTES = sizeof pinned - 1 };

TEST(hash_and_snapshot_depend_on_neither_history_nor_build) /* T44 */
{
    size_t count;
    says("fill 100, drain, put bb, put a other, put a one", 0, "");
    set_quota(1000);
    uint8_t *bytes = direct_snapshot(&machine, &count);
    ck_assert_ptr_eq(direct_machine_bytes(bytes) + PINNED_BYTES, bytes + count);
    ck_assert_mem_eq(direct_machine_bytes(bytes), pinned, PINNED_BYTES);
    ck_assert(has_hash((struct lockstep_hash){0x009f323ec9e30b9d, 0xbc7b9eae4b5f9467}));
    free(bytes);
}

TEST(the_hash_tells_where_a_key_ends)
{
    says("put a bc", 0, "");
    struct lockstep_hash before = direct_hash(&machine);
    says("delete a, put ab c", 0, "");
    ck_assert(!has_hash(before));
}

static const struct {
    size_t at, count; /* the byte that is changed, and the length that is left */
    uint8_t byte;
    int error;
    const char *why;
} corruptions[] = {
    {0, PINNED_BYTES, 'X', LOCKSTEP_ECORRUPT, "the snapshot was not written by a managed machine"},
    {0, 7, 'L', LOCKSTEP_ECORRUPT, "the snapshot was not written by a managed machine"},
    {4, PINNED_BYTES, 1, LOCKSTEP_EVERSION, RUNTIME_OTHER_FORMAT},
    {0, PINNED_BYTES - 1, 'L', LOCKSTEP_ECORRUPT, "the snapshot ends too early"},
    {8, PINNED_BYTES, 0, LOCKSTEP_ECORRUPT, "the snapshot does not match its hash"},
    {0, PINNED_BYTES + 1, 'L', LOCKSTEP_ECORRUPT, "the snapshot does not match its hash"},
};

TEST_LOOP(a_corrupt_or_foreign_snapshot_is_refused_with_the_reason_and_is_not_converted, 0,
          sizeof corruptions / sizeof *corruptions)
{
    size_t count;
    says("put bb, put a one", 0, "");
    set_quota(1000);
    uint8_t *bytes = direct_snapshot(&machine, &count);
    bytes = realloc(bytes, count + 1);
    bytes[count] = 0;

    direct_machine_bytes(bytes)[corruptions[_i].at] = corruptions[_i].byte;
    machine.written_by = "1";
    const int rc = direct_restore(&machine, bytes, count - PINNED_BYTES + corruptions[_i].count, 5);

    ck_assert_int_eq(rc, corruptions[_i].error);
    ck_assert_str_eq((const char *)machine.reply, corruptions[_i].why);
    free(bytes);
}

TEST(a_head_without_its_map_is_refused)
{
    ck_assert_int_eq(direct_restore(&machine, pinned, PINNED_BYTES, 5), LOCKSTEP_ECORRUPT);
    ck_assert_str_eq((const char *)machine.reply, "the snapshot does not match its hash");
}

TEST(the_largest_pair_comes_back_from_a_snapshot)
{
    says("put *4096 *2097152", 0, "");
    struct lockstep_hash before = direct_hash(&machine);
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    ck_assert(has_hash(before));
}

static unsigned writes_left;

static int write_until_full(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    (void)writer, (void)bytes, (void)count;
    ck_assert_uint_gt(writes_left, 0);
    return --writes_left == 0 ? LOCKSTEP_EFULL : 0;
}

TEST(a_snapshot_stops_at_the_writers_error_and_only_one_is_open)
{
    struct lockstep_writer writer = {.size = sizeof writer, .write = write_until_full};
    says("fill 100 *100000", 0, "");
    void *frozen = direct_freeze(&machine);
    ck_assert_int_eq(map_freeze(machine.map, false), LOCKSTEP_EINVAL);
    writes_left = 3;
    ck_assert_int_eq(map_write(machine.map, &writer), LOCKSTEP_EFULL);
    direct_thaw(&machine, frozen);
}

static int line_pipe[2];

static void pipe_line(void *context, const char *line)
{
    (void)context;
    if (write(line_pipe[1], line, strlen(line)) < 0) _exit(1);
}

TEST_LOOP(a_write_into_a_pair_ends_the_process_before_the_snapshot_is_complete, 0, 2)
{
    int status;
    says(_i == 0 ? "put a 1, get a, spoil" : "put a 1, get a, spoil, delete a", 0, "");
    ck_assert_int_eq(pipe(line_pipe), 0);
    pid_t child = fork();
    if (child == 0) {
        size_t count;
        (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
        machine.host.log = pipe_line;
        (void)direct_snapshot(&machine, &count);
        _exit(0);
    }
    close(line_pipe[1]);
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert(WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT);
    char line[256] = "";
    ck_assert_int_gt(read(line_pipe[0], line, sizeof line - 1), 0);
    ck_assert_ptr_nonnull(strstr(line, "a machine must not write to the bytes that lockstep_get()"));
    close(line_pipe[0]);
}

TEST(convert_runs_only_for_another_version_and_its_events_precede_the_next_command) /* MS16 */
{
    says("put a 1", 0, "");
    convert_script = "delete a, put b 2, emit e";
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    says("list", 0, "a=1 ");
    ck_assert_int_eq(restart(&scripted, "3"), 0);
    ck_assert_str_eq(events, "");
    ck_assert_uint_ne(table.due_ns(machine.machine), LOCKSTEP_NEVER);

    /* A second upgrade and a restart come before that command. */
    convert_script = "emit f";
    ck_assert_int_eq(restart(&scripted, "3"), 0);
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    says("emit g", 0, "");
    ck_assert_str_eq(events, "e= f= g= ");
    ck_assert_uint_eq(table.due_ns(machine.machine), LOCKSTEP_NEVER);

    ck_assert_int_eq(restart(&scripted, "2"), 0);
    says("list", 0, "b=2 from=3 ");
    ck_assert_str_eq(events, "");
}

static int check_forever(struct lockstep_state *state, struct lockstep_check *check)
{
    check->cursor = lockstep_format(state, "same");
    return 0;
}

TEST(a_check_whose_cursor_does_not_advance_is_rejected)
{
    static struct runtime_check check;
    static struct lockstep_managed definition;
    definition = scripted;
    definition.check = check_forever;
    ck_assert_int_eq(restart(&definition, "2"), 0);

    ck_assert_int_eq(managed_runtime.check_rows(machine.machine, &check), 0);
    ck_assert(!check.is_complete);
    ck_assert_int_eq(managed_runtime.check_rows(machine.machine, &check), LOCKSTEP_EINVAL);
    ck_assert_str_eq(check.text, "check() must advance its cursor, or clear it at the end");
}

TEST(convert_refuses_an_upgrade_with_its_reason)
{
    convert_script = "reject 1 too old";
    ck_assert_int_eq(restart(&scripted, "0.9"), LOCKSTEP_EINVAL);
    ck_assert_str_eq((const char *)machine.reply, "convert() refuses the state of version 0.9: too old");
    convert_script = "put *0";
    ck_assert_int_eq(restart(&scripted, "1"), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "version 1: a key must have 1 to 4096 bytes"));
    convert_script = "starve 1, put a 1";
    ck_assert_int_eq(restart(&scripted, "1"), LOCKSTEP_ENOMEM);
}

/* --- the memory of a frozen state --- */

TEST(a_freeze_keeps_at_most_the_frozen_state_and_later_changes_free_that)
{
    const int64_t empty_bytes = heap_bytes;
    says("fill 2000 *100", 0, "");
    const int64_t state_bytes = heap_bytes - empty_bytes;
    void *frozen = direct_freeze(&machine);
    for (int i = 0; i < 3; i++) {
        says("fill 2000 *100", 0, "");
        says("fill 2000 *100, return 1", 1, "");
    }
    ck_assert_int_lt(heap_bytes - empty_bytes, state_bytes * 22 / 10);
    direct_thaw(&machine, frozen);
    for (int i = 0; i < 200; i++) says("delete absent", 0, "");
    ck_assert_int_lt(heap_bytes - empty_bytes, state_bytes * 101 / 100);
}

TEST(few_large_changes_do_not_pile_up_behind_the_many_small_pairs_of_an_earlier_freeze)
{
    const int64_t empty_bytes = heap_bytes;
    says("fill 2000, put large *1000000", 0, "");
    const int64_t state_bytes = heap_bytes - empty_bytes;
    for (int i = 0; i < 10; i++) {
        void *frozen = direct_freeze(&machine);
        says(i == 0 ? "fill 2000" : "put large *1000000", 0, "");
        direct_thaw(&machine, frozen);
        ck_assert_int_lt(heap_bytes - empty_bytes, state_bytes * 22 / 10);
    }
}

TEST(a_value_that_grows_a_little_fits_into_the_memory_that_it_has_left)
{
    const int64_t empty_bytes = heap_bytes;
    says("put a *725000", 0, "");
    const int64_t state_bytes = heap_bytes - empty_bytes;
    ck_assert_int_lt(state_bytes, 725000 * 17 / 16);
    says("put a *750000", 0, "");
    ck_assert_int_lt(heap_bytes - empty_bytes, state_bytes + 10000);
}

TEST(changes_count_as_progress_in_proportion_to_the_map)
{
    says("fill 10 x", 0, "");
    machine.progress = 0;
    says("delete none", 0, "");
    ck_assert_uint_eq(machine.progress, 1);
    says("fill 1000 y, emit a b", 0, "");
    ck_assert_uint_eq(machine.progress, 1 + 8 * 10 + 1000 + 1); /* a call without an end would have stopped at 8 * 10 */
    machine.progress = 0;
    says("drain, return 1", 1, "");
    ck_assert_uint_eq(machine.progress, 3 * 1000); /* deleted, put back, released */
}

#define WRITES_TOO_MUCH "one call may write 32 MiB, and this one needs more; change or delete fewer keys at a time"

TEST(a_call_that_writes_too_much_is_undone_and_holds_no_further_memory) /* MS17 */
{
    machine.host.first_quota_bytes = 16 << 20;
    set_quota(1 << 30);
    says("fill 16 *2097000", 0, ""); /* 314 bytes below the limit */
    const struct lockstep_hash before = direct_hash(&machine);

    says("fill 16 *2097000, delete key0, delete key1, delete key2", 1006, WRITES_TOO_MUCH);
    says("fill 16 *2097000, emit e *400", 1006, WRITES_TOO_MUCH);
    says("fill 17 *2097000, starve 1, put a b, timer t 5, job q r, starve 0", 1006, WRITES_TOO_MUCH);
    ck_assert(has_hash(before));
}

TEST(the_write_limit_counts_neither_deleted_values_nor_convert) /* MS17 */
{
    machine.host.first_quota_bytes = 16 << 20;
    set_quota(1 << 30);
    size_t count;
    uint8_t *snapshot = direct_snapshot(&machine, &count);

    convert_script = "fill 20 *2000000";
    machine.written_by = "1";
    ck_assert_int_eq(direct_restore(&machine, snapshot, count, count), 0);
    free(snapshot);

    says("count key, drain", 0, "20");
}

/* --- prefetching --- */

/* A batch of scripts, and the keys that the map was told about, with a semicolon after each announcement. */
static struct scripted_batch {
    struct lockstep_batch interface;
    const char *const *scripts; /* ends with NULL */
    bool has_suspect;
    struct lockstep_command command;
    unsigned hint_count;
    char announced[256];
} scripted_batch;

static const struct lockstep_command *scripted_batch_next(struct lockstep_batch *interface)
{
    const char *script = *scripted_batch.scripts;
    (void)interface;
    if (script == NULL) return NULL;

    scripted_batch.scripts++;
    scripted_batch.command = machine.command;
    scripted_batch.command.payload = (const void *)script;
    scripted_batch.command.payload_bytes = (uint32_t)strlen(script);
    machine.answered = 0;
    return &scripted_batch.command;
}

static size_t scripted_batch_peek(struct lockstep_batch *interface, struct lockstep_payload *ret, size_t capacity)
{
    const char *const *scripts = scripted_batch.scripts;
    size_t count = 0;
    (void)interface;

    for (; !scripted_batch.has_suspect && count < capacity && scripts[count] != NULL; count++)
        ret[count] = (struct lockstep_payload){(const void *)scripts[count], (uint32_t)strlen(scripts[count])};
    return count;
}

static void note_announcement(struct lockstep_map *map, uint32_t keyspace, const struct lockstep_bytes *keys,
                              size_t count)
{
    char *end = strchr(scripted_batch.announced, 0);
    (void)map;
    ck_assert_uint_eq(keyspace, MANAGED_PAIRS);

    for (size_t i = 0; i < count; i++) end = mempcpy(end, keys[i].at, keys[i].count);
    strcpy(end, ";");
}

/* Each capital letter of a script is a key. */
static void script_prefetch(struct lockstep_prefetch *prefetch, struct lockstep_bytes command)
{
    scripted_batch.hint_count++;
    lockstep_prefetch_key(prefetch, (struct lockstep_bytes){NULL, 0});

    for (size_t i = 0; i < command.count; i++) {
        const char key = ((const char *)command.at)[i];
        if (isupper(key)) lockstep_prefetch_key(prefetch, (struct lockstep_bytes){&key, 1});
    }
}

static void apply_scripts(const char *const *scripts, bool has_suspect)
{
    scripted_batch =
        (struct scripted_batch){{sizeof scripted_batch.interface, 0, scripted_batch_next, scripted_batch_peek},
                                scripts,
                                .has_suspect = has_suspect};
    ck_assert_int_eq(table.apply(machine.machine, &scripted_batch.interface, &machine.replies), 0);
}

TEST(a_large_state_announces_the_keys_of_whole_commands_but_never_those_of_a_suspect)
{
    static const char *const scripts[] = {"put A B", "put C DEFGHIJKL", "put M NOPQRSTUVWXYZABCD",
                                          "put E F", "get G",           NULL};
    struct lockstep_managed definition = least;
    definition.prefetch = script_prefetch;
    direct_close(&machine);
    open_as(&definition);
    machine.host.map->prefetch = note_announcement;

    says("fill 10 v", 0, "");
    apply_scripts(scripts, false);
    ck_assert_uint_eq(scripted_batch.hint_count, 0);

    says("fill 33000 v", 0, "");
    apply_scripts(scripts, true);
    ck_assert_uint_eq(scripted_batch.hint_count, 0);

    says("delete A, delete E", 0, "");
    apply_scripts(scripts, false);
    ck_assert_str_eq(scripted_batch.announced, "ABCDEFGHIJKL;MNOPQRSTUVWXYZAB;EFG;");
    says("list A, list E", 0, "A=B E=F ");
}

TEST(a_call_announces_the_valid_ones_of_its_first_keys_but_only_in_a_large_state)
{
    scripted_batch = (struct scripted_batch){0};
    machine.host.map->prefetch = note_announcement;

    says("fill 10 v, prefetch AB", 0, "");
    ck_assert_str_eq(scripted_batch.announced, "");

    says("fill 33000 v, prefetch AB, prefetch -, prefetch C-DEFGHIJKLMNOPQRS", 0, "");
    ck_assert_str_eq(scripted_batch.announced, "AB;CDEFGHIJKLMNOPQ;");
}
