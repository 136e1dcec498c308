/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_json.c - the JSON of a table's row is that of the HTTP API, whose transcoder serves as the reference. */
#include "tests/support/unit.h"

#include "base/random.h"
#include "proto/transcode.h"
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
    return message_json_print(shapes(), type, message, &printed);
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

TEST(defaults_and_unknown_fields_are_left_out)
{
    ck_assert_ptr_null(print(SHAPE, slice_of_bytes("\x10\x00\xf8\x01\x07", 5)));
    ck_assert(slice_is(slice_of_buffer(&printed), "{}"));
}

TEST(other_bytes_and_unknown_types_are_errors)
{
    ck_assert_ptr_nonnull(print(SHAPE, slice_of("\x1a\x05truncated")));
    ck_assert_ptr_nonnull(print(SHAPE, slice_of("\x18\x01"))); /* a number as the name */
    ck_assert_ptr_nonnull(print(slice_of("shapes.Other"), slice_of("")));

    /* Each level is the field `inner`, with a length of two bytes. */
    uint8_t nested[3 * 500];
    for (size_t at = 0; at < sizeof nested; at += 3) {
        const size_t rest = sizeof nested - at - 3;
        memcpy(nested + at, (uint8_t[]){0x0a, (uint8_t)(rest | 0x80), (uint8_t)(rest >> 7)}, 3);
    }
    ck_assert_str_eq(print(SHAPE, slice_of_bytes(nested, sizeof nested)), "the message is nested too deeply");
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
            *changed = original;
        }
    }
}
