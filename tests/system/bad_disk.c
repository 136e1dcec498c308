/* SPDX-License-Identifier: Apache-2.0 */
/* bad_disk.c - preloaded into a node (LD_PRELOAD) to make the disk slow, hang or fail. Environment variables:
 *   BAD_DISK_FLUSH_US   every fdatasync takes this many microseconds longer, always
 *   BAD_DISK_SLOW       path: every fdatasync takes 700 ms longer while this file exists
 *   BAD_DISK_HANG       path: no fdatasync returns while this file exists
 *   BAD_DISK_FAIL       path: fdatasync fails with EIO while this file exists
 *   BAD_DISK_FAIL_WRITE path: writes at an offset fail likewise, except those of LMDB's meta pages
 *   BAD_DISK_FAIL_META  path: only the writes of meta pages fail likewise; LMDB makes them on a descriptor with O_DSYNC
 *   BAD_DISK_FULL_META  path: the same with ENOSPC
 *   BAD_DISK_FAIL_ACCESS a part of a path: access() fails with EIO for all paths that contain it
 *   BAD_DISK_FAIL_LOCK  path: flock() fails with ENOLCK while this file exists
 *   BAD_DISK_LOSE_NAME  path: flock() first removes this file, as another process could have done just before */
#undef _FILE_OFFSET_BITS /* both names of each call are wanted, with and without 64 */
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static void sleep_us(long us)
{
    struct timespec wait = {.tv_sec = us / 1000000, .tv_nsec = us % 1000000 * 1000};
    nanosleep(&wait, NULL);
}

static bool is_on(const char *name)
{
    const char *path = getenv(name);
    return path != NULL && access(path, F_OK) == 0;
}

int access(const char *path, int mode)
{
    const char *part = getenv("BAD_DISK_FAIL_ACCESS");
    if (part == NULL || strstr(path, part) == NULL) return (int)syscall(SYS_faccessat, AT_FDCWD, path, mode);
    errno = EIO;
    return -1;
}

int flock(int descriptor, int operation)
{
    const char *lost = getenv("BAD_DISK_LOSE_NAME");
    if (lost != NULL) unlink(lost);
    if (!is_on("BAD_DISK_FAIL_LOCK")) return (int)syscall(SYS_flock, descriptor, operation);
    errno = ENOLCK;
    return -1;
}

static bool write_fails(int descriptor)
{
    bool is_meta = (fcntl(descriptor, F_GETFL) & O_DSYNC) != 0, is_full = is_meta && is_on("BAD_DISK_FULL_META");
    if (!is_full && !is_on(is_meta ? "BAD_DISK_FAIL_META" : "BAD_DISK_FAIL_WRITE")) return false;
    errno = is_full ? ENOSPC : EIO;
    return true;
}

int fdatasync(int descriptor)
{
    const char *text = getenv("BAD_DISK_FLUSH_US");
    sleep_us(text == NULL ? 0 : strtol(text, NULL, 10));
    if (is_on("BAD_DISK_SLOW")) sleep_us(700000);
    while (is_on("BAD_DISK_HANG")) sleep_us(10000);
    if (is_on("BAD_DISK_FAIL")) {
        errno = EIO;
        return -1;
    }
    return (int)syscall(SYS_fdatasync, descriptor);
}

ssize_t pwrite64(int descriptor, const void *from, size_t bytes, off64_t offset)
{
    return write_fails(descriptor) ? -1 : syscall(SYS_pwrite64, descriptor, from, bytes, offset);
}

ssize_t pwrite(int descriptor, const void *from, size_t bytes, off_t offset)
{
    return pwrite64(descriptor, from, bytes, offset);
}

ssize_t pwritev64(int descriptor, const struct iovec *parts, int count, off64_t offset)
{
    return write_fails(descriptor) ? -1 : syscall(SYS_pwritev, descriptor, parts, (long)count, offset, 0l);
}

ssize_t pwritev(int descriptor, const struct iovec *parts, int count, off_t offset)
{
    return pwritev64(descriptor, parts, count, offset);
}
