/* SPDX-License-Identifier: Apache-2.0 */
/* service_sessions.c - OpenSession, KeepAlive, CloseSession: commands for the runner's session table; Outcome: a
 * read of that table.
 * Thread: loop. Whether a session is valid is decided when its command is applied, not here. */
#include <string.h>

#include "server/api/internal.h"

static void session_propose(struct call *call, enum command_kind kind, uint64_t session)
{
    struct api *api = call->connection->api;
    uint32_t work = work_admit(call, WORK_SESSION, 0);
    if (work == WORK_NONE) return;
    struct node_command command = {
        .kind = (uint16_t)kind, .session = session, .client = quota_name(call->connection->quota)};
    uint64_t limit = quota_limit(api, QUOTA_SESSIONS);
    if (kind == COMMAND_SESSION_OPEN && limit != UINT64_MAX) { /* E9 */
        const char *address = command.client == NULL ? call->connection->quota->client : "";
        command.seq = limit;
        command.payload = (const uint8_t *)address;
        command.payload_bytes = (uint32_t)strlen(address);
    }
    int rc = node_propose(api->node, &command, call->may_forward, work);
    call->session_command = kind;
    if (!work_await(call, work, rc)) call_fail(call, rc, "the request");
}

/* Read a request; on failure, end the call with an error. ret  false: the call has ended */
static bool request_read(struct call *call, const uint8_t *bytes, size_t n, struct session_request *ret)
{
    if (session_request_read(bytes, n, ret) == 0 && ret->session != 0) return true;
    call_fail(call, LOCKSTEP_EINVAL, "the request");
    return false;
}

static void open_session_message(struct call *call, const uint8_t *bytes, size_t n)
{
    (void)bytes;
    (void)n;
    session_propose(call, COMMAND_SESSION_OPEN, 0);
}

static void keep_alive_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct session_request request;
    if (request_read(call, bytes, n, &request)) session_propose(call, COMMAND_SESSION_KEEP, request.session);
}

static void close_session_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct session_request request;
    if (request_read(call, bytes, n, &request)) session_propose(call, COMMAND_SESSION_CLOSE, request.session);
}

void session_answered(struct call *call, const struct reply *outcome)
{
    struct api *api = call->connection->api;
    if (outcome->error == LOCKSTEP_EFULL && outcome->code == SESSIONS_CODE_QUOTA) {
        call_fail_quota(call, QUOTA_SESSIONS);
        return;
    }
    if (outcome->error == LOCKSTEP_EFULL) {
        call_fail_full(call, "as many sessions are open as the group allows; unused ones end after a while");
        return;
    }
    if (outcome->error != 0) {
        call_fail(call, outcome->error, "the request");
        return;
    }
    const struct session_limits *limits = node_sessions(api->node);
    uint8_t bytes[64];
    size_t n = 0;
    struct session_response response = {.expiry_ms = limits->expiry_ns / API_MS, .window = limits->window};
    if (call->session_command == COMMAND_SESSION_OPEN) {
        /* checked, because a forwarded command's answer came over the network */
        if (outcome->body_bytes == sizeof response.session)
            memcpy(&response.session, outcome->body, sizeof response.session);
        n = session_response_bytes(&response);
        lk_assert(n <= sizeof bytes);
        session_response_put(bytes, &response);
    }
    call_answer(call, bytes, n);
}

static void outcome_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    struct session_request request;
    if (!request_read(call, bytes, n, &request)) return;
    uint32_t work = work_admit(call, WORK_OUTCOME, 0);
    if (work == WORK_NONE) return;
    struct node_query query = {.consistency = NODE_LINEARIZABLE,
                               .client = quota_name(call->connection->quota),
                               .session = request.session,
                               .seq = request.seq,
                               .ret_place = &api->works[work].place};
    int rc = node_query(api->node, &query, call->may_forward, work);
    if (!work_await(call, work, rc)) call_fail(call, rc, "the request");
}

void outcome_answered(struct call *call, const struct reply *answer)
{
    struct api *api = call->connection->api;
    if (answer->error != 0 && answer->error != LOCKSTEP_EREPLIED && answer->error != LOCKSTEP_ESKIPPED) {
        /* Reading an outcome again does no harm, so the client may retry. */
        call_fail(call, answer->error == LOCKSTEP_ECLOSED ? LOCKSTEP_EUNAVAILABLE : answer->error, "the request");
        return;
    }
    char place[API_ERROR_TEXT_BYTES_MAX];
    struct propose_result result = outcome_result(api, answer, place);
    if (answer->error == 0 && answer->position == 0) result.outcome = PROPOSE_UNKNOWN;
    uint8_t *to = call_claim(call, propose_result_bytes(&result));
    if (to == NULL) return;
    grpc_call_commit(call->grpc, (size_t)(propose_result_put(to, &result) - to));
    call_finish(call, GRPC_OK, "");
}

const struct method method_open_session = {.message = open_session_message};
const struct method method_keep_alive = {.message = keep_alive_message};
const struct method method_close_session = {.message = close_session_message};
const struct method method_outcome = {.message = outcome_message};
