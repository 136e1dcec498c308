/* SPDX-License-Identifier: Apache-2.0 */
/* children.h - the node's child processes, each with one machine in it (X1). A child starts from a snapshot and then
 * gets the committed entries (X2). The part that opened a child reads the child's answers, and closes the child.
 * Thread: loop, except node_children_work(). */
#ifndef LOCKSTEP_SERVER_NODE_CHILDREN_H
#define LOCKSTEP_SERVER_NODE_CHILDREN_H

#include "server/node/apply/layer.h"

enum child_source {
    CHILD_FROM_NEWEST,   /* the newest snapshot on the disk, or an empty state if there is none */
    CHILD_FROM_INCOMING, /* the snapshot that another member has sent */
    CHILD_FROM_WRITTEN,  /* N5: this node's snapshot that is not in force yet, with the version that wrote it */
    CHILD_FROM_PARENT,   /* U3: a snapshot that another child takes now, and that never reaches the disk */
};

struct child_plan {
    enum child_source source;
    struct child *parent; /* FROM_PARENT. Unless this is a dry run, the parent must have reached its end. */
    bool applies;         /* false: the child only starts, and gets no entries */
    bool is_dry_run;
    bool runs_candidate; /* in a dry run: run this file in place of the version that the log names */
    struct version_id candidate;
    struct log_point end;     /* in a dry run: stop here; index 0 = nowhere */
    log_position answer_from; /* earlier commands get no answer; UINT64_MAX = all */
    log_position suspects_first, suspects_last;
    raft_index suspect_index; /* N1: a snapshot before this entry spares the next start a replay; 0 = none */
    /* X3: the child gets a quarter more memory. A replay repeats a leak, so without that reserve the machine could never
     * take the snapshot that leaves the leak behind. */
    bool follows_fault;
};

/* X11: what a fault has to do with memory. */
enum memory_fault {
    MEMORY_FAULT_NONE,
    MEMORY_FAULT_FULL,    /* an allocation has failed */
    MEMORY_FAULT_KILLED,  /* the process got SIGKILL, which the node did not send: usually the kernel's memory killer */
    MEMORY_FAULT_COMMAND, /* either of these, although memory was plentiful before the command */
};

/* The owner may read these fields, and change plan.applies, marked_ns and writes_history. */
struct child {
    struct child_plan plan;
    struct machine_version version;
    struct entry_base base;                    /* the last whole entry of the snapshot */
    struct runner_configuration configuration; /* of a snapshot from the disk */
    uint64_t state_bytes;                      /* the size of a parent's snapshot */
    struct log_point start, end;               /* the part of the log that this child applies; end.index 0 = open */
    raft_index granted;                        /* the child has got no later entry */
    struct node_process *process;              /* NULL: the snapshot or the version's file is not here yet */
    struct channel channel;                    /* valid with `process` */
    struct runner_status status;               /* as of this turn */
    uint64_t stuck_ns;                         /* X9: for how long the runner has had work and made no progress */
    uint64_t start_ns;                         /* how long the child needed to start */
    uint64_t saved_ns, marked_ns; /* N1: status.apply_ns at the last snapshot for the disk, and at the last marker */
    uint64_t writer_stuck_ns;     /* for how long snapshot_write() has written nothing */
    bool writes_history;          /* W4: events.c has begun to take this machine's records */
    /* The child has ended if fault.cause is not 0. Answers that the runner has published can still be read. */
    struct machine_fault fault;
    enum memory_fault memory_fault;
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

/* Whether the child has ended, and not for a reason outside of the machine, such as the memory killer. */
bool child_is_blamed(const struct child *child);

/* Whether restore() has succeeded, but not with the state that the snapshot describes. */
static inline bool child_found_state_wrong(const struct child *child)
{
    return child->fault.cause == CAUSE_STATE && child->fault.detail == LOCKSTEP_ECORRUPT;
}

/* Begin to start a child. NULL: closed children still occupy all places; try again in a later turn. */
struct child *node_child_open(struct apply *apply, const struct child_plan *plan);
/* Kill the child, and set *child to NULL. Does nothing if *child is NULL. */
void node_child_close(struct apply *apply, struct child **child);

/* Change plan.answer_from. This counts for the entries that the child gets from now on. */
void child_answer_from(struct child *child, log_position first);
/* The owner has finished with the answers that it passed in child->channel. */
void child_answers_release(struct child *child);
/* Ask a running child for a snapshot, unless a more urgent request is open. */
void child_want_state(struct child *child, enum state_purpose purpose);
/* X9: whether snapshot_write() has written nothing for runner.call_timeout. */
bool node_child_writes_slowly(const struct apply *apply, const struct child *child);
/* X8: whether this child's version has failed twice in snapshot calls. */
bool node_child_fails_snapshots(const struct apply *apply, const struct child *child);

/* Read snapshots and old entries from the disk into the children's inboxes. Thread: NODE_MACHINE. */
void node_children_work(struct apply *apply);

#endif
