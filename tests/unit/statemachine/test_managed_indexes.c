/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_indexes.c - the tables and indexes of lockstep/table.h: single cases, and a comparison with a model. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/random.h"
#include "statemachine/runtime/managed/managed_internal.h"

/* --- the state machine --- */

enum { IDS = 2500, GROUPS = 4, TAGS = 3, LARGE = 2400 /* more rows than an upgrade indexes by itself */ };

struct item {
    uint8_t group, tags; /* the tags are bits */
    int8_t rank;
    uint8_t exists;
    uint16_t code; /* 0 = none */
};

/* In ascending order. A key must not confuse them. */
static const struct lockstep_bytes group_names[GROUPS] = {{"", 0}, {"a", 1}, {"a\0", 2}, {"a\1/", 3}};

static void *item_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    (void)table;
    return row.count == sizeof(struct item) ? memcpy(malloc(row.count), row.at, row.count) : NULL;
}

static void item_release(const struct lockstep_table_spec *table, void *item)
{
    (void)table;
    free(item);
}

static struct lockstep_bytes group_key(struct lockstep_key *key, unsigned group, const int *rank)
{
    key->count = 0;
    lockstep_key_text(key, group_names[group]);
    if (rank != NULL) lockstep_key_int(key, *rank);
    return lockstep_key_bytes(key);
}

static struct lockstep_bytes number_key(struct lockstep_key *key, unsigned number)
{
    key->count = 0;
    lockstep_key_uint(key, number);
    return lockstep_key_bytes(key);
}

/* With a context, this is the changed function, which differs only in rows of the rank 100. */
static bool group_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    const int rank = keys->index->context != NULL && item->rank == 100 ? 0 : item->rank;
    struct lockstep_key key;
    lockstep_index_add(keys, group_key(&key, item->group, &rank));
    return true;
}

/* Each key is added twice. With a context, the last tag is left out. */
static bool tag_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    struct lockstep_key key;
    for (unsigned i = 0; i < 2 * TAGS; i++)
        if ((item->tags >> i % TAGS & 1) != 0 && (keys->index->context == NULL || i % TAGS != TAGS - 1))
            lockstep_index_add(keys, number_key(&key, i % TAGS));
    return true;
}

static bool code_keys(struct lockstep_index_keys *keys, const void *row)
{
    const struct item *item = row;
    struct lockstep_key key;
    if (item->code != 0) lockstep_index_add(keys, number_key(&key, item->code));
    return item->code != UINT16_MAX;
}

static const struct lockstep_index_spec by_group = {.name = "group", .keys = group_keys};
static const struct lockstep_index_spec by_tag = {.name = "tag", .keys = tag_keys};
static const struct lockstep_index_spec by_code = {.name = "code", .keys = code_keys, .is_unique = true};
static const struct lockstep_index_spec by_other_group = {.name = "group", .keys = group_keys, .context = ""};
static const struct lockstep_index_spec by_fewer_tags = {.name = "tag", .keys = tag_keys, .context = ""};

enum { GROUP = 1, TAG = 2, CODE = 4, OTHER_GROUP = 8, FEWER_TAGS = 16, ALL = GROUP | TAG | CODE };

static struct direct machine;
static struct version {
    unsigned indexes;
    char text[16];
    struct lockstep_table_spec items;
    struct lockstep_schema schema;
    struct lockstep_managed definition;
    struct lockstep_machine table;
} version;

static int (*action)(struct lockstep_state *state);
static int (*conversion)(struct lockstep_state *state);
static unsigned timer_count;

static int items_run(struct lockstep_state *state, struct lockstep_bytes unused)
{
    (void)unused;
    return action(state);
}

static int items_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)name, (void)bytes;
    timer_count++;
    return lockstep_scan_open(state, &(struct lockstep_scan){.table = &version.items, .index = &by_group}) ? 0 : 1;
}

static int items_convert(struct lockstep_state *state, const char *from_version)
{
    (void)from_version;
    return conversion != NULL ? conversion(state) : 0;
}

/* All versions share one file, so only a changed function needs another text to count as another build. */
static void version_open(unsigned indexes)
{
    static const struct lockstep_index_spec *const specs[] = {&by_group, &by_tag, &by_code, &by_other_group,
                                                              &by_fewer_tags};
    version = (struct version){.indexes = indexes,
                               .items = {.name = "item", .decode = item_decode, .release = item_release},
                               .schema = {.size = sizeof version.schema, .tables = {&version.items}}};
    snprintf(version.text, sizeof version.text, "%u", 1 + indexes / OTHER_GROUP);
    for (size_t i = 0, count = 0; i < sizeof specs / sizeof specs[0]; i++)
        if ((indexes >> i & 1) != 0) version.items.indexes[count++] = specs[i];

    version.definition = (struct lockstep_managed){.size = sizeof version.definition,
                                                   .name = "items",
                                                   .version = version.text,
                                                   .apply = items_run,
                                                   .query = items_run,
                                                   .on_timer = items_on_timer,
                                                   .convert = items_convert,
                                                   .schema = &version.schema};
    version.table = managed_machine(&version.definition);
    direct_open(&machine, &version.table);
}

/* --- driving it --- */

static struct item model[IDS];

static void items_open(void)
{
    memset(model, 0, sizeof model);
    conversion = NULL;
    timer_count = 0;
    version_open(0);
}

static void items_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(items_open, items_close);

static void restore(unsigned indexes, uint8_t *snapshot, size_t bytes)
{
    static char written_by[sizeof version.text];
    const uint64_t position = machine.position;
    const uint64_t time_ns = machine.time_ns;
    memcpy(written_by, version.text, sizeof written_by);

    direct_close(&machine);
    version_open(indexes);
    machine.position = position;
    machine.time_ns = time_ns;
    machine.written_by = written_by;
    ck_assert_int_eq(direct_restore(&machine, snapshot, bytes, SIZE_MAX), 0);
    free(snapshot);
}

static void upgrade(unsigned indexes)
{
    size_t bytes;
    uint8_t *snapshot = direct_snapshot(&machine, &bytes);
    restore(indexes, snapshot, bytes);
}

static bool has_work(void)
{
    return version.table.due_ns(machine.machine) != NEVER;
}

static unsigned settle(void)
{
    unsigned ticks = 0;
    for (; has_work(); ticks++) {
        ck_assert_uint_lt(ticks, 1000);
        direct_tick(&machine, LOCKSTEP_TICK);
    }
    return ticks;
}

static const struct application *report(void)
{
    static struct application figures;
    figures.backfill_count = 0;
    managed_runtime.report(machine.machine, &figures);
    return &figures;
}

/* Why the dry run rejects the state; "" if it does not. */
static const char *dry_run(void)
{
    static struct runtime_check check;
    check = (struct runtime_check){0};
    while (!check.is_complete && managed_runtime.check_rows(machine.machine, &check) == 0) continue;
    return check.text;
}

static const char *broken_invariant(void)
{
    static char why[256];
    return version.table.invariant(machine.machine, why, sizeof why) != 0 ? why : "";
}

static struct pb_dead_letter only_dead_letter(void)
{
    struct pb_list_dead_letters_response list;
    struct pb_dead_letter letter;
    ck_assert_int_eq(direct_method(&machine, KIND_LIST_DEAD_LETTERS, &(struct pb_page_request){0}), 0);

    const bool is_read = pb_read(direct_reply(&machine), &list) && list.dead_letters.count == 1;
    const bool is_found = is_read && pb_next(&list.dead_letters, &letter);
    ck_assert(is_found);
    return letter;
}

static int32_t resend(void)
{
    return direct_method(&machine, KIND_RESEND_DEAD_LETTER, &(struct pb_dead_letter_id){.id = only_dead_letter().id});
}

static struct write {
    unsigned id;
    struct item item;
    bool is_raw; /* with lockstep_put() */
    int code;    /* that the command returns afterwards */
} writing;

static int run_write(struct lockstep_state *state)
{
    const struct lockstep_bytes key = lockstep_format(state, "item/%04u", writing.id);
    const struct lockstep_bytes id = lockstep_format(state, "%04u", writing.id);
    const struct lockstep_bytes row = {&writing.item, sizeof writing.item};

    if (writing.is_raw && writing.item.exists)
        lockstep_put(state, key, row);
    else if (writing.is_raw)
        (void)lockstep_delete(state, key);
    else if (writing.item.exists)
        (void)lockstep_table_put(state, &version.items, id, row, NULL);
    else
        (void)lockstep_table_delete(state, &version.items, id);
    return writing.code;
}

static int32_t write_item(struct write wanted)
{
    writing = wanted;
    action = run_write;
    const int32_t code = direct_say(&machine, "write");
    if (code == 0) model[wanted.id] = wanted.item;
    return code;
}

#define PUT(its_id, ...) write_item((struct write){.id = (its_id), .item = {.exists = true, __VA_ARGS__}})
#define DELETE(its_id)   write_item((struct write){.id = (its_id)})

static void fill(unsigned count)
{
    for (unsigned id = 0; id < count; id++)
        ck_assert_int_eq(PUT(id, .group = id % GROUPS, .tags = 1, .code = (uint16_t)(id + 1)), 0);
}

/* Change the map as a runtime without indexes would: it keeps the counts of the snapshot that it has restored. */
static void write_in_old_runtime(unsigned id, struct lockstep_bytes row)
{
    enum { COUNTS_AT = 3 * sizeof(uint64_t) + 2 * sizeof(struct map_totals) };
    struct lockstep_map *map = machine.host.map;
    size_t bytes;
    char key[16];
    uint8_t *before = direct_snapshot(&machine, &bytes);

    snprintf(key, sizeof key, "item/%04u", id);
    ck_assert(map->put(map, MANAGED_PAIRS, lockstep_text(key), row) == 0 && map->commit(map) == 0);

    uint8_t *after = direct_snapshot(&machine, &bytes);
    uint8_t *head = direct_machine_bytes(after);
    memcpy(head + COUNTS_AT, direct_machine_bytes(before) + COUNTS_AT, sizeof(struct background_state));
    memcpy(head + COUNTS_AT + sizeof(struct background_state), &(uint64_t){managed_head_checksum(head)}, 8);

    free(before);
    restore(version.indexes, after, bytes);
}

static struct reading {
    struct lockstep_scan scan;
    size_t page_rows;
    char token[256];
    uint64_t first_count; /* by lockstep_scan_count(), before the first row */
    size_t count;
    unsigned ids[TAGS * IDS];
} reading;

static int run_page(struct lockstep_state *state)
{
    struct lockstep_scan scan = reading.scan;
    scan.table = &version.items;
    scan.page_token = lockstep_text(reading.token);
    if (reading.count == 0) reading.first_count = lockstep_scan_count(state, &scan);

    for (size_t i = 0; i < reading.page_rows && lockstep_scan_next(state, &scan); i++) {
        const unsigned id = (unsigned)strtoul(lockstep_string(state, scan.id), NULL, 10);
        ck_assert_mem_eq(scan.row.at, &model[id], sizeof model[id]);
        reading.ids[reading.count++] = id;
    }

    snprintf(reading.token, sizeof reading.token, "%s", (const char *)lockstep_scan_token(state, &scan).at);
    return 0;
}

static int32_t read_page(struct lockstep_scan scan, const char *token, size_t rows)
{
    reading.scan = scan;
    reading.page_rows = rows;
    reading.count = 0;
    memmove(reading.token, token, strlen(token) + 1);
    action = run_page;
    return direct_ask(&machine, "page");
}

static int32_t read_all(struct lockstep_scan scan, size_t page_rows)
{
    const int32_t code = read_page(scan, "", page_rows);
    while (code == 0 && reading.token[0] != 0) ck_assert_int_eq(direct_ask(&machine, "page"), 0);
    return code;
}

static int32_t read_index(const struct lockstep_index_spec *index)
{
    return read_all((struct lockstep_scan){.index = index}, IDS);
}

static void expect_text(const void *text, const char *part)
{
    ck_assert_msg(strstr(text, part) != NULL, "\"%s\" lacks \"%s\"", (const char *)text, part);
}

/* --- reading and writing --- */

TEST(a_duplicate_is_rejected_without_naming_the_other_row)
{
    upgrade(ALL);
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
    upgrade(GROUP);
    writing.id = (unsigned)_i;
    action = run_mistake;

    ck_assert_int_eq(direct_say(&machine, "mistake"), _i < 3 ? codes[_i] : LOCKSTEP_FAULTED);
    ck_assert_uint_eq(report()->totals.keys, 0);
}

TEST(a_token_is_valid_only_for_its_own_scan_and_stays_within_the_bounds)
{
    struct lockstep_key key;
    struct lockstep_key bound;
    upgrade(ALL);
    fill(40);
    const struct lockstep_scan own = {.index = &by_group, .prefix = group_key(&key, 1, NULL)};
    ck_assert_int_eq(read_page(own, "", 2), 0);
    char token[sizeof reading.token];
    memcpy(token, reading.token, sizeof token);

    const struct lockstep_scan others[] = {{.index = &by_group},
                                           {.index = &by_group, .prefix = group_key(&bound, 2, NULL)},
                                           {.index = &by_group, .prefix = own.prefix, .reverse = true},
                                           {.index = &by_tag},
                                           {0}};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++)
        ck_assert_int_eq(read_page(others[i], token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);

    for (char *digit = token; *digit != 0; digit++) {
        const char original = *digit;
        *digit = original == '0' ? '1' : '0';
        ck_assert_int_eq(read_page(own, token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);
        *digit = 0;
        if (digit > token) ck_assert_int_eq(read_page(own, token, 2), LOCKSTEP_GRPC_INVALID_ARGUMENT);
        *digit = original;
    }

    /* A genuine token from before the lower bound. */
    ck_assert_int_eq(read_page((struct lockstep_scan){0}, "", 1), 0);
    ck_assert_int_eq(read_page((struct lockstep_scan){.from = lockstep_text("0030")}, reading.token, 1), 0);
    ck_assert_uint_eq(reading.ids[0], 30);
}

/* --- upgrades --- */

TEST(a_new_index_is_built_in_steps_although_the_version_text_is_unchanged) /* TB2, TB3 */
{
    fill(LARGE);
    upgrade(GROUP);
    ck_assert_str_eq(dry_run(), "");
    ck_assert_int_eq(read_index(&by_group), LOCKSTEP_GRPC_FAILED_PRECONDITION);
    expect_text(machine.reply, "the index item.group is still being built");

    const struct application_backfill progress = report()->backfills[0];
    ck_assert_str_eq(progress.name, "item_group");
    ck_assert(progress.done > 0 && progress.done < LARGE && progress.total == LARGE && progress.is_stopped == 0);

    ck_assert_uint_gt(settle(), 0);
    ck_assert_uint_eq(report()->backfill_count, 0);
    ck_assert_int_eq(read_index(&by_group), 0);
    ck_assert_uint_eq(reading.count, LARGE);
}

TEST(a_build_uses_no_timer_and_a_timer_waits_for_it)
{
    fill(LARGE);
    upgrade(ALL);
    ck_assert_uint_eq(report()->totals.timer_ns, NEVER); /* an older runtime finds nothing to deliver */

    struct managed *managed = machine.machine;
    machine.time_ns = LOCKSTEP_SECONDS(1);
    system_row_store(&managed->background, MANAGED_ROW_TIMER, slice_of("own"), "", 0, slice_of(""), machine.time_ns);
    while (report()->backfill_count > 0) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(timer_count, 1);

    machine.time_ns += BACKGROUND_RETRY_NS;
    settle();
    ck_assert(timer_count == 2 && report()->totals.dead_letters == 0);
}

TEST(a_removed_index_frees_its_space_and_no_key_disappears)
{
    fill(LARGE);
    const uint64_t bytes = report()->totals.bytes;
    const struct lockstep_hash hash = direct_hash(&machine);
    upgrade(ALL);
    settle();
    ck_assert_uint_eq(report()->totals.keys, LARGE);

    upgrade(0);
    ck_assert(report()->totals.keys == LARGE && report()->totals.bytes > bytes && report()->backfill_count == 3);
    settle();
    ck_assert(report()->totals.bytes == bytes && direct_hash(&machine).low == hash.low);
}

TEST(an_index_that_an_older_runtime_has_ignored_is_rebuilt) /* TB3 */
{
    upgrade(GROUP);
    fill(LARGE);
    model[LARGE] = (struct item){.exists = true};
    write_in_old_runtime(LARGE, (struct lockstep_bytes){&model[LARGE], sizeof model[0]});

    ck_assert_str_eq(dry_run(), "");
    ck_assert_int_eq(read_index(&by_group), LOCKSTEP_GRPC_FAILED_PRECONDITION);
    settle();
    ck_assert_int_eq(read_index(&by_group), 0);
    ck_assert_uint_eq(reading.count, LARGE + 1);
}

/* The difference is in the first row or in the last, and is a wrong or a surplus entry. */
TEST_LOOP(a_changed_function_fails_the_dry_run_and_is_rebuilt_if_forced, 0, 4) /* TB3 */
{
    const unsigned id = _i % 2 == 0 ? 0 : LARGE;
    upgrade(GROUP | TAG);
    fill(LARGE);
    ck_assert_int_eq(PUT(id, .rank = 100, .tags = 1 << (TAGS - 1)), 0);

    upgrade(_i < 2 ? OTHER_GROUP | TAG : GROUP | FEWER_TAGS);
    expect_text(dry_run(), "add the index under a new name");
    if (_i > 0) expect_text(broken_invariant(), _i < 2 ? "does not match item/2400" : "entries that match no row");

    settle();
    ck_assert_str_eq(broken_invariant(), "");
    ck_assert(read_index(&by_group) == 0 && read_index(&by_tag) == 0);
}

TEST(a_correct_index_stays_readable_while_it_is_verified_beside_writes) /* TB3 */
{
    upgrade(GROUP);
    fill(LARGE);
    upgrade(OTHER_GROUP);
    ck_assert(has_work());

    /* The verification has passed the first rows, but not the last. */
    ck_assert(DELETE(0) == 0 && DELETE(1) == 0 && PUT(LARGE, .rank = 1) == 0);
    while (has_work()) {
        direct_tick(&machine, LOCKSTEP_TICK);
        ck_assert_int_eq(read_index(&by_group), 0);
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
    upgrade(GROUP);
    fill(10);
    conversion = raise_ranks;
    upgrade(GROUP | FEWER_TAGS);
    ck_assert_str_eq(dry_run(), "");
    ck_assert(!has_work());
}

TEST(a_duplicate_stops_the_build_until_a_row_is_fixed)
{
    fill(LARGE);
    ck_assert_int_eq(PUT(LARGE, .code = 2), 0);
    upgrade(CODE);
    settle();
    ck_assert_uint_eq(report()->backfills[0].is_stopped, BACKFILL_FAILED);

    const struct pb_dead_letter letter = only_dead_letter();
    ck_assert(slice_is(letter.message.kind, "index") && slice_is(letter.message.timer, "item.code"));
    ck_assert(slice_is(letter.why, "item/2400 and item/0001 have the same key in the unique index item.code"));

    /* A runtime that does not know indexes refuses it, instead of calling a handler. */
    ck_assert_int_eq(managed_resend_dead_letter(machine.machine, letter.id), LOCKSTEP_MALFORMED);
    ck_assert_int_eq(resend(), LOCKSTEP_GRPC_ALREADY_EXISTS);

    ck_assert_int_eq(PUT(1, .code = 0), 0);
    ck_assert_int_eq(resend(), 0);
    settle();
    ck_assert(read_index(&by_code) == 0 && reading.count == LARGE && report()->totals.dead_letters == 0);
}

TEST(a_row_on_which_a_new_function_fails_is_found_and_can_be_deleted)
{
    upgrade(GROUP);
    ck_assert_int_eq(PUT(1, .code = UINT16_MAX), 0);
    upgrade(GROUP | CODE);
    expect_text(dry_run(), "the function of the index item.code fails for item/0001");
    settle();

    /* Without its dead letter, the build tries again. */
    ck_assert_int_eq(DELETE(1), 0);
    const struct pb_drop_dead_letter_request drop = {.id = only_dead_letter().id};
    ck_assert_int_eq(direct_method(&machine, KIND_DROP_DEAD_LETTER, &drop), 0);
    settle();
    ck_assert(read_index(&by_code) == 0 && read_index(&by_group) == 0 && reading.first_count == 0);
}

TEST(the_dry_run_finds_an_invalid_row_even_without_an_index)
{
    write_in_old_runtime(7, lockstep_text("no item"));
    ck_assert_str_eq(dry_run(), "item/0007 is not a valid row");
}

TEST(a_build_waits_for_space)
{
    machine.time_ns = LOCKSTEP_SECONDS(1);
    fill(LARGE);
    ck_assert_int_eq(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = report()->totals.bytes}), 0);
    upgrade(ALL);
    for (int i = 0; i < 20; i++) direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_eq(report()->backfills[0].is_stopped, BACKFILL_NEEDS_SPACE);
    ck_assert_uint_le(report()->totals.bytes / 2, report()->totals.quota_bytes);
    ck_assert_uint_eq(version.table.due_ns(machine.machine), machine.time_ns + BACKGROUND_RETRY_NS);

    ck_assert_int_eq(direct_method(&machine, KIND_SET_LIMITS, &(struct pb_limits){.quota = 1 << 30}), 0);
    machine.time_ns += BACKGROUND_RETRY_NS;
    settle();
    ck_assert_uint_eq(report()->backfill_count, 0);
}

TEST(a_function_that_crashes_becomes_a_dead_letter_and_an_upgrade_tries_again) /* BG1 */
{
    fill(LARGE);
    upgrade(GROUP);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    direct_tick(&machine, LOCKSTEP_TICK_AFTER_SKIP);
    ck_assert(!has_work() && slice_is(only_dead_letter().message.timer, "item.group"));

    upgrade(OTHER_GROUP);
    settle();
    ck_assert(read_index(&by_group) == 0 && report()->totals.dead_letters == 0);
}

TEST(a_schema_with_a_mistake_is_not_loaded)
{
    char why[128];
    struct lockstep_machine loaded = {.size = sizeof loaded};
    upgrade(GROUP);
    version.items.indexes[1] = &by_other_group;
    ck_assert_int_eq(lockstep_managed_load(&version.definition, &loaded, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_str_eq(why, "its table item has two indexes named group");

    version.items.name = "a/b";
    ck_assert_int_eq(lockstep_managed_load(&version.definition, &loaded, why, sizeof why), LOCKSTEP_EINVAL);
    expect_text(why, "the name of a table");
}

/* --- the model --- */

static struct random dice;

static unsigned roll(unsigned sides)
{
    return (unsigned)random_below(&dice, sides);
}

static bool model_has_code(unsigned except_id, uint16_t code)
{
    for (unsigned id = 0; id < IDS; id++)
        if (id != except_id && model[id].exists && code != 0 && model[id].code == code) return true;
    return false;
}

static struct item model_draw_item(void)
{
    return (struct item){.exists = true,
                         .group = (uint8_t)roll(GROUPS),
                         .tags = (uint8_t)roll(1 << TAGS),
                         .rank = (int8_t)((int)roll(7) - 3),
                         .code = (uint16_t)(roll(3) == 0 ? roll(200) : 0)};
}

static void model_write(void)
{
    const struct write wanted = {.id = roll(IDS),
                                 .item = roll(5) == 0 ? (struct item){0} : model_draw_item(),
                                 .is_raw = roll(4) == 0,
                                 .code = roll(8) == 0 ? 99 : 0};
    const bool adds_key = (version.indexes & CODE) != 0 && wanted.item.code != 0 &&
                          !(model[wanted.id].exists && model[wanted.id].code == wanted.item.code);

    int32_t expected = wanted.code;
    if (adds_key && model_has_code(wanted.id, wanted.item.code)) expected = LOCKSTEP_GRPC_ALREADY_EXISTS;
    if (adds_key && read_page((struct lockstep_scan){.index = &by_code}, "", 1) != 0) expected = LOCKSTEP_NOT_YET;
    ck_assert_int_eq(write_item(wanted), expected);
}

/* A row's place in an index, as a number: the key, and then the id. */
static unsigned model_place(unsigned key, unsigned id)
{
    return key * IDS + id;
}

static int model_compare_places(const void *a, const void *b)
{
    return (int)*(const unsigned *)a - (int)*(const unsigned *)b;
}

static void model_expect(struct lockstep_scan scan, unsigned *places, size_t count)
{
    scan.reverse = roll(2) == 0;
    const int32_t code = read_all(scan, 1 + roll(200));
    if (code == LOCKSTEP_GRPC_FAILED_PRECONDITION && report()->backfill_count > 0) return;

    qsort(places, count, sizeof *places, model_compare_places);
    ck_assert(code == 0 && reading.count == count && reading.first_count == count);
    for (size_t i = 0; i < count; i++) ck_assert(reading.ids[i] == places[scan.reverse ? count - 1 - i : i] % IDS);
}

static void model_scan_groups(unsigned *places)
{
    const unsigned group = roll(GROUPS);
    const int from = (int)roll(8) - 4;
    const int to = from + (int)roll(8);
    const bool has_prefix = roll(2) == 0;
    const bool has_bounds = roll(2) == 0;

    size_t count = 0;
    for (unsigned id = 0; id < IDS; id++) {
        const struct item *item = &model[id];
        if (!item->exists || ((has_prefix || has_bounds) && item->group != group)) continue;
        if (has_bounds && (item->rank < from || item->rank >= to)) continue;
        places[count++] = model_place(256U * item->group + (unsigned)(item->rank + 128), id);
    }

    struct lockstep_key keys[3];
    struct lockstep_scan scan = {.index = &by_group};
    if (has_prefix) scan.prefix = group_key(&keys[0], group, NULL);
    if (has_bounds) scan.from = group_key(&keys[1], group, &from);
    if (has_bounds) scan.to = group_key(&keys[2], group, &to);
    model_expect(scan, places, count);
}

/* Scan everything, by id or in one of the other indexes. */
static void model_scan_all(unsigned *places, const struct lockstep_index_spec *index)
{
    size_t count = 0;
    for (unsigned id = 0; id < IDS; id++) {
        if (!model[id].exists) continue;

        if (index == NULL) places[count++] = id;
        if (index == &by_code && model[id].code != 0) places[count++] = model_place(model[id].code, id);
        for (unsigned tag = 0; index == &by_tag && tag < TAGS; tag++)
            if ((model[id].tags >> tag & 1) != 0) places[count++] = model_place(tag, id);
    }
    model_expect((struct lockstep_scan){.index = index}, places, count);
}

static void model_scan(void)
{
    static unsigned places[TAGS * IDS];
    model_scan_all(places, NULL);
    if ((version.indexes & (GROUP | OTHER_GROUP)) != 0) model_scan_groups(places);
    if ((version.indexes & TAG) != 0) model_scan_all(places, &by_tag);
    if ((version.indexes & CODE) != 0) model_scan_all(places, &by_code);

    /* Duplicates from before the index stay until a row is fixed. */
    if (strstr(broken_invariant(), "have the same key") == NULL) ck_assert_str_eq(broken_invariant(), "");
}

/* A restart changes nothing, whatever phase the indexes are in. */
static void model_restart(void)
{
    const struct lockstep_hash hash = direct_hash(&machine);
    const bool had_work = has_work();
    upgrade(version.indexes);
    ck_assert(direct_hash(&machine).low == hash.low && has_work() == had_work);
}

static void model_remove_duplicates(void)
{
    for (unsigned id = 0; id < IDS; id++)
        if (model[id].exists && model_has_code(id, model[id].code)) ck_assert_int_eq(DELETE(id), 0);
    if (report()->totals.dead_letters > 0) ck_assert_int_eq(resend(), 0);
}

/* No row of the model has the rank 100, so OTHER_GROUP is another build with an equal index. */
static void model_upgrade(void)
{
    const unsigned indexes = roll(2) == 0 ? roll(ALL + 1) : version.indexes;
    const bool swaps_build = (indexes & (GROUP | OTHER_GROUP)) != 0 && roll(2) == 0;
    upgrade(swaps_build ? indexes ^ GROUP ^ OTHER_GROUP : indexes);
}

/* A tick may finish an index, but never takes back one that was right. */
static void model_tick(void)
{
    const uint64_t unfinished = report()->backfill_count;
    direct_tick(&machine, LOCKSTEP_TICK);
    ck_assert_uint_le(report()->backfill_count, unfinished + report()->totals.dead_letters);
}

TEST(tables_match_a_model_through_writes_upgrades_rollbacks_and_restores)
{
    random_seed(&dice, unit_seed(1));
    for (unsigned i = 0; i < 2 * IDS; i++) model_write();

    for (uint64_t round = 0; round < unit_rounds(600); round++) {
        for (unsigned i = roll(20); i > 0; i--) model_write();
        for (unsigned i = roll(5); i > 0; i--) model_tick();

        const unsigned id = roll(IDS);
        switch (roll(24)) {
        case 0:
        case 1: model_upgrade(); break;
        case 2: model_restart(); break;
        case 3: model_remove_duplicates(); break;
        case 4:
            if (roll(4) != 0) break;
            model[id] = model_draw_item();
            write_in_old_runtime(id, (struct lockstep_bytes){&model[id], sizeof model[id]});
            break;
        case 5:
        case 6:
        case 7: model_scan(); break;
        default: break;
        }
    }

    model_remove_duplicates();
    upgrade(ALL);
    settle();
    ck_assert_uint_eq(report()->backfill_count, 0);
    model_scan();
}
