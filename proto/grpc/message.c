/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - the framing of gRPC messages within an HTTP/2 stream.
 *
 * Each message has a five-byte prefix: a compression flag, and the length in big-endian order. Message boundaries
 * are unrelated to frame boundaries. An inbox reassembles received messages, and copies only those that are split
 * across inputs. An outbox queues framed messages in a linked list of chunks, so that a whole queue can be handed
 * over without copying. */
#include "proto/grpc/message.h"

#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"

uint32_t grpc_prefix_length(const uint8_t prefix[GRPC_PREFIX_BYTES])
{
    return (uint32_t)prefix[1] << 24 | (uint32_t)prefix[2] << 16 | (uint32_t)prefix[3] << 8 | prefix[4];
}

/* Consume bytes of the prefix, which may itself be split. Returns 0 also if more bytes are needed; EINVAL if a flag
 * is set; or ETOOBIG. */
static int prefix_take(struct grpc_inbox *inbox, size_t message_bytes_max, const uint8_t **at, size_t *n)
{
    size_t count = MIN(GRPC_PREFIX_BYTES - (size_t)inbox->prefix_bytes, *n);
    memcpy(inbox->prefix + inbox->prefix_bytes, *at, count);
    inbox->prefix_bytes = (uint8_t)(inbox->prefix_bytes + count);
    *at += count;
    *n -= count;
    if (inbox->prefix_bytes < GRPC_PREFIX_BYTES) return 0;

    inbox->length = grpc_prefix_length(inbox->prefix);
    if (inbox->prefix[0] != 0) return LOCKSTEP_EINVAL;
    return inbox->length > message_bytes_max ? LOCKSTEP_ETOOBIG : 0;
}

enum { ASSEMBLY_BYTES_MIN = 1024 };

/* Append input to the partly received message. Returns 0 or ENOMEM. */
static int body_hold(struct grpc_inbox *inbox, struct pool_budget *budget, const uint8_t **at, size_t *n)
{
    size_t count = MIN(inbox->length - inbox->held, *n);
    size_t needed = inbox->held + count;
    if (needed > inbox->capacity) {
        /* Grow with the data, so that a peer cannot reserve memory just by announcing a large message. */
        size_t capacity = MIN(MAX(2 * needed, ASSEMBLY_BYTES_MIN), inbox->length);
        uint8_t *bytes = pool_resize(budget, inbox->bytes, capacity);
        if (bytes == NULL) return LOCKSTEP_ENOMEM;
        inbox->bytes = bytes;
        inbox->capacity = capacity;
    }

    memcpy(inbox->bytes + inbox->held, *at, count);
    inbox->held += count;
    *at += count;
    *n -= count;
    return 0;
}

int grpc_inbox_next(struct grpc_inbox *inbox, struct pool_budget *budget, size_t message_bytes_max, const uint8_t **at,
                    size_t *n, const uint8_t **message, size_t *message_bytes)
{
    /* The previous message was returned from our buffer, which had to stay valid until this call. */
    if (inbox->delivered) grpc_inbox_close(inbox, budget);

    if (inbox->prefix_bytes < GRPC_PREFIX_BYTES) {
        if (*n == 0) return 0;
        int rc = prefix_take(inbox, message_bytes_max, at, n);
        if (rc != 0) return rc;
        if (inbox->prefix_bytes < GRPC_PREFIX_BYTES) return 0;
    }

    /* Fast path: the whole message is in the input, and needs no copy. */
    if (inbox->held == 0 && *n >= inbox->length) {
        *message = *at;
        *message_bytes = inbox->length;
        *at += inbox->length;
        *n -= inbox->length;
        inbox->prefix_bytes = 0;
        return 1;
    }

    if (*n == 0) return 0;
    int rc = body_hold(inbox, budget, at, n);
    if (rc != 0) return rc;
    if (inbox->held < inbox->length) return 0;

    *message = inbox->bytes;
    *message_bytes = inbox->length;
    inbox->prefix_bytes = 0;
    inbox->delivered = true;
    return 1;
}

size_t grpc_inbox_expected(const struct grpc_inbox *inbox)
{
    return inbox->prefix_bytes == GRPC_PREFIX_BYTES ? (size_t)inbox->length + GRPC_PREFIX_BYTES : 0;
}

bool grpc_inbox_idle(const struct grpc_inbox *inbox)
{
    return inbox->prefix_bytes == 0;
}

void grpc_inbox_close(struct grpc_inbox *inbox, struct pool_budget *budget)
{
    pool_give(budget, inbox->bytes);
    *inbox = (struct grpc_inbox){0};
}

struct grpc_chunk {
    struct grpc_chunk *next;
    struct pool_budget *budget; /* recorded per chunk, because chunks move between outboxes */
    uint32_t begin, end;        /* the waiting bytes */
    uint32_t capacity;
    uint8_t bytes[];
};

/* The first chunk has the size of its message, because most calls send a single small message. Later chunks have
 * space for more messages. */
enum {
    CHUNK_CAPACITY = 4096 - 16 - sizeof(struct grpc_chunk)
}; /* with both headers, exactly one 4 KiB block of the pool */

/* Get space at the end of the last chunk. NULL = there is no memory. */
static uint8_t *outbox_reserve(struct grpc_outbox *outbox, struct pool_budget *budget, size_t needed)
{
    struct grpc_chunk *chunk = outbox->last;
    lk_assert(needed <= UINT32_MAX);

    if (chunk == NULL || chunk->capacity - chunk->end < needed) {
        size_t capacity = outbox->first == NULL || needed > CHUNK_CAPACITY ? needed : CHUNK_CAPACITY;
        chunk = pool_take(budget, sizeof *chunk + capacity);
        if (chunk == NULL) return NULL;
        *chunk = (struct grpc_chunk){.budget = budget, .capacity = (uint32_t)capacity};
        grpc_outbox_move(outbox, &(struct grpc_outbox){chunk, chunk, 0});
    }
    return chunk->bytes + chunk->end;
}

int grpc_outbox_claim(struct grpc_outbox *outbox, struct pool_budget *budget, size_t bytes_max, uint8_t **ret)
{
    lk_assert(bytes_max <= UINT32_MAX - GRPC_PREFIX_BYTES);
    uint8_t *prefix = outbox_reserve(outbox, budget, bytes_max + GRPC_PREFIX_BYTES);
    if (prefix == NULL) return LOCKSTEP_ENOMEM;
    *ret = prefix + GRPC_PREFIX_BYTES;
    return 0;
}

int grpc_outbox_append(struct grpc_outbox *outbox, struct pool_budget *budget, const void *bytes, size_t count)
{
    if (count == 0) return 0;
    uint8_t *to = outbox_reserve(outbox, budget, count);
    if (to == NULL) return LOCKSTEP_ENOMEM;

    memcpy(to, bytes, count);
    outbox->last->end += (uint32_t)count;
    outbox->bytes += count;
    return 0;
}

void grpc_outbox_move(struct grpc_outbox *to, struct grpc_outbox *from)
{
    if (from->first == NULL) return;

    if (to->last != NULL)
        to->last->next = from->first;
    else
        to->first = from->first;
    to->last = from->last;
    to->bytes += from->bytes;
    *from = (struct grpc_outbox){0};
}

void grpc_outbox_commit(struct grpc_outbox *outbox, size_t bytes)
{
    struct grpc_chunk *chunk = outbox->last;
    lk_assert(chunk != NULL);
    lk_assert(bytes + GRPC_PREFIX_BYTES <= chunk->capacity - chunk->end);

    uint8_t *prefix = chunk->bytes + chunk->end;
    prefix[0] = 0; /* not compressed */
    prefix[1] = (uint8_t)(bytes >> 24);
    prefix[2] = (uint8_t)(bytes >> 16);
    prefix[3] = (uint8_t)(bytes >> 8);
    prefix[4] = (uint8_t)bytes;

    chunk->end += (uint32_t)bytes + GRPC_PREFIX_BYTES;
    outbox->bytes += bytes + GRPC_PREFIX_BYTES;
}

static void chunk_drop_first(struct grpc_outbox *outbox)
{
    struct grpc_chunk *chunk = outbox->first;
    outbox->first = chunk->next;
    if (outbox->first == NULL) outbox->last = NULL;
    pool_give(chunk->budget, chunk);
}

struct slice grpc_outbox_peek(const struct grpc_outbox *outbox)
{
    const struct grpc_chunk *chunk = outbox->first;
    return chunk != NULL ? slice_of_bytes(chunk->bytes + chunk->begin, chunk->end - chunk->begin) : slice_of("");
}

size_t grpc_outbox_read(struct grpc_outbox *outbox, uint8_t *to, size_t capacity)
{
    size_t used = 0;
    while (used < capacity && outbox->bytes > 0) {
        struct grpc_chunk *chunk = outbox->first;
        size_t count = MIN(chunk->end - chunk->begin, capacity - used);
        memcpy(to + used, chunk->bytes + chunk->begin, count);

        chunk->begin += (uint32_t)count;
        used += count;
        outbox->bytes -= count;
        if (chunk->begin == chunk->end) chunk_drop_first(outbox);
    }
    return used;
}

void grpc_outbox_close(struct grpc_outbox *outbox)
{
    while (outbox->first != NULL) chunk_drop_first(outbox);
    outbox->bytes = 0;
}
