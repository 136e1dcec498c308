/* SPDX-License-Identifier: Apache-2.0 */
/* slice.h - borrowed bytes that need not be NUL-terminated. All internal code uses this type; the public headers have
 * struct lockstep_bytes instead. Pure functions; any thread. */
#ifndef LOCKSTEP_BASE_SLICE_H
#define LOCKSTEP_BASE_SLICE_H

#include <string.h>

struct slice {
    const char *data;
    size_t size; /* in bytes */
};

/* C++ needs only the type. */
#ifndef __cplusplus

#include "base/buffer.h"
#include "base/encoding.h"

/* For "%.*s": the whole slice; or at most 60 bytes, which end between two characters. */
#define SLICE_WHOLE(slice) (int)(slice).size, (slice).data
#define SLICE_SHOWN(slice) slice_shown_bytes(slice), (slice).data
static inline int slice_shown_bytes(struct slice slice)
{
    return (int)text_utf8_truncate(slice.data, slice.size, 60);
}

static inline struct slice slice_of(const char *text)
{
    return (struct slice){text, strlen(text)};
}

/* Takes NULL for no bytes. */
static inline struct slice slice_of_bytes(const void *bytes, size_t count)
{
    return (struct slice){count > 0 ? bytes : "", count};
}

static inline struct slice slice_of_buffer(const struct buffer *buffer)
{
    return slice_of_bytes(buffer_bytes(buffer), buffer_count(buffer));
}

static inline struct slice slice_between(const char *begin, const char *end)
{
    return (struct slice){begin, (size_t)(end - begin)};
}

/* The text before the first `mark`, or the whole text. */
static inline struct slice slice_before(struct slice slice, char mark)
{
    const char *end = memchr(slice.data, mark, slice.size);
    return end != NULL ? slice_between(slice.data, end) : slice;
}

/* Split off the text before the separator, or all of it. */
static inline struct slice slice_split(struct slice *rest, char separator)
{
    const char *found = rest->size > 0 ? memchr(rest->data, separator, rest->size) : NULL;
    struct slice first = {rest->data, found != NULL ? (size_t)(found - rest->data) : rest->size};
    *rest = found != NULL ? (struct slice){found + 1, rest->size - first.size - 1} : slice_of("");
    return first;
}

/* Parse a decimal number. Returns 0 if the slice is not a 64-bit number, or has a leading zero. */
static inline uint64_t slice_to_number(struct slice slice)
{
    uint64_t number = 0;
    if (slice.size == 0 || slice.size > 20 || slice.data[0] == '0') return 0;

    /* Only 20 digits can overflow. Comparing them with UINT64_MAX here saves a check for every digit. */
    if (slice.size == 20 && memcmp(slice.data, "18446744073709551615", 20) > 0) return 0;

    for (const char *at = slice.data; at < slice.data + slice.size; at++) {
        unsigned digit = (unsigned)*at - '0';
        if (digit > 9) return 0;
        number = number * 10 + digit;
    }
    return number;
}

/* Write the decimal digits of a number, without a final 0. Returns the end of the text. */
static inline char *format_number(char *to, uint64_t number)
{
    /* Fast path for a single digit. */
    char *end = to + 1;
    *to = (char)('0' + number);
    if (number < 10) return end;

    /* Count the digits. The limit of 20 ends the loop when `power` overflows. */
    for (uint64_t power = 10; end < to + 20 && number >= power; power *= 10) end++;

    /* Write from the end, two digits for each 64-bit division. An odd count leaves the first digit. */
    char *at = end;
    for (; number >= 10; number /= 100) {
        uint8_t pair = (uint8_t)(number % 100);
        *--at = (char)('0' + pair % 10);
        *--at = (char)('0' + pair / 10);
    }
    if (at > to) *to = (char)('0' + number);
    return end;
}

/* Compares byte by byte. To compare with a long literal on a hot path, use slice_equals() with slice_of(), whose size
 * the compiler knows. */
static inline bool slice_is(struct slice slice, const char *name)
{
    size_t i = 0;
    while (i < slice.size && name[i] != 0 && name[i] == slice.data[i]) i++;
    return i == slice.size && name[i] == 0;
}

static inline bool slice_equals(struct slice a, struct slice b)
{
    return a.size == b.size && (a.size == 0 || memcmp(a.data, b.data, a.size) == 0);
}

/* If the slice begins with this prefix, remove the prefix and return true. */
static inline bool slice_take(struct slice *slice, const char *text)
{
    const size_t bytes = strlen(text);
    if (slice->size < bytes || memcmp(slice->data, text, bytes) != 0) return false;
    *slice = (struct slice){slice->data + bytes, slice->size - bytes};
    return true;
}

#endif

#endif
