/* SPDX-License-Identifier: Apache-2.0 */
/* receive.c - takes the messages of peers from the transport, checks that the sender may send them, and hands each to
 * its layer. Thread: loop. */
#include "server/node/layers.h"

enum { NODE_MESSAGES_PER_ITERATION_MAX = 256 };

static void receive_from_peer(struct node *node, const struct transport_message *message)
{
    switch (message->type) {
    case MESSAGE_RAFT:
        if (node_raft_message(&node->replication, message)) node_install_announced(&node->apply, &message->raft);
        break;
    case MESSAGE_BOOTSTRAP: node_bootstrap_message(&node->membership, message); break;
    case MESSAGE_FORWARD: node_forward_request_message(&node->requests, message); break;
    case MESSAGE_FORWARD_REPLY: node_forward_reply_message(&node->requests, message); break;
    case MESSAGE_FETCH: node_donor_request_message(&node->replication, message); break;
    case MESSAGE_FETCH_REPLY: node_fetch_reply_message(&node->replication, message); break;
    case MESSAGE_REPORT: node_report_message(&node->health, message); break;
    case MESSAGE_FAULT:
    case MESSAGE_REHEARSAL_FAULT: node_profile_fault_message(&node->health, message); break;
    default: lk_assert(false); /* receive_dispatch() has rejected unknown types */
    }
}

/* A peer's connection has ended. If the peer was the leader, the core soon asks the other members about an election.
 * Raft repeats any other message that was lost. */
static void receive_hangup(struct node *node, const struct transport_message *message)
{
    if (message->member_id == node->leader) node_leader_hangup(&node->replication);
    node_step(&node->replication, (struct raft_event){.type = RAFT_EVENT_HANGUP, .as.hangup.from = message->member_id});
    node_forwards_hangup(&node->requests, message->peer);
}

/* On a thin link, heartbeats and acks wait behind a large forwarded request or its reply, so these count as contact.
 * Both only travel between a follower and its leader, and therefore end soon after the leadership does. A snapshot
 * does not count: any member may send one, and a deposed leader must not prevent an election meanwhile. */
static void receive_partial(struct node *node, const struct transport_message *message)
{
    if (!node_is_operational(node)) return;

    uint8_t expected = raft_is_leader(node->raft) ? MESSAGE_FORWARD : MESSAGE_FORWARD_REPLY;
    if (message->type != expected) return;

    node->traffic_ns[message->peer] = node->now_ns;
    struct raft_event contact = {.type = RAFT_EVENT_CONTACT,
                                 .as.contact = {.from = message->member_id, .term = raft_current_term(node->raft)}};
    node_step(&node->replication, contact);
}

/* Who may send each message that the transport delivers. The transport itself handles the two handshakes. */
static const struct message_rule {
    bool is_known;         /* receive_from_peer() has a case for the type */
    bool while_starting;   /* also handled by a node that is not operational; other messages are dropped then */
    bool from_outsider;    /* the sender need not have proven that it belongs to the cluster (I1) */
    bool from_provisional; /* also accepted from a leader that our log does not list as a member yet (I4) */
} rules[] = {
    [MESSAGE_RAFT] = {.is_known = true, .from_provisional = true},
    [MESSAGE_BOOTSTRAP] = {.is_known = true, .while_starting = true, .from_outsider = true},
    [MESSAGE_FORWARD] = {.is_known = true},
    [MESSAGE_FORWARD_REPLY] = {.is_known = true, .from_provisional = true},
    [MESSAGE_FETCH] = {.is_known = true},
    [MESSAGE_FETCH_REPLY] = {.is_known = true, .while_starting = true, .from_provisional = true},
    [MESSAGE_REPORT] = {.is_known = true, .while_starting = true},
    [MESSAGE_FAULT] = {.is_known = true},
    [MESSAGE_REHEARSAL_FAULT] = {.is_known = true},
};
static_assert(sizeof rules / sizeof rules[0] == MESSAGE_TYPES, "every type of message needs a row");

/* Deliver a message if `rules` allows it from this sender. A partial message, which is still arriving, can count as
 * a sign of life. */
static void receive_dispatch(struct node *node, const struct transport_message *message)
{
    if (message->type == MESSAGE_HANGUP) {
        if (node_is_operational(node)) receive_hangup(node, message);
        return;
    }

    node_member_heard(&node->requests, message->peer);
    const struct message_rule *rule = &rules[message->type < MESSAGE_TYPES ? message->type : MESSAGE_UNKNOWN];

    bool may_speak = rule->from_outsider || node_peer_is_proven(&node->replication, message->peer);
    const struct node_peer *peer = node_peer_at(&node->replication, message->peer);
    bool is_member = peer->kind == NODE_PEER_MEMBER && peer->id == message->member_id;

    /* On a slow link, reports queue behind bulk data. That data also proves that the member is alive. */
    if (is_member && may_speak && (message->type == MESSAGE_RAFT || message->type == MESSAGE_FETCH_REPLY))
        node->traffic_ns[message->peer] = node->now_ns;

    if (message->partial && message->type != MESSAGE_RAFT) {
        if (is_member && may_speak) receive_partial(node, message);
        return;
    }

    if (!rule->is_known || !may_speak) {
        node->counters.frames_refused++;
        return;
    }

    bool is_allowed = is_member || rule->from_outsider ||
                      (rule->from_provisional && node_peer_may_lead(&node->replication, message->peer));
    if (is_allowed) {
        if (rule->while_starting || node_is_operational(node)) receive_from_peer(node, message);
    } else if (message->type == MESSAGE_FORWARD || message->type == MESSAGE_FETCH) {
        /* Other types are dropped silently: a member that we do not know yet sends them in good faith. */
        node_peer_request_refused(&node->replication, message->peer);
    }
}

void node_messages_receive(struct node *node)
{
    struct transport_message message;
    const struct transport_ops *ops = node->transport->ops;

    for (int i = 0; i < NODE_MESSAGES_PER_ITERATION_MAX; i++) {
        /* A step may need a persist. Without space for one, messages wait in the transport. */
        if (node_is_operational(node) && raft_persist_capacity(node->raft) < NODE_PERSIST_CAPACITY_TO_READ) return;
        if (!ops->next(node->transport, &message)) return;

        /* Read the clock again: shared memory may deliver a message that was sent after the iteration began. A lease
         * promise counted from the older time would expire too early (R5). */
        node->now_ns = node_clock_ns(node);
        receive_dispatch(node, &message);
        ops->consume(node->transport);
        if (node->failed != 0) return;
    }

    node_wake(node, NODE_LOOP); /* more messages are waiting for the next iteration */
}
