/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated state machine that holds a seat for a buyer, and frees it after ten seconds.
 *
 * lockstep stores the state: an SQLite database, and the timers. It frees your statements after
 * each call. Your code must be deterministic, so use no static variables, clocks or files. */
#include <stdio.h>
#include <string.h>

#include <lockstep/sql.h>

#define HOLD_NS UINT64_C(10000000000)

enum { BAD_REQUEST = 200 }; /* your own error codes, up to 999; SQLite has the low numbers */

/* Each script runs once. To change the schema, append a script and change the version below. */
static const char *const migrations[] = {
    "CREATE TABLE holds(seat TEXT PRIMARY KEY, buyer TEXT NOT NULL, since TEXT NOT NULL)",
    NULL,
};

/* A command is a transaction. If you reject it, lockstep rolls back all of its effects. */
static int seats_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    char seat[32], buyer[32], extra;
    if (sscanf(text, "hold %31s for %31s %c", seat, buyer, &extra) != 2)
        return lockstep_reject(state, BAD_REQUEST, "usage: hold SEAT for BUYER");

    const char *sql = "INSERT INTO holds(seat, buyer, since) VALUES(?, ?, datetime())";
    sqlite3_stmt *insert;
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, &insert, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    sqlite3_bind_text(insert, 1, seat, -1, SQLITE_TRANSIENT);
    sqlite3_bind_text(insert, 2, buyer, -1, SQLITE_TRANSIENT);
    if (sqlite3_step(insert) != SQLITE_DONE)
        return lockstep_sql_error(state);

    uint64_t due_ns = state->command->time_ns + HOLD_NS;
    lockstep_timer_set(state, lockstep_text(seat), due_ns, lockstep_text(""));
    return lockstep_printf(state, "%s has seat %s for ten seconds", buyer, seat);
}

/* A query is read-only, and does not go through the log. */
static int seats_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    if (strcmp(lockstep_string(state, query), "list") != 0)
        return lockstep_reject(state, BAD_REQUEST, "usage: list");

    const char *sql = "SELECT seat, buyer, since FROM holds ORDER BY seat LIMIT 100";
    sqlite3_stmt *rows;
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, &rows, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    lockstep_printf(state, "held seats:");
    while (sqlite3_step(rows) == SQLITE_ROW)
        lockstep_printf(state, "\n%s %s since %s", sqlite3_column_text(rows, 0),
                        sqlite3_column_text(rows, 1), sqlite3_column_text(rows, 2));
    return sqlite3_finalize(rows) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

/* Called when a timer fires. Each timer is named after its seat. */
static int seats_on_timer(struct lockstep_state *state, struct lockstep_bytes name,
                          struct lockstep_bytes bytes)
{
    (void)bytes;

    const char *seat = lockstep_string(state, name);
    const char *sql = sqlite3_mprintf("DELETE FROM holds WHERE seat = %Q", seat); /* %Q quotes */
    if (sqlite3_exec(lockstep_sql(state), sql, NULL, NULL, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    lockstep_emit(state, name, lockstep_text("free"));
    return 0;
}

LOCKSTEP_SQL("NAME", "1", migrations, .apply = seats_apply, .query = seats_query,
             .on_timer = seats_on_timer);
