/* SPDX-License-Identifier: Apache-2.0 */
/* test_wakeups.c - which followers and threads a leader need not wake. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

static raft_member member_id_of(unsigned i)
{
    return cluster_node(cluster, i)->identity.member_id;
}

static bool follower_can_be_spared_for(raft_member substitute)
{
    struct node *node = cluster_node(cluster, leader);
    unsigned peer = node_peer_of(&node->replication, member_id_of(follower));
    return node_transport_owner(node).can_spare(node, peer, member_id_of(follower), &substitute, 1);
}

TEST_FIXTURE(NULL, finish);

TEST(only_another_voter_replaces_a_follower)
{
    begin();
    ck_assert(follower_can_be_spared_for(member_id_of(other)));
    ck_assert(!follower_can_be_spared_for(member_id_of(leader)));
    ck_assert(!follower_can_be_spared_for(12345));
}

TEST(a_follower_is_not_spared_while_it_serves_reads)
{
    begin();
    cluster_query(cluster, follower, NODE_FOLLOWER, false);
    cluster_run(cluster, SECOND / 2);
    ck_assert(!follower_can_be_spared_for(member_id_of(other)));
    cluster_run(cluster, SECOND);
    ck_assert(follower_can_be_spared_for(member_id_of(other)));
}

TEST(no_follower_is_spared_while_the_leaders_disk_lags)
{
    begin();
    cluster_disk_delay(cluster, leader, SECOND / 2);
    cluster_propose(cluster, leader, false); /* after this flush, the disk is busy */
    cluster_run(cluster, 10 * CLUSTER_MS);
    uint32_t command = cluster_propose(cluster, leader, false);
    run_until(cluster_proposal(cluster, command)->state == PROPOSAL_APPLIED, SECOND);
    ck_assert(!follower_can_be_spared_for(member_id_of(other)));
}

static uint64_t flush_within_7_ns(const struct transport *transport)
{
    (void)transport;
    return 7;
}

TEST(the_node_wakes_up_for_a_doorbell_that_was_put_off)
{
    static struct transport_ops ops;
    begin();
    struct node *node = cluster_node(cluster, leader);
    ops = *node->transport->ops;
    ops.flush_within_ns = flush_within_7_ns;
    node->transport->ops = &ops;
    ck_assert_uint_le(node_deadline_ns(node), node->now_ns + 7);
}

TEST_LOOP(a_leader_flushes_on_its_loop_only_for_a_single_request, 0, 2)
{
    begin();
    struct node *node = cluster_node(cluster, leader);
    while (storage_frame_mean_ns(node->storage) > 400000) { /* the estimate begins high, and falls with each flush */
        cluster_propose(cluster, leader, false);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    cluster_propose(cluster, leader, false);
    ck_assert(node_journal_is_quick(node));
    if (_i == 0) cluster_propose(cluster, leader, false);
    if (_i == 1) cluster_query(cluster, leader, NODE_LINEARIZABLE, false);
    ck_assert(!node_journal_is_quick(node));
}

/* Busy polling depends on this count, so an idle node must leave it alone. */
TEST(only_commands_and_queries_count_as_requests)
{
    begin();
    cluster_run(cluster, SECOND);
    const struct node *leading = cluster_node(cluster, leader), *following = cluster_node(cluster, follower);
    const uint64_t leader_count = node_request_count(leading), follower_count = node_request_count(following);

    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(node_request_count(leading), leader_count);
    ck_assert_uint_eq(node_request_count(following), follower_count);

    cluster_propose(cluster, leader, false);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(node_request_count(leading), leader_count + 1);
    ck_assert_uint_eq(node_request_count(following), follower_count + 1);

    cluster_query(cluster, follower, NODE_FOLLOWER, false);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(node_request_count(following), follower_count + 2);
}
