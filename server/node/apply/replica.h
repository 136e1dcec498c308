/* SPDX-License-Identifier: Apache-2.0 */
/* replica.h - the condition of this node's replica of the machine, for all modules that need to know it. machine.c is
 * above most of those modules, and changes the condition. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_REPLICA_H
#define LOCKSTEP_SERVER_NODE_APPLY_REPLICA_H

#include "server/node/apply/children.h"

/* U7: the advice when the active version cannot hand its state over. The argument is the version_hex(). */
#define NODE_SUBSTITUTE_ADVICE "start the nodes with a repaired file and --substitute-for %.12s"

/* X4: the place that the machine could not pass twice. */
struct machine_halt {
    struct log_point at; /* index 0 = the machine is not halted */
    struct machine_fault fault;
    enum memory_fault memory_fault;
    struct machine_version version; /* the version that failed */
    struct command_mark mark;       /* of the command, if the fault was in apply() */
    char why[CHANNEL_TEXT_BYTES_MAX];
};

/* Any module may read these fields. Only machine.c and node_machine_retry() change them. */
struct node_machine {
    struct session_limits sessions; /* the limits that all members share */
    struct child *child;            /* answers clients; NULL = none. It may be starting, or have just ended. */
    struct child *successor;
    bool can_snapshot; /* the newest version that ran here has snapshot functions */
    enum node_machine_kind kind;
    const log_position *unanswered; /* see node_machine_answer_from() */
    struct log_point reached;       /* the furthest that any machine of this process has applied */
    uint64_t skipped;               /* see node_machine_skipped() */
    raft_index replay_index;        /* the commit index at the node's start */
    raft_index change_index;        /* the newest machine change that this part has seen */
    bool snapshot_owed;             /* a snapshot would spare the next start a fault or an old version */

    /* The faults since the machine last made progress. */
    unsigned faults;
    struct log_point fault_at; /* of the newest fault */
    log_position suspects_first, suspects_last;
    raft_index suspect_index;    /* the entry of the suspect command, or the first entry after the suspect query */
    uint64_t retry_ns, pause_ns; /* no start before retry_ns; the pause before that start */
    struct machine_halt halt;
    char advice[NODE_WHY_BYTES_MAX];
};

/* The child's status as of this turn, and as of this moment. Both are zero unless the child runs. */
const struct runner_status *node_machine_status(const struct apply *apply);
void node_machine_status_read(const struct apply *apply, struct runner_status *ret);
/* X11: whether the machine is halted for a lack of memory for which no command is to blame. */
bool node_machine_lacks_memory(const struct apply *apply);
/* How many commands were skipped. Until the machine has caught up, a machine change counts as one command. */
uint64_t node_machine_skipped(const struct apply *apply);
/* Whether the machine has failed at a command that it has not passed since, or refuses requests. */
bool node_machine_fails(const struct apply *apply);
/* Whether the machine is starting, applying old entries again, or changing its version. */
bool node_machine_is_starting(const struct apply *apply);
/* The last entry that the machine may get: the commit index, unless a skip promise or a pending machine change comes first. */
raft_index node_machine_limit(const struct apply *apply);
/* A halted machine tries again at once, because the reason of its fault may be gone. */
void node_machine_retry(struct apply *apply);
/* The last entry of the newest snapshot; 0 = there is none. */
raft_index node_snapshot_index(const struct apply *apply);

#endif
