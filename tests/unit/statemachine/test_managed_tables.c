/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_tables.c - the tables that a managed state machine describes. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/text.h"
#include "statemachine/host_map.h"
#include "statemachine/runtime/managed/managed.h"

static struct direct machine;
static struct lockstep_machine table;
static enum { BEHAVES, WRITES, FAILS } behaviour;
static char large[LOCKSTEP_STATE_VALUE_BYTES_MAX];

static int notes_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    return lockstep_delete(state, command) ? 0 : 1;
}

static struct lockstep_bytes as_it_is(struct lockstep_state *state, struct lockstep_bytes id,
                                      struct lockstep_bytes value)
{
    (void)state, (void)id;
    return value;
}

static struct lockstep_bytes as_text(struct lockstep_state *state, struct lockstep_bytes id,
                                     struct lockstep_bytes value)
{
    (void)id;
    return lockstep_format(state, "{\"text\":%s}", lockstep_json_string(state, value));
}

static int notes_tables(struct lockstep_state *state, struct lockstep_page *page)
{
    lockstep_prefix_table(state, page, "json", "j/", as_it_is);
    lockstep_prefix_table(state, page, "text", "t/", as_text);
    (void)lockstep_table(page, "view", LOCKSTEP_UNCOUNTED);

    if (behaviour == WRITES) lockstep_delete(state, lockstep_text("j/a"));
    return behaviour == FAILS ? -1 : 0;
}

static void notes_open(void)
{
    static const struct lockstep_managed notes = {
        .size = sizeof notes, .name = "notes", .version = "1", .apply = notes_apply, .tables = notes_tables};
    behaviour = BEHAVES;
    table = managed_machine(&notes);
    direct_open(&machine, &table);
}

static void notes_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(notes_open, notes_close);

static void store_bytes(const char *key, const char *value, size_t bytes)
{
    struct lockstep_map *map = machine.host.map;
    lk_assert(map->put(map, 0, lockstep_text(key), (struct lockstep_bytes){value, bytes}) == 0);
    lk_assert(map->commit(map) == 0);
}

static void store(const char *key, const char *value)
{
    store_bytes(key, value, strlen(value));
}

#define ROWS(name, ...) (&(struct pb_list_rows_request){.table = slice_of(name), __VA_ARGS__})

static struct pb_list_rows_response read_page(const struct pb_list_rows_request *request)
{
    struct pb_list_rows_response page;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, request), 0);
    ck_assert(pb_read(direct_reply(&machine), &page));
    return page;
}

/* expected  the ids, with a ! after each that has an error, and a + if more rows follow */
static void expect_ids(const struct pb_list_rows_request *request, const char *expected)
{
    char ids[64] = "";
    struct pb_list_rows_response page = read_page(request);
    for (struct pb_table_row row; pb_next(&page.rows, &row);)
        text_append(ids, sizeof ids, "%.*s%s", SLICE_WHOLE(row.id), row.error.size > 0 ? "!" : "");

    if (page.more) text_append(ids, sizeof ids, "+");
    ck_assert_str_eq(ids, expected);
}

static void expect_found(const char *key, const char *expected)
{
    struct lockstep_bytes value;
    ck_assert(managed_runtime.find(machine.machine, lockstep_text(key), &value));
    ck_assert_msg(slice_is(slice_of_bytes(value.at, value.count), expected), "%.*s", (int)value.count,
                  (const char *)value.at);
}

TEST(tables_are_listed_with_their_sizes)
{
    store("j/", "no row");
    store("j/a", "{}");

    char text[64] = "";
    struct pb_list_tables_response response;
    ck_assert_int_eq(direct_request(&machine, KIND_LIST_TABLES, slice_of("")), 0);
    ck_assert(pb_read(direct_reply(&machine), &response));
    for (struct pb_table_summary item; pb_next(&response.tables, &item);)
        text_append(text, sizeof text, "%.*s=%d ", SLICE_WHOLE(item.name), item.uncounted ? -1 : (int)item.rows);
    ck_assert_str_eq(text, "json=1 text=0 view=-1 ");
}

TEST(a_page_without_options_has_only_the_fields_of_release_0_6)
{
    store("j/a", "{}");
    ck_assert(!read_page(ROWS("json")).knows_options);
    ck_assert(read_page(ROWS("json", .flat = true)).knows_options);
}

TEST(a_page_continues_after_an_id_in_both_directions_even_if_that_row_is_gone)
{
    static const char *const keys[] = {"i", "j/", "j/a", "j/b", "j/c", "j0", "t/d"};
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++) store(keys[i], "{}");

    expect_ids(ROWS("json", .count = 2), "ab+");
    expect_ids(ROWS("json", .count = 3), "abc");
    expect_ids(ROWS("json", .reverse = true), "cba");
    expect_ids(ROWS("json", .id = slice_of("b")), "b");

    ck_assert_int_eq(direct_say(&machine, "j/b"), 0);
    expect_ids(ROWS("json", .after = slice_of("b")), "c");
    expect_ids(ROWS("json", .after = slice_of("b"), .reverse = true), "a");
}

TEST(a_prefix_selects_ids_and_a_table_that_would_ignore_it_rejects_the_request)
{
    static const char *const keys[] = {"j/a", "j/b", "j/b1", "j/b2", "j/c"};
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++) store(keys[i], "{}");

    const struct slice b = slice_of("b");
    expect_ids(ROWS("json", .prefix = b, .count = 2), "bb1+");
    expect_ids(ROWS("json", .prefix = b, .after = slice_of("b1")), "b2");
    expect_ids(ROWS("json", .prefix = b, .after = slice_of("0")), "bb1b2");
    expect_ids(ROWS("json", .prefix = b, .reverse = true), "b2b1b");

    ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, ROWS("view", .prefix = b)), LOCKSTEP_MALFORMED);
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, ROWS("json", .index = b)), LOCKSTEP_NO_SUCH_NAME);
}

TEST(wrong_requests_are_rejected)
{
    const struct slice id = slice_of("a");
    const struct {
        const struct pb_list_rows_request *request;
        int32_t code;
    } cases[] = {
        {ROWS("json", .id = id), LOCKSTEP_ABSENT},
        {ROWS("jso", .id = id), LOCKSTEP_NO_SUCH_NAME},
        {&(struct pb_list_rows_request){.table = {"json\0x", 6}}, LOCKSTEP_NO_SUCH_NAME},
        {ROWS("json", .id = id, .after = id), LOCKSTEP_MALFORMED},
        {ROWS("json", .after = {large, 8193}), LOCKSTEP_MALFORMED},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++)
        ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, cases[i].request), cases[i].code);
}

TEST(a_description_that_writes_or_fails_costs_only_its_request)
{
    store("j/a", "{}");

    behaviour = WRITES;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, ROWS("json", .count = 1)), LOCKSTEP_READ_ONLY);
    ck_assert(pb_read(direct_reply(&machine), &(struct pb_error){0}));

    behaviour = FAILS;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_ROWS, ROWS("json", .count = 1)), LOCKSTEP_FAULTED);
    ck_assert_int_eq(direct_say(&machine, "j/a"), 0);
}

static uint64_t visits;
static struct lockstep_map real_map;

static bool counting_next(struct lockstep_map *map, uint32_t keyspace, struct lockstep_range *range)
{
    visits++;
    return real_map.next(map, keyspace, range);
}

TEST(a_page_visits_only_its_own_rows_whatever_the_size_of_the_table)
{
    real_map = *machine.host.map;
    machine.host.map->next = counting_next;

    const int size_max = getenv("LOCKSTEP_FULL") != NULL ? 2500000 : 25000;
    for (int size = 2500, stored = 0; size <= size_max; size *= 10) {
        char key[16];
        for (; stored < size; stored++) {
            snprintf(key, sizeof key, "j/%07d", stored);
            store(key, "{}");
        }

        /* One further visit shows that more rows follow. */
        visits = 0;
        snprintf(key, sizeof key, "%07d", size / 2);
        ck_assert_int_eq(direct_request(&machine, KIND_LIST_TABLES, slice_of("")), 0);
        ck_assert(read_page(ROWS("json", .after = slice_of(key), .count = 25)).more);
        ck_assert_uint_eq(visits, 26);

        visits = 0;
        ck_assert(read_page(ROWS("json", .count = UINT32_MAX, .reverse = true)).more);
        ck_assert_uint_eq(visits, 1001);
    }
}

TEST(a_large_row_gets_its_own_page_and_an_oversized_one_hides_no_other)
{
    memset(large, 'x', sizeof large);
    store("t/a", "");
    store_bytes("t/b", large, sizeof large - 32);
    store_bytes("t/c", large, sizeof large - 16);
    store("t/d", "");

    expect_ids(ROWS("text", .count = 4), "a+");
    expect_ids(ROWS("text", .after = slice_of("a")), "b+");
    expect_ids(ROWS("text", .after = slice_of("b")), "c!+");
    expect_ids(ROWS("text", .after = slice_of("c")), "d");
}

TEST(a_row_becomes_one_printable_line_and_a_debugger_finds_rows_and_keys)
{
    store("j/a", " {\n\"a b\" : [ -0.5E+3, 10, true, false, null, { } ],\t\"\" : \"\\ud800\\/\" }\n");
    expect_found("json/a", "{\"a b\":[-0.5E+3,10,true,false,null,{}],\"\":\"\\ud800\\/\"}");

    const char hostile[] = "\"\\\n\0\x1b\x7f\xc2\x9b\xff\xc3\xa9";
    store_bytes("t/a/b", hostile, sizeof hostile - 1);
    expect_found("text/a/b", "{\"text\":\"\\\"\\\\\\u000a\\u0000\\u001b\\u007f\\u009b\\udcff\xc3\xa9\"}");

    store("text/raw", "value");
    expect_found("text/raw", "value");
}

TEST(invalid_json_is_an_error_of_its_row)
{
    static const char *const texts[] = {"",
                                        "[]",
                                        "{",
                                        "{}{}",
                                        "{a:1}",
                                        "{\"a\"}",
                                        "{\"a\":1,}",
                                        "{\"a\":01}",
                                        "{\"a\":1.}",
                                        "{\"a\":1e}",
                                        "{\"a\":- 1}",
                                        "{\"a\":1 2}",
                                        "{\"a\":nan}",
                                        "{\"a\":[1}}",
                                        "{\"\n\":1}",
                                        "{\"\\x\":1}",
                                        "{\"\\u12\":1}",
                                        "{\"\\"};
    store("j/b", "{}");
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        store("j/a", texts[i]);
        expect_ids(ROWS("json", .count = 2), "a!b");
    }

    /* Such nesting would overflow the stack. */
    memset(large, '[', sizeof large);
    memcpy(large, "{\"\":", 4);
    store_bytes("j/a", large, sizeof large);
    expect_ids(ROWS("json", .count = 2), "a!+");
}

static int return_always(void *context)
{
    (void)context;
    return true;
}

TEST(a_page_can_be_interrupted) /* H9 */
{
    store("j/a", "{}");
    store("j/b", "{}");
    machine.host.should_return = return_always;
    expect_ids(ROWS("json", .count = 0), "a");

    machine.host.should_return = NULL;
    expect_ids(ROWS("json", .count = 0), "ab");
}
