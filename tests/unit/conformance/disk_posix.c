/* SPDX-License-Identifier: Apache-2.0 */
/* disk_posix.c - the disk suite against the real disk. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>

#include "lockstep/errors.h"
#include "tests/unit/conformance/disk.h"
#include "tests/support/unit.h"

static char at[64];

const struct disk *conformance_disk_begin(char directory[256])
{
    snprintf(at, sizeof at, "/tmp/lockstep-disk-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(at));
    snprintf(directory, 256, "%s", at);
    return disk_posix();
}

void conformance_disk_end(void)
{
    unit_folder_remove(at);
}

/* A shortage of descriptors is temporary, whereas a disk error would stop the node. */
TEST(want_of_descriptors_is_no_error_of_the_disk)
{
    char path[256 + 8], directory[256];
    struct disk_file *file;
    const struct disk *disk = conformance_disk_begin(directory);
    snprintf(path, sizeof path, "%s/a", directory);
    struct rlimit files;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &files), 0);
    const struct rlimit none = {.rlim_cur = 0, .rlim_max = files.rlim_max};
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &none), 0);
    int rc = disk->open(disk->context, path, DISK_CREATE, &file);
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &files), 0);
    ck_assert_int_eq(rc, LOCKSTEP_ENOMEM);
    conformance_disk_end();
}
