/* SPDX-License-Identifier: Apache-2.0 */
/* apply.h - the layer that runs the state machine on the committed log, takes and installs snapshots, and compares
 * the replicas. This layer never appends to the log.
 * Thread: loop, unless a comment names another thread.
 *
 * A "child" is a process that runs one instance of the state machine. A "report" is the status message that members
 * exchange. A replica is "halted" after failing twice at the same place, and "outvoted" if a majority has other hashes.
 *
 * Two kinds of number locate a command: the index of a log entry, and the position of a command in the sequence of
 * all commands. A struct log_point has both. The "board" is the status area in the memory that the node shares with
 * a child process (statemachine/runner/channel.h). The child can overwrite the board, so the board is untrusted. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_APPLY_H
#define LOCKSTEP_SERVER_NODE_APPLY_APPLY_H

#include "server/node/replication/replication.h"

/* A member's promise not to apply the log from `at` on (X5). The leader's own promise also asks all members for the
 * same promise. */
struct skip_promise {
    raft_term term;
    uint64_t round;      /* rises whenever the leader asks or takes its request back */
    struct log_point at; /* index 0 = nothing is promised */
};

/* What the node has given to its state machine in place of commands. */
enum machine_pause {
    PAUSE_NONE,
    PAUSE_SNAPSHOT,    /* a snapshot that commands wait for, also that of a dry run (N5) */
    PAUSE_SUCCESSOR,   /* a new process restores the state, and migrates it after an upgrade */
    PAUSE_WRITE_STALL, /* the memtable is at its limit until a flush ends */
    PAUSE_QUERIES,
};

struct apply {
    NODE_LAYER_BELOW(replication);
    uint64_t lag_ns;          /* lag.c: the apply lag as of the last iteration */
    enum machine_pause pause; /* lag.c: the pause that explains most of that lag */
    raft_index diverged_at;   /* divergence.c: the entry at which this replica has diverged; 0 = none */
    uint64_t disputed_ns;     /* reports.c, D7: since when states differ without a majority; 0 = they do not */
    bool has_member_news;     /* a report or a configuration has come since handover.c last compared the members */
    bool holds_commands;      /* handover.c: this leader takes no commands, because it is about to hand over */
    bool delays_flushes;      /* flushes.c: no snapshot may begin until compaction has caught up */
    bool awaits_tables;       /* flushes.c: an SSTable is corrupt, and a member can replace the state (DK30) */

    uint64_t stall_remembered_until_ns; /* flushes.c: until then, the reports tell of a write stall */

    /* The layers above set these fields. */
    struct skip_promise skip_promise; /* skip_promises.c: this node's own promise */
    bool was_watched;                 /* events.c, reports.c: some member has had a watcher */

    /* Events for the layers above. node.c sets these functions. */
    void (*on_command_applied)(void *listener, log_position position, const struct reply *reply);
    void (*on_query_answered)(void *listener, uint32_t tag, const struct reply *reply);
    /* The state was replaced by another member's snapshot, and continues at command `next`. If with_log, the log was
     * replaced too. */
    void (*on_state_replaced)(void *listener, log_position next, bool with_log);

    /* Each of these structs is defined in the file of its name. */
    struct node_answers *answers;
    struct node_children *children;
    struct node_delay *delay;
    struct node_divergence *divergence;
    struct node_dry_run *dry_run;
    struct node_flushes *flushes;
    struct node_handover *handover;
    struct node_install *install;
    struct node_lag *lag;
    struct node_machine *machine;
    struct node_machine_changes *machine_changes;
    struct node_profile *profile;
    struct node_progress *progress;
    struct node_query_waits *query_waits;
    struct node_replays *replays;
    struct node_reports *reports;
    struct node_snapshots *snapshots;
    struct node_verification *verification;
    struct node_versions *versions;
    struct node_watchdog *watchdog;
};

NODE_MODULE_TYPE(apply);
extern const struct apply_module node_answers_module, node_children_module, node_delay_module, node_divergence_module,
    node_dry_run_module, node_flushes_module, node_handover_module, node_install_module, node_lag_module,
    node_machine_module, node_machine_changes_module, node_profile_module, node_progress_module, node_replays_module,
    node_reports_module, node_snapshots_module, node_verification_module, node_versions_module, node_watchdog_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void apply_step(struct apply *apply);
apply_step node_install_step, node_snapshots_step, node_children_step, node_answers_step, node_replays_step,
    node_machine_step, node_divergence_step, node_verification_step, node_dry_run_step, node_lag_step,
    node_commit_history_step, node_flushes_step, node_watchdog_step;
void node_handover_step(struct apply *apply, bool commands_wait);
void node_versions_step(struct apply *apply, bool upgrade_runs);

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
bool apply_machine_refuses(const struct apply *apply);
const struct session_limits *apply_sessions(const struct apply *apply);

static inline bool node_state_differs(const struct apply *apply)
{
    return apply->diverged_at != 0;
}

static inline bool node_machine_is_late(const struct apply *apply)
{
    return apply->lag_ns > apply->options.election_timeout_ns;
}

/* The size at which a memtable is flushed; 0 = never. Commands wait at MEMTABLES_PER_STALL times that size, or sooner
 * while compaction has a backlog. */
enum { MEMTABLES_PER_STALL = 2 };
static inline uint64_t node_memtable_bytes(const struct apply *apply)
{
    return apply->options.snapshot_after_bytes != 0 ? apply->options.memtable_bytes : 0;
}

/* --- query_waits.c: reports commands that mostly wait for queries. */
extern const struct apply_module node_query_waits_module;

/* Take a sample. Call this after node_children_step(), as a slow step. */
void node_query_waits_step(struct apply *apply);

/* --- answers.c: queries on their way to the state machine, and the state machine's answers on their way back. */
/* Run a query as soon as its min_index has been applied; on_query_answered gets the answer with this tag. Queries run
 * in the order of these calls, and outlive the machine's process. The bytes are copied.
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
/* The state machine failed in query(), so the oldest open query fails. false = the state machine had no query. */
bool node_queries_fail_oldest(struct apply *apply, struct machine_fault fault);

/* Whether the state machine has published answers that the next iteration will hand out. */
bool node_answers_wait(struct apply *apply);
/* If this is the reply to a skipped command, replace its binary body with readable text, stored in `why` (U12). */
void node_reply_explain_skip(struct reply *reply, struct fault_text *why);

/* Reject other commands with the bytes of this skipped command, for a minute (X7). */
void node_quarantine_command(struct apply *apply, const struct command_mark *mark);
/* Empty the quarantine, because a new version may have fixed the fault. */
void node_quarantine_lift(struct apply *apply);
bool node_command_is_quarantined(const struct apply *apply, const struct node_command *command);

/* --- profile.c: the state machine's calls by method. */
/* Take over what the state machine has counted so far. The node owns the result (profile.h). O(methods). */
const struct call_profile *node_profile_collect(struct apply *apply);
/* Call this before the child that answers clients is closed. is_blamed: as child_is_blamed(). */
void node_profile_end_child(struct apply *apply, bool is_blamed);
/* Whether faults of commands and timers are a problem of the cluster. If so, *ret has the fact. */
bool node_commands_keep_faulting(const struct apply *apply, struct problem_text *ret);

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
    bool checks_work;         /* the candidate checks pending work and all rows (BG5) */
    bool is_examined;         /* the child may warn the operator, and count its rows */
    bool is_rollback;         /* the candidate is the active version, which tries the way back */
    struct log_point end;     /* in a dry run: stop here; index 0 = nowhere */
    log_position answer_from; /* earlier commands get no answer; UINT64_MAX = all */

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

/* Whether the child has failed through the state machine's fault, rather than, for example, the OOM killer's. */
bool child_is_blamed(const struct child *child);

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
/* The owner has finished with the answers that it passed in child->channel. */
void child_answers_release(struct child *child);
/* Ask a running child for a snapshot, unless a more urgent request is open. */
void child_want_state(struct child *child, enum state_purpose purpose);
/* Let a child with a process begin no entry while its memtable has this size; 0 = no limit. */
void child_stall_at(struct child *child, uint64_t bytes);
/* End the child because one of its SSTables cannot be read. */
void node_child_lose_tables(struct apply *apply, struct child *child);
/* Whether snapshot_write() has written nothing for runner.call_timeout. */
bool node_child_writes_slowly(const struct apply *apply, const struct child *child);
/* Whether this child's version has failed twice in snapshot calls. */
bool node_child_fails_snapshots(const struct apply *apply, const struct child *child);
/* Whether a snapshot call has lacked memory, and no snapshot was written since. */
bool node_snapshot_lacked_memory(const struct apply *apply);

/* Read snapshots and old entries from the disk into the children's inboxes. Thread: NODE_MACHINE. */
void node_children_work(struct apply *apply);

/* --- manifests.c: the SSTables of each child. Only children.c calls these functions. */
/* Show the process child->tables.manifest, before it restores its snapshot. */
void child_tables_start(struct child *child);
/* Keep the child's manifest up to date. With is_flush_over, also tell the runner whether its flush is in force. Returns
 * what the runner was told; FLUSH_NONE = nothing yet.
 * spilled  the result of that flush if it was a spill, or NULL */
enum flush_result child_tables_step(struct apply *apply, struct child *child, bool is_flush_over,
                                    const struct manifest *spilled);
void child_tables_release(struct apply *apply, struct child *child);

/* --- divergence.c: stops a replica whose hashes differ from those of a majority, and keeps the evidence (D2).
 * Thread: loop, except the functions for the evidence. */
/* Compare the members' hashes, and stop this replica if it is in the minority. */
void node_divergence_check(struct apply *apply);
/* Keep the replica stopped if it was outvoted before the restart (D8). Call it before the node serves anything. */
void node_divergence_start(struct apply *apply);
/* Another state has replaced this node's state. */
void node_divergence_end(struct apply *apply);
/* Whether the evidence is kept, and a member's state may replace the differing state. */
bool node_divergence_wants_state(const struct apply *apply);

/* Create the evidence directory, and the file for the state at entry `index`. The caller closes *ret, and calls
 * node_evidence_done() in any case. Returns an error of the disk. Thread: snapshots.
 * tables  the SSTables below that state's memtable; pinned during this call */
int node_evidence_open(struct apply *apply, raft_index index, const struct manifest *tables, struct disk_file **ret);
void node_evidence_done(struct apply *apply);
/* Copy some pairs of those SSTables. false = there is nothing to do. Thread: snapshots. */
bool node_evidence_work(struct apply *apply);

/* --- evidence.c: the files in divergence-INDEX/. Thread: snapshots. */
/* Create the directory with this text in hashes.txt, and open the file for the state. Returns an error of the disk. */
int node_evidence_create(struct apply *apply, raft_index index, const char *text, struct disk_file **ret);

/* Pin the manifest, to copy its pairs into that directory. NULL = out of memory. */
struct evidence_copy *node_evidence_copy_open(struct apply *apply, raft_index index, const struct manifest *manifest);
/* Copy the next pairs. After the last ones, or after an error, this closes the copy. */
void node_evidence_copy_step(struct apply *apply, struct evidence_copy **place);
/* Remove an unfinished file, and set *place to NULL, which it may be already. */
void node_evidence_copy_close(struct apply *apply, struct evidence_copy **place);

/* --- dry_run.c: tries another version beside the running state machine (U6). No client sees the dry run's state or
 * answers. */
enum dry_run_state { DRY_RUN_RUNS, DRY_RUN_PASSED, DRY_RUN_FAILED };

/* The dry run for an upgrade, as a part of a report. The leader's own dry run asks all members for the same dry run. */
struct dry_run_report {
    uint64_t number; /* random; 0 = no dry run */
    struct version_id id;
    uint64_t state; /* enum dry_run_state. PASSED: the file is stored, and the version has started */
    uint64_t start_ns, resident_bytes, state_bytes;
    char why[256]; /* FAILED: the reason. PASSED: a warning, or "" */
};

/* What the leader's dry run does beyond that of the other members, which have the same state. */
struct dry_run_scope {
    bool checks_work; /* check pending work and all rows (BG5) */
    bool examines;    /* compare the row counts, and try the way back */
};

/* The findings that the leader does not report to the other members. */
struct dry_run_details {
    uint64_t pause_ns;    /* how long commands would wait for the state to be converted; 0 until that is known */
    uint64_t checking_ns; /* for how long the rows have been checked; 0 before and after the check (BG5) */
    uint64_t checked_rows, check_total;
    char warning[384];                  /* from that check */
    bool misses_recent_work;            /* the replica fails, and only its newest snapshot could be checked */
    char why[NODE_WHY_BYTES_MAX + 128]; /* the reason of a failure, which a report may truncate */

    /* For the operator. Each text has any number of lines, and each line begins with a line break. */
    bool is_counting, is_going_back;
    bool is_examined;     /* the texts are complete, and pause_ns is known */
    char risks[1536];     /* how the upgrade endangers data */
    char drawbacks[1024]; /* what else the operator should know beforehand */
    char omissions[512];  /* what could not be examined */
};

const struct dry_run_details *node_dry_run_details(const struct apply *apply);
const struct dry_run_report *node_dry_run_report(const struct apply *apply);
/* Begin the leader's dry run, in place of any other dry run. */
void node_dry_run_begin(struct apply *apply, const struct version_id *id, struct dry_run_scope scope);
void node_dry_run_end(struct apply *apply);
/* The version that the dry run tests. Its text is known when the dry run has passed. */
struct machine_version node_dry_run_version(const struct apply *apply);

/* --- install.c: this node takes the snapshot of another member, in place of its log or beside it. */
/* The core has accepted this InstallSnapshot message, and the log lacks its entry. */
void node_install_announced(struct apply *apply, const struct raft_message *message);
/* Whether the leader's whole snapshot is stored and the install has not ended. */
bool node_install_runs(const struct apply *apply);
/* Whether the log thread is replacing the log. The storage's status may be ahead of the core meanwhile. */
bool node_install_replaces_log(const struct apply *apply);
/* Whether a state machine is starting from another member's snapshot. */
bool node_install_restores(const struct apply *apply);
struct install_progress node_install_progress(const struct apply *apply);

/* --- delay.c: measures how slow this node is, and why. */
enum node_worker {
    NODE_WORKER_LOOP,
    NODE_WORKER_JOURNAL,
    NODE_WORKER_LOG,
    NODE_WORKER_READS, /* the threads NODE_CONTROL and NODE_MACHINE */
    NODE_WORKER_MACHINE,
    NODE_WORKERS,
};

/* Records this iteration's waits. Returns true every 100 ms or so, and node_delay_end_window() must then follow, with
 * this node's own progress. */
struct member_progress;
bool node_delay_step(struct apply *apply);
void node_delay_end_window(struct apply *apply, const struct member_progress *own);

#define DELAY_CANNOT_SERVE UINT64_MAX
/* About how long a command would take if this node led. That is the recent average of the longest wait for any
 * worker, plus the round trip to a majority. */
uint64_t node_delay_ns(const struct apply *apply);
/* The largest part of that delay, as a constant text for people, such as "disk reads". */
const char *node_delay_cause(const struct apply *apply);
/* The worker that is that cause; NODE_WORKERS = it is the network. */
enum node_worker node_slowest_worker(const struct apply *apply);
/* How long due work has waited for this worker, on average over two seconds. A wait that harms nobody counts as 0. */
uint64_t node_worker_wait_ns(const struct apply *apply, enum node_worker worker);
/* For this long, this node reports at least its present delay. node_delay_remembered_ns() is 0 afterwards. */
void node_delay_remember(struct apply *apply, uint64_t for_ns);
uint64_t node_delay_remembered_ns(const struct apply *apply);

/* --- progress.c: the one measure of how far a member is. */
struct member_progress {
    /* For how long the oldest entry that the member has not stored, or has not applied, has been committed. */
    uint64_t log_lag_ns, apply_lag_ns;
    bool has_log;      /* the log lag is below node_behind_ns(), so a commit that needs this member does not stall */
    bool runs;         /* the replica has started, and the member could serve commands as the leader */
    bool is_caught_up; /* both of these, and the replica has applied the log */
};

/* What a member's report says about its progress. */
struct progress_report {
    raft_index commit, durable, applied;
    uint64_t waited_ns; /* the apply lag by the member's own clock */
    bool is_starting;   /* the member has not caught up since its start, so that clock has missed most of the wait */
};

/* The progress of a member, which may be this node. All zero if the member has not reported recently. The node must be
 * operational. */
struct member_progress node_member_progress(const struct apply *apply, raft_member id);
/* Call this for each report that node_report_take() has accepted. */
void node_progress_take(struct apply *apply, unsigned peer, struct progress_report report);
/* From this lag on, a member is behind. */
uint64_t node_behind_ns(const struct apply *apply);
/* For how long this node's journal has lacked a committed entry. Unlike log_lag_ns, this leaves out the time in which
 * a slow leader has not told this node of the commit. */
uint64_t node_journal_lag_ns(const struct apply *apply);

/* --- watchdog.c: whether apply() has not returned for seconds. */
bool node_machine_hangs_in_apply(const struct apply *apply);

/* --- replica.c: queries about the condition of this node's replica. They are separate from machine.c, which changes
 * the condition, to avoid cycles between modules. */
/* The advice when the active version cannot hand its state over. The argument is the version_hex(). */
#define NODE_SUBSTITUTE_ADVICE "start the nodes with a fixed build and --substitute-for %.12s"

/* The place that the state machine could not pass twice (X4). */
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

/* --- machine_changes.c: which version applies which commands, and which commands are skipped, by the log (U1, X6).
 * A machine change is an upgrade, a rollback or a skip. Only committed machine-change entries count. */
/* The committed record. Valid until the configurations change. */
const struct machine_record *node_record(const struct apply *apply);
/* The entry of the newest committed machine change; 0 = none. */
raft_index node_machine_change_index(const struct apply *apply);
/* Whether the log holds a machine-change entry that is not committed yet. */
bool node_machine_change_is_pending(const struct apply *apply);

/* Whether an upgrade has named the active version from this place on, and no snapshot contains that machine change
 * yet. */
bool node_upgrade_begins_at(const struct apply *apply, struct log_point point);

/* The following functions take the last entry of a snapshot, `base`, and look at the machine changes after that
 * entry. */

/* Replace *version, which the snapshot names, by the version that applies the log at `point`. */
void node_version_at(const struct apply *apply, raft_index base, struct log_point point,
                     struct machine_version *version);
/* The first place after `start` at which another version than `id` takes over; index 0 = none. */
struct log_point node_version_end(const struct apply *apply, struct log_point start, const struct version_id *id);

/* Whether one of those changes is retroactive, and affects an entry up to `index`. A skip always comes after its
 * command, for example. */
bool node_machine_changes_reach_back(const struct apply *apply, raft_index base, raft_index index);
/* The skipped commands. The caller frees *ret. Returns 0 or ENOMEM. */
int node_machine_changes_skips(const struct apply *apply, raft_index base, struct skipped_command **ret,
                               size_t *ret_count);

/* The last entry that may be applied before the pending machine changes are committed or truncated; UINT64_MAX =
 * any. */
raft_index node_machine_changes_limit(const struct apply *apply);

/* Read the machine changes after the newest snapshot from the log that was just opened. Errors as storage_read();
 * ENOMEM. */
int node_machine_changes_recover(struct apply *apply, raft_index snapshot);
/* This configuration is committed now. Returns whether its entry changes the state machine. */
bool node_machine_changes_commit(struct apply *apply, const struct storage_configuration *configuration);
/* No machine will apply the entries up to this index again. */
void node_machine_changes_forget(struct apply *apply, raft_index index);

/* --- replays.c: compares a state machine that applies the log again with the hashes that this node had before (D5). */
/* The entry at which a replay is still to be compared with the first run; 0 = none. */
raft_index node_replay_goal(const struct apply *apply);
/* The entry at which a replay has differed; 0 = none has, or no member has another state any more. */
raft_index node_replay_differs(const struct apply *apply);

/* The entry since which this replica's hashes count towards no majority; 0 = they count. The abstention lasts until
 * all members agree, because a state that was copied from a member is not an independent vote. */
raft_index node_replay_abstains(const struct apply *apply);
/* This replica has copied a disputed state at this entry, so it abstains in the same way (D7). */
void node_replay_abstain(struct apply *apply, raft_index index);
/* This replica has the state of another member, or of all members. The alert stays for PROBLEM_INCIDENT_NS. */
void node_replay_settle(struct apply *apply, bool all_agree);

/* The entry at which an earlier process was outvoted (D8); 0 = none in this incarnation of the cluster. Call once,
 * at startup. */
raft_index node_replays_recover_outvoted(struct apply *apply);
/* Whether another build last ran in this directory, and this build's replica has not agreed with a member yet (U14). */
bool node_build_is_new(const struct apply *apply);
/* If the build is new, add the advice that the build, rather than the state machine, may have caused a divergence. */
void node_build_advise(const struct apply *apply, struct problem_text *text);
/* The result of a comparison of this replica. Ignored unless the build is new, and after a first difference. */
void node_build_compared(struct apply *apply, bool agrees);

/* --- verification.c: a snapshot that this node has written comes into force only when it is known to be good (N5). */
enum verification_state { SNAPSHOT_REJECTED, SNAPSHOT_WRITTEN, SNAPSHOT_VERIFYING, SNAPSHOT_VERIFIED };

/* The snapshot that a member has written last, as a part of a report. */
struct snapshot_report {
    raft_index index;
    uint64_t bytes;
    uint32_t checksum;
    uint32_t state; /* enum verification_state */
};

const struct snapshot_report *node_verification_report(const struct apply *apply);

/* The machine has ended a snapshot for the disk.
 * failure     why the snapshot is incomplete; NULL = it is whole
 * was_paused  the machine applied no command until the node had the whole snapshot */
void node_verification_expect(struct apply *apply, const struct child *writer, const char *failure, bool was_paused);

/* Whether that snapshot is about to come into force, so that a state machine should rather start from it a moment
 * later. */
bool node_verification_is_awaited(const struct apply *apply);
/* Whether the state machine must apply no command while it writes its next snapshot. */
bool node_verification_needs_pause(const struct apply *apply);

/* Whether the state machine's last snapshot was incomplete or wrong. */
bool node_verification_has_failed(const struct apply *apply);

/* A defect that verification has found in the snapshots of the active version. */
enum snapshot_flaw {
    FLAW_NONE,
    FLAW_NOT_FROZEN,  /* snapshots are wrong if commands are applied while they are written */
    FLAW_LOSES_STATE, /* snapshots are wrong even if commands are paused */
};
enum snapshot_flaw node_snapshot_flaw(const struct apply *apply);

/* --- reports.c: the members tell each other about their machines, at least once a second. */
enum { REPORT_HASHES = 9 };

enum report_flag {
    REPORT_HEALTHY = 1,        /* the machine runs, is not halted, and does not differ */
    REPORT_HAS_ACTIVE = 2,     /* the active version's file is stored */
    REPORT_REPLAY_DIFFERS = 4, /* a replay has contradicted the member's first run (D5) */
    REPORT_ALARM = 8,          /* the hashes differ from those of another member */
    REPORT_ABSTAINS = 16,      /* the hashes count for no majority (D5) */
    REPORT_LACKS_MEMORY = 32,  /* node_machine_lacks_memory() (X11) */
    REPORT_ALLOWS_SHARDS = 64,
    REPORT_WAS_WATCHED = 128,  /* some member has had a watcher */
    REPORT_NEW_BUILD = 256,    /* node_build_is_new() (U14) */
    REPORT_LED_SLOWLY = 512,   /* the member has recently handed leadership to a faster voter */
    REPORT_HAS_STALLED = 1024, /* commands have waited in a write stall within the last minutes */

    REPORT_DIVERGED = 1 << 19,          /* node_state_differs() (D8) */
    REPORT_REPLIES_COPIED = 1 << 20,    /* the reply hash came with a snapshot, so it counts for no majority (D7) */
    REPORT_SNAPSHOT_DISPUTED = 1 << 21, /* the newest snapshot may hold a state that another member contradicts (D7) */
};

/* Two fields of the flags, one for the state and one for state and replies (D2). A value n says that a majority of the
 * voters has hashes[n - 1], too. 0 = the member knows of no majority. */
enum { REPORT_CONFIRMED_SHIFT = 22, REPORT_CONFIRMED_BITS = 4 };
static_assert(REPORT_HASHES < 1 << REPORT_CONFIRMED_BITS, "a field can name each of the hashes");

enum { REPORT_CONFINEMENT_SHIFT = 30 }; /* the two highest bits of the flags are an enum confinement (X12) */
static_assert(CONFINEMENTS == 4, "all values of the two bits are valid");

/* The beginning of a MESSAGE_REPORT. health.h has the rest. */
struct report {
    log_position applied_position;
    struct runner_hashes hashes[REPORT_HASHES]; /* the newest hashes, then checkpoints, newest first; index 0 = none */
    uint32_t format_level;                      /* the highest level that the member's build reads */
    uint32_t flags;                             /* enum report_flag */
    uint64_t boot, number;                      /* the member's process, and the count of its reports */
    raft_index applied_index, change_index;
    uint64_t delay_ns; /* node_delay_ns(), or the remembered delay */
    struct clock_report clock;
    struct log_point reached, halted_at;
    struct skip_promise skip_promise;
    struct version_id configured;
    struct snapshot_report snapshot;
    struct dry_run_report dry_run;
};
static_assert(sizeof(struct report) ==
                  8 + REPORT_HASHES * 40 + 176 + sizeof(struct snapshot_report) + sizeof(struct dry_run_report),
              "no padding on the wire");

enum { DIVERGENCE_TEXT_BYTES = 4096 };

/* The members `names` have other hashes at this entry (D2). */
struct difference {
    raft_index index;
    char names[RAFT_MEMBERS_MAX * (IDENTITY_NAME_BYTES_MAX + 2)];
    char hashes[DIVERGENCE_TEXT_BYTES]; /* a line for each member */
};

/* Returns false, and ignores the report, if a newer report of the same process has come before. */
bool node_report_take(struct apply *apply, const struct transport_message *message, const struct report *received);
/* Make this node's report, if one is due. Returns whether it was. */
bool node_report_make(struct apply *apply, const struct snapshot_report *snapshot,
                      const struct dry_run_report *dry_run);

/* Compare the members' hashes with those of this node's newest report. Returns true, and fills *ret, if this has
 * shown that the node is in the minority. */
bool node_reports_judge(struct apply *apply, struct difference *ret);
/* Whether this node leads and should append an ENTRY_REPLY_RESET. Returns true only once for each such entry. */
bool node_reports_plan_reply_reset(struct apply *apply);
/* Whether another member's replica contradicts a majority (D2). That member may not know it yet. */
bool node_member_is_outvoted(const struct apply *apply, raft_member id);
/* Whether this node's build is new, and it has heard of a member with which it can be compared (U14). */
bool node_reports_await_agreement(const struct apply *apply);

/* Send a report in this iteration or the next, because other members wait for the news. */
void node_reports_soon(struct apply *apply);
bool node_report_is_due(const struct apply *apply);
/* The state machine's process has ended. A report holds the hashes of one process only, because a majority that agrees
 * with a later hash is taken to agree with the earlier hashes, too. */
void node_reports_drop_hashes(struct apply *apply);
/* This node's state was replaced, so its earlier hashes say nothing any more. */
void node_reports_forget(struct apply *apply);

/* The newest report of a member or of this node; NULL = none has come for three seconds. */
const struct report *node_report_of(const struct apply *apply, raft_member id);
/* Whether a member answers this leader, but the member's present process has not reported yet. */
bool node_report_is_awaited(const struct apply *apply, raft_member id);
/* The last entry of this node's log when the first report of this peer's present process came. */
raft_index node_report_known_since(const struct apply *apply, unsigned peer);

/* Whether `holds` is true for the reports of most voters. In a joint configuration, old and new voters count alike. */
bool node_reports_majority(const struct apply *apply, bool (*holds)(const void *context, const struct report *report),
                           const void *context);
/* Whether this other member hears this node, and its healthy machine has passed this place. */
bool node_member_has_passed(const struct apply *apply, raft_member id, struct log_point point);
/* Such a member; 0 = none. Repeated calls name such members in turn. */
raft_member node_member_past(struct apply *apply, struct log_point point);

/* --- flushes.c: memtable flushes and write stalls. */

/* Whether this node's commands are paced by write stalls now, and that member's have recently stalled, too. */
bool node_flushes_stall_alike(const struct apply *apply, const struct report *other);

/* --- snapshots.c: this node's own snapshots. Thread: loop, unless a function names another thread. */
/* The storage was opened with this content. */
void node_snapshots_start(struct apply *apply, const struct storage_recovered *recovered);
/* An install has told the core that the log begins after this entry. */
void node_snapshots_installed(struct apply *apply, raft_index base);
/* Whether a new snapshot is about to replace corrupt data (J7). */
bool node_snapshots_healing(const struct apply *apply);

/* Whether a snapshot may be stored now. */
bool node_machine_may_snapshot(const struct apply *apply);
/* Ask the state machine for a snapshot. false = the state machine cannot take one now, or one is under way. */
bool node_snapshot_want(struct apply *apply);
/* The same without any condition, except that the state machine runs. */
void node_snapshot_request(struct apply *apply);
/* Tell the machine whether it may take a snapshot. Returns true if this leader should append a marker.
 * kept_bytes  backups need this many more bytes of the log */
bool node_snapshots_plan(struct apply *apply, uint64_t kept_bytes);
/* Whether a snapshot is being written, or is not in force yet. */
bool node_snapshots_busy(const struct apply *apply);

/* The state machine has begun a snapshot for the disk. The caller puts the further records into *ret_sink and wakes
 * NODE_SNAPSHOTS; NULL = the snapshot is not wanted. false = ask again in a later iteration. */
bool node_snapshots_begin(struct apply *apply, const struct state_begin *begin, const struct child_tables *tables,
                          struct mailbox **ret_sink);
/* The generation of the last flush whose records were malformed, or did not add up (DK4); 0 = none. */
uint64_t node_flush_rejected(const struct apply *apply);
/* The manifest that the spill of this generation has produced; NULL = there is none. Pinned until the next step. */
const struct manifest *node_spill_result(const struct apply *apply, uint64_t generation);
/* The rest of that snapshot will not come. */
void node_snapshots_abort(struct apply *apply);

/* The snapshot that is on the disk and waits for node_snapshot_conclude() (N5); NULL = there is none. */
const struct storage_snapshot *node_snapshot_written(const struct apply *apply);
/* Whether that written snapshot names another last entry or another configuration than the log has there (X1). */
bool node_snapshot_contradicts_log(const struct apply *apply);
/* Put that snapshot into force, or delete it. */
void node_snapshot_conclude(struct apply *apply, bool keep);

/* About how long it takes to write and verify a snapshot. */
uint64_t node_snapshot_cost_ns(const struct apply *apply);
/* The apply time above which a snapshot is cheaper than a replay; UINT64_MAX = never. */
uint64_t node_snapshot_worth_ns(const struct apply *apply);

/* Convert the configuration that runner_snapshot_peek() has checked; index 0 gives that of the bootstrap record. */
void node_snapshot_configuration(const struct apply *apply, const struct runner_configuration *from,
                                 struct configuration *ret);
bool node_base_same(const struct entry_base *a, const struct entry_base *b);
uint64_t node_snapshots_work(struct apply *apply); /* thread: snapshots; returns the same as node_work() */

/* --- versions.c: the files of the state machine's versions at this node. */
/* Store the configured file, before the node is operational. Blocks. Returns 0, or an error of the disk with `why`. */
int node_versions_start(struct apply *apply, char *why, size_t why_capacity);

const struct version_list *node_versions_stored(const struct apply *apply);
bool node_version_is_stored(const struct apply *apply, const struct version_id *id);

/* The file that runs for this version. The configured file substitutes for the version that the operator has named,
 * if both have the same text. restore() learns the format of a snapshot from that text. */
const struct version_id *node_version_file(const struct apply *apply, const struct machine_version *version);

/* Get a file from the other members. Call this in every iteration from since_ns on, while the result is
 * EUNAVAILABLE.
 * Returns 0: the file is stored; or an error, with the next step in `why`. */
int node_version_want(struct apply *apply, const struct version_id *id, uint64_t since_ns,
                      char why[NODE_WHY_BYTES_MAX]);

/* The file that runs for this version is corrupt or gone. */
void node_version_lost(struct apply *apply, const struct machine_version *version);

void node_version_store_request(struct apply *apply, const struct node_machine_request *request,
                                struct node_machine_result *ret);

#endif
