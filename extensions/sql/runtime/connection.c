/* SPDX-License-Identifier: Apache-2.0 */
/* connection.c - the connection of each call: its settings, what it may do, its commit, and its errors.
 *
 * Opening a connection and parsing the schema costs much more than a statement. So that is done once, and the heap is
 * saved with a transaction that has begun, but holds no page. Every call starts from that heap (SQ1). Nothing is ever
 * closed, and a rejected call needs no ROLLBACK. */
#include <stdlib.h>
#include <sys/param.h>

#include "lockstep/service.h"
#include "extensions/sql/runtime/runtime.h"

enum {
    INSTRUCTIONS_PER_POLL = 100,
    INSTRUCTION_STEPS = 8,
    SCHEMA_BYTES_MAX = 8 << 20, /* in the heap; must leave enough for the statement that drops a table again */
    ROW_BYTES_MAX = 2000000,    /* so that any row fits into a reply */
    PATTERN_BYTES_MAX = 250,
    PARAMETERS_MAX = 32766,
};

static struct {
    const struct lockstep_state *owner; /* the instance whose schema is in the saved heap; NULL = none */
    sqlite3 *db;
    sqlite3_stmt *commit;
} connection;

static struct sql_transaction {
    bool has_begin; /* the author has prepared a BEGIN, and no COMMIT yet */
    bool is_committing, is_rolled_back;
    const char *denial; /* why the authorizer last denied a statement */
} transaction;

sqlite3 *lockstep_sql(struct lockstep_state *state)
{
    if (sql_call.state != NULL) return connection.db;

    state->host->log(state->host->context, "lockstep_sql() needs LOCKSTEP_SQL in place of LOCKSTEP_MANAGED");
    abort();
}

/* --- errors --- */

static enum lockstep_grpc_status sql_grpc_status(int code)
{
    if (code == SQLITE_CONSTRAINT_PRIMARYKEY || code == SQLITE_CONSTRAINT_UNIQUE || code == SQLITE_CONSTRAINT_ROWID)
        return LOCKSTEP_GRPC_ALREADY_EXISTS;

    switch (code & 0xff) {
    case SQLITE_ABORT:
    case SQLITE_BUSY:
    case SQLITE_CONSTRAINT: return LOCKSTEP_GRPC_FAILED_PRECONDITION;
    case SQLITE_FULL:
    case SQLITE_INTERRUPT:
    case SQLITE_NOMEM:
    case SQLITE_TOOBIG: return LOCKSTEP_GRPC_RESOURCE_EXHAUSTED;
    case SQLITE_CORRUPT: return LOCKSTEP_GRPC_DATA_LOSS;
    default: return LOCKSTEP_GRPC_INVALID_ARGUMENT;
    }
}

int lockstep_sql_reject(struct lockstep_state *state, int sqlite_code, const char *message)
{
    /* The author wants a rejection, even if the connection has forgotten its error. */
    const int code = (sqlite_code & 0xff) != SQLITE_OK ? sqlite_code : SQLITE_ERROR;
    const bool is_method = state->command->kind == LOCKSTEP_CALL;
    const int result = is_method ? lockstep_status_with_code(sql_grpc_status(code), (uint16_t)code) : code & 0xff;

    return lockstep_reject(state, result, lockstep_format(state, "%.200s (SQLite code %d)", message, code).at);
}

const char *sql_connection_message(void)
{
    const char *message = sqlite3_errmsg(connection.db);
    if (sqlite3_extended_errcode(connection.db) != SQLITE_AUTH || transaction.denial == NULL) return message;

    /* "not authorized" alone would suggest a missing permission. */
    const char *explained = sqlite3_mprintf("%s: %s", message, transaction.denial);
    return explained != NULL ? explained : message;
}

int lockstep_sql_error(struct lockstep_state *state)
{
    const int code = sqlite3_extended_errcode(lockstep_sql(state));
    return lockstep_sql_reject(state, code, sql_connection_message());
}

/* --- what a statement may do --- */

static int sql_deny(const char *why)
{
    transaction.denial = why;
    return SQLITE_DENY;
}

/* Whether a list of words, each followed by a space, has this word in any letter case. */
static bool sql_is_among(const char *word, const char *list)
{
    const size_t bytes = strlen(word);
    for (const char *end; (end = strchr(list, ' ')) != NULL; list = end + 1)
        if ((size_t)(end - list) == bytes && sqlite3_strnicmp(word, list, (int)bytes) == 0) return true;
    return false;
}

/* SQLite silently ignores this pragma inside a transaction, but dumps and migrations depend on it. */
static int sql_set_foreign_keys(const char *value)
{
    const bool is_on = sql_is_among(value, "1 on true yes ");
    if (!is_on && !sql_is_among(value, "0 off false no ")) return sql_deny("foreign_keys is ON or OFF");

    sqlite3_db_config(connection.db, SQLITE_DBCONFIG_ENABLE_FKEY, is_on, NULL);
    return SQLITE_IGNORE;
}

static int sql_authorize_pragma(const char *name, const char *value)
{
    static const char allowed[] =
        "analysis_limit application_id defer_foreign_keys foreign_key_check foreign_key_list incremental_vacuum "
        "index_info index_list index_xinfo integrity_check legacy_alter_table quick_check recursive_triggers "
        "table_info table_list table_xinfo user_version ";
    static const char readable[] =
        "data_version encoding foreign_keys freelist_count page_count page_size schema_version ";

    if (sql_is_among(name, allowed)) return SQLITE_OK;
    if (!sql_is_among(name, readable)) return sql_deny("lockstep does not support this pragma");
    if (value == NULL) return SQLITE_OK;
    if (sqlite3_stricmp(name, "foreign_keys") == 0) return sql_set_foreign_keys(value);
    return sql_deny("this pragma can only be read");
}

/* The call is already a transaction, so a pair of BEGIN and COMMIT has nothing to do. Either one alone is an error,
 * because its author expects a transaction that spans several calls. */
static int sql_authorize_transaction(const char *verb)
{
    if (transaction.is_committing || strcmp(verb, "ROLLBACK") == 0) return SQLITE_OK;

    const bool begins = strcmp(verb, "BEGIN") == 0;
    if (begins == transaction.has_begin) return sql_deny("BEGIN and COMMIT must form a pair within one request");

    transaction.has_begin = begins;
    return SQLITE_IGNORE;
}

static int sql_authorize(void *unused, int action, const char *first, const char *second, const char *database,
                         const char *trigger)
{
    (void)unused, (void)database, (void)trigger;

    const char *denial = sql_safeguards_inspect(connection.db, action, first, second);
    if (denial != NULL) return sql_deny(denial);

    switch (action) {
    case SQLITE_ATTACH: return sql_deny("a state machine has only one database");
    case SQLITE_PRAGMA: return sql_authorize_pragma(first, second);
    case SQLITE_TRANSACTION: return sql_authorize_transaction(first);
    default: return SQLITE_OK;
    }
}

/* --- opening --- */

static int sql_on_progress(void *unused)
{
    (void)unused;
    return sql_spend_steps(INSTRUCTIONS_PER_POLL * INSTRUCTION_STEPS);
}

static void sql_on_rollback(void *unused)
{
    (void)unused;
    transaction.is_rolled_back = true;
}

/* SQLite's own RTRIM skips spaces in a loop that no wrapper can count. */
static int sql_compare_trimmed(void *unused, int a_bytes, const void *a, int b_bytes, const void *b)
{
    (void)unused;
    sql_charge((uint64_t)a_bytes + (uint64_t)b_bytes);

    while (a_bytes > 0 && ((const char *)a)[a_bytes - 1] == ' ') a_bytes--;
    while (b_bytes > 0 && ((const char *)b)[b_bytes - 1] == ' ') b_bytes--;

    const size_t common_bytes = (size_t)MIN(a_bytes, b_bytes);
    const int order = common_bytes > 0 ? memcmp(a, b, common_bytes) : 0;
    return order != 0 ? order : a_bytes - b_bytes;
}

static void sql_connection_restrict(sqlite3 *db)
{
    /* The other modules and these debugging functions expose SQLite's internals. */
    static const char *modules[] = {"dbstat",    "fts5",  "fts5vocab", "json_each",
                                    "json_tree", "rtree", "rtree_i32", NULL};
    sqlite3_drop_modules(db, modules);
    sqlite3_create_function(db, "rtreenode", 2, SQLITE_UTF8, NULL, NULL, NULL, NULL);
    sqlite3_create_function(db, "rtreedepth", 1, SQLITE_UTF8, NULL, NULL, NULL, NULL);
    sqlite3_create_collation(db, "RTRIM", SQLITE_UTF8, NULL, sql_compare_trimmed);

    sqlite3_enable_load_extension(db, false);
    sqlite3_db_config(db, SQLITE_DBCONFIG_DEFENSIVE, true, NULL);
    sqlite3_limit(db, SQLITE_LIMIT_LENGTH, ROW_BYTES_MAX);
    sqlite3_limit(db, SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_MAX);
    sqlite3_limit(db, SQLITE_LIMIT_VARIABLE_NUMBER, PARAMETERS_MAX);

    sqlite3_progress_handler(db, INSTRUCTIONS_PER_POLL, sql_on_progress, NULL);
    sqlite3_rollback_hook(db, sql_on_rollback, NULL);
}

/* Reset everything outside the heap. */
static void sql_connection_reset(bool loads_schema)
{
    transaction = (struct sql_transaction){0};
    sql_compiler_begin();
    sql_limits_begin();
    sql_safeguards_begin();
    sql_wrappers_begin();
    sql_pages_begin(loads_schema);
    sql_temporary_begin();
    sqlite3_randomness(0, NULL);
}

int sql_connection_open(const char *file_name)
{
    /* Dirty pages spill to the map when they fill half of the heap. Erasing free pages would make DROP TABLE write the
     * whole table. The SELECT loads the schema. */
    static const char setup[] = "PRAGMA synchronous = OFF; PRAGMA cache_spill = 6000; PRAGMA secure_delete = FAST;"
                                "PRAGMA foreign_keys = ON; SELECT 1 FROM sqlite_schema LIMIT 0; BEGIN";

    sql_connection_forget();
    sql_memory_reset();
    sql_connection_reset(true);

    if (sqlite3_open(file_name, &connection.db) != SQLITE_OK) return lockstep_sql_error(sql_call.state);
    sqlite3 *db = connection.db;
    sql_connection_restrict(db);

    if (sqlite3_exec(db, setup, NULL, NULL, NULL) != SQLITE_OK) return lockstep_sql_error(sql_call.state);
    sql_fulltext_register(db);
    sqlite3_set_authorizer(db, sql_authorize, NULL);

    transaction.is_committing = true;
    if (sqlite3_prepare_v2(db, "COMMIT", -1, &connection.commit, NULL) != SQLITE_OK)
        return lockstep_sql_error(sql_call.state);

    transaction.is_committing = false;
    sqlite3_db_release_memory(db);
    return 0;
}

void sql_connection_forget(void)
{
    connection.owner = NULL;
}

bool sql_connection_is_saved(const struct lockstep_state *state)
{
    return connection.owner == state;
}

/* --- a call --- */

int sql_connection_begin(void)
{
    if (connection.owner == sql_call.state && !sql_pages_changed_schema()) {
        heap_restore();
    } else {
        const int result = sql_connection_open(SQL_FILE_NAME);
        if (result != 0) return result;
        if (!heap_save()) return LOCKSTEP_ENOMEM;
        connection.owner = sql_call.state;
    }

    /* Loading the schema is free, because only some replicas do it for this call. */
    sql_connection_reset(false);
    sql_limits_allow_interrupt();
    return 0;
}

/* A write that was not stepped to its end, such as an INSERT with RETURNING, would block the commit. */
static sqlite3_stmt *sql_find_unfinished_write(void)
{
    sqlite3_stmt *statement = sqlite3_next_stmt(connection.db, NULL);
    for (; statement != NULL; statement = sqlite3_next_stmt(connection.db, statement)) {
        sql_charge(INSTRUCTION_STEPS);
        if (sqlite3_stmt_busy(statement) && !sqlite3_stmt_readonly(statement)) break;
    }
    return statement;
}

/* SQ5: if a schema could not be loaded, no later command could repair it. The new connection is not saved, because the
 * quota may still reject this call. */
int sql_connection_check_schema(void)
{
    const int result = sql_connection_open(SQL_FILE_NAME);
    if (result != 0 || heap_used_bytes() <= SCHEMA_BYTES_MAX) return result;

    return lockstep_sql_reject(sql_call.state, SQLITE_TOOBIG, "the schema needs more than 8 MiB of memory");
}

int sql_connection_commit(void)
{
    struct lockstep_state *state = sql_call.state;
    if (transaction.is_rolled_back)
        return lockstep_sql_reject(state, SQLITE_ABORT_ROLLBACK, sqlite3_errstr(SQLITE_ABORT_ROLLBACK));
    if (transaction.has_begin)
        return lockstep_sql_reject(state, SQLITE_MISUSE, "BEGIN needs its COMMIT in the same request");
    if (sqlite3_txn_state(connection.db, NULL) != SQLITE_TXN_WRITE) return 0;

    for (sqlite3_stmt *statement; (statement = sql_find_unfinished_write()) != NULL;)
        if (sqlite3_reset(statement) != SQLITE_OK) return lockstep_sql_error(state);

    transaction.is_committing = true;
    if (sqlite3_step(connection.commit) != SQLITE_DONE) return lockstep_sql_error(state);
    return sql_pages_changed_schema() ? sql_connection_check_schema() : 0;
}
