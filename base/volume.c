/* SPDX-License-Identifier: Apache-2.0 */
/* volume.c - see volume.h. Before Linux 5.8, statx() marks no mount, and no path counts as a volume.
 * Source: proc_pid_mountinfo(5); Kubernetes, pkg/volume/util/atomic_writer.go. */
#include "base/volume.h"

#include <fcntl.h>
#include <libgen.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/vfs.h>
#include <unistd.h>

/* Whether the directory is the root of a read-only mount. */
static bool volume_find(const char *folder, struct statfs *ret_mount, struct statx *ret_root)
{
    if (statfs(folder, ret_mount) != 0 || (ret_mount->f_flags & ST_RDONLY) == 0) return false;
    if (statx(AT_FDCWD, folder, 0, STATX_MNT_ID, ret_root) != 0) return false;
    return (ret_root->stx_attributes & STATX_ATTR_MOUNT_ROOT) != 0;
}

/* The kubelet, as root, links "..data" to a directory whose name is two dots and a time. */
static bool volume_is_of_kubelet(const char *folder)
{
    char path[4096 + 16], target[3];
    struct stat link;
    (void)snprintf(path, sizeof path, "%s/..data", folder);
    if (lstat(path, &link) != 0 || link.st_uid != 0) return false;

    if (readlink(path, target, sizeof target) != sizeof target) return false;
    return memcmp(target, "..2", sizeof target) == 0; /* the first digit of the year */
}

/* Whether the file system itself is read-only, and so in all its mounts. Its options are the last word of a line. */
static bool volume_is_frozen(unsigned long long mount_id)
{
    FILE *mounts = fopen("/proc/self/mountinfo", "re");
    if (mounts == NULL) return false;

    char *line = NULL;
    size_t capacity = 0;
    bool is_frozen = false;
    while (getline(&line, &capacity, mounts) > 0) {
        const char *options = strrchr(line, ' ');
        if (strtoull(line, NULL, 10) == mount_id && options != NULL)
            is_frozen = strncmp(options, " ro,", 4) == 0 || strcmp(options, " ro\n") == 0;
    }

    free(line);
    (void)fclose(mounts);
    return is_frozen;
}

bool volume_is_read_only(const char *folder)
{
    struct statfs mount;
    struct statx root;
    if (!volume_find(folder, &mount, &root)) return false;
    return volume_is_of_kubelet(folder) || (mount.f_type == TMPFS_MAGIC && volume_is_frozen(root.stx_mnt_id));
}

bool volume_is_secret(const char *path)
{
    char copy[4096];
    struct statfs mount;
    struct statx root, file;
    (void)snprintf(copy, sizeof copy, "%s", path);
    const char *folder = dirname(copy);

    if (!volume_find(folder, &mount, &root)) return false;
    if (mount.f_type != TMPFS_MAGIC || !volume_is_of_kubelet(folder)) return false;

    /* The file may be a symbolic link, which must not lead out of the volume. */
    return statx(AT_FDCWD, path, 0, STATX_MNT_ID, &file) == 0 && file.stx_mnt_id == root.stx_mnt_id;
}
