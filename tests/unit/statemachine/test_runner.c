/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner.c - the runner on one thread: applying, answering, hashing and stopping (H10, H11, H1 to H7). */
#include "base/text.h"
#include "tests/support/unit.h"
#include "proto/api/pb.h"
#include "tests/unit/statemachine/runner_rig.h"

#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "lockstep/errors.h"

static struct runner_rig rig;

static void start_world(void)
{
    rig_open(&rig);
    rig_start(&rig);
}

static void expect_applied(log_position position, int32_t code, const char *reply)
{
    struct runner_answer answer;
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_int_eq(answer.reply.error, 0);
    ck_assert_uint_eq(answer.position, position);
    ck_assert_int_eq(answer.reply.code, code);
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(reply));
    ck_assert_mem_eq(answer.reply.body, reply, answer.reply.body_bytes);
}

static void expect_query(int error, int32_t code, raft_index index, const char *reply)
{
    struct runner_answer answer;
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.position, 0);
    ck_assert_int_eq(answer.reply.error, error);
    ck_assert_int_eq(answer.reply.code, code);
    ck_assert_uint_eq(answer.reply.index, index);
    ck_assert_uint_eq(answer.reply.body_bytes, strlen(reply));
    ck_assert_mem_eq(answer.reply.body, reply, answer.reply.body_bytes);
}

static void expect_no_answer(void)
{
    struct runner_answer answer;
    ck_assert(!rig_answer(&rig, &answer));
}

static void ask(raft_index min_index, const char *query)
{
    ck_assert(rig_ask(&rig, (struct query_record){.min_index = min_index}, query));
}

static void run(void)
{
    rig_commit(&rig);
    rig_run(&rig);
}

static bool hash_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

/* --- applying --- */

TEST(committed_commands_are_applied_in_order_each_with_its_place)
{
    start_world();
    rig.seq = 22; /* without a session, seq is only passed through */
    entry(&rig, "ea", "ebc");
    entry(&rig, "e");
    entry(&rig, "edef");
    rig_give(&rig, 2); /* two of the three entries */
    ck_assert_uint_eq(rig_run(&rig), 1);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 2);
    ck_assert_uint_eq(rig_probe()->applied, 3);
    rig_give(&rig, 3);
    rig_run(&rig);
    static const struct {
        raft_index index;
        size_t bytes;
    } expected[] = {{1, 2}, {1, 3}, {2, 1}, {3, 4}};
    ck_assert_uint_eq(rig_probe()->applied, 4);
    for (unsigned i = 0; i < 4; i++) {
        const struct probe_seen *seen = &rig_probe()->seen[i];
        ck_assert_uint_eq(seen->index, expected[i].index);
        ck_assert_uint_eq(seen->position, i + 1);
        ck_assert_uint_eq(seen->payload_bytes, expected[i].bytes);
        ck_assert_uint_eq(seen->term, 3);
        ck_assert_uint_eq(seen->time_ns, 1000 * expected[i].index);
        ck_assert_uint_eq(seen->session, 0);
        ck_assert_uint_eq(seen->seq, 22);
    }
    ck_assert_uint_eq(rig_status(&rig).applied_position, 4);
    ck_assert_uint_eq(rig_status(&rig).commands, 4);
    ck_assert_uint_eq(rig_status(&rig).batches, 2);
    rig_close(&rig);
}

TEST(payloads_are_read_where_they_lie)
{
    start_world();
    entry(&rig, "ea", "eb");
    run();
    for (unsigned i = 0; i < 2; i++) {
        const uint8_t *payload = rig_probe()->seen[i].payload;
        ck_assert(payload >= rig.channel.inbox.bytes);
        ck_assert(payload < rig.channel.inbox.bytes + rig.channel.inbox.capacity);
    }
    rig_close(&rig);
}

TEST(entries_without_commands_pass_and_nothing_is_applied)
{
    start_world();
    entry_empty(&rig, ENTRY_TERM);
    entry_configuration(&rig, 0);
    entry_empty(&rig, ENTRY_COMMANDS);
    entry_empty(&rig, ENTRY_TYPE_IGNORABLE | 77);
    run();
    ck_assert_uint_eq(rig_status(&rig).applied_index, 4);
    ck_assert_uint_eq(rig_probe()->batches, 0);
    entry(&rig, "ex");
    run();
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_uint_eq(rig_probe()->seen[0].position, 1);
    rig_close(&rig);
}

TEST(commands_inside_an_ignored_entry_take_their_positions_and_are_not_applied)
{
    start_world();
    entry_begin(&rig);
    entry_add(&rig, "ex");
    entry_add(&rig, "ey");
    entry_end(&rig, ENTRY_TYPE_IGNORABLE | 1);
    entry(&rig, "ez");
    run();
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_uint_eq(rig_probe()->seen[0].position, 3);
    rig_close(&rig);
}

TEST(an_unknown_entry_parks_and_nothing_after_it_is_applied) /* T61 */
{
    start_world();
    entry(&rig, "ea");
    entry_empty(&rig, 9);
    entry(&rig, "eb");
    rig_give(&rig, 1);
    rig_run(&rig);
    ck_assert(!rig_status(&rig).parked);
    ask(1, "count");
    ask(2, "count");
    ask(1, "count");
    rig_give(&rig, 3);
    unsigned wakes = rig.node_wakes;
    rig_run(&rig);
    ck_assert(rig_status(&rig).parked);
    ck_assert(!rig_status(&rig).failed);
    ck_assert_uint_gt(rig.node_wakes, wakes);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 1);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    ck_assert_ptr_nonnull(strstr(rig_line(&rig), "entry 2 is of type 9"));
    expect_query(0, 0, 1, "1");
    expect_query(LOCKSTEP_EUNAVAILABLE, 0, 1, ""); /* entry 2 will never be applied */
    expect_query(0, 0, 1, "1");
    expect_no_answer();
    rig_run(&rig);
    ck_assert_uint_eq(rig_probe()->applied, 1);
    rig_close(&rig);
}

TEST(an_unknown_entry_inside_a_run_ends_it)
{
    start_world();
    entry(&rig, "ea");
    entry_empty(&rig, 9);
    run();
    ck_assert(rig_status(&rig).parked);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 1);
    rig_close(&rig);
}

TEST(a_run_takes_no_further_entry_after_a_mebibyte)
{
    static char payload[600000] = "n";
    start_world();
    for (unsigned i = 0; i < 6; i++) {
        entry_begin(&rig);
        entry_add_bytes(&rig, payload, sizeof payload);
        entry_end(&rig, ENTRY_COMMANDS);
    }
    rig_commit(&rig);
    ck_assert(runner_work(rig.runner));
    ck_assert_uint_eq(rig_status(&rig).applied_index, 2);
    ck_assert_uint_eq(rig_run(&rig), 2);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 6);
    ck_assert_uint_eq(rig_status(&rig).batches, 3);
    rig_close(&rig);
}

TEST(a_missing_repeated_or_overwritten_entry_stops_the_machine) /* T62 */
{
    enum { MISSING, REPEATED, ENTRY_OVERWRITTEN, RECORD_OVERWRITTEN, CASES };
    for (unsigned i = 0; i < CASES; i++) {
        start_world();
        entry(&rig, "ea");
        run();
        entry(&rig, "eb");
        entry(&rig, "ec");
        uint8_t *record = rig.channel.inbox.bytes + rig.channel.inbox.position;
        if (i == MISSING) rig.given++;
        if (i == REPEATED) rig.given--;
        rig_commit(&rig);
        if (i == ENTRY_OVERWRITTEN) record[MAILBOX_RECORD_HEADER_BYTES + offsetof(struct entry_header, term)]++;
        if (i == RECORD_OVERWRITTEN) memset(record, 0x7f, MAILBOX_RECORD_HEADER_BYTES);
        rig_run(&rig);
        expect_fault(&rig, CAUSE_GARBAGE, 0);
        ck_assert_uint_eq(rig_probe()->applied, 1);
        rig_close(&rig);
    }
}

/* --- answers --- */

TEST(commands_of_this_node_are_answered_in_order_and_others_are_not)
{
    start_world();
    entry(&rig, "ea", "eb");
    entry(&rig, "ec", "rno", "n");
    rig.channel.board->answer_from = 2;
    run();
    ck_assert_uint_eq(rig.node_wakes, 1);
    expect_applied(2, 0, "b");
    expect_applied(3, 0, "c");
    expect_applied(4, 7, "no");
    expect_applied(5, 0, ""); /* not answered by the machine: OK and empty */
    expect_no_answer();
    rig.channel.board->answer_from = UINT64_MAX;
    entry(&rig, "ed");
    run();
    expect_no_answer();
    ck_assert_uint_eq(rig.node_wakes, 1);
    rig_close(&rig);
}

TEST(an_answer_carries_index_position_and_the_longest_reply)
{
    start_world();
    char text[32];
    snprintf(text, sizeof text, "b%d", LOCKSTEP_REPLY_BYTES_MAX);
    rig.channel.board->answer_from = 1;
    entry(&rig, "ea");
    entry(&rig, text);
    run();
    struct runner_answer answer;
    expect_applied(1, 0, "a");
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.reply.index, 2);
    ck_assert_uint_eq(answer.reply.body_bytes, LOCKSTEP_REPLY_BYTES_MAX);
    ck_assert_int_eq(answer.reply.body[LOCKSTEP_REPLY_BYTES_MAX - 1], 'b');
    rig_close(&rig);
}

static int apply_and_look(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    ck_assert_ptr_nonnull(batch->next(batch));
    for (log_position position = 1; position <= 2; position++) {
        replies->answer(replies, LOCKSTEP_OK, 0, "done", 4);
        expect_no_answer();
        ck_assert_uint_eq(rig_status(&rig).applied_position, position - 1);
        ck_assert_int_eq(batch->next(batch) == NULL, position == 2);
        expect_applied(position, 0, "done");
        ck_assert_uint_eq(rig_status(&rig).applied_position, position);
    }
    return 0;
}

TEST(an_answer_is_published_only_when_the_machine_asks_for_the_next_command) /* H7 */
{
    rig_open(&rig);
    rig.machine.apply = apply_and_look;
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
    entry(&rig, "a", "b");
    run();
    ck_assert_uint_eq(rig_status(&rig).applied_position, 2);
    rig_close(&rig);
}

TEST(a_full_answer_queue_stops_the_machine_inside_an_entry_and_the_node_wakes_it)
{
    start_world();
    rig.channel.board->answer_from = 1;
    /* Each answer is large. The runner pauses when the queue has no space for a reply of the maximum size. */
    entry_begin(&rig);
    for (unsigned i = 0; i < 9; i++) entry_add(&rig, "b2000000");
    entry_end(&rig, ENTRY_COMMANDS);
    entry(&rig, "eend");
    rig_commit(&rig);
    ask(1, "count");
    ask(0, "count");
    ck_assert(!runner_work(rig.runner)); /* the runner sleeps although work is left */
    uint64_t before = rig_probe()->applied;
    ck_assert_uint_gt(before, 0);
    ck_assert_uint_lt(before, 9);
    ck_assert_uint_eq(rig_status(&rig).applied_index, 0); /* H1: a partly applied entry does not count */
    ck_assert(!runner_work(rig.runner));
    ck_assert_uint_eq(rig_probe()->applied, before);
    ck_assert_uint_eq(rig.node_wakes, 1);
    unsigned wakes = rig.wakes[RUNNER_MACHINE];
    log_position position = 1;
    struct runner_answer answer;
    unsigned rounds = 0;
    while (position <= 9) {
        while (rig_answer(&rig, &answer)) {
            ck_assert_uint_ne(answer.position, 0); /* no query ran inside the entry */
            ck_assert_uint_eq(answer.position, position);
            ck_assert_uint_eq(answer.reply.body_bytes, 2000000);
            position++;
            if (position > 9) break;
        }
        if (position > 9) break;
        ck_assert_uint_gt(rig.wakes[RUNNER_MACHINE], wakes); /* taking the answers must wake the runner */
        wakes = rig.wakes[RUNNER_MACHINE];
        (void)runner_work(rig.runner);
        ck_assert_uint_lt(rounds++, 20);
    }
    rig_run(&rig);
    expect_applied(10, 0, "end");
    expect_query(0, 0, 2, "10");
    expect_query(0, 0, 2, "10");
    expect_no_answer();
    ck_assert_uint_eq(rig_status(&rig).applied_index, 2);
    ck_assert_uint_eq(rig_probe()->applied, 10);
    for (unsigned i = 0; i < 10; i++) ck_assert_uint_eq(rig_probe()->seen[i].position, i + 1);
    rig_close(&rig);
}

static void take_all_answers(void)
{
    struct runner_answer answer;
    while (rig_answer(&rig, &answer)) ck_assert_uint_ne(answer.position, 0);
}

TEST(no_query_runs_inside_an_entry_though_there_is_space_for_its_answer) /* H1 */
{
    start_world();
    rig.channel.board->answer_from = 1;
    entry_begin(&rig);
    for (unsigned i = 0; i < 6; i++) entry_add(&rig, "b2000000");
    entry_end(&rig, ENTRY_COMMANDS);
    rig_commit(&rig);
    ask(0, "count");
    rig_probe()->at_end = take_all_answers; /* as the loop might, at the worst moment */
    unsigned wakes = rig.wakes[RUNNER_MACHINE];
    (void)runner_work(rig.runner);
    ck_assert_uint_gt(rig.wakes[RUNNER_MACHINE], wakes);
    ck_assert_uint_gt(rig_probe()->applied, 0);
    ck_assert_uint_lt(rig_probe()->applied, 6);
    expect_no_answer();
    rig_probe()->at_end = NULL;
    rig_run(&rig);
    struct runner_answer answer;
    while (rig_answer(&rig, &answer) && answer.position != 0) continue;
    ck_assert_uint_eq(answer.reply.index, 1);
    ck_assert_mem_eq(answer.reply.body, "6", answer.reply.body_bytes);
    rig_close(&rig);
}

TEST(a_follower_applies_though_nobody_takes_answers)
{
    start_world();
    for (unsigned i = 0; i < 50; i++) entry(&rig, "b2000000");
    run();
    ck_assert_uint_eq(rig_status(&rig).applied_index, 50);
    ck_assert_uint_eq(rig.node_wakes, 0);
    rig_close(&rig);
}

TEST(nothing_is_allocated_after_open)
{
    rig_open(&rig);
    for (unsigned i = 0; i < 600; i++) entry(&rig, "ea", "rb");
    rig_start(&rig);
    rig.channel.board->answer_from = 1;
    ck_assert(true); /* Check allocates the last assertion's file name; make that equal in both measurements */
    struct mallinfo2 before = mallinfo2();
    rig_commit(&rig);
    for (uint64_t i = 0; i < 20; i++) ask(600, "count");
    rig_run(&rig);
    struct runner_answer answer;
    unsigned answers = 0;
    while (rig_answer(&rig, &answer)) answers++;
    ck_assert_uint_eq(answers, 1220);
    struct mallinfo2 after = mallinfo2();
    ck_assert_uint_eq(before.uordblks, after.uordblks);
    ck_assert_uint_eq(before.hblkhd, after.hblkhd);
    rig_close(&rig);
}

TEST(a_long_run_wakes_the_loop_before_its_end)
{
    start_world();
    rig.channel.board->answer_from = 1;
    for (unsigned i = 0; i < 100; i++) entry(&rig, "ea", "eb", "ec", "ed", "ee", "ef");
    rig_commit(&rig);
    ck_assert_uint_eq(rig_run(&rig), 1);
    ck_assert_uint_eq(rig.node_wakes, 600 / 256 + 1);
    rig_close(&rig);
}

/* --- queries --- */

TEST(a_query_tells_the_position_of_the_last_command)
{
    struct runner_answer answer;
    start_world();
    entry(&rig, "ea");
    entry(&rig, "eb");
    rig_give(&rig, 2);
    ask(2, "count");
    rig_run(&rig);
    ck_assert(rig_answer(&rig, &answer));
    ck_assert_uint_eq(answer.position, 0);
    ck_assert_uint_eq(answer.reply.position, 2);
    rig_close(&rig);
}

TEST(a_query_waits_for_its_index_and_the_others_wait_behind_it) /* T48 */
{
    start_world();
    entry(&rig, "ea");
    entry(&rig, "eb");
    ask(0, "count");
    ask(2, "count");
    ask(0, "echo:third");
    rig_run(&rig);
    expect_query(0, 0, 0, "0");
    expect_no_answer();
    rig_give(&rig, 1);
    rig_run(&rig);
    expect_no_answer();
    rig_give(&rig, 2);
    rig_run(&rig);
    expect_query(0, 0, 2, "2");
    expect_query(0, 0, 2, "third");
    expect_no_answer();
    ck_assert_uint_eq(rig_status(&rig).queries, 3);
    rig_close(&rig);
}

TEST(a_query_of_a_committed_index_is_answered_in_the_step_that_applies_it)
{
    start_world();
    entry(&rig, "ea");
    rig_commit(&rig);
    ask(1, "count");
    ck_assert(!runner_work(rig.runner));
    expect_query(0, 0, 1, "1");
    rig_close(&rig);
}

TEST(a_plain_machine_never_sees_the_request_of_a_method)
{
    struct runner_answer answer;
    struct pb_error error;
    start_world();
    rig.channel.board->answer_from = 1;
    rig.kind = KIND_ASK;
    entry(&rig, "F");
    run();
    ck_assert(rig_answer(&rig, &answer));
    ck_assert(answer.reply.error == 0 && answer.reply.code == LOCKSTEP_NO_METHOD);
    ck_assert(pb_read(slice_of_bytes(answer.reply.body, answer.reply.body_bytes), &error));
    ck_assert_uint_eq(error.code, LOCKSTEP_NO_METHOD);
    ck_assert_uint_eq(rig_probe()->applied, 0);

    ck_assert(rig_ask(&rig, (struct query_record){.kind = KIND_SHOW}, "count"));
    rig_run(&rig);
    ck_assert(rig_answer(&rig, &answer));
    ck_assert(answer.reply.error == 0 && answer.reply.code == LOCKSTEP_NO_METHOD);
    ck_assert(pb_read(slice_of_bytes(answer.reply.body, answer.reply.body_bytes), &error));
    ck_assert_uint_eq(error.code, LOCKSTEP_NO_METHOD);
    rig_close(&rig);
}

TEST(a_query_that_fails_fails_alone)
{
    start_world();
    static const char *const failing[] = {"E", "2", "F", "n", "L"};
    for (uint64_t i = 0; i < 5; i++) ask(0, failing[i]);
    ask(0, "r");
    ask(0, "echo:");
    rig_run(&rig);
    for (uint64_t i = 0; i < 5; i++) expect_query(LOCKSTEP_EINVAL, 0, 0, "");
    expect_query(0, 7, 0, "refused");
    expect_query(0, 0, 0, "");
    ck_assert(!rig_status(&rig).failed);
    entry(&rig, "ea");
    run();
    ck_assert_uint_eq(rig_status(&rig).applied_index, 1);
    rig_close(&rig);
}

TEST(a_machine_without_query_says_so)
{
    rig_open(&rig);
    rig.machine.query = NULL;
    rig_start(&rig);
    ask(0, "count");
    rig_run(&rig);
    expect_query(LOCKSTEP_EINVAL, 0, 0, "");
    rig_close(&rig);
}

TEST(a_full_query_queue_has_space_again_when_its_queries_are_answered)
{
    start_world();
    unsigned taken = 0;
    while (rig_ask(&rig, (struct query_record){0}, "echo:x")) taken++;
    ck_assert_uint_gt(taken, 10);
    rig_run(&rig);
    ask(0, "echo:x");
    for (unsigned i = 0; i < taken; i++) expect_query(0, 0, 0, "x");
    expect_no_answer();
    rig_close(&rig);
}

TEST(queries_wait_for_space_for_their_answers)
{
    start_world();
    for (uint64_t i = 0; i < 9; i++) ask(0, "b");
    ck_assert(!runner_work(rig.runner));
    unsigned answers = 0;
    struct runner_answer answer;
    for (unsigned rounds = 0; answers < 9; rounds++) {
        ck_assert_uint_lt(rounds, 20);
        while (rig_answer(&rig, &answer)) {
            answers++;
            ck_assert_uint_eq(answer.reply.body_bytes, LOCKSTEP_REPLY_BYTES_MAX);
        }
        (void)runner_work(rig.runner);
    }
    expect_no_answer();
    rig_close(&rig);
}

TEST(queries_do_not_keep_commands_waiting)
{
    rig_open(&rig);
    rig.setup.queries_bytes = 1 << 20;
    rig_start(&rig);
    for (uint64_t i = 0; i < 2000; i++) ask(0, "count");
    entry(&rig, "ea");
    rig_commit(&rig);
    ck_assert(runner_work(rig.runner)); /* a step runs a bounded number of queries */
    ck_assert_uint_eq(rig_status(&rig).applied_index, 1);
    ck_assert_uint_lt(rig_status(&rig).queries, 1000);
    rig_run(&rig);
    ck_assert_uint_eq(rig_status(&rig).queries, 2000);
    rig_close(&rig);
}

/* --- stopping --- */

static const struct breach {
    const char *command;
    enum fault_cause cause;
    int detail;
    const char *why;
} breaches[] = {
    {"F", CAUSE_FATAL, 42, "out of memory"},
    {"P", CAUSE_POISON, 0, ""},
    {"U", CAUSE_FATAL, 0, ""},
    {"E", CAUSE_RETURNED, -3, ""},
    {"2", CAUSE_BAD_ANSWER, 0, "it answered a command twice"},
    {"c", CAUSE_BAD_ANSWER, 0, "it answered OK with a code"},
    {"0", CAUSE_BAD_ANSWER, 0, "it answered REJECT without a code above 0"},
    {"L", CAUSE_LONG_REPLY, 0, "the limit is 2 MiB"},
    {"N", CAUSE_BAD_ANSWER, 0, "its reply is NULL, but has a length"},
    {"v0", CAUSE_BAD_ANSWER, 0, "the name of an event must have 1 to 1024 bytes"},
    {"v1025", CAUSE_BAD_ANSWER, 0, "the name of an event must have 1 to 1024 bytes"},
    {"V1", CAUSE_BAD_ANSWER, 0, "its event is NULL, but has a length"},
    {"V2098177", CAUSE_BAD_ANSWER, 0, "its event is longer than LOCKSTEP_EVENT_BYTES_MAX"},
    {"q", CAUSE_EARLY_RETURN, 0, ""},
};

TEST(fatal_and_each_breach_of_the_contract_stop_the_machine_for_good)
{
    for (size_t i = 0; i < sizeof breaches / sizeof breaches[0]; i++) {
        start_world();
        rig.channel.board->answer_from = 1;
        entry(&rig, "ea");
        run();
        entry(&rig, "eb", breaches[i].command, "ec");
        entry(&rig, "ed");
        rig_commit(&rig);
        ask(0, "count");
        ck_assert(!runner_work(rig.runner));
        struct runner_status status = rig_status(&rig);
        expect_fault(&rig, breaches[i].cause, breaches[i].detail);
        ck_assert_int_eq(rig.channel.board->fault.call, CALL_APPLY);
        ck_assert_str_eq(rig.channel.board->why, breaches[i].why);
        ck_assert_uint_eq(status.call.at.index, 2);
        ck_assert_uint_eq(status.call.at.position, 3);
        ck_assert_uint_eq(status.applied_position, 2);
        ck_assert_uint_eq(rig.node_wakes, 2);
        expect_applied(1, 0, "a"); /* earlier commands keep their answers */
        expect_applied(2, 0, "b");

        entry(&rig, "ee");
        run();
        expect_no_answer(); /* neither for the faulty command (H7) nor for the query (H4) */
        ck_assert_uint_eq(rig_probe()->applied, 3);
        ck_assert_uint_eq(rig_status(&rig).applied_index, 1); /* H1 */
        rig_close(&rig);
    }
}

TEST(an_answer_without_a_command_stops_the_machine)
{
    start_world();
    entry(&rig, "ea", "a");
    run();
    expect_fault(&rig, CAUSE_BAD_ANSWER, 0);
    ck_assert_str_eq(rig.channel.board->why, "it answered no command");
    rig_close(&rig);
}

TEST(an_apply_that_fails_before_it_takes_a_command_names_the_first)
{
    start_world();
    entry(&rig, "ea");
    run();
    entry(&rig, "eb");
    rig_probe()->fails_at_once = true;
    run();
    expect_fault(&rig, CAUSE_RETURNED, -1);
    ck_assert_uint_eq(rig_status(&rig).call.at.index, 2);
    ck_assert_uint_eq(rig_status(&rig).call.at.position, 2);
    rig_close(&rig);
}

TEST(a_failure_after_the_batch_is_blamed_exactly_once_the_batch_is_suspected)
{
    start_world();
    entry(&rig, "ea");
    run();
    rig.seq = 22;
    entry(&rig, "eb", "late", "ec");
    entry(&rig, "ed");
    run();
    expect_fault(&rig, CAUSE_RETURNED, -1);
    struct runner_call call = rig_status(&rig).call;
    ck_assert_uint_eq(call.batch_position, 2);
    ck_assert_uint_eq(call.at.position, 5);

    rig.setup.suspects_first = call.batch_position;
    rig.setup.suspects_last = call.at.position;
    rig_start(&rig);
    rig.channel.board->answer_from = 2;
    run();
    expect_fault(&rig, CAUSE_RETURNED, -1);
    call = rig_status(&rig).call;
    ck_assert_uint_eq(call.at.index, 2);
    ck_assert_uint_eq(call.at.position, 3);
    ck_assert_uint_eq(call.suspect.seq, 22);
    ck_assert_uint_eq(call.suspect.hash, channel_request_hash(COMMAND_MACHINE, "", (const uint8_t *)"late", 4));
    ck_assert_uint_eq(rig_status(&rig).applied_position, 2);
    expect_applied(2, 0, "b");
    expect_no_answer();
    rig_close(&rig);
}

TEST(each_suspect_has_a_batch_of_its_own)
{
    static const log_position batch_ends[] = {2, 3, 4, 5, 7};
    rig_open(&rig);
    rig.setup.suspects_first = 3;
    rig.setup.suspects_last = 5;
    rig_start(&rig);
    entry(&rig, "e", "e", "e", "e");
    entry(&rig, "e", "e", "e");
    rig_commit(&rig);
    for (unsigned i = 0; i < 5; i++) {
        ck_assert_int_eq(runner_work(rig.runner), i < 4);
        ck_assert_uint_eq(rig_probe()->batches, i + 1);
        ck_assert_uint_eq(rig_status(&rig).applied_position, batch_ends[i]);
    }
    rig_close(&rig);
}

static int open_fails(const struct lockstep_host *host, void **ret_machine)
{
    ck_assert_uint_eq(host->abi, LOCKSTEP_MACHINE_ABI);
    ck_assert_uint_eq(host->size, sizeof *host);
    *ret_machine = &rig;
    return -1;
}

TEST(a_machine_that_does_not_open_is_an_error_and_is_not_closed)
{
    rig_open(&rig);
    rig.machine.open = open_fails;
    rig_start(&rig);
    expect_fault(&rig, CAUSE_RETURNED, -1);
    ck_assert_int_eq(rig.channel.board->fault.call, CALL_OPEN);
    ck_assert(!rig_status(&rig).started);
    rig_close(&rig);
}

TEST(session_limits_out_of_range_are_refused_before_the_machine_is_opened)
{
    rig_open(&rig);
    rig.setup.sessions.window = 0;
    ck_assert_int_eq(rig_prepare(&rig), LOCKSTEP_EINVAL);
    ck_assert_ptr_null(rig.runner);
    rig_close(&rig);
}

TEST(the_machine_gets_the_constants_of_its_cluster) /* H12 */
{
    rig_open(&rig);
    rig.setup.constants = (struct machine_constants){5 << 20, {1, [LOCKSTEP_SECRET_BYTES - 1] = 2}, 7};
    rig_start(&rig);
    const struct lockstep_host *host = rig_probe()->host;
    ck_assert(LOCKSTEP_HAS(host, secret));
    ck_assert_mem_eq(host->secret, rig.setup.constants.secret, LOCKSTEP_SECRET_BYTES);
    ck_assert_uint_eq(host->first_quota_bytes, 5 << 20);
    ck_assert_uint_eq(host->bootstrap_ns(host->context), 7000000000);
    rig_close(&rig);
}

TEST(a_line_of_the_machine_reaches_the_log)
{
    start_world();
    rig_probe()->host->log(rig_probe()->host->context, "a line");
    ck_assert_str_eq(rig_line(&rig), "a line");
    ck_assert_uint_eq(rig.node_wakes, 1);
    rig_close(&rig);
}

TEST(a_long_line_is_truncated_and_a_line_without_space_is_dropped)
{
    char line[2000] = "";
    memset(line, 'x', sizeof line - 1);
    start_world();
    for (unsigned i = 0; i < 1000; i++) rig_probe()->host->log(rig_probe()->host->context, line);
    ck_assert_uint_eq(strlen(rig_line(&rig)), CHANNEL_TEXT_BYTES_MAX - 1);
    unsigned lines = 1;
    while (rig_line(&rig)[0] != 0) lines++;
    ck_assert_uint_lt(lines, 1000);
    rig_close(&rig);
}

/* --- hashes --- */

/* Apply the history from `seed` in batches and at times chosen by `way`. Returns the status once the runner is idle. */
static struct runner_status apply_history(uint64_t seed, struct random *way, bool answered)
{
    struct random history;
    random_seed(&history, seed);
    rig_open(&rig);
    rig.setup.suspects_first = random_between(way, 1, 2000);
    rig.setup.suspects_last = rig.setup.suspects_first + random_below(way, 500);
    rig_start(&rig);
    if (answered) rig.channel.board->answer_from = random_between(way, 1, 100);
    for (unsigned i = 0; i < 1500; i++) {
        uint64_t commands = random_below(&history, 4);
        entry_begin(&rig);
        for (uint64_t j = 0; j < commands; j++) {
            char text[32];
            static const char kinds[] = "ern";
            snprintf(text, sizeof text, "%c%llu", kinds[random_below(&history, 3)],
                     (unsigned long long)random_below(&history, 1000));
            entry_add(&rig, text);
        }
        entry_end(&rig, ENTRY_COMMANDS);
        if (random_below(way, 10) == 0) rig_commit(&rig);
        if (random_below(way, 10) == 0) (void)runner_work(rig.runner);
        struct runner_answer answer;
        if (random_below(way, 20) == 0)
            while (rig_answer(&rig, &answer)) continue;
    }
    run();
    struct runner_status status = rig_status(&rig);
    rig_close(&rig);
    return status;
}

TEST(hashes_do_not_depend_on_how_the_log_was_split_into_runs)
{
    uint64_t seed = unit_seed(0x68617368);
    struct random way;
    random_seed(&way, seed + 1);
    struct runner_status first = apply_history(seed, &way, false);
    ck_assert_uint_eq(first.hash_index, 1500);
    ck_assert(first.has_state_hash);
    for (uint64_t i = 0; i < unit_rounds(20); i++) {
        struct runner_status again = apply_history(seed, &way, i % 2 == 0);
        ck_assert_uint_eq(again.applied_index, first.applied_index);
        ck_assert_uint_eq(again.hash_index, first.hash_index);
        ck_assert(hash_equal(again.state_hash, first.state_hash));
        ck_assert(hash_equal(again.reply_hash, first.reply_hash));
    }
    struct runner_status other = apply_history(seed + 7, &way, false);
    ck_assert(!hash_equal(other.state_hash, first.state_hash));
    ck_assert(!hash_equal(other.reply_hash, first.reply_hash));
}

static struct lockstep_hash reply_hash_of(const char *first, const char *second)
{
    start_world();
    entry(&rig, first, second);
    run();
    struct lockstep_hash hash = rig_status(&rig).reply_hash;
    rig_close(&rig);
    return hash;
}

TEST(the_reply_hash_sees_bytes_codes_and_order)
{
    struct lockstep_hash hash = reply_hash_of("ea", "eb");
    ck_assert(hash_equal(hash, reply_hash_of("ea", "eb")));
    ck_assert(!hash_equal(hash, reply_hash_of("eb", "ea")));
    ck_assert(!hash_equal(hash, reply_hash_of("ea", "rb"))); /* another code, the same bytes */
    ck_assert(!hash_equal(hash, reply_hash_of("eab", "e")));
    ck_assert(!hash_equal(hash, reply_hash_of("ea", "ec")));
    ck_assert(hash_equal(reply_hash_of("n", "ea"), reply_hash_of("e", "ea"))); /* no answer counts as an empty OK */
}

TEST(at_rest_the_hash_is_that_of_the_commit_index_however_it_was_reached)
{
    for (unsigned way = 0; way < 3; way++) {
        start_world();
        ck_assert_uint_eq(rig_status(&rig).hash_index, 0); /* before the first entry, too */
        for (unsigned i = 1; i <= 2100; i++) {
            entry_empty(&rig, ENTRY_TERM);
            if (way == 0) rig_give(&rig, i);
            if (way == 0 || (way == 1 && i % 100 == 0)) rig_run(&rig);
            if (way == 0) ck_assert_uint_eq(rig_status(&rig).hash_index, i);
        }
        rig_give(&rig, 2100);
        rig_run(&rig);
        ck_assert_uint_eq(rig_status(&rig).hash_index, 2100);
        rig_close(&rig);
    }
}

TEST(a_replica_that_never_rests_shows_multiples_of_1024)
{
    start_world();
    for (unsigned i = 1; i <= 4000; i++) entry_empty(&rig, ENTRY_TERM);
    rig_commit(&rig);
    for (raft_index expected = 1024; expected <= 3072; expected += 1024) {
        ck_assert(runner_work(rig.runner));
        ck_assert_uint_eq(rig_status(&rig).hash_index, expected);
        ck_assert_uint_eq(rig_status(&rig).applied_index, expected); /* hashed exactly there */
    }
    rig_run(&rig);
    ck_assert_uint_eq(rig_status(&rig).hash_index, 4000);
    rig_close(&rig);
}

TEST(the_first_entry_of_a_second_is_a_checkpoint_also_within_a_backlog)
{
    start_world();
    for (uint64_t i = 1; i <= 6; i++) {
        entry_begin(&rig);
        rig.open.time_ns = i * 300000000;
        entry_add(&rig, "e");
        entry_end(&rig, ENTRY_COMMANDS);
    }
    run();
    ck_assert_uint_eq(rig_status(&rig).checkpoint.index, 4);
    ck_assert_uint_eq(rig_status(&rig).checkpoint.state.high, 1 + 2 + 3 + 4); /* the probe adds up the positions */
    rig_close(&rig);
}

TEST(a_machine_whose_hash_is_switched_off_has_none)
{
    rig_open(&rig);
    rig.setup.without_hash = true;
    rig_start(&rig);
    entry(&rig, "ea");
    run();
    ck_assert(!rig_status(&rig).has_state_hash);
    ck_assert_uint_eq(rig_status(&rig).state_hash.high, 0);
    ck_assert_uint_eq(rig_status(&rig).hash_index, 1);
    rig_close(&rig);
}

/* --- ticks and peek --- */

static uint64_t due_by_count(void *machine)
{
    return 100 + ((struct probe *)machine)->applied;
}

TEST(only_a_machine_with_due_ns_gets_ticks_and_its_due_time_is_published)
{
    for (unsigned has_timers = 0; has_timers < 2; has_timers++) {
        rig_open(&rig);
        if (has_timers) rig.machine.due_ns = due_by_count;
        rig_start(&rig);
        ck_assert_uint_eq(rig_status(&rig).tick_due_ns, has_timers ? 100 : UINT64_MAX);
        rig.channel.board->answer_from = 1;
        rig.kind = COMMAND_TICK;
        entry(&rig, "");
        run();
        expect_applied(1, 0, "");
        ck_assert_uint_eq(rig_probe()->applied, has_timers);
        ck_assert_uint_eq(rig_status(&rig).tick_due_ns, has_timers ? 101 : UINT64_MAX);
        rig_close(&rig);
    }
}

static char peeked[128];

/* Notes each command with the payloads that peek() shows after it. */
static int apply_and_peek(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    (void)replies;
    struct lockstep_payload ahead[2];
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        text_append(peeked, sizeof peeked, " %c:", command->payload[0]);
        for (size_t i = 0, count = batch->peek(batch, ahead, 2); i < count; i++)
            text_append(peeked, sizeof peeked, "%.*s", (int)ahead[i].count, (const char *)ahead[i].bytes);
    }
    return (int)batch->peek(batch, ahead, 2);
}

TEST_LOOP(peek_shows_the_rest_of_an_entry_without_skipped_commands_unless_it_may_have_caused_a_fault, 0, 3)
{
    static const struct lockstep_runtime entities = {.size = sizeof entities, .kind = RUNTIME_ENTITIES};
    static const struct {
        const struct lockstep_runtime *runtime;
        log_position suspect;
        const char *peeked;
    } cases[] = {
        {NULL, 0, " y:z z: a:bc b:c c: d:ef e:fg f:g g: h:"},
        {NULL, 4, " y: z: a: b: c: d: e: f: g: h:"},
        {&entities, 4, " y:z z: a: b: c: d:ef e:fg f:g g: h:"},
    };

    peeked[0] = 0;
    rig_open(&rig);
    rig.machine.apply = apply_and_peek;
    rig.machine.runtime = cases[_i].runtime;
    rig.setup.suspects_first = rig.setup.suspects_last = cases[_i].suspect;
    rig_start(&rig);
    entry(&rig, "y", "z");
    entry(&rig, "a", "b", "c");
    entry(&rig, "d", "skipped", "e", "f", "g");
    entry(&rig, "h");
    rig_skip(&rig, 7, 0, 0);
    run();
    ck_assert_str_eq(peeked, cases[_i].peeked);
    ck_assert(!rig_status(&rig).failed);
    rig_close(&rig);
}

/* --- metrics --- */

static struct metric metrics[METRICS_MAX];

static void metric_set(const char *name, const char *type, uint64_t value)
{
    rig_probe()->host->metric(rig_probe()->host->context, name, type, value);
}

static const char *metrics_text(void)
{
    static char text[256];
    text[0] = 0;
    for (size_t i = 0, count = metrics_read(rig.channel.metrics, metrics); i < count; i++)
        text_append(text, sizeof text, " %s/%s=%d", metrics[i].key.name, metrics[i].key.type, (int)metrics[i].value);
    return text;
}

TEST(metrics_are_sorted_and_a_wrong_name_is_logged_once)
{
    static const char *const wrong[] = {"a b", "a\"", "a\n", "a_name_of_thirty_two_characters_", NULL};
    start_world();
    metric_set("b", "y", 1);
    metric_set("a", "", 2);
    metric_set("b", "x", 3);
    metric_set("b", "y", 4);
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) metric_set(wrong[i], "", 5);
    metric_set("a", NULL, 5);
    metric_set("a", "\xff", 5);
    metric_set("a", memset((char[METRIC_LABEL_BYTES + 1]){0}, 'x', METRIC_LABEL_BYTES), 5);
    metric_set("b", "z-\xc3\xa9", 6);
    metric_set("", "x", 5);
    ck_assert_str_eq(metrics_text(), " a/=2 b/x=3 b/y=4 b/z-\xc3\xa9=6");
    ck_assert_ptr_nonnull(strstr(rig_line(&rig), "the metric \"a b\" of type \"\" is not shown"));
    ck_assert_str_eq(rig_line(&rig), "");
    rig_close(&rig);
}

TEST(a_full_table_of_metrics_takes_only_new_values)
{
    char type[16];
    start_world();
    for (unsigned i = 0; i <= METRICS_MAX; i++) {
        snprintf(type, sizeof type, "%03u", i);
        metric_set("a", type, i);
    }
    metric_set("a", "255", 7);
    ck_assert_uint_eq(metrics_read(rig.channel.metrics, metrics), METRICS_MAX);
    ck_assert_uint_eq(metrics[255].value, 7);
    ck_assert_ptr_nonnull(strstr(rig_line(&rig), "\"256\" is not shown"));
    rig_close(&rig);
}

TEST(an_overwritten_table_of_metrics_shows_no_wrong_or_repeated_key) /* X1 */
{
    start_world();
    struct metric_table *table = rig.channel.metrics;
    memset(table->keys, 'a', sizeof table->keys);
    table->count = UINT64_MAX;
    table->keys[1] = table->keys[9] = (struct metric_key){"twice", "x"};
    table->keys[5] = (struct metric_key){"a\"} 1", ""};
    ck_assert_str_eq(metrics_text(), " twice/x=0");
    rig_close(&rig);
}

static uint8_t *spaces[4];

/* Here an entry's offset is its index. The node copies the entries 2 and 3 just when the runner has found entry 2. */
static const uint8_t *log_at_index(void *context, uint64_t index)
{
    (void)context;
    for (raft_index i = 2; index == 2 && i <= 3; rig.channel.board->copied_index = i++)
        memcpy(spaces[i], rig.entries[i], ((const struct entry_header *)(void *)rig.entries[i])->bytes);
    return rig.entries[index];
}

TEST(mapped_entry_is_read_in_place_until_the_node_has_copied_it)
{
    enum { PAYLOAD_OFFSET = ENTRY_HEADER_BYTES + COMMAND_HEADER_BYTES };
    rig_open(&rig);
    rig.log_at = log_at_index;
    rig_start(&rig);
    for (raft_index i = 1; i <= 3; i++) {
        entry(&rig, "e");
        ck_assert(channel_put_mapped_entry(&rig.channel, rig.entries[i], i, NULL, 0, &spaces[i]));
    }
    ck_assert(runner_work(rig.runner));
    ck_assert_uint_eq(rig.channel.board->unmapped_index, 0);
    rig_run(&rig);
    ck_assert_uint_eq(rig.channel.board->unmapped_index, 3);
    for (raft_index i = 1; i <= 3; i++)
        ck_assert_ptr_eq(rig_probe()->seen[i - 1].payload, (i == 1 ? rig.entries[i] : spaces[i]) + PAYLOAD_OFFSET);
    rig_close(&rig);
}
