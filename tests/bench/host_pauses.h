/* SPDX-License-Identifier: Apache-2.0 */
/* host_pauses.h - detects the moments in which a CPU runs none of our threads, so that a benchmark can tell the pauses
 * of its host from those of a server. A hypervisor, a CPU quota and long work in the kernel all cause such moments.
 *
 * One thread on each CPU wakes every millisecond, with real-time priority. Without the permission for that priority,
 * a busy CPU also counts as paused. The time in which the kernel evicts pages from the page cache counts too, because
 * the server must then read them from the disk again. Thread: any. */
#ifndef LOCKSTEP_TESTS_BENCH_HOST_PAUSES_H
#define LOCKSTEP_TESTS_BENCH_HOST_PAUSES_H

#include <stdbool.h>
#include <stdint.h>

struct host_pauses {
    uint64_t count; /* a pause of several CPUs counts once for each */
    uint64_t longest_ns;
    uint64_t evictions; /* periods of them, which the other fields leave out */
};

/* Start the threads, which run until the process exits. Returns false if that fails. */
bool host_pauses_watch(void);

/* Whether a pause can have delayed a call that began at this time of CLOCK_MONOTONIC, and ends now. The backlog of a
 * pause is taken to last as long as the pause itself. */
bool host_pauses_affect(uint64_t call_began_ns);

struct host_pauses host_pauses_so_far(void);

#endif
