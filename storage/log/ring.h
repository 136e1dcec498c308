/* SPDX-License-Identifier: Apache-2.0 */
/* ring.h - the newest part of the log, in memory. Each entry is written once; senders and the disk read those
 * bytes in place.
 * Thread: the loop is the only writer (claim, publish, truncate, release). Any thread reads under a pin.
 * Owns: a sealed memfd, reserved at start. Other processes of the host may map and read this memory:
 * storage/shared_ring/ring_segment.h describes the layout, storage/shared_ring/ring_reader.h reads it.
 *
 *   head                          tail
 *    |  committed, stored | live  |  claim (invisible) |
 *
 * Positions only grow; a position modulo the ring's size is the place in memory. An entry is contiguous in memory.
 * Truncated entries leave dead bytes until the head passes them; no position is used twice.
 * Bytes below the head are reused only where no pin holds them (checked at claim). The writer never waits for a reader.
 * S2  The epoch changes before anything of a new term is written to the ring.
 * S5  Data from another process is never trusted. Within this process, a pin keeps the bytes valid. */
#ifndef LOCKSTEP_STORAGE_LOG_RING_H
#define LOCKSTEP_STORAGE_LOG_RING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "proto/log/entry.h"
#include "storage/shared_ring/ring_segment.h" /* struct ring_slot */

struct ring;

/* R10: a ring is this many times as large as its largest entry, and as all the entries that may be uncommitted
 * at a time. */
enum { RING_PER_UNCOMMITTED = 4 };

struct ring_options {
    uint64_t bytes;           /* a power of two */
    uint32_t entry_bytes_max; /* largest claim */
    uint32_t group;
    /* Tell readers in other processes which node owns the ring. 0 = unknown; ring_cluster_set() may follow. */
    uint64_t cluster_id;
    raft_member member_id;
    uint64_t boot;
};

/* The users that can pin bytes in the ring. */
enum ring_pin_owner {
    RING_PIN_JOURNAL, /* entries that are submitted but not flushed */
    RING_PIN_LOG,     /* entries of the current LMDB transaction */
    RING_PIN_PEER,    /* + peer number: a send in progress */
    RING_PINS = RING_PIN_PEER + RAFT_MEMBERS_MAX,
};

int ring_open(const struct ring_options *options, struct ring **ret); /* EINVAL, ENOMEM */
void ring_close(struct ring *ring);                                   /* takes NULL */

/* Call before any other process reads the ring. The cluster's id may come from a configuration entry in this ring. */
void ring_cluster_set(struct ring *ring, uint64_t cluster_id);

/* Begin with an empty ring after `base`: the next published entry must chain to `base`. Loop, before the first
 * claim. */
void ring_start(struct ring *ring, const struct entry_base *base);

/* Claim space for an entry of at most `bytes` (with its header) at the tail. Readers do not see the entry until
 * ring_publish().
 * ret  8-byte aligned, contiguous memory, owned by the ring. Only one claim may be open.
 * EFULL: bytes that are still needed are in the way, or the index map is full. Loop. Never blocks, never allocates. */
int ring_claim(struct ring *ring, uint32_t bytes, uint8_t **ret);

/* Publish the claimed entry as index last + 1. The entry is sealed and whole: header->bytes <= claimed bytes. Loop. */
void ring_publish(struct ring *ring, const struct entry_header *header);
void ring_abandon(struct ring *ring); /* release the claim without publishing */

/* How many of `bytes` can certainly be claimed now, in any number of claims. The head moves to make that space, so a
 * later pin cannot take the space away. A truncation can: a truncation leaves dead bytes, and the ring then keeps space
 * to publish the uncommitted entries again (R10). Loop. */
uint64_t ring_space(struct ring *ring, uint64_t bytes);
/* Like ring_space(), but ignores how many entries still fit the index map. */
uint64_t ring_space_bytes(struct ring *ring, uint64_t bytes);

/* Truncate all entries from `index` on; their bytes are dead. Call between ring_epoch_begin and ring_epoch_end.
 * Loop. */
void ring_truncate(struct ring *ring, raft_index index);

/* Drop all entries. The next published entry must chain to `base`, which is above the commit index and counts as
 * committed. Call between ring_epoch_begin and ring_epoch_end, without an open claim, and when no thread looks up
 * entries by index. Loop. */
void ring_restart(struct ring *ring, const struct entry_base *base);

/* R10: copy the entries from `first` to the last, all uncommitted, to the tail, after the dead bytes. Then the head can
 * pass those. Call between ring_epoch_begin and ring_epoch_end. EFULL: no space for the copies. Loop. */
int ring_republish(struct ring *ring, raft_index first);

/* Enclose every change of the term, of the role, or of published entries. The epoch is odd in between, which tells
 * readers in other processes to discard the data that they read. Loop. */
void ring_epoch_begin(struct ring *ring);
void ring_epoch_end(struct ring *ring, raft_term term, bool leads);
uint64_t ring_epoch(const struct ring *ring); /* never 0 */

/* Advance the commit index. A lower index is ignored. Loop. */
void ring_commit(struct ring *ring, raft_index commit);

/* For readers in other processes. Loop, each O(1). */
int ring_fd(const struct ring *ring); /* owned by the ring; -1 = not shared: the kernel cannot seal memory */
void ring_beat(struct ring *ring, uint64_t round); /* write a heartbeat round here instead of sending a message */
/* S7: after `true` the loop must check all its inputs again before it sleeps. */
void ring_sleeps(struct ring *ring, bool asleep);

/* Entries up to `stored` are flushed and in LMDB: the head may pass them. Loop. */
void ring_release(struct ring *ring, raft_index stored);

/* Look up an entry. ENOTFOUND: not in the ring (any more). Any thread; threads other than the loop only for committed
 * entries. */
int ring_find(const struct ring *ring, raft_index index, struct ring_slot *ret);
/* Look up an entry that the ring certainly holds, and assert that. Threads as for ring_find(). */
struct ring_slot ring_held(const struct ring *ring, raft_index index);

/* The last published entry, or the base if no entry was published yet. Loop. */
struct entry_base ring_last(const struct ring *ring);
raft_index ring_first_index(const struct ring *ring); /* oldest entry held; last + 1 if none */

/* The size of entries first..*ret_last: as many as fit budget_bytes, but at least `first`. 0: `first` is not in the
 * ring. Loop. These entries are contiguous in memory: *ret_last stops before a gap. */
uint64_t ring_batch(const struct ring *ring, raft_index first, raft_index last, uint64_t budget_bytes,
                    raft_index *ret_last);

/* The bytes at a position. Contiguous for a whole entry, and for a whole range from ring_batch(). */
const uint8_t *ring_at(const struct ring *ring, ring_pos pos);

/* Hold all bytes from pos on. Each owner has a single pin; a second call moves that pin.
 * Moving a pin up always succeeds, even when the head has passed: pinned bytes stay readable wherever the head is.
 * ELAPPED: pos is below both the head and the present pin; a present pin stays. Any thread, but only one thread for
 * each owner. */
int ring_pin(struct ring *ring, unsigned owner, ring_pos pos);
void ring_unpin(struct ring *ring, unsigned owner);

/* The lowest position that this owner holds; UINT64_MAX = no pin. Any thread. */
ring_pos ring_pinned(const struct ring *ring, unsigned owner);

struct ring_status {
    ring_pos head, tail;
    uint64_t bytes, live_bytes, dead_bytes;
};
void ring_status_read(const struct ring *ring, struct ring_status *ret);

#endif
