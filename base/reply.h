/* SPDX-License-Identifier: Apache-2.0 */
/* reply.h - the answer to a command or a query, on its whole way from the machine to the client port. */
#ifndef LOCKSTEP_BASE_REPLY_H
#define LOCKSTEP_BASE_REPLY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/ids.h"
#include "lockstep/errors.h"

/* A function that hands out a reply says which errors are possible, and how long `body` is valid. */
struct reply {
    int error;    /* 0, or an error of lockstep/errors.h */
    int32_t code; /* 0 = OK, otherwise the machine's REJECT code */
    /* Where the command is in the log. If a client sent the command twice, this is the copy that was applied.
     * For a query, index is the last log entry that was applied before the query ran, and position the last command. */
    raft_index index;
    log_position position;
    const uint8_t *body; /* the machine's bytes; the reply does not own them */
    size_t body_bytes;
    bool is_partial; /* SV9: further answers to the same query follow */
};

/* Whether the text is the query for an entity's deferred reply: `.reply ADDRESS NUMBER`. */
static inline bool reply_is_asked_by(const void *text, size_t bytes)
{
    return bytes > strlen(".reply ") && memcmp(text, ".reply ", strlen(".reply ")) == 0;
}

/* Whether an answer says that an entity has deferred its reply. The body is then the query for that reply. */
static inline bool reply_is_pending(int32_t code, const void *body, size_t body_bytes)
{
    return code == LOCKSTEP_PENDING && reply_is_asked_by(body, body_bytes);
}

#endif
