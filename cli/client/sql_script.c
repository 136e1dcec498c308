/* SPDX-License-Identifier: Apache-2.0 */
/* sql_script.c - see sql_script.h.
 *
 * SQLite does all the parsing. sqlite3_complete() says where a statement ends. To learn what a statement does, it is
 * compiled for an empty database, whose authorizer sees transactions and pragmas, and sql_traits.c looks at its
 * tokens. Nothing is run. */
#include "cli/client/sql_script.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/client/sql_traits.h"

bool sql_script_is_dump(struct slice text)
{
    enum { HEAD_BYTES = 256 }; /* a comment may come first */
    static const char mark[] = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;";
    return memmem(text.data, MIN(text.size, HEAD_BYTES), mark, strlen(mark)) != NULL;
}

#ifdef LOCKSTEP_HAS_SQL

#include <sqlite3.h>

/* The only table of the parser's database. */
#define SQL_STAND_IN "lockstep_stand_in"

/* The pragmas that the SQL runtime allows to change a connection. */
enum { SETTING_FOREIGN_KEYS, SETTING_DEFER_FOREIGN_KEYS };
static const char *const sql_settings[] = {
    [SETTING_FOREIGN_KEYS] = "foreign_keys",
    [SETTING_DEFER_FOREIGN_KEYS] = "defer_foreign_keys",
    "analysis_limit",
    "legacy_alter_table",
    "recursive_triggers",
};

/* The first failure counts. */
static void sql_script_fail(struct sql_script *script, const char *problem, const char *advice)
{
    if (script->why[0] != 0) return;
    text_format(script->why, sizeof script->why, "nothing from line %" PRIu64 " on was sent: %s; %s",
                script->first_line, problem, advice);
}

/* Fail because of the statement that has just ended. */
static void sql_script_reject(struct sql_script *script, const char *problem, const char *advice)
{
    char located[192];
    text_format(located, sizeof located, "%.120s, in the statement that ends in line %" PRIu64, problem,
                script->last_line);
    sql_script_fail(script, script->last_line == script->first_line ? problem : located, advice);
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

    if (script->begin_count > 0) return;
    script->savepoint_count = 0;
    script->settings &= ~(1U << SETTING_DEFER_FOREIGN_KEYS); /* SQLite resets it after each transaction */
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

/* --- settings --- */

static void sql_script_note_pragma(struct sql_script *script, const char *name, const char *value)
{
    static const char stateless[] = "application_id foreign_key_check foreign_key_list incremental_vacuum index_info "
                                    "index_list index_xinfo integrity_check quick_check table_info table_list "
                                    "table_xinfo user_version ";
    if (value == NULL || sql_word_is_among(slice_of(name), stateless)) return;

    for (unsigned i = 0; i < sizeof sql_settings / sizeof *sql_settings; i++) {
        if (sqlite3_stricmp(name, sql_settings[i]) != 0) continue;

        const char *defaults = i == SETTING_FOREIGN_KEYS ? "1 on true yes " : "0 off false no ";
        script->lost_settings &= ~(1U << i);
        script->settings &= ~(1U << i);
        if (!sql_word_is_among(slice_of(value), defaults)) script->settings |= 1U << i;
        return;
    }

    char problem[96];
    text_format(problem, sizeof problem, "PRAGMA %.40s cannot be set", name);
    sql_script_reject(script, problem, "remove it, or " SQL_DUMP_ADVICE);
}

/* A line that changes a setting and then uses it is a command of its own. Its author may or may not expect the setting
 * to last, so the next statements must say which. */
static void sql_script_end_line_settings(struct sql_script *script)
{
    if (script->last_line != script->first_line || script->ends_with_control || script->has_temporary) return;

    script->lost_settings |= script->settings;
    script->settings = 0;
}

static void sql_script_reject_lost_setting(struct sql_script *script)
{
    char problem[96];
    text_format(problem, sizeof problem, "PRAGMA %s has ended with an earlier line",
                sql_settings[__builtin_ctz(script->lost_settings)]);
    sql_script_reject(script, problem, "set it again or reset it, on a line before this statement");
}

/* --- statements --- */

/* The authorizer. It ignores pragmas, because SQLite runs many of them while it compiles them. */
static int sql_script_inspect(void *context, int action, const char *first, const char *second, const char *,
                              const char *)
{
    if (action == SQLITE_TRANSACTION) sql_script_note_transaction(context, first);
    if (action == SQLITE_SAVEPOINT) sql_script_note_savepoint(context, first, second);
    if (action == SQLITE_PRAGMA) sql_script_note_pragma(context, first, second);
    if (action == SQLITE_ATTACH) sql_script_reject(context, "ATTACH is not available", "remove it");
    return SQLITE_IGNORE;
}

/* Whether the text is complete if it ends here. */
static bool sql_is_complete_at(char *text, char *end)
{
    const char following = *end;
    *end = 0;
    const bool is_complete = sqlite3_complete(text) != 0;
    *end = following;
    return is_complete;
}

/* Show the first statement of a text to the authorizer. Returns the number of bytes that the parser has read. */
static size_t sql_script_prepare(struct sql_script *script, const char *text)
{
    sqlite3_stmt *statement = NULL;
    const char *parsed = text;
    if (sqlite3_prepare_v2(script->parser, text, -1, &statement, &parsed) == SQLITE_OK)
        (void)sqlite3_finalize(statement);
    return (size_t)(parsed - text);
}

/* A missing table is an error, too, but has no offset. */
static bool sql_script_has_syntax_error(const struct sql_script *script)
{
    return sqlite3_errcode(script->parser) != SQLITE_OK && sqlite3_error_offset(script->parser) >= 0;
}

/* SQLite looks for the table of a new column or trigger halfway through the statement, and stops after ADD or BEGIN.
 * Parse the rest as that of a table that exists. Returns where the parser has stopped then. */
static char *sql_script_parse_rest(struct sql_script *script, const char *text, char *rest)
{
    const struct sql_traits head = sql_traits_of(slice_between(text, rest));
    if (!head.adds_column && !head.creates_trigger) return rest;

    const char *front =
        head.adds_column ? "ALTER TABLE " SQL_STAND_IN " ADD " : "CREATE TRIGGER r DELETE ON " SQL_STAND_IN " BEGIN ";
    char *replaced = sqlite3_mprintf("%s%s", front, rest);
    if (replaced == NULL) return rest;

    const size_t bytes = sql_script_prepare(script, replaced);
    sqlite3_free(replaced);
    return rest + (bytes - MIN(bytes, strlen(front)));
}

/* Parse the first statement of a complete text. Returns its end; NULL = it does not parse. */
static char *sql_script_parse(struct sql_script *script, char *text)
{
    char *end = text + sql_script_prepare(script, text);
    if (sqlite3_errcode(script->parser) == SQLITE_OK) return end;

    if (!sql_script_has_syntax_error(script) && !sql_is_complete_at(text, end))
        end = sql_script_parse_rest(script, text, end);
    return !sql_script_has_syntax_error(script) && sql_is_complete_at(text, end) ? end : NULL;
}

static void sql_script_note_statement(struct sql_script *script, struct slice statement)
{
    const struct sql_traits traits = sql_traits_of(statement);
    if (traits.is_empty) return;

    if (traits.hides_transaction)
        sql_script_reject(script, "a semicolon is missing before BEGIN or SAVEPOINT",
                          "add it, or quote that word if it is a name");
    if ((traits.reads & SQL_TOTAL_CHANGES) != 0)
        sql_script_reject(script, "total_changes() would miss the other commands", "use changes(), or omit --lines");
    if ((traits.reads & ~script->counters) != 0)
        sql_script_reject(script, "last_insert_rowid() and changes() cannot see an earlier command",
                          "the earlier lines were sent, so replace this call, and put BEGIN and COMMIT around "
                          "later statements that belong together");
    if (script->lost_settings != 0 && !traits.is_control) sql_script_reject_lost_setting(script);

    script->counters |= traits.sets;
    script->has_temporary |= traits.creates_temporary;
    script->ends_with_control = traits.is_control;
}

/* --- lines --- */

/* Whether a semicolon or a comment may end this line. After other lines, no statement needs to be read again. */
static bool sql_line_may_end_statement(struct slice line, bool is_first)
{
    if (!is_first && strchr(line.data, ';') == NULL && strstr(line.data, "*/") == NULL) return false;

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

/* A statement that does not parse may have been meant to begin a transaction or a trigger, or may have swallowed the
 * next one. Nothing after it can be trusted. */
static void sql_script_add_statements(struct sql_script *script, char *text)
{
    if (sql_lines_append(&script->command, slice_of(text)) == NULL)
        sql_script_fail(script, "out of memory", "free some memory");

    while (*text != 0 && script->why[0] == 0) {
        char *end = sql_script_parse(script, text);
        if (end == NULL) {
            char problem[128];
            text_format(problem, sizeof problem, "%s", sqlite3_errmsg(script->parser));
            sql_script_reject(script, problem, "correct it, and send the rest again");
            return;
        }

        sql_script_note_statement(script, slice_between(text, end));
        text = end;
    }
}

static void sql_script_add_line(struct sql_script *script, struct slice line)
{
    if (memchr(line.data, 0, line.size) != NULL) {
        sql_script_fail(script, "the SQL contains a zero byte", "save the file as UTF-8");
        return;
    }

    /* sqlite3_complete() wants a semicolon. With one in front, it also accepts a text that has only comments. */
    static const char front[] = ";";
    const bool is_first = buffer_count(&script->statements) == 0;
    if (is_first) (void)buffer_append(&script->statements, front, strlen(front));
    char *padded = sql_lines_append(&script->statements, line);

    const size_t front_bytes = strlen(front) + strlen("\n");
    const size_t bytes = buffer_count(&script->command) + buffer_count(&script->statements) - front_bytes;
    if (padded == NULL || bytes >= TEXT_READER_BYTES_MAX) {
        const bool holds_state = script->settings != 0 || script->has_temporary;
        sql_script_fail(script,
                        holds_state ? "the part with a PRAGMA or a temporary table is too large for one command"
                                    : "a statement or a transaction is too large for one command",
                        "split it, or " SQL_DUMP_ADVICE);
        return;
    }
    if (!sql_line_may_end_statement(line, is_first) || !sqlite3_complete(padded)) return;

    char *text = padded + front_bytes;
    if (sqlite3_complete(text)) sql_script_add_statements(script, text);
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
    if (script->was_taken) {
        buffer_clear(&script->command);
        script->counters = 0;
    }
    script->was_taken = false;

    for (struct slice line; !script->was_taken && script->why[0] == 0 && text_reader_take(reader, &line);) {
        if (buffer_count(&script->statements) == 0 && strspn(line.data, " \t\r\f") == line.size) continue;
        if (sql_script_is_empty(script)) script->first_line = reader->line_count;
        script->last_line = reader->line_count;

        sql_script_add_line(script, line);
        if (!sql_script_is_whole(script)) continue;

        sql_script_end_line_settings(script);
        script->was_taken = script->settings == 0 && !script->has_temporary;
    }

    /* A script need not reset its settings, and a dump does not. */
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
    if (rc == SQLITE_OK)
        rc = sqlite3_exec(script->parser, "CREATE TABLE " SQL_STAND_IN "(" SQL_STAND_IN ")", NULL, NULL, NULL);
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
