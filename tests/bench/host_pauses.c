/* SPDX-License-Identifier: Apache-2.0 */
/* host_pauses.c - see host_pauses.h. */
#include "tests/bench/host_pauses.h"

#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#include "base/units.h"

enum { SLEEP_NS = NS_PER_MS, PAUSE_NS_MIN = 4 * NS_PER_MS };
enum { EVICTION_SAMPLE_NS = 50 * NS_PER_MS }; /* the kernel counts evicted pages in large batches */

/* Only the thread on this CPU writes the fields. */
struct cpu_watch {
    unsigned cpu;
    _Atomic uint64_t woke_ns, backlog_end_ns, pause_count, longest_ns;
};

static struct cpu_watch cpu_watches[CPU_SETSIZE];
static int cpu_watch_count;
static _Atomic uint64_t eviction_count, eviction_backlog_end_ns;

static uint64_t host_pauses_now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * NS_PER_SECOND + (uint64_t)now.tv_nsec;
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

/* The number of pages that the kernel has reclaimed from the page cache since it started. */
static uint64_t evicted_pages(void)
{
    static const char name[] = "pgsteal_file ";
    FILE *file = fopen("/proc/vmstat", "re");
    if (file == NULL) return 0;

    char line[128];
    uint64_t pages = 0;
    while (fgets(line, sizeof line, file) != NULL)
        if (strncmp(line, name, strlen(name)) == 0) pages = strtoull(line + strlen(name), NULL, 10);

    (void)fclose(file);
    return pages;
}

static void *eviction_watch_run(void *context)
{
    (void)context;
    uint64_t pages_before = evicted_pages();
    uint64_t quiet_ns = host_pauses_now_ns(); /* the last sample without an eviction */

    for (;;) {
        (void)nanosleep(&(struct timespec){.tv_nsec = EVICTION_SAMPLE_NS}, NULL);

        const uint64_t pages = evicted_pages();
        const uint64_t now_ns = host_pauses_now_ns();
        if (pages == pages_before) {
            quiet_ns = now_ns;
            continue;
        }

        if (eviction_backlog_end_ns < quiet_ns) eviction_count++;
        eviction_backlog_end_ns = MAX(eviction_backlog_end_ns, now_ns + (now_ns - quiet_ns));
        pages_before = pages;
    }
    return NULL;
}

bool host_pauses_watch(void)
{
    cpu_set_t cpus;
    if (sched_getaffinity(0, sizeof cpus, &cpus) != 0) return false;

    pthread_t thread;
    if (pthread_create(&thread, NULL, eviction_watch_run, NULL) != 0) return false;

    for (unsigned cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (!CPU_ISSET(cpu, &cpus)) continue;

        struct cpu_watch *watch = &cpu_watches[cpu_watch_count++];
        watch->cpu = cpu;
        watch->woke_ns = host_pauses_now_ns();
        if (pthread_create(&thread, NULL, cpu_watch_run, watch) != 0) return false;
    }
    return true;
}

bool host_pauses_affect(uint64_t call_began_ns)
{
    for (int i = 0; i < cpu_watch_count; i++) {
        /* A thread that is still paused has not reported that yet. */
        const bool is_paused = cpu_watches[i].woke_ns + PAUSE_NS_MIN <= host_pauses_now_ns();
        if (is_paused || call_began_ns < cpu_watches[i].backlog_end_ns) return true;
    }
    return call_began_ns < eviction_backlog_end_ns;
}

struct host_pauses host_pauses_so_far(void)
{
    struct host_pauses pauses = {.evictions = eviction_count};
    for (int i = 0; i < cpu_watch_count; i++) {
        pauses.count += cpu_watches[i].pause_count;
        pauses.longest_ns = MAX(pauses.longest_ns, cpu_watches[i].longest_ns);
    }
    return pauses;
}
