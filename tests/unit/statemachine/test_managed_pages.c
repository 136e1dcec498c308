/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_pages.c - a query's page ends before it is too large for a reply. table_cases.py tests the wrappers. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include "base/text.h"
#include "lockstep/table.h"
#include "statemachine/runtime/managed/managed.h"

/* The first byte of a row is its key. */
static bool blob_keys(struct lockstep_index_keys *keys, const void *row)
{
    struct lockstep_key key = {};
    lockstep_key_int(&key, *(const char *)((const struct lockstep_bytes *)row)->at);
    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_rank = {.name = "rank", .keys = blob_keys};
static const struct lockstep_table_spec blobs = {.name = "blob", .indexes = {&by_rank}};

static struct direct machine;
static const struct lockstep_index_spec *order;
static char pages[64]; /* the ids of each page, followed by a bar */

static void blob_put(struct lockstep_state *state, char id, char rank, size_t kibibytes)
{
    static char row[LOCKSTEP_STATE_VALUE_BYTES_MAX];
    row[0] = rank;
    (void)lockstep_table_put(state, &blobs, (struct lockstep_bytes){&id, 1},
                             (struct lockstep_bytes){row, kibibytes << 10}, nullptr);
}

static int blobs_fill(struct lockstep_state *state)
{
    const size_t kibibytes[] = {900, 900, 900, 2048, 1};
    for (size_t i = 0; i < sizeof kibibytes / sizeof kibibytes[0]; i++)
        blob_put(state, (char)('a' + i), (char)(10 * i), kibibytes[i]);

    lockstep_timer_set(state, lockstep_text("read"), 0, lockstep_text(""));
    return 0;
}

static int blobs_read_pages(struct lockstep_state *state, struct lockstep_bytes)
{
    struct lockstep_bytes token = {};
    pages[0] = 0;

    do {
        struct lockstep_scan scan = {.table = &blobs, .index = order, .page_token = token};
        for (size_t page_bytes = 0; lockstep_scan_next_in_page(state, &scan, &page_bytes);)
            text_append(pages, sizeof pages, "%s", lockstep_string(state, scan.id));

        text_append(pages, sizeof pages, "|");
        token = lockstep_scan_token(state, &scan);
    } while (token.count > 0);
    return 0;
}

static int blobs_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes)
{
    return blobs_read_pages(state, name);
}

static void blobs_open(void)
{
    static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&blobs}};
    static const struct lockstep_method list = {.kind = LOCKSTEP_METHOD_QUERY, .handler = blobs_read_pages};
    static const struct lockstep_service service = {.size = sizeof service, .method_count = 1, .methods = &list};
    static const struct lockstep_managed definition = {.size = sizeof definition,
                                                       .name = "blobs",
                                                       .version = "1",
                                                       .apply = blobs_read_pages,
                                                       .query = blobs_read_pages,
                                                       .on_timer = blobs_on_timer,
                                                       .init = blobs_fill,
                                                       .service = &service,
                                                       .schema = &schema};
    static struct lockstep_machine table;

    table = managed_machine(&definition);
    direct_open(&machine, &table);
    order = &by_rank;
}

static void blobs_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(blobs_open, blobs_close);

TEST_LOOP(a_page_ends_before_the_row_that_does_not_fit_and_has_at_least_one, 0, 2)
{
    order = _i == 0 ? nullptr : &by_rank;
    ck_assert_int_eq(direct_ask(&machine, "read"), 0);
    ck_assert_str_eq(pages, "ab|c|d|e|");
}

TEST(the_query_of_a_service_gets_what_a_grpc_client_accepts)
{
    struct lockstep_call step = {.size = sizeof step, .has_request = true, .client = ""};
    ck_assert_int_eq(machine.table->serve(machine.machine, &step), 0);
    ck_assert_str_eq(pages, "abc|de|");
}

TEST(a_command_gets_whole_pages)
{
    ck_assert_int_eq(direct_say(&machine, "read"), 0);
    ck_assert_str_eq(pages, "abcde|");
}

TEST(a_call_without_a_reply_gets_whole_pages)
{
    direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_str_eq(pages, "abcde|");
}
