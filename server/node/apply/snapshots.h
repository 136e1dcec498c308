/* SPDX-License-Identifier: Apache-2.0 */
/* snapshots.h - this node's own snapshots. Thread: loop, unless a function names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_SNAPSHOTS_H
#define LOCKSTEP_SERVER_NODE_SNAPSHOTS_H

#include "server/node/apply/layer.h"

/* The storage was opened with this content. */
void node_snapshots_start(struct apply *apply, const struct storage_recovered *recovered);
/* An install has told the core that the log begins after this entry. */
void node_snapshots_installed(struct apply *apply, raft_index base);
/* J7: the corruption that a new snapshot is about to replace, as a sentence; NULL = there is none. */
const char *node_snapshots_healing(const struct apply *apply);
/* The option keep_bytes of the storage. */
uint64_t node_snapshots_keep_bytes(const struct apply *apply);
/* Whether a snapshot may be stored now. */
bool node_machine_may_snapshot(const struct apply *apply);
/* Ask the machine for a snapshot. false = the machine cannot take one now, or one is under way. */
bool node_snapshot_want(struct apply *apply);
/* Tell the machine whether it may take a snapshot. Returns true if this leader should append a marker (N1).
 * kept_bytes, is_held  BK6: backups need so many more bytes of the log; and the newest snapshot */
bool node_snapshots_plan(struct apply *apply, uint64_t kept_bytes, bool is_held);
/* Whether a snapshot is being written, or is not in force yet. */
bool node_snapshots_busy(const struct apply *apply);
/* The machine has begun a snapshot for the disk. The caller puts the further records into *ret_sink and wakes
 * NODE_SNAPSHOTS; NULL = the snapshot is not wanted. false = ask again in a later turn. */
bool node_snapshots_begin(struct apply *apply, const struct state_begin *begin, struct mailbox **ret_sink);
/* The rest of that snapshot will not come. */
void node_snapshots_abort(struct apply *apply);
/* N5: the snapshot that is on the disk and waits for node_snapshot_conclude(); NULL = there is none.
 * ret_content_crc  the CRC-32C of its bytes before compression; not set with NULL */
const struct storage_snapshot *node_snapshot_written(const struct apply *apply, uint32_t *ret_content_crc);
/* X1: whether that written snapshot names another last entry or another configuration than the log has there. */
bool node_snapshot_contradicts_log(const struct apply *apply);
/* Put that snapshot into force, or delete it. */
void node_snapshot_conclude(struct apply *apply, bool keep);
/* About how long it takes to write and verify a snapshot. */
uint64_t node_snapshot_cost_ns(const struct apply *apply);
/* N1: from how much time of applying on a snapshot is cheaper than a replay; UINT64_MAX = never. */
uint64_t node_snapshot_worth_ns(const struct apply *apply);
/* Convert the configuration that runner_snapshot_peek() has checked; index 0 gives that of the bootstrap record. */
void node_snapshot_configuration(const struct apply *apply, const struct runner_configuration *from,
                                 struct configuration *ret);
bool node_base_same(const struct entry_base *a, const struct entry_base *b);
uint64_t node_snapshots_work(struct apply *apply); /* thread: snapshots; returns the same as node_work() */

#endif
