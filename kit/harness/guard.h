/* SPDX-License-Identifier: Apache-2.0 */
/* guard.h - sits between lockstep and the functions of a managed machine, and notices mistakes that a node notices only
 * much later, or never. The machine gets copies of the map's bytes, which are compared and overwritten when the call ends.
 * Thread: the only one of a child process. A process has a single guard. */
#ifndef LOCKSTEP_KIT_HARNESS_GUARD_H
#define LOCKSTEP_KIT_HARNESS_GUARD_H

#include "lockstep/state.h"

enum guard_mistake { MISTAKE_NONE, MISTAKE_POINTER, MISTAKE_QUERY, MISTAKE_TICK };

/* The guard adds to a report; the kit takes the report, and zeroes it. */
struct guard_report {
    char function[64];          /* that was called last, such as "on_timer()" */
    enum guard_mistake mistake; /* the first */
    char text[256];             /* describes the mistake */
    uint32_t puts_bytes;
    char puts[512]; /* a line "KEY = VALUE" for each put, as far as there is space */
};

/* Returns a table with the same functions as `definition`.
 * is_poisoned  selects the bytes that fill unused memory */
const struct lockstep_managed *guard_open(const struct lockstep_managed *definition, struct guard_report *report,
                                          bool is_poisoned);

#endif
