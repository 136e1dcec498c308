/* SPDX-License-Identifier: Apache-2.0 */
/* trace.c - logs a faulted or slow call with its caller's `traceparent`, so that a trace leads to a log position.
 * Thread: loop. Source: W3C Trace Context, section 3.2.
 *
 * A call without that header costs nothing. A call is slow if the node's first answer takes long, so the later waiting
 * of a stream or a long poll does not count. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "base/units.h"
#include "server/api/calls/calls.h"
#include "statemachine/runner/channel/profile.h"

enum { TRACE_LINES_PER_SECOND_MAX = 20 };

struct call_trace {
    char parent[GRPC_TRACEPARENT_BYTES + 1];
    uint64_t began_ns, answered_ns; /* answered_ns 0 = the node has not answered yet */
    log_position position;
    bool has_faulted;
};

/* The text goes into the log, so it must have exactly this form. A later version may append further fields. */
static bool call_trace_is_valid(struct slice parent)
{
    static const char form[] = "xx-xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx-xxxxxxxxxxxxxxxx-xx";
    static_assert(sizeof form == GRPC_TRACEPARENT_BYTES + 1, "a version, a trace id, a parent id and flags");
    if (parent.size < GRPC_TRACEPARENT_BYTES) return false;

    for (size_t i = 0; i < GRPC_TRACEPARENT_BYTES; i++) {
        const char letter = parent.data[i];
        const bool is_digit = (letter >= '0' && letter <= '9') || (letter >= 'a' && letter <= 'f');
        if (form[i] == 'x' ? !is_digit : letter != '-') return false;
    }
    return true;
}

void call_trace_begin(struct call *call, struct slice parent)
{
    if (!call_trace_is_valid(parent)) return;

    call->trace = pool_take(&call->connection->budget, sizeof *call->trace);
    if (call->trace == NULL) return;

    *call->trace = (struct call_trace){.began_ns = api_now_ns(call_api(call))};
    memcpy(call->trace->parent, parent.data, GRPC_TRACEPARENT_BYTES);
}

void call_trace_answer(struct call *call, const struct reply *reply)
{
    struct call_trace *trace = call->trace;
    if (trace->has_faulted) return;

    if (trace->answered_ns == 0) trace->answered_ns = api_now_ns(call_api(call));
    trace->position = reply->position;
    trace->has_faulted =
        reply->code == LOCKSTEP_FAULTED || reply->error == LOCKSTEP_ESKIPPED || reply->error == LOCKSTEP_EMACHINE;
}

/* An overloaded node has many slow calls. They get only half of the lines, so that faults still appear. */
static bool call_trace_may_log(struct api *api, bool has_faulted)
{
    const uint64_t second = api_now_ns(api) / NS_PER_SECOND;
    if (second != api->traces.second) api->traces.lines = 0;
    api->traces.second = second;

    if (api->traces.lines >= TRACE_LINES_PER_SECOND_MAX / (has_faulted ? 1 : 2)) return false;
    api->traces.lines++;
    return true;
}

void call_trace_end(struct call *call, enum grpc_status status)
{
    struct api *api = call_api(call);
    struct call_trace trace = *call->trace;
    pool_give(&call->connection->budget, call->trace);

    /* A caller that has given up was waiting until now. */
    if (trace.answered_ns == 0 && call->work != WORK_NONE) trace.answered_ns = api_now_ns(api);
    if (trace.answered_ns == 0 || api->options.log == NULL) return;

    const uint64_t took_ns = trace.answered_ns - trace.began_ns;
    const bool has_faulted = trace.has_faulted || status == GRPC_INTERNAL;
    if ((!has_faulted && took_ns < PROFILE_SLOW_NS) || !call_trace_may_log(api, has_faulted)) return;

    char line[2 * LOCKSTEP_METHOD_PATH_BYTES_MAX + 128];
    snprintf(line, sizeof line, "%s call: method=%.*s position=%" PRIu64 " took=%" PRIu64 "ms traceparent=%s",
             has_faulted ? "faulted" : "slow", LOCKSTEP_METHOD_PATH_BYTES_MAX, call->path, trace.position,
             took_ns / NS_PER_MS, trace.parent);
    api->options.log(api->options.log_context, has_faulted ? NODE_LOG_WARN : NODE_LOG_INFO, "api", line);
}
