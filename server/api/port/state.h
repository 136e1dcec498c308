/* SPDX-License-Identifier: Apache-2.0 */
/* state.h - the state of the API server and its connections, shared by all layers. Thread: loop.
 *
 * Everything runs on one thread, so nothing here is locked. Durations in the options aside, fields that end in _ns
 * are points in time on a monotonic clock. Labels such as F5 refer to the rules in server/api/README.md. */
#ifndef LOCKSTEP_SERVER_API_PORT_STATE_H
#define LOCKSTEP_SERVER_API_PORT_STATE_H

#include <sys/queue.h>

#include "base/arena.h"
#include "base/assert.h"
#include "base/buffer.h"
#include "base/reply.h"
#include "proto/api/shard_map.h"
#include "proto/grpc/server.h"
#include "proto/http/http1.h"
#include "proto/lockstep.pb-c.h"
#include "proto/rpc.h"
#include "proto/unpack.h"
#include "server/api/port/audit.h"
#include "server/api/api.h"
#include "server/api/port/admission.h"
#include "server/api/port/backlog.h"
#include "server/api/port/quotas.h"
#include "server/api/port/unidentified.h"
#include "server/pacer/pacer.h"

enum {
    API_MS = 1000000,                /* ns */
    API_TICK_MS = 50,                /* how often deadlines are checked; the client also checks its own */
    API_DEADLINE_DEFAULT_MS = 10000, /* for a unary call without a deadline */
    /* Longer deadlines of unary calls are capped at this, so that waiting calls do not fill the node. */
    API_DEADLINE_MAX_MS = 600000,
    /* Size of the timing wheel for deadlines. A deadline within this many ticks is visited only when due. */
    API_TICKS_AHEAD_MAX = 16384,
    API_WATCHERS_MAX = 16384,
    API_CALLS_MAX = 1024,               /* open calls per connection; see connection_count_stream() */
    API_CALL_WINDOW_BYTES = 1 << 20,    /* request bytes of a call that wait to be proposed */
    API_CALL_SEND_BYTES_MAX = 1 << 20,  /* replies of a call that wait to be sent; a single reply always fits */
    API_CONN_SEND_BYTES_MAX = 16 << 20, /* the same, for all calls of a connection together */
    /* Answers of a connection's streams that are incomplete or wait for earlier answers. */
    API_CONN_ANSWER_BYTES_MAX = 128 << 20,
    API_CONN_SHARE = 4,            /* a connection may use 1/4 of the node's capacity for queries */
    API_FLOWS_MAX = 8,             /* methods of a connection whose commands are paced separately */
    API_FAILING_MAX = 16,          /* clients whose failures are tracked at a time */
    API_SUSPECTS_MAX = 256,        /* pairs of client and method whose commands are rehearsed */
    API_IN_BYTES = 65536,          /* bytes per read */
    API_SLICE_BYTES = 8192,        /* bytes handled before checking whether the iteration's time is over */
    API_OUT_BYTES = 262144,        /* bytes written to a connection at a time */
    API_HTTP_IN_BYTES_MAX = 65536, /* input that waits */
    /* memory for decoding a message of a rarely used method */
    API_UNPACK_BYTES_MAX = 65536,
    API_COUNTED_METHODS_MAX = 2 * LOCKSTEP_METHODS_MAX, /* across all state machine versions since startup */
};

static_assert(API_TICKS_AHEAD_MAX * API_TICK_MS > API_DEADLINE_MAX_MS, "every unary deadline fits the timing wheel");

#define API_TICK_NS ((uint64_t)API_TICK_MS * API_MS)

struct call;
struct http_call;

TAILQ_HEAD(call_queue, call);

/* connection.c has the diagram. */
enum connection_kind {
    CONNECTION_NEW,     /* the first byte, or the rest of the first TLS record, is still to come */
    CONNECTION_WAITING, /* for a slot (unidentified.h) */
    CONNECTION_HANDSHAKE,
    CONNECTION_REFUSED,  /* the handshake has failed; input is dropped */
    CONNECTION_SNIFFING, /* the first plain text will tell gRPC from HTTP/1.1 */
    CONNECTION_HTTP1,
    CONNECTION_GRPC,
};

/* PORT_OWN is the Unix socket of base/users/own_socket.h. libuv treats that socket like a TCP socket. */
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
    struct buffer rest; /* sent after `bytes`, which is over-allocated to charge this to the quota */
};

/* The commands of one method on one connection. */
struct flow {
    uintptr_t method; /* identifies the method; 0: this flow was never used */
    struct pacer_group group;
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
    bool lingers;     /* HTTP/1.1: a rejected body may still arrive, so let the client close first */
    bool has_called;  /* HTTP/1.1: has made a call, and so gets gRPC's idle timeout */
    bool unread;      /* input waits in the socket until the connection is flushed */
    bool paused;      /* reading is paused, because `in` holds enough or because of `unread` */
    bool drained;     /* GOAWAY was sent */
    bool closing;     /* uv_close() was called */
    /* The socket is closed; the struct stays until the node has finished its commands and queries. */
    bool closed;
    bool has_read_backup; /* only the first backup request is audited */
    bool has_read_faults; /* the same for the texts of faults */
    bool said_goodbye;    /* TLS: close_notify is queued, and nothing may follow */

    char address[64];            /* the client's HOST:PORT; on the Unix socket, its user and process */
    char host[INET6_ADDRSTRLEN]; /* names a client without a certificate */
    struct in6_addr network;     /* tcp_network_of() the host */
    struct tls *tls;             /* NULL: plain text */
    struct admission_state pass; /* the state of the client's authentication */
    struct unidentified unidentified;
    struct backlog backlog;

    struct grpc_conn *grpc;
    struct http1_reader http_reader;
    struct http_output http;
    struct http_call *http_call; /* the HTTP/1.1 request that is a call, until its answer is complete; or NULL */
    struct call *running_call;   /* its call, until that ends */
    uint64_t awaited_ns;         /* since when an HTTP/1.1 request waits for the state machine; 0: none */

    uint8_t *in; /* input that was read and not handled yet; memory of the pool */
    size_t in_first, in_end, in_capacity;
    struct pool_budget budget;  /* memory of input, writes, calls and batches */
    struct pool_budget held;    /* memory of messages that wait to be proposed */
    struct pool_budget answers; /* memory of the streams' answers */

    /* Commands and queries of this connection in the node, including those of ended calls. */
    uint32_t asked, asked_queries;
    struct flow flows[API_FLOWS_MAX];

    uv_write_t write;
    uint8_t *write_bytes; /* the bytes that libuv is writing */
    uint64_t active_ns;   /* last complete HTTP/1.1 request; for gRPC, its start or the last time a call was open */
    uint64_t moved_ns;    /* last time that the client took bytes, or that no bytes waited for the client */
    size_t write_left;    /* bytes in libuv's queue at moved_ns */
};

/* Totals since startup. The help texts in monitoring/metrics.c define them. */
struct api_counters {
    uint64_t accepted, refused, protocol_errors, closed_silent, closed_idle, closed_deaf;
    uint64_t replaced, over_quota;
    uint64_t handshakes, handshakes_failed, denied;
    uint64_t calls, http_requests, forwarded;
    uint64_t rejected, expired;
};

/* A client whose calls have recently been rejected by a limit, or have expired. */
struct failing_client {
    char name[QUOTA_CLIENT_BYTES];
    double calls, failed;       /* both fade with time */
    uint64_t first_ns, last_ns; /* of the failures */
    char method[128], why[160]; /* of the last failure */
};

struct failures {
    struct failing_client clients[API_FAILING_MAX];
    size_t count;
    char fact[NODE_WARNING_BYTES]; /* of the problem calls_rejected; "": there is none */
    const char *advice;            /* NULL = that of the table of problems */

    const char *obstacle; /* the last node_commands_obstacle(); NULL: none since the table was emptied */
    uint64_t obstacle_ns; /* when it was last seen */
};

/* The calls of Watch. */
struct watchers {
    /* By history_cursor.commands, in the order of their next timed visits. */
    TAILQ_HEAD(watcher_queue, watcher) queues[2];
    uint32_t count;
    uint64_t tick_ns; /* time of the last tick, to batch a connection's bookmarks into one write */
    uint64_t epoch;   /* rises when every watcher needs a visit */
    bool is_current;  /* the node's view in the previous iteration */
};

/* Calls to the state machine's own services. */
struct service_calls {
    struct call_queue ready, delayed; /* to resume in this iteration; after the next tick */
    struct buffer query, status;      /* scratch memory for a step */
};

/* The calls of proto/api/methods.h, and of Entities.Watch. */
struct method_calls {
    struct call_queue ready, delayed; /* to resume as soon as possible; after the next tick */
    uint32_t count;                   /* open calls, excluding watches */
    uint32_t waiting;                 /* calls that wait for a deferred reply or a job */
    uint32_t asking;                  /* waiting calls whose request is in the node */
    uint32_t take_turn;               /* rotates the shard at which a Take begins */
    uint64_t outage_ns[SHARDS_MAX];   /* when each shard last failed a Take, to skip that shard for a while */
    struct buffer scratch;
};

LIST_HEAD(call_list, call);

/* Callbacks from the port to the higher layers. */
struct port_owner {
    const struct grpc_conn_ops *grpc; /* their owner is the connection */
    /* Continue the HTTP call, or parse more of the current request. Returns the number of bytes consumed. */
    size_t (*http_advance)(struct connection *connection, const uint8_t *bytes, size_t n, bool has_request);
    size_t (*http_send)(struct connection *connection, uint8_t *to, size_t capacity);
    bool (*http_has_output)(const struct connection *connection);
    void (*http_close)(struct connection *connection);
    void (*call_review)(struct call *call, void *unused); /* [access] has changed (F5) */
    void (*call_dismiss)(struct call *call, void *why);   /* the certificate is no longer valid (F5) */
    void (*closed)(struct api *api);                      /* the last handle is closed */
};

struct api {
    struct api_options options;
    const struct port_owner *owner;
    struct port ports[PORTS];
    uv_timer_t tick;

    /* Open libuv handles of the API server and its connections; closing the last handle frees the API server. */
    unsigned handles;
    bool is_leaving;   /* see api_leaving_set() */
    bool stopping;     /* api_stop() was called: running calls may finish */
    bool closing;      /* api_close() was called: the node must not be called any more */
    uv_idle_t busy;    /* active while work is left for the next iteration, so that the loop does not sleep */
    uint64_t begun_ns; /* when this iteration's reading or writing began; 0: not yet */
    struct node *node; /* NULL before api_attach() */

    /* The port layer. */
    struct pool pool;
    struct backlogs backlogs;
    struct quotas quotas;
    struct unidentified_set unidentified;
    struct admission admission;
    struct audit audit;
    LIST_HEAD(, connection) connections, closed;
    uint32_t connection_count;         /* of clients, without unidentified connections and the monitor port */
    TAILQ_HEAD(, connection) monitors; /* the connections of the monitor port, the oldest first */

    /* The calls layer. */
    struct call_list calls[API_TICKS_AHEAD_MAX]; /* timing wheel of the calls with a deadline */
    uint64_t ticked;                             /* the last tick that was checked */
    uint32_t call_count;
    struct work *works;
    uint32_t work_free;     /* head of the free list; work_count if no slot is free */
    uint32_t work_count;    /* capacity of `works` */
    uint32_t works_used;    /* the free list ends here, and the later works are not touched yet */
    uint32_t works_waiting; /* works whose call is still open */
    struct pacer pacer;
    struct pacer_cost unnamed_cost; /* of the commands that are no method of a service */
    struct failures failures;

    uint32_t suspect_count; /* see rehearsals.c */
    struct suspect {
        uint64_t caller;
        uintptr_t method; /* as in struct rehearsal */
        uint64_t until_ns;
        uint32_t survivals, survivals_needed; /* rehearsals since the last crash, and how many of them end the series */
        struct fault_text why;                /* of the last crash; may be empty */
    } suspects[API_SUSPECTS_MAX];

    /* The handlers. */
    struct call_queue waiting;      /* streams that wait for space in the node, the oldest first */
    struct call_queue call_batches; /* calls of Batch that have results to send */
    struct watchers watchers;
    struct service_calls service_calls;
    struct method_calls methods;
    LIST_HEAD(, forwarder) forwarders;
    struct shard_answer *shard_answers; /* for the dashboard; NULL until first requested */
    struct buffer http_call_text;       /* scratch memory of http_entities.c */
    struct json_thread *json[2];        /* for small jobs, and for large jobs; NULL before the first such job */
    struct call_queue watches;          /* calls of Health.Watch */
    uint8_t health[3];                  /* the last status sent to watchers, by service */
    uint64_t health_table_hash;         /* hash of the service table at that time */
    bool changed;                       /* the node's status may have changed: tell the watchers at the next flush */

    /* The metadata lockstep-cluster-id, which the gRPC codec borrows; see api_cluster_label(). */
    struct {
        struct grpc_pair label;
        uint64_t id;
        char text[16];
    } cluster;

    uint64_t probed_ns;       /* when a readiness check last succeeded; 0: never */
    uint64_t scanned_ns;      /* when the once-per-second tasks last ran */
    size_t heap_peak_bytes;   /* see api_memory_return() */
    uint64_t history_base;    /* see view_history(); 0: not chosen yet */
    uint64_t support_next_ns; /* rate limit: Support is rejected before this time */
    char code_line[256];      /* the last logged deployment request (U8), and its ticket */
    uint64_t code_ticket;

    struct arena unpack;
    struct api_counters counters;
    struct {
        uint64_t second, lines; /* that calls/trace.c has logged in this second */
    } traces;
    struct method_counts *method_counts[API_COUNTED_METHODS_MAX]; /* a hash table; NULL: the slot is free */
    struct node_status status;                                    /* scratch memory, because the struct is large */

    /* I/O buffers shared by all connections. Their contents are valid only while one connection is being served. */
    uint8_t in[API_IN_BYTES];
    uint8_t out[API_OUT_BYTES];
    uint8_t decrypted[API_IN_BYTES + TLS_RECORD_BYTES];
    uint8_t encrypted[TLS_ENCRYPTED_BYTES(API_OUT_BYTES)];
};

#endif
