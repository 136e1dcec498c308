/* SPDX-License-Identifier: Apache-2.0 */
/* test_json.c - protobuf messages as JSON. */
#include <string.h>

#include "proto/json.h"
#include "proto/admin.pb-c.h"
#include "tests/support/unit.h"

/* Also checks that every smaller buffer is reported as full. */
static void expect_json(const ProtobufCMessage *message, const char *expected)
{
    size_t bytes = strlen(expected);
    for (size_t capacity = 1; capacity <= bytes; capacity++) {
        struct buffer json;
        buffer_open(&json, capacity);
        struct json writer = json_to_buffer(&json);
        json_message(&writer, NULL, message);
        ck_assert_int_eq(!json.incomplete, capacity == bytes);
        if (capacity == bytes) ck_assert_mem_eq(buffer_bytes(&json), expected, bytes);
        buffer_close(&json);
    }
}

TEST(numbers_are_numbers_and_no_field_is_left_out)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    request.history = true;
    request.since = UINT64_MAX;
    expect_json(&request.base, "{\"history\":true,\"since\":18446744073709551615,\"clients\":false,\"calls\":false}\n");
}

TEST(messages_nest_and_any_text_becomes_a_valid_string)
{
    char hostile[] = "\"\\\n\033\xff\xc3\xa4", plain[] = "a", *notes[] = {hostile, plain};
    Lockstep__V1__ClusterHealth health = LOCKSTEP__V1__CLUSTER_HEALTH__INIT;
    Lockstep__V1__OverviewResponse response = LOCKSTEP__V1__OVERVIEW_RESPONSE__INIT;
    response.health = &health;
    response.notes = notes;
    response.n_notes = 2;
    expect_json(&response.base,
                "{\"format\":0,\"time_ms\":0,\"node\":\"\",\"health\":{\"level\":\"\",\"text\":\"\",\"sentence\":\"\"},"
                "\"cluster\":null,\"problems\":[],\"notes\":[\"\\\"\\\\\\n\\u001b\xef\xbf\xbd\xc3\xa4\",\"a\"],"
                "\"nodes\":[],\"events\":[],\"history\":null,\"clients\":[],\"application\":null,\"calls\":null,"
                "\"machine_metrics\":[]}\n");
}

TEST(long_binary_data_is_padded_only_at_its_end)
{
    enum { GROUPS = 700 };
    uint8_t bytes[3 * GROUPS + 1];
    char expected[4 * GROUPS + 32] = "{\"a_base64\":\"";
    char *digits = expected + strlen(expected);
    memset(bytes, 0xff, sizeof bytes);
    memset(digits, '/', sizeof bytes / 3 * 4);
    strcpy(digits + sizeof bytes / 3 * 4, "/w==\"}\n");

    struct buffer text;
    buffer_open(&text, sizeof expected);
    struct json json = json_to_buffer(&text);
    json_object(&json, NULL);
    json_bytes(&json, "a", bytes, sizeof bytes);
    json_end(&json);

    ck_assert_uint_eq(buffer_count(&text), strlen(expected));
    ck_assert_mem_eq(buffer_bytes(&text), expected, strlen(expected));
    buffer_close(&text);
}
