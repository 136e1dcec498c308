/* SPDX-License-Identifier: Apache-2.0 */
/* request_fields.c - see request_fields.h. */
#include "kit/testing/request_fields.h"

#include "kit/harness/message.h"

/* --- descriptors --- */

struct request_field request_field_of_type(struct slice descriptors, struct slice type_name)
{
    const struct descriptor found = descriptors_find_symbol(descriptors, type_name);
    return (struct request_field){.type = DESCRIPTOR_TYPE_MESSAGE,
                                  .type_name = type_name,
                                  .descriptor = found.kind == DESCRIBES_MESSAGE ? found.element : NO_BYTES};
}

bool request_descriptor_is_map_entry(struct slice descriptor)
{
    const struct slice options = descriptor_field(descriptor, DESCRIPTOR_MESSAGE_OPTIONS);
    return descriptor_value(options, DESCRIPTOR_OPTIONS_MAP_ENTRY) != 0;
}

/* descriptor_value() cannot tell the index 0 from none. */
static uint32_t request_field_read_oneof(struct slice descriptor)
{
    struct lockstep_wire wire = lockstep_wire_of(descriptor.data, descriptor.size);
    for (struct lockstep_wire_field part; lockstep_wire_next(&wire, &part) == 1;)
        if (part.number == DESCRIPTOR_FIELD_ONEOF) return (uint32_t)part.value + 1;
    return 0;
}

static struct request_field request_field_read(struct slice descriptors, struct slice descriptor)
{
    const uint64_t label = descriptor_value(descriptor, DESCRIPTOR_FIELD_LABEL);
    struct request_field field = {
        .number = (uint32_t)descriptor_value(descriptor, DESCRIPTOR_FIELD_NUMBER),
        .type = (uint32_t)descriptor_value(descriptor, DESCRIPTOR_FIELD_TYPE),
        .oneof = request_field_read_oneof(descriptor),
        .is_repeated = label == DESCRIPTOR_LABEL_REPEATED,
        .is_required = label == DESCRIPTOR_LABEL_REQUIRED,
        .type_name = descriptor_field(descriptor, DESCRIPTOR_FIELD_TYPE_NAME),
    };
    if (!slice_take(&field.type_name, ".")) return field;

    field.descriptor = descriptors_find_symbol(descriptors, field.type_name).element;
    field.is_map = field.type == DESCRIPTOR_TYPE_MESSAGE && request_descriptor_is_map_entry(field.descriptor);
    return field;
}

void request_fields_list(struct slice descriptors, const struct request_field *owner, struct buffer *to)
{
    const bool is_value = slice_is(owner->type_name, "google.protobuf.Value");
    struct lockstep_wire fields = lockstep_wire_of(owner->descriptor.data, owner->descriptor.size);

    for (struct slice descriptor; descriptor_next(&fields, DESCRIPTOR_MESSAGE_FIELD, &descriptor);) {
        struct request_field field = request_field_read(descriptors, descriptor);
        field.is_required |= owner->is_map || (is_value && field.type != DESCRIPTOR_TYPE_MESSAGE);
        kit_append(to, BYTES_OF(field));
    }
}

bool request_field_is_text(const struct request_field *field)
{
    return field->type == DESCRIPTOR_TYPE_STRING || field->type == DESCRIPTOR_TYPE_BYTES;
}

bool request_fields_are_rivals(const struct request_field *a, const struct request_field *b)
{
    return a->oneof != 0 && a->oneof == b->oneof && a->number != b->number;
}

/* --- the wire format --- */

static void request_put_varint(struct buffer *to, uint64_t value)
{
    uint8_t bytes[LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    const uint8_t *end = lockstep_wire_put_varint(bytes, value);
    kit_append(to, slice_of_bytes(bytes, (size_t)(end - bytes)));
}

static void request_put_tag(struct buffer *to, uint32_t number, enum lockstep_wire_type type)
{
    request_put_varint(to, (uint64_t)number << 3 | type);
}

void request_put_bytes(struct buffer *to, uint32_t number, struct slice bytes)
{
    request_put_tag(to, number, LOCKSTEP_WIRE_BYTES);
    request_put_varint(to, bytes.size);
    kit_append(to, bytes);
}

void request_put_number(struct buffer *to, const struct request_field *field, uint64_t bits)
{
    switch (field->type) {
    case DESCRIPTOR_TYPE_DOUBLE:
    case DESCRIPTOR_TYPE_FIXED64:
    case DESCRIPTOR_TYPE_SFIXED64:
        request_put_tag(to, field->number, LOCKSTEP_WIRE_FIXED64);
        kit_append(to, BYTES_OF(bits));
        break;
    case DESCRIPTOR_TYPE_FLOAT:
    case DESCRIPTOR_TYPE_FIXED32:
    case DESCRIPTOR_TYPE_SFIXED32:
        request_put_tag(to, field->number, LOCKSTEP_WIRE_FIXED32);
        kit_append(to, slice_of_bytes(&bits, sizeof(uint32_t)));
        break;
    default: request_put_tag(to, field->number, LOCKSTEP_WIRE_VARINT); request_put_varint(to, bits);
    }
}

struct slice request_take_field(struct slice message, uint32_t number, struct buffer *ret_rest,
                                struct buffer *ret_taken)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct slice last = NO_BYTES;
    struct lockstep_wire_field field;

    for (const uint8_t *start = wire.at; lockstep_wire_next(&wire, &field) == 1; start = wire.at) {
        kit_append(field.number == number ? ret_taken : ret_rest, slice_of_bytes(start, (size_t)(wire.at - start)));
        if (field.number == number && field.type == LOCKSTEP_WIRE_BYTES)
            last = slice_of_bytes(field.bytes, field.count);
    }
    return last;
}
