/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot_fork.h - freezes a plain state machine by forking, for lockstep_machine.snapshot_in_fork.
 * Thread: the one that owns the frozen state (internal.h). */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SNAPSHOT_FORK_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SNAPSHOTS_SNAPSHOT_FORK_H

#include "statemachine/runner/runner.h"

struct snapshot_fork {
    struct channel channel; /* the fork's; its board is NULL unless a fork holds the frozen state */
    int pipe;               /* from which the snapshot is read; valid with the channel */
    int process;            /* from reader_ops.fork_snapshot(); 0 = it has been reaped */
    bool has_failed;        /* the last snapshot was lost with its fork, so the next one is spooled */
    char failure[CHANNEL_TEXT_BYTES_MAX / 2];
};

/* RUNNER_FORKS and RUNNER_SPOOLS, for a state machine without snapshot_begin() that has just started. */
unsigned snapshot_fork_flags(struct runner *runner);

/* Freeze the state in a fork. false = there is none, and the caller must spool this snapshot.
 * Thread: the state machine's. */
bool snapshot_fork_start(struct runner *runner);

/* Let the fork call snapshot_write(), and give its bytes to a writer that cannot fail. Returns NULL on success, or the
 * reason for the failure. Thread: the writer's. */
const char *snapshot_fork_drain(struct runner *runner, struct lockstep_writer *to);

/* Release the frozen state, if a fork holds it. Never blocks. Thread: the state machine's. */
void snapshot_fork_release(struct runner *runner);

#endif
