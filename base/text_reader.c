/* SPDX-License-Identifier: Apache-2.0 */
/* text_reader.c - see text_reader.h. */
#include "base/text_reader.h"

#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"

enum { TEXT_READER_CHUNK_BYTES = 256 << 10 };

void text_reader_open(struct text_reader *reader, int fd, bool is_binary)
{
    *reader = (struct text_reader){.fd = fd, .is_binary = is_binary};
    buffer_open(&reader->input, TEXT_READER_BYTES_MAX + TEXT_READER_CHUNK_BYTES);
}

void text_reader_close(struct text_reader *reader)
{
    buffer_close(&reader->input);
}

/* Remove the mark and the CR. Returns what is wrong with the line, or NULL. */
static const char *text_reader_clean(struct slice *line)
{
    const size_t mark_bytes = text_mark_bytes(line->data, line->size);
    line->data += mark_bytes;
    line->size -= mark_bytes;
    if (line->size > 0 && line->data[line->size - 1] == '\r') line->size--;

    const bool has_nul = memchr(line->data, 0, line->size) != NULL;
    if (has_nul || !text_is_utf8((const uint8_t *)line->data, line->size)) {
        if (text_is_utf16(line->data, line->size)) return "is in UTF-16; save the file as UTF-8";
        return has_nul ? "has a NUL byte; save the file as UTF-8" : "is not UTF-8; save the file as UTF-8";
    }

    /* A file whose lines end with CR alone would otherwise be one command. */
    if (memchr(line->data, '\r', line->size) != NULL) return "has a stray carriage return; end lines with LF or CRLF";
    return NULL;
}

bool text_reader_take(struct text_reader *reader, struct slice *ret)
{
    if (reader->status != TEXT_READER_OPEN) return false;

    const struct slice rest = slice_of_buffer(&reader->input);
    struct slice line = slice_before(rest, '\n');
    const bool has_lf = line.size < rest.size;
    const size_t bytes = has_lf ? line.size + 1 : line.size;

    if (line.size > TEXT_READER_BYTES_MAX) {
        reader->status = TEXT_READER_TOO_LONG;
        text_format(reader->why, sizeof reader->why, "line %" PRIu64 " is longer than %s", reader->line_count + 1,
                    text_about_bytes(TEXT_READER_BYTES_MAX).text);
        return false;
    }
    if (!has_lf && !reader->has_read_all) return false;
    if (bytes == 0) {
        reader->status = TEXT_READER_ENDED;
        return false;
    }

    const char *flaw = reader->is_binary ? NULL : text_reader_clean(&line);
    if (flaw != NULL) {
        reader->status = TEXT_READER_NOT_TEXT;
        text_format(reader->why, sizeof reader->why, "line %" PRIu64 " %s", reader->line_count + 1, flaw);
        return false;
    }

    /* A last line without LF is followed by the space that the last read did not use. */
    reader->input.memory[(const uint8_t *)line.data + line.size - reader->input.memory] = 0;
    buffer_consume(&reader->input, bytes);
    reader->line_count++;
    reader->taken_bytes += bytes;
    *ret = line;
    return true;
}

void text_reader_fill(struct text_reader *reader)
{
    uint8_t *space = buffer_claim(&reader->input, TEXT_READER_CHUNK_BYTES);
    const ssize_t bytes = space != NULL ? read(reader->fd, space, TEXT_READER_CHUNK_BYTES) : -1;

    if (bytes >= 0) {
        buffer_commit(&reader->input, (size_t)bytes);
        reader->has_read_all = bytes == 0;
    } else if (space == NULL || (errno != EINTR && errno != EAGAIN)) {
        reader->status = TEXT_READER_UNREADABLE;
        text_format(reader->why, sizeof reader->why, "line %" PRIu64 " cannot be read: %s", reader->line_count + 1,
                    strerror(space != NULL ? errno : ENOMEM));
    }
}

/* Another program may have made a shared pipe or terminal non-blocking. */
static void text_reader_wait(struct text_reader *reader)
{
    (void)poll(&(struct pollfd){.fd = reader->fd, .events = POLLIN}, 1, -1);
    text_reader_fill(reader);
}

char *text_reader_next(struct text_reader *reader)
{
    struct slice line;
    while (!text_reader_take(reader, &line)) {
        if (reader->status != TEXT_READER_OPEN) return NULL;
        text_reader_wait(reader);
    }
    return (char *)reader->input.memory + ((const uint8_t *)line.data - reader->input.memory);
}

bool text_reader_is_blank(struct slice line)
{
    return strspn(line.data, " \t") == line.size;
}

/* Append the input that has arrived. Returns false if it does not fit.
 * kept_bytes  the size of `to` without the blank lines at its end */
static bool text_reader_drain(struct text_reader *reader, struct buffer *to, size_t *kept_bytes)
{
    if (reader->is_binary) {
        (void)buffer_append(to, buffer_bytes(&reader->input), buffer_count(&reader->input));
        buffer_clear(&reader->input);
        *kept_bytes = buffer_count(to);
        if (reader->has_read_all) reader->status = TEXT_READER_ENDED;
    }

    for (struct slice line; text_reader_take(reader, &line);) {
        const bool is_first = buffer_count(to) == 0;
        const bool is_blank = text_reader_is_blank(line);
        if (is_first && is_blank) continue;

        if (!is_first) (void)buffer_append(to, "\n", 1);
        (void)buffer_append(to, line.data, line.size);
        if (!is_blank) *kept_bytes = buffer_count(to);
    }
    return !to->incomplete;
}

bool text_reader_read_all(struct text_reader *reader, struct buffer *to)
{
    size_t kept_bytes = 0;
    while (reader->status == TEXT_READER_OPEN) {
        text_reader_wait(reader);
        if (text_reader_drain(reader, to, &kept_bytes)) continue;

        reader->status = TEXT_READER_TOO_LONG;
        text_format(reader->why, sizeof reader->why, "the input is longer than %s",
                    text_about_bytes(to->limit_bytes).text);
    }

    buffer_truncate(to, kept_bytes);
    return reader->status == TEXT_READER_ENDED;
}
