/* SPDX-License-Identifier: Apache-2.0 */
/* read.c - linearizable reads without a log entry (ReadIndex, thesis 6.4), and lease reads.
 * Thread: the core's. Owns: struct reads.
 *
 * A leader may have been deposed without knowing it, and would then serve stale data. So each read gets a numbered
 * "ticket", and "joins" the next round of heartbeats. Once a majority has answered that round, no other leader can have
 * committed anything before the read arrived. The ticket is then "ready", with the commit index at the round's start.
 * - A new leader's commit index may be old, so reads wait until an entry of its own term is committed (R5, T46).
 * - Rounds have unique, growing numbers, so an answer never confirms another round (T47).
 * - Every read is answered or, when leadership ends, fails (T46).
 *
 * Lease reads are an option (lease_ns). A node that hears a leader promises not to elect another node for the shortest
 * election timeout. So after a round that a majority has answered, the leader is the only leader for lease_ns from the
 * beginning of the round. Reads in that time need no further round. This is correct because
 *   - only voters count, with both majorities of a joint configuration, and they are counted when the read comes (T17);
 *   - the time counts from the beginning of the round, not from the answers, and the clock is read after the read came;
 *   - no two clocks drift apart by election_timeout_ns_min - lease_ns in that time. Clocks also count while a computer
 *     sleeps;
 *   - nothing shortens a promise. Hang-ups do not. A starting process makes the promise for a longest timeout, or
 *     longer if the process before used a longer timeout. A member does not campaign before the end of its election
 *     timeout, which is longer than the promise;
 *   - there was no transfer of leadership. The target of a transfer may campaign at any later time, and voters then
 *     ignore their promise (T16). So after sending TimeoutNow, a leader has no more leases in this term. */
#include <string.h>

#include "raft/internal.h"

/* The least time between two running rounds. With a shorter round trip, waiting is cheaper than another round. */
enum { ROUND_GAP_NS_MIN = 250000 };

/* Returns the newest round that a majority of the voters has answered. The leader counts as having answered all
 * rounds. */
static uint64_t confirmed_round(const struct raft *r)
{
    uint64_t rounds[RAFT_MEMBERS_MAX];
    for (uint32_t i = 0; i < r->configuration.count; i++)
        rounds[i] = r->configuration.members[i].id == r->options.self ? r->round : r->members[i].progress.round;
    return raft_quorum_reached(&r->configuration, rounds);
}

static bool lease_holds(const struct raft *r)
{
    if (r->options.lease_ns == 0 || !raft_lead_established(r)) return false;
    if (r->transfer.target != 0 || r->reads.lease_over) return false;

    /* The lease counts from the start of the round: every voter made its promise after that moment. */
    uint64_t round = confirmed_round(r);

    /* sent_ns holds only the last LEASE_ROUNDS rounds. An older round's slot has a later time, which would extend
     * the lease. */
    if (round == 0 || round + LEASE_ROUNDS <= r->round) return false;
    return r->now_ns < r->reads.sent_ns[round % LEASE_ROUNDS] + r->options.lease_ns;
}

/* ReadIndex (paper 8; thesis 6.4): queues a read, which waits until a majority has confirmed this leader. */
uint64_t raft_read_ask(struct raft *r)
{
    lk_assert(r->role == RAFT_LEADER);

    r->reads.newest++;

    /* A valid lease proves leadership right now, so it also answers all reads that are still waiting. */
    if (lease_holds(r)) {
        r->reads.ready = r->reads.joined = r->reads.newest;
        r->reads.ready_index = r->commit_index;
        r->reads.running_count = 0;
    }

    return r->reads.newest;
}

void raft_read_round_begin(struct raft *r)
{
    r->round++;
    r->reads.sent_ns[r->round % LEASE_ROUNDS] = r->now_ns;
}

static bool reads_may_join(const struct raft *r)
{
    return r->reads.newest > r->reads.joined && r->reads.running_count < READ_ROUNDS_MAX && raft_lead_established(r);
}

/* Spreads the running rounds evenly over a round trip. Otherwise a burst of reads would use up all rounds, and the
 * next read would wait a full round trip before its own round could start. */
uint64_t raft_read_round_due_ns(const struct raft *r)
{
    if (!reads_may_join(r)) return UINT64_MAX;
    if (r->reads.running_count == 0) return r->now_ns;

    const uint64_t gap_ns = r->reads.round_trip_ns / READ_ROUNDS_MAX;
    const uint64_t previous_round_ns = r->reads.sent_ns[r->round % LEASE_ROUNDS];
    return previous_round_ns + (gap_ns > ROUND_GAP_NS_MIN ? gap_ns : ROUND_GAP_NS_MIN);
}

/* Round r->round is being sent, and the waiting reads join it. */
void raft_read_round_sent(struct raft *r)
{
    if (!reads_may_join(r)) return;

    /* The read index is the commit index now, which covers every write that completed before these reads arrived. */
    r->reads.running[r->reads.running_count++] =
        (struct read_round){.number = r->round, .last_ticket = r->reads.newest, .index = r->commit_index};
    r->reads.joined = r->reads.newest;
}

/* Marks the reads of all confirmed rounds as ready. An answer confirms its own round and the earlier rounds, but no
 * read that arrived after its round began (R5). */
void raft_read_confirm(struct raft *r)
{
    struct reads *reads = &r->reads;
    while (reads->running_count > 0 && reads->running[0].number <= confirmed_round(r)) {
        reads->ready = reads->running[0].last_ticket;
        reads->ready_index = reads->running[0].index;
        reads->round_trip_ns = r->now_ns - reads->sent_ns[reads->running[0].number % LEASE_ROUNDS];

        reads->running_count--;
        memmove(reads->running, reads->running + 1, reads->running_count * sizeof *reads->running);
    }
}

void raft_read_fail_all(struct raft *r)
{
    r->reads.failed = r->reads.joined = r->reads.newest;
    r->reads.running_count = 0;
}
