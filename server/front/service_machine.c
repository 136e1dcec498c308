/* SPDX-License-Identifier: Apache-2.0 */
/* service_machine.c - ChangeMachine and DescribeMachine. Thread: loop. Used rarely: protobuf-c encodes and decodes the
 * messages. Both calls are answered at once; the client repeats ChangeMachine until the action is done.
 * U8: a machine's file is code. So ChangeMachine is only for clients on the node's own computer, in addition to the
 * right `operate`: a stolen key alone runs no code. An upgrade to the configured file brings no code, so any address may ask for it. */
#include <stdio.h>
#include <string.h>

#include "proto/lockstep.pb-c.h"
#include "server/front/front_internal.h"

/* The host of a socket's address. An IPv4 address gets the form that it has on an IPv6 socket. */
static struct in6_addr socket_host(const struct sockaddr_storage *address)
{
    if (address->ss_family == AF_INET6) return ((const struct sockaddr_in6 *)address)->sin6_addr;
    struct in6_addr host = {.s6_addr = {[10] = 0xff, [11] = 0xff}};
    memcpy(&host.s6_addr[12], &((const struct sockaddr_in *)address)->sin_addr, sizeof(struct in_addr));
    return host;
}

bool client_is_on_this_computer(const struct sockaddr_storage *client, const struct sockaddr_storage *own)
{
    struct in6_addr from = socket_host(client), to = socket_host(own);
    if (IN6_IS_ADDR_V4MAPPED(&from) && from.s6_addr[12] == IN_LOOPBACKNET) return true;
    return IN6_IS_ADDR_LOOPBACK(&from) || memcmp(&from, &to, sizeof from) == 0;
}

static bool call_may_change_machine(const struct call *call)
{
    struct sockaddr_storage client, own;
    int client_bytes = sizeof client, own_bytes = sizeof own;
    return uv_tcp_getpeername(&call->connection->tcp, (struct sockaddr *)&client, &client_bytes) == 0 &&
           uv_tcp_getsockname(&call->connection->tcp, (struct sockaddr *)&own, &own_bytes) == 0 &&
           client_is_on_this_computer(&client, &own);
}

/* --- ChangeMachine --- */

static const struct machine_action {
    enum node_machine_action action;
    bool names_version, needs_leader;
    const char *advice; /* for a client on another computer; NULL = such a client is served */
} machine_actions[] = {
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_STORE] =
        {NODE_MACHINE_STORE, true, false,
         "copy the file to each node's computer, and run `lockstep machine store` there"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_TRY] =
        {NODE_MACHINE_TRY, true, false, "copy the file to a follower's computer, and run `lockstep machine try` there"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_UPGRADE] =
        {NODE_MACHINE_UPGRADE, true, true,
         "run `lockstep machine store` on each node's computer, then `lockstep machine upgrade` on this leader's"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_SKIP] = {NODE_MACHINE_SKIP, false, true,
                                                           "run `lockstep machine skip` there"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_RAISE] = {NODE_MACHINE_RAISE, false, true,
                                                            "run `lockstep cluster raise` there"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_CONFIGURED] = {NODE_MACHINE_CONFIGURED, false, true, NULL},
};

static void change_machine_deny(struct call *call, const struct machine_action *action)
{
    const struct node *node = call->connection->front->node;
    const struct node_options *options = node_options_of(node);
    char text[FRONT_ERROR_TEXT_BYTES_MAX];
    if (action->needs_leader && node_leader(node) != options->self) { /* the client may be on the leader's computer */
        call_fail(call, LOCKSTEP_ENOTLEADER, "the request");
        return;
    }
    snprintf(text, sizeof text, "%s takes this request only from its own computer; %s",
             options->members[options->self].name, action->advice);
    call_finish(call, GRPC_PERMISSION_DENIED, text);
}

static void change_machine_answer(struct call *call, struct node_machine_result *result)
{
    Lockstep__V1__ChangeMachineResponse response = LOCKSTEP__V1__CHANGE_MACHINE_RESPONSE__INIT;
    response.done = result->done;
    response.needs_file = result->error == LOCKSTEP_ENOTFOUND;
    response.needs_confirmation = result->needs_confirmation;
    response.text = result->text;
    response.offset = result->offset;
    response.commands = result->commands;
    response.differences = result->differences;
    response.failed = result->error == LOCKSTEP_EINVAL && !result->needs_confirmation;
    call->will_repeat = result->error == 0 && !result->done;
    if (result->error == LOCKSTEP_ENOTLEADER || result->error == LOCKSTEP_EUNAVAILABLE)
        call_fail(call, result->error, "the request");
    else
        call_respond(call, &response.base);
}

static void change_machine_message(struct call *call, const uint8_t *bytes, size_t n)
{
    const Lockstep__V1__ChangeMachineRequest *message =
        call_request(call, &lockstep__v1__change_machine_request__descriptor, bytes, n);
    if (message == NULL) return;
    size_t row = (size_t)message->action;
    if (row == 0 || row >= sizeof machine_actions / sizeof machine_actions[0]) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this build does not know the requested action");
        return;
    }
    const struct machine_action *action = &machine_actions[row];
    if (action->advice != NULL && !call_may_change_machine(call)) {
        change_machine_deny(call, action);
        return;
    }
    if (action->names_version && message->sha256.len != sizeof(struct version_id)) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "sha256 must have 32 bytes");
        return;
    }
    struct node_machine_request request = {.action = action->action,
                                           .ticket = message->ticket,
                                           .follows = message->follow,
                                           .confirmed = message->confirmed,
                                           .position = message->position,
                                           .piece = message->piece.data,
                                           .piece_bytes = message->piece.len,
                                           .offset = message->offset,
                                           .total_bytes = message->total_bytes};
    if (action->names_version) memcpy(request.id.sha256, message->sha256.data, sizeof request.id.sha256);
    struct node_machine_result result;
    node_machine_request(call->connection->front->node, &request, &result);
    change_machine_answer(call, &result);
}

/* --- DescribeMachine --- */

/* The response, and the memory that it points to. */
struct machine_description {
    Lockstep__V1__DescribeMachineResponse response;
    struct node_machine_overview overview;
    ProtobufCBinaryData stored[VERSION_FILES_MAX];
    Lockstep__V1__MachineMember members[RAFT_MEMBERS_MAX], *member_pointers[RAFT_MEMBERS_MAX];
    Lockstep__V1__SkippedCommand skipped[SKIPPED_KEPT], *skipped_pointers[SKIPPED_KEPT];
    struct fault_text reasons[SKIPPED_KEPT];
};

ProtobufCBinaryData response_version(struct version_id *id)
{
    static const struct version_id none;
    return (ProtobufCBinaryData){version_same(id, &none) ? 0 : sizeof id->sha256, id->sha256};
}

static void description_add_members(struct machine_description *d, const struct node *node)
{
    const struct node_options *options = node_options_of(node);
    d->response.members = d->member_pointers;
    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (options->members[peer].name[0] == 0) continue;
        Lockstep__V1__MachineMember *member = d->member_pointers[d->response.n_members++] = &d->members[peer];
        lockstep__v1__machine_member__init(member);
        member->name = response_text(options->members[peer].name);
        member->client = response_text(options->members[peer].client);
        member->heard = d->overview.members[peer].is_heard;
        member->has_active = d->overview.members[peer].has_active;
        member->configured_sha256 = response_version(&d->overview.members[peer].configured);
        member->format_level = d->overview.members[peer].format_level;
    }
}

static void description_add_skipped(struct machine_description *d)
{
    const struct machine_record *record = &d->overview.record;
    d->response.skipped_total = d->overview.commands_skipped;
    d->response.skipped = d->skipped_pointers;
    d->response.n_skipped = machine_record_skipped(record);
    for (size_t i = 0; i < d->response.n_skipped; i++) {
        Lockstep__V1__SkippedCommand *skipped = d->skipped_pointers[i] = &d->skipped[i];
        d->reasons[i] = fault_text(record->skipped[i].fault);
        lockstep__v1__skipped_command__init(skipped);
        skipped->position = record->skipped[i].position;
        skipped->last_position = record->skipped[i].last;
        skipped->session = record->skipped[i].mark.session;
        skipped->seq = record->skipped[i].mark.seq;
        skipped->reason = d->reasons[i].text;
    }
}

static void describe_machine_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes; /* DescribeMachineRequest has no fields */
    (void)n;
    const struct node *node = call->connection->front->node;
    const struct node_options *options = node_options_of(node);
    struct machine_description d = {.response = LOCKSTEP__V1__DESCRIBE_MACHINE_RESPONSE__INIT};
    int rc = node_machine_overview(node, &d.overview);
    if (rc != 0) {
        call_fail(call, rc, "the request");
        return;
    }
    struct machine_record *record = &d.overview.record;
    d.response.cluster = response_text(options->cluster);
    d.response.cluster_id = node_cluster_id(node);
    d.response.name = response_text(options->members[options->self].name);
    d.response.leads = node_leader(node) == options->self;
    d.response.may_change = call_may_change_machine(call);
    d.response.machine = response_text(options->plugin->name);
    d.response.format_level = d.overview.format_level;
    d.response.active_version = record->active.text;
    d.response.active_sha256 = response_version(&record->active.id);
    d.response.active_from = record->active_from;
    d.response.previous_version = record->previous.text;
    d.response.previous_sha256 = response_version(&record->previous.id);
    for (unsigned i = 0; i < d.overview.stored.count; i++) d.stored[i] = response_version(&d.overview.stored.ids[i]);
    d.response.stored_sha256 = d.stored;
    d.response.n_stored_sha256 = d.overview.stored.count;
    description_add_members(&d, node);
    description_add_skipped(&d);
    call_respond(call, &d.response.base);
}

const struct method method_change_machine = {.message = change_machine_message};
const struct method method_describe_machine = {.message = describe_machine_message};
