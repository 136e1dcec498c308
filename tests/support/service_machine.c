/* SPDX-License-Identifier: Apache-2.0 */
/* service_machine.c - a plain machine with every kind of method. Its state is a total.
 *   Add...        add `number`, emit the event "total", and answer the total. The text "refuse": refuse with the code `number`.
 *                 The text "slow": compute for some milliseconds first.
 *   Get           answers the total. The texts in counter_get() make it answer much, or misbehave.
 *   Follow        sends each total from `number` on, one in a step. The text "large": with 2 MiB of text each; "huge": with 9 MiB.
 *   Talk, Count   answers each message with the number of its messages so far.
 *   Node          answers the node's name. The text "crash" crashes it.
 * Every method answers the text "who" with the client's name, and rejects the text "details" with details. */
#include <stdlib.h>

#include "lockstep/service.h"
#include "lockstep/wire.h"
#include "tests/support/service_machine_descriptors.h"

#ifndef VERSION
#define VERSION "1"
#endif

enum { ADD, ADD_EACH, GET, FOLLOW, TALK, NODE, ADD_ALL, ADD_ONCE, COUNT };

struct note {
    struct lockstep_bytes text;
    uint64_t number;
};

static struct note note_read(struct lockstep_bytes bytes, uint32_t text_field)
{
    struct note note = {.number = 0};
    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        if (field.number == text_field) note.text = (struct lockstep_bytes){field.bytes, field.count};
        if (field.number == 2) note.number = field.value;
    }
    return note;
}

static bool note_says(struct note note, const char *text)
{
    return note.text.count == strlen(text) && memcmp(note.text.at, text, note.text.count) == 0;
}

/* Write a note that repeats the digits 0 to 9. */
static void note_write(struct lockstep_call *call, size_t text_bytes, uint64_t number)
{
    uint8_t bytes[4000];
    call->write(call, bytes, (size_t)(lockstep_wire_put_uint(bytes, 2, number) - bytes));
    if (text_bytes == 0) return;
    call->write(call, bytes, (size_t)(lockstep_wire_put_head(bytes, 1, text_bytes) - bytes));
    for (size_t i = 0; i < sizeof bytes; i++) bytes[i] = (uint8_t)('0' + i % 10);
    for (size_t count; text_bytes > 0; text_bytes -= count)
        call->write(call, bytes, count = text_bytes < sizeof bytes ? text_bytes : sizeof bytes);
}

/* Encode a rejection with two details: an empty note, and a note of `number` bytes. The text is long if those are many. */
static struct lockstep_bytes note_reject(struct note note, uint8_t to[8192])
{
    char why[2001] = "nö", text[2000];
    uint8_t message[sizeof text + 8];
    const size_t text_bytes = note.number < sizeof text ? note.number : sizeof text;
    for (size_t i = strlen(why); text_bytes > 100 && i + 2 < sizeof why; i += 2) memcpy(why + i, "ö", 2);
    memset(text, 'x', text_bytes);

    const size_t message_bytes = (size_t)(lockstep_wire_put_bytes(message, 1, text, text_bytes) - message);
    const struct lockstep_detail details[] = {{"test.v1.Note", {"", 0}}, {"test.v1.Note", {message, message_bytes}}};
    return (struct lockstep_bytes){to, lockstep_rejection_write(to, why, details, 2)};
}

static int counter_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    uint64_t *total = machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL;) {
        const struct note note = note_read((struct lockstep_bytes){command->payload, command->payload_bytes}, 1);
        uint8_t reply[16];
        if (note_says(note, "crash")) abort();
        if (note_says(note, "details")) {
            const struct lockstep_bytes rejection = note_reject(note, (uint8_t[8192]){0});
            const int code = lockstep_status_with_code(LOCKSTEP_GRPC_NOT_FOUND, 7);
            replies->answer(replies, LOCKSTEP_REJECT, code, rejection.at, rejection.count);
            continue;
        }
        if (note_says(note, "who")) {
            uint8_t name[80];
            const uint8_t *end = lockstep_wire_put_bytes(name, 1, command->client, strlen(command->client));
            replies->answer(replies, LOCKSTEP_OK, 0, name, (size_t)(end - name));
            continue;
        }
        if (command->kind != LOCKSTEP_CALL || note_says(note, "refuse")) {
            replies->answer(replies, LOCKSTEP_REJECT, note.number != 0 ? (int32_t)note.number : 1, "nö", strlen("nö"));
            continue;
        }
        for (volatile unsigned i = 0; note_says(note, "slow") && i < 20000000; i++) continue;
        *total += note.number;
        replies->event(replies, "total", 5, NULL, 0);
        replies->answer(replies, LOCKSTEP_OK, 0, reply, (size_t)(lockstep_wire_put_uint(reply, 2, *total) - reply));
    }
    return 0;
}

/* Announce `number` parts, each a note of 1 MB with its own number. The texts "short" and "long" announce a wrong size. */
static void counter_get_part(struct note note, struct lockstep_call *call)
{
    enum { TEXT_BYTES = 1000000, PART_BYTES = TEXT_BYTES + 6 };
    uint64_t left = note.number;
    if (call->has_request) {
        call->announce(call, left * PART_BYTES + note_says(note, "short") - note_says(note, "long"));
    } else {
        memcpy(&left, call->cursor.at, sizeof left);
    }
    note_write(call, TEXT_BYTES, --left % 100 + 1);
    if (left > 0) call->resume(call, (struct lockstep_bytes){&left, sizeof left}, NULL, 0);
}

static int counter_get(uint64_t total, struct note note, struct lockstep_call *call)
{
    if (!call->has_request || note_says(note, "parts") || note_says(note, "short") || note_says(note, "long")) {
        counter_get_part(note, call);
        return 0;
    }
    note_write(call, note_says(note, "large") ? note.number : 0, total);
    if (note_says(note, "refuse")) call->fail(call, (int32_t)note.number, "nö");
    if (note_says(note, "resume")) call->resume(call, note.text, NULL, 0);
    if (note_says(note, "crash")) abort();
    for (int i = 0; i < 2 && note_says(note, "twice"); i++) call->send(call);
    return note_says(note, "error") ? -1 : 0;
}

static void counter_follow(uint64_t total, struct note note, struct lockstep_call *call)
{
    static const struct lockstep_bytes prefixes[] = {{"tea", 3}, {"tot", 3}};
    static const uint8_t too_long[LOCKSTEP_CURSOR_BYTES_MAX + 1];
    struct {
        uint64_t next, text_bytes;
    } cursor = {note.number, note_says(note, "large") ? 2 << 20 : note_says(note, "huge") ? 9 << 20 : 0};
    if (!call->has_request) memcpy(&cursor, call->cursor.at, sizeof cursor);
    if (cursor.next <= total) {
        note_write(call, cursor.text_bytes, cursor.next++);
        call->send(call);
    }
    call->resume(call, (struct lockstep_bytes){&cursor, sizeof cursor}, prefixes, cursor.next <= total ? 0 : 2);
    if (note_says(note, "cursor")) call->resume(call, (struct lockstep_bytes){too_long, sizeof too_long}, NULL, 0);
    if (note_says(note, "refuse")) call->fail(call, LOCKSTEP_GRPC_NOT_FOUND, "nö");
}

static void counter_talk(struct note note, struct lockstep_call *call)
{
    static const struct lockstep_bytes prefix = {"nothing", 7};
    uint64_t count = 0;
    if (call->cursor.count > 0) memcpy(&count, call->cursor.at, sizeof count);
    if (call->has_request) note_write(call, 0, ++count);
    if (!note_says(note, "bye")) call->resume(call, (struct lockstep_bytes){&count, sizeof count}, &prefix, 1);
}

static int counter_serve(void *machine, struct lockstep_call *call)
{
    const uint64_t total = *(uint64_t *)machine;
    const struct note note = note_read(call->request, 1);
    const struct lockstep_bytes name = note_read(call->node, 3).text;
    uint8_t reply[128];
    if (call->method == NODE && note_says(note, "crash")) abort();
    if (note_says(note, "details")) {
        if (call->method == FOLLOW) call->send(call);
        call->reject(call, LOCKSTEP_GRPC_NOT_FOUND, note_reject(note, (uint8_t[8192]){0}));
        return 0;
    }
    if (note_says(note, "who")) {
        call->write(call, reply,
                    (size_t)(lockstep_wire_put_bytes(reply, 1, call->client, strlen(call->client)) - reply));
        return 0;
    }
    if (call->method == GET) return counter_get(total, note, call);
    if (call->method == FOLLOW) counter_follow(total, note, call);
    if (call->method == TALK || call->method == COUNT) counter_talk(note, call);
    if (call->method == NODE)
        call->write(call, reply, (size_t)(lockstep_wire_put_bytes(reply, 1, name.at, name.count) - reply));
    return 0;
}

static int counter_open(const struct lockstep_host *host, void **ret_machine)
{
    (void)host;
    *ret_machine = calloc(1, sizeof(uint64_t));
    return *ret_machine != NULL ? 0 : LOCKSTEP_ENOMEM;
}

static struct lockstep_hash counter_hash(void *machine)
{
    return (struct lockstep_hash){*(uint64_t *)machine, 1};
}

static int counter_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)snapshot;
    return writer->write(writer, machine, sizeof(uint64_t));
}

static int counter_restore(void *machine, struct lockstep_reader *reader)
{
    size_t count = 1;
    int rc = 0;
    for (size_t done = 0; rc == 0 && count > 0 && done < sizeof(uint64_t); done += count)
        rc = reader->read(reader, (uint8_t *)machine + done, sizeof(uint64_t) - done, &count);
    return rc;
}

static const struct lockstep_method methods[] = {
    [ADD] = {.path = "/test.v1.Counter/Add", .kind = LOCKSTEP_METHOD_COMMAND, .http_paths = "/add /v2/add"},
    [ADD_EACH] = {.path = "/test.v1.Counter/AddEach", .kind = LOCKSTEP_METHOD_COMMAND},
    [GET] = {.path = "/test.v1.Counter/Get", .kind = LOCKSTEP_METHOD_QUERY, .http_paths = "/total"},
    [FOLLOW] = {.path = "/test.v1.Counter/Follow", .kind = LOCKSTEP_METHOD_QUERY},
    [TALK] = {.path = "/test.v1.Counter/Talk", .kind = LOCKSTEP_METHOD_QUERY},
    [NODE] = {.path = "/test.v1.Counter/Node", .kind = LOCKSTEP_METHOD_NODE_QUERY},
    [ADD_ALL] = {.path = "/test.v1.Counter/AddAll", .kind = LOCKSTEP_METHOD_COMMAND},
    [ADD_ONCE] = {.path = "/test.v1.Counter/AddOnce", .kind = LOCKSTEP_METHOD_COMMAND},
    [COUNT] = {.path = "/test.v1.Counter/Count", .kind = LOCKSTEP_METHOD_QUERY},
};
static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, service_machine_descriptors);

const struct lockstep_machine lockstep_machine = {.size = sizeof(struct lockstep_machine),
                                                  .abi = LOCKSTEP_MACHINE_ABI,
                                                  .name = "service",
                                                  .version = VERSION,
                                                  .open = counter_open,
                                                  .close = free,
                                                  .apply = counter_apply,
                                                  .hash = counter_hash,
                                                  .snapshot_write = counter_write,
                                                  .restore = counter_restore,
                                                  .service = &service,
                                                  .serve = counter_serve};
