/* SPDX-License-Identifier: Apache-2.0 */
/* test_version_file.c - the files of a machine's versions on a disk that fails, and which files a log needs. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/directory/version_file.h"
#include "kit/sim/host/sim_disk.h"
#include "tests/support/unit.h"

static struct sim_disk *sim;
static uint8_t content[3000];
static struct version_file file;

static void setup(void)
{
    sim = sim_disk_open(1);
    for (size_t i = 0; i < sizeof content; i++) content[i] = (uint8_t)(i % 251);
    file = (struct version_file){version_id_of(content, sizeof content), content, sizeof content};
}

static void teardown(void)
{
    sim_disk_close(sim);
}

TEST_FIXTURE(setup, teardown);

static int file_store(void)
{
    return version_file_store(sim_disk(sim), "d", &file);
}

static int file_read(void)
{
    struct version_file back = {.bytes = NULL};
    int rc = version_file_read(sim_disk(sim), "d", &file.id, &back);
    ck_assert(rc != 0 || (back.count == sizeof content && memcmp(back.bytes, content, sizeof content) == 0));
    free(back.bytes);
    return rc;
}

static unsigned files_listed(void)
{
    struct version_list list;
    ck_assert_int_eq(version_files_list(sim_disk(sim), "d", &list), 0);
    ck_assert(list.count == 0 || version_same(&list.ids[0], &file.id));
    return list.count;
}

static void power_cycle(void)
{
    if (sim_disk_powered(sim)) sim_disk_power_cut(sim);
    sim_disk_power_on(sim);
}

TEST(a_version_is_named_by_its_sha256)
{
    struct version_id id = version_id_of("abc", 3);
    struct version_hex hex = version_hex(&id);
    ck_assert_str_eq(hex.text, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    file.id = id;
    ck_assert_int_eq(file_store(), LOCKSTEP_ECORRUPT);
    ck_assert_uint_eq(files_listed(), 0);
}

TEST(a_power_cut_leaves_the_whole_file_or_none_and_a_stored_file_stays) /* U2 */
{
    for (uint64_t seed = unit_seed(1), left = 20; left > 0; seed++, left--) {
        int stored = LOCKSTEP_EIO;
        for (uint64_t operations = 0; stored != 0; operations++) {
            sim_disk_close(sim);
            sim = sim_disk_open(seed);
            sim_disk_power_cut_after(sim, operations);
            stored = file_store();
            power_cycle();
            ck_assert_int_eq(file_read(), stored == 0 || files_listed() == 1 ? 0 : LOCKSTEP_ENOTFOUND);
            ck_assert_int_eq(file_store(), 0);
            ck_assert_int_eq(file_read(), 0);
        }
    }
}

TEST(a_full_disk_refuses_a_new_file_but_not_a_stored_file)
{
    uint64_t bytes;
    sim_disk_capacity(sim, sizeof content / 2);
    ck_assert_int_eq(file_store(), LOCKSTEP_ENOSPC);
    ck_assert_ptr_null(sim_disk_bytes(sim, "d/plugins/unfinished.new", &bytes));
    ck_assert_uint_eq(files_listed(), 0);
    sim_disk_capacity(sim, UINT64_MAX);
    ck_assert_int_eq(file_store(), 0);
    sim_disk_capacity(sim, 0);
    ck_assert_int_eq(file_store(), 0);
}

TEST(a_second_try_is_durable_wherever_the_first_found_the_disk_full)
{
    static const enum sim_disk_full_at full[] = {SIM_DISK_FULL_AT_FLUSH, SIM_DISK_FULL_AT_RENAME,
                                                 SIM_DISK_FULL_AT_NAMES};
    for (uint64_t seed = 1; seed <= 30; seed++) {
        sim_disk_close(sim);
        sim = sim_disk_open(seed);
        sim_disk_full_at(sim, full[seed % 3]);
        ck_assert_int_eq(file_store(), LOCKSTEP_ENOSPC);
        ck_assert_int_eq(file_store(), 0);
        power_cycle();
        ck_assert_int_eq(file_read(), 0);
    }
}

TEST(a_corrupt_file_is_noticed_and_replaced)
{
    char path[128];
    uint64_t bytes;
    snprintf(path, sizeof path, "d/plugins/%s.so", version_hex(&file.id).text);
    ck_assert_int_eq(file_store(), 0);
    sim_disk_bytes(sim, path, &bytes)[2999] ^= 1;
    ck_assert_int_eq(file_read(), LOCKSTEP_ECORRUPT);
    ck_assert_int_eq(file_store(), 0);
    ck_assert_int_eq(file_read(), 0);
}

TEST(a_chunk_ends_with_the_file)
{
    uint8_t chunk[100];
    size_t count;
    uint64_t total;
    ck_assert_int_eq(file_store(), 0);
    ck_assert_int_eq(version_file_chunk(sim_disk(sim), "d", &file.id, 2990, chunk, 100, &count, &total), 0);
    ck_assert(count == 10 && total == 3000 && memcmp(chunk, content + 2990, 10) == 0);
    ck_assert_int_eq(version_file_chunk(sim_disk(sim), "d", &file.id, UINT64_MAX, chunk, 100, &count, &total), 0);
    ck_assert_uint_eq(count, 0);
}

TEST(removed_files_are_not_listed)
{
    ck_assert_int_eq(file_store(), 0);
    ck_assert_uint_eq(files_listed(), 1);
    for (int i = 0; i < 2; i++) ck_assert_int_eq(version_file_remove(sim_disk(sim), "d", &file.id), 0);
    ck_assert_uint_eq(files_listed(), 0);
}

TEST(a_log_needs_the_versions_that_apply_some_of_its_entries)
{
    /* Versions are letters. The machine changes are in the entries 10 and 20. */
    static const struct {
        const char *what;
        raft_index snapshot;
        const char *active; /* at the snapshot, then after each machine change */
        struct log_point at[2];
        const char *needed;
    } cases[] = {
        {"an upgrade before the snapshot", 5, "b", {{0, 0}}, "b"},
        {"an upgrade right after the snapshot", 9, "ab", {{10, 0}}, "b"},
        {"two upgrades", 0, "abc", {{10, 0}, {20, 0}}, "abc"},
        {"a rollback", 5, "aba", {{10, 0}, {20, 0}}, "ab"},
        {"a version that never started", 5, "aba", {{10, 0}, {10, 0}}, "a"},
        {"a repair in the middle of an entry", 5, "ab", {{6, 33}}, "ab"},
        {"a machine without snapshots", 0, "abc", {{1, 0}, {1, 0}}, "c"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct version_needs needs = {.base = cases[i].snapshot};
        char needed[VERSION_FILES_MAX + 1] = "";
        for (size_t k = 0; cases[i].active[k] != 0; k++) {
            struct storage_configuration next = {.index = 10 * k};
            struct machine_record *record = &next.configuration.machine;
            record->active.id.sha256[0] = (uint8_t)cases[i].active[k];
            if (k > 0)
                record->newest = (struct machine_change){MACHINE_CHANGE_VERSION, 0, next.index, 0, cases[i].at[k - 1]};
            version_needs_follow(&needs, &next);
        }
        for (unsigned k = 0; k < needs.count; k++) needed[k] = (char)needs.of[k].version.id.sha256[0];
        ck_assert_msg(strcmp(needed, cases[i].needed) == 0 && needs.outdated == 0, "%s: %s", cases[i].what, needed);
    }
}
