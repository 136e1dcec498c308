/* SPDX-License-Identifier: Apache-2.0 */
/* router.c - dispatches new calls to their handlers, and implements the gRPC codec's callbacks. Thread: loop.
 *
 * Every call, over gRPC or HTTP/1.1 or in a batch, is opened here when its headers have arrived. The path selects the
 * handler, and the metadata set the call's options. The call is then checked against the cluster id, the client's
 * permissions and the quotas. The callbacks at the end of this file pass later events on to the handler. */
#include "server/api/grpc/handlers.h"

#define METHOD(name, handler, path, permission, flags) &handler,
static const struct method *const methods[] = {RPCS(METHOD)};
#undef METHOD

/* Whether the call's metadata contain `name: value`. Inlined, so that the sizes of both are constants. */
[[gnu::always_inline]] static inline bool request_has_metadata(const struct grpc_request *request, const char *name,
                                                               const char *value)
{
    for (size_t i = 0; i < request->pair_count; i++)
        if (slice_equals(request->pairs[i].name, slice_of(name)) &&
            slice_equals(request->pairs[i].value, slice_of(value)))
            return true;
    return false;
}

/* Compare every value of the metadata `name` with this node's cluster id. */
static enum id_match request_match_id(const struct api *api, const struct grpc_request *request, struct slice name)
{
    enum id_match match = ID_ABSENT;
    for (size_t i = 0; i < request->pair_count; i++) {
        if (!slice_equals(request->pairs[i].name, name)) continue;

        match = api_cluster_match(api, request->pairs[i].value);
        if (match != ID_SAME) break;
    }
    return match;
}

/* Charge a new call to the client's quota. Returns false if the quota is exceeded, and the call has ended. */
static bool call_admit(struct call *call)
{
    /* Both counts come first, because the end of the call undoes both. */
    const bool has_stream = call->unary || connection_count_stream(call->connection);
    const enum quota_kind of_caller = call->caller != nullptr ? caller_count_call(call) : QUOTA_NONE;
    if (of_caller != QUOTA_NONE) {
        call_fail_quota_of(call, call->caller, of_caller);
        return false;
    }

    if (!has_stream) {
        call_fail_quota(call, QUOTA_STREAMS);
        return false;
    }

    if (!connection_has_memory(call->connection, 0)) {
        call_fail_quota(call, QUOTA_MEMORY);
        return false;
    }
    return true;
}

/* Validate the idempotency key, and scope it to the client's name (E11). Returns false if the call has ended. */
static bool call_take_key(struct call *call, struct slice text)
{
    static_assert((int)GRPC_KEY_BYTES_MAX == KEY_TEXT_BYTES_MAX, "the codec passes every valid key on");
    if (text.data == NULL) return true;
    if (text.size == 0 || text.size > KEY_TEXT_BYTES_MAX || call->method == &method_propose_stream ||
        call->method == &method_batch) {
        call_fail_key(call);
        return false;
    }

    const char *client = quota_name(call_quota(call));
    call->key = key_id_of(client, text.data, text.size);
    call->shared_key = key_shared_id_of(client, text.data, text.size);
    call->key_date_ms = key_text_date_ms(text.data, text.size);
    return true;
}

/* The handler of a path. */
struct route {
    const struct method *method; /* NULL = there is none */
    const char *path;
    enum permission permission;
    bool is_unary;
    bool is_built_in;                        /* an RPC of proto/rpc.h */
    const struct pb_method *typed;           /* set for the methods of proto/api/methods.h */
    const struct service_method *of_service; /* NULL while the state machine starts */
};

/* `method` is NULL if the node cannot know the method yet. */
static struct route route_to_service(const struct service_method *method)
{
    return (struct route){.method = &method_service_call,
                          .path = method != NULL ? method->path : "an unknown method",
                          .permission = service_call_permission(method),
                          .is_unary = method != NULL && !method->streams_requests && !method->streams_responses,
                          .of_service = method};
}

/* Look up a path among the state machine's services, then the built-in RPCs, and then the runtime's methods. */
static struct route route_of(const struct api *api, struct slice path)
{
    /* A service cannot shadow a method of lockstep: the node rejects a service table with a reserved path. */
    const struct lockstep_bytes bytes = {path.data, path.size};
    const struct service_method *method = service_table_find(node_service(api->node), bytes, false);
    if (method != NULL) return route_to_service(method);

    for (enum rpc rpc = 0; rpc < sizeof methods / sizeof methods[0]; rpc++)
        if (slice_equals(path, slice_of(rpc_path(rpc))))
            return (struct route){.method = methods[rpc],
                                  .path = rpc_path(rpc),
                                  .permission = rpc_permission(rpc),
                                  .is_unary = !rpc_is(rpc, RPC_STREAMING),
                                  .is_built_in = true};

    /* A runtime method opens with the permission of the equivalent RPC. The request is checked again later (F3). */
    const struct pb_method *typed = pb_method_at(slice_of_bytes(path.data, path.size));
    if (typed != NULL) {
        enum rpc equivalent = typed->is_query ? RPC_QUERY : RPC_PROPOSE;
        if (typed->permission == PERMISSION_BACKUP) equivalent = RPC_BACKUP;
        return (struct route){.method = &method_of_runtime,
                              .path = typed->path,
                              .permission = rpc_permission(equivalent),
                              .is_unary = true,
                              .typed = typed};
    }

    return service_call_find(api, path, &method) ? route_to_service(method) : (struct route){0};
}

/* Reject a call before call_begin(). `cause` is the trailer lockstep-cause; "" = none. */
static void call_refuse(const struct call *first, enum grpc_status status, const char *why, const char *cause)
{
    const struct grpc_pair pairs[] = {call_not_appended, {slice_of("lockstep-cause"), slice_of(cause)}};
    const size_t pair_count = cause[0] != 0 ? 2 : 1;

    if (first->counts != NULL) first->counts->ends[status]++;
    failures_judge(first, status, why, pairs, pair_count);
    if (first->grpc != NULL)
        grpc_call_finish(first->grpc, status, slice_of(why), pairs, pair_count);
    else
        first->carrier->finish(first, status, why, pairs, pair_count);
}

/* Whether the call may be for an entity, and the node cannot route it yet, because it learns from its state machine that
 * it belongs to a shard. Other calls must work with the cluster's id even while the state machine lags or is halted. */
static bool call_may_be_misrouted(const struct call *first)
{
    const struct node *node = first->connection->api->node;
    const struct method *method = first->method;
    const bool is_routed = method == &method_of_runtime || method == &method_propose ||
                           method == &method_propose_stream || method == &method_query || method == &method_watch ||
                           method == &method_entity_watch;
    if (!is_routed || node_shards(node) != 0 || node_machine_has_caught_up(node)) return false;

    const enum node_machine_kind kind = node_machine_kind_of(node);
    return kind == NODE_MACHINE_NOT_STARTED || kind == NODE_MACHINE_ENTITIES;
}

/* Check the cluster ids that the call names: the caller's precondition (SV27, SH14), and the origin of a redirect
 * (C15). Returns false if the call was rejected. The status is UNAVAILABLE, because the caller may have another address
 * that leads to the right cluster. */
static bool call_check_cluster(const struct call *first, const struct grpc_request *request)
{
    const struct api *api = first->connection->api;
    const enum id_match target = request_match_id(api, request, slice_of("lockstep-cluster-id"));
    const enum id_match referrer = request_match_id(api, request, slice_of("lockstep-referrer"));

    if (target == ID_MALFORMED) {
        call_refuse(first, GRPC_INVALID_ARGUMENT, API_MALFORMED_CLUSTER_TEXT, "");
    } else if (target != ID_ABSENT &&
               (node_cluster_id(api->node) == 0 || (target == ID_SAME && call_may_be_misrouted(first)))) {
        call_refuse(
            first, GRPC_UNAVAILABLE,
            "this node is starting, and is not a member of the cluster that the call names yet; ask another node",
            "cluster");
    } else if (target == ID_OTHER) {
        call_refuse(first, GRPC_UNAVAILABLE, API_OTHER_CLUSTER_TEXT, "cluster");
    } else if (referrer == ID_OTHER || referrer == ID_MALFORMED) {
        call_refuse(first, GRPC_UNAVAILABLE, "this node is not a member of the cluster that advertises this address",
                    "referrer");
    } else {
        return true;
    }
    return false;
}

/* Callers get only the state machine's services, and what a gRPC client needs to use them. Any other call would act under
 * the proxy's name, so that callers could close each other's sessions, or would show the cluster's addresses. */
static enum caller_rule method_caller_rule(const struct method *method)
{
    if (method == &method_service_call) return CALLER_REQUIRED;

    const bool is_probe = method == &method_ping || method == &method_health_check || method == &method_health_watch;
    return is_probe || method == &method_batch || method == &method_reflection ? CALLER_OPTIONAL : CALLER_FORBIDDEN;
}

/* Begin a call, or reject it and return NULL. */
static struct call *call_begin_checked(struct call *first, const struct grpc_request *request)
{
    struct connection *connection = first->connection;
    if (first->method == NULL) {
        call_refuse(first, GRPC_UNIMPLEMENTED, call_unserved_text(connection->api, request->path), "");
        return NULL;
    }
    if (request->pair_count > 0 && !call_check_cluster(first, request)) return NULL;

    struct admission_denial denial;
    const bool may_have_caller = request->pair_count > 0 || first->unlimited_permissions == 0;
    if (may_have_caller && !caller_identify(first, request, method_caller_rule(first->method), &denial)) {
        call_refuse(first, denial.status, denial.text, "");
        return NULL;
    }

    /* Check the permission before any message is read, so that unauthorized input is never parsed (F3). */
    if ((first->unlimited_permissions & first->permission) == 0 &&
        (admission_permissions(connection) & first->permission) == 0) {
        denial = admission_deny(connection, call_quota(first), first->path, first->permission);
        call_refuse(first, denial.status, denial.text, "");
        return NULL;
    }

    struct call *call = call_begin(first, request->timeout_ns);
    if (call == NULL) call_refuse(first, GRPC_RESOURCE_EXHAUSTED, "out of memory for calls; try again", "");
    return call;
}

/* Check that a batch can carry the call. Returns false if the call was rejected. */
static bool call_check_batched(const struct call *first, const struct route *route)
{
    if (route->method == NULL) return true; /* it is rejected like any unknown method */

    const bool is_administrative =
        route->is_built_in && route->method != &method_propose && route->method != &method_query;
    if (route->method == &method_service_call && route->of_service == NULL)
        call_refuse(first, GRPC_UNAVAILABLE, "this node does not know the method yet; try again", "");
    else if (!route->is_unary || is_administrative)
        call_refuse(first, GRPC_INVALID_ARGUMENT, "a batch cannot carry this method; call it alone", "");
    else
        return true;
    return false;
}

static void call_open_routed(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
                             struct batched_call *batched, const struct grpc_request *request)
{
    const struct route route = route_of(connection->api, request->path);

    /* Streams are forwarded to the leader only on request, because that limits them to one command at a time. */
    struct call first = {.connection = connection,
                         .grpc = grpc,
                         .carrier = carrier,
                         .batched = batched,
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

    /* The RPCs of proto/rpc.h have the cluster id in their messages. A stranger does not learn it (SV27). */
    const bool is_stranger = first.unlimited_permissions == 0 && admission_permissions(connection) == 0;
    if (!route.is_built_in && !call_is_http(&first) && !is_stranger) {
        first.names_cluster = true;
        if (grpc != NULL) grpc_call_label_set(grpc, api_cluster_label(connection->api));
    }

    if (route.of_service != NULL) first.counts = method_counts_begin_call(connection->api, route.of_service);
    if (batched != NULL && !call_check_batched(&first, &route)) return;

    struct call *call = call_begin_checked(&first, request);
    if (call == NULL) quota_release(connection->api, first.caller);
    if (call == NULL || !call_admit(call) || !call_take_key(call, request->idempotency_key)) return;

    if (request->traceparent.size > 0) call_trace_begin(call, request->traceparent);
    if (route.method == &method_batch) call_batch_open(call, request);
    if (route.method == &method_service_call) service_call_open(call, request->path, route.of_service);
    if (route.typed != NULL && !method_call_open(call, pb_method_kind(route.typed), request->idempotency_key))
        call_fail_quota(call, QUOTA_MEMORY);
}

void call_open(struct connection *connection, struct grpc_call *grpc, const struct call_carrier *carrier,
               const struct grpc_request *request)
{
    connection->api->counters.calls++;
    call_open_routed(connection, grpc, carrier, NULL, request);
}

void call_open_batched(struct batched_call *batched, const struct grpc_request *request)
{
    call_open_routed(batched->carrier->connection, NULL, &call_batch_carrier, batched, request);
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
