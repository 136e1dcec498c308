/* SPDX-License-Identifier: Apache-2.0 */
/* guard.h - sits between the runtime and the handlers of a managed state machine, and detects mistakes that a node
 * would notice late or never. Handlers receive copies of the map's bytes. After the call, the guard compares each
 * copy with the original, and then makes the copy inaccessible (lender.h). A plain state machine gets its payloads
 * in the same way.
 * Thread: the child process's only thread. There is one guard per process. */
#ifndef LOCKSTEP_KIT_HARNESS_GUARD_H
#define LOCKSTEP_KIT_HARNESS_GUARD_H

#include "lockstep/state.h"

enum guard_mistake {
    MISTAKE_NONE,
    MISTAKE_POINTER,
    MISTAKE_QUERY,
    MISTAKE_TICK,
    MISTAKE_ENDLESS_TIMER,
    MISTAKE_LATE_USE
};

/* The guard adds to a report; the kit takes the report, and zeroes it. */
struct guard_report {
    char function[64];          /* that was called last, such as "on_timer()" */
    enum guard_mistake mistake; /* the first, or the late use with which the process ends */
    char text[256];             /* describes the mistake */
    char advice[256];           /* the first text of advise() in struct lockstep_state_calls; "" = none */
    uint32_t puts_bytes;
    char puts[512]; /* a line "KEY = VALUE" for each put; may be truncated */
};

/* is_poisoned       selects the bytes that fill unused memory
 * shifts_positions  on_timer() sees a large position, and the guard reports timers that use it as a unique name
 *                   (shared_position.h). The results then differ from those of other processes. */
void guard_open(struct guard_report *report, bool is_poisoned, bool shifts_positions);

/* Returns a table with the same functions as `definition`. */
const struct lockstep_managed *guard_wrap(const struct lockstep_managed *definition);

/* For a plain state machine: lend a copy of a payload to the function with this name, until guard_expire(). */
struct lockstep_bytes guard_lend_payload(const char *function, struct lockstep_bytes payload);
void guard_expire(void);

#endif
