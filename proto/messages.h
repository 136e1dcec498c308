/* SPDX-License-Identifier: Apache-2.0 */
/* messages.h - encodes and decodes the frequent messages of lockstep.v1, for server and client. Messages are read in
 * place and written into memory of a size that was computed before. All other messages use protobuf-c.
 * Pure; any thread. Field numbers are in lockstep/v1/lockstep.proto. As in protobuf, unknown fields are skipped, a
 * known number with another wire type counts as unknown, and the last of several equal fields wins.
 * Errors of every *_read: LOCKSTEP_EINVAL: malformed, and *ret is undefined. Pointers in *ret refer to the input. */
#ifndef LOCKSTEP_PROTO_MESSAGES_H
#define LOCKSTEP_PROTO_MESSAGES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/reply.h"
#include "lockstep/wire.h"

/* ProposeRequest */
struct propose_request {
    const uint8_t *command;
    size_t command_bytes;
    uint64_t session, seq;
    uint32_t kind;
};
int propose_request_read(const uint8_t *bytes, size_t count, struct propose_request *ret);
size_t propose_request_bytes(const struct propose_request *request);
uint8_t *propose_request_put(uint8_t *to, const struct propose_request *request);

/* ProposeRequests in a ProposeStreamRequest.
 * ret  1: *ret is the next command; 0: no more commands. wire  start with lockstep_wire_of(message) */
int propose_stream_request_next(struct lockstep_wire *wire, struct propose_request *ret);
/* A single command of a ProposeStreamRequest. The message is a sequence of such items. */
size_t propose_stream_request_item_bytes(const struct propose_request *request);
uint8_t *propose_stream_request_item_put(uint8_t *to, const struct propose_request *request);

/* ProposeResponse */
struct propose_response {
    struct reply reply;  /* without an error */
    uint32_t durability; /* enum Durability */
    uint64_t cluster_id;
};
int propose_response_read(const uint8_t *bytes, size_t count, struct propose_response *ret);
size_t propose_response_bytes(const struct propose_response *response);
uint8_t *propose_response_put(uint8_t *to, const struct propose_response *response);

/* ProposeResult */
enum propose_outcome {
    PROPOSE_UNSPECIFIED = 0,
    PROPOSE_APPLIED = 1,
    PROPOSE_NOT_APPENDED = 2,
    PROPOSE_UNKNOWN = 3,
    PROPOSE_REPLY_DROPPED = 4,
    PROPOSE_SKIPPED = 5,
};
struct propose_result {
    uint32_t outcome;                 /* enum propose_outcome */
    struct propose_response response; /* for PROPOSE_APPLIED and PROPOSE_SKIPPED */
    const char *error;                /* for other outcomes; not terminated */
    size_t error_bytes;
    uint32_t status; /* gRPC status of the error; 0 if the server does not send it */
    bool quarantined;
};
/* ProposeStreamResponse: used like ProposeStreamRequest. */
int propose_stream_response_next(struct lockstep_wire *wire, struct propose_result *ret);
size_t propose_stream_response_item_bytes(const struct propose_result *result);
uint8_t *propose_stream_response_item_put(uint8_t *to, const struct propose_result *result);

/* KeepAliveRequest and CloseSessionRequest, with a session that is not 0. */
enum { SESSION_REQUEST_BYTES = 9 };
int session_request_read(const uint8_t *bytes, size_t count, uint64_t *ret_session);
uint8_t *session_request_put(uint8_t *to, uint64_t session);

/* OpenSessionResponse */
struct session_response {
    uint64_t session, expiry_ms;
    uint32_t window;
};
int session_response_read(const uint8_t *bytes, size_t count, struct session_response *ret);
size_t session_response_bytes(const struct session_response *response);
uint8_t *session_response_put(uint8_t *to, const struct session_response *response);

/* QueryRequest */
struct query_request {
    const uint8_t *query;
    size_t query_bytes;
    uint32_t kind;
    uint32_t consistency; /* enum Consistency */
    uint64_t min_index;
    uint32_t max_staleness_ms;
    uint64_t cluster_id; /* cluster to which min_index belongs */
};
int query_request_read(const uint8_t *bytes, size_t count, struct query_request *ret);
size_t query_request_bytes(const struct query_request *request);
uint8_t *query_request_put(uint8_t *to, const struct query_request *request);

/* QueryResponse */
struct query_response {
    struct reply reply; /* without an error or a position */
    uint64_t cluster_id;
};
int query_response_read(const uint8_t *bytes, size_t count, struct query_response *ret);
size_t query_response_bytes(const struct query_response *response);
uint8_t *query_response_put(uint8_t *to, const struct query_response *response);

#endif
