/* SPDX-License-Identifier: Apache-2.0 */
/* test_dispute.c - D9: calls are rejected when no majority can agree, and an operator gets the cluster out of that. */
#include "tests/unit/server/node/requests/backups.h"

#include "server/node/layers.h"
#include "tests/unit/server/node/disputes.h"
#include "tests/unit/server/node/overviews.h"

TEST_FIXTURE(set_up, tear_down);

static void begin_managed(unsigned nodes)
{
    begin_with((struct cluster_options){.nodes = nodes, .trusts_hash = true});
}

static bool rejects(unsigned i)
{
    return node_lacks_majority(cluster_node(cluster, i));
}

static log_position begin_dispute(void)
{
    const log_position position = make_all_differ();
    cluster_run(cluster, 4 * SECOND);
    return position;
}

static int query_at(unsigned i, enum node_consistency consistency)
{
    return answer_of(cluster_query(cluster, i, consistency, true));
}

static void expect_state_everywhere(log_position position, uint32_t kept)
{
    cluster_run(cluster, 3 * SECOND);
    expect_healthy(CLUSTER_V2);
    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_uint_eq(cluster_applied(cluster, i, position), kept);
        ck_assert_str_eq(warnings_of(i), "");
    }
}

/* --- rejecting calls --- */

TEST_LOOP(only_local_queries_and_stale_backups_are_served_when_all_replicas_differ, 2, 6)
{
    begin_managed((unsigned)_i);
    begin_dispute();

    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_int_eq(outcome_of(cluster_propose(cluster, i, true)).error, LOCKSTEP_EUNAVAILABLE);
        ck_assert_int_eq(query_at(i, NODE_LINEARIZABLE), LOCKSTEP_EUNAVAILABLE);
        ck_assert_int_eq(query_at(i, NODE_FOLLOWER), LOCKSTEP_EUNAVAILABLE);
        ck_assert_int_eq(query_at(i, NODE_LOCAL), 0);
        ck_assert(!status_of(cluster, i).ready && !status_of(cluster, i).only_queries);
    }
    ck_assert_int_eq(create("f/new", false), LOCKSTEP_EUNAVAILABLE);
    expect_ok(create("f/stale", true));
}

TEST(the_headline_gives_the_reason_before_the_problem_is_listed)
{
    begin_managed(3);
    make_all_differ();
    run_until(strcmp(view(leader)->headline, "Commands are rejected") == 0, 4 * SECOND);

    ck_assert(shown(leader, PROBLEM_STATES_DISAGREE) == NULL);
    expect_words(view(leader)->sentence, "cannot serve commands: states disagree.");
}

TEST(a_member_and_its_replacement_are_named_once)
{
    begin_managed(3);
    begin_dispute();
    choose_state_of(1);
    cluster_kill(cluster, 0);
    cluster_wipe(cluster, 0);
    start_node(0);

    /* Over a slow network, n3 compares itself with the new n1 before the old one is removed. */
    sim_net_faults_set(cluster_net(cluster),
                       &(struct sim_net_faults){.delay_ns_min = 40 * CLUSTER_MS, .delay_ns_max = 40 * CLUSTER_MS});
    (void)cluster_change_kind(cluster, 1, NODE_CHANGE_REPLACE, 0, 20 * SECOND);
    for (unsigned ms = 0; ms < 5000; ms++) {
        cluster_run(cluster, CLUSTER_MS);
        ck_assert_msg(strstr(warnings_of(2), "n1, n2, n1") == NULL, "%s", warnings_of(2));
    }
    expect_words(warnings_of(2), "no majority agrees");
}

TEST(calls_are_served_if_the_hash_of_a_plain_state_machine_may_be_to_blame)
{
    begin_with((struct cluster_options){0});
    begin_dispute();

    expect_words(warnings_of(leader), "no majority agrees");
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
}

/* _i: 0 = the third voter is down; 1 = its replica is behind */
TEST_LOOP(calls_are_served_until_the_last_voter_has_a_third_state, 0, 2)
{
    begin_managed(3);
    if (_i == 0) cluster_kill(cluster, other);
    if (_i == 1) cluster_machine_slow(cluster, other, 10 * SECOND);
    outcome_of(propose_to(0));
    begin_dispute();
    expect_words(warnings_of(leader), "no majority agrees");
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);

    if (_i == 0) start_node(other);
    cluster_machine_slow(cluster, other, 0);
    run_until(rejects(leader) && rejects(follower) && rejects(other), 30 * SECOND);
}

TEST(calls_are_rejected_if_the_absent_voter_could_make_no_majority)
{
    begin_managed(5);
    cluster_kill(cluster, other);
    begin_dispute();
    ck_assert(rejects(leader));
}

TEST(calls_stay_rejected_while_a_member_is_down_and_another_restarts)
{
    begin_managed(3);
    begin_dispute();
    expect_done(snapshot_at(follower, true));

    cluster_kill(cluster, other);
    cluster_run(cluster, 5 * SECOND);
    ck_assert(rejects(leader) && rejects(follower));

    cluster_kill(cluster, follower);
    start_node(follower);
    cluster_run(cluster, 5 * SECOND);
    ck_assert(rejects(leader) && rejects(follower));
}

static void skew_other(void)
{
    cluster_machine_skew(cluster, other, 1);
    propose_to(0);
    cluster_run(cluster, 4 * SECOND);
}

/* The voter `other` diverges, is repaired, and diverges again. */
static void stop_for_good(void)
{
    skew_other();
    expect_healthy(CLUSTER_V1);
    cluster_run(cluster, 3 * SECOND);
    skew_other();
    expect_words(warnings_of(other), "so it stays stopped");
}

/* _i: 1 = the other voters differ so much later that they share no checkpoint with the stopped one */
TEST_LOOP(a_voter_that_stays_stopped_counts_for_no_state, 0, 2)
{
    begin_managed(3);
    stop_for_good();
    trickle(_i == 0 ? 1 : 2 * REPORT_HASHES);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    cluster_run(cluster, 4 * SECOND);
    ck_assert(!rejects(leader) && !rejects(follower) && !rejects(other));

    const log_position position = begin_dispute();
    ck_assert(rejects(leader) && rejects(follower));
    expect_words(warnings_of(leader), "no majority agrees");

    /* A leader of the previous release rejects calls only if a member reports this. */
    const struct node *stopped = cluster_node(cluster, other);
    ck_assert((node_report_of(&stopped->apply, stopped->identity.member_id)->flags & REPORT_NO_MAJORITY) != 0);

    const uint32_t kept = cluster_applied(cluster, leader, position);
    keep_state_of(leader);
    expect_state_everywhere(position, kept);
}

TEST(calls_resume_beside_a_stopped_voter_when_the_others_agree_again)
{
    begin_managed(3);
    stop_for_good();
    cluster_machine_skew(cluster, follower, 7);
    propose_to(0);
    run_until(rejects(leader), 5 * SECOND);

    cluster_machine_skew(cluster, follower, 0);
    session_open(); /* a new entry, at which the replicas are compared again */
    run_until(!rejects(leader) && !rejects(follower) && !rejects(other), 5 * SECOND);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
}

/* A full disk delays the repair. */
TEST(a_diverged_voter_counts_for_every_state_if_it_will_be_repaired)
{
    begin_with((struct cluster_options){.trusts_hash = true});
    cluster_files_full(cluster, other, true);
    skew_other();
    ck_assert(status_of(cluster, other).state_differs && !rejects(leader));

    begin_dispute();
    ck_assert(!rejects(leader));
}

TEST(calls_resume_when_a_majority_agrees)
{
    begin_managed(3);
    for (unsigned i = 0; i < 3; i++) cluster_machine_skew(cluster, i, i);
    propose_to(0);
    run_until(rejects(leader), 5 * SECOND);

    cluster_machine_skew(cluster, 1, 0);
    session_open(); /* a new entry, at which the replicas are compared again */
    cluster_run(cluster, 5 * SECOND);
    expect_healthy(CLUSTER_V1);
}

/* --- the way out --- */

/* _i: 0 = the leader's state is kept; 1 = a follower's; 2 = the same with SSTables */
TEST_LOOP(chosen_state_survives_restarts_and_calls_wait_for_the_last_replacement, 0, 3)
{
    begin_with((struct cluster_options){.trusts_hash = true, .memtable_bytes = _i == 2 ? 16 << 10 : 0});
    if (_i == 2) propose_many(cluster, leader, 300, 10);
    const log_position position = begin_dispute();
    const unsigned kept = _i == 0 ? leader : follower;
    const uint32_t state = cluster_applied(cluster, kept, position);
    const uint64_t cluster_id = node_cluster_id(cluster_node(cluster, kept));

    choose_state_of(kept);
    cluster_crash(cluster, kept);
    start_node(kept);
    cluster_run(cluster, 3 * SECOND);
    make_leader(kept);

    replace_member((kept + 1) % 3);
    cluster_run(cluster, 3 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert(rejects(i));
    replace_member((kept + 2) % 3);
    expect_state_everywhere(position, state);

    power_cut_everywhere();
    expect_state_everywhere(position, state);
    ck_assert_uint_eq(node_cluster_id(cluster_node(cluster, kept)), cluster_id);
}

TEST(cluster_at_the_oldest_format_level_rejects_calls_and_has_the_same_way_out)
{
    begin_with((struct cluster_options){.trusts_hash = true, .format_level = FORMAT_LEVEL_OLDEST});
    const log_position position = begin_dispute();
    ck_assert(rejects(leader) && rejects(follower) && rejects(other));

    const uint32_t kept = cluster_applied(cluster, leader, position);
    keep_state_of(leader);
    expect_state_everywhere(position, kept);
}

/* Members notice at different times that another one has stopped, so they seem to reach different voters (D7). */
TEST(chosen_leader_stays_although_another_member_reaches_more_voters)
{
    begin();
    begin_dispute();
    choose_state_of(leader);

    sim_net_partition(cluster_net(cluster), other, leader, true);
    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(leader_of(cluster), leader);
}

TEST(leader_that_still_has_the_faulty_log_replaces_no_member)
{
    begin_managed(3);
    begin_dispute();
    choose_state_of(follower);
    make_leader(leader);

    const int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REPLACE, other, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), LOCKSTEP_EINVAL);
    expect_words(cluster_change_result(cluster, number)->result.why, "lockstep member snapshot");
}

/* With SSTables, the log is normally kept for a member that is down. */
TEST(absent_member_installs_the_chosen_state)
{
    begin_with((struct cluster_options){.nodes = 5, .trusts_hash = true, .memtable_bytes = 16 << 10});
    propose_many(cluster, leader, 300, 10);
    cluster_run(cluster, 2 * SECOND);
    cluster_kill(cluster, other);
    const log_position position = begin_dispute();
    const uint32_t state = cluster_applied(cluster, leader, position);

    choose_state_of(leader);
    for (unsigned i = 0; i < node_count; i++)
        if (i != leader && i != other) replace_member(i);
    start_node(other);

    expect_state_everywhere(position, state);
}

/* _i: 0 = the state machine is plain, so the backup has the whole log; 1 = it is managed; 2 = the backup restarts */
TEST_LOOP(continuous_backup_restores_the_chosen_state, 0, 3)
{
    begin_with((struct cluster_options){.trusts_hash = _i == 1});
    expect_ok(follow_round());
    begin_dispute();

    choose_state_of(leader);
    if (_i != 1) expect_ok(follow_round());
    replace_member(follower);
    replace_member(other);
    cluster_run(cluster, 3 * SECOND);
    if (_i == 2) follow_stop();

    asked[0] = other; /* the member that has seen the least of the dispute */
    for (unsigned round = 0; round < 3; round++) {
        (void)follow_round();
        cluster_run(cluster, SECOND);
    }
    expect_restored("b", the_end, last_position());
}

/* --- the snapshot --- */

TEST(snapshot_of_a_healthy_member_has_the_newest_command_and_spares_the_log_of_an_absent_member)
{
    begin();
    cluster_kill(cluster, other);
    outcome_of(propose_to(0));
    ck_assert(cluster_run_until_level(cluster, SECOND));

    for (unsigned repeat = 0; repeat < 2; repeat++) {
        expect_done(snapshot_at(follower, false));
        const struct node_status status = status_of(cluster, follower);
        ck_assert_uint_eq(status.storage.snapshot, status.raft.commit);
        ck_assert_uint_eq(status.storage.snapshots, 1);
        ck_assert_uint_eq(status.storage.base, 0);
    }
    ck_assert_uint_eq(status_of(cluster, leader).storage.snapshot, 0);
}

TEST(snapshot_in_a_dispute_needs_confirmation_and_the_right_member)
{
    begin();
    begin_dispute();

    expect_refusal(snapshot_at(follower, false), "erases its log");
    ck_assert(result.needs_confirmation);

    const struct node_machine_request request = {
        .action = NODE_MACHINE_SNAPSHOT, .ticket = 1, .member = "n9", .confirmed = true};
    expect_refusal(operate(follower, request), "in place of n9");
    ck_assert_uint_eq(status_of(cluster, follower).storage.snapshot, 0);
}

/* _i: 0 = the snapshot loses state; 1 = the disk is full; 2 = the state machine crashes; 3 = snapshots are off */
TEST_LOOP(snapshot_that_fails_ends_the_request_and_keeps_the_log, 0, 4)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = _i == 3 ? KEEPS_LOG : 0});
    const struct cluster_fault loses = {.call = CALL_SNAPSHOT, .how = CLUSTER_FORGETS, .in_writer = true};
    if (_i == 0) cluster_machine_fault(cluster, leader, loses);
    if (_i == 1) cluster_files_full(cluster, leader, true);
    if (_i == 2) cluster_machine_fault(cluster, leader, (struct cluster_fault){.call = CALL_SNAPSHOT});

    expect_refusal(snapshot_at(leader, true), "has taken no snapshot");
    ck_assert_uint_eq(status_of(cluster, leader).storage.base, 0);
}
