/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed.c - the rules of statemachine/managed/README.md, on a machine whose commands are scripts.
 * tests/fuzz/fuzz_managed.c tests the map at size. The texts and numbers that are compared here are replicated (MS9). */
#include "statemachine/managed/managed.h"

#include <malloc.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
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
        STEP("starve") heap_countdown = (unsigned)number;
        STEP("client")(void) lockstep_printf(state, "%s at %d", state->command->client, (int)state->command->time_ns);
        STEP("reject") return lockstep_reject(state, number, second);
        STEP("return") return number;
#undef STEP
    }
    return 0;
}

static const char *tick_script, *due_script, *convert_script;

static int script_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    return script_run(state, lockstep_string(state, command));
}

static int script_tick(struct lockstep_state *state)
{
    return script_run(state, tick_script);
}

static uint64_t script_due_ns(struct lockstep_state *state)
{
    struct lockstep_bytes due;
    (void)script_run(state, due_script);
    return lockstep_get(state, lockstep_text("due"), &due) ? strtoull(lockstep_string(state, due), NULL, 10)
                                                           : LOCKSTEP_NEVER;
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
                                                 .due_ns = script_due_ns,
                                                 .tick = script_tick,
                                                 .convert = script_convert};
static const struct lockstep_managed least = {
    .size = sizeof(struct lockstep_managed), .name = "scripted", .version = "2", .apply = script_apply};

/* --- the rig --- */

static struct lockstep_machine table;
static struct direct machine;
static char events[256], logged[1024];

static void note_event(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count)
{
    (void)replies;
    size_t used = strlen(events);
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
    tick_script = due_script = convert_script = "";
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

/* --- MS1 to MS3: calls --- */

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
    asked("client", 0, "alice at 0");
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

TEST(a_query_changes_nothing)
{
    says("put a 1", 0, "");
    asked("put a 2", 1008, "only a command may call lockstep_put(); use `lockstep propose`");
    asked("emit e", 1008, "only a command may call lockstep_emit(); use `lockstep propose`");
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
    ck_assert(table.due_ns == NULL);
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

/* --- ticks --- */

TEST(a_tick_that_makes_progress_gets_the_next_tick_at_once)
{
    ck_assert_uint_eq(due_ns(), LOCKSTEP_NEVER);
    says("put due 500", 0, "");
    ck_assert_uint_eq(due_ns(), 500);
    tick_at(600, "put done 1, emit rang");
    ck_assert_str_eq(events, "rang= ");
    ck_assert_uint_eq(due_ns(), 601);
    tick_at(700, "put done 1");
    ck_assert_uint_eq(due_ns(), 500); /* M9: a tick a second */
    tick_at(800, "put due 5000");
    ck_assert_uint_eq(due_ns(), 5000);
    tick_at(5000, "delete due");
    ck_assert_uint_eq(due_ns(), LOCKSTEP_NEVER);
}

TEST(a_refused_tick_is_undone_and_logged_once_until_a_tick_makes_progress)
{
    says("put due 500", 0, "");
    tick_at(600, "delete due, emit rang, reject 3 not now");
    ck_assert_int_eq(machine.outcome, LOCKSTEP_REJECT);
    ck_assert_str_eq(events, "");
    ck_assert_uint_eq(due_ns(), 500);
    tick_at(700, "reject 4 nor now");
    ck_assert_str_eq(logged, "tick() was refused with code 3, and is tried again: not now\n");
    logged[0] = 0;
    tick_at(800, "put done 1");
    tick_at(900, "reject 5 again");
    ck_assert_str_eq(logged, "tick() was refused with code 5, and is tried again: again\n");
}

TEST(due_ns_runs_once_and_before_its_command_is_finished) /* so that a crash there is blamed on the command */
{
    due_script = "delete due";
    says("put due 500", 0, "");
    ck_assert_ptr_nonnull(strstr(logged, "due_ns()"));
    due_script = "";
    ck_assert_uint_eq(due_ns(), 0);
}

TEST(due_ns_changes_nothing_and_its_failure_is_logged)
{
    due_script = "delete due";
    says("put due 500", 0, "");
    ck_assert_uint_eq(due_ns(), 0); /* so the timer is not lost */
    ck_assert_ptr_nonnull(strstr(logged, "due_ns() was refused with code 1008"));
    asked("list", 0, "due=500 ");
}

/* --- MS6: the quota --- */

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

TEST(memory_goes_back_when_the_map_has_shrunk) /* MS12 */
{
    trims = 0;
    says("fill 20 *1000000", 0, "");
    says("delete key1", 0, "");
    ck_assert_uint_eq(trims, 0);
    says("drain", 0, "");
    says("put a 1", 0, "");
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

TEST(deletes_pile_up_no_work_for_the_return_of_memory) /* MS12 */
{
    says("fill 60000 *200", 0, "");
    for (unsigned i = 0; i < 60000; i += 2) {
        char command[32];
        snprintf(command, sizeof command, "delete key%u", i);
        lk_assert(direct_say(&machine, command) == 0); /* check's own assertions allocate memory */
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

TEST(a_tick_may_add_data_up_to_twice_the_quota)
{
    set_quota(66);
    says("put a 1", 0, "");
    tick_at(1000, "put b 2");
    tick_at(2000, "put c 3");
    ck_assert_ptr_nonnull(
        strstr(logged, "tick() was refused with code 1007, and is tried again: the state would grow"));
    asked("list", 0, "a=1 b=2 ");
    set_quota(1);
    tick_at(3000, "delete b, put c 3");
    asked("list", 0, "a=1 c=3 ");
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

/* --- MS4, MS5, MS7: hash, snapshots and upgrades --- */

static const uint8_t pinned[] = "LSMS\1\0\0\0"
                                "\xe8\3\0\0\0\0\0\0"
                                "\2\0\0\0\0\0\0\0"
                                "\6\0\0\0\0\0\0\0"
                                "\x74\xfe\xed\x9d\xe7\x1a\x9f\x6b\x7a\x53\x47\x5a\xf3\x25\x9a\x0f"
                                "\1\0\0\0\3\0\0\0aone"
                                "\2\0\0\0\0\0\0\0bb";
enum { PINNED_BYTES = sizeof pinned - 1 };

TEST(hash_and_snapshot_depend_on_neither_history_nor_build) /* T44 */
{
    size_t count;
    says("fill 100, drain, put bb, put a other, put a one", 0, "");
    set_quota(1000);
    uint8_t *bytes = direct_snapshot(&machine, &count);
    ck_assert_uint_eq(count, PINNED_BYTES);
    ck_assert_mem_eq(bytes, pinned, count);
    ck_assert(has_hash((struct lockstep_hash){0xe606944d61b7cc58, 0x81e63c857b7f0214}));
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
    {0, 8, 'L', LOCKSTEP_ECORRUPT, "the snapshot was not written by a managed machine"},
    {4, PINNED_BYTES, 2, LOCKSTEP_EVERSION, RUNTIME_OTHER_FORMAT},
    {0, PINNED_BYTES - 1, 'L', LOCKSTEP_ECORRUPT, "the snapshot ends too early"},
    {49, PINNED_BYTES, 0x10, LOCKSTEP_ECORRUPT, "a key or a value in the snapshot is too long"},
    {54, PINNED_BYTES, 0x20, LOCKSTEP_ECORRUPT, "a key or a value in the snapshot is too long"},
    {56, PINNED_BYTES, 'c', LOCKSTEP_ECORRUPT, "the keys in the snapshot are out of order"},
    {48, PINNED_BYTES, 0, LOCKSTEP_ECORRUPT, "the keys in the snapshot are out of order"},
    {57, PINNED_BYTES, 'O', LOCKSTEP_ECORRUPT, "the snapshot does not match its hash"},
    {0, PINNED_BYTES + 1, 'L', LOCKSTEP_ECORRUPT, "the snapshot does not match its hash"},
};

TEST_LOOP(a_corrupt_or_foreign_snapshot_is_refused_with_the_reason_and_is_not_converted, 0,
          sizeof corruptions / sizeof *corruptions)
{
    uint8_t bytes[sizeof pinned];
    memcpy(bytes, pinned, sizeof bytes);
    bytes[corruptions[_i].at] = corruptions[_i].byte;
    machine.written_by = "1";
    ck_assert_int_eq(direct_restore(&machine, bytes, corruptions[_i].count, 5), corruptions[_i].error);
    ck_assert_str_eq((const char *)machine.reply, corruptions[_i].why);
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
    void *frozen = direct_freeze(&machine), *second;
    ck_assert_int_eq(table.snapshot_begin(machine.machine, &second), LOCKSTEP_EINVAL);
    writes_left = 3;
    ck_assert_int_eq(table.snapshot_write(machine.machine, frozen, &writer), LOCKSTEP_EFULL);
    table.snapshot_end(machine.machine, frozen);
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

TEST(convert_runs_only_for_another_version_and_has_no_events)
{
    says("put a 1", 0, "");
    convert_script = "delete a, put b 2, emit e";
    ck_assert_int_eq(restart(&scripted, "2"), 0);
    says("list", 0, "a=1 ");
    ck_assert_int_eq(restart(&scripted, "3"), 0);
    ck_assert_str_eq(events, "");
    says("list", 0, "b=2 from=3 ");
    ck_assert_str_eq(events, "");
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
    table.snapshot_end(machine.machine, frozen);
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
        table.snapshot_end(machine.machine, frozen);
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

TEST(changes_count_as_progress_in_proportion_to_the_map) /* MS11 */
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
