/* SPDX-License-Identifier: Apache-2.0 */
/* reflection.c - grpc.reflection v1 and v1alpha, which use the same messages: lists the services of lockstep and of
 * the state machine, and serves their descriptors. Each streamed request gets one response. Thread: loop.
 *
 *   request  {host = 1, file_by_filename = 3, file_containing_symbol = 4, file_containing_extension = 5,
 *             all_extension_numbers_of_type = 6, list_services = 7}
 *   response {valid_host = 1, original_request = 2, file_descriptor_response = 4, all_extension_numbers_response = 5,
 *             list_services_response = 6, error_response = 7}
 * Extensions are not searched.
 * A state machine's file shadows lockstep's file of the same name. */
#include <stdio.h>
#include <string.h>

#include "proto/descriptors.h"
#include "server/api/grpc/handlers.h"

extern const uint8_t proto_descriptors[];
extern const size_t proto_descriptors_bytes;

enum { ASK_FILE = 3, ASK_SYMBOL = 4, ASK_EXTENSION = 5, ASK_EXTENSION_NUMBERS = 6, ASK_SERVICES = 7 };
enum { TELL_HOST = 1, TELL_REQUEST = 2, TELL_FILE = 4, TELL_EXTENSION_NUMBERS = 5, TELL_SERVICES = 6, TELL_ERROR = 7 };

/* A response follows at most this many imports. The client requests the remaining files by name. */
enum { REFLECTION_IMPORTS_MAX = 512 };

struct reflection {
    struct slice own, machine;         /* the sets of descriptors */
    const struct service_table *table; /* NULL: the state machine has no services */
    struct slice request, what;
    uint32_t ask;
    size_t file_count; /* of the answer */
    struct slice files[1 + REFLECTION_IMPORTS_MAX];
};

/* --- searching --- */

/* Clients cache files by name, so a state machine's file shadows lockstep's file of the same name. */
static bool reflection_is_hidden(const struct reflection *r, struct slice own_file)
{
    struct slice hiding;
    return descriptors_find_file(r->machine, descriptor_field(own_file, DESCRIPTOR_NAME), &hiding);
}

static bool reflection_find_file(const struct reflection *r, struct slice name, struct slice *ret)
{
    return descriptors_find_file(r->machine, name, ret) || descriptors_find_file(r->own, name, ret);
}

/* Find the .proto file that defines a fully qualified symbol. Returns false if no visible file does. */
static bool reflection_find_symbol(const struct reflection *r, struct slice symbol, struct slice *ret)
{
    struct descriptor found = descriptors_find_symbol(r->own, symbol);
    struct descriptor embedded = descriptors_find_symbol(r->machine, symbol);

    /* A plugin may embed an older copy of one of our files, with a symbol that has since moved to another file.
     * Prefer that copy: our newer file would import it, and so define the symbol twice. */
    struct slice original;
    bool is_in_copy = embedded.kind != DESCRIBES_NOTHING &&
                      descriptors_find_file(r->own, descriptor_field(embedded.file, DESCRIPTOR_NAME), &original);

    if (is_in_copy || found.kind == DESCRIBES_NOTHING || reflection_is_hidden(r, found.file)) found = embedded;
    *ret = found.file;
    return found.kind != DESCRIBES_NOTHING;
}

/* Add the transitive imports of the response's files. The list of files doubles as the work queue. */
static void reflection_add_imports(struct reflection *r)
{
    size_t imports = 0;
    for (size_t i = 0; i < r->file_count; i++) {
        struct lockstep_wire wire = lockstep_wire_of(r->files[i].data, r->files[i].size);
        for (struct slice name;
             imports < REFLECTION_IMPORTS_MAX && descriptor_next(&wire, DESCRIPTOR_FILE_IMPORT, &name); imports++) {
            struct slice *file = &r->files[r->file_count], *first = r->files;
            if (!reflection_find_file(r, name, file)) continue;

            /* The candidate is just past the end of the list, and acts as the sentinel of the search for a
             * duplicate. */
            while (first->data != file->data) first++;
            if (first == file) r->file_count++;
        }
    }
}

/* --- writing --- */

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

static void reflection_write_span(struct writer *w, uint32_t number, struct slice span)
{
    reflection_write_head(w, number, span.size);
    reflection_write_bytes(w, span.data, span.size);
}

/* Write a nested message in which each span is a field 1. */
static void write_nested(struct writer *w, uint32_t number, const struct slice *spans, size_t count)
{
    size_t bytes = 0;
    for (size_t i = 0; i < count; i++) bytes += lockstep_wire_head_bytes(spans[i].size) + spans[i].size;

    reflection_write_head(w, number, bytes);
    for (size_t i = 0; i < count; i++) reflection_write_span(w, 1, spans[i]);
}

/* Write the list of services: first lockstep's own, and then the state machine's. */
static void write_services(struct writer *w, const struct reflection *r)
{
    struct lockstep_wire set = lockstep_wire_of(r->own.data, r->own.size);
    for (struct slice file, service, found; descriptor_next(&set, DESCRIPTOR_SET_FILE, &file);) {
        struct lockstep_wire wire = lockstep_wire_of(file.data, file.size);
        while (descriptor_next(&wire, DESCRIPTOR_FILE_SERVICE, &service)) {
            char text[LOCKSTEP_METHOD_PATH_BYTES_MAX];
            struct slice package = descriptor_field(file, DESCRIPTOR_FILE_PACKAGE);
            struct slice name = descriptor_field(service, DESCRIPTOR_NAME);
            snprintf(text, sizeof text, "%.*s.%.*s", SLICE_WHOLE(package), SLICE_WHOLE(name));
            name = slice_of(text);

            /* List a service from a shadowed file only if the client can still resolve the name. */
            if (!reflection_is_hidden(r, file) || reflection_find_symbol(r, name, &found)) write_nested(w, 1, &name, 1);
        }
    }

    /* List each of the state machine's services once, at its first method. */
    for (size_t i = 0; r->table != NULL && i < r->table->method_count; i++) {
        const struct lockstep_bytes name = service_name_of(&r->table->methods[i]);
        if (service_table_find_service(r->table, name) == &r->table->methods[i])
            write_nested(w, 1, &(struct slice){name.at, name.count}, 1);
    }
}

static void write_error(struct writer *w, enum grpc_status status, const char *text)
{
    struct slice message = slice_of(text);
    uint8_t code[LOCKSTEP_WIRE_VARINT_BYTES_MAX + 1];
    size_t code_bytes = (size_t)(lockstep_wire_put_uint(code, 1, status) - code);

    reflection_write_head(w, TELL_ERROR, code_bytes + lockstep_wire_head_bytes(message.size) + message.size);
    reflection_write_bytes(w, code, code_bytes);
    reflection_write_span(w, 2, message);
}

static void write_answer(struct writer *w, const struct reflection *r)
{
    struct writer services = {0};
    switch (r->ask) {
    case ASK_FILE:
    case ASK_SYMBOL:
        if (r->file_count > 0)
            write_nested(w, TELL_FILE, r->files, r->file_count);
        else
            write_error(w, GRPC_NOT_FOUND, "no such file or symbol");
        return;
    case ASK_EXTENSION_NUMBERS:
        if (r->file_count > 0)
            write_nested(w, TELL_EXTENSION_NUMBERS, &r->what, 1);
        else
            write_error(w, GRPC_NOT_FOUND, "no such type");
        return;
    case ASK_SERVICES:
        /* A nested message is preceded by its length, so measure the list before writing. */
        write_services(&services, r);
        reflection_write_head(w, TELL_SERVICES, services.bytes);
        write_services(w, r);
        return;
    case ASK_EXTENSION: write_error(w, GRPC_NOT_FOUND, "extensions are not served"); return;
    default: write_error(w, GRPC_INVALID_ARGUMENT, "unknown kind of reflection request"); return;
    }
}

static void write_response(struct writer *w, const struct reflection *r)
{
    struct slice host = descriptor_field(r->request, 1);
    if (host.size > 0) reflection_write_span(w, TELL_HOST, host);
    reflection_write_span(w, TELL_REQUEST, r->request);
    write_answer(w, r);
}

/* --- the call --- */

static void reflection_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct reflection r = {.own = slice_of_bytes(proto_descriptors, proto_descriptors_bytes),
                           .machine = slice_of_bytes(proto_descriptors, 0),
                           .table = node_service(call->connection->api->node),
                           .request = slice_of_bytes(bytes, n)};
    if (r.table != NULL) r.machine = (struct slice){r.table->descriptors.at, r.table->descriptors.count};

    /* The request is a oneof, so the last field wins. */
    struct lockstep_wire wire = lockstep_wire_of(bytes, n);
    struct lockstep_wire_field field;
    struct writer w = {0};
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        if (field.type != LOCKSTEP_WIRE_BYTES || field.number < ASK_FILE || field.number > ASK_SERVICES) continue;
        r.ask = field.number;
        r.what = slice_of_bytes(field.bytes, field.count);
    }
    if (rc != 0) {
        call_fail(call, LOCKSTEP_EINVAL, "the request");
        return;
    }

    if (r.ask == ASK_FILE) r.file_count = reflection_find_file(&r, r.what, r.files);
    if (r.ask == ASK_SYMBOL || r.ask == ASK_EXTENSION_NUMBERS)
        r.file_count = reflection_find_symbol(&r, r.what, r.files);
    reflection_add_imports(&r);

    /* The first pass only measures the response. */
    write_response(&w, &r);
    size_t size = w.bytes;
    w = (struct writer){.to = call_claim(call, size)};
    if (w.to == NULL) return;
    write_response(&w, &r);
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
