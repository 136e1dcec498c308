/* SPDX-License-Identifier: Apache-2.0 */
/* client.h - the C client library: propose commands, query the state machine, watch events, and follow the log.
 *
 * Threads. Use a client from a single thread. The library starts threads of its own only to resolve host names.
 *
 * Operations. A call starts an operation and returns immediately; lockstep_client_poll() does the work. The
 * operation's callback runs exactly once, from lockstep_client_poll() or lockstep_client_close(). A callback may
 * call any function except those two and the functions that end in _wait. If your program has an event loop, use
 * lockstep_client_fd() and lockstep_client_timeout_ms(). Otherwise use the _wait functions.
 *
 * Failures. When a proposal fails, the result's `fate` says whether the command may have been applied. The library
 * reports LOCKSTEP_NOT_APPENDED only if the server says so, or if no byte of the command was sent. LOCKSTEP_SKIPPED
 * also comes only from the server. Every other failure is LOCKSTEP_UNKNOWN: the command may have been applied, may
 * be applied later, or never. The result's text gives the cause for each endpoint.
 *
 * Retries. The library opens a session and numbers the commands, so the cluster applies each command once, however
 * often it is sent. After a failure the library retries until the deadline, also at a new leader. A proposal
 * therefore ends as UNKNOWN only at its deadline, when you close the client, when the session has expired, or when
 * the cluster may have forgotten the idempotency key. With no_session, a command with an unknown outcome is never
 * retried. While the leader is silent, the library asks the other nodes, and switches as soon as one of them leads.
 *
 * Queries and status calls change nothing, so they are retried freely. However, a query that has lost two
 * connections is not sent to a third node, because it may be crashing the nodes.
 *
 * Deferred replies. An entity may reply to a command later. The proposal then waits for that reply at any node until
 * its deadline, and no longer occupies the session's window. If the proposal fails in the meantime, its fate is
 * LOCKSTEP_APPLIED, its code is LOCKSTEP_PENDING, and its reply is an Error that contains an AwaitReply request.
 * Streams do not wait: they return that code and reply with error 0. To wait for the reply, pass the request to
 * lockstep_query() with the result's index and cluster_id.
 *
 * Streams. A stream has its own session. After losing its server, a stream resends all unanswered commands to the
 * new leader, in order. Without a session, a stream resends nothing, because later commands may be in the log
 * already. It reports the fate of each unanswered command instead.
 *
 * Sessions. A session expires after a minute without a command or a keep-alive, and when the cluster is restored or
 * recovered. Commands that may have been applied in that session then fail with ENOTFOUND. The others move to a new
 * session.
 *
 * Cluster ids. An index or a position is valid only together with its cluster_id. A cluster that is restored from a
 * backup, or recovered from a surviving node, has a new cluster_id and may have lost acknowledged commands. It
 * rejects older sessions and indexes with ENOTFOUND. The old cluster may still be running, so set the option
 * cluster_id or $LOCKSTEP_CLUSTER_ID to keep the client away from it.
 *
 * Shards. Entities may be spread over several clusters (see shards.md), and you can list endpoints of any of them.
 * The library routes each proposal and query for an entity or a job to the right shard, and waits while the entity
 * moves. A stream preserves the order of commands per partition key, and a watch follows all shards. Other requests,
 * and proposals in a session that you manage, go to a listed node. The limits in the options apply per shard.
 *
 * Functions return 0 or an error from errors.h. Nothing that a server sends can abort your program. Strings are
 * UTF-8 and zero-terminated. */
#ifndef LOCKSTEP_CLIENT_H
#define LOCKSTEP_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lockstep/errors.h"

#ifdef __cplusplus
extern "C" {
#endif

enum {
    LOCKSTEP_DEADLINE_MS_DEFAULT = 10000,
    /* listed and learnt endpoints together; when full, an unused learnt endpoint is replaced */
    LOCKSTEP_ENDPOINTS_MAX = 32,
    LOCKSTEP_ENDPOINT_BYTES_MAX = 272, /* HOST:PORT with the final zero byte */
    LOCKSTEP_NAME_BYTES_MAX = 64,
    LOCKSTEP_MEMBERS_MAX = 16,
    LOCKSTEP_WATCHES_MAX = 1000, /* of a client; a connection carries 1,024 calls, and commands need some of them */
    LOCKSTEP_TEXT_BYTES_MAX = 256,
    LOCKSTEP_IDEMPOTENCY_KEY_BYTES_MAX = 128,
    LOCKSTEP_MESSAGE_BYTES_MAX = 4 << 20, /* of a gRPC message */
};

struct lockstep_client;
struct lockstep_stream;

/* A member that is 0 or NULL means the default value. */
struct lockstep_client_options {
    uint32_t size;        /* sizeof(struct lockstep_client_options) */
    uint32_t deadline_ms; /* for an operation without a deadline of its own, all retries included. 0 = 10,000 */
    /* HOST:PORT[,HOST:PORT...], IPv6 as [::1]:7401. NULL = $LOCKSTEP_ENDPOINTS; if that is not set, 127.0.0.1:7401. */
    const char *endpoints;
    uint32_t operations_max; /* how many operations may run at the same time. 0 = 65,536 */
    bool no_session;         /* open no sessions; the application may set session and seq of a proposal */
    /* New requests are rejected when their copies use a third of this memory. The rest is for connections and answers.
     * 0 = 256 MiB */
    size_t memory_bytes_max;
    /* Paths of PEM files; they are read again for each connection. NULL = $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE,
     * $LOCKSTEP_KEY; "" = none. Without any file, the client connects in plain text. An operation ends with EHANDSHAKE
     * if no endpoint works and a TLS handshake has failed, and with EDENIED if the certificate's name lacks a
     * permission. */
    const char *ca, *certificate, *key;
    const char *crl; /* revocation lists, for the certificates of nodes. NULL = $LOCKSTEP_CRL; "" = none */
    /* For nodes whose certificates name no host: URIs with commas, such as SPIFFE ids. A node must have one of them.
     * NULL = $LOCKSTEP_NODE_URIS; "" = none. */
    const char *node_uris;
    /* If an entity defers its reply, a shorter deadline of the operation is replaced by this one. 0 = the deadline
     * stays */
    uint32_t reply_deadline_ms;
    /* Use only endpoints of the cluster with this id, which has 16 hexadecimal digits. If there is none, an operation
     * ends at its deadline with EUNAVAILABLE. On shards, give the id of one listed shard; the client reaches the others
     * through that shard's map. NULL = $LOCKSTEP_CLUSTER_ID; "" = any cluster. */
    const char *cluster_id;
};

/* Create a client. This call does not connect yet.
 * options  NULL = all defaults
 * why      on failure: a human-readable reason. May be NULL
 * Errors   EINVAL: an endpoint is not HOST:PORT, or the cluster id is malformed; EHANDSHAKE: a file for TLS cannot be
 *          used; ENOMEM: no memory, or no free file descriptor. Allocates. */
int lockstep_client_open(const struct lockstep_client_options *options, struct lockstep_client **ret, char *why,
                         size_t why_capacity);

/* End every operation with ECLOSED (fate UNKNOWN if a proposal was sent), close every stream and watch, and free the
 * client. Accepts NULL. */
void lockstep_client_close(struct lockstep_client *client);

/* Do all work that is possible now: send, receive, run callbacks, reconnect. If there is nothing to do, wait up to
 * timeout_ms for work (0 = do not wait, -1 = no limit).
 * Errors  EIO: epoll failed; close this client. */
int lockstep_client_poll(struct lockstep_client *client, int timeout_ms);

/* Return the descriptor to add to your event loop. Wait until it is readable or lockstep_client_timeout_ms() has
 * passed, then call lockstep_client_poll(client, 0). The descriptor is an epoll set and never changes; watch it for
 * reading only. */
int lockstep_client_fd(const struct lockstep_client *client);

/* Return how long your event loop may wait before it must poll the client: 0 = poll now, -1 = no limit. Every call
 * on the client can change the timeout, so call this function just before you wait. */
int lockstep_client_timeout_ms(const struct lockstep_client *client);

/* Return the number of running operations. Streams do not count. */
uint32_t lockstep_client_running(const struct lockstep_client *client);

/* Describe the current problems of each endpoint, such as "HOST:PORT: connect: Connection refused; HOST:PORT: no
 * leader". "" = none. Valid until the next call on this client. */
const char *lockstep_client_trouble(struct lockstep_client *client);

/* Return the client for one shard, for requests such as Take that concern a whole shard. It follows no redirect. It
 * belongs to `client`, and is polled and closed with `client`. Call lockstep_client_shards_wait() first.
 * nth         counted from 0, without removed shards
 * ret_number  the shard's number; may be NULL
 * Returns NULL after the last shard, or if out of memory. For an unsharded cluster, 0 gives `client` and the number
 * 0. */
struct lockstep_client *lockstep_client_shard(struct lockstep_client *client, uint32_t nth, uint32_t *ret_number);

/* --- proposals and queries --- */

enum lockstep_fate {
    /* proposal: committed by a majority at the cluster's durability level, and applied. Query: answered */
    LOCKSTEP_APPLIED = 1,
    /* proposal: this call was certainly not applied, and may be repeated. An earlier call with your own idempotency key
     * may have been applied, so keep that key. Query: not answered */
    LOCKSTEP_NOT_APPENDED = 2,
    LOCKSTEP_UNKNOWN = 3, /* the command may be applied already, later, or never */
    LOCKSTEP_SKIPPED = 4, /* the command is in the log, but never applied: it breaks the state machine */
};

enum lockstep_durability {
    LOCKSTEP_DURABILITY_UNSPECIFIED = 0,
    LOCKSTEP_DURABILITY_FSYNC = 1,
    LOCKSTEP_DURABILITY_OS = 2,
};

/* Enum Kind in lockstep.proto has all kinds. From LOCKSTEP_COMMAND_ASK on, the bytes are the request of a method, and
 * the reply is the method's response; or an Error, whose reason is also the result's text. */
enum lockstep_command_kind {
    LOCKSTEP_COMMAND_MACHINE = 0,
    LOCKSTEP_COMMAND_SESSION_OPEN = 1,  /* session: the id of the new session */
    LOCKSTEP_COMMAND_SESSION_KEEP = 2,  /* session: the id of the session to keep open */
    LOCKSTEP_COMMAND_SESSION_CLOSE = 3, /* session: the id of the session to close */
    LOCKSTEP_COMMAND_TICK = 4,          /* the state machine's timers are due */
    LOCKSTEP_COMMAND_TICK_AFTER_SKIP = 5,
    LOCKSTEP_COMMAND_CALL = 6, /* of the state machine's service */
    LOCKSTEP_COMMAND_ASK = 16,
    LOCKSTEP_QUERY_AWAIT_REPLY = 17,
    LOCKSTEP_QUERY_READ = 18,
};

struct lockstep_proposal {
    const void *command;
    size_t command_bytes;
    /* 0 = the library numbers the command. Otherwise follow the rules for sessions in lockstep.proto. */
    uint64_t session, seq;
    uint32_t kind;        /* enum lockstep_command_kind; 0 = the state machine's own bytes */
    uint32_t deadline_ms; /* 0 = the client's default */
    /* NULL, or 1 to 128 printable ASCII characters without blanks, in place of a session. Proposals with the same key
     * are applied once, even if different processes send them. The library repeats such a proposal for
     * at most 30 s after an attempt of unknown fate, because a cluster may forget a key after a minute. Not for
     * streams. A dated key, such as one from lockstep_unary_details, continues an earlier call: if it is rejected, the
     * fate is LOCKSTEP_UNKNOWN. Another retry can help only if the error is EUNKNOWN or ETIMEDOUT. */
    const char *idempotency_key;
};

enum lockstep_consistency {
    LOCKSTEP_LINEARIZABLE = 0, /* the answer reflects every proposal that was answered before this query began */
    LOCKSTEP_LOCAL = 1,        /* the node answers immediately from its own state, which may be stale */
    LOCKSTEP_FOLLOWER = 2,     /* as LINEARIZABLE, but the asked node answers, after asking the leader for an index */
    /* the answer reflects at least every proposal that was answered max_staleness_ms ago or earlier */
    LOCKSTEP_BOUNDED_STALE = 3,
};

struct lockstep_query {
    const void *query;
    size_t query_bytes;
    uint32_t kind; /* as in a proposal */
    enum lockstep_consistency consistency;
    uint32_t deadline_ms;      /* 0 = the client's default */
    uint64_t min_index;        /* wait until the node has applied this index, then answer. 0 = do not wait */
    uint64_t cluster_id;       /* the cluster_id of the result that min_index comes from */
    uint32_t max_staleness_ms; /* for LOCKSTEP_BOUNDED_STALE */
};

/* How a proposal or a query ended. The pointers are valid during the callback; after a _wait function, until the next
 * call on the client. */
struct lockstep_result {
    /* 0, or:
     * EUNAVAILABLE  no leader was found in time
     * ENOTLEADER    the asked node does not lead
     * EFULL         the server has reached a limit, or too many of this client's calls were running
     * EUNREACHABLE  no endpoint answers
     * ETOOBIG, EINVAL, EPROTO
     * EUNKNOWN      the connection or the leader was lost, and without a session the proposal cannot be sent again
     * ETIMEDOUT     no answer before the deadline
     * ECLOSED       the client was closed, or two connections ended during this query
     * ENOTFOUND     the session has ended, or min_index belongs to another cluster
     * EREPLIED      the command was applied, but the cluster no longer keeps the reply
     * ESKIPPED      the state machine cannot apply the command; `text` has the reason, and `position` is set
     * EQUARANTINED  a command of this client with the same bytes was skipped within the last minute
     * EMACHINE      the state machine failed on this query
     * The library never retries a request after the last three errors, and a stream continues. */
    int error;
    enum lockstep_fate fate; /* also set when error is not 0 */
    int32_t code;            /* when error is 0: 0 = success, otherwise a rejection code, or LOCKSTEP_PENDING */
    enum lockstep_durability durability;
    uint64_t index, position; /* when error is 0 */
    uint64_t cluster_id;      /* when error is 0: the cluster that index and position belong to */
    const uint8_t *reply;     /* when error is 0: the state machine's reply */
    size_t reply_bytes;
    const char *endpoint;    /* the node that answered, or that was asked last. "" = no node was asked */
    const char *text;        /* the human-readable reason for a failure or a method's rejection; otherwise "" */
    uint32_t retry_after_ms; /* with EFULL: how long the server asks the client to wait, or 0 */
    uint64_t session, seq;   /* the number under which the proposal was sent, as in a tail. 0 = none */
    bool repeated;           /* the answer is that of an earlier copy of the proposal */
};

/* Receives the result of a proposal or a query. The result is valid only during the call. */
typedef void lockstep_result_callback(void *context, const struct lockstep_result *result);

/* Propose a command. The bytes are copied before the call returns, and the callback later receives the result exactly
 * once. Allocates until the memory pools have grown to the load.
 * Errors  EFULL: operations_max or memory_bytes_max is reached, so poll first; ETOOBIG; ECLOSED; EINVAL: the
 *         idempotency key is invalid, or is combined with a session. After an error the callback is not called. */
int lockstep_propose(struct lockstep_client *client, const struct lockstep_proposal *proposal,
                     lockstep_result_callback *callback, void *context);

/* Start a query. The bytes are copied before the call returns, and the callback later receives the result exactly once.
 * Errors  EINVAL: an unknown consistency, or a min_index without its cluster_id; EFULL, ETOOBIG and ECLOSED as for
 *         lockstep_propose(). After an error the callback is not called. */
int lockstep_query(struct lockstep_client *client, const struct lockstep_query *query,
                   lockstep_result_callback *callback, void *context);

/* Encode a message to an entity, for LOCKSTEP_COMMAND_ASK or LOCKSTEP_QUERY_READ.
 * address  TYPE/KEY
 * fields   a JSON object, or ""
 * Returns the size of the request. If that exceeds the capacity, nothing was written. Any thread. */
size_t lockstep_ask_write(void *to, size_t capacity, const char *address, const char *message, const char *fields);

/* The texts point into the result's reply, and do not end with a zero byte. */
struct lockstep_answer {
    const char *phase, *fields;
    size_t phase_bytes, fields_bytes; /* fields_bytes 0 = the handler gave no answer */
};

/* Decode an entity's reply to a request from lockstep_ask_write(). Any thread.
 * Errors  EINVAL: the result is a failure or a rejection; EPROTO: the reply is malformed. */
int lockstep_answer_read(const struct lockstep_result *result, struct lockstep_answer *ret);

/* --- unary methods of the state machine's own gRPC service --- */

struct lockstep_unary_request {
    const char *method;  /* such as "bank.v1.Bank/Deposit" */
    const void *request; /* the encoded protobuf message */
    size_t request_bytes;
    uint32_t deadline_ms;        /* 0 = the client's default */
    const char *idempotency_key; /* as in a proposal. NULL = the library generates one */
};

struct lockstep_unary_details {
    int32_t status; /* the gRPC status with which the handler has rejected the call; otherwise 0 */
    /* If the fate is LOCKSTEP_UNKNOWN, retry the call only with this key. */
    char idempotency_key[LOCKSTEP_IDEMPOTENCY_KEY_BYTES_MAX + 1];
};

/* The result is as for a proposal, with the encoded response as its reply, and with the index 0. If the handler has
 * rejected the call, error is 0, text is the reason, and code is the handler's own code, or else its status. The error
 * EWINDOW means that a dated key is too old. Both arguments are valid only during the call. */
typedef void lockstep_unary_callback(void *context, const struct lockstep_result *result,
                                     const struct lockstep_unary_details *details);

/* Call a unary method. A command is applied once, even if nodes fail. The request is copied before the call returns,
 * and the callback later receives the result exactly once. Calls that wait to be sent at the same time share one gRPC
 * call, but each keeps its own deadline, key and result. Concurrent calls are applied in any order.
 * Errors  EINVAL: the method or the idempotency key is malformed; ENOMEM; EIO: the kernel gives no random bytes; EFULL,
 *         ETOOBIG and ECLOSED as for lockstep_propose(). After an error the callback is not called. */
int lockstep_client_call(struct lockstep_client *client, const struct lockstep_unary_request *request,
                         lockstep_unary_callback *callback, void *context);

/* --- streams: many commands in a message, answered in order --- */

struct lockstep_stream_options {
    uint32_t size;         /* sizeof(struct lockstep_stream_options) */
    uint32_t messages_max; /* how many messages may be unanswered. 0 = 16, at most 4,096 */
    /* how many commands a message may hold. 0 = 256, at most 16,384; in a session at most 1,024 */
    uint32_t commands_max;
    uint32_t deadline_ms; /* for the answer to a message, all retries included. 0 = the client's default */
    void *context;        /* passed to both callbacks */
    /* Receives the answer to a message: a result for each command, in order. Called exactly once for every message that
     * lockstep_stream_send() accepted. */
    void (*answered)(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count);
    /* Called when the stream loses its connection to the leader, and each time a session cannot be opened. The
     * stream retries automatically, and accepts no messages in the meantime. Only EDENIED is final: all messages
     * have ended, so close the stream. May be NULL. */
    void (*lost)(void *context, int error, const char *text);
};

/* Open a stream. lockstep_client_poll() then connects to the leader, and reconnects after each loss, until
 * the stream is closed.
 * Errors  EINVAL, ENOMEM. Allocates. */
int lockstep_stream_open(struct lockstep_client *client, const struct lockstep_stream_options *options,
                         struct lockstep_stream **ret);

/* Close the stream. Unanswered messages end now: answered() is called for them with ECLOSED and fate UNKNOWN. Do not
 * call this from a callback of the same stream. Accepts NULL. */
void lockstep_stream_close(struct lockstep_stream *stream);

/* Return how many messages lockstep_stream_send() would accept now. 0 while there is no leader. A session allows at
 * most 1,024 unanswered commands. */
uint32_t lockstep_stream_capacity(const struct lockstep_stream *stream);

/* Return the address that the stream is connected to. "" = not connected. */
const char *lockstep_stream_endpoint(const struct lockstep_stream *stream);

/* Send a message. The bytes are copied before the call returns.
 * count   1 to commands_max. The deadline_ms of a single proposal is ignored
 * tag     passed to answered()
 * Errors  EFULL: no space now, call poll first; ETOOBIG: the message is over 4 MiB; EINVAL: wrong count, or a proposal
 *         sets an idempotency key, or a session although the stream has one. After an error nothing was sent. */
int lockstep_stream_send(struct lockstep_stream *stream, const struct lockstep_proposal *proposals, uint32_t count,
                         uint64_t tag);

/* --- the cluster --- */

struct lockstep_member {
    char name[LOCKSTEP_NAME_BYTES_MAX];
    uint64_t id;
    char client[LOCKSTEP_ENDPOINT_BYTES_MAX];
    bool voter;
    char role[16]; /* voter, learner, joining, leaving, demoted, dialled; "" = not a member */
};

/* A node's identity and progress, and the addresses of the leader and the members. For health and load, see
 * /status.json. */
struct lockstep_status {
    char cluster[LOCKSTEP_NAME_BYTES_MAX];
    uint64_t cluster_id;
    char name[LOCKSTEP_NAME_BYTES_MAX];
    uint64_t member_id;
    char role[16]; /* leader, candidate, follower, starting */
    uint64_t term;
    char leader[LOCKSTEP_NAME_BYTES_MAX]; /* "" = no leader is known */
    char leader_client[LOCKSTEP_ENDPOINT_BYTES_MAX];
    uint64_t last_index; /* of the node's last log entry */
    uint64_t commit_index, applied_index, applied_position;
    char machine[LOCKSTEP_NAME_BYTES_MAX];
    char machine_version[LOCKSTEP_NAME_BYTES_MAX];
    enum lockstep_durability durability;
    uint32_t shards; /* the highest number of a shard that the node knows; 0 = the cluster is unsharded */
    uint32_t member_count;
    struct lockstep_member members[LOCKSTEP_MEMBERS_MAX];
};

/* status is NULL if result->error is not 0. result->endpoint names the node that answered. To ask a certain node, open
 * a client with only that endpoint. */
typedef void lockstep_status_callback(void *context, const struct lockstep_result *result,
                                      const struct lockstep_status *status);

/* Request the status of any reachable node. The callback receives the result exactly once.
 * deadline_ms  0 = the client's default
 * Errors       EFULL and ECLOSED as for lockstep_propose(). */
int lockstep_status(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                    void *context);

/* --- tail: follow the commands that a node on this host commits ---
 * A tail runs in another process of the same host and user. The tail reads the node's memory, mapped read-only, and
 * so costs the node almost nothing: at most 1,000 wake-ups per second. Older commands, which have left that memory,
 * come from the node's log. After a restart of the node the tail continues with the next command. Every command comes
 * once, in the order of positions, without gaps. All bytes are copied and checked before the application gets them. A
 * tail needs no client and belongs to a single thread. A node accepts at most 16 tails. */

struct lockstep_tail;

/* from_position: begin with the first command that is committed after the tail has found the node */
enum { LOCKSTEP_TAIL_NOW = 0 };

struct lockstep_tail_options {
    uint32_t size;        /* sizeof(struct lockstep_tail_options) */
    uint32_t deadline_ms; /* for finding the node the first time. 0 = 10,000 */
    /* The node's client address, HOST:PORT. NULL = the first of $LOCKSTEP_ENDPOINTS; if that is not
     * set, 127.0.0.1:7401. */
    const char *endpoint;
    uint64_t from_position; /* of the first command wanted, from 1, or LOCKSTEP_TAIL_NOW */
    /* The cluster that from_position belongs to. 0 = any, allowed only for a from_position up to 1. If
     * $LOCKSTEP_CLUSTER_ID is set, the tail also fails with EFOREIGN in any cluster but that one. */
    uint64_t cluster_id;
    const char *ca, *certificate, *key, *crl, *node_uris; /* for the client port, as in lockstep_client_options */
};

/* A command in the log. If the client had to send a command twice, two records may have the same session and seq; the
 * state machine applies only the first. */
struct lockstep_tail_record {
    uint64_t index; /* of the command's log entry */
    uint64_t position, term, time_ns;
    uint64_t session, seq; /* without a session (0), seq means nothing */
    uint32_t kind;         /* enum lockstep_command_kind; skip kinds that you do not know */
    uint32_t payload_bytes;
    const void *payload; /* not aligned; valid until the next call on the tail */
    const char *client;  /* the name in the client's certificate, or ""; valid as long as the payload */
};

struct lockstep_tail_status {
    bool attached;       /* the tail can read the node's memory now */
    uint64_t cluster_id; /* Store this id together with a position. Like the next two, 0 until the node was found. */
    uint64_t member_id;
    uint64_t boot;            /* how often the node has been started */
    uint64_t next_position;   /* of the next record. 0 = unknown before the first entry */
    uint64_t next_index;      /* of the next log entry. 0 = unknown before the first entry */
    uint64_t commit_index;    /* the node's commit index when the tail last looked */
    uint64_t lapped;          /* how often the next entry had left the node's memory and was read from the log */
    uint64_t restarts;        /* how often the node had to be found again */
    uint64_t oldest_position; /* with EGONE: the first position that the log still has */
};

/* Open a tail. This call does not connect yet.
 * why     as for lockstep_client_open()
 * Errors  EINVAL: not exactly one endpoint, or a from_position above 1 without its cluster_id; ENOMEM.
 *         Allocates about 5 MiB. */
int lockstep_tail_open(const struct lockstep_tail_options *options, struct lockstep_tail **ret, char *why,
                       size_t why_capacity);

/* Detach from the node and free the tail. Accepts NULL. */
void lockstep_tail_close(struct lockstep_tail *tail);

/* Get the next command. Wait for a command up to timeout_ms (0 = do not wait, -1 = no limit).
 * Returns 0 and *ret, or EUNAVAILABLE: there is no command yet, or a signal arrived. Then call again; if there is a
 * problem, lockstep_tail_text() names it. All other errors are final, and lockstep_tail_text() says how to recover:
 * EUNREACHABLE     there is no such node, or it runs on another host or as another user, or does
 *                  not share its memory
 * EFULL            the node has 16 tails already
 * EGONE            the log no longer has this position; the tail's status has the oldest position
 * EFOREIGN         another cluster answers at this address, or the cluster was restored or recovered
 * EVERSION         the versions of node and library are incompatible
 * ECORRUPT, EPROTO the node's data is corrupt
 * ETIMEDOUT        the node was not found in time
 * ENOMEM, EIO */
int lockstep_tail_next(struct lockstep_tail *tail, struct lockstep_tail_record *ret, int timeout_ms);

/* Return the descriptor to add to your event loop. After lockstep_tail_next() has returned EUNAVAILABLE, wait until
 * the descriptor is readable or lockstep_tail_timeout_ms() has passed. */
int lockstep_tail_fd(const struct lockstep_tail *tail);

/* Return how long your event loop may wait before it must call lockstep_tail_next(). Call this function just before
 * you wait, because it also tells the node to wake the tail for new commands. */
int lockstep_tail_timeout_ms(struct lockstep_tail *tail);

/* Copy the tail's current position and counters to *ret. Does not contact the node. */
void lockstep_tail_status(const struct lockstep_tail *tail, struct lockstep_tail_status *ret);

/* Return the last error with advice, or the reason why the tail is waiting. "" = no problem. Valid until the
 * next call on the tail. */
const char *lockstep_tail_text(const struct lockstep_tail *tail);

/* --- watch: follow the state machine's events, or the commands, at any member ---
 * Every event comes once, in the order of the log. If a member fails, hangs or is isolated, the watch resumes at
 * another member, and tries for as long as it is open; lockstep_client_trouble() says why it waits. docs/watch.md has
 * the guarantees. */

struct lockstep_watch;

/* A place among the events. The place after an event is the event's bookmark with number + 1. */
struct lockstep_bookmark {
    uint64_t cluster_id; /* the cluster of the position; may be 0 for the positions 0 and 1 */
    uint64_t position;   /* of a command. 0 = from now on */
    uint32_t number;     /* among all events of that command, from 0 */
};

enum lockstep_effect {
    LOCKSTEP_EFFECT_APPLIED = 1,
    LOCKSTEP_EFFECT_REPEATED = 2, /* not applied, because an earlier copy was */
    LOCKSTEP_EFFECT_SKIPPED = 3,  /* the command breaks the state machine; the reply is the reason, and the kind is 0 */
    LOCKSTEP_EFFECT_DROPPED = 4,  /* not applied, because its session or key has rejected the command */
};

struct lockstep_watched_command {
    struct lockstep_tail_record record;
    enum lockstep_effect effect;
    int32_t code;
    const uint8_t *reply; /* NULL = left out, because command and reply together have nearly 4 MiB */
    size_t reply_bytes;
};

/* The pointers are valid during the callback. Name and data do not end with a zero byte. */
struct lockstep_event {
    struct lockstep_bookmark at;
    const uint8_t *name, *data;
    size_t name_bytes, data_bytes;
    const struct lockstep_watched_command *command; /* NULL unless commands are watched */
};

struct lockstep_watch_options {
    uint32_t size;        /* sizeof(struct lockstep_watch_options) */
    uint32_t deadline_ms; /* for the first answer of a member. 0 = the client's default */
    const void *prefix;   /* of the events' names, or of the commands; copied */
    size_t prefix_bytes;  /* at most 1,024 */
    struct lockstep_bookmark start;
    bool commands; /* each command of the log is one event, and the state machine's events are left out */
    bool exact;    /* `prefix` is a whole name: order/42, but not order/420 */
    void *context; /* passed to the callbacks */
    void (*event)(void *context, const struct lockstep_event *event);
    /* All events before `next` have come. Called when the watch has begun, after each group of events, and at least
     * once a second while a member serves the watch. A command that is proposed after the first call is not missed. May
     * be NULL. */
    void (*progress)(void *context, const struct lockstep_bookmark *next);
    /* No further callback follows; close the watch. The result has a text, and one of these errors:
     * EGONE      no member that answers keeps the next event; the result's position is the oldest that is kept
     * ENOTFOUND  the position belongs to another cluster
     * EINVAL     the request was rejected, or the member is too old for watches
     * EDENIED, EHANDSHAKE  see lockstep_client_options
     * Before the first call of progress(), also the errors of a query that finds no member. */
    void (*ended)(void *context, const struct lockstep_result *result);
    /* In place of `start`, for shards: the last bookmark of each cluster id, as event() and progress() give them;
     * copied. A shard without a bookmark gives all its events. Each shard's events come in order, but after a move an
     * entity's events from two shards can overtake each other; the higher epoch in the data is the later one. */
    const struct lockstep_bookmark *starts;
    uint32_t start_count;
    bool one_shard; /* follow only the cluster of the client's endpoints, as a watch of commands does */
};

/* Open a watch; lockstep_client_poll() runs its callbacks.
 * Errors  EINVAL: `event` or `ended` is NULL, or the prefix is too long; EFULL: this client has LOCKSTEP_WATCHES_MAX
 *         watches, open another client; ENOMEM; ECLOSED. Allocates. */
int lockstep_watch_open(struct lockstep_client *client, const struct lockstep_watch_options *options,
                        struct lockstep_watch **ret);

/* Close and free the watch. No further callback runs. Do not call this from a callback of the same watch. Accepts
 * NULL. */
void lockstep_watch_close(struct lockstep_watch *watch);

/* --- blocking calls --- */

/* Propose a command, and poll until it has completed. The client's other operations and streams continue meanwhile.
 * ret  always filled, even if the operation could not start; its pointers are valid until the next call on the client
 * Returns ret->error. */
int lockstep_propose_wait(struct lockstep_client *client, const struct lockstep_proposal *proposal,
                          struct lockstep_result *ret);

/* Run a query, and poll until it has completed. Fills *ret like lockstep_propose_wait(), and returns ret->error. */
int lockstep_query_wait(struct lockstep_client *client, const struct lockstep_query *query,
                        struct lockstep_result *ret);

/* Call a unary method, and poll until the call has completed. Fills *ret like lockstep_propose_wait(), and returns
 * ret->error. ret_details may be NULL. */
int lockstep_client_call_wait(struct lockstep_client *client, const struct lockstep_unary_request *request,
                              struct lockstep_result *ret, struct lockstep_unary_details *ret_details);

/* Fetch the current shard map for lockstep_client_shard(), and wait for the answer. Returns ret->error. If the state
 * machine has no entities, ret->code is LOCKSTEP_NO_METHOD. */
int lockstep_client_shards_wait(struct lockstep_client *client, struct lockstep_result *ret);

/* Request a node's status, and poll until the request has completed. Fills *ret like lockstep_propose_wait(), and
 * *ret_status on success. A deadline_ms of 0 means the client's default. Returns ret->error. */
int lockstep_status_wait(struct lockstep_client *client, uint32_t deadline_ms, struct lockstep_result *ret,
                         struct lockstep_status *ret_status);

#ifdef __cplusplus
}
#endif

#endif
