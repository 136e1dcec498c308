/* SPDX-License-Identifier: Apache-2.0 */
/* test_provisional_peers.c - I4: what the key of a node that is no member can do, and how a node with an old log finds
 * back. */
#include "server/node/layers.h"
#include "tests/unit/server/node/members.h"

static struct cluster *cluster;
static char reason[TRANSPORT_REASON_BYTES_MAX];

static void begin(unsigned nodes, unsigned listed)
{
    cluster = nodes_start(&(struct cluster_options){.nodes = nodes,
                                                    .listed = listed,
                                                    .seed = unit_seed(1),
                                                    .payload_bytes = 100,
                                                    .snapshot_after_bytes = 20000,
                                                    .trusts_file_only = true});
    leader_of(cluster);
}

static void restart(unsigned i)
{
    if (cluster_runs(cluster, i)) cluster_kill(cluster, i);
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

static void hand_over(const char *name, unsigned i)
{
    if (leader_of(cluster) != i) ck_assert_int_eq(cluster_transfer(cluster, leader_of(cluster), name), 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(leader_of(cluster), i);
}

/* Isolate n1 from n2 and n3, or join them again. */
static void set_isolated(bool is_partitioned)
{
    for (unsigned i = 1; i < 3; i++) {
        sim_net_partition(cluster_net(cluster), 0, i, is_partitioned);
        sim_net_partition(cluster_net(cluster), i, 0, is_partitioned);
    }
    cluster_run(cluster, 3 * SECOND);
}

/* Let n3 hear only n4, or all nodes again. */
static void third_hears_only_fourth(bool only)
{
    for (unsigned i = 0; i < 5; i++)
        if (i != 2 && i != 3) sim_net_partition(cluster_net(cluster), i, 2, only);
}

/* Remove n4, and return its handshake with the claim of a much newer configuration. */
static struct transport_handshake fourth_is_removed(void)
{
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(cluster, 3), &handshake);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_REMOVE, 3), 0);
    cluster_run(cluster, 3 * SECOND);
    ck_assert(!cluster_runs(cluster, 3));
    handshake.configuration_index = UINT64_C(1) << 40;
    return handshake;
}

static bool warns(unsigned i, const char *words)
{
    const struct node_status status = status_of(cluster, i);
    for (uint32_t k = 0; k < status.warning_count; k++)
        if (status.warned[k].code == PROBLEM_PEER_UNKNOWN && strstr(status.warnings[k], words) != NULL) return true;
    return false;
}

TEST(a_removed_name_is_refused_after_compaction_and_restart_although_the_file_has_it)
{
    begin(4, 4);
    struct transport_handshake handshake = fourth_is_removed();
    propose_some(cluster, 400);
    restart(0);
    set_isolated(true);
    ck_assert_uint_gt(status_of(cluster, 0).raft.base_index, status_of(cluster, 0).configuration_index);
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EDENIED);
    handshake.member_id = 0x999;
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EDENIED);
    ck_assert_ptr_nonnull(strstr(reason, "n4 was removed"));
    handshake.member_id = status_of(cluster, 1).identity.member_id;
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EFOREIGN);
    handshake.member_id = 0x999;
    snprintf(handshake.name, sizeof handshake.name, "n9");
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EDENIED);
    cluster_close(cluster);
}

TEST(recover_removes_the_other_names)
{
    begin(3, 3);
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(cluster, 1), &handshake);
    for (unsigned i = 0; i < 3; i++) cluster_kill(cluster, i);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    restart(0);
    ck_assert_uint_eq(leader_of(cluster), 0);
    handshake.cluster_id = node_cluster_id(cluster_node(cluster, 0));
    handshake.configuration_index = UINT64_MAX;
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EDENIED);
    cluster_close(cluster);
}

static unsigned answers_to_provisional;

static void count_answers(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    (void)context, (void)from;
    bool has_record = send->type == MESSAGE_BOOTSTRAP && send->more_bytes > 0;
    answers_to_provisional +=
        to == 3 && (has_record || send->type == MESSAGE_FORWARD_REPLY || send->type == MESSAGE_FETCH_REPLY);
}

static int says_gone(void *context, unsigned *peer, const struct transport_handshake *handshake,
                     char why[TRANSPORT_REASON_BYTES_MAX])
{
    (void)context, (void)handshake, (void)why;
    return *peer == RAFT_MEMBERS_MAX ? LOCKSTEP_EGONE : 0;
}

TEST(a_provisional_peer_may_only_lead_and_only_while_no_member_does)
{
    begin(4, 4);
    const struct transport_handshake handshake = fourth_is_removed(); /* the bootstrap record names its id */
    cluster_trust(cluster, 0, "n44, n4");
    restart(0);
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EUNAVAILABLE);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EUNAVAILABLE);
    set_isolated(true);
    struct transport *provisional = stranger_attach(cluster, 3, &handshake);
    sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){.sent = count_answers});
    const uint8_t ask[8] = {1}, forward[56] = {1, [8] = 1};
    const struct fetch_request fetch = {.index = 1};
    struct raft_message beat = {.type = RAFT_HEARTBEAT,
                                .from = handshake.member_id,
                                .to = status_of(cluster, 0).identity.member_id,
                                .term = 50};
    const struct transport_send sends[] = {{.type = MESSAGE_RAFT, .raft = &beat},
                                           {.type = MESSAGE_BOOTSTRAP, .body = ask, .body_bytes = sizeof ask},
                                           {.type = MESSAGE_FORWARD, .body = forward, .body_bytes = sizeof forward},
                                           {.type = MESSAGE_FETCH, .body = &fetch, .body_bytes = sizeof fetch}};
    for (size_t i = 0; i < 4; i++) ck_assert_int_eq(provisional->ops->send(provisional, &sends[i]), 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(status_of(cluster, 0).raft.term, 50);
    ck_assert_uint_eq(answers_to_provisional, 0);
    ck_assert_uint_eq(status_of(cluster, 0).counters.frames_refused, 0); /* the requests were well-formed */

    static const struct transport_owner liar = {
        .wake = stranger_wake, .ring = stranger_ring, .handshake_check = says_gone};
    sim_net_detach(cluster_net(cluster), 3);
    provisional = sim_net_attach(cluster_net(cluster), 3, &liar, &handshake);
    for (unsigned k = 0; k < 30; k++) {
        (void)provisional->ops->send(provisional, &sends[1]);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    ck_assert(cluster_runs(cluster, 0) && !node_removal_is_known(&cluster_node(cluster, 0)->replication));

    sim_net_detach(cluster_net(cluster), 3);
    provisional = stranger_attach(cluster, 3, &handshake);
    set_isolated(false);
    beat.term = 100;
    ck_assert_int_eq(provisional->ops->send(provisional, &sends[0]), LOCKSTEP_EUNREACHABLE);
    sim_net_detach(cluster_net(cluster), 3);
    cluster_close(cluster);
}

TEST(only_a_member_confirms_a_name)
{
    begin(3, 3);
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(cluster, 1), &handshake);
    set_isolated(true);
    struct node *node = cluster_node(cluster, 0);
    struct storage_configuration forged = *node_configuration_latest(&node->replication);
    handshake.member_id = handshake.configuration_index = forged.index = 4711;
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), 0); /* a provisional peer that calls itself n2 */
    snprintf(forged.configuration.members[1].name, CONFIGURATION_NAME_BYTES_MAX, "n9");
    const raft_member senders[] = {handshake.member_id++, node_peer_at(&node->replication, 2)->id};
    snprintf(handshake.name, sizeof handshake.name, "n9");
    ck_assert_int_eq(greet(cluster, 0, &handshake, reason), LOCKSTEP_EDENIED);
    for (unsigned i = 0; i < 2; i++) {
        const struct transport_message message = {.peer = node_peer_of(&node->replication, senders[i]),
                                                  .member_id = senders[i]};
        node_peers_vouch(&node->replication, &message, &forged);
        ck_assert_int_eq(greet(cluster, 0, &handshake, reason), i == 0 ? LOCKSTEP_EDENIED : 0);
    }
    cluster_close(cluster);
}

TEST(a_node_that_is_being_added_cannot_end_the_leader_by_its_answer)
{
    begin(3, 3);
    struct node *node = cluster_node(cluster, leader_of(cluster));
    const struct transport_owner owner = node_transport_owner(node);
    const struct transport_known forged = {.boot = 4711,
                                           .from = node_peer_at(&node->replication, (leader_of(cluster) + 1) % 3)->id};
    unsigned peer = node_peer_take(&node->replication, NODE_PEER_JOINING, "n4", "n4:1", "3:2");
    ck_assert_int_eq(owner.self_known(owner.context, peer, &forged, reason), LOCKSTEP_EFOREIGN);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_runs(cluster, i));
    cluster_close(cluster);
}

TEST_LOOP(a_node_whose_file_lacks_the_new_leader_says_so_and_finds_back, 0, 2)
{
    begin(4, 3);
    cluster_kill(cluster, 2);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    hand_over("n4", 3);
    const raft_index added = status_of(cluster, 3).configuration_index;
    third_hears_only_fourth(true);
    restart(2);
    propose_some(cluster, 10);
    ck_assert(!cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert(warns(2, "rejects n4, which its log and file lack"));
    if (_i == 0) {
        third_hears_only_fourth(false); /* n1 and n2 confirm n4 */
        for (unsigned ms = 0; ms < 5000 && status_of(cluster, 2).configuration_index < added; ms++)
            cluster_run(cluster, CLUSTER_MS);
        ck_assert(!warns(2, "")); /* at once: the log has n4 now */
    } else {
        cluster_list(cluster, 4);
        restart(2);
    }
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    ck_assert(!warns(2, ""));
    cluster_close(cluster);
}

TEST_LOOP(a_name_that_came_back_leads_a_node_that_missed_it, 0, 3) /* 0: replaced; else: removed, and added again */
{
    begin(5, 5);
    if (_i == 0)
        cluster_kill(cluster, 3);
    else
        fourth_is_removed();
    cluster_wipe(cluster, 3);
    restart(3);
    cluster_kill(cluster, 2);
    ck_assert_int_eq(change(cluster, _i == 0 ? NODE_CHANGE_REPLACE : NODE_CHANGE_ADD, 3), 0);
    hand_over("n4", 3);
    third_hears_only_fourth(true);
    restart(2);
    propose_some(cluster, 10);
    if (_i > 0) {
        ck_assert(!cluster_run_until_level(cluster, 5 * SECOND));
        ck_assert(warns(2, "rejects n4, which its log shows as removed"));
    }
    if (_i == 1) {
        cluster_trust(cluster, 2, "n4");
        restart(2);
    }
    if (_i == 2) third_hears_only_fourth(false);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    cluster_close(cluster);
}

/* A member confirms n9, and then n9 sends a handshake. Returns the answer to that handshake. */
static int greet_after_vouch(unsigned member, const struct storage_configuration *forged)
{
    struct node *node = cluster_node(cluster, 0);
    struct transport_handshake handshake;
    node_transport_handshake(cluster_node(cluster, 1), &handshake);
    snprintf(handshake.name, sizeof handshake.name, "n9");
    handshake.member_id = handshake.configuration_index = 4711;
    if (forged != NULL)
        node_peers_vouch(
            &node->replication,
            &(struct transport_message){.peer = member, .member_id = node_peer_at(&node->replication, member)->id},
            forged);
    return greet(cluster, 0, &handshake, reason);
}

TEST(a_confirmation_counts_only_if_asked_for_and_only_until_a_member_leads)
{
    begin(3, 3);
    struct storage_configuration forged = *node_configuration_latest(&cluster_node(cluster, 0)->replication);
    forged.index = 4711;
    snprintf(forged.configuration.members[1].name, CONFIGURATION_NAME_BYTES_MAX, "n9");
    set_isolated(true);
    ck_assert_int_eq(greet_after_vouch(2, &forged), LOCKSTEP_EDENIED); /* this handshake opens the claim */
    struct storage_configuration other_incarnation = forged, other_cluster = forged;
    other_incarnation.configuration.incarnation = UINT32_MAX;
    other_cluster.configuration.cluster_id++;
    ck_assert_int_eq(greet_after_vouch(2, &other_incarnation), LOCKSTEP_EDENIED);
    ck_assert_int_eq(greet_after_vouch(2, &other_cluster), LOCKSTEP_EDENIED);
    ck_assert_int_eq(greet_after_vouch(2, &forged), 0);
    set_isolated(false);
    set_isolated(true);
    ck_assert_int_eq(greet_after_vouch(2, NULL), LOCKSTEP_EDENIED);
    cluster_close(cluster);
}

TEST(an_empty_node_joins_a_leader_that_a_node_of_its_file_names)
{
    begin(5, 3);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    hand_over("n4", 3);
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), i, 4, true);
    restart(4);
    int number = cluster_change_kind(cluster, 3, NODE_CHANGE_ADD, 4, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 5 * SECOND), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why_of(cluster, number), "add [node.n4] to that file"));
    restart(4);
    number = cluster_change_kind(cluster, 3, NODE_CHANGE_ADD, 4, 20 * SECOND);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) sim_net_partition(cluster_net(cluster), i, 4, false);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    cluster_close(cluster);
}
