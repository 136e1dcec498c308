/* SPDX-License-Identifier: Apache-2.0 */
/* transfer.c - handing leadership to another voter (thesis 3.10).
 * Thread: the core's. Owns: struct transfer.
 *
 *   none -> waiting: proposals are rejected [raft_transfer_start]
 *   waiting -> asked: the target has stored our whole log; TimeoutNow leaves [raft_transfer_acked]
 *   waiting, asked -> none: a higher term began (done = 1), or the deadline passed or leadership ended (done = -1)
 *                     [raft_transfer_end]
 *
 * A leader also starts a transfer automatically:
 *   - when this node is no voter in the committed configuration, or has to decline leadership. If nobody takes over,
 *     the leader steps down anyway (T35).
 *   - when a voter with a higher priority is caught up and was not silent for STABLE_TIMEOUTS election timeouts. After
 *     each attempt in a term the leader waits longer, so that failing attempts cost little.
 *
 * - A leader hands over only after an entry of its own term is committed.
 * - The leader accepts no proposals during a transfer, so that the target can catch up (T15).
 * - The transfer ends after an election timeout and a few commit latencies, so a dead target blocks nothing (T16).
 * - TimeoutNow waits while the caller answers the commands that were appended, because their outcomes would become
 *   unknown. It waits for one timeout at most, since a stalled state machine may be the reason for the transfer.
 * - The target campaigns without a pre-vote. The vote requests say so, and voters then ignore their promise to the
 *   leader. */
#include "raft/internal.h"

enum {
    STABLE_TIMEOUTS = 10,         /* election timeouts before the first handover, and between the first two attempts */
    HANDOVER_TIMEOUTS_MAX = 1000, /* about the longest pause between two attempts, in election timeouts */
};

static bool is_other_voter(const struct raft *r, uint32_t i)
{
    return raft_role_votes(r->configuration.members[i].role, RAFT_NEW) &&
           r->configuration.members[i].id != r->options.self;
}

static bool has_other_voter(const struct raft *r)
{
    for (uint32_t i = 0; i < r->configuration.count; i++)
        if (is_other_voter(r, i)) return true;
    return false;
}

/* Whether this leader may choose the member for an automatic transfer. */
static bool is_eligible(const struct raft *r, uint32_t i)
{
    for (uint32_t k = 0; k < RAFT_MEMBERS_MAX; k++)
        if (r->avoided[k] == r->configuration.members[i].id) return false;

    return is_other_voter(r, i) && !raft_lead_is_silent(r, &r->members[i].progress);
}

/* Returns the position of the most caught-up voter that is eligible, or configuration.count if there is none. Among
 * equals, the highest priority wins. */
static uint32_t best_target(const struct raft *r)
{
    uint32_t best = r->configuration.count;
    for (uint32_t i = 0; i < r->configuration.count; i++) {
        if (!is_eligible(r, i)) continue;
        if (best == r->configuration.count) {
            best = i;
            continue;
        }

        raft_index match = r->members[i].progress.match_index;
        raft_index best_match = r->members[best].progress.match_index;
        bool has_higher_priority = r->configuration.members[i].priority > r->configuration.members[best].priority;
        if (match > best_match || (match == best_match && has_higher_priority)) best = i;
    }

    return best;
}

/* Returns the position of the voter with the highest priority above ours that is caught up and was not silent for
 * STABLE_TIMEOUTS election timeouts, or configuration.count if there is none. */
static uint32_t preferred_target(const struct raft *r)
{
    uint32_t best = raft_configuration_find(&r->configuration, r->options.self);
    for (uint32_t i = 0; i < r->configuration.count && best < r->configuration.count; i++) {
        if (!is_eligible(r, i) || !raft_lead_is_caught_up(r, i)) continue;

        /* A voter that keeps restarting must not take over leadership each time it returns. */
        uint64_t active_ns = r->now_ns - r->members[i].progress.active_since_ns;
        if (active_ns < STABLE_TIMEOUTS * r->options.election_timeout_ns_min) continue;

        if (r->configuration.members[i].priority > r->configuration.members[best].priority) best = i;
    }

    bool found = best < r->configuration.count && r->configuration.members[best].id != r->options.self;
    return found ? best : r->configuration.count;
}

/* Returns how long a transfer may take. The target must store the rest of the log and then its own vote. Each takes
 * about as long as a commit, or twice as long behind another write. A leader that gave up too early would append new
 * entries, and the campaigning target's log would then be outdated (R13). */
static uint64_t transfer_timeout_ns(const struct raft *r)
{
    enum { COMMITS_PER_TRANSFER = 4 };
    uint64_t work_ns = COMMITS_PER_TRANSFER * r->commit_timing.latency_ns;

    return raft_timeout_limit(r, r->options.election_timeout_ns_min + work_ns);
}

/* Starts a transfer to `target`, or to the best eligible voter if target is 0. EUNAVAILABLE means that a later
 * attempt may succeed, and ENOTFOUND that there is no such voter. */
int raft_transfer_start(struct raft *r, raft_member target)
{
    if (r->role != RAFT_LEADER) return LOCKSTEP_ENOTLEADER;
    if (r->transfer.target != 0 || !raft_lead_established(r)) return LOCKSTEP_EUNAVAILABLE;

    uint32_t i = target != 0 ? raft_configuration_find(&r->configuration, target) : best_target(r);
    if (i == r->configuration.count) {
        bool may_succeed_later = target == 0 && has_other_voter(r);
        return may_succeed_later ? LOCKSTEP_EUNAVAILABLE : LOCKSTEP_ENOTFOUND;
    }
    if (!is_other_voter(r, i)) return LOCKSTEP_ENOTFOUND;
    if (raft_lead_is_silent(r, &r->members[i].progress)) return LOCKSTEP_EUNAVAILABLE;

    r->transfer = (struct transfer){
        .target = r->configuration.members[i].id,
        .deadline_ns = r->now_ns + transfer_timeout_ns(r),
        .done = r->transfer.done,
    };

    /* If the target lacks entries, send them again now. No new proposal will follow to reveal a lost AppendEntries. */
    raft_transfer_acked(r);
    if (!r->transfer.asked) raft_progress_resend(&r->members[i].progress);
    return 0;
}

/* Schedules TimeoutNow if the target of the transfer has stored our whole log. */
void raft_transfer_acked(struct raft *r)
{
    if (r->transfer.target == 0 || r->transfer.asked) return;

    /* With a shorter log than ours, the target could lose the election. */
    uint32_t i = raft_configuration_find(&r->configuration, r->transfer.target);
    if (r->members[i].progress.match_index < r->log.last_index) return;

    /* Voters ignore their promise to us when the target campaigns. TimeoutNow may be delayed for any length of time,
     * so leases stay off for the rest of the term, even if the transfer fails (T16). */
    r->transfer.asked = r->transfer.ask_due = true;
    r->reads.lease_over = true;
}

/* Holds TimeoutNow back while the caller is "draining", that is, answering the commands that it has appended. Each
 * transfer drains at most once, so the caller cannot prolong the transfer indefinitely. */
void raft_transfer_drain(struct raft *r, bool is_draining)
{
    struct transfer *transfer = &r->transfer;
    if (transfer->target == 0 || transfer->has_drained || transfer->is_draining == is_draining) return;

    transfer->is_draining = is_draining;
    transfer->has_drained = !is_draining;

    /* The time for which TimeoutNow was held back does not count against the target. */
    if (transfer->has_drained && transfer->ask_due) transfer->deadline_ns = r->now_ns + transfer_timeout_ns(r);
}

void raft_transfer_lead_start(struct raft *r)
{
    r->handover.wait_ns = STABLE_TIMEOUTS * r->options.election_timeout_ns_min;
    r->handover.due_ns = r->now_ns + r->handover.wait_ns;
}

/* Whether this leader must give up leadership, because it declines to lead or is no longer a voter. */
bool raft_transfer_is_retired(const struct raft *r)
{
    if (r->role != RAFT_LEADER) return false;
    return r->declines_leadership ||
           (raft_membership_is_committed(r) && !raft_configuration_is_voter(&r->configuration, r->options.self));
}

static void transfer_to_preferred(struct raft *r)
{
    uint32_t i = preferred_target(r);
    if (i == r->configuration.count || raft_transfer_start(r, r->configuration.members[i].id) != 0) return;

    /* Each attempt blocks proposals, so back off in case this one fails. */
    r->handover.due_ns = r->now_ns + r->handover.wait_ns;
    if (r->handover.wait_ns < HANDOVER_TIMEOUTS_MAX * r->options.election_timeout_ns_min) r->handover.wait_ns *= 2;
}

/* Ends a transfer that has timed out, and starts the automatic transfers. */
void raft_transfer_time(struct raft *r)
{
    /* Stop waiting for the caller's answers: a stalled state machine may be the reason for the transfer. */
    if (r->transfer.is_draining && r->now_ns >= r->transfer.deadline_ns) raft_transfer_drain(r, false);

    bool timed_out = r->transfer.target != 0 && r->now_ns >= r->transfer.deadline_ns;
    if (timed_out) raft_transfer_end(r, -1);
    if (r->transfer.target != 0) return;

    if (raft_transfer_is_retired(r)) {
        /* A retired leader gets one attempt, and then steps down without a successor (T35). */
        if (timed_out || raft_transfer_start(r, 0) != 0) raft_become_follower(r, r->hard_state.term, 0);
    } else if (r->now_ns >= r->handover.due_ns && raft_membership_is_committed(r) &&
               !raft_configuration_is_joint(&r->configuration)) {
        transfer_to_preferred(r);
    }
}

void raft_transfer_end(struct raft *r, int done)
{
    if (r->transfer.target == 0) return;
    r->transfer = (struct transfer){.done = done};
}

/* Handles TimeoutNow (thesis 3.10). Only our leader may ask this node to campaign, and only voters campaign (T11). */
void raft_handle_timeout_now(struct raft *r, const struct raft_message *m)
{
    if (r->role != RAFT_FOLLOWER || m->term != r->hard_state.term || m->from != r->leader) return;
    if (raft_may_campaign(r)) raft_campaign(r, true);
}

void raft_transfer_take(struct raft *r, struct raft_effects *fx)
{
    if (r->transfer.ask_due && !r->transfer.is_draining) {
        struct raft_message m = raft_message_to(r, r->transfer.target, RAFT_TIMEOUT_NOW);
        raft_emit(fx, &m);
        r->transfer.ask_due = false;
    }
}
