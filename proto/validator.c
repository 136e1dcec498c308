/* SPDX-License-Identifier: Apache-2.0 */
/* validator.c - checks the encoding of a protobuf message against its descriptors.
 *
 * The wire format does not say whether a length-delimited field holds a string, a nested message or packed numbers.
 * The first half of this file extracts that from the descriptors, once. The second half walks a message with the
 * result.
 *
 * A type is identified by the hash of its full name. The fields of all types are in one array, sorted by type and
 * number, so the fields of one type are a range of that array. */
#include "proto/validator.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "proto/descriptors.h"

enum { WIRE_GROUP_BEGIN = 3, WIRE_GROUP_END = 4 };

/* The format of a field's bytes. CONTENT_ANY needs no check; the last three are packed repeated fields. */
enum content {
    CONTENT_ANY,
    CONTENT_TEXT,
    CONTENT_MESSAGE,
    CONTENT_GROUP,
    CONTENT_VARINTS,
    CONTENT_FIXED32S,
    CONTENT_FIXED64S
};

struct validator_field {
    uint64_t owner; /* the type that has the field */
    uint32_t number;
    enum content content;
    bool is_singular;
    struct slice name;
    uint64_t type;          /* of a message or a group */
    struct validator inner; /* the fields of that type */
};

/* --- preparing --- */

/* The hash of a scope's name, followed by a dot and this name. The outermost scope is 0. Source: FNV-1a. */
static uint64_t validator_hash(uint64_t scope, struct slice name)
{
    const uint64_t prime = 0x100000001b3;
    if (name.size == 0) return scope; /* a file without a package */

    uint64_t hash = (scope ^ '.') * prime;
    for (size_t i = 0; i < name.size; i++) hash = (hash ^ (uint8_t)name.data[i]) * prime;
    return hash;
}

static enum content validator_content_of(struct slice field, bool is_proto3)
{
    const bool may_be_packed = descriptor_value(field, DESCRIPTOR_FIELD_LABEL) == DESCRIPTOR_LABEL_REPEATED;
    switch (descriptor_value(field, DESCRIPTOR_FIELD_TYPE)) {
    case DESCRIPTOR_TYPE_BYTES: return CONTENT_ANY;
    case DESCRIPTOR_TYPE_STRING: return is_proto3 ? CONTENT_TEXT : CONTENT_ANY;
    case DESCRIPTOR_TYPE_MESSAGE: return CONTENT_MESSAGE;
    case DESCRIPTOR_TYPE_GROUP: return CONTENT_GROUP;
    case DESCRIPTOR_TYPE_FLOAT:
    case DESCRIPTOR_TYPE_FIXED32:
    case DESCRIPTOR_TYPE_SFIXED32: return may_be_packed ? CONTENT_FIXED32S : CONTENT_ANY;
    case DESCRIPTOR_TYPE_DOUBLE:
    case DESCRIPTOR_TYPE_FIXED64:
    case DESCRIPTOR_TYPE_SFIXED64: return may_be_packed ? CONTENT_FIXED64S : CONTENT_ANY;
    default: return may_be_packed ? CONTENT_VARINTS : CONTENT_ANY;
    }
}

struct validator_maker {
    struct validator_field *fields; /* NULL: only count */
    size_t count;
    bool is_proto3;
};

static void validator_add_field(struct validator_maker *maker, uint64_t owner, struct slice field)
{
    const enum content content = validator_content_of(field, maker->is_proto3);
    const uint32_t number = (uint32_t)descriptor_value(field, DESCRIPTOR_FIELD_NUMBER);
    const bool is_singular = descriptor_value(field, DESCRIPTOR_FIELD_LABEL) != DESCRIPTOR_LABEL_REPEATED;
    struct slice type = descriptor_field(field, DESCRIPTOR_FIELD_TYPE_NAME);
    if (content == CONTENT_ANY || number == 0) return; /* nothing to check, so treat the field as unknown */

    (void)slice_split(&type, '.'); /* the name begins with a dot */
    if (maker->fields != NULL)
        maker->fields[maker->count] = (struct validator_field){.owner = owner,
                                                               .number = number,
                                                               .content = content,
                                                               .is_singular = is_singular,
                                                               .name = descriptor_field(field, DESCRIPTOR_NAME),
                                                               .type = validator_hash(0, type)};
    maker->count++;
}

/* Add the types that a file or a type declares. */
static void validator_add_types(struct validator_maker *maker, struct slice parent, uint64_t scope, unsigned depth)
{
    const uint32_t number = depth == 0 ? DESCRIPTOR_FILE_MESSAGE : DESCRIPTOR_MESSAGE_NESTED;
    struct lockstep_wire types = lockstep_wire_of(parent.data, parent.size);
    for (struct slice type, field; depth < VALIDATOR_NESTING_MAX && descriptor_next(&types, number, &type);) {
        const uint64_t owner = validator_hash(scope, descriptor_field(type, DESCRIPTOR_NAME));
        struct lockstep_wire fields = lockstep_wire_of(type.data, type.size);
        while (descriptor_next(&fields, DESCRIPTOR_MESSAGE_FIELD, &field)) validator_add_field(maker, owner, field);
        validator_add_types(maker, type, owner, depth + 1);
    }
}

/* Collect the fields of all files in `to`, and return their number. If `to` is NULL, they are only counted. */
static size_t validator_add_files(struct slice set, struct validator_field *to)
{
    struct validator_maker maker = {.fields = to};
    struct lockstep_wire files = lockstep_wire_of(set.data, set.size);
    for (struct slice file; descriptor_next(&files, DESCRIPTOR_SET_FILE, &file);) {
        maker.is_proto3 = slice_is(descriptor_field(file, DESCRIPTOR_FILE_SYNTAX), "proto3");
        validator_add_types(&maker, file, validator_hash(0, descriptor_field(file, DESCRIPTOR_FILE_PACKAGE)), 0);
    }
    return maker.count;
}

static int validator_compare(const void *one, const void *other)
{
    const struct validator_field *a = one, *b = other;
    if (a->owner != b->owner) return a->owner < b->owner ? -1 : 1;
    return (a->number > b->number) - (a->number < b->number);
}

/* The number of fields that are sorted before this owner and number. */
static size_t validator_rank(struct validator sorted, uint64_t owner, uint64_t number)
{
    size_t low = 0, high = sorted.count;
    while (low < high) {
        const size_t middle = (low + high) / 2;
        const struct validator_field *field = &sorted.fields[middle];
        if (field->owner < owner || (field->owner == owner && field->number < number))
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static struct validator validator_range(struct validator whole, uint64_t owner)
{
    const size_t first = validator_rank(whole, owner, 0);
    return (struct validator){whole.fields + first, validator_rank(whole, owner, UINT64_MAX) - first};
}

size_t validator_bytes(struct slice set)
{
    return validator_add_files(set, NULL) * sizeof(struct validator_field);
}

struct validator validator_make(struct slice set, void *memory)
{
    struct validator_field *fields = memory;
    const struct validator whole = {fields, validator_add_files(set, fields)};
    qsort(fields, whole.count, sizeof *fields, validator_compare);

    /* Resolve nested types once, so that a check needs no lookup by name. */
    for (size_t i = 0; i < whole.count; i++) fields[i].inner = validator_range(whole, fields[i].type);
    return whole;
}

struct validator validator_of_type(struct validator whole, struct slice name)
{
    return validator_range(whole, validator_hash(0, name));
}

/* --- checking. These functions return the text of a mistake, or NULL. --- */

#define BROKEN "is not in protobuf's wire format"

/* Find a field by number. An unknown number gives a placeholder that accepts any content, never NULL. */
static const struct validator_field *validator_find(struct validator type, uint64_t number)
{
    static const struct validator_field unknown = {.content = CONTENT_ANY};
    const size_t rank = type.count > 0 ? validator_rank(type, type.fields->owner, number) : 0;
    return rank < type.count && type.fields[rank].number == number ? &type.fields[rank] : &unknown;
}

static const char *validator_check_fields(struct validator type, struct lockstep_wire *wire, uint64_t group,
                                          unsigned depth, struct slice *ret_name);

static const char *validator_check_content(const struct validator_field *field, struct lockstep_wire content,
                                           unsigned depth, struct slice *ret_name)
{
    const size_t count = (size_t)(content.end - content.at);
    uint64_t ignored;
    switch (field->content) {
    case CONTENT_TEXT: return text_is_utf8(content.at, count) ? NULL : "is not UTF-8";
    case CONTENT_MESSAGE: return validator_check_fields(field->inner, &content, 0, depth + 1, ret_name);
    case CONTENT_FIXED32S: return count % 4 == 0 ? NULL : BROKEN;
    case CONTENT_FIXED64S: return count % 8 == 0 ? NULL : BROKEN;
    case CONTENT_VARINTS:
        while (content.at != content.end)
            if (!lockstep_wire_take_varint(&content, &ignored)) return BROKEN;
        return NULL;
    default: return NULL;
    }
}

/* Read a tag or a length. The protobuf library allows only five bytes for these, so a longer varint must be rejected
 * here too. */
static bool validator_take_short(struct lockstep_wire *wire, uint64_t *ret)
{
    const uint8_t *begin = wire->at;
    return lockstep_wire_take_varint(wire, ret) && wire->at - begin <= 5 && *ret <= UINT32_MAX;
}

/* The singular message fields that a message has had so far, with a bit for each field of its type. */
struct validator_seen {
    bool is_cleared; /* most messages have no such field, and never touch the bits */
    uint8_t bits[VALIDATOR_FIELDS_MAX / 8];
};

/* Note a field, and return whether it is a message that has occurred before. Protobuf merges the two, but protobuf-c
 * drops the numbers of the first, and a handler that uses lockstep/wire.h sees only one. */
static bool validator_is_split(struct validator type, const struct validator_field *field, struct validator_seen *seen)
{
    if (field->content != CONTENT_MESSAGE || !field->is_singular) return false;

    const size_t rank = (size_t)(field - type.fields);
    if (rank >= VALIDATOR_FIELDS_MAX) return false;
    if (!seen->is_cleared) memset(seen->bits, 0, MIN(type.count / 8 + 1, sizeof seen->bits));
    seen->is_cleared = true;

    const uint8_t bit = (uint8_t)(1 << rank % 8);
    const bool was_seen = (seen->bits[rank / 8] & bit) != 0;
    seen->bits[rank / 8] |= bit;
    return was_seen;
}

/* Check the fields of a message if `group` is 0, and otherwise those of the proto2 group with that field number, up
 * to the end tag. On an error, *ret_name, which must start empty, names the field. */
static const char *validator_check_fields(struct validator type, struct lockstep_wire *wire, uint64_t group,
                                          unsigned depth, struct slice *ret_name)
{
    if (depth > VALIDATOR_NESTING_MAX) return "is nested more than 100 levels deep";

    struct validator_seen seen;
    seen.is_cleared = false;

    while (wire->at != wire->end) {
        const struct validator_field *field;
        const char *mistake;
        struct lockstep_wire after_tag = *wire;
        struct lockstep_wire_field value;
        uint64_t tag, length;

        /* Read the tag separately, because lockstep_wire_next() accepts longer varints than protobuf does. */
        if (!validator_take_short(&after_tag, &tag) || tag >> 3 == 0) return BROKEN;

        if (lockstep_wire_next(wire, &value) == 1) {
            if (value.type != LOCKSTEP_WIRE_BYTES) continue;
            if (!validator_take_short(&after_tag, &length)) return BROKEN;
            field = validator_find(type, value.number);
            mistake = validator_check_content(field, lockstep_wire_of(value.bytes, value.count), depth, ret_name);
            if (mistake == NULL && validator_is_split(type, field, &seen))
                mistake = "occurs twice, but is not repeated";
        } else { /* lockstep/wire.h knows no groups */
            *wire = after_tag;
            if ((tag & 7) != WIRE_GROUP_BEGIN) return tag == (group << 3 | WIRE_GROUP_END) ? NULL : BROKEN;
            field = validator_find(type, tag >> 3);
            mistake = validator_check_fields(field->content == CONTENT_GROUP ? field->inner : (struct validator){0},
                                             wire, tag >> 3, depth + 1, ret_name);
        }

        /* On the way out of the recursion, the innermost field supplies the name. */
        if (mistake == NULL) continue;
        if (ret_name->size == 0) *ret_name = field->name;
        return mistake;
    }

    /* The input must not end inside a group. */
    return group == 0 ? NULL : BROKEN;
}

bool validator_accepts(struct validator type, struct slice message, struct validator_mistake *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    ret->field = slice_of("");
    ret->text = validator_check_fields(type, &wire, 0, 0, &ret->field);
    return ret->text == NULL;
}
