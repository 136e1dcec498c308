/* SPDX-License-Identifier: Apache-2.0 */
/* turns.c - applies admission control (server/pacer/) to calls. Thread: loop. Owns: api.pacer, and the flows.
 *
 * A handler calls turn_ask() before each command. If the call has to wait, the handler keeps the request, and returns.
 * The method's `resume` runs when the call's turn has come, or its time to wait is over, and asks again. So a handler
 * has one path for a command that is admitted immediately, admitted later, or rejected. */
#include <stddef.h>
#include <stdint.h>
#include <sys/param.h>

#include "base/units.h"
#include "proto/api/methods.h"
#include "server/api/calls/calls.h"

/* A client that batches with `lockstep-wait: no` may have given each command its own deadline, and needs time
 * to retry the rejected ones. */
#define TURN_BATCH_WAIT_NS_MAX (250 * NS_PER_MS)

static bool turns_read_local_cost(const void *node, uint64_t position, uint64_t *ret_ns)
{
    return node_command_cost(node, position, ret_ns);
}

struct pacer_options turns_options(const struct api *api)
{
    const bool is_leader = node_leader(api->node) == node_options_of(api->node)->self;
    const uint32_t slots = is_leader ? api->options.proposals_max : MIN(api->options.proposals_max, NODE_FORWARDS_MAX);

    /* The last quarter of the node's table is for urgent commands, for followers, and for forwarded queries. */
    return (struct pacer_options){.commit_ns = node_commit_estimate_ns(api->node),
                                  .window_min = api->options.window_min,
                                  .window_max = slots / 4 * 3,
                                  .read_local_cost = turns_read_local_cost,
                                  .context = api->node};
}

void turns_observe(struct api *api)
{
    const struct node_machine_time time = node_machine_time(api->node);

    pacer_configure(&api->pacer, turns_options(api));
    pacer_observe(&api->pacer, (struct pacer_machine_time){time.command_ns, time.pause_ns}, api_now_ns(api));
}

bool turn_is_needed(uint32_t kind)
{
    if (kind == KIND_PLAIN) return true;
    if (kind == KIND_RENEW || kind == KIND_FINISH || kind == KIND_FAIL) return false;

    const struct pb_method *method = pb_method_of(kind);
    return method == NULL || method->permission == 0;
}

/* The flow of the call's method on its connection. If all flows are busy with other methods, the last one is shared. */
static struct pacer_group *turn_find_flow(const struct call *call)
{
    /* A caller is one flow, whichever methods and connections it uses. */
    if (call->caller != nullptr) return &call->caller->commands;

    struct connection *connection = call->connection;
    const uintptr_t method = call->counts != NULL ? (uintptr_t)call->counts : (uintptr_t)call->path;
    struct flow *stalest = NULL;

    for (struct flow *flow = connection->flows; flow < connection->flows + API_FLOWS_MAX; flow++) {
        if (flow->method == method) return &flow->group;

        const bool is_staler = stalest == NULL || flow->group.window_ns < stalest->group.window_ns;
        if (is_staler && pacer_group_is_idle(&flow->group)) stalest = flow;
    }
    if (stalest == NULL) return &connection->flows[API_FLOWS_MAX - 1].group;

    stalest->method = method;
    pacer_group_open(&connection->api->pacer, &stalest->group, &connection->quota->commands, UINT64_MAX);
    return &stalest->group;
}

/* Whether the call's wait is limited by TURN_BATCH_WAIT_NS_MAX. */
static bool turn_wait_is_brief(const struct call *call)
{
    return !call->unary && !call->may_wait;
}

static void turn_wait(struct call *call, bool is_within_message)
{
    uint64_t wait_ns = call->deadline_ns != UINT64_MAX ? pacer_wait_ns_max(call_left_ns(call, 0)) : UINT64_MAX;
    if (turn_wait_is_brief(call)) wait_ns = MIN(wait_ns, TURN_BATCH_WAIT_NS_MAX);

    pacer_wait(&call_api(call)->pacer, call->flow, &call->waiter, is_within_message);
    if (wait_ns != UINT64_MAX) call_set_timer(call, api_now_ns(call_api(call)) + wait_ns);
}

int turn_ask(struct call *call, bool is_within_message)
{
    struct api *api = call_api(call);
    if (turn_is_awaited(call)) return TURN_LATER;

    if (call->flow == NULL) call->flow = turn_find_flow(call);
    pacer_flow_set_method(call->flow, call->counts != NULL ? &call->counts->cost : &api->unnamed_cost);

    if (call->deadline_ns != UINT64_MAX &&
        !pacer_is_in_time(&api->pacer, call->flow, &call->waiter, call_left_ns(call, 0)))
        call->is_overloaded = true;
    if (call->is_overloaded) return LOCKSTEP_EFULL;

    if (pacer_admits(&api->pacer, call->flow, &call->waiter)) return 0;
    if (api->stopping) return LOCKSTEP_EUNAVAILABLE;

    turn_wait(call, is_within_message);
    return TURN_LATER;
}

void turn_resume(struct call *call)
{
    if (turn_is_awaited(call)) pacer_leave(&call_api(call)->pacer, &call->waiter);
    call_set_timer(call, call->deadline_ns);
    call->method->resume(call);
}

void turn_time_out(struct call *call)
{
    struct api *api = call_api(call);
    const uint64_t now_ns = api_now_ns(api), left_ns = call_left_ns(call, 0);

    /* The end of a burst is no overload. */
    if (!turn_wait_is_brief(call) && pacer_drains_in_time(&api->pacer, left_ns, now_ns)) {
        call_set_timer(call, now_ns + pacer_wait_ns_max(left_ns));
        return;
    }

    call->is_overloaded = true;
    turn_resume(call);
}

void turns_serve(struct api *api)
{
    for (struct pacer_waiter *waiter; (waiter = pacer_next(&api->pacer)) != NULL;)
        turn_resume((struct call *)(void *)((char *)waiter - offsetof(struct call, waiter)));
}

void turn_finish(struct api *api, struct pacer_group *flow, size_t bytes, const struct reply *outcome)
{
    const bool is_lost =
        outcome->error != 0 && (outcome->error == LOCKSTEP_EUNKNOWN || error_is_not_appended(outcome->error));
    const struct pacer_outcome answered = {
        .position = outcome->position, .has_cost = outcome->has_cost, .cost_ns = outcome->cost_ms * NS_PER_MS};

    pacer_finish(&api->pacer, flow, bytes, is_lost ? (struct pacer_outcome){0} : answered, api_now_ns(api));
}
