/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_indexes.c - the tables and indexes of lockstep/table.h: writes, builds, upgrades and repairs. */
#include "tests/unit/statemachine/items_rig.h"

#include <stdlib.h>

TEST_FIXTURE(items_open, items_close);

static void expect_text(const void *text, const char *part)
{
    ck_assert_msg(strstr(text, part) != NULL, "\"%s\" lacks \"%s\"", (const char *)text, part);
}

/* --- reading and writing --- */

TEST(a_duplicate_is_rejected_without_naming_the_other_row)
{
    items_upgrade(ALL);
    ck_assert_int_eq(PUT(1, .code = 7), 0);
    ck_assert_int_eq(PUT(1, .code = 7, .rank = 1), 0);

    ck_assert_int_eq(PUT(2, .code = 7), LOCKSTEP_GRPC_ALREADY_EXISTS);
    ck_assert_str_eq((char *)machine.reply, "another row has the same key in the unique index item.code");
    ck_assert_int_eq(DELETE(1), 0);
    ck_assert_int_eq(PUT(2, .code = 7), 0);
}

static int run_mistake(struct lockstep_state *state)
{
    static const char long_id[LOCKSTEP_STATE_KEY_BYTES_MAX];
    static const struct lockstep_table_spec undeclared = {.name = "other"};
    const struct lockstep_bytes row = {&model[0], sizeof model[0]};
    const struct lockstep_table_spec *items = &version.items;

    switch (writing.id) {
    case 0: return lockstep_table_put(state, items, lockstep_text(""), row, NULL);
    case 1: return lockstep_table_put(state, items, (struct lockstep_bytes){long_id, sizeof long_id}, row, NULL);
    case 2: return lockstep_table_put(state, items, (struct lockstep_bytes){long_id, 3999}, row, NULL);
    case 3: return lockstep_table_put(state, items, lockstep_text("1"), lockstep_text("no item"), NULL);
    case 4: return lockstep_table_put(state, &undeclared, lockstep_text("1"), row, NULL);
    case 5: return lockstep_scan_open(state, &(struct lockstep_scan){.table = items, .index = &by_code});
    default: return lockstep_scan_open(state, &(struct lockstep_scan){.table = items, .index = &by_group, .to = row});
    }
}

TEST_LOOP(a_mistake_rejects_the_call_whatever_it_returns, 0, 7)
{
    static const int32_t codes[] = {LOCKSTEP_GRPC_INVALID_ARGUMENT, LOCKSTEP_BAD_SIZE, LOCKSTEP_BAD_SIZE};
    items_upgrade(GROUP);
    writing.id = (unsigned)_i;
    action = run_mistake;

    ck_assert_int_eq(direct_say(&machine, "mistake"), _i < 3 ? codes[_i] : LOCKSTEP_FAULTED);
    ck_assert_uint_eq(items_report()->totals.keys, 0);
}

TEST_LOOP(a_row_that_cannot_be_decoded_is_not_stored_even_without_an_index, 0, 2)
{
    items_upgrade(_i == 0 ? 0 : GROUP);
    const struct write wanted = {.id = 1, .item = {.exists = true, .is_unreadable = true}, .is_raw = true};

    ck_assert_int_eq(items_write(wanted), LOCKSTEP_FAULTED);
    ck_assert_uint_eq(items_report()->totals.keys, 0);
}

TEST(a_token_is_valid_only_for_its_own_scan_and_stays_within_the_bounds)
{
    struct lockstep_key key;
    struct lockstep_key bound;
    items_upgrade(ALL);
    items_fill(40);
    const struct lockstep_scan own = {.index = &by_group, .prefix = items_group_key(&key, 1, NULL)};
    ck_assert_int_eq(items_read_page(own, "", 2), 0);
    char token[sizeof reading.token];
    memcpy(token, reading.token, sizeof token);

    const struct lockstep_scan others[] = {{.index = &by_group},
                                           {.index = &by_group, .prefix = items_group_key(&bound, 2, NULL)},
                                           {.index = &by_group, .prefix = own.prefix, .reverse = true},
                                           {.index = &by_tag},
                                           {0}};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++)
        ck_assert_int_eq(items_read_page(others[i], token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);

    for (char *digit = token; *digit != 0; digit++) {
        const char original = *digit;
        *digit = original == '0' ? '1' : '0';
        ck_assert_int_eq(items_read_page(own, token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);
        *digit = 0;
        if (digit > token) ck_assert_int_eq(items_read_page(own, token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);
        *digit = original;
    }

    /* A genuine token from before the lower bound. */
    ck_assert_int_eq(items_read_page((struct lockstep_scan){0}, "", 1), 0);
    ck_assert_int_eq(items_read_page((struct lockstep_scan){.from = lockstep_text("0030")}, reading.token, 1), 0);
    ck_assert_uint_eq(reading.ids[0], 30);
}

/* --- upgrades --- */

TEST(a_new_index_is_built_in_steps_although_the_version_text_is_unchanged) /* TB2, TB3 */
{
    items_fill(LARGE);
    items_upgrade(GROUP);
    ck_assert_str_eq(items_dry_run(), "");
    ck_assert_int_eq(items_read_index(&by_group), LOCKSTEP_GRPC_FAILED_PRECONDITION);
    expect_text(machine.reply, "the index item.group is still being built");

    const struct application_backfill progress = items_report()->backfills[0];
    ck_assert_str_eq(progress.name, "item_group");
    ck_assert(progress.done > 0 && progress.done < LARGE && progress.total == LARGE && progress.is_stopped == 0);

    ck_assert_uint_gt(items_settle(), 0);
    ck_assert_uint_eq(items_report()->backfill_count, 0);
    ck_assert_int_eq(items_read_index(&by_group), 0);
    ck_assert_uint_eq(reading.count, LARGE);
}

TEST(a_build_uses_no_timer_and_a_timer_waits_for_it)
{
    items_fill(LARGE);
    items_upgrade(ALL);
    ck_assert_uint_eq(items_report()->totals.timer_ns, NEVER); /* an older runtime finds nothing to deliver */

    machine.time_ns = LOCKSTEP_SECONDS(1);
    items_set_timers(1);
    while (items_report()->backfill_count > 0) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(timer_count, 1);

    machine.time_ns += BACKGROUND_RETRY_NS;
    items_settle();
    ck_assert(timer_count == 2 && items_report()->totals.dead_letters == 0);
}

TEST(a_build_gets_its_share_of_a_tick_that_is_full_of_timers)
{
    step_cost = 100;
    items_fill(LARGE);
    items_upgrade(GROUP);
    machine.time_ns = LOCKSTEP_SECONDS(1);
    items_set_timers(10000);

    /* The build needs 44 more steps, and the timers need ten ticks. */
    for (int i = 0; i < 3; i++) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_int_eq(items_read_index(&by_group), 0);
    ck_assert(timer_count > 1000 && timer_count < 10000);
}

TEST(a_verification_advances_beside_a_backlog_of_timers)
{
    items_upgrade(TAG);
    items_fill(LARGE);
    ck_assert_int_eq(PUT(LARGE, .tags = 1 << (TAGS - 1)), 0);
    items_upgrade(FEWER_TAGS);
    items_set_timers(100000);

    for (int i = 0; i < 3; i++) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert(items_read_index(&by_tag) == 0 && reading.count == LARGE && timer_count < 100000);
}

TEST(a_removed_index_frees_its_space_and_no_key_disappears)
{
    items_fill(LARGE);
    const uint64_t bytes = items_report()->totals.bytes;
    const struct lockstep_hash hash = direct_hash(&machine);
    items_upgrade(ALL);
    items_settle();
    ck_assert_uint_eq(items_report()->totals.keys, LARGE);

    items_upgrade(0);
    ck_assert(items_report()->totals.keys == LARGE && items_report()->totals.bytes > bytes &&
              items_report()->backfill_count == 3);
    items_settle();
    ck_assert(items_report()->totals.bytes == bytes && direct_hash(&machine).low == hash.low);
}

TEST(an_index_that_an_older_runtime_has_ignored_is_rebuilt) /* TB3 */
{
    items_upgrade(GROUP);
    items_fill(LARGE);
    model[LARGE] = (struct item){.exists = true};
    items_write_in_old_runtime(LARGE, (struct lockstep_bytes){&model[LARGE], sizeof model[0]});

    ck_assert_str_eq(items_dry_run(), "");
    ck_assert_int_eq(items_read_index(&by_group), LOCKSTEP_GRPC_FAILED_PRECONDITION);
    items_settle();
    ck_assert_int_eq(items_read_index(&by_group), 0);
    ck_assert_uint_eq(reading.count, LARGE + 1);
}

/* The difference is in the first row or in the last, and is a wrong or a surplus entry. */
TEST_LOOP(a_changed_function_fails_the_dry_run_and_is_rebuilt_if_forced, 0, 4) /* TB3 */
{
    const unsigned id = _i % 2 == 0 ? 0 : LARGE;
    items_upgrade(GROUP | TAG);
    items_fill(LARGE);
    ck_assert_int_eq(PUT(id, .rank = 100, .tags = 1 << (TAGS - 1)), 0);

    items_upgrade(_i < 2 ? OTHER_GROUP | TAG : GROUP | FEWER_TAGS);
    expect_text(items_dry_run(), "add the index under a new name");
    if (_i > 0)
        expect_text(items_broken_invariant(), _i < 2 ? "does not match item/2400" : "entries that match no row");

    items_settle();
    ck_assert_str_eq(items_broken_invariant(), "");
    ck_assert(items_read_index(&by_group) == 0 && items_read_index(&by_tag) == 0);
}

TEST(a_correct_index_stays_readable_while_it_is_verified_beside_writes) /* TB3 */
{
    items_upgrade(GROUP);
    items_fill(LARGE);
    items_upgrade(OTHER_GROUP);
    ck_assert(items_have_work());

    /* The verification has passed the first rows, but not the last. */
    ck_assert(DELETE(0) == 0 && DELETE(1) == 0 && PUT(LARGE, .rank = 1) == 0);
    while (items_have_work()) {
        direct_tick(&machine, LOCKSTEP_TICK);
        ck_assert_int_eq(items_read_index(&by_group), 0);
        ck_assert(!((struct managed *)machine.machine)->tables.has_sweep);
    }
}

static int raise_ranks(struct lockstep_state *state)
{
    for (struct lockstep_range rows = {.prefix = lockstep_text("item/")}; lockstep_next(state, &rows);) {
        struct item item;
        memcpy(&item, rows.value.at, sizeof item);
        item.rank++;
        lockstep_put(state, rows.key, (struct lockstep_bytes){&item, sizeof item});
    }
    return 0;
}

TEST(the_indexes_follow_the_raw_writes_of_convert) /* TB1 */
{
    items_upgrade(GROUP);
    items_fill(10);
    conversion = raise_ranks;
    items_upgrade(GROUP | FEWER_TAGS);
    ck_assert_str_eq(items_dry_run(), "");
    ck_assert(!items_have_work());
}

static int run_lookup(struct lockstep_state *state)
{
    return lockstep_scan_open(state, &(struct lockstep_scan){.table = &version.items, .index = &by_code}) ? 0 : 1;
}

TEST(only_a_command_that_adds_a_key_or_reads_waits_for_a_unique_index) /* TB4 */
{
    items_fill(LARGE);
    items_upgrade(CODE);

    /* The build has not reached the row that has the first of these codes. */
    ck_assert_int_eq(PUT(LARGE, .code = LARGE), LOCKSTEP_NOT_YET);
    ck_assert_int_eq(PUT(0, .code = 9999), LOCKSTEP_NOT_YET);
    ck_assert(PUT(LARGE - 1, .code = LARGE, .rank = 1) == 0 && PUT(LARGE, .code = 0) == 0 && DELETE(5) == 0);
    action = run_lookup;
    ck_assert_int_eq(direct_say(&machine, "lookup"), LOCKSTEP_NOT_YET);

    (void)items_settle();
    ck_assert_int_eq(PUT(LARGE, .code = LARGE), LOCKSTEP_GRPC_ALREADY_EXISTS);
    ck_assert_int_eq(PUT(0, .code = 9999), 0);
}

TEST(a_build_that_has_stopped_still_lets_no_key_in) /* TB4 */
{
    items_fill(LARGE);
    items_upgrade(CODE);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    items_upgrade(CODE);

    ck_assert(!items_have_work());
    ck_assert_int_eq(PUT(LARGE, .code = LARGE), LOCKSTEP_NOT_YET);
}

TEST(the_dry_run_rejects_a_duplicate_that_the_first_steps_find)
{
    items_fill(LARGE);
    ck_assert_int_eq(PUT(3, .code = 2), 0);
    items_upgrade(CODE);
    expect_text(items_dry_run(), "item/0001 and item/0003 have the same key in the unique index item.code;");
}

TEST(the_dry_run_names_the_first_duplicate_of_a_large_table_and_counts_the_others)
{
    items_fill(LARGE);
    for (unsigned id = LARGE; id < LARGE + 3; id++) ck_assert_int_eq(PUT(id, .code = LARGE - 1), 0);

    items_upgrade(CODE);
    expect_text(items_dry_run(), "item/2398 and item/2400 have the same key in the unique index item.code, and the "
                                 "table has 2 more duplicates");
}

TEST(duplicates_do_not_prevent_a_rollback)
{
    items_fill(10);
    ck_assert_int_eq(PUT(3, .code = 2), 0);
    items_roll_back(CODE);

    static struct runtime_check check;
    while (!check.is_complete) ck_assert_int_eq(managed_runtime.check_rows(machine.machine, &check), 0);
    expect_text(check.text, "item/0001 and item/0003 have the same key");
}

/* item.code is built before item.tag is deleted. */
TEST(the_forecast_has_the_size_of_each_index_and_the_peak_of_the_state)
{
    items_upgrade(TAG);
    for (unsigned id = 0; id < LARGE; id++) ck_assert_int_eq(PUT(id, .tags = 7, .code = (uint16_t)(id + 1)), 0);
    items_upgrade(CODE);
    ck_assert_str_eq(items_dry_run(), "");
    const struct index_forecast forecast = *managed_runtime.forecast_indexes(machine.machine);

    uint64_t peak_bytes = 0;
    while (items_have_work()) {
        direct_tick(&machine, LOCKSTEP_TICK);
        if (peak_bytes < items_report()->totals.bytes) peak_bytes = items_report()->totals.bytes;
    }
    ck_assert_double_eq_tol((double)forecast.peak_bytes, (double)peak_bytes, 100);

    const uint64_t indexed_bytes = items_report()->totals.bytes;
    items_upgrade(0);
    (void)items_settle();
    ck_assert(forecast.indexes[0][0].is_unfinished);
    ck_assert_double_eq_tol((double)forecast.indexes[0][0].bytes,
                            (double)(indexed_bytes - items_report()->totals.bytes), 200);
}

TEST(an_old_duplicate_is_reported_and_its_index_is_in_service)
{
    items_fill(LARGE);
    ck_assert_int_eq(PUT(LARGE, .code = LARGE), 0);
    items_upgrade(CODE);

    /* Whoever waits for the backfill must not see it end before the duplicate is reported. */
    while (items_have_work()) {
        direct_tick(&machine, LOCKSTEP_TICK);
        ck_assert_uint_eq(items_report()->backfill_count, 1);
    }
    ck_assert_uint_eq(items_report()->backfills[0].is_stopped, BACKFILL_FAILED);

    const struct pb_dead_letter letter = items_only_dead_letter();
    ck_assert(slice_is(letter.message.kind, "index") && slice_is(letter.message.timer, "item.code"));
    ck_assert(slice_is(letter.why, "item/2400 and item/2399 have the same key in the unique index item.code"));

    /* A runtime that does not know indexes refuses it, instead of calling a handler. */
    ck_assert_int_eq(managed_resend_dead_letter(machine.machine, letter.id), LOCKSTEP_MALFORMED);
    ck_assert_int_eq(items_resend(), LOCKSTEP_GRPC_ALREADY_EXISTS);

    ck_assert(items_read_index(&by_code) == 0 && reading.count == LARGE + 1);
    ck_assert_int_eq(PUT(7, .code = LARGE), LOCKSTEP_GRPC_ALREADY_EXISTS);

    ck_assert_int_eq(PUT(LARGE, .code = 9999), 0);
    ck_assert_int_eq(items_resend(), 0);
    items_settle();
    ck_assert(items_read_index(&by_code) == 0 && reading.count == LARGE + 1 &&
              items_report()->totals.dead_letters == 0);
}

TEST(the_dry_run_passes_a_duplicate_only_if_it_was_reported_before)
{
    items_fill(LARGE);
    ck_assert_int_eq(PUT(LARGE, .code = LARGE), 0);
    items_upgrade(CODE);
    (void)items_settle();

    items_upgrade(CODE | TAG);
    ck_assert_str_eq(items_dry_run(), "");
    (void)items_settle();
    ck_assert_uint_eq(items_report()->backfills[0].is_stopped, BACKFILL_FAILED);
    expect_text(items_broken_invariant(), "have the same key");
}

TEST(a_row_on_which_a_new_function_fails_is_found_and_can_be_deleted)
{
    items_upgrade(GROUP);
    ck_assert_int_eq(PUT(1, .code = UINT16_MAX), 0);
    items_upgrade(GROUP | CODE);
    expect_text(items_dry_run(), "the function of the index item.code fails for item/0001");
    items_settle();

    /* Without its dead letter, the build tries again. */
    ck_assert_int_eq(DELETE(1), 0);
    const struct pb_drop_dead_letter_request drop = {.id = items_only_dead_letter().id};
    ck_assert_int_eq(direct_method(&machine, KIND_DROP_DEAD_LETTER, &drop), 0);
    items_settle();
    ck_assert(items_read_index(&by_code) == 0 && items_read_index(&by_group) == 0 && reading.first_count == 0);
}

TEST(a_forced_unique_build_passes_an_unreadable_row_so_that_it_can_be_replaced) /* TB4 */
{
    items_fill(LARGE);
    ck_assert_int_eq(PUT(7, .code = 8, .is_unreadable = true), 0);
    items_upgrade(CODE);
    expect_text(items_dry_run(), "item/0007 is not a valid row; an upgrade that adds an index");

    (void)items_settle();
    ck_assert(slice_is(items_only_dead_letter().why, "item/0007 is not a valid row"));

    ck_assert_int_eq(PUT(7, .code = 9), LOCKSTEP_GRPC_ALREADY_EXISTS);
    ck_assert_int_eq(PUT(7, .code = 8), 0);
}

TEST(the_dry_run_finds_an_invalid_row_even_without_an_index)
{
    items_write_in_old_runtime(7, lockstep_text("no item"));
    ck_assert_str_eq(items_dry_run(), "item/0007 is not a valid row");
}

static int repair_first_row(struct lockstep_state *state)
{
    model[0] = (struct item){.exists = true, .code = 9999};
    items_write_in(state, (struct write){.id = 0, .item = model[0]});
    return 0;
}

TEST(the_dry_run_counts_unreadable_rows_and_passes_once_convert_repairs_them)
{
    items_upgrade(ALL);
    items_fill(LARGE);
    ck_assert(PUT(0, .code = 1, .is_unreadable = true) == 0 && PUT(LARGE, .is_unreadable = true) == 0);

    items_upgrade(OTHER_GROUP | CODE);
    ck_assert_str_eq(items_dry_run(), "item/0000 is not a valid row (2 rows cannot be read)");

    ck_assert_int_eq(DELETE(LARGE), 0);
    conversion = repair_first_row;
    items_upgrade(GROUP | CODE);
    ck_assert_str_eq(items_dry_run(), "");
}

TEST(an_unreadable_row_is_replaced_while_its_indexes_stay_in_service) /* TB2 */
{
    struct lockstep_key key;
    const struct lockstep_scan old_code = {.index = &by_code, .prefix = items_number_key(&key, 5000)};
    items_upgrade(ALL);
    items_fill(LARGE);
    ck_assert(PUT(7, .code = 5000, .is_unreadable = true) == 0 && PUT(8, .code = 9, .is_unreadable = true) == 0);
    ck_assert_int_eq(PUT(7, .code = 6000), 0);

    do {
        ck_assert(items_read_all(old_code, 1) == 0 && reading.count == 0 && reading.first_count == 0);
        ck_assert_int_eq(PUT(LARGE, .code = 6000), LOCKSTEP_GRPC_ALREADY_EXISTS);
        ck_assert(PUT(LARGE, .code = 5000) == 0 && DELETE(LARGE) == 0);
        direct_tick(&machine, LOCKSTEP_TICK);
    } while (items_have_work());

    /* The verifications name the other row, and the old entries are gone. Two rows have no tag. */
    while (items_report()->totals.dead_letters > 0) {
        struct pb_list_dead_letters_response list;
        struct pb_dead_letter letter;
        ck_assert_int_eq(direct_method(&machine, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){0}), 0);
        const bool is_found = pb_read(direct_reply(&machine), &list) && pb_next(&list.dead_letters, &letter);
        ck_assert(is_found && slice_is(letter.why, "item/0008 is not a valid row"));
        (void)direct_method(&machine, KIND_DROP_DEAD_LETTER, &(struct pb_drop_dead_letter_request){.id = letter.id});
    }
    ck_assert_uint_eq(managed_rows_count(machine.machine, MANAGED_ROW_ENTRY), 3 * LARGE - 2);
}

/* Such a runtime would rebuild an index in any other phase, and accept duplicates meanwhile. */
TEST(a_runtime_of_0_6_sees_a_verification_in_place_of_a_sweep)
{
    items_upgrade(CODE);
    ck_assert(PUT(1, .code = 1, .is_unreadable = true) == 0 && DELETE(1) == 0);

    uint64_t phase;
    const struct managed *managed = machine.machine;
    ck_assert(system_row_read(&managed->background, MANAGED_ROW_INDEX, slice_of("item.code"), &phase, sizeof phase));
    ck_assert(managed->tables.has_sweep && phase == 2);

    (void)items_settle();
    ck_assert_uint_eq(managed_rows_count(managed, MANAGED_ROW_INDEX_REPAIR), 0);
}

static int convert_in_two_passes(struct lockstep_state *state)
{
    lockstep_put(state, lockstep_text("item/0000"), lockstep_text("the format of another version"));
    return repair_first_row(state);
}

TEST(convert_may_pass_through_another_format_in_a_table_without_an_index)
{
    conversion = convert_in_two_passes;
    machine.written_by = "0";
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, SIZE_MAX), 0);
    free(snapshot);

    ck_assert(items_read_index(NULL) == 0 && reading.count == 1);
}

TEST(surplus_entries_are_swept_while_the_index_stays_readable) /* TB2, TB3 */
{
    items_upgrade(TAG);
    items_fill(LARGE);
    ck_assert_int_eq(PUT(LARGE, .tags = 1 << (TAGS - 1)), 0);
    items_upgrade(FEWER_TAGS);

    while (items_have_work()) {
        direct_tick(&machine, LOCKSTEP_TICK);
        ck_assert_int_eq(items_read_index(&by_tag), 0);
    }
    ck_assert(reading.count == LARGE && reading.first_count == LARGE);
}

static unsigned true_counts;

static int count_until_wrong(struct lockstep_state *state)
{
    for (true_counts = 0;; true_counts++) {
        struct lockstep_scan scan = {.table = &version.items, .index = &by_code};
        if (lockstep_scan_count(state, &scan) != 99) return 0;
    }
}

/* _i: 0 = the index is sound; 1 = it is being swept */
TEST_LOOP(counts_stay_true_just_beyond_the_budget_and_a_sweep_costs_the_first_one_nothing, 0, 2) /* MS18 */
{
    items_upgrade(CODE);
    items_fill(100);
    ck_assert(PUT(1, .code = 2, .is_unreadable = _i == 1) == 0 && DELETE(1) == 0);

    struct managed *managed = machine.machine;
    ck_assert_int_eq(managed->tables.has_sweep, _i == 1);
    managed->call.default_budget = 10;
    action = count_until_wrong;
    ck_assert_int_eq(direct_say(&machine, ""), LOCKSTEP_BAD_SIZE);
    ck_assert_uint_eq(true_counts, _i == 0 ? 10010 : 1);
}

/* --- crashes and substitutes --- */

static void search_for_a_crashing_timer(void)
{
    items_upgrade(GROUP | CODE);
    items_fill(LARGE);
    items_set_timers(5);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
}

TEST(a_snapshot_during_a_search_has_the_seal_and_a_restart_continues_the_search) /* BG1, TB3 */
{
    search_for_a_crashing_timer();

    /* This is what a runtime of 0.6.0 takes for a seal. */
    const struct search stored = items_snapshot_counts().search;
    ck_assert(stored.ticks_left == 0 && stored.suspect == ~machine.host.map->totals(machine.host.map, 0)->hash);

    const struct lockstep_hash hash = direct_hash(&machine);
    items_upgrade(GROUP | CODE);
    ck_assert_uint_eq(direct_hash(&machine).low, hash.low);

    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    ck_assert(timer_count == 0 && slice_is(items_only_dead_letter().message.kind, "timer"));
    (void)items_settle();
    ck_assert_uint_eq(managed_rows_count(machine.machine, MANAGED_ROW_SEARCH), 0);
}

/* The second snapshot is one of 0.6.0, which has the search in the place of the seal. */
TEST_LOOP(a_rollback_during_a_search_keeps_the_indexes, 0, 2) /* TB3 */
{
    search_for_a_crashing_timer();
    struct background_state counts = items_snapshot_counts();
    if (_i == 1) counts.search = (struct search){.ticks_left = 4096, .suspect = 1};
    items_restore_with_counts(OTHER_GROUP | CODE, counts);

    do {
        ck_assert_int_eq(PUT(LARGE, .code = LARGE), LOCKSTEP_GRPC_ALREADY_EXISTS);
        ck_assert_int_eq(items_read_index(&by_group), 0);
        direct_tick(&machine, LOCKSTEP_TICK);
    } while (items_have_work());
    ck_assert_uint_eq(timer_count, 5);
}

TEST(a_search_finds_a_step_that_crashes_beside_timers) /* BG1 */
{
    step_cost = 100;
    items_fill(LARGE);
    items_upgrade(CODE);
    items_set_timers(100);

    /* The first step and the first timer are harmless. */
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK);
    direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(timer_count, 1);

    machine.time_ns = LOCKSTEP_SECONDS(1);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    ck_assert(slice_is(items_only_dead_letter().message.timer, "item.code"));
}

TEST(a_substitute_changes_nothing_at_a_restart) /* TB3 */
{
    items_upgrade(GROUP);
    items_fill(LARGE);
    const struct lockstep_hash hash = direct_hash(&machine);

    machine.is_restart = true;
    machine.is_substitute = true;
    items_upgrade(OTHER_GROUP);
    ck_assert(direct_hash(&machine).low == hash.low && !items_have_work());
}

/* Another replica may have started from a later snapshot, whose indexes the replaced build has adopted. */
TEST(a_substitute_that_has_replayed_an_upgrade_adopts_again_as_a_version_of_its_own) /* TB3 */
{
    items_fill(LARGE);
    machine.is_substitute = true;
    items_upgrade(GROUP);
    (void)items_settle();

    machine.is_substitute = false;
    items_upgrade(GROUP);
    ck_assert(items_have_work());
}

/* --- limits and mistakes --- */

TEST(a_build_waits_for_space)
{
    machine.time_ns = LOCKSTEP_SECONDS(1);
    items_fill(LARGE);
    ck_assert_int_eq(
        direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = items_report()->totals.bytes}), 0);
    items_upgrade(ALL);
    for (int i = 0; i < 20; i++) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(items_report()->backfills[0].is_stopped, BACKFILL_NEEDS_SPACE);
    ck_assert_uint_le(items_report()->totals.bytes / 2, items_report()->totals.quota_bytes);
    ck_assert_uint_eq(version.table.due_ns(machine.machine), machine.time_ns + BACKGROUND_RETRY_NS);

    ck_assert_int_eq(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = 1 << 30}), 0);
    machine.time_ns += BACKGROUND_RETRY_NS;
    items_settle();
    ck_assert_uint_eq(items_report()->backfill_count, 0);
}

TEST(a_function_that_crashes_becomes_a_dead_letter_and_an_upgrade_tries_again) /* BG1 */
{
    items_fill(LARGE);
    items_upgrade(GROUP);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    ck_assert(!items_have_work() && slice_is(items_only_dead_letter().message.timer, "item.group"));

    items_upgrade(OTHER_GROUP);
    items_settle();
    ck_assert(items_read_index(&by_group) == 0 && items_report()->totals.dead_letters == 0);
}

TEST(a_schema_with_a_mistake_is_not_loaded)
{
    char why[128];
    struct lockstep_machine loaded = {.size = sizeof loaded};
    items_upgrade(GROUP);
    version.items.indexes[1] = &by_group;
    ck_assert_int_eq(lockstep_managed_load(&version.definition, &loaded, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_str_eq(why, "its table item has two indexes named group");

    version.items.name = "a/b";
    ck_assert_int_eq(lockstep_managed_load(&version.definition, &loaded, why, sizeof why), LOCKSTEP_EINVAL);
    expect_text(why, "the name of a table");
}

static int write_item_with_five_entries(struct lockstep_state *state)
{
    items_write_in(state, (struct write){.id = 1, .item = {.exists = true, .tags = 7, .code = 1}});

    /* The row and its entries have cost 6, so this is one more than half of the budget. */
    for (unsigned i = 0; i < LOCKSTEP_BUDGET_DEFAULT / 2 - 5; i++) (void)lockstep_get(state, lockstep_text("a"), NULL);
    return 0;
}

TEST(index_entries_count_towards_the_budget) /* MS18 */
{
    items_upgrade(ALL);
    action = write_item_with_five_entries;
    ck_assert_int_eq(direct_say(&machine, ""), 0);
    ck_assert_uint_eq(machine.budget_used, LOCKSTEP_BUDGET_DEFAULT / 2 + 1);
}
