/* SPDX-License-Identifier: Apache-2.0 */
/* runner.h - runs a state machine: restores a snapshot, applies entries, answers queries and takes snapshots.
 *
 * A runner knows only its state machine and its channel (channel.h). In the server, each runner has a dedicated
 * process (X1); tests and the kit call the runner directly. A runner starts once and never recovers: after a fault,
 * the node starts another one.
 *
 * Threads: the state machine thread calls runner_work(), and the snapshot writer thread calls runner_write().
 * Rules, defined in ../README.md: E10 applied-once; H10 outcomes; H11 comparable-hashes. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_RUNNER_H
#define LOCKSTEP_STATEMACHINE_RUNNER_RUNNER_H

#include "statemachine/runner/channel/channel.h"

struct runner;

enum runner_thread { RUNNER_MACHINE, RUNNER_WRITER, RUNNER_THREADS };

/* How a host runs long queries in readers (H9): reader_process.h forks, while the kit and the simulator stay in their
 * process. Only the state machine thread calls these functions. */
struct reader_ops {
    void *context;

    /* Whether to interrupt the current query, which began at this time of env.now_ns(). Its polls count from 1. */
    bool (*should_defer)(void *context, uint64_t began_ns, uint64_t poll_number);

    /* Start a reader, which calls runner_reader_enter() and runner_reader_answer(). Returns a number above 0 that
     * identifies the reader, or a negative errno. */
    int (*start)(void *context, struct runner *runner);

    /* Whether the reader has ended; if so, *ret_fault says how. Never blocks, and is not called again after true. */
    bool (*has_ended)(void *context, int reader, struct machine_fault *ret_fault);

    /* A pinned reader has got another query, so its answer is due soon. NULL = a reader cannot run beside the runner,
     * and so pins are ignored. */
    void (*on_resume)(void *context);

    /* In a reader that runs beside the runner: exit immediately, because nobody waits for the answer. */
    void (*exit)(void *context);

    /* Whether a reader would get a complete and private copy of the state machine, and so may change its state. The
     * runner has mapped channel_count channels for readers. NULL = never. */
    bool (*is_isolated)(void *context, unsigned channel_count);

    /* The rest is only for runner_env.snapshot_forks, which also uses `exit`, and has_ended() on the writer thread. */

    /* Fork for a snapshot. Returns like start(), and 0 in the fork, which reports a crash on this board. */
    int (*fork_snapshot)(void *context, struct channel_board *board);

    /* In that fork: end the process after this time, unless this is called again; 0 = never. */
    void (*set_alarm)(uint64_t timeout_ns);
};

/* Long queries, exports and rehearsals each have so many readers. */
enum {
    RUNNER_CALLER_READERS_MAX = 2, /* for one caller */
    RUNNER_READERS_MAX = 8,        /* for all callers together */
};

/* Services of the hosting process. Both threads call these functions, unless noted otherwise. */
struct runner_env {
    void *context;
    void (*wake_node)(void *context);
    void (*wake)(void *context, enum runner_thread thread);

    /* Sleep until this thread is woken. Called only if a snapshot or one command's events fill their mailbox. */
    void (*wait)(void *context, enum runner_thread thread);

    /* A snapshot begins (true); a snapshot or the start has ended (false). Only on the state machine thread. May be
     * NULL.
     * sessions_bytes  the memory that the runner itself needs for this snapshot; 0 at the end */
    void (*snapshotting)(void *context, bool active, uint64_t sessions_bytes);

    /* A monotonic clock that times queries and runs. May be NULL. */
    uint64_t (*now_ns)(void *context);

    /* A monotonic clock that is cheap enough to read after every command (costs.h). NULL = commands cost nothing. */
    uint64_t (*coarse_ms)(void *context);

    /* An unpredictable number for a query, also in a reader. NULL = queries are repeatable. */
    uint64_t (*random)(void *context);

    /* Write the calling thread's stack as the offsets of a struct backtrace. May be NULL. */
    void (*read_stack)(uint32_t ret_offsets[BACKTRACE_CALLS_MAX]);

    /* As in struct lockstep_host. Each may be NULL. */
    void (*record_crash)(const char *cause, const uintptr_t *addresses, size_t address_count);
    uint64_t (*memory_left)(void *context);

    /* Whether there is enough free memory to triple the state (X11). State machine thread only. May be NULL. */
    bool (*has_memory)(void *context);

    /* Whether memory usage has grown substantially since the first call. State machine thread only. May be
     * NULL. */
    bool (*has_grown)(void *context);

    /* The address of this offset in a read-only mapping of data.mdb. Only on the state machine thread. May be
     * NULL. */
    const uint8_t *(*log_at)(void *context, uint64_t offset);

    /* Where the SSTables are. May be NULL if no manifest is ever offered. */
    const struct disk *disk;
    const char *state_directory;

    /* How much the calling thread has read from the disk, not counting the page cache. May be NULL. */
    uint64_t (*disk_read_bytes)(void *context);

    /* Terminate the process, because the map has failed; the fault is on the board. If this is NULL, the current call
     * continues with wrong results from the map, and its output is dropped. */
    void (*exit)(void *context);

    bool drops_nested_fields; /* from declarations_file_drops_fields(); matters only in a dry run */

    bool rests; /* the host heeds runner_rest_ns(), so background work may pause. Needs now_ns */

    const struct reader_ops *readers;        /* NULL = no query is interrupted */
    const struct reader_ops *snapshot_forks; /* NULL = lockstep_machine.snapshot_in_fork is ignored */
};

/* Make a runner; the first runner_work() opens the state machine. `memory` is a prepared channel. The channel and
 * the table must stay valid until runner_close(). ENOMEM; EINVAL: a limit of the sessions is out of range. */
int runner_open(void *memory, const struct lockstep_machine *table, const struct runner_env *env, struct runner **ret);

/* Tune malloc() for the runner's map, if it has one. For a process that is dedicated to this runner. */
void runner_tune_malloc(const struct runner *runner);

/* Close the state machine and free the runner, after both threads have left it. Accepts NULL. */
void runner_close(struct runner *runner);

/* Do a limited amount of work: start, apply a run of entries, answer queries. true = there is more to do
 * immediately. */
bool runner_work(struct runner *runner);

/* After runner_work() has returned false: when to call it again even without a wake-up. UINT64_MAX = never. */
uint64_t runner_rest_ns(const struct runner *runner);

/* Write the frozen state into the channel, if a state is frozen. Equal states give equal bytes, unless only one has
 * been flushed. Also frees what the map no longer needs. */
void runner_write(struct runner *runner);

/* For a handler of SIGBUS. If the address is in an SSTable, report that as the fault, and call env->exit. */
void runner_on_bus_error(struct runner *runner, const void *address);

/* For the handler of a hung call. Identify its command, so that it can be skipped without a second attempt. */
void runner_on_hang(struct runner *runner);

/* Whether any query waits for a reader or has one. Nothing wakes the state machine thread when a reader ends, so the
 * host must then call runner_work() from time to time. */
bool runner_has_readers(const struct runner *runner);

/* --- for a reader, within reader_ops.start() --- */

/* Switch the runner to the reader's own channel. From now on it uses neither the node's memory nor an inherited
 * lock. */
void runner_reader_enter(struct runner *runner);

/* Run the reader's query or rehearsal, and write the whole answer into that channel. */
void runner_reader_answer(struct runner *runner);

/* Sleep until the reader has another query. false = there will be none, as for every reader that is not pinned. */
bool runner_reader_await_query(struct runner *runner);

/* For a reader that has not forked: switch back, even after a longjmp() out of the query. */
void runner_reader_leave(struct runner *runner);

/* --- for a debugger, between two calls of runner_work(); no node calls these --- */

/* Apply no command from this position on, and answer queries there, even within an entry. The runner has not passed
 * the position.
 * position  0 = pause no more, and leave out the rest of the entry in which the runner pauses
 * answers   whether commands get answers and events from now on */
void runner_pause_at(struct runner *runner, log_position position, bool answers);

/* The state machine that a started runner has opened, and the runner's ends of the mailboxes. */
void *runner_machine(const struct runner *runner);
struct channel *runner_channel(struct runner *runner);

/* Run a query immediately. The answer has no position, so an unchanged answer has the same bytes. The body of a step
 * has the responses, or the text of a rejection. The body is valid until the next query in this process. */
struct reply runner_ask(struct runner *runner, const struct query_record *query, const uint8_t *bytes, size_t count);

/* --- snapshots without a runner --- */

/* The body of a configuration entry. */
struct runner_configuration {
    raft_index index; /* 0 = none: the configuration of the bootstrap record is in force */
    uint32_t count;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
};

/* The functions below never need more than this many bytes of a snapshot. */
enum { RUNNER_PEEK_BYTES = 256 + CONFIGURATION_BYTES_MAX + sizeof(struct lsm_totals) };
/* Read the last entry and the checked configuration from the beginning of a snapshot, without a state machine. Any
 * thread. ECORRUPT; EFOREIGN: the snapshot is not of the state machine with this name; EVERSION. */
int runner_snapshot_peek(const uint8_t *bytes, size_t count, const char *machine, struct entry_base *ret_base,
                         struct runner_configuration *ret_configuration);

/* Read whether a snapshot needs SSTables, and the totals of its map; they are zero if it has no map. Any thread.
 * ECORRUPT; EVERSION. */
int runner_snapshot_peek_map(const uint8_t *bytes, size_t count, bool *ret_flushed, struct lsm_totals *ret_totals);

#endif
