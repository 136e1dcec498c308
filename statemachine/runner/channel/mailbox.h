/* SPDX-License-Identifier: Apache-2.0 */
/* mailbox.h - a bounded queue for records of any length, in memory that two processes may share.
 * Thread: one producer, one consumer. Each has a struct mailbox of its own for the same memory.
 *
 *      head                       tail
 *   |   |  record | record | record | free   | gap |     a record: {bytes u32, type u32, bytes, padding to 8}
 *
 * Each record arrives once and in order, and no wake-up is lost. Garbage stays in bounds (H13 in ../README.md).
 * base/queue.h has records of a fixed size, which do not suit entries and replies.
 * Source: Lamport's ring with cached counters; the flag of a sleeping producer is like io_uring's NEED_WAKEUP. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_MAILBOX_H
#define LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_MAILBOX_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/assert.h"
#include "base/prefetch.h"

/* The shared words of a mailbox. All zero = empty. */
struct mailbox_counters {
    _Atomic uint64_t tail;
    _Atomic uint64_t wanted;     /* the head for which the producer waits; 0 = the producer does not wait */
    uint8_t gap_before_head[48]; /* keeps head and tail on separate cache lines */
    _Atomic uint64_t head;
    uint8_t gap_after[56];
};

/* One side's view. Set the first three or four fields and zero the rest. A copy of a consumer's view reads the same
 * records. */
struct mailbox {
    struct mailbox_counters *counters;
    uint8_t *bytes;    /* aligned to 8 bytes */
    uint64_t capacity; /* a power of two, at least 64 */
    /* The producer returns to the beginning of the memory as soon as this many bytes are free there. While the
     * consumer keeps up, the queue then stays in the CPU cache. 0 = the producer always uses the whole memory. */
    uint64_t warm_bytes;
    uint64_t position; /* the producer's tail, or the consumer's next record */
    uint64_t seen;     /* the other side's counter, as loaded last */
    uint64_t open; /* the producer: the position of the claimed record; the consumer: the end of the peeked record */
    bool broken;   /* the consumer has found garbage, and reads no further */
};

struct mailbox_record {
    uint32_t type, count;
    const uint8_t *bytes;
};

enum { MAILBOX_RECORD_HEADER_BYTES = 8 };

/* The longest record that a mailbox of this capacity accepts. Two such records fit, so one always fits, even if
 * bytes at the queue's end must stay unused. */
static inline uint64_t mailbox_record_bytes_max(uint64_t capacity)
{
    return capacity / 2 - MAILBOX_RECORD_HEADER_BYTES;
}

/* --- Internal helpers. The functions below are inline, because each command calls them several times. --- */

/* In place of a record's header, this value means: continue at the beginning of the memory. */
#define MAILBOX_GAP UINT64_MAX

/* How much memory a record of `bytes` needs. */
static inline uint64_t mailbox_record_bytes(uint64_t bytes)
{
    return MAILBOX_RECORD_HEADER_BYTES + ((bytes + 7) & ~UINT64_C(7));
}

/* The header is atomic so that the consumer loads it exactly once, and uses the length that it has checked (H13). */
static inline _Atomic uint64_t *mailbox_header_at(const struct mailbox *box, uint64_t position)
{
    return (_Atomic uint64_t *)(void *)(box->bytes + (position & (box->capacity - 1)));
}

static inline uint64_t mailbox_to_end(const struct mailbox *box, uint64_t position)
{
    return box->capacity - (position & (box->capacity - 1));
}

/* The slow path of mailbox_claim(): reloads the consumer's counter, and wraps around if necessary. */
uint8_t *mailbox_find_space(struct mailbox *box, uint64_t bytes);

/* --- for the producer --- */

/* Get space for a record of up to `bytes` (at most mailbox_record_bytes_max), aligned to 8 bytes. A second claim
 * replaces the first. NULL = there is no space now; the consumer will be told to wake the producer. */
static inline uint8_t *mailbox_claim(struct mailbox *box, uint64_t bytes)
{
    const uint64_t offset = box->position & (box->capacity - 1);
    const uint64_t needed = mailbox_record_bytes(bytes);

    /* The fast path touches no shared counter. Leave it if the record is outside the warm region, would cross the
     * end of the memory, or does not fit according to the cached head. */
    if (offset >= box->warm_bytes + needed || offset + needed > box->capacity ||
        box->position + needed - box->seen > box->capacity)
        return mailbox_find_space(box, bytes);

    box->open = box->position;
    return box->bytes + offset + MAILBOX_RECORD_HEADER_BYTES;
}

/* Publish the claimed record. `bytes` may be smaller than the claim. */
static inline void mailbox_publish(struct mailbox *box, uint32_t type, uint64_t bytes)
{
    lk_assert(box->open >= box->position);
    lk_assert(mailbox_record_bytes(bytes) <= mailbox_to_end(box, box->open));

    if (box->open != box->position)
        atomic_store_explicit(mailbox_header_at(box, box->position), MAILBOX_GAP, memory_order_relaxed);
    atomic_store_explicit(mailbox_header_at(box, box->open), (uint64_t)type << 32 | bytes, memory_order_relaxed);
    box->position = box->open + mailbox_record_bytes(bytes);
    prefetch_to_write(mailbox_header_at(box, box->position));

    /* release: pairs with the acquire in mailbox_peek(). A single store publishes gap and record, so a gap is never
     * the last thing in the queue. */
    atomic_store_explicit(&box->counters->tail, box->position, memory_order_release);
}

/* Claim, copy and publish. false = no space, as for mailbox_claim(). */
bool mailbox_put(struct mailbox *box, uint32_t type, const void *bytes, uint64_t count);

/* Whether the consumer has released all but this many bytes, in which a gap counts. If not, it will be told to wake
 * the producer. */
bool mailbox_holds_at_most(struct mailbox *box, uint64_t bytes);

/* --- for the consumer --- */

/* Look at the next record. false = there is none, or the mailbox is broken. */
static inline bool mailbox_peek(struct mailbox *box, struct mailbox_record *ret)
{
    uint64_t at = box->position;

    /* acquire: pairs with the release in mailbox_publish() */
    if (at == box->seen) box->seen = atomic_load_explicit(&box->counters->tail, memory_order_acquire);
    if (at == box->seen || box->broken) return false;

    if (atomic_load_explicit(mailbox_header_at(box, at), memory_order_relaxed) == MAILBOX_GAP)
        at += mailbox_to_end(box, at);
    uint64_t header = atomic_load_explicit(mailbox_header_at(box, at), memory_order_relaxed);
    *ret = (struct mailbox_record){.type = (uint32_t)(header >> 32),
                                   .count = (uint32_t)header,
                                   .bytes = (const uint8_t *)(mailbox_header_at(box, at) + 1)};
    box->open = at + mailbox_record_bytes(ret->count);
    if (box->seen - at > PREFETCH_AHEAD_BYTES) prefetch_to_read(ret->bytes);

    /* The producer may have written garbage. Neither the tail nor the record's length may lead outside the mailbox
     * (H13). */
    box->broken = box->seen - box->position > box->capacity || box->open > box->seen ||
                  mailbox_record_bytes(ret->count) > mailbox_to_end(box, at);
    return !box->broken;
}

/* Move past the peeked record. Its bytes stay valid until mailbox_release(). */
static inline void mailbox_pass(struct mailbox *box)
{
    lk_assert(box->open > box->position);
    box->position = box->open;
}

/* Give the passed records' space back. true = the producer waits and now has space: wake the producer. */
bool mailbox_release(struct mailbox *box);

/* About how much memory the records take that were not passed yet. Any number, if the producer writes garbage. */
uint64_t mailbox_unread_bytes(const struct mailbox *box);

#endif
