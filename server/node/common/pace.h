/* SPDX-License-Identifier: Apache-2.0 */
/* pace.h - lets background work give way to urgent work: after each short step, the thread rests as long as it
 * worked. A low priority alone was not enough. A thread that wakes up waits until the running thread sleeps or its
 * time slice ends, even if the running thread has a low priority; tests/bench/README.md has the figures. (The
 * kernel's idle class gives way at once, but gets no time on a busy host, and a process without privileges cannot
 * leave that class.) */
#ifndef LOCKSTEP_SERVER_PACE_H
#define LOCKSTEP_SERVER_PACE_H

#include <stdint.h>

#define PACE_STEP_NS     UINT64_C(50000)     /* about the time of a wake-up: shorter steps would mostly rest */
#define PACE_REST_NS_MAX UINT64_C(100000000) /* for the case that the disk or the host was paused meanwhile */

/* How long to rest after working this long without a rest; 0 = go on working. */
static inline uint64_t pace_rest_ns(uint64_t worked_ns)
{
    if (worked_ns < PACE_STEP_NS) return 0;
    return worked_ns < PACE_REST_NS_MAX ? worked_ns : PACE_REST_NS_MAX;
}

#endif
