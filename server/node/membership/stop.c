/* SPDX-License-Identifier: Apache-2.0 */
/* stop.c - a graceful stop: finish the appended entries, hand leadership over, take a snapshot, and wait for this
 * node's disk.
 * Thread: loop. Owns: membership->stopping. */
#include <sys/param.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/snapshots.h"
#include "server/node/membership/membership.h"

#define NODE_STOP_NS (3000 * NODE_MS) /* time limit for each of the two phases of a stop */

struct node_stop {
    bool transfer_asked;
    uint64_t deadline_ns; /* the end of the first phase, in which work is finished */
    raft_index index;     /* the last entry when the stop began; a drained node has that entry on disk */
    uint64_t apply_ns;    /* the state machine's total time in apply when the stop began */
};

void membership_stop(struct membership *membership)
{
    if (membership->stopping) return;

    node_wake(membership, NODE_LOOP);
    membership->stopping = true;
    membership->stop->deadline_ns = membership->now_ns + NODE_STOP_NS;
    membership->stop->index = node_is_operational(membership) ? raft_last_index(membership->raft) : 0;
    membership->stop->apply_ns = node_machine_status(&membership->apply)->apply_ns;
    membership->changed = true;
}

/* Whether to wait for a snapshot, because it spares the next start a long replay and can finish in time. */
static bool stop_awaits_snapshot(const struct membership *membership)
{
    if (membership->options.snapshot_after_bytes == 0) return false;

    uint64_t worth_ns = node_snapshot_worth_ns(&membership->apply);
    if (worth_ns >= 2 * NODE_STOP_NS) return false;
    if (node_snapshots_busy(&membership->apply)) return true;
    if (!node_machine_may_snapshot(&membership->apply)) return false;

    /* Count only the work from before the stop. A follower keeps applying, and would otherwise never be done. */
    const struct child *child = membership->machine->child;
    return MIN(membership->stop->apply_ns, child->status.apply_ns) >= child->saved_ns + worth_ns;
}

/* Before a leader stops, its appended entries are finished, and then leadership is handed over. So no client is
 * interrupted. */
void node_stop_step(struct membership *membership)
{
    if (!membership->stopping) return;
    if (stop_awaits_snapshot(membership)) (void)node_snapshot_want(&membership->apply);

    if (membership->stop->transfer_asked || !raft_is_leader(membership->raft)) return;
    if (node_proposals_waiting(&membership->requests) > 0 && membership->now_ns < membership->stop->deadline_ns) return;

    const struct raft_result result =
        node_step(&membership->replication, (struct raft_event){.type = RAFT_EVENT_TRANSFER});

    /* EUNAVAILABLE is temporary: no other member is heard, or the term's first entry is not committed yet. */
    bool later = result.error == LOCKSTEP_EUNAVAILABLE && membership->now_ns < membership->stop->deadline_ns;
    membership->stop->transfer_asked = !later;
}

/* A stop has two deadlines: one for finishing the work, and a later one after which the node waits for nothing.
 * Returns the next of them. */
static uint64_t stop_deadline_ns(const struct membership *membership)
{
    if (!membership->stopping) return UINT64_MAX;
    if (membership->now_ns < membership->stop->deadline_ns) return membership->stop->deadline_ns;

    uint64_t give_up_ns = membership->stop->deadline_ns + NODE_STOP_NS;
    return membership->now_ns < give_up_ns ? give_up_ns : UINT64_MAX;
}

bool membership_drained(const struct membership *membership)
{
    if (!membership->stopping) return false;
    if (!node_is_operational(membership) || membership->failed != 0) return true;
    if (membership->now_ns >= membership->stop->deadline_ns + NODE_STOP_NS) return true;

    /* The next start needs the snapshot that is being taken (J7). */
    if (node_snapshots_healing(&membership->apply) || stop_awaits_snapshot(membership)) return false;

    /* An entry that other members made durable may be applied here before it is on this disk. A clean stop waits for
     * this disk. */
    if (raft_durable_index(membership->raft) < MIN(raft_last_index(membership->raft), membership->stop->index))
        return false;

    if (raft_is_leader(membership->raft))
        return membership->stop->transfer_asked && !raft_is_transferring(membership->raft);
    return node_proposals_waiting(&membership->requests) == 0 &&
           (node_forwards_idle(&membership->requests) || membership->now_ns >= membership->stop->deadline_ns);
}

const struct membership_module node_stop_module = {NODE_STATE(stop), .deadline_ns = stop_deadline_ns};
