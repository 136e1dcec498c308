/* SPDX-License-Identifier: Apache-2.0 */
/* volume.c - see volume.h. Before Linux 5.8, statx() marks no mount, and no path counts as a volume. */
#include "base/volume.h"

#include <fcntl.h>
#include <libgen.h>
#include <linux/magic.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/vfs.h>

bool volume_is_read_only(const char *path)
{
    char copy[4096];
    struct statfs mount;
    struct statx about;
    if (statfs(path, &mount) != 0 || (mount.f_flags & ST_RDONLY) == 0) return false;
    if (statx(AT_FDCWD, path, 0, STATX_TYPE, &about) != 0) return false;
    if ((about.stx_attributes & STATX_ATTR_MOUNT_ROOT) != 0) return true;
    (void)snprintf(copy, sizeof copy, "%s", path);
    return S_ISREG(about.stx_mode) && volume_is_read_only(dirname(copy));
}

bool volume_is_secret(const char *path)
{
    struct statfs mount;
    return statfs(path, &mount) == 0 && mount.f_type == TMPFS_MAGIC && volume_is_read_only(path);
}
