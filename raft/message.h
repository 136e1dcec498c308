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
    RAFT_INSTALL, /* InstallSnapshot: the peer needs compacted blocks, and has to fetch a snapshot */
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
    bool full; /* the follower had no space and dropped blocks; the leader tries again after a pause */
};

/* The leader's log begins after block `index`. A snapshot of that block or a later one lets the follower continue. */
struct raft_install {
    raft_index index;
    raft_term term;
    raft_index commit;
    uint64_t round;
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
    } as;
};

#endif
