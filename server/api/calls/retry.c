/* SPDX-License-Identifier: Apache-2.0 */
/* retry.c - decides whether the API server asks the node again for a client that would not do so itself. Thread: loop.
 * Rules: SV4 wait-for-a-leader, in README.md; SV11 once-by-key, in statemachine/README.md. */
#include <sys/param.h>

#include "server/api/calls/calls.h"

enum { RETRY_WAIT_MS = 3000 };

/* SV11: whether the cluster surely remembers the command's key, if an earlier copy was applied. */
static bool retry_may_repeat(const struct retry *retry, const struct call *call)
{
    const struct api *api = call->connection->api;
    return call->key.seq != 0 && api_now_ns(api) - retry->began_ns < node_sessions(api->node)->expiry_ns / 2;
}

bool retry_may_propose(struct retry *retry, const struct call *call)
{
    if (retry->may_be_applied) return retry_may_repeat(retry, call);
    retry->began_ns = api_now_ns(call->connection->api);
    return true;
}

bool retry_may_wait(struct retry *retry, const struct call *call, const struct reply *reply)
{
    const struct api *api = call->connection->api;
    uint64_t now_ns = api_now_ns(api);
    retry->may_be_applied |= reply->error == LOCKSTEP_EUNKNOWN;
    /* A full table of keys is noticed only after the log, so further copies would add to the load. */
    bool may_pass = reply->error == LOCKSTEP_ENOTLEADER || reply->error == LOCKSTEP_EUNAVAILABLE ||
                    (reply->error == LOCKSTEP_EFULL && reply->code != SESSIONS_CODE_KEY) ||
                    (reply->error == LOCKSTEP_EUNKNOWN && retry_may_repeat(retry, call));
    if (retry->until_ns == 0)
        retry->until_ns = now_ns + MIN((uint64_t)RETRY_WAIT_MS * API_MS, call_left_ns(call, 2 * API_TICK_MS));
    return may_pass && !api->stopping && now_ns < retry->until_ns;
}
