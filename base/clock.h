/* SPDX-License-Identifier: Apache-2.0 */
/* clock.h - reads a clock that every host has. Thread: any. The node itself gets its time from node_env.h. */
#ifndef LOCKSTEP_BASE_CLOCK_H
#define LOCKSTEP_BASE_CLOCK_H

#include <stdint.h>
#include <time.h>

#include "base/assert.h"

static inline uint64_t clock_read_ns(clockid_t clock)
{
    struct timespec time;
    int rc = clock_gettime(clock, &time);
    lk_assert(rc == 0);
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}

#endif
