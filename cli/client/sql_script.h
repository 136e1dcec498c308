/* SPDX-License-Identifier: Apache-2.0 */
/* sql_script.h - joins the lines of an SQL script into commands that are safe to run alone, for `propose --lines`.
 *
 * A command ends at the end of a line, outside any statement and any transaction. Each command gets a new connection,
 * so it does not end while the script has changed a setting or has a temporary table, either. The script fails before
 * a statement that does not parse, or that would miss something of an earlier command's connection. Thread: main. */
#ifndef LOCKSTEP_CLI_CLIENT_SQL_SCRIPT_H
#define LOCKSTEP_CLI_CLIENT_SQL_SCRIPT_H

#include "base/text_reader.h"

#define SQL_DUMP_ADVICE "load an SQL dump with 'lockstep import sql'"

struct sql_script {
    uint64_t first_line; /* of the command that was taken last, or that is unfinished */
    char why[384];       /* after a failure, "problem; advice"; else "" */

    /* The other members are private. */
    struct sqlite3 *parser;
    struct buffer command;    /* the complete statements of the next command */
    struct buffer statements; /* the lines after them */
    bool was_taken;           /* `command` has been handed out */

    /* What the statements in `command` have left open. */
    uint64_t begin_count;
    uint64_t savepoint_count; /* of those that have the name of the outermost one */
    char *savepoint;
    unsigned settings;      /* a bit for each pragma that does not have its default */
    unsigned counters;      /* enum sql_counter: those that have been set */
    bool has_temporary;     /* then the command ends with the input */
    bool ends_with_control; /* the last statement is a PRAGMA or a BEGIN */

    unsigned lost_settings; /* those that an earlier command has left changed */
    uint64_t last_line;     /* that has been read */
};

/* Returns false, with the reason in script->why. The caller closes the script in any case. */
bool sql_script_open(struct sql_script *script);

void sql_script_close(struct sql_script *script);

/* Take the next command whose lines have arrived, and never block. Returns false if there is none. If the reader ends
 * within a command, that is a failure. No command follows a failure.
 * ret  at most TEXT_READER_BYTES_MAX bytes; valid until the next call */
bool sql_script_take(struct sql_script *script, struct text_reader *reader, struct slice *ret);

/* Whether the text begins like the output of sqlite3's `.dump`. */
bool sql_script_is_dump(struct slice text);

#endif
