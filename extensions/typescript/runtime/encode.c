/* SPDX-License-Identifier: Apache-2.0 */
/* encode.c - turns JavaScript values into JSON and into keys; see codec.h.
 *
 * A getter or a proxy can run a script in the middle of a value, and that script can encode too. So each encoding has
 * its own buffer. A function that returns false leaves an exception pending. */
#include "extensions/typescript/runtime/codec.h"

#include <math.h>
#include <sys/param.h>

#include "extensions/common/counted.h"

#define YEAR_10000_MS    253402300800000.0
#define SAFE_INTEGER_MAX 9007199254740991.0

enum { FIRST_CAPACITY = 256, LAST_UNITS_START = 0xd7ff };

/* These values are in the saved heap, so they outlive each call. */
static struct {
    JSValue object_prototype, get_time;
    JSAtom bigint_tag, date_tag, bytes_tag;
} builtin;

struct encoder {
    JSContext *js;
    char *bytes;
    size_t count, capacity;
    int depth, depth_max;
    JSValue encode_other;
};

void codec_open(JSContext *js)
{
    builtin.object_prototype = JS_GetPrototype(js, JS_NewObject(js));
    builtin.get_time = JS_GetPropertyStr(js, JS_NewDate(js, 0), "getTime");
    builtin.bigint_tag = JS_NewAtom(js, "$bigint");
    builtin.date_tag = JS_NewAtom(js, "$date");
    builtin.bytes_tag = JS_NewAtom(js, "$bytes");
}

bool codec_is_tag(JSAtom name)
{
    return name == builtin.bigint_tag || name == builtin.date_tag || name == builtin.bytes_tag;
}

/* The value of a number, the time of a Date, or NaN. */
static double codec_number_of(JSContext *js, JSValueConst value)
{
    const JSValue number = JS_IsDate(value) ? JS_Call(js, builtin.get_time, value, 0, NULL) : value;
    if (!JS_IsNumber(number)) return NAN;
    return JS_VALUE_GET_TAG(number) == JS_TAG_INT ? JS_VALUE_GET_INT(number) : JS_VALUE_GET_FLOAT64(number);
}

/* --- the buffer --- */

/* Extend the text, and return the new bytes for the caller to fill. */
static inline char *encoder_claim(struct encoder *encoder, size_t count)
{
    if (count >= encoder->capacity - encoder->count) {
        encoder->capacity = MAX(2 * encoder->capacity, encoder->count + count + FIRST_CAPACITY);
        encoder->bytes = js_realloc(encoder->js, encoder->bytes, encoder->capacity);
    }

    encoder->count += count;
    return encoder->bytes + encoder->count - count;
}

static inline void encoder_add_byte(struct encoder *encoder, unsigned byte)
{
    *encoder_claim(encoder, 1) = (char)byte;
}

static inline void encoder_add(struct encoder *encoder, const void *bytes, size_t count)
{
    memcpy(encoder_claim(encoder, count), bytes, count);
}

#define ENCODER_ADD_LITERAL(encoder, literal) encoder_add(encoder, literal, sizeof(literal) - 1)

/* Append the lowest digits of a number, with leading zeros. */
static inline void encoder_add_digits(struct encoder *encoder, uint64_t number, unsigned base, size_t count)
{
    char *digits = encoder_claim(encoder, count);
    for (; count > 0; number /= base) digits[--count] = "0123456789abcdef"[number % base];
}

/* Append String(value). */
static bool encoder_add_text(struct encoder *encoder, JSValueConst value)
{
    size_t count;
    const char *text = JS_ToCStringLen(encoder->js, &count, value);
    if (text == NULL) return false;

    encoder_add(encoder, text, count);
    JS_FreeCString(encoder->js, text);
    return true;
}

static JSValue encoder_finish(struct encoder *encoder, bool is_complete)
{
    const JSValue text = is_complete ? JS_NewStringLen(encoder->js, encoder->bytes, encoder->count) : JS_EXCEPTION;
    js_free(encoder->js, encoder->bytes);
    return text;
}

/* The UTF-16 code unit that three bytes of UTF-8 stand for. QuickJS encodes a lone surrogate in this way too. */
static unsigned codec_unit_of(const uint8_t *bytes)
{
    return (bytes[0] & 0x0fu) << 12 | (bytes[1] & 0x3fu) << 6 | (bytes[2] & 0x3fu);
}

/* --- JSON --- */

static bool encode_value(struct encoder *encoder, JSValueConst value, JSAtom field);

static void encode_escape(struct encoder *encoder, unsigned unit)
{
    static const uint8_t letters[] = {
        ['\b'] = 'b', ['\t'] = 't', ['\n'] = 'n', ['\f'] = 'f', ['\r'] = 'r', ['"'] = '"', ['\\'] = '\\'};

    encoder_add_byte(encoder, '\\');
    if (unit < sizeof letters && letters[unit] != 0) {
        encoder_add_byte(encoder, letters[unit]);
    } else {
        encoder_add_byte(encoder, 'u');
        encoder_add_digits(encoder, unit, 16, 4);
    }
}

static bool encode_string(struct encoder *encoder, JSValueConst string)
{
    size_t count, copied = 0;
    const uint8_t *bytes = (const uint8_t *)JS_ToCStringLen(encoder->js, &count, string);
    if (bytes == NULL) return false;

    encoder_add_byte(encoder, '"');
    for (size_t at = 0; at < count; at++) {
        const bool is_lone_surrogate = bytes[at] == 0xed && bytes[at + 1] >= 0xa0;
        if (bytes[at] >= ' ' && bytes[at] != '"' && bytes[at] != '\\' && !is_lone_surrogate) continue;

        encoder_add(encoder, bytes + copied, at - copied);
        encode_escape(encoder, is_lone_surrogate ? codec_unit_of(bytes + at) : bytes[at]);
        copied = at + (is_lone_surrogate ? 3 : 1);
    }
    encoder_add(encoder, bytes + copied, count - copied);
    encoder_add_byte(encoder, '"');

    JS_FreeCString(encoder->js, (const char *)bytes);
    return true;
}

static bool encode_number(struct encoder *encoder, double number)
{
    const double magnitude = fabs(number);
    const bool is_integer = magnitude <= SAFE_INTEGER_MAX && magnitude == (double)(uint64_t)magnitude;
    if (!is_integer) return encoder_add_text(encoder, JS_NewFloat64(encoder->js, number));

    size_t digits = 1;
    for (uint64_t rest = (uint64_t)magnitude; rest >= 10; rest /= 10) digits++;

    if (number < 0) encoder_add_byte(encoder, '-');
    encoder_add_digits(encoder, (uint64_t)magnitude, 10, digits);
    return true;
}

static bool encode_bigint(struct encoder *encoder, JSValueConst bigint)
{
    ENCODER_ADD_LITERAL(encoder, "{\"$bigint\":\"");
    const bool is_added = encoder_add_text(encoder, bigint);
    ENCODER_ADD_LITERAL(encoder, "\"}");
    return is_added;
}

static inline void encode_date_part(struct encoder *encoder, uint64_t number, size_t digits, unsigned separator)
{
    encoder_add_digits(encoder, number, 10, digits);
    encoder_add_byte(encoder, separator);
}

/* An era has 400 years. Source: Hinnant, "chrono-Compatible Low-Level Date Algorithms", civil_from_days. */
static void encode_date(struct encoder *encoder, uint64_t ms)
{
    const uint64_t days = ms / CODEC_MS_PER_DAY + CODEC_DAYS_BEFORE_1970;
    const uint64_t era = days / 146097;
    const uint64_t day_of_era = days % 146097;
    const uint64_t year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36524 - day_of_era / 146096) / 365;
    const uint64_t day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    const uint64_t months_since_march = (5 * day_of_year + 2) / 153;

    const uint64_t day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    const uint64_t month = (months_since_march + 2) % 12 + 1;
    const uint64_t year = 400 * era + year_of_era + (month <= 2);

    ENCODER_ADD_LITERAL(encoder, "{\"$date\":\"");
    encode_date_part(encoder, year, 4, '-');
    encode_date_part(encoder, month, 2, '-');
    encode_date_part(encoder, day, 2, 'T');
    encode_date_part(encoder, ms / 3600000 % 24, 2, ':');
    encode_date_part(encoder, ms / 60000 % 60, 2, ':');
    encode_date_part(encoder, ms / 1000 % 60, 2, '.');
    encode_date_part(encoder, ms % 1000, 3, 'Z');
    ENCODER_ADD_LITERAL(encoder, "\"}");
}

static bool encode_array(struct encoder *encoder, JSValueConst array, JSAtom field)
{
    int64_t length = 0;
    bool is_ok = JS_GetLength(encoder->js, array, &length) == 0;

    encoder_add_byte(encoder, '[');
    for (int64_t i = 0; is_ok && i < length; i++) {
        if (i > 0) encoder_add_byte(encoder, ',');

        const JSValue element = JS_GetPropertyInt64(encoder->js, array, i);
        is_ok = encode_value(encoder, element, field);
        JS_FreeValue(encoder->js, element);
    }
    encoder_add_byte(encoder, ']');
    return is_ok;
}

static bool encode_field(struct encoder *encoder, JSValueConst object, JSAtom field)
{
    JSContext *js = encoder->js;
    if (codec_is_tag(field)) {
        (void)JS_ThrowTypeError(js, "a field cannot have the name $bigint, $date or $bytes");
        return false;
    }

    const JSValue value = JS_GetProperty(js, object, field);
    if (JS_IsUndefined(value)) return true;

    const bool is_first = encoder->bytes[encoder->count - 1] == '{';
    if (!is_first) encoder_add_byte(encoder, ',');

    const JSValue name = JS_AtomToString(js, field);
    bool is_ok = encode_string(encoder, name);
    encoder_add_byte(encoder, ':');
    is_ok = is_ok && encode_value(encoder, value, field);

    JS_FreeValue(js, name);
    JS_FreeValue(js, value);
    return is_ok;
}

static bool encode_object(struct encoder *encoder, JSValueConst object)
{
    JSPropertyEnum *fields;
    uint32_t count;
    if (JS_GetOwnPropertyNames(encoder->js, &fields, &count, object, JS_GPN_STRING_MASK | JS_GPN_ENUM_ONLY) != 0)
        return false;

    bool is_ok = true;
    encoder_add_byte(encoder, '{');
    for (uint32_t i = 0; is_ok && i < count; i++) is_ok = encode_field(encoder, object, fields[i].atom);
    encoder_add_byte(encoder, '}');

    JS_FreePropertyEnum(encoder->js, fields, count);
    return is_ok;
}

/* Leave the value to json.ts, which also explains why a value cannot be stored. */
static bool encode_in_script(struct encoder *encoder, JSValueConst value, JSAtom field)
{
    JSContext *js = encoder->js;
    const JSValue name = field != JS_ATOM_NULL ? JS_AtomToString(js, field) : JS_NewString(js, "");
    JSValue arguments[] = {value, name, JS_NewInt32(js, encoder->depth), JS_NewInt32(js, encoder->depth_max)};

    const JSValue text = JS_Call(js, encoder->encode_other, JS_UNDEFINED, 4, arguments);
    const bool is_ok = !JS_IsException(text) && encoder_add_text(encoder, text);

    JS_FreeValue(js, text);
    JS_FreeValue(js, name);
    return is_ok;
}

static bool codec_is_plain_object(JSContext *js, JSValueConst value)
{
    if (JS_GetClassID(value) != JS_GetClassID(builtin.object_prototype)) return false;

    const JSValue prototype = JS_GetPrototype(js, value);
    const bool is_plain =
        JS_IsNull(prototype) || JS_VALUE_GET_PTR(prototype) == JS_VALUE_GET_PTR(builtin.object_prototype);
    JS_FreeValue(js, prototype);
    return is_plain;
}

/* field   the name of the innermost field, for an error message */
static bool encode_value(struct encoder *encoder, JSValueConst value, JSAtom field)
{
    if (JS_IsException(value)) return false;
    if (JS_IsString(value)) return encode_string(encoder, value);
    if (JS_IsBool(value) || JS_IsNull(value)) return encoder_add_text(encoder, value);
    if (JS_IsBigInt(value)) return encode_bigint(encoder, value);

    const double number = codec_number_of(encoder->js, value);
    if (JS_IsNumber(value) && isfinite(number)) return encode_number(encoder, number);
    if (JS_IsDate(value) && number >= 0 && number < YEAR_10000_MS) {
        encode_date(encoder, (uint64_t)number);
        return true;
    }

    const bool is_array = JS_IsArray(value);
    const bool is_container = is_array || codec_is_plain_object(encoder->js, value);
    if (!is_container || encoder->depth >= encoder->depth_max) return encode_in_script(encoder, value, field);

    encoder->depth++;
    const bool is_ok = is_array ? encode_array(encoder, value, field) : encode_object(encoder, value);
    encoder->depth--;
    return is_ok;
}

JSValue codec_encode(JSContext *js, JSValueConst value, int depth_max, JSValueConst encode_other)
{
    struct encoder encoder = {.js = js, .depth_max = MIN(depth_max, CODEC_DEPTH_MAX), .encode_other = encode_other};
    return encoder_finish(&encoder, encode_value(&encoder, value, JS_ATOM_NULL));
}

/* --- keys; keys.ts explains their order --- */

static bool encode_string_key(struct encoder *encoder, JSValueConst string)
{
    /* In CESU-8, each half of a surrogate pair has its own three bytes. */
    size_t count;
    const uint8_t *bytes = (const uint8_t *)JS_ToCStringLen2(encoder->js, &count, string, true);
    if (bytes == NULL) return false;

    ENCODER_ADD_LITERAL(encoder, " '");
    for (size_t at = 0; at < count; at++) {
        if (bytes[at] <= '!') {
            encoder_add_byte(encoder, '!');
            encoder_add_digits(encoder, bytes[at], 16, 2);
        } else if (bytes[at] >= 0xe0 && codec_unit_of(bytes + at) >= LAST_UNITS_START) {
            ENCODER_ADD_LITERAL(encoder, "\ud7ff");
            encoder_add_digits(encoder, codec_unit_of(bytes + at), 16, 4);
            at += 2;
        } else {
            encoder_add_byte(encoder, bytes[at]);
        }
    }

    JS_FreeCString(encoder->js, (const char *)bytes);
    return true;
}

JSValue codec_key(JSContext *js, JSValueConst value)
{
    struct encoder encoder = {.js = js};
    if (JS_IsString(value)) return encoder_finish(&encoder, encode_string_key(&encoder, value));

    const double number = codec_number_of(js, value);
    if (isnan(number)) return JS_UNDEFINED;

    /* Setting the sign bit, instead of flipping it, gives -0 the key of 0. */
    uint64_t bits;
    memcpy(&bits, &number, sizeof bits);
    bits = number < 0 ? ~bits : bits | UINT64_C(1) << 63;

    encoder_add_byte(&encoder, ' ');
    encoder_add_byte(&encoder, JS_IsNumber(value) ? 'n' : 'd');
    encoder_add_digits(&encoder, bits, 16, 16);
    return encoder_finish(&encoder, true);
}
