/* SPDX-License-Identifier: Apache-2.0 */
/* handlers.h - declarations that the files of the state machine `sql` share. Each function returns 0, or rejects the
 * call. The runtime makes a query read-only, so commands and queries have the same handlers. */
#ifndef LOCKSTEP_EXTENSIONS_SQL_MACHINE_HANDLERS_H
#define LOCKSTEP_EXTENSIONS_SQL_MACHINE_HANDLERS_H

#include "lockstep/service.h"
#include "lockstep/sql.h"

#define SQL_RESULT_TOO_BIG "the result exceeds 2 MiB; select fewer rows"

/* --- text.c --- */

/* Copy a client's SQL into a C string. */
int sql_text_copy(struct lockstep_state *state, struct lockstep_bytes sql, const char **ret);

/* Prepare the next statement, and advance *sql. *ret is NULL if only blanks and comments were left. */
int sql_text_prepare(struct lockstep_state *state, const char **sql, sqlite3_stmt **ret);

/* Run a script. The reply has a line for each row. */
int sql_text_run(struct lockstep_state *state, struct lockstep_bytes script);

/* --- batch.c: the methods of sql.proto --- */

int sql_batch_run(struct lockstep_state *state, struct lockstep_bytes batch);

#endif
