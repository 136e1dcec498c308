/* SPDX-License-Identifier: Apache-2.0 */
/* leases.c - checks the promises that reads by lease rely on.
 * A13: a member that answered a round elects no other node, except in a transfer. The promise lasts for 0.9 election
 * timeouts from the start of the round (R5). */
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
static void note_answer(struct world *world, unsigned from, const struct raft_message *message)
{
    uint64_t round = message->as.ack.round;
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        const struct lease_rounds *rounds = &world->lease_rounds[i];
        if (rounds->leader != message->to || rounds->term != message->term) continue;
        if (round == 0 || round + SIM_LEASE_ROUNDS <= rounds->newest) continue;

        uint64_t until_ns = rounds->sent_ns[round % SIM_LEASE_ROUNDS] + world->plan.election_timeout_ns / 10 * 9;
        world->lease_promises[from] = (struct lease_promise){.leader = message->to, .until_ns = until_ns};
    }
}

static void elects(struct world *world, unsigned from, raft_member candidate)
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
    case RAFT_APPEND_ENTRIES_RESPONSE: note_answer(world, from, message); break;
    case RAFT_REQUEST_VOTE:
        if (message->as.vote.transfer)
            world->transfer_terms[message->term % SIM_TRANSFER_TERMS] = message->term;
        else
            elects(world, from, message->from);
        break;
    case RAFT_REQUEST_VOTE_RESPONSE:
        if (message->as.vote_response.granted && !is_transfer(world, message->as.vote_response.campaign_term))
            elects(world, from, message->to);
        break;
    default: break;
    }
}
