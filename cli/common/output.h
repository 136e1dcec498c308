/* SPDX-License-Identifier: Apache-2.0 */
/* output.h - printing: JSON for programs, tables and rounded numbers for display.
 * Thread: main. Writes to standard output unless a function names another file. */
#ifndef LOCKSTEP_CLI_COMMON_OUTPUT_H
#define LOCKSTEP_CLI_COMMON_OUTPUT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "base/slice.h"
#include "cli/output.pb-c.h"
#include "cli/output_types.h"
#include "lockstep/service.h"

/* --- JSON: the messages of output.proto --- */

/* Make a message from designated initializers. Its texts and bytes are copied, and live until output_print(). */
#define OUTPUT(Type, ...) ((Output__##Type *)output_new(&OUTPUT_TYPE_##Type, &(Output__##Type){__VA_ARGS__}))
/* Append a message of OUTPUT(), or a text of output_text(), to a repeated field. */
#define OUTPUT_ADD(message, field, value)                                                                              \
    do {                                                                                                               \
        (message)->field = output_grow((message)->field, (message)->n_##field, sizeof *(message)->field);              \
        (message)->field[(message)->n_##field] = (value);                                                              \
        (message)->n_##field++;                                                                                        \
    } while (0)
void *output_new(const ProtobufCMessageDescriptor *type, const void *fields);
void *output_grow(void *items, size_t count, size_t item_bytes);
const char *output_text(const char *text); /* a copy that lives until output_print() */
ProtobufCBinaryData output_bytes(const void *bytes, size_t count);
char *output_base64(struct slice bytes);
/* Print any protobuf message as a line, flush it, and free all that OUTPUT() has made. */
void output_print(const void *message);
/* The same without the flush, for one of many lines. The caller flushes before it waits, as it does for text. */
void output_print_item(const void *message);
/* Like output_print(), but free nothing. Use this if the message is needed later, or another one is still being
 * built. */
void output_print_only(const void *message);

/* --- tables: columns as wide as their widest cell --- */

enum { TABLE_COLUMNS_MAX = 16, TABLE_ROWS_MAX = 32, TABLE_CELL_BYTES_MAX = 272 };

struct table {
    int columns, rows; /* the first row is the heading */
    char cells[TABLE_ROWS_MAX][TABLE_COLUMNS_MAX][TABLE_CELL_BYTES_MAX];
};

/* Clear the table, and fill its first row from a text such as "NODE|ROLE". */
void table_begin(struct table *table, const char *headings);
void table_row(struct table *table);
/* Add a cell to the last row. */
void table_cell(struct table *table, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* A row may have fewer cells than the table has columns. */
void table_print(const struct table *table, FILE *to);
/* Print each cell on its own line, after its heading. */
void table_print_blocks(const struct table *table, FILE *to);
int table_width(const struct table *table);
void table_drop_column(struct table *table, int column);
/* Put ".." for the middle of a column's long cells, so that the table fits this width. Each keeps 8 bytes or more. */
void table_shorten(struct table *table, int column, int width);

/* --- numbers for display; the result is in one of a few static buffers, used in turn --- */

const char *show_count(uint64_t value); /* 1,234,567 */
const char *show_duration(uint64_t ns); /* 280 us, 12.3 ms, 4.56 s */
const char *show_bytes(uint64_t bytes); /* 64 B, 1.5 MiB */

/* The name of a command's kind, as in the log. */
const char *show_command_kind(uint32_t kind);

/* A command of the log, for display. A request of lockstep's own methods is JSON, which is valid until the next
 * call. */
struct shown_command {
    char method[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1]; /* "" = the command is no call */
    struct slice payload;
    size_t bytes; /* of the encoded command or request */
};
struct shown_command show_command(uint32_t kind, struct slice payload);
Output__Command *output_command(Output__Command *command, struct shown_command shown);

/* Print a reply: unchanged to a pipe; to a terminal, control characters and invalid UTF-8 become \xHH. */
void show_reply(FILE *to, bool terminal, const uint8_t *bytes, size_t count);
/* Print bytes to standard output on a single line: newlines and bytes that are not text are escaped. */
void show_in_line(const void *text, size_t count);
/* Print bytes as one word. A word that is empty, or has a space, a quote, a backslash, a control character or
 * invalid UTF-8, is quoted, with the escapes \" \\ \n \t and \xHH. */
void show_word(FILE *to, const uint8_t *bytes, size_t count);

/* Undo the escapes of show_word(), in a text with or without the quotes. false = an escape is wrong, or the word is too
 * long. */
bool shown_word_read(const char *text, char *to, size_t capacity, struct slice *ret);
/* The same for an entity's address, which has escapes only if it is in quotes. Any other text is returned as it is. */
struct slice shown_address_read(const char *text, char *to, size_t capacity);
#define KEY_ADVICE "give up to 4096 bytes; the escapes are \\xHH, \\n, \\t, \\\" and \\\\"

/* Draw a progress bar on standard error, at most ten times per second. *shown_ns holds the time of the last drawing,
 * or 0 if no bar is visible. */
void show_progress(uint64_t *shown_ns, const char *what, uint64_t done, uint64_t total, const char *amount);
void show_progress_end(uint64_t *shown_ns);
/* The same as a callback for the replay engine. Draws only on a terminal. A NULL stage erases the bar. */
void show_replay_progress(const char *stage, uint64_t done, uint64_t total);

/* Return whether standard output may still have a reader. Call this right after a write, while errno is valid. A
 * closed pipe, as in `lockstep tail | head`, is not an error. Pass `left` if the pipe is already known to be closed. */
bool output_is_read(bool left);

#endif
