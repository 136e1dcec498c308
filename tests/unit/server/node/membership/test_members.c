/* SPDX-License-Identifier: Apache-2.0 */
/* test_members.c - members come and go on whole nodes, over a simulated network, disk and clock: from a seed. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/members.h"

enum { COMPACT_AFTER_BYTES = 20000 };

TEST(new_node_waits_and_does_not_bootstrap) /* I2 */
{
    struct cluster *cluster = start(4, 3, 1);
    cluster_run(cluster, 2 * SECOND);
    struct node_status status = status_of(cluster, 3);
    ck_assert(!status.operational);
    ck_assert_ptr_nonnull(strstr(status.not_ready, "lockstep member add n4 --client n4:1 --peer 3:2"));
    ck_assert_str_eq(status.warnings[0], status.not_ready); /* `status` shows the hint */
    ck_assert_uint_eq(role_of(cluster, 3), 0);
    cluster_close(cluster);
}

TEST(added_node_learns_catches_up_and_votes) /* T36: learner first */
{
    struct cluster *cluster = start(4, 3, 2);
    propose_some(cluster, 200);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
    propose_some(cluster, 50);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 3), cluster_applied_count(cluster, 0));
    /* The new voter counts: three of four nodes are a majority, but two of four are not. */
    unsigned leader = leader_of(cluster), gone = (leader + 1) % 3;
    cluster_crash(cluster, gone);
    propose_some(cluster, 10);
    cluster_crash(cluster, leader);
    ck_assert_int_eq(cluster_run_until_writable(cluster, 3 * SECOND), -1);
    ck_assert(cluster_start(cluster, leader));
    propose_some(cluster, 10);
    cluster_close(cluster);
}

TEST(learner_holds_the_log_and_counts_for_nothing)
{
    struct cluster *cluster = start(4, 3, 3);
    struct node_change_request request = {.kind = NODE_CHANGE_ADD,
                                          .name = "n4",
                                          .client = "n4:1",
                                          .peer = "3:2",
                                          .learner = true,
                                          .timeout_ns = 60 * SECOND};
    int number = cluster_change(cluster, leader_of(cluster), &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_LEARNER);
    propose_some(cluster, 20);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    unsigned leader = leader_of(cluster);
    cluster_crash(cluster, (leader + 1) % 3);
    cluster_crash(cluster, (leader + 2) % 3);
    ck_assert_int_eq(cluster_run_until_writable(cluster, CLUSTER_MS), (int)leader);
    cluster_run(cluster, 2 * SECOND); /* the leader has no quorum, though two nodes are up */
    ck_assert_int_eq(cluster_run_until_writable(cluster, CLUSTER_MS), -1);
    cluster_crash(cluster, leader);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_eq(status_of(cluster, 3).counters.elections, 0); /* T11: a learner never asks for votes */
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(change(cluster, NODE_CHANGE_PROMOTE, 3), 0);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

TEST(a_learner_that_goes_on_alone_leads_while_members_are_added) /* the learner's log ends before its admission */
{
    struct cluster *cluster = start(4, 3, 3);
    propose_some(cluster, 200);
    struct node_change_request request = {.kind = NODE_CHANGE_ADD,
                                          .name = "n4",
                                          .client = "n4:1",
                                          .peer = "3:2",
                                          .learner = true,
                                          .timeout_ns = 60 * SECOND};
    ck_assert_int_ge(cluster_change(cluster, leader_of(cluster), &request), 0);
    for (unsigned k = 0; k < 10000 && !status_of(cluster, 3).operational; k++) cluster_run(cluster, CLUSTER_MS / 10);
    const struct node_status learner = status_of(cluster, 3);
    const uint64_t cluster_id = node_cluster_id(cluster_node(cluster, 3));
    ck_assert(learner.operational);
    ck_assert_uint_lt(learner.raft.last_index + 10, learner.identity.joined.index);
    for (unsigned i = 0; i < 4; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 3; i++) cluster_wipe(cluster, i);
    ck_assert_msg(cluster_recover(cluster, 3) == 0, "%s", cluster_why(cluster));
    ck_assert(cluster_start(cluster, 3));
    ck_assert_uint_eq(leader_of(cluster), 3);
    ck_assert_uint_ne(node_cluster_id(cluster_node(cluster, 3)), cluster_id);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert(cluster_start(cluster, i));
        ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, i), 0);
        ck_assert_uint_eq(role_of(cluster, i), CONFIGURATION_VOTER);
        ck_assert_uint_eq(leader_of(cluster), 3);
        ck_assert_uint_eq(node_cluster_id(cluster_node(cluster, i)), node_cluster_id(cluster_node(cluster, 3)));
    }
    cluster_crash(cluster, 3);
    propose_some(cluster, 10);
    ck_assert(cluster_start(cluster, 3));
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST(asking_for_what_is_so_already_succeeds_and_changes_nothing)
{
    struct cluster *cluster = start(4, 3, 4);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    raft_index index = status_of(cluster, leader_of(cluster)).configuration_index;
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_PROMOTE, 3), 0);
    ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).configuration_index, index);
    cluster_close(cluster);
}

TEST(grows_from_three_to_five_and_shrinks_again)
{
    struct cluster *cluster = start(5, 3, 5);
    for (unsigned i = 3; i < 5; i++) {
        propose_some(cluster, 50);
        ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, i), 0);
    }
    propose_some(cluster, 50);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 4), 150);
    for (unsigned i = 0; i < 2; i++) {
        ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, i), 0);
        propose_some(cluster, 20);
        ck_assert_uint_eq(role_of(cluster, i), 0);
    }
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!cluster_runs(cluster, 0)); /* the removed nodes were notified and exited */
    ck_assert(!cluster_runs(cluster, 1));
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST(one_node_becomes_three_and_one_again) /* T28 */
{
    struct cluster *cluster = start(3, 1, 18);
    propose_some(cluster, 20);
    for (unsigned i = 1; i < 3; i++) ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, i), 0);
    propose_some(cluster, 20);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 2), 40);
    for (unsigned i = 0; i < 2; i++) ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, i), 0);
    propose_some(cluster, 20);
    ck_assert_uint_eq(leader_of(cluster), 2);
    int number = cluster_change_kind(cluster, 2, NODE_CHANGE_REMOVE, 2, 5 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "at least one voter"));
    cluster_close(cluster);
}

TEST(removed_leader_hands_over_when_that_is_committed) /* T35 */
{
    struct cluster *cluster = start(3, 3, 6);
    unsigned leader = leader_of(cluster);
    propose_some(cluster, 20);
    int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, leader, 10 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), 0);
    ck_assert_uint_ne(leader_of(cluster), leader);
    propose_some(cluster, 20);
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!cluster_runs(cluster, leader));
    ck_assert_uint_eq(role_of(cluster, leader), 0);
    cluster_close(cluster);
}

TEST(removed_node_that_comes_back_disturbs_nobody_and_is_told) /* T12 */
{
    struct cluster *cluster = start(4, 4, 7);
    unsigned leader = leader_of(cluster), victim = (leader + 1) % 4;
    cluster_crash(cluster, victim);
    cluster_run(cluster, SECOND);
    struct node_change_request request = {.kind = NODE_CHANGE_REMOVE, .force = true, .timeout_ns = 60 * SECOND};
    snprintf(request.name, sizeof request.name, "n%u", victim + 1);
    int number = cluster_change(cluster, leader_of(cluster), &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), 0);
    propose_some(cluster, 10);
    leader = leader_of(cluster);
    raft_term term = status_of(cluster, leader).raft.term;
    ck_assert(cluster_start(cluster, victim));
    cluster_run(cluster, 5 * SECOND);
    ck_assert(!cluster_runs(cluster, victim));
    ck_assert_ptr_nonnull(strstr(cluster_why(cluster), "was removed"));
    ck_assert_uint_eq(leader_of(cluster), leader);
    ck_assert_uint_eq(status_of(cluster, leader).raft.term, term);
    cluster_close(cluster);
}

TEST(removed_and_added_again_it_is_somebody_else) /* T25, T34, R11: ids are never used again */
{
    struct cluster *cluster = start(3, 3, 8);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    raft_member before = status_of(cluster, victim).identity.member_id;
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, victim), 0);
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!cluster_runs(cluster, victim));
    ck_assert(cluster_start(cluster, victim)); /* the node still has its old directory */
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, victim, 3 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "empty"));
    cluster_run(cluster, 3 * SECOND);
    if (cluster_runs(cluster, victim)) cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    propose_some(cluster, 10);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, victim), 0);
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_ne(status_of(cluster, victim).identity.member_id, before);
    ck_assert_uint_eq(role_of(cluster, victim), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

TEST(wiped_node_is_replaced_under_its_name) /* I2, T52 */
{
    struct cluster *cluster = start(3, 3, 9);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    propose_some(cluster, 100);
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    cluster_run(cluster, SECOND);
    ck_assert(!status_of(cluster, victim).operational);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REPLACE, victim), 0);
    propose_some(cluster, 20);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, victim), 120);
    struct node_status status = status_of(cluster, leader_of(cluster));
    unsigned voters = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) voters += status.members[peer].role == CONFIGURATION_VOTER;
    ck_assert_uint_eq(voters, 3);
    cluster_close(cluster);
}

TEST(node_that_runs_with_the_directory_that_is_to_go_is_not_replaced)
{
    struct cluster *cluster = start(3, 3, 31);
    unsigned leader = leader_of(cluster), still = (leader + 1) % 3;
    uint64_t id = status_of(cluster, still).identity.member_id;
    struct node_change_request replace = {.kind = NODE_CHANGE_REPLACE, .timeout_ns = 20 * SECOND};
    snprintf(replace.name, sizeof replace.name, "n%u", still + 1);
    snprintf(replace.old_name, sizeof replace.old_name, "%016" PRIx64, id);
    int number = cluster_change(cluster, leader, &replace);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_msg(strstr(why_of(cluster, number), "is a running member") != NULL, "%s", why_of(cluster, number));
    ck_assert_uint_eq(role_of(cluster, still), CONFIGURATION_VOTER);
    cluster_crash(cluster, still);
    cluster_wipe(cluster, still);
    ck_assert(cluster_start(cluster, still));
    for (int again = 0; again < 2; again++) { /* repeat the request as if the first answer was lost */
        number = cluster_change(cluster, leader, &replace);
        ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    }
    ck_assert_uint_ne(status_of(cluster, still).identity.member_id, id);
    ck_assert_uint_eq(role_of(cluster, still), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

/* `other` misses the final configuration, which the new node has. The two nodes need each other for a majority. */
TEST(replacement_is_answered_by_who_knows_the_joint_configuration_only) /* found by kit/sim: seed 0x312a3 */
{
    struct cluster *cluster = start(3, 3, 30);
    unsigned leader = leader_of(cluster), victim = (leader + 1) % 3, other = (leader + 2) % 3;
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    cluster_run(cluster, SECOND);
    int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REPLACE, victim, 20 * SECOND);
    for (struct node_status status = {0}; !status.joint || status.raft.commit < status.configuration_index;) {
        cluster_run(cluster, CLUSTER_MS / 1000);
        status = status_of(cluster, leader);
        ck_assert(!cluster_change_result(cluster, number)->done);
    }
    sim_net_partition(cluster_net(cluster), leader, other, true);
    sim_net_partition(cluster_net(cluster), victim, other, true);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    ck_assert(status_of(cluster, other).joint);
    cluster_crash(cluster, leader);
    sim_net_partition(cluster_net(cluster), victim, other, false);
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), (int)victim);
    propose_some(cluster, 10);
    cluster_close(cluster);
}

TEST_LOOP(silent_voter_is_removed_by_force_only, 0, 2)
{
    struct cluster *cluster = start(3, 3, 10);
    unsigned leader = leader_of(cluster), victim = (leader + 1) % 3;
    cluster_crash(cluster, victim);
    cluster_run(cluster, 2 * SECOND);
    if (_i == 1) { /* ask a leader that is too new to have missed the voter */
        ck_assert_int_eq(cluster_transfer(cluster, leader, ""), 0);
        while (cluster_transfer_result(cluster) == 1) cluster_run(cluster, CLUSTER_MS);
        leader = (leader + 2) % 3;
    }
    int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, victim, 5 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "is unreachable"));
    struct node_change_request request = {.kind = NODE_CHANGE_REMOVE, .force = true, .timeout_ns = 60 * SECOND};
    snprintf(request.name, sizeof request.name, "n%u", victim + 1);
    number = cluster_change(cluster, leader, &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), 0);
    propose_some(cluster, 5);
    cluster_close(cluster);
}

TEST_LOOP(change_that_would_lose_the_quorum_is_refused_also_by_force, 0, 2) /* T36 */
{
    struct cluster *cluster = start(3, 3, 11);
    unsigned leader = leader_of(cluster), dead = (leader + 1) % 3, alive = (leader + 2) % 3;
    cluster_crash(cluster, dead);
    cluster_run(cluster, _i == 0 ? 2 * SECOND : 10 * CLUSTER_MS); /* more and less than an election timeout */
    for (int force = 0; force < 2; force++) {
        struct node_change_request request = {
            .kind = NODE_CHANGE_REMOVE, .force = force == 1, .timeout_ns = 60 * SECOND};
        snprintf(request.name, sizeof request.name, "n%u", alive + 1);
        int number = cluster_change(cluster, leader_of(cluster), &request);
        ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_EINVAL);
        ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "quorum would be lost"));
    }
    propose_some(cluster, 5);
    cluster_close(cluster);
}

TEST(what_cannot_be_is_refused_with_the_reason)
{
    struct cluster *cluster = start(3, 3, 12);
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3;
    int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, 6, SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, SECOND), LOCKSTEP_ENOTFOUND);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "no member is named n7"));
    struct node_change_request taken = {
        .kind = NODE_CHANGE_ADD, .name = "n9", .client = "n9:1", .peer = "1:2", .timeout_ns = 60 * SECOND};
    number = cluster_change(cluster, leader, &taken);
    ck_assert_int_eq(cluster_change_wait(cluster, number, SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "the member n2 has this name or address already"));
    number = cluster_change_kind(cluster, leader, NODE_CHANGE_REPLACE, leader, SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, SECOND), LOCKSTEP_EINVAL);
    ck_assert_int_eq(cluster_change_kind(cluster, follower, NODE_CHANGE_REMOVE, 0, SECOND), LOCKSTEP_ENOTLEADER);
    cluster_close(cluster);
}

TEST(nobody_there_is_told_and_nothing_appended)
{
    struct cluster *cluster = start(4, 3, 13);
    cluster_crash(cluster, 3);
    raft_index index = status_of(cluster, leader_of(cluster)).configuration_index;
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, 3, 20 * SECOND);
    cluster_run(cluster, SECOND);
    ck_assert_ptr_nonnull(
        strstr(status_of(cluster, leader_of(cluster)).change, "dialling n4 at 3:2: connection refused"));
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), LOCKSTEP_EUNAVAILABLE);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "check that n4 is running"));
    ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).configuration_index, index);
    ck_assert_uint_eq(role_of(cluster, 3), 0);
    cluster_close(cluster);
}

TEST(two_changes_at_once_are_one_after_the_other) /* T30 */
{
    struct cluster *cluster = start(5, 3, 14);
    unsigned leader = leader_of(cluster);
    int first = cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 3, 20 * SECOND);
    ck_assert_int_eq(cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 4, 20 * SECOND), LOCKSTEP_EUNAVAILABLE);
    cluster_run(cluster, 2 * CLUSTER_MS);
    ck_assert_int_eq(cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, 0, 20 * SECOND), LOCKSTEP_EUNAVAILABLE);
    int again = cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 3, 20 * SECOND); /* a repeat takes over */
    ck_assert_int_eq(cluster_change_wait(cluster, first, SECOND), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(cluster_change_wait(cluster, again, 20 * SECOND), 0);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 4), 0);
    cluster_close(cluster);
}

TEST(change_goes_on_after_its_leader_died_at_any_moment) /* T30, T31, T35, T36, T37 */
{
    for (unsigned round = 0; round < unit_rounds(12); round++) {
        struct cluster *cluster = start(4, 3, 0x200 + round);
        struct random *random = cluster_random(cluster);
        propose_some(cluster, 20);
        unsigned leader = leader_of(cluster);
        unsigned victim = (leader + 1) % 3;
        bool remove = random_chance(random, 1, 3);
        if (remove) ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
        leader = leader_of(cluster);
        if (victim == leader) victim = (leader + 1) % 3;
        (void)cluster_change_kind(cluster, leader, remove ? NODE_CHANGE_REMOVE : NODE_CHANGE_ADD, remove ? victim : 3,
                                  20 * SECOND);
        cluster_run(cluster, random_between(random, 0, 100) * CLUSTER_MS / 10);
        cluster_crash(cluster, leader);
        cluster_run(cluster, random_between(random, 0, 1000) * CLUSTER_MS);
        ck_assert(cluster_start(cluster, leader));
        int rc = change(cluster, remove ? NODE_CHANGE_REMOVE : NODE_CHANGE_ADD, remove ? victim : 3);
        ck_assert_int_eq(rc, 0);
        propose_some(cluster, 20);
        cluster_run(cluster, 2 * SECOND);
        ck_assert_uint_eq(role_of(cluster, remove ? victim : 3), remove ? 0 : CONFIGURATION_VOTER);
        ck_assert(!status_of(cluster, leader_of(cluster)).joint);
        ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
        cluster_close(cluster);
    }
}

TEST(change_in_a_partition_loses_nothing_that_was_acknowledged) /* T37 */
{
    for (unsigned round = 0; round < unit_rounds(6); round++) {
        struct cluster *cluster = start(4, 3, 0x300 + round);
        unsigned leader = leader_of(cluster);
        propose_some(cluster, 20);
        int number = cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 3, 20 * SECOND);
        cluster_run(cluster, random_between(cluster_random(cluster), 0, 60) * CLUSTER_MS / 10);
        for (unsigned i = 0; i < 3; i++) { /* the leader and the new node on one side, two voters on the other */
            if (i == leader) continue;
            for (int way = 0; way < 2; way++) {
                sim_net_partition(cluster_net(cluster), way ? leader : i, way ? i : leader, true);
                sim_net_partition(cluster_net(cluster), way ? 3 : i, way ? i : 3, true);
            }
        }
        for (unsigned k = 0; k < 20; k++) cluster_propose(cluster, leader, false);
        cluster_run(cluster, 3 * SECOND);
        propose_some(cluster, 20); /* at the other side's leader */
        for (unsigned i = 0; i < 4; i++)
            for (unsigned j = 0; j < 4; j++) sim_net_partition(cluster_net(cluster), i, j, false);
        (void)cluster_change_wait(cluster, number, 5 * SECOND);
        ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
        propose_some(cluster, 10);
        ck_assert(cluster_run_until_level(cluster, 10 * SECOND)); /* every step checked the acknowledged commands */
        cluster_close(cluster);
    }
}

TEST(members_and_addresses_come_from_the_log_after_a_restart) /* R6 */
{
    struct cluster *cluster = start(4, 3, 15);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    for (unsigned i = 0; i < 4; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 4; i++) ck_assert(cluster_start(cluster, i)); /* the files of n1 to n3 do not know n4 */
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 3), 10);
    struct node_status status = status_of(cluster, 0);
    bool said = false;
    for (uint32_t i = 0; i < status.warning_count; i++)
        said = said || strstr(status.warnings[i], "member n4 is not in the configuration file") != NULL;
    ck_assert(said);
    cluster_close(cluster);
}

TEST(node_that_slept_through_many_changes_finds_back) /* T35: members and leaders have changed meanwhile */
{
    struct cluster *cluster = start(6, 3, 16);
    propose_some(cluster, 10);
    cluster_crash(cluster, 2);
    cluster_run(cluster, SECOND);
    for (unsigned i = 3; i < 6; i++) ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, i), 0);
    for (unsigned i = 0; i < 2; i++) ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, i), 0);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(!cluster_runs(cluster, 0)); /* all peers that n3 knows have been removed */
    ck_assert(!cluster_runs(cluster, 1));
    ck_assert(cluster_start(cluster, 2));
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    ck_assert_uint_eq(cluster_applied_count(cluster, 2), 20);
    cluster_close(cluster);
}

TEST(member_that_slept_behind_a_compacted_log_goes_by_the_members_of_the_snapshot) /* T33, R6 */
{
    struct cluster *cluster = start_compacting(4, 3, 26, COMPACT_AFTER_BYTES);
    unsigned gone = (leader_of(cluster) + 1) % 3;
    cluster_crash(cluster, gone);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    propose_some(cluster, 400); /* the configuration with n4 is compacted */
    struct node_status leader = status_of(cluster, leader_of(cluster));
    ck_assert_uint_gt(leader.raft.base_index, leader.configuration_index);
    ck_assert(cluster_start(cluster, gone));
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    struct node_status status = status_of(cluster, gone);
    ck_assert_uint_gt(status.storage.installs, 0);
    ck_assert_uint_eq(status.configuration_index, leader.configuration_index);
    cluster_close(cluster);
}

TEST(newcomer_after_a_compacted_log_gets_the_members_with_the_snapshot) /* T33, T35, R6 */
{
    struct cluster *cluster = start_compacting(5, 3, 17, COMPACT_AFTER_BYTES);
    propose_some(cluster, 400);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    propose_some(cluster, 400); /* the configuration with n4 is compacted, too */
    ck_assert_uint_gt(status_of(cluster, leader_of(cluster)).raft.base_index,
                      status_of(cluster, leader_of(cluster)).configuration_index);
    unsigned leader = leader_of(cluster), gone = (leader + 1) % 3;
    cluster_crash(cluster, gone);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 4), 0);
    propose_some(cluster, 50);
    struct node_status status = status_of(cluster, 4);
    ck_assert_uint_gt(status.storage.installs, 0);
    ck_assert_uint_eq(status.configuration_index, status_of(cluster, leader_of(cluster)).configuration_index);
    propose_some(cluster, 400);
    for (unsigned i = 0; i < 5; i++)
        if (cluster_runs(cluster, i)) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 5; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    for (unsigned i = 0; i < 5; i++) ck_assert_uint_eq(role_of(cluster, i), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

/* --- a stranger on the network sends arbitrary messages --- */

TEST(bootstrap_messages_of_any_bytes_change_nothing) /* I2: outside data is checked, then used */
{
    struct cluster *cluster = start(4, 3, 19);
    struct random *random = cluster_random(cluster);
    struct transport_handshake handshake;
    propose_some(cluster, 5);
    /* The stranger uses n3's name with a new directory. The members refuse the connection; the waiting n4 accepts. */
    cluster_crash(cluster, 2);
    node_transport_handshake(cluster_node(cluster, 3), &handshake);
    handshake.member_id = 0x5717;
    snprintf(handshake.name, sizeof handshake.name, "n3");
    struct transport *stranger = stranger_attach(cluster, 2, &handshake);
    struct bootstrap_record record = {.cluster_id = 9,
                                      .configuration = {.level = DURABILITY_LEVEL_FSYNC, .member_count = 1}};
    struct configuration_member *member = &record.configuration.members[0];
    *member = (struct configuration_member){
        .id = 0x5717, .role = CONFIGURATION_VOTER, .name = "n3", .client = "c", .peer = "p"};
    snprintf(record.cluster, sizeof record.cluster, "test");
    snprintf(record.machine, sizeof record.machine, "witness");
    for (unsigned k = 0; k < 2000; k++) {
        uint8_t bytes[8 + BOOTSTRAP_RECORD_BYTES_MAX + 64] = {(uint8_t)random_between(random, 0, 8)};
        uint32_t count = bootstrap_record_write(&record, bytes + 8);
        memcpy(bytes + 4, &count, sizeof count);
        count += 8 + (uint32_t)random_below(random, 64);
        for (uint64_t flips = random_below(random, 4); flips > 0; flips--)
            bytes[random_below(random, count)] ^= (uint8_t)(1 << random_below(random, 8));
        unsigned length = random_chance(random, 1, 3) ? (unsigned)random_below(random, count + 1) : count;
        const struct transport_send send = {
            .peer = k % 2 == 0 ? 0 : 3, .type = MESSAGE_BOOTSTRAP, .body = bytes, .body_bytes = length};
        (void)stranger->ops->send(stranger, &send);
        if (k % 16 == 0) cluster_run(cluster, CLUSTER_MS);
    }
    cluster_run(cluster, SECOND);
    ck_assert(!status_of(cluster, 3).operational);
    ck_assert_uint_gt(status_of(cluster, 3).counters.frames_refused, 0);
    sim_net_detach(cluster_net(cluster), 2);
    ck_assert(cluster_start(cluster, 2));
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    cluster_close(cluster);
}

TEST(handshake_of_nobody_and_of_too_many_takes_no_members_place)
{
    struct cluster *cluster = start(4, 3, 20);
    for (unsigned i = 0; i < 9; i++)
        sim_net_partition(cluster_net(cluster), i / 3, i % 3, true); /* I4: no member leads */
    cluster_run(cluster, 3 * SECOND);
    for (unsigned i = 0; i < 3; i++) {
        struct transport_owner owner = node_transport_owner(cluster_node(cluster, i));
        struct transport_handshake handshake;
        node_transport_handshake(cluster_node(cluster, i), &handshake);
        handshake.configuration_index = UINT64_MAX; /* claims a newer configuration than any member has */
        for (unsigned k = 0; k < 40; k++) {
            char reason[TRANSPORT_REASON_BYTES_MAX];
            unsigned peer = RAFT_MEMBERS_MAX;
            handshake.member_id = 0x9000 + k;
            snprintf(handshake.name, sizeof handshake.name, "n%u", 5 + k % 4);
            if (k == 0) handshake.name[0] = 0;
            int rc = owner.handshake_check(owner.context, &peer, &handshake, reason);
            ck_assert_int_eq(rc, k == 0 ? LOCKSTEP_EINVAL : 0); /* each replaces an unreachable stranger */
        }
    }
    for (unsigned i = 0; i < 9; i++) sim_net_partition(cluster_net(cluster), i / 3, i % 3, false);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0); /* every member still has a peer number for n4 */
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    for (unsigned i = 0; i < 3; i++) {
        struct node_status status = status_of(cluster, i);
        unsigned known = 0;
        for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) known += status.members[peer].role != 0;
        ck_assert_uint_eq(known, 4);
    }
    cluster_close(cluster);
}

TEST(a_stranger_is_told_nothing_and_gets_no_members_connection) /* I1 */
{
    struct cluster *cluster = start(3, 3, 41);
    struct transport_handshake known, handshake;
    char reason[TRANSPORT_REASON_BYTES_MAX], id[17];
    node_transport_handshake(cluster_node(cluster, 1), &known);
    snprintf(id, sizeof id, "%016" PRIx64, known.cluster_id);
    const struct {
        const char *name;
        uint64_t cluster_id;
        raft_member member_id;
        int rc;
    } strangers[] = {
        {"n2", 0, 77, LOCKSTEP_EEXIST},                               /* knows a member's name */
        {"n9", 0, 77, LOCKSTEP_ENOTFOUND},                            /* waits to be admitted */
        {"n2", known.cluster_id + 1, 77, LOCKSTEP_EFOREIGN},          /* guesses the cluster id */
        {"n2", 0, known.member_id, LOCKSTEP_EFOREIGN},                /* learned the member's id before the bootstrap */
        {"n\"2", known.cluster_id, known.member_id, LOCKSTEP_EINVAL}, /* tries to inject a quote into the metrics */
    };
    for (int way = 0; way < 2; way++) { /* first with n2 running, then with n2 down */
        for (size_t k = 0; k < sizeof strangers / sizeof strangers[0]; k++) {
            handshake = known;
            handshake.cluster_id = strangers[k].cluster_id;
            handshake.member_id = strangers[k].member_id;
            snprintf(handshake.name, sizeof handshake.name, "%s", strangers[k].name);
            ck_assert_int_eq(greet(cluster, 0, &handshake, reason), strangers[k].rc);
            ck_assert_ptr_null(strstr(reason, "n1"));
            ck_assert_ptr_null(strstr(reason, id));
        }
        if (way == 0) cluster_crash(cluster, 1);
    }
    ck_assert(cluster_start(cluster, 1));
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST(who_names_no_cluster_may_ask_for_its_record_and_nothing_else) /* I1 */
{
    struct cluster *cluster = start(3, 3, 43);
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(cluster, 1), &handshake);
    handshake.cluster_id = 0; /* the stranger knows only n2's id; n1 has not met n2 since restarting */
    cluster_crash(cluster, 1);
    cluster_crash(cluster, 0);
    ck_assert(cluster_start(cluster, 0));
    cluster_run(cluster, 2 * SECOND);
    struct transport *stranger = stranger_attach(cluster, 1, &handshake);
    struct node_status before = status_of(cluster, 0);
    const struct raft_message message = {.type = RAFT_APPEND_ENTRIES_RESPONSE,
                                         .from = handshake.member_id,
                                         .to = before.identity.member_id,
                                         .term = before.raft.term + 5};
    const struct transport_send send = {.peer = 0, .type = MESSAGE_RAFT, .raft = &message};
    ck_assert_int_eq(stranger->ops->send(stranger, &send), 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(status_of(cluster, 0).raft.term, before.raft.term);
    ck_assert_uint_gt(status_of(cluster, 0).counters.frames_refused, before.counters.frames_refused);
    sim_net_detach(cluster_net(cluster), 1);
    ck_assert(cluster_start(cluster, 1));
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST(uncommitted_configuration_admits_nobody_and_is_undone_also_after_a_restart) /* R6, R11; T32 */
{
    struct cluster *cluster = start(4, 3, 24);
    unsigned lonely = leader_of(cluster);
    propose_some(cluster, 5);
    for (unsigned i = 0; i < 3; i++)
        for (int way = 0; way < 2 && i != lonely; way++)
            sim_net_partition(cluster_net(cluster), way ? lonely : i, way ? i : lonely, true);
    (void)cluster_change_kind(cluster, lonely, NODE_CHANGE_ADD, 3, SECOND);
    for (unsigned k = 0; k < 100 && status_of(cluster, lonely).configuration_index == 0; k++)
        cluster_run(cluster, CLUSTER_MS);
    struct node_status status = status_of(cluster, lonely);
    ck_assert_uint_gt(status.configuration_index, status.raft.commit); /* the addition of n4 is not committed */
    cluster_run(cluster, SECOND);
    ck_assert(!status_of(cluster, 3).operational);
    for (int way = 0; way < 2; way++) sim_net_partition(cluster_net(cluster), way ? lonely : 3, way ? 3 : lonely, true);
    cluster_crash(cluster, lonely);
    ck_assert(cluster_start(cluster, lonely));
    propose_some(cluster, 5); /* at the other side's leader */
    for (unsigned i = 0; i < 4; i++)
        for (unsigned j = 0; j < 4; j++) sim_net_partition(cluster_net(cluster), i, j, false);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    ck_assert_uint_eq(status_of(cluster, lonely).configuration_index, 0);
    for (unsigned k = 0; k < 30 && leader_of(cluster) != lonely; k++) { /* `lonely` must be able to lead again */
        unsigned leader = leader_of(cluster);
        cluster_crash(cluster, leader);
        propose_some(cluster, 1);
        ck_assert(cluster_start(cluster, leader));
        ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    }
    status = status_of(cluster, lonely);
    ck_assert_uint_eq(leader_of(cluster), lonely);
    ck_assert_uint_eq(status.raft.peer_count, 2);
    ck_assert(!status_of(cluster, 3).operational);
    cluster_close(cluster);
}

TEST(learner_that_lost_its_directory_is_removed_by_its_id_and_replaced_again)
{
    struct cluster *cluster = start(3, 3, 23);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, victim, 3 * SECOND);
    while (status_of(cluster, leader_of(cluster)).raft.peer_count < 3) /* until the replacement is a learner */
        cluster_run(cluster, CLUSTER_MS);
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_ETIMEDOUT);
    const char *hint = strstr(why_of(cluster, number), "lockstep member remove ");
    ck_assert_ptr_nonnull(hint);
    struct node_change_request remove = {.kind = NODE_CHANGE_REMOVE, .timeout_ns = 5 * SECOND};
    ck_assert_int_eq(sscanf(hint, "lockstep member remove %16s", remove.name), 1);
    number = cluster_change(cluster, leader_of(cluster), &remove);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), 0);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REPLACE, victim), 0);
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).raft.peer_count, 2);
    cluster_close(cluster);
}

TEST(learner_is_replaced_by_a_learner)
{
    struct cluster *cluster = start(5, 3, 21);
    struct node_change_request add = {.kind = NODE_CHANGE_ADD,
                                      .name = "n4",
                                      .client = "n4:1",
                                      .peer = "3:2",
                                      .learner = true,
                                      .timeout_ns = 60 * SECOND};
    int number = cluster_change(cluster, leader_of(cluster), &add);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    ck_assert_str_eq(why_of(cluster, number), "");
    cluster_crash(cluster, 3);
    struct node_change_request replace = {.kind = NODE_CHANGE_REPLACE,
                                          .name = "n5",
                                          .old_name = "n4",
                                          .client = "n5:1",
                                          .peer = "4:2",
                                          .timeout_ns = 10 * SECOND};
    number = cluster_change(cluster, leader_of(cluster), &replace);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    ck_assert_uint_eq(role_of(cluster, 3), 0);
    ck_assert_uint_eq(role_of(cluster, 4), CONFIGURATION_LEARNER);
    cluster_close(cluster);
}

TEST(what_was_done_is_done_when_it_is_asked_for_again)
{
    struct cluster *cluster = start(5, 3, 22);
    unsigned victim = (leader_of(cluster) + 1) % 3;
    cluster_crash(cluster, victim);
    cluster_wipe(cluster, victim);
    ck_assert(cluster_start(cluster, victim));
    for (int again = 0; again < 2; again++) {
        int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, victim, 20 * SECOND);
        ck_assert_int_eq(cluster_change_wait(cluster, number, 30 * SECOND), 0);
        raft_member id = status_of(cluster, victim).identity.member_id;
        ck_assert_uint_eq(cluster_change_result(cluster, number)->result.id, id);
        propose_some(cluster, 5);
        ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
        for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(role_of(cluster, i), CONFIGURATION_VOTER);
    }
    cluster_crash(cluster, victim);
    struct node_change_request replace = {
        .kind = NODE_CHANGE_REPLACE, .name = "n4", .client = "n4:1", .peer = "3:2", .timeout_ns = 20 * SECOND};
    snprintf(replace.old_name, sizeof replace.old_name, "n%u", victim + 1);
    for (int again = 0; again < 2; again++) {
        int number = cluster_change(cluster, leader_of(cluster), &replace);
        ck_assert_msg(cluster_change_wait(cluster, number, 30 * SECOND) == 0, "%d: %s", again, why_of(cluster, number));
        ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
        ck_assert_uint_eq(role_of(cluster, victim), 0);
    }
    cluster_close(cluster);
}

/* Ask the leader for a random change, which may be invalid. */
static void ask_for_something(struct cluster *cluster, struct random *random)
{
    struct node_change_request request = {.timeout_ns = random_between(random, 1, 5) * SECOND};
    unsigned member = (unsigned)random_below(random, 6);
    request.kind = (enum node_change_kind)random_between(random, NODE_CHANGE_ADD, NODE_CHANGE_REPLACE);
    request.force = random_chance(random, 1, 2);
    request.learner = random_chance(random, 1, 4);
    snprintf(request.name, sizeof request.name, "n%u", member + 1);
    snprintf(request.old_name, sizeof request.old_name, "n%u", (unsigned)random_below(random, 6) + 1);
    if (random_chance(random, 1, 2)) memcpy(request.old_name, request.name, sizeof request.old_name);
    snprintf(request.client, sizeof request.client, "n%u:1", member + 1);
    snprintf(request.peer, sizeof request.peer, "%u:2", member);
    for (unsigned i = 0; i < 6; i++) /* includes a deposed leader that has not stepped down yet */
        if (cluster_runs(cluster, i) && status_of(cluster, i).raft.role == RAFT_LEADER)
            (void)cluster_change(cluster, i, &request);
}

static void hurt_something(struct cluster *cluster, struct random *random, bool removed[6])
{
    unsigned i = (unsigned)random_below(random, 6), j = (unsigned)random_below(random, 6);
    switch (random_below(random, 4)) {
    case 0:
        if (cluster_runs(cluster, i)) cluster_crash(cluster, i);
        break;
    case 1:
        if (cluster_runs(cluster, i)) break;
        if (removed[i]) cluster_wipe(cluster, i); /* the node may be admitted again as a new member */
        removed[i] = false;
        (void)cluster_start(cluster, i);
        break;
    default: sim_net_partition(cluster_net(cluster), i, j, i != j && random_chance(random, 1, 3)); break;
    }
}

/* Nobody can tell a node of its removal if all members that the node knows were removed, too. Its operator stops it. Seed 0x449. */
static void stop_forgotten_nodes(struct cluster *cluster)
{
    const struct configuration *now =
        &node_configuration_latest(&cluster_node(cluster, leader_of(cluster))->replication)->configuration;
    for (unsigned i = 0; i < 6; i++) {
        if (!cluster_runs(cluster, i) || !status_of(cluster, i).operational) continue;
        const struct configuration *known =
            &node_configuration_latest(&cluster_node(cluster, i)->replication)->configuration;
        bool knows_a_member = false;
        for (unsigned k = 0; k < known->member_count; k++)
            knows_a_member |= configuration_member_named(now, known->members[k].name) != NULL;
        if (!knows_a_member) cluster_crash(cluster, i);
    }
}

TEST(any_changes_under_any_faults_lose_nothing_and_end) /* every step checks the acknowledged commands */
{
    unsigned changes = 0;
    /* The few rounds of the short form may all refuse their changes. */
    for (unsigned round = 0; round < unit_rounds(10) || (changes == 0 && round < 10); round++) {
        struct cluster *cluster = start_compacting(6, 3, 0x400 + round, round % 2 == 0 ? COMPACT_AFTER_BYTES : 0);
        bool removed[6] = {false}; /* the node learned of its removal and exited */
        struct random *random = cluster_random(cluster);
        sim_net_faults_set(cluster_net(cluster), &(struct sim_net_faults){.delay_ns_min = 20000,
                                                                          .delay_ns_max = 3 * CLUSTER_MS,
                                                                          .loss_per_1000 = 20,
                                                                          .duplicate_per_1000 = 10});
        for (unsigned step = 0; step < 60; step++) {
            if (random_chance(random, 1, 3)) ask_for_something(cluster, random);
            if (random_chance(random, 1, 2)) hurt_something(cluster, random, removed);
            for (unsigned k = 0; k < 5; k++) cluster_propose(cluster, (unsigned)random_below(random, 6), true);
            bool ran[6];
            for (unsigned i = 0; i < 6; i++) ran[i] = cluster_runs(cluster, i);
            cluster_run(cluster, random_between(random, 0, 300) * CLUSTER_MS);
            for (unsigned i = 0; i < 6; i++) {
                if (!ran[i] || cluster_runs(cluster, i)) continue;
                ck_assert_msg(strstr(cluster_why(cluster), "was removed") != NULL, "%s", cluster_why(cluster));
                removed[i] = true;
            }
        }
        sim_net_faults_set(cluster_net(cluster),
                           &(struct sim_net_faults){.delay_ns_min = 20000, .delay_ns_max = 200000});
        for (unsigned i = 0; i < 6; i++) {
            for (unsigned j = 0; j < 6; j++) sim_net_partition(cluster_net(cluster), i, j, false);
            if (!cluster_runs(cluster, i)) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        }
        ck_assert_int_ge(cluster_run_until_writable(cluster, 20 * SECOND), 0);
        cluster_run(cluster, 8 * SECOND); /* a pending change ends, and removed nodes are notified */
        propose_some(cluster, 10);
        ck_assert(!status_of(cluster, leader_of(cluster)).joint);
        stop_forgotten_nodes(cluster);
        ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
        changes += status_of(cluster, leader_of(cluster)).configuration_index > 0;
        cluster_close(cluster);
    }
    if (getenv("LOCKSTEP_SEED") == NULL) ck_assert_uint_gt(changes, 0); /* with a fixed seed all rounds are the same */
}

TEST(leadership_is_handed_over_between_the_two_halves_of_a_change) /* found by kit/sim: seed 0x19058 */
{
    struct cluster *cluster = start(4, 3, 17);
    unsigned leader = leader_of(cluster);
    ck_assert_int_ge(cluster_change_kind(cluster, leader, NODE_CHANGE_ADD, 3, 20 * SECOND), 0);
    bool asked = false;
    for (unsigned k = 0; k < 1000000 && !asked; k++) {
        cluster_run(cluster, CLUSTER_MS / 1000); /* the joint configuration is committed, and not left yet */
        struct node_status status = status_of(cluster, leader);
        if (!status.joint || status.raft.commit < status.configuration_index) continue;
        asked = cluster_transfer(cluster, leader, "") == 0;
    }
    ck_assert(asked);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

/* Cut each of four nodes off from the leader as soon as it has the joint configuration, before it can acknowledge that.
 * Only `winner` then reaches enough voters. Returns when it is elected, with the network whole again. */
static void elect_in_joint_configuration(struct cluster *cluster, unsigned leader, unsigned winner)
{
    for (unsigned k = 0, joint = 0; joint < 4; k++) {
        if (k == 1000000) ck_abort_msg("no joint configuration");
        cluster_run(cluster, CLUSTER_MS / 500);

        joint = 0;
        for (unsigned i = 0; i < 4; i++) {
            const struct replication *replication = &cluster_node(cluster, i)->replication;
            if (!configuration_is_joint(&node_configuration_latest(replication)->configuration)) continue;
            if (i != leader) sim_net_partition(cluster_net(cluster), leader, i, true);
            joint++;
        }
    }

    for (unsigned a = 0; a < 4; a++)
        for (unsigned b = 0; b < a; b++)
            if (a != winner && b != winner) sim_net_partition(cluster_net(cluster), a, b, true);

    for (unsigned k = 0; !raft_is_leader(cluster_node(cluster, winner)->raft); k++) {
        if (k == 1000000) ck_abort_msg("n%u is not elected", winner + 1);
        cluster_run(cluster, CLUSTER_MS / 100);
    }
    ck_assert(status_of(cluster, winner).joint);

    for (unsigned a = 0; a < 4; a++)
        for (unsigned b = 0; b < a; b++) sim_net_partition(cluster_net(cluster), a, b, false);
}

/* The next leader is the new member, the member that a replacement removes, or a third one. */
TEST_LOOP(repeated_change_succeeds_whoever_is_elected_in_its_joint_configuration, 0, 9)
{
    static const enum node_change_kind kinds[] = {NODE_CHANGE_ADD, NODE_CHANGE_PROMOTE, NODE_CHANGE_REPLACE};
    struct cluster *cluster = start(4, 3, 41);
    const unsigned leader = leader_of(cluster), old = (leader + 1) % 3;
    const unsigned winners[] = {3, old, (leader + 2) % 3};
    const unsigned winner = winners[_i % 3];

    struct node_change_request request = {
        .kind = NODE_CHANGE_ADD, .name = "n4", .client = "n4:1", .peer = "3:2", .timeout_ns = 20 * SECOND};
    request.learner = true;
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader, &request), 20 * SECOND), 0);

    request.kind = kinds[_i / 3];
    request.learner = false;
    if (request.kind == NODE_CHANGE_REPLACE) snprintf(request.old_name, sizeof request.old_name, "n%u", old + 1);
    ck_assert_int_ge(cluster_change(cluster, leader, &request), 0);
    elect_in_joint_configuration(cluster, leader, winner);

    const int second = cluster_change(cluster, winner, &request);
    ck_assert_msg(cluster_change_wait(cluster, second, 20 * SECOND) == 0, "%s", why_of(cluster, second));
    ck_assert_str_eq(why_of(cluster, second), "");

    cluster_run(cluster, 2 * SECOND);
    ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
    ck_assert_uint_eq(role_of(cluster, old), request.kind == NODE_CHANGE_REPLACE ? 0 : CONFIGURATION_VOTER);
    cluster_close(cluster);
}

TEST(leader_that_is_being_removed_is_not_promoted)
{
    struct cluster *cluster = start(4, 4, 42);
    const unsigned leader = leader_of(cluster), leaving = (leader + 1) % 4;
    ck_assert_int_ge(cluster_change_kind(cluster, leader, NODE_CHANGE_REMOVE, leaving, 20 * SECOND), 0);
    elect_in_joint_configuration(cluster, leader, leaving);

    const int number = cluster_change_kind(cluster, leaving, NODE_CHANGE_PROMOTE, leaving, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "is being removed"));
    cluster_close(cluster);
}

TEST(a_term_that_is_too_far_ahead_is_refused_and_reported) /* R12 */
{
    struct cluster *cluster = start(3, 3, 40);
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3, other = (leader + 2) % 3;
    struct node_status before = status_of(cluster, leader);
    struct raft_message forged = {.type = RAFT_APPEND_ENTRIES_RESPONSE, .term = UINT64_MAX / 4};
    forged.from = status_of(cluster, follower).identity.member_id;
    forged.to = before.identity.member_id;
    for (unsigned i = 0; i < 100; i++) sim_net_forge(cluster_net(cluster), follower, leader, &forged);
    cluster_run(cluster, SECOND);
    struct node_status after = status_of(cluster, leader);
    ck_assert_uint_eq(after.counters.terms_refused, 100);
    ck_assert_uint_eq(after.raft.term, before.raft.term);
    ck_assert_uint_eq(leader_of(cluster), leader);
    ck_assert_ptr_nonnull(strstr(after.members[follower].note, "its term 4611686018427387903 is too far above"));
    ck_assert_str_eq(after.members[other].note, "");
    cluster_crash(cluster, leader); /* neither an election nor a restart brings the forged term back */
    (void)leader_of(cluster);
    ck_assert(cluster_start(cluster, leader));
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_lt(status_of(cluster, leader).raft.term, before.raft.term + 10);
    cluster_close(cluster);
}
