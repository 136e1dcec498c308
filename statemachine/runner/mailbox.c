/* SPDX-License-Identifier: Apache-2.0 */
/* mailbox.c - see mailbox.h. */
#include "statemachine/runner/mailbox.h"

#include <string.h>

#include "base/assert.h"
#include "base/prefetch.h"

/* In place of a record's header, this value means: continue at the beginning of the memory. */
static const uint64_t GAP = UINT64_MAX;

/* How much memory a record of `bytes` needs. */
static uint64_t record_bytes(uint64_t bytes)
{
    return MAILBOX_RECORD_HEADER_BYTES + ((bytes + 7) & ~UINT64_C(7));
}

/* The header is atomic so that the consumer loads it exactly once, and uses the length that it has checked (B3). */
static _Atomic uint64_t *record_header(const struct mailbox *box, uint64_t position)
{
    return (_Atomic uint64_t *)(void *)(box->bytes + (position & (box->capacity - 1)));
}

static uint64_t mailbox_to_end(const struct mailbox *box, uint64_t position)
{
    return box->capacity - (position & (box->capacity - 1));
}

/* Whether the consumer has freed the memory up to the position `end`. */
static bool mailbox_is_free(struct mailbox *box, uint64_t end)
{
    if (end - box->seen <= box->capacity) return true;
    /* acquire: pairs with the store in mailbox_release(). The consumer has read the bytes before we overwrite them. */
    box->seen = atomic_load_explicit(&box->counters->head, memory_order_acquire);
    if (end - box->seen <= box->capacity) return true;
    /* Ask to be woken when half of the queue is free, not after every record. */
    uint64_t half = box->position + box->capacity / 2;
    /* B2: the producer sets `wanted` and then reads head; the consumer moves head and then reads `wanted`. All four are
     * seq_cst, so at least one side sees the other's store. */
    atomic_store(&box->counters->wanted, (end > half ? end : half) - box->capacity);
    box->seen = atomic_load(&box->counters->head);
    return end - box->seen <= box->capacity;
}

static bool mailbox_wraps_early(struct mailbox *box, uint64_t bytes)
{
    uint64_t offset = box->position & (box->capacity - 1), needed = box->warm_bytes + record_bytes(bytes);
    if (box->warm_bytes == 0 || offset < needed) return false;
    box->seen = atomic_load_explicit(&box->counters->head, memory_order_acquire); /* as in mailbox_is_free() */
    return box->position - box->seen <= offset - needed;
}

uint8_t *mailbox_claim(struct mailbox *box, uint64_t bytes)
{
    lk_assert(bytes <= mailbox_record_bytes_max(box->capacity));
    uint64_t to_end = mailbox_to_end(box, box->position);
    box->open = box->position + (to_end < record_bytes(bytes) || mailbox_wraps_early(box, bytes) ? to_end : 0);
    if (!mailbox_is_free(box, box->open + record_bytes(bytes))) return NULL;
    return (uint8_t *)(record_header(box, box->open) + 1);
}

void mailbox_publish(struct mailbox *box, uint32_t type, uint64_t bytes)
{
    lk_assert(box->open >= box->position);
    lk_assert(record_bytes(bytes) <= mailbox_to_end(box, box->open));
    if (box->open != box->position) atomic_store_explicit(record_header(box, box->position), GAP, memory_order_relaxed);
    atomic_store_explicit(record_header(box, box->open), (uint64_t)type << 32 | bytes, memory_order_relaxed);
    box->position = box->open + record_bytes(bytes);
    prefetch_to_write(record_header(box, box->position));
    /* release: pairs with the acquire in mailbox_peek(). A single store publishes gap and record, so a gap is never
     * the last thing in the queue. */
    atomic_store_explicit(&box->counters->tail, box->position, memory_order_release);
}

bool mailbox_put(struct mailbox *box, uint32_t type, const void *bytes, uint64_t count)
{
    uint8_t *place = mailbox_claim(box, count);
    if (place == NULL) return false;
    if (count > 0) memcpy(place, bytes, count);
    mailbox_publish(box, type, count);
    return true;
}

bool mailbox_holds_at_most(struct mailbox *box, uint64_t bytes)
{
    return mailbox_is_free(box, box->position + box->capacity - bytes);
}

bool mailbox_peek(struct mailbox *box, struct mailbox_record *ret)
{
    uint64_t at = box->position;
    /* acquire: pairs with the release in mailbox_publish() */
    if (at == box->seen) box->seen = atomic_load_explicit(&box->counters->tail, memory_order_acquire);
    if (at == box->seen || box->broken) return false;
    if (atomic_load_explicit(record_header(box, at), memory_order_relaxed) == GAP) at += mailbox_to_end(box, at);
    uint64_t header = atomic_load_explicit(record_header(box, at), memory_order_relaxed);
    *ret = (struct mailbox_record){.type = (uint32_t)(header >> 32),
                                   .count = (uint32_t)header,
                                   .bytes = (const uint8_t *)(record_header(box, at) + 1)};
    box->open = at + record_bytes(ret->count);
    if (box->seen - at > PREFETCH_AHEAD_BYTES) prefetch_to_read(ret->bytes);
    box->broken = box->seen - box->position > box->capacity || box->open > box->seen ||
                  record_bytes(ret->count) > mailbox_to_end(box, at);
    return !box->broken;
}

void mailbox_pass(struct mailbox *box)
{
    lk_assert(box->open > box->position);
    box->position = box->open;
}

bool mailbox_release(struct mailbox *box)
{
    atomic_store(&box->counters->head, box->position); /* seq_cst, before `wanted` is read: see mailbox_is_free() */
    uint64_t wanted = atomic_load(&box->counters->wanted);
    if (wanted == 0 || box->position < wanted) return false;
    atomic_store(&box->counters->wanted, 0);
    return true;
}

/* The counters alone would include a gap, which can be most of a nearly empty mailbox. So the first records are added up. */
uint64_t mailbox_unread_bytes(const struct mailbox *box)
{
    enum { RECORDS_MAX = 4096 };
    struct mailbox view = *box;
    struct mailbox_record record;
    uint64_t bytes = 0;
    for (unsigned i = 0; i < RECORDS_MAX; i++) {
        if (!mailbox_peek(&view, &record)) return bytes;
        bytes += record_bytes(record.count);
        mailbox_pass(&view);
    }
    return bytes + atomic_load_explicit(&box->counters->tail, memory_order_relaxed) - view.position;
}
