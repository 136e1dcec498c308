/* SPDX-License-Identifier: Apache-2.0 */
/* peer_message.h - encodes and decodes the fields of peer messages: Raft messages, handshakes and their replies.
 * Little-endian.
 *
 *   message   0 type u8   1 flags u8   2 zero (6 bytes)   8 from   16 to   24 term   32 numbers
 *             layouts[] in peer_message.c lists the flags and numbers of each type.
 *   handshake 0 format_level u32  4 format_levels: min u32, max u32  12 level u32  16 cluster_id  24 member_id  32 boot
 *             40 configuration_index  48 promise_ns  56 ring_bytes  64 cluster, name, machine, machine_version: 64
 *             bytes each, padded with at least one zero  320 address, client: 272 bytes each, padded in the same way
 *             864 listen_host: 16 bytes  880 commit: 16 bytes, padded
 *             from level 800, the lineage: 896 first_cluster_id  904 log_time_ns  912 has_leader
 *             920 incarnation_ns  928 incarnation u32  932 dialled_crc u32
 *   reply     0 handshake of the answering node, without a lineage; if rejected, only its format levels, and leader_name
 *             896 accepted u32  900 error code of a rejection, i32  904 known.boot  912 known.index  920 known.term
 *             928 known.from  936 reason: 256 bytes
 *
 * U9: the peer header of a handshake or a reply, and the first 16 bytes of its fields, never change. The rest has the
 * layout of format_level or, without a cluster, of format_levels.min. So any two builds can report why they are
 * incompatible.
 * The length of a message is determined by its type and level; any other length is an error. Any thread; pure functions. */
#ifndef LOCKSTEP_TRANSPORT_PEER_MESSAGE_H
#define LOCKSTEP_TRANSPORT_PEER_MESSAGE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "proto/peer/header.h"
#include "transport/transport.h"

enum {
    PEER_RAFT_BYTES_MAX = 32 + 8 * 8,
    PEER_HANDSHAKE_BYTES = 64 + 4 * TRANSPORT_NAME_BYTES_MAX + 2 * TRANSPORT_ADDRESS_BYTES_MAX + 16 + 16,
    PEER_HANDSHAKE_BYTES_MAX = PEER_HANDSHAKE_BYTES + sizeof(struct transport_lineage),
    PEER_HANDSHAKE_FIXED_BYTES = 16,
    PEER_HANDSHAKE_REPLY_BYTES = 40 + PEER_HANDSHAKE_BYTES + TRANSPORT_REASON_BYTES_MAX,
};
_Static_assert((int)PEER_HANDSHAKE_REPLY_BYTES <= (int)PEER_FIELDS_BYTES_MAX,
               "a handshake reply must fit into the fields of a message");

/* Returns the size of the message; the rest of `to` is zeroed. The type must be in enum raft_message_type. */
size_t peer_message_write(const struct raft_message *message, uint8_t to[PEER_RAFT_BYTES_MAX]);
/* Errors: LOCKSTEP_EPROTO: unknown type, wrong length, or a flag that this type does not have. */
int peer_message_read(const uint8_t *at, size_t bytes, struct raft_message *ret);

/* Returns the size, which depends on the handshake's level. */
uint32_t peer_handshake_write(const struct transport_handshake *handshake, uint8_t to[PEER_HANDSHAKE_BYTES_MAX]);
/* Errors: LOCKSTEP_EPROTO: wrong length, or a text that is not terminated or not printable ASCII.
 * LOCKSTEP_EVERSION: this build does not know the layout; *ret has only the format levels. */
int peer_handshake_read(const uint8_t *at, size_t bytes, struct transport_handshake *ret);

struct peer_handshake_reply {
    bool accepted;
    int code;                             /* 0 if accepted, else an error of errors.h */
    struct transport_known known;         /* facts about the dialler */
    struct transport_handshake handshake; /* handshake of the answering node */
    char reason[TRANSPORT_REASON_BYTES_MAX];
};
void peer_handshake_reply_write(const struct peer_handshake_reply *reply, uint8_t to[PEER_HANDSHAKE_REPLY_BYTES]);
/* Errors as peer_handshake_read(); after EVERSION, ret->handshake has the format levels. */
int peer_handshake_reply_read(const uint8_t *at, size_t bytes, struct peer_handshake_reply *ret);

#endif
