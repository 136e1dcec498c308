/* SPDX-License-Identifier: Apache-2.0 */
/* record.c - see record.h. Like all formats of lockstep, this file needs a little-endian processor. */
#include "statemachine/entities/record.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

bool why_say(char *why, const char *format, ...)
{
    char text[WHY_BYTES]; /* `why` may be among the arguments */
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    const uint8_t *begin = (const uint8_t *)text, *end = begin + strlen(text);
    for (const uint8_t *at = begin; at < end;) {
        size_t count = text_utf8_bytes(at, (size_t)(end - at));
        if (count == 0 && at - begin > WHY_BYTES - 5) break; /* the last character was truncated */
        if (count == 0 || *at < ' ' || *at == 0x7f || (*at == 0xc2 && at[1] < 0xa0))
            *why++ = count == 0 ? '?' : ' ';
        else
            why = mempcpy(why, at, count);
        at += count > 0 ? count : 1;
    }
    *why = 0;
    return false;
}

bool name_is_valid(const char *text)
{
    for (size_t i = 0; text != NULL && i < LOCKSTEP_WORD_BYTES; i++) {
        char c = text[i];
        if (!((c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_'))
            return c == 0 && i > 0;
    }
    return false;
}

static const struct lockstep_field *layout_field(const struct lockstep_layout *layout, const char *name)
{
    for (uint32_t i = 0; i < layout->field_count; i++)
        if (strcmp(layout->fields[i].name, name) == 0) return &layout->fields[i];
    return NULL;
}

static bool field_is_sound(const struct lockstep_field *field)
{
    uint32_t item = field->item_bytes;
    if (field->bytes == 0 || field->bytes > LOCKSTEP_RECORD_BYTES_MAX) return false;
    if (field->kind == LOCKSTEP_TEXT) return item == 1;
    return (field->kind == LOCKSTEP_UNSIGNED || field->kind == LOCKSTEP_SIGNED) &&
           (item == 1 || item == 2 || item == 4 || item == 8) && field->bytes % item == 0;
}

/* Padding looks like a field that the layout omits, whose data would be lost. So propose a struct without padding. */
static bool layout_refuse_padding(const struct lockstep_layout *layout, uint32_t named_bytes, char *why)
{
    uint32_t widest = 0;
    why_say(why, "struct %s has padding, or its layout omits a field; without padding, both have the order",
            layout->name);
    for (uint32_t width = 8; width > 0; width /= 2) {
        for (uint32_t i = 0; i < layout->field_count; i++) {
            if (layout->fields[i].item_bytes != width) continue;
            text_append(why, WHY_BYTES, "%s %s", widest != 0 ? "," : "", layout->fields[i].name);
            if (widest == 0) widest = width;
        }
    }
    if (widest != 0 && named_bytes % widest != 0)
        text_append(why, WHY_BYTES, ", and then a new `char spare[%u]`", widest - named_bytes % widest);
    return false;
}

bool layout_check(const struct lockstep_layout *layout, char *why)
{
    if (layout == NULL || layout->field_count > LOCKSTEP_FIELDS_MAX)
        return why_say(why, "a layout is missing; make it with LOCKSTEP_LAYOUT");
    const char *name = layout->name;
    if (!name_is_valid(name)) return why_say(why, "the name of struct %.32s must have " NAME_FORM, name);
    if (layout->bytes > LOCKSTEP_RECORD_BYTES_MAX)
        return why_say(why, "struct %s has %u bytes, and the limit is %d; divide the data among more entities", name,
                       layout->bytes, LOCKSTEP_RECORD_BYTES_MAX);
    uint32_t end = 0;
    bool has_gap = false;
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++) {
        if (!name_is_valid(field->name))
            return why_say(why, "the name of %s.%.32s must have " NAME_FORM, name, field->name);
        if (layout_field(layout, field->name) != field) return why_say(why, "%s.%s is named twice", name, field->name);
        if (!field_is_sound(field)) return why_say(why, "%s.%s is not a number, a list or a text", name, field->name);
        has_gap |= field->offset != end;
        end += field->bytes;
    }
    return (!has_gap && end == layout->bytes) || layout_refuse_padding(layout, end, why);
}

bool layout_equal(const struct lockstep_layout *a, const struct lockstep_layout *b)
{
    return a == b || (a->field_count == b->field_count &&
                      memcmp(a->fields, b->fields, a->field_count * sizeof a->fields[0]) == 0);
}

uint32_t field_used_bytes(const struct lockstep_field *field, const void *record)
{
    static const char zeros[8];
    const char *bytes = (const char *)record + field->offset;
    uint32_t used = field->bytes;
    while (used >= sizeof zeros && memcmp(bytes + used - sizeof zeros, zeros, sizeof zeros) == 0)
        used -= (uint32_t)sizeof zeros;
    while (used > 0 && bytes[used - 1] == 0) used--;
    return (used + field->item_bytes - 1) & ~(field->item_bytes - 1);
}

bool record_clean(const struct lockstep_layout *layout, void *record, char *why)
{
    for (const struct lockstep_field *field = layout->fields; field < layout->fields + layout->field_count; field++) {
        if (field->kind != LOCKSTEP_TEXT) continue;
        char *text = (char *)record + field->offset;
        size_t length = strnlen(text, field->bytes);
        if (length == field->bytes)
            return why_say(why, "the text %s.%s does not end with a 0", layout->name, field->name);
        memset(text + length, 0, field->bytes - length);
    }
    return true;
}

uint32_t record_stored_bytes(const struct lockstep_layout *layout, const void *record)
{
    if (layout->field_count == 0) return 0;
    const struct lockstep_field *last = &layout->fields[layout->field_count - 1];
    return last->bytes > last->item_bytes ? last->offset + field_used_bytes(last, record) : layout->bytes;
}

/* How a change of a field could lose data; NULL = it cannot. */
static const char *field_loss(const struct lockstep_field *from, const struct lockstep_field *to)
{
    if ((from->kind == LOCKSTEP_TEXT) != (to->kind == LOCKSTEP_TEXT)) return "changes between text and number";
    if (to->bytes / to->item_bytes < from->bytes / from->item_bytes) return "becomes shorter";
    if (from->kind == LOCKSTEP_SIGNED && to->kind == LOCKSTEP_UNSIGNED) return "loses its sign";
    if (to->item_bytes < from->item_bytes) return "becomes narrower";
    return to->item_bytes == from->item_bytes && to->kind != from->kind ? "gets a sign without becoming wider" : NULL;
}

/* Commas or spaces separate the items of the list, which may be NULL. */
static bool names_include(const char *list, const char *item)
{
    while (list != NULL && *list != 0) {
        size_t bytes = strcspn(list, ", ");
        if (bytes == strlen(item) && memcmp(list, item, bytes) == 0) return true;
        list += bytes + strspn(list + bytes, ", ");
    }
    return false;
}

bool field_is_renamed(const char *renamed, const char *former, const char *name)
{
    char item[2 * LOCKSTEP_WORD_BYTES + 1];
    snprintf(item, sizeof item, "%.31s->%.31s", former, name);
    return names_include(renamed, item);
}

/* The same name wins, so a rename that has happened has no further effect. */
static const struct lockstep_field *conversion_source(const struct lockstep_layout *from, const char *name,
                                                      const char *renamed)
{
    const struct lockstep_field *source = layout_field(from, name);
    for (uint32_t i = 0; source == NULL && renamed != NULL && i < from->field_count; i++)
        if (field_is_renamed(renamed, from->fields[i].name, name)) source = &from->fields[i];
    return source;
}

bool conversion_plan(const struct lockstep_layout *from, const struct lockstep_layout *to, const char *renamed,
                     struct conversion *ret, char *why)
{
    ret->to = to;
    for (uint32_t i = 0; i < to->field_count; i++) {
        ret->sources[i] = conversion_source(from, to->fields[i].name, renamed);
        const char *loss = ret->sources[i] != NULL ? field_loss(ret->sources[i], &to->fields[i]) : NULL;
        if (loss != NULL)
            return why_say(why, "the field %s.%s %s, which could lose data; keep the field as it is, and add another",
                           to->name, to->fields[i].name, loss);
    }
    return true;
}

bool conversion_forgets(const struct conversion *conversion, const struct lockstep_field *field, const char *dropped)
{
    for (uint32_t i = 0; i < conversion->to->field_count; i++)
        if (conversion->sources[i] == field) return false;
    return !names_include(dropped, field->name);
}

void conversion_run(const struct conversion *conversion, const void *from, void *to)
{
    memset(to, 0, conversion->to->bytes);
    for (uint32_t i = 0; i < conversion->to->field_count; i++) {
        const struct lockstep_field *source = conversion->sources[i], *field = &conversion->to->fields[i];
        char *item = (char *)to + field->offset;
        for (uint32_t at = 0, used = source != NULL ? field_used_bytes(source, from) : 0; at < used;
             at += source->item_bytes) {
            item_write(item, field->item_bytes, field_item(source, from, at));
            item += field->item_bytes;
        }
    }
}
