/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - see json.h. */
#include "proto/json.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"

size_t json_escape(const uint8_t **at, const uint8_t *end, char to[JSON_CHARACTER_BYTES_MAX])
{
    const uint8_t *from = *at;
    size_t bytes = text_utf8_bytes(from, (size_t)(end - *at));
    *at += bytes > 0 ? bytes : 1;
    if (bytes == 0) return text_utf8_write(to, 0xfffd);
    if (*from == '"' || *from == '\\' || *from == '\n')
        return (size_t)snprintf(to, JSON_CHARACTER_BYTES_MAX, "\\%c", *from == '\n' ? 'n' : *from);
    if (*from < 0x20 || *from == 0x7f) return (size_t)snprintf(to, JSON_CHARACTER_BYTES_MAX, "\\u%04x", *from);
    memcpy(to, from, bytes);
    return bytes;
}

static bool json_put(struct buffer *to, const char *text)
{
    return buffer_append(to, text, strlen(text));
}

static bool json_put_string(struct buffer *to, const char *text)
{
    const uint8_t *at = (const uint8_t *)text, *end = at + strlen(text);
    char character[JSON_CHARACTER_BYTES_MAX];
    bool fits = json_put(to, "\"");
    while (fits && at < end) fits = buffer_append(to, character, json_escape(&at, end, character));
    return fits && json_put(to, "\"");
}

/* Without printf, because the loop's thread writes thousands of numbers for a full history. */
static bool json_put_number(struct buffer *to, uint64_t number)
{
    char digits[20];
    size_t first = sizeof digits;
    do {
        digits[--first] = (char)('0' + number % 10);
        number /= 10;
    } while (number > 0);
    return buffer_append(to, digits + first, sizeof digits - first);
}

static bool json_put_object(struct buffer *to, const ProtobufCMessage *message);

static bool json_put_value(struct buffer *to, ProtobufCType type, const void *values, size_t index)
{
    switch (type) {
    case PROTOBUF_C_TYPE_STRING: return json_put_string(to, ((char *const *)values)[index]);
    case PROTOBUF_C_TYPE_BOOL: return json_put(to, ((const protobuf_c_boolean *)values)[index] ? "true" : "false");
    case PROTOBUF_C_TYPE_UINT32: return json_put_number(to, ((const uint32_t *)values)[index]);
    case PROTOBUF_C_TYPE_UINT64: return json_put_number(to, ((const uint64_t *)values)[index]);
    default:
        lk_assert(type == PROTOBUF_C_TYPE_MESSAGE);
        return json_put_object(to, ((ProtobufCMessage *const *)values)[index]);
    }
}

static bool json_put_field(struct buffer *to, const ProtobufCMessage *message, const ProtobufCFieldDescriptor *field)
{
    const void *member = (const char *)message + field->offset;
    if (!json_put(to, "\"") || !json_put(to, field->name) || !json_put(to, "\":")) return false;
    if (field->label != PROTOBUF_C_LABEL_REPEATED) return json_put_value(to, field->type, member, 0);
    const size_t *count = (const void *)((const char *)message + field->quantifier_offset);
    bool fits = json_put(to, "[");
    for (size_t i = 0; fits && i < *count; i++)
        fits = (i == 0 || json_put(to, ",")) && json_put_value(to, field->type, *(void *const *)member, i);
    return fits && json_put(to, "]");
}

static bool json_put_object(struct buffer *to, const ProtobufCMessage *message)
{
    if (message == NULL) return json_put(to, "null");
    bool fits = json_put(to, "{");
    for (unsigned i = 0; fits && i < message->descriptor->n_fields; i++)
        fits = (i == 0 || json_put(to, ",")) && json_put_field(to, message, &message->descriptor->fields[i]);
    return fits && json_put(to, "}");
}

bool json_write_message(struct buffer *to, const ProtobufCMessage *message)
{
    return json_put_object(to, message) && json_put(to, "\n");
}
