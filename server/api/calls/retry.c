/* SPDX-License-Identifier: Apache-2.0 */
/* retry.c - retries requests on behalf of clients that have no retry logic. Thread: loop.
 *
 * Without this, a user of curl or of a generated stub would see an error at every election. Instead, a failed call
 * waits in a queue until the next tick or change of leader, and is attempted again for up to RETRY_WAIT_MS (SV4 in
 * server/api/README.md).
 *
 * Each attempt submits another copy of the command. That is safe in two cases: the earlier copies certainly had no
 * effect, or the command has a session or an idempotency key, so that the cluster applies at most one copy (E11 in
 * statemachine/README.md). */
#include <string.h>
#include <sys/param.h>

#include "server/api/calls/calls.h"

enum { RETRY_WAIT_MS = 3000 };

/* Whether the cluster would deduplicate a second copy of the command. Idempotency keys expire (E11), so rely on a
 * key for only half of its lifetime. */
static bool retry_may_repeat(const struct call *call)
{
    const struct api *api = call_api(call);
    if (call->retry.is_of_session) return true;
    return call->key.seq != 0 && api_now_ns(api) - call->retry.began_ns < node_sessions(api->node)->expiry_ns / 2;
}

bool retry_may_propose(struct call *call)
{
    if (call->retry.may_be_applied) return retry_may_repeat(call);
    call->retry.began_ns = api_now_ns(call_api(call));
    return true;
}

/* Whether another attempt after this error is both safe and likely to succeed. */
static bool retry_can_help(const struct call *call, const struct reply *reply)
{
    switch (reply->error) {
    case LOCKSTEP_ENOTLEADER:
    case LOCKSTEP_EUNAVAILABLE: return true;
    case LOCKSTEP_EUNKNOWN: return retry_may_repeat(call);
    /* A used-up share of keys is detected only when the command is applied. Every retry would be appended
     * and replicated just to fail again, so do not retry in that case. A late request has had its wait already. */
    case LOCKSTEP_EFULL:
        return !call->is_overloaded && reply->code != SESSIONS_CODE_KEY && reply->code != QUERY_CODE_LATE;
    /* The leader disconnected while running the query. Once may be an ordinary restart. If a second leader is lost
     * too, the query itself may be crashing them, so stop before the third. */
    case LOCKSTEP_ECLOSED: return call->retry.leaders_lost < 2;
    default: return false;
    }
}

bool retry_later(struct call *call, const struct reply *reply, struct call_queue *delayed)
{
    const struct api *api = call_api(call);
    struct retry *retry = &call->retry;
    uint64_t now_ns = api_now_ns(api);

    if (reply->error == LOCKSTEP_EUNKNOWN) retry->may_be_applied = call->may_be_applied = true;
    if (reply->error == LOCKSTEP_ECLOSED) retry->leaders_lost++;

    /* Give up shortly before the deadline, so that the client sees the real error instead of a timeout. */
    if (retry->until_ns == 0)
        retry->until_ns = now_ns + MIN((uint64_t)RETRY_WAIT_MS * API_MS, call_left_ns(call, 2 * API_TICK_MS));

    if (!call->may_retry || api->stopping || now_ns >= retry->until_ns || !retry_can_help(call, reply)) return false;
    call_enqueue(call, delayed);
    return true;
}

/* --- unary methods that repeat their message --- */

bool retry_keep_request(struct call *call, const uint8_t *request, size_t bytes)
{
    struct retry *retry = &call->retry;
    if (retry->request != NULL) return true;

    if (connection_has_memory(call->connection, bytes))
        retry->request = pool_take(&call->connection->budget, bytes + 1);
    if (retry->request == NULL) return false;

    if (bytes > 0) memcpy(retry->request, request, bytes);
    retry->request_bytes = (uint32_t)bytes;
    return true;
}

bool retry_begin(struct call *call, const uint8_t *request, size_t bytes)
{
    call->may_retry &= call->may_forward; /* a client that declines forwarding looks for the leader itself */
    if (!call->may_retry) return true;

    if (!retry_may_propose(call)) {
        call_fail(call, LOCKSTEP_EUNKNOWN, "the request");
        return false;
    }

    /* Without memory for the copy, the call still gets one attempt. */
    call->may_retry = retry_keep_request(call, request, bytes);
    return true;
}

void retry_resume(struct call *call)
{
    call->asks_again = true; /* the request is already in the audit log (F7) */
    call->method->message(call, call->retry.request, call->retry.request_bytes);
}

bool retry_handles(struct call *call, const struct reply *reply)
{
    /* These methods pass back-pressure on to the client, which is told how long to back off. */
    if (reply->error != LOCKSTEP_EFULL && retry_later(call, reply, &call_api(call)->methods.delayed)) return true;

    /* If an earlier copy may have been applied, report an unknown outcome instead of the last copy's error. Suppose
     * that the first copy was applied, the session then expired, and the second copy got "no such session". Given
     * that error, the client would open a new session and apply the command twice. */
    bool covers_all_copies = reply->error == LOCKSTEP_EREPLIED || reply->error == LOCKSTEP_ESKIPPED;
    if (!call->retry.may_be_applied || covers_all_copies) return false;
    call_fail(call, LOCKSTEP_EUNKNOWN, "the request");
    return true;
}
