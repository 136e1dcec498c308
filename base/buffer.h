/* SPDX-License-Identifier: Apache-2.0 */
/* buffer.h - a byte queue with a size limit: bytes are added at the end and consumed from the front. Used for the bytes
 * that a connection has received or must still send, and for texts that are being written.
 * Thread: each buffer has one owner. Owns: the memory, which doubles when it is full. Growing may move the bytes. */
#ifndef LOCKSTEP_BASE_BUFFER_H
#define LOCKSTEP_BASE_BUFFER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/assert.h"

struct buffer {
    uint8_t *memory;
    size_t first, end; /* the valid bytes are memory[first..end) */
    size_t capacity_bytes, limit_bytes;
    bool incomplete; /* an append or a print has failed since the buffer was opened or cleared */
};

/* limit_bytes  the largest number of bytes that the buffer may hold; > 0
 * Allocates nothing yet. */
void buffer_open(struct buffer *buffer, size_t limit_bytes);

/* Also takes a zeroed buffer. */
void buffer_close(struct buffer *buffer);

/* The bytes in the buffer. The pointer is valid until the next call that adds bytes. */
static inline const uint8_t *buffer_bytes(const struct buffer *buffer)
{
    return buffer->first < buffer->end ? buffer->memory + buffer->first : (const uint8_t *)"";
}

static inline size_t buffer_count(const struct buffer *buffer)
{
    lk_assert(buffer->first <= buffer->end);
    return buffer->end - buffer->first;
}

/* Add bytes at the end.
 * ret  false: over the limit, or no memory; the bytes are unchanged. May allocate. */
bool buffer_append(struct buffer *buffer, const void *bytes, size_t count);
bool buffer_print(struct buffer *buffer, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* For buffer_claim(): make space for count more bytes at the end, regardless of limit_bytes. */
uint8_t *buffer_make_space(struct buffer *buffer, size_t count);

/* Add bytes without a copy: claim space for count bytes, write to it (with read(2), for example), then call
 * buffer_commit() with the number of bytes written.
 * ret  NULL: over the limit, or no memory. May allocate. */
static inline uint8_t *buffer_claim(struct buffer *buffer, size_t count)
{
    if (count > buffer->limit_bytes - buffer_count(buffer)) return NULL;
    return count < buffer->capacity_bytes - buffer->end ? buffer->memory + buffer->end
                                                        : buffer_make_space(buffer, count);
}

static inline void buffer_commit(struct buffer *buffer, size_t count)
{
    lk_assert(count <= buffer->capacity_bytes - buffer->end);
    buffer->end += count;
    lk_assert(buffer_count(buffer) <= buffer->limit_bytes);
}

/* Remove count bytes from the front; count <= buffer_count(). O(1). */
void buffer_consume(struct buffer *buffer, size_t count);

/* Keep only the first count bytes; count <= buffer_count(). */
void buffer_truncate(struct buffer *buffer, size_t count);

/* Remove all bytes, but keep the memory. */
static inline void buffer_clear(struct buffer *buffer)
{
    buffer->first = 0;
    buffer->end = 0;
    buffer->incomplete = false;
}

#endif
