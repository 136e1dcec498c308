/* SPDX-License-Identifier: Apache-2.0 */
/* units.h - the units of time. Multiply to get nanoseconds, as in 250 * NS_PER_MS, and divide to get the unit back.
 * The constants are unsigned, so cast them before you combine them with a number that may be negative. */
#ifndef LOCKSTEP_BASE_UNITS_H
#define LOCKSTEP_BASE_UNITS_H

#include <stdint.h>

constexpr uint64_t NS_PER_US = 1000;
constexpr uint64_t NS_PER_MS = 1000 * NS_PER_US;
constexpr uint64_t NS_PER_SECOND = 1000 * NS_PER_MS;
constexpr uint64_t NS_PER_MINUTE = 60 * NS_PER_SECOND;
constexpr uint64_t NS_PER_HOUR = 60 * NS_PER_MINUTE;
constexpr uint64_t NS_PER_DAY = 24 * NS_PER_HOUR;

#endif
