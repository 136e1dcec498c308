/* SPDX-License-Identifier: Apache-2.0 */
/* pb.c - a table-driven protobuf codec that never allocates.
 *
 * Each message type has a C struct and a generated table of its fields. Decoded strings and lists point into the
 * input. No message type is recursive, so the tables bound the depth of recursion.
 *
 * Three generic functions read, measure and write any message by interpreting the table. For frequent messages,
 * PB_SPECIALIZE makes the compiler inline them with the constant table and unroll their loops, which yields the
 * equivalent of hand-written code. */
#include "proto/api/pb.h"

#include <assert.h>

static_assert(sizeof(enum pb_kind) == sizeof(uint32_t), "an enum is read and written as a uint32_t");

static enum lockstep_wire_type pb_wire_type(const struct pb_field *field)
{
    if (field->kind < PB_FIXED64) return LOCKSTEP_WIRE_VARINT;
    return field->kind == PB_FIXED64 ? LOCKSTEP_WIRE_FIXED64 : LOCKSTEP_WIRE_BYTES;
}

uint64_t pb_number(const struct pb_field *field, const void *message)
{
    const void *member = (const char *)message + field->offset;
    if (field->kind == PB_BOOL) return *(const bool *)member;
    if (field->kind == PB_INT32) return (uint64_t)(*(const int32_t *)member); /* protobuf extends the sign */
    return field->kind == PB_UINT32 || field->kind == PB_ENUM ? *(const uint32_t *)member : *(const uint64_t *)member;
}

bool pb_set_number(const struct pb_field *field, void *message, uint64_t value)
{
    void *member = (char *)message + field->offset;

    if (field->kind == PB_BOOL) {
        *(bool *)member = value != 0;
    } else if (field->kind == PB_INT32 || field->kind == PB_UINT32 || field->kind == PB_ENUM) {
        /* A negative int32 is sign-extended to 64 bits on the wire, so truncation is expected. */
        *(uint32_t *)member = (uint32_t)value;
        return (uint32_t)value == value || field->kind == PB_INT32;
    } else {
        *(uint64_t *)member = value;
    }
    return true;
}

const char *pb_enum_name(const struct pb_enum *values, uint32_t value)
{
    return value < values->count && values->names[value] != NULL ? values->names[value] : "unknown";
}

/* --- reading --- */

#define FOR_EACH_FIELD(field, type)                                                                                    \
    _Pragma("GCC unroll 8") for (const struct pb_field *field = (type)->fields;                                        \
                                 field < (type)->fields + (type)->field_count; field++)

/* Store one field. `from_here` is the rest of the message, starting at this field. */
static bool pb_read_field(const struct pb_field *field, const struct lockstep_wire_field *found,
                          struct lockstep_wire from_here, void *ret)
{
    const struct slice content = {(const char *)found->bytes, found->count};
    void *member = (char *)ret + field->offset;
    struct pb_list *list = member;
    union pb_any item;

    if (found->type != pb_wire_type(field)) return false;
    if (field->kind <= PB_FIXED64) return pb_set_number(field, ret, found->value);

    /* A list only remembers where the first item starts. Each item is still validated now, so that pb_next() cannot
     * fail. */
    if (field->is_repeated && list->count++ == 0) *list = (struct pb_list){1, NULL, from_here, field->number};
    if (field->kind == PB_MESSAGE) return pb_read_as(field->message, content, field->is_repeated ? &item : member);
    if (!field->is_repeated) *(struct slice *)member = content;
    return true;
}

/* Decode a message, skipping unknown fields. Unlike standard protobuf, a singular field that occurs twice is an
 * error. */
static bool read_pb_any(const struct pb_type *type, struct slice bytes, void *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes.data, bytes.size), before = wire;
    struct lockstep_wire_field found;
    uint32_t seen = 0; /* one bit per singular field */
    int rc;
    memcpy(ret, type->empty, type->bytes);

    while ((rc = lockstep_wire_next(&wire, &found)) == 1) {
        FOR_EACH_FIELD(field, type)
        {
            if (field->number != found.number) continue;
            const uint32_t bit = field->is_repeated ? 0 : 1u << (field - type->fields);
            if ((seen & bit) != 0 || !pb_read_field(field, &found, before, ret)) return false;
            seen |= bit;
        }
        before = wire;
    }
    return rc == 0;
}

bool pb_read_as(const struct pb_type *type, struct slice bytes, void *ret)
{
    return type->read(type, bytes, ret);
}

bool pb_next_as(const struct pb_type *type, struct pb_list *list, void *ret)
{
    for (struct lockstep_wire_field found; lockstep_wire_next(&list->rest, &found) == 1;) {
        if (found.number != list->number) continue;
        if (found.type != LOCKSTEP_WIRE_BYTES) return false;

        const struct slice content = {(const char *)found.bytes, found.count};
        list->count--;
        if (type != NULL) return pb_read_as(type, content, ret);
        *(struct slice *)ret = content;
        return true;
    }
    return false;
}

/* --- writing. With counts = true these functions write nothing. They return `at` plus the number of bytes. --- */

static size_t pb_put_slice(bool counts, uint8_t *to, size_t at, uint32_t number, struct slice word)
{
    /* Field numbers above 15 need a second tag byte. */
    if (counts) return at + (number > 15) + lockstep_wire_head_bytes(word.size) + word.size;

    uint8_t *content = lockstep_wire_put_head(to + at, number, word.size);
    if (word.size > 0) memcpy(content, word.data, word.size);
    return (size_t)(content - to) + word.size;
}

static size_t pb_put_nested(bool counts, uint8_t *to, size_t at, const struct pb_field *field, const void *message)
{
    /* A nested message is preceded by its length, so measure first. An empty item of a list must still be written. */
    const struct pb_type *type = field->message;
    const size_t count = type->count(type, message);
    if (count == 0 && !field->is_repeated) return at;

    if (counts) return pb_put_slice(true, to, at, field->number, (struct slice){NULL, count});
    return (size_t)(type->put(type, lockstep_wire_put_head(to + at, field->number, count), message) - to);
}

static size_t pb_put_list(bool counts, uint8_t *to, size_t at, const struct pb_field *field, struct pb_list list)
{
    for (size_t i = 0; list.items != NULL && i < list.count; i++)
        at = field->kind == PB_MESSAGE
                 ? pb_put_nested(counts, to, at, field, (const char *)list.items + i * field->message->bytes)
                 : pb_put_slice(counts, to, at, field->number, ((const struct slice *)list.items)[i]);

    /* A decoded list has no array, so copy the encoded items. */
    for (struct slice item; list.items == NULL && pb_next_as(NULL, &list, &item);)
        at = pb_put_slice(counts, to, at, field->number, item);
    return at;
}

static size_t pb_put_number(bool counts, uint8_t *to, size_t at, const struct pb_field *field, uint64_t value)
{
    const bool is_fixed = field->kind == PB_FIXED64;
    if (value == 0) return at; /* proto3 omits default values */
    if (counts)
        return at + (field->number > 15) +
               (is_fixed ? lockstep_wire_fixed64_bytes(value) : lockstep_wire_uint_bytes(value));

    const uint8_t *end = is_fixed ? lockstep_wire_put_fixed64(to + at, field->number, value)
                                  : lockstep_wire_put_uint(to + at, field->number, value);
    return (size_t)(end - to);
}

static size_t pb_put_fields(bool counts, uint8_t *to, const struct pb_type *type, const void *message)
{
    size_t at = 0;
    FOR_EACH_FIELD(field, type)
    {
        const void *member = (const char *)message + field->offset;
        const struct slice *word = member;
        if (field->kind <= PB_FIXED64)
            at = pb_put_number(counts, to, at, field, pb_number(field, message));
        else if (field->is_repeated)
            at = pb_put_list(counts, to, at, field, *(const struct pb_list *)member);
        else if (field->kind == PB_MESSAGE)
            at = pb_put_nested(counts, to, at, field, member);
        else if (word->size > 0 || (field->is_optional && word->data != NULL))
            at = pb_put_slice(counts, to, at, field->number, *word);
    }
    return at;
}

static size_t count_pb_any(const struct pb_type *type, const void *message)
{
    return pb_put_fields(true, NULL, type, message);
}

static uint8_t *put_pb_any(const struct pb_type *type, uint8_t *to, const void *message)
{
    return to + pb_put_fields(false, to, type, message);
}

size_t pb_bytes_as(const struct pb_type *type, const void *message)
{
    return type->count(type, message);
}

char *pb_write_as(const struct pb_type *type, void *to, const void *message)
{
    return (char *)type->put(type, to, message);
}

bool pb_append_as(const struct pb_type *type, struct buffer *to, const void *message)
{
    const size_t bytes = pb_bytes_as(type, message);
    if (bytes == 0) return true;

    uint8_t *place = buffer_claim(to, bytes);
    if (place == NULL) {
        to->incomplete = true;
        return false;
    }

    buffer_commit(to, (size_t)(type->put(type, place, message) - place));
    return true;
}

/* --- the tables --- */

#define PB_SPECIALIZE(name)                                                                                            \
    __attribute__((flatten)) static bool read_##name(const struct pb_type *type, struct slice bytes, void *ret)        \
    {                                                                                                                  \
        return (void)type, read_pb_any(&name, bytes, ret);                                                             \
    }                                                                                                                  \
    __attribute__((flatten)) static size_t count_##name(const struct pb_type *type, const void *message)               \
    {                                                                                                                  \
        return (void)type, count_pb_any(&name, message);                                                               \
    }                                                                                                                  \
    __attribute__((flatten)) static uint8_t *put_##name(const struct pb_type *type, uint8_t *to, const void *message)  \
    {                                                                                                                  \
        return (void)type, put_pb_any(&name, to, message);                                                             \
    }
#define PB_FUNCTIONS(name) read_##name, count_##name, put_##name

#include "proto/api/pb_tables.h"
