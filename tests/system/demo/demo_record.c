/* SPDX-License-Identifier: Apache-2.0 */
/* demo_record.c - see demo_record.h. */
#include "tests/system/demo/demo_record.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "cli/common/cli.h"

/* The recorded answer to a command: one of these, or the log position that the answer named. */
#define DEMO_SENT         UINT64_C(0)
#define DEMO_UNKNOWN      UINT64_MAX
#define DEMO_NOT_APPENDED (UINT64_MAX - 1)

/* Identifies a command: copies with the same session and seq are applied once. */
struct demo_name {
    uint64_t session, seq;
};

struct demo_command {
    uint64_t said;         /* the recorded answer */
    uint64_t found;        /* the position in the first log that has the command; 0 = not found yet */
    struct demo_name name; /* the session and seq found there */
    uint32_t seen;         /* a bit per log that has the command */
};

struct demo_stream {
    uint64_t next;        /* number of the next command to send */
    uint64_t answered;    /* number of the next command to be answered; answers come in order */
    uint64_t marked_next; /* the first command sent after the mark */
    uint64_t newest;      /* the newest acknowledged command; UINT64_MAX = none */
    uint64_t capacity;
    struct demo_command *commands;
};

struct demo_record {
    struct demo_counts counts;
    bool marked;
    uint64_t marked_ns;
    uint32_t node; /* the node whose log is being checked */
    struct demo_found check;
    struct demo_stream streams[DEMO_STREAMS];
};

/* --- commands: `put d2-00012345 9f3c...` --- */

/* 64 random-looking bits that follow from the number (splitmix64's last step). */
static uint64_t demo_mix(uint64_t x)
{
    x += UINT64_C(0x9e3779b97f4a7c15);
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

static void put_digits(char *to, int digits, uint64_t value)
{
    for (int i = digits - 1; i >= 0; i--, value /= 10) to[i] = (char)('0' + value % 10);
}

static void put_hex(char *to, uint64_t value)
{
    for (int i = 15; i >= 0; i--, value >>= 4) to[i] = "0123456789abcdef"[value & 15];
}

enum {
    KEY_AT = 4,
    STREAM_AT = 5,
    NUMBER_AT = 7,
    NUMBER_DIGITS = 8,
    VALUE_AT = NUMBER_AT + NUMBER_DIGITS + 1,
    COMMAND_BYTES = VALUE_AT + 16,
};

static void make_command(char to[COMMAND_BYTES], uint32_t stream, uint64_t number)
{
    memcpy(to, "put d0-00000000 ", VALUE_AT);
    to[STREAM_AT] = (char)('0' + stream);
    put_digits(to + NUMBER_AT, NUMBER_DIGITS, number);
    put_hex(to + VALUE_AT, demo_mix((uint64_t)stream << 32 | number));
}

/* Find a command's stream and number. ret  false: the demo did not send this command */
static bool read_command(const struct demo_record *record, const uint8_t *bytes, size_t count, uint32_t *ret_stream,
                         uint64_t *ret_number)
{
    if (count != COMMAND_BYTES) return false;
    uint32_t stream = (uint32_t)(bytes[STREAM_AT] - '0');
    uint64_t number = 0;
    for (int i = 0; i < NUMBER_DIGITS; i++) number = number * 10 + (uint64_t)(bytes[NUMBER_AT + i] - '0');
    if (stream >= DEMO_STREAMS || number >= record->streams[stream].next) return false;
    char expected[COMMAND_BYTES];
    make_command(expected, stream, number);
    if (memcmp(expected, bytes, COMMAND_BYTES) != 0) return false;
    *ret_stream = stream;
    *ret_number = number;
    return true;
}

/* --- sending and receiving --- */

static size_t demo_write(void *context, uint32_t connection, uint64_t number, char *to)
{
    struct demo_stream *stream = &((struct demo_record *)context)->streams[connection];
    if (number == stream->capacity) {
        stream->capacity = 2 * number + DEMO_BATCH;
        stream->commands = reallocarray(stream->commands, stream->capacity, sizeof stream->commands[0]);
        lk_assert(stream->commands != NULL);
    }
    stream->commands[number] = (struct demo_command){.said = DEMO_SENT};
    stream->next = number + 1;
    make_command(to, connection, number);
    return COMMAND_BYTES;
}

static void demo_answered(void *context, uint32_t connection, uint64_t number, const struct lockstep_result *result,
                          uint64_t took_ns)
{
    struct demo_record *record = context;
    struct demo_stream *stream = &record->streams[connection];
    (void)took_ns;
    lk_assert(number == stream->answered);
    stream->answered++;
    if (result->error == 0) {
        stream->commands[number].said = result->position;
        stream->newest = number;
        record->counts.acknowledged++;
        if (result->code != 0) record->counts.refused++;
        if (record->marked && record->marked_ns == 0 && number >= stream->marked_next) record->marked_ns = cli_now_ns();
    } else if (result->fate == LOCKSTEP_NOT_APPENDED) {
        stream->commands[number].said = DEMO_NOT_APPENDED;
        record->counts.not_appended++;
    } else {
        stream->commands[number].said = DEMO_UNKNOWN;
        record->counts.unknown++;
    }
}

struct demo_record *demo_record_open(const char *endpoints, struct generator_options *ret_options)
{
    struct demo_record *record = calloc(1, sizeof *record);
    for (uint32_t i = 0; record != NULL && i < DEMO_STREAMS; i++) record->streams[i].newest = UINT64_MAX;
    *ret_options = (struct generator_options){.client = {.endpoints = endpoints, .deadline_ms = DEMO_DEADLINE_MS},
                                              .connections = DEMO_STREAMS,
                                              .inflight = DEMO_MESSAGES,
                                              .batch = DEMO_BATCH,
                                              .bytes = COMMAND_BYTES,
                                              .stream = true,
                                              .context = record,
                                              .write = demo_write,
                                              .answered = demo_answered};
    return record;
}

void demo_record_close(struct demo_record *record)
{
    for (uint32_t i = 0; record != NULL && i < DEMO_STREAMS; i++) free(record->streams[i].commands);
    free(record);
}

struct demo_counts demo_record_counts(const struct demo_record *record)
{
    return record->counts;
}

void demo_record_mark(struct demo_record *record)
{
    record->marked = true;
    record->marked_ns = 0;
    for (uint32_t i = 0; i < DEMO_STREAMS; i++) record->streams[i].marked_next = record->streams[i].next;
}

uint64_t demo_record_marked_ns(const struct demo_record *record)
{
    return record->marked_ns;
}

bool demo_record_newest(const struct demo_record *record, uint32_t stream, char query[DEMO_COMMAND_BYTES_MAX],
                        char value[DEMO_COMMAND_BYTES_MAX])
{
    uint64_t number = record->streams[stream].newest;
    if (number == UINT64_MAX) return false;
    char command[COMMAND_BYTES];
    make_command(command, stream, number);
    snprintf(query, DEMO_COMMAND_BYTES_MAX, "get %.*s", VALUE_AT - 1 - KEY_AT, command + KEY_AT);
    snprintf(value, DEMO_COMMAND_BYTES_MAX, "%.*s", COMMAND_BYTES - VALUE_AT, command + VALUE_AT);
    return true;
}

/* --- checking the logs --- */

void demo_check_begin(struct demo_record *record, uint32_t node)
{
    lk_assert(node < DEMO_NODES_MAX);
    record->node = node;
    record->check = (struct demo_found){0};
}

static bool is_false(struct demo_record *record, const char *format, ...) __attribute__((format(printf, 2, 3)));
static bool is_false(struct demo_record *record, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(record->check.false_because, sizeof record->check.false_because, format, arguments);
    va_end(arguments);
    return false;
}

bool demo_check_command(void *context, const struct command_view *view)
{
    struct demo_record *record = context;
    uint32_t number_of_stream;
    uint64_t number;
    if (view->header.kind != COMMAND_MACHINE) return true; /* a command of the session table */
    record->check.commands++;
    if (!read_command(record, view->payload, view->header.bytes, &number_of_stream, &number))
        return is_false(record, "position %" PRIu64 " holds a command that was never sent", view->position);
    struct demo_stream *stream = &record->streams[number_of_stream];
    char text[COMMAND_BYTES];
    make_command(text, number_of_stream, number);
    struct demo_name name = {view->header.session, view->header.seq}, *first = &stream->commands[number].name;
    if ((stream->commands[number].seen & 1u << record->node) != 0) {
        if (name.session == 0 || name.session != first->session || name.seq != first->seq)
            return is_false(record,
                            "'%.*s' is there twice, again at position %" PRIu64 ", under another session or seq",
                            COMMAND_BYTES, text, view->position);
        record->check.repeated++;
        return true;
    }
    stream->commands[number].seen |= 1u << record->node;
    *first = name;
    if (stream->commands[number].found != 0 && stream->commands[number].found != view->position)
        return is_false(record, "'%.*s' is at position %" PRIu64 " here and at %" PRIu64 " on another node",
                        COMMAND_BYTES, text, view->position, stream->commands[number].found);
    stream->commands[number].found = view->position;
    uint64_t said = stream->commands[number].said;
    if (said == DEMO_NOT_APPENDED)
        return is_false(record, "'%.*s' was surely not appended, but is at position %" PRIu64, COMMAND_BYTES, text,
                        view->position);
    if (said == DEMO_UNKNOWN || said == DEMO_SENT) {
        record->check.unknown++;
        return true;
    }
    if (said != view->position)
        return is_false(record, "'%.*s' was acknowledged at position %" PRIu64 ", but is at %" PRIu64, COMMAND_BYTES,
                        text, said, view->position);
    record->check.acknowledged++;
    return true;
}

void demo_check_end(struct demo_record *record, struct demo_found *ret)
{
    for (uint32_t i = 0; i < DEMO_STREAMS && record->check.false_because[0] == 0; i++) {
        const struct demo_stream *stream = &record->streams[i];
        for (uint64_t number = 0; number < stream->next && record->check.false_because[0] == 0; number++) {
            bool here = (stream->commands[number].seen & 1u << record->node) != 0;
            uint64_t said = stream->commands[number].said;
            bool acknowledged = said != DEMO_SENT && said != DEMO_UNKNOWN && said != DEMO_NOT_APPENDED;
            if (here) continue;
            char text[COMMAND_BYTES];
            make_command(text, i, number);
            if (acknowledged)
                is_false(record, "'%.*s' was acknowledged at position %" PRIu64 ", and is not there", COMMAND_BYTES,
                         text, said);
            else if (stream->commands[number].found != 0)
                is_false(record, "'%.*s' is on another node at position %" PRIu64 ", and not here", COMMAND_BYTES, text,
                         stream->commands[number].found);
        }
    }
    *ret = record->check;
}

void demo_record_falsify(struct demo_record *record)
{
    for (uint32_t i = 0; i < DEMO_STREAMS; i++) {
        struct demo_stream *stream = &record->streams[i];
        if (stream->newest == UINT64_MAX) continue;
        stream->commands[stream->newest].said++; /* now the recorded position is wrong by one */
        return;
    }
}
