/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_budget.c - the budget and the CPU limit of a managed state machine's calls (MS18). */
#include <stdio.h>

#include "tests/unit/statemachine/script_rig.h"

TEST_FIXTURE(script_rig_setup, script_rig_teardown);

static void reopen_with_budget(uint64_t budget)
{
    static struct lockstep_managed definition;
    direct_close(&machine);

    definition = scripted;
    definition.budget = budget;
    open_as(&definition);
}

static void expect_over_budget(const char *script, unsigned budget)
{
    char text[64];
    snprintf(text, sizeof text, "more than its budget of %u accesses", budget);
    const struct lockstep_hash before = direct_hash(&machine);

    ck_assert_int_eq(direct_say(&machine, script), LOCKSTEP_BAD_SIZE);
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, text));
    ck_assert_ptr_nonnull(strstr((const char *)machine.reply, "lockstep_allow()"));
    ck_assert(has_hash(before));
}

TEST(a_command_may_use_exactly_the_default_budget)
{
    says("put a 1, read 99999 a", 0, "");
    expect_over_budget("put b 1, read 100000 a", 100000);
    says("put b 1, read 99999 a", 0, "");
}

static const struct {
    const char *script;
    unsigned cost;
} costs[] = {
    {"get small", 1},     {"get absent", 1},   {"get large", 3},     {"put new *1023", 1},
    {"put new *1024", 2}, {"delete large", 1}, {"delete absent", 1}, {"count", 1},
    {"list", 3 + 1 + 1},  {"when t", 1},       {"timer t 5", 2},     {"emit a b, reply c", 0},
};

TEST_LOOP(each_access_costs_one_and_one_more_for_each_kib, 0, sizeof costs / sizeof *costs)
{
    char script[80];
    reopen_with_budget(100);
    says("put large *2048, put small 1", 0, "");

    snprintf(script, sizeof script, "%s, read %u small", costs[_i].script, 101 - costs[_i].cost);
    expect_over_budget(script, 100);

    snprintf(script, sizeof script, "%s, read %u small", costs[_i].script, 100 - costs[_i].cost);
    ck_assert_int_eq(direct_say(&machine, script), 0);
}

static const struct {
    const char *script;
    unsigned turns;
} loops[] = {{"walk a", 110000}, {"counts", 110000}, {"flood a", 110001}};

TEST_LOOP(a_loop_ends_but_accesses_just_beyond_the_budget_succeed, 0, sizeof loops / sizeof *loops)
{
    says("put a 1", 0, "");
    for (unsigned round = 0; round < 2; round++) {
        script_turns = 0;
        expect_over_budget(loops[_i].script, 100000);
        ck_assert_uint_eq(script_turns, loops[_i].turns);
    }
}

TEST(a_call_beyond_its_raised_budget_has_the_cpu_limit_again)
{
    expect_over_budget("allow 150000, read 150001 a", 150000);
    ck_assert_uint_eq(machine.cpu_limit_ms, 2000);
}

static uint8_t abandoned; /* see struct lockstep_host */

static const volatile uint8_t *abandoned_address(void *context)
{
    (void)context;
    return &abandoned;
}

static void abandon_queries(uint8_t how)
{
    machine.host.abandoned = abandoned_address;
    abandoned = how;
}

TEST_LOOP(each_access_of_an_abandoned_query_restarts_its_cpu_time_and_finds_its_key, 1, 3)
{
    says("put a 1", 0, "");
    abandon_queries((uint8_t)_i);
    const uint64_t restarts = machine.cpu_restarts;

    asked("read 200000 a, count", 0, "1");
    ck_assert_uint_eq(machine.cpu_restarts - restarts, 200001);
}

TEST(an_abandoned_query_must_return_once_it_is_overdue_and_has_cost_a_budget)
{
    abandon_queries(1);
    asked("read 200000 a, told", 0, "no");

    abandon_queries(2);
    asked("read 100000 a, told", 0, "no");
    asked("read 100001 a, told", 0, "yes");
    asked("allow 0, read 100001 a, told", 0, "no");
    says("told", 0, "no");
}

TEST(the_unwinding_of_an_abandoned_query_is_not_reported_as_a_bug)
{
    abandon_queries(2);
    ck_assert_int_eq(direct_ask(&machine, "read 100001 a, fault unwound"), LOCKSTEP_GRPC_ABORTED);
    ck_assert_str_eq(logged, "");
}

TEST(an_exception_beyond_the_budget_is_not_reported_as_a_bug)
{
    expect_over_budget("read 100001 a, fault missing", 100000);
    ck_assert_str_eq(logged, "");
}

TEST(allow_raises_the_budget_of_one_call_and_never_lowers_it)
{
    says("read 50000 a, allow 150000, read 100000 a", 0, "");
    expect_over_budget("read 50000 a, allow 150000, read 100001 a", 150000);
    says("allow 5, read 100000 a", 0, "");
    expect_over_budget("read 100001 a, allow 150000", 100000);
}

TEST(a_larger_budget_of_the_plugin_raises_the_cpu_limit_in_proportion)
{
    ck_assert_uint_eq(table.cpu_limit_ms, 2000);
    reopen_with_budget(10);
    ck_assert_uint_eq(table.cpu_limit_ms, 2000);

    reopen_with_budget(300000);
    ck_assert_uint_eq(table.cpu_limit_ms, 6000);
    says("read 300000 a", 0, "");
    expect_over_budget("read 300001 a", 300000);

    reopen_with_budget(UINT64_MAX);
    ck_assert_uint_eq(table.cpu_limit_ms, 0);
    says("read 300001 a", 0, "");
    ck_assert_uint_eq(machine.budget_used, 0);
}

TEST(queries_init_and_convert_have_no_budget)
{
    init_script = convert_script = "read 200000 a";
    ck_assert_int_eq(restart(&scripted, "1"), 0);
    asked("read 200000 a", 0, "");
    ck_assert_uint_eq(machine.budget_used, 0);
}

TEST(each_timer_has_a_budget_of_its_own_and_becomes_a_dead_letter_beyond_it)
{
    reopen_with_budget(100);
    says("timer A 5000, timer B 5000", 0, "");
    tick_at(5000, "read 100 a");
    ck_assert_str_eq(events, "A= B= ");

    says("timer C 6000, timer d 6000", 0, "");
    tick_at(6000, "read 101 a");
    ck_assert_uint_eq(figures().dead_letters, 1);
    ck_assert_ptr_nonnull(strstr(events, "d= "));
    ck_assert_ptr_nonnull(strstr(shown(NOTATION_QUERY, ".dead-letters"), "more than its budget"));
}

TEST(a_tick_leaves_timers_to_the_next_once_they_have_read_much) /* MS13 */
{
    says("timer A 5000, timer B 5000, timer C 5000", 0, "");
    tick_at(5000, "read 12500 a");
    ck_assert_str_eq(events, "A= B= ");

    tick_at(5001, "read 12500 a");
    ck_assert_str_eq(events, "C= ");
}

TEST(the_host_learns_of_a_call_that_has_used_over_half_of_its_budget)
{
    says("read 50000 a", 0, "");
    says("allow 200000, read 100000 a", 0, "");
    ck_assert_uint_eq(machine.budget_used, 0);

    says("read 50001 a", 0, "");
    ck_assert_uint_eq(machine.budget_used, 50001);
}

TEST(each_access_of_a_query_restarts_its_cpu_time_until_it_lifts_the_limit)
{
    says("put a 1, get a, list", 0, "a=1 ");
    ck_assert_uint_eq(machine.cpu_restarts, 0);

    asked("get a, count, list", 0, "1a=1 ");
    ck_assert_uint_eq(machine.cpu_restarts, 4);
    ck_assert_uint_eq(machine.cpu_limit_ms, 2000);

    asked("allow 0, get a", 0, "");
    ck_assert_uint_eq(machine.cpu_limit_ms, 0);
}

TEST(a_timer_that_lifts_its_cpu_limit_does_not_lift_that_of_the_next)
{
    says("timer A 5000", 0, "");
    tick_at(5000, "allow 0");
    ck_assert_uint_eq(machine.cpu_limit_ms, 0);

    says("timer A 6000, timer b 6000", 0, "");
    tick_at(6000, "allow 0");
    ck_assert_uint_eq(machine.cpu_limit_ms, 2000);
}
