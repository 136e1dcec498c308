/* SPDX-License-Identifier: Apache-2.0 */
/* pb.c - see pb.h. No message contains itself, so the tables bound the recursion. */
#include "proto/api/pb.h"

#include <assert.h>

static_assert(sizeof(enum pb_kind) == sizeof(uint32_t), "an enum is read and written as a uint32_t");

static enum lockstep_wire_type pb_wire_type(const struct pb_field *field)
{
    return field->kind < PB_FIXED64    ? LOCKSTEP_WIRE_VARINT
           : field->kind == PB_FIXED64 ? LOCKSTEP_WIRE_FIXED64
                                       : LOCKSTEP_WIRE_BYTES;
}

uint64_t pb_number(const struct pb_field *field, const void *message)
{
    const void *member = (const char *)message + field->offset;
    if (field->kind == PB_BOOL) return *(const bool *)member;
    return field->kind == PB_UINT32 || field->kind == PB_ENUM ? *(const uint32_t *)member : *(const uint64_t *)member;
}

bool pb_set_number(const struct pb_field *field, void *message, uint64_t value)
{
    void *member = (char *)message + field->offset;
    if (field->kind == PB_BOOL)
        *(bool *)member = value != 0;
    else if (field->kind == PB_UINT32 || field->kind == PB_ENUM)
        return (*(uint32_t *)member = (uint32_t)value) == value;
    else
        *(uint64_t *)member = value;
    return true;
}

const char *pb_enum_name(const struct pb_enum *values, uint32_t value)
{
    return value < values->count && values->names[value] != NULL ? values->names[value] : "unknown";
}

/* --- reading --- */

/* All items are checked here, so that pb_next() cannot fail. */
static bool pb_read_item(const struct pb_field *field, struct word bytes, struct pb_list found, struct pb_list *list)
{
    union pb_any item;
    if (list->count++ == 0) *list = found;
    return field->kind != PB_MESSAGE || pb_read_as(field->message, bytes, &item);
}

bool pb_read_as(const struct pb_type *type, struct word bytes, void *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes.text, bytes.bytes), before = wire;
    struct lockstep_wire_field found;
    uint32_t seen = 0;
    int rc;
    memcpy(ret, type->empty, type->bytes);
    for (; (rc = lockstep_wire_next(&wire, &found)) == 1; before = wire) {
        if (found.number > type->field_count) continue;
        const struct pb_field *field = &type->fields[found.number - 1];
        const struct word content = {(const char *)found.bytes, found.count};
        void *member = (char *)ret + field->offset;
        bool is_valid = found.type == pb_wire_type(field) && (field->is_repeated || (seen >> found.number & 1) == 0);
        seen |= 1u << found.number;
        if (!is_valid) return false;
        if (field->is_repeated)
            is_valid = pb_read_item(field, content, (struct pb_list){1, NULL, before, found.number}, member);
        else if (field->kind == PB_MESSAGE)
            is_valid = pb_read_as(field->message, content, member);
        else if (found.type == LOCKSTEP_WIRE_BYTES)
            *(struct word *)member = content;
        else
            is_valid = pb_set_number(field, ret, found.value);
        if (!is_valid) return false;
    }
    return rc == 0;
}

bool pb_next_as(const struct pb_type *type, struct pb_list *list, void *ret)
{
    for (struct lockstep_wire_field found; lockstep_wire_next(&list->rest, &found) == 1;) {
        if (found.number != list->number) continue;
        const struct word content = {(const char *)found.bytes, found.count};
        list->count--;
        if (type != NULL) return pb_read_as(type, content, ret);
        *(struct word *)ret = content;
        return true;
    }
    return false;
}

/* --- writing. With to = NULL these functions only count. They return the number of bytes. --- */

static size_t pb_put_message(const struct pb_type *type, uint8_t *to, const void *message);

static size_t pb_put_head(uint8_t *to, uint32_t number, size_t count)
{
    return to != NULL ? (size_t)(lockstep_wire_put_head(to, number, count) - to)
                      : (number > 15) + lockstep_wire_head_bytes(count);
}

static size_t pb_put_word(uint8_t *to, uint32_t number, struct word word)
{
    const size_t head_bytes = pb_put_head(to, number, word.bytes);
    if (to != NULL && word.bytes > 0) memcpy(to + head_bytes, word.text, word.bytes);
    return head_bytes + word.bytes;
}

static size_t pb_put_nested(const struct pb_field *field, uint8_t *to, uint32_t number, const void *message)
{
    const size_t count = pb_put_message(field->message, NULL, message);
    if (count == 0 && !field->is_repeated) return 0;
    const size_t head_bytes = pb_put_head(to, number, count);
    if (to != NULL) (void)pb_put_message(field->message, to + head_bytes, message);
    return head_bytes + count;
}

static size_t pb_put_list(const struct pb_field *field, uint8_t *to, uint32_t number, struct pb_list list)
{
    size_t bytes = 0;
    for (size_t i = 0; list.items != NULL && i < list.count; i++) {
        uint8_t *at = to != NULL ? to + bytes : NULL;
        bytes += field->kind == PB_MESSAGE
                     ? pb_put_nested(field, at, number, (const char *)list.items + i * field->message->bytes)
                     : pb_put_word(at, number, ((const struct word *)list.items)[i]);
    }
    for (struct word item; pb_next_as(NULL, &list, &item);)
        bytes += pb_put_word(to != NULL ? to + bytes : NULL, number, item);
    return bytes;
}

static size_t pb_put_number(const struct pb_field *field, uint8_t *to, uint32_t number, uint64_t value)
{
    uint8_t scratch[2 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    if (to == NULL) to = scratch;
    return (size_t)((field->kind == PB_FIXED64 ? lockstep_wire_put_fixed64(to, number, value)
                                               : lockstep_wire_put_uint(to, number, value)) -
                    to);
}

static size_t pb_put_message(const struct pb_type *type, uint8_t *to, const void *message)
{
    size_t bytes = 0;
    for (uint32_t number = 1; number <= type->field_count; number++) {
        const struct pb_field *field = &type->fields[number - 1];
        const void *member = (const char *)message + field->offset;
        const struct word *word = member;
        uint8_t *at = to != NULL ? to + bytes : NULL;
        if (field->kind <= PB_FIXED64) {
            const uint64_t value = pb_number(field, message);
            if (value != 0) bytes += pb_put_number(field, at, number, value);
        } else if (field->is_repeated) {
            bytes += pb_put_list(field, at, number, *(const struct pb_list *)member);
        } else if (field->kind == PB_MESSAGE) {
            bytes += pb_put_nested(field, at, number, member);
        } else if (word->bytes > 0 || (field->is_optional && word->text != NULL)) {
            bytes += pb_put_word(at, number, *word);
        }
    }
    return bytes;
}

size_t pb_bytes_as(const struct pb_type *type, const void *message)
{
    return pb_put_message(type, NULL, message);
}

char *pb_write_as(const struct pb_type *type, char *to, const void *message)
{
    return to + pb_put_message(type, (uint8_t *)to, message);
}

bool pb_append_as(const struct pb_type *type, struct buffer *to, const void *message)
{
    const size_t bytes = pb_bytes_as(type, message);
    uint8_t *place = bytes > 0 ? buffer_claim(to, bytes) : NULL;
    if (place != NULL) buffer_commit(to, pb_put_message(type, place, message));
    to->incomplete |= place == NULL && bytes > 0;
    return place != NULL || bytes == 0;
}
