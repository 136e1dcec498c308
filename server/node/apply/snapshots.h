/* SPDX-License-Identifier: Apache-2.0 */
/* snapshots.h - taking, verifying and installing snapshots, and the memtable flushes that come with them.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_SNAPSHOTS_H
#define LOCKSTEP_SERVER_NODE_APPLY_SNAPSHOTS_H

#include "server/node/apply/children.h"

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
/* How many snapshots this process has begun to store. */
uint64_t node_snapshots_begun(const struct apply *apply);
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

/* --- manual_snapshot.c: a snapshot at an operator's request. */
/* Advance a NODE_MACHINE_SNAPSHOT, as node_machine_request() does. */
void node_manual_snapshot_request(struct apply *apply, const struct node_machine_request *request,
                                  struct node_machine_result *ret);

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

/* --- flushes.c: memtable flushes and write stalls. */
struct report;

/* Whether this node's commands are paced by write stalls now, and that member's have recently stalled, too. */
bool node_flushes_stall_alike(const struct apply *apply, const struct report *other);

#endif
