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

static void status_copy_member(const Lockstep__V1__MemberStatus *from, struct lockstep_member *ret)
{
    *ret = (struct lockstep_member){.id = from->id,
                                    .voter = from->voter,
                                    .connected = from->connected,
                                    .match = from->match,
                                    .priority = from->priority,
                                    .lag_bytes = from->lag_bytes,
                                    .lapped = from->lapped};
    COPY_TEXT(ret->name, from->name);
    COPY_TEXT(ret->client, from->client);
    COPY_TEXT(ret->peer, from->peer);
    COPY_TEXT(ret->note, from->note);
    COPY_TEXT(ret->role, from->role);
    COPY_TEXT(ret->path, from->path);
}

static struct lockstep_counters status_copy_counters(const Lockstep__V1__Counters *from)
{
    return (struct lockstep_counters){.commands_appended = from->commands_appended,
                                      .entries_appended = from->entries_appended,
                                      .bytes_appended = from->bytes_appended,
                                      .flushes = from->flushes,
                                      .append_entries_sent = from->append_entries_sent,
                                      .append_entries_inflight_max = from->append_entries_inflight_max,
                                      .elections = from->elections,
                                      .connections = from->connections,
                                      .connections_refused = from->connections_refused,
                                      .protocol_errors = from->protocol_errors,
                                      .rejected_full = from->rejected_full,
                                      .frames_refused = from->frames_refused,
                                      .commands_repeated = from->commands_repeated,
                                      .sessions = from->sessions};
}

/* Returns the size of the hash; 0 = it is missing, or too long. */
static uint32_t status_copy_hash(ProtobufCBinaryData hash, uint8_t ret[16])
{
    if (hash.len == 0 || hash.len > 16) return 0;
    memcpy(ret, hash.data, hash.len);
    return (uint32_t)hash.len;
}

static void status_copy(const Lockstep__V1__StatusResponse *from, struct lockstep_status *ret)
{
    *ret = (struct lockstep_status){.cluster_id = from->cluster_id,
                                    .member_id = from->member_id,
                                    .term = from->term,
                                    .last_index = from->last_index,
                                    .commit_index = from->commit_index,
                                    .applied_index = from->applied_index,
                                    .applied_position = from->applied_position,
                                    .durable_index = from->durable_index,
                                    .stored_index = from->stored_index,
                                    .hash_index = from->hash_index,
                                    .configuration_index = from->configuration_index,
                                    .joint = from->joint,
                                    .base_index = from->base_index,
                                    .snapshot_index = from->snapshot_index,
                                    .last_term = from->last_term,
                                    .observers = from->observers,
                                    .observer_lag_bytes = from->observer_lag_bytes,
                                    .observer_lapped = from->observer_lapped};
    COPY_TEXT(ret->cluster, from->cluster);
    COPY_TEXT(ret->name, from->name);
    COPY_TEXT(ret->role, from->role);
    COPY_TEXT(ret->leader, from->leader);
    COPY_TEXT(ret->leader_client, from->leader_client);
    COPY_TEXT(ret->machine, from->machine);
    COPY_TEXT(ret->machine_version, from->machine_version);
    COPY_TEXT(ret->version, from->version);
    COPY_TEXT(ret->change, from->change);
    ret->shards = from->shards;
    ret->state_hash_bytes = status_copy_hash(from->state_hash, ret->state_hash);
    ret->reply_hash_bytes = status_copy_hash(from->reply_hash, ret->reply_hash);
    if (from->machine_sha256.len == sizeof ret->machine_sha256)
        memcpy(ret->machine_sha256, from->machine_sha256.data, sizeof ret->machine_sha256);
    if ((unsigned)from->durability <= LOCKSTEP_DURABILITY_OS)
        ret->durability = (enum lockstep_durability)from->durability;
    if (from->counters != NULL) ret->counters = status_copy_counters(from->counters);
    for (size_t i = 0; i < from->n_members && i < LOCKSTEP_MEMBERS_MAX; i++)
        status_copy_member(from->members[i], &ret->members[ret->member_count++]);
    for (size_t i = 0; i < from->n_warnings && i < sizeof ret->warnings / sizeof ret->warnings[0]; i++) {
        COPY_TEXT(ret->warnings[i], from->warnings[i]);
        ret->warning_count++;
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
        [RPC_STATUS] = &lockstep__v1__status_response__descriptor,
        [RPC_LOCATE] = &lockstep__v1__status_response__descriptor,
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
    int rc = operation_start(client, RPC_STATUS, 0, deadline_ms, &operation);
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
