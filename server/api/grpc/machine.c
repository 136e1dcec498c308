/* SPDX-License-Identifier: Apache-2.0 */
/* machine.c - the RPCs ChangeMachine and DescribeMachine. Thread: loop.
 * Both are answered immediately; the client polls ChangeMachine until the action is done. A plugin is executable
 * code, so actions that name a file need the `deploy` permission (U8). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "proto/admin.pb-c.h"
#include "server/api/grpc/handlers.h"

/* --- ChangeMachine --- */

static const struct machine_action {
    enum node_machine_action action;
    enum permission permission; /* PERMISSION_DEPLOY: the action names a file; 0 = no action has this number */
    bool needs_leader;
    const char *verb; /* for the log; NULL = the action runs no code that the client has chosen */
} machine_actions[] = {
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_STORE] = {NODE_MACHINE_STORE, PERMISSION_DEPLOY, false, NULL},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_UPGRADE] = {NODE_MACHINE_UPGRADE, PERMISSION_DEPLOY, true,
                                                              "upgrade to"},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_SKIP] = {NODE_MACHINE_SKIP, PERMISSION_OPERATE, true, NULL},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_FINALIZE_UPGRADE] = {NODE_MACHINE_FINALIZE_UPGRADE,
                                                                       PERMISSION_OPERATE, true, NULL},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_CONFIGURED] = {NODE_MACHINE_CONFIGURED, PERMISSION_OPERATE, true,
                                                                 NULL},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_KEY_RETENTION] = {NODE_MACHINE_KEY_RETENTION, PERMISSION_OPERATE,
                                                                    true, NULL},
    [LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_SNAPSHOT] = {NODE_MACHINE_SNAPSHOT, PERMISSION_OPERATE, false, NULL},
};

/* End a call that lacks the permission for the action, and tell the operator how to get access. */
static void change_machine_deny(struct call *call, const struct machine_action *action)
{
    struct connection *connection = call->connection;
    const struct node *node = connection->api->node;
    const struct node_options *options = node_options_of(node);
    char text[API_ERROR_TEXT_BYTES_MAX];

    if (action->needs_leader && node_leader(node) != options->self) {
        /* Redirect instead of denying: the client may have access to the leader's Unix socket. */
        call_fail(call, LOCKSTEP_ENOTLEADER, "the request");
    } else if (connection->tls != NULL) {
        const struct admission_denial denial =
            admission_deny(connection, connection->quota, call->path, action->permission);
        call_finish(call, denial.status, denial.text);
    } else {
        connection->api->counters.denied++;
        snprintf(text, sizeof text,
                 "%s does not accept code over plaintext TCP; run this command on the host of %s, as the node's user "
                 "or as root, or use a certificate with the permission \"deploy\"",
                 options->members[options->self].name, options->members[options->self].name);
        call_finish(call, GRPC_PERMISSION_DENIED, text);
    }
}

/* Log a deployment once, although the client polls with the same request. */
static void change_machine_log(struct api *api, const struct node_machine_request *request, const char *verb)
{
    char line[sizeof api->code_line];
    snprintf(line, sizeof line, "%s asks to %s the file %s", request->client, verb, version_hex(&request->id).text);
    if (request->ticket == api->code_ticket && strcmp(line, api->code_line) == 0) return;

    api->code_ticket = request->ticket;
    strcpy(api->code_line, line);
    api->options.log(api->options.log_context, NODE_LOG_INFO, "api", line);
}

/* An upload takes a call for each chunk, but is one event for the audit log. */
static void change_machine_audit_upload(struct call *call, const struct node_machine_request *request,
                                        const struct node_machine_result *result)
{
    /* The node keeps the earlier chunks, and may still store the file. So this failure is not the upload's outcome. */
    if (result->error != 0 && result->offset > 0) return;

    char key[sizeof call->connection->api->audit.upload.key];
    snprintf(key, sizeof key, "%s %s", version_hex(&request->id).text, request->client);

    /* The offset stays 0 while the node is receiving another file. */
    audit_upload_call(&call->audit, key, result->error == 0 && !result->done && result->offset > 0);
}

static void change_machine_answer(struct call *call, struct node_machine_result *result)
{
    Lockstep__V1__ChangeMachineResponse response = LOCKSTEP__V1__CHANGE_MACHINE_RESPONSE__INIT;
    response.done = result->done;
    response.needs_file = result->error == LOCKSTEP_ENOTFOUND;
    response.needs_confirmation = result->needs_confirmation;
    response.text = result->text;
    response.pause_ms = result->pause_ms;
    response.has_risks = result->has_risks;
    response.risks = result->risks;
    response.has_drawbacks = result->has_drawbacks;
    response.index = result->index;
    response.offset = result->offset;
    response.key_retention_s = result->key_retention_s;
    response.failed = result->error == LOCKSTEP_EINVAL && !result->needs_confirmation;
    call->audit.will_repeat = result->error == 0 && !result->done;

    /* Only errors that call for a retry elsewhere or later become a status. Other failures are fields of the
     * response. */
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

    const struct connection *connection = call->connection;
    size_t row = (size_t)message->action;
    if (row >= sizeof machine_actions / sizeof machine_actions[0] || machine_actions[row].permission == 0) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "this build does not know the requested action");
        return;
    }

    /* The required permission depends on the action, so the router could not check it. */
    const struct machine_action *action = &machine_actions[row];
    if ((admission_permissions(connection) & action->permission) == 0) {
        change_machine_deny(call, action);
        return;
    }
    if (action->permission == PERMISSION_DEPLOY && message->sha256.len != sizeof(struct version_id)) {
        call_finish(call, GRPC_INVALID_ARGUMENT, "sha256 must have 32 bytes");
        return;
    }

    struct node_machine_request request = {.action = action->action,
                                           .ticket = message->ticket,
                                           .confirmed = message->confirmed,
                                           .is_dry_run = message->dry_run,
                                           .is_forced = message->force,
                                           .pause_ms_max = message->pause_ms_max,
                                           .stops_for_risks = message->stop_for_risks,
                                           .accepted_risks = message->accepted_risks,
                                           .stops_for_drawbacks = message->stop_for_drawbacks,
                                           .is_of_shard = message->of_shard,
                                           .position = message->position,
                                           .key_retention_s = message->key_retention_s,
                                           .member = message->member,
                                           .chunk = message->chunk.data,
                                           .chunk_bytes = message->chunk.len,
                                           .offset = message->offset,
                                           .total_bytes = message->total_bytes};
    if (action->permission == PERMISSION_DEPLOY)
        memcpy(request.id.sha256, message->sha256.data, sizeof request.id.sha256);

    if (connection->quota->is_named)
        snprintf(request.client, sizeof request.client, "client %s at %s", connection->quota->client,
                 connection->address);
    else
        snprintf(request.client, sizeof request.client, "%s", connection->address);
    if (action->verb != NULL) change_machine_log(connection->api, &request, action->verb);

    struct node_machine_result result;
    node_machine_request(call->connection->api->node, &request, &result);
    if (request.action == NODE_MACHINE_STORE) change_machine_audit_upload(call, &request, &result);
    change_machine_answer(call, &result);
}

/* --- DescribeMachine --- */

/* The response, and the memory that it points to. */
struct machine_description {
    Lockstep__V1__DescribeMachineResponse response;
    struct node_machine_overview overview;
    struct machine_version configured;
    Lockstep__V1__MachineVersion versions[3];
    struct version_hex texts[3 + VERSION_FILES_MAX + RAFT_MEMBERS_MAX];
    size_t version_count, text_count;
    char *stored[VERSION_FILES_MAX];
    Lockstep__V1__MachineMember members[RAFT_MEMBERS_MAX], *member_pointers[RAFT_MEMBERS_MAX];
    Lockstep__V1__SkippedCommand skipped[SKIPPED_KEPT], *skipped_pointers[SKIPPED_KEPT];
    struct fault_text reasons[SKIPPED_KEPT];
    Lockstep__V1__Frame frames[SKIPPED_KEPT][FRAMES_MAX], *frame_pointers[SKIPPED_KEPT][FRAMES_MAX];
};

/* Returns the id in hex, or "" for the zero id. */
static char *description_add_id(struct machine_description *d, const struct version_id *id)
{
    struct version_hex *hex = &d->texts[d->text_count++];
    if (!version_same(id, &(struct version_id){0})) *hex = version_hex(id);
    return hex->text;
}

/* Convert a version for the response. Returns NULL for the zero id, so that the field is omitted. */
static Lockstep__V1__MachineVersion *description_add_version(struct machine_description *d,
                                                             struct machine_version *from)
{
    Lockstep__V1__MachineVersion *to = &d->versions[d->version_count++];
    lockstep__v1__machine_version__init(to);
    to->version = from->text;
    to->sha256 = description_add_id(d, &from->id);
    to->runtime = from->runtime.text;
    to->snapshot_format = from->runtime.format;
    to->snapshot_format_min = from->runtime.format_min;
    return to->sha256[0] != 0 ? to : NULL;
}

static void description_add_members(struct machine_description *d, const struct node *node)
{
    const struct node_options *options = node_options_of(node);
    d->response.members = d->member_pointers;
    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (options->members[peer].name[0] == 0) continue;

        Lockstep__V1__MachineMember *member = &d->members[peer];
        d->member_pointers[d->response.n_members++] = member;
        lockstep__v1__machine_member__init(member);
        member->name = response_text(options->members[peer].name);
        member->client = response_text(options->members[peer].client);
        member->heard = d->overview.members[peer].is_heard;
        member->has_active = d->overview.members[peer].has_active;
        member->configured = description_add_id(d, &d->overview.members[peer].configured);
        member->format_level = d->overview.members[peer].format_level;
    }
}

static void description_add_backtrace(struct machine_description *d, size_t i)
{
    const struct frames *frames = d->overview.backtraces[i];
    Lockstep__V1__SkippedCommand *skipped = &d->skipped[i];

    /* A backtrace that is recorded but has no frames yet is still being resolved. */
    skipped->backtrace_pending = frames == NULL && d->overview.record.skipped[i].backtrace.offsets[0] != 0;
    skipped->backtrace = d->frame_pointers[i];

    for (size_t f = 0; frames != NULL && f < frames->count; f++) {
        Lockstep__V1__Frame *frame = &d->frames[i][f];
        skipped->backtrace[skipped->n_backtrace++] = frame;
        lockstep__v1__frame__init(frame);
        frame->function = response_text(frames->of[f].function);
        frame->file = response_text(frames->of[f].file);
        frame->line = frames->of[f].line;
        frame->offset = frames->of[f].offset;
        frame->recursive = frames->of[f].is_recursive;
    }
}

static void description_add_skipped(struct machine_description *d, const struct service_table *service)
{
    const struct machine_record *record = &d->overview.record;
    d->response.skipped_total = d->overview.commands_skipped;
    d->response.skipped = d->skipped_pointers;
    d->response.n_skipped = machine_record_skipped(record);

    for (size_t i = 0; i < d->response.n_skipped; i++) {
        Lockstep__V1__SkippedCommand *skipped = &d->skipped[i];
        d->skipped_pointers[i] = skipped;
        d->reasons[i] = fault_text(record->skipped[i].fault);

        lockstep__v1__skipped_command__init(skipped);
        skipped->position = record->skipped[i].position;
        skipped->last_position = record->skipped[i].last;
        skipped->session = record->skipped[i].mark.session;
        skipped->seq = record->skipped[i].mark.seq;
        skipped->reason = d->reasons[i].text;
        description_add_backtrace(d, i);

        /* The record stores only a hash of the method's path. */
        for (size_t m = 0; service != NULL && m < service->method_count; m++)
            if (service->methods[m].path_hash == record->skipped[i].mark.method)
                skipped->method = response_text(service->methods[m].path);
    }
}

static int description_compare_ids(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static void describe_machine_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes; /* DescribeMachineRequest has no fields */
    (void)n;
    const struct node *node = call->connection->api->node;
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
    d.response.node = response_text(options->members[options->self].name);
    d.response.leads = node_leader(node) == options->self;
    d.response.may_change = (admission_permissions(call->connection) & PERMISSION_DEPLOY) != 0;
    d.response.user_id = geteuid();
    d.response.machine = response_text(options->plugin->name);
    d.response.format_level = d.overview.format_level;

    d.configured = plugin_version(options->plugin);
    d.response.active = description_add_version(&d, &record->active);
    d.response.active_from = record->active_from;
    d.response.active_index = record->active_index;
    d.response.previous = description_add_version(&d, &record->previous);
    d.response.configured = description_add_version(&d, &d.configured);

    for (unsigned i = 0; i < d.overview.stored.count; i++)
        d.stored[i] = description_add_id(&d, &d.overview.stored.ids[i]);
    qsort(d.stored, d.overview.stored.count, sizeof *d.stored, description_compare_ids);
    d.response.stored = d.stored;
    d.response.n_stored = d.overview.stored.count;

    description_add_members(&d, node);
    description_add_skipped(&d, node_service(node));
    call_respond(call, &d.response.base);
}

const struct method method_change_machine = {.message = change_machine_message};
const struct method method_describe_machine = {.message = describe_machine_message};
