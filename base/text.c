/* SPDX-License-Identifier: Apache-2.0 */
/* text.c - parsing and formatting of sizes, durations and times; hex; helpers for error messages. */
#include "base/text.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

struct unit {
    const char *name;
    uint64_t factor;
};

static const struct unit sizes[] = {
    {"B", 1},
    {"KiB", UINT64_C(1) << 10},
    {"MiB", UINT64_C(1) << 20},
    {"GiB", UINT64_C(1) << 30},
    {"TiB", UINT64_C(1) << 40},
};

static const struct unit durations[] = {
    {"ns", 1},
    {"us", 1000},
    {"ms", 1000000},
    {"s", 1000000000},
    {"m", UINT64_C(60) * 1000000000},
    {"h", UINT64_C(3600) * 1000000000},
    {"d", UINT64_C(86400) * 1000000000},
};

/* Parse a decimal number that is directly followed by one of the units, and return their product in *ret. The digits
 * are read by hand, because strtoull() would also accept leading spaces and a minus sign. */
static bool parse_with_unit(const char *text, const struct unit *units, size_t unit_count, uint64_t *ret)
{
    uint64_t number = 0;
    const char *rest = text;
    for (; *rest >= '0' && *rest <= '9'; rest++) {
        uint64_t digit = (uint64_t)(*rest - '0');
        if (number > (UINT64_MAX - digit) / 10) return false;
        number = number * 10 + digit;
    }
    if (rest == text) return false;

    for (size_t i = 0; i < unit_count; i++) {
        if (strcmp(rest, units[i].name) != 0) continue;
        if (number > UINT64_MAX / units[i].factor) return false;
        *ret = number * units[i].factor;
        return true;
    }
    return false;
}

bool text_parse_u64(const char *text, uint64_t *ret)
{
    return parse_with_unit(text, &(struct unit){"", 1}, 1, ret);
}

bool text_parse_bytes(const char *text, uint64_t *ret_bytes)
{
    return parse_with_unit(text, sizes, sizeof sizes / sizeof sizes[0], ret_bytes);
}

static struct text_bytes write_with_unit(uint64_t number, const struct unit *units, size_t unit_count)
{
    /* Choose the largest unit that divides the number. Zero gets the smallest. */
    size_t i = number == 0 ? 0 : unit_count - 1;
    while (number % units[i].factor != 0) i--;

    struct text_bytes ret;
    (void)snprintf(ret.text, sizeof ret.text, "%" PRIu64 "%s", number / units[i].factor, units[i].name);
    return ret;
}

struct text_bytes text_write_bytes(uint64_t bytes)
{
    return write_with_unit(bytes, sizes, sizeof sizes / sizeof sizes[0]);
}

struct text_bytes text_write_duration(uint64_t ns)
{
    return write_with_unit(ns, durations, sizeof durations / sizeof durations[0]);
}

bool text_parse_duration(const char *text, uint64_t *ret_ns)
{
    return parse_with_unit(text, durations, sizeof durations / sizeof durations[0], ret_ns);
}

struct text_bytes text_write_count(uint64_t count)
{
    struct text_bytes ret;
    uint64_t unit = 1;
    while (count / unit >= 1000) unit *= 1000;

    snprintf(ret.text, sizeof ret.text, "%" PRIu64, count / unit);
    for (unit /= 1000; unit > 0; unit /= 1000)
        text_append(ret.text, sizeof ret.text, ",%03" PRIu64, count / unit % 1000);
    return ret;
}

struct text_bytes text_about_bytes(uint64_t bytes)
{
    static const char *const names[] = {"B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"};
    struct text_bytes ret = {""};

    /* Show at most three digits. The thresholds allow for printf's rounding. */
    double value = (double)bytes;
    unsigned unit = 0;
    for (; value >= 999.5; value /= 1024) unit++;
    int decimals = unit > 0 && value < 9.95 ? 1 : 0;

    text_append(ret.text, sizeof ret.text, "%.*f %s", decimals, value, names[unit]);
    return ret;
}

struct text_bytes text_about_duration(uint64_t ms)
{
    static const struct {
        uint64_t ms;
        const char *name;
    } spans[] = {{86400000, "days"}, {3600000, "h"}, {60000, "min"}, {1000, "s"}};

    struct text_bytes ret = {""};

    /* Use a unit only from two on, because "1 h" could be anything up to 119 minutes. */
    size_t i = 0;
    while (i + 1 < sizeof spans / sizeof spans[0] && ms < 2 * spans[i].ms) i++;
    text_append(ret.text, sizeof ret.text, "%" PRIu64 " %s", ms / spans[i].ms, spans[i].name);
    return ret;
}

char *text_write_hex(char *to, const void *bytes, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        uint8_t byte = ((const uint8_t *)bytes)[i];
        *to++ = "0123456789abcdef"[byte >> 4];
        *to++ = "0123456789abcdef"[byte & 15];
    }
    return to;
}

bool text_parse_hex(const char *text, size_t digits, uint8_t *to)
{
    if (digits % 2 != 0) return false;

    for (size_t i = 0; i < digits; i++) {
        int digit = text_hex_digit(text[i]);
        if (digit < 0) return false;
        if (i % 2 == 0)
            to[i / 2] = (uint8_t)(digit << 4);
        else
            to[i / 2] |= (uint8_t)digit;
    }
    return true;
}

bool text_is_name(const char *text)
{
    size_t length = strlen(text);
    if (length == 0 || length > 63) return false;
    if (text[0] == '.' || text[0] == '-') return false;
    return strspn(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-") == length;
}

enum { WORD_BYTES_MAX = 63 };

/* The optimal string alignment distance: Levenshtein's distance in which a swap of neighbours counts as one change.
 * O(a_bytes * b_bytes). */
static size_t word_distance(const char *a, size_t a_bytes, const char *b, size_t b_bytes)
{
    size_t rows[3][WORD_BYTES_MAX + 1]; /* the distances for the first i - 2, i - 1 and i letters of a */
    size_t *before = rows[0], *last = rows[1], *row = rows[2];
    for (size_t j = 0; j <= b_bytes; j++) before[j] = last[j] = j;

    for (size_t i = 1; i <= a_bytes; i++) {
        row[0] = i;
        for (size_t j = 1; j <= b_bytes; j++) {
            size_t best = a[i - 1] == b[j - 1] ? last[j - 1] : last[j - 1] + 1; /* match or substitution */
            if (last[j] + 1 < best) best = last[j] + 1;                         /* deletion */
            if (row[j - 1] + 1 < best) best = row[j - 1] + 1;                   /* insertion */
            bool swapped = i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1];
            if (swapped && before[j - 2] + 1 < best) best = before[j - 2] + 1;
            row[j] = best;
        }

        size_t *oldest = before;
        before = last;
        last = row;
        row = oldest;
    }
    return last[b_bytes];
}

const char *text_nearest(const char *word, const char *const *words, size_t count, bool by_prefix)
{
    size_t word_bytes = strlen(word), best = SIZE_MAX;
    const char *nearest = NULL;
    if (word_bytes > WORD_BYTES_MAX) return NULL;

    for (size_t i = 0; i < count; i++) {
        size_t bytes = strlen(words[i]);
        if (bytes > WORD_BYTES_MAX) continue;

        size_t allowed = bytes / 3 > 1 ? bytes / 3 : 1;
        bool is_prefix = by_prefix && word_bytes >= 3 && strncmp(word, words[i], word_bytes) == 0;
        size_t distance = is_prefix ? 1 : word_distance(word, word_bytes, words[i], bytes);
        if (distance > allowed || distance >= best) continue;

        best = distance;
        nearest = words[i];
    }
    return nearest;
}

void text_printable(char *to, size_t capacity, const void *bytes, size_t count)
{
    if (count >= capacity) count = capacity - 1;
    memmove(to, bytes, count);
    to[count] = 0;

    for (size_t i = 0; i < count; i++)
        if (to[i] < ' ' || to[i] > '~') to[i] = '?';
}

void text_vformat(char *to, size_t capacity, const char *format, va_list arguments)
{
    const int bytes = vsnprintf(to, capacity, format, arguments);
    if (capacity > 0 && bytes > 0 && (size_t)bytes >= capacity) to[text_utf8_whole_bytes(to, capacity - 1)] = 0;
}

void text_format(char *to, size_t capacity, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    text_vformat(to, capacity, format, arguments);
    va_end(arguments);
}

void text_append(char *text, size_t capacity, const char *format, ...)
{
    size_t used = strlen(text);
    va_list arguments;
    va_start(arguments, format);
    text_vformat(text + used, capacity - used, format, arguments);
    va_end(arguments);
}

int text_fail(int error, char *why, size_t why_capacity, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    text_vformat(why, why_capacity, format, arguments);
    va_end(arguments);
    return error;
}

struct text_error text_split_error(const char *text)
{
    int at = 0, depth = 0;
    for (bool is_quoted = false; text[at] != 0; at++) {
        if (text[at] == '"') is_quoted = !is_quoted;
        if (is_quoted) continue;

        if (text[at] == '(') depth++;
        if (text[at] == ')') depth--;
        if (depth <= 0 && text[at] == ';' && text[at + 1] == ' ')
            return (struct text_error){at, TEXT_ADVICE_BREAK, text + at + 2};
    }
    return (struct text_error){at, "", ""};
}

size_t text_mark_bytes(const char *text, size_t bytes)
{
    return bytes >= 3 && memcmp(text, "\xef\xbb\xbf", 3) == 0 ? 3 : 0;
}

bool text_is_utf16(const char *text, size_t bytes)
{
    if (bytes < 2) return false;

    bool has_mark = memcmp(text, "\xff\xfe", 2) == 0 || memcmp(text, "\xfe\xff", 2) == 0;
    bool has_one_zero = (text[0] == 0) != (text[1] == 0);
    return has_mark || has_one_zero;
}

bool text_parse_time(const char *text, uint64_t *ret_ns)
{
    enum { TM_YEAR_MAX = 2500 - 1900 }; /* 64 bits of nanoseconds last until 2554 */

    struct tm given = {0};
    const char *at = strptime(text, "%Y-%m-%d", &given);
    if (at == NULL || (*at != 'T' && *at != ' ')) return false;
    at = strptime(at + 1, "%H:%M:%S", &given);
    if (at == NULL) return false;

    uint64_t fraction_ns = 0;
    if (*at == '.') {
        uint64_t unit_ns = 100000000;
        for (at++; *at >= '0' && *at <= '9'; at++) {
            fraction_ns += unit_ns * (uint64_t)(*at - '0');
            unit_ns /= 10;
        }
    }

    struct tm zone = {0};
    at = strptime(at, "%z", &zone);
    if (at == NULL || *at != 0) return false;

    /* timegm() normalises a date such as 30 February, which shows as a changed day. */
    int day = given.tm_mday;
    int64_t seconds = timegm(&given) - zone.tm_gmtoff;
    if (given.tm_mday != day || seconds < 0 || given.tm_year > TM_YEAR_MAX) return false;

    *ret_ns = (uint64_t)seconds * 1000000000 + fraction_ns;
    return true;
}

struct text_bytes text_write_time(uint64_t ns, int digits)
{
    struct text_bytes ret = {""};
    struct tm utc;
    const time_t seconds = (time_t)(ns / 1000000000);
    (void)strftime(ret.text, sizeof ret.text, "%FT%T", gmtime_r(&seconds, &utc));

    /* Print all nine digits, and overwrite the unwanted ones. */
    const size_t point = strlen(ret.text);
    text_append(ret.text, sizeof ret.text, ".%09" PRIu64, ns % 1000000000);
    strcpy(ret.text + point + 1 + digits, "Z");
    return ret;
}

struct text_shell_word text_shell_word(const char *word)
{
    static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_+,-./:=@";
    const bool needs_quotes = word[0] == 0 || word[strspn(word, plain)] != 0;
    struct text_shell_word ret;
    char *to = ret.text;

    if (needs_quotes) *to++ = '\'';
    for (size_t i = 0; word[i] != 0 && i < TEXT_SHELL_WORD_BYTES_MAX; i++) {
        /* Nothing can be escaped inside single quotes, so end them around a quote. */
        if (word[i] == '\'') to = stpcpy(to, "'\\'");
        *to++ = word[i];
    }
    if (needs_quotes) *to++ = '\'';

    *to = 0;
    return ret;
}
