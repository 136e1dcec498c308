/* SPDX-License-Identifier: Apache-2.0 */
/* test_restarts.c - durability "memory" on whole nodes, over a simulated network, disk and clock. A killed process goes
 * on with its directory. A node whose host went down takes its own place as a new member, and its directory keeps
 * everything until then. */
#include <stdio.h>
#include <string.h>

#include "tests/unit/server/node/nodes.h"

static struct cluster *start_with(struct cluster_options options)
{
    options.seed = unit_seed(options.seed);
    options.level = DURABILITY_LEVEL_MEMORY;
    options.payload_bytes = 100;
    struct cluster *cluster = nodes_start(&options);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 5 * SECOND), 0);
    return cluster;
}

static struct cluster *start(unsigned nodes, uint64_t seed)
{
    return start_with((struct cluster_options){.nodes = nodes, .seed = seed});
}

static raft_member id_of(struct cluster *cluster, unsigned i)
{
    return status_of(cluster, i).identity.member_id;
}

static void propose_some(struct cluster *cluster, unsigned count)
{
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, leader_of(cluster), false);
        cluster_run(cluster, CLUSTER_MS);
    }
}

/* Simulate a reboot of node i's host, and start the node again. */
static void restart_host(struct cluster *cluster, unsigned i)
{
    cluster_crash(cluster, i);
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

/* Returns the role of node i's current member id in the leader's committed configuration; 0 = none. */
static uint8_t role_of(struct cluster *cluster, unsigned i)
{
    int leader = cluster_run_until_writable(cluster, 0);
    if (leader < 0) return 0;
    raft_member id = id_of(cluster, i);
    struct node_status status = status_of(cluster, (unsigned)leader);
    if (status.joint || status.raft.commit < status.configuration_index) return 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (status.members[peer].id == id) return status.members[peer].role;
    return 0;
}

static bool wait_role(struct cluster *cluster, unsigned i, uint8_t role)
{
    for (unsigned k = 0; k < 6000 && role_of(cluster, i) != role; k++) cluster_run(cluster, 5 * CLUSTER_MS);
    return role_of(cluster, i) == role;
}

static unsigned members_of(struct cluster *cluster)
{
    struct node_status status = status_of(cluster, leader_of(cluster));
    unsigned count = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) count += status.members[peer].role != 0;
    return count;
}

/* Check that all nodes run as voters and that there are no other members. */
static void check_whole(struct cluster *cluster, unsigned nodes)
{
    for (unsigned i = 0; i < nodes; i++) ck_assert(wait_role(cluster, i, CONFIGURATION_VOTER));
    ck_assert_uint_eq(members_of(cluster), nodes);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
}

static void restart_process(struct cluster *cluster, unsigned i)
{
    cluster_kill(cluster, i);
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

TEST(killed_processes_go_on_as_the_members_that_they_were)
{
    struct cluster *cluster = start(3, 11);
    raft_member before[3];
    propose_some(cluster, 100);
    uint64_t bootstrapped = status_of(cluster, 0).identity.bootstrap.cluster_id;
    for (unsigned i = 0; i < 3; i++) {
        before[i] = id_of(cluster, i);
        cluster_kill(cluster, i);
    }
    for (unsigned i = 0; i < 3; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    check_whole(cluster, 3);
    ck_assert_uint_eq(status_of(cluster, 0).identity.bootstrap.cluster_id, bootstrapped);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_uint_eq(id_of(cluster, i), before[i]);
        ck_assert_uint_eq(cluster_applied_count(cluster, i), 100);
    }
    cluster_close(cluster);
}

TEST(restarted_node_takes_its_own_place_as_a_new_member)
{
    struct cluster *cluster = start(3, 1);
    propose_some(cluster, 100);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    raft_member before = id_of(cluster, victim);
    restart_host(cluster, victim);
    ck_assert_uint_ne(id_of(cluster, victim), before);
    ck_assert(!status_of(cluster, victim).operational); /* the new member has no vote and no entry */
    check_whole(cluster, 3);
    ck_assert_uint_eq(cluster_applied_count(cluster, victim), 100);
    cluster_close(cluster);
}

TEST(restarted_leader_takes_its_own_place_as_a_new_member)
{
    struct cluster *cluster = start(3, 2);
    propose_some(cluster, 100);
    restart_host(cluster, leader_of(cluster));
    check_whole(cluster, 3);
    propose_some(cluster, 20);
    check_whole(cluster, 3);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(cluster_applied_count(cluster, i), 120);
    cluster_close(cluster);
}

TEST(a_minority_that_restarts_at_once_is_replaced_one_by_one)
{
    struct cluster *cluster = start(5, 3);
    propose_some(cluster, 50);
    unsigned leader = leader_of(cluster);
    restart_host(cluster, leader);
    restart_host(cluster, (leader + 2) % 5);
    check_whole(cluster, 5);
    for (unsigned i = 0; i < 5; i++) ck_assert_uint_eq(cluster_applied_count(cluster, i), 50);
    cluster_close(cluster);
}

/* At any moment of a node's replacement, its host or any process may restart, and the leader may change. */
TEST(any_restarts_lose_nothing_while_a_majority_lives)
{
    uint64_t seed = unit_seed(4);
    for (uint64_t round = 0; round < unit_rounds(8); round++) {
        struct cluster_options options = {.nodes = round % 2 == 0 ? 3 : 5, .seed = seed + round};
        if (round % 3 == 0) options.snapshot_after_bytes = 20000;
        struct cluster *cluster = start_with(options);
        struct random *random = cluster_random(cluster);
        bool refused = false; /* the last transfer was refused, so no result will come */
        for (unsigned k = 0; k < 12; k++) {
            unsigned victim = (unsigned)random_below(random, options.nodes);
            for (uint64_t again = random_between(random, 1, 3); again > 0; again--) {
                if (random_chance(random, 1, 3))
                    restart_process(cluster, (unsigned)random_below(random, options.nodes));
                else
                    restart_host(cluster, victim);
                for (uint64_t n = random_below(random, 40); n > 0; n--) {
                    cluster_propose(cluster, (victim + 1) % options.nodes, true);
                    cluster_run(cluster, random_below(random, 20 * CLUSTER_MS));
                }
                int leader = cluster_run_until_writable(cluster, 0);
                bool runs = !refused && cluster_transfer_result(cluster) == 1;
                if (leader >= 0 && random_chance(random, 1, 3) && !runs)
                    refused = cluster_transfer(cluster, (unsigned)leader, "") != 0;
            }
            ck_assert(wait_role(cluster, victim, CONFIGURATION_VOTER)); /* a majority always runs */
        }
        propose_some(cluster, 10);
        check_whole(cluster, options.nodes);
        for (uint32_t n = 0; n < cluster_proposal_count(cluster); n++) {
            const struct cluster_proposal *p = cluster_proposal(cluster, n);
            if (p->state == PROPOSAL_APPLIED) ck_assert_uint_eq(cluster_applied(cluster, 0, p->position), p->number);
        }
        cluster_close(cluster);
    }
}

TEST(restarted_learner_is_a_learner_again)
{
    struct cluster *cluster = start_with((struct cluster_options){.nodes = 4, .listed = 3, .seed = 5});
    struct node_change_request request = {.kind = NODE_CHANGE_ADD,
                                          .name = "n4",
                                          .client = "n4:1",
                                          .peer = "3:2",
                                          .learner = true,
                                          .priority = 7,
                                          .timeout_ns = 60 * SECOND};
    int number = cluster_change(cluster, leader_of(cluster), &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    for (unsigned k = 0; k < 3; k++) {
        propose_some(cluster, 10);
        restart_host(cluster, 3);
        cluster_run(cluster, 200 * CLUSTER_MS * k * k);
    }
    ck_assert(wait_role(cluster, 3, CONFIGURATION_LEARNER));
    for (unsigned k = 0; k < 1000 && members_of(cluster) != 4; k++) cluster_run(cluster, 10 * CLUSTER_MS);
    ck_assert_uint_eq(members_of(cluster), 4);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_LEARNER);
    struct node_status status = status_of(cluster, leader_of(cluster));
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (status.members[peer].role == CONFIGURATION_LEARNER) ck_assert_uint_eq(status.members[peer].priority, 7);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    cluster_close(cluster);
}

TEST(who_asks_for_the_replacement_that_runs_hears_its_end)
{
    struct cluster *cluster = start(3, 6);
    propose_some(cluster, 50);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    restart_host(cluster, victim);
    while (status_of(cluster, leader_of(cluster)).change[0] == 0) cluster_run(cluster, CLUSTER_MS);
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, victim, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    ck_assert_uint_eq(role_of(cluster, victim), CONFIGURATION_VOTER);
    check_whole(cluster, 3);
    cluster_close(cluster);
}

/* Check that the directory of node i still belongs to member `id`. */
static void check_kept(struct cluster *cluster, unsigned i, raft_member id)
{
    cluster_kill(cluster, i);
    struct identity identity = cluster_identity(cluster, i);
    ck_assert_uint_eq(identity.member_id, id);
    ck_assert(!identity.has_old_files);
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

TEST(without_a_majority_nothing_goes_on_and_nothing_is_deleted)
{
    struct cluster *cluster = start(3, 7);
    raft_member before[3];
    propose_some(cluster, 50);
    unsigned survivor = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++) before[i] = id_of(cluster, i);
    restart_host(cluster, (survivor + 1) % 3);
    restart_host(cluster, (survivor + 2) % 3);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_int_eq(cluster_run_until_writable(cluster, SECOND), -1);
    ck_assert(status_of(cluster, survivor).operational);
    ck_assert_uint_eq(cluster_applied_count(cluster, survivor), 50);
    for (unsigned i = 1; i < 3; i++) {
        struct node_status status = status_of(cluster, (survivor + i) % 3);
        ck_assert(!status.operational);
        ck_assert_ptr_nonnull(strstr(status.not_ready, "the host went down"));
        ck_assert_ptr_nonnull(strstr(status.warnings[0], "lockstep recover on the node that has the most"));
        check_kept(cluster, (survivor + i) % 3, before[(survivor + i) % 3]);
    }
    cluster_close(cluster);
}

TEST(a_node_may_go_on_alone_only_while_it_hears_neither_a_leader_nor_a_majority)
{
    struct cluster *cluster = start(3, 10);
    char text[NODE_WHY_BYTES_MAX];
    unsigned leader = leader_of(cluster), other = (leader + 1) % 3, third = (leader + 2) % 3;
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(node_recover_check(cluster_node(cluster, leader), text, sizeof text), LOCKSTEP_EINVAL);
    ck_assert_int_eq(node_recover_check(cluster_node(cluster, other), text, sizeof text), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(text, "has a leader"));
    cluster_crash(cluster, leader); /* the two other nodes can elect a leader, but have not yet */
    for (unsigned k = 0; k < 10000 && status_of(cluster, other).leader_peer < RAFT_MEMBERS_MAX; k++)
        cluster_run(cluster, CLUSTER_MS / 100);
    ck_assert_int_eq(node_recover_check(cluster_node(cluster, other), text, sizeof text), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(text, "a majority of the voters"));
    restart_host(cluster, third);
    ck_assert(cluster_start(cluster, leader));
    cluster_run(cluster, 5 * SECOND); /* both peers are connected, but have new member ids */
    ck_assert_int_eq(node_recover_check(cluster_node(cluster, other), text, sizeof text), 0);
    ck_assert_int_eq(node_recover_check(cluster_node(cluster, third), text, sizeof text), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(text, "no member that runs"));
    cluster_close(cluster);
}

TEST(when_all_hosts_went_down_no_other_cluster_is_bootstrapped_and_nothing_is_deleted)
{
    struct cluster *cluster = start(3, 8);
    raft_member before[3];
    propose_some(cluster, 50);
    for (unsigned i = 0; i < 3; i++) before[i] = id_of(cluster, i);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    cluster_wipe(cluster, 1); /* as if the directory was in memory */
    for (unsigned i = 0; i < 3; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    cluster_run(cluster, 5 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert(!status_of(cluster, i).operational);
    ck_assert_ptr_nonnull(strstr(status_of(cluster, 1).not_ready, "no other one is bootstrapped"));
    check_kept(cluster, 0, before[0]);
    check_kept(cluster, 2, before[2]);
    cluster_close(cluster);
}

TEST(at_other_levels_nobody_is_replaced_unasked)
{
    struct cluster_options options = {.nodes = 3, .seed = unit_seed(9)};
    struct cluster *cluster = cluster_open(&options);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
    unsigned victim = (leader_of(cluster) + 1) % 3;
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).configuration_index, 0);
    ck_assert_ptr_nonnull(strstr(status_of(cluster, victim).not_ready, "lockstep member replace"));
    cluster_close(cluster);
}
