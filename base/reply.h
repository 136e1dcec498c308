/* SPDX-License-Identifier: Apache-2.0 */
/* reply.h - the response to a command or a query, all the way from the state machine to the client port. */
#ifndef LOCKSTEP_BASE_REPLY_H
#define LOCKSTEP_BASE_REPLY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "lockstep/errors.h"

/* A function that hands out a reply says which errors are possible, and how long `body` is valid. */
struct reply {
    int error;    /* 0, or an error of lockstep/errors.h */
    int32_t code; /* 0 = OK, otherwise the state machine's REJECT code */
    /* Where the command is in the log. If a client sent the command twice, this is the copy that was applied.
     * For a query, index is the last log entry that was applied before the query ran, and position the last command. */
    raft_index index;
    union {
        log_position position;
        raft_term leader_term; /* in the leader's answer to a follower's request for a read index */
    };
    const uint8_t *body; /* the state machine's bytes; the reply does not own them */
    size_t body_bytes;
    bool is_repeated; /* the answer is that of an earlier copy */
    bool is_partial;  /* H15: further answers to the same query follow */
    /* The rejection holds only for this copy of the command. No key remembers it, so a later copy may be applied. */
    bool is_provisional;
    /* How long the state machine has spent on this copy of the command. Only an average of many is accurate. A
     * leader of the previous release forwards none below format level 700. */
    bool has_cost;
    uint16_t cost_ms;
};

#endif
