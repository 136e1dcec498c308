/* SPDX-License-Identifier: Apache-2.0 */
/* host_pauses.c - see host_pauses.h. */
#include "tests/bench/host_pauses.h"

#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <sys/param.h>
#include <time.h>

enum { SLEEP_NS = 1000000, PAUSE_NS_MIN = 4000000 };

/* Only the thread on this CPU writes the fields. */
struct cpu_watch {
    unsigned cpu;
    _Atomic uint64_t woke_ns, backlog_end_ns, pause_count, longest_ns;
};

static struct cpu_watch cpu_watches[CPU_SETSIZE];
static int cpu_watch_count;

static uint64_t host_pauses_now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

static void *cpu_watch_run(void *context)
{
    struct cpu_watch *watch = context;
    cpu_set_t cpus;
    CPU_ZERO(&cpus);
    CPU_SET(watch->cpu, &cpus);
    (void)sched_setaffinity(0, sizeof cpus, &cpus);
    (void)sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
    watch->woke_ns = host_pauses_now_ns();

    for (;;) {
        (void)nanosleep(&(struct timespec){.tv_nsec = SLEEP_NS}, NULL);

        const uint64_t now_ns = host_pauses_now_ns();
        const uint64_t slept_ns = now_ns - watch->woke_ns;
        if (slept_ns >= PAUSE_NS_MIN) {
            watch->backlog_end_ns = MAX(watch->backlog_end_ns, now_ns + slept_ns);
            watch->longest_ns = MAX(watch->longest_ns, slept_ns);
            watch->pause_count++;
        }
        watch->woke_ns = now_ns;
    }
    return NULL;
}

bool host_pauses_watch(void)
{
    cpu_set_t cpus;
    if (sched_getaffinity(0, sizeof cpus, &cpus) != 0) return false;

    for (unsigned cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (!CPU_ISSET(cpu, &cpus)) continue;

        struct cpu_watch *watch = &cpu_watches[cpu_watch_count++];
        watch->cpu = cpu;
        watch->woke_ns = host_pauses_now_ns();

        pthread_t thread;
        if (pthread_create(&thread, NULL, cpu_watch_run, watch) != 0) return false;
    }
    return true;
}

bool host_pauses_affect(uint64_t began_ns)
{
    for (int i = 0; i < cpu_watch_count; i++) {
        /* A thread that is still paused has not reported that yet. */
        const bool is_paused = cpu_watches[i].woke_ns + PAUSE_NS_MIN <= host_pauses_now_ns();
        if (is_paused || began_ns < cpu_watches[i].backlog_end_ns) return true;
    }
    return false;
}

struct host_pauses host_pauses_so_far(void)
{
    struct host_pauses pauses = {0};
    for (int i = 0; i < cpu_watch_count; i++) {
        pauses.count += cpu_watches[i].pause_count;
        pauses.longest_ns = MAX(pauses.longest_ns, cpu_watches[i].longest_ns);
    }
    return pauses;
}
