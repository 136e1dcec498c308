/* SPDX-License-Identifier: Apache-2.0 */
/* members.c - ChangeMember. Thread: loop. Used rarely: protobuf-c encodes and decodes the messages. The call
 * waits until the change has ended. If the call ends early, the change continues until the call's deadline. */
#include <stdio.h>

#include "base/dial.h"
#include "base/text.h"
#include "proto/admin.pb-c.h"
#include "server/api/grpc/handlers.h"
#include "transport/tcp/tcp.h"

/* The change ends this long before the call's deadline, so that the answer arrives in time. */
enum { ANSWER_MS = 300 };

/* Returns false if the address does not fit, or contains spaces or control characters. */
static bool member_address_copy(char *to, size_t capacity, const char *from)
{
    for (const char *at = from; *at != 0; at++)
        if (*at <= ' ' || *at > '~') return false;
    return (size_t)snprintf(to, capacity, "%s", from) < capacity;
}

/* Returns why a field of the request does not apply to its kind of change, or NULL. */
static const char *request_find_unused_field(const struct node_change_request *request)
{
    const enum node_change_kind kind = request->kind;
    const bool admits = kind == NODE_CHANGE_ADD || kind == NODE_CHANGE_REPLACE;
    const bool has_address = request->client[0] != 0 || request->peer[0] != 0;

    if (request->learner && kind != NODE_CHANGE_ADD) return "learner applies only to ADD";
    if (request->force && kind != NODE_CHANGE_REMOVE) return "force applies only to REMOVE";
    if (request->old_name[0] != 0 && kind != NODE_CHANGE_REPLACE) return "old_name applies only to REPLACE";
    if (has_address && !admits && kind != NODE_CHANGE_MOVE)
        return "client and peer apply only to ADD, REPLACE and MOVE";
    if (request->sets_priority && !admits && kind != NODE_CHANGE_SET_PRIORITY)
        return "priority applies only to ADD, REPLACE and SET_PRIORITY";
    return NULL;
}

/* Validate and convert a request. Returns NULL, or the reason why the request is invalid. */
static const char *request_read(const Lockstep__V1__ChangeMemberRequest *from, struct node_change_request *ret)
{
    static const enum node_change_kind kinds[] = {
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_ADD] = NODE_CHANGE_ADD,
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_PROMOTE] = NODE_CHANGE_PROMOTE,
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_REMOVE] = NODE_CHANGE_REMOVE,
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_REPLACE] = NODE_CHANGE_REPLACE,
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_MOVE] = NODE_CHANGE_MOVE,
        [LOCKSTEP__V1__MEMBER_CHANGE__MEMBER_CHANGE_SET_PRIORITY] = NODE_CHANGE_SET_PRIORITY,
    };

    size_t kind = (size_t)from->change;
    if (kind == 0 || kind >= sizeof kinds / sizeof kinds[0]) return "this version does not know the requested change";
    *ret = (struct node_change_request){.kind = kinds[kind], .learner = from->learner, .force = from->force};

    if (from->priority > UINT8_MAX) return "the priority is above 255";
    ret->priority = (uint8_t)from->priority;
    ret->sets_priority = from->sets_priority || from->priority != 0 || ret->kind == NODE_CHANGE_SET_PRIORITY;

    if (from->name[0] == 0) return "the name is missing";
    if (!text_is_name(from->name) || (from->old_name[0] != 0 && !text_is_name(from->old_name)))
        return "a name is not valid; " TEXT_NAME_FORM;
    (void)snprintf(ret->name, sizeof ret->name, "%s", from->name);
    (void)snprintf(ret->old_name, sizeof ret->old_name, "%s", from->old_name);

    if (!member_address_copy(ret->client, sizeof ret->client, from->client) ||
        !member_address_copy(ret->peer, sizeof ret->peer, from->peer))
        return "an address is longer than 271 bytes, or contains spaces or control characters";
    char host[256], port[8];
    if ((ret->client[0] != 0 && !dial_address_split(ret->client, host, port)) ||
        (ret->peer[0] != 0 && !dial_address_split(ret->peer, host, port)))
        return "an address is not HOST:PORT; write it like 127.0.0.1:7401";
    if (tcp_address_is_any(ret->client) || tcp_address_is_any(ret->peer))
        return "nobody can connect to 0.0.0.0 or [::]; give the new node's own address";

    /* Check the fields that each kind of change requires. */
    if (ret->kind == NODE_CHANGE_REPLACE && ret->old_name[0] == 0)
        return "the name of the member to replace is missing";
    if (ret->kind == NODE_CHANGE_MOVE && ret->client[0] == 0 && ret->peer[0] == 0)
        return "the client and the peer address are missing";
    return request_find_unused_field(ret);
}

static void change_member_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    const Lockstep__V1__ChangeMemberRequest *message =
        call_request(call, &lockstep__v1__change_member_request__descriptor, bytes, n);
    if (message == NULL) return;

    struct node_change_request request;
    const char *why = request_read(message, &request);
    if (why != NULL) {
        call_finish(call, GRPC_INVALID_ARGUMENT, why);
        return;
    }

    request.timeout_ns = call_left_ns(call, ANSWER_MS);
    uint32_t work = work_take(api, WORK_COMMAND, call);
    int rc = work != WORK_NONE ? node_change_members(api->node, &request, work) : LOCKSTEP_EFULL;
    if (work_await(call, work, rc)) return;

    /* With a leader and no shutdown in progress, EUNAVAILABLE points to a concurrent change. */
    if (rc == LOCKSTEP_EUNAVAILABLE && !api->stopping && node_leader(api->node) < RAFT_MEMBERS_MAX)
        call_finish(call, GRPC_UNAVAILABLE, "another change of members is under way; `lockstep status` shows it");
    else
        call_fail(call, rc, "the change");
}

static enum grpc_status member_error_status(int error)
{
    switch (error) {
    case LOCKSTEP_EINVAL: return GRPC_FAILED_PRECONDITION;
    case LOCKSTEP_ENOTFOUND: return GRPC_NOT_FOUND;
    case LOCKSTEP_ETIMEDOUT: return GRPC_DEADLINE_EXCEEDED;
    default: return GRPC_UNAVAILABLE;
    }
}

void change_answered(struct call *call, const struct node_change_result *result)
{
    if (result->error != 0) {
        call_finish(call, member_error_status(result->error), result->why);
        return;
    }

    Lockstep__V1__ChangeMemberResponse response = LOCKSTEP__V1__CHANGE_MEMBER_RESPONSE__INIT;
    response.configuration_index = result->index;
    response.member_id = result->id;
    response.text = response_text(result->why);
    call_respond(call, &response.base);
}

const struct method method_change_member = {.message = change_member_message};
