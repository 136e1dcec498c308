/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.c - warns of a call into the state machine that does not return (X9). Thread: loop.
 * This module only reports the stall, so that an operator sees the cause before runner.call_timeout forces a
 * restart. */
#include <inttypes.h>
#include <stdio.h>

#include "server/node/apply/apply.h"

#define WATCHDOG_SLOW_NS (5000 * NODE_MS)

struct node_watchdog {
    struct problem_text why; /* "" = the machine is not slow */
};

static uint64_t watchdog_stuck_ns(const struct apply *apply)
{
    return apply->machine->child != NULL ? apply->machine->child->stuck_ns : 0;
}

void node_watchdog_step(struct apply *apply)
{
    struct node_watchdog *w = apply->watchdog;
    bool is_slow = watchdog_stuck_ns(apply) >= WATCHDOG_SLOW_NS;
    bool was_slow = w->why.line[0] != 0;
    if (is_slow == was_slow) return;

    apply->changed = true;
    w->why.line[0] = 0;
    if (!is_slow) {
        if (child_runs(apply->machine->child)) node_log(apply, NODE_LOG_INFO, "the state machine has resumed");
        return;
    }

    const struct runner_call *call = &apply->machine->child->status.call;
    char command[48] = "";
    if (call->kind == CALL_APPLY) snprintf(command, sizeof command, " at command %" PRIu64, call->at.position);
    w->why = problem_fact("machine %s does not return from %s%s", apply->options.plugin->name,
                          machine_call_text(call->kind), command);
    problem_advise(&w->why,
                   "this node still replicates and votes, and restarts the state machine after runner.call_timeout");
    node_log(apply, NODE_LOG_WARN, "%s", w->why.line);
}

bool node_machine_hangs_in_apply(const struct apply *apply)
{
    return apply->watchdog->why.line[0] != 0 && node_machine_status(apply)->call.kind == CALL_APPLY;
}

static void watchdog_status(const struct apply *apply, struct node_status *ret)
{
    ret->machine_is_slow = apply->watchdog->why.line[0] != 0;
    if (ret->machine_is_slow) node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_MACHINE_STALLED, &apply->watchdog->why);
}

const struct apply_module node_watchdog_module = {NODE_STATE(watchdog), .status = watchdog_status};
