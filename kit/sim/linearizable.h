/* SPDX-License-Identifier: Apache-2.0 */
/* linearizable.h - searches for a sequential order that explains the clients' history of one register.
 * A register holds a number or nothing. An operation takes effect at one instant between its call and its return. An
 * operation with an unknown outcome may take effect at any time after its call, or never.
 * Source: Wing and Gong 1993, with Lowe's cache of (set done, state) 2017; as in porcupine and Knossos. */
#ifndef LOCKSTEP_KIT_SIM_LINEARIZABLE_H
#define LOCKSTEP_KIT_SIM_LINEARIZABLE_H

#include <stdbool.h>
#include <stdint.h>

enum linearizable_kind {
    LINEARIZABLE_GET,
    LINEARIZABLE_PUT, /* a */
    LINEARIZABLE_DEL,
    LINEARIZABLE_CAS, /* from a to b */
    LINEARIZABLE_ADD, /* a; an empty register counts as 0 */
};

struct linearizable_operation {
    uint8_t kind;
    bool known; /* the operation returned; otherwise done, result and returned_ns mean nothing */
    bool done;  /* GET, DEL: there was a number; CAS: the number was `a`; PUT, ADD: always */
    int64_t a, b;
    int64_t result; /* GET: the number; ADD: the sum */
    uint64_t called_ns, returned_ns;
};

enum linearizable_result { LINEARIZABLE_YES, LINEARIZABLE_NO, LINEARIZABLE_UNDECIDED };

enum { LINEARIZABLE_OPERATIONS_MAX = 512 };

/* count      at most LINEARIZABLE_OPERATIONS_MAX; the register is empty at first
 * steps_max  the result is UNDECIDED if the search needs more steps
 * Allocates. */
enum linearizable_result linearizable(const struct linearizable_operation *operations, uint32_t count,
                                      uint64_t steps_max);

#endif
