/* SPDX-License-Identifier: Apache-2.0 */
/* machine_changes.h - which version applies which commands, and which commands are skipped, by the log (U1, X6).
 * A machine change is an upgrade, a rollback or a skip. Only committed machine-change entries count. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MACHINE_CHANGES_H
#define LOCKSTEP_SERVER_NODE_MACHINE_CHANGES_H

#include "server/node/apply/layer.h"

/* The committed record. Valid until the configurations change. */
const struct machine_record *node_record(const struct apply *apply);
/* The entry of the newest committed machine change; 0 = none. */
raft_index node_machine_change_index(const struct apply *apply);
/* Whether the log holds a machine-change entry that is not committed yet. */
bool node_machine_change_is_pending(const struct apply *apply);

/* Whether an upgrade has named the active version from this place on, and no snapshot contains that machine change yet. */
bool node_upgrade_begins_at(const struct apply *apply, struct log_point point);

/* The following functions take the last entry of a snapshot, `base`, and look at the machine changes after that entry. */

/* Replace *version, which the snapshot names, by the version that applies the log at `point`. */
void node_version_at(const struct apply *apply, raft_index base, struct log_point point,
                     struct machine_version *version);
/* The first place after `start` at which another version than `id` takes over; index 0 = none. */
struct log_point node_version_end(const struct apply *apply, struct log_point start, const struct version_id *id);
/* Whether one of those machine changes is about an entry up to `index`, and not just about its own entry. */
bool node_machine_changes_reach_back(const struct apply *apply, raft_index base, raft_index index);
/* The skipped commands. The caller frees *ret. Returns 0 or ENOMEM. */
int node_machine_changes_skips(const struct apply *apply, raft_index base, struct skipped_command **ret,
                               size_t *ret_count);
/* The last entry that may be applied before the pending machine changes are committed or truncated; UINT64_MAX = any. */
raft_index node_machine_changes_limit(const struct apply *apply);

/* Read the machine changes after the newest snapshot from the log that was just opened. Errors as storage_read(); ENOMEM. */
int node_machine_changes_recover(struct apply *apply, raft_index snapshot);
/* This configuration is committed now. Returns whether its entry changes the machine. */
bool node_machine_changes_commit(struct apply *apply, const struct storage_configuration *configuration);
/* No machine will apply the entries up to this index again. */
void node_machine_changes_forget(struct apply *apply, raft_index index);

#endif
