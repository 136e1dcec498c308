/* SPDX-License-Identifier: Apache-2.0 */
/* text_reader.h - reads the lines of a file or stream that a user has saved or typed.
 *
 * Text is UTF-8. A line ends with LF, CRLF or the end of the input, and loses a byte order mark at its start, where
 * `cat` leaves the mark of each file. The reader fails at the first line that is not text, and guesses no encoding.
 * After a read error it returns no unfinished line, because half a command can be a valid command.
 * Thread: each reader has one owner. Owns: a buffer, but not the file descriptor. */
#ifndef LOCKSTEP_BASE_TEXT_READER_H
#define LOCKSTEP_BASE_TEXT_READER_H

#include "base/buffer.h"
#include "base/slice.h"

enum { TEXT_READER_BYTES_MAX = 2 << 20 }; /* of a line, without its LF */

enum text_reader_status {
    TEXT_READER_OPEN,
    TEXT_READER_ENDED, /* every line has been taken */
    TEXT_READER_UNREADABLE,
    TEXT_READER_NOT_TEXT,
    TEXT_READER_TOO_LONG,
};

struct text_reader {
    int fd;
    bool is_binary; /* only LF is special, and nothing is checked */
    bool has_read_all;
    enum text_reader_status status; /* once it is not TEXT_READER_OPEN, there are no more lines */
    char why[128];                  /* after a failure, "problem; advice"; else "" */
    uint64_t line_count;            /* the number of the line that was taken last */
    uint64_t taken_bytes;
    struct buffer input;
};

void text_reader_open(struct text_reader *reader, int fd, bool is_binary);
void text_reader_close(struct text_reader *reader);

/* Take the next line that has arrived, and never block. Returns false if there is none: while the status is
 * TEXT_READER_OPEN, call text_reader_fill().
 * ret  without its line end, and followed by a 0; valid until the reader is filled again */
bool text_reader_take(struct text_reader *reader, struct slice *ret);

/* Read once. Blocks unless poll() has found the file descriptor ready. */
void text_reader_fill(struct text_reader *reader);

/* Wait for the next line, which the caller may change. Returns NULL at the end, and after a failure. */
char *text_reader_next(struct text_reader *reader);

/* Whether a line from the reader has only spaces and tabs, or nothing. */
bool text_reader_is_blank(struct slice line);

/* Put the whole input into the empty buffer `to`: the lines with an LF between them, except for blank lines at either
 * end. A binary reader changes nothing. Returns false after a failure. Exceeding the limit of `to` is
 * TEXT_READER_TOO_LONG. */
bool text_reader_read_all(struct text_reader *reader, struct buffer *to);

#endif
