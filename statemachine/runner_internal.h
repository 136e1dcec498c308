/* SPDX-License-Identifier: Apache-2.0 */
/* runner_internal.h - the private parts of a runner. Only the files runner*.c include this header.
 *   runner.c            applies blocks, answers queries, publishes hashes; the functions for the loop
 *   runner_snapshot.c   freezes, writes, reads and replaces the state */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNNER_INTERNAL_H

#include <assert.h>
#include <stdatomic.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "statemachine/runner.h"
#include "statemachine/mailbox.h"

enum {
    HASH_EVERY = 1024,
    CHECKPOINT_NS = 1000000000, /* H3: the first block in each such period of log time is a checkpoint */
    HASH_SLOTS = 4,
    QUERIES_A_STEP_MAX = 256,
    /* wake the loop after so many answers, so that the first answers of a slow batch need not wait for its end */
    ANSWERS_A_WAKE = 256,
};

/* The header of a record in a queue. The bytes of the query or the reply follow. */
struct query_record {
    uint64_t tag, entity;
    raft_index min_index;
    uint64_t session, seq; /* set when the record asks for the outcome of a session's command */
};

/* A record in the queue `answers` is a struct runner_answer, followed by the body of its reply. */
enum { ANSWER_BYTES_MAX = sizeof(struct runner_answer) + LOCKSTEP_REPLY_BYTES_MAX };

static_assert(ANSWER_BYTES_MAX + MAILBOX_RECORD_HEADER_BYTES <= RUNNER_REPLIES_BYTES_MIN / 2, "one always fits");

/* Hashes that any thread may read. The writer fills the next slot and then increments `published`. A reader therefore
 * has time for HASH_SLOTS - 1 publications before its slot is overwritten. */
struct hash_board {
    struct hash_slot {
        _Atomic uint64_t index, state_low, state_high, reply_low, reply_high;
    } slots[HASH_SLOTS];
    _Atomic uint64_t published; /* the newest hashes are in slot published % HASH_SLOTS */
};

/* The way of a command through the machine. */
enum command_state {
    COMMAND_NONE,     /* the machine has no command -> STAGED [stage_command] */
    COMMAND_STAGED,   /* ready for the machine -> TAKEN [apply_next] */
    COMMAND_TAKEN,    /* the machine is applying the command -> ANSWERED [apply_answer] */
    COMMAND_ANSWERED, /* the machine may still use the command -> NONE [finish_command] */
};

struct run {
    struct lockstep_batch face; /* must be first: the machine gets a pointer to this member */
    struct runner *runner;
    raft_index limit; /* the last block that this run may apply */
    uint64_t bytes_left;
    log_position answer_from;
    bool pinned, from_log;
    ring_pos pin;
    /* The current block. */
    bool in_block;
    const uint8_t *block;
    struct block_header header;
    struct block_cursor cursor;
    /* The current command. */
    struct lockstep_command command;
    enum command_state state;
    uint8_t *answer;    /* room for the answer in the queue `answers`; NULL = no answer is wanted */
    bool ended;         /* batch->next has returned NULL */
    bool at_checkpoint; /* H3: the run ended behind a checkpoint */
    bool out_of_room;   /* the run ended because `answers` has no room */
};

struct query_run {
    struct lockstep_replies face; /* must be first: the machine gets a pointer to this member */
    uint8_t *answer;
    bool answered, failed;
    int32_t code;
    size_t reply_bytes;
};

/* A complete state that was read from a snapshot. */
struct runner_state {
    void *machine;
    struct sessions *sessions;
    struct block_base base; /* the last block that was applied */
    struct lockstep_hash reply_hash;
    struct runner_configuration configuration;
    uint64_t cluster_id; /* the cluster id of the configuration in force */
    uint64_t bytes;      /* size of the snapshot */
};

/* NONE -> FREEZING (machine's thread: copy the sessions, in steps) -> READY (snapshot writer: write the state) ->
 * WRITTEN -> NONE (machine's thread: release the frozen state) */
enum frozen { FROZEN_NONE, FROZEN_FREEZING, FROZEN_READY, FROZEN_WRITTEN };

struct runner {
    struct runner_options options;
    const struct lockstep_machine *table;
    void *machine;
    struct lockstep_host services;
    struct ring *ring;
    struct storage_reader *reader;
    struct mailbox queries, answers;

    /* Written by the loop, read by the machine's thread. */
    _Atomic raft_index commit;
    _Atomic log_position answer_from;
    /* Only for the loop. */
    bool answer_held; /* runner_answer_next() has returned the oldest answer, which must still be removed */

    /* Only for the machine's thread. */
    raft_index next_index;
    uint32_t next_offset;       /* the next command's offset in block next_index; BLOCK_HEADER_BYTES = the beginning */
    log_position next_position; /* 0 = unknown before the first block */
    bool stopped;
    struct run run;
    struct lockstep_replies replies; /* given to the machine's apply */
    struct query_run query;
    struct lockstep_hash reply_hash;
    struct sessions *sessions;
    uint32_t unannounced; /* answers since the loop was last woken */

    /* Written by the machine's thread, read by any thread. */
    _Atomic raft_index applied_index;
    _Atomic log_position applied_position;
    /* release: pairs with the acquire in runner_status_read(). Written after error_index and error_position */
    _Atomic int error;
    _Atomic raft_index error_index;
    _Atomic log_position error_position;
    _Atomic bool parked;
    _Atomic(const char *) call_function; /* these three: struct runner_call */
    _Atomic uint64_t call_number;
    _Atomic log_position call_position;
    _Atomic uint64_t queries_run, commands, batches, log_reads, repeated;
    _Atomic uint32_t session_count;
    _Atomic uint64_t session_due_ns;
    /* Snapshots. In state READY the frozen state belongs to the snapshot writer, otherwise to the machine's thread. */
    _Atomic int frozen;   /* enum frozen; release and acquire hand the members below over */
    void *frozen_machine; /* from the machine's snapshot_begin */
    uint8_t *frozen_sessions;
    uint64_t frozen_sessions_bytes;
    struct {
        struct block_base base;
        struct lockstep_hash state_hash, sessions_hash, reply_hash;
        struct runner_configuration configuration;
        uint64_t bytes; /* size of the snapshot; runner_snapshot_write() sets it at the end */
    } frozen_is;
    _Atomic uint64_t snapshot_interval; /* the next snapshot is due after so many bytes of blocks */
    _Atomic bool snapshot_allowed, snapshot_wanted, halt, halted;
    _Atomic(struct runner_state *) replacement; /* from the loop to the machine's thread */
    /* Only for the machine's thread. */
    struct block_base base; /* the last block that was applied; index 0 = none */
    struct runner_configuration configuration;
    uint64_t cluster_id;  /* the cluster id of the configuration in force (E7) */
    uint64_t bytes_since; /* bytes of blocks that were applied since the last snapshot */
    uint64_t snapshot_ns; /* log time of the last snapshot, or of the first block; 0 = there was neither */
    bool snapshot_due;

    struct hash_board hashes, checkpoint;
};

/* runner.c */
void runner_log(struct runner *runner, const char *format, ...) __attribute__((format(printf, 2, 3)));
void runner_publish_hashes(struct runner *runner, raft_index index);
/* X9: the machine's thread enters this function of the machine, and has returned from it. */
void runner_call_begin(struct runner *runner, const char *function);
void runner_call_end(struct runner *runner);
void runner_publish_applied(struct runner *runner);
/* M2: never call the machine again. If the runner has stopped before, the first error stays. */
void runner_stop(struct runner *runner, int error, raft_index index, log_position position);

/* runner_snapshot.c; for the machine's thread */
/* A block was applied. true = a snapshot is due, so the run must end here. */
bool runner_snapshot_after(struct runner *runner, const struct block_header *header, const uint8_t *block);
/* Call this after a run, at the end of a block. It freezes the state if a snapshot is due, releases a state that was
 * written, or installs a new state. true = there is more to do at once. */
bool runner_snapshot_step(struct runner *runner);
bool runner_is_halted(struct runner *runner);
/* The snapshot part of runner_open() and runner_close(). */
int runner_snapshot_open(struct runner *runner);
void runner_snapshot_close(struct runner *runner);

#endif
