/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - shows SQL tables to `lockstep list`, `show` and the dashboard. A row's id is its primary key (keys.c).
 *
 * Rows come in the order of the key's index, so every page begins with a seek. One statement finds the keys, and
 * another reads each row, so that a row which cannot be read does not hide the others. */
#include <limits.h>
#include <sys/param.h>

#include "base/encoding.h"
#include "extensions/sql/runtime/runtime.h"

/* The limits of lockstep_table() and lockstep_row(). */
enum { NAME_BYTES_MAX = 255, ID_BYTES_MAX = 8192 };

enum { HASH_TEXT_BYTES = sizeof "#0123456789abcdef" };

struct sql_listing {
    struct lockstep_page *page;
    const char *table;
    struct sql_key key;
    struct sql_key_value *start; /* the values of page->id or page->after */
    sqlite3_stmt *lookup;        /* of a whole row, by its key */
    int row_bytes_max;           /* SQLite's limit, which applies to the rows but not to their keys */
    bool is_full;
};

static struct lockstep_bytes sql_string_bytes(sqlite3_str *string)
{
    return (struct lockstep_bytes){sqlite3_str_value(string), (size_t)sqlite3_str_length(string)};
}

/* --- a row as JSON --- */

static void sql_json_append_base64(sqlite3_str *json, struct lockstep_bytes blob)
{
    for (size_t at = 0; at < blob.count; at += 3) {
        char digits[4];
        text_write_base64(digits, (const uint8_t *)blob.at + at, MIN(blob.count - at, 3));
        sqlite3_str_append(json, digits, sizeof digits);
    }
}

/* No two values look alike: a real has a point or an exponent, and a blob has the tag of TypeScript's bytes. */
static void sql_json_append_value(sqlite3_str *json, sqlite3_stmt *row, int column)
{
    const int type = sqlite3_column_type(row, column);

    if (type == SQLITE_NULL) {
        sqlite3_str_appendall(json, "null");
    } else if (type == SQLITE_INTEGER) {
        sqlite3_str_appendf(json, "%lld", sqlite3_column_int64(row, column));
    } else if (type == SQLITE_FLOAT) {
        char text[SQL_NUMBER_BYTES];
        sql_real_format(sqlite3_column_double(row, column), text);
        sqlite3_str_appendall(json, text);
    } else if (type == SQLITE_TEXT) {
        sqlite3_str_appendall(json, lockstep_json_string(sql_call.state, sql_column_bytes(row, column)));
    } else {
        sqlite3_str_appendall(json, "{\"$bytes\":\"");
        sql_json_append_base64(json, sql_column_bytes(row, column));
        sqlite3_str_appendall(json, "\"}");
    }
}

static void sql_json_append_row(sqlite3_str *json, sqlite3_stmt *row)
{
    for (int i = 0; i < sqlite3_column_count(row); i++) {
        const char *name = sqlite3_column_name(row, i);
        if (name == NULL) return;

        sqlite3_str_appendf(json, "%c%s:", i == 0 ? '{' : ',',
                            lockstep_json_string(sql_call.state, lockstep_text(name)));
        sql_json_append_value(json, row, i);
    }
    sqlite3_str_appendall(json, "}");
}

/* --- rows --- */

/* The id that is shown: the key's text, or its hash if that is too long. */
static struct lockstep_bytes sql_table_shorten_id(struct lockstep_bytes id, char buffer[HASH_TEXT_BYTES])
{
    if (id.count <= ID_BYTES_MAX) return id;

    sqlite3_snprintf(HASH_TEXT_BYTES, buffer, "%c%016llx", SQL_LONG_ID_MARK, (sqlite3_uint64)sql_hash(id));
    return lockstep_text(buffer);
}

/* `keys` is at a row, and has the columns of its key. */
static void sql_table_offer_row(struct sql_listing *listing, sqlite3_stmt *keys)
{
    sqlite3_stmt *lookup = listing->lookup;
    for (int i = 0; i < listing->key.count; i++) sqlite3_bind_value(lookup, i + 1, sqlite3_column_value(keys, i));

    /* A text that is not JSON is shown as the row's error. */
    sqlite3_str *json = sqlite3_str_new(NULL);
    sqlite3 *db = sqlite3_db_handle(lookup);
    sqlite3_limit(db, SQLITE_LIMIT_LENGTH, listing->row_bytes_max);
    if (sqlite3_step(lookup) == SQLITE_ROW)
        sql_json_append_row(json, lookup);
    else
        sqlite3_str_appendf(json, "SQLite cannot read it: %s", sqlite3_errmsg(db));
    sqlite3_reset(lookup);
    sqlite3_limit(db, SQLITE_LIMIT_LENGTH, INT_MAX);

    char buffer[HASH_TEXT_BYTES];
    sqlite3_str *id = sqlite3_str_new(NULL);
    sql_key_append(id, &listing->key, keys);
    const struct lockstep_bytes shown_id = sql_table_shorten_id(sql_string_bytes(id), buffer);

    listing->is_full =
        sql_spend_steps(0) != SQLITE_OK || !lockstep_row(listing->page, shown_id, sql_string_bytes(json));
    sqlite3_free(sqlite3_str_finish(id));
    sqlite3_free(sqlite3_str_finish(json));
}

/* Only the collation of the index lets SQLite use it. */
static void sql_table_append_column(sqlite3_str *sql, const char *before, const struct sql_key_column *column,
                                    const char *after)
{
    sqlite3_str_appendf(sql, "%s \"%w\" COLLATE \"%w\" %s", before, column->name, column->collation, after);
}

static void sql_table_append_source(sqlite3_str *sql, const struct sql_listing *listing, int equal_count)
{
    sqlite3_str_appendf(sql, " FROM \"%w\" WHERE 1", listing->table);
    for (int i = 0; i < equal_count; i++) sql_table_append_column(sql, " AND", &listing->key.columns[i], "IS ?");
}

/* Select the keys whose first columns equal those of `start`, and whose next column meets the condition, if any.
 * Returns a code of SQLite. */
static int sql_table_select_keys(const struct sql_listing *listing, int equal_count, const char *condition,
                                 sqlite3_stmt **ret)
{
    const struct sql_key *key = &listing->key;
    sqlite3_str *sql = sqlite3_str_new(NULL);

    for (int i = 0; i < key->count; i++) sql_table_append_column(sql, i == 0 ? "SELECT" : ",", &key->columns[i], "");
    sql_table_append_source(sql, listing, equal_count);
    if (condition != NULL) sql_table_append_column(sql, " AND", &key->columns[equal_count], condition);

    for (int i = equal_count; i < key->count; i++) {
        const char *direction = key->columns[i].is_descending != listing->page->reverse ? "DESC" : "";
        sql_table_append_column(sql, i == equal_count ? " ORDER BY" : ",", &key->columns[i], direction);
    }

    const int rc = sqlite3_prepare_v2(lockstep_sql(sql_call.state), sqlite3_str_finish(sql), -1, ret, NULL);
    for (int i = 0; i < sqlite3_bind_parameter_count(*ret); i++) sql_key_bind(*ret, i + 1, &listing->start[i]);
    return rc;
}

static int sql_table_offer_rows(struct sql_listing *listing, int equal_count, const char *condition)
{
    sqlite3_stmt *keys;
    if (listing->is_full) return 0;
    if (sql_table_select_keys(listing, equal_count, condition, &keys) != SQLITE_OK)
        return lockstep_sql_error(sql_call.state);

    while (!listing->is_full && sqlite3_step(keys) == SQLITE_ROW) sql_table_offer_row(listing, keys);
    return sqlite3_finalize(keys) == SQLITE_OK ? 0 : lockstep_sql_error(sql_call.state);
}

/* Offer the rows that first differ from `start` in this column, and come after it. NULL is the lowest value, but no
 * comparison finds it. */
static int sql_table_offer_later_rows(struct sql_listing *listing, int column)
{
    const bool is_null = listing->start[column].type == SQLITE_NULL;
    const bool ascends = listing->key.columns[column].is_descending == listing->page->reverse;
    if (ascends) return sql_table_offer_rows(listing, column, is_null ? "IS NOT NULL" : "> ?");
    if (is_null) return 0;

    const int result = sql_table_offer_rows(listing, column, "< ?");
    return result != 0 ? result : sql_table_offer_rows(listing, column, "IS NULL");
}

/* Replace the hash of a long id by the key's text, if a row still has that key. This takes a scan. */
static int sql_table_expand_id(const struct sql_listing *listing, struct lockstep_bytes *id)
{
    sqlite3_stmt *keys;
    if (sql_table_select_keys(listing, 0, NULL, &keys) != SQLITE_OK) return lockstep_sql_error(sql_call.state);

    for (sqlite3_str *text = sqlite3_str_new(NULL); sqlite3_step(keys) == SQLITE_ROW; sqlite3_str_reset(text)) {
        char buffer[HASH_TEXT_BYTES];
        sql_key_append(text, &listing->key, keys);
        const struct lockstep_bytes shown = sql_table_shorten_id(sql_string_bytes(text), buffer);
        if (shown.count != id->count || memcmp(shown.at, id->at, id->count) != 0) continue;

        *id = sql_string_bytes(text);
        break;
    }
    return sqlite3_finalize(keys) == SQLITE_OK ? 0 : lockstep_sql_error(sql_call.state);
}

static int sql_table_list_from(struct sql_listing *listing, struct lockstep_bytes id)
{
    const bool is_lookup = listing->page->id.count > 0;
    int result = *(const char *)id.at == SQL_LONG_ID_MARK ? sql_table_expand_id(listing, &id) : 0;
    if (result != 0) return result;

    const int count = *(const char *)id.at != SQL_LONG_ID_MARK ? sql_key_parse(&listing->key, id, listing->start) : 0;
    if (is_lookup) return count > 0 ? sql_table_offer_rows(listing, count, NULL) : 0;
    if (count == 0)
        return lockstep_sql_reject(sql_call.state, SQLITE_ERROR,
                                   "cannot continue after this id, which is invalid or stands for a deleted long key");

    for (int column = count - 1; column >= 0 && result == 0; column--)
        result = sql_table_offer_later_rows(listing, column);
    return result;
}

static int sql_table_list_rows(struct lockstep_state *state, struct lockstep_page *page, const char *table)
{
    struct sql_listing listing = {.page = page, .table = table};
    const int result = sql_key_read(table, &listing.key);
    if (result != 0) return result;

    listing.start = lockstep_scratch(state, (size_t)listing.key.count * sizeof *listing.start);
    if (listing.start == NULL) return LOCKSTEP_ENOMEM;

    sqlite3_str *sql = sqlite3_str_new(NULL);
    sqlite3_str_appendall(sql, "SELECT *");
    sql_table_append_source(sql, &listing, listing.key.count);
    if (sqlite3_prepare_v2(lockstep_sql(state), sqlite3_str_finish(sql), -1, &listing.lookup, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    /* An imported row can exceed the limit, and the listing needs its key to get past it. */
    listing.row_bytes_max = sqlite3_limit(lockstep_sql(state), SQLITE_LIMIT_LENGTH, INT_MAX);

    const struct lockstep_bytes id = page->id.count > 0 ? page->id : page->after;
    return id.count > 0 ? sql_table_list_from(&listing, id) : sql_table_offer_rows(&listing, 0, NULL);
}

/* --- tables --- */

/* The size of the first character, or 0 if it is not UTF-8 or cannot be a part of TABLE/ID. */
static size_t sql_name_plain_bytes(const char *name)
{
    const uint8_t *text = (const uint8_t *)name;
    if (text[0] < ' ' || strchr("/\\%\x7f", text[0]) != NULL) return 0;
    if (text[0] == 0xc2 && text[1] < 0xa0) return 0; /* U+0080 to U+009F are control characters */

    return text_utf8_bytes(text, strnlen(name, TEXT_UTF8_BYTES_MAX));
}

/* SQLite allows any name. Odd bytes are escaped as in a URL, and so is a leading dot, which would make TABLE/ID look
 * like an operator's command. An empty or very long name ends with its hash. */
static const char *sql_name_show(const char *name)
{
    sqlite3_str *shown = sqlite3_str_new(NULL);
    int kept_bytes = 0; /* the whole characters that leave space for a hash */

    for (const char *at = name; *at != 0;) {
        const bool is_leading_dot = at == name && *at == '.';
        const size_t bytes = is_leading_dot ? 0 : sql_name_plain_bytes(at);
        if (bytes > 0)
            sqlite3_str_append(shown, at, (int)bytes);
        else
            sqlite3_str_appendf(shown, "%%%02X", (uint8_t)*at);

        at += MAX(bytes, 1);
        if (sqlite3_str_length(shown) <= NAME_BYTES_MAX - HASH_TEXT_BYTES) kept_bytes = sqlite3_str_length(shown);
    }

    const struct lockstep_bytes text = sql_string_bytes(shown);
    if (text.count > 0 && text.count <= NAME_BYTES_MAX) return text.at;
    return sqlite3_mprintf("%.*s%%%016llx", kept_bytes, text.at, (sqlite3_uint64)sql_hash(lockstep_text(name)));
}

int sql_tables_describe(struct lockstep_state *state, struct lockstep_page *page)
{
    /* A user's table can hide a pragma's function, but not in the schema `temp`. */
    static const char sql[] =
        "SELECT name FROM temp.pragma_table_list WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY 1";
    sqlite3_stmt *tables;
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, &tables, NULL) != SQLITE_OK) return lockstep_sql_error(state);

    while (sqlite3_step(tables) == SQLITE_ROW) {
        const char *name = (const char *)sqlite3_column_text(tables, 0);
        const char *shown = name != NULL ? sql_name_show(name) : NULL;
        if (shown != NULL && lockstep_table(page, shown, LOCKSTEP_UNCOUNTED))
            return sql_table_list_rows(state, page, name);
    }
    return sqlite3_finalize(tables) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}
