/* SPDX-License-Identifier: Apache-2.0 */
/* buffer.c - a growable byte queue in one contiguous block of memory.
 *
 * Consuming bytes only advances an offset. The space at the front is reclaimed later, when an append no longer fits
 * at the end. */
#include "base/buffer.h"

#include "base/assert.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { FIRST_BYTES = 256 };

void buffer_open(struct buffer *buffer, size_t limit_bytes)
{
    lk_assert(limit_bytes > 0);
    lk_assert(limit_bytes <= SIZE_MAX / 4); /* so that doubling the capacity cannot overflow */
    *buffer = (struct buffer){.limit_bytes = limit_bytes};
}

void buffer_close(struct buffer *buffer)
{
    free(buffer->memory);
    memset(buffer, 0, sizeof *buffer);
}

uint8_t *buffer_make_space(struct buffer *buffer, size_t count)
{
    size_t held = buffer_count(buffer);
    if (buffer->memory != NULL && count <= buffer->capacity_bytes - buffer->end) return buffer->memory + buffer->end;

    /* Double the capacity until the new bytes fit. Also double it if more than half is in use, even though moving
     * the bytes to the front would be enough. Otherwise a nearly full buffer would move all its bytes for each small
     * append. */
    size_t capacity = buffer->capacity_bytes > 0 ? buffer->capacity_bytes : FIRST_BYTES;
    while (capacity - held < count || (capacity == buffer->capacity_bytes && held > capacity / 2)) capacity *= 2;

    if (capacity != buffer->capacity_bytes) {
        uint8_t *memory = realloc(buffer->memory, capacity); /* moves the pages of a large block without a copy */
        if (memory == NULL) return NULL;
        buffer->memory = memory;
        buffer->capacity_bytes = capacity;
    }

    if (buffer->first > 0) memmove(buffer->memory, buffer->memory + buffer->first, held);
    buffer->first = 0;
    buffer->end = held;
    return buffer->memory + held;
}

/* Record a failed append and return false. The flag lets a caller make many appends and check only once at the end. */
static bool buffer_refuse(struct buffer *buffer)
{
    buffer->incomplete = true;
    return false;
}

bool buffer_append(struct buffer *buffer, const void *bytes, size_t count)
{
    if (count == 0) return true;

    uint8_t *at = buffer_claim(buffer, count);
    if (at == NULL) return buffer_refuse(buffer);

    memcpy(at, bytes, count);
    buffer_commit(buffer, count);
    return true;
}

bool buffer_print(struct buffer *buffer, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(NULL, 0, format, arguments);
    va_end(arguments);
    if (length < 0) return buffer_refuse(buffer);

    size_t count = (size_t)length;
    if (count > buffer->limit_bytes - buffer_count(buffer)) return buffer_refuse(buffer);

    /* vsnprintf() needs one more byte for its NUL. That byte is not committed, and does not count against the limit. */
    uint8_t *at = buffer_make_space(buffer, count + 1);
    if (at == NULL) return buffer_refuse(buffer);

    va_start(arguments, format);
    vsnprintf((char *)at, count + 1, format, arguments);
    va_end(arguments);
    buffer_commit(buffer, count);
    return true;
}

void buffer_consume(struct buffer *buffer, size_t count)
{
    lk_assert(count <= buffer_count(buffer));
    buffer->first += count;
    if (buffer->first == buffer->end) buffer_clear(buffer);
}

void buffer_truncate(struct buffer *buffer, size_t count)
{
    lk_assert(count <= buffer_count(buffer));
    buffer->end = buffer->first + count;
}
