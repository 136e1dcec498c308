/* SPDX-License-Identifier: Apache-2.0 */
/* busy_poll.c - polls only while requests follow each other closely, because the next one is then likely to arrive
 * in time.
 *
 * The measure is the wait from one request to the next, and not the length of the loop's sleeps. An idle node also has
 * bursts of short sleeps, for example when all followers answer a heartbeat, and must not poll after them.
 *
 * Source: Linux's halt polling for virtual CPUs (Documentation/virt/kvm/halt-polling.rst). */
#include "server/loop/busy_poll.h"

#include <sched.h>
#include <stdbool.h>
#include <stddef.h>
#include <sys/param.h>

#include "server/host/system.h"

uint64_t busy_poll_until_ns(struct busy_poll *poll, uint64_t request_count, uint64_t now_ns)
{
    if (request_count != poll->request_count) {
        const bool was_short = now_ns - poll->request_ns <= poll->limit_ns;

        poll->short_waits = was_short ? MIN(poll->short_waits + 1, BUSY_POLL_SHORT_WAITS) : 0;
        poll->request_count = request_count;
        poll->request_ns = now_ns;
    }

    const uint64_t until_ns = poll->request_ns + poll->limit_ns;
    return poll->short_waits == BUSY_POLL_SHORT_WAITS && now_ns < until_ns ? until_ns : 0;
}

const char *busy_poll_obstacle(void)
{
    /* The loop and the state machine would only take the CPU from each other. */
    cpu_set_t cpus;
    if (sched_getaffinity(0, sizeof cpus, &cpus) == 0 && CPU_COUNT(&cpus) == 1)
        return "this process may use only one CPU";

    /* Polling would use up the quota. The kernel then stops the whole node for the rest of the period, which is
     * usually 100 ms. */
    if (system_cgroup_has_cpu_quota("/proc/self/cgroup", "/sys/fs/cgroup")) return "this process has a CPU quota";

    return NULL;
}
