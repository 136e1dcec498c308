/* SPDX-License-Identifier: Apache-2.0 */
/* disk_reads.c - see disk_reads.h. */
#include "statemachine/runner/queries/disk_reads.h"

#include <sys/param.h>
#include <sys/resource.h>
#include <unistd.h>

enum { BLOCK_BYTES = 512 };

uint64_t disk_reads_bytes(void *context)
{
    struct rusage usage;
    (void)context;
    if (getrusage(RUSAGE_THREAD, &usage) != 0) return 0;

    /* Some kernels and file systems count no blocks, but all count major page faults. */
    const uint64_t faults = (uint64_t)usage.ru_majflt;
    const uint64_t bytes = MAX((uint64_t)usage.ru_inblock * BLOCK_BYTES, faults * (uint64_t)getpagesize());

    /* Blocks count for the thread that has asked first. A scan that follows the node's read-ahead or a compaction
     * gets only the faults, so those must show even when there are more blocks. */
    return bytes + faults;
}
