/* SPDX-License-Identifier: Apache-2.0 */
/* word.h - bytes that belong to somebody else, and need not end with a 0. Pure functions; any thread. */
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
    size_t bytes = word.bytes < 60 ? word.bytes : 60;
    while (bytes > 57 && bytes < word.bytes && (word.text[bytes] & 0xc0) == 0x80) bytes--;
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

/* The number with these decimal digits; 0 = the word is no number of 64 bits, or begins with a 0. */
static inline uint64_t word_to_number(struct word word)
{
    uint64_t number = 0;
    if (word.bytes == 0 || word.bytes > 20 || word.text[0] == '0') return 0;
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
    char *end = to + 1;
    *to = (char)('0' + number);
    if (number < 10) return end;
    for (uint64_t power = 10; end < to + 20 && number >= power; power *= 10) end++;
    char *at = end;
    for (; number >= 10; number /= 100) { /* two digits for each division of 64 bits */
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

/* Pass this text if the word begins with it. */
static inline bool word_take(struct word *word, const char *text)
{
    const size_t bytes = strlen(text);
    if (word->bytes < bytes || memcmp(word->text, text, bytes) != 0) return false;
    *word = (struct word){word->text + bytes, word->bytes - bytes};
    return true;
}

#endif
