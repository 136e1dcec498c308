/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - shows SQL tables to `lockstep list`, `show` and the dashboard. A row's id is its rowid. */
#include <math.h>

#include "sdk/sql/runtime.h"

/* JSON has neither blobs nor infinity, so those become strings. */
static void sql_json_append_value(sqlite3_str *json, sqlite3_stmt *row, int column)
{
    const int type = sqlite3_column_type(row, column);
    if (type == SQLITE_NULL) {
        sqlite3_str_appendall(json, "null");
        return;
    }

    const bool is_number =
        type == SQLITE_INTEGER || (type == SQLITE_FLOAT && isfinite(sqlite3_column_double(row, column)));
    const unsigned char *bytes = sqlite3_column_text(row, column);
    const size_t count = bytes != NULL ? (size_t)sqlite3_column_bytes(row, column) : 0;

    if (is_number) {
        sqlite3_str_appendf(json, "%s", bytes);
    } else if (type == SQLITE_BLOB) {
        sqlite3_str_appendall(json, "\"x'");
        for (size_t i = 0; i < count; i++) sqlite3_str_appendf(json, "%02x", bytes[i]);
        sqlite3_str_appendall(json, "'\"");
    } else {
        sqlite3_str_appendall(json, lockstep_json_string(sql_call.state, (struct lockstep_bytes){bytes, count}));
    }
}

/* The first column is the rowid. Returns false if the page is full, or the call has failed. */
static bool sql_table_offer_row(struct lockstep_page *page, sqlite3_stmt *row)
{
    sqlite3_str *json = sqlite3_str_new(NULL);

    for (int i = 1; i < sqlite3_column_count(row); i++) {
        const char *name = sqlite3_column_name(row, i);
        if (name == NULL) return false;

        sqlite3_str_appendf(json, "%c%s:", i == 1 ? '{' : ',',
                            lockstep_json_string(sql_call.state, lockstep_text(name)));
        sql_json_append_value(json, row, i);
    }
    sqlite3_str_appendall(json, "}");

    const struct lockstep_bytes id = lockstep_format(sql_call.state, "%lld", sqlite3_column_int64(row, 0));
    const char *text = sqlite3_str_finish(json);
    return text != NULL && lockstep_row(page, id, lockstep_text(text));
}

static int sql_table_list_rows(struct lockstep_state *state, struct lockstep_page *page, const char *rowid)
{
    const struct lockstep_bytes start = page->id.count > 0 ? page->id : page->after;
    const char *condition = "NOT NULL";
    if (page->after.count > 0) condition = page->reverse ? "< ?" : "> ?";
    if (page->id.count > 0) condition = "= ?";

    const char *sql = sqlite3_mprintf("SELECT %s, * FROM \"%w\" WHERE %s %s ORDER BY 1 %s", rowid, page->table, rowid,
                                      condition, page->reverse ? "DESC" : "");
    sqlite3_stmt *rows;
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, &rows, NULL) != SQLITE_OK) return lockstep_sql_error(state);
    if (start.count > 0) sqlite3_bind_text(rows, 1, start.at, (int)start.count, SQLITE_TRANSIENT);

    while (sqlite3_step(rows) == SQLITE_ROW && sql_table_offer_row(page, rows)) continue;
    return sqlite3_finalize(rows) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

int sql_tables_describe(struct lockstep_state *state, struct lockstep_page *page)
{
    /* The rowid has three names, each of which a column can hide. */
    static const char sql[] =
        "SELECT name, (VALUES('_rowid_'), ('oid'), ('rowid') EXCEPT SELECT lower(name) FROM "
        "pragma_table_xinfo(t.name)) "
        "FROM pragma_table_list AS t WHERE type = 'table' AND NOT wr "
        "AND name NOT GLOB 'sqlite_*' AND length(CAST(name AS BLOB)) BETWEEN 1 AND 255 ORDER BY 1";
    sqlite3_stmt *tables;
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, &tables, NULL) != SQLITE_OK) return lockstep_sql_error(state);

    while (sqlite3_step(tables) == SQLITE_ROW) {
        const char *name = (const char *)sqlite3_column_text(tables, 0);
        const char *rowid = (const char *)sqlite3_column_text(tables, 1);
        if (name != NULL && rowid != NULL && lockstep_table(page, name, LOCKSTEP_UNCOUNTED))
            return sql_table_list_rows(state, page, rowid);
    }
    return sqlite3_finalize(tables) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}
