/* SPDX-License-Identifier: Apache-2.0 */
/* NAME.c - a replicated state machine that holds a seat for a buyer, and frees the seat after ten seconds.
 *
 * lockstep keeps the whole state: an ordered map, which here has the buyer at each key seat/SEAT, and the timers.
 * Every replica must compute the same. So use only the arguments and the map: no static variables, clocks or files. */
#include <inttypes.h>
#include <stdio.h>

#include <lockstep/state.h>

#define HOLD_NS UINT64_C(10000000000)

/* The changes, timers and events of a command count only if it returns 0. */
static int seats_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char seat[32], buyer[32], extra;
    if (sscanf(lockstep_string(state, command), "hold %31s for %31s %c", seat, buyer, &extra) != 2)
        return lockstep_reject(state, 1, "the command is: hold SEAT for BUYER");

    struct lockstep_bytes key = lockstep_format(state, "seat/%s", seat);
    if (lockstep_get(state, key, NULL)) return lockstep_reject(state, 2, "the seat is taken");

    lockstep_put(state, key, lockstep_text(buyer));
    lockstep_timer_set(state, key, state->command->time_ns + HOLD_NS, lockstep_text(""));
    lockstep_emit(state, key, lockstep_text("held"));
    return lockstep_printf(state, "%s has seat %s for ten seconds", buyer, seat);
}

/* A query only reads. This one lists the first 100 seats that are held. */
static int seats_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    if (strcmp(lockstep_string(state, query), "list") != 0) return lockstep_reject(state, 1, "the query is: list");

    struct lockstep_range seats = {.prefix = lockstep_text("seat/")};
    lockstep_printf(state, "%" PRIu64 " held", lockstep_count(state, &seats));
    for (int i = 0; i < 100 && lockstep_next(state, &seats); i++)
        lockstep_printf(state, "\n%s %s", lockstep_string(state, seats.key), lockstep_string(state, seats.value));
    return 0;
}

/* Each timer that is due is a call of its own. This machine names a timer like the key of its seat. */
static int seats_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)bytes;
    lockstep_delete(state, name);
    lockstep_emit(state, name, lockstep_text("free"));
    return 0;
}

/* Runs once if the map comes from another version. If version 2 stores other keys or values, rewrite them here. */
static int seats_convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") == 0) return 0;
    return lockstep_reject(state, 1, "that version is unknown");
}

LOCKSTEP_MANAGED("NAME", "1", .apply = seats_apply, .query = seats_query, .on_timer = seats_on_timer,
                 .convert = seats_convert);
