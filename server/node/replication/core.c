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
#include "server/node/replication/replication.h"

/* Followers on this host read the ring through shared memory. The epoch must change before any entry of a new term
 * is written, so that they notice that their view is outdated (S2). */
void node_ring_follow_raft(struct replication *replication, raft_index truncate_from)
{
    raft_term term = raft_current_term(replication->raft);
    bool leads = raft_is_leader(replication->raft);
    if (truncate_from == 0 && term == replication->ring_term && leads == replication->ring_leads) return;

    lk_assert(term >= replication->ring_term);
    lk_assert(truncate_from == 0 || !leads); /* a leader never truncates its own log */

    ring_epoch_begin(replication->ring);
    if (truncate_from != 0) ring_truncate(replication->ring, truncate_from);
    replication->ring_term = term;
    replication->ring_leads = leads;
    ring_epoch_end(replication->ring, term, leads);
}

void node_take_and_perform(struct replication *replication)
{
    struct raft_effects *fx = &replication->effects;
    raft_take(replication->raft, replication->now_ns, fx);

    /* Followers and the local disk write in parallel (thesis 10.2.1). */
    node_messages_send(replication, fx);
    node_loads_want(replication, fx);
    if (fx->persist_seq != 0) node_disk_persist(replication, fx);

    storage_commit(replication->storage, fx->commit);
    ring_commit(replication->ring, fx->commit);
    node_configurations_commit(replication, fx->commit);

    if (fx->role_changed) node_leader_changed(replication, fx);
    replication->on_reads_confirmed(replication->listener, fx->reads_ready, fx->reads_failed, fx->reads_index);
    node_transfer_follow(replication, fx);
}

struct raft_result node_step(struct replication *replication, struct raft_event event)
{
    struct raft_result result;
    if (event.now_ns == 0) event.now_ns = replication->now_ns;

    /* After a change of role or term, or after a truncation, the effects must be performed before the next event. */
    if (raft_must_take(replication->raft)) node_take_and_perform(replication);

    bool led = raft_is_leader(replication->raft);
    raft_step(replication->raft, &event, &result);

    /* Leadership was lost: give up the open entry before another leader's entries are written to the ring. */
    if (led && !raft_is_leader(replication->raft)) replication->on_role_changed(replication->listener, false);

    /* Leadership was won: from this event on, nothing is proposed before the first entry of the term. */
    if (!led && raft_is_leader(replication->raft)) replication->on_role_changed(replication->listener, true);

    node_ring_follow_raft(replication, result.truncated_from);
    if (result.truncated_from != 0) node_configurations_truncate(replication, result.truncated_from);
    return result;
}
