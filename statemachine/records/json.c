/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - converts between JSON and records, which are C structs that a layout describes.
 *
 * The parser builds no tree and allocates nothing. It follows the layout, and writes each value directly into its
 * field. A "scan" is the position in the text, and a "target" is the field or list item that the next value is for.
 * On an error the functions return false, most with a message for the client in scan->why.
 *
 * A string is accepted in place of any other value, and its content is then parsed as that value. This serves values
 * from URLs and command lines, and 64-bit integers that JavaScript would round.
 *
 * The writer checks no bounds, because layout_check() has limited the longest text that a layout can produce. */
#include "statemachine/records/json.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "statemachine/records/conversion.h"

enum { HIGH_SURROGATE = 0xd800, LOW_SURROGATE = 0xdc00, SURROGATES = 0x400, WRONG_ESCAPE = 0x10000 };
enum { DEPTH_MAX = 2 * (1 + LOCKSTEP_NESTED_MAX), QUOTES_MAX = 2 };

/* --- reading words and strings --- */

/* Skip whitespace, and return whether this character comes next. */
static inline bool scan_sees(struct scan *scan, char c)
{
    return !scan_is_at_end(scan) && *scan->at == c;
}

/* Like scan_sees(), but also consume the character. */
static inline bool scan_take(struct scan *scan, char c)
{
    if (!scan_sees(scan, c)) return false;
    scan->at++;
    return true;
}

/* Like scan_take(), for true, false or null. */
static inline bool scan_take_literal(struct scan *scan, const char *literal)
{
    struct slice rest = scan_rest(scan);
    if (!slice_take(&rest, literal)) return false;
    scan->at = rest.data;
    return true;
}

static inline bool scan_decimal(struct scan *scan, struct decimal *ret)
{
    const char *end = scan_is_at_end(scan) ? NULL : decimal_read(scan->at, scan->end, ret);
    if (end != NULL) scan->at = end;
    return end != NULL;
}

static bool scan_fail_expected(const struct scan *scan, const char *expected)
{
    return reason_format(scan->why, "expected %s at byte %td%s", expected, scan->at - scan->begin + 1,
                         scan->quotes > 0 ? " of a field's value" : "");
}

/* The UTF-16 unit of the escape that comes next, or WRONG_ESCAPE. */
static uint32_t scan_escape(struct scan *scan)
{
    static const char letters[] = "\"\\/bfnrt", meanings[] = "\"\\/\b\f\n\r\t";
    uint8_t unit[2];
    if (scan->end - scan->at < 2 || *scan->at++ != '\\') return WRONG_ESCAPE;

    const char *letter = memchr(letters, *scan->at++, sizeof letters - 1);
    if (letter != NULL) return (uint32_t)meanings[letter - letters];

    if (scan->at[-1] != 'u' || scan->end - scan->at < 4 || !text_parse_hex(scan->at, 4, unit)) return WRONG_ESCAPE;
    scan->at += 4;
    return (uint32_t)unit[0] << 8 | unit[1];
}

/* Decode the next character of a string into UTF-8. Returns a description of the error, or NULL. */
static const char *scan_character(struct scan *scan, char ret[4], size_t *ret_bytes)
{
    uint8_t first = (uint8_t)*scan->at;
    if (first < ' ') return "a control character that is not escaped";

    if (first != '\\') {
        *ret_bytes = first < 0x80 ? 1 : text_utf8_bytes((const uint8_t *)scan->at, (size_t)(scan->end - scan->at));
        for (size_t i = 0; i < *ret_bytes; i++) ret[i] = *scan->at++;
        return *ret_bytes == 0 ? "bytes that are not UTF-8" : NULL;
    }

    uint32_t point = scan_escape(scan);
    if (point == WRONG_ESCAPE) return "a wrong escape";
    if (point == 0) return "the character U+0000, which no text can hold";

    ret[0] = (char)point;
    *ret_bytes = 1;
    /* \udc80 to \udcff: a raw byte, as format_string() writes it. */
    if (point - (LOW_SURROGATE + 0x80) < 0x80) return NULL;

    if (point - HIGH_SURROGATE < 2 * SURROGATES) {
        uint32_t low = scan_escape(scan) - LOW_SURROGATE;
        if (point >= LOW_SURROGATE || low >= SURROGATES) return "half of a surrogate pair";
        point = 0x10000 + (point - HIGH_SURROGATE) * SURROGATES + low;
    }

    *ret_bytes = text_utf8_write(ret, point);
    return NULL;
}

/* Decode a quoted string into `to`, with a terminating zero, or only skip it if `to` is NULL. On failure, *ret_flaw
 * describes invalid content. The caller initializes it to NULL, which then means that the string is missing or too
 * long. */
static bool scan_characters(struct scan *scan, char *to, uint32_t capacity, const char **ret_flaw)
{
    size_t used = 0, count;
    if (!scan_take(scan, '"')) return false;

    while (scan->at == scan->end || *scan->at != '"') {
        char bytes[4];

        /* Fast path for printable ASCII. The signed comparison also excludes bytes above 0x7f. */
        if (scan->at < scan->end && (signed char)*scan->at >= ' ' && *scan->at != '\\' && to != NULL &&
            used + 1 < capacity) {
            to[used++] = *scan->at++;
            continue;
        }

        *ret_flaw = scan->at < scan->end ? scan_character(scan, bytes, &count) : "no closing quote";
        if (*ret_flaw != NULL || used + count >= capacity) return false;
        for (size_t i = 0; to != NULL && i < count; i++) to[used++] = bytes[i];
    }

    if (to != NULL) to[used] = 0;
    return scan_take(scan, '"');
}

bool scan_string(struct scan *scan, char *to, uint32_t capacity)
{
    return scan_characters(scan, to, capacity, &(const char *){NULL});
}

/* Read a quoted name without decoding its escapes. */
static inline bool scan_name(struct scan *scan, struct slice *ret)
{
    if (!scan_take(scan, '"')) return false;

    const char *at = scan->at;
    while (at < scan->end && *at != '"') {
        bool is_escape = *at == '\\' && at + 1 < scan->end;
        at += is_escape ? 2 : 1;
    }

    *ret = slice_between(scan->at, at);
    scan->at = at;
    return scan_take(scan, '"');
}

/* --- reading without a layout --- */

/* Skip any value. Sets *has_data unless the value is null or would decode to all zero bytes. */
static bool scan_skip_value(struct scan *scan, unsigned depth, bool *has_data)
{
    struct decimal decimal;
    uint64_t whole;

    if (scan_sees(scan, '"')) {
        *has_data |= scan->end - scan->at > 1 && scan->at[1] != '"';
        return scan_string(scan, NULL, UINT32_MAX);
    }
    if (scan_decimal(scan, &decimal)) {
        *has_data |= !decimal_to_whole(&decimal, &whole) || whole != 0;
        return true;
    }
    if (scan_take_literal(scan, "true")) {
        *has_data = true;
        return true;
    }
    if (scan_take_literal(scan, "false") || scan_take_literal(scan, "null")) return true;

    bool is_list = scan_take(scan, '[');
    if (depth == DEPTH_MAX || (!is_list && !scan_take(scan, '{'))) return false;
    for (bool is_first = true; !scan_take(scan, is_list ? ']' : '}'); is_first = false) {
        *has_data |= is_list; /* any item makes the list's count nonzero */
        if (!is_first && !scan_take(scan, ',')) return false;
        if (!is_list && !(scan_string(scan, NULL, UINT32_MAX) && scan_take(scan, ':'))) return false;
        if (!scan_skip_value(scan, depth + 1, has_data)) return false;
    }
    return true;
}

bool scan_any_field(struct scan *scan, struct slice *ret_name, struct slice *ret_value)
{
    if (!scan_take(scan, '{') && !scan_take(scan, ',')) return false;
    if (!scan_name(scan, ret_name) || !scan_take(scan, ':') || scan_is_at_end(scan)) return false;

    const char *value = scan->at;
    if (!scan_skip_value(scan, 1, &(bool){false})) return false;
    *ret_value = slice_between(value, scan->at);
    return true;
}

bool slice_is_json_object(struct slice text)
{
    struct scan scan = scan_of(text.data, text.size, NULL);
    return scan_sees(&scan, '{') && scan_skip_value(&scan, 0, &(bool){false}) && scan_is_at_end(&scan);
}

/* --- reading by a layout --- */

/* The place in a record that the next value is for: a whole field, or an item of a list. */
struct scan_target {
    const struct lockstep_field *field;
    char *record; /* the struct that has the field */
    struct path path;
};

static bool target_is_list(const struct scan_target *target)
{
    return target->field->items_max != 0 && target->path.item == 0;
}

static char *target_item(const struct scan_target *target)
{
    return target->record + field_item_offset(target->field, target->path.item - 1);
}

static uint64_t field_max(const struct lockstep_field *field)
{
    const uint32_t sign_bits = field->kind == LOCKSTEP_SIGNED ? 1 : 0;
    return UINT64_MAX >> (64 - 8 * field->item_bytes + sign_bits);
}

/* Fail with a reason that describes the values that the target accepts. */
static bool scan_fail_value(const struct scan *scan, const struct scan_target *target)
{
    const struct lockstep_field *field = target->field;
    char *why = scan->why;
    reason_format(why, "`%s` takes", path_format(&target->path).text);

    if (target_is_list(target)) return reason_format(why, "%s a list of up to %u items", why, field->items_max);
    switch (field->kind) {
    case LOCKSTEP_TEXT: return reason_format(why, "%s a string of up to %u bytes", why, field->item_bytes - 1);
    case LOCKSTEP_BOOL: return reason_format(why, "%s true or false", why);
    case LOCKSTEP_DOUBLE: return reason_format(why, "%s a number from -1.7e308 to 1.7e308", why);
    case LOCKSTEP_STRUCT: return reason_format(why, "%s an object", why);
    default:
        return reason_format(why, "%s a whole number from %" PRId64 " to %" PRIu64, why,
                             field->kind == LOCKSTEP_SIGNED ? -(int64_t)field_max(field) - 1 : 0, field_max(field));
    }
}

static bool scan_text(struct scan *scan, const struct scan_target *target, char *to, uint32_t capacity)
{
    const char *flaw = NULL;
    if (scan_characters(scan, to, capacity, &flaw)) return true;
    return flaw != NULL ? reason_format(scan->why, "the string for `%s` has %s", path_format(&target->path).text, flaw)
                        : scan_fail_value(scan, target);
}

/* Parse a bool, a double or an integer, and check its range. This sets no error message; the caller does. */
static bool scan_scalar(struct scan *scan, const struct lockstep_field *field, char *to)
{
    struct decimal decimal;
    uint64_t whole;

    if (field->kind == LOCKSTEP_BOOL) {
        *to = scan_take_literal(scan, "true") || (scan->quotes > 0 && scan_take(scan, '1'));
        return *to != 0 || scan_take_literal(scan, "false") || (scan->quotes > 0 && scan_take(scan, '0'));
    }

    if (!scan_decimal(scan, &decimal)) return false;
    if (field->kind == LOCKSTEP_DOUBLE) {
        double number = decimal_to_double(&decimal);
        memcpy(to, &number, sizeof number);
        return isfinite(number);
    }

    uint64_t limit = field_max(field);
    if (decimal.is_negative) limit = field->kind == LOCKSTEP_SIGNED ? limit + 1 : 0;
    if (!decimal_to_whole(&decimal, &whole) || whole > limit) return false;
    item_write(to, field->item_bytes, decimal.is_negative ? -whole : whole);
    return true;
}

/* A shortcut for the common value: up to 19 plain digits that fit an integer field. false = nothing was read. */
static inline bool scan_digits(struct scan *scan, const struct lockstep_field *field, char *record)
{
    const char *at = scan->at;
    uint64_t whole = 0;
    if (!field_is_integer(field) || field->items_max != 0) return false;

    for (; at < scan->end && *at >= '0' && *at <= '9'; at++) whole = whole * 10 + (uint64_t)(*at - '0');

    /* 19 digits cannot overflow 64 bits. The delimiter proves that no fraction or exponent follows. */
    if (at == scan->at || at - scan->at > 19 || at == scan->end || (*at != ',' && *at != '}') ||
        whole > field_max(field))
        return false;

    item_write(record + field->offset, field->item_bytes, whole);
    scan->at = at;
    return true;
}

static bool scan_value(struct scan *scan, const struct scan_target *target);
static bool scan_fields(struct scan *scan, const struct lockstep_layout *layout, char *record, const struct path *path);

/* Read one unquoted item of a list of texts such as `red,green`, up to the next comma. */
static bool scan_bare_text(struct scan *scan, const struct scan_target *target)
{
    struct slice text = slice_before(slice_between(scan->at, scan->end), ',');
    if (text.size >= target->field->item_bytes) return scan_fail_value(scan, target);
    memcpy(target_item(target), text.data, text.size);
    scan->at += text.size;
    return true;
}

/* Parse a list and set its count. A list that is given as a string may be "bare": without brackets, and then without
 * quotes around its texts. */
static bool scan_list(struct scan *scan, const struct scan_target *list)
{
    struct scan_target item = *list;
    bool is_bare = !scan_take(scan, '[');
    if (is_bare && (scan->quotes == 0 || scan->at != scan->begin)) return scan_fail_value(scan, list);

    while (is_bare ? !scan_is_at_end(scan) : !scan_take(scan, ']')) {
        if (item.path.item > 0 && !scan_take(scan, ','))
            return is_bare ? scan_fail_value(scan, &item) : scan_fail_expected(scan, "',' or ']'");
        if (item.path.item == list->field->items_max) return scan_fail_value(scan, list);
        item.path.item++;

        bool is_bare_text = is_bare && list->field->kind == LOCKSTEP_TEXT;
        bool is_read = is_bare_text ? scan_bare_text(scan, &item) : scan_value(scan, &item);
        if (!is_read) return false;
    }

    field_set_count(list->field, list->record, item.path.item);
    return true;
}

/* Decode a string, and parse its content as the target's value. QUOTES_MAX bounds the recursion. Not inlined, so
 * that other values do not pay for the large stack frame. */
__attribute__((noinline)) static bool scan_quoted_value(struct scan *scan, const struct scan_target *target)
{
    char content[LINE_BYTES_MAX];
    if (scan->quotes == QUOTES_MAX) return scan_fail_value(scan, target);
    if (!scan_text(scan, target, content, sizeof content)) return false;

    struct scan inside = *scan;
    inside.begin = inside.at = content;
    inside.end = content + strlen(content);
    inside.quotes++;
    return scan_value(&inside, target) && (scan_is_at_end(&inside) || scan_fail_value(scan, target));
}

static bool scan_value(struct scan *scan, const struct scan_target *target)
{
    const struct lockstep_field *field = target->field;
    bool is_list = target_is_list(target);

    if (field->kind == LOCKSTEP_TEXT && !is_list)
        return scan_text(scan, target, target_item(target), field->item_bytes);
    if (scan_sees(scan, '"')) return scan_quoted_value(scan, target);
    if (is_list) return scan_list(scan, target);
    if (field->kind != LOCKSTEP_STRUCT)
        return scan_scalar(scan, field, target_item(target)) || scan_fail_value(scan, target);
    return scan_take(scan, '{') ? scan_fields(scan, field->layout, target_item(target), &target->path)
                                : scan_fail_value(scan, target);
}

/* The field with this name from scan_name(), which may have escapes, or be a former name. NULL = there is
 * none. */
static const struct lockstep_field *scan_find_field(const struct scan *scan, const struct lockstep_layout *layout,
                                                    struct slice name, const struct path *parent)
{
    const struct lockstep_field *field, *end = layout->fields + layout->field_count;
    for (field = layout->fields; field < end; field++)
        if (slice_is(name, field->name)) return field;

    /* No literal match. Decode the escapes, and then also try the former names. */
    char plain[LOCKSTEP_WORD_BYTES];
    struct scan quoted = scan_of(name.data - 1, name.size + 2, NULL);
    if (!scan_string(&quoted, plain, sizeof plain)) return NULL;
    field = layout_field(layout, plain);
    for (const struct lockstep_field *other = layout->fields; field == NULL && other < end; other++)
        if (field_is_renamed(scan->renamed, parent, plain, other->name)) field = other;
    return field;
}

static bool scan_unknown_field(struct scan *scan, const struct lockstep_layout *layout, struct slice name,
                               const struct path *parent)
{
    bool has_data = false;

    /* A stored message may have a field that this version has dropped. That is harmless if the field is empty. */
    if (scan->is_kept && scan_skip_value(scan, 1, &has_data) && !has_data) return true;

    reason_format(scan->why, "`%s` has no field `%.*s`; it has%s",
                  parent != NULL ? path_format(parent).text : layout->name, SLICE_SHOWN(name),
                  layout->field_count == 0 ? " no fields" : "");
    for (uint32_t i = 0; i < layout->field_count; i++)
        text_append(scan->why, WHY_BYTES, "%s %s", i > 0 ? "," : "", layout->fields[i].name);
    return false;
}

/* Check that all required fields have a value. `given` has a bit for each field that does. */
static bool scan_check_required(const struct scan *scan, const struct lockstep_layout *layout, uint32_t given,
                                const struct path *parent)
{
    if (given + 1 == 1u << layout->field_count || scan->ignores_required) return true;

    for (uint32_t i = 0; i < layout->field_count; i++)
        if (layout->fields[i].is_required && (given >> i & 1) == 0)
            return reason_format(scan->why, "`%s` is required",
                                 path_format(&(struct path){parent, layout->fields[i].name, 0}).text);
    return true;
}

/* Read an object after its '{'. */
static bool scan_fields(struct scan *scan, const struct lockstep_layout *layout, char *record, const struct path *path)
{
    uint32_t named = 0, given = 0; /* a bit for each field; null counts as named, but not as given */
    for (bool is_first = true; !scan_take(scan, '}'); is_first = false) {
        struct slice name;
        if (!is_first && !scan_take(scan, ',')) return scan_fail_expected(scan, "',' or '}'");
        if (!scan_name(scan, &name)) return scan_fail_expected(scan, "a field's name in double quotes");
        if (!scan_take(scan, ':')) return scan_fail_expected(scan, "':'");

        const struct lockstep_field *field = scan_find_field(scan, layout, name, path);
        if (field == NULL && !scan_unknown_field(scan, layout, name, path)) return false;
        if (field == NULL) continue;

        const struct scan_target target = {field, record, {path, field->name, 0}};
        uint32_t bit = 1u << (field - layout->fields);
        if ((named & bit) != 0) return reason_format(scan->why, "`%s` is given twice", path_format(&target.path).text);
        named |= bit;

        if (!scan_digits(scan, field, record)) {
            if (scan_take_literal(scan, "null")) continue;
            if (!scan_value(scan, &target)) return false;
        }
        given |= bit;
    }

    return scan_check_required(scan, layout, given, path);
}

bool scan_record(struct scan *scan, const struct lockstep_layout *layout, void *ret_record)
{
    memset(ret_record, 0, layout->bytes);
    if (scan_is_at_end(scan)) return scan_check_required(scan, layout, 0, NULL);

    if (!scan_take(scan, '{')) return scan_fail_expected(scan, "the fields as a JSON object");
    return scan_fields(scan, layout, ret_record, NULL) &&
           (scan_is_at_end(scan) || scan_fail_expected(scan, "the end of the text"));
}

/* --- writing; layout_check() knows how long each value can be --- */

char *format_string(char *to, const char *text)
{
    *to++ = '"';
    for (const uint8_t *at = (const uint8_t *)text, *end = at + strlen(text); at < end;) {
        /* The number of bytes that can be copied unchanged; 0 = the byte needs an escape. */
        size_t count;
        if (*at < 0x80)
            count = *at >= ' ' && *at != 0x7f ? 1 : 0;
        else
            count = text_utf8_bytes(at, (size_t)(end - at));

        const bool is_control = count == 2 && at[0] == 0xc2 && at[1] < 0xa0; /* U+0080 to U+009F */
        if (*at == '"' || *at == '\\') *to++ = '\\';
        if (count == 0 || is_control) {
            if (is_control) at++; /* the second byte is the code point */
            to += sprintf(to, "\\u%04x", *at < 0x80 || is_control ? *at : (unsigned)LOW_SURROGATE + *at);
            at++;
            continue;
        }

        for (; count > 0; count--) *to++ = (char)*at++;
    }

    *to++ = '"';
    return to;
}

static inline char *format_integer(char *to, const struct lockstep_field *field, const void *record, uint32_t index)
{
    uint64_t value = field_item(field, record, index);
    if (field->kind == LOCKSTEP_UNSIGNED || value <= INT64_MAX) return format_number(to, value);
    *to++ = '-';
    return format_number(to, -value);
}

static char *format_item(char *to, const struct lockstep_field *field, const char *record, uint32_t index)
{
    switch (field->kind) {
    case LOCKSTEP_TEXT: return format_string(to, record + field_item_offset(field, index));
    case LOCKSTEP_STRUCT: return format_record(to, field->layout, record + field_item_offset(field, index));
    case LOCKSTEP_DOUBLE: return format_double(to, field_double(field, record, index));
    case LOCKSTEP_BOOL: return format_word(to, field_item(field, record, index) != 0 ? "true" : "false");
    default: return format_integer(to, field, record, index);
    }
}

/* Not inlined, so that the loop over plain integers in format_record() keeps its values in registers. */
__attribute__((noinline)) static char *format_value(char *to, const struct lockstep_field *field, const void *record)
{
    if (field->items_max == 0) return format_item(to, field, record, 0);

    *to++ = '[';
    for (uint32_t i = 0, count = field_count(field, record); i < count; i++) {
        if (i > 0) *to++ = ',';
        to = format_item(to, field, record, i);
    }
    *to++ = ']';
    return to;
}

char *format_record(char *to, const struct lockstep_layout *layout, const void *record)
{
    *to++ = '{';
    for (const struct lockstep_field *field = layout->fields, *end = field + layout->field_count; field < end;
         field++) {
        if (field > layout->fields) *to++ = ',';
        *to++ = '"';
        to = mempcpy(format_word(to, field->name), "\":", 2);

        bool is_plain = field->items_max == 0 && field_is_integer(field);
        to = is_plain ? format_integer(to, field, record, 0) : format_value(to, field, record);
    }
    *to++ = '}';
    return to;
}
