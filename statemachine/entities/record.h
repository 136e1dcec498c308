/* SPDX-License-Identifier: Apache-2.0 */
/* record.h - checks layouts, and trims and converts the records that they describe. Pure functions; any thread.
 * Records need no alignment. Rules, worded in README.md: Y20 flat-records; Y21 lists-with-a-limit; Y24 by-field-names. */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_RECORD_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_RECORD_H

#include <stdbool.h>
#include <string.h>

#include "lockstep/layout.h"

enum { WHY_BYTES = 256 }; /* every `why` in this folder has this size */

/* Write a reason for people: UTF-8, with a space for each control character. Returns false, for `return why_say(...)`. */
bool why_say(char *why, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Whether the text may name a type, a phase, a message, a field or a queue. Reads at most LOCKSTEP_WORD_BYTES; takes NULL. */
bool name_is_valid(const char *text);
#define NAME_FORM "1 to 31 of a-z A-Z 0-9 _"

/* Whether the layout is sound. The other functions need a sound layout. */
bool layout_check(const struct lockstep_layout *layout, char *why);
/* Whether both layouts have the same fields. */
bool layout_equal(const struct lockstep_layout *a, const struct lockstep_layout *b);

/* The bytes of a field up to its last item that is not 0. */
uint32_t field_used_bytes(const struct lockstep_field *field, const void *record);

/* The item of a field that begins `at` bytes into the field. A signed item is extended to 64 bits. */
static inline uint64_t field_item(const struct lockstep_field *field, const void *record, uint32_t at)
{
    const uint8_t *item = (const uint8_t *)record + field->offset + at;
    uint64_t value = field->kind == LOCKSTEP_SIGNED && item[field->item_bytes - 1] >= 0x80 ? UINT64_MAX : 0;
    if (field->item_bytes == sizeof value)
        memcpy(&value, item, sizeof value);
    else
        for (uint32_t i = field->item_bytes; i > 0; i--) value = value << 8 | item[i - 1];
    return value;
}

static inline void item_write(char *to, uint32_t item_bytes, uint64_t value)
{
    if (item_bytes == sizeof value)
        memcpy(to, &value, sizeof value);
    else
        for (uint32_t i = 0; i < item_bytes; i++, value >>= 8) to[i] = (char)value;
}

/* Zero the bytes after the end of each text, which may differ between replicas. false = a text has no end. */
bool record_clean(const struct lockstep_layout *layout, void *record, char *why);
/* Y21: the bytes to store. The rest of the record is zero. */
uint32_t record_stored_bytes(const struct lockstep_layout *layout, const void *record);

/* Whether the list `renamed` of a behaviour, which may be NULL, has the item FORMER->NAME. */
bool field_is_renamed(const char *renamed, const char *former, const char *name);

/* Y24: for each field of `to`, the field with the same or the former name in the other layout; NULL = there is none. */
struct conversion {
    const struct lockstep_layout *to;
    const struct lockstep_field *sources[LOCKSTEP_FIELDS_MAX];
};
/* false = a field of `to` cannot hold every value of its source. `renamed` and `dropped` are those of a behaviour. */
bool conversion_plan(const struct lockstep_layout *from, const struct lockstep_layout *to, const char *renamed,
                     struct conversion *ret, char *why);
/* Whether this field of the other layout is neither a source nor dropped on purpose. */
bool conversion_forgets(const struct conversion *conversion, const struct lockstep_field *field, const char *dropped);
void conversion_run(const struct conversion *conversion, const void *from, void *to);

#endif
