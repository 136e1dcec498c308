/* SPDX-License-Identifier: Apache-2.0 */
/* guard.h - sits between the runtime and the handlers of a managed state machine, and detects mistakes that a node
 * would notice late or never. Handlers receive copies of the map's bytes. After the call, the guard compares each
 * copy with the original, and then overwrites the copy.
 * Thread: the child process's only thread. There is one guard per process. */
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
    char puts[512]; /* a line "KEY = VALUE" for each put; may be truncated */
};

/* Returns a table with the same functions as `definition`.
 * is_poisoned  selects the bytes that fill unused memory */
const struct lockstep_managed *guard_open(const struct lockstep_managed *definition, struct guard_report *report,
                                          bool is_poisoned);

#endif
