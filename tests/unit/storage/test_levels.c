/* SPDX-License-Identifier: Apache-2.0 */
/* test_levels.c - with durability "os", data counts without a flush. A killed process loses nothing. After
 * a host crash without a clean stop, the storage reports the directory as wiped. */
#include <string.h>

#include "lockstep/errors.h"
#include "storage/directory/boot.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

static struct sim_disk *disk;
static struct sim_kv *kv;
static struct store store;

static void setup(void)
{
    disk = sim_disk_open(unit_seed(3));
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
}

static void open_store(void)
{
    int rc = store_open(&store);
    ck_assert_msg(rc == 0, "%s", store.why);
}

/* Open a new directory with durability "os". */
static void begin(void)
{
    store.options.level = DURABILITY_LEVEL_OS;
    open_store();
}

static void teardown(void)
{
    store_close(&store);
    sim_kv_close(kv);
    sim_disk_close(disk);
}

TEST_FIXTURE(setup, teardown);

/* Append ten entries and check that they are reported as persisted. */
static void append_ten(void)
{
    raft_index first = ring_last(store.ring).index + 1;
    store.hard_state = (struct storage_hard_state){.term = 2, .vote = 9};
    for (int i = 0; i < 10; i++) ck_assert(store_append(&store, 2, 100, 7));
    uint64_t seq = store_persist(&store, first, true);
    store_run_journal(&store, 0);
    ck_assert_uint_eq(storage_persisted(store.storage), seq);
}

static void check_ten(void)
{
    ck_assert_uint_eq(store.recovered.last.index, 10);
    ck_assert_uint_eq(store.recovered.hard_state.term, 2);
    ck_assert_uint_eq(store.recovered.hard_state.vote, 9);
}

TEST(a_frame_is_one_write_and_no_flush)
{
    begin();
    uint64_t before = sim_disk_operations(disk);
    append_ten();
    uint64_t without_flush = sim_disk_operations(disk) - before;
    store_close(&store);
    sim_kv_close(kv);
    sim_disk_close(disk);
    disk = sim_disk_open(3);
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
    ck_assert_int_eq(store_open(&store), 0);
    before = sim_disk_operations(disk);
    append_ten();
    ck_assert_uint_gt(sim_disk_operations(disk) - before, without_flush);
}

TEST(a_killed_process_loses_nothing)
{
    begin();
    append_ten();
    sim_disk_kill(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    open_store();
    check_ten();
}

TEST(a_host_that_went_down_without_a_clean_stop_is_a_wiped_directory)
{
    begin();
    append_ten();
    sim_disk_power_cut(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert(strstr(store.why, "counts as wiped") != NULL);
    ck_assert_ptr_nonnull(strstr(store.why, "counts as wiped"));
    ck_assert_ptr_nonnull(strstr(store.why, "member replace"));
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT); /* the directory still counts as wiped */
}

TEST(after_a_clean_stop_the_host_may_go_down)
{
    begin();
    append_ten();
    store_close(&store);
    sim_disk_power_cut(disk);
    sim_disk_power_on(disk);
    open_store();
    check_ten();
}

TEST(a_clean_stop_counts_for_one_start_alone)
{
    begin();
    append_ten();
    store_close(&store);
    ck_assert_int_eq(store_open(&store), 0);
    sim_disk_power_cut(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
}

TEST(a_stop_whose_flush_fails_is_not_clean)
{
    begin();
    append_ten();
    sim_disk_fail_flush_after(disk, 0);
    store_close(&store);
    struct boot boot;
    sim_disk_kill(disk);
    sim_disk_power_on(disk);
    ck_assert_int_eq(boot_read(sim_disk(disk), "d", &boot), 0);
    ck_assert(!boot.clean);
}

TEST(a_directory_whose_last_flush_failed_counts_as_wiped)
{
    begin();
    append_ten();
    sim_disk_full_at(disk, SIM_DISK_FULL_AT_FLUSH); /* only this flush fails, and some frames are lost */
    store_close(&store);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert(strstr(store.why, "counts as wiped") != NULL);
}

TEST(the_longest_promise_is_remembered_until_it_is_over) /* R5 */
{
    static const uint64_t promises[] = {5, 9, 3, 0};
    static const uint64_t longest[] = {5, 9, 9, 3}; /* the promise of 9 ends before the last start */
    begin();
    for (unsigned i = 0; i < 4; i++) {
        store_close(&store);
        store.options.promise_ns = promises[i];
        ck_assert_int_eq(store_open(&store), 0);
        ck_assert_uint_eq(store.recovered.promise_ns, longest[i]);
        if (i == 2) ck_assert_int_eq(storage_promise_over(store.storage), 0);
    }
}

TEST(a_first_start_starts_over_though_the_power_went_at_any_time)
{
    unsigned wiped = 0;
    for (uint64_t operation = 0, rc = 1; rc != 0; operation++) {
        store.options.level = DURABILITY_LEVEL_OS;
        sim_disk_power_cut_after(disk, operation);
        rc = store_open(&store) != 0;
        if (rc != 0) {
            sim_disk_power_on(disk);
            int again = store_open(&store); /* the last write of a start records that promises may follow */
            ck_assert_msg(again == 0 || strstr(store.why, "counts as wiped") != NULL, "%s", store.why);
            wiped += again != 0;
        }
        teardown();
        setup();
    }
    ck_assert_uint_le(wiped, 3); /* the last write, the rename, and the directory flush */
}
