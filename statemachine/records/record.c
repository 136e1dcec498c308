/* SPDX-License-Identifier: Apache-2.0 */
/* record.c - validates layouts, and brings records into their canonical form.
 *
 * A "record" is a C struct of the plugin's author, and its "layout" gives the name, kind and offset of each field.
 * Layouts come from plugins and snapshots, so layout_check() validates them before any offset is used.
 *
 * Records are hashed and compared as bytes. A handler can leave arbitrary bytes in padding, after the end of a text
 * or in unused list items, and these could differ between replicas. To "clean" a record is to zero those bytes, and
 * to reject values that JSON cannot express.
 *
 * Like all of lockstep's formats, this file assumes a little-endian CPU. */
#include "statemachine/records/record.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

/* --- layouts --- */

const struct lockstep_field *layout_field(const struct lockstep_layout *layout, const char *name)
{
    for (uint32_t i = 0; i < layout->field_count; i++)
        if (strcmp(layout->fields[i].name, name) == 0) return &layout->fields[i];
    return NULL;
}

static bool field_is_sound(const struct lockstep_field *field)
{
    uint32_t item = field->item_bytes;
    uint64_t items_bytes = (uint64_t)field->items_max * item;
    if (item == 0 || (field->kind == LOCKSTEP_STRUCT) != (field->layout != NULL)) return false;

    /* A list consists of a 4-byte count, the items, and up to 4 bytes of padding. */
    if (field->items_max == 0 && field->bytes != item) return false;
    if (field->items_max != 0 && (field->bytes < items_bytes + 4 || field->bytes > items_bytes + 8)) return false;

    switch (field->kind) {
    case LOCKSTEP_UNSIGNED:
    case LOCKSTEP_SIGNED: return item == 1 || item == 2 || item == 4 || item == 8;
    case LOCKSTEP_TEXT: return true;
    case LOCKSTEP_BOOL: return item == sizeof(bool);
    case LOCKSTEP_DOUBLE: return item == sizeof(double);
    case LOCKSTEP_STRUCT: return item == field->layout->bytes;
    default: return false;
    }
}

/* Check that the fields have valid and distinct names, lie within the struct, and do not overlap. *nested counts the
 * nested layouts; its limit also stops the recursion if a layout contains itself. */
static bool layout_check_fields(const struct lockstep_layout *layout, uint32_t *nested, char *why)
{
    if (layout == NULL || layout->field_count > LOCKSTEP_FIELDS_MAX || (layout->field_count == 0 && layout->bytes != 0))
        return reason_format(why, "a layout is missing; make it with LOCKSTEP_LAYOUT");

    const char *name = layout->name;
    if (!name_is_valid(name)) return reason_format(why, "the name of struct %.32s must have " NAME_FORM, name);
    if (layout->bytes > LOCKSTEP_RECORD_BYTES_MAX)
        return reason_format(why, "struct %s has %u bytes, and the limit is %d; divide the data among more entities",
                             name, layout->bytes, LOCKSTEP_RECORD_BYTES_MAX);

    uint64_t end = 0;
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++) {
        if (!name_is_valid(field->name))
            return reason_format(why, "the name of %s.%.32s must have " NAME_FORM, name, field->name);
        if (layout_field(layout, field->name) != field)
            return reason_format(why, "%s.%s is named twice", name, field->name);
        if (!field_is_sound(field) || field->offset < end || (uint64_t)field->offset + field->bytes > layout->bytes)
            return reason_format(why, "%s.%s has an impossible kind, size or place", name, field->name);
        end = field->offset + field->bytes;

        if (field->layout == NULL) continue;
        if (++*nested > LOCKSTEP_NESTED_MAX)
            return reason_format(why, "with %s.%s, a record has more than %d nested structs", name, field->name,
                                 LOCKSTEP_NESTED_MAX);
        if (!layout_check_fields(field->layout, nested, why)) return false;
    }
    return true;
}

static uint32_t layout_text_bytes_max(const struct lockstep_layout *layout);

static uint32_t item_text_bytes_max(const struct lockstep_field *field)
{
    switch (field->kind) {
    case LOCKSTEP_TEXT: return 6 * (field->item_bytes - 1) + 2; /* \uXXXX for each byte, and two quotes */
    case LOCKSTEP_BOOL: return sizeof "false" - 1;
    case LOCKSTEP_DOUBLE: return DOUBLE_TEXT_BYTES_MAX;
    case LOCKSTEP_STRUCT: return layout_text_bytes_max(field->layout);
    default: return 5 * field->item_bytes / 2 + 2; /* -128, -32768 and so on */
    }
}

/* The most that format_record() writes. A list of structs repeats their names, so the size of a record does not
 * bound this. */
static uint32_t layout_text_bytes_max(const struct lockstep_layout *layout)
{
    uint32_t bytes = 2;
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++) {
        uint32_t item = item_text_bytes_max(field);
        uint32_t name_bytes = (uint32_t)strlen(field->name) + 4; /* with quotes, a colon and a comma */
        uint32_t value_bytes = field->items_max != 0 ? field->items_max * (item + 1) + 1 : item;
        bytes += name_bytes + value_bytes;
    }
    return bytes;
}

bool layout_check(const struct lockstep_layout *layout, char *why)
{
    if (!layout_check_fields(layout, &(uint32_t){0}, why)) return false;

    uint32_t bytes = layout_text_bytes_max(layout);
    return bytes <= RECORD_TEXT_BYTES_MAX ||
           reason_format(why, "struct %s can take %u bytes as JSON, and the limit is %d; shorten its lists of structs",
                         layout->name, bytes, RECORD_TEXT_BYTES_MAX);
}

bool layout_equal(const struct lockstep_layout *a, const struct lockstep_layout *b)
{
    if (a == b) return true;
    if (a->bytes != b->bytes || a->field_count != b->field_count) return false;

    for (const struct lockstep_field *x = a->fields, *y = b->fields; x < a->fields + a->field_count; x++, y++)
        if (memcmp(x, y, offsetof(struct lockstep_field, layout)) != 0 || !layout_equal(x->layout, y->layout))
            return false;
    return true;
}

struct lockstep_layout *layout_detach(struct lockstep_layout *copy, struct lockstep_layout *nested)
{
    for (struct lockstep_field *field = copy->fields; field < copy->fields + copy->field_count; field++) {
        if (field->layout == NULL) continue;
        *nested = *field->layout;
        field->layout = NULL;
        nested = layout_detach(nested, nested + 1);
    }
    return nested;
}

struct lockstep_layout *layout_attach(struct lockstep_layout *copy, struct lockstep_layout *nested,
                                      const struct lockstep_layout *end)
{
    for (uint32_t i = 0; i < copy->field_count && i < LOCKSTEP_FIELDS_MAX; i++) {
        struct lockstep_field *field = &copy->fields[i];
        field->layout = field->kind == LOCKSTEP_STRUCT && nested != end ? nested : NULL;
        if (field->layout != NULL) nested = layout_attach(nested, nested + 1, end);
    }
    return nested;
}

/* --- records --- */

struct path_text path_format(const struct path *path)
{
    struct path_text all = {""};
    if (path == NULL) return all;

    all = path_format(path->parent);
    text_append(all.text, sizeof all.text, "%s%s", path->parent != NULL ? "." : "", path->name);
    if (path->item != 0) text_append(all.text, sizeof all.text, "[%u]", path->item - 1);
    return all;
}

static bool struct_clean(const struct lockstep_layout *layout, char *record, const struct path *parent, char *why);

static bool item_clean(const struct lockstep_field *field, char *record, uint32_t index, const struct path *path,
                       char *why)
{
    char *item = record + field_item_offset(field, index);
    switch (field->kind) {
    case LOCKSTEP_STRUCT: return struct_clean(field->layout, item, path, why);
    case LOCKSTEP_BOOL:
        return (uint8_t)*item <= 1 || reason_format(why, "the bool %s is neither 0 nor 1", path_format(path).text);
    case LOCKSTEP_DOUBLE:
        return isfinite(field_double(field, record, index)) ||
               reason_format(why, "the double %s is NaN or infinite", path_format(path).text);
    default: break;
    }

    /* Integers never get here, so this is a text. Clear any leftovers after its terminator. */
    size_t length = strnlen(item, field->item_bytes);
    memset(item + length, 0, field->item_bytes - length);
    return length < field->item_bytes ||
           reason_format(why, "the text %s does not end with a 0", path_format(path).text);
}

/* Clean a struct and everything nested in it. Returns false, with the reason in `why`, at the first invalid value. */
static bool struct_clean(const struct lockstep_layout *layout, char *record, const struct path *parent, char *why)
{
    uint32_t end = 0; /* of the bytes that are clean */
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++) {
        if (field->offset != end) memset(record + end, 0, field->offset - end);
        end = field->offset + field->bytes;
        if (field_is_integer(field) && field->items_max == 0) continue;

        struct path path = {parent, field->name, 0};
        uint32_t count = field_count(field, record);
        if (field->items_max != 0) {
            if (count > field->items_max)
                return reason_format(why, "the list %s has the count %u, but a capacity of %u", path_format(&path).text,
                                     count, field->items_max);

            uint32_t count_end = field->offset + (uint32_t)sizeof count;
            memset(record + count_end, 0, field_item_offset(field, 0) - count_end);
            end = field_item_offset(field, count); /* the unused items are cleared like padding */
        }

        for (uint32_t i = 0; i < count && !field_is_integer(field); i++) {
            if (field->items_max != 0) path.item++;
            if (!item_clean(field, record, i, &path, why)) return false;
        }
    }

    if (end != layout->bytes) memset(record + end, 0, layout->bytes - end);
    return true;
}

bool record_clean(const struct lockstep_layout *layout, void *record, char *why)
{
    uint32_t integer_bytes = 0; /* most records are only integers without padding */
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++)
        if (field_is_integer(field)) integer_bytes += field->item_bytes;
    return integer_bytes == layout->bytes || struct_clean(layout, record, &(struct path){NULL, layout->name, 0}, why);
}

uint32_t record_stored_bytes(const struct lockstep_layout *layout, const void *record)
{
    if (layout->field_count == 0) return 0;

    const struct lockstep_field *last = &layout->fields[layout->field_count - 1];
    const char *value = (const char *)record + last->offset;
    if (last->items_max != 0) {
        uint32_t count = field_count(last, record);
        return count != 0 ? field_item_offset(last, count) : last->offset;
    }

    if (last->kind == LOCKSTEP_TEXT) return last->offset + (uint32_t)strlen(value);
    return last->offset + (last->kind == LOCKSTEP_STRUCT ? record_stored_bytes(last->layout, value) : last->bytes);
}
