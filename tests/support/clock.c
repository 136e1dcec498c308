/* SPDX-License-Identifier: Apache-2.0 */
/* clock.c - see clock.h. */
#include "tests/support/clock.h"

#include <stdatomic.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { MS_NS = 1000000, SECOND_NS = 1000000000 };

static _Atomic uint64_t now_ns = UINT64_C(1000) * SECOND_NS, reading_ns;
static _Atomic uint64_t wall_speed;

int clock_gettime(clockid_t clock, struct timespec *ret)
{
    if (clock == CLOCK_REALTIME && wall_speed != 0) {
        *ret = (struct timespec){.tv_sec = (time_t)(now_ns * wall_speed / 100 / SECOND_NS)};
        return 0;
    }

    if (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE) return (int)syscall(SYS_clock_gettime, clock, ret);
    uint64_t ns = atomic_fetch_add(&now_ns, atomic_load(&reading_ns));
    *ret = (struct timespec){.tv_sec = (time_t)(ns / SECOND_NS), .tv_nsec = (long)(ns % SECOND_NS)};
    return 0;
}

uint64_t clock_now_ms(void)
{
    return now_ns / MS_NS;
}

void clock_advance_ms(uint64_t ms)
{
    now_ns += ms * MS_NS;
}

void clock_tick(void)
{
    usleep(50);
    clock_advance_ms(1);
}

void clock_set_wall_speed(uint64_t percent)
{
    wall_speed = percent;
}

void clock_charge_readings(uint64_t ns)
{
    reading_ns = ns;
}
