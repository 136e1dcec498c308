/* SPDX-License-Identifier: Apache-2.0 */
/* sql_probe.c - a state machine that runs SQL as a careless author would, and can see the runtime's budgets.
 * The test makes engine_steps and heap_used_bytes() global in its copy of the runtime.
 *
 * A command has parts that are separated by '#'. A part is SQL, whose error is only added to the reply; or one of the
 * words below. */
#include <inttypes.h>

#include "lockstep/sql.h"

extern int64_t engine_steps;
size_t heap_used_bytes(void);

static int probe_print_row(void *state, int count, char **values, char **names)
{
    (void)names;
    for (int i = 0; i < count; i++) lockstep_printf(state, "%s|", values[i] != NULL ? values[i] : "");
    return 0;
}

static int probe_run(struct lockstep_state *state, struct lockstep_bytes command)
{
    sqlite3 *db = lockstep_sql(state);
    char *rest = (char *)lockstep_string(state, command);

    for (const char *part; (part = strsep(&rest, "#")) != NULL;) {
        if (strcmp(part, "reject") == 0) return 200;

        if (strcmp(part, "budgets") == 0) {
            lockstep_printf(state, "%" PRId64 " steps, %zu bytes|", engine_steps, heap_used_bytes());
        } else if (strcmp(part, "timers") == 0) {
            lockstep_timer_set(state, lockstep_text("a"), 0, lockstep_text(rest));
            lockstep_timer_set(state, lockstep_text("b"), 0, lockstep_text(rest));
            return 0;
        } else if (strcmp(part, "hurry") == 0) {
            engine_steps = 110000000; /* a hundredth of a call's steps, and the reserve */
        } else if (sqlite3_exec(db, part, probe_print_row, state, NULL) != SQLITE_OK) {
            lockstep_printf(state, "error %d|", sqlite3_extended_errcode(db));
        }
    }
    return 0;
}

static int probe_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes command)
{
    (void)name;
    return probe_run(state, command);
}

LOCKSTEP_SQL("probe", "1", NULL, .apply = probe_run, .query = probe_run, .on_timer = probe_on_timer);
