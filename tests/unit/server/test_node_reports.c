/* SPDX-License-Identifier: Apache-2.0 */
/* test_node_reports.c - D1, D2: members compare their hashes. The simulator checks that equal replicas raise no alarm. */
#include <string.h>

#include "tests/unit/server/nodes.h"

static void expect_alarm(struct cluster *cluster, unsigned i, const char *words, bool ready)
{
    struct node_status status = status_of(cluster, i);
    ck_assert_msg(strstr(status.warnings[0], words) != NULL, "n%u: %s", i + 1, status.warnings[0]);
    ck_assert_int_eq(status.ready, ready);
    ck_assert_uint_eq(status.counters.state_differs, 1);
}

/* _i: bit 0 = the replica follows; bit 1 = the cluster never rests */
START_TEST(replica_that_differs_from_the_majority_is_not_ready_within_seconds)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(1)});
    unsigned leader = leader_of(cluster), odd = (leader + (unsigned)_i % 2) % 3;
    cluster_machine_skew(cluster, odd, 1);
    for (unsigned ms = 0; ms < 8000; ms += 5) {
        if (ms == 0 || _i >= 2) cluster_propose(cluster, leader, false);
        cluster_run(cluster, 5 * CLUSTER_MS);
        if (ms < 4000) continue;
        expect_alarm(cluster, odd, "this node is in the minority", false);
        expect_alarm(cluster, (odd + 1) % 3, "a majority agrees with this node", true);
    }

    cluster_machine_skew(cluster, odd, 0);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, 4 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).warning_count, 0);
    ck_assert(status_of(cluster, odd).ready);
    cluster_close(cluster);
}
END_TEST

START_TEST(replicas_that_all_differ_warn_and_stay_ready)
{
    unsigned nodes = (unsigned)_i;
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = nodes, .seed = unit_seed(2)});
    unsigned leader = leader_of(cluster);
    for (unsigned i = 0; i < nodes; i++) cluster_machine_skew(cluster, i, i);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, 4 * SECOND);
    for (unsigned i = 0; i < nodes; i++) expect_alarm(cluster, i, "no majority agrees", true);
    cluster_close(cluster);
}
END_TEST

START_TEST(member_that_agreed_before_the_difference_began_makes_no_majority)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(3)});
    unsigned leader = leader_of(cluster), odd = (leader + 1) % 3;
    cluster_run(cluster, SECOND);
    cluster_propose(cluster, leader, false); /* a checkpoint at which all three agree */
    cluster_run(cluster, 2 * SECOND);
    cluster_crash(cluster, (leader + 2) % 3);
    cluster_machine_skew(cluster, odd, 1);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, 4 * SECOND);
    expect_alarm(cluster, leader, "no majority agrees", true);
    expect_alarm(cluster, odd, "no majority agrees", true);
    cluster_close(cluster);
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_loop_test(tests, replica_that_differs_from_the_majority_is_not_ready_within_seconds, 0, 4);
    tcase_add_loop_test(tests, replicas_that_all_differ_warn_and_stay_ready, 2, 4);
    tcase_add_test(tests, member_that_agreed_before_the_difference_began_makes_no_majority);
}

int main(void)
{
    return unit_main("node reports", add);
}
