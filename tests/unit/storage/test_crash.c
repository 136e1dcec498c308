/* SPDX-License-Identifier: Apache-2.0 */
/* test_crash.c - reopens ring, journal and log many times on a disk that loses power at any operation, also during
 * recovery (J3). tests/support/exerciser.h describes the actions and the checks. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/support/exerciser.h"
#include "kit/sim/host/sim_disk.h"
#include "kit/sim/host/sim_kv.h"
#include "tests/support/unit.h"

static struct sim_disk *disk;
static struct sim_kv *kv;
static struct store store;
static struct random dice;
static struct exerciser_promise promise;
static struct exerciser exerciser = {.store = &store, .dice = &dice, .promise = &promise};
static uint64_t crashes, recovery_crashes, bases_moved, laps;

/* Retry the open, which a power cut may interrupt, until success. Then compare the state with the promises. */
static void open_and_check(void)
{
    raft_index base = promise.opened.base;
    sim_kv_capacity(kv, UINT64_MAX);
    for (;;) {
        if (random_chance(&dice, 1, 2)) sim_disk_power_cut_after(disk, random_below(&dice, 24));
        int rc = store_open(&store);
        if (rc == 0) break;
        ck_assert_msg(!sim_disk_powered(disk), "open failed with power on: %d %s", rc, store.why);
        sim_disk_power_on(disk);
        recovery_crashes++;
    }
    sim_disk_power_cut_after(disk, UINT64_MAX - sim_disk_operations(disk));
    exerciser_begin(&exerciser);
    if (promise.opened.base > base) bases_moved++;
}

/* Run one process until a power cut or a kill. The page cache survives a kill. */
static void live(void)
{
    bool power = random_chance(&dice, 3, 4);
    uint64_t turns = random_between(&dice, 5, 300);
    sim_kv_capacity(kv, random_chance(&dice, 1, 8) ? 0 : UINT64_MAX); /* 0 = no space for the log */
    if (power) sim_disk_power_cut_after(disk, random_below(&dice, random_chance(&dice, 1, 2) ? 40 : 400));
    for (uint64_t i = 0; i < turns && exerciser_goes_on(&exerciser); i++) {
        exerciser_turn(&exerciser);
        if (storage_failed(store.storage, NULL) != 0) break;
    }
    ck_assert_msg(storage_failed(store.storage, NULL) == 0 || !sim_disk_powered(disk), "failed with power on");
    if (power && sim_disk_powered(disk)) sim_disk_power_cut(disk);
    exerciser_note_acked(&exerciser);
    exerciser_end(&exerciser);
    store_close(&store);
    if (!sim_disk_powered(disk)) sim_disk_power_on(disk);
    crashes++;
}

static void world_open(uint64_t seed)
{
    random_seed(&dice, seed);
    disk = sim_disk_open(random_u64(&dice));
    kv = sim_kv_open(disk);
    store_options(&store, "d", sim_disk(disk), sim_kv(kv));
    exerciser_options(&store);
    ck_assert_int_eq(sim_disk(disk)->make_directory(sim_disk(disk)->context, "d"), 0);
    ck_assert_int_eq(sim_disk(disk)->flush_directory(sim_disk(disk)->context, "."), 0);
    memset(&promise, 0, sizeof promise);
}

static void world_close(void)
{
    store_close(&store);
    sim_kv_close(kv);
    sim_disk_close(disk);
}

TEST(every_crash_leaves_a_prefix_with_all_that_was_acknowledged) /* J1 to J5, T49, T50, T52, T53 */
{
    uint64_t seed = unit_seed(0x5eed41), worlds = unit_rounds(60);
    if (worlds > 1 && worlds < 20) worlds = 20; /* fewer worlds may miss the cases counted below */
    for (uint64_t world = 0; world < worlds; world++) {
        if (worlds > 1) printf("world seed 0x%lx\n", (unsigned long)(seed + world));
        uint64_t frames_before = exerciser.counts.frames;
        world_open(seed + world);
        for (int i = 0; i < 25; i++) {
            open_and_check();
            if (!exerciser_goes_on(&exerciser)) break;
            live();
        }
        open_and_check();
        laps += (exerciser.counts.frames - frames_before) * 4096 / store.options.journal_bytes;
        world_close();
    }
    printf(
        "crashes %lu, in recovery %lu, frames %lu, laps at least %lu, relocations %lu, ends with a full journal %lu\n",
        (unsigned long)crashes, (unsigned long)recovery_crashes, (unsigned long)exerciser.counts.frames,
        (unsigned long)laps, (unsigned long)exerciser.counts.relocations, (unsigned long)exerciser.counts.refusals);
    printf("snapshots %lu, bases moved %lu, installs %lu, taken up again %lu\n",
           (unsigned long)exerciser.counts.snapshots, (unsigned long)bases_moved,
           (unsigned long)exerciser.counts.installs, (unsigned long)exerciser.counts.resumed);
    printf("memtable flushes %lu, compactions %lu\n", (unsigned long)exerciser.counts.flushes,
           (unsigned long)exerciser.counts.compactions);
    ck_assert_uint_gt(exerciser.counts.compactions, worlds);
    ck_assert_uint_gt(recovery_crashes, 0);
    ck_assert_uint_gt(laps, 0);
    ck_assert_uint_gt(exerciser.counts.relocations, 0);
    ck_assert_uint_gt(exerciser.counts.refusals, 0);
    ck_assert_uint_gt(bases_moved, 0);
    ck_assert_uint_gt(exerciser.counts.installs, 0);
    ck_assert(exerciser.counts.resumed > 0 || worlds < 60); /* the same snapshot is seldom offered again */
}
