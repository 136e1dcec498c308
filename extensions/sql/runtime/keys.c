/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - a table's primary key, and its text as the id of a row. tables.c lists the rows.
 *
 * An id has the values of the key's columns, separated by commas: 7 or ada,2024-01-01. A value is written as in SQL,
 * except that a text needs quotes only where it could be mistaken for something else. Each row has exactly one id, and
 * the id gives back the exact values, so a listing can continue after a row that has been deleted. */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "extensions/sql/runtime/runtime.h"

enum { REAL_DIGITS_MIN = 15, REAL_DIGITS_MAX = 17, NUMBER_STEPS = 200 };

/* SQLite's own text has 15 digits, which is not enough to get the number back. */
void sql_real_format(double real, char to[SQL_NUMBER_BYTES])
{
    sql_charge(NUMBER_STEPS);

    /* JSON has no infinity, but this overflows to it, also in SQL. */
    if (isinf(real)) {
        strcpy(to, real > 0 ? "9e999" : "-9e999");
        return;
    }

    for (int digits = REAL_DIGITS_MIN; digits <= REAL_DIGITS_MAX; digits++) {
        snprintf(to, SQL_NUMBER_BYTES, "%.*g", digits, real);
        if (strtod(to, NULL) == real) break;
    }
    if (strpbrk(to, ".e") == NULL) strcat(to, ".0");
}

/* --- the columns --- */

static const char *sql_key_copy_text(sqlite3_stmt *row, int column)
{
    const char *text = (const char *)sqlite3_column_text(row, column);
    return lockstep_string(sql_call.state, lockstep_text(text != NULL ? text : ""));
}

int sql_key_read(const char *table, struct sql_key *ret)
{
    /* The first part is the index of the primary key, which in a table with rowids ends with the rowid. An INTEGER
     * PRIMARY KEY has no index. The rowid has three names, each of which a column can hide. A user's table can hide a
     * pragma's function, but not in the schema `temp`. */
    static const char sql[] =
        "WITH field AS MATERIALIZED (SELECT * FROM temp.pragma_table_xinfo(?1)),"
        "hidden(name) AS (VALUES('_rowid_'), ('oid'), ('rowid') EXCEPT SELECT lower(name) FROM field),"
        "part AS MATERIALIZED (SELECT x.* FROM temp.pragma_index_list(?1) AS i, temp.pragma_index_xinfo(i.name) AS x"
        "  WHERE i.origin = 'pk' AND (x.key OR x.cid < 0)),"
        "result(name, coll, is_descending, is_tiebreaker, type, position) AS ("
        "  SELECT coalesce(part.name, (SELECT name FROM hidden)), coll, part.desc, NOT part.key, type, seqno"
        "    FROM part LEFT JOIN field USING(cid) UNION ALL"
        "  SELECT coalesce((SELECT name FROM field WHERE pk), (SELECT name FROM hidden)), 'BINARY', 0, 0, '', 0"
        "    WHERE NOT EXISTS (SELECT 1 FROM part))"
        "SELECT name, coll, is_descending, is_tiebreaker,"
        "  type NOT LIKE '%INT%' AND (type LIKE '%CHAR%' OR type LIKE '%CLOB%' OR type LIKE '%TEXT%')"
        "  FROM result WHERE name NOT NULL ORDER BY position";
    enum { NAME, COLLATION, IS_DESCENDING, IS_TIEBREAKER, HAS_TEXT_AFFINITY };

    struct lockstep_state *state = sql_call.state;
    sqlite3 *db = lockstep_sql(state);
    const size_t capacity = (size_t)sqlite3_limit(db, SQLITE_LIMIT_COLUMN, -1) + 1;
    *ret = (struct sql_key){.columns = lockstep_scratch(state, capacity * sizeof *ret->columns)};
    if (ret->columns == NULL) return LOCKSTEP_ENOMEM;

    sqlite3_stmt *row;
    if (sqlite3_prepare_v2(db, sql, -1, &row, NULL) != SQLITE_OK) return lockstep_sql_error(state);
    sqlite3_bind_text(row, 1, table, -1, SQLITE_TRANSIENT);

    while (sqlite3_step(row) == SQLITE_ROW && (size_t)ret->count < capacity) {
        ret->columns[ret->count++] = (struct sql_key_column){
            .name = sql_key_copy_text(row, NAME),
            .collation = sql_key_copy_text(row, COLLATION),
            .is_descending = sqlite3_column_int(row, IS_DESCENDING) != 0,
            .is_tiebreaker = sqlite3_column_int(row, IS_TIEBREAKER) != 0,
            .has_text_affinity = sqlite3_column_int(row, HAS_TEXT_AFFINITY) != 0,
        };
    }
    if (sqlite3_finalize(row) != SQLITE_OK) return lockstep_sql_error(state);

    if (ret->count > 0) return 0;
    return lockstep_sql_reject(state, SQLITE_ERROR, "the table has no primary key, and its columns hide the rowid");
}

/* --- reading an id --- */

/* Only the form in which a number is printed counts as one, so 007 is a text. */
static bool sql_key_parse_number(struct lockstep_bytes word, struct sql_key_value *ret)
{
    char text[SQL_NUMBER_BYTES], printed[SQL_NUMBER_BYTES];
    if (word.count == 0 || word.count >= sizeof text) return false;

    memcpy(text, word.at, word.count);
    text[word.count] = 0;
    if (strspn(text, "0123456789.e+-") != word.count) return false;

    if (strpbrk(text, ".e") == NULL) {
        *ret = (struct sql_key_value){SQLITE_INTEGER, .integer = strtoll(text, NULL, 10)};
        snprintf(printed, sizeof printed, "%" PRId64, ret->integer);
    } else {
        *ret = (struct sql_key_value){SQLITE_FLOAT, .real = strtod(text, NULL)};
        sql_real_format(ret->real, printed);
    }
    return strcmp(text, printed) == 0;
}

static bool sql_key_parse_blob(struct lockstep_bytes word, struct sql_key_value *ret)
{
    const char *text = word.at;
    if (word.count < strlen("x''") || word.count % 2 == 0 || memcmp(text, "x'", 2) != 0) return false;

    char *digits = (char *)lockstep_string(sql_call.state, (struct lockstep_bytes){text + 2, word.count - 2});
    const size_t count = (word.count - strlen("x''")) / 2;
    if (strspn(digits, "0123456789abcdef") != 2 * count || digits[2 * count] != '\'') return false;

    for (size_t i = 0; i < count; i++)
        digits[i] = (char)strtol((char[]){digits[2 * i], digits[2 * i + 1], 0}, NULL, 16);
    *ret = (struct sql_key_value){SQLITE_BLOB, .bytes = {digits, count}};
    return true;
}

/* The meaning of a value without quotes. A column with text affinity never has numbers. */
static struct sql_key_value sql_key_parse_word(const struct sql_key_column *column, struct lockstep_bytes word)
{
    struct sql_key_value value;
    if (word.count == strlen("NULL") && memcmp(word.at, "NULL", word.count) == 0)
        return (struct sql_key_value){.type = SQLITE_NULL};

    if (sql_key_parse_blob(word, &value)) return value;
    if (!column->has_text_affinity && sql_key_parse_number(word, &value)) return value;
    return (struct sql_key_value){SQLITE_TEXT, .bytes = word};
}

/* Remove the quotes in place. Returns the position after the closing quote; NULL = there is none. */
static char *sql_key_parse_quoted(char *start, const char *end, struct sql_key_value *ret)
{
    size_t count = 0;

    for (char *at = start + 1; at < end; at++) {
        if (*at == '\'' && (++at == end || *at != '\'')) {
            *ret = (struct sql_key_value){SQLITE_TEXT, .bytes = {start, count}};
            return at;
        }
        start[count++] = *at;
    }
    return NULL;
}

int sql_key_parse(const struct sql_key *key, struct lockstep_bytes id, struct sql_key_value *ret)
{
    char *at = lockstep_scratch(sql_call.state, id.count);
    if (at == NULL) return 0;
    char *end = mempcpy(at, id.at, id.count);
    bool has_null = false;

    for (int count = 0; count < key->count; at++) {
        if (at < end && *at == '\'') {
            at = sql_key_parse_quoted(at, end, &ret[count]);
            if (at == NULL || (at < end && *at != ',')) return 0;
        } else {
            char *comma = memchr(at, ',', (size_t)(end - at));
            char *word_end = comma != NULL ? comma : end;
            ret[count] = sql_key_parse_word(&key->columns[count], (struct lockstep_bytes){at, (size_t)(word_end - at)});
            at = word_end;
        }

        has_null |= ret[count].type == SQLITE_NULL;
        count++;

        const bool is_complete = count == key->count || (key->columns[count].is_tiebreaker && !has_null);
        if (is_complete || at == end) return is_complete && at == end ? count : 0;
    }
    return 0;
}

void sql_key_bind(sqlite3_stmt *statement, int index, const struct sql_key_value *value)
{
    const int bytes = (int)value->bytes.count;

    if (value->type == SQLITE_INTEGER) sqlite3_bind_int64(statement, index, value->integer);
    if (value->type == SQLITE_FLOAT) sqlite3_bind_double(statement, index, value->real);
    if (value->type == SQLITE_TEXT) sqlite3_bind_text(statement, index, value->bytes.at, bytes, SQLITE_TRANSIENT);
    if (value->type == SQLITE_BLOB) sqlite3_bind_blob(statement, index, value->bytes.at, bytes, SQLITE_TRANSIENT);
}

/* --- writing an id --- */

static void sql_key_append_text(sqlite3_str *id, const struct sql_key_column *column, struct lockstep_bytes text)
{
    const char *bytes = text.at;
    const bool is_plain = text.count > 0 && bytes[0] != '\'' && bytes[0] != SQL_LONG_ID_MARK &&
                          memchr(bytes, ',', text.count) == NULL &&
                          sql_key_parse_word(column, text).type == SQLITE_TEXT;
    if (is_plain) {
        sqlite3_str_append(id, bytes, (int)text.count);
        return;
    }

    sqlite3_str_appendall(id, "'");
    for (size_t i = 0; i < text.count; i++) sqlite3_str_appendchar(id, bytes[i] == '\'' ? 2 : 1, bytes[i]);
    sqlite3_str_appendall(id, "'");
}

static void sql_key_append_value(sqlite3_str *id, const struct sql_key_column *column, sqlite3_stmt *row, int index)
{
    const int type = sqlite3_column_type(row, index);

    if (type == SQLITE_NULL) {
        sqlite3_str_appendall(id, "NULL");
    } else if (type == SQLITE_INTEGER) {
        sqlite3_str_appendf(id, "%lld", sqlite3_column_int64(row, index));
    } else if (type == SQLITE_FLOAT) {
        char text[SQL_NUMBER_BYTES];
        sql_real_format(sqlite3_column_double(row, index), text);
        sqlite3_str_appendall(id, text);
    } else if (type == SQLITE_TEXT) {
        sql_key_append_text(id, column, sql_column_bytes(row, index));
    } else {
        const struct lockstep_bytes blob = sql_column_bytes(row, index);
        sqlite3_str_appendall(id, "x'");
        for (size_t i = 0; i < blob.count; i++) sqlite3_str_appendf(id, "%02x", ((const uint8_t *)blob.at)[i]);
        sqlite3_str_appendall(id, "'");
    }
}

void sql_key_append(sqlite3_str *id, const struct sql_key *key, sqlite3_stmt *row)
{
    bool has_null = false;

    for (int i = 0; i < key->count && (has_null || !key->columns[i].is_tiebreaker); i++) {
        has_null |= sqlite3_column_type(row, i) == SQLITE_NULL;
        if (i > 0) sqlite3_str_appendall(id, ",");
        sql_key_append_value(id, &key->columns[i], row, i);
    }
}
