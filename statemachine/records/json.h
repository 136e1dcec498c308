/* SPDX-License-Identifier: Apache-2.0 */
/* json.h - reads and writes records as JSON objects, and scans the words that precede a record in a stored message
 * or in the text notation. Pure functions; any thread.
 *
 * Parsing is driven by the record's layout, so nothing is allocated, and numbers keep all 64 bits. Source: RFC 8259. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_JSON_H
#define LOCKSTEP_STATEMACHINE_RECORDS_JSON_H

#include "base/slice.h"
#include "statemachine/records/decimal.h"
#include "statemachine/records/record.h"

/* The longest record of a system row, except a chunk: a record as JSON, with space for some words and a `why`. */
enum { LINE_BYTES_MAX = RECORD_TEXT_BYTES_MAX + 3072 };

/* Untrusted text, which need not end with a 0. A function that returns false has written the reason to `why`. */
struct scan {
    const char *begin, *at, *end;
    char *why;
    /* Set if another version may have written the text. A field may then have a former name from the behaviour's
     * `renamed` list, which may be NULL, and an unknown field is skipped if it is 0 or empty. */
    bool is_kept;
    const char *renamed;
    bool ignores_required;
    uint8_t quotes; /* how many JSON strings the text is nested in */
};

static inline struct scan scan_of(const void *text, size_t bytes, char *why)
{
    return (struct scan){.begin = text, .at = text, .end = (const char *)text + bytes, .why = why};
}

/* Words are short, so the plain loops here are faster than calls into the C library. */

/* Skip whitespace, which includes all control characters. Returns whether the text has ended. */
static inline bool scan_is_at_end(struct scan *scan)
{
    while (scan->at < scan->end && (unsigned char)*scan->at <= ' ') scan->at++;
    return scan->at == scan->end;
}

/* The next word, which ends at a blank or a '{'. */
static inline struct slice scan_word(struct scan *scan)
{
    (void)scan_is_at_end(scan);
    const char *begin = scan->at, *at = begin;
    while (at < scan->end && (unsigned char)*at > ' ' && *at != '{') at++;
    scan->at = at;
    return (struct slice){begin, (size_t)(at - begin)};
}

/* All that is left after blanks. */
static inline struct slice scan_rest(struct scan *scan)
{
    (void)scan_is_at_end(scan);
    return slice_between(scan->at, scan->end);
}

/* Read the rest of the text: nothing, or an object. A field that is missing or null is 0. Any value may also be
 * written as a string, such as "7", "true", "1,2,3" or a string with JSON in it, so a client need not know the
 * layout. */
bool scan_record(struct scan *scan, const struct lockstep_layout *layout, void *ret_record);

/* For a client, which has no layout: the next field of an object. The value stays JSON. */
bool scan_any_field(struct scan *scan, struct slice *ret_name, struct slice *ret_value);

/* Whether the whole text is a single object. */
bool slice_is_json_object(struct slice text);

/* Read a string into `capacity` bytes, with a final 0. If `to` is NULL, only skip the string. Writes no reason. */
bool scan_string(struct scan *scan, char *to, uint32_t capacity);

/* These write no final 0, and return the end of their text. A byte that is not UTF-8 becomes \udc80 to \udcff, as in
 * Python's PEP 383; scan_record() reads that back. */
char *format_string(char *to, const char *text);
char *format_record(char *to, const struct lockstep_layout *layout, const void *record);

static inline char *format_word(char *to, const char *word)
{
    while (*word != 0) *to++ = *word++;
    return to;
}

#endif
