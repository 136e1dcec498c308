/* SPDX-License-Identifier: Apache-2.0 */
/* test_full.c - the real data.mdb on a full disk (J8). RLIMIT_FSIZE keeps the files of this process from growing. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/stat.h>

#include "base/random.h"
#include "kit/sim/host/sim_disk.h"
#include "lockstep/errors.h"
#include "storage/budget.h"
#include "storage/directory/boot.h"
#include "storage/state.h"
#include "tests/support/store.h"
#include "tests/support/unit.h"

static char directory[64];
static struct store store;
static struct random dice;
static uint64_t others_bytes; /* that other programs have on the small disk */

static void disk_limit(uint64_t bytes)
{
    const struct rlimit limit = {.rlim_cur = bytes, .rlim_max = RLIM_INFINITY};
    ck_assert_int_eq(setrlimit(RLIMIT_FSIZE, &limit), 0);
}

static uint64_t log_file_bytes(void)
{
    char path[128];
    struct stat status;
    snprintf(path, sizeof path, "%s/data.mdb", directory);
    ck_assert_int_eq(stat(path, &status), 0);
    return (uint64_t)status.st_size;
}

static void setup(void)
{
    signal(SIGXFSZ, SIG_IGN);
    others_bytes = 0;
    random_seed(&dice, unit_seed(0xf011));
    snprintf(directory, sizeof directory, "/tmp/lockstep-full-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    store_options(&store, directory, disk_posix(), kv_lmdb());
    store.options.ring_bytes = 1 << 20;
    store.options.journal_bytes = 4 << 20;
    store.options.chunk_bytes = 4096;
    ck_assert_int_eq(store_open(&store), 0);
}

static void teardown(void)
{
    store_close(&store);
    disk_limit(RLIM_INFINITY);
    unit_folder_remove(directory);
}

TEST_FIXTURE(setup, teardown);

static bool log_stalled(void)
{
    struct storage_status status;
    storage_status_read(store.storage, &status);
    ck_assert_int_eq(storage_failed(store.storage, NULL), 0);
    return status.log_stalled;
}

static void run(void)
{
    store_run_journal(&store, 0);
    storage_commit(store.storage, ring_last(store.ring).index);
    store.now_ns += 2000000000;
    store_run_log(&store, 200000000);
}

/* Append and commit one entry. Returns false if the ring or the journal is full. */
static bool append(uint32_t payload_bytes)
{
    if (!store_append(&store, 1, payload_bytes, 7)) return false;
    store_persist(&store, ring_last(store.ring).index, false);
    run();
    return true;
}

static uint32_t some_bytes(void)
{
    return random_chance(&dice, 1, 4) ? 60000 + (uint32_t)random_below(&dice, 100000)
                                      : 100 + (uint32_t)random_below(&dice, 9000);
}

static void snapshot_at(struct entry_base base)
{
    ck_assert_int_eq(storage_snapshot_begin(store.storage, &base), 0);
    ck_assert_int_eq(storage_snapshot_write(store.storage, "state", 5), 0);
    storage_snapshot_end(store.storage, true);
    run();
}

static void snapshot(void)
{
    snapshot_at(ring_last(store.ring));
}

TEST(promises_go_on_while_the_log_has_no_space) /* J8, T55 */
{
    disk_limit(4 << 20);
    while (append(some_bytes())) continue;
    ck_assert(log_stalled());
    raft_index stored = storage_stored(store.storage);
    ck_assert_uint_lt(stored, ring_last(store.ring).index);
    for (int i = 0; i < 300; i++) { /* more votes than one lap of the journal holds */
        store.hard_state.term++;
        uint64_t seq = store_persist(&store, 0, true);
        for (int turn = 0; turn < 4 && storage_persisted(store.storage) != seq; turn++) {
            store_run_journal(&store, 0);
            store_run_log(&store, 0);
        }
        ck_assert_uint_eq(storage_persisted(store.storage), seq);
        ck_assert(log_stalled()); /* a transaction that only moves the checkpoint does not end the stall */
    }
    raft_index last = ring_last(store.ring).index;
    raft_term term = store.hard_state.term;
    store_close(&store); /* a start needs no space either */
    ck_assert_int_eq(store_open(&store), 0);
    ck_assert_uint_eq(store.recovered.last.index, last);
    ck_assert_uint_eq(store.recovered.hard_state.term, term);
    run();
    ck_assert(log_stalled());
    disk_limit(RLIM_INFINITY);
    run();
    ck_assert(!log_stalled());
    ck_assert_uint_eq(storage_stored(store.storage), last);
    ck_assert(append(1000));
}

TEST(what_compaction_gives_back_is_used_before_the_file_grows) /* J8: a disk that stays full */
{
    uint64_t taken = 0;
    store_persist(&store, 0, true);
    while (taken < 24 << 20) {
        uint32_t bytes = some_bytes();
        ck_assert(append(bytes));
        taken += bytes;
    }
    snapshot(); /* covers the whole log, so most pages of the file are free now */
    struct storage_status status;
    storage_status_read(store.storage, &status);
    ck_assert_uint_eq(status.base, ring_last(store.ring).index);
    uint64_t size = log_file_bytes(), again = 0;
    disk_limit(size);
    raft_index before = storage_stored(store.storage);
    for (uint32_t bytes = some_bytes(); !log_stalled() && append(bytes); bytes = some_bytes()) again += bytes;
    while (append(some_bytes())) continue; /* until an append is refused */
    ck_assert(log_stalled());
    printf("24 MiB compacted, a file of %lu MiB that may not grow: %lu MiB more in %lu entries\n",
           (unsigned long)(size >> 20), (unsigned long)(again >> 20),
           (unsigned long)(storage_stored(store.storage) - before));
    ck_assert_uint_gt(again, 8 << 20);
    ck_assert_uint_eq(log_file_bytes(), size);
    disk_limit(RLIM_INFINITY);
    run();
    ck_assert(!log_stalled());
    ck_assert_uint_eq(storage_stored(store.storage), ring_last(store.ring).index);
}

/* J8: else no space would ever be freed */
TEST(snapshot_of_an_entry_that_the_log_has_no_space_for_takes_its_place)
{
    disk_limit(24 << 20);
    while (append(some_bytes())) continue;
    ck_assert(log_stalled());
    struct entry_base last = ring_last(store.ring);
    ck_assert_uint_lt(storage_stored(store.storage), last.index);
    snapshot();
    struct storage_status status;
    storage_status_read(store.storage, &status);
    ck_assert_uint_eq(status.snapshot, last.index);
    ck_assert_uint_eq(status.base, last.index);
    ck_assert_uint_eq(storage_stored(store.storage), last.index);
    for (int i = 0; i < 100; i++) ck_assert(append(5000)); /* into the space that the log freed */
    ck_assert(!log_stalled());
    raft_index end = ring_last(store.ring).index;
    ck_assert_uint_eq(storage_stored(store.storage), end);
    store_close(&store);
    ck_assert_int_eq(store_open(&store), 0);
    ck_assert_uint_eq(store.recovered.base.index, last.index);
    ck_assert_uint_eq(store.recovered.base.crc, last.crc);
    ck_assert_uint_eq(store.recovered.last.index, end);
}

TEST(backlog_of_entries_that_each_half_fill_a_transaction_does_not_wait_for_more)
{
    store_close(&store);
    store.options.ring_bytes = 32 << 20;
    store.options.journal_bytes = 128 << 20;
    ck_assert_int_eq(store_open(&store), 0);
    for (int i = 0; i < 3; i++) ck_assert(store_append(&store, 1, 2 << 20, 7));
    store_persist(&store, 1, false);
    store_run_journal(&store, 0);
    storage_commit(store.storage, 3);
    store_run_log(&store, 0);
    ck_assert_uint_eq(storage_stored(store.storage), 2);
}

TEST(small_transactions_go_on_at_once_where_a_large_one_has_no_space) /* J8 */
{
    store_close(&store);
    store.options.ring_bytes = 8 << 20;
    store.options.journal_bytes = 32 << 20;
    ck_assert_int_eq(store_open(&store), 0);
    disk_limit(32 << 20); /* the journal's size; data.mdb may grow as large */
    while (!log_stalled()) ck_assert(append(some_bytes()));
    snapshot();
    for (int i = 0; i < 3; i++) run();
    disk_limit(log_file_bytes() + (2 << 20));
    raft_index first = ring_last(store.ring).index + 1;
    for (int i = 0; i < 60; i++) ck_assert(store_append(&store, 1, 100000, 7)); /* too much for one transaction */
    store_persist(&store, first, false);
    store_run_journal(&store, 0);
    storage_commit(store.storage, ring_last(store.ring).index);
    store_run_log(&store, 900000000); /* less than the second that a stalled log waits */
    ck_assert_uint_eq(storage_stored(store.storage), ring_last(store.ring).index);
}

TEST(a_start_gives_the_free_pages_of_the_log_back)
{
    for (int i = 0; i < 160; i++) ck_assert(append(150000));
    snapshot();
    for (int i = 0; i < 3; i++) ck_assert(append(some_bytes()));
    const struct entry_base last = ring_last(store.ring);
    ck_assert_uint_gt(log_file_bytes(), 24 << 20);

    for (int start = 0; start < 2; start++) {
        store_close(&store);
        ck_assert_int_eq(store_open(&store), 0);

        ck_assert_uint_lt(log_file_bytes(), 8 << 20);
        ck_assert_uint_eq(store.recovered.stored, last.index);
        ck_assert_uint_eq(store.recovered.last.crc, last.crc);
    }
    ck_assert(append(1000));
}

/* _i: 0 = both copies are intact; 1, 2 = that copy is corrupt */
TEST_LOOP(the_boot_file_survives_a_power_cut_while_it_is_written_on_a_full_disk, 0, 3) /* J8 */
{
    for (unsigned round = 0; round < 80; round++) {
        struct sim_disk *sim = sim_disk_open(round);
        const struct disk *disk = sim_disk(sim);
        struct boot boot = {.boot = 1, .format_level = FORMAT_LEVEL};
        ck_assert_int_eq(disk->make_directory(disk->context, "d"), 0);
        ck_assert_int_eq(boot_write(disk, "d", &boot), 0);

        struct disk_file *file;
        ck_assert_int_eq(disk->open(disk->context, "d/boot", 0, &file), 0);
        if (_i != 0)
            ck_assert_int_eq(disk->pwritev(file, &(struct iovec){directory, 8}, 1, (uint64_t)(_i - 1) * 4096 + 2000),
                             0);
        ck_assert_int_eq(disk->flush(file, false), 0);
        disk->close(file);

        boot.boot = 2;
        memset(boot.earlier, 0xff, sizeof boot.earlier);
        sim_disk_capacity(sim, 1);
        sim_disk_power_cut_after(sim, round % 10);
        int rc = boot_write(disk, "d", &boot);
        ck_assert(rc == 0 || !sim_disk_powered(sim));
        if (rc == 0) sim_disk_power_cut(sim);
        sim_disk_power_on(sim);

        ck_assert_int_eq(boot_read(disk, "d", &boot), 0);
        ck_assert(boot.boot == 2 || (rc != 0 && boot.boot == 1));
        sim_disk_close(sim);
    }
}

enum { SMALL_DISK_BYTES = 50 << 20 };

static int small_disk_space(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    (void)context, (void)path;
    *ret_free_bytes = SMALL_DISK_BYTES - others_bytes - log_file_bytes();
    *ret_size_bytes = SMALL_DISK_BYTES;
    return 0;
}

static int small_disk_grow(struct kv_map *map, uint64_t bytes, uint64_t left_bytes)
{
    disk_limit(SMALL_DISK_BYTES - MIN(others_bytes + left_bytes, SMALL_DISK_BYTES));
    int rc = kv_lmdb()->grow(map, bytes, 0);
    disk_limit(RLIM_INFINITY);
    return rc;
}

static void small_disk_open(void)
{
    static struct disk disk;
    static struct kv kv;
    disk = *disk_posix();
    disk.space = small_disk_space;
    kv = *kv_lmdb();
    kv.grow = small_disk_grow;

    store_close(&store);
    store.options.disk = &disk;
    store.options.kv = &kv;
    store.options.keep_bytes = 64 << 20;
    ck_assert_int_eq(store_open(&store), 0);
}

TEST(the_log_stays_within_its_share_of_the_disk_whatever_readers_need) /* J11 */
{
    small_disk_open();
    storage_retain(store.storage, 0, 1 << 30);

    struct storage_status status = {0};
    while (!status.log_over_budget) {
        ck_assert(append(150000) && !log_stalled());
        storage_status_read(store.storage, &status);
    }
    for (int i = 0; i < 10; i++) ck_assert(append(150000) && !log_stalled());
    snapshot();
    storage_status_read(store.storage, &status);
    ck_assert(!status.log_over_budget);

    while (!log_stalled()) ck_assert(append(150000));
    ck_assert_uint_le(log_file_bytes(), SMALL_DISK_BYTES / 5 * 2 + 4096);
}

TEST(a_burst_into_a_short_log_leaves_the_rest_of_a_filled_disk_to_the_state) /* J11 */
{
    store.options.ring_bytes = 8 << 20;
    store.options.journal_bytes = 32 << 20;
    small_disk_open();
    while (log_file_bytes() < 14 << 20) ck_assert(append(150000));
    snapshot();

    const uint64_t file_bytes = log_file_bytes();
    others_bytes = SMALL_DISK_BYTES - file_bytes - (10 << 20);

    const raft_index first = ring_last(store.ring).index + 1;
    for (int i = 0; i < 30; i++) ck_assert(store_append(&store, 1, 150000, 7));
    store_persist(&store, first, false);
    run();
    ck_assert_uint_eq(log_file_bytes(), file_bytes);
}

TEST(a_state_beyond_its_shares_keeps_space_for_a_larger_snapshot) /* J11 */
{
    const struct budget_usage usage = {.free_bytes = 200 << 20, .log_file_bytes = 20 << 20, .state_bytes = 100 << 20};
    ck_assert_uint_eq(budget_reserve_bytes(&usage, usage.state_bytes), 120 << 20);
}

static void snapshot_without_space(void)
{
    struct entry_base base = ring_last(store.ring);
    ck_assert_int_eq(storage_snapshot_begin(store.storage, &base), 0);
    disk_limit(1);
    int rc = storage_snapshot_end(store.storage, true);
    disk_limit(RLIM_INFINITY);
    ck_assert_int_eq(rc, LOCKSTEP_ENOSPC);
    run();
}

TEST(a_restart_makes_space_for_deletions_if_no_snapshot_fits)
{
    small_disk_open();
    while (append(150000)) continue;
    snapshot_without_space();
    ck_assert(!append(150000));

    small_disk_open();
    snapshot_without_space();
    ck_assert(append(150000) && !log_stalled());

    while (append(150000)) continue;
    ck_assert_uint_le(log_file_bytes(), SMALL_DISK_BYTES / 5 * 3);
}

TEST(a_snapshot_during_the_replay_does_not_cancel_the_space_for_deletions)
{
    small_disk_open();
    ck_assert(append(100));
    const struct entry_base early = ring_last(store.ring);
    while (append(150000)) continue;

    small_disk_open();
    snapshot_at(early);
    snapshot_without_space();
    ck_assert(append(150000) && !log_stalled());
}

TEST(a_restart_makes_space_for_deletions_although_other_programs_have_left_little)
{
    small_disk_open();
    while (append(150000)) continue;
    others_bytes = SMALL_DISK_BYTES - log_file_bytes() - (2 << 20);

    small_disk_open();
    store.storage->tables.compacts_fully = true; /* a full compaction runs, and needs the space first */
    snapshot_without_space();
    ck_assert(!append(150000));

    store.storage->tables.compacts_fully = false;
    run();
    ck_assert(append(150000));
}
