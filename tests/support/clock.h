/* SPDX-License-Identifier: Apache-2.0 */
/* clock.h - a monotonic clock that only the test moves, for tests of real sockets and real timers. In a program that
 * links dep_clock, this clock replaces CLOCK_MONOTONIC, for libuv too. A stalled host then expires no timer, and a test
 * may assert on a duration. Nothing may sleep until a timer is due: run libuv with UV_RUN_NOWAIT.
 * Thread: any. */
#ifndef LOCKSTEP_TESTS_SUPPORT_CLOCK_H
#define LOCKSTEP_TESTS_SUPPORT_CLOCK_H

#include <stdint.h>

uint64_t clock_now_ms(void);
void clock_advance_ms(uint64_t ms);

/* Advance by 1 ms, and sleep for a moment of real time, so that a loop that waits for the kernel does not spin. */
void clock_tick(void);

/* Derive CLOCK_REALTIME from this clock, at this relative speed. The default, 0, selects the real wall clock. */
void clock_set_wall_speed(uint64_t percent);

/* Let each reading advance the clock by `ns`, for code that measures its own work. The default is 0. */
void clock_charge_readings(uint64_t ns);

#endif
