/* SPDX-License-Identifier: Apache-2.0 */
/* index_entry.c - encodes values and keys so that memcmp() sorts them in the order in which they are listed.
 *
 *   a number   0x80 + n, or 0x7f - n if the number is negative · its last n bytes, the highest first
 *   a text     its bytes · 0
 *   a key      its bytes, with 0 and the count of digits before each part that is a number. A key itself has no 0. */
#include "extensions/entities/runtime/store/index_entry.h"

enum { NUMBER_ZERO = 0x80, KEY_NUMBER_MARK = 0, KEY_DIGITS_MAX = 20 };

/* --- values --- */

uint8_t *index_entry_write_number(uint8_t *to, uint64_t number, bool is_negative)
{
    uint64_t magnitude = is_negative ? ~number : number;
    unsigned bytes = magnitude != 0 ? 8 - (unsigned)__builtin_clzll(magnitude) / 8 : 0;

    /* The length comes first, so that a longer positive number sorts later and a longer negative number earlier. */
    *to++ = (uint8_t)(is_negative ? NUMBER_ZERO - 1 - bytes : NUMBER_ZERO + bytes);
    while (bytes-- > 0) *to++ = (uint8_t)(number >> 8 * bytes);
    return to;
}

/* Encode a double as an integer with the same order. Without the sign bit, the IEEE 754 bit pattern increases with
 * the magnitude, so it is enough to negate the pattern for negative values. -0.0 and 0.0 encode alike. */
uint8_t *index_entry_write_double(uint8_t *to, double number)
{
    uint64_t bits;
    memcpy(&bits, &number, sizeof bits);
    bits &= INT64_MAX;
    return index_entry_write_number(to, number < 0 ? -bits : bits, number < 0);
}

uint8_t *index_entry_write_text(uint8_t *to, struct slice text)
{
    to = mempcpy(to, text.data, text.size);
    *to++ = 0;
    return to;
}

size_t index_entry_value_bytes(const uint8_t *value, bool is_text)
{
    if (is_text) return strlen((const char *)value) + 1;
    return (size_t)(*value >= NUMBER_ZERO ? *value - NUMBER_ZERO + 1 : NUMBER_ZERO - *value);
}

/* --- keys --- */

/* Whether a part of a key sorts numerically: up to 20 digits without a leading zero. */
static bool key_part_is_number(struct slice part)
{
    for (size_t i = 0; i < part.size; i++)
        if (part.data[i] < '0' || part.data[i] > '9') return false;

    return part.size == 1 || (part.size > 1 && part.size <= KEY_DIGITS_MAX && part.data[0] != '0');
}

/* Write a part of a key. `digits` is the length of the number that starts with this part, or 0 if the part is text. */
static uint8_t *key_part_write(uint8_t *to, struct slice part, size_t digits)
{
    if (digits != 0) {
        *to++ = KEY_NUMBER_MARK;
        *to++ = (uint8_t)digits;
    }
    return mempcpy(to, part.data, part.size);
}

uint8_t *index_entry_write_key(uint8_t *to, struct slice key)
{
    for (const char *at = key.data, *end = at + key.size; at < end;) {
        struct slice part = slice_before(slice_between(at, end), '/');
        to = key_part_write(to, part, key_part_is_number(part) ? part.size : 0);
        at += part.size;
        if (at < end) *to++ = (uint8_t)*at++;
    }
    return to;
}

static struct slice key_last_part(struct slice key)
{
    const char *slash = memrchr(key.data, '/', key.size);
    return slash != NULL ? slice_between(slash + 1, key.data + key.size) : key;
}

/* If the prefix ends in a number, its matches are not adjacent: "4" matches 4, 40 to 49, 400 to 499, and also "4a".
 * There is one range for each possible count of digits, and a last range for the texts. */
unsigned index_entry_count_ranges(struct slice prefix)
{
    struct slice last = key_last_part(prefix);
    return key_part_is_number(last) ? KEY_DIGITS_MAX - (unsigned)last.size + 2 : 1;
}

uint8_t *index_entry_write_prefix(uint8_t *to, struct slice prefix, unsigned nth)
{
    struct slice last = key_last_part(prefix);
    to = index_entry_write_key(to, slice_between(prefix.data, last.data));
    return key_part_write(to, last, nth + 1 < index_entry_count_ranges(prefix) ? last.size + nth : 0);
}

struct slice index_entry_read_key(const uint8_t *at, const uint8_t *end, char to[LOCKSTEP_KEY_BYTES_MAX])
{
    size_t bytes = 0;
    for (; at < end; at++) {
        if (*at == KEY_NUMBER_MARK) at += 2;
        to[bytes++] = (char)*at;
    }
    return (struct slice){to, bytes};
}
