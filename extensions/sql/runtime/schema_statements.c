/* SPDX-License-Identifier: Apache-2.0 */
/* schema_statements.c - gives a migration's limits to the statements that must visit a whole table and cannot be split.
 *
 * Their work is bounded by the size of the database. That of other statements is not, so the further steps are
 * available only while such a statement runs. CREATE TABLE is not among them, because it can have any SELECT. */
#include "extensions/sql/runtime/import_file.h"
#include "extensions/sql/runtime/runtime.h"

#pragma GCC diagnostic ignored "-Wmissing-prototypes"

/* An internal function of SQLite, which runs a statement up to its next row. wrappers.c explains __wrap_NAME. */
int sqlite3VdbeExec(sqlite3_stmt *statement);

/* Skip the keyword if it comes next. The statement has been compiled, so no longer word can be in its place. */
static bool sql_take_keyword(const char **sql, const char *keyword)
{
    const char *start = sql_skip_blanks(*sql);
    sql_charge((uint64_t)(start - *sql) / SCANNED_BYTES_PER_STEP);

    const size_t bytes = strlen(keyword);
    const bool is_next = sqlite3_strnicmp(start, keyword, (int)bytes) == 0;
    *sql = is_next ? start + bytes : start;
    return is_next;
}

static bool sql_is_schema_statement(sqlite3_stmt *statement)
{
    const char *sql = sqlite3_sql(statement);
    if (sql == NULL || sqlite3_stmt_readonly(statement)) return false;

    if (sql_take_keyword(&sql, "CREATE")) return sql_take_keyword(&sql, "INDEX") || sql_take_keyword(&sql, "UNIQUE");
    return sql_take_keyword(&sql, "ALTER") || sql_take_keyword(&sql, "DROP") || sql_take_keyword(&sql, "REINDEX") ||
           sql_take_keyword(&sql, "ANALYZE");
}

int __wrap_sqlite3VdbeExec(sqlite3_stmt *statement)
{
    if (!sql_is_schema_statement(statement) || !sql_limits_widen()) return sqlite3VdbeExec(statement);

    const int rc = sqlite3VdbeExec(statement);
    sql_limits_narrow();
    return rc;
}
