/* SPDX-License-Identifier: Apache-2.0 */
/* entry.h - the format of a log entry: a 64-byte header, followed by a batch of any number of commands.
 * An entry has the same bytes in the ring, on the network, in the journal and in LMDB. Little-endian.
 *
 *    0 magic u32         4 header_crc u32 (bytes 8..63)   8 body_crc u32    12 bytes u32 (header included)
 *   16 version u16  18 flags u8  19 type u8              20 count u32      24 index u64
 *   32 term u64         40 time_ns u64                   48 first_position u64
 *   56 group u32        60 previous_crc u32 (header_crc of the previous entry)
 *
 * A command is a 32-byte header, its payload and its client's name, padded with zeros to a multiple of 8. The zeros are checked.
 *    0 bytes u32 (of the payload)  4 kind u16  6 client_bytes u16  8 session u64  16 seq u64  24 zero u64
 * client_bytes includes the name's final zero. It is 0 for a command without a name.
 * A command for the machine without a session may have a seq, by which the follower that has forwarded the command recognises it.
 *
 * A header is copied, checked, and only the copy is used. Nothing after a failed check is parsed.
 * header_crc covers body_crc and previous_crc, so a header_crc identifies an entry and all entries before it. */
#ifndef LOCKSTEP_PROTO_LOG_ENTRY_H
#define LOCKSTEP_PROTO_LOG_ENTRY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/ids.h"
#include "base/prefetch.h"

enum {
    ENTRY_MAGIC = 0x4b4c534c, /* "LSLK" */
    ENTRY_HEADER_BYTES = 64,
    COMMAND_HEADER_BYTES = 32,
    COMMAND_CLIENT_BYTES_MAX = 64,
    /* No larger entry is accepted. The configuration can only lower the limit for new entries. */
    ENTRY_BYTES_MAX = 4 << 20,
};

enum entry_type {
    ENTRY_COMMANDS = 1,      /* may hold no commands */
    ENTRY_TERM = 2,          /* starts a term. Holds no commands. */
    ENTRY_CONFIGURATION = 3, /* the body is a membership configuration */
    ENTRY_SNAPSHOT = 4,      /* N1: every replica takes a snapshot after this entry. Holds no commands. */
    ENTRY_REPLY_RESET = 5,   /* D6: the reply hash starts a new chain. Holds no commands. */
    /* A node may ignore an unknown type with this bit. After any other unknown type the machine applies nothing more
     * (M5). */
    ENTRY_TYPE_IGNORABLE = 0x80,
    /* X5: the leader does not wait for a silent member at later commands. The body is that member's id. */
    ENTRY_SILENCE = ENTRY_TYPE_IGNORABLE | 0x10,
};

enum { ENTRY_REPLY_RESET_LEVEL = 400 }; /* U9: the first format level that has this type */

enum entry_flag {
    ENTRY_RESUMES = 1, /* M8: an outage may have ended, so every lease restarts. Log time may leap. */
    ENTRY_REWINDS = 2, /* M12: log time may be earlier than that of the previous entry */
};

/* What a command or a query is, as in enum Kind of the client API. The runner keeps the sessions. Commands for sessions have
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
    COMMAND_CALL = 6,          /* SV2: a call of the machine's service */
    COMMAND_METHOD_FIRST = 16, /* the request of a method that the machine's runtime serves */
    COMMAND_METHOD_LAST = 255,
};

static inline bool command_is_tick(uint32_t kind)
{
    return kind == COMMAND_TICK || kind == COMMAND_TICK_AFTER_SKIP;
}

static inline bool command_is_method(uint32_t kind)
{
    return kind >= COMMAND_METHOD_FIRST && kind <= COMMAND_METHOD_LAST;
}

static inline bool command_is_for_machine(uint32_t kind)
{
    return kind == COMMAND_MACHINE || kind == COMMAND_CALL || command_is_method(kind);
}

/* The payload of a call: the method's path, a zero, and the request. */
struct call_view {
    const char *path;
    size_t path_bytes;
    const uint8_t *request;
    size_t request_bytes;
};

/* Without a zero in the payload, the path and the request are empty. */
struct call_view call_view_of(const uint8_t *payload, size_t payload_bytes);

struct entry_header {
    uint32_t magic;
    uint32_t header_crc;
    uint32_t body_crc;
    uint32_t bytes;
    uint16_t version;
    uint8_t flags; /* enum entry_flag */
    uint8_t type;
    uint32_t count;
    raft_index index;
    raft_term term;
    uint64_t time_ns;
    log_position first_position;
    uint32_t group;
    uint32_t previous_crc;
};
_Static_assert(sizeof(struct entry_header) == ENTRY_HEADER_BYTES, "the struct must have the layout of the format");

struct command_header {
    uint32_t bytes;
    uint16_t kind;
    uint16_t client_bytes;
    uint64_t session;
    uint64_t seq;
    uint64_t mark; /* 0 in the log; a node marks a skipped command in the machine's copy of an entry */
};
_Static_assert(sizeof(struct command_header) == COMMAND_HEADER_BYTES, "the struct must have the layout of the format");

/* The entry before a log begins, to which the next entry must chain. Index 0 = the cluster's bootstrap. */
struct entry_base {
    raft_index index;
    raft_term term;
    uint32_t crc; /* header_crc of that entry; 0 at bootstrap */
    log_position next_position;
    uint64_t time_ns;
};

/* A command in a checked entry. payload points into the entry and may be unaligned. */
struct command_view {
    struct command_header header;
    const uint8_t *payload;
    const char *client; /* "" = no name */
    log_position position;
};

/* Size of a command with this many bytes of payload and name in an entry, with header and padding. */
static inline size_t command_bytes(size_t payload_bytes)
{
    return COMMAND_HEADER_BYTES + ((payload_bytes + 7) & ~(size_t)7);
}

/* Write a command into an entry's body, with header->client_bytes of the client's name. `at` needs space for
 * command_bytes(header->bytes + header->client_bytes). Returns the number of bytes written. */
size_t command_write(uint8_t *at, const struct command_header *header, const void *payload, const char *client);
/* Whether these bytes are a client's name with its final zero, or no bytes at all. A name is printable ASCII without spaces. */
bool command_client_is_valid(const void *client, size_t client_bytes);

/* Complete an entry whose body is already in place, following the header. The function sets magic, version and both
 * checksums and writes the header; the caller has set all other fields. */
void entry_seal(uint8_t *entry, struct entry_header *header);

/* Copy the header at `at` and check its magic, version, checksum and length. The body is not read.
 * capacity     readable bytes at `at`
 * Errors       LOCKSTEP_EINVAL: fewer than 64 bytes; LOCKSTEP_ECORRUPT: not an entry header, corrupt, or a length
 *              that is below 64, above ENTRY_BYTES_MAX or no multiple of 8; LOCKSTEP_EVERSION: a newer format, given
 *              in ret->version
 * Any thread. */
int entry_header_read(const uint8_t *at, size_t capacity, struct entry_header *ret);

/* Check the body of a complete entry: its checksum, and for ENTRY_COMMANDS that exactly `count` commands fill the
 * body and that the padding is zero. Errors: LOCKSTEP_ECORRUPT. Any thread, O(bytes). */
int entry_body_check(const uint8_t *entry, const struct entry_header *header);

/* Whether `next` may follow `base`. Checks index, previous_crc, first_position, term and time_ns.
 * Errors: LOCKSTEP_ECORRUPT. */
int entry_chain_check(const struct entry_base *base, const struct entry_header *next);

/* The base for the entry that follows `header`. */
struct entry_base entry_base_after(const struct entry_header *header);

/* Iterate over the commands of a checked entry:
 *
 *     struct entry_cursor c = entry_cursor(entry, &header);
 *     while (entry_cursor_next(&c, &command)) ... */
struct entry_cursor {
    const uint8_t *at, *end;
    log_position position;
};
struct entry_cursor entry_cursor(const uint8_t *entry, const struct entry_header *header);
static inline bool entry_cursor_next(struct entry_cursor *cursor, struct command_view *ret)
{
    lk_assert(cursor->at <= cursor->end);
    if (cursor->at == cursor->end) return false;
    size_t capacity = (size_t)(cursor->end - cursor->at);
    lk_assert(capacity >= COMMAND_HEADER_BYTES); /* the entry was checked */
    memcpy(&ret->header, cursor->at, sizeof ret->header);
    size_t bytes = command_bytes((size_t)ret->header.bytes + ret->header.client_bytes);
    lk_assert(bytes <= capacity);
    ret->payload = cursor->at + COMMAND_HEADER_BYTES;
    ret->client = ret->header.client_bytes != 0 ? (const char *)ret->payload + ret->header.bytes : "";
    ret->position = cursor->position++;
    cursor->at += bytes;
    prefetch_to_read(cursor->at);
    return true;
}

#endif
