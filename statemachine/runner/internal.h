/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - the private parts of a runner. Only these files include this header, and a hostile state machine of
 * the tests.
 *   runner.c          applies entries, publishes hashes
 *   board.c           publishes the current call, log lines, metrics and a fault
 *   calls.c           serves the calls of the state machine's service
 *   dry_run_checks.c  examines the restored state in a dry run
 *   events.c          passes events and commands to the node, for watchers
 *   profile.c         counts and times calls by method
 *   queries.c         runs queries, and publishes their answers
 *   readers.c         defers long queries, and passes on the answers of their readers
 *   rehearsal.c       tries a command in a reader
 *   row_counts.c      counts the rows of a managed state in a dry run
 *   snapshot.c        freezes, writes and restores the state
 *   snapshot_fork.c   freezes a plain state in a fork
 *   tables.c          takes manifests, stalls writes, reports unreadable SSTables */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNNER_INTERNAL_H

#include <assert.h>
#include <pthread.h>
#include <stdatomic.h>

#include "base/assert.h"
#include "base/slice.h"
#include "lockstep/errors.h"
#include "statemachine/comparison/comparison.h"
#include "statemachine/runner/queries/query_queue.h"
#include "statemachine/runner/runner.h"
#include "statemachine/runner/snapshots/snapshot_fork.h"
#include "statemachine/runner/snapshots/spool.h"
#include "statemachine/runner/queries/step.h"

enum {
    HASH_EVERY = 1024,          /* hashes are published at each index that is a multiple of this */
    CHECKPOINT_NS = 1000000000, /* the first entry in each such period of log time is a checkpoint */
    RUN_ENTRY_BYTES = 1 << 20,  /* a run takes no further entry after this many bytes */
    RUN_NS = 10000000,          /* or after this much time: queries and snapshots wait for the end of a run */
    QUERIES_A_STEP_MAX = 256,
    /* wake the loop after this many answers, so that the first answers of a slow batch need not wait for its end */
    ANSWERS_A_WAKE = 256,
};

enum { ANSWER_BYTES_MAX = sizeof(struct answer_record) + LOCKSTEP_REPLY_BYTES_MAX + sizeof(uint64_t) };
static_assert(ANSWER_BYTES_MAX + MAILBOX_RECORD_HEADER_BYTES <= RUNNER_REPLIES_BYTES_MIN / 2, "one always fits");

/* The progress of a command through the state machine. Brackets name the function that makes the transition. */
enum command_state {
    COMMAND_NONE,     /* the state machine has no command -> STAGED [stage_command] */
    COMMAND_STAGED,   /* ready for the state machine -> TAKEN [apply_next] */
    COMMAND_TAKEN,    /* the state machine is applying the command -> ANSWERED [apply_answer] */
    COMMAND_ANSWERED, /* the state machine may still use the command -> NONE [finish_command] */
};

/* A run: consecutive entries of the inbox, which the state machine sees as one batch. */
struct run {
    struct lockstep_batch interface; /* must be first: the state machine gets a pointer to this member */
    struct runner *runner;
    uint64_t bytes;              /* of the entries that this run has entered */
    uint64_t began_ns, spent_ns; /* by runner_clock_ns() */
    uint64_t measured_ms;        /* by runner_coarse_ms(): when the run began, or its last command ended */
    bool complete;               /* the run takes no further entry */
    bool has_mapped_entry;       /* the run reads from the mapped log, so wake the node when it ends */

    /* The current entry, which the next run continues if this run ends within it. */
    bool in_entry;
    log_position answer_from;  /* commands before this position are applied without an answer */
    log_position end_position; /* the runner stops before this command; UINT64_MAX = no end in this entry */
    const uint8_t *entry;
    /* The entry's space in the inbox. Differs from `entry` while the runner reads the entry from the mapped log. */
    const uint8_t *inbox_entry;
    struct entry_header header;
    struct entry_cursor cursor;

    /* The current command. */
    struct lockstep_command command;
    struct lockstep_command call; /* for COMMAND_CALL: the command as the state machine sees it */
    uint64_t mark;                /* the `mark` field of the command's header */
    enum command_state state;
    bool leaves_key; /* the session table must not record this command's idempotency key */
    uint8_t *answer; /* space for the answer in the queue `answers`; NULL = no answer is wanted */
    size_t answer_bytes;
    uint32_t event_count;
    bool ended;         /* batch->next has returned NULL */
    bool at_checkpoint; /* the run ended after a checkpoint */
    bool out_of_space;  /* the run ended because `answers` or `events` has no space */
};

/* Collects the reply to a plain query. */
struct query_run {
    struct lockstep_replies interface; /* must be first: the state machine gets a pointer to this member */
    uint8_t *answer;
    bool answered, failed;
    int32_t code;
    size_t reply_bytes;
};

/* The execution and the buffered output of one serve() call. calls.c defines step, part and chunk. */
struct step_run {
    struct lockstep_call interface; /* must be first: the state machine gets a pointer to this member */
    bool streams_requests, streams_responses;
    bool may_be_large;        /* no other large step is pending */
    bool is_pending;          /* H15: chunks are still to be passed on */
    raft_index index;         /* the last entry that the step has seen */
    struct step_chunk result; /* its offset is that of the next chunk */
    struct buffer responses;
    struct buffer resumption; /* holds the cursor and the filter of `result` */
    size_t complete_bytes;    /* size of the finished responses; the current one follows them */
    size_t announced_bytes;   /* buffered bytes plus all later parts; 0 = the response has no parts */
    char text[STEP_TEXT_BYTES_MAX];
    uint32_t tag; /* of the query; only set in the large step */
};

#define SNAPSHOT_WRITE_FAILED "snapshot_write() returned an error"

/* NONE -> FREEZING (state machine thread: copy the sessions, in steps) -> READY (snapshot writer: write the state)
 * -> WRITTEN -> NONE (state machine thread: release the frozen state) */
enum frozen { FROZEN_NONE, FROZEN_FREEZING, FROZEN_READY, FROZEN_WRITTEN };

struct runner_tables {
    bool awaits_flush;          /* a flush has begun, and the node has not offered its result yet */
    bool was_dropped;           /* the result of the last flush */
    uint64_t retried_bytes;     /* of the memtable that is being flushed, if that follows a dropped flush */
    bool must_stall;            /* the memtable has reached board->stall_bytes */
    volatile bool are_changing; /* SSTables are being opened and closed; read by a signal handler */
    uint64_t file_bytes;        /* of all SSTables */

    /* The last check of env.disk_read_bytes(), the call that made it, and where that call's credit ends. */
    uint64_t checked_ns, read_bytes, call, read_bytes_max;
};

/* The progress of runner_compare_versions(). */
struct runner_comparing {
    struct declarations *own;
    struct compared_versions versions;
    struct comparison *comparison; /* NULL = it has not begun */
};

/* The progress of runner_count_rows(). */
struct runner_counting {
    bool has_begun;
    uint64_t table, rows; /* the table that is being read, and its rows so far */
    size_t after_bytes;
    char after[2 * LOCKSTEP_STATE_KEY_BYTES_MAX]; /* the id of the last of them */
};

enum { PROFILE_SLOTS = 2 * PROFILE_METHODS_MAX };

/* Rows are those of channel.profile. profile.c defines a span. */
struct runner_profile {
    /* If not NULL, a successful command without a name only needs to be added to this counter. */
    _Atomic uint64_t *quick_counter;
    bool runs_queries;                   /* as opposed to commands */
    bool is_divided;                     /* the current command or query has used host->end_call() */
    uint32_t running;                    /* the row that the current call has named; 0 = none */
    uint32_t stack[BACKTRACE_CALLS_MAX]; /* of the current call's exception; a first offset of 0 = there is none */

    /* The current span, and where it began. */
    uint32_t span_row;
    uint64_t span_ns, calls_before_span;
    log_position span_position;

    uint32_t row_count;
    uint64_t timed_calls[PROFILE_METHODS_MAX];   /* by row: so many further calls get a span each */
    uint32_t service_rows[LOCKSTEP_METHODS_MAX]; /* by method; 0 = not looked up yet */
    struct profile_slot {
        uint64_t hash;
        uint32_t row; /* 0 = the slot is free */
    } slots[PROFILE_SLOTS];
};

/* Each use has its own readers, so that an export never makes a long query wait. */
enum reader_use { READER_FOR_QUERY, READER_FOR_EXPORT, READER_FOR_REHEARSAL, READER_USES };

struct runner_readers {
    /* The current query, or else the last one. */
    struct mailbox_record record; /* valid while it runs */
    uint32_t tag, fragile_method;
    bool is_from_backlog;
    bool is_interrupted; /* should_return() has returned true, so the query's result is incomplete */
    bool is_long;        /* its method is fragile, and it has used up a time slice */
    uint64_t began_ns, poll_count;

    bool was_short[CHANNEL_FRAGILE_METHODS_MAX + 1]; /* by fragile method: its last query ended within a time slice */

    uint32_t count; /* of the queries that wait for a reader or have one */
    struct query_queue waiting[READER_USES];
    struct deferred_query *queries; /* a list of those that have one */
    struct deferred_query *starting;
    bool is_inside;        /* the runner is a reader, and runs the query `starting` */
    bool has_failed_start; /* the last reader could not be started, which was logged */
};

struct runner {
    struct runner_setup setup;
    struct runner_env env;
    struct channel channel;
    struct channel_board *board;
    struct lockstep_machine table;          /* the plugin's functions */
    const struct lockstep_runtime *runtime; /* never NULL */
    struct lockstep_host services;          /* the functions that the plugin may call */
    pthread_mutex_t lines_lock;             /* both threads write log lines */
    void *machine;                          /* the instance that table.open() returned */
    struct map *map;                        /* NULL = the state machine keeps its data itself */

    /* Only for the state machine thread. */
    bool opened;  /* open() has succeeded, so close() must be called */
    bool started; /* the state is restored, and entries may be applied */
    bool stopped; /* a fault has occurred, and nothing more is applied or answered */
    bool parked;  /* the next entry has an unknown type; queries are still answered */
    bool at_end;  /* the runner has reached the position at which another runner takes over */
    bool stalled; /* no entry is begun until the memtable has been flushed */
    bool has_refused_metric;
    bool has_pause_limit;        /* the memory limit is still set for a snapshot that pauses commands (X13) */
    log_position pause_position; /* see runner_pause_at() */
    raft_index copied_index;     /* board->copied_index at the start of the run */
    struct run run;
    struct runner_tables tables;
    struct runner_profile profile;
    struct lockstep_replies replies; /* given to the state machine's apply */
    struct query_run query;
    char refusal[sizeof RUNTIME_PLAIN + 16]; /* the error for a method call if there is no runtime */
    struct service_table *service;           /* NULL = the state machine has none */
    struct step_run step;                    /* later queries wait while this step is pending */
    struct step_run large_step;              /* later queries may overtake this step */
    uint32_t unannounced;                    /* answers and status changes since the node was last woken */

    /* The replicated state besides the state machine. */
    struct entry_base base; /* the last entry that was applied; index 0 = none */
    uint32_t base_crc;
    struct lockstep_hash reply_hash;
    struct sessions *sessions;
    struct runner_configuration configuration;
    uint64_t cluster_id;   /* of that configuration (E7) */
    uint32_t format_level; /* likewise, so it rises at the same entry on all replicas (U9) */

    /* When the next snapshot is due. */
    uint64_t bytes_since; /* bytes of entries that were applied since the last snapshot */
    uint64_t snapshot_ns; /* log time of the last snapshot, or of the first entry; 0 = there was neither */
    uint64_t saved_ns;    /* board->apply_ns at the last snapshot */
    bool snapshot_due;

    /* In state READY the frozen state belongs to the snapshot writer, otherwise to the state machine thread. */
    _Atomic int frozen; /* enum frozen; release and acquire hand the members below over */
    bool machine_is_frozen;
    void *frozen_machine;      /* from the state machine's snapshot_begin */
    struct spool spool;        /* the frozen state of a state machine without snapshot_begin */
    struct snapshot_fork fork; /* or this is, with snapshot_in_fork */
    uint8_t *frozen_sessions;
    uint64_t frozen_sessions_bytes;
    uint64_t freeze_due_ns; /* when the next part of the sessions may be copied; 0 = now */
    struct {
        struct state_begin begin;
        struct lockstep_hash state_hash, sessions_hash, reply_hash;
        struct runner_configuration configuration;
        uint32_t format_level;
        uint32_t flags; /* of the snapshot's head */
        struct lsm_totals map_totals;
        uint64_t bytes;          /* size of the snapshot; runner_write() sets it at the end */
        const char *failure;     /* why the snapshot cannot be completed; NULL = it can */
        uint64_t sessions_bytes; /* upper bound on the memory needed to copy the sessions */
    } frozen_info;

    struct runtime_check check;        /* for setup.checks_work; only for the state machine thread */
    struct runner_counting counting;   /* for board->counts_wanted; likewise */
    struct runner_comparing comparing; /* for board->has_predecessor; likewise */
    struct query_queue backlog;        /* likewise: the queries that take turns on that thread */
    uint64_t queries_busy_ns;          /* likewise: the time that queries have taken since none could run */
    struct runner_readers readers;     /* only for the state machine thread */
};

/* The runner whose query the calling thread is running; NULL = none. A plugin may share code between its queries and
 * snapshot_write(), and the writer thread must never be told to return. */
extern _Thread_local const struct runner *runner_in_query;

/* 0 without a clock. */
static inline uint64_t runner_coarse_ms(const struct runner *runner)
{
    return runner->env.coarse_ms != NULL ? runner->env.coarse_ms(runner->env.context) : 0;
}

/* 0 without a clock. */
static inline uint64_t runner_clock_ns(const struct runner *runner)
{
    return runner->env.now_ns != NULL ? runner->env.now_ns(runner->env.context) : 0;
}

/* release: pairs with the loads in channel_status_read() */
static inline void board_set(_Atomic uint64_t *word, uint64_t value)
{
    atomic_store_explicit(word, value, memory_order_release);
}

/* Increment a counter that only this thread writes. */
static inline void board_count(_Atomic uint64_t *counter)
{
    board_set(counter, atomic_load_explicit(counter, memory_order_relaxed) + 1);
}

/* Set flags on the board, and make sure that the node is woken to see them. */
static inline void board_flag(struct runner *runner, unsigned flags)
{
    runner->board->flags |= flags;
    runner->unannounced++;
}

/* Whether the runner has reached the position that a debugger set with runner_pause_at(). */
static inline bool is_at_pause(const struct runner *runner)
{
    return runner->run.cursor.position == runner->pause_position && runner->run.in_entry;
}

/* Whether the state reflects only some commands of an entry. Queries must wait in that case, because the state
 * corresponds to no log index (H1). A debugger's pause is exempt, since its purpose is to inspect such a state. */
static inline bool is_within_entry(const struct runner *runner)
{
    const struct run *run = &runner->run;
    if (run->in_entry) return run->cursor.position != run->header.first_position && !is_at_pause(runner);

    /* The restored snapshot may end in the middle of an entry that this runner has not entered yet. */
    return runner->setup.first_position > runner->base.next_position;
}

/* board.c */
void runner_log(struct runner *runner, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Record on the board which function of the state machine is about to be called, or CALL_NONE after it has returned.
 * The node uses this to time out a call that hangs, and to attribute a crash. */
void runner_enter(struct runner *runner, enum machine_call call);

/* Report a fault to the node, and stop applying and answering (H4). This function returns, so callers must check
 * runner->stopped. Only the first fault is reported. */
void runner_stop(struct runner *runner, enum fault_cause cause, int detail, const char *why);

/* Send a line to the node's log. If the queue is full, the line is dropped, so that logging never blocks the state
 * machine. */
void machine_log(void *context, const char *line);

/* Send the lines of a fork to the node's log. Returns whether there were any. */
bool runner_pass_lines(struct runner *runner, struct mailbox *lines);

/* Implements lockstep_host.metric. Only the first invalid metric is logged, because a state machine may repeat the
 * mistake with every command. */
void machine_metric(void *context, const char *name, const char *type, uint64_t value);

/* Tell the node's watchdog that a long call is still making progress. */
void machine_progress(void *context);
void machine_limit_cpu(void *context, uint32_t ms);

/* Show the node what identifies the current command, in case it must be skipped (X7). */
void runner_publish_mark(struct runner *runner);

/* runner.c */
/* The state machine's hash; zero if hash() is not called. */
struct lockstep_hash runner_state_hash(struct runner *runner);

/* Apply one run with at most one call of apply(), and publish the progress to the node. The top of runner.c lists the
 * conditions that end a run. */
void runner_apply_run(struct runner *runner);

/* queries.c; for the state machine thread */
/* Answer queries until the count or time limit is reached, a query is interrupted, or a response needs another chunk.
 * true = work may remain. */
bool runner_answer_queries(struct runner *runner);

/* Pass a chunk or the end of a deferred query's answer to the node. query_ns: 0 = not known. false = there is no space
 * yet, and the node wakes this thread later. */
bool runner_answer_deferred(struct runner *runner, uint32_t tag, const struct reply *reply, uint64_t query_ns);

/* Reject the queries of this queue that were abandoned, or have not begun in time. */
void runner_queries_sweep(struct runner *runner, struct query_queue *queue);

/* Send the next chunk of the large response that was set aside, and return whether one was sent. */
bool large_step_pass_chunk(struct runner *runner);

/* Serve the deferred queries. A fork takes milliseconds, so the answers of the last run are announced first. */
bool deferred_serve_some(struct runner *runner);

/* readers.c; for the state machine thread */
/* `should_return` of runner->services. Any thread. */
int runner_readers_should_return(void *context);

/* Whether the current query must start in a reader: a page of an export, or a query of a fragile method that was long
 * the last time. It then counts as interrupted before it has run. Also serves a request to unpin. */
bool runner_readers_take_query(struct runner *runner);

/* The current query, whose method is fragile, has run to its end. */
void runner_readers_end_fragile(struct runner *runner);

/* Drop the result of the current query, which was interrupted, and queue the query for a reader. Returns the answer for
 * now: an empty chunk, or an error. */
struct reply runner_readers_defer(struct runner *runner);

/* Queue the current query, which is a rehearsal, for a reader. Returns the answer for now, as above. Where no rehearsal
 * is possible, that answer is a success. */
struct reply runner_readers_queue_rehearsal(struct runner *runner);

/* In a fork: switch to the prepared channel with this board. From now on the runner uses neither the node's memory nor
 * an inherited lock. */
void runner_switch_channel(struct runner *runner, struct channel_board *board);

/* Pass on the output of readers, and start one if may_start. true = there is more to do immediately. */
bool runner_readers_step(struct runner *runner, bool may_start);
void runner_readers_close(struct runner *runner);

/* How many channels are mapped, for readers and for a snapshot's fork. */
unsigned runner_readers_count_channels(const struct runner *runner);

/* rehearsal.c; for the state machine thread */
/* Whether a command would have no effect outside its reader. channel_count: as for reader_ops.is_isolated(). */
bool runner_may_rehearse(const struct runner *runner, unsigned channel_count);

/* Put the command of this RECORD_QUERY into the new channel of a reader. */
void runner_rehearsal_prepare(const struct runner *runner, struct mailbox_record record, struct channel *reader);

/* In that reader: apply the command, and answer unless the state machine has failed. */
void runner_rehearse(struct runner *runner, bool is_quarantined);

/* calls.c; for the state machine thread */
/* Check the state machine's service, and show it to the node. A failure stops the runner. */
void runner_calls_start(struct runner *runner);
void runner_calls_close(struct runner *runner);

/* Fill run.call from the current command. false = this version has no such command, and *ret_refusal is the
 * answer. */
bool runner_call_stage(struct runner *runner, struct reply *ret_refusal);

/* Prepare and free the buffers of a step. Opening allocates nothing. */
void runner_step_open(struct step_run *step);
void runner_step_close(struct step_run *step);

/* Run a query of the kind COMMAND_CALL. Then take chunks while step.is_pending; `to` has LOCKSTEP_REPLY_BYTES_MAX
 * bytes. */
void runner_step_run(struct runner *runner, const char *client, const uint8_t *query, size_t query_bytes);
void runner_step_take_chunk(struct step_run *step, uint8_t *to, struct reply *ret);

/* Forget the output of the current step, if there is one. */
void runner_step_drop(struct step_run *step);

/* If the pending step is large, make it `large_step`. Returns whether it was. */
bool runner_step_set_aside(struct runner *runner);

/* events.c; for the state machine thread */
/* Whether the events of a typical command fit now. If not, the node wakes this thread later. */
bool runner_events_have_space(struct runner *runner);

/* `event` of runner->replies. */
void runner_events_add(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                       size_t count);

/* Record the current command with its answer. */
void runner_events_add_command(struct runner *runner, const struct reply *answer);

/* profile.c; for the state machine thread */
void runner_profile_open(struct runner *runner);

/* Commands or queries begin to run. The time since the last span belongs to no method. */
static inline void runner_profile_resume(struct runner *runner, bool runs_queries, uint64_t now_ns)
{
    runner->profile.runs_queries = runs_queries;
    runner->profile.span_ns = now_ns;
}

/* Charge the time since the last span to the calls that were counted meanwhile. */
void runner_profile_end_span(struct runner *runner, uint64_t now_ns);

/* The next call is one of this method of the service. */
void runner_profile_begin_method(struct runner *runner, const struct service_method *method);

/* Count the current command or query, whose enum command_kind is `kind`. A negative code is a fault that the runner
 * has detected, and `reply` is then the reason. */
void runner_profile_answer(struct runner *runner, uint32_t kind, int32_t code, struct slice reply);

/* Charge the time of the current query, which was interrupted, without counting a call. */
void runner_profile_drop_call(struct runner *runner);

/* The row of the method that a reader has run. */
uint32_t runner_profile_row_of_reader(struct runner *runner, const struct channel *reader);

/* Add all calls and reports in the channel of a reader that has ended to this row. */
void runner_profile_merge(struct runner *runner, uint32_t row, struct channel *reader);

/* Count and report a query or a rehearsal whose reader has failed. */
void runner_profile_add_crash(struct runner *runner, const struct channel *reader, enum reader_use use,
                              const struct backtrace *backtrace, const char *why);

/* `name_call`, `end_call`, `record_stack` and `run_traced` of runner->services. The last is in exceptions.c. */
void runner_profile_record_stack(void *context);
int runner_run_traced(void *context, int (*function)(void *argument), void *argument);
void runner_profile_name_call(void *context, const char *scope, const char *name);
void runner_profile_report_budget(void *context, uint64_t used, uint64_t budget);
void runner_profile_end_call(void *context, int32_t code, const char *why, size_t why_bytes);

/* Only this thread writes the counters, so it needs no atomic addition. */
static inline void profile_counter_add(_Atomic uint64_t *counter, uint64_t amount)
{
    atomic_store_explicit(counter, atomic_load_explicit(counter, memory_order_relaxed) + amount, memory_order_relaxed);
}

/* dry_run_checks.c; for the state machine thread */
/* Do the next part of what the leader's dry run wants to know, and return whether more remains. The counts come first,
 * because the operator may have to confirm them. */
bool runner_examine_state(struct runner *runner);

/* dry_run_comparison.c; for the state machine thread */
/* Fill channel.declarations, if the node has asked for them. */
void runner_publish_declarations(struct runner *runner);

/* Call the state machine's restore(). If the node has given declarations, begin the comparison before that. */
int runner_restore_observed(struct runner *runner, struct lockstep_reader *reader);

/* Do a step of the comparison, if there is one, and return whether any may remain. */
bool runner_compare_versions(struct runner *runner);
void runner_comparison_close(struct runner *runner);

/* row_counts.c; for the state machine thread */
/* Count further rows into channel.row_counts. Returns whether any remain. */
bool runner_count_rows(struct runner *runner);

/* tables.c; for the state machine thread */
/* Create runner->map. ENOMEM. */
int runner_map_open(struct runner *runner);

/* Stop the runner, because the map has failed; see `on_failure` of struct map_env. The context is the runner. */
void runner_tables_fail(void *context, uint64_t table_id, int error);

/* Take the node's offer of a manifest, if there is one. Call this between runs. A failure stops the runner. */
void runner_tables_take_offer(struct runner *runner);

/* Whether a snapshot for the disk would flush the memtable now. */
bool runner_memtable_is_flushed(const struct runner *runner);

/* The current call has timed out. The map reports its reads only between operations, of which a few can take that long
 * on a slow disk. So check now, and return whether that was progress. Async-signal-safe. */
bool runner_on_timeout(struct runner *runner);

/* Show the memtable's size to the node, and begin or end a write stall. Call this between runs. */
void runner_memtable_publish(struct runner *runner);

/* snapshot.c; for the state machine thread */
/* Whether the state is the one after a whole entry, as a snapshot for the disk needs it. */
bool runner_is_between_entries(const struct runner *runner);

/* Restore the snapshot in the inbox, if the setup announces one. A failure stops the runner. */
void runner_restore(struct runner *runner);

/* Record that an entry was applied: advance runner->base, and adopt the configuration if the entry has one. Returns
 * true if the run must end here, because a snapshot is due or the configuration is invalid. */
bool runner_snapshot_after(struct runner *runner, const struct entry_header *header, const uint8_t *entry);

/* Call this between runs. It freezes the state if a snapshot is due or wanted, or releases a state that was written.
 * true = there is more to do immediately. */
bool runner_snapshot_step(struct runner *runner);

/* Set the limit on memory for the running snapshot (X13). It depends on whether commands pause. */
void runner_snapshot_set_limit(struct runner *runner);
void runner_snapshot_close(struct runner *runner);

#endif
