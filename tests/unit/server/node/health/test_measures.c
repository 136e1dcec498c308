/* SPDX-License-Identifier: Apache-2.0 */
/* test_measures.c - what simulated nodes measure. */
#include "server/node/common/telemetry.h"
#include "server/node/health/overview.h"
#include "tests/unit/server/node/machines.h"

static uint64_t commands_above(enum node_stage stage, uint64_t ms)
{
    const struct histogram *durations = &node_durations_of(cluster_node(cluster, leader))->commit[stage];
    return histogram_up_to(durations, UINT64_MAX) - histogram_up_to(durations, ms * CLUSTER_MS);
}

static struct node_gauges gauges(void)
{
    return node_gauges_read(cluster_node(cluster, leader));
}

TEST_FIXTURE(NULL, finish);

TEST(stages_tell_the_leaders_disk_from_the_majority)
{
    begin();
    for (unsigned i = 0; i < 3; i++) cluster_disk_delay(cluster, i, (i == leader ? 80 : 20) * CLUSTER_MS);
    propose_to(0); /* a simulated disk is busy after a flush, not during the flush */
    cluster_run(cluster, 2 * CLUSTER_MS);
    for (unsigned k = 0; k < 7; k++) cluster_propose(cluster, leader, false);
    cluster_run(cluster, SECOND);
    for (enum node_stage stage = 0; stage < NODE_STAGES; stage++) {
        ck_assert_uint_eq(commands_above(stage, 10), stage == NODE_STAGE_SEALED ? 0 : 7);
        ck_assert_uint_eq(commands_above(stage, 50), stage == NODE_STAGE_DURABLE ? 7 : 0);
    }
}

TEST(commands_of_a_lost_leadership_are_not_counted_as_committed)
{
    begin();
    isolate(leader, true);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, 3 * SECOND);
    isolate(leader, false);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(commands_above(NODE_STAGE_COMMITTED, 10), 0);
    ck_assert_uint_eq(commands_above(NODE_STAGE_ANSWERED, 10), 0);
}

TEST(call_that_does_not_return_shows_in_gauges_and_stages)
{
    begin();
    cluster_machine_fault(cluster, leader,
                          (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS, .times = 1});
    for (unsigned k = 0; k < 3; k++) cluster_propose_to(cluster, leader, CLUSTER_FAULTY, 0, 0);
    cluster_run(cluster, SECOND);
    cluster_query(cluster, leader, NODE_LOCAL, false);
    ck_assert_uint_gt(gauges().machine_call_ns, SECOND / 2);
    ck_assert_uint_eq(gauges().queues[NODE_QUEUE_PROPOSALS].used, 3);
    ck_assert_uint_eq(gauges().queues[NODE_QUEUE_QUERIES].used, 1);

    cluster_machine_kill(cluster, leader);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(gauges().machine_call_ns, 0);
    ck_assert_uint_eq(gauges().queues[NODE_QUEUE_PROPOSALS].used, 0);
    ck_assert_uint_eq(gauges().queues[NODE_QUEUE_QUERIES].used, 0);
    ck_assert_uint_eq(commands_above(NODE_STAGE_COMMITTED, 500), 0);
    ck_assert_uint_eq(commands_above(NODE_STAGE_APPLIED, 500), 3);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_starts, 2);
}

TEST(overview_has_the_rate_of_the_leader_and_the_lag_of_a_follower)
{
    begin();
    cluster_machine_fault(cluster, follower, (struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    for (unsigned k = 0; k < 250; k++) {
        cluster_propose_to(cluster, leader, CLUSTER_FAULTY, 0, 0);
        cluster_run(cluster, 20 * CLUSTER_MS);
    }
    const struct overview *o = node_overview(cluster_node(cluster, follower));
    ck_assert_double_eq_tol(o->nodes[o->leader].figures.commands_per_second, 50, 1.5);
    ck_assert_uint_gt(o->nodes[o->leader].figures.commit_p50_us, 0);
    ck_assert_double_eq_tol((double)o->nodes[follower].figures.apply_lag_us, 5e6, 2e5);
    ck_assert_uint_lt(o->nodes[other].figures.apply_lag_us, 1000);
}

TEST(replayed_commands_are_no_load)
{
    begin();
    for (unsigned k = 0; k < 20; k++) propose_to(0);
    expect_healthy(CLUSTER_V1);
    uint64_t applied = status_of(cluster, leader).counters.commands_applied;
    ck_assert_uint_ge(applied, 20);
    cluster_machine_kill(cluster, leader);
    restart_with(follower, CLUSTER_V1, false);
    for (unsigned k = 0; k < 40; k++) {
        cluster_run(cluster, SECOND / 10);
        const struct overview *o = node_overview(cluster_node(cluster, follower));
        ck_assert_uint_eq(o->nodes[o->self].figures.commands_per_second, 0);
    }
    propose_to(0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).counters.commands_applied, applied + 1);
    ck_assert_uint_eq(status_of(cluster, follower).counters.commands_applied, 1);
}

TEST(queue_is_at_most_full)
{
    begin();
    for (unsigned k = 0; k < 8; k++) session_open();
    ck_assert_double_eq(gauges().queues[NODE_QUEUE_SESSIONS].ratio, 0.5);
    node_host_set(cluster_node(cluster, leader), &(struct node_host){.connections = 11, .connections_max = 10});
    ck_assert_double_eq(gauges().queues[NODE_QUEUE_CONNECTIONS].ratio, 1);
}

TEST(gap_of_a_mailbox_does_not_count_as_unread)
{
    static uint64_t memory[512];
    static struct mailbox_counters counters;
    struct mailbox producer = {&counters, (uint8_t *)memory, sizeof memory, .warm_bytes = 64}, consumer = producer;
    struct mailbox_record record;
    for (unsigned k = 0; k < 20; k++) {
        ck_assert(mailbox_put(&producer, RECORD_LINE, "12345678", 8));
        ck_assert_uint_eq(mailbox_unread_bytes(&consumer), MAILBOX_RECORD_HEADER_BYTES + 8);
        ck_assert(mailbox_peek(&consumer, &record));
        mailbox_pass(&consumer);
        (void)mailbox_release(&consumer);
    }
}
