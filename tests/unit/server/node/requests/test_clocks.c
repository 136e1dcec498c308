/* SPDX-License-Identifier: Apache-2.0 */
/* test_clocks.c - log time with wrong clocks (M8, M11, M12), with whole nodes. */
#include <stdlib.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

#define DAY ((int64_t)(24 * HOUR))

/* How far the log time of a new command is ahead of the true time. */
static int64_t log_ahead_ms(void)
{
    unsigned i = leader_of(cluster);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    return (int64_t)(cluster_log_time_ns(cluster, i) - cluster_wall_ns(cluster)) / (int64_t)CLUSTER_MS;
}
#define expect_on_time() ck_assert_int_lt(llabs(log_ahead_ms()), 1100)

static void lead_with(unsigned i)
{
    ck_assert_int_eq(cluster_transfer(cluster, leader_of(cluster), (char[]){'n', (char)('1' + i), 0}), 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(leader_of(cluster), i);
}

static void set_all_clocks(int64_t offset_ns)
{
    for (unsigned i = 0; i < node_count; i++) cluster_wall_clock(cluster, i, offset_ns);
    cluster_run(cluster, 2 * SECOND);
}

static void delay_messages(uint64_t delay_ns)
{
    sim_net_faults_set(cluster_net(cluster),
                       &(struct sim_net_faults){.delay_ns_min = delay_ns, .delay_ns_max = delay_ns});
}

static int rewind_log_time(void)
{
    struct node_command command = {.kind = COMMAND_TICK, .rewinds = true};
    return outcome_of(cluster_propose_as(cluster, leader_of(cluster), command)).error;
}

TEST_FIXTURE(enable_ticks, finish);

TEST_LOOP(wrong_clock_is_named_before_its_node_leads_and_does_not_move_log_time, 0, 2)
{
    begin();
    cluster_wall_clock(cluster, follower, _i == 0 ? DAY : -DAY);
    cluster_run(cluster, 2 * SECOND);
    expect_words(warnings_of(follower), _i == 0 ? "ahead of the majority's clocks" : "behind the majority's clocks");
    lead_with(follower);
    cluster_run(cluster, 30 * SECOND);
    expect_on_time();
    ck_assert_str_eq(warnings_of(leader), "");
    ck_assert_str_eq(warnings_of(other), "");
}

TEST(clock_that_is_stepped_while_its_node_leads_does_not_move_log_time)
{
    begin();
    cluster_wall_clock(cluster, leader, DAY);
    expect_on_time();
    cluster_kill(cluster, other); /* one clock against one */
    cluster_run(cluster, 30 * SECOND);
    expect_on_time();
    expect_words(warnings_of(leader), "no majority agrees");
}

TEST_LOOP(one_clock_of_two_that_is_behind_does_not_slow_log_time, 0, 2)
{
    begin_with((struct cluster_options){.nodes = 2});
    cluster_wall_clock(cluster, _i == 0 ? leader : follower, -DAY);
    cluster_run(cluster, 30 * SECOND);
    expect_on_time();
    expect_words(warnings_of(leader), "no majority agrees");
    expect_words(warnings_of(follower), "no majority agrees");
}

TEST(bootstrap_does_not_take_the_time_from_one_node)
{
    cluster = cluster_open(&(struct cluster_options){.nodes = node_count = 3, .seed = unit_seed(2)});
    cluster_wall_clock(cluster, 0, DAY);
    for (unsigned i = 0; i < node_count; i++) start_node(i);
    expect_on_time();
}

/* Otherwise a timer that this command sets would fire as soon as log time has caught up. */
TEST_LOOP(first_command_after_an_outage_has_the_time_of_the_majority, 0, 4)
{
    begin_with((struct cluster_options){.nodes = _i == 0 ? 1 : 3});
    if (_i == 2) power_cut_everywhere();
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, true);
    if (_i == 3) cluster_wall_clock(cluster, leader, -DAY);
    cluster_run(cluster, HOUR);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, false);
    uint64_t resumed_ns = cluster_wall_ns(cluster);
    unsigned i = leader;
    while (outcome_of(cluster_propose(cluster, i, false)).state != PROPOSAL_APPLIED) {
        cluster_run(cluster, CLUSTER_MS);
        i = (i + 1) % node_count;
    }
    ck_assert_uint_gt(cluster_log_time_ns(cluster, i), resumed_ns - SECOND);
}

/* _i: when the partition ends, between two reports */
TEST_LOOP(leader_without_reports_holds_its_first_command_until_it_knows_the_time, 0, 4)
{
    begin();
    isolate(leader, true);
    isolate(follower, true);
    cluster_run(cluster, 20 * SECOND + (uint64_t)_i * 250 * CLUSTER_MS);
    isolate(leader, false);
    isolate(follower, false);
    uint64_t resumed_ns = cluster_wall_ns(cluster);
    unsigned i = 0;
    while (!raft_is_leader(cluster_node(cluster, i)->raft) ||
           outcome_of(cluster_propose(cluster, i, false)).state != PROPOSAL_APPLIED) {
        cluster_run(cluster, 3000);
        i = (i + 1) % node_count;
    }
    ck_assert_uint_gt(cluster_log_time_ns(cluster, i), resumed_ns - SECOND);
}

TEST(reports_that_have_waited_through_an_outage_do_not_tell_the_time)
{
    begin();
    cluster_pause(cluster, leader, true);
    cluster_run(cluster, 2 * SECOND);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, true);
    cluster_run(cluster, HOUR);
    cluster_pause(cluster, leader, false);
    cluster_run(cluster, 10 * CLUSTER_MS);
    ck_assert(!node_majority_time(&cluster_node(cluster, leader)->replication).is_known);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, false);
    cluster_run(cluster, 100 * CLUSTER_MS);
    ck_assert_uint_gt(node_majority_time(&cluster_node(cluster, leader)->replication).reached_ns,
                      cluster_wall_ns(cluster) - SECOND);
}

/* _i: how many times the node stalls after its start */
TEST_LOOP(node_that_stalls_after_its_start_does_not_know_a_late_time, 1, 3) /* M11 */
{
    begin();
    delay_messages(5 * CLUSTER_MS);
    cluster_kill(cluster, follower);
    start_node(follower);
    for (int stall = 0; stall < _i; stall++) {
        cluster_run(cluster, CLUSTER_MS);
        cluster_pause(cluster, follower, true);
        cluster_run(cluster, 100 * CLUSTER_MS);
        cluster_pause(cluster, follower, false);
    }
    const struct replication *replication = &cluster_node(cluster, follower)->replication;
    run_until(node_majority_time(replication).is_known, 100 * CLUSTER_MS);
    ck_assert_uint_ge(node_majority_time(replication).reached_ns + 6 * CLUSTER_MS, cluster_wall_ns(cluster));
}

TEST(monotonic_clock_that_runs_fast_does_not_take_log_time_along)
{
    begin();
    cluster_clock_drift(cluster, leader, 80000);
    cluster_run(cluster, MINUTE);
    ck_assert_int_lt(llabs(log_ahead_ms()), 200);
}

TEST_LOOP(operator_rewinds_log_time_after_all_clocks_were_ahead, 0, 2)
{
    begin_with((struct cluster_options){.nodes = _i == 0 ? 1 : 3});
    ck_assert_int_eq(rewind_log_time(), LOCKSTEP_EEXIST);
    struct cluster_timer *timer = cluster_timer(cluster);
    timer->due_ns = cluster_wall_ns(cluster) + HOUR;
    set_all_clocks(1000 * DAY);
    fill_log(); /* with snapshots from the wrong time */
    ck_assert_uint_eq(timer->ticks, 1);
    uint64_t session = session_open();
    session_open(); /* its client stays silent */
    set_all_clocks(0);
    expect_words(warnings_of(leader), "log time is 99");

    ck_assert_int_eq(rewind_log_time(), 0);
    ck_assert_uint_eq(timer->ticks, 2);
    ck_assert_uint_eq(timer->last_tick.resumed_ns, timer->last_tick.time_ns);
    ck_assert_str_eq(warnings_of(leader), "");
    timer->due_ns = cluster_wall_ns(cluster) + 2 * SECOND;
    expect_on_time();
    run_until(timer->ticks == 3, 4 * SECOND);
    ck_assert_int_eq(outcome_of(cluster_propose_in(cluster, leader, false, session, 1)).error, 0);

    power_cut_everywhere(); /* replays the rewind */
    expect_healthy(CLUSTER_V1);
    fill_log();
    power_cut_everywhere(); /* restores a snapshot from after the rewind */
    expect_healthy(CLUSTER_V1);
    expect_on_time();
    cluster_run(cluster, 12 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).runner.sessions, 0);
}

TEST(machine_is_told_when_the_last_outage_ended)
{
    begin_with((struct cluster_options){.nodes = 1});
    struct cluster_timer *timer = cluster_timer(cluster);
    uint64_t began_ns = cluster_wall_ns(cluster);
    timer->due_ns = began_ns + SECOND;
    timer->period_ns = SECOND;
    expect_on_time();
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_lt(timer->last_tick.resumed_ns, began_ns);
    sleep_through(HOUR);
    uint64_t resumed_ns = timer->last_tick.resumed_ns;
    ck_assert_uint_gt(resumed_ns, began_ns + HOUR);
    fill_log();
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_eq(timer->last_tick.resumed_ns, resumed_ns);
}

/* Let a tick come each second, and return the resumed_ns that ticks have at first. */
static uint64_t begin_with_ticks(void)
{
    begin();
    struct cluster_timer *timer = cluster_timer(cluster);
    timer->due_ns = cluster_wall_ns(cluster) + SECOND;
    timer->period_ns = SECOND;
    expect_on_time();
    cluster_run(cluster, 5 * SECOND);
    return timer->last_tick.resumed_ns;
}

TEST(monotonic_clock_that_runs_slow_renews_no_lease)
{
    uint64_t resumed_ns = begin_with_ticks();
    cluster_clock_drift(cluster, leader, -80000);
    cluster_run(cluster, MINUTE);
    ck_assert_uint_eq(cluster_timer(cluster)->last_tick.resumed_ns, resumed_ns);
    expect_on_time();
}

/* _i: 0, 1 = a single node pauses for 0.4 s, or for 0.9 s; 2 = the leader is killed; 3 = the same, and messages take 100 ms */
TEST_LOOP(timer_that_is_set_after_a_gap_gets_its_whole_time, 0, 4) /* M8 */
{
    begin_with((struct cluster_options){.nodes = _i < 2 ? 1 : 3});
    struct cluster_timer *timer = cluster_timer(cluster);
    if (_i == 3) delay_messages(100 * CLUSTER_MS);
    cluster_run(cluster, 3 * SECOND);
    if (_i >= 2) cluster_kill(cluster, leader);
    if (_i < 2) cluster_pause(cluster, 0, true);
    cluster_run(cluster, (_i == 0 ? 400 : 900) * CLUSTER_MS);
    if (_i < 2) cluster_pause(cluster, 0, false);
    int next = cluster_run_until_writable(cluster, 30 * SECOND);
    ck_assert_int_ge(next, 0);
    const uint64_t asked_ns = cluster_wall_ns(cluster);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    const uint64_t stamped_ns = cluster_log_time_ns(cluster, leader_of(cluster));
    ck_assert_uint_ge(stamped_ns + CLUSTER_MS, asked_ns);
    timer->due_ns = stamped_ns + 5 * SECOND;
    (void)outcome_of(propose_to(0));
    cluster_run(cluster, asked_ns + 5 * SECOND - CLUSTER_MS - cluster_wall_ns(cluster));
    ck_assert_uint_eq(timer->ticks, 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_gt(timer->ticks, 0);
}

/* _i: the next leader's clock is 0 = right; 1 = ahead by less than the way of a report */
TEST_LOOP(slow_reports_make_log_time_neither_late_nor_early, 0, 2) /* M11 */
{
    begin();
    cluster_wall_clock(cluster, follower, _i * 50 * (int64_t)CLUSTER_MS);
    cluster_run(cluster, 3 * SECOND);
    delay_messages(60 * CLUSTER_MS);
    cluster_run(cluster, 3 * SECOND);
    lead_with(follower);
    cluster_pause(cluster, follower, true);
    cluster_run(cluster, 200 * CLUSTER_MS);
    cluster_pause(cluster, follower, false);
    delay_messages(0);
    ck_assert_int_le(llabs(log_ahead_ms()), 5);
}

TEST(time_is_known_over_links_whose_round_trip_exceeds_the_election_timeout) /* M11 */
{
    begin();
    delay_messages(SECOND);
    cluster_kill(cluster, follower);
    start_node(follower);

    run_until(node_majority_time(&cluster_node(cluster, follower)->replication).is_known, 20 * SECOND);
}

TEST(slow_reports_do_not_make_the_majority_time_late_while_a_clock_drifts) /* M11 */
{
    begin();
    cluster_run(cluster, 3 * SECOND);
    delay_messages(60 * CLUSTER_MS);
    cluster_clock_drift(cluster, leader, 20000);
    for (unsigned step = 0; step < 100; step++) {
        cluster_run(cluster, 100 * CLUSTER_MS);
        ck_assert_uint_ge(node_majority_time(&cluster_node(cluster, leader)->replication).reached_ns + 5 * CLUSTER_MS,
                          cluster_wall_ns(cluster));
    }
}

TEST(restored_node_that_is_read_only_fires_no_overdue_timer_and_answers_queries)
{
    begin_with((struct cluster_options){.nodes = 1});
    struct cluster_timer *timer = cluster_timer(cluster);
    timer->due_ns = cluster_wall_ns(cluster) + 5 * SECOND;
    const log_position last = outcome_of(propose_to(0)).position;
    cluster_kill(cluster, 0);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    cluster_run(cluster, MINUTE);
    cluster_read_only(cluster, true);
    start_node(0);
    cluster_run(cluster, 10 * SECOND);
    ck_assert_int_eq(outcome_of(cluster_propose(cluster, 0, false)).error, LOCKSTEP_EUNAVAILABLE);
    ck_assert(status_of(cluster, 0).ready);
    ck_assert_uint_eq(status_of(cluster, 0).runner.applied_position, last);
    ck_assert_uint_eq(timer->ticks, 0);
    cluster_kill(cluster, 0);
    cluster_read_only(cluster, false);
    start_node(0);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_eq(timer->ticks, 1);
}

TEST(time_in_which_nothing_is_committed_is_an_outage)
{
    (void)begin_with_ticks();
    uint64_t began_ns = cluster_wall_ns(cluster);
    for (unsigned i = 0; i < node_count; i++) cluster_disk_delay(cluster, i, i != leader ? 8 * SECOND : 0);
    cluster_run(cluster, 7 * SECOND);
    for (unsigned i = 0; i < node_count; i++) cluster_disk_delay(cluster, i, 0);
    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(leader_of(cluster), leader);
    ck_assert_uint_gt(cluster_timer(cluster)->last_tick.resumed_ns, began_ns + 6 * SECOND);
}
