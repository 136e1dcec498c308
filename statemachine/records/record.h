/* SPDX-License-Identifier: Apache-2.0 */
/* record.h - checks layouts, and cleans and trims the records that they describe. Pure functions; any thread.
 * Records need no alignment. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_RECORD_H
#define LOCKSTEP_STATEMACHINE_RECORDS_RECORD_H

#include <stdbool.h>
#include <string.h>

#include "lockstep/layout.h"
#include "statemachine/runtime/background/reason.h"

/* --- layouts --- */

enum {
    DOUBLE_TEXT_BYTES_MAX = 24,
    RECORD_TEXT_BYTES_MAX = 6 * LOCKSTEP_RECORD_BYTES_MAX + 1024 /* as JSON, in which an escaped byte takes six bytes */
};

/* Whether the layout is valid, with all that is nested in it. The other functions need a sound layout. */
bool layout_check(const struct lockstep_layout *layout, char *why);

/* Whether both layouts have the same fields. */
bool layout_equal(const struct lockstep_layout *a, const struct lockstep_layout *b);

/* NULL = there is no such field. */
const struct lockstep_field *layout_field(const struct lockstep_layout *layout, const char *name);

/* For a snapshot or another process: take the pointers out of a copy of a layout, and write its nested layouts, at
 * most LOCKSTEP_NESTED_MAX, to `nested`. Returns their end. */
struct lockstep_layout *layout_detach(struct lockstep_layout *copy, struct lockstep_layout *nested);

/* The opposite. The layouts are untrusted, so layout_check() must follow. Returns the first layout that was not
 * needed. */
struct lockstep_layout *layout_attach(struct lockstep_layout *copy, struct lockstep_layout *nested,
                                      const struct lockstep_layout *end);

/* --- values --- */

/* Whether the values of a field are integers. */
static inline bool field_is_integer(const struct lockstep_field *field)
{
    return field->kind <= LOCKSTEP_SIGNED;
}

/* The values of a field in a record: one, or the items of a list. */
static inline uint32_t field_count(const struct lockstep_field *field, const void *record)
{
    uint32_t count = 1;
    if (field->items_max != 0) memcpy(&count, (const char *)record + field->offset, sizeof count);
    return count;
}

static inline void field_set_count(const struct lockstep_field *field, void *record, uint32_t count)
{
    if (field->items_max != 0) memcpy((char *)record + field->offset, &count, sizeof count);
}

/* The offset of a value in the record. The items of a list are preceded by the count, padded to 4 or 8 bytes, and
 * followed by up to 3 bytes of padding. */
static inline uint32_t field_item_offset(const struct lockstep_field *field, uint32_t index)
{
    if (field->items_max == 0) return field->offset;
    return field->offset + ((field->bytes - field->items_max * field->item_bytes) & ~3u) + index * field->item_bytes;
}

/* An integer, a bool or the bits of a double. A signed integer is extended to 64 bits. */
static inline uint64_t field_item(const struct lockstep_field *field, const void *record, uint32_t index)
{
    const uint8_t *item = (const uint8_t *)record + field_item_offset(field, index);
    uint64_t value;
    if (field->item_bytes == sizeof value) {
        memcpy(&value, item, sizeof value);
        return value;
    }

    value = field->kind == LOCKSTEP_SIGNED && item[field->item_bytes - 1] >= 0x80 ? UINT64_MAX : 0;
    for (uint32_t i = field->item_bytes; i > 0; i--) value = value << 8 | item[i - 1];
    return value;
}

static inline double field_double(const struct lockstep_field *field, const void *record, uint32_t index)
{
    double value;
    memcpy(&value, (const char *)record + field_item_offset(field, index), sizeof value);
    return value;
}

static inline void item_write(char *to, uint32_t item_bytes, uint64_t value)
{
    if (item_bytes == sizeof value)
        memcpy(to, &value, sizeof value);
    else
        for (uint32_t i = 0; i < item_bytes; i++, value >>= 8) to[i] = (char)value;
}

/* The path to a value, such as lines[2].cents, as a linked list on the stack. */
struct path {
    const struct path *parent; /* NULL = the record itself */
    const char *name;
    uint32_t item; /* 1 + the index in a list; 0 = none */
};

/* A path that is too long for a reason is truncated. */
struct path_text {
    char text[WHY_BYTES / 2];
};
struct path_text path_format(const struct path *path);

/* --- records --- */

/* Zero the bytes that may differ between replicas: padding, unused items, and the ends of texts. false = a
 * value is impossible. Only a clean record may be stored, converted or written as JSON. */
bool record_clean(const struct lockstep_layout *layout, void *record, char *why);

/* The bytes to store. The rest of the record is zero. */
uint32_t record_stored_bytes(const struct lockstep_layout *layout, const void *record);

#endif
