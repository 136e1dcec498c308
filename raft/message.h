/* SPDX-License-Identifier: Apache-2.0 */
/* message.h - the messages that cores send to each other. A message contains only values: no pointers, no blocks. The
 * peer protocol (proto/) transmits these fields. The blocks of an APPEND follow as bytes; the receiving node checks
 * them before the core sees the message. */
#ifndef LOCKSTEP_RAFT_MESSAGE_H
#define LOCKSTEP_RAFT_MESSAGE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"

/* These numbers are sent to peers, so a new type goes last. */
enum raft_message_type {
    RAFT_PREVOTE = 1,
    RAFT_PREVOTE_REPLY,
    RAFT_VOTE,
    RAFT_VOTE_REPLY,
    RAFT_APPEND,
    RAFT_HEARTBEAT,
    RAFT_ACK, /* answers RAFT_APPEND and RAFT_HEARTBEAT; also sent whenever a flush completes */
    RAFT_TIMEOUT_NOW,
    RAFT_INSTALL,     /* a piece of a snapshot, for a peer that needs compacted blocks; the bytes follow the message */
    RAFT_INSTALL_ACK, /* how much of a snapshot the peer has stored */
    RAFT_MESSAGE_TYPES,
};

/* A PREVOTE asks about campaign_term = term + 1, but the sender stays in its term. A VOTE has campaign_term = term. */
struct raft_vote_request {
    raft_term campaign_term;
    raft_index last_index;
    raft_term last_term;
    bool transfer; /* the leader asked for this election, so the receiver's promise to the leader does not count */
};

struct raft_vote_reply {
    raft_term campaign_term; /* copied from the request; a candidate ignores replies to earlier campaigns */
    bool granted;
};

/* Blocks previous_index + 1 to last_index follow the message. */
struct raft_append {
    raft_index previous_index;
    raft_term previous_term;
    raft_index last_index;
    raft_index commit;
    uint64_t round; /* the newest read round; 0 = none */
};

/* match_index, match_term: the newest block that the follower has acknowledged to this leader. */
struct raft_heartbeat {
    raft_index match_index;
    raft_term match_term;
    raft_index commit;
    uint64_t round;
};

struct raft_ack {
    raft_index durable_index; /* the last block that is both validated and durable; the leader counts this for commit */
    raft_index validated_index; /* the last block that this term's leader has shown to match. No promise: the leader
                                 * uses this number to distinguish a slow disk from a lost append */
    raft_index rejected_index;  /* previous_index of the rejected append; 0 = none was rejected */
    raft_index hint_index;      /* after a rejection: where the leader should try next, and the follower's term there */
    raft_term hint_term;
    uint64_t round; /* the newest round that the follower has seen */
    bool rejected;
    bool full; /* the follower had no room and dropped blocks; the leader tries again after a pause */
};

/* Identifies a snapshot by the last block and the contents. Equal records mean equal bytes, even from different
 * nodes. */
struct raft_snapshot {
    raft_index index; /* 0 = none */
    raft_term term;
    uint32_t block_crc; /* header_crc of the last block */
    uint32_t checksum;  /* crc32c of all bytes of the snapshot */
    log_position next_position;
    uint64_t time_ns;
    uint64_t bytes;
};

/* The snapshot's bytes from `offset` on follow the message. With offset = snapshot.bytes no bytes follow: the leader
 * then only asks how far the peer is. */
struct raft_install {
    struct raft_snapshot snapshot;
    uint64_t offset;
    uint64_t round;
};

struct raft_install_ack {
    raft_index index;
    uint32_t checksum;
    uint64_t offset; /* bytes before this offset are durable; the leader continues here */
};

struct raft_message {
    uint8_t type;
    raft_member from, to;
    raft_term term; /* the sender's term */
    union {
        struct raft_vote_request vote; /* PREVOTE, VOTE */
        struct raft_vote_reply vote_reply;
        struct raft_append append;
        struct raft_heartbeat heartbeat;
        struct raft_ack ack;
        struct raft_install install;
        struct raft_install_ack install_ack;
    } as;
};

#endif
