/* SPDX-License-Identifier: Apache-2.0 */
/* call.h - internal functions of the client for the lockstep binary, such as calling any unary RPC of proto/rpc.h.
 * This header is not installed. Thread: the client's owner. */
#ifndef LOCKSTEP_CLIENTS_C_CALL_H
#define LOCKSTEP_CLIENTS_C_CALL_H

#include <sys/types.h>

#include "lockstep/client.h"
#include "proto/api/methods.h"
#include "proto/api/shard_map.h"

/* Start a call with the client's default deadline. The client follows the leader and repeats the request as the RPC's
 * flags allow. The encoded request is copied.
 * Returns 0: the callback comes exactly once, and its result's reply is the encoded response. Otherwise EFULL, ETOOBIG
 * or ECLOSED. */
int client_call(struct lockstep_client *client, enum rpc rpc, const uint8_t *request, size_t request_bytes,
                lockstep_result_callback *callback, void *context);

/* Like client_call(), for any unary method, also of another gRPC server. The method must be idempotent, and `path` must
 * be a static string. The result's error is attempt_error() of the status, or ENOTFOUND for an unknown method. The
 * second function also waits. */
int client_call_path(struct lockstep_client *client, const char *path, const uint8_t *request, size_t request_bytes,
                     lockstep_result_callback *callback, void *context);
int client_call_path_wait(struct lockstep_client *client, const char *path, struct slice request,
                          struct lockstep_result *ret);

/* Like lockstep_client_call(), for a method with a stream of responses. Each response goes to `respond`. The call has
 * no idempotency key, so it is repeated only if it was certainly not appended. It lasts as long as the node answers
 * pings. */
typedef void client_response_handler(void *context, struct slice response);
int client_call_streaming(struct lockstep_client *client, const struct lockstep_unary_request *request,
                          client_response_handler *respond, lockstep_unary_callback *callback, void *context);

static inline struct slice result_reply(const struct lockstep_result *result)
{
    return slice_of_bytes(result->reply, result->reply_bytes);
}

/* The request of a method of proto/api/methods.h. */
struct method_request {
    enum pb_kind kind;
    struct slice bytes;
    uint32_t deadline_ms;        /* 0 = the client's default */
    const char *idempotency_key; /* NULL = none; at most 128 bytes */
    bool key_is_brief;           /* the key may be forgotten after a minute */
    uint64_t *ret_key_window_ms; /* NULL, or set to the server's window if it rejects the key as too old */
    bool is_local;               /* a query reads the contacted node's state, which may be stale */
    bool leaves_reply;           /* a pending answer is the result */
    /* While a node is working on the request, the deadline is extended up to this limit. 0 = never. */
    uint32_t deadline_ms_max;
};

/* Start a proposal or a query, whichever the method is. The second function also waits. */
int client_request(struct lockstep_client *client, const struct method_request *request,
                   lockstep_result_callback *callback, void *context);
int client_request_wait(struct lockstep_client *client, const struct method_request *request,
                        struct lockstep_result *ret);

/* Parse the id of the cluster that a client must reach. `given` is the option cluster_id, and NULL selects
 * $LOCKSTEP_CLUSTER_ID. Sets *ret to 0 if any cluster will do.
 * Errors  EINVAL, with `why`: the id is malformed. */
int client_required_cluster(const char *given, uint64_t *ret, char *why, size_t why_capacity);

/* Send this cluster id with every call, so that nodes of any other shard or cluster reject the call (SH14). It replaces
 * the option cluster_id. */
void client_expect_shard(struct lockstep_client *client, uint64_t cluster_id);

/* Act on behalf of the client with this name on new connections (F12). The name must stay valid. */
void client_work_for(struct lockstep_client *client, const char *name);

/* Apply the deadline of a single-shard watch to every response instead of only the first. */
void watch_end_in_silence(struct lockstep_watch *watch);

/* Lift the deadline for the first response from a new watch, because it continues one that was running. */
void watch_wait_through_outages(struct lockstep_watch *watch);

/* Restart the deadlines of a stream's messages with each answer, so that a backlog may take longer than one deadline. */
void stream_renew_deadlines_on_progress(struct lockstep_stream *stream);

/* Request the shard map unless it was fetched recently. Returns the current map, or NULL if there is none yet. */
const struct shard_map *client_refresh_map(struct lockstep_client *client);

/* Whether the client has no map, because a node has just answered that its cluster is fenced, or is not a shard. */
bool client_map_is_refused(const struct lockstep_client *client);

/* Let a process stop during an outage. While `is_interrupted` returns true, an operation that no node is working on
 * ends after half a second, as it would at its deadline. Call this on a root; it also applies to the shards. */
void client_give_up_when(struct lockstep_client *client, bool (*is_interrupted)(void));

/* Also accept TLS 1.2 on new connections. Only for servers other than lockstep (TL2). */
void client_accept_tls_1_2(struct lockstep_client *client);

/* Connect to this user's nodes on this host through their Unix sockets, and to other nodes by TCP (U8). For root
 * without TLS, the user is the owner of the node's TCP port. */
void client_prefer_own_sockets(struct lockstep_client *client, uid_t user);

/* Follow changes of membership. Commands, queries, streams and watches imply this. Other calls do not, because
 * they may be meant for one node. */
void client_follow_members(struct lockstep_client *client);

/* Add a member's address, to be used when the listed endpoints fail. A bad address is ignored. */
void client_endpoint_learn(struct lockstep_client *client, const char *address);

/* Send the next calls to the next endpoint that works. Returns the number of endpoints. */
uint32_t client_endpoint_leave(struct lockstep_client *client);

/* The number of the endpoint that gets the next call. After an answer, that is the endpoint that gave it. */
uint32_t client_endpoint_current(const struct lockstep_client *client);

/* Send the next calls to the first endpoint after this one that works. */
void client_endpoint_select_after(struct lockstep_client *client, uint32_t number);

/* Whether a proposal may have this idempotency key. */
bool client_key_is_valid(const char *key);

/* Whether the key has the form of those that the clients generate. */
bool client_key_is_dated(struct slice key);

#endif
