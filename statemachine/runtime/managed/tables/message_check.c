/* SPDX-License-Identifier: Apache-2.0 */
/* message_check.c - see message_check.h. */
#include "statemachine/runtime/managed/tables/message_check.h"

#include <stdlib.h>

#include "base/buffer.h"
#include "base/encoding.h"
#include "statemachine/runtime/managed/tables/message_types.h"

/* The limit of libprotobuf's parser, below the outermost message. An entry of a map is a level of its own. */
enum { CHECKED_NESTING_MAX = 100 };

struct checked_type {
    struct slice name;
    size_t first_field, field_count; /* sorted by number */
};

/* A string of proto3, or a message. */
struct checked_field {
    uint32_t number;
    bool is_text;
    size_t type; /* of a message: its place among the types */
    struct slice name;
};

struct message_check {
    struct buffer types; /* of struct checked_type; the outermost one is first */
    struct buffer fields;
};

static struct checked_type *checked_types(const struct message_check *check)
{
    return (void *)check->types.memory;
}

static struct checked_field *checked_fields(const struct message_check *check)
{
    return (void *)check->fields.memory;
}

static size_t checked_type_count(const struct message_check *check)
{
    return buffer_count(&check->types) / sizeof(struct checked_type);
}

static int checked_fields_compare(const void *first, const void *second)
{
    const uint32_t first_number = ((const struct checked_field *)first)->number;
    const uint32_t second_number = ((const struct checked_field *)second)->number;
    return (first_number > second_number) - (first_number < second_number);
}

/* --- preparing --- */

/* Return the place of a type, which is added without fields if it is new. */
static size_t message_check_add_type(struct message_check *check, struct slice name)
{
    const size_t count = checked_type_count(check);
    for (size_t i = 0; i < count; i++)
        if (slice_equals(checked_types(check)[i].name, name)) return i;

    const struct checked_type type = {.name = name};
    (void)buffer_append(&check->types, &type, sizeof type);
    return count;
}

static void message_check_add_fields(struct message_check *check, struct slice descriptors, size_t place)
{
    struct message_type type;
    if (!message_type_find(descriptors, checked_types(check)[place].name, &type)) return;

    const size_t first = buffer_count(&check->fields) / sizeof(struct checked_field);
    struct lockstep_wire wire = lockstep_wire_of(type.descriptor.data, type.descriptor.size);
    size_t count = 0;

    for (struct message_field field; message_field_next(&type, &wire, &field);) {
        const bool is_text = field.kind == MESSAGE_STRING && type.is_proto3;
        if (!is_text && field.kind != MESSAGE_NESTED) continue;

        struct checked_field checked = {.number = field.number, .is_text = is_text, .name = field.name};
        if (!is_text) checked.type = message_check_add_type(check, field.type);
        if (buffer_append(&check->fields, &checked, sizeof checked)) count++;
    }

    if (count > 0) qsort(checked_fields(check) + first, count, sizeof(struct checked_field), checked_fields_compare);
    checked_types(check)[place].first_field = first;
    checked_types(check)[place].field_count = count;
}

struct message_check *message_check_open(struct slice descriptors, struct slice type)
{
    struct message_check *check = malloc(sizeof *check);
    if (check == nullptr) return nullptr;

    buffer_open(&check->types, SIZE_MAX / 4);
    buffer_open(&check->fields, SIZE_MAX / 4);

    /* The list grows as the fields of one type name further types. */
    (void)message_check_add_type(check, type);
    for (size_t i = 0; i < checked_type_count(check); i++) message_check_add_fields(check, descriptors, i);
    if (!check->types.incomplete && !check->fields.incomplete) return check;

    message_check_close(check);
    return nullptr;
}

void message_check_close(struct message_check *check)
{
    if (check == nullptr) return;

    buffer_close(&check->fields);
    buffer_close(&check->types);
    free(check);
}

/* --- checking --- */

/* Most text is ASCII, which is checked eight bytes at a time. */
static bool message_text_is_valid(const uint8_t *text, size_t count)
{
    size_t valid = 0;
    for (uint64_t word; count - valid >= sizeof word; valid += sizeof word) {
        memcpy(&word, text + valid, sizeof word);
        if ((word & UINT64_C(0x8080808080808080)) != 0) break;
    }

    while (valid < count && text[valid] < 0x80) valid++;
    return text_is_utf8(text + valid, count - valid);
}

static bool message_check_fail(const struct message_check *check, const struct checked_type *type,
                               const struct checked_field *field, char why[WHY_BYTES])
{
    return reason_format(why, "cannot store a %.*s: the field %.*s.%.*s %s", SLICE_WHOLE(checked_types(check)->name),
                         SLICE_WHOLE(type->name), SLICE_WHOLE(field->name),
                         field->is_text ? "has invalid UTF-8" : "is nested more than 100 levels deep");
}

/* NOLINTNEXTLINE(misc-no-recursion): the depth is at most CHECKED_NESTING_MAX. */
static bool message_check_level(const struct message_check *check, const struct checked_type *type,
                                struct lockstep_wire wire, unsigned depth, char why[WHY_BYTES])
{
    if (type->field_count == 0) return true;

    for (struct lockstep_wire_field item; lockstep_wire_next(&wire, &item) == 1;) {
        if (item.type != LOCKSTEP_WIRE_BYTES) continue;

        const struct checked_field wanted = {.number = item.number};
        const struct checked_field *field = bsearch(&wanted, checked_fields(check) + type->first_field,
                                                    type->field_count, sizeof wanted, checked_fields_compare);
        if (field == nullptr) continue;

        const bool is_valid =
            field->is_text ? message_text_is_valid(item.bytes, item.count) : depth < CHECKED_NESTING_MAX;
        if (!is_valid) return message_check_fail(check, type, field, why);
        if (field->is_text) continue;

        const struct lockstep_wire inner = lockstep_wire_of(item.bytes, item.count);
        if (!message_check_level(check, &checked_types(check)[field->type], inner, depth + 1, why)) return false;
    }
    return true;
}

bool message_check_accepts(const struct message_check *check, struct slice message, char why[WHY_BYTES])
{
    return message_check_level(check, checked_types(check), lockstep_wire_of(message.data, message.size), 0, why);
}
