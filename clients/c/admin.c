/* SPDX-License-Identifier: Apache-2.0 */
/* admin.c - the rare calls of client.h: status, transfer, recover, member change and health. protobuf-c encodes and
 * decodes their messages. Thread: the owner's.
 * The server's data is input: texts and lists are truncated to the size of their fields. */
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "clients/c/internal.h"
#include "proto/health.pb-c.h"
#include "proto/lockstep.pb-c.h"
#include "proto/unpack.h"

/* --- responses --- */

#define COPY_TEXT(to, text) (void)snprintf(to, sizeof(to), "%s", text)

static void status_copy(const Lockstep__V1__LocateResponse *from, struct lockstep_status *ret)
{
    *ret = (struct lockstep_status){.cluster_id = from->cluster_id,
                                    .member_id = from->member_id,
                                    .term = from->term,
                                    .last_index = from->last_index,
                                    .last_term = from->last_term,
                                    .commit_index = from->commit_index,
                                    .applied_index = from->applied_index,
                                    .applied_position = from->applied_position,
                                    .shards = from->shards};
    COPY_TEXT(ret->cluster, from->cluster);
    COPY_TEXT(ret->name, from->name);
    COPY_TEXT(ret->role, from->role);
    COPY_TEXT(ret->leader, from->leader);
    COPY_TEXT(ret->leader_client, from->leader_client);
    COPY_TEXT(ret->machine, from->machine);
    COPY_TEXT(ret->machine_version, from->machine_version);
    if ((unsigned)from->durability <= LOCKSTEP_DURABILITY_OS)
        ret->durability = (enum lockstep_durability)from->durability;
    for (size_t i = 0; i < from->n_members && i < LOCKSTEP_MEMBERS_MAX; i++) {
        struct lockstep_member *member = &ret->members[ret->member_count++];
        member->id = from->members[i]->id;
        member->voter = from->members[i]->voter;
        COPY_TEXT(member->name, from->members[i]->name);
        COPY_TEXT(member->client, from->members[i]->client);
        COPY_TEXT(member->role, from->members[i]->role);
    }
}

static void result_set(struct lockstep_result *result, uint64_t index, const char *reply)
{
    result->index = index;
    result->reply = (const uint8_t *)reply;
    result->reply_bytes = strlen(reply);
}

int admin_response_read(const struct operation *operation, struct lockstep_result *ret,
                        struct lockstep_status *ret_status)
{
    static const ProtobufCMessageDescriptor *const types[] = {
        [RPC_LOCATE] = &lockstep__v1__locate_response__descriptor,
        [RPC_TRANSFER] = &lockstep__v1__transfer_leader_response__descriptor,
        [RPC_CHANGE_MEMBER] = &lockstep__v1__change_member_response__descriptor,
        [RPC_RECOVER] = &lockstep__v1__recover_response__descriptor,
        [RPC_HEALTH_CHECK] = &grpc__health__v1__health_check_response__descriptor,
    };
    enum rpc rpc = operation->rpc;
    lk_assert(rpc < sizeof types / sizeof types[0] && types[rpc] != NULL); /* the other RPCs are raw operations */
    arena_reset(&operation->client->unpacked);
    const void *response = unpack(&operation->client->unpacked, types[rpc], operation->answer, operation->answer_bytes);
    if (response == NULL) return LOCKSTEP_EPROTO;
    if (rpc == RPC_TRANSFER) {
        const Lockstep__V1__TransferLeaderResponse *transfer = response;
        result_set(ret, transfer->term, transfer->leader);
    } else if (rpc == RPC_CHANGE_MEMBER) {
        const Lockstep__V1__ChangeMemberResponse *change = response;
        result_set(ret, change->configuration_index, change->text);
    } else if (rpc == RPC_RECOVER) {
        ret->index = ((const Lockstep__V1__RecoverResponse *)response)->cluster_id;
    } else if (rpc == RPC_HEALTH_CHECK) {
        ret->code = (int32_t)((const Grpc__Health__V1__HealthCheckResponse *)response)->status;
    } else {
        status_copy(response, ret_status);
    }
    return 0;
}

/* --- the functions of client.h --- */

static int admin_request_start(struct lockstep_client *client, enum rpc rpc, const ProtobufCMessage *request,
                               uint32_t deadline_ms, lockstep_result_callback *callback, void *context)
{
    struct operation *operation;
    int rc = operation_start(client, rpc, protobuf_c_message_get_packed_size(request), deadline_ms, &operation);
    if (rc != 0) return rc;
    protobuf_c_message_pack(request, operation->request);
    operation->callback.result = callback;
    operation->context = context;
    return 0;
}

int lockstep_status(struct lockstep_client *client, uint32_t deadline_ms, lockstep_status_callback *callback,
                    void *context)
{
    struct operation *operation;
    int rc = operation_start(client, RPC_LOCATE, 0, deadline_ms, &operation);
    if (rc != 0) return rc;
    operation->callback.status = callback;
    operation->context = context;
    return 0;
}

int lockstep_transfer(struct lockstep_client *client, const char *target, uint32_t deadline_ms,
                      lockstep_result_callback *callback, void *context)
{
    Lockstep__V1__TransferLeaderRequest request = LOCKSTEP__V1__TRANSFER_LEADER_REQUEST__INIT;
    request.target = (char *)target;
    return admin_request_start(client, RPC_TRANSFER, &request.base, deadline_ms, callback, context);
}

int lockstep_recover(struct lockstep_client *client, const char *cluster, uint64_t cluster_id, uint64_t member_id,
                     uint32_t deadline_ms, lockstep_result_callback *callback, void *context)
{
    Lockstep__V1__RecoverRequest request = LOCKSTEP__V1__RECOVER_REQUEST__INIT;
    request.cluster = (char *)cluster;
    request.cluster_id = cluster_id;
    request.member_id = member_id;
    return admin_request_start(client, RPC_RECOVER, &request.base, deadline_ms, callback, context);
}

int lockstep_member_change(struct lockstep_client *client, const struct lockstep_member_change *change,
                           lockstep_result_callback *callback, void *context)
{
    /* a caller that was compiled with an older header passes fewer members */
    struct lockstep_member_change whole = {0};
    if (change->size < offsetof(struct lockstep_member_change, deadline_ms) || change->name == NULL)
        return LOCKSTEP_EINVAL;
    memcpy(&whole, change, change->size < sizeof whole ? change->size : sizeof whole);
    Lockstep__V1__ChangeMemberRequest request = LOCKSTEP__V1__CHANGE_MEMBER_REQUEST__INIT;
    request.change = (Lockstep__V1__MemberChange)whole.kind;
    request.name = (char *)whole.name;
    request.old_name = (char *)whole.old_name; /* protobuf-c leaves out a NULL string */
    request.client = (char *)whole.client;
    request.peer = (char *)whole.peer;
    request.learner = whole.learner;
    request.force = whole.force;
    request.priority = whole.priority;
    return admin_request_start(client, RPC_CHANGE_MEMBER, &request.base, whole.deadline_ms, callback, context);
}

int lockstep_health(struct lockstep_client *client, const char *service, uint32_t deadline_ms,
                    lockstep_result_callback *callback, void *context)
{
    Grpc__Health__V1__HealthCheckRequest request = GRPC__HEALTH__V1__HEALTH_CHECK_REQUEST__INIT;
    request.service = (char *)service;
    return admin_request_start(client, RPC_HEALTH_CHECK, &request.base, deadline_ms, callback, context);
}
