/* SPDX-License-Identifier: Apache-2.0 */
/* test_json_process.c - tests the conventions of the JSON mapping, and that hostile input costs an error. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "server/transcoder/json_process.h"
#include "tests/support/unit.h"

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

#define BYTES(literal) ((struct slice){(literal), sizeof(literal) - 1})

static const struct transcode_module *const module = &json_process_module;
static struct transcoder *transcoder;
static struct slice result;
static char why[TRANSCODE_WHY_BYTES];

/* Messages are written from their end, so that a length is known before its field's head. */
static uint8_t space[4 << 20], *front;

const struct transcode_module *transcode_module_load(char ret_why[TRANSCODE_WHY_BYTES])
{
    (void)ret_why;
    return &transcode_module_1;
}

int main(int argc, char **argv)
{
    json_process_main(argc, argv);
    return unit_run();
}

static void open_shapes(void)
{
    ck_assert_int_eq(
        module->open((struct slice){(const char *)shapes_descriptors, shapes_descriptors_bytes}, &transcoder, why), 0);
    front = space + sizeof space;
}

static void close_shapes(void)
{
    module->close(transcoder);
}

TEST_FIXTURE(open_shapes, close_shapes);

static struct slice written(void)
{
    return (struct slice){(const char *)front, (size_t)(space + sizeof space - front)};
}

static void prepend(struct slice bytes)
{
    front -= bytes.size;
    memcpy(front, bytes.data, bytes.size);
}

/* Make all written bytes the content of a field with this tag. */
static void wrap(struct slice tag)
{
    uint8_t length[5];
    size_t n = 0;
    for (size_t rest = written().size; n == 0 || rest > 0; rest >>= 7)
        length[n++] = (uint8_t)((rest & 127) | (rest > 127 ? 128 : 0));
    prepend((struct slice){(const char *)length, n});
    prepend(tag);
}

static int to_protobuf(const char *json)
{
    return module->to_protobuf(transcoder, BYTES("shapes.Shape"), (struct slice){json, strlen(json)}, &result, why);
}

static int to_json(struct slice message)
{
    return module->to_json(transcoder, BYTES("shapes.Shape"), message, 1 << 20, &result, why);
}

static void assert_json(struct slice message, const char *expected)
{
    ck_assert_msg(to_json(message) == 0, "%s", why);
    char *text = strndup(result.data, result.size);
    ck_assert_str_eq(text, expected);
    free(text);
}

TEST(json_follows_the_conventions_of_grpc_gateway)
{
    static const char *const rows[][2] = {
        {"", "{}"},
        {"\xef\xbb\xbf{\r\n\t\"name\": \"C:\\\\data\\u00e9\\/\"\r\n}\r\n", "{\"name\":\"C:\\\\dataé/\"}"},
        {"{\"numbers\":[1e2,25.0,0.10e1,-0],\"wrapped\":1e19}",
         "{\"numbers\":[100,25,1,0],\"wrapped\":\"10000000000000000000\"}"},
        {"{\"leaseId\":-9223372036854775808,\"numbers\":null}", "{\"lease_id\":\"-9223372036854775808\"}"},
        {"{\"values\":{\"-1\":[null,[]]}}", "{\"values\":{\"-1\":[null,[]]}}"},
        {"{\"values\":{\"0\":null}}", "{\"values\":{\"0\":null}}"},
        {"{\"leaseId\": 9007199254740993}", "{\"lease_id\":\"9007199254740993\"}"},
        {"{\"lease_id\":\"0\",\"name\":null,\"maybe\":0}", "{\"maybe\":0}"},
        {"{\"color\":1,\"key\":\"_w\"}", "{\"key\":\"/w==\",\"color\":\"RED\"}"},
        {"{\"color\":\"RED\",\"inner\":{\"color\":\"1\"}}", "{\"inner\":{\"color\":\"RED\"},\"color\":\"RED\"}"},
        {"{\"leaseId\":9223372036854775807}", "{\"lease_id\":\"9223372036854775807\"}"},
        {"{\"name\":\"a\\nb\"}", "{\"name\":\"a\\nb\"}"},
        {"{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"flag\":true}}",
         "{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"flag\":true}}"},
        {"{\"value\":[1,{\"a\":null}],\"duration\":\"1.5s\"}", "{\"value\":[1,{\"a\":null}],\"duration\":\"1.500s\"}"},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        ck_assert_msg(to_protobuf(rows[i][0]) == 0, "%s: %s", rows[i][0], why);
        memcpy(space, result.data, result.size);
        assert_json((struct slice){(const char *)space, result.size}, rows[i][1]);
    }
}

TEST(the_spelling_of_json_does_not_change_the_message) /* E11 */
{
    static const char *const spellings[] = {
        "{\"lease_id\":5,\"color\":\"RED\",\"numbers\":[1,2]}",
        "{ \"numbers\": [\"1\", 2], \"name\": \"\", \"color\": 1, \"leaseId\": \"5\" }"};
    for (size_t i = 0; i < sizeof spellings / sizeof *spellings; i++) {
        ck_assert_int_eq(to_protobuf(spellings[i]), 0);
        ck_assert_uint_eq(result.size, 8);
        ck_assert_mem_eq(result.data, "\x10\x05\x28\x01\x32\x02\x01\x02", 8);
    }
}

TEST(scattered_and_repeated_parts_of_a_field_are_joined)
{
    assert_json(BYTES("\x30\x01\x10\x05\x30\x02\x10\x06"), "{\"lease_id\":\"6\",\"numbers\":[1,2]}");
}

/* For an unknown enum value, the new parser names the value instead of the field. */
#define BAD_ENUM_TEXT (HAS_NEW_JSON_PARSER ? "REDD" : "color")

TEST(bad_json_is_refused_with_the_name_of_its_field)
{
    static const char *const rows[][2] = {
        {"{\"inner\":{\"lease_id\":\"x\"}}", "inner.lease_id"},
        {"{\"color\":\"REDD\"}", BAD_ENUM_TEXT},
        {"{\"inner\":{\"nmae\":\"a\"}}", "nmae"},
        {"{\"unknown\":null}", "unknown"},
        {"{\"parts\":[{\"leaseId\":1,\"lease_id\":2}]}", "lease_id is given twice"},
        {"{\"parts\":[{\"named\":{\"a\":{\"color\":\"REDD\"}}}]}", BAD_ENUM_TEXT},
        {"{\"any\":{\"@type\":\"type.googleapis.com/shapes.Shape\",\"color\":\"REDD\"}}", BAD_ENUM_TEXT},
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

TEST(json_that_the_library_would_read_as_something_else_is_rejected)
{
    static const char *const rows[][2] = {
        {"{\"name\":\"C:\\data\"}", "byte 13: unknown escape"},
        {"{\"name\":\"C:\\users\"}", "four hex digits"},
        {"{\"name\":\"a\nb\"}", "control character"},
        {"{name:\"a\"}", "double quotes"},
        {"{\"name\":'a'}", "expected a value"},
        {"{\"numbers\":[1,]}", "expected a value"},
        {"{\"ratio\":1.}", "expected a digit"},
        {"{\"numbers\":[7,null,9]}", "numbers cannot contain null"},
        {"{\"named\":{\"a\":null}}", "named cannot contain null"},
        {"{\"numbers\":[[1],[2]]}", "numbers cannot contain a list"},
        {"{\"numbers\":[1],\"n\\u0075mbers\":[2]}", "numbers is given twice"},
        {"{\"name\":\"a\",\"name\":null}", "name is given twice"},
        {"{\"value\":[{\"a\":1,\"a\":2}]}", "a is given twice"},
        {"{\"values\":{\"1\":1,\"01\":2}}", "leading zeros"},
        {"{\"any\":{\"parts\":[null],\"@type\":\"type.googleapis.com/shapes.Shape\"}}", "parts cannot contain null"},
        {"{\"any\":{\"@type\":\"type.googleapis.com/google.protobuf.Int64Value\",\"value\":9007199254740993.0}}",
         "integer"},
        {"{\"leaseId\":1.234567890123456789e18}", "lease_id takes an integer"},
        {"{\"leaseId\":1e-400}", "lease_id takes an integer"},
        {"{\"leaseId\":-9223372036854775809}", "lease_id is out of range"},
        {"{\"wrapped\":9007199254740993.0}", "takes an integer"},
        {"\xff\xfe{", "UTF-16"},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        ck_assert_msg(to_protobuf(rows[i][0]) == LOCKSTEP_EINVAL, "%s", rows[i][0]);
        ck_assert_msg(strstr(why, rows[i][1]) != NULL, "%s", why);
    }

    memset(stpcpy((char *)space, "{\"value\":"), '[', 30000);
    ck_assert_int_eq(to_protobuf((char *)space), LOCKSTEP_EINVAL);
    ck_assert_str_eq(why, "the JSON is nested too deeply");
}

/* libprotobuf 3.21 would need 2 GiB. The new parser stays within the limits on this input. */
#if !HAS_NEW_JSON_PARSER
TEST(json_that_needs_too_much_time_or_memory_costs_one_error) /* SV14 */
{
    char *end = stpcpy((char *)space, "{\"mask\":\"");
    for (int count = 0; count < 30000; count++) end = stpcpy(end, "aA");
    end = stpcpy(end, "(");
    for (int count = 0; count < 30000; count++) end = stpcpy(end, "a,");
    strcpy(end, "a)\"}");
    ck_assert_int_eq(to_protobuf((char *)space), LOCKSTEP_EINVAL);
    ck_assert_msg(strstr(why, "too much time or memory") != NULL, "%s", why);
    assert_json(BYTES(""), "{}");
}
#endif

TEST(the_process_is_confined_and_its_death_between_two_calls_costs_no_error) /* SV14 */
{
    char path[64], text[4096] = "";
    int child = 0;
    snprintf(path, sizeof path, "/proc/self/task/%d/children", (int)gettid());
    FILE *file = fopen(path, "r");
    ck_assert_int_eq(fscanf(file, "%d", &child), 1);
    snprintf(path, sizeof path, "/proc/%d/status", child);
    ck_assert_uint_gt(fread(text, 1, sizeof text - 1, file = freopen(path, "r", file)), 0);
    fclose(file);
    ck_assert_ptr_nonnull(strstr(text, "NoNewPrivs:\t1\nSeccomp:\t2"));
    kill(child, SIGKILL);
    ck_assert_int_eq(waitid(P_PID, (id_t)child, &(siginfo_t){0}, WEXITED | WNOWAIT), 0);
    assert_json(BYTES(""), "{}");
}

static void prefetch(struct slice message)
{
    json_process_prefetch(transcoder, BYTES("shapes.Shape"), message);
}

TEST(a_prefetch_changes_no_result)
{
    const struct slice first = BYTES("\x1a\x01x"), garbage = BYTES("\x1a\x05z"), last = BYTES("\x1a\x01y");
    prefetch(first);
    prefetch(garbage);
    prefetch(last);
    prefetch(last);
    prefetch(first);

    assert_json(BYTES("\x1a\x01z"), "{\"name\":\"z\"}"); /* was not announced */
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.None"), first, 99, &result, why), LOCKSTEP_EINVAL);
    assert_json(first, "{\"name\":\"x\"}");
    ck_assert_int_eq(to_json(garbage), LOCKSTEP_EINVAL);
    assert_json(last, "{\"name\":\"y\"}");
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), last, 5, &result, why), LOCKSTEP_ETOOBIG);

    /* The rest of that batch is abandoned. */
    prefetch(last);
    assert_json(last, "{\"name\":\"y\"}");
}

TEST(messages_beyond_the_limits_of_a_batch_are_converted_too)
{
    enum { NAME_BYTES = 10000, MESSAGES = 60 };
    front -= NAME_BYTES;
    memset(front, 1, NAME_BYTES); /* each becomes \u0001 */
    wrap(BYTES("\x1a"));

    for (int i = 0; i < MESSAGES; i++) prefetch(written());
    for (int i = 0; i < MESSAGES; i++) {
        ck_assert_int_eq(to_json(written()), 0);
        ck_assert_uint_eq(result.size, strlen("{\"name\":\"\"}") + strlen("\\u0001") * NAME_BYTES);
    }
}

TEST(a_deep_message_is_refused)
{
    for (int depth = 0; depth < 100000; depth++) wrap(BYTES("\x0a"));
    ck_assert_int_eq(to_json(written()), LOCKSTEP_EINVAL);
}

TEST(garbage_is_refused)
{
    ck_assert_int_eq(to_json(BYTES("\x1a\x01\xff")), LOCKSTEP_EINVAL);
    ck_assert_int_eq(to_json(BYTES("\x1a\x05z")), LOCKSTEP_EINVAL);
}

TEST(the_json_of_a_response_is_limited)
{
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), BYTES("\x50\x01"), 13, &result, why), 0);
    ck_assert_int_eq(module->to_json(transcoder, BYTES("shapes.Shape"), BYTES("\x50\x01"), 12, &result, why),
                     LOCKSTEP_ETOOBIG);
}

TEST(hostile_descriptors_are_refused)
{
    const struct {
        struct slice file;
        const char *why;
    } rows[] = {
        {BYTES("\xff"), "malformed"},
        {BYTES("\x0a\x01z\x1a\x07missing"), "missing"},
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
