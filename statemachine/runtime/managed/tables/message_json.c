/* SPDX-License-Identifier: Apache-2.0 */
/* message_json.c - see message_json.h. The recursion follows the nesting of the message, up to JSON_NESTING_MAX. */
#include "statemachine/runtime/managed/tables/message_json.h"

#include <ctype.h>
#include <float.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/encoding.h"
#include "base/units.h"
#include "statemachine/runtime/managed/tables/message_types.h"

/* A row has up to 100 levels below its own, and the message in an Any may have as many again. A message takes up to two
 * levels of JSON, of which row_json.c accepts 1,000. */
enum { JSON_NESTING_MAX = 500 };
enum { JSON_SPARE_BYTES = 32 << 10 }; /* that a longer style leaves for the rest of a reply, so it never costs a row */
constexpr int64_t SECONDS_PER_DAY = NS_PER_DAY / NS_PER_SECOND;

/* No library can parse a row with this problem, so it is an error. Any other problem only makes a field unknown. */
static const char json_corrupt[] = "the bytes are not such a message";

#define JSON_MALFORMED "a value does not have the type of its field"

struct printer {
    struct slice descriptors;
    struct buffer *to;
    bool is_flat;
    bool is_sparse; /* a flat row was too large, so nested messages lack their default values */
    bool has_nested_unknown;
    unsigned depth;
    const char *problem;
};

static void printer_message(struct printer *printer, struct slice type_name, struct slice message);

static void printer_fail(struct printer *printer, const char *problem)
{
    if (printer->problem == NULL) printer->problem = problem;
}

static void printer_text(struct printer *printer, const char *text)
{
    (void)buffer_append(printer->to, text, strlen(text));
}

/* Write a comma, unless an object or an array has just begun. */
static void printer_separate(struct printer *printer)
{
    const size_t count = buffer_count(printer->to);
    const uint8_t last = count > 0 ? buffer_bytes(printer->to)[count - 1] : '{';
    if (last != '{' && last != '[') printer_text(printer, ",");
}

static bool printer_find_type(struct printer *printer, struct slice name, struct message_type *ret)
{
    if (message_type_find(printer->descriptors, name, ret)) return true;

    printer_fail(printer, "the descriptors of the schema or the service lack this message, or one that it contains");
    return false;
}

/* --- scalars --- */

static void printer_string(struct printer *printer, struct slice text)
{
    printer_text(printer, "\"");
    for (size_t i = 0; i < text.size; i++) {
        const unsigned char byte = (unsigned char)text.data[i];
        if (byte == '"' || byte == '\\') printer_text(printer, "\\");

        if (byte == '\n')
            printer_text(printer, "\\n");
        else if (byte < ' ')
            (void)buffer_print(printer->to, "\\u%04x", byte);
        else
            (void)buffer_append(printer->to, &byte, 1);
    }
    printer_text(printer, "\"");
}

static void printer_base64(struct printer *printer, struct slice bytes)
{
    printer_text(printer, "\"");
    for (size_t at = 0; at < bytes.size; at += 3) {
        char digits[4];
        (void)text_write_base64(digits, bytes.data + at, bytes.size - at < 3 ? bytes.size - at : 3);
        (void)buffer_append(printer->to, digits, sizeof digits);
    }
    printer_text(printer, "\"");
}

/* A string would turn the whole column into text. Parsers read 1e999 as infinity, and SQLite stores NaN as null, too. */
static void printer_non_finite(struct printer *printer, double number)
{
    if (isnan(number))
        printer_text(printer, printer->is_flat ? "null" : "\"NaN\"");
    else if (printer->is_flat)
        printer_text(printer, number < 0 ? "-1e999" : "1e999");
    else
        printer_text(printer, number < 0 ? "\"-Infinity\"" : "\"Infinity\"");
}

/* Like libprotobuf, use the short precision if that gives the number back. */
static void printer_real(struct printer *printer, double number, bool is_float)
{
    if (!isfinite(number)) {
        printer_non_finite(printer, number);
        return;
    }

    char text[32];
    snprintf(text, sizeof text, "%.*g", is_float ? FLT_DIG : DBL_DIG, number);

    const double parsed = is_float ? (double)strtof(text, NULL) : strtod(text, NULL);
    if (islessgreater(parsed, number))
        snprintf(text, sizeof text, "%.*g", is_float ? FLT_DECIMAL_DIG : DBL_DECIMAL_DIG, number);
    printer_text(printer, text);

    /* SQLite would divide a number without a point as an integer. */
    if (printer->is_flat && strpbrk(text, ".e") == NULL) printer_text(printer, ".0");
}

static void printer_enum(struct printer *printer, struct slice type_name, int32_t value)
{
    struct message_type type;
    if (!printer_find_type(printer, type_name, &type)) return;

    const struct slice name = message_enum_name(&type, value);
    if (slice_is(type_name, "google.protobuf.NullValue"))
        printer_text(printer, "null");
    else if (name.size > 0)
        printer_string(printer, name);
    else
        (void)buffer_print(printer->to, printer->is_flat ? "\"%" PRId32 "\"" : "%" PRId32, value);
}

static enum lockstep_wire_type printer_wire_type(enum message_kind kind)
{
    switch (kind) {
    case MESSAGE_DOUBLE:
    case MESSAGE_FIXED64:
    case MESSAGE_SFIXED64: return LOCKSTEP_WIRE_FIXED64;
    case MESSAGE_FLOAT:
    case MESSAGE_FIXED32:
    case MESSAGE_SFIXED32: return LOCKSTEP_WIRE_FIXED32;
    case MESSAGE_STRING:
    case MESSAGE_BYTES:
    case MESSAGE_NESTED: return LOCKSTEP_WIRE_BYTES;
    default: return LOCKSTEP_WIRE_VARINT;
    }
}

/* Print one value of a field. A `value` that is all zero gives the field's default. */
static void printer_value(struct printer *printer, const struct message_field *field, struct lockstep_wire_field value)
{
    const uint64_t bits = value.value;
    const int64_t zigzag = (int64_t)(bits >> 1 ^ (0 - (bits & 1)));
    const union {
        uint64_t bits;
        double as_double;
        float as_float;
    } real = {bits};
    const char *quote = printer->is_flat ? "" : "\"";
    if (value.number != 0 && value.type != printer_wire_type(field->kind)) printer_fail(printer, JSON_MALFORMED);

    switch (field->kind) {
    case MESSAGE_DOUBLE: printer_real(printer, real.as_double, false); break;
    case MESSAGE_FLOAT: printer_real(printer, (double)real.as_float, true); break;
    case MESSAGE_INT32:
    case MESSAGE_SFIXED32: (void)buffer_print(printer->to, "%" PRId32, (int32_t)bits); break;
    case MESSAGE_SINT32: (void)buffer_print(printer->to, "%" PRId32, (int32_t)zigzag); break;
    case MESSAGE_UINT32:
    case MESSAGE_FIXED32: (void)buffer_print(printer->to, "%" PRIu32, (uint32_t)bits); break;
    case MESSAGE_INT64:
    case MESSAGE_SFIXED64: (void)buffer_print(printer->to, "%s%" PRId64 "%s", quote, (int64_t)bits, quote); break;
    case MESSAGE_SINT64: (void)buffer_print(printer->to, "%s%" PRId64 "%s", quote, zigzag, quote); break;
    case MESSAGE_UINT64:
    case MESSAGE_FIXED64: (void)buffer_print(printer->to, "%s%" PRIu64 "%s", quote, bits, quote); break;
    case MESSAGE_BOOL: printer_text(printer, bits != 0 ? "true" : "false"); break;
    case MESSAGE_STRING: printer_string(printer, message_bytes(value)); break;
    case MESSAGE_BYTES: printer_base64(printer, message_bytes(value)); break;
    case MESSAGE_ENUM: printer_enum(printer, field->type, (int32_t)bits); break;
    case MESSAGE_NESTED: printer_message(printer, field->type, message_bytes(value)); break;
    default: printer_fail(printer, JSON_MALFORMED);
    }
}

/* --- fields --- */

static void printer_packed(struct printer *printer, const struct message_field *field, struct slice packed)
{
    struct lockstep_wire wire = lockstep_wire_of(packed.data, packed.size);
    struct lockstep_wire_field item = {.number = field->number, .type = printer_wire_type(field->kind)};
    const unsigned fixed_bytes = item.type == LOCKSTEP_WIRE_FIXED64 ? sizeof(uint64_t) : sizeof(uint32_t);

    while (wire.at != wire.end && printer->problem == NULL) {
        const bool is_read = item.type == LOCKSTEP_WIRE_VARINT
                                 ? lockstep_wire_take_varint(&wire, &item.value)
                                 : lockstep_wire_take_fixed(&wire, fixed_bytes, &item.value);
        if (!is_read) printer_fail(printer, json_corrupt);

        printer_separate(printer);
        printer_value(printer, field, item);
    }
}

static void printer_map_entry(struct printer *printer, const struct message_type *type, struct slice entry)
{
    struct message_field key;
    struct message_field value;
    if (!message_field_find(type, 1, &key) || !message_field_find(type, 2, &value)) return;

    /* A key is always a string, which a 64-bit number is already in the API's JSON. */
    const bool is_wide = printer_wire_type(key.kind) == LOCKSTEP_WIRE_FIXED64 || key.kind == MESSAGE_INT64 ||
                         key.kind == MESSAGE_UINT64 || key.kind == MESSAGE_SINT64;
    const char *quote = key.kind == MESSAGE_STRING || (is_wide && !printer->is_flat) ? "" : "\"";

    printer_separate(printer);
    printer_text(printer, quote);
    printer_value(printer, &key, message_last(entry, key.number));
    printer_text(printer, quote);
    printer_text(printer, ":");
    printer_value(printer, &value, message_last(entry, value.number));
}

static void printer_repeated(struct printer *printer, const struct message_field *field, struct slice message)
{
    struct message_type type;
    const bool is_map = field->kind == MESSAGE_NESTED && printer_find_type(printer, field->type, &type) &&
                        message_type_is_map_entry(&type);
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);

    printer_text(printer, is_map ? "{" : "[");
    for (struct lockstep_wire_field item; printer->problem == NULL && message_next(&wire, field->number, &item);) {
        if (is_map) {
            printer_map_entry(printer, &type, message_bytes(item));
        } else if (item.type == LOCKSTEP_WIRE_BYTES && printer_wire_type(field->kind) != LOCKSTEP_WIRE_BYTES) {
            printer_packed(printer, field, message_bytes(item));
        } else {
            printer_separate(printer);
            printer_value(printer, field, item);
        }
    }
    printer_text(printer, is_map ? "}" : "]");
}

/* A message that is scattered over several occurrences of its field consists of all of them. */
static void printer_nested(struct printer *printer, const struct message_field *field, struct slice message)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct slice whole = slice_of("");
    struct buffer joined;
    buffer_open(&joined, message.size + 1);

    for (struct lockstep_wire_field part; message_next(&wire, field->number, &part);) {
        if (part.type != LOCKSTEP_WIRE_BYTES) printer_fail(printer, JSON_MALFORMED);
        if (whole.size == 0) {
            whole = message_bytes(part);
            continue;
        }

        if (buffer_count(&joined) == 0) (void)buffer_append(&joined, whole.data, whole.size);
        (void)buffer_append(&joined, message_bytes(part).data, message_bytes(part).size);
    }

    printer->to->incomplete |= joined.incomplete;
    printer_message(printer, field->type, buffer_count(&joined) > 0 ? slice_of_buffer(&joined) : whole);
    buffer_close(&joined);
}

/* Print the value of a field without its name, even if it is not set. */
static void printer_field(struct printer *printer, const struct message_field *field, struct slice message)
{
    if (field->is_repeated)
        printer_repeated(printer, field, message);
    else if (field->kind == MESSAGE_NESTED)
        printer_nested(printer, field, message);
    else
        printer_value(printer, field, message_last(message, field->number));
}

/* Find the lowest number above field->number that is known and occurs in the message. */
static bool printer_next_field(struct printer *printer, const struct message_type *type, struct slice message,
                               struct message_field *field)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field item;
    const uint32_t previous = field->number;
    uint32_t lowest = UINT32_MAX;

    int rc;
    while ((rc = lockstep_wire_next(&wire, &item)) == 1)
        if (item.number > previous && item.number < lowest && message_field_find(type, item.number, field))
            lowest = item.number;

    if (rc != 0) printer_fail(printer, json_corrupt);
    return lowest != UINT32_MAX && printer->problem == NULL;
}

static void printer_first_enum_value(struct printer *printer, struct slice type_name)
{
    struct message_type type;
    if (!printer_find_type(printer, type_name, &type)) return;

    struct lockstep_wire values = lockstep_wire_of(type.descriptor.data, type.descriptor.size);
    struct message_enum_value first = {0};
    (void)message_enum_next(&values, &first);
    printer_enum(printer, type_name, first.number);
}

/* A field that can be unset has no value, except that proto2 gives most of them a default. Descriptors have the default
 * of a bytes field with the escapes of C, which are not decoded here. */
static void printer_unset(struct printer *printer, const struct message_field *field)
{
    const struct slice text = field->default_text;
    const bool has_escapes = field->kind == MESSAGE_BYTES && memchr(text.data, '\\', text.size) != NULL;
    char number[64];
    snprintf(number, sizeof number, "%.*s", SLICE_WHOLE(text));

    if (!message_field_has_default(field) || field->kind == MESSAGE_GROUP || has_escapes)
        printer_text(printer, "null");
    else if (text.size == 0 && field->kind == MESSAGE_ENUM)
        printer_first_enum_value(printer, field->type);
    else if (text.size == 0)
        printer_value(printer, field, (struct lockstep_wire_field){0});
    else if (field->kind == MESSAGE_STRING || field->kind == MESSAGE_ENUM)
        printer_string(printer, text);
    else if (field->kind == MESSAGE_BYTES)
        printer_base64(printer, text);
    else if (field->kind == MESSAGE_DOUBLE || field->kind == MESSAGE_FLOAT)
        printer_real(printer, strtod(number, NULL), false);
    else
        printer_text(printer, number);
}

static void printer_name(struct printer *printer, struct slice name)
{
    printer_separate(printer);
    printer_string(printer, name);
    printer_text(printer, ":");
}

/* Copy the occurrences of a field to `unknown`. If `number` is 0, copy the fields that the type lacks. */
static void printer_set_aside(struct printer *printer, const struct message_type *type, uint32_t number,
                              struct slice message, struct buffer *unknown)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field item;
    struct message_field known;

    int rc;
    for (const uint8_t *begin = wire.at; (rc = lockstep_wire_next(&wire, &item)) == 1; begin = wire.at)
        if (number != 0 ? item.number == number : !message_field_find(type, item.number, &known))
            (void)buffer_append(unknown, begin, (size_t)(wire.at - begin));

    if (rc != 0) printer_fail(printer, json_corrupt);
}

static bool printer_shows_defaults(const struct printer *printer)
{
    return printer->is_flat && (!printer->is_sparse || printer->depth == 1);
}

/* Print a field with its name. One that has no JSON form, such as a Timestamp out of range, counts as unknown. */
static void printer_member(struct printer *printer, const struct message_field *field, struct slice message,
                           struct buffer *unknown)
{
    const struct lockstep_wire_field last = message_last(message, field->number);
    const bool is_default = !field->is_repeated && !field->has_presence && last.value == 0 && last.count == 0;
    if (is_default && !printer_shows_defaults(printer)) return;

    const size_t before = buffer_count(printer->to);
    printer_name(printer, field->name);
    if (last.number == 0 && !field->is_repeated && field->has_presence)
        printer_unset(printer, field);
    else
        printer_field(printer, field, message);
    if (printer->problem == NULL || printer->problem == json_corrupt) return;

    printer->problem = NULL;
    buffer_truncate(printer->to, before);
    printer_set_aside(printer, NULL, field->number, message, unknown);
    if (printer->is_flat) {
        printer_name(printer, field->name);
        printer_text(printer, "null");
    }
}

static void printer_unknown(struct printer *printer, struct slice fields)
{
    if (fields.size == 0) return;

    printer_name(printer, slice_of("@unknown"));
    printer_base64(printer, fields);
    printer->has_nested_unknown |= printer->depth > 1;
}

static void printer_fields(struct printer *printer, const struct message_type *type, struct slice message)
{
    struct lockstep_wire declarations = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    struct message_field field = {0};
    struct buffer unknown;
    buffer_open(&unknown, message.size + 1);
    printer_set_aside(printer, type, 0, message, &unknown);

    const bool shows_all = printer_shows_defaults(printer);
    while (printer->problem == NULL && (shows_all ? message_field_next(type, &declarations, &field)
                                                  : printer_next_field(printer, type, message, &field)))
        printer_member(printer, &field, message, &unknown);

    if (printer->is_sparse && printer->depth == 1) {
        printer_name(printer, slice_of("@sparse"));
        printer_text(printer, "true");
    }

    printer_unknown(printer, slice_of_buffer(&unknown));
    printer->to->incomplete |= unknown.incomplete;
    buffer_close(&unknown);
}

/* --- the well-known types --- */

/* A fraction has 0, 3, 6 or 9 digits. Only those of one length can be compared as text. */
static void printer_nanos(struct printer *printer, int64_t nanos)
{
    int digits = 9;
    if (printer->is_flat) {
        (void)buffer_print(printer->to, ".%0*" PRId64, digits, nanos);
        return;
    }

    for (; nanos != 0 && nanos % 1000 == 0; nanos /= 1000) digits -= 3;
    if (nanos != 0) (void)buffer_print(printer->to, ".%0*" PRId64, digits, nanos);
}

static int64_t printer_days_in_month(int64_t year, int month)
{
    static const uint8_t days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    const bool is_leap_year = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    return days[month] + (month == 1 && is_leap_year ? 1 : 0);
}

/* gmtime_r() would read the time zone's files, which a confined process cannot. */
static void printer_timestamp(struct printer *printer, const struct message_type *type, struct slice message)
{
    enum { DAYS_PER_400_YEARS = 146097 };
    const int64_t first_second = -62135596800; /* of the year 1 */
    const int64_t last_second = 253402300799;  /* of the year 9999 */
    const int64_t seconds = (int64_t)message_last(message, 1).value;
    const int32_t nanos = (int32_t)message_last(message, 2).value;
    (void)type;
    if (seconds < first_second || seconds > last_second || nanos < 0 || nanos >= (int64_t)NS_PER_SECOND) {
        printer_fail(printer, "a Timestamp is out of range");
        return;
    }

    const int time = (int)((seconds - first_second) % SECONDS_PER_DAY);
    int64_t days = (seconds - first_second) / SECONDS_PER_DAY;
    int64_t year = 1 + days / DAYS_PER_400_YEARS * 400;
    int month = 0;
    for (days %= DAYS_PER_400_YEARS; days >= printer_days_in_month(year, month);) {
        days -= printer_days_in_month(year, month);
        month = (month + 1) % 12;
        if (month == 0) year++;
    }

    /* SQL's literals have a space. With a T, every time of a day would compare as later than those. */
    (void)buffer_print(printer->to, "\"%04d-%02d-%02d%c%02d:%02d:%02d", (int)year, month + 1, (int)days + 1,
                       printer->is_flat ? ' ' : 'T', time / 3600, time / 60 % 60, time % 60);
    printer_nanos(printer, nanos);
    printer_text(printer, "Z\"");
}

static void printer_duration(struct printer *printer, const struct message_type *type, struct slice message)
{
    const int64_t seconds = (int64_t)message_last(message, 1).value;
    const int64_t nanos = (int32_t)message_last(message, 2).value;
    const uint64_t whole = seconds < 0 ? 0 - (uint64_t)seconds : (uint64_t)seconds;
    (void)type;
    if (llabs(nanos) >= (int64_t)NS_PER_SECOND) printer_fail(printer, "a Duration is out of range");

    if (!printer->is_flat) printer_text(printer, "\"");
    (void)buffer_print(printer->to, "%s%" PRIu64, seconds < 0 || nanos < 0 ? "-" : "", whole);
    printer_nanos(printer, llabs(nanos));
    if (!printer->is_flat) printer_text(printer, "s\"");
}

/* The paths are joined with commas, and written in lower camel case. */
static void printer_field_mask(struct printer *printer, const struct message_type *type, struct slice message)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct buffer paths;
    (void)type;
    buffer_open(&paths, 2 * message.size + 1);

    for (struct lockstep_wire_field path; message_next(&wire, 1, &path);) {
        if (buffer_count(&paths) > 0) (void)buffer_append(&paths, ",", 1);
        for (size_t i = 0; i < path.count; i++) {
            const uint8_t letter = i > 0 && path.bytes[i - 1] == '_' ? (uint8_t)toupper(path.bytes[i]) : path.bytes[i];
            if (letter != '_') (void)buffer_append(&paths, &letter, 1);
        }
    }

    printer_string(printer, slice_of_bytes(buffer_bytes(&paths), buffer_count(&paths)));
    printer->to->incomplete |= paths.incomplete;
    buffer_close(&paths);
}

/* A wrapper, a Struct or a ListValue is printed as its only field. */
static void printer_only_field(struct printer *printer, const struct message_type *type, struct slice message)
{
    struct message_field field;
    if (message_field_find(type, 1, &field)) printer_field(printer, &field, message);
}

static void printer_dynamic_value(struct printer *printer, const struct message_type *type, struct slice message)
{
    struct message_field field = {0};
    if (printer_next_field(printer, type, message, &field))
        printer_field(printer, &field, message);
    else
        printer_text(printer, "null");
}

static void printer_any(struct printer *printer, const struct message_type *type, struct slice message);

static const struct special_type {
    const char *name;
    void (*print)(struct printer *printer, const struct message_type *type, struct slice message);
} special_types[] = {
    {"google.protobuf.Any", printer_any},
    {"google.protobuf.BoolValue", printer_only_field},
    {"google.protobuf.BytesValue", printer_only_field},
    {"google.protobuf.DoubleValue", printer_only_field},
    {"google.protobuf.Duration", printer_duration},
    {"google.protobuf.FieldMask", printer_field_mask},
    {"google.protobuf.FloatValue", printer_only_field},
    {"google.protobuf.Int32Value", printer_only_field},
    {"google.protobuf.Int64Value", printer_only_field},
    {"google.protobuf.ListValue", printer_only_field},
    {"google.protobuf.StringValue", printer_only_field},
    {"google.protobuf.Struct", printer_only_field},
    {"google.protobuf.Timestamp", printer_timestamp},
    {"google.protobuf.UInt32Value", printer_only_field},
    {"google.protobuf.UInt64Value", printer_only_field},
    {"google.protobuf.Value", printer_dynamic_value},
};

static const struct special_type *printer_find_special(struct slice name)
{
    for (size_t i = 0; i < sizeof special_types / sizeof special_types[0]; i++)
        if (slice_is(name, special_types[i].name)) return &special_types[i];
    return NULL;
}

static void printer_any(struct printer *printer, const struct message_type *type, struct slice message)
{
    const struct slice url = message_bytes(message_last(message, 1));
    const struct slice packed = message_bytes(message_last(message, 2));
    (void)type;
    if (url.size + packed.size == 0) {
        printer_text(printer, "{}");
        return;
    }

    const char *slash = memrchr(url.data, '/', url.size);
    const struct slice name = slash != NULL ? slice_between(slash + 1, url.data + url.size) : url;
    printer_text(printer, "{\"@type\":");
    printer_string(printer, url);

    struct message_type packed_type;
    if (!message_type_find(printer->descriptors, name, &packed_type)) {
        printer_unknown(printer, packed);
        printer->has_nested_unknown = true; /* no parser knows the type, even if the message is empty */
    } else if (printer_find_special(name) != NULL) {
        printer_text(printer, ",\"value\":");
        printer_message(printer, name, packed);
    } else {
        printer_fields(printer, &packed_type, packed);
    }
    printer_text(printer, "}");

    /* A library does not parse the content together with the row. */
    if (printer->problem == json_corrupt) printer->problem = JSON_MALFORMED;
}

/* --- messages --- */

static void printer_message(struct printer *printer, struct slice type_name, struct slice message)
{
    struct message_type type;
    if (printer->depth == JSON_NESTING_MAX) printer_fail(printer, "the message is nested too deeply");
    if (printer->to->incomplete || printer->problem != NULL || !printer_find_type(printer, type_name, &type)) return;

    const struct special_type *special = printer_find_special(type_name);
    printer->depth++;
    if (special != NULL) {
        special->print(printer, &type, message);
    } else {
        printer_text(printer, "{");
        printer_fields(printer, &type, message);
        printer_text(printer, "}");
    }
    printer->depth--;
}

static bool printer_has_space(const struct printer *printer, size_t bytes)
{
    const struct buffer *to = printer->to;
    return !to->incomplete && buffer_count(to) + bytes + JSON_SPARE_BYTES < to->limit_bytes;
}

/* Default values can multiply the size of a row. Drop those of nested messages if necessary, and as the last resort use
 * the API's form, so that every row that can be shown can also be exported. */
static void printer_flat_row(struct printer *printer, struct slice type, struct slice message)
{
    static const struct {
        bool is_flat, is_sparse;
    } forms[] = {{true, false}, {true, true}, {false, true}};

    for (size_t i = 0; i < sizeof forms / sizeof *forms; i++) {
        buffer_clear(printer->to);
        printer->problem = NULL;
        printer->is_flat = forms[i].is_flat;
        printer->is_sparse = forms[i].is_sparse;

        printer_message(printer, type, message);
        if (printer_has_space(printer, 0)) return;
    }
}

const char *message_json_print(struct slice descriptors, struct slice type, struct slice message,
                               enum message_json_style style, struct buffer *to)
{
    struct printer printer = {.descriptors = descriptors, .to = to};
    if (style == MESSAGE_JSON_FLAT)
        printer_flat_row(&printer, type, message);
    else
        printer_message(&printer, type, message);

    const bool has_space = printer_has_space(&printer, (message.size / 3 + 1) * 4);
    if (style == MESSAGE_JSON_RELOADABLE && printer.has_nested_unknown && printer.problem == NULL && has_space) {
        buffer_truncate(to, buffer_count(to) - 1); /* the closing brace */
        printer_name(&printer, slice_of("@bytes"));
        printer_base64(&printer, message);
        printer_text(&printer, "}");
    }

    if (to->incomplete) printer_fail(&printer, "the JSON is too large");
    return printer.problem;
}
