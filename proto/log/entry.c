/* SPDX-License-Identifier: Apache-2.0 */
/* entry.c - writes and validates log entries. entry.h describes the format. Pure functions; any thread.
 *
 * An entry is validated in three stages: the header, the body, and the link to the previous entry. The header has
 * its own checksum, so that the length can be trusted before the body arrives. That checksum covers the body's
 * checksum, and therefore identifies the whole entry. Each header also contains the previous header's checksum, so
 * an entry from a different history does not pass as the successor.
 *
 * All input may come from a peer or a disk, so headers are copied before they are checked and used. */
#include "proto/log/entry.h"

#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__,
              "the formats are little-endian; a big-endian host would have to swap bytes");
static_assert(offsetof(struct entry_header, body_crc) == 8, "header_crc covers bytes 8..63");
static_assert(offsetof(struct entry_header, version) == 16, "the format in entry.h");
static_assert(offsetof(struct entry_header, index) == 24, "the format in entry.h");
static_assert(offsetof(struct entry_header, first_position) == 48, "the format in entry.h");
static_assert(offsetof(struct entry_header, previous_crc) == 60, "the format in entry.h");
static_assert(offsetof(struct command_header, session) == 8, "the format in entry.h");
static_assert(offsetof(struct command_header, mark) == 24, "the format in entry.h");

enum { HEADER_CRC_FROM = offsetof(struct entry_header, body_crc) };

static uint32_t header_crc(const struct entry_header *header)
{
    return crc32c((const uint8_t *)header + HEADER_CRC_FROM, ENTRY_HEADER_BYTES - HEADER_CRC_FROM);
}

size_t command_write(uint8_t *at, const struct command_header *header, const void *payload, const char *client)
{
    lk_assert(header->bytes <= ENTRY_BYTES_MAX);
    const size_t used = command_content_bytes(header);
    const size_t bytes = command_bytes(used);

    memcpy(at, header, sizeof *header);
    if (header->bytes != 0) memcpy(at + sizeof *header, payload, header->bytes);
    if (header->client_bytes != 0) memcpy(at + sizeof *header + header->bytes, client, header->client_bytes);
    memset(at + sizeof *header + used, 0, bytes - sizeof *header - used);
    return bytes;
}

bool command_client_is_valid(const void *client, size_t client_bytes)
{
    const uint8_t *name = client;
    if (client_bytes == 0) return true;
    if (client_bytes > COMMAND_CLIENT_BYTES_MAX) return false;

    for (size_t i = 0; i < client_bytes - 1; i++)
        if (name[i] <= ' ' || name[i] > '~') return false;
    return name[client_bytes - 1] == 0;
}

void entry_seal(uint8_t *entry, struct entry_header *header)
{
    lk_assert(header->bytes >= ENTRY_HEADER_BYTES);
    lk_assert(header->bytes <= ENTRY_BYTES_MAX);
    lk_assert(header->bytes % 8 == 0);

    header->magic = ENTRY_MAGIC;
    header->version = FORMAT_WRITTEN(ENTRY, header->version);
    header->body_crc = crc32c(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES);
    header->header_crc = header_crc(header);
    memcpy(entry, header, sizeof *header);
}

int entry_header_read(const uint8_t *at, size_t capacity, struct entry_header *ret)
{
    if (capacity < ENTRY_HEADER_BYTES) return LOCKSTEP_EINVAL;

    struct entry_header header;
    memcpy(&header, at, sizeof header);
    if (header.magic != ENTRY_MAGIC) return LOCKSTEP_ECORRUPT;
    if (header.header_crc != header_crc(&header)) return LOCKSTEP_ECORRUPT;

    /* The version is checked after the checksum, so that a flipped bit counts as corruption and not as a newer
     * format. */
    if (header.version > ENTRY_VERSION) {
        *ret = (struct entry_header){.version = header.version};
        return LOCKSTEP_EVERSION;
    }
    if (header.version < FORMAT_LEVEL_FIRST) return LOCKSTEP_ECORRUPT;

    if (header.bytes < ENTRY_HEADER_BYTES || header.bytes > ENTRY_BYTES_MAX) return LOCKSTEP_ECORRUPT;
    if (header.bytes % 8 != 0) return LOCKSTEP_ECORRUPT;

    *ret = header;
    return 0;
}

/* Check that exactly `count` commands fill these `capacity` bytes. */
static int commands_check(const uint8_t *at, size_t capacity, uint32_t count, uint16_t version)
{
    for (; count > 0; count--) {
        if (capacity < COMMAND_HEADER_BYTES) return LOCKSTEP_ECORRUPT;
        struct command_header command;
        memcpy(&command, at, sizeof command);

        if (command.bytes > capacity - COMMAND_HEADER_BYTES) return LOCKSTEP_ECORRUPT;
        if (command.shared_key_bytes != 0 &&
            (command.shared_key_bytes != COMMAND_SHARED_KEY_BYTES || version < ENTRY_VERSION_WITH_SHARED_KEYS))
            return LOCKSTEP_ECORRUPT;

        size_t used = command_content_bytes(&command);
        size_t bytes = command_bytes(used);
        if (bytes > capacity) return LOCKSTEP_ECORRUPT;
        if (!command_client_is_valid(at + COMMAND_HEADER_BYTES + command.bytes, command.client_bytes))
            return LOCKSTEP_ECORRUPT;

        /* The padding must be zero, so that each command has exactly one encoding. */
        for (size_t i = COMMAND_HEADER_BYTES + used; i < bytes; i++)
            if (at[i] != 0) return LOCKSTEP_ECORRUPT;

        at += bytes;
        capacity -= bytes;
    }
    return capacity == 0 ? 0 : LOCKSTEP_ECORRUPT;
}

int entry_body_check(const uint8_t *entry, const struct entry_header *header)
{
    lk_assert(header->bytes >= ENTRY_HEADER_BYTES);
    const uint8_t *body = entry + ENTRY_HEADER_BYTES;
    size_t body_bytes = header->bytes - ENTRY_HEADER_BYTES;
    if (crc32c(body, body_bytes) != header->body_crc) return LOCKSTEP_ECORRUPT;

    switch (header->type) {
    case ENTRY_COMMANDS: return commands_check(body, body_bytes, header->count, header->version);
    case ENTRY_SNAPSHOT:
    case ENTRY_REPLY_RESET:
    case ENTRY_TERM: return header->count == 0 && body_bytes == 0 ? 0 : LOCKSTEP_ECORRUPT;
    case ENTRY_SILENCE: return header->count == 0 && body_bytes == sizeof(raft_member) ? 0 : LOCKSTEP_ECORRUPT;
    case ENTRY_CONFIGURATION: return header->count == 0 ? 0 : LOCKSTEP_ECORRUPT;
    default: return 0; /* bodies of other types are checked where the type is known */
    }
}

int entry_chain_check(const struct entry_base *base, const struct entry_header *next)
{
    if (next->index != base->index + 1) return LOCKSTEP_ECORRUPT;
    if (next->previous_crc != base->crc) return LOCKSTEP_ECORRUPT;
    if (next->first_position != base->next_position) return LOCKSTEP_ECORRUPT;
    if (next->term == 0 || next->term < base->term) return LOCKSTEP_ECORRUPT;

    /* Log time never decreases, except in an entry that rewinds the time explicitly. */
    if (next->time_ns < base->time_ns && (next->flags & ENTRY_REWINDS) == 0) return LOCKSTEP_ECORRUPT;
    return 0;
}

struct entry_base entry_base_after(const struct entry_header *header)
{
    return (struct entry_base){.index = header->index,
                               .term = header->term,
                               .crc = header->header_crc,
                               .next_position = header->first_position + header->count,
                               .time_ns = header->time_ns};
}

struct entry_cursor entry_cursor(const uint8_t *entry, const struct entry_header *header)
{
    /* Only ENTRY_COMMANDS has commands in its body. */
    uint32_t bytes = header->type == ENTRY_COMMANDS ? header->bytes : ENTRY_HEADER_BYTES;
    return (struct entry_cursor){
        .at = entry + ENTRY_HEADER_BYTES, .end = entry + bytes, .position = header->first_position};
}

struct call_view call_view_of(const uint8_t *payload, size_t payload_bytes)
{
    /* The payload of a service call is the method's path, a zero byte, and the request. */
    const uint8_t *zero = payload_bytes > 0 ? memchr(payload, 0, payload_bytes) : NULL;
    if (zero == NULL) return (struct call_view){"", 0, (const uint8_t *)"", 0};

    size_t path_bytes = (size_t)(zero - payload);
    return (struct call_view){(const char *)payload, path_bytes, zero + 1, payload_bytes - path_bytes - 1};
}
