/* SPDX-License-Identifier: Apache-2.0 */
/* text.h - parses numbers, sizes and durations that people write, such as "64MiB" and "300ms", checks names, and finds
 * the word that somebody meant to type. Pure functions; any thread.
 * Numbers are whole, without spaces or a sign. On failure ret is unchanged, and the caller says
 * which form is allowed. */
#ifndef LOCKSTEP_BASE_TEXT_H
#define LOCKSTEP_BASE_TEXT_H

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/encoding.h"

/* Decimal digits, 0..2^64-1. ret  false: the text is anything else */
bool text_parse_u64(const char *text, uint64_t *ret);

/* A number with the unit B, KiB, MiB, GiB or TiB (powers of 1,024). The unit is required, so that nobody writes 64 and
 * means 64 MiB. KB and MB are rejected, because people disagree about their meaning. */
bool text_parse_bytes(const char *text, uint64_t *ret_bytes);

/* Format a size for text_parse_bytes(), in the largest unit that needs no fraction: "64MiB", "1000B". */
struct text_bytes {
    char text[32];
};
struct text_bytes text_write_bytes(uint64_t bytes);

/* A number with the unit ns, us, ms, s, m, h or d. The unit is required. */
bool text_parse_duration(const char *text, uint64_t *ret_ns);
/* Like text_write_bytes(), for a duration: "15m", "1500ms". */
struct text_bytes text_write_duration(uint64_t ns);

/* A time of RFC 3339 from 1970 to 2500, such as 2031-05-17T09:30:00Z or "2031-05-17 11:30:00.25+02:00". The zone is
 * required. ret_ns  since 1970 */
bool text_parse_time(const char *text, uint64_t *ret_ns);
/* The reverse, in UTC, rounded down to 1 to 9 digits after the point: "2031-05-17T09:30:00.250Z". */
struct text_bytes text_write_time(uint64_t ns, int digits);

/* Two hex digits for each byte, without a final 0. Returns the end of the text. */
char *text_write_hex(char *to, const void *bytes, size_t count);
/* Read `digits` hex digits into half as many bytes. On failure, a part of `to` may have been written. */
bool text_parse_hex(const char *text, size_t digits, uint8_t *to);

/* For messages; these forms cannot be parsed again: "48,211", "1.2 GiB", "95 s", "9 days". */
struct text_bytes text_write_count(uint64_t count);
struct text_bytes text_about_bytes(uint64_t bytes);
struct text_bytes text_about_duration(uint64_t ms);

/* Whether the text may name a cluster or a node. Such a name needs no quotes in files, metric labels and log lines. */
bool text_is_name(const char *text);

/* Copy `count` untrusted bytes for display: truncated to `capacity` with the final 0, and with '?' for each byte
 * that is not printable ASCII. */
void text_printable(char *to, size_t capacity, const void *bytes, size_t count);

/* Like snprintf(), but a text that does not fit is truncated between two characters. */
void text_format(char *to, size_t capacity, const char *format, ...) __attribute__((format(printf, 3, 4)));
void text_vformat(char *to, size_t capacity, const char *format, va_list arguments)
    __attribute__((format(printf, 3, 0)));
/* The same at the end of a text. */
void text_append(char *text, size_t capacity, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* A path or another argument for a command that the user will copy into a shell, in quotes if it needs them. */
enum { TEXT_SHELL_WORD_BYTES_MAX = 4096 }; /* as PATH_MAX; a longer word is truncated */
struct text_shell_word {
    char text[4 * TEXT_SHELL_WORD_BYTES_MAX + 3];
};
struct text_shell_word text_shell_word(const char *word);

/* Write an error message to `why`, and return `error`. */
int text_fail(int error, char *why, size_t why_capacity, const char *format, ...) __attribute__((format(printf, 4, 5)));

/* Internally an error message is one line, "problem; advice". The user sees two lines, with this break between them. */
#define TEXT_ADVICE_BREAK "\n  "
/* The parts of such an error, for printf("%.*s%s%s"). Without advice, the last two parts are "". */
struct text_error {
    int problem_bytes;
    const char *line_break, *advice;
};
/* Split at the first "; " outside of double quotes and parentheses. */
struct text_error text_split_error(const char *text);

/* The size of the byte order mark that some editors put before UTF-8 text: 3, or 0 if there is none. */
size_t text_mark_bytes(const char *text, size_t bytes);
/* Whether a file begins as UTF-16 does: with its byte order mark, or with ASCII and a zero byte. */
bool text_is_utf16(const char *text, size_t bytes);
#define TEXT_UTF16_ERROR "the text is in UTF-16; save the file as UTF-8"

/* The word of the list that is most similar to `word`, or NULL if no word is similar enough. The difference counts
 * letters that are inserted, left out, changed or swapped with their neighbour. A word of up to 5 letters may have 1
 * difference; a longer word, 1 for every 3 letters. Words over 63 bytes are skipped.
 * by_prefix  the first three or more letters of a word count as 1 difference: "stat" means "status" */
const char *text_nearest(const char *word, const char *const *words, size_t count, bool by_prefix);

/* For error messages: the allowed form. */
#define TEXT_BYTES_FORM    "a whole number with B, KiB, MiB, GiB or TiB, such as \"64MiB\""
#define TEXT_DURATION_FORM "a whole number with ns, us, ms, s, m, h or d, such as \"300ms\""
#define TEXT_NAME_FORM     "use 1 to 63 letters, digits, '_', '-' and '.', beginning with a letter, a digit or '_'"

#endif
