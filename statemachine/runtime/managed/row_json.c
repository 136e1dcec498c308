/* SPDX-License-Identifier: Apache-2.0 */
/* row_json.c - checks the JSON of a table's row, and rewrites it as a single line of printable UTF-8.
 *
 * The author formats that JSON, often from a client's data, and it ends up in exports, terminals and HTTP responses.
 * records/json.c cannot check it, because it rejects what a record cannot hold, such as U+0000 and deep nesting.
 *
 * Pure functions; any thread. Source: RFC 8259. */
#include "base/text.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum { ROW_DEPTH_MAX = 1000, ROW_LOW_SURROGATE = 0xdc00 };

struct row_json {
    const char *at, *end;
    struct buffer *to;
};

static bool row_json_sees(const struct row_json *json, const char *choices)
{
    return json->at < json->end && *json->at != 0 && strchr(choices, *json->at) != NULL;
}

static void row_json_skip_space(struct row_json *json)
{
    while (row_json_sees(json, " \t\r\n")) json->at++;
}

/* Copy the next bytes unchanged. Returns whether there were any. */
static bool row_json_copy(struct row_json *json, size_t bytes)
{
    buffer_append(json->to, json->at, bytes);
    json->at += bytes;
    return bytes > 0;
}

/* Copy the next character if it is one of the choices. */
static bool row_json_take(struct row_json *json, const char *choices)
{
    return row_json_sees(json, choices) && row_json_copy(json, 1);
}

/* Copy a literal or a punctuation mark, if it comes next after whitespace. */
static bool row_json_token(struct row_json *json, const char *token)
{
    row_json_skip_space(json);

    struct slice rest = slice_between(json->at, json->end);
    return slice_take(&rest, token) && row_json_copy(json, strlen(token));
}

static bool row_json_digits(struct row_json *json)
{
    const char *end = json->at;
    while (end < json->end && *end >= '0' && *end <= '9') end++;
    return row_json_copy(json, (size_t)(end - json->at));
}

static bool row_json_number(struct row_json *json)
{
    (void)row_json_token(json, "-");
    if (!row_json_take(json, "0") && !row_json_digits(json)) return false;
    if (row_json_take(json, ".") && !row_json_digits(json)) return false;
    if (!row_json_take(json, "eE")) return true;

    (void)row_json_take(json, "+-");
    return row_json_digits(json);
}

/* Copy what follows a backslash. */
static bool row_json_escape(struct row_json *json)
{
    if (!row_json_take(json, "u")) return row_json_take(json, "\"\\/bfnrt");

    for (int i = 0; i < 4; i++)
        if (!row_json_take(json, "0123456789abcdefABCDEF")) return false;
    return true;
}

/* Copy a character above U+007E. As in format_string(), control characters and invalid UTF-8 become escapes. */
static void row_json_high_character(struct row_json *json)
{
    const uint8_t *at = (const uint8_t *)json->at;
    const size_t bytes = text_utf8_bytes(at, (size_t)(json->end - json->at));

    if (bytes == 0) {
        buffer_print(json->to, "\\u%04x", (unsigned)ROW_LOW_SURROGATE + at[0]);
        json->at++;
    } else if (at[0] == 0x7f || (at[0] == 0xc2 && at[1] < 0xa0)) {
        buffer_print(json->to, "\\u%04x", (unsigned)at[bytes - 1]);
        json->at += bytes;
    } else {
        (void)row_json_copy(json, bytes);
    }
}

/* Copy what follows an opening quote. */
static bool row_json_string(struct row_json *json)
{
    for (;;) {
        const char *end = json->at;
        while (end < json->end && *end >= ' ' && *end <= '~' && *end != '"' && *end != '\\') end++;
        (void)row_json_copy(json, (size_t)(end - json->at));

        if (json->at == json->end || (uint8_t)*json->at < ' ') return false;
        if (row_json_take(json, "\"")) return true;

        if (!row_json_take(json, "\\"))
            row_json_high_character(json);
        else if (!row_json_escape(json))
            return false;
    }
}

static bool row_json_value(struct row_json *json, unsigned depth);

/* Copy what follows the opening bracket of an object or an array. */
static bool row_json_members(struct row_json *json, bool is_object, unsigned depth)
{
    const char *closer = is_object ? "}" : "]";
    if (depth > ROW_DEPTH_MAX) return false;
    if (row_json_token(json, closer)) return true;

    do {
        if (is_object && !(row_json_token(json, "\"") && row_json_string(json) && row_json_token(json, ":")))
            return false;
        if (!row_json_value(json, depth)) return false;
    } while (row_json_token(json, ","));

    return row_json_token(json, closer);
}

static bool row_json_value(struct row_json *json, unsigned depth)
{
    if (row_json_token(json, "\"")) return row_json_string(json);
    if (row_json_token(json, "{")) return row_json_members(json, true, depth + 1);
    if (row_json_token(json, "[")) return row_json_members(json, false, depth + 1);

    return row_json_token(json, "true") || row_json_token(json, "false") || row_json_token(json, "null") ||
           row_json_number(json);
}

bool managed_row_json_rewrite(struct slice text, struct buffer *to)
{
    struct row_json json = {text.data, text.data + text.size, to};
    const bool is_object = row_json_token(&json, "{") && row_json_members(&json, true, 1);

    row_json_skip_space(&json);
    return is_object && json.at == json.end;
}
