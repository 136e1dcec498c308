/* SPDX-License-Identifier: Apache-2.0 */
/* test_truncation.c - a start rejects a truncated journal unless nothing is lost, and accepts every size that a crash
 * or a full disk can leave. A new incarnation uses what remains (J15). */
#include <string.h>

#include "base/random.h"
#include "base/units.h"
#include "lockstep/errors.h"
#include "storage/directory/boot.h"
#include "storage/directory/record_file.h"
#include "storage/log/table.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

enum { PAGE = FRAME_PAGE_BYTES, FIRST_STEP_END = PAGE + JOURNAL_FILL_STEP_BYTES, LARGE_JOURNAL_BYTES = 4 << 20 };

static const struct incarnation incarnation = {
    .cluster_id = 4711,
    .member = {.id = 0x1234, .role = CONFIGURATION_VOTER, .name = "n", .client = "c:1", .peer = "p:1"},
    .bootstrap = {
        .level = DURABILITY_LEVEL_FSYNC,
        .cluster_id = 42,
        .incarnation = 1,
        .member_count = 1,
        .members = {{.id = 0x1234, .role = CONFIGURATION_VOTER, .name = "n", .client = "c:1", .peer = "p:1"}}}};

static struct sim_disk *disk, *kept_disk;
static struct sim_kv *kv, *kept_kv;
static struct store store;
static raft_index acknowledged;

static void setup(void)
{
    disk = sim_disk_open(unit_seed(0x7c07));
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
    acknowledged = 0;
}

static void forget_kept(void)
{
    sim_kv_close(kept_kv);
    sim_disk_close(kept_disk);
    kept_kv = NULL;
    kept_disk = NULL;
}

static void teardown(void)
{
    store_close(&store);
    forget_kept();
    sim_kv_close(kv);
    sim_disk_close(disk);
}

TEST_FIXTURE(setup, teardown);

static void open_whole(void)
{
    ck_assert_msg(store_open(&store) == 0, "%s", store.why);
    ck_assert_uint_ge(store.recovered.last.index, acknowledged);
}

static void check_rejected(void)
{
    const uint64_t writes = sim_disk_writes(disk);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert_msg(strstr(store.why, "journal was truncated") != NULL, "%s", store.why);
    ck_assert_uint_eq(sim_disk_writes(disk), writes);
}

static void crash(void)
{
    sim_disk_power_cut(disk);
    store_close(&store);
    sim_disk_power_on(disk);
}

static void keep(void)
{
    forget_kept();
    kept_disk = sim_disk_copy(disk);
    kept_kv = sim_kv_copy(kv, kept_disk);
}

static void put_back(void)
{
    store_close(&store);
    sim_disk_put_back(disk, kept_disk, NULL);
    sim_kv_put_back(kv, kept_kv);
}

static uint64_t file_bytes(const char *path)
{
    uint64_t bytes = 0;
    ck_assert_ptr_nonnull(sim_disk_bytes(disk, path, &bytes));
    return bytes;
}

/* Write a frame with one entry. As under load, the journal's thread gets no time to fill the file ahead. Returns
 * whether the entry has become durable. */
static bool write_frame(uint32_t payload_bytes)
{
    ck_assert(store_append(&store, 1, payload_bytes, 7));
    store.hard_state = (struct storage_hard_state){.term = 1, .vote = 9};
    const raft_index index = ring_last(store.ring).index;
    const uint64_t seq = store_persist(&store, index, true);
    store_run_journal(&store, 0);

    if (storage_persisted(store.storage) != seq) return false;
    acknowledged = index;
    return true;
}

static void move_to_data_mdb(void)
{
    storage_commit(store.storage, acknowledged);
    store_run_log(&store, NS_PER_SECOND);
}

/* Frames of one page each. data.mdb learns nothing of the last `unknown` ones. */
static void write_frames(unsigned count, unsigned unknown)
{
    for (unsigned left = count; left > 0; left--) {
        if (left == unknown || (left > unknown && left % 8 == 0)) move_to_data_mdb();
        ck_assert(write_frame(40));
    }
}

/* Make the state record say what a start of release 0.5 leaves in it: a start's number instead of the mark. */
static void pretend_previous_release(void)
{
    enum { AT_CRC = 4, AT_BOOT = 32, AT_SPARE_MARK = 128 };
    size_t bytes = 0;
    uint8_t *record = sim_kv_value(kv, TABLE_STATE, 1, &bytes);
    memcpy(record + AT_SPARE_MARK, record + AT_BOOT, sizeof(uint64_t));
    const uint32_t crc = storage_record_crc(record, bytes);
    memcpy(record + AT_CRC, &crc, sizeof crc);
}

/* Truncate the kept journal at many offsets around `end`, the end of its frames. */
static void check_truncations(uint64_t end)
{
    static const uint64_t shifts[] = {0, 1, 100, PAGE - 1};
    for (uint64_t page = 0; page <= end + PAGE; page += PAGE) {
        if (page > 2 * (uint64_t)PAGE && page + 9 * (uint64_t)PAGE < end) continue;

        for (size_t i = 0; i < sizeof shifts / sizeof shifts[0]; i++) {
            put_back();
            sim_disk_truncate(disk, "d/journal", page + shifts[i]);
            if (page > end)
                open_whole();
            else
                check_rejected();
        }
    }
}

TEST(a_journal_without_its_spare_page_is_rejected_at_every_format_level)
{
    for (int is_finalized = 0; is_finalized <= 1; is_finalized++) {
        teardown();
        setup();
        store.options.format_level = is_finalized ? FORMAT_LEVEL : FORMAT_LEVEL_MIN;
        open_whole();
        write_frames(10, 5);
        ck_assert(write_frame(2 * PAGE));
        crash();

        keep();
        check_truncations((1 + 1 + 10 + 3) * (uint64_t)PAGE);
    }
}

TEST(a_journal_that_has_returned_to_an_earlier_size_is_rejected)
{
    store.options.format_level = FORMAT_LEVEL_MIN;
    store.options.journal_bytes = LARGE_JOURNAL_BYTES;
    open_whole();
    ck_assert_uint_eq(file_bytes("d/journal"), FIRST_STEP_END);
    write_frames(JOURNAL_FILL_STEP_BYTES / PAGE + 2, 6);
    crash();

    sim_disk_truncate(disk, "d/journal", FIRST_STEP_END);
    check_rejected();
}

TEST(in_every_place_of_a_lap_a_truncation_is_rejected_or_loses_nothing)
{
    const uint64_t pages = store.options.journal_bytes / PAGE;
    struct random dice;
    random_seed(&dice, unit_seed(0x1a95));

    for (uint64_t round = 0; round < pages; round++) {
        open_whole();
        write_frames(2, (unsigned)(round % 3));
        if (round % 5 == 0) move_to_data_mdb();
        crash();
        keep();

        sim_disk_truncate(disk, "d/journal", random_below(&dice, file_bytes("d/journal")));
        if (store_open(&store) == 0) {
            ck_assert_uint_eq(store.recovered.last.index, acknowledged);
        } else {
            check_rejected();
            store.options.new_incarnation = &incarnation;
            ck_assert_msg(store_open(&store) == 0, "%s", store.why);
            store.options.new_incarnation = NULL;
        }
        put_back();
    }
}

TEST(a_crash_at_any_moment_of_the_first_start_is_no_truncation)
{
    store.options.journal_bytes = LARGE_JOURNAL_BYTES;
    keep();
    for (uint64_t operations = 0;; operations++) {
        put_back();
        sim_disk_power_cut_after(disk, operations);
        if (store_open(&store) == 0) break;

        sim_disk_power_on(disk);
        open_whole();
    }
}

TEST(a_crash_at_any_moment_while_the_journal_grows_is_no_truncation)
{
    store.options.journal_bytes = LARGE_JOURNAL_BYTES;
    open_whole();
    write_frames(JOURNAL_FILL_STEP_BYTES / PAGE - 5, 1);
    crash();
    keep();

    const raft_index before = acknowledged;
    for (uint64_t operations = 0; operations < 16; operations++) {
        put_back();
        acknowledged = before;
        open_whole();
        sim_disk_power_cut_after(disk, operations);
        while (write_frame(40)) continue;
        crash();
        open_whole();
    }
    ck_assert_uint_gt(acknowledged, before + 4); /* the frames have passed the first step */
}

TEST(a_disk_that_is_too_full_for_the_journal_to_grow_is_no_truncation)
{
    store.options.journal_bytes = LARGE_JOURNAL_BYTES;
    sim_disk_cannot_reserve(disk);
    open_whole();
    write_frames(JOURNAL_FILL_STEP_BYTES / PAGE - 5, 1);

    sim_disk_capacity(disk, FIRST_STEP_END);
    while (write_frame(40)) continue;
    crash();
    ck_assert_uint_eq(file_bytes("d/journal"), FIRST_STEP_END);

    sim_disk_capacity(disk, UINT64_MAX);
    open_whole();
}

TEST(a_larger_ring_is_no_truncation_wherever_the_frames_end)
{
    const struct storage_options small = store.options;
    for (uint64_t round = 0; round < small.journal_bytes / PAGE / 2; round++) {
        open_whole();
        write_frames(1, 0);
        move_to_data_mdb();
        crash();
        keep();

        const raft_index before = acknowledged;
        store.options.ring_bytes = 2 * small.ring_bytes;
        store.options.journal_bytes = 2 * small.journal_bytes;
        for (int start = 0; start < 3; start++) {
            open_whole();
            ck_assert(write_frame(40));
            crash();
        }

        put_back();
        store.options = small;
        acknowledged = before;
    }
}

TEST(at_durability_os_only_a_lost_size_after_a_clean_stop_or_a_kill_is_a_truncation)
{
    store.options.level = DURABILITY_LEVEL_OS;
    store.options.journal_bytes = LARGE_JOURNAL_BYTES;
    open_whole();
    write_frames(JOURNAL_FILL_STEP_BYTES / PAGE - 1, 6);
    sim_disk_kill(disk);
    store_close(&store);
    sim_disk_power_on(disk);

    open_whole();
    write_frames(JOURNAL_FILL_STEP_BYTES / PAGE - 1, 6);
    store_close(&store);
    crash();
    keep();
    open_whole();

    put_back();
    sim_disk_truncate(disk, "d/journal", 2 * (uint64_t)JOURNAL_FILL_STEP_BYTES);
    check_rejected();
}

TEST(a_journal_of_the_previous_release_may_end_with_its_last_frame)
{
    const uint64_t end = (1 + 1 + 10) * (uint64_t)PAGE;
    open_whole();
    write_frames(10, 5);
    crash();
    pretend_previous_release();
    keep();

    /* What that release cannot leave is still found: a part of a frame, and the loss of one that data.mdb knows. */
    sim_disk_truncate(disk, "d/journal", end - 1);
    check_rejected();
    sim_disk_truncate(disk, "d/journal", end - 6 * (uint64_t)PAGE);
    check_rejected();

    /* Also after an interrupted start of this release, which has already recorded a higher level in `boot`. */
    store.options.format_level = FORMAT_LEVEL;
    for (uint64_t operations = 0;; operations++) {
        put_back();
        sim_disk_truncate(disk, "d/journal", end);
        sim_disk_power_cut_after(disk, operations);
        if (store_open(&store) == 0) break;

        sim_disk_power_on(disk);
        open_whole();
    }
    ck_assert_uint_eq(store.recovered.last.index, acknowledged);

    /* The first start of this release turns the protection on. */
    crash();
    sim_disk_truncate(disk, "d/journal", end + PAGE);
    check_rejected();
}

TEST(a_new_incarnation_keeps_the_entries_before_the_truncation)
{
    static const struct {
        uint64_t bytes;
        raft_index last;
    } cases[] = {{0, 5}, {100, 5}, {PAGE, 5}, {9 * (uint64_t)PAGE, 7}, {9 * (uint64_t)PAGE + 1000, 8}};
    open_whole();
    write_frames(10, 5);
    crash();
    keep();

    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        put_back();
        sim_disk_truncate(disk, "d/journal", cases[i].bytes);
        acknowledged = cases[i].last;
        store.options.new_incarnation = &incarnation;
        open_whole();
        crash();

        store.options.new_incarnation = NULL;
        open_whole();
        ck_assert_uint_eq(store.recovered.last.index, cases[i].last + 1);
    }
}

TEST(an_interrupted_new_incarnation_does_not_hide_the_truncation)
{
    open_whole();
    write_frames(10, 5);
    crash();
    keep();

    for (uint64_t operations = 0;; operations++) {
        put_back();
        sim_disk_truncate(disk, "d/journal", 9 * (uint64_t)PAGE);
        store.options.new_incarnation = &incarnation;
        sim_disk_power_cut_after(disk, operations);
        if (store_open(&store) == 0) break;
        sim_disk_power_on(disk);

        store.options.new_incarnation = NULL;
        if (store_open(&store) == 0) {
            ck_assert_uint_eq(store.recovered.configuration_count, 1); /* the new incarnation has begun */
            continue;
        }

        check_rejected();
        store.options.new_incarnation = &incarnation;
        acknowledged = 7;
        open_whole();
    }
}

TEST(a_truncated_file_boot_is_used_as_long_as_its_first_copy_is_whole)
{
    open_whole();
    crash();
    keep();

    sim_disk_truncate(disk, "d/boot", sizeof(struct boot));
    open_whole();
    ck_assert_uint_eq(file_bytes("d/boot"), 2 * sizeof(struct boot));

    put_back();
    sim_disk_truncate(disk, "d/boot", sizeof(struct boot) - 1);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
}
