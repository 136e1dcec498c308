/* SPDX-License-Identifier: Apache-2.0 */
/* test_cpu_limit.c - endless loops in a state machine that has a CPU limit, on whole simulated nodes. */
#include "server/node/layers.h"
#include "tests/support/cluster_internal.h"
#include "tests/unit/server/node/machines.h"

static const struct cluster_fault apply_loops = {.call = CALL_APPLY, .how = CLUSTER_LOOPS};

TEST_FIXTURE(NULL, finish);

static void begin_with_limit(unsigned nodes)
{
    begin_with((struct cluster_options){.nodes = nodes, .cpu_limit_ms = {2000, 2000}});
}

static uint64_t faults_of(unsigned i)
{
    return status_of(cluster, i).counters.machine_faults;
}

static struct channel_board *board_of(unsigned i)
{
    return cluster_node(cluster, i)->machine->child->channel.board;
}

TEST_LOOP(endless_loop_is_tried_once_and_then_quarantined, 0, 2) /* X7 */
{
    begin_with_limit(_i == 0 ? 1 : 3);
    fault_everywhere(apply_loops);
    const uint32_t faulty = propose_to(CLUSTER_FAULTY);
    const uint32_t after = propose_to(0);

    cluster_run(cluster, 2 * SECOND);
    ck_assert_uint_eq(faults_of(leader), 0);
    run_until(cluster_proposal(cluster, after)->state == PROPOSAL_APPLIED, SECOND);

    ck_assert_int_eq(outcome_of(faulty).error, LOCKSTEP_ESKIPPED);
    expect_words(cluster_reason(cluster), "apply() reached its CPU limit of 2 s, which lockstep_allow()");
    ck_assert_uint_eq(faults_of(leader), 1);
    ck_assert_int_eq(outcome_of(cluster_propose_again(cluster, faulty, leader, false)).error, LOCKSTEP_EQUARANTINED);
    expect_healthy(CLUSTER_V1);
}

TEST(call_that_waits_keeps_the_call_timeout)
{
    begin_with_limit(1);
    struct sim_host *host = &cluster->members[leader].host;
    host->has_cold_cache = true;
    fault_everywhere(apply_loops);
    (void)propose_to(CLUSTER_FAULTY);

    cluster_run(cluster, 29 * SECOND);
    ck_assert_uint_eq(faults_of(leader), 0);
}

TEST(follower_keeps_the_call_timeout_for_a_command_that_the_others_have_applied)
{
    begin_with_limit(3);
    cluster_machine_fault(cluster, follower, apply_loops);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).state, PROPOSAL_APPLIED);

    cluster_run(cluster, 29 * SECOND);
    ck_assert_uint_eq(faults_of(follower), 0);
}

/* _i: 0 = after a restart of the state machine; 1 = of the node */
TEST_LOOP(replay_keeps_the_call_timeout, 0, 2)
{
    begin_with_limit(1);
    ck_assert_int_eq(outcome_of(propose_to(CLUSTER_FAULTY)).state, PROPOSAL_APPLIED);
    cluster_run(cluster, SECOND);
    fault_everywhere(apply_loops);

    if (_i == 0)
        cluster_machine_kill(cluster, leader);
    else
        restart_with(leader, CLUSTER_V1, false);
    cluster_run(cluster, SECOND);
    const uint64_t faults = faults_of(leader);

    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(board_of(leader)->call, CALL_APPLY);
    ck_assert_uint_eq(faults_of(leader), faults);
    ck_assert(!is_halted(leader));
}

TEST(command_of_an_earlier_term_keeps_the_call_timeout_and_waits_for_the_operator)
{
    begin_with_limit(3);
    fault_everywhere(apply_loops);
    (void)propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(cluster_transfer(cluster, leader, ""), 0);

    cluster_run(cluster, 25 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(faults_of(i), 0);

    cluster_run(cluster, 50 * SECOND);
    const unsigned successor = leader_of(cluster);
    expect_words(warnings_of(successor),
                 "accepted the command; upgrade to a fixed state machine, or run `lockstep machine skip 2`");

    /* Only now is there a member to bring back. */
    cluster_pause(cluster, (successor + 1) % 3, true);
    cluster_run(cluster, 4 * SECOND);
    expect_words(warnings_of(successor), "; bring all members back, or upgrade");

    cluster_pause(cluster, (successor + 1) % 3, false);
    cluster_run(cluster, 2 * SECOND);
    expect_done(skip(2, true));
    expect_healthy(CLUSTER_V1);
}

TEST(replica_that_alone_reaches_the_limit_tries_again_without_it_and_needs_no_transfer)
{
    begin_with_limit(3);
    cluster_machine_fault(cluster, follower, apply_loops);
    const uint32_t command = propose_to(CLUSTER_FAULTY);
    run_until(board_of(follower)->call == CALL_APPLY && board_of(follower)->call_position == 2, SECOND);

    /* The follower must not learn in time that the others have passed the command. */
    isolate(follower, true);
    run_until(is_halted(follower), 3 * SECOND);
    isolate(follower, false);

    cluster_run(cluster, 25 * SECOND);
    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_APPLIED);
    ck_assert_uint_eq(faults_of(follower), 1);
    ck_assert(is_halted(follower));

    /* After a real timeout, a transfer is the only way. */
    run_until(!is_halted(follower), 20 * SECOND);
}

TEST(looping_query_fails_alone_unless_it_keeps_restarting_the_count)
{
    begin_with_limit(1);
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS, .times = 1});
    const uint32_t query = cluster_query_with(cluster, leader, &(struct node_query){CLUSTER_FAULTY_QUERY}, false);

    for (unsigned second = 0; second < 5; second++) {
        cluster_run(cluster, SECOND);
        board_of(leader)->cpu_restarts++;
    }
    ck_assert_uint_eq(faults_of(leader), 0);

    run_until(cluster_query_result(cluster, query)->done, 3 * SECOND);
    expect_words(cluster_reason(cluster), "query() reached its CPU limit of 2 s");
    expect_healthy(CLUSTER_V1);
}

/* Let time pass while the leader's query keeps accessing the state. Returns whether it has been told to unwind. */
static bool query_is_overdue_after(unsigned seconds)
{
    for (unsigned second = 0; second < seconds; second++) {
        cluster_run(cluster, SECOND);
        board_of(leader)->cpu_restarts++;
    }

    for (unsigned tag = 0; tag < CHANNEL_TAGS_MAX; tag++)
        if (board_of(leader)->abandoned[tag] == 2) return true;
    return false;
}

TEST(query_is_told_when_it_has_outlived_its_client_by_the_limit)
{
    begin_with_limit(1);
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS, .times = 1});
    uint32_t place = 0;
    const uint32_t query =
        cluster_query_with(cluster, leader, &(struct node_query){CLUSTER_FAULTY_QUERY, .ret_place = &place}, false);
    ck_assert(!query_is_overdue_after(5));

    ck_assert(!node_query_cancel(cluster_node(cluster, leader), place, query));
    ck_assert(!query_is_overdue_after(1));
    ck_assert(query_is_overdue_after(2));
    ck_assert_uint_eq(faults_of(leader), 0);
}

/* _i: 0 = the looping command has lifted its limit; 1 = the previous one has */
TEST_LOOP(lifted_limit_holds_for_one_command, 0, 2)
{
    begin_with_limit(1);
    fault_everywhere(apply_loops);
    (void)propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, SECOND);

    board_of(leader)->own_cpu_limit_call = channel_call_id(board_of(leader)) - (unsigned)_i;
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(faults_of(leader), (unsigned)_i);
}

/* _i: 0 = the active version has no limit; 1 = it has */
TEST_LOOP(first_upgrade_to_a_version_with_limits_names_the_long_methods, 0, 2)
{
    begin_with((struct cluster_options){.cpu_limit_ms = {_i == 0 ? 0 : 2000, 2000}});
    struct profile_row *rows = cluster_node(cluster, leader)->machine->child->channel.profile->rows;
    rows[PROFILE_ROW_UNNAMED + PROFILE_COMMAND].longest_ns = 1500 * CLUSTER_MS;
    rows[PROFILE_ROW_UNNAMED + PROFILE_QUERY].longest_ns = 500 * CLUSTER_MS;

    expect_done(upgrade(CLUSTER_V2));
    ck_assert_int_eq(strstr(result.text, ": apply (1500 ms)") != NULL, _i == 0);
    ck_assert_ptr_null(strstr(result.text, "query ("));
}
