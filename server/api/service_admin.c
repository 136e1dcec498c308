/* SPDX-License-Identifier: Apache-2.0 */
/* service_admin.c - the small RPCs of the service Admin, such as Status. Thread: loop.
 * They are called rarely, so protobuf-c encodes and decodes their messages. */

#include "proto/lockstep.pb-c.h"
#include "server/api/internal.h"

static const char *role_text(const struct node_status *status)
{
    if (!status->operational) return "starting";
    switch (status->raft.role) {
    case RAFT_FOLLOWER: return "follower";
    case RAFT_PRECANDIDATE:
    case RAFT_CANDIDATE: return "candidate";
    case RAFT_LEADER: return "leader";
    }
    return "unknown";
}

char *response_text(const char *text)
{
    union {
        const char *from;
        char *to;
    } cast = {.from = text};
    return cast.to;
}

static void fill_counters(const struct api *api, Lockstep__V1__Counters *ret)
{
    const struct node_counters *node = &api->status.counters;
    lockstep__v1__counters__init(ret);
    ret->commands_appended = node->commands_appended;
    ret->entries_appended = node->entries_appended;
    ret->bytes_appended = node->bytes_appended;
    ret->flushes = api->status.storage.flushes;
    ret->append_entries_sent = node->append_entries_sent;
    ret->append_entries_inflight_max = node->append_entries_inflight_max;
    ret->elections = node->elections;
    ret->connections = api->connection_count;
    ret->connections_refused = api->counters.refused;
    ret->protocol_errors = api->counters.protocol_errors;
    ret->rejected_full = node->rejected_full;
    ret->frames_refused = node->frames_refused;
    ret->commands_repeated = api->status.runner.repeated;
    ret->sessions = api->status.runner.sessions;
}

const char *member_role_text(unsigned role)
{
    switch (role) {
    case CONFIGURATION_VOTER: return "voter";
    case CONFIGURATION_LEARNER: return "learner";
    case CONFIGURATION_INCOMING: return "joining";
    case CONFIGURATION_OUTGOING: return "demoted";
    case CONFIGURATION_LEAVING: return "leaving";
    default: return "";
    }
}

static const char *path_text(const struct api *api, unsigned peer)
{
    if (peer == node_options_of(api->node)->self) return "";
    if (api->status.members[peer].shared_memory) return "shared memory";
    return api->status.members[peer].connected ? "tcp" : "";
}

static void fill_member(struct api *api, unsigned peer, Lockstep__V1__MemberStatus *ret)
{
    const struct node_options *options = node_options_of(api->node);
    const struct node_status *status = &api->status;
    lockstep__v1__member_status__init(ret);
    ret->name = response_text(options->members[peer].name);
    ret->client = response_text(options->members[peer].client);
    ret->peer = response_text(options->members[peer].peer);
    ret->id = status->members[peer].id;
    ret->voter = status->members[peer].voter;
    ret->connected = peer == options->self || status->members[peer].connected;
    ret->match = status->members[peer].match;
    ret->note = response_text(status->members[peer].note);
    ret->role = response_text(status->members[peer].joining ? "dialled" : member_role_text(status->members[peer].role));
    ret->priority = status->members[peer].priority;
    ret->path = response_text(path_text(api, peer));
    ret->lag_bytes = status->members[peer].lag_bytes;
    ret->lapped = status->members[peer].lapped;
}

/* K4: the part of the status that a client needs to find its way. */
static void locate_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes, (void)n; /* StatusRequest has no fields */
    struct api *api = call->connection->api;
    const struct node_options *options = node_options_of(api->node);
    Lockstep__V1__StatusResponse response = LOCKSTEP__V1__STATUS_RESPONSE__INIT;
    Lockstep__V1__MemberStatus members[RAFT_MEMBERS_MAX], *member_pointers[RAFT_MEMBERS_MAX];
    node_status_read(api->node, &api->status);
    response.cluster_id = node_cluster_id(api->node);
    response.shards = node_shards(api->node);
    response.member_id = api->status.identity.member_id;
    response.role = response_text(role_text(&api->status));
    response.members = member_pointers;
    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (options->members[peer].name[0] == 0) continue;
        Lockstep__V1__MemberStatus *member = member_pointers[response.n_members++] = &members[peer];
        lockstep__v1__member_status__init(member);
        member->name = response_text(options->members[peer].name);
        member->client = response_text(options->members[peer].client);
        if (peer == api->status.leader_peer) response.leader_client = member->client;
    }
    call_respond(call, &response.base);
}

static void hash_bytes(struct lockstep_hash hash, uint8_t to[16])
{
    for (int i = 0; i < 8; i++) {
        to[i] = (uint8_t)(hash.high >> (56 - 8 * i));
        to[8 + i] = (uint8_t)(hash.low >> (56 - 8 * i));
    }
}

bool api_status_write(struct api *api, struct buffer *to)
{
    const struct node_options *options = node_options_of(api->node);
    struct node_status *status = &api->status;
    node_status_read(api->node, status);

    Lockstep__V1__StatusResponse response = LOCKSTEP__V1__STATUS_RESPONSE__INIT;
    Lockstep__V1__Counters counters;
    Lockstep__V1__MemberStatus members[RAFT_MEMBERS_MAX], *member_pointers[RAFT_MEMBERS_MAX];
    char *warnings[NODE_WARNINGS_MAX];
    uint8_t state_hash[16], reply_hash[16];
    response.cluster = response_text(options->cluster);
    response.cluster_id = node_cluster_id(api->node);
    response.shards = node_shards(api->node);
    response.name = response_text(options->members[options->self].name);
    response.member_id = status->identity.member_id;
    response.role = response_text(role_text(status));
    response.last_term = status->last_term;
    response.term = status->raft.term;
    if (status->leader_peer < options->member_count) {
        response.leader = response_text(options->members[status->leader_peer].name);
        response.leader_client = response_text(options->members[status->leader_peer].client);
    }
    response.last_index = status->raft.last_index;
    response.commit_index = status->raft.commit;
    response.applied_index = status->runner.applied_index;
    response.applied_position = status->runner.applied_position;
    response.durable_index = status->raft.durable_index;
    response.stored_index = status->storage.stored;
    hash_bytes(status->runner.state_hash, state_hash);
    hash_bytes(status->runner.reply_hash, reply_hash);
    if (status->runner.has_state_hash) response.state_hash = (ProtobufCBinaryData){sizeof state_hash, state_hash};
    response.reply_hash = (ProtobufCBinaryData){sizeof reply_hash, reply_hash};
    response.hash_index = status->runner.hash_index;
    response.machine = response_text(options->plugin->name);
    response.machine_version = status->version.text;
    response.machine_sha256 = response_version(&status->version.id);
    response.durability = (Lockstep__V1__Durability)api_durability(api);
    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (options->members[peer].name[0] == 0) continue;
        member_pointers[response.n_members] = &members[response.n_members];
        fill_member(api, peer, &members[response.n_members++]);
    }
    response.members = member_pointers;
    fill_counters(api, &counters);
    response.counters = &counters;
    response.version = response_text(LOCKSTEP_VERSION);
    for (uint32_t i = 0; i < status->warning_count; i++) warnings[i] = status->warnings[i];
    response.n_warnings = status->warning_count;
    response.warnings = warnings;
    response.base_index = status->raft.base_index;
    response.snapshot_index = status->storage.snapshot;
    response.configuration_index = status->configuration_index;
    response.joint = status->joint;
    response.change = status->change;
    response.observers = status->observers.count;
    response.observer_lag_bytes = status->observers.lag_bytes;
    response.observer_lapped = status->observers.lapped;
    response.tls = api->options.tls != NULL;

    buffer_clear(to);
    uint8_t *bytes = buffer_claim(to, protobuf_c_message_get_packed_size(&response.base));
    if (bytes != NULL) buffer_commit(to, protobuf_c_message_pack(&response.base, bytes));
    return bytes != NULL;
}

static void status_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes, (void)n; /* StatusRequest has no fields */
    struct api *api = call->connection->api;
    struct buffer *status = &api->service_calls.status;
    if (api_status_write(api, status))
        call_answer(call, buffer_bytes(status), buffer_count(status));
    else
        call_fail(call, LOCKSTEP_EFULL, "the request");
}

/* named  the request named a target */
static void transfer_fail(struct call *call, int error, bool named)
{
    if (error == LOCKSTEP_ENOTFOUND)
        call_finish(call, GRPC_NOT_FOUND,
                    named ? "no other voter has this name; `lockstep status` shows the names"
                          : "there is no other voter; `lockstep member add` adds one");
    else if (error == LOCKSTEP_EEXIST)
        call_finish(call, GRPC_ALREADY_EXISTS, "this member leads already");
    else if (error == LOCKSTEP_ETIMEDOUT)
        call_finish(call, GRPC_ABORTED, "the target did not take over in time; is it up, and caught up?");
    else if (error == LOCKSTEP_EUNAVAILABLE)
        call_finish(
            call, GRPC_UNAVAILABLE,
            "no transfer is possible now: there is no leader, one is under way, or the target is silent or behind");
    else
        call_fail(call, error, "the transfer");
}

static void transfer_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    const Lockstep__V1__TransferLeaderRequest *request =
        call_request(call, &lockstep__v1__transfer_leader_request__descriptor, bytes, n);
    if (request == NULL) return;
    uint32_t work = work_take(api, WORK_TRANSFER, call);
    if (work == WORK_NONE) {
        call_fail(call, LOCKSTEP_EFULL, "the transfer");
        return;
    }
    int rc = node_transfer(api->node, request->target, work);
    if (!work_await(call, work, rc)) transfer_fail(call, rc, request->target[0] != 0);
}

void transfer_answered(struct call *call, int error)
{
    if (error != 0) {
        transfer_fail(call, error, true);
        return;
    }
    struct api *api = call->connection->api;
    const struct node_options *options = node_options_of(api->node);
    Lockstep__V1__TransferLeaderResponse response = LOCKSTEP__V1__TRANSFER_LEADER_RESPONSE__INIT;
    node_status_read(api->node, &api->status);
    unsigned leader = api->status.leader_peer;
    if (leader < RAFT_MEMBERS_MAX) response.leader = response_text(options->members[leader].name);
    response.term = api->status.raft.term;
    call_respond(call, &response.base);
}

static void rewind_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    const Lockstep__V1__RewindTimeRequest *request =
        call_request(call, &lockstep__v1__rewind_time_request__descriptor, bytes, n);
    if (request == NULL) return;
    if (strcmp(request->cluster, node_options_of(api->node)->cluster) != 0) {
        call_finish(call, GRPC_FAILED_PRECONDITION, "nothing was changed: the cluster has another name");
        return;
    }
    uint32_t work = work_take(api, WORK_REWIND, call);
    if (work == WORK_NONE) {
        call_fail(call, LOCKSTEP_EFULL, "the rewind");
        return;
    }
    int rc = node_propose(api->node, &(struct node_command){.kind = COMMAND_TICK, .rewinds = true}, false, work);
    if (!work_await(call, work, rc)) rewind_answered(call, &(struct reply){.error = rc});
}

/* Log time has gone back also if the tick was skipped. */
void rewind_answered(struct call *call, const struct reply *outcome)
{
    Lockstep__V1__RewindTimeResponse response = LOCKSTEP__V1__REWIND_TIME_RESPONSE__INIT;
    response.rewound = outcome->error == 0 || outcome->error == LOCKSTEP_ESKIPPED;
    if (response.rewound || outcome->error == LOCKSTEP_EEXIST)
        call_respond(call, &response.base);
    else
        call_fail_reply(call, outcome, "the rewind");
}

const struct method method_locate = {.message = locate_message};
const struct method method_status = {.message = status_message};
const struct method method_transfer = {.message = transfer_message};
const struct method method_rewind_time = {.message = rewind_message};
