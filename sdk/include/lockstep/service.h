/* SPDX-License-Identifier: Apache-2.0 */
/* service.h - a state machine's own protobuf service, which every node serves as gRPC and as JSON over HTTP. C11 and
 * C++20.
 *
 * A plain or a managed state machine sets `service` in its table. lockstep never decodes a message: use protobuf-c,
 * protobuf's library for C++, or lockstep/wire.h. docs/service.md is the guide.
 *
 * The called node rejects a request with a wrong wire format, a proto3 string that is not UTF-8, a singular message
 * field that occurs twice, or over 100 levels of nesting. During an upgrade, that node may know only the previous
 * version's fields, so a handler must still reject what it cannot decode.
 *
 * Commands. A call of a command goes through the log. A managed state machine's handler gets the request, and adds the
 * response with lockstep_reply(), or rejects with lockstep_reject() and a status. A plain state machine's apply() gets
 * a command of the kind LOCKSTEP_CALL, and answers OK with the response, or REJECT with a status and a text. Whichever
 * side streams, each message of the client is one command with one response, and a rejection ends the call.
 *
 * Queries. A query runs in steps, at the node that the client has called. A unary query has one step, unless it
 * sends its response in parts (announce()). A streaming query gets a step for each message of the client, and whenever
 * the previous step has asked for another. The state machine keeps nothing about a stream: a step leaves a cursor,
 * which the next step gets. A step with a request is linearizable, and no step sees an older state than the previous
 * one. A stream ends after a step that asks for no other, once the client has closed its side.
 * An upgrade, a restore and the loss of the node end a stream with UNAVAILABLE, so a cursor never meets another
 * version.
 *
 * If only the requests stream, each message is a command or a step with one response, and the client gets the last of
 * these responses when it has closed its side. Without any message, the client gets an empty response. */
#ifndef LOCKSTEP_SERVICE_H
#define LOCKSTEP_SERVICE_H

#include "lockstep/state.h"
#include "lockstep/wire.h"

#ifdef __cplusplus
extern "C" {
#endif

enum {
    LOCKSTEP_METHODS_MAX = 256,
    LOCKSTEP_METHOD_PATH_BYTES_MAX = 128,
    LOCKSTEP_UNSERVED_MAX = 16,
    LOCKSTEP_DETAILS_BYTES_MAX = 1024, /* of a rejection's encoded details, with their type URLs */
    LOCKSTEP_DESCRIPTORS_BYTES_MAX = 1 << 20,
    LOCKSTEP_CURSOR_BYTES_MAX = 1 << 20,
    LOCKSTEP_STEP_BYTES_MAX = 256 << 20,    /* of all responses of a step */
    LOCKSTEP_RESPONSE_BYTES_MAX = INT32_MAX /* of a response in parts; the limit of protobuf */
};

/* gRPC's status codes. The client gets the status of a rejection with its text. */
enum lockstep_grpc_status {
    LOCKSTEP_GRPC_CANCELLED = 1,
    LOCKSTEP_GRPC_UNKNOWN = 2,
    LOCKSTEP_GRPC_INVALID_ARGUMENT = 3,
    LOCKSTEP_GRPC_DEADLINE_EXCEEDED = 4,
    LOCKSTEP_GRPC_NOT_FOUND = 5,
    LOCKSTEP_GRPC_ALREADY_EXISTS = 6,
    LOCKSTEP_GRPC_PERMISSION_DENIED = 7,
    LOCKSTEP_GRPC_RESOURCE_EXHAUSTED = 8,
    LOCKSTEP_GRPC_FAILED_PRECONDITION = 9,
    LOCKSTEP_GRPC_ABORTED = 10,
    LOCKSTEP_GRPC_OUT_OF_RANGE = 11,
    LOCKSTEP_GRPC_UNIMPLEMENTED = 12,
    LOCKSTEP_GRPC_INTERNAL = 13,
    LOCKSTEP_GRPC_UNAVAILABLE = 14,
    LOCKSTEP_GRPC_DATA_LOSS = 15,
    LOCKSTEP_GRPC_UNAUTHENTICATED = 16
};

/* Combine a status with your own error code, which the client gets in the trailer `lockstep-code`. Use the result in
 * place of the status, and only in a method:
 *     return lockstep_reject(state, lockstep_status_with_code(LOCKSTEP_GRPC_NOT_FOUND, NO_ACCOUNT), "no account"); */
static inline int lockstep_status_with_code(enum lockstep_grpc_status status, uint16_t code)
{
    return 1 << 24 | code << 8 | (int)status;
}

/* A message that describes a rejection to a program. A gRPC client gets it in the trailer `grpc-status-details-bin`, as
 * one of the details of a google.rpc.Status. Details beyond LOCKSTEP_DETAILS_BYTES_MAX are left out. */
struct lockstep_detail {
    const char *type;              /* the full name, such as "google.rpc.ErrorInfo" */
    struct lockstep_bytes message; /* encoded; in a command, to the same bytes on every replica */
};

/* A rejection with details is its text, this mark, and the field 3 of a google.rpc.Status. The mark is not UTF-8, so a
 * string that the text quotes cannot forge it. */
#define LOCKSTEP_DETAILS_MARK "\0\xff"

/* Encode a rejection, and return its size. If `to` is NULL, only return the size. A plain state machine passes the result
 * to answer() in place of the text, or to reject() of struct lockstep_call. */
static inline size_t lockstep_rejection_write(void *to, const char *why, const struct lockstep_detail *details,
                                              size_t count)
{
    static const char prefix[] = "type.googleapis.com/";
    const size_t why_bytes = strlen(why), prefix_bytes = sizeof prefix - 1;
    const size_t mark_bytes = count > 0 ? sizeof LOCKSTEP_DETAILS_MARK - 1 : 0;
    size_t bytes = why_bytes + mark_bytes;

    if (to != NULL) {
        memcpy(to, why, why_bytes);
        memcpy((uint8_t *)to + why_bytes, LOCKSTEP_DETAILS_MARK, mark_bytes);
    }

    for (size_t i = 0; i < count; i++) {
        const struct lockstep_bytes message = details[i].message;
        const size_t type_bytes = strlen(details[i].type), url_bytes = prefix_bytes + type_bytes;
        const size_t any_bytes = lockstep_wire_bytes_bytes(url_bytes) + lockstep_wire_bytes_bytes(message.count);

        if (to != NULL) {
            uint8_t *any = lockstep_wire_put_head((uint8_t *)to + bytes, 3, any_bytes);
            uint8_t *url = lockstep_wire_put_head(any, 1, url_bytes);
            memcpy(url, prefix, prefix_bytes);
            memcpy(url + prefix_bytes, details[i].type, type_bytes);
            (void)lockstep_wire_put_bytes(url + url_bytes, 2, message.at, message.count);
        }
        bytes += lockstep_wire_bytes_bytes(any_bytes);
    }
    return bytes;
}

/* Like lockstep_reject(), with details. Outside a method, such as in a timer, they are left out. */
static inline int lockstep_reject_with_details(struct lockstep_state *state, int status, const char *why,
                                               const struct lockstep_detail *details, size_t count)
{
    if (state->command->kind != LOCKSTEP_CALL) return lockstep_reject(state, status, why);

    void *encoded = lockstep_scratch(state, lockstep_rejection_write(NULL, why, details, count));
    if (encoded == NULL) return status;

    const struct lockstep_bytes rejection = {encoded, lockstep_rejection_write(encoded, why, details, count)};
    state->calls->reject(state, rejection);
    return status;
}

enum lockstep_method_kind {
    /* May change the state, and needs the permission `write`. */
    LOCKSTEP_METHOD_COMMAND = 1,
    /* Needs the permission `read`. */
    LOCKSTEP_METHOD_QUERY = 2,
    /* A unary query about the called node. It runs immediately on that node's state, even without a quorum, and gets
     * `node`. */
    LOCKSTEP_METHOD_NODE_QUERY = 3,
    /* A command that needs the permission `operate` besides `write`. */
    LOCKSTEP_METHOD_OPERATOR_COMMAND = 4,
    /* A stream of commands that do not depend on each other, such as renewals of leases. A message goes into the log
     * without waiting for the previous response. So when such a call ends with an error, any unanswered message may
     * have been applied. */
    LOCKSTEP_METHOD_PIPELINED_COMMAND = 5
};

struct lockstep_method {
    const char *path; /* "/bank.v1.Bank/Deposit"; the descriptors say which side streams */
    uint32_t kind;    /* enum lockstep_method_kind */
    /* Only for a managed state machine: run the command, or a step of the query, as a call of lockstep/state.h. Returns
     * 0 or a status. `request` is empty in a step without a request. */
    int (*handler)(struct lockstep_state *state, struct lockstep_bytes request) LOCKSTEP_OPTIONAL;
    const char *http_paths LOCKSTEP_OPTIONAL; /* further paths for JSON, separated by spaces; may be NULL */
};

/* Calls that the state machine does not serve, although its clients know them. They end with UNIMPLEMENTED and the
 * advice. Each text has at most 255 bytes. */
struct lockstep_unserved {
    /* Prefixes of gRPC or JSON paths, separated by spaces. A method's own path is still served. */
    const char *prefixes;
    const char *advice; /* what to use instead */
};

struct lockstep_service {
    uint32_t size, method_count;
    const struct lockstep_method *methods;
    struct lockstep_bytes descriptors; /* the file that protoc --include_imports --descriptor_set_out writes */
    const struct lockstep_unserved *unserved LOCKSTEP_OPTIONAL; /* ends with a row of NULLs; may be NULL */
};

/* Initialise a service from two arrays:
 *     static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);
 * Further members may follow, such as `.unserved = unserved`. */
#define LOCKSTEP_SERVICE(its_methods, ...) LOCKSTEP_SERVICE_OF(its_methods, __VA_ARGS__, )
/* clang-format off */
#define LOCKSTEP_SERVICE_OF(its_methods, its_descriptors, ...)                                                         \
    {.size = sizeof(struct lockstep_service), .method_count = sizeof(its_methods) / sizeof *(its_methods),             \
     .methods = (its_methods), .descriptors = {(its_descriptors), sizeof(its_descriptors)}, __VA_ARGS__}
/* clang-format on */

/* One step of a query. Valid until serve() or the handler returns. The bytes have no alignment, and the functions copy
 * their arguments. A step that breaks a limit or a rule of this header ends its call with INTERNAL. */
struct lockstep_call {
    uint32_t size;
    uint32_t method;  /* the row in `methods` */
    bool has_request; /* false: no new message has come, and the stream is resumed */
    struct lockstep_bytes request;
    struct lockstep_bytes cursor; /* from resume() in the previous step; otherwise empty */
    struct lockstep_bytes node;   /* for a node query: this node's lockstep.v1.LocateResponse */
    const char *client;           /* as in struct lockstep_command */
    uint64_t cluster_id;          /* as in struct lockstep_command */
    uint64_t age_ns;              /* the time since the stream's first step, by this node's clock */

    /* Add bytes to the current response. In a managed state machine, lockstep_reply() does this. */
    void (*write)(struct lockstep_call *call, const void *bytes, size_t count);

    /* Complete the current response, even an empty one. The end of a step completes a response that has bytes, and the
     * one response of a step whose method does not stream its responses. */
    void (*send)(struct lockstep_call *call);

    /* End the call with a status and a text, after its complete responses. A managed state machine returns
     * lockstep_reject(). */
    void (*fail)(struct lockstep_call *call, int32_t status, const char *message);

    /* Ask for another step of a stream: immediately if `prefix_count` is 0; otherwise after an event whose name begins
     * with one of the prefixes, or after about a second. A step may come without a reason, but no event is missed. A
     * client that does not read its responses gets no further step. If only the requests stream, this only leaves the
     * cursor for the next message. */
    void (*resume)(struct lockstep_call *call, struct lockstep_bytes cursor, const struct lockstep_bytes *prefixes,
                   size_t prefix_count);

    /* Send the response of a unary query in parts: it has exactly `rest_bytes` after those that are written. Call this
     * once, in the first step. Each step then writes at least a byte, and calls resume() unless the response is
     * complete. The client gets each part as it reads, and commands run between the parts, so read data that they do
     * not change, or else call fail(). Call announce() before resume(), and never call send(). A wrong size ends the
     * call with INTERNAL, and a size above LOCKSTEP_RESPONSE_BYTES_MAX with RESOURCE_EXHAUSTED. */
    void (*announce)(struct lockstep_call *call, uint64_t rest_bytes);

    /* Like fail(), with the result of lockstep_rejection_write(). Check LOCKSTEP_HAS(call, reject), because lockstep 0.6
     * lacks this member. */
    void (*reject)(struct lockstep_call *call, int32_t status, struct lockstep_bytes rejection);
};

/* --- for a managed state machine's query with several steps --- */

/* Complete the response that lockstep_reply() has written, so that the step can send another. */
static inline void lockstep_send(struct lockstep_state *state)
{
    state->call->send(state->call);
}

/* Ask for another step after an event whose name begins with the prefix. Returns 0, for `return lockstep_wait(...)`. */
static inline int lockstep_wait(struct lockstep_state *state, struct lockstep_bytes cursor,
                                struct lockstep_bytes prefix)
{
    state->call->resume(state->call, cursor, &prefix, 1);
    return 0;
}

/* Like lockstep_wait(), but wait for any of `count` prefixes (at least one). Other events cause no step, however
 * many prefixes there are. Returns 0. */
static inline int lockstep_wait_any(struct lockstep_state *state, struct lockstep_bytes cursor,
                                    const struct lockstep_bytes *prefixes, size_t count)
{
    state->call->resume(state->call, cursor, prefixes, count);
    return 0;
}

/* Send the response of a unary query in parts, by declaring how many more bytes follow. Call this once, in the first
 * step, and then lockstep_continue() for each further part. */
static inline void lockstep_announce(struct lockstep_state *state, uint64_t rest_bytes)
{
    state->call->announce(state->call, rest_bytes);
}

/* Ask for another step immediately. Commands and other queries run between two steps. Returns 0. */
static inline int lockstep_continue(struct lockstep_state *state, struct lockstep_bytes cursor)
{
    state->call->resume(state->call, cursor, NULL, 0);
    return 0;
}

#ifdef __cplusplus
}
#endif

#endif
