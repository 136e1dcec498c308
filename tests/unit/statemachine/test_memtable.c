/* SPDX-License-Identifier: Apache-2.0 */
/* test_memtable.c - what the memtables of a flushed map cost, and how they fail. test_layers.c compares their answers
 * with a model. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "statemachine/map/huge_pages.h"
#include "statemachine/map/layers_internal.h"
#include "statemachine/map/map_internal.h"
#include "tests/support/heap.h"
#include "tests/support/unit.h"

enum { MIB = 1 << 20 };

static struct layers *layers;
static void *huge_page; /* the last one that was requested */

int __real_madvise(void *at, size_t bytes, int advice);
int __wrap_madvise(void *at, size_t bytes, int advice);
int __wrap_madvise(void *at, size_t bytes, int advice)
{
    if (advice == MADV_HUGEPAGE) huge_page = at;
    return __real_madvise(at, bytes, advice);
}

static void seal(void)
{
    struct lsm_sums sums;
    ck_assert_int_eq(layers_seal(layers, &sums), 0);
}

/* As after a flush, although no SSTable has the records. */
static void drop_sealed(void)
{
    ck_assert_int_eq(layers_adopt(layers, &(struct lsm_tables){0}, true, NULL), 0);
}

static void open_flushed_map(void)
{
    layers = layers_open();
    huge_page = NULL;
    seal();
    drop_sealed();
}

static void close_map(void)
{
    heap_countdown = 0;
    layers_close(layers);
    layers = NULL;
}

TEST_FIXTURE(open_flushed_map, close_map);

/* Valid until the next call. */
static struct lockstep_bytes key_of(uint32_t number)
{
    static uint32_t key;
    key = number;
    return (struct lockstep_bytes){&key, sizeof key};
}

enum action { PUT, PUT_AND_UNDO, REMOVE };

static int try_change(enum action action, struct lockstep_bytes key, size_t value_bytes)
{
    struct layers_change change;
    int rc;

    if (action == REMOVE) {
        rc = layers_remove(layers, 0, key, &change);
    } else {
        struct pair *pair = layers_allocate_pair(layers, key.count, value_bytes);
        if (pair == NULL) return LOCKSTEP_ENOMEM;

        memset(mempcpy(pair->bytes, key.at, key.count), 'v', value_bytes);
        rc = layers_put(layers, 0, pair, &change);
    }

    if (rc == 0 && action == PUT_AND_UNDO) rc = layers_undo(layers, &change);
    const int released = layers_release(layers, &change);
    return rc != 0 ? rc : released;
}

static void change_keys(enum action action, uint32_t first, uint32_t count, size_t value_bytes)
{
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < count; i++) rc = try_change(action, key_of(first + i), value_bytes);
    ck_assert_int_eq(rc, 0);
}

/* --- memory --- */

TEST_LOOP(overwrites_deletions_and_rollbacks_of_the_same_keys_reuse_their_memory, 0, 2)
{
    const size_t value_bytes = _i == 0 ? 100 : 5000;
    int64_t first_heap_bytes = 0;
    uint64_t first_size_bytes = 0;

    for (unsigned round = 0; round < 20; round++) {
        change_keys(PUT, 0, 100, value_bytes);
        change_keys(PUT, 0, 100, value_bytes);
        change_keys(PUT_AND_UNDO, 0, 200, value_bytes);
        change_keys(REMOVE, 0, 100, 0);

        if (round == 1) first_heap_bytes = heap_bytes;
        if (round == 1) first_size_bytes = layers_memtable_bytes(layers);
    }

    /* The margin is for the rounding of malloc(). */
    ck_assert_int_le(heap_bytes, first_heap_bytes + 1024);
    ck_assert_uint_eq(layers_memtable_bytes(layers), first_size_bytes);
}

TEST(the_memory_that_growing_values_leave_behind_counts_in_the_size)
{
    const int64_t before_bytes = heap_bytes;
    for (size_t value_bytes = 0; value_bytes < 1000; value_bytes += 16) change_keys(PUT, 0, 100, value_bytes);

    const uint64_t size_bytes = layers_memtable_bytes(layers);
    ck_assert_int_le(heap_bytes - before_bytes, (int64_t)(size_bytes + size_bytes / 4));

    seal();
    ck_assert_uint_eq(layers_sealed_bytes(layers), size_bytes);
    ck_assert_uint_eq(layers_memtable_bytes(layers), 0);
}

TEST(only_a_large_memtable_takes_huge_pages_and_its_flush_returns_all_memory)
{
    const int64_t before_bytes = heap_bytes;
    change_keys(PUT, 0, 4000, 1000);
    ck_assert_ptr_null(huge_page);

    change_keys(PUT, 4000, 6000, 1000);
    change_keys(PUT, 0, 10, MIB);
    ck_assert_ptr_nonnull(huge_page);
    ck_assert_uint_eq((uintptr_t)huge_page % HUGE_PAGE_BYTES, 0);

    seal();
    drop_sealed();

    /* msync() fails for an address that is not mapped. The margin is for the rounding of malloc(). */
    ck_assert_int_eq(msync(huge_page, HUGE_PAGE_BYTES, MS_ASYNC), -1);
    ck_assert_int_eq(errno, ENOMEM);
    ck_assert_int_le(heap_bytes, before_bytes + 2048);
}

static bool is_mapped(void *page)
{
    return msync(page, HUGE_PAGE_BYTES, MS_ASYNC) == 0;
}

TEST(freed_huge_pages_are_reused_as_zeros_up_to_a_limit)
{
    static const uint8_t zeros[4096];
    uint8_t *kept = memset(huge_pages_allocate(HUGE_PAGE_BYTES), 1, HUGE_PAGE_BYTES);
    uint8_t *surplus = huge_pages_allocate(HUGE_PAGE_BYTES);
    huge_pages_reset_spares(HUGE_PAGE_BYTES);

    huge_pages_free(kept, HUGE_PAGE_BYTES);
    huge_pages_free(surplus, HUGE_PAGE_BYTES);
    ck_assert(is_mapped(kept));
    ck_assert(!is_mapped(surplus));

    void *larger = huge_pages_allocate(2 * HUGE_PAGE_BYTES);
    ck_assert_ptr_ne(larger, kept);
    huge_pages_free(larger, 2 * HUGE_PAGE_BYTES);

    ck_assert_ptr_eq(huge_pages_allocate(HUGE_PAGE_BYTES), kept);
    for (size_t at = 0; at < HUGE_PAGE_BYTES; at += sizeof zeros) ck_assert_mem_eq(kept + at, zeros, sizeof zeros);

    huge_pages_free(kept, HUGE_PAGE_BYTES);
    ck_assert(is_mapped(kept));
    huge_pages_reset_spares(0);
    ck_assert(!is_mapped(kept));
}

static void do_nothing(void *context)
{
    (void)context;
}

/* Put values of 1,000 bytes, and flush them, although no SSTable gets the records. */
static void fill_and_flush(struct map *map, uint32_t count)
{
    static const char value[1000];
    struct lockstep_map *interface = &map->interface;
    int rc = 0;
    for (uint32_t i = 0; rc >= 0 && i < count; i++)
        rc = interface->put(interface, 0, key_of(i), (struct lockstep_bytes){value, sizeof value});
    ck_assert_int_ge(rc, 0);
    ck_assert_int_eq(interface->commit(interface), 0);

    ck_assert_int_eq(map_freeze(map, true), 0);
    map_thaw(map);
    map_set_tables(map, &(struct lsm_tables){0}, NULL, FLUSH_STORED);
    map_collect(map);
}

TEST(a_flushed_memtable_leaves_its_huge_pages_until_a_snapshot_finds_them_unused)
{
    static const struct lockstep_host host = {.progress = do_nothing};
    struct map *map;
    ck_assert_int_eq(map_open(&(struct map_env){.host = &host, .on_reads = do_nothing}, &map), 0);
    fill_and_flush(map, 1);

    fill_and_flush(map, 10000);
    ck_assert_uint_eq(huge_pages_spare_bytes(), HUGE_PAGE_BYTES);

    ck_assert_int_eq(map_freeze(map, false), 0);
    ck_assert_uint_eq(huge_pages_spare_bytes(), 0);
    map_thaw(map);
    map_close(map);
}

static size_t resident_huge_pages(void *memory, size_t bytes)
{
    static unsigned char are_resident[HUGE_PAGE_BYTES / 4096];
    size_t count = 0;

    for (size_t at = 0; at < bytes; at += HUGE_PAGE_BYTES) {
        ck_assert_int_eq(mincore((uint8_t *)memory + at, HUGE_PAGE_BYTES, are_resident), 0);
        count += are_resident[0] & 1;
    }
    return count;
}

TEST(a_large_hash_table_gets_its_huge_pages_one_at_a_time)
{
    enum { EXPECTED_KEYS = 300000, TABLE_BYTES = 4 * HUGE_PAGE_BYTES, STEP_KEYS = 1024 };
    struct hashed *hashed = &layers->active->hashed[0];
    hashed->expected_count = EXPECTED_KEYS;

    size_t pages = 0;
    for (uint32_t first = 0; hashed->entry_capacity < EXPECTED_KEYS; first += STEP_KEYS) {
        ck_assert_uint_le(hashed->slot_count * sizeof *hashed->slots, HUGE_PAGE_BYTES);
        change_keys(PUT, first, STEP_KEYS, 0);

        void *table = hashed->entry_capacity < EXPECTED_KEYS ? hashed->next_slots : hashed->slots;
        const size_t before = pages;
        if (table != NULL) pages = resident_huge_pages(table, TABLE_BYTES);
        ck_assert_uint_le(pages, before + 1);
    }
    ck_assert_uint_eq(pages, TABLE_BYTES / HUGE_PAGE_BYTES);
}

TEST(the_first_hash_table_begins_with_capacity_for_the_keys_of_the_trees)
{
    close_map();
    layers = layers_open();
    change_keys(PUT, 0, 1000, 0);
    seal();

    change_keys(PUT, 1000, 1, 0);
    ck_assert_uint_ge(layers->active->hashed[0].entry_capacity, 1000);
}

/* Changes of each kind, a scan, and the merge that follows a dropped flush. */
static int try_history(void)
{
    struct lsm_sums sums;
    uint64_t count = 0;
    int rc = 0;

    for (uint32_t round = 0; rc == 0 && round < 3; round++) {
        for (uint32_t i = 0; rc == 0 && i < 150; i++) rc = try_change(PUT, key_of(100 * round + i), i == 7 ? 2000 : i);
        for (uint32_t i = 0; rc == 0 && i < 20; i++) rc = try_change(PUT_AND_UNDO, key_of(1000 + i), 500);
        for (uint32_t i = 0; rc == 0 && i < 10; i++) rc = try_change(REMOVE, key_of(10 * round + i), 0);

        for (unsigned i = 0; rc == 0 && round > 0 && i < 40; i++)
            rc = layers_count(layers, 0, &(struct lockstep_range){0}, &count);
        if (rc == 0) rc = layers_seal(layers, &sums);
    }

    if (rc == 0) ck_assert_uint_eq(count, 320);
    if (rc == 0) ck_assert_int_eq(sums.weights[0], 320);
    return rc;
}

TEST(a_lack_of_memory_at_any_point_is_reported_or_harmless_and_leaks_nothing)
{
    close_map();
    const int64_t before_bytes = heap_bytes;

    bool has_failed = true;
    for (unsigned allocation = 1; has_failed; allocation++) {
        open_flushed_map();
        heap_countdown = allocation;
        const int rc = try_history();
        has_failed = heap_countdown == 0;
        close_map();

        ck_assert(rc == 0 || (has_failed && rc == LOCKSTEP_ENOMEM));
        ck_assert_int_eq(heap_bytes, before_bytes);
    }
}

/* --- order --- */

static uint64_t keys_in_trees(void)
{
    return tree_totals(memtable_tree(layers->active, 0, LSM_ADDED))->count;
}

static uint64_t count_keys(struct lockstep_range range)
{
    uint64_t count;
    ck_assert_int_eq(layers_count(layers, 0, &range, &count), 0);
    return count;
}

TEST(the_first_scan_after_many_writes_sorts_only_the_last_run)
{
    enum { COUNT = 2 * HASHED_RUN_KEYS_MAX + 100 };
    const struct hashed *hashed = &layers->active->hashed[0];

    change_keys(PUT, 0, COUNT, 0);
    ck_assert_uint_eq(keys_in_trees(), 0);
    ck_assert_uint_eq(hashed->entry_count - hashed->sorted_count, 100);

    ck_assert_uint_eq(count_keys((struct lockstep_range){0}), COUNT);
    ck_assert_uint_le(keys_in_trees(), 2);
}

TEST(a_keyspace_is_ordered_while_it_is_scanned_and_hashed_again_afterwards)
{
    change_keys(PUT, 0, 100, 0);
    for (uint32_t count = 100; count < 200; count++) {
        ck_assert_uint_eq(count_keys((struct lockstep_range){0}), count);
        change_keys(PUT, count, 1, 0);
    }
    ck_assert_uint_eq(keys_in_trees(), 200);
    ck_assert_ptr_null(layers->active->hashed[0].slots);

    /* A flush does not end that. */
    seal();
    change_keys(PUT, 200, 100, 0);
    ck_assert_uint_eq(keys_in_trees(), 100);

    change_keys(PUT, 200, HASHED_RUN_KEYS_MAX, 0);
    change_keys(PUT, 200, HASHED_RUN_KEYS_MAX, 0);
    ck_assert_uint_eq(keys_in_trees(), 0);
}

static void put_rows(const char *table, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        char key[32];
        snprintf(key, sizeof key, "%s/%u", table, i);
        ck_assert_int_eq(try_change(PUT, lockstep_text(key), 0), 0);
    }
}

TEST(a_scan_of_one_table_leaves_a_table_with_a_similar_name_hashed)
{
    put_rows("orders_new", 10);
    ck_assert_uint_eq(count_keys((struct lockstep_range){.prefix = lockstep_text("orders/1")}), 0);

    for (unsigned memtable = 0; memtable < 2; memtable++) {
        put_rows("orders", 30);
        put_rows("orders_new", 100);
        ck_assert_uint_eq(keys_in_trees(), 30);
        seal();
        drop_sealed();
    }
}

TEST(a_long_scan_moves_its_hashed_keys_into_the_trees)
{
    put_rows("orders", 100);

    struct lockstep_range range = {.prefix = lockstep_text("orders/")};
    for (unsigned i = 0; i < 50; i++) {
        const struct pair *pair;
        ck_assert_int_eq(layers_next(layers, 0, &range, &pair), 0);
        range.key = pair_key(pair);
    }
    ck_assert_uint_eq(keys_in_trees(), 100);
}

TEST(more_families_than_the_list_holds_leave_it_short_and_their_keys_are_still_found)
{
    char family[16];
    for (unsigned i = 0; i <= SCANNED_FAMILIES_MAX; i++) {
        snprintf(family, sizeof family, "user%02u", i);
        ck_assert_uint_eq(count_keys((struct lockstep_range){.prefix = lockstep_text(family)}), 0);
        if (i < SCANNED_FAMILIES_MAX) put_rows(family, 1);
    }
    ck_assert_uint_eq(layers->active->scanned.family_count, 0);

    const struct pair *pair;
    ck_assert_int_eq(layers_get(layers, 0, lockstep_text("user07/0"), &pair), 0);
    ck_assert_ptr_nonnull(pair);
}

TEST_LOOP(keys_that_a_scan_deletes_become_a_gap_only_if_they_leave_tombstones, 0, 3)
{
    enum { ONLY_ACTIVE, SEALED, SEALED_AND_OVERWRITTEN, COUNT = 8 };
    const struct lockstep_range range = {.prefix = lockstep_text("cart/")};
    ck_assert_uint_eq(count_keys(range), 0);

    put_rows("cart", COUNT);
    if (_i != ONLY_ACTIVE) seal();
    if (_i == SEALED_AND_OVERWRITTEN) put_rows("cart", COUNT);

    for (unsigned i = 0; i <= COUNT; i++) {
        const struct pair *pair;
        ck_assert_int_eq(layers_next(layers, 0, &range, &pair), 0);
        if (i < COUNT) ck_assert_int_eq(try_change(REMOVE, pair_key(pair), 0), 0);
    }
    ck_assert_int_eq(gaps_bytes(&layers->gaps) > 0, _i != ONLY_ACTIVE);
}

TEST_LOOP(a_gap_that_gets_no_memory_leaves_no_error_behind, 1, 3)
{
    errno = 0;
    heap_countdown = (unsigned)_i;
    gaps_add(&layers->gaps, (struct gap){{(const uint8_t *)"a", 1, 0}, {(const uint8_t *)"b", 1, 0}});
    const int error = errno;

    ck_assert_uint_eq(heap_countdown, 0);
    ck_assert_int_eq(error, 0);
}

TEST(gaps_beyond_an_eighth_of_the_memtable_size_replace_others)
{
    layers_size_caches(layers, 8 * MIB);
    static uint8_t low[LOCKSTEP_STATE_KEY_BYTES_MAX];
    const struct gap gap = {{low, sizeof low - 1, 0}, {low, sizeof low, 0}};

    for (uint32_t number = 0; number < MIB / sizeof low; number++) {
        memcpy(low, &number, sizeof number);
        gaps_add(&layers->gaps, gap);
    }
    ck_assert_uint_le(gaps_bytes(&layers->gaps), MIB);
    ck_assert_uint_gt(gaps_bytes(&layers->gaps), MIB / 2);
}

TEST(a_hash_table_begins_with_the_size_of_its_predecessor)
{
    change_keys(PUT, 0, 1000, 0);
    const uint32_t slot_count = layers->active->hashed[0].slot_count;

    seal();
    ck_assert_ptr_null(layers->active->hashed[0].slots);
    change_keys(PUT, 0, 1, 0);
    ck_assert_uint_eq(layers->active->hashed[0].slot_count, slot_count);
}

TEST(keys_that_come_and_go_count_in_the_size_until_the_flush)
{
    const int64_t before_bytes = heap_bytes;
    change_keys(PUT_AND_UNDO, 0, 10000, 0);

    ck_assert_int_le(heap_bytes - before_bytes, 2 * (int64_t)layers_memtable_bytes(layers));
}

TEST(a_client_who_knows_the_seed_still_cannot_make_a_search_long)
{
    enum { COUNT = 2 * HASHED_PROBES_MAX, SLOTS = 2 * COUNT };
    const struct hashed *hashed = &layers->active->hashed[0];
    const uint64_t seed = hashed->options.seed;

    for (uint32_t number = 0, count = 0; count < COUNT; number++) {
        if (lsm_key_hash(seed, key_of(number)) % SLOTS != 0) continue;

        const struct pair *pair;
        change_keys(PUT, number, 1, 0);
        ck_assert_int_eq(layers_get(layers, 0, key_of(number), &pair), 0);
        ck_assert_ptr_nonnull(pair);
        count++;
    }
    ck_assert_uint_le(hashed->longest_probes, HASHED_PROBES_MAX);
    ck_assert_uint_eq(count_keys((struct lockstep_range){0}), COUNT);

    close_map();
    open_flushed_map();
    ck_assert_uint_ne(layers->active->hashed[0].options.seed, seed);
}

struct comparison {
    struct tree *model;
    uint64_t count;
};

static int compare_with_model(void *context, struct lsm_record record, const struct pair *pair)
{
    struct comparison *comparison = context;
    const struct pair *expected = tree_at(comparison->model, comparison->count++);

    return record.weight != LSM_ADDED || expected == NULL || tree_compare_keys(pair_key(pair), pair_key(expected)) != 0;
}

/* The keys share prefixes of any length, differ in trailing zeros, and some are too long for the hash table. */
TEST_LOOP(runs_of_similar_keys_are_sorted_and_merged_as_a_tree_orders_them, 0, 2)
{
    struct random random;
    struct tree *model = tree_open();
    random_seed(&random, unit_seed(1));

    /* With runs of 50 keys, the table fills up. */
    layers->hashed_options.run_keys = _i == 0 ? 50 : 1500;
    seal();

    for (unsigned i = 0; i < 6000; i++) {
        static const uint8_t bytes[] = {0, 1, UINT8_MAX};
        struct pair *pair = pair_allocate(1 + random_below(&random, HASHED_KEY_BYTES_MAX + 10), 0);
        memset(pair->bytes, i % 2 == 0 ? 0 : UINT8_MAX, pair->key_bytes);
        for (unsigned changes = 0; changes < 3; changes++)
            pair->bytes[random_below(&random, pair->key_bytes)] = bytes[random_below(&random, sizeof bytes)];

        struct pair *old;
        ck_assert(try_change(PUT, pair_key(pair), 0) == 0 && tree_put(model, pair, &old));
        free(old);
    }

    seal();
    struct comparison comparison = {model, 0};
    ck_assert_int_eq(layers_sealed_each(layers, compare_with_model, &comparison), 0);
    ck_assert_uint_eq(comparison.count, tree_totals(model)->count);

    for (uint64_t rank = 0; rank < comparison.count; rank += 97)
        ck_assert_uint_eq(count_keys((struct lockstep_range){.to = pair_key(tree_at(model, rank))}), rank);
    tree_close(model);
}
