/* SPDX-License-Identifier: Apache-2.0 */
/* ring_segment.h - the memory that processes of a host share, and all functions that access it.
 *
 * The ring's segment is a sealed memfd. Its node writes it (storage/log/ring.c). All other processes map it read-only
 * (ring_reader.c):
 *     0          struct ring_segment
 *     4096       index map: slot_count slots of 32 bytes, entry i in slot i % slot_count
 *     bytes_at   the entries: `bytes` bytes, a power of two; position p is at p % bytes
 * A reader's page (struct ring_reader_page) is a sealed memfd too. The ring's node makes it and maps it read-only.
 * The reader writes it.
 *
 * Every word has a single writer, and all accesses are seq_cst, so that all processes see the same order of
 * accesses. `./dev ring` checks all possible orders of small cases.
 * The rules S1 to S7 are in proto/README.md. For a change here: nothing may be a lock (S4), copied bytes count only
 * after the head was loaded again (S1, see ring_copy()), and a writer first publishes and then looks for sleepers
 * (S7).
 * Source: Aeron's broadcast receiver (load the head again after the copy), Lamport's "Concurrent Reading and
 * Writing" (the epoch), io_uring's NEED_WAKEUP (sleep words). */
#ifndef LOCKSTEP_STORAGE_SHARED_RING_RING_SEGMENT_H
#define LOCKSTEP_STORAGE_SHARED_RING_RING_SEGMENT_H

#include <assert.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <unistd.h>

#include "base/formats.h"
#include "base/ids.h"

enum {
    RING_SEGMENT_MAGIC = 0x4752534c, /* "LSRG" */
    RING_SEGMENT_PAGE_BYTES = 4096,  /* the header, and a reader's page; independent of the kernel's page size */
    RING_BYTES_MIN = 65536,          /* a multiple of every supported page size */
    RING_BYTES_PER_SLOT = 256,       /* the map takes 1/8 of the ring's size: 2^18 slots of 32 bytes for 64 MiB */
};
#define RING_BYTES_MAX ((uint64_t)1 << 39)
static_assert(RING_BYTES_MAX / RING_BYTES_PER_SLOT <= UINT32_MAX, "slot_count must fit into 32 bits");

/* --- words --- */

typedef _Atomic uint64_t ring_word;

#ifdef RING_STEPPED /* `./dev ring` may switch to another process between any two accesses */
uint64_t ring_word_load(const ring_word *word);
void ring_word_store(ring_word *word, uint64_t value);
uint64_t ring_word_copy(const ring_word *word);
#else
static inline uint64_t ring_word_load(const ring_word *word)
{
    return atomic_load(word);
}

static inline void ring_word_store(ring_word *word, uint64_t value)
{
    atomic_store(word, value);
}

static inline uint64_t ring_word_copy(const ring_word *word)
{
    return atomic_load_explicit(word, memory_order_acquire);
}
#endif

/* Load a word in its writer's process. No order is needed, because no other process changes the word. */
static inline uint64_t ring_word_own(const ring_word *word)
{
    return atomic_load_explicit(word, memory_order_relaxed);
}

/* Copy bytes of the ring that its writer may be overwriting. Use the copy only if a later ring_word_load() of the
 * head is not above the copied position (S1).
 * Why this is correct. The writer stores the head (seq_cst), loads the pins (seq_cst), and only then overwrites
 * bytes.
 *   x86   Stores become visible in program order.
 *   ARM   The load of a pin (ldar) follows the store of the head (stlr), because both are RCsc, and later accesses
 *         follow the ldar. A processor that sees a new byte therefore sees the new head too.
 * The reader loads every word with acquire. Neither the compiler nor the processor may move the later load of the
 * head before these loads. If a copied word was new, the loaded head is above the position.
 * Why not memcpy with a fence: copying bytes while another process writes them is a data race in C11, and sanitizers
 * do not understand fences. 7 GB/s instead of 10 is still more than any node applies.
 * from, bytes: multiples of 8. */
static inline void ring_copy(uint8_t *to, const uint8_t *from, size_t bytes)
{
    const ring_word *word = (const ring_word *)(const void *)from;
#pragma GCC unroll 8
    for (size_t i = 0; i < bytes / sizeof *word; i++) {
        uint64_t value = ring_word_copy(&word[i]);
        memcpy(to + i * sizeof value, &value, sizeof value);
    }
}

/* Write bytes that no process may use yet, as plain memory. bytes: a multiple of 8. */
static inline void ring_write(uint8_t *to, const uint8_t *from, size_t bytes)
{
#ifdef RING_STEPPED
    for (size_t i = 0; i < bytes; i += sizeof(ring_word)) {
        uint64_t value;
        memcpy(&value, from + i, sizeof value);
        ring_word_store((ring_word *)(void *)(to + i), value);
    }
#else
    memcpy(to, from, bytes);
#endif
}

/* --- the ring --- */

/* The header page. The fields before `epoch` never change. */
struct ring_segment {
    uint32_t magic, version;
    uint32_t group, slot_count;
    uint64_t bytes, bytes_at;
    uint64_t cluster_id; /* 0 = the writer does not know it */
    raft_member member_id;
    uint64_t boot;

    /* These belong together if two loads of the epoch are equal and even (S3). The epoch is never 0. */
    ring_word epoch;
    ring_word term;
    ring_word leads;

    /* These never decrease under the same epoch. The writer stores them in this order: map slot of last_index, tail,
     * last_index, commit. */
    ring_word head, tail;
    ring_word commit, last_index;
    ring_word beat;   /* increases with each round of heartbeats; stored after `round` */
    ring_word round;  /* round of the newest heartbeats; 0 = none in this term and role */
    ring_word sleeps; /* odd while the node sleeps; ring its doorbell once for each value */
};
static_assert(offsetof(struct ring_segment, epoch) == 56, "the layout of version 2");
static_assert(sizeof(struct ring_segment) == 136 && sizeof(struct ring_segment) <= RING_SEGMENT_PAGE_BYTES,
              "must fit into a page");
static_assert(sizeof(ring_word) == 8 && ATOMIC_LLONG_LOCK_FREE == 2,
              "access must not need a lock, because other processes do not share our locks");

/* The writer stores 0 to index, then the other fields, then the index. A reader loads the index before and after the
 * other fields. */
struct ring_map_slot {
    ring_word index; /* 0 = empty or being written */
    ring_word term;
    ring_word pos;
    ring_word bytes_crc; /* size in the low half, header_crc in the high half */
};
static_assert(sizeof(struct ring_map_slot) == 32, "the index map has slots of 32 bytes");

/* The place of an entry. */
struct ring_slot {
    raft_index index;
    raft_term term;
    ring_pos pos;
    uint32_t bytes;
    uint32_t header_crc;
};

static inline uint32_t ring_segment_slots(uint64_t ring_bytes)
{
    return (uint32_t)(ring_bytes / RING_BYTES_PER_SLOT);
}

/* The offset of the entries. They are mapped a second time, and mmap() requires an offset that is a multiple of the
 * kernel's page size. All processes that share a ring run on one kernel, so they compute the same offset. */
static inline uint64_t ring_segment_bytes_at(uint32_t slot_count)
{
    uint64_t page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);
    uint64_t end = RING_SEGMENT_PAGE_BYTES + (uint64_t)slot_count * sizeof(struct ring_map_slot);

    return (end + page_bytes - 1) & ~(page_bytes - 1);
}

/* Make memory that can be sent to another process and sealed. All of it is reserved, because ftruncate() alone
 * succeeds even without free memory, and a later access then ends in SIGBUS (T58). The caller closes the descriptor.
 * -1: not enough memory or descriptors. */
int ring_segment_make(const char *name, uint64_t bytes);

/* Map a segment. The entries are mapped twice in a row, so that every range of bytes is contiguous. NULL: no memory,
 * or fd does not allow the mapping. Unmap with munmap() and ring_segment_map_bytes(). */
uint8_t *ring_segment_map(int fd, uint64_t bytes_at, uint64_t bytes, bool write);
size_t ring_segment_map_bytes(uint64_t bytes_at, uint64_t bytes);

static inline void ring_map_clear(struct ring_map_slot *slot)
{
    ring_word_store(&slot->index, 0);
}

static inline void ring_map_write(struct ring_map_slot *slot, const struct ring_slot *from)
{
    ring_map_clear(slot);
    ring_word_store(&slot->term, from->term);
    ring_word_store(&slot->pos, from->pos);
    ring_word_store(&slot->bytes_crc, (uint64_t)from->header_crc << 32 | from->bytes);
    ring_word_store(&slot->index, from->index);
}

/* Read a map slot. False: the slot holds another entry or none, or is being written. Any thread or process. */
static inline bool ring_map_read(const struct ring_map_slot *slot, raft_index index, struct ring_slot *ret)
{
    if (index == 0 || ring_word_load(&slot->index) != index) return false;

    uint64_t term = ring_word_load(&slot->term);
    uint64_t pos = ring_word_load(&slot->pos);
    uint64_t bytes_crc = ring_word_load(&slot->bytes_crc);
    if (ring_word_load(&slot->index) != index) return false;

    *ret = (struct ring_slot){.index = index,
                              .term = term,
                              .pos = pos,
                              .bytes = (uint32_t)bytes_crc,
                              .header_crc = (uint32_t)(bytes_crc >> 32)};
    return true;
}

/* --- a reader's page --- */

/* Written only by the reader. All zero at first: the reader follows no ring. */
struct ring_reader_page {
    ring_word epoch; /* epoch of the ring for which the next three words count; 0 = none */
    ring_word durable_index, validated_index;
    ring_word round;
    ring_word position; /* end of the entries that the reader has read; its lag in bytes is tail - position */
    ring_word lapped;   /* how often the reader was too slow for the ring */
    ring_word sleeps;   /* as `sleeps` in struct ring_segment */
};
static_assert(sizeof(struct ring_reader_page) == 56 && sizeof(struct ring_reader_page) <= RING_SEGMENT_PAGE_BYTES,
              "must fit into a page");

/* A reader's acknowledgement. `durable` is the lower of the reader's durable index and the last entry that it
 * validated from this ring under this epoch. */
struct ring_ack {
    uint64_t epoch;
    raft_index durable, validated;
    uint64_t round;
};

static inline bool ring_acks_equal(const struct ring_ack *a, const struct ring_ack *b)
{
    return a->epoch == b->epoch && a->durable == b->durable && a->validated == b->validated && a->round == b->round;
}

/* Called by the reader. For a new epoch, the old numbers are cleared before the epoch is stored, so that nobody sees
 * old numbers under a new epoch (S2). epoch 0: the reader follows no ring. */
static inline void ring_ack_store(struct ring_reader_page *page, const struct ring_ack *ack)
{
    if (ring_word_own(&page->epoch) != ack->epoch) {
        ring_word_store(&page->durable_index, 0);
        ring_word_store(&page->validated_index, 0);
        ring_word_store(&page->round, 0);
        ring_word_store(&page->epoch, ack->epoch);
    }

    if (ack->epoch == 0) return;
    ring_word_store(&page->round, ack->round);
    ring_word_store(&page->validated_index, ack->validated);
    ring_word_store(&page->durable_index, ack->durable);
}

/* Called by the ring's node with its ring's current, even epoch. False: the reader does not follow under this epoch.
 * The numbers come from another process; check them like an ack from the network. */
static inline bool ring_ack_load(const struct ring_reader_page *page, uint64_t epoch, struct ring_ack *ret)
{
    if (ring_word_load(&page->epoch) != epoch) return false;

    /* Load in the reverse order of ring_ack_store(). */
    uint64_t durable = ring_word_load(&page->durable_index);
    uint64_t validated = ring_word_load(&page->validated_index);
    *ret = (struct ring_ack){
        .epoch = epoch, .durable = durable, .validated = validated, .round = ring_word_load(&page->round)};
    return true;
}

/* --- sleep words --- */

/* Called by the owner of the word. After storing `true`, check all sources for news once more before sleeping. Store
 * `false` after waking up. */
static inline void ring_sleeps_store(ring_word *sleeps, bool asleep)
{
    uint64_t value = ring_word_own(sleeps);
    if ((value % 2 == 1) != asleep) ring_word_store(sleeps, value + 1);
}

/* Called after publishing something. True: the owner sleeps and was not rung yet, so ring its doorbell now. *rung
 * belongs to the caller, one for each sleeper, and starts at 0. */
static inline bool ring_sleeps_look(const ring_word *sleeps, uint64_t *rung)
{
    uint64_t value = ring_word_load(sleeps);
    if (value % 2 == 0 || value == *rung) return false;
    *rung = value;
    return true;
}

#endif
