/* SPDX-License-Identifier: Apache-2.0 */
/* suspects.c - see suspects.h. */
#include "statemachine/comparison/suspects.h"

#include <inttypes.h>

#include "base/text.h"

#define SAY(finding, ...) text_append((finding)->text, sizeof(finding)->text, __VA_ARGS__)

static struct slice field_type_name(const struct message_field *field)
{
    static const char *const names[] = {
        [MESSAGE_DOUBLE] = "double",     [MESSAGE_FLOAT] = "float",   [MESSAGE_INT64] = "int64",
        [MESSAGE_UINT64] = "uint64",     [MESSAGE_INT32] = "int32",   [MESSAGE_FIXED64] = "fixed64",
        [MESSAGE_FIXED32] = "fixed32",   [MESSAGE_BOOL] = "bool",     [MESSAGE_STRING] = "string",
        [MESSAGE_BYTES] = "bytes",       [MESSAGE_UINT32] = "uint32", [MESSAGE_SFIXED32] = "sfixed32",
        [MESSAGE_SFIXED64] = "sfixed64", [MESSAGE_SINT32] = "sint32", [MESSAGE_SINT64] = "sint64",
    };

    const bool is_scalar = (size_t)field->kind < sizeof names / sizeof names[0] && names[field->kind] != nullptr;
    return is_scalar ? slice_of(names[field->kind]) : field->type;
}

static void suspect_describe_move(const struct field_pair *field, struct finding *to)
{
    if (field->moved_to != 0)
        SAY(to, "moves from number %" PRIu32 " to %" PRIu32, field->number, field->moved_to);
    else
        SAY(to, "is read as %.*s", SLICE_WHOLE(field->new.name));
}

static void suspect_describe_value(const struct changed_value *value, struct finding *to)
{
    if (value->new_name.size == 0)
        SAY(to, "loses the value %.*s", SLICE_WHOLE(value->old_name));
    else
        SAY(to, "reads %.*s as %.*s", SLICE_WHOLE(value->old_name), SLICE_WHOLE(value->new_name));
}

static void suspect_describe_change(const struct suspect *suspect, struct finding *to)
{
    const struct field_pair *field = suspect->field;
    const struct slice old_type = field_type_name(&field->old);
    const struct slice new_type = field_type_name(&field->new);

    switch (suspect->kind) {
    case SUSPECT_MOVED: suspect_describe_move(field, to); break;
    case SUSPECT_RETYPED: SAY(to, "changes from %.*s to %.*s", SLICE_WHOLE(old_type), SLICE_WHOLE(new_type)); break;
    case SUSPECT_SINGULAR: SAY(to, "is no longer repeated"); break;
    case SUSPECT_KEYED: SAY(to, "becomes a map, which keeps neither the order nor equal keys"); break;
    case SUSPECT_ENUM_VALUE: suspect_describe_value(suspect->value, to); break;
    case SUSPECT_DEFAULT: SAY(to, "gets another default"); break;
    case SUSPECT_REQUIRED: SAY(to, "becomes required"); break;
    case SUSPECT_ONEOF: SAY(to, "shares a oneof with another field that may be set"); break;
    case SUSPECT_LOST_MEMBER: SAY(to, "is deleted from its oneof, which then seems to be empty"); break;
    case SUSPECT_RESERVED:
        SAY(to, "gets the values of a deleted field, whose number %" PRIu32 " was reserved", field->number);
        break;
    case SUSPECT_ADDED:
        SAY(to, "reuses the number %" PRIu32 " of a deleted field, whose values are not %.*s", field->number,
            SLICE_WHOLE(new_type));
        break;
    case SUSPECT_DROPPED:
    case SUSPECT_LOST_TYPE: break;
    }
}

struct finding suspect_describe(const struct suspect *suspect)
{
    const struct field_pair *field = suspect->field;
    struct finding text = {""};

    if (suspect->kind == SUSPECT_LOST_TYPE) {
        SAY(&text, "an Any holds a %.*s, which is deleted or renamed", SLICE_WHOLE(suspect->type));
        return text;
    }

    if (field == nullptr)
        SAY(&text, "field %" PRIu32 " of %.*s ", suspect->number, SLICE_WHOLE(suspect->pair->new_name));
    else if (field->old.number != 0)
        SAY(&text, "%.*s.%.*s ", SLICE_WHOLE(suspect->pair->old_name), SLICE_WHOLE(field->old.name));
    else
        SAY(&text, "%.*s.%.*s ", SLICE_WHOLE(suspect->pair->new_name), SLICE_WHOLE(field->new.name));

    if (field == nullptr || suspect->kind == SUSPECT_DROPPED)
        SAY(&text,
            "is unknown to the new version, whose put() erases it; with update() of lockstep 0.7, Rust keeps it");
    else
        suspect_describe_change(suspect, &text);
    return text;
}

bool suspect_of_field(const struct type_pair *pair, const struct field_pair *field, struct suspect *ret)
{
    /* A oneof that gains a new field is as harmless as any other addition. */
    bool joins_old_field = false;
    for (size_t i = 0; (field->suspicions & SUSPECT_ONEOF) != 0 && i < pair->field_count; i++) {
        const struct field_pair *other = &pair->fields[i];
        const bool was_apart = field->old.oneof == 0 || other->old.oneof != field->old.oneof;
        joins_old_field |= other != field && other->old.number != 0 && other->new.oneof == field->new.oneof &&was_apart;
    }

    uint32_t notable = field->suspicions & (SUSPECT_ADDED - 1);
    if (!joins_old_field || field->old.number == 0) notable &= ~(uint32_t)SUSPECT_ONEOF;
    if (notable == 0) return false;

    const uint32_t lowest = notable & (0 - notable);
    *ret = (struct suspect){pair, field, field->number, (enum suspicion)lowest, .value = field->changed_values};
    return true;
}
