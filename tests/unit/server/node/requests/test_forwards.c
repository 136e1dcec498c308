/* SPDX-License-Identifier: Apache-2.0 */
/* test_forwards.c - the answers to forwarded requests, also while the leader's transport is full. */
#include "server/node/layers.h"
#include "tests/unit/server/node/machines.h"

static const struct transport_ops *real_ops;
static bool is_full;
static uint64_t first_id;

/* While is_full, the first answer does not fit, but later ones would. An answer with the id 0 only fills the backlog. */
static int send_unless_full(struct transport *transport, const struct transport_send *send)
{
    if (send->type != MESSAGE_FORWARD_REPLY) return real_ops->send(transport, send);
    const uint64_t id = *(const uint64_t *)send->body;
    if (first_id == UINT64_MAX) first_id = id;
    return is_full && id == first_id ? LOCKSTEP_EFULL : id == 0 ? 0 : real_ops->send(transport, send);
}

static void begin_full(void)
{
    static struct transport_ops ops;
    begin();
    struct transport *transport = cluster_node(cluster, leader)->transport;
    real_ops = transport->ops;
    ops = *real_ops;
    ops.send = send_unless_full;
    transport->ops = &ops;
    is_full = true;
    first_id = UINT64_MAX;
}

TEST_FIXTURE(NULL, finish);

TEST(answers_wait_for_space_and_keep_their_order)
{
    begin_full();
    uint32_t first = cluster_propose(cluster, follower, true), second = cluster_propose(cluster, follower, true);
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(cluster_proposal(cluster, second)->state, PROPOSAL_WAITING);
    is_full = false;
    cluster_run(cluster, 10 * CLUSTER_MS);
    ck_assert_int_eq(cluster_proposal(cluster, first)->state, PROPOSAL_APPLIED);
    ck_assert_int_eq(cluster_proposal(cluster, second)->state, PROPOSAL_APPLIED);
}

TEST_LOOP(beyond_the_backlog_a_command_is_still_known_to_be_applied, 0, 2)
{
    static const uint8_t body[1 << 20];
    begin_full();
    struct node *node = cluster_node(cluster, leader);
    const unsigned peer = node_peer_of(&node->replication, cluster_node(cluster, follower)->identity.member_id);
    for (unsigned i = 0; i < 30000; i++)
        node_forward_answer(&node->requests, (uint8_t)peer, 0, true,
                            &(struct reply){.body = body, .body_bytes = i < 70 ? sizeof body : 0});
    uint32_t command = cluster_propose(cluster, follower, true),
             query = cluster_query(cluster, follower, NODE_LINEARIZABLE, true);
    cluster_run(cluster, SECOND);
    if (_i == 1) return; /* the node is closed with its backlog */
    is_full = false;
    ck_assert_int_eq(outcome_of(command).error, LOCKSTEP_EREPLIED);
    ck_assert_uint_eq(outcome_of(command).position, 2);
    ck_assert_int_eq(answer_of(query), LOCKSTEP_EFULL);
}

TEST(slow_requests_are_kept_for_as_long_as_their_callers_wait)
{
    begin_full();
    uint32_t command = cluster_propose_as(cluster, follower, (struct node_command){.timeout_ns = 20 * SECOND});
    uint32_t query = cluster_query_with(cluster, follower, &(struct node_query){.timeout_ns = 20 * SECOND}, true);

    cluster_run(cluster, 18 * SECOND);
    is_full = false;

    ck_assert_int_eq(outcome_of(command).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(answer_of(query), 0);
}

TEST(a_request_that_may_be_lost_with_a_replaced_connection_is_given_up_soon)
{
    begin_full();
    struct node *node = cluster_node(cluster, follower);
    uint32_t command = cluster_propose(cluster, follower, true);

    node_transport_owner(node).connected(node, node_leader(node));
    cluster_run(cluster, SECOND);

    ck_assert_int_eq(cluster_proposal(cluster, command)->error, LOCKSTEP_EUNKNOWN);
}

TEST(forwarded_answer_has_the_leaders_cost)
{
    begin_with((struct cluster_options){.command_ns = 40 * CLUSTER_MS});

    const struct cluster_proposal command = outcome_of(cluster_propose(cluster, follower, true));
    ck_assert_int_eq(command.state, PROPOSAL_APPLIED);
    ck_assert(command.has_cost);
    ck_assert_uint_eq(command.cost_ms, 40);

    /* The follower's own state machine measures the command, too. */
    uint64_t cost_ns;
    cluster_run(cluster, SECOND);
    ck_assert(node_command_cost(cluster_node(cluster, follower), command.position, &cost_ns));
    ck_assert_uint_eq(cost_ns, 40 * CLUSTER_MS);
    ck_assert(!node_command_cost(cluster_node(cluster, follower), command.position + 1, &cost_ns));
    ck_assert_uint_eq(cost_ns, 40 * CLUSTER_MS);
}
