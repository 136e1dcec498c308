/* SPDX-License-Identifier: Apache-2.0 */
/* descriptors.c - looks up files and symbols in an encoded FileDescriptorSet.
 *
 * A descriptor is a protobuf message that describes a .proto file, or an element of one such as a service or a
 * message. Descriptors nest like the declarations, so a symbol such as "bank.v1.Bank.Deposit" is resolved from left
 * to right, descending one level per name. */
#include "proto/descriptors.h"

bool descriptor_next(struct lockstep_wire *wire, uint32_t number, struct slice *ret)
{
    struct lockstep_wire_field field;
    while (lockstep_wire_next(wire, &field) == 1) {
        if (field.number != number || field.type != LOCKSTEP_WIRE_BYTES) continue;
        *ret = (struct slice){(const char *)field.bytes, field.count};
        return true;
    }
    return false;
}

struct slice descriptor_field(struct slice message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct slice found = slice_of("");
    (void)descriptor_next(&wire, number, &found);
    return found;
}

uint64_t descriptor_value(struct slice message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field field;
    while (lockstep_wire_next(&wire, &field) == 1)
        if (field.number == number && field.value != 0) return field.value;
    return 0;
}

bool descriptors_find_file(struct slice set, struct slice name, struct slice *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(set.data, set.size);
    while (descriptor_next(&wire, DESCRIPTOR_SET_FILE, ret))
        if (slice_equals(descriptor_field(*ret, DESCRIPTOR_NAME), name)) return true;
    return false;
}

/* Remove `name` and the following dot from the start of `symbol`. Returns false unless whole components match:
 * "Bank" is not a prefix of "Banker". */
static bool symbol_take_name(struct slice *symbol, struct slice name)
{
    if (symbol->size < name.size || memcmp(symbol->data, name.data, name.size) != 0) return false;
    if (symbol->size > name.size && symbol->data[name.size] != '.') return false;

    size_t skip = symbol->size > name.size ? name.size + 1 : name.size;
    symbol->data += skip;
    symbol->size -= skip;
    return true;
}

/* Descend one level. Among the children of *element in field `number`, find the one that `symbol` names next. On
 * success, that child replaces *element, and the name is removed from `symbol`. */
static bool symbol_descend(struct slice *symbol, struct slice *element, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(element->data, element->size);
    for (struct slice inner; symbol->size > 0 && descriptor_next(&wire, number, &inner);) {
        if (!symbol_take_name(symbol, descriptor_field(inner, DESCRIPTOR_NAME))) continue;
        *element = inner;
        return true;
    }
    return false;
}

/* Descend from the file in *element as far as `symbol` matches. The caller checks that all of `symbol` was consumed. */
static enum descriptor_kind symbol_find_in_file(struct slice *symbol, struct slice *element)
{
    struct slice package = descriptor_field(*element, DESCRIPTOR_FILE_PACKAGE);
    if (package.size > 0 && !symbol_take_name(symbol, package)) return DESCRIBES_NOTHING;

    if (symbol_descend(symbol, element, DESCRIPTOR_FILE_SERVICE))
        return symbol_descend(symbol, element, DESCRIPTOR_SERVICE_METHOD) ? DESCRIBES_METHOD : DESCRIBES_SERVICE;
    if (symbol_descend(symbol, element, DESCRIPTOR_FILE_ENUM)) return DESCRIBES_ENUM;

    if (!symbol_descend(symbol, element, DESCRIPTOR_FILE_MESSAGE)) return DESCRIBES_NOTHING;
    while (symbol_descend(symbol, element, DESCRIPTOR_MESSAGE_NESTED)) continue;
    return symbol_descend(symbol, element, DESCRIPTOR_MESSAGE_ENUM) ? DESCRIBES_ENUM : DESCRIBES_MESSAGE;
}

struct descriptor descriptors_find_symbol(struct slice set, struct slice symbol)
{
    struct lockstep_wire wire = lockstep_wire_of(set.data, set.size);
    for (struct descriptor found; descriptor_next(&wire, DESCRIPTOR_SET_FILE, &found.file);) {
        struct slice rest = symbol;
        found.element = found.file;
        found.kind = symbol_find_in_file(&rest, &found.element);
        if (found.kind != DESCRIBES_NOTHING && rest.size == 0) return found;
    }
    return (struct descriptor){.kind = DESCRIBES_NOTHING};
}
