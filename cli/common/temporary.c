/* SPDX-License-Identifier: Apache-2.0 */
/* temporary.c - see temporary.h. */
#include "cli/common/temporary.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int cli_temporary_open(char ret_path[STORAGE_PATH_BYTES_MAX])
{
    snprintf(ret_path, STORAGE_PATH_BYTES_MAX, "%s/lockstep-backup-XXXXXX",
             getenv("TMPDIR") != NULL ? getenv("TMPDIR") : "/var/tmp");

    /* Unlink the file immediately, so that no data is left behind after a crash. /proc still provides a path. */
    int fd = mkostemp(ret_path, O_CLOEXEC);
    if (fd < 0 || unlink(ret_path) != 0) return -1;
    snprintf(ret_path, STORAGE_PATH_BYTES_MAX, "/proc/self/fd/%d", fd);
    return fd;
}
