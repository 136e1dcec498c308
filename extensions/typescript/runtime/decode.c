/* SPDX-License-Identifier: Apache-2.0 */
/* decode.c - turns JSON with tags into JavaScript values; see codec.h.
 *
 * The text may come from a client, and has no terminating zero. This file parses the structure, and the common forms of
 * strings, integers and tags. Any other token goes to QuickJS's own parser, which also validates it. */
#include "extensions/typescript/runtime/codec.h"

#include "extensions/common/counted.h"

enum { SAFE_DIGITS_MAX = 15, BIGINT_DIGITS_MAX = 18, END = -1 };

#define SAFE_INTEGER_MAX 9007199254740991.0

struct decoder {
    JSContext *js;
    const char *start, *at, *end;
    int depth;
    JSValue revive;
    JSValue check_number; /* undefined, unless the text comes from outside */
};

static JSValue decode_value(struct decoder *decoder);

/* --- tokens --- */

static inline int decoder_peek(const struct decoder *decoder)
{
    return decoder->at < decoder->end ? (uint8_t)*decoder->at : END;
}

static inline bool decoder_take(struct decoder *decoder, int byte)
{
    if (decoder_peek(decoder) != byte) return false;

    decoder->at++;
    return true;
}

static inline bool decoder_take_text(struct decoder *decoder, const char *text, size_t count)
{
    if ((size_t)(decoder->end - decoder->at) < count || memcmp(decoder->at, text, count) != 0) return false;

    decoder->at += count;
    return true;
}

#define DECODER_TAKE_LITERAL(decoder, literal) decoder_take_text(decoder, literal, sizeof(literal) - 1)

/* Skip white space, and return the byte after it. */
static inline int decoder_skip_space(struct decoder *decoder)
{
    for (;; decoder->at++) {
        const int byte = decoder_peek(decoder);
        if (byte != ' ' && byte != '\n' && byte != '\r' && byte != '\t') return byte;
    }
}

static inline bool decoder_take_token(struct decoder *decoder, int byte)
{
    (void)decoder_skip_space(decoder);
    return decoder_take(decoder, byte);
}

/* Read up to count_max decimal digits, and return how many there were. */
static inline int decoder_take_digits(struct decoder *decoder, int count_max, int64_t *ret)
{
    int64_t number = 0;
    int count = 0;
    for (; count < count_max && decoder_peek(decoder) >= '0' && decoder_peek(decoder) <= '9'; count++)
        number = 10 * number + (*decoder->at++ - '0');

    *ret = number;
    return count;
}

static JSValue decoder_expected(const struct decoder *decoder, const char *what)
{
    return JS_ThrowSyntaxError(decoder->js, "expected %s at byte %d", what, (int)(decoder->at - decoder->start));
}

/* Let QuickJS parse the text from `token` up to the current position. */
static JSValue decode_rare_token(const struct decoder *decoder, const char *token)
{
    const size_t count = (size_t)(decoder->at - token);
    char *terminated = js_strndup(decoder->js, token, count);
    const JSValue value = JS_ParseJSON(decoder->js, terminated, count, "JSON");

    js_free(decoder->js, terminated);
    return value;
}

/* --- strings and numbers --- */

static JSValue decode_string(struct decoder *decoder)
{
    const char *token = decoder->at++;
    bool is_verbatim = true;

    while (!decoder_take(decoder, '"')) {
        if (decoder_take(decoder, '\\')) is_verbatim = false;
        if (decoder_peek(decoder) < ' ') return decoder_expected(decoder, "the end of a string");
        decoder->at++;
    }

    if (!is_verbatim) return decode_rare_token(decoder, token);
    return JS_NewStringLen(decoder->js, token + 1, (size_t)(decoder->at - token) - 2);
}

static bool decoder_is_in_number(const struct decoder *decoder)
{
    const int byte = decoder_peek(decoder);
    return (byte >= '0' && byte <= '9') || byte == '.' || byte == 'e' || byte == 'E' || byte == '+' || byte == '-';
}

static JSValue decode_number(struct decoder *decoder)
{
    const char *token = decoder->at;
    const bool is_negative = decoder_take(decoder, '-');
    const bool starts_with_zero = decoder_peek(decoder) == '0';

    int64_t magnitude;
    if (decoder_take_digits(decoder, SAFE_DIGITS_MAX, &magnitude) == 0) return decoder_expected(decoder, "a value");

    /* -0 is not an integer, and 01 is an error. */
    const bool is_integer = !decoder_is_in_number(decoder) && (!starts_with_zero || decoder->at == token + 1);
    if (is_integer) return JS_NewInt64(decoder->js, is_negative ? -magnitude : magnitude);

    while (decoder_is_in_number(decoder)) decoder->at++;
    const JSValue number = decode_rare_token(decoder, token);
    if (JS_IsException(number) || JS_IsUndefined(decoder->check_number)) return number;

    double value;
    (void)JS_ToFloat64(decoder->js, &value, number);
    if (value >= -SAFE_INTEGER_MAX && value <= SAFE_INTEGER_MAX) return number;

    JSValue text = JS_NewStringLen(decoder->js, token, (size_t)(decoder->at - token));
    const JSValue checked = JS_Call(decoder->js, decoder->check_number, JS_UNDEFINED, 1, &text);
    JS_FreeValue(decoder->js, text);
    return checked;
}

/* --- tags, in the form that encode.c writes. These functions return undefined for any other text. --- */

static JSValue decode_bigint(struct decoder *decoder)
{
    const bool is_negative = decoder_take(decoder, '-');

    int64_t magnitude;
    if (decoder_take_digits(decoder, BIGINT_DIGITS_MAX, &magnitude) == 0) return JS_UNDEFINED;
    if (!DECODER_TAKE_LITERAL(decoder, "\"}")) return JS_UNDEFINED;
    return JS_NewBigInt64(decoder->js, is_negative ? -magnitude : magnitude);
}

/* Source: Hinnant, "chrono-Compatible Low-Level Date Algorithms", days_from_civil. */
static JSValue decode_date(struct decoder *decoder)
{
    enum { YEAR, MONTH, DAY, HOUR, MINUTE, SECOND, MS, PARTS };
    static const struct {
        int digits, min, max, separator;
    } forms[PARTS] = {{4, 1, 9999, '-'}, {2, 1, 12, '-'}, {2, 1, 31, 'T'}, {2, 0, 23, ':'},
                      {2, 0, 59, ':'},   {2, 0, 59, '.'}, {3, 0, 999, 'Z'}};

    int64_t parts[PARTS];
    for (int i = 0; i < PARTS; i++) {
        if (decoder_take_digits(decoder, forms[i].digits, &parts[i]) != forms[i].digits) return JS_UNDEFINED;
        if (parts[i] < forms[i].min || parts[i] > forms[i].max) return JS_UNDEFINED;
        if (!decoder_take(decoder, forms[i].separator)) return JS_UNDEFINED;
    }
    if (!DECODER_TAKE_LITERAL(decoder, "\"}")) return JS_UNDEFINED;

    /* Leap days and days that do not exist are left to revive(). */
    static const int month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    if (parts[DAY] > month_days[parts[MONTH] - 1]) return JS_UNDEFINED;

    const int64_t year = parts[YEAR] - (parts[MONTH] <= 2);
    const int64_t months_since_march = (parts[MONTH] + 9) % 12;
    const int64_t day_of_year = (153 * months_since_march + 2) / 5 + parts[DAY] - 1;
    const int64_t days = 365 * year + year / 4 - year / 100 + year / 400 + day_of_year - CODEC_DAYS_BEFORE_1970;
    const int64_t ms_of_day = ((parts[HOUR] * 60 + parts[MINUTE]) * 60 + parts[SECOND]) * 1000 + parts[MS];

    return JS_NewDate(decoder->js, (double)(days * CODEC_MS_PER_DAY + ms_of_day));
}

static JSValue decode_common_tag(struct decoder *decoder)
{
    const char *start = decoder->at;
    JSValue value = JS_UNDEFINED;

    if (DECODER_TAKE_LITERAL(decoder, "{\"$date\":\""))
        value = decode_date(decoder);
    else if (DECODER_TAKE_LITERAL(decoder, "{\"$bigint\":\""))
        value = decode_bigint(decoder);

    if (JS_IsUndefined(value)) decoder->at = start;
    return value;
}

/* --- arrays and objects --- */

/* Add the elements to an array. Returns undefined, or an exception. */
static JSValue decode_elements(struct decoder *decoder, JSValueConst array)
{
    if (decoder_take_token(decoder, ']')) return JS_UNDEFINED;

    for (uint32_t count = 0; count == 0 || decoder_take_token(decoder, ','); count++) {
        const JSValue element = decode_value(decoder);
        if (JS_IsException(element)) return element;
        (void)JS_DefinePropertyValueUint32(decoder->js, array, count, element, JS_PROP_C_W_E);
    }
    return decoder_take(decoder, ']') ? JS_UNDEFINED : decoder_expected(decoder, "',' or ']'");
}

/* Read what follows the name of a field. */
static JSValue decode_field_value(struct decoder *decoder, JSValueConst object, JSAtom field)
{
    if (!JS_IsUndefined(decoder->check_number) && JS_GetOwnProperty(decoder->js, NULL, object, field) > 0) {
        const char *name = JS_AtomToCString(decoder->js, field);
        const JSValue error = JS_ThrowSyntaxError(decoder->js, "the field %s is given twice", name);
        JS_FreeCString(decoder->js, name);
        return error;
    }

    return decoder_take_token(decoder, ':') ? decode_value(decoder) : decoder_expected(decoder, "':'");
}

/* Add the fields to an object. Returns undefined, the value that replaces an object with a tag, or an exception. */
static JSValue decode_fields(struct decoder *decoder, JSValueConst object)
{
    JSContext *js = decoder->js;
    bool has_tag = false;
    if (decoder_take_token(decoder, '}')) return JS_UNDEFINED;

    do {
        if (decoder_skip_space(decoder) != '"') return decoder_expected(decoder, "the name of a field");
        const JSValue name = decode_string(decoder);
        if (JS_IsException(name)) return name;

        const JSAtom field = JS_ValueToAtom(js, name);
        JS_FreeValue(js, name);
        has_tag |= codec_is_tag(field);

        /* Defining a property, unlike assigning it, treats __proto__ as an ordinary name. */
        const JSValue value = decode_field_value(decoder, object, field);
        if (!JS_IsException(value)) (void)JS_DefinePropertyValue(js, object, field, value, JS_PROP_C_W_E);
        JS_FreeAtom(js, field);
        if (JS_IsException(value)) return value;
    } while (decoder_take_token(decoder, ','));

    if (!decoder_take(decoder, '}')) return decoder_expected(decoder, "',' or '}'");
    return has_tag ? JS_Call(js, decoder->revive, JS_UNDEFINED, 1, &object) : JS_UNDEFINED;
}

static JSValue decode_container(struct decoder *decoder)
{
    /* One more level than the encoder's limit is allowed, because a tag is an object too. */
    if (decoder->depth > CODEC_DEPTH_MAX)
        return JS_ThrowRangeError(decoder->js, "it is nested more than %d levels deep", CODEC_DEPTH_MAX);

    const bool is_array = *decoder->at++ == '[';
    const JSValue container = is_array ? JS_NewArray(decoder->js) : JS_NewObject(decoder->js);

    decoder->depth++;
    const JSValue replacement = is_array ? decode_elements(decoder, container) : decode_fields(decoder, container);
    decoder->depth--;
    if (JS_IsUndefined(replacement)) return container;

    JS_FreeValue(decoder->js, container);
    return replacement;
}

static JSValue decode_value(struct decoder *decoder)
{
    const int first = decoder_skip_space(decoder);

    if (first == '"') return decode_string(decoder);
    if (first == '[') return decode_container(decoder);
    if (first == '{') {
        const JSValue tagged = decode_common_tag(decoder);
        return JS_IsUndefined(tagged) ? decode_container(decoder) : tagged;
    }

    if (first == 't' && DECODER_TAKE_LITERAL(decoder, "true")) return JS_TRUE;
    if (first == 'f' && DECODER_TAKE_LITERAL(decoder, "false")) return JS_FALSE;
    if (first == 'n' && DECODER_TAKE_LITERAL(decoder, "null")) return JS_NULL;
    return decode_number(decoder);
}

JSValue codec_decode(JSContext *js, struct lockstep_bytes text, JSValueConst revive, JSValueConst check_number)
{
    const char *start = text.count > 0 ? text.at : "";
    struct decoder decoder = {.js = js,
                              .start = start,
                              .at = start,
                              .end = start + text.count,
                              .revive = revive,
                              .check_number = check_number};

    const JSValue value = decode_value(&decoder);
    if (JS_IsException(value) || decoder_skip_space(&decoder) == END) return value;

    JS_FreeValue(js, value);
    return decoder_expected(&decoder, "the end of the text");
}
