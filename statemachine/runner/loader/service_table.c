/* SPDX-License-Identifier: Apache-2.0 */
/* service_table.c - validates the gRPC service that a plugin declares, and looks its methods up by path.
 *
 * The node has to route calls, but never loads the plugin. So the runner encodes the declaration without pointers,
 * and the node builds a struct service_table from those bytes. While doing so, it checks each method against the
 * "descriptors", the compiled form of the plugin's .proto files. An "unserved" row lists path prefixes that the
 * plugin deliberately does not implement, with advice for their callers.
 *
 * The encoding is a struct encoded_table, a struct encoded_method for each method, the rows of struct
 * service_unserved, and the descriptors. */
#include "statemachine/runner/loader/service_table.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"
#include "proto/descriptors.h"

struct encoded_table {
    uint16_t method_count, unserved_count;
    uint32_t descriptors_bytes;
};

struct encoded_method {
    uint32_t kind;
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX], http_paths[SERVICE_HTTP_PATHS_BYTES_MAX]; /* filled with zeros */
};

static size_t service_encoded_bytes(struct encoded_table head)
{
    return sizeof head + (size_t)head.method_count * sizeof(struct encoded_method) +
           head.unserved_count * sizeof(struct service_unserved) + head.descriptors_bytes;
}

static_assert(sizeof(struct encoded_table) + LOCKSTEP_METHODS_MAX * sizeof(struct encoded_method) +
                      LOCKSTEP_UNSERVED_MAX * sizeof(struct service_unserved) + LOCKSTEP_DESCRIPTORS_BYTES_MAX <=
                  SERVICE_TABLE_BYTES_MAX,
              "the largest table fits");

#define SERVICE_FAIL(...) text_fail(LOCKSTEP_EINVAL, why, why_capacity, __VA_ARGS__)

/* --- encoding --- */

/* Copy a text without its final zero. NULL counts as "". false = the text is too long. */
static bool service_put_text(char *to, size_t capacity, const char *text)
{
    size_t count = text != NULL ? strnlen(text, capacity + 1) : 0;
    if (count > 0 && count <= capacity) memcpy(to, text, count);
    return count <= capacity;
}

static int service_check_sizes(const struct lockstep_service *service, char *why, size_t why_capacity)
{
    if (service->size < sizeof *service)
        return SERVICE_FAIL(
            "its service has a wrong size; build it again with this lockstep, and use LOCKSTEP_SERVICE");
    if (service->methods == NULL || service->method_count < 1 || service->method_count > LOCKSTEP_METHODS_MAX)
        return SERVICE_FAIL("its service must have 1 to %d methods", LOCKSTEP_METHODS_MAX);
    if (service->descriptors.at == NULL || service->descriptors.count > LOCKSTEP_DESCRIPTORS_BYTES_MAX)
        return SERVICE_FAIL("its service must have descriptors of at most 1 MiB; leave out --include_source_info");
    return 0;
}

/* Write the rows of `unserved`, and count them. */
static int service_encode_unserved(const struct lockstep_service *service, uint8_t *to, uint16_t *count, char *why,
                                   size_t why_capacity)
{
    for (const struct lockstep_unserved *from = service->unserved; from != NULL && from->prefixes != NULL; from++) {
        struct service_unserved row = {"", ""};
        if (*count == LOCKSTEP_UNSERVED_MAX ||
            !service_put_text(row.prefixes, sizeof row.prefixes - 1, from->prefixes) ||
            !service_put_text(row.advice, sizeof row.advice - 1, from->advice))
            return SERVICE_FAIL("its service may have %d rows in `unserved`, with texts of at most %zu bytes",
                                LOCKSTEP_UNSERVED_MAX, sizeof row.advice - 1);

        memcpy(to + *count * sizeof row, &row, sizeof row);
        (*count)++;
    }
    return 0;
}

size_t service_table_encode(const struct lockstep_service *service, uint8_t *to, char *why, size_t why_capacity)
{
    if (service_check_sizes(service, why, why_capacity) != 0) return 0;

    struct encoded_table head = {(uint16_t)service->method_count, 0, (uint32_t)service->descriptors.count};
    uint8_t *const unserved = to + sizeof head + head.method_count * sizeof(struct encoded_method);
    if (service_encode_unserved(service, unserved, &head.unserved_count, why, why_capacity) != 0) return 0;

    memcpy(to, &head, sizeof head);
    to += sizeof head;
    for (uint32_t i = 0; i < head.method_count; i++, to += sizeof(struct encoded_method)) {
        const struct lockstep_method *method = &service->methods[i];
        struct encoded_method row = {.kind = method->kind};
        if (!service_put_text(row.path, sizeof row.path, method->path) ||
            !service_put_text(row.http_paths, sizeof row.http_paths, method->http_paths)) {
            (void)SERVICE_FAIL("its method %.64s may have a path of %zu bytes, and http_paths of %zu",
                               method->path != NULL ? method->path : "NULL", sizeof row.path, sizeof row.http_paths);
            return 0;
        }
        memcpy(to, &row, sizeof row);
    }

    memcpy(to + head.unserved_count * sizeof(struct service_unserved), service->descriptors.at, head.descriptors_bytes);
    return service_encoded_bytes(head);
}

/* --- paths --- */

/* Take the next word of a list with spaces. false = there is none. */
static bool service_next_path(const char **list, struct lockstep_bytes *ret)
{
    *list += strspn(*list, " ");
    *ret = (struct lockstep_bytes){*list, strcspn(*list, " ")};
    *list += ret->count;
    return ret->count > 0;
}

static bool service_list_has(const char *list, struct lockstep_bytes path)
{
    for (struct lockstep_bytes word; service_next_path(&list, &word);)
        if (word.count == path.count && memcmp(word.at, path.at, path.count) == 0) return true;
    return false;
}

const struct service_method *service_table_find(const struct service_table *table, struct lockstep_bytes path,
                                                bool is_http)
{
    for (size_t i = 0; table != NULL && i < table->method_count; i++) {
        const struct service_method *method = &table->methods[i];
        if (method->path_bytes == path.count && memcmp(method->path, path.at, path.count) == 0) return method;
        if (is_http && service_list_has(method->http_paths, path)) return method;
    }
    return NULL;
}

const char *service_table_find_advice(const struct service_table *table, struct lockstep_bytes path)
{
    for (size_t i = 0; table != NULL && i < LOCKSTEP_UNSERVED_MAX; i++) {
        const char *list = table->unserved[i].prefixes;
        for (struct lockstep_bytes prefix; service_next_path(&list, &prefix);)
            if (prefix.count <= path.count && memcmp(prefix.at, path.at, prefix.count) == 0)
                return table->unserved[i].advice;
    }
    return NULL;
}

enum service_verb service_rule_verb(const struct service_method *method, struct lockstep_bytes path)
{
    for (enum service_verb verb = VERB_GET; method != NULL && verb <= VERB_PATCH; verb++) {
        const struct slice pattern =
            descriptor_field((struct slice){method->http_rule.at, method->http_rule.count}, verb);
        if (pattern.size > 0 && slice_equals(pattern, slice_of_bytes(path.at, path.count))) return verb;
    }
    return VERB_ANY;
}

struct lockstep_bytes service_name_of(const struct service_method *method)
{
    return (struct lockstep_bytes){method->path + 1, strcspn(method->path + 1, "/")};
}

const struct service_method *service_table_find_service(const struct service_table *table, struct lockstep_bytes name)
{
    for (size_t i = 0; table != NULL && i < table->method_count; i++) {
        const struct lockstep_bytes found = service_name_of(&table->methods[i]);
        if (found.count == name.count && memcmp(found.at, name.at, name.count) == 0) return &table->methods[i];
    }
    return NULL;
}

bool service_path_is_reserved(struct lockstep_bytes path)
{
    static const char *const prefixes[] = {"/lockstep.v1.", "/grpc.health.", "/grpc.reflection."};
    for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++)
        if (path.count >= strlen(prefixes[i]) && memcmp(path.at, prefixes[i], strlen(prefixes[i])) == 0) return true;
    return service_list_has(SERVICE_RESERVED_HTTP_PATHS, path);
}

/* Check that a path is well-formed, not reserved, and not used by a method that is already in `table`. */
static int service_check_path(const struct service_table *table, const struct service_method *method,
                              struct lockstep_bytes path, char *why, size_t why_capacity)
{
    const char *text = path.at, *mistake = NULL;
    if (text[0] != '/' || strcspn(text, "?#") < path.count)
        mistake = "must begin with / and have no ? or #";
    else if (service_path_is_reserved(path))
        mistake = "belongs to lockstep; choose another";
    else if (service_table_find(table, path, true) != NULL)
        mistake = "is in the table twice; remove one";
    if (mistake == NULL) return 0;

    return SERVICE_FAIL("the path \"%.*s\" of its method %s %s", (int)path.count, text, method->path, mistake);
}

/* --- reading --- */

/* Return the full name of a method's request or response type, without the leading dot. `number` selects the field
 * of the method's descriptor. The result is empty if the descriptor set does not define that message. */
static struct lockstep_bytes service_find_type(struct slice set, struct slice method, uint32_t number)
{
    enum { TYPE_BYTES_MAX = 512 };
    struct slice name = descriptor_field(method, number);
    if (name.size < 2 || name.size > TYPE_BYTES_MAX || name.data[0] != '.') return lockstep_text("");
    name = (struct slice){name.data + 1, name.size - 1};
    bool exists = descriptors_find_symbol(set, name).kind == DESCRIBES_MESSAGE;
    return (struct lockstep_bytes){name.data, exists ? name.size : 0};
}

/* Fill in what the descriptors say about a method. */
static int service_describe(struct slice set, struct service_method *method, char *why, size_t why_capacity)
{
    /* Turn the path "/package.Service/Method" into the symbol "package.Service.Method". */
    char symbol[sizeof method->path];
    strcpy(symbol, method->path + 1);
    char *slash = strchr(symbol, '/');
    if (slash != NULL) *slash = '.';

    struct descriptor found = descriptors_find_symbol(set, slice_of(symbol));
    if (found.kind != DESCRIBES_METHOD || slash != strrchr(symbol, '.') || slash == NULL)
        return SERVICE_FAIL("its method %s is not in the descriptors; write /PACKAGE.SERVICE/METHOD as in the .proto",
                            method->path);

    method->streams_requests = descriptor_value(found.element, DESCRIPTOR_METHOD_STREAMS_REQUESTS) != 0;
    method->streams_responses = descriptor_value(found.element, DESCRIPTOR_METHOD_STREAMS_RESPONSES) != 0;
    const struct slice rule =
        descriptor_field(descriptor_field(found.element, DESCRIPTOR_METHOD_OPTIONS), DESCRIPTOR_OPTIONS_HTTP_RULE);
    method->http_rule = (struct lockstep_bytes){rule.data, rule.size};

    method->request_type = service_find_type(set, found.element, DESCRIPTOR_METHOD_REQUEST);
    method->response_type = service_find_type(set, found.element, DESCRIPTOR_METHOD_RESPONSE);
    if (method->request_type.count == 0 || method->response_type.count == 0)
        return SERVICE_FAIL(
            "the messages of its method %s are not in the descriptors; run protoc with --include_imports",
            method->path);
    return 0;
}

/* Why the method's streams do not suit its kind; NULL = they do. */
static const char *service_kind_mistake(const struct service_method *method)
{
    switch (method->kind) {
    case LOCKSTEP_METHOD_COMMAND:
    case LOCKSTEP_METHOD_OPERATOR_COMMAND:
    case LOCKSTEP_METHOD_PIPELINED_COMMAND:
    case LOCKSTEP_METHOD_QUERY: return NULL;
    case LOCKSTEP_METHOD_NODE_QUERY:
        return method->streams_requests || method->streams_responses ? "is a node query, so it must be unary" : NULL;
    }
    return "has no valid kind; see lockstep/service.h";
}

/* Validate one encoded method and append it to the table. method_count is incremented last, so that the check for
 * duplicate paths does not find the method itself. */
static int service_add(struct service_table *table, const uint8_t *encoded, char *why, size_t why_capacity)
{
    struct service_method *method = &table->methods[table->method_count];
    struct encoded_method row;
    memcpy(&row, encoded, sizeof row);

    /* Reduce the variants of a command to one kind with flags, so that callers test only for
     * LOCKSTEP_METHOD_COMMAND. */
    method->needs_operate = row.kind == LOCKSTEP_METHOD_OPERATOR_COMMAND;
    method->is_pipelined = row.kind == LOCKSTEP_METHOD_PIPELINED_COMMAND;
    method->kind = (enum lockstep_method_kind)row.kind;
    if (method->needs_operate || method->is_pipelined) method->kind = LOCKSTEP_METHOD_COMMAND;

    text_printable(method->path, sizeof method->path, row.path, strnlen(row.path, sizeof row.path));
    text_printable(method->http_paths, sizeof method->http_paths, row.http_paths,
                   strnlen(row.http_paths, sizeof row.http_paths));
    method->path_bytes = strlen(method->path);
    method->path_hash = XXH3_64bits(method->path, method->path_bytes) | 1;

    int rc = service_check_path(table, method, lockstep_text(method->path), why, why_capacity);
    const char *list = method->http_paths;
    for (struct lockstep_bytes path; rc == 0 && service_next_path(&list, &path);)
        rc = service_check_path(table, method, path, why, why_capacity);
    if (rc != 0) return rc;

    const struct slice descriptors = {table->descriptors.at, table->descriptors.count};
    rc = service_describe(descriptors, method, why, why_capacity);
    if (rc != 0) return rc;

    const char *mistake = service_kind_mistake(method);
    if (mistake != NULL) return SERVICE_FAIL("its method %s %s", method->path, mistake);

    method->request_validator =
        validator_of_type(table->validator, (struct slice){method->request_type.at, method->request_type.count});
    table->method_count++;
    return 0;
}

/* A table with a copy of the descriptors, and with space for the methods; NULL = there is no memory. */
static struct service_table *service_table_allocate(struct encoded_table head, const uint8_t *descriptors)
{
    const size_t descriptors_at = sizeof(struct service_table) + head.method_count * sizeof(struct service_method);
    const size_t validator_at = roundup(descriptors_at + head.descriptors_bytes, sizeof(uint64_t));
    char *first = calloc(1, validator_at);
    if (first == NULL) return NULL;

    /* Only the copy is measured, because the runner could change the original meanwhile. */
    struct slice set = {memcpy(first + descriptors_at, descriptors, head.descriptors_bytes), head.descriptors_bytes};
    struct service_table *table = realloc(first, validator_at + validator_bytes(set));
    if (table == NULL) {
        free(first);
        return NULL;
    }

    set.data = (char *)table + descriptors_at;
    table->descriptors = (struct lockstep_bytes){set.data, set.size};
    table->validator = validator_make(set, (char *)table + validator_at);
    return table;
}

static void service_read_unserved(const uint8_t *encoded, struct service_unserved *ret)
{
    struct service_unserved row;
    memcpy(&row, encoded, sizeof row);
    text_printable(ret->prefixes, sizeof ret->prefixes, row.prefixes, strnlen(row.prefixes, sizeof row.prefixes));
    text_printable(ret->advice, sizeof ret->advice, row.advice, strnlen(row.advice, sizeof row.advice));
}

int service_table_read(const uint8_t *bytes, size_t count, struct service_table **ret, char *why, size_t why_capacity)
{
    struct encoded_table head = {0, 0, 0};
    if (count >= sizeof head) memcpy(&head, bytes, sizeof head);
    if (head.method_count == 0 || head.method_count > LOCKSTEP_METHODS_MAX ||
        head.unserved_count > LOCKSTEP_UNSERVED_MAX || head.descriptors_bytes > LOCKSTEP_DESCRIPTORS_BYTES_MAX ||
        service_encoded_bytes(head) != count)
        return SERVICE_FAIL("the table of its service is corrupt; look for wild writes with `lockstep machine test`");

    struct service_table *table = service_table_allocate(head, bytes + count - head.descriptors_bytes);
    if (table == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory while loading its service");
    table->hash = XXH3_64bits(bytes, count);

    const uint8_t *unserved = bytes + sizeof head + head.method_count * sizeof(struct encoded_method);
    for (size_t i = 0; i < head.unserved_count; i++)
        service_read_unserved(unserved + i * sizeof *table->unserved, &table->unserved[i]);

    int rc = 0;
    for (size_t i = 0; rc == 0 && i < head.method_count; i++)
        rc = service_add(table, bytes + sizeof head + i * sizeof(struct encoded_method), why, why_capacity);
    if (rc != 0) {
        free(table);
        return rc;
    }

    *ret = table;
    return 0;
}

int service_table_make(const struct lockstep_service *service, struct service_table **ret, char *why,
                       size_t why_capacity)
{
    uint8_t *bytes = malloc(SERVICE_TABLE_BYTES_MAX);
    if (bytes == NULL) return text_fail(LOCKSTEP_ENOMEM, why, why_capacity, "out of memory while loading its service");

    size_t count = service_table_encode(service, bytes, why, why_capacity);
    int rc = count > 0 ? service_table_read(bytes, count, ret, why, why_capacity) : LOCKSTEP_EINVAL;
    free(bytes);
    return rc;
}

/* --- an example --- */

/* A value in JSON for a field; NULL = the field is a list, a message or an enum. */
static const char *service_example_value(struct slice field)
{
    if (descriptor_value(field, DESCRIPTOR_FIELD_LABEL) == DESCRIPTOR_LABEL_REPEATED ||
        descriptor_field(field, DESCRIPTOR_FIELD_TYPE_NAME).size > 0)
        return NULL;
    switch (descriptor_value(field, DESCRIPTOR_FIELD_TYPE)) {
    case DESCRIPTOR_TYPE_BOOL: return "true";
    case DESCRIPTOR_TYPE_STRING: return "\"a\"";
    case DESCRIPTOR_TYPE_BYTES: return "\"YQ==\"";
    default: return "1";
    }
}

void service_table_example(const struct service_table *table, char *to, size_t capacity)
{
    enum { EXAMPLE_FIELDS_MAX = 2 };

    /* Prefer the first command, and fall back to the first method. */
    const struct service_method *method = table->methods;
    for (size_t i = table->method_count; i-- > 0;)
        if (table->methods[i].kind == LOCKSTEP_METHOD_COMMAND) method = &table->methods[i];

    const struct slice request =
        descriptors_find_symbol((struct slice){table->descriptors.at, table->descriptors.count},
                                (struct slice){method->request_type.at, method->request_type.count})
            .element;
    struct lockstep_wire wire = lockstep_wire_of(request.data, request.size);
    struct slice field;

    snprintf(to, capacity, "%s {", method->path);
    for (int count = 0; count < EXAMPLE_FIELDS_MAX && descriptor_next(&wire, DESCRIPTOR_MESSAGE_FIELD, &field);) {
        const struct slice name = descriptor_field(field, DESCRIPTOR_NAME);
        const char *value = service_example_value(field);
        if (value == NULL) continue;

        text_append(to, capacity, "%s\"%.*s\":%s", count > 0 ? "," : "", SLICE_WHOLE(name), value);
        count++;
    }
    text_append(to, capacity, "}");
}

void service_table_list_unserved(const struct service_table *table, char *list, size_t capacity)
{
    const struct slice set = {table->descriptors.at, table->descriptors.count};
    for (const struct service_method *row = table->methods; row < table->methods + table->method_count; row++) {
        size_t prefix_bytes = (size_t)(strrchr(row->path, '/') + 1 - row->path); /* of "/bank.v1.Bank/" */

        /* Handle each service once, at its first method. */
        const struct service_method *first = table->methods;
        while (strncmp(first->path, row->path, prefix_bytes) != 0) first++;
        if (first != row) continue;

        const struct slice symbol = {row->path + 1, prefix_bytes - 2};
        const struct slice element = descriptors_find_symbol(set, symbol).element;
        struct lockstep_wire wire = lockstep_wire_of(element.data, element.size);
        for (struct slice method; descriptor_next(&wire, DESCRIPTOR_SERVICE_METHOD, &method);) {
            const struct slice name = descriptor_field(method, DESCRIPTOR_NAME);
            char path[2 * sizeof row->path];
            snprintf(path, sizeof path, "%.*s%.*s", (int)prefix_bytes, row->path, SLICE_WHOLE(name));
            if (service_table_find(table, lockstep_text(path), false) != NULL) continue;

            text_printable(path, sizeof path, name.data, name.size);
            text_append(list, capacity, "%s%s", list[0] != 0 ? ", " : "", path);
        }
    }
}
