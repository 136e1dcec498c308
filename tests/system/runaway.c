/* SPDX-License-Identifier: Apache-2.0 */
/* runaway.c - a managed state machine whose calls can cost too much. Commands and queries have the same verbs:
 *
 *   fill N     adds N rows of 100 bytes
 *   scatter N  reads N rows in a scattered order
 *   purge      deletes all rows
 *   walk       reads one row for ever
 *   spin       computes for ever
 *   burn N     computes for N ms of CPU time
 *   report N   does the same, but reads a row every millisecond
 *   sleep N    sleeps for N ms
 *   later TEXT has a timer run TEXT
 *   allow TEXT runs TEXT without limits
 *
 * Any other text does nothing. */
#include <stdlib.h>
#include <time.h>

#include "lockstep/state.h"

static bool runaway_take(const char **text, const char *verb)
{
    if (strncmp(*text, verb, strlen(verb)) != 0) return false;

    *text += strlen(verb);
    return true;
}

static uint64_t runaway_cpu_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

static void runaway_burn(uint64_t ms)
{
    for (const uint64_t end_ms = runaway_cpu_ms() + ms; runaway_cpu_ms() < end_ms;)
        for (volatile unsigned turns = 0; turns < 100000; turns = turns + 1) continue;
}

static struct lockstep_bytes runaway_key(struct lockstep_state *state, uint64_t row)
{
    return lockstep_format(state, "row/%010llu", (unsigned long long)row);
}

/* The values do not compress, so that a state on disk has its nominal size. */
static void runaway_fill(struct lockstep_state *state, uint64_t first_row, uint64_t count)
{
    uint32_t value[25];
    for (uint64_t row = first_row; row < first_row + count; row++) {
        for (size_t i = 0; i < 25; i++) value[i] = (uint32_t)((row * 25 + i) * UINT64_C(0x9e3779b97f4a7c15) >> 32);
        lockstep_put(state, runaway_key(state, row), (struct lockstep_bytes){value, sizeof value});
    }
}

static int runaway_run(struct lockstep_state *state, struct lockstep_bytes request)
{
    const char *text = lockstep_string(state, request);
    if (runaway_take(&text, "allow ")) lockstep_allow(state, UINT64_MAX);

    struct lockstep_range rows = {.prefix = lockstep_text("row/")};
    const struct lockstep_bytes first_key = runaway_key(state, 0);
    const uint64_t number = strtoull(text + strcspn(text, " "), NULL, 10);

    if (runaway_take(&text, "fill ")) {
        runaway_fill(state, lockstep_count(state, &rows), number);
    } else if (runaway_take(&text, "scatter ")) {
        const uint64_t count = lockstep_count(state, &rows);
        for (uint64_t i = 0; i < number && count > 0; i++)
            (void)lockstep_get(state, runaway_key(state, i * UINT64_C(2654435761) % count), NULL);
    } else if (runaway_take(&text, "purge")) {
        while (lockstep_next(state, &rows)) (void)lockstep_delete(state, rows.key);
    } else if (runaway_take(&text, "walk")) {
        while (lockstep_get(state, first_key, NULL)) continue;
    } else if (runaway_take(&text, "spin")) {
        for (volatile uint64_t turns = 0;; turns = turns + 1) continue;
    } else if (runaway_take(&text, "burn ")) {
        runaway_burn(number);
    } else if (runaway_take(&text, "report ")) {
        for (uint64_t ms = 0; ms < number && lockstep_get(state, first_key, NULL); ms++) runaway_burn(1);
    } else if (runaway_take(&text, "sleep ")) {
        nanosleep(&(struct timespec){.tv_sec = (time_t)(number / 1000), .tv_nsec = (long)(number % 1000) * 1000000},
                  NULL);
    } else if (runaway_take(&text, "later ")) {
        lockstep_timer_set(state, lockstep_text("later"), 0, lockstep_text(text));
    }
    return lockstep_printf(state, "ok");
}

static int runaway_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes text)
{
    (void)name;
    return runaway_run(state, text);
}

#ifndef RUNAWAY_BUDGET
#define RUNAWAY_BUDGET 0
#endif

LOCKSTEP_MANAGED("runaway", "1", .apply = runaway_run, .query = runaway_run, .on_timer = runaway_on_timer,
                 .budget = RUNAWAY_BUDGET);
