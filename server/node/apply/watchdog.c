/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.c - warns of a call into the state machine that does not return. Thread: loop.
 * This module only reports the stall, so that an operator sees the cause before runner.call_timeout forces a
 * restart. */
#include <inttypes.h>
#include <stdio.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"

#define WATCHDOG_SLOW_NS (5000 * NODE_MS)

enum watchdog_state {
    WATCHDOG_QUIET,
    WATCHDOG_SLOW,
    WATCHDOG_OVERDUE, /* only its progress has kept the call from timing out */
};

struct node_watchdog {
    enum watchdog_state state;
    struct problem_text why; /* unless the state is WATCHDOG_QUIET */
};

static enum watchdog_state watchdog_state_of(const struct child *child)
{
    if (child == NULL) return WATCHDOG_QUIET;
    if (child->outlasts_timeout) return WATCHDOG_OVERDUE;

    /* A large snapshot may take long to write its first byte, and does so on all members together. */
    if (child->status.call.kind == CALL_SNAPSHOT) return WATCHDOG_QUIET;
    return child->stuck_ns >= WATCHDOG_SLOW_NS ? WATCHDOG_SLOW : WATCHDOG_QUIET;
}

void node_watchdog_step(struct apply *apply)
{
    struct node_watchdog *w = apply->watchdog;
    const enum watchdog_state state = watchdog_state_of(apply->machine->child);
    if (state == w->state) return;

    apply->changed = true;
    w->state = state;
    if (state == WATCHDOG_QUIET) {
        if (child_runs(apply->machine->child)) node_log(apply, NODE_LOG_INFO, "the state machine has resumed");
        return;
    }

    const struct runner_call *call = &apply->machine->child->status.call;
    char command[48] = "";
    if (call->kind == CALL_APPLY) snprintf(command, sizeof command, " at command %" PRIu64, call->at.position);

    const char *name = apply->options.plugin->name;
    if (state == WATCHDOG_OVERDUE) {
        w->why = problem_fact("machine %s has spent more than runner.call_timeout in %s%s", name,
                              machine_call_text(call->kind), command);
        problem_advise(&w->why, "this node lets the call continue while it reads from the disk or changes keys, "
                                "up to the size of the state");
    } else {
        w->why = problem_fact("machine %s does not return from %s%s", name, machine_call_text(call->kind), command);
        problem_advise(
            &w->why, "this node still replicates and votes, and restarts the state machine after runner.call_timeout. "
                     "If this is an infinite loop, roll back or deploy a fix now");
        problem_suggest(&w->why, "lockstep explain machine_stalled");
    }
    node_log(apply, NODE_LOG_WARN, "%s", w->why.line);
}

bool node_machine_hangs_in_apply(const struct apply *apply)
{
    return apply->watchdog->state != WATCHDOG_QUIET && node_machine_status(apply)->call.kind == CALL_APPLY;
}

static void watchdog_status(const struct apply *apply, struct node_status *ret)
{
    ret->machine_is_slow = apply->watchdog->state != WATCHDOG_QUIET;
    if (ret->machine_is_slow) node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_MACHINE_STALLED, &apply->watchdog->why);
}

const struct apply_module node_watchdog_module = {NODE_STATE(watchdog), .status = watchdog_status};
