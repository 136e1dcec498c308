/* SPDX-License-Identifier: Apache-2.0 */
/* misreadings.c - see misreadings.h. The rows are untrusted bytes, and no code of the plugin runs here.
 * Source: the protobuf project's encoding document. */
#include "statemachine/comparison/misreadings.h"

#include <sys/param.h>
#include <xxhash.h>

#include "base/text.h"

/* No protobuf library reads deeper messages. */
constexpr unsigned COMPARED_NESTING_MAX = 100;

/* The field numbers of google.protobuf.Any, and of the entry of a map. */
enum { ANY_TYPE_URL = 1, ANY_VALUE = 2, MAP_ENTRY_KEY = 1 };

/* --- values --- */

/* A scalar as the application sees it. Integers of all kinds compare by their value. */
struct scalar {
    enum : uint8_t { SCALAR_POSITIVE, SCALAR_NEGATIVE, SCALAR_FLOATING } sort;
    uint64_t bits;
};

static struct scalar scalar_of_signed(int64_t number)
{
    return (struct scalar){number < 0 ? SCALAR_NEGATIVE : SCALAR_POSITIVE, (uint64_t)number};
}

static struct scalar scalar_of_zigzag(uint64_t bits)
{
    return scalar_of_signed((int64_t)((bits >> 1) ^ (0 - (bits & 1))));
}

static struct scalar scalar_read(enum message_kind kind, uint64_t bits)
{
    switch (kind) {
    case MESSAGE_BOOL: return (struct scalar){SCALAR_POSITIVE, bits != 0};
    case MESSAGE_ENUM:
    case MESSAGE_INT32:
    case MESSAGE_SFIXED32: return scalar_of_signed((int32_t)bits);
    case MESSAGE_INT64:
    case MESSAGE_SFIXED64: return scalar_of_signed((int64_t)bits);
    case MESSAGE_SINT32: return scalar_of_zigzag((uint32_t)bits);
    case MESSAGE_SINT64: return scalar_of_zigzag(bits);
    case MESSAGE_UINT32: return (struct scalar){SCALAR_POSITIVE, (uint32_t)bits};
    case MESSAGE_FLOAT:
    case MESSAGE_DOUBLE: return (struct scalar){bits != 0 ? SCALAR_FLOATING : SCALAR_POSITIVE, bits};
    default: return (struct scalar){SCALAR_POSITIVE, bits};
    }
}

/* Whether a field of this kind could have written these bits. */
static bool scalar_fits(enum message_kind kind, uint64_t bits)
{
    switch (kind) {
    case MESSAGE_BOOL: return bits <= 1;
    case MESSAGE_ENUM:
    case MESSAGE_INT32: return (int64_t)bits == (int32_t)bits;
    case MESSAGE_SINT32:
    case MESSAGE_UINT32: return bits <= UINT32_MAX;
    default: return true;
    }
}

static enum lockstep_wire_type kind_wire_type(enum message_kind kind)
{
    switch (kind) {
    case MESSAGE_DOUBLE:
    case MESSAGE_FIXED64:
    case MESSAGE_SFIXED64: return LOCKSTEP_WIRE_FIXED64;
    case MESSAGE_FLOAT:
    case MESSAGE_FIXED32:
    case MESSAGE_SFIXED32: return LOCKSTEP_WIRE_FIXED32;
    case MESSAGE_STRING:
    case MESSAGE_BYTES:
    case MESSAGE_NESTED: return LOCKSTEP_WIRE_BYTES;
    default: return LOCKSTEP_WIRE_VARINT;
    }
}

static bool packed_take(struct lockstep_wire *packed, enum lockstep_wire_type type, uint64_t *ret_bits)
{
    if (type == LOCKSTEP_WIRE_VARINT) return lockstep_wire_take_varint(packed, ret_bits);
    return lockstep_wire_take_fixed(packed, type == LOCKSTEP_WIRE_FIXED32 ? 4 : 8, ret_bits);
}

static bool message_is_well_formed(struct lockstep_wire wire)
{
    for (struct lockstep_wire_field item; wire.at != wire.end;)
        if (lockstep_wire_next(&wire, &item) != 1) return false;
    return true;
}

/* Whether the keys of two entries are in the order in which a map would have them. */
static bool entries_ascend(const struct field_pair *field, struct lockstep_wire_field first,
                           struct lockstep_wire_field second)
{
    const struct field_pair *key =
        field->inner != nullptr ? type_pair_find_field(field->inner, MAP_ENTRY_KEY) : nullptr;
    if (key == nullptr) return false;

    first = message_last(message_bytes(first), MAP_ENTRY_KEY);
    second = message_last(message_bytes(second), MAP_ENTRY_KEY);
    if (key->new.kind == MESSAGE_STRING) {
        const int order = memcmp(message_bytes(first).data, message_bytes(second).data, MIN(first.count, second.count));
        return order != 0 ? order < 0 : first.count < second.count;
    }

    const struct scalar low = scalar_read(key->new.kind, first.value);
    const struct scalar high = scalar_read(key->new.kind, second.value);
    return low.sort != high.sort ? low.sort == SCALAR_NEGATIVE : low.bits < high.bits;
}

/* --- results --- */

/* NULL = the list is full, or nothing was wrong before convert(). */
static struct misreading *misreadings_find(struct misreadings *misreadings, const struct suspect *suspect)
{
    const struct examined_row *row = misreadings->row;
    const bool is_converted = row->stage != ROW_UNTOUCHED;
    for (struct misreading *item = misreadings->items; item < misreadings->items + misreadings->count; item++)
        if (item->pair == suspect->pair && item->number == suspect->number && item->kind == suspect->kind &&
            item->is_converted == is_converted)
            return item;

    /* Converted rows may need no confirmation, so they must leave places for the others. */
    const size_t converted = misreadings->converted_count;
    const bool is_full = (is_converted ? converted : misreadings->count - converted) == MISREADINGS_MAX / 2;
    if (is_full || row->stage == ROW_AFTER_CONVERT) return nullptr;

    struct misreading *item = &misreadings->items[misreadings->count++];
    *item = (struct misreading){suspect->pair, suspect->number, suspect->kind, is_converted,
                                .change = suspect_describe(suspect)};
    text_printable(item->first_key, sizeof item->first_key, row->key.data, row->key.size);
    misreadings->converted_count += is_converted ? 1 : 0;
    return item;
}

static void misreadings_add(struct misreadings *misreadings, const struct suspect *suspect)
{
    const enum row_stage stage = misreadings->row->stage;
    struct misreading *found = misreadings_find(misreadings, suspect);
    if (found == nullptr) return;

    if (stage != ROW_UNTOUCHED) {
        const struct lockstep_wire_field *item = &misreadings->item;
        const uint64_t hash = XXH3_64bits_withSeed(item->bytes, item->count, item->value + item->type);
        const uint64_t row_hash = XXH3_64bits_withSeed(misreadings->row->key.data, misreadings->row->key.size, hash);
        found->value_difference += stage == ROW_BEFORE_CONVERT ? hash : 0 - hash;
        found->row_difference += stage == ROW_BEFORE_CONVERT ? row_hash : 0 - row_hash;
    }

    if (stage != ROW_AFTER_CONVERT && found->last_row != misreadings->row_number) found->row_count++;
    found->last_row = misreadings->row_number;
}

static void misreadings_omit(struct misreadings *misreadings, struct slice type, const char *why)
{
    struct finding *omission = &misreadings->omission;
    if (omission->text[0] != 0) return;

    const struct slice key = misreadings->row->key;
    text_format(omission->text, sizeof omission->text, "%.*s, as in %.*s, was not compared, because %s",
                (int)MIN(type.size, 120), type.data, SLICE_SHOWN(key), why);
}

/* --- fields --- */

/* A field of the message that is being examined. */
struct examined_field {
    struct misreadings *misreadings;
    const struct type_pair *pair;
    struct field_pair *field;
};

static bool field_is_suspected(const struct examined_field *at, uint32_t suspicions)
{
    return (at->field->suspicions & suspicions) != 0;
}

static void field_report(const struct examined_field *at, enum suspicion kind)
{
    misreadings_add(at->misreadings, &(struct suspect){at->pair, at->field, at->field->number, .kind = kind});
}

static void field_note_inheritance(const struct examined_field *at)
{
    struct field_pair *field = at->field;
    const struct examined_row *row = at->misreadings->row;
    if (field->first_inheriting_key[0] != 0 || row->stage == ROW_AFTER_CONVERT || at->pair->old_name.size == 0) return;

    text_printable(field->first_inheriting_key, sizeof field->first_inheriting_key, row->key.data, row->key.size);
}

static void field_report_unreadable(const struct examined_field *at)
{
    field_report(at, at->field->old.number != 0 ? SUSPECT_RETYPED : SUSPECT_ADDED);
}

static void field_examine_enum_value(const struct examined_field *at, int32_t number)
{
    const struct changed_value *value = field_pair_find_value(at->field, number);
    if (value == nullptr) return;

    misreadings_add(at->misreadings,
                    &(struct suspect){at->pair, at->field, at->field->number, SUSPECT_ENUM_VALUE, .value = value});
}

static void field_examine_scalar(const struct examined_field *at, enum lockstep_wire_type type, uint64_t bits)
{
    const struct field_pair *field = at->field;
    if (field_is_suspected(at, SUSPECT_ENUM_VALUE)) field_examine_enum_value(at, (int32_t)bits);
    if (!field_is_suspected(at, SUSPECT_RETYPED | SUSPECT_ADDED)) return;

    const struct scalar old = scalar_read(field->old.kind, bits);
    const struct scalar new = scalar_read(field->new.kind, bits);
    const bool is_equal =
        field->old.number != 0 ? old.sort == new.sort &&old.bits == new.bits : scalar_fits(field->new.kind, bits);
    const bool is_named =
        field->new_enum.descriptor.size == 0 || message_enum_name(&field->new_enum, (int32_t)bits).size > 0;

    /* Nothing says which value of an enum stands for true. */
    const bool swaps_flag = (field->old.kind == MESSAGE_BOOL && field->new.kind == MESSAGE_ENUM) ||
                            (field->old.kind == MESSAGE_ENUM && field->new.kind == MESSAGE_BOOL);
    if (type != kind_wire_type(field->new.kind) || !is_equal || !is_named || swaps_flag) field_report_unreadable(at);
}

static void field_examine_packed(const struct examined_field *at, enum lockstep_wire_type type,
                                 struct lockstep_wire packed)
{
    if (field_is_suspected(at, SUSPECT_SINGULAR) && packed.at != packed.end) field_report(at, SUSPECT_SINGULAR);

    for (uint64_t bits; packed.at != packed.end;) {
        if (!packed_take(&packed, type, &bits)) {
            if (field_is_suspected(at, SUSPECT_ADDED)) field_report_unreadable(at);
            return;
        }
        field_examine_scalar(at, type, bits);
    }
}

/* A string, bytes, or a nested message. */
static void field_examine_bytes(const struct examined_field *at, struct lockstep_wire_field item)
{
    const struct field_pair *field = at->field;
    if (!field_is_suspected(at, SUSPECT_RETYPED | SUSPECT_ADDED)) return;

    /* Only plain bytes can have been meant as text or as a message. */
    bool is_readable = field->old.number == 0 || field->old.kind == MESSAGE_BYTES;
    if (field->new.kind == MESSAGE_STRING)
        is_readable = is_readable && text_is_utf8(item.bytes, item.count);
    else if (field->new.kind == MESSAGE_NESTED)
        is_readable = is_readable && message_is_well_formed(lockstep_wire_of(item.bytes, item.count));
    else
        is_readable = field->new.kind == MESSAGE_BYTES;

    if (!is_readable) field_report_unreadable(at);
}

static void field_examine_value(const struct examined_field *at, struct lockstep_wire_field item)
{
    const struct field_pair *field = at->field;
    const struct message_field *writer = field->old.number != 0 ? &field->old : &field->new;
    const enum lockstep_wire_type written_type = kind_wire_type(writer->kind);

    if (item.type != LOCKSTEP_WIRE_BYTES)
        field_examine_scalar(at, item.type, item.value);
    else if (writer->is_repeated && written_type != LOCKSTEP_WIRE_BYTES)
        field_examine_packed(at, written_type, lockstep_wire_of(item.bytes, item.count));
    else
        field_examine_bytes(at, item);
}

/* One occurrence of a suspected field. Each reports only its most serious suspicion. */
static void field_examine_item(const struct examined_field *at, struct lockstep_wire_field item, bool is_nested)
{
    struct field_usage *usage = &at->field->usage;
    const struct lockstep_wire_field previous = usage->last;
    if (usage->message != at->misreadings->message_number) usage->count = 0;
    *usage = (struct field_usage){at->misreadings->message_number, usage->count + 1, item};

    if (field_is_suspected(at, SUSPECT_ADDED)) field_note_inheritance(at);

    const bool is_surplus = usage->count > 1 && !at->field->new.is_repeated;
    if (field_is_suspected(at, SUSPECT_MOVED))
        field_report(at, SUSPECT_MOVED);
    else if (field_is_suspected(at, SUSPECT_RESERVED))
        field_report(at, SUSPECT_RESERVED);
    else if (field_is_suspected(at, SUSPECT_DROPPED) && is_nested)
        field_report(at, SUSPECT_DROPPED);
    else if (field_is_suspected(at, SUSPECT_LOST_MEMBER))
        field_report(at, SUSPECT_LOST_MEMBER);
    else if (field_is_suspected(at, SUSPECT_SINGULAR) && is_surplus)
        field_report(at, SUSPECT_SINGULAR);
    else if (field_is_suspected(at, SUSPECT_ADDED) && is_surplus)
        field_report(at, SUSPECT_ADDED);
    else if (field_is_suspected(at, SUSPECT_KEYED) && usage->count > 1 && !entries_ascend(at->field, previous, item))
        field_report(at, SUSPECT_KEYED);
    else
        field_examine_value(at, item);
}

static bool field_shares_oneof(const struct examined_field *at)
{
    for (const struct field_pair *other = at->pair->fields; other < at->field; other++)
        if (other->new.oneof == at->field->new.oneof && other->usage.message == at->field->usage.message) return true;
    return false;
}

/* What only the whole message shows about a suspected field. */
static void field_examine_presence(const struct examined_field *at)
{
    const struct field_pair *field = at->field;
    if (field->usage.message == at->misreadings->message_number) {
        if (field_is_suspected(at, SUSPECT_ONEOF) && field_shares_oneof(at)) field_report(at, SUSPECT_ONEOF);
        return;
    }

    /* proto3 does not store the first value of an enum. */
    if (field_is_suspected(at, SUSPECT_REQUIRED))
        field_report(at, SUSPECT_REQUIRED);
    else if (field->retypes_default && message_field_has_default(&field->old))
        field_report(at, SUSPECT_RETYPED);
    else if (field_is_suspected(at, SUSPECT_DEFAULT))
        field_report(at, SUSPECT_DEFAULT);
    else if (field_is_suspected(at, SUSPECT_ENUM_VALUE) && message_field_has_default(&field->old))
        field_examine_enum_value(at, field->default_value);
}

/* --- messages --- */

struct examined_message {
    struct type_pair *pair;
    struct slice bytes;
    unsigned depth;
    bool is_nested; /* it is parsed together with the message around it */
};

/* Replace an Any by the message in it. Returns false if there is nothing to compare. */
static bool message_unpack_any(struct misreadings *misreadings, struct examined_message *message)
{
    const struct slice url = message_bytes(message_last(message->bytes, ANY_TYPE_URL));
    const char *slash = memrchr(url.data, '/', url.size);
    const struct slice name = slash != nullptr ? slice_between(slash + 1, url.data + url.size) : url;
    if (name.size == 0) return false;

    struct type_pairs *pairs = misreadings->pairs;
    struct type_pair *pair = type_pairs_find(pairs, name, name);
    if (pair == nullptr || pair->is_undescribed) {
        struct message_type type;
        const bool was_known = message_type_find(declarations_descriptors(pairs->old), name, &type);
        const bool is_known = message_type_find(declarations_descriptors(pairs->new), name, &type);

        if (was_known && !is_known)
            misreadings_add(misreadings, &(struct suspect){message->pair, .kind = SUSPECT_LOST_TYPE, .type = name});
        if (!was_known && !is_known) misreadings_omit(misreadings, name, "no descriptors have this type of an Any");
        pair = is_known ? type_pairs_get(pairs, was_known ? name : slice_of(""), name) : nullptr;
    }

    *message = (struct examined_message){pair, message_bytes(message_last(message->bytes, ANY_VALUE)),
                                         message->depth + 1, .is_nested = false};
    return pair != nullptr;
}

static void message_examine_fields(struct misreadings *misreadings, const struct examined_message *message)
{
    const struct type_pairs *pairs = misreadings->pairs;
    const struct type_pair *pair = message->pair;
    const bool loses_unknown =
        message->is_nested && pairs->new->drops_nested_fields != 0 && pairs->old->drops_nested_fields == 0;
    misreadings->message_number++;

    struct lockstep_wire wire = lockstep_wire_of(message->bytes.data, message->bytes.size);
    for (struct lockstep_wire_field item; wire.at != wire.end;) {
        if (lockstep_wire_next(&wire, &item) != 1) {
            if (pair->old_name.size > 0)
                misreadings_omit(misreadings, pair->old_name, "it has a group, or is malformed");
            return;
        }

        misreadings->item = item;
        struct field_pair *field = type_pair_find_field(pair, item.number);
        if (field != nullptr && field->suspicions != 0)
            field_examine_item(&(struct examined_field){misreadings, pair, field}, item, message->is_nested);
        if (field == nullptr && loses_unknown)
            misreadings_add(misreadings, &(struct suspect){pair, .number = item.number, .kind = SUSPECT_DROPPED});
    }

    misreadings->item = (struct lockstep_wire_field){0};
    for (struct field_pair *field = pair->fields; field < pair->fields + pair->field_count; field++)
        if (field->suspicions != 0) field_examine_presence(&(struct examined_field){misreadings, pair, field});
}

/* NOLINTNEXTLINE(misc-no-recursion): the depth is at most COMPARED_NESTING_MAX. */
static void message_examine(struct misreadings *misreadings, struct examined_message message)
{
    while (message.pair->is_any && message.depth <= COMPARED_NESTING_MAX)
        if (!message_unpack_any(misreadings, &message)) return;

    if (!message.pair->has_suspects || message.depth > COMPARED_NESTING_MAX) return;
    if (message.pair->is_undescribed) {
        misreadings_omit(misreadings, message.pair->new_name, "the descriptors of a version lack that type");
        return;
    }

    /* A type may contain itself, so its fields must be finished before those of a nested message are counted. */
    message_examine_fields(misreadings, &message);

    struct lockstep_wire wire = lockstep_wire_of(message.bytes.data, message.bytes.size);
    for (struct lockstep_wire_field item; lockstep_wire_next(&wire, &item) == 1;) {
        const struct field_pair *field = type_pair_find_field(message.pair, item.number);
        if (field == nullptr || field->inner == nullptr || item.type != LOCKSTEP_WIRE_BYTES) continue;
        if (!field->inner->has_suspects || (field->suspicions & (SUSPECT_MOVED | SUSPECT_RESERVED)) != 0) continue;

        message_examine(misreadings,
                        (struct examined_message){field->inner, message_bytes(item), message.depth + 1, true});
    }
}

void misreadings_examine(struct misreadings *misreadings, struct type_pair *pair, const struct examined_row *row)
{
    misreadings->row = row;
    misreadings->row_number++;
    message_examine(misreadings, (struct examined_message){.pair = pair, .bytes = row->value});
    misreadings->row = nullptr;
}
