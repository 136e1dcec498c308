/* SPDX-License-Identifier: Apache-2.0 */
/* lag.c - see lag.h. */
#include "server/node/apply/lag.h"

#include "server/node/apply/replica.h"
#include "server/node/apply/reports.h"
#include "server/node/replication/configurations.h"
#include "server/node/replication/disk.h"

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
static raft_index lag_last_waiting(const struct node *node)
{
    if (raft_is_leader(node->raft)) return raft_last_index(node->raft) + node->holds_commands;
    const struct report *leader = node->leader != 0 ? node_report_of(node, node->leader) : NULL;
    raft_index commit = raft_commit_index(node->raft);
    return leader != NULL && leader->applied_index > commit ? leader->applied_index : commit;
}

void node_lag_step(struct node *node)
{
    struct node_lag *lag = node->lag;
    const struct child *child = node_machine_child(node);
    raft_index applied = node_machine_status(node)->applied_index, last = lag_last_waiting(node);
    bool was_late = node_machine_is_late(node);
    lag->clock_ns += node->passed_ns;

    while (lag->marks_first < lag->marks_next &&
           (applied >= last || applied >= lag->marks[lag->marks_first % LAG_MARKS].index))
        lag->marks_first++;
    uint64_t count = lag->marks_next - lag->marks_first;
    const struct lag_mark *newest = &lag->marks[(lag->marks_next - 1) % LAG_MARKS];
    bool is_due = count == 0 || (last > newest->index && lag->clock_ns - newest->ns >= LAG_MARK_NS);
    if (applied < last && is_due && count < LAG_MARKS)
        lag->marks[lag->marks_next++ % LAG_MARKS] = (struct lag_mark){last, lag->clock_ns};

    node->apply_lag_ns = applied < last ? lag->clock_ns - lag->marks[lag->marks_first % LAG_MARKS].ns : 0;
    if (child != NULL && child->stuck_ns > node->apply_lag_ns) node->apply_lag_ns = child->stuck_ns;
    if (node_machine_is_late(node) != was_late) node_reports_soon(node);
}

uint64_t node_lag_as_leader_ns(const struct node *node)
{
    bool cannot_serve = node_machine_refuses(node) || node_machine_status(node)->parked || node->stopping ||
                        node_disk_trouble(node) != NULL;
    return cannot_serve ? UINT64_MAX : node->apply_lag_ns;
}

bool node_lag_is_worse(const struct node *node, uint64_t lag_ns, uint64_t other_ns)
{
    return lag_ns / 2 > other_ns && lag_ns - 2 * other_ns > node->options.election_timeout_ns;
}

/* The member's lag as a leader; `unknown` if the member has not reported lately. */
static uint64_t lag_of_member_ns(const struct node *node, raft_member id, uint64_t unknown)
{
    if (id == node->identity.member_id) return node_lag_as_leader_ns(node);
    const struct report *report = node_report_of(node, id);
    return report != NULL ? report->lag_ns : unknown;
}

/* A follower does not compare itself with the leader, because only the leader knows at once that it must leave. */
bool node_member_lags(const struct node *node, raft_member id)
{
    const struct configuration *c = &node_configuration(node)->configuration;
    uint64_t lag_ns = lag_of_member_ns(node, id, 0);
    for (uint32_t i = 0; i < c->member_count && lag_ns > node->options.election_timeout_ns; i++)
        if (c->members[i].role == CONFIGURATION_VOTER &&
            (c->members[i].id != node->leader || raft_is_leader(node->raft)) &&
            node_lag_is_worse(node, lag_ns, lag_of_member_ns(node, c->members[i].id, UINT64_MAX)))
            return true;
    return false;
}

const struct node_part node_lag_part = {.state = NODE_STATE(lag)};
