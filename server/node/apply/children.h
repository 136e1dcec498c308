/* SPDX-License-Identifier: Apache-2.0 */
/* children.h - the child processes, each of which runs one instance of the state machine.
 * Thread: loop, unless a comment names another thread.
 *
 * The "board" is the status area in the memory that the node shares with a child (statemachine/runner/channel/channel.h). The
 * child can overwrite the board, so the board is untrusted. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_CHILDREN_H
#define LOCKSTEP_SERVER_NODE_APPLY_CHILDREN_H

#include "server/node/apply/apply.h"

/* --- children.c: the node's child processes, each with one machine in it (X1). A child starts from a snapshot and then
 * gets the committed entries. The module that opened a child reads the child's answers, and closes the child.
 * Thread: loop, except node_children_work(). */
enum child_source {
    CHILD_FROM_NEWEST,   /* the newest snapshot on the disk, or an empty state if there is none */
    CHILD_FROM_INCOMING, /* the snapshot that another member has sent */
    CHILD_FROM_WRITTEN,  /* this node's snapshot that is not in force yet, with the version that wrote it (N5) */
    CHILD_FROM_PARENT,   /* a snapshot that another child takes now, and that never reaches the disk */
};

struct child_plan {
    enum child_source source;
    struct child *parent; /* FROM_PARENT. Unless this is a dry run, the parent must have reached its end. */
    bool applies;         /* false: the child only starts, and gets no entries */
    bool is_dry_run;

    bool runs_candidate; /* in a dry run: run this file in place of the version that the log names */
    struct version_id candidate;
    bool checks_work;          /* the candidate checks pending work and all rows (BG5) */
    bool is_examined;          /* the child may warn the operator, and count its rows */
    bool compares_with_parent; /* the parent has published its declarations, and the candidate gets them */
    bool is_rollback;          /* the candidate is the active version, which tries the way back */
    struct log_point end;      /* in a dry run: stop here; index 0 = nowhere */
    log_position answer_from;  /* earlier commands get no answer; UINT64_MAX = all */

    log_position suspects_first, suspects_last; /* the commands among which the previous process failed */
    raft_index suspect_index; /* a snapshot before this entry spares the next start a replay; 0 = none */
    bool lacked_memory;       /* take that snapshot even if the replay is short */
    raft_index leaky_index;   /* the child may end within this entry, and hand its state to a successor; 0 = none */
    /* The child gets 25 % more memory. A replay repeats a leak, so without that reserve the state machine could
     * never reach the snapshot that leaves the leak behind. */
    bool follows_fault;
};

/* What a fault has to do with memory (X11). */
enum memory_fault {
    MEMORY_FAULT_NONE,
    MEMORY_FAULT_FULL,    /* an allocation has failed */
    MEMORY_FAULT_KILLED,  /* the process got SIGKILL, which the node did not send: usually the kernel's memory killer */
    MEMORY_FAULT_COMMAND, /* either of these, although memory was plentiful before the command */
};

/* The SSTables under a child's memtable. */
struct child_tables {
    struct manifest manifest, previous; /* pinned: the newest offer, and the one that the runner may still read */
    uint64_t offers, stall_bytes;       /* as on the board */
    uint64_t changes;                   /* the storage's count when the manifests were last compared */
    uint64_t flush_generation;          /* of the flush whose result the runner awaits; 0 = none */
    uint64_t dropped_ns;                /* when the last flush was dropped; 0 = it came into force */
    bool is_superseded;                 /* the manifest in force holds other pairs */
    bool has_spilled;                   /* a spill has begun, whatever its result */
};

/* The owner may read these fields, and change plan.applies, marked_ns and writes_history. */
struct child {
    struct child_plan plan;
    struct machine_version version;
    struct entry_base base;                    /* the last whole entry of the snapshot */
    struct runner_configuration configuration; /* of a snapshot from the disk */
    uint64_t state_bytes;                      /* the size of a parent's snapshot */
    uint64_t spool_ns;                         /* how long the parent paused to take that snapshot */
    uint64_t last_spool_ns;                    /* the last such pause of this child, or else the parent's; 0 = none */
    struct log_point start, end;               /* the part of the log that this child applies; end.index 0 = open */

    raft_index granted;           /* the child has received no later entry */
    struct node_process *process; /* NULL: the snapshot or the version's file is not here yet */
    struct channel channel;       /* valid with `process` */
    struct runner_status status;  /* as of this iteration */
    struct child_tables tables;

    uint64_t stuck_ns;            /* for how long the runner has had work and made no progress */
    bool outlasts_timeout;        /* the call has run for runner.call_timeout, but has reported progress */
    uint64_t start_ns;            /* how long the child needed to start */
    uint64_t saved_ns, marked_ns; /* status.apply_ns at the last snapshot for the disk, and at the last marker */
    uint64_t writer_stuck_ns;     /* for how long snapshot_write() has written nothing */
    uint64_t paused_ns;           /* for how long the runner has been paused for a snapshot, and has written nothing */
    bool has_shown_service;       /* machine.c has read this machine's table */
    bool writes_history;          /* events.c has begun to take this machine's records */

    /* The child has ended if fault.cause is not 0. Answers that the runner has published can still be read. */
    struct machine_fault fault;
    enum memory_fault memory_fault;
    struct backtrace backtrace;
    bool has_unreadable_log;          /* established by the node, whereas `fault` may be a claim of the child */
    bool has_unreadable_table;        /* an SSTable is to blame, rather than the call that has failed */
    char why[CHANNEL_TEXT_BYTES_MAX]; /* the fault with its details, as half a sentence */
};

static inline bool child_has_ended(const struct child *child)
{
    return child != NULL && child->fault.cause != CAUSE_NONE;
}

static inline bool child_runs(const struct child *child)
{
    return child != NULL && child->status.started && !child_has_ended(child);
}

/* Whether the child has overwritten the memory that it shares with the node, as opposed to its own memtable. */
static inline bool child_has_broken_channel(const struct child *child)
{
    return child->fault.cause == CAUSE_GARBAGE && child->fault.call != CALL_SNAPSHOT;
}

/* Whether the child's commands wait for a flush. */
static inline bool child_is_stalled(const struct child *child)
{
    return child_runs(child) && child->tables.stall_bytes != 0 && child->channel.board->stalled;
}

/* Whether the child's commands and queries wait for a snapshot. The child must be running. */
static inline bool child_takes_snapshot(const struct child *child)
{
    return child->status.call.kind == CALL_SNAPSHOT || child->channel.board->paused_index != 0;
}

/* Whether restore() has succeeded, but not with the state that the snapshot describes. */
static inline bool child_found_state_wrong(const struct child *child)
{
    return child->fault.cause == CAUSE_STATE && child->fault.detail == LOCKSTEP_ECORRUPT;
}

/* The fault as shown to users. Internally a tick is a command like any other, but no client has sent it. */
static inline struct machine_fault child_shown_fault(const struct child *child)
{
    struct machine_fault fault = child->fault;
    if (fault.call == CALL_APPLY && child->status.call.is_tick) fault.call = CALL_TICK;
    return fault;
}

/* Begin to start a child. NULL: closed children still occupy all slots; try again in a later iteration. */
struct child *node_child_open(struct apply *apply, const struct child_plan *plan);
/* Kill the child, and set *child to NULL. Does nothing if *child is NULL. */
void node_child_close(struct apply *apply, struct child **child);

/* Change plan.answer_from. This counts for the entries that the child gets from now on. */
void child_answer_from(struct child *child, log_position first);
/* Let a child with a process begin no entry while its memtable has this size; 0 = no limit. */
void child_stall_at(struct child *child, uint64_t bytes);

/* Read snapshots and old entries from the disk into the children's inboxes. Thread: NODE_MACHINE. */
void node_children_work(struct apply *apply);

/* --- blame.c: whether a child has failed, and who is to blame. */
/* Whether the child has failed through the state machine's fault, rather than, for example, the OOM killer's. */
bool child_is_blamed(const struct child *child);

/* End the child because one of its SSTables cannot be read. */
void node_child_lose_tables(struct apply *apply, struct child *child);
/* Whether snapshot_write() has written nothing for runner.call_timeout. */
bool node_child_writes_slowly(const struct apply *apply, const struct child *child);
/* Whether this child's version has failed twice in snapshot calls. */
bool node_child_fails_snapshots(const struct apply *apply, const struct child *child);
/* Whether a snapshot call has lacked memory, and no snapshot was written since. */
bool node_snapshot_lacked_memory(const struct apply *apply);

/* --- snapshot_streams.c: the snapshots that a child writes. */
/* Ask a running child for a snapshot, unless a more urgent request is open. */
void child_want_state(struct child *child, enum state_purpose purpose);

/* --- manifests.c: the SSTables of each child. Only children.c and snapshot_streams.c call these functions. */
/* Show the process child->tables.manifest, before it restores its snapshot. */
void child_tables_start(struct child *child);
/* Keep the child's manifest up to date. With is_flush_over, also tell the runner whether its flush is in force. Returns
 * what the runner was told; FLUSH_NONE = nothing yet.
 * spilled  the result of that flush if it was a spill, or NULL */
enum flush_result child_tables_step(struct apply *apply, struct child *child, bool is_flush_over,
                                    const struct manifest *spilled);
void child_tables_release(struct apply *apply, struct child *child);

#endif
