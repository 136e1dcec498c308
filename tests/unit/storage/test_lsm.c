/* SPDX-License-Identifier: Apache-2.0 */
/* test_lsm.c - limits, failures and the compaction policy of storage/lsm/. statemachine/test_layers.c compares its
 * answers with a model. */
#include <endian.h>
#include <stdlib.h>

#include "base/random.h"
#include "kit/sim/host/sim_disk.h"
#include "lockstep/errors.h"
#include "storage/lsm/batch.h"
#include "storage/lsm/format.h"
#include "tests/support/unit.h"

#define OK(call) ck_assert_int_eq((call), 0)
#define FIRST    "state/0000000000000001.sst"

static struct sim_disk *sim;
static struct pair *pair;
static struct sstable_info infos[LSM_TABLES_MAX];
static struct lsm_tables tables;
static struct lsm_totals written; /* of the newest table */
static uint32_t format_level;

static void setup(void)
{
    sim = sim_disk_open(1);
    pair = calloc(1, LSM_RECORD_BYTES_MAX);
    tables = (struct lsm_tables){sim_disk(sim), "state", infos, 0};
    format_level = FORMAT_LEVEL;
}

static void teardown(void)
{
    free(pair);
    sim_disk_close(sim);
    pair = NULL;
    sim = NULL;
}

TEST_FIXTURE(setup, teardown);

static struct sstable_target next_target(void)
{
    return (struct sstable_target){
        .disk = tables.disk, .directory = "state", .id = tables.count + 1, .seed = 7, .format_level = format_level};
}

static const struct pair *pair_of(uint32_t number, uint32_t key_bytes, uint32_t value_bytes)
{
    *pair = (struct pair){key_bytes, value_bytes};
    memcpy(pair->bytes, &(uint32_t){htobe32(number)}, sizeof number);
    return pair;
}

static int write_table(uint32_t count, uint32_t key_bytes, uint32_t value_bytes, int8_t weight)
{
    const struct sstable_target target = next_target();
    struct sstable_writer *writer = NULL;

    int rc = sstable_writer_open(&target, &writer);
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = sstable_writer_add(writer, (struct lsm_record){.weight = weight}, pair_of(i, key_bytes, value_bytes));
    if (rc == 0) rc = sstable_writer_finish(writer, &infos[tables.count]);
    if (rc == 0) {
        written = sstable_writer_sums(writer)->totals;
        tables.count++;
    }

    sstable_writer_close(writer);
    return rc;
}

static int compact(const struct lsm_totals *state)
{
    enum { BUDGET_BYTES = 1000 };
    const struct sstable_target target = next_target();
    struct lsm_compaction *compaction = NULL;
    struct lsm_compaction_progress progress = {0};

    int rc = lsm_compaction_open(&tables, &target, state, &compaction);
    while (rc == 0 && !progress.is_done) {
        const uint64_t before = progress.read_bytes;
        rc = lsm_compaction_step(compaction, BUDGET_BYTES, &progress);
        ck_assert_uint_lt(progress.read_bytes - before, 2 * BUDGET_BYTES);
    }

    lsm_compaction_close(compaction);
    return rc;
}

static int transfer(void)
{
    struct lsm_export *export;
    struct lsm_import *import;
    OK(lsm_export_open(&tables, &export));
    OK(lsm_import_open(&(struct lsm_import_options){.expected = written}, &import));

    int rc = 0;
    while (rc == 0 && !lsm_import_progress(import)->is_done) {
        struct lockstep_bytes batch;
        OK(lsm_export_batch(export, lsm_import_progress(import)->cursor, SIZE_MAX, &batch));
        rc = lsm_import_batch(import, batch);
    }

    lsm_import_close(import);
    lsm_export_close(export);
    return rc;
}

TEST(the_largest_incompressible_pairs_are_stored_and_transferred)
{
    struct random random;
    random_seed(&random, 1);
    random_fill(&random, pair, LSM_RECORD_BYTES_MAX);

    OK(write_table(2, LOCKSTEP_STATE_KEY_BYTES_MAX, LOCKSTEP_STATE_VALUE_BYTES_MAX, LSM_ADDED));
    OK(transfer());

    /* Now a small pair comes before a large one. */
    const struct tree_totals large = lsm_pair_totals(pair);
    OK(write_table(1, LOCKSTEP_STATE_KEY_BYTES_MAX, 10, LSM_CHANGED));
    lsm_totals_add(&written.spaces[0], large);
    OK(transfer());
}

static uintptr_t ahead_start, ahead_end;

static void note_read_ahead(const void *mapped, uint64_t bytes)
{
    if (bytes < 100000) return; /* only the pair itself */
    ahead_start = (uintptr_t)mapped;
    ahead_end = ahead_start + bytes;
}

/* SQLite scans a table in this way. */
TEST_LOOP(lookups_of_large_values_read_ahead_only_if_they_are_consecutive, 0, 3)
{
    enum { COUNT = 500, FORWARDS = 1, BACKWARDS = COUNT - 1, SCATTERED = 37 };
    const uint32_t stride = (uint32_t[]){FORWARDS, BACKWARDS, SCATTERED}[_i];
    struct disk disk = *tables.disk;
    disk.read_ahead = note_read_ahead;
    ahead_start = ahead_end = 0;

    struct sstable *table;
    OK(write_table(COUNT, 8, 4097, LSM_ADDED));
    OK(sstable_open(&disk, "state", infos, SSTABLE_MAPPED, &table));

    unsigned announced = 0;
    for (uint32_t i = 0; i < COUNT; i++) {
        const struct lsm_key key = {pair_of(i * stride % COUNT, 8, 0)->bytes, 8, 0};
        const uintptr_t start = ahead_start, end = ahead_end;
        struct sstable_entry entry;
        const struct pair *found;

        sstable_find_begin(table, key);
        OK(sstable_find(table, key, &entry));
        OK(sstable_entry_pair(table, entry, &found));
        announced += (uintptr_t)found >= start && (uintptr_t)found < end;
    }
    sstable_close(table);

    if (stride == SCATTERED)
        ck_assert_uint_eq(ahead_end, 0);
    else
        ck_assert_uint_gt(announced, COUNT * 9 / 10);
}

enum { FILTERED_KEYS = 2000 };

/* Look up as many keys as the first table has, and return how many lookups have met corruption. */
static unsigned count_corrupt_lookups(uint32_t first_key)
{
    struct sstable *table;
    unsigned count = 0;
    OK(sstable_open(tables.disk, "state", infos, SSTABLE_MAPPED, &table));

    for (uint32_t i = first_key; i < first_key + FILTERED_KEYS; i++) {
        const struct lsm_key key = {pair_of(i, 8, 0)->bytes, 8, 0};
        struct sstable_entry entry;
        bool is_likely = false;

        sstable_prefetch(table, &key, 1, &is_likely);
        sstable_find_begin(table, key);
        const int rc = sstable_find(table, key, &entry);
        ck_assert(rc == LOCKSTEP_ECORRUPT || (rc == 0 && (entry.record != NULL) == (i < FILTERED_KEYS)));
        ck_assert(is_likely || (rc == 0 && entry.record == NULL));
        count += rc != 0;
    }

    sstable_close(table);
    return count;
}

/* Zero either the hash index of the first table, or its Bloom filter. */
static void erase_lines(bool of_filter)
{
    struct sstable *table;
    uint64_t offset, bytes, file_bytes;
    OK(sstable_open(tables.disk, "state", infos, SSTABLE_BUFFERED, &table));
    ck_assert(sstable_index_extent(table, 0, &offset, &bytes));
    sstable_close(table);

    const uint64_t index_bytes = bytes / sizeof(struct sstable_line) * SSTABLE_LINES_PER_FILTER_LINE /
                                 (SSTABLE_LINES_PER_FILTER_LINE + 1) * sizeof(struct sstable_line);
    uint8_t *index = sim_disk_bytes(sim, FIRST, &file_bytes) + offset;
    if (of_filter)
        memset(index + index_bytes, 0, bytes - index_bytes);
    else
        memset(index, 0, index_bytes);
}

TEST(the_bloom_filter_keeps_most_absent_keys_from_the_hash_index)
{
    OK(write_table(FILTERED_KEYS, 8, 0, LSM_ADDED));
    ck_assert_uint_eq(count_corrupt_lookups(0), 0);

    erase_lines(false);
    ck_assert_uint_eq(count_corrupt_lookups(0), FILTERED_KEYS);
    ck_assert_uint_lt(count_corrupt_lookups(FILTERED_KEYS), FILTERED_KEYS / 50);
}

TEST(a_corrupt_bloom_filter_hides_no_key_and_fails_the_check)
{
    OK(write_table(FILTERED_KEYS, 8, 0, LSM_ADDED));
    erase_lines(true);
    ck_assert_uint_eq(count_corrupt_lookups(0), FILTERED_KEYS);

    struct sstable *table;
    OK(sstable_open(tables.disk, "state", infos, SSTABLE_BUFFERED, &table));
    ck_assert_int_eq(sstable_check(table, &(uint64_t){0}, SIZE_MAX), LOCKSTEP_ECORRUPT);
    sstable_close(table);
}

TEST(below_level_500_a_table_has_the_layout_of_release_0_4)
{
    format_level = 400;
    OK(write_table(FILTERED_KEYS, 8, 0, LSM_ADDED));
    ck_assert_uint_eq(count_corrupt_lookups(0), 0);

    /* The checksum of the same table as the writer of 0.4.0 produces it. */
    uint64_t bytes;
    const uint8_t *file = sim_disk_bytes(sim, FIRST, &bytes);
    ck_assert_uint_eq(crc32c(file, bytes), 0x60a38624);
}

TEST(an_import_with_other_totals_fails)
{
    OK(write_table(100, LOCKSTEP_STATE_KEY_BYTES_MAX, 1024, LSM_ADDED));
    OK(transfer());

    written.spaces[0].hash++;
    ck_assert_int_eq(transfer(), LOCKSTEP_ECORRUPT);
}

static int export_one_pair(struct lsm_export *export, struct lockstep_bytes cursor, struct lsm_export_tally *tally,
                           struct lockstep_bytes *ret)
{
    OK(lsm_export_batch(export, cursor, 1, ret));
    return lsm_export_verify(export, &written, tally);
}

TEST(an_export_counts_a_repeated_batch_once_and_notices_surplus_bytes_early)
{
    static struct lsm_export_tally tally;
    struct lsm_export *export;
    OK(write_table(10, 16, 100, LSM_ADDED));
    OK(lsm_export_open(&tables, &export));

    uint8_t copy[LSM_CURSOR_BYTES_MAX] = {0};
    struct lockstep_bytes cursor = {copy, 0}, batch;
    do {
        OK(export_one_pair(export, cursor, &tally, &batch));
        OK(export_one_pair(export, cursor, &tally, &batch));
        cursor.count = lsm_batch_next_cursor(batch).count;
        memcpy(copy, lsm_batch_next_cursor(batch).at, cursor.count);
    } while (cursor.count > 0);
    ck_assert_uint_eq(tally.found.spaces[0].count, 10);

    written.spaces[0].bytes = 1;
    ck_assert_int_eq(export_one_pair(export, cursor, &tally, &batch), LOCKSTEP_EMACHINE);
    lsm_export_close(export);
}

TEST(opening_and_searching_a_table_reads_no_large_value)
{
    struct sstable *table;
    struct sstable_entry entry;
    OK(write_table(10, 16, 100000, LSM_ADDED));

    OK(sstable_open(tables.disk, "state", &infos[0], SSTABLE_BUFFERED, &table));
    OK(sstable_at(table, 9, &entry));
    ck_assert_uint_eq(sstable_entry_totals(entry).hash, lsm_pair_totals(pair).hash);
    ck_assert_uint_lt(sim_disk_usage(sim)->read_bytes, 1000);
    sstable_close(table);
}

TEST(another_file_under_the_same_name_is_rejected)
{
    struct sstable *table;
    OK(write_table(10, 16, 64, LSM_ADDED));
    const struct sstable_info original = infos[0];

    tables.count = 0;
    pair->bytes[20] = 1;
    OK(write_table(10, 16, 64, LSM_ADDED));
    ck_assert_int_eq(sstable_open(tables.disk, "state", &original, SSTABLE_MAPPED, &table), LOCKSTEP_ECORRUPT);
}

TEST(a_writer_rejects_invalid_records)
{
    ck_assert_int_eq(write_table(2, 1, 0, LSM_ADDED), LOCKSTEP_EPROTO); /* the same key twice */
    ck_assert_int_eq(write_table(1, 0, 0, LSM_ADDED), LOCKSTEP_EPROTO);
    ck_assert_int_eq(write_table(1, LOCKSTEP_STATE_KEY_BYTES_MAX + 1, 0, LSM_ADDED), LOCKSTEP_EPROTO);
    ck_assert_int_eq(write_table(1, 4, LOCKSTEP_STATE_VALUE_BYTES_MAX + 1, LSM_ADDED), LOCKSTEP_EPROTO);
    ck_assert_int_eq(write_table(1, 4, 1, LSM_DELETED), LOCKSTEP_EPROTO);
    ck_assert_int_eq(write_table(1, 4, 0, 2), LOCKSTEP_EPROTO);
}

TEST(a_writer_on_a_full_disk_fails_and_leaves_no_file)
{
    uint64_t bytes;
    for (uint64_t capacity = 0; capacity < 400000; capacity += 99000) {
        sim_disk_capacity(sim, capacity);
        ck_assert_int_eq(write_table(4000, 16, 64, LSM_ADDED), LOCKSTEP_ENOSPC);
        ck_assert_ptr_null(sim_disk_bytes(sim, FIRST, &bytes));
    }

    sim_disk_capacity(sim, sstable_estimate_bytes((struct tree_totals){.count = 4000, .bytes = 4000 * 80}));
    sim_disk_full_at(sim, SIM_DISK_FULL_AT_FLUSH);
    ck_assert_int_eq(write_table(4000, 16, 64, LSM_ADDED), LOCKSTEP_ENOSPC);
    sim_disk_full_at(sim, SIM_DISK_FULL_AT_NAMES);
    ck_assert_int_eq(write_table(4000, 16, 64, LSM_ADDED), LOCKSTEP_ENOSPC);
    OK(write_table(4000, 16, 64, LSM_ADDED));
}

/* Compactions reserve space by this estimate. The index and its filter weigh most beside short, padded records. */
TEST_LOOP(the_estimate_of_a_file_includes_its_filters, 0, 4)
{
    OK(write_table(20000, 4, (uint32_t)_i, LSM_ADDED));
    ck_assert_uint_le(infos[0].file_bytes, sstable_estimate_bytes(infos[0].records));
}

TEST(a_full_compaction_must_give_the_totals_of_the_state)
{
    OK(write_table(500, 16, 64, LSM_ADDED));
    OK(write_table(500, 16, 8, LSM_CHANGED));
    OK(compact(&written));

    written.spaces[0].hash++;
    ck_assert_int_eq(compact(&written), LOCKSTEP_EMACHINE);
    ck_assert_ptr_null(sim_disk_bytes(sim, "state/0000000000000003.sst", &(uint64_t){0}));
}

TEST(a_compaction_rejects_a_key_that_was_added_twice)
{
    OK(write_table(5, 16, 64, LSM_ADDED));
    OK(write_table(1, 16, 64, LSM_ADDED));
    ck_assert_int_eq(compact(NULL), LOCKSTEP_EMACHINE);
}

/* --- the policy --- */

enum { SLOTS = 32 };

static struct sstable_info info_of(uint64_t mib)
{
    const struct tree_totals records = {.bytes = mib << 20};
    return (struct sstable_info){.file_bytes = sstable_estimate_bytes(records), .records = records};
}

TEST(a_growing_state_keeps_few_tables_and_is_rewritten_few_times)
{
    enum { FLUSHES = 1000 };
    size_t count = 0;
    uint64_t written_mib = FLUSHES;

    for (uint64_t flushed = 1; flushed <= FLUSHES; flushed++) {
        infos[count++] = info_of(1);
        ck_assert_uint_le(count, 16);

        const size_t first = lsm_compaction_choose(infos, 0, count, SLOTS, UINT64_MAX);
        if (first == count) continue;

        uint64_t mib = 0;
        while (count > first) mib += infos[--count].records.bytes >> 20;
        infos[count++] = info_of(mib);
        written_mib += mib;
    }
    ck_assert_uint_le(written_mib, 6 * FLUSHES);
}

TEST(a_full_compaction_is_due_when_half_of_the_data_is_garbage)
{
    infos[0] = info_of(100);
    infos[1] = info_of(4);

    ck_assert(!lsm_is_half_garbage(infos, 2, info_of(60).records));
    ck_assert(lsm_is_half_garbage(infos, 2, info_of(50).records));
}

TEST(four_similar_tables_are_compacted_unless_space_or_a_running_compaction_forbids_it)
{
    infos[0] = info_of(100);
    for (size_t i = 1; i <= 4; i++) infos[i] = info_of(1);

    ck_assert_uint_eq(lsm_compaction_choose(infos, 0, 4, SLOTS, UINT64_MAX), 4);
    ck_assert_uint_eq(lsm_compaction_choose(infos, 0, 5, SLOTS, UINT64_MAX), 1);
    ck_assert_uint_eq(lsm_compaction_choose(infos, 2, 5, SLOTS, UINT64_MAX), 5);
    ck_assert_uint_eq(lsm_compaction_choose(infos, 0, 5, SLOTS, 10 << 20), 1);
    ck_assert_uint_eq(lsm_compaction_choose(infos, 0, 5, SLOTS, 1 << 20), 5);
}

TEST(the_last_slots_are_compacted_even_if_no_sizes_are_similar)
{
    for (size_t i = 0; i < SLOTS; i++) infos[i] = info_of(UINT64_C(1) << (SLOTS - i));

    ck_assert_uint_eq(lsm_compaction_choose(infos, 0, SLOTS / 2, SLOTS, UINT64_MAX), SLOTS / 2);
    ck_assert_uint_lt(lsm_compaction_choose(infos, 0, SLOTS, SLOTS, UINT64_MAX), SLOTS - 1);
}

TEST(the_newest_table_is_not_rewritten_after_every_flush_while_other_compactions_hold_most_slots)
{
    enum { HELD = 24, FLUSHES = 200 };
    size_t count = HELD;
    uint64_t written_mib = FLUSHES;

    for (uint64_t flushed = 1; flushed <= FLUSHES; flushed++) {
        ck_assert_uint_lt(count, SLOTS);
        infos[count++] = info_of(1);

        const size_t first = lsm_compaction_choose(infos, HELD, count, SLOTS, UINT64_MAX);
        if (first == count) continue;

        uint64_t mib = 0;
        while (count > first) mib += infos[--count].records.bytes >> 20;
        infos[count++] = info_of(mib);
        written_mib += mib;
    }
    ck_assert_uint_le(written_mib, 8 * FLUSHES);
}
