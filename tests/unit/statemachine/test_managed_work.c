/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_work.c - the timers and jobs of a managed state machine. */
#include <stdio.h>
#include <stdlib.h>

#include "statemachine/runtime/background/reason.h"
#include "tests/unit/statemachine/script_rig.h"

TEST_FIXTURE(script_rig_setup, script_rig_teardown);

/* --- MS13: timers --- */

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
