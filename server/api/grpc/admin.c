/* SPDX-License-Identifier: Apache-2.0 */
/* admin.c - the small RPCs of the service Admin, Locate and Ping. Thread: loop.
 * They are called rarely, so protobuf-c encodes and decodes their messages. */

#include "proto/admin.pb-c.h"
#include "server/api/grpc/handlers.h"
#include "server/node/health/overview.h"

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

bool api_locate_write(struct api *api, bool has_peer_addresses, struct buffer *to)
{
    const struct node_options *options = node_options_of(api->node);
    struct node_status *status = &api->status;
    node_status_read(api->node, status);

    struct pb_member members[RAFT_MEMBERS_MAX];
    struct pb_locate_response response = {.cluster = slice_of(options->cluster),
                                          .cluster_id = node_cluster_id(api->node),
                                          .name = slice_of(options->members[options->self].name),
                                          .member_id = status->identity.member_id,
                                          .role = slice_of(role_text(status)),
                                          .term = status->raft.term,
                                          .last_index = status->raft.last_index,
                                          .commit_index = status->raft.commit,
                                          .applied_index = status->runner.applied_index,
                                          .applied_position = status->runner.applied_position,
                                          .machine = slice_of(options->plugin->name),
                                          .machine_version = slice_of(status->version.text),
                                          .durability = api_durability(api),
                                          .members = PB_ITEMS(members, 0),
                                          .tls = api->options.tls != NULL,
                                          .shards = node_shards(api->node)};

    /* I6: with this id, a tail would attach to the shared memory of the original. */
    if (node_may_be_copy(api->node)) response.member_id = 0;

    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (options->members[peer].name[0] == 0) continue; /* the slot is unused */
        struct pb_member *member = &members[response.members.count++];
        *member = (struct pb_member){
            .name = slice_of(options->members[peer].name),
            .id = status->members[peer].id,
            .client = slice_of(options->members[peer].client),
            .peer = slice_of(has_peer_addresses ? options->members[peer].peer : ""),
            .voter = status->members[peer].voter,
            .role = slice_of(status->members[peer].joining ? "dialled" : member_role_text(status->members[peer].role))};
        if (peer != status->leader_peer) continue;
        response.leader = member->name;
        response.leader_client = member->client;
    }

    buffer_clear(to);
    return pb_append(to, &response);
}

/* Ordinary clients may call Locate, so the response omits the peer addresses. */
static void locate_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes, (void)n; /* LocateRequest has no fields */
    struct api *api = call->connection->api;
    struct buffer *response = &api->service_calls.status;
    if (api_locate_write(api, false, response))
        call_answer(call, buffer_bytes(response), buffer_count(response));
    else
        call_fail(call, LOCKSTEP_EFULL, "the request");
}

/* Visitor for the calls of a connection. Clears *is_serving if the call waits for an unreachable shard. */
static void ping_check_call(struct call *call, void *is_serving)
{
    if (method_call_misses_shard(call)) *(bool *)is_serving = false;
}

/* Answer a client that is deciding whether to keep waiting for this node. OK means that switching to another node
 * would not help. */
static void ping_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes, (void)n; /* PingRequest has no fields */
    struct api *api = call_api(call);
    node_status_read(api->node, &api->status);

    /* A failed ping makes the client try another node, which may have better luck reaching the other shards. */
    bool is_serving = node_is_serving(api->node, &api->status);
    if (node_shards(api->node) != 0) connection_visit_calls(call->connection, ping_check_call, &is_serving);

    if (is_serving)
        call_answer(call, (const uint8_t *)"", 0);
    else
        call_finish(call, GRPC_UNAVAILABLE, "this node cannot serve requests now; ask another node");
}

static void init_cluster_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct node *node = call->connection->api->node;
    const Lockstep__V1__InitClusterRequest *request =
        call_request(call, &lockstep__v1__init_cluster_request__descriptor, bytes, n);
    if (request == NULL) return;

    int rc = node_cluster_init(node, request->at_once ? NODE_INIT_AT_ONCE : NODE_INIT_ORDERED);
    if (rc == LOCKSTEP_EEXIST) {
        call_finish(call, GRPC_FAILED_PRECONDITION,
                    "nothing was changed: the cluster exists, and this node is not a member; `lockstep status` shows "
                    "how to admit it");
        return;
    }

    /* Until the cluster is bootstrapped, report the progress. The client polls. */
    Lockstep__V1__InitClusterResponse response = LOCKSTEP__V1__INIT_CLUSTER_RESPONSE__INIT;
    response.cluster = response_text(node_options_of(node)->cluster);
    if (rc == 0)
        response.cluster_id = node_cluster_id(node);
    else
        response.text = response_text(node_overview(node)->headline);

    call->audit.will_repeat = rc != 0;
    call_respond(call, &response.base);
}

/* End a failed leadership transfer with advice for the operator. `named` says whether the request specified a
 * target. */
static void transfer_fail(struct call *call, int error, bool named)
{
    if (error == LOCKSTEP_ENOTFOUND)
        call_finish(call, GRPC_NOT_FOUND,
                    named ? "no other voter has this name; `lockstep status` shows the names"
                          : "there is no other voter; `lockstep member add` adds one");
    else if (error == LOCKSTEP_EEXIST)
        call_finish(call, GRPC_ALREADY_EXISTS, "this member is already the leader");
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

    uint32_t work = work_take(api, WORK_COMMAND, call);
    int rc = work != WORK_NONE ? node_transfer(api->node, request->target, work) : LOCKSTEP_EFULL;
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

/* Log time is rewound even if the state machine skips the tick. */
static void rewind_answered(struct call *call, const struct reply *outcome)
{
    Lockstep__V1__RewindTimeResponse response = LOCKSTEP__V1__REWIND_TIME_RESPONSE__INIT;
    response.rewound = outcome->error == 0 || outcome->error == LOCKSTEP_ESKIPPED;
    if (response.rewound || outcome->error == LOCKSTEP_EEXIST)
        call_respond(call, &response.base);
    else
        call_fail_reply(call, outcome, "the rewind");
}

/* Rewind log time by proposing a special tick, so that all replicas rewind at the same position. */
static void rewind_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    const Lockstep__V1__RewindTimeRequest *request =
        call_request(call, &lockstep__v1__rewind_time_request__descriptor, bytes, n);
    if (request == NULL) return;

    /* The cluster name serves as confirmation. */
    if (strcmp(request->cluster, node_options_of(api->node)->cluster) != 0) {
        call_finish(call, GRPC_FAILED_PRECONDITION, "nothing was changed: the cluster has another name");
        return;
    }

    const struct node_command tick = {.kind = COMMAND_TICK, .rewinds = true};
    uint32_t work = work_take(api, WORK_COMMAND, call);
    int rc = work != WORK_NONE ? node_propose(api->node, &tick, false, work) : LOCKSTEP_EFULL;
    if (!work_await(call, work, rc)) rewind_answered(call, &(struct reply){.error = rc});
}

const struct method method_ping = {.message = ping_message};
const struct method method_locate = {.message = locate_message};
const struct method method_init_cluster = {.message = init_cluster_message};
const struct method method_transfer = {.message = transfer_message};
const struct method method_rewind_time = {.message = rewind_message, .applied = rewind_answered};
