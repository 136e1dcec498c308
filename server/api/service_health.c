/* SPDX-License-Identifier: Apache-2.0 */
/* service_health.c - grpc.health.v1: Check and Watch. Thread: loop.
 *   ""                      this process serves
 *   "lockstep.v1.Lockstep"  this node can serve commands and queries: a leader is known, and the node has applied up
 *   to
 *                           a recent commit
 *   "lockstep.leader"       this node leads: a load balancer that watches this service finds the leader
 *   HealthCheckRequest {string service = 1}, HealthCheckResponse {ServingStatus status = 1}. */

#include "server/api/internal.h"

enum health_service { HEALTH_PROCESS, HEALTH_LOCKSTEP, HEALTH_LEADER, HEALTH_UNKNOWN };
enum serving { SERVING = 1, NOT_SERVING = 2, SERVICE_UNKNOWN = 3 };

/* Read a request; on failure, end the call with an error. ret  false: the call has ended */
static bool service_read(struct call *call, const uint8_t *bytes, size_t n, enum health_service *ret)
{
    static const char *const names[] = {
        [HEALTH_PROCESS] = "", [HEALTH_LOCKSTEP] = "lockstep.v1.Lockstep", [HEALTH_LEADER] = "lockstep.leader"};
    struct lockstep_wire wire = lockstep_wire_of(bytes, n);
    struct lockstep_wire_field field;
    struct grpc_text name = {"", 0};
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1)
        if (field.number == 1 && field.type == LOCKSTEP_WIRE_BYTES)
            name = (struct grpc_text){(const char *)field.bytes, field.count};
    *ret = HEALTH_UNKNOWN;
    for (int i = 0; i < HEALTH_UNKNOWN; i++)
        if (grpc_text_equals(name, names[i])) *ret = (enum health_service)i;
    if (rc != 0) call_fail(call, LOCKSTEP_EINVAL, "the request");
    return rc == 0;
}

static enum serving health_status_of(struct api *api, enum health_service service)
{
    if (service == HEALTH_UNKNOWN) return SERVICE_UNKNOWN;
    if (api->stopping) return NOT_SERVING;
    if (service == HEALTH_PROCESS) return SERVING;
    node_status_read(api->node, &api->status);
    if (service == HEALTH_LOCKSTEP) return api->status.ready ? SERVING : NOT_SERVING;
    return api->status.raft.role == RAFT_LEADER && api->status.raft.writable ? SERVING : NOT_SERVING;
}

static size_t response_put(uint8_t to[2], enum serving status)
{
    return (size_t)(lockstep_wire_put_uint(to, 1, status) - to);
}

static void health_check_message(struct call *call, const uint8_t *bytes, size_t n)
{
    enum health_service service;
    uint8_t response[2];
    if (!service_read(call, bytes, n, &service)) return;
    enum serving status = health_status_of(call->connection->api, service);
    if (status == SERVICE_UNKNOWN)
        call_finish(call, GRPC_NOT_FOUND, "no such service; known are \"\", lockstep.v1.Lockstep and lockstep.leader");
    else
        call_answer(call, response, response_put(response, status));
}

/* Send a watcher the new status if it differs from the last sent status. If the client does not read, the status is
 * sent later. */
static void health_watch_writable(struct call *call)
{
    uint8_t response[2];
    enum serving status = health_status_of(call->connection->api, (enum health_service)call->service);
    if ((int)status == call->watch_status) return;
    if (grpc_call_reply(call->grpc, response, response_put(response, status)) != 0) return;
    call->watch_status = (int)status;
    connection_touch(call->connection);
}

static void health_watch_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    enum health_service service;
    if (call->service >= 0) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this method takes one message");
        return;
    }
    if (!service_read(call, bytes, n, &service)) return;
    call->service = (int)service;
    LIST_INSERT_HEAD(&api->watches, call, watch_link);
    health_watch_writable(call);
}

static void health_watch_end(struct call *call)
{
    if (call->service >= 0) LIST_REMOVE(call, watch_link);
}

void health_tell(struct api *api)
{
    bool changed = false;
    static_assert(sizeof api->health == HEALTH_UNKNOWN, "one each");
    for (unsigned i = 0; i < HEALTH_UNKNOWN; i++) {
        uint8_t status = (uint8_t)health_status_of(api, (enum health_service)i);
        changed |= status != api->health[i];
        api->health[i] = status;
    }
    for (struct call *call = LIST_FIRST(&api->watches); changed && call != NULL; call = LIST_NEXT(call, watch_link))
        health_watch_writable(call);
}

const struct method method_health_check = {.message = health_check_message};
const struct method method_health_watch = {
    .message = health_watch_message,
    .writable = health_watch_writable,
    .end = health_watch_end,
};
