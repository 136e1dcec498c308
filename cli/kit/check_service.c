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
            text_append(list, capacity, "%s%s", list[0] != 0 ? ", " : "", method_short_name(row));
    buffer_close(&shallow);
}
