/* SPDX-License-Identifier: Apache-2.0 */
/* leases.c - checks the promises that reads by lease rely on.
 * A13: a member that answered a round elects no other node, except in a transfer. The promise lasts for 0.9 election
 * timeouts from the start of the round (R5).
 *
 * A leader with a lease answers reads without asking its followers, because a majority has promised to elect no one
 * else for a while. A broken promise causes a stale read only if a new leader also commits within that short window,
 * which a random run rarely achieves. Checking each vote against the promise finds the bug directly. */
#include "kit/sim/world.h"

/* Record when a round was first sent. The leader's lease counts from that moment. */
static void leases_note_round(struct world *world, unsigned from, const struct raft_message *message, uint64_t round)
{
    struct lease_rounds *rounds = &world->lease_rounds[from];
    if (rounds->leader != message->from || rounds->term != message->term)
        *rounds = (struct lease_rounds){.leader = message->from, .term = message->term};

    if (round <= rounds->newest) return;
    rounds->newest = round;
    rounds->sent_ns[round % SIM_LEASE_ROUNDS] = world->now_ns;
}

/* An acknowledgement renews the voter's promise. */
static void leases_record_ack(struct world *world, unsigned from, const struct raft_message *message)
{
    uint64_t round = message->as.ack.round;
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        const struct lease_rounds *rounds = &world->lease_rounds[i];
        if (rounds->leader != message->to || rounds->term != message->term) continue;

        /* Ignore an acknowledgement whose round is so old that its slot in sent_ns has been reused. */
        if (round == 0 || round + SIM_LEASE_ROUNDS <= rounds->newest) continue;

        uint64_t until_ns = rounds->sent_ns[round % SIM_LEASE_ROUNDS] + world->plan.election_timeout_ns / 10 * 9;
        world->lease_promises[from] = (struct lease_promise){.leader = message->to, .until_ns = until_ns};
    }
}

/* Node `from` votes for a candidate, possibly itself. Fail if the node's promise to another leader is still running. */
static void leases_check_vote(struct world *world, unsigned from, raft_member candidate)
{
    const struct lease_promise *promise = &world->lease_promises[from];
    if (world->now_ns < promise->until_ns && candidate != promise->leader)
        world_violated(world, "A13: n%u elects another leader %llu us too early: reads by lease may be old", from + 1,
                       (unsigned long long)((promise->until_ns - world->now_ns) / SIM_US));
}

/* Whether a leader asked for the election of this term. A vote that waits for a slow disk may leave after the next
 * transfer has begun. */
static bool is_transfer(const struct world *world, raft_term term)
{
    return world->transfer_terms[term % SIM_TRANSFER_TERMS] == term;
}

void leases_said(struct world *world, unsigned from, const struct raft_message *message)
{
    if (!world->plan.lease_reads || world->plan.seeks_stale_read) return;

    switch (message->type) {
    case RAFT_APPEND_ENTRIES: leases_note_round(world, from, message, message->as.append.round); break;
    case RAFT_HEARTBEAT: leases_note_round(world, from, message, message->as.heartbeat.round); break;
    case RAFT_APPEND_ENTRIES_RESPONSE: leases_record_ack(world, from, message); break;
    case RAFT_REQUEST_VOTE:
        if (message->as.vote.transfer)
            world->transfer_terms[message->term % SIM_TRANSFER_TERMS] = message->term;
        else
            leases_check_vote(world, from, message->from);
        break;
    case RAFT_REQUEST_VOTE_RESPONSE:
        if (message->as.vote_response.granted && !is_transfer(world, message->as.vote_response.campaign_term))
            leases_check_vote(world, from, message->to);
        break;
    default: break;
    }
}
