/* SPDX-License-Identifier: Apache-2.0 */
/* queue.c - a bounded queue for many producers and one consumer, without locks.
 *
 * Pushes are numbered consecutively, and push n uses slot n % capacity. A producer first claims a number with a
 * compare-and-swap, and then copies its record. Producers can finish out of order, so a shared counter cannot tell
 * the consumer which records are complete. Each slot has its own sequence word for that. */
#include "base/queue.h"

#include "base/assert.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

static_assert(ATOMIC_LLONG_LOCK_FREE == 2, "64-bit atomics without a lock");

enum { RECORD_BYTES_MAX = 65536 };

/* Return the sequence word of the slot for push `number`. The word equals `number` while the slot is free for that
 * push, and number + 1 once the record is complete. The pop sets it to number + capacity, which frees the slot for
 * its next use. */
static _Atomic uint64_t *mpsc_sequence(const struct mpsc *queue, uint64_t number)
{
    return (_Atomic uint64_t *)(void *)(queue->slots + (number & (queue->capacity - 1)) * queue->slot_bytes);
}

static uint8_t *mpsc_record(const struct mpsc *queue, uint64_t number)
{
    return (uint8_t *)mpsc_sequence(queue, number) + sizeof(uint64_t);
}

bool mpsc_open(struct mpsc *queue, uint64_t capacity, size_t record_bytes)
{
    lk_assert(record_bytes > 0);
    lk_assert(record_bytes <= RECORD_BYTES_MAX);
    lk_assert(capacity > 0);
    lk_assert(capacity <= UINT64_C(1) << 31);

    memset(queue, 0, sizeof *queue);

    /* Use at least two slots. With one, "holds record n" and "free for push n + 1" would have the same sequence. */
    uint64_t rounded = 2;
    while (rounded < capacity) rounded *= 2;

    size_t slot_bytes = sizeof(uint64_t) + howmany(record_bytes, 8) * 8;
    size_t bytes = howmany(rounded * slot_bytes, QUEUE_CACHE_LINE_BYTES) * QUEUE_CACHE_LINE_BYTES;
    queue->slots = aligned_alloc(QUEUE_CACHE_LINE_BYTES, bytes);
    if (queue->slots == NULL) return false;

    memset(queue->slots, 0, bytes); /* touch every page now, so that the data path has no page faults */
    queue->capacity = rounded;
    queue->record_bytes = record_bytes;
    queue->slot_bytes = slot_bytes;
    for (uint64_t i = 0; i < rounded; i++) atomic_init(mpsc_sequence(queue, i), i);
    return true;
}

void mpsc_close(struct mpsc *queue)
{
    free(queue->slots);
    memset(queue, 0, sizeof *queue);
}

bool mpsc_try_push(struct mpsc *queue, const void *record)
{
    /* Another producer may claim this number first. The compare-and-swap below detects that. */
    uint64_t number = atomic_load_explicit(&queue->claimed, memory_order_relaxed);
    for (;;) {
        /* acquire: pairs with the release in mpsc_try_pop(). The consumer has copied the old record out. */
        uint64_t sequence = atomic_load_explicit(mpsc_sequence(queue, number), memory_order_acquire);
        if (sequence == number) {
            /* relaxed: the sequence orders the records, not this counter. On failure, number becomes the current
             * count. */
            if (atomic_compare_exchange_weak_explicit(&queue->claimed, &number, number + 1, memory_order_relaxed,
                                                      memory_order_relaxed)) {
                break;
            }
        } else if (sequence < number) {
            return false; /* full: the slot still holds the record of the previous lap */
        } else {
            /* another producer has taken this slot */
            number = atomic_load_explicit(&queue->claimed, memory_order_relaxed);
        }
    }

    memcpy(mpsc_record(queue, number), record, queue->record_bytes);
    /* release: pairs with the acquire in mpsc_try_pop(). The record must be visible before its sequence. */
    atomic_store_explicit(mpsc_sequence(queue, number), number + 1, memory_order_release);
    return true;
}

bool mpsc_try_pop(struct mpsc *queue, void *ret_record)
{
    uint64_t number = queue->popped;
    /* acquire: pairs with the release in mpsc_try_push() */
    if (atomic_load_explicit(mpsc_sequence(queue, number), memory_order_acquire) != number + 1) return false;

    memcpy(ret_record, mpsc_record(queue, number), queue->record_bytes);
    /* release: pairs with the acquire in mpsc_try_push(). The record is copied before its slot may be overwritten. */
    atomic_store_explicit(mpsc_sequence(queue, number), number + queue->capacity, memory_order_release);
    queue->popped = number + 1;
    return true;
}
