/* SPDX-License-Identifier: Apache-2.0 */
/* slow_disk.c - a library for LD_PRELOAD that limits the bandwidth of writes to files, as a cloud volume does.
 *
 * SLOW_DISK_BYTES_PER_SECOND is shared by all threads, which are served in the order of their writes. Reads are not
 * limited, as if the page cache held all files. */
#include <dlfcn.h>
#include <errno.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum {
    SECOND_NS = 1000000000,
    BURST_NS = 10000000, /* unused bandwidth lasts this long, which makes up for threads that wake up late */
};

static uint64_t bytes_per_second;
static _Atomic uint64_t idle_at_ns; /* when the disk will have finished all writes so far */

static ssize_t (*next_pwrite)(int, const void *, size_t, off_t);
static ssize_t (*next_pwritev)(int, const struct iovec *, int, off_t);
static ssize_t (*next_writev)(int, const struct iovec *, int);

__attribute__((constructor)) static void slow_disk_open(void)
{
    const char *text = getenv("SLOW_DISK_BYTES_PER_SECOND");
    bytes_per_second = text != NULL ? strtoull(text, NULL, 10) : 0;

    *(void **)&next_pwrite = dlsym(RTLD_NEXT, "pwrite64");
    *(void **)&next_pwritev = dlsym(RTLD_NEXT, "pwritev64");
    *(void **)&next_writev = dlsym(RTLD_NEXT, "writev");
}

/* Wait until the disk would have done a write with this result, and return that result. */
static ssize_t slow_disk_wait(int fd, ssize_t written)
{
    struct stat file;
    if (written <= 0 || bytes_per_second == 0 || fstat(fd, &file) != 0 || !S_ISREG(file.st_mode)) return written;

    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    const uint64_t now_ns = (uint64_t)now.tv_sec * SECOND_NS + (uint64_t)now.tv_nsec;
    const uint64_t duration_ns = (uint64_t)written * SECOND_NS / bytes_per_second;

    uint64_t before_ns = idle_at_ns, done_ns;
    do {
        done_ns = MAX(before_ns, now_ns - BURST_NS) + duration_ns;
    } while (!atomic_compare_exchange_weak(&idle_at_ns, &before_ns, done_ns));

    const struct timespec done = {.tv_sec = (time_t)(done_ns / SECOND_NS), .tv_nsec = (long)(done_ns % SECOND_NS)};
    while (done_ns > now_ns && clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &done, NULL) == EINTR) continue;
    return written;
}

/* With 64-bit offsets, the headers give these two the names pwrite64 and pwritev64. */
ssize_t pwrite(int fd, const void *bytes, size_t count, off_t offset)
{
    return slow_disk_wait(fd, next_pwrite(fd, bytes, count, offset));
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset)
{
    return slow_disk_wait(fd, next_pwritev(fd, parts, count, offset));
}

/* LMDB is built without 64-bit offsets, and calls the plain name. */
ssize_t plain_pwrite(int fd, const void *bytes, size_t count, long offset) __asm__("pwrite");
ssize_t plain_pwrite(int fd, const void *bytes, size_t count, long offset)
{
    return slow_disk_wait(fd, next_pwrite(fd, bytes, count, offset));
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    return slow_disk_wait(fd, next_writev(fd, parts, count));
}
