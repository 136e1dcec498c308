/* SPDX-License-Identifier: Apache-2.0 */
/* import.c - the method Import, which loads a dump of the sqlite3 shell in many transactions.
 *
 * Only SQLite knows where a statement ends, so the client sends arbitrary chunks, and learns how much was loaded. That
 * progress is stored with the data. A repeated chunk therefore has no effect, and a failed import can be resumed. */
#include "statemachine/machines/sql/import.h"

#include <inttypes.h>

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

static int dump_load(struct lockstep_state *state, struct dump_progress *progress, const char *chunk, bool is_last)
{
    sqlite3 *db = lockstep_sql(state);
    const char *sql = chunk;

    /* A dump has its rows in no useful order, and writes the tables behind a virtual table directly. */
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, false, NULL);
    sqlite3_db_config(db, SQLITE_DBCONFIG_DEFENSIVE, false, NULL);
    sqlite3_db_config(db, SQLITE_DBCONFIG_WRITABLE_SCHEMA, true, NULL);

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

int sql_import_chunk(struct lockstep_state *state, struct lockstep_bytes chunk)
{
    const uint64_t offset = dump_field(chunk.at, chunk.count, DUMP_OFFSET).value;
    const uint64_t checksum = dump_field(chunk.at, chunk.count, DUMP_CHECKSUM).value;
    const bool is_last = dump_field(chunk.at, chunk.count, DUMP_CHUNK_IS_LAST).value != 0;
    const struct lockstep_wire_field text = dump_field(chunk.at, chunk.count, DUMP_CHUNK_TEXT);

    struct dump_progress progress = {0};
    if (offset > 0 || !dump_target_is_empty(state)) {
        struct lockstep_bytes stored;
        if (!lockstep_get(state, lockstep_text(PROGRESS_KEY), &stored) || stored.count != sizeof progress)
            return lockstep_reject(state, LOCKSTEP_GRPC_ALREADY_EXISTS, "the database is not empty");
        memcpy(&progress, stored.at, sizeof progress);
    }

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
