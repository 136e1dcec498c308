/* SPDX-License-Identifier: Apache-2.0 */
/* sql_script.c - see sql_script.h.
 *
 * SQLite does all the parsing. sqlite3_complete() says where a statement ends. To learn what a statement does, it is
 * compiled for an empty database, whose authorizer sees the beginnings and ends of transactions. Nothing is run. */
#include "cli/client/sql_script.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"

bool sql_script_is_dump(struct slice text)
{
    enum { HEAD_BYTES = 256 }; /* a comment may come first */
    static const char mark[] = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;";
    return memmem(text.data, MIN(text.size, HEAD_BYTES), mark, strlen(mark)) != NULL;
}

#ifdef LOCKSTEP_HAS_SQL

#include <sqlite3.h>

static void sql_script_fail(struct sql_script *script, const char *problem, const char *advice)
{
    text_format(script->why, sizeof script->why, "nothing from line %" PRIu64 " on was sent: %s; %s",
                script->first_line, problem, advice);
}

/* --- transactions --- */

static bool sql_script_has_transaction(const struct sql_script *script)
{
    return script->begin_count > 0 || script->savepoint_count > 0;
}

/* A nested BEGIN is an error, but the statements up to the last COMMIT were still meant to run together. */
static void sql_script_note_transaction(struct sql_script *script, const char *verb)
{
    if (strcmp(verb, "BEGIN") == 0)
        script->begin_count++;
    else if (script->begin_count > 0)
        script->begin_count--;

    if (script->begin_count == 0) script->savepoint_count = 0;
}

/* Outside BEGIN and COMMIT, a savepoint begins a transaction, and its release ends that. */
static void sql_script_note_savepoint(struct sql_script *script, const char *verb, const char *name)
{
    const bool begins = strcmp(verb, "BEGIN") == 0;
    if (begins && script->savepoint_count == 0) {
        free(script->savepoint);
        script->savepoint = strdup(name);
        script->savepoint_count = 1;
    } else if (script->savepoint_count > 0 && sqlite3_stricmp(name, script->savepoint) == 0) {
        if (begins) script->savepoint_count++;
        if (strcmp(verb, "RELEASE") == 0) script->savepoint_count--;
    }
}

static void sql_script_note_foreign_keys(struct sql_script *script, const char *value)
{
    static const char *const words_for_on[] = {"1", "on", "true", "yes"};

    script->ignores_foreign_keys = true;
    for (size_t i = 0; i < sizeof words_for_on / sizeof *words_for_on; i++)
        if (sqlite3_stricmp(value, words_for_on[i]) == 0) script->ignores_foreign_keys = false;
}

/* The authorizer. It ignores pragmas, because SQLite runs many of them while it compiles them. */
static int sql_script_inspect(void *context, int action, const char *first, const char *second, const char *,
                              const char *)
{
    if (action == SQLITE_TRANSACTION) sql_script_note_transaction(context, first);
    if (action == SQLITE_SAVEPOINT) sql_script_note_savepoint(context, first, second);
    if (action == SQLITE_PRAGMA && second != NULL && sqlite3_stricmp(first, "foreign_keys") == 0)
        sql_script_note_foreign_keys(context, second);
    return SQLITE_IGNORE;
}

/* --- statements --- */

/* Whether the text is complete if it ends here. */
static bool sql_is_complete_at(char *text, char *end)
{
    const char following = *end;
    *end = 0;
    const bool is_complete = sqlite3_complete(text) != 0;
    *end = following;
    return is_complete;
}

/* The end of the first statement in a complete text. The search begins at `from`, because each try reads the whole
 * statement, and its strings may contain many semicolons. */
static char *sql_statement_end(char *text, char *from)
{
    for (char *semicolon = strchr(from, ';'); semicolon != NULL; semicolon = strchr(semicolon + 1, ';'))
        if (sql_is_complete_at(text, semicolon + 1)) return semicolon + 1;
    return from + strlen(from);
}

static bool sql_mentions_transaction(struct slice statement)
{
    static const char *const words[] = {"BEGIN", "SAVEPOINT", "TRANSACTION"};

    for (size_t at = 0; at < statement.size; at++)
        for (size_t i = 0; i < sizeof words / sizeof *words; i++)
            if (strncasecmp(statement.data + at, words[i], strlen(words[i])) == 0) return true;
    return false;
}

/* After a forgotten semicolon, SQLite may take a plain BEGIN for an alias or an option. */
static bool sql_ends_with_begin(struct slice statement)
{
    static const char line[] = "\nBEGIN;";
    return statement.size >= strlen(line) &&
           strncasecmp(statement.data + statement.size - strlen(line), line, strlen(line)) == 0;
}

/* Show the first statement of a complete text to the authorizer. Returns the rest of the text. */
static char *sql_script_compile(struct sql_script *script, char *text)
{
    sqlite3_stmt *statement = NULL;
    const char *parsed = text;
    const int rc = sqlite3_prepare_v2(script->parser, text, -1, &statement, &parsed);

    /* A missing table is an error, too, but has no offset. */
    const bool has_syntax_error = rc != SQLITE_OK && sqlite3_error_offset(script->parser) >= 0;
    (void)sqlite3_finalize(statement);

    /* The parser has stopped just after the statement's semicolon, or at an earlier error. */
    char *end = sql_statement_end(text, text + MAX(parsed - text - 1, 0));

    /* START TRANSACTION, or a BEGIN after a forgotten semicolon, would be rejected, and the rest would run alone. */
    const struct slice source = slice_between(text, end);
    const bool is_doubtful = has_syntax_error ? sql_mentions_transaction(source) : sql_ends_with_begin(source);
    if (is_doubtful && !sql_script_has_transaction(script))
        sql_script_fail(script, "a statement with a syntax error may begin a transaction",
                        "correct it, and write a transaction as BEGIN; ... COMMIT;");
    return end;
}

/* --- lines --- */

/* Whether a semicolon or a comment may end this line. After other lines, no statement needs to be read again. */
static bool sql_line_may_end_statement(struct slice line)
{
    while (line.size > 0 && isspace((unsigned char)line.data[line.size - 1])) line.size--;
    return line.size > 0 && (strchr(";/", line.data[line.size - 1]) != NULL || strstr(line.data, "--") != NULL);
}

/* Append a line to the buffer, followed by a 0 that is not counted. Returns the text; NULL = there is no memory. */
static char *sql_lines_append(struct buffer *lines, struct slice line)
{
    if (buffer_count(lines) > 0) (void)buffer_append(lines, "\n", 1);
    (void)buffer_append(lines, line.data, line.size);

    char *end = (char *)buffer_claim(lines, 1);
    if (end == NULL || lines->incomplete) return NULL;
    *end = 0;
    return end - buffer_count(lines);
}

static void sql_script_add_line(struct sql_script *script, struct slice line)
{
    if (memchr(line.data, 0, line.size) != NULL) {
        sql_script_fail(script, "the SQL contains a zero byte", "save the file as UTF-8");
        return;
    }

    /* sqlite3_complete() wants a semicolon. With one in front, it also accepts a text that has only comments. */
    static const char front[] = ";";
    if (buffer_count(&script->statements) == 0) (void)buffer_append(&script->statements, front, strlen(front));
    char *padded = sql_lines_append(&script->statements, line);

    const size_t front_bytes = strlen(front) + strlen("\n");
    const size_t bytes = buffer_count(&script->command) + buffer_count(&script->statements) - front_bytes;
    if (padded == NULL || bytes >= TEXT_READER_BYTES_MAX) {
        sql_script_fail(script,
                        script->ignores_foreign_keys ? "the part without foreign keys is too large for one command"
                                                     : "a statement or a transaction is too large for one command",
                        "split it, or " SQL_DUMP_ADVICE);
        return;
    }
    if (!sql_line_may_end_statement(line) || !sqlite3_complete(padded)) return;

    char *text = padded + front_bytes;
    if (sqlite3_complete(text)) {
        for (char *rest = text; *rest != 0;) rest = sql_script_compile(script, rest);
        if (sql_lines_append(&script->command, slice_of(text)) == NULL)
            sql_script_fail(script, "out of memory", "free some memory");
    }
    buffer_clear(&script->statements);
}

static bool sql_script_is_empty(const struct sql_script *script)
{
    return buffer_count(&script->command) == 0 && buffer_count(&script->statements) == 0;
}

/* Whether the lines so far are a command. */
static bool sql_script_is_whole(const struct sql_script *script)
{
    return script->why[0] == 0 && buffer_count(&script->command) > 0 && buffer_count(&script->statements) == 0 &&
           !sql_script_has_transaction(script);
}

static void sql_script_fail_unfinished(struct sql_script *script, const struct text_reader *reader)
{
    if (reader->status != TEXT_READER_ENDED)
        sql_script_fail(script, "the input has failed within a statement or a transaction", "continue from that line");
    else if (buffer_count(&script->statements) > 0)
        sql_script_fail(script, "the last statement is unfinished",
                        "end it with a semicolon, and close its quotes and comments");
    else
        sql_script_fail(script, "the last transaction is unfinished", "end it with COMMIT");
}

bool sql_script_take(struct sql_script *script, struct text_reader *reader, struct slice *ret)
{
    if (script->was_taken) buffer_clear(&script->command);
    script->was_taken = false;

    for (struct slice line; !script->was_taken && script->why[0] == 0 && text_reader_take(reader, &line);) {
        if (buffer_count(&script->statements) == 0 && strspn(line.data, " \t\r\f") == line.size) continue;
        if (sql_script_is_empty(script)) script->first_line = reader->line_count;

        sql_script_add_line(script, line);
        script->was_taken = sql_script_is_whole(script) && !script->ignores_foreign_keys;
    }

    /* A script need not turn foreign keys on again, and a dump does not. */
    if (reader->status != TEXT_READER_OPEN && script->why[0] == 0 && !sql_script_is_empty(script)) {
        script->was_taken = reader->status == TEXT_READER_ENDED && sql_script_is_whole(script);
        if (!script->was_taken) sql_script_fail_unfinished(script, reader);
    }

    *ret = slice_of_buffer(&script->command);
    return script->was_taken;
}

bool sql_script_open(struct sql_script *script)
{
    *script = (struct sql_script){0};
    buffer_open(&script->command, 2 * (size_t)TEXT_READER_BYTES_MAX);
    buffer_open(&script->statements, 2 * (size_t)TEXT_READER_BYTES_MAX);

    int rc = sqlite3_open(":memory:", &script->parser);
    if (rc == SQLITE_OK) rc = sqlite3_set_authorizer(script->parser, sql_script_inspect, script);
    if (rc != SQLITE_OK) text_format(script->why, sizeof script->why, "SQLite: %s", sqlite3_errstr(rc));
    return rc == SQLITE_OK;
}

void sql_script_close(struct sql_script *script)
{
    (void)sqlite3_close(script->parser);
    free(script->savepoint);
    buffer_close(&script->statements);
    buffer_close(&script->command);
}

#else

bool sql_script_open(struct sql_script *script)
{
    *script = (struct sql_script){.why = "this build has no SQLite to find the ends of statements; omit --lines, or "
                                         "use a released lockstep"};
    return false;
}

void sql_script_close(struct sql_script *)
{
}

bool sql_script_take(struct sql_script *, struct text_reader *, struct slice *)
{
    return false;
}

#endif
