/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - shared by the files of the API server: api.c (connections), http*.c (HTTP/1.1),
 * service.c (calls, errors) and service_*.c (the methods). Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_INTERNAL_H
#define LOCKSTEP_SERVER_API_INTERNAL_H

#include <sys/queue.h>

#include "base/arena.h"
#include "base/assert.h"
#include "base/buffer.h"
#include "proto/grpc/server.h"
#include "proto/http/http1.h"
#include "proto/lockstep.pb-c.h"
#include "proto/messages.h"
#include "proto/rpc.h"
#include "proto/unpack.h"
#include "server/api/audit.h"
#include "server/api/api.h"
#include "server/api/admission.h"
#include "server/api/json_thread.h"
#include "server/api/quotas.h"
#include "server/api/unidentified.h"

enum {
    API_MS = 1000000,                /* ns */
    API_TICK_MS = 50,                /* how often deadlines are checked; the client also checks its own */
    API_DEADLINE_DEFAULT_MS = 10000, /* for a unary call without a deadline */
    /* Longer deadlines of unary calls are capped at this, so that waiting calls do not fill the node. */
    API_DEADLINE_MAX_MS = 600000,
    /* Size of the table of deadlines: a deadline within this many ticks is looked at once, when due. */
    API_TICKS_AHEAD_MAX = 16384,
    API_WATCHERS_MAX = 16384,
    API_CALLS_MAX = 1024,               /* open calls per connection */
    API_CALL_WINDOW_BYTES = 1 << 20,    /* request bytes of a call that wait to be proposed */
    API_CALL_SEND_BYTES_MAX = 1 << 20,  /* replies of a call that wait to be sent; a single reply always fits */
    API_CONN_SEND_BYTES_MAX = 16 << 20, /* the same, for all calls of a connection together */
    /* Answers of a connection's streams that are incomplete or wait for earlier answers. */
    API_CONN_ANSWER_BYTES_MAX = 128 << 20,
    API_CONN_SHARE = 4,           /* a connection may use 1/4 of the node's capacity for commands and queries */
    API_POOL_BYTES_MAX = 1 << 30, /* hard limit of all memory that clients can make this process use */
    API_IN_BYTES = 65536,         /* bytes per read */
    API_SLICE_BYTES = 8192,       /* bytes handled before checking whether the iteration's time is over */
    API_OUT_BYTES = 262144,       /* bytes written to a connection at a time */
    API_HTTP_IN_BYTES_MAX = HTTP1_HEAD_BYTES_MAX + HTTP1_BODY_BYTES_MAX, /* any valid request fits */
    /* memory for decoding a message of a rarely used method */
    API_UNPACK_BYTES_MAX = 65536,
};

static_assert(API_TICKS_AHEAD_MAX * API_TICK_MS > API_DEADLINE_MAX_MS, "those of all unary calls");

#define API_TICK_NS ((uint64_t)API_TICK_MS * API_MS)

struct call;
struct method;
struct batch;
struct http_call;
struct service_call;
struct waiter;

TAILQ_HEAD(call_queue, call);

/* api.c has the diagram. */
enum connection_kind {
    CONNECTION_NEW,     /* the first byte, or the rest of the first TLS record, is still to come */
    CONNECTION_WAITING, /* for a slot (unidentified.h) */
    CONNECTION_HANDSHAKE,
    CONNECTION_REFUSED,  /* the handshake has failed; input is dropped */
    CONNECTION_SNIFFING, /* the first plain text will tell gRPC from HTTP/1.1 */
    CONNECTION_HTTP1,
    CONNECTION_GRPC,
};

/* PORT_OWN is the Unix socket of proto/own_socket.h. libuv treats it like a TCP socket. */
enum port_kind { PORT_CLIENT, PORT_MONITOR, PORT_OWN, PORTS };

struct port {
    uv_tcp_t listener;
    bool is_loopback;
    bool offered; /* a connection waits to be accepted */
};

/* An HTTP/1.1 answer, of which bytes[first..end) are still to be sent. */
struct http_output {
    uint8_t *bytes; /* memory of the pool; NULL: no answer waits */
    size_t first, end;
};

/* A client connection. An idle gRPC connection holds this struct, nghttp2's session (about 40 KiB) and no buffers. */
struct connection {
    uv_tcp_t tcp;
    struct api *api;
    enum port_kind port;
    LIST_ENTRY(connection) link; /* in api.connections, then in api.closed */
    struct quota *quota;         /* of the connection's client */
    enum connection_queue queue;
    TAILQ_ENTRY(connection) quota_link, idle_link, monitor_link;
    enum connection_kind kind;
    bool writing;     /* libuv is still writing; the next write waits */
    bool last_answer; /* close the connection when everything is written */
    bool half_closed; /* HTTP/1.1: the client sends no more; close when all its requests are answered */
    bool lingers;     /* HTTP/1.1: a refused body may still come, so the client closes first */
    bool continued;   /* HTTP/1.1: the client was asked for the body of its present request */
    bool has_called;  /* HTTP/1.1: a request was a call, so the connection may be idle like one of gRPC */
    bool unread;      /* input waits in the socket until the connection is flushed */
    bool paused;      /* reading is paused, because `in` holds enough or because of `unread` */
    bool drained;     /* GOAWAY was sent */
    bool closing;     /* uv_close() was called */
    /* The socket is closed; the struct stays until the node has finished its commands and queries. */
    bool closed;
    bool has_read_backup;
    bool said_goodbye;           /* TLS: nothing more may be sent */
    char address[64];            /* the client's HOST:PORT; on the Unix socket, its user and process */
    char host[INET6_ADDRSTRLEN]; /* names a client without a certificate */
    struct in6_addr network;     /* tcp_network_of() the host */
    struct tls *tls;             /* NULL: plain text */
    struct admission_state pass;
    struct unidentified unidentified;
    struct grpc_conn *grpc;
    struct http_output http;
    struct http_call *http_call; /* the HTTP/1.1 request that is a call, until its answer is complete; or NULL */
    struct call *running_call;   /* its call, until that ends */
    uint64_t awaited_ns;         /* since when an HTTP/1.1 request waits for the machine; 0: none waits */
    uint8_t *in;                 /* input that was read and not handled yet; memory of the pool */
    size_t in_first, in_end, in_capacity;
    struct pool_budget budget;  /* memory of input, writes, calls and batches */
    struct pool_budget held;    /* memory of messages that wait to be proposed */
    struct pool_budget answers; /* memory of the streams' answers */
    /* Commands and queries of this connection in the node, including those of ended calls. */
    uint32_t asked, asked_queries;
    uv_write_t write;
    uint8_t *write_bytes; /* the bytes that libuv is writing */
    uint64_t active_ns;   /* last complete HTTP/1.1 request; for gRPC, its start or the last time a call was open */
    uint64_t moved_ns;    /* last time that the client took bytes, or that no bytes waited for the client */
    size_t write_left;    /* bytes in libuv's queue at moved_ns */
};

/* A request that the node is working on. Its index in api->works is the tag that the node returns with the
 * outcome. */
enum work_kind {
    WORK_FREE,
    WORK_PROPOSE,
    WORK_SESSION,
    WORK_BATCH,
    WORK_QUERY,
    WORK_CALL,  /* a command of the machine's service */
    WORK_STEP,  /* a step of its query */
    WORK_REPLY, /* the query of a waiter */
    WORK_TRANSFER,
    WORK_REWIND,
    WORK_BACKUP,
    WORK_CHANGE
};
#define WORK_NONE UINT32_MAX

struct work {
    enum work_kind kind;
    uint32_t next_free;
    uint32_t place;    /* the query's place in the node */
    size_t bytes;      /* counted in the client's quota */
    struct call *call; /* NULL: the call has ended, and the outcome is dropped */
    /* The connection that asked; stays allocated until its requests in the node are finished. */
    struct connection *connection;
    struct batch *batch; /* for WORK_BATCH */
};

/* An open call, from call_open() to its end. */
struct call {
    struct grpc_call *grpc; /* NULL: the call is the connection's HTTP call */
    struct connection *connection;
    const char *path;
    enum permission permission; /* any of these allows the call */
    const struct method *method;
    LIST_ENTRY(call) tick_link; /* list of calls with a deadline in the same tick */
    uint64_t deadline_ns;       /* UINT64_MAX: no deadline */
    uint32_t work;              /* slot in api->works, of a unary call or a service call */
    struct key_id key;          /* SV11; zero: the call has no idempotency key */
    bool asked;                 /* the first message has come */
    bool unary;
    bool may_forward, may_wait;
    bool has_default_deadline;
    struct call_queue *queue; /* of a service call or a waiter that is ready or delayed; NULL: none */
    TAILQ_ENTRY(call) queue_link;
    unsigned unlimited_permissions; /* of the client, so that no command needs a search in [access] */
    struct admission_denial
        *denial; /* why a request was refused with EDENIED; NULL: none was, or there was no memory */
    enum command_kind session_command; /* of WORK_SESSION */
    char *audit;                       /* for the audit log: the client, path and arguments as JSON fields */
    bool audited;                      /* the outcome is recorded */
    bool asks_again;                   /* the stream's next command was granted before, but the node did not take it */
    bool will_repeat;                  /* the response asks the client to send the request again */
                                       /* ProposeStream */
    struct batch *first, *last;        /* in the order sent, which is also the order of the answers */
    struct batch *unproposed;          /* the first batch with commands that wait for space in the node */
    uint32_t proposed_count;           /* number of batches before `unproposed` */
    size_t proposed_bytes;             /* size of their messages */
    uint32_t outstanding;              /* commands of all batches that are in the node */
    TAILQ_ENTRY(call) waiting_link;
    bool waiting; /* in the API server's list of streams that wait for space in the node */
    bool half_closed;
    bool too_many; /* a message had too many commands, which ended the call */
    /* 0, or the error that ends this call: nothing more is proposed, and the call ends when the node has answered */
    int ending;
    struct service_call *service_call; /* a call of the machine's service */
    struct waiter *waiter;             /* Propose or Query that waits for a deferred reply */
    struct watcher *watcher;           /* Watch; or a service call or a waiter that sleeps until an event */
                                       /* Watch of grpc.health.v1 */
    LIST_ENTRY(call) watch_link;
    char *service; /* the name; NULL: not chosen yet */
    size_t service_bytes;
    int watch_status; /* the last status sent; -1: none */
};

/* The handler of an RPC. `message` must end a unary call, at once or when the node has answered. */
struct method {
    void (*message)(struct call *call, const uint8_t *bytes, size_t n);
    void (*half_close)(struct call *call); /* NULL: the method takes exactly one message */
    void (*writable)(struct call *call);   /* there is space to send again; NULL: the method never waits for space */
    void (*end)(struct call *call);        /* free the method's part of the call; NULL: nothing to free */
    void (*review)(struct call *call);     /* F5: end the call if its request is no longer allowed; may be NULL */
};

#define METHOD(name, handler, path, permission, flags) extern const struct method handler;
RPCS(METHOD)
#undef METHOD
extern const struct method method_service_call;

struct api_counters {
    uint64_t accepted, refused, protocol_errors, closed_silent, closed_idle, closed_deaf;
    uint64_t replaced, over_quota;
    uint64_t handshakes, handshakes_failed, denied;
    uint64_t calls, http_requests;
};

/* The calls of Watch. */
struct watchers {
    /* By history_cursor.commands, in the order of their next timed visits. */
    TAILQ_HEAD(watcher_queue, watcher) queues[2];
    uint32_t count;
    uint64_t tick_ns; /* the time of the last tick; so the bookmarks of a connection leave in one write */
    uint64_t epoch;   /* rises when every watcher needs a visit */
    bool is_current;  /* the node's view in the previous iteration */
};

/* The calls of the machine's service. HTTP calls for entities wait in the same queues (SV4). */
struct service_calls {
    struct call_queue ready, delayed; /* go on in this iteration; after the next tick */
    struct buffer query, status;      /* scratch memory for a step */
};

/* The calls that wait for deferred replies. */
struct waiters {
    struct call_queue ready, delayed; /* ask as soon as they may; after the next tick */
    uint32_t count;
    uint32_t asking; /* those whose query is in the node */
};

LIST_HEAD(call_list, call);

struct api {
    struct api_options options;
    struct port ports[PORTS];
    uv_timer_t tick;
    /* Open libuv handles of the API server and its connections; closing the last handle frees the API server. */
    unsigned handles;
    bool stopping, closing;
    uv_idle_t busy;    /* active while work is left for the next iteration, so that the loop does not sleep */
    uint64_t begun_ns; /* when this iteration's reading or writing began; 0: not yet */
    struct node *node; /* NULL before api_attach() */
    struct pool pool;
    struct quotas quotas;
    struct unidentified_set unidentified;
    struct admission admission;
    struct audit audit;
    LIST_HEAD(, connection) connections, closed;
    uint32_t connection_count;                   /* of clients, without unidentified connections and the monitor port */
    TAILQ_HEAD(, connection) monitors;           /* the connections of the monitor port, the oldest first */
    struct call_list calls[API_TICKS_AHEAD_MAX]; /* calls with a deadline, by its tick: waiting calls cost no time */
    uint64_t ticked;                             /* the last tick that was checked */
    uint32_t call_count;
    struct work *works;
    uint32_t work_free, work_count;
    uint32_t works_waiting;    /* works whose call is still open */
    struct call_queue waiting; /* streams that wait for space in the node, the oldest first */
    struct watchers watchers;
    struct service_calls service_calls;
    struct waiters waiters;
    uint64_t redirects;           /* to other shards, over HTTP */
    struct buffer http_call_text; /* scratch memory of http_entities.c */
    struct json_thread *json;     /* NULL before the first call with JSON */
    struct call_list watches;
    uint8_t health[3];          /* the last status sent to watchers, by service */
    uint64_t health_table_hash; /* of the machine's service at that time */
    bool changed;               /* the node's status may have changed: tell the watchers at the next flush */
    uint64_t scanned_ns;
    size_t heap_peak_bytes;   /* see api_memory_return() */
    uint64_t history_base;    /* see view_history(); 0: not chosen yet */
    uint64_t support_next_ns; /* Support is refused before this time */
    char code_line[256];      /* U8: the last log line about a request to run code, and the request's ticket */
    uint64_t code_ticket;
    struct arena unpack;
    struct api_counters counters;
    struct node_status status; /* scratch memory, because the struct is large */
    uint8_t in[API_IN_BYTES];
    uint8_t out[API_OUT_BYTES];
    uint8_t decrypted[API_IN_BYTES + TLS_RECORD_BYTES];
    uint8_t encrypted[TLS_ENCRYPTED_BYTES(API_OUT_BYTES)];
};

/* api.c */
uint64_t api_now_ns(const struct api *api);
void api_handle_closed(struct api *api);              /* may free a closing API server */
void connection_touch(struct connection *connection); /* flush the connection in the next iteration */
/* Turn an unidentified connection into a connection of the client with this name; NULL = of the client that has only
 * its address. Call this before any call opens. May close an idle connection. Returns false if the connection must be
 * closed. */
bool connection_admit(struct connection *connection, const char *name);
/* Close an idle or unidentified connection for the sake of another connection. */
void connection_evict(struct connection *connection);
/* The node has finished a request of this connection. Frees a closed connection after its last request. */
void connection_answered(struct connection *connection);

/* Whether the client may take so much more memory. The last eighth is kept for its open calls and for refusals. */
bool connection_has_memory(const struct connection *connection, size_t bytes);

/* http.c */
/* O5: no other site may load an answer. */
#define HTTP_PRIVATE_HEADERS                                                                                           \
    "Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n"
#define HTTP_REBOUND_TEXT                                                                                              \
    "this port is for this computer alone; ask for localhost or an address, not for a public name (a proxy must send " \
    "Host: localhost)"
/* O5: a web site can point its own name at 127.0.0.1 (DNS rebinding); a browser then lets that site read our answers. With
 * TLS the browser would refuse our certificate. */
bool http_is_rebound(const struct connection *connection, const struct http1_request *request);
/* Make the answer or the HTTP call for the first request in these bytes; no earlier answer may wait. Returns the number of
 * bytes used, or 0 if the request is not complete yet, or waits for the machine. */
size_t http_answer(struct connection *connection, const uint8_t *bytes, size_t n);
/* Take the next bytes of the waiting answer. Returns their count; 0: no answer waits. */
size_t http_send(struct connection *connection, uint8_t *to, size_t capacity);

/* http_calls.c */
/* The meaning of a path that has no route in http.c. */
struct http_call_target {
    enum {
        HTTP_CALL_METHOD,
        HTTP_CALL_PROPOSE,
        HTTP_CALL_QUERY,
        HTTP_CALL_ENTITIES,
        HTTP_CALL_UNKNOWN,
        HTTP_CALL_TOO_EARLY
    } kind;
    const struct service_method *method;
};
struct http_call_target http_call_target_of(const struct api *api, const struct http1_request *request);
/* Begin the call, or its refusal. Returns false without memory. */
bool http_call_open(struct connection *connection, const struct http1_request *request,
                    const struct http_call_target *target);
/* Go on with the answer. Call this whenever the connection has no output. */
void http_call_advance(struct connection *connection);
/* Whether the HTTP call has work left that does not depend on the node. */
bool http_call_has_output(const struct connection *connection);
/* End the call of a closing connection. The HTTP call stays while the JSON thread has its job. */
void http_call_close(struct connection *connection);
/* The counterparts of grpc_call_send(), grpc_call_is_full() and grpc_call_finish(). */
void http_call_send(struct connection *connection, struct grpc_outbox *responses);
bool http_call_is_full(const struct connection *connection);
void http_call_finish(struct connection *connection, enum grpc_status status, const char *message,
                      const struct grpc_pair *pairs, size_t pair_count);
/* End a call of Propose or Query with the machine's reply as the body. */
void http_call_reply(struct call *call, const struct reply *reply);

/* http_entities.c */
/* SV4: the call of an HTTP call has failed. Returns true if it stays open, and entity_call_ask() will follow. */
bool entity_call_delay(struct call *call, const struct reply *reply);
/* Give the node the HTTP call's command or query. May end the call. Returns about how many bytes were copied. */
size_t entity_call_ask(struct call *call);
/* Send a watcher's response as server-sent events. Errors as grpc_call_claim(). */
int entity_call_send_events(struct call *call, const Lockstep__V1__WatchResponse *response);

/* retry.c */
/* The attempts at one command or query. Zero before the first attempt. */
struct retry {
    uint64_t until_ns;   /* when to give up; 0: no attempt has failed */
    uint64_t began_ns;   /* when the node got the first copy that may be applied */
    bool may_be_applied; /* the outcome of an earlier copy is unknown */
};
/* Call this before each attempt. false = the outcome is unknown, and the cluster may have forgotten the call's key. */
bool retry_may_propose(struct retry *retry, const struct call *call);
/* An attempt has failed. Returns whether a later attempt can help, and can do no harm. */
bool retry_may_wait(struct retry *retry, const struct call *call, const struct reply *reply);

/* service.c */
extern const struct grpc_pair call_not_appended;
/* Open a call, or refuse it. grpc  NULL: for the connection's HTTP call */
void call_open(struct connection *connection, struct grpc_call *grpc, const struct grpc_request *request);
/* Hand the method the only message of an HTTP call. May end the call. */
void call_take_request(struct call *call, const uint8_t *bytes, size_t n);
extern const struct grpc_conn_ops service_ops; /* owner: the connection */
void service_tick(struct api *api, uint64_t now_ns);
/* Whether this connection's streams must wait, because the connection or its client has used its part of the node's
 * capacity. */
bool has_reached_limit(const struct connection *connection);
/* Register a request to the node and count it for the connection; the commands of a WORK_BATCH are counted
 * separately.
 * ret  its index in api->works; WORK_NONE: no slot is free, or the connection has reached its limit */
uint32_t work_take(struct api *api, enum work_kind kind, struct call *call);
/* The same for a unary call's command or query of this size, within the client's quota. WORK_NONE: the call has
 * ended. */
uint32_t work_admit(struct call *call, enum work_kind kind, size_t bytes);
/* The same without ending the call, which may wait. WORK_NONE: a limit is reached. */
uint32_t work_try(struct call *call, enum work_kind kind, size_t bytes);
/* The node has returned rc for a unary call's work. With 0 the call waits for the answer; otherwise the work is freed,
 * and the caller must end the call. Returns whether the call waits. */
bool work_await(struct call *call, uint32_t work, int rc);
/* The work's call has ended. A query that still waits in the node is cancelled; any other answer is dropped when it comes. */
void work_abandon(struct api *api, uint32_t work);
void work_free(struct api *api, uint32_t work);
/* How long the node may take for this call, from now on. Ends answer_ms before the call's deadline, so that the
 * answer arrives in time; at least half of the time left, and never 0. A duration and not a time, because the node
 * has its own clock. */
uint64_t call_left_ns(const struct call *call, unsigned answer_ms);
/* Give a call without a deadline of its own the longest deadline. */
void call_lift_default_deadline(struct call *call);
/* Move the call to the end of this queue; NULL: into no queue. */
void call_enqueue(struct call *call, struct call_queue *queue);
/* SV4: let the delayed service calls and waiters try again. */
void calls_retry(struct api *api);
/* End the call. The pointer is invalid afterwards. */
void call_finish(struct call *call, enum grpc_status status, const char *message);
void call_finish_with(struct call *call, enum grpc_status status, const char *message, const struct grpc_pair *pairs,
                      size_t pair_count);
/* End the call with an error of the node: status, message and trailers follow from the error.
 * what  the subject of the message: "the command", "the query" */
void call_fail(struct call *call, int error, const char *what);
/* The same for an answer with an error, whose body may hold the reason. */
void call_fail_reply(struct call *call, const struct reply *reply, const char *what);
/* End the call because a resource is full that empties slowly; the client may try again in a second. Nothing was
 * appended. */
void call_fail_full(struct call *call, const char *message);
/* End the call because its client has reached this limit. Nothing was appended. */
void call_fail_quota(struct call *call, enum quota_kind kind);
/* End the call because it cannot have this idempotency key. Nothing was appended. */
void call_fail_key(struct call *call);
/* End the call because no method has its path. */
void call_fail_unknown(struct call *call);
/* Send the responses, which leaves the outbox empty. */
void call_send(struct call *call, struct grpc_outbox *responses);
/* Whether the client has to read first. If so, the method's `writable` is called later. */
bool call_is_full(struct call *call);
/* A message of this size is done with, so the client may send more. */
void call_consumed(struct call *call, size_t bytes);
/* Decode a request with protobuf-c; the result is valid until the handler returns. NULL: the request is malformed, and
 * the call has ended. */
const void *call_request(struct call *call, const ProtobufCMessageDescriptor *type, const uint8_t *bytes, size_t n);
/* End the call with OK and a response: a message of protobuf-c, or encoded bytes. */
void call_respond(struct call *call, const ProtobufCMessage *response);
void call_answer(struct call *call, const uint8_t *bytes, size_t n);
/* Space for a response of this size, for grpc_call_commit(). NULL: there is no space, and the call has ended. */
uint8_t *call_claim(struct call *call, size_t bytes);
enum { API_ERROR_TEXT_BYTES_MAX = 512 };
/* A command's outcome as a ProposeResult. An error's text is that of call_fail(), and may be in `scratch`. */
struct propose_result outcome_result(struct api *api, const struct reply *outcome,
                                     char scratch[API_ERROR_TEXT_BYTES_MAX]);
/* Whether this error proves that the command is in no log. */
bool error_is_not_appended(int error);
/* The cluster's durability, as enum Durability of the client API. */
uint32_t api_durability(const struct api *api);

/* metrics.c */
void api_metrics_write(struct api *api, struct buffer *to);

/* service_lockstep.c */
void propose_answered(struct call *call, const struct reply *outcome);
void query_answered(struct call *call, const struct reply *answer);

/* service_calls.c */
/* Find a method of the machine's service. Returns whether the path may be served; with *ret = NULL, the machine must start
 * first. */
bool service_call_find(const struct api *api, struct grpc_text path, const struct service_method **ret);
enum permission service_call_permission(const struct service_method *method); /* takes NULL */
/* Begin a call of method_service_call. May end the call. */
void service_call_open(struct call *call, struct grpc_text path, const struct service_method *method);
/* SV10: the node is about to answer this command. Ends the call if an earlier command is unanswered. */
void service_call_expect(struct call *call, uint32_t work);
void service_call_applied(struct call *call, const struct reply *outcome);
void service_call_chunk_came(struct call *call, const struct reply *answer);
void service_call_stepped(struct call *call, const struct reply *answer);
void service_call_wake(struct call *call); /* SV7: the stream needs a step */
void service_calls_serve(struct api *api); /* let the ready calls go on, within the iteration's budget */

/* service_replies.c */
/* SV16: if this answer to Propose or Query is pending, keep the call open, or end it. propose_answered() or query_answered()
 * gets the result later. Returns false if the answer is for the client as it is. */
bool waiter_begin(struct call *call, const struct reply *answer);
void waiter_wake(struct call *call); /* SV7: the reply may have come */
void waiter_answered(struct call *call, const struct reply *answer);
bool waiters_serve(struct api *api); /* Let the ready waiters ask. Returns whether more could ask at once. */
/* SV17: end the call of a waiter without the reply. why  a clause such as "this node is stopping" */
void waiter_give_up(struct call *call, enum grpc_status status, const char *why);
/* `review` and `end` of struct method. They do nothing if the call has no waiter. */
void waiter_review(struct call *call);
void waiter_end(struct call *call);

/* service_sessions.c */
void session_answered(struct call *call, const struct reply *outcome);

/* service_stream.c */
void stream_answered(struct api *api, uint32_t work, const struct reply *outcome);
void stream_propose_waiting(struct api *api);
/* Free the batches that still wait for the node, which is closed. No call is open. */
void stream_forget(struct api *api);

/* service_admin.c */
/* A text as a field of a response. protobuf-c only reads the text, but its structs have non-const pointers. */
char *response_text(const char *text);
/* role  enum configuration_role; 0 gives "" */
const char *member_role_text(unsigned role);
/* Replace the buffer's bytes by this node's LocateResponse. false = there is no memory. */
bool api_locate_write(struct api *api, bool has_peer_addresses, struct buffer *to);
void transfer_answered(struct call *call, int error);
void rewind_answered(struct call *call, const struct reply *outcome);

/* service_machine.c */
/* A version's id as a field of a response, which points into the id; empty if there is no version. */
ProtobufCBinaryData response_version(struct version_id *id);

/* service_backup.c */
void backup_call_answered(struct call *call, int error, const struct backup_answer *answer);

/* service_members.c */
void change_answered(struct call *call, const struct node_change_result *result);

/* service_overview.c: the route /status.json. Returns the HTTP status. */
int http_status_json(struct api *api, const struct http1_request *request, struct buffer *body);
/* The same object with all history and the clients. */
void overview_write_whole(struct api *api, struct buffer *to);

/* service_watch.c */
/* Give the call a watcher from this cursor on; the prefix is copied. false = there is no space. */
bool watcher_open(struct call *call, struct history_cursor cursor);
/* SV7: the same for a service call or a waiter, which is woken by the first event, by any doubt about the events, or by the
 * first timed visit after pause_ms. */
bool watcher_sleep(struct call *call, struct history_cursor cursor, unsigned pause_ms);
void watcher_end(struct call *call); /* does nothing if the call has no watcher */
/* Begin a call of Watch with these events. May end the call. cluster_id  of the cursor's position; 0 = not checked */
void watcher_begin(struct call *call, struct history_cursor cursor, uint64_t cluster_id);
void watchers_serve(struct api *api);   /* make the visits of one iteration */
bool watchers_are_due(struct api *api); /* whether work is left for the next iteration */

/* service_health.c */
void health_tell(struct api *api);

#endif
