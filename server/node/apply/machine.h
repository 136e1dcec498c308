/* SPDX-License-Identifier: Apache-2.0 */
/* machine.h - this node's replica: the child that answers clients, its condition, and its queries and answers.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_MACHINE_H
#define LOCKSTEP_SERVER_NODE_APPLY_MACHINE_H

#include "server/node/apply/children.h"

/* --- replica.c: queries about the condition of this node's replica. They are separate from machine.c, which changes
 * the condition, to avoid cycles between modules. */
/* The advice when the active version cannot hand its state over. The argument is the version_hex(). */
#define NODE_SUBSTITUTE_ADVICE "start the nodes with a fixed build and --substitute-for %.12s"

/* The place that the state machine could not pass (X4). */
struct machine_halt {
    struct log_point at;                     /* index 0 = the machine is not halted */
    struct machine_fault fault, shown_fault; /* see child_shown_fault() */
    enum memory_fault memory_fault;
    struct backtrace backtrace;
    struct machine_version version; /* the version that failed */
    struct command_mark mark;       /* of the command, if the fault was in apply() */
    char why[CHANNEL_TEXT_BYTES_MAX];
};

/* Any module may read these fields. Only machine.c and node_machine_retry() change them. */
struct node_machine {
    struct session_limits sessions; /* the limits that all members share */
    struct child *child;            /* answers clients; NULL = none. It may be starting, or have just ended. */
    struct child *successor;
    enum node_machine_kind kind;
    bool is_shard;                  /* as any machine of this process has said */
    struct service_table *service;  /* of the machine that has started last; NULL = it has none */
    const log_position *unanswered; /* see node_machine_answer_from() */
    struct log_point reached;       /* the furthest that any machine of this process has applied */
    uint64_t skipped;               /* see node_machine_skipped() */
    raft_index replay_index;        /* the commit index at the node's start */
    raft_index change_index;        /* the newest machine change that this module has seen */
    bool snapshot_owed;             /* a snapshot would spare the next start a fault or an old version */
    raft_index leaky_index;         /* the last entry in which memory has run out; outlasts the faults below */

    /* The faults since the state machine last made progress. */
    unsigned faults;
    struct log_point fault_at; /* of the newest fault */
    log_position suspects_first, suspects_last;
    raft_index suspect_index;    /* the entry of the suspect command, or the first entry after the suspect query */
    bool lacked_memory;          /* at the suspect */
    uint64_t retry_ns, pause_ns; /* no start before retry_ns; the pause before that start */
    struct machine_halt halt;
    struct problem_text problem; /* the description of the halt */
};

/* The child's status as of this iteration, and as of this moment. Both are zero unless the child runs. */
static inline const struct runner_status *node_machine_status(const struct apply *apply)
{
    static const struct runner_status none = {.session_due_ns = UINT64_MAX, .tick_due_ns = UINT64_MAX};
    return child_runs(apply->machine->child) ? &apply->machine->child->status : &none;
}

void node_machine_status_read(const struct apply *apply, struct runner_status *ret);

/* False if this node's replica is halted, outvoted or parked, its disk is full or stalled, or the node is stopping. */
static inline bool node_can_serve(const struct apply *apply)
{
    return !apply_machine_refuses(apply) && !node_machine_status(apply)->parked && !apply->stopping &&
           node_disk_trouble(&apply->replication) == NULL;
}

/* Whether the state machine is halted for a lack of memory for which no command is to blame (X11). */
bool node_machine_lacks_memory(const struct apply *apply);
/* How many commands were skipped. Until the state machine has caught up, a machine change counts as one command. */
uint64_t node_machine_skipped(const struct apply *apply);
/* Whether the state machine has failed at a command that it has not passed since, or rejects requests. */
bool node_machine_fails(const struct apply *apply);
/* Whether the state machine is starting, applying old entries again, or changing its version. */
bool node_machine_is_starting(const struct apply *apply);

/* The last entry that the state machine may get: the commit index, unless a skip promise or a pending machine change
 * comes first. */
raft_index node_machine_limit(const struct apply *apply);
/* Let a halted state machine retry immediately, because the cause of its fault may be gone. */
void node_machine_retry(struct apply *apply);
/* The last entry of the newest snapshot; 0 = there is none. */
raft_index node_snapshot_index(const struct apply *apply);

/* --- machine.c: keeps the user's state machine running. */
/* The node is about to be operational, with entries up to `commit` to apply. */
void node_machine_start(struct apply *apply, raft_index commit);

/* Terminate the state machine's process. The next iteration restarts it, unless the replica is halted or has
 * diverged. */
void node_machine_end(struct apply *apply);
/* The snapshot from which this child has started is the newest snapshot now: the child replaces the state machine. */
void node_machine_adopt(struct apply *apply, struct child **child);
/* This leader waits for the answers from the position *unanswered on, which rises as they come; NULL = for none. */
void node_machine_answer_from(struct apply *apply, const log_position *unanswered);

/* --- answers.c: queries on their way to the state machine, and the state machine's answers on their way back. */
/* Run a query as soon as its min_index has been applied; on_query_answered gets the answer with this tag. Queries run
 * in the order of these calls and outlive the machine's process, unless they are deferred. The bytes are copied.
 * Errors  EFULL: retry later; ETOOBIG; EMACHINE: a query with these bytes broke the machine within the last minute. */
int node_queries_add(struct apply *apply, uint32_t tag, const struct query_record *record, const uint8_t *bytes,
                     uint32_t count);

/* Pass the added queries to the state machine, with a single wake-up. node_answers_step() does that too. */
void node_queries_give(struct apply *apply);
/* Abandon an open query whose client has left. If the query has not begun, or is deferred to a reader, its
 * answer is EUNAVAILABLE. */
void node_queries_abandon(struct apply *apply, uint32_t tag);
/* The state machine's process was closed: give the open queries to the next process. A deferred query fails
 * instead (H9). */
void node_queries_rewind(struct apply *apply);
/* The state machine failed in query(), so that query fails. If it had been interrupted, it runs again instead.
 * false = the state machine had no query. */
bool node_queries_blame(struct apply *apply, struct machine_fault fault);

/* The owner has finished with the answers that it passed in child->channel. */
void child_answers_release(struct child *child);
/* Whether the state machine has published answers that the next iteration will hand out. */
bool node_answers_wait(struct apply *apply);
/* If this is the reply to a skipped command, replace its binary body with readable text, stored in `why` (U12). */
void node_reply_explain_skip(struct reply *reply, struct fault_text *why);

/* Reject other commands with the bytes of this skipped command, for a minute (X7). */
void node_quarantine_command(struct apply *apply, const struct command_mark *mark);
/* As node_note_failed_rehearsal(), node_note_survived_rehearsal() and node_quarantine_of(). */
void node_quarantine_rehearsal(struct apply *apply, uint64_t hash);
void node_quarantine_forget(struct apply *apply, uint64_t hash);
enum node_quarantine node_quarantine_find(const struct apply *apply, struct command_mark command);
/* Empty the quarantine, because a new version may have fixed the fault. */
void node_quarantine_lift(struct apply *apply);
bool node_command_is_quarantined(const struct apply *apply, const struct node_command *command);

/* --- lag.c: as node_commands_obstacle(). */
const char *node_lag_obstacle(const struct apply *apply);

/* --- watchdog.c: whether apply() has not returned for seconds. */
bool node_machine_hangs_in_apply(const struct apply *apply);

#endif
