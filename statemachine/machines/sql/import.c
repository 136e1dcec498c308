/* SPDX-License-Identifier: Apache-2.0 */
/* import.c - the method Import, which loads a dump of the sqlite3 shell in many transactions.
 *
 * Only SQLite knows where a statement ends, so the client sends arbitrary chunks, and learns how much was loaded. That
 * progress is stored with the data. A repeated chunk therefore has no effect, and a failed import can be resumed. */
#include "statemachine/machines/sql/import.h"

#include <inttypes.h>
#include <stdlib.h>

#include "statemachine/machines/sql/handlers.h"

#define PROGRESS_KEY "import"

/* A chunk ends after this much work, so that each large index gets the limits of a call for itself. */
enum { CHUNK_INSTRUCTIONS_MAX = 1000000 };

struct dump_progress {
    struct dump_prefix loaded;
    uint32_t awaits_commit, is_complete;
};

/* Whatever the code is, the status tells the client that a retry is pointless. */
static int dump_reject(struct lockstep_state *state, const struct dump_progress *progress, int code, const char *why)
{
    const uint64_t line = progress->loaded.lines + 1;
    (void)lockstep_sql_reject(state, code, lockstep_format(state, "line %" PRIu64 ": %s", line, why).at);
    return lockstep_status_with_code(LOCKSTEP_GRPC_INVALID_ARGUMENT, (uint16_t)code);
}

/* Recognize a statement that the shell writes around the data. Returns its length, or 0. */
static size_t dump_skip_frame(struct dump_progress *progress, const char *sql)
{
    static const struct {
        const char *text;
        bool begins, commits;
    } frames[] = {
        {"BEGIN TRANSACTION;", .begins = true},   {"BEGIN;", .begins = true},
        {"COMMIT TRANSACTION;", .commits = true}, {"COMMIT;", .commits = true},
        {.text = "PRAGMA writable_schema=ON;"},   {.text = "PRAGMA writable_schema=OFF;"},
    };

    for (size_t i = 0; i < sizeof frames / sizeof *frames; i++) {
        const size_t bytes = strlen(frames[i].text);
        if (sqlite3_strnicmp(sql, frames[i].text, (int)bytes) != 0) continue;

        if (frames[i].begins || frames[i].commits) progress->awaits_commit = frames[i].begins;
        return bytes;
    }
    return 0;
}

/* Returns the length of the blanks or of the complete comment at the start. */
static size_t dump_skip_blanks(const char *sql)
{
    const char *closing = NULL;
    if (strncmp(sql, "--", 2) == 0) closing = "\n";
    if (strncmp(sql, "/*", 2) == 0) closing = "*/";

    const char *end = closing != NULL ? strstr(sql + 2, closing) : NULL;
    return end != NULL ? (size_t)(end - sql) + strlen(closing) : strspn(sql, " \t\r\n");
}

/* Since release 3.50, the shell writes a text with control characters as unistr('a\u000ab\\'). Our SQLite is older, so
 * this function decodes the two escapes that a dump can have. */
static void dump_unistr(sqlite3_context *context, int count, sqlite3_value **arguments)
{
    enum { ESCAPE_BYTES = sizeof "\\u0000" - 1 };
    const char *from = (const char *)sqlite3_value_text(arguments[0]);
    char *text = sqlite3_malloc(sqlite3_value_bytes(arguments[0]) + 1);
    int bytes = 0;
    (void)count;
    if (from == NULL || text == NULL) return;

    while (*from != 0) {
        if (from[0] != '\\') {
            text[bytes++] = *from++;
        } else if (from[1] == '\\') {
            text[bytes++] = '\\';
            from += 2;
        } else if (sqlite3_strglob("\\u00[0-7][0-9a-fA-F]*", from) == 0) {
            const char digits[] = {from[ESCAPE_BYTES - 2], from[ESCAPE_BYTES - 1], 0};
            text[bytes++] = (char)strtol(digits, NULL, 16);
            from += ESCAPE_BYTES;
        } else {
            sqlite3_result_error(context, "unistr() supports only the escapes that .dump writes", -1);
            return;
        }
    }
    sqlite3_result_text(context, text, bytes, sqlite3_free);
}

/* A dump inserts a virtual table directly into the schema. If its module or tokenizer is missing here, the table could
 * never be read or dropped. So after such a statement, try to create the table in an empty database. */
static int dump_check_virtual_table(struct lockstep_state *state, const struct dump_progress *progress, const char *sql)
{
    static const char find[] =
        "SELECT sql FROM sqlite_schema WHERE rowid = last_insert_rowid() AND sql LIKE 'CREATE VIRTUAL TABLE %'";
    if (sqlite3_strglob("INSERT INTO sqlite_schema*", sql) != 0 &&
        sqlite3_strglob("INSERT INTO sqlite_master*", sql) != 0)
        return 0;

    sqlite3 *empty = NULL;
    sqlite3_stmt *row, *create = NULL;
    int result = 0;

    sqlite3_prepare_v2(lockstep_sql(state), find, -1, &row, NULL);
    if (sqlite3_step(row) == SQLITE_ROW && sqlite3_open(":memory:", &empty) == SQLITE_OK) {
        sqlite3_prepare_v2(empty, (const char *)sqlite3_column_text(row, 0), -1, &create, NULL);
        if (sqlite3_step(create) != SQLITE_DONE)
            result = dump_reject(state, progress, sqlite3_extended_errcode(empty), sqlite3_errmsg(empty));
    }

    sqlite3_finalize(create);
    sqlite3_finalize(row);
    sqlite3_close(empty);
    return result;
}

static int dump_load(struct lockstep_state *state, struct dump_progress *progress, const char *chunk, bool is_last)
{
    sqlite3 *db = lockstep_sql(state);
    const char *sql = chunk;

    /* A dump has its rows in no useful order, and writes the tables behind a virtual table directly. */
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, false, NULL);
    sqlite3_db_config(db, SQLITE_DBCONFIG_DEFENSIVE, false, NULL);
    sqlite3_db_config(db, SQLITE_DBCONFIG_WRITABLE_SCHEMA, true, NULL);
    sqlite3_create_function(db, "unistr", 1, SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL, dump_unistr, NULL, NULL);

    for (int instructions = 0; *sql != 0 && instructions < CHUNK_INSTRUCTIONS_MAX;) {
        const char *end = sql + dump_skip_blanks(sql) + dump_skip_frame(progress, sql);
        sqlite3_stmt *statement = NULL;
        int rc = end > sql ? SQLITE_OK : sqlite3_prepare_v2(db, sql, -1, &statement, &end);

        /* This statement may continue in the next chunk, which will begin with it. */
        const bool may_be_truncated = !is_last && (rc != SQLITE_OK || *end == 0);
        if (may_be_truncated && sql > chunk) break;
        if (may_be_truncated && *end == 0)
            return dump_reject(state, progress, SQLITE_TOOBIG, "the statement does not fit into a command");

        if (statement != NULL) {
            while (sqlite3_step(statement) == SQLITE_ROW) continue;
            instructions += sqlite3_stmt_status(statement, SQLITE_STMTSTATUS_VM_STEP, false);
            rc = sqlite3_finalize(statement);
        }
        if (rc != SQLITE_OK) return dump_reject(state, progress, sqlite3_extended_errcode(db), sqlite3_errmsg(db));

        const int result = dump_check_virtual_table(state, progress, sql);
        if (result != 0) return result;

        dump_prefix_extend(&progress->loaded, sql, (size_t)(end - sql));
        sql = end;
    }

    progress->is_complete = is_last && *sql == 0;
    if (progress->is_complete && progress->awaits_commit)
        return dump_reject(state, progress, SQLITE_ERROR, "the dump ends before its COMMIT");

    lockstep_put(state, lockstep_text(PROGRESS_KEY), (struct lockstep_bytes){progress, sizeof *progress});
    return 0;
}

static bool dump_target_is_empty(struct lockstep_state *state)
{
    sqlite3_stmt *statement;
    sqlite3_prepare_v2(lockstep_sql(state), "SELECT 1 FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'", -1,
                       &statement, NULL);

    const bool is_empty = sqlite3_step(statement) == SQLITE_DONE;
    sqlite3_finalize(statement);
    return is_empty;
}

static bool dump_progress_get(struct lockstep_state *state, struct dump_progress *ret)
{
    struct lockstep_bytes stored;
    if (!lockstep_get(state, lockstep_text(PROGRESS_KEY), &stored) || stored.count != sizeof *ret) return false;

    memcpy(ret, stored.at, sizeof *ret);
    return true;
}

void sql_import_note_writes(struct lockstep_state *state)
{
    if (sqlite3_txn_state(lockstep_sql(state), "main") != SQLITE_TXN_WRITE) return;

    struct dump_progress progress;
    if (dump_progress_get(state, &progress) && progress.is_complete)
        lockstep_delete(state, lockstep_text(PROGRESS_KEY));
}

int sql_import_chunk(struct lockstep_state *state, struct lockstep_bytes chunk)
{
    const uint64_t offset = dump_field(chunk.at, chunk.count, DUMP_OFFSET).value;
    const uint64_t checksum = dump_field(chunk.at, chunk.count, DUMP_CHECKSUM).value;
    const bool is_last = dump_field(chunk.at, chunk.count, DUMP_CHUNK_IS_LAST).value != 0;
    const struct lockstep_wire_field text = dump_field(chunk.at, chunk.count, DUMP_CHUNK_TEXT);

    struct dump_progress progress = {0};
    const bool resumes = offset > 0 || !dump_target_is_empty(state);
    if (resumes && !dump_progress_get(state, &progress))
        return lockstep_reject(state, LOCKSTEP_GRPC_ALREADY_EXISTS,
                               "the database is not empty; drop its tables and views first");

    if (!progress.is_complete && offset == progress.loaded.offset && checksum == progress.loaded.checksum) {
        const char *sql;
        int result = sql_text_copy(state, (struct lockstep_bytes){text.bytes, text.count}, &sql);
        if (result == 0) result = dump_load(state, &progress, sql, is_last);
        if (result != 0) return result;
    }

    uint8_t response[3 * (1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX)];
    uint8_t *end = dump_prefix_put(response, &progress.loaded);
    end = lockstep_wire_put_uint(end, DUMP_PROGRESS_IS_COMPLETE, progress.is_complete);
    return lockstep_reply(state, (struct lockstep_bytes){response, (size_t)(end - response)});
}
