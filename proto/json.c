/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - see json.h. */
#include "proto/json.h"

#include "base/assert.h"
#include "base/json.h"

static void json_message(struct json *json, const char *key, const ProtobufCMessage *message);

static void json_field_value(struct json *json, const char *key, ProtobufCType type, const void *values, size_t index)
{
    switch (type) {
    case PROTOBUF_C_TYPE_STRING: json_text(json, key, ((char *const *)values)[index]); break;
    case PROTOBUF_C_TYPE_BOOL: json_bool(json, key, ((const protobuf_c_boolean *)values)[index]); break;
    case PROTOBUF_C_TYPE_UINT32: json_number(json, key, ((const uint32_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_UINT64: json_number(json, key, ((const uint64_t *)values)[index]); break;
    case PROTOBUF_C_TYPE_FIXED64: json_id(json, key, ((const uint64_t *)values)[index]); break;
    default:
        lk_assert(type == PROTOBUF_C_TYPE_MESSAGE);
        json_message(json, key, ((ProtobufCMessage *const *)values)[index]);
    }
}

static void json_field(struct json *json, const ProtobufCMessage *message, const ProtobufCFieldDescriptor *field)
{
    const void *member = (const char *)message + field->offset;
    if (field->label != PROTOBUF_C_LABEL_REPEATED) {
        json_field_value(json, field->name, field->type, member, 0);
        return;
    }
    const size_t *count = (const void *)((const char *)message + field->quantifier_offset);
    json_array(json, field->name);
    for (size_t i = 0; i < *count; i++) json_field_value(json, NULL, field->type, *(void *const *)member, i);
    json_end(json);
}

static void json_message(struct json *json, const char *key, const ProtobufCMessage *message)
{
    if (message == NULL) {
        json_null(json, key);
        return;
    }
    json_object(json, key);
    for (unsigned i = 0; i < message->descriptor->n_fields; i++)
        json_field(json, message, &message->descriptor->fields[i]);
    json_end(json);
}

bool json_write_message(struct buffer *to, const ProtobufCMessage *message)
{
    struct json json = json_to_buffer(to);
    json_message(&json, NULL, message);
    return !to->incomplete;
}
