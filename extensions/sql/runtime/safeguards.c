/* SPDX-License-Identifier: Apache-2.0 */
/* safeguards.c - rejects SQL that would silently do something else than in plain SQLite (SQ6).
 *
 * Scripts for plain SQLite assume that foreign keys are off, and that the connection outlasts a statement. Neither holds
 * here. The authorizer shows this file every statement while it is compiled. */
#include "extensions/sql/runtime/runtime.h"

/* The pragmas that change the connection, and whether each call begins with the setting turned on. */
static const struct {
    const char *name;
    bool is_on;
} settings[] = {
    {"foreign_keys", true},        {"analysis_limit", false},     {"defer_foreign_keys", false},
    {"legacy_alter_table", false}, {"recursive_triggers", false},
};

enum { FOREIGN_KEYS_BIT = 1 };

static struct sql_safeguards {
    unsigned unused_settings; /* a bit for each of `settings` that was changed after the last statement */
    bool has_statement;       /* other than those that only control the transaction or the connection */
    bool has_savepoint;
    char *unread_temporary; /* the name of the newest temporary object, until that is read; in SQLite's heap */
} safeguards;

void sql_safeguards_begin(void)
{
    safeguards = (struct sql_safeguards){0};
}

/* --- DROP TABLE --- */

/* Run a query and free its text. Returns SQLITE_ROW, SQLITE_DONE or an error. */
static int sql_find_row(sqlite3 *db, char *sql)
{
    sqlite3_stmt *statement = NULL;
    int rc = sql != NULL ? sqlite3_prepare_v2(db, sql, -1, &statement, NULL) : SQLITE_NOMEM;
    if (rc == SQLITE_OK) rc = sqlite3_step(statement);

    sqlite3_finalize(statement);
    sqlite3_free(sql);
    return rc;
}

/* With foreign keys, DROP TABLE first deletes all rows, and runs the ON DELETE actions of the rows that refer to them.
 * Returns why that is denied, or NULL.
 *
 * These queries run within the compilation of DROP TABLE, as those of a virtual table's constructor do. They only read,
 * so the schema that the compiler is using stays valid. */
static const char *sql_check_drop(sqlite3 *db, const char *table)
{
    /* A row with a NULL in its foreign key refers to nothing. An action on the dropped table itself matters only if that
     * has a trigger, which SQLite then runs. */
    static const char find_keys[] =
        "SELECT t.name, group_concat(printf('\"%w\" NOT NULL', k.\"from\"), ' AND '), t.name = ?1 "
        "FROM main.sqlite_schema AS t, pragma_foreign_key_list(t.name, 'main') AS k "
        "WHERE t.type = 'table' AND t.sql LIKE '%REFERENCES%' AND k.\"table\" = ?1 COLLATE NOCASE "
        "AND (t.name <> ?1 OR EXISTS(SELECT 1 FROM main.sqlite_schema "
        "WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE)) "
        "AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT') GROUP BY t.name, k.id";
    static const char unknown[] = "cannot find out which rows refer to this table";

    int has_foreign_keys = false;
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, -1, &has_foreign_keys);
    if (!has_foreign_keys) return NULL;

    sqlite3_stmt *keys;
    if (sqlite3_prepare_v2(db, find_keys, -1, &keys, NULL) != SQLITE_OK) return unknown;
    sqlite3_bind_text(keys, 1, table, -1, SQLITE_STATIC);

    const char *denial = NULL;
    while (denial == NULL && sqlite3_step(keys) == SQLITE_ROW) {
        const unsigned char *child = sqlite3_column_text(keys, 0), *condition = sqlite3_column_text(keys, 1);
        const int rc = sql_find_row(db, sqlite3_mprintf("SELECT 1 FROM main.\"%w\" WHERE %s", child, condition));
        if (rc == SQLITE_DONE) continue;

        const bool refers_to_itself = sqlite3_column_int(keys, 2) != 0;
        if (rc == SQLITE_ROW && refers_to_itself)
            denial = "DROP TABLE would run the table's triggers, because its rows refer to each other; begin the same "
                     "request with PRAGMA foreign_keys = OFF";
        else if (rc == SQLITE_ROW)
            denial = sqlite3_mprintf("DROP TABLE would delete or change rows of %.40s; to keep them, begin the same "
                                     "request with PRAGMA foreign_keys = OFF, or else delete them first",
                                     child);
        if (denial == NULL) denial = unknown;
    }
    return sqlite3_finalize(keys) == SQLITE_OK ? denial : unknown;
}

/* --- what ends with the call --- */

/* A statement that has nothing to do, such as DROP TABLE IF EXISTS, never reaches the authorizer. */
static int sql_note_running_statement(unsigned event, void *unused, void *statement, void *text)
{
    (void)event, (void)unused, (void)text;
    if (!sqlite3_stmt_readonly(statement)) safeguards.unused_settings = 0;
    return 0;
}

static void sql_note_temporary(const char *unread_name)
{
    sqlite3_free(safeguards.unread_temporary);
    safeguards.unread_temporary = unread_name != NULL ? sqlite3_mprintf("%s", unread_name) : NULL;
}

static void sql_note_setting(sqlite3 *db, const char *name, const char *value)
{
    static const char *const words_for_off[] = {"0", "off", "false", "no"};
    bool is_on = true;
    for (size_t i = 0; i < sizeof words_for_off / sizeof *words_for_off; i++)
        if (sqlite3_stricmp(value, words_for_off[i]) == 0) is_on = false;

    /* Restoring the default is fine, because that is what the next call gets. */
    for (unsigned i = 0; i < sizeof settings / sizeof *settings; i++) {
        if (sqlite3_stricmp(name, settings[i].name) != 0) continue;

        safeguards.unused_settings &= ~(1u << i);
        if (is_on != settings[i].is_on) safeguards.unused_settings |= 1u << i;
    }

    /* Other calls do not pay for the tracing. */
    if (safeguards.unused_settings != 0) sqlite3_trace_v2(db, SQLITE_TRACE_STMT, sql_note_running_statement, NULL);
}

const char *sql_safeguards_inspect(sqlite3 *db, int action, const char *first, const char *second)
{
    switch (action) {
    case SQLITE_TRANSACTION: return NULL;
    case SQLITE_PRAGMA:
        if (second != NULL) sql_note_setting(db, first, second);
        return NULL;
    case SQLITE_SAVEPOINT:
        if (strcmp(first, "ROLLBACK") != 0) safeguards.has_savepoint = strcmp(first, "BEGIN") == 0;
        return NULL;
    case SQLITE_CREATE_TEMP_TABLE:
    case SQLITE_CREATE_TEMP_TRIGGER:
    case SQLITE_CREATE_TEMP_VIEW: sql_note_temporary(first); break;
    case SQLITE_READ:
        if (safeguards.unread_temporary != NULL && sqlite3_stricmp(safeguards.unread_temporary, first) == 0)
            sql_note_temporary(NULL);
        break;
    }

    safeguards.unused_settings = 0;
    safeguards.has_statement = true;
    return action == SQLITE_DROP_TABLE ? sql_check_drop(db, first) : NULL;
}

const char *sql_safeguards_end_script(sqlite3 *db)
{
    static const char defaults[] =
        "PRAGMA foreign_keys = ON; PRAGMA analysis_limit = 0; PRAGMA defer_foreign_keys = OFF;"
        "PRAGMA legacy_alter_table = OFF; PRAGMA recursive_triggers = OFF";

    /* The next script begins without foreign keys anyway. */
    const unsigned unused = safeguards.unused_settings & ~(unsigned)FOREIGN_KEYS_BIT;
    (void)sqlite3_exec(db, defaults, NULL, NULL, NULL);
    return unused != 0 ? settings[__builtin_ctz(unused)].name : NULL;
}

const char *sql_safeguards_end_request(sqlite3 *db)
{
    struct lockstep_state *state = sql_call.state;
    const char *what = NULL;

    if (safeguards.unused_settings != 0)
        what = lockstep_format(state, "PRAGMA %s", settings[__builtin_ctz(safeguards.unused_settings)].name).at;
    else if (safeguards.has_savepoint && !safeguards.has_statement)
        what = "a savepoint";
    else if (safeguards.unread_temporary != NULL && sqlite3_txn_state(db, "main") != SQLITE_TXN_WRITE)
        what = "a temporary table, view or trigger";
    if (what == NULL) return NULL;

    const struct lockstep_bytes why = lockstep_format(
        state, "%s ends with its request, and would have no effect; send it together with the statements that need it",
        what);
    return why.at;
}
