/* SPDX-License-Identifier: Apache-2.0 */
/* poisoned_kv.c - the machine kv, whose process ends when it puts a key that begins with "poison". test_backups.py compiles it. */
#include <stdlib.h>

#include "lockstep/state.h"

static void poisoned_put(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes value)
{
    if (key.count >= 6 && memcmp(key.at, "poison", 6) == 0) abort();
    lockstep_put(state, key, value);
}

#define lockstep_put poisoned_put
#include "statemachine/machines/kv.c"
