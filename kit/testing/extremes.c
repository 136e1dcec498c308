/* SPDX-License-Identifier: Apache-2.0 */
/* extremes.c - see extremes.h.
 *
 * A request is changed in its encoded form, by its descriptor, and then written as JSON again. A change that JSON
 * cannot express is dropped, because a correct state machine that echoes the value would fail the probe `responses`. */
#include "kit/testing/extremes.h"

#include <float.h>
#include <math.h>
#include <stdlib.h>

#include "kit/testing/calls.h"
#include "proto/descriptors.h"

enum { EXTREME_LINE_ONE_IN = 6, EXTREME_ATTEMPTS = 4, EXTREME_DEPTH_MAX = 6 };
enum { MAP_ENTRIES = 8, MANY_ITEMS = 100, LONG_TEXT_BYTES = 300, MAP_KEY = 1, MAP_VALUE = 2 };

#define CHOOSE(random, values) (values)[random_below(random, sizeof(values) / sizeof(values)[0])]

struct extremes {
    struct slice descriptors;
    struct random random;
};

struct extreme_field {
    uint32_t number, type;
    bool is_repeated, is_map;
    struct slice type_name, message; /* of a field that is a message: its full name and its descriptor */
};

/* --- descriptors --- */

static struct extreme_field extremes_read_field(const struct extremes *extremes, struct slice descriptor)
{
    struct extreme_field field = {
        .number = (uint32_t)descriptor_value(descriptor, DESCRIPTOR_FIELD_NUMBER),
        .type = (uint32_t)descriptor_value(descriptor, DESCRIPTOR_FIELD_TYPE),
        .is_repeated = descriptor_value(descriptor, DESCRIPTOR_FIELD_LABEL) == DESCRIPTOR_LABEL_REPEATED,
        .type_name = descriptor_field(descriptor, DESCRIPTOR_FIELD_TYPE_NAME),
    };
    if (field.type != DESCRIPTOR_TYPE_MESSAGE) return field;

    (void)slice_take(&field.type_name, ".");
    field.message = descriptors_find_symbol(extremes->descriptors, field.type_name).element;

    const struct slice options = descriptor_field(field.message, DESCRIPTOR_MESSAGE_OPTIONS);
    field.is_map = descriptor_value(options, DESCRIPTOR_OPTIONS_MAP_ENTRY) != 0;
    return field;
}

/* The field of a message type with this number, or a random one for 0. The result has the number 0 if there is none. */
static struct extreme_field extremes_find_field(struct extremes *extremes, struct slice type, uint32_t number)
{
    struct lockstep_wire fields = lockstep_wire_of(type.data, type.size);
    struct slice chosen = NO_BYTES;
    uint64_t seen = 0;

    for (struct slice field; descriptor_next(&fields, DESCRIPTOR_MESSAGE_FIELD, &field);) {
        if (number != 0 && descriptor_value(field, DESCRIPTOR_FIELD_NUMBER) != number) continue;
        if (random_chance(&extremes->random, 1, ++seen)) chosen = field; /* reservoir sampling */
    }
    return extremes_read_field(extremes, chosen);
}

/* --- the wire format --- */

static void extremes_put_varint(struct buffer *to, uint64_t value)
{
    uint8_t bytes[LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    const uint8_t *end = lockstep_wire_put_varint(bytes, value);
    kit_append(to, slice_of_bytes(bytes, (size_t)(end - bytes)));
}

static void extremes_put_tag(struct buffer *to, uint32_t number, enum lockstep_wire_type type)
{
    extremes_put_varint(to, (uint64_t)number << 3 | type);
}

static void extremes_put_bytes(struct buffer *to, uint32_t number, struct slice bytes)
{
    extremes_put_tag(to, number, LOCKSTEP_WIRE_BYTES);
    extremes_put_varint(to, bytes.size);
    kit_append(to, bytes);
}

/* Write a field that is not a string or a message. `bits` is the value in the field's own encoding. */
static void extremes_put_number(struct buffer *to, const struct extreme_field *field, uint64_t bits)
{
    switch (field->type) {
    case DESCRIPTOR_TYPE_DOUBLE:
    case DESCRIPTOR_TYPE_FIXED64:
    case DESCRIPTOR_TYPE_SFIXED64:
        extremes_put_tag(to, field->number, LOCKSTEP_WIRE_FIXED64);
        kit_append(to, BYTES_OF(bits));
        break;
    case DESCRIPTOR_TYPE_FLOAT:
    case DESCRIPTOR_TYPE_FIXED32:
    case DESCRIPTOR_TYPE_SFIXED32:
        extremes_put_tag(to, field->number, LOCKSTEP_WIRE_FIXED32);
        kit_append(to, slice_of_bytes(&bits, sizeof(uint32_t)));
        break;
    default: extremes_put_tag(to, field->number, LOCKSTEP_WIRE_VARINT); extremes_put_varint(to, bits);
    }
}

/* Copy a message without the field that has this number. Returns the content of its last occurrence.
 * ret_taken  gets the encoded occurrences */
static struct slice extremes_take_field(struct slice message, uint32_t number, struct buffer *ret_rest,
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

/* --- values --- */

static bool extremes_is_text(const struct extreme_field *field)
{
    return field->type == DESCRIPTOR_TYPE_STRING || field->type == DESCRIPTOR_TYPE_BYTES;
}

/* A date and a duration have narrower limits than their fields. Source: timestamp.proto and duration.proto. */
static bool extremes_choose_time(struct random *random, struct slice owner, uint32_t number, uint64_t *ret)
{
    static const int64_t dates[] = {-62135596800, -1, 0, 253402300799, 253402300799};
    static const int64_t durations[] = {-315576000000, -1, 0, 315576000000, 315576000000};
    static const int64_t nanos[] = {0, 999999999};

    const bool is_date = slice_is(owner, "google.protobuf.Timestamp");
    if (!is_date && !slice_is(owner, "google.protobuf.Duration")) return false;

    if (number != 1)
        *ret = (uint64_t)CHOOSE(random, nanos);
    else
        *ret = (uint64_t)(is_date ? CHOOSE(random, dates) : CHOOSE(random, durations));
    return true;
}

/* Returns the bits for extremes_put_number(). The same bits are the limits of signed, unsigned and ZigZag numbers. */
static uint64_t extremes_choose_number(struct random *random, const struct extreme_field *field)
{
    static const int64_t wide[] = {0, -1, INT64_MAX, INT64_MAX, INT64_MIN, -2};
    static const int32_t narrow[] = {0, -1, INT32_MAX, INT32_MAX, INT32_MIN, -2};
    static const double doubles[] = {0, -1, DBL_MAX, INFINITY, NAN};
    static const float floats[] = {0, -1, FLT_MAX / 2, INFINITY, NAN};
    uint64_t bits = 0;

    switch (field->type) {
    case DESCRIPTOR_TYPE_DOUBLE: memcpy(&bits, &CHOOSE(random, doubles), sizeof(double)); return bits;
    case DESCRIPTOR_TYPE_FLOAT: memcpy(&bits, &CHOOSE(random, floats), sizeof(float)); return bits;
    case DESCRIPTOR_TYPE_BOOL: return random_below(random, 2);
    case DESCRIPTOR_TYPE_INT64:
    case DESCRIPTOR_TYPE_UINT64:
    case DESCRIPTOR_TYPE_SINT64:
    case DESCRIPTOR_TYPE_FIXED64:
    case DESCRIPTOR_TYPE_SFIXED64: return (uint64_t)CHOOSE(random, wide);
    default: return (uint64_t)(int64_t)CHOOSE(random, narrow);
    }
}

/* An empty text; or the present one, extended by ASCII or by characters of three bytes, which a careless cut splits. */
static void extremes_put_text(struct random *random, uint32_t number, struct slice present, struct buffer *to)
{
    static const size_t lengths[] = {0, LONG_TEXT_BYTES, LOCKSTEP_STATE_KEY_BYTES_MAX + 1};
    static const char *const fillers[] = {"x", "\xe2\x82\xac"};
    const size_t length = CHOOSE(random, lengths);
    const struct slice filler = slice_of(CHOOSE(random, fillers));

    struct buffer text = {0};
    kit_append(&text, length > 0 ? present : NO_BYTES);
    while (buffer_count(&text) < length) kit_append(&text, filler);

    extremes_put_bytes(to, number, slice_of_buffer(&text));
    buffer_close(&text);
}

/* Write an unremarkable value, which differs for each index. */
static void extremes_put_ordinary(const struct extreme_field *field, unsigned index, struct buffer *to)
{
    const char text[] = {'k', (char)('a' + index)};
    const bool is_small = field->type == DESCRIPTOR_TYPE_BOOL || field->type == DESCRIPTOR_TYPE_ENUM;
    const bool is_real = field->type == DESCRIPTOR_TYPE_DOUBLE || field->type == DESCRIPTOR_TYPE_FLOAT;

    if (extremes_is_text(field))
        extremes_put_bytes(to, field->number, slice_of_bytes(text, sizeof text));
    else if (field->type == DESCRIPTOR_TYPE_MESSAGE)
        extremes_put_bytes(to, field->number, NO_BYTES);
    else if (!is_real)
        extremes_put_number(to, field, is_small ? index % 2 : index + 1);
}

/* Code that depends on the order of a map goes unnoticed with fewer entries. */
static void extremes_fill_map(struct extremes *extremes, const struct extreme_field *map, struct buffer *to)
{
    const struct extreme_field key = extremes_find_field(extremes, map->message, MAP_KEY);
    const struct extreme_field value = extremes_find_field(extremes, map->message, MAP_VALUE);

    for (unsigned i = 0; i < (key.type == DESCRIPTOR_TYPE_BOOL ? 2 : MAP_ENTRIES); i++) {
        struct buffer entry = {0};
        extremes_put_ordinary(&key, i, &entry);
        extremes_put_ordinary(&value, i, &entry);
        extremes_put_bytes(to, map->number, slice_of_buffer(&entry));
        buffer_close(&entry);
    }
}

/* --- messages --- */

/* Append `message` with one field changed. `owner` is the field whose value the message is. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_change(struct extremes *extremes, const struct extreme_field *owner, struct slice message,
                            unsigned depth, struct buffer *to)
{
    struct random *random = &extremes->random;
    const struct extreme_field field = extremes_find_field(extremes, owner->message, 0);
    struct buffer taken = {0}, nested = {0};
    const struct slice present = extremes_take_field(message, field.number, to, &taken);
    const bool is_present = buffer_count(&taken) > 0;
    uint64_t bits;

    if (field.number == 0 || field.type == DESCRIPTOR_TYPE_GROUP || (is_present && random_chance(random, 1, 5))) {
        /* The field is absent. */
    } else if (field.is_map) {
        extremes_fill_map(extremes, &field, to);
    } else if (field.is_repeated && random_chance(random, 1, 2)) {
        if (!is_present) extremes_put_ordinary(&field, 0, &taken);
        for (unsigned left = random_chance(random, 1, 2) ? 2 : MANY_ITEMS; left > 0; left--)
            kit_append(to, slice_of_buffer(&taken));
    } else if (field.type == DESCRIPTOR_TYPE_MESSAGE) {
        if (depth < EXTREME_DEPTH_MAX) extremes_change(extremes, &field, present, depth + 1, &nested);
        extremes_put_bytes(to, field.number, slice_of_buffer(&nested));
    } else if (extremes_is_text(&field)) {
        extremes_put_text(random, field.number, present, to);
    } else {
        if (!extremes_choose_time(random, owner->type_name, field.number, &bits))
            bits = extremes_choose_number(random, &field);
        extremes_put_number(to, &field, bits);
    }

    buffer_close(&taken);
    buffer_close(&nested);
}

/* --- lines --- */

/* Append the JSON of the request with one field changed, and a NUL. Returns false, and appends nothing, if it has no
 * JSON. */
static bool extremes_write_request(struct extremes *extremes, const struct machine_under_test *machine,
                                   const struct service_method *method, struct slice request, struct buffer *to)
{
    struct extreme_field whole = {.type_name = slice_of_bytes(method->request_type.at, method->request_type.count)};
    whole.message = descriptors_find_symbol(extremes->descriptors, whole.type_name).element;

    struct buffer changed = {0}, json = {0};
    kit_append(&changed, NO_BYTES); /* opens the buffer */
    extremes_change(extremes, &whole, request, 0, &changed);

    const struct slice converted = call_request_to_json(machine, method, slice_of_buffer(&changed));
    const bool has_json = converted.data != slice_of_buffer(&changed).data;
    kit_append(&json, converted);
    kit_append(&json, (struct slice){"", 1});

    /* The library writes some values that it cannot read. */
    char why[WHY_BYTES];
    const bool is_valid =
        has_json && call_request_from_json(machine, method, slice_of_buffer(&json).data, &changed, why);
    if (is_valid) kit_append(to, slice_of_buffer(&json));

    buffer_close(&changed);
    buffer_close(&json);
    return is_valid;
}

/* Change the line if it is `[@CLIENT] METHOD {JSON}`. */
static void extremes_change_line(struct extremes *extremes, const struct machine_under_test *machine,
                                 struct script_line *line)
{
    char why[WHY_BYTES];
    const char *json = line->text;
    if (json[0] == '@') json += strcspn(json, " ");
    json += strspn(json, " ");

    const struct service_method *method = call_line_take_method(machine, &json, why);
    if (method == NULL || json[0] != '{') return;

    struct buffer request = {0}, text = {0};
    kit_append(&text, slice_between(line->text, json));

    bool is_changed = false;
    const bool is_valid = call_request_from_json(machine, method, json, &request, why);
    for (unsigned attempt = 0; is_valid && !is_changed && attempt < EXTREME_ATTEMPTS; attempt++)
        is_changed = extremes_write_request(extremes, machine, method, slice_of_buffer(&request), &text);
    buffer_close(&request);

    if (is_changed) {
        line->ordinary_text = line->text;
        line->text = (char *)text.memory;
    } else {
        buffer_close(&text);
    }
}

void script_add_extremes(struct buffer *script, const struct machine_under_test *machine)
{
    if (machine->service == NULL) return;

    const struct lockstep_bytes descriptors = machine->service->descriptors;
    struct extremes extremes = {.descriptors = slice_of_bytes(descriptors.at, descriptors.count)};

    for (size_t i = 0; i < SCRIPT_COUNT(*script); i++) {
        struct script_line *line = &SCRIPT_LINES(*script)[i];

        /* The probes draw from the seed itself, and their choices must not go together with these. */
        random_seed(&extremes.random, ~line->seed);
        if (random_chance(&extremes.random, 1, EXTREME_LINE_ONE_IN)) extremes_change_line(&extremes, machine, line);
    }
}
