/* SPDX-License-Identifier: Apache-2.0 */
/* lag.c - measures how long entries wait for the machine (O7), and compares that with other members (X10). */
#include "server/node/apply/apply.h"

#define LAG_MARK_NS (100 * NODE_MS) /* between two marks; the apply lag is too low by this much at most */
enum { LAG_MARKS = 1024 };

struct node_lag {
    /* O7. A mark says that the entries up to `index` were waiting at `ns`, by a clock that stops with the host. */
    struct lag_mark {
        raft_index index;
        uint64_t ns;
    } marks[LAG_MARKS]; /* a ring buffer, from marks_first to before marks_next */
    uint64_t marks_first, marks_next, clock_ns;
};

/* O7: the last entry that waits for this node's machine. A leader's clients also wait for the entries that are not
 * committed, and for the next entry while an upgrade holds commands back. */
static raft_index lag_last_waiting(const struct apply *apply)
{
    if (raft_is_leader(apply->raft)) return raft_last_index(apply->raft);
    const struct report *leader = apply->leader != 0 ? node_report_of(apply, apply->leader) : NULL;
    raft_index commit = raft_commit_index(apply->raft);
    return leader != NULL && leader->applied_index > commit ? leader->applied_index : commit;
}

void node_lag_step(struct apply *apply)
{
    struct node_lag *lag = apply->lag;
    const struct child *child = apply->machine->child;
    raft_index applied = node_machine_status(apply)->applied_index, last = lag_last_waiting(apply);
    bool was_late = node_machine_is_late(apply);
    lag->clock_ns += apply->passed_ns;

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
}

uint64_t node_lag_as_leader_ns(const struct apply *apply)
{
    bool cannot_serve = apply_machine_refuses(apply) || node_machine_status(apply)->parked || apply->stopping ||
                        node_disk_trouble(&apply->replication) != NULL;
    return cannot_serve ? UINT64_MAX : apply->lag_ns;
}

bool node_lag_is_worse(const struct apply *apply, uint64_t lag_ns, uint64_t other_ns)
{
    return lag_ns / 2 > other_ns && lag_ns - 2 * other_ns > apply->options.election_timeout_ns;
}

/* The member's lag as a leader; `unknown` if the member has not reported lately. */
static uint64_t lag_of_member_ns(const struct apply *apply, raft_member id, uint64_t unknown)
{
    if (id == apply->identity.member_id) return node_lag_as_leader_ns(apply);
    if (node_member_is_outvoted(apply, id)) return UINT64_MAX;
    const struct report *report = node_report_of(apply, id);
    return report != NULL ? report->lag_ns : unknown;
}

/* A follower does not compare itself with the leader, because only the leader knows at once that it must leave. */
bool node_member_lags(const struct apply *apply, raft_member id)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    uint64_t lag_ns = lag_of_member_ns(apply, id, 0);
    for (uint32_t i = 0; i < c->member_count && lag_ns > apply->options.election_timeout_ns; i++)
        if (c->members[i].role == CONFIGURATION_VOTER &&
            (c->members[i].id != apply->leader || raft_is_leader(apply->raft)) &&
            node_lag_is_worse(apply, lag_ns, lag_of_member_ns(apply, c->members[i].id, UINT64_MAX)))
            return true;
    return false;
}

const struct apply_module node_lag_module = {NODE_STATE(lag)};
