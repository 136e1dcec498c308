/* SPDX-License-Identifier: Apache-2.0 */
/* test_moves.c - members, or copies of them, come back at other addresses (I6), on whole nodes over a simulated
 * network: from a seed. */
#include <stdio.h>
#include <string.h>

#include "kit/sim/host/sim_host.h"
#include "proto/api/methods.h"
#include "tests/unit/server/node/membership/moves.h"

TEST(member_at_another_address_is_out_until_it_is_moved)
{
    struct cluster *cluster = start(3, 3, 50);
    unsigned ports[3] = {2, 2, 2};
    char text[160];
    for (unsigned round = 0; round < 6; round++) { /* leaders and followers move in turn, some of them twice */
        unsigned i = (leader_of(cluster) + round % 2) % 3, before = ports[i];
        ports[i] = before == 9 ? 8 : 9;
        restart_at(cluster, i, ports[i]);
        expect_inert(cluster, i); /* its file has the addresses of the running members */

        const char *not_ready = status_of(cluster, i).not_ready;
        snprintf(text, sizeof text, "n%u is at %u:%u, the cluster knows %u:%u", i + 1, i, ports[i], i, before);
        ck_assert_ptr_nonnull(strstr(not_ready, text));
        snprintf(text, sizeof text, "lockstep member move n%u --client n%u:1 --peer %u:%u", i + 1, i + 1, i, ports[i]);
        ck_assert_ptr_nonnull(strstr(not_ready, text));
        ck_assert(!warns(cluster, leader_of(cluster), text));

        propose_some(cluster, 10);
        ck_assert_uint_lt(cluster_applied_count(cluster, i), cluster_applied_count(cluster, leader_of(cluster)));
        for (int again = 0; again < 2; again++) ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, i), 0);
        ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
        ck_assert_ptr_null(status_of(cluster, i).not_ready);
        ck_assert(!warns(cluster, i, text) && !warns(cluster, leader_of(cluster), text));
    }
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i)); /* the addresses are in the log */
    propose_some(cluster, 10);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST_LOOP(cluster_at_other_addresses_serves_only_after_a_confirmation, 1, 4)
{
    const unsigned nodes = (unsigned)_i;
    struct cluster *cluster = start(nodes, nodes, 54);
    const uint64_t cluster_id = node_cluster_id(cluster_node(cluster, 0));
    restart_all_at(cluster, nodes, 9);
    for (unsigned i = 0; i < nodes; i++) expect_inert(cluster, i);

    for (unsigned i = 0; i < nodes; i++) restart_confirmed(cluster, i);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    /* No node returns to an old address, even after its own move is in the log. */
    for (unsigned i = 0; i < nodes; i++) {
        ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, i), 0);
        cluster_run(cluster, SECOND);
        for (unsigned peer = 0; peer < nodes; peer++)
            ck_assert_ptr_nonnull(strstr(node_options_of(cluster_node(cluster, 0))->members[peer].peer, ":9"));
    }

    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert_uint_eq(node_cluster_id(cluster_node(cluster, 0)), cluster_id);
    for (unsigned i = 0; i < nodes; i++) ck_assert_uint_eq(status_of(cluster, i).warning_count, 0);
    cluster_close(cluster);
}

TEST(unconfirmed_node_answers_the_confirmed_ones_and_stays_connected_through_its_move)
{
    struct cluster *cluster = start(3, 3, 60);
    restart_all_at(cluster, 3, 9);
    restart_confirmed(cluster, 0);
    restart_confirmed(cluster, 1);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    cluster_run(cluster, 2 * SECOND);

    ck_assert_int_ge(cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_MOVE, 2, 5 * SECOND), 0);
    for (unsigned ms = 0; ms < 500; ms++, cluster_run(cluster, CLUSTER_MS))
        ck_assert(is_connected(cluster, 2, 0) && is_connected(cluster, 2, 1));
    ck_assert(!warns(cluster, 2, "member move n3"));
    cluster_close(cluster);
}

TEST_LOOP(confirmation_is_void_in_a_copy_at_yet_other_addresses, 0, 2)
{
    const bool is_in_the_middle_of_the_move = _i == 1;
    struct cluster *cluster = start(3, 3, 61);
    restart_all_at(cluster, 3, 9);
    for (unsigned i = 0; i < 3; i++) restart_confirmed(cluster, i);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    if (is_in_the_middle_of_the_move) ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, 0), 0);

    restart_all_at(cluster, 3, 8);
    for (unsigned i = 0; i < 3; i++) expect_inert(cluster, i);
    cluster_close(cluster);
}

/* The peer addresses may be names in a private network, which a copy of the whole network has too. */
TEST(copy_that_differs_only_in_its_client_addresses_does_not_serve)
{
    struct cluster *cluster = start(3, 3, 62);
    for (unsigned i = 0; i < 3; i++) cluster_client_port(cluster, i, 5);
    restart_all_at(cluster, 3, SIM_PEER_PORT);
    for (unsigned i = 0; i < 3; i++) expect_inert(cluster, i);
    cluster_close(cluster);
}

TEST(copy_of_a_removed_node_contacts_nobody)
{
    struct cluster *cluster = start(3, 3, 67);
    const unsigned removed = leader_of(cluster); /* the leader has its own removal in its log */
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, removed), 0);
    cluster_run(cluster, 500 * CLUSTER_MS);
    restart_at(cluster, removed, 9);

    unsigned sent[CLUSTER_NODES_MAX] = {0};
    sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){.context = sent, .sent = count_sent});
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_eq(sent[removed], 0);
    cluster_close(cluster);
}

TEST(running_node_keeps_serving_when_the_log_gets_another_client_address_for_it)
{
    struct cluster *cluster = start(1, 1, 63);
    const struct node_change_request move = {
        .kind = NODE_CHANGE_MOVE, .name = "n1", .client = "n1:5", .timeout_ns = 5 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, 0, &move), 10 * SECOND), 0);

    cluster_run(cluster, 3 * SECOND);
    ck_assert(status_of(cluster, 0).ready);
    cluster_close(cluster);
}

TEST(recovered_copy_is_a_cluster_of_its_own)
{
    struct cluster *cluster = start(3, 3, 64);
    const uint64_t original_id = node_cluster_id(cluster_node(cluster, 0));
    restart_all_at(cluster, 3, 9);
    for (unsigned i = 0; i < 3; i++) cluster_kill(cluster, i);

    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    for (unsigned i = 0; i < 2; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    ck_assert_uint_ne(node_cluster_id(cluster_node(cluster, 0)), original_id);
    expect_inert(cluster, 1);
    cluster_close(cluster);
}

TEST(new_member_of_a_recovered_copy_gives_no_shard_map_from_before_the_recovery) /* SH14 */
{
    enum { COMMANDS = 10 };
    struct cluster *cluster = start(2, 1, 69);
    propose_some(cluster, COMMANDS);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 2; i++) cluster_kill(cluster, i);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    for (unsigned i = 0; i < 2; i++) ck_assert(cluster_start(cluster, i));
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    cluster_change_kind(cluster, 0, NODE_CHANGE_ADD, 1, 20 * SECOND);
    while (!status_of(cluster, 1).operational) cluster_run(cluster, CLUSTER_MS / 100);
    cluster_pause(cluster, 0, true);
    cluster_run(cluster, SECOND);
    ck_assert_uint_lt(cluster_applied_count(cluster, 1), COMMANDS);

    const struct node_query for_map = {.kind = KIND_GET_MAP, .consistency = NODE_LOCAL};
    const uint32_t map = cluster_query_with(cluster, 1, &for_map, false);
    const uint32_t other = cluster_query(cluster, 1, NODE_LOCAL, false);
    cluster_run(cluster, SECOND);
    ck_assert(cluster_query_result(cluster, other)->done);
    ck_assert(!cluster_query_result(cluster, map)->done);

    cluster_pause(cluster, 0, false);
    cluster_run(cluster, 3 * SECOND);
    ck_assert(cluster_query_result(cluster, map)->done);
    cluster_close(cluster);
}

TEST(confirmed_lone_node_admits_a_member_that_its_file_lacks)
{
    struct cluster *cluster = start(2, 1, 65);
    restart_at(cluster, 0, 9);
    restart_confirmed(cluster, 0);
    cluster_port(cluster, 0, 9, true);
    restart_at(cluster, 1, SIM_PEER_PORT);
    ck_assert_int_eq(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 1), 0);
    ck_assert_uint_eq(role_of(cluster, 1), CONFIGURATION_VOTER);
    cluster_close(cluster);
}

static struct node_machine_result finalize_upgrade(struct cluster *cluster)
{
    const struct node_machine_request request = {.action = NODE_MACHINE_FINALIZE_UPGRADE};
    struct node_machine_result result = {.error = 0};
    while (result.error == 0 && !result.done) {
        node_machine_request(cluster_node(cluster, leader_of(cluster)), &request, &result);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    return result;
}

TEST(cluster_that_moved_at_level_400_is_upgraded_and_finalized_after_its_moves)
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(66)});
    for (unsigned i = 0; i < 3; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {400, 400}});
        ck_assert(cluster_start(cluster, i));
    }
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    for (unsigned i = 0; i < 3; i++) cluster_build_install(cluster, i, (struct node_build){.levels = {400, 500}});
    restart_all_at(cluster, 3, 9);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    cluster_run(cluster, 3 * SECOND);

    for (unsigned i = 0; i < 3; i++) {
        const struct node_machine_result result = finalize_upgrade(cluster);
        ck_assert_int_eq(result.error, LOCKSTEP_EINVAL);
        ck_assert_ptr_nonnull(strstr(result.text, "lockstep member move"));
        ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, i), 0);
    }
    ck_assert(finalize_upgrade(cluster).done);

    cluster_run(cluster, SECOND);
    restart_all_at(cluster, 3, 8);
    expect_inert(cluster, 0);
    cluster_close(cluster);
}

TEST(copy_that_cannot_read_the_entry_with_its_level_contacts_nobody)
{
    struct cluster *cluster = cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(68)});
    for (unsigned i = 0; i < 3; i++) {
        cluster_build_install(cluster, i, (struct node_build){.levels = {400, 400}});
        ck_assert(cluster_start(cluster, i));
    }
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);

    for (unsigned i = 0; i < 3; i++) cluster_build_install(cluster, i, (struct node_build){.levels = {400, 500}});
    restart_all_at(cluster, 3, SIM_PEER_PORT);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    cluster_run(cluster, 3 * SECOND);

    const unsigned copy = (leader_of(cluster) + 1) % 3;
    const raft_index stored = status_of(cluster, copy).storage.stored;

    /* The entry with the new level stays in the journal, which is not read after a corrupt entry in the log. */
    cluster_thread_late(cluster, NODE_LOG, 5 * SECOND);
    ck_assert(finalize_upgrade(cluster).done);
    ck_assert_uint_eq(status_of(cluster, copy).storage.stored, stored);

    cluster_crash(cluster, copy);
    cluster_corrupt(cluster, copy, stored);
    restart_at(cluster, copy, 9);
    expect_inert(cluster, copy);

    /* If it was a move after all, the members dial the node, and the repair succeeds. */
    ck_assert(!status_of(cluster, copy).operational);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, copy), 0);
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    cluster_close(cluster);
}

TEST(member_is_moved_while_it_is_down_and_never_to_where_it_is_not)
{
    struct cluster *cluster = start(3, 3, 51);
    unsigned leader = leader_of(cluster), i = (leader + 1) % 3, other = (leader + 2) % 3;
    struct node_change_request request = {.kind = NODE_CHANGE_MOVE, .timeout_ns = 5 * SECOND};
    snprintf(request.name, sizeof request.name, "n%u", i + 1);
    snprintf(request.peer, sizeof request.peer, "%u:2", other);
    int number = cluster_change(cluster, leader, &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "has this name or address already"));
    snprintf(request.peer, sizeof request.peer, "%u:9", i);
    number = cluster_change(cluster, leader, &request); /* the member still runs at its old address */
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "start it with that address in its configuration file"));
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));

    cluster_crash(cluster, i);
    number = cluster_change(cluster, leader, &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 10 * SECOND), 0);
    restart_at(cluster, i, 9);
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

TEST(lone_node_moves_itself_and_its_learner_finds_it)
{
    struct cluster *cluster = start(2, 1, 52);
    struct node_change_request add = {.kind = NODE_CHANGE_ADD,
                                      .name = "n2",
                                      .client = "n2:1",
                                      .peer = "1:2",
                                      .learner = true,
                                      .timeout_ns = 20 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, 0, &add), 30 * SECOND), 0);
    restart_at(cluster, 0, 9);
    expect_inert(cluster, 0);
    restart_confirmed(cluster, 0);
    propose_some(cluster, 5);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, 0), 0);
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    cluster_close(cluster);
}

TEST(member_that_missed_the_move_of_its_leader_catches_up)
{
    struct cluster *cluster = start(5, 5, 55);
    unsigned moved = (leader_of(cluster) + 1) % 5, absent = (moved + 1) % 5;
    char name[8];
    snprintf(name, sizeof name, "n%u", moved + 1);
    cluster_crash(cluster, absent);
    restart_at(cluster, moved, 9); /* the other nodes' files keep the old address */
    ck_assert_int_eq(change(cluster, NODE_CHANGE_MOVE, moved), 0);
    cluster_run(cluster, 2 * SECOND);
    ck_assert_int_eq(cluster_transfer(cluster, leader_of(cluster), name), 0);
    cluster_run(cluster, SECOND);
    ck_assert(cluster_start(cluster, absent));
    propose_some(cluster, 5);
    for (unsigned ms = 0; ms < 5000 && !is_connected(cluster, absent, moved); ms++) cluster_run(cluster, CLUSTER_MS);
    for (unsigned ms = 0; ms < 500; ms++, cluster_run(cluster, CLUSTER_MS)) /* the entry of the move cuts nothing */
        ck_assert(is_connected(cluster, absent, moved));
    ck_assert(cluster_run_until_level(cluster, SECOND));
    ck_assert_uint_eq(leader_of(cluster), moved);
    cluster_close(cluster);
}

TEST(copy_of_the_leader_at_another_address_is_not_dialled)
{
    struct cluster *cluster =
        cluster_open(&(struct cluster_options){.nodes = 3, .seed = unit_seed(56), .lease_reads = 7});
    for (unsigned i = 0; i < 3; i++) { /* the followers believe in a dead leader for longer than a turn of dialling */
        cluster_election_timeout(cluster, i, 3 * SECOND);
        ck_assert(cluster_start(cluster, i));
    }
    unsigned leader = leader_of(cluster);
    cluster_run(cluster, SECOND);
    restart_at(cluster, leader, 9);
    for (unsigned k = 0; k < 40; k++, cluster_run(cluster, 100 * CLUSTER_MS))
        ck_assert(!is_connected(cluster, (leader + 1) % 3, leader));
    cluster_close(cluster);
}

TEST(emptied_node_is_replaced_under_its_name_at_a_new_address_and_keeps_its_priority)
{
    struct cluster *cluster = start(4, 3, 53);
    struct node_change_request add = {.kind = NODE_CHANGE_ADD,
                                      .name = "n4",
                                      .client = "n4:1",
                                      .peer = "3:2",
                                      .sets_priority = true,
                                      .priority = 7,
                                      .timeout_ns = 20 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader_of(cluster), &add), 30 * SECOND), 0);
    for (unsigned port = 9; port > 7; port--) {
        cluster_crash(cluster, 3);
        cluster_wipe(cluster, 3);
        restart_at(cluster, 3, port);
        cluster_run(cluster, 3 * SECOND);
        struct node_change_request where_it_was = {
            .kind = NODE_CHANGE_REPLACE, .name = "n4", .old_name = "n4", .timeout_ns = 20 * SECOND};
        unsigned leader = leader_of(cluster);
        int number = cluster_change(cluster, leader, &where_it_was);
        cluster_run(cluster, SECOND);
        ck_assert_int_eq(cluster_change_kind(cluster, leader, NODE_CHANGE_REPLACE, 3, 20 * SECOND),
                         LOCKSTEP_EUNAVAILABLE); /* another address makes this a different change */
        ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), LOCKSTEP_EUNAVAILABLE);
        ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "if it is elsewhere, give --client and --peer"));
        ck_assert_int_eq(change(cluster, NODE_CHANGE_REPLACE, 3), 0);
        propose_some(cluster, 5);
        ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
        unsigned self = node_options_of(cluster_node(cluster, 3))->self;
        ck_assert_uint_eq(status_of(cluster, 3).members[self].priority, 7);
        ck_assert_uint_eq(role_of(cluster, 3), CONFIGURATION_VOTER);
        ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).raft.peer_count, 3);
    }
    cluster_close(cluster);
}

/* The replacement is lost while it is a learner, and the old directory comes back at the same address. The old member
 * is still a voter, so it forms a majority with the leader. */
TEST(old_directory_that_comes_back_during_its_replacement_is_dialled_again)
{
    struct cluster *cluster = start(3, 3, 6);
    unsigned leader = leader_of(cluster), back = (leader + 1) % 3, other = (leader + 2) % 3;
    cluster_kill(cluster, back);
    cluster_copy(cluster, back);
    cluster_wipe(cluster, back);
    ck_assert(cluster_start(cluster, back));
    int number = cluster_change_kind(cluster, leader, NODE_CHANGE_REPLACE, back, 3 * SECOND);
    while (status_of(cluster, leader).raft.peer_count < 3) { /* until the replacement is a learner */
        ck_assert(!cluster_change_result(cluster, number)->done);
        cluster_run(cluster, CLUSTER_MS);
    }
    cluster_kill(cluster, back);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_ETIMEDOUT);
    cluster_put_back(cluster, back);
    ck_assert_msg(cluster_start(cluster, back), "%s", cluster_why(cluster));
    cluster_kill(cluster, other);
    cluster_run(cluster, 5 * SECOND);
    uint32_t proposal = cluster_propose(cluster, leader_of(cluster), false);
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(cluster_proposal(cluster, proposal)->state, PROPOSAL_APPLIED);
    cluster_close(cluster);
}

static int request_and_wait(struct cluster *cluster, struct node_change_request request)
{
    request.timeout_ns = 20 * SECOND;
    return cluster_change_wait(cluster, cluster_change(cluster, leader_of(cluster), &request), 30 * SECOND);
}

TEST_LOOP(priority_of_an_existing_member_is_set_and_leadership_follows, 0, 2)
{
    struct cluster *cluster = start(3, 3, 57);
    const unsigned preferred = (leader_of(cluster) + 1) % 3;
    struct node_change_request request = {
        .kind = _i == 0 ? NODE_CHANGE_SET_PRIORITY : NODE_CHANGE_ADD, .sets_priority = true, .priority = 9};
    snprintf(request.name, sizeof request.name, "n%u", preferred + 1);

    ck_assert_int_eq(request_and_wait(cluster, request), 0);
    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_eq(leader_of(cluster), preferred);

    request.priority = 0;
    ck_assert_int_eq(request_and_wait(cluster, request), 0);
    ck_assert_uint_eq(status_of(cluster, preferred).members[preferred].priority, 0);
    cluster_close(cluster);
}

TEST(change_that_would_not_do_what_it_says_is_rejected)
{
    struct cluster *cluster = start(3, 3, 58);
    const struct node_change_request demotion = {.kind = NODE_CHANGE_ADD, .name = "n2", .learner = true};
    const struct node_change_request mistyped = {.kind = NODE_CHANGE_REPLACE, .name = "n2", .old_name = "n33"};

    ck_assert_int_eq(request_and_wait(cluster, demotion), LOCKSTEP_EINVAL);
    ck_assert_int_eq(request_and_wait(cluster, mistyped), LOCKSTEP_ENOTFOUND);
    cluster_close(cluster);
}

/* _i: 0 = add a voter; 1 = promote a voter; 2 = add a learner; 3 = repeat a replacement */
TEST_LOOP(repeated_change_succeeds_only_while_the_member_itself_answers, 0, 4)
{
    struct cluster *cluster = start(4, 3, 60);
    struct node_change_request request = {
        .kind = NODE_CHANGE_ADD, .name = "n4", .client = "n4:1", .peer = "3:2", .learner = _i == 2};
    if (_i == 3) {
        request.kind = NODE_CHANGE_REPLACE;
        snprintf(request.old_name, sizeof request.old_name, "n%u", (leader_of(cluster) + 1) % 3 + 1);
    }
    ck_assert_int_eq(request_and_wait(cluster, request), 0);
    if (_i == 1) request.kind = NODE_CHANGE_PROMOTE;
    ck_assert_int_eq(request_and_wait(cluster, request), 0);

    cluster_crash(cluster, 3);
    cluster_wipe(cluster, 3);
    cluster_run(cluster, 10 * CLUSTER_MS);
    ck_assert_int_eq(request_and_wait(cluster, request), _i == 2 ? LOCKSTEP_ETIMEDOUT : LOCKSTEP_EUNAVAILABLE);

    ck_assert(cluster_start(cluster, 3));
    request.timeout_ns = 20 * SECOND;
    const int number = cluster_change(cluster, leader_of(cluster), &request);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 30 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "lockstep member replace n4"));
    cluster_close(cluster);
}

TEST(options_of_a_repeated_request_apply_to_the_running_change)
{
    struct cluster *cluster = start(4, 3, 59);
    struct node_change_request add = {
        .kind = NODE_CHANGE_ADD, .name = "n4", .client = "n4:1", .peer = "3:2", .timeout_ns = 20 * SECOND};
    cluster_crash(cluster, 3);
    ck_assert_int_ge(cluster_change(cluster, leader_of(cluster), &add), 0);
    cluster_run(cluster, SECOND);

    add.learner = true;
    ck_assert_int_eq(cluster_change(cluster, leader_of(cluster), &add), LOCKSTEP_EUNAVAILABLE);

    add.learner = false;
    add.sets_priority = true;
    add.priority = 4;
    ck_assert(cluster_start(cluster, 3));
    ck_assert_int_eq(request_and_wait(cluster, add), 0);
    ck_assert_uint_eq(status_of(cluster, 3).members[node_options_of(cluster_node(cluster, 3))->self].priority, 4);
    cluster_close(cluster);
}
