/* SPDX-License-Identifier: Apache-2.0 */
/* json.c - charges for the JSON functions that take many paths, before they run (SQ3).
 *
 * wrappers.c charges once for each argument, but these functions may scan the whole document for every path. */
#include "extensions/sql/runtime/runtime.h"

#pragma GCC diagnostic ignored "-Wmissing-prototypes"

/* These are static in SQLite; link.sh makes them visible. */
typedef void json_run(sqlite3_context *context, int count, sqlite3_value **arguments);
json_run jsonExtractFunc, jsonRemoveFunc, jsonReplaceFunc, jsonSetFunc;

/* FuncDef in sqliteInt.h. */
struct sql_builtin {
    int8_t argument_count;
    uint32_t flags;
    void *user_data, *next;
    json_run *run;
    void *unused[5];
};

void sqlite3InsertBuiltinFuncs(struct sql_builtin *functions, int count);

/* An inserted value becomes part of the document, so all arguments count as its size. */
static void sql_json_charge(int path_count, int count, sqlite3_value **arguments)
{
    if (path_count <= 1) return;

    for (int i = 0; i < count; i++) {
        const int type = sqlite3_value_type(arguments[i]);
        if (type != SQLITE_TEXT && type != SQLITE_BLOB) continue;

        const uint64_t bytes = (uint64_t)sqlite3_value_bytes(arguments[i]);
        sql_charge((uint64_t)(path_count - 1) * bytes / SCANNED_BYTES_PER_STEP);
    }
}

static void sql_json_extract(sqlite3_context *context, int count, sqlite3_value **arguments)
{
    sql_json_charge(count - 1, count, arguments);
    jsonExtractFunc(context, count, arguments);
}

static void sql_json_remove(sqlite3_context *context, int count, sqlite3_value **arguments)
{
    sql_json_charge(count - 1, count, arguments);
    jsonRemoveFunc(context, count, arguments);
}

static void sql_json_replace(sqlite3_context *context, int count, sqlite3_value **arguments)
{
    sql_json_charge(count / 2, count, arguments);
    jsonReplaceFunc(context, count, arguments);
}

static void sql_json_set(sqlite3_context *context, int count, sqlite3_value **arguments)
{
    sql_json_charge(count / 2, count, arguments);
    jsonSetFunc(context, count, arguments);
}

/* Each of the four serves several SQL functions, whose names and flags depend on SQLite's version. So they are replaced
 * in SQLite's own table. */
void __wrap_sqlite3InsertBuiltinFuncs(struct sql_builtin *functions, int count)
{
    for (struct sql_builtin *function = functions; function < functions + count; function++) {
        if (function->run == jsonExtractFunc) function->run = sql_json_extract;
        if (function->run == jsonRemoveFunc) function->run = sql_json_remove;
        if (function->run == jsonReplaceFunc) function->run = sql_json_replace;
        if (function->run == jsonSetFunc) function->run = sql_json_set;
    }
    sqlite3InsertBuiltinFuncs(functions, count);
}
