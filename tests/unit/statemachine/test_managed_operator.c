/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_operator.c - the operator's methods of a managed machine, and the figures for `status`. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "statemachine/runtime/managed/managed.h"

static struct direct machine;
static struct lockstep_machine table;

/* "KEY SIZE" stores so many bytes 'v', and "KEY" deletes the key. */
static int sized_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command), *space = strchr(text, ' ');
    if (space == NULL) return lockstep_delete(state, command) ? 0 : 1;
    size_t bytes = strtoul(space + 1, NULL, 10);
    lockstep_put(state, (struct lockstep_bytes){text, (size_t)(space - text)},
                 (struct lockstep_bytes){memset(lockstep_scratch(state, bytes), 'v', bytes), bytes});
    return 0;
}

static void sized_open(void)
{
    static const struct lockstep_managed sized = {
        .size = sizeof(struct lockstep_managed), .name = "sized", .version = "1", .apply = sized_apply};
    table = managed_machine(&sized);
    direct_open(&machine, &table);
}

static void sized_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(sized_open, sized_close);

static void expect_usage(uint64_t bytes, uint64_t quota, uint64_t keys)
{
    struct pb_usage usage;
    ck_assert_int_eq(direct_request(&machine, KIND_GET_USAGE, slice_of("")), 0);
    ck_assert(pb_read(direct_reply(&machine), &usage));
    ck_assert(usage.managed && usage.bytes == bytes && usage.quota == quota && usage.keys == keys);
}

static struct pb_list_keys_response list_keys(const char *prefix, const char *after, uint32_t count)
{
    struct pb_list_keys_response response;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_KEYS,
                                   &(struct pb_list_keys_request){slice_of(prefix), slice_of(after), count, false}),
                     0);
    ck_assert(pb_read(direct_reply(&machine), &response));
    return response;
}

/* expected  "KEY SIZE VALUE," for each pair */
static void expect_page(struct pb_list_keys_response page, const char *expected, uint64_t left)
{
    char text[100] = "";
    for (struct pb_stored_pair pair; pb_next(&page.pairs, &pair);)
        text_append(text, sizeof text, "%.*s %d %.*s,", SLICE_WHOLE(pair.key), (int)pair.size, SLICE_WHOLE(pair.value));
    ck_assert_str_eq(text, expected);
    ck_assert_uint_eq(page.left, left);
}

static struct application_totals figures_now(void)
{
    static struct application figures;
    managed_runtime.report(machine.machine, &figures);
    return figures.totals;
}

TEST(usage_counts_keys_and_values_and_limits_sets_the_quota) /* MS8 */
{
    direct_say(&machine, "ab 10");
    expect_usage(76, 2147483648, 1);
    ck_assert_int_eq(direct_operate(&machine, ".limits {\"quota\":100}"), 0);
    ck_assert_int_eq(direct_operate(&machine, ".limits {\"quota\":0}"), 0);
    expect_usage(76, 100, 1);
    const struct application_totals figures = figures_now();
    ck_assert(figures.is_managed && figures.keys == 1 && figures.bytes == 76 && figures.quota_bytes == 100);
}

TEST(pairs_are_listed_by_prefix_after_a_key_up_to_a_limit)
{
    expect_page(list_keys("", "", 0), "", 0);
    direct_say(&machine, "a 0");
    direct_say(&machine, "b\xff 2");
    direct_say(&machine, "b 1");
    expect_page(list_keys("", "", 0), "a 0 ,b 1 v,b\xff 2 vv,", 0);
    expect_page(list_keys("b", "", 1), "b 1 v,", 1);
    expect_page(list_keys("b", "b", 0), "b\xff 2 vv,", 0);
    expect_page(list_keys("", "b\xff", 0), "", 0);
}

TEST(page_of_the_longest_keys_and_values_fits_into_a_reply)
{
    char text[LOCKSTEP_STATE_KEY_BYTES_MAX + 32];
    for (int i = 0; i < 500; i++) {
        snprintf(text, sizeof text, "%0*d %d", LOCKSTEP_STATE_KEY_BYTES_MAX, i,
                 i == 0 ? LOCKSTEP_STATE_VALUE_BYTES_MAX : 300);
        ck_assert_int_eq(direct_say(&machine, text), 0);
    }
    struct pb_list_keys_response page = list_keys("", "", 0);
    struct pb_stored_pair pair;
    ck_assert_uint_eq(page.left, 21);
    ck_assert_uint_eq(page.pairs.count + page.left, 500);
    ck_assert(pb_next(&page.pairs, &pair));
    ck_assert_uint_eq(pair.key.size, LOCKSTEP_STATE_KEY_BYTES_MAX);
    ck_assert_uint_eq(pair.size, LOCKSTEP_STATE_VALUE_BYTES_MAX);
    ck_assert_uint_eq(pair.value.size, MANAGED_LISTED_BYTES_MAX);

    const struct slice too_long = {text, LOCKSTEP_STATE_KEY_BYTES_MAX + 1};
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_KEYS, &(struct pb_list_keys_request){.after = too_long}),
                     LOCKSTEP_MALFORMED);
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_KEYS, &(struct pb_list_keys_request){.prefix = too_long}),
                     LOCKSTEP_MALFORMED);
    text[LOCKSTEP_STATE_KEY_BYTES_MAX] = 0;
    expect_page(list_keys(text, text, 0), "", 0);
}

TEST(page_has_at_most_10000_pairs)
{
    char text[32];
    for (int i = 0; i < 10003; i++) {
        snprintf(text, sizeof text, "%d 0", i);
        direct_say(&machine, text);
    }
    ck_assert_uint_eq(list_keys("", "", 20000).left, 3);
}

TEST(malformed_requests_are_refused_and_change_nothing)
{
    static const struct {
        enum pb_kind kind;
        const char *request;
        int32_t code;
    } cases[] = {
        {KIND_GET_USAGE, "\10", LOCKSTEP_MALFORMED},
        {KIND_LIST_KEYS, "\n\2a", LOCKSTEP_MALFORMED},
        {KIND_LIST_KEYS, "\30\x80\x80\x80\x80\x10", LOCKSTEP_MALFORMED}, /* count: 2^32 */
        {KIND_SET_LIMITS, "\10\5\10", LOCKSTEP_MALFORMED},
        {KIND_SET_LIMITS, "\10\5\10\5", LOCKSTEP_MALFORMED},
        {KIND_SET_LIMITS, "\10\5\20\5", LOCKSTEP_MALFORMED}, /* quota and turns */
        {KIND_SET_LIMITS, "\10\5\20\1\30\xff\xff\xff\xff\xff\xff\xff\xff\xff\1",
         LOCKSTEP_MALFORMED}, /* their sum wraps */
        {KIND_ASK, "\n\3a/1", LOCKSTEP_NO_METHOD},
        {KIND_SHOW, "", LOCKSTEP_NO_METHOD},
        {(enum pb_kind)255, "", LOCKSTEP_NO_METHOD},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct pb_error error;
        ck_assert_msg(direct_request(&machine, cases[i].kind, slice_of(cases[i].request)) == cases[i].code, "case %zu",
                      i);
        ck_assert(pb_read(direct_reply(&machine), &error) && error.code == (uint32_t)cases[i].code &&
                  error.message.size > 0);
    }
    expect_usage(0, 2147483648, 0);
}

TEST(margin_is_a_hundredth_an_average_pair_or_the_refused_growth)
{
    direct_operate(&machine, ".limits {\"quota\":10000}");
    direct_say(&machine, "a 5");
    ck_assert_uint_eq(figures_now().margin_bytes, 100);
    direct_say(&machine, "b 865");
    ck_assert_uint_eq(figures_now().margin_bytes, 500);
    ck_assert_int_eq(direct_say(&machine, "c 9435"), LOCKSTEP_OVER_QUOTA);
    ck_assert_int_eq(direct_say(&machine, "a 5"), 0);
    ck_assert_uint_eq(figures_now().margin_bytes, 9500);
    ck_assert_int_eq(direct_say(&machine, "c 135"), 0);
    ck_assert_uint_eq(figures_now().margin_bytes, 400);
}
