/* SPDX-License-Identifier: Apache-2.0 */
/* output.c - the output formats of the CLI: JSON lines, tables, numbers, and escaped bytes.
 *
 * Every JSON line is a protobuf message, so cli/output.proto declares all fields that scripts can rely on. A command
 * builds a message with OUTPUT(), which allocates from an arena. output_print() prints the message and frees the
 * whole arena, so commands need no clean-up code, but must not keep another message across that call. */
#include "cli/common/output.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "proto/json.h"
#include "lockstep/client.h"
#include "proto/api/methods.h"
#include "proto/log/entry.h"
#include "statemachine/records/pb_json.h"

/* --- JSON --- */

struct output_block {
    struct output_block *next;
    max_align_t bytes[];
};
static struct output_block *output_blocks;

/* Allocate `capacity` zeroed bytes that live until output_print(), and copy `count` bytes in. Exits if out of
 * memory. */
static void *output_keep(const void *bytes, size_t count, size_t capacity)
{
    struct output_block *block = calloc(1, sizeof *block + capacity);
    if (block == NULL) {
        fputs("lockstep: out of memory\n", stderr);
        exit(EXIT_FAILURE);
    }

    block->next = output_blocks;
    output_blocks = block;
    return count > 0 ? memcpy(block->bytes, bytes, count) : block->bytes;
}

const char *output_text(const char *text)
{
    return text != NULL ? output_keep(text, strlen(text), strlen(text) + 1) : NULL;
}

char *output_base64(struct slice bytes)
{
    char *text = output_keep("", 0, (bytes.size + 2) / 3 * 4 + 1);
    (void)text_write_base64(text, bytes.data, bytes.size);
    return text;
}

ProtobufCBinaryData output_bytes(const void *bytes, size_t count)
{
    return (ProtobufCBinaryData){count, output_keep(bytes, count, count)};
}

void *output_new(const ProtobufCMessageDescriptor *type, const void *fields)
{
    ProtobufCMessage *message = output_keep(fields, type->sizeof_message, type->sizeof_message);
    message->descriptor = type;

    /* Copy the strings, because callers often pass temporary or reused static buffers. */
    for (const ProtobufCFieldDescriptor *field = type->fields; field < type->fields + type->n_fields; field++) {
        const char **text = (void *)((char *)message + field->offset);
        if (field->type == PROTOBUF_C_TYPE_STRING && field->label != PROTOBUF_C_LABEL_REPEATED)
            *text = output_text(*text);
    }
    return message;
}

void *output_grow(void *items, size_t count, size_t item_bytes)
{
    /* The capacity is not stored. Instead, the array grows whenever the count is zero or a power of two. */
    bool is_full = (count & (count - 1)) == 0;
    return is_full ? output_keep(items, count * item_bytes, (2 * count + 1) * item_bytes) : items;
}

static void output_write(const void *message)
{
    struct json json = json_to(stdout);
    json_message(&json, NULL, message);
}

void output_print_only(const void *message)
{
    output_write(message);
    (void)fflush(stdout);
}

void output_print(const void *message)
{
    output_print_item(message);
    (void)fflush(stdout);
}

void output_print_item(const void *message)
{
    output_write(message);

    while (output_blocks != NULL) {
        struct output_block *block = output_blocks;
        output_blocks = block->next;
        free(block);
    }
}

/* --- tables --- */

void table_row(struct table *table)
{
    lk_assert(table->rows < TABLE_ROWS_MAX);
    table->rows++;
}

void table_cell(struct table *table, const char *format, ...)
{
    lk_assert(table->rows > 0);

    int column = 0;
    while (column < table->columns && table->cells[table->rows - 1][column][0] != 0) column++;
    lk_assert(column < table->columns);

    char *cell = table->cells[table->rows - 1][column];
    va_list arguments;
    va_start(arguments, format);
    text_vformat(cell, TABLE_CELL_BYTES_MAX, format, arguments);
    va_end(arguments);

    /* An empty cell would be filled by the next value, and look like a mistake. */
    if (cell[0] == 0) memcpy(cell, "-", 2);
}

void table_begin(struct table *table, const char *headings)
{
    memset(table, 0, sizeof *table);
    table_row(table);
    for (int bytes; (bytes = (int)strcspn(headings, "|")) > 0; headings += bytes + (headings[bytes] == '|')) {
        lk_assert(table->columns < TABLE_COLUMNS_MAX);
        table->columns++;
        table_cell(table, "%.*s", bytes, headings);
    }
}

static int table_column_width(const struct table *table, int column)
{
    size_t width = 0;
    for (int row = 0; row < table->rows; row++) width = MAX(width, strlen(table->cells[row][column]));
    return (int)width;
}

int table_width(const struct table *table)
{
    int width = 2 * (table->columns - 1);
    for (int column = 0; column < table->columns; column++) width += table_column_width(table, column);
    return width;
}

void table_drop_column(struct table *table, int column)
{
    table->columns--;
    for (int row = 0; row < table->rows; row++)
        memmove(&table->cells[row][column], &table->cells[row][column + 1],
                (size_t)(table->columns - column) * TABLE_CELL_BYTES_MAX);
}

void table_shorten(struct table *table, int column, int width)
{
    /* Replace the middle of a long cell with two dots, because similar names often differ only at one end. */
    int capacity = table_column_width(table, column) + width - table_width(table);
    size_t kept = (size_t)MAX(capacity, 8);
    size_t head = (kept - 2) / 2;
    size_t tail = kept - 2 - head;

    for (int row = 0; row < table->rows; row++) {
        char *cell = table->cells[row][column];
        if (strlen(cell) <= kept) continue;
        memset(cell + head, '.', 2);
        memmove(cell + head + 2, cell + strlen(cell) - tail, tail + 1);
    }
}

void table_print(const struct table *table, FILE *to)
{
    for (int row = 0; row < table->rows; row++) {
        int column = 0;
        for (; column + 1 < table->columns && table->cells[row][column + 1][0] != 0; column++)
            fprintf(to, "%-*s  ", table_column_width(table, column), table->cells[row][column]);
        fprintf(to, "%s\n", table->cells[row][column]);
    }
}

void table_print_blocks(const struct table *table, FILE *to)
{
    for (int row = 1; row < table->rows; row++) {
        if (row > 1) fputc('\n', to);
        for (int column = 0; column < table->columns; column++)
            fprintf(to, "%-9s %s\n", table->cells[0][column], table->cells[row][column]);
    }
}

/* --- numbers --- */

enum { SHOWN = 16, SHOWN_BYTES = 40 };

/* Rotate through several buffers, so that one printf() can take several formatted numbers. */
static char *next_shown(void)
{
    static char shown[SHOWN][SHOWN_BYTES];
    static int next;
    return shown[next++ % SHOWN];
}

const char *show_count(uint64_t value)
{
    return strcpy(next_shown(), text_write_count(value).text);
}

/* Print a value with three significant digits. */
static void show_scaled(char *shown, double value, const char *unit)
{
    int digits = 0;
    if (value < 9.995)
        digits = 2;
    else if (value < 99.95)
        digits = 1;

    snprintf(shown, SHOWN_BYTES, "%.*f %s", digits, value, unit);
}

const char *show_duration(uint64_t ns)
{
    char *shown = next_shown();

    /* Switch units at the rounding boundary, so that 999.7 us prints as 1.00 ms and not as 1000 us. */
    if (ns < 1000)
        snprintf(shown, SHOWN_BYTES, "%" PRIu64 " ns", ns);
    else if (ns < 999500)
        show_scaled(shown, (double)ns / 1e3, "us");
    else if (ns < 999500000)
        show_scaled(shown, (double)ns / 1e6, "ms");
    else
        show_scaled(shown, (double)ns / 1e9, "s");
    return shown;
}

const char *show_bytes(uint64_t bytes)
{
    static const char *const units[] = {"B", "KiB", "MiB", "GiB", "TiB"};
    char *shown = next_shown();
    double value = (double)bytes;
    size_t unit = 0;
    while (value >= 1023.5 && unit + 1 < sizeof units / sizeof units[0]) {
        value /= 1024;
        unit++;
    }

    if (unit == 0)
        snprintf(shown, SHOWN_BYTES, "%" PRIu64 " B", bytes);
    else
        show_scaled(shown, value, units[unit]);
    return shown;
}

const char *show_command_kind(uint32_t kind)
{
    switch (kind) {
    case LOCKSTEP_COMMAND_MACHINE:
    case LOCKSTEP_COMMAND_CALL: return "machine";
    case LOCKSTEP_COMMAND_SESSION_OPEN: return "session open";
    case LOCKSTEP_COMMAND_SESSION_KEEP: return "session keep";
    case LOCKSTEP_COMMAND_SESSION_CLOSE: return "session close";
    case LOCKSTEP_COMMAND_TICK:
    case LOCKSTEP_COMMAND_TICK_AFTER_SKIP: return "tick";
    default: return pb_method_of(kind) != NULL ? "machine" : "unknown";
    }
}

/* Return the size of the character at `at` if it is safe to print on a terminal, or 0 if it must be escaped. */
static inline size_t plain_bytes(const uint8_t *at, const uint8_t *end)
{
    if (*at >= 0x20 && *at < 0x7f) return 1;
    size_t n = text_utf8_bytes(at, (size_t)(end - at));
    if (n == 2 && at[0] == 0xc2 && at[1] < 0xa0)
        return 0; /* U+0080 to U+009F are control characters too; some begin escape sequences */
    return n > 1 || *at == '\n' || *at == '\t' ? n : 0;
}

struct shown_command show_command(uint32_t kind, struct slice payload)
{
    static struct buffer text;
    const struct pb_method *method = pb_method_of(kind);
    struct shown_command shown = {"", payload, payload.size};
    union pb_any request;

    if (kind == COMMAND_CALL) {
        const struct call_view call = call_view_of((const uint8_t *)payload.data, payload.size);
        text_printable(shown.method, sizeof shown.method, call.path, call.path_bytes);
        shown.bytes = call.request_bytes;
        shown.payload = slice_of_bytes(call.request, call.request_bytes);
    }

    if (method != NULL) strcpy(shown.method, method->path);
    if (method == NULL || !pb_read_as(method->request, payload, &request)) return shown;

    if (text.limit_bytes == 0) buffer_open(&text, SIZE_MAX / 4);
    buffer_clear(&text);
    struct json json = json_to_buffer(&text);
    pb_json_write(&json, NULL, method->request, &request);
    if (!text.incomplete)
        shown.payload = slice_of_bytes(buffer_bytes(&text), buffer_count(&text) - 1); /* without the newline */
    return shown;
}

Output__Command *output_command(Output__Command *command, struct shown_command shown)
{
    if (shown.method[0] != 0) command->method = output_text(shown.method);
    command->payload = output_bytes(shown.payload.data, shown.payload.size);
    return command;
}

void show_reply(FILE *to, bool terminal, const uint8_t *bytes, size_t count)
{
    if (count == 0) return; /* `bytes` may then be NULL */
    if (!terminal) {
        fwrite(bytes, 1, count, to);
        return;
    }

    const uint8_t *end = bytes + count;
    while (bytes < end) {
        const uint8_t *at = bytes;
        for (size_t n; at < end && (n = plain_bytes(at, end)) > 0;) at += n;
        fwrite(bytes, 1, (size_t)(at - bytes), to); /* write all unchanged bytes at once */
        if (at < end) fprintf(to, "\\x%02x", *at++);
        bytes = at;
    }
}

void show_in_line(const void *text, size_t count)
{
    for (struct slice rest = slice_of_bytes(text, count); rest.size > 0;) {
        const size_t bytes = rest.size;
        const struct slice line = slice_split(&rest, '\n');
        show_reply(stdout, true, (const uint8_t *)line.data, line.size);
        if (line.size < bytes) fputs("\\x0a", stdout);
    }
}

/* Return the end of the characters from `at` on that need no escape within quotes. */
static const uint8_t *word_plain_end(const uint8_t *at, const uint8_t *end)
{
    for (size_t n; at != end && *at >= ' ' && *at != '"' && *at != '\\' && (n = plain_bytes(at, end)) > 0;) at += n;
    return at;
}

void show_word(FILE *to, const uint8_t *bytes, size_t count)
{
    static const char specials[] = "\"\\\n\t", escapes[] = "\"\\nt";
    const uint8_t *at = bytes, *end = bytes + count;

    /* Quotes are needed only if the word is empty, or has a space or a character that must be escaped. */
    if (count > 0 && word_plain_end(at, end) == end && memchr(bytes, ' ', count) == NULL) {
        fwrite(bytes, 1, count, to);
        return;
    }

    fputc('"', to);
    while (at < end) {
        const uint8_t *plain_end = word_plain_end(at, end);
        fwrite_unlocked(at, 1, (size_t)(plain_end - at), to);
        if (plain_end == end) break;

        const char *special = memchr(specials, *plain_end, strlen(specials));
        char escape[4] = {'\\', special != NULL ? escapes[special - specials] : 'x'};
        if (special == NULL) text_write_hex(escape + 2, plain_end, 1);
        fwrite_unlocked(escape, 1, special != NULL ? 2 : 4, to);
        at = plain_end + 1;
    }
    fputc('"', to);
}

bool shown_word_read(const char *text, char *to, size_t capacity, struct slice *ret)
{
    const bool is_quoted = text[0] == '"' && text[1] != 0 && text[strlen(text) - 1] == '"';
    if (is_quoted) text++;

    for (*ret = (struct slice){to, 0}; *text != 0;) {
        uint8_t byte = (uint8_t)*text++;
        if (is_quoted && *text == 0) break;
        if (ret->size == capacity) return false;
        if (byte == '\\' && *text == 'x') {
            if (!text_parse_hex(text + 1, 2, &byte)) return false;
            text += 3;
        } else if (byte == '\\') {
            if (*text == 0 || strchr("\"\\nt", *text) == NULL) return false;
            byte = (uint8_t)*text;
            if (byte == 'n') byte = '\n';
            if (byte == 't') byte = '\t';
            text++;
        }
        to[ret->size++] = (char)byte;
    }
    return true;
}

struct slice shown_address_read(const char *text, char *to, size_t capacity)
{
    struct slice address;
    return text[0] == '"' && shown_word_read(text, to, capacity, &address) ? address : slice_of(text);
}

void show_progress(uint64_t *shown_ns, const char *what, uint64_t done, uint64_t total, const char *amount)
{
    constexpr int BAR_COLUMNS = 30;
    constexpr int BAR_PAUSE_NS = 100000000;
    char bar[BAR_COLUMNS + 1] = "";
    if (done != total && cli_now_ns() < *shown_ns + BAR_PAUSE_NS) return;

    double ratio = total > 0 ? (double)done / (double)total : 0;
    for (int i = 0; i < BAR_COLUMNS; i++) bar[i] = i < ratio * BAR_COLUMNS ? '#' : '.';
    if (total == 0 && done > 0) /* the total is unknown */
        fprintf(stderr, "\r\033[K%-8s %s", what, amount);
    else
        fprintf(stderr, "\r\033[K%-8s [%s] %3.0f%% %s", what, bar, 100 * ratio, amount);
    *shown_ns = cli_now_ns();
}

void show_progress_end(uint64_t *shown_ns)
{
    if (*shown_ns != 0) fputs("\r\033[K", stderr);
    *shown_ns = 0;
}

void show_replay_progress(const char *stage, uint64_t done, uint64_t total)
{
    static uint64_t shown_ns;

    if (stage == NULL)
        show_progress_end(&shown_ns);
    else if (isatty(STDERR_FILENO))
        show_progress(&shown_ns, stage, done, total, "");
}

bool output_is_read(bool left)
{
    if (!left && !ferror(stdout)) return true;

    left = left || errno == EPIPE;
    /* Drop the unwritten output; otherwise the end of the program would report an error. */
    if (left && freopen("/dev/null", "w", stdout) == NULL) clearerr(stdout);
    return false;
}
