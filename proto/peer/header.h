/* SPDX-License-Identifier: Apache-2.0 */
/* header.h - the header of all messages between nodes. Little-endian.
 *
 *    0 magic u32     4 crc u32 (bytes 8..31 and the fields)     8 version u16   10 type u16
 *   12 group u32    16 bytes u32 (the whole message)           20 fields_bytes u32
 *   24 body_crc u32 (0 if the body is entries, which carry their own checksums)  28 zero u32
 *
 *   | header 32 | fields, fields_bytes | body, to the end of the message |
 *
 * The fields are short, so header and fields are checked before the body arrives. A wrong length therefore never
 * makes a node wait for bytes that do not come.
 * Any thread; pure functions. */
#ifndef LOCKSTEP_PROTO_PEER_HEADER_H
#define LOCKSTEP_PROTO_PEER_HEADER_H

#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "proto/log/entry.h"

enum {
    PEER_MAGIC = 0x4650534c, /* "LSPF" */
    PEER_HEADER_BYTES = 32,
    PEER_FIELDS_BYTES_MAX = 1280,
    PEER_BODY_BYTES_MAX = ENTRY_BYTES_MAX + 4096, /* the largest entry, or a command and its details */
    PEER_MESSAGE_BYTES_MAX = PEER_HEADER_BYTES + PEER_FIELDS_BYTES_MAX + PEER_BODY_BYTES_MAX,
};

struct peer_header {
    uint32_t magic;
    uint32_t crc;
    uint16_t version;
    uint16_t type;
    uint32_t group;
    uint32_t bytes;
    uint32_t fields_bytes;
    uint32_t body_crc;
    uint32_t zero;
};
_Static_assert(sizeof(struct peer_header) == PEER_HEADER_BYTES, "the struct must have the layout of the format");

static inline size_t peer_body_bytes(const struct peer_header *header)
{
    return header->bytes - PEER_HEADER_BYTES - header->fields_bytes;
}

/* Write the header of a message. The fields must already be in place, following the header.
 * body_bytes  length of the body, at most PEER_BODY_BYTES_MAX
 * body_crc    crc32c of the body; 0 if the body is entries or empty */
void peer_header_seal(uint8_t *at, uint16_t type, uint32_t group, size_t fields_bytes, size_t body_bytes,
                      uint32_t body_crc);

/* Copy the header at `at`, and check header and fields. The body is not read.
 * capacity  readable bytes at `at`
 * Errors    LOCKSTEP_EINVAL: header and fields are not complete yet; call again with more bytes
 *           LOCKSTEP_ECORRUPT: not a message, or corrupt; the connection cannot be used any more
 *           LOCKSTEP_EVERSION: a newer format */
int peer_header_read(const uint8_t *at, size_t capacity, struct peer_header *ret);

/* Check the body of a complete message against body_crc. Errors: LOCKSTEP_ECORRUPT. O(bytes). */
int peer_body_check(const uint8_t *at, const struct peer_header *header);

#endif
