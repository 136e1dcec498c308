/* SPDX-License-Identifier: Apache-2.0 */
/* sql_line.h - recognizes the lines of an SQL script that are dangerous as separate requests. `propose -` cannot know
 * whether a state machine speaks SQL, so a line counts only with several of SQL's keywords in the right places.
 * Thread: any. */
#ifndef LOCKSTEP_CLI_CLIENT_SQL_LINE_H
#define LOCKSTEP_CLI_CLIENT_SQL_LINE_H

#include "base/slice.h"

struct sql_line {
    bool discards_data; /* its first statement deletes or overwrites rows, a column or a table */
    bool is_unfinished; /* its last statement writes rows and lacks a semicolon, so a WHERE could follow */
};

/* line  any bytes, without the newline */
struct sql_line sql_line_examine(struct slice line);

#endif
