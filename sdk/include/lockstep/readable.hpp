/* SPDX-License-Identifier: Apache-2.0 */
/* readable.hpp - finds what libprotobuf writes but cannot read: invalid UTF-8 in a string, and deep nesting. state.hpp
 * includes this header; do not include it yourself.
 *
 * One pass over the encoding is much cheaper than parsing it, and allocates nothing. The pass misses nothing that the
 * parser rejects, but it may suspect what the parser accepts, such as any bytes in a string of proto2. The protobuf
 * types are template parameters, so that this header does not need those of protobuf. */
#ifndef LOCKSTEP_READABLE_HPP
#define LOCKSTEP_READABLE_HPP

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>

namespace lockstep
{
namespace detail
{

/* The parser's limit. An entry of a map is a level of its own. */
constexpr int kNestingMax = 100;

/* Why an encoding may be unreadable. */
struct Suspicion {
    enum Cause { kNone, kInvalidText, kTooDeep, kUnchecked };

    Cause cause = kNone;
    std::string_view field = {}; /* the full name, which belongs to the descriptor */
};

/* Return the size of the multi-byte character at the start of the text, or 0 if it is invalid (RFC 3629, section 4). */
inline size_t utf8_character_bytes(std::string_view text)
{
    const auto lead = static_cast<uint8_t>(text[0]);
    const size_t count = lead >= 0xf0 ? 4 : lead >= 0xe0 ? 3 : 2;
    if (lead < 0xc2 || lead > 0xf4 || text.size() < count) return 0;

    /* The range of the second byte excludes overlong forms, surrogates, and code points above U+10FFFF. */
    const auto second = static_cast<uint8_t>(text[1]);
    const int lowest = lead == 0xe0 ? 0xa0 : lead == 0xf0 ? 0x90 : 0x80;
    const int highest = lead == 0xed ? 0x9f : lead == 0xf4 ? 0x8f : 0xbf;
    if (second < lowest || second > highest) return 0;

    for (size_t i = 2; i < count; i++)
        if ((static_cast<uint8_t>(text[i]) & 0xc0) != 0x80) return 0;
    return count;
}

/* Return the number of ASCII bytes at the start of the text. */
inline size_t count_ascii(std::string_view text)
{
    size_t count = 0;
    for (uint64_t word = 0; text.size() - count >= sizeof word; count += sizeof word) {
        std::memcpy(&word, text.data() + count, sizeof word);
        if ((word & 0x8080808080808080) != 0) break;
    }

    while (count < text.size() && static_cast<uint8_t>(text[count]) < 0x80) count++;
    return count;
}

/* This is quicker than count_ascii(), because it has no branch for each byte. */
inline bool is_ascii(std::string_view text)
{
    uint64_t bits = 0, word = 0;
    if (text.size() < sizeof word) {
        for (const char byte : text) bits |= static_cast<uint8_t>(byte);
        return bits < 0x80;
    }

    /* The last word may overlap the one before it. */
    const char *const last = text.data() + text.size() - sizeof word;
    std::memcpy(&bits, last, sizeof bits);
    for (const char *at = text.data(); at < last; at += sizeof word) {
        std::memcpy(&word, at, sizeof word);
        bits |= word;
    }
    return (bits & 0x8080808080808080) == 0;
}

inline bool is_utf8(std::string_view text)
{
    for (;;) {
        text.remove_prefix(count_ascii(text));
        if (text.empty()) return true;

        const size_t count = utf8_character_bytes(text);
        if (count == 0) return false;
        text.remove_prefix(count);
    }
}

/* Remove a varint from the start of the bytes. Returns false if there is none. */
inline bool take_varint(std::string_view &rest, uint64_t &ret)
{
    /* Most tags and lengths have one byte. */
    if (!rest.empty() && static_cast<uint8_t>(rest.front()) < 0x80) {
        ret = static_cast<uint8_t>(rest.front());
        rest.remove_prefix(1);
        return true;
    }

    ret = 0;
    for (int shift = 0; shift < 64 && !rest.empty(); shift += 7) {
        const auto byte = static_cast<uint8_t>(rest.front());
        rest.remove_prefix(1);

        ret |= static_cast<uint64_t>(byte & 0x7f) << shift;
        if (byte < 0x80) return true;
    }
    return false;
}

/* Remove a field from the start of the bytes. Returns false for a group, or if the field is malformed.
 * ret_contents  what a length-delimited field contains; unchanged for a number */
inline bool take_field(std::string_view &rest, int &ret_number, std::string_view &ret_contents)
{
    enum { kVarint = 0, kFixed64 = 1, kLengthDelimited = 2, kFixed32 = 5 };

    uint64_t tag = 0;
    if (!take_varint(rest, tag)) return false;
    ret_number = static_cast<int>(tag >> 3);

    uint64_t count = 0;
    switch (tag & 7) {
    case kVarint: return take_varint(rest, count);
    case kFixed64: count = 8; break;
    case kFixed32: count = 4; break;
    case kLengthDelimited:
        if (!take_varint(rest, count)) return false;
        ret_contents = rest.substr(0, count);
        break;
    default: return false;
    }

    if (count > rest.size()) return false;
    rest.remove_prefix(count);
    return true;
}

/* Whether the bytes are readable at this depth, whatever their type. That holds for short ASCII, because each level of
 * nesting takes two bytes. */
inline bool is_harmless(std::string_view contents, int depth)
{
    return contents.size() / 2 < static_cast<size_t>(kNestingMax - depth) && is_ascii(contents);
}

/* Inspect the encoding of a message that lies `depth` levels below the outermost one. */
template <class Descriptor>
Suspicion inspect(const Descriptor *type, std::string_view encoded, int depth = 0)
{
    while (!encoded.empty()) {
        int number = 0;
        std::string_view contents;
        if (!take_field(encoded, number, contents)) return {Suspicion::kUnchecked};
        if (contents.data() == nullptr || is_harmless(contents, depth)) continue;

        const auto *field = type->FindFieldByNumber(number);
        if (field == nullptr) {
            if (type->IsExtensionNumber(number)) return {Suspicion::kUnchecked};
        } else if (field->type() == field->TYPE_STRING) {
            if (!is_utf8(contents)) return {Suspicion::kInvalidText, field->full_name()};
        } else if (field->type() == field->TYPE_MESSAGE) {
            if (depth == kNestingMax) return {Suspicion::kTooDeep, field->full_name()};

            const Suspicion inner = inspect(field->message_type(), contents, depth + 1);
            if (inner.cause != Suspicion::kNone) return inner;
        }
    }
    return {};
}

} // namespace detail
} // namespace lockstep

#endif
