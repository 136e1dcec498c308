/* SPDX-License-Identifier: Apache-2.0 */
/* router.c - dispatches new calls to their handlers, and implements the gRPC codec's callbacks. Thread: loop.
 *
 * Every call, over gRPC or HTTP/1.1, enters through call_open() when the headers have arrived. The path selects the
 * handler, and the metadata set the call's options. The call is then checked against the cluster id, the client's
 * permissions and the quotas. The callbacks at the end of this file pass later events on to the handler. */
#include "base/text.h"
#include "server/api/grpc/handlers.h"

#define METHOD(name, handler, path, permission, flags) &handler,
static const struct method *const methods[] = {RPCS(METHOD)};
#undef METHOD

/* Whether the call's metadata contain `name: value`. */
static bool request_has_metadata(const struct grpc_request *request, const char *name, const char *value)
{
    for (size_t i = 0; i < request->pair_count; i++)
        if (grpc_text_equals(request->pairs[i].name, name) && grpc_text_equals(request->pairs[i].value, value))
            return true;
    return false;
}

/* Whether the call has the metadata `name`, with a value other than this cluster id. */
static bool request_names_other_id(const struct grpc_request *request, const char *name, uint64_t cluster_id)
{
    char own[17];
    for (size_t i = 0; i < request->pair_count; i++) {
        if (!grpc_text_equals(request->pairs[i].name, name)) continue;

        const uint64_t big_endian_id = __builtin_bswap64(cluster_id);
        *text_write_hex(own, &big_endian_id, sizeof big_endian_id) = 0;
        if (cluster_id == 0 || !grpc_text_equals(request->pairs[i].value, own)) return true;
    }
    return false;
}

/* Whether the call is addressed to a different shard, for example by a map from before a restore (SH14). */
static bool request_targets_other_cluster(const struct api *api, const struct grpc_request *request)
{
    const uint64_t shard_id = node_shards(api->node) != 0 ? node_cluster_id(api->node) : 0;
    return request_names_other_id(request, "lockstep-cluster-id", shard_id);
}

/* Charge a new call to the client's quota. Returns false if the quota is exceeded, and the call has ended. */
static bool call_admit(struct call *call)
{
    struct quota *quota = call->connection->quota;

    /* Count the stream before the check, because ending the call decrements the counter. */
    if (!call->unary) {
        quota->used[QUOTA_STREAMS]++;
        if (quota->used[QUOTA_STREAMS] > quota_limit(call->connection->api, QUOTA_STREAMS)) {
            call_fail_quota(call, QUOTA_STREAMS);
            return false;
        }
    }

    if (!connection_has_memory(call->connection, 0)) {
        call_fail_quota(call, QUOTA_MEMORY);
        return false;
    }
    return true;
}

/* Validate the idempotency key, and scope it to the client's name (SV11). Returns false if the call has ended. */
static bool call_take_key(struct call *call, struct grpc_text text)
{
    static_assert((int)GRPC_KEY_BYTES_MAX == KEY_TEXT_BYTES_MAX, "the codec passes every valid key on");
    if (text.at == NULL) return true;
    if (text.bytes == 0 || text.bytes > KEY_TEXT_BYTES_MAX || call->method == &method_propose_stream) {
        call_fail_key(call);
        return false;
    }

    call->key = key_id_of(quota_name(call->connection->quota), text.at, text.bytes);
    return true;
}

/* The handler of a path. */
struct route {
    const struct method *method; /* NULL = there is none */
    const char *path;
    enum permission permission;
    bool is_unary;
    const struct pb_method *typed;           /* set for the methods of proto/api/methods.h */
    const struct service_method *of_service; /* NULL while the state machine starts */
};

/* Look up a path among the built-in RPCs, then the runtime's methods, and then the state machine's services. */
static struct route route_of(const struct api *api, struct grpc_text path)
{
    for (enum rpc rpc = 0; rpc < sizeof methods / sizeof methods[0]; rpc++)
        if (grpc_text_equals(path, rpc_path(rpc)))
            return (struct route){.method = methods[rpc],
                                  .path = rpc_path(rpc),
                                  .permission = rpc_permission(rpc),
                                  .is_unary = !rpc_is(rpc, RPC_STREAMING)};

    /* A runtime method opens with the permission of the equivalent RPC. The request is checked again later (F3). */
    const struct pb_method *typed = pb_method_at(word_of_bytes(path.at, path.bytes));
    if (typed != NULL) {
        enum rpc equivalent = typed->is_query ? RPC_QUERY : RPC_PROPOSE;
        if (typed->permission == PERMISSION_BACKUP) equivalent = RPC_BACKUP;
        return (struct route){.method = &method_of_runtime,
                              .path = typed->path,
                              .permission = rpc_permission(equivalent),
                              .is_unary = true,
                              .typed = typed};
    }

    const struct service_method *method = NULL;
    if (!service_call_find(api, path, &method)) return (struct route){0};
    return (struct route){.method = &method_service_call,
                          .path = method != NULL ? method->path : "an unknown method",
                          .permission = service_call_permission(method),
                          .is_unary = method != NULL && !method->streams_requests && !method->streams_responses,
                          .of_service = method};
}

/* Reject a call before call_begin(). `is_wrong_cluster` adds a trailer saying that the client reached the wrong cluster
 * (SH14). */
static void call_refuse(const struct call *first, enum grpc_status status, const char *why, const char *cause)
{
    const struct grpc_pair pairs[] = {call_not_appended, {grpc_text("lockstep-cause"), grpc_text(cause)}};
    const size_t pair_count = cause[0] != 0 ? 2 : 1;

    if (first->counts != NULL) first->counts->ends[status]++;
    if (first->grpc != NULL)
        grpc_call_finish(first->grpc, status, grpc_text(why), pairs, pair_count);
    else
        first->carrier->finish(first->connection, status, why, pairs, pair_count);
}

/* Begin a call, or reject it and return NULL. */
static struct call *call_begin_checked(const struct call *first, const struct grpc_request *request)
{
    struct connection *connection = first->connection;
    if (first->method == NULL) {
        call_refuse(first, GRPC_UNIMPLEMENTED, call_unserved_text(connection->api, request->path), "");
        return NULL;
    }
    if (request_targets_other_cluster(connection->api, request)) {
        call_refuse(first, GRPC_UNAVAILABLE,
                    "this node is starting, or is not a member of the shard that the map names here; after a restore "
                    "or a recovery, run `lockstep shard rejoin`",
                    "cluster");
        return NULL;
    }
    if (request_names_other_id(request, "lockstep-referrer", node_cluster_id(connection->api->node))) {
        call_refuse(first, GRPC_UNAVAILABLE, "this node is not a member of the cluster that advertises this address",
                    "referrer");
        return NULL;
    }

    /* Check the permission before any message is read, so that unauthorized input is never parsed (F3). */
    if ((first->unlimited_permissions & first->permission) == 0 &&
        (admission_permissions(connection) & first->permission) == 0) {
        const struct admission_denial denial = admission_deny(connection, first->path, first->permission);
        call_refuse(first, denial.status, denial.text, "");
        return NULL;
    }

    struct call *call = call_begin(first, request->timeout_ns);
    if (call == NULL) call_refuse(first, GRPC_RESOURCE_EXHAUSTED, "out of memory for calls; try again", "");
    return call;
}

void call_open(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
               const struct grpc_request *request)
{
    const struct route route = route_of(connection->api, request->path);

    /* Streams are forwarded to the leader only on request, because that limits them to one command at a time. */
    struct call first = {.connection = connection,
                         .grpc = grpc,
                         .carrier = carrier,
                         .method = route.method,
                         .path = route.path,
                         .permission = route.permission,
                         .unlimited_permissions = admission_unlimited_permissions(connection),
                         .unary = route.is_unary,
                         .key_is_brief = request_has_metadata(request, "lockstep-key-minutes", "1"),
                         .may_forward = route.is_unary ? !request_has_metadata(request, "lockstep-forward", "no")
                                                       : request_has_metadata(request, "lockstep-forward", "yes"),
                         .may_retry = !request_has_metadata(request, "lockstep-retry", "no"),
                         .may_split = !route.is_unary && request_has_metadata(request, "lockstep-split", "yes"),
                         .may_wait = !request_has_metadata(request, "lockstep-wait", "no")};

    connection->api->counters.calls++;
    if (route.of_service != NULL) first.counts = method_counts_begin_call(connection->api, route.of_service);

    struct call *call = call_begin_checked(&first, request);
    if (call == NULL || !call_admit(call) || !call_take_key(call, request->idempotency_key)) return;

    if (route.method == &method_service_call) service_call_open(call, request->path, route.of_service);
    if (route.typed != NULL && !method_call_open(call, pb_method_kind(route.typed), request->idempotency_key))
        call_fail_quota(call, QUOTA_MEMORY);
}

static void on_open(void *owner, struct grpc_call *grpc, const struct grpc_request *request)
{
    call_open(owner, grpc, NULL, request);
}

static void on_message(void *owner, struct grpc_call *grpc, const uint8_t *bytes, size_t n)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    if (call->unary && call->asked) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message; a first one may have been applied");
        return;
    }

    call->asked = true;
    call->method->message(call, bytes, n);
}

static void on_half_close(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    call->half_closed = true;

    if (call->method->half_close != NULL)
        call->method->half_close(call);
    else if (!call->asked)
        call_finish_with(call, GRPC_INVALID_ARGUMENT, "this method takes one message", &call_not_appended,
                         call->unary ? 1 : 0);
}

static void on_cancel(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    call_cancel(grpc_call_user(grpc));
}

static void on_writable(void *owner, struct grpc_call *grpc)
{
    (void)owner;
    struct call *call = grpc_call_user(grpc);
    if (call->method->writable != NULL) call->method->writable(call);
}

const struct grpc_conn_ops router_ops = {.call_open = on_open,
                                         .call_message = on_message,
                                         .call_half_close = on_half_close,
                                         .call_cancel = on_cancel,
                                         .call_writable = on_writable};
