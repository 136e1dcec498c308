/* SPDX-License-Identifier: Apache-2.0 */
/* children_internal.h - the private parts of a child, which children.c, blame.c and snapshot_streams.c share.
 * Thread: loop, except for the fields that belong to a job (children.c). */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_CHILDREN_INTERNAL_H
#define LOCKSTEP_SERVER_NODE_APPLY_CHILDREN_INTERNAL_H

#include "server/node/apply/children.h"

/* A call that has timed out gets this long to record its backtrace. */
#define CHILD_BACKTRACE_NS (2000 * NODE_MS)

enum child_job { JOB_NONE, JOB_HEAD, JOB_STATE, JOB_ENTRIES };
enum child_step { STEP_HEAD, STEP_FILE, STEP_STATE, STEP_ENTRIES };

/* The CPU time of the current call, since it began or last restarted the count. All zero at that moment. */
struct cpu_watch {
    uint64_t elapsed_ns;
    uint64_t read_ns;      /* elapsed_ns at the last reading of the CPU clock; 0 = there was none */
    uint64_t first_cpu_ns; /* the first reading */
    bool is_over_limit;
};

struct child_private {
    struct child child; /* must be first: owners get a pointer to this member */
    enum child_step step;
    bool closed;   /* the owner has let go; the child is freed once no job uses it */
    bool maps_log; /* the process has mapped data.mdb, and can read old entries in place */
    uint64_t opened_ns;
    raft_index change_index;       /* the newest machine change that this child respects */
    struct machine_version writer; /* the version that wrote the snapshot */
    struct skipped_command *skips;
    size_t skip_count;
    uint64_t woken_ns;       /* when the child was last woken for new entries */
    bool wake_due;           /* the inbox has received entries since */
    bool has_written;        /* the child has written a whole snapshot */
    bool has_leaked;         /* the runner has chosen child.end itself, because of a memory leak */
    uint64_t range_ns;       /* for how long the reader has held its range */
    raft_index copied_index; /* as on the board */

    /* The snapshot that this child is writing. */
    enum state_purpose wanted, streaming; /* of the requested snapshot, and of the one in progress */
    raft_index streaming_index;
    bool had_queries; /* at the previous look, queries could have run */
    uint64_t hung_ns; /* the part of stuck_ns since the call last reported progress */
    struct cpu_watch cpu;
    uint64_t overdue_ns;             /* since the call has timed out, and was asked for a backtrace; 0 = it was not */
    uint64_t interrupted_ns;         /* for how long the current query has ignored its interruption */
    struct mailbox *sink;            /* NULL: the bytes are dropped */
    struct child_private *successor; /* the child to which `sink` belongs; NULL = the sink belongs to snapshots.c */

    /* These fields belong to the job while one runs. A JOB_HEAD also fills child.base, child.configuration and
     * child.tables.manifest. */
    bool job_ran;
    int error;
    struct storage_content *content; /* NULL: the whole snapshot has been sent */
    uint8_t head[RUNNER_PEEK_BYTES];
    size_t head_bytes;
    raft_index given; /* the last entry in the inbox */
    struct storage_reader *reader;
    raft_index mapped_index; /* the last entry of the range; 0 = the reader holds no range */
    struct storage_range range;
    uint8_t *spaces[STORAGE_RANGE_ENTRIES_MAX]; /* see channel_put_mapped_entry() */
};

struct node_children {
    struct child_private *of[NODE_CHILDREN_MAX];
    _Atomic int jobs[NODE_CHILDREN_MAX]; /* enum child_job; the loop begins a job, NODE_MACHINE ends it */
    /* The faults of one version in calls that the node can do without. */
    struct version_id faulty;
    unsigned hash_faults, snapshot_faults, report_faults;
    bool snapshot_lacked_memory; /* a snapshot call ran out of memory, and none has succeeded since */
    bool range_was_kept;         /* a child held mapped entries for too long, so no later child maps the log */
};

static inline struct child_private *child_private(struct child *child)
{
    return (struct child_private *)child;
}

/* Whether the child's writer thread is inside the state machine. The counter is odd during a call. */
static inline bool child_writer_is_in_call(const struct runner_status *status)
{
    return status->writer_steps % 2 == 1;
}

static inline enum state_purpose successor_purpose(const struct child_private *successor)
{
    return successor->child.plan.is_dry_run ? STATE_FOR_DRY_RUN : STATE_FOR_SUCCESSOR;
}

/* --- blame.c --- */

/* End a child for a reason outside the state machine. */
void child_give_up(struct apply *apply, struct child *child, enum fault_cause cause, int error, const char *details);

/* Verifies the mapped entries again. The child reads them in data.mdb, where an entry can become corrupt after the
 * first check. If so, ends the child and returns false. No job may be running. */
bool child_range_check(struct apply *apply, struct child_private *c);

void child_job_failed(struct apply *apply, struct child_private *c);

/* Ends a child for a fault of its state machine. `fault` may come from the child's memory. */
void child_blame(struct apply *apply, struct child *child, struct machine_fault fault, const char *details);

/* Whether a callback with this many faults is disabled for the child. */
bool child_does_without(const struct apply *apply, const struct child *child, unsigned faults);

/* Advances c->cpu. restarts: the call is another one, or has shown a sign of life. */
void child_watch_cpu(struct apply *apply, struct child_private *c, bool restarts);

/* Ends the child if it has failed. Garbage is checked first, because the other checks trust the status. */
void child_detect_fault(struct apply *apply, struct child_private *c, bool had_started, bool is_idle);

/* --- snapshot_streams.c --- */

/* End the runner's pause for the snapshot of this entry. Returns whether the runner was paused until now. */
bool child_resume(struct child *child, raft_index index);

/* Let restore() begin. */
void child_state_ready(struct child *child);

/* Drop the rest of the snapshot that this child is writing. */
void stream_drop(struct apply *apply, struct child_private *c);

/* Handles the first record of a snapshot that the child writes, and chooses the receiver, c->sink. Without a
 * receiver, the snapshot is read and dropped. Returns false if the receiver is busy, or if the record is invalid;
 * the latter also marks the mailbox as broken, which ends the child. */
bool stream_begin(struct apply *apply, struct child_private *c, const struct mailbox_record *record);

/* Passes a further record of the snapshot to its receiver. Returns false if the receiver has no space, or the record
 * is invalid. */
bool stream_forward(struct apply *apply, struct child_private *c, const struct mailbox_record *record);

#endif
