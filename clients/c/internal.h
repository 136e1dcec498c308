/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - declarations that the files of the client library share. This header is not installed.
 * open.c       creates and frees a client
 * client.c     poll and close; the descriptor and the timeout
 * endpoint.c   addresses and connections; chooses the endpoint for the next call
 * identity.c   the files for TLS
 * search.c     looks for a new leader while the leader is silent
 * members.c    follows changes of membership
 * session.c    sessions, and the numbers of commands
 * request.c    starts proposals, queries, status requests and raw calls
 * operation.c  a request with one answer: its states, its start and its end
 * attempt.c    sends the waiting operations
 * answer.c     the end of an attempt: a result, a retry or a deferred reply
 * deadline.c   pauses, silent nodes and deadlines
 * reroute.c    moves operations between shards
 * service.c    calls to the methods of the state machine's own service
 * batch.c      sends several such calls in one call of Batch
 * keys.c       the idempotency keys that an application passes
 * heap.c       the operations by their due times
 * shards.c     the map of shards, and a client for each
 * stream.c     many commands in a message, on a long call; stream_shards.c: the same across shards
 * watch.c      events on a long call, which resumes at another member
 * message.c    writes and reads the messages of the data path
 * status.c     who a node is, and where the leader is
 * wait.c       the functions that end in _wait
 * Thread: the owner's. Times are CLOCK_MONOTONIC ns. */
#ifndef LOCKSTEP_CLIENTS_C_INTERNAL_H
#define LOCKSTEP_CLIENTS_C_INTERNAL_H

#include <sys/param.h>
#include <sys/queue.h>
#include <sys/socket.h>

#include "clients/c/call.h"
#include "clients/c/identity.h"
#include "base/resolve.h"
#include "lockstep/client.h"
#include "lockstep/machine.h"
#include "proto/grpc/client.h"
#include "base/pool.h"
#include "proto/rpc.h"
#include "proto/tls/socket.h"

#define CLIENT_MS_NS 1000000ull

enum {
    CLIENT_WHY_BYTES_MAX = 1024,
    CLIENT_IO_BYTES = 256 << 10, /* size of a read, and of a connection's send buffer */
    /* A connection without the server's settings by then has failed, so that causes are known in under 1 s. A client
     * with a long deadline allows a twelfth of that deadline instead, up to the maximum. */
    CLIENT_DIAL_MS = 900,
    CLIENT_DIAL_MS_MAX = 10000,
    CLIENT_DIAL_NEXT_MS = 200,       /* after this time, the next endpoint is dialled as well */
    CLIENT_DIAL_BACKOFF_MS_MIN = 20, /* pause between dials of the same endpoint; doubles */
    CLIENT_DIAL_BACKOFF_MS_MAX = 500,
    CLIENT_WRONG_CLUSTER_MS = 100, /* pause before an endpoint that has led to another cluster is dialled again */
    CLIENT_RETRY_MS_MIN = 10,      /* pause between attempts of an operation; doubles */
    CLIENT_RETRY_MS_MAX = 160,     /* short compared to an election, so that the new leader is found soon */
    CLIENT_BACKOFF_MS_MAX = 1000,  /* pause after rejections by a busy node, unless the node asks for more */
    CLIENT_LAST_ATTEMPT_MS = 50,   /* no attempt begins later than this before the deadline */
    CLIENT_FORWARD_FAILURES = 6, /* after this many failed dials of the leader (about 600 ms), a follower may forward */
    CLIENT_FORWARD_LATE_GREETINGS = 3, /* or after this many late greetings, which take as long as six timeouts */
    CLIENT_FORWARD_RECHECK_MS = 2000,  /* how often to ask that follower for a leader that can be reached */
    CLIENT_REDIRECTS_AT_ONCE = 2, /* redirects followed without a pause; more redirects mean that the nodes disagree */
    CLIENT_MEMBERS_MS = 1000,     /* between requests for the list of members */
    CLIENT_SEARCH_MS = 200,       /* silence before the search for a new leader; by default no election ends sooner */
    CLIENT_QUIET_MS = 1000,       /* a connection that owes answers and is silent for so long is avoided */
    CLIENT_PINGS_PER_QUIET = 3,   /* how often such a connection is pinged in that time */
    /* how many commands of a session may run at the same time, even if the cluster allows more */
    CLIENT_WINDOW_MAX = 1024,
    /* The duration of one long poll for a deferred reply. It is bounded so that a hung node is noticed (C7). */
    CLIENT_AWAIT_MS = 3000,
    /* Long polls and watches may use half of a connection's streams; the rest are for commands. Further deferred
     * replies are polled. */
    CLIENT_AWAITING_MAX = 512,
    CLIENT_POLL_MS_MAX = 1000,
    /* A connection carries as many unary calls of a service with batches as without them. Further calls wait here,
     * where they are certainly not applied, and where a follower cannot reject them for its quota of queries. */
    CLIENT_SERVICE_CALLS_MAX = 1024,
    CLIENT_KEY_MS = 30000,    /* half of the minute for which even a full cluster keeps an idempotency key */
    CLIENT_GOODBYE_MS = 1000, /* deadline of CloseSession; nobody waits for the answer */
    CLIENT_GIVE_UP_MS = 500,  /* see client_give_up_when(); long enough to connect, or to follow a redirect */
    CLIENT_GIVE_UP_CHECK_MS = 100,
    CLIENT_STREAM_MESSAGES_MAX = 4096,
    CLIENT_STREAM_COMMANDS_MAX = 16384, /* the most that a server accepts in a message */
};

/* --- endpoints --- */

enum endpoint_state {
    ENDPOINT_IDLE,      /* -> RESOLVING [endpoint_dial] */
    ENDPOINT_RESOLVING, /* looks up a name -> DIALLING [connect_to] · IDLE [endpoint_fail] */
    ENDPOINT_DIALLING,  /* connect() runs -> GREETING [endpoint_connected] · IDLE [endpoint_fail] */
    ENDPOINT_GREETING,  /* the handshake, and the server's settings -> READY [read_socket] · IDLE [endpoint_fail] */
    ENDPOINT_READY,     /* accepts calls -> IDLE [endpoint_fail] */
};

enum locate_state { LOCATE_NONE, LOCATE_WANTED, LOCATE_SENT };

/* The last Ping call of an endpoint. */
struct endpoint_ping {
    bool is_running;
    uint64_t sent_ns;
    uint64_t failed_ns;  /* when a ping last failed; 0 = a later ping has succeeded */
    uint64_t trusted_ns; /* silence before this time does not count */
};

struct endpoint {
    struct lockstep_client *client;
    char address[LOCKSTEP_ENDPOINT_BYTES_MAX]; /* HOST:PORT, as given */
    char host[256], port[8];                   /* the parts of the address */
    bool listed;                               /* given by the application. false = learnt from a redirect */
    enum endpoint_state state;
    bool watched_for_writing;  /* epoll reports when the socket can be written */
    bool draining;             /* the server sent GOAWAY and accepts no new calls */
    bool handshake_failed;     /* the last dial failed because of TLS */
    bool is_own_socket;        /* the connection uses the node's Unix socket, without TLS (U8) */
    struct tls_socket socket;  /* fd -1 = none */
    struct lookup *lookup;     /* the running lookup. In state IDLE: a lookup that took longer than its dial */
    struct grpc_client *codec; /* in states GREETING and READY */

    uint64_t dialled_ns;
    uint64_t waited_ns, looked_ns; /* how much of the dial's time has passed, and when that was last counted */
    uint32_t owed;                 /* how many answers are outstanding, for calls and stream messages */
    uint32_t awaiting;             /* calls that wait for deferred replies; the server may be silent about them */
    uint64_t heard_ns;             /* when bytes last arrived, or when the first owed answer was requested */
    uint64_t answered_ns;          /* like heard_ns, but only for complete answers other than those to pings */
    struct endpoint_ping ping;

    uint32_t service_calls;   /* running attempts of a service's unary calls, alone or in batches */
    uint64_t batches_from_ns; /* the connection carries no batch before this time */

    uint64_t failed_ns;       /* when the last dial failed; 0 = never */
    uint64_t retry_ns;        /* no dial before this time */
    uint32_t failures;        /* failed dials in a row */
    uint32_t late_greetings;  /* those of them that connected, but got no greeting in time */
    enum locate_state locate; /* the search's call */
    bool lists_members;       /* the call for the list of members is running */
    uint64_t member_id;       /* from the last answer to that call; 0 = not known */

    char referrer[17]; /* the id, in hex, of the cluster that has named this learnt address (C15); "" = not known */
    bool is_foreign;   /* the node at this address is not a member of that cluster, or of the expected one */

    bool has_served;         /* the connection has delivered a response */
    bool has_wrong_cluster;  /* the last connection has led to another cluster than the expected one */
    uint32_t wrong_clusters; /* how many connections have done so */

    uint8_t *out; /* CLIENT_IO_BYTES; the socket has not yet taken the bytes from out_at to out_end */
    size_t out_at, out_end;
    char cause[CLIENT_WHY_BYTES_MAX]; /* the current problem, human-readable. "" = none is known */
    uint64_t cause_owner;             /* the id of the operation that `cause` concerns, or a CAUSE_OF_ constant */
};

constexpr uint64_t CAUSE_OF_NODE = 0;            /* the cause concerns every call to the endpoint */
constexpr uint64_t CAUSE_OF_STREAM = UINT64_MAX; /* it concerns only a stream or a watch */

typedef void call_answer_handler(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n);
typedef void call_end_handler(void *owner, struct endpoint *from, const struct grpc_client_result *result);

/* Who gets the answers and the end of a call. The user pointer of a codec's call points to this struct, which is the
 * first member of an operation, a batch, a stream and a watch. Both functions may be NULL. */
struct call_owner {
    call_answer_handler *answer;
    call_end_handler *end;
};

/* The state of search.c, which looks for a new leader while the presumed leader is silent. */
struct leader_search {
    struct endpoint *presumed; /* the leader, as far as this client knows; NULL = none yet */
    uint64_t next_ns;          /* the next endpoint is not asked before this time */
    uint32_t turn;             /* selects that endpoint */
    bool may_follow;           /* ask a named leader immediately, but only once per pause: nodes may name each other */

    /* While a follower forwards the requests: */
    uint64_t recheck_ns;          /* it is not asked for the leader before this time */
    const struct endpoint *named; /* the leader that it has named, until that node answers; NULL = none */
};

/* --- operations --- */

enum operation_state {
    OPERATION_FREE,
    OPERATION_UNNUMBERED, /* in client->unnumbered, until the session has space -> WAITING [operation_number] */
    OPERATION_WAITING,    /* in client->waiting, until a connection is ready -> SENT [operation_place] */
    OPERATION_SLEEPING,   /* pauses until due_ns -> WAITING [operation_step] */
    OPERATION_SENT, /* a call is running -> SLEEPING, WAITING, UNNUMBERED [attempt_failed] · FREE [operation_end] */
};

/* A request with one result, from the call that starts it until its callback. See operation.c. */
struct operation {
    struct call_owner owner;
    TAILQ_ENTRY(operation) link; /* in the list of the states UNNUMBERED, WAITING and FREE */
    struct lockstep_client *client;
    uint64_t id; /* from 1; unique among the operations of a root and its shards */
    enum rpc rpc;
    const char *path; /* of a method outside proto/rpc.h; NULL = the path of `rpc` */
    bool raw;         /* the result's reply is the encoded response */
    bool internal;    /* the library needs it for work that it has accepted, so the limits for new work do not apply */
    bool is_for_leader; /* the request moves when the search finds a new leader */

    enum operation_state state;
    uint64_t started_ns, deadline_ns;
    uint64_t deadline_ns_max; /* see struct method_request; no effect unless it is after deadline_ns */
    uint64_t due_ns;          /* the key in client->heap: when operation_step() must look at this operation next */
    uint32_t heap_at;
    uint32_t deadline_ms;

    uint32_t attempts;   /* how often the request was sent */
    uint32_t redirects;  /* how many failed attempts have named a leader */
    uint32_t pause_ms;   /* the current back-off between attempts */
    uint32_t backoff_ms; /* the same after rejections by a busy node */
    uint32_t losses;     /* how many connections ended during an attempt */
    struct endpoint *at; /* the endpoint of the last attempt; NULL = there was none */

    /* A running attempt has a call of its own, or a place in a batch. */
    struct grpc_client_call *call;
    struct client_batch *batch;
    uint32_t batch_number;
    bool is_unbatched; /* the attempt that is just ending has failed because of its batch */

    uint8_t *request; /* the encoded request, kept for further attempts */
    uint32_t request_bytes;
    uint64_t session, seq; /* of a proposal; 0 = none, or not numbered yet */
    bool numbers_itself;   /* the library chose session and seq; they are the last bytes of the request */
    bool may_be_applied;   /* an earlier attempt may have appended the command */
    uint64_t sent_ns;      /* when the first such attempt began; if there is none, the last attempt */
    uint64_t sent_wall_ns; /* the same by CLOCK_REALTIME; only with an idempotency key */
    uint32_t quiet_ms;     /* give up an attempt after this much silence on the connection; 0 = never */

    uint8_t *answer; /* the encoded answer; points to `small` if the answer fits there */
    uint32_t answer_bytes;
    bool answered;
    bool broken;    /* the server sent a second answer, or there was no memory for the answer */
    int last_error; /* of the last attempt; 0 = none failed yet */
    uint32_t retry_after_ms;

    /* The entity has deferred its reply, and `request` is now the query for that reply (C7). */
    bool is_pending;
    bool awaits; /* the running call counts in at->awaiting, and not in at->owed */

    /* The log position and durability of the original command, which the result of a deferred reply reports. */
    struct {
        uint64_t index, position, cluster_id; /* position 0 = the operation began as a query */
        enum lockstep_durability durability;
    } first;
    uint32_t key_bytes; /* 0 = the proposal has no idempotency key */
    bool key_is_given;  /* by the application, which may have used it in an earlier call */

    /* Routing between shards (C9). */
    uint32_t kind;                     /* of a proposal or a query */
    bool is_routed;                    /* the operation may go to another shard */
    bool awaits_map;                   /* in state SLEEPING: until the next request for the map has ended */
    bool leaves_reply;                 /* a pending answer ends the operation */
    uint64_t *ret_key_window_ms;       /* as in struct method_request */
    bool key_is_brief;                 /* the cluster may forget the idempotency key after a minute */
    struct operation *next_to_reroute; /* links the temporary list of operations_reroute() */
    uint32_t hops, detours; /* redirects in a row; and how often the operation has awaited the map after a failure */

    /* A call to a method of the state machine's service. See service.c. */
    struct {
        lockstep_unary_callback *callback;
        client_response_handler *respond; /* NULL = the method is unary */
        void *context;
        uint64_t key_generated_ns; /* by CLOCK_REALTIME; 0 = the key is the application's */
        int32_t status;            /* of the handler's rejection */
        bool has_responded;        /* `respond` was called */
        bool is_unary;             /* the first attempt may share a batch */
    } service;

    union {
        lockstep_result_callback *result;
        lockstep_status_callback *status;
    } callback;
    void *context;
    uint8_t small[192]; /* holds a short answer, which saves an allocation */
    char key[LOCKSTEP_IDEMPOTENCY_KEY_BYTES_MAX];
    char failure
        [LOCKSTEP_TEXT_BYTES_MAX]; /* unless `at` is NULL: why that node has failed the attempt; "" = it has not */
};

TAILQ_HEAD(operation_list, operation);

/* Whether the error may disappear after a pause, or at another node. */
static inline bool error_is_transient(int error)
{
    return error == LOCKSTEP_ENOTLEADER || error == LOCKSTEP_EFULL || error == LOCKSTEP_EUNAVAILABLE;
}

/* --- sessions --- */

enum session_state { SESSION_NONE, SESSION_OPEN };

/* A session lets the cluster recognise a retried command by its sequence number (seq). See session.c. */
struct client_session {
    struct lockstep_client *client;
    struct lockstep_stream *stream; /* the stream that uses this session. NULL = the proposals outside of streams */
    enum session_state state;
    uint64_t id;
    uint32_t window;          /* how far next_seq may run ahead of `lowest` */
    uint32_t pause_ms;        /* the current back-off for OpenSession and KeepAlive */
    uint64_t expiry_ns;       /* a duration: the cluster ends a session that is idle for this long */
    uint64_t touched_ns;      /* when the cluster last answered something in this session */
    uint64_t retry_ns;        /* no request for this session before this time */
    struct operation *asking; /* the running OpenSession or KeepAlive; NULL = none */
    int error;                /* why the session could not be opened; 0 = no rejection yet */
    uint64_t next_seq;
    uint64_t lowest;              /* all commands with a lower seq have ended */
    bool runs[CLIENT_WINDOW_MAX]; /* indexed by seq modulo the size: whether that command is still in flight */
};

/* --- streams --- */

enum stream_state {
    STREAM_SEEKING, /* looks for the leader -> ASKING [stream_step] */
    STREAM_ASKING,  /* a status operation is running -> OPEN, SEEKING [stream_located] */
    STREAM_OPEN,    /* a ProposeStream call is running -> SEEKING [stream_call_end] */
    STREAM_DENIED,  /* the client lacks the permission; final [stream_lose_call] */
    STREAM_ROUTED,  /* `routed` does all work; final [stream_step] */
};

/* A batch of commands that the application has sent, and that has no answer yet. */
struct stream_message {
    uint64_t tag; /* chosen by the application, and returned with the results */
    uint64_t deadline_ns;
    uint32_t count;    /* the number of commands */
    uint32_t attempts; /* on how many calls this message was sent */
    uint64_t session, first_seq;
    uint8_t *bytes; /* in a session: the encoded message, kept for further attempts */
    size_t bytes_count;
};

struct lockstep_stream {
    struct call_owner owner;
    struct lockstep_client *client;
    LIST_ENTRY(lockstep_stream) link;
    struct lockstep_stream_options options;
    enum stream_state state;
    struct operation *asking; /* the status operation of state ASKING */
    struct endpoint *at;
    struct grpc_client_call *call;
    uint64_t seek_ns; /* do not look for the leader before this time */
    uint32_t pause_ms;
    uint32_t backoff_ms; /* the last pause after a rejection by a busy node; 0 = a message was answered since */

    bool renews_deadlines; /* see stream_renew_deadlines_on_progress() */
    bool in_session;
    struct client_session session;
    void (*refused)(struct lockstep_stream *stream, int error, const char *text); /* OpenSession has failed */

    uint32_t message_first, message_count; /* the unanswered messages, in the ring `messages` */
    uint32_t sent_count;                   /* how many of them were sent on the current call */
    uint32_t command_count;                /* how many commands they hold in total */
    uint32_t quiet_ms;                     /* give up the call after this much silence */
    struct stream_message *messages;       /* ring of options.messages_max messages */
    struct lockstep_result *results;       /* space for options.commands_max results */
    struct routed_stream *routed; /* NULL = the cluster is not known to be a shard; otherwise it gets all answers */
};

/* --- shards --- */

/* The root's view of a sharded cluster. See shards.c. */
struct shard_routes {
    struct shard_map map;                            /* `self` is the shard that has answered last */
    struct lockstep_client *clients[SHARDS_MAX + 1]; /* by shard number; NULL until a request needs that shard */
    bool wants_map;                                  /* shards_step() should request the map */
    bool is_asking;                                  /* a request for the map is in flight */
    bool has_asked;  /* at least one such request has completed, with or without a map */
    uint64_t ask_ns; /* the map is not asked for before this time */
    int error;       /* of the last request for the map */
    uint32_t turn;   /* selects the client that asks next */
};

/* --- the client --- */

/* The codec does not copy the path of a call, so the client keeps each path until it is freed. */
struct service_path {
    struct service_path *next;
    char text[];
};

struct lockstep_client {
    struct lockstep_client_options options;
    struct lockstep_client *root;       /* NULL = this is the application's client */
    struct lockstep_client *next_shard; /* the root, and then the clients of shards, are a list */
    struct shard_routes *routes;        /* only of a root; NULL = no request has needed the map */
    uint32_t shard;                     /* 0 for a root */
    char cluster_id[17];                /* the expected cluster id in hex, sent with every call; "" = none */
    const char *works_for;              /* the client on behalf of which a root acts; NULL = none */

    struct client_identity identity;
    int epoll_fd;
    bool polling; /* to assert that no callback calls lockstep_client_poll() */
    bool closing; /* accepts no new operations */
    bool fresh;   /* an operation was queued, or a connection began to drain, since the last iteration */
    bool has_met; /* a connection has been established at least once */
    bool told;    /* a callback ran during this poll: return soon, because the application may have its answer now */
    uint32_t dial_ms, quiet_ms; /* CLIENT_DIAL_MS and CLIENT_QUIET_MS; tests on slow hosts use longer times */

    bool (*is_interrupted)(void); /* only of a root; see client_give_up_when() */
    uint64_t give_up_check_ns;    /* when to call the root's is_interrupted() next; 0 = it was never called */

    struct pool pool;
    struct pool_budget requests; /* memory for copies of requests and answers */

    uint32_t endpoint_count;
    uint32_t current;                   /* index of the endpoint for the next call */
    uint64_t choose_again_ns;           /* while operations wait: when endpoint_choose() should run again */
    const struct endpoint *leader_hint; /* the leader that a redirect named last; NULL = none yet */
    struct leader_search search;
    uint64_t members_ns;      /* an answer after this time makes the client ask for the members; 0 = it follows none */
    bool prefers_own_sockets; /* use the Unix sockets of the nodes that own_user runs (U8) */
    uid_t own_user;
    struct endpoint endpoints[LOCKSTEP_ENDPOINTS_MAX];

    struct service_path *service_paths; /* the methods that were called; a list from malloc */
    int64_t clock_offset_ms;            /* the cluster's time minus this host's, for the dates of keys */

    struct client_session session; /* for proposals outside of streams */
    struct operation_list waiting, unnumbered, free_operations;
    struct operation **heap; /* all running operations, ordered by due_ns */
    uint32_t heap_count;
    uint32_t heap_capacity;
    uint32_t running, internal; /* all running operations; those among them that the library itself started */
    uint64_t last_operation_id; /* only of a root */
    LIST_HEAD(, lockstep_stream) streams;
    struct lockstep_watch *watches;
    uint32_t watch_count;

    uint8_t *in;                            /* the receive buffer of all connections, with CLIENT_IO_BYTES */
    char trouble[CLIENT_WHY_BYTES_MAX * 4]; /* the text that lockstep_client_trouble() returns */
    struct {
        uint8_t *reply; /* from malloc */
        size_t reply_capacity;
        char endpoint[LOCKSTEP_ENDPOINT_BYTES_MAX];
        char text[CLIENT_WHY_BYTES_MAX * 4];
    } kept; /* the result that a _wait function returned last */
};

uint64_t client_now_ns(void);

/* The pause after one more failure. */
static inline uint32_t client_next_pause_ms(uint32_t pause_ms)
{
    return pause_ms == 0 ? CLIENT_RETRY_MS_MIN : MIN(2 * pause_ms, CLIENT_RETRY_MS_MAX);
}

/* When to try again after a rejection by a busy node: no sooner than the node asks, and later after each rejection.
 * Up to 50% of jitter spreads the retries. The clock's nanoseconds are random enough for that. */
static inline uint64_t client_retry_due_ns(uint32_t *backoff_ms, uint32_t retry_after_ms, uint64_t now_ns)
{
    *backoff_ms = MAX(MAX(retry_after_ms, 1), MIN(2 * *backoff_ms, CLIENT_BACKOFF_MS_MAX));
    const uint64_t pause_ns = *backoff_ms * CLIENT_MS_NS;
    return now_ns + pause_ns + pause_ns / 2000 * (now_ns % 997);
}

static inline struct lockstep_client *client_root(struct lockstep_client *client)
{
    return client->root != NULL ? client->root : client;
}

/* Open a client with the root's options and epoll set. */
int client_open_for_shard(struct lockstep_client *root, const char *endpoints, struct lockstep_client **ret);
void client_free(struct lockstep_client *client); /* no operation, stream or watch is left */

/* Add those of the endpoints that are new, as far as there is space. */
void client_learn_endpoints(struct lockstep_client *client, const char *endpoints);

/* Like lockstep_propose(). With is_of_stream, a deferred reply is not awaited, and the stream's limits apply instead
 * of the client's. */
int client_propose(struct lockstep_client *client, const struct lockstep_proposal *proposal, bool is_of_stream,
                   lockstep_result_callback *callback, void *context, struct operation **ret);

/* The root's routes, which the first call allocates. NULL = out of memory, or the root is closing. */
struct shard_routes *shards_routes(struct lockstep_client *root);

/* The client of a shard. NULL = the map lacks the shard, or the client cannot be opened. */
struct lockstep_client *shards_client(struct lockstep_client *root, uint32_t number);

/* The client for a request. NULL = the request must wait for the map. */
struct lockstep_client *shards_choose(struct lockstep_client *root, uint32_t kind, struct slice request);
bool shards_have_cluster(const struct lockstep_client *root, uint64_t cluster_id);

/* Whether the first request for the map has not ended yet. */
bool shards_await_map(const struct lockstep_client *root);

/* Take the map from an answer to GetMap. false = the answer has no map that may be used. */
bool shards_take_map(struct lockstep_client *root, const struct lockstep_result *result);

/* Let shards_step() ask for the map, once. */
void shards_want_map(struct lockstep_client *root);

/* If the answer is a redirect, note the bucket's owner, and return true. */
bool shards_take_redirect(struct lockstep_client *root, uint32_t kind, const struct lockstep_result *result,
                          struct pb_moved *ret);
void shards_step(struct lockstep_client *root, uint64_t now_ns);
uint64_t shards_deadline_ns(const struct lockstep_client *root);

/* Whether a new request leaves enough memory to send the accepted requests and to receive their answers. */
bool client_has_memory(const struct lockstep_client *client);

/* Find an endpoint by address, or add it. If there is no space, the new endpoint replaces a learnt endpoint
 * that is not in use.
 * Errors  LOCKSTEP_EINVAL, with why unless why_capacity is 0; LOCKSTEP_EFULL: all endpoints are listed or in use. */
int endpoint_add(struct lockstep_client *client, const char *address, bool listed, struct endpoint **ret, char *why,
                 size_t why_capacity);

/* Choose a READY endpoint for the next call; dial endpoints if necessary. NULL = wait. */
struct endpoint *endpoint_choose(struct lockstep_client *client, uint64_t now_ns);

/* Begin to connect. The endpoint is IDLE. */
void endpoint_dial(struct endpoint *endpoint, uint64_t now_ns);

/* This endpoint does not lead or cannot serve now: use the leader for the next call. If the leader is not known (""),
 * use the next endpoint. */
void endpoint_redirect(struct endpoint *endpoint, struct slice leader);

/* Find or add an address that this cluster advertises. Unless the application has listed that address, no other
 * cluster may serve the calls there (C15). Returns NULL if the address is invalid, or the array is full. */
struct endpoint *endpoint_learn(struct lockstep_client *client, const char *address, uint64_t cluster_id);

/* Close the connection, if there is one, and remember the cause. All calls on the connection end. */
void endpoint_fail(struct endpoint *endpoint, const char *phase, const char *cause, uint64_t now_ns);

/* Set the endpoint's current problem. For `owner`, see cause_owner in struct endpoint. */
void endpoint_note_cause(struct endpoint *endpoint, uint64_t owner, const char *text);

/* Like lockstep_client_trouble(), but only with the causes that concern this operation. It always has the reason for
 * which a node has failed the operation's last attempt, even if that node has served other calls since. */
const char *endpoint_causes_of(const struct operation *operation);

/* Start no new calls on this connection. */
void endpoint_drain(struct endpoint *endpoint);

/* grpc_client_start(), with the metadata that all calls of the client have. The second function also sends the only
 * request. */
int endpoint_start_call(struct endpoint *endpoint, const char *path, uint64_t timeout_ns, const struct grpc_pair *pairs,
                        size_t pair_count, void *owner, struct grpc_client_call **ret);
int endpoint_start_unary(struct endpoint *endpoint, const char *path, uint64_t timeout_ns,
                         const struct grpc_pair *pairs, size_t pair_count, struct slice request, void *owner,
                         struct grpc_client_call **ret);

/* Handle the events that epoll reported. */
void endpoint_ready(struct endpoint *endpoint, uint32_t events);

/* Send the bytes that the codec has ready. */
void endpoint_write(struct endpoint *endpoint);

/* Track outstanding answers: endpoint_expect_answer() when a request was sent, endpoint_count_answers() when `count`
 * answers have arrived or are no longer expected. */
void endpoint_expect_answer(struct endpoint *endpoint, uint64_t now_ns);
void endpoint_count_answers(struct endpoint *endpoint, uint32_t count);

/* The last sign that the server works on the answers that it owes. A failed ping is no such sign. */
uint64_t endpoint_alive_ns(const struct endpoint *endpoint);

/* Whether the server owes answers and has given no such sign for quiet_ms. */
bool endpoint_is_quiet(const struct endpoint *endpoint, uint64_t now_ns, uint32_t quiet_ms);

/* Whether any endpoint is connected or being dialled. */
bool endpoint_any_connected_or_dialling(const struct lockstep_client *client);

/* Whether the last connection of any endpoint has led to another cluster than the expected one. */
bool endpoint_any_in_wrong_cluster(const struct lockstep_client *client);

/* All listed endpoints have failed a dial since this time; 0 = some endpoint has not failed yet. */
uint64_t endpoint_all_failed_ns(const struct lockstep_client *client);

/* The error if no endpoint works: EHANDSHAKE if TLS is a cause, otherwise EUNREACHABLE. */
int endpoint_all_failed_error(const struct lockstep_client *client);

/* Give up a dial that takes too long, ping a silent server, and close a connection that has finished. */
void endpoint_step(struct endpoint *endpoint, uint64_t now_ns);

/* When endpoint_step() or endpoint_write() must run next even if no socket event arrives; UINT64_MAX = never. */
uint64_t endpoint_deadline_ns(const struct endpoint *endpoint);
void endpoint_close(struct endpoint *endpoint);

/* The first function returns when the presumed leader's silence began, and the second when that silence triggers a
 * search for another leader. Both return UINT64_MAX if the leader owes nothing. */
uint64_t endpoint_leader_silent_ns(const struct lockstep_client *client);
uint64_t endpoint_leader_doubted_ns(const struct lockstep_client *client);

/* This endpoint gets a request for the leader, or was named as leader. A running search continues regardless, because
 * requests still wait for its result. */
void endpoint_presume_leader(struct endpoint *leader);

/* Ask other endpoints for the leader, if the presumed leader is silent. */
void search_step(struct lockstep_client *client, uint64_t now_ns);
uint64_t search_deadline_ns(const struct lockstep_client *client);

/* Ask for the members, if that is due. */
void client_members_step(struct lockstep_client *client, uint64_t now_ns);
/* Add the members in a response to Locate to the endpoints. */
void client_members_learn(struct lockstep_client *client, const struct lockstep_status *status);

/* The result of a call that ended. */
struct attempt {
    int error;
    bool not_appended; /* the server's trailer says that nothing was appended */
    bool is_pending;   /* the server's trailer says that the entity has not replied yet */
    bool is_foreign;   /* the node is not a member of the cluster or shard that the call has named */
    uint64_t position; /* with ESKIPPED; for a watch, the oldest position */
    uint32_t retry_after_ms;
    uint64_t key_window_ms; /* with a key that is too old */
    struct slice leader;    /* the leader's address from the trailer; empty = none */
    char text[LOCKSTEP_TEXT_BYTES_MAX];
};

/* The error code for a gRPC status. */
int attempt_error(enum grpc_status status);
void attempt_read(const struct grpc_client_result *result, struct attempt *ret);

/* The value of a trailer; empty if there is none. */
struct slice attempt_trailer(const struct grpc_client_result *end, const char *name);

/* Parse a decimal trailer. To prevent overflow, further digits are ignored once the value has reached `enough`. */
uint64_t attempt_trailer_number(struct slice text, uint64_t enough);

/* A call ended without a valid answer. Send the request again, or end the operation. */
void attempt_failed(struct operation *operation, const struct attempt *failed, bool from_server);

/* End the operation, then call its callback, which may start new operations. */
void operation_end(struct operation *operation, const struct lockstep_result *result,
                   const struct lockstep_status *status);

/* Whether a follower may forward this client's requests: yes, once the leader that the cluster named has been
 * unreachable for a while. */
bool client_may_be_forwarded(const struct lockstep_client *client);

/* Restore the heap's order after an operation's due time has changed, or move the operation into the free place
 * `at`. */
void due_heap_move(struct lockstep_client *client, uint32_t at, struct operation *operation);
void due_heap_remove(struct lockstep_client *client, struct operation *operation);
int due_heap_grow(struct lockstep_client *client); /* Errors  ENOMEM */

/* Create an operation and queue it for a connection. Before the next poll, the caller must write request_bytes to
 * (*ret)->request and set the callback. For `internal`, see struct operation.
 * Errors  EFULL, ETOOBIG, ECLOSED. Allocates while the number of running operations grows. */
int operation_start(struct lockstep_client *client, enum rpc rpc, size_t request_bytes, uint32_t deadline_ms,
                    bool internal, struct operation **ret);

/* Ask any node for its ids, its role, the leader and the members' addresses. Needs no permission to monitor. */
int operation_locate(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                     void *context, struct operation **ret);

/* Start a query on this client without routing it. For `internal`, see struct operation. */
int operation_query(struct lockstep_client *client, struct pb_query_request query, uint32_t deadline_ms, bool internal,
                    lockstep_result_callback *callback, void *context, struct operation **ret);

/* End the operation without calling its callback. */
void operation_drop(struct operation *operation);

/* Send the waiting operations on the chosen endpoint. */
void operation_place(struct lockstep_client *client, uint64_t now_ns);

/* A request for the map has ended: wake the operations that await it, and move the unsent ones that are at the wrong
 * shard. */
void operations_reroute(struct lockstep_client *root);

/* Handle the ends of pauses and deadlines. */
void operation_step(struct lockstep_client *client, uint64_t now_ns);

/* Wake the requests that need the leader, and resend those that wait at other endpoints if that is safe. */
void operation_leader_found(const struct endpoint *leader, uint64_t now_ns);

/* Number the waiting proposals, as far as the session's window allows. */
void operation_number(struct lockstep_client *client);

/* The cluster failed to open a session. End the proposals that began before started_ns, unless
 * another try may succeed. */
void operation_fail_unnumbered(struct lockstep_client *client, uint64_t started_ns, int error, const char *text);

/* operation_close_all() ends all operations with ECLOSED; afterwards operation_free_all() frees their memory. */
void operation_close_all(struct lockstep_client *client);
void operation_free_all(struct lockstep_client *client);

void session_init(struct client_session *session, struct lockstep_client *client, struct lockstep_stream *stream);

/* Open the session if it is wanted; keep an open session alive. */
void session_step(struct client_session *session, bool wanted, uint64_t now_ns);
uint64_t session_deadline_ns(const struct client_session *session, bool wanted);

/* Call session_touched() when the cluster has answered something in session `id`, and session_ended() when the cluster
 * says that this session does not exist. */
void session_touched(struct client_session *session, uint64_t id);
void session_ended(struct client_session *session, uint64_t id);

/* Tell the cluster that the session is no longer needed, without waiting for the answer. */
void session_close(struct client_session *session);

/* Take the next seq, until session_seq_ended(). false = there is no session, or the window is full. */
bool session_next_seq(struct client_session *session, uint64_t *ret);
void session_seq_ended(struct client_session *session, uint64_t id, uint64_t seq);

void stream_step(struct lockstep_stream *stream, uint64_t now_ns);
uint64_t stream_deadline_ns(const struct lockstep_stream *stream);

/* Move the stream to this leader, unless that would leave the outcome of a message unknown. */
void stream_leader_found(struct lockstep_stream *stream, const struct endpoint *leader);

struct routed_stream *routed_open(struct lockstep_stream *stream); /* NULL = out of memory */

/* Take over a message that the stream's own call has answered. false = out of memory. */
bool routed_adopt(struct routed_stream *routed, const struct stream_message *answered,
                  const struct lockstep_result *results);

/* The stream's own call has no message left: begin to send. */
void routed_start(struct routed_stream *routed);

/* How many messages of so many commands routed_send() would take. */
uint32_t routed_capacity(const struct routed_stream *routed, uint32_t count);
int routed_send(struct routed_stream *routed, const struct lockstep_proposal *proposals, uint32_t count, uint64_t tag);

/* When routed_step() has a message to answer, or commands to send. */
uint64_t routed_deadline_ns(const struct routed_stream *routed);
void routed_step(struct routed_stream *routed);
void routed_close(struct routed_stream *routed); /* answers all messages; takes NULL */

void watches_step(struct lockstep_client *client, uint64_t now_ns);
uint64_t watches_deadline_ns(const struct lockstep_client *client);

/* --- batch.c --- */

/* How many operations from the front of client->waiting could share a batch on this endpoint now. */
uint32_t client_batch_count_waiting(const struct endpoint *endpoint, uint64_t now_ns);

/* Send that many operations in a batch. They stay in client->waiting. Each gets the response and the end of its attempt
 * through its struct call_owner, unless it leaves the batch first.
 * Errors  as endpoint_start_unary(); nothing was sent. */
int client_batch_start(struct endpoint *endpoint, uint32_t count, uint64_t now_ns);

/* Stop waiting for the operation's result. The node can cancel only the whole batch, so that happens with the last of
 * its operations. */
void client_batch_leave(struct operation *operation);

/* --- keys.c --- */

/* Correct the result of a rejected call that has the application's key. The result's text is written to `text`. */
void client_key_qualify_rejection(struct slice key, struct lockstep_result *result, char text[LOCKSTEP_TEXT_BYTES_MAX]);

/* --- messages --- */

struct pb_propose_request message_of_proposal(const struct lockstep_proposal *proposal);

/* The size of session and seq, which are appended to a proposal that was encoded without them. */
enum { MESSAGE_NUMBER_BYTES = 18 };

/* Encode a message of a stream, and return its size. If `to` is NULL, only the size is computed.
 * The proposals are numbered consecutively from first_seq. If `session` is 0, each keeps its own session and seq. */
size_t message_proposals_write(uint8_t *to, const struct lockstep_proposal *proposals, uint32_t count, uint64_t session,
                               uint64_t first_seq);

/* The result points into the response's bytes. */
struct lockstep_result result_of_response(const struct pb_propose_response *response, const char *endpoint);

/* Storage for the distinct error texts in one answer of a stream. */
struct result_texts {
    unsigned count;
    char texts[16][LOCKSTEP_TEXT_BYTES_MAX];
};

/* Decode the results of a stream message. LOCKSTEP_EPROTO: the bytes are not such a message, or not
 * exactly `count` results.
 * texts  the results of failed commands point into this struct */
int message_results_read(const uint8_t *bytes, size_t n, struct lockstep_result *ret, uint32_t count,
                         struct result_texts *texts);

/* Decode the answer to Locate. false = the bytes are malformed. */
bool status_read(struct slice bytes, struct lockstep_status *ret);

#endif
