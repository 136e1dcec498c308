/* SPDX-License-Identifier: Apache-2.0 */
/* NAME.c - a replicated state machine that holds a seat for a buyer, and frees the seat after ten seconds.
 *
 * lockstep keeps the whole state in an ordered map. This machine has two kinds of keys:
 *   seat/SEAT        the buyer
 *   due/TIME/SEAT    the seat. TIME has 20 digits, so the first key is the next that is due
 * Every replica must compute the same. So use only the arguments and the map: no static variables, clocks or files. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include <lockstep/state.h>

#define HOLD_NS UINT64_C(10000000000)

/* The changes and events of a command count only if it returns 0. */
static int seats_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char seat[32], buyer[32], extra;
    if (sscanf(lockstep_string(state, command), "hold %31s for %31s %c", seat, buyer, &extra) != 2)
        return lockstep_reject(state, 1, "the command is: hold SEAT for BUYER");

    struct lockstep_bytes key = lockstep_format(state, "seat/%s", seat);
    if (lockstep_get(state, key, NULL)) return lockstep_reject(state, 2, "the seat is taken");

    uint64_t due_ns = state->command->time_ns + HOLD_NS;
    lockstep_put(state, key, lockstep_text(buyer));
    lockstep_put(state, lockstep_format(state, "due/%020" PRIu64 "/%s", due_ns, seat), lockstep_text(seat));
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

/* When lockstep shall call seats_tick(). */
static uint64_t seats_due_ns(struct lockstep_state *state)
{
    struct lockstep_range due = {.prefix = lockstep_text("due/")};
    uint64_t due_ns = LOCKSTEP_NEVER;
    if (lockstep_next(state, &due)) sscanf(lockstep_string(state, due.key), "due/%" SCNu64, &due_ns);
    return due_ns;
}

/* Free the seats that are due. Commands wait meanwhile, so free only some; if more are due, the next tick comes at once. */
static int seats_tick(struct lockstep_state *state)
{
    struct lockstep_range due = {.prefix = lockstep_text("due/"),
                                 .to = lockstep_format(state, "due/%020" PRIu64, state->command->time_ns + 1)};
    for (int i = 0; i < 100 && lockstep_next(state, &due); i++) {
        struct lockstep_bytes key = lockstep_format(state, "seat/%s", lockstep_string(state, due.value));
        lockstep_delete(state, key);
        lockstep_delete(state, due.key);
        lockstep_emit(state, key, lockstep_text("free"));
    }
    return 0;
}

/* Runs once if the map comes from another version. If version 2 stores other keys or values, rewrite them here. */
static int seats_convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") == 0) return 0;
    return lockstep_reject(state, 1, "that version is unknown");
}

LOCKSTEP_MANAGED("NAME", "1", .apply = seats_apply, .query = seats_query, .due_ns = seats_due_ns, .tick = seats_tick,
                 .convert = seats_convert);
