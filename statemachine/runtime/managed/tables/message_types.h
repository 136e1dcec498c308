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
    struct slice name, type; /* the type is that of a message or an enum, without the first dot */
    bool is_repeated;
    bool has_presence; /* its default value is printed if it is set */
};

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
bool message_field_find(const struct message_type *type, uint32_t number, struct message_field *ret);

/* Advance to the type's next field, or return false. `wire` begins as a reader of type->descriptor. */
bool message_field_next(const struct message_type *type, struct lockstep_wire *wire, struct message_field *ret);

/* Empty if the enum has no such value. */
struct slice message_enum_name(const struct message_type *type, int32_t value);

#endif
