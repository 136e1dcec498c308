/* SPDX-License-Identifier: Apache-2.0 */
/* message_types.h - looks up messages, enums and fields in a protobuf descriptor set, without copying or allocating.
 * Pure functions; any thread. Source: google/protobuf/descriptor.proto. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_TYPES_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_TYPES_H

#include "base/slice.h"
#include "lockstep/wire.h"

/* FieldDescriptorProto.Type */
enum message_kind {
    MESSAGE_DOUBLE = 1,
    MESSAGE_FLOAT,
    MESSAGE_INT64,
    MESSAGE_UINT64,
    MESSAGE_INT32,
    MESSAGE_FIXED64,
    MESSAGE_FIXED32,
    MESSAGE_BOOL,
    MESSAGE_STRING,
    MESSAGE_GROUP,
    MESSAGE_NESTED,
    MESSAGE_BYTES,
    MESSAGE_UINT32,
    MESSAGE_ENUM,
    MESSAGE_SFIXED32,
    MESSAGE_SFIXED64,
    MESSAGE_SINT32,
    MESSAGE_SINT64,
};

/* A message or an enum. */
struct message_type {
    struct slice descriptor;
    bool is_proto3;
};

struct message_field {
    uint32_t number;
    enum message_kind kind;
    struct slice name, type;   /* the type is that of a message or an enum, without the first dot */
    struct slice default_text; /* as in [default = ...] of proto2; otherwise empty */
    uint32_t oneof;            /* counted from 1; 0 = none. An `optional` field of proto3 is in a oneof of its own */
    bool is_repeated, is_required;
    bool has_presence; /* its default value is printed if it is set */
};

struct message_enum_value {
    int32_t number;
    struct slice name;
};

/* Whether a message without this field counts as having its default, rather than as having no value. */
static inline bool message_field_has_default(const struct message_field *field)
{
    return !field->is_repeated && field->oneof == 0 && field->kind != MESSAGE_NESTED;
}

/* Advance to the next occurrence of a field, or return false. */
bool message_next(struct lockstep_wire *wire, uint32_t number, struct lockstep_wire_field *ret);

/* The last occurrence of a field; all zero if there is none. */
struct lockstep_wire_field message_last(struct slice message, uint32_t number);

static inline struct slice message_bytes(struct lockstep_wire_field field)
{
    return field.count > 0 ? slice_of_bytes(field.bytes, field.count) : slice_of("");
}

/* name  such as "shop.v1.Order.Status" */
bool message_type_find(struct slice descriptors, struct slice name, struct message_type *ret);
bool message_type_is_map_entry(const struct message_type *type);
bool message_type_reserves_number(const struct message_type *type, uint32_t number);
bool message_enum_reserves_number(const struct message_type *type, int32_t number);
bool message_field_find(const struct message_type *type, uint32_t number, struct message_field *ret);

/* Advance to the type's next field, or return false. `wire` begins as a reader of type->descriptor. */
bool message_field_next(const struct message_type *type, struct lockstep_wire *wire, struct message_field *ret);

/* The same for the values of an enum. */
bool message_enum_next(struct lockstep_wire *wire, struct message_enum_value *ret);

/* Call `visit` with the full name of each message, unless that has more than 512 bytes. */
void message_types_visit(struct slice descriptors, void (*visit)(void *context, struct slice name), void *context);

/* Empty if the enum has no such value. */
struct slice message_enum_name(const struct message_type *type, int32_t value);

#endif
