/* SPDX-License-Identifier: Apache-2.0 */
/* chores.c - a managed machine whose timers and jobs only count themselves, for `./dev bench managed`.
 *     timers FIRST COUNT TIME_NS   set timers without bytes, whose names have 16 bytes and are scattered
 *     jobs COUNT                   ask for jobs with requests of 16 bytes
 *     put ...                      store the command, as the work of another client
 * A query returns the number of timers that have fired and of answers. */
#include <inttypes.h>
#include <stdio.h>

#include "lockstep/state.h"

static struct lockstep_bytes chore_name(struct lockstep_state *state, uint64_t number)
{
    return lockstep_format(state, "%016" PRIx64, number * UINT64_C(0x9e3779b97f4a7c15));
}

static uint64_t chores_done(struct lockstep_state *state)
{
    struct lockstep_bytes value;
    uint64_t count = 0;
    if (lockstep_get(state, lockstep_text("done"), &value)) memcpy(&count, value.at, sizeof count);
    return count;
}

static int chores_count_one(struct lockstep_state *state)
{
    const uint64_t count = chores_done(state) + 1;
    lockstep_put(state, lockstep_text("done"), (struct lockstep_bytes){&count, sizeof count});
    return 0;
}

static int chores_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    uint64_t first, count, time_ns;
    if (sscanf(line, "timers %" SCNu64 " %" SCNu64 " %" SCNu64, &first, &count, &time_ns) == 3)
        for (uint64_t i = 0; i < count; i++)
            lockstep_timer_set(state, chore_name(state, first + i), time_ns, lockstep_text(""));
    else if (sscanf(line, "jobs %" SCNu64, &count) == 1)
        for (uint64_t i = 0; i < count; i++) (void)lockstep_job(state, "chores", chore_name(state, i));
    else
        lockstep_put(state, lockstep_text("last"), command);
    return 0;
}

static int chores_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    (void)query;
    return lockstep_printf(state, "%" PRIu64, chores_done(state));
}

static int chores_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes)
{
    (void)name;
    (void)bytes;
    return chores_count_one(state);
}

static int chores_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    (void)job;
    (void)answer;
    return chores_count_one(state);
}

LOCKSTEP_MANAGED("chores", "1", .apply = chores_apply, .query = chores_query, .on_timer = chores_on_timer,
                 .on_answer = chores_on_answer);
