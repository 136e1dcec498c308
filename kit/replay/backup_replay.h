/* SPDX-License-Identifier: Apache-2.0 */
/* backup_replay.h - restores and applies a backup as a starting node would, but keeps no files, and can pause before
 * any command. This is the engine of `backup verify --restore` and `machine replay`. The backup's plugins run in
 * confined child processes.
 * Thread: main. */
#ifndef LOCKSTEP_KIT_REPLAY_BACKUP_REPLAY_H
#define LOCKSTEP_KIT_REPLAY_BACKUP_REPLAY_H

#include "kit/harness/child_process.h"
#include "kit/replay/tables.h"
#include "storage/backup/plan.h"

#define REPLAY_CALL_TIMEOUT_NS LOCKSTEP_SECONDS(30)

enum { REPLAY_WHY_BYTES = 2048 };

struct replay_version {
    struct log_point from;
    log_position first_position;
    struct machine_version is;
};

/* A command of the log. The pointers are valid until the next call of the replay. */
struct replay_command {
    struct command_view view;
    struct entry_header entry;
};

/* Zero the struct, and set the first group of members. */
struct replay {
    struct backup_plan *plan;
    struct child_process *child; /* in which the present version runs */
    uint64_t call_timeout_ns;
    bool describes;               /* fill in each plugin's info and service */
    bool shows_output;            /* of the state machine */
    backup_progress_fn *progress; /* may be NULL */
    /* Replaces the version that applied substitute_position; NULL = none. */
    const struct machine_under_test *substitute;
    log_position substitute_position;
    log_position unskipped; /* this command is applied although the cluster has skipped it; 0 = none */

    /* These may be changed between calls. The replay sets orders.pause_position. */
    bool checks_invariant, shows_log;
    struct child_orders orders;

    /* Results. */
    log_position position; /* of the next command */
    bool has_arrived; /* at the position that replay_advance() was given last; the state machine then answers queries */
    struct slice answer; /* of the child process in the last replay_advance(), also after a failure */
    void (*on_results)(void *context, struct slice results); /* if set, it gets that answer in parts, as they come */
    void *on_results_context;
    struct replay_version substituted;
    uint64_t commands; /* that earlier versions have applied */
    char why[REPLAY_WHY_BYTES];

    /* The history after the base `planned`. */
    struct archive_path planned;
    struct runner_setup setup;
    struct machine_version writer; /* of the snapshot */
    struct entry_base base;
    log_position end; /* after the last command */
    bool has_pairs;   /* see struct backup_head */
    uint64_t log_bytes;
    uint64_t skipped_count;
    struct buffer versions, skips; /* of struct replay_version and struct skipped_command */
    struct buffer machines;        /* of pointers to struct machine_under_test, for the files of all bases so far */

    /* The run. */
    struct replay_tables tables;
    size_t next_version;
    struct buffer applied_skips; /* without `unskipped` */
    struct replay_reader *reader;
    struct buffer entries; /* from the first entry with a command of the last replay_advance() on */
    size_t fed_bytes;      /* the prefix of `entries` that the child has received */
    bool is_ending;        /* the version ends in the entry at fed_bytes, which was sent, too */
    struct entry_base fed; /* after the last entry sent to the child */
    struct replay_place {
        size_t entry_offset, command_offset;
        log_position position;
    } found; /* where replay_find() continues */
};

/* Functions return 0; ECORRUPT if the state machine failed and its process is gone; EABI if a plugin cannot be
 * loaded on this host; or an error of backup_plan_read(). replay->why then has a message for the user. */

/* Restore the snapshot of plan->base in a new process. */
int replay_start(struct replay *replay);

/* Apply a limited number of the commands before `until`, or let the next version take over. Repeat the call until
 * the replay has arrived; the end of the log counts as `until`. After a failure, replay->position is that of the
 * command which was not finished. */
int replay_advance(struct replay *replay, log_position until);

/* At the end of the log, after plan->end was raised: let replay_advance() continue with the new entries. They must
 * not contain a skip or an upgrade. */
int replay_extend(struct replay *replay);

/* Find a command of the last replay_advance(), or a later command. Rising positions are found fastest. false = there
 * is none. */
bool replay_find(struct replay *replay, log_position position, struct replay_command *ret);

/* After replay_start(): the state machine that applies this command. */
int replay_machine_at(struct replay *replay, log_position position, const struct machine_under_test **ret);

/* The skip that begins with this command; NULL = there is none. */
const struct skipped_command *replay_skip_at(const struct replay *replay, log_position position);

void replay_close(struct replay *replay);

struct backup_restored {
    bool compared_hash;         /* the restored state has the hash() that the snapshot names */
    uint64_t commands, skipped; /* of the log after the snapshot; `commands` includes the skipped commands */
    unsigned versions;          /* that have run, one after the other */
    struct lockstep_hash hash;  /* of the final state; zero = the state machine has none */
};

/* Restore the snapshot of a backup, and apply the whole log. */
int replay_whole(struct backup_plan *plan, uint64_t call_timeout_ns, backup_progress_fn *progress,
                 struct backup_restored *ret, char *why, size_t why_capacity);

#endif
