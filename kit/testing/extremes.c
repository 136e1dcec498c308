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
#include "kit/testing/filler.h"

enum { EXTREME_LINE_ONE_IN = 6, FILLED_LINE_ONE_IN = 20, EXTREME_ATTEMPTS = 4, EXTREME_DEPTH_MAX = 16 };
enum { MANY_ITEMS = 100, LONG_TEXT_BYTES = 300 };
enum { FILLED_VALUES_MAX = 200, REPEATED_VALUES_MAX = 10 }; /* the second is for an item that is then copied */

#define CHOOSE(random, values) (values)[random_below(random, sizeof(values) / sizeof(values)[0])]

struct extremes {
    struct slice descriptors;
    struct random random;
    bool fills; /* the current line gets all its absent fields, instead of one extreme value */
};

/* --- values --- */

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

/* Returns the bits for request_put_number(). The same bits are the limits of signed, unsigned and ZigZag numbers. */
static uint64_t extremes_choose_number(struct random *random, const struct request_field *field)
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

    request_put_bytes(to, number, slice_of_buffer(&text));
    buffer_close(&text);
}

/* --- messages --- */

static void extremes_change(struct extremes *extremes, const struct request_field *owner, struct slice message,
                            unsigned depth, struct buffer *to);

static struct filler extremes_filler(struct extremes *extremes, unsigned values)
{
    return (struct filler){.descriptors = extremes->descriptors, .random = &extremes->random, .values_left = values};
}

/* The content of the first field of an encoded message that has this number. */
static struct slice extremes_content(const struct buffer *message, uint32_t number)
{
    return descriptor_field(slice_of_buffer(message), number);
}

/* Choose a random field of the owner's type, and append `message` without the other members of that field's oneof. The
 * result has the number 0 if the type has no fields. */
static struct request_field extremes_choose_field(struct extremes *extremes, const struct request_field *owner,
                                                  struct slice message, struct buffer *to)
{
    struct buffer fields = {0};
    struct request_field chosen = {0};
    request_fields_list(extremes->descriptors, owner, &fields);
    for (size_t i = 0; i < REQUEST_FIELD_COUNT(fields); i++)
        if (random_chance(&extremes->random, 1, i + 1)) chosen = REQUEST_FIELDS(fields)[i]; /* reservoir sampling */

    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field present;
    for (const uint8_t *start = wire.at; lockstep_wire_next(&wire, &present) == 1; start = wire.at) {
        bool is_rival = false;
        for (size_t i = 0; i < REQUEST_FIELD_COUNT(fields); i++) {
            const struct request_field *field = &REQUEST_FIELDS(fields)[i];
            is_rival |= field->number == present.number && request_fields_are_rivals(field, &chosen);
        }
        if (!is_rival) kit_append(to, slice_of_bytes(start, (size_t)(wire.at - start)));
    }

    buffer_close(&fields);
    return chosen;
}

/* Append an Any with one field of its packed message changed. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_change_any(struct extremes *extremes, struct slice any, unsigned depth, struct buffer *to)
{
    const struct slice url = descriptor_field(any, ANY_TYPE_URL);
    struct slice name = url;
    (void)slice_split(&name, '/');

    const struct request_field packed = request_field_of_type(extremes->descriptors, name);
    struct buffer value = {0};
    extremes_change(extremes, &packed, descriptor_field(any, ANY_VALUE), depth, &value);

    request_put_bytes(to, ANY_TYPE_URL, url);
    request_put_bytes(to, ANY_VALUE, slice_of_buffer(&value));
    buffer_close(&value);
}

/* Append an occurrence of a field that is a message, with one of its own fields changed. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_put_changed(struct extremes *extremes, const struct request_field *field, struct slice present,
                                 unsigned depth, struct buffer *to)
{
    struct buffer nested = {0};
    if (depth >= EXTREME_DEPTH_MAX)
        kit_append(&nested, present);
    else if (slice_is(field->type_name, ANY_TYPE_NAME))
        extremes_change_any(extremes, present, depth + 1, &nested);
    else
        extremes_change(extremes, field, present, depth + 1, &nested);

    request_put_bytes(to, field->number, slice_of_buffer(&nested));
    buffer_close(&nested);
}

/* The same for a message that the request lacks. Its other fields are empty or, in case the handler validates them,
 * filled. An Any is always filled, because it needs a type. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_put_new(struct extremes *extremes, const struct request_field *field, unsigned depth,
                             struct buffer *to)
{
    struct filler filler = extremes_filler(extremes, FILLED_VALUES_MAX);
    struct buffer filled = {0};
    if (slice_is(field->type_name, ANY_TYPE_NAME) || random_chance(&extremes->random, 1, 2))
        filler_put_item(&filler, field, &filled);

    extremes_put_changed(extremes, field, extremes_content(&filled, field->number), depth, to);
    buffer_close(&filled);
}

/* Append a map's present entries with eight more, or with one of them changed, or both. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_put_map(struct extremes *extremes, const struct request_field *map, struct slice present,
                             unsigned depth, struct buffer *to)
{
    struct random *random = &extremes->random;
    struct filler filler = extremes_filler(extremes, FILLED_VALUES_MAX);
    struct buffer entries = {0};

    /* The present entries are sometimes dropped, because their keys might equal the new ones. */
    const bool adds = present.size == 0 || random_chance(random, 2, 3);
    if (!adds || random_chance(random, 1, 2)) kit_append(&entries, present);
    if (adds) filler_put_field(&filler, map, &entries);

    const struct slice all = slice_of_buffer(&entries);
    struct lockstep_wire wire = lockstep_wire_of(all.data, all.size);
    uint64_t count = 0;
    for (struct slice entry; descriptor_next(&wire, map->number, &entry);) count++;

    const uint64_t changed = adds && random_chance(random, 1, 2) ? count : random_below(random, count);
    wire = lockstep_wire_of(all.data, all.size);
    struct slice entry;
    for (uint64_t i = 0; descriptor_next(&wire, map->number, &entry); i++) {
        if (i == changed)
            extremes_put_changed(extremes, map, entry, depth, to);
        else
            request_put_bytes(to, map->number, entry);
    }
    buffer_close(&entries);
}

/* Append `message` with one field changed. `owner` is the field whose value the message is. */
/* NOLINTNEXTLINE(misc-no-recursion): the depth is limited */
static void extremes_change(struct extremes *extremes, const struct request_field *owner, struct slice message,
                            unsigned depth, struct buffer *to)
{
    struct random *random = &extremes->random;
    struct filler filler = extremes_filler(extremes, REPEATED_VALUES_MAX);
    struct buffer rest = {0}, taken = {0};
    const struct request_field field = extremes_choose_field(extremes, owner, message, &rest);
    const struct slice present = request_take_field(slice_of_buffer(&rest), field.number, to, &taken);
    const bool is_present = buffer_count(&taken) > 0;
    uint64_t bits;

    if (field.number == 0 || field.type == DESCRIPTOR_TYPE_GROUP || (is_present && random_chance(random, 1, 5))) {
        /* The field is absent. */
    } else if (field.is_map) {
        extremes_put_map(extremes, &field, slice_of_buffer(&taken), depth, to);
    } else if (field.is_repeated && random_chance(random, 1, 2)) {
        if (!is_present) filler_put_item(&filler, &field, &taken);
        for (unsigned left = random_chance(random, 1, 2) ? 2 : MANY_ITEMS; left > 0; left--)
            kit_append(to, slice_of_buffer(&taken));
    } else if (field.type == DESCRIPTOR_TYPE_MESSAGE && is_present) {
        extremes_put_changed(extremes, &field, present, depth, to);
    } else if (field.type == DESCRIPTOR_TYPE_MESSAGE) {
        extremes_put_new(extremes, &field, depth, to);
    } else if (request_field_is_text(&field)) {
        extremes_put_text(random, field.number, present, to);
    } else if (field.type == DESCRIPTOR_TYPE_ENUM && random_chance(random, 1, 2)) {
        filler_put_item(&filler, &field, to); /* a declared value */
    } else {
        if (!extremes_choose_time(random, owner->type_name, field.number, &bits))
            bits = extremes_choose_number(random, &field);
        request_put_number(to, &field, bits);
    }

    buffer_close(&rest);
    buffer_close(&taken);
}

/* --- lines --- */

/* Append the JSON of the changed request, and a NUL. Returns false, and appends nothing, if it has no JSON, or if there
 * was nothing to fill. */
static bool extremes_write_request(struct extremes *extremes, const struct machine_under_test *machine,
                                   const struct service_method *method, struct slice request, struct buffer *to)
{
    const struct slice type_name = slice_of_bytes(method->request_type.at, method->request_type.count);
    const struct request_field whole = request_field_of_type(extremes->descriptors, type_name);
    struct filler filler = extremes_filler(extremes, FILLED_VALUES_MAX);

    struct buffer changed = {0}, json = {0};
    kit_append(&changed, NO_BYTES); /* opens the buffer */
    if (extremes->fills)
        filler_fill_message(&filler, &whole, request, &changed);
    else
        extremes_change(extremes, &whole, request, 0, &changed);
    const bool was_full = extremes->fills && buffer_count(&changed) == request.size;

    const struct slice converted = call_request_to_json(machine, method, slice_of_buffer(&changed));
    const bool has_json = converted.data != slice_of_buffer(&changed).data;
    kit_append(&json, converted);
    kit_append(&json, (struct slice){"", 1});

    /* The library writes some values that it cannot read. */
    char why[WHY_BYTES];
    const bool is_valid =
        has_json && !was_full && call_request_from_json(machine, method, slice_of_buffer(&json).data, &changed, why);
    if (is_valid) kit_append(to, slice_of_buffer(&json));

    buffer_close(&changed);
    buffer_close(&json);
    return is_valid;
}

/* Change the line if it is `[@CLIENT] [?] METHOD [JSON]`. */
static void extremes_change_line(struct extremes *extremes, const struct machine_under_test *machine,
                                 struct script_line *line)
{
    char why[WHY_BYTES];
    const char *json = line->text;
    if (json[0] == '@') json += strcspn(json, " ");
    json += strspn(json, " ?");

    const struct service_method *method = call_line_take_method(machine, &json, why);
    if (method == NULL || json[0] == '%') return;

    struct buffer request = {0}, text = {0};
    kit_append(&text, slice_between(line->text, json));
    if (json[0] == 0) kit_append(&text, slice_of(" "));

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
        const bool is_extreme = random_chance(&extremes.random, 1, EXTREME_LINE_ONE_IN);

        /* A single change seldom reaches a field deep in a large request. */
        extremes.fills = !is_extreme && random_chance(&extremes.random, 1, FILLED_LINE_ONE_IN);
        if (is_extreme || extremes.fills) extremes_change_line(&extremes, machine, line);
    }
}
