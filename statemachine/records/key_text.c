/* SPDX-License-Identifier: Apache-2.0 */
/* key_text.c - see key_text.h. */
#include "statemachine/records/key_text.h"

#include <inttypes.h>

enum { KEY_SURROGATE_HIGH = 0xd800, KEY_SURROGATE_LOW = 0xdc00, KEY_SURROGATE_END = 0xe000 };

static const char key_escaped_bytes[] = "\"\\\n\t\r\b\f/";
static const char key_escape_letters[] = "\"\\ntrbf/";

/* --- decoding --- */

/* The size of the part at the start of `rest`; 0 = lockstep/table.h encodes no part like this. */
static size_t key_part_bytes(struct slice rest)
{
    const uint8_t *bytes = (const uint8_t *)rest.data;
    if (bytes[0] == 'm' || bytes[0] == 'n') {
        const bool is_valid = rest.size >= LOCKSTEP_KEY_NUMBER_BYTES && (bytes[0] == 'n' || bytes[1] > INT8_MAX);
        return is_valid ? LOCKSTEP_KEY_NUMBER_BYTES : 0;
    }

    for (size_t at = 1; bytes[0] == 's' && at < rest.size; at++) {
        if (bytes[at] == 0) return at + 1;
        if (bytes[at] != 1) continue;

        at++;
        if (at == rest.size || (bytes[at] != 1 && bytes[at] != 2)) break;
    }
    return 0;
}

static struct slice key_skip(struct slice text, size_t bytes)
{
    return (struct slice){text.data + bytes, text.size - bytes};
}

bool key_text_decodes(struct slice key)
{
    if (key.size == 0 || key.size > LOCKSTEP_STATE_KEY_BYTES_MAX) return false;

    while (key.size > 0 && key_part_bytes(key) > 0) key = key_skip(key, key_part_bytes(key));
    return key.size == 0;
}

/* The size of the first character; 0 = it is a control character, or not UTF-8. */
static size_t key_printable_bytes(struct slice text)
{
    const uint8_t *at = (const uint8_t *)text.data;
    const size_t bytes = text_utf8_bytes(at, text.size);
    const bool is_control = at[0] < ' ' || at[0] == 0x7f || (bytes == 2 && at[0] == 0xc2 && at[1] < 0xa0);
    return is_control ? 0 : bytes;
}

bool key_text_is_tuple(struct slice id)
{
    if (!key_text_decodes(id)) return false;

    while (id.size > 0 && key_printable_bytes(id) > 0) id = key_skip(id, key_printable_bytes(id));
    return id.size > 0;
}

/* --- writing --- */

static void key_write_number(const uint8_t part[LOCKSTEP_KEY_NUMBER_BYTES], struct buffer *to)
{
    uint64_t bits = 0;
    for (size_t i = 1; i < LOCKSTEP_KEY_NUMBER_BYTES; i++) bits = bits << 8 | part[i];

    const bool is_negative = part[0] == 'm';
    (void)buffer_print(to, "%s%" PRIu64, is_negative ? "-" : "", is_negative ? 0 - bits : bits);
}

/* text  the encoded part without its first and its last byte */
static void key_write_string(struct slice text, struct buffer *to)
{
    (void)buffer_append(to, "\"", 1);
    while (text.size > 0) {
        const uint8_t *at = (const uint8_t *)text.data;
        const size_t bytes = at[0] == 1 ? 2 : text_utf8_bytes(at, text.size);

        if (at[0] == 1) {
            (void)buffer_print(to, "\\u%04x", at[1] - 1U);
        } else if (bytes == 0) {
            (void)buffer_print(to, "\\u%04x", (unsigned)KEY_SURROGATE_LOW + at[0]);
        } else if (key_printable_bytes(text) == 0) {
            (void)buffer_print(to, "\\u%04x", at[bytes - 1]);
        } else {
            if (at[0] == '"' || at[0] == '\\') (void)buffer_append(to, "\\", 1);
            (void)buffer_append(to, at, bytes);
        }
        text = key_skip(text, bytes > 0 ? bytes : 1);
    }
    (void)buffer_append(to, "\"", 1);
}

static void key_write_part(struct slice part, struct buffer *to)
{
    lk_assert(part.size > 0);
    if (part.data[0] == 's')
        key_write_string((struct slice){part.data + 1, part.size - 2}, to);
    else
        key_write_number((const uint8_t *)part.data, to);
}

static struct slice key_take_part(struct slice *rest)
{
    const struct slice part = {rest->data, key_part_bytes(*rest)};
    *rest = key_skip(*rest, part.size);
    return part;
}

void key_text_write(struct slice key, struct buffer *to)
{
    for (const char *before = KEY_TEXT_OPENING; key.size > 0; before = ",") {
        (void)buffer_append(to, before, strlen(before));
        key_write_part(key_take_part(&key), to);
    }
    (void)buffer_append(to, ")", 1);
}

/* DuckDB rejects the escape of a byte that is not UTF-8, and SQLite ends a string at a zero byte. A text that looks like
 * the hexadecimal form also gets that form, so that different parts stay different. */
static bool key_part_needs_hex(struct slice part)
{
    return part.data[0] == 's' && (!text_is_utf8((const uint8_t *)part.data + 1, part.size - 2) ||
                                   memchr(part.data, 1, part.size) != nullptr || slice_take(&part, "s\\x"));
}

void key_text_write_column(struct slice *rest, struct buffer *to)
{
    const struct slice part = key_take_part(rest);
    if (!key_part_needs_hex(part)) {
        key_write_part(part, to);
        return;
    }

    (void)buffer_print(to, "\"\\\\x");
    for (const uint8_t *at = (const uint8_t *)part.data + 1; *at != 0; at += *at == 1 ? 2 : 1)
        (void)buffer_print(to, "%02x", *at == 1 ? at[1] - 1U : *at);
    (void)buffer_append(to, "\"", 1);
}

/* --- reading --- */

static bool key_take_mark(struct slice *rest, const char *mark)
{
    while (slice_take(rest, " ")) continue;
    return slice_take(rest, mark);
}

/* Take an integer of 64 bits, signed or not, without leading zeros. */
static bool key_take_number(struct slice *rest, struct lockstep_key *key)
{
    const bool is_negative = slice_take(rest, "-");
    struct slice digits = {rest->data, 0};
    while (digits.size < rest->size && rest->data[digits.size] >= '0' && rest->data[digits.size] <= '9') digits.size++;
    *rest = key_skip(*rest, digits.size);

    const uint64_t size = slice_to_number(digits);
    if (size == 0 && (is_negative || !slice_is(digits, "0"))) return false;
    if (is_negative && size - 1 > INT64_MAX) return false;

    uint8_t part[LOCKSTEP_KEY_NUMBER_BYTES];
    lockstep_key_append(key, part, lockstep_key_encode_number(part, is_negative, is_negative ? 0 - size : size));
    return true;
}

static bool key_take_unit(struct slice *rest, uint32_t *ret)
{
    if (!slice_take(rest, "\\u") || rest->size < 4) return false;

    *ret = 0;
    for (size_t i = 0; i < 4; i++) {
        const int digit = text_hex_digit(rest->data[i]);
        if (digit < 0) return false;
        *ret = *ret << 4 | (uint32_t)digit;
    }
    *rest = key_skip(*rest, 4);
    return true;
}

/* Take an escape of JSON, and return the number of bytes that it stands for; 0 = it is invalid. */
static size_t key_take_escape(struct slice *rest, char to[TEXT_UTF8_BYTES_MAX])
{
    const char *letter = rest->size > 1 && rest->data[1] != 0 ? strchr(key_escape_letters, rest->data[1]) : nullptr;
    if (letter != nullptr) {
        to[0] = key_escaped_bytes[letter - key_escape_letters];
        *rest = key_skip(*rest, 2);
        return 1;
    }

    uint32_t code = 0;
    if (!key_take_unit(rest, &code)) return 0;
    if (code < KEY_SURROGATE_HIGH || code >= KEY_SURROGATE_END) return text_utf8_write(to, code);
    if (code >= KEY_SURROGATE_LOW) {
        to[0] = (char)(code - KEY_SURROGATE_LOW);
        return code >> 7 == (KEY_SURROGATE_LOW + 0x80) >> 7 ? 1 : 0;
    }

    uint32_t low = 0;
    if (!key_take_unit(rest, &low) || low < KEY_SURROGATE_LOW || low >= KEY_SURROGATE_END) return 0;
    return text_utf8_write(to, 0x10000 + ((code - KEY_SURROGATE_HIGH) << 10) + (low - KEY_SURROGATE_LOW));
}

/* Take what follows an opening quote. */
static bool key_take_string(struct slice *rest, struct lockstep_key *key)
{
    char text[LOCKSTEP_STATE_KEY_BYTES_MAX + TEXT_UTF8_BYTES_MAX];
    size_t size = 0;

    while (!slice_take(rest, "\"")) {
        if (rest->size == 0 || size >= LOCKSTEP_STATE_KEY_BYTES_MAX) return false;

        if (rest->data[0] == '\\') {
            const size_t bytes = key_take_escape(rest, text + size);
            if (bytes == 0) return false;
            size += bytes;
        } else {
            text[size++] = rest->data[0];
            *rest = key_skip(*rest, 1);
        }
    }

    lockstep_key_text(key, (struct lockstep_bytes){text, size});
    return true;
}

/* Read parts with commas between them, up to a closing mark that ends the text. */
static bool key_read_parts(struct slice rest, const char *closing, struct lockstep_key *ret)
{
    ret->count = 0;
    do {
        if (!(key_take_mark(&rest, "\"") ? key_take_string(&rest, ret) : key_take_number(&rest, ret))) return false;
    } while (key_take_mark(&rest, ","));

    return slice_is(rest, closing) && ret->count <= LOCKSTEP_STATE_KEY_BYTES_MAX;
}

bool key_text_read_tuple(struct slice text, struct lockstep_key *ret)
{
    return slice_take(&text, KEY_TEXT_OPENING) && key_read_parts(text, ")", ret);
}

bool key_text_read(struct slice text, struct lockstep_key *ret)
{
    if (slice_take(&text, KEY_TEXT_OPENING)) return key_read_parts(text, ")", ret);
    if (slice_take(&text, "[")) return key_read_parts(text, "]", ret);
    if (text.size > 0 && text.data[0] == '"') return key_read_parts(text, "", ret);

    struct slice rest = text;
    ret->count = 0;
    if (key_take_number(&rest, ret) && rest.size == 0) return true;

    ret->count = 0;
    lockstep_key_text(ret, (struct lockstep_bytes){text.data, text.size});
    return ret->count <= LOCKSTEP_STATE_KEY_BYTES_MAX;
}
