/* SPDX-License-Identifier: Apache-2.0 */
/* counters.c - one get and one put for each command, which is the key of a counter. See ../languages. */
#include "lockstep/state.h"

static int counters_apply(struct lockstep_state *state, struct lockstep_bytes key)
{
    uint64_t count = 0;
    struct lockstep_bytes stored;
    if (lockstep_get(state, key, &stored)) memcpy(&count, stored.at, sizeof count);

    count++;
    lockstep_put(state, key, (struct lockstep_bytes){&count, sizeof count});
    return 0;
}

LOCKSTEP_MANAGED("counters", "1", .apply = counters_apply);
