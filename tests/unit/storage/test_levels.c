/* SPDX-License-Identifier: Apache-2.0 */
/* test_levels.c - with durability "os" and "memory", data counts without a flush. A killed process loses nothing. After
 * a host crash without a clean stop, the storage reports the directory as wiped. With durability "memory" the node then
 * gets a new identity in the same directory, and the old member's files are removed. */
#include <string.h>

#include "lockstep/errors.h"
#include "storage/directory/boot.h"
#include "storage/directory/forget.h"
#include "tests/support/sim_disk.h"
#include "tests/support/sim_kv.h"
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

/* Open a new directory with durability "os" (0) or "memory" (1). Loop tests call this function first. */
static void begin(int i)
{
    static const enum durability_level levels[] = {DURABILITY_LEVEL_OS, DURABILITY_LEVEL_MEMORY};
    store.options.level = levels[i];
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

TEST_LOOP(a_frame_is_one_write_and_no_flush, 0, 2)
{
    begin(_i);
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

TEST_LOOP(a_killed_process_loses_nothing, 0, 2)
{
    begin(_i);
    append_ten();
    sim_disk_kill(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    open_store();
    check_ten();
}

TEST_LOOP(a_host_that_went_down_without_a_clean_stop_is_a_wiped_directory, 0, 2)
{
    begin(_i);
    append_ten();
    sim_disk_power_cut(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert(store.recovered.counts_as_wiped);
    ck_assert_ptr_nonnull(strstr(store.why, "counts as wiped"));
    ck_assert_ptr_nonnull(strstr(store.why, "member replace"));
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT); /* the directory still counts as wiped */
}

TEST_LOOP(after_a_clean_stop_the_host_may_go_down, 0, 2)
{
    begin(_i);
    append_ten();
    store_close(&store);
    sim_disk_power_cut(disk);
    sim_disk_power_on(disk);
    open_store();
    check_ten();
}

TEST_LOOP(a_clean_stop_counts_for_one_start_alone, 0, 2)
{
    begin(_i);
    append_ten();
    store_close(&store);
    ck_assert_int_eq(store_open(&store), 0);
    sim_disk_power_cut(disk);
    store_close(&store);
    sim_disk_power_on(disk);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
}

TEST_LOOP(a_stop_whose_flush_fails_is_not_clean, 0, 2)
{
    begin(_i);
    append_ten();
    sim_disk_fail_flush_after(disk, 0);
    store_close(&store);
    struct boot boot;
    sim_disk_kill(disk);
    sim_disk_power_on(disk);
    ck_assert_int_eq(boot_read(sim_disk(disk), "d", &boot), 0);
    ck_assert(!boot.clean);
}

TEST_LOOP(a_directory_whose_last_flush_failed_counts_as_wiped, 0, 2)
{
    begin(_i);
    append_ten();
    sim_disk_full_at(disk, SIM_DISK_FULL_AT_FLUSH); /* only this flush fails, and some frames are lost */
    store_close(&store);
    ck_assert_int_eq(store_open(&store), LOCKSTEP_ECORRUPT);
    ck_assert(store.recovered.counts_as_wiped);
}

TEST(the_longest_promise_is_remembered_until_it_is_over) /* R5 */
{
    static const uint64_t promises[] = {5, 9, 3, 0};
    static const uint64_t longest[] = {5, 9, 9, 3}; /* the promise of 9 ends before the last start */
    begin(0);
    for (unsigned i = 0; i < 4; i++) {
        store_close(&store);
        store.options.promise_ns = promises[i];
        ck_assert_int_eq(store_open(&store), 0);
        ck_assert_uint_eq(store.recovered.promise_ns, longest[i]);
        if (i == 2) ck_assert_int_eq(storage_promise_over(store.storage), 0);
    }
}

TEST_LOOP(a_first_start_starts_over_though_the_power_went_at_any_time, 0, 2)
{
    static const enum durability_level levels[] = {DURABILITY_LEVEL_OS, DURABILITY_LEVEL_MEMORY};
    unsigned wiped = 0;
    for (uint64_t operation = 0, rc = 1; rc != 0; operation++) {
        store.options.level = levels[_i];
        sim_disk_power_cut_after(disk, operation);
        rc = store_open(&store) != 0;
        if (rc != 0) {
            sim_disk_power_on(disk);
            int again = store_open(&store); /* the last write of a start records that promises may follow */
            ck_assert_msg(again == 0 || store.recovered.counts_as_wiped, "%s", store.why);
            wiped += again != 0;
        }
        teardown();
        setup();
    }
    ck_assert_uint_le(wiped, 3); /* the last write, the rename, and the directory flush */
}

/* Read the directory's identity. The caller releases the lock. */
static struct identity_directory *open_identity(struct identity *ret)
{
    struct identity_directory *directory;
    int rc = identity_open(sim_disk(disk), "d", "n1", 1, &directory, ret, store.why, sizeof store.why);
    ck_assert_msg(rc == 0, "%s", store.why);
    return directory;
}

/* The power is cut at `operation`; UINT64_MAX = never. */
static int remove_old_files(uint64_t operation)
{
    struct identity identity;
    struct identity_directory *directory = open_identity(&identity);
    int rc = 0;
    ck_assert_uint_eq(identity.member_id, 0x99);
    if (operation != UINT64_MAX) sim_disk_power_cut_after(disk, operation);
    if (identity.has_old_files)
        rc = storage_forget(sim_disk(disk), sim_kv(kv), "d", directory, &identity, store.why, sizeof store.why);
    identity_close(directory);
    return rc;
}

TEST(the_files_of_a_replaced_member_are_removed_though_the_power_goes_at_any_time)
{
    struct identity next = {.member_id = 0x99, .name = "n1", .state = IDENTITY_COMPLETE, .has_old_files = true};
    next.bootstrap.configuration = (struct configuration){
        .level = DURABILITY_LEVEL_MEMORY,
        .member_count = 1,
        .members = {{.id = 0x99, .role = CONFIGURATION_VOTER, .name = "n1", .client = "a:1", .peer = "a:2"}}};
    for (uint64_t operation = 0, rc = 1; rc != 0; operation++) {
        struct identity old;
        struct identity_directory *directory = open_identity(&old);
        begin(1);
        append_ten();
        store_close(&store);
        ck_assert_int_eq(identity_renew(directory, &next), 0);
        identity_close(directory);
        rc = remove_old_files(operation) != 0;
        if (rc == 0) sim_disk_power_cut(disk);
        sim_disk_power_on(disk);
        ck_assert_int_eq(remove_old_files(UINT64_MAX), 0);
        store.options.member_id = 0x99; /* the new member's first start */
        open_store();
        ck_assert_uint_eq(store.recovered.last.index, 0);
        ck_assert_uint_eq(boot_counter(store.recovered.boot), 1);
        teardown();
        setup();
    }
}
