/* SPDX-License-Identifier: Apache-2.0 */
/* encoding.h - UTF-8, base64 and percent-encoding. Pure functions; any thread.
 * They are inline, so that the runtimes of extensions, which link nothing of the core, can use them too.
 * Source: RFC 3629; RFC 4648, section 4; RFC 3986, section 2.1. */
#ifndef LOCKSTEP_BASE_ENCODING_H
#define LOCKSTEP_BASE_ENCODING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* --- UTF-8 --- */

enum { TEXT_UTF8_BYTES_MAX = 4 }; /* of one character */

static inline bool text_utf8_is_continuation(uint8_t byte)
{
    return (byte & 0xc0) == 0x80;
}

/* The size of the character that begins these bytes, or of the invalid sequence that one U+FFFD would replace. The
 * result is at least 1. capacity > 0.
 * Source: WHATWG Encoding Standard, "UTF-8 decoder". */
static inline size_t text_utf8_measure(const uint8_t *at, size_t capacity, bool *ret_is_valid)
{
    const uint8_t lead = at[0];
    *ret_is_valid = lead < 0x80;
    if (lead < 0xc2 || lead > 0xf4 || capacity < 2) return 1;

    if (lead == 0xe0 && at[1] < 0xa0) return 1; /* overlong */
    if (lead == 0xed && at[1] > 0x9f) return 1; /* a surrogate */
    if (lead == 0xf0 && at[1] < 0x90) return 1; /* overlong */
    if (lead == 0xf4 && at[1] > 0x8f) return 1; /* above U+10FFFF */

    size_t wanted = 2;
    if (lead >= 0xe0) wanted = 3;
    if (lead >= 0xf0) wanted = 4;

    size_t bytes = 1;
    while (bytes < wanted && bytes < capacity && text_utf8_is_continuation(at[bytes])) bytes++;

    *ret_is_valid = bytes == wanted;
    return bytes;
}

/* The size of the character that begins these bytes; 0 = they are not UTF-8. capacity > 0. */
static inline size_t text_utf8_bytes(const uint8_t *at, size_t capacity)
{
    bool is_valid;
    const size_t bytes = text_utf8_measure(at, capacity, &is_valid);
    return is_valid ? bytes : 0;
}

static inline bool text_is_utf8(const uint8_t *at, size_t count)
{
    for (size_t valid = 0; valid < count;) {
        const size_t bytes = text_utf8_bytes(at + valid, count - valid);
        if (bytes == 0) return false;
        valid += bytes;
    }
    return true;
}

/* The size of a truncated text without its last character, if that is incomplete. */
static inline size_t text_utf8_whole_bytes(const void *text, size_t count)
{
    const uint8_t *end = (const uint8_t *)text + count;

    for (size_t last = 1; last < TEXT_UTF8_BYTES_MAX && last <= count; last++) {
        const uint8_t *lead = end - last;
        if (text_utf8_is_continuation(*lead)) continue;

        bool is_valid;
        const bool reaches_end = text_utf8_measure(lead, last, &is_valid) == last;
        return reaches_end && !is_valid ? count - last : count;
    }
    return count;
}

/* The size of a text after it is truncated to at most `bytes_max`, between two characters. */
static inline size_t text_utf8_truncate(const void *text, size_t count, size_t bytes_max)
{
    return count <= bytes_max ? count : text_utf8_whole_bytes(text, bytes_max);
}

/* Write a code point, and return its size. */
static inline size_t text_utf8_write(char *to, uint32_t code)
{
    if (code < 0x80) {
        to[0] = (char)code;
        return 1;
    }

    size_t more = 1; /* continuation bytes, with six bits each */
    if (code >= 0x800) more = 2;
    if (code >= 0x10000) more = 3;

    static const unsigned char first[] = {0, 0xc0, 0xe0, 0xf0};
    to[0] = (char)(first[more] | code >> (6 * more));
    for (size_t i = 1; i <= more; i++) to[i] = (char)(0x80 | (code >> (6 * (more - i)) & 0x3f));
    return more + 1;
}

/* --- base64 --- */

#define TEXT_BASE64_DIGITS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

/* Write four digits for each three bytes, with padding and without a final 0. Returns the end of the text. */
static inline char *text_write_base64(char *to, const void *bytes, size_t count)
{
    for (size_t i = 0; i < count; i += 3) {
        uint8_t three[3] = {0};
        memcpy(three, (const uint8_t *)bytes + i, count - i < 3 ? count - i : 3);
        const uint32_t bits = (uint32_t)three[0] << 16 | (uint32_t)three[1] << 8 | three[2];

        /* A last group of n bytes gives n + 1 digits, followed by padding. */
        for (size_t digit = 0; digit < 4; digit++)
            *to++ = (char)(digit <= count - i ? TEXT_BASE64_DIGITS[bits >> (18 - 6 * digit) & 63] : '=');
    }
    return to;
}

/* Decode padded base64 in place. Returns false if it is malformed.
 * text   is followed by a 0
 * bytes  its size, before and after */
static inline bool text_parse_base64(char *text, size_t *bytes)
{
    static const char digits[] = TEXT_BASE64_DIGITS;
    const size_t digit_count = strspn(text, digits);
    const size_t padding = strspn(text + digit_count, "=");
    if (digit_count + padding != *bytes || *bytes % 4 != 0 || padding > 2) return false;

    unsigned bits = 0;
    unsigned bit_count = 0;
    *bytes = 0;
    for (size_t i = 0; i < digit_count; i++) {
        bits = bits << 6 | (unsigned)(strchr(digits, text[i]) - digits);
        bit_count += 6;
        if (bit_count < 8) continue;

        bit_count -= 8;
        text[(*bytes)++] = (char)(bits >> bit_count);
    }
    return true;
}

/* --- percent-encoding. Each format decides which bytes it escapes, and what a stray % means. --- */

enum { TEXT_PERCENT_BYTES = 3 }; /* of one escape */

/* The value of a hex digit in either case, or -1. */
static inline int text_hex_digit(char digit)
{
    if (digit >= '0' && digit <= '9') return digit - '0';
    if (digit >= 'a' && digit <= 'f') return digit - 'a' + 10;
    if (digit >= 'A' && digit <= 'F') return digit - 'A' + 10;
    return -1;
}

/* Write a byte as %HH, without a final 0. Returns the end of the text. */
static inline char *text_write_percent(char *to, uint8_t byte)
{
    static const char digits[] = "0123456789ABCDEF";
    to[0] = '%';
    to[1] = digits[byte >> 4];
    to[2] = digits[byte & 15];
    return to + TEXT_PERCENT_BYTES;
}

/* Decode the next byte of a percent-encoded text, and advance *at, which must be before `end`. Returns false for a %
 * without two hex digits, which then stands for itself. */
static inline bool text_take_percent(const char **at, const char *end, char *ret)
{
    const char *first = (*at)++;
    *ret = *first;
    if (*first != '%') return true;
    if (end - first < TEXT_PERCENT_BYTES) return false;

    const int high = text_hex_digit(first[1]);
    const int low = text_hex_digit(first[2]);
    if (high < 0 || low < 0) return false;

    *ret = (char)(high << 4 | low);
    *at = first + TEXT_PERCENT_BYTES;
    return true;
}

#endif
