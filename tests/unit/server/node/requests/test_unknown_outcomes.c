/* SPDX-License-Identifier: Apache-2.0 */
/* test_unknown_outcomes.c - M13: what a node finds out about a traced command whose leader is lost. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

static const struct transport_ops *real_ops;
static uint8_t held_type, held_bytes[1024];
static struct transport_send held;

static int send_or_hold(struct transport *transport, const struct transport_send *send)
{
    if (send->type != held_type || held.body != NULL) return real_ops->send(transport, send);
    memcpy(held_bytes, send->body, send->body_bytes);
    memcpy(held_bytes + send->body_bytes, send->more, send->more_bytes);
    held = (struct transport_send){
        .peer = send->peer, .type = send->type, .body = held_bytes, .body_bytes = send->body_bytes + send->more_bytes};
    return 0;
}

/* Keep the next message of this type from leaving node i. */
static void hold_next(unsigned i, uint8_t type)
{
    static struct transport_ops ops;
    struct transport *transport = cluster_node(cluster, i)->transport;
    real_ops = transport->ops;
    ops = *real_ops;
    ops.send = send_or_hold;
    transport->ops = &ops;
    held_type = type;
    held.body = NULL;
}

static uint32_t propose_traced(unsigned i)
{
    return cluster_propose_as(cluster, i, (struct node_command){.is_traced = true});
}

static void hand_over(unsigned from, unsigned to)
{
    ck_assert_int_eq(cluster_transfer(cluster, from, cluster_node(cluster, to)->identity.name), 0);
    run_until(cluster_transfer_result(cluster) == 0, 5 * SECOND);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
}

TEST_FIXTURE(begin, finish);

TEST(follower_answers_a_command_that_the_lost_leader_has_applied)
{
    hold_next(leader, MESSAGE_FORWARD_REPLY);
    const uint32_t command = propose_traced(follower), others = propose_traced(other);
    cluster_run(cluster, SECOND);
    cluster_kill(cluster, leader);
    ck_assert(outcome_of(command).state == PROPOSAL_APPLIED && outcome_of(others).state == PROPOSAL_APPLIED);
    ck_assert_uint_eq(
        status_of(cluster, follower).counters.traced_answered + status_of(cluster, other).counters.traced_answered, 1);
    cluster_check(cluster);
}

TEST(follower_proves_that_a_command_is_not_appended_and_no_later_term_takes_it)
{
    hold_next(follower, MESSAGE_FORWARD);
    const uint32_t command = propose_traced(follower);
    hand_over(leader, other);
    ck_assert_int_eq(outcome_of(command).error, LOCKSTEP_ENOTLEADER);
    hand_over(other, leader);
    ck_assert_int_eq(real_ops->send(cluster_node(cluster, follower)->transport, &held), 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(outcome_of(propose_to(0)).position, 2);
}

TEST(lost_connection_proves_nothing_while_the_term_lasts)
{
    hold_next(follower, MESSAGE_FORWARD);
    const uint32_t command = propose_traced(follower);
    node_forwards_hangup(&cluster_node(cluster, follower)->requests, held.peer);
    ck_assert_uint_eq(outcome_of(propose_to(0)).position, 2);
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(real_ops->send(cluster_node(cluster, follower)->transport, &held), 0);
    ck_assert_uint_eq(outcome_of(command).position, 3);
}

TEST_LOOP(former_leader_finds_out_about_its_own_commands, 0, 2)
{
    const bool is_replicated = _i == 1;
    cluster_machine_slow(cluster, leader, 100 * CLUSTER_MS);
    isolate(leader, !is_replicated);
    const uint32_t first = propose_traced(leader);
    cluster_run(cluster, 10 * CLUSTER_MS);
    const uint32_t second = propose_traced(leader);
    cluster_run(cluster, 10 * CLUSTER_MS);
    isolate(leader, true);
    cluster_pause(cluster, leader, true);
    run_until(status_of(cluster, follower).raft.role == RAFT_LEADER ||
                  status_of(cluster, other).raft.role == RAFT_LEADER,
              5 * SECOND);
    cluster_run(cluster, 100 * CLUSTER_MS);
    ck_assert_int_eq(outcome_of(cluster_propose(cluster, follower, true)).state, PROPOSAL_APPLIED);
    isolate(leader, false);
    cluster_pause(cluster, leader, false);
    ck_assert_int_eq(outcome_of(first).error, is_replicated ? 0 : LOCKSTEP_ENOTLEADER);
    ck_assert_int_eq(outcome_of(second).error, is_replicated ? 0 : LOCKSTEP_ENOTLEADER);
    ck_assert_uint_eq(status_of(cluster, leader).counters.traced_answered > 0, is_replicated);
    cluster_check(cluster);
}

TEST(outcome_stays_unknown_without_another_leader)
{
    cluster_pause(cluster, leader, true);
    const uint32_t command = propose_traced(follower);
    cluster_kill(cluster, leader);
    cluster_kill(cluster, other);
    ck_assert_int_eq(outcome_of(command).error, LOCKSTEP_EUNKNOWN);
}

TEST(outcome_stays_unknown_if_the_command_has_left_the_ring)
{
    hold_next(leader, MESSAGE_FORWARD_REPLY);
    const uint32_t command = propose_traced(follower);
    fill_log();
    ck_assert_int_eq(cluster_proposal(cluster, command)->state, PROPOSAL_WAITING);
    cluster_kill(cluster, leader);
    ck_assert_int_eq(outcome_of(command).error, LOCKSTEP_EUNKNOWN);
}

TEST(a_transfer_first_answers_the_appended_commands)
{
    cluster_machine_slow(cluster, leader, 30 * CLUSTER_MS);
    uint32_t commands[3];
    for (unsigned i = 0; i < 3; i++) {
        commands[i] = cluster_propose(cluster, leader, false);
        cluster_run(cluster, 2 * CLUSTER_MS);
    }

    hand_over(leader, other);

    for (unsigned i = 0; i < 3; i++) ck_assert_int_eq(outcome_of(commands[i]).state, PROPOSAL_APPLIED);
}
