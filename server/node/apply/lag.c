/* SPDX-License-Identifier: Apache-2.0 */
/* lag.c - measures how long entries wait at this node. Thread: loop.
 *
 * The "apply lag" is the age of the oldest entry that the state machine has not applied yet (O7).
 *
 * The "delay" estimates how long a command would take if this node led, and handover.c compares it between members
 * (X10). It is the longest recent wait in one of three stages (journal, log, state machine), plus the round trip to
 * a majority. To be comparable between a leader and its followers, the delay leaves out the wait for the commit, and
 * times each stage from the moment at which that stage could have begun. */
#include <sys/param.h>

#include "server/node/apply/apply.h"

#define LAG_MARK_NS (100 * NODE_MS) /* between two marks; the apply lag is too low by this much at most */
enum { LAG_MARKS = 1024 };

#define DELAY_PERIOD_NS   (20 * NODE_MS)
#define DELAY_PEAK_NS     (1000 * NODE_MS) /* a wait counts at least until the next report */
#define DELAY_PEAK_NS_MAX (4000 * NODE_MS)
#define DELAY_BUFFER_NS   (500 * NODE_MS) /* the ring hides such a wait for data.mdb, which is written in batches */
enum { DELAY_PERIOD_ENTRIES = 2 };

/* Times one entry at a time through a stage. */
struct stage_timer {
    raft_index index; /* 0 = none */
    uint64_t began_ns;
};

struct node_lag {
    /* O7. A mark says that the entries up to `index` were waiting at `ns`, by a clock that stops with the host. */
    struct lag_mark {
        raft_index index;
        uint64_t ns;
    } marks[LAG_MARKS]; /* a ring buffer, from marks_first to before marks_next */
    uint64_t marks_first, marks_next, clock_ns;

    struct stage_timer journal, log, machine;
    uint64_t period_ns; /* when the sampling period began, and the commit index then */
    raft_index period_commit;
    uint64_t apply_ns;                           /* the machine's total working time when its timer began */
    uint64_t peak_ns, peak_at_ns;                /* the longest recent wait in any stage */
    uint64_t remembered_ns, remembered_until_ns; /* see node_delay_remember() */
};

/* O7: the last entry that waits for this node's state machine. A leader's clients also wait for the entries that are
 * not committed, and for the next entry while an upgrade holds commands back. */
static raft_index lag_last_waiting(const struct apply *apply)
{
    if (raft_is_leader(apply->raft)) return raft_last_index(apply->raft);

    /* A follower that lags in replication has an outdated commit index, so use the leader's report as well. */
    const struct report *leader = apply->leader != 0 ? node_report_of(apply, apply->leader) : NULL;
    raft_index commit = raft_commit_index(apply->raft);
    return leader != NULL && leader->applied_index > commit ? leader->applied_index : commit;
}

/* Records a wait. It becomes the peak if it is at least as long as the previous peak, or that peak has expired. */
static void delay_note(struct apply *apply, uint64_t wait_ns)
{
    struct node_lag *lag = apply->lag;

    /* If all waits are long, the peak must last until the next wait has grown to a similar length. A follower
     * also idles while the leader writes, and must not look fast meanwhile. */
    uint64_t gap_ns = apply->effects.role == RAFT_LEADER ? lag->peak_ns / 2 : 2 * lag->peak_ns;
    uint64_t lasts_ns = MAX(DELAY_PEAK_NS, MIN(gap_ns, DELAY_PEAK_NS_MAX));
    if (wait_ns < lag->peak_ns && lag->clock_ns - lag->peak_at_ns < lasts_ns) return;

    lag->peak_ns = wait_ns;
    lag->peak_at_ns = lag->clock_ns;
}

/* The stage has finished the entries up to `done`, and has been given those up to `given`. Returns how long the timed
 * entry has waited so far, and times the next entry if that wait is over. */
static uint64_t stage_timer_advance(struct stage_timer *timer, raft_index done, raft_index given, uint64_t now_ns)
{
    if (done >= MIN(timer->index, given)) *timer = (struct stage_timer){done < given ? given : 0, now_ns};
    return now_ns - timer->began_ns;
}

static void delay_measure(struct apply *apply)
{
    struct node_lag *lag = apply->lag;
    const struct runner_status *machine = node_machine_status(apply);

    /* The end of a flush wakes the loop, so the loop's clock is accurate. The end of apply() does not wake a
     * follower, so the state machine's own clock caps that wait. */
    if (lag->journal.index != 0 && raft_durable_index(apply->raft) >= lag->journal.index) {
        delay_note(apply, lag->clock_ns - lag->journal.began_ns);
        lag->journal.index = 0;
    }
    if (lag->machine.index != 0 && machine->applied_index >= lag->machine.index) {
        delay_note(apply, MIN(lag->clock_ns - lag->machine.began_ns, machine->apply_ns - lag->apply_ns));
        lag->machine.index = 0;
    }

    /* Under load, a few entries in each period are sample enough. */
    if (lag->clock_ns - lag->period_ns >= DELAY_PERIOD_NS) {
        lag->period_ns = lag->clock_ns;
        lag->period_commit = apply->effects.commit;
    }
    if (apply->effects.commit - lag->period_commit > DELAY_PERIOD_ENTRIES) return;

    const raft_index durable = raft_durable_index(apply->raft), commit = raft_commit_index(apply->raft);
    delay_note(apply, stage_timer_advance(&lag->journal, durable, raft_last_index(apply->raft), lag->clock_ns));

    if (lag->machine.index == 0) lag->apply_ns = machine->apply_ns;
    delay_note(apply, stage_timer_advance(&lag->machine, machine->applied_index, commit, lag->clock_ns));

    raft_index stored = storage_stored(apply->storage);
    uint64_t log_ns = stage_timer_advance(&lag->log, stored, MIN(durable, commit), lag->clock_ns);
    delay_note(apply, log_ns - MIN(log_ns, DELAY_BUFFER_NS));
}

void node_lag_step(struct apply *apply)
{
    struct node_lag *lag = apply->lag;
    const struct child *child = apply->machine->child;
    raft_index applied = node_machine_status(apply)->applied_index;
    raft_index last = lag_last_waiting(apply);
    bool was_late = node_machine_is_late(apply);
    lag->clock_ns += apply->passed_ns;

    /* Drop the marks that have been applied. The age of the oldest remaining mark is the lag. */
    while (lag->marks_first < lag->marks_next &&
           (applied >= last || applied >= lag->marks[lag->marks_first % LAG_MARKS].index))
        lag->marks_first++;

    uint64_t count = lag->marks_next - lag->marks_first;
    const struct lag_mark *newest = &lag->marks[(lag->marks_next - 1) % LAG_MARKS];
    bool is_due = count == 0 || (last > newest->index && lag->clock_ns - newest->ns >= LAG_MARK_NS);
    if (applied < last && is_due && count < LAG_MARKS)
        lag->marks[lag->marks_next++ % LAG_MARKS] = (struct lag_mark){last, lag->clock_ns};

    apply->lag_ns = applied < last ? lag->clock_ns - lag->marks[lag->marks_first % LAG_MARKS].ns : 0;
    if (child != NULL && child->stuck_ns > apply->lag_ns) apply->lag_ns = child->stuck_ns;
    if (node_machine_is_late(apply) != was_late) node_reports_soon(apply);

    delay_measure(apply);
}

uint64_t node_delay_ns(const struct apply *apply)
{
    if (!node_can_serve(apply)) return DELAY_CANNOT_SERVE;

    /* A timer understates a long queue, which the lags show. */
    struct member_progress own = node_member_progress(apply, apply->identity.member_id);
    uint64_t queue_ns = node_machine_is_late(apply) ? MIN(apply->lag_ns, own.apply_lag_ns) : 0;
    uint64_t wait_ns = MAX(apply->lag->peak_ns, MAX(queue_ns, own.log_lag_ns));

    return wait_ns + node_majority_round_trip_ns(&apply->replication);
}

void node_delay_remember(struct apply *apply, uint64_t for_ns)
{
    apply->lag->remembered_ns = node_delay_ns(apply);
    apply->lag->remembered_until_ns = apply->now_ns + for_ns;
}

uint64_t node_delay_remembered_ns(const struct apply *apply)
{
    return apply->now_ns < apply->lag->remembered_until_ns ? apply->lag->remembered_ns : 0;
}

const struct apply_module node_lag_module = {NODE_STATE(lag)};
