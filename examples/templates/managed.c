/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated state machine that holds a seat for a buyer, and frees it after ten seconds.
 *
 * lockstep stores the state: an ordered map, here from seat/SEAT to the buyer, and the timers.
 * Your code must be deterministic, so use no static variables, clocks, random numbers or files. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include <lockstep/state.h>

#define HOLD_NS UINT64_C(10000000000)

enum { BAD_REQUEST = 1, SEAT_TAKEN = 2 }; /* your own error codes, from 1 to 999 */
enum { LISTED_SEATS_MAX = 100 };

/* A command is a transaction. If you reject it, lockstep rolls back all of its effects. */
static int seats_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    char seat[32], buyer[32], extra;
    if (sscanf(text, "hold %31s for %31s %c", seat, buyer, &extra) != 2)
        return lockstep_reject(state, BAD_REQUEST, "usage: hold SEAT for BUYER");

    struct lockstep_bytes key = lockstep_format(state, "seat/%s", seat);
    if (lockstep_get(state, key, NULL))
        return lockstep_reject(state, SEAT_TAKEN, "the seat is taken");

    lockstep_put(state, key, lockstep_text(buyer));
    lockstep_timer_set(state, key, state->command->time_ns + HOLD_NS, lockstep_text(""));
    lockstep_emit(state, key, lockstep_text("held"));
    return lockstep_printf(state, "%s has seat %s for ten seconds", buyer, seat);
}

/* A query is read-only, and does not go through the log. */
static int seats_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    if (strcmp(lockstep_string(state, query), "list") != 0)
        return lockstep_reject(state, BAD_REQUEST, "usage: list");

    struct lockstep_range seats = {.prefix = lockstep_text("seat/")};
    lockstep_printf(state, "%" PRIu64 " held", lockstep_count(state, &seats));

    for (int i = 0; i < LISTED_SEATS_MAX && lockstep_next(state, &seats); i++) {
        const char *seat = lockstep_string(state, seats.key);
        const char *buyer = lockstep_string(state, seats.value);

        lockstep_printf(state, "\n%s %s", seat, buyer);
    }
    return 0;
}

/* Called when a timer fires. Each timer is named after the key of its seat. */
static int seats_on_timer(struct lockstep_state *state, struct lockstep_bytes name,
                          struct lockstep_bytes bytes)
{
    (void)bytes;

    lockstep_delete(state, name);
    lockstep_emit(state, name, lockstep_text("free"));
    return 0;
}

/* Called once when an upgrade changes the version. Migrate your keys and values here. */
static int seats_convert(struct lockstep_state *state, const char *from_version)
{
    if (strcmp(from_version, "1") != 0)
        return lockstep_reject(state, BAD_REQUEST, "that version is unknown");

    return 0; /* nothing to migrate yet */
}

LOCKSTEP_MANAGED("NAME", "1", .apply = seats_apply, .query = seats_query,
                 .on_timer = seats_on_timer, .convert = seats_convert);
