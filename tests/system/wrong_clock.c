/* SPDX-License-Identifier: Apache-2.0 */
/* wrong_clock.c - preloaded into a node (LD_PRELOAD): the wall clock is a day ahead while the file WRONG_CLOCK exists. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

__attribute__((visibility("default"))) int clock_gettime(clockid_t clock, struct timespec *ret)
{
    int rc = (int)syscall(SYS_clock_gettime, clock, ret);
    const char *path = getenv("WRONG_CLOCK");
    if (rc == 0 && clock == CLOCK_REALTIME && path != NULL && access(path, F_OK) == 0) ret->tv_sec += 86400;
    return rc;
}
