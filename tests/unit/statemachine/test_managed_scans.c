/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_scans.c - what a scan finds while its own call writes (TB5). */
#include "tests/unit/statemachine/items_rig.h"

#include <stdio.h>

#include "base/text.h"

TEST_FIXTURE(items_open, items_close);

/* A command that scans, and runs `body` for each row. */
static struct loop {
    struct lockstep_scan scan;
    void (*body)(struct lockstep_state *state, unsigned id);
    unsigned visits;
    char found[256]; /* the ids */
} loop;

static void loop_over(struct lockstep_state *state, struct lockstep_scan scan)
{
    while (lockstep_scan_next(state, &scan)) {
        const unsigned id = items_id(state, &scan);
        text_append(loop.found, sizeof loop.found, "%u ", id);
        ck_assert_uint_lt(loop.visits++, 10000);
        loop.body(state, id);
    }
}

static int run_loop(struct lockstep_state *state)
{
    loop_over(state, loop.scan);
    return 0;
}

static const char *found_by(struct lockstep_scan scan, void (*body)(struct lockstep_state *state, unsigned id))
{
    loop = (struct loop){.scan = scan, .body = body};
    loop.scan.table = &version.items;
    action = run_loop;
    ck_assert_int_eq(direct_say(&machine, "loop"), 0);
    return loop.found;
}

static void set(struct lockstep_state *state, unsigned id, struct item item)
{
    items_write_in(state, (struct write){.id = id, .item = item, .is_raw = id % 2 == 0});
    model[id] = item;
}

static void set_rank(struct lockstep_state *state, unsigned id, int rank)
{
    set(state, id, (struct item){.exists = true, .rank = (int8_t)rank});
}

/* The rows 1 to 3 get the ranks 10, 20 and 30. */
static void three_rows(void)
{
    items_upgrade(ALL);
    for (unsigned id = 1; id <= 3; id++) ck_assert_int_eq(PUT(id, .rank = (int8_t)(10 * id)), 0);
}

static const struct lockstep_scan by_rank = {.index = &by_group};

static void raise_rank(struct lockstep_state *state, unsigned id)
{
    set_rank(state, id, model[id].rank + (loop.scan.reverse ? -15 : 15));
}

TEST(a_row_that_the_loop_moves_ahead_does_not_come_again)
{
    three_rows();
    ck_assert_str_eq(found_by(by_rank, raise_rank), "1 2 3 ");
    ck_assert_str_eq(found_by((struct lockstep_scan){.index = &by_group, .reverse = true}, raise_rank), "3 2 1 ");
}

static void move_second_row(struct lockstep_state *state, unsigned id)
{
    (void)id;
    set_rank(state, 2, model[2].rank + 25);
}

TEST(a_row_that_is_moved_ahead_before_its_turn_comes_once)
{
    three_rows();
    ck_assert_str_eq(found_by(by_rank, move_second_row), "1 3 2 ");
}

TEST(a_row_that_is_moved_into_the_range_comes_once)
{
    struct lockstep_key key;
    three_rows();
    ck_assert_int_eq(PUT(2, .rank = 0), 0);

    const struct lockstep_scan from_five = {.index = &by_group, .from = items_group_key(&key, 0, &(int){5})};
    ck_assert_str_eq(found_by(from_five, move_second_row), "1 2 3 ");
}

static void copy_row(struct lockstep_state *state, unsigned id)
{
    set_rank(state, id + 10, model[id].rank + 1);
}

TEST_LOOP(a_row_that_the_loop_creates_is_not_found, 0, 3)
{
    three_rows();
    if (_i == 2) items_upgrade(0);
    ck_assert_str_eq(found_by(_i == 0 ? by_rank : (struct lockstep_scan){0}, copy_row), "1 2 3 ");
}

static void create_and_then_tag(struct lockstep_state *state, unsigned id)
{
    set(state, id + 10, (struct item){.exists = true});
    set(state, id + 10, (struct item){.exists = true, .tags = 2});
}

TEST(a_created_row_is_not_found_even_if_it_gets_its_key_later)
{
    items_upgrade(ALL);
    ck_assert_int_eq(PUT(1, .tags = 1), 0);
    ck_assert_str_eq(found_by((struct lockstep_scan){.index = &by_tag}, create_and_then_tag), "1 ");
}

static void delete_and_insert_all(struct lockstep_state *state, unsigned id)
{
    (void)id;
    for (unsigned other = 1; other <= 3; other++) {
        const struct item old = model[other];
        set(state, other, (struct item){0});
        set_rank(state, other, old.rank + 15);
    }
}

TEST_LOOP(a_row_that_is_deleted_and_put_again_counts_as_moved, 0, 2)
{
    three_rows();
    ck_assert_str_eq(found_by(_i == 0 ? by_rank : (struct lockstep_scan){0}, delete_and_insert_all), "1 2 3 ");
}

static uint8_t new_tags;

static void change_tags(struct lockstep_state *state, unsigned id)
{
    set(state, id, (struct item){.exists = true, .tags = new_tags, .rank = (int8_t)loop.visits});
}

TEST_LOOP(a_row_with_several_keys_comes_once_for_each_key_that_it_had, 0, 5)
{
    static const struct {
        uint8_t before, after;
        const char *found;
    } cases[] = {{7, 7, "1 1 1 "}, {3, 7, "1 1 "}, {3, 6, "1 1 "}, {1, 7, "1 "}, {7, 1, "1 "}};
    items_upgrade(ALL);
    ck_assert_int_eq(PUT(1, .tags = cases[_i].before), 0);

    new_tags = cases[_i].after;
    ck_assert_str_eq(found_by((struct lockstep_scan){.index = &by_tag}, change_tags), cases[_i].found);
}

TEST(keys_outside_the_range_give_a_row_no_further_visit)
{
    struct lockstep_key key;
    items_upgrade(ALL);
    ck_assert_int_eq(PUT(1, .tags = 5), 0);

    new_tags = 6;
    const struct lockstep_scan two_tags = {.index = &by_tag, .to = items_number_key(&key, 2)};
    ck_assert_str_eq(found_by(two_tags, change_tags), "1 ");
}

TEST(an_unreadable_row_that_the_loop_repairs_does_not_come_again)
{
    three_rows();
    ck_assert_int_eq(PUT(2, .rank = 20, .is_unreadable = true), 0);
    ck_assert_str_eq(found_by(by_rank, raise_rank), "1 2 3 ");
}

static void create_and_count(struct lockstep_state *state, unsigned id)
{
    set_rank(state, id + 10, 100);

    unsigned count = 0;
    for (struct lockstep_scan inner = loop.scan; lockstep_scan_next(state, &inner);) count++;
    text_append(loop.found, sizeof loop.found, "(%u) ", count);
}

TEST(an_inner_scan_finds_what_the_outer_loop_has_created)
{
    three_rows();
    ck_assert_str_eq(found_by(by_rank, create_and_count), "1 (4) 2 (5) 3 (6) ");
}

static int run_loop_twice(struct lockstep_state *state)
{
    ck_assert(lockstep_scan_open(state, &loop.scan));
    loop_over(state, loop.scan);
    loop_over(state, loop.scan);
    return 0;
}

TEST(each_copy_of_an_open_scan_finds_all_rows)
{
    three_rows();
    loop = (struct loop){.scan = {.table = &version.items, .index = &by_group}, .body = raise_rank};
    action = run_loop_twice;

    ck_assert_int_eq(direct_say(&machine, "twice"), 0);
    ck_assert_str_eq(loop.found, "1 2 3 1 2 3 ");
}

/* Read a page of one row, and return its token. *ret_id is 0 if there is no row. */
static struct lockstep_bytes read_one(struct lockstep_state *state, struct lockstep_bytes token, unsigned *ret_id)
{
    struct lockstep_scan page = {.table = &version.items, .index = &by_group, .page_token = token};
    *ret_id = lockstep_scan_next(state, &page) ? items_id(state, &page) : 0;
    return lockstep_scan_token(state, &page);
}

static enum { PLAIN, LOOKS_AHEAD, LISTS_MEANWHILE, GOES_BACK } paging;

/* The first row keeps its key, so another listing ends its first page there too. Each row moves the second one. */
static int run_pages(struct lockstep_state *state)
{
    struct lockstep_bytes token = lockstep_text("");
    struct lockstep_bytes first_token = token;
    unsigned id;

    do {
        if (paging == LOOKS_AHEAD) (void)read_one(state, token, &id);
        token = read_one(state, token, &id);
        if (id == 0) break;

        text_append(loop.found, sizeof loop.found, "%u ", id);
        if (id == 1) first_token = token;
        if (id == 1) set_rank(state, 10, 11);
        set_rank(state, 2, model[2].rank + 6);
        if (paging == LISTS_MEANWHILE) (void)read_one(state, lockstep_text(""), &id);
    } while (token.count > 0 && loop.visits++ < 10);

    if (paging == GOES_BACK) {
        (void)read_one(state, first_token, &id);
        ck_assert_uint_eq(id, 10);
    }
    return 0;
}

TEST_LOOP(the_pages_of_one_call_count_as_one_scan, PLAIN, GOES_BACK + 1)
{
    three_rows();
    loop = (struct loop){0};
    paging = (unsigned)_i;
    action = run_pages;

    ck_assert_int_eq(direct_say(&machine, "pages"), 0);
    ck_assert_str_eq(loop.found, "1 2 3 ");
}

static int run_work_list(struct lockstep_state *state)
{
    ck_assert(lockstep_scan_open(state, &loop.scan));
    for (struct lockstep_scan first; first = loop.scan, lockstep_scan_next(state, &first); loop.visits++) {
        const unsigned id = items_id(state, &first);
        set(state, id, (struct item){0});
        if (id + 1 < IDS) set_rank(state, id + 1, 0);
    }
    return 0;
}

TEST(each_further_loop_over_an_open_scan_begins_anew)
{
    items_upgrade(GROUP);
    ck_assert_int_eq(PUT(0, .rank = 0), 0);
    loop = (struct loop){.scan = {.table = &version.items, .index = &by_group}};
    action = run_work_list;

    ck_assert_int_eq(direct_say(&machine, "work"), 0);
    ck_assert_uint_eq(loop.visits, IDS);
}

static void move_to_last_group(struct lockstep_state *state, unsigned id)
{
    set(state, id, (struct item){.exists = true, .group = GROUPS - 1, .rank = 1});
}

TEST(a_loop_moves_each_of_many_rows_once)
{
    items_upgrade(GROUP);
    items_fill(LARGE);
    (void)found_by(by_rank, move_to_last_group);
    ck_assert_uint_eq(loop.visits, LARGE);
}

static unsigned advice_count;

static void count_advice(struct lockstep_state *state, const char *text)
{
    (void)state;
    ck_assert_ptr_nonnull(strstr(text, "a scan of the table item skips a row"));
    advice_count++;
}

TEST(the_kit_hears_once_of_a_hidden_row_that_was_created)
{
    three_rows();
    advice_count = 0;
    ((struct managed *)machine.machine)->tables.calls.advise = count_advice;

    (void)found_by(by_rank, raise_rank);
    ck_assert_uint_eq(advice_count, 0);

    (void)found_by((struct lockstep_scan){0}, copy_row);
    ck_assert_uint_eq(advice_count, 1);
}
