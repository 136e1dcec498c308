/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed.c - the rules of statemachine/runtime/managed/README.md, on a machine with scripts as commands.
 * tests/fuzz/fuzz_managed.c tests the map at size. The texts and numbers that are compared here are replicated (MS9). */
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
#include "tests/unit/statemachine/script_rig.h"

TEST_FIXTURE(script_rig_setup, script_rig_teardown);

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

    /* Ids still grow with the time. Otherwise a cluster that is restored to this point would repeat the next ones. */
    machine.time_ns = LOCKSTEP_SECONDS(1700000005);
    says("id", 0, "1800000005000000 ");
    machine.time_ns = LOCKSTEP_SECONDS(1600000000);
    says("id, reject 5 no", 5, "no");
    ck_assert_int_eq(restart(&scripted, NULL), 0);
    machine.time_ns = LOCKSTEP_SECONDS(1600000002);
    says("id", 0, "1800000007000000 ");

    machine.time_ns = UINT64_MAX / 2;
    says("id, id", 0, "8000000000000000 8000000000000001 ");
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
    ck_assert_uint_eq(machine.progress, 0); /* the default budget needs none */
    says("allow 200000, delete none", 0, "");
    ck_assert_uint_eq(machine.progress, 1);
    says("allow 200000, fill 1000 y, emit a b", 0, "");
    ck_assert_uint_eq(machine.progress, 1 + 8 * 10 + 1000 + 1); /* a call without an end would have stopped at 8 * 10 */
    machine.progress = 0;
    says("allow 200000, drain, return 1", 1, "");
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
