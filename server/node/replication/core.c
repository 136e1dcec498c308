/* SPDX-License-Identifier: Apache-2.0 */
/* core.c - gives events to the Raft core and performs its effects.
 * Thread: loop.
 *
 *   peers' messages ─┐                          ┌─> sends, straight from the ring
 *   completions ─────┼─> raft_step ─ raft_take ─┼─> persist: journal ──> PERSISTED
 *   time, reads ─────┤                          └─> commit: log thread, machine ──> answers
 *   sealed entries ──┘
 *
 * Space in every queue is reserved before an event is given to the core, so no effect can fail. */
#include "server/node/replication/configurations.h"
#include "server/node/replication/disk.h"
#include "server/node/replication/leadership.h"
#include "server/node/replication/loads.h"
#include "server/node/replication/messages.h"

/* S2: the epoch of the ring changes before an entry of the new term is written to the ring. */
void node_ring_follow_raft(struct node *node, raft_index truncate_from)
{
    raft_term term = raft_current_term(node->raft);
    bool leads = raft_is_leader(node->raft);
    if (truncate_from == 0 && term == node->ring_term && leads == node->ring_leads) return;
    ring_epoch_begin(node->ring);
    if (truncate_from != 0) ring_truncate(node->ring, truncate_from);
    node->ring_term = term;
    node->ring_leads = leads;
    ring_epoch_end(node->ring, term, leads);
}

void node_take_and_perform(struct node *node)
{
    struct raft_effects *fx = &node->effects;
    raft_take(node->raft, node->now_ns, fx);
    node_messages_send(node, fx);
    node_loads_want(node, fx);
    if (fx->persist_seq != 0) node_disk_persist(node, fx);
    storage_commit(node->storage, fx->commit);
    ring_commit(node->ring, fx->commit);
    node_configurations_commit(node, fx->commit);
    if (fx->role_changed) node_leader_changed(node, fx);
    node->on_reads_confirmed(node->listener, fx->reads_ready, fx->reads_failed, fx->reads_index);
    node_transfer_follow(node, fx);
}

struct raft_result node_step(struct node *node, struct raft_event event)
{
    struct raft_result result;
    if (event.now_ns == 0) event.now_ns = node->now_ns;
    /* After a change of role or term, or after a truncation, the effects must be performed before the next event. */
    if (raft_must_take(node->raft)) node_take_and_perform(node);
    bool led = raft_is_leader(node->raft);
    raft_step(node->raft, &event, &result);
    /* Leadership was lost: give up the open entry before another leader's entries are written to the ring. */
    if (led && !raft_is_leader(node->raft)) node->on_role_changed(node->listener, false);
    /* Leadership was won: from this event on, nothing is proposed before the first entry of the term. */
    if (!led && raft_is_leader(node->raft)) node->on_role_changed(node->listener, true);
    node_ring_follow_raft(node, result.truncated_from);
    if (result.truncated_from != 0) node_configurations_truncate(node, result.truncated_from);
    return result;
}

void node_clock_step(struct node *node)
{
    node_step(node, (struct raft_event){.type = RAFT_EVENT_TIME});
}
