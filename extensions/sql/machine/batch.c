/* SPDX-License-Identifier: Apache-2.0 */
/* batch.c - the methods Execute and Query: statements with parameters, and typed rows.
 *
 * The called node has validated the request's wire format. Responses are built in SQLite's heap, where running out of
 * memory rejects the call, so no append needs a check. */
#include "base/encoding.h"
#include "lockstep/wire.h"
#include "extensions/sql/machine/handlers.h"

/* Field numbers of sql.proto. Those of Value equal SQLite's type codes. */
enum { BATCH_STATEMENTS = 1, RESULTS_RESULTS = 1, ROW_VALUES = 1 };
enum { STATEMENT_SQL = 1, STATEMENT_PARAMETERS };
enum { RESULT_COLUMNS = 1, RESULT_ROWS, RESULT_CHANGES, RESULT_LAST_INSERT_ROWID };
enum { VALUE_INTEGER = SQLITE_INTEGER, VALUE_REAL = SQLITE_FLOAT, VALUE_TEXT = SQLITE_TEXT, VALUE_BLOB = SQLITE_BLOB };

enum { FIELD_HEAD_BYTES_MAX = 1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX };

/* The messages that are being built, each of which becomes a field of the previous one. */
struct batch_response {
    sqlite3_str *results, *result, *row;
};

/* --- requests --- */

/* Find the next string or message with this field number. */
static bool sql_field_next(struct lockstep_wire *wire, uint32_t number, struct lockstep_bytes *ret)
{
    for (struct lockstep_wire_field field; lockstep_wire_next(wire, &field) == 1;) {
        if (field.number != number || field.type != LOCKSTEP_WIRE_BYTES) continue;

        *ret = (struct lockstep_bytes){field.bytes, field.count};
        return true;
    }
    return false;
}

static enum lockstep_wire_type sql_value_wire_type(uint32_t number)
{
    if (number == VALUE_INTEGER) return LOCKSTEP_WIRE_VARINT;
    return number == VALUE_REAL ? LOCKSTEP_WIRE_FIXED64 : LOCKSTEP_WIRE_BYTES;
}

/* Returns a code of SQLite. */
static int sql_value_bind(sqlite3_stmt *statement, int index, struct lockstep_bytes value)
{
    struct lockstep_wire wire = lockstep_wire_of(value.at, value.count);
    struct lockstep_wire_field field, last = {0};
    while (lockstep_wire_next(&wire, &field) == 1) last = field;

    if (last.number != 0 && last.type != sql_value_wire_type(last.number)) return SQLITE_MISMATCH;

    double real;
    memcpy(&real, &last.value, sizeof real);

    /* The bytes are copied, so that SQLite can never read their neighbours, which differ between replicas. */
    const char *bytes = (const char *)last.bytes;
    switch (last.number) {
    case 0: return sqlite3_bind_null(statement, index);
    case VALUE_INTEGER: return sqlite3_bind_int64(statement, index, (sqlite3_int64)last.value);
    case VALUE_REAL: return sqlite3_bind_double(statement, index, real);
    case VALUE_TEXT: return sqlite3_bind_text(statement, index, bytes, (int)last.count, SQLITE_TRANSIENT);
    case VALUE_BLOB: return sqlite3_bind_blob(statement, index, bytes, (int)last.count, SQLITE_TRANSIENT);
    default: return SQLITE_MISMATCH;
    }
}

static int sql_statement_bind(struct lockstep_state *state, sqlite3_stmt *statement, struct lockstep_bytes message)
{
    const int wanted = sqlite3_bind_parameter_count(statement);
    struct lockstep_wire wire = lockstep_wire_of(message.at, message.count);
    int given = 0;

    for (struct lockstep_bytes value; sql_field_next(&wire, STATEMENT_PARAMETERS, &value);) {
        given++;
        const int rc = given <= wanted ? sql_value_bind(statement, given, value) : SQLITE_OK;
        if (rc != SQLITE_OK) return lockstep_sql_reject(state, rc, sqlite3_errstr(rc));
    }
    if (given == wanted) return 0;

    const char *why = lockstep_format(state, "wrong number of parameters: expected %d, got %d", wanted, given).at;
    return lockstep_sql_reject(state, SQLITE_RANGE, why);
}

static int sql_statement_prepare(struct lockstep_state *state, struct lockstep_bytes message, sqlite3_stmt **ret)
{
    struct lockstep_wire wire = lockstep_wire_of(message.at, message.count);
    struct lockstep_bytes text = {0};
    while (sql_field_next(&wire, STATEMENT_SQL, &text)) continue;

    const char *sql;
    int result = sql_text_copy(state, text, &sql);
    if (result == 0) result = sql_text_prepare(state, &sql, ret);
    if (result != 0) return result;

    sqlite3_stmt *second;
    if (*ret == NULL || sql_text_prepare(state, &sql, &second) != 0 || second != NULL)
        return lockstep_sql_reject(state, SQLITE_MISUSE,
                                   "each element of `statements` must have exactly one statement");
    return sql_statement_bind(state, *ret, message);
}

/* --- responses --- */

static void sql_append(sqlite3_str *to, const void *bytes, size_t count)
{
    if (count > 0) sqlite3_str_append(to, bytes, (int)count);
}

static void sql_append_head(sqlite3_str *to, uint32_t number, size_t count)
{
    uint8_t head[FIELD_HEAD_BYTES_MAX];
    sql_append(to, head, (size_t)(lockstep_wire_put_head(head, number, count) - head));
}

static void sql_append_number(sqlite3_str *to, uint32_t number, sqlite3_int64 value)
{
    uint8_t field[FIELD_HEAD_BYTES_MAX];
    sql_append(to, field, (size_t)(lockstep_wire_put_uint(field, number, (uint64_t)value) - field));
}

/* Move a finished message into its parent. Returns false if the parent no longer fits into a reply. */
static bool sql_append_message(sqlite3_str *to, uint32_t number, sqlite3_str *message)
{
    const size_t bytes = (size_t)sqlite3_str_length(message);
    sql_append_head(to, number, bytes);
    sql_append(to, sqlite3_str_value(message), bytes);
    sqlite3_str_reset(message);
    return sqlite3_str_length(to) <= LOCKSTEP_REPLY_BYTES_MAX;
}

/* A member of a oneof is written even if it is zero or empty. */
static void sql_append_value(sqlite3_str *row, sqlite3_stmt *statement, int column)
{
    const int type = sqlite3_column_type(statement, column);
    struct lockstep_bytes content = {0};
    uint8_t head[FIELD_HEAD_BYTES_MAX] = {0}, *end = head;

    if (type == SQLITE_INTEGER) {
        *end++ = VALUE_INTEGER << 3 | LOCKSTEP_WIRE_VARINT;
        end = lockstep_wire_put_varint(end, (uint64_t)sqlite3_column_int64(statement, column));
    } else if (type == SQLITE_FLOAT) {
        const double real = sqlite3_column_double(statement, column);
        *end++ = VALUE_REAL << 3 | LOCKSTEP_WIRE_FIXED64;
        end = mempcpy(end, &real, sizeof real);
    } else if (type != SQLITE_NULL) {
        content.at = sqlite3_column_blob(statement, column);
        if (content.at != NULL) content.count = (size_t)sqlite3_column_bytes(statement, column);

        /* A client cannot decode a response in which a string is not UTF-8. */
        const bool is_text = type == SQLITE_TEXT && text_is_utf8(content.at, content.count);
        end = lockstep_wire_put_head(end, is_text ? VALUE_TEXT : VALUE_BLOB, content.count);
    }

    const size_t head_bytes = (size_t)(end - head);
    sql_append_head(row, ROW_VALUES, head_bytes + content.count);
    sql_append(row, head, head_bytes);
    sql_append(row, content.at, content.count);
}

static void sql_append_columns(sqlite3_str *result, sqlite3_stmt *statement)
{
    for (int i = 0; i < sqlite3_column_count(statement); i++) {
        const char *name = sqlite3_column_name(statement, i);
        if (name == NULL || !text_is_utf8((const uint8_t *)name, strlen(name))) name = "?";

        sql_append_head(result, RESULT_COLUMNS, strlen(name));
        sqlite3_str_appendall(result, name);
    }
}

static int sql_statement_run(struct lockstep_state *state, sqlite3_stmt *statement,
                             const struct batch_response *response)
{
    sqlite3 *db = lockstep_sql(state);
    const sqlite3_int64 earlier_changes = sqlite3_total_changes64(db);
    sql_append_columns(response->result, statement);

    while (sqlite3_step(statement) == SQLITE_ROW) {
        for (int i = 0; i < sqlite3_column_count(statement); i++) sql_append_value(response->row, statement, i);
        if (!sql_append_message(response->result, RESULT_ROWS, response->row))
            return lockstep_sql_reject(state, SQLITE_TOOBIG, SQL_RESULT_TOO_BIG);
    }
    if (sqlite3_finalize(statement) != SQLITE_OK) return lockstep_sql_error(state);

    /* After a statement such as SELECT, sqlite3_changes64() still counts the previous one. */
    if (sqlite3_total_changes64(db) != earlier_changes)
        sql_append_number(response->result, RESULT_CHANGES, sqlite3_changes64(db));
    sql_append_number(response->result, RESULT_LAST_INSERT_ROWID, sqlite3_last_insert_rowid(db));

    if (sql_append_message(response->results, RESULTS_RESULTS, response->result)) return 0;
    return lockstep_sql_reject(state, SQLITE_TOOBIG, SQL_RESULT_TOO_BIG);
}

int sql_batch_run(struct lockstep_state *state, struct lockstep_bytes batch)
{
    const struct batch_response response = {sqlite3_str_new(NULL), sqlite3_str_new(NULL), sqlite3_str_new(NULL)};
    struct lockstep_wire wire = lockstep_wire_of(batch.at, batch.count);

    for (struct lockstep_bytes message; sql_field_next(&wire, BATCH_STATEMENTS, &message);) {
        sqlite3_stmt *statement = NULL;
        int result = sql_statement_prepare(state, message, &statement);
        if (result == 0) result = sql_statement_run(state, statement, &response);
        if (result != 0) return result;
    }

    const size_t bytes = (size_t)sqlite3_str_length(response.results);
    return lockstep_reply(state, (struct lockstep_bytes){sqlite3_str_value(response.results), bytes});
}
