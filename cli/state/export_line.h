/* SPDX-License-Identifier: Apache-2.0 */
/* export_line.h - turns a table's row into a line of an export, which begins with the row's id. Pure function. */
#ifndef LOCKSTEP_CLI_STATE_EXPORT_LINE_H
#define LOCKSTEP_CLI_STATE_EXPORT_LINE_H

#include "base/buffer.h"
#include "proto/api/pb.h"

enum export_rows : uint8_t {
    EXPORT_OWN_JSON, /* the author or a language's library prints them */
    EXPORT_MESSAGES,
    EXPORT_STRUCTS, /* messages whose names are data, like google.protobuf.Struct */
};

/* type  as in TableSummary */
enum export_rows export_rows_of_type(struct slice type);

/* The lines of one table. */
struct export_lines {
    enum export_rows rows;
    bool is_flat;    /* they are for SQL engines, and not for loading them again */
    bool has_tuples; /* an id so far was a tuple; begin with false */
};

/* Append the line without its line end.
 * row  has JSON as the runtime returns it: an object without whitespace. Other text gives an invalid line */
void export_line_write(struct export_lines *lines, const struct pb_table_row *row, struct buffer *to);

#endif
