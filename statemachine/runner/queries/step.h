/* SPDX-License-Identifier: Apache-2.0 */
/* step.h - a step of a service's query, on its way from the API server to the state machine and back. Pure; any
 * thread. To the node, a step is an ordinary query of the kind COMMAND_CALL:
 *     query   the method's path, a zero, struct step_head, the cursor, the node's status, the request
 *     answer  struct chunk_head, a part of the responses, the cursor, the filter, the text
 * The responses are gRPC messages, each with its prefix. If they exceed STEP_CHUNK_BYTES_MAX, they come in several
 * answers, all but the last with reply.is_partial. A state machine that starts again begins at offset 0 again, or
 * else the answer is EUNAVAILABLE.
 * Rules, defined in ../README.md: H14 never-backwards; H15 large-responses. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_STEP_H
#define LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_STEP_H

#include "base/buffer.h"
#include "base/ids.h"
#include "lockstep/service.h"
#include "statemachine/runner/queries/prefix_filter.h"

enum {
    STEP_CHUNK_BYTES_MAX = 512 << 10,
    STEP_LARGE_BYTES = 8 << 20, /* a step with more responses is large */
    /* A prefix or a text; a rejection's details, with their mark; and a byte that shows whether there were more. */
    STEP_TEXT_BYTES_MAX = LOCKSTEP_EVENT_NAME_BYTES_MAX + LOCKSTEP_DETAILS_BYTES_MAX + sizeof LOCKSTEP_DETAILS_MARK,
    STEP_PREFIX_BYTES = 5 /* of a response: a zero, and the length in four bytes, big-endian */
};

/* The API server's request for one step, which is one invocation of the state machine's serve(). */
struct step {
    struct lockstep_bytes path, cursor, node, request;
    bool has_request;
    bool is_large;       /* the step was postponed before */
    uint32_t rest_bytes; /* of a response in parts, from the previous step's chunk */
    uint64_t age_ns;
    uint64_t origin; /* from the previous step's chunk; 0 = this is the first step */
};

/* When the API server should run the next step of the call. */
enum step_next {
    STEP_NEXT_NONE,
    STEP_NEXT_WITH_REQUEST,
    STEP_NEXT_AT_ONCE,
    STEP_NEXT_AFTER_EVENT,
    STEP_NEXT_POSTPONED, /* ask for the same step again, when the other large step is done */
};

/* A slice of a step's output. The last chunk also says whether and how the call continues. */
struct step_chunk {
    uint32_t offset, total_bytes; /* of the responses */
    uint32_t rest_bytes;          /* of the response, for later steps */
    struct lockstep_bytes responses;
    /* The other members count only in the last chunk. */
    int32_t status;  /* 0, or the call ends with this status and `text` */
    bool is_refusal; /* the status is the state machine's */
    enum step_next next;
    struct lockstep_bytes cursor;
    struct lockstep_bytes filter; /* with STEP_NEXT_AFTER_EVENT: of the prefixes (prefix_filter.h) */
    struct lockstep_bytes text;   /* with STEP_NEXT_AFTER_EVENT: the prefix that they have in common */
    uint64_t origin;              /* identifies the plugin version and the cluster id; never 0 */
    log_position position;        /* the step has seen all commands up to this one */
};

/* Append the query. false = the buffer has no space. */
bool step_write(const struct step *step, struct buffer *to);

/* Write the answer, and return its size. */
size_t step_chunk_write(const struct step_chunk *chunk, uint8_t *to);

/* The results point into the bytes. false = the bytes are malformed. */
bool step_read(const uint8_t *bytes, size_t count, struct step *ret);
bool step_chunk_read(const uint8_t *bytes, size_t count, struct step_chunk *ret);

#endif
