/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.c - tells the dry run of an upgrade what the migrations mean for the data. */
#include <stdio.h>

#include "lockstep/errors.h"
#include "extensions/sql/runtime/runtime.h"

/* Returns false if the table cannot be read, as happens to a full-text index that has lost its content table. */
static bool sql_count_rows(sqlite3 *db, const char *table, uint64_t *ret)
{
    char *sql = sqlite3_mprintf("SELECT count(*) FROM main.\"%w\"", table);
    sqlite3_stmt *count = NULL;

    const bool is_counted =
        sql != NULL && sqlite3_prepare_v2(db, sql, -1, &count, NULL) == SQLITE_OK && sqlite3_step(count) == SQLITE_ROW;
    if (is_counted) *ret = (uint64_t)sqlite3_column_int64(count, 0);

    sqlite3_finalize(count);
    sqlite3_free(sql);
    return is_counted;
}

int sql_dry_run_count_tables(struct lockstep_state *state, struct lockstep_page *page)
{
    /* The shadow tables of a virtual table shrink when its index is optimized, so the virtual table itself counts. */
    static const char sql[] =
        "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'virtual') "
        "AND name NOT GLOB 'sqlite_*' AND length(CAST(name AS BLOB)) BETWEEN 1 AND 255 ORDER BY 1";
    sqlite3 *db = lockstep_sql(state);
    sqlite3_stmt *tables;
    if (sqlite3_prepare_v2(db, sql, -1, &tables, NULL) != SQLITE_OK) return lockstep_sql_error(state);

    while (sqlite3_step(tables) == SQLITE_ROW) {
        const char *name = (const char *)sqlite3_column_text(tables, 0);
        uint64_t rows;
        if (name != NULL && sql_count_rows(db, name, &rows)) (void)lockstep_table(page, name, rows);
    }
    return sqlite3_finalize(tables) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

void sql_dry_run_confirm_schema(struct lockstep_reader *reader, size_t later_count)
{
    if (later_count == 0 || !LOCKSTEP_HAS(reader, warn)) return;

    char text[256];
    snprintf(text, sizeof text,
             "the database has had %zu later migration%s, which this version lacks. The schema stays as it is, and "
             "the version's SQL must work with it",
             later_count, later_count > 1 ? "s" : "");
    reader->warn(reader, text, true);
}
