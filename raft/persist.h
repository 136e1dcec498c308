/* SPDX-License-Identifier: Apache-2.0 */
/* persist.h - which entries and which hard state are durable, being written, or not written yet.
 * Thread: the core's. Owns: the queue of disk writes that have started and not completed.
 *
 *   durable: 1 to durable_index | being written: to handed_index | not written yet: to last_index
 *
 * R2  Disk writes complete in order: the completion of a seq also completes all earlier ones. If the log is truncated
 *     at entry i, durable_index, handed_index and every write in the queue go down to at most i - 1. So if a truncated
 *     entry reaches the disk later, this proves nothing about the entry that replaced it (T22).
 * R7  The durable hard state is kept separately from the current one, because votes wait for the disk.
 * Source: etcd raft's asynchronous storage writes. This queue rules out their append race. */
#ifndef LOCKSTEP_RAFT_PERSIST_H
#define LOCKSTEP_RAFT_PERSIST_H

#include "raft/raft.h"

struct raft_persist {
    uint64_t seq;
    raft_index last_index; /* entries up to here are durable when this write is done; lowered by truncations */
    struct raft_hard_state hard_state; /* durable when this write is done */
};

struct raft_persists {
    raft_index durable_index, handed_index;
    struct raft_hard_state durable, handed; /* "handed" means passed to the caller for writing */
    uint64_t newest_seq;
    uint32_t head, count;
    struct raft_persist queue[RAFT_PERSISTS_MAX];
};

void raft_persists_open(struct raft_persists *p, const struct raft_start *start);

/* The number of further writes that the queue can hold. */
uint32_t raft_persists_capacity(const struct raft_persists *p);

/* Starts a disk write of the hard state, if it has changed, and of entries handed_index + 1 to last_index.
 * ret  only the persist fields are set. persist_seq = 0: there is nothing to write, or the queue is full; a full queue
 *      delays the write until a later take */
void raft_persists_take(struct raft_persists *p, const struct raft_hard_state *current, raft_index last_index,
                        struct raft_effects *ret);
/* The write `seq` and all earlier writes are durable. An unknown or old seq changes nothing. */
void raft_persists_done(struct raft_persists *p, uint64_t seq);
/* A snapshot up to `index` has replaced the whole log and is durable. Writes in the queue prove nothing about entries
 * any more. */
void raft_persists_reset(struct raft_persists *p, raft_index index);
/* The entries from `index` on were truncated. */
void raft_persists_truncate(struct raft_persists *p, raft_index index);

void raft_persists_check(const struct raft_persists *p, raft_index last_index);

#endif
