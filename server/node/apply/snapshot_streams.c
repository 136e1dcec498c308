/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot_streams.c - passes each snapshot that a child writes to its receiver: snapshots.c, or another child.
 * Thread: loop. Owns: the fields of a child that describe its stream.
 *
 * A child writes one snapshot at a time, as records in the mailbox `state`, which children.c polls. The first record
 * states the purpose, which decides the receiver. A snapshot without a receiver is still read to its end, so that the
 * child can write the next one. The records are untrusted: an invalid one marks the mailbox as broken, and blame.c then
 * ends the child (X1). */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/children_internal.h"
#include "server/node/apply/snapshots.h"

bool child_resume(struct child *child, raft_index index)
{
    if (!atomic_compare_exchange_strong(&child->channel.board->paused_index, &index, 0)) return false;
    child->process->wake(child->process, RUNNER_MACHINE);
    return true;
}

void child_want_state(struct child *child, enum state_purpose purpose)
{
    struct child_private *c = child_private(child);

    /* Purposes are ordered by urgency, and a request never replaces a more urgent one. */
    if (purpose <= c->wanted || purpose == c->streaming) return;

    child->channel.board->snapshot_wanted = c->wanted = purpose;
    child->process->wake(child->process, RUNNER_MACHINE);
}

void child_state_ready(struct child *child)
{
    child->channel.board->state_ready = true;
    child->process->wake(child->process, RUNNER_MACHINE);
}

void stream_drop(struct apply *apply, struct child_private *c)
{
    if (c->sink != NULL && c->successor == NULL) node_snapshots_abort(apply);
    c->sink = NULL;
    c->successor = NULL;
}

bool stream_begin(struct apply *apply, struct child_private *c, const struct mailbox_record *record)
{
    struct state_begin begin = {.purpose = STATE_UNWANTED};
    if (record->count == sizeof begin) memcpy(&begin, record->bytes, sizeof begin);
    c->child.channel.state.broken = begin.purpose == STATE_UNWANTED || begin.purpose > STATE_FOR_SUCCESSOR ||
                                    begin.base_crc != channel_base_crc(&begin.base);

    /* X1: a child cannot be ahead of the entries that it has received, and a dry run stores nothing. */
    c->child.channel.state.broken |=
        begin.base.index > c->child.granted || (c->child.plan.is_dry_run && begin.purpose < STATE_FOR_DRY_RUN);

    /* Only a snapshot for the disk can be a flush, and the next snapshot waits for its result. */
    struct child_tables *tables = &c->child.tables;
    c->child.channel.state.broken |=
        tables->flush_generation != 0 || (begin.flushes && !state_purpose_may_flush(begin.purpose));
    if (c->child.channel.state.broken) return false;

    /* The receiver is either the disk, or a child that is waiting for this child's state. */
    if (begin.flushes) tables->flush_generation = storage_generation_new(apply->storage);
    if (begin.purpose < STATE_FOR_DRY_RUN && !node_snapshots_begin(apply, &begin, tables, &c->sink)) {
        tables->flush_generation = 0;
        return false;
    }

    for (unsigned i = 0; i < NODE_CHILDREN_MAX; i++) {
        struct child_private *successor = apply->children->of[i];
        if (successor == NULL || successor->child.plan.parent != &c->child) continue;
        if (successor->step != STEP_STATE || successor_purpose(successor) != begin.purpose) continue;

        c->successor = successor;
        c->sink = &successor->child.channel.inbox;
        successor->child.base = begin.base;
        successor->child.spool_ns = successor->child.last_spool_ns = begin.spool_ns;
        successor->child.granted = successor->given = begin.base.index;

        /* The snapshot brings only the memtable, and the successor opens the same SSTables. */
        if (c->child.status.uses_map)
            storage_manifest_replace(apply->storage, &successor->child.tables.manifest, &tables->manifest);
        child_tables_start(&successor->child);
    }

    c->streaming = (enum state_purpose)begin.purpose;
    c->streaming_index = begin.base.index;
    if (begin.spool_ns != 0) c->child.last_spool_ns = begin.spool_ns;
    tables->has_spilled |= c->streaming == STATE_FOR_SPILL;
    if (c->streaming == STATE_FOR_STORAGE) c->child.saved_ns = c->child.status.apply_ns;
    if (c->wanted == c->streaming) c->wanted = STATE_UNWANTED;
    return true;
}

bool stream_forward(struct apply *apply, struct child_private *c, const struct mailbox_record *record)
{
    struct child *successor = c->successor != NULL ? &c->successor->child : NULL;
    const bool is_flush = c->child.tables.flush_generation != 0;
    const bool has_bytes = record->type == RECORD_STATE || (is_flush && record->type == RECORD_MEMTABLE);
    const bool is_last = record->type == RECORD_STATE_END || record->type == RECORD_STATE_ABORT;
    c->child.channel.state.broken = record->count > CHANNEL_STATE_BYTES_MAX || (!has_bytes && !is_last);
    if (c->child.channel.state.broken) return false;

    bool fits = c->sink == NULL || mailbox_put(c->sink, record->type, record->bytes, record->count);
    if (successor == NULL && c->sink != NULL) node_wake(apply, NODE_SNAPSHOTS);

    /* Let the successor start restoring when the snapshot is complete, or when its inbox is full. */
    if (successor != NULL && (!fits || record->type == RECORD_STATE_END || successor->channel.board->state_ready))
        child_state_ready(successor);
    if (successor != NULL && fits) successor->state_bytes += record->count;
    if (!fits || has_bytes) return fits;

    /* This was the last record, which either completes or aborts the snapshot. */
    char reason[CHANNEL_TEXT_BYTES_MAX / 2], details[CHANNEL_TEXT_BYTES_MAX];
    text_printable(reason, sizeof reason, (const char *)record->bytes, record->count);
    snprintf(details, sizeof details, "the running version could not take a snapshot: %s", reason);
    if (successor != NULL && record->type == RECORD_STATE_ABORT)
        child_give_up(apply, successor, CAUSE_STATE, LOCKSTEP_ENOTFOUND, details);
    if (successor != NULL) successor->plan.parent = NULL;

    if (record->type == RECORD_STATE_END) {
        c->has_written |= !is_flush; /* a flush is still to be checked */
        apply->children->snapshot_lacked_memory = false;
    }

    bool was_paused = c->streaming == STATE_FOR_STORAGE && child_resume(&c->child, c->streaming_index);
    if (c->streaming == STATE_FOR_STORAGE && c->sink != NULL)
        node_verification_expect(apply, &c->child, record->type == RECORD_STATE_END ? NULL : reason, was_paused);

    c->streaming = STATE_UNWANTED;
    c->sink = NULL;
    c->successor = NULL;
    node_wake(apply, NODE_LOOP);
    return true;
}
