/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - see json.h. */
#include "statemachine/entities/json.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

enum { HIGH_SURROGATE = 0xd800, LOW_SURROGATE = 0xdc00, SURROGATES = 0x400 };

/* --- reading --- */

uint64_t word_to_number(struct word word)
{
    uint64_t number = 0;
    for (const char *at = word.text; at < word.text + word.bytes; at++)
        if (*at < '0' || *at > '9' || __builtin_mul_overflow(number, 10, &number) ||
            __builtin_add_overflow(number, *at - '0', &number) || number == 0)
            return 0;
    return number;
}

/* Pass blanks, and this character if it comes next. */
static inline bool scan_take(struct scan *scan, char c)
{
    if (scan_is_at_end(scan) || *scan->at != c) return false;
    scan->at++;
    return true;
}

static bool scan_misses(const struct scan *scan, const char *expected)
{
    return why_say(scan->why, "expected %s at byte %td", expected, scan->at - scan->begin + 1);
}

static uint64_t field_max(const struct lockstep_field *field)
{
    return UINT64_MAX >> (64 - 8 * field->item_bytes + (field->kind == LOCKSTEP_SIGNED));
}

/* Say which values the field takes. */
static bool scan_misses_value(const struct scan *scan, const struct lockstep_field *field)
{
    char count[48] = "a whole number";
    ptrdiff_t at = scan->at - scan->begin + 1;
    if (field->kind == LOCKSTEP_TEXT)
        return why_say(scan->why, "`%s` takes a string of up to %u bytes (at byte %td)", field->name, field->bytes - 1,
                       at);
    if (field->bytes > field->item_bytes)
        snprintf(count, sizeof count, "a list of up to %u whole numbers", field->bytes / field->item_bytes);
    return why_say(scan->why, "`%s` takes %s from %" PRId64 " to %" PRIu64 " (at byte %td)", field->name, count,
                   field->kind == LOCKSTEP_SIGNED ? -(int64_t)field_max(field) - 1 : 0, field_max(field), at);
}

static bool scan_item(struct scan *scan, const struct lockstep_field *field, char *to)
{
    bool is_quoted = scan_take(scan, '"'), is_negative = field->kind == LOCKSTEP_SIGNED && scan_take(scan, '-');
    const char *at = scan->at;
    uint64_t value = 0;
    for (; at < scan->end && *at >= '0' && *at <= '9'; at++)
        if (__builtin_mul_overflow(value, 10, &value) || __builtin_add_overflow(value, *at - '0', &value)) return false;
    if (at == scan->at || value > field_max(field) + is_negative || (at < scan->end && *at == '.')) return false;
    scan->at = at;
    if (is_negative) value = -value;
    item_write(to, field->item_bytes, value);
    return !is_quoted || scan_take(scan, '"');
}

static bool scan_list(struct scan *scan, const struct lockstep_field *field, char *to)
{
    char closer = scan_take(scan, '[') ? ']' : '"';
    if (closer == '"' && !scan_take(scan, '"')) return scan_item(scan, field, to);
    for (uint32_t at = 0; !scan_take(scan, closer); at += field->item_bytes)
        if (at == field->bytes || (at > 0 && !scan_take(scan, ',')) || !scan_item(scan, field, to + at)) return false;
    return true;
}

/* The UTF-16 unit of the escape that comes next; 0 = the escape is wrong. */
static uint32_t scan_escape(struct scan *scan)
{
    static const char letters[] = "\"\\/bfnrt", meanings[] = "\"\\/\b\f\n\r\t",
                      digits[] = "0123456789abcdef0123456789ABCDEF";
    if (scan->end - scan->at < 2 || *scan->at++ != '\\') return 0;
    const char *letter = strchr(letters, *scan->at++);
    if (letter != NULL) return (uint32_t)meanings[letter - letters];
    if (scan->at[-1] != 'u' || scan->end - scan->at < 4) return 0;
    uint32_t unit = 0;
    for (int i = 0; i < 4; i++) {
        const char *digit = memchr(digits, *scan->at++, sizeof digits - 1);
        if (digit == NULL) return 0;
        unit = unit << 4 | (uint32_t)(digit - digits) % 16;
    }
    return unit;
}

/* Read the next byte or escape of a string as UTF-8. Returns the number of bytes; 0 = the string is wrong. */
static uint32_t scan_character(struct scan *scan, uint8_t ret[4])
{
    if (*scan->at != '\\') {
        ret[0] = (uint8_t)*scan->at++;
        return ret[0] >= ' ';
    }
    uint32_t point = scan_escape(scan);
    ret[0] = (uint8_t)point;
    if (point < 0x80) return point != 0;
    if (point - LOW_SURROGATE < SURROGATES) return point - LOW_SURROGATE - 0x80 < 0x80; /* a single byte */
    if (point - HIGH_SURROGATE < SURROGATES) {
        uint32_t low = scan_escape(scan) - LOW_SURROGATE;
        if (low >= SURROGATES) return 0;
        point = 0x10000 + (point - HIGH_SURROGATE) * SURROGATES + low;
    }
    return (uint32_t)text_utf8_write((char *)ret, point);
}

bool scan_string(struct scan *scan, char *to, uint32_t capacity)
{
    uint32_t used = 0;
    if (!scan_take(scan, '"')) return false;
    while (scan->at < scan->end && *scan->at != '"') {
        uint8_t bytes[4];
        uint32_t count = scan_character(scan, bytes);
        if (count == 0 || used + count >= capacity) return false;
        for (uint32_t i = 0; to != NULL && i < count; i++) to[used++] = (char)bytes[i];
    }
    if (to != NULL) to[used] = 0;
    return scan_take(scan, '"');
}

/* Pass a value that format_record() has written. */
static bool scan_pass_value(struct scan *scan)
{
    if (!scan_is_at_end(scan) && *scan->at == '"')
        return scan_string(scan, NULL, UINT32_MAX) || scan_misses(scan, "a string");
    const char *ends = scan_take(scan, '[') ? "]" : ",}";
    while (scan->at < scan->end && strchr(ends, *scan->at) == NULL) scan->at++;
    (void)scan_take(scan, ']');
    return true;
}

static bool scan_misses_field(const struct scan *scan, const struct lockstep_layout *layout, struct word name)
{
    why_say(scan->why, "`%s` has no field `%.*s`; it has%s", layout->name, WORD_SHOWN(name),
            layout->field_count == 0 ? " no fields" : "");
    for (uint32_t i = 0; i < layout->field_count; i++)
        text_append(scan->why, WHY_BYTES, "%s %s", i > 0 ? "," : "", layout->fields[i].name);
    return false;
}

/* A name needs no escapes, and may have none. */
static inline bool scan_name(struct scan *scan, struct word *ret)
{
    if (!scan_take(scan, '"')) return false;
    const char *at = scan->at;
    while (at < scan->end && *at != '"') at++;
    *ret = (struct word){scan->at, (size_t)(at - scan->at)};
    scan->at = at;
    return scan_take(scan, '"');
}

/* Y24: the number of the field that had this name before; field_count = there is none. */
static uint32_t scan_renamed_field(const struct scan *scan, const struct lockstep_layout *layout, struct word name)
{
    char former[LOCKSTEP_WORD_BYTES];
    uint32_t i = 0;
    *(char *)mempcpy(former, name.text, name.bytes < sizeof former ? name.bytes : 0) = 0;
    while (i < layout->field_count && !field_is_renamed(scan->renamed, former, layout->fields[i].name)) i++;
    return i;
}

/* Pass a value if it holds no data. */
static bool scan_empty_value(struct scan *scan)
{
    if (scan_take(scan, '[')) return scan_take(scan, ']');
    return scan_take(scan, '0') || scan_string(scan, (char[1]){0}, 1);
}

/* Read "name": value. seen: a bit for each field that has been read. */
static bool scan_field(struct scan *scan, const struct lockstep_layout *layout, char *record, uint32_t *seen)
{
    struct word name;
    if (!scan_name(scan, &name)) return scan_misses(scan, "a field's name in double quotes");
    if (!scan_take(scan, ':')) return scan_misses(scan, "':'");
    uint32_t i = 0;
    while (i < layout->field_count && !word_is(name, layout->fields[i].name)) i++;
    if (i == layout->field_count && scan->is_kept) i = scan_renamed_field(scan, layout, name);
    if (i == layout->field_count)
        return (scan->is_kept && scan_empty_value(scan)) || scan_misses_field(scan, layout, name);
    if ((*seen >> i & 1) != 0) return why_say(scan->why, "`%s` is given twice", layout->fields[i].name);
    *seen |= 1u << i;
    const struct lockstep_field *field = &layout->fields[i];
    char *to = record + field->offset;
    bool is_read = field->kind == LOCKSTEP_TEXT       ? scan_string(scan, to, field->bytes)
                   : field->bytes > field->item_bytes ? scan_list(scan, field, to)
                                                      : scan_item(scan, field, to);
    return is_read || scan_misses_value(scan, field);
}

bool scan_record(struct scan *scan, const struct lockstep_layout *layout, void *ret_record)
{
    uint32_t seen = 0;
    memset(ret_record, 0, layout->bytes);
    if (scan_is_at_end(scan)) return true;
    if (!scan_take(scan, '{')) return scan_misses(scan, "the fields as a JSON object");
    for (bool is_first = true; !scan_take(scan, '}'); is_first = false) {
        if (!is_first && !scan_take(scan, ',')) return scan_misses(scan, "',' or '}'");
        if (!scan_field(scan, layout, ret_record, &seen)) return false;
    }
    return scan_is_at_end(scan) || scan_misses(scan, "the end of the text");
}

bool scan_any_field(struct scan *scan, struct word *ret_name, struct word *ret_value)
{
    if (!scan_take(scan, '{') && !scan_take(scan, ',')) return false;
    if (!scan_name(scan, ret_name) || !scan_take(scan, ':') || scan_is_at_end(scan)) return false;
    const char *value = scan->at;
    if (!scan_pass_value(scan)) return false;
    *ret_value = (struct word){value, (size_t)(scan->at - value)};
    return true;
}

bool scan_any_record(struct scan *scan)
{
    struct word name, value;
    struct scan inside = *scan;
    if (!scan_take(&inside, '{')) return false;
    while (scan_any_field(scan, &name, &value)) inside = *scan;
    return scan_take(&inside, '}') && scan_is_at_end(&inside);
}

/* --- writing --- */

char *format_number(char *to, uint64_t number)
{
    char *end = to + 1;
    for (uint64_t power = 10; end < to + 20 && number >= power; power *= 10) end++;
    for (char *at = end; at > to; number /= 10) *--at = (char)('0' + number % 10);
    return end;
}

char *format_string(char *to, const char *text)
{
    *to++ = '"';
    for (const uint8_t *at = (const uint8_t *)text, *end = at + strlen(text); at < end;) {
        size_t count = *at < 0x80 ? *at >= ' ' : text_utf8_bytes(at, (size_t)(end - at));
        if (*at == '"' || *at == '\\') *to++ = '\\';
        if (count == 0) {
            to += sprintf(to, "\\u%04x", *at < 0x80 ? *at : (unsigned)LOW_SURROGATE + *at);
            at++;
        }
        for (; count > 0; count--) *to++ = (char)*at++;
    }
    *to++ = '"';
    return to;
}

static char *format_item(char *to, const struct lockstep_field *field, const void *record, uint32_t at)
{
    uint64_t value = field_item(field, record, at);
    if (field->kind == LOCKSTEP_UNSIGNED || value <= INT64_MAX) return format_number(to, value);
    *to++ = '-';
    return format_number(to, -value);
}

static char *format_value(char *to, const struct lockstep_field *field, const void *record)
{
    if (field->kind == LOCKSTEP_TEXT) return format_string(to, (const char *)record + field->offset);
    if (field->bytes == field->item_bytes) return format_item(to, field, record, 0);
    *to++ = '[';
    for (uint32_t at = 0, used = field_used_bytes(field, record); at < used; at += field->item_bytes) {
        if (at > 0) *to++ = ',';
        to = format_item(to, field, record, at);
    }
    *to++ = ']';
    return to;
}

char *format_record(char *to, const struct lockstep_layout *layout, const void *record)
{
    *to++ = '{';
    for (uint32_t i = 0; i < layout->field_count; i++) {
        if (i > 0) *to++ = ',';
        *to++ = '"';
        to = mempcpy(format_word(to, layout->fields[i].name), "\":", 2);
        to = format_value(to, &layout->fields[i], record);
    }
    *to++ = '}';
    return to;
}

char *format_message(char *to, const struct lockstep_layout *layout, const void *record)
{
    return format_record(format_word(format_word(to, layout->name), " "), layout, record);
}
