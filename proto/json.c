/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - writes protobuf-c messages as JSON, by walking the descriptors that protobuf-c generates. The brief form,
 * used for the audit log, truncates long values and omits repeated fields. */
#include "proto/json.h"

#include <string.h>

#include "base/assert.h"
#include "base/text.h"

static void json_fields(struct json *json, const char *key, const ProtobufCMessage *message, bool is_brief);

void json_brief_text(struct json *json, const char *key, const char *text)
{
    char brief[JSON_BRIEF_TEXT_BYTES + sizeof "..."] = "";
    text_append(brief, sizeof brief, "%.*s%s", JSON_BRIEF_TEXT_BYTES, text,
                strlen(text) > JSON_BRIEF_TEXT_BYTES ? "..." : "");
    json_text(json, key, brief);
}

static void json_brief_bytes(struct json *json, const char *key, ProtobufCBinaryData bytes)
{
    char text[2 * JSON_BRIEF_HEX_BYTES + 1] = "";
    if (bytes.len > JSON_BRIEF_HEX_BYTES)
        text_append(text, sizeof text, "%zu bytes", bytes.len);
    else
        *text_write_hex(text, bytes.data, bytes.len) = 0;
    json_text(json, key, text);
}

/* Write element `index` of the array `values`. A singular field is treated as an array of one. */
static void json_field_value(struct json *json, const char *key, const ProtobufCFieldDescriptor *field,
                             const void *values, size_t index, bool is_brief)
{
    switch (field->type) {
    case PROTOBUF_C_TYPE_BOOL: json_bool(json, key, ((const protobuf_c_boolean *)values)[index]); break;
    case PROTOBUF_C_TYPE_INT32: json_signed(json, key, ((const int32_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_INT64: json_signed(json, key, ((const int64_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_UINT32: json_number(json, key, ((const uint32_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_UINT64: json_number(json, key, ((const uint64_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_FIXED64: json_id(json, key, ((const uint64_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_DOUBLE: json_decimal(json, key, ((const double *)values)[index], 3); break;
    case PROTOBUF_C_TYPE_ENUM: {
        const ProtobufCEnumValue *named =
            protobuf_c_enum_descriptor_get_value(field->descriptor, ((const int *)values)[index]);
        json_text(json, key, named != NULL ? named->name : "?");
        break;
    }
    case PROTOBUF_C_TYPE_STRING: {
        const char *text = ((const char *const *)values)[index];
        if (text == NULL)
            json_null(json, key);
        else if (is_brief)
            json_brief_text(json, key, text);
        else
            json_text(json, key, text);
        break;
    }
    case PROTOBUF_C_TYPE_BYTES: {
        const ProtobufCBinaryData bytes = ((const ProtobufCBinaryData *)values)[index];
        if (is_brief)
            json_brief_bytes(json, key, bytes);
        else if (bytes.data == NULL)
            json_null(json, key);
        else
            json_bytes(json, key, bytes.data, bytes.len);
        break;
    }
    default:
        lk_assert(field->type == PROTOBUF_C_TYPE_MESSAGE);
        json_fields(json, key, ((ProtobufCMessage *const *)values)[index], is_brief);
    }
}

static void json_field(struct json *json, const ProtobufCMessage *message, const ProtobufCFieldDescriptor *field,
                       bool is_brief)
{
    const void *member = (const char *)message + field->offset;
    if (field->label != PROTOBUF_C_LABEL_REPEATED) {
        json_field_value(json, field->name, field, member, 0, is_brief);
    } else if (!is_brief) {
        /* protobuf-c stores a repeated field as a pointer to an array, with the count in a separate member. */
        const size_t *count = (const void *)((const char *)message + field->quantifier_offset);
        json_array(json, field->name);
        for (size_t i = 0; i < *count; i++) json_field_value(json, NULL, field, *(void *const *)member, i, false);
        json_end(json);
    }
}

static void json_fields(struct json *json, const char *key, const ProtobufCMessage *message, bool is_brief)
{
    if (message == NULL) {
        json_null(json, key);
    } else if (strcmp(message->descriptor->short_name, "Json") == 0) {
        /* A message named Json wraps text that is already JSON, and must not be quoted again. */
        const ProtobufCBinaryData *text = (const void *)((const char *)message + message->descriptor->fields->offset);
        json_verbatim(json, key, (const char *)text->data, text->len);
    } else {
        json_object(json, key);
        for (unsigned i = 0; i < message->descriptor->n_fields; i++)
            json_field(json, message, &message->descriptor->fields[i], is_brief);
        json_end(json);
    }
}

void json_message(struct json *json, const char *key, const ProtobufCMessage *message)
{
    json_fields(json, key, message, false);
}

void json_brief_message(struct json *json, const char *key, const ProtobufCMessage *message)
{
    json_fields(json, key, message, true);
}
