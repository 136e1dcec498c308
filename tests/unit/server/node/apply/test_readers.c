/* SPDX-License-Identifier: Apache-2.0 */
/* test_readers.c - queries that are deferred to readers (H9), on whole simulated nodes. */
#include "server/node/layers.h"
#include "tests/support/cluster_internal.h"
#include "tests/unit/server/node/machines.h"

#define READER_NS (5 * SECOND)

TEST_FIXTURE(NULL, finish);

/* Send a query that node i interrupts, and whose reader then takes READER_NS. */
static uint32_t ask_long(unsigned i, struct node_query query)
{
    struct sim_host *host = &cluster->members[i].host;
    host->interrupts_per_1000 = 1000;
    host->reader_ns_min = host->reader_ns_max = READER_NS;

    query.consistency = NODE_FOLLOWER;
    const uint32_t number = cluster_query_with(cluster, i, &query, false);
    cluster_run(cluster, 100 * CLUSTER_MS);

    host->interrupts_per_1000 = 0;
    return number;
}

static bool is_answered(uint32_t query)
{
    return cluster_query_result(cluster, query)->done;
}

TEST(commands_and_later_queries_overtake_the_queries_in_readers)
{
    begin();
    const uint32_t first = ask_long(leader, (struct node_query){0});
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    const uint32_t second = ask_long(leader, (struct node_query){0});
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);

    const uint32_t last = cluster_query(cluster, leader, NODE_LINEARIZABLE, false);
    ck_assert_int_eq(answer_of(last), 0);
    ck_assert(!is_answered(first) && !is_answered(second));

    const uint32_t queries[] = {first, second, last};
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(answer_of(queries[i]), 0);
        ck_assert_uint_eq(cluster_query_result(cluster, queries[i])->applied_count, 1 + i);
    }
}

TEST(a_reader_that_crashes_fails_its_query_without_a_restart)
{
    begin();
    const struct child *child = cluster_node(cluster, leader)->machine->child;
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY});

    ck_assert_int_eq(answer_of(ask_long(leader, (struct node_query){CLUSTER_FAULTY_QUERY})), LOCKSTEP_EMACHINE);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
    ck_assert_ptr_eq(cluster_node(cluster, leader)->machine->child, child);
    expect_healthy(CLUSTER_V1);
}

static void runner_is_killed(void)
{
    cluster_machine_kill(cluster, follower);
}

static void runner_is_upgraded(void)
{
    expect_done(upgrade(CLUSTER_V2));
}

static void runner_diverges(void)
{
    cluster_machine_skew(cluster, follower, 1);
    propose_to(0);
}

static void (*const runner_ends[])(void) = {runner_is_killed, runner_is_upgraded, runner_diverges};

TEST_LOOP(running_and_waiting_queries_are_unavailable_when_their_runner_ends, 0, ROWS(runner_ends))
{
    uint32_t queries[RUNNER_CALLER_READERS_MAX + 1];
    begin();
    for (int i = 0; i < ROWS(queries); i++) queries[i] = ask_long(follower, (struct node_query){0});

    runner_ends[_i]();
    for (int i = 0; i < ROWS(queries); i++) ck_assert_int_eq(answer_of(queries[i]), LOCKSTEP_EUNAVAILABLE);

    expect_healthy(runner_ends[_i] == runner_is_upgraded ? CLUSTER_V2 : CLUSTER_V1);
    ck_assert_int_eq(answer_of(ask_long(follower, (struct node_query){0})), 0);
}

TEST(an_answer_with_the_tag_of_no_deferred_query_is_dropped) /* X1 */
{
    begin();
    fault_everywhere((struct cluster_fault){.call = CALL_QUERY, .how = CLUSTER_LOOPS, .times = 1});
    const uint32_t query = cluster_query_with(cluster, leader, &(struct node_query){CLUSTER_FAULTY_QUERY}, false);
    cluster_run(cluster, SECOND);

    /* The producer continues after the answer to the first command. */
    struct mailbox producer = cluster_node(cluster, leader)->machine->child->channel.answers;
    const uint32_t type = RECORD_DEFERRED_END | 5 << RECORD_TAG_SHIFT;
    ck_assert(mailbox_put(&producer, type, &(struct answer_record){0}, sizeof(struct answer_record)));
    cluster_run(cluster, SECOND);
    ck_assert(!is_answered(query));
}
