/* SPDX-License-Identifier: Apache-2.0 */
/* test_transcode.c - tests the conventions of the JSON mapping, and that hostile input costs an error. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "proto/transcode.h"
#include "tests/support/unit.h"

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

#define BYTES(literal) ((struct transcode_bytes){(const uint8_t *)(literal), sizeof(literal) - 1})

static const struct transcode_module *const module = &transcode_module_1;
static struct transcoder *transcoder;
static struct transcode_bytes result;
static char why[TRANSCODE_WHY_BYTES];

/* Messages are written from their end, so that a length is known before its field's head. */
static uint8_t space[4 << 20], *front;

static void open_shapes(void)
{
    ck_assert_int_eq(
        module->open((struct transcode_bytes){shapes_descriptors, shapes_descriptors_bytes}, &transcoder, why), 0);
    front = space + sizeof space;
}

static void close_shapes(void)
{
    module->close(transcoder);
}

TEST_FIXTURE(open_shapes, close_shapes);

static struct transcode_bytes written(void)
{
    return (struct transcode_bytes){front, (size_t)(space + sizeof space - front)};
}

static void prepend(struct transcode_bytes bytes)
{
    front -= bytes.count;
    memcpy(front, bytes.at, bytes.count);
}

/* Make all written bytes the content of a field with this tag. */
static void wrap(struct transcode_bytes tag)
{
    uint8_t length[5];
    size_t n = 0;
    for (size_t rest = written().count; n == 0 || rest > 0; rest >>= 7)
        length[n++] = (uint8_t)((rest & 127) | (rest > 127 ? 128 : 0));
    prepend((struct transcode_bytes){length, n});
    prepend(tag);
}

static int to_protobuf(const char *json)
{
    return module->to_protobuf(transcoder, BYTES("shapes.Shape"),
                               (struct transcode_bytes){(const uint8_t *)json, strlen(json)}, &result, why);
}

static int to_json(struct transcode_bytes message)
{
    return module->to_json(transcoder, BYTES("shapes.Shape"), message, 1 << 20, &result, why);
}

static void assert_json(struct transcode_bytes message, const char *expected)
{
    ck_assert_msg(to_json(message) == 0, "%s", why);
    char *text = strndup((const char *)result.at, result.count);
    ck_assert_str_eq(text, expected);
    free(text);
}

TEST(json_follows_the_conventions_of_grpc_gateway)
{
    static const char *const rows[][2] = {
        {"", "{}"},
        {"{\"leaseId\": 9007199254740993}", "{\"lease_id\":\"9007199254740993\"}"},
        {"{\"lease_id\":\"0\",\"name\":null,\"maybe\":0}", "{\"maybe\":0}"},
        {"{\"color\":1,\"key\":\"_w\"}", "{\"key\":\"/w==\",\"color\":\"RED\"}"},
        {"{\"color\":\"RED\",\"inner\":{\"color\":\"1\"},\"x\":1}",
         "{\"inner\":{\"color\":\"RED\"},\"color\":\"RED\"}"},
        {"{\"leaseId\":9223372036854775807,\"unknown\":1}", "{\"lease_id\":\"9223372036854775807\"}"},
        {"{\"unknown\":[{}],\"name\":\"a\\nb\"}", "{\"name\":\"a\\nb\"}"},
        {"{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"flag\":true}}",
         "{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"flag\":true}}"},
        {"{\"value\":[1,{\"a\":null}],\"duration\":\"1.5s\"}", "{\"value\":[1,{\"a\":null}],\"duration\":\"1.500s\"}"},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        ck_assert_msg(to_protobuf(rows[i][0]) == 0, "%s: %s", rows[i][0], why);
        assert_json(result, rows[i][1]);
    }
}

TEST(scattered_and_repeated_parts_of_a_field_are_joined)
{
    assert_json(BYTES("\x30\x01\x10\x05\x30\x02\x10\x06"), "{\"lease_id\":\"6\",\"numbers\":[1,2]}");
}

TEST(bad_json_is_refused_with_the_name_of_its_field)
{
    static const char *const rows[][2] = {
        {"{\"inner\":{\"lease_id\":\"x\"}}", "inner.lease_id"},
        {"{\"color\":\"REDD\"}", "color"},
        {"{\"color\":\"REDD\",\"unknown\":1}", "color"},
        {"{\"parts\":[{\"named\":{\"a\":{\"color\":\"REDD\"}}}],\"unknown\":1}", "color"},
        {"{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"color\":\"REDD\"},\"unknown\":1}", "color"},
        {"{\"flag\":true,\"ratio\":1}", "ratio"},
        {"{\"name\":\"\xff\"}", "UTF-8"},
        {"{}{}", ""},
        {"{", ""},
        {"[]", ""},
        {"7", ""},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        ck_assert_msg(to_protobuf(rows[i][0]) == LOCKSTEP_EINVAL, "%s", rows[i][0]);
        ck_assert_msg(strstr(why, rows[i][1]) != NULL, "%s", why);
    }
}

TEST(deep_json_is_refused)
{
    static const char *const rows[][3] = {{"", "{\"inner\":", "}"}, {"{\"value\":", "[", "]"}, {"{'\"':", "[", "]"}};
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        char *end = stpcpy((char *)space, rows[i][0]);
        for (int depth = 0; depth < 30000; depth++) end = stpcpy(end, rows[i][1]);
        end = stpcpy(end, "null");
        for (int depth = 0; depth < 30000; depth++) end = stpcpy(end, rows[i][2]);
        strcpy(end, i > 0 ? "}" : "");
        ck_assert_msg(to_protobuf((char *)space) == LOCKSTEP_EINVAL, "%s", rows[i][0]);
        ck_assert_msg(strstr(why, "100 levels") != NULL, "%s", why);
    }
    char *end = stpcpy((char *)space, "{\"name\":\"\\\"");
    strcpy((char *)memset(end, '[', 200) + 200, "\"}");
    ck_assert_int_eq(to_protobuf((char *)space), 0);
}

TEST(json_may_nest_any_four_levels_deep)
{
    static const char *const keys[] = {"\"@type\"", "'@\\u0074ype' "};
    for (int depth = 4; depth <= 5; depth++) {
        char *end = stpcpy((char *)space, "{");
        for (int i = 0; i < depth; i++) end = stpcpy(end, "\"any\":{");
        end = stpcpy(end, "\"name\":\"@type\"");
        for (int i = 0; i < depth; i++) end += sprintf(end, ",%s:\"type.googleapis.com/shapes.Shape\"}", keys[i % 2]);
        strcpy(end, "}");
        ck_assert_msg(to_protobuf((char *)space) == (depth == 4 ? 0 : LOCKSTEP_EINVAL), "%d: %s", depth, why);
    }
}

TEST(a_deep_message_is_refused)
{
    for (int depth = 0; depth < 100000; depth++) wrap(BYTES("\x0a"));
    ck_assert_int_eq(to_json(written()), LOCKSTEP_EINVAL);
}

TEST(a_message_that_is_deep_by_any_is_refused)
{
    for (int depth = 1; depth <= 5; depth++) {
        prepend(BYTES("\x10\x01"));
        wrap(BYTES("\x12"));
        prepend(BYTES("\x0a\x20type.googleapis.com/shapes.Shape"));
        wrap(BYTES("\x4a"));
        ck_assert_int_eq(to_json(written()), depth < 5 ? 0 : LOCKSTEP_EINVAL);
    }
}

TEST(garbage_is_refused_without_a_line_on_stderr)
{
    int saved = dup(STDERR_FILENO), capture = memfd_create("stderr", 0);
    dup2(capture, STDERR_FILENO);
    int not_utf8 = to_json(BYTES("\x1a\x01\xff")), truncated = to_json(BYTES("\x1a\x05z"));
    dup2(saved, STDERR_FILENO);
    ck_assert_int_eq(not_utf8, LOCKSTEP_EINVAL);
    ck_assert_int_eq(truncated, LOCKSTEP_EINVAL);
    ck_assert_int_eq(lseek(capture, 0, SEEK_END), 0);
    close(saved);
    close(capture);
}

TEST(json_and_the_parsed_message_are_limited)
{
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), BYTES("\x50\x01"), 13, &result, why), 0);
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), BYTES("\x50\x01"), 12, &result, why),
                     LOCKSTEP_ETOOBIG);
    for (int i = 0; i < 1 << 20; i++) prepend(BYTES("\x3a\x00"));
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), written(), SIZE_MAX, &result, why),
                     LOCKSTEP_ETOOBIG);
    assert_json(BYTES(""), "{}");
}

TEST(hostile_descriptors_are_refused)
{
    const struct {
        struct transcode_bytes file;
        const char *why;
    } rows[] = {
        {BYTES("\xff"), "malformed"},
        {BYTES("\x0a\x01z\x1a\x07missing"), "missing"},
        {BYTES("\x0a\x01z\x12\x0fgoogle.protobuf\x22\x05\x0a\x03"
               "Any"),
         "already defined"},
        {BYTES("\x0a\x01z\x42\x03\xba\x3e\x00"), "not compiled"},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct transcoder *other = NULL;
        front = space + sizeof space;
        prepend(rows[i].file);
        wrap(BYTES("\x0a"));
        ck_assert_int_eq(module->open(written(), &other, why), LOCKSTEP_EINVAL);
        ck_assert_msg(strstr(why, rows[i].why) != NULL, "%s", why);
    }
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.None"), BYTES(""), 99, &result, why), LOCKSTEP_EINVAL);
}
