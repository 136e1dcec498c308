/* SPDX-License-Identifier: Apache-2.0 */
/* ticks.c - the leader appends a "tick" when the state machine's timers are due, or when a query or an
 * upgrade needs a recent time (M14, U17).
 *
 * Replicas must fire a timer at the same place in the log, so they cannot use their own clocks. Instead, the state
 * machine publishes the log time of its next timer, and the leader proposes a tick at that time. A tick is a command
 * with a position, so a tick that crashes the state machine can be skipped like any other command (X5).
 *
 * A query sees the time of the newest command, which is old in an idle cluster. A tick advances that time through the
 * log, so no later call can see an earlier time, whichever node leads and whatever its clock shows.
 *
 * Nothing here is stored: a new leader asks its own state machine, and a needless tick does no harm. */
#include <sys/param.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/requests/requests.h"

#define TICKS_GAP_NS       NODE_MS /* between two ticks, so that timers that are close together share an entry */
#define TICKS_REPEAT_NS    (1000 * NODE_MS) /* for a machine whose due time has not moved past the last tick */
#define TICKS_PAUSE_NS_MIN (1000 * NODE_MS) /* after a skipped tick, because each skip holds up all clients */
#define TICKS_PAUSE_NS_MAX (64000 * NODE_MS)
#define TICKS_FORGET_NS    (600000 * NODE_MS) /* the pause doubles if the previous skip is younger than this */

/* A query asks for a tick at the first age of its time, and waits for one at the second.
 * Frequent queries never wait. */
#define TICKS_REFRESH_NS (500 * NODE_MS)
#define TICKS_STALE_NS   (900 * NODE_MS)
#define TICKS_HOLD_NS    (1000 * NODE_MS) /* the longest wait for that tick, beyond the usual duration of a commit */

/* Timers yield to a voter whose apply lag is between these limits. Beyond the second, it is not ready, and its clients
 * use another node. A rest lasts at most so many times as long as the previous tick. */
static constexpr uint64_t TICKS_LAG_NS_MIN = 100 * NODE_MS;
static constexpr uint64_t TICKS_LAG_NS_MAX = 5000 * NODE_MS;
static constexpr uint64_t TICKS_REST_FACTOR = 3;

struct node_ticks {
    bool is_open;                  /* a tick waits for its outcome */
    uint64_t proposed_ns;          /* the log time at which the last tick was proposed */
    raft_term skipped_term;        /* the last tick was skipped, in this term; 0 = it was not */
    uint64_t skipped_ns, pause_ns; /* of the last skipped tick */
    uint64_t resume_ns;            /* no tick is proposed before then */
    uint64_t began_ns;             /* when the last tick was proposed, by the monotonic clock */
    uint64_t rested_ns;            /* no tick for timers is proposed before then */

    /* A tick for queries, from their request until it is committed. */
    struct ticks_refresh {
        bool is_wanted;
        raft_index index;    /* of the tick's entry; 0 = the tick is not proposed yet */
        uint64_t give_up_ns; /* from then on, queries run with the time that the state has */
    } refresh;
    bool holds_reads;
};

/* Whether this node may append ticks at all. */
static bool ticks_are_ours(const struct requests *requests)
{
    return raft_is_leader(requests->raft) && !requests->options.is_read_only;
}

/* How long until the next tick; UINT64_MAX = no tick is wanted. */
static uint64_t ticks_wait_ns(const struct requests *requests)
{
    const struct node_ticks *t = requests->ticks;
    uint64_t due_ns = node_machine_status(&requests->apply)->tick_due_ns;
    if (due_ns > INT64_MAX && !t->refresh.is_wanted) return UINT64_MAX;
    if (t->is_open || !ticks_are_ours(requests)) return UINT64_MAX;

    uint64_t pause_ns = t->resume_ns - MIN(t->resume_ns, requests->now_ns);
    if (t->refresh.is_wanted) return t->refresh.index == 0 ? pause_ns : UINT64_MAX;
    if (node_machine_is_starting(&requests->apply)) return UINT64_MAX; /* a replay shows outdated timers */

    /* If the last tick has not moved the due time, repeat slowly instead of flooding the log. */
    if (due_ns <= t->proposed_ns) due_ns = t->proposed_ns + TICKS_REPEAT_NS;

    uint64_t log_ns = node_proposals_log_ns(requests);
    if (due_ns > log_ns) return due_ns - log_ns;

    return MAX(pause_ns, t->rested_ns - MIN(t->rested_ns, requests->now_ns));
}

/* The greatest apply lag of the voters that a rest would help. A frozen replica gains nothing from one. */
static uint64_t ticks_voter_lag_ns(const struct requests *requests)
{
    const struct configuration *c = &node_configuration_latest(&requests->replication)->configuration;
    uint64_t lag_ns = 0;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        const struct member_progress voter = node_member_progress(&requests->apply, m->id);
        const bool serves_reads = voter.runs && voter.has_log && voter.apply_lag_ns < TICKS_LAG_NS_MAX;
        if (m->role != CONFIGURATION_LEARNER && serves_reads && !voter.is_stuck)
            lag_ns = MAX(lag_ns, voter.apply_lag_ns);
    }
    return lag_ns;
}

/* How long timers wait after the tick that has just been applied. A chain of due timers, such as a purge or a backfill,
 * runs at the leader's speed. It would outrun a slower follower, whose reads wait for its whole backlog. */
static uint64_t ticks_rest_ns(const struct requests *requests)
{
    /* The leader has lagged by as much as the tick took, so a follower may too. */
    const uint64_t duration_ns = requests->now_ns - requests->ticks->began_ns;
    const uint64_t allowed_ns = duration_ns + TICKS_LAG_NS_MIN;

    const uint64_t lag_ns = ticks_voter_lag_ns(requests);
    return lag_ns > allowed_ns ? MIN(lag_ns - allowed_ns, TICKS_REST_FACTOR * duration_ns) : 0;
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
    int rc = node_propose_from(requests, &tick, NODE_ORIGIN_TICKS, 0);
    if (rc == LOCKSTEP_EFULL) t->refresh.give_up_ns = requests->now_ns; /* reads must continue on a full disk */
    if (rc != 0) return;

    if (t->refresh.is_wanted) t->refresh.index = raft_last_index(requests->raft) + 1; /* the open entry */
    t->is_open = true;
    t->began_ns = requests->now_ns;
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
    t->rested_ns = outcome->error == 0 ? requests->now_ns + ticks_rest_ns(requests) : 0;
    if (t->skipped_term == 0) return;

    /* The next tick will probably fail too, and each skip stalls all clients. So back off exponentially. */
    if (t->pause_ns == 0 || requests->now_ns - t->skipped_ns > TICKS_FORGET_NS)
        t->pause_ns = TICKS_PAUSE_NS_MIN;
    else if (t->pause_ns < TICKS_PAUSE_NS_MAX)
        t->pause_ns *= 2;
    t->skipped_ns = requests->now_ns;
    t->resume_ns = requests->now_ns + t->pause_ns;
}

bool node_ticks_give_time(const struct requests *requests)
{
    /* Queries also arrive while the state machine starts, and after an outage their time is oldest. */
    const struct runner_status *status = node_machine_status(&requests->apply);
    return status->started ? status->queries_see_time : requests->options.plugin->queries_see_time;
}

static bool ticks_refresh_is_committed(const struct requests *requests)
{
    raft_index index = requests->ticks->refresh.index;
    return index != 0 && index <= raft_commit_index(requests->raft);
}

/* Asks for a tick if the state's time is old. Returns whether queries should wait for that tick. */
static bool ticks_refresh_time(struct requests *requests)
{
    struct node_ticks *t = requests->ticks;
    if (requests->stopping) return false;
    if (ticks_follow_skip(requests) && requests->now_ns < t->resume_ns) return false;

    uint64_t age_ns = node_proposals_age_ns(requests, node_machine_status(&requests->apply)->command_time_ns);
    if (age_ns < TICKS_REFRESH_NS) return false;

    /* There is one deadline for each tick, not for each query. So a log that is stuck delays reads only once. */
    if (!t->refresh.is_wanted) {
        uint64_t hold_ns = TICKS_HOLD_NS + 2 * raft_commit_latency_ns(requests->raft);
        t->refresh = (struct ticks_refresh){.is_wanted = true, .give_up_ns = requests->now_ns + hold_ns};
    }

    return age_ns >= TICKS_STALE_NS && requests->now_ns < t->refresh.give_up_ns;
}

bool node_ticks_hold_reads(struct requests *requests, bool needs_time)
{
    struct node_ticks *t = requests->ticks;
    if (!needs_time && !t->refresh.is_wanted) return false;

    /* Reads that have waited run with their tick, even if its commit was so slow that the tick is old by now. */
    bool is_committed = ticks_refresh_is_committed(requests);
    bool have_their_tick = is_committed && t->holds_reads;
    if (is_committed || !ticks_are_ours(requests)) t->refresh = (struct ticks_refresh){0};

    t->holds_reads = needs_time && !have_their_tick && ticks_are_ours(requests) && ticks_refresh_time(requests);
    return t->holds_reads;
}

bool node_ticks_renew_time(struct requests *requests)
{
    const struct runner_status *status = node_machine_status(&requests->apply);
    if (!status->takes_ticks || !ticks_are_ours(requests)) return false;
    if (node_proposals_age_ns(requests, status->command_time_ns) < TICKS_STALE_NS) return false;

    /* A tick that is on its way will do. */
    return requests->ticks->is_open || ticks_refresh_time(requests);
}

/* Ends the back-off when a new version takes over. A tick that is in flight still gets its outcome, so is_open
 * and began_ns stay. */
void node_ticks_forget_skips(struct requests *requests)
{
    struct node_ticks *t = requests->ticks;
    *t = (struct node_ticks){.is_open = t->is_open, .began_ns = t->began_ns};
}

/* A tick that is still due here was rejected in this iteration, and so would be one that only waits for stopped log
 * time. Neither needs a deadline: the event that makes space for the tick starts the next iteration. */
static uint64_t ticks_next_ns(const struct requests *requests)
{
    uint64_t wait_ns = ticks_wait_ns(requests);
    if (wait_ns == 0 || wait_ns == UINT64_MAX) return UINT64_MAX;
    if (node_proposals_log_at_ns(requests) + wait_ns < requests->now_ns) return UINT64_MAX;
    return requests->now_ns + (wait_ns > TICKS_GAP_NS ? wait_ns : TICKS_GAP_NS);
}

static uint64_t ticks_deadline_ns(const struct requests *requests)
{
    const struct node_ticks *t = requests->ticks;
    if (ticks_refresh_is_committed(requests)) return requests->now_ns;

    uint64_t next_ns = ticks_next_ns(requests);
    return t->holds_reads ? MIN(next_ns, t->refresh.give_up_ns) : next_ns;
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
