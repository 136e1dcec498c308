/* SPDX-License-Identifier: Apache-2.0 */
/* pb_json.c - builds the protobuf request of a runtime method from named values or from a JSON object, and writes a
 * message as JSON. Only fields that are neither repeated nor messages can be set. See pb_json.h. */
#include "statemachine/records/pb_json.h"

#include <stdlib.h>

#include "base/text.h"

static bool pb_field_is_simple(const struct pb_field *field)
{
    return field->kind != PB_MESSAGE && !field->is_repeated;
}

static const struct pb_field *pb_builder_find(const struct pb_builder *builder, struct slice name)
{
    const struct pb_field *fields = builder->type->fields;
    const char *separator = "; there are ";
    for (uint32_t i = 0; i < builder->type->field_count; i++)
        if (pb_field_is_simple(&fields[i]) && slice_is(name, fields[i].name)) return &fields[i];

    /* List the fields that could still be given. */
    reason_format(builder->why, "there is no `%.*s` here", SLICE_SHOWN(name));
    for (uint32_t i = 0; i < builder->type->field_count; i++) {
        if (!pb_field_is_simple(&fields[i]) || (builder->given >> i & 1) != 0) continue;
        text_append(builder->why, WHY_BYTES, "%s%s", separator, fields[i].name);
        separator = ", ";
    }
    return NULL;
}

static const char *pb_field_expected_value(const struct pb_field *field)
{
    if (field->kind == PB_BOOL) return "true or false";
    return field->kind == PB_UINT32 ? "a whole number below 2^32" : "a whole number";
}

bool pb_builder_put(struct pb_builder *builder, struct slice name, struct slice value)
{
    const struct pb_field *field = pb_builder_find(builder, name);
    union pb_any message;
    if (field == NULL) return false;

    const uint32_t bit = 1u << (field - builder->type->fields);
    if ((builder->given & bit) != 0) return reason_format(builder->why, "`%s` is given twice", field->name);
    builder->given |= bit;

    /* Encode a message that has only this field. Concatenated protobuf messages merge into one. */
    memcpy(&message, builder->type->empty, builder->type->bytes);
    const bool is_bool = field->kind == PB_BOOL;
    const uint64_t number = is_bool && slice_is(value, "true") ? 1 : slice_to_number(value);
    const bool is_zero = value.size == 0 || slice_is(value, "0") || (is_bool && slice_is(value, "false"));

    if (field->kind > PB_FIXED64)
        memcpy((char *)&message + field->offset, &value, sizeof value);
    else if ((number == 0 && !is_zero) || (is_bool && number > 1) || !pb_set_number(field, &message, number))
        return reason_format(builder->why, "`%s` takes %s", field->name, pb_field_expected_value(field));

    return pb_append_as(builder->type, builder->to, &message) || reason_format(builder->why, "the request is too long");
}

static bool pb_builder_read_member(struct pb_builder *builder, struct slice name, struct slice value)
{
    const struct pb_field *field = pb_builder_find(builder, name);
    struct scan scan = scan_of(value.data, value.size, builder->why);
    if (field == NULL) return false;

    if (slice_is(value, "null") && !field->is_optional) return pb_builder_put(builder, name, slice_of(""));
    if (value.data[0] != '"' && field->kind != PB_JSON && strchr("[{n", value.data[0]) != NULL)
        return reason_format(builder->why, "`%s` takes a string, a number, true or false", field->name);
    if (value.data[0] != '"') return pb_builder_put(builder, name, value);

    char *text = malloc(value.size);
    bool is_put = text != NULL && scan_string(&scan, text, (uint32_t)value.size)
                      ? pb_builder_put(builder, name, slice_of(text))
                      : reason_format(builder->why, "`%s` has U+0000 or a wrong escape", field->name);
    free(text);
    return is_put;
}

bool pb_builder_read(struct pb_builder *builder, struct slice object)
{
    struct scan scan = scan_of(object.data, object.size, builder->why);
    if (!scan_is_at_end(&scan) && !slice_is_json_object(object))
        return reason_format(builder->why, "write the fields as a JSON object");

    for (struct slice name, value; scan_any_field(&scan, &name, &value);)
        if (!pb_builder_read_member(builder, name, value)) return false;
    return true;
}

/* --- writing --- */

static void pb_json_write_slice(struct json *json, const char *key, enum pb_field_kind kind, struct slice word)
{
    if (kind == PB_JSON && slice_is_json_object(word))
        json_verbatim(json, key, word.data, word.size);
    else
        json_bytes(json, key, (const uint8_t *)word.data, word.size);
}

static void pb_json_write_list(struct json *json, const struct pb_field *field, struct pb_list list)
{
    union {
        union pb_any message;
        struct slice word;
    } item;

    json_array(json, field->name);
    while (pb_next_as(field->message, &list, &item))
        if (field->message != NULL)
            pb_json_write(json, NULL, field->message, &item);
        else
            pb_json_write_slice(json, NULL, field->kind, item.word);
    json_end(json);
}

void pb_json_write(struct json *json, const char *key, const struct pb_type *type, const void *message)
{
    json_object(json, key);
    for (uint32_t i = 0; i < type->field_count; i++) {
        const struct pb_field *field = &type->fields[i];
        const void *member = (const char *)message + field->offset;

        if (field->is_repeated)
            pb_json_write_list(json, field, *(const struct pb_list *)member);
        else if (field->kind == PB_MESSAGE && pb_bytes_as(field->message, member) > 0)
            pb_json_write(json, field->name, field->message, member);
        else if (field->kind == PB_BOOL)
            json_bool(json, field->name, pb_number(field, message) != 0);
        else if (field->kind == PB_ENUM)
            json_text(json, field->name, pb_enum_name(field->values, (uint32_t)pb_number(field, message)));
        else if (field->kind == PB_FIXED64)
            json_id(json, field->name, pb_number(field, message));
        else if (field->kind < PB_FIXED64)
            json_number(json, field->name, pb_number(field, message));
        else if (field->kind != PB_MESSAGE && ((const struct slice *)member)->data != NULL)
            pb_json_write_slice(json, field->name, field->kind, *(const struct slice *)member);
    }
    json_end(json);
}
