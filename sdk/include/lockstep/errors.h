/* SPDX-License-Identifier: Apache-2.0 */
/* errors.h - all error codes, each with a text that names the problem and the caller's next step.
 * Errors are negative; 0 is success. The codes with which a state machine rejects a command are positive. */
#ifndef LOCKSTEP_ERRORS_H
#define LOCKSTEP_ERRORS_H

/* X(name, value, grpc_status, exit_code, text)
 * grpc_status  how a node reports the error to a client
 * exit_code    how the command line exits after the error, unless a proposal's outcome is unknown */
#define LOCKSTEP_ERRORS(X)                                                                                             \
    X(LOCKSTEP_EFULL, -1, RESOURCE_EXHAUSTED, NOT_READY, "limit reached, retry later")                                 \
    X(LOCKSTEP_ENOTLEADER, -2, FAILED_PRECONDITION, NOT_READY, "not the leader, ask the leader")                       \
    X(LOCKSTEP_EUNAVAILABLE, -3, UNAVAILABLE, NOT_READY, "no leader, starting or draining, retry")                     \
    X(LOCKSTEP_EINVAL, -4, INVALID_ARGUMENT, REFUSED, "invalid argument, do not retry")                                \
    X(LOCKSTEP_ECORRUPT, -5, INTERNAL, DIVERGED, "corrupt: a checksum does not match")                                 \
    X(LOCKSTEP_EIO, -6, INTERNAL, FAILED, "input/output error: the process must be restarted")                         \
    X(LOCKSTEP_ENOSPC, -7, INTERNAL, FAILED, "no space left, free some")                                               \
    X(LOCKSTEP_ENOMEM, -8, INTERNAL, FAILED, "out of memory")                                                          \
    X(LOCKSTEP_ETOOBIG, -9, INVALID_ARGUMENT, REFUSED, "larger than the limit, send less")                             \
    X(LOCKSTEP_ELAPPED, -10, INTERNAL, FAILED, "already overwritten in memory, read the log")                          \
    X(LOCKSTEP_EGONE, -11, INTERNAL, REFUSED, "removed by compaction, only a snapshot has it")                         \
    X(LOCKSTEP_EVERSION, -12, INTERNAL, USAGE, "needs another release of lockstep")                                    \
    X(LOCKSTEP_EFOREIGN, -13, INTERNAL, REFUSED, "belongs to another cluster or member")                               \
    X(LOCKSTEP_ELOCKED, -14, INTERNAL, REFUSED, "in use by another process")                                           \
    X(LOCKSTEP_EUNKNOWN, -15, ABORTED, FAILED, "appended, outcome unknown: retry only with the same session and seq")  \
    X(LOCKSTEP_ETIMEDOUT, -16, DEADLINE_EXCEEDED, NOT_READY, "deadline passed, outcome unknown")                       \
    X(LOCKSTEP_ENOTFOUND, -17, NOT_FOUND, REFUSED, "not found")                                                        \
    X(LOCKSTEP_EUNREACHABLE, -18, INTERNAL, UNREACHABLE, "no endpoint could be reached")                               \
    X(LOCKSTEP_EPROTO, -19, INTERNAL, FAILED, "the other side broke the protocol")                                     \
    X(LOCKSTEP_ECLOSED, -20, INTERNAL, FAILED, "closed")                                                               \
    X(LOCKSTEP_EABI, -21, INTERNAL, FAILED, "plugin built for another ABI, or without the lockstep_machine symbol")    \
    X(LOCKSTEP_EEXIST, -22, ALREADY_EXISTS, REFUSED, "exists already")                                                 \
    X(LOCKSTEP_EWINDOW, -23, OUT_OF_RANGE, REFUSED,                                                                    \
      "seq is below the session's window: the client has confirmed its answer")                                        \
    X(LOCKSTEP_EREPLIED, -24, ALREADY_EXISTS, FAILED, "applied once, but the reply is no longer kept")                 \
    X(LOCKSTEP_ESKIPPED, -25, ABORTED, REFUSED, "skipped, because the state machine cannot apply it: do not retry")    \
    X(LOCKSTEP_EQUARANTINED, -26, INVALID_ARGUMENT, REFUSED,                                                           \
      "the same bytes broke the state machine less than a minute ago")                                                 \
    X(LOCKSTEP_EMACHINE, -27, INTERNAL, FAILED, "the state machine failed at this query, do not retry")                \
    X(LOCKSTEP_EDENIED, -28, PERMISSION_DENIED, REFUSED, "permission denied, ask the operator for the permission")     \
    X(LOCKSTEP_EHANDSHAKE, -29, UNAUTHENTICATED, UNREACHABLE, "the TLS handshake failed, check the certificates")

enum lockstep_error {
#define LOCKSTEP_ERROR_VALUE(name, value, grpc_status, exit_code, text) name = (value),
    LOCKSTEP_ERRORS(LOCKSTEP_ERROR_VALUE)
#undef LOCKSTEP_ERROR_VALUE
};

/* The codes with which lockstep rejects a command for entities or for a managed state machine. Your own codes are 1 to
 * 999. */
enum lockstep_refusal {
    LOCKSTEP_NO_RULE = 1000,    /* the entity does not accept this message in its current phase */
    LOCKSTEP_MALFORMED = 1001,  /* the request is wrong, or names an unknown field */
    LOCKSTEP_FAULTED = 1002,    /* the handler or the query failed */
    LOCKSTEP_STOPPED = 1003,    /* the entity was stopped after a fault */
    LOCKSTEP_ABSENT = 1004,     /* there is no such entity, job or dead letter */
    LOCKSTEP_TOO_MANY = 1005,   /* a limit is reached, such as that of the entities of a type */
    LOCKSTEP_BAD_SIZE = 1006,   /* a key, a value, a reply or an event is beyond its limits */
    LOCKSTEP_OVER_QUOTA = 1007, /* the command would add to a state that has reached its quota */
    LOCKSTEP_READ_ONLY = 1008,  /* a query has tried to change the state, or to emit an event */
    /* The next three are not rejections: the command was applied, and its handler has deferred the reply. */
    LOCKSTEP_PENDING = 1009,      /* the reply has not come yet */
    LOCKSTEP_NO_REPLY = 1010,     /* the reply did not come in time, or is no longer kept: the outcome is unknown */
    LOCKSTEP_ENDED = 1011,        /* the entity has ended or restarted before it replied */
    LOCKSTEP_KEY_REUSED = 1012,   /* the idempotency key was used for another message */
    LOCKSTEP_INTERNAL = 1013,     /* clients may not send this message */
    LOCKSTEP_NO_SUCH_NAME = 1014, /* there is no such type, or the type has no such message or query */
    LOCKSTEP_MOVED = 1015,        /* another shard has the entity; nothing was done */
    LOCKSTEP_FENCED = 1016,       /* the shard was restored, and waits for an operator */
    LOCKSTEP_NO_METHOD = 1017,    /* this kind of state machine does not accept such a request */
    LOCKSTEP_CYCLE = 1018,        /* only of a dead letter: its command or timer has caused too many messages */
    LOCKSTEP_NOT_YET = 1019       /* the command needs an index that is still being built; nothing was done */
};

/* Return the human-readable text of an error code. Never NULL; the string is static. Any thread. */
static inline const char *lockstep_error_text(int code)
{
    switch (code) {
    case 0: return "ok";
#define LOCKSTEP_ERROR_TEXT(name, value, grpc_status, exit_code, text)                                                 \
    case value: return text;
        LOCKSTEP_ERRORS(LOCKSTEP_ERROR_TEXT)
#undef LOCKSTEP_ERROR_TEXT
    default: return "unknown error";
    }
}

#endif
