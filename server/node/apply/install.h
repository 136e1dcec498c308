/* SPDX-License-Identifier: Apache-2.0 */
/* install.h - this node takes the snapshot of another member, in place of its log or beside it. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_INSTALL_H
#define LOCKSTEP_SERVER_NODE_INSTALL_H

#include "server/node/replication/disk.h"
#include "server/node/replication/fetch.h"

/* The core has accepted this InstallSnapshot message, and the log lacks its entry. */
void node_install_announced(struct node *node, const struct raft_message *message);
/* See fetch_take. */
int node_install_chunk(struct node *node, const struct fetch_chunk *chunk);
/* Whether the leader's whole snapshot is stored and the install has not ended. */
bool node_install_runs(const struct node *node);
/* Whether the log thread is replacing the log. The storage's status may be ahead of the core meanwhile. */
bool node_install_replaces_log(const struct node *node);
/* Whether a machine is starting from another member's snapshot. */
bool node_install_restores(const struct node *node);
struct install_progress node_install_progress(const struct node *node);

#endif
