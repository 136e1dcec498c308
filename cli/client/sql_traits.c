/* SPDX-License-Identifier: Apache-2.0 */
/* sql_traits.c - see sql_traits.h. */
#include "cli/client/sql_traits.h"

#include <string.h>
#include <strings.h>

bool sql_word_is_among(struct slice word, const char *list)
{
    if (word.size == 0) return false;

    for (const char *end; (end = strchr(list, ' ')) != NULL; list = end + 1)
        if ((size_t)(end - list) == word.size && strncasecmp(word.data, list, word.size) == 0) return true;
    return false;
}

#ifdef LOCKSTEP_HAS_SQL

/* Returns the size of the first token. It is internal to SQLite, like those that the SQL runtime calls. */
int sqlite3GetToken(const unsigned char *text, int *ret_type); /* NOLINT(readability-identifier-naming) */

struct sql_token {
    struct slice text;
    bool begins_line;
};

/* The first and the latest tokens of a statement, without spaces and comments. */
struct sql_tokens {
    size_t count;
    struct sql_token first, second_last, last, current;
};

static bool sql_token_is(struct sql_token token, const char *list)
{
    return sql_word_is_among(token.text, list);
}

static bool sql_token_names(struct sql_token token, const char *list)
{
    if (token.text.size > 2 && strchr("\"'`[", token.text.data[0]) != NULL)
        token.text = slice_of_bytes(token.text.data + 1, token.text.size - 2);
    return sql_token_is(token, list);
}

static void sql_traits_note_definition(struct sql_traits *traits, const struct sql_tokens *tokens)
{
    if (sql_token_is(tokens->first, "ALTER ") && sql_token_is(tokens->current, "ADD ")) traits->adds_column = true;
    if (!sql_token_is(tokens->first, "CREATE ")) return;

    if (tokens->count == 2) traits->creates_temporary = sql_token_is(tokens->current, "TEMP TEMPORARY ");
    if (tokens->count == (traits->creates_temporary ? 3 : 2))
        traits->creates_trigger = sql_token_is(tokens->current, "TRIGGER ");

    if (sql_token_is(tokens->second_last, "TABLE VIEW TRIGGER EXISTS ") && sql_token_names(tokens->last, "temp ") &&
        sql_token_is(tokens->current, ". "))
        traits->creates_temporary = true;
}

static void sql_traits_note_counters(struct sql_traits *traits, const struct sql_tokens *tokens)
{
    if (!sql_token_is(tokens->first, "CREATE ALTER ")) {
        if (sql_token_is(tokens->current, "INTO ")) traits->sets |= SQL_LAST_INSERT_ROWID | SQL_CHANGES;
        if (sql_token_is(tokens->current, "UPDATE DELETE ")) traits->sets |= SQL_CHANGES;
    }

    if (traits->creates_trigger || !sql_token_is(tokens->last, "( ") || !sql_token_is(tokens->current, ") ")) return;
    if (sql_token_names(tokens->second_last, "last_insert_rowid ")) traits->reads |= SQL_LAST_INSERT_ROWID;
    if (sql_token_names(tokens->second_last, "changes ")) traits->reads |= SQL_CHANGES;
    if (sql_token_names(tokens->second_last, "total_changes ")) traits->reads |= SQL_TOTAL_CHANGES;
}

/* After a forgotten semicolon, these words can be a valid alias, or the type of a new column. */
static bool sql_tokens_hide_transaction(const struct sql_tokens *tokens)
{
    if (tokens->count <= 2 || !tokens->last.begins_line) return false;
    if (sql_token_is(tokens->last, "SAVEPOINT ")) return sql_token_is(tokens->first, "ALTER ");
    return sql_token_is(tokens->last, "BEGIN ") && sql_token_is(tokens->current, "; DEFERRED IMMEDIATE EXCLUSIVE ");
}

struct sql_traits sql_traits_of(struct slice statement)
{
    int space_type; /* also that of comments */
    (void)sqlite3GetToken((const unsigned char *)" ", &space_type);

    struct sql_traits traits = {0};
    struct sql_tokens tokens = {0};
    bool begins_line = false;

    for (size_t at = 0; at < statement.size;) {
        int type;
        const int bytes = sqlite3GetToken((const unsigned char *)statement.data + at, &type);
        const struct sql_token token = {slice_of_bytes(statement.data + at, (size_t)bytes), begins_line};
        at += token.text.size;

        if (type == space_type || (tokens.count == 0 && sql_token_is(token, "; "))) {
            begins_line |= memchr(token.text.data, '\n', token.text.size) != NULL;
            continue;
        }

        begins_line = false;
        if (tokens.count++ == 0) tokens.first = token;
        tokens.second_last = tokens.last;
        tokens.last = tokens.current;
        tokens.current = token;

        sql_traits_note_definition(&traits, &tokens);
        sql_traits_note_counters(&traits, &tokens);
        traits.hides_transaction |= sql_tokens_hide_transaction(&tokens);
    }

    traits.is_empty = tokens.count == 0;
    traits.is_control = sql_token_is(tokens.first, "PRAGMA BEGIN ");
    return traits;
}

#endif
