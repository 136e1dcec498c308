/* SPDX-License-Identifier: Apache-2.0 */
/* export_line.c - see export_line.h. */
#include "cli/state/export_line.h"

#include "base/json.h"
#include "base/text.h"
#include "statemachine/records/key_text.h"

enum { UNICODE_ESCAPE_BYTES = sizeof "\\uffff" - 1 };

enum export_rows export_rows_of_type(struct slice type)
{
    if (slice_is(type, "google.protobuf.Struct") || slice_is(type, "google.protobuf.Value")) return EXPORT_STRUCTS;
    return type.size > 0 ? EXPORT_MESSAGES : EXPORT_OWN_JSON;
}

static void line_append(struct buffer *to, struct slice text)
{
    (void)buffer_append(to, text.data, text.size);
}

static bool line_has(struct slice text, char byte)
{
    return memchr(text.data, byte, text.size) != nullptr;
}

/* Remove the first bytes of `rest`, or all that it has, and return them. */
static struct slice line_take(struct slice *rest, size_t bytes)
{
    const struct slice first = {rest->data, bytes < rest->size ? bytes : rest->size};
    *rest = (struct slice){rest->data + first.size, rest->size - first.size};
    return first;
}

/* --- the id --- */

static void line_write_id(struct export_lines *lines, struct slice id, struct buffer *to)
{
    const bool is_tuple = key_text_is_tuple(id);
    lines->has_tuples |= is_tuple;

    /* SQLite ends a string at a zero byte, so different ids would be equal there. */
    if (!is_tuple && !line_has(id, 0) && text_is_utf8((const uint8_t *)id.data, id.size)) {
        struct json json = json_to_buffer(to);
        json_object(&json, nullptr);
        json_sized_text(&json, "@id", id.data, id.size);
    } else {
        line_append(to, slice_of("{\"@id_base64\":\""));
        for (struct slice rest = id; rest.size > 0;) {
            char digits[4];
            const struct slice group = line_take(&rest, 3);
            line_append(to, slice_between(digits, text_write_base64(digits, group.data, group.size)));
        }
        line_append(to, slice_of("\""));
    }

    /* In a table of tuples, an id that is printable by chance is a tuple, too. */
    if (!lines->is_flat || !lines->has_tuples || !key_text_decodes(id)) return;

    for (unsigned number = 1; id.size > 0; number++) {
        (void)buffer_print(to, ",\"@key%u\":", number);
        key_text_write_column(&id, to);
    }
}

/* --- the row --- */

/* Whether `rest` begins with the escape of a high surrogate, or else of a low one. */
static bool line_sees_surrogate(struct slice rest, bool is_high)
{
    uint8_t byte = 0;
    if (!slice_take(&rest, "\\u") || rest.size < 2 || !text_parse_hex(rest.data, 2, &byte)) return false;
    return (byte & 0xfc) == (is_high ? 0xd8 : 0xdc);
}

/* Copy what follows an opening quote. DuckDB rejects a whole file for one lone surrogate, which is how a row shows a
 * byte that is not UTF-8. A flat line therefore has such an escape as text. */
static void line_copy_string(const struct export_lines *lines, struct slice *rest, struct buffer *to)
{
    while (rest->size > 0 && rest->data[0] != '"') {
        struct slice following = *rest;
        (void)line_take(&following, UNICODE_ESCAPE_BYTES);

        const bool is_high = line_sees_surrogate(*rest, true);
        const bool is_pair = is_high && line_sees_surrogate(following, false);
        if (lines->is_flat && !is_pair && (is_high || line_sees_surrogate(*rest, false)))
            line_append(to, slice_of("\\"));

        const size_t bytes = rest->data[0] == '\\' ? 2 : 1;
        line_append(to, line_take(rest, is_pair ? 2 * (size_t)UNICODE_ESCAPE_BYTES : bytes));
    }
    line_append(to, line_take(rest, 1));
}

static bool line_is_integer(struct slice text)
{
    (void)slice_take(&text, "-");
    for (size_t i = 0; i < text.size; i++)
        if (text.data[i] < '0' || text.data[i] > '9') return false;
    return text.size == 1 || (text.size > 1 && text.data[0] != '0');
}

/* If `rest` begins with TypeScript's tag for a bigint or a date, take it, and write the plain value. An SQL engine would
 * compare the digits of a bigint as text. */
static bool line_untag(struct slice *rest, struct buffer *to)
{
    struct slice after = *rest;
    const bool is_bigint = slice_take(&after, "{\"$bigint\":\"");
    if (!is_bigint && !slice_take(&after, "{\"$date\":\"")) return false;

    const struct slice value = slice_split(&after, '"');
    if (!slice_take(&after, "}") || (is_bigint ? !line_is_integer(value) : line_has(value, '\\'))) return false;

    (void)buffer_print(to, is_bigint ? "%.*s" : "\"%.*s\"", SLICE_WHOLE(value));
    *rest = after;
    return true;
}

/* Copy what follows the row's opening brace. The export's own names begin with one at sign, so a name of the
 * row's that begins with one gets a second. */
static void line_copy_members(const struct export_lines *lines, struct slice rest, struct buffer *to)
{
    if (!line_has(rest, '@') && !line_has(rest, '$') && !line_has(rest, '\\')) {
        line_append(to, rest);
        return;
    }

    bool is_at_name = true;
    for (int depth = 0; rest.size > 0;) {
        if (lines->is_flat && lines->rows == EXPORT_OWN_JSON && line_untag(&rest, to)) continue;

        const bool doubles_sign =
            is_at_name && lines->rows != EXPORT_MESSAGES && slice_take(&(struct slice){rest.data, rest.size}, "\"@");
        const char first = rest.data[0];
        line_append(to, line_take(&rest, 1));

        if (doubles_sign) line_append(to, slice_of("@"));
        if (first == '"') line_copy_string(lines, &rest, to);
        if (first == '{' || first == '[') depth++;
        if (first == '}' || first == ']') depth--;
        is_at_name = depth == 0 && first == ',';
    }
}

void export_line_write(struct export_lines *lines, const struct pb_table_row *row, struct buffer *to)
{
    struct slice members = row->row;
    if (!lines->is_flat && lines->rows == EXPORT_OWN_JSON) {
        line_append(to, members);
        return;
    }

    line_write_id(lines, row->id, to);

    /* A parser of messages would accept such a line, but not get the same message. */
    if (lines->is_flat && lines->rows != EXPORT_OWN_JSON) line_append(to, slice_of(",\"@flat\":true"));

    (void)slice_take(&members, "{");
    if (!slice_is(members, "}")) line_append(to, slice_of(","));
    line_copy_members(lines, members, to);
}
