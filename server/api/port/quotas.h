/* SPDX-License-Identifier: Apache-2.0 */
/* quotas.h - client quotas: tracks each client's resource usage, and schedules clients fairly. Thread: loop.
 * A client is identified by the name in its certificate, or else by its IP address. A struct quota exists while the
 * client has connections, or requests in the node. A caller that a proxy names has a quota too, within its proxy's,
 * while it has calls or requests. ../README.md describes the policy. */
#ifndef LOCKSTEP_SERVER_API_PORT_QUOTAS_H
#define LOCKSTEP_SERVER_API_PORT_QUOTAS_H

#include <sys/queue.h>

#include "base/pool.h"
#include "server/api/port/unidentified.h"
#include "server/pacer/pacer.h"

struct connection;
struct api;

enum { QUOTA_CLIENT_BYTES = 64 };

enum quota_kind {
    QUOTA_CONNECTIONS,
    QUOTA_STREAMS,       /* streaming calls, which include watchers; and calls that wait for deferred replies */
    QUOTA_COMMAND_BYTES, /* applies separately to the commands that take turns, and to the urgent ones */
    QUOTA_QUERIES,
    QUOTA_QUERY_BYTES,
    QUOTA_FORWARDS, /* queries at a follower */
    QUOTA_MEMORY,   /* counted by the pool */
    QUOTA_SESSIONS, /* counted by the replicated table of sessions */
    QUOTA_NONE,
};

/* How the owner of a quota is identified. */
enum quota_holder { QUOTA_OF_NAME, QUOTA_OF_ADDRESS, QUOTA_OF_UNIDENTIFIED, QUOTA_OF_CALLER };

/* The JSON transcoding time that a client has received, for small and for large jobs. Each size has its own thread. */
struct json_client {
    uint64_t served_ns[2];
};

struct quota {
    char client[QUOTA_CLIENT_BYTES];
    uint64_t caller;      /* a hash of `client`, which is the same on all nodes */
    bool is_named;        /* false: `client` is an address */
    bool is_unidentified; /* counts the unidentified connections of the address, apart from its client */
    bool is_caller;       /* `client` is PROXY/CALLER, and `commands` is one flow of the proxy */
    uint32_t references;  /* connections, including closed ones that wait for the node; or a caller's calls and works */

    uint64_t used[QUOTA_FORWARDS]; /* current usage by enum quota_kind; later kinds are counted elsewhere */
    struct pacer_group commands;   /* those that take turns; their bytes are not in `used` */
    struct pool memory;
    uint64_t held_bytes; /* of a caller, which has no pool: the part of its proxy's memory that its requests take */
    struct json_client json;

    TAILQ_HEAD(, connection) dirty, idle; /* the oldest first */
    TAILQ_ENTRY(quota) link;              /* in quotas.due, while `dirty` has a connection */
    int64_t credit_ns;                    /* time left until the next client is served */

    struct connection_list unidentified, waiting; /* for unidentified.c; the stalest first */
    TAILQ_ENTRY(quota) waiting_link;
};

struct quotas {
    void *tree;                                              /* of tsearch() */
    struct quota monitor;                                    /* shared by all monitor connections; not in the tree */
    uint64_t limits[QUOTA_SESSIONS], wholes[QUOTA_SESSIONS]; /* for one client, and for all together */
    uint64_t caller_limits[QUOTA_SESSIONS];                  /* for one caller of a proxy */
    TAILQ_HEAD(quota_list, quota) due[2];                    /* by is_unidentified */
    int64_t unidentified_lead_ns;  /* how much more time the unidentified connections have had than the clients */
    TAILQ_HEAD(, connection) idle; /* of all clients, the oldest first */
    uint64_t quiet_until_ns;       /* rate limit for logging rejected connections */
};

enum connection_queue {
    QUEUE_NONE,
    QUEUE_DIRTY, /* the connection has something to read or write */
    QUEUE_IDLE,  /* the connection has no call, and nothing to read or write */
};

struct quota_text {
    char text[192];
};

/* Call this when the API server has its node. */
void quotas_open(struct api *api);

/* Count a connection and its memory for this client, instead of its previous client. Returns false without memory. */
bool quota_join(struct connection *connection, const char *client, enum quota_holder holder);

/* Count a new connection of the monitor port, whose memory is not a part of the clients' pool. */
void quota_join_monitor(struct connection *connection);

/* Call this before a closed connection is freed. */
void quota_leave(struct connection *connection);

/* Take a reference to the quota of a caller of this connection's client. `name` is PROXY/CALLER. Release it while the
 * connection still exists. Returns NULL without memory. */
struct quota *quota_of_caller(const struct connection *connection, const char *name);

/* Take another reference to a quota, and drop one. Both accept NULL. */
static inline struct quota *quota_retain(struct quota *quota)
{
    if (quota != nullptr) quota->references++;
    return quota;
}
void quota_release(struct api *api, struct quota *quota);

/* The name for the client's commands; NULL = the client has only an address. */
const char *quota_name(const struct quota *quota);

/* How much a client may use; UINT64_MAX = only the node's own limit applies. */
uint64_t quota_limit(const struct api *api, enum quota_kind kind);

/* The limit that forbids another urgent command, or a query of this size, for a client or a caller, or QUOTA_NONE. */
enum quota_kind quota_reached(const struct api *api, const struct quota *quota, bool is_query, size_t request_bytes);

/* Count a rejection, and return a message that names the client or the caller, and the limit. */
struct quota_text quota_refusal(struct api *api, const struct quota *quota, enum quota_kind kind);

/* A client's usage of the limit that it is closest to. Without quotas, the node's limits apply. */
struct quota_use {
    const struct quota *quota;
    const char *limit; /* "connections"; "" = the client is below 1 % of every limit */
    uint32_t percent;
};

/* Find the clients with the highest percentages, and among equals those with the most pending commands and connections. Returns their
 * number.
 * Visits every client, so call this only when an operator asks. */
size_t quotas_largest(const struct quotas *quotas, struct quota_use *ret, size_t capacity);

/* The client with the most commands and queries in the node, or NULL if there are none. A caller stands for its proxy
 * if it has most of the proxy's. Visits every client. */
const struct quota *quotas_busiest(const struct quotas *quotas);

/* Move a connection to the end of a queue, unless the connection is in that queue already. O(1). */
void quota_enqueue(struct connection *connection, enum connection_queue queue);

/* The dirty connection to serve next; NULL = there is none. Call quota_charge() afterwards.
 * Source: deficit round robin (Shreedhar and Varghese, SIGCOMM 1995). */
struct connection *quotas_next(struct quotas *quotas);

/* Count the time that was spent on a connection of this quota. */
void quota_charge(struct quotas *quotas, struct quota *quota, int64_t spent_ns);

/* Whether any connection is dirty. */
bool quotas_are_due(const struct quotas *quotas);

#endif
