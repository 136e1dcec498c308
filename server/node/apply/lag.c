/* SPDX-License-Identifier: Apache-2.0 */
/* lag.c - measures how long entries wait at this node, and whether a pause explains that. Thread: loop.
 *
 * The "apply lag" is the age of the oldest entry that the state machine has not applied yet.
 *
 * A "pause" is work that the node has given to its state machine in place of commands, such as a snapshot. It is no
 * fault of the node, and usually hits all members together. */
#include <sys/param.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"

#define LAG_MARK_NS (100 * NODE_MS) /* between two marks; the apply lag is too low by this much at most */
#define LAG_STEP_NS (5 * NODE_MS)   /* between two measurements of a short lag */
enum { LAG_MARKS = 1024 };

struct node_lag {
    /* A mark says that the entries up to `index` were waiting at `ns`, by a clock that stops with the host. */
    struct lag_mark {
        raft_index index;
        uint64_t ns;
    } marks[LAG_MARKS]; /* a ring buffer, from marks_first to before marks_next */
    uint64_t marks_first, marks_next, clock_ns;
    uint64_t measured_ns; /* when the lag was last measured, by that clock */

    uint64_t pause_ns; /* by how much apply->pause has outlasted everything else during the lag */
};

/* The last entry that waits for this node's state machine. A leader's clients also wait for the entries that are
 * not committed, and for the next entry while an upgrade holds commands back. */
static raft_index lag_last_waiting(const struct apply *apply)
{
    if (raft_is_leader(apply->raft)) return raft_last_index(apply->raft);

    /* A follower that lags in replication has an outdated commit index, so use the leader's report as well. */
    const struct report *leader = apply->leader != 0 ? node_report_of(apply, apply->leader) : NULL;
    raft_index commit = raft_commit_index(apply->raft);
    return leader != NULL && leader->applied_index > commit ? leader->applied_index : commit;
}

static enum machine_pause lag_present_pause(const struct child *child)
{
    if (!child_runs(child)) return PAUSE_NONE;
    if (child->status.at_end) return PAUSE_SUCCESSOR;
    if (child_takes_snapshot(child)) return PAUSE_SNAPSHOT;
    if (child_is_stalled(child)) return PAUSE_WRITE_STALL;
    return child->status.call.kind == CALL_QUERY ? PAUSE_QUERIES : PAUSE_NONE;
}

/* Finds the pause that has taken most of the lag. So a pause also explains the backlog that it leaves behind, but a
 * short snapshot does not explain an overload. Source: Boyer and Moore, "MJRTY", 1981. */
static void lag_explain(struct apply *apply, uint64_t passed_ns)
{
    struct node_lag *lag = apply->lag;
    const enum machine_pause present = lag_present_pause(apply->machine->child);
    if (present == PAUSE_NONE && apply->pause == PAUSE_NONE) return;

    if (present == apply->pause) {
        lag->pause_ns += passed_ns;
    } else if (MIN(lag->pause_ns, apply->lag_ns) > passed_ns) {
        lag->pause_ns = MIN(lag->pause_ns, apply->lag_ns) - passed_ns;
    } else {
        apply->pause = present;
        lag->pause_ns = 0;
    }

    /* Queries wait for a snapshot even if no entry does. */
    if (present == PAUSE_SNAPSHOT && apply->pause == present) apply->lag_ns = MAX(apply->lag_ns, lag->pause_ns);
}

void node_lag_step(struct apply *apply)
{
    struct node_lag *lag = apply->lag;
    lag->clock_ns += apply->passed_ns;

    /* Nothing depends on a short lag, so commands need not pay for it in every iteration. */
    const uint64_t passed_ns = lag->clock_ns - lag->measured_ns;
    if (passed_ns < LAG_STEP_NS && apply->lag_ns < LAG_MARK_NS) return;
    lag->measured_ns = lag->clock_ns;

    const struct child *child = apply->machine->child;
    raft_index applied = node_machine_status(apply)->applied_index;
    raft_index last = lag_last_waiting(apply);
    bool was_late = node_machine_is_late(apply);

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
    lag_explain(apply, passed_ns);
    if (node_machine_is_late(apply) != was_late) node_reports_soon(apply);
}

const char *node_lag_obstacle(const struct apply *apply)
{
    static const char halted[] = "the state machine has failed, and has not recovered yet; try again, and check "
                                 "`lockstep status` if this persists";
    static const char starting[] = "the state machine is starting; try again";

    if (!node_is_operational(apply) || apply->leader == 0) return "no leader is known; try again";

    /* A follower's commands wait for the leader's replica. Its own shows the cause sooner and in more detail, but only
     * until the leader has passed it. */
    const struct report *leader = raft_is_leader(apply->raft) ? NULL : node_report_of(apply, apply->leader);
    if (leader != NULL && leader->halted_at.index != 0) return halted;
    if (leader != NULL && (leader->flags & REPORT_HEALTHY) != 0 &&
        leader->applied_index > MAX(apply->machine->reached.index, node_machine_status(apply)->applied_index))
        return NULL;

    if (node_machine_fails(apply)) return halted;
    if (apply->pause == PAUSE_SUCCESSOR)
        return apply->machine->leaky_index > node_machine_status(apply)->applied_index
                   ? starting
                   : "the state machine is being upgraded; try again";
    if (node_machine_is_starting(apply) || (leader != NULL && (leader->flags & REPORT_HEALTHY) == 0)) return starting;
    if (node_machine_hangs_in_apply(apply))
        return "the state machine does not return from a command; try again, and check `lockstep status`";

    /* A short snapshot does not explain an overload. */
    if (apply->pause == PAUSE_SNAPSHOT && node_machine_is_late(apply))
        return "the state machine has paused for a snapshot; try again";
    return NULL;
}

const struct apply_module node_lag_module = {NODE_STATE(lag)};
