/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - a streaming JSON writer. It builds no tree, and remembers only the open brackets and whether a comma is
 * due. */
#include "base/json.h"

#include <float.h>
#include <inttypes.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"

enum { REPLACEMENT_CHARACTER = 0xfffd, BLOCK_BYTES = 16 };
enum { BASE64_CHUNK_BYTES = 3 * 256 }; /* a multiple of 3, so that only the last chunk is padded */

struct json json_to(FILE *file)
{
    return (struct json){.file = file};
}

struct json json_to_buffer(struct buffer *buffer)
{
    return (struct json){.buffer = buffer};
}

static void json_put(struct json *json, const void *bytes, size_t count)
{
    if (json->file != NULL)
        fwrite_unlocked(bytes, 1, count, json->file);
    else
        (void)buffer_append(json->buffer, bytes, count);
}

static bool json_is_plain_ascii(uint8_t byte)
{
    return byte >= ' ' && byte < 0x7f && byte != '"' && byte != '\\';
}

/* The loop has no early exit, so that the compiler uses vector instructions. */
static bool json_block_is_plain_ascii(const uint8_t block[BLOCK_BYTES])
{
    uint8_t is_plain = 1;
    for (size_t i = 0; i < BLOCK_BYTES; i++) is_plain &= json_is_plain_ascii(block[i]);
    return is_plain != 0;
}

/* Return how many of the first bytes can be written unchanged. */
static size_t json_plain_bytes(const uint8_t *bytes, size_t count)
{
    for (size_t i = 0;;) {
        while (count - i >= BLOCK_BYTES && json_block_is_plain_ascii(bytes + i)) i += BLOCK_BYTES;
        while (i < count && json_is_plain_ascii(bytes[i])) i++;
        if (i == count) return i;

        /* JSON allows DEL and U+0080 to U+009F unescaped, but a terminal may interpret them. */
        const size_t size = text_utf8_bytes(bytes + i, count - i);
        if (size < 2 || (bytes[i] == 0xc2 && bytes[i + 1] < 0xa0)) return i;
        i += size;
    }
}

/* Write the first character in its escaped form, and return its size. */
static size_t json_put_escaped(struct json *json, const uint8_t *bytes, size_t count)
{
    char text[8] = "\\u00";
    const size_t size = text_utf8_bytes(bytes, count);

    if (size == 0) {
        json_put(json, text, text_utf8_write(text, REPLACEMENT_CHARACTER));
        return 1;
    }

    if (bytes[0] == '"' || bytes[0] == '\\' || bytes[0] == '\n') {
        text[1] = bytes[0] == '\n' ? 'n' : (char)bytes[0];
        json_put(json, text, 2);
    } else {
        /* In all control characters, the last byte equals the code point. */
        json_put(json, text, (size_t)(text_write_hex(text + strlen(text), bytes + size - 1, 1) - text));
    }
    return size;
}

/* Write a quoted, escaped string. Invalid UTF-8 is replaced, so the output is valid JSON for any bytes. */
static void json_put_string(struct json *json, const uint8_t *bytes, size_t count)
{
    json_put(json, "\"", 1);
    for (size_t i = 0; i < count;) {
        const size_t plain_bytes = json_plain_bytes(bytes + i, count - i);
        json_put(json, bytes + i, plain_bytes);
        i += plain_bytes;
        if (i < count) i += json_put_escaped(json, bytes + i, count - i);
    }
    json_put(json, "\"", 1);
}

/* Write what precedes a value: a comma unless the value is the first in its container, and the key if there is one. */
static void json_value_begin(struct json *json, const char *key)
{
    size_t separator_bytes = json->file != NULL ? 2 : 1; /* a buffer gets the separators without the space */
    if (json->comma) json_put(json, ", ", separator_bytes);
    json->comma = true;

    if (key == NULL) return;
    json_put_string(json, (const uint8_t *)key, strlen(key));
    json_put(json, ": ", separator_bytes);
}

static void json_open(struct json *json, const char *key, char opener, char closer)
{
    lk_assert(json->depth < (int)sizeof json->closers);

    json_value_begin(json, key);
    json_put(json, &opener, 1);
    json->closers[json->depth++] = closer;
    json->comma = false;
}

void json_object(struct json *json, const char *key)
{
    json_open(json, key, '{', '}');
}

void json_array(struct json *json, const char *key)
{
    json_open(json, key, '[', ']');
}

void json_end(struct json *json)
{
    lk_assert(json->depth > 0);
    json_put(json, &json->closers[--json->depth], 1);
    json->comma = true;
    if (json->depth > 0) return;

    json->comma = false;
    json_put(json, "\n", 1);
}

void json_text(struct json *json, const char *key, const char *text)
{
    json_sized_text(json, key, text, strlen(text));
}

void json_sized_text(struct json *json, const char *key, const char *text, size_t bytes)
{
    json_value_begin(json, key);
    json_put_string(json, (const uint8_t *)text, bytes);
}

/* Formats the digits by hand, because the server's loop writes thousands of numbers at a time and printf is slower. */
void json_number(struct json *json, const char *key, uint64_t value)
{
    char digits[20];
    size_t first = sizeof digits;
    do {
        digits[--first] = (char)('0' + value % 10);
        value /= 10;
    } while (value > 0);

    json_verbatim(json, key, digits + first, sizeof digits - first);
}

void json_signed(struct json *json, const char *key, int64_t value)
{
    char text[24];
    json_verbatim(json, key, text, (size_t)snprintf(text, sizeof text, "%" PRId64, value));
}

void json_decimal(struct json *json, const char *key, double value, int digits)
{
    char text[DBL_MAX_10_EXP + 32];
    snprintf(text, sizeof text, "%.*f", digits, value);
    json_verbatim(json, key, text, strlen(text));
}

void json_bool(struct json *json, const char *key, bool value)
{
    json_verbatim(json, key, value ? "true" : "false", value ? 4 : 5);
}

void json_null(struct json *json, const char *key)
{
    json_verbatim(json, key, "null", 4);
}

void json_verbatim(struct json *json, const char *key, const char *value, size_t bytes)
{
    json_value_begin(json, key);
    json_put(json, value, bytes);
}

void json_id(struct json *json, const char *key, uint64_t id)
{
    char text[20];
    snprintf(text, sizeof text, "%016" PRIx64, id);
    json_text(json, key, text);
}

void json_bytes(struct json *json, const char *key, const uint8_t *bytes, size_t count)
{
    const size_t plain_bytes = json_plain_bytes(bytes, count);
    if (plain_bytes == count || text_is_utf8(bytes + plain_bytes, count - plain_bytes)) {
        json_value_begin(json, key);
        json_put_string(json, bytes, count);
        return;
    }

    char name[64];
    snprintf(name, sizeof name, "%s_base64", key);
    json_value_begin(json, name);

    json_put(json, "\"", 1);
    for (size_t i = 0; i < count; i += BASE64_CHUNK_BYTES) {
        char digits[BASE64_CHUNK_BYTES / 3 * 4];
        size_t chunk_bytes = count - i < BASE64_CHUNK_BYTES ? count - i : BASE64_CHUNK_BYTES;
        text_write_base64(digits, bytes + i, chunk_bytes);
        json_put(json, digits, (chunk_bytes + 2) / 3 * 4);
    }
    json_put(json, "\"", 1);
}
