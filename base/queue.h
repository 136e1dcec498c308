/* SPDX-License-Identifier: Apache-2.0 */
/* queue.h - a bounded queue for fixed-size records between threads. Records are copied into the queue and out of it. If
 * the queue is full, a push returns false and changes nothing.
 * Thread: any number of producers and one consumer.
 * Owns: the records' memory (capacity * record size, rounded up), allocated at open.
 * Each record is popped once, and in its producer's order. Push and pop never wait, and never allocate.
 * A push does not wake the consumer: wake a sleeping consumer after the push (eventfd, uv_async_send).
 * Source: Vyukov's bounded MPMC queue, simplified for a single consumer. */
#ifndef LOCKSTEP_BASE_QUEUE_H
#define LOCKSTEP_BASE_QUEUE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { QUEUE_CACHE_LINE_BYTES = 64 };

/* The gaps keep the counters of producer and consumer on separate cache lines. alignas would do the same, but malloc()
 * would not respect the alignment of a struct that contains a queue. */
struct mpsc {
    uint8_t *slots; /* capacity slots of {sequence u64, record, padding to 8 bytes} */
    uint64_t capacity;
    size_t record_bytes, slot_bytes;
    uint8_t gap_before_producers[QUEUE_CACHE_LINE_BYTES];
    _Atomic uint64_t claimed; /* the number of the next slot to fill */
    uint8_t gap_before_consumer[QUEUE_CACHE_LINE_BYTES];
    uint64_t popped;
    uint8_t gap_after[QUEUE_CACHE_LINE_BYTES];
};

/* capacity      1..2^31, rounded up to a power of two
 * record_bytes  1..65,536. Records are copied with memcpy
 * ret           false: no memory
 * Allocates. Call this before the threads start. */
bool mpsc_open(struct mpsc *queue, uint64_t capacity, size_t record_bytes);

/* Call this after the threads have exited. Also takes a zeroed queue. */
void mpsc_close(struct mpsc *queue);

/* ret     false: the queue is full and unchanged
 * Thread  any. O(1). */
bool mpsc_try_push(struct mpsc *queue, const void *record);

/* ret     false: the queue is empty, and ret_record is unchanged. The queue also looks empty while the oldest push
 *         is unfinished; its producer wakes the consumer after the push, so the consumer will look again
 * Thread  the consumer. O(1). */
bool mpsc_try_pop(struct mpsc *queue, void *ret_record);

#endif
