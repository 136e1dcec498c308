/* SPDX-License-Identifier: Apache-2.0 */
/* message_types.c - see message_types.h. */
#include "statemachine/runtime/managed/tables/message_types.h"

/* The numbers of descriptor.proto. */
enum {
    DESCRIPTOR_NAME = 1,
    SET_FILE = 1,
    FILE_PACKAGE = 2,
    FILE_MESSAGE = 4,
    FILE_ENUM = 5,
    FILE_SYNTAX = 12,
    TYPE_FIELD = 2,
    TYPE_MESSAGE = 3,
    TYPE_ENUM = 4,
    TYPE_OPTIONS = 7,
    TYPE_RESERVED_RANGE = 9,
    RANGE_START = 1,
    RANGE_END = 2,
    OPTIONS_MAP_ENTRY = 7,
    FIELD_NUMBER = 3,
    FIELD_LABEL = 4,
    FIELD_KIND = 5,
    FIELD_TYPE = 6,
    FIELD_DEFAULT = 7,
    FIELD_ONEOF = 9,
    LABEL_REQUIRED = 2,
    LABEL_REPEATED = 3,
    ENUM_VALUE = 2,
    ENUM_RESERVED_RANGE = 4,
    VALUE_NUMBER = 2,
};

bool message_next(struct lockstep_wire *wire, uint32_t number, struct lockstep_wire_field *ret)
{
    while (lockstep_wire_next(wire, ret) == 1)
        if (ret->number == number) return true;
    return false;
}

struct lockstep_wire_field message_last(struct slice message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field last = {0};
    for (struct lockstep_wire_field field; message_next(&wire, number, &field);) last = field;
    return last;
}

/* Find the item of a repeated field that has this name. */
static bool message_find_named(struct slice scope, uint32_t number, struct slice name, struct slice *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(scope.data, scope.size);
    for (struct lockstep_wire_field item; message_next(&wire, number, &item);) {
        if (!slice_equals(message_bytes(message_last(message_bytes(item), DESCRIPTOR_NAME)), name)) continue;

        *ret = message_bytes(item);
        return true;
    }
    return false;
}

/* name  without the package */
static bool message_find_in_file(struct slice file, struct slice name, struct slice *ret)
{
    struct slice scope = file;
    for (bool is_nested = false; name.size > 0; is_nested = true) {
        const struct slice word = slice_split(&name, '.');
        if (!message_find_named(scope, is_nested ? TYPE_MESSAGE : FILE_MESSAGE, word, &scope) &&
            !message_find_named(scope, is_nested ? TYPE_ENUM : FILE_ENUM, word, &scope))
            return false;
    }

    *ret = scope;
    return true;
}

bool message_type_find(struct slice descriptors, struct slice name, struct message_type *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(descriptors.data, descriptors.size);

    for (struct lockstep_wire_field item; message_next(&wire, SET_FILE, &item);) {
        const struct slice file = message_bytes(item);
        const struct slice package = message_bytes(message_last(file, FILE_PACKAGE));
        const size_t skipped = package.size > 0 ? package.size + 1 : 0;
        if (name.size <= skipped || memcmp(name.data, package.data, package.size) != 0) continue;
        if (skipped > 0 && name.data[package.size] != '.') continue;
        if (!message_find_in_file(file, slice_of_bytes(name.data + skipped, name.size - skipped), &ret->descriptor))
            continue;

        ret->is_proto3 = slice_is(message_bytes(message_last(file, FILE_SYNTAX)), "proto3");
        return true;
    }
    return false;
}

bool message_type_is_map_entry(const struct message_type *type)
{
    const struct slice options = message_bytes(message_last(type->descriptor, TYPE_OPTIONS));
    return message_last(options, OPTIONS_MAP_ENTRY).value != 0;
}

bool message_type_reserves_number(const struct message_type *type, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    for (struct lockstep_wire_field item; message_next(&wire, TYPE_RESERVED_RANGE, &item);) {
        const struct slice range = message_bytes(item);
        if (number >= message_last(range, RANGE_START).value && number < message_last(range, RANGE_END).value)
            return true;
    }
    return false;
}

/* Unlike those of a message, these ranges include their end. */
bool message_enum_reserves_number(const struct message_type *type, int32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    for (struct lockstep_wire_field item; message_next(&wire, ENUM_RESERVED_RANGE, &item);) {
        const int32_t first = (int32_t)message_last(message_bytes(item), RANGE_START).value;
        const int32_t last = (int32_t)message_last(message_bytes(item), RANGE_END).value;
        if (number >= first && number <= last) return true;
    }
    return false;
}

static struct message_field message_field_of(const struct message_type *type, struct slice descriptor)
{
    struct message_field field = {.name = slice_of(""), .type = slice_of(""), .default_text = slice_of("")};
    struct lockstep_wire wire = lockstep_wire_of(descriptor.data, descriptor.size);

    for (struct lockstep_wire_field item; lockstep_wire_next(&wire, &item) == 1;) {
        switch (item.number) {
        case DESCRIPTOR_NAME: field.name = message_bytes(item); break;
        case FIELD_NUMBER: field.number = (uint32_t)item.value; break;
        case FIELD_KIND: field.kind = (enum message_kind)item.value; break;
        case FIELD_TYPE: field.type = message_bytes(item); break;
        case FIELD_DEFAULT: field.default_text = message_bytes(item); break;
        case FIELD_ONEOF: field.oneof = (uint32_t)item.value + 1; break;
        case FIELD_LABEL:
            field.is_repeated = item.value == LABEL_REPEATED;
            field.is_required = item.value == LABEL_REQUIRED;
            break;
        default: break;
        }
    }

    (void)slice_split(&field.type, '.');
    field.has_presence = !type->is_proto3 || field.oneof != 0 || field.kind == MESSAGE_NESTED;
    return field;
}

bool message_field_find(const struct message_type *type, uint32_t number, struct message_field *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);

    for (struct lockstep_wire_field item; message_next(&wire, TYPE_FIELD, &item);) {
        if (message_last(message_bytes(item), FIELD_NUMBER).value != number) continue;

        *ret = message_field_of(type, message_bytes(item));
        return true;
    }
    return false;
}

bool message_field_next(const struct message_type *type, struct lockstep_wire *wire, struct message_field *ret)
{
    struct lockstep_wire_field item;
    if (!message_next(wire, TYPE_FIELD, &item)) return false;

    *ret = message_field_of(type, message_bytes(item));
    return true;
}

bool message_enum_next(struct lockstep_wire *wire, struct message_enum_value *ret)
{
    struct lockstep_wire_field item;
    if (!message_next(wire, ENUM_VALUE, &item)) return false;

    ret->number = (int32_t)message_last(message_bytes(item), VALUE_NUMBER).value;
    ret->name = message_bytes(message_last(message_bytes(item), DESCRIPTOR_NAME));
    return true;
}

struct type_visit {
    void (*visit)(void *context, struct slice name);
    void *context;
    char name[512];
};

/* Extend the name of a scope by a word. Returns the new size, or 0 if that does not fit. */
static size_t type_visit_enter(struct type_visit *visit, size_t scope_bytes, struct slice word)
{
    if (scope_bytes + 1 + word.size > sizeof visit->name) return 0;

    if (scope_bytes > 0) visit->name[scope_bytes++] = '.';
    memcpy(visit->name + scope_bytes, word.data, word.size);
    return scope_bytes + word.size;
}

/* NOLINTNEXTLINE(misc-no-recursion): each level makes the name longer. */
static void type_visit_scope(struct type_visit *visit, struct slice scope, uint32_t number, size_t scope_bytes)
{
    struct lockstep_wire wire = lockstep_wire_of(scope.data, scope.size);
    for (struct lockstep_wire_field item; message_next(&wire, number, &item);) {
        const struct slice word = message_bytes(message_last(message_bytes(item), DESCRIPTOR_NAME));
        const size_t name_bytes = type_visit_enter(visit, scope_bytes, word);
        if (name_bytes == 0) continue;

        visit->visit(visit->context, slice_of_bytes(visit->name, name_bytes));
        type_visit_scope(visit, message_bytes(item), TYPE_MESSAGE, name_bytes);
    }
}

void message_types_visit(struct slice descriptors, void (*visit)(void *context, struct slice name), void *context)
{
    struct type_visit state = {.visit = visit, .context = context};
    struct lockstep_wire wire = lockstep_wire_of(descriptors.data, descriptors.size);

    for (struct lockstep_wire_field item; message_next(&wire, SET_FILE, &item);) {
        const struct slice package = message_bytes(message_last(message_bytes(item), FILE_PACKAGE));
        type_visit_scope(&state, message_bytes(item), FILE_MESSAGE, type_visit_enter(&state, 0, package));
    }
}

struct slice message_enum_name(const struct message_type *type, int32_t value)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    for (struct lockstep_wire_field item; message_next(&wire, ENUM_VALUE, &item);)
        if ((int32_t)message_last(message_bytes(item), VALUE_NUMBER).value == value)
            return message_bytes(message_last(message_bytes(item), DESCRIPTOR_NAME));
    return slice_of("");
}
