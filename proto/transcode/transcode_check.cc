/* SPDX-License-Identifier: Apache-2.0 */
/* transcode_check.cc - see transcode_check.hpp.
 *
 * The parser of libprotobuf 3.21 is lenient. It drops unknown escapes and the nulls in a list, joins two lists of one
 * field, and flattens nested lists. It has no strict mode, so this file first walks the text beside the descriptors. It
 * builds no tree. Where a descriptor is nullptr, the value is free-form, and any JSON is accepted.
 *
 * Source: RFC 8259; the ProtoJSON format. */
#include "proto/transcode/transcode_check.hpp"

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <stdexcept>
#include <string>
#include <unordered_set>

#include "base/encoding.h"

using google::protobuf::Descriptor;
using google::protobuf::FieldDescriptor;

namespace
{

/* Messages nest up to 100 levels deep, and each level may take a list and an object. */
constexpr unsigned DEPTH_MAX = 256;
constexpr size_t QUOTED_BYTES_MAX = 60;
constexpr long INTEGER_DIGITS_MAX = 20;
constexpr std::string_view DIGITS = "0123456789";

struct json_cursor {
    std::string_view text;
    size_t at = 0;
};

/* --- tokens --- */

[[noreturn]] void cursor_fail(const json_cursor &cursor, const std::string &problem)
{
    throw std::invalid_argument("invalid JSON at byte " + std::to_string(cursor.at + 1) + ": " + problem);
}

bool cursor_sees(const json_cursor &cursor, std::string_view choices)
{
    return cursor.at < cursor.text.size() && choices.find(cursor.text[cursor.at]) != std::string_view::npos;
}

/* Consume the next character if it is one of the choices. */
bool cursor_take(json_cursor &cursor, std::string_view choices)
{
    if (!cursor_sees(cursor, choices)) return false;

    cursor.at++;
    return true;
}

void cursor_skip_space(json_cursor &cursor)
{
    while (cursor_take(cursor, " \t\r\n")) continue;
}

/* Consume whitespace, and then a literal or a punctuation mark if it comes next. */
bool cursor_take_token(json_cursor &cursor, std::string_view token)
{
    cursor_skip_space(cursor);
    if (cursor.text.substr(cursor.at, token.size()) != token) return false;

    cursor.at += token.size();
    return true;
}

std::string_view cursor_read_digits(json_cursor &cursor)
{
    const size_t begin = cursor.at;
    while (cursor_take(cursor, DIGITS)) continue;

    if (cursor.at == begin) cursor_fail(cursor, "expected a digit");
    return cursor.text.substr(begin, cursor.at - begin);
}

/* Read what follows a backslash, and return its UTF-16 code unit. */
uint32_t cursor_read_escape(json_cursor &cursor)
{
    constexpr std::string_view letters = "\"\\/bfnrt";
    constexpr std::string_view meanings = "\"\\/\b\f\n\r\t";
    if (cursor_take(cursor, letters)) return (uint32_t)meanings[letters.find(cursor.text[cursor.at - 1])];
    if (!cursor_take(cursor, "u")) cursor_fail(cursor, "unknown escape; write a backslash as \\\\");

    uint32_t unit = 0;
    for (int i = 0; i < 4; i++) {
        const int digit = cursor.at < cursor.text.size() ? text_hex_digit(cursor.text[cursor.at]) : -1;
        if (digit < 0) cursor_fail(cursor, "\\u needs four hex digits; write a backslash as \\\\");
        unit = unit << 4 | (uint32_t)digit;
        cursor.at++;
    }
    return unit;
}

/* Read what follows an opening quote. `to` may be nullptr. The halves of a surrogate pair stay separate, because the
 * result is only compared. */
void cursor_read_string(json_cursor &cursor, std::string *to)
{
    for (;;) {
        if (cursor.at == cursor.text.size()) cursor_fail(cursor, "a string has no closing quote");
        if ((uint8_t)cursor.text[cursor.at] < ' ') cursor_fail(cursor, "a control character needs an escape, like \\n");

        char character[TEXT_UTF8_BYTES_MAX] = {cursor.text[cursor.at++]};
        if (character[0] == '"') return;

        const size_t bytes = character[0] == '\\' ? text_utf8_write(character, cursor_read_escape(cursor)) : 1;
        if (to != nullptr) to->append(character, bytes);
    }
}

/* Read the name of an object's next member, and the colon. */
std::string cursor_read_name(json_cursor &cursor)
{
    std::string name;
    if (!cursor_take_token(cursor, "\"")) cursor_fail(cursor, "expected a name in double quotes");
    cursor_read_string(cursor, &name);
    if (!cursor_take_token(cursor, ":")) cursor_fail(cursor, "expected ':'");
    return name;
}

/* --- descriptors --- */

[[noreturn]] void check_fail(std::string_view name, const char *problem)
{
    const size_t bytes = text_utf8_truncate(name.data(), name.size(), QUOTED_BYTES_MAX);
    throw std::invalid_argument(std::string(name.substr(0, bytes)) + " " + problem);
}

bool check_is_free_form(const Descriptor *type)
{
    if (type == nullptr) return false;

    const Descriptor::WellKnownType kind = type->well_known_type();
    return kind == Descriptor::WELLKNOWNTYPE_VALUE || kind == Descriptor::WELLKNOWNTYPE_LISTVALUE ||
           kind == Descriptor::WELLKNOWNTYPE_STRUCT;
}

bool check_takes_null(const FieldDescriptor *field)
{
    if (field->enum_type() != nullptr) return field->enum_type()->full_name() == "google.protobuf.NullValue";

    const Descriptor *type = field->message_type();
    return type != nullptr && type->well_known_type() == Descriptor::WELLKNOWNTYPE_VALUE;
}

bool check_is_integer(const FieldDescriptor *field)
{
    const FieldDescriptor::CppType type = field->cpp_type();
    return type == FieldDescriptor::CPPTYPE_INT32 || type == FieldDescriptor::CPPTYPE_UINT32 ||
           type == FieldDescriptor::CPPTYPE_INT64 || type == FieldDescriptor::CPPTYPE_UINT64;
}

const FieldDescriptor *check_find_field(const Descriptor *type, const std::string &name)
{
    for (int i = 0; i < type->field_count(); i++)
        if (type->field(i)->json_name() == name) return type->field(i);
    return type->FindFieldByName(name);
}

/* --- values --- */

/* Whether a double has exactly the value digits * 10^exponent, and that is an integer of at most 64 bits. */
bool check_is_exact(std::string digits, long exponent, double magnitude)
{
    digits.erase(0, digits.find_first_not_of('0'));
    if (digits.empty()) return true;

    for (; digits.back() == '0'; exponent++) digits.pop_back();
    if (exponent < 0 || exponent > INTEGER_DIGITS_MAX) return false;

    char printed[INTEGER_DIGITS_MAX + 2];
    (void)snprintf(printed, sizeof printed, "%.0f", magnitude);
    return digits.append((size_t)exponent, '0') == printed;
}

/* The library reads a number as a double, unless that consists of digits and fits into 64 bits. */
void check_number(json_cursor &cursor, const FieldDescriptor *field)
{
    const bool is_negative = cursor_take(cursor, "-");
    const size_t begin = cursor.at;
    const std::string_view whole = cursor_take(cursor, "0") ? "0" : cursor_read_digits(cursor);
    const std::string_view fraction = cursor_take(cursor, ".") ? cursor_read_digits(cursor) : "";

    long exponent = 0;
    if (cursor_take(cursor, "eE")) {
        const long sign = cursor_sees(cursor, "-") ? -1 : 1;
        (void)cursor_take(cursor, "+-");
        const std::string digits(cursor_read_digits(cursor));
        exponent = sign * std::min<long>(strtol(digits.c_str(), nullptr, 10), INT32_MAX);
    }
    if (field == nullptr || !check_is_integer(field)) return;

    const std::string number(cursor.text.substr(begin, cursor.at - begin));
    if (number == whole) {
        errno = 0;
        const uint64_t magnitude = strtoull(number.c_str(), nullptr, 10);
        if (errno == 0 && (!is_negative || magnitude <= UINT64_C(1) << 63)) return;
        check_fail(field->name(), "is out of range");
    }

    const std::string digits = std::string(whole).append(fraction);
    if (!check_is_exact(digits, exponent - (long)fraction.size(), strtod(number.c_str(), nullptr)))
        check_fail(field->name(), "takes an integer; write it without a fraction or an exponent");
}

/* The library also reads "01" as 1, and "yes" as true, so one key could be given twice. */
void check_key(const FieldDescriptor *map, std::string_view key)
{
    const FieldDescriptor *field = map->message_type()->map_key();
    if (field->cpp_type() == FieldDescriptor::CPPTYPE_BOOL && key != "true" && key != "false")
        check_fail(map->name(), "takes the keys \"true\" and \"false\"");
    if (!check_is_integer(field) || key == "0") return;

    if (key.substr(0, 1) == "-") key.remove_prefix(1);
    if (key.empty() || key[0] == '0' || key.find_first_not_of(DIGITS) != std::string_view::npos)
        check_fail(map->name(), "takes integers as keys, without a + or leading zeros");
}

/* What a value is for. Without a field and a type, the value is free-form. */
struct check_target {
    const FieldDescriptor *field = nullptr;
    const Descriptor *type = nullptr;    /* if the value is a message */
    const FieldDescriptor *of = nullptr; /* the list or the map, if the value is one of its items */
};

check_target check_target_of(const FieldDescriptor *field, const FieldDescriptor *of)
{
    return {field, field != nullptr ? field->message_type() : nullptr, of};
}

void check_value(json_cursor &cursor, check_target target, unsigned depth);

/* The type that an Any names, which may come after its fields. Returns nullptr if that is missing or unknown. */
const Descriptor *check_find_packed_type(json_cursor cursor, const Descriptor *any, unsigned depth)
{
    while (cursor_read_name(cursor) != "@type") {
        check_value(cursor, {}, depth);
        if (!cursor_take_token(cursor, ",")) return nullptr;
    }

    std::string url;
    if (cursor_take_token(cursor, "\"")) cursor_read_string(cursor, &url);
    return any->file()->pool()->FindMessageTypeByName(url.substr(url.rfind('/') + 1));
}

/* Read what follows the opening brace of a message, a map or a free-form object. */
void check_object(json_cursor &cursor, const check_target &target, unsigned depth)
{
    if (cursor_take_token(cursor, "}")) return;

    const Descriptor *type = check_is_free_form(target.type) ? nullptr : target.type;
    const bool is_map = target.field != nullptr && target.field->is_map();
    const bool is_any = type != nullptr && type->well_known_type() == Descriptor::WELLKNOWNTYPE_ANY;
    if (is_any) type = check_find_packed_type(cursor, type, depth);

    /* In an Any, a type with a JSON form of its own is in the member `value`. */
    const bool is_wrapped =
        is_any && type != nullptr && type->well_known_type() != Descriptor::WELLKNOWNTYPE_UNSPECIFIED;

    std::unordered_set<std::string> names;
    do {
        std::string name = cursor_read_name(cursor);
        check_target member;

        if (is_map) {
            check_key(target.field, name);
            member = check_target_of(target.field->message_type()->map_value(), target.field);
        } else if (is_wrapped) {
            member.type = name == "value" ? type : nullptr;
        } else if (type != nullptr) {
            member = check_target_of(check_find_field(type, name), nullptr);
            if (member.field != nullptr) name = member.field->name();
        }

        if (!names.insert(name).second) check_fail(name, "is given twice");
        check_value(cursor, member, depth);
    } while (cursor_take_token(cursor, ","));

    if (!cursor_take_token(cursor, "}")) cursor_fail(cursor, "expected ',' or '}'");
}

/* Read what follows an opening bracket. */
void check_list(json_cursor &cursor, const check_target &target, unsigned depth)
{
    if (target.of != nullptr && !check_is_free_form(target.type))
        check_fail(target.of->name(), "cannot contain a list");
    if (cursor_take_token(cursor, "]")) return;

    const bool is_repeated = target.of == nullptr && target.field != nullptr && target.field->is_repeated();
    const check_target item = is_repeated ? check_target_of(target.field, target.field) : check_target{};
    do {
        check_value(cursor, item, depth);
    } while (cursor_take_token(cursor, ","));

    if (!cursor_take_token(cursor, "]")) cursor_fail(cursor, "expected ',' or ']'");
}

void check_value(json_cursor &cursor, check_target target, unsigned depth)
{
    if (depth > DEPTH_MAX) throw std::invalid_argument("the JSON is nested too deeply");

    if (cursor_take_token(cursor, "{")) {
        check_object(cursor, target, depth + 1);
    } else if (cursor_take_token(cursor, "[")) {
        check_list(cursor, target, depth + 1);
    } else if (cursor_take_token(cursor, "\"")) {
        cursor_read_string(cursor, nullptr);
    } else if (cursor_take_token(cursor, "null")) {
        if (target.of != nullptr && !check_takes_null(target.field))
            check_fail(target.of->name(), "cannot contain null");
    } else if (cursor_sees(cursor, "-0123456789")) {
        /* A number for a message is for a wrapper, such as google.protobuf.Int64Value. */
        check_number(cursor, target.type != nullptr ? target.type->FindFieldByName("value") : target.field);
    } else if (!cursor_take_token(cursor, "true") && !cursor_take_token(cursor, "false")) {
        cursor_fail(cursor, "expected a value");
    }
}

} // namespace

void transcode_check(const Descriptor *type, std::string_view json)
{
    json_cursor cursor{json};
    check_value(cursor, {nullptr, type, nullptr}, 0);

    cursor_skip_space(cursor);
    if (cursor.at < json.size()) cursor_fail(cursor, "expected the end of the text");
}
