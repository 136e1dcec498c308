/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_json.c - the JSON of a table's row is that of the HTTP API, whose transcoder serves as the reference. */
#include "tests/support/unit.h"

#include "base/random.h"
#include "proto/transcode/transcode.h"
#include "statemachine/runtime/managed/tables/message_json.h"

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

#define SHAPE slice_of("shapes.Shape")

static struct transcoder *transcoder;
static struct buffer printed;
static char why[TRANSCODE_WHY_BYTES];

static const char *const samples[] = {
    "{}",
    "{\"inner\":{\"inner\":{}},\"lease_id\":\"-9007199254740993\",\"name\":\"\\\"\\\\\\n\\u0001\xc3\xa9\"}",
    "{\"key\":\"AP8+/w==\",\"color\":\"RED\",\"numbers\":[0,4294967295],\"parts\":[{},{\"color\":7}]}",
    "{\"named\":{\"\":{\"name\":\"a\"}},\"flag\":false,\"maybe\":0}",
    "{\"ratio\":0.1,\"maybe\":-2147483648}",
    "{\"ratio\":0.30000000000000004}",
    "{\"ratio\":1e300}",
    "{\"ratio\":\"-Infinity\"}",
    "{\"ratio\":\"NaN\"}",
    "{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"name\":\"a\"}}",
    "{\"any\":{\"@type\":\"type.googleapis.com/google.protobuf.Duration\",\"value\":\"1s\"}}",
    "{\"value\":{\"list\":[null,true,1.5,\"a\",{},[]]},\"values\":{\"-1\":null}}",
    "{\"time\":\"2024-02-29T23:59:59.120Z\",\"duration\":\"-0.000001s\",\"mask\":\"leaseId,inner.name\"}",
    "{\"time\":\"0001-01-01T00:00:00Z\",\"duration\":\"3.000000001s\",\"wrapped\":\"0\"}",
    "{\"time\":\"9999-12-31T23:59:59.999999999Z\",\"wrapped\":\"18446744073709551615\"}",
};
enum { SAMPLE_COUNT = sizeof samples / sizeof samples[0], SAMPLE_BYTES_MAX = 256 };

static struct slice shapes(void)
{
    return slice_of_bytes(shapes_descriptors, shapes_descriptors_bytes);
}

static void shapes_open(void)
{
    ck_assert_int_eq(transcode_module_1.open(shapes(), &transcoder, why), 0);
    buffer_open(&printed, 1 << 16);
}

static void shapes_close(void)
{
    buffer_close(&printed);
    transcode_module_1.close(transcoder);
}

TEST_FIXTURE(shapes_open, shapes_close);

static struct slice encode(const char *json, char to[SAMPLE_BYTES_MAX])
{
    struct slice message;
    ck_assert_msg(transcode_module_1.to_protobuf(transcoder, SHAPE, slice_of(json), &message, why) == 0, "%s", why);
    return slice_of_bytes(memcpy(to, message.data, message.size), message.size);
}

static const char *print(struct slice type, struct slice message)
{
    buffer_clear(&printed);
    return message_json_print(shapes(), type, message, MESSAGE_JSON_API, &printed);
}

#define BYTES(literal) ((struct slice){literal, sizeof(literal) - 1})

/* expected  a part of the JSON */
static void expect_in(struct slice descriptors, const char *type, enum message_json_style style, struct slice message,
                      const char *expected)
{
    buffer_clear(&printed);
    ck_assert_ptr_null(message_json_print(descriptors, slice_of(type), message, style, &printed));

    const struct slice json = slice_of_buffer(&printed);
    ck_assert_msg(memmem(json.data, json.size, expected, strlen(expected)) != NULL, "%.*s", SLICE_WHOLE(json));
}

static void expect_shape(enum message_json_style style, struct slice message, const char *expected)
{
    expect_in(shapes(), "shapes.Shape", style, message, expected);
}

static void expect_flat(const char *json, const char *expected)
{
    char bytes[SAMPLE_BYTES_MAX];
    expect_shape(MESSAGE_JSON_FLAT, encode(json, bytes), expected);
}

TEST_LOOP(a_row_has_the_json_of_the_http_api, 0, SAMPLE_COUNT)
{
    char bytes[SAMPLE_BYTES_MAX];
    const struct slice message = encode(samples[_i], bytes);
    struct slice expected;
    ck_assert_int_eq(transcode_module_1.to_json(transcoder, SHAPE, message, SIZE_MAX, &expected, why), 0);

    ck_assert_ptr_null(print(SHAPE, message));
    const struct slice json = slice_of_buffer(&printed);
    ck_assert_msg(slice_equals(json, expected), "%.*s is not %.*s", SLICE_WHOLE(json), SLICE_WHOLE(expected));
}

TEST(defaults_are_left_out_but_no_data)
{
    const enum message_json_style api = MESSAGE_JSON_API;
    expect_shape(api, BYTES("\x10\x00\xf8\x01\x07"), "{\"@unknown\":\"+AEH\"}");
    expect_shape(api, BYTES("\x3a\x03\xf8\x01\x07"), "{\"parts\":[{\"@unknown\":\"+AEH\"}]}");
    expect_shape(api, BYTES("\x18\x01\x28\x01"),
                 "{\"color\":\"RED\",\"@unknown\":\"GAE=\"}"); /* a number as the name */
    expect_shape(api, BYTES("\x0a\x02\x10\x01\x0a\x02\x28\x01"), "{\"inner\":{\"lease_id\":\"1\",\"color\":\"RED\"}}");
}

TEST(an_any_of_a_foreign_type_or_with_corrupt_content_is_kept)
{
    expect_shape(MESSAGE_JSON_API, BYTES("\x4a\x08\x0a\x03x/Y\x12\x01\xff"),
                 "{\"any\":{\"@type\":\"x/Y\",\"@unknown\":\"/w==\"}}");
    expect_shape(MESSAGE_JSON_API, BYTES("\x4a\x11\x0a\x0cshapes.Shape\x12\x01\xff"), "{\"@unknown\":\"ShEKDHNo");
}

TEST(only_a_row_with_nested_unknown_fields_needs_its_bytes_to_be_reloaded)
{
    expect_shape(MESSAGE_JSON_RELOADABLE, BYTES("\xf8\x01\x07"), "{\"@unknown\":\"+AEH\"}");
    expect_shape(MESSAGE_JSON_RELOADABLE, BYTES("\x3a\x03\xf8\x01\x07"), "}],\"@bytes\":\"OgP4AQc=\"}");
    expect_shape(MESSAGE_JSON_RELOADABLE, BYTES("\x4a\x05\x0a\x03x/Y"), "\"x/Y\"},\"@bytes\":");
}

TEST(a_flat_row_has_every_field_and_one_json_type_for_each)
{
    expect_flat("{}", "{\"inner\":null,\"lease_id\":0,\"name\":\"\",\"key\":\"\",\"color\":\"NONE\",\"numbers\":[],"
                      "\"parts\":[],\"named\":{},\"any\":null,\"flag\":null,\"ratio\":null,\"maybe\":null,");
    expect_flat("{\"parts\":[{\"lease_id\":\"-9007199254740993\"}]}",
                "[{\"inner\":null,\"lease_id\":-9007199254740993,");
    expect_flat("{\"color\":7}", "\"color\":\"7\",");
    expect_flat("{\"maybe\":0}", "\"maybe\":0,");
    expect_flat("{\"ratio\":2}", "\"ratio\":2.0,");
    expect_flat("{\"ratio\":\"-Infinity\"}", "\"ratio\":-1e999,");
    expect_flat("{\"ratio\":\"NaN\"}", "\"ratio\":null,");
    expect_flat("{\"wrapped\":\"18446744073709551615\"}", "\"wrapped\":18446744073709551615,");
    expect_flat("{\"time\":\"2024-02-29T23:59:59Z\",\"duration\":\"-0.5s\"}",
                "\"time\":\"2024-02-29 23:59:59.000000000Z\",\"duration\":-0.500000000,");
}

TEST(a_flat_row_that_is_too_large_omits_defaults)
{
    /* Each item of `parts` is empty, and takes 3 bytes without its defaults. */
    static char parts[2 * 12'000];
    for (size_t i = 0; i < sizeof parts; i += 2) parts[i] = '\x3a';

    const struct slice wide = {parts, 2000};
    expect_shape(MESSAGE_JSON_FLAT, wide, "\"color\":\"NONE\",\"numbers\":[],\"parts\":[{},{},");
    expect_shape(MESSAGE_JSON_FLAT, wide, ",\"@sparse\":true}");
    expect_shape(MESSAGE_JSON_FLAT, (struct slice){parts, sizeof parts}, "{\"parts\":[{},{},");
}

TEST(a_flat_row_has_the_defaults_of_proto2)
{
    /* message M { optional int64 a = 1 [default = 5]; optional E b = 2; }  enum E { X = 3; } */
    const struct slice descriptors = BYTES("\x0a\x2c\x22\x1e\x0a\x01M"
                                           "\x12\x0a\x0a\x01"
                                           "a\x18\x01\x28\x03\x3a\x01"
                                           "5"
                                           "\x12\x0d\x0a\x01"
                                           "b\x18\x02\x20\x01\x28\x0e\x32\x02.E"
                                           "\x2a\x0a\x0a\x01"
                                           "E\x12\x05\x0a\x01X\x10\x03");
    expect_in(descriptors, "M", MESSAGE_JSON_FLAT, BYTES(""), "{\"a\":5,\"b\":\"X\"}");
}

TEST(other_bytes_and_unknown_types_are_errors)
{
    ck_assert_ptr_nonnull(print(SHAPE, slice_of("\x1a\x05truncated")));
    ck_assert_ptr_nonnull(print(SHAPE, slice_of("\x0a\x02\x1a\x05"))); /* truncated within `inner` */
    ck_assert_ptr_nonnull(print(slice_of("shapes.Other"), slice_of("")));
}

TEST(what_is_nested_too_deeply_is_unknown)
{
    /* Each level is the field `inner`, with a length of two bytes. */
    uint8_t nested[3 * 500];
    for (size_t at = 0; at < sizeof nested; at += 3) {
        const size_t rest = sizeof nested - at - 3;
        memcpy(nested + at, (uint8_t[]){0x0a, (uint8_t)(rest | 0x80), (uint8_t)(rest >> 7)}, 3);
    }
    expect_shape(MESSAGE_JSON_API, slice_of_bytes(nested, sizeof nested), "{\"inner\":{\"@unknown\":\"CoAA\"}}");
}

TEST(a_corrupt_row_is_printed_or_rejected)
{
    struct random random;
    random_seed(&random, unit_seed(1));

    for (size_t i = 1; i < SAMPLE_COUNT; i++) {
        char bytes[SAMPLE_BYTES_MAX];
        const struct slice message = encode(samples[i], bytes);

        for (uint64_t round = 0; round < unit_rounds(300); round++) {
            char *changed = &bytes[random_below(&random, message.size)];
            const char original = *changed;
            *changed = (char)random_below(&random, 256);
            ck_assert(print(SHAPE, message) != NULL || buffer_bytes(&printed)[buffer_count(&printed) - 1] == '}');
            (void)message_json_print(shapes(), SHAPE, message, MESSAGE_JSON_FLAT, &printed);
            *changed = original;
        }
    }
}
