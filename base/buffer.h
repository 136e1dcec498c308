/* SPDX-License-Identifier: Apache-2.0 */
/* buffer.h - a byte queue with a size limit: bytes are added at the end and consumed from the front. Used for the bytes
 * that a connection has received or must still send, and for texts that are being written.
 * Thread: each buffer has one owner. Owns: the memory, which doubles when it is full. Growing may move the bytes. */
#ifndef LOCKSTEP_BASE_BUFFER_H
#define LOCKSTEP_BASE_BUFFER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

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
const uint8_t *buffer_bytes(const struct buffer *buffer);
size_t buffer_count(const struct buffer *buffer);

/* Add bytes at the end.
 * ret  false: over the limit, or no memory; the bytes are unchanged. May allocate. */
bool buffer_append(struct buffer *buffer, const void *bytes, size_t count);
bool buffer_print(struct buffer *buffer, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Add bytes without a copy: claim space for count bytes, write to it (with read(2), for example), then call
 * buffer_commit() with the number of bytes written.
 * ret  NULL: over the limit, or no memory. May allocate. */
uint8_t *buffer_claim(struct buffer *buffer, size_t count);
void buffer_commit(struct buffer *buffer, size_t count);

/* Remove count bytes from the front; count <= buffer_count(). O(1). */
void buffer_consume(struct buffer *buffer, size_t count);

/* Keep only the first count bytes; count <= buffer_count(). */
void buffer_truncate(struct buffer *buffer, size_t count);

/* Remove all bytes, but keep the memory. */
void buffer_clear(struct buffer *buffer);

#endif
