/* SPDX-License-Identifier: Apache-2.0 */
/* opening.h - the state and the steps of storage_open(). Private to storage/open/; open.c runs the steps in order.
 * A step returns 0, or an error after writing its message with opening_refuse().
 * Thread: the caller's, before the storage's threads exist. */
#ifndef LOCKSTEP_STORAGE_OPEN_OPENING_H
#define LOCKSTEP_STORAGE_OPEN_OPENING_H

#include "storage/directory/boot.h"
#include "storage/log/recovery.h"
#include "storage/state.h"

/* The state of storage_open(). */
struct opening {
    const struct storage_options *options;
    const char *journal_directory;
    struct format_levels levels;
    struct storage *storage;
    struct boot boot;         /* the current content of the file `boot` */
    struct boot next;         /* the record to write, which includes this start */
    uint64_t host_boot;       /* changes whenever the host reboots; 0 = not known */
    bool power_lost;          /* the host went down, and written frames that were not flushed may be missing */
    bool has_table;           /* data.mdb holds a state record */
    bool restarts_log;        /* options->replacement ends after data.mdb, and no transaction has stored that yet */
    struct kv_txn *txn;       /* reads data.mdb during the checks; NULL after boot_commit() */
    struct recovery recovery; /* the result of replaying the journal */
    struct storage_recovered *result; /* collects the corruption that the checks find */
    char *why;
    size_t why_capacity;
};

/* --- opening.c --- */

/* Write the error message for the user, and return rc. */
__attribute__((format(printf, 3, 4))) int opening_refuse(struct opening *o, int rc, const char *format, ...);

/* Pass on the result of a disk operation. If rc is an error, write a message that begins with `failure`. */
int opening_check_disk(struct opening *o, int rc, const char *failure);

int refuse_format(struct opening *o, const char *what, uint32_t version);

int opening_check_level(struct opening *o, uint32_t level);

/* Report a range of entries that the caller should fetch from other members. Ranges that do not fit the result are
 * found again by the next attempt to open. */
void missing_add(struct opening *o, const struct storage_missing *missing);

/* Append an element to s->configurations for the caller to fill. Returns NULL if out of memory. */
struct storage_configuration *configuration_add(struct storage *s, raft_index index);

/* Reject a ring that is smaller than the cluster agreed on. The leader may append entries that such a ring cannot
 * hold, and this node would then fall behind unnoticed (R10). */
int ring_check(struct opening *o, uint64_t uncommitted_bytes_max);

/* --- boot_checks.c --- */

/* Until a first start has completed, every start creates the journal anew, replacing any existing one. Make sure
 * that this cannot destroy the journal of another node, for example one with the same journal_dir. A journal from
 * this directory's own interrupted start is recognized by its id, which is stored in `boot` beforehand. */
int journal_absent_or_own(struct opening *o);

/* Read and validate the file `boot`, and prepare this start's record in o->next. Writes nothing. */
int boot_prepare(struct opening *o);

/* Write the file `boot` with this start. `stored`: the start that data.mdb names, or will name. */
int boot_store(struct opening *o, uint64_t stored);

/* --- stored_log.c --- */

/* Open data.mdb, and check that the state record belongs with this member and the file `boot`. */
int table_open(struct opening *o);

/* Read the whole newest snapshot, because the state machine starts from it. This check comes last: if only the snapshot
 * is corrupt, the directory can be repaired (J7). */
int snapshots_check(struct opening *o);

int snapshots_recover(struct opening *o);

/* Initialize the state record of an empty log for a first start. boot_commit() writes the record later. */
void table_bootstrap(struct opening *o);

/* Repair data.mdb with the caller's patches. A patch is an intact copy of an entry that an earlier storage_open()
 * reported as missing. The report included the entry's checksum, taken from the next entry or the state record, so
 * the caller could fetch the right version from any member. */
int log_patch(struct opening *o);

/* Verify the log down to the entry `first`, newest entry first. Each entry holds the checksum of the previous one, so
 * reading backwards identifies a corrupt or missing entry. The state machine would read the log now anyway.
 * A corrupt entry that the snapshot covers is not needed, and the log then begins after the snapshot (J7). */
int log_check(struct opening *o, raft_index first);

/* Set stored_base from the last entry in data.mdb, after checking that the state record names that same entry. The
 * checksum chain alone would not reveal entries that are missing from the end. */
int table_last(struct opening *o);

/* Read the newest configuration in data.mdb. It is committed; configurations of later entries may still be
 * truncated. */
int configuration_stored(struct opening *o);

/* Return the format level that this build must support to use the directory. The newest configuration counts even if
 * this node does not know it to be committed, because the other members may have committed it (U9). */
uint32_t opening_newest_level(const struct opening *o);

/* Reject a log that this release cannot continue (U9). An empty log needs nothing, whatever its bootstrap record says:
 * a new member and a restore begin with a later snapshot. */
int opening_check_age(struct opening *o);

/* Build the term runs of the whole log in s->runs. A run is a sequence of consecutive entries with the same term;
 * the runs give Raft the term of any entry without a disk read. The runs from data.mdb come first, followed by those
 * of the replayed entries. */
int recovered_runs(struct opening *o, uint32_t *ret_count);

/* --- live_tail.c --- */

/* Open the journal that data.mdb names. A first start creates the journal. */
int journal_find(struct opening *o);

/* Allocate all of the journal's space now, so that the node can still vote and acknowledge entries if the disk fills
 * up later (J8). */
int journal_reserve(struct opening *o);

/* The replay compares frames with their entries in data.mdb, and log_check() has left out those before the snapshot.
 * Such an entry must not prevent a start. So after a failure, verify them too, and try again if they are dropped. */
int opening_replay_with_fallback(struct opening *o);

/* A node with a truncated journal may have lost promises, so only a new incarnation may use its data (J15). */
int opening_check_truncation(struct opening *o);

/* Load the live entries into the ring, and collect the configurations among them. The replay kept only the location
 * of each entry, so the bytes are read a second time here and must be verified again. */
int ring_fill(struct opening *o, uint32_t entry_bytes_max);

/* Rewrite the live tail in frames of this boot, with the hard state in each frame. Writes at least one frame. */
int opening_relocate(struct opening *o);

/* --- replacement.c --- */

/* The replacement is a snapshot that was fetched from another member to repair this directory. Adopt it in the
 * in-memory state record, so that the following checks skip the entries that it covers. The record on disk changes
 * only in boot_commit(), so an interrupted repair loses no vote and no entry. */
int replacement_adopt(struct opening *o);

/* Make the log in data.mdb begin and end at the snapshot. Called after the journal has been replayed. */
int replacement_restart_log(struct opening *o);

/* Give the received snapshot its final file name. This must precede boot_commit(), so that the state record never
 * refers to a file that does not exist. */
int replacement_publish(struct opening *o);

/* The part of boot_commit()'s transaction that restarts the log at the received snapshot. */
int replacement_store(struct opening *o, struct kv_txn *txn, struct table_state *next);

/* --- new_incarnation.c --- */

/* Begin a new incarnation with its first configurations. Their entries have a term of their own, as if this node had
 * won an election alone: one above the last entry's term. A higher term that this node heard of belongs to the old
 * incarnation. */
int incarnation_begin(struct opening *o, uint32_t *run_count);

#endif
