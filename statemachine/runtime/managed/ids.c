/* SPDX-License-Identifier: Apache-2.0 */
/* ids.c - unique, ordered ids for the author's rows and timers.
 *
 * The last id is a system row, so it is undone with its call, and an older runtime keeps it. An id is at least the log
 * time in microseconds. A cluster that is restored from a backup therefore repeats none of the ids that it has lost.
 * After a rewind of log time, the last id is ahead of the time. A second row has that lead, which is added to the time
 * from then on, so that ids still grow with the time and not only with their number.
 *
 * Thread: the state machine thread. */
#include <sys/param.h>

#include "base/units.h"
#include "statemachine/runtime/managed/managed_internal.h"

/* The lowest number with 16 digits. No position reaches it, so ids do not meet rows that are named by a position. */
static constexpr uint64_t ID_MIN = 1'000'000'000'000'000;

/* A clock that is centuries ahead must leave enough ids below 2^53. */
static constexpr uint64_t ID_TIME_MAX = 8 * ID_MIN;

#define ID_LEAD_KEY slice_of("lead")

void managed_ids_rewind(struct managed *managed, uint64_t time_ns)
{
    uint64_t last = 0;
    (void)system_row_read(&managed->background, MANAGED_ROW_LAST_ID, slice_of(""), &last, sizeof last);

    const uint64_t time_us = time_ns / NS_PER_US;
    if (last <= time_us) return;

    const uint64_t lead_us = last - time_us;
    system_row_write(&managed->background, MANAGED_ROW_LAST_ID, ID_LEAD_KEY, &lead_us, sizeof lead_us);
}

uint64_t managed_new_id(struct lockstep_state *state)
{
    struct managed *managed = managed_of_state(state);
    if (!managed_call_allows_change(&managed->call, "lockstep_new_id")) return 0;

    uint64_t last = 0;
    (void)system_row_read(&managed->background, MANAGED_ROW_LAST_ID, slice_of(""), &last, sizeof last);

    uint64_t lead_us = 0;
    (void)system_row_read(&managed->background, MANAGED_ROW_LAST_ID, ID_LEAD_KEY, &lead_us, sizeof lead_us);

    const uint64_t time_us = MIN((state->command->time_ns / NS_PER_US) + lead_us, ID_TIME_MAX);
    const uint64_t id = MAX(last + 1, MAX(time_us, ID_MIN));
    system_row_write(&managed->background, MANAGED_ROW_LAST_ID, slice_of(""), &id, sizeof id);
    return id;
}
