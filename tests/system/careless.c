/* SPDX-License-Identifier: Apache-2.0 */
/* careless.c - a managed machine with mistakes, for test_managed.py. Each command stores itself as a key.
 *   scribble   writes through the pointer that lockstep_get() has returned
 *   bomb       makes the next tick() return -1
 *   fail, deny return -1 and 1, without a reason
 *   timer      sets a timer whose tick() is refused until the key "repaired" exists */
#include "lockstep/state.h"

static int careless_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const struct lockstep_range all = {0};
    struct lockstep_bytes value;
    if (strcmp(lockstep_string(state, command), "fail") == 0) return -1;
    if (strcmp(lockstep_string(state, command), "deny") == 0) return 1;
    lockstep_put(state, command, lockstep_text("value"));
    if (strcmp(lockstep_string(state, command), "scribble") == 0 && lockstep_get(state, command, &value))
        *(char *)(uintptr_t)value.at = 'V';
    state->host->metric(state->host->context, "jobs", "",
                        lockstep_count(state, &all)); /* entities have this name, too */
    return 0;
}

static uint64_t careless_due_ns(struct lockstep_state *state)
{
    return lockstep_get(state, lockstep_text("timer"), NULL) ? 0 : LOCKSTEP_NEVER;
}

static int careless_tick(struct lockstep_state *state)
{
    if (lockstep_get(state, lockstep_text("bomb"), NULL)) return -1;
    (void)lockstep_delete(state, lockstep_text("timer"));
    return lockstep_get(state, lockstep_text("repaired"), NULL) ? 0 : lockstep_reject(state, 1, "not repaired");
}

#ifdef CONVERTS /* the condition under which convert() changes the map */
static int careless_convert(struct lockstep_state *state, const char *from)
{
    (void)from;
    if (CONVERTS) lockstep_put(state, lockstep_text("converted"), lockstep_text(from));
    return 0;
}
#else
#define careless_convert NULL
#endif

#ifndef VERSION
#define VERSION "1"
#endif

LOCKSTEP_MANAGED("careless", VERSION, .apply = careless_apply, .due_ns = careless_due_ns, .tick = careless_tick,
                 .convert = careless_convert);
