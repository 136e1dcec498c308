/* SPDX-License-Identifier: Apache-2.0 */
/* test_copies.c - older copies of a member's data directory take its place, or run beside it (I1): on whole nodes, over a
 * simulated network, disk and clock, from a seed. */
#include <stdio.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

static struct cluster *start(uint64_t seed)
{
    struct cluster_options options = {.nodes = 3, .seed = unit_seed(seed), .payload_bytes = 100};
    struct cluster *cluster = nodes_start(&options);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 5 * SECOND), 0);
    return cluster;
}

static void propose_some(struct cluster *cluster, unsigned count)
{
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, leader_of(cluster), false);
        cluster_run(cluster, CLUSTER_MS);
    }
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
}

/* Check that node i starts, learns from its peers that its directory is outdated, and exits before taking part. */
static void check_ends(struct cluster *cluster, unsigned i, const char *words)
{
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    cluster_run(cluster, 300 * CLUSTER_MS);
    ck_assert(!cluster_runs(cluster, i));
    ck_assert_msg(strstr(cluster_why(cluster), words) != NULL, "%s", cluster_why(cluster));
    ck_assert_ptr_nonnull(strstr(cluster_why(cluster), "member replace"));
}

TEST(copy_from_before_the_last_start_ends_at_each_start)
{
    struct cluster *cluster = start(1);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    propose_some(cluster, 5);
    cluster_crash(cluster, victim);
    cluster_copy(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND)); /* the log is the same, but a vote might differ */
    cluster_crash(cluster, victim);
    cluster_put_back(cluster, victim);
    check_ends(cluster, victim, "older copy");
    for (unsigned i = 0; i < 3; i++) /* only the victim's directory keeps a record of the refusal */
        if (i != victim) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 3; i++) ck_assert_int_eq(cluster_start(cluster, i), i != victim);
    ck_assert_ptr_nonnull(strstr(cluster_why(cluster), "older copy"));
    propose_some(cluster, 5);
    cluster_close(cluster);
}

TEST(copy_of_the_running_member_that_lacks_what_it_acked_ends)
{
    for (int deposed = 0; deposed < 2; deposed++) {
        struct cluster *cluster = start(2);
        unsigned leader = leader_of(cluster), victim = (leader + 1) % 3, other = (leader + 2) % 3;
        propose_some(cluster, 5);
        cluster_copy(cluster, victim);
        cluster_crash(cluster, other); /* so the victim's acks count */
        const struct raft *raft = cluster_node(cluster, leader)->raft;
        raft_index commit = raft_commit_index(raft);
        cluster_propose(cluster, leader, false);
        while (raft_commit_index(raft) == commit) cluster_run(cluster, CLUSTER_MS / 1000);
        cluster_crash(cluster, victim);                /* the ack was the victim's last message */
        if (deposed) cluster_run(cluster, 2 * SECOND); /* the leader loses its quorum and steps down */
        ck_assert_int_eq(raft_is_leader(raft), !deposed);
        cluster_put_back(cluster, victim);
        check_ends(cluster, victim, "older copy");
        ck_assert(cluster_start(cluster, other));
        propose_some(cluster, 5);
        cluster_close(cluster);
    }
}

/* I4: the copy dials only the members of its log. It hears the newer member n4 when it has waited for a leader. */
TEST(copy_ends_when_it_hears_a_newer_member_that_knows_a_later_start)
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 4, .listed = 3, .seed = unit_seed(6)});
    unsigned victim = (leader_of(cluster) + 1) % 3;
    cluster_crash(cluster, victim);
    cluster_copy(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, 3, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    cluster_put_back(cluster, victim);
    cluster_list(cluster, 4);
    ck_assert_msg(cluster_start(cluster, victim), "%s", cluster_why(cluster));
    struct transport *transport = cluster_node(cluster, victim)->transport;
    struct transport_peer_status fourth;
    transport->ops->peer_status(transport, 3, &fourth);
    ck_assert_str_eq(fourth.reason, "");
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!cluster_runs(cluster, victim));
    ck_assert_msg(strstr(cluster_why(cluster), "older copy") != NULL, "%s", cluster_why(cluster));
    cluster_close(cluster);
}

TEST(member_goes_on_whoever_sends_a_handshake_in_its_name)
{
    struct cluster *cluster = start(3);
    unsigned member = (leader_of(cluster) + 1) % 3, peer = (leader_of(cluster) + 2) % 3;
    struct transport_owner owner = node_transport_owner(cluster_node(cluster, peer));
    struct transport_handshake handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX];
    propose_some(cluster, 5);
    node_transport_handshake(cluster_node(cluster, member), &handshake);
    const uint64_t own = handshake.boot, one = UINT64_C(1) << 32;
    const struct {
        uint64_t boot;
        int error;
        const char *reason;
    } others[] = {{own - one, LOCKSTEP_EFOREIGN, "older copy"},
                  {own ^ 1, LOCKSTEP_EFOREIGN, "older copy"},
                  {own + one, LOCKSTEP_EUNAVAILABLE, "runs in a copy"},
                  {UINT64_MAX, LOCKSTEP_EUNAVAILABLE, "runs in a copy"},
                  {own, 0, ""}};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        unsigned number = RAFT_MEMBERS_MAX;
        handshake.boot = others[i].boot;
        reason[0] = 0;
        ck_assert_int_eq(owner.handshake_check(owner.context, &number, &handshake, reason), others[i].error);
        ck_assert_msg(strstr(reason, others[i].reason) != NULL, "%s", reason);
    }
    propose_some(cluster, 5);
    cluster_crash(cluster, member); /* the member must still be accepted after its restart */
    handshake.boot = UINT64_MAX;
    unsigned number = RAFT_MEMBERS_MAX;
    ck_assert_int_eq(owner.handshake_check(owner.context, &number, &handshake, reason), 0); /* the member is down */
    ck_assert(cluster_start(cluster, member));
    propose_some(cluster, 5);
    ck_assert(cluster_runs(cluster, member));
    cluster_close(cluster);
}

TEST(member_ends_by_what_it_held_and_not_by_less)
{
    struct cluster *cluster = start(4);
    unsigned leader = leader_of(cluster);
    struct node *node = cluster_node(cluster, leader);
    struct transport_owner owner = node_transport_owner(node);
    struct transport_handshake handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX];
    propose_some(cluster, 5);
    node_transport_handshake(node, &handshake);
    raft_term term = raft_term_at(node->raft, 5);
    const raft_member peer = cluster_node(cluster, (leader + 1) % 3)->identity.member_id;
    const unsigned number = node_peer_of(&node->replication, peer);
    const struct transport_known held = {.boot = handshake.boot, .index = 5, .term = term, .from = peer};
    ck_assert_int_eq(owner.self_known(owner.context, number, &held, reason), 0);
    const struct transport_known not_held[] = {{.boot = handshake.boot, .index = 1000, .term = term, .from = peer},
                                               {.boot = handshake.boot, .index = 5, .term = term + 1, .from = peer}};
    for (size_t i = 0; i < 2; i++) {
        ck_assert_int_eq(owner.self_known(owner.context, number, &not_held[i], reason), LOCKSTEP_ECORRUPT);
        ck_assert_ptr_nonnull(strstr(reason, "which this member held"));
    }
    cluster_run(cluster, 300 * CLUSTER_MS);
    ck_assert(!cluster_runs(cluster, leader));
    cluster_close(cluster);
}

TEST(member_ends_at_a_strangers_word_and_is_taken_again)
{
    struct cluster *cluster = start(5);
    unsigned leader = leader_of(cluster);
    struct transport_owner owner = node_transport_owner(cluster_node(cluster, leader));
    const struct transport_known forged = {
        .boot = 4711, .index = 1, .from = 4712}; /* another process has a peer's port */
    char reason[TRANSPORT_REASON_BYTES_MAX];
    ck_assert_int_eq(owner.self_known(owner.context, (leader + 1) % 3, &forged, reason), LOCKSTEP_ECORRUPT);
    cluster_run(cluster, 300 * CLUSTER_MS);
    ck_assert(!cluster_runs(cluster, leader));
    ck_assert_msg(cluster_start(cluster, leader), "%s", cluster_why(cluster));
    propose_some(cluster, 5);
    cluster_close(cluster);
}
