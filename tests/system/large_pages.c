/* SPDX-License-Identifier: Apache-2.0 */
/* large_pages.c - a preloaded library that simulates a kernel with pages of $PAGE_BYTES. sysconf() reports that size,
 * and mmap() requires and returns multiples of it. */
#undef _FILE_OFFSET_BITS /* this file defines both mmap() and mmap64() */

#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

long __sysconf(int name); /* glibc's other name for its own sysconf() */

static long page_bytes = 4096;

/* Runs before main(), because a confined process erases its environment. */
__attribute__((constructor)) static void large_pages_configure(void)
{
    const char *setting = getenv("PAGE_BYTES");
    if (setting != NULL) page_bytes = atol(setting);
}

long sysconf(int name)
{
    return name == _SC_PAGESIZE ? page_bytes : __sysconf(name);
}

void *mmap(void *at, size_t bytes, int protection, int flags, int descriptor, off_t offset)
{
    long address = (flags & MAP_FIXED) != 0 ? (intptr_t)at : 0;
    if (offset % page_bytes != 0 || address % page_bytes != 0) {
        errno = EINVAL;
        return MAP_FAILED;
    }

    /* Reserve an extra page, so that the range contains an aligned address. */
    if (address == 0) {
        size_t reserved_bytes = bytes + (size_t)page_bytes;
        long reserved = syscall(SYS_mmap, NULL, reserved_bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0L);
        if (reserved == -1) return MAP_FAILED;
        address = (reserved + page_bytes - 1) & ~(page_bytes - 1);
    }

    return (void *)syscall(SYS_mmap, address, bytes, protection, flags | MAP_FIXED, descriptor, offset);
}

void *mmap64(void *at, size_t bytes, int protection, int flags, int descriptor, off64_t offset)
{
    return mmap(at, bytes, protection, flags, descriptor, offset);
}
