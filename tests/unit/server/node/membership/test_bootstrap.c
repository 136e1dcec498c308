/* SPDX-License-Identifier: Apache-2.0 */
/* test_bootstrap.c - I2 on whole nodes, over a simulated network, disk and clock: when a cluster is bootstrapped, and
 * what an emptied node does instead. tests/support/cluster.c ends the test when a second cluster is bootstrapped. */
#include <stdio.h>
#include <string.h>

#include "tests/unit/server/node/nodes.h"

static struct cluster *start(unsigned nodes, uint64_t seed)
{
    return nodes_start(&(struct cluster_options){.nodes = nodes, .seed = unit_seed(seed)});
}

/* Bootstrap a cluster of the first `listed` nodes, which all configuration files name, and grow it to `nodes`. */
static struct cluster *start_grown(unsigned nodes, unsigned listed, uint64_t seed)
{
    struct cluster *cluster =
        nodes_start(&(struct cluster_options){.nodes = nodes, .listed = listed, .seed = unit_seed(seed)});
    for (unsigned i = listed; i < nodes; i++) {
        int rc = LOCKSTEP_EUNAVAILABLE;
        while (rc == LOCKSTEP_EUNAVAILABLE || rc == LOCKSTEP_ENOTLEADER)
            rc = cluster_change_wait(cluster,
                                     cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, i, 20 * SECOND),
                                     30 * SECOND);
        ck_assert_int_eq(rc, 0);
    }
    return cluster;
}

static void empty(struct cluster *cluster, unsigned i)
{
    cluster_crash(cluster, i);
    cluster_wipe(cluster, i);
}

static void check_says(struct cluster *cluster, unsigned i, const char *words)
{
    struct node_status status = status_of(cluster, i);
    ck_assert(!status.operational);
    ck_assert_ptr_nonnull(status.not_ready);
    ck_assert_msg(strstr(status.not_ready, words) != NULL, "n%u: %s", i + 1, status.not_ready);
    ck_assert_str_eq(status.warnings[0], status.not_ready); /* `status` shows the whole text */
}

static void check_not_admitted(struct cluster *cluster, unsigned i)
{
    char words[64];
    check_says(cluster, i, "not admitted");
    snprintf(words, sizeof words, "lockstep member replace n%u", i + 1);
    check_says(cluster, i, words);
}

static struct machine_constants constants_of(struct cluster *cluster, unsigned i)
{
    return status_of(cluster, i).identity.bootstrap.configuration.constants;
}

TEST(all_members_share_a_secret_that_no_other_cluster_has) /* H12 */
{
    struct cluster *cluster = start_grown(3, 2, 1);
    const struct machine_constants first = constants_of(cluster, 0), added = constants_of(cluster, 2);
    ck_assert_mem_eq(&first, &added, sizeof first);
    ck_assert_uint_eq(first.first_quota_bytes, LOCKSTEP_QUOTA_BYTES_DEFAULT);
    cluster_close(cluster);
    cluster = nodes_start(&(struct cluster_options){.nodes = 2, .seed = unit_seed(1) + 1});
    (void)leader_of(cluster);
    const struct machine_constants other = constants_of(cluster, 0);
    for (size_t at = 0; at < sizeof first.secret; at += 8) ck_assert_mem_ne(first.secret + at, other.secret + at, 8);
    cluster_close(cluster);
}

static void check_bootstrap_time(struct cluster *cluster, uint64_t earliest_ns)
{
    (void)leader_of(cluster);
    ck_assert_uint_ge(constants_of(cluster, 0).bootstrap_s, earliest_ns / SECOND);
    ck_assert_uint_le(constants_of(cluster, 0).bootstrap_s, cluster_wall_ns(cluster) / SECOND);
}

/* _i: the node with the wrong clock, and whether that is ahead */
TEST_LOOP(one_wrong_clock_does_not_set_the_time_of_the_bootstrap, 0, 4) /* H12 */
{
    const int64_t day_ns = 86400 * (int64_t)SECOND;
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(2)});
    cluster_wall_clock(cluster, (unsigned)_i / 2, _i % 2 == 0 ? day_ns : -day_ns);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));

    check_bootstrap_time(cluster, cluster_wall_ns(cluster));
    cluster_close(cluster);
}

TEST(a_bootstrap_that_was_interrupted_long_ago_gets_a_new_time)
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(2)});
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
    cluster_run(cluster, 1900 * CLUSTER_MS);
    while (status_of(cluster, 0).identity.state != IDENTITY_PENDING) cluster_run(cluster, 20000);

    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    cluster_run(cluster, 120 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));

    check_bootstrap_time(cluster, cluster_wall_ns(cluster));
    cluster_close(cluster);
}

TEST(a_cluster_below_level_600_has_no_time_of_its_bootstrap) /* H12 */
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 1, .seed = unit_seed(2)});
    cluster_build_install(cluster, 0, (struct node_build){.levels = {400, 500}});
    ck_assert(cluster_start(cluster, 0));

    (void)leader_of(cluster);
    ck_assert_uint_eq(constants_of(cluster, 0).bootstrap_s, 0);
    cluster_close(cluster);
}

TEST(three_nodes_are_bootstrapped_once_and_elect_a_leader) /* I2 */
{
    struct cluster *cluster = start(3, 1);
    unsigned leader = leader_of(cluster);
    struct node_status a, b;
    node_status_read(cluster_node(cluster, leader), &a);
    node_status_read(cluster_node(cluster, (leader + 1) % 3), &b);
    ck_assert_uint_eq(a.identity.bootstrap.cluster_id, b.identity.bootstrap.cluster_id);
    ck_assert_uint_eq(a.identity.bootstrap.configuration.cluster_id, a.identity.bootstrap.cluster_id);
    ck_assert_uint_eq(a.identity.bootstrap.configuration.incarnation, 1);
    ck_assert_uint_ne(a.identity.member_id, b.identity.member_id);
    ck_assert(a.ready);
    cluster_close(cluster);
}

TEST(a_cluster_that_begins_at_once_is_writable_before_any_election_timeout)
{
    struct cluster *cluster =
        cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(2), .bootstraps_at_once = true});
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 290 * CLUSTER_MS), 0);
    cluster_close(cluster);
}

TEST(no_cluster_is_bootstrapped_while_a_listed_node_is_missing) /* I2: all listed nodes are asked */
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(2)});
    ck_assert(cluster_start(cluster, 0));
    ck_assert(cluster_start(cluster, 1));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 5 * SECOND), -1);
    ck_assert(cluster_start(cluster, 2));
    leader_of(cluster);
    cluster_close(cluster);
}

TEST(bootstrap_survives_a_crash_of_any_node_at_any_moment) /* I2 */
{
    for (uint64_t round = 0; round < unit_rounds(60); round++) {
        struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(100) + round});
        for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
        unsigned victim = (unsigned)(round % 3);
        cluster_run(cluster, 2000 * CLUSTER_MS + round * 1000 * 20); /* the bootstrap begins about now */
        if (cluster_runs(cluster, victim)) cluster_crash(cluster, victim);
        cluster_run(cluster, 200 * CLUSTER_MS);
        ck_assert_msg(cluster_start(cluster, victim), "%s", cluster_why(cluster));
        leader_of(cluster);
        ck_assert(cluster_runs(cluster, victim));
        cluster_close(cluster);
    }
}

TEST(a_wiped_node_is_no_voter_and_is_told_so) /* I2, T52 */
{
    struct cluster *cluster = start(3, 3);
    unsigned leader = leader_of(cluster), victim = (leader + 1) % 3;
    propose_many(cluster, leader, 32, 16);
    cluster_run(cluster, SECOND);
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    cluster_run(cluster, SECOND);
    struct node_status status;
    node_status_read(cluster_node(cluster, victim), &status);
    ck_assert(!status.operational);
    ck_assert_ptr_nonnull(strstr(status.not_ready, "not admitted"));
    ck_assert_ptr_nonnull(strstr(status.not_ready, "lockstep member replace n"));
    /* An emptied node and one up-to-date member are not a majority. */
    cluster_crash(cluster, leader);
    ck_assert_int_eq(cluster_run_until_writable(cluster, 3 * SECOND), -1);
    cluster_close(cluster);
}

/* _i: 0 = one node; 1 = three nodes, of which the last gets the order */
TEST_LOOP(empty_nodes_bootstrap_a_cluster_only_while_the_operator_orders_that, 0, 2) /* I2 */
{
    const unsigned last = 2 * (unsigned)_i;
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = last + 1, .seed = unit_seed(5)});
    cluster_bootstrap(cluster, false);
    ck_assert(cluster_start(cluster, last));
    ck_assert_int_eq(node_cluster_init(cluster_node(cluster, last), NODE_INIT_ORDERED), LOCKSTEP_EUNAVAILABLE);
    for (unsigned i = 0; i < last; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND),
                     -1); /* the order has ended while they listened */
    check_says(cluster, 0, "lockstep cluster init");
    for (unsigned tries = 0; node_cluster_init(cluster_node(cluster, last), NODE_INIT_ORDERED) != 0; tries++) {
        ck_assert_uint_lt(tries, 10);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    ck_assert_int_ge(cluster_run_until_writable(cluster, 5 * SECOND), 0);
    for (unsigned i = 0; i <= last; i++) empty(cluster, i);
    for (unsigned i = 0; i <= last; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), -1);
    cluster_close(cluster);
}

/* This holds even if `cluster init` is run by mistake: the members contact the node before it bootstraps a cluster. */
TEST(emptied_first_node_of_a_cluster_that_grew_from_one_is_not_admitted)
{
    for (int word = 0; word < 2; word++) {
        struct cluster *cluster = start_grown(3, 1, 6);
        propose_many(cluster, leader_of(cluster), 20, 1);
        ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
        empty(cluster, 0);
        cluster_run(cluster, SECOND);
        cluster_bootstrap(cluster, word == 1);
        ck_assert(cluster_start(cluster, 0));
        cluster_run(cluster, 5 * SECOND);
        check_not_admitted(cluster, 0);
        int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, 0, 20 * SECOND);
        ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
        ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
        ck_assert_uint_eq(cluster_applied_count(cluster, 0), 20);
        cluster_close(cluster);
    }
}

TEST(node_that_has_heard_of_an_existing_cluster_never_bootstraps_one)
{
    struct cluster *cluster = start_grown(3, 1, 30);
    empty(cluster, 0);
    ck_assert(cluster_start(cluster, 0));
    cluster_run(cluster, 5 * SECOND);
    check_not_admitted(cluster, 0);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    cluster_bootstrap(cluster, true);
    ck_assert(cluster_start(cluster, 0));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), -1);
    check_not_admitted(cluster, 0);
    ck_assert_int_eq(node_cluster_init(cluster_node(cluster, 0), NODE_INIT_AT_ONCE), LOCKSTEP_EEXIST);
    check_says(cluster, 0, "if that cluster is permanently lost, empty the data directory");
    cluster_close(cluster);
}

TEST(emptied_nodes_of_the_first_file_bootstrap_no_cluster_beside_the_one_that_outgrew_it)
{
    /* With 3 of 7 nodes emptied the cluster goes on. With 3 of 5 it stalls, and no new cluster is bootstrapped. */
    for (unsigned nodes = 5; nodes <= 7; nodes += 2) {
        struct cluster *cluster = start_grown(nodes, 3, 7 + nodes);
        for (unsigned i = 0; i < 3; i++) empty(cluster, i);
        cluster_bootstrap(cluster, true);
        for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
        cluster_run(cluster, 10 * SECOND);
        for (unsigned i = 0; i < 3; i++) check_not_admitted(cluster, i);
        ck_assert_int_eq(cluster_run_until_writable(cluster, 5 * SECOND) >= 0, nodes == 7);
        cluster_close(cluster);
    }
}

TEST(one_emptied_node_that_hears_of_the_existing_cluster_is_enough)
{
    struct cluster *cluster = start_grown(7, 3, 20);
    for (unsigned i = 0; i < 3; i++) empty(cluster, i);
    for (unsigned hears = 0; hears < 3; hears++) {
        for (unsigned i = 0; i < 3; i++)
            for (unsigned k = 3; k < 7; k++) sim_net_partition(cluster_net(cluster), i, k, i != hears);
        cluster_bootstrap(cluster, true);
        for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
        cluster_run(cluster, 10 * SECOND);
        for (unsigned i = 0; i < 3; i++)
            if (i != hears) check_says(cluster, i, "another listed node has shown that cluster \"test\" exists");
        for (unsigned i = 0; i < 3; i++) check_not_admitted(cluster, i);
        for (unsigned i = 0; i < 3; i++) empty(cluster, i);
    }
    cluster_close(cluster);
}
