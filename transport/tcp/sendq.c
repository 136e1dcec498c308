/* SPDX-License-Identifier: Apache-2.0 */
/* sendq.c - the queue of messages that wait to be written to one peer. Thread: loop.
 *
 * A leader sends the same entries to every follower, so the queue refers to them instead of copying them. It is a
 * list of segments, each a run of bytes in one of three places: the queue's own buffer (headers and other copied
 * bytes), the ring (recent entries), or the caller's memory (older entries, from LMDB).
 *
 * sendq_peek() turns the segments into iovecs, and sendq_written() removes as many bytes as the socket has taken. A
 * pin keeps the ring from overwriting the entries until then. */
#include "transport/tcp/sendq.h"

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "transport/peer_message.h"

enum {
    SEGMENTS_MAX = 2048,
    SEGMENTS_PER_MESSAGE_MAX = 3, /* one of each kind */
    COPIED_BYTES_MAX = 8 << 20,
};
static_assert((SEGMENTS_MAX & (SEGMENTS_MAX - 1)) == 0, "must be a power of two, because counters are masked");
static_assert((COPIED_BYTES_MAX & (COPIED_BYTES_MAX - 1)) == 0, "must be a power of two, because counters are masked");
static_assert((size_t)COPIED_BYTES_MAX >= PEER_MESSAGE_BYTES_MAX, "the largest copied message must fit");

enum segment_kind { SEGMENT_COPIED, SEGMENT_RING, SEGMENT_MEMORY };

struct segment {
    enum segment_kind kind;
    uint64_t bytes;
    uint64_t from;             /* SEGMENT_RING: a position in the ring. SEGMENT_MEMORY: an offset in the first part */
    const struct iovec *parts; /* for SEGMENT_MEMORY */
};

struct sendq {
    unsigned pin;       /* this peer's pin number in the ring */
    uint64_t bytes_max; /* the limit on entries_bytes */
    uint8_t *copied;    /* a circular buffer of COPIED_BYTES_MAX */
    uint64_t copied_head, copied_tail;
    struct segment segments[SEGMENTS_MAX];
    uint32_t head, tail;    /* count segments; masked to index the array */
    uint64_t entries_bytes; /* waiting bytes from the ring and from memory */
    uint64_t memory_bytes;  /* the part of entries_bytes that is in the caller's memory */
    uint32_t ring_segments;
    ring_pos pinned; /* lowest waiting ring position; valid if ring_segments > 0 */
};

int sendq_open(unsigned pin, uint64_t bytes_max, struct sendq **ret)
{
    struct sendq *queue = calloc(1, sizeof *queue);
    if (queue == NULL) return LOCKSTEP_ENOMEM;

    void *at = mmap(NULL, COPIED_BYTES_MAX, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (at == MAP_FAILED) {
        free(queue);
        return LOCKSTEP_ENOMEM;
    }

    queue->pin = pin;
    queue->bytes_max = bytes_max;
    queue->copied = at;
    *ret = queue;
    return 0;
}

void sendq_close(struct sendq *queue)
{
    if (queue == NULL) return;
    munmap(queue->copied, COPIED_BYTES_MAX);
    free(queue);
}

static struct segment *segment_at(struct sendq *queue, uint32_t number)
{
    return &queue->segments[number & (SEGMENTS_MAX - 1)];
}

static void segment_add(struct sendq *queue, struct segment segment)
{
    lk_assert(queue->tail - queue->head < SEGMENTS_MAX);
    *segment_at(queue, queue->tail++) = segment;
}

/* Append to the circular buffer. The caller has checked the capacity. */
static void sendq_copy(struct sendq *queue, const void *bytes, size_t count)
{
    if (count == 0) return;

    size_t at = queue->copied_tail & (COPIED_BYTES_MAX - 1);
    size_t first = MIN(COPIED_BYTES_MAX - at, count);
    memcpy(queue->copied + at, bytes, first);
    memcpy(queue->copied, (const uint8_t *)bytes + first, count - first);
    queue->copied_tail += count;
}

int sendq_put(struct sendq *queue, struct ring *ring, const struct transport_send *send)
{
    uint8_t head[PEER_HEADER_BYTES + PEER_RAFT_BYTES_MAX];
    size_t fields_bytes = 0;
    uint32_t body_crc = 0;

    /* Entries carry their own checksums, so the body of a Raft message is never read here. */
    if (send->type == MESSAGE_RAFT) {
        fields_bytes = peer_message_write(send->raft, head + PEER_HEADER_BYTES);
    } else {
        lk_assert(send->ring_bytes == 0);
        lk_assert(send->entries_bytes == 0);
        body_crc = crc32c_extend(crc32c(send->body, send->body_bytes), send->more, send->more_bytes);
    }

    uint64_t entries_bytes = send->ring_bytes + send->entries_bytes;
    size_t body_bytes = send->body_bytes + send->more_bytes;
    size_t copied_bytes = PEER_HEADER_BYTES + fields_bytes + body_bytes;

    if (SEGMENTS_MAX - (queue->tail - queue->head) < SEGMENTS_PER_MESSAGE_MAX) return LOCKSTEP_EFULL;
    if (COPIED_BYTES_MAX - (queue->copied_tail - queue->copied_head) < copied_bytes) return LOCKSTEP_EFULL;

    /* The limit applies only if other entries are waiting. Otherwise an entry larger than bytes_max could never be
     * sent. */
    if (queue->entries_bytes > 0 && queue->entries_bytes + entries_bytes > queue->bytes_max) return LOCKSTEP_EFULL;

    /* Pin last among the steps that can fail, so that an error leaves nothing to undo. */
    if (send->ring_bytes > 0 && (queue->ring_segments == 0 || send->ring_from < queue->pinned)) {
        int rc = ring_pin(ring, queue->pin, send->ring_from);
        if (rc != 0) return rc;
        queue->pinned = send->ring_from;
    }

    peer_header_seal(head, send->type, 0, fields_bytes, body_bytes + entries_bytes, body_crc);
    sendq_copy(queue, head, PEER_HEADER_BYTES + fields_bytes);
    sendq_copy(queue, send->body, send->body_bytes);
    sendq_copy(queue, send->more, send->more_bytes);

    /* Adjacent copied bytes share a segment, and so an iovec. */
    struct segment *last = queue->tail != queue->head ? segment_at(queue, queue->tail - 1) : NULL;
    if (last != NULL && last->kind == SEGMENT_COPIED)
        last->bytes += copied_bytes;
    else
        segment_add(queue, (struct segment){.kind = SEGMENT_COPIED, .bytes = copied_bytes});

    if (send->ring_bytes > 0) {
        segment_add(queue, (struct segment){.kind = SEGMENT_RING, .bytes = send->ring_bytes, .from = send->ring_from});
        queue->ring_segments++;
    }
    if (send->entries_bytes > 0) {
        segment_add(queue,
                    (struct segment){.kind = SEGMENT_MEMORY, .bytes = send->entries_bytes, .parts = send->entries});
        queue->memory_bytes += send->entries_bytes;
    }

    queue->entries_bytes += entries_bytes;
    return 0;
}

/* Describe the unwritten bytes of a SEGMENT_MEMORY in at most iov_max iovecs, and return their number. */
static size_t segment_peek_parts(const struct segment *s, struct iovec *iov, size_t iov_max)
{
    size_t count = 0;
    uint64_t left = s->bytes;
    uint64_t skip = s->from; /* only the first part can be partly written */

    while (left > 0 && count < iov_max) {
        const struct iovec *part = &s->parts[count];
        iov[count] = (struct iovec){(uint8_t *)part->iov_base + skip, part->iov_len - skip};
        left -= iov[count].iov_len;
        skip = 0;
        count++;
    }
    return count;
}

size_t sendq_peek(struct sendq *queue, const struct ring *ring, struct iovec *iov, size_t iov_max)
{
    size_t count = 0;
    uint64_t copied = queue->copied_head;

    /* A copied segment needs two iovecs if it wraps around the end of the buffer. */
    lk_assert(iov_max >= 2);
    for (uint32_t i = queue->head; i != queue->tail && iov_max - count >= 2; i++) {
        const struct segment *s = segment_at(queue, i);
        switch (s->kind) {
        case SEGMENT_COPIED: {
            size_t at = copied & (COPIED_BYTES_MAX - 1);
            size_t first = MIN(COPIED_BYTES_MAX - at, (size_t)s->bytes);
            iov[count++] = (struct iovec){queue->copied + at, first};
            if (first < s->bytes) iov[count++] = (struct iovec){queue->copied, (size_t)s->bytes - first};
            copied += s->bytes;
            break;
        }
        /* iovec has no const, but sendmsg() only reads */
        case SEGMENT_RING: iov[count++] = (struct iovec){(void *)(uintptr_t)ring_at(ring, s->from), s->bytes}; break;
        case SEGMENT_MEMORY: count += segment_peek_parts(s, iov + count, iov_max - count); break;
        }
    }
    return count;
}

/* Move the pin up to the lowest ring position that is still queued. All segments are searched, because a later
 * message can resend earlier entries, so the oldest segment does not always have the lowest position. */
static void sendq_pin_lowest(struct sendq *queue, struct ring *ring)
{
    if (queue->ring_segments == 0) {
        ring_unpin(ring, queue->pin);
        return;
    }

    ring_pos lowest = UINT64_MAX;
    for (uint32_t i = queue->head; i != queue->tail; i++) {
        const struct segment *s = segment_at(queue, i);
        if (s->kind == SEGMENT_RING && s->from < lowest) lowest = s->from;
    }

    lk_assert(lowest >= queue->pinned);
    int rc = ring_pin(ring, queue->pin, lowest);
    lk_assert(rc == 0); /* moving a pin up cannot fail */
    queue->pinned = lowest;
}

void sendq_written(struct sendq *queue, struct ring *ring, size_t bytes)
{
    bool ring_moved = false;
    while (bytes > 0) {
        lk_assert(queue->head != queue->tail);
        struct segment *s = segment_at(queue, queue->head);
        uint64_t part = MIN(bytes, s->bytes);
        s->bytes -= part;
        bytes -= (size_t)part;

        switch (s->kind) {
        case SEGMENT_COPIED: queue->copied_head += part; break;
        case SEGMENT_RING:
            s->from += part;
            queue->entries_bytes -= part;
            ring_moved = true;
            if (s->bytes == 0) queue->ring_segments--;
            break;
        case SEGMENT_MEMORY:
            s->from += part;
            while (s->bytes > 0 && s->from >= s->parts->iov_len) {
                s->from -= s->parts->iov_len;
                s->parts++;
            }
            queue->entries_bytes -= part;
            queue->memory_bytes -= part;
            break;
        }
        if (s->bytes == 0) queue->head++;
    }

    if (ring_moved) sendq_pin_lowest(queue, ring);

    /* Start again at the start of the buffer, so that the same cache lines are used. */
    if (queue->head == queue->tail) queue->copied_head = queue->copied_tail = 0;
}

void sendq_clear(struct sendq *queue, struct ring *ring)
{
    if (queue->ring_segments > 0) ring_unpin(ring, queue->pin);
    queue->head = queue->tail = 0;
    queue->copied_head = queue->copied_tail = 0;
    queue->entries_bytes = queue->memory_bytes = 0;
    queue->ring_segments = 0;
}

bool sendq_empty(const struct sendq *queue)
{
    return queue->head == queue->tail;
}

uint64_t sendq_copied_bytes(const struct sendq *queue)
{
    return queue->copied_tail - queue->copied_head;
}

uint64_t sendq_entries_queued_bytes(const struct sendq *queue)
{
    return queue->entries_bytes;
}

bool sendq_memory_idle(const struct sendq *queue)
{
    return queue->memory_bytes == 0;
}
