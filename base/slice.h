/* SPDX-License-Identifier: Apache-2.0 */
/* word.h - a string view: borrowed bytes that need not be NUL-terminated. Pure functions; any thread. */
#ifndef LOCKSTEP_BASE_WORD_H
#define LOCKSTEP_BASE_WORD_H

#include <string.h>

#include "base/buffer.h"

struct word {
    const char *text;
    size_t bytes;
};

/* For "%.*s": the whole word; or at most 60 bytes, which end between two characters. */
#define WORD_WHOLE(word) (int)(word).bytes, (word).text
#define WORD_SHOWN(word) word_shown_bytes(word), (word).text
static inline int word_shown_bytes(struct word word)
{
    const size_t bytes_max = 60;
    size_t bytes = word.bytes < bytes_max ? word.bytes : bytes_max;

    /* Back up over UTF-8 continuation bytes, of which a character has at most three. */
    while (bytes > bytes_max - 3 && bytes < word.bytes && (word.text[bytes] & 0xc0) == 0x80) bytes--;
    return (int)bytes;
}

static inline struct word word_of(const char *text)
{
    return (struct word){text, strlen(text)};
}

/* Takes NULL for no bytes. */
static inline struct word word_of_bytes(const void *bytes, size_t count)
{
    return (struct word){count > 0 ? bytes : "", count};
}

static inline struct word word_of_buffer(const struct buffer *buffer)
{
    return word_of_bytes(buffer_bytes(buffer), buffer_count(buffer));
}

static inline struct word word_between(const char *begin, const char *end)
{
    return (struct word){begin, (size_t)(end - begin)};
}

/* The text before the first `mark`, or the whole text. */
static inline struct word word_before(struct word word, char mark)
{
    const char *end = memchr(word.text, mark, word.bytes);
    return end != NULL ? word_between(word.text, end) : word;
}

/* Split off the text before the separator, or all of it. */
static inline struct word word_split(struct word *rest, char separator)
{
    const char *found = rest->bytes > 0 ? memchr(rest->text, separator, rest->bytes) : NULL;
    struct word first = {rest->text, found != NULL ? (size_t)(found - rest->text) : rest->bytes};
    *rest = found != NULL ? (struct word){found + 1, rest->bytes - first.bytes - 1} : word_of("");
    return first;
}

/* Parse a decimal number. Returns 0 if the word is not a 64-bit number, or has a leading zero. */
static inline uint64_t word_to_number(struct word word)
{
    uint64_t number = 0;
    if (word.bytes == 0 || word.bytes > 20 || word.text[0] == '0') return 0;

    /* Only 20 digits can overflow. Comparing them with UINT64_MAX here saves a check for every digit. */
    if (word.bytes == 20 && memcmp(word.text, "18446744073709551615", 20) > 0) return 0;

    for (const char *at = word.text; at < word.text + word.bytes; at++) {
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

static inline bool word_is(struct word word, const char *name)
{
    size_t i = 0;
    while (i < word.bytes && name[i] != 0 && name[i] == word.text[i]) i++;
    return i == word.bytes && name[i] == 0;
}

static inline bool word_equals(struct word a, struct word b)
{
    return a.bytes == b.bytes && (a.bytes == 0 || memcmp(a.text, b.text, a.bytes) == 0);
}

/* If the word begins with this prefix, remove the prefix and return true. */
static inline bool word_take(struct word *word, const char *text)
{
    const size_t bytes = strlen(text);
    if (word->bytes < bytes || memcmp(word->text, text, bytes) != 0) return false;
    *word = (struct word){word->text + bytes, word->bytes - bytes};
    return true;
}

#endif
