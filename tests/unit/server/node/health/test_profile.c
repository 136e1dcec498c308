/* SPDX-License-Identifier: Apache-2.0 */
/* test_profile.c - a node adds up the calls of its state machine's processes. */
#include <stdio.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/overviews.h"

enum { COMMANDS = PROFILE_ROW_UNNAMED + PROFILE_COMMAND, QUERIES = PROFILE_ROW_UNNAMED + PROFILE_QUERY };

TEST_FIXTURE(NULL, finish);

static uint64_t commands_of(unsigned i, enum profile_outcome outcome)
{
    return view(i)->calls->methods[COMMANDS].totals.calls[outcome];
}

static struct channel *channel_of(unsigned i)
{
    return &cluster_node(cluster, i)->machine->child->channel;
}

static void report_fault(struct mailbox *producer, uint64_t row, log_position position, const char *text)
{
    struct {
        struct profile_record head;
        char text[32];
    } record = {.head = {.row = row, .position = position}};

    strcpy(record.text, text);
    ck_assert(mailbox_put(producer, RECORD_FAULTED_CALL, &record, sizeof record.head + strlen(text)));
}

TEST(counts_outlive_restarts_and_upgrades_of_the_machine_and_omit_replays)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    trickle(2);
    cluster_machine_kill(cluster, follower);
    trickle(2);
    expect_done(upgrade(CLUSTER_V2));
    trickle(2);

    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_uint_eq(commands_of(i, PROFILE_OK), 7);
        ck_assert_uint_eq(commands_of(i, PROFILE_FAULTED), 0);
    }
}

TEST(command_that_crashes_twice_is_one_fault)
{
    begin();
    fault_everywhere(apply_crashes);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).error, LOCKSTEP_ESKIPPED);

    ck_assert_uint_eq(commands_of(leader, PROFILE_FAULTED), 1);
    ck_assert_uint_eq(view(leader)->calls->faulted.of[0].record.position, 2);
    ck_assert_ptr_null(shown(leader, PROBLEM_CALLS_FAULTING));
}

static void crash_in_rehearsal(struct mailbox *producer)
{
    const struct {
        struct profile_record head;
        char text[8];
    } record = {{.row = COMMANDS, .is_rehearsal = true}, "crashed"};

    channel_of(leader)->profile->rows[COMMANDS].calls[PROFILE_FAULTED]++;
    ck_assert(mailbox_put(producer, RECORD_FAULTED_CALL, &record, sizeof record.head + strlen(record.text)));
}

TEST(faults_in_rehearsals_count_once_as_commands_on_every_node)
{
    begin();
    struct mailbox producer = channel_of(leader)->calls;
    for (unsigned faults = 2; faults <= 6; faults += 2) {
        crash_in_rehearsal(&producer);
        crash_in_rehearsal(&producer);
        run_until(commands_of(follower, PROFILE_FAULTED) >= faults, 2 * SECOND);
    }
    trickle(2);

    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_uint_eq(commands_of(i, PROFILE_FAULTED), 6);
        ck_assert_uint_eq(view(i)->calls->faulted.of[0].count, 6);
        ck_assert_ptr_nonnull(strstr(shown(i, PROBLEM_CALLS_FAULTING)->text, "has faulted in 6 calls"));
    }
}

TEST(upgrade_ends_the_problem)
{
    begin();
    channel_of(leader)->profile->rows[COMMANDS].calls[PROFILE_FAULTED] = 5;
    ck_assert_ptr_nonnull(shown(leader, PROBLEM_CALLS_FAULTING));

    expect_done(upgrade(CLUSTER_V2));
    run_until(shown(leader, PROBLEM_CALLS_FAULTING) == NULL, SECOND);
}

static void add_called_method(unsigned number)
{
    struct profile_table *table = channel_of(leader)->profile;
    struct profile_row *row = &table->rows[table->count++];
    snprintf(row->key.name, sizeof row->key.name, "m%u", number);
    row->calls[PROFILE_OK] = 1;
}

TEST(version_that_has_used_up_the_names_does_not_hide_the_next_one)
{
    begin();
    for (unsigned i = PROFILE_FIXED_ROWS; i < PROFILE_METHODS_MAX; i++) add_called_method(i);
    expect_done(upgrade(CLUSTER_V2));
    trickle(1);
    add_called_method(1000);

    const struct profiled_method *method = &view(leader)->calls->methods[PROFILE_FIXED_ROWS];
    ck_assert_str_eq(method->key.name, "m1000");
    ck_assert_uint_eq(method->totals.calls[PROFILE_OK], 1);
}

TEST(equal_faults_are_merged_and_a_busy_method_hides_no_other)
{
    begin();
    struct mailbox producer = channel_of(leader)->calls;
    report_fault(&producer, QUERIES, 1, "rare");
    for (unsigned i = 0; i < 50; i++) report_fault(&producer, COMMANDS, i, (char[]){(char)('a' + i / 2), 0});

    const struct latest_calls *list = &view(leader)->calls->faulted;
    ck_assert_uint_eq(list->count, LISTED_CALLS_PER_METHOD_MAX + 1);
    ck_assert_uint_eq(list->of[0].count, 2);
    ck_assert_uint_eq(list->of[0].record.position, 49);
    ck_assert_str_eq(list->of[LISTED_CALLS_PER_METHOD_MAX].text, "rare");
}

TEST(garbage_from_the_machine_is_not_shown) /* X1 */
{
    begin();
    struct profile_table *table = channel_of(leader)->profile;
    struct mailbox producer = channel_of(leader)->calls;
    for (unsigned i = PROFILE_FIXED_ROWS; i < PROFILE_METHODS_MAX; i++)
        table->rows[i].key = (struct profile_key){(uint8_t)(i % 2 * 200), "a\""};
    table->count = UINT32_MAX;
    report_fault(&producer, UINT64_MAX, 1, "no row");
    report_fault(&producer, PROFILE_FIXED_ROWS, 1, "an invalid row");
    report_fault(&producer, COMMANDS, 1, "Zo\xc3\xab\n\x1b\xff\xc3");

    const struct call_profile *profile = view(leader)->calls;
    ck_assert_uint_eq(profile->method_count, PROFILE_FIXED_ROWS);
    ck_assert_uint_eq(profile->faulted.count, 1);
    ck_assert_str_eq(profile->faulted.of[0].text, "Zo\xc3\xab\n???");
}

static void use_budget(unsigned i, uint64_t used)
{
    struct profile_row *row = &channel_of(i)->profile->rows[COMMANDS];
    row->budget_used = used;
    row->budget = 100000;
    row->costly_calls++;
}

TEST(warning_of_a_budget_outlasts_a_day_and_a_restart_but_not_an_upgrade)
{
    begin();
    use_budget(follower, 60000);
    run_until(shown(follower, PROBLEM_BUDGET_NEAR) != NULL, SECOND);

    cluster_machine_kill(cluster, follower);
    sleep_through(24 * HOUR);
    ck_assert_ptr_nonnull(shown(follower, PROBLEM_BUDGET_NEAR));
    sleep_through(HOUR);
    ck_assert_ptr_null(shown(follower, PROBLEM_BUDGET_NEAR));

    use_budget(follower, 100001);
    run_until(shown(follower, PROBLEM_BUDGET_NEAR) != NULL, SECOND);
    expect_words(shown(follower, PROBLEM_BUDGET_NEAR)->text, "has exceeded its budget");
    sleep_through(10 * MINUTE);
    ck_assert_ptr_null(shown(follower, PROBLEM_BUDGET_NEAR));

    /* An oversized request does not erase the warning of a growing call. */
    use_budget(follower, 60000);
    run_until(shown(follower, PROBLEM_BUDGET_NEAR) != NULL, SECOND);
    use_budget(follower, 100001);
    cluster_run(cluster, SECOND);
    sleep_through(HOUR);
    ck_assert_ptr_nonnull(shown(follower, PROBLEM_BUDGET_NEAR));

    expect_done(upgrade(CLUSTER_V2));
    run_until(shown(follower, PROBLEM_BUDGET_NEAR) == NULL, SECOND);
}
