/* SPDX-License-Identifier: Apache-2.0 */
/* text.c - SQL as text, for `lockstep propose` and `lockstep query`. Rows look as in the sqlite3 shell. */
#include "extensions/sql/machine/handlers.h"

struct text_reply {
    size_t bytes;
    bool has_row;
};

int sql_text_copy(struct lockstep_state *state, struct lockstep_bytes sql, const char **ret)
{
    /* SQLite would stop at a zero byte, and might run a DELETE without its WHERE. */
    *ret = lockstep_string(state, sql);
    return strlen(*ret) == sql.count ? 0 : lockstep_sql_reject(state, SQLITE_ERROR, "the SQL contains a zero byte");
}

int sql_text_prepare(struct lockstep_state *state, const char **sql, sqlite3_stmt **ret)
{
    *ret = NULL;
    while (*ret == NULL && **sql != 0)
        if (sqlite3_prepare_v2(lockstep_sql(state), *sql, -1, ret, sql) != SQLITE_OK) return lockstep_sql_error(state);
    return 0;
}

static int sql_text_reply_row(struct lockstep_state *state, sqlite3_stmt *statement, struct text_reply *reply)
{
    const char *separator = reply->has_row ? "\n" : "";
    reply->has_row = true;

    for (int i = 0; i < sqlite3_column_count(statement); i++) {
        struct lockstep_bytes value = {.at = sqlite3_column_text(statement, i)};
        if (value.at != NULL) value.count = (size_t)sqlite3_column_bytes(statement, i);

        reply->bytes += strlen(separator) + value.count;
        if (reply->bytes > LOCKSTEP_REPLY_BYTES_MAX)
            return lockstep_sql_reject(state, SQLITE_TOOBIG, SQL_RESULT_TOO_BIG);

        lockstep_reply(state, lockstep_text(separator));
        lockstep_reply(state, value);
        separator = "|";
    }
    return 0;
}

static int sql_text_run_statement(struct lockstep_state *state, sqlite3_stmt *statement, struct text_reply *reply)
{
    if (sqlite3_bind_parameter_count(statement) > 0)
        return lockstep_sql_reject(state, SQLITE_RANGE, "parameters need the method Execute or Query of sql.v1.Sql");

    while (sqlite3_step(statement) == SQLITE_ROW) {
        if (sqlite3_column_count(statement) == 0) continue; /* PRAGMA incremental_vacuum */

        const int result = sql_text_reply_row(state, statement, reply);
        if (result != 0) return result;
    }
    return sqlite3_finalize(statement) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

int sql_text_run(struct lockstep_state *state, struct lockstep_bytes script)
{
    struct text_reply reply = {0};
    const char *sql;
    int result = sql_text_copy(state, script, &sql);

    while (result == 0 && *sql != 0) {
        sqlite3_stmt *statement;
        result = sql_text_prepare(state, &sql, &statement);
        if (statement != NULL) result = sql_text_run_statement(state, statement, &reply);
    }
    return result;
}
