/* SPDX-License-Identifier: Apache-2.0 */
/* versions.h - the versions of the state machine: which one the log names, their files, and the dry run of a new one.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_VERSIONS_H
#define LOCKSTEP_SERVER_NODE_APPLY_VERSIONS_H

#include "server/node/apply/apply.h"

/* --- machine_changes.c: which version applies which commands, and which commands are skipped, by the log (U1, X6).
 * A machine change is an upgrade, a rollback or a skip. Only committed machine-change entries count. */
/* The committed record. Valid until the configurations change. */
const struct machine_record *node_record(const struct apply *apply);
/* The entry of the newest committed machine change; 0 = none. */
raft_index node_machine_change_index(const struct apply *apply);
/* Whether the log holds a machine-change entry that is not committed yet. */
bool node_machine_change_is_pending(const struct apply *apply);

/* Whether a switch to this version would go back to the one before. Returning to a version that was itself rolled back
 * is an upgrade, from level 700 on. */
bool node_version_is_rollback(const struct apply *apply, const struct version_id *id);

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
    bool examines;    /* compare the row counts and the declarations, and try the way back */
};

/* The findings that the leader does not report to the other members. */
struct dry_run_details {
    uint64_t switch_pause_ns; /* how long commands would wait for the state to be converted; 0 until that is known */
    uint64_t pause_ns;        /* the same, plus the time for which they have waited for this dry run */
    uint64_t checking_ns;     /* for how long the rows have been checked; 0 before and after the check (BG5) */
    uint64_t checked_rows, check_total;
    char warning[384];                  /* from that check */
    bool misses_recent_work;            /* the replica fails, and only its newest snapshot could be checked */
    char why[NODE_WHY_BYTES_MAX + 128]; /* the reason of a failure, which a report may truncate */

    /* For the operator. Each text has any number of lines, and each line begins with a line break. */
    bool is_counting, is_going_back, is_comparing;
    bool is_examined;     /* the texts are complete, and pause_ns is known */
    char risks[4096];     /* how the upgrade endangers data, or the service */
    char drawbacks[4096]; /* what else the operator should know beforehand */
    char notes[4096];     /* what needs no decision, and what could not be examined */
};

const struct dry_run_details *node_dry_run_details(const struct apply *apply);
const struct dry_run_report *node_dry_run_report(const struct apply *apply);
/* For how long a dry run that began now would pause commands, judging by the last snapshot. */
uint64_t node_dry_run_expected_pause_ns(const struct apply *apply);
/* Begin the leader's dry run, in place of any other dry run. */
void node_dry_run_begin(struct apply *apply, const struct version_id *id, struct dry_run_scope scope);
void node_dry_run_end(struct apply *apply);
/* The version that the dry run tests. Its text is known when the dry run has passed. */
struct machine_version node_dry_run_version(const struct apply *apply);

#endif
