/* SPDX-License-Identifier: Apache-2.0 */
/* test_lag.c - O7, X10: the apply lag, and what it decides, on whole simulated nodes. */
#include "server/node/layers.h"
#include "tests/unit/server/node/overviews.h"

static double lag_s(unsigned i)
{
    return (double)view(i)->nodes[i].figures.apply_lag_us / 1e6;
}

static raft_term term(void)
{
    return status_of(cluster, other).raft.term;
}

/* With a command each second, this machine gets through one second of the log in three seconds. */
static void slow_down(unsigned i)
{
    cluster_machine_slow(cluster, i, 3 * SECOND);
}

static void expect_commands_wait(const char *cause)
{
    for (unsigned i = 0; i < node_count; i++) ck_assert_str_eq(view(i)->headline, "Commands are delayed");
    expect_words(warnings_of(leader), cause);
}

TEST_FIXTURE(NULL, finish);

TEST(lag_is_the_wait_of_the_oldest_entry_and_decides_readiness)
{
    begin();
    cluster_run(cluster, 10 * SECOND);
    ck_assert_double_eq(lag_s(follower), 0);
    slow_down(follower);
    trickle(5); /* the machine has applied two commands, and the third came 3 s ago */
    ck_assert_double_eq_tol(lag_s(follower), 3, 0.2);
    ck_assert(status_of(cluster, follower).ready);
    ck_assert_str_eq(view(leader)->headline, "Working, with a problem");
    trickle(6);
    ck_assert_double_eq_tol(lag_s(follower), 7, 0.2);
    ck_assert(!status_of(cluster, follower).ready);
    cluster_machine_slow(cluster, follower, 0);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_double_eq(lag_s(follower), 0);
    ck_assert_str_eq(view(leader)->headline, "Working normally");
}

enum { STOPS, IS_KILLED, IS_ASKED, DISK_IS_FULL, IS_REMOVED, DEPARTURES };

/* _i: bit 0 = which follower lags; the other bits = why the leader leaves */
TEST_LOOP(successor_of_a_leader_is_the_voter_that_does_not_lag, 0, 2 * DEPARTURES)
{
    begin();
    unsigned lagging = _i & 1 ? follower : other, level = _i & 1 ? other : follower;
    slow_down(lagging);
    trickle(5);
    switch (_i / 2) {
    case STOPS: node_stop(cluster_node(cluster, leader)); break;
    case IS_KILLED: cluster_kill(cluster, leader); break;
    case IS_ASKED: ck_assert_int_eq(cluster_transfer(cluster, leader, ""), 0); break;
    case DISK_IS_FULL:
        cluster_log_full(cluster, leader, true);
        propose_to(0);
        run_until(strstr(warnings_of(leader), "the disk is full") != NULL, 3 * SECOND);
        break;
    default: (void)cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, leader, SECOND);
    }
    /* A transfer that is declined would cost an election timeout. */
    run_until(status_of(cluster, level).raft.role == RAFT_LEADER, _i / 2 == IS_KILLED ? SECOND : 200 * CLUSTER_MS);
    ck_assert_uint_eq(status_of(cluster, lagging).counters.elections, 0);
}

TEST_LOOP(follower_whose_machine_hangs_lets_the_other_campaign_first, 0, 2) /* X9; _i: which follower */
{
    begin();
    unsigned hanging = _i ? follower : other, level = _i ? other : follower;
    cluster_machine_fault(cluster, hanging, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 6 * SECOND);
    cluster_kill(cluster, leader);
    run_until(status_of(cluster, level).raft.role == RAFT_LEADER, SECOND);
    ck_assert_uint_eq(status_of(cluster, hanging).counters.elections, 0);
}

TEST(only_a_leader_that_must_leave_hands_over_to_a_voter_that_lags)
{
    begin();
    slow_down(follower);
    slow_down(other);
    trickle(5);
    ck_assert_int_eq(cluster_transfer(cluster, leader, (char[]){'n', (char)('1' + follower), 0}),
                     LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(cluster_transfer(cluster, leader, ""), LOCKSTEP_EUNAVAILABLE);
    node_stop(cluster_node(cluster, leader));
    run_until(node_drained(cluster_node(cluster, leader)), 200 * CLUSTER_MS);
    ck_assert_uint_ne(leader_of(cluster), leader);
}

TEST(leader_that_lags_gives_way_to_a_level_voter)
{
    begin();
    slow_down(leader);
    slow_down(follower);
    trickle(9); /* 3 s for the first command, 1 s for a report, 5 s until the timeout */
    ck_assert_uint_eq(leader_of(cluster), other);
}

TEST(leader_stays_while_all_machines_are_overloaded)
{
    begin();
    raft_term before = term();
    slow_down(leader);
    cluster_machine_slow(cluster, follower, 2500 * CLUSTER_MS);
    cluster_machine_slow(cluster, other, 2500 * CLUSTER_MS);
    trickle(60);
    ck_assert_uint_eq(term(), before);
    expect_commands_wait("its state machine has not finished the committed commands");
}

TEST(status_says_that_commands_wait_for_a_replay)
{
    begin();
    trickle(10);
    for (unsigned i = 0; i < node_count; i++) {
        cluster_machine_slow(cluster, i, SECOND);
        cluster_machine_kill(cluster, i);
    }
    cluster_run(cluster, 3 * SECOND);
    expect_commands_wait("is replaying the log");
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!status_of(cluster, leader).ready);
    run_until(view(other)->level == LEVEL_OK, 10 * SECOND);
}

TEST(status_says_that_commands_wait_for_their_commit)
{
    begin();
    raft_term before = term();
    cluster_disk_delay(cluster, follower, 2900 * CLUSTER_MS);
    cluster_disk_delay(cluster, other, 2900 * CLUSTER_MS);
    outcome_of(propose_to(0)); /* the disks are busy after this flush */
    propose_to(0);
    cluster_run(cluster, 2600 * CLUSTER_MS);
    expect_commands_wait("no majority has stored the commands");
    ck_assert_uint_eq(term(), before);
}

TEST(status_says_that_commands_wait_for_another_version)
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS, .spares_dry_runs = true});
    struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    for (unsigned k = 0; k < 40; k++) {
        node_machine_request(cluster_node(cluster, leader), &request, &result);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    expect_commands_wait("is being upgraded");
}
