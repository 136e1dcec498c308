/* SPDX-License-Identifier: Apache-2.0 */
/* ballast.c - see ballast.h. Owns: the ballast's file descriptor, until the process exits. */
#include "storage/ballast.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/param.h>
#include <unistd.h>

enum { STEP_BYTES = 1 << 20 }; /* another program can take whatever is released, so release little at a time */

static struct {
    int fd; /* -1 = there is no ballast */
    unsigned long file_system;
    pthread_mutex_t lock; /* for changes of the size */
    _Atomic uint64_t bytes;
    uint64_t allowed_bytes; /* the size that the ballast may return to, however little is free */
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
    if (bytes > before && fallocate(ballast.fd, 0, (off_t)before, (off_t)(bytes - before)) != 0) bytes = before;
    if (bytes <= before && ftruncate(ballast.fd, (off_t)bytes) != 0) return false;

    ballast.bytes = bytes;
    return bytes != before;
}

void ballast_resize(uint64_t bytes)
{
    struct statvfs disk;
    if (ballast.fd < 0) return;

    /* The log shrinks at every snapshot and then grows again, so a surplus is kept up to the wanted size. */
    const uint64_t held_bytes = ballast.bytes;
    if (held_bytes / STEP_BYTES >= bytes / STEP_BYTES && held_bytes / 2 <= bytes) return;

    pthread_mutex_lock(&ballast.lock);
    if (fstatvfs(ballast.fd, &disk) == 0) {
        /* Leave a step for the writes that cannot draw on the ballast, such as the file system's own. */
        const uint64_t free_bytes = (uint64_t)disk.f_bavail * disk.f_frsize;
        const uint64_t available_bytes = ballast.bytes + free_bytes - MIN(free_bytes, STEP_BYTES);

        ballast.allowed_bytes = MIN(bytes, MAX(ballast.allowed_bytes, available_bytes / 2));
        (void)ballast_set(MIN(ballast.allowed_bytes, available_bytes) / STEP_BYTES * STEP_BYTES);
    }
    pthread_mutex_unlock(&ballast.lock);
}

uint64_t ballast_free_bytes(const struct statvfs *disk)
{
    const uint64_t free_bytes = (uint64_t)disk->f_bavail * disk->f_frsize;
    return disk->f_fsid == ballast.file_system ? free_bytes + ballast.bytes : free_bytes;
}

bool ballast_yields(void)
{
    const int error = errno;
    if (ballast.fd < 0 || (error != ENOSPC && error != EDQUOT)) return false;

    pthread_mutex_lock(&ballast.lock);
    const bool has_shrunk = ballast.bytes != 0 && ballast_set(ballast.bytes - STEP_BYTES);
    pthread_mutex_unlock(&ballast.lock);

    errno = error;
    return has_shrunk;
}
