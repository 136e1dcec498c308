/* SPDX-License-Identifier: Apache-2.0 */
/* message.h - the messages that cores send to each other. A message contains only values: no pointers, no entries. The
 * peer protocol (proto/) transmits these fields. The entries of an AppendEntries follow as bytes; the receiving node
 * checks them before the core sees the message. */
#ifndef LOCKSTEP_RAFT_MESSAGE_H
#define LOCKSTEP_RAFT_MESSAGE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"

/* These numbers are sent to peers, so a new type goes last. */
enum raft_message_type {
    RAFT_PRE_VOTE = 1, /* PreVote */
    RAFT_PRE_VOTE_RESPONSE,
    RAFT_REQUEST_VOTE, /* RequestVote */
    RAFT_REQUEST_VOTE_RESPONSE,
    RAFT_APPEND_ENTRIES,          /* AppendEntries */
    RAFT_HEARTBEAT,               /* the paper's AppendEntries without entries */
    RAFT_APPEND_ENTRIES_RESPONSE, /* "ack" for short; also answers a heartbeat, and is sent after each flush */
    RAFT_TIMEOUT_NOW,             /* TimeoutNow: the leader asks the receiver to campaign now */
    RAFT_INSTALL_SNAPSHOT,        /* InstallSnapshot: the peer needs compacted entries, and has to fetch a snapshot */
    RAFT_MESSAGE_TYPES,
};

/* A PreVote asks about campaign_term = term + 1, but the sender stays in its term. A RequestVote has campaign_term =
 * term. */
struct raft_request_vote {
    raft_term campaign_term;
    raft_index last_index; /* the paper's lastLogIndex */
    raft_term last_term;   /* lastLogTerm */
    bool transfer; /* the leader asked for this election, so the receiver's promise to the leader does not count */
};

struct raft_request_vote_response {
    raft_term campaign_term; /* copied from the request; a candidate ignores replies to earlier campaigns */
    bool granted;
};

/* Entries prev_log_index + 1 to last_index follow the message. */
struct raft_append_entries {
    raft_index prev_log_index; /* the paper's prevLogIndex */
    raft_term prev_log_term;   /* prevLogTerm */
    raft_index last_index;
    raft_index commit; /* leaderCommit */
    uint64_t round;    /* the newest read round; 0 = none */
};

/* match_index, match_term: the newest entry that the follower has acknowledged to this leader. */
struct raft_heartbeat {
    raft_index match_index;
    raft_term match_term;
    raft_index commit;
    uint64_t round;
};

struct raft_append_entries_response {
    raft_index durable_index; /* the last entry that is both validated and durable; the leader counts this for commit */
    raft_index validated_index; /* the last entry that this term's leader has shown to match. No promise: the leader
                                 * uses this number to distinguish a slow disk from a lost AppendEntries */
    raft_index rejected_index;  /* prev_log_index of the rejected AppendEntries; 0 = none was rejected */
    raft_index hint_index;      /* after a rejection: where the leader should try next, and the follower's term there */
    raft_term hint_term;
    uint64_t round; /* the newest round that the follower has seen */
    bool rejected;
    bool full; /* the follower had no space and dropped entries; the leader tries again after a pause */
};

/* The leader's log begins after entry `index`. A snapshot of that entry or a later one lets the follower continue. */
struct raft_install_snapshot {
    raft_index index; /* the paper's lastIncludedIndex, as a lower limit */
    raft_term term;   /* lastIncludedTerm */
    raft_index commit;
    uint64_t round;
};

struct raft_message {
    uint8_t type;
    raft_member from, to;
    raft_term term; /* the sender's term */
    union {
        struct raft_request_vote vote; /* PreVote, RequestVote */
        struct raft_request_vote_response vote_response;
        struct raft_append_entries append;
        struct raft_heartbeat heartbeat;
        struct raft_append_entries_response ack;
        struct raft_install_snapshot install;
    } as;
};

#endif
