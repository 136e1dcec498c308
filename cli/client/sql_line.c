/* SPDX-License-Identifier: Apache-2.0 */
/* sql_line.c - splits a line into statements as SQLite would, and classifies each by its keywords. */
#include "cli/client/sql_line.h"

#include <ctype.h>
#include <string.h>
#include <strings.h>

/* Each is a bit of a set, in the order of sql_keyword_texts. */
enum sql_keyword {
    SQL_ALTER = 1 << 0,
    SQL_AS = 1 << 1,
    SQL_DELETE = 1 << 2,
    SQL_DROP = 1 << 3,
    SQL_EQUALS = 1 << 4,
    SQL_FROM = 1 << 5,
    SQL_INSERT = 1 << 6,
    SQL_INTO = 1 << 7,
    SQL_REPLACE = 1 << 8,
    SQL_SET = 1 << 9,
    SQL_TABLE = 1 << 10,
    SQL_UPDATE = 1 << 11,
    SQL_WITH = 1 << 12,
};
static const char *const sql_keyword_texts[] = {"ALTER", "AS",      "DELETE", "DROP",  "=",      "FROM", "INSERT",
                                                "INTO",  "REPLACE", "SET",    "TABLE", "UPDATE", "WITH"};

struct sql_statement {
    unsigned first, second; /* the keywords of these tokens; 0 = another token */
    unsigned all;           /* the set of its keywords */
    bool has_semicolon;
};

/* Remove everything up to and including `end`, or everything if there is no `end`. */
static void sql_skip_past(struct slice *rest, const char *end)
{
    const char *last = rest->data + rest->size;
    const char *found = memmem(rest->data, rest->size, end, strlen(end));
    *rest = slice_between(found != NULL ? found + strlen(end) : last, last);
}

static void sql_skip_byte(struct slice *rest)
{
    rest->data++;
    rest->size--;
}

/* Skip white space, comments and a byte order mark. */
static void sql_skip_to_token(struct slice *rest)
{
    while (rest->size > 0) {
        if (isspace((unsigned char)rest->data[0]))
            sql_skip_byte(rest);
        else if (slice_take(rest, "--"))
            sql_skip_past(rest, "\n");
        else if (slice_take(rest, "/*"))
            sql_skip_past(rest, "*/");
        else if (!slice_take(rest, "\xef\xbb\xbf"))
            return;
    }
}

/* A colon is part of a word, so that a command such as `delete from:alice` has no FROM. */
static bool sql_is_word_byte(char byte)
{
    return isalnum((unsigned char)byte) || byte == '_' || byte == ':' || byte == '.' || (unsigned char)byte > 127;
}

/* Take a word, a quoted text, or a single other character. The token is empty at the end of the line. */
static struct slice sql_take_token(struct slice *rest)
{
    sql_skip_to_token(rest);
    if (rest->size == 0) return *rest;

    const char *begin = rest->data;
    sql_skip_byte(rest);

    if (*begin == '\'' || *begin == '"' || *begin == '`')
        sql_skip_past(rest, (const char[]){*begin, 0});
    else if (sql_is_word_byte(*begin))
        while (rest->size > 0 && sql_is_word_byte(rest->data[0])) sql_skip_byte(rest);

    return slice_between(begin, rest->data);
}

static unsigned sql_keyword_of(struct slice token)
{
    for (unsigned i = 0; i < sizeof sql_keyword_texts / sizeof sql_keyword_texts[0]; i++) {
        const char *text = sql_keyword_texts[i];
        if (token.size == strlen(text) && strncasecmp(token.data, text, token.size) == 0) return 1u << i;
    }
    return 0;
}

static struct sql_statement sql_take_statement(struct slice *rest)
{
    struct sql_statement statement = {0};

    for (size_t count = 0; !statement.has_semicolon && rest->size > 0; count++) {
        const struct slice token = sql_take_token(rest);
        const unsigned keyword = sql_keyword_of(token);
        if (count == 0) statement.first = keyword;
        if (count == 1) statement.second = keyword;

        statement.all |= keyword;
        statement.has_semicolon = slice_is(token, ";");
    }
    return statement;
}

static bool sql_has_all(struct sql_statement statement, unsigned keywords)
{
    return (statement.all & keywords) == keywords;
}

static bool sql_changes_rows(struct sql_statement statement)
{
    if (statement.first == SQL_DELETE) return statement.second == SQL_FROM;
    if (statement.first == SQL_UPDATE) return sql_has_all(statement, SQL_SET | SQL_EQUALS);
    return statement.first == SQL_WITH && sql_has_all(statement, SQL_AS) &&
           (statement.all & (SQL_DELETE | SQL_UPDATE)) != 0;
}

static bool sql_copies_rows(struct sql_statement statement)
{
    return (statement.first & (SQL_INSERT | SQL_REPLACE | SQL_WITH)) != 0 &&
           sql_has_all(statement, SQL_INTO | SQL_FROM);
}

struct sql_line sql_line_examine(struct slice line)
{
    /* Most lines are a single command of another language. They can be large, so only their first word is read. */
    struct slice start = line;
    if (sql_keyword_of(sql_take_token(&start)) == 0 && memchr(line.data, ';', line.size) == NULL)
        return (struct sql_line){0};

    const struct sql_statement first = sql_take_statement(&line);
    struct sql_statement last = first;
    while (line.size > 0) last = sql_take_statement(&line);

    const bool changes_table = (first.first & (SQL_DROP | SQL_ALTER)) != 0 && first.second == SQL_TABLE;
    return (struct sql_line){
        .discards_data = changes_table || sql_changes_rows(first),
        .is_unfinished = !last.has_semicolon && (sql_changes_rows(last) || sql_copies_rows(last)),
    };
}
