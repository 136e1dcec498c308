/* SPDX-License-Identifier: Apache-2.0 */
/* file_stamp.c - see file_stamp.h. */
#include "server/config/file_stamp.h"

#include <sys/stat.h>

bool file_stamp_update(struct file_stamp *stamp, const char *path)
{
    const struct file_stamp before = *stamp;
    struct stat about;

    *stamp = (struct file_stamp){0};
    if (stat(path, &about) == 0 && S_ISREG(about.st_mode))
        *stamp = (struct file_stamp){about.st_ino, about.st_size, about.st_ctim};

    return stamp->inode != before.inode || stamp->bytes != before.bytes ||
           stamp->changed.tv_sec != before.changed.tv_sec || stamp->changed.tv_nsec != before.changed.tv_nsec;
}
