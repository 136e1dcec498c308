/* SPDX-License-Identifier: Apache-2.0 */
/* filler.c - see filler.h. */
#include "kit/testing/filler.h"

#include "kit/harness/message.h"

/* Code that depends on the order of a map goes unnoticed with fewer entries. */
enum { FILLER_MAP_ENTRIES = 8, FILLER_LIST_ITEMS = 2 };

/* How often a type may be nested in itself. A required field gets more levels, so that the others can end properly. */
enum { FILLER_LEVELS = 2, FILLER_REQUIRED_LEVELS = 4 };

/* A message that is being filled, and those around it. */
struct filled_message {
    const struct request_field *owner;
    unsigned index; /* in its list or map. Scalars depend on it, so that keys differ */
    const struct filled_message *outer;
};

static void filler_fill(struct filler *filler, const struct filled_message *filled, struct slice message,
                        struct buffer *to);

/* --- scalars --- */

/* A random one of the descriptor's children in this field; empty if there is none. */
static struct slice filler_choose_child(struct filler *filler, struct slice descriptor, uint32_t number)
{
    struct lockstep_wire children = lockstep_wire_of(descriptor.data, descriptor.size);
    struct slice chosen = NO_BYTES;
    uint64_t seen = 0;

    for (struct slice child; descriptor_next(&children, number, &child);)
        if (random_chance(filler->random, 1, ++seen)) chosen = child; /* reservoir sampling */
    return chosen;
}

/* Returns the bits for request_put_number(). Fractions make a sum depend on its order. */
static uint64_t filler_choose_number(struct filler *filler, const struct request_field *field, unsigned index)
{
    const double fraction = (index + 1) / 10.0;
    const float short_fraction = (float)fraction;
    uint64_t bits = 0;

    switch (field->type) {
    case DESCRIPTOR_TYPE_DOUBLE: memcpy(&bits, &fraction, sizeof fraction); return bits;
    case DESCRIPTOR_TYPE_FLOAT: memcpy(&bits, &short_fraction, sizeof short_fraction); return bits;
    case DESCRIPTOR_TYPE_BOOL: return index % 2 == 0;
    case DESCRIPTOR_TYPE_ENUM:
        return descriptor_value(filler_choose_child(filler, field->descriptor, DESCRIPTOR_ENUM_VALUE),
                                DESCRIPTOR_VALUE_NUMBER);
    default: return index + 1;
    }
}

/* --- Any --- */

/* Append the full name of a random message type of the author's files, or of struct.proto. */
static void filler_choose_type(struct filler *filler, struct buffer *to)
{
    struct lockstep_wire files = lockstep_wire_of(filler->descriptors.data, filler->descriptors.size);
    struct slice package = NO_BYTES, chosen = NO_BYTES;
    uint64_t seen = 0;

    for (struct slice file; descriptor_next(&files, DESCRIPTOR_SET_FILE, &file);) {
        struct slice name = descriptor_field(file, DESCRIPTOR_NAME);
        if (slice_take(&name, "google/protobuf/") && !slice_is(name, "struct.proto")) continue;

        struct lockstep_wire types = lockstep_wire_of(file.data, file.size);
        for (struct slice type; descriptor_next(&types, DESCRIPTOR_FILE_MESSAGE, &type);) {
            if (!random_chance(filler->random, 1, ++seen)) continue;
            package = descriptor_field(file, DESCRIPTOR_FILE_PACKAGE);
            chosen = type;
        }
    }

    kit_append(to, package);
    for (bool is_first = package.size == 0;; is_first = false) {
        if (!is_first) kit_append(to, slice_of("."));
        kit_append(to, descriptor_field(chosen, DESCRIPTOR_NAME));

        chosen = filler_choose_child(filler, chosen, DESCRIPTOR_MESSAGE_NESTED);
        if (chosen.size == 0 || request_descriptor_is_map_entry(chosen) || random_chance(filler->random, 1, 2)) return;
    }
}

/* NOLINTNEXTLINE(misc-no-recursion): filler_has_space() limits the depth */
static void filler_fill_any(struct filler *filler, const struct filled_message *any, struct buffer *to)
{
    static const char prefix[] = "type.googleapis.com/";
    struct buffer url = {0}, value = {0};
    kit_append(&url, slice_of(prefix));
    filler_choose_type(filler, &url);

    struct slice name = slice_of_buffer(&url);
    (void)slice_take(&name, prefix);
    const struct request_field packed = request_field_of_type(filler->descriptors, name);
    filler_fill(filler, &(struct filled_message){&packed, any->index, any}, NO_BYTES, &value);

    request_put_bytes(to, ANY_TYPE_URL, slice_of_buffer(&url));
    request_put_bytes(to, ANY_VALUE, slice_of_buffer(&value));
    buffer_close(&url);
    buffer_close(&value);
}

/* --- fields --- */

static bool filler_has_space(const struct filler *filler, const struct filled_message *outer,
                             const struct request_field *field)
{
    if (field->type == DESCRIPTOR_TYPE_GROUP) return false; /* it has no JSON */

    unsigned levels = 0;
    for (; outer != nullptr; outer = outer->outer) levels += slice_equals(outer->owner->type_name, field->type_name);

    if (field->is_required) return levels < FILLER_REQUIRED_LEVELS;
    return levels < FILLER_LEVELS && filler->values_left > 0;
}

/* NOLINTNEXTLINE(misc-no-recursion): filler_has_space() limits the depth */
static void filler_put_occurrence(struct filler *filler, const struct filled_message *outer,
                                  const struct request_field *field, unsigned index, struct buffer *to)
{
    if (filler->values_left > 0) filler->values_left--;

    if (request_field_is_text(field)) {
        const char text[] = {'k', (char)('a' + index)};
        request_put_bytes(to, field->number, slice_of_bytes(text, sizeof text));
        return;
    }
    if (field->type != DESCRIPTOR_TYPE_MESSAGE) {
        request_put_number(to, field, filler_choose_number(filler, field, index));
        return;
    }

    const struct filled_message filled = {field, index, outer};
    struct buffer nested = {0};
    if (slice_is(field->type_name, ANY_TYPE_NAME))
        filler_fill_any(filler, &filled, &nested);
    else
        filler_fill(filler, &filled, NO_BYTES, &nested);

    request_put_bytes(to, field->number, slice_of_buffer(&nested));
    buffer_close(&nested);
}

static unsigned filler_count_occurrences(const struct request_field *field)
{
    if (!field->is_map) return FILLER_LIST_ITEMS;

    const struct slice key = descriptor_field(field->descriptor, DESCRIPTOR_MESSAGE_FIELD);
    return descriptor_value(key, DESCRIPTOR_FIELD_TYPE) == DESCRIPTOR_TYPE_BOOL ? 2 : FILLER_MAP_ENTRIES;
}

/* NOLINTNEXTLINE(misc-no-recursion): filler_has_space() limits the depth */
static void filler_put_value(struct filler *filler, const struct filled_message *outer,
                             const struct request_field *field, struct buffer *to)
{
    if (!field->is_repeated) {
        filler_put_occurrence(filler, outer, field, outer != nullptr ? outer->index : 0, to);
        return;
    }

    for (unsigned i = 0; i < filler_count_occurrences(field); i++) filler_put_occurrence(filler, outer, field, i, to);
}

void filler_put_field(struct filler *filler, const struct request_field *field, struct buffer *to)
{
    filler_put_value(filler, nullptr, field, to);
}

void filler_put_item(struct filler *filler, const struct request_field *field, struct buffer *to)
{
    filler_put_occurrence(filler, nullptr, field, 0, to);
}

/* --- messages --- */

/* Whether the message has the field, or another member of its oneof. */
static bool filler_is_taken(struct slice message, const struct buffer *fields, const struct request_field *field)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    for (struct lockstep_wire_field present; lockstep_wire_next(&wire, &present) == 1;) {
        if (present.number == field->number) return true;

        for (size_t i = 0; field->oneof != 0 && i < REQUEST_FIELD_COUNT(*fields); i++) {
            const struct request_field *other = &REQUEST_FIELDS(*fields)[i];
            if (other->number == present.number && request_fields_are_rivals(other, field)) return true;
        }
    }
    return false;
}

/* The field with this number if it is a message of the author's. A well-known type counts as a single value. */
static const struct request_field *filler_find_nested(const struct buffer *fields, uint32_t number)
{
    for (size_t i = 0; i < REQUEST_FIELD_COUNT(*fields); i++) {
        const struct request_field *field = &REQUEST_FIELDS(*fields)[i];
        struct slice name = field->type_name;
        if (field->number == number && field->type == DESCRIPTOR_TYPE_MESSAGE)
            return slice_take(&name, "google.protobuf.") ? nullptr : field;
    }
    return nullptr;
}

/* Copy the message's present fields, and fill those that are messages. */
/* NOLINTNEXTLINE(misc-no-recursion): the message was parsed from JSON, which has a limited depth */
static void filler_fill_present(struct filler *filler, const struct filled_message *filled, const struct buffer *fields,
                                struct slice message, struct buffer *to)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field present;

    for (const uint8_t *start = wire.at; lockstep_wire_next(&wire, &present) == 1; start = wire.at) {
        const struct request_field *field = filler_find_nested(fields, present.number);
        if (field == nullptr || present.type != LOCKSTEP_WIRE_BYTES) {
            kit_append(to, slice_of_bytes(start, (size_t)(wire.at - start)));
            continue;
        }

        struct buffer nested = {0};
        filler_fill(filler, &(struct filled_message){field, 0, filled}, slice_of_bytes(present.bytes, present.count),
                    &nested);
        request_put_bytes(to, field->number, slice_of_buffer(&nested));
        buffer_close(&nested);
    }
}

/* `to` must be empty. */
/* NOLINTNEXTLINE(misc-no-recursion): filler_has_space() limits the depth */
static void filler_fill(struct filler *filler, const struct filled_message *filled, struct slice message,
                        struct buffer *to)
{
    struct buffer fields = {0};
    request_fields_list(filler->descriptors, filled->owner, &fields);
    filler_fill_present(filler, filled, &fields, message, to);

    /* A random order gives each member of a oneof its turn, and each field a chance before the values run out. */
    struct request_field *unvisited = REQUEST_FIELDS(fields);
    for (size_t left = REQUEST_FIELD_COUNT(fields); left > 0; left--) {
        /* Inside an Any, the JSON printer needs the key of a map's entry first. */
        const size_t chosen = filled->owner->is_map ? 0 : random_below(filler->random, left);
        const struct request_field field = unvisited[chosen];
        unvisited[chosen] = unvisited[left - 1];
        unvisited[left - 1] = field;

        if (filler_has_space(filler, filled, &field) && !filler_is_taken(slice_of_buffer(to), &fields, &field))
            filler_put_value(filler, filled, &field, to);
    }
    buffer_close(&fields);
}

void filler_fill_message(struct filler *filler, const struct request_field *owner, struct slice message,
                         struct buffer *to)
{
    struct buffer filled = {0};
    filler_fill(filler, &(struct filled_message){.owner = owner}, message, &filled);
    kit_append(to, slice_of_buffer(&filled));
    buffer_close(&filled);
}
