/* SPDX-License-Identifier: Apache-2.0 */
/* header.c - writes and checks the header of messages between nodes.
 *
 * A message consists of the header, the fields of the message's type, and an optional body. One checksum covers the
 * header and the fields, and a second covers the body, so that the length can be verified before a large body has
 * arrived. When reading, EINVAL means that more bytes are needed. */
#include "proto/peer/header.h"

#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__,
              "the formats are little-endian; a big-endian host would have to swap bytes");

static_assert((int)PEER_HEADER_VERSION_BEFORE == (int)FORMAT_LEVEL_FIRST,
              "every build must read a handshake and its reply, so seal these with the first version");

enum { CRC_FROM = 8 }; /* crc does not cover magic and itself */

void peer_header_seal(uint8_t *at, uint16_t type, uint32_t group, size_t fields_bytes, size_t body_bytes,
                      uint32_t body_crc)
{
    lk_assert(fields_bytes <= PEER_FIELDS_BYTES_MAX);
    lk_assert(body_bytes <= PEER_BODY_BYTES_MAX);

    struct peer_header header = {
        .magic = PEER_MAGIC,
        .version = FORMAT_WRITTEN(PEER_HEADER, FORMAT_LEVEL_MIN),
        .type = type,
        .group = group,
        .bytes = (uint32_t)(PEER_HEADER_BYTES + fields_bytes + body_bytes),
        .fields_bytes = (uint32_t)fields_bytes,
        .body_crc = body_crc,
    };

    memcpy(at, &header, sizeof header);
    header.crc = crc32c(at + CRC_FROM, PEER_HEADER_BYTES - CRC_FROM + fields_bytes);
    memcpy(at + offsetof(struct peer_header, crc), &header.crc, sizeof header.crc);
}

int peer_header_read(const uint8_t *at, size_t capacity, struct peer_header *ret)
{
    struct peer_header header = {0};
    memcpy(&header, at, capacity < sizeof header ? capacity : sizeof header);

    /* The magic is checked first, so that invalid data is rejected after four bytes. */
    if (capacity >= sizeof header.magic && header.magic != PEER_MAGIC) return LOCKSTEP_ECORRUPT;
    if (capacity < sizeof header) return LOCKSTEP_EINVAL;
    if (header.version > PEER_HEADER_VERSION) return LOCKSTEP_EVERSION;
    if (!FORMAT_IS_READ(PEER_HEADER, header.version)) return LOCKSTEP_ECORRUPT;

    /* Bound the lengths before waiting for more bytes, because the checksum cannot be verified yet. */
    if (header.fields_bytes > PEER_FIELDS_BYTES_MAX) return LOCKSTEP_ECORRUPT;
    if (header.bytes < PEER_HEADER_BYTES + header.fields_bytes) return LOCKSTEP_ECORRUPT;
    if (peer_body_bytes(&header) > PEER_BODY_BYTES_MAX) return LOCKSTEP_ECORRUPT;
    if (capacity < PEER_HEADER_BYTES + header.fields_bytes) return LOCKSTEP_EINVAL;

    if (crc32c(at + CRC_FROM, PEER_HEADER_BYTES - CRC_FROM + header.fields_bytes) != header.crc)
        return LOCKSTEP_ECORRUPT;
    if (header.zero != 0) return LOCKSTEP_ECORRUPT;

    *ret = header;
    return 0;
}

int peer_body_check(const uint8_t *at, const struct peer_header *header)
{
    const uint8_t *body = at + PEER_HEADER_BYTES + header->fields_bytes;
    return crc32c(body, peer_body_bytes(header)) == header->body_crc ? 0 : LOCKSTEP_ECORRUPT;
}
