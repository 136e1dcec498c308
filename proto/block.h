/* SPDX-License-Identifier: Apache-2.0 */
/* block.h - the unit of the log: any number of commands after a 64-byte header. Each Raft entry is a block.
 * A block has the same bytes in the ring, on the network, in the journal and in LMDB. Little-endian.
 *
 *    0 magic u32         4 header_crc u32 (bytes 8..63)   8 body_crc u32    12 bytes u32 (header included)
 *   16 version u8  17 flags u8  18 type u16              20 count u32      24 index u64
 *   32 term u64         40 time_ns u64                   48 first_position u64
 *   56 group u32        60 previous_crc u32 (header_crc of the previous block)
 *
 * A command is a 32-byte header, its payload and its client's name, padded with zeros to a multiple of 8. The zeros are checked.
 *    0 bytes u32 (of the payload)  4 kind u16  6 client_bytes u16  8 session u64  16 seq u64  24 entity u64
 * client_bytes includes the name's final zero. It is 0 for a command without a name.
 *
 * A header is copied, checked, and only the copy is used. Nothing after a failed check is parsed.
 * header_crc covers body_crc and previous_crc, so a header_crc identifies a block and all blocks before it. */
#ifndef LOCKSTEP_PROTO_BLOCK_H
#define LOCKSTEP_PROTO_BLOCK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"

enum {
    BLOCK_MAGIC = 0x4b4c534c, /* "LSLK" */
    BLOCK_HEADER_BYTES = 64,
    COMMAND_HEADER_BYTES = 32,
    COMMAND_CLIENT_BYTES_MAX = 64,
    /* No larger block is accepted. The configuration can only lower the limit for new blocks. */
    BLOCK_BYTES_MAX = 4 << 20,
};

enum block_type {
    BLOCK_COMMANDS = 1,      /* may hold no commands */
    BLOCK_TERM = 2,          /* starts a term. Holds no commands. */
    BLOCK_CONFIGURATION = 3, /* the body is a membership configuration */
    BLOCK_SNAPSHOT = 4,      /* N1: every replica takes a snapshot after this block. Holds no commands. */
    /* A node may ignore an unknown type with this bit. After any other unknown type the machine applies nothing more
     * (M5). */
    BLOCK_TYPE_IGNORABLE = 0x8000,
    /* X5: the leader does not wait for a silent member at later commands. The body is that member's id. */
    BLOCK_SILENCE = BLOCK_TYPE_IGNORABLE | 0x10,
};

enum block_flag {
    BLOCK_RESUMES = 1, /* M8: an outage may have ended, so every lease begins again. Log time may leap. */
    BLOCK_REWINDS = 2, /* M12: log time may be earlier than that of the previous block */
};

/* The receiver of a command: the user's machine, or the runner, which keeps the sessions. Commands for sessions have
 * no payload, unless noted. */
enum command_kind {
    COMMAND_MACHINE = 0,
    /* session: id of the new session.
     * seq: how many sessions the client may have (E9); 0 = no limit.
     * payload: if there is a limit and the client has no name, the client's address. */
    COMMAND_SESSION_OPEN = 1,
    COMMAND_SESSION_KEEP = 2,  /* session: id of the session */
    COMMAND_SESSION_CLOSE = 3, /* session: id of the session */
    /* M9: from the leader to the machine, without a payload. See enum lockstep_kind. */
    COMMAND_TICK = 4,
    COMMAND_TICK_AFTER_SKIP = 5,
};

static inline bool command_is_tick(uint32_t kind)
{
    return kind == COMMAND_TICK || kind == COMMAND_TICK_AFTER_SKIP;
}

struct block_header {
    uint32_t magic;
    uint32_t header_crc;
    uint32_t body_crc;
    uint32_t bytes;
    uint8_t version;
    uint8_t flags; /* enum block_flag */
    uint16_t type;
    uint32_t count;
    raft_index index;
    raft_term term;
    uint64_t time_ns;
    log_position first_position;
    uint32_t group;
    uint32_t previous_crc;
};
_Static_assert(sizeof(struct block_header) == BLOCK_HEADER_BYTES, "the struct must have the layout of the format");

struct command_header {
    uint32_t bytes;
    uint16_t kind;
    uint16_t client_bytes;
    uint64_t session;
    uint64_t seq;
    uint64_t entity;
};
_Static_assert(sizeof(struct command_header) == COMMAND_HEADER_BYTES, "the struct must have the layout of the format");

/* The block before a log begins, to which the next block must chain. Index 0 = the founding of the cluster. */
struct block_base {
    raft_index index;
    raft_term term;
    uint32_t crc; /* header_crc of that block; 0 at the founding */
    log_position next_position;
    uint64_t time_ns;
};

/* A command in a checked block. payload points into the block and may be unaligned. */
struct command_view {
    struct command_header header;
    const uint8_t *payload;
    const char *client; /* "" = no name */
    log_position position;
};

/* Size of a command with so many bytes of payload and name in a block, with header and padding. */
static inline size_t command_bytes(size_t payload_bytes)
{
    return COMMAND_HEADER_BYTES + ((payload_bytes + 7) & ~(size_t)7);
}

/* Write a command into a block's body. `at` needs space for command_bytes(header->bytes). Returns the number of bytes
 * written. */
size_t command_write(uint8_t *at, const struct command_header *header, const void *payload);
/* The same for a command with a name, which needs space for command_bytes(header->bytes + header->client_bytes). */
size_t command_write_named(uint8_t *at, const struct command_header *header, const void *payload, const char *client);
/* Whether these bytes are a client's name with its final zero, or no bytes at all. A name is printable ASCII without spaces. */
bool command_client_is_valid(const void *client, size_t client_bytes);

/* Complete a block after its body was written after the header's place. The function sets magic, version and both
 * checksums and writes the header; the caller has set all other fields. */
void block_seal(uint8_t *block, struct block_header *header);

/* Copy the header at `at` and check its magic, version, checksum and length. The body is not read.
 * capacity         readable bytes at `at`
 * Errors       LOCKSTEP_EINVAL: fewer than 64 bytes; LOCKSTEP_ECORRUPT: not a block header, damaged, or a length
 *              that is below 64, above BLOCK_BYTES_MAX or no multiple of 8; LOCKSTEP_EVERSION: a newer format, given
 *              in ret->version
 * Any thread. */
int block_header_read(const uint8_t *at, size_t capacity, struct block_header *ret);

/* Check the body of a complete block: its checksum, and for BLOCK_COMMANDS that exactly `count` commands fill the
 * body and that the padding is zero. Errors: LOCKSTEP_ECORRUPT. Any thread, O(bytes). */
int block_body_check(const uint8_t *block, const struct block_header *header);

/* Whether `next` may follow `base`. Checks index, previous_crc, first_position, term and time_ns.
 * Errors: LOCKSTEP_ECORRUPT. */
int block_chain_check(const struct block_base *base, const struct block_header *next);

/* The base for the block that follows `header`. */
struct block_base block_base_after(const struct block_header *header);

/* Iterate over the commands of a checked block:
 *
 *     struct block_cursor c = block_cursor(block, &header);
 *     while (block_cursor_next(&c, &command)) ... */
struct block_cursor {
    const uint8_t *at, *end;
    log_position position;
};
struct block_cursor block_cursor(const uint8_t *block, const struct block_header *header);
bool block_cursor_next(struct block_cursor *cursor, struct command_view *ret);

#endif
