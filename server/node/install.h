/* SPDX-License-Identifier: Apache-2.0 */
/* install.h - the leader's snapshot takes the place of this node's log. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_INSTALL_H
#define LOCKSTEP_SERVER_NODE_INSTALL_H

#include "server/node/core.h"

/* Store the piece of an INSTALL that the core has accepted. The bytes are copied. */
void node_install_piece(struct node *node, const struct raft_message *message, const uint8_t *bytes, size_t count);
/* Whether all pieces are stored and the install has not ended. */
bool node_install_runs(const struct node *node);
/* Whether the log thread is replacing the log. The storage's status may be ahead of the core meanwhile. */
bool node_install_replaces_log(const struct node *node);
/* When the newest piece arrived, and the size of its whole snapshot; 0 = no piece has come. */
uint64_t node_install_piece_ns(const struct node *node);
uint64_t node_install_bytes(const struct node *node);

#endif
