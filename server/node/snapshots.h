/* SPDX-License-Identifier: Apache-2.0 */
/* snapshots.h - this node's own snapshots. Thread: loop, unless a function names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_SNAPSHOTS_H
#define LOCKSTEP_SERVER_NODE_SNAPSHOTS_H

#include "server/node/core.h"

/* The storage was opened with this content. */
void node_snapshots_start(struct node *node, const struct storage_recovered *recovered);
/* An install has told the core that the log begins behind this block. */
void node_snapshots_installed(struct node *node, raft_index base);
/* J7: the damage that a new snapshot is about to replace, as a sentence; NULL = there is none. */
const char *node_snapshots_healing(const struct node *node);
/* Open a snapshot's content for reading. Returns NULL if there is not enough memory. Close it with
 * node_snapshot_reader_close(). */
struct lockstep_reader *node_snapshot_reader(struct storage_reader *reader, enum storage_which which);
void node_snapshot_reader_close(struct lockstep_reader *reader); /* takes NULL */
/* Whether this state is the result of the log up to and including this block. */
bool node_state_is_of(const struct runner_state *state, const struct block_base *base);
/* Read the next piece of the newest snapshot for a peer. Thread: control.
 * held  the part that the peer has; if it is of another snapshot, the first piece is read
 * Returns the number of bytes in `to`; 0 = no piece could be read, ask again later. */
size_t node_snapshot_piece(struct node *node, const struct raft_piece *held, void *to, struct storage_snapshot *ret,
                           uint64_t *ret_offset);
uint64_t node_snapshots_work(struct node *node); /* thread: snapshots; returns the same as node_work() */

#endif
