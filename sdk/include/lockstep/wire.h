/* SPDX-License-Identifier: Apache-2.0 */
/* wire.h - reads and writes protobuf's wire format field by field, without allocating. C11 and C++20; pure; any thread.
 *
 * There is no recursion: a nested message is a field whose bytes the caller can read in the same way. This header suits
 * large or frequent messages, which protobuf-c would copy.
 * A writer computes the size first.
 * Source: the protobuf project's encoding document. */
#ifndef LOCKSTEP_WIRE_H
#define LOCKSTEP_WIRE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "lockstep/errors.h"

enum lockstep_wire_type {
    LOCKSTEP_WIRE_VARINT = 0,
    LOCKSTEP_WIRE_FIXED64 = 1,
    LOCKSTEP_WIRE_BYTES = 2,
    LOCKSTEP_WIRE_FIXED32 = 5
};

/* The part of a message that is not read yet. */
struct lockstep_wire {
    const uint8_t *at, *end;
};

struct lockstep_wire_field {
    uint32_t number; /* 1..2^29-1 */
    enum lockstep_wire_type type;
    uint64_t value;       /* for varint, fixed32 and fixed64 */
    const uint8_t *bytes; /* for LOCKSTEP_WIRE_BYTES: points into the message */
    size_t count;
};

/* Return a reader for an encoded message. The bytes are not copied, and may be NULL if count is 0. */
static inline struct lockstep_wire lockstep_wire_of(const void *bytes, size_t count)
{
    const uint8_t *at = (const uint8_t *)bytes;
    struct lockstep_wire wire = {at, count > 0 ? at + count : at};
    return wire;
}

/* Read a varint, for example of a packed field. Returns false if it is truncated or exceeds 64 bits. */
static inline bool lockstep_wire_take_varint(struct lockstep_wire *wire, uint64_t *ret)
{
    if (wire->at != wire->end && *wire->at < 0x80) { /* most tags and lengths */
        *ret = *wire->at++;
        return true;
    }

    /* Seven bits per byte, least significant first. The tenth byte can only hold bit 63. */
    uint64_t value = 0;
    for (unsigned shift = 0; shift < 70 && wire->at != wire->end; shift += 7) {
        uint8_t byte = *wire->at++;
        if (shift == 63 && byte > 1) return false;
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte >= 0x80) continue;
        *ret = value;
        return true;
    }
    return false;
}

/* Read a little-endian number of `count` bytes, at most 8. Returns false if it is truncated. */
static inline bool lockstep_wire_take_fixed(struct lockstep_wire *wire, unsigned count, uint64_t *ret)
{
    if ((size_t)(wire->end - wire->at) < count) return false;
    *ret = 0;
    memcpy(ret, wire->at, count); /* lockstep runs only on little-endian hosts */
    wire->at += count;
    return true;
}

/* Read a field of any size, which must exist. Returns 1 or LOCKSTEP_EINVAL. This is the slow path of
 * lockstep_wire_next(), which you should call instead. */
static inline int lockstep_wire_take_field(struct lockstep_wire *wire, struct lockstep_wire_field *ret)
{
    uint64_t tag, count;
    if (!lockstep_wire_take_varint(wire, &tag) || tag >> 3 == 0 || tag > UINT32_MAX) return LOCKSTEP_EINVAL;

    /* A tag is the field number, followed by three bits for the wire type. */
    struct lockstep_wire_field field = {(uint32_t)(tag >> 3), (enum lockstep_wire_type)(tag & 7), 0, NULL, 0};
    bool is_valid = false;
    if (field.type == LOCKSTEP_WIRE_VARINT) is_valid = lockstep_wire_take_varint(wire, &field.value);
    if (field.type == LOCKSTEP_WIRE_FIXED64) is_valid = lockstep_wire_take_fixed(wire, 8, &field.value);
    if (field.type == LOCKSTEP_WIRE_FIXED32) is_valid = lockstep_wire_take_fixed(wire, 4, &field.value);
    if (field.type == LOCKSTEP_WIRE_BYTES && lockstep_wire_take_varint(wire, &count) &&
        count <= (size_t)(wire->end - wire->at)) {
        field.bytes = wire->at;
        field.count = (size_t)count;
        wire->at += count;
        is_valid = true;
    }

    if (!is_valid) return LOCKSTEP_EINVAL;
    *ret = field;
    return 1;
}

/* Read the next field. Returns 1 and fills *ret, or returns 0 at the end of the message.
 * Errors  LOCKSTEP_EINVAL: truncated, a varint over 64 bits, field number 0, or a group (not part of proto3) */
static inline int lockstep_wire_next(struct lockstep_wire *wire, struct lockstep_wire_field *ret)
{
    const uint8_t *at = wire->at;
    if (at == wire->end) return 0;

    /* Fast path: most fields have a one-byte tag, and a one-byte value or length. */
    if (wire->end - at < 2 || (at[0] | at[1]) >= 0x80 || at[0] < 8) return lockstep_wire_take_field(wire, ret);
    const bool is_text = (at[0] & 7) == LOCKSTEP_WIRE_BYTES && at[1] <= wire->end - at - 2;
    if (!is_text && (at[0] & 7) != LOCKSTEP_WIRE_VARINT) return lockstep_wire_take_field(wire, ret);

    ret->number = (uint32_t)at[0] >> 3;
    ret->type = is_text ? LOCKSTEP_WIRE_BYTES : LOCKSTEP_WIRE_VARINT;
    ret->value = is_text ? 0 : at[1];
    ret->bytes = is_text ? at + 2 : NULL;
    ret->count = is_text ? at[1] : 0;
    wire->at = at + 2 + ret->count;
    return 1;
}

enum { LOCKSTEP_WIRE_VARINT_BYTES_MAX = 10 };

/* Return the encoded size of a varint, without a tag: 1 to LOCKSTEP_WIRE_VARINT_BYTES_MAX. */
static inline size_t lockstep_wire_varint_bytes(uint64_t value)
{
    return (size_t)(70 - __builtin_clzll(value | 1)) / 7; /* ceil(significant bits / 7) */
}

/* Write a varint without a tag, and return the end of the output. `to` needs lockstep_wire_varint_bytes() of space. */
static inline uint8_t *lockstep_wire_put_varint(uint8_t *to, uint64_t value)
{
    while (value >= 0x80) {
        *to++ = (uint8_t)(value | 0x80);
        value >>= 7;
    }
    *to++ = (uint8_t)value;
    return to;
}

/* Return the size that lockstep_wire_put_uint() writes for field numbers up to 15. Numbers up to 2047 need one more
 * byte. */
static inline size_t lockstep_wire_uint_bytes(uint64_t value)
{
    return value == 0 ? 0 : 1 + lockstep_wire_varint_bytes(value);
}

/* Write a varint field, and return the end of the output. As in proto3, the value 0 writes nothing. */
static inline uint8_t *lockstep_wire_put_uint(uint8_t *to, uint32_t number, uint64_t value)
{
    if (value == 0) return to;
    to = lockstep_wire_put_varint(to, number << 3 | LOCKSTEP_WIRE_VARINT);
    return lockstep_wire_put_varint(to, value);
}

/* Return the size that lockstep_wire_put_fixed64() writes for field numbers up to 15. Numbers up to 2047 need one
 * more byte. */
static inline size_t lockstep_wire_fixed64_bytes(uint64_t value)
{
    return value == 0 ? 0 : 9;
}

/* Write a fixed64 field, and return the end of the output. As in proto3, the value 0 writes nothing. */
static inline uint8_t *lockstep_wire_put_fixed64(uint8_t *to, uint32_t number, uint64_t value)
{
    if (value == 0) return to;
    to = lockstep_wire_put_varint(to, number << 3 | LOCKSTEP_WIRE_FIXED64);
    memcpy(to, &value, 8);
    return to + 8;
}

/* Return the size that lockstep_wire_put_head() writes for field numbers up to 15. Numbers up to 2047 need one more
 * byte. */
static inline size_t lockstep_wire_head_bytes(size_t count)
{
    return 1 + lockstep_wire_varint_bytes(count);
}

/* Write the tag and length of a bytes field or nested message, even if count is 0. Returns the address at which you
 * must write the `count` bytes of content. */
static inline uint8_t *lockstep_wire_put_head(uint8_t *to, uint32_t number, size_t count)
{
    to = lockstep_wire_put_varint(to, number << 3 | LOCKSTEP_WIRE_BYTES);
    return lockstep_wire_put_varint(to, count);
}

/* Return the size that lockstep_wire_put_bytes() writes for field numbers up to 15. Numbers up to 2047 need one more
 * byte. */
static inline size_t lockstep_wire_bytes_bytes(size_t count)
{
    return count == 0 ? 0 : lockstep_wire_head_bytes(count) + count;
}

/* Write a bytes or string field, and return the end of the output. As in proto3, an empty value writes nothing. */
static inline uint8_t *lockstep_wire_put_bytes(uint8_t *to, uint32_t number, const void *bytes, size_t count)
{
    if (count == 0) return to;
    to = lockstep_wire_put_head(to, number, count);
    memcpy(to, bytes, count);
    return to + count;
}

#endif
