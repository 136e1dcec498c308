/* SPDX-License-Identifier: Apache-2.0 */
/* install.h - this node takes the snapshot of another member, in place of its log or beside it. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_INSTALL_H
#define LOCKSTEP_SERVER_NODE_INSTALL_H

#include "server/node/apply/layer.h"
#include "server/node/replication/disk.h"
#include "server/node/replication/fetch.h"

/* The core has accepted this InstallSnapshot message, and the log lacks its entry. */
void node_install_announced(struct apply *apply, const struct raft_message *message);
/* See fetch_take. */
int node_install_chunk(struct apply *apply, const struct fetch_chunk *chunk);
/* Whether the leader's whole snapshot is stored and the install has not ended. */
bool node_install_runs(const struct apply *apply);
/* Whether the log thread is replacing the log. The storage's status may be ahead of the core meanwhile. */
bool node_install_replaces_log(const struct apply *apply);
/* Whether a machine is starting from another member's snapshot. */
bool node_install_restores(const struct apply *apply);
struct install_progress node_install_progress(const struct apply *apply);

#endif
