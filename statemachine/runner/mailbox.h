/* SPDX-License-Identifier: Apache-2.0 */
/* mailbox.h - a bounded queue for records of any length, in memory that two processes may share.
 * Thread: one producer, one consumer. Each has a struct mailbox of its own for the same memory.
 *
 *      head                       tail
 *   |   |  record | record | record | free   | gap |     a record: {bytes u32, type u32, bytes, padding to 8}
 *
 * Rules, worded in README.md: B1 each record once and in order; B2 no lost wake-up; B3 garbage stays in bounds.
 * base/queue.h has records of a fixed size, which do not suit entries and replies.
 * Source: Lamport's ring with cached counters; the flag of a sleeping producer is like io_uring's NEED_WAKEUP. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_MAILBOX_H
#define LOCKSTEP_STATEMACHINE_RUNNER_MAILBOX_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The shared words of a mailbox. All zero = empty. */
struct mailbox_counters {
    _Atomic uint64_t tail;
    _Atomic uint64_t wanted; /* the head for which the producer waits; 0 = the producer does not wait */
    uint8_t gap_before_head[48];
    _Atomic uint64_t head;
    uint8_t gap_after[56];
};

/* One side's view. Set the first three or four fields and zero the rest. A copy of a consumer's view reads the same records. */
struct mailbox {
    struct mailbox_counters *counters;
    uint8_t *bytes;    /* aligned to 8 bytes */
    uint64_t capacity; /* a power of two, at least 64 */
    /* The producer returns to the beginning of the memory as soon as so many bytes are free there. While the consumer
 * keeps up, the queue then stays in the processor's cache. 0 = the producer always uses the whole memory. */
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

/* The longest record that a mailbox of this capacity accepts. Two such records fit, so one always fits, even if bytes
 * at the queue's end must stay unused. */
static inline uint64_t mailbox_record_bytes_max(uint64_t capacity)
{
    return capacity / 2 - MAILBOX_RECORD_HEADER_BYTES;
}

/* --- for the producer --- */

/* Get space for a record of up to `bytes` (at most mailbox_record_bytes_max), aligned to 8 bytes. A second claim
 * replaces the first. NULL = there is no space now; the consumer will be told to wake the producer. */
uint8_t *mailbox_claim(struct mailbox *box, uint64_t bytes);
/* Publish the claimed record. `bytes` may be smaller than the claim. */
void mailbox_publish(struct mailbox *box, uint32_t type, uint64_t bytes);
/* Claim, copy and publish. false = no space, as for mailbox_claim(). */
bool mailbox_put(struct mailbox *box, uint32_t type, const void *bytes, uint64_t count);
/* Whether the consumer has released all but so many bytes, in which a gap counts. If not, it will be told to wake the producer. */
bool mailbox_holds_at_most(struct mailbox *box, uint64_t bytes);

/* --- for the consumer --- */

/* Look at the next record. false = there is none, or the mailbox is broken. */
bool mailbox_peek(struct mailbox *box, struct mailbox_record *ret);
/* Move past the peeked record. Its bytes stay valid until mailbox_release(). */
void mailbox_pass(struct mailbox *box);
/* Give the passed records' space back. true = the producer waits and now has space: wake the producer. */
bool mailbox_release(struct mailbox *box);
/* About how much memory the records take that were not passed yet. Any number, if the producer writes garbage. */
uint64_t mailbox_unread_bytes(const struct mailbox *box);

#endif
