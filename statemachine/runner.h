/* SPDX-License-Identifier: Apache-2.0 */
/* runner.h - runs a machine: applies the committed commands, answers queries, takes and restores snapshots.
 * Two threads use a runner. The loop reports the commit index, adds queries and collects answers. The machine's thread
 * calls runner_work(), which applies at most one batch, answers some queries, and returns without waiting.
 * Rules, worded in README.md: M1 applied-once; M2 never-skip; M4 bounded-mailbox; M6 comparable-hashes. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_H
#define LOCKSTEP_STATEMACHINE_RUNNER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "base/reply.h"
#include "statemachine/plugin.h"
#include "statemachine/sessions.h"
#include "storage/configuration.h"
#include "storage/log.h"

struct runner;

/* Room for two of the longest answers, so that one always fits, even if the queue's end must stay unused. */
enum { RUNNER_REPLIES_BYTES_MIN = 4 * LOCKSTEP_REPLY_BYTES_MAX };

/* The body of the last configuration block that was applied. */
struct runner_configuration {
    raft_index index; /* 0 = none was applied: the configuration of the birth record is in force */
    uint32_t count;
    uint8_t bytes[CONFIGURATION_BYTES_MAX];
};

struct runner_options {
    const struct plugin *plugin; /* must stay valid until runner_close() */
    struct storage *storage; /* the log: blocks come from its ring, or from the stored log if they have left the ring */
    raft_index start_index;  /* the first block to apply: the first that the log still has */
    uint64_t replies_bytes;  /* size of the answer queue; a power of two, at least RUNNER_REPLIES_BYTES_MIN */
    uint64_t queries_bytes;  /* size of the query queue; a power of two. A query may use at most half of it */
    uint32_t
        batch_bytes_max; /* how many bytes of blocks one runner_work() may apply; a single block is always allowed */
    struct session_limits sessions; /* the same on every node of the cluster */
    uint64_t cluster_id;            /* the cluster id in the birth record */
    uint64_t snapshot_after_bytes;  /* take a snapshot after so many bytes of blocks (N1); 0 = take no snapshots */
    /* the next snapshot is due after so many bytes at the latest, even if the last snapshot is large; 0 = no limit */
    uint64_t log_bytes_max;
    uint64_t snapshot_age_ns;        /* take a snapshot after so much log time, too; 0 = only by bytes */
    struct lockstep_reader *restore; /* start from this snapshot instead of start_index; NULL = none */
    /* Wake the loop: answers are ready. Called on the machine's thread. */
    void (*wake_loop)(void *context);
    /* Wake the machine's thread: there is work. Called on the loop. */
    void (*wake_machine)(void *context);
    /* Wake the snapshot writer: a frozen state is ready. Called on the machine's thread. NULL is allowed if no
     * snapshots are taken. */
    void (*wake_snapshots)(void *context);
    /* Write a log line for the machine. Called on the thread that called the machine. */
    void (*log)(void *context, const char *line);
    void *context;
};

/* Make the runner and its machine. Allocates all memory that the runner will need. Call this before the
 * machine's thread starts.
 * Errors  ENOMEM; EINVAL: a size is out of range, or the machine's open failed; with `restore`, also those
 *         of runner_state_read() */
int runner_open(const struct runner_options *options, struct runner **ret);
void runner_close(struct runner *runner); /* call this after the machine's thread has ended; takes NULL */

/* --- for the loop --- */

/* The blocks up to `commit` are committed: apply them. */
void runner_commit(struct runner *runner, raft_index commit);
/* Produce answers for the commands from this position on, because this node appended them; UINT64_MAX = for none. Call
 * this before the first such command is committed. Replies to earlier commands only enter the reply hash. */
void runner_answer_from(struct runner *runner, log_position first);
/* Run a query as soon as min_index has been applied. min_index must be committed. Queries run in the order of these
 * calls. The bytes are copied.
 * Errors  EFULL: retry later; ETOOBIG: longer than half of the queue. */
int runner_query(struct runner *runner, uint64_t tag, uint64_t entity, raft_index min_index, const uint8_t *query,
                 uint32_t bytes);
/* Ask whether a session's command was applied, and for its answer. Otherwise like runner_query(). */
int runner_outcome(struct runner *runner, uint64_t tag, uint64_t session, uint64_t seq, raft_index min_index);

enum runner_answer_type { RUNNER_ANSWER_APPLIED = 1, RUNNER_ANSWER_QUERY = 2, RUNNER_ANSWER_OUTCOME = 3 };

struct runner_answer {
    enum runner_answer_type type;
    union {
        log_position position; /* of a command: the position of this copy */
        uint64_t tag;          /* otherwise: the tag that was given to runner_query() or runner_outcome() */
    };
    /* The body is valid until the next call of runner_answer_next(). The errors:
     * command  those of sessions_judge(); EFULL: too many sessions
     * query    EINVAL: the machine has no queries, or this query failed; EUNAVAILABLE: the machine stopped or was parked
     *          before min_index
     * outcome  those of a query and of sessions_find(). Without an error, position 0 = the command was not applied. */
    struct reply reply;
};
/* Get the next answer, in the order in which commands and queries ran. false = there is none now. */
bool runner_answer_next(struct runner *runner, struct runner_answer *ret);

/* --- for the machine's thread --- */

/* Do a limited amount of work: apply blocks and answer queries. Returns true if there is more to do at once. */
bool runner_work(struct runner *runner);

/* --- snapshots ---
 * To take a snapshot, the machine's thread freezes the state at the end of a block. Another thread writes the frozen
 * state, while the machine continues to apply commands. Then the machine's thread releases the frozen state.
 * To install a snapshot from a leader, runner_state_read() reads it into a second machine, while the first still answers
 * queries. Then the machine's thread replaces the first machine by the second in a single step. */

/* Set whether snapshots may be taken now. Loop. */
void runner_snapshot_allow(struct runner *runner, bool allow);
/* Take a snapshot at the end of the current block, even if none is due or allowed. Returns false if this runner takes
 * no snapshots. Loop. */
bool runner_snapshot_want(struct runner *runner);
/* How many bytes of blocks must follow the newest snapshot before the next is due. Any thread. */
uint64_t runner_snapshot_interval(const struct runner *runner);
/* Whether a frozen state is ready to be written; *ret is the last block that it contains. Snapshot writer. */
bool runner_snapshot_ready(struct runner *runner, struct block_base *ret);
/* Write the frozen state. Equal states give equal bytes. Returns the error of `writer`, or a negative error of the
 * machine. Snapshot writer. */
int runner_snapshot_write(struct runner *runner, struct lockstep_writer *writer);
/* The frozen state is no longer needed, whether it was written or not. Snapshot writer. */
void runner_snapshot_done(struct runner *runner);

struct runner_state;
/* Read a snapshot into a new machine, and check its hashes. Any thread; allocates.
 * Errors  ECORRUPT: not a snapshot, damaged, or refused by the machine; EFOREIGN: of another machine, or of a cluster
 *         with other session limits; EVERSION; EINVAL: the machine has no restore; ENOMEM; any error of `reader`. */
int runner_state_read(struct runner *runner, struct lockstep_reader *reader, struct runner_state **ret, char *why,
                      size_t why_room);
void runner_state_free(struct runner *runner, struct runner_state *state); /* takes NULL */
struct block_base runner_state_base(const struct runner_state *state);
const struct runner_configuration *runner_state_configuration(const struct runner_state *state);

/* Stop applying blocks; queries are still answered. When runner_halted() returns true, the state may
 * be replaced. Loop. */
void runner_halt(struct runner *runner);
bool runner_halted(const struct runner *runner);
/* Whether blocks are applied: runner_halt() was not called, or runner_replace() has finished. The loop is woken
 * when that changes. */
bool runner_goes_on(const struct runner *runner);
/* Replace the machine and its sessions by this newer state, and continue with the block after it. The runner takes
 * ownership of `state`. Loop. */
void runner_replace(struct runner *runner, struct runner_state *state);

/* --- for any thread --- */

/* M6: the hashes of a replica after the block `index`. */
struct runner_hashes {
    raft_index index;
    struct lockstep_hash state, replies;
};
/* H3: the hashes at the newest checkpoint; index 0 = this runner has reached none yet. Any thread. */
struct runner_hashes runner_checkpoint(const struct runner *runner);

/* X9: the call into the machine that the machine's thread is making. The fields are read one by one, so they belong
 * together only if two reads give the same values. */
struct runner_call {
    const char *function;  /* a static string, such as "apply"; NULL = the thread is not in the machine */
    uint64_t number;       /* counts the calls */
    log_position position; /* the command that apply() has taken; 0 = none */
};

struct runner_status {
    raft_index applied_index;
    log_position applied_position;
    raft_index hash_index; /* the index at which both hashes were taken (H3) */
    struct lockstep_hash state_hash, reply_hash;
    bool has_state_hash;
    /* Nonzero: the machine has stopped for good. EINVAL: the machine answered FATAL or broke the contract; ECORRUPT,
     * EIO: a block could not be read; EVERSION: a command has a kind that this version does not know. */
    int error;
    raft_index error_index;
    log_position error_position;
    /* a block has a required type that this version does not know: the node votes, but applies no further blocks */
    bool parked;
    struct runner_call call;
    uint64_t queries, commands, batches, log_reads;
    bool can_snapshot; /* the machine offers snapshots; otherwise the whole log is kept */
    uint64_t repeated; /* commands that were not applied again, because a copy had been applied before */
    uint32_t sessions; /* open sessions */
    /* the log time at which the next session expires if nothing touches it; UINT64_MAX = there is none */
    uint64_t session_due_ns;
};
void runner_status_read(const struct runner *runner, struct runner_status *ret);
raft_index runner_applied_index(const struct runner *runner);
uint64_t runner_session_due_ns(const struct runner *runner); /* the same value as in the status */

#endif
