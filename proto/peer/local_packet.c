/* SPDX-License-Identifier: Apache-2.0 */
/* local_packet.c - encodes and validates the packets on the Unix socket between a node and a local reader of the
 * node's ring.
 *
 * There are two exchanges. A handshake and the reply set up the shared memory. An ask and the answer fetch entries
 * that are no longer in the ring. Both ends run on one host, so the packets are plain structs in native byte order. */
#include "proto/peer/local_packet.h"

#include <assert.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/errors.h"

enum {
    HANDSHAKE_MAGIC = 0x4c48534c, /* "LSHL" */
    REPLY_MAGIC = 0x5248534c,     /* "LSHR" */
    ASK_MAGIC = 0x5141534c,       /* "LSAQ" */
    ANSWER_MAGIC = 0x5241534c,    /* "LSAR" */
};

/* The layout of the packets. */
struct handshake_packet {
    uint32_t magic, version;
    struct local_handshake content;
    uint64_t zero;
};
static_assert(sizeof(struct handshake_packet) == LOCAL_HANDSHAKE_BYTES,
              "padding would send old memory content to another process");

struct reply_packet {
    uint32_t magic, version;
    int32_t error;
    uint32_t group;
    uint64_t cluster_id, member_id, boot;
    uint64_t zero;
    char why[LOCAL_WHY_BYTES_MAX];
};
static_assert(sizeof(struct reply_packet) == LOCAL_REPLY_BYTES, "the packet must have no padding");

struct ask_packet {
    uint32_t magic, version;
    struct local_ask content;
};
static_assert(sizeof(struct ask_packet) == LOCAL_ASK_BYTES, "the packet must have no padding");

struct answer_packet {
    uint32_t magic, version;
    struct local_answer content;
    uint64_t zero;
};
static_assert(sizeof(struct answer_packet) == LOCAL_ANSWER_BYTES, "the packet must have no padding");

socklen_t local_address(uint64_t cluster_id, raft_member member_id, struct sockaddr_un *ret)
{
    memset(ret, 0, sizeof *ret);
    ret->sun_family = AF_UNIX;

    /* sun_path[0] stays 0: the name is abstract */
    int length = snprintf(ret->sun_path + 1, sizeof ret->sun_path - 1, "lockstep/%016llx/%016llx",
                          (unsigned long long)cluster_id, (unsigned long long)member_id);
    lk_assert(length > 0 && (size_t)length < sizeof ret->sun_path - 1);
    return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)length);
}

void local_handshake_write(const struct local_handshake *handshake, uint8_t to[LOCAL_HANDSHAKE_BYTES])
{
    const struct handshake_packet p = {
        .magic = HANDSHAKE_MAGIC, .version = FORMAT_WRITTEN(LOCAL_PACKET, FORMAT_LEVEL_MIN), .content = *handshake};
    memcpy(to, &p, sizeof p);
}

/* Check the beginning and the size of a packet, and copy the packet to `ret`. Magic and version have the same place in
 * all packets of all versions. */
static int local_packet_copy(const uint8_t *at, size_t bytes, uint32_t magic, void *ret, size_t whole_bytes)
{
    uint32_t head[2];
    if (bytes < sizeof head) return LOCKSTEP_EPROTO;
    memcpy(head, at, sizeof head);
    if (head[0] != magic) return LOCKSTEP_EPROTO;

    /* Check the version before the size, because another version may have a different size. */
    if (!FORMAT_IS_READ(LOCAL_PACKET, head[1])) return LOCKSTEP_EVERSION;
    if (bytes != whole_bytes) return LOCKSTEP_EPROTO;

    memcpy(ret, at, whole_bytes);
    return 0;
}

int local_handshake_read(const uint8_t *at, size_t bytes, struct local_handshake *ret)
{
    struct handshake_packet p;
    int rc = local_packet_copy(at, bytes, HANDSHAKE_MAGIC, &p, sizeof p);
    if (rc != 0) return rc;

    if (p.content.kind != LOCAL_FOLLOWER && p.content.kind != LOCAL_OBSERVER) return LOCKSTEP_EPROTO;
    if (p.zero != 0) return LOCKSTEP_EPROTO;
    *ret = p.content;
    return 0;
}

void local_reply_write(const struct local_reply *reply, uint8_t to[LOCAL_REPLY_BYTES])
{
    struct reply_packet p = {
        .magic = REPLY_MAGIC,
        .version = FORMAT_WRITTEN(LOCAL_PACKET, FORMAT_LEVEL_MIN),
        .error = reply->error,
        .group = reply->group,
        .cluster_id = reply->cluster_id,
        .member_id = reply->member_id,
        .boot = reply->boot,
    };
    memcpy(p.why, reply->why, strnlen(reply->why, sizeof p.why - 1));
    memcpy(to, &p, sizeof p);
}

int local_reply_read(const uint8_t *at, size_t bytes, struct local_reply *ret)
{
    struct reply_packet p;
    int rc = local_packet_copy(at, bytes, REPLY_MAGIC, &p, sizeof p);
    if (rc != 0) return rc;

    size_t length = strnlen(p.why, sizeof p.why);
    if (p.zero != 0 || p.error > 0 || length == sizeof p.why) return LOCKSTEP_EPROTO;
    for (size_t i = 0; i < length; i++) /* the text goes into logs */
        if ((unsigned char)p.why[i] < 0x20 || p.why[i] == 0x7f) return LOCKSTEP_EPROTO;

    *ret = (struct local_reply){
        .error = p.error, .group = p.group, .cluster_id = p.cluster_id, .member_id = p.member_id, .boot = p.boot};
    memcpy(ret->why, p.why, length);
    return 0;
}

void local_ask_write(const struct local_ask *ask, uint8_t to[LOCAL_ASK_BYTES])
{
    const struct ask_packet p = {
        .magic = ASK_MAGIC, .version = FORMAT_WRITTEN(LOCAL_PACKET, FORMAT_LEVEL_MIN), .content = *ask};
    memcpy(to, &p, sizeof p);
}

int local_ask_read(const uint8_t *at, size_t bytes, struct local_ask *ret)
{
    struct ask_packet p;
    int rc = local_packet_copy(at, bytes, ASK_MAGIC, &p, sizeof p);
    if (rc != 0) return rc;

    /* A request identifies the start either by a command's position or by an entry's index, never by both. */
    bool by_position = p.content.position != 0 && p.content.index == 0 && p.content.offset == 0;
    bool by_index = p.content.position == 0 && p.content.index != 0;
    if (p.content.zero != 0 || !(by_position || by_index)) return LOCKSTEP_EPROTO;
    *ret = p.content;
    return 0;
}

void local_answer_write(const struct local_answer *answer, uint8_t to[LOCAL_ANSWER_BYTES])
{
    const struct answer_packet p = {
        .magic = ANSWER_MAGIC, .version = FORMAT_WRITTEN(LOCAL_PACKET, FORMAT_LEVEL_MIN), .content = *answer};
    memcpy(to, &p, sizeof p);
}

int local_answer_read(const uint8_t *at, size_t bytes, struct local_answer *ret)
{
    struct answer_packet p;
    if (bytes > LOCAL_ANSWER_BYTES_MAX) return LOCKSTEP_EPROTO;
    int rc = local_packet_copy(at, bytes < sizeof p ? bytes : sizeof p, ANSWER_MAGIC, &p, sizeof p);
    if (rc != 0) return rc;

    /* Entries follow the fixed part exactly if the answer reports success. */
    const bool has_entries = bytes > sizeof p;
    if (p.zero != 0 || p.content.error > 0 || (p.content.error == 0) != has_entries) return LOCKSTEP_EPROTO;
    *ret = p.content;
    return 0;
}
