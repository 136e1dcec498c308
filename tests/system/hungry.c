/* SPDX-License-Identifier: Apache-2.0 */
/* hungry.c - a managed state machine. The command "rewrite" needs as much memory as the whole state has; any other
 * command is a key, which gets a value of 1 MiB. */
#include "lockstep/state.h"

static int hungry_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    static char filling[1 << 20];
    const struct lockstep_bytes value = {filling, sizeof filling};
    const bool rewrites = command.count == strlen("rewrite") && memcmp(command.at, "rewrite", command.count) == 0;
    filling[0] = rewrites;

    if (!rewrites) {
        lockstep_put(state, command, value);
        return 0;
    }

    struct lockstep_range all = {0};
    while (lockstep_next(state, &all)) lockstep_put(state, all.key, value);
    return 0;
}

LOCKSTEP_MANAGED("hungry", "1", .apply = hungry_apply);
