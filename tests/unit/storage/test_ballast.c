/* SPDX-License-Identifier: Apache-2.0 */
/* test_ballast.c - the size of the real ballast, on a file system whose free space the test decides. */
#include "storage/ballast.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "storage/disk.h"
#include "tests/support/unit.h"

#define MIB (UINT64_C(1) << 20)

static uint64_t available_bytes; /* the free space and the ballast together */

/* Replaces the C library's function. Only the ballast calls it here. */
int fstatvfs(int fd, struct statvfs *ret)
{
    struct stat status;
    ck_assert_int_eq(fstat(fd, &status), 0);
    ck_assert_uint_le((uint64_t)status.st_size, available_bytes);

    *ret = (struct statvfs){.f_frsize = 1, .f_bavail = available_bytes - (uint64_t)status.st_size};
    return 0;
}

static uint64_t held_bytes(void)
{
    struct statvfs disk;
    ck_assert_int_eq(statvfs("/tmp", &disk), 0);
    disk.f_bavail = 0;
    return ballast_free_bytes(&disk);
}

static void another_program_fills_the_disk(void)
{
    available_bytes = held_bytes();
}

static void write_a_file(uint64_t bytes)
{
    while (available_bytes - held_bytes() < bytes) {
        errno = ENOSPC;
        ck_assert(ballast_release_on_enospc());
    }
    available_bytes -= bytes;
    (void)ballast_refill();
}

static void delete_a_file(uint64_t bytes)
{
    char path[] = "/tmp/lockstep-ballast-XXXXXX";
    ck_assert_ptr_nonnull(mkdtemp(path));
    available_bytes += bytes;
    ck_assert_int_eq(disk_posix()->unlink(NULL, path), 0);
}

static void setup(void)
{
    available_bytes = 16 * MIB;
    ballast_open("/tmp");
    ballast_resize(10 * MIB, 0);
    ck_assert_uint_eq(held_bytes(), 8 * MIB);
}

static void teardown(void)
{
    ballast_resize(0, 0);
    ck_assert_uint_eq(held_bytes(), 0);
}

TEST_FIXTURE(setup, teardown);

TEST(snapshots_lose_no_space_to_a_program_that_keeps_the_disk_full)
{
    for (int i = 0; i < 4; i++) {
        another_program_fills_the_disk();
        write_a_file(5 * MIB / 2);
        another_program_fills_the_disk();
        delete_a_file(5 * MIB / 2);
        another_program_fills_the_disk();

        ballast_resize(i % 2 == 0 ? 5 * MIB : 10 * MIB, 0); /* the log is short, and then long again */
        ck_assert_uint_eq(held_bytes(), 8 * MIB);
    }
}

TEST(the_ballast_makes_way_for_growing_files_so_that_the_node_alone_never_fills_the_disk)
{
    for (uint64_t files_bytes = 2 * MIB; files_bytes < 16 * MIB; files_bytes += 2 * MIB) {
        write_a_file(2 * MIB);
        ballast_resize(10 * MIB, files_bytes);
        ck_assert_uint_eq(held_bytes(), available_bytes / 2);
    }
}
