/* SPDX-License-Identifier: Apache-2.0 */
/* export_line.h - turns a table's row into a line of an export, which begins with the row's id. Pure function. */
#ifndef LOCKSTEP_CLI_STATE_EXPORT_LINE_H
#define LOCKSTEP_CLI_STATE_EXPORT_LINE_H

#include "base/buffer.h"
#include "proto/api/pb.h"

/* The lines of one table. */
struct export_lines {
    bool is_flat;     /* they are for SQL engines, and not for loading them again */
    bool is_protobuf; /* the runtime has printed the rows, and not the author or a language's library */
    bool has_tuples;  /* an id so far was a tuple; begin with false */
};

/* Append the line without its line end.
 * row  has JSON as the runtime returns it: an object without whitespace. Other text gives an invalid line */
void export_line_write(struct export_lines *lines, const struct pb_table_row *row, struct buffer *to);

#endif
