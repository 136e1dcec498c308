/* SPDX-License-Identifier: Apache-2.0 */
/* replica.c - see replica.h. */
#include "server/node/apply/replica.h"

#include "server/node/apply/machine_changes.h"

struct child *node_machine_child(const struct node *node)
{
    return node->machine->child;
}

const struct runner_status *node_machine_status(const struct node *node)
{
    static const struct runner_status none = {.session_due_ns = UINT64_MAX, .tick_due_ns = UINT64_MAX};
    return child_runs(node->machine->child) ? &node->machine->child->status : &none;
}

void node_machine_status_read(const struct node *node, struct runner_status *ret)
{
    *ret = *node_machine_status(node);
    if (ret->started) channel_status_read(&node->machine->child->channel, ret);
}

const struct machine_halt *node_machine_halt(const struct node *node)
{
    return &node->machine->halt;
}

bool node_machine_lacks_memory(const struct node *node)
{
    const struct machine_halt *halt = &node->machine->halt;
    return halt->at.index != 0 &&
           (halt->memory_fault == MEMORY_FAULT_FULL || halt->memory_fault == MEMORY_FAULT_KILLED);
}

struct log_point node_machine_reached(const struct node *node)
{
    return node->machine->reached;
}

uint64_t node_machine_skipped(const struct node *node)
{
    uint64_t skips = node_record(node)->skipped_count;
    return node->machine->skipped > skips ? node->machine->skipped : skips;
}

bool node_machine_refuses(const struct node *node)
{
    return node->machine->halt.at.index != 0 || node_state_differs(node);
}

bool node_machine_fails(const struct node *node)
{
    return node->machine->suspects_last != 0 || node_machine_refuses(node);
}

bool node_machine_is_starting(const struct node *node)
{
    const struct runner_status *status = node_machine_status(node);
    return !status->started || status->at_end || status->applied_index < node->machine->reached.index ||
           (status->applied_index < node->machine->replay_index && !status->parked);
}

bool node_machine_can_snapshot(const struct node *node)
{
    return node->machine->can_snapshot;
}

raft_index node_machine_limit(const struct node *node)
{
    raft_index limit = node->effects.commit, promised = node->skip_promise.at.index,
               open = node_machine_changes_limit(node);
    if (promised != 0 && promised <= limit) limit = promised - 1;
    return open < limit ? open : limit;
}

const struct session_limits *node_sessions(const struct node *node)
{
    return node_is_operational(node) ? &node->machine->sessions : &node->options.sessions;
}

void node_machine_retry(struct node *node)
{
    if (node->machine->faults > 0) node->machine->retry_ns = 0;
}

raft_index node_snapshot_index(const struct node *node)
{
    struct storage_status status;
    storage_status_read(node->storage, &status);
    return status.snapshot;
}
