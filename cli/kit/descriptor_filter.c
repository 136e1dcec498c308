/* SPDX-License-Identifier: Apache-2.0 */
/* descriptor_filter.c - see descriptor_filter.h. Thread: main. The filter is a process of its own, so any error
 * exits. */
#include "cli/kit/descriptor_filter.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/buffer.h"
#include "proto/descriptors.h"

enum { SET_BYTES_MAX = 256 << 20 };

/* More field numbers of descriptor.proto. */
enum {
    DESCRIPTOR_FILE_EXTENSION = 7,
    DESCRIPTOR_FILE_OPTIONS = 8,
    DESCRIPTOR_OPTIONS_GO_PACKAGE = 11,
    DESCRIPTOR_MESSAGE_EXTENSION = 6,
    DESCRIPTOR_FIELD_PROTO3_OPTIONAL = 17,
};

/* Identifiers that are taken in C or in the generated structs, but that protobuf-c does not escape. */
static const char *const reserved_names[] = {"base", "errno", "linux", "restrict", "typeof", "unix"};

static _Noreturn void descriptor_filter_fail(const char *why)
{
    fprintf(stderr, "lockstep: cannot process the descriptor set: %s\n", why);
    _Exit(EXIT_FAILURE);
}

/* --- rewriting a protobuf message --- */

/* Return true to keep the field unchanged. Otherwise, append a replacement to `out`, or nothing to drop the field. */
typedef bool rewrite_rule(struct buffer *out, const struct lockstep_wire_field *field);

static void rewrite_append(struct buffer *out, const void *bytes, size_t count)
{
    if (count > 0 && !buffer_append(out, bytes, count)) descriptor_filter_fail("the set is too large");
}

static void rewrite_append_head(struct buffer *out, uint32_t number, size_t count)
{
    uint8_t head[2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    uint8_t *end = lockstep_wire_put_head(head, number, count);
    rewrite_append(out, head, (size_t)(end - head));
}

static void rewrite_fields(struct buffer *out, struct lockstep_wire wire, rewrite_rule *rule)
{
    while (wire.at != wire.end) {
        const uint8_t *start = wire.at;
        struct lockstep_wire_field field;
        if (lockstep_wire_next(&wire, &field) != 1) descriptor_filter_fail("a field is malformed");

        if (rule(out, &field)) rewrite_append(out, start, (size_t)(wire.at - start));
    }
}

/* A nested message is preceded by its length, which is known only after rewriting. So it needs a separate buffer. */
static void rewrite_nested(struct buffer *out, const struct lockstep_wire_field *field, rewrite_rule *rule)
{
    struct buffer nested;
    buffer_open(&nested, SET_BYTES_MAX);
    rewrite_fields(&nested, lockstep_wire_of(field->bytes, field->count), rule);

    rewrite_append_head(out, field->number, buffer_count(&nested));
    rewrite_append(out, buffer_bytes(&nested), buffer_count(&nested));
    buffer_close(&nested);
}

/* --- the rules for protobuf-c; reflection and JSON use the original set, and the wire format is the same --- */

static bool simplify_is_reserved(struct slice name)
{
    for (size_t i = 0; i < sizeof reserved_names / sizeof reserved_names[0]; i++)
        if (slice_is(name, reserved_names[i])) return true;
    return false;
}

static bool simplify_field(struct buffer *out, const struct lockstep_wire_field *field)
{
    if (field->number == DESCRIPTOR_NAME && simplify_is_reserved(slice_of_bytes(field->bytes, field->count))) {
        rewrite_append_head(out, DESCRIPTOR_NAME, field->count + 1);
        rewrite_append(out, field->bytes, field->count);
        rewrite_append(out, "_", 1);
        return false;
    }

    /* A protobuf string may contain zero bytes, which would truncate a C string. */
    if (field->number == DESCRIPTOR_FIELD_TYPE && field->value == DESCRIPTOR_TYPE_STRING) {
        uint8_t type[2 * LOCKSTEP_WIRE_VARINT_BYTES_MAX];
        uint8_t *end = lockstep_wire_put_uint(type, DESCRIPTOR_FIELD_TYPE, DESCRIPTOR_TYPE_BYTES);
        rewrite_append(out, type, (size_t)(end - type));
        return false;
    }

    /* protobuf-c rejects proto3's `optional`. Without this flag, the field is a oneof with one member. */
    return field->number != DESCRIPTOR_FIELD_PROTO3_OPTIONAL;
}

static bool simplify_message(struct buffer *out, const struct lockstep_wire_field *field)
{
    switch (field->number) {
    case DESCRIPTOR_MESSAGE_FIELD: rewrite_nested(out, field, simplify_field); return false;
    case DESCRIPTOR_MESSAGE_NESTED: rewrite_nested(out, field, simplify_message); return false;
    case DESCRIPTOR_MESSAGE_EXTENSION: return false;
    case DESCRIPTOR_MESSAGE_OPTIONS:
        /* String keys become bytes, which a map does not allow. So a map becomes a plain list of entries. */
        return descriptor_value(slice_of_bytes(field->bytes, field->count), DESCRIPTOR_OPTIONS_MAP_ENTRY) == 0;
    default: return true;
    }
}

static bool simplify_file(struct buffer *out, const struct lockstep_wire_field *field)
{
    if (field->number == DESCRIPTOR_FILE_MESSAGE) {
        rewrite_nested(out, field, simplify_message);
        return false;
    }

    /* State machines need no code for services and extensions, and the code for an `rpc Return` would not compile. */
    return field->number != DESCRIPTOR_FILE_SERVICE && field->number != DESCRIPTOR_FILE_EXTENSION;
}

static bool simplify_set(struct buffer *out, const struct lockstep_wire_field *field)
{
    if (field->number != DESCRIPTOR_SET_FILE) return true;

    rewrite_nested(out, field, simplify_file);
    return false;
}

/* --- the filters --- */

/* Print each value of a text field on a line. */
static void descriptor_filter_list(struct buffer *out, struct slice descriptor, uint32_t number)
{
    struct lockstep_wire fields = lockstep_wire_of(descriptor.data, descriptor.size);

    for (struct slice text; descriptor_next(&fields, number, &text);) {
        rewrite_append(out, text.data, text.size);
        rewrite_append(out, "\n", 1);
    }
}

static void descriptor_filter_list_files(struct buffer *out, struct lockstep_wire set, uint32_t number)
{
    for (struct slice file; descriptor_next(&set, DESCRIPTOR_SET_FILE, &file);)
        descriptor_filter_list(out, file, number);
}

static void descriptor_filter_http_rules(struct buffer *out, struct slice file)
{
    struct lockstep_wire services = lockstep_wire_of(file.data, file.size);
    struct slice service, method, rule;

    while (descriptor_next(&services, DESCRIPTOR_FILE_SERVICE, &service)) {
        struct lockstep_wire methods = lockstep_wire_of(service.data, service.size);
        while (descriptor_next(&methods, DESCRIPTOR_SERVICE_METHOD, &method)) {
            rule = descriptor_field(descriptor_field(method, DESCRIPTOR_METHOD_OPTIONS), DESCRIPTOR_OPTIONS_HTTP_RULE);
            if (rule.size > 0) descriptor_filter_list(out, method, DESCRIPTOR_NAME);
        }
    }
}

static void descriptor_filter_go_package(struct buffer *out, struct slice file)
{
    const struct slice options = descriptor_field(file, DESCRIPTOR_FILE_OPTIONS);
    const struct slice package = descriptor_field(options, DESCRIPTOR_OPTIONS_GO_PACKAGE);

    if (package.size > 0) rewrite_append(out, package.data, package.size);
    rewrite_append(out, ":", 1);
    descriptor_filter_list(out, file, DESCRIPTOR_NAME);
}

static void descriptor_filter_run(struct buffer *out, const char *filter, struct lockstep_wire set)
{
    struct slice file;

    if (strcmp(filter, "files") == 0) {
        descriptor_filter_list_files(out, set, DESCRIPTOR_NAME);
    } else if (strcmp(filter, "packages") == 0) {
        descriptor_filter_list_files(out, set, DESCRIPTOR_FILE_PACKAGE);
    } else if (strcmp(filter, "imports") == 0) {
        descriptor_filter_list_files(out, set, DESCRIPTOR_FILE_IMPORT);
    } else if (strcmp(filter, "http-rules") == 0) {
        while (descriptor_next(&set, DESCRIPTOR_SET_FILE, &file)) descriptor_filter_http_rules(out, file);
    } else if (strcmp(filter, "go-packages") == 0) {
        while (descriptor_next(&set, DESCRIPTOR_SET_FILE, &file)) descriptor_filter_go_package(out, file);
    } else if (strcmp(filter, "protobuf-c") == 0) {
        rewrite_fields(out, set, simplify_set);
    } else {
        descriptor_filter_fail("unknown filter");
    }
}

void descriptor_filter_main(int argc, char **argv)
{
    if (argc != 3 || strcmp(argv[1], "--descriptor-filter") != 0) return;

    struct buffer set, out;
    buffer_open(&set, SET_BYTES_MAX);
    buffer_open(&out, SET_BYTES_MAX);

    while (!feof(stdin)) {
        char chunk[BUFSIZ];
        size_t count = fread(chunk, 1, sizeof chunk, stdin);
        if (ferror(stdin)) descriptor_filter_fail("reading standard input failed");
        rewrite_append(&set, chunk, count);
    }

    descriptor_filter_run(&out, argv[2], lockstep_wire_of(buffer_bytes(&set), buffer_count(&set)));

    struct slice result = slice_of_buffer(&out);
    if (fwrite(result.data, 1, result.size, stdout) != result.size || fflush(stdout) != 0)
        descriptor_filter_fail("writing standard output failed");

    buffer_close(&out);
    buffer_close(&set);
    exit(EXIT_SUCCESS);
}
