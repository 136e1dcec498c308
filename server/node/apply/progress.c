/* SPDX-License-Identifier: Apache-2.0 */
/* progress.c - measures how far each member is behind the committed log, and decides who is caught up.
 * Thread: loop. Owns: the history of the commit index, and each member's lags as of its newest report.
 *
 * Lag is measured in time, because a thousand entries may stand for a millisecond or for an hour. Handovers, membership
 * changes and the cluster's health all use this one measure.
 *   - The history turns an index into a time: how long ago the entry after it was committed. The observer does this,
 *     not the member, because a member on a slow link does not know what it lacks.
 *   - A report is measured when it arrives, so the time between two reports does not count as lag. The leader also has
 *     the match indexes, which are always current.
 *   - Every node keeps a history. So every node can answer for all, and a new leader knows immediately who lags. */
#include <sys/param.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"

#define PROGRESS_BEHIND_NS (1000 * NODE_MS)
#define PROGRESS_MARK_NS   (50 * NODE_MS) /* between two marks; a recent lag is too low by this much at most */
enum { PROGRESS_MARKS = 1024 };

struct node_progress {
    /* The entries up to `index` were known to be committed at `ns`. Both ascend. */
    struct commit_mark {
        raft_index index;
        uint64_t ns;
    } marks[PROGRESS_MARKS];
    unsigned mark_count;
    uint64_t clock_ns;        /* stops while this process is paused */
    raft_index leader_commit; /* by the newest report of a leader; a follower's own commit index ends with its log */

    struct reported_progress {
        raft_index stored, applied;
        uint64_t log_lag_ns, apply_lag_ns;
        bool is_stuck;
    } reported[RAFT_MEMBERS_MAX]; /* by peer number; valid while node_report_of() has a report */
};

/* --- the history --- */

/* Drop every second mark of the older half. Long lags become less precise, but have no upper limit. */
static void progress_thin_out(struct node_progress *progress)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < progress->mark_count; i++)
        if (i % 2 == 0 || i >= PROGRESS_MARKS / 2) progress->marks[kept++] = progress->marks[i];
    progress->mark_count = kept;
}

void node_commit_history_step(struct apply *apply)
{
    struct node_progress *progress = apply->progress;
    progress->clock_ns += apply->passed_ns;
    if (progress->clock_ns - progress->marks[progress->mark_count - 1].ns < PROGRESS_MARK_NS) return;

    if (raft_is_leader(apply->raft)) progress->leader_commit = 0;
    raft_index commit = MAX(raft_commit_index(apply->raft), progress->leader_commit);

    /* A report is input. If it named too high an index, the next report takes that back. */
    while (progress->marks[progress->mark_count - 1].index > commit) progress->mark_count--;
    if (progress->marks[progress->mark_count - 1].index == commit) return;

    lk_assert(progress->mark_count >= 1);
    if (progress->mark_count == PROGRESS_MARKS) progress_thin_out(progress);
    progress->marks[progress->mark_count++] = (struct commit_mark){commit, progress->clock_ns};
}

/* For how long an entry after `index` has been committed; 0 = there is none. */
static uint64_t progress_lag_ns(const struct node_progress *progress, raft_index index)
{
    unsigned first = progress->mark_count;
    while (progress->marks[first - 1].index > index) first--;

    return first < progress->mark_count ? progress->clock_ns - progress->marks[first].ns : 0;
}

/* --- the members --- */

/* Entries after a member's commit index may be those of a deposed leader, so they do not count. But while there is no
 * leader, the member cannot learn of a commit, and would seem to fall further and further behind. */
static uint64_t progress_log_lag_ns(const struct apply *apply, raft_index durable, raft_index commit)
{
    bool has_leader = replication_leader(&apply->replication) != RAFT_MEMBERS_MAX;
    return progress_lag_ns(apply->progress, has_leader ? MIN(durable, commit) : durable);
}

uint64_t node_journal_lag_ns(const struct apply *apply)
{
    return progress_lag_ns(apply->progress, raft_durable_index(apply->raft));
}

void node_progress_take(struct apply *apply, unsigned peer, struct progress_report report)
{
    struct node_progress *progress = apply->progress;
    bool is_leader = peer == replication_leader(&apply->replication);
    if (is_leader) progress->leader_commit = report.commit;

    struct reported_progress *reported = &progress->reported[peer];
    reported->stored = MIN(report.durable, report.commit);
    reported->log_lag_ns = progress_log_lag_ns(apply, report.durable, report.commit);

    /* A replica is not to blame for the time in which a slow leader has not told it of the commit. */
    reported->apply_lag_ns = progress_lag_ns(progress, report.applied);
    if (!report.is_starting) reported->apply_lag_ns = MIN(reported->apply_lag_ns, report.waited_ns);

    reported->is_stuck = reported->apply_lag_ns > 0 && report.applied == reported->applied;
    reported->applied = report.applied;
    apply->has_member_news = true;
}

uint64_t node_behind_ns(const struct apply *apply)
{
    return MAX(PROGRESS_BEHIND_NS, apply->options.election_timeout_ns);
}

/* All of a member's progress except is_caught_up. */
static struct member_progress progress_measure(const struct apply *apply, raft_member id)
{
    const struct node_progress *progress = apply->progress;
    const struct report *report = node_report_of(apply, id);
    struct member_progress ret = {.has_log = false};

    if (id == apply->identity.member_id) {
        const struct runner_status *machine = node_machine_status(apply);
        ret.log_lag_ns = progress_log_lag_ns(apply, raft_durable_index(apply->raft), raft_commit_index(apply->raft));
        ret.apply_lag_ns = progress_lag_ns(progress, machine->applied_index);
        ret.runs = machine->started && node_can_serve(apply);
    } else if (report != NULL) {
        unsigned peer = node_peer_of(&apply->replication, id);
        const struct reported_progress *reported = &progress->reported[peer];
        ret.log_lag_ns = reported->log_lag_ns;
        if (raft_is_leader(apply->raft))
            ret.log_lag_ns = progress_lag_ns(progress, MAX(reported->stored, raft_acked_index(apply->raft, id)));
        ret.apply_lag_ns = reported->apply_lag_ns;
        ret.is_stuck = reported->is_stuck;
        ret.runs = (report->flags & REPORT_HEALTHY) != 0 && report->delay_ns != DELAY_CANNOT_SERVE &&
                   !node_member_is_outvoted(apply, id);
    } else {
        return ret;
    }

    ret.has_log = ret.log_lag_ns < node_behind_ns(apply);
    return ret;
}

/* The least apply lag of the voters that could lead; 0 = there are none. */
static uint64_t progress_least_apply_lag_ns(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    uint64_t least_ns = UINT64_MAX;

    for (const struct configuration_member *m = c->members; m < c->members + c->member_count; m++) {
        struct member_progress voter = progress_measure(apply, m->id);
        if (m->role != CONFIGURATION_LEARNER && voter.has_log && voter.runs)
            least_ns = MIN(least_ns, voter.apply_lag_ns);
    }
    return least_ns != UINT64_MAX ? least_ns : 0;
}

struct member_progress node_member_progress(const struct apply *apply, raft_member id)
{
    struct member_progress ret = progress_measure(apply, id);
    ret.is_caught_up = ret.has_log && ret.runs;

    /* A replica that lags still counts if it is not much worse than the best voter. Under overload all replicas lag,
     * and an absolute limit would then block every restart, and even the move to faster hosts. */
    if (ret.is_caught_up && ret.apply_lag_ns >= node_behind_ns(apply))
        ret.is_caught_up = ret.apply_lag_ns - node_behind_ns(apply) < 2 * progress_least_apply_lag_ns(apply);
    return ret;
}

static int progress_open(struct apply *apply)
{
    apply->progress->mark_count = 1; /* the mark of index 0 stays, and ends every search */
    return 0;
}

const struct apply_module node_progress_module = {NODE_STATE(progress), .open = progress_open};
