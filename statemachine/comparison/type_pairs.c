/* SPDX-License-Identifier: Apache-2.0 */
/* type_pairs.c - see type_pairs.h.
 *
 * The wire format has only numbers, so names are the only evidence of what a number means. A name that both versions
 * have must keep its number. A name that only one version has counts as renamed, which is harmless.
 *
 * Source: "Updating A Message Type" in protobuf's language guide. */
#include "statemachine/comparison/type_pairs.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/comparison/names.h"

#define WELL_KNOWN_PACKAGE "google.protobuf."

/* --- types --- */

static bool type_is_well_known(struct slice name)
{
    return slice_take(&name, WELL_KNOWN_PACKAGE);
}

/* Whether a field has switched between two types that exist side by side. Otherwise its type may have been renamed. */
static bool types_are_distinct(const struct type_pairs *pairs, struct slice old_name, struct slice new_name)
{
    struct message_type type;
    if (old_name.size == 0 || slice_equals(old_name, new_name)) return false;
    if (type_is_well_known(old_name) || type_is_well_known(new_name)) return true;

    return message_type_find(declarations_descriptors(pairs->new), old_name, &type) ||
           message_type_find(declarations_descriptors(pairs->old), new_name, &type);
}

/* These two have the same fields, but other meanings. */
static bool type_is_time(struct slice name)
{
    return slice_is(name, WELL_KNOWN_PACKAGE "Timestamp") || slice_is(name, WELL_KNOWN_PACKAGE "Duration");
}

/* A similar name needs no mention. */
static void field_pair_note_rename(struct field_pair *field, struct slice old_name, struct slice new_name)
{
    if (field->renamed_from.size > 0 || names_are_alike(old_name, new_name) || names_are_similar(old_name, new_name))
        return;

    field->renamed_from = old_name;
    field->renamed_to = new_name;
}

/* --- enums --- */

struct enum_values {
    struct message_enum_value *items; /* sorted by number */
    size_t count;
    size_t prefix_bytes; /* that all names share, such as STATUS_ */
};

static int numbers_compare(int64_t first, int64_t second)
{
    return (first > second) - (first < second);
}

static int enum_values_compare(const void *first, const void *second)
{
    return numbers_compare(((const struct message_enum_value *)first)->number,
                           ((const struct message_enum_value *)second)->number);
}

static size_t enum_values_common_prefix(const struct enum_values *values)
{
    const struct slice first = values->items[0].name;
    size_t common = first.size;
    for (size_t i = 1; i < values->count; i++) {
        const struct slice name = values->items[i].name;
        size_t equal = 0;
        while (equal < MIN(common, name.size) && name.data[equal] == first.data[equal]) equal++;
        common = equal;
    }

    while (common > 0 && first.data[common - 1] != '_') common--;
    return common;
}

/* Returns false if memory has run out. Free `items` in either case. */
static bool enum_values_load(const struct message_type *type, struct enum_values *ret)
{
    const struct lockstep_wire start = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    struct message_enum_value value;
    size_t count = 0;
    for (struct lockstep_wire wire = start; message_enum_next(&wire, &value);) count++;

    *ret = (struct enum_values){.items = calloc(count + 1, sizeof value)};
    if (ret->items == nullptr) return false;

    for (struct lockstep_wire wire = start; ret->count < count && message_enum_next(&wire, &value);)
        ret->items[ret->count++] = value;

    qsort(ret->items, ret->count, sizeof value, enum_values_compare);
    ret->prefix_bytes = enum_values_common_prefix(ret);
    return true;
}

static struct slice enum_value_stem(const struct enum_values *values, const struct message_enum_value *value)
{
    return slice_between(value->name.data + values->prefix_bytes, value->name.data + value->name.size);
}

/* Both return NULL if there is none. */
static const struct message_enum_value *enum_values_find_number(const struct enum_values *values, int32_t number)
{
    const struct message_enum_value wanted = {.number = number};
    return bsearch(&wanted, values->items, values->count, sizeof wanted, enum_values_compare);
}

static const struct message_enum_value *enum_values_find_name(const struct enum_values *values, struct slice name)
{
    for (const struct message_enum_value *value = values->items; value < values->items + values->count; value++)
        if (names_are_alike(value->name, name)) return value;
    return nullptr;
}

/* Find the namesake of a value of the other version. PAID is the same value as STATUS_PAID or ORDER_PAID, unless both
 * versions have that name too. NULL = there is none. */
static const struct message_enum_value *enum_values_find_namesake(const struct enum_values *values,
                                                                  const struct enum_values *others,
                                                                  const struct message_enum_value *other)
{
    const struct message_enum_value *found = enum_values_find_name(values, other->name);
    if (found != nullptr) return found;

    /* Of S_PAID and S_NOT_PAID, the former is closer to PAID. */
    size_t closest = SIZE_MAX;
    for (const struct message_enum_value *value = values->items; value < values->items + values->count; value++) {
        const bool has_same_stem = names_are_alike(enum_value_stem(values, value), enum_value_stem(others, other));
        if (!has_same_stem && !names_are_similar(value->name, other->name)) continue;
        if (enum_values_find_name(others, value->name) != nullptr) continue;

        const size_t longer = MAX(value->name.size, other->name.size);
        const size_t distance = has_same_stem ? 0 : longer - MIN(value->name.size, other->name.size);
        if (distance > closest || (distance == closest && value->number != other->number)) continue;

        found = value;
        closest = distance;
    }
    return found;
}

/* Whether the values that have other names may be the old ones. If no name is left, then the enum itself must have kept
 * its name and its size. */
static bool enum_may_rename_values(const struct type_pairs *pairs, const struct field_pair *field,
                                   const struct enum_values *old, const struct enum_values *new)
{
    if (types_are_distinct(pairs, field->old.type, field->new.type)) return false;
    if (old->count == new->count && !names_differ_beyond_scope(field->old.type, field->new.type)) return true;

    /* Nearly every enum has a namesake of an UNSPECIFIED. */
    for (const struct message_enum_value *value = old->items; value < old->items + old->count; value++) {
        const bool is_unspecified = name_is_unspecified(value->name) && old->count > 1;
        if (!is_unspecified && enum_values_find_namesake(new, old, value) != nullptr) return true;
    }
    return false;
}

/* successor  the new value with the old one's number */
static bool enum_value_keeps_meaning(const struct enum_values *old, const struct enum_values *new,
                                     const struct message_enum_value *value, const struct message_enum_value *successor,
                                     bool may_be_renamed)
{
    if (slice_equals(successor->name, value->name)) return true;

    const struct message_enum_value *namesake = enum_values_find_namesake(new, old, value);
    if (namesake != nullptr) return namesake->number == value->number;

    const struct message_enum_value *origin = enum_values_find_namesake(old, new, successor);
    return origin != nullptr ? origin->number == value->number : may_be_renamed;
}

static void field_pair_list_changed_values(struct field_pair *field, const struct enum_values *old,
                                           const struct enum_values *new, bool may_be_renamed)
{
    for (const struct message_enum_value *value = old->items; value < old->items + old->count; value++) {
        const struct message_enum_value *successor = enum_values_find_number(new, value->number);
        if (successor != nullptr && enum_value_keeps_meaning(old, new, value, successor, may_be_renamed)) {
            field_pair_note_rename(field, value->name, successor->name);
            continue;
        }

        field->changed_values[field->changed_value_count++] =
            (struct changed_value){value->number, value->name, successor != nullptr ? successor->name : slice_of("")};
        field->suspicions |= SUSPECT_ENUM_VALUE;
    }
}

/* Rows may still have a deleted value. */
static void field_pair_list_reused_values(struct field_pair *field, const struct message_type *old_enum,
                                          const struct enum_values *new)
{
    for (const struct message_enum_value *value = new->items; value < new->items + new->count; value++) {
        if (!message_enum_reserves_number(old_enum, value->number)) continue;

        field->changed_values[field->changed_value_count++] =
            (struct changed_value){value->number, slice_of("a deleted value"), value->name};
        field->suspicions |= SUSPECT_ENUM_VALUE;
    }
}

static int changed_values_compare(const void *first, const void *second)
{
    return numbers_compare(((const struct changed_value *)first)->number,
                           ((const struct changed_value *)second)->number);
}

static void field_pair_compare_enums(struct type_pairs *pairs, struct field_pair *field,
                                     const struct message_type *old_enum)
{
    struct enum_values old = {0};
    struct enum_values new = {0};
    if (enum_values_load(old_enum, &old) && enum_values_load(&field->new_enum, &new))
        field->changed_values = calloc(old.count + new.count + 1, sizeof *field->changed_values);

    if (field->changed_values != nullptr) {
        field_pair_list_changed_values(field, &old, &new, enum_may_rename_values(pairs, field, &old, &new));
        if (!pairs->is_rollback) field_pair_list_reused_values(field, old_enum, &new);
        qsort(field->changed_values, field->changed_value_count, sizeof *field->changed_values, changed_values_compare);
    } else {
        pairs->lacks_memory = true;
    }

    free(new.items);
    free(old.items);
}

/* --- defaults --- */

/* The number that an enum has while a message lacks the field. */
static int32_t enum_default(const struct message_field *field, const struct message_type *type)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    for (struct message_enum_value value; message_enum_next(&wire, &value);)
        if (field->default_text.size == 0 || slice_equals(value.name, field->default_text)) return value.number;
    return 0;
}

/* The default as protoc prints it, with "" for any kind of zero. The result may lie in `buffer`. */
static struct slice field_default(const struct message_field *field, const struct message_type *enum_type,
                                  struct text_bytes *buffer)
{
    struct slice text = field->default_text;
    if (field->kind == MESSAGE_STRING || field->kind == MESSAGE_BYTES) return text;

    if (field->kind == MESSAGE_ENUM) {
        text_format(buffer->text, sizeof buffer->text, "%d", enum_default(field, enum_type));
        text = slice_of(buffer->text);
    }
    return slice_is(text, "0") || slice_is(text, "false") ? slice_of("") : text;
}

static bool field_pair_changes_default(const struct field_pair *field, const struct message_type *old_enum)
{
    struct text_bytes old_buffer;
    struct text_bytes new_buffer;
    if (!message_field_has_default(&field->old)) return false;

    return !slice_equals(field_default(&field->old, old_enum, &old_buffer),
                         field_default(&field->new, &field->new_enum, &new_buffer));
}

/* --- fields --- */

/* A pair whose fields are being compared. */
struct compared_types {
    struct type_pairs *pairs;
    struct type_pair *pair;
    struct message_type old, new;
    bool are_distinct;
};

static struct type_pair *type_pairs_add(struct type_pairs *pairs, struct slice old_name, struct slice new_name);

static bool type_pair_had_name(const struct type_pair *pair, struct slice name)
{
    for (const struct field_pair *field = pair->fields; field < pair->fields + pair->field_count; field++)
        if (field->old.number != 0 && names_are_alike(field->old.name, name)) return true;
    return false;
}

/* A field seems to be renamed. Returns the number of another old one whose new name fits better, as fee_cents does for fee;
 * 0 = there is none. */
static uint32_t field_pair_find_better_successor(const struct type_pair *pair, const struct field_pair *field)
{
    if (names_are_similar(field->old.name, field->new.name)) return 0;

    for (const struct field_pair *other = pair->fields; other < pair->fields + pair->field_count; other++)
        if (other->old.number != 0 && names_are_similar(field->old.name, other->new.name) &&
            !type_pair_had_name(pair, other->new.name))
            return other->number;
    return 0;
}

static void field_pair_compare_names(const struct compared_types *types, struct field_pair *field)
{
    const struct type_pair *pair = types->pair;
    if (field->old.number == 0 || names_are_alike(field->old.name, field->new.name)) return;

    for (const struct field_pair *other = pair->fields; other < pair->fields + pair->field_count; other++) {
        if (other->new.number != 0 && names_are_alike(other->new.name, field->old.name))
            field->moved_to = other->number;
        if (other->old.number != 0 && names_are_alike(other->old.name, field->new.name))
            field->suspicions |= SUSPECT_MOVED;
    }

    const bool is_replaced = field->new.number != 0;
    if (is_replaced && field->moved_to == 0) field->moved_to = field_pair_find_better_successor(pair, field);
    if (field->moved_to != 0 || (is_replaced && types->are_distinct)) field->suspicions |= SUSPECT_MOVED;

    if (is_replaced && (field->suspicions & SUSPECT_MOVED) == 0)
        field_pair_note_rename(field, field->old.name, field->new.name);
}

static void field_pair_compare_oneofs(const struct type_pair *pair, struct field_pair *field)
{
    if (field->old.oneof == 0 && field->new.oneof == 0) return;

    for (const struct field_pair *other = pair->fields; other < pair->fields + pair->field_count; other++) {
        const bool was_exclusive = field->old.oneof != 0 && other->old.oneof == field->old.oneof;
        const bool is_exclusive = field->new.oneof != 0 && other->new.oneof == field->new.oneof;
        if (other == field) continue;

        if (is_exclusive && !was_exclusive) field->suspicions |= SUSPECT_ONEOF;
        if (was_exclusive && field->new.number == 0 && other->new.oneof != 0) field->suspicions |= SUSPECT_LOST_MEMBER;
    }
}

/* Whether every value has the same meaning in the new field, as far as the kinds can tell. */
static bool field_pair_keeps_values(const struct field_pair *field)
{
    const enum message_kind new = field->new.kind;
    if (type_is_time(field->old.type) && type_is_time(field->new.type))
        return slice_equals(field->old.type, field->new.type);
    if (field->old.kind == new) return true;

    switch (field->old.kind) {
    case MESSAGE_BOOL:
        return new == MESSAGE_INT32 || new == MESSAGE_UINT32 || new == MESSAGE_INT64 || new == MESSAGE_UINT64;
    case MESSAGE_ENUM:
    case MESSAGE_INT32: return new == MESSAGE_INT32 || new == MESSAGE_INT64;
    case MESSAGE_UINT32: return new == MESSAGE_UINT64 || new == MESSAGE_INT64;
    case MESSAGE_SINT32: return new == MESSAGE_SINT64;
    case MESSAGE_STRING:
    case MESSAGE_NESTED: return new == MESSAGE_BYTES;
    default: return false;
    }
}

static bool field_is_map(const struct declarations *declarations, const struct message_field *field)
{
    struct message_type type;
    if (!field->is_repeated || field->kind != MESSAGE_NESTED) return false;

    return message_type_find(declarations_descriptors(declarations), field->type, &type) &&
           message_type_is_map_entry(&type);
}

/* Both versions have the field's number. */
static void field_pair_compare_types(struct type_pairs *pairs, struct field_pair *field)
{
    struct message_type old_enum = {0};
    if (field->old.kind == MESSAGE_ENUM &&
        message_type_find(declarations_descriptors(pairs->old), field->old.type, &old_enum))
        field->default_value = enum_default(&field->old, &old_enum);

    if (old_enum.descriptor.size > 0 && field->new_enum.descriptor.size > 0)
        field_pair_compare_enums(pairs, field, &old_enum);

    if (!field_pair_keeps_values(field)) field->suspicions |= SUSPECT_RETYPED;
    if (field->old.is_repeated && !field->new.is_repeated) field->suspicions |= SUSPECT_SINGULAR;

    /* A row has the first value of an enum without storing it, and only a number or an enum can still tell that. */
    const bool is_text = field->new.kind == MESSAGE_STRING || field->new.kind == MESSAGE_BYTES;
    if (old_enum.descriptor.size > 0 && (is_text || field->new.kind == MESSAGE_NESTED))
        field->retypes_default = !name_is_unspecified(message_enum_name(&old_enum, field->default_value));

    if (field_pair_changes_default(field, &old_enum)) field->suspicions |= SUSPECT_DEFAULT;

    if (field->old.is_repeated && field_is_map(pairs->new, &field->new) && !field_is_map(pairs->old, &field->old))
        field->suspicions |= SUSPECT_KEYED;
}

/* Only the new version has the field's number. Only in a rollback is it certain that a deleted field itself comes back. */
static void field_pair_compare_addition(const struct compared_types *types, struct field_pair *field)
{
    if (!types->pairs->is_rollback && message_type_reserves_number(&types->old, field->number))
        field->suspicions |= SUSPECT_RESERVED;

    field->suspicions |= SUSPECT_ADDED;
}

static void field_pair_compare(const struct compared_types *types, struct field_pair *field)
{
    struct type_pairs *pairs = types->pairs;
    field_pair_compare_names(types, field);
    field_pair_compare_oneofs(types->pair, field);

    /* The bytes of a deleted field stay in the rows, as after any rollback. */
    if (field->new.number == 0) {
        if (pairs->new->drops_nested_fields != 0) field->suspicions |= SUSPECT_DROPPED;
        return;
    }

    if (field->new.kind == MESSAGE_ENUM)
        (void)message_type_find(declarations_descriptors(pairs->new), field->new.type, &field->new_enum);
    if (field->new.is_required && !field->old.is_required) field->suspicions |= SUSPECT_REQUIRED;

    if (field->old.number != 0)
        field_pair_compare_types(pairs, field);
    else
        field_pair_compare_addition(types, field);

    const bool may_hold_message =
        field->old.number == 0 || field->old.kind == MESSAGE_NESTED || field->old.kind == MESSAGE_BYTES;
    if (field->new.kind == MESSAGE_NESTED && may_hold_message)
        field->inner = type_pairs_add(pairs, field->old.type, field->new.type);
}

/* --- messages --- */

static int field_pairs_compare(const void *first, const void *second)
{
    return numbers_compare(((const struct field_pair *)first)->number, ((const struct field_pair *)second)->number);
}

struct field_pair *type_pair_find_field(const struct type_pair *pair, uint32_t number)
{
    /* Most messages number their fields from 1, without gaps. */
    if (number - 1 < pair->field_count && pair->fields[number - 1].number == number) return &pair->fields[number - 1];

    size_t low = 0;
    size_t high = pair->field_count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (pair->fields[middle].number == number) return &pair->fields[middle];

        if (pair->fields[middle].number < number)
            low = middle + 1;
        else
            high = middle;
    }
    return nullptr;
}

const struct changed_value *field_pair_find_value(const struct field_pair *field, int32_t number)
{
    const struct changed_value wanted = {.number = number};
    if (field->changed_value_count == 0) return nullptr;

    return bsearch(&wanted, field->changed_values, field->changed_value_count, sizeof wanted, changed_values_compare);
}

static size_t message_type_count_fields(const struct message_type *type)
{
    struct lockstep_wire wire = lockstep_wire_of(type->descriptor.data, type->descriptor.size);
    size_t count = 0;
    for (struct message_field field; message_field_next(type, &wire, &field);) count++;
    return count;
}

/* Give the pair a field for each number of either type. Returns false if memory has run out. */
static bool type_pair_load_fields(const struct compared_types *types)
{
    struct type_pair *pair = types->pair;
    const size_t capacity = message_type_count_fields(&types->old) + message_type_count_fields(&types->new);
    pair->fields = calloc(capacity + 1, sizeof *pair->fields);
    if (pair->fields == nullptr) return false;

    struct lockstep_wire wire = lockstep_wire_of(types->old.descriptor.data, types->old.descriptor.size);
    for (struct message_field field; message_field_next(&types->old, &wire, &field);)
        pair->fields[pair->field_count++] = (struct field_pair){.number = field.number, .old = field};
    qsort(pair->fields, pair->field_count, sizeof *pair->fields, field_pairs_compare);

    size_t count = pair->field_count;
    wire = lockstep_wire_of(types->new.descriptor.data, types->new.descriptor.size);
    for (struct message_field field; message_field_next(&types->new, &wire, &field);) {
        struct field_pair *known = type_pair_find_field(pair, field.number);
        if (known != nullptr)
            known->new = field;
        else
            pair->fields[count++] = (struct field_pair){.number = field.number, .new = field};
    }

    pair->field_count = count;
    qsort(pair->fields, pair->field_count, sizeof *pair->fields, field_pairs_compare);
    return true;
}

/* If neither the type nor any of several fields has kept its name, then this is another type. */
static bool type_pair_renames_everything(const struct type_pair *pair)
{
    size_t renamed_count = 0;
    for (const struct field_pair *field = pair->fields; field < pair->fields + pair->field_count; field++) {
        if (field->old.number == 0 || field->new.number == 0) continue;
        if (names_are_alike(field->old.name, field->new.name) || names_are_similar(field->old.name, field->new.name))
            return false;

        renamed_count++;
    }
    return renamed_count > 1 && names_differ_beyond_scope(pair->old_name, pair->new_name);
}

/* Adds the pairs of the nested types, without comparing them yet. */
static void type_pair_compare(struct type_pairs *pairs, struct type_pair *pair)
{
    const struct slice old_set = declarations_descriptors(pairs->old);
    const struct slice new_set = declarations_descriptors(pairs->new);
    const bool was_typed = pair->old_name.size > 0;

    pair->is_any = slice_is(pair->new_name, WELL_KNOWN_PACKAGE "Any") &&
                   (!was_typed || slice_equals(pair->old_name, pair->new_name));
    if (pair->is_any) {
        pair->has_suspects = !slice_equals(old_set, new_set);
        return;
    }

    struct compared_types types = {pairs, pair,
                                   .are_distinct = types_are_distinct(pairs, pair->old_name, pair->new_name)};
    if ((was_typed && !message_type_find(old_set, pair->old_name, &types.old)) ||
        !message_type_find(new_set, pair->new_name, &types.new)) {
        /* The well-known types never change, so descriptors may leave them out. */
        pair->is_undescribed = !slice_equals(pair->old_name, pair->new_name) || !type_is_well_known(pair->new_name);
        pair->has_suspects = pair->is_undescribed;
        return;
    }

    pairs->lacks_memory |= !type_pair_load_fields(&types);
    types.are_distinct |= type_pair_renames_everything(pair);
    for (size_t i = 0; i < pair->field_count; i++) field_pair_compare(&types, &pair->fields[i]);

    /* The old version may have kept fields that it does not know either. */
    pair->has_suspects = pairs->new->drops_nested_fields != 0 && pairs->old->drops_nested_fields == 0;
}

struct type_pair *type_pairs_find(const struct type_pairs *pairs, struct slice old_name, struct slice new_name)
{
    for (struct type_pair *pair = pairs->first; pair != nullptr; pair = pair->next)
        if (slice_equals(pair->new_name, new_name) && slice_equals(pair->old_name, old_name)) return pair;
    return nullptr;
}

static struct type_pair *type_pairs_add(struct type_pairs *pairs, struct slice old_name, struct slice new_name)
{
    if (old_name.size == 0) old_name = slice_of("");

    struct type_pair *known = type_pairs_find(pairs, old_name, new_name);
    if (known != nullptr) return known;

    struct type_pair *pair = calloc(1, sizeof *pair + old_name.size + new_name.size);
    pairs->lacks_memory |= pair == nullptr;
    if (pair == nullptr) return nullptr;

    pair->old_name = slice_of_bytes(memcpy(pair->names, old_name.data, old_name.size), old_name.size);
    pair->new_name = slice_of_bytes(memcpy(pair->names + old_name.size, new_name.data, new_name.size), new_name.size);

    *(pairs->last != nullptr ? &pairs->last->next : &pairs->first) = pair;
    pairs->last = pair;
    return pair;
}

/* Mark each pair from `first` on that has a suspect, or contains a marked pair. Returns whether any mark is new. */
static bool type_pairs_spread_suspicion(struct type_pair *first)
{
    bool has_spread = false;
    for (struct type_pair *pair = first; pair != nullptr; pair = pair->next) {
        for (size_t i = 0; i < pair->field_count && !pair->has_suspects; i++) {
            const struct field_pair *field = &pair->fields[i];
            pair->has_suspects = field->suspicions != 0 || (field->inner != nullptr && field->inner->has_suspects);
            has_spread |= pair->has_suspects;
        }
    }
    return has_spread;
}

struct type_pair *type_pairs_get(struct type_pairs *pairs, struct slice old_name, struct slice new_name)
{
    const struct type_pair *last_known = pairs->last;
    struct type_pair *wanted = type_pairs_add(pairs, old_name, new_name);
    if (pairs->last == last_known) return wanted;

    /* The list grows as the fields of one type name further types, which may also contain each other. */
    for (struct type_pair *pair = wanted; pair != nullptr; pair = pair->next) type_pair_compare(pairs, pair);
    while (type_pairs_spread_suspicion(wanted)) continue;
    return wanted;
}

void type_pairs_close(struct type_pairs *pairs)
{
    while (pairs->first != nullptr) {
        struct type_pair *pair = pairs->first;
        pairs->first = pair->next;

        for (size_t i = 0; i < pair->field_count; i++) free(pair->fields[i].changed_values);
        free(pair->fields);
        free(pair);
    }
    pairs->last = nullptr;
}
