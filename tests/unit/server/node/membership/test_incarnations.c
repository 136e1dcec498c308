/* SPDX-License-Identifier: Apache-2.0 */
/* test_incarnations.c - of two incarnations of a cluster that meet, one yields (I7, I8). */
#include "kit/sim/host/sim_host.h"
#include "storage/directory/incarnation_files.h"
#include "tests/unit/server/node/membership/moves.h"

#define HOUR (3600 * SECOND)

static const char replaced[] = "this node's cluster was replaced";

static void crash_all(struct cluster *cluster, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        if (cluster_runs(cluster, i)) cluster_crash(cluster, i);
}

static void recover_and_start(struct cluster *cluster, unsigned i)
{
    ck_assert_msg(cluster_recover(cluster, i) == 0, "%s", cluster_why(cluster));
    ck_assert(cluster_start(cluster, i));
}

/* Three voters have failed, and node 0 has just been recovered and started. */
static struct cluster *start_recovered(uint64_t seed)
{
    struct cluster *cluster = start(3, 3, seed);
    propose_some(cluster, 3);
    ck_assert(cluster_run_until_level(cluster, SECOND));
    crash_all(cluster, 3);
    recover_and_start(cluster, 0);
    return cluster;
}

/* Three voters, and node 3 as a learner. */
static struct cluster *start_with_learner(uint64_t seed)
{
    struct cluster *cluster = start(4, 3, seed);
    const struct node_change_request add = {
        .kind = NODE_CHANGE_ADD, .name = "n4", .client = "n4:1", .peer = "3:2", .learner = true, .timeout_ns = HOUR};

    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader_of(cluster), &add), 10 * SECOND), 0);
    cluster_run(cluster, SECOND);
    return cluster;
}

static void start_old_nodes(struct cluster *cluster)
{
    for (unsigned i = 1; i < 3; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

static void partition_first_node(struct cluster *cluster, bool is_partitioned)
{
    for (unsigned i = 1; i < 3; i++) sim_net_partition(cluster_net(cluster), i, 0, is_partitioned);
}

static void expect_why(const struct cluster *cluster, const char *words)
{
    ck_assert_msg(strstr(cluster_why(cluster), words) != nullptr, "no \"%s\" in \"%s\"", words, cluster_why(cluster));
}

/* Nodes 1 and 2 exit without ever having had a leader, and node 0 serves. */
static void expect_old_nodes_to_yield(struct cluster *cluster)
{
    for (unsigned ms = 0; ms < 5000; ms += 5) {
        for (unsigned i = 1; i < 3; i++)
            ck_assert(!cluster_runs(cluster, i) || node_leader(cluster_node(cluster, i)) == RAFT_MEMBERS_MAX);
        cluster_run(cluster, 5 * CLUSTER_MS);
    }

    ck_assert(!cluster_runs(cluster, 1) && !cluster_runs(cluster, 2));
    expect_why(cluster, replaced);
    ck_assert_uint_eq(leader_of(cluster), 0);
}

/* Replace nodes 1 and 2, so that the recovered node 0 has a cluster of three again. */
static void add_empty_nodes(struct cluster *cluster)
{
    for (unsigned i = 1; i < 3; i++) {
        cluster_wipe(cluster, i);
        ck_assert(cluster_start(cluster, i));
        ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, i), 0);
    }
    ck_assert(cluster_run_until_level(cluster, SECOND));
}

TEST(old_majority_that_returns_yields_and_stays_down_without_its_successor)
{
    struct cluster *cluster = start_recovered(1);
    ck_assert_uint_eq(leader_of(cluster), 0);

    start_old_nodes(cluster);
    expect_old_nodes_to_yield(cluster);
    ck_assert(!warns(cluster, 0, "has served"));

    cluster_crash(cluster, 0);
    ck_assert(!cluster_start(cluster, 1));
    expect_why(cluster, replaced);
    expect_why(cluster, "delete n2/yielded-");
    cluster_close(cluster);
}

TEST(old_nodes_that_start_during_the_probation_wait_for_its_end)
{
    struct cluster *cluster = start_recovered(2);
    start_old_nodes(cluster);
    cluster_run(cluster, SECOND);

    for (unsigned i = 0; i < 3; i++) {
        const uint32_t query = cluster_query(cluster, i, NODE_LOCAL, false);
        ck_assert_int_eq(cluster_query_result(cluster, query)->error, LOCKSTEP_EUNAVAILABLE);
        ck_assert_ptr_nonnull(strstr(status_of(cluster, i).not_ready, i == 0 ? "waits a few seconds" : "was replaced"));
    }
    expect_old_nodes_to_yield(cluster);
    cluster_close(cluster);
}

/* _i: 1 = the old nodes restart before the partition ends */
TEST_LOOP(old_cluster_that_has_served_behind_a_partition_yields_and_is_reported, 0, 2)
{
    struct cluster *cluster = start_recovered(3);
    partition_first_node(cluster, true);
    start_old_nodes(cluster);
    cluster_run(cluster, 5 * SECOND);
    ck_assert(status_of(cluster, 0).ready && status_of(cluster, 1).ready);
    if (_i == 1) {
        cluster_crash(cluster, 0);
        propose_some(cluster, 1);
        cluster_run(cluster, SECOND);
        crash_all(cluster, 3);
        ck_assert(cluster_start(cluster, 0));
        start_old_nodes(cluster);
    }

    partition_first_node(cluster, false);
    cluster_run(cluster, SECOND);

    ck_assert(cluster_runs(cluster, 0) && !cluster_runs(cluster, 1) && !cluster_runs(cluster, 2));
    ck_assert(warns(cluster, 0, "may have acknowledged commands that are lost"));
    cluster_close(cluster);
}

TEST(old_nodes_that_were_cut_off_from_each_other_ask_again_before_they_lead)
{
    struct cluster *cluster = start(3, 3, 14);
    cluster_crash(cluster, 0);
    for (unsigned i = 1; i < 3; i++) {
        sim_net_disconnect(cluster_net(cluster), i, 3 - i);
        sim_net_partition(cluster_net(cluster), i, 0, true);
    }
    recover_and_start(cluster, 0);
    cluster_run(cluster, 5 * SECOND);

    /* Node 1 reaches node 2 again, and then a dial of node 0 fails that began during the outage. */
    const struct node_options *options = node_options_of(cluster_node(cluster, 1));
    const struct transport_owner owner = node_transport_owner(cluster_node(cluster, 1));
    ck_assert(strcmp(options->members[0].name, "n1") == 0 && strcmp(options->members[2].name, "n3") == 0);
    owner.dialled(owner.context, 2, options->members[2].peer, 0);
    owner.dialled(owner.context, 0, options->members[0].peer, LOCKSTEP_EUNREACHABLE);
    const uint32_t query = cluster_query(cluster, 1, NODE_LOCAL, false);
    ck_assert_int_eq(cluster_query_result(cluster, query)->error, LOCKSTEP_EUNAVAILABLE);

    /* If node 0 stays unreachable, the wait ends. */
    for (unsigned i = 1; i < 3; i++) sim_net_partition(cluster_net(cluster), i, 3 - i, false);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(status_of(cluster, 1).ready);
    cluster_close(cluster);
}

/* _i: 0 = the leader is recovered by mistake; 1 = the failover is rehearsed on the learner */
TEST_LOOP(recovered_node_yields_to_a_cluster_that_works, 0, 2)
{
    struct cluster *cluster = start_with_learner(4);
    const unsigned copy = _i == 0 ? leader_of(cluster) : 3;

    cluster_crash(cluster, copy);
    recover_and_start(cluster, copy);
    cluster_run(cluster, 10 * SECOND);

    for (unsigned i = 0; i < 4; i++) ck_assert(cluster_runs(cluster, i) == (i != copy));
    expect_why(cluster, "the cluster that it would replace still works");
    ck_assert(!cluster_start(cluster, copy));
    expect_why(cluster, "lockstep member replace");
    propose_some(cluster, 3);
    cluster_close(cluster);
}

TEST(probation_begins_anew_after_a_crash_and_does_not_pass_in_a_frozen_process)
{
    struct cluster *cluster = start_recovered(5);
    cluster_run(cluster, 2 * SECOND);
    cluster_crash(cluster, 0);
    ck_assert(cluster_start(cluster, 0));
    cluster_pause(cluster, 0, true);
    cluster_run(cluster, 60 * SECOND);
    cluster_pause(cluster, 0, false);

    ck_assert_int_eq(cluster_run_until_writable(cluster, 2 * SECOND), -1);
    ck_assert_uint_eq(leader_of(cluster), 0);

    /* A node that has served has no second probation. */
    cluster_crash(cluster, 0);
    ck_assert(cluster_start(cluster, 0));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 2 * SECOND), 0);
    cluster_close(cluster);
}

TEST(read_only_copy_stops_no_cluster)
{
    struct cluster *cluster = start_recovered(6);
    cluster_crash(cluster, 0);
    cluster_read_only(cluster, true);
    ck_assert(cluster_start(cluster, 0));
    cluster_run(cluster, 5 * SECOND);
    ck_assert(node_is_leading(cluster_node(cluster, 0)));

    cluster_read_only(cluster, false);
    start_old_nodes(cluster);
    cluster_run(cluster, 5 * SECOND);

    ck_assert(!cluster_runs(cluster, 0) && cluster_runs(cluster, 1) && cluster_runs(cluster, 2));
    cluster_close(cluster);
}

/* _i: how often the replaced cluster was itself recovered since the copy. Its number is then no lower. */
TEST_LOOP(return_to_an_old_copy_replaces_the_incarnations_since, 1, 3)
{
    struct cluster *cluster = start(3, 3, 7);
    crash_all(cluster, 3);
    cluster_copy(cluster, 0);
    for (int k = 0; k < _i; k++) {
        recover_and_start(cluster, 0);
        add_empty_nodes(cluster);
        crash_all(cluster, 3);
    }

    cluster_put_back(cluster, 0);
    recover_and_start(cluster, 0);
    start_old_nodes(cluster);

    expect_old_nodes_to_yield(cluster);
    cluster_close(cluster);
}

static void finalize_upgrade(struct cluster *cluster)
{
    const struct node_machine_request request = {.action = NODE_MACHINE_FINALIZE_UPGRADE};
    struct node_machine_result result = {};
    for (unsigned round = 0; round < 100 && !result.done; round++) {
        cluster_run(cluster, 100 * CLUSTER_MS);
        node_machine_request(cluster_node(cluster, leader_of(cluster)), &request, &result);
    }
    ck_assert_msg(result.done && result.error == 0, "%s", result.text);
}

TEST(return_to_a_copy_from_before_the_upgrade_replaces_a_later_incarnation_once_it_is_finalized)
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(15)});
    for (unsigned i = 0; i < 3; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {700, 700}});
        ck_assert(cluster_start(cluster, i));
    }
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    crash_all(cluster, 3);
    cluster_copy(cluster, 0);
    for (unsigned i = 0; i < 3; i++) cluster_build_install(cluster, i, (struct node_build){.levels = {700, 800}});
    recover_and_start(cluster, 0);
    finalize_upgrade(cluster);
    add_empty_nodes(cluster);
    crash_all(cluster, 3);

    cluster_put_back(cluster, 0);
    recover_and_start(cluster, 0);
    finalize_upgrade(cluster);
    start_old_nodes(cluster);

    expect_old_nodes_to_yield(cluster);
    cluster_close(cluster);
}

TEST(recovery_with_a_clock_that_is_behind_replaces_its_predecessor)
{
    struct cluster *cluster = start_recovered(8);
    add_empty_nodes(cluster);
    crash_all(cluster, 3);

    cluster_wall_clock(cluster, 0, -(int64_t)HOUR);
    recover_and_start(cluster, 0);
    start_old_nodes(cluster);

    expect_old_nodes_to_yield(cluster);
    cluster_close(cluster);
}

TEST(old_directory_that_is_put_back_stops_no_member_of_the_successor)
{
    struct cluster *cluster = start(3, 3, 9);
    crash_all(cluster, 3);
    cluster_copy(cluster, 2);
    recover_and_start(cluster, 0);
    add_empty_nodes(cluster);

    cluster_crash(cluster, 2);
    cluster_put_back(cluster, 2);
    ck_assert(cluster_start(cluster, 2));
    cluster_run(cluster, 5 * SECOND);

    ck_assert(cluster_runs(cluster, 0) && cluster_runs(cluster, 1) && !cluster_runs(cluster, 2));
    expect_why(cluster, replaced);
    cluster_close(cluster);
}

/* Node 3 serves a copy of the cluster at an address that no member has. Returns the original's leader. */
static unsigned start_staging_copy(struct cluster *cluster)
{
    cluster_crash(cluster, 3);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, 3), 0);
    cluster_run(cluster, SECOND);

    const unsigned leader = leader_of(cluster);
    recover_and_start(cluster, 3);
    cluster_run(cluster, 5 * SECOND);
    return leader;
}

/* _i: the copy's address is given to 0 = `member add`; 1 = `member move`; 2 = a member's section of the files */
TEST_LOOP(copy_whose_address_is_given_by_mistake_stops_nothing, 0, 3)
{
    struct cluster *cluster = start_with_learner(10);
    const unsigned leader = start_staging_copy(cluster);
    const unsigned absent = (leader + 1) % 3;
    cluster_crash(cluster, absent);
    cluster_run(cluster, 3 * SECOND);

    struct node_change_request move = {.kind = NODE_CHANGE_MOVE, .peer = "3:2", .timeout_ns = 5 * SECOND};
    snprintf(move.name, sizeof move.name, "n%u", absent + 1);
    struct node_member_options file[3];
    for (unsigned i = 0; i < 3; i++) sim_host_describe(i, SIM_PEER_PORT, &file[i]);
    snprintf(file[absent].peer, sizeof file[absent].peer, "3:2");

    if (_i == 0) ck_assert_int_ge(cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 3, 5 * SECOND), 0);
    if (_i == 1) ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader, &move), 10 * SECOND), 0);
    if (_i == 2) node_listed_set(cluster_node(cluster, leader), file, 3);
    cluster_run(cluster, 10 * SECOND);

    ck_assert(warns(cluster, 3, "has served"));
    for (unsigned i = 0; i < 4; i++) ck_assert(cluster_runs(cluster, i) == (i != absent));
    cluster_close(cluster);
}

/* _i: the dialler has meant 0 = the copy's address; 1 = a host name that still resolves to it */
TEST_LOOP(only_a_node_that_has_the_dialled_address_answers_that_it_replaces_the_dialler, 0, 2)
{
    struct cluster *cluster = start_with_learner(13);
    struct transport_handshake handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX];
    node_transport_handshake(cluster_node(cluster, start_staging_copy(cluster)), &handshake);

    handshake.lineage.dialled_crc = transport_address_crc(_i == 0 ? "3:2" : "n2.example.org:2");

    ck_assert_int_eq(greet(cluster, 3, &handshake, reason), _i == 0 ? LOCKSTEP_ELOCKED : LOCKSTEP_EFOREIGN);
    cluster_close(cluster);
}

/* _i: 0 = the operator deletes the records; 1 = the operator recovers a node that has yielded */
TEST_LOOP(replaced_cluster_can_be_brought_back, 0, 2)
{
    struct cluster *cluster = start_recovered(11);
    start_old_nodes(cluster);
    const uint64_t old_id = node_cluster_id(cluster_node(cluster, 1));
    const struct disk *disks[] = {node_options_of(cluster_node(cluster, 1))->disk,
                                  node_options_of(cluster_node(cluster, 2))->disk};
    expect_old_nodes_to_yield(cluster);
    cluster_crash(cluster, 0);

    if (_i == 0) {
        ck_assert_int_eq(incarnation_file_remove(disks[0], "n2", INCARNATION_YIELDED, old_id), 0);
        ck_assert_int_eq(incarnation_file_remove(disks[1], "n3", INCARNATION_YIELDED, old_id), 0);
        start_old_nodes(cluster);
    } else {
        recover_and_start(cluster, 1);
    }

    ck_assert((node_cluster_id(cluster_node(cluster, leader_of(cluster))) == old_id) == (_i == 0));
    cluster_close(cluster);
}

TEST(node_with_a_full_disk_yields_too)
{
    struct cluster *cluster = start_recovered(12);
    start_old_nodes(cluster);
    for (unsigned i = 1; i < 3; i++) cluster_files_full(cluster, i, true);

    expect_old_nodes_to_yield(cluster);
    cluster_close(cluster);
}
