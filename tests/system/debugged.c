/* SPDX-License-Identifier: Apache-2.0 */
/* debugged.c - a managed machine whose past test_replay.py looks into. Version 2 doubles each `add`, and survives `crash`. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "lockstep/state.h"

#ifndef VERSION
#define VERSION "1"
#endif

static long debugged_number(struct lockstep_state *state, const char *key)
{
    struct lockstep_bytes value;
    return lockstep_get(state, lockstep_text(key), &value) ? strtol(lockstep_string(state, value), NULL, 10) : 0;
}

/* The command is a verb, a key and a number. */
static int debugged_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char verb[16], key[32], digits[16];
    if (sscanf(lockstep_string(state, command), "%15s %31s %15s", verb, key, digits) != 3) return 1;
    const long number = strtol(digits, NULL, 10), sum = debugged_number(state, key) + number * (VERSION[0] - '0');
    if (strcmp(verb, "crash") == 0 && VERSION[0] == '1') abort();
    if (strcmp(verb, "later") == 0) lockstep_timer_set(state, lockstep_text(key), 1, lockstep_text(digits));
    if (strcmp(verb, "fill") == 0)
        lockstep_put(state, lockstep_text(key), lockstep_format(state, "%*s", (int)number, "end"));
    if (strcmp(verb, "delete") == 0) lockstep_delete(state, lockstep_text(key));
    if (strcmp(verb, "index") == 0) return lockstep_printf(state, "%" PRIu64, state->command->index);
    if (strcmp(verb, "add") != 0) return 0;
    lockstep_put(state, lockstep_text(key), lockstep_format(state, "%ld", sum));
    lockstep_emit(state, lockstep_text(key), lockstep_text("added"));
    return lockstep_printf(state, "%ld", sum);
}

static int debugged_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    lockstep_put(state, name, bytes);
    if (VERSION[0] == '2') lockstep_emit(state, name, bytes);
    return 0;
}

/* The query is a key. */
static int debugged_query(struct lockstep_state *state, struct lockstep_bytes key)
{
    if (strcmp(lockstep_string(state, key), "crash") == 0) abort();
    if (strcmp(lockstep_string(state, key), "pry") == 0)
        return lockstep_printf(state, "%d", fopen("/etc/passwd", "r+") != NULL);
    return lockstep_printf(state, "%ld", debugged_number(state, lockstep_string(state, key)));
}

static int debugged_invariant(struct lockstep_state *state)
{
    if (debugged_number(state, "slow") != 0) nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    if (debugged_number(state, "fatal") != 0) abort();
    return debugged_number(state, "bad") == 0 ? 0 : lockstep_reject(state, 1, "the key bad is set");
}

LOCKSTEP_MANAGED("debugged", VERSION, .apply = debugged_apply, .query = debugged_query, .on_timer = debugged_on_timer,
                 .invariant = debugged_invariant);
