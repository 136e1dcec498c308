/* SPDX-License-Identifier: Apache-2.0 */
/* test_lag.c - the apply lag, and what it decides, on whole simulated nodes. */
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

static void expect_all_ready(void)
{
    for (unsigned i = 0; i < node_count; i++) ck_assert(status_of(cluster, i).ready);
}

/* The state machine of node i enters a snapshot call, and stays in it. */
static void snapshot_block(unsigned i)
{
    cluster_machine_fault(cluster, i, (struct cluster_fault){.call = CALL_SNAPSHOT, .how = CLUSTER_LOOPS});
    ck_assert(node_snapshot_want(&cluster_node(cluster, i)->apply));
    cluster_run(cluster, 10 * CLUSTER_MS);
}

/* For so many seconds, the snapshot of node i makes the progress that the runner shows for each 64 KiB. */
static void snapshot_write_slowly(unsigned i, unsigned seconds, bool has_commands)
{
    for (unsigned round = 0; round < 10 * seconds; round++) {
        if (has_commands) propose_to(0);
        cluster_node(cluster, i)->machine->child->channel.board->call_number++;
        cluster_run(cluster, SECOND / 10);
    }
}

static void expect_commands_wait(const char *cause)
{
    for (unsigned i = 0; i < node_count; i++) ck_assert_str_eq(view(i)->headline, "Commands are delayed");
    expect_words(warnings_of(leader), cause);
}

/* What the clients of every node are told; NULL = that the cluster is overloaded. */
static void expect_obstacle(const char *words)
{
    for (unsigned i = 0; i < node_count; i++) {
        const char *obstacle = node_commands_obstacle(cluster_node(cluster, i));
        if (words == NULL)
            ck_assert_pstr_eq(obstacle, NULL);
        else
            expect_words(obstacle != NULL ? obstacle : "", words);
    }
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

TEST_LOOP(follower_whose_machine_hangs_lets_the_other_campaign_first, 0, 2) /* _i: which follower */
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
    expect_obstacle(NULL);
    expect_all_ready();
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
    expect_obstacle("is starting");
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
    for (unsigned k = 0; k < 100; k++) {
        node_machine_request(cluster_node(cluster, leader), &request, &result);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    expect_commands_wait("is being upgraded; wait until the new version has restored and migrated");
    expect_obstacle("is being upgraded");
    expect_all_ready();
}

TEST(long_snapshot_on_all_nodes_is_named_and_leaves_them_ready)
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    raft_term before = term();
    const uint64_t warnings_before = cluster_warning_count(cluster, leader);

    for (unsigned i = 0; i < node_count; i++) snapshot_block(i);
    trickle(12);

    ck_assert_uint_eq(cluster_warning_count(cluster, leader), warnings_before + 1);
    expect_commands_wait("has paused for a snapshot; set `.snapshot_in_fork = 1`");
    expect_obstacle("has paused for a snapshot");
    expect_all_ready();
    ck_assert_uint_eq(term(), before);
}

TEST_LOOP(leader_stays_while_its_snapshot_makes_progress, 0, 2) /* _i: commands wait */
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    raft_term before = term();

    snapshot_block(leader);
    snapshot_write_slowly(leader, 12, _i);

    ck_assert_uint_eq(term(), before);
    expect_commands_wait("has paused for a snapshot");
}

TEST(snapshot_pause_renews_sessions_and_leases) /* M8 */
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    const struct node *node = cluster_node(cluster, leader);

    snapshot_block(leader);
    snapshot_write_slowly(leader, 2, true);

    struct ring_slot slot;
    struct entry_header header;
    ck_assert_int_eq(ring_find(node->ring, raft_last_index(node->raft), &slot), 0);
    memcpy(&header, ring_at(node->ring, slot.pos), sizeof header);
    ck_assert_uint_ne(header.flags & ENTRY_RESUMES, 0);
}

TEST(leader_whose_snapshot_hangs_hands_over)
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    snapshot_block(leader);

    for (unsigned second = 0; leader_of(cluster) == leader; second++) {
        ck_assert_uint_lt(second, 10);
        trickle(1);
    }
}

TEST(follower_that_pauses_alone_is_not_ready)
{
    begin_with((struct cluster_options){.spools_from = CLUSTER_V1});
    snapshot_block(follower);
    snapshot_write_slowly(follower, 7, true);

    ck_assert(!status_of(cluster, follower).ready);
    ck_assert(status_of(cluster, leader).ready);
    expect_obstacle(NULL);
}

TEST(halted_state_machine_is_no_overload)
{
    begin_with((struct cluster_options){.stops_on_fault = true});
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_CRASHES});
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 3 * SECOND);

    for (unsigned round = 0; round < 100; round++) {
        cluster_run(cluster, SECOND / 10);
        expect_obstacle("has failed");

        const struct overview_problem *lag = shown(leader, PROBLEM_APPLY_LAG_HIGH);
        if (lag != NULL) expect_words(lag->text, "holds back a command");
        ck_assert_ptr_null(strstr(warnings_of(leader), "behind"));
    }
}

TEST(write_stall_on_all_nodes_is_named_and_leaves_them_ready)
{
    begin_with((struct cluster_options){.memtable_bytes = 4096});
    raft_term before = term();

    cluster_thread_late(cluster, NODE_SNAPSHOTS, MINUTE);
    for (unsigned round = 0; round < 200; round++) {
        propose_to(0);
        cluster_run(cluster, 20 * CLUSTER_MS);
    }
    trickle(8);

    expect_commands_wait("commands wait in a write stall");
    expect_all_ready();
    ck_assert_uint_eq(term(), before);
}

TEST(leader_stays_while_commands_wait_for_a_query)
{
    begin();
    raft_term before = term();

    cluster_machine_fault(cluster, leader, (struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS});
    cluster_query_with(cluster, leader, &(struct node_query){CLUSTER_FAULTY_QUERY, .timeout_ns = MINUTE}, false);
    cluster_run(cluster, 100 * CLUSTER_MS);
    trickle(12);

    ck_assert_uint_eq(term(), before);
}
