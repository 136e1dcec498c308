/* SPDX-License-Identifier: Apache-2.0 */
/* mailbox.c - the slow paths of a mailbox: wrapping around, running out of space, and waking the producer.
 *
 * The fast paths are inline in mailbox.h. Positions are byte counts that only grow, and their low bits are the
 * offset in the memory. The producer advances `tail` and the consumer advances `head`. Each side caches the other's
 * counter in `seen`, to avoid touching a contended cache line for every record. */
#include "statemachine/runner/channel/mailbox.h"

#include <string.h>

/* Whether the producer may write up to the position `end`. If not, this function also asks the consumer for a
 * wake-up, so the caller can sleep without polling. */
static bool mailbox_is_free(struct mailbox *box, uint64_t end)
{
    if (end - box->seen <= box->capacity) return true;

    /* acquire: pairs with the store in mailbox_release(). The consumer has read the bytes before we overwrite them. */
    box->seen = atomic_load_explicit(&box->counters->head, memory_order_acquire);
    if (end - box->seen <= box->capacity) return true;

    /* Ask to be woken when half of the queue is free, not after every record. */
    uint64_t half = box->position + box->capacity / 2;

    /* The producer sets `wanted` and then reads head; the consumer moves head and then reads `wanted`. All four
     * are seq_cst, so at least one side sees the other's store. */
    atomic_store(&box->counters->wanted, (end > half ? end : half) - box->capacity);
    box->seen = atomic_load(&box->counters->head);
    return end - box->seen <= box->capacity;
}

/* Whether to return to the start of the memory although the record would still fit here. This keeps the working set
 * in the CPU cache, but is only safe if the consumer has already freed enough space at the start. */
static bool mailbox_wraps_early(struct mailbox *box, uint64_t bytes)
{
    uint64_t offset = box->position & (box->capacity - 1);
    uint64_t needed = box->warm_bytes + mailbox_record_bytes(bytes);
    if (box->warm_bytes == 0 || offset < needed) return false;

    box->seen = atomic_load_explicit(&box->counters->head, memory_order_acquire); /* as in mailbox_is_free() */
    return box->position - box->seen <= offset - needed;
}

uint8_t *mailbox_find_space(struct mailbox *box, uint64_t bytes)
{
    lk_assert(bytes <= mailbox_record_bytes_max(box->capacity));

    /* Records are read in place and must be contiguous. If this one does not fit before the end of the memory, leave
     * a gap and start at the beginning. */
    uint64_t to_end = mailbox_to_end(box, box->position);
    bool wraps = to_end < mailbox_record_bytes(bytes) || mailbox_wraps_early(box, bytes);
    box->open = box->position + (wraps ? to_end : 0);

    if (!mailbox_is_free(box, box->open + mailbox_record_bytes(bytes))) return NULL;
    return (uint8_t *)(mailbox_header_at(box, box->open) + 1);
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

bool mailbox_release(struct mailbox *box)
{
    atomic_store(&box->counters->head, box->position); /* seq_cst, before `wanted` is read: see mailbox_is_free() */

    uint64_t wanted = atomic_load(&box->counters->wanted);
    if (wanted == 0 || box->position < wanted) return false;

    atomic_store(&box->counters->wanted, 0);
    return true;
}

/* Add up the sizes of the unread records. Subtracting the counters would also count the gap left by an early wrap,
 * and make a nearly empty mailbox look full. To bound the work, the counters are used after the first RECORDS_MAX
 * records. */
uint64_t mailbox_unread_bytes(const struct mailbox *box)
{
    enum { RECORDS_MAX = 4096 };
    struct mailbox view = *box;
    struct mailbox_record record;
    uint64_t bytes = 0;

    for (unsigned i = 0; i < RECORDS_MAX; i++) {
        if (!mailbox_peek(&view, &record)) return bytes;
        bytes += mailbox_record_bytes(record.count);
        mailbox_pass(&view);
    }

    return bytes + atomic_load_explicit(&box->counters->tail, memory_order_relaxed) - view.position;
}
