/* SPDX-License-Identifier: Apache-2.0 */
/* machine.h - keeps the user's machine running. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MACHINE_H
#define LOCKSTEP_SERVER_NODE_MACHINE_H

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

/* The node is about to be operational, with entries up to `commit` to apply. */
void node_machine_start(struct node *node, raft_index commit);
/* The child that answers clients; NULL = none. The child may be starting, or have just ended. */
struct child *node_machine_child(const struct node *node);
/* That child's status as of this turn, and as of this moment. Both are zero unless the child runs. */
const struct runner_status *node_machine_status(const struct node *node);
void node_machine_status_read(const struct node *node, struct runner_status *ret);
const struct machine_halt *node_machine_halt(const struct node *node);
/* X11: whether the machine is halted for a lack of memory for which no command is to blame. */
bool node_machine_lacks_memory(const struct node *node);
/* Whether the machine has failed at a command that it has not passed since, or refuses requests. */
bool node_machine_fails(const struct node *node);
/* The furthest entry and the furthest command that any machine of this process has applied. */
struct log_point node_machine_reached(const struct node *node);
/* How many commands were skipped. Until the machine has caught up, a machine change counts as one command. */
uint64_t node_machine_skipped(const struct node *node);
/* Whether the machine is starting, applying old entries again, or changing its version. */
bool node_machine_is_starting(const struct node *node);
/* Whether the newest version that ran here has snapshot functions. */
bool node_machine_can_snapshot(const struct node *node);
/* Whether a snapshot may be stored now. */
bool node_machine_may_snapshot(const struct node *node);

/* The last entry that the machine may get: the commit index, unless a skip promise or a pending machine change comes first. */
raft_index node_machine_limit(const struct node *node);
/* Produce answers from this position on, because this node appended those commands; UINT64_MAX = for none. */
void node_machine_answer_from(struct node *node, log_position first);
/* End the machine's process. Unless the machine is halted or differs, the next turn starts the machine again. */
void node_machine_end(struct node *node);
/* A halted machine tries again at once, because the reason of its fault may be gone. */
void node_machine_retry(struct node *node);
/* The snapshot from which this child has started is the newest snapshot now: the child replaces the machine. */
void node_machine_adopt(struct node *node, struct child **child);

#endif
