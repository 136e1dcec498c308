/* SPDX-License-Identifier: Apache-2.0 */
/* health.c - grpc.health.v1: Check and Watch. Thread: loop.
 *   ""                      this process serves
 *   "lockstep.v1.Lockstep"  this node can serve commands and queries: a leader is known, and the node has applied up
 *                           to a recent commit. While the whole cluster rejects commands, queries suffice
 *   "bank.v1.Bank"          the same, for each service of the state machine's active version
 *   "lockstep.leader"       this node leads: a load balancer that watches this service finds the leader
 *   HealthCheckRequest {string service = 1}, HealthCheckResponse {ServingStatus status = 1}. */

#include <sys/param.h>

#include "server/api/monitoring/monitoring.h"

enum health_service { HEALTH_PROCESS, HEALTH_LOCKSTEP, HEALTH_LEADER, HEALTH_UNKNOWN };
enum serving { SERVING = 1, NOT_SERVING = 2, SERVICE_UNKNOWN = 3 };

/* gRPC opens a new watch as soon as one ends, so a watch must last for a while. */
enum { HEALTH_WATCH_MS_MIN = 1000 };

struct health_watch {
    uint64_t opened_ns;
    char service[LOCKSTEP_METHOD_PATH_BYTES_MAX];
    size_t service_bytes;
    enum serving status; /* the last status sent; 0: none */
};

static enum health_service health_service_of(const struct api *api, struct slice name)
{
    static const char *const names[] = {
        [HEALTH_PROCESS] = "", [HEALTH_LOCKSTEP] = "lockstep.v1.Lockstep", [HEALTH_LEADER] = "lockstep.leader"};
    for (int i = 0; i < HEALTH_UNKNOWN; i++)
        if (slice_is(name, names[i])) return (enum health_service)i;
    const struct lockstep_bytes bytes = {name.data, name.size};
    return service_table_find_service(node_service(api->node), bytes) != NULL ? HEALTH_LOCKSTEP : HEALTH_UNKNOWN;
}

/* Read the service name from a request. Returns false if the request is malformed, and the call has ended. */
static bool health_request_read(struct call *call, const uint8_t *bytes, size_t n, struct slice *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, n);
    struct lockstep_wire_field field;
    struct slice name = {"", 0};
    int rc;

    while ((rc = lockstep_wire_next(&wire, &field)) == 1)
        if (field.number == 1 && field.type == LOCKSTEP_WIRE_BYTES)
            name = (struct slice){(const char *)field.bytes, field.count};

    *ret = (struct slice){name.data, MIN(name.size, LOCKSTEP_METHOD_PATH_BYTES_MAX)}; /* longer than any service */
    if (rc != 0) call_fail(call, LOCKSTEP_EINVAL, "the request");
    return rc == 0;
}

static enum serving health_status_of(struct api *api, enum health_service service)
{
    if (service == HEALTH_UNKNOWN) return SERVICE_UNKNOWN;
    if (api->is_leaving) return NOT_SERVING;
    if (service == HEALTH_PROCESS) return SERVING;

    node_status_read(api->node, &api->status);

    /* A stub sends nothing while no node is SERVING. Full disks must not also cost it its queries. */
    if (service == HEALTH_LOCKSTEP) return api->status.ready || api->status.only_queries ? SERVING : NOT_SERVING;
    return api->status.raft.role == RAFT_LEADER && api->status.raft.writable ? SERVING : NOT_SERVING;
}

static size_t health_response_put(uint8_t to[2], enum serving status)
{
    return (size_t)(lockstep_wire_put_uint(to, 1, status) - to);
}

static void health_check_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct slice name;
    uint8_t response[2];
    if (!health_request_read(call, bytes, n, &name)) return;

    enum serving status = health_status_of(api, health_service_of(api, name));
    if (status == SERVING) api->probed_ns = api_now_ns(api);

    if (status == SERVICE_UNKNOWN)
        call_finish(call, GRPC_NOT_FOUND,
                    "no such service; known are \"\", lockstep.v1.Lockstep, lockstep.leader, and the services of a "
                    "running state machine");
    else
        call_answer(call, response, health_response_put(response, status));
}

/* Send a watcher the new status if it differs from the last sent status. If the client does not read, the status is
 * sent later. */
static void health_watch_writable(struct call *call)
{
    struct api *api = call->connection->api;
    uint8_t response[2];
    const struct slice name = {call->health_watch->service, call->health_watch->service_bytes};
    enum serving status = health_status_of(api, health_service_of(api, name));
    if (status == call->health_watch->status) return;

    if (grpc_call_reply(call->grpc, response, health_response_put(response, status)) != 0) return;
    call->health_watch->status = status;
    connection_touch(call->connection);
}

static void health_watch_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct slice name;
    if (call->queue != NULL) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message");
        return;
    }
    if (!health_request_read(call, bytes, n, &name)) return;

    call->health_watch->opened_ns = api_now_ns(api);
    call->health_watch->service_bytes = name.size;
    memcpy(call->health_watch->service, name.data, name.size);
    call_enqueue(call, &api->watches);
    health_watch_writable(call);
}

/* A channel sends nothing while its watch says NOT_SERVING. Behind a proxy, that watch stays with one node although
 * others could serve. Ending it makes the channel ask again, and the proxy choose again. */
static void health_watches_release(struct api *api)
{
    for (struct call *next, *call = TAILQ_FIRST(&api->watches); call != NULL; call = next) {
        const struct health_watch *watch = call->health_watch;
        next = TAILQ_NEXT(call, queue_link);

        /* The oldest watch comes first. */
        if (api_now_ns(api) - watch->opened_ns < (uint64_t)HEALTH_WATCH_MS_MIN * API_MS) return;
        const struct slice name = {watch->service, watch->service_bytes};
        if (health_service_of(api, name) == HEALTH_LOCKSTEP)
            call_finish(call, GRPC_UNAVAILABLE, "this node is not serving; watch again");
    }
}

void health_notify_watchers(struct api *api)
{
    /* An upgrade can add or remove services without changing any status. */
    const struct service_table *table = node_service(api->node);
    uint64_t table_hash = table != NULL ? table->hash : 0;
    bool changed = table_hash != api->health_table_hash;
    api->health_table_hash = table_hash;

    static_assert(sizeof api->health == HEALTH_UNKNOWN, "one each");
    for (unsigned i = 0; i < HEALTH_UNKNOWN; i++) {
        uint8_t status = (uint8_t)health_status_of(api, (enum health_service)i);
        changed |= status != api->health[i];
        api->health[i] = status;
    }

    /* This runs on every tick, so visit the watchers only after a change. */
    for (struct call *call = TAILQ_FIRST(&api->watches); changed && call != NULL; call = TAILQ_NEXT(call, queue_link))
        health_watch_writable(call);
    if (api->health[HEALTH_LOCKSTEP] == NOT_SERVING) health_watches_release(api);
}

const struct method method_health_check = {.message = health_check_message};
const struct method method_health_watch = {
    .message = health_watch_message,
    .writable = health_watch_writable,
    .state_bytes = sizeof(struct health_watch),
};
