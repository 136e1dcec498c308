/* SPDX-License-Identifier: Apache-2.0 */
/* sql_app.c - a state machine whose commands and queries are SQL. The test defines VERSION and SCRIPTS. */
#include "lockstep/sql.h"

static const char *const migrations[] = {SCRIPTS NULL};

static int app_print_row(void *state, int count, char **values, char **names)
{
    (void)names;
    for (int i = 0; i < count; i++) lockstep_printf(state, "%s|", values[i] != NULL ? values[i] : "");
    return 0;
}

static int app_run(struct lockstep_state *state, struct lockstep_bytes sql)
{
    const int rc = sqlite3_exec(lockstep_sql(state), lockstep_string(state, sql), app_print_row, state, NULL);
    return rc == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

LOCKSTEP_SQL("app", VERSION, migrations, .apply = app_run, .query = app_run);
