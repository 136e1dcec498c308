/* SPDX-License-Identifier: Apache-2.0 */
/* service_reflection.c - grpc.reflection v1 and v1alpha, which use the same messages: lists the services and their
 * descriptors. A stream in which every message gets an answer. Thread: loop. The descriptor set is made by protoc at
 * build time and linked into the program. So the set is trusted, and searched without decoding it first.
 *
 *   FileDescriptorSet {file = 1}
 *   FileDescriptorProto {name = 1, package = 2, message_type = 4, enum_type = 5, service = 6}
 *   DescriptorProto {name = 1, nested_type = 3, enum_type = 4}; the others {name = 1}, a service {method = 2}
 *   request  {host = 1, file_by_filename = 3, file_containing_symbol = 4, file_containing_extension = 5,
 *             all_extension_numbers_of_type = 6, list_services = 7}
 *   response {valid_host = 1, original_request = 2, file_descriptor_response = 4, all_extension_numbers_response = 5,
 *             list_services_response = 6, error_response = 7}
 * No file of this project imports another file, so the answer for a file is that file alone. There are no
 * extensions. */
#include <string.h>

#include "server/api/internal.h"

extern const uint8_t proto_descriptors[];
extern const size_t proto_descriptors_bytes;

enum { SET_FILE = 1, FILE_NAME = 1, FILE_PACKAGE = 2, FILE_MESSAGE = 4, FILE_ENUM = 5, FILE_SERVICE = 6 };
enum { MESSAGE_NESTED = 3, MESSAGE_ENUM = 4, SERVICE_METHOD = 2 };
enum { ASK_FILE = 3, ASK_SYMBOL = 4, ASK_EXTENSION = 5, ASK_EXTENSION_NUMBERS = 6, ASK_SERVICES = 7 };
enum { TELL_HOST = 1, TELL_REQUEST = 2, TELL_FILE = 4, TELL_EXTENSION_NUMBERS = 5, TELL_SERVICES = 6, TELL_ERROR = 7 };

struct span {
    const uint8_t *at;
    size_t bytes;
};

static struct span span_of(const struct lockstep_wire_field *field)
{
    return (struct span){field->bytes, field->count};
}

static bool same(struct span a, struct span b)
{
    return a.bytes == b.bytes && (a.bytes == 0 || memcmp(a.at, b.at, a.bytes) == 0);
}

/* The next bytes field with this number. */
static bool reflection_next_span(struct lockstep_wire *wire, uint32_t number, struct span *ret)
{
    struct lockstep_wire_field field;
    while (lockstep_wire_next(wire, &field) == 1) {
        if (field.number != number || field.type != LOCKSTEP_WIRE_BYTES) continue;
        *ret = span_of(&field);
        return true;
    }
    return false;
}

static struct span first_span(struct span message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.at, message.bytes);
    struct span found = {(const uint8_t *)"", 0};
    reflection_next_span(&wire, number, &found);
    return found;
}

static struct lockstep_wire all_files(void)
{
    return lockstep_wire_of(proto_descriptors, proto_descriptors_bytes);
}

/* If `symbol` begins with the whole word `name`, remove the word and the dot after it from `symbol`. ret  whether
 * the word was there */
static bool reflection_take_name(struct span *symbol, struct span name)
{
    if (symbol->bytes < name.bytes || memcmp(symbol->at, name.at, name.bytes) != 0) return false;
    if (symbol->bytes > name.bytes && symbol->at[name.bytes] != '.') return false;
    size_t skip = symbol->bytes > name.bytes ? name.bytes + 1 : name.bytes;
    symbol->at += skip;
    symbol->bytes -= skip;
    return true;
}

/* Find the element of `message` in its fields `number` whose name `symbol` begins with, and remove that name from
 * `symbol`.
 * ret  false: there is none */
static bool descend(struct span message, uint32_t number, struct span *symbol, struct span *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(message.at, message.bytes);
    while (reflection_next_span(&wire, number, ret))
        if (reflection_take_name(symbol, first_span(*ret, 1))) return true;
    return false;
}

static bool file_has(struct span file, struct span symbol)
{
    struct span found;
    if (!reflection_take_name(&symbol, first_span(file, FILE_PACKAGE))) return false;
    if (descend(file, FILE_SERVICE, &symbol, &found))
        return symbol.bytes == 0 || (descend(found, SERVICE_METHOD, &symbol, &found) && symbol.bytes == 0);
    if (descend(file, FILE_ENUM, &symbol, &found)) return symbol.bytes == 0;
    if (!descend(file, FILE_MESSAGE, &symbol, &found)) return false;
    while (symbol.bytes > 0 && descend(found, MESSAGE_NESTED, &symbol, &found)) {
    }
    return symbol.bytes == 0 || (descend(found, MESSAGE_ENUM, &symbol, &found) && symbol.bytes == 0);
}

static bool find_file(uint32_t ask, struct span what, struct span *ret)
{
    struct lockstep_wire set = all_files();
    while (reflection_next_span(&set, SET_FILE, ret))
        if (ask == ASK_FILE ? same(first_span(*ret, FILE_NAME), what) : file_has(*ret, what)) return true;
    return false;
}

/* Each answer is made twice: first to measure its size, then to write it. */
struct writer {
    uint8_t *to; /* NULL: only measure */
    size_t bytes;
};

static void reflection_write_bytes(struct writer *w, const void *bytes, size_t n)
{
    if (w->to != NULL && n > 0) memcpy(w->to + w->bytes, bytes, n);
    w->bytes += n;
}

static void reflection_write_head(struct writer *w, uint32_t number, size_t n)
{
    if (w->to != NULL) lockstep_wire_put_head(w->to + w->bytes, number, n);
    w->bytes += lockstep_wire_head_bytes(n);
}

static void reflection_write_span(struct writer *w, uint32_t number, struct span span)
{
    reflection_write_head(w, number, span.bytes);
    reflection_write_bytes(w, span.at, span.bytes);
}

/* Write a nested message with a single field 1. */
static void write_nested(struct writer *w, uint32_t number, struct span span)
{
    reflection_write_head(w, number, lockstep_wire_head_bytes(span.bytes) + span.bytes);
    reflection_write_span(w, 1, span);
}

static void write_services(struct writer *w)
{
    struct lockstep_wire set = all_files();
    struct span file, service;
    while (reflection_next_span(&set, SET_FILE, &file)) {
        struct span package = first_span(file, FILE_PACKAGE);
        struct lockstep_wire wire = lockstep_wire_of(file.at, file.bytes);
        while (reflection_next_span(&wire, FILE_SERVICE, &service)) {
            struct span name = first_span(service, 1);
            size_t full = package.bytes + 1 + name.bytes;
            reflection_write_head(w, 1, lockstep_wire_head_bytes(full) + full);
            reflection_write_head(w, 1, full);
            reflection_write_bytes(w, package.at, package.bytes);
            reflection_write_bytes(w, ".", 1);
            reflection_write_bytes(w, name.at, name.bytes);
        }
    }
}

static void write_error(struct writer *w, enum grpc_status status, const char *text)
{
    struct span message = {(const uint8_t *)text, strlen(text)};
    uint8_t code[LOCKSTEP_WIRE_VARINT_BYTES_MAX + 1];
    size_t code_bytes = (size_t)(lockstep_wire_put_uint(code, 1, status) - code);
    reflection_write_head(w, TELL_ERROR, code_bytes + lockstep_wire_head_bytes(message.bytes) + message.bytes);
    reflection_write_bytes(w, code, code_bytes);
    reflection_write_span(w, 2, message);
}

static void write_answer(struct writer *w, uint32_t ask, struct span what)
{
    struct span file;
    struct writer services = {0};
    switch (ask) {
    case ASK_FILE:
    case ASK_SYMBOL:
        if (find_file(ask, what, &file))
            write_nested(w, TELL_FILE, file);
        else
            write_error(w, GRPC_NOT_FOUND, "no such file or symbol");
        return;
    case ASK_EXTENSION_NUMBERS:
        if (find_file(ASK_SYMBOL, what, &file))
            write_nested(w, TELL_EXTENSION_NUMBERS, what);
        else
            write_error(w, GRPC_NOT_FOUND, "no such type");
        return;
    case ASK_SERVICES:
        write_services(&services);
        reflection_write_head(w, TELL_SERVICES, services.bytes);
        write_services(w);
        return;
    case ASK_EXTENSION: write_error(w, GRPC_NOT_FOUND, "there are no extensions"); return;
    default: write_error(w, GRPC_INVALID_ARGUMENT, "the request asks for nothing that is known here"); return;
    }
}

static void write_response(struct writer *w, struct span request, uint32_t ask, struct span what)
{
    struct span host = first_span(request, 1);
    if (host.bytes > 0) reflection_write_span(w, TELL_HOST, host);
    reflection_write_span(w, TELL_REQUEST, request);
    write_answer(w, ask, what);
}

static void reflection_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct span request = {bytes, n}, what = {(const uint8_t *)"", 0};
    struct lockstep_wire wire = lockstep_wire_of(bytes, n);
    struct lockstep_wire_field field;
    struct writer w = {0};
    uint32_t ask = 0;
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        if (field.type != LOCKSTEP_WIRE_BYTES || field.number < ASK_FILE || field.number > ASK_SERVICES) continue;
        ask = field.number;
        what = span_of(&field);
    }
    if (rc != 0) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }
    if (ask == ASK_EXTENSION) what = first_span(what, 1);
    write_response(&w, request, ask, what);
    size_t size = w.bytes;
    w = (struct writer){.to = call_claim(call, size)};
    if (w.to == NULL) return;
    write_response(&w, request, ask, what);
    lk_assert(w.bytes == size);
    grpc_call_commit(call->grpc, size);
    grpc_call_consumed(call->grpc, n);
    connection_touch(call->connection);
}

static void reflection_half_close(struct call *call)
{
    call_finish(call, GRPC_OK, "");
}

const struct method method_reflection = {.message = reflection_message, .half_close = reflection_half_close};
