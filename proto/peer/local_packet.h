/* SPDX-License-Identifier: Apache-2.0 */
/* local_packet.h - the packets that processes of the same host exchange over a node's Unix socket. Pure; any thread;
 * owns nothing.
 *
 *   dialler                                     node
 *   handshake {sender, receiver, group} ------->
 *            <------------ reply {node} + two descriptors: the node's ring, and a page for the dialler; or a rejection
 *   doorbell <---------------------------------> doorbell     a single byte: look at the shared memory
 *   ask {entries that have left the ring} ----->              only observers, with a single open question
 *                        <------------ answer {entries of the log, or a part of an entry}
 *
 * The socket is SOCK_SEQPACKET with an abstract name: a packet arrives complete or not at all, a killed process
 * leaves no file behind, and other network namespaces do not see the name.
 * Numbers have the host's byte order. All received packets are checked. */
#ifndef LOCKSTEP_PROTO_PEER_LOCAL_PACKET_H
#define LOCKSTEP_PROTO_PEER_LOCAL_PACKET_H

#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "base/formats.h"
#include "base/ids.h"

enum {
    LOCAL_HANDSHAKE_BYTES = 64,
    LOCAL_WHY_BYTES_MAX = 128,
    LOCAL_REPLY_BYTES = 48 + LOCAL_WHY_BYTES_MAX,
    LOCAL_FDS = 2, /* descriptors of an accepting reply: the ring and the page */
    LOCAL_DOORBELL = 1,
    LOCAL_ASK_BYTES = 40,
    LOCAL_ANSWER_BYTES = 48, /* followed by entries */
    LOCAL_ANSWER_BYTES_MAX = 64 << 10,
};

enum local_kind {
    LOCAL_FOLLOWER = 1, /* a member of the cluster */
    LOCAL_OBSERVER = 2, /* any process of the same user; reads the committed log */
};

/* This struct, struct local_ask and struct local_answer have no padding, and are sent as they are. */
struct local_handshake {
    uint32_t kind, group;
    uint64_t cluster_id;
    raft_member member_id; /* the sender; 0 for an observer */
    uint64_t boot;
    raft_member wanted_id; /* the member that is dialled */
    uint64_t wanted_boot;  /* 0 = any start */
};

struct local_reply {
    int error; /* 0 = accepted; else an error of errors.h */
    uint32_t group;
    uint64_t cluster_id;
    raft_member member_id;
    uint64_t boot;
    char why[LOCAL_WHY_BYTES_MAX]; /* message for a rejection */
};

/* A request for entries, starting either at the entry that holds `position`, or at byte `offset` of entry `index`. */
struct local_ask {
    uint64_t number;       /* repeated in the answer */
    log_position position; /* 0 = use index and offset */
    raft_index index;
    uint32_t offset, zero;
};

/* The answer. error is 0: followed by bytes of the log from `offset` of entry `index` on, either complete entries or
 * a part of a larger entry.
 * ENOTFOUND: not in the log yet; the ring has the entries above `index`. EGONE: deleted from the log, which now
 * begins at position `oldest`. EINVAL: the entry has no such offset. Any other error: ask again. */
struct local_answer {
    int error;
    uint32_t offset;
    uint64_t number;
    raft_index index;
    log_position oldest;
};

/* The socket address on which a member listens. */
socklen_t local_address(uint64_t cluster_id, raft_member member_id, struct sockaddr_un *ret);

void local_handshake_write(const struct local_handshake *handshake, uint8_t to[LOCAL_HANDSHAKE_BYTES]);
void local_reply_write(const struct local_reply *reply, uint8_t to[LOCAL_REPLY_BYTES]);
/* EVERSION: another version of this protocol; EPROTO: not a valid packet. */
int local_handshake_read(const uint8_t *at, size_t bytes, struct local_handshake *ret);
int local_reply_read(const uint8_t *at, size_t bytes, struct local_reply *ret);

void local_ask_write(const struct local_ask *ask, uint8_t to[LOCAL_ASK_BYTES]);
void local_answer_write(const struct local_answer *answer, uint8_t to[LOCAL_ANSWER_BYTES]);
/* Errors as above. The entries of an answer follow after LOCAL_ANSWER_BYTES, and only if its error is 0. */
int local_ask_read(const uint8_t *at, size_t bytes, struct local_ask *ret);
int local_answer_read(const uint8_t *at, size_t bytes, struct local_answer *ret);

#endif
