/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_profile.c - a runner counts and times calls by method, and tells admission control what they cost. */
#include <stdio.h>

#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

enum { COMMANDS = PROFILE_ROW_UNNAMED + PROFILE_COMMAND, QUERIES = PROFILE_ROW_UNNAMED + PROFILE_QUERY };
enum { FIRST_NAMED = PROFILE_FIXED_ROWS };

static struct runner_rig rig;

/* A command is an action and an optional method name. The actions: o succeeds, r rejects with the code of a fault,
 * s is slow, and d is divided into a success and a fault. */
static int scripted_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    const struct lockstep_host *host = rig_probe()->host;
    (void)machine;

    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        char text[256] = "";
        memcpy(text, command->payload, command->payload_bytes);
        if (text[1] != 0) host->name_call(host->context, "", text + 1);

        if (text[0] == 'r') replies->answer(replies, LOCKSTEP_REJECT, LOCKSTEP_FAULTED, NULL, 0);
        if (text[0] == 's') rig.now_ns += PROFILE_SLOW_NS;
        if (text[0] != 'd') continue;

        host->end_call(host->context, 0, NULL, 0);
        host->name_call(host->context, "order", "pay");
        host->end_call(host->context, LOCKSTEP_FAULTED, "oops", 4);
    }
    return 0;
}

static void begin(void)
{
    rig_open(&rig);
    rig.machine.apply = scripted_apply;
    rig.look_ns = 1;
    rig_start(&rig);
}

static void finish(void)
{
    rig_close(&rig);
}

TEST_FIXTURE(begin, finish);

static void apply_all(void)
{
    rig_commit(&rig);
    rig_run(&rig);
}

static void apply_many(const char *command)
{
    entry_begin(&rig);
    for (unsigned i = 0; i < 1000; i++) entry_add(&rig, command);
    entry_end(&rig, ENTRY_COMMANDS);
    apply_all();
}

/* The name, and the calls that were ok, rejected and faulted. */
static const char *row_text(unsigned number)
{
    static char text[200];
    const struct profile_row *row = &rig.channel.profile->rows[number];
    snprintf(text, sizeof text, "%s %d %d %d", row->key.name, (int)row->calls[0], (int)row->calls[1],
             (int)row->calls[2]);
    return text;
}

static void expect_record(enum record_type type, unsigned row, log_position first, log_position last)
{
    struct mailbox_record record;
    struct profile_record head;
    ck_assert(mailbox_peek(&rig.channel.calls, &record));
    memcpy(&head, record.bytes, sizeof head);
    mailbox_pass(&rig.channel.calls);

    ck_assert_uint_eq(record.type, type);
    ck_assert_uint_eq(head.row, row);
    ck_assert_uint_eq(head.position, first);
    ck_assert_uint_eq(head.last_position, last);
}

TEST(calls_are_counted_by_method_and_outcome)
{
    apply_many("o");
    entry(&rig, "ohold", "o", "r", "rhold", "o", "d", "o");
    apply_all();

    ck_assert_str_eq(row_text(COMMANDS), "apply 1004 1 0");
    ck_assert_str_eq(row_text(FIRST_NAMED), "hold 1 1 0");
    ck_assert_str_eq(row_text(FIRST_NAMED + 1), "order.pay 0 0 1");
    expect_record(RECORD_FAULTED_CALL, FIRST_NAMED + 1, 1006, 1006);
}

TEST(query_without_an_answer_is_a_fault_after_the_last_command)
{
    apply_many("o");
    rig_ask(&rig, (struct query_record){0}, "count");
    rig_ask(&rig, (struct query_record){0}, "r");
    rig_ask(&rig, (struct query_record){0}, "n");
    rig_run(&rig);

    ck_assert_str_eq(row_text(QUERIES), "query 1 1 1");
    expect_record(RECORD_FAULTED_CALL, QUERIES, 1000, 1000);
}

TEST(quick_calls_share_a_reading_of_the_clock_until_one_is_slow)
{
    apply_many("o");
    const uint64_t readings = rig.now_ns;
    apply_many("o");
    ck_assert_uint_lt(rig.now_ns - readings, 10);

    entry(&rig, "o", "s", "o");
    entry(&rig, "o", "s", "o");
    apply_all();
    expect_record(RECORD_SLOW_CALL, COMMANDS, 2001, 2003);
    expect_record(RECORD_SLOW_CALL, COMMANDS, 2005, 2005);
}

TEST(time_goes_to_the_method_that_has_spent_it)
{
    apply_many("oquick");
    rig.now_ns += PROFILE_SLOW_NS; /* idle */
    entry(&rig, "oquick", "sreport", "oquick");
    apply_all();

    ck_assert_uint_lt(rig.channel.profile->rows[FIRST_NAMED].spent_ns, 1000);
    ck_assert_uint_eq(rig.channel.profile->rows[FIRST_NAMED + 1].spent_ns / 1000, PROFILE_SLOW_NS / 1000);
    expect_record(RECORD_SLOW_CALL, FIRST_NAMED + 1, 1002, 1002);
}

TEST(invalid_and_surplus_names_share_a_row)
{
    entry(&rig, "o\"} 1\n");
    for (unsigned i = 0; i < 300; i++) {
        char command[16];
        snprintf(command, sizeof command, "o%u", i);
        entry(&rig, command);
    }
    apply_all();

    ck_assert_str_eq(row_text(FIRST_NAMED), "0 1 0 0");
    ck_assert_str_eq(row_text(PROFILE_ROW_OTHER + PROFILE_COMMAND), "(other) 51 0 0");
}

enum { SLOW_MS = PROFILE_SLOW_NS / 1000000 };

TEST(each_answer_has_the_cost_of_its_own_command_and_the_board_keeps_it)
{
    const struct cost_board *costs = &rig.channel.board->costs;
    rig.channel.board->answer_from = 1;
    rig.now_ns += PROFILE_SLOW_NS; /* idle time */
    entry(&rig, "o", "s", "o");
    apply_all();

    for (log_position position = 1; position <= 3; position++) {
        struct runner_answer answer;
        ck_assert(rig_answer(&rig, &answer) && answer.reply.has_cost);
        ck_assert_uint_eq(answer.reply.cost_ms, position == 2 ? SLOW_MS : 0);
        ck_assert_uint_eq(costs_find_ms(costs, position), answer.reply.cost_ms);
    }
    ck_assert_uint_eq(costs_find_ms(costs, 2 + COSTS_RECENT_MAX), 0);
    ck_assert_uint_eq(costs->command_ms, SLOW_MS);
    ck_assert_uint_eq(costs->pause_ms, 0);
}

static int apply_slow_ticks(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine, (void)replies;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;)
        if (command->kind == LOCKSTEP_TICK) rig.now_ns += PROFILE_SLOW_NS;
    return 0;
}

static int answer_slow_query(void *machine, const uint8_t *query, size_t bytes, struct lockstep_replies *replies)
{
    (void)machine, (void)query, (void)bytes;
    rig.now_ns += PROFILE_SLOW_NS;
    replies->answer(replies, LOCKSTEP_OK, 0, NULL, 0);
    return 0;
}

static uint64_t never_due_ns(void *machine)
{
    (void)machine;
    return UINT64_MAX;
}

TEST(ticks_and_queries_are_pauses_and_add_nothing_to_the_cost_of_commands)
{
    rig.machine.apply = apply_slow_ticks;
    rig.machine.query = answer_slow_query;
    rig.machine.due_ns = never_due_ns;
    rig_start(&rig);
    const struct cost_board *costs = &rig.channel.board->costs;

    rig.kind = COMMAND_TICK;
    entry(&rig, "");
    rig.kind = COMMAND_MACHINE;
    entry(&rig, "o");
    apply_all();
    ck_assert_uint_eq(costs->pause_ms, SLOW_MS);

    ck_assert(rig_ask(&rig, (struct query_record){0}, "report"));
    entry(&rig, "o");
    apply_all();
    ck_assert_uint_eq(costs->pause_ms, 2 * SLOW_MS);
    ck_assert_uint_eq(costs->command_ms, 0);
}
