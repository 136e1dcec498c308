/* SPDX-License-Identifier: Apache-2.0 */
/* stop.c - a graceful stop: finish the appended entries, hand leadership over, take a snapshot, and wait for this node's disk.
 * Thread: loop. Owns: node->stopping. */
#include <sys/param.h>

#include "server/node/apply/replica.h"
#include "server/node/apply/snapshots.h"
#include "server/node/requests/forwards.h"
#include "server/node/requests/proposals.h"

#define NODE_STOP_NS (3000 * NODE_MS) /* time limit for each of the two phases of a stop */

struct node_stop {
    bool transfer_asked;
    uint64_t deadline_ns; /* the end of the first phase, in which work is finished */
    raft_index index;     /* the last entry when the stop began; a drained node has that entry on disk */
    uint64_t apply_ns;    /* of the machine when the stop began */
};

void node_stop(struct node *node)
{
    if (node->stopping) return;
    node_wake(node, NODE_LOOP);
    node->stopping = true;
    node->stop->deadline_ns = node->now_ns + NODE_STOP_NS;
    node->stop->index = node_is_operational(node) ? raft_last_index(node->raft) : 0;
    node->stop->apply_ns = node_machine_status(node)->apply_ns;
    node->changed = true;
}

/* N1: whether a snapshot would spare the next start a replay, and can be in force before the stop's time is over. */
static bool stop_awaits_snapshot(const struct node *node)
{
    if (node->options.snapshot_after_bytes == 0 || node_snapshot_worth_ns(node) >= 2 * NODE_STOP_NS) return false;
    if (node_snapshots_busy(node)) return true;
    const struct child *child = node_machine_child(node);
    return node_machine_may_snapshot(node) &&
           MIN(node->stop->apply_ns, child->status.apply_ns) >= child->saved_ns + node_snapshot_worth_ns(node);
}

/* Before a leader stops, its appended entries are finished, and then leadership is handed over. So no client is
 * interrupted. */
void node_stop_step(struct node *node)
{
    if (node->stopping && stop_awaits_snapshot(node)) (void)node_snapshot_want(node);
    if (!node->stopping || node->stop->transfer_asked || !raft_is_leader(node->raft)) return;
    if (node_proposals_waiting(node) > 0 && node->now_ns < node->stop->deadline_ns) return;
    const struct raft_result result = node_step(node, (struct raft_event){.type = RAFT_EVENT_TRANSFER});
    /* Not possible now: no other member is heard, or the first entry of the term is not committed. The next turn
     * tries again. */
    bool later = result.error == LOCKSTEP_EUNAVAILABLE && node->now_ns < node->stop->deadline_ns;
    node->stop->transfer_asked = !later;
}

/* A stop has two deadlines: one for finishing the work, and a later one after which the node waits for nothing.
 * Returns the next of them. */
static uint64_t stop_deadline_ns(const struct node *node)
{
    if (!node->stopping) return UINT64_MAX;
    if (node->now_ns < node->stop->deadline_ns) return node->stop->deadline_ns;
    uint64_t give_up_ns = node->stop->deadline_ns + NODE_STOP_NS;
    return node->now_ns < give_up_ns ? give_up_ns : UINT64_MAX;
}

bool node_drained(const struct node *node)
{
    if (!node->stopping) return false;
    if (!node_is_operational(node) || node->failed != 0) return true;
    if (node->now_ns >= node->stop->deadline_ns + NODE_STOP_NS) return true;
    if (node_snapshots_healing(node) != NULL || stop_awaits_snapshot(node))
        return false; /* J7, N1: the next start needs the snapshot that is being taken */
    /* An entry that other members made durable may be applied here before it is on this disk. A clean stop waits for
     * this disk. */
    raft_index last = raft_last_index(node->raft);
    if (raft_durable_index(node->raft) < (last < node->stop->index ? last : node->stop->index)) return false;
    if (raft_is_leader(node->raft)) {
        struct raft_status status;
        raft_status_read(node->raft, &status);
        return node->stop->transfer_asked && !status.transferring;
    }
    return node_proposals_waiting(node) == 0 && (node_forwards_idle(node) || node->now_ns >= node->stop->deadline_ns);
}

const struct node_part node_stop_part = {.state = NODE_STATE(stop), .deadline_ns = stop_deadline_ns};
