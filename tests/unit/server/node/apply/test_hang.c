/* SPDX-License-Identifier: Apache-2.0 */
/* test_hang.c - whole simulated nodes with a machine that hangs. That machine runs in its own thread. */
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

static unsigned count_applied(const struct cluster *cluster)
{
    unsigned count = 0;
    for (uint32_t i = 0; i < cluster_proposal_count(cluster); i++)
        if (cluster_proposal(cluster, i)->state == PROPOSAL_APPLIED) count++;
    return count;
}

static raft_index commit_of(struct cluster *cluster, unsigned node)
{
    struct node_status status;
    node_status_read(cluster_node(cluster, node), &status);
    return status.raft.commit;
}

TEST(a_machine_that_hangs_for_ever_holds_up_nobody_and_goes_on_where_it_stopped)
{
    for (unsigned leads = 0; leads < 2; leads++) { /* on a follower, on the leader */
        struct cluster *cluster = cluster_open(&(struct cluster_options){
            .nodes = 3, .seed = unit_seed(0x4a) + leads, .ring_bytes = 1 << 19, .payload_bytes = 4000});
        for (unsigned i = 0; i < 3; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        unsigned leader = leader_of(cluster), victim = leads ? leader : (leader + 1) % 3;
        cluster_machine_hang(cluster, victim, true);
        uint64_t applied = 0;
        for (unsigned k = 0; k < 1500; k++) { /* 12 laps of the ring */
            cluster_propose(cluster, leader, false);
            if (k % 8 == 7) cluster_run(cluster, 2 * CLUSTER_MS);
            if (k == 100) applied = cluster_applied_count(cluster, victim);
        }
        cluster_run(cluster, SECOND);
        ck_assert_int_eq(cluster_run_until_writable(cluster, 0), (int)leader);
        ck_assert_uint_eq(cluster_applied_count(cluster, victim), applied); /* the machine really hangs */
        ck_assert_uint_eq(cluster_applied_count(cluster, (victim + 1) % 3), 1500);
        cluster_run(cluster, SECOND / 2); /* M8: between two of the empty entries that keep the sessions alive */
        ck_assert_uint_eq(commit_of(cluster, victim), commit_of(cluster, (victim + 1) % 3));
        cluster_machine_hang(cluster, victim, false);
        ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
        ck_assert_uint_eq(count_applied(cluster), 1500);
        cluster_close(cluster);
    }
}

/* A slower member would otherwise reach its CPU limit. _i moves the command's end between the regular reports. */
TEST_LOOP(members_learn_immediately_that_a_long_command_has_been_applied, 1, 4)
{
    struct cluster *cluster =
        nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(0x4c), .cpu_limit_ms = {2000, 2000}});
    const unsigned leader = leader_of(cluster);
    cluster_run(cluster, 2 * SECOND);

    cluster_machine_hang(cluster, leader, true);
    const uint32_t command = cluster_propose(cluster, leader, false);
    cluster_run(cluster, (uint64_t)_i * 400 * CLUSTER_MS);
    cluster_machine_hang(cluster, leader, false);
    cluster_run(cluster, 20 * CLUSTER_MS);

    const struct log_point at = {commit_of(cluster, leader), cluster_proposal(cluster, command)->position};
    const raft_member leader_id = cluster_node(cluster, leader)->identity.member_id;
    ck_assert(node_member_has_passed(&cluster_node(cluster, (leader + 1) % 3)->apply, leader_id, at));
    cluster_close(cluster);
}

TEST_LOOP(a_leader_whose_machine_hangs_hands_over_only_to_a_member_that_applied_the_command, 1, 3)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(0x4b)});
    unsigned leader = leader_of(cluster), able = (leader + (unsigned)_i) % 3;
    raft_term term = status_of(cluster, leader).raft.term;
    for (unsigned i = 0; i < 3; i++) cluster_machine_hang(cluster, i, true);
    cluster_propose(cluster, leader, false);
    cluster_run(cluster, 4 * SECOND);
    ck_assert(status_of(cluster, leader).ready);
    cluster_run(cluster, 4 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert(!status_of(cluster, i).ready);
        ck_assert_ptr_nonnull(strstr(status_of(cluster, i).not_ready, "does not return from apply() at command 1;"));
        ck_assert_uint_eq(status_of(cluster, i).raft.term, term);
    }

    cluster_machine_hang(cluster, able, false);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_eq(leader_of(cluster), able);
    ck_assert(status_of(cluster, able).ready);

    ck_assert_int_eq(cluster_transfer(cluster, able, ""), LOCKSTEP_EUNAVAILABLE); /* both others hang */
    cluster_close(cluster);
}

TEST(a_host_that_was_paused_does_not_blame_its_machine)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 1, .seed = unit_seed(0x4c)});
    cluster_machine_hang(cluster, leader_of(cluster), true);
    cluster_propose(cluster, 0, false);
    cluster_run(cluster, SECOND);
    cluster_pause(cluster, 0, true);
    cluster_run(cluster, 60 * SECOND);
    cluster_pause(cluster, 0, false);
    cluster_run(cluster, SECOND);
    ck_assert(!status_of(cluster, 0).machine_is_slow);
    cluster_run(cluster, 4 * SECOND);
    ck_assert(status_of(cluster, 0).machine_is_slow);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 0);
    cluster_close(cluster);
}

TEST(a_command_that_needs_six_seconds_everywhere_is_answered)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(0x4d)});
    cluster_propose(cluster, leader_of(cluster), false);
    for (unsigned i = 0; i < 3; i++) cluster_machine_hang(cluster, i, true);
    cluster_run(cluster, 6 * SECOND);
    for (unsigned i = 0; i < 3; i++) cluster_machine_hang(cluster, i, false);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(count_applied(cluster), 1);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert(status_of(cluster, i).ready);
        ck_assert_uint_eq(status_of(cluster, i).counters.machine_faults, 0);
    }
    cluster_close(cluster);
}

TEST(a_replica_that_always_lags_is_compared) /* D1 */
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(1)});
    unsigned leader = leader_of(cluster), slow = (leader + 1) % 3;
    for (unsigned second = 0; !status_of(cluster, slow).state_differs; second++) {
        ck_assert_uint_lt(second, 50);
        if (second >= 15) cluster_machine_hang(cluster, slow, false); /* the machine finishes a single run */
        if (second == 30) cluster_machine_skew(cluster, slow, 1);
        cluster_machine_hang(cluster, slow, true);
        cluster_propose(cluster, leader, false);
        cluster_run(cluster, SECOND);
    }
    cluster_close(cluster);
}

static bool is_serving(struct cluster *cluster, unsigned i)
{
    const struct node_status status = status_of(cluster, i);
    return node_is_serving(cluster_node(cluster, i), &status);
}

TEST(a_node_in_a_slow_command_is_serving_until_another_node_does_better)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(0x4e)});
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3, other = (leader + 2) % 3;
    cluster_run(cluster, SECOND);

    for (unsigned i = 0; i < 3; i++) cluster_machine_hang(cluster, i, true);
    cluster_propose(cluster, leader, false);
    for (unsigned step = 0; step < 4; step++) {
        cluster_run(cluster, 2 * SECOND);
        for (unsigned i = 0; i < 3; i++) ck_assert(is_serving(cluster, i));
    }

    cluster_machine_hang(cluster, leader, false);
    cluster_machine_hang(cluster, other, false);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(is_serving(cluster, other));
    ck_assert(!is_serving(cluster, follower));

    cluster_pause(cluster, leader, true);
    cluster_pause(cluster, follower, true);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(!is_serving(cluster, other));
    cluster_close(cluster);
}
