/* SPDX-License-Identifier: Apache-2.0 */
/* test_ticks.c - when a leader gives its machine a tick, with whole nodes. */
#include <stdlib.h>

#include "proto/api/pb.h"
#include "tests/unit/server/node/machines.h"

static struct cluster_timer *timer;

/* Set the timer to fire after so much time. Returns the due time. */
static uint64_t timer_set(uint64_t after_ns)
{
    timer = cluster_timer(cluster);
    uint64_t due_ns = timer->due_ns = cluster_wall_ns(cluster) + after_ns;
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    return due_ns;
}

/* The number of all ticks, after so much more time. */
static unsigned ticks_after(uint64_t ns)
{
    cluster_run(cluster, ns);
    return timer->ticks;
}

static uint32_t iterations_of(unsigned i)
{
    uint32_t query = cluster_query(cluster, i, NODE_LOCAL, false);
    ck_assert_int_eq(answer_of(query), 0);
    return cluster_query_result(cluster, query)->iteration;
}

TEST_FIXTURE(enable_ticks, finish);

TEST(one_tick_comes_at_the_due_time_and_no_entry_before_or_after)
{
    begin();
    uint64_t due_ns = timer_set(3017 * CLUSTER_MS);
    raft_index before = status_of(cluster, leader).raft.last_index;
    ck_assert_uint_eq(ticks_after(10 * SECOND), 1);
    ck_assert_uint_le(timer->last_tick.time_ns - due_ns, 2 * CLUSTER_MS);
    ck_assert_uint_eq(timer->last_tick.kind, LOCKSTEP_TICK);
    ck_assert_uint_eq(status_of(cluster, leader).raft.last_index, before + 1);
    expect_healthy(CLUSTER_V1);
}

TEST(due_time_that_does_not_move_gets_a_tick_a_second)
{
    begin();
    timer_set(SECOND);
    timer->is_stuck = true;
    ck_assert_uint_eq(ticks_after(5500 * CLUSTER_MS), 5);
}

TEST(endless_work_gets_a_tick_a_millisecond_and_lets_the_node_stop)
{
    begin_with((struct cluster_options){.nodes = 1});
    cluster_disk_delay(cluster, 0, 1000);
    timer_set(SECOND);
    timer->period_ns = 1;
    run_until(timer->ticks > 0, 2 * SECOND);
    unsigned before = timer->ticks, ticks = ticks_after(200 * CLUSTER_MS) - before;
    ck_assert_uint_ge(ticks, 100);
    ck_assert_uint_le(ticks, 201);
    node_stop(cluster_node(cluster, 0));
    ticks = ticks_after(10 * CLUSTER_MS);
    ck_assert_uint_eq(ticks_after(SECOND), ticks);
}

TEST(no_second_tick_comes_while_the_first_is_on_its_way)
{
    begin_with((struct cluster_options){.nodes = 1});
    timer_set(SECOND);
    cluster_disk_delay(cluster, 0, 3 * SECOND);
    ck_assert_uint_eq(ticks_after(15 * SECOND), 1);
}

TEST(new_leader_gives_the_tick_that_the_old_leader_could_not_commit)
{
    begin();
    timer_set(100 * CLUSTER_MS);
    isolate(leader, true);
    ck_assert_uint_eq(ticks_after(3 * SECOND), 1);

    isolate(leader, false);
    timer_set(2 * SECOND);
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(cluster_transfer(cluster, leader_of(cluster), (char[]){'n', (char)('1' + leader), 0}), 0);
    ck_assert_uint_eq(ticks_after(2 * SECOND), 2);
    ck_assert_uint_eq(leader_of(cluster), leader);
}

TEST(periods_that_pass_in_an_outage_get_one_tick)
{
    begin();
    timer_set(MINUTE);
    timer->period_ns = MINUTE;
    power_cut_everywhere();
    sleep_through(HOUR);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 1);
}

TEST(clocks_that_step_forward_bring_the_tick_with_the_next_reports)
{
    begin();
    uint64_t due_ns = timer_set(HOUR);
    for (unsigned i = 0; i < node_count; i++) cluster_wall_clock(cluster, i, HOUR);
    ck_assert_uint_eq(ticks_after(1300 * CLUSTER_MS), 1);
    ck_assert_uint_ge(timer->last_tick.time_ns, due_ns);
}

TEST(clock_that_steps_back_delays_the_tick_by_a_ninth) /* M8 */
{
    begin_with((struct cluster_options){.nodes = 1});
    uint64_t due_ns = timer_set(9 * SECOND);
    cluster_wall_clock(cluster, leader, -(int64_t)HOUR);
    ck_assert_uint_eq(ticks_after(9900 * CLUSTER_MS), 0);
    ck_assert_uint_eq(ticks_after(200 * CLUSTER_MS), 1);
    ck_assert_uint_ge(timer->last_tick.time_ns, due_ns);
}

/* Log time stops after the due time, or just before it. */
TEST_LOOP(tick_waits_quietly_while_the_log_is_full, 0, 2)
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    timer_set(SECOND);
    timer->period_ns = _i == 0 ? 1 : 8 * CLUSTER_MS;
    run_until(timer->ticks > 0, 2 * SECOND);
    cluster_log_full(cluster, 0, true);
    fill_log();
    unsigned before = ticks_after(SECOND);
    uint32_t iterations = iterations_of(0);
    ck_assert_uint_eq(ticks_after(5 * SECOND), before);
    ck_assert_uint_lt(iterations_of(0) - iterations, 500);

    cluster_log_full(cluster, 0, false);
    run_until(timer->ticks > before, 5 * SECOND);
}

TEST(client_cannot_propose_a_tick)
{
    begin();
    ck_assert_int_eq(outcome_of(cluster_propose_kind(cluster, leader, COMMAND_TICK, 0)).error, LOCKSTEP_EINVAL);
}

/* Let the ticks at 1, 2, 4 and 8 s break the first version. The next tick is at 16 s, and now it is 10 s. */
static void begin_with_skipped_ticks(void)
{
    begin();
    timer_set(SECOND);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).commands_skipped, 4);
    expect_words(warnings_of(leader), "a timer or a waiting message has broken the state machine");
}

TEST(skipped_tick_doubles_the_pause_and_the_next_tick_says_so)
{
    begin_with_skipped_ticks();
    expect_healthy(CLUSTER_V1);
    fault_everywhere(no_fault);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 0);
    ck_assert_uint_eq(ticks_after(3 * SECOND), 1);
    ck_assert_uint_eq(timer->last_tick.kind, LOCKSTEP_TICK_AFTER_SKIP);
    ck_assert_str_eq(warnings_of(leader), "");

    timer_set(100 * CLUSTER_MS);
    ck_assert_uint_eq(ticks_after(SECOND), 2);
    ck_assert_uint_eq(timer->last_tick.kind, LOCKSTEP_TICK);
}

TEST(repaired_version_gets_a_plain_tick_at_once)
{
    begin_with_skipped_ticks();
    expect_done(upgrade(CLUSTER_V2));
    ck_assert_uint_eq(ticks_after(100 * CLUSTER_MS), 1);
    ck_assert_uint_eq(timer->last_tick.kind, LOCKSTEP_TICK);
}

TEST(former_leader_does_not_warn_of_its_pause)
{
    begin_with_skipped_ticks();
    fault_everywhere(no_fault);
    ck_assert_int_eq(cluster_transfer(cluster, leader, ""), 0);
    ck_assert_uint_eq(ticks_after(SECOND), 1);
    ck_assert_str_eq(warnings_of(leader), "");
}

/* --- pacing --- */

/* Start a chain of timers, each of which takes 10 ms. */
static void begin_with_endless_work(void)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    timer_set(100 * CLUSTER_MS);
    timer->period_ns = 1;
    for (unsigned i = 0; i < node_count; i++) timer->tick_ns[i] = 10 * CLUSTER_MS;
}

/* How many entries the leader appends in so much time. */
static raft_index entries_within(uint64_t ns)
{
    const raft_index before = status_of(cluster, leader).raft.last_index;
    cluster_run(cluster, ns);
    return status_of(cluster, leader).raft.last_index - before;
}

TEST(endless_work_yields_to_a_slower_follower)
{
    begin_with_endless_work();
    const raft_index at_full_speed = entries_within(5 * SECOND);
    timer->tick_ns[follower] = 13 * CLUSTER_MS;

    raft_index entries = 0, backlog_max = 0;
    for (unsigned i = 0; i < 200; i++) {
        entries += entries_within(100 * CLUSTER_MS);
        const raft_index backlog =
            status_of(cluster, leader).raft.last_index - status_of(cluster, follower).runner.applied_index;
        if (backlog > backlog_max) backlog_max = backlog;
    }

    ck_assert_uint_lt(backlog_max, 40); /* about half a second of the follower's work */
    ck_assert_uint_gt(entries, 4 * at_full_speed / 2);
}

TEST(endless_work_does_not_wait_for_a_frozen_follower)
{
    begin_with_endless_work();
    const raft_index at_full_speed = entries_within(5 * SECOND);

    timer->tick_ns[follower] = 20 * SECOND;
    ck_assert_uint_gt(entries_within(5 * SECOND), at_full_speed * 3 / 4);
}

/* --- M14: the time that queries see --- */

/* Run a query, and return how old the time of its state was when the query arrived. */
static int64_t query_age_ns(unsigned i, enum node_consistency consistency)
{
    const struct node_query request = {.consistency = consistency, .max_staleness_ns = 100 * CLUSTER_MS};
    uint64_t asked_ns = cluster_wall_ns(cluster);
    uint32_t query = cluster_query_with(cluster, i, &request, consistency == NODE_LINEARIZABLE);

    ck_assert_int_eq(answer_of(query), 0);
    ck_assert_uint_ge(cluster_query_result(cluster, query)->index, timer->last_tick.index);
    return (int64_t)(asked_ns - timer->last_tick.time_ns);
}

static void begin_idle(void)
{
    begin();
    timer = cluster_timer(cluster);
    ck_assert_int_eq(outcome_of(propose_to(leader)).state, PROPOSAL_APPLIED);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 0);
}

TEST_LOOP(query_in_an_idle_cluster_sees_a_recent_time_and_costs_one_tick, 0, 6)
{
    static const enum node_consistency levels[] = {NODE_LINEARIZABLE, NODE_FOLLOWER, NODE_BOUNDED_STALE};
    begin_idle();

    ck_assert_int_lt(query_age_ns((leader + (unsigned)_i % 2) % node_count, levels[_i / 2]), SECOND);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 1);
}

TEST(listing_of_rows_in_an_idle_cluster_costs_one_tick)
{
    begin_idle();
    const struct node_query request = {.kind = KIND_LIST_ROWS, .consistency = NODE_LINEARIZABLE};
    (void)cluster_query_with(cluster, leader, &request, false);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 1);
}

TEST(upgrade_of_an_idle_cluster_has_a_tick_before_its_dry_run_and_before_its_switch) /* U17 */
{
    begin_with((struct cluster_options){.memtable_bytes = 1 << 20, .rows = 20}); /* the dry run takes 2 s */
    timer = cluster_timer(cluster);
    ck_assert_uint_eq(ticks_after(5 * SECOND), 0);

    const struct node_machine_request request = upgrade_ask(CLUSTER_V2);
    ck_assert_uint_eq(ticks_after(SECOND), 1);

    expect_done(operate(leader, request));
    ck_assert_uint_eq(timer->ticks, 2);
    ck_assert_uint_eq(timer->last_tick.index + 1, result.index);
}

TEST(local_query_and_query_after_a_command_cost_no_tick)
{
    begin_idle();
    ck_assert_int_eq(answer_of(cluster_query(cluster, leader, NODE_LOCAL, false)), 0);
    ck_assert_int_eq(outcome_of(propose_to(leader)).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(answer_of(cluster_query(cluster, leader, NODE_LINEARIZABLE, false)), 0);
    ck_assert_uint_eq(ticks_after(SECOND), 0);
}

TEST(frequent_queries_share_two_ticks_a_second_and_wait_for_no_disk)
{
    begin_idle();
    for (unsigned i = 0; i < node_count; i++) cluster_disk_delay(cluster, i, 50 * CLUSTER_MS);
    (void)query_age_ns(leader, NODE_LINEARIZABLE);

    for (unsigned i = 0; i < 200; i++) {
        uint32_t query = cluster_query(cluster, leader, NODE_LINEARIZABLE, false);
        cluster_run(cluster, 20 * CLUSTER_MS);
        ck_assert_uint_ne(cluster_query_result(cluster, query)->index, 0);
        ck_assert_uint_lt(cluster_wall_ns(cluster) - timer->last_tick.time_ns, SECOND);
    }
    ck_assert_uint_le(timer->ticks, 9);
}

TEST(first_query_after_an_outage_sees_the_time_after_it)
{
    begin_idle();
    power_cut_everywhere();
    sleep_through(HOUR);
    ck_assert_int_lt(query_age_ns(leader_of(cluster), NODE_LINEARIZABLE), SECOND);
}

TEST(query_does_not_see_the_wrong_clock_of_its_leader)
{
    begin_idle();
    cluster_wall_clock(cluster, leader, HOUR);
    ck_assert_int_lt(llabs(query_age_ns(leader, NODE_LINEARIZABLE)), SECOND);
}

TEST(tick_that_cannot_be_committed_delays_only_the_first_query)
{
    begin_with((struct cluster_options){.nodes = 1});
    timer = cluster_timer(cluster);
    cluster_run(cluster, 5 * SECOND);
    cluster_disk_delay(cluster, 0, 3 * SECOND);
    cluster_propose_kind(cluster, 0, COMMAND_SESSION_OPEN, 0); /* the tick has to wait behind this flush */
    cluster_run(cluster, CLUSTER_MS);
    ck_assert_int_gt(query_age_ns(0, NODE_LINEARIZABLE), SECOND);

    uint32_t query = cluster_query(cluster, 0, NODE_LINEARIZABLE, false);
    cluster_run(cluster, 10 * CLUSTER_MS);
    ck_assert_uint_ne(cluster_query_result(cluster, query)->index, 0);
}
