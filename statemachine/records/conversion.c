/* SPDX-License-Identifier: Apache-2.0 */
/* conversion.c - converts a record from one layout to another by matching the names of fields.
 *
 * An upgrade converts many records of the same type, so the work has two stages. conversion_plan() compares the
 * layouts once, and rejects a change that could lose data, such as a narrower integer. conversion_run() then copies
 * one record by that plan, and leaves new fields zero.
 *
 * The author can list old fields as `renamed` or `dropped`. An old field that has no successor and is not listed is
 * "forgotten". That may be a mistake, so the conversion fails for any record in which the field is not zero. */
#include "statemachine/records/conversion.h"

/* --- the lists `renamed` and `dropped` --- */

/* Skip a path such as "lines.cents" at the start of a text, and return the rest. Returns NULL if the text is NULL or
 * does not start with the path. */
static const char *path_skip(const char *text, const struct path *path)
{
    if (text != NULL && path->parent != NULL) {
        text = path_skip(text, path->parent);
        text = text != NULL && *text == '.' ? text + 1 : NULL;
    }

    const size_t name_bytes = strlen(path->name);
    return text != NULL && strncmp(text, path->name, name_bytes) == 0 ? text + name_bytes : NULL;
}

/* Whether a list has the item PATH, or PATH->TARGET. Commas or spaces separate the items. */
static bool paths_include(const char *list, const struct path *path, const struct path *target)
{
    while (list != NULL && *list != 0) {
        const char *end = list + strcspn(list, ", ");
        const char *rest = path_skip(list, path);
        if (target != NULL) {
            bool has_arrow = rest != NULL && strncmp(rest, "->", 2) == 0;
            rest = has_arrow ? path_skip(rest + 2, target) : NULL;
        }
        if (rest == end) return true;

        list = end + strspn(end, ", ");
    }
    return false;
}

bool field_is_renamed(const char *renamed, const struct path *parent, const char *former, const char *name)
{
    return paths_include(renamed, &(struct path){parent, former, 0}, &(struct path){parent, name, 0});
}

/* --- planning --- */

struct planner {
    struct conversion *conversion;
    const char *renamed, *dropped;
    char *why;
};

/* How a change of a field could lose data; NULL = it cannot. */
static const char *field_loss(const struct lockstep_field *from, const struct lockstep_field *to)
{
    if ((from->items_max == 0) != (to->items_max == 0)) return "changes between a list and a single value";
    if (to->items_max < from->items_max) return "becomes shorter";

    if (field_is_integer(from) && to->kind == LOCKSTEP_DOUBLE)
        return from->item_bytes == sizeof(uint64_t) ? "changes from 64 bits to a double" : NULL;
    if (!field_is_integer(from) || !field_is_integer(to)) {
        if (to->kind != from->kind) return "changes its kind";
        return to->kind == LOCKSTEP_TEXT && to->item_bytes < from->item_bytes ? "becomes shorter" : NULL;
    }

    if (from->kind == LOCKSTEP_SIGNED && to->kind == LOCKSTEP_UNSIGNED) return "loses its sign";
    if (to->item_bytes < from->item_bytes) return "becomes narrower";
    return to->item_bytes == from->item_bytes && to->kind != from->kind ? "gets a sign without becoming wider" : NULL;
}

/* Find the old field that supplies a new one. The same name takes precedence, so a rename that was already applied
 * has no further effect. */
static const struct lockstep_field *planner_source(const struct planner *planner, const struct lockstep_layout *from,
                                                   const struct path *path)
{
    const struct lockstep_field *source = layout_field(from, path->name);
    for (uint32_t i = 0; source == NULL && i < from->field_count; i++)
        if (field_is_renamed(planner->renamed, path->parent, from->fields[i].name, path->name))
            source = &from->fields[i];
    return source;
}

/* Append the plan for one struct, followed by the plans for its nested structs. Returns false, with the reason in
 * planner->why, if a field could lose data. */
static bool planner_add(const struct planner *planner, const struct lockstep_layout *from,
                        const struct lockstep_layout *to, const struct path *parent)
{
    struct conversion *conversion = planner->conversion;
    struct struct_conversion *plan = &conversion->structs[conversion->count++];
    *plan = (struct struct_conversion){.from = from, .to = to};

    /* Every old field starts out as forgotten, unless listed as dropped. The loop below clears the fields that are
     * used. */
    for (uint32_t i = 0; i < from->field_count; i++)
        if (!paths_include(planner->dropped, &(struct path){parent, from->fields[i].name, 0}, NULL))
            plan->forgotten |= 1u << i;

    for (uint32_t i = 0; i < to->field_count; i++) {
        const struct path path = {parent, to->fields[i].name, 0};
        const struct lockstep_field *field = &to->fields[i];
        const struct lockstep_field *source = planner_source(planner, from, &path);
        if (source == NULL) continue;

        const char *loss = field_loss(source, field);
        if (loss != NULL)
            return reason_format(planner->why,
                                 "the field %s.%s %s, which could lose data; keep the field as it is, and add another",
                                 conversion->structs[0].to->name, path_format(&path).text, loss);

        plan->sources[i] = (uint8_t)(1 + (source - from->fields));
        plan->nested[i] = conversion->count;
        plan->forgotten &= ~(1u << (source - from->fields));
        if (field->layout != NULL && !planner_add(planner, source->layout, field->layout, &path)) return false;
    }
    return true;
}

bool conversion_plan(const struct lockstep_layout *from, const struct lockstep_layout *to, const char *renamed,
                     const char *dropped, struct conversion *ret, char *why)
{
    ret->count = 0;
    return planner_add(&(struct planner){ret, renamed, dropped, why}, from, to, NULL);
}

bool conversion_forgets(const struct conversion *conversion)
{
    for (uint8_t i = 0; i < conversion->count; i++)
        if (conversion->structs[i].forgotten != 0) return true;
    return false;
}

void conversion_drop_forgotten(struct conversion *conversion)
{
    for (uint8_t i = 0; i < conversion->count; i++) conversion->structs[i].forgotten = 0;
}

static uint32_t struct_source_offset(const struct conversion *conversion, const struct struct_conversion *plan,
                                     uint32_t offset)
{
    for (uint32_t i = 0; i < plan->to->field_count; i++) {
        const struct lockstep_field *field = &plan->to->fields[i];
        if (offset < field->offset || offset >= field->offset + field->bytes || plan->sources[i] == 0) continue;

        const uint32_t source = plan->from->fields[plan->sources[i] - 1].offset;
        if (field->layout == NULL) return source;

        const struct struct_conversion *nested = &conversion->structs[plan->nested[i]];
        const uint32_t within = struct_source_offset(conversion, nested, offset - field->offset);
        return within != UINT32_MAX ? source + within : UINT32_MAX;
    }
    return UINT32_MAX;
}

uint32_t conversion_source_offset(const struct conversion *conversion, uint32_t offset)
{
    return struct_source_offset(conversion, &conversion->structs[0], offset);
}

/* --- converting --- */

static bool field_is_zero(const struct lockstep_field *field, const char *record)
{
    const char *bytes = record + field->offset;

    /* All bytes are zero if the first is zero and each byte equals the next. */
    return bytes[0] == 0 && memcmp(bytes, bytes + 1, field->bytes - 1) == 0;
}

/* The target is zeroed and little-endian, so a plain copy widens unsigned integers and texts. Signed integers need
 * sign extension. */
static void item_convert(const struct lockstep_field *source, const char *from, uint32_t index,
                         const struct lockstep_field *field, char *item)
{
    if (field->kind == source->kind && field->kind != LOCKSTEP_SIGNED)
        memcpy(item, from + field_item_offset(source, index), source->item_bytes);
    else if (field->kind == LOCKSTEP_DOUBLE)
        memcpy(item, &(double){(double)(int64_t)field_item(source, from, index)}, sizeof(double));
    else
        item_write(item, field->item_bytes, field_item(source, from, index));
}

/* Convert one struct into zeroed memory. Returns false, with the field's path in *ret_lost, if a forgotten field
 * holds data. */
static bool struct_convert(const struct conversion *conversion, const struct struct_conversion *plan, const char *from,
                           char *to, const struct path *parent, struct path_text *ret_lost)
{
    /* A field may disappear without being listed as dropped, but only if the field holds no data. */
    for (uint32_t i = 0; plan->forgotten >> i != 0; i++) {
        if ((plan->forgotten >> i & 1) == 0 || field_is_zero(&plan->from->fields[i], from)) continue;
        *ret_lost = path_format(&(struct path){parent, plan->from->fields[i].name, 0});
        return false;
    }

    for (uint32_t i = 0; i < plan->to->field_count; i++) {
        if (plan->sources[i] == 0) continue;

        const struct lockstep_field *field = &plan->to->fields[i];
        const struct lockstep_field *source = &plan->from->fields[plan->sources[i] - 1];
        uint32_t count = field_count(source, from);
        field_set_count(field, to, count);

        for (uint32_t k = 0; k < count; k++) {
            char *item = to + field_item_offset(field, k);
            if (field->layout == NULL)
                item_convert(source, from, k, field, item);
            else if (!struct_convert(conversion, &conversion->structs[plan->nested[i]],
                                     from + field_item_offset(source, k), item, &(struct path){parent, field->name, 0},
                                     ret_lost))
                return false;
        }
    }
    return true;
}

bool conversion_run(const struct conversion *conversion, const void *from, void *to, struct path_text *ret_lost)
{
    memset(to, 0, conversion->structs[0].to->bytes);
    return struct_convert(conversion, &conversion->structs[0], from, to, NULL, ret_lost);
}
