/* SPDX-License-Identifier: Apache-2.0 */
/* router.c - a new call's way to its handler, and the callbacks of gRPC's codec. Thread: loop. */
#include "base/text.h"
#include "server/api/grpc/handlers.h"

#define METHOD(name, handler, path, permission, flags) &handler,
static const struct method *const methods[] = {RPCS(METHOD)};
#undef METHOD

/* Whether the call's metadata contain `name: value`. */
static bool request_says(const struct grpc_request *request, const char *name, const char *value)
{
    for (size_t i = 0; i < request->pair_count; i++)
        if (grpc_text_equals(request->pairs[i].name, name) && grpc_text_equals(request->pairs[i].value, value))
            return true;
    return false;
}

/* SH14: whether the call names a shard of which this node is no member. */
static bool request_is_for_others(const struct api *api, const struct grpc_request *request)
{
    char own[17];
    for (size_t i = 0; i < request->pair_count; i++) {
        if (!grpc_text_equals(request->pairs[i].name, "lockstep-cluster-id")) continue;
        *text_write_hex(own, &(uint64_t){__builtin_bswap64(node_cluster_id(api->node))}, sizeof(uint64_t)) = 0;
        if (node_shards(api->node) == 0 || !grpc_text_equals(request->pairs[i].value, own)) return true;
    }
    return false;
}

/* Count a new call. false = its client has too much, and the call has ended. */
static bool call_admit(struct call *call)
{
    struct quota *quota = call->connection->quota;
    if (!call->unary && ++quota->used[QUOTA_STREAMS] > quota_limit(call->connection->api, QUOTA_STREAMS))
        call_fail_quota(call, QUOTA_STREAMS);
    else if (!connection_has_memory(call->connection, 0))
        call_fail_quota(call, QUOTA_MEMORY);
    else
        return true;
    return false;
}

/* SV11. false = the call has ended. */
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
    const struct pb_method *typed;
    const struct service_method *of_service; /* NULL while the machine starts */
};

static struct route route_of(const struct api *api, struct grpc_text path)
{
    const struct service_method *method = NULL;
    for (enum rpc rpc = 0; rpc < sizeof methods / sizeof methods[0]; rpc++)
        if (grpc_text_equals(path, rpc_path(rpc)))
            return (struct route){methods[rpc], rpc_path(rpc), rpc_permission(rpc), !rpc_is(rpc, RPC_STREAMING),
                                  NULL,         NULL};
    const struct pb_method *typed = pb_method_at(word_of_bytes(path.at, path.bytes));
    if (typed != NULL)
        return (struct route){&method_of_runtime,
                              typed->path,
                              rpc_permission(typed->permission == PERMISSION_BACKUP ? RPC_BACKUP
                                             : typed->is_query                      ? RPC_QUERY
                                                                                    : RPC_PROPOSE),
                              true,
                              typed,
                              NULL};
    if (!service_call_find(api, path, &method)) return (struct route){0};
    return (struct route){&method_service_call,
                          method != NULL ? method->path : "an unknown method",
                          service_call_permission(method),
                          method != NULL && !method->streams_requests && !method->streams_responses,
                          NULL,
                          method};
}

/* End a call that has not begun. is_for_others  SH14 */
static void call_refuse(const struct call *first, enum grpc_status status, const char *why, bool is_for_others)
{
    const struct grpc_pair pairs[] = {call_not_appended, {grpc_text("lockstep-cause"), grpc_text("cluster")}};
    if (first->counts != NULL) first->counts->ends[status]++;
    if (first->grpc != NULL)
        grpc_call_finish(first->grpc, status, grpc_text(why), pairs, 1 + (size_t)is_for_others);
    else
        first->carrier->finish(first->connection, status, why, pairs, 1 + (size_t)is_for_others);
}

/* NULL = the call is refused. */
static struct call *call_begin_checked(const struct call *first, const struct grpc_request *request)
{
    struct connection *connection = first->connection;
    struct call *call = NULL;
    if (first->method == NULL) {
        call_refuse(first, GRPC_UNIMPLEMENTED, call_unserved_text(connection->api, request->path), false);
    } else if (request_is_for_others(connection->api, request)) {
        call_refuse(first, GRPC_UNAVAILABLE,
                    "this node is starting, or is no member of the shard that the map names here; after a "
                    "restore or a recovery, run `lockstep shard rejoin`",
                    true);
    } else if ((first->unlimited_permissions & first->permission) == 0 &&
               (admission_permissions(connection) & first->permission) == 0) {
        const struct admission_denial denial =
            admission_deny(connection, first->path, first->permission); /* F3: before any message is read */
        call_refuse(first, denial.status, denial.text, false);
    } else if ((call = call_begin(first, request->timeout_ns)) == NULL) {
        call_refuse(first, GRPC_RESOURCE_EXHAUSTED, "out of memory for calls; try again", false);
    }
    return call;
}

void call_open(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
               const struct grpc_request *request)
{
    const struct route route = route_of(connection->api, request->path);
    struct call first = {.connection = connection,
                         .grpc = grpc,
                         .carrier = carrier,
                         .method = route.method,
                         .path = route.path,
                         .permission = route.permission,
                         .unlimited_permissions = admission_unlimited_permissions(connection),
                         .unary = route.is_unary,
                         .key_is_brief = request_says(request, "lockstep-key-minutes", "1"),
                         .may_forward = route.is_unary ? !request_says(request, "lockstep-forward", "no")
                                                       : request_says(request, "lockstep-forward", "yes"),
                         .may_retry = !request_says(request, "lockstep-retry", "no"),
                         .may_wait = !request_says(request, "lockstep-wait", "no")};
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
