/* SPDX-License-Identifier: Apache-2.0 */
/* steps.h - the step counter, which the engine shares with QuickJS (TS2). Thread: the state machine's.
 * A step is a few nanoseconds of work: a loop iteration, a call of a C function, or a bytecode instruction. */
#ifndef LOCKSTEP_EXTENSIONS_COMMON_STEPS_H
#define LOCKSTEP_EXTENSIONS_COMMON_STEPS_H

#include <stdint.h>

enum {
    BYTES_PER_STEP = 16,       /* to copy, compare, search or clear */
    STEPS_OF_A_CONVERSION = 32 /* for snprintf() or strtod(), plus one for each byte */
};

/* What the current call may still spend. */
extern __attribute__((visibility("hidden"))) int64_t engine_steps;

/* When engine_steps falls below this, the runtime asks its host whether a query should return. */
extern __attribute__((visibility("hidden"))) int64_t engine_poll_steps;

/* End the call with a fault, because it has used up its steps. */
__attribute__((visibility("hidden"))) _Noreturn void engine_stop_at_limit(void);

/* Count work. Does not return if that exceeds the limit. */
__attribute__((always_inline)) static inline void engine_charge(uint64_t steps)
{
    engine_steps -= (int64_t)steps;
    if (__builtin_expect(engine_steps < 0, 0)) engine_stop_at_limit();
}

#endif
