/* SPDX-License-Identifier: Apache-2.0 */
/* sql_traits.h - what the tokens of an SQL statement show, for sql_script.c.
 *
 * SQLite's authorizer reports nothing about a statement whose tables are missing, and the command line does not know
 * the schema. These facts therefore come from SQLite's tokenizer. Only builds with SQL have this function. */
#ifndef LOCKSTEP_CLI_CLIENT_SQL_TRAITS_H
#define LOCKSTEP_CLI_CLIENT_SQL_TRAITS_H

#include "base/text_reader.h"

/* The values of a connection that SQL functions return. */
enum sql_counter : unsigned {
    SQL_LAST_INSERT_ROWID = 1,
    SQL_CHANGES = 2,
    SQL_TOTAL_CHANGES = 4, /* depends on the whole script, so no statement sets it */
};

struct sql_traits {
    bool is_empty;          /* it has only comments and semicolons */
    bool is_control;        /* a PRAGMA or a BEGIN */
    bool adds_column;       /* ALTER TABLE ... ADD */
    bool creates_trigger;   /* its body does not count as setting or reading a counter */
    bool creates_temporary; /* a table, a view or a trigger */
    bool hides_transaction; /* a later line looks like BEGIN or SAVEPOINT, which SQLite may take for a name */
    unsigned sets, reads;   /* enum sql_counter */
};

/* statement  one statement, or its beginning, within a text that ends with a 0 */
struct sql_traits sql_traits_of(struct slice statement);

/* Whether a list of words, each followed by a space, has this word in any letter case. */
bool sql_word_is_among(struct slice word, const char *list);

#endif
