/* SPDX-License-Identifier: Apache-2.0 */
/* sessions.c - OpenSession, KeepAlive, CloseSession: commands for the runner's session table.
 * Thread: loop. Whether a session is valid is decided when its command is applied, not here. */
#include <string.h>

#include "server/api/grpc/handlers.h"

/* Propose a change to the session table. `session` is 0 when opening a session. May end the call. */
static void session_propose(struct call *call, enum command_kind kind, uint64_t session)
{
    struct api *api = call->connection->api;
    uint32_t work = work_admit(call, WORK_COMMAND, 0);
    if (work == WORK_NONE) return;

    struct node_command command = {
        .kind = (uint16_t)kind, .session = session, .client = quota_name(call->connection->quota)};

    /* Quotas are local settings, so the limit travels in the command, and all replicas reach the same decision (E9).
     * A client without a name is identified by its address. */
    uint64_t limit = quota_limit(api, QUOTA_SESSIONS);
    if (kind == COMMAND_SESSION_OPEN && limit != UINT64_MAX) {
        const char *address = command.client == NULL ? call->connection->quota->client : "";
        command.session_limit = limit;
        command.payload = (const uint8_t *)address;
        command.payload_bytes = (uint32_t)strlen(address);
    }

    int rc = node_propose(api->node, &command, call->may_forward, work);
    if (work_await(call, work, rc) || retry_handles(call, &(struct reply){.error = rc})) return;
    call_fail(call, rc, "the request");
}

static void session_message(struct call *call, const uint8_t *bytes, size_t n)
{
    call->retry.is_of_session = true; /* a second copy of OpenSession leaves an unused session, which expires */
    if (!retry_begin(call, bytes, n)) return;

    struct pb_keep_alive_request request; /* CloseSessionRequest has the same form */
    if (call->method == &method_open_session)
        session_propose(call, COMMAND_SESSION_OPEN, 0);
    else if (!pb_read(slice_of_bytes(bytes, n), &request) || request.session == 0)
        call_fail(call, LOCKSTEP_EINVAL, "the request");
    else if (call->method == &method_keep_alive)
        session_propose(call, COMMAND_SESSION_KEEP, request.session);
    else
        session_propose(call, COMMAND_SESSION_CLOSE, request.session);
}

static void session_answered(struct call *call, const struct reply *outcome)
{
    struct api *api = call->connection->api;
    if (outcome->error == LOCKSTEP_EFULL && outcome->code == SESSIONS_CODE_QUOTA) {
        call_fail_quota(call, QUOTA_SESSIONS);
        return;
    }
    if (outcome->error == LOCKSTEP_EFULL) {
        call_fail_full(call, "the cluster's session limit is reached; unused sessions expire after a while");
        return;
    }

    /* If a retried CloseSession finds no session, our own earlier attempt has probably closed the session. Report
     * success. */
    bool was_closed_by_earlier_copy =
        call->method == &method_close_session && call->retry.may_be_applied && outcome->error == LOCKSTEP_ENOTFOUND;
    if (outcome->error != 0 && !was_closed_by_earlier_copy) {
        if (!retry_handles(call, outcome)) call_fail(call, outcome->error, "the request");
        return;
    }

    const struct session_limits *limits = node_sessions(api->node);
    struct pb_open_session_response response = {.expiry_ms = limits->expiry_ns / API_MS, .window = limits->window};
    uint8_t bytes[64];

    /* Check the size, because the answer to a forwarded command came over the network. */
    if (outcome->body_bytes == sizeof response.session)
        memcpy(&response.session, outcome->body, sizeof response.session);

    /* KeepAlive and CloseSession have empty responses. */
    size_t count = 0;
    if (call->method == &method_open_session) count = (size_t)(pb_write(bytes, &response) - (char *)bytes);
    call_answer(call, bytes, count);
}

const struct method method_open_session = {
    .message = session_message, .applied = session_answered, .resume = retry_resume};
const struct method method_keep_alive = {
    .message = session_message, .applied = session_answered, .resume = retry_resume};
const struct method method_close_session = {
    .message = session_message, .applied = session_answered, .resume = retry_resume};
