/* SPDX-License-Identifier: Apache-2.0 */
/* ticks.c - the leader appends a "tick" when the state machine's timers are due (M9).
 *
 * Replicas must fire a timer at the same place in the log, so they cannot use their own clocks. Instead, the state
 * machine publishes the log time of its next timer, and the leader proposes a tick at that time. A tick is a command
 * with a position, so a tick that crashes the state machine can be skipped like any other command (X5).
 *
 * Nothing here is stored: a new leader asks its own state machine, and a needless tick does no harm. */
#include "server/node/requests/requests.h"

#define TICKS_GAP_NS       NODE_MS /* between two ticks, so that timers that are close together share an entry */
#define TICKS_REPEAT_NS    (1000 * NODE_MS) /* for a machine whose due time has not moved past the last tick */
#define TICKS_PAUSE_NS_MIN (1000 * NODE_MS) /* after a skipped tick, because each skip holds up all clients */
#define TICKS_PAUSE_NS_MAX (64000 * NODE_MS)
#define TICKS_FORGET_NS    (600000 * NODE_MS) /* the pause doubles if the previous skip is younger than this */

struct node_ticks {
    bool is_open;                  /* a tick waits for its outcome */
    uint64_t proposed_ns;          /* the log time at which the last tick was proposed */
    raft_term skipped_term;        /* the last tick was skipped, in this term; 0 = it was not */
    uint64_t skipped_ns, pause_ns; /* of the last skipped tick */
    uint64_t resume_ns;            /* no tick is proposed before then */
};

/* How long until the next tick; UINT64_MAX = no tick is wanted. */
static uint64_t ticks_wait_ns(const struct requests *requests)
{
    const struct node_ticks *t = requests->ticks;
    uint64_t due_ns = node_machine_status(&requests->apply)->tick_due_ns;
    if (due_ns > INT64_MAX || t->is_open) return UINT64_MAX;
    if (!raft_is_leader(requests->raft) || requests->options.is_read_only) return UINT64_MAX;
    if (node_machine_is_starting(&requests->apply)) return UINT64_MAX; /* a replay shows outdated timers */

    /* If the last tick has not moved the due time, repeat slowly instead of flooding the log. */
    if (due_ns <= t->proposed_ns) due_ns = t->proposed_ns + TICKS_REPEAT_NS;

    uint64_t log_ns = node_proposals_log_ns(requests);
    if (due_ns > log_ns) return due_ns - log_ns;
    return t->resume_ns > requests->now_ns ? t->resume_ns - requests->now_ns : 0;
}

static bool ticks_follow_skip(const struct requests *requests)
{
    return requests->ticks->skipped_term != 0 && requests->ticks->skipped_term == raft_current_term(requests->raft);
}

void node_ticks_step(struct requests *requests)
{
    struct node_ticks *t = requests->ticks;

    /* The next term's log time may be lower, and so is log time that was rewound. */
    if (!raft_is_leader(requests->raft) || t->proposed_ns > node_proposals_log_ns(requests)) t->proposed_ns = 0;
    if (ticks_wait_ns(requests) != 0) return;

    struct node_command tick = {.kind = ticks_follow_skip(requests) ? COMMAND_TICK_AFTER_SKIP : COMMAND_TICK,
                                .waits = true};
    if (node_propose_from(requests, &tick, NODE_ORIGIN_TICKS, 0) != 0) return;

    t->is_open = true;
    t->proposed_ns = node_proposals_log_ns(requests);
    t->resume_ns = requests->now_ns + TICKS_GAP_NS;
    node_wake(requests, NODE_LOOP);
}

void node_ticks_answer(struct requests *requests, const struct reply *outcome)
{
    struct node_ticks *t = requests->ticks;
    lk_assert(t->is_open);

    t->is_open = false;
    t->skipped_term = outcome->error == LOCKSTEP_ESKIPPED ? raft_current_term(requests->raft) : 0;
    if (t->skipped_term == 0) return;

    /* The next tick will probably fail too, and each skip stalls all clients. So back off exponentially. */
    if (t->pause_ns == 0 || requests->now_ns - t->skipped_ns > TICKS_FORGET_NS)
        t->pause_ns = TICKS_PAUSE_NS_MIN;
    else if (t->pause_ns < TICKS_PAUSE_NS_MAX)
        t->pause_ns *= 2;
    t->skipped_ns = requests->now_ns;
    t->resume_ns = requests->now_ns + t->pause_ns;
}

/* Ends the back-off when a new version takes over. A tick that is in flight still gets its outcome, so is_open
 * stays. */
void node_ticks_forget_skips(struct requests *requests)
{
    *requests->ticks = (struct node_ticks){.is_open = requests->ticks->is_open};
}

/* A tick that is still due here was rejected in this iteration, and so would be one that only waits for stopped log
 * time. Neither needs a deadline: the event that makes space for the tick starts the next iteration. */
static uint64_t ticks_deadline_ns(const struct requests *requests)
{
    uint64_t wait_ns = ticks_wait_ns(requests);
    if (wait_ns == 0 || wait_ns == UINT64_MAX) return UINT64_MAX;
    if (node_proposals_log_at_ns(requests) + wait_ns < requests->now_ns) return UINT64_MAX;
    return requests->now_ns + (wait_ns > TICKS_GAP_NS ? wait_ns : TICKS_GAP_NS);
}

static void ticks_status(const struct requests *requests, struct node_status *ret)
{
    if (ticks_follow_skip(requests) && requests->now_ns < requests->ticks->resume_ns)
        node_warn_advising(
            ret, PROBLEM_MACHINE_DEGRADED, "see `lockstep machine skip --list`, and upgrade to a fixed state machine",
            "a timer or a waiting message has broken the state machine, so all of them wait for up to a minute");
}

const struct requests_module node_ticks_module = {NODE_STATE(ticks), .deadline_ns = ticks_deadline_ns,
                                                  .status = ticks_status};
