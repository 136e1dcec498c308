/* SPDX-License-Identifier: Apache-2.0 */
#include <lockstep/state.h>

/* A command names a seat. Only the first client that asks for it gets it. */
static int apply(struct lockstep_state *state, struct lockstep_bytes seat)
{
    bool is_taken = lockstep_get(state, seat, NULL);
    if (is_taken) return lockstep_reject(state, 1, "that seat is taken");

    lockstep_put(state, seat, lockstep_text("taken"));
    return lockstep_printf(state, "booked");
}

LOCKSTEP_MANAGED("seats", "1", .apply = apply);
