/* SPDX-License-Identifier: Apache-2.0 */
/* ballast.c - see ballast.h. Owns: the ballast's file descriptor, until the process exits. */
#include "storage/ballast.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/param.h>
#include <unistd.h>

enum { BALLAST_STEP_BYTES = 1 << 20 }; /* another program can take whatever is released, so release little at a time */

static struct {
    int fd; /* -1 = there is no ballast */
    unsigned long file_system;
    pthread_mutex_t lock; /* for changes of the size */
    _Atomic uint64_t bytes;
    _Atomic uint64_t full_bytes; /* the size when nothing is drawn */
    uint64_t claimed_bytes;      /* full_bytes and the lasting files together */
    uint64_t space_bytes;        /* those files, the ballast and the free space, when last measured */
    _Atomic bool is_unsupported; /* the file system cannot allocate in advance */
} ballast = {.fd = -1, .lock = PTHREAD_MUTEX_INITIALIZER};

void ballast_open(const char *directory)
{
    struct statvfs disk;
    if (statvfs(directory, &disk) != 0) return;

    ballast.file_system = disk.f_fsid;
    ballast.fd = open(directory, O_TMPFILE | O_EXCL | O_WRONLY | O_CLOEXEC, 0600);
}

/* The caller holds the lock. Returns false if the size stays. */
static bool ballast_set(uint64_t bytes)
{
    const uint64_t before = ballast.bytes;
    if (bytes == before) return false;

    /* A failed allocation may have taken a part, which the truncation returns. */
    if (bytes > before && fallocate(ballast.fd, 0, (off_t)before, (off_t)(bytes - before)) != 0) {
        ballast.is_unsupported = errno == EOPNOTSUPP;
        bytes = before;
    }
    if (bytes <= before && ftruncate(ballast.fd, (off_t)bytes) != 0) return false;

    ballast.bytes = bytes;
    return bytes != before;
}

/* The size that the ballast would have with all free space. The caller holds the lock. */
static uint64_t ballast_available_bytes(void)
{
    struct statvfs disk;
    if (fstatvfs(ballast.fd, &disk) != 0) return ballast.bytes;

    return ballast.bytes + (uint64_t)disk.f_bavail * disk.f_frsize;
}

/* Come as close to the full size as possible. The caller holds the lock. */
static void ballast_approach(uint64_t available_bytes)
{
    const uint64_t bytes = MIN(ballast.full_bytes, available_bytes);

    /* Some file systems need a part of the free space to record the allocation. */
    if (!ballast_set(bytes) && bytes > ballast.bytes + BALLAST_STEP_BYTES)
        (void)ballast_set(bytes - BALLAST_STEP_BYTES);
}

/* False if the files have only grown into plenty of free space. This common case needs no system call. The caller
 * holds the lock. */
static bool ballast_needs_resize(uint64_t wanted_bytes, uint64_t files_bytes)
{
    const uint64_t bytes = ballast.bytes;
    if (bytes != ballast.full_bytes || bytes + BALLAST_STEP_BYTES <= wanted_bytes || bytes / 2 > wanted_bytes)
        return true;

    return files_bytes + bytes < ballast.claimed_bytes || files_bytes + 2 * bytes > ballast.space_bytes;
}

/* The caller holds the lock. */
static void ballast_choose_size(uint64_t wanted_bytes, uint64_t files_bytes)
{
    /* The log shrinks at every snapshot and then grows again, so a surplus is kept up to the wanted size. */
    uint64_t kept_bytes = ballast.claimed_bytes - MIN(files_bytes, ballast.claimed_bytes);
    if (kept_bytes / 2 > wanted_bytes) kept_bytes = wanted_bytes;

    const uint64_t available_bytes = ballast_available_bytes();
    const uint64_t fair_bytes = MIN(wanted_bytes, available_bytes / 2) / BALLAST_STEP_BYTES * BALLAST_STEP_BYTES;
    ballast.full_bytes = MAX(kept_bytes, fair_bytes);
    ballast.space_bytes = files_bytes + available_bytes;

    ballast_approach(available_bytes);
}

void ballast_resize(uint64_t wanted_bytes, uint64_t files_bytes)
{
    if (ballast.fd < 0 || ballast.is_unsupported) return;

    pthread_mutex_lock(&ballast.lock);
    if (ballast_needs_resize(wanted_bytes, files_bytes)) ballast_choose_size(wanted_bytes, files_bytes);
    ballast.claimed_bytes = files_bytes + ballast.full_bytes;
    pthread_mutex_unlock(&ballast.lock);
}

bool ballast_refill(void)
{
    if (ballast.bytes >= ballast.full_bytes || ballast.is_unsupported) return true;

    pthread_mutex_lock(&ballast.lock);
    ballast_approach(ballast_available_bytes());
    pthread_mutex_unlock(&ballast.lock);
    return ballast.bytes >= ballast.full_bytes;
}

uint64_t ballast_free_bytes(const struct statvfs *disk)
{
    const uint64_t free_bytes = (uint64_t)disk->f_bavail * disk->f_frsize;
    return disk->f_fsid == ballast.file_system ? free_bytes + ballast.bytes : free_bytes;
}

bool ballast_release_on_enospc(void)
{
    const int error = errno;
    if (ballast.fd < 0 || (error != ENOSPC && error != EDQUOT)) return false;

    pthread_mutex_lock(&ballast.lock);
    const bool has_shrunk = ballast_set(ballast.bytes - MIN(ballast.bytes, BALLAST_STEP_BYTES));
    pthread_mutex_unlock(&ballast.lock);

    errno = error;
    return has_shrunk;
}
