/* SPDX-License-Identifier: Apache-2.0 */
/* check_service.c - the checks of a service that a node does not make, because the machine can run without them.
 * Thread: main. The descriptors are untrusted. */
#include "base/text.h"
#include "cli/kit/calls.h"
#include "cli/kit/check.h"
#include "proto/descriptors.h"

enum { NESTING_MAX = 100 }; /* the limit of libprotobuf */

static struct span lint_span(struct lockstep_bytes bytes)
{
    return (struct span){bytes.at, bytes.count};
}

static void lint_list_add(char *list, size_t capacity, const void *name, size_t bytes)
{
    char text[LOCKSTEP_METHOD_PATH_BYTES_MAX];
    text_printable(text, sizeof text, name, bytes);
    text_append(list, capacity, "%s%s", list[0] != 0 ? ", " : "", text);
}

void lint_list_unserved(const struct service_table *service, char *list, size_t capacity)
{
    for (const struct service_method *row = service->methods; row < service->methods + service->method_count; row++) {
        size_t prefix_bytes = (size_t)(method_short_name(row) - row->path); /* of "/bank.v1.Bank/" */
        const struct service_method *first = service->methods;
        while (strncmp(first->path, row->path, prefix_bytes) != 0) first++;
        if (first != row) continue;
        const struct span symbol = {(const uint8_t *)row->path + 1, prefix_bytes - 2};
        const struct span element = descriptors_find_symbol(lint_span(service->descriptors), symbol).element;
        struct lockstep_wire wire = lockstep_wire_of(element.at, element.bytes);
        for (struct span method; descriptor_next(&wire, DESCRIPTOR_SERVICE_METHOD, &method);) {
            const struct span name = descriptor_field(method, DESCRIPTOR_NAME);
            char path[2 * sizeof row->path];
            snprintf(path, sizeof path, "%.*s%.*s", (int)prefix_bytes, row->path, (int)name.bytes,
                     (const char *)name.at);
            if (service_table_find(service, lockstep_text(path), false) == NULL)
                lint_list_add(list, capacity, name.at, name.bytes);
        }
    }
}

/* Whether messages can be nested deeper than `levels` in a message of this type.
 * shallow  the descriptors that were searched without success, so that none is searched twice */
static bool message_nests_deeply(struct span set, struct span type, unsigned levels, struct buffer *shallow)
{
    const struct descriptor found = descriptors_find_symbol(set, type);
    if (found.kind != DESCRIBES_MESSAGE) return false;
    if (levels == 0) return true;
    for (size_t i = 0; i < ITEM_COUNT(const uint8_t *, *shallow); i++)
        if (ITEMS(const uint8_t *, *shallow)[i] == found.element.at) return false;
    struct lockstep_wire wire = lockstep_wire_of(found.element.at, found.element.bytes);
    for (struct span field; descriptor_next(&wire, DESCRIPTOR_MESSAGE_FIELD, &field);) {
        const struct span name = descriptor_field(field, DESCRIPTOR_FIELD_TYPE_NAME); /* begins with a dot */
        if (name.bytes > 1 &&
            message_nests_deeply(set, (struct span){name.at + 1, name.bytes - 1}, levels - 1, shallow))
            return true;
    }
    kit_append(shallow, BYTES_OF(found.element.at));
    return false;
}

void lint_list_recursive(const struct service_table *service, char *list, size_t capacity)
{
    struct buffer shallow = {0};
    for (const struct service_method *row = service->methods; row < service->methods + service->method_count; row++)
        if (message_nests_deeply(lint_span(service->descriptors), lint_span(row->request_type), NESTING_MAX, &shallow))
            lint_list_add(list, capacity, method_short_name(row), strlen(method_short_name(row)));
    buffer_close(&shallow);
}
