/* SPDX-License-Identifier: Apache-2.0 */
/* replica.c - the condition of this node's replica of the state machine, for all modules that need to know it. */
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/versions.h"

void node_machine_status_read(const struct apply *apply, struct runner_status *ret)
{
    *ret = *node_machine_status(apply);
    if (ret->started) channel_status_read(&apply->machine->child->channel, ret);
}

bool node_machine_lacks_memory(const struct apply *apply)
{
    const struct machine_halt *halt = &apply->machine->halt;
    return halt->at.index != 0 &&
           (halt->memory_fault == MEMORY_FAULT_FULL || halt->memory_fault == MEMORY_FAULT_KILLED);
}

uint64_t node_machine_skipped(const struct apply *apply)
{
    uint64_t skips = node_record(apply)->skipped_count;
    return apply->machine->skipped > skips ? apply->machine->skipped : skips;
}

/* Whether the replica is halted or has diverged, and so cannot serve requests. */
bool apply_machine_refuses(const struct apply *apply)
{
    return apply->machine->halt.at.index != 0 || node_state_differs(apply);
}

bool node_machine_fails(const struct apply *apply)
{
    return apply->machine->suspects_last != 0 || apply_machine_refuses(apply);
}

bool node_machine_is_starting(const struct apply *apply)
{
    const struct runner_status *status = node_machine_status(apply);
    if (!status->started || status->at_end) return true;
    if (status->applied_index < apply->machine->reached.index) return true; /* replaying after a fault */

    /* Replaying after the node's start. A parked state machine will never finish that. */
    return status->applied_index < apply->machine->replay_index && !status->parked;
}

/* The last entry that the state machine may apply. This is the commit index, unless a machine change holds the
 * replica back, or this node has promised not to apply a command that the cluster may skip. */
raft_index node_machine_limit(const struct apply *apply)
{
    raft_index limit = apply->effects.commit;
    raft_index promised = apply->skip_promise.at.index;
    if (promised != 0 && promised <= limit) limit = promised - 1;

    raft_index change_limit = node_machine_changes_limit(apply);
    return change_limit < limit ? change_limit : limit;
}

const struct session_limits *apply_sessions(const struct apply *apply)
{
    return node_is_operational(apply) ? &apply->machine->sessions : &apply->options.sessions;
}

/* Cancel the crash-loop back-off, so that the next restart is immediate. */
void node_machine_retry(struct apply *apply)
{
    if (apply->machine->faults > 0) apply->machine->retry_ns = 0;
}

raft_index node_snapshot_index(const struct apply *apply)
{
    struct storage_status status;
    storage_status_read(apply->storage, &status);
    return status.snapshot;
}
